//! Keeps, drains or ends the client connections when this host stops serving the group.

use vipd_data::event::{Action, Task};
use vipd_data::message;
use vipd_data::status::reason::Reason;
use vipd_formats::types::Instant;

use crate::parts::departure::{Clearance, Leaving};
use crate::parts::lease::PROBATION;
use crate::parts::out::Out;

use super::{Group, Transition};

impl Group {
    /// Whether this host would learn that another one has served the group.
    fn can_suspend(&self) -> bool {
        self.is_leased() || self.pair.is_paired()
    }

    /// Decides what becomes of the connections when this host stops serving.
    pub(super) fn leave_connections(&mut self, now: Instant, why: &Reason, out: &mut Out<'_>) {
        let works = !self.rank().is_unfit();
        match self.departure.leave(why, works) {
            Leaving::Drain => {
                self.addresses.begin_drain();
                // The addresses stay, so only the gate keeps this host from answering beside the next one.
                out.push(Action::Gate { group: self.id, until: None });
            }
            Leaving::CannotDrain(why) => {
                self.note(now, message::DrainSkipped { group: &self.config.name, why }, out);
            }
            Leaving::AtOnce => {}
        }

        self.connections.leave(now, why, self.can_suspend());
    }

    /// Whether this host keeps the connections of a lease that has lapsed.
    pub(crate) fn is_suspended(&self) -> bool {
        self.connections.suspended_until().is_some()
    }

    /// Records when another node last reported that it holds the group.
    pub(crate) fn observe_successor(
        &mut self,
        now: Instant,
        reported_at: Option<Instant>,
        out: &mut Out<'_>,
    ) {
        if self.is_suspended() {
            self.connections.observe_successor(now, reported_at);
            self.settle_connections(now, out);
        }
    }

    /// No other voter is heard. If nothing else answers either, the switch may be out for all hosts.
    pub(crate) fn prolong_suspension(&mut self, now: Instant, out: &Out<'_>) {
        let has_no_link =
            self.lifecycle.not_ready().is_some_and(|why| out.links.is_link_fault(why));
        if has_no_link || self.pair.surroundings().is_isolated {
            self.connections.prolong(now);
        }
    }

    /// Ends the connections if that is due.
    pub(super) fn settle_connections(&mut self, now: Instant, out: &mut Out<'_>) {
        if let Some(until) = self.connections.suspended_until() {
            let may_return =
                !self.lifecycle.is_stopping() && self.forbidden().is_none() && self.can_suspend();
            if now >= until || !may_return {
                self.connections.end_suspension();
            }
        }

        if self.addresses.all_gone() {
            self.end_connections(out);
        }
    }

    /// Ends the connections unless they are kept, so that clients reconnect. This is ordered before
    /// any address is added again; the worker keeps the order.
    pub(super) fn end_connections(&mut self, out: &mut Out<'_>) {
        if !self.is_draining() && self.connections.take_ending() {
            let addresses = self.addresses.slots().iter().map(|s| s.spec.ip).collect();
            out.push(Action::Kernel(Task::Disconnect { group: self.id, addresses }));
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

    /// Whether this host has given the group away, and is finishing its connections.
    pub(crate) fn is_draining(&self) -> bool {
        self.addresses.is_draining()
    }

    /// Whether nothing demands that this host falls silent altogether.
    pub(crate) fn may_keep_draining(&self) -> bool {
        (!self.lifecycle.is_stopping() || self.departure.is_shutdown())
            && self.unmet_requirement().is_none()
    }

    /// Whether an automatic move must wait until a drain is prepared. A holder that has failed never waits.
    pub(crate) fn awaits_drain(&self) -> bool {
        self.departure.awaits_clearance() && self.is_active() && !self.rank().is_unfit()
    }

    /// Records how far the preparation of a drain is. Returns whether that has changed.
    pub(crate) fn set_clearance(&mut self, clearance: Clearance) -> bool {
        let is_news = self.departure.set_clearance(clearance);
        if is_news && self.pair.pending.drain_for().is_some() {
            // The handover follows the answer.
            self.pair.ask_for_states();
        }
        is_news
    }

    /// Stops for good, but drains if that is prepared or under way.
    pub(crate) fn stop_for_shutdown(&mut self, now: Instant, out: &mut Out<'_>) {
        self.departure.begin_shutdown();
        self.stop_for_good(now, Reason::Stopping, out);
    }

    /// Whether this host could serve again if the new holder left.
    pub(crate) fn may_take_back(&self) -> bool {
        self.may_take() && !self.lifecycle.is_stopping()
    }

    /// Whether no other machine answers this host, although one should: the switch may be out.
    pub(crate) fn lacks_network(&self) -> bool {
        let surroundings = self.pair.surroundings();
        self.lifecycle.not_ready().is_some()
            || (surroundings.is_isolated && surroundings.has_neighbour)
    }

    /// Removes the addresses of a drain. Its connections end at once, as the other hosts are told,
    /// even if this host gets the group back before the addresses are gone.
    pub(crate) fn end_drain(&mut self, now: Instant, out: &mut Out<'_>) {
        self.addresses.set_wanted(now, false);
        self.end_connections(out);
        self.settle(now, out);
    }
}
