//! What operators have decided: replicated to the other nodes, saved, and applied to the groups.

use std::time::Duration;

use vipd_data::event::decisions::{About, ActiveDecision, Decision, Decisions, Order, Topic};
use vipd_data::event::{Action, AllDecisions};
use vipd_data::message;
use vipd_data::status::{Condition, DecisionStatus};
use vipd_formats::types::{GroupId, Instant, VoterIx, Voters};
use vipd_formats::wire::peer::{Entry, Head, Message, Payload};

use crate::host::Host;

/// How often this node sends the hash of its decisions to the other nodes.
const HASH_INTERVAL: Duration = Duration::from_secs(2);
/// A node counts as silent after this time.
const UNHEARD: Duration = Duration::from_secs(7);

#[derive(Debug, Default)]
pub(crate) struct Operator {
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
    /// The groups whose failures an operator has just cleaned up on this host.
    cleaned: Vec<GroupId>,
}

impl Operator {
    fn set_changed(&mut self) {
        self.number += 1;
        (self.unsaved, self.changed) = (true, true);
    }

    /// Takes over the decisions that an earlier run saved.
    pub(crate) fn restore(&mut self, host: &Host, now: Instant, kept: &[Decision]) {
        let mut decisions = Decisions::default();
        for decision in kept.iter().filter(|d| knows(host, &d.about)) {
            decisions.merge(now, decision);
        }
        self.decisions = decisions;
        self.changed = true;
        self.applied_at = now;
        self.next_hash_at = now;
    }

    /// Removes the decisions about nodes and groups that a new file does not have.
    pub(crate) fn reload(&mut self, host: &Host, now: Instant) {
        let mut decisions = std::mem::take(&mut self.decisions);
        if decisions.retain(|about| knows(host, about)) {
            self.set_changed();
        }
        self.decisions = decisions;
        self.changed = true;
        // If the file had no channel until now, the heartbeat is not overdue.
        self.next_hash_at = self.next_hash_at.max(now);
    }

    // ---- recording and replicating ----

    /// Records a decision made on this host, and sends it to the other nodes.
    pub(crate) fn record(
        &mut self,
        host: &mut Host,
        now: Instant,
        order: &Order,
        out: &mut Vec<Action>,
    ) {
        if !knows(host, &order.about) {
            return;
        }
        let origin = host.me();
        let Some(decision) = self.decisions.record(now, origin, order) else { return };
        for to in host.others() {
            out.push(send(to, &decision));
        }
        self.on_new_decision(host, now, &decision, out);
    }

    /// Takes in the decisions that another node knows.
    pub(crate) fn receive(
        &mut self,
        host: &mut Host,
        now: Instant,
        from: VoterIx,
        message: &Message,
        out: &mut Vec<Action>,
    ) {
        if from.index() >= host.config().nodes.len() {
            return;
        }
        for entry in &message.entries {
            if let Payload::Decision(received) = &entry.payload {
                let nodes = host.config().nodes.iter().map(|n| n.name.as_str());
                let groups = host.config().groups.iter().map(|g| g.name.as_str());
                let decision = Decision::from_wire(received, nodes, groups);
                if let Some(decision) = decision.filter(|d| self.decisions.merge(now, d)) {
                    self.on_new_decision(host, now, &decision, out);
                }
            } else if let Payload::DecisionsHash { hash } = entry.payload
                && hash != self.decisions.hash()
            {
                self.send_all(host, now, from, out);
            }
        }
    }

    pub(crate) fn send_all(&self, host: &Host, now: Instant, to: VoterIx, out: &mut Vec<Action>) {
        if to.index() < host.config().nodes.len() {
            out.extend(self.decisions.all(now).map(|decision| send(to, &decision)));
        }
    }

    /// Sends the hash of the decisions to the other nodes when it is due.
    pub(crate) fn tick(&mut self, host: &Host, now: Instant, out: &mut Vec<Action>) {
        if !host.config().has_channel() || now < self.next_hash_at {
            return;
        }
        self.next_hash_at = now.next_multiple(HASH_INTERVAL);
        let payload = Payload::DecisionsHash { hash: self.decisions.hash() };
        for to in host.others() {
            out.push(Action::Send { to, entry: Entry::general(payload) });
        }
    }

    pub(crate) fn deadline(&self, host: &Host) -> Option<Instant> {
        let heartbeat = host.config().has_channel().then_some(self.next_hash_at);
        heartbeat.into_iter().chain(self.due).min()
    }

    // ---- applying ----

    fn on_new_decision(
        &mut self,
        host: &mut Host,
        now: Instant,
        decision: &Decision,
        out: &mut Vec<Action>,
    ) {
        let Decision { about, on, left, by, why, .. } = decision;
        self.set_changed();
        if left.is_some_and(|left| left.is_zero()) {
            return;
        }
        let lasts = left.filter(|_| *on && about.topic != Topic::Cleanup);
        let by = &author(by.as_str(), why.as_str());
        let fact = message::Operator::Decided { about, on: *on, lasts, by };
        out.push(Action::group_note(now, about.group.as_deref(), fact));
        if about.topic == Topic::Cleanup {
            self.cleaned.extend(apply_cleanup(host, now, about, decision.age(), out));
        }
    }

    pub(crate) fn take_cleaned(&mut self) -> Vec<GroupId> {
        std::mem::take(&mut self.cleaned)
    }

    /// Applies changed or expired decisions to the groups. Returns whether there were any.
    pub(crate) fn apply(&mut self, host: &mut Host, now: Instant, out: &mut Vec<Action>) -> bool {
        let Self { decisions, applied_at, due, changed, .. } = &*self;
        if !changed && due.is_none_or(|at| now < at) {
            return false;
        }
        for about in decisions.ended(*applied_at, now) {
            let fact = message::Operator::Expired(about);
            out.push(Action::group_note(now, about.group.as_deref(), fact));
        }
        for id in host.order().to_vec() {
            let Some(name) = host.groups().get(&id).map(|g| g.config.name.clone()) else {
                continue;
            };
            let me = host.name();
            let forbidden = self.forbidden(now, &name, me);
            let maintenance = self.maintenance(now, &name).is_some();
            host.with_group(id, out, |group, out| {
                group.apply_decisions(now, forbidden, maintenance, out);
            });
        }
        let due = self.decisions.due(now);
        self.due = due;
        (self.changed, self.applied_at) = (false, now);
        if std::mem::take(&mut self.unsaved) {
            out.push(Action::SaveDecisions(self.decisions(host, now)));
        }
        true
    }

    /// Why a node must not hold a group, as text.
    pub(crate) fn forbidden(&self, now: Instant, group: &str, node: &str) -> Option<String> {
        let decisions = &self.decisions;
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
        let decisions = &self.decisions;
        let all = decisions.about(now, &About::maintenance(None));
        all.or_else(|| decisions.about(now, &About::maintenance(Some(group))))
    }

    // ---- reporting ----

    /// All decisions of operators.
    pub(crate) fn decisions(&self, host: &Host, now: Instant) -> AllDecisions {
        let Self { decisions, number, .. } = self;
        let unheard = host.others().filter(|voter| {
            let at = host.contacts.of(*voter).map(|contact| contact.last);
            at.is_none_or(|at| at < host.contacts.loaded_at() || now > at + UNHEARD)
        });
        AllDecisions {
            number: *number,
            all: decisions.all(now).collect(),
            shared: host.config().has_channel() || host.config().nodes.len() == 1,
            unheard: unheard.map(|voter| host.voter_name(voter)).collect(),
        }
    }

    pub(crate) fn status(&self, now: Instant) -> Vec<DecisionStatus> {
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
        self.decisions
            .in_force(now)
            .filter(|s| s.about.topic != Topic::Cleanup)
            .map(status)
            .collect()
    }

    /// Groups that no node holds because of an operator's decision.
    pub(crate) fn conditions(&self, host: &Host, now: Instant) -> Vec<Condition> {
        let mut all = Vec::new();
        if now < host.started() + UNHEARD_GRACE {
            return all;
        }
        for group in host.order().iter().filter_map(|id| host.groups().get(id)) {
            let name = &group.config.name;
            let off = self.maintenance(now, name);
            let me = host.name();
            let decisions = &self.decisions;
            let standby = || decisions.about(now, &About::standby(me));
            let banned = || decisions.about(now, &About::ban(name, me));
            let Some(found) = off.or_else(standby).or_else(banned) else { continue };
            if host.active_node(now, group).is_some() {
                continue;
            }
            let by = &author(found.by, found.why);
            let fact = message::Operator::LeavesUnserved { group: name, about: found.about, by };
            all.push(Condition::new(group.since(), fact));
        }
        all
    }
}

/// Whether the file has the node and the group of a decision.
fn knows(host: &Host, about: &About) -> bool {
    let node = |name: &String| host.config().nodes.iter().any(|n| n.name == *name);
    let group = |name: &String| host.config().groups.iter().any(|g| g.name == *name);
    about.node.as_ref().is_none_or(node) && about.group.as_ref().is_none_or(group)
}

/// The header of the messages of a node that does not vote.
pub(crate) fn plain_head(host: &Host, now: Instant) -> Head {
    let digest = host.config().digest();
    Head {
        active: digest,
        next: digest,
        file: host.config().file_hash(),
        votes: false,
        heard: Voters::NONE,
        clock: now,
        gate: None,
        watchdog: None,
    }
}

/// Forgets the proxy failures that are older than `age`. A proxy that had failed too often is
/// started at once. Returns the groups that this concerns.
fn apply_cleanup(
    host: &mut Host,
    now: Instant,
    about: &About,
    age: Duration,
    out: &mut Vec<Action>,
) -> Vec<GroupId> {
    let (me, mut cleaned) = (host.name(), Vec::new());
    if about.node.as_ref().is_some_and(|node| node != me) {
        return cleaned;
    }
    host.each_group(out, |g, out| {
        if about.group.as_ref().is_none_or(|name| *name == g.config.name) {
            g.proxy.iter_mut().for_each(|proxy| proxy.forget_failures(now, age));
            g.end_recovery_delay();
            g.fitness.forget_turn();
            g.settle(now, out);
            cleaned.push(g.id);
        }
    });
    cleaned
}

fn send(to: VoterIx, decision: &Decision) -> Action {
    Action::Send { to, entry: Entry::general(Payload::Decision(decision.to_wire())) }
}

fn author(by: &str, why: &str) -> String {
    if why.is_empty() { by.to_owned() } else { format!("{by}: {why}") }
}

/// How long a holder may hear no peer before that is reported.
pub(crate) const UNHEARD_GRACE: Duration = Duration::from_secs(3);
