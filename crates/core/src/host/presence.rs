//! Finds out which peers can be reached: a holder asks for their hardware addresses when it
//! advertises.
//!
//! A Backup sends nothing. So if the other side of a partition gives up first, the holder does not
//! notice that the partition has healed. Clients there would use the old holder's hardware address
//! until their neighbour entry expires. When a silent peer answers again, the holder announces the
//! addresses again.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use vipd_data::event::Action;
use vipd_data::event::range::EVERY_GROUP;
use vipd_data::message;
use vipd_data::status::PeerKind;
use vipd_formats::types::{Family, GroupId, Instant, VoterIx, is_link_local};
use vipd_formats::wire::peer::{Payload, name_hash};

use crate::group::Group;
use crate::parts::addresses::links::arp::{ArpBudget, Request, Subject};
use crate::parts::addresses::links::peer::{Change, Peer};
use crate::parts::lease::{self, Lease};
use crate::parts::vrrp::anomalies::Anomaly;

use super::Host;

/// How many addresses a node reports, and how many are remembered of each.
const MAX_SOURCES: usize = 16;
/// After this time, a node that has started has reported from which addresses it advertises.
const REPORT_TIME: Duration = Duration::from_secs(5);

pub(crate) fn probe_peers(
    host: &mut Host,
    arp: &mut ArpBudget,
    now: Instant,
    out: &mut Vec<Action>,
) {
    while let Some(ifindex) = host.take_advertised_port() {
        let Some(port) = host.links.port(ifindex) else { continue };
        let sources = [port.source(Family::V4), port.source(Family::V6)];
        let mut lost = Vec::new();
        for peer in host.peers.iter_mut().filter(|p| host.links.on_link(ifindex, p.ip)) {
            for source in sources.into_iter().flatten() {
                if peer.probe(now, ifindex, source, arp, out) == Change::Lost {
                    let fact = message::Neighbour::Unreachable { node: &peer.name, ip: peer.ip };
                    lost.push(Action::note(now, fact));
                }
            }
        }
        out.append(&mut lost);
        let me = name_hash(host.name());
        for group in host.groups_mut(&EVERY_GROUP) {
            if group.is_active()
                && group.router.port() == Some(ifindex)
                && !group.config.is_routed()
            {
                let is_urgent = group.expects_conflict(now);
                group.addresses.probe_conflicts(now, me, is_urgent, arp, out);
            }
        }
    }
}

/// The addresses from which this node advertises and that the configuration does not name: those
/// on other networks than its own address, and link-local ones.
pub(crate) fn source_entries(host: &Host) -> impl Iterator<Item = Payload> {
    let own = &host.config().nodes[host.me().index()];
    let is_named = |ip: &IpAddr| {
        own.address == *ip || own.address6.is_some_and(|own| own == *ip) || own.paths.contains(ip)
    };
    let sources = host.groups().values().filter(|group| !group.is_retired()).flat_map(|group| {
        let port = group.router.port().and_then(|port| host.links.port(port));
        group.config.families().filter_map(move |family| port?.source(family))
    });
    let all: BTreeSet<_> = sources.filter(|ip| !is_named(ip)).collect();
    all.into_iter().take(MAX_SOURCES).map(Payload::AdvertSource)
}

/// Another node reports that it advertises from `ip`.
pub(crate) fn record_source(host: &mut Host, from: VoterIx, ip: IpAddr) {
    let Some(name) = host.config().nodes.get(from.index()).map(|node| node.name.clone()) else {
        return;
    };
    host.add_rival(from, ip);
    let Some(peer) = host.peers.iter_mut().find(|peer| peer.name == name) else { return };
    if peer.has_address(ip) {
        return;
    }
    if peer.sources.len() == MAX_SOURCES {
        peer.sources.remove(0);
    }
    peer.sources.push(ip);
    for group in host.groups_mut(&EVERY_GROUP) {
        if group.router.anomalies.foreign.is_from(ip) {
            group.router.anomalies.foreign = Anomaly::default();
        }
    }
}

/// A new file may name them. The others are reported again at their next advert.
pub(crate) fn forget_foreign_routers(host: &mut Host) {
    for group in host.groups_mut(&EVERY_GROUP) {
        group.router.anomalies.foreign = Anomaly::default();
        group.router.anomalies.unrelated = Anomaly::default();
    }
}

/// Reports an accepted advert of a router that is neither a node nor configured for the group.
pub(crate) fn note_foreign_router(
    host: &mut Host,
    now: Instant,
    id: GroupId,
    from: IpAddr,
    out: &mut Vec<Action>,
) {
    let is_node = |p: &Peer| p.kind == PeerKind::Node && p.has_address(from);
    // Without a channel, a node's link-local address is not known.
    if is_link_local(from) || host.peers.iter().any(is_node) || awaits_sources(host, now) {
        return;
    }
    host.with_group(id, out, |group, out| {
        let is_ignored =
            group.router.anomalies.unrelated.recent(now).is_some_and(|seen| seen.last == now);
        if !is_ignored
            && !group.router.may_hold(from)
            && group.router.anomalies.foreign.record(now, from)
        {
            let fact = message::Advert::Foreign(Some(group.config.vrid));
            group.note(now, fact.sent_by(&from.to_string()), out);
        }
    });
}

/// Whether a node may not have reported yet from which addresses it advertises.
fn awaits_sources(host: &Host, now: Instant) -> bool {
    let peers = host.lease().into_iter().flat_map(Lease::peers);
    let mut starts = peers.filter_map(lease::Peer::started).chain([host.started()]);
    host.config().has_channel() && starts.any(|start| now < start + REPORT_TIME)
}

/// A message of another voter has arrived.
pub(crate) fn record_message(host: &mut Host, from: VoterIx) {
    let config = Arc::clone(host.config());
    let Some(node) = config.nodes.get(from.index()) else { return };
    if let Some(peer) = host.peers.iter_mut().find(|peer| peer.ip == node.address) {
        peer.has_sent = true;
    }
}

/// Whether no peer has been heard, although one should have been. A Backup sends no adverts, so
/// without messages between the nodes only a peer that is probed can be missed.
pub(crate) fn is_none_heard(host: &Host) -> bool {
    let is_heard =
        |p: &Peer| p.has_sent || p.last_advert.is_some() || matches!(p.reachable, Some((true, _)));
    let is_expected = |p: &Peer| {
        p.probed_at.is_some() || (p.kind == PeerKind::Node && host.config().has_channel())
    };
    host.peers.iter().any(is_expected) && !host.peers.iter().any(is_heard)
}

/// Whether the reachability of the peers is up to date: only a holder probes them.
pub(crate) fn is_probing(host: &Host) -> bool {
    host.groups().values().any(Group::is_active)
}

/// Asks for the hardware addresses of silent voters, each time this node sends its state to the
/// peers.
///
/// The kernel itself repeats an unanswered question only after a second. Until then it delays
/// all packets to that voter, even if the network works again. Any answer ends that.
pub(crate) fn ask_silent_voters(
    host: &Host,
    arp: &mut ArpBudget,
    now: Instant,
    out: &mut Vec<Action>,
) {
    let Some(lease) = host.lease().filter(|lease| now >= lease.heartbeat_at()) else {
        return;
    };
    let Some(own) = host.config().voters().nth(lease.me().index()) else { return };
    let silent =
        lease.silent_voters(now).filter_map(|voter| host.config().voters().nth(voter.index()));
    for voter in silent {
        for (source, target) in own.addresses().zip(voter.addresses()) {
            let link = host.links.carrying(source);
            if let Some(link) = link.filter(|link| host.links.on_link(link.index, target)) {
                let (ifindex, host, subject) =
                    (link.index, Some(name_hash(voter.name)), Subject::Machine);
                arp.ask(now, Request { ifindex, source, target, mac: None, host, subject }, out);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;

    use vipd_data::event::{Event, KernelAddress, Link, Resume, Secrets};
    use vipd_formats::config;
    use vipd_formats::types::VoterIx;
    use vipd_formats::wire::peer::{Head, Message};

    use super::*;
    use crate::Node;
    use vipd_formats::types::{IfIndex, Mac};

    const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));
    const THERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 2));

    #[test]
    fn a_silent_voter_is_asked_for_its_hardware_address_until_it_is_heard() {
        let mut text =
            "[cluster]\nname = \"c\"\nsecret = \"/s\"\n[[group]]\nname = \"g\"\nvrid = 1\n\
                        addresses = [\"192.0.2.9/24\"]\n"
                .to_owned();
        for n in 1..=3 {
            write!(text, "[[node]]\nname = \"hap{n}\"\naddress = \"192.0.2.{n}\"\n").unwrap();
        }
        let (config, _) = config::parse(&text).unwrap();
        let (mut now, mut out) = (Instant::from_nanos(1_000_000_000), Vec::new());
        let start = Resume { votes: Some(Vec::new()), ..Resume::default() };
        let (config, secrets) = (Arc::new(config), Secrets(vec![None]));
        let mut node = Node::new(now, Arc::clone(&config), 0, &secrets, &start, &mut out);
        let index = IfIndex(1);
        let link = Link {
            index,
            name: "eth0".into(),
            altnames: Vec::new(),
            mac: Mac([2; 6]),
            up: true,
            has_arp: true,
            mtu: 1500,
        };
        node.step(now, Event::Link(link), &mut out);
        let address = KernelAddress { index, ip: HERE, prefix: 24, ours: false };
        node.step(now, Event::Address(address), &mut out);
        let mut asked = |node: &mut Node, heard: bool| {
            let mut all = Vec::new();
            for _ in 0..100 {
                now += Duration::from_millis(10);
                if heard {
                    let head = Head { clock: now, ..node.head(now).unwrap() };
                    let message = Message { head, entries: Vec::new() };
                    node.step(now, Event::Peer(VoterIx(1), message), &mut out);
                }
                out.clear();
                node.step(now, Event::Tick, &mut out);
                all.extend(out.drain(..).filter_map(|action| {
                    let Action::Probe { target, mac: None, .. } = action else { return None };
                    Some(target)
                }));
            }
            all.iter().filter(|ip| **ip == THERE).count()
        };
        assert!(asked(&mut node, false) >= 2, "the kernel asks once a second");
        assert!(asked(&mut node, true) <= 1);
    }

    #[test]
    fn silence_then_an_answer_is_a_return() {
        let mut peer = Peer::new("hap2".into(), THERE, PeerKind::Node);
        let mut now = Instant::from_nanos(1_000_000_000);
        let (mut arp, mut out) = (ArpBudget::default(), Vec::new());
        let mut ask = |peer: &mut Peer, now: &mut Instant| {
            *now += Duration::from_millis(100);
            peer.probe(*now, IfIndex(1), HERE, &mut arp, &mut out)
        };
        assert_eq!(ask(&mut peer, &mut now), Change::None);
        assert_eq!(peer.answered(now, Mac([2; 6])), Change::Found);
        let changes: Vec<_> = (0..8).map(|_| ask(&mut peer, &mut now)).collect();
        assert_eq!(changes.iter().filter(|c| **c == Change::Lost).count(), 1, "told once");
        assert_eq!(peer.answered(now, Mac([2; 6])), Change::Returned);
        assert_eq!(peer.answered(now, Mac([2; 6])), Change::None);
    }
}
