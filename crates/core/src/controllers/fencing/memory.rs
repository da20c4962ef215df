//! What fencing keeps for the next run of vipd, and shares with the other nodes.

use std::time::Duration;

use vipd_data::event::{Action, Contact, NodePower, PastFencing, Resume};
use vipd_data::message;
use vipd_formats::types::{Instant, VoterIx};
use vipd_formats::wire::peer::power::PowerGoal;
use vipd_formats::wire::peer::{Entry, Payload};

use crate::host::Host;

use super::steps::Target;
use super::{Fencing, devices};

impl Fencing {
    /// Takes over what an earlier run has left.
    pub(crate) fn restore(
        &mut self,
        host: &Host,
        now: Instant,
        start: &Resume,
        out: &mut Vec<Action>,
    ) {
        let other = |name: &str| host.node_ix(Some(name)).filter(|node| *node != host.me());
        for PastFencing { node: name, fenced, unfinished } in &start.fenced {
            let Some(node) = other(name) else { continue };
            self.targets.entry(node).or_default().restore_history(now, fenced);
            if *unfinished {
                out.push(Action::note(now, message::Fencing::Unfinished.of(name)));
            }
        }
        for NodePower { node, goal, broken } in &start.power {
            let Some(node) = other(node) else { continue };
            self.targets.entry(node).or_default().adopt_goal(now, *goal);
            self.trust.entry(node).or_default().restore(broken);
        }
        self.saved.clone_from(&start.power);
        self.contact = start.memory.other_node;
        for node in host.others() {
            if let Some(Contact { silent_since: Some(since), turn, .. }) = self.contact(host, node)
            {
                self.silent_since.insert(node, (since, turn));
            }
        }
    }

    /// The node that a message about its power names. Without a lease, no permission would keep two
    /// nodes from acting on it at once.
    pub(super) fn shared_target(&mut self, host: &Host, node: VoterIx) -> Option<&mut Target> {
        let is_shared = host.lease().is_some() && node != host.me();
        (is_shared && !devices(host, node).is_empty())
            .then(|| self.targets.entry(node).or_default())
    }

    /// The goal for the power of a node, if it has devices and was ever fenced or confirmed off.
    fn goal(&self, host: &Host, node: VoterIx) -> Option<PowerGoal> {
        let goal = self.targets.get(&node)?.goal();
        (goal.number > 0 && !devices(host, node).is_empty()).then_some(goal)
    }

    /// Tells the other nodes those goals.
    pub(crate) fn goal_entries<'a>(&'a self, host: &'a Host) -> impl Iterator<Item = Payload> + 'a {
        let nodes = self.targets.keys().copied();
        nodes.filter_map(|node| Some(Payload::PowerGoal { node, goal: self.goal(host, node)? }))
    }

    /// Stores the goals and the broken devices if they have changed, and tells the other nodes.
    pub(crate) fn save_power(&mut self, host: &Host, out: &mut Vec<Action>) {
        let of_node = |node: VoterIx| {
            let goal = self.goal(host, node);
            let broken: Vec<_> = self.broken(host, node).collect();
            (goal.is_some() || !broken.is_empty()).then(|| NodePower {
                node: host.voter_name(node),
                goal: goal.unwrap_or_default(),
                broken,
            })
        };
        let all: Vec<_> =
            VoterIx::all().take(host.config().nodes.len()).filter_map(of_node).collect();
        if all == self.saved {
            return;
        }
        self.saved.clone_from(&all);
        out.push(Action::SavePower(all));
        for to in host.others() {
            let entries = self.goal_entries(host).map(Entry::general);
            out.extend(entries.map(|entry| Action::Send { to, entry }));
        }
    }

    // ---- the other one of two nodes ----

    /// What the next run in this boot must know of it.
    pub(crate) fn other_node(&self) -> Option<Contact> {
        self.contact
    }

    fn contact(&self, host: &Host, node: VoterIx) -> Option<Contact> {
        let lease = host.lease().filter(|lease| lease.is_pair())?;
        self.contact.filter(|contact| contact.node == lease.name_of(node))
    }

    /// Whether it was heard since the boot.
    pub(crate) fn has_heard(&self, host: &Host, node: VoterIx) -> bool {
        was_heard(host, node) || self.contact(host, node).is_some()
    }

    /// What an earlier run knew of it, until this run hears it.
    fn earlier_contact(&self, host: &Host, node: VoterIx) -> Option<Contact> {
        self.contact(host, node).filter(|_| !was_heard(host, node))
    }

    /// How long the turns are, as both nodes know it.
    pub(super) fn turn(&self, host: &Host, node: VoterIx) -> Duration {
        let earlier = self.earlier_contact(host, node).map(|contact| contact.turn);
        earlier.unwrap_or_else(|| self.own_turn(host).max(self.peer_turn))
    }

    pub(super) fn update_contact(&mut self, host: &Host, node: VoterIx) {
        let earlier = self.earlier_contact(host, node);
        let lease = host.lease().filter(|lease| lease.is_pair());
        let Some(lease) = lease.filter(|lease| lease.was_heard(node) || earlier.is_some()) else {
            self.contact = None;
            return;
        };
        let silence = self.silent_since.get(&node);
        self.contact = Some(Contact {
            node: lease.name_of(node),
            turn: silence.map_or_else(|| self.turn(host, node), |(_, turn)| *turn),
            silent_since: silence.map(|(since, _)| *since),
            was_off: lease.is_fenced(node) || earlier.is_some_and(|contact| contact.was_off),
        });
    }
}

/// Whether this run has heard the node.
fn was_heard(host: &Host, node: VoterIx) -> bool {
    host.lease().is_some_and(|lease| lease.was_heard(node))
}
