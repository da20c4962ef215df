//! Checks groups that clients reach through a cloud or by BGP, and the routers.

use crate::config::sections::FileKeys;
use crate::config::sections::bgp::{BgpKeys, PeerKeys};
use crate::config::sections::cluster::NodeKeys;
use crate::config::sections::group::GroupKeys;
use crate::config::value::Field;
use crate::config::{Diagnostic, Span};
use crate::types::{Family, is_link_local};

pub(super) fn check(file: &FileKeys, found: &mut Vec<Diagnostic>) {
    for routed in file.groups.iter().filter(|group| group.is_routed()) {
        group(file, routed, found);
    }
    let Some(bgp) = &file.bgp else {
        let groups = file.groups.iter().filter(|g| g.bgp.value()).filter_map(|g| place(&g.bgp));
        let peers = file.nodes.iter().flat_map(|node| &node.bgp_peers).map(|peer| peer.at.clone());
        let numbers = file.nodes.iter().filter_map(|node| place(&node.bgp_as));
        found.extend(groups.chain(peers).chain(numbers).next().map(|at| {
            Diagnostic::error(at, "there is no `[bgp]`")
                .label("this needs the AS number of the nodes")
                .help("write\n[bgp]\nas = 65100\npeers = [{ address = \"10.1.1.1\", as = 65000 }]")
        }));
        return;
    };
    if let Some(time) = bgp.hold_time.given().filter(|time| time.value.subsec_nanos() != 0) {
        let help = format!("write `hold-time = \"{}s\"`", time.value.as_secs() + 1);
        found.push(time.error("BGP needs a hold time in whole seconds").help(help));
    }
    if !file.groups.iter().any(|group| group.bgp.value()) {
        let d = Diagnostic::warning(bgp.at.clone(), "no address is announced by BGP");
        found.push(d.help("write `bgp = true` in a group"));
    }
    repeated_peers(&bgp.peers, found);
    let is_shared = file.nodes.iter().filter(|node| node.bgp_peers.is_empty()).count() > 1;
    found.extend(bgp.peers.iter().filter_map(|peer| wrong_source(file, peer, is_shared)));
    for node in &file.nodes {
        found.extend(node.bgp_peers.iter().filter_map(|peer| wrong_source(file, peer, false)));
        repeated_peers(&node.bgp_peers, found);
        found.extend(unreachable_node(file, bgp, node));
    }
}

fn place<T: Clone>(field: &Field<T>) -> Option<Span> {
    field.given().map(|given| given.at.clone())
}

fn group(file: &FileKeys, group: &GroupKeys, found: &mut Vec<Diagnostic>) {
    let key = if group.attach.is_some() { "attach" } else { "bgp" };
    if let Some(bgp) = group.bgp.given().filter(|bgp| bgp.value && group.attach.is_some()) {
        let d = bgp.error("a group cannot have both `attach` and `bgp`");
        found.push(d.help("make two groups with the same `sync`"));
    }
    if !super::safety(file, group).is_leased() {
        let d = Diagnostic::error(group.place(), format!("`{key}` needs a lease"))
            .label("without a lease, two holders would take the addresses from each other");
        found.push(d.help("use `safety = \"lease\"`, with three nodes or two and a `[[witness]]`"));
    }
    let unused = [
        ("vrid", place(&group.vrid)),
        ("version", place(&group.version)),
        ("interval", place(&group.interval)),
        ("transport", place(&group.transport)),
        ("link-local", place(&group.link_local)),
        ("virtual-mac", place(&group.virtual_mac)),
        ("client-probe", place(&group.client_probe)),
        ("announce", group.announce.as_ref().map(|announce| announce.at.clone())),
    ];
    for (name, at) in unused.into_iter().filter_map(|(name, at)| Some((name, at?))) {
        let d = Diagnostic::warning(at, format!("`{name}` has no effect"))
            .label(format!("a group with `{key}` uses neither VRRP nor ARP"));
        found.push(d.help("remove it"));
    }
    if let Some(address) = group.addresses.iter().find(|address| is_link_local(address.ip)) {
        let d = Diagnostic::error(address.at.clone(), "a link-local address cannot be routed");
        found.push(d.help(format!("put it into a group without `{key}`")));
    }
}

fn repeated_peers(peers: &[PeerKeys], found: &mut Vec<Diagnostic>) {
    let address = |peer: &PeerKeys| peer.build().map(|peer| peer.address);
    for (ix, peer) in peers.iter().enumerate().filter(|(_, peer)| address(peer).is_some()) {
        if let Some(first) = peers[..ix].iter().find(|first| address(first) == address(peer)) {
            let d = Diagnostic::error(peer.at.clone(), "this router is named twice");
            found.push(d.related(first.at.clone(), "first here").help("remove one of the two"));
        }
    }
}

/// Reports a `source` from which no session could come up. `is_shared`: several nodes use `peer`.
fn wrong_source(file: &FileKeys, peer: &PeerKeys, is_shared: bool) -> Option<Diagnostic> {
    let (source, router) = (peer.source.given()?, peer.address.get()?);
    let (ip, family) = (source.value, Family::of(router));
    let help = format!("write a fixed {family} address of the node");
    if Family::of(ip) != family || ip.is_loopback() && !router.is_loopback() {
        Some(source.error(format!("{router} cannot be reached from this address")).help(help))
    } else if file.groups.iter().any(|group| group.addresses.iter().any(|a| a.ip == ip)) {
        Some(source.error("only the holder has this virtual address").help(help))
    } else if is_shared && !ip.is_loopback() {
        let d = source.error("several nodes would connect from this address");
        Some(d.help("give each `[[node]]` its own `bgp-peers`, with its own `source`"))
    } else {
        None
    }
}

/// Reports a node that could not announce all addresses.
fn unreachable_node(file: &FileKeys, bgp: &BgpKeys, node: &NodeKeys) -> Option<Diagnostic> {
    let peers = if node.bgp_peers.is_empty() { &bgp.peers } else { &node.bgp_peers };
    if peers.is_empty() {
        let d = Diagnostic::error(node.at.clone(), "this node has no BGP router");
        return Some(d.help("write `peers` under `[bgp]`, or `bgp-peers` here"));
    }
    let routers = peers.iter().filter_map(|peer| peer.address.get()).filter(|ip| !ip.is_loopback());
    let own = [node.address.get()?].into_iter().chain(node.address6.get().map(Into::into));
    let known: Vec<_> = routers.chain(own).map(Family::of).collect();
    let is_needed = |family| file.groups.iter().any(|group| group.bgp.value() && group.has(family));
    let family =
        [Family::V4, Family::V6].into_iter().find(|f| is_needed(*f) && !known.contains(f))?;
    let d = Diagnostic::error(node.at.clone(), format!("this node has no next hop for {family}"));
    Some(d.help(format!("add a router with an {family} address, or give the node one")))
}
