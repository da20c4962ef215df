//! Which interface each address and each route of a group uses on this host.
//!
//! An `interface` of the address or the route decides. Without one, it is the interface on which the
//! host has an address of its own in that network. If there is none, it is the group's interface,
//! unless the network is known to belong to another one: then the host cannot serve.
//!
//! The result for an address is the interface in its slot, on backups too. [`survey()`] applies the
//! same rules before vipd runs.

mod own;
mod plan;
mod reports;
mod survey;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use vipd_data::event::KernelAddress;
use vipd_formats::config::{self, Net};
use vipd_formats::types::{GroupId, IfIndex, Instant, VoterIx};
use vipd_formats::wire::peer::{Message, Payload};

use crate::host::Host;

use own::OwnNetworks;
use plan::{Elsewhere, Planner};
use reports::Reports;

pub(crate) use plan::Plan;
pub use survey::{Finding, Survey, survey};

/// What is known about the networks that the groups need.
#[derive(Debug, Default)]
pub(crate) struct Interfaces {
    /// The networks of all addresses and gateways, and their prefix lengths.
    needed: BTreeSet<Net>,
    lengths: BTreeSet<u8>,
    /// Those that were found on another interface than that of their group.
    elsewhere: BTreeMap<Net, Elsewhere>,
    reports: Reports,
    routes: BTreeMap<GroupId, Vec<(config::Route, IfIndex)>>,
    /// The other nodes should get a report soon.
    has_news: bool,
}

impl Interfaces {
    /// The routes of a group with their interfaces: 0 for one that is missing or not needed.
    pub(crate) fn routes(&self, group: GroupId) -> &[(config::Route, IfIndex)] {
        self.routes.get(&group).map_or(&[], Vec::as_slice)
    }

    /// Whether the network of an address of this host overlaps one that a group needs.
    pub(crate) fn depends_on(&self, address: &KernelAddress) -> bool {
        let own = Net::of(address.ip, address.prefix);
        let next = self.needed.range(own..).next();
        next.is_some_and(|net| own.contains(net.ip))
            || self.lengths.iter().any(|length| self.needed.contains(&Net::of(address.ip, *length)))
    }

    /// An interface has failed or recovered, which the other nodes should know soon.
    pub(crate) fn mark_news(&mut self) {
        self.has_news = true;
    }

    /// A node has started, and may not know where the networks belong.
    pub(crate) fn repeat_report(&mut self) {
        self.has_news |= !self.elsewhere.is_empty();
    }

    pub(crate) fn take_news(&mut self) -> bool {
        std::mem::take(&mut self.has_news)
    }

    /// The networks that this host now has on another interface than that of their group.
    pub(crate) fn entries(&self) -> impl Iterator<Item = Payload> {
        let present = self.elsewhere.iter().filter(|(_, known)| known.is_present);
        reports::entries(present.map(|(net, _)| *net))
    }
}

/// Chooses the interfaces for all groups.
pub(crate) fn plan(host: &mut Host, is_virtual: impl Fn(IpAddr) -> bool) -> Vec<(GroupId, Plan)> {
    let own = OwnNetworks::new(&host.links, is_virtual);
    let known = &host.interfaces;
    let mut planner = Planner::new(&host.links, &own, &known.elsewhere, &known.reports);
    let groups = host.groups().iter();
    let plans = groups.map(|(id, g)| (*id, planner.plan(&g.config, host.interface(g).ok())));
    let mut plans: Vec<_> = plans.collect();
    let (needed, elsewhere) = planner.finish();
    let (interfaces, peers) = (&mut host.interfaces, &host.peers);
    interfaces.has_news |= elsewhere != interfaces.elsewhere;
    interfaces.elsewhere = elsewhere;
    interfaces.routes =
        plans.iter_mut().map(|(id, plan)| (*id, std::mem::take(&mut plan.routes))).collect();
    interfaces.reports.retain_nodes(|name| peers.iter().any(|peer| peer.name == name));
    if needed != interfaces.needed {
        interfaces.reports.expect(&needed);
        interfaces.lengths = needed.iter().map(|net| net.prefix).collect();
        interfaces.needed = needed;
    }
    plans
}

/// Takes what another node reports about its networks.
pub(crate) fn receive(host: &mut Host, now: Instant, from: VoterIx, message: &Message) {
    if !reports::is_health_report(message) {
        return;
    }
    let node = host.voter_name(from);
    if host.interfaces.reports.receive(now, node, message) {
        host.request_refresh();
    }
}
