//! Groups that are kept apart: which node has how many of them, and which group moves.
//!
//! A node without any of these groups is preferred, even over a node with a higher priority. Nodes
//! tell each other only which groups they hold.

use std::collections::BTreeMap;

use vipd_data::status::rank::Rank;
use vipd_formats::types::{FilePlace, Instant, VoterIx};

use super::group_lease::LONGEST_RETRY;
use super::peers::NotCompared;
use super::{GroupLease, Lease, LeaseKey};

impl Lease {
    /// Sets for each group the groups that it is kept together with, and those that it is kept
    /// apart from.
    pub(crate) fn set_affinity(
        &mut self,
        [affinity, anti_affinity]: [BTreeMap<FilePlace, Vec<FilePlace>>; 2],
    ) {
        (self.affinity, self.anti_affinity) = (NotCompared(affinity), NotCompared(anti_affinity));
    }

    fn others_of(&self, group: LeaseKey) -> impl Iterator<Item = LeaseKey> + '_ {
        let others = group.place().and_then(|place| self.anti_affinity.0.get(&place));
        others.into_iter().flatten().copied().map(LeaseKey::Group)
    }

    /// Until when this node leaves `group` to a better candidate after a cold start. The candidates
    /// retry at different moments until the voters are ready, so chance would decide which host gets
    /// which of the groups that are kept apart. Such a swap is never undone.
    pub(super) fn cold_start_ends(&self, group: LeaseKey) -> Option<Instant> {
        let is_cold = self.group_leases.get(&group)?.last_holder.0.is_none();
        let is_kept_apart = self.others_of(group).next().is_some();
        (is_cold && is_kept_apart)
            .then(|| self.quiet_until.max(self.digest_since.0) + 2 * LONGEST_RETRY)
    }

    /// How many groups that are kept apart from `group` another node holds or is being given.
    pub(super) fn conflicts(&self, now: Instant, group: LeaseKey, voter: VoterIx) -> usize {
        let has = |other: &LeaseKey| match self.reported_holder(now, *other) {
            Some((holder, _)) => holder == voter,
            None => self.is_reserved_for(now, *other, voter),
        };
        self.others_of(group).filter(has).count()
    }

    /// Whether the votes for a group are reserved for `voter`.
    fn is_reserved_for(&self, now: Instant, group: LeaseKey, voter: VoterIx) -> bool {
        let group_lease = self.group_leases.get(&group).filter(|lease| !lease.holder.is_open());
        let to = group_lease.and_then(|lease| lease.voter.reserved(now));
        to.is_some_and(|(to, _)| to == voter)
    }

    /// How many groups that are kept apart from `group` this node holds, is being given, or
    /// requests first.
    pub(crate) fn own_conflicts(&self, now: Instant, group: impl Into<LeaseKey>) -> usize {
        let group = group.into();
        let has = |other: &LeaseKey| {
            self.group_leases.get(other).is_some_and(|lease| {
                let asks = lease.holder.is_requesting() && *other < group;
                lease.holder.is_open() || asks || self.is_reserved_for(now, *other, self.me)
            })
        };
        self.others_of(group).filter(has).count()
    }

    /// Whether `group` is the one that moves to a node without conflicts. Only one of the groups
    /// held here moves at a time: the one that gains most priority there.
    pub(super) fn moves_first(
        &self,
        now: Instant,
        group: LeaseKey,
        to: VoterIx,
        rank: Rank,
    ) -> bool {
        let Some(own) = self.group_leases.get(&group).map(|lease| lease.candidate.rank) else {
            return false;
        };
        if rank.conflicts() >= own.conflicts() {
            return true;
        }
        let gain = |theirs: Rank, own: Rank| {
            i16::from(theirs.effective().0) - i16::from(own.effective().0)
        };
        let this = (gain(rank, own), group);
        let stays = |other: LeaseKey| {
            let group_lease = self.group_leases.get(&other);
            let held = |lease: &&GroupLease| lease.holder.is_open() && lease.candidate.keeps;
            let group_lease = group_lease
                .filter(held)
                .filter(|lease| lease.candidate.takeover.preempt_after.is_some());
            let Some(own) = group_lease.map(|lease| lease.candidate.rank) else {
                return true;
            };
            let theirs = self.candidates(now, other).find(|(voter, ..)| *voter == to);
            theirs.is_none_or(|(_, theirs, _)| {
                theirs.penalty() > own.penalty() || (gain(theirs, own), other) < this
            })
        };
        self.others_of(group).all(stays)
    }
}
