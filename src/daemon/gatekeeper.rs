//! Connects the groups of the configuration with the slots of the kernel's gate.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use crate::config::Group;
use crate::core::event::KernelAddress;
use crate::core::lease::OpenGate;
use crate::core::status::GateStatus;
use crate::gate::{self, Cover, Deny, Gate, GateError, Mode, Resumed, Slots};
use crate::io::clock;
use crate::io::netlink::Requests;
use crate::io::vote_store::name_hash;
use crate::io::worker::Gatekeeper;
use crate::types::{GateId, GroupId, IfIndex, Instant};

/// How long the kernel may take to list its addresses.
const LIMIT: Duration = Duration::from_secs(2);
/// The loopback interface. vipd does not touch its addresses.
pub(super) const LOOPBACK: IfIndex = IfIndex(1);

/// The slot of an address that must not be served. There is no such slot, so it never opens.
const CLOSED: u16 = u16::MAX;
/// The most slots of a group: it has one for each list of addresses that it had lately.
const LISTS: u128 = 8;

/// The gate, and what an earlier run left open.
pub(super) struct OpenedGate {
    /// For the worker.
    pub(super) keeper: KernelGate,
    /// For the core thread.
    pub(super) deadlines: Deadlines,
    /// Identifies the gate.
    pub(super) id: GateId,
    /// The groups that are still open: with which addresses, and until when.
    pub(super) open: BTreeMap<String, OpenGate>,
}

/// The owner numbers of a group's slots.
fn owners(group: &str) -> impl Iterator<Item = u128> + use<> {
    let key = name_hash(group) & !(LISTS - 1);
    (0..LISTS).map(move |list| key | list)
}

/// Opens the gate for a run that began without one. It is closed for every address.
pub(super) fn open_closed(dir: &Path) -> Result<OpenedGate, GateError> {
    let opened = open(dir, &[])?;
    opened.deadlines.slots.shut_all();
    Ok(opened)
}

/// Opens the gate of this node. Addresses that are not in these groups are closed when this
/// returns.
pub(super) fn open(dir: &Path, groups: &[Group]) -> Result<OpenedGate, GateError> {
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
        let all: BTreeSet<_> = all.collect();
        kept.extend(all.iter().map(|ip| (ip.to_canonical(), slot)));
        left.insert(
            group.name.clone(),
            GroupSlots { slot, former: Vec::new(), addresses: all.clone() },
        );
        let until = clock::gate_open_until(until);
        found.insert(group.name.clone(), OpenGate { addresses: all, until });
    }
    let shut = |ip: &IpAddr| kept.get(ip).copied().unwrap_or(CLOSED);
    gate.set_addresses(&addresses.keys().map(|ip| (*ip, shut(ip))).collect())?;
    let deadlines = Deadlines { slots, groups: BTreeMap::new(), left };
    // Each network namespace has its own packet filters. There, each directory has its own rule.
    let deny = filter(dir).ok();
    let keeper =
        KernelGate { gate, deny, addresses: BTreeSet::new(), denied: None, verified: None };
    Ok(OpenedGate { keeper, deadlines, id, open: found })
}

/// Why there is no gate, in words.
pub(super) fn missing(error: &GateError) -> Box<str> {
    format!("the kernel's gate: {error}").into()
}

/// The packet filter rule of the gate in `dir`.
pub(super) fn filter(dir: &Path) -> Result<Deny, GateError> {
    Deny::open(&format!("vipd-{:08x}", name_hash(&dir.to_string_lossy()) >> 96))
}

/// The deadlines of the groups, for the core thread. Setting one is a single write to memory.
#[derive(Debug)]
pub(super) struct Deadlines {
    slots: Slots,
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
    pub(super) fn assign<'n>(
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
        was.former.push(was.slot);
        Some(GroupSlots { slot, former: was.former, addresses })
    }

    /// Opens the gate of a group until a deadline, or closes it.
    pub(super) fn set(&self, group: GroupId, until: Option<Instant>) {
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
pub(super) struct KernelGate {
    gate: Gate,
    /// Drops packets that did not pass a gate; `None` on a kernel without nftables.
    deny: Option<Deny>,
    addresses: BTreeSet<IpAddr>,
    /// The addresses that the packet filter knows.
    denied: Option<BTreeSet<IpAddr>>,
    /// The result of the last check, if it passed.
    verified: Option<GateStatus>,
}

/// Whether this process cannot open the few files at once that a check of the gate needs.
fn lacks_descriptors() -> bool {
    let files = ["/dev/null"; 3].map(File::open);
    let mut errors = files.iter().filter_map(|file| file.as_ref().err()?.raw_os_error());
    errors.any(|errno| matches!(errno, libc::EMFILE | libc::ENFILE))
}

impl KernelGate {
    /// Updates the packet filter, and checks that no other vipd drops packets for these addresses.
    fn deny(&mut self) -> Result<(), String> {
        let Some(deny) = &mut self.deny else { return Ok(()) };
        let fail = |e| format!("the kernel's packet filter: {e}");
        if self.denied.as_ref() != Some(&self.addresses) || !deny.is_intact().unwrap_or(false) {
            deny.set(&self.addresses).map_err(fail)?;
            self.denied = Some(self.addresses.clone());
        }
        match deny.others(&self.addresses).map_err(fail)?.first_key_value() {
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
        self.addresses = addresses.keys().copied().collect();
        Ok(())
    }

    fn cover(&mut self) -> Result<GateStatus, String> {
        // A check that cannot run is no failure. Should an interface lose the gate meanwhile, the
        // packet filter drops its packets; the socket for that is already open.
        if let Some(status) = self.verified.take()
            && self.deny.is_some()
            && lacks_descriptors()
        {
            self.deny()?;
            return Ok(self.verified.insert(status).clone());
        }
        self.gate.ensure_pinned().map_err(|e| format!("the kernel's gate: {e}"))?;
        let links = gate::list_links().map_err(|e| format!("cannot list the interfaces: {e}"))?;
        let coverage = self.gate.cover(&links);
        let mut mode = "none";
        for (index, cover) in &coverage.links {
            match cover {
                Cover::Covered(Mode::Tcx) => mode = "tcx",
                Cover::Covered(Mode::Clsact) => mode = "clsact",
                // An interface that has just disappeared needs no gate.
                Cover::Failed(_)
                    if !gate::list_links().is_ok_and(|l| l.iter().any(|l| l.index == *index)) => {}
                Cover::Failed(why) => {
                    let name = links.iter().find(|l| l.index == *index).map(|l| &*l.name);
                    return Err(format!(
                        "the kernel's gate is not on {}: {why}",
                        name.unwrap_or("an interface")
                    ));
                }
            }
        }
        self.deny()?;
        let [dropped_in, dropped_out] = self.gate.drops().unwrap_or_default();
        let (mode, interfaces) = (mode.to_owned(), coverage.links.len());
        Ok(self.verified.insert(GateStatus { mode, interfaces, dropped_in, dropped_out }).clone())
    }

    fn remove(self: Box<Self>) {
        if let Some(ip) = self.left() {
            tracing::warn!(
                "{ip} is still on this host, so the kernel's gate stays and drops its packets. \
                 Run `vipd --cleanup` to remove both"
            );
            return;
        }
        let Self { gate, deny, .. } = *self;
        let removed = gate.dismantle().and_then(|()| deny.map_or(Ok(()), |mut deny| deny.remove()));
        if let Err(error) = removed {
            tracing::warn!(
                "the kernel's gate is not removed completely: {error}. It may still drop packets \
                 of the virtual addresses. Run `vipd --cleanup`"
            );
        }
    }
}
