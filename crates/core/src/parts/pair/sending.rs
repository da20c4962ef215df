//! When a node of a pair sends its state, and when it asks for those of the others.

use std::time::Duration;

use vipd_data::event::Action;
use vipd_formats::types::{Instant, Priority, VoterIx};
use vipd_formats::wire::peer::pair::{Claim, PairContent, PairEntry, PairRole, PairState};
use vipd_formats::wire::peer::{Entry, Payload};

use crate::parts::lifecycle::{State, Transition};

use super::{Own, Pair, PairPeer};

/// The time between two questions for the state of a node that is missed.
const ASK_INTERVAL: Duration = Duration::from_millis(25);
/// How often a holder pings another one that it does not hear.
const PING_INTERVAL: Duration = Duration::from_millis(50);
/// For how long a holder that may be cut off goes on asking.
const MAX_ASKING_TIME: Duration = Duration::from_secs(30);

/// Why this node sends its state at the end of the step. A later variant includes the earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outgoing {
    #[default]
    IfChanged,
    Routine,
    /// The state of a holder counts as an advert.
    Advert,
    Question,
    Release,
}

impl Pair {
    pub(super) fn queue_state(&mut self, why: Outgoing) {
        self.outgoing = self.outgoing.max(why);
    }

    /// Sends the state together with an advert of this priority.
    pub(crate) fn mirror_advert(&mut self, priority: Priority) {
        let is_release = priority == Priority::RELEASE;
        self.queue_state(if is_release { Outgoing::Release } else { Outgoing::Advert });
    }

    pub(crate) fn ask_for_states(&mut self) {
        self.queue_state(Outgoing::Question);
    }

    pub(crate) fn repeat_state(&mut self) {
        self.queue_state(Outgoing::Routine);
    }

    pub(crate) fn set_successor(&mut self, node: VoterIx) {
        self.successor = Some(node);
    }

    /// Sends the states that are due. `own` is `None` if there are no [peers](Pair::peers).
    pub(crate) fn send_state(&mut self, now: Instant, own: Option<&Own>, out: &mut Vec<Action>) {
        if own.is_some_and(|own| own.may_take) {
            self.able_since.get_or_insert(now);
        } else {
            self.able_since = None;
        }

        let why = std::mem::take(&mut self.outgoing);
        let Some(own) = own else { return };
        for ix in 0..self.peers.len() {
            let mut state = self.state_for(now, &self.peers[ix], own);
            let has_changed = self.peers[ix].sent.replace(state) != Some(state);
            if !has_changed && why == Outgoing::IfChanged {
                continue;
            }

            let peer = &self.peers[ix];
            state.asks = why == Outgoing::Question;
            if state.role.has_addresses() {
                state.interval = (why >= Outgoing::Advert).then_some(own.interval);
            } else if why == Outgoing::Release {
                let release = PairState { role: self.release_for(peer, own), ..state };
                out.push(self.message(peer.node, PairContent::State(release)));
            }
            out.push(self.message(peer.node, PairContent::State(state)));
        }
    }

    pub(crate) fn message(&self, to: VoterIx, content: PairContent) -> Action {
        let payload = Payload::Pair(PairEntry { group: self.group, content });
        Action::Send { to, entry: Entry::general(payload) }
    }

    pub(super) fn state_for(&self, now: Instant, peer: &PairPeer, own: &Own) -> PairState {
        let role = match own.state {
            State::Active => PairRole::Holder,
            State::Releasing { .. } => PairRole::Releasing,
            State::Init { .. } if own.is_resuming => PairRole::Holder,
            State::Backup if own.may_take => PairRole::Backup,
            State::Backup | State::Init { .. } => PairRole::Unable,
        };

        PairState {
            role,
            claim: if own.is_active() && self.has_lapsed(now) { Claim::Lapsed } else { self.claim },
            adverts: peer.reception(now, own.families.into_iter().flatten()),
            priority: own.priority,
            effective: own.rank.effective(),
            conflicts: own.rank.conflicts(),
            asks: false,
            preempts: own.policy.preempt_after == Some(Duration::ZERO),
            is_isolated: self.surroundings.is_isolated,
            gets_messages: peer.state(now).is_some(),
            interval: None,
        }
    }

    /// The skew time lets the best of several backups go first. A known successor need not wait.
    fn release_for(&self, peer: &PairPeer, own: &Own) -> PairRole {
        let is_mutual = matches!(own.transition, Transition::Mutual | Transition::GaveWayToDeaf);
        let is_successor = match self.successor {
            Some(successor) => successor == peer.node,
            None => self.peers().len() == 1 && !is_mutual,
        };
        if is_successor { PairRole::HandedOver } else { PairRole::Released }
    }

    /// When to ask the others for their states. Thus a short cut that has ended causes no takeover, and
    /// a second holder learns of the first one as soon as it can.
    pub(super) fn ask_at(&self, own: &Own) -> Option<Instant> {
        let period = match own.state {
            State::Backup if !own.may_take => return None,
            State::Backup if own.is_suspended => own.since..own.down_at?,
            State::Backup => own.silent_since + own.learned_interval * 3 / 2..own.down_at?,
            State::Active if self.pings_hidden_holder() => {
                return Some(self.asked_at.next_multiple(PING_INTERVAL));
            }
            State::Active => {
                let from = if self.surroundings.is_isolated {
                    own.since.max(self.isolated_since)
                } else {
                    self.quiet?.since
                };
                from..from + MAX_ASKING_TIME
            }
            State::Init { .. } | State::Releasing { .. } => return None,
        };

        let mut at = period.start.max(self.asked_at).next_multiple(ASK_INTERVAL);
        if !own.is_active() && self.asked_at < own.other_gate_closes_at() {
            // The skew time may be too short for another turn.
            at = at.min(own.other_gate_closes_at());
        }
        (at < period.end).then_some(at)
    }

    /// Asks for the states if that is due. Returns how late the question is.
    pub(crate) fn ask_if_due(&mut self, now: Instant, own: &Own) -> Option<Duration> {
        let at = self.ask_at(own).filter(|at| now >= *at)?;
        self.asked_at = now;
        self.ask_for_states();

        if now > at + PING_INTERVAL {
            // This host was paused, and has sent no ping meanwhile.
            self.await_next_echo(now, own.since);
        }

        // The timers also run while this host may not take the group.
        Some(now.since(at.max(self.able_since.unwrap_or(now))))
    }
}
