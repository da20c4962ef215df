//! Settles disputes between two Active nodes that each consider themselves better.
//!
//! If checks cost points, a node works out the other node's health from the advertised priority and
//! the one in its own configuration. If the configurations differ, each node may expect the other
//! to give way. Then the advertised priorities decide, as both nodes know them for certain.

use std::net::IpAddr;
use std::time::Duration;

use crate::types::{Instant, Priority};
use crate::wire::vrrp::Advert;

use super::super::Out;
use super::super::anomalies::ANOMALY_LIFETIME;
use super::super::election::{Election, Rival};
use super::super::message;
use super::super::rank::Rank;
use super::Group;

/// For how many intervals both nodes must be Active before it is a dispute. A node that gives way
/// normally does so sooner, once it knows the other node's checks and groups.
const DISPUTE_INTERVALS: u32 = 10;
/// After this many intervals without an advert the dispute is over.
const MAX_MISSED_ADVERTS: u32 = 3;

/// Another Active node that does not give way.
#[derive(Clone, Copy, Debug)]
pub(super) struct Dispute {
    /// The priority that it advertises. If that changes, the dispute starts anew.
    priority: Priority,
    since: Instant,
    last: Instant,
    /// Whether the advertised priorities decide now.
    is_established: bool,
}

impl Dispute {
    /// Whether an advert with `priority` continues the dispute.
    fn continues(&self, now: Instant, priority: Priority, interval: Duration) -> bool {
        let pause =
            if self.is_established { ANOMALY_LIFETIME } else { interval * MAX_MISSED_ADVERTS };
        self.priority == priority && now <= self.last + pause
    }
}

impl Group {
    /// Whether the advertised priorities decide between this node and `from`.
    pub(super) fn is_disputed(&self, from: IpAddr) -> bool {
        self.disputes.get(&from).is_some_and(|dispute| dispute.is_established)
    }

    /// Continues or ends a dispute when the other node's advert arrives.
    pub(super) fn update_dispute(&mut self, now: Instant, from: IpAddr, advert: &Advert<'_>) {
        let Some(dispute) = self.disputes.get_mut(&from) else { return };
        if !dispute.continues(now, advert.priority, advert.interval.duration()) {
            self.disputes.remove(&from);
        } else if dispute.is_established {
            dispute.last = now;
            self.anomalies.priorities.record(now, from);
        }
    }

    /// Called when an Active node appears to be worse. Returns whether this node must give way all
    /// the same, because of a dispute that the other node wins by its advertised priority.
    pub(super) fn must_give_way(
        &mut self,
        now: Instant,
        source: Option<IpAddr>,
        from: IpAddr,
        advert: &Advert<'_>,
        out: &mut Out<'_>,
    ) -> bool {
        let advertised = |priority| Rank::reported(priority, priority);
        let (own, theirs) = (advertised(self.effective_priority()), advertised(advert.priority));
        let is_rival = self.rivals.iter().any(|(ip, _)| *ip == from);
        if !is_rival || Election::compare(own, source, from, theirs) != Rival::Better {
            return false;
        }
        let new =
            Dispute { priority: advert.priority, since: now, last: now, is_established: false };
        let dispute = self.disputes.entry(from).or_insert(new);
        dispute.last = now;
        dispute.is_established |=
            now >= dispute.since + self.config.interval.duration() * DISPUTE_INTERVALS;
        if !dispute.is_established {
            return false;
        }
        if self.anomalies.priorities.record(now, from) {
            self.note_advert(now, from, message::Advert::PrioritiesDiffer, out);
        }
        true
    }
}
