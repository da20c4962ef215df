//! Received VRRP packets and neighbour answers: finds the group that they concern.

use std::net::IpAddr;

use crate::types::{Family, GroupId, IfIndex, Instant, Mac};
use crate::wire::vrrp::{self, Meta};

use super::Node;
use super::anomalies::DropSummary;
use super::event::Action;
use super::message;
use super::presence::Change;

impl Node {
    /// Handles a VRRP packet. Returns the group that it changed.
    pub(super) fn datagram(
        &mut self,
        now: Instant,
        ifindex: IfIndex,
        meta: &Meta,
        bytes: &[u8],
        out: &mut Vec<Action>,
    ) -> Option<GroupId> {
        let family = Family::of(meta.src);
        let id = vrrp::peek_vrid(bytes)
            .and_then(|vrid| self.routes.get(&(ifindex, family, vrid)).copied());
        let Some(id) = id else {
            self.unknown_vrid += 1;
            return None;
        };
        let source = self.links.port(ifindex).and_then(|p| p.source(family));
        let (group, mut parts) = self.group_and_out(id, out);
        let group = group?;
        if group.election(family).is_none() {
            self.unknown_vrid += 1;
            return None;
        }
        if source == Some(meta.src) {
            group.own_source(now, family, meta.src, &mut parts);
            return None;
        }
        match group.receive(now, family, meta, bytes, &mut parts) {
            Ok(()) => {
                group.settle(now, &mut parts);
                if let Some(peer) = self.peers.iter_mut().find(|p| p.has_address(meta.src)) {
                    peer.last_advert = Some(now);
                }
                self.note_foreign_router(now, id, meta.src, out);
            }
            Err(why) => {
                if let Some(drops) = self.drops.add(now, id, meta.src, why) {
                    self.log_drops(now, &drops, out);
                }
            }
        }
        Some(id)
    }

    pub(super) fn log_drops(&mut self, now: Instant, drops: &DropSummary, out: &mut Vec<Action>) {
        let (group, mut out) = self.group_and_out(drops.group, out);
        let Some(group) = group else { return };
        let (vrid, from) = (group.config.vrid, &out.name(drops.from));
        let fact = message::Dropped::Count { count: drops.count, vrid, from, why: drops.why };
        group.note(now, fact, &mut out);
    }

    /// Another machine answered ARP or neighbour discovery: `ip` is at `mac`.
    pub(super) fn neighbour(
        &mut self,
        now: Instant,
        ifindex: IfIndex,
        ip: IpAddr,
        mac: Mac,
        out: &mut Vec<Action>,
    ) {
        if self.links.get(ifindex).is_some_and(|l| l.mac == mac) {
            return;
        }
        if let Some(&(id, slot)) = self.vips.get(&ip) {
            self.with_group(id, out, |group, out| {
                group.gap.answered(now, ip);
                group.note_address_conflict(now, slot, ip, mac, out);
            });
            return;
        }
        let own = self.links.port(ifindex).and_then(|p| p.source(Family::of(ip)));
        if own == Some(ip) {
            // The kernel drops adverts whose source is our own address, so this answer is the only
            // evidence.
            self.each_group(out, |group, out| {
                if group.port() == Some(ifindex) {
                    group.note_duplicate_node(now, ip, out);
                }
            });
            return;
        }
        let Some(peer) = self.peers.iter_mut().find(|p| p.ip == ip) else { return };
        match peer.answered(now, mac) {
            Change::None | Change::Found | Change::Lost => return,
            Change::MissedOnce => {}
            Change::Returned => {
                out.push(Action::note(now, message::Neighbour::Returned { node: &peer.name, ip }));
            }
        }
        let (groups, mut out) = self.groups_and_out(out);
        for group in groups.values_mut().filter(|g| g.is_active() && g.port() == Some(ifindex)) {
            group.reassert(now, &mut out);
        }
    }
}
