//! Handling of messages from other voters.

use std::collections::BTreeSet;

use vipd_data::event::Action;
use vipd_formats::types::{Instant, ListId, VoterIx};
use vipd_formats::wire::peer::{Denial, Entry, Message, Payload, Report};

use crate::parts::health::handover::YieldReason;
use crate::parts::lease::votes::voter::VoteRequest;

use super::{ChangedGroups, GroupLease, Lease, LeaseKey};

impl Lease {
    /// A session with a new run of `from` began.
    pub(crate) fn session_started(&mut self, now: Instant, from: VoterIx, out: &mut Vec<Action>) {
        // The return of the vote must be stored before anything is sent to that run.
        self.return_borrowed_vote(from, out);
        self.exchange_records(now, from, out);
        if let Some(peer) = self.peers.get_mut(from.index()) {
            if peer.is_stopped() {
                self.proofs.forget(from);
            }
            peer.renewed(now);
            self.proofs.peer_started(from);
            for group_lease in self.group_leases.values_mut() {
                group_lease.holder.forget_vote_of(from);
                if let Some(growth) = &mut group_lease.growth {
                    growth.holder.forget_vote_of(from);
                }
            }
            self.report_to(now, from, out);
            self.request_missing_votes(now, out);
        }
    }

    /// Two machines use the name of `from`.
    pub(crate) fn duplicate_seen(&mut self, now: Instant, from: VoterIx) {
        if let Some(peer) = self.peers.get_mut(from.index()) {
            peer.saw_duplicate(now);
        }
    }

    /// Handles an authenticated message; `now` must be read after its arrival. Returns the groups
    /// whose next step may have changed. A mere renewal changes none.
    pub fn receive(
        &mut self,
        now: Instant,
        from: VoterIx,
        message: &Message,
        out: &mut Vec<Action>,
    ) -> ChangedGroups {
        let lost_contact = self.lost_contact(now, from);
        let alive = self.silence_limit();
        let Some(peer) = self.peers.get_mut(from.index()).filter(|_| from != self.me) else {
            return ChangedGroups::NOTHING;
        };
        let known = peer.repeats_head(now, &message.head, alive);
        let fresh = peer.receive(now, message.head);
        peer.update_deaf_since(now, self.me);
        self.heard_since_start = self.heard_since_start.with(from);
        self.receive_from_borrower(now, from, out);
        let was_alone = self.must_meet_majority();
        self.update_boot(now);
        if let Some(silence) = lost_contact {
            self.regain_contact(now, silence);
        }
        let known = known && was_alone == self.must_meet_majority() && lost_contact.is_none();
        // A vote counts only between hosts with the same record.
        let same = message.head.active == self.digest;
        if fresh {
            self.host_restarted(now, from, out);
        }
        let mut changed = if known { ChangedGroups::NOTHING } else { ChangedGroups::ALL };
        self.request_addresses(from, message, out);
        for (place, Entry { list, payload }) in message.entries.iter().enumerate() {
            if matches!(payload, Payload::Stopped | Payload::Fenced { .. }) {
                // This may concern every group.
                changed = ChangedGroups::ALL;
            }
            for group in self.keys(*list) {
                let is_doubted = self.record_doubt(now, group, payload);
                if is_doubted || self.is_news(now, group, from, payload) {
                    changed.add(group);
                }
            }
            let is_current = fresh || corrects_release(&message.entries[..place], *list, payload);
            self.receive_entry(now, from, (same, is_current), (*list, payload), out);
            for group in self.keys(*list) {
                if self.group_leases.get(&group).is_some_and(|lease| lease.won) {
                    changed.add(group);
                }
            }
        }
        if self.addresses_added { ChangedGroups::ALL } else { changed }
    }

    fn request_addresses(&self, from: VoterIx, message: &Message, out: &mut Vec<Action>) {
        let about = |entry: &&Entry| {
            matches!(
                entry.payload,
                Payload::Request { .. } | Payload::Report(_) | Payload::Unresolved(_)
            )
        };
        let named = message.entries.iter().filter(about).map(|entry| entry.list);
        let unknown: BTreeSet<_> = named.filter(|list| !self.knows(*list)).collect();
        out.extend(unknown.into_iter().map(|list| {
            let entry = Entry { list, payload: Payload::ListQuery };
            Action::Send { to: from, entry }
        }));
    }

    /// Handles one entry; `same` is whether the sender has the same record, `fresh` whether no later
    /// message was received before.
    #[allow(clippy::wildcard_enum_match_arm, reason = "most entries are for other components")]
    fn receive_entry(
        &mut self,
        now: Instant,
        from: VoterIx,
        (same, fresh): (bool, bool),
        (list, payload): (ListId, &Payload),
        out: &mut Vec<Action>,
    ) {
        match payload {
            &Payload::Request { gate, round, epoch, restart } if same => {
                let request = VoteRequest { from, gate, round, epoch, restart };
                self.handle_request(now, list, &request, out);
            }
            &Payload::Request { gate, round, .. } => {
                let payload = Payload::Deny { gate, round, why: Denial::Config };
                out.push(Action::Send { to: from, entry: Entry { list, payload } });
                self.send_record(now, Some(from), out);
            }
            Payload::ConfigHash { name, value } if fresh => {
                self.peers[from.index()].add_config_hash(*name, *value);
            }
            Payload::Stopped => self.handle_stop(now, from, out),
            Payload::Grant { gate, round } if Some(*gate) == self.gate => {
                self.measure_answer(now, from, *round);
                self.handle_answer(now, (list, from), (*round, Ok(())), out);
            }
            Payload::Deny { gate, round, why } if Some(*gate) == self.gate => {
                self.measure_answer(now, from, *round);
                self.handle_answer(now, (list, from), (*round, Err(*why)), out);
            }
            &Payload::Release { gate, round, successor } => {
                let request = VoteRequest { from, gate, round, epoch: 0, restart: false };
                self.handle_release(now, list, &request, successor, out);
            }
            Payload::Fenced { node, id } => self.handle_fenced(now, *node, *id, out),
            Payload::Report(report) if fresh => {
                let groups = self.keys(list);
                groups.for_each(|group| self.handle_report(now, (group, list), from, report, out));
            }
            &Payload::Move { to } => self.keys(list).for_each(|k| _ = self.order_move(now, k, to)),
            Payload::ListQuery => self.send_list(now, list, from, out),
            Payload::Addresses(received) => _ = self.add_addresses(now, list, received),
            Payload::Unresolved(held) => self.answer_unresolved(now, (list, from), held, out),
            Payload::Lend => self.borrow(from, out),
            Payload::Restarting => self.renew_for_other_restart(now, out),
            Payload::LongRestarts => self.peers[from.index()].set_wants_long_restarts(),
            _ => {}
        }
    }

    /// Measures the round trip: a round's number is the time when it began.
    fn measure_answer(&mut self, now: Instant, from: VoterIx, round: u64) {
        let prompt = self.terms.quick_interval();
        self.peers[from.index()].handle_answer(now, Instant::from_nanos(round), prompt);
    }

    /// A gate released a list: it is closed, and no round up to that of `ask` can open it.
    fn handle_release(
        &mut self,
        now: Instant,
        list: ListId,
        request: &VoteRequest,
        successor: Option<VoterIx>,
        out: &mut Vec<Action>,
    ) {
        let VoteRequest { from, gate, round, .. } = *request;
        let has_same_record = self.peers[from.index()].has_digest(self.digest);
        let released = self.voter_mut(list).is_some_and(|voter| {
            // This also resolves a vote that this voter may have forgotten.
            let forgotten = has_same_record && voter.node_reported(from, None);
            voter.release(now, from, gate, round, successor) || forgotten
        });
        for group in self.keys(list) {
            self.peers[from.index()].released_list(group, list);
            self.record_release(now, group, from, successor);
            let Some(group_lease) = self.group_leases.get_mut(&group) else { continue };
            // The node released its votes as a candidate. It never held the group.
            if group_lease.replaced.0.is_some_and(|vote| vote.to == from) {
                group_lease.replaced.0 = None;
            }
            if let Some(next) = successor {
                group_lease.handovers.begin(next);
                if next == self.me {
                    group_lease.set_successor(now);
                }
            }
            group_lease.votes_freed(now);
        }
        if released {
            self.save_vote(now, list, out);
        }
    }

    fn handle_report(
        &mut self,
        now: Instant,
        (group, list): (LeaseKey, ListId),
        from: VoterIx,
        report: &Report,
        out: &mut Vec<Action>,
    ) {
        let alive = self.silence_limit();
        self.peers[from.index()].store_report(now, group, (list, *report), alive);
        self.handle_unresolved(now, (group, list), from, report, out);
        let Some(group_lease) = self.group_leases.get_mut(&group) else { return };
        if !report.holds.is_zero() {
            group_lease.handovers.finish(now, from);
        }
        if !group_lease.holder.is_open() {
            group_lease.record_epoch(report.epoch);
            if !report.holds.is_zero() {
                self.record_holder(now, group, from, now + report.holds);
            }
        }
    }

    /// An operator wants to move the group to `to`. Returns whether this node holds the group and
    /// can do that.
    pub(crate) fn order_move(
        &mut self,
        now: Instant,
        group: impl Into<LeaseKey>,
        to: VoterIx,
    ) -> bool {
        let group = group.into();
        let Some(group_lease) = self.movable_group(now, group, to) else { return false };
        group_lease.pending.order(now, to);

        // The answer to a renewal shows that the target is awake.
        group_lease.urgent_since.0 = Some(now);
        true
    }

    /// A group that is kept together with this one is at `to`, or moves there. Returns whether this
    /// node holds this group and can follow.
    pub(crate) fn follow_to(
        &mut self,
        now: Instant,
        group: impl Into<LeaseKey>,
        to: VoterIx,
    ) -> bool {
        let group = group.into();
        if !self.can_take(now, group, to) {
            return false;
        }
        let group_lease = self.movable_group(now, group, to);
        group_lease
            .map(|lease| lease.successor.get_or_insert((to, YieldReason::Together)))
            .is_some()
    }

    /// The lease of a group that this node holds, if `to` can take it.
    fn movable_group(
        &mut self,
        now: Instant,
        group: LeaseKey,
        to: VoterIx,
    ) -> Option<&mut GroupLease> {
        let report = self.peers.get(to.index())?.report_on(now, group, self.silence_limit())?;
        let moves = report.priority.is_some() && to != self.me && self.can_win(now, group, to);
        let group_lease = self.group_leases.get_mut(&group)?;
        Some(group_lease).filter(|lease| moves && lease.holder.held_until(now).is_some())
    }
}

/// Whether a report says that its sender still serves by plain VRRP, although it has just given
/// its votes back. A release counts even if it was overtaken, so this report must count, too.
fn corrects_release(earlier: &[Entry], list: ListId, payload: &Payload) -> bool {
    let holds = matches!(payload, Payload::Report(report) if !report.holds.is_zero());
    let is_release =
        |entry: &Entry| entry.list == list && matches!(entry.payload, Payload::Release { .. });
    holds && earlier.iter().any(is_release)
}
