//! What two nodes that fence each other tell their operator.

use netns_tests::Result;
use netns_tests::cluster::{conditions, printed, wait_condition};
use netns_tests::fenced_cluster::{FAST_DEVICE, FencedCluster};
use netns_tests::peer::bmc::Fault;

use crate::common::SECOND;

/// What a command prints on host number `n`, on one line.
fn text(rig: &mut FencedCluster, n: usize, arguments: &[&str]) -> Result<String> {
    let text = printed(&rig.vipd(n).ctl(arguments)?);
    Ok(text.split_whitespace().collect::<Vec<_>>().join(" "))
}

#[test]
fn a_node_that_cannot_tell_whether_it_is_cut_off_is_warned_of() -> Result {
    const WARNING: &str = "it may switch off the healthy node";
    let mut rig = FencedCluster::new("blind", 2, "lease+fence", FAST_DEVICE, "")?;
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
        FencedCluster::started("pairtexts", 2, "lease+fence", FAST_DEVICE, "")?;
    let other = 1 - holder;
    let well = text(&mut rig, holder, &["status"])?;
    assert!(well.contains("the other host takes over once it is fenced"), "{well}");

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
