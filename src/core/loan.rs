//! Lends this node's vote before the daemon stops, if another node needs it to go on serving.

use std::time::Duration;

use crate::types::{Instant, VoterIx, Voters};
use crate::wire::peer::{Entry, Message, Payload};

use super::Node;
use super::event::Action;
use super::lease::{Borrower, Lease};
use super::message;
use super::status::Condition;

/// How long a stop waits for this at most. Other nodes may still have the vote, and a disk may be
/// slow.
const MAX_WAIT: Duration = Duration::from_secs(3);
/// For how much of that time it waits for a change of the voters, which would end the loan.
const MAX_WAIT_FOR_VOTERS: Duration = Duration::from_secs(2);
/// How soon the borrower is told again if it does not answer.
const REPEAT_INTERVAL: Duration = Duration::from_millis(20);

/// The state of the loan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Loan {
    /// This node is not stopping, or no node needs its vote.
    NotNeeded,
    /// Requested at the first time. Until the second, another node has the vote or the voters change.
    AwaitVotes(Instant, Instant),
    /// Waits until the borrower is heard after the second time, because it may have failed.
    AwaitBorrower(Instant, Instant),
    Saving(Instant, VoterIx),
    /// The borrower was told. It is told again at the second time.
    Announced(Instant, VoterIx, Instant),
}

impl Node {
    /// Continues to lend this node's vote. Returns whether the stop has to wait for that.
    pub(super) fn lend_vote(&mut self, now: Instant, out: &mut Vec<Action>) -> bool {
        let Some(lease) = &mut self.lease else { return false };
        let since = match self.loan {
            Loan::NotNeeded => now,
            Loan::AwaitVotes(since, _)
            | Loan::AwaitBorrower(since, _)
            | Loan::Saving(since, _)
            | Loan::Announced(since, ..) => since,
        };
        if now >= since + MAX_WAIT {
            return false;
        }
        match self.loan {
            Loan::NotNeeded | Loan::AwaitVotes(..) | Loan::AwaitBorrower(..) => {
                if lease.is_changing_voters(now) && now < since + MAX_WAIT_FOR_VOTERS {
                    self.loan = Loan::AwaitVotes(since, since + MAX_WAIT_FOR_VOTERS);
                    return true;
                }
                let from = if let Loan::AwaitBorrower(_, from) = self.loan { from } else { now };
                let borrower = lease.borrower(now, from);
                let to = match borrower {
                    Borrower::Node(to) | Borrower::NotHeard(to) => to,
                    Borrower::Nobody => return false,
                };
                if let Some(at) = lease.others_vote_until(now, to) {
                    self.loan = Loan::AwaitVotes(since, at);
                    return true;
                }
                if borrower == Borrower::NotHeard(to) {
                    self.loan = Loan::AwaitBorrower(since, from);
                    return true;
                }
                lease.lend(to);
                self.loan = Loan::Saving(since, to);
                let name = self.config.nodes.get(to.index()).map(|node| node.name.clone());
                out.push(Action::SaveLoan(name));
            }
            Loan::Announced(_, to, at) if now >= at => {
                self.loan = Loan::Announced(since, to, now + REPEAT_INTERVAL);
                // The borrower must know every epoch that this voter knows.
                lease.report_to(now, to, out);
                out.push(Action::Send { to, entry: Entry::general(Payload::Lend) });
            }
            Loan::Saving(..) | Loan::Announced(..) => {}
        }
        true
    }

    /// When [`lend_vote`](Self::lend_vote) must run again.
    pub(super) fn loan_deadline(&self) -> Option<Instant> {
        match self.loan {
            Loan::NotNeeded => None,
            Loan::AwaitVotes(since, at) | Loan::Announced(since, _, at) => {
                Some(at.min(since + MAX_WAIT))
            }
            Loan::AwaitBorrower(since, _) | Loan::Saving(since, _) => Some(since + MAX_WAIT),
        }
        .filter(|_| !self.exited)
    }

    /// The loan was stored, or that failed.
    pub(super) fn on_loan_saved(&mut self, now: Instant, kept: bool) {
        let Loan::Saving(since, to) = self.loan else { return };
        if kept {
            self.loan = Loan::Announced(since, to, now);
        } else {
            // The vote is not lent, and the stop waits no longer.
            self.loan = Loan::AwaitVotes(now.before(MAX_WAIT), now);
            self.lease.iter_mut().for_each(Lease::end_loan);
        }
    }

    /// The borrower confirmed the loan, so the stop need not wait any longer.
    pub(super) fn receive_loan_answer(&mut self, from: VoterIx, message: &Message) {
        let has = message.entries.iter().any(|entry| entry.payload == Payload::Borrowed);
        if let Loan::Announced(since, to, _) = self.loan
            && has
            && to == from
        {
            let long_ago = since.before(MAX_WAIT);
            self.loan = Loan::Announced(long_ago, to, long_ago);
        }
    }

    /// Conditions for a vote that is lent, and for votes that are borrowed.
    pub(super) fn loan_conditions(&self, now: Instant) -> Vec<Condition> {
        let Some(lease) = &self.lease else { return Vec::new() };
        let me = &self.config.nodes[self.me].name;
        let unnamed = self.lent_to.as_ref().filter(|_| lease.lent() == Some(None));
        let unnamed = unnamed.map(|to| (me.clone(), to.clone()));
        let lent = self.lost_loans(now).into_iter().chain(unnamed).map(|(by, to)| {
            let by = Some(by.as_str()).filter(|by| by != me);
            Condition::new(self.started, message::Majority::VoteLent { by, to: &to })
        });
        let alone = (lease.borrowed().count() > 0).then(|| {
            // Not every missing host had to lend its vote.
            let missing = lease.silent_voters(now).fold(lease.borrowed(), Voters::with);
            let missing: Vec<_> = missing.iter().map(|voter| self.voter_name(voter)).collect();
            let fact = message::Majority::DecidesAlone { me, missing: &missing };
            Condition::new(lease.silent_since(now), fact)
        });
        lent.chain(alone).collect()
    }

    /// The votes that are lent to a node that this one does not hear either: by and to which node.
    pub(super) fn lost_loans(&self, now: Instant) -> Vec<(String, String)> {
        let Some(lease) = &self.lease else { return Vec::new() };
        let nodes =
            lease.loans(now).flat_map(|(by, loan)| loan.nodes.iter().map(move |to| (by, to)));
        let lost = nodes.filter(|(_, to)| !lease.is_alive(now, *to));
        lost.map(|(by, to)| (self.voter_name(by), self.voter_name(to))).collect()
    }
}
