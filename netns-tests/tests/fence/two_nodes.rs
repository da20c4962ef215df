//! Two nodes without a witness: when the link between them is cut, one of them survives.

use std::time::Duration;

use netns_tests::config::{Group, Safety};
use netns_tests::fenced_cluster::{DEFAULT_WAITS, FAST_DEVICE, FencedCluster};
use netns_tests::peer::bmc::Fault;
use netns_tests::three_nodes::{GROUP, PATIENT_LEASE};
use netns_tests::{Result, Stamp, pause, wait_until};

use crate::common::{MS, SECOND};

/// Longer than a node waits before it fences the other one, and the agent's work after that.
const WAIT_AFTER_CUT: Duration = Duration::from_secs(7);

/// Cuts the link once, and asserts that exactly one node survives. Returns whether it is the
/// holder.
fn cut_link(turn: u32) -> Result<bool> {
    let mut rig = FencedCluster::new("pair", 2, Safety::LeaseFence, FAST_DEVICE, "")?;
    // A host that pauses for longer than its lease is no holder any more, and loses its turn.
    rig.set_lease(PATIENT_LEASE);
    rig.start(0)?;
    rig.start(1)?;
    let (mut holder, monitor) = rig.wait_serving(SECOND)?;
    // Another holder each time.
    if holder != turn as usize % 2 {
        let to = rig.name(1 - holder);
        assert!(rig.vipd(holder).ctl(&["move", GROUP, &to])?.status.success());
        holder = rig.number(&monitor.wait_single(SECOND, 10 * SECOND)?);
    }
    // Another moment between two messages each time.
    pause(7 * turn * MS);
    let at = rig.cluster.hosts[holder].cut_between(&rig.cluster.hosts[1 - holder])?;
    let mut dead = Vec::new();
    wait_until("one of them is off", 15 * SECOND, || {
        dead = (0..2).filter(|n| !rig.power_history(*n).is_empty()).collect();
        Ok(!dead.is_empty())
    })?;
    let victim = dead[0];
    let off = rig.power_history(victim)[0].0;
    rig.wait_power_changes(victim, &[false, true], 10 * SECOND)?;
    // The dead node boots while the link is still cut: it does not serve, and fences nothing.
    rig.start_after_boot(victim)?;
    pause(PATIENT_LEASE + WAIT_AFTER_CUT);
    let power_changes = [0, 1].map(|n| rig.power_changes(n));
    assert_eq!(power_changes[victim], [false, true], "{power_changes:?}");
    assert!(power_changes[1 - victim].is_empty(), "never both: {power_changes:?}");
    let report = monitor.report(at);
    assert_eq!(report.overlaps(), []);
    let survived = victim != holder;
    println!(
        "turn {turn}: {} held and {}, {} off after {:.0?}, no host served for {:.1?}",
        rig.name(holder),
        if survived { "survived" } else { "did not survive" },
        rig.name(victim),
        off.since(at),
        report.longest_outage()
    );
    // The survivor still serves.
    let name = monitor.wait_single(SECOND / 2, 5 * SECOND)?;
    assert_eq!(rig.number(&name), 1 - victim);
    // When the nodes hear each other again, both take part.
    rig.cluster.lab.heal()?;
    rig.wait_event(&[1 - victim], "fence-returned", 10 * SECOND)?;
    assert_eq!(monitor.report(at).overlaps(), []);
    Ok(survived)
}

#[test]
fn the_holder_survives_a_cut_between_two_nodes() -> Result {
    for turn in 0..2 {
        assert!(cut_link(turn)?);
    }
    Ok(())
}

#[test]
fn a_holder_that_is_killed_while_it_fences_the_other_node_fences_it_once() -> Result {
    // The controller takes longer than the default allows for.
    let more = "[fencing]\nwait = \"1s\"\nhead-start = \"20s\"\n";
    let mut rig = FencedCluster::new("pairkill", 2, Safety::LeaseFence, "attempts = 1", more)?;
    rig.start(0)?;
    rig.start(1)?;
    let (holder, monitor) = rig.wait_serving(SECOND)?;
    let victim = 1 - holder;
    rig.fault(Fault::Slow(4 * SECOND));
    let at = rig.cluster.hosts[holder].cut_between(&rig.cluster.hosts[victim])?;
    rig.wait_event(&[holder], "fence-started", 10 * SECOND)?;
    rig.bmcs[victim].wait_order(false)?;
    assert_eq!(rig.power_history(victim), []);
    rig.vipd(holder).process.kill()?;
    rig.vipd(holder).process.wait(5 * SECOND)?;
    rig.start(holder)?;
    wait_until("the cut", 10 * SECOND, || Ok(!rig.power_changes(victim).is_empty()))?;
    pause(WAIT_AFTER_CUT);
    assert_eq!(rig.power_changes(holder), [false; 0], "never both");
    // It may be on again by now.
    let changes = rig.power_changes(victim);
    assert!([false, true].starts_with(&changes), "once: {changes:?}");
    let report = monitor.report(at);
    println!("no host served for {:.1?}", report.longest_outage());
    assert_eq!((report.overlaps().len(), report.hosts().len()), (0, 1));
    // On a very busy machine, its gate was closed before. Then it waits for an operator.
    if rig.vipd(holder).role(GROUP)? != "active" {
        let name = rig.name(victim);
        assert!(rig.vipd(holder).ctl(&["fence", "confirm", &name, "--yes"])?.status.success());
    }
    assert_eq!(rig.number(&monitor.wait_single(SECOND / 2, 5 * SECOND)?), holder);
    let events = rig.wait_event(&[holder], "fence-unfinished", SECOND)?;
    assert!(events.text.contains(&rig.name(victim)), "{events:?}");
    Ok(())
}

/// Everyday events: links that fail for up to three seconds, a backup that is rebooted, a vipd that
/// is stopped, or killed and started again.
fn everyday_events(label: &str, cuts: &[Duration], stops: u32) -> Result {
    let mut rig = FencedCluster::new(label, 2, Safety::LeaseFence, FAST_DEVICE, DEFAULT_WAITS)?;
    rig.start(0)?;
    rig.start(1)?;
    let (holder, monitor) = rig.wait_serving(SECOND)?;
    let standby = 1 - holder;
    let heard = |rig: &mut FencedCluster| {
        wait_until("both hear each other", 10 * SECOND, || {
            let status = rig.vipd(holder).status()?;
            Ok(status["voting"]["voters"]
                .as_array()
                .is_some_and(|all| all.iter().all(|voter| voter["alive"] == true)))
        })
    };
    for cut in cuts {
        rig.cluster.hosts[holder].cut_between(&rig.cluster.hosts[standby])?;
        pause(*cut);
        rig.cluster.lab.heal()?;
        heard(&mut rig)?;
    }
    for turn in 0..stops {
        if turn % 2 == 0 {
            // As systemd does it at a shutdown.
            rig.vipd(standby).process.term()?;
            rig.vipd(standby).process.wait(10 * SECOND)?;
            // Longer than the wait before a lost node is fenced.
            pause(if turn == 0 { 6 * SECOND } else { SECOND });
        } else {
            rig.vipd(standby).process.kill()?;
            rig.vipd(standby).process.wait(5 * SECOND)?;
            pause(SECOND);
        }
        rig.start(standby)?;
        heard(&mut rig)?;
    }
    pause(SECOND);
    let power_changes = [0, 1].map(|n| rig.power_changes(n));
    assert_eq!(power_changes, [[false; 0], [false; 0]], "the power of a node was cut");
    let (failures, turns) = (cuts.len(), stops / 2);
    println!("{failures} link failures, {turns} reboots, {turns} restarts: no power was cut");
    assert_eq!(rig.number(&monitor.wait_single(SECOND / 2, 5 * SECOND)?), holder);
    Ok(())
}

#[test]
fn short_link_failures_and_restarts_cut_no_power() -> Result {
    everyday_events("day", &[100 * MS, 2 * SECOND], 2)
}

#[test]
fn twenty_link_failures_reboots_and_restarts_cut_no_power() -> Result {
    let cuts: Vec<_> = (1..=20).map(|n| 150 * MS * n).collect();
    everyday_events("days", &cuts, 40)
}

#[test]
fn a_host_without_power_is_replaced_also_by_a_host_that_boots_alone() -> Result {
    let mut rig = FencedCluster::new("alone", 2, Safety::LeaseFence, FAST_DEVICE, DEFAULT_WAITS)?;
    rig.start(0)?;
    rig.start(1)?;
    let (holder, monitor) = rig.wait_serving(SECOND)?;
    let left = 1 - holder;
    let from = Stamp::now();
    rig.cluster.power_loss(holder)?;
    rig.wait_event(&[left], "fence-found-off", 5 * SECOND)?;
    assert_eq!(rig.number(&monitor.wait_single(SECOND / 2, 5 * SECOND)?), left);
    println!("no host served for {:.1?}", monitor.report(from).longest_outage());
    rig.cluster.power_loss(left)?;
    pause(SECOND);
    rig.cluster.hosts[left].power_on()?;
    let booted = Stamp::now();
    rig.start_after_boot(left)?;
    let serving = rig.vipd(left).wait_role(GROUP, "active", 10 * SECOND)?;
    println!("serves {:.1?} after its boot", serving.since(booted));
    Ok(())
}

#[test]
fn a_holder_that_is_cut_off_does_not_fence_the_healthy_node() -> Result {
    // The controllers are reached all the time.
    let mut rig =
        FencedCluster::with_network("lonely", 2, Safety::LeaseFence, FAST_DEVICE, "", true)?;
    for host in &rig.cluster.hosts[..2] {
        host.ip("route add default via 192.168.34.200 dev eth0\n")?;
    }
    rig.start(0)?;
    rig.start(1)?;
    let (first, monitor) = rig.wait_serving(SECOND)?;
    // The second node has its turn after 30 s; the first one would have to wait for a minute.
    let holder = 0;
    rig.cluster.ctl(first, &["move", GROUP, "hap1"])?;
    assert_eq!(monitor.wait_single(SECOND, 10 * SECOND)?, "hap1");
    // Its switch port is dead, and its carrier is up.
    let port = rig.cluster.hosts[holder].cut_first()?;
    let power_changes = rig.wait_power_changes(holder, &[false, true], 20 * SECOND)?;
    println!("the one that was cut off is off after {:.1?}", power_changes.since(port));
    assert_eq!(rig.power_changes(1 - holder), [false; 0], "the healthy one was switched off");
    assert_eq!(rig.number(&monitor.wait_single(SECOND / 2, 10 * SECOND)?), 1 - holder);
    Ok(())
}

/// Each of two nodes holds a group, and the link is cut. The controllers take `device` to switch.
fn both_active(turn: u32, waits: &str, device: Duration) -> Result {
    let second = Group::numbered("more", 86).interface("eth0").safety(Safety::LeaseFence);
    let mut rig = FencedCluster::new(
        "bothactive",
        2,
        Safety::LeaseFence,
        "attempts = 1",
        &format!("{second}{waits}"),
    )?;
    rig.start(0)?;
    rig.start(1)?;
    let (holder, _monitor) = rig.wait_serving(SECOND)?;
    let other = rig.name(1 - holder);
    wait_until("each of them holds a group", 10 * SECOND, || {
        if rig.vipd(1 - holder).role("more")? != "active" {
            rig.vipd(holder).ctl(&["move", "more", &other])?;
        }
        Ok(rig.vipd(1 - holder).role("more")? == "active")
    })?;
    rig.fault(if device.is_zero() { Fault::None } else { Fault::Slow(device) });
    pause(7 * turn * MS);
    rig.cluster.hosts[holder].cut_between(&rig.cluster.hosts[1 - holder])?;
    let mut dead = Vec::new();
    wait_until("one of them is off", 30 * SECOND, || {
        dead = (0..2).filter(|n| !rig.power_history(*n).is_empty()).collect();
        Ok(!dead.is_empty())
    })?;
    // By then the other node would have been switched off as well.
    pause(WAIT_AFTER_CUT + device);
    let power_changes = [0, 1].map(|n| rig.power_changes(n));
    assert!(power_changes[1 - dead[0]].is_empty(), "never both: {power_changes:?}");
    for group in [GROUP, "more"] {
        rig.vipd(1 - dead[0]).wait_role(group, "active", 10 * SECOND)?;
    }
    let (survivor, victim) = (rig.name(1 - dead[0]), rig.name(dead[0]));
    println!(
        "turn {turn}, devices take {device:?}: {victim} was switched off, {survivor} serves both"
    );
    Ok(())
}

#[test]
fn one_of_two_active_nodes_survives_a_cut() -> Result {
    // Slower than the shortest turn.
    both_active(0, "", 4 * SECOND)
}

#[test]
fn one_of_two_active_nodes_survives_each_of_twenty_cuts() -> Result {
    for turn in 0..20 {
        both_active(turn, DEFAULT_WAITS, if turn % 2 == 0 { 8 * SECOND } else { Duration::ZERO })?;
    }
    Ok(())
}

#[test]
fn one_of_two_nodes_survives_each_of_twenty_cuts() -> Result {
    let mut survived = 0;
    for turn in 0..20 {
        survived += u32::from(cut_link(turn)?);
    }
    println!("the holder survived {survived} of 20 cuts; one of the two survived each of them");
    assert!(survived >= 19);
    Ok(())
}
