//! Which networks the clients use, which hosts are on them, and where this host stands there.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use vipd_formats::types::{Family, GroupId, IfIndex, Instant, is_link_local};
use vipd_formats::wire::peer::client_probe::Presence;
use vipd_formats::wire::peer::name_hash;

use crate::controllers::kernel::Kernel;
use crate::host::Host;

use super::Networks;
use super::network::Network;
use super::reachability::Situation;
use super::reports::Reports;

/// How many own addresses of an interface are considered as sources.
const MAX_OWN: usize = 16;

/// The presence of a node, and whether it is current.
type Reported<'a> = (&'a str, Presence, bool);

/// The addresses of a group that clients use, with their interfaces, in the order of the file.
pub(super) fn addresses(host: &Host, id: GroupId) -> impl Iterator<Item = (IpAddr, IfIndex)> {
    let group = host.groups().get(&id);
    let is_derived = move |ip: IpAddr| {
        let mut all = group.into_iter().flat_map(|group| &group.config.addresses);
        is_link_local(ip) && all.any(|address| address.ip == ip && address.derived)
    };
    let slots = group.into_iter().flat_map(|group| group.addresses.in_file_order());
    let used = slots.filter(move |slot| !is_derived(slot.spec.ip));
    used.map(|slot| (slot.spec.ip, slot.spec.index))
}

/// The interfaces on which this host can ask, each with its first virtual address.
pub(super) fn interfaces(
    host: &Host,
    groups: impl Iterator<Item = GroupId>,
) -> BTreeMap<IfIndex, IpAddr> {
    let mut all = BTreeMap::new();
    for (ip, index) in groups.flat_map(|id| addresses(host, id)) {
        all.entry(index).or_insert(ip);
    }
    all.retain(|index, _| host.links.get(*index).is_some_and(|link| link.up && link.has_arp));
    all
}

/// Whether IPv6 clients use this floating address. A link-local one is there for VRRP.
pub(super) fn is_for_ipv6_clients(ip: IpAddr) -> bool {
    ip.is_ipv6() && !is_link_local(ip)
}

/// Tells each network its first address for IPv6 clients.
pub(super) fn plan_ipv6(
    networks: &mut Networks,
    host: &Host,
    groups: impl Iterator<Item = GroupId>,
) {
    let mut first = BTreeMap::new();
    for (ip, index) in groups.flat_map(|id| addresses(host, id)) {
        if is_for_ipv6_clients(ip) {
            first.entry(index).or_insert(ip);
        }
    }
    for (index, network) in networks {
        network.set_ipv6_key(first.get(index).copied());
    }
}

/// Makes a network for each of these interfaces, and forgets the others.
pub(super) fn plan(
    networks: &mut Networks,
    (host, kernel): (&Host, &Kernel),
    now: Instant,
    interfaces: &BTreeMap<IfIndex, IpAddr>,
) {
    networks.retain(|index, _| interfaces.contains_key(index));
    let me = &host.config().nodes[host.me().index()];
    let node = me.address;
    let is_of_node = |ip| me.address_of(Family::of(ip)) == Some(ip);
    for (&index, &key) in interfaces {
        let own =
            host.links.on(index).filter(|a| !a.ours && kernel.group_of_address(a.ip).is_none());
        let network = networks.entry(index).or_insert_with(|| Network::new(now, index, key, node));
        let mut own: Vec<_> = own.copied().collect();
        // The other hosts know the node's address, and so may their firewalls.
        own.sort_by_key(|address| !is_of_node(address.ip));
        own.truncate(MAX_OWN);
        network.configure(key, node, own);
    }
}

/// What the other nodes have reported about the network of an interface.
pub(super) fn presences<'a>(
    reports: &'a Reports,
    (host, kernel): (&Host, &Kernel),
    now: Instant,
    index: IfIndex,
) -> Vec<Reported<'a>> {
    let interface = |ip| {
        let (id, slot) = kernel.group_of_address(ip)?;
        Some(host.groups().get(&id)?.addresses.slots().get(slot.index())?.spec.index)
    };
    reports.presences(now).filter(|(_, one, _)| interface(one.network) == Some(index)).collect()
}

/// The other hosts on the network of an interface: the hash of each name, with its address there.
pub(super) fn hosts(host: &Host, index: IfIndex, reported: &[Reported<'_>]) -> Vec<(u64, IpAddr)> {
    let config = host.config();
    let voters = config.voters().filter(|voter| voter.name != host.name());
    let voters = voters.filter_map(|voter| {
        let own = reported.iter().filter(|(node, ..)| *node == voter.name);
        let told = own.max_by_key(|(.., is_current)| *is_current).and_then(|(_, one, _)| one.own);
        let written = || voter.addresses().find(|ip| host.links.on_link(index, *ip));
        Some((name_hash(voter.name), told.or_else(written)?))
    });
    voters.collect()
}

/// Where this host stands on one network.
#[derive(Clone, Copy, Debug)]
pub(super) struct Footing {
    is_isolated: bool,
    others_are_connected: bool,
    is_heard: bool,
}

impl Footing {
    /// `awaits_reports`: the first report of a node may still be on its way.
    pub(super) fn of(network: &Network, reported: &[Reported<'_>], awaits_reports: bool) -> Self {
        let current = || reported.iter().filter(|(.., is_current)| *is_current);
        // A node without an address there cannot be asked. One that reaches nobody has a fault itself.
        let asked: Vec<_> = current()
            .filter_map(|(node, one, _)| {
                Some((network.reaches(name_hash(node))?, one.is_connected))
            })
            .collect();
        let is_heard = if asked.is_empty() {
            !awaits_reports
        } else {
            asked.iter().any(|(hears, _)| *hears)
                && asked.iter().all(|(hears, is_connected)| *hears || !is_connected)
        };
        let others_are_connected = current().any(|(_, one, _)| one.is_connected);
        Self { is_isolated: network.is_isolated(), others_are_connected, is_heard }
    }
}

/// Where this host stands on these interfaces, which are those of a group.
pub(super) fn situation<'a>(
    host: &'a Host,
    footings: &BTreeMap<IfIndex, Footing>,
    interfaces: &BTreeSet<IfIndex>,
) -> Situation<'a> {
    let mut situation = Situation::default();
    for index in interfaces {
        let link = host.links.get(*index);
        let name = link.map_or("its interface", |link| &*link.name);
        let footing = footings.get(index);
        // An interface without ARP has no footing, and one that is down has none yet.
        let is_heard = footing.map_or(link.is_some_and(|link| link.up), |footing| footing.is_heard);
        if !is_heard {
            situation.unheard = Some(name);
        }
        if let Some(footing) = footing.filter(|footing| footing.is_isolated) {
            situation.isolated = Some((name, footing.others_are_connected));
        }
    }
    situation
}
