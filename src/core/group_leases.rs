//! Connects the groups with the lease, and tells the kernel's gate which addresses belong to which
//! group.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;

use crate::config::{self, Config, Member};
use crate::types::{FilePlace, GateId, GroupId, Instant, VoterIx, Voters};
use crate::wire::peer::{Head, Message};

use super::event::{Action, Resume};
use super::group::Group;
use super::lease::{AddressList, Lease, Setup, StoredVote, Transition, Verdict, YieldReason};
use super::message;
use super::rank::Rank;
use super::reason::Reason;
use super::{Node, why};

/// Verdicts for one group in one step: at most it wins the lease and gives it up again at once.
const MAX_VERDICTS: usize = 3;

/// The smallest range with all these groups.
fn range_of<'a>(ids: impl Iterator<Item = &'a GroupId>) -> RangeInclusive<GroupId> {
    let empty = (GroupId::NONE, GroupId::FIRST);
    let (first, last) = ids.fold(empty, |(first, last), id| (first.min(*id), last.max(*id)));
    first..=last
}

impl Node {
    /// Creates the lease, if the configuration needs one, from the state of an earlier run.
    pub(super) fn start_lease(&mut self, now: Instant, start: &Resume, out: &mut Vec<Action>) {
        if !self.config.needs_lease() && !self.is_witness() {
            self.lease = None;
            return;
        }
        let mut setup = self.lease_setup();
        setup.gate = start.gate;
        setup.record = self.record.clone();
        // A voter that lent its vote has voted for no other node, even if its votes were lost.
        let is_strict = setup.lists.values().any(AddressList::is_strict);
        setup.remembers = start.votes.is_some() || start.lent.is_some() && !is_strict;
        let mut lease = Lease::new(now, &setup);
        for (list, vote) in start.votes.iter().flatten() {
            lease.restore_vote(now, list, *vote);
        }
        for (place, group) in
            FilePlace::all().zip(&self.config.groups).filter(|(_, g)| g.safety.is_leased())
        {
            let open = start.open.get(&group.name).filter(|_| Self::can_resume(start, group));
            if let Some(open) = open {
                lease.resume(now, place, open);
            }
        }
        let lent = start.lent.as_deref().map(|name| self.voter_ix(name));
        let borrowed = start.borrowed.iter().filter_map(|name| self.voter_ix(name));
        lease.resume_loans(now, lent, borrowed.fold(Voters::NONE, Voters::with));
        lease.listen_first(now);
        lease.set_config_hashes(now, &self.config);
        lease.set_affinity(self.affinity_maps());
        self.lease = Some(lease);
        self.announce_watchdog();
        self.with_lease(out, |lease, out| lease.start(now, out));
    }

    /// Whether this run may take over a group that an earlier run left open: it must have one of
    /// the same addresses, and know who votes.
    pub(super) fn can_resume(start: &Resume, group: &config::Group) -> bool {
        let open = start.open.get(&group.name);
        !group.safety.is_leased()
            || start.record.record.is_some()
                && open.is_some_and(|open| {
                    group.addresses.iter().any(|a| open.addresses.contains(&a.ip))
                })
    }

    fn lease_setup(&self) -> Setup {
        let me = self.config.voter_ix(Member::Node(self.me));
        let gate = self.lease.as_ref().and_then(Lease::gate);
        Setup { gate, group_ids: self.order.clone(), ..Setup::new(&self.config, me, self.run) }
    }

    /// Lets the lease act, if there is one.
    pub(super) fn with_lease<T>(
        &mut self,
        out: &mut Vec<Action>,
        act: impl FnOnce(&mut Lease, &mut Vec<Action>) -> T,
    ) -> Option<T> {
        Some(act(self.lease.as_mut()?, out))
    }

    /// Gives up the groups whose lease has ended. This comes before anything else at a new moment.
    /// Returns whether there were any.
    pub(super) fn expire_leases(&mut self, now: Instant, out: &mut Vec<Action>) -> bool {
        let over = self.with_lease(out, |lease, out| lease.expire(now, out)).unwrap_or_default();
        for place in over.iter().filter_map(|key| key.place()) {
            // The rest of this step must not see the group as Active.
            if let Some(id) = self.order.get(place.index()) {
                self.update_lease(now, place, *id, out);
            }
        }
        !over.is_empty()
    }

    /// Updates when the lease must next act on the group at `place`.
    fn update_lease_deadline(&mut self, now: Instant, place: FilePlace) {
        let due = self.lease.as_ref().and_then(|lease| lease.due(now, place));
        if let Some(kept) = self.lease_deadlines.get_mut(place.index()) {
            *kept = due;
        }
    }

    pub(super) fn lease_deadline(&self) -> Option<Instant> {
        let heartbeat = self.lease.as_ref()?.heartbeat_at();
        self.lease_deadlines
            .iter()
            .flatten()
            .copied()
            .chain(self.fencing.fence_lease_due)
            .chain([heartbeat])
            .min()
    }

    /// The groups with something due now, as one range. When this node reports to the others, these
    /// are all groups, because the reports of the others expire.
    pub(super) fn due_groups(&self, now: Instant) -> RangeInclusive<GroupId> {
        if self.lease.as_ref().is_some_and(|lease| now >= lease.heartbeat_at()) {
            return super::EVERY_GROUP;
        }
        let is_due = |at: Option<Instant>| at.is_some_and(|at| now >= at);
        let leases = self.lease_deadlines.iter().zip(&self.order).filter(|(due, _)| is_due(**due));
        let groups = self.groups.iter().filter(|(_, g)| {
            let gap = g.gap.deadline();
            is_due(g.due()) || is_due(g.addresses.announce_at()) || is_due(gap)
        });
        range_of(groups.map(|(id, _)| id).chain(leases.map(|(_, id)| id)))
    }

    pub(super) fn tick_lease(&mut self, now: Instant, out: &mut Vec<Action>) {
        self.ask_silent_voters(now, out);
        self.with_lease(out, |lease, out| lease.tick(now, out));
    }

    pub(super) fn peer(
        &mut self,
        now: Instant,
        from: VoterIx,
        message: &Message,
        out: &mut Vec<Action>,
    ) -> RangeInclusive<GroupId> {
        self.receive_fencing_news(now, from, message, out);
        let changed = self.with_lease(out, |lease, out| lease.receive(now, from, message, out));
        self.receive_move_orders(now, message, out);
        self.receive_loan_answer(from, message);
        self.receive_decisions(now, from, message, out);
        self.receive_health(now, from, message);
        self.receive_moves(now, from, message, out);
        for entry in &message.entries {
            if let Some(place) = self.lease.as_ref().and_then(|lease| lease.place(entry.list)) {
                self.update_lease_deadline(now, place);
            }
        }
        let is_changed = |place| changed.as_ref().is_none_or(|changed| changed.has(place));
        let groups = FilePlace::all().zip(&self.order).filter(|(place, _)| is_changed(*place));
        range_of(groups.map(|(_, id)| id))
    }

    pub(super) fn on_peer_session(&mut self, now: Instant, from: VoterIx, out: &mut Vec<Action>) {
        self.with_lease(out, |lease, out| lease.session_started(now, from, out));
        self.send_decisions(now, from, out);
    }

    pub(super) fn on_duplicate_peer(&mut self, now: Instant, from: VoterIx, out: &mut Vec<Action>) {
        self.with_lease(out, |lease, _| lease.duplicate_seen(now, from));
        out.push(Action::note(now, message::Voter::Twin(&self.voter_name(from))));
    }

    /// The kernel's gate was missing at the start and is there now. [`Event::Gate`] follows once it
    /// is on every interface.
    ///
    /// [`Event::Gate`]: super::event::Event::Gate
    pub(super) fn on_gate_opened(&mut self, now: Instant, gate: GateId, out: &mut Vec<Action>) {
        self.gate_id = Some(gate);
        if let Some(lease) = &mut self.lease {
            lease.set_gate(now, gate);
            // They are stored for the next run that finds this gate.
            out.push(Action::SaveBorrowedVotes(lease.borrowed()));
        }
        self.guarded.clear();
        self.guard(out);
        // Clients of a plain VRRP router must not wait for its next advert.
        self.each_group(out, |group, out| {
            if group.is_active() {
                group.extend_gate(now, out);
            }
        });
    }

    /// The kernel's gate became usable or unusable.
    pub(super) fn on_gate_state(
        &mut self,
        now: Instant,
        gate: Result<(), Box<str>>,
        out: &mut Vec<Action>,
    ) {
        if self.gate == gate {
            return;
        }
        if self.gate.is_ok() != gate.is_ok() {
            self.gate_since = now;
        }
        let fact = match &gate {
            Ok(()) => message::Gate::Ready,
            Err(why) => message::Gate::Missing { why, leased: self.lease.is_some() },
        };
        out.push(Action::note(now, fact));
        self.gate = gate;
        if let Err(why) = self.gate.clone() {
            self.each_group(out, |group, out| {
                if group.is_leased() {
                    group.lose_lease(now, Reason::NoGate(why.clone()), out);
                }
            });
        }
    }

    // ---- after each event ----

    pub(super) fn update_leases(
        &mut self,
        now: Instant,
        touched: &RangeInclusive<GroupId>,
        out: &mut Vec<Action>,
    ) {
        self.lease_deadlines.resize(self.order.len(), None);
        if self.lease.is_none() {
            return self.lease_deadlines.fill(None);
        }
        for place in 0..self.order.len() {
            let id = self.order[place];
            if touched.contains(&id) && self.groups.get(&id).is_some_and(Group::is_leased) {
                self.update_lease(now, FilePlace::from_index(place), id, out);
            }
        }
    }

    pub(super) fn update_lease(
        &mut self,
        now: Instant,
        place: FilePlace,
        id: GroupId,
        out: &mut Vec<Action>,
    ) {
        let gate = self.gate.is_ok();
        for _ in 0..MAX_VERDICTS {
            self.show_holder(now, place, id, out);
            self.rejoin_partners(now, place);
            let Some(group) = self.groups.get(&id) else { return };
            let candidate = group.candidate(gate);
            let verdict = self
                .with_lease(out, |lease, out| lease.decide(now, place, candidate, out))
                .flatten();
            let Some(verdict) = verdict else { break };
            let won = self.lease.as_mut().filter(|_| verdict == Verdict::Won);
            let before = won.and_then(|lease| lease.take_replaced_holder(place));
            let before = before.map(|(holder, gate_closed)| {
                self.record_closed_gate(id, gate_closed);
                holder
            });
            let why = self.verdict_reason(now, place, before, &verdict);
            if verdict == Verdict::Won {
                self.check_old_holder(now, id, before);
            }
            self.with_group(id, out, |group, out| match &verdict {
                Verdict::Won => group.become_active(now, why, out),
                Verdict::Lost(_) | Verdict::Yield { .. } => group.lose_lease(now, why, out),
            });
            if let Verdict::Yield { to, .. } = verdict {
                self.move_partners(now, place, to, out);
            }
        }
        let closed = self.lease.as_ref().is_none_or(|l| l.held_until(now, place).is_none());
        if closed {
            self.with_group(id, out, |group, out| {
                group.end_resume(now);
                group.send_priority0_advert(out);
            });
        }
        self.update_lease_deadline(now, place);
    }

    /// Tells a group the holder's rank, so that it can confirm its better health before it asks for
    /// the group.
    pub(super) fn show_holder(
        &mut self,
        now: Instant,
        place: FilePlace,
        id: GroupId,
        out: &mut Vec<Action>,
    ) {
        let holder = self.lease.as_ref().and_then(|lease| lease.holder(now, place));
        if let Some((holder, _)) = holder {
            self.remember_holder(id, holder);
            self.record_holder(now, id, holder);
        }
        let is_proxy_down = holder.filter(|(_, rank)| rank.is_unfit()).is_some_and(|(node, _)| {
            let is_down =
                |g: &Group| self.peer_health.is_proxy_down(now, node.index(), &g.config.name);
            self.groups.get(&id).is_some_and(is_down)
        });
        let holder = holder.map(|(_, rank)| rank);
        self.with_group(id, out, |group, out| {
            if is_proxy_down {
                group.end_recovery_delay();
            }
            group.recheck_if_better(now, holder, out);
        });
    }

    /// The reason for a verdict; `before` is the node whose lease ended without a release.
    fn verdict_reason(
        &self,
        now: Instant,
        place: FilePlace,
        before: Option<VoterIx>,
        verdict: &Verdict,
    ) -> Reason {
        let Some(lease) = &self.lease else { return Reason::Ready };
        let group = self.order.get(place.index()).and_then(|id| self.groups.get(id));
        match verdict {
            Verdict::Won => match before {
                Some(voter) if lease.is_alive(now, voter) => {
                    Reason::LeaseEnded { holder: self.voter_name(voter) }
                }
                Some(voter) => Reason::Silent { holder: self.voter_name(voter), span: None },
                None => {
                    let votes = lease
                        .group_lease(place)
                        .map_or(Voters::NONE, super::lease::GroupLease::votes);
                    let votes = votes.iter().filter(|voter| lease.has_vote(*voter)).count();
                    let free = Reason::Free { votes, of: lease.voter_count() };
                    let by = group.and_then(|group| self.last_holder(group));
                    by.map_or(free, |by| Reason::GivenUp { by: by.to_owned() })
                }
            },
            Verdict::Lost(why) => {
                let silent = lease.silent_voters(now).map(|v| self.voter_name(v)).collect();
                Reason::LeaseLost { why: *why, silent }
            }
            Verdict::Yield { to, why: YieldReason::Better(theirs) } => {
                let own = group.map_or(Rank::NONE, Group::rank);
                let how =
                    why::advantage(*theirs, own.with_conflicts(lease.own_conflicts(now, place)));
                let problems = group.map(why::problems).unwrap_or_default();
                Reason::Outranked { by: self.voter_name(*to), how, problems }
            }
            Verdict::Yield { to, why: YieldReason::Ordered } => {
                Reason::Ordered { to: self.voter_name(*to) }
            }
            Verdict::Yield { to, why: YieldReason::Split } => {
                Reason::Split { to: self.voter_name(*to) }
            }
            Verdict::Yield { to, why: YieldReason::Together } => {
                let (to, others) = (self.voter_name(*to), self.partner_names(place));
                Reason::Together(format!("{others}, which {to} has or is to have"))
            }
        }
    }

    fn voter_ix(&self, name: &str) -> Option<VoterIx> {
        VoterIx::all().zip(self.config.voters()).find(|(_, is)| is.name == name).map(|(ix, _)| ix)
    }

    pub(super) fn voter_name(&self, voter: VoterIx) -> String {
        let name = self.config.voters().nth(voter.index()).map(|v| v.name.to_owned());
        name.unwrap_or_else(|| "another host".to_owned())
    }

    /// Every vote of this node, with its addresses.
    pub fn votes(&self) -> Vec<(AddressList, StoredVote)> {
        self.lease.iter().flat_map(Lease::votes).collect()
    }

    /// Reads interfaces and addresses again if they may have changed, or if votes allow further
    /// addresses. Returns whether it did.
    pub(super) fn refresh_if_outdated(&mut self, now: Instant, out: &mut Vec<Action>) -> bool {
        self.needs_refresh |= self.lease.as_mut().is_some_and(Lease::take_addresses_added);
        let is_due = self.needs_refresh && !self.resyncing;
        if is_due {
            self.needs_refresh = false;
            self.refresh(now, out);
        }
        is_due
    }

    /// Whether votes allow a group to have an address. An address of a group that is not held needs
    /// no votes.
    pub(super) fn may_serve_address(&self, id: GroupId, ip: IpAddr) -> bool {
        let lease = self.lease.as_ref().zip(self.place(id));
        lease.is_none_or(|(lease, place)| lease.covers(place, ip))
    }

    /// The head of every datagram to other voters.
    pub fn head(&self, now: Instant) -> Option<Head> {
        let lease = self.lease.as_ref().map(|lease| lease.head(now));
        lease.or_else(|| self.config.has_channel().then(|| self.plain_head(now)))
    }

    /// Tells the gate which address belongs to which group, if that changed. An address is listed
    /// before it is added, and until it is removed.
    pub(super) fn guard(&mut self, out: &mut Vec<Action>) {
        let mut guarded: BTreeMap<IpAddr, GroupId> = BTreeMap::new();
        for (id, group) in &self.groups {
            for slot in group.addresses.slots() {
                let leaves = slot.retired || group.is_retired();
                if !leaves || slot.have || slot.pending.is_some() {
                    let taken = leaves && guarded.contains_key(&slot.spec.ip);
                    if !taken {
                        // The group has no votes for an address that the file no longer gives it.
                        let closed = slot.retired && group.is_leased();
                        guarded.insert(slot.spec.ip, if closed { GroupId::NONE } else { *id });
                    }
                }
            }
        }
        // Addresses that a group should have, but that it has no votes for yet.
        let wanted = self.groups.values().filter(|group| !group.is_retired());
        for address in wanted.flat_map(|group| &group.config.addresses) {
            guarded.entry(address.ip).or_insert(GroupId::NONE);
        }
        // Addresses that an earlier run left behind, and that the file no longer has.
        let left = self.links.addresses().filter(|a| !self.links.is_loopback(a.index));
        for ip in left.map(|a| a.ip).filter(|ip| self.orphans.contains(ip)) {
            guarded.entry(ip).or_insert(GroupId::NONE);
        }
        if guarded != self.guarded {
            self.guarded.clone_from(&guarded);
            out.push(Action::GuardAddresses(guarded));
        }
    }

    // ---- another configuration ----

    /// Adapts the lease to the configuration now in force; `was` is the previous one.
    pub(super) fn switch_lease(&mut self, now: Instant, was: &Config, out: &mut Vec<Action>) {
        let setup = self.lease_setup();
        let priorities = setup.priorities.clone();
        match (&self.lease, self.config.needs_lease() || self.is_witness()) {
            (Some(_), true) => {
                let (change, config) =
                    (Transition::new(was, &self.config), Arc::clone(&self.config));
                self.with_lease(out, |lease, out| {
                    lease.switch(now, &setup, &change, out);
                    lease.set_config_hashes(now, &config);
                });
            }
            (None, true) => {
                let start = Resume { gate: self.gate_id, ..Resume::default() };
                self.start_lease(now, &start, out);
            }
            (_, false) => {
                if let Some(lease) = self.lease.take() {
                    self.record = lease.stored_record(now);
                }
            }
        }
        let affinity = self.affinity_maps();
        if let Some(lease) = &mut self.lease {
            lease.set_priorities(priorities);
            lease.set_affinity(affinity);
        }
        self.announce_watchdog();
    }
}
