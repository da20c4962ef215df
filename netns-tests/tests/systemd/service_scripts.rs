//! Scripts with a `user` on a systemd host: the imported notify script of keepalived runs as root, and
//! a changed configuration runs nothing else.

use netns_tests::{Lab, Result, nspawn};

const KEEPALIVED: &str = "vrrp_script alive {\nscript /root/alive\n}\n\
    vrrp_instance web {\ninterface eth0\nvirtual_router_id 85\nversion 3\nadvert_int 0.1\n\
    virtual_ipaddress {\n192.168.34.85/24\n}\ntrack_script {\nalive\n}\n\
    notify /etc/keepalived/notify\nnotify_master \"/usr/bin/touch /tmp/master\" daemon\n}\n";
/// Does what the sandbox forbids, and leaves a process behind that goes on writing.
const NOTIFY: &str = "#!/bin/sh\necho \"$(id -un) $2 $3\" >>/var/log/notify\n\
    [ \"$3\" = MASTER ] || exit 0\nsystemctl start systemd-hostnamed\n\
    (sleep 1; echo late; touch /run/late) &\n";

#[test]
fn root_runs_only_the_scripts_on_its_list() -> Result {
    let lab = Lab::new("service-scripts")?;
    let netns = format!("/run/netns/{}", lab.host("hap1", &["192.168.34.132/24"])?.namespace());
    let host = nspawn::Host::boot("hap1", Some(&netns)).unwrap_or_else(|e| panic!("{e}"));
    host.install(&nspawn::SERVICE)
        .and_then(|()| host.install_programs())
        .and_then(|()| host.write("/etc/keepalived/keepalived.conf", KEEPALIVED.as_bytes(), 0o644))
        .and_then(|()| host.write("/etc/keepalived/notify", NOTIFY.as_bytes(), 0o700))
        .and_then(|()| host.write("/root/alive", b"#!/bin/sh\ntouch /root/ran\n", 0o700))
        .unwrap_or_else(|e| panic!("{e}"));
    host.sh(
        "systemd-sysusers; systemctl daemon-reload; vipctl import /etc/keepalived/keepalived.conf",
    );
    assert!(host.sh("vipctl check").contains("/etc/vipd/allowed: script root /root/alive"));
    host.sh("cat /etc/vipd/allowed.hap1 >>/etc/vipd/allowed; chmod 644 /etc/vipd/allowed");
    assert!(!host.sh("vipctl check").contains("would not run"));
    host.sh("systemctl enable --now vipd");
    host.wait_until(
        "grep -qx 'root web MASTER' /var/log/notify && test -e /run/late -a -e /root/ran",
    );
    host.wait_until("test $(stat -c %U /tmp/master) = daemon");

    let hook =
        |name: &str, keys: &str| format!("[[hook]]\nname = \"{name}\"\nuser = \"root\"\n{keys}\n");
    let hooks = [
        hook("program", "run = [\"/usr/bin/touch\", \"/run/forbidden\"]"),
        hook("user", "run = [\"/usr/bin/touch\", \"/tmp/master\"]"),
        hook(
            "name",
            "run = [\"/etc/keepalived/notify\"]\nstyle = \"keepalived\"\ninstance-name = \"x\"",
        ),
    ];
    let file = host.sh("cat /etc/vipd/vipd.toml") + "\n" + &hooks.concat();
    host.write("/root/new.toml", file.as_bytes(), 0o644).unwrap_or_else(|e| panic!("{e}"));
    host.sh("cp /root/new.toml /etc/vipd/vipd.toml; vipctl reload");
    let refusal = |name: &str| host.sh(&format!("! vipctl hook {name} --state active 2>&1"));
    for name in ["program", "user", "name"] {
        assert!(refusal(name).contains("root has not allowed it"), "{name}: {}", refusal(name));
    }
    host.sh("chown daemon /etc/keepalived/notify; ! test -e /run/forbidden");
    assert!(refusal("notify").contains("chown root"), "{}", refusal("notify"));
    assert_eq!(host.complaints("vipd-scripts.service"), "");
    Ok(())
}
