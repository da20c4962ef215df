//! The lists of addresses that votes are for.
//!
//! While one gate has a vote for a list, no other gate gets a vote for a list that shares an
//! address with it. So the hosts can have different files. A voter that does not know a list asks
//! for its addresses once; after that, the list's id, a hash of the addresses, is enough.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use vipd_data::event::Action;
use vipd_data::votes::list::AddressList;
use vipd_data::votes::stored::{Grant, StoredVote};
use vipd_formats::types::{FilePlace, Instant, ListId, VoterIx, Voters};
use vipd_formats::wire::peer::{Addresses, Denial, Entry, Payload, Unresolved};

use crate::parts::lease::votes::voter::{VoteRequest, Voter};

use super::{Lease, LeaseKey};

/// How many lists are kept that no group of this host has.
const MAX_OTHER_LISTS: usize = 512;
/// How many lists may be partly received at a time.
const MAX_PARTIAL_LISTS: usize = 64;

/// A list that no group of this host has: another host's list, or a group's list before a change.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct OtherList {
    pub(super) list: AddressList,
    pub(super) voter: Voter,
}

/// All known lists, and which of them share addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct AddressLists {
    pub(super) others: BTreeMap<ListId, OtherList>,
    /// The groups of this host, by their list.
    places: BTreeMap<ListId, LeaseKey>,
    /// For each list, the lists that share an address with it. Empty while there are no others.
    overlapping: BTreeMap<ListId, BTreeSet<ListId>>,
    partial: BTreeMap<ListId, BTreeSet<IpAddr>>,
}

/// What a list without a group releases. A reload in the same tick of the clock may give it a group again,
/// whose first round must not count as released.
fn last_past_round(now: Instant) -> u64 {
    now.nanos().saturating_sub(1)
}

impl Lease {
    /// The group of this host that has this list.
    pub(crate) fn place(&self, list: ListId) -> Option<FilePlace> {
        self.key(list)?.place()
    }

    pub(super) fn key(&self, list: ListId) -> Option<LeaseKey> {
        self.lists.places.get(&list).copied()
    }

    /// The groups of this host that a list concerns: the one that has it, or else those that share
    /// an address with it.
    pub(super) fn keys(&self, list: ListId) -> impl Iterator<Item = LeaseKey> + use<> {
        let own = self.key(list);
        let overlapping = self.lists.overlapping.get(&list).filter(|_| own.is_none());
        let others: Vec<_> =
            overlapping.into_iter().flatten().filter_map(|other| self.key(*other)).collect();
        own.into_iter().chain(others)
    }

    pub(super) fn knows(&self, list: ListId) -> bool {
        self.lists.places.contains_key(&list) || self.lists.others.contains_key(&list)
    }

    pub(super) fn index_lists(&mut self) {
        let Self { group_leases, lists, .. } = self;
        lists.places = group_leases
            .iter()
            .map(|(group, group_lease)| (group_lease.list.id(), *group))
            .collect();
        if lists.others.is_empty() {
            return lists.overlapping.clear();
        }
        let all = group_leases.values().map(|lease| &lease.list);
        let all = all.chain(lists.others.values().map(|other| &other.list));
        update_overlaps(&mut lists.overlapping, all);
    }

    // ---- votes ----

    /// This voter's state for a list.
    pub(super) fn voter(&self, list: ListId) -> Option<&Voter> {
        match self.key(list) {
            Some(group) => self.group_leases.get(&group).map(|lease| &lease.voter),
            None => self.lists.others.get(&list).map(|other| &other.voter),
        }
    }

    pub(super) fn voter_mut(&mut self, list: ListId) -> Option<&mut Voter> {
        match self.key(list) {
            Some(group) => self.group_leases.get_mut(&group).map(|lease| &mut lease.voter),
            None => self.lists.others.get_mut(&list).map(|other| &mut other.voter),
        }
    }

    /// The part of the vote for a list that must survive a restart; `None` for a list without
    /// addresses.
    pub(crate) fn vote_for(&self, list: ListId) -> Option<(AddressList, StoredVote)> {
        let (list, voter) = match self.key(list) {
            Some(group) => self.group_leases.get(&group).map(|lease| (&lease.list, &lease.voter)),
            None => self.lists.others.get(&list).map(|other| (&other.list, &other.voter)),
        }?;
        (!list.addresses().is_empty()).then(|| (list.clone(), voter.stored()))
    }

    /// This voter's state for every list.
    pub(super) fn voters(&self) -> impl Iterator<Item = (&AddressList, &Voter)> {
        let own = self.group_leases.values().map(|lease| (&lease.list, &lease.voter));
        own.chain(self.lists.others.values().map(|other| (&other.list, &other.voter)))
    }

    pub(super) fn voters_mut(&mut self) -> impl Iterator<Item = (ListId, &mut Voter)> {
        let own = self.group_leases.values_mut().map(|lease| (lease.list.id(), &mut lease.voter));
        own.chain(self.lists.others.iter_mut().map(|(id, other)| (*id, &mut other.voter)))
    }

    /// The votes for addresses, as they must survive a restart.
    pub fn votes(&self) -> impl Iterator<Item = (AddressList, StoredVote)> {
        let all = self.voters().filter(|(list, _)| !list.addresses().is_empty());
        all.map(|(list, voter)| (list.clone(), voter.stored()))
    }

    /// This voter's state for the lists that share an address with this one.
    fn overlapping_voters(&self, list: ListId) -> impl Iterator<Item = &Voter> {
        let overlapping = self.lists.overlapping.get(&list).into_iter().flatten();
        overlapping.filter_map(|other| self.voter(*other))
    }

    /// Why a request is refused because of a vote for another list that shares an address.
    pub(super) fn refusal_by_overlap(
        &self,
        now: Instant,
        list: ListId,
        request: &VoteRequest,
    ) -> Option<Denial> {
        self.overlapping_voters(list).find_map(|voter| {
            if let Some(held) = voter.last_grant().filter(|held| held.gate != request.gate) {
                if now < held.until {
                    return Some(Denial::Held { by: held.to, left: held.until.since(now) });
                }
                if voter.is_strict() && voter.unfenced_grant().is_some() {
                    return Some(Denial::Unresolved { node: held.to });
                }
            }
            let (highest, of) = voter.epoch();
            let used_up =
                request.epoch < highest || (request.epoch == highest && request.gate != of);
            used_up.then_some(Denial::Epoch { highest })
        })
    }

    /// Of the votes for any address of a group that were not released, the one that lasts longest.
    pub(crate) fn last_vote(&self, group: impl Into<LeaseKey>) -> Option<Grant> {
        let group = group.into();
        let group_lease = self.group_leases.get(&group)?;
        let overlapping =
            self.overlapping_voters(group_lease.list.id()).filter_map(Voter::last_grant);
        overlapping.chain(group_lease.voter.last_grant()).max_by_key(|grant| grant.until)
    }

    /// The proof that this voter needs before it can vote for any address of a group.
    pub(super) fn unresolved_for(&self, now: Instant, group: LeaseKey) -> Option<Unresolved> {
        let group_lease = self.group_leases.get(&group)?;
        let overlapping = || {
            self.overlapping_voters(group_lease.list.id()).find_map(|voter| voter.unresolved(now))
        };
        group_lease.voter.unresolved(now).or_else(overlapping)
    }

    /// The initial state for a list that this run does not know.
    pub(super) fn new_voter(&self, list: &AddressList) -> Voter {
        if !list.is_strict() {
            return Voter::default();
        }
        // A node that may have a forgotten vote for another list may have one for this list, too.
        let possible_holders = self.voters().map(|(_, voter)| voter.possible_holders());
        let possible_holders = possible_holders.fold(Voters::NONE, Voters::union);
        Voter::default().strict(possible_holders, self.run_id())
    }

    /// Takes the state for a list out of the other lists, for the group that gets the list.
    pub(super) fn take_voter(&mut self, list: &AddressList) -> Voter {
        let known = self.lists.others.remove(&list.id());
        known.map_or_else(|| self.new_voter(list), |other| other.voter)
    }

    pub(super) fn store_voter(&mut self, list: AddressList, voter: Voter) {
        if !list.addresses().is_empty() {
            self.lists.others.insert(list.id(), OtherList { list, voter });
        }
    }

    // ---- lists of other hosts ----

    /// Sends the addresses of a list to a voter that does not know it.
    pub(super) fn send_addresses(&self, list: ListId, to: VoterIx, out: &mut Vec<Action>) {
        let Some((list, _)) = self.voters().find(|(of, _)| of.id() == list) else { return };
        let total = u16::try_from(list.addresses().len()).unwrap_or(u16::MAX);
        for some in list.addresses().chunks(Addresses::MOST) {
            let payload = Payload::Addresses(Addresses::new(list.is_strict(), total, some));
            out.push(Action::Send { to, entry: Entry { list: list.id(), payload } });
        }
    }

    /// Adds received addresses to a list. Returns whether the list is now complete.
    pub(super) fn add_addresses(&mut self, now: Instant, id: ListId, received: &Addresses) -> bool {
        if self.knows(id) || (self.lists.others.len() >= MAX_OTHER_LISTS && !self.forget_lists(now))
        {
            return false;
        }
        let partial = &mut self.lists.partial;
        if partial.len() >= MAX_PARTIAL_LISTS && !partial.contains_key(&id) {
            partial.pop_first();
        }
        let known = partial.entry(id).or_default();
        known.extend(received.some());
        if known.len() < usize::from(received.total) {
            return false;
        }
        let list =
            AddressList::new(received.strict, self.lists.partial.remove(&id).unwrap_or_default());
        let is_valid = list.id() == id;
        if is_valid {
            let voter = self.new_voter(&list);
            self.store_voter(list, voter);
            self.index_lists();
        }
        is_valid
    }

    /// Forgets the lists without a vote. Returns whether there is room for another list.
    fn forget_lists(&mut self, now: Instant) -> bool {
        let used: BTreeSet<_> =
            self.group_leases.values().map(|lease| lease.active_list().id()).collect();
        let lasts = |voter: &Voter| {
            let is_unresolved = voter.is_strict() && voter.unfenced_grant().is_some();
            voter.grant(now).is_some() || is_unresolved || voter.unresolved(now).is_some()
        };
        self.lists.others.retain(|id, other| used.contains(id) || lasts(&other.voter));
        self.index_lists();
        self.lists.others.len() < MAX_OTHER_LISTS
    }

    // ---- unused votes ----

    /// Whether no gate on this host can be open by a vote for this list.
    fn is_unused(&self, now: Instant, list: ListId) -> bool {
        now >= self.old_lists_until
            && self.key(list).is_none()
            && !self
                .group_leases
                .values()
                .any(|s| s.candidate.frozen || s.active_list().id() == list)
    }

    /// Releases the votes for lists that groups had before a change, once no gate relies on them.
    pub(super) fn release_unused(&mut self, now: Instant, out: &mut Vec<Action>) {
        let Some(gate) = self.gate.filter(|_| now >= self.old_lists_until) else { return };
        let mine = |voter: &Voter| voter.last_grant().is_some_and(|grant| grant.gate == gate);
        let others = self.lists.others.iter().filter(|(_, other)| mine(&other.voter));
        let unused: Vec<_> =
            others.map(|(id, _)| *id).filter(|id| self.is_unused(now, *id)).collect();
        for list in unused {
            self.release(now, list, last_past_round(now), None, out);
        }
    }

    /// Another voter needs a proof before it votes for a list that none of its groups has. If the
    /// proof is about this host and no gate is open here by that list, this node releases the vote.
    pub(super) fn answer_unresolved(
        &mut self,
        now: Instant,
        (list, from): (ListId, VoterIx),
        unresolved: &Unresolved,
        out: &mut Vec<Action>,
    ) {
        let Some(gate) = self.gate.filter(|_| unresolved.nodes.has(self.me)) else { return };
        if let Some(group) = self.key(list) {
            self.announce_closed(now, group, out);
        } else if self.knows(list) && self.is_unused(now, list) {
            let payload = Payload::Release { gate, round: last_past_round(now), successor: None };
            out.push(Action::Send { to: from, entry: Entry { list, payload } });
        }
    }
}

/// Makes `overlapping` describe exactly `lists`. The addresses of a list never change, so only a new
/// list is compared with the others.
fn update_overlaps<'a>(
    overlapping: &mut BTreeMap<ListId, BTreeSet<ListId>>,
    lists: impl Iterator<Item = &'a AddressList>,
) {
    let lists: BTreeMap<ListId, &AddressList> = lists.map(|list| (list.id(), list)).collect();
    let gone: Vec<_> = overlapping.extract_if(.., |id, _| !lists.contains_key(id)).collect();
    for (id, others) in gone {
        for other in others {
            if let Some(of_other) = overlapping.get_mut(&other) {
                of_other.remove(&id);
            }
        }
    }
    for (id, list) in &lists {
        if overlapping.contains_key(id) {
            continue;
        }
        let mut found = BTreeSet::new();
        for (other, of_other) in overlapping.iter_mut() {
            if lists.get(other).is_some_and(|other| list.overlaps(other)) {
                of_other.insert(*id);
                found.insert(*other);
            }
        }
        overlapping.insert(*id, found);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(strict: bool, last: &[u8]) -> AddressList {
        AddressList::new(strict, last.iter().map(|n| IpAddr::from([192, 0, 2, *n])))
    }

    #[test]
    fn the_id_of_a_list_does_not_depend_on_the_order() {
        assert_eq!(list(false, &[7, 8]), list(false, &[8, 7, 8]));
        assert_ne!(list(false, &[7, 8]).id(), list(false, &[7]).id());
        assert_ne!(list(false, &[7]).id(), list(true, &[7]).id());
        let mapped = AddressList::new(false, ["::ffff:192.0.2.7".parse().unwrap()]);
        assert_eq!(mapped, list(false, &[7]), "the gate treats them as the same address");
        assert_ne!(AddressList::fence_right("hap1").id(), AddressList::fence_right("hap2").id());
    }

    #[test]
    fn the_intersection_of_two_lists_is_a_list() {
        let (two, three) = (list(false, &[7, 8]), list(false, &[8, 9, 10]));
        assert_eq!(two.intersection(&three), list(false, &[8]));
        assert_eq!(two.intersection(&two), two);
        assert!(two.intersection(&list(false, &[9])).addresses().is_empty());
    }

    /// Lists of any of these few addresses come and go.
    #[test]
    fn the_index_always_has_the_lists_that_share_an_address() {
        let of = |bits: u8| list(false, &(0..5).filter(|n| bits >> n & 1 == 1).collect::<Vec<_>>());
        let mut index = BTreeMap::new();
        for step in 1..200_u32 {
            let chosen = step.wrapping_mul(0x9e37_79b9);
            let known: Vec<u8> = (0..32).filter(|bits| chosen >> bits & 1 == 1).collect();
            update_overlaps(&mut index, known.iter().map(|b| of(*b)).collect::<Vec<_>>().iter());
            let sharing = |bits: &u8| {
                let others = known.iter().filter(|other| *other != bits && *other & bits != 0);
                (of(*bits).id(), others.map(|other| of(*other).id()).collect())
            };
            assert_eq!(index, known.iter().map(sharing).collect(), "step {step}");
        }
    }

    #[test]
    fn lists_that_the_index_knows_are_not_compared_again() {
        let (old, new) = ([list(false, &[7]), list(false, &[7, 8])], list(false, &[8, 9]));
        // Only a comparison could find out that this is wrong.
        let mut index = old.iter().map(|list| (list.id(), BTreeSet::new())).collect();
        update_overlaps(&mut index, old.iter().chain([&new]));
        assert_eq!(index[&old[0].id()], BTreeSet::new());
        assert_eq!(index[&old[1].id()], BTreeSet::from([new.id()]));
    }
}
