//! Which of two holders of a pair gives way.
//!
//! Both compare the same two states, and only the loser acts. The winner announces the addresses when
//! the other one has given way, so an outdated state never draws clients to the wrong host.

use vipd_data::status::rank::Rank;
use vipd_data::status::reason::{Better, deciding_difference};
use vipd_formats::types::Instant;
use vipd_formats::wire::peer::pair::{Adverts, Claim, PairRole, PairState};

use crate::parts::addresses::vips::Addresses;
use crate::parts::vrrp::election::{Election, Rival};

use super::peer::Streak;
use super::sending::Outgoing;
use super::{CONTACT_TIME, Own, Pair, PairPeer};

/// What a holder does about another one.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Ruling {
    /// The other node does not really serve.
    Ignore,
    Stay,
    GiveWay(Better),
    /// VRRP's own rules must decide.
    ByVrrp,
}

/// Why the other holder stays; `None` if this one does.
fn advantage(own: &PairState, other: &PairState, has_higher_address: bool) -> Option<Better> {
    let (ours, theirs) = (PairPeer::rank(own), PairPeer::rank(other));
    let by_rank = deciding_difference(theirs, ours);
    if ours.is_unfit() != theirs.is_unfit() {
        ours.is_unfit().then_some(Better::Fit)
    } else if other.preempts && theirs.is_preferred(ours) {
        Some(by_rank)
    } else if (own.preempts && ours.is_preferred(theirs)) || own.claim > other.claim {
        None
    } else if other.claim > own.claim {
        Some(Better::Clients)
    } else if theirs == ours {
        has_higher_address.then_some(Better::Address(own.effective))
    } else {
        (theirs > ours).then_some(by_rank)
    }
}

impl Pair {
    /// Whether this node and another one have both been serving lately.
    pub(crate) fn is_contested(&self, now: Instant, ix: usize) -> bool {
        self.peers[ix].contest.lasts(now)
    }

    /// Decides when the state of another node says that it serves, too. `ranks` are those of this node
    /// and the other one by VRRP's own rules.
    pub(crate) fn contest_by_state(
        &mut self,
        now: Instant,
        ix: usize,
        other: &PairState,
        own: &Own,
        ranks: (Rank, Rank),
        addresses: &mut Addresses,
    ) -> Ruling {
        if self.is_doubted(now, ix, own) {
            if self.peers[ix].is_disproved {
                self.end_quiet(now, addresses);
            }
            return Ruling::Ignore;
        }

        let is_overdue = self.record_contest(now, ix, own, addresses);
        let peer = &self.peers[ix];
        if other.gets_messages
            && let Some(how) = self.compare_states(now, peer, other, own)
        {
            return Ruling::GiveWay(how);
        }
        if !is_overdue {
            return Ruling::Stay;
        }

        if !other.gets_messages
            && let Some(how) = self.compare_with_deaf(peer, other, own, ranks)
        {
            return Ruling::GiveWay(how);
        }
        self.end_quiet(now, addresses);
        Ruling::Stay
    }

    /// Why a holder stays that compares the same two states; `None` if this one stays.
    fn compare_states(
        &self,
        now: Instant,
        peer: &PairPeer,
        other: &PairState,
        own: &Own,
    ) -> Option<Better> {
        let state = self.state_for(now, peer, own);
        let how = advantage(&state, other, Some(peer.address) > self.own_address)?;

        // A node that preempts after a delay, or for its health, also wins by its claim.
        let (ours, theirs) = (PairPeer::rank(&state), PairPeer::rank(other));
        let is_entitled = own.policy.advantage(theirs, ours).is_some();
        Some(if is_entitled { deciding_difference(theirs, ours) } else { how })
    }

    /// The same for a holder that does not get the states of this one.
    fn compare_with_deaf(
        &self,
        peer: &PairPeer,
        other: &PairState,
        own: &Own,
        (ours, theirs): (Rank, Rank),
    ) -> Option<Better> {
        if other.adverts == Adverts::Arrive {
            // It goes by VRRP's own rules.
            let rival = Election::compare(ours, self.own_address, peer.address, theirs);
            return (rival == Rival::Better).then(|| deciding_difference(theirs, ours));
        }

        // It will never give way. An answer to ping suggests that it still hears the clients, and the
        // client probe then tests that.
        let answers = self.echo_at > Some(peer.contest.since);
        let is_worse = own.rank.is_healthier(PairPeer::rank(other), own.policy.stickiness);
        (answers && own.has_client_probe && !is_worse).then_some(Better::Deaf)
    }

    /// Decides when an advert of another node shows that it serves, too.
    pub(crate) fn contest_by_advert(
        &mut self,
        now: Instant,
        ix: usize,
        own: &Own,
        (ours, theirs): (Rank, Rank),
        addresses: &mut Addresses,
    ) -> Ruling {
        let peer = &self.peers[ix];
        if self.has_lapsed(now) && peer.is_paired() {
            return Ruling::GiveWay(Better::Clients);
        }

        // After a cut, adverts may pass before the channel does. Waiting for a state only makes sense
        // if it could change the result, and if that node is likely to send one.
        let loses_anyway = own.policy.advantage(theirs, ours).is_some();
        let may_wait = peer.is_paired() || (self.claim == Claim::Unproven && ours > theirs);
        if peer.state(now).is_none() && (loses_anyway || !may_wait) {
            return Ruling::ByVrrp;
        }

        if self.record_contest(now, ix, own, addresses) {
            self.end_quiet(now, addresses);
            addresses.announce_again(now);
        }
        Ruling::Stay
    }

    /// Returns whether the other holder has had enough time to hear this one.
    fn record_contest(
        &mut self,
        now: Instant,
        ix: usize,
        own: &Own,
        addresses: &mut Addresses,
    ) -> bool {
        if !self.is_contested(now, ix) {
            self.await_contact(now, addresses);
            self.ask_for_states();
            self.needs_probe |= self.surroundings.is_isolated;
        }

        let contest = &mut self.peers[ix].contest;
        contest.record(now, own.interval);
        contest.length() >= CONTACT_TIME
    }

    /// Tells the other holder that this one has given way.
    pub(crate) fn concede(&mut self, ix: usize) {
        self.peers[ix].contest = Streak::default();
        self.queue_state(Outgoing::Release);
    }

    /// Call this on the holder when another node says that it does not serve. Returns whether that
    /// node has served until now.
    pub(crate) fn end_contest(
        &mut self,
        now: Instant,
        ix: usize,
        addresses: &mut Addresses,
    ) -> bool {
        let peer = &mut self.peers[ix];
        let has_released = peer.state(now).is_some_and(|state| state.role == PairRole::Released);
        let has_served = std::mem::take(&mut peer.contest).lasts(now) || has_released;

        if has_served {
            self.end_quiet(now, addresses);
            addresses.announce_again(now);
        }
        has_served
    }

    /// Strengthens the claim of this holder after a backup was heard.
    pub(crate) fn hear_backup(&mut self, now: Instant, held_since: Instant) {
        if self.are_others_backups(now, held_since) {
            self.claim = Claim::Established;
        }
        if !self.peers().iter().any(|peer| peer.contest.lasts(now)) {
            self.end_quiet_soon(now);
        }
    }

    /// Records that a lease has kept the gate open until now.
    pub(crate) fn leave_lease(&mut self, now: Instant) {
        self.gate_until = now;
        self.claim = Claim::Established;
    }

    /// Records until when the gate is being opened. A holder that finds it closed was paused.
    pub(crate) fn record_open_gate(
        &mut self,
        now: Instant,
        until: Instant,
        is_holder: bool,
        addresses: &mut Addresses,
    ) {
        if is_holder && now > self.gate_until && self.may_be_paired() {
            self.lapsed_at = Some(now);
            self.await_contact(now, addresses);
        }
        self.gate_until = until;
    }

    /// Whether this holder has just woken from a pause in which its gate closed.
    pub(super) fn has_lapsed(&self, now: Instant) -> bool {
        now > self.gate_until || self.lapsed_at.is_some_and(|at| now < at + CONTACT_TIME)
    }
}
