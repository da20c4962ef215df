//! Decides which node may hold a group: the one that a majority of the voters grants the lease.
//! The rules for one vote, one holder and the record are in [`votes`].
//!
//! | file | contents |
//! |---|---|
//! | `group_lease` | one group: when this node requests votes (does not affect safety) |
//! | `candidate` | requesting votes, counting them, releasing them |
//! | `lapse` | a lease that ends without a release: who asks first, and what the holder keeps |
//! | `restart` | the longer term for a planned restart of a daemon |
//! | `handover` | to which node a holder gives a group |
//! | `anti_affinity` | groups that are kept apart |
//! | `lists` | the lists of addresses that votes are for, also those of other hosts |
//! | `address_change` | changed addresses of a group that is held |
//! | `membership` | when a change of the voters or the term is proposed, and what it changes here |
//! | `voter_choice` | which hosts should vote |
//! | `confirmation` | service without a majority, when all other hosts are off |
//! | `boot` | what a host must hear after its boot before it votes and serves |
//! | `messages` | handling of each message |
//! | `reports` | the state that voters report to each other |
//! | `peers` | the other voters: reachability, configuration, clock |
//! | `unresolved` | strict votes: grants that may still be in use, and proofs that they are not |
//! | `lending` | the vote of a stopped voter, used by another node |
//! | `drill` | a holder that falls silent on an operator's order |
//! | `deadlines` | when the lease must act without a message |
//! | `setup` | the input of a new lease |
//!
//! `docs/internals/safety.md` proves that no two gates are open at once. The proof rests on these rules; for
//! each of them a mutant exists that the tests must catch:
//!
//! 1. A holder's term starts before it sends its request. A vote's term starts after the voter
//!    received the request, and is longer by more than clocks and queues can differ.
//! 2. A voter grants a vote to another gate only after the vote has ended or was released.
//! 3. A gate releases its votes only when it is closed and its earlier rounds are void.
//! 4. A voter that may have forgotten a vote grants none for as long as that vote could last.
//! 5. A vote is for a list of addresses. While one gate has it, no other gate gets a vote for a
//!    list that shares an address with it.
//! 6. A vote counts only under the record for which it was requested. See `votes::record`.

mod address_change;
mod anti_affinity;
mod boot;
mod candidate;
mod confirmation;
mod deadlines;
mod drill;
mod group_lease;
mod handover;
mod lapse;
mod lending;
mod lists;
mod membership;
mod messages;
mod peers;
mod power_cut;
mod reports;
mod restart;
mod setup;
mod unresolved;
mod voter_choice;
pub mod votes;
mod waking;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use vipd_data::event::Action;
use vipd_data::status::rank::Rank;
use vipd_data::status::reason::LossReason;
use vipd_data::votes::list::AddressList;
use vipd_data::votes::stored::StoredVote;
use vipd_formats::config;
use vipd_formats::types::{
    Digest, FilePlace, GateId, Incarnation, Instant, ListId, NameId, Priority, VoterIx, Voters,
};
use vipd_formats::wire::peer::record::{LeaseTimes, Record};
use vipd_formats::wire::peer::{Denial, Entry, Head, Payload};

use crate::parts::lease::votes::record::{Agreement, Quorum};
use crate::parts::lease::votes::renewals::Renewals;
use crate::parts::lease::votes::voter::{VoteRequest, Voter};

use group_lease::{CANDIDATE_STEP, Growth};
use lending::Lending;
use lists::AddressLists;
use peers::NotCompared;
use unresolved::Proofs;

pub use group_lease::{Candidate, GroupLease, PlainRole, Verdict};
pub use lapse::{LONGEST_ISOLATION, LONGEST_SUSPENSION, PROBATION, Suspension};
pub(crate) use lending::Borrower;
pub use membership::Transition;
pub use peers::Peer;
pub(crate) use reports::ChangedGroups;
pub use setup::{LeaseKey, Setup};

/// The lease state of one voter, for all groups.
#[allow(clippy::struct_excessive_bools, reason = "facts that are independent of each other")]
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Lease {
    me: VoterIx,
    terms: config::Lease,
    gate: Option<GateId>,
    agreement: Agreement,
    /// Identifies the record in force.
    digest: Digest,
    /// When it came into force on this node.
    digest_since: NotCompared<Instant>,
    /// The record in force, to compare it with the next one.
    last_record: Option<Record>,
    /// The votes that a decision needs under this record.
    quorum: Quorum,
    /// The name of each voter of the file.
    names: Vec<NameId>,
    /// The times that the file gives the lease.
    file_times: LeaseTimes,
    /// Identifies the voters and times of the file.
    file_voters: Digest,
    /// When the current file came into force on this node.
    file_since: NotCompared<Instant>,
    /// This voter grants nothing before then, because it may have forgotten votes.
    quiet_until: Instant,
    /// Then all votes have ended that this voter granted under earlier records.
    ready_at: Instant,
    proposing: membership::Proposing,
    /// How long a silent host keeps its vote; `None` if votes are neither lost nor lent.
    voter_timeout: Option<Duration>,
    is_stopping: bool,
    /// After longer terms for the restart of another voter: from then on, they are normal again.
    normal_terms_from: Option<Instant>,
    confirmations: confirmation::Confirmations,
    boot: boot::Boot,
    /// After how long this host's watchdog resets it; `None` while it is not armed.
    watchdog: Option<Duration>,
    peers: Vec<Peer>,
    group_leases: BTreeMap<LeaseKey, GroupLease>,
    /// When this node next reports its state to every voter.
    heartbeat_at: Instant,
    /// When it last did that together with a vote.
    hastened_at: NotCompared<Option<Instant>>,
    /// When it next reports to the voters that are silent; see [`waking`].
    call_at: NotCompared<Option<Instant>>,
    nodes: usize,
    lists: AddressLists,
    /// Until then a gate may be open by votes for addresses that a group had before a change.
    old_lists_until: Instant,
    /// Whether a group may serve more addresses than when this was last asked.
    addresses_added: bool,
    run: Incarnation,
    /// Voters heard since the start of this run.
    heard_since_start: Voters,
    proofs: Proofs,
    /// The nodes that an agent of this host is switching off.
    cutting: Voters,
    lending: Lending,
    /// Whether the votes on disk are complete. After a loss of state nothing is written until the
    /// first new vote, then all votes.
    votes_stored: bool,
    /// A hash of each part of the file and one of the whole file, to show people which parts differ
    /// between hosts.
    config_hashes: NotCompared<(Vec<(u32, u64)>, u64)>,
    /// The priorities that the file gives the nodes, by group.
    priorities: NotCompared<BTreeMap<LeaseKey, Vec<Priority>>>,
    /// For each group, the groups that it is kept apart from.
    anti_affinity: NotCompared<BTreeMap<FilePlace, Vec<FilePlace>>>,
    /// For each group, the groups that it is kept together with.
    affinity: NotCompared<BTreeMap<FilePlace, Vec<FilePlace>>>,
    /// How often this run has forgotten its proofs. Part of [`run_id`](Self::run_id), so that an
    /// earlier proof does not count after that.
    switch_count: u64,
    renewals: NotCompared<Renewals>,
    reunion: NotCompared<lapse::Reunion>,
}

impl Lease {
    /// A voter without restored votes.
    pub fn new(now: Instant, setup: &Setup) -> Self {
        let name = setup.names.get(setup.me.index()).copied().unwrap_or_default();
        let run = (run_number(setup.run), now.nanos());
        let agreement = Agreement::new(name, run, setup.record.clone());
        let terms = agreement.record().map_or(setup.terms, |record| record.times.into());
        let longest = agreement.record().map_or(Duration::ZERO, |record| record.longest_before);
        let quiet = longest.max(terms.quiet).max(setup.terms.quiet);
        let mut lease = Self {
            me: setup.me,
            terms,
            gate: setup.gate,
            digest: agreement.digest(),
            digest_since: NotCompared(now),
            quorum: agreement.record().map_or(Quorum::NEVER, |record| record.quorum(&setup.names)),
            last_record: agreement.record().cloned(),
            agreement,
            names: setup.names.clone(),
            file_times: setup.terms.into(),
            file_voters: setup.digest,
            file_since: NotCompared(now),
            quiet_until: if setup.remembers { now } else { now + quiet },
            ready_at: now,
            proposing: membership::Proposing::default(),
            voter_timeout: setup.voter_timeout,
            is_stopping: false,
            normal_terms_from: None,
            confirmations: confirmation::Confirmations::default(),
            boot: boot::Boot::default(),
            watchdog: None,
            peers: vec![Peer::default(); setup.names.len()],
            group_leases: BTreeMap::new(),
            heartbeat_at: now,
            hastened_at: NotCompared(None),
            call_at: NotCompared(None),
            nodes: setup.nodes,
            lists: AddressLists::default(),
            old_lists_until: Instant::BOOT,
            addresses_added: false,
            run: setup.run,
            heard_since_start: Voters::NONE.with(setup.me),
            proofs: Proofs::default(),
            cutting: Voters::NONE,
            lending: Lending::default(),
            votes_stored: setup.remembers,
            config_hashes: NotCompared::default(),
            priorities: NotCompared(setup.priorities.clone()),
            anti_affinity: NotCompared::default(),
            affinity: NotCompared::default(),
            switch_count: 0,
            renewals: NotCompared::default(),
            reunion: NotCompared::default(),
        };
        let possible_holders = if setup.remembers { Voters::NONE } else { lease.other_nodes() };
        for (group, list) in &setup.lists {
            let voter = Voter::default();
            let voter = if list.is_strict() {
                voter.strict(possible_holders, lease.run_id())
            } else {
                voter
            };
            let mut group_lease = GroupLease::new(list.clone(), voter);
            group_lease.group_id = setup.group_id(*group);
            if let LeaseKey::Fence(_) = group {
                // These votes are not stored: wait until those of an earlier run have ended.
                group_lease.quiet_until = now + quiet;
            }
            lease.group_leases.insert(*group, group_lease);
        }
        lease.index_lists();
        lease
    }

    /// Restores a vote of an earlier run. If votes may be missing, every other node counts as a
    /// possible holder of a strict vote.
    pub fn restore_vote(&mut self, now: Instant, list: &AddressList, vote: StoredVote) {
        let mut voter = Voter::restored(vote.grant, vote.epoch);
        if list.is_strict() {
            let known = self.quiet_until(now).is_none();
            let possible_holders = if known { vote.possible_holders } else { self.other_nodes() };
            let grant = vote.grant.filter(|_| known);
            voter = Voter::restored(grant, vote.epoch).strict(possible_holders, self.run_id());
        }
        if let Some(group_lease) =
            self.key(list.id()).and_then(|group| self.group_leases.get_mut(&group))
        {
            group_lease.epoch = voter.epoch().0;
            group_lease.voter = voter;
        } else {
            self.store_voter(list.clone(), voter);
            self.index_lists();
        }
    }

    fn run_number(&self) -> u64 {
        run_number(self.run)
    }

    /// Identifies this run as the one that may have forgotten votes.
    fn run_id(&self) -> GateId {
        GateId(self.run.0.wrapping_add(u128::from(self.switch_count)))
    }

    /// Call this when all votes are restored, before any message is sent.
    pub fn start(&mut self, now: Instant, out: &mut Vec<Action>) {
        let votes = self.voters().filter_map(|(_, voter)| voter.last_grant());
        self.ready_at = votes.map(|grant| grant.until).fold(now, Instant::max);
        if self.votes_stored {
            let unresolved = self.votes().filter(|(_, vote)| vote.possible_holders != Voters::NONE);
            out.extend(unresolved.map(|(list, vote)| Action::SaveVote { list, vote }));
        }
    }

    // ---- state ----

    /// The head of every datagram: this voter's own state.
    pub fn head(&self, now: Instant) -> Head {
        // No record has digest 0.
        let active = if self.is_lent_elsewhere() { Digest(0) } else { self.digest };
        Head {
            active,
            next: self.file_voters,
            file: self.config_hashes.0.1,
            votes: self.is_voting(now),
            heard: self.heard(now),
            clock: now,
            gate: self.gate,
            watchdog: self.watchdog,
        }
    }

    /// The voters heard recently, including this one.
    pub(crate) fn heard(&self, now: Instant) -> Voters {
        peers::heard(&self.peers, self.me, now, self.silence_limit())
    }

    /// The lease state of a group.
    pub(crate) fn group_lease(&self, group: impl Into<LeaseKey>) -> Option<&GroupLease> {
        let group = group.into();
        self.group_leases.get(&group)
    }

    /// Each voter, by its number; the entry of this voter is unused.
    pub(crate) fn peers(&self) -> &[Peer] {
        &self.peers
    }

    /// This voter's number.
    pub(crate) fn me(&self) -> VoterIx {
        self.me
    }

    /// Identifies a voter of the file by its name.
    pub(crate) fn name_of(&self, voter: VoterIx) -> NameId {
        self.names.get(voter.index()).copied().unwrap_or_default()
    }

    /// The gate that this node's leases are bound to; `None` for a witness.
    pub(crate) fn gate(&self) -> Option<GateId> {
        self.gate
    }

    /// This node has a gate from now on, which is closed. Without one it could only vote.
    pub(crate) fn set_gate(&mut self, now: Instant, gate: GateId) {
        self.gate = Some(gate);
        self.heartbeat_at = now;
    }

    /// Whether another voter was heard recently.
    pub(crate) fn is_alive(&self, now: Instant, voter: VoterIx) -> bool {
        self.peers.get(voter.index()).is_some_and(|e| e.is_alive(now, self.silence_limit()))
    }

    /// Whether neither this voter nor any voter that it hears has heard `voter` recently.
    pub(crate) fn is_gone(&self, now: Instant, voter: VoterIx) -> bool {
        let hears = |by: VoterIx| {
            let head = self.peers[by.index()].head();
            self.is_alive(now, by) && head.is_some_and(|head| head.heard.has(voter))
        };
        !self.is_alive(now, voter) && !self.other_voters().any(|by| by != voter && hears(by))
    }

    /// Whether another node had no lease when it was last heard. With one, it would hear itself.
    pub(crate) fn lacks_lease(&self, node: VoterIx) -> bool {
        let head = self.peers.get(node.index()).and_then(Peer::head);
        head.is_some_and(|head| head.heard == Voters::NONE && head.gate.is_none())
    }

    /// When another voter was last heard.
    pub(crate) fn heard_at(&self, voter: VoterIx) -> Option<Instant> {
        self.peers.get(voter.index())?.heard()
    }

    /// The other voters that were not heard recently.
    pub(crate) fn silent_voters(&self, now: Instant) -> impl Iterator<Item = VoterIx> + '_ {
        self.other_voters().filter(move |v| !self.is_alive(now, *v))
    }

    /// The holder whose lease ended without a release before this node took the group, and when its
    /// gate closed, if only vipd had ended there. Returned once.
    pub(crate) fn take_replaced_holder(
        &mut self,
        group: impl Into<LeaseKey>,
    ) -> Option<(VoterIx, Instant)> {
        let group = group.into();
        let vote = self.group_leases.get_mut(&group)?.replaced.0.take()?;
        Some((vote.to, self.gate_closes(vote)))
    }

    /// The number of votes that make a majority.
    pub(crate) fn majority(&self) -> usize {
        if self.is_settled() { self.quorum.majority() } else { self.peers.len() / 2 + 1 }
    }

    /// The number of hosts that vote; during a change, the old and the new ones.
    pub(crate) fn voter_count(&self) -> usize {
        let count = |record: &Record| {
            let names = record.voters.union(&record.next).map(|voter| voter.name);
            names.collect::<BTreeSet<_>>().len()
        };
        self.agreement.record().map_or(self.peers.len(), count)
    }

    /// Whether this node reaches a majority of the voters, including itself and borrowed votes.
    pub(crate) fn reaches_majority(&self, now: Instant) -> bool {
        self.quorum.has(self.heard(now).union(self.borrowed()))
    }

    /// Whether the record gives this host a vote.
    pub(crate) fn has_vote(&self, host: VoterIx) -> bool {
        self.quorum.voters().has(host)
    }

    /// Whether these voters are a majority.
    pub(crate) fn is_majority(&self, voters: Voters) -> bool {
        self.quorum.has(voters)
    }

    /// The times in force.
    pub(crate) fn terms(&self) -> &config::Lease {
        &self.terms
    }

    /// Identifies the record in force.
    pub fn digest(&self) -> Digest {
        self.digest
    }

    /// When the record in force came into force on this node.
    pub(crate) fn digest_since(&self) -> Instant {
        self.digest_since.0
    }

    /// When the current file came into force on this node.
    pub(crate) fn file_since(&self) -> Instant {
        self.file_since.0
    }

    /// Whether the voters have agreed on a first record. Nobody votes before that.
    pub(crate) fn is_settled(&self) -> bool {
        self.agreement.record().is_some()
    }

    /// Until when this voter grants nothing; `None` if it may grant now.
    pub(crate) fn quiet_until(&self, now: Instant) -> Option<Instant> {
        Some(self.quiet_until).filter(|until| now < *until)
    }

    /// Until when this node may serve the group.
    pub fn held_until(&self, now: Instant, group: impl Into<LeaseKey>) -> Option<Instant> {
        let group = group.into();
        self.group_leases.get(&group)?.holder.held_until(now)
    }

    /// The other node that reports that it serves the group, and its rank.
    pub(crate) fn holder(
        &self,
        now: Instant,
        group: impl Into<LeaseKey>,
    ) -> Option<(VoterIx, Rank)> {
        let group = group.into();
        let (voter, effective) = self.reported_holder(now, group)?;
        Some((voter, self.rank(now, group, voter, effective)))
    }

    /// The other node that reports that it serves the group, and its priority.
    fn reported_holder(&self, now: Instant, group: LeaseKey) -> Option<(VoterIx, Priority)> {
        self.other_voters().find_map(|voter| {
            let report = self.peers[voter.index()].report_on(now, group, self.silence_limit())?;
            let holds = report.holds > Duration::ZERO;
            Some((voter, report.priority?)).filter(|_| holds)
        })
    }

    /// The other nodes that can hold the group, with their rank and whether they want it.
    pub(crate) fn candidates(
        &self,
        now: Instant,
        group: impl Into<LeaseKey>,
    ) -> impl Iterator<Item = (VoterIx, Rank, bool)> {
        let group = group.into();
        self.other_voters().filter_map(move |voter| {
            let report = self.peers[voter.index()].report_on(now, group, self.silence_limit())?;
            Some((voter, self.rank(now, group, voter, report.priority?), report.wants))
        })
    }

    /// The rank of a node that reports the priority `effective`.
    fn rank(&self, now: Instant, group: LeaseKey, voter: VoterIx, effective: Priority) -> Rank {
        let configured = self.priorities.0.get(&group).and_then(|all| all.get(voter.index()));
        let heard = Rank::reported(configured.copied().unwrap_or(effective), effective);
        heard.with_conflicts(self.conflicts(now, group, voter))
    }

    /// How long a voter may be silent before it counts as unreachable.
    pub(crate) fn silence_limit(&self) -> Duration {
        self.terms.silence_limit()
    }

    /// How late the renewals of this node have come.
    pub(crate) fn renewals(&self) -> &Renewals {
        &self.renewals.0
    }

    /// How long a majority of the voters takes to answer; zero if the answers are prompt.
    fn round_trip(&self, now: Instant) -> Duration {
        let heard = || self.peers.iter().filter(|e| e.is_alive(now, self.silence_limit()));
        let enough = |took: &Duration| {
            let prompt = self.other_voters().filter(|voter| {
                let peer = &self.peers[voter.index()];
                peer.is_alive(now, self.silence_limit()) && peer.round_trip() <= *took
            });
            self.quorum.has(prompt.fold(Voters::NONE.with(self.me), Voters::with))
        };
        heard().map(Peer::round_trip).filter(enough).min().unwrap_or_default()
    }

    fn other_voters(&self) -> impl Iterator<Item = VoterIx> + use<> {
        let me = self.me;
        (0..u8::try_from(self.peers.len()).unwrap_or(u8::MAX))
            .map(VoterIx)
            .filter(move |v| *v != me)
    }

    /// Sets after how long this host's watchdog resets it; `None` if it is not armed.
    pub(crate) fn set_watchdog(&mut self, watchdog: Option<Duration>) {
        self.watchdog = watchdog;
    }

    // ---- votes ----

    /// Whether this voter grants votes at all; it may still refuse a single list.
    fn is_voting(&self, now: Instant) -> bool {
        self.agreement.grants_votes()
            && now >= self.quiet_until
            && !self.is_listening(now)
            && self.is_vote_available(now)
    }

    /// Why this voter refuses every request for a list now.
    fn refusal(&self, now: Instant, list: ListId) -> Option<Denial> {
        let group_lease = self.key(list).and_then(|group| self.group_leases.get(&group));
        let quiet = group_lease.map_or(Instant::BOOT, |s| s.quiet_until);
        let quiet = quiet.max(self.quiet_until);
        if !self.agreement.grants_votes() {
            Some(Denial::Unsettled)
        } else if now < quiet {
            Some(Denial::Quiet { left: quiet.since(now) })
        } else if self.is_listening(now) {
            Some(Denial::Quiet { left: self.terms.quick_interval() })
        } else {
            None
        }
    }

    fn handle_request(
        &mut self,
        now: Instant,
        list: ListId,
        request: &VoteRequest,
        out: &mut Vec<Action>,
    ) {
        if !self.knows(list) {
            return;
        }
        let peer = &self.peers[request.from.index()];
        let refused = if peer.has_digest(self.digest) {
            // While VRRP elects the holder, only that one may get the lease.
            let is_early = |group| {
                self.group_leases.get(&group).is_some_and(|lease| lease.candidate.plain.is_some())
                    && peer.holds_until(group).is_none()
            };
            let early = self.keys(list).any(is_early).then_some(Denial::Unsettled);
            self.refusal(now, list).or(early).or((!peer.hears(self.me)).then_some(Denial::OneWay))
        } else {
            Some(Denial::Config)
        };
        let (gate, round) = (request.gate, request.round);
        let answer = match refused {
            Some(why) => Err(why),
            None => match self.vote(now, list, request, out) {
                Some(answer) => answer,
                None => return,
            },
        };
        if answer.is_ok() {
            // The node is running and may become the holder, so it can be fenced again.
            self.proofs.peer_votes(request.from);
        }
        let payload = match answer {
            Ok(()) => Payload::Grant { gate, round },
            Err(why) => Payload::Deny { gate, round, why },
        };
        out.push(Action::Send { to: request.from, entry: Entry { list, payload } });
        if let Some(group) = self.key(list) {
            self.repeat_report(now, group, out);
        }
    }

    /// Answers a request. A granted vote is stored before the answer is sent.
    fn vote(
        &mut self,
        now: Instant,
        list: ListId,
        request: &VoteRequest,
        out: &mut Vec<Action>,
    ) -> Option<Result<(), Denial>> {
        let term = if request.restart { self.terms.quiet } else { self.terms.vote };
        let refusal = self.lent_refusal(now, request.from);
        let refusal = refusal.or_else(|| self.refusal_by_overlap(now, list, request));
        let refusal = refusal.or_else(|| self.refusal_before_power_cut(now, list, request));
        let answer = self.voter_mut(list)?.vote_unless(now, request, term, refusal)?;
        if answer.is_ok() {
            self.peers[request.from.index()].set_announced_restart(request.restart);
            self.save_vote(now, list, out);
        }
        Some(answer.map(|_| ()))
    }

    /// Stores a vote on disk. See `votes_stored` for a voter that may have forgotten some.
    fn save_vote(&mut self, now: Instant, list: ListId, out: &mut Vec<Action>) {
        if !self.votes_stored && self.refusal(now, list).is_some() {
            return;
        }
        let remember = |(list, vote)| Action::SaveVote { list, vote };
        if std::mem::replace(&mut self.votes_stored, true) {
            out.extend(self.vote_for(list).map(remember));
        } else {
            out.extend(self.votes().map(remember));
        }
    }

    // ---- decisions ----

    /// Closes every gate whose lease has ended and returns the groups. Call this before anything
    /// else at a new moment.
    pub fn expire(&mut self, now: Instant, out: &mut Vec<Action>) -> Vec<LeaseKey> {
        let over = |s: &GroupLease| s.holder.is_open() && s.holder.held_until(now).is_none();
        let over: Vec<_> =
            self.group_leases.iter().filter(|(_, s)| over(s)).map(|(g, _)| *g).collect();
        for group in &over {
            let unrenewed = self.group_leases.get(group).filter(|lease| !lease.candidate.frozen);
            if let Some(due) = unrenewed.and_then(|lease| lease.renewal_due.0) {
                self.renewals.0.expired(now, due);
            }
            self.record_lapse(now, *group);
            self.close_gate(now, *group, None, out);
        }
        over
    }

    /// Does the periodic work that belongs to no single group.
    pub fn tick(&mut self, now: Instant, out: &mut Vec<Action>) {
        self.release_earlier_run(now, out);
        self.release_unused(now, out);
        if now >= self.heartbeat_at {
            self.heartbeat_at = self.next_heartbeat(now);
            self.report_to_all(now, out);
            self.ask_for_long_restarts(out);
            self.update_record(now, out);
        }
        self.call_silent_voters(now, out);
    }

    /// Decides the next step for a group; `candidate` is this node's state for it. The caller must
    /// carry out a verdict at once and then call this again.
    pub fn decide(
        &mut self,
        now: Instant,
        group: impl Into<LeaseKey>,
        candidate: Candidate,
        out: &mut Vec<Action>,
    ) -> Option<Verdict> {
        let group = group.into();
        let rank = candidate.rank.with_conflicts(self.own_conflicts(now, group));
        let able = candidate.able && !(group.place().is_some() && self.must_meet_majority());
        let candidate = self.apply_drill(now, group, Candidate { able, rank, ..candidate });
        self.group_leases.get_mut(&group)?.set_candidate(now, candidate);
        let verdict = self.evaluate(now, group, out);
        self.report_change(now, group, out);
        verdict
    }

    fn evaluate(
        &mut self,
        now: Instant,
        group: LeaseKey,
        out: &mut Vec<Action>,
    ) -> Option<Verdict> {
        let group_lease = self.group_leases.get_mut(&group)?;
        let candidate = group_lease.candidate;
        if group_lease.holder.is_open() {
            if std::mem::take(&mut group_lease.won) && candidate.able && !candidate.keeps {
                return Some(Verdict::Won);
            }
            if candidate.frozen {
                return None;
            }
            if !candidate.keeps {
                let successor = group_lease.successor.map(|(to, _)| to);
                let successor = successor.or_else(|| self.best_candidate(now, group));
                self.close_gate(now, group, successor, out);
                return None;
            }
            let next = group_lease.successor.or_else(|| self.better_partial_holder(now, group));
            if let Some((to, why)) = next.or_else(|| self.choose_successor(now, group)) {
                self.group_leases.get_mut(&group)?.successor = Some((to, why));
                return Some(Verdict::Yield { to, why });
            }
            if now >= self.next_request(now, self.group_leases.get(&group)?) {
                self.request_votes(now, group, out);
                self.request_all(now, group, out);
            }
            return None;
        }
        let loss = group_lease.loss.0.take();
        if candidate.keeps {
            return Some(Verdict::Lost(if group_lease.drill_until.is_some() {
                LossReason::Drill
            } else if candidate.frozen {
                LossReason::NoGate
            } else {
                loss.unwrap_or(LossReason::Unrenewed)
            }));
        }
        if candidate.able {
            self.request_if_due(now, group, out);
            let group_lease = self.group_leases.get_mut(&group)?;
            if group_lease.holder.is_open() && std::mem::take(&mut group_lease.won) {
                return Some(Verdict::Won);
            }
        } else if group_lease.holder.is_requesting() {
            self.close_gate(now, group, None, out);
        }
        None
    }

    /// Requests the lease when it is this node's turn.
    fn request_if_due(&mut self, now: Instant, group: LeaseKey, out: &mut Vec<Action>) {
        let Some(group_lease) = self.group_leases.get(&group) else { return };
        if let Some(at) = group_lease.holder.requested_at() {
            if now >= at + group_lease.request_timeout(now, &self.terms, self.round_trip(now)) {
                self.withdraw_request(now, group, out);
            } else if group_lease.repeat_at().is_some_and(|again| now >= again) {
                self.request_votes(now, group, out);
            }
        } else if now >= self.request_at(now, group, group_lease) {
            self.request_votes(now, group, out);
        }
    }

    /// When this node may request the lease: not while another node reports that it holds the
    /// group. That holder may lack only this node's vote; a request would then use up epochs and
    /// take votes from its renewals. If another node holds a group that is kept together with this
    /// one, that node requests first.
    fn request_at(&self, now: Instant, group: LeaseKey, group_lease: &GroupLease) -> Instant {
        let others = self.candidates(now, group).map(|(voter, rank, _)| (voter, rank));
        let last = self.last_vote(group);

        // A report has only a part of the rank. Candidates that judged themselves by more than that could
        // all take the same turn, and split the votes again and again.
        let own = group_lease.candidate.rank;
        let as_reported =
            self.rank(now, group, self.me, own.effective()).with_conflicts(own.conflicts().into());
        let mut position = GroupLease::candidates_before((self.me, as_reported), others, last);
        let mut defers_until = None;
        match self.first_chance(now, group_lease) {
            Some((node, _)) if node == self.me => position = 0,
            Some((_, until)) => defers_until = Some(until + CANDIDATE_STEP * position),
            None if position > 0 => defers_until = self.cold_start_ends(group),
            None => {}
        }
        let turn = group_lease.earliest_request(now, self.me, position, last);
        let partners = group.place().and_then(|place| self.affinity.0.get(&place));
        let affinity = partners.into_iter().flatten().copied().map(LeaseKey::Group);
        let held = affinity
            .chain([group])
            .flat_map(|group| self.peers.iter().filter_map(move |e| e.holds_until(group)));
        let held = held.chain(defers_until).max();
        held.filter(|_| !group_lease.is_successor(now)).map_or(turn, |held| held.max(turn))
    }
}

/// Half of the random number of a run.
fn run_number(run: Incarnation) -> u64 {
    u64::try_from(run.0 & u128::from(u64::MAX)).unwrap_or_default()
}
