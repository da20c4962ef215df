//! Lends this node's vote before the daemon stops, if another node needs it to go on serving.

use std::time::Duration;

use vipd_data::event::Action;
use vipd_data::message;
use vipd_data::status::Condition;
use vipd_formats::types::{Instant, VoterIx, Voters};
use vipd_formats::wire::peer::{Entry, Message, Payload};

use crate::host::Host;
use crate::parts::lease::{Borrower, Lease};

/// How long a stop waits for this at most. Other nodes may still have the vote, and a disk may be
/// slow.
const MAX_WAIT: Duration = Duration::from_secs(3);
/// For how much of that time it waits for a change of the voters, which would end the loan.
const MAX_WAIT_FOR_VOTERS: Duration = Duration::from_secs(2);
/// The same with strict votes, which are not lent: only that change keeps the majority. A term is
/// added, because the change for an earlier stop may have to last that long first.
const MAX_WAIT_FOR_STRICT_VOTERS: Duration = Duration::from_secs(5);
/// How soon the borrower is told again if it does not answer.
const REPEAT_INTERVAL: Duration = Duration::from_millis(20);

/// The state of the loan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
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

#[derive(Debug)]
pub(crate) struct Loan {
    state: State,
    /// The node that got the vote at the last stop. It is kept by name, as the configuration may
    /// change.
    lent_to: Option<String>,
}

impl Loan {
    pub(crate) fn new(lent_to: Option<String>) -> Self {
        Self { state: State::NotNeeded, lent_to }
    }

    /// The borrower of this node's vote, if the file no longer names it.
    pub(crate) fn unnamed_borrower(&self, host: &Host) -> Option<&String> {
        self.lent_to
            .as_ref()
            .filter(|_| host.lease().is_some_and(|lease| lease.lent() == Some(VoterIx::UNKNOWN)))
    }

    /// Continues to lend this node's vote. Returns whether the stop has to wait for that.
    pub(crate) fn lend_vote(
        &mut self,
        host: &mut Host,
        now: Instant,
        out: &mut Vec<Action>,
    ) -> bool {
        let Some(lease) = host.lease_mut() else { return false };
        lease.prepare_stop();
        let since = match self.state {
            State::NotNeeded => now,
            State::AwaitVotes(since, _)
            | State::AwaitBorrower(since, _)
            | State::Saving(since, _)
            | State::Announced(since, ..) => since,
        };
        if lease.has_strict_groups() {
            let end = since + MAX_WAIT_FOR_STRICT_VOTERS + lease.terms().term;
            self.state = State::AwaitVotes(since, end);
            return now < end && lease.is_changing_voters(now);
        }
        if now >= since + MAX_WAIT {
            return false;
        }
        match self.state {
            State::NotNeeded | State::AwaitVotes(..) | State::AwaitBorrower(..) => {
                if lease.is_changing_voters(now) && now < since + MAX_WAIT_FOR_VOTERS {
                    self.state = State::AwaitVotes(since, since + MAX_WAIT_FOR_VOTERS);
                    return true;
                }
                let from = if let State::AwaitBorrower(_, from) = self.state { from } else { now };
                let borrower = lease.borrower(now, from);
                let to = match borrower {
                    Borrower::Node(to) | Borrower::NotHeard(to) => to,
                    Borrower::Nobody => return false,
                };
                if let Some(at) = lease.others_vote_until(now, to) {
                    self.state = State::AwaitVotes(since, at.min(since + MAX_WAIT));
                    return true;
                }
                if borrower == Borrower::NotHeard(to) {
                    self.state = State::AwaitBorrower(since, from);
                    return true;
                }
                lease.lend(to);
                self.state = State::Saving(since, to);
                let name = host.config().nodes.get(to.index()).map(|node| node.name.clone());
                out.push(Action::SaveLoan(name));
            }
            State::Announced(_, to, at) if now >= at => {
                self.state = State::Announced(since, to, now + REPEAT_INTERVAL);
                // The borrower must know every epoch that this voter knows.
                lease.report_to(now, to, out);
                out.push(Action::Send { to, entry: Entry::general(Payload::Lend) });
            }
            State::Saving(..) | State::Announced(..) => {}
        }
        true
    }

    /// When [`lend_vote`](Self::lend_vote) must run again.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        match self.state {
            State::NotNeeded => None,
            State::AwaitVotes(_, at) => Some(at),
            State::Announced(since, _, at) => Some(at.min(since + MAX_WAIT)),
            State::AwaitBorrower(since, _) | State::Saving(since, _) => Some(since + MAX_WAIT),
        }
    }

    /// The loan was stored, or that failed.
    pub(crate) fn on_saved(&mut self, host: &mut Host, now: Instant, kept: bool) {
        let State::Saving(since, to) = self.state else { return };
        if kept {
            self.state = State::Announced(since, to, now);
        } else {
            // The vote is not lent, and the stop waits no longer.
            self.state = State::AwaitVotes(now.before(MAX_WAIT), now);
            host.lease_mut().into_iter().for_each(Lease::end_loan);
        }
    }

    /// The borrower confirmed the loan, so the stop need not wait any longer.
    pub(crate) fn receive(&mut self, from: VoterIx, message: &Message) {
        let has = message.entries.iter().any(|entry| entry.payload == Payload::Borrowed);
        if let State::Announced(since, to, _) = self.state
            && has
            && to == from
        {
            let long_ago = since.before(MAX_WAIT);
            self.state = State::Announced(long_ago, to, long_ago);
        }
    }

    /// Conditions for a vote that is lent, and for votes that are borrowed.
    pub(crate) fn conditions(&self, host: &Host, now: Instant) -> Vec<Condition> {
        let Some(lease) = host.lease() else { return Vec::new() };
        let me = host.name();
        let unnamed = self.unnamed_borrower(host);
        let unnamed = unnamed.map(|to| (me.to_owned(), to.clone()));
        let lent = lost_loans(host, now).into_iter().chain(unnamed).map(|(by, to)| {
            let by = Some(by.as_str()).filter(|by| *by != me);
            Condition::new(host.started(), message::Majority::VoteLent { by, to: &to })
        });
        let alone = (lease.borrowed().count() > 0).then(|| {
            // Not every missing host had to lend its vote.
            let missing = lease.silent_voters(now).fold(lease.borrowed(), Voters::with);
            let missing: Vec<_> = missing.iter().map(|voter| host.voter_name(voter)).collect();
            let fact = message::Majority::DecidesAlone { me, missing: &missing };
            Condition::new(lease.silent_since(now), fact)
        });
        lent.chain(alone).collect()
    }
}

/// The votes that are lent to a node that this one does not hear either: by and to which node.
pub(crate) fn lost_loans(host: &Host, now: Instant) -> Vec<(String, String)> {
    let Some(lease) = host.lease() else { return Vec::new() };
    let nodes = lease.loans(now).flat_map(|(by, loan)| loan.nodes.iter().map(move |to| (by, to)));
    let lost = nodes.filter(|(_, to)| !lease.is_alive(now, *to));
    lost.map(|(by, to)| (host.voter_name(by), host.voter_name(to))).collect()
}
