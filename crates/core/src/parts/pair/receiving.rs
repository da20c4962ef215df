//! What the adverts and states of another node mean, unless both nodes serve.

use std::time::Duration;

use vipd_formats::types::{Centis, Family, Instant};
use vipd_formats::wire::peer::pair::PairState;

use crate::parts::lifecycle::{Lifecycle, Transition};
use crate::parts::out::Out;
use crate::parts::vrrp::anomalies::Anomaly;

use super::sending::Outgoing;
use super::{CONTACT_TIME, HolderAnswer, Own, Pair, SILENCE};

/// The client probe needs at least this long to find that a holder does not answer.
const PROBE_DELAY: Duration = Duration::from_millis(1200);

/// What a backup makes of the state of a holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HolderNews {
    /// The holder has not served its clients since this time, whatever it says.
    FailedAt(Instant),
    /// The state counts as an advert. Unless it `is_proven` that the holder serves, the backup keeps
    /// the connections that it still has.
    Advert { interval: Centis, is_proven: bool },
    /// Only the health of the holder may have changed.
    Health,
}

impl Pair {
    /// Records an advert. Returns whether the rules for pairs apply to its sender.
    pub(crate) fn record_advert(
        &mut self,
        now: Instant,
        ix: usize,
        family: Family,
        interval: Centis,
    ) -> bool {
        self.peers[ix].record_advert(now, family, interval);
        !self.peers[ix].is_plain
    }

    pub(crate) fn record_state(
        &mut self,
        now: Instant,
        ix: usize,
        state: PairState,
        dropped: &mut Anomaly,
        out: &Out<'_>,
    ) {
        let peer = &mut self.peers[ix];
        peer.record_state(now, state);

        // Its adverts were dropped only while the files differed for a moment.
        if let Some(seen) = dropped.recent(now)
            && out.is_of_node(seen.from, &peer.name)
            && (!state.role.has_addresses() || peer.last_advert() > seen.last + SILENCE)
        {
            dropped.end(seen.from);
        }

        if state.asks {
            self.queue_state(Outgoing::Advert);
        }
    }

    /// When another node was last heard, if this host has lost its network since.
    pub(crate) fn outage_since(
        &self,
        ix: usize,
        lifecycle: &Lifecycle,
        is_suspended: bool,
    ) -> Option<Instant> {
        let peer = &self.peers[ix];
        let last_heard = peer.heard_at()?.max(peer.last_advert());

        let was_isolated = lifecycle.is_active() && self.isolated_since > last_heard;
        let had_no_link = is_suspended && lifecycle.since() > last_heard;
        (was_isolated || had_no_link).then_some(last_heard)
    }

    pub(crate) fn hear_holder(
        &mut self,
        now: Instant,
        ix: usize,
        state: &PairState,
        own: &Own,
    ) -> HolderNews {
        let is_on_trial = own.transition == Transition::GaveWayToDeaf;
        let answer = self.surroundings.holder;
        let is_poor = matches!(answer, HolderAnswer::Partial | HolderAnswer::Missing);
        let fails_probe = answer == HolderAnswer::Lost || (is_on_trial && is_poor);

        // A holder that gets the findings of the probe counts itself as unfit.
        let peer = &mut self.peers[ix];
        let is_deaf = !state.gets_messages && now >= peer.reception_since + CONTACT_TIME;
        peer.is_disproved |= is_deaf && fails_probe;

        if self.is_doubted(now, ix, own) {
            let failed_at = self.adverts_ended_at(now, ix, own).unwrap_or(now.before(PROBE_DELAY));
            // A deadline in the past would look like a pause of this host.
            return HolderNews::FailedAt(failed_at.max(now.before(own.other_gate_time())));
        }

        let Some(interval) = state.interval else { return HolderNews::Health };
        HolderNews::Advert { interval, is_proven: !is_on_trial || answer == HolderAnswer::Full }
    }

    /// Whether all other nodes have said that they do not serve, since this one got its role.
    pub(crate) fn are_others_backups(&self, now: Instant, since: Instant) -> bool {
        self.peers().iter().all(|peer| {
            peer.heard_at().is_some_and(|at| at >= since)
                && peer.state(now).is_some_and(|state| !state.role.has_addresses())
        })
    }

    /// Whether any other node gets the messages of this one.
    pub(crate) fn is_heard(&self, now: Instant) -> bool {
        self.peers().iter().any(|peer| peer.state(now).is_some_and(|state| state.gets_messages))
    }

    /// The last advert of another node, if it is so recent that the client probe may have found the cause.
    fn adverts_ended_at(&self, now: Instant, ix: usize, own: &Own) -> Option<Instant> {
        let at = self.peers[ix].last_advert();
        (now < at + 2 * SILENCE + own.other_gate_time()).then_some(at)
    }

    pub(crate) fn doubts_holder(&self, now: Instant, own: &Own) -> bool {
        let mut peers = self.peers().iter().enumerate();
        peers.any(|(ix, peer)| peer.holding.lasts(now) && self.is_doubted(now, ix, own))
    }

    /// Whether the client probe contradicts another node that says that it serves. This node then
    /// neither waits for it nor gives way to it.
    pub(crate) fn is_doubted(&self, now: Instant, ix: usize, own: &Own) -> bool {
        let peer = &self.peers[ix];
        let Some(state) = peer.state(now) else { return false };

        // A holder that is heard in both ways hands over by itself when it gets the probe's findings.
        let is_in_contact = state.gets_messages && now < peer.last_advert() + own.other_gate_time();
        if !own.is_active() && (!own.may_take || is_in_contact) {
            return false;
        }

        // It fails the probe, and cannot be told so.
        if peer.is_disproved {
            return true;
        }

        // Its answers and its adverts have ended together. Had the adverts been filtered all along, the
        // same could hold for the probe on both hosts, and the address would move back and forth.
        let answer = self.surroundings.holder;
        if answer == HolderAnswer::Lost
            && !own.is_active()
            && self.adverts_ended_at(now, ix, own).is_some()
        {
            return true;
        }

        // It reaches nobody, and does not answer. But if adverts pass between two hosts that both reach
        // nobody, the probe does not suit the network.
        let answers = matches!(answer, HolderAnswer::Full | HolderAnswer::Partial);
        let is_probe_useless = self.surroundings.is_isolated && peer.is_advertising(now);
        state.is_isolated && !answers && !is_probe_useless
    }
}
