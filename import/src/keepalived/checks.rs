//! Converts what keepalived tracks into checks.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::Machine;
use crate::notes::{Notes, Place};
use crate::plan::{Names, Plan, Table, time};

use super::host::Host;
use super::instance::Instance;
use super::merge::Group;
use super::tracking::{Probe, Track, Tracked, Tracker};

/// Where a check or a hook was used: the nodes of each group.
#[derive(Debug, Default)]
pub(super) struct Uses<'a> {
    at: Place,
    nodes: BTreeMap<&'a str, BTreeSet<&'a str>>,
}

impl<'a> Uses<'a> {
    /// Records a use. Returns whether it is the first on that host.
    pub(super) fn add(&mut self, at: &Place, group: &'a Group<'_>, host: &'a Host) -> bool {
        let is_first = !self.nodes.values().any(|nodes| nodes.contains(host.name.as_str()));
        if self.nodes.is_empty() {
            self.at = at.clone();
        }
        self.nodes.entry(&group.name).or_default().insert(&host.name);
        is_first
    }

    /// Copies of `table` that apply exactly where it was used, each with a name of its own.
    pub(super) fn tables(
        &self,
        table: &Table,
        (hosts, groups): (&[Host], usize),
        names: &mut Names,
    ) -> Vec<Table> {
        let mut by_nodes = BTreeMap::<_, Vec<&str>>::new();
        self.nodes.iter().for_each(|(group, nodes)| by_nodes.entry(nodes).or_default().push(group));
        let copy = |(nodes, of_groups): (&BTreeSet<&str>, Vec<&str>)| {
            let mut copy = Table { at: self.at.clone(), ..table.clone() };
            copy.keys.insert(0, ("name".to_owned(), names.like(&table.label).into()));
            copy.limit("groups", of_groups, groups);
            copy.limit(
                "nodes",
                nodes.iter().copied().collect(),
                hosts.iter().filter(|h| h.is_node).count(),
            );
            copy
        };
        by_nodes.into_iter().map(copy).collect()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Effect {
    Require,
    Disqualify,
    Score(u32),
    Warn,
}

pub(super) fn add(
    plan: &mut Plan,
    hosts: &[Host],
    groups: &[Group<'_>],
    machine: &dyn Machine,
    notes: &mut Notes,
) {
    let mut all = BTreeMap::<(&str, &Probe, Effect), Uses<'_>>::new();
    for group in groups {
        for (host, member) in group.on_nodes(hosts) {
            let all_weights = member
                .watched
                .tracks
                .iter()
                .filter_map(|t| t.tracker.as_ref())
                .map(|t| t.weight.abs())
                .sum();
            for track in &member.watched.tracks {
                let Some(tracker) = &track.tracker else { continue };
                let Some(effect) = effect(group, (track, tracker), all_weights, notes) else {
                    continue;
                };
                let uses = all.entry((&track.id.1, &tracker.probe, effect)).or_default();
                if let (true, Tracked::Script(command)) =
                    (uses.add(&tracker.at, group, host), &tracker.probe.what)
                {
                    command.inspect(&tracker.at, host, machine, notes);
                }
            }
        }
    }
    let mut names = Names::default();
    for ((name, probe, effect), uses) in &all {
        let table = table(name, (probe, *effect), &uses.at, machine, notes);
        let tables = uses.tables(&table, (hosts, groups.len()), &mut names);
        plan.tables.extend(tables.into_iter().map(|table| ("[[check]]", table)));
    }
    if let Some((_, uses)) = all.iter().find(|((.., effect), _)| *effect == Effect::Require) {
        let text = "a check without a weight gets `effect = \"require\"`: if it fails on every host, no host \
                    has the address, as with keepalived. Without that line, the address stays where it is";
        notes.changed(&uses.at, text);
    }
}

fn table(
    name: &str,
    (probe, effect): (&Probe, Effect),
    at: &Place,
    machine: &dyn Machine,
    notes: &mut Notes,
) -> Table {
    let mut table = Table::new(at, name);
    match &probe.what {
        Tracked::Interface(interface) => table.set("interface", interface.as_str()),
        Tracked::Script(command) => command.put_into_check(&mut table, machine),
    }
    let seconds = |seconds: u32| time(u64::from(seconds.min(3600)) * 1000);
    if table.get("unit").is_some() {
        let text = format!("{name}: vipd watches this unit itself, and notices its end at once");
        notes.changed(at, text);
    }
    if table.get("interface").is_none() {
        table.set("interval", seconds(probe.interval));
        table.set_some("fast-interval", (probe.fall > 1).then(|| seconds(probe.interval)));
        table.set("timeout", seconds(probe.timeout.unwrap_or(probe.interval)));
        table.set("rise", probe.rise.min(100));
        table.set("fall", probe.fall.min(100));
    }
    if probe.rise.max(probe.fall) > 100 || probe.interval.max(probe.timeout.unwrap_or(0)) > 3600 {
        notes.changed(
            at,
            format!("{name}: vipd counts at most 100 runs, and waits at most an hour"),
        );
    }
    match effect {
        Effect::Require => table.set("effect", "require"),
        Effect::Disqualify => {}
        Effect::Warn => table.set("effect", "warn"),
        Effect::Score(weight) => {
            table.set("effect", "score");
            table.set("weight", weight);
        }
    }
    table
}

/// What a failure does with vipd; `None` if the check is left out.
fn effect(
    group: &Group<'_>,
    (track, tracker): (&Track, &Tracker),
    all_weights: i32,
    notes: &mut Notes,
) -> Option<Effect> {
    let (name, weight) = (&track.id.1, tracker.weight.abs());
    if let Some(why) = track.ignored {
        let text = format!(
            "{name}: keepalived ignores this check, because {why}. vipd only warns when it fails"
        );
        notes.mistake(&track.at, text);
        return Some(Effect::Warn);
    }
    if tracker.reverse {
        let text = "vipd has no `reverse`. Write a script that fails when this host must not serve";
        notes.left_out(&track.at, format!("{name}: {text}"));
        return None;
    }
    let mut ranked: Vec<(u8, &Instance)> = group
        .priorities
        .iter()
        .zip(&group.members)
        .filter_map(|(p, m)| Some((*p, (*m)?)))
        .collect();
    ranked.sort_by_key(|(priority, _)| Reverse(*priority));
    let score = Some(Effect::Score(weight.unsigned_abs()));
    let (gap, next) = match ranked[..] {
        _ if weight == 0 => return Some(Effect::Require),
        [(first, _), (second, next), ..] => (i32::from(first) - i32::from(second), next),
        _ => return score,
    };
    let group = &group.name;
    let why = if next.nopreempt {
        "the other host has nopreempt".to_owned()
    } else if weight > gap {
        return score;
    } else if all_weights > gap {
        let text = format!(
            "{group}: with keepalived, the address moved only after several checks had failed. vipd \
             moves it to a healthier host after the first failure. `stickiness` in the group sets by \
             how much the holder's penalty may be higher"
        );
        notes.changed(&track.at, text);
        return score;
    } else {
        format!("its weight is {weight}, but the priorities differ by {gap}")
    };
    let text = format!(
        "{group}: with keepalived, a failure of {name} did not move the address: {why}. With vipd, a \
         host on which it fails serves only if no other can"
    );
    notes.mistake(&track.at, text);
    Some(Effect::Disqualify)
}
