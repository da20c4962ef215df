//! Moves and drills that an operator orders. The node that takes over measures how long the address
//! does not answer.

use crate::types::{Family, FilePlace, Instant, ListId, VoterIx};
use crate::wire::peer::{Entry, Message, Payload};

use super::Node;
use super::event::Action;
use super::message;

impl Node {
    fn place_of(&self, name: &str) -> Option<(FilePlace, ListId)> {
        let place = self.config.groups.iter().position(|group| group.name == name)?;
        let place = FilePlace::from_index(place);
        let group_lease = self.lease.as_ref()?.group_lease(place);
        Some((
            place,
            group_lease.map(|group_lease| group_lease.active_list().id()).unwrap_or_default(),
        ))
    }

    /// Moves a group to `to`. Tells the holder, and the new holder, so that it can measure the gap.
    pub(super) fn order_move(
        &mut self,
        now: Instant,
        name: &str,
        to: VoterIx,
        out: &mut Vec<Action>,
    ) {
        let Some((place, list)) = self.place_of(name) else { return };
        let Some(lease) = &mut self.lease else { return };
        let me = lease.me();
        let holder = lease.holder(now, place).map(|(voter, _)| voter);
        for voter in holder.into_iter().chain([to]).filter(|v| *v != me) {
            let entry = Entry { list, payload: Payload::Move { to } };
            out.push(Action::Send { to: voter, entry });
        }
        lease.order_move(now, place, to);
        if to == me {
            self.watch_gap(now, place);
        }
    }

    /// Makes the holder of a group fall silent, as if it had lost power.
    pub(super) fn order_drill(&mut self, now: Instant, name: &str, out: &mut Vec<Action>) {
        let Some((place, list)) = self.place_of(name) else { return };
        let holder = self.lease.as_ref().and_then(|lease| lease.holder(now, place));
        if let Some((to, _)) = holder {
            out.push(Action::Send { to, entry: Entry { list, payload: Payload::Drill } });
        } else {
            self.fall_silent(now, place, out);
        }
    }

    fn fall_silent(&mut self, now: Instant, place: FilePlace, out: &mut Vec<Action>) {
        let falls = self.with_lease(out, |lease, out| lease.fall_silent(now, place, out));
        let group = self.config.groups.get(place.index()).filter(|_| falls == Some(true));
        let Some(group) = group.map(|group| group.name.as_str()) else { return };
        out.push(Action::group_note(now, Some(group), message::Operator::Drill { group }));
    }

    /// Handles a move to this host, or a drill on it, that another node ordered.
    pub(super) fn receive_move_orders(
        &mut self,
        now: Instant,
        message: &Message,
        out: &mut Vec<Action>,
    ) {
        let Some(lease) = &self.lease else { return };
        let drills = message.entries.iter().filter(|entry| entry.payload == Payload::Drill);
        let silent: Vec<_> = drills.filter_map(|entry| lease.place(entry.list)).collect();
        let payload = Payload::Move { to: lease.me() };
        let moved = message.entries.iter().filter(|entry| entry.payload == payload);
        let places: Vec<_> = moved.filter_map(|entry| lease.place(entry.list)).collect();
        for place in places {
            self.watch_gap(now, place);
        }
        for place in silent {
            self.fall_silent(now, place, out);
        }
    }

    /// A move to this host begins: starts to probe the address.
    fn watch_gap(&mut self, now: Instant, place: FilePlace) {
        let id = self.order.get(place.index()).copied();
        if let Some(group) = id.and_then(|id| self.groups.get_mut(&id))
            && !group.is_active()
            && let Some(first) = group.config.addresses.iter().find(|a| !a.derived)
        {
            group.gap.begin(now, first.ip);
        }
    }

    /// Probes the addresses that are about to move here.
    pub(super) fn probe_gaps(&mut self, now: Instant, out: &mut Vec<Action>) {
        for group in self.groups.values_mut() {
            let Some(target) = group.gap.next_probe(now) else { continue };
            let port = group.port().and_then(|ix| self.links.port(ix));
            let source = port.and_then(|p| Some((p.index, p.source(Family::of(target))?)));
            if let Some((ifindex, source)) = source {
                out.push(Action::Probe { ifindex, source, target, mac: None });
            }
        }
    }
}
