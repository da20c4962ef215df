//! This node as a candidate: it requests votes, counts them, and releases them. The order makes
//! sure that no late vote opens a gate that was closed.

use vipd_data::event::Action;
use vipd_data::status::reason::LossReason;
use vipd_formats::types::{Instant, ListId, VoterIx};
use vipd_formats::wire::peer::{Denial, Entry, Payload};

use crate::parts::health::handover::Pending;
use crate::parts::lease::votes::voter::VoteRequest;

use super::peers::NotCompared;
use super::{GroupLease, Lease, LeaseKey};

impl Lease {
    pub(super) fn request_votes(&mut self, now: Instant, group: LeaseKey, out: &mut Vec<Action>) {
        self.request_votes_for(now, group, false, out);
    }

    /// As [`request_votes`](Self::request_votes). `restart` requests the longer term for a restart
    /// of a daemon. Later requests then ask for that term, too: a voter may receive them first,
    /// and answers only the latest.
    pub(super) fn request_votes_for(
        &mut self,
        now: Instant,
        group: LeaseKey,
        restart: bool,
        out: &mut Vec<Action>,
    ) {
        let Some(gate) = self.gate else { return };
        let before = self.last_vote(group);
        let Some(group_lease) = self.group_leases.get_mut(&group) else { return };
        let list = group_lease.active_list().id();
        let again = group_lease.holder.is_open() || group_lease.holder.is_requesting();
        if !again {
            group_lease.epoch = group_lease.epoch.max(group_lease.highest_epoch) + 1;
        }
        if let Some(other) = before.filter(|vote| vote.to != self.me) {
            group_lease.replaced = NotCompared(Some(other));
        }
        group_lease.request_sent(now);
        let stays_long = self.normal_terms_from.is_none_or(|at| now < at);
        let restart =
            restart || stays_long && group_lease.holder.requests_longer_than(self.terms.term);
        let term = if restart { self.terms.restart } else { self.terms.term };
        let previous = group_lease.holder.requested_at();
        let round = group_lease.holder.begin_round(now, term);
        let interval = self.terms.renewal_interval();
        if group_lease.holder.is_open()
            && previous.is_some_and(|at| now >= at.next_multiple(interval))
        {
            self.peers.iter_mut().for_each(|peer| peer.loss.0.ask(now, round));
        }
        let requested = group_lease.raised_epoch.map_or(group_lease.epoch, |(_, epoch)| epoch);
        if group_lease.highest_epoch > requested {
            group_lease.raised_epoch = Some((round, group_lease.highest_epoch + 1));
        }
        let epoch = group_lease.raised_epoch.map_or(group_lease.epoch, |(_, epoch)| epoch);
        for to in self.other_voters() {
            let entry = Entry { list, payload: Payload::Request { gate, round, epoch, restart } };
            out.push(Action::Send { to, entry });
        }
        self.repeat_report(now, group, out);
        let own = VoteRequest { from: self.me, gate, round, epoch, restart };
        let answer = match self.refusal(now, list) {
            Some(why) => Err(why),
            None => self.vote(now, list, &own, out).unwrap_or(Ok(())),
        };
        match answer {
            Ok(()) => self.count_vote(now, group, self.me, round, out),
            Err(why) => self.handle_denial(now, group, self.me, round, why, out),
        }
    }

    /// Whether a majority has granted a request that this holder has sent since then. If not, such a
    /// request is sent out of turn.
    pub(crate) fn confirm_holding(&mut self, group: impl Into<LeaseKey>, since: Instant) -> bool {
        let Some(group_lease) = self.group_leases.get_mut(&group.into()) else { return false };
        let is_confirmed = group_lease.granted_request.0 >= since;
        if !is_confirmed {
            group_lease.urgent_since.0.get_or_insert(since);
        }
        is_confirmed
    }

    /// A voter became reachable: repeats the requests for held groups that lack a majority. A
    /// restarted daemon sent its first requests before it had any session, and its lease may end
    /// before the next renewal.
    pub(super) fn request_missing_votes(&mut self, now: Instant, out: &mut Vec<Action>) {
        let (quorum, borrowed) = (self.quorum, self.borrowed());
        let votes = |lease: &GroupLease| lease.holder.votes().union(borrowed);
        let lacks_votes = |lease: &GroupLease| lease.is_held(now) && !quorum.has(votes(lease));
        let groups: Vec<_> = self
            .group_leases
            .iter()
            .filter(|(_, lease)| lacks_votes(lease))
            .map(|(group, _)| *group)
            .collect();
        for group in groups {
            self.request_votes(now, group, out);
        }
    }

    /// Sends the addresses of a list to a voter that does not know it. That voter had to ignore the
    /// report and the request for the list, so they are repeated.
    pub(super) fn send_list(
        &mut self,
        now: Instant,
        list: ListId,
        to: VoterIx,
        out: &mut Vec<Action>,
    ) {
        self.send_addresses(list, to, out);
        if let Some(report) = self.key(list).and_then(|group| self.report(now, group)) {
            out.push(Action::Send { to, entry: Entry { list, payload: Payload::Report(report) } });
        }

        let Some((group, more)) = self.requested_group(list) else { return };
        let (Some(group_lease), Some(gate)) = (self.group_leases.get(&group), self.gate) else {
            return;
        };
        let growing = group_lease.growth.as_ref().filter(|_| more).map(|growth| &growth.holder);
        let holder = growing.unwrap_or(&group_lease.holder);
        if holder.is_requesting() {
            let epoch = group_lease.raised_epoch.map_or(group_lease.epoch, |(_, epoch)| epoch);
            let restart = holder.requests_longer_than(self.terms.term);
            let payload = Payload::Request { gate, round: holder.last_round(), epoch, restart };
            out.push(Action::Send { to, entry: Entry { list, payload } });
        }
    }

    pub(super) fn handle_answer(
        &mut self,
        now: Instant,
        (list, from): (ListId, VoterIx),
        (round, answer): (u64, Result<(), Denial>),
        out: &mut Vec<Action>,
    ) {
        if answer.is_ok() {
            self.proofs.peer_votes(from);
        }
        match (self.requested_group(list), answer) {
            (Some((group, false)), Ok(())) => self.count_vote(now, group, from, round, out),
            (Some((group, false)), Err(why)) => {
                self.handle_denial(now, group, from, round, why, out);
            }
            (Some((group, true)), Ok(())) => self.count_vote_for_all(now, group, from, round, out),
            (Some((group, true)), Err(why)) => self.handle_denial_for_all(group, why),
            (None, _) => {}
        }
    }

    /// Counts a vote. With a majority, the gate opens or stays open for longer.
    fn count_vote(
        &mut self,
        now: Instant,
        group: LeaseKey,
        from: VoterIx,
        round: u64,
        out: &mut Vec<Action>,
    ) {
        let (quorum, implied_votes) = (self.needed_votes(group), self.implied_votes(group));
        // The number of a round is the time when it began.
        let asked = Instant::from_nanos(round);
        let next_due = self.renewal(asked);
        let Some(group_lease) = self.group_leases.get_mut(&group) else { return };
        // The lease has ended: the gate is closed first, and its requests are void.
        if group_lease.holder.is_open() && group_lease.holder.held_until(now).is_none() {
            return;
        }
        let was_open = group_lease.holder.is_open();
        if let Some(until) = group_lease.holder.count_vote(now, from, round, quorum, implied_votes)
        {
            group_lease.set_gate(Some(until), out);
            if !was_open {
                group_lease.won = true;
                group_lease.lapsed = group_lease.last_holder.clone();
            }
            group_lease.urgent_since.0.take_if(|since| asked >= *since);
            group_lease.granted_request.0 = asked;
            group_lease.answer_time.0 = now.since(asked);
            let due = group_lease.renewal_due.0.replace(next_due);
            if let Some(due) = due.filter(|due| asked >= *due) {
                self.renewals.0.granted(now, due, &self.terms);
            }
            group_lease.handovers.finish(now, self.me);
            if let Some((_, epoch)) = group_lease.raised_epoch.filter(|(first, _)| round >= *first)
            {
                (group_lease.epoch, group_lease.raised_epoch) = (epoch, None);
            }
            self.record_holder(now, group, self.me, until);
        }
    }

    pub(super) fn handle_denial(
        &mut self,
        now: Instant,
        group: LeaseKey,
        from: VoterIx,
        round: u64,
        why: Denial,
        out: &mut Vec<Action>,
    ) {
        if self.is_replaced(now, group, from, round, why) {
            self.group_leases
                .entry(group)
                .and_modify(|own| own.loss.0 = Some(LossReason::Replaced));
            // It is not off, whatever was said, so this node needs its vote again.
            self.proofs.peer_votes(from);
            return self.close_gate(now, group, None, out);
        }
        // A lent vote counts without a request. Its voter may have returned and refuse.
        if self.implied_votes(group).has(from) {
            return;
        }
        let quorum = self.needed_votes(group);
        // Do not wait for silent voters. Otherwise two candidates that share the remaining votes
        // would take turns in holding them until a timeout, and neither would win.
        let possible = self.heard(now).union(self.implied_votes(group));
        let soon = self.terms.quick_interval();
        let Some(group_lease) = self.group_leases.get_mut(&group) else { return };
        if round != group_lease.holder.last_round() || !group_lease.holder.is_requesting() {
            return;
        }
        group_lease.repeat_if_successor(now);
        if group_lease.handle_denial(now, soon, (from, why), possible, quorum)
            && !group_lease.holder.is_open()
        {
            self.withdraw_request(now, group, out);
        }
    }

    /// A candidate that cannot win releases its votes and retries later.
    pub(super) fn withdraw_request(
        &mut self,
        now: Instant,
        group: LeaseKey,
        out: &mut Vec<Action>,
    ) {
        let (majority, terms) = (self.majority(), self.terms);
        if let Some(group_lease) = self.group_leases.get_mut(&group) {
            group_lease.schedule_retry(now, &terms, majority);
        }
        self.close_gate(now, group, None, out);
    }

    /// Closes the gate and voids every round. Only then it releases the votes.
    pub(super) fn close_gate(
        &mut self,
        now: Instant,
        group: LeaseKey,
        successor: Option<VoterIx>,
        out: &mut Vec<Action>,
    ) {
        if self.gate.is_none() {
            return;
        }
        self.record_release(now, group, self.me, successor);
        let Some(group_lease) = self.group_leases.get_mut(&group) else { return };
        let requested = (group_lease.active_list().id(), group_lease.holder.close());
        let more = group_lease
            .growth
            .take()
            .map(|growth| (group_lease.list.id(), growth.holder.last_round()));
        // The next request is for all addresses.
        self.addresses_added |= more.is_some();
        group_lease.won = false;
        group_lease.renewal_due.0 = None;
        group_lease.raised_epoch = None;
        group_lease.successor = None;
        group_lease.pending = Pending::default();
        group_lease.urgent_since.0 = None;
        if let Some(next) = successor {
            group_lease.handovers.begin(next);
        }
        group_lease.set_gate(None, out);
        // An unreliable gate may still be open, so its votes are not released, including this
        // node's own. They end by themselves.
        if group_lease.candidate.frozen {
            return;
        }
        let still_serves = group_lease.plain_term().is_some();
        group_lease.reported.take_if(|_| still_serves);
        for (list, round) in std::iter::once(requested).chain(more) {
            self.release(now, list, round, successor, out);
        }
        if still_serves {
            // The others take a release for the end of the service.
            self.report_change(now, group, out);
        }
    }

    /// Releases the votes for a list: no gate is open by them, and no round up to this one counts.
    pub(super) fn release(
        &mut self,
        now: Instant,
        list: ListId,
        round: u64,
        successor: Option<VoterIx>,
        out: &mut Vec<Action>,
    ) {
        let (Some(gate), me) = (self.gate, self.me) else { return };
        let voter = self.voter_mut(list);
        if voter.is_some_and(|voter| voter.release(now, me, gate, round, successor)) {
            self.save_vote(now, list, out);
        }
        for to in self.other_voters() {
            let entry = Entry { list, payload: Payload::Release { gate, round, successor } };
            out.push(Action::Send { to, entry });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use super::*;
    use crate::parts::lease::{Candidate, Rank, Setup, Verdict};
    use vipd_data::votes::list::AddressList;
    use vipd_data::votes::stored::StoredRecord;
    use vipd_formats::config;
    use vipd_formats::types::{Digest, FilePlace, GateId, Incarnation, NameId, Priority};

    const GROUP: LeaseKey = LeaseKey::Group(FilePlace(0));

    /// A lease with a single voter, which holds its group.
    fn holding_lease(now: Instant, out: &mut Vec<Action>) -> (Lease, Candidate) {
        let digest = Digest(1);
        let setup = Setup {
            me: VoterIx(0),
            names: NameId::numbered(1),
            terms: config::Lease::of(Duration::from_millis(200)),
            digest,
            voter_timeout: None,
            gate: Some(GateId(7)),
            record: StoredRecord::default(),
            nodes: 1,
            group_ids: Vec::new(),
            lists: BTreeMap::from([(GROUP, AddressList::new(false, [[192, 0, 2, 85].into()]))]),
            run: Incarnation(1),
            remembers: true,
            priorities: BTreeMap::new(),
        }
        .begun();
        let mut lease = Lease::new(now, &setup);
        let candidate =
            Candidate { able: true, rank: Rank::new(Priority::DEFAULT, 0), ..Candidate::NONE };
        lease.decide(now, GROUP, candidate, out);
        assert!(lease.held_until(now, GROUP).is_some());
        (lease, candidate)
    }

    #[test]
    fn an_unreliable_gate_does_not_release_its_own_vote() {
        let (now, mut out) = (Instant::from_nanos(1_000_000_000), Vec::new());
        for frozen in [false, true] {
            let (mut lease, candidate) = holding_lease(now, &mut out);
            lease.decide(
                now,
                GROUP,
                Candidate { able: false, keeps: true, frozen, ..candidate },
                &mut out,
            );
            let later = now + Duration::from_millis(201);
            lease.expire(later, &mut out);
            assert_eq!(lease.held_until(later, GROUP), None);
            let voter = lease.group_leases[&GROUP].voter.grant(later);
            assert_eq!(voter.is_some(), frozen, "frozen: {frozen}");
            let candidate = Candidate { able: false, keeps: true, frozen, ..candidate };
            let verdict = lease.decide(later, GROUP, candidate, &mut out);
            assert!(
                matches!(verdict, Some(Verdict::Lost(_))),
                "its addresses must be removed: {verdict:?}"
            );
        }
    }
}
