//! How long a holder whose lease has lapsed keeps its client connections.

use std::time::Duration;

use vipd_formats::types::Instant;

/// How long a holder keeps its client connections after a lapse, unless another node serves.
pub const LONGEST_SUSPENSION: Duration = Duration::from_secs(10);
/// The same while no other machine answers it: a switch may be out for two minutes, and the hosts
/// need a moment afterwards. No database would hear of closed connections in that time anyway.
pub const LONGEST_ISOLATION: Duration = Duration::from_secs(130);
/// A node that replaces a silent holder has really served once it has held the group for this long.
/// Before that, neither of the two ends a connection.
pub const PROBATION: Duration = Duration::from_millis(50);

/// A holder has stopped serving against its will, and keeps its client connections for now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Suspension {
    until: Instant,
    /// `until` is never put off beyond this.
    limit: Instant,
    /// When another node first reported that it holds the group.
    successor_since: Option<Instant>,
}

impl Suspension {
    /// A suspension that begins `now`.
    pub fn new(now: Instant) -> Self {
        Self {
            until: now + LONGEST_SUSPENSION,
            limit: now + LONGEST_ISOLATION,
            successor_since: None,
        }
    }

    /// No other machine answers this host `now`, so the usual time begins anew.
    pub(crate) fn prolong(&mut self, now: Instant) {
        self.until = self.limit.min(now + LONGEST_SUSPENSION);
    }

    /// Takes the result of [`Lease::held_elsewhere_at`](crate::parts::lease::Lease::held_elsewhere_at).
    pub fn observe(&mut self, reported_at: Option<Instant>) {
        let Some(at) = reported_at else {
            self.successor_since = None;
            return;
        };
        if at >= *self.successor_since.get_or_insert(at) + PROBATION {
            self.until = self.until.min(at);
        }
    }

    /// When the connections must be ended.
    pub fn ends_at(&self) -> Instant {
        self.until
    }
}
