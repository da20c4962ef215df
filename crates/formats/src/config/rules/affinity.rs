//! Checks `sync` and `spread`, which keep groups on the same node or on different nodes.

use std::collections::BTreeMap;

use super::nodes::{assign, overrides};
use super::voters::safety;
use crate::config::sections::FileKeys;
use crate::config::sections::group::GroupKeys;
use crate::config::value::At;
use crate::config::{Diagnostic, Span};
use crate::types::Priority;

pub(super) fn check(file: &FileKeys, found: &mut Vec<Diagnostic>) {
    let syncs = named(file, |g| g.sync.given());
    for (name, members) in &syncs {
        check_members(name, members, ("sync", "there is no group to keep it together with"), found);
        for (at, group) in &members[1..] {
            check_same_settings(file, (at, group), members[0].1, found);
        }
        check_owner(file, members, found);
    }
    for (name, members) in &named(file, |g| g.spread.given()) {
        check_members(name, members, ("spread", "there is no group to keep it apart from"), found);
        check_spread(file, members, found);
    }
    for group in &file.groups {
        if let (Some(sync), Some(spread)) = (group.sync.given(), group.spread.given()) {
            let d = spread
                .error("a group cannot have both `sync` and `spread`")
                .label("`sync` already decides where the group is")
                .related(sync.at.clone(), "`sync` is set here")
                .help("remove one of them");
            found.push(d);
        }
    }
}

type Members<'a> = Vec<(Span, &'a GroupKeys)>;

fn named(
    file: &FileKeys,
    key: impl Fn(&GroupKeys) -> Option<&At<String>>,
) -> BTreeMap<&str, Members<'_>> {
    let mut all: BTreeMap<&str, Members<'_>> = BTreeMap::new();
    for group in &file.groups {
        if let Some(name) = key(group) {
            all.entry(&name.value).or_default().push((name.at.clone(), group));
        }
    }
    all
}

fn check_members(
    name: &str,
    members: &Members<'_>,
    (key, label): (&str, &str),
    found: &mut Vec<Diagnostic>,
) {
    if let [(at, _)] = members.as_slice() {
        let d = Diagnostic::warning(at.clone(), format!("no other group has this `{key}`"))
            .label(label)
            .help(format!("write `{key} = \"{name}\"` in another group as well, or remove it"));
        found.push(d);
    }
}

fn priorities(file: &FileKeys, group: &GroupKeys) -> Option<Vec<Priority>> {
    assign(&overrides(file, group)).ok()
}

/// Groups with the same `sync` need the same settings, or they would never agree on a node.
fn check_same_settings(
    file: &FileKeys,
    (at, group): (&Span, &GroupKeys),
    first: &GroupKeys,
    found: &mut Vec<Diagnostic>,
) {
    let (a, b) = (safety(file, group), safety(file, first));
    let mut add = |message: &str, label: String, there: Span, help: &str| {
        let d = Diagnostic::error(at.clone(), message).label(label).related(there, "the other");
        found.push(d.help(help));
    };
    if a != b {
        let label = format!("\"{}\" here, \"{}\" in the other group", a.name(), b.name());
        let help = "write the same `safety` for both";
        add("groups with the same `sync` have different `safety`", label, first.place(), help);
    }
    if priorities(file, group) != priorities(file, first) {
        let help = "write the same `priorities` for both";
        add(
            "groups with the same `sync` prefer different nodes",
            "they would never agree on a node".to_owned(),
            first.at.clone(),
            help,
        );
    }
    let preempt = |g: &GroupKeys| {
        let delay = g.preempt_delay.value();
        g.preempt.value().then_some(delay)
    };
    let stickiness = |g: &GroupKeys| g.stickiness.value();
    if (preempt(group), stickiness(group)) != (preempt(first), stickiness(first)) {
        add(
            "groups with the same `sync` move under different conditions",
            "one would move while the other stays".to_owned(),
            first.at.clone(),
            "write the same `preempt`, `preempt-delay` and `stickiness` for both",
        );
    }
}

/// The owner of an address takes it over without regard to other groups.
fn check_owner(file: &FileKeys, members: &Members<'_>, found: &mut Vec<Diagnostic>) {
    if members.len() < 2 {
        return;
    }
    let owned =
        |g: &GroupKeys| priorities(file, g).is_some_and(|all| all.contains(&Priority::OWNER));
    if let Some((at, _)) = members.iter().find(|(_, group)| owned(group)) {
        let d = Diagnostic::error(at.clone(), "priority 255 cannot be used with `sync`")
            .label("its node takes over without waiting for the other groups")
            .help("write 254 or less: a floating address has no owner");
        found.push(d);
    }
}

fn check_spread(file: &FileKeys, members: &Members<'_>, found: &mut Vec<Diagnostic>) {
    let nodes = file.nodes.len();
    if let Some((at, _)) = members.get(nodes)
        && nodes > 0
    {
        let message =
            format!("{} groups with the same `spread`, but only {nodes} node(s)", members.len());
        let d = Diagnostic::warning(at.clone(), message)
            .label("one node always holds two of them")
            .help("this is fine if one node can handle two of them");
        found.push(d);
    }
    for (at, group) in members {
        if members.len() > 1 && !group.preempt.value() {
            let d = Diagnostic::warning(
                at.clone(),
                "groups with `spread` stay together after a failure",
            )
            .label("it does not return to a node of its own")
            .help(
                "write `preempt = true`, so that a node that comes back takes one of them \
                     again",
            );
            found.push(d);
            return;
        }
    }
}
