//! The kernel's gate: frames to and from a virtual address pass only until a deadline.
//!
//! BPF programs on every interface look up the address of each frame. An address has a slot, and a
//! slot has a deadline on the boot clock. The holder extends the deadline by a write to shared
//! memory ([`Slots`]). If the holder is killed, frozen or cut off, nothing extends it, and after
//! the deadline the kernel drops all frames: ARP, neighbour discovery, IPv4 and IPv6, in both
//! directions, from any program. A daemon that resumes late cannot undo that, because a deadline is
//! an absolute time.
//!
//! The gate stays when the daemon ends, and the next run finds it again ([`Gate::open`]).
//!
//! The order matters. Before an address is added to the host, it must be in the gate
//! ([`Gate::set_addresses`]), and the gate must be on the interfaces ([`Gate::cover`]); when the
//! address is released, the order is reversed. An interface without the gate has no protection, so
//! check [`Coverage`], also later with [`Gate::verify`].
//!
//! [`Deny`] drops packets that did not pass a gate: on interfaces that the daemon does not know
//! yet, and on those from which another program has deleted the gate. It also closes interfaces
//! that have no room for the gate, if the groups do not need them.
//!
//! The gate does not see packet sockets that bypass queueing (`PACKET_QDISC_BYPASS`), XDP, hardware
//! forwarding, packets that are only routed through a virtual address without a virtual MAC address,
//! and frames that were queued before the deadline.

mod bpf;
mod clsact;
mod deny;
mod drains;
mod error;
mod links;
mod mount;
mod object;
mod pins;
mod removal;
mod requirements;
mod slots;
mod tcx;
mod trial;

pub use deny::Deny;
pub use drains::Drains;
pub use error::{GateError, Obstacle};
pub use links::{GateLink, list_links};
pub use removal::remove_all;
pub use slots::Slots;
pub use trial::{Flaw, flaws};

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use vipd_formats::types::{GateId, IfIndex, Instant};

use crate::system::clock;

use bpf::{Direction, Program};
use clsact::Filters;
use object::Object;
use pins::Maps;

/// The longest time for which a slot can be opened. The BPF program has the same limit.
pub(crate) const MAX_OPEN: Duration = Duration::from_mins(1);

/// How far the two clocks may differ, because they cannot be read at the same moment.
const CLOCK_TOLERANCE: Duration = Duration::from_millis(1);
/// The prefix of the program names of every gate.
const PREFIX: &str = "vipd_";
/// The names of everything in a gate's directory, except the links.
const PINNED: [&str; 9] = [
    "identity",
    "slots",
    "addresses",
    "drops",
    "drains",
    "recent",
    "translated",
    "program-in",
    "program-out",
];
/// The index of the loopback interface in every network namespace.
const LOOPBACK: IfIndex = IfIndex(1);

/// How programs are attached to an interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// By TCX links, which only their owner can remove. Needs Linux 6.6.
    Tcx,
    /// By filters of a clsact discipline, which disappear if another program deletes the
    /// discipline.
    Clsact,
}

impl Mode {
    /// The best one that this kernel has.
    fn best() -> Self {
        if tcx::supported(LOOPBACK) { Self::Tcx } else { Self::Clsact }
    }
}

/// The state of the gate that an earlier daemon left.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resumed {
    /// Identifies the gate. It stays the same while deadlines remain valid after the daemon ended.
    pub id: GateId,
    /// The slots with a deadline: owner, slot and deadline, which may have passed.
    pub open: Vec<(u128, u16, Instant)>,
    /// The addresses in the gate, each with its slot.
    pub addresses: BTreeMap<IpAddr, u16>,
}

/// Whether the gate is on an interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cover {
    /// It is, in both directions and before all other programs.
    Covered(Mode),
    /// It is not, for this reason.
    Failed(String),
}

/// The interfaces that have the gate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    /// All interfaces that need the gate.
    pub links: BTreeMap<IfIndex, Cover>,
    /// The interfaces where the gate was missing or outdated.
    pub changed: BTreeSet<IfIndex>,
}

impl Coverage {
    /// The interfaces with the gate.
    pub fn covered(&self) -> BTreeSet<IfIndex> {
        let covered = self.links.iter().filter(|(_, cover)| matches!(cover, Cover::Covered(_)));
        covered.map(|(index, _)| *index).collect()
    }

    /// Whether all interfaces that need the gate have it.
    pub fn is_complete(&self) -> bool {
        self.covered().len() == self.links.len()
    }
}

/// Manages the gate. Calls wait for the kernel.
#[derive(Debug)]
pub struct Gate {
    dir: PathBuf,
    object: Object,
    maps: Maps,
    incoming: Program,
    outgoing: Program,
    clock: Program,
    mode: Mode,
    filters: Option<Filters>,
    /// The interfaces that need the gate, with their names.
    covered: BTreeMap<IfIndex, Box<str>>,
}

impl Gate {
    /// Opens the gate in `dir`, or creates one there.
    ///
    /// Each daemon and each network namespace needs its own directory: the file names contain
    /// interface indexes of the calling thread's namespace, also in later calls. The directory must
    /// be on a BPF file system. Root mounts one there if it would stay after the daemon
    /// ended. `mode` is for tests, and for kernels whose TCX does not work; `None` chooses the best
    /// mode.
    ///
    /// Interfaces keep their current program until [`cover`](Self::cover).
    ///
    /// # Errors
    /// The reason, in words for the operator.
    pub fn open(dir: &Path, mode: Option<Mode>) -> Result<(Self, Slots, Resumed), GateError> {
        let object = Object::built_in().map_err(GateError::Object)?;
        mount::provide(dir)?;
        pins::create_directory(dir)?;
        requirements::make_room();
        let maps = Maps::open(dir, &object)?;
        let memory = maps.slots.memory();
        let slots = Slots::new(memory.map_err(|e| GateError::of("map the deadlines", e))?);
        let mode = mode.unwrap_or_else(Mode::best);
        let gate = Self {
            incoming: maps.program(dir, &object, "in")?,
            outgoing: maps.program(dir, &object, "out")?,
            clock: maps.load(&object, "clock")?,
            dir: dir.to_owned(),
            object,
            maps,
            mode,
            filters: None,
            covered: BTreeMap::new(),
        };
        let offset = gate.clock_offset()?;
        if offset > CLOCK_TOLERANCE {
            return Err(GateError::Clock { offset });
        }
        let addresses = gate.addresses()?;
        let open = resume_slots(&slots, clock::boot());
        let resumed = Resumed { id: gate.maps.id, open, addresses };
        Ok((gate, slots, resumed))
    }

    /// The drains of graceful moves.
    pub fn drains(&self) -> Drains {
        Drains(self.maps.drains.clone())
    }

    /// The addresses that are in the gate now.
    fn addresses(&self) -> Result<BTreeMap<IpAddr, u16>, GateError> {
        let all = self.maps.addresses.entries::<16, 4>();
        let all = all.map_err(|e| GateError::of("read the gated addresses", e))?;
        let entry = |(ip, slot): ([u8; 16], [u8; 4])| {
            let slot = u16::try_from(u32::from_ne_bytes(slot)).unwrap_or(u16::MAX);
            (IpAddr::from(ip).to_canonical(), slot)
        };
        Ok(all.into_iter().map(entry).collect())
    }

    /// Puts exactly these addresses into the gate, each with its slot. Only those are written that
    /// differ from what the kernel has. Returns how many were written or deleted.
    ///
    /// Addresses that stay in the gate are protected the whole time. An IPv4 address is the same as
    /// its mapped IPv6 address (`::ffff:192.0.2.1`).
    ///
    /// # Errors
    /// There are too many addresses: nothing was changed. Or the kernel refused: there may be too
    /// many addresses in the gate, but a missing one is always reported.
    pub fn set_addresses(&mut self, addresses: &BTreeMap<IpAddr, u16>) -> Result<usize, GateError> {
        let map = &self.maps.addresses;
        let capacity = usize::try_from(map.spec.entries).unwrap_or(usize::MAX);
        let full = || GateError::Full { capacity, wanted: addresses.len() };
        if addresses.len() > capacity {
            return Err(full());
        }
        let fail = |e| GateError::of("change the gated addresses", e);
        let number = u128::from_be_bytes;
        let mut before: Vec<_> = map.entries().map_err(fail)?;
        before.sort_unstable_by_key(|(key, _)| number(*key));
        let mut is_wanted = vec![false; before.len()];
        let mut changes = 0;
        for (address, slot) in addresses {
            let (key, slot) = (map_key(*address), u32::from(*slot).to_ne_bytes());
            if let Ok(at) = before.binary_search_by_key(&number(key), |(key, _)| number(*key)) {
                is_wanted[at] = true;
                if std::mem::replace(&mut before[at].1, slot) == slot {
                    continue;
                }
            }
            map.update(&key, &slot).map_err(|e| {
                if e.raw_os_error() == Some(libc::E2BIG) { full() } else { fail(e) }
            })?;
            changes += 1;
        }
        for ((key, _), _) in before.iter().zip(is_wanted).filter(|(_, is_wanted)| !is_wanted) {
            map.delete(key).map_err(fail)?;
            changes += 1;
        }
        Ok(changes)
    }

    /// Puts the gate on all of `links` that are not marked `skip`, and removes it from the others.
    ///
    /// `links` must be complete. From an interface that is not in it, the gate is removed only if
    /// the interface no longer exists.
    pub fn cover(&mut self, links: &[GateLink]) -> Coverage {
        let skipped: BTreeSet<_> = links.iter().filter(|l| l.skip).map(|l| l.index).collect();
        for (index, direction, exists) in tcx::pinned_links(&self.dir).unwrap_or_default() {
            if !exists || skipped.contains(&index) {
                // A leftover link does no harm, and the next call tries again.
                let _ = tcx::uncover(&self.dir, index, direction);
            }
        }
        if self.mode == Mode::Clsact && !skipped.is_empty() {
            let _ = self.filters().map(|filters| {
                for (index, direction) in
                    skipped.iter().flat_map(|ix| Direction::BOTH.map(|direction| (*ix, direction)))
                {
                    let _ = filters.uncover(index, direction);
                }
            });
        }
        let needed = links.iter().filter(|link| !link.skip);
        self.covered = needed.map(|link| (link.index, link.name.clone())).collect();
        self.verify()
    }

    /// Makes sure that the gate stays when this process ends: its directory may have been unmounted
    /// or replaced.
    ///
    /// # Errors
    /// The gate would end with this process.
    pub fn ensure_pinned(&self) -> Result<(), GateError> {
        if self.maps.ensure_pinned(&self.dir)? {
            for (program, name) in [(&self.incoming, "program-in"), (&self.outgoing, "program-out")]
            {
                pins::pin_replacing(program.fd.as_fd(), &self.dir.join(name))?;
            }
        }
        Ok(())
    }

    /// Checks that the gate is still the first program on all interfaces of the last
    /// [`cover`](Self::cover), and restores it if not.
    pub fn verify(&mut self) -> Coverage {
        let mut coverage = Coverage::default();
        for (index, name) in self.covered.clone() {
            let cover = match self.cover_both(index, &name) {
                Ok(changed) => {
                    if changed {
                        coverage.changed.insert(index);
                    }
                    Cover::Covered(self.mode)
                }
                Err(e) => Cover::Failed(e.to_string()),
            };
            coverage.links.insert(index, cover);
        }
        coverage
    }

    /// How many incoming and outgoing frames were dropped since the gate was created.
    ///
    /// # Errors
    /// None is known.
    pub fn drops(&self) -> Result<[u64; 2], GateError> {
        let count = |direction: u32| {
            let value = self.maps.drops.lookup(&direction.to_ne_bytes());
            let value = value.map_err(|e| GateError::of("read the gate's counters", e))?;
            let bytes = value.as_deref().and_then(|value| value.first_chunk());
            Ok(bytes.map_or(0, |bytes| u64::from_ne_bytes(*bytes)))
        };
        Ok([count(0)?, count(1)?])
    }

    /// How far this process's boot clock is from the clock of the BPF programs.
    ///
    /// # Errors
    /// The kernel does not run the program that reads its clock.
    pub fn clock_offset(&self) -> Result<Duration, GateError> {
        let fail = |e| GateError::of("run a BPF program", e);
        let before = clock::boot();
        let frame = self.clock.run(&[0; 64]).map_err(fail)?;
        let after = clock::boot();
        let kernel = frame.get(16..).and_then(|rest| rest.first_chunk());
        let kernel =
            kernel.map_or(Instant::BOOT, |now| Instant::from_nanos(u64::from_ne_bytes(*now)));
        Ok(before.since(kernel).max(kernel.since(after)))
    }

    /// Removes the gate from all interfaces for good. Nothing is dropped any more.
    ///
    /// # Errors
    /// A part of the gate is still there.
    pub fn dismantle(mut self) -> Result<(), GateError> {
        let fail = |e| GateError::of("read the gate's directory", e);
        for (index, direction, _) in tcx::pinned_links(&self.dir).map_err(fail)? {
            tcx::uncover(&self.dir, index, direction)?;
        }
        if self.mode == Mode::Clsact {
            let links = list_links().map_err(|e| GateError::of("list the interfaces", e))?;
            for link in links {
                for direction in Direction::BOTH {
                    let removed = self.filters()?.uncover(link.index, direction);
                    removed.map_err(|e| GateError::of("delete a filter", e))?;
                }
            }
        }
        for name in PINNED {
            pins::unpin(&self.dir.join(name))?;
        }
        Ok(())
    }

    /// Puts the gate on both directions of an interface. Returns whether that was necessary.
    fn cover_both(&mut self, index: IfIndex, name: &str) -> Result<bool, GateError> {
        if self.mode == Mode::Clsact {
            self.filters()?;
            let Some(filters) = &mut self.filters else { return Ok(false) };
            return filters.cover([&self.incoming, &self.outgoing], index, name);
        }
        let mut changed = false;
        for direction in Direction::BOTH {
            let spare = || self.maps.load(&self.object, direction.name());
            changed |= tcx::cover(&self.dir, self.program(direction), spare, index, direction)?;
        }
        Ok(changed)
    }

    fn program(&self, direction: Direction) -> &Program {
        match direction {
            Direction::In => &self.incoming,
            Direction::Out => &self.outgoing,
        }
    }

    fn filters(&mut self) -> Result<&mut Filters, GateError> {
        match &mut self.filters {
            Some(_) => {}
            none => {
                let open = Filters::open(&self.dir);
                *none = Some(open.map_err(|e| GateError::of("open a netlink socket", e))?);
            }
        }
        self.filters.as_mut().ok_or(GateError::NoBpf)
    }
}

/// The slots with a deadline. Closes those with an impossible deadline, so that they cannot open
/// later.
fn resume_slots(slots: &Slots, now: Instant) -> Vec<(u128, u16, Instant)> {
    let mut open = Vec::new();
    for (number, slot) in slots.all() {
        if slot.deadline > now + MAX_OPEN {
            slots.shut(number);
        } else if slot.deadline > Instant::BOOT {
            open.push((slot.owner, number, slot.deadline));
        }
    }
    open
}

/// An address as the BPF programs look it up.
fn map_key(address: IpAddr) -> [u8; 16] {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
        IpAddr::V6(address) => address.octets(),
    }
}
