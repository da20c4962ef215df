//! The nodes try the ports of all their proxies on each other, and compare the replies.
//!
//! A backup lacks the virtual address, so each node is asked at its own. A difference moves nothing,
//! but the node that lacks a port is not ready, and is chosen last.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use vipd_data::event::Action;
use vipd_formats::config::{PortKind, Run};
use vipd_formats::types::{Instant, VoterIx, Voters};
use vipd_formats::wire::client_probe::Answer;
use vipd_formats::wire::peer::fact::Fact;
use vipd_formats::wire::peer::notice::{MAX_PORTS, NoticeEntry, Reply};
use vipd_formats::wire::peer::{Entry, Payload, name_hash};

use crate::controllers::health::PeerHealth;
use crate::group::Group;
use crate::host::Host;
use crate::parts::health::fitness::PortEvidence;

use super::network::Network;
use super::reports::LIFETIME;
use super::{ClientProbe, GroupProbe};

/// Of how many groups the ports are compared.
pub(super) const MAX_GROUPS: usize = 8;
/// The pause between two passes. A pass asks each port in up to `ATTEMPTS` rounds of the probe.
const INTERVAL: Duration = Duration::from_secs(57);
const ATTEMPTS: u8 = 3;
/// The pause while a difference is reported, so that its repair shows soon. An open service port of a backup
/// is asked as often, which is still rarely enough for `ufw limit`.
const SHORT_INTERVAL: Duration = Duration::from_secs(10);
/// A difference counts once a further pass has had the time to disprove it.
const SILENCE_CONFIRMED_AFTER: Duration = Duration::from_secs(8);
/// A pass in which all ports reply is shorter.
const REFUSAL_CONFIRMED_AFTER: Duration = Duration::from_secs(5);

/// The hash of a node's name, and a port.
pub(super) type NodePort = (u64, u16);
type Replies = [(u16, Reply); MAX_PORTS];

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
    /// Those of the other nodes, by the hash of the name.
    other_ports: BTreeMap<u64, Vec<u16>>,
    /// The ports that have ever replied to this host.
    replied: BTreeSet<NodePort>,
    /// The replies of the latest pass, which may still be under way.
    pass: BTreeMap<NodePort, Reply>,
    /// The nodes that cannot serve. When one fails or recovers, a new pass begins.
    faulty: Voters,
    attempts: u8,
    ended_at: Option<Instant>,
    /// When the service's port was last asked, in a pass or between two.
    service_asked_at: Instant,
    is_rechecking: bool,
    /// The holder whose floating address does not accept. When there is a new one, a new pass begins.
    doubted: Option<u64>,
    /// The replies of the last complete pass.
    found: BTreeMap<NodePort, Reply>,
    /// What the others have found, by who has asked whom, with the time of receipt.
    reports: BTreeMap<(u64, u64), (Replies, Instant)>,
    /// The best reply that any node has got.
    best: BTreeMap<NodePort, Reply>,
    differences: BTreeMap<NodePort, Difference>,
    own_evidence: PortEvidence,
}

impl Comparison {
    pub(super) fn set_own_ports(&mut self, ports: &[u16]) {
        self.is_listed = true;
        let ports = &ports[..ports.len().min(MAX_PORTS)];
        if self.own_ports != ports {
            self.own_ports = ports.to_vec();
            self.pass.clear();
        }
    }

    fn set_ports_of(&mut self, node: u64, replies: &Replies) {
        let ports: Vec<_> =
            replies.iter().map(|(port, _)| *port).filter(|port| *port != 0).collect();
        if self.other_ports.insert(node, ports.clone()) != Some(ports) {
            self.pass.clear();
        }
    }

    /// A node has a new run of vipd, and may have booted.
    pub(super) fn forget(&mut self, node: u64) {
        self.found.retain(|(asked, _), _| *asked != node);
        self.reports.retain(|(by, asked), _| *by != node && *asked != node);
        self.pass.clear();
    }

    /// The best reply of a node at its own address; `None` if nobody has asked it.
    pub(super) fn reply(&self, node: u64, port: u16) -> Option<Reply> {
        self.best.get(&(node, port)).copied()
    }

    pub(super) fn own_evidence(&self) -> PortEvidence {
        self.own_evidence
    }

    pub(super) fn has_own_port(&self, port: u16) -> bool {
        self.own_ports.contains(&port)
    }

    /// Whether the proxy of another node listens for clients on this port.
    pub(super) fn has_port(&self, node: u64, port: u16) -> bool {
        self.other_ports.get(&node).is_some_and(|ports| ports.contains(&port))
    }

    /// Whether the proxy of any node does.
    pub(super) fn is_offered(&self, port: u16) -> bool {
        self.has_own_port(port) || self.other_ports.values().any(|ports| ports.contains(&port))
    }

    /// The ports to compare: that of the service, and the lowest ones that any proxy has. One that the file
    /// has `named` is compared even if no proxy has it for the floating address.
    fn all_ports(&self, service: Option<u16>, named: Option<u16>) -> Vec<u16> {
        let mut all = self.own_ports.clone();
        all.extend(named);
        all.extend(self.other_ports.values().flatten());

        all.sort_by_key(|port| (Some(*port) != service, *port));
        all.dedup();
        all.truncate(MAX_PORTS);
        all
    }

    /// Whether a port that used to reply has fallen silent on all other nodes.
    pub(super) fn is_closed_elsewhere(&self, port: u16) -> bool {
        let is_closed = |(asked, reply): (&NodePort, &Reply)| {
            let has_had_time = self.attempts > 1 || self.found.get(asked) == Some(&Reply::Nothing);
            *reply == Reply::Nothing && has_had_time && self.replied.contains(asked)
        };
        let mut others = self.pass.iter().filter(|((_, asked), _)| *asked == port).peekable();
        others.peek().is_some() && others.all(is_closed)
    }

    /// The ports of this host, for the others.
    fn own_report(&self, group: &str, me: u64) -> NoticeEntry {
        let ports = self.own_ports.iter().map(|port| (*port, Reply::Accepted));
        ports_entry(Fact::OwnPorts { group }.id(), me, ports)
    }

    /// What is to be asked in this round.
    fn next_round(
        &mut self,
        now: Instant,
        nodes: &[u64],
        ports: &[u16],
        is_urgent: bool,
    ) -> Vec<NodePort> {
        let pairs = nodes.iter().flat_map(|node| ports.iter().map(|port| (*node, *port)));
        let wanted: BTreeSet<NodePort> = pairs.collect();
        self.found.retain(|asked, _| wanted.contains(asked));
        self.replied.retain(|asked| wanted.contains(asked));

        let is_due = self.ended_at.is_some_and(|at| is_urgent || now >= at + self.pause(now));
        if is_due || !wanted.iter().eq(self.pass.keys()) {
            self.pass = wanted.into_iter().map(|asked| (asked, Reply::Nothing)).collect();
            self.attempts = 0;
            self.ended_at = None;
            self.is_rechecking = false;
            self.service_asked_at = now;
        }
        if self.ended_at.is_some() && !self.is_rechecking {
            return Vec::new();
        }

        let mut silent = Vec::new();
        for (asked, _) in self.pass.iter().filter(|(_, reply)| **reply == Reply::Nothing) {
            if !self.is_rechecking || self.found.get(asked) > Some(&Reply::Nothing) {
                silent.push(*asked);
            }
        }
        if silent.is_empty() || self.attempts == ATTEMPTS {
            self.found.clone_from(&self.pass);
            self.ended_at.get_or_insert(now);
            self.is_rechecking = false;
            return Vec::new();
        }
        self.attempts += 1;
        silent
    }

    /// Between two passes, asks the backups again on the service's port, where that has replied. The
    /// holder is asked on its floating address all the time.
    fn recheck_if_due(&mut self, now: Instant, service: Option<u16>, holder: Option<u64>) {
        if self.ended_at.is_none()
            || self.is_rechecking
            || now < self.service_asked_at + SHORT_INTERVAL
        {
            return;
        }

        self.service_asked_at = now;
        for ((node, port), reply) in &mut self.pass {
            if Some(*port) == service && Some(*node) != holder && *reply != Reply::Nothing {
                *reply = Reply::Nothing;
                self.attempts = 0;
                self.is_rechecking = true;
            }
        }
    }

    /// Begins a new pass if the floating address of a holder has just stopped accepting, or never has.
    fn set_doubted(&mut self, holder: Option<u64>) {
        if std::mem::replace(&mut self.doubted, holder) != holder && holder.is_some() {
            self.pass.clear();
        }
    }

    /// Finds what the comparison says about this host. It has passed once the others have asked it, and
    /// it either replies well or is no worse than the holder.
    fn review_own(
        &mut self,
        now: Instant,
        me: u64,
        holder: Option<u64>,
        ports: &[u16],
        enough: Reply,
    ) {
        let own = || self.differences.iter().filter(|((node, _), _)| *node == me);
        let is_asked =
            |node: u64| ports.first().is_some_and(|port| self.reply(node, *port).is_some());
        let replies_well =
            ports.iter().all(|port| self.reply(me, *port).is_none_or(|reply| reply >= enough));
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

    fn pause(&self, now: Instant) -> Duration {
        if self.differences.is_empty() {
            INTERVAL
        } else if self.confirmed(now).count() == self.differences.len() {
            SHORT_INTERVAL
        } else {
            Duration::ZERO
        }
    }

    /// What this host has found on a node, for the others.
    fn report(&self, group: u64, node: u64) -> Option<NoticeEntry> {
        let mut found = self.found.range((node, 0)..=(node, u16::MAX)).peekable();
        found.peek()?;

        Some(ports_entry(group, node, found.map(|((_, port), reply)| (*port, *reply))))
    }

    /// Finds the differences. `enough` is the reply that a node must give, if any node does.
    fn compare(&mut self, now: Instant, enough: Reply) {
        self.reports.retain(|_, (_, at)| now <= *at + LIFETIME);

        // A port is open if any node gets through to it.
        let mut best = self.found.clone();
        for ((_, node), (replies, _)) in &self.reports {
            for (port, reply) in replies.iter().filter(|(port, _)| *port != 0) {
                let known = best.entry((*node, *port)).or_insert(*reply);
                *known = (*reply).max(*known);
            }
        }

        let before = std::mem::take(&mut self.differences);
        for (&(node, port), &reply) in best.iter().filter(|(_, reply)| **reply < enough) {
            let better = best.iter().find(|((_, same), other)| *same == port && **other > reply);
            if let Some((&(better, _), _)) = better {
                let since = before.get(&(node, port)).map_or(now, |known| known.since);
                self.differences.insert((node, port), Difference { reply, better, since });
            }
        }
        self.best = best;
    }

    pub(super) fn confirmed(&self, now: Instant) -> impl Iterator<Item = (&NodePort, &Difference)> {
        self.differences.iter().filter(move |(_, found)| found.is_confirmed(now))
    }
}

fn ports_entry(group: u64, node: u64, found: impl Iterator<Item = (u16, Reply)>) -> NoticeEntry {
    let mut replies = [(0, Reply::Nothing); MAX_PORTS];
    for (place, reply) in replies.iter_mut().zip(found) {
        *place = reply;
    }
    NoticeEntry::Ports { group, node, replies }
}

/// The port that a `progress` check names as that of the clients.
pub(super) fn named_port(host: &Host, group: &Group) -> Option<u16> {
    let watched = host.config().watched_port(&group.config.name)?;
    (watched.kind == PortKind::Named).then_some(watched.port)
}

/// The watched port, unless its program may serve only the loopback address.
pub(super) fn expected_port(host: &Host, group: &Group) -> Option<u16> {
    let watched = host.config().watched_port(&group.config.name)?;
    (watched.kind != PortKind::Checked).then_some(watched.port)
}

impl GroupProbe {
    /// Asks the other `nodes` what is due, and tells them what this host has found.
    fn ask_ports(
        &mut self,
        (host, group): (&Host, &Group),
        now: Instant,
        network: &Network,
        (nodes, ports): (&[u64], &[u16]),
        out: &mut Vec<Action>,
    ) {
        let (name, service) = (&group.config.name, self.lookout.port());
        let holder = host.active_node(now, group).map(|name| name_hash(&name));

        let floating = self.lookout.floating_reply().zip(service);
        let is_shut = floating.is_some_and(|((_, reply), _)| reply != Reply::Accepted);
        self.comparison.set_doubted(holder.filter(|_| is_shut || self.lookout.has_doubt()));
        self.comparison.recheck_if_due(now, service, holder);

        let is_urgent = self.reachability.needs_comparison();
        for (node, port) in self.comparison.next_round(now, nodes, ports, is_urgent) {
            out.extend(network.connect_to(node, port));
        }

        let found =
            nodes.iter().filter_map(|node| self.comparison.report(self.lookout.group(), *node));
        let mut reports: Vec<_> = found.collect();
        if !ports.is_empty() {
            reports.push(self.comparison.own_report(name, name_hash(host.name())));
        }
        if let Some(((holder, reply), port)) = floating {
            let subject = Fact::FloatingPort { group: name }.id();
            reports.push(ports_entry(subject, holder, std::iter::once((port, reply))));
        }
        for report in reports {
            let entry = Entry::general(Payload::Notice(report));
            out.extend(host.others().map(|to| Action::Send { to, entry }));
        }
    }
}

impl ClientProbe {
    /// One round of all comparisons.
    pub(super) fn compare_ports(
        &mut self,
        host: &Host,
        health: &PeerHealth,
        now: Instant,
        out: &mut Vec<Action>,
    ) {
        let me = name_hash(host.name());
        for (id, probe) in self.groups.iter_mut().take(MAX_GROUPS) {
            let network = probe.interfaces.iter().find_map(|index| self.networks.get(index));
            let (Some(group), Some(network)) = (host.groups().get(id), network) else {
                probe.comparison.differences.clear();
                probe.comparison.best.clear();
                probe.comparison.own_evidence = PortEvidence::NotCompared;
                continue;
            };
            let comparison = &mut probe.comparison;

            let is_node =
                |hash: u64| host.config().nodes.iter().any(|n| name_hash(&n.name) == hash);
            comparison.other_ports.retain(|node, _| is_node(*node));
            let holder = host.active_node(now, group).map(|name| name_hash(&name));
            let ports = comparison.all_ports(probe.lookout.port(), expected_port(host, group));

            let has_fault =
                |node: &VoterIx| health.trouble(now, *node, &group.config.name).is_some();
            let faulty = host.others().filter(has_fault).collect();
            if std::mem::replace(&mut comparison.faulty, faulty) != faulty {
                comparison.pass.clear();
            }

            let names = host.others().map(|node| &host.config().nodes[node.index()].name);
            let running = names.filter(|name| self.reports.is_heard(now, name));
            let mut nodes: Vec<u64> = running.map(|name| name_hash(name)).collect();
            nodes.retain(|node| network.reaches(*node) == Some(true));
            probe.ask_ports((host, group), now, network, (&nodes, &ports), out);

            // Where no proxy runs, a refusal shows that the firewall lets clients in.
            let runs_everywhere =
                group.config.proxy.as_ref().is_some_and(|proxy| proxy.run == Run::Always);
            let enough = if runs_everywhere { Reply::Accepted } else { Reply::Refused };

            let comparison = &mut probe.comparison;
            if nodes.is_empty() {
                // Nobody can ask this host any more, just when its closed ports may begin to matter.
                comparison
                    .differences
                    .retain(|(node, _), found| *node == me && found.is_confirmed(now));
                comparison.best.clear();
            } else {
                comparison.compare(now, enough);
            }
            comparison.review_own(now, me, holder, &ports, enough);
        }
    }

    /// Passes on how another node has replied at its own address.
    pub(super) fn record_reply(&mut self, ip: IpAddr, answer: Answer) {
        let (port, reply) = match answer {
            Answer::Accepted(port) => (port, Reply::Accepted),
            Answer::Refused(port) => (port, Reply::Refused),
            Answer::Neighbour(_) | Answer::Echo => return,
        };

        for probe in self.groups.values_mut().take(MAX_GROUPS) {
            let network = probe.interfaces.iter().find_map(|index| self.networks.get(index));
            if let Some(node) = network.and_then(|network| network.host_at(ip))
                && let Some(known) = probe.comparison.pass.get_mut(&(node, port))
            {
                *known = reply;
                probe.comparison.replied.insert((node, port));
            }
        }
    }

    /// Stores what the node `from` has found.
    pub(super) fn receive_replies(
        &mut self,
        host: &Host,
        now: Instant,
        from: &str,
        entry: NoticeEntry,
    ) {
        let NoticeEntry::Ports { group, node, replies } = entry else { return };
        let is_node = host.config().nodes.iter().any(|known| name_hash(&known.name) == node);
        if !is_node {
            return;
        }

        for (id, probe) in self.groups.iter_mut().take(MAX_GROUPS) {
            let Some(name) = host.groups().get(id).map(|group| &group.config.name) else {
                continue;
            };
            if group == probe.lookout.group() {
                probe.comparison.reports.insert((name_hash(from), node), (replies, now));
            } else if group == (Fact::OwnPorts { group: name }).id() {
                probe.comparison.set_ports_of(node, &replies);
            } else if group == (Fact::FloatingPort { group: name }).id()
                && node == name_hash(host.name())
            {
                let [(_, reply), ..] = replies;
                probe.tenure.record_reply(now, name_hash(from), reply);
            }
        }
    }
}
