//! A round of the comparison: which ports are asked, and how the nodes tell each other the replies.

use std::collections::BTreeSet;
use std::net::IpAddr;

use vipd_data::event::Action;
use vipd_formats::config::Run;
use vipd_formats::types::{GroupId, IfIndex, Instant, VoterIx};
use vipd_formats::wire::client_probe::Answer;
use vipd_formats::wire::peer::fact::Fact;
use vipd_formats::wire::peer::notice::{MAX_PORTS, NoticeEntry, Reply};
use vipd_formats::wire::peer::{Entry, Payload, name_hash};

use crate::controllers::health::{PeerHealth, keeps_its_ports};
use crate::host::Host;

use super::network::Network;
use super::pass::{Door, Haste, Way};
use super::{ClientProbe, GroupProbe, Networks, comparison, layout};

/// The groups share so many ports to compare, but each gets an entry of them, and none more than `MAX_SHARE`.
const MAX_COMPARED: usize = 1024;
const MAX_SHARE: usize = 256;
/// How many questions a round sends for all groups. The others wait for the next one.
const MAX_QUESTIONS: usize = 64;

/// What an entry with ports says about a group.
#[derive(Clone, Copy, Debug)]
pub(super) enum Subject {
    Replies(Way),
    OwnPorts,
    FurtherPorts,
    FloatingPort,
}

impl Subject {
    pub(super) const ALL: [Self; 5] = [
        Self::Replies(Way::Usual),
        Self::Replies(Way::Ipv6),
        Self::OwnPorts,
        Self::FurtherPorts,
        Self::FloatingPort,
    ];

    /// The number under which it travels.
    pub(super) fn id(self, group: &str) -> u64 {
        match self {
            Self::Replies(Way::Usual) => name_hash(group),
            Self::Replies(Way::Ipv6) => Fact::Ipv6Replies { group }.id(),
            Self::OwnPorts => Fact::OwnPorts { group }.id(),
            Self::FurtherPorts => Fact::FurtherPorts { group }.id(),
            Self::FloatingPort => Fact::FloatingPort { group }.id(),
        }
    }

    /// One entry about a node. Places without a reply stay empty.
    fn entry(self, group: &str, node: u64, found: &[(u16, Reply)]) -> NoticeEntry {
        let mut replies = [(0, Reply::Nothing); MAX_PORTS];
        for (place, reply) in replies.iter_mut().zip(found) {
            *place = *reply;
        }
        NoticeEntry::Ports { group: self.id(group), node, replies }
    }
}

/// The addresses at which these nodes are asked: one in each family of the `floating` ones.
fn ways(network: &Network, nodes: &[u64], floating: &[IpAddr]) -> Vec<(u64, Way)> {
    let has_ipv6 = floating.iter().copied().any(layout::is_for_ipv6_clients);
    let with_ipv6 = nodes.iter().filter(|node| has_ipv6 && network.shares_ipv6(**node));
    let mut all: Vec<_> = with_ipv6.map(|node| (*node, Way::Ipv6)).collect();

    if floating.iter().any(IpAddr::is_ipv4) || all.len() < nodes.len() {
        all.extend(nodes.iter().map(|node| (*node, Way::Usual)));
    }
    all
}

impl GroupProbe {
    /// The network on which the ports are compared.
    fn network<'a>(&self, networks: &'a Networks) -> Option<(IfIndex, &'a Network)> {
        self.interfaces.iter().find_map(|index| Some((*index, networks.get(index)?)))
    }

    /// Asks what is due of the `wanted` ports.
    fn ask_ports(
        &mut self,
        now: Instant,
        holder: Option<u64>,
        wanted: &BTreeSet<Door>,
        send: impl FnMut(Door) -> bool,
    ) {
        let service = self.lookout.port();
        let floating = self.lookout.floating_reply().filter(|_| service.is_some());
        let is_shut = floating.is_some_and(|(_, reply)| reply != Reply::Accepted);
        self.comparison.set_doubted(holder.filter(|_| is_shut || self.lookout.has_doubt()));

        let is_urgent = self.reachability.needs_comparison();
        let haste = if is_urgent { Haste::AtOnce } else { self.comparison.haste(now) };
        let pass = &mut self.comparison.pass;
        pass.recheck_if_due(now, service, holder);
        pass.plan(now, wanted, haste);
        pass.ask(now, service, send);
    }

    /// What this host has found on the `asked` nodes and on the floating addresses.
    fn replies(&self, group: &str, asked: &[(u64, Way)]) -> Vec<NoticeEntry> {
        let mut all = Vec::new();
        for &(node, way) in asked {
            let found = self.comparison.pass.found().iter();
            let of_node = found.filter(|(door, _)| (door.node, door.way) == (node, way));
            let replies: Vec<_> = of_node.map(|(door, reply)| (door.port, *reply)).collect();
            all.extend(
                replies
                    .chunks(MAX_PORTS)
                    .map(|part| Subject::Replies(way).entry(group, node, part)),
            );
        }
        if let Some(((holder, reply), port)) =
            self.lookout.floating_reply().zip(self.lookout.port())
        {
            all.push(Subject::FloatingPort.entry(group, holder, &[(port, reply)]));
        }
        all
    }

    /// The ports of this host. One beyond its `share` shows the others that some are left out.
    fn own_ports(&self, group: &str, me: u64, share: usize) -> Vec<NoticeEntry> {
        let own = self.comparison.own_ports().iter().take(share + 1);
        let own: Vec<_> = own.map(|port| (*port, Reply::Accepted)).collect();

        let mut parts = own.chunks(MAX_PORTS);
        let mut all = vec![Subject::OwnPorts.entry(group, me, parts.next().unwrap_or_default())];
        all.extend(parts.map(|part| Subject::FurtherPorts.entry(group, me, part)));
        all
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
        let all_nodes: Vec<_> =
            host.config().nodes.iter().map(|node| name_hash(&node.name)).collect();
        let names = host.others().map(|node| &host.config().nodes[node.index()].name);
        let running: Vec<_> = names
            .filter(|name| self.reports.is_heard(now, name))
            .map(|name| name_hash(name))
            .collect();

        // All nodes must ask the same, or one would be blamed for a port that it does not know to be compared.
        let share = (MAX_COMPARED / self.groups.len().max(1)).clamp(MAX_PORTS, MAX_SHARE);

        // The groups take turns in asking first.
        let mut groups: Vec<_> = self.groups.iter_mut().collect();
        let first = self.rounds % groups.len().max(1);
        groups.rotate_left(first);

        let mut sent = BTreeSet::new();
        for (id, probe) in groups {
            probe.comparison.expire(now, &all_nodes);
            let network = probe.network(&self.networks);
            let (Some(group), Some((index, network))) = (host.groups().get(id), network) else {
                probe.comparison.suspend();
                continue;
            };
            let name = &group.config.name;
            let holder = host.active_node(now, group).map(|name| name_hash(&name));
            let has_fault = |node: &VoterIx| health.trouble(now, *node, name).is_some();
            probe.comparison.set_faulty(host.others().filter(has_fault).collect());

            let mut nodes = running.clone();
            nodes.retain(|node| network.reaches(*node) == Some(true));
            let floating = layout::addresses(host, *id).filter(|(_, on)| *on == index);
            let floating: Vec<_> = floating.map(|(ip, _)| ip).collect();
            let asked = ways(network, &nodes, &floating);

            let expected = comparison::expected_port(host, group);
            let ports = probe.comparison.choose_ports(probe.lookout.port(), expected, share);
            let doors =
                |&(node, way): &(u64, Way)| ports.iter().map(move |&port| Door { port, way, node });
            probe.ask_ports(now, holder, &asked.iter().flat_map(doors).collect(), |door| {
                if sent.len() < MAX_QUESTIONS && sent.insert((index, door)) {
                    out.extend(network.connect_to(door));
                }
                sent.contains(&(index, door))
            });

            let mut entries = probe.replies(name, &asked);
            if !ports.is_empty() {
                entries.extend(probe.own_ports(name, me, share));
            }
            for entry in entries.into_iter().map(Payload::Notice).map(Entry::general) {
                out.extend(host.others().map(|to| Action::Send { to, entry }));
            }

            // Where no proxy runs, a refusal shows that the firewall lets clients in.
            let runs_everywhere =
                group.config.proxy.as_ref().is_some_and(|proxy| proxy.run == Run::Always);
            let enough = if runs_everywhere { Reply::Accepted } else { Reply::Refused };
            if nodes.is_empty() {
                probe.comparison.keep_own_differences(now, me);
            } else {
                // A further port that a proxy does not have is a difference between the offers.
                let (service, has_offers) = (probe.lookout.port(), keeps_its_ports(host, group));
                probe.comparison.compare(now, enough, |comparison, door| {
                    let is_absent =
                        has_offers && Some(door.port) != service && comparison.is_absent(me, door);
                    !is_absent && group.config.compares(&door.port.to_string())
                });
            }
            probe.comparison.review_own(now, me, holder, &ports, enough);
        }
    }

    /// The ports of a group's proxy about which nothing is known on a node. Usually they are closed between all
    /// hosts, as behind a CDN.
    pub(crate) fn untested_ports(&self, group: GroupId, node: &str) -> Vec<u16> {
        self.groups
            .get(&group)
            .map_or_else(Vec::new, |probe| probe.comparison.untested(name_hash(node)))
    }

    /// Passes on how another node has replied at its own address.
    pub(super) fn record_reply(&mut self, ip: IpAddr, answer: Answer) {
        let (port, reply) = match answer {
            Answer::Accepted(port) => (port, Reply::Accepted),
            Answer::Refused(port) => (port, Reply::Refused),
            Answer::Neighbour(_) | Answer::Echo => return,
        };

        for (index, network) in &self.networks {
            for door in network.doors_at(ip, port) {
                for probe in self.groups.values_mut() {
                    if probe.network(&self.networks).is_some_and(|(on, _)| on == *index) {
                        probe.comparison.pass.record(door, reply);
                    }
                }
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
        let Some(&(id, subject)) = self.subjects.get(&group).filter(|_| is_node) else { return };
        let Some(GroupProbe { comparison, tenure, .. }) = self.groups.get_mut(&id) else { return };

        let (by, replies) = (name_hash(from), replies.into_iter().filter(|(port, _)| *port != 0));
        match subject {
            Subject::Replies(way) => {
                replies.for_each(|(port, reply)| {
                    comparison.add_report(now, by, Door { port, way, node }, reply);
                });
            }
            Subject::OwnPorts => {
                comparison.set_ports_of(node, replies.map(|(port, _)| port).collect());
            }
            Subject::FurtherPorts => {
                replies.for_each(|(port, _)| comparison.add_port_of(now, node, port));
            }
            Subject::FloatingPort if node == name_hash(host.name()) => {
                replies.for_each(|(_, reply)| tenure.record_reply(now, by, reply));
            }
            Subject::FloatingPort => {}
        }
    }
}
