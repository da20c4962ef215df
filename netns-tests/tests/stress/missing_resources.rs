//! Something that vipd needs is missing for a while: disk space, its port, its names, its key, its
//! socket.

use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use netns_tests::cluster::Cluster;
use netns_tests::config::{Config, Group, Safety};
use netns_tests::peer::vipd::Vipd;
use netns_tests::three_nodes::{GROUP, KEY, Kind, PATIENT_LEASE, ThreeNodes};
use netns_tests::{Disk, Error, ForgedAdvert, Host, Injector, Result, Stamp, pause, wait_until};

use crate::common::{MS, SECOND, conditions, wait_condition};

/// Waits until the vote of host number `n` is for host number `to`, or for none.
fn wait_vote(cluster: &mut ThreeNodes, n: usize, to: Option<usize>) -> Result<Stamp> {
    let voter = cluster.hosts[n].name().to_owned();
    let to = to.map(|n| cluster.hosts[n].name().to_owned());
    let vipd = cluster.vipd(n);
    wait_until(&format!("a vote of {voter} for {to:?}"), 10 * SECOND, || {
        let status = vipd.status()?;
        let given = status["groups"][0]["lease"]["votes"].as_array().cloned().unwrap_or_default();
        Ok(given.iter().any(|v| v["voter"] == voter.as_str() && v["to"].as_str() == to.as_deref()))
    })
}

#[test]
fn two_hosts_never_serve_at_once_if_a_voter_cannot_save_its_votes() -> Result {
    let mut cluster = ThreeNodes::new("full-run", Kind::Lease)?.with_lease(Some(PATIENT_LEASE));
    let voter = 2;
    let disk = Disk::runtime(&cluster.hosts[voter])?;
    let config = cluster.config();
    cluster.start_all(&config)?;
    let mut old = cluster.wait_holder(10 * SECOND)?;
    if old == voter {
        old = 0;
        cluster.ctl(voter, &["move", GROUP, "hap1"])?;
    }
    let new = 1 - old;
    wait_vote(&mut cluster, voter, Some(old))?;

    // This daemon cannot save its vote for another host.
    disk.fill()?;
    cluster.kill(voter);
    cluster.start_with(voter, &config)?;
    wait_vote(&mut cluster, voter, Some(old))?;
    let to = cluster.hosts[new].name().to_owned();
    cluster.ctl(old, &["move", GROUP, &to])?;
    wait_vote(&mut cluster, voter, Some(new))?;

    // The next daemon must not believe that this vote was never given.
    let monitor = cluster.monitor(MS)?;
    monitor.wait_single(SECOND / 5, 5 * SECOND)?;
    let from = Stamp::now();
    cluster.hosts[new].cut_between(&cluster.hosts[old])?;
    wait_vote(&mut cluster, old, None)?;
    disk.free()?;
    cluster.kill(voter);
    cluster.hosts[new].cut_between(&cluster.hosts[voter])?;
    cluster.start_with(voter, &config)?;
    cluster.wait_holder_but(Some(new), 10 * SECOND)?;
    monitor.wait_single(SECOND / 2, 10 * SECOND)?;
    assert_eq!(monitor.report(from).overlaps(), []);
    Ok(())
}

#[test]
fn votes_are_saved_as_soon_as_the_disk_has_room() -> Result {
    let mut cluster = ThreeNodes::new("room", Kind::Lease)?;
    let disk = Disk::runtime(&cluster.hosts[0])?;
    disk.fill()?;
    cluster.start_all(&cluster.config())?;
    cluster.wait_holder(10 * SECOND)?;
    wait_condition(cluster.vipd(0), "votes-not-kept", 5 * SECOND)?;
    disk.free()?;
    let vipd = cluster.vipd(0);
    wait_until("the end of votes-not-kept", 10 * SECOND, || {
        Ok(!conditions(vipd)?.iter().any(|name| name == "votes-not-kept"))
    })?;
    assert!(disk.path().join("votes").exists());
    Ok(())
}

#[test]
fn a_host_whose_disk_was_full_at_its_first_start_serves_after_a_restart() -> Result {
    let mut cluster = ThreeNodes::new("full-state", Kind::Lease)?;
    let disk = Disk::state(&cluster.hosts[1])?;
    disk.fill()?;
    cluster.start_all(&cluster.config())?;
    cluster.wait_holder(10 * SECOND)?;
    wait_condition(cluster.vipd(1), "agreement-not-kept", 10 * SECOND)?;
    disk.free()?;
    let vipd = cluster.vipd(1);
    wait_until("the end of agreement-not-kept", 15 * SECOND, || {
        Ok(!conditions(vipd)?.iter().any(|name| name == "agreement-not-kept"))
    })?;
    // Another host is lost and this one restarts: the two that are left serve.
    cluster.power_loss(2)?;
    cluster.kill(1);
    cluster.start(1)?;
    let monitor = cluster.monitor(10 * MS)?;
    monitor.wait_single(SECOND / 2, 10 * SECOND).map(drop)
}

/// As if the file system of the gate had been mounted only after vipd was started.
#[test]
fn hosts_serve_as_soon_as_the_kernels_gate_can_be_opened() -> Result {
    let mut cluster = ThreeNodes::new("late-gate", Kind::Lease)?;
    let path = |host: &Host| Ok(host.gate_dir()?.join("slots"));
    let in_the_way = cluster.hosts.iter().map(path).collect::<Result<Vec<_>>>()?;
    for path in &in_the_way {
        std::fs::create_dir(path).map_err(Error::io("make a directory"))?;
    }
    cluster.start_all(&cluster.config())?;
    for n in 0..3 {
        wait_condition(cluster.vipd(n), "gate-missing", 10 * SECOND)?;
    }
    for path in &in_the_way {
        std::fs::remove_dir(path).map_err(Error::io("remove a directory"))?;
    }
    cluster.wait_holder(20 * SECOND)?;
    let vipd = cluster.vipd(0);
    wait_until("the end of gate-missing", 10 * SECOND, || {
        Ok(!conditions(vipd)?.iter().any(|name| name == "gate-missing"))
    })
    .map(drop)
}

#[test]
fn hosts_can_change_from_a_lease_to_plain_vrrp_and_remove_their_key() -> Result {
    let mut cluster = ThreeNodes::started("no-key", Kind::Lease)?;
    (0..3).for_each(|n| cluster.kill(n));
    let mut plain = cluster.builder().safety(Safety::Vrrp);
    plain.secret = None;
    cluster.start_all(&plain.text())?;
    let first = cluster.wait_holder(10 * SECOND)?;
    cluster.power_loss(first)?;
    cluster.wait_holder_but(Some(first), 10 * SECOND).map(drop)
}

#[test]
fn a_refused_configuration_is_reported_until_a_good_one_is_loaded() -> Result {
    let mut cluster = ThreeNodes::started("refused", Kind::Lease)?;
    cluster.hosts[0].write("vipd/vipd.toml", "nonsense")?;
    assert!(!cluster.vipd(0).ctl(&["reload"])?.status.success());
    wait_condition(cluster.vipd(0), "reload-refused", SECOND)?;
    cluster.hosts[0].write("vipd/vipd.toml", &cluster.config())?;
    cluster.ctl(0, &["reload"])?;
    assert!(!conditions(cluster.vipd(0))?.iter().any(|name| name == "reload-refused"));
    Ok(())
}

/// Takes the names and the port of vipd, as any local user may.
const OTHER_PROGRAM: &str = r#"
import os, socket, time
os.setgid(65534); os.setuid(65534)
kept = []
for name in ["vipd/lb/hap1", "vipd/lb/hap1/0"]:
    kept.append(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM))
    kept[-1].bind("\0" + name)
    kept[-1].listen()
port = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
port.bind(("0.0.0.0", 8112))
print("ready", flush=True)
time.sleep(600)
"#;

#[test]
fn vipd_serves_although_another_user_has_its_port_and_its_names() -> Result {
    let mut cluster = ThreeNodes::new("squatter", Kind::Lease)?;
    let other_program = cluster.hosts[0].spawn("squatter", &["python3", "-c", OTHER_PROGRAM])?;
    wait_until("the other program", 5 * SECOND, || Ok(other_program.log().contains("ready")))?;
    cluster.start_all(&cluster.config())?;
    wait_condition(cluster.vipd(0), "voters-port-closed", 5 * SECOND)?;
    // The first start of a cluster needs every voter, so there is a holder only when hap1 is heard.
    cluster.wait_holder(10 * SECOND)?;
    drop(other_program);
    let vipd = cluster.vipd(0);
    wait_until("the end of voters-port-closed", 10 * SECOND, || {
        Ok(!conditions(vipd)?.iter().any(|name| name == "voters-port-closed"))
    })
    .map(drop)
}

#[test]
fn vipd_waits_for_a_key_that_is_missing() -> Result {
    let cluster = Cluster::new("late-key")?;
    let secret = cluster.hap1.dir().join("secret");
    let file = groups([85, 86], [85, 86]).secret(&secret).text();
    let mut vipd = Vipd::start(&cluster.hap1, &file)?;
    wait_until("a message about the key", 5 * SECOND, || {
        Ok(vipd.process.log().contains(&*secret.to_string_lossy()))
    })?;
    // Configuration management first writes the file, then sets its mode.
    std::fs::write(&secret, KEY).map_err(Error::io("write a secret"))?;
    std::fs::set_permissions(&secret, PermissionsExt::from_mode(0o600))
        .map_err(Error::io("set the rights of a secret"))?;
    vipd.wait_role("one", "active", 10 * SECOND)?;
    Ok(())
}

#[test]
fn vipd_restores_its_socket_when_its_directory_was_emptied() -> Result {
    let cluster = Cluster::new("emptied")?;
    let mut vipd = Vipd::start(&cluster.hap1, &groups([85, 86], [85, 86]).text())?;
    vipd.wait_role("one", "active", 5 * SECOND)?;
    let files = std::fs::read_dir(vipd.runtime()).map_err(Error::io("list a directory"))?;
    for file in files.flatten() {
        std::fs::remove_file(file.path()).map_err(Error::io("remove a file"))?;
    }
    vipd.wait_role("one", "active", 5 * SECOND)?;
    Ok(())
}

fn groups(vrids: [u8; 2], addresses: [u8; 2]) -> Config {
    let group = |name, n: usize| {
        Group::new(name, vrids[n]).address(format!("192.168.34.{}/24", addresses[n]))
    };
    Config::pair(group("one", 0)).group(group("two", 1)).safety(Safety::Vrrp)
}

#[test]
fn a_reload_on_one_processor_under_load_does_not_hang_the_daemon() -> Result {
    let cluster = Cluster::new("one-cpu")?;
    let files = [groups([85, 86], [85, 86]).text(), groups([86, 85], [86, 85]).text()];
    let mut vipd = Vipd::start(&cluster.hap1, &files[0])?;
    vipd.wait_role("one", "active", 5 * SECOND)?;
    let pid = vipd.process.pid().to_string();
    let pinned = cluster.hap1.run(&["taskset", "-a", "-c", "-p", "0", &pid])?;
    assert!(pinned.status.success(), "{pinned:?}");

    let client = Injector::open(&cluster.client, "eth0")?;
    let advert = ForgedAdvert::new(Ipv4Addr::new(192, 168, 34, 133), 85, 1, &[]).frame();
    let load = std::thread::spawn(move || client.flood(5000, 4 * SECOND, || advert.clone()));
    for file in files.iter().cycle().skip(1).take(8) {
        cluster.hap1.write("vipd/vipd.toml", file)?;
        let output = vipd.ctl(&["reload"])?;
        assert!(output.status.success(), "{output:?}\n{}", vipd.process.log());
        vipd.wait_role("two", "active", 5 * SECOND)?;
        pause(Duration::from_millis(50));
    }
    load.join().expect("the load ends by itself")?;
    assert!(vipd.process.is_running(), "{}", vipd.process.log());
    Ok(())
}
