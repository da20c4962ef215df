//! When a holder of a pair keeps quiet: it serves, but does not announce the addresses.
//!
//! An announcement draws the clients to this host, which resets the connections that they have to
//! another one. So a holder that may have been cut off first gives the other node time to be heard.
//! Every quiet time ends with an announcement, unless this host gives way.

use std::time::Duration;

use vipd_formats::types::{IfIndex, Instant, VoterIx};
use vipd_formats::wire::peer::pair::{Claim, PairRole};

use crate::addresses::vips::Muted;
use crate::health::handover::Pending;
use crate::lease::LONGEST_ISOLATION;
use crate::monitoring::status::reason::Reason;
use crate::node::group::Group;
use crate::vrrp::anomalies::peer_conflict_lifetime;

use super::{CONTACT_TIME, HolderAnswer, PairPeer, Surroundings};

/// An answer within this time after a takeover shows that the first announcement has arrived, too.
const PROMPT: Duration = Duration::from_millis(100);
/// For how long a new holder waits for an answer of a neighbour. The switch may be out, or the
/// neighbour dead.
const NEIGHBOUR_PATIENCE: Duration = LONGEST_ISOLATION;
/// The messages that have waited during a pause are read within this time.
const BACKLOG_TIME: Duration = Duration::from_millis(50);
/// A holder that is hidden by a firewall has given up when it answers no ping for this long.
const ECHO_PATIENCE: Duration = Duration::from_millis(350);

#[derive(Clone, Copy, Debug)]
pub(super) struct Quiet {
    pub(super) since: Instant,
    pub(super) until: Instant,
    /// No machine has answered this host since it took over.
    awaits_answer: bool,
}

impl Group {
    pub(crate) fn is_quiet(&self) -> bool {
        self.pairing.quiet.is_some()
    }

    /// This host is about to take the group for this reason.
    pub(in crate::node::group) fn begin_claim(&mut self, now: Instant, why: &Reason) {
        let is_blind =
            matches!(why, Reason::Silent { .. } | Reason::NobodyHeard | Reason::Regained)
                && self.may_be_paired()
                && !self.are_others_backups(now)
                && !(self.doubts_holder(now)
                    && self.pairing.surroundings.holder == HolderAnswer::Lost)
                && !self.pair_peers().iter().any(|peer| peer.is_disproved);
        self.pairing.lapsed_at = None;
        self.pairing.pending = Pending::default();
        self.pairing.successor = None;
        if !is_blind {
            let goes_on = matches!(why, Reason::Resumed | Reason::Regained);
            self.pairing.claim = if goes_on { Claim::Established } else { Claim::Announced };
            return;
        }
        self.pairing.claim = Claim::Unproven;
        let recently = self.other_gate_closes_at().max(now.before(PROMPT));
        if self.pairing.echo_at >= Some(recently) {
            // The other host still serves, and a firewall only hides it.
            self.keep_quiet(now, ECHO_PATIENCE);
            self.addresses.muted = Muted::All;
            return;
        }
        let wait =
            if self.pairing.surroundings.has_neighbour { NEIGHBOUR_PATIENCE } else { CONTACT_TIME };
        self.pairing.quiet = Some(Quiet { since: now, until: now + wait, awaits_answer: true });
        (self.addresses.muted, self.pairing.needs_probe) = (Muted::Repeats, true);
    }

    fn keep_quiet(&mut self, now: Instant, time: Duration) {
        if self.addresses.muted == Muted::All {
            return;
        }
        let mut quiet = Quiet { since: now, until: now + time, awaits_answer: false };
        if let Some(before) = self.pairing.quiet.filter(|before| !before.awaits_answer) {
            (quiet.since, quiet.until) = (before.since, quiet.until.max(before.until));
        }
        self.pairing.quiet = Some(quiet);
        self.addresses.muted = self.addresses.muted.max(Muted::Repeats);
    }

    /// A cut may just have ended.
    pub(in crate::node::group) fn await_contact(&mut self, now: Instant) {
        if self.is_active() && self.may_be_paired() {
            self.keep_quiet(now, CONTACT_TIME);
        }
    }

    /// Another node answers for the addresses. If both went on announcing them, each announcement
    /// would cut all connections.
    pub(in crate::node::group) fn tolerate_peer(&mut self, now: Instant) {
        // On a node that has stopped, the address is a leftover.
        let may_serve = |peer: &PairPeer| {
            !peer.is_disproved
                && peer.last_state.is_some_and(|(_, state)| state.role != PairRole::Unable)
        };
        if self.is_paired() && self.pair_peers().iter().any(may_serve) {
            self.keep_quiet(now, peer_conflict_lifetime(self.config.interval));
        }
    }

    /// Another host has answered a ping for an address of the group.
    pub(crate) fn record_echo(&mut self, now: Instant) {
        self.pairing.echo_at = Some(now);
        self.await_next_echo(now);
    }

    pub(super) fn await_next_echo(&mut self, now: Instant) {
        if self.addresses.muted == Muted::All
            && !self.are_others_backups(now)
            && let Some(quiet) = &mut self.pairing.quiet
        {
            quiet.until = now + ECHO_PATIENCE;
        }
    }

    /// When the vipd of another node was last known to run. Its gate is open only while it does.
    pub(crate) fn pair_heard_at(&self, node: VoterIx) -> Option<Instant> {
        let state_at = self.pair_peer(node)?.heard_at();
        state_at.max(self.pairing.echo_at)
    }

    /// Whether the host that this one has replaced may still answer for the addresses.
    pub(in crate::node::group) fn may_have_rival(&self, now: Instant) -> bool {
        let is_new =
            self.lifecycle.has_replaced_silent_holder() && now < self.since() + 2 * CONTACT_TIME;
        self.addresses.muted == Muted::All || (is_new && self.is_paired())
    }

    /// A machine has answered on this interface. Returns whether the group has waited for that.
    pub(crate) fn record_answer(&mut self, now: Instant, ifindex: IfIndex) -> bool {
        let Some(quiet) = self.pairing.quiet.filter(|quiet| quiet.awaits_answer) else {
            return false;
        };
        // Groups that are kept together must get the same claim.
        let is_relevant = self.affinity.has_partners()
            || self.addresses.slots().iter().any(|slot| slot.spec.index == ifindex);
        if is_relevant && now <= quiet.since + PROMPT {
            self.end_quiet(now);
            self.pairing.claim = Claim::Announced;
        } else if is_relevant {
            self.keep_quiet(now, CONTACT_TIME);
        }
        is_relevant
    }

    /// Takes what the client probe knows. Returns whether that is news for a pair.
    pub(crate) fn set_surroundings(&mut self, now: Instant, new: Surroundings) -> bool {
        let old = std::mem::replace(&mut self.pairing.surroundings, new);
        if new.is_isolated && !old.is_isolated {
            self.pairing.isolated_since = now;
            self.pairing.claim = self.pairing.claim.min(Claim::Established);
        } else if old.is_isolated && !new.is_isolated {
            self.await_contact(now);
        }
        old != new && !self.pair_peers().is_empty()
    }

    pub(super) fn end_quiet_soon(&mut self, now: Instant) {
        if let Some(quiet) = &mut self.pairing.quiet {
            quiet.until = quiet.until.min(now + BACKLOG_TIME);
        }
    }

    pub(in crate::node::group) fn end_quiet_if_due(&mut self, now: Instant) {
        let Some(quiet) = self.pairing.quiet else { return };
        if now < quiet.until && self.may_be_paired() {
            return;
        }
        self.end_quiet(now);
        let has_arrived = !quiet.awaits_answer && !self.pairing.surroundings.is_isolated;
        if has_arrived && !self.are_others_backups(now) {
            self.pairing.claim = Claim::Announced;
        }
    }

    pub(in crate::node::group) fn end_quiet(&mut self, now: Instant) {
        if self.pairing.quiet.take().is_some() {
            self.addresses.muted = Muted::No;
            self.addresses.announce_again(now);
        }
    }
}
