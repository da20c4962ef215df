//! `vipctl drill` measures the outage that a client notices.

use std::time::Duration;

use netns_tests::three_nodes::{ECHO, GROUP, Kind, PATIENT_LEASE, ThreeNodes, VIP};
use netns_tests::{Probe, Result, Stamp, assert_fast};
use serde_json::Value;

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn a_drill_measures_the_outage_that_a_client_notices() -> Result {
    let mut cluster = ThreeNodes::new("drill", Kind::Lease)?.with_lease(Some(PATIENT_LEASE));
    cluster.start_all(&cluster.config())?;
    let first = cluster.wait_ready()?;
    let other = (first + 1) % 3;
    let here = cluster.vipd(first).ctl(&["drill", GROUP, "--yes"])?;
    assert_eq!(here.status.code(), Some(1), "the holder cannot see its own gap: {here:?}");

    let probe = Probe::start(&cluster.client, (VIP, ECHO).into(), Duration::from_millis(1))?;
    probe.wait_answer(Stamp::now(), 5 * SECOND)?;
    let at = Stamp::now();
    let report = cluster.ctl(other, &["drill", GROUP, "--yes", "--json"])?;
    let report: Value = serde_json::from_str(&report).unwrap_or_else(|e| panic!("{report}: {e}"));
    let names: Vec<_> = cluster.hosts.iter().map(|host| host.name().to_owned()).collect();
    assert_eq!(report["from"], names[first].as_str(), "{report}");
    let second = cluster.wait_holder_but(Some(first), SECOND)?;
    assert_eq!(report["to"], names[second].as_str(), "{report}");

    let client_outage = probe.timeline().outage_after(at).length();
    let gap = Duration::from_millis(report["gap-ms"].as_u64().unwrap_or_default());
    println!("the drill measured {gap:?}, a client {client_outage:?}");
    assert_fast!(
        gap.abs_diff(client_outage) < Duration::from_millis(60),
        "{gap:?} and {client_outage:?}"
    );
    // The votes for a silent host must expire.
    assert!(client_outage > PATIENT_LEASE / 2, "{client_outage:?}");
    assert!(gap.abs_diff(client_outage) < client_outage / 3, "{gap:?} and {client_outage:?}");

    // The host that was silent takes part again.
    cluster.ctl(other, &["move", GROUP, &names[first]])?;
    assert_eq!(cluster.wait_holder(SECOND)?, first);
    Ok(())
}

#[test]
fn a_drill_and_a_move_work_with_the_longest_lease() -> Result {
    let mut cluster = ThreeNodes::new("long-drill", Kind::Lease)?.with_lease(Some(10 * SECOND));
    (0..3).try_for_each(|n| cluster.start(n))?;
    let first = cluster.wait_holder(60 * SECOND)?;
    let (other, name) = ((first + 1) % 3, cluster.hosts[first].name().to_owned());
    let commands: [&[&str]; 4] =
        [&["wait"], &["drill", GROUP, "--yes"], &["wait"], &["move", GROUP, &name]];
    for command in commands {
        let output = cluster.vipd(other).ctl(command)?;
        assert!(output.status.success(), "{command:?}: {output:?}");
    }
    assert_eq!(cluster.wait_holder(SECOND)?, first);
    Ok(())
}
