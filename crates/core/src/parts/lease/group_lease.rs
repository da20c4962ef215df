//! One group's lease state: this node's vote for its addresses, its state as a candidate, and when
//! to request votes. This file decides only the order and the time of requests. Safety rests on
//! `voter` and `holder`.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use vipd_data::event::Action;
use vipd_data::status::rank::Rank;
use vipd_data::status::reason::LossReason;
use vipd_data::votes::list::AddressList;
use vipd_data::votes::stored::Grant;
use vipd_formats::config;
use vipd_formats::types::{GroupId, Instant, VoterIx, Voters};
use vipd_formats::wire::peer::{Denial, Report};

use crate::parts::health::handover::{Pending, Restraints, YieldReason};
use crate::parts::health::takeover::{Takeover, TakeoverPolicy};
use crate::parts::lease::votes::holder::Holder;
use crate::parts::lease::votes::record::Quorum;
use crate::parts::lease::votes::voter::{self, RESERVATION, Voter};

use super::handover::Handovers;
use super::lapse::LastHolder;
use super::peers::NotCompared;

/// Each better candidate delays this node's request by this much.
pub(super) const CANDIDATE_STEP: Duration = Duration::from_millis(10);
/// Votes end at slightly different moments. A retry waits this much longer, to cover different
/// delays of datagrams to the voters.
const SLACK: Duration = Duration::from_micros(500);
/// How soon a successor retries while the release of the previous holder is still on its way to
/// some voters.
const SUCCESSOR_RETRY: Duration = Duration::from_millis(2);
/// A successor waits at least so long for its votes, however short the lease is.
const SHORTEST_PATIENCE: Duration = Duration::from_millis(5);
/// After a refusal that names no time, a candidate waits at most so long, however long the lease is.
pub(super) const LONGEST_RETRY: Duration = Duration::from_millis(250);

/// This node's state for a group, as the lease needs it.
#[allow(clippy::struct_excessive_bools, reason = "the flags are independent of each other")]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Candidate {
    /// Whether this node is a backup that is ready to take the group.
    pub able: bool,
    /// Whether this node holds the group and wants to keep it.
    pub keeps: bool,
    /// The role of this node while VRRP still elects the holder, because the lease has not begun.
    pub plain: Option<PlainRole>,
    /// Whether the gate is unreliable. Then the lease is not renewed, so that it ends, and its
    /// votes are not released, as the gate may still be open.
    pub frozen: bool,
    /// This node's rank for the group.
    pub rank: Rank,
    /// When a better node takes the group from a live holder.
    pub takeover: TakeoverPolicy,
    /// Whether this node has recently confirmed that its health is better than the holder's.
    pub is_confirmed: bool,
    /// How long the address did not answer when this node took over, as measured here.
    pub gap: Option<Duration>,
    /// Whether this node failed to remove an address or to stop the proxy.
    pub stuck: bool,
}

impl Candidate {
    /// The state of a voter that can never hold the group.
    pub const NONE: Self = Self {
        able: false,
        keeps: false,
        plain: None,
        frozen: false,
        rank: Rank::NONE,
        takeover: TakeoverPolicy { stickiness: 0, preempt_after: None },
        is_confirmed: false,
        gap: None,
        stuck: false,
    };
}

/// The role of a node in a group that changes from plain VRRP to a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum PlainRole {
    /// It serves without votes. Each advert opens its gate for this time.
    Holder(Duration),
    /// Another router serves.
    Backup,
}

/// What the group must do now.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Verdict {
    /// The gate is open: add the addresses.
    Won,
    /// The gate is closed: remove the addresses.
    Lost(LossReason),
    /// Remove the addresses, so that another node can take over.
    Yield {
        /// The next holder.
        to: VoterIx,
        /// The reason.
        why: YieldReason,
    },
}

/// A held group that got more addresses. This node serves the granted ones until it has the votes
/// for all.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Growth {
    /// The addresses that this node may serve meanwhile.
    pub(super) covered: AddressList,
    /// The request for all addresses.
    pub(super) holder: Holder,
    /// No request for all addresses is sent before then.
    pub(super) ask_at: Instant,
}

/// The lease state of one group.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct GroupLease {
    /// The group whose gate this lease opens; `None` for the right to fence a node.
    pub(super) group_id: Option<GroupId>,
    /// The addresses that the file gives the group.
    pub(super) list: AddressList,
    /// This node's vote for `list`.
    pub(super) voter: Voter,
    /// This node's lease for the [active list](GroupLease::active_list).
    pub(super) holder: Holder,
    pub(super) growth: Option<Growth>,
    pub(super) candidate: Candidate,
    /// Whether the group has reported its state since the start.
    pub(super) candidate_known: bool,
    /// The epoch that this node holds or requests.
    pub(super) epoch: u64,
    /// The highest epoch heard of. The next request uses a higher one; a request that is under way
    /// keeps its epoch.
    pub(super) highest_epoch: u64,
    /// Set when a voter reports a higher epoch to a holder: from this round on, the holder requests
    /// this epoch, and adopts it once it is granted.
    pub(super) raised_epoch: Option<(u64, u64)>,
    /// Whether the lease was won and the group was not told yet.
    pub(super) won: bool,
    pub(super) successor: Option<(VoterIx, YieldReason)>,
    pub(super) handovers: Handovers,
    pub(super) pending: Pending,
    pub(super) restraints: Restraints,
    /// A holder renews out of turn, until a request that it has sent since then is granted.
    pub(super) urgent_since: NotCompared<Option<Instant>>,
    /// When this holder last heard that a voter is for another node.
    pub(super) doubted_at: NotCompared<Instant>,
    /// The vote of this voter that another node had before this node took it, and did not release.
    pub(super) replaced: NotCompared<Option<Grant>>,
    /// When the next renewal is due, while this node holds the group.
    pub(super) renewal_due: NotCompared<Option<Instant>>,
    /// When the last request was sent that got a majority.
    pub(super) granted_request: NotCompared<Instant>,
    /// How long the last granted request took to get its majority.
    pub(super) answer_time: NotCompared<Duration>,
    pub(super) last_holder: NotCompared<Option<LastHolder>>,
    /// The last holder at the moment when this node won the group, or lost it by a lapse.
    pub(super) lapsed: NotCompared<Option<LastHolder>>,
    /// Why this node's lease has ended, until the group is told.
    pub(super) loss: NotCompared<Option<LossReason>>,
    pub(super) reported: Option<Report>,
    /// Whether the last report is sent once more with the next request or answer.
    pub(super) repeat_report: bool,
    /// A drill ends then at the latest. Until it ends, this node does not request the group.
    pub(super) drill_until: Option<Instant>,
    /// This voter grants no votes for the group before then, as it may have forgotten one.
    pub(super) quiet_until: Instant,
    able_since: Option<Instant>,
    takeover: Takeover,
    retry_at: Instant,
    /// When a request was last refused, and how long that answer took.
    refused: NotCompared<(Instant, Duration)>,
    requested_at: Instant,
    /// When a refused vote becomes free, if that is soon.
    repeat_at: Option<Instant>,
    /// Until then the voters reserve their votes for this node.
    successor_until: Option<Instant>,
    /// The voters that refused the last request, and how long each of them said to wait.
    denials: Vec<(VoterIx, Duration)>,
}

impl GroupLease {
    pub(super) fn new(list: AddressList, voter: Voter) -> Self {
        Self {
            group_id: None,
            list,
            holder: Holder::default(),
            growth: None,
            epoch: voter.epoch().0,
            highest_epoch: 0,
            raised_epoch: None,
            voter,
            candidate: Candidate::NONE,
            candidate_known: false,
            won: false,
            replaced: NotCompared(None),
            successor: None,
            handovers: Handovers::default(),
            pending: Pending::default(),
            restraints: Restraints::default(),
            urgent_since: NotCompared(None),
            doubted_at: NotCompared(Instant::BOOT),
            renewal_due: NotCompared(None),
            granted_request: NotCompared::default(),
            answer_time: NotCompared::default(),
            last_holder: NotCompared(None),
            lapsed: NotCompared(None),
            loss: NotCompared(None),
            reported: None,
            repeat_report: false,
            drill_until: None,
            quiet_until: Instant::BOOT,
            able_since: None,
            takeover: Takeover::default(),
            retry_at: Instant::BOOT,
            refused: NotCompared::default(),
            requested_at: Instant::BOOT,
            repeat_at: None,
            successor_until: None,
            denials: Vec::new(),
        }
    }

    /// Opens the kernel's gate of the group until a time, or closes it.
    pub(super) fn set_gate(&self, until: Option<Instant>, out: &mut Vec<Action>) {
        // A request that fails does not end what the node serves without votes.
        if until.is_some() || self.plain_term().is_none() {
            out.extend(self.group_id.map(|group| Action::Gate { group, until }));
        }
    }

    /// For how long this node may serve, if it is the holder by plain VRRP.
    pub(super) fn plain_term(&self) -> Option<Duration> {
        match self.candidate.plain? {
            PlainRole::Holder(term) => Some(term),
            PlainRole::Backup => None,
        }
    }

    /// The voters have new numbers. What is about a removed voter is forgotten.
    pub(super) fn renumber(&mut self, places: &BTreeMap<VoterIx, VoterIx>) {
        let place = |voter: VoterIx| places.get(&voter).copied();
        self.handovers = Handovers::default();
        (self.last_holder.0, self.lapsed.0) = (None, None);
        self.successor = self.successor.and_then(|(to, why)| Some((place(to)?, why)));
        self.pending.renumber(place);
        let replaced = self.replaced.0;
        self.replaced.0 = replaced.and_then(|vote| Some(Grant { to: place(vote.to)?, ..vote }));
    }

    /// The addresses that this node requests, and may serve while it holds the group.
    pub(crate) fn active_list(&self) -> &AddressList {
        self.growth.as_ref().map_or(&self.list, |growth| &growth.covered)
    }

    /// The voters that granted this node's last request.
    pub fn votes(&self) -> Voters {
        self.holder.votes()
    }

    /// This node's vote for the group.
    pub fn voter(&self) -> &Voter {
        &self.voter
    }

    /// How long the address did not answer when this node took over, as measured here.
    pub(crate) fn gap(&self) -> Option<Duration> {
        self.candidate.gap
    }

    /// The epoch that this node holds or requests.
    pub(crate) fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Another voter reported an epoch. An implausible one is ignored: it is an error or an attack,
    /// and no voter would grant the next one.
    pub(super) fn record_epoch(&mut self, received: u64) {
        let known = self.highest_epoch.max(self.epoch).max(self.voter.epoch().0);
        if voter::is_plausible(known, received) {
            self.highest_epoch = self.highest_epoch.max(received);
        }
    }

    pub(super) fn set_candidate(&mut self, now: Instant, candidate: Candidate) {
        match (candidate.able, self.able_since) {
            (true, None) => self.able_since = Some(now),
            (false, Some(_)) => self.able_since = None,
            (true, Some(_)) | (false, None) => {}
        }
        self.candidate = candidate;
        self.candidate_known = true;
    }

    /// Whether this node holds the group and wants to keep it.
    pub(super) fn is_held(&self, now: Instant) -> bool {
        self.candidate.keeps && !self.candidate.frozen && self.holder.held_until(now).is_some()
    }

    /// Whether this node should request the lease.
    pub(super) fn is_candidate(&self) -> bool {
        self.candidate.able && !self.candidate.keeps && !self.holder.is_open()
    }

    /// This node requests the lease at this time at the earliest.
    pub(super) fn delay_request(&mut self, until: Instant) {
        self.retry_at = self.retry_at.max(until);
    }

    /// When this node may send its first request. `last` is this voter's last vote for any address
    /// of the group.
    pub(super) fn earliest_request(
        &self,
        now: Instant,
        me: VoterIx,
        position: u32,
        last: Option<Grant>,
    ) -> Instant {
        let since = self.able_since.unwrap_or(now);
        // The reservation also counts if this node's earlier request arrived before the release,
        // and its vote was released.
        if self.is_successor(now) || self.voter.reserved(now).is_some_and(|(to, _)| to == me) {
            return since.max(self.retry_at);
        }
        let held = last.filter(|g| g.to != me).map(|g| g.until + SLACK);
        let reserved = self.voter.reserved(now).map(|(_, until)| until);
        let free = held.into_iter().chain(reserved).max().unwrap_or(Instant::BOOT);
        let turn = free.max(since).max(self.retry_at) + CANDIDATE_STEP * position;
        // Distant candidates each vote for themselves before the request of the better one arrives.
        let (refused_at, round_trip) = self.refused.0;
        turn.max(refused_at + 2 * round_trip * position)
    }

    /// When the current request is repeated, because refused votes have become free.
    pub(super) fn repeat_at(&self) -> Option<Instant> {
        self.repeat_at
    }

    /// The holder named this node as its successor.
    pub(super) fn set_successor(&mut self, now: Instant) {
        self.successor_until = Some(now + RESERVATION);
    }

    pub(super) fn is_successor(&self, now: Instant) -> bool {
        self.successor_until.is_some_and(|until| now < until)
    }

    /// A successor repeats a refused request soon: the refusal was sent before the release arrived.
    pub(super) fn repeat_if_successor(&mut self, now: Instant) {
        if self.is_successor(now) {
            self.repeat_at = Some(now + SUCCESSOR_RETRY);
        }
    }

    /// How long to wait for the votes of a request: twice the voters' round trip if that is long.
    pub(super) fn request_timeout(
        &self,
        now: Instant,
        terms: &config::Lease,
        round_trip: Duration,
    ) -> Duration {
        let usual = terms.quick_interval();
        let quick = (terms.renew / 4).min(usual).max(SHORTEST_PATIENCE);
        let patience = if self.is_successor(now) { quick } else { usual };
        patience.max((2 * round_trip).min(terms.term))
    }

    pub(super) fn request_sent(&mut self, now: Instant) {
        self.requested_at = now;
        self.repeat_at = None;
        self.denials.clear();
    }

    /// A voter refused the current request. Returns whether the request can no longer get a
    /// majority of the `possible` votes.
    pub(super) fn handle_denial(
        &mut self,
        now: Instant,
        soon: Duration,
        (from, why): (VoterIx, Denial),
        possible: Voters,
        quorum: Quorum,
    ) -> bool {
        if self.denials.iter().any(|(voter, _)| *voter == from) {
            return false;
        }
        let left = match why {
            Denial::Held { left, .. } | Denial::Quiet { left } => left,
            Denial::Epoch { highest } => {
                // The known epoch may be the requested one, if that voter granted it to another
                // node.
                self.record_epoch(highest.saturating_add(1));
                Duration::ZERO
            }
            // This answer shows that the way back works again.
            Denial::OneWay => CANDIDATE_STEP,
            Denial::Unsettled | Denial::Config | Denial::Unresolved { .. } => LONGEST_RETRY,
            Denial::Reserved { .. } => RESERVATION,
        };
        self.denials.push((from, left));
        if left < soon {
            let at = now + left + SLACK;
            self.repeat_at = Some(self.repeat_at.map_or(at, |was| was.min(at)));
        }
        let denied = self.denials.iter().map(|(voter, _)| *voter);
        !quorum.has(denied.fold(possible, Voters::without))
    }

    /// Schedules the next request after a failed one, for when enough further votes may be free.
    pub(super) fn schedule_retry(&mut self, now: Instant, terms: &config::Lease, majority: usize) {
        if !self.denials.is_empty() {
            self.refused.0 = (now, now.since(self.requested_at));
        }
        let voters = self.holder.votes().count();
        let mut left: Vec<_> = self.denials.iter().map(|(_, left)| *left).collect();
        left.sort_unstable();
        let needed = majority.saturating_sub(voters).max(1);
        let wait = left.get(needed - 1).copied().unwrap_or(terms.quick_interval()).min(terms.vote);
        self.retry_at = now + if self.is_successor(now) { SUCCESSOR_RETRY } else { wait + SLACK };
        self.denials.clear();
    }

    /// A node released votes, so they may be free earlier than the refusals said. The short delay
    /// after the last request keeps candidates that cannot win from triggering each other
    /// endlessly.
    pub(super) fn votes_freed(&mut self, now: Instant) {
        self.retry_at = self.retry_at.min(now.max(self.requested_at + CANDIDATE_STEP));
    }

    /// This node's own vote, which was refused to the current request, may be free now.
    pub(super) fn own_vote_freed(&mut self, now: Instant) {
        if self.holder.is_requesting() && !self.holder.is_open() {
            self.repeat_at = Some(now);
        }
    }

    /// How many live candidates have a better rank than this node; `others` are the candidates with
    /// their ranks.
    pub(super) fn candidates_before(
        (me, rank): (VoterIx, Rank),
        others: impl Iterator<Item = (VoterIx, Rank)>,
        last: Option<Grant>,
    ) -> u32 {
        let own = (rank, Reverse(me));
        let before = |(voter, rank): &(VoterIx, Rank)| {
            // A node that let its lease end does not delay the others.
            last.is_none_or(|g| g.to != *voter) && (*rank, Reverse(*voter)) > own
        };
        u32::try_from(others.filter(before).count()).unwrap_or(u32::MAX)
    }

    /// Whether this node would take the group from the current holder. Better health counts even if
    /// preemption is off.
    pub(super) fn wants(&mut self, now: Instant, holder: Option<Rank>) -> bool {
        let Candidate { rank, takeover: policy, is_confirmed, able, keeps, .. } = self.candidate;
        let Some(holder) = holder.filter(|_| able && !keeps) else {
            self.takeover.reset();
            return false;
        };
        self.takeover.decide(now, policy, (rank, holder), is_confirmed).is_some()
    }

    /// When [`GroupLease::wants`] becomes true without a message.
    pub(super) fn wants_at(&self) -> Option<Instant> {
        self.takeover.preempts_at(self.candidate.takeover)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_goes_to_the_same_host_after_a_change_of_the_voters() {
        let mut lease = GroupLease::new(AddressList::new(false, []), Voter::default());
        lease.successor = Some((VoterIx(2), YieldReason::Ordered));
        lease.pending.order(Instant::BOOT, VoterIx(1));
        lease.renumber(&BTreeMap::from([(VoterIx(2), VoterIx(0))]));
        assert_eq!(lease.successor, Some((VoterIx(0), YieldReason::Ordered)));
        assert!(!lease.pending.awaits_answer(), "that host does not vote any more");
    }
}
