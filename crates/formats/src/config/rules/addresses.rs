//! Checks virtual addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use crate::config::sections::FileKeys;
use crate::config::sections::group::{AddressEntry, GroupKeys};
use crate::config::value::show;
use crate::config::{Diagnostic, Lease, Net, Span};
use crate::types::is_link_local;

use super::voters::safety;

pub(super) fn check(file: &FileKeys, group: &GroupKeys, found: &mut Vec<Diagnostic>) {
    for address in &group.addresses {
        host_address(file, group, address, found);
        options(group, address, found);
    }
    advertised(group, found);
    link_local(group, found);
    secondary(file, group, found);
}

/// A reload takes up to 5 us for each address, and the holder cannot renew its lease during that
/// time. It must take less than a quarter of the term.
pub(super) fn too_many(file: &FileKeys, found: &mut Vec<Diagnostic>) {
    const EACH: Duration = Duration::from_micros(5);
    let leased = file.groups.iter().filter(|g| safety(file, g).is_leased());
    let Some(largest) = leased.max_by_key(|g| g.addresses.len()) else { return };
    let count = file.groups.iter().map(|g| g.addresses.len()).sum::<usize>();
    let needed = EACH * u32::try_from(count).unwrap_or(u32::MAX);
    let Some(cluster) = &file.cluster else { return };
    let lease = Lease::of(cluster.lease.value());
    if needed > lease.renew {
        let tenths = (needed * 4).as_micros().div_ceil(100_000);
        let enough = Duration::from_millis(u64::try_from(tenths * 100).unwrap_or(u64::MAX));
        let d = Diagnostic::warning(largest.place(), "too many addresses for this lease time")
            .label(format!(
                "{count} addresses in all groups: a reload may take longer than the lease allows"
            ))
            .help(format!("write `lease = \"{}\"` in `[cluster]`", show(enough)));
        found.push(d);
    }
}

/// Finds a virtual address that is a host's own address.
fn host_address(
    file: &FileKeys,
    group: &GroupKeys,
    address: &AddressEntry,
    found: &mut Vec<Diagnostic>,
) {
    let sixes = file.nodes.iter().filter_map(|n| n.address6.given());
    let sixes = sixes.map(|a| (IpAddr::V6(a.value), &a.at));
    let nodes = file.nodes.iter().filter_map(|n| n.address.given());
    let witnesses = file.witnesses.iter().filter_map(|w| w.address.given());
    let routers = group.router_addresses();
    let own = nodes.chain(routers).chain(witnesses).chain(file.paths());
    let mut own = own.map(|a| (a.value, &a.at)).chain(sixes);
    if let Some((_, at)) = own.find(|(ip, _)| *ip == address.ip) {
        let d = Diagnostic::error(address.at.clone(), "a virtual address is a host's own address")
            .label("the host would lose its own address")
            .related(at.clone(), "its own address")
            .help("write an address that belongs to no host");
        found.push(d);
    }
}

fn options(group: &GroupKeys, address: &AddressEntry, found: &mut Vec<Diagnostic>) {
    if let Some(label) = address.keys.label.given() {
        let device = address.keys.interface.given().or(group.interface.given());
        if address.ip.is_ipv6() {
            let d = label.error("IPv6 addresses cannot have a label");
            found.push(d.label("IPv4 only").help("remove it"));
        } else if let Some(device) = device.filter(|d| {
            let rest = label.value.strip_prefix(&d.value);
            !rest.is_some_and(|r| r.is_empty() || r.starts_with(':'))
        }) {
            let d = label
                .warning("the label does not match the interface")
                .label(format!(
                    "`ifconfig` and other tools expect a label that begins with `{}:`",
                    device.value
                ))
                .help(format!("write `label = \"{}:vip\"`", device.value));
            found.push(d);
        }
    }
    if let Some(preferred) = address.keys.preferred.given().filter(|_| address.ip.is_ipv4()) {
        let d = preferred
            .error("`preferred` is for IPv6 only")
            .label(format!("{} is IPv4", address.ip));
        found.push(d.help("remove it"));
    }
}

/// An advert must contain at least one address (RFC 9568 §5.2.5).
fn advertised(group: &GroupKeys, found: &mut Vec<Diagnostic>) {
    let v4: Vec<_> = group.addresses.iter().filter(|a| a.ip.is_ipv4()).collect();
    let quiet = |a: &&AddressEntry| a.keys.advertise.given().is_some_and(|a| !a.value);
    if let (Some(first), true) = (v4.first(), v4.iter().all(quiet)) {
        let d = Diagnostic::error(first.at.clone(), "no IPv4 address of the group is advertised")
            .label("an advert must contain at least one address")
            .help("remove `advertise = false` from one of them");
        found.push(d);
    }
}

fn link_local(group: &GroupKeys, found: &mut Vec<Diagnostic>) {
    let listed: Vec<_> = group.addresses.iter().filter(|a| is_link_local(a.ip)).collect();
    if let Some(given) = group.link_local.given() {
        if !group.addresses.is_empty() && group.addresses.iter().all(|a| a.ip.is_ipv4()) {
            let d = given
                .error("`link-local` without IPv6 addresses")
                .label("has no effect")
                .help("remove it, or add IPv6 addresses");
            found.push(d);
        }
        if let Some(first) = listed.first() {
            let d = given
                .error("the link-local address is given twice")
                .related(first.at.clone(), "here too")
                .help("remove one of them");
            found.push(d);
        }
    }
    for address in &listed {
        if let Some(quiet) = address.keys.advertise.given().filter(|a| !a.value) {
            let d = quiet
                .error("the link-local address must be advertised")
                .label("every IPv6 advert begins with it (RFC 9568)")
                .help("remove `advertise`");
            found.push(d);
        }
    }
}

/// If the host has no other address in a subnet, the kernel deletes all addresses there together
/// with the first one.
fn secondary(file: &FileKeys, group: &GroupKeys, found: &mut Vec<Diagnostic>) {
    let mut first_of: BTreeMap<(Option<&str>, Net), Span> = BTreeMap::new();
    for a in group.addresses.iter().filter(|a| a.ip.is_ipv4() && a.prefix < 32) {
        let net = Net::of(a.ip, a.prefix);
        let own = |ip: IpAddr| Net::of(ip, a.prefix) == net;
        if file.nodes.iter().filter_map(|n| n.address.given()).any(|n| own(n.value)) {
            continue;
        }
        let key = (a.keys.interface.given().map(|i| i.value.as_str()), net);
        let Some(first) = first_of.get(&key) else {
            first_of.insert(key, a.at.clone());
            continue;
        };
        let d = Diagnostic::warning(
            a.at.clone(),
            "two virtual addresses share a subnet in which the nodes have no address",
        )
        .label("the kernel makes it secondary to the first")
        .related(first.clone(), "and also deletes it when it deletes this one")
        .help(format!("write `\"{}/32\"`", a.ip));
        found.push(d);
    }
}

/// Finds addresses that are listed twice, in the same group or in two groups.
pub(super) fn between(groups: &[GroupKeys], found: &mut Vec<Diagnostic>) {
    let mut seen: BTreeMap<(IpAddr, Option<&str>), (usize, Span)> = BTreeMap::new();
    let mut reported = BTreeSet::new();
    for (i, group) in groups.iter().enumerate() {
        for address in &group.addresses {
            let device = address.keys.interface.given().or(group.interface.given());
            let device = device.map(|d| d.value.as_str()).filter(|_| is_link_local(address.ip));
            let Some((first, at)) = seen.get(&(address.ip, device)) else {
                seen.insert((address.ip, device), (i, address.at.clone()));
                continue;
            };
            let (message, help) = if *first == i {
                ("an address is listed twice", "remove one of them")
            } else {
                (
                    "two groups have the same virtual address",
                    "keep it in one group, or two hosts may serve it at the same time",
                )
            };
            if reported.insert(address.at.start) {
                let d = Diagnostic::error(address.at.clone(), message)
                    .label(format!("{} again", address.ip))
                    .related(at.clone(), "first here")
                    .help(help);
                found.push(d);
            }
        }
    }
}
