//! The checks of a received packet that need state (RFC 9568 §7.1), and the anomalies that it shows.

use std::net::IpAddr;

use vipd_data::message;
use vipd_data::status::faults::DropReason;
use vipd_formats::config::{self, Transport};
use vipd_formats::types::{Family, Instant, Priority, Version};
use vipd_formats::wire::vrrp::{self, Advert, Expect, Meta};

use crate::parts::out::Out;
use crate::parts::vrrp::election::{Election, Heard};

use super::Router;

impl Router {
    /// All checks of a received packet: first the transport, then the packet, then the interval.
    pub(crate) fn check<'a>(
        &self,
        config: &config::Group,
        family: Family,
        meta: &Meta,
        bytes: &'a [u8],
    ) -> Result<Advert<'a>, DropReason> {
        let to_group = meta.dst.is_multicast();
        let min_hops = match config.transport {
            Transport::Multicast if !to_group => return Err(DropReason::Unicast(meta.dst)),
            Transport::Multicast => vrrp::HOPS,
            Transport::Unicast { .. } if to_group => return Err(DropReason::Multicast),
            Transport::Unicast { min_hops } if self.may_hold(meta.src) => min_hops,
            Transport::Unicast { .. } => return Err(DropReason::Stranger),
        };

        let expect = Expect { version: config.version, min_hops, password: self.settings.password };
        let advert = vrrp::parse(meta, &expect, bytes)?;

        let election = self.elections.iter().find(|election| election.family == family);
        let own = election.map_or(config.interval, |election| election.interval);
        if config.version == Version::V2 && advert.interval != own {
            return Err(DropReason::Interval {
                got: advert.interval.get() / 100,
                expected: own.get() / 100,
            });
        }
        Ok(advert)
    }

    /// Whether the file names this address for another node or router of the group.
    pub(crate) fn may_hold(&self, ip: IpAddr) -> bool {
        self.settings.destinations.contains(&ip)
    }

    /// Counts a packet that failed a check. If a peer sent it while this node `is_active`, both serve.
    pub(crate) fn record_drop(
        &mut self,
        now: Instant,
        from: IpAddr,
        why: DropReason,
        is_active: bool,
        out: &mut Out<'_>,
    ) {
        if let Some(Election { counters, .. }) = self.election(Family::of(from)) {
            match why {
                DropReason::Parse(error) => counters.parse[error.index()] += 1,
                DropReason::Interval { .. } => counters.interval_discards += 1,
                DropReason::Stranger | DropReason::Unicast(_) | DropReason::Multicast => {
                    counters.transport_errors += 1;
                }
            }
        }
        self.anomalies.dropped.record(now, from);
        self.anomalies.drop_reason = Some(why);

        if is_active && self.may_hold(from) && self.anomalies.two_holders.record(now, from) {
            let from = &out.name(from);
            out.note(now, &self.name, message::Dropped::OfSecondHolder { from, why: Some(why) });
        }
    }

    /// Stores an accepted advert. Returns `false` if it is outdated: its sender has stopped or is unfit,
    /// and this backup has heard the successor already.
    pub(crate) fn record_advert(
        &mut self,
        now: Instant,
        from: IpAddr,
        advert: &Advert<'_>,
        is_backup: bool,
    ) -> bool {
        let Some(election) = self.election(Family::of(from)) else { return false };
        let successor = election.successor_of(now, from);
        election.record_advert(now, from, advert);

        let is_replaced = successor.is_some_and(|successor| advert.priority < successor.priority);
        if is_backup && is_replaced && advert.priority <= Priority::LEAST {
            election.heard = successor;
            return false;
        }

        if self.disputes.update(now, from, advert) {
            self.anomalies.priorities.record(now, from);
        }
        true
    }

    /// Reports an advert with the priority that this node advertises, too.
    pub(crate) fn note_same_priority(
        &mut self,
        config: &config::Group,
        heard: Heard,
        out: &mut Out<'_>,
    ) {
        let Heard { from, priority, at: now } = heard;
        if priority == Priority::OWNER && self.anomalies.owner.record(now, from) {
            out.note_advert(now, &self.name, from, message::Advert::SecondOwner);
            return;
        }

        // Failing checks can make different priorities equal for a while.
        let rival = self.rival(config, from);
        let configured = rival.and_then(|(_, configured)| configured).unwrap_or(priority);
        let is_lasting =
            priority > Priority::LEAST && priority == self.priority() && priority == configured;
        let is_intended = rival.is_some() && self.equal_nodes(config).next().is_some();
        if is_lasting && !is_intended && self.anomalies.equal.record(now, from) {
            out.note_advert(now, &self.name, from, message::Advert::EqualPriority);
        }
    }

    /// Reports how the addresses and the interval of an accepted advert differ from ours.
    pub(crate) fn note_anomalies(
        &mut self,
        now: Instant,
        from: IpAddr,
        advert: &Advert<'_>,
        out: &mut Out<'_>,
    ) {
        let Self { elections, anomalies, name, .. } = self;
        let Some(election) = elections.iter_mut().find(|e| e.family == Family::of(from)) else {
            return;
        };
        let mut note = |fact| out.note_advert(now, name, from, fact);

        if advert.same_addresses(&election.addresses) {
            anomalies.list.end(from);
        } else {
            election.counters.list_mismatches += 1;
            let mut own = election.addresses.iter().copied();
            anomalies.unadvertised = own.find(|own| advert.addresses().all(|ip| ip != *own));
            if anomalies.list.record(now, from) {
                note(message::Advert::OtherAddresses(advert.addresses().take(8).collect()));
            }
        }

        if advert.interval == election.interval {
            anomalies.interval.end(from);
        } else if anomalies.interval.record(now, from) {
            note(message::Advert::OtherInterval(Some((advert.interval, election.interval))));
        }

        if from.is_ipv6() && !advert.first_is_link_local() && anomalies.first.record(now, from) {
            note(message::Advert::NoLinkLocalFirst);
        }
    }

    /// Counts and reports a packet with our own source address that this node did not send.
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

    /// Reports that another machine uses this node's address.
    pub(crate) fn note_duplicate_node(&mut self, now: Instant, from: IpAddr, out: &mut Out<'_>) {
        if self.anomalies.duplicate.record(now, from) {
            out.note_advert(now, &self.name, from, message::Advert::OwnAddress);
        }
    }
}
