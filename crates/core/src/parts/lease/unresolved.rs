//! Strict votes: which node may still serve after its term, and what proves that it does not.
//!
//! With `safety = "lease+fence"`, safety does not depend on the clock of an unreachable host. A
//! vote that was not released stays unresolved until one of these proofs: its gate releases it, its
//! host is fenced after the vote became unresolved, or its host has rebooted. These rules only
//! refuse votes that a plain lease would grant, so all guarantees of the plain lease hold, too.
//!
//! A voter agrees to no change of the voters while one of its votes is unresolved. So the voters that
//! know of a lost holder keep their votes until it is fenced.
//!
//! Two nodes without a witness are a special case. A node gets the other's vote from it, or by
//! fencing it. The holder needs only its own vote to keep a group, as the other node cannot take
//! over without that vote or a proof.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use vipd_data::event::Action;
use vipd_formats::types::{FilePlace, GateId, Instant, ListId, NameId, VoterIx, Voters};
use vipd_formats::wire::peer::record::Step;
use vipd_formats::wire::peer::{Entry, Payload, Report, Unresolved};

use crate::parts::lease::votes::record::Quorum;

use super::{Lease, LeaseKey};

/// How many proofs are kept, to be repeated to voters that did not receive them.
const MAX_PROOFS: usize = 64;

/// The known proofs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Proofs {
    known: Vec<(VoterIx, GateId)>,
    /// Only for two nodes: the other node, if it was fenced and has not voted since.
    fenced: Voters,
    /// Only for two nodes: the other node, if it stopped cleanly and has not started since.
    stopped: Voters,
}

impl Proofs {
    /// A new run of a voter uses its own vote again.
    pub(super) fn peer_started(&mut self, voter: VoterIx) {
        self.stopped = self.stopped.without(voter);
    }

    /// A stopped node has started, perhaps with the same gate. Its stop proves nothing about this run.
    pub(super) fn forget(&mut self, node: VoterIx) {
        self.known.retain(|(of, _)| *of != node);
    }

    /// A voter that votes is running again.
    pub(super) fn peer_votes(&mut self, voter: VoterIx) {
        self.fenced = self.fenced.without(voter);
    }

    fn add(&mut self, proof: (VoterIx, GateId)) {
        if !self.known.contains(&proof) {
            self.known.truncate(MAX_PROOFS - 1);
            self.known.insert(0, proof);
        }
    }
}

impl Lease {
    /// Every other voter that can hold a group.
    pub(super) fn other_nodes(&self) -> Voters {
        Voters::first(self.nodes).without(self.me)
    }

    /// Whether the cluster has two nodes and no witness.
    pub(crate) fn is_pair(&self) -> bool {
        let is_agreed = !self.is_settled() || self.quorum.is_pair();
        self.peers.len() == 2 && self.nodes == 2 && is_agreed
    }

    /// The positions of the groups with strict votes.
    pub(crate) fn strict_groups(&self) -> impl Iterator<Item = FilePlace> {
        let strict = self.group_leases.iter().filter(|(_, lease)| lease.list.is_strict());
        strict.filter_map(|(key, _)| key.place())
    }

    /// Whether any group has strict votes.
    pub(crate) fn has_strict_groups(&self) -> bool {
        self.strict_groups().next().is_some()
    }

    /// The positions of the groups with simple votes.
    pub(super) fn simple_groups(&self) -> impl Iterator<Item = LeaseKey> {
        let simple = self.group_leases.iter().filter(|(_, lease)| !lease.list.is_strict());
        simple.map(|(group, _)| *group)
    }

    fn is_strict(&self, group: LeaseKey) -> bool {
        self.group_leases.get(&group).is_some_and(|lease| lease.list.is_strict())
    }

    pub(super) fn needed_votes(&self, group: LeaseKey) -> Quorum {
        let open = self.group_leases.get(&group).is_some_and(|lease| lease.holder.is_open());
        if open && self.is_pair() && self.is_strict(group) { 1.into() } else { self.quorum }
    }

    /// The voters that count for a group without a request.
    pub(super) fn implied_votes(&self, group: LeaseKey) -> Voters {
        let Proofs { fenced, stopped, .. } = self.proofs;
        if self.is_pair() && self.is_strict(group) {
            fenced.union(stopped)
        } else {
            self.borrowed()
        }
    }

    /// Whether a voter was heard since the start.
    pub(crate) fn was_heard(&self, voter: VoterIx) -> bool {
        self.heard_since_start.has(voter)
    }

    /// Only for two nodes: whether the other one was fenced and has not voted since, or stopped in
    /// order and has not started since.
    pub(crate) fn is_fenced(&self, voter: VoterIx) -> bool {
        self.proofs.fenced.has(voter) || self.proofs.stopped.has(voter)
    }

    /// Whether this proof is known.
    pub(crate) fn has_proof(&self, node: VoterIx, id: GateId) -> bool {
        self.proofs.known.contains(&(node, id))
    }

    /// Whether every node in it has a proof. The voter that reported it may not have received the
    /// proof yet, and no node must be fenced twice for it.
    pub(super) fn is_resolved(&self, unresolved: &Unresolved) -> bool {
        unresolved.nodes.iter().all(|node| self.has_proof(node, unresolved.id))
    }

    /// Whether a reachable voter reports that it failed to remove an address or to stop the proxy
    /// of a group.
    pub(crate) fn is_stuck(
        &self,
        now: Instant,
        group: impl Into<LeaseKey>,
        voter: VoterIx,
    ) -> bool {
        let group = group.into();
        let peer = self.peers.get(voter.index());
        peer.and_then(|e| e.report_on(now, group, self.silence_limit()))
            .is_some_and(|report| report.stuck)
    }

    /// Whether `voter` may still serve a group with strict votes, by a vote of this voter.
    pub(crate) fn may_serve(&self, now: Instant, voter: VoterIx) -> bool {
        let mut given = self.voters().filter(|(list, _)| list.is_strict());
        given.any(|(_, vote)| {
            vote.unfenced_grant().is_some_and(|grant| grant.to == voter)
                || vote.unresolved(now).is_some_and(|unresolved| unresolved.nodes.has(voter))
        })
    }

    /// Whether a node may hold a group by strict votes of an earlier record. The end of their term
    /// proves nothing. But a node that has had the record in force for longer than a term, by its own
    /// clock, has either renewed its lease under this record, or closed its gate.
    pub(super) fn may_hold_by_earlier_record(&self, now: Instant) -> bool {
        let is_current = |node: VoterIx| {
            let peer = self.peers.get(node.index());
            node == self.me
                || peer.is_some_and(|peer| peer.has_had_record(self.digest, self.longest_vote()))
        };
        self.voters().filter(|(_, voter)| voter.is_strict()).any(|(_, voter)| {
            voter.unresolved(now).is_some()
                || voter.unfenced_grant().is_some_and(|grant| !is_current(grant.to))
        })
    }

    /// How many voters grant votes now. A voter that has just booted grants none at first.
    pub(crate) fn available_votes(&self, now: Instant) -> usize {
        self.voting_hosts(now).count()
    }

    pub(super) fn voting_hosts(&self, now: Instant) -> Voters {
        let votes = |voter: &VoterIx| {
            // A voter that does not hear this node cannot answer its requests.
            let head = self.peers[voter.index()].head().filter(|head| head.heard.has(self.me));
            self.is_alive(now, *voter) && head.is_some_and(|h| h.votes && h.active == self.digest)
        };
        let others = self.other_voters().filter(votes).fold(self.borrowed(), Voters::with);
        let own = if self.head(now).votes { others.with(self.me) } else { others };
        own.intersection(self.quorum.voters())
    }

    /// Whether another voter hears enough voters to get a lease, according to its last report.
    pub(crate) fn hears_majority(&self, voter: VoterIx) -> bool {
        let head = self.peers.get(voter.index()).and_then(super::Peer::head);
        head.is_none_or(|head| !self.is_settled() || self.quorum.has(head.heard))
    }

    /// Whether `node` would still hear enough voters if the host `lost` failed.
    pub(crate) fn hears_majority_without(
        &self,
        now: Instant,
        node: VoterIx,
        lost: Option<VoterIx>,
    ) -> bool {
        let theirs =
            self.peers.get(node.index()).and_then(super::Peer::head).map(|head| head.heard);
        let heard = if node == self.me { self.heard(now) } else { theirs.unwrap_or(Voters::NONE) };
        self.quorum.has(lost.into_iter().fold(heard, Voters::without))
    }

    /// How many voters hear `node`, as far as known here.
    pub(crate) fn votes_within_reach(&self, now: Instant, node: VoterIx) -> usize {
        let hears = |voter: &VoterIx| {
            *voter == node || *voter == self.me || self.peers[voter.index()].hears(node)
        };
        self.voting_hosts(now).iter().filter(hears).count()
    }

    /// How many votes this node can get: its own, those of reachable voters, and borrowed ones.
    pub(crate) fn reachable_votes(&self, now: Instant) -> usize {
        let reached = self.heard(now).union(self.borrowed());
        let voters = if self.is_settled() { self.quorum.voters() } else { reached };
        reached.intersection(voters).count()
    }

    /// For each node, what is unresolved about it, as reported by this and every reachable voter.
    pub(crate) fn unresolved_nodes(&self, now: Instant) -> BTreeMap<VoterIx, BTreeSet<GateId>> {
        let mut all: BTreeMap<VoterIx, BTreeSet<GateId>> = BTreeMap::new();
        for group in self.strict_groups().map(LeaseKey::Group) {
            let own = self.unresolved_for(now, group);
            let others = self.other_voters().filter_map(|voter| {
                self.peers[voter.index()].report_on(now, group, self.silence_limit())?.unresolved
            });
            for unresolved in others.chain(own) {
                for node in
                    unresolved.nodes.iter().filter(|node| !self.has_proof(*node, unresolved.id))
                {
                    all.entry(node).or_default().insert(unresolved.id);
                }
            }
        }
        all
    }

    /// What fencing a node would prove now: all that is unresolved about it, and all that would be
    /// soon if the node fell silent.
    pub(crate) fn unresolved_ids(&self, now: Instant, node: VoterIx) -> BTreeSet<GateId> {
        let mut ids = self.unresolved_nodes(now).remove(&node).unwrap_or_default();
        let given = self.voters().filter_map(|(_, voter)| voter.last_grant());
        ids.extend(given.filter(|grant| grant.to == node).map(|grant| grant.gate));
        let head = self.peers.get(node.index()).and_then(super::Peer::head);
        ids.extend(head.and_then(|head| head.gate));
        ids
    }

    /// Whether another voter reports that it needs a proof before it votes for a group.
    pub(super) fn has_unresolved(&self, now: Instant, group: LeaseKey, voter: VoterIx) -> bool {
        let report = self.peers[voter.index()].report_on(now, group, self.silence_limit());
        let unresolved = report.and_then(|report| report.unresolved);
        unresolved.is_some_and(|unresolved| !self.is_resolved(&unresolved))
    }

    /// Whether this node could hold a group and only unresolved votes prevent it.
    pub(crate) fn is_blocked(&self, now: Instant, group: impl Into<LeaseKey>) -> bool {
        let group = group.into();
        if !self.group_leases.get(&group).is_some_and(super::GroupLease::is_candidate) {
            return false;
        }
        if self.is_pair() {
            return true;
        }
        let free = |voter: &VoterIx| {
            let report = self.peers[voter.index()].report_on(now, group, self.silence_limit());
            report.is_some() && !self.has_unresolved(now, group, *voter)
        };
        let own = self.unresolved_for(now, group).is_none();
        let own = if own { Voters::NONE.with(self.me) } else { Voters::NONE };
        !self.quorum.has(self.other_voters().filter(free).fold(own, Voters::with))
    }

    /// The host of `node` was powered off after `ids` were known to be unresolved. Each id is a
    /// gate of that host, or a voter's run that may have forgotten a vote for it. No gate is open
    /// there by such a vote.
    pub(crate) fn record_fenced(
        &mut self,
        now: Instant,
        node: VoterIx,
        ids: &BTreeSet<GateId>,
        out: &mut Vec<Action>,
    ) {
        if self.is_pair() {
            self.proofs.fenced = self.proofs.fenced.with(node);
        }
        self.host_ended(now, node, ids, out);
        self.boot.fenced(node);
        self.update_boot(now);
        for id in ids {
            for to in self.other_voters().filter(|to| *to != node) {
                let payload = Payload::Fenced { node, id: *id };
                out.push(Action::Send { to, entry: Entry::general(payload) });
            }
        }
    }

    /// `node` announced that it stops cleanly: its gates are closed, its requests are void, and
    /// its next run sends new ones. This proves as much as powering it off.
    pub(super) fn handle_stop(&mut self, now: Instant, node: VoterIx, out: &mut Vec<Action>) {
        let ids = self.unresolved_ids(now, node);
        if self.is_pair() && self.has_strict_groups() {
            self.proofs.stopped = self.proofs.stopped.with(node);
            // The next run of this daemon must know it, too.
            self.store_borrowed_vote(node, out);
        }
        self.host_ended(now, node, &ids, out);
        if let Some(peer) = self.peers.get_mut(node.index()) {
            peer.set_stopped(now);
        }
    }

    /// Only for two nodes: an earlier run since the last boot saw the other one stop.
    pub(super) fn resume_stopped(&mut self, now: Instant, stopped: Voters) {
        if self.is_pair()
            && let Some(node) = stopped.iter().next()
        {
            self.proofs.stopped = self.proofs.stopped.with(node);
            self.peers[node.index()].set_stopped(now);
        }
    }

    /// A voter that has just booted takes every node for a possible holder. It learns here which of
    /// them were stopped cleanly, so that they are not fenced.
    pub(super) fn report_stopped_nodes(&mut self, now: Instant, out: &mut Vec<Action>) {
        if !self.has_strict_groups() {
            return;
        }
        // A stopped voter that starts votes only after it has heard this host. But other hosts that
        // are a majority without it could make it the holder unnoticed.
        let lost = self.silent_voters(now).filter(|host| !self.peers[host.index()].is_stopped());
        let is_cut_off = self.quorum.has(lost.fold(Voters::NONE, Voters::with));
        for node in self.other_nodes().iter() {
            let (is_gone, limit) = (self.is_gone(now, node), self.silence_limit());
            // A node without a vote need not hear this host before it serves again.
            let is_voter = self.quorum.sets().all(|(voters, _)| voters.has(node));
            let (peer, name) = (&mut self.peers[node.index()], self.names[node.index()]);
            if is_cut_off {
                peer.forget_stop_before(now);
            } else if !is_gone {
                // For a moment, the others report that they hear the run that has ended.
                peer.forget_stop_before(now.before(3 * limit));
            } else if peer.is_stopped() && is_voter {
                self.agree(now, out, |agreement, out| {
                    agreement.send(None, Step::Stopped(name), out);
                });
            }
        }
    }

    /// Another voter reports that a node was stopped cleanly. The report may be outdated, so it
    /// never ends a vote that this voter knows of, only the suspicion of a forgotten one.
    pub(super) fn receive_stopped_node(
        &mut self,
        now: Instant,
        name: NameId,
        out: &mut Vec<Action>,
    ) {
        let named = self.other_nodes().iter().find(|node| self.names[node.index()] == name);
        let Some(node) = named.filter(|node| self.is_gone(now, *node)) else { return };
        let is_plausible = !self.was_heard(node) || self.peers[node.index()].is_stopped();
        if is_plausible && !self.has_proof(node, self.run_id()) {
            self.peers[node.index()].set_stopped(now);
            self.handle_fenced(now, node, self.run_id(), out);
        }
    }

    /// `node` serves nothing until it is heard again.
    fn host_ended(
        &mut self,
        now: Instant,
        node: VoterIx,
        ids: &BTreeSet<GateId>,
        out: &mut Vec<Action>,
    ) {
        if let Some(peer) = self.peers.get_mut(node.index()) {
            peer.host_ended();
        }
        for id in ids {
            self.handle_fenced(now, node, *id, out);
        }
        for group_lease in self.group_leases.values_mut() {
            group_lease.votes_freed(now);
        }
    }

    /// A host was powered off, by this or another node.
    pub(super) fn handle_fenced(
        &mut self,
        now: Instant,
        node: VoterIx,
        id: GateId,
        out: &mut Vec<Action>,
    ) {
        self.proofs.add((node, id));
        let loan = self.unresolved_loan().filter(|loan| loan.nodes.has(node) && loan.id == id);
        if loan.is_some() {
            self.end_loan();
            out.push(Action::SaveLoan(None));
        }
        let proven: Vec<_> = self
            .voters_mut()
            .filter_map(|(list, voter)| voter.node_fenced(now, node, id).then_some(list))
            .collect();
        for group_lease in self.group_leases.values_mut() {
            if !proven.is_empty() || loan.is_some() {
                group_lease.own_vote_freed(now);
            }
            group_lease.votes_freed(now);
        }
        for list in proven {
            self.save_vote(now, list, out);
        }
    }

    /// A node was heard. If its gate is a new one, its host has rebooted, and earlier votes are
    /// resolved.
    pub(super) fn host_restarted(&mut self, now: Instant, from: VoterIx, out: &mut Vec<Action>) {
        let peer = &self.peers[from.index()];
        let gate = peer.head().and_then(|head| head.gate);
        if let Some(gate) = gate.filter(|_| peer.duplicate_at().is_none()) {
            self.resolve_other_gates(now, (from, gate), out);
        }
    }

    /// Resolves the ended votes that a node got for other gates than the one that it has now.
    fn resolve_other_gates(
        &mut self,
        now: Instant,
        (node, gate): (VoterIx, GateId),
        out: &mut Vec<Action>,
    ) {
        let returned: Vec<_> = self
            .voters_mut()
            .filter_map(|(list, voter)| voter.host_restarted(now, node, gate).then_some(list))
            .collect();
        for list in returned {
            for group in self.keys(list) {
                self.group_leases.entry(group).and_modify(|lease| lease.votes_freed(now));
            }
            self.save_vote(now, list, out);
        }
    }

    /// Handles what a report says about unresolved votes. It may resolve this voter's votes for the
    /// sender. If the sender needs a proof, this node sends it: a known one, or a release if the
    /// proof is about this node.
    pub(super) fn handle_unresolved(
        &mut self,
        now: Instant,
        (group, list): (LeaseKey, ListId),
        from: VoterIx,
        report: &Report,
        out: &mut Vec<Action>,
    ) {
        let term = self.terms.quiet;
        let has_same_record = self.peers[from.index()].has_digest(self.digest);
        let gate = self.peers[from.index()].head().and_then(|head| head.gate);
        let holds = (report.holds > Duration::ZERO).then_some(gate).flatten();
        let Some(voter) = self.voter_mut(list) else { return };
        // An unreliable gate may be open even if its daemon reports that it holds nothing. A node with
        // an earlier record may still get votes under that.
        let is_closed = report.holds.is_zero() && !report.frozen && has_same_record;
        let known = holds.is_some() || is_closed;
        if known && voter.node_reported(from, holds.map(|gate| (gate, now + term))) {
            self.save_vote(now, list, out);
        }
        let Some(unresolved) = report.unresolved else { return };
        if unresolved.nodes.has(self.me) && Some(unresolved.id) == self.gate {
            self.announce_closed(now, group, out);
        }
        for (node, id) in &self.proofs.known {
            if *id == unresolved.id && unresolved.nodes.has(*node) {
                let payload = Payload::Fenced { node: *node, id: *id };
                out.push(Action::Send { to: from, entry: Entry::general(payload) });
            }
        }
    }

    /// Releases votes that an earlier run of this daemon got and this run does not use.
    pub(super) fn release_earlier_run(&mut self, now: Instant, out: &mut Vec<Action>) {
        if let Some(gate) = self.gate {
            // A run whose gate had failed did not release its own vote.
            self.resolve_other_gates(now, (self.me, gate), out);
        }
        let mine = |voter: &crate::parts::lease::votes::voter::Voter| {
            voter.unresolved(now).is_some_and(|d| Some(d.id) == self.gate && d.nodes.has(self.me))
        };
        let groups = self.group_leases.iter().filter(|(_, s)| mine(&s.voter)).map(|(g, _)| *g);
        for group in groups.collect::<Vec<_>>() {
            self.announce_closed(now, group, out);
        }
    }

    /// Releases the votes for a group, if its gate is closed and nothing can open it.
    pub(super) fn announce_closed(&mut self, now: Instant, group: LeaseKey, out: &mut Vec<Action>) {
        let Some(group_lease) = self.group_leases.get_mut(&group) else { return };
        let candidate = group_lease.candidate;
        if !group_lease.candidate_known
            || group_lease.holder.is_open()
            || group_lease.holder.is_requesting()
            || candidate.keeps
            || candidate.frozen
        {
            return;
        }
        group_lease.holder.close_after_restart(now);
        self.close_gate(now, group, None, out);
    }
}
