//! Chooses the interfaces of one group.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use vipd_data::event::{AddressSpec, Link};
use vipd_data::status::faults::NotReady;
use vipd_formats::config::{self, Net, RouteKind};
use vipd_formats::types::{Family, IfIndex, is_link_local};

use crate::group::spec;
use crate::parts::addresses::links::Links;

use super::OwnNetworks;
use super::reports::Reports;

/// No interface.
const NONE: IfIndex = IfIndex(0);
/// The main routing table.
const MAIN_TABLE: u32 = 254;
/// The metric of the route to the network of an IPv6 address. Routes of the kernel (256), of
/// administrators (1024) and of network managers come first.
const NETWORK_METRIC: u32 = 4096;

/// The interfaces of a group's addresses and routes.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    /// In the order of the configuration. Interface 0 means that there is none.
    pub(crate) addresses: Vec<AddressSpec>,
    /// The routes of the file, then those to the networks of IPv6 addresses.
    pub(super) routes: Vec<(config::Route, IfIndex)>,
    /// Why this host cannot serve the group, apart from the interface of its adverts.
    pub(crate) faults: BTreeSet<NotReady>,
}

/// A network that is not on the interface of its group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Elsewhere {
    /// The interface that had it last.
    interface: Box<str>,
    /// Whether it still has it.
    pub(super) is_present: bool,
}

/// The interface of a group.
#[derive(Clone, Copy)]
struct GroupLink<'a> {
    link: &'a Link,
    /// Whether the file names it.
    is_named: bool,
}

/// Makes the plans of all groups, and collects the networks that they need.
pub(super) struct Planner<'a> {
    links: &'a Links,
    own: &'a OwnNetworks,
    before: &'a BTreeMap<Net, Elsewhere>,
    reports: &'a Reports,
    needed: Vec<Net>,
    elsewhere: BTreeMap<Net, Elsewhere>,
}

impl<'a> Planner<'a> {
    pub(super) fn new(
        links: &'a Links,
        own: &'a OwnNetworks,
        before: &'a BTreeMap<Net, Elsewhere>,
        reports: &'a Reports,
    ) -> Self {
        Self { links, own, before, reports, needed: Vec::new(), elsewhere: BTreeMap::new() }
    }

    /// The needed networks, and those of them that are not on the interface of their group.
    pub(super) fn finish(self) -> (BTreeSet<Net>, BTreeMap<Net, Elsewhere>) {
        (self.needed.into_iter().collect(), self.elsewhere)
    }

    /// `link` is the interface of the group, if this host has it.
    pub(super) fn plan(&mut self, group: &config::Group, link: Option<&'a Link>) -> Plan {
        let usual = link.map(|link| GroupLink { link, is_named: group.interface.is_some() });
        let mut plan = Plan::default();
        for address in &group.addresses {
            let net = Net::of(address.ip, address.prefix);
            let found = match &address.interface {
                Some(name) => self.links.require(name).map(Some),
                None if is_link_local(address.ip) => Ok(link),
                None => self.locate(address.ip, address.prefix, usual),
            };
            let mut spec = spec(address, plan.watch(found));
            spec.shares_subnet = self.own.covers(spec.index, address.ip, address.prefix);
            plan.addresses.push(spec);
            self.needed.extend((!is_link_local(address.ip)).then_some(net));
        }
        for route in &group.routes {
            let found = self.route_link(route, &plan.addresses, usual);
            let index = plan.watch(found);
            plan.routes.push((route.clone(), index));
        }
        plan.add_network_routes();
        plan
    }

    fn route_link(
        &mut self,
        route: &config::Route,
        addresses: &[AddressSpec],
        usual: Option<GroupLink<'a>>,
    ) -> Result<Option<&'a Link>, NotReady> {
        if !route.kind.is_unicast() {
            return Ok(None);
        }
        if let Some(name) = &route.interface {
            return self.links.require(name).map(Some);
        }
        let usual_link = usual.map(|usual| usual.link);
        if route.onlink || route.via.is_some_and(is_link_local) {
            return Ok(usual_link);
        }
        // The gateway, or the destination itself, may only be in the network of a virtual address.
        let has_own = |via| self.own.around(via, Family::of(via).bits()).next().is_some();
        let next = route.via.map_or(route.to, |via| Net::of(via, Family::of(via).bits()));
        let is_beside = |spec: &&AddressSpec| {
            spec.prefix <= next.prefix && Net::of(spec.ip, spec.prefix).contains(next.ip)
        };
        if !route.via.is_some_and(has_own)
            && let Some(spec) = addresses.iter().filter(is_beside).max_by_key(|spec| spec.prefix)
        {
            return Ok(self.links.get(spec.index));
        }
        let Some(via) = route.via else { return Ok(usual_link) };
        self.needed.push(next);
        self.locate(via, next.prefix, usual)
    }

    /// The interface for an address or a gateway that has none in the file.
    fn locate(
        &mut self,
        ip: IpAddr,
        prefix: u8,
        usual: Option<GroupLink<'a>>,
    ) -> Result<Option<&'a Link>, NotReady> {
        let net = Net::of(ip, prefix);
        if let Some(usual) = usual
            && let Some(link) = self.in_network(ip, prefix, usual)
        {
            if link.index != usual.link.index {
                let found = Elsewhere { interface: link.name.clone(), is_present: true };
                self.elsewhere.insert(net, found);
            }
            return Ok(Some(link));
        }
        let before = self.before.get(&net);
        if let Some(before) = before {
            self.elsewhere.entry(net).or_insert(Elsewhere { is_present: false, ..before.clone() });
        }
        let Some(usual) = usual else { return Ok(None) };
        match before.map(|before| self.links.require(&before.interface)).transpose()? {
            Some(link) if !link.up => Err(NotReady::NoCarrier(link.name.to_string())),
            None if !self.reports.is_elsewhere(net) => Ok(Some(usual.link)),
            Some(_) | None => Err(NotReady::NoNetwork(ip)),
        }
    }

    /// The interface on which this host is in the network of an address. The smallest network
    /// counts, as for routes, and the interface of the group wins among equals.
    ///
    /// If the file names the group's interface, another one must be the only one in that network,
    /// and must not merely have a larger network around it.
    fn in_network(&self, ip: IpAddr, prefix: u8, usual: GroupLink<'a>) -> Option<&'a Link> {
        let is_single = Net::of(ip, prefix).is_one();
        let mut best: Option<(&Link, Option<u8>)> = None;
        for (index, length) in self.own.around(ip, prefix) {
            if index == usual.link.index {
                let is_beaten = !usual.is_named && best.is_some_and(|(_, best)| best > length);
                if !is_beaten {
                    return Some(usual.link);
                }
            } else if !usual.is_named || is_single || length.is_none_or(|own| own >= prefix) {
                let link = self.links.get(index).filter(|link| link.is_ethernet());
                best = best.or(link.map(|link| (link, length)));
            }
        }
        best.map(|(link, _)| link)
    }
}

impl Plan {
    /// The number of a needed interface. Records why it cannot be used.
    fn watch(&mut self, found: Result<Option<&Link>, NotReady>) -> IfIndex {
        match found {
            Ok(Some(link)) => {
                self.faults.extend((!link.up).then(|| NotReady::NoCarrier(link.name.to_string())));
                link.index
            }
            Ok(None) => NONE,
            Err(why) => {
                self.faults.insert(why);
                NONE
            }
        }
    }

    /// Adds a route to each IPv6 network in which the host has only virtual addresses.
    ///
    /// The kernel could add it with the address. But when the address goes, it deletes the first
    /// route to that network on the interface, which may be one of the host's own.
    fn add_network_routes(&mut self) {
        let alone = self.addresses.iter().filter(|spec| {
            spec.ip.is_ipv6()
                && !is_link_local(spec.ip)
                && !spec.shares_subnet
                && spec.index != NONE
        });
        let networks: BTreeSet<_> = alone.map(|a| (Net::of(a.ip, a.prefix), a.index)).collect();
        for (to, index) in networks.into_iter().filter(|(net, _)| !net.is_one()) {
            if !self.routes.iter().any(|(route, _)| route.to == to && route.table == MAIN_TABLE) {
                let route = config::Route {
                    kind: RouteKind::default(),
                    to,
                    via: None,
                    onlink: false,
                    interface: None,
                    source: None,
                    table: MAIN_TABLE,
                    metric: NETWORK_METRIC,
                    nodes: Vec::new(),
                };
                self.routes.push((route, index));
            }
        }
    }
}
