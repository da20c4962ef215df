//! A node that starts behind a firewall may hear neither the adverts nor the messages of the holder.
//! ARP and neighbour discovery still pass, and the holder's gate lets it answer them only while its
//! vipd runs. So this node takes such an answer for an advert, and leaves the clients where they are.
//!
//! The holder may also be a machine that this node does not know, as when the node was replaced while it was
//! off. A router with proxy ARP answers, too, so such a machine must accept a connection to count.

use std::net::IpAddr;

use vipd_data::event::Action;
use vipd_formats::config;
use vipd_formats::types::{Centis, Family, Instant, Mac};
use vipd_formats::wire::client_probe::Packet;

use crate::parts::out::Out;
use crate::parts::vrrp::election::Heard;
use crate::parts::vrrp::router::Router;

use super::Pair;

/// The advert interval that an answer stands for. It keeps the rate of ARP low.
const ANSWER_INTERVAL: Centis = Centis::new(100).expect("a second is a valid interval");

impl Pair {
    pub(crate) fn has_heard_nobody(&self) -> bool {
        let mut peers = self.peers().iter();
        peers.all(|peer| peer.last_state.is_none() && peer.last_advert() == Instant::BOOT)
    }

    /// Asks who has the first address. The hardware addresses of the nodes must be known before the
    /// answer comes.
    pub(crate) fn look_for_unheard_holder(
        &mut self,
        now: Instant,
        config: &config::Group,
        router: &Router,
        out: &mut Out<'_>,
    ) {
        let Some(ifindex) = router.port() else { return };
        if !self.has_heard_nobody() || now < self.look_at {
            return;
        }
        self.look_at = now + router.learned_interval(config);

        let nodes = out.peers.iter().filter(|peer| !peer.is_located()).map(|peer| peer.ip);
        let first = config.addresses.iter().find(|address| !address.derived);
        for target in nodes.chain(first.map(|address| address.ip)) {
            if let Some(source) = out.source(router.port(), Family::of(target)) {
                out.push(Action::Probe { ifindex, source, target, mac: None });
            }
        }
    }

    /// Whether nothing but a probe could show this node that another machine serves.
    fn may_miss_holder(&self, router: &Router) -> bool {
        self.may_be_paired() && self.has_heard_nobody() && router.last_advert().is_none()
    }

    /// Tries the clients' port of a machine that has answered for an address of this backup's group.
    pub(crate) fn try_stranger(
        &self,
        (target, port): (IpAddr, u16),
        mac: Mac,
        router: &Router,
        out: &mut Out<'_>,
    ) {
        let is_stranger = out.peers.iter().all(|peer| !peer.has(mac));
        if is_stranger
            && self.may_miss_holder(router)
            && let Some(ifindex) = router.port()
            && let Some(source) = out.source(router.port(), Family::of(target))
        {
            out.push(Action::ProbeIp(ifindex, Packet { source, target, mac, port: Some(port) }));
        }
    }

    /// That machine accepts clients, which counts as an advert. Returns whether this node did not know that.
    pub(crate) fn follow_stranger(&mut self, now: Instant, router: &mut Router) -> bool {
        if !self.may_miss_holder(router) {
            return false;
        }

        router.each_election(|election| {
            election.start_down_timer(now, election.interval.max(ANSWER_INTERVAL));
        });
        !std::mem::replace(&mut self.has_met_stranger, true)
    }

    /// Call this on a backup when the machine with this hardware address answers
    /// for an address of the group.
    pub(crate) fn follow_unheard_holder(
        &self,
        now: Instant,
        mac: Mac,
        config: &config::Group,
        router: &mut Router,
        out: &Out<'_>,
    ) {
        if !self.has_heard_nobody() {
            return;
        }
        let Some(machine) = out.peers.iter().find(|peer| peer.has(mac)) else { return };
        let Some(peer) = self.peers().iter().find(|peer| peer.name == machine.name) else {
            return;
        };

        let priority = config.priorities.get(peer.node.index()).copied();
        let heard =
            Heard { from: peer.address, priority: priority.unwrap_or(router.priority()), at: now };
        router.each_election(|election| {
            election.heard = Some(heard);
            election.start_down_timer(now, election.interval.max(ANSWER_INTERVAL));
        });
    }
}
