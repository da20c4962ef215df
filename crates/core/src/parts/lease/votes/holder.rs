//! How long this node's gate may be open for one group.
//!
//! A round is one request to every voter. Its term starts before the request is sent: once a
//! majority has granted it, the gate may be open for that term. Several rounds can be under way, so
//! a round trip longer than the renewal interval does no harm.

use std::collections::VecDeque;
use std::time::Duration;

use vipd_formats::types::{Instant, VoterIx, Voters};

use super::record::Quorum;

/// Rounds that can be under way. That is enough for all repetitions within the longest term.
const ROUNDS: usize = 512;

/// This node's lease for one list of addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Holder {
    /// When the gate closes; boot if it is closed.
    until: Instant,
    /// The requests that may still be granted, oldest first.
    rounds: VecDeque<Round>,
    /// The number of the last round. Only the rounds in `rounds` count, even if older ones are
    /// still answered.
    last: u64,
}

/// One request to every voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Round {
    number: u64,
    /// Read before the request was sent.
    sent: Instant,
    /// The term that was requested.
    term: Duration,
    votes: Voters,
}

impl Holder {
    /// Takes over a gate that an earlier run left open until then.
    pub fn resumed(until: Instant) -> Self {
        Self { until, ..Self::default() }
    }

    /// Until when the gate may be open; `None` if the lease has ended.
    pub fn held_until(&self, now: Instant) -> Option<Instant> {
        Some(self.until).filter(|until| now < *until)
    }

    /// Whether the gate was opened and not closed since, even if the lease has ended.
    pub fn is_open(&self) -> bool {
        self.until > Instant::BOOT
    }

    /// When the gate closes by itself; boot if it is closed.
    pub fn until(&self) -> Instant {
        self.until
    }

    /// Whether a request is under way.
    pub fn is_requesting(&self) -> bool {
        !self.rounds.is_empty()
    }

    /// When the last request under way was sent.
    pub(crate) fn requested_at(&self) -> Option<Instant> {
        self.rounds.back().map(|r| r.sent)
    }

    /// Whether the last request under way is for a longer term than `term`.
    pub(crate) fn requests_longer_than(&self, term: Duration) -> bool {
        self.rounds.back().is_some_and(|round| round.term > term)
    }

    /// The number of the last round.
    pub(crate) fn last_round(&self) -> u64 {
        self.last
    }

    /// The voters that granted the last round.
    pub fn votes(&self) -> Voters {
        self.rounds.back().map_or(Voters::NONE, |r| r.votes)
    }

    /// Whether `voter` has granted a round whose term has not ended by this node's clock.
    pub(crate) fn has_vote_of(&self, now: Instant, voter: VoterIx) -> bool {
        self.rounds.iter().any(|round| round.votes.has(voter) && now < round.sent + round.term)
    }

    /// Begins a round for the given term and returns its number. Read `now` before anything is
    /// sent.
    ///
    /// The numbers follow the clock, so they keep rising after a restart of the daemon.
    pub fn begin_round(&mut self, now: Instant, term: Duration) -> u64 {
        self.last = now.nanos().max(self.last + 1);
        if self.rounds.len() == ROUNDS {
            self.rounds.pop_front();
        }
        let round = Round { number: self.last, sent: now, term, votes: Voters::NONE };
        self.rounds.push_back(round);
        self.last
    }

    /// A vote for `round` arrived. The gate opens with a `quorum`; the voters in `implied_votes` count
    /// without a request. Returns until when the gate may be open, if the kernel must be told.
    pub fn count_vote(
        &mut self,
        now: Instant,
        from: VoterIx,
        round: u64,
        quorum: impl Into<Quorum>,
        implied_votes: Voters,
    ) -> Option<Instant> {
        let ix = self.rounds.iter().position(|r| r.number == round)?;
        let round = &mut self.rounds[ix];
        round.votes = round.votes.with(from);
        if !quorum.into().has(round.votes.union(implied_votes)) {
            return None;
        }
        let until = round.sent + round.term;
        // Older rounds would end earlier. This round stays, to show who voted.
        self.rounds.drain(..ix);
        if until <= now || until == self.until {
            return None;
        }
        // An earlier term may last longer. It is set again, because the kernel gets only a share of
        // the remaining time, and would close the gate before this term takes over.
        self.until = self.until.max(until);
        Some(self.until)
    }

    /// Closes the gate and voids every round up to the returned one, in one step, so that no late
    /// vote can open the gate again.
    ///
    /// The caller closes the kernel's gate before it tells any voter.
    pub fn close(&mut self) -> u64 {
        self.rounds.clear();
        self.until = Instant::BOOT;
        self.last
    }

    /// As [`close`](Self::close), and also voids the rounds of earlier runs of this daemon.
    pub(crate) fn close_after_restart(&mut self, now: Instant) -> u64 {
        self.last = now.nanos().max(self.last);
        self.close()
    }

    /// A voter has restarted and may have forgotten its votes, so they no longer count.
    pub fn forget_vote_of(&mut self, voter: VoterIx) {
        for round in &mut self.rounds {
            round.votes = round.votes.without(voter);
        }
    }

    /// Voids the rounds under way and shortens the lease to `limit`.
    pub fn limit_until(&mut self, limit: Instant) {
        self.rounds.clear();
        self.until = self.until.min(limit);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TERM: Duration = Duration::from_millis(220);
    const NONE: Voters = Voters::NONE;

    fn at(ms: u64) -> Instant {
        Instant::from_nanos(ms * 1_000_000)
    }

    #[test]
    fn the_term_counts_from_the_request() {
        let mut holder = Holder::default();
        let round = holder.begin_round(at(100), TERM);
        assert_eq!(holder.count_vote(at(105), VoterIx(0), round, 2, NONE), None);
        assert_eq!(
            holder.count_vote(at(106), VoterIx(0), round, 2, NONE),
            None,
            "one voter, one vote"
        );
        assert_eq!(holder.count_vote(at(110), VoterIx(1), round, 2, NONE), Some(at(320)));
        assert_eq!(holder.count_vote(at(111), VoterIx(2), round, 2, NONE), None, "no change");
        assert_eq!(holder.held_until(at(319)), Some(at(320)));
        assert_eq!(holder.held_until(at(320)), None);
    }

    #[test]
    fn rounds_overlap() {
        let mut holder = Holder::default();
        let first = holder.begin_round(at(100), TERM);
        let second = holder.begin_round(at(150), TERM);
        assert_eq!(holder.count_vote(at(160), VoterIx(0), first, 2, NONE), None);
        assert_eq!(holder.count_vote(at(161), VoterIx(1), first, 2, NONE), Some(at(320)));
        assert_eq!(holder.count_vote(at(210), VoterIx(0), second, 2, NONE), None);
        assert_eq!(holder.count_vote(at(211), VoterIx(2), second, 2, NONE), Some(at(370)));
        assert_eq!(holder.count_vote(at(212), VoterIx(2), first, 2, NONE), None);
    }

    #[test]
    fn a_late_vote_does_not_open_a_closed_gate() {
        let mut holder = Holder::default();
        let round = holder.begin_round(at(100), TERM);
        holder.count_vote(at(101), VoterIx(0), round, 2, NONE);
        assert_eq!(holder.close(), round);
        assert_eq!(holder.count_vote(at(102), VoterIx(1), round, 2, NONE), None);
        assert_eq!(holder.held_until(at(102)), None);
        assert!(holder.begin_round(at(100), TERM) > round, "numbers rise, even at the same moment");
    }

    #[test]
    fn a_majority_after_the_term_does_not_count() {
        let mut holder = Holder::default();
        let round = holder.begin_round(at(100), TERM);
        holder.count_vote(at(101), VoterIx(0), round, 2, NONE);
        assert_eq!(holder.count_vote(at(320), VoterIx(1), round, 2, NONE), None);
    }
}
