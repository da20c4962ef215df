//! Settles disputes between two Active nodes that each consider themselves better.
//!
//! If checks cost points, a node works out the other node's health from the advertised priority and
//! the one in its own configuration. If the configurations differ, each node may expect the other
//! to give way. Then the advertised priorities decide, as both nodes know them for certain.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use vipd_formats::types::{Instant, Priority};
use vipd_formats::wire::vrrp::Advert;

use super::anomalies::ANOMALY_LIFETIME;

/// For how many intervals both nodes must be Active before it is a dispute. A node that gives way
/// normally does so sooner, once it knows the other node's checks and groups.
const DISPUTE_INTERVALS: u32 = 10;
/// After this many intervals without an advert the dispute is over.
const MAX_MISSED_ADVERTS: u32 = 3;

/// Another Active node that does not give way.
#[derive(Clone, Copy, Debug)]
struct Dispute {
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

/// The disputes of a group, by the address of the other node.
#[derive(Debug, Default)]
pub(crate) struct Disputes(BTreeMap<IpAddr, Dispute>);

impl Disputes {
    /// Whether the advertised priorities decide between this node and `from`.
    pub(crate) fn is_established(&self, from: IpAddr) -> bool {
        self.0.get(&from).is_some_and(|dispute| dispute.is_established)
    }

    /// Continues or ends a dispute when the other node's advert arrives. Returns whether it is
    /// established.
    pub(crate) fn update(&mut self, now: Instant, from: IpAddr, advert: &Advert<'_>) -> bool {
        let Some(dispute) = self.0.get_mut(&from) else { return false };
        if !dispute.continues(now, advert.priority, advert.interval.duration()) {
            self.0.remove(&from);
        } else if dispute.is_established {
            dispute.last = now;
        }
        self.is_established(from)
    }

    /// Both nodes are Active, and the other one wins by its advertised priority. Returns whether the
    /// dispute is established.
    pub(crate) fn record(
        &mut self,
        now: Instant,
        from: IpAddr,
        priority: Priority,
        interval: Duration,
    ) -> bool {
        let new = Dispute { priority, since: now, last: now, is_established: false };
        let dispute = self.0.entry(from).or_insert(new);
        dispute.last = now;
        dispute.is_established |= now >= dispute.since + interval * DISPUTE_INTERVALS;
        dispute.is_established
    }
}
