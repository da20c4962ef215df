//! Converts what keepalived tracks into checks, and its notify scripts into hooks.

use std::collections::BTreeSet;

use super::host::{Instance, Script, Track, Tracker};
use super::merge::{Group, Members, Node};
use super::notes::Notes;
use super::probe::Probe;
use super::syntax::Place;

/// A check for some of the groups.
pub(super) struct Check {
    pub(super) name: String,
    /// The name of the script, process or interface in keepalived's files.
    keepalived_name: String,
    pub(super) tracker: Tracker,
    /// The penalty for a failure. `None`: a host on which the check fails must not serve.
    pub(super) weight: Option<u32>,
    pub(super) groups: BTreeSet<String>,
}

/// A notify script, with the groups that call it.
pub(super) struct Hook {
    pub(super) script: Script,
    pub(super) groups: BTreeSet<String>,
}

/// Returns the weight of a tracked script. The instance can override the weight in the script's
/// block.
pub(super) fn track_weight(node: &Node, track: &Track) -> Option<i32> {
    let tracker = node.host.trackers.get(&track.name).map(|tracker| tracker.weight);
    track.weight.or(tracker)
}

/// Finds the settings of a tracked item. Reports an item that vipd cannot check.
fn find_tracker(node: &Node, track: &Track, notes: &mut Notes) -> Option<Tracker> {
    let known = node.host.trackers.get(&track.name).cloned();
    let tracker = known.or_else(|| {
        let probe = track.probe.clone()?;
        Some(Tracker { probe, ..Tracker::new(track.at.clone()) })
    });
    let why = match &tracker {
        None if node.host.refused_scripts.contains(&track.name) => return None,
        None => {
            "there is no such script, so keepalived checks nothing. Add a [[check]] if you need \
             one"
        }
        Some(tracker) if tracker.reverse || track.reverse => {
            "vipd has no `reverse`. Write a script that fails when this host must not serve"
        }
        Some(_) => return tracker,
    };
    notes.not_converted(&track.at, format!("{}: {why}", track.name));
    None
}

/// Returns the checks of all groups. Groups with the same check and the same weight share an entry.
pub(super) fn checks(hosts: &[Node], groups: &[(Group, Members)], notes: &mut Notes) -> Vec<Check> {
    let mut all: Vec<Check> = Vec::new();
    for (group, members) in groups {
        for (node, member) in hosts.iter().zip(members) {
            for track in member.iter().flat_map(|member| &member.tracks) {
                let interface = member.as_ref().and_then(|member| member.interface.as_ref());
                if track.probe.is_some() && interface == Some(&track.name) {
                    continue;
                }
                let Some(tracker) = find_tracker(node, track, notes) else { continue };
                let weight = track_weight(node, track).filter(|weight| *weight != 0);
                let tracks = member.iter().flat_map(|member| &member.tracks);
                let all_weights =
                    tracks.filter_map(|track| track_weight(node, track)).map(i32::abs);
                let all_weights = all_weights.sum();
                let weight = weight
                    .filter(|w| moves_address(group, members, (*w, all_weights), &track.at, notes));
                add_check(&mut all, (group, track), (tracker, weight), notes);
            }
        }
    }
    all
}

fn add_check(
    all: &mut Vec<Check>,
    (group, track): (&Group, &Track),
    (tracker, weight): (Tracker, Option<i32>),
    notes: &mut Notes,
) {
    let weight = weight.map(i32::unsigned_abs);
    let same = |check: &&mut Check| check.keepalived_name == track.name && check.weight == weight;
    if let Some(known) = all.iter_mut().find(same) {
        if known.tracker.probe != tracker.probe {
            let text = format!(
                "{}: differs between the hosts. The first one was used: check that it suits all \
                 hosts",
                track.name
            );
            notes.changed(&tracker.at, text);
        }
        known.groups.insert(group.name.clone());
        return;
    }
    note_differences(track, &tracker, notes);
    let keepalived_name = track.name.clone();
    let is_taken = all.iter().any(|check| check.keepalived_name == keepalived_name);
    let name = if is_taken {
        format!("{keepalived_name}-{}", group.name)
    } else {
        keepalived_name.clone()
    };
    let groups = BTreeSet::from([group.name.clone()]);
    all.push(Check { name, keepalived_name, tracker, weight, groups });
}

/// Reports how the check of vipd differs from the one of keepalived.
fn note_differences(track: &Track, tracker: &Tracker, notes: &mut Notes) {
    match &tracker.probe {
        Probe::Unit(unit) => notes.changed(
            &tracker.at,
            format!(
                "{}: checks the systemd unit {unit}. Make sure that `systemctl is-active {unit}` \
                 succeeds on each host. With `proxy = {{ unit = \"{unit}\" }}` in the group, vipd \
                 also restarts it",
                track.name
            ),
        ),
        Probe::Http(_, false) => notes.mistake(
            &tracker.at,
            format!(
                "{}: curl without --fail accepts any answer, even an error. vipd accepts only \
                 status 200 to 399",
                track.name
            ),
        ),
        Probe::Tcp(_) | Probe::Http(..) => notes.changed(
            &tracker.at,
            format!("{}: vipd checks this itself, without a script", track.name),
        ),
        Probe::Run(run) => notes.changed(
            &tracker.at,
            format!(
                "{}: {} runs as the user vipd-commands, which cannot see /root and /home. Test with \
                 `vipctl doctor` that it passes, and that it fails when it should",
                track.name,
                run.join(" ")
            ),
        ),
        Probe::Interface(_) => {}
    }
}

/// Returns true if a failure on the preferred host moves the address to another host.
fn moves_address(
    group: &Group,
    members: &[Option<Instance>],
    (weight, all_weights): (i32, i32),
    at: &Place,
    notes: &mut Notes,
) -> bool {
    let mut all: Vec<_> = group.priorities.iter().copied().zip(members).collect();
    all.sort_by_key(|(priority, _)| std::cmp::Reverse(*priority));
    let [(first, _), (second, next), ..] = all[..] else { return true };
    let gap = i32::from(first) - i32::from(second);
    let is_nopreempt = next.as_ref().is_some_and(|next| next.nopreempt);
    if weight.abs() > gap && !is_nopreempt {
        return true;
    }
    if all_weights > gap && !is_nopreempt {
        let text = format!(
            "{}: with keepalived, the address moved only after several checks had failed. vipd \
             moves it to a healthier host after the first failure. `stickiness` in the group sets \
             by how much the holder's penalty may be higher",
            group.name
        );
        notes.changed(at, text);
        return true;
    }
    let why = if is_nopreempt {
        "the other host has nopreempt".to_owned()
    } else {
        format!("its weight is {}, but the priorities differ by {gap}", weight.abs())
    };
    notes.mistake(
        at,
        format!(
            "{}: with keepalived, a failure of this check never moved the address: {why}. With \
             vipd, a host on which it fails must not serve",
            group.name
        ),
    );
    false
}

/// Returns the hooks of all groups. Groups with the same script share an entry.
pub(super) fn hooks(groups: &[(Group, Members)], notes: &mut Notes) -> Vec<Hook> {
    let mut all: Vec<Hook> = Vec::new();
    for (group, members) in groups {
        let scripts = || members.iter().flatten().flat_map(|member| &member.scripts);
        for script in scripts() {
            // vipd.toml is the same on every host, so it cannot contain a different script for
            // each.
            let same_event =
                |other: &&Script| (other.on, &other.of_sync) == (script.on, &script.of_sync);
            if scripts().find(same_event).is_some_and(|first| first.run != script.run) {
                let text = format!(
                    "{}: the scripts differ between the hosts, but all hosts have the same \
                     configuration. The first one was used. Write one script that distinguishes \
                     the hosts by their names",
                    script.run.join(" ")
                );
                notes.not_converted(&script.at, text);
                continue;
            }
            if script.of_sync.as_ref().is_some_and(|first| *first != group.common.name) {
                continue;
            }
            add_hook(&mut all, group, script, notes);
        }
    }
    all
}

fn add_hook(all: &mut Vec<Hook>, group: &Group, script: &Script, notes: &mut Notes) {
    let same = |hook: &&mut Hook| {
        let known = &hook.script;
        (&known.run, known.on, &known.of_sync) == (&script.run, script.on, &script.of_sync)
    };
    if let Some(known) = all.iter_mut().find(same) {
        known.groups.insert(group.name.clone());
        return;
    }
    let name = match &script.of_sync {
        Some(first) => format!(", and receives {first} as the name instead of the sync group"),
        None => String::new(),
    };
    let run = script.run.join(" ");
    let text = format!(
        "{run}: runs as the user vipd-commands, not as root{name}. Test it with `vipctl hook`"
    );
    notes.changed(&script.at, text);
    let groups = BTreeSet::from([group.name.clone()]);
    all.push(Hook { script: script.clone(), groups });
}
