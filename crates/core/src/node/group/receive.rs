//! The checks of a received packet that need state (RFC 9568 §7.1), and the anomalies that it shows.

use std::net::IpAddr;

use vipd_formats::config::Transport;
use vipd_formats::types::{AddressIx, Family, Instant, Mac, Priority, Version};
use vipd_formats::wire::vrrp::{self, Advert, Meta};

use crate::monitoring::message;
use crate::monitoring::status::faults::DropReason;

use super::Group;
use crate::node::out::Out;
use crate::vrrp::anomalies::Anomaly;

impl Group {
    /// Checks a packet for this virtual router, and handles the advert or counts why it was
    /// dropped.
    pub(crate) fn receive(
        &mut self,
        now: Instant,
        family: Family,
        meta: &Meta,
        bytes: &[u8],
        out: &mut Out<'_>,
    ) -> Result<(), DropReason> {
        let result = self.check(family, meta, bytes);
        match result {
            Ok(advert) if self.is_unrelated(meta.src, &advert, out) => {
                if self.anomalies.unrelated.record(now, meta.src) {
                    self.note_advert(now, meta.src, message::Advert::Unrelated, out);
                }
                Ok(())
            }
            Ok(advert) => {
                self.note_anomalies(now, family, meta.src, &advert, out);
                self.handle_advert(now, family, meta.src, &advert, out);
                Ok(())
            }
            Err(why) => {
                self.count(family, why);
                self.anomalies.dropped.record(now, meta.src);
                self.anomalies.drop_reason = Some(why);
                let peer = self.destinations.contains(&meta.src);
                if peer && self.is_active() && self.anomalies.two_holders.record(now, meta.src) {
                    let from = &out.name(meta.src);
                    self.note(now, message::Dropped::OfSecondHolder { from, why: Some(why) }, out);
                }
                Err(why)
            }
        }
    }

    /// Whether a pair ignores an advert, because its sender only happens to have the same VRID. The
    /// link-local address that vipd derives from the VRID shows nothing.
    fn is_unrelated(&self, from: IpAddr, advert: &Advert<'_>, out: &Out<'_>) -> bool {
        let is_ours = |ip| self.config.addresses.iter().any(|a| a.ip == ip && !a.derived);
        !self.pair_peers().is_empty() && !out.knows(from) && !advert.addresses().any(is_ours)
    }

    /// All checks of a received packet: first the transport, then the packet, then the interval.
    fn check<'a>(
        &self,
        family: Family,
        meta: &Meta,
        bytes: &'a [u8],
    ) -> Result<Advert<'a>, DropReason> {
        let to_group = meta.dst.is_multicast();
        match self.config.transport {
            Transport::Multicast if !to_group => return Err(DropReason::Unicast(meta.dst)),
            Transport::Unicast { .. } if to_group => return Err(DropReason::Multicast),
            Transport::Unicast { .. } if !self.destinations.contains(&meta.src) => {
                return Err(DropReason::Stranger);
            }
            Transport::Multicast | Transport::Unicast { .. } => {}
        }
        let advert = vrrp::parse(meta, &self.expect(), bytes)?;
        let election = self.elections.iter().find(|e| e.family == family);
        let own = election.map_or(self.config.interval, |e| e.interval);
        if self.config.version == Version::V2 && advert.interval != own {
            let (got, expected) = (advert.interval.get() / 100, own.get() / 100);
            return Err(DropReason::Interval { got, expected });
        }
        Ok(advert)
    }

    fn count(&mut self, family: Family, why: DropReason) {
        let Some(election) = self.election(family) else { return };
        match why {
            DropReason::Parse(error) => election.counters.parse[error.index()] += 1,
            DropReason::Interval { .. } => election.counters.interval_discards += 1,
            DropReason::Stranger | DropReason::Unicast(_) | DropReason::Multicast => {
                election.counters.transport_errors += 1;
            }
        }
    }

    /// Reports what is suspicious about an accepted advert.
    fn note_anomalies(
        &mut self,
        now: Instant,
        family: Family,
        from: IpAddr,
        advert: &Advert<'_>,
        out: &mut Out<'_>,
    ) {
        let own = self.effective_priority();
        if advert.priority == Priority::OWNER
            && own == Priority::OWNER
            && self.anomalies.owner.record(now, from)
        {
            self.note_advert(now, from, message::Advert::SecondOwner, out);
        } else if advert.priority == own
            && own > Priority::LEAST
            && self.has_priority_of(from)
            && (self.rival(from).is_none() || self.equal_nodes().next().is_none())
            && self.anomalies.equal.record(now, from)
        {
            self.note_advert(now, from, message::Advert::EqualPriority, out);
        }
        let Some(election) = self.election(family) else { return };
        let same = advert.same_addresses(&election.addresses);
        let own_interval = election.interval;
        if same {
            self.anomalies.list.end(from);
        } else {
            election.counters.list_mismatches += 1;
            let mut own = election.addresses.iter().copied();
            self.anomalies.unadvertised = own.find(|own| advert.addresses().all(|ip| ip != *own));
            if self.anomalies.list.record(now, from) {
                let theirs = advert.addresses().take(8).collect();
                self.note_advert(now, from, message::Advert::OtherAddresses(theirs), out);
            }
        }
        if advert.interval == own_interval {
            self.anomalies.interval.end(from);
        } else if self.anomalies.interval.record(now, from) {
            let intervals = Some((advert.interval, own_interval));
            self.note_advert(now, from, message::Advert::OtherInterval(intervals), out);
        }
        if family == Family::V6
            && !advert.first_is_link_local()
            && self.anomalies.first.record(now, from)
        {
            self.note_advert(now, from, message::Advert::NoLinkLocalFirst, out);
        }
    }

    /// Whether the sender may be configured with the priority of this node. Failing checks can make
    /// different priorities equal for a while.
    fn has_priority_of(&self, from: IpAddr) -> bool {
        self.effective_priority() == self.priority
            && self
                .rival(from)
                .and_then(|(_, priority)| priority)
                .is_none_or(|of| of == self.priority)
    }

    /// A packet with our own source address that this node did not send.
    pub(crate) fn own_source(
        &mut self,
        now: Instant,
        family: Family,
        from: IpAddr,
        out: &mut Out<'_>,
    ) {
        if let Some(election) = self.election(family) {
            election.counters.own_source += 1;
        }
        self.note_duplicate_node(now, from, out);
    }

    /// Another machine uses this node's address.
    pub(crate) fn note_duplicate_node(&mut self, now: Instant, from: IpAddr, out: &mut Out<'_>) {
        if self.anomalies.duplicate.record(now, from) {
            self.note_advert(now, from, message::Advert::OwnAddress, out);
        }
    }

    /// Another machine answers for an address that this node holds.
    pub(crate) fn note_address_conflict(
        &mut self,
        now: Instant,
        slot: AddressIx,
        ip: IpAddr,
        mac: Mac,
        out: &mut Out<'_>,
    ) {
        let held = self.addresses.slots().get(slot.index()).is_some_and(|s| s.have);
        if !self.is_active() || !held {
            return;
        }
        self.anomalies.conflicting_mac = Some(mac);
        let peer = out.peers.iter().find(|peer| peer.has(mac));
        self.anomalies.is_conflict_with_peer = self.has_peers() && peer.is_some();
        if self.anomalies.is_conflict_with_peer {
            self.tolerate_peer(now);
        }
        if !self.lifecycle.has_just_changed(now) && self.anomalies.conflict.record(now, ip) {
            match peer {
                Some(peer) if self.is_quiet() => {
                    self.note(now, message::Pair::BothServe(&peer.name), out);
                }
                Some(_) | None => self.note(now, message::Neighbour::ConflictSeen { ip, mac }, out),
            }
        }
        self.announce_against_rival(now);
    }

    /// Another node has this hardware address. A node that was paused may have been seen with the
    /// virtual address before that was known.
    pub(crate) fn recognize_peer(&mut self, mac: Mac) {
        self.anomalies.is_conflict_with_peer |=
            self.has_peers() && self.anomalies.conflicting_mac == Some(mac);
    }

    /// Another node, which advertises from this address, says that it has closed its gate.
    pub(super) fn end_rivalry(&mut self, from: IpAddr) {
        self.anomalies.rival.end(from);
        if self.anomalies.is_conflict_with_peer {
            self.anomalies.conflict = Anomaly::default();
        }
    }
}
