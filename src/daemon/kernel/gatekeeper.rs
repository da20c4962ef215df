//! Connects the groups of the configuration with the slots of the kernel's gate.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use vipd_data::event::KernelAddress;
use vipd_data::event::drain::DrainGate;
use vipd_data::status::GateStatus;
use vipd_data::votes::stored::OpenGate;
use vipd_formats::config::{Config, Group, VirtualMac};
use vipd_formats::types::{GateId, GroupId, IfIndex, Instant};
use vipd_linux::gate::{
    self, Cover, Coverage, Deny, Drains, Gate, GateError, Mode, Resumed, Slots,
};
use vipd_linux::net::netlink::{Change, Requests};
use vipd_linux::net::worker::Gatekeeper;
use vipd_linux::state::vote_store::key_of;
use vipd_linux::system::clock;

use super::receiving::Receiving;
use crate::setup::uses::Uses;

/// How long the kernel may take to list its addresses.
const LIMIT: Duration = Duration::from_secs(2);
/// The loopback interface. vipd does not touch its addresses.
pub(crate) const LOOPBACK: IfIndex = IfIndex(1);

/// The slot of an address that must not be served. There is no such slot, so it never opens.
const CLOSED: u16 = u16::MAX;
/// The most slots of a group: it has one for each list of addresses that it had lately.
const LISTS: u128 = 8;

/// The gate, and what an earlier run left open.
pub(crate) struct OpenedGate {
    /// For the worker.
    pub(crate) keeper: KernelGate,
    /// For the core thread.
    pub(crate) deadlines: Deadlines,
    /// Identifies the gate.
    pub(crate) id: GateId,
    /// The groups that are still open: with which addresses, and until when.
    pub(crate) open: BTreeMap<String, OpenGate>,
}

/// The owner numbers of a group's slots.
fn owners(group: &str) -> impl Iterator<Item = u128> + use<> {
    let key = key_of(group) & !(LISTS - 1);
    (0..LISTS).map(move |list| key | list)
}

/// Opens the gate for a run that began without one. It is closed for every address.
pub(crate) fn open_closed(dir: &Path) -> Result<OpenedGate, GateError> {
    let opened = open(dir, &[])?;
    opened.deadlines.slots.shut_all();
    Ok(opened)
}

/// Opens the gate of this node. Addresses that are not in these groups are closed when this
/// returns.
pub(crate) fn open(dir: &Path, groups: &[Group]) -> Result<OpenedGate, GateError> {
    let (mut gate, slots, Resumed { id, open, addresses }) = Gate::open(dir, None)?;
    let mut left = BTreeMap::new();
    let mut found = BTreeMap::new();
    let mut kept = BTreeMap::new();
    for group in groups {
        let own = |(owner, ..): &&(u128, u16, Instant)| owners(&group.name).any(|is| is == *owner);
        // The current slot is the one with the latest deadline.
        let last = open.iter().filter(own).max_by_key(|(.., until)| *until);
        let Some((_, slot, until)) = last.copied() else { continue };
        let all = group.addresses.iter().map(|a| a.ip);
        let all = all.filter(|ip| addresses.get(&ip.to_canonical()) == Some(&slot));
        let (mut gated, mut granted): (BTreeSet<_>, BTreeSet<_>) = all.map(|ip| (ip, ip)).unzip();
        for mac in group.virtual_macs() {
            let is_same =
                |ip: IpAddr| VirtualMac::of_entry(ip).is_some_and(|m| m.mac() == mac.mac());
            if let Some((ip, _)) = addresses.iter().find(|(ip, of)| **of == slot && is_same(**ip)) {
                gated.insert(*ip);
                granted.insert(mac.entry());
            }
        }
        kept.extend(gated.iter().map(|ip| (ip.to_canonical(), slot)));
        left.insert(group.name.clone(), GroupSlots { slot, former: Vec::new(), addresses: gated });
        let until = clock::gate_open_until(until);
        found.insert(group.name.clone(), OpenGate { addresses: granted, until });
    }
    let slot_now = |ip: &IpAddr| (*ip, kept.get(ip).copied().unwrap_or(CLOSED));
    let guarded = addresses.keys().map(slot_now).collect();
    gate.set_addresses(&guarded)?;
    let receiving = Receiving::new(slots.clone(), &guarded);
    let deadlines = Deadlines { slots, drains: gate.drains(), groups: BTreeMap::new(), left };
    // Each network namespace has its own packet filters. There, each directory has its own rule.
    let deny = filter(dir).ok();
    let keeper = KernelGate {
        gate,
        deny,
        receiving,
        covered: BTreeSet::new(),
        // The rule of the earlier run protects them, until this run has its own list.
        addresses: Arc::new(addresses.into_keys().collect()),
        uses: Uses::default(),
        plain: BTreeSet::new(),
        wanted: Rule::default(),
        denied: None,
        verified: None,
    };
    Ok(OpenedGate { keeper, deadlines, id, open: found })
}

/// Why there is no gate, in words.
pub(crate) fn missing(error: &GateError) -> Box<str> {
    format!("the kernel's gate: {error}").into()
}

/// The packet filter rule of the gate in `dir`.
pub(crate) fn filter(dir: &Path) -> Result<Deny, GateError> {
    Deny::open(&table_name(dir))
}

/// The name of the nftables tables of the vipd whose gate is in `dir`.
pub(crate) fn table_name(dir: &Path) -> String {
    format!("vipd-{:08x}", key_of(&dir.to_string_lossy()) >> 96)
}

/// The deadlines of the groups, for the core thread. Setting one is a single write to memory.
#[derive(Debug)]
pub(crate) struct Deadlines {
    slots: Slots,
    drains: Drains,
    groups: BTreeMap<GroupId, GroupSlots>,
    /// What an earlier run left open, by group name.
    left: BTreeMap<String, GroupSlots>,
}

/// The slots of a group.
#[derive(Clone, Debug)]
struct GroupSlots {
    slot: u16,
    /// Slots from before its addresses changed, which may still be open.
    former: Vec<u16>,
    addresses: BTreeSet<IpAddr>,
}

impl Deadlines {
    /// Gives each group its slot; returns the slot of each address. A slot of another group becomes
    /// free after its deadline.
    ///
    /// The kernel learns only later which address has which slot. So if an open group loses an
    /// address, the group gets another slot: the lost address is closed by the deadline of the old
    /// slot at the latest, even if the kernel has not heard of the change by then.
    pub(crate) fn assign<'n>(
        &mut self,
        addresses: &BTreeMap<IpAddr, GroupId>,
        name: impl Fn(GroupId) -> Option<&'n str>,
    ) -> BTreeMap<IpAddr, u16> {
        let now = clock::boot();
        let mut groups: BTreeMap<GroupId, BTreeSet<IpAddr>> = BTreeMap::new();
        for (ip, id) in addresses {
            groups.entry(*id).or_default().insert(*ip);
        }
        let mut before = std::mem::take(&mut self.groups);
        let used = before.values().chain(self.left.values());
        let used = used
            .flat_map(|slots_of_group| slots_of_group.former.iter().chain([&slots_of_group.slot]));
        let used = used.filter_map(|slot| self.slots.owner(*slot)).collect();
        self.slots.retain(&used, now);
        for (id, addresses) in groups {
            let Some(name) = name(id) else { continue };
            let was = before.remove(&id).or_else(|| self.left.remove(name));
            if let Some(slots_of_group) = self.assign_slots(name, was, addresses, now) {
                let mac = slots_of_group.addresses.iter().find_map(|ip| VirtualMac::of_entry(*ip));
                self.slots.set_virtual_mac(slots_of_group.slot, mac);
                self.groups.insert(id, slots_of_group);
            }
        }
        let slot = |id: GroupId| self.groups.get(&id).map(|slots_of_group| slots_of_group.slot);
        // An address without a slot would not be gated: give it one that never opens.
        addresses.iter().map(|(ip, id)| (*ip, slot(*id).unwrap_or(CLOSED))).collect()
    }

    /// The slots of a group that has these addresses from now on.
    fn assign_slots(
        &self,
        name: &str,
        was: Option<GroupSlots>,
        addresses: BTreeSet<IpAddr>,
        now: Instant,
    ) -> Option<GroupSlots> {
        let Some(mut was) = was else {
            let slot = owners(name).find_map(|owner| self.slots.claim(owner, now))?;
            return Some(GroupSlots { slot, former: Vec::new(), addresses });
        };
        was.former.retain(|slot| self.slots.deadline(*slot) > now);
        let until = self.slots.deadline(was.slot);
        if until <= now || was.addresses.is_subset(&addresses) {
            return Some(GroupSlots { addresses, ..was });
        }
        let taken = |owner: &u128| {
            let mut all = was.former.iter().chain([&was.slot]);
            all.any(|slot| self.slots.owner(*slot) == Some(*owner))
        };
        let free = owners(name).filter(|o| !taken(o)).find_map(|o| self.slots.claim(o, now));
        let Some(slot) = free else {
            was.former.iter().chain([&was.slot]).for_each(|slot| self.slots.shut(*slot));
            return None;
        };
        self.slots.open_until(slot, until);
        self.slots.set_has_drain(slot, self.slots.has_drain(was.slot));
        was.former.push(was.slot);
        Some(GroupSlots { slot, former: was.former, addresses })
    }

    /// Begins, renews or ends the drain of a group.
    pub(crate) fn set_drain(&self, group: GroupId, drain: &DrainGate) -> io::Result<()> {
        if let Some(GroupSlots { slot, .. }) = self.groups.get(&group) {
            self.slots.set_has_drain(*slot, matches!(drain, DrainGate::Open { .. }));
        }
        match drain {
            DrainGate::Open { id, until, addresses } => {
                let deadline = clock::gate_deadline(*until);
                addresses
                    .iter()
                    .try_for_each(|address| self.drains.open_until(address, *id, deadline))
            }
            DrainGate::Close { addresses, .. } => {
                addresses.iter().try_for_each(|ip| self.drains.shut(*ip))
            }
        }
    }

    /// Opens the gate of a group until a deadline, or closes it.
    pub(crate) fn set(&self, group: GroupId, until: Option<Instant>) {
        let Some(slots_of_group) = self.groups.get(&group) else { return };
        match until {
            Some(until) => self.slots.open_until(slots_of_group.slot, clock::gate_deadline(until)),
            None => slots_of_group
                .former
                .iter()
                .chain([&slots_of_group.slot])
                .for_each(|slot| self.slots.shut(*slot)),
        }
    }
}

/// The gate, for the worker.
#[derive(Debug)]
pub(crate) struct KernelGate {
    gate: Gate,
    /// Drops packets that did not pass a gate; `None` on a kernel without nftables.
    deny: Option<Deny>,
    receiving: Receiving,
    /// The interfaces that had the gate at the last check.
    covered: BTreeSet<IfIndex>,
    /// Shared with the rules below, so that a check neither copies nor compares them.
    addresses: Arc<BTreeSet<IpAddr>>,
    uses: Uses,
    /// The addresses of groups without a lease, which are also served without the gate.
    plain: BTreeSet<IpAddr>,
    /// What the packet filter should do, and what it was last told.
    wanted: Rule,
    denied: Option<Rule>,
    /// The result of the last check, if it passed.
    verified: Option<GateStatus>,
}

/// What the packet filter drops.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Rule {
    /// Packets for these addresses, if they did not pass a gate.
    addresses: Arc<BTreeSet<IpAddr>>,
    /// Packets from them on these interfaces, which have no gate.
    closed: BTreeSet<IfIndex>,
}

/// Whether this process cannot open the few files at once that a check of the gate needs.
fn lacks_descriptors() -> bool {
    let files = ["/dev/null"; 3].map(File::open);
    let mut errors = files.iter().filter_map(|file| file.as_ref().err()?.raw_os_error());
    errors.any(|errno| matches!(errno, libc::EMFILE | libc::ENFILE))
}

impl KernelGate {
    /// Puts the gate on every interface. Returns its state, and the interfaces where that failed,
    /// each with a sentence.
    fn attach(&mut self) -> io::Result<(GateStatus, BTreeMap<IfIndex, String>)> {
        let links = gate::list_links()?;
        let (mut mode, mut interfaces, mut failed) = ("none", 0, BTreeMap::new());
        let coverage = self.gate.cover(&links);
        self.log_repairs(&coverage);
        for (index, cover) in coverage.links {
            match cover {
                Cover::Covered(how) => {
                    mode = if how == Mode::Tcx { "tcx" } else { "clsact" };
                    interfaces += 1;
                }
                Cover::Failed(why) => {
                    let name = links.iter().find(|l| l.index == index).map_or("", |l| &l.name);
                    failed.insert(index, format!("the kernel's gate is not on {name}: {why}"));
                }
            }
        }
        if !failed.is_empty() {
            // An interface that has just disappeared needs no gate.
            let left: BTreeSet<_> = gate::list_links()?.iter().map(|link| link.index).collect();
            failed.retain(|index, _| left.contains(index));
        }
        let [dropped_in, dropped_out] = self.gate.drops().unwrap_or_default();
        Ok((GateStatus { mode: mode.to_owned(), interfaces, dropped_in, dropped_out }, failed))
    }

    /// Names the interfaces that had the gate, and have needed it again.
    fn log_repairs(&mut self, coverage: &Coverage) {
        for index in coverage.changed.intersection(&self.covered) {
            let Ok(name) = nix::net::if_::if_indextoname(index.0) else { continue };
            tracing::warn!(
                "the kernel's gate on {} was removed or displaced, and vipd has put it back. \
                 Clients may have got no answer meanwhile. If this happens again, look for a \
                 program that manages tc filters or BPF programs, such as a CNI plugin",
                name.to_string_lossy()
            );
        }
        self.covered = coverage.covered();
    }

    /// Checks the gate, and decides what the packet filter has to drop. The inner error names an
    /// interface that lacks the gate and cannot be closed instead.
    fn inspect(&mut self) -> io::Result<Result<GateStatus, String>> {
        let (status, mut failed) = self.attach()?;
        let needed = if failed.is_empty() { BTreeSet::new() } else { self.uses.interfaces()? };
        let closed = failed.keys().copied().collect();
        let is_fatal = |index: &IfIndex, _: &mut _| self.deny.is_none() || needed.contains(index);
        let fatal: Vec<_> = failed.extract_if(.., is_fatal).collect();
        for (_, why) in failed.iter().filter(|(index, _)| !self.wanted.closed.contains(index)) {
            tracing::warn!("clients cannot reach the addresses by one interface, because {why}");
        }
        self.wanted = Rule { addresses: Arc::clone(&self.addresses), closed };
        let Some((_, why)) = fatal.into_iter().next() else { return Ok(Ok(status)) };
        Arc::make_mut(&mut self.wanted.addresses).retain(|ip| !self.plain.contains(ip));
        Ok(Err(why))
    }

    /// Updates the packet filter, and checks that no other vipd drops packets for these addresses.
    fn deny(&mut self) -> Result<(), String> {
        let Some(deny) = &mut self.deny else { return Ok(()) };
        let fail = |e| format!("the kernel's packet filter: {e}");
        let Rule { addresses, closed } = &self.wanted;
        let is_set = self.denied.take().is_some_and(|old| {
            old.closed == *closed
                && deny.is_intact().unwrap_or(false)
                && (old.addresses == *addresses || deny.change(&old.addresses, addresses).is_ok())
        });
        if !is_set {
            deny.set_and_close(addresses, closed).map_err(fail)?;
        }
        self.denied = Some(self.wanted.clone());
        let others = match deny.others(&self.addresses) {
            Err(e) if e.is_busy() => return Ok(()),
            others => others.map_err(fail)?,
        };
        match others.first_key_value() {
            None => Ok(()),
            Some((ip, table)) => Err(format!(
                "another vipd on this host, or what it left, drops the packets for {ip} (nftables \
                 table {table}), so clients get no answer from here: stop every vipd on this host, \
                 run `vipd --cleanup` as root, and start the right one"
            )),
        }
    }

    /// An address of the gate that is still on this host; any address if the kernel does not
    /// answer.
    fn left(&self) -> Option<IpAddr> {
        let present = Requests::open().and_then(|mut kernel| kernel.list(LIMIT));
        let Ok(present) = present else { return self.addresses.first().copied() };
        // Include the loopback interface: the host answers ARP for its addresses as well.
        let here = |a: &&KernelAddress| self.addresses.contains(&a.ip);
        present.iter().find(here).map(|a| a.ip)
    }
}

impl Gatekeeper for KernelGate {
    fn guard(&mut self, addresses: &BTreeMap<IpAddr, u16>) -> Result<(), String> {
        self.gate.set_addresses(addresses).map_err(|e| format!("the kernel's gate: {e}"))?;
        self.addresses = Arc::new(addresses.keys().copied().collect());
        self.receiving.set_addresses(addresses);
        Ok(())
    }

    fn prepare(&mut self, changes: &[Change<'_>]) {
        self.receiving.update(changes);
    }

    fn configure(&mut self, config: &Config, me: usize) {
        self.uses = Uses::of(config, me);
        let plain = config.groups.iter().filter(|group| !group.safety.is_leased());
        self.plain = plain.flat_map(|group| &group.addresses).map(|a| a.ip).collect();
    }

    fn cover(&mut self) -> Result<GateStatus, String> {
        self.receiving.update(&[]);
        // A check that cannot run is no failure. Should an interface lose the gate meanwhile, the
        // packet filter drops its packets; the socket for that is already open.
        let before = self.verified.take().filter(|_| self.deny.is_some());
        let found = if before.is_some() && lacks_descriptors() {
            Err(io::ErrorKind::ResourceBusy.into())
        } else {
            self.gate.ensure_pinned().map_err(|e| format!("the kernel's gate: {e}"))?;
            self.inspect()
        };
        let status = match (found, before) {
            (Ok(status), _) => status,
            (Err(e), Some(before)) if e.kind() == io::ErrorKind::ResourceBusy => {
                self.wanted.addresses.clone_from(&self.addresses);
                Ok(before)
            }
            (Err(e), _) => return Err(format!("cannot list the interfaces: {e}")),
        };
        let denied = self.deny();
        let status = status?;
        denied.map(|()| self.verified.insert(status).clone())
    }

    fn confirm(&mut self) -> Option<GateStatus> {
        self.receiving.update(&[]);
        let before = self.verified.clone()?;
        let coverage = self.gate.verify();
        self.log_repairs(&coverage);
        if !coverage.is_complete() || !coverage.changed.is_empty() {
            return None;
        }
        self.deny().ok()?;
        let [dropped_in, dropped_out] = self.gate.drops().ok()?;
        Some(self.verified.insert(GateStatus { dropped_in, dropped_out, ..before }).clone())
    }

    fn remove(self: Box<Self>) {
        if let Some(ip) = self.left() {
            tracing::warn!(
                "{ip} is still on this host, so the kernel's gate stays and drops its packets. \
                 Run `vipd --cleanup` to remove both"
            );
            return;
        }
        let Self { gate, deny, mut receiving, .. } = *self;
        receiving.set_addresses(&BTreeMap::new());
        receiving.update(&[]);
        let removed = gate.dismantle().and_then(|()| deny.map_or(Ok(()), |mut deny| deny.remove()));
        if let Err(error) = removed {
            tracing::warn!(
                "the kernel's gate is not removed completely: {error}. It may still drop packets \
                 of the virtual addresses. Run `vipd --cleanup`"
            );
        }
    }
}
