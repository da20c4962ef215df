//! The Debian package on a real systemd host: installed, set up, upgraded under load, removed, purged.
//!
//! Needs root, `debootstrap` and `systemd-nspawn`, and `vipd` built in the profile of the test.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use netns_tests::nspawn::Host as Machine;
use netns_tests::session::{Activity, Database, Session};
use netns_tests::{Host, Lab, Result, guide, http, run, wait_until};

const VIP: Ipv4Addr = Ipv4Addr::new(192, 168, 34, 85);
const PORT: u16 = 5000;
const SECOND: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(40);
/// The scripts ask systemd for the state of the services, and enable them again, without Debian's
/// wrappers. In the tests the package is not compressed.
const ALLOWED: &str = "maintainer-script-calls-systemctl,uses-no-compression-for-control-tarball,\
                       uses-no-compression-for-data-tarball";
const UPGRADES: usize = 3;
/// The port of the connections that stay open.
const DATABASE: u16 = 5432;

/// The requests without an answer while `act` runs, and all requests.
fn lost(client: &Host, act: impl FnOnce()) -> (usize, usize) {
    let (done, asked, lost) = (AtomicBool::new(false), AtomicUsize::new(0), AtomicUsize::new(0));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !done.load(Ordering::Relaxed) {
                asked.fetch_add(1, Ordering::Relaxed);
                let answer = http::get(client, (IpAddr::V4(VIP), PORT).into(), SECOND);
                lost.fetch_add(usize::from(answer.is_err()), Ordering::Relaxed);
            }
        });
        act();
        done.store(true, Ordering::Relaxed);
    });
    (lost.into_inner(), asked.into_inner())
}

/// Boots a host whose HAProxy answers on `PORT`, and installs the package.
fn boot(host: &Host, package: &Path) -> Machine {
    let name = host.name();
    let netns = format!("/run/netns/{}", host.namespace());
    let machine = Machine::boot(name, Some(&netns)).expect("a host");

    let frontend = format!(
        "\nfrontend front\n    bind :{PORT}\n    http-request return status 200 hdr x-proxy {name}\n"
    );
    machine.write("/tmp/front", frontend.as_bytes(), 0o644).expect("a file");
    machine.sh("cat /tmp/front >>/etc/haproxy/haproxy.cfg; systemctl restart haproxy");

    machine.copy_in(package, "/root/vipd.deb", 0o644).expect("a copy of the package");
    println!("{}", machine.sh("dpkg -i /root/vipd.deb"));
    machine
}

/// Upgrades the holder several times while `backup` is ready to take over. Clients notice nothing.
fn upgrade_beside(backup: &Machine, holder: &Machine, client: &Host) -> Result {
    for (file, mode) in [("/etc/vipd/vipd.toml", 0o644), ("/etc/vipd/secret", 0o600)] {
        backup.copy_in(&holder.path(file), file, mode).expect("a copy");
    }
    backup.sh("systemctl enable --now vipd");
    let open = |activity| Session::open(client, (VIP, DATABASE).into(), activity);
    let sessions = [open(Activity::Idle)?, open(Activity::Busy)?];

    backup.sh("vipctl wait");
    for upgrade in 1..=UPGRADES {
        let pid = holder.sh("systemctl show -P MainPID vipd");
        let (lost, asked) = lost(client, || drop(holder.sh("dpkg -i /root/vipd.deb; vipctl wait")));

        assert_ne!(holder.sh("systemctl show -P MainPID vipd"), pid, "the new program runs");
        assert_eq!(lost, 0, "upgrade {upgrade} lost some of {asked} requests");
        assert_eq!(http::get(client, (VIP, PORT).into(), TIMEOUT)?, holder.name());
        assert_eq!(sessions.each_ref().map(Session::end), [None, None], "upgrade {upgrade}");
    }

    backup.sh("systemctl stop vipd");
    Ok(())
}

#[test]
fn the_package_serves_during_an_upgrade_and_leaves_nothing_after_a_purge() -> Result {
    let lab = Lab::new("package")?;
    let host = lab.host("hap1", &["192.168.34.132/24"])?;
    let peer = lab.host("hap2", &["192.168.34.133/24"])?;
    let client = lab.host("client", &["192.168.34.10/24"])?;
    let package = guide::package(lab.dir());
    let machine = boot(&host, &package);

    println!("{}", machine.sh("vipctl init --address 192.168.34.85 hap2=192.168.34.133"));
    machine.sh("runuser -u vipd -- test -w /run/haproxy/admin.sock");
    assert_eq!(machine.sh("stat -c '%U %a' /etc/vipd/secret"), "vipd 600");
    println!("{}", machine.sh("vipctl check; systemctl enable --now vipd"));
    let before = machine.sh("systemctl show -P Before vipd");
    assert!(!before.contains("multi-user.target"), "the boot would wait for vipd: {before}");
    let answers = || Ok(http::get(&client, (IpAddr::V4(VIP), PORT).into(), SECOND).is_ok());
    wait_until("an answer through the address", TIMEOUT, answers).inspect_err(|_| {
        println!(
            "{}",
            machine.sh("vipctl status --all || true; journalctl -u vipd --no-pager | tail")
        );
    })?;

    let _database = Database::start(&host, DATABASE)?;
    upgrade_beside(&boot(&peer, &package), &machine, &client)?;

    // The key may belong to root. But the new version would refuse one that everybody can read.
    let pid = machine.sh("systemctl show -P MainPID vipd");
    machine.sh("chown root: /etc/vipd/secret; dpkg -i /root/vipd.deb");
    assert_ne!(machine.sh("systemctl show -P MainPID vipd"), pid, "the new program runs");
    let pid = machine.sh("systemctl show -P MainPID vipd");
    println!("{}", machine.sh("chmod o+r /etc/vipd/secret; dpkg -i /root/vipd.deb 2>&1"));
    assert_eq!(machine.sh("systemctl show -P MainPID vipd"), pid, "the old program runs on");
    machine.sh("chmod o= /etc/vipd/secret");

    // The administrator forbids packages to restart and stop services.
    machine.sh(
        "printf '#!/bin/sh\\nexit 101\\n' >/usr/sbin/policy-rc.d; chmod 755 /usr/sbin/policy-rc.d",
    );
    for step in ["dpkg -i /root/vipd.deb", "dpkg -r vipd"] {
        machine.sh(step);
        assert_eq!(machine.sh("systemctl show -P MainPID vipd"), pid, "{step}");
        machine.sh("mountpoint /run/vipd-bpf");
        wait_until("an answer through the address", TIMEOUT, answers)?;
    }
    machine.sh("rm /usr/sbin/policy-rc.d; dpkg -i /root/vipd.deb; systemctl restart vipd");
    wait_until("an answer through the address", TIMEOUT, answers)?;
    let listening = machine.sh("ss -xlH");
    for socket in ["commands", "store", "root", "scripts"] {
        assert!(listening.contains(&format!("/run/vipd-{socket}.sock")), "{socket}: {listening}");
    }

    // The first hook or script starts this service, which makes a directory for their files.
    machine.sh("systemctl start vipd-commands.service; test -d /var/lib/vipd-commands");
    machine.sh("dpkg -r vipd");
    assert!(!host.has(IpAddr::V4(VIP))?, "the address is given up");
    machine.sh("test -e /etc/vipd/vipd.toml; test ! -e /run/vipd-bpf");
    machine.sh("dpkg -P vipd");
    let left = machine.sh(
        "find /etc /usr /var/lib /run -xdev -name '*vipd*' -not -path '/var/lib/dpkg/*' \
         -not -path '/run/systemd/*' -not -path '/run/log/*'; getent passwd vipd || true; getent group \
         | grep vipd || true",
    );
    assert_eq!(left, "", "left by the package");
    Ok(())
}

/// The first builds had no package, and gave `vipctl` to the members of the group `vipd`.
#[test]
fn the_package_moves_people_out_of_the_group_that_can_read_the_key() -> Result {
    let lab = Lab::new("members")?;
    let host = lab.host("hap1", &["192.168.34.132/24"])?;
    let netns = format!("/run/netns/{}", host.namespace());
    let machine = Machine::boot("hap1", Some(&netns)).unwrap_or_else(|e| panic!("{e}"));
    let copied = machine.copy_in(&guide::package(lab.dir()), "/root/vipd.deb", 0o644);
    copied.unwrap_or_else(|e| panic!("{e}"));
    machine.sh(
        "systemd-sysusers --inline 'u vipd -'; useradd -G vipd,adm alice; useradd -g vipd bob; \
                useradd -r -G vipd nagios; useradd carol",
    );

    let said = machine.sh("dpkg -i /root/vipd.deb 2>&1");
    for words in ["alice has left the group vipd", "usermod -g GROUP bob", "gpasswd -d nagios vipd"]
    {
        assert!(said.contains(words), "{said}");
    }
    let groups = |user: &str| machine.sh(&format!("id -nG {user} | xargs -n1 | sort | xargs"));
    assert_eq!(groups("alice"), "adm alice vipd-monitor vipd-operator");
    assert_eq!(groups("carol"), "carol");
    assert_eq!(machine.sh("dpkg-query -W -f '${Version}' vipd"), vipd::cli::VERSION);

    machine.sh("vipctl init --address 192.168.34.85 hap2=192.168.34.133; \
                chown root:vipd /etc/vipd/secret; chmod 640 /etc/vipd/secret; systemctl enable --now vipd");
    machine.wait_until("runuser -u alice -- vipctl status --json | grep -q hap2");
    for user in ["alice", "bob", "nagios"] {
        machine.sh(&format!("runuser -u {user} -- vipctl reload"));
    }
    machine.sh("runuser -u alice -- test ! -r /etc/vipd/secret");
    assert!(machine.sh("runuser -u carol -- vipctl reload 2>&1 || true").contains("no permission"));

    machine.sh("usermod -g users bob; gpasswd -d nagios vipd");
    let before = machine.sh("cat /etc/group");
    assert_eq!(machine.sh("/usr/lib/vipd/move-members 2>&1"), "");
    assert_eq!(machine.sh("cat /etc/group"), before);
    Ok(())
}

#[test]
fn lintian_finds_no_error_in_the_package() -> Result {
    let lab = Lab::new("lintian")?;
    let package = guide::package(lab.dir()).display().to_string();
    let argv = [
        "lintian",
        "--allow-root",
        "--fail-on",
        "error,warning",
        "--suppress-tags",
        ALLOWED,
        &package,
    ];
    let judged = run::output(&argv, "", 5 * TIMEOUT)?;
    assert!(judged.status.success(), "{}", String::from_utf8_lossy(&judged.stdout));
    Ok(())
}
