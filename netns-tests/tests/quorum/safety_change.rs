//! A group changes between plain VRRP, a lease, and a lease with fencing, as when a third host comes
//! or goes. Clients notice nothing.

use std::fs;
use std::time::Duration;

use netns_tests::cluster::{conditions, wait_condition};
use netns_tests::config::Safety;
use netns_tests::fenced_cluster::{DEFAULT_WAITS, FAST_DEVICE, FencedCluster};
use netns_tests::three_nodes::{DEFAULT_LEASE, GROUP, Kind, PATIENT_LEASE, ThreeNodes};
use netns_tests::{Result, ServiceMonitor, Stamp, pause, wait_until};
use nix::sys::signal::Signal;

use crate::common::{MS, SECOND};

const LIMIT: Duration = Duration::from_secs(20);

/// How the hosts get a new file.
#[derive(Clone, Copy, Debug)]
enum By {
    Apply,
    Reload,
    Restart,
}

/// Two hosts that serve by plain VRRP, a third one, and a client.
struct Rig {
    monitor: ServiceMonitor,
    cluster: ThreeNodes,
    holder: usize,
    began: Stamp,
    /// The files with two hosts and with three.
    two: String,
    three: String,
}

impl Rig {
    fn start(label: &str, interval: &str, lease: Duration) -> Result<Self> {
        let mut cluster = ThreeNodes::new(label, Kind::Lease)?.with_lease(Some(lease));
        let interval = format!("interval = \"{interval}\"");
        let file = |nodes| {
            cluster.builder_of(nodes).safety(None).map_groups(|group| group.keys(&interval)).text()
        };
        let (two, three) = (file(&[0, 1]), file(&[0, 1, 2]));
        (0..2).try_for_each(|n| cluster.start_with(n, &two))?;
        let monitor = cluster.monitor(2 * MS)?;
        monitor.wait_single(SECOND, LIMIT)?;
        let holder = cluster.wait_holder(LIMIT)?;
        Ok(Self { monitor, cluster, holder, began: Stamp::now(), two, three })
    }

    /// Gives the first two hosts a file, beginning with host number `first`.
    fn load(&mut self, by: By, first: usize, file: &str) -> Result {
        if let By::Apply = by {
            let path = self.cluster.hosts[first].write("new.toml", file)?;
            return self.cluster.ctl(first, &["apply", "--yes", &path.to_string_lossy()]).map(drop);
        }
        for n in [first, 1 - first] {
            if let By::Restart = by {
                self.cluster.process(n).signal(Signal::SIGQUIT)?;
                wait_until("the end of vipd", LIMIT, || Ok(!self.cluster.is_running(n)))?;
                self.cluster.start_with(n, file)?;
            } else {
                self.cluster.hosts[n].write("vipd/vipd.toml", file)?;
                self.cluster.ctl(n, &["reload"])?;
            }
            if n == first {
                wait_condition(self.cluster.vipd(n), "safety-waits", LIMIT)?;
                self.assert_undisturbed(&format!("{by:?} of host {n}"));
            }
        }
        Ok(())
    }

    fn add_third(&mut self, by: By, first: usize) -> Result {
        let three = self.three.clone();
        self.cluster.start_with(2, &three)?;
        wait_condition(self.cluster.vipd(2), "voter-silent", LIMIT)?;
        self.load(by, first, &three)?;
        wait_safety(&mut self.cluster, &[0, 1, 2], "lease")?;
        self.assert_undisturbed(&format!("three hosts by {by:?}"));
        Ok(())
    }

    fn remove_third(&mut self, by: By, first: usize) -> Result {
        if !matches!(by, By::Apply) {
            self.cluster.process(2).term()?;
            wait_until("the stop", LIMIT, || Ok(!self.cluster.is_running(2)))?;
        }
        self.load(by, first, &self.two.clone())?;
        wait_safety(&mut self.cluster, &[0, 1], "vrrp")?;
        self.assert_undisturbed(&format!("two hosts by {by:?}"));
        Ok(())
    }

    fn assert_undisturbed(&self, what: &str) {
        let lease = self.cluster.lease.unwrap_or(DEFAULT_LEASE);
        watch_for(lease, what, &self.monitor, self.cluster.hosts[self.holder].name(), self.began);
    }
}

fn wait_safety(cluster: &mut ThreeNodes, hosts: &[usize], safety: &str) -> Result {
    for n in hosts {
        let vipd = cluster.vipd(*n);
        wait_until(&format!("{safety} on host {n}"), LIMIT, || {
            let waits = conditions(vipd)?.iter().any(|name| name == "safety-waits");
            Ok(!waits && vipd.status()?["groups"][0]["safety"] == safety)
        })?;
    }
    Ok(())
}

/// Watches for longer than a gate stays open with this `lease`, or by plain VRRP. `holder` has
/// answered every request since `from`.
fn watch_for(lease: Duration, what: &str, monitor: &ServiceMonitor, holder: &str, from: Stamp) {
    pause(lease + SECOND);
    monitor.assert_undisturbed(what, holder, from);
}

/// The second time, the hosts have the record of the first lease.
fn two_hosts_become_three_and_two_again(rig: &mut Rig, by: By) -> Result {
    for first in [rig.holder, 1 - rig.holder] {
        rig.add_third(by, first)?;
        rig.remove_third(by, first)?;
    }
    rig.cluster.power_loss(rig.holder)?;
    rig.cluster.wait_holder_but(Some(rig.holder), LIMIT).map(drop)
}

#[test]
fn a_third_host_comes_and_goes_by_apply() -> Result {
    two_hosts_become_three_and_two_again(
        &mut Rig::start("byapply", "400ms", DEFAULT_LEASE)?,
        By::Apply,
    )
}

#[test]
fn a_third_host_comes_and_goes_by_reloads() -> Result {
    two_hosts_become_three_and_two_again(
        &mut Rig::start("byreload", "400ms", DEFAULT_LEASE)?,
        By::Reload,
    )
}

#[test]
fn a_third_host_comes_and_goes_by_restarts() -> Result {
    two_hosts_become_three_and_two_again(
        &mut Rig::start("byrestart", "1s", PATIENT_LEASE)?,
        By::Restart,
    )
}

/// VRRP had opened the gate for three seconds.
#[test]
fn once_the_lease_has_begun_two_hosts_never_serve() -> Result {
    let mut rig = Rig::start("begun", "1s", DEFAULT_LEASE)?;
    let (three, other) = (rig.three.clone(), 1 - rig.holder);
    rig.cluster.start_with(2, &three)?;
    wait_condition(rig.cluster.vipd(2), "voter-silent", LIMIT)?;
    rig.load(By::Apply, other, &three)?;
    wait_safety(&mut rig.cluster, &[0, 1, 2], "lease")?;
    for n in [other, 2] {
        rig.cluster.hosts[rig.holder].cut_between(&rig.cluster.hosts[n])?;
    }
    // The next run must not go back to VRRP.
    rig.cluster.kill(rig.holder);
    rig.cluster.start_with(rig.holder, &three)?;
    wait_condition(rig.cluster.vipd(rig.holder), "no-majority", LIMIT)?;
    let next = rig.monitor.wait_single(4 * SECOND, LIMIT)?;
    assert_ne!(next, rig.cluster.hosts[rig.holder].name());
    assert_eq!(rig.monitor.report(rig.began).overlaps(), []);
    Ok(())
}

/// The other two hosts are a majority by the record of the last lease.
#[test]
fn no_lease_begins_while_the_holder_has_the_file_with_plain_vrrp() -> Result {
    let mut rig = Rig::start("oldfile", "400ms", DEFAULT_LEASE)?;
    let (three, other) = (rig.three.clone(), 1 - rig.holder);
    rig.add_third(By::Reload, other)?;
    rig.remove_third(By::Reload, other)?;
    rig.cluster.process(other).term()?;
    wait_until("the stop", LIMIT, || Ok(!rig.cluster.is_running(other)))?;
    rig.cluster.start_with(other, &three)?;
    rig.cluster.start_with(2, &three)?;
    wait_until("a majority", LIMIT, || {
        let status = rig.cluster.vipd(2).status().unwrap_or_default();
        Ok([other, 2].iter().all(|n| status["voting"]["voters"][n]["settled"] == true))
    })?;
    rig.assert_undisturbed("two hosts have the lease in their file");
    rig.cluster.power_loss(rig.holder)?;
    rig.cluster.wait_holder_but(Some(rig.holder), LIMIT).map(drop)
}

#[test]
fn a_host_that_is_cut_off_keeps_the_lease_until_an_operator_insists() -> Result {
    let mut cluster = ThreeNodes::started("keeps", Kind::Lease)?;
    let holder = cluster.wait_holder(LIMIT)?;
    let (cut, monitor) = ((holder + 1) % 3, cluster.monitor(2 * MS)?);
    monitor.wait_single(SECOND, LIMIT)?;
    let from = Stamp::now();
    for other in [holder, 3 - holder - cut] {
        cluster.hosts[cut].cut_between(&cluster.hosts[other])?;
    }
    wait_condition(cluster.vipd(cut), "no-majority", LIMIT)?;
    let plain = cluster.builder().safety(Safety::Vrrp).text();
    cluster.hosts[cut].write("vipd/vipd.toml", &plain)?;
    assert!(!cluster.vipd(cut).ctl(&["reload"])?.status.success());
    for _ in 0..2 {
        cluster.kill(cut);
        cluster.start_with(cut, &plain)?;
        wait_condition(cluster.vipd(cut), "safety-waits", LIMIT)?;
        watch_for(DEFAULT_LEASE, "a restart", &monitor, cluster.hosts[holder].name(), from);
    }
    cluster.ctl(cut, &["reload", "--yes"])?;
    cluster.vipd(cut).wait_role(GROUP, "active", LIMIT).map(drop)
}

/// Starts nodes with `lease+fence`. Also returns the holder, a client, and the file.
fn start_with_fencing(
    label: &str,
    nodes: usize,
) -> Result<(FencedCluster, usize, ServiceMonitor, String)> {
    let mut rig = FencedCluster::new(label, nodes, Safety::LeaseFence, FAST_DEVICE, DEFAULT_WAITS)?;
    (0..nodes).try_for_each(|n| rig.start(n))?;
    let (holder, _) = rig.wait_serving(SECOND)?;
    let monitor = rig.cluster.monitor(2 * MS)?;
    monitor.wait_single(SECOND / 2, LIMIT)?;
    let file = fs::read_to_string(rig.cluster.hosts[0].dir().join("vipd/vipd.toml"));
    Ok((rig, holder, monitor, file.expect("the file in force")))
}

#[test]
fn two_hosts_change_from_fencing_to_plain_vrrp_and_back() -> Result {
    let (mut rig, holder, monitor, strict) = start_with_fencing("pair", 2)?;
    let (name, from) = (rig.name(holder), Stamp::now());
    let plain = rig.cluster.builder_of(&[0, 1]).safety(Safety::Vrrp).text();
    let plain = netns_tests::config::without_interval(&plain) + "interval = \"400ms\"\n";
    for first in [holder, 1 - holder] {
        for (file, safety) in [(&plain, "vrrp"), (&strict, "lease+fence")] {
            for n in [first, 1 - first] {
                rig.cluster.hosts[n].write("vipd/vipd.toml", file)?;
                rig.cluster.ctl(n, &["reload"])?;
                watch_for(DEFAULT_LEASE, &format!("{safety} on host {n}"), &monitor, &name, from);
            }
            wait_safety(&mut rig.cluster, &[0, 1], safety)?;
        }
    }
    assert!(rig.events(&[0, 1], "fence-started")?.is_empty());
    Ok(())
}

#[test]
fn fencing_is_switched_off_and_on() -> Result {
    let (mut rig, holder, monitor, strict) = start_with_fencing("onoff", 3)?;
    let (name, from) = (rig.name(holder), Stamp::now());
    for safety in ["lease", "lease+fence"] {
        let file = strict.replace("\"lease+fence\"", &format!("\"{safety}\""));
        for n in [0, 1, 2] {
            rig.cluster.hosts[n].write("vipd/vipd.toml", &file)?;
            rig.cluster.ctl(n, &["reload"])?;
            watch_for(DEFAULT_LEASE, &format!("{safety} on host {n}"), &monitor, &name, from);
        }
    }
    assert!(rig.events(&[0, 1, 2], "fence-started")?.is_empty());
    rig.cluster.hosts[holder].cut()?;
    rig.cluster.wait_holder_but(Some(holder), LIMIT)?;
    assert_eq!(rig.power_changes(holder).first(), Some(&false), "it was fenced first");
    Ok(())
}
