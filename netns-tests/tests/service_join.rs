//! `vipctl node add` and `vipctl join` with the packaged units: a new host joins with a token.
//!
//! Needs root, `debootstrap` and `systemd-nspawn`, and `vipd` built in the profile of the test.

use netns_tests::nspawn::{self, SERVICE};
use netns_tests::{Lab, Result};

const KEY: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";
/// The file of the first two hosts.
const FILE: &str = r#"# The load balancers of the shop.
cluster = { name = "lb", secret = "/etc/vipd/secret" }

[[node]]
name = "hap1"
address = "192.168.34.132"

[[node]]
name = "hap2"
address = "192.168.34.133"

[[group]]
name = "postgres"
vrid = 85
addresses = ["192.168.34.85/24"]
"#;

/// A machine on which the package was installed.
fn machine(name: &str, namespace: &str) -> nspawn::Host {
    let netns = format!("/run/netns/{namespace}");
    let host = nspawn::Host::boot(name, Some(&netns)).unwrap_or_else(|e| panic!("{e}"));
    host.install(&SERVICE).unwrap_or_else(|e| panic!("{e}"));
    host.install_programs().unwrap_or_else(|e| panic!("{e}"));
    host.sh("systemctl disable --now haproxy.service; systemd-sysusers; systemctl daemon-reload");
    host
}

#[test]
fn a_new_host_joins_with_a_token_that_works_once() -> Result {
    let lab = Lab::new("join")?;
    let mut machines = Vec::new();
    let mut hosts = Vec::new();
    for n in 1..=3 {
        let host = lab.host(&format!("hap{n}"), &[&format!("192.168.34.{}/24", 131 + n)])?;
        machines.push(machine(host.name(), host.namespace()));
        hosts.push(host);
    }
    let [one, two, new] = &*machines else { panic!("three hosts") };
    for old in [one, two] {
        old.write("/etc/vipd/vipd.toml", FILE.as_bytes(), 0o644)
            .and_then(|()| old.write("/etc/vipd/secret", KEY.as_bytes(), 0o640))
            .unwrap_or_else(|e| panic!("{e}"));
        old.sh("chown root:vipd /etc/vipd/secret; systemctl start vipd");
    }
    one.sh("for i in $(seq 50); do vipctl config && exit; sleep 0.2; done; exit 1");

    // Only root can have a token, and only vipd can have its file replaced.
    let refused = "usermod -aG vipd-monitor,vipd-operator nobody; \
                   ! setpriv --reuid=nobody --regid=nogroup --init-groups \
                   vipctl node add hap3 192.168.34.134 2>&1";
    assert!(one.sh(refused).contains("only root"));
    assert_eq!(one.sh("stat -c '%a %U' /run/vipd-store.sock"), "600 vipd");

    let printed = one.sh("vipctl node add hap3 192.168.34.134 --set 'priority = 77'");
    let token = printed.lines().find(|line| line.contains('@')).expect("a token").trim();
    new.write("/root/token", token.as_bytes(), 0o600).unwrap_or_else(|e| panic!("{e}"));
    let joined = new.sh("vipctl join </root/token 2>&1");
    assert_eq!(joined.matches("loaded").count(), 3, "{joined}");
    new.sh("for i in $(seq 50); do vipctl config && exit; sleep 0.2; done; exit 1");
    let modes = "stat -c '%a %U' /etc/vipd/vipd.toml /etc/vipd/secret";
    assert_eq!(new.sh(modes), "644 root\n600 vipd");
    let files: Vec<_> = machines.iter().map(|host| host.sh("cat /etc/vipd/vipd.toml")).collect();
    assert!(files[0].starts_with("# The load balancers") && files[0].contains("priority = 77"));
    assert!(files.iter().all(|file| *file == files[0]), "{files:?}");

    new.sh("systemctl stop vipd; rm -r /etc/vipd");
    let again = new.sh("! vipctl join </root/token 2>&1");
    assert!(again.contains("works once"), "{again}");
    new.sh("[ ! -e /etc/vipd/secret ]");
    Ok(())
}
