//! A voter that is stopped lends its vote to another node, if the others would have no majority
//! without it. So the last node can go on serving.
//!
//! Only one host uses a vote at any time: its own, or the borrower, which is the node that received
//! it.
//!
//! 1. The voter lends its vote only when no other node has it any more.
//! 2. The loan is stored on disk before the borrower is told. From then on, also after a restart,
//!    the voter votes only for the borrower.
//! 3. The borrower counts the vote for its own gates until it hears a new run of the voter. It
//!    stores the return of the vote before it sends anything to that run.
//! 4. So a voter that hears the borrower has its vote back. A gate may still be open by the lent
//!    vote: the voter votes only for the borrower until the longest possible vote has ended.
//!
//! If the borrower is lost, an operator has to confirm that it is off. The voter reports the loan as
//! an unresolved vote, so every host can show it, and the operator can confirm it on any of them.

use std::collections::BTreeMap;
use std::time::Duration;

use vipd_data::event::Action;
use vipd_formats::types::{GateId, Instant, VoterIx, Voters};
use vipd_formats::wire::peer::{Denial, Entry, Payload, Unresolved};

use super::Lease;

/// Stands for a borrower that the current file does not name.
const UNKNOWN_NODE: VoterIx = VoterIx::UNKNOWN;

/// Votes that another host uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Lending {
    /// The node that has this voter's vote. This voter votes for no other.
    lent_to: Option<(VoterIx, LoanState)>,
    /// The votes that this node counts in addition to its own.
    borrowed: Voters,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum LoanState {
    /// Lent by this run.
    Lent,
    /// Lent by an earlier run, and the borrower was not heard since.
    LentEarlier,
    /// Returned then. Other nodes can get the vote when the votes of that time have ended.
    Returned(Instant),
}

/// Which node gets the vote of a voter that stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Borrower {
    /// The others have a majority without it, or would not have one with it.
    Nobody,
    /// This node, once it is heard again: it may have just failed.
    NotHeard(VoterIx),
    /// This node.
    Node(VoterIx),
}

impl Lease {
    /// Restores the loan of an earlier run, and the votes that an earlier run since the last boot
    /// had borrowed.
    pub(crate) fn resume_loans(
        &mut self,
        now: Instant,
        lent_to: Option<VoterIx>,
        borrowed: Voters,
    ) {
        let lent_to = lent_to.map(|to| (to, LoanState::LentEarlier));
        self.lending = Lending { lent_to, borrowed };
        self.resume_stopped(now, borrowed);
    }

    /// The votes that this node counts in addition to its own. None if a group has strict votes:
    /// there, a clean stop is a proof instead.
    pub(crate) fn borrowed(&self) -> Voters {
        // Each vote is counted with this, so the groups are looked at only if there is a loan.
        let borrowed = self.lending.borrowed;
        if borrowed == Voters::NONE || self.has_strict_groups() { Voters::NONE } else { borrowed }
    }

    /// Since when the voters whose votes are borrowed are silent.
    pub(crate) fn silent_since(&self, now: Instant) -> Instant {
        let heard = self.borrowed().iter().filter_map(|v| self.peers.get(v.index())?.last_heard());
        heard.max().unwrap_or(now)
    }

    /// The node that got this voter's vote at its last stop; [`VoterIx::UNKNOWN`] if the current file
    /// does not name it.
    pub(crate) fn lent(&self) -> Option<VoterIx> {
        let (to, since) = self.lending.lent_to?;
        (since == LoanState::LentEarlier).then_some(to)
    }

    /// The proof that this voter needs before it votes for another node than the borrower. The
    /// proof names this run, so it does not end a later loan.
    pub(super) fn unresolved_loan(&self) -> Option<Unresolved> {
        let borrower = self.lent().filter(|to| *to != UNKNOWN_NODE)?;
        Some(Unresolved { nodes: Voters::NONE.with(borrower), id: GateId(!self.run.0) })
    }

    /// The reachable voters whose vote is lent to a node that they have not heard since, with the
    /// proof that each needs.
    pub(crate) fn loans(&self, now: Instant) -> impl Iterator<Item = (VoterIx, Unresolved)> {
        let reported = self.other_voters().filter_map(move |voter| {
            let peer = &self.peers[voter.index()];
            let mut reports = self
                .simple_groups()
                .filter_map(|group| peer.report_on(now, group, self.silence_limit()));
            Some((voter, reports.find_map(|report| report.unresolved)?))
        });
        let own = self.unresolved_loan().map(|loan| (self.me, loan));
        own.into_iter().chain(reported).filter(|(_, loan)| !self.is_resolved(loan))
    }

    /// Whether the vote is lent to a node that the current file does not name. That node may still
    /// serve, so nobody may vote with this file until an operator has resolved that.
    pub(super) fn is_lent_elsewhere(&self) -> bool {
        matches!(
            self.lending.lent_to,
            Some((UNKNOWN_NODE, LoanState::LentEarlier | LoanState::Lent))
        )
    }

    /// How long a vote can last that was granted under this record or the one before. The borrower
    /// may have learned of a longer time while this voter was stopped.
    pub(super) fn longest_vote(&self) -> Duration {
        let before = self.agreement.record().map(|record| record.longest_before);
        self.terms.quiet.max(before.unwrap_or_default())
    }

    /// Whether this vote is not lent, so that every node can get it.
    pub(super) fn is_vote_available(&self, now: Instant) -> bool {
        match self.lending.lent_to {
            None => true,
            Some((_, LoanState::Returned(at))) => now >= at + self.longest_vote(),
            Some((_, LoanState::Lent | LoanState::LentEarlier)) => false,
        }
    }

    /// Why `node` does not get this vote, if it is lent to another node.
    pub(super) fn lent_refusal(&self, now: Instant, node: VoterIx) -> Option<Denial> {
        let (to, since) = self.lending.lent_to.filter(|(to, _)| *to != node)?;
        if to == UNKNOWN_NODE {
            return Some(Denial::Unsettled);
        }
        let until = match since {
            LoanState::Lent | LoanState::LentEarlier => now + self.terms.quiet,
            LoanState::Returned(at) => at + self.longest_vote(),
        };
        (now < until).then(|| Denial::Held { by: to, left: until.since(now) })
    }

    /// Which node gets this vote when this voter stops. That node must have been heard after
    /// `since`.
    pub(crate) fn borrower(&self, now: Instant, since: Instant) -> Borrower {
        let votes = |voter: &VoterIx| {
            let peer = &self.peers[voter.index()];
            self.is_alive(now, *voter) && peer.has_digest(self.digest)
        };
        let left = self.other_voters().filter(votes).fold(Voters::NONE, Voters::with);
        let can_lend = self.voter_timeout.is_some()
            && self.agreement.is_voter()
            && self.is_voting(now)
            && !self.has_strict_groups();
        if !can_lend || left == Voters::NONE || self.quorum.has(left) {
            return Borrower::Nobody;
        }
        let reports = |voter: &VoterIx| {
            let peer = &self.peers[voter.index()];
            self.group_leases
                .keys()
                .filter_map(|group| peer.report_on(now, *group, self.silence_limit()))
        };
        let holds = |voter: &VoterIx| reports(voter).filter(|r| !r.holds.is_zero()).count();
        // A node that is also stopping reports no priority.
        let nodes = self.other_voters().filter(votes).filter(|voter| {
            voter.index() < self.nodes && reports(voter).any(|report| report.priority.is_some())
        });
        // A node that has just failed would keep the vote forever.
        let was_heard = |voter: &VoterIx| self.heard_at(*voter).is_some_and(|at| at > since);
        match nodes.max_by_key(|voter| (holds(voter), std::cmp::Reverse(*voter))) {
            Some(to) if was_heard(&to) => Borrower::Node(to),
            Some(to) => Borrower::NotHeard(to),
            None => Borrower::Nobody,
        }
    }

    /// Whether a voter has missed its last reports, but does not count as unreachable yet. A stop now
    /// would rely on its vote, and lend none.
    pub(crate) fn has_doubtful_voter(&self, now: Instant) -> bool {
        self.other_voters()
            .any(|voter| self.is_alive(now, voter) && self.has_missed_reports(now, voter))
    }

    /// Until when another node than `to` has a vote of this voter; `None` if none has.
    pub(crate) fn others_vote_until(&self, now: Instant, to: VoterIx) -> Option<Instant> {
        let grants = self.voters().filter_map(|(_, voter)| voter.grant(now));
        grants.filter(|grant| grant.to != to).map(|grant| grant.until).max()
    }

    /// From now on this voter votes only for `to`.
    pub(crate) fn lend(&mut self, to: VoterIx) {
        self.lending.lent_to = Some((to, LoanState::Lent));
    }

    /// The loan could not be stored, or an operator confirmed that the borrower is off.
    pub(crate) fn end_loan(&mut self) {
        self.lending.lent_to = None;
    }

    /// `from` stops and lends its vote to this node, until it is heard again.
    pub(super) fn borrow(&mut self, from: VoterIx, out: &mut Vec<Action>) {
        self.store_borrowed_vote(from, out);
        out.push(Action::Send { to: from, entry: Entry::general(Payload::Borrowed) });
    }

    pub(super) fn store_borrowed_vote(&mut self, from: VoterIx, out: &mut Vec<Action>) {
        if !self.lending.borrowed.has(from) {
            self.lending.borrowed = self.lending.borrowed.with(from);
            out.push(Action::SaveBorrowedVotes(self.lending.borrowed));
        }
    }

    /// A new run of `from` is heard. It uses its own vote again.
    pub(super) fn return_borrowed_vote(&mut self, from: VoterIx, out: &mut Vec<Action>) {
        if self.lending.borrowed.has(from) {
            self.lending.borrowed = self.lending.borrowed.without(from);
            out.push(Action::SaveBorrowedVotes(self.lending.borrowed));
        }
    }

    /// The voters changed, which needs a majority without borrowed votes. A lender that has lost its
    /// disk is another voter now and uses its vote itself, even if this node does not hear it.
    pub(super) fn drop_borrowed_votes(&mut self, out: &mut Vec<Action>) {
        if std::mem::take(&mut self.lending.borrowed) != Voters::NONE {
            out.push(Action::SaveBorrowedVotes(Voters::NONE));
        }
    }

    /// A message from `from` arrived in a session with this run.
    pub(super) fn receive_from_borrower(
        &mut self,
        now: Instant,
        from: VoterIx,
        out: &mut Vec<Action>,
    ) {
        if self.lending.lent_to == Some((from, LoanState::LentEarlier)) {
            self.lending.lent_to = Some((from, LoanState::Returned(now)));
            out.push(Action::SaveLoan(None));
        }
    }

    /// The voters have new numbers. Votes of voters that left the file no longer count.
    pub(super) fn renumber_loans(
        &mut self,
        places: &BTreeMap<VoterIx, VoterIx>,
        out: &mut Vec<Action>,
    ) {
        if let Some((to, _)) = &mut self.lending.lent_to {
            *to = places.get(to).copied().unwrap_or(UNKNOWN_NODE);
        }
        let borrowed = self.lending.borrowed.iter().filter_map(|voter| places.get(&voter));
        let borrowed = borrowed.fold(Voters::NONE, |all, voter| all.with(*voter));
        if self.lending.borrowed != borrowed {
            self.lending.borrowed = borrowed;
            out.push(Action::SaveBorrowedVotes(borrowed));
        }
    }
}
