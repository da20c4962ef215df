//! Merges the interfaces of one virtual router on all hosts, and names what changes.
//!
//! All hosts get the same file, so it can only name an interface that has the same name everywhere.

use std::net::IpAddr;

use super::host::{Address, Instance};
use super::merge::Node;
use super::notes::Notes;

const ONE_NAME: &str = "give the card the same alternative name on every host (`ip link property \
                        add dev CARD altname NAME`), and write that as `interface`";

/// Leaves only those interfaces in `common` that all hosts have.
pub(super) fn merge(
    hosts: &[Node],
    members: &[Option<Instance>],
    common: &mut Instance,
    notes: &mut Notes,
) {
    let present: Vec<_> = members.iter().flatten().collect();
    let has_new_host = hosts.iter().zip(members).any(|(n, m)| m.is_none() && !n.keeps_keepalived);
    let names = distinct(present.iter().map(|member| member.interface.as_deref()));
    let is_beside_hosts =
        common.addresses.iter().any(|a| hosts.iter().any(|node| is_near(a, node.address)));
    if names.len() > 1 || (has_new_host && is_beside_hosts) {
        common.interface = None;
    }
    if names.len() > 1 {
        let text = format!(
            "{}: keepalived advertises on {}. vipd does that on the interface with the host's \
             `address`. If that is another network, both serve while keepalived still runs: then \
             {ONE_NAME}",
            common.name,
            names.join(" or ")
        );
        notes.changed(&common.at, text);
    }
    merge_addresses(hosts, &present, common, notes);
    merge_routes(&present, common, notes);
}

fn merge_addresses(
    hosts: &[Node],
    present: &[&Instance],
    common: &mut Instance,
    notes: &mut Notes,
) {
    let mut far = Vec::new();
    for address in &mut common.addresses {
        let of_hosts = present.iter().filter_map(|member| {
            Some((member, member.addresses.iter().find(|other| other.ip == address.ip)?))
        });
        let has_device = of_hosts.clone().any(|(_, same)| same.interface.is_some());
        let names = distinct(
            of_hosts.map(|(m, same)| same.interface.as_deref().or(m.interface.as_deref())),
        );
        if has_device && names.len() > 1 {
            address.interface = None;
            notes.changed(&common.at, by_network(&common.name, &address.ip.to_string(), &names));
        }
        let sources = present.iter().flat_map(|member| &member.sources).copied();
        let own = hosts.iter().map(|node| node.address).chain(sources);
        let mut own = own.filter(|ip| ip.is_ipv4() == address.ip.is_ipv4()).peekable();
        if !has_device && own.peek().is_some() && !own.any(|ip| is_near(address, ip)) {
            far.push(address.ip);
        }
    }
    if let (Some(first), Some(interface)) = (far.first(), &common.interface) {
        let more =
            if far.len() > 1 { format!(" and {} more", far.len() - 1) } else { String::new() };
        let text = format!(
            "{}: keepalived puts {first}{more} on {interface}. vipd uses another interface if only \
             that one has an address in the same network. To prevent that, write `interface` for \
             the address",
            common.name
        );
        notes.changed(&common.at, text);
    }
}

fn merge_routes(present: &[&Instance], common: &mut Instance, notes: &mut Notes) {
    for route in &mut common.routes {
        let all = present.iter().flat_map(|member| &member.routes);
        let same = all.filter(|other| {
            ["to", "via", "table", "metric"].iter().all(|key| other.get(key) == route.get(key))
        });
        let names = distinct(same.map(|other| other.get("interface").map(String::as_str)));
        if names.len() > 1 {
            let what = format!("the route to {}", route.get("to").map_or("", String::as_str));
            notes.changed(&common.at, by_network(&common.name, &what, &names));
            route.remove("interface");
        }
    }
}

fn by_network(group: &str, what: &str, names: &[&str]) -> String {
    format!(
        "{group}: {what} is on {}, depending on the host. vipd uses the interface on which the \
         host has an address in that network. If there is none, {ONE_NAME}",
        names.join(" or ")
    )
}

/// The different names, in their order.
fn distinct<'a>(names: impl Iterator<Item = Option<&'a str>>) -> Vec<&'a str> {
    let mut all = Vec::new();
    for name in names.flatten() {
        if !all.contains(&name) {
            all.push(name);
        }
    }
    all
}

/// Whether `ip` seems to be in the network of a virtual address. keepalived's files often have no
/// prefix length, so the usual one is assumed.
fn is_near(address: &Address, ip: IpAddr) -> bool {
    let usual = if address.ip.is_ipv4() { 24 } else { 64 };
    Address { prefix: address.prefix.min(usual), ..address.clone() }.is_in_subnet(ip)
}
