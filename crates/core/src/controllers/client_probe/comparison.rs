//! The nodes try the ports of all their proxies on each other, and compare the replies.
//!
//! A backup lacks the virtual address, so each node is asked at its own, in each family of the group. A
//! difference moves nothing, but the node that lacks a port is not ready, and is chosen last.

use std::collections::BTreeMap;
use std::time::Duration;

use vipd_formats::config::PortKind;
use vipd_formats::types::{Instant, Voters};
use vipd_formats::wire::peer::notice::Reply;

use crate::group::Group;
use crate::host::Host;
use crate::parts::health::fitness::PortEvidence;

use super::pass::{Door, Haste, Pass, Way, of_all_nodes};
use super::reports::LIFETIME;

/// A difference counts once a further pass has had the time to disprove it.
const SILENCE_CONFIRMED_AFTER: Duration = Duration::from_secs(8);
/// A pass in which all ports reply is shorter.
const REFUSAL_CONFIRMED_AFTER: Duration = Duration::from_secs(5);
/// For how long a further port of another node counts. A lost entry must not begin a new pass.
const LISTED_FOR: Duration = Duration::from_secs(10);

/// A port that replies worse on one node than on another.
#[derive(Clone, Copy, Debug)]
pub(super) struct Difference {
    pub(super) reply: Reply,
    /// The hash of the name of that other node.
    pub(super) better: u64,
    pub(super) since: Instant,
}

impl Difference {
    fn is_confirmed(&self, now: Instant) -> bool {
        let is_silent = self.reply == Reply::Nothing;
        now >= self.since
            + if is_silent { SILENCE_CONFIRMED_AFTER } else { REFUSAL_CONFIRMED_AFTER }
    }
}

#[derive(Debug, Default)]
pub(super) struct Comparison {
    /// The ports of the proxy on this host.
    own_ports: Vec<u16>,
    is_listed: bool,
    /// The first ones of the other nodes, by the hash of the name.
    other_ports: BTreeMap<u64, Vec<u16>>,
    /// Their further ones, with the time of receipt.
    further_ports: BTreeMap<(u64, u16), Instant>,
    /// Those that exceed the group's share of the comparison.
    left_out: Vec<u16>,
    pub(super) pass: Pass,
    /// The nodes that cannot serve. When one fails or recovers, a new pass begins.
    faulty: Voters,
    /// The holder whose floating address does not accept. When there is a new one, a new pass begins.
    doubted: Option<u64>,
    /// What the others have found, by who has asked, with the time of receipt.
    reports: BTreeMap<(u64, Door), (Reply, Instant)>,
    /// The best reply that any node has got.
    best: BTreeMap<Door, Reply>,
    differences: BTreeMap<Door, Difference>,
    own_evidence: PortEvidence,
}

impl Comparison {
    pub(super) fn set_own_ports(&mut self, ports: &[u16]) {
        self.is_listed = true;
        if self.own_ports != ports {
            self.own_ports = ports.to_vec();
            self.pass.restart();
        }
    }

    pub(super) fn set_ports_of(&mut self, node: u64, ports: Vec<u16>) {
        if self.other_ports.get(&node) != Some(&ports) {
            self.other_ports.insert(node, ports);
            self.pass.restart();
        }
    }

    pub(super) fn add_port_of(&mut self, now: Instant, node: u64, port: u16) {
        if self.further_ports.insert((node, port), now).is_none() {
            self.pass.restart();
        }
    }

    /// Takes what the node `by` has found.
    pub(super) fn add_report(&mut self, now: Instant, by: u64, door: Door, reply: Reply) {
        self.reports.insert((by, door), (reply, now));
    }

    /// Forgets what is no longer reported, and the nodes that have left the file.
    pub(super) fn expire(&mut self, now: Instant, nodes: &[u64]) {
        self.other_ports.retain(|node, _| nodes.contains(node));
        self.further_ports.retain(|_, at| now <= *at + LISTED_FOR);
        self.reports.retain(|_, (_, at)| now <= *at + LIFETIME);
    }

    /// A node has a new run of vipd, and may have booted.
    pub(super) fn forget(&mut self, node: u64) {
        self.reports.retain(|(by, door), _| *by != node && door.node != node);
        self.pass.forget(node);
    }

    /// The best reply of a node at its own address, over IPv4 if both families are compared; `None` if nobody
    /// has asked it.
    pub(super) fn reply(&self, node: u64, port: u16) -> Option<Reply> {
        Way::ALL.into_iter().find_map(|way| self.best.get(&Door { port, way, node })).copied()
    }

    pub(super) fn own_evidence(&self) -> PortEvidence {
        self.own_evidence
    }

    pub(super) fn own_ports(&self) -> &[u16] {
        &self.own_ports
    }

    pub(super) fn has_own_port(&self, port: u16) -> bool {
        self.own_ports.contains(&port)
    }

    /// Whether the proxy of another node listens for clients on this port.
    pub(super) fn has_port(&self, node: u64, port: u16) -> bool {
        self.other_ports.get(&node).is_some_and(|ports| ports.contains(&port))
            || self.further_ports.contains_key(&(node, port))
    }

    /// Whether the node of this door has said that its proxy does not have the port.
    pub(super) fn is_absent(&self, me: u64, door: Door) -> bool {
        if door.node == me {
            self.is_listed && !self.has_own_port(door.port)
        } else {
            self.other_ports.contains_key(&door.node) && !self.has_port(door.node, door.port)
        }
    }

    /// Whether the proxy of any node has the port.
    pub(super) fn is_offered(&self, port: u16) -> bool {
        self.has_own_port(port) || self.other_ports.keys().any(|node| self.has_port(*node, port))
    }

    /// Chooses the ports to compare: that of the service, and the lowest ones that any proxy has. One that is
    /// `expected` is compared even if no proxy has it for the floating address.
    pub(super) fn choose_ports(
        &mut self,
        service: Option<u16>,
        expected: Option<u16>,
        share: usize,
    ) -> Vec<u16> {
        let mut all = self.own_ports.clone();
        all.extend(expected);
        all.extend(self.other_ports.values().flatten());
        all.extend(self.further_ports.keys().map(|(_, port)| port));

        all.sort_by_key(|port| (Some(*port) != service, *port));
        all.dedup();
        self.left_out = all.split_off(share.min(all.len()));
        all
    }

    /// The ports of the proxies about which nothing is known on a node: those that are silent between all
    /// nodes in a family, and those that are left out.
    pub(super) fn untested(&self, node: u64) -> Vec<u16> {
        let is_silent = |door: &&Door| {
            of_all_nodes(&self.best, door.port, door.way).all(|(_, reply)| *reply == Reply::Nothing)
        };
        let silent = self.best.keys().filter(|door| door.node == node).filter(is_silent);

        let mut all: Vec<_> =
            silent.map(|door| door.port).filter(|port| self.is_offered(*port)).collect();
        all.extend(&self.left_out);
        all.sort_unstable();
        all.dedup();
        all
    }

    /// Begins a new pass if other nodes than before cannot serve.
    pub(super) fn set_faulty(&mut self, faulty: Voters) {
        if std::mem::replace(&mut self.faulty, faulty) != faulty {
            self.pass.restart();
        }
    }

    /// Begins a new pass if the floating address of a holder has just stopped accepting, or never has.
    pub(super) fn set_doubted(&mut self, holder: Option<u64>) {
        if std::mem::replace(&mut self.doubted, holder) != holder && holder.is_some() {
            self.pass.restart();
        }
    }

    /// Finds what the comparison says about this host. It has passed once the others have asked it, and
    /// it either replies well or is no worse than the holder.
    pub(super) fn review_own(
        &mut self,
        now: Instant,
        me: u64,
        holder: Option<u64>,
        ports: &[u16],
        enough: Reply,
    ) {
        let own = || self.differences.iter().filter(|(door, _)| door.node == me);
        let is_asked =
            |node: u64| ports.first().is_some_and(|port| self.reply(node, *port).is_some());
        let replies_well =
            self.best.iter().all(|(door, reply)| door.node != me || *reply >= enough);
        let has_passed = is_asked(me) && (replies_well || holder.is_some_and(is_asked));

        self.own_evidence = if own().any(|(_, difference)| difference.is_confirmed(now)) {
            PortEvidence::Closed
        } else if own().next().is_some() {
            PortEvidence::InDoubt
        } else if ports.is_empty() {
            PortEvidence::NotCompared
        } else if has_passed || self.own_evidence == PortEvidence::AsOnOthers {
            PortEvidence::AsOnOthers
        } else {
            PortEvidence::Awaited
        };
    }

    pub(super) fn haste(&self, now: Instant) -> Haste {
        if self.differences.is_empty() {
            Haste::Usual
        } else if self.confirmed(now).count() == self.differences.len() {
            Haste::Soon
        } else {
            Haste::AtOnce
        }
    }

    /// Finds the differences. `enough` is the reply that a node must give, if any node does.
    pub(super) fn compare(
        &mut self,
        now: Instant,
        enough: Reply,
        counts: impl Fn(&Self, Door) -> bool,
    ) {
        // A port is open if any node gets through to it.
        let mut best = self.pass.found().clone();
        for ((_, door), (reply, _)) in &self.reports {
            let known = best.entry(*door).or_insert(*reply);
            *known = (*reply).max(*known);
        }

        let before = std::mem::take(&mut self.differences);
        for (&door, &reply) in best.iter().filter(|(_, reply)| **reply < enough) {
            let better =
                of_all_nodes(&best, door.port, door.way).find(|(_, other)| **other > reply);
            if let Some((better, _)) = better.filter(|_| counts(self, door)) {
                let since = before.get(&door).map_or(now, |known| known.since);
                self.differences.insert(door, Difference { reply, better: better.node, since });
            }
        }
        self.best = best;
    }

    /// Nobody can ask this host any more, just when its closed ports may begin to matter.
    pub(super) fn keep_own_differences(&mut self, now: Instant, me: u64) {
        self.differences.retain(|door, found| door.node == me && found.is_confirmed(now));
        self.best.clear();
    }

    /// The ports cannot be compared for now.
    pub(super) fn suspend(&mut self) {
        self.differences.clear();
        self.best.clear();
        self.left_out.clear();
        self.own_evidence = PortEvidence::NotCompared;
    }

    pub(super) fn confirmed(&self, now: Instant) -> impl Iterator<Item = (&Door, &Difference)> {
        self.differences.iter().filter(move |(_, found)| found.is_confirmed(now))
    }
}

/// The watched port, if clients use it whatever the hosts listen on.
pub(super) fn expected_port(host: &Host, group: &Group) -> Option<u16> {
    let watched = host.config().watched_port(&group.config.name)?;
    matches!(watched.kind, PortKind::Named | PortKind::NameServer).then_some(watched.port)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_untested_if_it_is_silent_on_all_nodes_in_a_family_or_left_out() {
        let (now, holder, backup) = (Instant::BOOT, 1, 2);
        let mut comparison = Comparison::default();
        comparison.set_own_ports(&[25, 80, 443, 993, 8080]);
        assert_eq!(comparison.choose_ports(Some(443), None, 4), [443, 25, 80, 993]);

        for (port, way, of_holder, of_backup) in [
            (25, Way::Usual, Reply::Accepted, Reply::Nothing),
            (80, Way::Usual, Reply::Nothing, Reply::Accepted),
            (443, Way::Usual, Reply::Nothing, Reply::Nothing),
            (993, Way::Usual, Reply::Accepted, Reply::Accepted),
            (993, Way::Ipv6, Reply::Nothing, Reply::Nothing),
        ] {
            comparison.add_report(now, backup, Door { port, way, node: holder }, of_holder);
            comparison.add_report(now, holder, Door { port, way, node: backup }, of_backup);
        }
        comparison.compare(now, Reply::Accepted, |_, _| true);
        assert_eq!(comparison.untested(backup), [443, 993, 8080]);
    }
}
