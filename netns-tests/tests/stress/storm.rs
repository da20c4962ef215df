//! Hosts with random faults and changes: two of them never serve at once, and service comes back.
//!
//! `VIPD_STORM_SEED` repeats the faults at nearly the same times, and `VIPD_STORM_SECONDS` makes it
//! longer. `VIPD_STORM_HOSTS=1` leaves out the faults that could end the majority, and
//! `VIPD_STORM_SHORT=1` uses the shortest lease.
//! keepalived gets the faults that apply to it, for comparison.

use std::time::Duration;

use netns_tests::service_monitor::{Outage, Overlap, Report};
use netns_tests::storm::{GRACE, SHORTEST_LEASES, Storm, StormLog, USUAL_LEASES};
use netns_tests::three_nodes::{Daemon, Kind, ThreeNodes};
use netns_tests::{Result, ServiceMonitor, Stamp, assert_fast, pause};

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
/// Interval of the service monitor.
const EVERY: Duration = Duration::from_micros(250);
/// An outage that a client would notice.
const NOTICEABLE: Duration = Duration::from_millis(50);
/// The longest time for keepalived, whose figures `make storm-lab` prints for comparison.
const COMPARED: Duration = Duration::from_mins(1);

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// The effect on clients, and the log of the faults.
struct StormResult {
    report: Report,
    log: StormLog,
}

impl StormResult {
    /// The longest outage while a majority had no fault.
    fn worst(&self) -> Duration {
        let healthy_times = self.log.healthy_times(GRACE);
        let outages =
            healthy_times.iter().map(|time| self.report.within(&[*time]).longest_outage());
        outages.max().unwrap_or_default()
    }
}

/// Runs one storm. After it, one host serves, and every daemon still runs.
fn run_storm(label: &str, kind: Kind, seed: u64, during: Duration) -> Result<StormResult> {
    let leases = if number("VIPD_STORM_SHORT") == Some(1) { SHORTEST_LEASES } else { USUAL_LEASES };
    let mut storm = Storm::new(label, kind, leases, seed)?;
    let monitor = storm.cluster.monitor(EVERY)?;
    monitor.wait_single(SECOND / 2, 20 * SECOND)?;
    let from = Stamp::now();
    let hosts = number("VIPD_STORM_HOSTS").and_then(|hosts| usize::try_from(hosts).ok());
    let ended = storm.run(during, hosts.unwrap_or(usize::MAX));
    let (cluster, log) = (&mut storm.cluster, storm.log.clone());
    for overlap in monitor.report(from).overlaps().iter().take(3) {
        println!("{label}, seed {seed}: {overlap:?}");
        print_events(&log, overlap.at, overlap.lasted);
    }
    let storm_end = Stamp::now();
    let holder =
        ended.and_then(|()| monitor.wait_single(SECOND, 20 * SECOND)).inspect_err(|_| {
            println!(
                "{label}, seed {seed}: the cluster has not recovered; the storm began at {from:?}"
            );
            print_events(&log, from, during);
            for daemon in cluster.daemons.iter().flatten() {
                if let Daemon::Vipd(vipd) = daemon {
                    println!("{}", vipd.status().unwrap_or_default());
                }
            }
        })?;
    let after = Stamp::now().since(storm_end).saturating_sub(SECOND);
    println!("{label}: {holder} alone since {after:.1?} after the storm");
    assert_eq!(cluster.ended(), [], "a daemon ended, seed {seed}");
    let deadline = Stamp::now() + 5 * SECOND;
    while cluster.holders()?.len() != 1 {
        assert!(Stamp::now() < deadline, "addresses on {:?}, seed {seed}", cluster.holders()?);
        pause(10 * MS);
    }
    let report = monitor.report(from);
    if kind == Kind::Lease {
        let audit = netns_tests::cluster::audit(&cluster.client, &cluster.hosts)?;
        let (leases, found) =
            (audit["leases"].as_array().map_or(0, Vec::len), &audit["violations"]);
        println!("vipctl audit: {leases} leases, {} votes, violations: {found}", audit["votes"]);
        // A full or erased disk hides that a host lost its votes, and the epochs with them.
        assert!(found.as_array().is_some_and(|all| all.iter().all(|one| one["name"] == "epoch")));
    }
    Ok(StormResult { report, log })
}

/// Prints the faults from some seconds before `from` until `during` after it.
fn print_events(log: &StormLog, from: Stamp, during: Duration) {
    for (at, what) in &log.events {
        if from.since(*at) < 4 * SECOND && *at <= from + during {
            let seconds = at.since(from).as_secs_f64() - from.since(*at).as_secs_f64();
            println!("  {seconds:>+7.3} s: {what}");
        }
    }
}

/// Prints the faults, and the longest outages with their causes.
fn print_details(StormResult { report, log }: &StormResult) {
    let mut outages = report.outages(SECOND);
    outages.sort_by_key(Outage::length);
    for outage in outages.iter().rev().take(10) {
        println!("no host served for {:.1?} from {:?}", outage.length(), outage.from);
        print_events(log, outage.from, outage.length());
    }
    println!("faults: {:?}", log.faults);
    let healthy = log.healthy_times(GRACE).into_iter().map(|(from, to)| to.since(from));
    println!("a majority worked for {:.0?}", healthy.sum::<Duration>());
    let possible = log.healthy_times(Duration::ZERO).into_iter().map(|(from, to)| to.since(from));
    let share = possible.sum::<Duration>().div_duration_f64(log.lasted.1.since(log.lasted.0));
    println!("two hosts or more had a fault for {:.1} % of the time", 100.0 * (1.0 - share));
}

const HEAD: [&str; 2] = [
    "             time  faults  answered  outages  longest  median  a majority works   served by two",
    "                             in all  > 50 ms                   answered  longest  longest  answers",
];

fn row(name: &str, of: &StormResult) -> String {
    let StormResult { report, log } = of;
    let overlaps = report.overlaps();
    let answers: usize = overlaps.iter().map(|o| o.answers).sum();
    let longest = overlaps.iter().map(|o| o.lasted).max().unwrap_or_default();
    let (from, to) = log.lasted;
    let ms = |d: Duration| format!("{:.0} ms", d.as_secs_f64() * 1e3);
    let storm = report.within(&[log.lasted]);
    let mut noticed: Vec<_> = storm.outages(NOTICEABLE).iter().map(Outage::length).collect();
    noticed.sort_unstable();
    let median = noticed.get(noticed.len() / 2).copied().unwrap_or_default();
    let healthy_times = log.healthy_times(GRACE);
    let good = storm.within(&healthy_times);
    format!(
        "{name:<11}{:>6.0} s {:>7} {:>7.2} % {:>8} {:>8} {:>7} {:>8.3} % {:>8} {:>8} {answers:>8}",
        to.since(from).as_secs_f64(),
        log.faults.values().sum::<usize>(),
        storm.availability() * 100.0,
        noticed.len(),
        ms(storm.longest_outage()),
        ms(median),
        good.availability() * 100.0,
        ms(of.worst()),
        ms(longest),
    )
}

#[test]
fn random_faults_never_make_two_hosts_serve_and_service_comes_back() -> Result {
    let seed = number("VIPD_STORM_SEED").unwrap_or_else(|| Stamp::now().nanos() % 1_000_000);
    let seconds = number("VIPD_STORM_SECONDS");
    let during = Duration::from_secs(seconds.unwrap_or(12));
    println!("VIPD_STORM_SEED={seed}");
    let vipd = run_storm("storm-v", Kind::Lease, seed, during)?;
    let compare = |_| run_storm("storm-k", Kind::Keepalived, seed, during.min(COMPARED));
    let keepalived = seconds.map(compare);
    print_details(&vipd);
    println!("{}\n{}", HEAD[0], HEAD[1]);
    println!("{}", row("vipd", &vipd));
    match &keepalived {
        Some(Ok(keepalived)) => {
            println!("{}", row("keepalived", keepalived));
            assert!(!keepalived.report.replies().is_empty(), "the probe works");
        }
        // An error of keepalived does not matter here.
        Some(Err(error)) => println!("keepalived: {error}"),
        None => {}
    }
    assert_eq!(vipd.report.overlaps(), [], "VIPD_STORM_SEED={seed}");
    // The faulty host may be the holder, so one takeover is expected.
    assert_fast!(
        vipd.worst() < 2 * SECOND,
        "a majority without faults did not serve for {:?}: VIPD_STORM_SEED={seed}",
        vipd.worst()
    );
    Ok(())
}

// ---- the service monitor finds two hosts that serve at once ----

/// Waits until two hosts serve at once, and returns their longest overlap.
fn wait_overlap(monitor: &ServiceMonitor, from: Stamp) -> Result<Overlap> {
    netns_tests::wait_until("two hosts that serve at once", 10 * SECOND, || {
        Ok(monitor.report(from).overlaps().iter().any(|o| o.lasted > 50 * MS && o.answers > 100))
    })?;
    let longest = monitor.report(from).overlaps().into_iter().max_by_key(|o| o.answers);
    Ok(longest.expect("there is one"))
}

#[test]
fn two_vrrp_routers_serve_at_once_in_a_cut_network() -> Result {
    let cluster = ThreeNodes::started("twice-vrrp", Kind::Vrrp)?;
    let monitor = cluster.monitor(EVERY)?;
    monitor.wait_single(SECOND / 2, 10 * SECOND)?;

    // The holder loses the other two, but not the client.
    let from = Stamp::now();
    let holder = cluster.wait_holder(SECOND)?;
    for n in (0..3).filter(|n| *n != holder) {
        cluster.hosts[holder].cut_between(&cluster.hosts[n])?;
    }

    let overlap = wait_overlap(&monitor, from)?;
    println!("{overlap:?}");
    assert!(overlap.answers > 100, "{overlap:?}");
    Ok(())
}

#[test]
fn a_paused_keepalived_serves_beside_its_successor() -> Result {
    let cluster = ThreeNodes::started("twice-pause", Kind::Keepalived)?;
    let monitor = cluster.monitor(EVERY)?;
    monitor.wait_single(SECOND / 2, 10 * SECOND)?;
    let from = Stamp::now();
    cluster.process(cluster.wait_holder(SECOND)?).freeze()?;
    let overlap = wait_overlap(&monitor, from)?;
    println!("{overlap:?}");
    assert!(overlap.answers > 100, "{overlap:?}");
    Ok(())
}
