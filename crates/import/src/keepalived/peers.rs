//! Decides how the adverts of a group travel, and which routers that are no nodes take part.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use vipd_formats::config::Net;
use vipd_formats::types::is_link_local;

use crate::notes::Notes;
use crate::plan::Table;

use super::host::Host;
use super::instance::Instance;
use super::merge::Group;

/// How adverts travel, and between whom.
#[derive(Debug, Default)]
pub(super) struct Transport {
    /// With unicast: the lowest TTL that an advert may have.
    pub(super) unicast: Option<u8>,
    /// The sources of other routers, such as hosts that still run keepalived, with their names.
    routers: BTreeMap<IpAddr, Option<String>>,
    /// If the nodes do not use their main addresses: that of each host.
    sources: Vec<Option<IpAddr>>,
}

impl Transport {
    /// Takes the `sources` unless all nodes use their main addresses. Returns whether each node has
    /// an address for every family of the group.
    fn choose_sources(
        &mut self,
        hosts: &[Host],
        sources: &[Option<IpAddr>],
        common: &Instance,
    ) -> bool {
        let nodes = || hosts.iter().zip(sources).filter(|(host, _)| host.is_node);
        let has_v6 = common.addresses.iter().any(|address| address.ip.is_ipv6());
        let lacks_v6 = |(host, source): (&Host, &Option<IpAddr>)| {
            host.address.is_ipv4()
                && host.address6.is_none()
                && !source.is_some_and(|s| s.is_ipv6())
        };
        if has_v6 && nodes().any(lacks_v6) {
            return false;
        }
        if nodes().all(|(host, source)| source.is_none_or(|ip| host.has_address(ip))) {
            return true;
        }
        if common.interface.is_none() || nodes().any(|(_, source)| source.is_none()) {
            return false;
        }
        self.sources = sources.to_vec();
        true
    }

    pub(super) fn put_into(&self, group: &mut Table) {
        group.set_some("transport", self.unicast.map(|_| "unicast"));
        group.set_some("min-ttl", self.unicast.filter(|ttl| *ttl < 255));
        let routers = self.routers.iter().map(|(ip, name)| {
            let mut router = Table::new(&group.at, format!("the peer {ip}"));
            router.set_some("name", name.as_deref());
            router.set("address", ip.to_string());
            router
        });
        let routers = routers.collect();
        group.lists.push(("routers", routers));
    }
}

pub(super) fn transport(
    hosts: &[Host],
    members: &[Option<&Instance>],
    common: &Instance,
    notes: &mut Notes,
) -> Transport {
    let present = || hosts.iter().zip(members).filter_map(|(host, m)| Some((host, (*m)?)));
    let mut transport = Transport::default();
    let sources = unicast_sources(hosts, members);
    if common.is_unicast() && transport.choose_sources(hosts, &sources, common) {
        let all = hosts.iter().zip(members).zip(&sources);
        let ttls = all.filter_map(|((host, member), own)| Some(lowest_ttl(host, (*member)?, *own)));
        transport.unicast = ttls.min();
        let is_other = |ip: &IpAddr| {
            !sources.contains(&Some(*ip)) && !hosts.iter().any(|h| h.has_address(*ip))
        };
        let others =
            present().flat_map(|(_, member)| member.peers.iter().copied()).filter(is_other);
        transport.routers.extend(others.map(|ip| (ip, None)));
        for (host, member) in present() {
            let others = hosts.iter().zip(members).zip(&sources);
            let others = others.filter(|((other, m), _)| m.is_some() && other.name != host.name);
            check_peers(host, member, others.map(|((other, _), source)| (other, *source)), notes);
        }
    } else if common.is_unicast() {
        let text = format!(
            "{}: the files do not show from which address each host sends its adverts, so this group \
             uses multicast. Give the instance an `interface` and a `unicast_src_ip` on every host, \
             and import again",
            common.name
        );
        notes.left_out(common.place("unicast_peer"), text);
    }
    let kept = hosts.iter().zip(members).zip(&sources).filter(|((host, _), _)| !host.is_node);
    for ((host, member), known) in kept {
        let Some(member) = member else { continue };
        let source = known.filter(|_| member.is_unicast()).or_else(|| source(host, member, notes));
        transport.routers.extend(source.map(|ip| (ip, Some(host.name.clone()))));
    }
    transport
}

/// The source of each host's unicast adverts: that in its file, or else the only peer of the others
/// that is neither one of its own peers nor another host's source.
fn unicast_sources(hosts: &[Host], members: &[Option<&Instance>]) -> Vec<Option<IpAddr>> {
    let all = || members.iter().flatten();
    let named: BTreeSet<_> = all().filter_map(|member| member.source).collect();
    let peers: BTreeSet<_> = all().flat_map(|member| member.peers.iter().copied()).collect();
    let find = |(host, member): (&Host, Option<&Instance>)| {
        let member = member.filter(|member| member.is_unicast())?;
        let is_of_other =
            |ip: IpAddr| hosts.iter().any(|h| h.name != host.name && h.has_address(ip));
        let is_free = |ip: &IpAddr| !member.peers.contains(ip) && !is_of_other(*ip);
        let free: Vec<_> = peers.difference(&named).copied().filter(is_free).collect();
        let main = peers.iter().copied().find(|ip| host.has_address(*ip));
        member.source.or(main).or(if free.len() == 1 { free.first().copied() } else { None })
    };
    hosts.iter().zip(members.iter().copied()).map(find).collect()
}

/// The key `unicast` of the host with this index.
pub(super) fn further_sources(groups: &[Group<'_>], host: usize) -> Option<toml::Table> {
    let entry = |group: &Group<'_>| {
        let source = (*group.transport.sources.get(host)?)?;
        Some((group.common.interface.clone()?, source.to_string().into()))
    };
    Some(groups.iter().filter_map(entry).collect()).filter(|all: &toml::Table| !all.is_empty())
}

/// A host has one source on each interface. Reports the groups that had another one.
pub(super) fn check_shared_interfaces(groups: &[Group<'_>], notes: &mut Notes) {
    let unicast = || groups.iter().filter(|group| group.transport.unicast.is_some());
    let key = |group: &Group<'_>| (group.common.interface.clone(), group.common.is_v4);
    let further = unicast().filter(|group| !group.transport.sources.is_empty());
    let chosen: BTreeMap<_, _> = further.map(|g| (g.common.interface.clone(), g)).collect();
    for group in unicast() {
        let Some(other) = chosen.get(&group.common.interface) else { continue };
        let is_affected = key(group) == key(other) || !group.transport.sources.is_empty();
        if is_affected && group.transport.sources != other.transport.sources {
            let text = format!(
                "{}: vipd sends the unicast adverts of one interface from one address, but {} has \
                 another one. Give both the same addresses, or use multicast, and import again",
                group.common.name, other.common.name
            );
            notes.left_out(group.common.place("unicast_peer"), text);
        }
    }
}

/// keepalived accepts unicast adverts with any TTL, unless a peer has `min_ttl`.
fn lowest_ttl(host: &Host, member: &Instance, source: Option<IpAddr>) -> u8 {
    let own = source.or(host.address6.filter(|_| member.is_v4 == Some(false)));
    let own = own.unwrap_or(host.address);
    let link = Net::of(own, if own.is_ipv4() { 24 } else { 64 });
    let sent = member.ttl.unwrap_or(if own.is_ipv4() { 255 } else { 64 });
    let is_routed = member.peers.iter().any(|peer| !link.contains(*peer));
    member.min_ttl.unwrap_or(if is_routed { 1 } else { sent }).max(1)
}

/// Reports hosts that are missing among the peers of `host`.
fn check_peers<'a>(
    host: &Host,
    member: &Instance,
    others: impl Iterator<Item = (&'a Host, Option<IpAddr>)>,
    notes: &mut Notes,
) {
    for (other, source) in others {
        let is_its = |ip: &IpAddr| other.has_address(*ip) || source == Some(*ip);
        if member.is_unicast() && !member.peers.iter().any(is_its) {
            let text = format!(
                "{}: {} sends no adverts to {} ({}), so both can serve the address",
                member.name, host.name, other.name, other.address
            );
            notes.mistake(member.place("unicast_peer"), text);
        }
    }
}

/// The source of the adverts of a host that goes on with keepalived. Multicast of IPv6 needs none.
fn source(host: &Host, member: &Instance, notes: &mut Notes) -> Option<IpAddr> {
    let is_near = |instance: &Instance| {
        instance.source == Some(host.address)
            || instance.addresses.iter().any(|a| a.is_near(host.address))
    };
    let mut near = host.instances.iter().filter(|instance| is_near(instance));
    let is_elsewhere = !is_near(member) && near.any(|other| other.interface != member.interface);
    let is_v4 = member.is_v4 == Some(true);
    let own =
        [Some(host.address), host.address6].into_iter().flatten().find(|ip| ip.is_ipv4() == is_v4);
    let found = member.source.or(own.filter(|_| !is_elsewhere && (is_v4 || member.is_unicast())));
    // With unicast, the other hosts name the address.
    if found.is_none() && is_v4 && !member.is_unicast() {
        let text = format!(
            "{}: the address of {} on {} is not in its file. Add it to `routers`: `{{ name = \"{1}\", \
             address = \"...\" }}`",
            member.name,
            host.name,
            member.interface.as_deref().unwrap_or("that network"),
        );
        notes.left_out(&member.at, text);
    }
    found.filter(|ip| !is_link_local(*ip) || member.is_unicast())
}
