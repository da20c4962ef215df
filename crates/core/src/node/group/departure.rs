//! Whether this host drains when it gives the group away. `cluster::drain` prepares that with the
//! other nodes, and ends it.

use vipd_formats::config::Graceful;
use vipd_formats::types::Instant;

use crate::monitoring::message;
use crate::monitoring::status::reason::Reason;
use crate::node::event::Action;

use super::Group;
use crate::node::out::Out;

/// How far the preparation of a drain is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Clearance {
    /// None has a result, so an automatic move has to wait.
    Missing,
    /// The successors have agreed.
    Drain,
    /// A drain was refused, so the move is a plain one.
    Plain,
    /// This host of a pair was draining, and serves again because the new holder is silent. If it
    /// gives way to that one, the drain goes on.
    Resume,
}

#[derive(Debug)]
pub(crate) struct Departure {
    pub(crate) graceful: Graceful,
    clearance: Clearance,
    /// The group stops because its host shuts down, which is no emergency.
    is_shutdown: bool,
}

impl Departure {
    pub(super) fn new(graceful: Graceful) -> Self {
        Self { graceful, clearance: Clearance::Missing, is_shutdown: false }
    }

    pub(crate) fn is_automatic(&self) -> bool {
        matches!(self.graceful, Graceful::On(_))
    }

    pub(crate) fn is_shutdown(&self) -> bool {
        self.is_shutdown
    }
}

impl Group {
    /// Whether this host has given the group away, and is finishing its connections.
    pub(crate) fn is_draining(&self) -> bool {
        self.addresses.is_draining()
    }

    /// Whether nothing demands that this host falls silent altogether.
    pub(crate) fn may_keep_draining(&self) -> bool {
        (!self.lifecycle.is_stopping() || self.departure.is_shutdown)
            && self.unmet_requirement().is_none()
    }

    /// Whether an automatic move must wait until a drain is prepared. A holder that has failed never waits.
    pub(crate) fn awaits_drain(&self) -> bool {
        let has_result = matches!(self.departure.clearance, Clearance::Drain | Clearance::Plain);
        self.departure.is_automatic() && self.is_active() && !has_result && !self.rank().is_unfit()
    }

    /// Returns whether that is news.
    pub(crate) fn set_clearance(&mut self, clearance: Clearance) -> bool {
        let is_news = std::mem::replace(&mut self.departure.clearance, clearance) != clearance;
        if is_news && self.pairing.pending.drain_for().is_some() {
            // The handover follows the answer.
            self.ask_for_states();
        }
        is_news
    }

    /// Stops for good, but drains if that is prepared or under way.
    pub(crate) fn stop_for_shutdown(&mut self, now: Instant, out: &mut Out<'_>) {
        self.departure.is_shutdown = true;
        self.stop_for_good(now, Reason::Stopping, out);
    }

    /// Whether this host could serve again if the new holder left.
    pub(crate) fn may_take_back(&self) -> bool {
        self.may_take() && !self.lifecycle.is_stopping()
    }

    /// Whether no other machine answers this host, although one should: the switch may be out.
    pub(crate) fn lacks_network(&self) -> bool {
        let surroundings = self.pairing.surroundings;
        self.lifecycle.not_ready().is_some()
            || (surroundings.is_isolated && surroundings.has_neighbour)
    }

    /// This host stops serving for this reason.
    pub(super) fn begin_drain_if_planned(&mut self, now: Instant, why: &Reason, out: &mut Out<'_>) {
        let clearance = std::mem::replace(&mut self.departure.clearance, Clearance::Missing);
        let is_ordered =
            matches!(why, Reason::Ordered { .. } | Reason::Forbidden(_) | Reason::Together(_));
        let is_outranked = matches!(why, Reason::Outranked { .. });
        let works = !self.rank().is_unfit();
        let is_planned = is_ordered || (works && (is_outranked || self.departure.is_shutdown));

        let drains = match clearance {
            Clearance::Drain => is_planned,
            Clearance::Resume => is_planned || is_outranked,
            Clearance::Missing | Clearance::Plain => false,
        };
        if drains {
            self.addresses.begin_drain();
            // The addresses stay, so only the gate keeps this host from answering beside the next one.
            out.push(Action::Gate { group: self.id, until: None });
        } else if is_planned && let Graceful::Ineffective(why) = self.departure.graceful {
            self.note(now, message::DrainSkipped { group: &self.config.name, why }, out);
        }
    }

    /// Removes the addresses of a drain. Its connections end at once, as the other hosts are told,
    /// even if this host gets the group back before the addresses are gone.
    pub(crate) fn end_drain(&mut self, now: Instant, out: &mut Out<'_>) {
        self.addresses.set_wanted(now, false);
        self.end_connections(out);
        self.settle(now, out);
    }
}
