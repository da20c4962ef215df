//! Moves and drills that an operator orders. The node that takes over measures how long the address
//! does not answer.

use vipd_data::event::Action;
use vipd_data::message;
use vipd_formats::types::{Family, FilePlace, GroupId, Instant, ListId, Mac, VoterIx};
use vipd_formats::wire::client_probe::Packet;
use vipd_formats::wire::peer::pair::PairContent;
use vipd_formats::wire::peer::{Entry, Message, Payload, name_hash};

use crate::host::Host;

fn place_of(host: &Host, name: &str) -> Option<(FilePlace, ListId)> {
    let place = host.config().groups.iter().position(|group| group.name == name)?;
    let place = FilePlace::from_index(place);
    let group_lease = host.lease()?.group_lease(place);
    Some((place, group_lease.map(|group_lease| group_lease.active_list().id()).unwrap_or_default()))
}

/// The group with this name, if it follows the rules for pairs.
fn pair_group(host: &Host, name: &str) -> Option<GroupId> {
    let group = host.groups().values().find(|g| g.config.name == name && !g.is_retired())?;
    (!group.pair.peers().is_empty()).then_some(group.id)
}

/// Moves a group to `to`. Tells the holder, and the new holder, so that it can measure the gap.
pub(crate) fn order_move(
    host: &mut Host,
    now: Instant,
    name: &str,
    to: VoterIx,
    out: &mut Vec<Action>,
) {
    if let Some(id) = pair_group(host, name) {
        let order = PairContent::Move(name_hash(&host.voter_name(to)));
        return host.with_group(id, out, |group, out| group.order_pair(now, order, out));
    }
    let Some((place, list)) = place_of(host, name) else { return };
    let Some(lease) = host.lease_mut() else { return };
    let me = lease.me();
    let holder = lease.holder(now, place).map(|(voter, _)| voter);
    for voter in holder.into_iter().chain([to]).filter(|v| *v != me) {
        let entry = Entry { list, payload: Payload::Move { to } };
        out.push(Action::Send { to: voter, entry });
    }
    lease.order_move(now, place, to);
    if to == me {
        watch_gap(host, now, place);
    }
}

/// Makes the holder of a group fall silent, as if it had lost power.
pub(crate) fn order_drill(host: &mut Host, now: Instant, name: &str, out: &mut Vec<Action>) {
    if let Some(id) = pair_group(host, name) {
        return host
            .with_group(id, out, |group, out| group.order_pair(now, PairContent::Drill, out));
    }
    let Some((place, list)) = place_of(host, name) else { return };
    let holder = host.lease().and_then(|lease| lease.holder(now, place));
    if let Some((to, _)) = holder {
        out.push(Action::Send { to, entry: Entry { list, payload: Payload::Drill } });
    } else {
        fall_silent(host, now, place, out);
    }
}

fn fall_silent(host: &mut Host, now: Instant, place: FilePlace, out: &mut Vec<Action>) {
    let falls = host.with_lease(out, |lease, out| lease.fall_silent(now, place, out));
    let group = host.config().groups.get(place.index()).filter(|_| falls == Some(true));
    let Some(group) = group.map(|group| group.name.as_str()) else { return };
    out.push(Action::group_note(now, Some(group), message::Operator::Drill { group }));
}

/// Handles a move to this host, or a drill on it, that another node ordered.
pub(crate) fn receive(host: &mut Host, now: Instant, message: &Message, out: &mut Vec<Action>) {
    let Some(lease) = host.lease() else { return };
    let drills = message.entries.iter().filter(|entry| entry.payload == Payload::Drill);
    let silent: Vec<_> = drills.filter_map(|entry| lease.place(entry.list)).collect();
    let payload = Payload::Move { to: lease.me() };
    let moved = message.entries.iter().filter(|entry| entry.payload == payload);
    let places: Vec<_> = moved.filter_map(|entry| lease.place(entry.list)).collect();
    for place in places {
        watch_gap(host, now, place);
    }
    for place in silent {
        fall_silent(host, now, place, out);
    }
}

fn watch_gap(host: &mut Host, now: Instant, place: FilePlace) {
    if let Some(group) = host.group_at_mut(place) {
        group.watch_gap(now);
    }
}

/// Probes the addresses that are about to move here.
pub(crate) fn probe_gaps(host: &mut Host, now: Instant, out: &mut Vec<Action>) {
    host.each_group(out, |group, out| {
        if let Some(target) = group.addresses.gap.next_probe(now)
            && let Some(ifindex) = group.router.port()
            && let Some(source) = out.source(Some(ifindex), Family::of(target))
        {
            if target.is_ipv4() {
                // No switch that inspects ARP would allow it at this rate.
                let ping = Packet { source, target, mac: Mac::BROADCAST, port: None };
                out.push(Action::ProbeIp(ifindex, ping));
            } else {
                out.push(Action::Probe { ifindex, source, target, mac: None });
            }
        }
    });
}
