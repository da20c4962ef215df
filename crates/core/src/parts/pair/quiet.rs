//! When a holder of a pair keeps quiet: it serves, but does not announce the addresses.
//!
//! An announcement draws the clients to this host, which resets the connections that they have to
//! another one. So a holder that may have been cut off first gives the other node time to be heard.
//! Every quiet time ends with an announcement, unless this host gives way.

use std::time::Duration;

use vipd_data::status::reason::Reason;
use vipd_formats::types::{Centis, IfIndex, Instant, VoterIx};
use vipd_formats::wire::peer::pair::{Claim, PairRole};

use crate::parts::addresses::vips::{Addresses, Muted};
use crate::parts::health::handover::Pending;
use crate::parts::lease::LONGEST_ISOLATION;
use crate::parts::lifecycle::Lifecycle;
use crate::parts::question::ANSWER_INTERVAL;
use crate::parts::vrrp::anomalies::peer_conflict_lifetime;

use super::{CONTACT_TIME, HolderAnswer, Own, Pair, PairPeer, Predecessor, Surroundings};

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
    awaits: Awaited,
}

/// What a quiet holder waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Awaited {
    /// The first answer of any machine since it took over.
    Answer,
    /// A word from the other node.
    Contact,
    /// The end of the answers to its pings: the other host still serves, and a firewall only hides it.
    LastEcho,
}

impl Pair {
    pub(crate) fn is_quiet(&self) -> bool {
        self.quiet.is_some()
    }

    pub(crate) fn pings_hidden_holder(&self) -> bool {
        self.quiet.is_some_and(|quiet| quiet.awaits == Awaited::LastEcho)
    }

    /// Decides whether this host, which is about to take the group, may announce the addresses.
    pub(crate) fn begin_claim(
        &mut self,
        now: Instant,
        why: &Reason,
        own: &Own,
        addresses: &mut Addresses,
    ) {
        self.lapsed_at = None;
        self.pending = Pending::default();
        self.successor = None;

        let lately = now.before(2 * own.learned_interval);
        let is_heard = |peer: &PairPeer| peer.last_advert().max(peer.holding.last) > lately;
        self.predecessor = if self.peers.iter().any(is_heard) {
            Predecessor::StillHeard
        } else {
            Predecessor::Silent
        };

        let follows_silence =
            matches!(why, Reason::Silent { .. } | Reason::NobodyHeard | Reason::Regained);
        if !follows_silence || !self.may_be_paired() || self.knows_of_vacancy(now, own) {
            let goes_on = matches!(why, Reason::Resumed | Reason::Regained);
            self.claim = if goes_on { Claim::Established } else { Claim::Announced };
            return;
        }

        self.claim = Claim::Unproven;
        let recently = own.other_gate_closes_at().max(now.before(PROMPT));
        if self.echo_at >= Some(recently) {
            self.quiet =
                Some(Quiet { since: now, until: now + ECHO_PATIENCE, awaits: Awaited::LastEcho });
            addresses.mute(Muted::All);
            return;
        }

        let wait = if self.surroundings.has_neighbour { NEIGHBOUR_PATIENCE } else { CONTACT_TIME };
        self.quiet = Some(Quiet { since: now, until: now + wait, awaits: Awaited::Answer });
        self.needs_probe = true;
        addresses.mute(Muted::Repeats);
    }

    /// Whether the other nodes or the client probe show that no other host serves.
    fn knows_of_vacancy(&self, now: Instant, own: &Own) -> bool {
        let is_holder_lost =
            self.surroundings.holder == HolderAnswer::Lost && self.doubts_holder(now, own);
        let is_disproved = self.peers().iter().any(|peer| peer.is_disproved);
        is_holder_lost || is_disproved || self.are_others_backups(now, own.since)
    }

    fn keep_quiet(&mut self, now: Instant, time: Duration, addresses: &mut Addresses) {
        match &mut self.quiet {
            Some(Quiet { awaits: Awaited::LastEcho, .. }) => {}
            Some(Quiet { awaits: Awaited::Contact, until, .. }) => {
                *until = (now + time).max(*until);
            }
            Some(Quiet { awaits: Awaited::Answer, .. }) | None => {
                self.quiet =
                    Some(Quiet { since: now, until: now + time, awaits: Awaited::Contact });
                addresses.mute(Muted::Repeats);
            }
        }
    }

    /// Gives the other node time to be heard. Call this on a holder when a cut may just have ended.
    pub(crate) fn await_contact(&mut self, now: Instant, addresses: &mut Addresses) {
        if self.may_be_paired() {
            self.keep_quiet(now, CONTACT_TIME, addresses);
        }
    }

    /// Another node answers for the addresses. If both went on announcing them, each announcement
    /// would cut all connections.
    pub(crate) fn tolerate_peer(
        &mut self,
        now: Instant,
        interval: Centis,
        addresses: &mut Addresses,
    ) {
        // On a node that has stopped, the address is a leftover.
        let may_serve = |peer: &PairPeer| {
            !peer.is_disproved
                && peer.last_state.is_some_and(|(_, state)| state.role != PairRole::Unable)
        };
        if self.is_paired() && self.peers().iter().any(may_serve) {
            self.keep_quiet(now, peer_conflict_lifetime(interval), addresses);
        }
    }

    /// Records that another host has answered a ping for an address of the group. `since` is when
    /// this node got its role.
    pub(crate) fn record_echo(&mut self, now: Instant, since: Instant) {
        self.echo_at = Some(now);
        self.await_next_echo(now, since);
    }

    pub(super) fn await_next_echo(&mut self, now: Instant, since: Instant) {
        if self.pings_hidden_holder()
            && !self.are_others_backups(now, since)
            && let Some(quiet) = &mut self.quiet
        {
            quiet.until = now + ECHO_PATIENCE;
        }
    }

    /// When the vipd of another node was last known to run. Its gate is open only while it does.
    pub(crate) fn heard_at(&self, node: VoterIx) -> Option<Instant> {
        let state_at = self.peer(node)?.heard_at();
        state_at.max(self.echo_at)
    }

    /// Whether the host that this one has replaced may still answer for the addresses.
    pub(crate) fn may_have_rival(&self, now: Instant, lifecycle: &Lifecycle) -> bool {
        let is_new =
            lifecycle.has_replaced_silent_holder() && now < lifecycle.since() + 2 * CONTACT_TIME;
        self.pings_hidden_holder() || (is_new && self.is_paired())
    }

    /// Records that a machine has answered on an interface. Returns whether the group has waited for
    /// that. For a group with partners any interface counts, because they all must get the same claim.
    pub(crate) fn record_answer(
        &mut self,
        now: Instant,
        ifindex: IfIndex,
        has_partners: bool,
        addresses: &mut Addresses,
    ) -> bool {
        let silence = now.since(std::mem::replace(&mut self.answered_at, now));
        let Some(Quiet { awaits: Awaited::Answer, since, .. }) = self.quiet else { return false };
        if !has_partners && addresses.slots().iter().all(|slot| slot.spec.index != ifindex) {
            return false;
        }

        let has_cut_just_ended = silence > ANSWER_INTERVAL;
        if now <= since + PROMPT && !has_cut_just_ended {
            self.end_quiet(now, addresses);
            self.claim = Claim::Announced;
        } else {
            self.keep_quiet(now, CONTACT_TIME, addresses);
        }
        true
    }

    /// Records what the client probe knows. Returns whether that is news for a pair.
    pub(crate) fn set_surroundings(
        &mut self,
        now: Instant,
        new: Surroundings,
        is_holder: bool,
        addresses: &mut Addresses,
    ) -> bool {
        let old = std::mem::replace(&mut self.surroundings, new);
        if new.is_isolated && !old.is_isolated {
            self.isolated_since = now;
            self.claim = self.claim.min(Claim::Established);
        } else if old.is_isolated && !new.is_isolated && is_holder {
            self.await_contact(now, addresses);
        }
        old != new && !self.peers().is_empty()
    }

    pub(super) fn end_quiet_soon(&mut self, now: Instant) {
        if let Some(quiet) = &mut self.quiet {
            quiet.until = quiet.until.min(now + BACKLOG_TIME);
        }
    }

    pub(crate) fn end_quiet_if_due(
        &mut self,
        now: Instant,
        held_since: Instant,
        addresses: &mut Addresses,
    ) {
        let Some(quiet) = self.quiet else { return };
        if now < quiet.until && self.may_be_paired() {
            return;
        }

        self.end_quiet(now, addresses);
        let reaches_clients = quiet.awaits != Awaited::Answer && !self.surroundings.is_isolated;
        if reaches_clients && !self.are_others_backups(now, held_since) {
            self.claim = Claim::Announced;
        }
    }

    pub(crate) fn end_quiet(&mut self, now: Instant, addresses: &mut Addresses) {
        if self.quiet.take().is_some() {
            addresses.mute(Muted::No);
            addresses.announce_again(now);
        }
    }
}
