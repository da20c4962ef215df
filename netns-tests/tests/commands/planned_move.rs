//! `vipctl move`: the outage that a client notices, and the one that the command reports.

use std::time::Duration;

use netns_tests::stats::Summary;
use netns_tests::three_nodes::{DEFAULT_LEASE, ECHO, GROUP, Kind, PATIENT_LEASE, ThreeNodes, VIP};
use netns_tests::{Probe, Result, Stamp, assert_fast, pause};

const SECOND: Duration = Duration::from_secs(1);
const MOVES: usize = 10;

/// The outage in milliseconds that `vipctl move` printed.
fn reported_outage(printed: &str) -> Option<f64> {
    printed.split("no answer for ").nth(1)?.split(' ').next()?.parse().ok()
}

#[test]
fn a_move_waits_for_no_lease_and_reports_its_outage() -> Result {
    let mut cluster = ThreeNodes::new("handover", Kind::Lease)?.with_lease(Some(PATIENT_LEASE));
    cluster.start_all(&cluster.config())?;
    cluster.wait_ready()?;

    let refused = cluster.vipd(0).ctl(&["move", GROUP, "hap9"])?;
    assert_eq!(refused.status.code(), Some(1), "{refused:?}");

    let names: Vec<_> = cluster.hosts.iter().map(|host| host.name().to_owned()).collect();
    let (mut seen, mut printed) = (Vec::new(), Vec::new());
    for turn in 0..MOVES {
        pause(SECOND / 3);
        let from = cluster.wait_holder(SECOND)?;
        let to = (from + 1 + turn % 2) % 3;
        let probe = Probe::start(&cluster.client, (VIP, ECHO).into(), Duration::from_millis(1))?;
        probe.wait_answer(Stamp::now(), 5 * SECOND)?;
        let at = Stamp::now();
        // Asked on the holder, the successor and the third in turn.
        let output = cluster.vipd(turn % 3).ctl(&["move", GROUP, &names[to]])?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(output.status.success(), "{output:?}");
        let words = format!("{GROUP} moved from {} to {}", names[from], names[to]);
        assert!(text.starts_with(&words), "{text}");
        cluster.watch.wait_holders(VIP.into(), &[&names[to]], SECOND)?;
        pause(SECOND / 5);
        let outage = probe.timeline().outage_after(at).length();
        println!("{}; a client saw {outage:?}", text.trim());
        seen.push(outage.as_secs_f64() * 1000.0);
        printed.extend(reported_outage(&text));
    }
    println!(
        "a client: {} ms; the successors: {} ms",
        Summary::of(&seen).unwrap(),
        Summary::of(&printed).unwrap()
    );
    assert_eq!(printed.len(), MOVES, "each move reports its outage");
    // Without a released vote, it would take a whole lease.
    let median = Summary::of(&seen).unwrap().median;
    assert!(median < PATIENT_LEASE.as_secs_f64() * 1000.0 / 2.0, "{seen:?}");
    assert_fast!(median < DEFAULT_LEASE.as_secs_f64() * 1000.0 / 2.0, "{seen:?}");

    let holder = cluster.wait_holder(SECOND)?;
    let there = cluster.vipd(0).ctl(&["move", GROUP, &names[holder]])?;
    assert!(String::from_utf8_lossy(&there.stdout).contains("already"), "{there:?}");
    Ok(())
}
