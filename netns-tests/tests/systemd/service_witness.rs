//! The packaged witness on a real systemd: it has no rights, and its vote counts.
//!
//! Needs root, `debootstrap` and `systemd-nspawn`, and `vipd` built in the profile of the test.

use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use netns_tests::config::{Config, Group, Node};
use netns_tests::nspawn;
use netns_tests::peer::vipd::Vipd;
use netns_tests::{Host, Lab, Result, Stamp, Watch, pause, wait_until};
use serde_json::Value;

const VIP: &str = "192.168.34.85";
const KEY: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";
const SECOND: Duration = Duration::from_secs(1);

fn vip() -> IpAddr {
    VIP.parse().expect("an address")
}

/// The configuration, with the key at `secret`: the witness has it elsewhere than the lab.
fn config(secret: &Path) -> String {
    Config::pair(Group::new("postgres", 85).address(format!("{VIP}/24")))
        .secret(secret)
        .witness(Node::new("tie", "192.168.34.140"))
        .text()
}

/// A machine with the packaged witness, which does not run yet. Only root may read its key.
fn machine(netns: Option<&str>) -> nspawn::Host {
    let host = nspawn::Host::boot("tie", netns).unwrap_or_else(|e| panic!("{e}"));
    let units = [
        "vipd-witness.service",
        "vipd-retry@.timer",
        "vipd-remount@.path",
        "vipd-witness-remount.service",
        "vipd.sysusers",
    ];
    host.install(&units).unwrap_or_else(|e| panic!("{e}"));
    host.install_programs().unwrap_or_else(|e| panic!("{e}"));
    host.write("/etc/vipd/secret", KEY.as_bytes(), 0o600)
        .and_then(|()| {
            let file = config(Path::new("/etc/vipd/secret"));
            host.write("/etc/vipd/vipd.toml", file.as_bytes(), 0o644)
        })
        .unwrap_or_else(|e| panic!("{e}"));
    host.sh("systemctl disable --now haproxy.service; systemd-sysusers; systemctl daemon-reload");
    host
}

/// Waits until a shell condition holds in the host.
fn wait_for(host: &nspawn::Host, condition: &str) {
    host.sh(&format!(
        "for i in $(seq 200); do {condition} && exit 0; sleep 0.05; done; \
         journalctl -u vipd-witness --no-pager | tail -50; exit 1"
    ));
}

#[test]
fn the_witness_unit_is_valid_and_has_hardly_any_rights() {
    let host = machine(None);
    assert_eq!(host.complaints("vipd-witness.service"), "");
    println!("{}", host.sh("systemd-analyze security --no-pager vipd-witness | tail -1"));
    host.sh("systemd-analyze security --no-pager --threshold=15 vipd-witness.service");
}

/// Two nodes in the lab, and the witness on a machine of its own.
#[test]
fn the_second_node_serves_with_the_vote_of_the_witness() -> Result {
    let lab = Lab::new("service-witness")?;
    let watch = Watch::new();
    let tie = lab.host("tie", &["192.168.34.140/24"])?;
    let machine = machine(Some(&format!("/run/netns/{}", tie.namespace())));
    machine.sh("systemctl enable --now vipd-witness || { journalctl -u vipd-witness; exit 1; }");

    let secret = lab.dir().join("secret");
    let kept = std::fs::write(&secret, KEY);
    kept.and_then(|()| std::fs::set_permissions(&secret, PermissionsExt::from_mode(0o600)))
        .expect("the lab has a directory");
    let mut hosts: Vec<(Host, Vipd)> = Vec::new();
    for n in 1..=2 {
        let host = lab.host(&format!("hap{n}"), &[&format!("192.168.34.{}/24", 131 + n)])?;
        watch.follow(&host)?;
        let vipd = Vipd::start(&host, &config(&secret))?;
        hosts.push((host, vipd));
    }
    watch.wait_event(vip(), true, Stamp::default(), 10 * SECOND)?;
    let ctl = "vipctl --runtime-dir /run/vipd-witness";
    wait_for(&machine, &format!("{ctl} status --all --json | grep -q '\"settled\": *true'"));

    // The option is needed only if the usual file does not name this host as a witness.
    machine.sh("vipctl status --all --json | grep -q '\"settled\": *true' && vipctl reload");
    machine.sh("echo oops >>/etc/vipd/vipd.toml");
    wait_for(&machine, "vipctl wait --timeout 1s 2>&1 | grep -q mistakes");
    let nodes_know = |expected: bool| {
        wait_until("the news of the witness's file", 20 * SECOND, || {
            let mut all = Vec::new();
            for (_, vipd) in &hosts {
                all.push(vipd.status()?["conditions"].to_string().contains("has mistakes"));
            }
            Ok(all == [expected; 2])
        })
    };
    nodes_know(true)?;
    machine.sh("sed -i /oops/d /etc/vipd/vipd.toml; vipctl reload");
    nodes_know(false)?;

    // `doctor` asks the running witness, and misses nothing that only a node needs. The files of the
    // nodes have another path of the key.
    let doctor: Value = serde_json::from_str(&machine.sh("! vipctl doctor --json")).expect("JSON");
    let found = doctor["findings"].as_array().into_iter().flatten();
    let bad: Vec<_> = found.filter(|one| one["verdict"] != "ok").map(|one| &one["about"]).collect();
    assert_eq!(bad, ["file", "file"]);

    // It is not root, and has no capabilities.
    let pid = machine.sh("systemctl show -P MainPID vipd-witness");
    let status = machine.sh(&format!("cat /proc/{pid}/status"));
    for set in ["CapInh", "CapPrm", "CapEff", "CapBnd", "CapAmb"] {
        assert!(status.contains(&format!("{set}:\t0000000000000000\n")), "{set} in {status}");
    }
    assert!(status.contains("NoNewPrivs:\t1\n"), "{status}");
    assert!(!status.contains("Uid:\t0\t"), "{status}");

    // Its restart and its reload are not noticed.
    let moves = watch.events().len();
    machine.sh("systemctl restart vipd-witness; systemctl reload vipd-witness");
    pause(2 * SECOND);
    assert_eq!(watch.events().len(), moves, "{:?}", watch.events());
    wait_for(&machine, &format!("{ctl} status --all --json | grep -q '\"settled\": *true'"));

    // Neither is its crash, and systemd starts it again.
    machine.sh("systemctl kill -s KILL vipd-witness");
    wait_for(&machine, "test $(systemctl show -P NRestarts vipd-witness) = 1");
    wait_for(&machine, &format!("{ctl} status --all --json | grep -q '\"settled\": *true'"));
    assert_eq!(watch.events().len(), moves, "{:?}", watch.events());

    // systemd also restarts a witness that hangs, but not after a mere pause.
    wait_for(&machine, "pgrep -x hang-guard");
    let pid = machine.sh("systemctl show -P MainPID vipd-witness");
    machine.sh(&format!("kill -STOP {pid}"));
    wait_for(&machine, "test $(systemctl show -P NRestarts vipd-witness) = 2");
    wait_for(&machine, &format!("{ctl} status --all --json | grep -q '\"settled\": *true'"));
    assert_eq!(watch.events().len(), moves, "{:?}", watch.events());

    // It uses a disk that was read-only at its start once that is repaired.
    machine.sh("mount --bind /var /var; mount -o remount,bind,ro /var");
    machine.sh("systemctl restart vipd-witness");
    wait_for(&machine, &format!("{ctl} status --json | grep -q disk-failing"));
    machine.sh("mount -o remount,bind,rw /var; rm /var/lib/vipd-witness/lb/reserve");
    let is_repaired = "test -e /var/lib/vipd-witness/lb/reserve";
    machine.sh(&format!("for i in $(seq 300); do {is_repaired} && exit; sleep 0.2; done; exit 1"));
    assert_eq!(watch.events().len(), moves, "{:?}", watch.events());

    let now = watch.holders_now(vip());
    let old = hosts.iter().position(|(host, _)| now.contains(host.name())).expect("a holder");
    let at = hosts[old].0.power_loss()?;
    let new = watch.wait_event(vip(), true, at, 5 * SECOND)?;
    println!("served by the other one {:.0?} after the holder lost power", new.at.since(at));
    assert_ne!(new.host, hosts[old].0.name());
    assert_eq!(watch.two_holders(vip()), []);
    machine.sh("systemctl stop vipd-witness");
    assert_eq!(machine.sh("systemctl show -P Result vipd-witness"), "success");
    Ok(())
}
