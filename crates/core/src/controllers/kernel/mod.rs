//! The kernel's reports about interfaces and addresses, and the requests that follow: the interface
//! of each group, the sockets it needs, and addresses to remove.

mod burst;
pub(crate) mod lifetimes;
pub(crate) mod missing;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use vipd_data::event::range::{EVERY_GROUP, GroupRange, NO_GROUP};
use vipd_data::event::{Action, AddressSpec, Failure, KernelAddress, Link, PortSpec, Task};
use vipd_data::message;
use vipd_data::status::Condition;
use vipd_data::status::faults::NotReady;
use vipd_formats::types::{AddressIx, Family, GroupId, IfIndex, Instant, VrId};

use crate::group::Group;
use crate::host::Host;
use crate::host::interfaces::{self, Plan};
use crate::parts::addresses::links::arp::ArpBudget;
use crate::parts::addresses::vips::Op;
use crate::parts::lease::Lease;

use super::kernel::burst::Burst;
use super::kernel::lifetimes::Lifetimes;
use super::kernel::missing::MissingAddresses;

/// The maximum number of kernel requests in progress, so that many addresses do not delay others.
const MAX_TASKS: usize = 256;
/// The maximum number of announcements per millisecond, so that thousands of them never delay an
/// advert.
const ANNOUNCE_LIMIT: u32 = 64;
const ANNOUNCE_WINDOW: Duration = Duration::from_millis(1);
/// The maximum number of virtual addresses per interface that are watched for other claimants.
const MAX_WATCHED: usize = 64;

/// Which group each address and each virtual router belongs to, and what the kernel was asked.
#[derive(Debug, Default)]
pub(crate) struct Kernel {
    /// The group of each virtual router. The two families of a VRID may belong to different groups.
    routers: BTreeMap<(IfIndex, Family, VrId), GroupId>,
    vips: BTreeMap<IpAddr, (GroupId, AddressIx)>,
    /// Virtual addresses of an earlier configuration that may still be present.
    orphans: BTreeSet<IpAddr>,
    /// The addresses that the gate protects, with their groups.
    guarded: BTreeMap<IpAddr, GroupId>,
    pending_tasks: usize,
    /// Whether any group may have requests that had to wait for others.
    has_backlog: bool,
    announce_rate: AnnounceRate,
    burst: Burst,
    pub(crate) lifetimes: Lifetimes,
    pub(crate) missing: MissingAddresses,
}

#[derive(Clone, Copy, Debug, Default)]
struct AnnounceRate {
    window_start: Instant,
    sent: u32,
}

impl Kernel {
    pub(crate) fn new(orphans: BTreeSet<IpAddr>, lacks_cleanup: bool) -> Self {
        Self { orphans, lifetimes: Lifetimes::new(lacks_cleanup), ..Self::default() }
    }

    pub(crate) fn group_of_router(
        &self,
        port: IfIndex,
        family: Family,
        vrid: VrId,
    ) -> Option<GroupId> {
        self.routers.get(&(port, family, vrid)).copied()
    }

    pub(crate) fn group_of_address(&self, ip: IpAddr) -> Option<(GroupId, AddressIx)> {
        self.vips.get(&ip).copied()
    }

    /// A group ends the connections to all addresses that it has had. A new file may have given one of them
    /// to another group, whose clients must keep theirs.
    pub(crate) fn spare_served_addresses(&self, host: &Host, actions: &mut [Action]) {
        for action in actions {
            let Action::Kernel(Task::Disconnect { group, addresses }) = action else { continue };
            addresses.retain(|ip| {
                let owner = self.group_of_address(*ip).filter(|(owner, _)| owner != group);
                let owner = owner.and_then(|(owner, _)| host.groups().get(&owner));
                !owner.is_some_and(|owner| owner.has_clients() || owner.is_draining())
            });
        }
    }

    /// The groups that a report of the kernel about `address` may change.
    pub(crate) fn groups_of(&self, host: &Host, address: &KernelAddress) -> GroupRange {
        match self.group_of_address(address.ip) {
            Some((id, _)) if !self.has_no_group(host, address.ip) => id..=id,
            None if !address.ours && !affects_groups(host, address) => NO_GROUP,
            Some(_) | None => EVERY_GROUP,
        }
    }

    /// When the next address must be announced, or the interfaces be looked up.
    pub(crate) fn deadline(&self, host: &Host) -> Option<Instant> {
        let mut announce_at =
            host.groups().values().filter_map(|g| g.addresses.announce_at()).min();
        let AnnounceRate { window_start, sent } = self.announce_rate;
        if sent >= ANNOUNCE_LIMIT {
            announce_at = announce_at.map(|at| at.max(window_start + ANNOUNCE_WINDOW));
        }
        announce_at.into_iter().chain(self.burst.deadline()).min()
    }

    /// A report of the kernel may have changed the interface of a group.
    fn request_lookup(&mut self, host: &mut Host, now: Instant) {
        // The end of a resynchronisation brings one lookup for all its reports.
        if host.links.is_resyncing() || self.burst.admit(now) {
            host.request_refresh();
        }
    }

    /// Remembers the virtual addresses that are present, because the next file may not have them.
    pub(crate) fn prepare_reload(&mut self, host: &Host) {
        let all = host.config().groups.iter().flat_map(|g| &g.addresses).map(|a| a.ip);
        self.orphans.extend(all.filter(|ip| host.links.carrying(*ip).is_some()));
    }

    /// Tells a new gate all addresses.
    pub(crate) fn guard_anew(&mut self, host: &Host, out: &mut Vec<Action>) {
        self.guarded.clear();
        self.guard(host, out);
    }

    pub(crate) fn reconcile(
        &mut self,
        host: &mut Host,
        now: Instant,
        touched: &GroupRange,
        out: &mut Vec<Action>,
    ) {
        let mut allowance = MAX_TASKS.saturating_sub(self.pending_tasks);
        let before = allowance;
        for group in host.groups_mut(if self.has_backlog { &EVERY_GROUP } else { touched }) {
            group.addresses.reconcile(now, group.id, &mut allowance, out);
        }
        self.has_backlog = allowance == 0;
        self.pending_tasks += before - allowance;
    }

    pub(crate) fn announce(
        &mut self,
        host: &mut Host,
        arp: &mut ArpBudget,
        now: Instant,
        touched: &GroupRange,
        out: &mut Vec<Action>,
    ) {
        if now >= self.announce_rate.window_start + ANNOUNCE_WINDOW {
            self.announce_rate = AnnounceRate { window_start: now, sent: 0 };
        }
        let mut allowance = ANNOUNCE_LIMIT - self.announce_rate.sent;
        for group in host.groups_mut(touched) {
            group.addresses.announce(now, &group.config.announce, &mut allowance, arp, out);
        }
        self.announce_rate.sent = ANNOUNCE_LIMIT - allowance;
    }

    /// Takes a new or changed interface. Returns the groups that have changed before any lookup.
    pub(crate) fn link(&mut self, host: &mut Host, now: Instant, link: Link) -> GroupRange {
        // Clients still send to the old hardware address, for example after a change in a bond.
        let has_new_mac = host.links.get(link.index).is_some_and(|known| known.mac != link.mac);
        if has_new_mac {
            let is_there =
                |g: &&mut Group| g.addresses.slots().iter().any(|s| s.spec.index == link.index);
            host.groups_mut(&EVERY_GROUP)
                .filter(is_there)
                .for_each(|group| group.addresses.announce_again(now));
        }

        host.links.link(link);
        self.request_lookup(host, now);
        if has_new_mac { EVERY_GROUP } else { NO_GROUP }
    }

    pub(crate) fn link_gone(
        &mut self,
        host: &mut Host,
        now: Instant,
        index: IfIndex,
        out: &mut Vec<Action>,
    ) {
        for address in host.links.link_gone(index) {
            self.address_lost(host, now, address, out);
        }
        for group in host.groups_mut(&EVERY_GROUP) {
            group.addresses.interface_gone(index);
        }
        self.request_lookup(host, now);
    }

    pub(crate) fn address(
        &mut self,
        host: &mut Host,
        now: Instant,
        address: KernelAddress,
        out: &mut Vec<Action>,
    ) {
        let is_new = !host.links.has(address.index, address.ip) || self.missing.has(address.ip);
        host.links.address(address);
        if host.links.is_loopback(address.index) {
            host.links.update_loopback(now, |ip| self.vips.contains_key(ip));
        }
        let Some(&(id, slot)) = self.vips.get(&address.ip) else {
            self.missing.appear(now, address);
            self.forget_missing(host, now, out);
            if affects_groups(host, &address) {
                self.request_lookup(host, now);
                if is_new && address.ip.is_ipv4() {
                    let groups = host.groups_mut(&EVERY_GROUP);
                    groups.for_each(|group| group.addresses.make_way(address.index));
                }
            }
            self.sweep(host, address, out);
            return;
        };
        host.with_group(id, out, |group, out| {
            let meaning = group.addresses.seen(now, slot, &address);
            group.address_changed(now, address.ip, meaning, out);
        });
        self.sweep(host, address, out);
    }

    pub(crate) fn address_gone(
        &mut self,
        host: &mut Host,
        now: Instant,
        address: KernelAddress,
        out: &mut Vec<Action>,
    ) {
        let is_virtual = |ip| self.vips.contains_key(&ip) || self.orphans.contains(&ip);
        let is_needed = !is_virtual(address.ip) && affects_groups(host, &address);
        if is_needed && self.missing.hold_back(host, now, address, is_virtual) {
            let until = self.missing.deadline().unwrap_or(now);
            host.each_group(out, |group, out| group.excuse_checks(now, now..until, out));
        } else {
            self.forget_address(host, now, address, out);
        }
    }

    /// Stops waiting for own addresses whose time is over.
    pub(crate) fn forget_missing(&mut self, host: &mut Host, now: Instant, out: &mut Vec<Action>) {
        for address in self.missing.take_overdue(now) {
            self.forget_address(host, now, address, out);
        }
    }

    fn forget_address(
        &mut self,
        host: &mut Host,
        now: Instant,
        address: KernelAddress,
        out: &mut Vec<Action>,
    ) {
        host.links.address_gone(address);
        if address.ip == host.config().nodes[host.me().index()].address {
            host.links.last_home = Some(address.index);
        }
        if host.links.has(address.index, address.ip) {
            // The interface still has it with another prefix length.
            return;
        }
        if host.links.is_loopback(address.index) {
            host.links.update_loopback(now, |ip| self.vips.contains_key(ip));
        }
        if host.links.carrying(address.ip).is_none() {
            // If it comes back, another program has added it.
            self.orphans.remove(&address.ip);
        }
        if self.guarded.contains_key(&address.ip) && self.has_no_group(host, address.ip) {
            // Other programs may now use the address on this host, so the gate must let it pass.
            host.links.schedule_lookup(now);
        }
        self.address_lost(host, now, address, out);
    }

    /// Whether no group of the configuration has the address any more.
    fn has_no_group(&self, host: &Host, ip: IpAddr) -> bool {
        self.vips.get(&ip).is_none_or(|(id, slot)| {
            let slot = |g: &Group| g.addresses.slots().get(slot.index()).map(|s| s.retired);
            host.groups().get(id).is_none_or(|g| g.is_retired() || slot(g).unwrap_or(true))
        })
    }

    fn address_lost(
        &mut self,
        host: &mut Host,
        now: Instant,
        address: KernelAddress,
        out: &mut Vec<Action>,
    ) {
        let Some(&(id, slot)) = self.vips.get(&address.ip) else {
            if affects_groups(host, &address) {
                self.request_lookup(host, now);
            }
            return;
        };
        for (id, slot) in owners(host, id, slot, address.ip) {
            host.with_group(id, out, |group, out| {
                let limit = group.config.restore_limit;
                let meaning = group.addresses.gone(now, slot, &address, limit);
                group.address_changed(now, address.ip, meaning, out);
                group.settle(now, out);
            });
        }
    }

    pub(crate) fn resync_end(&mut self, host: &mut Host, now: Instant, out: &mut Vec<Action>) {
        let gone = host.links.resync_end();
        for index in gone.links {
            self.link_gone(host, now, index, out);
        }
        for address in gone.addresses {
            self.address_gone(host, now, address, out);
        }
        let links = &host.links;
        self.orphans.retain(|ip| links.carrying(*ip).is_some());
        self.refresh(host, now, out);
        let all: Vec<_> = host.links.addresses().copied().collect();
        for address in all {
            self.sweep(host, address, out);
        }
    }

    /// Removes a virtual address from an interface where it does not belong, or after it left the
    /// configuration. While the interface of a group is not known, its addresses belong nowhere,
    /// unless this host holds them. An address on the loopback interface belongs to the operator.
    fn sweep(&mut self, host: &Host, address: KernelAddress, out: &mut Vec<Action>) {
        if host.links.is_resyncing() || host.links.is_loopback(address.index) {
            return;
        }
        let (group, slot) = match self.vips.get(&address.ip) {
            Some(&(id, slot)) => {
                let addresses = host.groups().get(&id).map(|g| &g.addresses);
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

    /// Takes the result of a request. Returns whether it was about sockets that are still needed.
    pub(crate) fn done(
        &mut self,
        host: &mut Host,
        now: Instant,
        task: Task,
        result: Result<(), Failure>,
        out: &mut Vec<Action>,
    ) -> bool {
        let (id, slot, op, spec) = match task {
            Task::OpenPort(spec) => {
                let is_needed = host.links.opened(now, &spec, result);
                if is_needed {
                    host.request_refresh();
                }
                return is_needed;
            }
            Task::SetLifetimes(_) => {
                self.lifetimes.done();
                return false;
            }
            Task::ClosePort(_) | Task::Disconnect { .. } => return false,
            Task::AddAddress { group, slot, spec } => (group, slot, Op::Add, spec),
            Task::DelAddress { group, slot, spec } => (group, slot, Op::Del, spec),
        };
        self.pending_tasks = self.pending_tasks.saturating_sub(1);
        host.with_group(id, out, |group, out| {
            group.address_done(now, slot, op, &spec, result, out);
            group.settle(now, out);
        });
        false
    }

    /// Looks up the interface, source and addresses of every group, and plans the sockets.
    fn refresh(&mut self, host: &mut Host, now: Instant, out: &mut Vec<Action>) {
        let found: Vec<_> =
            host.groups().iter().map(|(id, g)| (*id, host.interface(g).cloned())).collect();
        let wanted = self.wanted_ports(host, &found);
        let (close, open) = host.links.plan_ports(now, wanted);
        out.extend(close.into_iter().map(|i| Action::Kernel(Task::ClosePort(i))));
        out.extend(open.into_iter().map(|spec| Action::Kernel(Task::OpenPort(spec))));
        self.routers.clear();
        // On old kernels, an address that vipd has added cannot be told by its mark.
        let configured = host.groups().values().flat_map(|group| &group.config.addresses);
        let configured: BTreeSet<_> = configured.map(|address| address.ip).collect();
        let is_virtual = |ip| {
            configured.contains(&ip) || self.vips.contains_key(&ip) || self.orphans.contains(&ip)
        };
        let plans = interfaces::plan(host, is_virtual);
        for ((id, link), (_, mut plan)) in found.into_iter().zip(plans) {
            let port = link.and_then(|l| self.readiness(host, id, &l));
            let lack = plan.faults.pop_first();
            let addresses = resolve(host, id, plan, is_virtual);
            let (Some(group), mut out) = host.group_and_out(id, out) else { continue };
            if let Ok(port) = port
                && !group.is_retired()
            {
                for family in group.config.families() {
                    self.routers.insert((port, family, group.config.vrid), id);
                }
            }
            let found = group.addresses.configure(addresses, |s| out.links.has(s.index, s.ip));
            let links = out.links;
            let fault =
                |g: &Group| g.lifecycle.not_ready().filter(|why| links.is_link_fault(why)).cloned();
            let before = fault(group);
            group.set_port(now, port, lack, found, &mut out);
            if fault(group) != before {
                host.interfaces.mark_news();
            }
        }
        host.remove_retired_groups(out);
        self.index_addresses(host);
        host.links.update_loopback(now, |ip| self.vips.contains_key(ip));
        self.lifetimes.plan(host, |ip| self.vips.contains_key(&ip));
        self.guard(host, out);
    }

    fn wanted_ports(
        &self,
        host: &Host,
        found: &[(GroupId, Result<Link, NotReady>)],
    ) -> BTreeMap<IfIndex, PortSpec> {
        let mut wanted: BTreeMap<IfIndex, PortSpec> = BTreeMap::new();
        for (id, link) in found {
            let (Ok(link), Some(group)) = (link, host.groups().get(id)) else { continue };
            if group.config.is_routed() {
                continue;
            }
            if !link.up {
                if let Some(spec) = host.links.port(link.index) {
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
                match self.source(host, link.index, group, family) {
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

    fn source(&self, host: &Host, index: IfIndex, group: &Group, family: Family) -> Option<IpAddr> {
        let sender = (&host.config().nodes[host.me().index()], &group.config);
        host.links.advert_source(index, sender, family, |ip| self.is_virtual(host, ip))
    }

    fn is_virtual(&self, host: &Host, ip: IpAddr) -> bool {
        self.vips.contains_key(&ip)
            || host.groups().values().any(|g| g.config.addresses.iter().any(|a| a.ip == ip))
    }

    /// The interface on which a group's adverts can be sent and received, or why there is none.
    fn readiness(&self, host: &Host, id: GroupId, link: &Link) -> Result<IfIndex, NotReady> {
        let name = link.name.to_string();
        if !link.up {
            return Err(NotReady::NoCarrier(name));
        }
        let Some(group) = host.groups().get(&id) else { return Ok(link.index) };
        for family in group.config.families() {
            let usable = host.links.port(link.index);
            if usable.is_some_and(|p| p.source(family).is_some()) {
                continue;
            }
            let source = |family| self.source(host, link.index, group, family);
            // The lease elects the holder, so it can serve IPv4 while IPv6 is disabled, for example.
            let is_optional =
                group.is_leased() && group.config.families().any(|f| source(f).is_some());
            return Err(match source(family) {
                None if is_optional => continue,
                None => NotReady::NoSource(name, family),
                Some(_) => host.links.port_trouble(link.index, &name),
            });
        }
        Ok(link.index)
    }

    fn index_addresses(&mut self, host: &Host) {
        self.vips.clear();
        for (id, group) in host.groups() {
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

    /// Reads interfaces and addresses again if they may have changed, or if votes allow further
    /// addresses. Returns whether it did.
    pub(crate) fn refresh_if_outdated(
        &mut self,
        host: &mut Host,
        now: Instant,
        out: &mut Vec<Action>,
    ) -> bool {
        if host.lease_mut().is_some_and(Lease::take_addresses_added) | self.burst.take_due(now) {
            host.request_refresh();
        }
        let is_due = !host.links.is_resyncing() && host.take_refresh_request();
        if is_due {
            self.refresh(host, now, out);
        }
        is_due
    }

    /// Tells the gate which address belongs to which group, if that changed. An address is listed
    /// before it is added, and until it is removed.
    fn guard(&mut self, host: &Host, out: &mut Vec<Action>) {
        let mut guarded: BTreeMap<IpAddr, GroupId> = BTreeMap::new();
        for (id, group) in host.groups() {
            for slot in group.addresses.slots() {
                let leaves = slot.retired || group.is_retired();
                if !leaves || slot.have || slot.pending.is_some() {
                    let taken = leaves && guarded.contains_key(&slot.spec.ip);
                    if !taken {
                        // The group has no votes for an address that the file no longer gives it. A
                        // removed group shares its gate with a new group of the same name.
                        let closed = leaves && group.is_leased();
                        guarded.insert(slot.spec.ip, if closed { GroupId::NONE } else { *id });
                    }
                }
            }
        }
        // Addresses that a group should have, but that it has no votes for yet.
        let wanted = host.groups().values().filter(|group| !group.is_retired());
        for address in wanted.flat_map(|group| &group.config.addresses) {
            guarded.entry(address.ip).or_insert(GroupId::NONE);
        }
        guarded.extend(virtual_macs(host));
        // Addresses that an earlier run left behind, and that the file no longer has.
        let left = host.links.addresses().filter(|a| !host.links.is_loopback(a.index));
        for ip in left.map(|a| a.ip).filter(|ip| self.orphans.contains(ip)) {
            guarded.entry(ip).or_insert(GroupId::NONE);
        }
        if guarded != self.guarded {
            self.guarded.clone_from(&guarded);
            out.push(Action::GuardAddresses(guarded));
        }
    }
}

/// The group of an address. While the address moves to another group, both.
fn owners(host: &Host, id: GroupId, slot: AddressIx, ip: IpAddr) -> Vec<(GroupId, AddressIx)> {
    let mut all = vec![(id, slot)];
    let leaves = |g: &Group| {
        g.is_retired() || g.addresses.slots().get(slot.index()).is_none_or(|s| s.retired)
    };
    if host.groups().get(&id).is_some_and(leaves) {
        let others = host.groups().iter().filter(|(other, _)| **other != id);
        all.extend(others.filter_map(|(other, group)| {
            let slots = group.addresses.slots();
            let place = slots.iter().position(|s| s.spec.ip == ip && !s.retired)?;
            Some((*other, AddressIx::from_index(place)))
        }));
    }
    all
}

/// Whether an address of the host may decide the interface of a group's address or route, or
/// adverts could be sent from it: this node's own address on any interface, or an address on an
/// interface with sockets of vipd. All others are ignored.
fn affects_groups(host: &Host, address: &KernelAddress) -> bool {
    let own = host.config().nodes[host.me().index()].address_of(Family::of(address.ip));
    let may_be_a_source = own == Some(address.ip) || host.links.has_port(address.index);
    !address.ours && (may_be_a_source || host.interfaces.depends_on(address))
}

/// Virtual addresses on the loopback interface, if this host does not hold their group.
pub(crate) fn loopback_conditions(host: &Host, group: &Group) -> Vec<Condition> {
    let addresses = group.config.addresses.iter().filter(|_| !group.is_active());
    let found = addresses.filter_map(|a| Some((a.ip, host.links.on_loopback(a.ip)?)));
    found.map(|(ip, since)| Condition::new(since, message::Address::OnLoopback(ip))).collect()
}

/// The addresses that a group may have, each with its interface and whether it is advertised.
fn resolve(
    host: &Host,
    id: GroupId,
    plan: Plan,
    is_virtual: impl Fn(IpAddr) -> bool,
) -> Vec<(AddressSpec, bool)> {
    let Some(group) = host.groups().get(&id) else { return Vec::new() };
    let all = plan.addresses.into_iter().zip(group.config.addresses.iter().map(|a| a.advertise));
    let mut all: Vec<_> = all.filter(|(spec, _)| may_serve_address(host, id, spec.ip)).collect();
    // If the group's interface has no own addresses, it is being restarted, and will get the same
    // ones again. Any other interface goes on serving without them.
    let is_own = |a: &KernelAddress| a.ip.is_ipv4() && !a.ours && !is_virtual(a.ip);
    let bare = host.interface(group).ok().filter(|link| !host.links.on(link.index).any(is_own));
    if let Some(bare) = bare.map(|link| link.index) {
        let slots = group.addresses.slots().iter().map(|slot| &slot.spec);
        let shared = slots.filter(|spec| spec.shares_subnet && spec.index == bare);
        let shared: BTreeSet<_> = shared.map(|spec| spec.ip).collect();
        for (spec, _) in all.iter_mut().filter(|(spec, _)| spec.index == bare) {
            spec.shares_subnet |= shared.contains(&spec.ip);
        }
    }
    all
}

/// The gate's entries for the virtual MAC addresses, each with the group that may use it.
fn virtual_macs(host: &Host) -> Vec<(IpAddr, GroupId)> {
    let mut entries = Vec::new();
    // Votes go by the file, in which an interface has the same name for all nodes.
    for (id, in_file) in host.order().iter().zip(&host.config().groups) {
        for mac in in_file.virtual_macs() {
            let link = host.groups().get(id).and_then(|group| host.interface(group).ok());
            let Some(link) = link.filter(|link| link.is_ethernet()) else { continue };
            let owner = if may_serve_address(host, *id, mac.entry()) { *id } else { GroupId::NONE };
            entries.push((mac.on(link.index).entry(), owner));
        }
    }
    entries
}

/// Whether votes allow a group to have an address. An address of a group that is not held needs
/// no votes.
fn may_serve_address(host: &Host, id: GroupId, ip: IpAddr) -> bool {
    let lease = host.lease().zip(host.place(id));
    lease.is_none_or(|(lease, place)| lease.covers(place, ip))
}
