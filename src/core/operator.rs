//! What operators have decided: replicated to the other nodes, saved, and applied to the groups.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Node;
use super::decisions::{About, ActiveDecision, Decision, Decisions, Order, Text, Topic, VIPD};
use super::event::{Action, AllDecisions};
use super::message;
use super::snapshot::UNHEARD_GRACE;
use super::status::{Condition, DecisionStatus};
use crate::types::{Instant, VoterIx, Voters};
use crate::wire::peer::{Entry, Head, Message, Payload};

/// How often this node sends the hash of its decisions to the other nodes.
const HASH_INTERVAL: Duration = Duration::from_secs(2);
/// A node counts as silent after this time.
const UNHEARD: Duration = Duration::from_secs(7);

#[derive(Debug, Default)]
pub(super) struct Operator {
    decisions: Decisions,
    /// Rises with every change.
    number: u64,
    /// Whether the latest change still has to be saved.
    unsaved: bool,
    /// Whether the latest change still has to be applied to the groups.
    changed: bool,
    /// When the decisions were last applied.
    applied_at: Instant,
    due: Option<Instant>,
    next_hash_at: Instant,
    /// When each node was last heard, in the order of the file.
    heard: Vec<Option<Instant>>,
    /// The nodes that have the same file as this one. Tracked while this node has banned itself
    /// from a group.
    same_file: BTreeSet<VoterIx>,
}

impl Operator {
    fn set_changed(&mut self) {
        self.number += 1;
        (self.unsaved, self.changed) = (true, true);
    }
}

impl Node {
    /// Takes over the decisions that an earlier run saved.
    pub(super) fn restore_decisions(&mut self, now: Instant, kept: &[Decision]) {
        let mut decisions = Decisions::default();
        for decision in kept.iter().filter(|d| self.knows(&d.about)) {
            decisions.merge(now, decision);
        }
        self.operator.decisions = decisions;
        self.operator.changed = true;
        self.operator.applied_at = now;
        self.operator.next_hash_at = now;
    }

    /// Whether the file has the node and the group of a decision.
    fn knows(&self, about: &About) -> bool {
        let node = |name: &String| self.config.nodes.iter().any(|n| n.name == *name);
        let group = |name: &String| self.config.groups.iter().any(|g| g.name == *name);
        about.node.as_ref().is_none_or(node) && about.group.as_ref().is_none_or(group)
    }

    /// Removes the decisions about nodes and groups that a new file does not have.
    pub(super) fn forget_unknown_decisions(&mut self, now: Instant) {
        let mut decisions = std::mem::take(&mut self.operator.decisions);
        if decisions.retain(|about| self.knows(about)) {
            self.operator.set_changed();
        }
        self.operator.decisions = decisions;
        self.operator.heard.clear();
        self.operator.same_file.clear();
        self.operator.changed = true;
        // If the file had no channel until now, the heartbeat is not overdue.
        self.operator.next_hash_at = self.operator.next_hash_at.max(now);
    }

    // ---- recording and replicating ----

    /// Records a decision made on this host, and sends it to the other nodes.
    pub(super) fn record_decision(&mut self, now: Instant, order: &Order, out: &mut Vec<Action>) {
        if !self.knows(&order.about) {
            return;
        }
        let origin = VoterIx(u8::try_from(self.me).unwrap_or(u8::MAX));
        let Some(decision) = self.operator.decisions.record(now, origin, order) else { return };
        for to in self.others() {
            out.push(send(to, &decision));
        }
        self.on_new_decision(now, &decision, out);
    }

    /// Takes in the decisions that another node knows.
    pub(super) fn receive_decisions(
        &mut self,
        now: Instant,
        from: VoterIx,
        message: &Message,
        out: &mut Vec<Action>,
    ) {
        if from.index() >= self.config.nodes.len() {
            return;
        }
        self.operator.heard.resize(self.config.nodes.len(), None);
        self.operator.heard[from.index()] = Some(now);
        for entry in &message.entries {
            if let Payload::Decision(received) = &entry.payload {
                let nodes = self.config.nodes.iter().map(|n| n.name.as_str());
                let groups = self.config.groups.iter().map(|g| g.name.as_str());
                let decision = Decision::from_wire(received, nodes, groups);
                if let Some(decision) = decision.filter(|d| self.operator.decisions.merge(now, d)) {
                    self.on_new_decision(now, &decision, out);
                }
            } else if let Payload::DecisionsHash { hash } = entry.payload
                && hash != self.operator.decisions.hash()
            {
                self.send_decisions(now, from, out);
            }
        }
        self.end_own_bans(now, from, message.head.file, out);
    }

    /// Ends the bans that this node has set on itself. It did so because others, with another file,
    /// may hold the group by lease. Once all nodes have the same file, the bans are no longer
    /// needed.
    fn end_own_bans(&mut self, now: Instant, from: VoterIx, file: u64, out: &mut Vec<Action>) {
        let me = &self.config.nodes[self.me].name;
        let is_own =
            |found: &ActiveDecision| found.by == VIPD && found.about.node.as_ref() == Some(me);
        let bans = self.operator.decisions.in_force(now).filter(is_own);
        let bans: Vec<_> = bans.map(|found| (found.about.clone(), found.at)).collect();
        if bans.is_empty() {
            return;
        }
        if file == self.config.file_hash() {
            self.operator.same_file.insert(from);
        } else {
            self.operator.same_file.remove(&from);
        }
        if self.others().all(|node| self.operator.same_file.contains(&node)) {
            let (by, why) = (Text::new(VIPD), Text::new("all nodes have the same file"));
            for (about, at) in bans {
                self.record_decision(
                    now,
                    &Order { about, on: false, left: None, at, by, why },
                    out,
                );
            }
        }
    }

    pub(super) fn send_decisions(&self, now: Instant, to: VoterIx, out: &mut Vec<Action>) {
        if to.index() < self.config.nodes.len() {
            out.extend(self.operator.decisions.all(now).map(|decision| send(to, &decision)));
        }
    }

    /// Sends the hash of the decisions to the other nodes when it is due.
    pub(super) fn tick_operator(&mut self, now: Instant, out: &mut Vec<Action>) {
        if !self.config.has_channel() || now < self.operator.next_hash_at {
            return;
        }
        self.operator.next_hash_at = now + HASH_INTERVAL;
        let payload = Payload::DecisionsHash { hash: self.operator.decisions.hash() };
        for to in self.others() {
            out.push(Action::Send { to, entry: Entry::general(payload) });
        }
    }

    pub(super) fn operator_deadline(&self) -> Option<Instant> {
        let heartbeat = self.config.has_channel().then_some(self.operator.next_hash_at);
        heartbeat.into_iter().chain(self.operator.due).min()
    }

    /// The header of the messages of a node that does not vote.
    pub(super) fn plain_head(&self, now: Instant) -> Head {
        let digest = self.config.digest();
        Head {
            active: digest,
            next: digest,
            file: self.config.file_hash(),
            votes: false,
            heard: Voters::NONE,
            clock: now,
            gate: None,
            watchdog: None,
        }
    }

    /// The other nodes. The voters start with the nodes, in the order of the file.
    pub(super) fn others(&self) -> impl Iterator<Item = VoterIx> + use<> {
        let (nodes, me) = (self.config.nodes.len(), self.me);
        let shared = self.config.has_channel();
        (0..nodes)
            .filter(move |n| shared && *n != me)
            .filter_map(|n| u8::try_from(n).ok())
            .map(VoterIx)
    }

    // ---- applying ----

    fn on_new_decision(&mut self, now: Instant, decision: &Decision, out: &mut Vec<Action>) {
        let Decision { about, on, left, by, why, .. } = decision;
        self.operator.set_changed();
        if left.is_some_and(|left| left.is_zero()) {
            return;
        }
        let lasts = left.filter(|_| *on && about.topic != Topic::Cleanup);
        let by = &author(by.as_str(), why.as_str());
        let fact = message::Operator::Decided { about, on: *on, lasts, by };
        out.push(Action::group_note(now, about.group.as_deref(), fact));
        if about.topic == Topic::Cleanup {
            self.apply_cleanup(now, about, decision.age(), out);
        }
    }

    /// Forgets the proxy failures that are older than `age`. A proxy that had failed too often is
    /// started at once.
    fn apply_cleanup(&mut self, now: Instant, about: &About, age: Duration, out: &mut Vec<Action>) {
        let me = &self.config.nodes[self.me].name;
        if about.node.as_ref().is_some_and(|node| node != me) {
            return;
        }
        self.each_group(out, |g, out| {
            if about.group.as_ref().is_none_or(|name| *name == g.config.name) {
                g.proxy.iter_mut().for_each(|proxy| proxy.forget_failures(now, age));
                g.end_recovery_delay();
                g.settle(now, out);
            }
        });
    }

    /// Applies changed or expired decisions to the groups. Returns whether there were any.
    pub(super) fn apply_decisions(&mut self, now: Instant, out: &mut Vec<Action>) -> bool {
        let Operator { decisions, applied_at, due, changed, .. } = &self.operator;
        if !changed && due.is_none_or(|at| now < at) {
            return false;
        }
        for about in decisions.ended(*applied_at, now) {
            let fact = message::Operator::Expired(about);
            out.push(Action::group_note(now, about.group.as_deref(), fact));
        }
        for id in self.order.clone() {
            let Some(name) = self.groups.get(&id).map(|g| g.config.name.clone()) else { continue };
            let me = &self.config.nodes[self.me].name;
            let forbidden = self.forbidden(now, &name, me);
            let maintenance = self.maintenance(now, &name).is_some();
            self.with_group(id, out, |group, out| {
                group.apply_decisions(now, forbidden, maintenance, out);
            });
        }
        let due = self.operator.decisions.due(now);
        self.operator.due = due;
        (self.operator.changed, self.operator.applied_at) = (false, now);
        if std::mem::take(&mut self.operator.unsaved) {
            out.push(Action::SaveDecisions(self.decisions(now)));
        }
        true
    }

    /// Why a node must not hold a group, as text.
    pub(super) fn forbidden(&self, now: Instant, group: &str, node: &str) -> Option<String> {
        let decisions = &self.operator.decisions;
        let standby =
            decisions.about(now, &About::standby(node)).map(|found| ("in standby", found));
        let banned =
            || decisions.about(now, &About::ban(group, node)).map(|found| ("banned", found));
        standby
            .or_else(banned)
            .map(|(what, found)| format!("{what}, decided by {}", author(found.by, found.why)))
    }

    /// The maintenance that covers a group.
    fn maintenance(&self, now: Instant, group: &str) -> Option<ActiveDecision<'_>> {
        let decisions = &self.operator.decisions;
        let all = decisions.about(now, &About::maintenance(None));
        all.or_else(|| decisions.about(now, &About::maintenance(Some(group))))
    }

    /// Whether all leased groups are in maintenance. Then no node is fenced.
    pub(super) fn is_in_maintenance(&self) -> bool {
        let mut leased = self.groups.values().filter(|g| g.is_leased() && !g.is_retired());
        leased.all(super::group::Group::is_in_maintenance)
    }

    // ---- reporting ----

    /// All decisions of operators.
    pub fn decisions(&self, now: Instant) -> AllDecisions {
        let Operator { decisions, number, heard, .. } = &self.operator;
        let unheard = self.others().filter(|voter| {
            let at = heard.get(voter.index()).copied().flatten();
            at.is_none_or(|at| now > at + UNHEARD)
        });
        AllDecisions {
            number: *number,
            all: decisions.all(now).collect(),
            shared: self.config.has_channel() || self.config.nodes.len() == 1,
            unheard: unheard.map(|voter| self.voter_name(voter)).collect(),
        }
    }

    pub(super) fn is_heard_lately(&self, now: Instant, node: usize) -> bool {
        let heard = self.operator.heard.get(node).copied().flatten();
        heard.is_some_and(|at| now <= at + UNHEARD)
    }

    pub(super) fn decision_status(&self, now: Instant) -> Vec<DecisionStatus> {
        let status = |found: ActiveDecision<'_>| DecisionStatus {
            topic: found.about.topic,
            node: found.about.node.clone(),
            group: found.about.group.clone(),
            by: found.by.to_owned(),
            why: found.why.to_owned(),
            at_ms: found.at,
            until: found.until,
            ends_with: found.about.end_command(),
        };
        self.operator
            .decisions
            .in_force(now)
            .filter(|s| s.about.topic != Topic::Cleanup)
            .map(status)
            .collect()
    }

    /// Groups that no node holds because of an operator's decision.
    pub(super) fn operator_conditions(&self, now: Instant) -> Vec<Condition> {
        let mut all = Vec::new();
        if now < self.started + UNHEARD_GRACE {
            return all;
        }
        for group in self.order.iter().filter_map(|id| self.groups.get(id)) {
            let name = &group.config.name;
            let off = self.maintenance(now, name);
            let me = &self.config.nodes[self.me].name;
            let decisions = &self.operator.decisions;
            let standby = || decisions.about(now, &About::standby(me));
            let banned = || decisions.about(now, &About::ban(name, me));
            let Some(found) = off.or_else(standby).or_else(banned) else { continue };
            if self.active_node(now, group).is_some() {
                continue;
            }
            let by = &author(found.by, found.why);
            let fact = message::Operator::LeavesUnserved { group: name, about: found.about, by };
            all.push(Condition::new(group.since(), fact));
        }
        all
    }
}

fn send(to: VoterIx, decision: &Decision) -> Action {
    Action::Send { to, entry: Entry::general(Payload::Decision(decision.to_wire())) }
}

fn author(by: &str, why: &str) -> String {
    if why.is_empty() { by.to_owned() } else { format!("{by}: {why}") }
}
