//! When the lease must act even if no message arrives.

use std::time::Duration;

use vipd_formats::types::Instant;
use vipd_formats::wire::peer::{Entry, Message, Payload};

use super::{GroupLease, Lease, LeaseKey};

/// An urgent renewal is repeated after a quarter of what is left of the lease, within these limits.
const URGENT_RENEWAL: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(20));

/// An unanswered renewal is repeated this often in each quick interval, but not sooner than this.
const ATTEMPTS: u32 = 4;
const SHORTEST_RETRY: Duration = Duration::from_millis(2);
/// The least time before a renewal out of turn, which packets of other machines can cause.
const OUT_OF_TURN_GAP: Duration = Duration::from_millis(5);

impl Lease {
    /// When a request sent at `at` is renewed. All groups renew at the same moments, to share
    /// datagrams.
    pub(super) fn renewal(&self, at: Instant) -> Instant {
        at.next_multiple(self.terms.renewal_interval())
    }

    /// When a holder requests its votes again.
    pub(super) fn next_request(&self, now: Instant, group_lease: &GroupLease) -> Instant {
        let holder = &group_lease.holder;
        let Some(at) = holder.requested_at() else { return now };
        let (mut due, renew) = (self.renewal(at), self.terms.renew);
        if group_lease.renewal_due.0.is_some_and(|unanswered| at >= unanswered) {
            // Voters that are far away or overloaded get their usual time, instead of more requests.
            let retry = (self.terms.quick_interval() / ATTEMPTS).max(SHORTEST_RETRY);
            due = due.min(at + retry.max(2 * group_lease.answer_time.0));
        }
        if let Some(since) = group_lease.urgent_since.0.filter(|since| at < *since) {
            due = due.min(since.max(at + OUT_OF_TURN_GAP));
        }
        if group_lease.doubted_at.0 > at {
            due = due.min(at + self.terms.quick_interval());
        }
        // Under a new record with a longer lease, the gate may close before the next renewal, and
        // voters that adopt the record a moment later refuse at first.
        let is_urgent = at < self.digest_since.0 + renew && holder.until() < due + renew;
        let soon = (holder.until().since(at) / 4).clamp(URGENT_RENEWAL.0, URGENT_RENEWAL.1);
        if is_urgent { due.min(at + soon) } else { due }
    }

    /// When the report after one at `now` is due: with a renewal, to share its datagrams.
    pub(super) fn next_heartbeat(&self, now: Instant) -> Instant {
        let (heartbeat, renew) = (self.terms.heartbeat(), self.terms.renewal_interval());
        if self.hastened_at.0 == Some(now) {
            // The request of the holder comes before that, unless it is lost.
            now + heartbeat + renew / 2
        } else {
            self.renewal(now) + heartbeat.saturating_sub(renew)
        }
    }

    /// Whether this voter's next report can go with its answer to `message`. It does that while it
    /// holds nothing, which saves it and the holder a wake-up.
    pub(crate) fn may_hasten_heartbeat(&self, now: Instant, message: &Message) -> bool {
        let is_request = |entry: &Entry| matches!(entry.payload, Payload::Request { .. });
        now + self.terms.renewal_interval() >= self.heartbeat_at
            && message.entries.iter().any(is_request)
            && !self.group_leases.values().any(|lease| lease.holder.is_open())
    }

    /// Makes [`Lease::tick`] due now.
    pub(crate) fn hasten_heartbeat(&mut self, now: Instant) {
        (self.heartbeat_at, self.hastened_at.0) = (now, Some(now));
    }

    /// When [`Lease::tick`] is due.
    pub fn deadline(&self, now: Instant) -> Option<Instant> {
        let group_leases = self
            .group_leases
            .iter()
            .map(|(group, group_lease)| self.group_lease_deadline(now, *group, group_lease));
        group_leases.flatten().chain([self.next_report()]).min()
    }

    /// When this node next reports its state to every voter.
    pub(crate) fn heartbeat_at(&self) -> Instant {
        self.heartbeat_at
    }

    /// When this node next reports its state to any voter.
    pub(crate) fn next_report(&self) -> Instant {
        self.call_at.0.map_or(self.heartbeat_at, |at| at.min(self.heartbeat_at))
    }

    /// When [`Lease::decide`] is due for a group, if no message arrives before.
    pub fn due(&self, now: Instant, group: impl Into<LeaseKey>) -> Option<Instant> {
        let group = group.into();
        self.group_lease_deadline(now, group, self.group_leases.get(&group)?)
    }

    fn group_lease_deadline(
        &self,
        now: Instant,
        group: LeaseKey,
        group_lease: &GroupLease,
    ) -> Option<Instant> {
        if group_lease.holder.is_open() && group_lease.candidate.frozen {
            return Some(group_lease.holder.until());
        }
        if group_lease.holder.is_open() {
            let renew = self.next_request(now, group_lease);
            let handover = group_lease.pending.deadline();
            return handover.into_iter().chain([renew, group_lease.holder.until()]).min();
        }
        let wants = group_lease.wants_at().filter(|at| *at > now);
        if !group_lease.is_candidate() || self.gate.is_none() {
            return wants.into_iter().chain(group_lease.drill_until).min();
        }
        let request = if let Some(at) = group_lease.holder.requested_at() {
            let given_up = at + group_lease.request_timeout(now, &self.terms, self.round_trip(now));
            group_lease.repeat_at().map_or(given_up, |again| again.min(given_up))
        } else {
            self.request_at(now, group, group_lease)
        };
        wants.into_iter().chain([request]).min()
    }
}
