//! The history of moves: every host reports the same cause, also after a restart.

use std::time::Duration;

use netns_tests::cluster::printed;
use netns_tests::three_nodes::{DEFAULT_LEASE, GROUP, Kind, ThreeNodes};
use netns_tests::{Result, pause, wait_until};
use serde_json::Value;

const SECOND: Duration = Duration::from_secs(1);

/// The moves that host number `n` knows of, the latest last.
fn moves(cluster: &mut ThreeNodes, n: usize) -> Result<Vec<Value>> {
    let output = printed(&cluster.vipd(n).ctl(&["events", "--json", "--group", GROUP])?);
    let events = output.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    Ok(events
        .filter(|event| event["kind"] == "moved")
        .map(|event| event["moved"].clone())
        .collect())
}

/// Waits until each of `hosts` reports that the group moved to `to` for this cause.
fn wait_cause(cluster: &mut ThreeNodes, hosts: &[usize], to: usize, cause: &str) -> Result {
    let name = cluster.hosts[to].name().to_owned();
    for n in hosts {
        let is_it = |last: &Value| last["to"] == *name && last["cause"] == cause;
        let mut last = None;
        let come = wait_until(&format!("{cause} on host {n}"), 10 * SECOND, || {
            last = moves(cluster, *n)?.pop();
            Ok(last.as_ref().is_some_and(is_it))
        });
        come.inspect_err(|_| println!("host {n} reports {last:?}"))?;
    }
    println!("{}", printed(&cluster.vipd(hosts[0]).ctl(&["events", "--group", GROUP])?));
    Ok(())
}

#[test]
fn every_host_reports_the_same_cause_of_a_move_also_after_a_restart() -> Result {
    let mut cluster = ThreeNodes::started("history", Kind::Lease)?;
    let first = cluster.wait_holder(10 * SECOND)?;
    let others = [(first + 1) % 3, (first + 2) % 3];
    wait_cause(&mut cluster, &[0, 1, 2], first, "free")?;

    // An operator moves the address.
    let name = cluster.hosts[first].name().to_owned();
    cluster.ctl(others[0], &["standby", &name, "--reason", "new disk"])?;
    let second = cluster.wait_holder_but(Some(first), 5 * SECOND)?;
    wait_cause(&mut cluster, &[0, 1, 2], second, "forbidden")?;
    assert!(moves(&mut cluster, first)?.last().is_some_and(|last| {
        last["detail"].as_str().is_some_and(|detail| detail.contains("new disk"))
    }));
    cluster.ctl(others[0], &["resume", &name])?;

    // The daemon hangs, and its host answers.
    cluster.process(second).freeze()?;
    let third = cluster.wait_holder_but(Some(second), 5 * SECOND)?;
    let rest = 3 - second - third;
    wait_cause(&mut cluster, &[third, rest], third, "daemon-silent")?;
    cluster.process(second).thaw()?;
    wait_cause(&mut cluster, &[second], third, "daemon-silent")?;

    // A host is gone. The others still know this move after a restart.
    cluster.power_loss(third)?;
    let last = cluster.wait_holder_but(Some(third), 5 * SECOND)?;
    let rest = 3 - third - last;
    wait_cause(&mut cluster, &[last, rest], last, "host-silent")?;
    let known = moves(&mut cluster, rest)?;
    cluster.kill(rest);
    cluster.start(rest)?;
    // The last holder has no majority meanwhile, so a further move may follow.
    let mut kept = || Ok(moves(&mut cluster, rest)?.starts_with(&known));
    wait_until("the history of before the restart", 10 * SECOND, &mut kept).map(drop)
}

#[test]
fn a_holder_that_dies_at_once_is_in_the_history() -> Result {
    let mut cluster = ThreeNodes::started("history-short", Kind::Lease)?;
    let first = cluster.wait_holder(10 * SECOND)?;
    wait_cause(&mut cluster, &[0, 1, 2], first, "free")?;
    cluster.power_loss(first)?;
    let second = cluster.wait_holder_but(Some(first), 5 * SECOND)?;
    let (rest, name) = (3 - first - second, cluster.hosts[second].name().to_owned());
    wait_until("the report of the new holder", 5 * SECOND, || {
        Ok(cluster.vipd(rest).status()?["groups"][0]["lease"]["holder"] == name)
    })?;
    // It has no time to find out the cause of its own takeover.
    cluster.power_loss(second)?;
    // Like any real boot, this takes longer than the second after which a gap counts as an outage.
    pause(DEFAULT_LEASE + SECOND);
    cluster.power_on(first)?;
    let last = cluster.wait_holder_but(Some(second), 20 * SECOND)?;
    wait_cause(&mut cluster, &[rest], last, "host-silent")?;
    let names: Vec<_> = [first, second, last].map(|n| cluster.hosts[n].name().to_owned()).into();
    let known: Vec<_> = moves(&mut cluster, rest)?.iter().map(|m| m["to"].clone()).collect();
    assert_eq!(known, names);
    Ok(())
}
