//! Fencing with a power switch: another node serves only after the power is cut.

use std::time::Duration;

use netns_tests::cluster::{events, printed};
use netns_tests::config::Safety;
use netns_tests::fenced_cluster::SHORT_WAITS;
use netns_tests::three_nodes::{Kind, ThreeNodes};
use netns_tests::{PowerFault, PowerSwitch, Result, ServiceMonitor, Stamp, pause, wait_until};

use crate::common::{MS, SECOND, conditions};

/// Interval of the service monitor.
const EVERY: Duration = MS;

/// Hosts whose power can be cut.
struct TestBed {
    cluster: ThreeNodes,
    power: PowerSwitch,
    config: String,
    nodes: usize,
}

impl TestBed {
    /// Starts `nodes` of the three hosts, with `safety` for their group.
    fn new(label: &str, nodes: usize, safety: Safety) -> Result<Self> {
        let cluster = ThreeNodes::new(label, Kind::Lease)?;
        let power = PowerSwitch::new(cluster.lab.dir(), cluster.hosts.clone())?;
        let device = |n: usize| power.device(cluster.hosts[n].name());
        let config = cluster.fenced(nodes, safety, device) + SHORT_WAITS + "action = \"off\"\n";
        let mut bed = Self { cluster, power, config, nodes };
        for n in 0..nodes {
            bed.start(n)?;
        }
        Ok(bed)
    }

    fn start(&mut self, n: usize) -> Result {
        self.cluster.start_with(n, &self.config)
    }

    /// Waits for a holder, and returns its number and the service monitor.
    fn start_monitor(&self) -> Result<(usize, ServiceMonitor)> {
        let monitor = self.cluster.monitor(EVERY)?;
        let name = monitor.wait_single(SECOND / 2, 20 * SECOND)?;
        Ok((self.number(&name), monitor))
    }

    fn number(&self, name: &str) -> usize {
        self.cluster.hosts.iter().position(|host| host.name() == name).expect("one of them")
    }

    fn name(&self, n: usize) -> String {
        self.cluster.hosts[n].name().to_owned()
    }

    fn others(&self, n: usize) -> Vec<usize> {
        (0..self.nodes).filter(|other| *other != n).collect()
    }

    /// When a host lost its power.
    fn off(&self, n: usize) -> Option<Stamp> {
        let name = self.name(n);
        self.power.history().into_iter().find(|(_, host, on)| *host == name && !on).map(|d| d.0)
    }
}

#[test]
fn a_dead_fence_device_delays_no_takeover_with_a_lease() -> Result {
    let mut bed = TestBed::new("plain", 3, Safety::Lease)?;
    let (holder, monitor) = bed.start_monitor()?;
    for n in 0..3 {
        bed.power.fault(&bed.name(n), Some(PowerFault::Hung));
    }
    pause(SECOND);
    let from = Stamp::now();
    bed.cluster.power_loss(holder)?;
    bed.cluster.wait_holder_but(Some(holder), 5 * SECOND)?;
    monitor.wait_single(SECOND / 2, 5 * SECOND)?;
    let report = monitor.report(from);
    println!("outage {:.1?}", report.longest_outage());
    assert_eq!(report.overlaps(), []);
    for n in bed.others(holder) {
        let all = events(bed.cluster.vipd(n))?;
        assert!(all.iter().all(|e| e.kind != "fence-failed"), "the device still hangs: {all:?}");
    }
    Ok(())
}

#[test]
fn a_holder_that_is_cut_off_loses_its_power_before_another_host_serves() -> Result {
    let bed = TestBed::new("cutoff", 3, Safety::LeaseFence)?;
    bed.cluster.wait_ready()?;
    let (holder, monitor) = bed.start_monitor()?;

    let from = bed.cluster.hosts[holder].cut()?;
    bed.cluster.wait_holder_but(Some(holder), 15 * SECOND)?;
    let successor = monitor.wait_single(SECOND / 2, 5 * SECOND)?;

    let off = bed.off(holder).expect("the agent has cut its power");
    let served = monitor.report(from).answers_of(&successor)[0].at;
    assert!(off < served, "{successor} served {:?} too early", off.since(served));
    assert_eq!(bed.power.history().len(), 1, "no other host was fenced");
    Ok(())
}

#[test]
fn the_second_of_two_nodes_takes_over_from_a_dead_holder() -> Result {
    let mut bed = TestBed::new("pairdead", 2, Safety::LeaseFence)?;
    bed.cluster.wait_devices_asked()?;
    let (holder, monitor) = bed.start_monitor()?;
    pause(SECOND);
    let from = Stamp::now();
    bed.cluster.power_loss(holder)?;
    bed.cluster.wait_holder_but(Some(holder), 15 * SECOND)?;
    let name = monitor.wait_single(SECOND / 2, 5 * SECOND)?;
    assert_eq!(bed.number(&name), bed.others(holder)[0]);
    println!("outage {:.1?}", monitor.report(from).longest_outage());
    Ok(())
}

#[test]
fn an_operator_can_fence_a_node() -> Result {
    let mut bed = TestBed::new("order", 3, Safety::Lease)?;
    let (holder, monitor) = bed.start_monitor()?;
    let (from, victim) = (Stamp::now(), bed.name(holder));
    let other = bed.others(holder)[0];
    let out = bed.cluster.vipd(other).ctl(&["fence", "nobody", "--yes"])?;
    assert!(!out.status.success() && printed(&out).contains("hap"), "{}", printed(&out));
    let out = bed.cluster.vipd(other).ctl(&["fence", &victim, "--yes"])?;
    println!("{}", printed(&out));
    assert!(out.status.success(), "{}", printed(&out));
    assert!(bed.off(holder).is_some(), "its power was cut");
    bed.cluster.wait_holder_but(Some(holder), 5 * SECOND)?;
    assert_eq!(monitor.report(from).overlaps(), []);
    let out = bed.cluster.vipd(other).ctl(&["status"])?;
    println!("{}", printed(&out));
    Ok(())
}

#[test]
fn a_fence_device_that_does_not_answer_is_reported_before_it_is_needed() -> Result {
    let mut bed = TestBed::new("check", 3, Safety::Lease)?;
    bed.start_monitor()?;
    bed.power.fault("hap2", Some(PowerFault::Dead));
    bed.config += "check = \"1s\"\n";
    let config = bed.config.clone();
    bed.cluster.kill(0);
    bed.cluster.start_with(0, &config)?;
    // The killed daemon has left its socket.
    wait_until("the condition device-failed", 10 * SECOND, || {
        let named = conditions(bed.cluster.vipd(0)).unwrap_or_default();
        Ok(named.contains(&"device-failed".to_owned()))
    })?;
    bed.power.fault("hap2", None);
    wait_until("it answers again", 10 * SECOND, || {
        Ok(!conditions(bed.cluster.vipd(0))?.contains(&"device-failed".to_owned()))
    })?;
    Ok(())
}

#[test]
fn a_holder_that_cannot_be_fenced_is_not_safe_until_its_device_is_no_longer_asked() -> Result {
    let mut bed = TestBed::new("not-safe", 3, Safety::LeaseFence)?;
    let holder = bed.start_monitor()?.0;
    let set_check = |bed: &mut TestBed, value: &str| {
        let file = format!("{}check = \"{value}\"\n", bed.config);
        (0..3).try_for_each(|host| {
            bed.cluster.hosts[host].write("vipd/vipd.toml", &file)?;
            bed.cluster.ctl(host, &["reload"]).map(drop)
        })
    };
    set_check(&mut bed, "1s")?;
    bed.power.fault(bed.cluster.hosts[holder].name(), Some(PowerFault::Dead));

    let wait_for = |bed: &mut TestBed, words: &str| {
        wait_until(words, 30 * SECOND, || {
            let status = printed(&bed.cluster.vipd(holder).ctl(&["status"])?);
            Ok(status.split_whitespace().collect::<Vec<_>>().join(" ").contains(words))
        })
    };
    wait_for(&mut bed, "NOT SAFE IF A HOST FAILS")?;
    wait_for(&mut bed, "(cannot-fence")?;

    set_check(&mut bed, "never")?;
    wait_for(&mut bed, "Safe if 1 more host fails").map(drop)
}
