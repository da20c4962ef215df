//! Completes and corrects the instances of a host as keepalived does after it has read its file.

use std::collections::{BTreeMap, BTreeSet};

use crate::notes::Notes;

use super::host::{Context, Globals, Sync};
use super::instance::Instance;
use super::tracking::{Notify, Tracked};

pub(super) const OWNER: u8 = 255;

pub(super) fn complete(instances: &mut [Instance], syncs: &[Sync], context: &mut Context<'_>) {
    let places: BTreeMap<_, _> = instances.iter().map(|i| i.name.clone()).zip(0..).collect();
    for instance in instances.iter_mut() {
        let strict = context.globals.strict.as_ref().filter(|_| instance.is_strict.is_none());
        let strict =
            strict.or(instance.is_strict.and_then(|is| is.then(|| instance.place("strict_mode"))));
        if let Some(at) = strict {
            let text = "in strict mode, keepalived drops the clients' packets unless it is the owner, \
                        and refuses unicast. vipd serves the clients";
            context.notes.mistake(at, text);
        }
        let is_strict = strict.is_some();
        protocol(instance, context.globals, context.notes);
        preemption(instance, is_strict, context.notes);
        authentication(instance, is_strict, context.notes);
        virtual_mac(instance, context.notes);
    }
    for sync in syncs {
        join(sync, instances, &places, context.notes);
    }
    for instance in instances.iter_mut() {
        tracks(instance, context);
    }
    share_faults(instances, context);
}

/// A fault of one member of a sync group is a fault of all, so each gets the checks that cause one.
fn share_faults(instances: &mut [Instance], context: &mut Context<'_>) {
    let mut of_syncs = BTreeMap::<_, BTreeMap<_, _>>::new();
    for instance in instances.iter().filter(|instance| instance.sync.is_some()) {
        let faults = instance.watched.tracks.iter().filter(|track| track.weight() == Some(0));
        let shared = of_syncs.entry(instance.sync.clone()).or_default();
        shared.extend(faults.map(|track| (track.id.clone(), track.clone())));
    }
    for instance in instances {
        let own_tracks = instance.watched.tracks.len();
        for track in of_syncs.get(&instance.sync).into_iter().flat_map(BTreeMap::values) {
            if instance.watched.tracks.iter().all(|own| own.id != track.id) {
                instance.watched.tracks.push(track.clone());
            }
        }
        let notifies = !instance.watched.scripts.is_empty() || !context.globals.fifos.is_empty();
        if notifies && instance.watched.tracks.len() > own_tracks {
            let text = "its notify scripts and FIFOs also get FAULT if a check of another member of the \
                        sync group fails from the start. keepalived told them nothing then";
            context.notes.changed(&instance.at, format!("{}: {text}", instance.name));
        }
    }
}

fn protocol(instance: &mut Instance, globals: &Globals, notes: &mut Notes) {
    let is_v4 = *instance.is_v4.get_or_insert(true);
    if instance.version == 0 {
        instance.version = if is_v4 { globals.version.unwrap_or(2) } else { 3 };
    }
    let wanted = if instance.interval == 0 { 1000 } else { instance.interval };
    let (unit, longest) = if instance.version == 2 { (1000, 255_000) } else { (10, 40_950) };
    instance.interval = ((wanted + unit / 2) / unit * unit).clamp(unit, longest);
    if instance.interval != wanted {
        let Instance { name, version, interval, .. } = &*instance;
        let text =
            format!("{name}: in version {version}, keepalived rounds advert_int to {interval} ms");
        notes.mistake(instance.place("advert_int"), format!("{text}. So does vipd"));
    }
}

fn preemption(instance: &mut Instance, is_strict: bool, notes: &mut Notes) {
    if instance.priority == 0 {
        instance.priority = if instance.master == Some(true) { OWNER } else { 100 };
    }
    let is_owner = instance.priority == OWNER;
    let is_master = instance.master.filter(|_| !is_strict).unwrap_or(is_owner);
    let name = &instance.name;
    if instance.nopreempt && (is_master || is_owner) {
        let text = "keepalived ignores `nopreempt` with `state MASTER` or priority 255: this host \
                    takes the addresses back when it returns. So it does with vipd";
        notes.mistake(instance.place("nopreempt"), format!("{name}: {text}"));
        instance.nopreempt = false;
    }
    if instance.preempt_delay > 0 && (is_master || is_strict || instance.nopreempt) {
        let text = "keepalived ignores `preempt_delay` with `state MASTER`, `nopreempt` or in strict \
                    mode. So does vipd";
        notes.mistake(instance.place("preempt_delay"), format!("{name}: {text}"));
        instance.preempt_delay = 0;
    }
}

fn authentication(instance: &mut Instance, is_strict: bool, notes: &mut Notes) {
    let Some(password) = instance.password.take() else { return };
    let why = match instance.auth_type.as_str() {
        _ if is_strict => "in strict mode",
        _ if instance.version == 3 => "in version 3",
        "PASS" => return instance.password = Some(password),
        "AH" => {
            let what = "auth_type AH: vipd supports only PASS, and sends no password";
            return notes.incompatible(
                instance.place("auth_type"),
                what,
                "remove `authentication`",
            );
        }
        _ => "without `auth_type PASS`",
    };
    let text = format!("{}: {why}, keepalived sends no password. Neither does vipd", instance.name);
    notes.mistake(instance.place("auth_pass"), text);
}

/// vipd needs no interface for the virtual MAC address, so the real one takes its place.
fn virtual_mac(instance: &mut Instance, notes: &mut Notes) {
    let Some(name) = instance.vmac.clone() else { return };
    let name = if name.is_empty() { format!("vrrp.{}", instance.vrid) } else { name };
    let real = instance.interface.clone().unwrap_or_default();
    for address in instance.addresses.iter_mut().filter(|a| a.interface.as_ref() == Some(&name)) {
        address.interface = None;
    }
    for entry in instance.routes.iter_mut().chain(&mut instance.rules) {
        entry.set_some(
            "interface",
            (entry.text("interface") == Some(&name)).then_some(real.as_str()),
        );
    }
    let text = format!(
        "{}: the MAC address stays, but vipd makes no interface {name}. Firewall rules and scripts \
         that name it must name {real}",
        instance.name
    );
    notes.changed(instance.place("use_vmac"), text);
}

/// Gives the members of a sync group what it tracks. The first one also gets its notifications.
fn join(
    sync: &Sync,
    instances: &mut [Instance],
    places: &BTreeMap<String, usize>,
    notes: &mut Notes,
) {
    let mut is_first = true;
    for name in &sync.members {
        let Some(member) =
            places.get(name).map(|ix| &mut instances[*ix]).filter(|i| i.sync.is_none())
        else {
            let text = format!("{}: {name} is no instance, or is in another sync group", sync.name);
            notes.mistake(&sync.at, format!("{text}, so it is no member"));
            continue;
        };
        member.sync = Some(sync.name.clone());
        member.watched.tracks.extend(sync.watched.tracks.iter().cloned());
        for track in member.watched.tracks.iter_mut().filter(|_| !sync.allows_weights) {
            match &mut track.tracker {
                Some(tracker) if matches!(tracker.probe.what, Tracked::Interface(_)) => {
                    tracker.weight = 0;
                }
                Some(tracker) if tracker.weight != 0 && track.id.0 == "vrrp_script" => {
                    track.ignored = Some("it has a weight, and the instance is in a sync group");
                }
                _ => {}
            }
        }
        if std::mem::take(&mut is_first) {
            member.leads_sync = true;
            let of_sync =
                |script: &Notify| Notify { of_sync: member.sync.clone(), ..script.clone() };
            let scripts: Vec<_> = sync.watched.scripts.iter().map(of_sync).collect();
            member.watched.scripts.extend(scripts);
            let mail = sync.watched.mail.clone().filter(|(_, is_on)| *is_on);
            member.watched.mail = mail.or(member.watched.mail.take());
        }
    }
}

fn tracks(instance: &mut Instance, context: &mut Context<'_>) {
    let own = ("interface".to_owned(), instance.interface.clone().unwrap_or_default());
    let mut seen = BTreeSet::from([own]);
    instance.watched.tracks.retain(|track| seen.insert(track.id.clone()));
    for track in &mut instance.watched.tracks {
        if track.tracker.is_none() {
            track.tracker = context.trackers.get(&track.id).cloned().flatten();
            track.ignored = Some("it is defined only after it is used");
        }
        match &track.tracker {
            Some(tracker) if tracker.weight != 0 && instance.priority == OWNER => {
                track.ignored = Some("it has a weight, and the priority is 255");
            }
            Some(_) => {}
            None => {
                let text = format!(
                    "{}: there is no such {}, so nothing is checked",
                    track.id.1, track.id.0
                );
                context.notes.mistake(&track.at, text);
            }
        }
    }
}
