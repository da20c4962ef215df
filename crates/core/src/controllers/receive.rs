//! Received VRRP packets and neighbour answers: finds the group that they concern.

use std::net::IpAddr;

use vipd_data::event::Action;
use vipd_data::event::range::{EVERY_GROUP, GroupRange};
use vipd_data::message;
use vipd_formats::types::{Family, GroupId, IfIndex, Instant, Mac};
use vipd_formats::wire::vrrp::{self, Meta};

use crate::controllers::kernel::Kernel;
use crate::host::{Host, presence};
use crate::parts::addresses::links::peer::Change;
use crate::parts::vrrp::anomalies::{DropLog, DropSummary};

/// Counts the packets that no group accepts.
#[derive(Debug, Default)]
pub(crate) struct Receiver {
    drops: DropLog,
    unknown_vrid: u64,
}

impl Receiver {
    /// The number of adverts for unknown virtual routers.
    pub(crate) fn unknown_vrid(&self) -> u64 {
        self.unknown_vrid
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.drops.deadline()
    }

    pub(crate) fn tick(&mut self, host: &mut Host, now: Instant, out: &mut Vec<Action>) {
        if let Some(drops) = self.drops.tick(now) {
            log_drops(host, now, &drops, out);
        }
    }

    /// Handles a VRRP packet. Returns the group that it changed.
    pub(crate) fn datagram(
        &mut self,
        host: &mut Host,
        kernel: &Kernel,
        now: Instant,
        (ifindex, meta, bytes): (IfIndex, &Meta, &[u8]),
        out: &mut Vec<Action>,
    ) -> Option<GroupId> {
        let family = Family::of(meta.src);
        let id =
            vrrp::peek_vrid(bytes).and_then(|vrid| kernel.group_of_router(ifindex, family, vrid));
        let Some(id) = id else {
            self.unknown_vrid += 1;
            return None;
        };
        let source = host.links.port(ifindex).and_then(|p| p.source(family));
        let (group, mut parts) = host.group_and_out(id, out);
        let group = group?;
        if group.router.election(family).is_none() {
            self.unknown_vrid += 1;
            return None;
        }
        if source == Some(meta.src) {
            group.router.own_source(now, family, meta.src, &mut parts);
            return None;
        }
        match group.receive(now, family, meta, bytes, &mut parts) {
            Ok(()) => {
                group.settle(now, &mut parts);
                if let Some(peer) = host.peers.iter_mut().find(|p| p.has_address(meta.src)) {
                    peer.last_advert = Some(now);
                }
                presence::note_foreign_router(host, now, id, meta.src, out);
            }
            Err(why) => {
                if let Some(drops) = self.drops.add(now, id, meta.src, why) {
                    log_drops(host, now, &drops, out);
                }
            }
        }
        Some(id)
    }
}

fn log_drops(host: &mut Host, now: Instant, drops: &DropSummary, out: &mut Vec<Action>) {
    let (group, mut out) = host.group_and_out(drops.group, out);
    let Some(group) = group else { return };
    let (vrid, from) = (group.config.vrid, &out.name(drops.from));
    let fact = message::Dropped::Count { count: drops.count, vrid, from, why: drops.why };
    group.note(now, fact, &mut out);
}

/// Another machine answered ARP or neighbour discovery: `ip` is at `mac`. Returns the groups that
/// this may have changed.
pub(crate) fn neighbour(
    host: &mut Host,
    kernel: &Kernel,
    now: Instant,
    ifindex: IfIndex,
    ip: IpAddr,
    mac: Mac,
    out: &mut Vec<Action>,
) -> GroupRange {
    if host.links.get(ifindex).is_some_and(|l| l.mac == mac) {
        return EVERY_GROUP;
    }
    let Some((id, slot)) = kernel.group_of_address(ip) else {
        other_neighbour(host, now, ifindex, ip, mac, out);
        return EVERY_GROUP;
    };
    host.with_group(id, out, |group, out| {
        if ip.is_ipv6() {
            group.addresses.gap.answered(now, ip);
        }
        group.address_answered(now, slot, ip, mac, out);
    });
    id..=id
}

/// The same for an address that is not virtual.
pub(crate) fn other_neighbour(
    host: &mut Host,
    now: Instant,
    ifindex: IfIndex,
    ip: IpAddr,
    mac: Mac,
    out: &mut Vec<Action>,
) {
    let own = host.links.port(ifindex).and_then(|p| p.source(Family::of(ip)));
    if own == Some(ip) {
        // The kernel drops adverts whose source is our own address, so this answer is the only
        // evidence.
        host.each_group(out, |group, out| {
            if group.router.port() == Some(ifindex) {
                group.router.note_duplicate_node(now, ip, out);
            }
        });
        return;
    }
    if host.peers.iter().any(|peer| peer.ip == ip && !peer.has(mac)) {
        host.groups_mut(&EVERY_GROUP).for_each(|group| group.recognize_peer(mac));
    }

    let Some(peer) = host.peers.iter_mut().find(|p| p.ip == ip) else { return };
    match peer.answered(now, mac) {
        Change::None | Change::Found | Change::Lost => return,
        Change::MissedOnce => {}
        Change::Returned => {
            out.push(Action::note(now, message::Neighbour::Returned { node: &peer.name, ip }));
        }
    }
    let (groups, mut out) = host.groups_and_out(out);
    for group in groups.values_mut().filter(|g| g.is_active() && g.router.port() == Some(ifindex)) {
        group.reassert(now, &mut out);
    }
}
