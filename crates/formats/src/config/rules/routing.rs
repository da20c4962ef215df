//! Checks routes and policy rules.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::config::sections::group::GroupKeys;
use crate::config::sections::routing::{RouteKeys, RuleKeys};
use crate::config::value::At;
use crate::config::{Diagnostic, Net, Span};
use crate::types::{Family, is_link_local};

/// The kernel's table of its own addresses (`RT_TABLE_LOCAL`).
const LOCAL: u32 = 255;

pub(super) fn check(group: &GroupKeys, found: &mut Vec<Diagnostic>) {
    for r in &group.routes {
        route(group, r, found);
        local(r.table.given(), found);
    }
    for r in &group.rules {
        rule(group, r, found);
        local(r.table.given(), found);
    }
}

/// The kernel manages this table itself.
fn local(table: Option<&At<u32>>, found: &mut Vec<Diagnostic>) {
    if let Some(table) = table.filter(|table| table.value == LOCAL) {
        let d = table
            .error("table 255 is reserved for the kernel")
            .label("`local`, with the host's own addresses")
            .help("write another number, such as `table = 100`");
        found.push(d);
    }
}

fn route(group: &GroupKeys, route: &RouteKeys, found: &mut Vec<Diagnostic>) {
    let mut families = route.families();
    let first = families.next();
    match (first, route.to.given()) {
        (None, Some(to)) => {
            let d = to
                .error("the address family of this default route is not clear")
                .label("no other key shows it")
                .help(if route.kind.value().is_unicast() {
                    "write `to = \"0.0.0.0/0\"` or `to = \"::/0\"`, or a `via`"
                } else {
                    "write `to = \"0.0.0.0/0\"` or `to = \"::/0\"`"
                });
            found.push(d);
        }
        (Some((family, at)), _) => {
            if let Some((other, place)) = families.find(|(other, _)| *other != family) {
                let d = Diagnostic::error(place.clone(), "a route cannot mix IPv4 and IPv6")
                    .label(format!("this is {other}"))
                    .related(at.clone(), format!("this is {family}"))
                    .help("write a route for each family");
                found.push(d);
            }
        }
        (None, None) => {}
    }
    way(route, found);
    let ours = |ip: IpAddr| group.addresses.iter().any(|a| a.ip == ip);
    if let Some(source) = route.source.given().filter(|s| !ours(s.value) && !route.nodes.is_written)
    {
        let of = Family::of(source.value);
        let one = group.addresses.iter().find(|a| Family::of(a.ip) == of);
        let d = source
            .error("`source` is not an address of this group")
            .label("may be missing on the host that has the route");
        found.push(match one {
            Some(one) => d.help(format!("write `source = \"{}\"`", one.ip)),
            None => d.help(format!("the group has no {of} address: remove `source`")),
        });
    }
    if let Some(via) = route.via.given().filter(|via| ours(via.value)) {
        let d = via
            .error("`via` is an address of this group")
            .label("a host cannot be its own gateway")
            .help("write the address of the router");
        found.push(d);
    }
    if let (Some(via), Some(to)) = (route.via.given(), route.destination())
        && to.is_one()
        && to.ip == via.value
    {
        let d = via
            .error("the gateway is the destination itself")
            .label("cannot be reached through itself")
            .help("remove `via`: the destination is on the link");
        found.push(d);
    }
    if let Some(to) = route.to.given().filter(|to| to.value.is_some_and(|n| is_link_local(n.ip))) {
        let d = to
            .error("link-local addresses are not routed")
            .label("fe80::/10 is on every link already");
        found.push(d.help("remove this route"));
    }
}

/// Only unicast routes have a gateway, an interface and a source.
fn way(route: &RouteKeys, found: &mut Vec<Diagnostic>) {
    let onlink = route.onlink.given().filter(|onlink| onlink.value);
    let Some(kind) = route.kind.given().filter(|kind| !kind.value.is_unicast()) else {
        if let Some(onlink) = onlink.filter(|_| route.via.given().is_none()) {
            let d = onlink
                .error("`onlink` without a gateway")
                .label("it says that `via` is on the link")
                .help(
                    "add `via`, or remove `onlink`: without a gateway, the destination is on the \
                     link anyway",
                );
            found.push(d);
        }
        return;
    };
    let keys = [
        ("via", route.via.given().map(|via| &via.at)),
        ("onlink", onlink.map(|onlink| &onlink.at)),
        ("interface", route.interface.given().map(|interface| &interface.at)),
        ("source", route.source.given().map(|source| &source.at)),
    ];
    for (key, at) in keys.into_iter().filter_map(|(key, at)| Some((key, at?))) {
        let name = kind.value.name();
        let d =
            Diagnostic::error(at.clone(), format!("`{key}` does not fit the type of this route"))
                .label(format!("a route of type \"{name}\" has none"))
                .related(kind.at.clone(), "its type")
                .help(format!("remove `{key}` or `type`"));
        found.push(d);
    }
}

fn rule(group: &GroupKeys, rule: &RuleKeys, found: &mut Vec<Diagnostic>) {
    let everything = |net: &&At<Net>| net.value.prefix == 0;
    if let Some(net) = rule.from.given().into_iter().chain(rule.to.given()).find(everything) {
        let d = net
            .error("the rule matches every packet")
            .label("includes all addresses")
            .help("remove it, and restrict the rule with `from`, `to`, `interface` or `fwmark`");
        found.push(d);
    }
    if rule.from.given().is_none()
        && rule.to.given().is_none()
        && rule.interface.given().is_none()
        && rule.fwmark.given().is_none()
    {
        let d = Diagnostic::error(rule.at.clone(), "the rule matches every packet")
            .label("has none of `from`, `to`, `interface`, `fwmark`");
        let vip = group.addresses.iter().find(|a| !is_link_local(a.ip));
        found.push(match vip {
            Some(vip) => d.help(format!("write `from = \"{}\"`", vip.ip)),
            None => d,
        });
    }
    let named = rule.from.given().or(rule.to.given());
    if let (Some(from), Some(to)) = (rule.from.given(), rule.to.given())
        && from.value.family() != to.value.family()
    {
        let d = to
            .error("a rule cannot mix IPv4 and IPv6")
            .label(format!("this is {}", to.value.family()))
            .related(from.at.clone(), format!("this is {}", from.value.family()))
            .help("write a rule for each family");
        found.push(d);
    } else if let Some(named) = named
        && let family = named.value.family()
        && !group.has(family)
    {
        let d = named
            .error(format!("this group has no {family} address"))
            .label("a rule is added and removed with the addresses of its family");
        found.push(d.help("remove the rule, or move it to the group that it belongs to"));
    }
}

/// The properties by which the kernel distinguishes routes and rules.
type Same = (Option<Net>, Option<Net>, Option<String>, u32, u32, u32);

/// Finds routes or rules that exist twice, in the same group or in two groups.
pub(super) fn between(groups: &[GroupKeys], found: &mut Vec<Diagnostic>) {
    let mut seen: BTreeMap<Same, Vec<(Vec<String>, Span)>> = BTreeMap::new();
    let mut look = |same: Same, nodes: Vec<String>, at: &Span, what: &str| {
        let shares_a_node = |others: &[String]| {
            let is_common = |name: &String| nodes.iter().any(|n| n.eq_ignore_ascii_case(name));
            nodes.is_empty() || others.is_empty() || others.iter().any(is_common)
        };
        let earlier = seen.entry(same).or_default();
        if let Some((_, first)) = earlier.iter().find(|(others, _)| shares_a_node(others)) {
            let d = Diagnostic::error(at.clone(), format!("a {what} exists twice"))
                .label(
                    "the kernel keeps only one, which disappears with the first group that moves",
                )
                .related(first.clone(), "first here")
                .help("remove one of them");
            found.push(d);
        } else {
            earlier.push((nodes, at.clone()));
        }
    };
    for group in groups {
        for r in &group.routes {
            if let Some(route) = r.build() {
                let same = (None, Some(route.to), None, route.table, route.metric, 0);
                look(same, route.nodes, &r.at, "route with this destination, table and metric");
            }
        }
        for r in &group.rules {
            let Some(priority) = r.priority.given() else { continue };
            let mark = r.fwmark.value();
            let interface = r.interface.get().unwrap_or_default();
            let same = (r.from.get(), r.to.get(), Some(interface), 0, priority.value, mark);
            look(same, r.nodes.values(), &r.at, "rule with this priority for the same packets");
        }
    }
}
