//! Anomalies in received packets. Each is logged once, and shown as a condition for a minute after
//! it was last seen.

use std::net::IpAddr;
use std::time::Duration;

use vipd_data::message::{Address, Advert, Dropped};
use vipd_data::status::Condition;
use vipd_data::status::faults::DropReason;
use vipd_formats::backoff::Backoff;
use vipd_formats::types::{Centis, GroupId, Instant, Mac};

use crate::parts::addresses::vips::CONFLICT_LIFETIME;

/// How long an anomaly is shown after it was last seen.
pub(crate) const ANOMALY_LIFETIME: Duration = Duration::from_mins(1);
/// A second holder has given up after this time without an advert, or after three intervals.
const SECOND_HOLDER_LIFETIME: Duration = Duration::from_secs(5);
/// A pause longer than this ends a streak.
pub(crate) const STREAK_GAP: Duration = Duration::from_secs(1);
/// A streak of this length is not a coincidence.
const PERSISTENT_AFTER: Duration = Duration::from_secs(2);
/// The minimum time between log lines about the same kind of anomaly from different sources.
const MIN_LOG_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum time between log lines about dropped packets. It doubles while drops continue.
const DROP_LOG_PAUSES: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(1));

/// One kind of anomaly.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Anomaly {
    seen: Option<Sighting>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sighting {
    pub(crate) since: Instant,
    pub(crate) last: Instant,
    pub(crate) from: IpAddr,
    /// The start of the current streak.
    pub(crate) streak: Instant,
    /// Whether a later packet of the same source was correct.
    pub(crate) is_over: bool,
}

impl Anomaly {
    /// Records the anomaly. Returns whether to log it.
    pub(crate) fn record(&mut self, now: Instant, from: IpAddr) -> bool {
        match &mut self.seen {
            Some(seen)
                if now <= seen.last + ANOMALY_LIFETIME
                    && (seen.from == from || now < seen.since + MIN_LOG_INTERVAL) =>
            {
                if now > seen.last + STREAK_GAP || seen.from != from {
                    seen.streak = now;
                }
                if seen.is_over {
                    seen.since = now;
                }
                (seen.last, seen.from, seen.is_over) = (now, from, false);
                false
            }
            seen => {
                let (since, last, streak) = (now, now, now);
                *seen = Some(Sighting { since, last, from, streak, is_over: false });
                true
            }
        }
    }

    /// A packet from `from` was correct.
    pub(crate) fn end(&mut self, from: IpAddr) {
        if let Some(seen) = self.seen.as_mut().filter(|seen| seen.from == from) {
            seen.is_over = true;
        }
    }

    /// Whether `ip` caused it last.
    pub(crate) fn is_from(&self, ip: IpAddr) -> bool {
        self.seen.is_some_and(|seen| seen.from == ip)
    }

    /// The source, if the anomaly has been seen continuously and is still being seen.
    pub(crate) fn persistent_source(&self, now: Instant) -> Option<IpAddr> {
        let seen = self
            .seen
            .filter(|s| now <= s.last + STREAK_GAP && s.last >= s.streak + PERSISTENT_AFTER)?;
        Some(seen.from)
    }

    /// The last sighting, if it is recent and not the only one.
    pub(crate) fn repeated(&self, now: Instant) -> Option<Sighting> {
        self.recent(now).filter(|seen| seen.last > seen.since)
    }

    /// The last sighting, if it is recent enough to be shown.
    pub(crate) fn recent(&self, now: Instant) -> Option<Sighting> {
        self.seen.filter(|s| now <= s.last + ANOMALY_LIFETIME && !s.is_over)
    }
}

/// All anomalies that packets for one group have shown.
#[derive(Clone, Debug, Default)]
pub(crate) struct Anomalies {
    /// Another router was Active at the same time, and lost.
    pub(crate) rival: Anomaly,
    /// Another node and this one were both Active, and each expected the other to give way.
    pub(crate) priorities: Anomaly,
    /// The sender is neither a node nor a configured router.
    pub(crate) foreign: Anomaly,
    /// The same, and a pair ignores it, because it advertises none of the group's addresses.
    pub(crate) unrelated: Anomaly,
    /// Another machine sends from our own address.
    pub(crate) duplicate: Anomaly,
    /// Another router also claims to own the addresses (priority 255).
    pub(crate) owner: Anomaly,
    /// An Active router has the same priority as this node.
    pub(crate) equal: Anomaly,
    /// An accepted advert had another address list.
    pub(crate) list: Anomaly,
    /// An address of this node that was missing from it.
    pub(crate) unadvertised: Option<IpAddr>,
    /// An accepted advert had another interval.
    pub(crate) interval: Anomaly,
    /// The first address of an IPv6 advert was not link-local.
    pub(crate) first: Anomaly,
    /// Another machine answers ARP or neighbour discovery for an address held here.
    pub(crate) conflict: Anomaly,
    conflicting_mac: Option<Mac>,
    /// That machine is another node of a pair.
    is_conflict_with_peer: bool,
    /// Another program on this host added an address that another node holds.
    pub(crate) unwanted: Anomaly,
    /// A peer advertises while this node is Active, and its packets are dropped.
    pub(crate) two_holders: Anomaly,
    /// Packets were dropped; `drop_reason` is the last reason.
    pub(crate) dropped: Anomaly,
    pub(crate) drop_reason: Option<DropReason>,
}

impl Anomalies {
    /// The conditions for the recent anomalies of a group that advertises at this `interval`.
    pub(crate) fn conditions(
        &self,
        now: Instant,
        is_active: bool,
        interval: Duration,
    ) -> Vec<Condition> {
        let lasts = |seen: &Sighting| now <= seen.last + SECOND_HOLDER_LIFETIME.max(3 * interval);
        // Once this node has taken over, the sender is off, or is a backup and compares the lists itself.
        let is_list_outdated = is_active && !self.list.seen.as_ref().is_some_and(lasts);
        let list = if is_list_outdated { Anomaly::default() } else { self.list };

        let mut all = Vec::new();
        for (anomaly, fact) in [
            (self.rival, Advert::Rival(None)),
            (self.priorities, Advert::PrioritiesDiffer),
            (self.foreign, Advert::Foreign(None)),
            (self.unrelated, Advert::Unrelated),
            (self.duplicate, Advert::OwnAddress),
            (self.owner, Advert::SecondOwner),
            (self.equal, Advert::EqualPriority),
            (list, Advert::OtherAddresses(Vec::new())),
            (self.interval, Advert::OtherInterval(None)),
            (self.first, Advert::NoLinkLocalFirst),
        ] {
            if let Some(seen) = anomaly.recent(now) {
                all.push(Condition::new(seen.since, fact.sent_by(&seen.from.to_string())));
            }
        }
        if let Some(seen) = self.unwanted.repeated(now) {
            all.push(Condition::new(seen.since, Address::AddedByOther(seen.from)));
        }
        if let Some(seen) = self.two_holders.recent(now).filter(|seen| is_active && lasts(seen)) {
            let from = &seen.from.to_string();
            all.push(Condition::new(seen.since, Dropped::OfSecondHolder { from, why: None }));
        }
        if let (Some(seen), Some(why)) = (self.dropped.recent(now), self.drop_reason) {
            all.push(Condition::new(seen.since, Dropped::Lately { from: seen.from, why }));
        }
        all
    }

    /// Records which machine answers for an address that this node holds.
    pub(crate) fn set_conflicting(&mut self, mac: Mac, is_peer: bool) {
        self.conflicting_mac = Some(mac);
        self.is_conflict_with_peer = is_peer;
    }

    /// Takes the hardware address of another node. A node that was paused may have been seen with the
    /// virtual address before that was known.
    pub(crate) fn recognize_peer(&mut self, mac: Mac) {
        self.is_conflict_with_peer |= self.conflicting_mac == Some(mac);
    }

    /// The machine that has lately answered for an address of a group with this interval.
    pub(crate) fn current_conflict(
        &self,
        now: Instant,
        interval: Centis,
    ) -> Option<(Sighting, Mac)> {
        let lifetime = if self.is_conflict_with_peer {
            peer_conflict_lifetime(interval)
        } else {
            CONFLICT_LIFETIME
        };
        let seen = self.conflict.recent(now).filter(|seen| now <= seen.last + lifetime)?;
        Some((seen, self.conflicting_mac?))
    }

    pub(crate) fn has_peer_conflict(&self, now: Instant, interval: Centis) -> bool {
        self.is_conflict_with_peer && self.current_conflict(now, interval).is_some()
    }

    /// Ends what the node at `from` has caused, because it says that it has closed its gate.
    pub(crate) fn end_rivalry(&mut self, from: IpAddr) {
        self.rival.end(from);
        if self.is_conflict_with_peer {
            self.conflict = Anomaly::default();
        }
    }
}

/// A peer that answers for the addresses is asked again with each advert, within the limit for ARP.
/// After this time without an answer, it has stopped.
pub(crate) fn peer_conflict_lifetime(interval: Centis) -> Duration {
    interval.duration().max(Duration::from_secs(1)) * 5 / 2
}

/// Limits the log lines about dropped packets to one a second, and to fewer while drops continue.
#[derive(Debug, Default)]
pub(crate) struct DropLog {
    until: Option<Instant>,
    pause: Duration,
    count: u64,
    last: Option<(GroupId, IpAddr, DropReason)>,
}

/// The packets dropped since the last log line.
pub(crate) struct DropSummary {
    pub(crate) count: u64,
    pub(crate) group: GroupId,
    pub(crate) from: IpAddr,
    pub(crate) why: DropReason,
}

impl DropLog {
    pub(crate) fn add(
        &mut self,
        now: Instant,
        group: GroupId,
        from: IpAddr,
        why: DropReason,
    ) -> Option<DropSummary> {
        self.count += 1;
        self.last = Some((group, from, why));
        if self.until.is_none() { self.flush(now) } else { None }
    }

    /// Ends a pause. Returns what was dropped during it.
    pub(crate) fn tick(&mut self, now: Instant) -> Option<DropSummary> {
        if self.until.is_none_or(|at| now < at) {
            return None;
        }
        self.until = None;
        if self.count == 0 {
            self.pause = Duration::ZERO;
            return None;
        }
        self.flush(now)
    }

    fn flush(&mut self, now: Instant) -> Option<DropSummary> {
        let (group, from, why) = self.last.take()?;
        self.pause = DROP_LOG_PAUSES.after(self.pause);
        self.until = Some(now + self.pause);
        Some(DropSummary { count: std::mem::take(&mut self.count), group, from, why })
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_holder_is_reported_only_while_it_advertises() {
        let mut anomalies = Anomalies::default();
        anomalies.two_holders.record(Instant::BOOT, IpAddr::from([192, 0, 2, 1]));
        for (interval, silence, reports) in [(1, 4, 1), (1, 6, 0), (10, 29, 1), (10, 31, 0)] {
            let now = Instant::BOOT + Duration::from_secs(silence);
            let conditions = anomalies.conditions(now, true, Duration::from_secs(interval));
            assert_eq!(conditions.len(), reports, "{interval} {silence}");
        }
    }

    #[test]
    fn a_holder_reports_other_addresses_only_while_they_are_advertised() {
        let mut anomalies = Anomalies::default();
        anomalies.list.record(Instant::BOOT, IpAddr::from([192, 0, 2, 1]));
        for (is_active, silence, reports) in [(true, 4, 1), (true, 6, 0), (false, 6, 1)] {
            let now = Instant::BOOT + Duration::from_secs(silence);
            let conditions = anomalies.conditions(now, is_active, Duration::from_secs(1));
            assert_eq!(conditions.len(), reports, "{is_active} {silence}");
        }
    }

    #[test]
    fn alternating_sources_are_logged_once_a_second() {
        let mut anomaly = Anomaly::default();
        let begin = Instant::from_nanos(1_000_000_000);
        let source = |n: u8| IpAddr::from([192, 0, 2, n]);
        let logged = (0..3000_u64).filter(|ms| {
            let now = begin + Duration::from_millis(*ms);
            anomaly.record(now, source(u8::try_from(ms % 2).unwrap_or_default()))
        });
        assert_eq!(logged.count(), 3);
        assert_eq!(anomaly.recent(begin + 3 * MIN_LOG_INTERVAL).map(|s| s.from), Some(source(1)));
    }
}
