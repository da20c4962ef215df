//! Converts what keepalived tracks into checks.

use std::collections::{BTreeMap, BTreeSet};

use crate::Machine;
use crate::notes::{Notes, Place};
use crate::plan::{Names, Plan, Table, time};

use super::host::Host;
use super::instance::Instance;
use super::merge::Group;
use super::scripts::{Found, Scripts, Use};
use super::tracking::{Probe, Track, Tracked, Tracker};
use super::weights::{self, Effect, Scored, Setting};

/// The longest time of a check, in milliseconds.
const HOUR: u64 = 3_600_000;

/// Where a check or a hook was used: the nodes of each group.
#[derive(Debug, Default)]
pub(super) struct Uses<'a> {
    at: Place,
    nodes: BTreeMap<&'a str, BTreeSet<&'a str>>,
}

impl<'a> Uses<'a> {
    pub(super) fn add(&mut self, at: &Place, group: &'a Group<'_>, host: &'a Host) {
        if self.nodes.is_empty() {
            self.at = at.clone();
        }
        self.nodes.entry(&group.name).or_default().insert(&host.name);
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

pub(super) fn add(
    plan: &mut Plan,
    hosts: &[Host],
    groups: &[Group<'_>],
    scripts: &mut Scripts<'_>,
    notes: &mut Notes,
) {
    let mut all = BTreeMap::<(&str, Probe, Effect), Uses<'_>>::new();
    for group in groups {
        let inspected = inspect(hosts, group, scripts, notes);
        let has_stopper = inspected.iter().any(|one| weights::is_stopper(one.track, &one.found));

        let mut scored = Vec::new();
        for Inspected { host, member, track, tracker, found } in inspected {
            let setting = Setting { hosts, group, has_stopper };
            let Some(effect) = weights::effect(setting, member, track, &found, notes) else {
                continue;
            };

            let mut probe = tracker.probe.clone();
            if let Found::Stops(command) = found {
                probe.what = Tracked::Script(command);
            }
            if let Effect::Score(_) = effect {
                scored.push(Scored { host: &host.name, track });
            }
            all.entry((&track.id.1, probe, effect)).or_default().add(&tracker.at, group, host);
        }
        weights::compare(hosts, group, &scored, notes);
    }
    let mut names = Names::default();
    for ((name, probe, effect), uses) in &all {
        let table = table(name, (probe, *effect), &uses.at, scripts.machine, notes);
        let tables = uses.tables(&table, (hosts, groups.len()), &mut names);
        plan.tables.extend(tables.into_iter().map(|table| ("[[check]]", table)));
    }
}

/// What an instance tracks on a host, with what its script does to keepalived.
struct Inspected<'a> {
    host: &'a Host,
    member: &'a Instance,
    track: &'a Track,
    tracker: &'a Tracker,
    found: Found,
}

/// Everything that keepalived really tracks for a group.
fn inspect<'a>(
    hosts: &'a [Host],
    group: &'a Group<'_>,
    scripts: &mut Scripts<'_>,
    notes: &mut Notes,
) -> Vec<Inspected<'a>> {
    let mut all = Vec::new();
    for (host, member) in group.on_nodes(hosts) {
        for track in &member.watched.tracks {
            let Some(tracker) = &track.tracker else { continue };
            if let Some(why) = track.ignored {
                let name = &track.id.1;
                let text =
                    format!("{name}: keepalived ignores this check, because {why}. It is left out");
                notes.mistake(&track.at, text);
                continue;
            }

            let usage = if tracker.weight == 0 { Use::Check } else { Use::WeightedCheck };
            let found = match &tracker.probe.what {
                Tracked::Script(command) => {
                    scripts.inspect(command, usage, &tracker.at, host, notes)
                }
                Tracked::Interface(_) => Found::Nothing,
            };
            all.push(Inspected { host, member, track, tracker, found });
        }
    }
    all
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
        Tracked::Script(command) => command.put_into(&mut table, machine),
    }
    let bounded = |ms: u64| time(ms.min(HOUR));
    if table.get("interface").is_none() {
        table.set("interval", bounded(probe.interval));
        table.set_some("fast-interval", (probe.fall > 1).then(|| bounded(probe.interval)));
        table.set("timeout", bounded(probe.limit()));
        table.set("rise", probe.rise.min(100));
        table.set("fall", probe.fall.min(100));
    }
    if probe.rise.max(probe.fall) > 100 || probe.interval.max(probe.limit()) > HOUR {
        notes.changed(
            at,
            format!("{name}: vipd counts at most 100 runs, and waits at most an hour"),
        );
    }
    match effect {
        Effect::Require => table.set("effect", "require"),
        Effect::RequireForNow => table.last_line = crate::REQUIRED_FOR_NOW,
        Effect::Disqualify => {}
        Effect::Score(weight) => {
            table.set("effect", "score");
            table.set("weight", weight);
        }
    }
    table
}
