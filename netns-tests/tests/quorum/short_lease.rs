//! The shortest lease on real kernels, and the advice about `lease` and `queue-time`.

use std::time::Duration;

use netns_tests::cluster::printed;
use netns_tests::peer::vipd::ctl;
use netns_tests::three_nodes::{GROUP, Kind, ThreeNodes};
use netns_tests::{Result, Stamp, pause, wait_until};
use serde_json::Value;

use crate::common::{MS, SECOND};

/// What `vipctl check` or `vipctl doctor` says on host number `n` about a file.
fn examine(cluster: &ThreeNodes, n: usize, command: &str, text: &str) -> Result<String> {
    let host = &cluster.hosts[n];
    let file = host.write("checked.toml", text)?.display().to_string();
    let runtime = host.run_dir()?.join("vipd");
    Ok(printed(&ctl(host, &runtime, &[command, "--node", host.name(), &file])?))
}

fn voting(cluster: &mut ThreeNodes, n: usize) -> Result<Value> {
    Ok(cluster.vipd(n).status()?["voting"].take())
}

#[test]
fn two_hosts_never_serve_with_the_shortest_lease() -> Result {
    let mut cluster = ThreeNodes::new("shortest", Kind::Lease)?.with_lease(None);
    cluster.start_all(&cluster.builder().lease(20 * MS).queue_time(2 * MS).text())?;
    let monitor = cluster.monitor(MS / 4)?;
    let from = Stamp::now();
    for turn in 0..6 {
        // A busy machine may move the address by itself, so any host may serve afterwards.
        let old = cluster.wait_ready()?;
        let is_frozen = turn % 2 == 0;
        if is_frozen {
            cluster.process(old).freeze()?;
        } else {
            (1..3).try_for_each(|n| {
                cluster.hosts[old].cut_between(&cluster.hosts[(old + n) % 3]).map(drop)
            })?;
        }
        wait_until("answers of another host", 20 * SECOND, || {
            Ok(monitor.wait_single(20 * MS, 20 * SECOND)? != cluster.hosts[old].name())
        })?;
        if is_frozen {
            cluster.process(old).thaw()?;
        }
        cluster.hosts.iter().try_for_each(|host| host.heal().map(drop))?;
    }
    let holder = cluster.wait_ready()?;
    let times = voting(&mut cluster, holder)?;
    assert_eq!((&times["term-us"], &times["vote-us"]), (&20_000.into(), &22_043.into()));
    assert_eq!(monitor.report(from).overlaps(), []);
    Ok(())
}

#[test]
fn doctor_names_a_lease_that_outlasts_the_pauses_of_the_holder() -> Result {
    const PAUSE: Duration = Duration::from_secs(1);
    let mut cluster = ThreeNodes::started("late", Kind::Lease)?;
    let holder = cluster.wait_ready()?;
    wait_until("a renewal", 10 * SECOND, || {
        Ok(voting(&mut cluster, holder)?["renewals"]["granted"].as_u64() > Some(0))
    })?;
    let found = examine(&cluster, holder, "doctor", &cluster.config())?;
    assert!(found.contains("this host can keep a lease of"), "{found}");

    cluster.process(holder).freeze()?;
    pause(PAUSE);
    cluster.wait_holder_but(Some(holder), 10 * SECOND)?;
    cluster.process(holder).thaw()?;
    wait_until("a lease that ran out", 10 * SECOND, || {
        Ok(voting(&mut cluster, holder)?["renewals"]["expired"] == 1)
    })?;
    let status = cluster.ctl(holder, &["status", "--all"])?;
    assert!(status.contains("renewals of this node"), "{status}");
    let found = examine(&cluster, holder, "doctor", &cluster.config())?;
    let advice = found.split("`lease = \"").nth(1).and_then(|rest| rest.split("ms").next());
    let advice = advice.and_then(|millis| millis.parse().ok()).map(Duration::from_millis);
    assert!(found.contains("too late for a lease of 220 ms") && advice > Some(PAUSE), "{found}");
    Ok(())
}

#[test]
fn doctor_finds_no_other_router_if_the_address_moves_while_it_listens() -> Result {
    let mut cluster = ThreeNodes::started("moving", Kind::Lease)?;
    let holder = cluster.wait_ready()?;
    let next = cluster.hosts[(holder + 1) % 3].clone();
    let file = next.write("checked.toml", &cluster.config())?.display().to_string();
    let runtime = next.run_dir()?.join("vipd");
    let found = std::thread::scope(|scope| {
        let doctor =
            scope.spawn(|| ctl(&next, &runtime, &["doctor", "--node", next.name(), &file]));
        // It listens for 2.5 s.
        pause(SECOND);
        cluster.ctl(holder, &["move", GROUP, next.name()])?;
        doctor.join().expect("it does not panic")
    })?;
    let found = printed(&found);
    assert!(found.contains("ok       address") && !found.contains("vrid:"), "{found}");
    Ok(())
}

#[test]
fn check_warns_of_a_queue_time_that_the_link_does_not_keep() -> Result {
    let cluster = ThreeNodes::new("queues", Kind::Lease)?;
    let short = cluster.builder().queue_time(2 * MS).text();
    let found = examine(&cluster, 0, "check", &short)?;
    assert!(
        found.contains("including 2ms for frames") && !found.contains("`queue-time"),
        "{found}"
    );

    // The link has 10 Gbit/s.
    cluster.hosts[0].ip("link set eth0 txqueuelen 10000\n")?;
    let found = examine(&cluster, 0, "check", &short)?;
    assert!(found.contains("warning: eth0 needs up to 13 ms"), "{found}");
    assert!(found.contains("fix: write `queue-time = \"13ms\"`"), "{found}");
    let found = examine(&cluster, 0, "doctor", &cluster.config())?;
    assert!(found.contains("`queue-time = \"13ms\"` or more suits it"), "{found}");

    // The queue is that of the interface below.
    cluster.hosts[0].ip("link add link eth0 name up0 type macvlan\nlink set up0 up\n")?;
    let found = examine(&cluster, 0, "check", &short.replace("\"eth0\"", "\"up0\""))?;
    assert!(found.contains("warning: eth0 needs up to 13 ms"), "{found}");
    Ok(())
}
