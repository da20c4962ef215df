//! The packaged service can fence: its agents work in its sandbox, with a secret that is a
//! credential of the unit.
//!
//! Needs root, `debootstrap` and `systemd-nspawn`, and `vipd` built in the profile of the test.

use std::path::Path;
use std::time::Duration;

use netns_tests::config::{Config, Group, Node, Safety};
use netns_tests::fenced_cluster::{DEFAULT_WAITS, FAST_DEVICE, FencedCluster};
use netns_tests::nspawn;
use netns_tests::peer::bmc::{Bmc, USER};
use netns_tests::peer::vipd::Vipd;
use netns_tests::three_nodes::KEY;
use netns_tests::{Host, Lab, Stamp, pause, wait_until};
use serde_json::Value;

const SECOND: Duration = Duration::from_secs(1);
const FILES: [&str; 4] =
    ["vipd.service", "vipd-gate.service", "vipd-cleanup.service", "vipd.sysusers"];
/// The agent is Debian's, from this machine; what it needs is on the host.
const AGENT: [&str; 2] = ["/usr/sbin/fence_ipmilan", "/usr/share/fence/fencing.py"];
/// As the documentation has it.
const DROP_IN: &str = "[Service]\nLoadCredential=bmc:/root/bmc\n";
/// The test of the network that users of Pacemaker put before a device.
const PING: &str = "{ agent = \"fence_heuristics_ping\", ping_targets = \"192.168.34.200\", \
                    ping_count = 1, ping_good_count = 1 }";

/// The file of two nodes; `device` fences the second one.
fn config(secret: &str, device: &str) -> String {
    Config::new("lb")
        .secret(secret)
        .node(Node::numbered(0).fence("{ agent = \"/bin/false\" }"))
        .node(Node::numbered(1).fence(device))
        .group(Group::numbered("web", 85).safety(Safety::LeaseFence))
        .text()
}

/// A host with the package and the agent, not started. Only root may read its key.
fn packaged(on: &Host, config: &str) -> Result<nspawn::Host, nspawn::Error> {
    let host = nspawn::Host::boot(on.name(), Some(&format!("/run/netns/{}", on.namespace())))?;
    host.install(&FILES)?;
    host.install_programs()?;
    for path in AGENT {
        host.copy_in(Path::new(path), path, 0o755)?;
    }
    host.write("/etc/systemd/system/vipd.service.d/bmc.conf", DROP_IN.as_bytes(), 0o644)?;
    host.write("/root/bmc", USER.1.as_bytes(), 0o600)?;
    host.write("/etc/vipd/vipd.toml", config.as_bytes(), 0o644)?;
    host.write("/etc/vipd/secret", KEY.as_bytes(), 0o600)?;
    host.sh("systemctl disable --now haproxy.service; systemd-sysusers; systemctl daemon-reload");
    Ok(host)
}

#[test]
fn the_packaged_service_cuts_the_power_of_a_lost_node() -> netns_tests::Result {
    let lab = Lab::new("sandbox")?;
    let one = lab.host("hap1", &["192.168.34.132/24"])?;
    let two = lab.host("hap2", &["192.168.34.133/24"])?;
    let rack = lab.host("rack", &["192.168.34.12/24"])?;
    let bmc = Bmc::start(&rack, &two, "192.168.34.12")?;
    let device = bmc
        .device("PASSWORD")
        .replace("password-file = \"PASSWORD\"", "password-credential = \"bmc\"");
    let host =
        packaged(&one, &config("/etc/vipd/secret", &device)).unwrap_or_else(|e| panic!("{e}"));
    host.sh("systemctl enable --now vipd.service || { journalctl -u vipd; exit 1; }");

    let key = two.write("key", KEY)?;
    std::fs::set_permissions(&key, std::os::unix::fs::PermissionsExt::from_mode(0o600))
        .expect("a file of the lab");
    let mut other = Vipd::start(&two, &config(&key.to_string_lossy(), &device))?;
    // Not parsed, so that a password is also found in output that is not JSON.
    let status = || host.sh("vipctl status --all --json || true");
    let holds = || host.status()["detail"]["groups"][0]["role"] == "active";
    let journal = || host.sh("journalctl -u vipd -o cat --no-pager");
    // Either of them may be first.
    wait_until("one of them holds", 20 * SECOND, || {
        Ok(holds() || other.role("web").is_ok_and(|role| role == "active"))
    })?;
    if !holds() {
        println!("{}", host.sh("vipctl move web hap1"));
    }
    let held = wait_until("the packaged service holds", 5 * SECOND, || Ok(holds()));
    held.inspect_err(|_| println!("{}\n{}", status(), journal()))?;
    other.wait_role("web", "backup", 10 * SECOND)?;
    // The regular check of the device also works in the sandbox.
    let asked = wait_until("an answer of the device", 20 * SECOND, || {
        Ok(status().contains("the power is on"))
    });
    asked.inspect_err(|_| println!("{}\n{}", status(), journal()))?;

    one.cut_between(&two)?;
    let cut = wait_until("a reboot of the other one", 20 * SECOND, || {
        Ok(bmc.history().iter().map(|(_, on)| *on).eq([false, true]))
    });
    cut.inspect_err(|_| println!("{:?}\n{}", bmc.history(), journal()))?;
    let history = host.sh("vipctl fence history");
    assert!(history.contains("hap2 is verified off"), "{history}");
    assert!(holds(), "it still serves");
    // The secret appears nowhere else.
    let printed = journal() + &status() + &history;
    assert!(!printed.contains(USER.1), "{printed}");
    Ok(())
}

/// Waits until `machine` hears both voters, and returns its role.
fn wait_for_both(machine: &nspawn::Host) -> netns_tests::Result<Value> {
    let mut status = Value::Null;
    wait_until("two voters that hear each other", 20 * SECOND, || {
        status = machine.status();
        let voters = status["detail"]["voting"]["voters"].as_array().into_iter().flatten();
        Ok(voters.filter(|voter| voter["alive"] == true && voter["settled"] == true).count() == 2)
    })?;
    Ok(status["detail"]["groups"][0]["role"].take())
}

#[test]
fn twenty_reboots_of_the_standby_and_twenty_restarts_cut_no_power() -> netns_tests::Result {
    let rig = FencedCluster::new("reboots", 2, Safety::LeaseFence, FAST_DEVICE, DEFAULT_WAITS)?;
    let dir = rig.cluster.lab.dir().display();
    let config = rig
        .config
        .replace("fence = ", &format!("fence = [{PING}, "))
        .replace(&format!("{FAST_DEVICE} }}"), &format!("{FAST_DEVICE} }}]"))
        .replace(&format!("password-file = \"{dir}/bmc\""), "password-credential = \"bmc\"")
        .replace(&format!("{dir}/secret"), "/etc/vipd/secret");
    let hosts = &rig.cluster.hosts;
    let mut machines =
        [0, 1].map(|n| packaged(&hosts[n], &config).unwrap_or_else(|e| panic!("{e}")));
    for machine in &machines {
        machine.sh("systemctl enable --now vipd.service");
    }
    let (holder, monitor) = rig.wait_serving(SECOND)?;
    let (standby, from) = (1 - holder, Stamp::now());
    for turn in 1..=20 {
        machines[standby].begin_reboot().unwrap_or_else(|e| panic!("{e}"));
        // The firmware takes longer than the holder waits for a lost node.
        hosts[standby].cut()?;
        pause(6 * SECOND);
        assert_eq!(rig.power_history(standby), [], "reboot {turn}");
        hosts[standby].heal()?;
        machines[standby].power_on().unwrap_or_else(|e| panic!("{e}"));
        wait_for_both(&machines[standby])?;
        assert_eq!(wait_for_both(&machines[holder])?, "active", "reboot {turn}");
    }
    println!("20 reboots: no host served for {:.1?}", monitor.report(from).longest_outage());
    let restarts = Stamp::now();
    for machine in machines.iter().cycle().take(20) {
        // The unit limits the number of starts.
        machine.sh("systemctl reset-failed vipd.service; systemctl restart vipd.service");
        wait_for_both(machine)?;
        monitor.wait_single(SECOND, 10 * SECOND)?;
    }
    println!("20 restarts: no host served for {:.1?}", monitor.report(restarts).longest_outage());
    assert_eq!([0, 1].map(|n| rig.power_changes(n)), [[false; 0]; 2]);
    assert_eq!(monitor.report(from).overlaps(), []);

    // The devices do work: a standby that is lost is switched off.
    let standby = 1 - rig.number(&monitor.wait_single(SECOND, 10 * SECOND)?);
    hosts[standby].cut()?;
    rig.wait_power_changes(standby, &[false, true], 30 * SECOND).map(drop)
}
