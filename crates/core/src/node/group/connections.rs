//! When the client connections of a group are ended on this host.
//!
//! A holder that hands the group over ends them at once. One that only lost its lease or its link is
//! suspended: it leaves the active state as usual, but keeps the sockets. If it gets the group back
//! before another node has served it, TCP repeats what was lost, and clients only notice a delay.
//! In a graceful move the host drains: it keeps the addresses, too, until `cluster::drain` ends that.

use std::time::Duration;

use vipd_formats::config::Run;
use vipd_formats::types::Instant;

use crate::lease::{PROBATION, Suspension};
use crate::monitoring::message;
use crate::monitoring::status::reason::{Better, LossReason, Reason};
use crate::node::event::{Action, Task};

use super::{Group, Transition};
use crate::node::out::Out;

/// What becomes of the connections to addresses that this host no longer serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Connections {
    /// There are none, or this host serves them.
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

impl Group {
    /// Whether this host has lost the group in this run, and still has its client connections.
    pub(crate) fn is_suspended(&self) -> bool {
        matches!(self.connections, Connections::Kept { since: Some(_), .. })
    }

    /// Whether this host would learn that another one has served the group.
    fn can_suspend(&self) -> bool {
        self.is_leased() || self.is_paired()
    }

    /// This host stops serving for this reason.
    pub(super) fn leave_connections(&mut self, now: Instant, why: &Reason, out: &mut Out<'_>) {
        self.begin_drain_if_planned(now, why, out);

        let may_return = matches!(
            why,
            Reason::NotReady(_)
                | Reason::LeaseLost { why: LossReason::Unrenewed | LossReason::Paused, .. }
                | Reason::Outranked { how: Better::Deaf, .. }
        );
        self.connections = if may_return && self.can_suspend() {
            Connections::Kept { suspension: Suspension::new(now), since: Some(now) }
        } else {
            Connections::Ending
        };
    }

    /// This host does not continue what an earlier run of vipd has served.
    pub(super) fn leave_inherited_connections(&mut self, now: Instant) {
        if !self.is_leased() {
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

    /// Takes when another node last reported that it holds the group.
    pub(crate) fn observe_successor(
        &mut self,
        now: Instant,
        reported_at: Option<Instant>,
        out: &mut Out<'_>,
    ) {
        let Connections::Kept { suspension, .. } = &mut self.connections else { return };
        suspension.observe(reported_at);
        if reported_at.is_some() {
            self.finish_lapse(now);
        }
        self.settle_connections(now, out);
    }

    /// No other voter is heard. If nothing else answers either, the switch may be out for all hosts.
    pub(crate) fn prolong_suspension(&mut self, now: Instant, out: &Out<'_>) {
        let Connections::Kept { suspension, .. } = &mut self.connections else { return };
        let has_no_link =
            self.lifecycle.not_ready().is_some_and(|why| out.links.is_link_fault(why));
        if has_no_link || self.pairing.surroundings.is_isolated {
            suspension.prolong(now);
        }
    }

    /// This host is in contact with the others again.
    fn finish_lapse(&mut self, now: Instant) {
        if let Some(since) = self.lapsed_since.take() {
            self.hiccup = Some(now.since(since));
        }
    }

    /// The length of a silence that cost a holder the group, although it came back. Returned once.
    pub(crate) fn take_hiccup(&mut self) -> Option<Duration> {
        self.hiccup.take()
    }

    /// This host serves the group again, with the connections that it still has.
    pub(super) fn resume_connections(&mut self, now: Instant, out: &mut Out<'_>) {
        self.finish_lapse(now);
        let before = std::mem::replace(&mut self.connections, Connections::Normal);
        if let Connections::Kept { since: Some(since), .. } = before {
            let stops_proxy = self.config.proxy.as_ref().is_some_and(|p| p.run == Run::Active);
            self.note(now, message::Hiccup::Regained { after: now.since(since), stops_proxy }, out);
        }
    }

    /// Ends the connections if that is due.
    pub(super) fn settle_connections(&mut self, now: Instant, out: &mut Out<'_>) {
        if let Some(at) = self.suspended_until()
            && (now >= at
                || self.lifecycle.is_stopping()
                || self.forbidden().is_some()
                || !self.can_suspend())
        {
            (self.connections, self.lapsed_since) = (Connections::Ending, None);
        }
        if self.addresses.all_gone() {
            self.end_connections(out);
        }
    }

    /// Ends the connections unless they are kept, so that clients reconnect. This is ordered before
    /// any address is added again; the worker keeps the order.
    pub(super) fn end_connections(&mut self, out: &mut Out<'_>) {
        if self.connections == Connections::Ending && !self.is_draining() {
            self.connections = Connections::Normal;
            let addresses = self.addresses.slots().iter().map(|s| s.spec.ip).collect();
            out.push(Action::Kernel(Task::Disconnect { group: self.id, addresses }));
        }
    }

    pub(super) fn suspended_until(&self) -> Option<Instant> {
        match self.connections {
            Connections::Kept { suspension, .. } => Some(suspension.ends_at()),
            Connections::Normal | Connections::Ending => None,
        }
    }

    /// From when on this holder resets the clients of earlier ones; `None` if they are its own.
    pub(crate) fn resets_from(&self) -> Option<Instant> {
        if self.lifecycle.is_regained() {
            return None;
        }
        let may_return = matches!(
            self.lifecycle.transition(),
            Transition::AfterSilence(_) | Transition::AfterLapse
        );
        Some(if may_return && self.is_leased() { self.since() + PROBATION } else { self.since() })
    }
}
