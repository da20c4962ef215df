//! The kernel's reports about interfaces and addresses, and the requests that follow: the interface
//! of each group, the sockets it needs, and addresses to remove.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::config::{Net, Transport};
use crate::types::{AddressIx, Family, GroupId, IfIndex, Instant, is_link_local};

use super::addresses::Op;
use super::event::{Action, AddressSpec, Failure, KernelAddress, Link, PortSpec, Task};
use super::group::{Group, spec};
use super::links::NotReady;
use super::message;
use super::status::Condition;
use super::{MAX_WATCHED, Node};

impl Node {
    pub(super) fn link(&mut self, now: Instant, link: Link) {
        // Clients still send to the old hardware address, for example after a change in a bond.
        if self.links.get(link.index).is_some_and(|known| known.mac != link.mac) {
            let is_there =
                |g: &&mut Group| g.addresses.slots().iter().any(|s| s.spec.index == link.index);
            self.groups
                .values_mut()
                .filter(is_there)
                .for_each(|group| group.addresses.announce_again(now));
        }
        self.links.link(link);
        self.needs_refresh = true;
    }

    pub(super) fn link_gone(&mut self, now: Instant, index: IfIndex, out: &mut Vec<Action>) {
        for address in self.links.link_gone(index) {
            self.address_lost(now, address, out);
        }
        for group in self.groups.values_mut() {
            group.addresses.interface_gone(index);
        }
        self.needs_refresh = true;
    }

    pub(super) fn address(&mut self, now: Instant, address: KernelAddress, out: &mut Vec<Action>) {
        self.links.address(address);
        if self.links.is_loopback(address.index) {
            self.links.update_loopback(now, |ip| self.vips.contains_key(ip));
        }
        let Some(&(id, slot)) = self.vips.get(&address.ip) else {
            self.needs_refresh |= self.may_be_a_source(&address);
            self.sweep(address, out);
            return;
        };
        self.with_group(id, out, |group, out| {
            let meaning = group.addresses.seen(now, slot, &address);
            group.address_changed(now, address.ip, meaning, out);
        });
        self.sweep(address, out);
    }

    pub(super) fn address_gone(
        &mut self,
        now: Instant,
        address: KernelAddress,
        out: &mut Vec<Action>,
    ) {
        self.links.address_gone(address);
        if self.links.has(address.index, address.ip) {
            // The interface still has it with another prefix length.
            return;
        }
        if self.links.is_loopback(address.index) {
            self.links.update_loopback(now, |ip| self.vips.contains_key(ip));
        }
        if self.links.carrying(address.ip).is_none() {
            // If it comes back, another program has added it.
            self.orphans.remove(&address.ip);
        }
        if self.guarded.contains_key(&address.ip) && self.has_no_group(address.ip) {
            // Other programs may now use the address on this host, so the gate must let it pass.
            self.links.schedule_lookup(now);
        }
        self.address_lost(now, address, out);
    }

    /// Whether no group of the configuration has the address any more.
    fn has_no_group(&self, ip: IpAddr) -> bool {
        self.vips.get(&ip).is_none_or(|(id, slot)| {
            let slot = |g: &Group| g.addresses.slots().get(slot.index()).map(|s| s.retired);
            self.groups.get(id).is_none_or(|g| g.is_retired() || slot(g).unwrap_or(true))
        })
    }

    pub(super) fn address_lost(
        &mut self,
        now: Instant,
        address: KernelAddress,
        out: &mut Vec<Action>,
    ) {
        let Some(&(id, slot)) = self.vips.get(&address.ip) else {
            self.needs_refresh |= self.may_be_a_source(&address);
            return;
        };
        for (id, slot) in self.owners(id, slot, address.ip) {
            self.with_group(id, out, |group, out| {
                let limit = group.config.restore_limit;
                let meaning = group.addresses.gone(now, slot, &address, limit);
                group.address_changed(now, address.ip, meaning, out);
                group.settle(now, out);
            });
        }
    }

    /// The group of an address. While the address moves to another group, both.
    fn owners(&self, id: GroupId, slot: AddressIx, ip: IpAddr) -> Vec<(GroupId, AddressIx)> {
        let mut all = vec![(id, slot)];
        let leaves = |g: &Group| {
            g.is_retired() || g.addresses.slots().get(slot.index()).is_none_or(|s| s.retired)
        };
        if self.groups.get(&id).is_some_and(leaves) {
            let others = self.groups.iter().filter(|(other, _)| **other != id);
            all.extend(others.filter_map(|(other, group)| {
                let slots = group.addresses.slots();
                let place = slots.iter().position(|s| s.spec.ip == ip && !s.retired)?;
                Some((*other, AddressIx::from_index(place)))
            }));
        }
        all
    }

    /// Whether adverts could be sent from an address: this node's own address on any interface, or
    /// an address on an interface with sockets of vipd. All others are ignored.
    fn may_be_a_source(&self, address: &KernelAddress) -> bool {
        let own = self.config.nodes[self.me].address_of(Family::of(address.ip));
        !address.ours && (own == Some(address.ip) || self.links.has_port(address.index))
    }

    pub(super) fn resync_end(&mut self, now: Instant, out: &mut Vec<Action>) {
        self.resyncing = false;
        let gone = self.links.resync_end();
        for index in gone.links {
            self.link_gone(now, index, out);
        }
        for address in gone.addresses {
            self.address_gone(now, address, out);
        }
        let links = &self.links;
        self.orphans.retain(|ip| links.carrying(*ip).is_some());
        self.refresh(now, out);
        let all: Vec<_> = self.links.addresses().copied().collect();
        for address in all {
            self.sweep(address, out);
        }
    }

    /// Removes a virtual address from an interface where it does not belong, or after it left the
    /// configuration. While the interface of a group is not known, its addresses belong nowhere,
    /// unless this host holds them. An address on the loopback interface belongs to the operator.
    pub(super) fn sweep(&mut self, address: KernelAddress, out: &mut Vec<Action>) {
        if self.resyncing || self.links.is_loopback(address.index) {
            return;
        }
        let (group, slot) = match self.vips.get(&address.ip) {
            Some(&(id, slot)) => {
                let addresses = self.groups.get(&id).map(|g| &g.addresses);
                let belongs = addresses.is_none_or(|all| {
                    all.slots().get(slot.index()).is_none_or(|s| {
                        s.spec.index == address.index
                            || (s.spec.index == IfIndex(0) && all.wanted())
                    })
                });
                if belongs {
                    return;
                }
                (id, slot)
            }
            None if address.ours && self.orphans.contains(&address.ip) => {
                (GroupId::NONE, AddressIx::UNKNOWN)
            }
            None => return,
        };
        self.pending_tasks += 1;
        out.push(Action::Kernel(Task::DelAddress { group, slot, spec: address.spec() }));
    }

    pub(super) fn done(
        &mut self,
        now: Instant,
        task: Task,
        result: Result<(), Failure>,
        out: &mut Vec<Action>,
    ) {
        let (id, slot, op, spec) = match task {
            Task::OpenPort(spec) => {
                if self.links.opened(now, &spec, result) {
                    self.needs_refresh = true;
                    // The other nodes must know the address from which this one advertises.
                    self.peer_health.mark_changed();
                }
                return;
            }
            Task::ClosePort(_) | Task::Disconnect { .. } => return,
            Task::AddAddress { group, slot, spec } => (group, slot, Op::Add, spec),
            Task::DelAddress { group, slot, spec } => (group, slot, Op::Del, spec),
        };
        self.pending_tasks = self.pending_tasks.saturating_sub(1);
        self.with_group(id, out, |group, out| {
            group.address_done(now, slot, op, &spec, result, out);
            group.settle(now, out);
        });
    }

    /// Looks up the interface, source and addresses of every group, and plans the sockets.
    pub(super) fn refresh(&mut self, now: Instant, out: &mut Vec<Action>) {
        let found: Vec<_> =
            self.groups.iter().map(|(id, g)| (*id, self.interface(g).cloned())).collect();
        let wanted = self.wanted_ports(&found);
        let (close, open) = self.links.plan_ports(now, wanted);
        out.extend(close.into_iter().map(|i| Action::Kernel(Task::ClosePort(i))));
        out.extend(open.into_iter().map(|spec| Action::Kernel(Task::OpenPort(spec))));
        self.routes.clear();
        let own = self.own_subnets();
        for (id, link) in found {
            let ready = link.and_then(|l| self.readiness(id, &l));
            let addresses = self.resolve(id, &own);
            let links = &self.links;
            let Some(group) = self.groups.get_mut(&id) else { continue };
            if let Ok(port) = ready
                && !group.is_retired()
            {
                for family in group.config.families() {
                    self.routes.insert((port, family, group.config.vrid), id);
                }
            }
            let found = group.addresses.configure(addresses, |s| links.has(s.index, s.ip));
            self.with_group(id, out, |group, out| group.set_port(now, ready, found, out));
        }
        self.remove_retired_groups(out);
        self.index_addresses();
        self.links.update_loopback(now, |ip| self.vips.contains_key(ip));
        self.guard(out);
    }

    /// Virtual addresses on the loopback interface, if this host does not hold their group.
    pub(super) fn loopback_conditions(&self, group: &Group) -> Vec<Condition> {
        let addresses = group.config.addresses.iter().filter(|_| !group.is_active());
        let found = addresses.filter_map(|a| Some((a.ip, self.links.on_loopback(a.ip)?)));
        found.map(|(ip, since)| Condition::new(since, message::Address::OnLoopback(ip))).collect()
    }

    pub(super) fn interface(&self, group: &Group) -> Result<&Link, NotReady> {
        if let Some(name) = &group.config.interface {
            self.links.named(name).ok_or_else(|| NotReady::NoInterface(name.clone()))
        } else {
            let own = self.config.nodes[self.me].address;
            self.links.carrying(own).ok_or(NotReady::NoAddress(own))
        }
    }

    pub(super) fn wanted_ports(
        &self,
        found: &[(GroupId, Result<Link, NotReady>)],
    ) -> BTreeMap<IfIndex, PortSpec> {
        let mut wanted: BTreeMap<IfIndex, PortSpec> = BTreeMap::new();
        for (id, link) in found {
            let (Ok(link), Some(group)) = (link, self.groups.get(id)) else { continue };
            if !link.up {
                if let Some(spec) = self.links.port(link.index) {
                    wanted.insert(link.index, spec.clone());
                }
                continue;
            }
            let port = wanted.entry(link.index).or_insert_with(|| PortSpec {
                index: link.index,
                name: link.name.clone(),
                v4: None,
                v6: None,
                watch: Vec::new(),
            });
            for family in group.config.families() {
                match self.source(link.index, group, family) {
                    Some(IpAddr::V4(ip)) => port.v4 = Some(ip),
                    Some(IpAddr::V6(ip)) => port.v6 = Some(ip),
                    None => {}
                }
            }
            if port.watch.is_empty() {
                port.watch.extend(port.v4.map(IpAddr::V4));
            }
            let room = MAX_WATCHED.saturating_sub(port.watch.len());
            port.watch.extend(group.config.addresses.iter().map(|a| a.ip).take(room));
        }
        wanted
    }

    /// The source address of a group's adverts: the node's own address if the interface has it.
    /// IPv6 multicast must come from a link-local one (RFC 9568 §5.1.2.1).
    pub(super) fn source(&self, index: IfIndex, group: &Group, family: Family) -> Option<IpAddr> {
        let own = self.config.nodes[self.me].address_of(family).filter(|ip| {
            match (ip, group.config.transport) {
                (IpAddr::V4(_), _) | (IpAddr::V6(_), Transport::Unicast { .. }) => true,
                (IpAddr::V6(ip), Transport::Multicast) => is_link_local(*ip),
            }
        });
        self.links.source(index, family, own, |ip| self.is_virtual(ip))
    }

    pub(super) fn is_virtual(&self, ip: IpAddr) -> bool {
        self.vips.contains_key(&ip)
            || self.groups.values().any(|g| g.config.addresses.iter().any(|a| a.ip == ip))
    }

    /// The interface on which a group's adverts can be sent and received, or why there is none.
    pub(super) fn readiness(&self, id: GroupId, link: &Link) -> Result<IfIndex, NotReady> {
        let name = link.name.to_string();
        if !link.up {
            return Err(NotReady::NoCarrier(name));
        }
        let Some(group) = self.groups.get(&id) else { return Ok(link.index) };
        for family in group.config.families() {
            let usable = self.links.port(link.index);
            if usable.is_some_and(|p| p.source(family).is_some()) {
                continue;
            }
            let source = |family| self.source(link.index, group, family);
            // The lease elects the holder, so it can serve IPv4 while IPv6 is disabled, for example.
            let is_optional =
                group.is_leased() && group.config.families().any(|f| source(f).is_some());
            return Err(match source(family) {
                None if is_optional => continue,
                None => NotReady::NoSource(name, family),
                Some(_) => self.links.port_trouble(link.index, &name),
            });
        }
        Ok(link.index)
    }

    /// The addresses of a group with interface numbers instead of names.
    pub(super) fn resolve(
        &self,
        id: GroupId,
        own: &BTreeSet<(IfIndex, Net)>,
    ) -> Vec<(AddressSpec, bool)> {
        let Some(group) = self.groups.get(&id) else { return Vec::new() };
        let default = self.interface(group).map_or(IfIndex(0), |l| l.index);
        let index = |name: &Option<String>| match name {
            Some(name) => self.links.named(name).map_or(IfIndex(0), |l| l.index),
            None => default,
        };
        let mut all: Vec<_> = group
            .config
            .addresses
            .iter()
            .filter(|a| self.may_serve_address(id, a.ip))
            .map(|a| (spec(a, index(&a.interface)), a.advertise))
            .collect();
        for (spec, _) in &mut all {
            spec.shares_subnet = own.contains(&(spec.index, Net::of(spec.ip, spec.prefix)));
        }
        all
    }

    /// The IPv4 subnets in which this host has an address of its own, with their interfaces.
    fn own_subnets(&self) -> BTreeSet<(IfIndex, Net)> {
        let own = self.links.addresses().filter(|a| a.ip.is_ipv4() && !a.ours);
        let own = own.filter(|a| !self.is_virtual(a.ip));
        own.map(|a| (a.index, Net::of(a.ip, a.prefix))).collect()
    }

    pub(super) fn index_addresses(&mut self) {
        self.vips.clear();
        for (id, group) in &self.groups {
            for (ix, slot) in AddressIx::all().zip(group.addresses.slots()) {
                let leaves = slot.retired || group.is_retired();
                if !leaves || slot.have || slot.pending.is_some() {
                    let old = self.vips.insert(slot.spec.ip, (*id, ix));
                    if let Some(old) = old.filter(|_| leaves) {
                        self.vips.insert(slot.spec.ip, old);
                    }
                }
            }
        }
    }
}
