//! Checks the names, addresses and priorities of nodes.

use std::net::IpAddr;

use super::voters::safety;
use crate::config::sections::FileKeys;
use crate::config::sections::cluster::NodeKeys;
use crate::config::sections::group::GroupKeys;
use crate::config::value::At;
use crate::config::walk::nearest;
use crate::config::{Diagnostic, Span};
use crate::types::Priority;

/// The default priority of the first node, and the distance to the next one.
const FIRST: u8 = 150;
const STEP: u8 = 10;

pub(super) fn check(file: &FileKeys, found: &mut Vec<Diagnostic>) {
    names(file, found);
    own_addresses(file, found);
    let lease = file.groups.iter().find(|g| safety(file, g).is_leased());
    for priority in file.nodes.iter().filter_map(|n| n.priority.given()) {
        special(priority, lease, found);
    }
    let explicit: Vec<_> = file.nodes.iter().map(|n| n.priority.get()).collect();
    if let Err(i) = assign(&explicit) {
        let d = Diagnostic::error(file.nodes[i].at.clone(), "no priority is left for this node")
            .label("the node above already has the lowest one")
            .help("write a `priority` for each node, from 254 down");
        found.push(d);
    }
    let alone = file.nodes.len() == 1 && file.groups.iter().all(|g| g.routers.is_empty());
    if let (true, [only]) = (alone, file.nodes.as_slice()) {
        let d = Diagnostic::warning(only.at.clone(), "there is only one node")
            .label("no other node can take over")
            .help("add a `[[node]]` for each load balancer");
        found.push(d);
    }
}

/// The part of a host name before the first dot.
pub(crate) fn short(name: &str) -> &str {
    name.split('.').next().unwrap_or(name)
}

/// Whether two names can belong to one host: they are equal, or one is the short form of the other.
pub fn same_host(a: &str, b: &str) -> bool {
    a.eq_ignore_ascii_case(b)
        || (a.contains('.') != b.contains('.') && short(a).eq_ignore_ascii_case(short(b)))
}

fn names(file: &FileKeys, found: &mut Vec<Diagnostic>) {
    let nodes = file.nodes.iter().map(|n| (n.name.given(), true));
    let all = nodes.chain(file.witnesses.iter().map(|w| (w.name.given(), false)));
    let named: Vec<_> = all.filter_map(|(name, node)| Some((name?, node))).collect();
    for (i, (name, node)) in named.iter().enumerate() {
        let same = |(o, _): &&(&At<String>, bool)| same_host(&o.value, &name.value);
        if let Some((first, first_node)) = named[..i].iter().find(same) {
            let message = match (first_node, node) {
                (true, true) => "two nodes have the same name",
                (false, false) => "two witnesses have the same name",
                (true, false) | (false, true) => "a witness and a node have the same name",
            };
            let d = name
                .error(message)
                .label(format!("`{}` again", name.value))
                .related(first.at.clone(), "first here")
                .help(
                    "give each its own host name; `hap1` and `hap1.example.com` are the same host",
                );
            found.push(d);
        }
    }
}

fn own_addresses(file: &FileKeys, found: &mut Vec<Diagnostic>) {
    let nodes = &file.nodes;
    let sixes: Vec<_> = nodes
        .iter()
        .filter_map(|n| n.address6.given())
        .map(|a| At { at: a.at.clone(), value: IpAddr::V6(a.value) })
        .collect();
    let of_nodes = nodes.iter().filter_map(|n| n.address.given()).chain(&sixes);
    let others = file.witnesses.iter().filter_map(|w| w.address.given()).chain(file.paths());
    let all = of_nodes.map(|a| (a, true)).chain(others.map(|a| (a, false)));
    let mut seen: Vec<&At<IpAddr>> = Vec::new();
    for (address, of_node) in all {
        if let Some(first) = seen.iter().find(|o| o.value == address.value) {
            let (message, help) = if of_node {
                ("two nodes have the same address", "give each node its own fixed address")
            } else {
                ("an address is given twice", "give each voter its own fixed addresses")
            };
            let d = address
                .error(message)
                .label(format!("{} again", address.value))
                .related(first.at.clone(), "first here")
                .help(help);
            found.push(d);
        }
        seen.push(address);
    }
    for node in nodes {
        if let (Some(At { value: IpAddr::V6(_), at }), Some(six)) =
            (node.address.given(), node.address6.given())
        {
            let d = six
                .error("the node has two IPv6 addresses")
                .label("the second one")
                .related(at.clone(), "the first one")
                .help("put the node's IPv4 address into `address`, or remove `address6`");
            found.push(d);
        }
    }
}

/// Finds priorities with a special meaning. `lease` is a leased group that the priority applies to.
fn special(priority: &At<Priority>, lease: Option<&GroupKeys>, found: &mut Vec<Diagnostic>) {
    if let (Priority::OWNER, Some(group)) = (priority.value, lease) {
        let d = priority
            .error("a node with priority 255 takes over without votes")
            .label("not possible with `safety = \"lease\"`")
            .related(group.place(), "this group needs the votes of a majority")
            .help("write 254 or less: a floating address has no owner");
        found.push(d);
    } else if priority.value == Priority::OWNER {
        let d = priority
            .warning("priority 255 is for the owner of the addresses")
            .label("takes over at once, whatever `preempt` says")
            .help("write 254 or less: a floating address has no owner");
        found.push(d);
    } else if priority.value == Priority::LEAST {
        let d = priority
            .warning("priority 1 means an unhealthy node")
            .label("looks like an unhealthy node")
            .help("write 2 or more");
        found.push(d);
    }
}

/// Fills in missing priorities: ten less than the node above, but never one that is in use.
///
/// # Errors
/// The first node for which no priority is left.
pub(crate) fn assign(explicit: &[Option<Priority>]) -> Result<Vec<Priority>, usize> {
    let mut out: Vec<Priority> = Vec::with_capacity(explicit.len());
    for (i, given) in explicit.iter().enumerate() {
        let next = match (given, out.last()) {
            (Some(p), _) => Some(*p),
            (None, above) => {
                let start = match above {
                    None => FIRST,
                    Some(Priority(p)) if *p > 2 * STEP => p - STEP,
                    Some(Priority(p)) => p.saturating_sub(1),
                };
                let taken =
                    |p: &u8| out.contains(&Priority(*p)) || explicit.contains(&Some(Priority(*p)));
                (2..=start).rev().find(|p| !taken(p)).map(Priority)
            }
        };
        out.push(next.ok_or(i)?);
    }
    Ok(out)
}

/// The explicit priority of each node in a group: the group's own setting, else the node's.
pub(crate) fn overrides(file: &FileKeys, group: &GroupKeys) -> Vec<Option<Priority>> {
    let of = |node: &NodeKeys| {
        let name = node.name.given()?;
        let given = group
            .priorities
            .entries()
            .iter()
            .find(|(n, _)| n.value.eq_ignore_ascii_case(&name.value));
        given.map(|(_, p)| p.value).or(node.priority.get())
    };
    file.nodes.iter().map(of).collect()
}

/// Finds unknown names in the `nodes` of checks, hooks, routes and rules.
pub(super) fn limits(file: &FileKeys, found: &mut Vec<Diagnostic>) {
    let names: Vec<_> = file.nodes.iter().filter_map(|n| n.name.given()).collect();
    let routes = file.groups.iter().flat_map(|g| &g.routes).map(|route| &route.nodes);
    let rules = file.groups.iter().flat_map(|g| &g.rules).map(|rule| &rule.nodes);
    let checks = file.checks.iter().map(|check| &check.nodes);
    let hooks = file.hooks.iter().map(|hook| &hook.nodes);
    for name in routes
        .chain(rules)
        .chain(checks)
        .chain(hooks)
        .flat_map(crate::config::value::Field::entries)
    {
        if !names.iter().any(|known| known.value.eq_ignore_ascii_case(&name.value)) {
            found.push(unknown_node(name, &names));
        }
    }
}

/// Checks the priorities of one group.
pub(super) fn group_priorities(file: &FileKeys, group: &GroupKeys, found: &mut Vec<Diagnostic>) {
    let names: Vec<_> = file.nodes.iter().filter_map(|n| n.name.given()).collect();
    let lease = Some(group).filter(|g| safety(file, g).is_leased());
    for (i, (name, priority)) in group.priorities.entries().iter().enumerate() {
        special(priority, lease, found);
        let same = |o: &str| o.eq_ignore_ascii_case(&name.value);
        if !names.iter().any(|n| same(&n.value)) {
            found.push(unknown_node(name, &names));
        }
        if let Some((first, _)) =
            group.priorities.entries()[..i].iter().find(|(n, _)| same(&n.value))
        {
            let d = name
                .error("two priorities for one node")
                .label(format!("`{}` again", name.value))
                .related(first.at.clone(), "first here");
            found.push(d);
        }
    }
    let Ok(all) = assign(&overrides(file, group)) else {
        if !group.priorities.entries().is_empty() {
            let at = group.priorities.entries()[0].0.at.clone();
            let d = Diagnostic::error(at, "no priority is left for the other nodes");
            found.push(d.help("write a priority for every node here"));
        }
        return;
    };
    if group.preempt.value() && all.iter().any(|priority| *priority != all[0]) {
        // That is how to say that some nodes do not preempt each other.
        return;
    }
    for (i, priority) in all.iter().enumerate() {
        let Some(first) = all[..i].iter().position(|p| p == priority) else { continue };
        let place = |i: usize| priority_at(file, group, i);
        let d = Diagnostic::warning(place(i), format!("two nodes have priority {priority}"))
            .label("the same")
            .related(place(first), "as here")
            .help("write different priorities; if they are equal, the higher address wins");
        if !found.contains(&d) {
            found.push(d);
        }
    }
}

fn priority_at(file: &FileKeys, group: &GroupKeys, i: usize) -> Span {
    let node = &file.nodes[i];
    let named = |n: &At<String>| {
        node.name.given().is_some_and(|name| n.value.eq_ignore_ascii_case(&name.value))
    };
    let own = group.priorities.entries().iter().find(|(n, _)| named(n)).map(|(_, p)| p);
    own.or(node.priority.given()).map_or_else(|| node.at.clone(), |p| p.at.clone())
}

fn unknown_node(name: &At<String>, known: &[&At<String>]) -> Diagnostic {
    let d = name.error(format!("there is no node `{}`", name.value));
    let names = || known.iter().map(|n| n.value.as_str());
    match nearest(&name.value, names()) {
        Some(near) => d.label("no `[[node]]` has this name").help(format!("write `{near}`")),
        None => d
            .label("no `[[node]]` has this name")
            .help(format!("the nodes are {}", names().collect::<Vec<_>>().join(", "))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assigned(explicit: &[u8]) -> Vec<u8> {
        let some = |p: &u8| Some(*p).filter(|p| *p > 0).map(Priority);
        let explicit: Vec<_> = explicit.iter().map(some).collect();
        assign(&explicit).unwrap().into_iter().map(|p| p.0).collect()
    }

    #[test]
    fn priorities_are_distinct_and_follow_the_file() {
        assert_eq!(assigned(&[0, 0, 0]), [150, 140, 130]);
        assert_eq!(assigned(&[120, 0, 0]), [120, 110, 100]);
        assert_eq!(assigned(&[0, 0, 140]), [150, 139, 140]);
        assert_eq!(assigned(&[0, 200, 0]), [150, 200, 190]);
        assert_eq!(assigned(&[0; 16]).last(), Some(&18));
        assert_eq!(assign(&[Some(Priority(2)), None]), Err(1));
    }

    #[test]
    fn a_short_name_is_the_full_ones_host() {
        assert!(same_host("hap1", "HAP1.example.com"));
        assert!(same_host("hap1.example.com", "hap1"));
        assert!(!same_host("hap1.a.com", "hap1.b.com"));
        assert!(!same_host("hap1", "hap11"));
    }
}
