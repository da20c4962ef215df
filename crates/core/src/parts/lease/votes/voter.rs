//! A voter's state for one list of addresses.
//!
//! The rules are those of leases by Gray and Cheriton (1989), with a majority in place of the
//! server: a vote is granted to one gate for a term. Another gate gets it only after the term has
//! ended or the gate has released it.
//!
//! A **strict** vote (`safety = "lease+fence"`) does not trust the holder's clock. When its term
//! ends, it is unresolved until the gate releases it, its host is fenced, or the host is seen with
//! another gate. If the voter may have forgotten a vote, every node is a possible holder until it
//! was heard or fenced.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use vipd_data::votes::stored::{Grant, StoredVote};
use vipd_formats::types::{GateId, Instant, VoterIx, Voters};
use vipd_formats::wire::peer::{Denial, Unresolved};

/// How long a released vote is reserved for the successor that the holder named.
pub(crate) const RESERVATION: Duration = Duration::from_millis(50);

/// An epoch may exceed the last known one by at most this much. A larger step is an error: no
/// cluster changes its holder so often.
const MAX_EPOCH_STEP: u64 = 1 << 32;

/// Whether the epoch `told` is plausible for a group whose last known epoch is `known`.
pub(crate) fn is_plausible(known: u64, received: u64) -> bool {
    received <= known.saturating_add(MAX_EPOCH_STEP)
}

/// How many gates of fenced hosts are remembered, as their requests may still arrive.
const MAX_FENCED_GATES: usize = 8;

/// One voter's state for one list of addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Voter {
    /// The last vote that was not released.
    grant: Option<Grant>,
    /// The highest epoch voted for, and the gate that requested it.
    epoch: (u64, GateId),
    /// For each node, its gate and the last round that it began or released.
    last_rounds: Vec<(VoterIx, GateId, u64)>,
    reserved: Option<(VoterIx, Instant)>,
    /// Whether a vote that was not released stays unresolved after its term.
    strict: bool,
    /// The nodes that may have a vote that this voter forgot.
    possible_holders: Voters,
    /// The run of this voter that forgot votes. Only a proof that names it removes a possible
    /// holder.
    run: GateId,
    fenced_gates: VecDeque<GateId>,
}

/// A request for a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct VoteRequest {
    /// The node that requests it.
    pub from: VoterIx,
    /// Its gate.
    pub gate: GateId,
    /// Increases with every request of a gate.
    pub round: u64,
    /// The epoch that the holder would have.
    pub epoch: u64,
    /// Whether the requesting daemon is about to restart.
    pub restart: bool,
}

impl Voter {
    /// The part of its state that must survive a restart.
    pub(crate) fn stored(&self) -> StoredVote {
        StoredVote {
            grant: self.unfenced_grant(),
            epoch: self.epoch(),
            possible_holders: self.possible_holders(),
        }
    }

    /// A voter with the state that an earlier run stored.
    pub fn restored(grant: Option<Grant>, epoch: (u64, GateId)) -> Self {
        Self { grant, epoch, ..Self::default() }
    }

    /// Makes the votes strict. `possible_holders` are the nodes that may have a vote of an earlier
    /// run; `run` identifies this one.
    #[must_use]
    pub fn strict(self, possible_holders: Voters, run: GateId) -> Self {
        Self { strict: true, possible_holders, run, ..self }
    }

    /// Makes the votes end with their term, without a proof.
    #[must_use]
    pub fn simple(self) -> Self {
        Self { strict: false, possible_holders: Voters::NONE, ..self }
    }

    /// The voters have new numbers. A strict vote for a removed voter is forgotten.
    pub(crate) fn renumber(&mut self, places: &BTreeMap<VoterIx, VoterIx>) {
        self.grant = self.grant.and_then(|grant| {
            let to = places.get(&grant.to).copied();
            let to = to.or((!self.strict).then_some(VoterIx::UNKNOWN))?;
            Some(Grant { to, ..grant })
        });
        let possible_holders = self.possible_holders.iter();
        self.possible_holders =
            possible_holders.filter_map(|of| places.get(&of).copied()).collect();
        self.reserved = None;
        self.last_rounds.clear();
    }

    /// Whether the votes are strict.
    pub(crate) fn is_strict(&self) -> bool {
        self.strict
    }

    /// The nodes that may have a vote that this voter forgot.
    pub fn possible_holders(&self) -> Voters {
        self.possible_holders
    }

    /// The proof that this voter needs before it can vote for another node.
    pub fn unresolved(&self, now: Instant) -> Option<Unresolved> {
        let ended = self.unfenced_grant().filter(|g| self.strict && now >= g.until);
        let given = ended.map(|g| Unresolved { nodes: Voters::NONE.with(g.to), id: g.gate });
        let forgotten = Unresolved { nodes: self.possible_holders, id: self.run };
        given.or_else(|| Some(forgotten).filter(|d| self.strict && d.nodes != Voters::NONE))
    }

    /// The host of `node` was powered off after `id` was known to be unresolved. Returns whether
    /// that changed anything.
    ///
    /// A vote stays in force until its term ends, because the device may have reported a wrong
    /// state. The gate of that host is closed by then.
    pub fn node_fenced(&mut self, now: Instant, node: VoterIx, id: GateId) -> bool {
        if !self.strict {
            return false;
        }
        let given = self.unfenced_grant().is_some_and(|g| g.to == node && g.gate == id);
        if given {
            self.fenced_gates.truncate(MAX_FENCED_GATES - 1);
            self.fenced_gates.push_front(id);
            self.grant.take_if(|g| now >= g.until);
        }
        let forgotten = id == self.run && self.possible_holders.has(node);
        if forgotten {
            self.possible_holders = self.possible_holders.without(node);
        }
        given || forgotten
    }

    /// `node` was heard with the gate `gate`. If the vote was granted to another gate, the host was
    /// rebooted. Returns whether that resolved the vote.
    ///
    /// This counts only after the term: before that, another machine with the same name would look
    /// the same.
    pub fn host_restarted(&mut self, now: Instant, node: VoterIx, gate: GateId) -> bool {
        let over = |g: &mut Grant| g.to == node && g.gate != gate && now >= g.until;
        self.strict && self.grant.take_if(over).is_some()
    }

    /// `node` reported in its current run whether its gate is open. It no longer uses votes of an
    /// earlier run. Returns whether that changed anything.
    pub fn node_reported(&mut self, node: VoterIx, holds: Option<(GateId, Instant)>) -> bool {
        if !self.strict || !self.possible_holders.has(node) {
            return false;
        }
        match (holds, self.grant) {
            (None, _) => {}
            (Some((gate, until)), None) => {
                self.grant = Some(Grant { to: node, gate, round: 0, until });
            }
            (Some((gate, _)), Some(given)) if given.gate == gate => {}
            (Some(_), Some(_)) => return false,
        }
        self.possible_holders = self.possible_holders.without(node);
        true
    }

    /// The vote in force at `now`.
    pub(crate) fn grant(&self, now: Instant) -> Option<Grant> {
        self.grant.filter(|g| now < g.until)
    }

    /// The last vote that was not released, even if its term has ended.
    pub fn last_grant(&self) -> Option<Grant> {
        self.grant
    }

    /// The last vote that was not released, unless its host was fenced. This is the vote that the
    /// next run must know.
    pub(crate) fn unfenced_grant(&self) -> Option<Grant> {
        self.grant.filter(|g| !self.fenced_gates.contains(&g.gate))
    }

    /// For which node the vote is reserved at `now`, and until when.
    pub(crate) fn reserved(&self, now: Instant) -> Option<(VoterIx, Instant)> {
        self.reserved.filter(|(_, until)| now < *until)
    }

    /// The highest epoch voted for, and the gate that requested it.
    pub fn epoch(&self) -> (u64, GateId) {
        self.epoch
    }

    /// Answers a request; `term` is how long the vote lasts. Returns `None` for an outdated
    /// request.
    ///
    /// `now` must be read after the request was received. Otherwise the vote could end before the
    /// lease that relies on it.
    pub fn vote(
        &mut self,
        now: Instant,
        request: &VoteRequest,
        term: Duration,
    ) -> Option<Result<Grant, Denial>> {
        self.vote_unless(now, request, term, None)
    }

    /// As [`vote`](Self::vote); `refusal` is a reason that follows from votes for overlapping
    /// lists.
    pub(crate) fn vote_unless(
        &mut self,
        now: Instant,
        request: &VoteRequest,
        term: Duration,
        refusal: Option<Denial>,
    ) -> Option<Result<Grant, Denial>> {
        if !self.advance_round(request.from, request.gate, request.round) {
            return None;
        }
        if let Some(held) = self.grant(now)
            && held.gate != request.gate
        {
            return Some(Err(Denial::Held { by: held.to, left: held.until.since(now) }));
        }
        if self.fenced_gates.contains(&request.gate) {
            return None;
        }
        if let Some(why) = refusal {
            return Some(Err(why));
        }
        if let Some(node) = self.unresolved_for(request) {
            return Some(Err(Denial::Unresolved { node }));
        }
        if let Some((to, _)) = self.reserved(now)
            && to != request.from
        {
            return Some(Err(Denial::Reserved { to }));
        }
        let (highest, of) = self.epoch;
        let used_up = request.epoch < highest || (request.epoch == highest && request.gate != of);
        if used_up || !is_plausible(highest, request.epoch) {
            return Some(Err(Denial::Epoch { highest }));
        }
        // A renewal never shortens a vote: under earlier terms the gate may stay open for as long
        // as before.
        let until = self.grant(now).map_or(now + term, |held| held.until.max(now + term));
        let grant = Grant { to: request.from, gate: request.gate, round: request.round, until };
        self.grant = Some(grant);
        self.epoch = (request.epoch, request.gate);
        self.reserved = None;
        self.possible_holders = Voters::NONE;
        Some(Ok(grant))
    }

    /// The other node that may still serve by an unresolved vote.
    fn unresolved_for(&self, request: &VoteRequest) -> Option<VoterIx> {
        let given = self.unfenced_grant().filter(|g| g.gate != request.gate).map(|g| g.to);
        let of = given.or_else(|| self.possible_holders.without(request.from).iter().next());
        of.filter(|_| self.strict)
    }

    /// A gate is closed, and no round up to `round` can open it again. Returns whether this
    /// released a vote.
    pub fn release(
        &mut self,
        now: Instant,
        from: VoterIx,
        gate: GateId,
        round: u64,
        successor: Option<VoterIx>,
    ) -> bool {
        // Also if there is no vote yet: a request that arrives after its own release must not be
        // granted.
        self.advance_round(from, gate, round);
        let ours = self.grant.is_some_and(|g| g.gate == gate && g.round <= round);
        if ours {
            self.grant = None;
            self.reserved = successor.map(|to| (to, now + RESERVATION));
        }
        ours
    }

    /// Records that `from` has reached `round`. Returns whether the round is new.
    fn advance_round(&mut self, from: VoterIx, gate: GateId, round: u64) -> bool {
        match self.last_rounds.iter_mut().find(|(node, ..)| *node == from) {
            Some((_, of, last)) if *of == gate => {
                let news = round > *last;
                *last = round.max(*last);
                news
            }
            Some(seen) => {
                *seen = (from, gate, round);
                true
            }
            None => {
                self.last_rounds.push((from, gate, round));
                self.last_rounds.sort_unstable();
                true
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TERM: Duration = Duration::from_millis(240);

    fn at(ms: u64) -> Instant {
        Instant::from_nanos(ms * 1_000_000)
    }

    fn ask(node: u8, round: u64) -> VoteRequest {
        let epoch = u64::from(node);
        VoteRequest {
            from: VoterIx(node),
            gate: GateId(u128::from(node)),
            round,
            epoch,
            restart: false,
        }
    }

    #[test]
    fn a_vote_is_not_overwritten_before_it_ends() {
        let mut voter = Voter::default();
        let grant = voter.vote(at(0), &ask(1, 1), TERM).unwrap().unwrap();
        assert_eq!(grant.until, at(240));
        let left = Duration::from_millis(1);
        let held = Denial::Held { by: VoterIx(1), left };
        assert_eq!(voter.vote(at(239), &ask(2, 1), TERM), Some(Err(held)));
        assert!(voter.vote(at(240), &ask(2, 2), TERM).unwrap().is_ok());
    }

    #[test]
    fn the_same_gate_renews_and_another_gate_of_the_same_node_does_not() {
        let mut voter = Voter::default();
        assert!(voter.vote(at(0), &ask(1, 1), TERM).unwrap().is_ok());
        assert_eq!(voter.vote(at(50), &ask(1, 2), TERM).unwrap().unwrap().until, at(290));
        let twin = VoteRequest { gate: GateId(99), ..ask(1, 9) };
        assert!(matches!(voter.vote(at(60), &twin, TERM), Some(Err(Denial::Held { .. }))));
    }

    #[test]
    fn a_vote_for_a_shorter_term_does_not_end_before_the_one_it_renews() {
        let mut voter = Voter::default();
        assert!(voter.vote(at(0), &ask(1, 1), 4 * TERM).unwrap().is_ok());
        let renewed = voter.vote(at(50), &ask(1, 2), TERM).unwrap().unwrap();
        assert_eq!(renewed.until, at(960));
    }

    #[test]
    fn old_rounds_get_no_answer() {
        let mut voter = Voter::default();
        assert!(voter.vote(at(0), &ask(1, 2), TERM).unwrap().is_ok());
        assert_eq!(voter.vote(at(1), &ask(1, 2), TERM), None);
        assert_eq!(voter.vote(at(1), &ask(1, 1), TERM), None);
    }

    #[test]
    fn a_request_that_arrives_after_its_release_gets_no_vote() {
        let mut voter = Voter::default();
        assert!(!voter.release(at(0), VoterIx(1), GateId(1), 5, None));
        assert_eq!(voter.vote(at(1), &ask(1, 5), TERM), None);
        assert!(voter.vote(at(1), &ask(2, 1), TERM).unwrap().is_ok());
    }

    #[test]
    fn a_release_covers_only_rounds_up_to_its_own() {
        let mut voter = Voter::default();
        assert!(voter.vote(at(0), &ask(1, 8), TERM).unwrap().is_ok());
        assert!(!voter.release(at(1), VoterIx(1), GateId(1), 7, None));
        assert!(!voter.release(at(1), VoterIx(1), GateId(2), 9, None), "another gate");
        assert!(voter.release(at(1), VoterIx(1), GateId(1), 8, Some(VoterIx(3))));
        let kept = Denial::Reserved { to: VoterIx(3) };
        assert_eq!(voter.vote(at(2), &ask(2, 1), TERM), Some(Err(kept)));
        assert!(voter.vote(at(2), &ask(3, 1), TERM).unwrap().is_ok());
    }

    fn strict(possible_holders: Voters) -> Voter {
        Voter::default().strict(possible_holders, GateId(1000))
    }

    fn unresolved(node: u8) -> Result<Grant, Denial> {
        Err(Denial::Unresolved { node: VoterIx(node) })
    }

    #[test]
    fn a_strict_vote_is_unresolved_after_its_term() {
        let mut voter = strict(Voters::NONE);
        assert!(voter.vote(at(0), &ask(1, 1), TERM).unwrap().is_ok());
        assert_eq!(voter.unresolved(at(239)), None);
        assert_eq!(voter.vote(at(240), &ask(2, 1), TERM), Some(unresolved(1)));
        assert!(voter.vote(at(241), &ask(1, 2), TERM).unwrap().is_ok(), "the gate itself renews");
        assert_eq!(voter.vote(at(500), &ask(2, 2), TERM), Some(unresolved(1)));
        assert!(voter.release(at(501), VoterIx(1), GateId(1), 2, None));
        assert!(voter.vote(at(502), &ask(2, 3), TERM).unwrap().is_ok());
    }

    #[test]
    fn fencing_resolves_the_vote_of_that_gate_only() {
        let mut voter = strict(Voters::NONE);
        assert!(voter.vote(at(0), &ask(1, 1), TERM).unwrap().is_ok());
        assert!(!voter.node_fenced(at(300), VoterIx(1), GateId(9)), "another gate of that host");
        assert!(!voter.node_fenced(at(300), VoterIx(2), GateId(1)), "another host");
        assert_eq!(voter.vote(at(300), &ask(2, 1), TERM), Some(unresolved(1)));
        assert!(voter.node_fenced(at(300), VoterIx(1), GateId(1)));
        assert_eq!(voter.vote(at(300), &ask(1, 2), TERM), None, "sent before it was powered off");
        assert!(voter.vote(at(301), &ask(2, 2), TERM).unwrap().is_ok());
    }

    #[test]
    fn fencing_does_not_end_a_vote_before_its_term() {
        let mut voter = strict(Voters::NONE);
        assert!(voter.vote(at(0), &ask(1, 1), TERM).unwrap().is_ok());
        assert!(voter.node_fenced(at(50), VoterIx(1), GateId(1)));
        assert!(!voter.node_fenced(at(51), VoterIx(1), GateId(1)), "no change");
        assert!(matches!(voter.vote(at(239), &ask(2, 1), TERM), Some(Err(Denial::Held { .. }))));
        assert_eq!(voter.vote(at(239), &ask(1, 2), TERM), None, "no renewal either");
        assert_eq!(voter.unresolved(at(240)), None);
        assert!(voter.vote(at(240), &ask(2, 2), TERM).unwrap().is_ok());
    }

    #[test]
    fn a_reboot_resolves_a_vote_only_after_its_term() {
        let mut voter = strict(Voters::NONE);
        assert!(voter.vote(at(0), &ask(1, 1), TERM).unwrap().is_ok());
        assert!(
            !voter.host_restarted(at(239), VoterIx(1), GateId(8)),
            "it may be another machine with that name"
        );
        assert!(!voter.host_restarted(at(240), VoterIx(1), GateId(1)));
        assert!(voter.host_restarted(at(240), VoterIx(1), GateId(8)));
        assert!(voter.vote(at(241), &ask(2, 1), TERM).unwrap().is_ok());
    }

    #[test]
    fn a_forgotten_vote_is_resolved_by_a_report_or_by_fencing() {
        let both = Voters::NONE.with(VoterIx(1)).with(VoterIx(2));
        let mut voter = strict(both);
        assert_eq!(voter.vote(at(0), &ask(1, 1), TERM), Some(unresolved(2)), "not about itself");
        assert!(voter.node_reported(VoterIx(1), None));
        assert!(!voter.node_reported(VoterIx(1), None), "no change");
        assert!(voter.vote(at(1), &ask(2, 1), TERM).unwrap().is_ok());

        let mut voter = strict(both);
        assert!(voter.node_reported(VoterIx(1), Some((GateId(1), at(240)))));
        assert!(
            !voter.node_reported(VoterIx(2), Some((GateId(2), at(240)))),
            "two nodes cannot hold"
        );
        assert!(voter.node_fenced(at(100), VoterIx(2), GateId(1000)));
        assert_eq!(voter.vote(at(240), &ask(2, 1), TERM), Some(unresolved(1)));
    }

    #[test]
    fn an_epoch_has_one_holder() {
        let mut voter = Voter::default();
        assert!(voter.vote(at(0), &ask(5, 1), TERM).unwrap().is_ok());
        assert!(voter.release(at(1), VoterIx(5), GateId(5), 1, None));
        let low = VoteRequest { epoch: 5, ..ask(6, 1) };
        assert_eq!(voter.vote(at(2), &low, TERM), Some(Err(Denial::Epoch { highest: 5 })));
        assert!(voter.vote(at(2), &ask(6, 2), TERM).unwrap().is_ok());
    }

    #[test]
    fn an_implausible_epoch_gets_no_vote() {
        let mut voter = Voter::default();
        let wrong = VoteRequest { epoch: u64::MAX, ..ask(1, 1) };
        assert_eq!(voter.vote(at(0), &wrong, TERM), Some(Err(Denial::Epoch { highest: 0 })));
        assert!(voter.vote(at(1), &ask(2, 1), TERM).unwrap().is_ok());
    }
}
