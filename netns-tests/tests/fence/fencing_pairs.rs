//! Two nodes that fence each other: what they tell their operator, and how a split brain ends.

use netns_tests::cluster::{conditions, printed, wait_condition};
use netns_tests::config::Safety;
use netns_tests::fenced_cluster::{FAST_DEVICE, FencedCluster, SHORT_WAITS};
use netns_tests::peer::bmc::Fault;
use netns_tests::service_monitor::ServiceMonitor;
use netns_tests::three_nodes::GROUP;
use netns_tests::{Result, wait_until};

use crate::common::SECOND;

/// What a command prints on host number `n`, on one line.
fn text(rig: &mut FencedCluster, n: usize, arguments: &[&str]) -> Result<String> {
    let text = printed(&rig.vipd(n).ctl(arguments)?);
    Ok(text.split_whitespace().collect::<Vec<_>>().join(" "))
}

#[test]
fn a_node_that_cannot_tell_whether_it_is_cut_off_is_warned_of() -> Result {
    const WARNING: &str = "it may switch off the healthy node";
    let mut rig = FencedCluster::new("blind", 2, Safety::LeaseFence, FAST_DEVICE, "")?;
    rig.start(0)?;
    let file = rig.cluster.hosts[0].dir().join("vipd/vipd.toml").to_string_lossy().into_owned();
    let commands = [&["check", &file, "--node", "hap1"][..], &["doctor", &file, "--node", "hap1"]];
    for command in commands {
        let found = text(&mut rig, 0, command)?;
        assert!(found.contains(WARNING), "{found}");
    }
    rig.cluster.hosts[0].ip("route add default via 192.168.34.200")?;
    for command in commands {
        let found = text(&mut rig, 0, command)?;
        assert!(!found.contains(WARNING), "{found}");
    }
    Ok(())
}

#[test]
fn neither_node_says_that_nobody_serves_while_the_holder_does() -> Result {
    let (mut rig, holder, monitor) =
        FencedCluster::started("pairtexts", 2, Safety::LeaseFence, FAST_DEVICE, "")?;
    let other = 1 - holder;
    let well = text(&mut rig, holder, &["status"])?;
    assert!(well.contains("the other host takes over once it is fenced"), "{well}");
    assert!(rig.vipd(other).ctl(&["wait"])?.status.success());

    rig.fault(Fault::Refuses);
    let from = rig.cluster.hosts[holder].cut_between(&rig.cluster.hosts[other])?;
    rig.wait_event(&[holder], "fence-failed", 30 * SECOND)?;
    let on_holder = conditions(rig.vipd(holder))?;
    assert!(!on_holder.iter().any(|name| name == "no-majority"), "{on_holder:?}");
    wait_condition(rig.vipd(other), "nobody-serves", 10 * SECOND)?;
    let on_other = text(&mut rig, other, &["status"])?;
    assert!(on_other.contains("unless they still reach"), "{on_other}");
    monitor.assert_undisturbed("a cut between the nodes", &rig.name(holder), from);
    Ok(())
}

/// Two nodes whose controllers have begun to say "off" for hosts that run. Returns the holder, too.
fn pair_with_false_controllers(
    label: &str,
    device: &str,
) -> Result<(FencedCluster, usize, ServiceMonitor)> {
    let waits = format!("{SHORT_WAITS}check = \"10m\"\n");
    let (mut rig, holder, monitor) =
        FencedCluster::started(label, 2, Safety::LeaseFence, device, &waits)?;
    // The regular check at the start would find the devices broken.
    wait_until("an answer of each device", 30 * SECOND, || {
        let texts =
            [text(&mut rig, 0, &["status", "--all"])?, text(&mut rig, 1, &["status", "--all"])?];
        Ok(texts.iter().all(|text| text.contains("the power is on")))
    })?;
    rig.fault(Fault::SaysOff);
    Ok((rig, holder, monitor))
}

#[test]
fn after_a_false_off_the_earlier_holder_gives_way_when_the_nodes_hear_each_other() -> Result {
    let (rig, old, monitor) = pair_with_false_controllers("falseoff", FAST_DEVICE)?;
    let new = 1 - old;
    rig.cluster.hosts[old].cut_between(&rig.cluster.hosts[new])?;
    wait_until("two holders", 30 * SECOND, || Ok(rig.cluster.holders()?.len() == 2))?;
    rig.cluster.hosts.iter().try_for_each(|host| host.heal().map(drop))?;
    assert_eq!(rig.number(&monitor.wait_single(4 * SECOND, 20 * SECOND)?), new);
    assert_eq!(rig.cluster.holders()?, [new]);
    Ok(())
}

#[test]
fn an_off_that_comes_when_the_other_node_is_heard_again_takes_nothing_from_it() -> Result {
    // The agent must outlast the pause of its controller.
    let (mut rig, old, monitor) = pair_with_false_controllers("lateoff", "attempts = 1")?;
    let new = 1 - old;
    rig.bmcs[new].process.freeze()?;
    rig.cluster.hosts[old].cut_between(&rig.cluster.hosts[new])?;
    rig.wait_event(&[old], "fence-started", 30 * SECOND)?;
    rig.vipd(new).wait_role(GROUP, "active", 30 * SECOND)?;
    rig.cluster.hosts.iter().try_for_each(|host| host.heal().map(drop))?;
    rig.vipd(old).wait_role(GROUP, "backup", 20 * SECOND)?;

    rig.bmcs[new].process.thaw()?;
    rig.wait_event(&[old], "fence-dropped", 30 * SECOND)?;

    assert_eq!(rig.events(&[old], "fence-found-off")?, []);
    assert_eq!(rig.number(&monitor.wait_single(SECOND, 20 * SECOND)?), new);
    Ok(())
}
