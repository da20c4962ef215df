//! Compares `lease` with what the clock, the network and the renewals of this host allow.

use std::net::IpAddr;
use std::time::Duration;

use futures_util::future::join_all;
use vipd_data::finding::Verdict;
use vipd_data::message::duration::{format_duration, format_precisely};
use vipd_data::status::{RenewalStatus, Status};
use vipd_formats::config::{Config, Lease, Member, Probe};
use vipd_linux::check::Prober;
use vipd_linux::system::{clock, timekeeping};

use crate::preflight::Diagnosis;

use super::queue_time;

/// The quickest of so many pings counts: the first one may have to wait for ARP.
const PINGS: usize = 3;
const PING_LIMIT: Duration = Duration::from_millis(500);
/// Renewals over a shorter time prove little, because hosts pause most during their daily jobs.
const CONCLUSIVE: Duration = Duration::from_hours(23);
/// A lease from this length on was chosen for rare pauses, which a day of renewals does not show.
const PATIENT: Duration = Duration::from_secs(1);

/// What `vipctl check` can know without a running vipd. It judges only times below their defaults.
pub(crate) async fn too_short(config: &Config, host: &str) -> Vec<Diagnosis> {
    let Ok(Member::Node(me)) = config.find(host) else { return Vec::new() };
    let mut found = Vec::new();
    if config.needs_lease() && config.lease.term < Lease::default().term {
        found.extend(limits(config, me).await.iter().filter_map(|l| l.exceeds(&config.lease)));
    }
    if config.needs_lease() && config.lease.queue() < Lease::QUEUE {
        found.extend(queue_time::advice(config, me).filter(|d| d.verdict != Verdict::Ok));
    }
    found
}

/// The shortest times that suit the node `me`. `status` is from the vipd that runs there.
pub(super) async fn run_tests(
    config: &Config,
    me: usize,
    status: Option<&Status>,
) -> Vec<Diagnosis> {
    if !config.needs_lease() {
        return Vec::new();
    }
    let limits = limits(config, me).await;
    let mut found: Vec<_> = limits.iter().filter_map(|l| l.exceeds(&config.lease)).collect();
    if let Some(voting) = status.and_then(|status| status.voting.as_ref()) {
        let floor = limits.iter().map(|limit| limit.shortest).max().unwrap_or_default();
        found.push(shown(&config.lease, voting.renewals.unwrap_or_default(), floor));
    }
    found.extend(queue_time::advice(config, me));
    found
}

/// Something that no lease below `shortest` can cope with.
#[derive(Debug)]
struct Limit {
    what: String,
    shortest: Duration,
}

impl Limit {
    fn of_timers(tick: Duration) -> Self {
        let what =
            format!("the timers of this host's clock are exact only to {}", format_precisely(tick));
        Self { what, shortest: Lease::term_for_tick(tick) }
    }

    /// The slowest voter counts: when another one fails, its vote is needed.
    fn of_network<'a>(round_trips: impl Iterator<Item = (&'a str, Duration)>) -> Option<Self> {
        let (name, took) = round_trips.max_by_key(|(_, took)| *took)?;
        let what = format!("a round trip to {name} takes {}", format_precisely(took));
        Some(Self { what, shortest: Lease::term_for_round_trip(took) })
    }

    fn exceeds(&self, lease: &Lease) -> Option<Diagnosis> {
        let text = format!(
            "{}, so a lease of {} may run out, and the address would move without need",
            self.what,
            format_precisely(lease.term)
        );
        let result = Diagnosis::new("lease", Verdict::Warning, text);
        (self.shortest > lease.term).then(|| result.fix(write_lease(self.shortest)))
    }
}

async fn limits(config: &Config, me: usize) -> Vec<Limit> {
    let others = config.voters().enumerate().filter(|(ix, _)| *ix != me);
    let asked = others.map(async |(_, voter)| Some((voter.name, round_trip(voter.address).await?)));
    let network = Limit::of_network(join_all(asked).await.into_iter().flatten());
    network.into_iter().chain([Limit::of_timers(timekeeping::resolution())]).collect()
}

/// `None` if the host does not answer ping: it may be off, or have a firewall.
async fn round_trip(to: IpAddr) -> Option<Duration> {
    let (mut ping, mut quickest) = (Prober::new(&Probe::Ping(to)), Duration::MAX);
    for _ in 0..PINGS {
        let sent = clock::now();
        ping.probe(PING_LIMIT).await.ok()?;
        quickest = quickest.min(clock::now().since(sent));
    }
    Some(quickest)
}

/// The shortest lease that the renewals of this host have shown it can keep, and not below `floor`.
fn shown(lease: &Lease, renewals: RenewalStatus, floor: Duration) -> Diagnosis {
    let held = Duration::from_micros(renewals.held_us);
    let delay = Duration::from_micros(renewals.longest_delay_us);
    if held.is_zero() && delay.is_zero() {
        let text = "this host has not served lately, so it has not shown which lease it can keep";
        return Diagnosis::good("lease", text.to_owned());
    }

    // After a pause of this host, the delay is longer than the lease.
    if renewals.expired > 0
        && renewals.late == 0
        && (lease.longest_delay()..=lease.term).contains(&delay)
    {
        let text = "this host has lost its lease in the last day, because too few voters answered. \
                    `vipctl events` shows when";
        return Diagnosis::new("lease", Verdict::Note, text.to_owned());
    }

    let shortest = Lease::term_for_delay(delay).max(floor);
    let measured = format!(
        "in {} as the holder, renewals were up to {} late",
        format_duration(held),
        format_precisely(delay)
    );
    if delay <= lease.longest_delay() {
        let had_trouble = renewals.late > 0 || renewals.expired > 0;
        if had_trouble {
            let text = format!(
                "{measured}, but the lease has run out or made clients wait, so do not shorten it"
            );
            return Diagnosis::good("lease", text);
        }
        if lease.term >= PATIENT {
            let term = format_precisely(lease.term);
            return Diagnosis::good(
                "lease",
                format!("{measured}, which the lease of {term} allows"),
            );
        }
        let so_far = if held < CONCLUSIVE { " so far; a whole day tells more" } else { "" };
        let shortest = format_precisely(shortest.min(lease.term));
        let text = format!("{measured}: this host can keep a lease of {shortest}{so_far}");
        return Diagnosis::good("lease", text);
    }
    let text = format!(
        "{measured}, too late for a lease of {}: with it, clients wait or the address moves",
        format_precisely(lease.term)
    );
    let remedy = if shortest <= Lease::LONGEST {
        write_lease(shortest)
    } else {
        "find out why this host paused for so long".to_owned()
    };
    let fix = format!("unless the delay came from a real fault (see `vipctl events`), {remedy}");
    Diagnosis::new("lease", Verdict::Warning, text).fix(fix)
}

fn write_lease(term: Duration) -> String {
    format!("write `lease = \"{}ms\"` or more under [cluster], on all hosts", term.as_millis())
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn fix(limit: &Limit, term: u32) -> Option<String> {
        limit.exceeds(&Lease::of(term * MS))?.fix
    }

    #[test]
    fn a_coarse_clock_and_a_far_voter_name_the_shortest_lease_that_works() {
        assert_eq!(fix(&Limit::of_timers(Duration::from_nanos(1)), 20), None);
        assert_eq!(fix(&Limit::of_timers(4 * MS), 20), Some(write_lease(40 * MS)));
        assert_eq!(fix(&Limit::of_timers(4 * MS), 40), None);
        let far = Limit::of_network([("hap2", MS), ("tie", 30 * MS)].into_iter()).unwrap();
        assert_eq!(far.what, "a round trip to tie takes 30 ms");
        assert_eq!((fix(&far, 70), fix(&far, 80)), (Some(write_lease(80 * MS)), None));
    }

    #[test]
    fn the_advice_follows_the_longest_delay() {
        let advice = |term: u32, delay_ms: u64, floor: u32| {
            let (held_us, longest_delay_us) = (86_400_000_000, delay_ms * 1000);
            let renewals = RenewalStatus { longest_delay_us, held_us, ..RenewalStatus::default() };
            let found = shown(&Lease::of(term * MS), renewals, floor * MS);
            (found.verdict, found.fix.unwrap_or(found.text))
        };
        for (found, verdict, words) in [
            (advice(220, 1, 20), Verdict::Ok, "can keep a lease of 20 ms"),
            (advice(220, 21, 20), Verdict::Ok, "can keep a lease of 50 ms"),
            (advice(220, 1, 80), Verdict::Ok, "can keep a lease of 80 ms"),
            (advice(20, 12, 20), Verdict::Ok, "can keep a lease of 20 ms"),
            (advice(20, 13, 20), Verdict::Warning, "`lease = \"30ms\"`"),
            (advice(220, 8000, 20), Verdict::Warning, "why this host paused"),
        ] {
            assert!(found.0 == verdict && found.1.contains(words), "{found:?}: {words}");
        }
        let backup = shown(&Lease::default(), RenewalStatus::default(), 20 * MS);
        assert!(backup.text.contains("has not shown"), "{backup:?}");
    }

    #[test]
    fn no_shorter_lease_is_offered_to_a_patient_cluster_or_after_trouble() {
        let calm = RenewalStatus { held_us: 1, ..RenewalStatus::default() };
        for (term, renewals) in [
            (3000, calm),
            (220, RenewalStatus { late: 1, ..calm }),
            (220, RenewalStatus { expired: 1, ..calm }),
        ] {
            let found = shown(&Lease::of(term * MS), renewals, 20 * MS);
            assert!(!found.text.contains("can keep"), "{found:?}");
        }
    }
}
