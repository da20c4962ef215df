//! Which of two holders of a pair gives way.
//!
//! Both compare the same two states, and only the loser acts. The winner announces the addresses when
//! the other one has given way, so an outdated state never draws clients to the wrong host.

use std::net::IpAddr;

use vipd_formats::types::{Instant, Mac, Priority};
use vipd_formats::wire::peer::pair::{Adverts, Claim, PairRole, PairState};
use vipd_formats::wire::vrrp::Advert;

use crate::monitoring::message;
use crate::monitoring::status::reason::{Better, Reason, deciding_difference};
use crate::node::group::{Group, State, why};
use crate::node::out::Out;
use crate::vrrp::anomalies::Anomaly;
use crate::vrrp::election::{Election, Rival};

use super::exchange::Outgoing;
use super::peer::Streak;
use super::{CONTACT_TIME, PairPeer};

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

impl Group {
    /// The state of another node says that it serves, too.
    pub(super) fn contest_by_state(
        &mut self,
        now: Instant,
        ix: usize,
        other: &PairState,
        out: &mut Out<'_>,
    ) {
        if self.is_doubted(now, ix) {
            if self.pairing.peers[ix].is_disproved {
                self.end_quiet(now);
            }
            return;
        }
        let is_overdue = self.record_contest(now, ix);
        if !other.gets_messages {
            self.ping_address(Mac::BROADCAST, out);
        }
        let peer = &self.pairing.peers[ix];
        let own = self.state_for(now, peer);
        let how = if other.gets_messages {
            let how = advantage(&own, other, Some(peer.address) > self.pairing.own_address);
            // A node that preempts after a delay, or for its health, also wins by its claim.
            let (ours, theirs) = (PairPeer::rank(&own), PairPeer::rank(other));
            let is_entitled = self.takeover_policy().advantage(theirs, ours).is_some();
            how.map(|how| if is_entitled { deciding_difference(theirs, ours) } else { how })
        } else if !is_overdue {
            None
        } else if other.adverts == Adverts::Arrive {
            // It goes by VRRP's own rules.
            let (ours, theirs) = self.ranks_against(peer.address, other.effective);
            let rival = Election::compare(ours, self.pairing.own_address, peer.address, theirs);
            (rival == Rival::Better).then(|| deciding_difference(theirs, ours))
        } else {
            // It will never give way. An answer to ping suggests that it still hears the clients, and
            // the client probe then tests that.
            let answers = self.pairing.echo_at > Some(peer.contest.since);
            let is_worse = self.rank().is_healthier(PairPeer::rank(other), self.config.stickiness);
            (answers && self.config.client_probe && !is_worse).then_some(Better::Deaf)
        };
        if let Some(how) = how {
            self.give_way(now, ix, other.effective, how, out);
        } else if is_overdue {
            self.end_quiet(now);
        }
    }

    /// An advert says so. Returns `false` if VRRP's own rules must decide.
    pub(super) fn contest_by_advert(
        &mut self,
        now: Instant,
        ix: usize,
        from: IpAddr,
        advert: &Advert<'_>,
        out: &mut Out<'_>,
    ) -> bool {
        if self.has_lapsed(now) && self.pairing.peers[ix].is_paired() {
            self.give_way(now, ix, advert.priority, Better::Clients, out);
            return true;
        }
        let (ours, theirs) = self.ranks_against(from, advert.priority);
        let peer = &self.pairing.peers[ix];
        if peer.state(now).is_none() {
            // After a cut, adverts may pass before the channel does. Waiting for a state only makes
            // sense if it could change the result, and if that node is likely to send one.
            let loses_anyway = self.takeover_policy().advantage(theirs, ours).is_some();
            let may_wait =
                peer.is_paired() || (self.pairing.claim == Claim::Unproven && ours > theirs);
            if loses_anyway || !may_wait {
                return false;
            }
        }
        if self.record_contest(now, ix) {
            self.end_quiet(now);
            self.addresses.announce_again(now);
        }
        true
    }

    /// Returns whether the other holder has had enough time to hear this one.
    fn record_contest(&mut self, now: Instant, ix: usize) -> bool {
        if !self.pairing.peers[ix].contest.lasts(now) {
            self.await_contact(now);
            self.ask_for_states();
            self.pairing.needs_probe |= self.pairing.surroundings.is_isolated;
            self.connections.record_returned_holder(now, &self.lifecycle);
        }
        let contest = &mut self.pairing.peers[ix].contest;
        contest.record(now, self.config.interval);
        contest.length() >= CONTACT_TIME
    }

    fn give_way(
        &mut self,
        now: Instant,
        ix: usize,
        priority: Priority,
        how: Better,
        out: &mut Out<'_>,
    ) {
        let by = out.name(self.pairing.peers[ix].address);
        let why = Reason::Outranked { by, how, problems: why::problems(self) };
        self.leave_connections(now, &why, out);
        self.router.restart_down_timers(now);
        self.enter(now, State::Backup, why, out);
        self.follow(now, ix, priority, self.config.interval, out);
        self.pairing.peers[ix].contest = Streak::default();
        self.queue_state(Outgoing::Release);
    }

    /// This node serves, and another one says that it does not.
    pub(super) fn hear_backup(&mut self, now: Instant, ix: usize, out: &mut Out<'_>) {
        self.end_contest(now, ix, out);
        if self.are_others_backups(now) {
            self.pairing.claim = Claim::Established;
        }
        if !self.pair_peers().iter().any(|peer| peer.contest.lasts(now)) {
            self.end_quiet_soon(now);
        }
    }

    /// Another node has stopped serving. Returns whether the rules for pairs apply to it.
    pub(super) fn end_contest(&mut self, now: Instant, ix: usize, out: &mut Out<'_>) -> bool {
        let peer = &mut self.pairing.peers[ix];
        let (address, is_paired) = (peer.address, peer.state(now).is_some());
        let role = peer.state(now).map(|state| state.role);
        let has_served =
            std::mem::take(&mut peer.contest).lasts(now) || role == Some(PairRole::Released);
        if has_served {
            self.router.anomalies.conflict = Anomaly::default();
            self.router.anomalies.two_holders = Anomaly::default();
            if !self.lifecycle.has_just_changed(now) {
                self.note(now, message::Pair::GaveWay(&out.name(address)), out);
            }
            self.end_quiet(now);
            self.addresses.announce_again(now);
        }
        is_paired
    }

    /// A lease has kept the gate open until now.
    pub(in crate::node::group) fn leave_lease(&mut self, now: Instant) {
        (self.pairing.gate_until, self.pairing.claim) = (now, Claim::Established);
    }

    /// The gate is opened until this time.
    pub(in crate::node::group) fn record_open_gate(&mut self, now: Instant, until: Instant) {
        let has_closed = self.is_active() && now > self.pairing.gate_until;
        if has_closed && self.may_be_paired() {
            self.pairing.lapsed_at = Some(now);
            self.await_contact(now);
        }
        self.pairing.gate_until = until;
    }

    /// Whether this holder has just woken from a pause in which its gate closed.
    pub(super) fn has_lapsed(&self, now: Instant) -> bool {
        let is_recent = self.pairing.lapsed_at.is_some_and(|at| now < at + CONTACT_TIME);
        self.is_active() && (now > self.pairing.gate_until || is_recent)
    }
}
