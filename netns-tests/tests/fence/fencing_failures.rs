//! Fencing after other faults: a proxy that cannot be stopped, a vipd that is killed while it fences,
//! and controllers that fail for a while or say "off" for a host that runs.

use netns_tests::cluster::{printed, wait_condition, wait_event};
use netns_tests::config::Safety;
use netns_tests::fenced_cluster::{FAST_DEVICE, FencedCluster, PEERS_KNOWN, SHORT_WAITS};
use netns_tests::freezer::Unkillable;
use netns_tests::peer::bmc::Fault;
use netns_tests::peer::vipd::binary;
use netns_tests::three_nodes::{DEFAULT_LEASE, GROUP};
use netns_tests::{Host, Result, Stamp, pause, wait_until};

use crate::common::SECOND;

/// A proxy that runs only on the holder.
const PROXY: &str = "[group.proxy]\ncommand = [\"/bin/sleep\", \"100000\"]\nrun = \"active\"\n\
                     stop-timeout = \"300ms\"\n";

/// The processes of fence agents that still run on a host.
fn agents(host: &Host) -> Vec<String> {
    let text = |pid: i32, file: &str| {
        let bytes = std::fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default();
        String::from_utf8_lossy(&bytes).replace('\0', " ")
    };
    let all = host.processes().into_iter();
    let marked = all.filter(|pid| text(*pid, "environ").contains("VIPD_FENCE="));
    marked.map(|pid| text(pid, "cmdline")).collect()
}

/// The process identifier of the proxy.
fn proxy(rig: &mut FencedCluster, n: usize) -> Result<i32> {
    let mut pid = None;
    wait_until("a proxy", 5 * SECOND, || {
        let status = rig.vipd(n).status()?;
        pid = status["groups"][0]["proxy"]["pid"].as_i64().and_then(|pid| i32::try_from(pid).ok());
        Ok(pid.is_some())
    })?;
    Ok(pid.expect("waited for"))
}

#[test]
fn a_host_whose_proxy_cannot_be_stopped_is_fenced_by_the_others() -> Result {
    let (mut rig, holder, monitor) =
        FencedCluster::started("stuckproxy", 3, Safety::LeaseFence, FAST_DEVICE, PROXY)?;
    let pid = proxy(&mut rig, holder)?;
    let stuck = Unkillable::make(rig.cluster.lab.dir(), pid)?;
    let (from, others) = (Stamp::now(), rig.others(holder));
    let to = rig.name(others[0]);
    // The move may fail, as the proxy cannot be stopped.
    rig.vipd(holder).ctl(&["move", GROUP, &to])?;
    let started = rig.wait_event(&others, "fence-started", 10 * SECOND)?;
    assert!(started.text.contains("cannot release an address or stop its proxy"), "{started:?}");
    assert!(stuck.is_alive(), "the proxy runs until then");
    let done = rig.wait_event(&others, "fence-done", 10 * SECOND)?;
    let off = rig.power_history(holder)[0];
    assert!(!off.1 && started.at < off.0 && off.0 < done.at);
    let name = monitor.wait_single(SECOND, 10 * SECOND)?;
    assert_ne!(rig.number(&name), holder);
    let report = monitor.report(from);
    println!("off after {:.1?}, outage {:.1?}", off.0.since(from), report.longest_outage());
    assert_eq!(report.overlaps(), []);
    rig.wait_power_changes(holder, &[false, true], 10 * SECOND)?;
    Ok(())
}

/// With a long lease, the last report of the host outlasts its fencing.
#[test]
fn a_stuck_host_is_not_fenced_again_by_the_node_that_waited() -> Result {
    let mut rig = FencedCluster::new("stuckonce", 3, Safety::LeaseFence, FAST_DEVICE, PROXY)?;
    let lease = format!("lease = \"{}ms\"", DEFAULT_LEASE.as_millis());
    assert!(rig.config.contains(&lease), "{}", rig.config);
    rig.config = rig.config.replace(&lease, "lease = \"3s\"");
    (0..3).try_for_each(|n| rig.start(n))?;
    let (holder, monitor) = rig.wait_serving(PEERS_KNOWN)?;
    let pid = proxy(&mut rig, holder)?;
    let _stuck = Unkillable::make(rig.cluster.lab.dir(), pid)?;
    let others = rig.others(holder);
    let to = rig.name(others[0]);
    rig.vipd(holder).ctl(&["move", GROUP, &to])?;
    rig.wait_event(&others, "fence-switched-on", 30 * SECOND)?;
    for n in &others {
        wait_condition(rig.vipd(*n), "voter-silent", 20 * SECOND)?;
    }
    assert_ne!(rig.number(&monitor.wait_single(SECOND, 10 * SECOND)?), holder);
    let started = rig.events(&others, "fence-started")?;
    assert_eq!(started.len(), 1, "{started:?}");
    assert_eq!(rig.power_changes(holder), [false, true]);
    Ok(())
}

#[test]
fn a_killed_fencing_node_leaves_no_agent_and_the_power_is_switched_once() -> Result {
    let (mut rig, holder, monitor) =
        FencedCluster::started("killed", 3, Safety::LeaseFence, "attempts = 1", "")?;
    rig.fault(Fault::Slow(3 * SECOND));
    let others = rig.others(holder);
    let cut = rig.cluster.hosts[holder].cut()?;
    let started = rig.wait_event(&others, "fence-started", 10 * SECOND)?;
    let fencer = rig.number(&started.node);
    let host = rig.cluster.hosts[fencer].clone();
    rig.bmcs[holder].wait_order(false)?;
    assert!(agents(&host).iter().any(|line| line.contains("ipmilan")), "it waits for the power");
    assert_eq!(rig.power_history(holder), []);
    rig.vipd(fencer).process.kill()?;
    rig.vipd(fencer).process.wait(5 * SECOND)?;
    let gone = |host: &Host| Ok(agents(host).iter().all(|line| !line.contains("fence_ipmilan")));
    wait_until("the end of the agent", SECOND, || gone(&host))?;
    rig.start(fencer)?;
    let name = monitor.wait_single(SECOND / 2, 20 * SECOND)?;
    assert_ne!(rig.number(&name), holder);
    let off = rig.power_history(holder)[0].0;
    let report = monitor.report(cut);
    let served = report.answers_of(&name).first().expect("it answers").at;
    println!("cut to off {:.1?}, to served {:.1?}", off.since(cut), served.since(off));
    assert!(off < served, "off before served");
    assert_eq!(report.overlaps(), []);
    rig.wait_power_changes(holder, &[false, true], 20 * SECOND)?;
    pause(2 * SECOND);
    assert_eq!(rig.power_changes(holder), [false, true], "once off, once on");
    wait_until("the end of all agents", 5 * SECOND, || Ok(agents(&host).is_empty()))?;
    Ok(())
}

/// The third host finds it off, and therefore switches nothing.
#[test]
fn a_node_that_was_killed_after_the_power_cut_switches_the_host_on() -> Result {
    let mut rig = FencedCluster::new("late", 3, Safety::LeaseFence, "attempts = 1", "")?;
    // The agent waits after the cut, so that the node does not learn of it.
    rig.config = rig.config.replace("power-wait = 0", "power-wait = 3");
    (0..3).try_for_each(|n| rig.start(n))?;
    let (holder, monitor) = rig.wait_serving(PEERS_KNOWN)?;
    let (from, others) = (rig.cluster.hosts[holder].cut()?, rig.others(holder));
    let started = rig.wait_event(&others, "fence-started", 10 * SECOND)?;
    let fencer = rig.number(&started.node);
    rig.wait_power_changes(holder, &[false], 10 * SECOND)?;
    rig.cluster.kill(fencer);
    rig.start(fencer)?;
    rig.wait_power_changes(holder, &[false, true], 20 * SECOND)?;
    monitor.wait_single(SECOND / 2, 20 * SECOND)?;
    assert_eq!(monitor.report(from).overlaps(), []);
    Ok(())
}

#[test]
fn a_fenced_host_is_switched_on_after_a_restart_of_the_node_that_had_fenced_it() -> Result {
    // The device never reports that the power is on, so the agent goes on working.
    let keys = "attempts = 1, power-timeout = 20";
    let (mut rig, holder, monitor) =
        FencedCluster::started("owed", 3, Safety::LeaseFence, keys, "")?;
    rig.fault(Fault::StuckOff);
    let (from, others) = (rig.cluster.hosts[holder].cut()?, rig.others(holder));
    let done = rig.wait_event(&others, "fence-done", 10 * SECOND)?;
    let fencer = rig.number(&done.node);
    rig.bmcs[holder].wait_order(true)?;
    rig.vipd(fencer).process.kill()?;
    rig.vipd(fencer).process.wait(5 * SECOND)?;
    rig.fault(Fault::None);
    pause(SECOND);
    assert_eq!(rig.power_changes(holder), [false], "the other node has no majority");
    let again = Stamp::now();
    rig.start(fencer)?;
    let on = rig.wait_power_changes(holder, &[false, true], 15 * SECOND)?;
    println!("on {:.1?} after the start", on.since(again));
    let events = rig.wait_event(&others, "fence-switched-on", 5 * SECOND)?;
    assert!(events.text.contains(&rig.name(holder)), "{events:?}");
    // After another restart, nothing is left to do.
    let by = rig.number(&events.node);
    let history = printed(&rig.vipd(by).ctl(&["fence", "history"])?);
    assert!(history.contains("is switched on again"), "{history}");
    rig.cluster.kill(fencer);
    rig.start(fencer)?;
    monitor.wait_single(2 * SECOND, 10 * SECOND)?;
    assert_eq!(rig.power_changes(holder), [false, true]);
    assert_eq!(monitor.report(from).overlaps(), []);
    Ok(())
}

#[test]
fn a_host_is_switched_on_although_the_first_run_of_the_agent_fails() -> Result {
    let (mut rig, holder, _monitor) =
        FencedCluster::started("onagain", 3, Safety::LeaseFence, FAST_DEVICE, "")?;
    rig.fault(Fault::StuckOff);
    rig.cluster.hosts[holder].cut()?;
    let done = rig.wait_event(&rig.others(holder), "fence-done", 10 * SECOND)?;
    rig.bmcs[holder].wait_order(true)?;
    rig.bmcs[holder].set(Fault::Refuses);
    let fencer = rig.cluster.process(rig.number(&done.node));
    wait_until("the failure of the agent", 20 * SECOND, || {
        Ok(fencer.log().contains("fence agent fence_ipmilan: Failed"))
    })?;
    rig.fault(Fault::None);
    rig.wait_power_changes(holder, &[false, true], 20 * SECOND)?;
    for other in rig.others(holder) {
        wait_until("the same word on each host", 10 * SECOND, || {
            Ok(printed(&rig.vipd(other).ctl(&["status"])?).contains("booting"))
        })?;
    }
    assert_eq!(rig.events(&rig.others(holder), "fence-stays-off")?, []);
    Ok(())
}

#[test]
fn a_host_stays_off_that_was_confirmed_off_on_the_node_that_does_not_fence() -> Result {
    let (mut rig, holder, monitor) =
        FencedCluster::started("leftoff", 3, Safety::LeaseFence, FAST_DEVICE, "")?;
    let (others, name) = (rig.others(holder), rig.name(holder));
    rig.bmcs[holder].set(Fault::Refuses);
    rig.cluster.power_loss(holder)?;
    let failed = rig.wait_event(&others, "fence-failed", 20 * SECOND)?;
    let other = 3 - holder - rig.number(&failed.node);
    rig.cluster.ctl(other, &["fence", "confirm", &name, "--yes"])?;
    rig.fault(Fault::None);
    monitor.wait_single(SECOND, 10 * SECOND)?;
    // Neither does the next run of vipd switch it on.
    for n in others {
        rig.cluster.kill(n);
        rig.start(n)?;
        monitor.wait_single(4 * SECOND, 20 * SECOND)?;
    }
    assert!(!rig.cluster.hosts[holder].has_power(), "{:?}", rig.power_changes(holder));
    Ok(())
}

#[test]
fn a_host_that_is_switched_off_by_hand_stays_off_although_its_fencing_had_failed_before() -> Result
{
    let (mut rig, lost, monitor) =
        FencedCluster::started("byhand", 3, Safety::LeaseFence, FAST_DEVICE, "")?;
    rig.bmcs[lost].set(Fault::Refuses);
    rig.cluster.hosts[lost].cut()?;
    let failed = rig.wait_event(&rig.others(lost), "fence-failed", 20 * SECOND)?;
    rig.cluster.hosts[lost].heal()?;
    monitor.wait_single(PEERS_KNOWN, 30 * SECOND)?;
    let fencer = rig.number(&failed.node);
    wait_until("the end of all agents", 20 * SECOND, || {
        Ok(rig.cluster.hosts.iter().all(|host| agents(host).is_empty()))
    })?;
    rig.fault(Fault::None);
    rig.cluster.kill(fencer);
    rig.start(fencer)?;
    monitor.wait_single(PEERS_KNOWN, 20 * SECOND)?;

    rig.cluster.power_loss(lost)?;
    pause(2 * SECOND);
    assert_ne!(rig.number(&monitor.wait_single(6 * SECOND, 40 * SECOND)?), lost);
    assert!(!rig.cluster.hosts[lost].has_power(), "{:?}", rig.power_changes(lost));
    Ok(())
}

#[test]
fn two_orders_to_fence_a_host_at_the_same_time_cut_its_power_once() -> Result {
    let (mut rig, victim, monitor) =
        FencedCluster::started("twoorders", 3, Safety::LeaseFence, FAST_DEVICE, "")?;
    let (name, program) = (rig.name(victim), binary("vipctl")?.to_string_lossy().into_owned());
    let mut orders = Vec::new();
    for n in rig.others(victim) {
        let runtime = rig.vipd(n).runtime().to_string_lossy().into_owned();
        let argv = [&*program, "--runtime-dir", &runtime, "fence", &name, "--yes"];
        orders.push(rig.cluster.hosts[n].spawn("order", &argv)?);
    }
    for order in &mut orders {
        assert!(order.wait(60 * SECOND)?.success(), "{}", order.log());
    }
    rig.wait_power_changes(victim, &[false, true], 20 * SECOND)?;
    pause(6 * SECOND);
    assert_eq!(rig.power_changes(victim), [false, true]);
    assert_ne!(rig.number(&monitor.wait_single(SECOND, 10 * SECOND)?), victim);
    Ok(())
}

#[test]
fn one_of_two_nodes_fences_the_lost_holder_although_vipd_was_restarted_meanwhile() -> Result {
    let (mut rig, holder, monitor) =
        FencedCluster::started("pairagain", 2, Safety::LeaseFence, FAST_DEVICE, "")?;
    let (from, left) = (rig.cluster.hosts[holder].cut()?, 1 - holder);
    wait_condition(rig.vipd(left), "voter-silent", 10 * SECOND)?;
    rig.cluster.kill(left);
    rig.start(left)?;
    rig.wait_power_changes(holder, &[false, true], 30 * SECOND)?;
    assert_eq!(rig.number(&monitor.wait_single(SECOND, 10 * SECOND)?), left);
    assert_eq!((rig.power_changes(left), monitor.report(from).overlaps()), (vec![], vec![]));
    Ok(())
}

#[test]
fn a_device_that_says_off_for_a_running_host_proves_nothing_until_it_has_said_on() -> Result {
    let waits = format!("{SHORT_WAITS}check = \"2s\"\n");
    let (mut rig, holder, monitor) =
        FencedCluster::started("saysoff", 2, Safety::LeaseFence, FAST_DEVICE, &waits)?;
    let (from, left) = (Stamp::now(), 1 - holder);
    rig.bmcs[holder].set(Fault::SaysOff);
    // On a busy machine, the device may also fail by a timeout.
    wait_event(rig.vipd(left), "device-failed", "proves nothing", 20 * SECOND)?;
    wait_condition(rig.vipd(left), "device-failed", SECOND)?;
    rig.cluster.hosts[holder].cut()?;
    wait_event(rig.vipd(left), "fence-failed", "proves nothing", 50 * SECOND)?;
    assert_ne!(rig.vipd(left).role(GROUP)?, "active");
    rig.fault(Fault::None);
    rig.wait_power_changes(holder, &[false, true], 50 * SECOND)?;
    assert_eq!(rig.number(&monitor.wait_single(SECOND, 10 * SECOND)?), left);
    assert_eq!(monitor.report(from).overlaps(), []);
    Ok(())
}
