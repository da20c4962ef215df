//! How the voters agree on who votes.
//!
//! A [`Record`] names the voters. The voters of one record choose the next one with Paxos, so each
//! record has exactly one successor, whatever is lost, late or restarted. No file has to be the same
//! everywhere, and no change waits for a dead host: a majority is enough.
//!
//! The rules, for each of which the tests have a mutant:
//!
//! 1. A voter stores what it promises and accepts on its disk before it answers.
//! 2. A proposer takes over the accepted record with the highest ballot.
//! 3. The voters change in two records: the first needs a majority of the old and of the new voters,
//!    the second only of the new ones.
//! 4. A voter takes part in the next choice only after all votes have ended that it granted under
//!    earlier records. [`set_ready`](Agreement::set_ready) tells when.
//! 5. A voter votes only under a record that is on its disk.
//! 6. A host that has lost its disk is a new voter. It does not vote before a record names it.
//! 7. If too few voters are left for a majority, a new era begins. For that, every host must have been
//!    heard or be confirmed off, and all earlier votes must have ended.
//!
//! So a majority of the voters of record `n` has left record `n - 1` for good when record `n + 1` is
//! chosen. Two open gates then belong to the same or to neighbouring records. Those have a voter in
//! common, which does not vote for two gates.

use std::collections::{BTreeMap, BTreeSet};

use vipd_data::votes::stored::StoredRecord;
use vipd_formats::types::{Digest, NameId};
use vipd_formats::wire::peer::quorum::ERAS_PER_CONFIRMATION;
use vipd_formats::wire::peer::record::{
    Ballot, LeaseTimes, MOST_VOTERS, Record, RecordMessage, Step, VoterId,
};

pub(crate) use vipd_formats::wire::peer::quorum::Quorum;

/// What the voter must do.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Output {
    /// Send a message to a host, or to all others.
    Send(Option<NameId>, RecordMessage),
    /// Store the state, then call [`Agreement::saved`] with this number.
    Save(u64, StoredRecord),
}

/// What follows when a state is stored.
#[allow(clippy::large_enum_variant, reason = "there is only one")]
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Then {
    Answer(NameId, Step),
    Adopt,
}

/// A record that this voter proposes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Proposal {
    ballot: Ballot,
    record: Record,
    promised: BTreeSet<VoterId>,
    /// The highest ballot with which a voter had accepted a record before.
    best: Option<Ballot>,
    is_sent: bool,
    accepted: BTreeSet<VoterId>,
}

/// What another host last said.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Told {
    /// The number of its disk.
    pub disk: u64,
    /// The digest of its record.
    pub record: Digest,
    /// The digest of the first record of an era that it is ready to begin with.
    pub founding: Digest,
    /// Whether it has accepted a next record and does not know whether it was chosen.
    pub is_undecided: bool,
}

/// One voter's part in the agreement: it accepts records, proposes them and adopts them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Agreement {
    me: NameId,
    /// Makes the ballots of this run unique.
    run: u64,
    state: StoredRecord,
    /// That of the record in `state`. Each step needs it.
    digest: Digest,
    /// Whether `state` is on the disk.
    is_saved: bool,
    /// What is being stored now.
    saving: Option<(StoredRecord, Then)>,
    /// The state with the next record, which is on the disk but not in force yet.
    upcoming: Option<StoredRecord>,
    /// The number of the last state to store.
    save_number: u64,
    /// A chosen record that is adopted after that.
    chosen: Option<Record>,
    /// Whether this voter may take part in the next choice.
    is_ready: bool,
    /// Whether it has only just started, and grants no votes yet.
    is_quiet: bool,
    highest: u64,
    proposal: Option<Proposal>,
    founding: Digest,
    told: BTreeMap<NameId, Told>,
}

impl Agreement {
    /// Starts with the stored state of an earlier run; `run` is random, and the states to store get
    /// numbers above `number`.
    pub fn new(me: NameId, (run, number): (u64, u64), state: StoredRecord) -> Self {
        Self {
            me,
            run,
            highest: state.promised.count,
            digest: state.record.as_ref().map_or(Digest(0), Record::digest),
            state,
            is_saved: true,
            saving: None,
            upcoming: None,
            save_number: number,
            chosen: None,
            is_ready: false,
            is_quiet: false,
            proposal: None,
            founding: Digest(0),
            told: BTreeMap::new(),
        }
    }

    /// The record in force; `None` on a new host.
    pub fn record(&self) -> Option<&Record> {
        self.state.record.as_ref()
    }

    /// The next record if it is known and stored, or else the one in force.
    fn latest(&self) -> Option<&Record> {
        self.upcoming.as_ref().unwrap_or(&self.state).record.as_ref()
    }

    /// Identifies the record in force; zero without one.
    pub fn digest(&self) -> Digest {
        self.digest
    }

    /// The state on the disk; `None` if the record in force is not there yet.
    pub fn stored(&self) -> Option<&StoredRecord> {
        self.upcoming.as_ref().or(Some(&self.state).filter(|_| self.is_saved))
    }

    /// This voter.
    pub fn id(&self) -> VoterId {
        VoterId { name: self.me, disk: self.state.disk }
    }

    /// What another host last said in this session.
    pub(crate) fn told(&self, name: NameId) -> Option<&Told> {
        self.told.get(&name)
    }

    /// Whether this host votes: the record names it, and is on its disk.
    pub(crate) fn is_voter(&self) -> bool {
        self.is_saved && self.record().is_some_and(|record| record.names(self.id()))
    }

    /// Whether the record is on this host's disk, and gives it no vote.
    pub(crate) fn has_no_vote(&self) -> bool {
        self.is_saved && self.record().is_some_and(|record| !record.names(self.id()))
    }

    /// Whether this host answers requests for votes. A host that the record does not name does so,
    /// too: its answers do not count, but it knows the holders and epochs when it gets a vote.
    pub(crate) fn grants_votes(&self) -> bool {
        let is_unnamed = |r: &Record| r.voters.union(&r.next).all(|voter| voter.name != self.me);
        self.is_voter() || self.record().is_some_and(is_unnamed)
    }

    /// This host or another one with the disk that it has now, if that is known.
    pub(crate) fn id_of(&self, name: NameId) -> Option<VoterId> {
        let disk = if name == self.me { self.state.disk } else { self.told(name)?.disk };
        Some(VoterId { name, disk })
    }

    /// Whether this host is storing a state, or has stored a record that is not in force yet.
    pub(crate) fn is_changing(&self) -> bool {
        self.saving.is_some() || self.upcoming.is_some()
    }

    /// Whether this voter or one that it heard has accepted a record that may not be chosen.
    pub(crate) fn is_undecided(&self) -> bool {
        // A late report about an earlier record says nothing about this one.
        let is_current = |told: &Told| told.is_undecided && told.record == self.digest();
        self.state.accepted.is_some() || self.told.values().any(is_current)
    }

    /// Sets whether this voter may take part in the next choice: not before all votes have ended
    /// that it granted under earlier records, and not while another host uses its vote.
    pub fn set_ready(&mut self, is_ready: bool) {
        self.is_ready = is_ready;
    }

    /// Sets whether this voter grants no votes yet. Until it does, the next record must not come into
    /// force by a majority that needs it.
    pub(crate) fn set_quiet(&mut self, is_quiet: bool) {
        self.is_quiet = is_quiet;
    }

    /// A session with a new run of a host began.
    pub(crate) fn forget(&mut self, name: NameId) {
        self.told.remove(&name);
    }

    /// Tells a host, or all, the state of this one.
    pub fn report(&self, to: Option<NameId>, out: &mut Vec<Output>) {
        let (record, is_undecided) = (self.latest().cloned(), self.state.accepted.is_some());
        let upcoming = record.as_ref().filter(|_| self.upcoming.is_some() && !self.is_quiet);
        let founding = upcoming.map_or(self.founding, Record::digest);
        self.send(to, Step::State { record, founding, is_undecided }, out);
    }

    /// Sends a message to a host, or to all others.
    pub(crate) fn send(&self, to: Option<NameId>, step: Step, out: &mut Vec<Output>) {
        let (disk, record) = (self.state.disk, self.digest());
        out.push(Output::Send(to, RecordMessage { disk, record, step }));
    }

    /// Begins an era, once this host and the `others` know each other and are ready for the same
    /// first record. The remaining hosts of the file are confirmed to be `off`. Returns the digest of
    /// the record that this host was ready for before, if the others must be told that this has
    /// changed.
    pub fn begin_era(
        &mut self,
        others: &[NameId],
        off: &[NameId],
        times: LeaseTimes,
        out: &mut Vec<Output>,
    ) -> Option<Digest> {
        self.switch_if_abandoned(off, out);
        if self.is_changing() {
            return None;
        }
        // An earlier record that is still on the disk would be in force again after a restart.
        let may_begin = self.is_ready && self.is_saved;
        let record = self.first_record(others, off, times).filter(|_| may_begin);
        let mut founding = record.as_ref().map_or(Digest(0), Record::digest);
        if self.founding != Digest(0) && self.founding != founding {
            // First the others must forget for which record this host was ready.
            founding = Digest(0);
        }
        let agrees = |name| self.told(name).is_some_and(|told| told.founding == founding);
        let has_begun = founding != Digest(0) && others.iter().all(|name| agrees(*name));
        if let Some(record) = record.filter(|_| has_begun) {
            self.adopt(record, out);
        }
        let before = std::mem::replace(&mut self.founding, founding);
        Some(before).filter(|before| *before != founding)
    }

    /// The first record of the next era, if one is needed: there is no record yet, or it has too few
    /// voters that run and still have their disks. Every host of the record must have been heard, or
    /// be off. Otherwise a silent one might still vote.
    fn first_record(&self, others: &[NameId], off: &[NameId], times: LeaseTimes) -> Option<Record> {
        let digest = self.digest();
        let voter = |name: &NameId| {
            let told = self.told(*name).filter(|told| told.record == digest)?;
            Some(VoterId { name: *name, disk: told.disk })
        };
        let mut voters: BTreeSet<_> = others.iter().map(voter).collect::<Option<_>>()?;
        voters.insert(self.id());
        let mut first = Record::first(voters, times);
        if let Some(last) = self.record() {
            let is_known = |voter: &VoterId| {
                off.contains(&voter.name) || first.voters.iter().any(|v| v.name == voter.name)
            };
            if last.is_quorum(&first.voters) || !last.voters.union(&last.next).all(is_known) {
                return None;
            }
            (first.era, first.longest_before) = (last.era.saturating_add(1), last.times.quiet);
        }
        if !off.is_empty() {
            let hash = u64::try_from(first.digest().0 >> 96).unwrap_or_default();
            first.era = (first.era | (ERAS_PER_CONFIRMATION - 1)).saturating_add(1 + hash);
        }
        Some(first)
    }

    /// Whether this host is ready to begin an era.
    pub(crate) fn is_beginning(&self) -> bool {
        self.founding != Digest(0)
    }

    /// Forgets for which first record the others are ready. They tell it again and again.
    pub(crate) fn forget_founding(&mut self) {
        self.told.values_mut().for_each(|told| told.founding = Digest(0));
    }

    /// Proposes the next record.
    pub fn propose(&mut self, record: Record, out: &mut Vec<Output>) {
        if !self.is_ready
            || !self.is_voter()
            || self.upcoming.is_some()
            || record.voters.union(&record.next).count() > MOST_VOTERS
        {
            return;
        }
        self.highest += 1;
        let ballot = Ballot { count: self.highest, by: self.run };
        let (promised, accepted) = (BTreeSet::new(), BTreeSet::new());
        self.proposal =
            Some(Proposal { ballot, record, promised, best: None, is_sent: false, accepted });
        self.send_to_all(Step::Prepare(ballot), out);
    }

    /// This voter answers its own proposals, too.
    fn send_to_all(&mut self, step: Step, out: &mut Vec<Output>) {
        self.send(None, step.clone(), out);
        self.handle(self.id(), step, out);
    }

    fn answer(&mut self, to: NameId, step: Step, out: &mut Vec<Output>) {
        if to == self.me {
            self.handle(self.id(), step, out);
        } else {
            self.send(Some(to), step, out);
        }
    }

    /// Handles a message of another host.
    pub fn receive(&mut self, from: NameId, message: RecordMessage, out: &mut Vec<Output>) {
        let RecordMessage { disk, record, step } = message;
        if let Step::State { record: content, founding, is_undecided } = step {
            self.told.insert(from, Told { disk, record, founding, is_undecided });
            let is_behind =
                self.latest().is_some_and(|latest| latest.is_newer_than(content.as_ref()));
            if is_behind {
                return self.report(Some(from), out);
            }
            let Some(content) = content.filter(|content| content.is_newer_than(self.record()))
            else {
                return;
            };
            let is_in_force = content.digest() == record;
            if content.is_newer_than(self.latest()) {
                self.adopt(content.clone(), out);
            }
            if is_in_force {
                self.put_in_force(content, out);
            } else {
                self.switch_if_ready(out);
            }
        } else if record == self.digest() {
            self.handle(VoterId { name: from, disk }, step, out);
        } else {
            // One of the two is behind, and learns that from the answer.
            self.report(Some(from), out);
        }
    }

    fn handle(&mut self, from: VoterId, step: Step, out: &mut Vec<Output>) {
        match step {
            Step::State { .. } | Step::Off(_) | Step::Stopped(_) => {}
            Step::Prepare(ballot) | Step::Accept(ballot, _) => {
                self.highest = self.highest.max(ballot.count);
                self.handle_proposal(from.name, ballot, step, out);
            }
            Step::Refuse(ballot) => self.highest = self.highest.max(ballot.count),
            Step::Promise(ballot, accepted) => {
                // Once the record was sent, a late promise must not replace it by another one.
                let proposal = self.proposal.as_mut();
                let Some(proposal) = proposal.filter(|p| p.ballot == ballot && !p.is_sent) else {
                    return;
                };
                proposal.promised.insert(from);
                if let Some((ballot, record)) = accepted.filter(|(b, _)| Some(*b) > proposal.best) {
                    (proposal.best, proposal.record) = (Some(ballot), record);
                }
                // The next voters must be there, or nobody could serve after the change.
                let record = proposal.record.clone();
                let can_go_on = |of: &Record| of.is_quorum(&proposal.promised);
                if can_go_on(&record) && self.state.record.as_ref().is_some_and(can_go_on) {
                    proposal.is_sent = true;
                    self.send_to_all(Step::Accept(ballot, record), out);
                }
            }
            Step::Accepted(ballot) => {
                let Some(proposal) = self.proposal.as_mut().filter(|p| p.ballot == ballot) else {
                    return;
                };
                proposal.accepted.insert(from);
                if self.state.record.as_ref().is_some_and(|r| r.is_quorum(&proposal.accepted)) {
                    let record = proposal.record.clone();
                    self.proposal = None;
                    let founding = Digest(0);
                    let chosen = Some(record.clone());
                    let state = Step::State { record: chosen, founding, is_undecided: false };
                    self.send(None, state, out);
                    self.adopt(record, out);
                }
            }
        }
    }

    /// Answers a proposal, after the answer is on the disk.
    fn handle_proposal(&mut self, from: NameId, ballot: Ballot, step: Step, out: &mut Vec<Output>) {
        if !self.record().is_some_and(|record| record.names(self.id())) {
            // Its promise does not count. It shows that this host is there and can write its disk.
            if matches!(step, Step::Prepare(_)) && !self.is_changing() {
                self.save(self.state.clone(), Then::Answer(from, Step::Promise(ballot, None)), out);
            }
            return;
        }
        if self.upcoming.is_some() {
            // The next record was already chosen.
            return self.report(Some(from), out);
        }
        if !self.is_saved || !self.is_ready || self.saving.is_some() {
            return;
        }
        if ballot < self.state.promised {
            return self.answer(from, Step::Refuse(self.state.promised), out);
        }
        let mut state = StoredRecord { promised: ballot, ..self.state.clone() };
        let answer = if let Step::Accept(_, record) = step {
            state.accepted = Some((ballot, record));
            Step::Accepted(ballot)
        } else {
            Step::Promise(ballot, state.accepted.clone())
        };
        if state == self.state {
            self.answer(from, answer, out);
        } else {
            self.save(state, Then::Answer(from, answer), out);
        }
    }

    fn save(&mut self, state: StoredRecord, then: Then, out: &mut Vec<Output>) {
        self.save_number += 1;
        out.push(Output::Save(self.save_number, state.clone()));
        self.saving = Some((state, then));
    }

    /// Stores a record that was chosen. It is in force later.
    fn adopt(&mut self, record: Record, out: &mut Vec<Output>) {
        if self.saving.is_some() {
            self.chosen = Some(record);
            return;
        }
        self.save(self.state_with(record), Then::Adopt, out);
    }

    fn state_with(&self, record: Record) -> StoredRecord {
        let (disk, promised) = (self.state.disk, Ballot::default());
        StoredRecord { disk, record: Some(record), promised, accepted: None }
    }

    /// Uses the next record once a majority of its voters has stored it. Until then, the holders
    /// renew their leases under the record before, so a slow disk ends no lease.
    fn switch_if_ready(&mut self, out: &mut Vec<Output>) {
        let Some(next) = self.upcoming.as_ref().and_then(|state| state.record.clone()) else {
            return;
        };
        let digest = next.digest();
        let has_stored = |told: &Told| told.record == digest || told.founding == digest;
        let others = self.told.iter().filter(|(_, told)| has_stored(told));
        let others = others.map(|(name, told)| VoterId { name: *name, disk: told.disk });
        let stored = others.chain(Some(self.id()).filter(|_| !self.is_quiet)).collect();
        // The voters of an earlier era decide nothing any more.
        let begins_era = self.record().is_none_or(|record| record.era != next.era);
        let is_in_force = self.told.values().any(|told| told.record == digest);
        if begins_era || is_in_force || next.is_quorum(&stored) {
            self.put_in_force(next, out);
        }
    }

    /// Uses the next record at once if a majority of its voters can never store it, because they are
    /// `off` or have lost their disks.
    fn switch_if_abandoned(&mut self, off: &[NameId], out: &mut Vec<Output>) {
        let Some(next) = self.upcoming.as_ref().and_then(|state| state.record.clone()) else {
            return;
        };
        let is_left = |voter: &&VoterId| {
            !off.contains(&voter.name) && self.id_of(voter.name).is_none_or(|id| id == **voter)
        };
        if !next.is_quorum(&next.voters.union(&next.next).filter(is_left).copied().collect()) {
            self.put_in_force(next, out);
        }
    }

    /// Uses a record from now on. If it is not on the disk yet, this host does not vote until then,
    /// but it may request votes and serve.
    fn put_in_force(&mut self, record: Record, out: &mut Vec<Output>) {
        let stored = self.upcoming.take().filter(|state| state.record.as_ref() == Some(&record));
        self.is_saved = stored.is_some();
        self.digest = record.digest();
        self.state = stored.unwrap_or_else(|| self.state_with(record));
        self.proposal = None;
        self.told.values_mut().for_each(|told| told.is_undecided = false);
        self.report(None, out);
    }

    /// The state was stored, or that failed.
    pub fn saved(&mut self, number: u64, is_saved: bool, out: &mut Vec<Output>) {
        let saving = self.saving.take_if(|_| number == self.save_number);
        let Some((state, then)) = saving else { return };
        let is_current = state.record == self.state.record;
        match then {
            // The others report a record again if it could not be stored.
            Then::Adopt if !is_saved => {}
            Then::Adopt if is_current => self.is_saved = true,
            Then::Adopt
                if state.record.as_ref().is_some_and(|r| r.is_newer_than(self.record())) =>
            {
                self.upcoming = Some(state);
                self.report(None, out);
                self.switch_if_ready(out);
            }
            Then::Answer(to, step) if is_saved && is_current => {
                self.state = state;
                self.answer(to, step, out);
            }
            Then::Answer(..) | Then::Adopt => {}
        }
        let chosen = self.chosen.take();
        if let Some(record) = chosen.filter(|record| record.is_newer_than(self.latest())) {
            self.adopt(record, out);
        } else if !is_current {
            // Another record came into force meanwhile.
            self.retry(out);
        }
    }

    /// Tries again to store what is not stored yet. The order or its answer may have been lost.
    pub(crate) fn retry(&mut self, out: &mut Vec<Output>) {
        if let Some((state, _)) = &self.saving {
            out.push(Output::Save(self.save_number, state.clone()));
        } else if !self.is_saved && self.upcoming.is_none() {
            self.save(self.state.clone(), Then::Adopt, out);
        }
    }
}

#[cfg(test)]
mod tests {
    use vipd_formats::types::Voters;

    use super::*;

    fn voter(name: u64) -> VoterId {
        VoterId { name: NameId(name), disk: name }
    }

    fn set(names: &[u64]) -> BTreeSet<VoterId> {
        names.iter().map(|name| voter(*name)).collect()
    }

    fn record(voters: &[u64]) -> Record {
        Record::first(set(voters), LeaseTimes::default())
    }

    /// Hosts whose disks store everything at once, and a network that loses nothing.
    struct Hosts(BTreeMap<u64, Agreement>);

    impl Hosts {
        fn new(names: &[u64], record: Option<&Record>) -> Self {
            let host = |name: &u64| {
                let record = record.cloned();
                let state = StoredRecord { disk: *name, record, ..StoredRecord::default() };
                let mut host = Agreement::new(NameId(*name), (*name, 0), state);
                host.set_ready(true);
                (*name, host)
            };
            Self(names.iter().map(host).collect())
        }

        fn act(&mut self, host: u64, act: impl FnOnce(&mut Agreement, &mut Vec<Output>)) {
            let mut out = Vec::new();
            let Some(agreement) = self.0.get_mut(&host) else { return };
            act(agreement, &mut out);
            self.run(host, out);
        }

        fn run(&mut self, host: u64, out: Vec<Output>) {
            for output in out {
                let (message, to) = match output {
                    Output::Save(number, _) => {
                        let mut out = Vec::new();
                        let agreement = self.0.get_mut(&host).unwrap();
                        agreement.saved(number, true, &mut out);
                        self.run(host, out);
                        continue;
                    }
                    Output::Send(to, message) => (message, to),
                };
                let is_to = |name: &u64| to.map_or(*name != host, |to| to.0 == *name);
                for to in self.0.keys().copied().filter(is_to).collect::<Vec<_>>() {
                    let mut out = Vec::new();
                    let agreement = self.0.get_mut(&to).unwrap();
                    agreement.receive(NameId(host), message.clone(), &mut out);
                    self.run(to, out);
                }
            }
        }

        fn propose(&mut self, host: u64, voters: &[u64]) {
            let Some(record) = self.0[&host].record() else { return };
            let record = record.successor(set(voters), record.times);
            self.act(host, |agreement, out| agreement.propose(record, out));
        }

        fn voters(&self, host: u64) -> Option<(u64, BTreeSet<VoterId>)> {
            self.0[&host].record().map(|record| (record.number, record.voters.clone()))
        }
    }

    #[test]
    fn a_change_needs_both_majorities() {
        let changing = record(&[0, 1, 2]).successor(set(&[2, 3, 4]), LeaseTimes::default());
        assert!(!changing.is_quorum(&set(&[0, 1])));
        assert!(!changing.is_quorum(&set(&[2, 3])), "one of the old voters");
        assert!(changing.is_quorum(&set(&[1, 2, 3])));
        let done = changing.successor(BTreeSet::new(), changing.times);
        assert_eq!((done.number, done.voters, done.next), (3, set(&[2, 3, 4]), BTreeSet::new()));
    }

    #[test]
    fn new_hosts_begin_only_when_all_have_been_heard() {
        let mut hosts = Hosts::new(&[0, 1], None);
        let found = |hosts: &mut Hosts| {
            for _ in 0..3 {
                for host in [0, 1, 2] {
                    let others = [0, 1, 2].map(NameId).into_iter().filter(|n| n.0 != host);
                    let others: Vec<_> = others.collect();
                    hosts.act(host, |agreement, out| {
                        agreement.begin_era(&others, &[], LeaseTimes::default(), out);
                        agreement.report(None, out);
                    });
                }
            }
        };
        found(&mut hosts);
        assert_eq!(hosts.voters(0), None, "one is missing");
        hosts.0.extend(Hosts::new(&[2], None).0);
        found(&mut hosts);
        for host in [0, 1, 2] {
            assert_eq!(hosts.voters(host), Some((1, set(&[0, 1, 2]))));
        }
    }

    #[test]
    fn a_dead_host_is_replaced() {
        let mut hosts = Hosts::new(&[0, 1, 3], Some(&record(&[0, 1, 2])));
        hosts.propose(0, &[0, 1, 3]);
        hosts.propose(1, &[]);
        for host in [0, 1, 3] {
            assert_eq!(hosts.voters(host), Some((3, set(&[0, 1, 3]))));
        }
    }

    #[test]
    fn no_change_leads_to_voters_that_are_not_there() {
        let mut hosts = Hosts::new(&[0, 1], Some(&record(&[0, 1, 2])));
        hosts.propose(0, &[2, 3, 4]);
        assert_eq!(hosts.voters(0), Some((1, set(&[0, 1, 2]))));
    }

    #[test]
    fn a_host_without_its_disk_does_not_vote_until_a_record_names_it() {
        let mut hosts = Hosts::new(&[0, 1], Some(&record(&[0, 1, 2])));
        let state = StoredRecord { disk: 99, ..StoredRecord::default() };
        hosts.0.insert(2, Agreement::new(NameId(2), (5, 0), state));
        hosts.act(2, |agreement, out| agreement.report(None, out));
        assert_eq!(hosts.voters(2), Some((1, set(&[0, 1, 2]))), "the others have told it");
        assert!(!hosts.0[&2].is_voter());
        hosts.0.remove(&1);
        hosts.propose(0, &[0, 1]);
        assert_eq!(hosts.voters(0), Some((1, set(&[0, 1, 2]))), "its promise does not count");
    }

    #[test]
    fn a_host_goes_on_if_the_others_are_off_before_they_stored_the_next_record() {
        let first = record(&[0, 1, 2]);
        let mut hosts = Hosts::new(&[0], Some(&first));
        let next = first.successor(set(&[0, 1, 2]), first.times);
        let step = Step::State { record: Some(next), founding: Digest(0), is_undecided: false };
        let chosen = RecordMessage { disk: 1, record: first.digest(), step };
        hosts.act(0, |agreement, out| agreement.receive(NameId(1), chosen, out));
        assert!(hosts.0[&0].is_changing());
        hosts.act(0, |agreement, out| {
            agreement.begin_era(&[], &[NameId(1), NameId(2)], LeaseTimes::default(), out);
        });
        assert_eq!(hosts.voters(0), Some((1, set(&[0]))));
    }

    #[test]
    fn a_host_that_cannot_store_a_record_does_not_vote_under_it() {
        let mut host = Agreement::new(NameId(0), (1, 0), StoredRecord::default());
        let (mut out, next) = (Vec::new(), record(&[0]));
        let digest = next.digest();
        let step = Step::State { record: Some(next), founding: Digest(0), is_undecided: false };
        host.state.disk = 0;
        host.receive(NameId(1), RecordMessage { disk: 1, record: digest, step }, &mut out);
        host.saved(1, false, &mut out);
        assert!(host.record().is_some() && !host.is_voter());
        host.retry(&mut out);
        host.saved(2, true, &mut out);
        assert!(host.is_voter());
    }

    #[test]
    fn a_late_promise_does_not_replace_the_proposed_record() {
        let first = record(&[0, 1, 2]);
        let mut hosts = Hosts::new(&[0], Some(&first));
        let host = hosts.0.get_mut(&0).unwrap();
        let (mut out, wanted) = (Vec::new(), first.successor(set(&[0, 1]), first.times));
        host.propose(wanted.clone(), &mut out);
        host.saved(1, true, &mut out);
        let ballot = Ballot { count: 1, by: 0 };
        let promise = |from: u64, accepted| RecordMessage {
            disk: from,
            record: first.digest(),
            step: Step::Promise(ballot, accepted),
        };
        host.receive(NameId(1), promise(1, None), &mut out);
        host.saved(2, true, &mut out);
        let other = first.successor(set(&[1, 2]), first.times);
        let earlier = Ballot { count: 0, by: 9 };
        host.receive(NameId(2), promise(2, Some((earlier, other))), &mut out);
        let step = Step::Accepted(ballot);
        let accepted = RecordMessage { disk: 1, record: first.digest(), step };
        host.receive(NameId(1), accepted, &mut out);
        host.saved(3, true, &mut out);
        assert_eq!(host.latest(), Some(&wanted));
        assert_eq!(host.record(), Some(&first), "no other voter has stored the next one");
        let founding = wanted.digest();
        let step = Step::State { record: Some(wanted.clone()), founding, is_undecided: false };
        let stored = RecordMessage { disk: 1, record: first.digest(), step };
        host.receive(NameId(1), stored, &mut out);
        assert_eq!(host.record(), Some(&wanted));
        assert!(host.is_voter());
    }

    #[test]
    fn the_vote_of_a_host_with_a_new_disk_does_not_count_as_its_old_one() {
        let new = VoterId { name: NameId(2), disk: 99 };
        let next: BTreeSet<_> = set(&[0, 1]).into_iter().chain([new]).collect();
        let changing = record(&[0, 1, 2]).successor(next, LeaseTimes::default());
        let quorum = changing.quorum(&[0, 1, 2].map(NameId));
        assert!(!quorum.has(Voters(0b110)), "host 2 has forgotten its earlier votes");
        assert!(quorum.has(Voters(0b011)));
    }

    /// Lets each host try to begin an era, and tell the others.
    fn begin(hosts: &mut Hosts, all: &[u64]) {
        for host in all.iter().cycle().take(4 * all.len()) {
            let others: Vec<_> = all.iter().filter(|n| *n != host).map(|n| NameId(*n)).collect();
            hosts.act(*host, |agreement, out| {
                agreement.begin_era(&others, &[], LeaseTimes::default(), out);
                agreement.report(None, out);
            });
        }
    }

    #[test]
    fn an_era_begins_when_too_many_disks_are_lost() {
        let mut hosts = Hosts::new(&[0, 1, 2], Some(&record(&[0, 1, 2])));
        begin(&mut hosts, &[0, 1, 2]);
        assert_eq!(hosts.voters(0), Some((1, set(&[0, 1, 2]))), "nothing is lost");
        let renew = |hosts: &mut Hosts, name: u64| {
            let state = StoredRecord { disk: name + 90, ..StoredRecord::default() };
            let mut host = Agreement::new(NameId(name), (name + 90, 0), state);
            host.set_ready(true);
            hosts.0.insert(name, host);
            hosts.0.values_mut().for_each(|host| host.forget(NameId(name)));
        };
        renew(&mut hosts, 1);
        begin(&mut hosts, &[0, 1, 2]);
        assert!(hosts.0.values().all(|host| host.record().is_some_and(|r| r.era == 0)));
        renew(&mut hosts, 2);
        begin(&mut hosts, &[0, 2]);
        assert!(hosts.0[&0].record().is_some_and(|r| r.era == 0), "host 1 may be cut off");
        begin(&mut hosts, &[0, 1, 2]);
        let record = hosts.0[&0].record().unwrap().clone();
        assert_eq!((record.era, record.number, record.voters.len()), (1, 1, 3));
        assert!(hosts.0.values().all(|h| h.record() == Some(&record) && h.is_voter()));
    }

    #[test]
    fn a_host_with_another_file_first_withdraws_its_consent() {
        let mut hosts = Hosts::new(&[0, 1], None);
        hosts.act(1, |agreement, out| agreement.report(None, out));
        let mut begin = |term| {
            let times = LeaseTimes { term, ..LeaseTimes::default() };
            let mut before = None;
            hosts.act(0, |a, out| before = a.begin_era(&[NameId(1)], &[], times, out));
            (before.is_some(), hosts.0[&0].is_beginning())
        };
        let term = std::time::Duration::from_millis;
        assert_eq!(begin(term(1)), (true, true));
        assert_eq!(begin(term(2)), (true, false));
        assert_eq!(begin(term(2)), (true, true));
    }

    #[test]
    fn the_quorum_counts_voters_that_the_file_does_not_name() {
        let quorum = record(&[0, 1, 7, 8]).quorum(&[0, 1, 2].map(NameId));
        assert_eq!((quorum.voters(), quorum.majority()), (Voters(0b11), 3));
        assert!(!quorum.has(Voters(0b111)));
        assert!(!Quorum::NEVER.has(Voters(u32::MAX)));
    }
}
