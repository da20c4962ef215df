//! Tells the budget for ARP when addresses have moved.

use std::collections::BTreeMap;

use vipd_data::event::range::{GroupRange, within};
use vipd_formats::types::{GroupId, Instant};

use crate::controllers::holders::Holders;
use crate::host::Host;
use crate::parts::addresses::links::arp::ArpBudget;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    Here,
    /// With the time at which the last known holder took the group.
    Away(Option<Instant>),
}

#[derive(Debug, Default)]
pub(crate) struct MoveWatch(BTreeMap<GroupId, Place>);

impl MoveWatch {
    pub(crate) fn reload(&mut self, host: &Host) {
        self.0.retain(|id, _| host.groups().contains_key(id));
    }

    pub(crate) fn update(
        &mut self,
        host: &Host,
        holders: &Holders,
        now: Instant,
        touched: &GroupRange,
        arp: &mut ArpBudget,
    ) {
        for (id, group) in host.groups().range(within(touched)) {
            let place = if group.is_active() {
                Place::Here
            } else {
                Place::Away(holders.holder_since(*id))
            };
            if self.0.insert(*id, place) == Some(place) {
                continue;
            }
            let addresses = group.config.addresses.iter();
            if place == Place::Here {
                addresses.for_each(|address| arp.moved_here(address.ip));
            } else if host.active_node(now, group).is_some_and(|name| name != host.name()) {
                addresses.for_each(|address| arp.moved_away(now, address.ip));
            }
        }
    }
}
