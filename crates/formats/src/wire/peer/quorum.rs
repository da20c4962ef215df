//! What a record says: which votes are a majority, and which record comes after it.

use std::collections::BTreeSet;

use super::record::{LeaseTimes, Record, VoterId};
use crate::types::{NameId, VoterIx, Voters};

/// Each confirmation raises the era to the next multiple of this, plus a hash. So hosts that begin an
/// era without knowing of each other give it different numbers.
pub const ERAS_PER_CONFIRMATION: u64 = 1 << 40;

impl Record {
    /// The first record of a cluster.
    pub fn first(voters: BTreeSet<VoterId>, times: LeaseTimes) -> Self {
        let next = BTreeSet::new();
        Self { era: 0, number: 1, voters, next, times, longest_before: times.quiet }
    }

    /// The next record on the way to these voters and times.
    #[must_use]
    pub fn successor(&self, voters: BTreeSet<VoterId>, times: LeaseTimes) -> Self {
        let (voters, next) = if !self.next.is_empty() {
            (self.next.clone(), BTreeSet::new())
        } else if voters == self.voters {
            (voters, BTreeSet::new())
        } else {
            (self.voters.clone(), voters)
        };
        let (era, number) = (self.era, self.number + 1);
        Self { era, number, voters, next, times, longest_before: self.times.quiet }
    }

    /// Whether these voters can decide.
    pub fn is_quorum(&self, who: &BTreeSet<VoterId>) -> bool {
        let majority = |set: &BTreeSet<VoterId>| 2 * set.intersection(who).count() > set.len();
        majority(&self.voters) && (self.next.is_empty() || majority(&self.next))
    }

    /// Whether the hosts with these names can be a majority.
    pub fn has_quorum_among(&self, names: &[NameId]) -> bool {
        self.quorum(names).has(Voters::first(names.len()))
    }

    /// Whether this voter votes.
    pub fn names(&self, voter: VoterId) -> bool {
        self.voters.contains(&voter) || self.next.contains(&voter)
    }

    /// Whether this is the next record after `last`, and the same voters decide.
    pub fn follows_with_same_voters(&self, last: &Self) -> bool {
        (self.era, self.number) == (last.era, last.number + 1)
            && (&self.voters, &self.next) == (&last.voters, &last.next)
    }

    /// Whether this era or an earlier one began without hosts that were confirmed to be off.
    pub fn follows_confirmation(&self) -> bool {
        self.era >= ERAS_PER_CONFIRMATION
    }

    /// Whether this record comes after `other`.
    pub fn is_newer_than(&self, other: Option<&Self>) -> bool {
        other.is_none_or(|other| (self.era, self.number) > (other.era, other.number))
    }

    /// The votes that a decision needs, with the voters numbered as in `names`.
    ///
    /// A host whose disk is being replaced votes only as its new self. Its vote does not count as
    /// that of the voter that it was.
    pub fn quorum(&self, names: &[NameId]) -> Quorum {
        let is_replaced = |voter: &VoterId| {
            !self.next.contains(voter) && self.next.iter().any(|next| next.name == voter.name)
        };
        let needed = |set: &BTreeSet<VoterId>| {
            let numbered = (0..).map(VoterIx).zip(names);
            let has = |name: NameId| set.iter().any(|v| v.name == name && !is_replaced(v));
            let known = numbered.filter(|(_, name)| has(**name));
            let known = known.fold(Voters::NONE, |all, (voter, _)| all.with(voter));
            (known, if set.is_empty() { 0 } else { set.len() / 2 + 1 })
        };
        Quorum([needed(&self.voters), needed(&self.next)])
    }
}

/// The votes that a decision needs: so many of each of two sets. The second set is empty unless the
/// voters are changing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Quorum([(Voters, usize); 2]);

impl Quorum {
    /// No votes are enough.
    pub const NEVER: Self = Self([(Voters::NONE, usize::MAX), (Voters::NONE, 0)]);

    /// Whether these votes are enough.
    pub fn has(&self, votes: Voters) -> bool {
        self.0.iter().all(|(set, needed)| set.intersection(votes).count() >= *needed)
    }

    /// The known voters.
    pub fn voters(&self) -> Voters {
        let [(voters, _), (next, _)] = self.0;
        voters.union(next)
    }

    /// Each set of voters, and how many of their votes are needed.
    pub fn sets(&self) -> impl Iterator<Item = (Voters, usize)> + use<> {
        self.0.into_iter().filter(|(_, needed)| *needed > 0)
    }

    /// Whether both of two voters must agree.
    pub fn is_pair(&self) -> bool {
        self.0 == [(Voters::first(2), 2), (Voters::NONE, 0)]
    }

    /// How many votes are needed, for people.
    pub fn majority(&self) -> usize {
        let [(_, now), (_, next)] = self.0;
        now.max(next)
    }
}

impl From<usize> for Quorum {
    /// So many votes of any voters.
    fn from(needed: usize) -> Self {
        Self([(Voters(u32::MAX), needed), (Voters::NONE, 0)])
    }
}
