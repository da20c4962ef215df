//! What the kernel and other machines report about the addresses: what it changes, and what is logged.

use std::net::IpAddr;

use vipd_data::event::{AddressSpec, Failure};
use vipd_data::message;
use vipd_data::status::Role;
use vipd_data::status::faults::Trouble;
use vipd_formats::types::{AddressIx, Instant, Mac};

use crate::parts::addresses::vips::{AddressChange, Op};
use crate::parts::lifecycle::State;
use crate::parts::out::Out;
use crate::parts::vrrp::anomalies::Sighting;

use super::Group;

impl Group {
    /// Another machine that has lately answered for an address which this host holds.
    pub(crate) fn conflict(&self, now: Instant) -> Option<(Sighting, Mac)> {
        if !self.is_active() {
            return None;
        }
        self.router.anomalies.current_conflict(now, self.config.interval)
    }

    /// Whether a peer is known or believed to answer for the addresses.
    pub(crate) fn expects_conflict(&self, now: Instant) -> bool {
        self.router.anomalies.has_peer_conflict(now, self.config.interval)
            || self.pair.may_have_rival(now, &self.lifecycle)
    }

    /// A move to this host begins: starts to probe the address.
    pub(crate) fn watch_gap(&mut self, now: Instant) {
        if !self.is_active()
            && !self.config.is_routed()
            && let Some(first) = self.config.addresses.iter().find(|a| !a.derived)
        {
            self.addresses.gap.begin(now, first.ip);
        }
    }

    /// Whether the group could not be released completely.
    pub(crate) fn is_stuck(&self) -> bool {
        self.addresses.are_stuck()
            || self.proxy.as_ref().is_some_and(|p| p.failed_stop_reason().is_some())
    }

    /// Whether another host could take the group. A group that only restarts with new settings
    /// stays here.
    pub(crate) fn has_others(&self) -> bool {
        !self.router.is_alone() && !self.changes.needs_cleanup()
    }

    /// The kernel has answered a request.
    pub(crate) fn address_done(
        &mut self,
        now: Instant,
        slot: AddressIx,
        op: Op,
        spec: &AddressSpec,
        result: Result<(), Failure>,
        out: &mut Out<'_>,
    ) {
        let had_trouble = self.addresses.trouble().is_some();
        self.addresses.done(now, slot, op, spec, result);
        if op == Op::Add {
            self.addresses.gap.address_added(now, spec.ip);
        }

        if let (Err(why), false) = (result, had_trouble) {
            let trouble = match op {
                Op::Add => Trouble::NotAdded(why),
                Op::Del => Trouble::NotRemoved(why),
            };
            let link = out.links.get(spec.index);
            self.note(now, message::Address::Trouble(spec.ip, link, trouble), out);
        }
    }

    /// The kernel has reported a change of a virtual address.
    pub(crate) fn address_changed(
        &mut self,
        now: Instant,
        ip: IpAddr,
        change: AddressChange,
        out: &mut Out<'_>,
    ) {
        match change {
            AddressChange::Unwanted if self.lifecycle.role() == Role::Backup => {
                self.router.anomalies.unwanted.record(now, ip);
            }
            // An unwanted address can also be left by an earlier run.
            AddressChange::Expected | AddressChange::Unwanted => {}
            AddressChange::Arrived => self.note(now, message::Address::Arrived(ip), out),
            AddressChange::Deleted => self.note(now, message::Address::Restored(ip), out),
            AddressChange::Contended => {
                self.note(now, message::Address::Trouble(ip, None, Trouble::Contended), out);
            }
        }
    }

    /// Handles the answer of another machine for an address of the group.
    pub(crate) fn address_answered(
        &mut self,
        now: Instant,
        slot: AddressIx,
        ip: IpAddr,
        mac: Mac,
        out: &mut Out<'_>,
    ) {
        if self.state() == State::Backup {
            self.pair.follow_unheard_holder(now, mac, &self.config, &mut self.router, out);
        }

        let is_held = self.addresses.slots().get(slot.index()).is_some_and(|slot| slot.have);
        if !self.is_active() || !is_held {
            return;
        }

        let peer = out.peers.iter().find(|peer| peer.has(mac));
        let is_peer = self.pair.has_peers() && peer.is_some();
        self.router.anomalies.set_conflicting(mac, is_peer);
        if is_peer {
            self.pair.tolerate_peer(now, self.config.interval, &mut self.addresses);
        }

        if !self.lifecycle.has_just_changed(now) && self.router.anomalies.conflict.record(now, ip) {
            match peer {
                Some(peer) if self.pair.is_quiet() => {
                    self.note(now, message::Pair::BothServe(&peer.name), out);
                }
                Some(_) | None => self.note(now, message::Neighbour::ConflictSeen { ip, mac }, out),
            }
        }
        self.announce_against_rival(now);
    }

    /// Takes the hardware address of another node.
    pub(crate) fn recognize_peer(&mut self, mac: Mac) {
        if self.pair.has_peers() {
            self.router.anomalies.recognize_peer(mac);
        }
    }
}
