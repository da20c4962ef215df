//! How late the renewals of this node come. It decides nothing: it shows an operator which lease
//! this host can keep.
//!
//! The delay of a renewal runs from when it was due until a majority has granted it. So it includes
//! pauses of this host, the network, and the time that the other voters take.

use std::collections::VecDeque;
use std::time::Duration;

use vipd_formats::config;
use vipd_formats::types::Instant;

/// How many hours count as recent. Jobs that make a host pause mostly run once a day.
const RECENT_HOURS: u64 = 24;
const NANOS_PER_HOUR: u64 = 3_600_000_000_000;

/// The renewals since the start. Groups renew together, and count as one.
#[derive(Clone, Debug, Default)]
pub struct Renewals {
    total: Delays,
    /// The recent hours that had a renewal, each with its number since the boot; oldest first.
    hours: VecDeque<(u64, Delays)>,
    /// When the last renewal of each kind was due: granted, late, expired.
    counted: [Instant; 3],
}

/// The renewals within some time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Delays {
    /// How many were granted.
    pub granted: u64,
    /// How many of them came so late that the gate had closed.
    pub late: u64,
    /// How many were not granted before the lease ended.
    pub expired: u64,
    /// The longest delay. That of an expired one runs until this node noticed it.
    pub longest: Duration,
    /// For how long this node has held a lease by them.
    pub held: Duration,
}

impl Delays {
    fn add(&mut self, other: &Self) {
        self.granted += other.granted;
        self.late += other.late;
        self.expired += other.expired;
        self.longest = self.longest.max(other.longest);
        self.held += other.held;
    }
}

impl Renewals {
    /// A majority has granted the renewal that was `due`.
    pub(crate) fn granted(&mut self, now: Instant, due: Instant, terms: &config::Lease) {
        let [granted, late, _] = &mut self.counted;
        let (delay, is_first) = (now.since(due), count_once(granted, due));
        let is_late = delay > terms.longest_delay() && count_once(late, due);
        let one = Delays {
            granted: is_first.into(),
            late: is_late.into(),
            expired: 0,
            longest: delay,
            held: if is_first { terms.renewal_interval() } else { Duration::ZERO },
        };
        self.add(now, &one);
    }

    /// The lease has ended without the renewal that was `due`.
    pub(crate) fn expired(&mut self, now: Instant, due: Instant) {
        let [.., expired] = &mut self.counted;
        let expired = count_once(expired, due).into();
        self.add(now, &Delays { expired, longest: now.since(due), ..Delays::default() });
    }

    fn add(&mut self, now: Instant, one: &Delays) {
        self.total.add(one);
        match self.hours.back_mut() {
            Some((number, delays)) if *number == hour(now) => delays.add(one),
            Some(_) | None => {
                self.hours.retain(|(number, _)| is_recent(now, *number));
                self.hours.push_back((hour(now), *one));
            }
        }
    }

    /// All since the start.
    pub(crate) fn total(&self) -> Delays {
        self.total
    }

    /// Those of the last day.
    pub(crate) fn recent(&self, now: Instant) -> Delays {
        let mut sum = Delays::default();
        let recent = self.hours.iter().filter(|(number, _)| is_recent(now, *number));
        recent.for_each(|(_, delays)| sum.add(delays));
        sum
    }
}

/// Whether no other group has counted the renewal that was `due`.
fn count_once(last: &mut Instant, due: Instant) -> bool {
    let is_new = due > *last;
    *last = due.max(*last);
    is_new
}

fn hour(at: Instant) -> u64 {
    at.nanos() / NANOS_PER_HOUR
}

fn is_recent(now: Instant, number: u64) -> bool {
    hour(now) <= number + RECENT_HOURS
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn at(hours: u64) -> Instant {
        Instant::BOOT + Duration::from_hours(hours) + MS
    }

    #[test]
    fn groups_that_renew_together_count_once_with_their_longest_delay() {
        let (terms, mut renewals) = (config::Lease::of(20 * MS), Renewals::default());
        for delay in [MS, 13 * MS, 14 * MS] {
            renewals.granted(at(1) + delay, at(1), &terms);
        }
        let one = Delays { granted: 1, late: 1, expired: 0, longest: 14 * MS, held: 5 * MS };
        assert_eq!(renewals.total(), one);
        for _ in 0..3 {
            renewals.expired(at(2) + 15 * MS, at(2));
        }
        assert_eq!(renewals.total(), Delays { expired: 1, longest: 15 * MS, ..one });
    }

    #[test]
    fn a_long_delay_is_recent_for_a_day() {
        let (terms, mut renewals) = (config::Lease::default(), Renewals::default());
        renewals.granted(at(0) + 80 * MS, at(0), &terms);
        for hours in 1..100 {
            renewals.granted(at(hours) + MS, at(hours), &terms);
            let longest = if hours <= 24 { 80 * MS } else { MS };
            assert_eq!(renewals.recent(at(hours)).longest, longest, "{hours}");
        }
        assert_eq!(renewals.hours.len(), 25);
        assert_eq!(renewals.recent(at(200)), Delays::default());
        assert_eq!((renewals.total().granted, renewals.total().longest), (100, 80 * MS));
    }
}
