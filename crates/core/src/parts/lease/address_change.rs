//! Changed addresses of a group that is held.
//!
//! Removed addresses are given up at once. For added ones, this node requests votes for the new
//! list beside the old one, and serves the new addresses once it has a majority for all of them. So
//! every served address always has votes, and adding an address interrupts nothing.

use std::collections::BTreeMap;

use vipd_data::event::Action;
use vipd_data::votes::list::AddressList;
use vipd_data::votes::stored::OpenGate;
use vipd_formats::types::{FilePlace, Instant, ListId, VoterIx};
use vipd_formats::wire::peer::{Denial, Entry, Payload};

use crate::parts::lease::votes::holder::Holder;
use crate::parts::lease::votes::voter::{VoteRequest, Voter};

use super::{GroupLease, Growth, Lease, LeaseKey, Setup};

impl Lease {
    /// Takes over a group that an earlier run of this daemon left open in the kernel.
    pub fn resume(&mut self, now: Instant, group: impl Into<LeaseKey>, open: &OpenGate) {
        let group = group.into();
        let Some(group_lease) = self.group_leases.get_mut(&group) else { return };
        let left = AddressList::new(group_lease.list.is_strict(), open.addresses.iter().copied());
        let covered = group_lease.list.intersection(&left);
        if covered.addresses().is_empty() || open.until <= now {
            return;
        }
        group_lease.holder = Holder::resumed(open.until);
        self.old_lists_until = self.old_lists_until.max(open.until);
        self.serve_subset(now, group, &covered);
        self.index_lists();
    }

    /// A held group goes on with `covered`: all of its addresses, or those that it has votes for.
    fn serve_subset(&mut self, now: Instant, group: LeaseKey, covered: &AddressList) {
        let Some(group_lease) = self.group_leases.get_mut(&group) else { return };
        group_lease.growth = None;
        if covered.id() != group_lease.list.id() {
            let growth =
                Growth { covered: covered.clone(), holder: Holder::default(), ask_at: now };
            group_lease.growth = Some(growth);
            // The request for all addresses goes with a renewal, so that renewal is sent now.
            group_lease.urgent_since.0 = Some(now);

            if !self.knows(covered.id()) {
                let voter = self.new_voter(covered);
                self.store_voter(covered.clone(), voter);
            }
            // The epoch does not change, even if an earlier run began it.
            let (epoch, _) = self.voter(covered.id()).map(Voter::epoch).unwrap_or_default();
            self.group_leases.entry(group).and_modify(|lease| lease.epoch = lease.epoch.max(epoch));
        }
    }

    /// Whether votes allow a group to serve an address. A held group may serve only the addresses
    /// that were granted.
    pub fn covers(&self, group: impl Into<LeaseKey>, ip: std::net::IpAddr) -> bool {
        let group = group.into();
        let growth = self.group_leases.get(&group).and_then(|lease| lease.growth.as_ref());
        growth.is_none_or(|growth| growth.covered.has(ip))
    }

    /// Whether a group may serve more addresses than at the last call.
    pub(crate) fn take_addresses_added(&mut self) -> bool {
        std::mem::take(&mut self.addresses_added)
    }

    /// Adopts the groups and addresses of a new file; `kept` maps the old positions of groups to
    /// the new ones. Addresses that stay are served without interruption.
    pub(crate) fn regroup(
        &mut self,
        now: Instant,
        setup: &Setup,
        kept: &BTreeMap<FilePlace, FilePlace>,
        out: &mut Vec<Action>,
    ) {
        let quiet = now + self.terms.quiet.max(setup.terms.quiet);
        for (old, mut group_lease) in std::mem::take(&mut self.group_leases) {
            let id = group_lease.list.id();
            let new = if let LeaseKey::Group(old) = old {
                kept.get(&old).copied().map(LeaseKey::Group)
            } else {
                setup.lists.iter().find(|(_, list)| list.id() == id).map(|(place, _)| *place)
            };
            let list = new.and_then(|new| setup.lists.get(&new));
            if list.is_none_or(|list| list.id() != id) {
                // The vote stays with the old list, whichever group has that list from now on.
                let voter = std::mem::take(&mut group_lease.voter);
                self.store_voter(group_lease.list.clone(), voter);
            }
            if let Some(new) = new.filter(|_| list.is_some()) {
                group_lease.group_id = setup.group_id(new);
                self.group_leases.insert(new, group_lease);
            } else {
                self.old_lists_until = self.old_lists_until.max(group_lease.holder.until());
            }
        }
        for (group, list) in &setup.lists {
            match self.group_leases.get(group) {
                Some(group_lease) if group_lease.list.id() == list.id() => {}
                Some(_) => self.set_list(now, *group, list, out),
                None => {
                    let voter = self.take_voter(list);
                    let mut group_lease = GroupLease::new(list.clone(), voter);
                    // Votes for the right to fence a node are dropped while the node has no fence
                    // device, so wait until any of them has ended.
                    group_lease.quiet_until =
                        if group.place().is_none() { quiet } else { Instant::BOOT };
                    group_lease.group_id = setup.group_id(*group);
                    self.group_leases.insert(*group, group_lease);
                }
            }
        }
        self.index_lists();
        self.addresses_added = true;
    }

    /// The file changed a group's addresses. The vote for the old list was already stored by the
    /// caller.
    fn set_list(
        &mut self,
        now: Instant,
        group: LeaseKey,
        list: &AddressList,
        out: &mut Vec<Action>,
    ) {
        let voter = self.take_voter(list);
        let Some(group_lease) = self.group_leases.get_mut(&group) else { return };
        let before = group_lease.active_list().clone();
        group_lease.list = list.clone();
        group_lease.epoch = group_lease.epoch.max(voter.epoch().0);
        (group_lease.voter, group_lease.growth, group_lease.reported) = (voter, None, None);
        let covered = before.intersection(list);
        let until = group_lease.holder.until();
        if !group_lease.holder.is_open() {
            group_lease.holder.close();
        } else if covered.addresses().is_empty() {
            group_lease.holder.close();
            group_lease.set_gate(None, out);
        } else {
            if covered.id() != before.id() {
                // The gate may be open for the removed addresses until the old votes end; nothing
                // renews them.
                group_lease.holder.limit_until(until);
                self.old_lists_until = self.old_lists_until.max(until);
            }
            self.serve_subset(now, group, &covered);
        }
    }

    /// Requests votes for all addresses of a group that has only some.
    pub(super) fn request_all(&mut self, now: Instant, group: LeaseKey, out: &mut Vec<Action>) {
        let (Some(gate), terms) = (self.gate, self.terms) else { return };
        let Some(group_lease) = self.group_leases.get_mut(&group) else { return };
        let (list, epoch) = (
            group_lease.list.id(),
            group_lease.raised_epoch.map_or(group_lease.epoch, |(_, epoch)| epoch),
        );
        let Some(growth) = group_lease.growth.as_mut().filter(|growth| now >= growth.ask_at) else {
            return;
        };
        if let Some(at) = growth.holder.requested_at() {
            if now >= at + terms.term / 2 {
                // Another node has some of them. Release the votes that arrived, so that it can get
                // them.
                let round = growth.holder.close();
                growth.ask_at = now + terms.vote;
                // Not if the open gate still relies on votes for this same list, which the group
                // also had before.
                if now >= self.old_lists_until {
                    self.release(now, list, round, None, out);
                }
            }
            return;
        }
        let round = growth.holder.begin_round(now, terms.term);
        for to in self.other_voters() {
            let entry =
                Entry { list, payload: Payload::Request { gate, round, epoch, restart: false } };
            out.push(Action::Send { to, entry });
        }
        let own = VoteRequest { from: self.me, gate, round, epoch, restart: false };
        let votes = self.refusal(now, list).is_none();
        match votes.then(|| self.vote(now, list, &own, out)).flatten() {
            Some(Ok(())) => self.count_vote_for_all(now, group, self.me, round, out),
            Some(Err(why)) => self.handle_denial_for_all(group, why),
            None => {}
        }
    }

    /// Counts a vote for all addresses of a group that has only some.
    pub(super) fn count_vote_for_all(
        &mut self,
        now: Instant,
        group: LeaseKey,
        from: VoterIx,
        round: u64,
        out: &mut Vec<Action>,
    ) {
        let (quorum, implied_votes) = (self.quorum, self.implied_votes(group));
        let Some(group_lease) = self.group_leases.get_mut(&group) else { return };
        // The lease has ended: the gate is closed first, and its requests are void.
        if group_lease.holder.held_until(now).is_none() {
            return;
        }
        let Some(growth) = &mut group_lease.growth else { return };
        if let Some(until) = growth.holder.count_vote(now, from, round, quorum, implied_votes) {
            group_lease.holder = std::mem::take(&mut growth.holder);
            group_lease.growth = None;
            group_lease.set_gate(Some(until), out);
            self.addresses_added = true;
        }
    }

    /// A voter refused all addresses of a group that has only some. The granted ones are not
    /// affected.
    pub(super) fn handle_denial_for_all(&mut self, group: LeaseKey, why: Denial) {
        if let (Some(group_lease), Denial::Epoch { highest }) =
            (self.group_leases.get_mut(&group), why)
        {
            group_lease.record_epoch(highest.saturating_add(1));
        }
    }

    /// The group that requested votes for this list, and whether they are for more addresses than
    /// it serves.
    pub(super) fn requested_group(&self, list: ListId) -> Option<(LeaseKey, bool)> {
        if let Some(group) = self.key(list) {
            let grows = self.group_leases.get(&group).is_some_and(|lease| lease.growth.is_some());
            return Some((group, grows));
        }
        let covered =
            |lease: &GroupLease| lease.growth.as_ref().is_some_and(|g| g.covered.id() == list);
        let mut group_leases = self.group_leases.iter().filter(|(_, lease)| covered(lease));
        group_leases.next().map(|(group, _)| (*group, false))
    }
}
