//! When a change of the voters or lease times is proposed, and what a new record and a new file
//! change for the lease.
//!
//! The file of a majority of the voters decides. `record` makes any change safe, provided that this
//! module voids the requests under way and tells it when earlier votes have ended.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use vipd_data::event::Action;
use vipd_data::votes::stored::StoredRecord;
use vipd_formats::config::Config;
use vipd_formats::types::{Digest, FilePlace, Instant, VoterIx, Voters};
use vipd_formats::wire::peer::record::{Record, RecordMessage, Step};

use crate::parts::lease::votes::record::{Agreement, Output};

use super::unresolved::Proofs;
use super::{Lease, NotCompared, Peer, Setup};

/// After the first record, other hosts need a moment to learn it.
const FIRST_REQUEST_DELAY: Duration = Duration::from_millis(50);
/// How long a voter waits for the voter before it to propose a change, and for the answers to its
/// own proposal.
const PATIENCE: Duration = Duration::from_millis(300);
/// How long a host waits before it is ready for another first record of an era than before. By then,
/// the others have forgotten for which one it was ready.
const BEGIN_PAUSE: Duration = Duration::from_secs(3);
/// How often each host tells the others its record, even if nothing has changed.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// When this voter next proposes and reports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Proposing {
    /// Since when this voter wants another record.
    since: Option<Instant>,
    /// No proposal is made before then.
    not_before: Instant,
    /// How often this voter has proposed without success. The pause doubles each time, so that two
    /// voters with slow disks do not interrupt each other for ever.
    attempts: u32,
    report_at: Instant,
    /// This voter is not ready to begin an era before then.
    begin_at: Instant,
    /// Then it forgets whether the others are ready for that.
    forget_at: Instant,
}

/// What a new file changes for the lease.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transition {
    /// The position of each old group in the new configuration.
    pub kept: BTreeMap<FilePlace, FilePlace>,
    /// Whether the voters of the file changed.
    pub voters: bool,
    /// The new number of each old voter.
    pub places: BTreeMap<VoterIx, VoterIx>,
}

impl Transition {
    /// Compares two configurations.
    pub fn new(old: &Config, new: &Config) -> Self {
        let voters = !old.voters().map(|v| v.name).eq(new.voters().map(|v| v.name));
        let find = |name: &str| (0..).zip(new.voters()).find(|(_, v)| v.name == name);
        let places = (0..).zip(old.voters());
        let places = places.filter_map(|(ix, v)| Some((VoterIx(ix), VoterIx(find(v.name)?.0))));
        let mut found = Self { voters, places: places.collect(), ..Self::default() };
        for (new_place, group) in
            FilePlace::all().zip(&new.groups).filter(|(_, g)| g.safety.is_leased())
        {
            let mut before =
                FilePlace::all().zip(&old.groups).filter(|(_, g)| g.safety.is_leased());
            if let Some((old_place, _)) = before.find(|(_, g)| g.name == group.name) {
                found.kept.insert(old_place, new_place);
            }
        }
        found
    }
}

impl Lease {
    /// Uses another file. Groups and addresses change at once. Voters and lease times change when a
    /// majority of the voters has the new file.
    pub fn switch(
        &mut self,
        now: Instant,
        setup: &Setup,
        change: &Transition,
        out: &mut Vec<Action>,
    ) {
        if change.kept.iter().any(|(was, is)| was != is) {
            self.peers.iter_mut().for_each(Peer::forget_reports);
        }
        self.regroup(now, setup, &change.kept, out);
        (self.file_times, self.file_voters) = (setup.terms.into(), setup.digest);
        (self.me, self.nodes, self.names) = (setup.me, setup.nodes, setup.names.clone());
        self.voter_timeout = setup.voter_timeout;
        if change.voters {
            self.renumber(setup, change, out);
        }
        self.heartbeat_at = now;
    }

    /// Adopts the new numbers of the voters. Some voters may be new.
    fn renumber(&mut self, setup: &Setup, change: &Transition, out: &mut Vec<Action>) {
        self.renumber_loans(&change.places, out);
        // A strict vote for a node that left the file is forgotten, as nobody could resolve it.
        let strict = self.voters().filter(|(list, _)| list.is_strict());
        let lost = strict.filter_map(|(_, voter)| voter.last_grant());
        let lost = lost.filter(|grant| !change.places.contains_key(&grant.to));
        self.quiet_until = lost.map(|grant| grant.until).fold(self.quiet_until, Instant::max);
        for (_, voter) in self.voters_mut() {
            voter.renumber(&change.places);
        }
        self.void_requests();
        self.forget_proofs();
        for group_lease in self.group_leases.values_mut() {
            group_lease.renumber(&change.places);
        }
        let before = std::mem::replace(&mut self.peers, vec![Peer::default(); setup.names.len()]);
        for (was, is) in &change.places {
            self.peers[is.index()] = before[was.index()].renumbered();
        }
        self.heard_since_start = Voters::NONE.with(self.me);
        self.boot.renumber();
        self.update_quorum();
        self.save_all_votes(out);
    }

    fn save_all_votes(&self, out: &mut Vec<Action>) {
        if self.votes_stored {
            out.extend(self.votes().map(|(list, vote)| Action::SaveVote { list, vote }));
        }
    }

    /// The requests under way do not count any more. An open gate stays open until its deadline.
    fn void_requests(&mut self) {
        for group_lease in self.group_leases.values_mut() {
            group_lease.holder.limit_until(group_lease.holder.until());
            group_lease.renewal_due.0 = None;
            if let Some(growth) = &mut group_lease.growth {
                growth.holder.close();
            }
        }
    }

    /// Earlier proofs do not count any more, also if they are still under way.
    fn forget_proofs(&mut self) {
        self.switch_count += 1;
        self.proofs = Proofs::default();
        self.set_possible_holders(|known| known);
    }

    /// Changes the nodes that may hold a group by strict votes that this voter does not know.
    fn set_possible_holders(&mut self, change: impl Fn(Voters) -> Voters) {
        let id = self.run_id();
        for (_, voter) in self.voters_mut().filter(|(_, voter)| voter.is_strict()) {
            let nodes = change(voter.possible_holders());
            *voter = std::mem::take(voter).strict(nodes, id);
        }
    }

    fn update_quorum(&mut self) {
        if let Some(record) = self.agreement.record() {
            self.quorum = record.quorum(&self.names);
        }
    }

    // ---- the record ----

    /// The record in force here.
    pub fn record(&self) -> Option<&Record> {
        self.agreement.record()
    }

    /// What this voter has stored about the record. If it could not store its record, it is a new
    /// voter from now on.
    pub(crate) fn stored_record(&self, now: Instant) -> StoredRecord {
        let new = || StoredRecord { disk: self.run_number() ^ now.nanos(), ..Default::default() };
        self.agreement.stored().cloned().unwrap_or_else(new)
    }

    /// Whether the voters of the record that are in this file can be a majority.
    pub(crate) fn knows_majority(&self) -> bool {
        self.record().is_none_or(|record| record.has_quorum_among(&self.names))
    }

    /// Handles a message about the record.
    pub fn receive_record(
        &mut self,
        now: Instant,
        from: VoterIx,
        message: RecordMessage,
        out: &mut Vec<Action>,
    ) {
        if let Some(name) = self.names.get(from.index()).copied().filter(|_| from != self.me) {
            match message.step {
                _ if message.record != self.digest => {}
                Step::Off(host) => self.receive_confirmation(now, host),
                Step::Stopped(node) => self.receive_stopped_node(now, node, out),
                // A proposal makes progress. With slow disks, another one would interrupt it.
                Step::Prepare(_) | Step::Promise(..) | Step::Accept(..) => {
                    self.proposing.not_before = self.proposing.not_before.max(now + 2 * PATIENCE);
                }
                Step::State { .. } | Step::Refuse(_) | Step::Accepted(_) => {}
            }
            let is_first = self.agreement.told(name).is_none();
            self.agree(now, out, |agreement, out| agreement.receive(name, message, out));
            if is_first && self.agreement.told(name).is_some() {
                // The first report of this host may have come before the session began there. A host
                // that has just started does not vote without it.
                self.send_record(now, Some(from), out);
            }
            self.begin_era(now, out);
        }
    }

    /// Begins the first record of an era, or tells the others that this host is ready for it.
    fn begin_era(&mut self, now: Instant, out: &mut Vec<Action>) {
        self.update_boot(now);
        let (off, name) = (self.confirmed_off(now), |voter: VoterIx| self.names[voter.index()]);
        let others: Vec<_> = self.other_voters().filter(|v| !off.has(*v)).map(name).collect();
        let off: Vec<_> = off.iter().map(name).collect();
        let (times, begin_at) = (self.file_times, self.proposing.begin_at);
        // Strict votes do not matter here: the voters of a new era demand a proof about every node.
        let is_ready = now >= begin_at && self.earlier_votes_have_ended(now);
        let mut before = None;
        self.agree(now, out, |agreement, out| {
            agreement.set_ready(is_ready);
            before = agreement.begin_era(&others, &off, times, out);
            if before.is_some() {
                agreement.report(None, out);
            }
        });
        if before.is_some_and(|before| before != Digest(0)) {
            self.proposing.begin_at = now + BEGIN_PAUSE.max(3 * self.silence_limit());
        }
    }

    /// The state of [`Action::SaveRecord`] was saved, or that failed.
    pub fn record_saved(
        &mut self,
        now: Instant,
        (number, is_saved): (u64, bool),
        out: &mut Vec<Action>,
    ) {
        self.agree(now, out, |agreement, out| agreement.saved(number, is_saved, out));
    }

    /// Whether the terms of all votes have ended that this voter granted under earlier records.
    fn earlier_votes_have_ended(&self, now: Instant) -> bool {
        now >= self.ready_at.max(self.quiet_until)
            && !self.is_listening(now)
            && self.is_vote_available(now)
    }

    /// Whether this voter may take part in the choice of the next record.
    fn is_ready_for_change(&self, now: Instant) -> bool {
        self.earlier_votes_have_ended(now) && !self.may_hold_by_earlier_record(now)
    }

    /// Lets the agreement act, and carries out what it wants.
    pub(super) fn agree(
        &mut self,
        now: Instant,
        out: &mut Vec<Action>,
        act: impl FnOnce(&mut Agreement, &mut Vec<Output>),
    ) {
        if self.agreement.has_no_vote() {
            // The votes that this host has forgotten do not count.
            self.set_possible_holders(|_| Voters::NONE);
        }
        self.agreement.set_ready(self.is_ready_for_change(now));
        let needs_proof = self.voters().any(|(_, voter)| voter.possible_holders() != Voters::NONE);
        self.agreement.set_quiet(now < self.quiet_until || self.is_listening(now) || needs_proof);
        let granted_votes = self.agreement.grants_votes();
        let mut outputs = Vec::new();
        act(&mut self.agreement, &mut outputs);
        if self.agreement.grants_votes() != granted_votes {
            // The others must know whether this host votes.
            self.heartbeat_at = now;
        }
        for output in outputs {
            match output {
                Output::Save(number, state) => {
                    out.push(Action::SaveRecord { number, state: Box::new(state) });
                }
                Output::Send(to, message) => {
                    let is_to =
                        |voter: &VoterIx| to.is_none_or(|to| self.names[voter.index()] == to);
                    out.extend(
                        self.other_voters().filter(is_to).map(|to| Action::SendRecord {
                            to,
                            message: Box::new(message.clone()),
                        }),
                    );
                }
            }
        }
        if self.agreement.digest() != self.digest {
            self.adopt_record(now, out);
        }
    }

    /// Tells a voter, or all, the record in force here.
    pub(super) fn send_record(&mut self, now: Instant, to: Option<VoterIx>, out: &mut Vec<Action>) {
        let to = to.and_then(|to| self.names.get(to.index()).copied());
        self.agree(now, out, |agreement, out| agreement.report(to, out));
    }

    /// A session with a new run of a voter began.
    pub(super) fn exchange_records(&mut self, now: Instant, from: VoterIx, out: &mut Vec<Action>) {
        let Some(name) = self.names.get(from.index()).copied() else { return };
        self.agree(now, out, |agreement, out| {
            agreement.forget(name);
            agreement.report(Some(name), out);
        });
    }

    /// Another record is in force. Holders request their votes again at once: the gates stay open
    /// until then.
    fn adopt_record(&mut self, now: Instant, out: &mut Vec<Action>) {
        let Some(record) = self.agreement.record().cloned() else { return };
        self.terms = record.times.into();
        self.digest = record.digest();
        self.digest_since = NotCompared(now);
        // A voter that has lost its disk may have forgotten votes.
        let longest = record.times.quiet.max(record.longest_before);
        let is_named = record.names(self.agreement.id());
        let forgotten = if is_named { Duration::ZERO } else { longest };
        let last = self.last_record.replace(record.clone());
        if last.is_none() {
            // All hosts could request at once now. So the best candidate would not come first.
            let first = now + FIRST_REQUEST_DELAY;
            self.group_leases.values_mut().for_each(|lease| lease.delay_request(first));
        }
        let is_new_era = last.as_ref().map_or(0, |last| last.era) != record.era;
        let follows = last.is_some_and(|last| record.follows_with_same_voters(&last));
        self.update_quorum();
        let votes = self.voters().filter_map(|(_, voter)| voter.last_grant());
        self.ready_at = votes.map(|grant| grant.until).fold(now + forgotten, Instant::max);
        self.void_requests();
        if !follows {
            self.drop_borrowed_votes(out);
        }
        if record.number == 1 {
            // A majority of an earlier era need not share a voter with those of this one.
            let others = self.other_nodes();
            self.forget_proofs();
            self.set_possible_holders(|_| others);
            self.save_all_votes(out);
        }
        if is_new_era {
            self.era_began(now, out);
        }
        (self.proposing.since, self.proposing.attempts) = (None, 0);
        // Before that, the other voters do not know whether strict votes were renewed.
        let renewed = now + self.longest_vote() + self.terms.heartbeat();
        self.proposing.not_before = if self.has_strict_groups() { renewed } else { now };
        self.heartbeat_at = now;
        self.request_missing_votes(now, out);
    }

    /// Begins the first record, or proposes the next one, when it is time for that.
    pub(super) fn update_record(&mut self, now: Instant, out: &mut Vec<Action>) {
        if now >= self.proposing.report_at {
            self.proposing.report_at = now + REPORT_INTERVAL;
            self.agree(now, out, |agreement, out| {
                agreement.report(None, out);
                agreement.retry(out);
            });
        }
        self.watch_silence(now);
        self.report_stopped_nodes(now, out);
        self.repeat_confirmations(now, out);
        self.begin_era(now, out);
        if !self.is_settled() || self.agreement.is_beginning() {
            if now >= self.proposing.forget_at {
                self.proposing.forget_at = now + self.silence_limit();
                self.agreement.forget_founding();
            }
            return self.send_record(now, None, out);
        }
        let wanted = self.wanted_record(now);
        let Some(record) = wanted else {
            (self.proposing.since, self.proposing.attempts) = (None, 0);
            return;
        };
        let since = *self.proposing.since.get_or_insert(now);
        // Two voters that propose at the same moment are both busy with their disks, and ignore each
        // other. So the turn counts from the end of every wait that they may have in common.
        let from = since.max(self.ready_at).max(self.proposing.not_before);
        let turn = from + self.time_before_turn(now);
        if now >= turn.max(self.quiet_until) && !self.may_hold_by_earlier_record(now) {
            self.proposing.not_before = now + PATIENCE * (1 << self.proposing.attempts);
            self.proposing.attempts = (self.proposing.attempts + 1).min(5);
            self.agree(now, out, |agreement, out| agreement.propose(record, out));
        }
    }

    /// How long this voter leaves it to the reachable voters before it to propose.
    fn time_before_turn(&self, now: Instant) -> Duration {
        if self.is_stopping && self.has_strict_groups() {
            // Only this host knows that its stop needs a change, and it has little time.
            return Duration::ZERO;
        }
        // A host that stops goes first, and the first voter may have lost its last attempt to one.
        let gives_way = self.has_strict_groups() || self.proposing.attempts > 0;
        let after_stopping = if gives_way { PATIENCE / 2 } else { Duration::ZERO };
        let name = |voter: VoterIx| self.names.get(voter.index()).copied();
        let voters = self.heard(now).intersection(self.quorum.voters());
        let before = voters.iter().filter(|voter| name(*voter) < name(self.me));
        PATIENCE * u32::try_from(before.count()).unwrap_or(u32::MAX) + after_stopping
    }

    /// The next record, if there should be another one.
    fn wanted_record(&self, now: Instant) -> Option<Record> {
        let record = self.agreement.record().filter(|_| self.agreement.is_voter())?;
        if !record.next.is_empty() {
            return Some(record.successor(BTreeSet::new(), record.times));
        }
        let (voters, times) = if self.files_agree(now) {
            (self.wanted_voters(now, record), self.wanted_times(now))
        } else {
            (record.voters.clone(), record.times)
        };
        let is_change = (&voters, times) != (&record.voters, record.times);
        (is_change || self.agreement.is_undecided()).then(|| record.successor(voters, times))
    }

    /// Whether the voters are changing, or will change in a moment.
    pub(crate) fn is_changing_voters(&self, now: Instant) -> bool {
        let others_can_decide = |hosts: Voters| self.quorum.has(hosts.without(self.me));
        // A slow disk may still be storing the record, and a strict vote cannot be lent meanwhile.
        let others_are_late = self.has_strict_groups()
            && others_can_decide(self.heard(now))
            && !others_can_decide(self.voting_hosts(now));
        self.quorum.has(self.heard(now))
            && (self.agreement.is_changing()
                || self.wanted_record(now).is_some()
                || others_are_late)
    }

    /// A hash of the voters and lease times of the file.
    pub(crate) fn file_voters(&self) -> Digest {
        self.file_voters
    }

    /// Whether the file names other voters or lease times than the record, and not yet a majority of
    /// the voters has the same.
    pub(crate) fn waits_for_files(&self, now: Instant) -> bool {
        self.agreement.record().is_some_and(|record| {
            let named: BTreeSet<_> = record.voters.iter().map(|voter| voter.name).collect();
            let is_other = !named.iter().eq(self.names.iter().collect::<BTreeSet<_>>());
            let (times, wanted) = (record.times, self.file_times);
            (is_other || (times.term, times.vote) != (wanted.term, wanted.vote))
                && self.quorum.has(self.heard(now))
                && !self.files_agree(now)
        })
    }

    /// Whether a majority of the voters has the same voters and lease times in its file as this one.
    fn files_agree(&self, now: Instant) -> bool {
        let agrees = |voter: &VoterIx| {
            self.is_alive(now, *voter) && self.peers[voter.index()].file_has(self.file_voters)
        };
        let agree = self.other_voters().filter(agrees);
        self.quorum.has(agree.fold(Voters::NONE.with(self.me), Voters::with))
    }
}
