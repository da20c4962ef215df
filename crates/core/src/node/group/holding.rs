//! Collects the facts for [the decision of a holder](crate::health::handover), and carries it out.
//! With a lease, the backups are known to the lease, which asks for the same decision.

use vipd_formats::types::{Instant, VoterIx, Voters};
use vipd_formats::wire::peer::intent::Intent;
use vipd_formats::wire::peer::pair::PairRole;
use vipd_formats::wire::peer::{Entry, Payload};

use crate::health::check::CheckState;
use crate::health::handover::{
    self, Backup, Decision, Eligibility, GiveUpReason, Holder, YieldReason,
};
use crate::monitoring::status::reason::{Reason, deciding_difference};
use crate::node::event::Action;
use crate::node::out::Out;

use super::pair::PairPeer;
use super::{AfterRelease, Group, State, why};

impl Group {
    /// Lets a holder stay, hand over or give up.
    pub(super) fn review_holding(&mut self, now: Instant, out: &mut Out<'_>) {
        if !self.is_active() {
            return;
        }

        let may_try_unknown = self.may_try_unknown(now);
        let holder = Holder {
            rank: self.rank(),
            policy: self.takeover_policy(),
            is_barred: self.unmet_requirement().is_some(),
            may_try_unknown,
            braked: self.braked_nodes(),
            awaits_drain: self.awaits_drain(),
            pending: self.pairing.pending,
        };
        let backups: Vec<_> =
            self.pair_peers().iter().filter_map(|peer| self.backup(now, peer)).collect();
        let decision = handover::decide(now, &holder, &backups);

        self.pairing.pending.record(now, decision);
        if self.pairing.pending.awaits_answer() && !holder.pending.awaits_answer() {
            self.ask_for_states();
        }

        let why = match decision {
            Decision::Stay(_) => return,
            Decision::HandOver { to, why } => {
                self.pairing.successor = Some(to);
                self.handover_reason(to, why)
            }
            Decision::GiveUp(GiveUpReason::Barred) => Reason::Unfit(
                self.unmet_requirement().map(CheckState::describe_failure).unwrap_or_default(),
            ),
            Decision::GiveUp(GiveUpReason::TryUnknown) => Reason::Unfit(why::unfit_reason(self)),
        };
        self.release(now, AfterRelease::Backup, why, out);
    }

    fn backup(&self, now: Instant, peer: &PairPeer) -> Option<Backup> {
        let state = peer.state(now)?;
        if state.role != PairRole::Backup || self.is_in_maintenance() {
            return None;
        }

        // Without a drain, a preferred backup preempts by the rules of VRRP.
        let eligibility = if self.departure.is_automatic() {
            Eligibility::ForPreference
        } else {
            Eligibility::ForHealth
        };
        Some(Backup {
            node: peer.node,
            rank: self.ranks_against(peer.address, state.effective).1,
            wants: peer.intent.is_some_and(|intent| intent.wants),
            heard_at: peer.heard_at()?,
            eligibility,
        })
    }

    /// The backups of a pair that could serve.
    pub(crate) fn fit_successors(&self, now: Instant) -> Voters {
        let backups = self.pair_peers().iter().filter_map(|peer| self.backup(now, peer));
        let fit = backups.filter(|backup| !backup.rank.is_unfit());
        fit.map(|backup| backup.node).fold(Voters::NONE, Voters::with)
    }

    /// The backup of a pair that gets the group once a drain is prepared.
    pub(crate) fn drain_for(&self) -> Option<VoterIx> {
        self.pairing.pending.drain_for()
    }

    fn handover_reason(&self, to: VoterIx, why: YieldReason) -> Reason {
        let to = self.pair_peer(to).map(|peer| peer.name.clone()).unwrap_or_default();
        let YieldReason::Better(theirs) = why else { return Reason::Ordered { to } };

        let how = deciding_difference(theirs, self.rank());
        Reason::Outranked { by: to, how, problems: why::problems(self) }
    }

    // ---- routers that report nothing ----

    /// Whether it is time for an unfit holder to give up, to find out whether a better router is there.
    fn may_try_unknown(&mut self, now: Instant) -> bool {
        if self.is_fit() || self.is_in_maintenance() {
            self.fitness.cancel_yield();
            return false;
        }
        (self.has_passive_routers() || self.has_hidden_rival(now)) && self.fitness.take_yield(now)
    }

    /// Whether a router of plain VRRP may be waiting for this unfit holder to give up.
    fn has_passive_routers(&self) -> bool {
        if self.is_leased() || self.may_be_paired() {
            return false;
        }

        // A check may fail on all hosts, and a better node takes over by itself. A router of another
        // vendor may never do that.
        let has_failing_check =
            self.health.failing().next().is_some() || self.fitness.is_unreachable();
        let has_foreign_routers = !self.config.routers.is_empty();
        has_foreign_routers || (!self.router.is_alone() && !has_failing_check)
    }

    /// When [`Group::review_holding`] may decide otherwise without an event.
    pub(super) fn review_at(&self) -> Option<Instant> {
        let tries_unknown = !self.is_fit() && self.has_passive_routers();
        let yield_at = if tries_unknown { self.fitness.yield_at() } else { None };
        yield_at.into_iter().chain(self.pairing.pending.deadline()).min()
    }

    // ---- the side of a backup ----

    /// Whether the holder of a pair hears this backup, and will hand over if it is asked. Otherwise
    /// a healthier backup takes over by the rules of VRRP.
    pub(super) fn does_holder_decide(&self, now: Instant) -> bool {
        self.pair_peers().iter().any(|peer| {
            let state = peer.state(now).filter(|state| state.role.has_addresses());
            peer.intent.is_some() && state.is_some_and(|state| state.gets_messages)
        })
    }

    // ---- messages ----

    fn intent(&self) -> Intent {
        let is_pair_backup = !self.is_leased() && self.state() == State::Backup;
        let pause = self.fitness.reported_pause().unwrap_or_default();
        Intent {
            group: self.pairing.group,
            wants: is_pair_backup && (self.is_confirmed() || self.pairing.asks_to_preempt),
            turn: self.fitness.brake.turn(),
            pause_seconds: u16::try_from(pause.as_secs()).unwrap_or(u16::MAX),
        }
    }

    /// Call this at the end of each step that may have changed the group, before the state is sent.
    pub(crate) fn send_intent(&mut self, out: &mut Vec<Action>) {
        let intent = self.intent();
        if self.is_retired() || self.pairing.sent_intent.replace(intent) == Some(intent) {
            return;
        }

        let entry = Entry::general(Payload::Intent(intent));
        out.extend(self.pairing.peers.iter().map(|peer| Action::Send { to: peer.node, entry }));
    }

    /// Whether a node runs a release before 0.4.0, which sends no intents.
    pub(crate) fn runs_older_release(&self, node: VoterIx) -> bool {
        self.pairing.peers.iter().any(|peer| peer.node == node && peer.intent.is_none())
    }

    /// The last intent may have been lost.
    pub(crate) fn repeat_intent(&mut self) {
        self.pairing.sent_intent = None;
    }

    /// Stores the intent of another node, or `None` when it starts: it may now run an older release.
    /// Returns whether that is news.
    pub(crate) fn set_intent_of(
        &mut self,
        now: Instant,
        node: VoterIx,
        intent: Option<Intent>,
    ) -> bool {
        let Some(peer) = self.pairing.peers.iter_mut().find(|peer| peer.node == node) else {
            return false;
        };
        peer.intent_at = now;
        std::mem::replace(&mut peer.intent, intent) != intent
    }
}
