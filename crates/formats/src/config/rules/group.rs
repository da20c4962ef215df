//! Checks the settings of each group, and compares groups with each other.

use std::time::Duration;

use crate::config::sections::FileKeys;
use crate::config::sections::group::{GroupKeys, TransportKind};
use crate::config::value::{At, show};
use crate::config::{Checksum, Diagnostic};
use crate::types::{Centis, Family, Version};

use super::nodes::group_priorities;

/// Shorter intervals need real-time scheduling.
const QUICK: Duration = Duration::from_millis(30);
/// Shorter intervals are out of range.
const SHORTEST: Duration = Duration::from_millis(10);

pub(super) fn check(file: &FileKeys, group: &GroupKeys, found: &mut Vec<Diagnostic>) {
    interval(group, found);
    version(group, found);
    group_priorities(file, group, found);
    transport(file, group, found);
    sources(file, group, found);
    routers(file, group, found);
    schedule(group, found);
    if let (Some(delay), false) = (group.preempt_delay.given(), group.preempt.value())
        && delay.value > Duration::ZERO
    {
        let d = delay
            .warning("`preempt-delay` has no effect")
            .label("it needs `preempt = true`")
            .help("add `preempt = true`, or remove `preempt-delay`");
        found.push(d);
    }
}

fn interval(group: &GroupKeys, found: &mut Vec<Diagnostic>) {
    let Some(At { at, value }) = group.interval.given().filter(|i| i.value >= SHORTEST) else {
        return;
    };
    let v2 = group.version.given().is_some_and(|v| v.value == Version::V2);
    let (unit, max) = if v2 { (1000, Centis::MAX_V2) } else { (10, Centis::MAX_V3) };
    let ms = value.as_millis();
    let round = (ms.div_ceil(unit) * unit).min(max.duration().as_millis());
    let instead = show(Duration::from_millis(u64::try_from(round).unwrap_or(u64::MAX)));
    if value.subsec_nanos() % 1_000_000 != 0 || ms % unit != 0 {
        let (message, label) = if v2 {
            ("version 2 needs an interval in whole seconds", "not a whole number of seconds")
        } else {
            ("the interval must be a multiple of 10 ms", "not a multiple of 10 ms")
        };
        let d = Diagnostic::error(at.clone(), message).label(label);
        found.push(d.help(format!("write `interval = \"{instead}\"`")));
    } else if *value > max.duration() {
        let d = Diagnostic::error(at.clone(), "the interval is longer than an advert can announce")
            .label(format!("at most {}", show(max.duration())))
            .help(format!("write `interval = \"{instead}\"`"));
        found.push(d);
    } else if *value < QUICK {
        let d = Diagnostic::warning(at.clone(), "a very short interval")
            .label(format!("if the holder pauses for {}, the addresses move", show(3 * *value)))
            .help("write \"100ms\" unless every node runs vipd with real-time scheduling");
        found.push(d);
    }
}

fn version(group: &GroupKeys, found: &mut Vec<Diagnostic>) {
    let v2 = group.version.given().filter(|v| v.value == Version::V2);
    if let (None, Some(file)) = (v2, group.password_file.given()) {
        let d = file
            .error("version 3 has no authentication")
            .label("only for version 2")
            .help("remove `password-file`, or write `version = 2`");
        found.push(d);
    }
    let Some(v2) = v2 else { return };
    if let Some(six) = group.addresses.iter().find(|a| a.ip.is_ipv6()) {
        let d = v2
            .error("version 2 does not support IPv6")
            .label("IPv6 needs version 3")
            .related(six.at.clone(), "an IPv6 address")
            .help("write `version = 3`, or put the IPv6 addresses into a separate group");
        found.push(d);
    }
    if let Some(checksum) = group.checksum.given().filter(|c| c.value != Checksum::Auto) {
        let d = checksum
            .warning("`checksum` has no effect")
            .label("version 2 has only one form of checksum")
            .help("remove it");
        found.push(d);
    }
}

fn transport(file: &FileKeys, group: &GroupKeys, found: &mut Vec<Diagnostic>) {
    if let (Some(ttl), false) = (group.min_ttl.given(), group.transport.is(&TransportKind::Unicast))
    {
        let d = ttl
            .error("`min-ttl` is for unicast only")
            .label("multicast adverts always need a TTL of 255")
            .help("remove it, or write `transport = \"unicast\"`");
        found.push(d);
    }

    for node in &file.nodes {
        let Some(address) = node.address.given() else { continue };
        if group.has(Family::V4) && address.value.is_ipv6() {
            let d = address
                .error("this node needs an IPv4 address")
                .label("IPv6, but a group has IPv4 addresses")
                .related(
                    group.at.clone(),
                    "adverts of this group come from the node's IPv4 address",
                )
                .help("write the node's IPv4 address here, and this one as `address6`");
            found.push(d);
        }
        if group.transport.is(&TransportKind::Unicast)
            && group.has(Family::V6)
            && address.value.is_ipv4()
            && node.address6.given().is_none()
            && !group.source_of(node).is_some_and(|source| source.value.is_ipv6())
        {
            let d = Diagnostic::error(node.at.clone(), "`address6` is missing")
                .label("a group with IPv6 addresses uses unicast")
                .related(group.at.clone(), "this group")
                .help("write `address6 = \"2001:db8:34::132\"` with the node's fixed IPv6 address");
            found.push(d);
        }
    }
}

/// If one node has an address for the group's interface, the others cannot use their main ones.
fn sources(file: &FileKeys, group: &GroupKeys, found: &mut Vec<Diagnostic>) {
    let Some(first) = file.nodes.iter().find_map(|node| group.source_of(node)) else { return };
    let interface = group.interface.get().unwrap_or_default();
    for node in file.nodes.iter().filter(|node| group.source_of(node).is_none()) {
        let d =
            Diagnostic::error(node.at.clone(), format!("`unicast` has no entry for {interface}"))
                .label("the other nodes would not know where to send their adverts")
                .related(first.at.clone(), "this node has one")
                .help(format!(
                    "write `unicast = {{ {interface} = \"ADDRESS\" }}` with its address there"
                ));
        found.push(d);
    }
}

fn routers(file: &FileKeys, group: &GroupKeys, found: &mut Vec<Diagnostic>) {
    for (i, router) in group.routers.iter().enumerate() {
        let Some(At { at, value }) = router.address.given() else { continue };
        let mut earlier = group.routers[..i].iter().filter_map(|r| r.address.given());
        if let Some(first) = earlier.find(|other| other.value == *value) {
            let d = Diagnostic::error(at.clone(), "a router is listed twice")
                .label(format!("{value} again"));
            found.push(d.related(first.at.clone(), "first here"));
        }
        let node = file.nodes.iter().find(|n| n.address.given().is_some_and(|a| a.value == *value));
        if let Some(address) = node.and_then(|n| n.address.given()) {
            let d = Diagnostic::error(at.clone(), "this router is a node")
                .label("nodes are peers already")
                .related(address.at.clone(), "the node")
                .help("remove it from `routers`");
            found.push(d);
        }
        let family = Family::of(*value);
        if !group.addresses.is_empty() && !group.has(family) {
            let d = Diagnostic::error(at.clone(), format!("the group has no {family} addresses"))
                .label(format!("no {family} advert is sent or accepted"))
                .help("write the router's address in the family of the virtual addresses");
            found.push(d);
        }
        if let Some(At { at, value }) = router.name.given()
            && let Some(node) =
                file.nodes.iter().filter_map(|n| n.name.given()).find(|n| n.value == *value)
        {
            let d = Diagnostic::error(at.clone(), "a router has the name of a node")
                .related(node.at.clone(), "the node")
                .help("give it another name");
            found.push(d);
        }
    }
}

fn schedule(group: &GroupKeys, found: &mut Vec<Diagnostic>) {
    let Some(schedule) = group.announce.as_ref().and_then(|a| a.schedule.given()) else { return };
    if let Some(first) = schedule.value.first().filter(|t| t.value > Duration::ZERO) {
        let d = first
            .error("the first announcement must be immediate")
            .label("must be \"0ms\"")
            .help("write `\"0ms\"` first: until then clients send to the old host");
        found.push(d);
    }
    for pair in schedule.value.windows(2) {
        if let [a, b] = pair
            && b.value <= a.value
        {
            let d = b
                .error("the times of `schedule` must ascend")
                .label("not later than the one before")
                .related(a.at.clone(), "the one before")
                .help("each time counts from the moment when the address was added");
            found.push(d);
        }
    }
}

/// Whether two groups have addresses of the same family. An IPv4 and an IPv6 virtual router with
/// the same VRID are independent (RFC 9568 §5.2.3) and can be Active on different hosts.
fn share_a_family(a: &GroupKeys, b: &GroupKeys) -> bool {
    [Family::V4, Family::V6].into_iter().any(|family| a.has(family) && b.has(family))
}

/// Finds groups with the same name or VRID.
pub(super) fn between(groups: &[GroupKeys], found: &mut Vec<Diagnostic>) {
    for (i, group) in groups.iter().enumerate() {
        if let Some(name) = group.name.given()
            && let Some(first) =
                groups[..i].iter().filter_map(|g| g.name.given()).find(|n| n.value == name.value)
        {
            let d = name
                .error("two groups have the same name")
                .label(format!("`{}` again", name.value))
                .related(first.at.clone(), "first here");
            found.push(d.help("give each group its own name"));
        }
        if let Some(vrid) = group.vrid.given()
            && let Some((first, other)) = groups[..i]
                .iter()
                .filter(|g| share_a_family(g, group))
                .find_map(|g| Some((g.vrid.given().filter(|v| v.value == vrid.value)?, g)))
        {
            let name = |g: &GroupKeys| g.interface.get();
            let d = match (name(group), name(other)) {
                (a, b) if a == b => vrid
                    .error("two groups share a VRID on an interface")
                    .label(format!("{} again", vrid.value)),
                (Some(_), Some(_)) => continue,
                (named, other) => {
                    let named = named.or(other).unwrap_or_default();
                    vrid.warning("two groups may share a VRID on an interface").label(format!(
                        "{} again: a conflict if {named} carries the nodes' addresses",
                        vrid.value
                    ))
                }
            };
            let free = (1..=255).find(|n| {
                let n = vrid.value.get().wrapping_add(*n);
                n != 0 && groups.iter().all(|g| g.vrid.given().is_none_or(|v| v.value.get() != n))
            });
            let d = d.related(first.at.clone(), "first here");
            found.push(match free {
                Some(n) => d.help(format!(
                    "write `vrid = {}`, which is free",
                    vrid.value.get().wrapping_add(n)
                )),
                None => d,
            });
        }
    }
}
