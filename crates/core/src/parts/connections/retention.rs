//! When the client connections of a group are ended on this host.
//!
//! A holder that hands the group over ends them at once. One that only lost its lease or its link is
//! suspended: it leaves the active state as usual, but keeps the sockets. If it gets the group back
//! before another node has served it, TCP repeats what was lost, and clients only notice a delay.

use std::time::Duration;

use vipd_data::status::reason::{Better, LossReason, Reason};
use vipd_formats::types::Instant;

use crate::parts::lease::Suspension;
use crate::parts::lifecycle::{Lifecycle, Transition};

/// What becomes of the connections to addresses that this host no longer serves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Connections {
    /// There are none, or this host serves them.
    #[default]
    Normal,
    /// They are ended as soon as the addresses are gone.
    Ending,
    /// They are kept for now.
    Kept {
        suspension: Suspension,
        /// Since when they have no service; `None` if an earlier run of vipd left them.
        since: Option<Instant>,
    },
}

#[derive(Debug, Default)]
pub(crate) struct Retention {
    connections: Connections,
    /// After a lapse, until this host is in contact again: when it last renewed the lease.
    lapsed_since: Option<Instant>,
    /// See [`Retention::take_hiccup`].
    hiccup: Option<Duration>,
}

impl Retention {
    /// Whether this host has lost the group in this run, and still has its client connections.
    pub(crate) fn is_suspended(&self) -> bool {
        matches!(self.connections, Connections::Kept { since: Some(_), .. })
    }

    pub(crate) fn suspended_until(&self) -> Option<Instant> {
        match self.connections {
            Connections::Kept { suspension, .. } => Some(suspension.ends_at()),
            Connections::Normal | Connections::Ending => None,
        }
    }

    /// Decides about the connections when this host stops serving. It `can_suspend` if it would learn
    /// that another host has served the group.
    pub(crate) fn leave(&mut self, now: Instant, why: &Reason, can_suspend: bool) {
        let may_return = matches!(
            why,
            Reason::NotReady(_)
                | Reason::LeaseLost { why: LossReason::Unrenewed | LossReason::Paused, .. }
                | Reason::Outranked { how: Better::Deaf, .. }
        );
        self.connections = if may_return && can_suspend {
            Connections::Kept { suspension: Suspension::new(now), since: Some(now) }
        } else {
            Connections::Ending
        };
    }

    /// Decides about the connections of an earlier run of vipd that this one does not continue.
    pub(crate) fn leave_inherited(&mut self, now: Instant, is_leased: bool) {
        if !is_leased {
            self.connections = Connections::Ending;
        } else if self.connections == Connections::Normal {
            self.connections = Connections::Kept { suspension: Suspension::new(now), since: None };
        }
    }

    /// The lease has lapsed. Its last renewal was requested at `renewed_at`.
    pub(crate) fn record_lapse(&mut self, renewed_at: Instant) {
        if let Connections::Kept { since, .. } = &mut self.connections {
            *since = Some(renewed_at);
            self.lapsed_since = Some(renewed_at);
        }
    }

    /// Records when another node last reported that it holds the group.
    pub(crate) fn observe_successor(&mut self, now: Instant, reported_at: Option<Instant>) {
        let Connections::Kept { suspension, .. } = &mut self.connections else { return };
        suspension.observe(reported_at);
        if reported_at.is_some() {
            self.finish_lapse(now);
        }
    }

    /// Keeps the connections for longer, because the switch may be out for all hosts.
    pub(crate) fn prolong(&mut self, now: Instant) {
        if let Connections::Kept { suspension, .. } = &mut self.connections {
            suspension.prolong(now);
        }
    }

    /// Gives up the connections that were kept.
    pub(crate) fn end_suspension(&mut self) {
        self.connections = Connections::Ending;
        self.lapsed_since = None;
    }

    /// Whether the connections must be ended. Returns that once.
    pub(crate) fn take_ending(&mut self) -> bool {
        let is_ending = self.connections == Connections::Ending;
        if is_ending {
            self.connections = Connections::Normal;
        }
        is_ending
    }

    /// Serves the connections again. Returns how long they have waited, if they were suspended.
    pub(crate) fn resume(&mut self, now: Instant) -> Option<Duration> {
        self.finish_lapse(now);
        let Connections::Kept { since, .. } = std::mem::take(&mut self.connections) else {
            return None;
        };
        Some(now.since(since?))
    }

    /// This host is in contact with the others again.
    fn finish_lapse(&mut self, now: Instant) {
        if let Some(since) = self.lapsed_since.take() {
            self.hiccup = Some(now.since(since));
        }
    }

    /// Records that the holder which this node has replaced for its silence is still there.
    pub(crate) fn record_returned_holder(&mut self, now: Instant, lifecycle: &Lifecycle) {
        if let Transition::AfterSilence(Some(span)) = lifecycle.transition() {
            self.hiccup = Some(span + now.since(lifecycle.since()));
        }
    }

    /// The length of a silence that cost a holder the group, although it came back. Returned once.
    pub(crate) fn take_hiccup(&mut self) -> Option<Duration> {
        self.hiccup.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::at;

    fn lapse() -> Reason {
        Reason::LeaseLost { why: LossReason::Unrenewed, silent: Vec::new() }
    }

    #[test]
    fn connections_outlast_a_lapse_if_the_group_comes_back() {
        let mut retention = Retention::default();
        retention.leave(at(1000), &lapse(), true);
        retention.record_lapse(at(800));
        assert!(!retention.take_ending());

        assert_eq!(retention.resume(at(1500)), Some(Duration::from_millis(700)));
        assert_eq!(retention.take_hiccup(), Some(Duration::from_millis(700)));
    }

    #[test]
    fn they_are_ended_once_if_another_host_may_serve() {
        for (why, can_suspend) in [(Reason::Stopping, true), (lapse(), false)] {
            let mut retention = Retention::default();
            retention.leave(at(0), &why, can_suspend);
            assert!(retention.take_ending());
            assert!(!retention.take_ending());
        }
    }
}
