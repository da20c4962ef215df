//! Collects the facts for [the decision of a holder](crate::parts::health::handover), and carries it out.
//! With a lease, the backups are known to the lease, which asks for the same decision.

use vipd_data::status::reason::{Reason, deciding_difference};
use vipd_formats::types::{Instant, VoterIx, Voters};
use vipd_formats::wire::peer::pair::PairRole;

use crate::parts::health::check::CheckState;
use crate::parts::health::handover::{
    self, Backup, Decision, Eligibility, GiveUpReason, Holder, YieldReason,
};
use crate::parts::out::Out;
use crate::parts::pair::PairPeer;

use super::{AfterRelease, Group, why};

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
            pending: self.pair.pending,
        };
        let backups: Vec<_> =
            self.pair.peers().iter().filter_map(|peer| self.backup(now, peer)).collect();
        let decision = handover::decide(now, &holder, &backups);

        self.pair.pending.record(now, decision);
        if self.pair.pending.awaits_answer() && !holder.pending.awaits_answer() {
            self.pair.ask_for_states();
        }

        let why = match decision {
            Decision::Stay(_) => return,
            Decision::HandOver { to, why } => {
                self.pair.set_successor(to);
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
            wants: peer.wants(),
            heard_at: peer.heard_at()?,
            eligibility,
        })
    }

    /// The backups of a pair that could serve.
    pub(crate) fn fit_successors(&self, now: Instant) -> Voters {
        let backups = self.pair.peers().iter().filter_map(|peer| self.backup(now, peer));
        let fit = backups.filter(|backup| !backup.rank.is_unfit());
        fit.map(|backup| backup.node).fold(Voters::NONE, Voters::with)
    }

    fn handover_reason(&self, to: VoterIx, why: YieldReason) -> Reason {
        let to = self.pair.peer(to).map(|peer| peer.name.clone()).unwrap_or_default();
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
        if self.is_leased() || self.pair.may_be_paired() {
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
        let yield_at = if tries_unknown { self.fitness.yield_at } else { None };
        yield_at.into_iter().chain(self.pair.pending.deadline()).min()
    }
}
