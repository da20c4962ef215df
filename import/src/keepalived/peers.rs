//! Decides how the adverts of a group travel, and which routers that are no nodes take part.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::notes::Notes;
use crate::plan::Table;
use vipd_core::config::Net;
use vipd_core::types::is_link_local;

use super::host::Host;
use super::instance::Instance;

/// How adverts travel, and between whom.
#[derive(Debug, Default)]
pub(super) struct Transport {
    /// With unicast: the lowest TTL that an advert may have.
    pub(super) unicast: Option<u8>,
    /// The sources of other routers, such as hosts that still run keepalived, with their names.
    routers: BTreeMap<IpAddr, Option<String>>,
}

impl Transport {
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
    let has_v6 = common.addresses.iter().any(|address| address.ip.is_ipv6());
    let lacks_address = |host: &Host| has_v6 && host.address.is_ipv4() && host.address6.is_none();
    // vipd sends unicast only between the addresses that its nodes have in the file.
    let is_elsewhere =
        |(host, m): (&Host, &Instance)| m.source.is_some_and(|ip| !host.has_address(ip));
    let is_possible = !present().filter(|(host, _)| host.is_node).any(is_elsewhere)
        && !hosts.iter().filter(|host| host.is_node).any(lacks_address);
    if common.is_unicast() && is_possible {
        transport.unicast = present().map(|(host, member)| lowest_ttl(host, member)).min();
        let sources: BTreeSet<_> = present().filter_map(|(_, member)| member.source).collect();
        let is_other =
            |ip: &IpAddr| !sources.contains(ip) && !hosts.iter().any(|h| h.has_address(*ip));
        let others =
            present().flat_map(|(_, member)| member.peers.iter().copied()).filter(is_other);
        transport.routers.extend(others.map(|ip| (ip, None)));
        present().for_each(|(host, member)| check_peers(host, member, present(), notes));
    } else if common.is_unicast() {
        let text = format!(
            "{}: vipd sends unicast only between the main addresses of the hosts, so this group uses \
             multicast. Check that the network passes it, and change keepalived to multicast before \
             you convert the first host",
            common.name
        );
        notes.left_out(common.place("unicast_peer"), text);
    }
    for (host, member) in present().filter(|(host, _)| !host.is_node) {
        let source = source(host, member, notes);
        transport.routers.extend(source.map(|ip| (ip, Some(host.name.clone()))));
    }
    transport
}

/// keepalived accepts unicast adverts with any TTL, unless a peer has `min_ttl`.
fn lowest_ttl(host: &Host, member: &Instance) -> u8 {
    let own = member.source.or(host.address6.filter(|_| member.is_v4 == Some(false)));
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
    all: impl Iterator<Item = (&'a Host, &'a Instance)>,
    notes: &mut Notes,
) {
    for (other, theirs) in all.filter(|(other, _)| other.name != host.name && member.is_unicast()) {
        if !member.peers.iter().any(|ip| other.has_address(*ip) || theirs.source == Some(*ip)) {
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
