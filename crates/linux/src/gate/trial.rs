//! Finds out before the first start whether the gate can work on this host, and changes nothing
//! there: the programs are attached only in a network namespace that ends with the trial.

use std::collections::BTreeSet;
use std::path::Path;

use nix::sched::{CloneFlags, unshare};
use rustix::thread::{CapabilitySet, capabilities, set_capabilities};
use vipd_formats::types::IfIndex;

use super::bpf::{Direction, Link};
use super::clsact::Filters;
use super::object::Object;
use super::pins::Maps;
use super::{Deny, GateError, LOOPBACK, Mode, Obstacle, list_links, requirements};

/// The capabilities of the packaged unit that matter here. With more, the verifier allows more.
const CAPABILITIES: CapabilitySet = CapabilitySet::NET_ADMIN.union(CapabilitySet::BPF);

/// Something on this host that the gate cannot work with.
#[derive(Debug)]
pub enum Flaw {
    /// There can be no gate.
    Kernel(GateError),
    /// The gate works, but no packet filter backs it up.
    NoPacketFilter(GateError),
    /// An interface that the groups need has no room for the gate.
    Blocked(Obstacle),
    /// Another interface has none, so it will be closed for the virtual addresses.
    Closed(Obstacle),
}

/// Tries the gate with the rights of the packaged daemon; needs root. `needed` are the
/// interfaces that the groups need. What cannot be tried is no flaw.
pub fn flaws(needed: &BTreeSet<IfIndex>) -> Vec<Flaw> {
    // Namespaces and capabilities belong to a thread.
    let trial = std::thread::Builder::new().spawn(try_kernel).ok();
    match trial.and_then(|trial| trial.join().ok()) {
        None => Vec::new(),
        Some(Err(error)) => vec![Flaw::Kernel(error)],
        Some(Ok((Mode::Tcx, no_filter))) => {
            no_filter.map(Flaw::NoPacketFilter).into_iter().collect()
        }
        Some(Ok((Mode::Clsact, no_filter))) => {
            let mut all = obstacles(needed, no_filter.is_none()).unwrap_or_default();
            all.extend(no_filter.map(Flaw::NoPacketFilter));
            all
        }
    }
}

/// Returns how the gate is attached, and why there is no packet filter.
fn try_kernel() -> Result<(Mode, Option<GateError>), GateError> {
    let is_apart = unshare(CloneFlags::CLONE_NEWNET).is_ok();
    requirements::make_room();
    if let Ok(mut sets) = capabilities(None) {
        sets.effective &= CAPABILITIES;
        // A thread may always give up capabilities.
        let _ = set_capabilities(None, sets);
    }
    let object = Object::built_in().map_err(GateError::Object)?;
    let maps = Maps::unpinned(&object)?;
    let (incoming, outgoing) = (maps.load(&object, "in")?, maps.load(&object, "out")?);
    let (mode, deny) = (Mode::best(), Deny::open("vipd-trial"));
    if !is_apart {
        return Ok((mode, deny.err()));
    }
    match mode {
        Mode::Tcx => drop(
            Link::attach(&incoming, LOOPBACK, Direction::In)
                .map_err(|e| GateError::of("attach a BPF program", e))?,
        ),
        Mode::Clsact => drop(
            Filters::open(Path::new(""))
                .map_err(|e| GateError::of("open a netlink socket", e))?
                .cover([&incoming, &outgoing], LOOPBACK, "lo")?,
        ),
    }
    match deny {
        Ok(mut deny) => deny.set(&[[192, 0, 2, 1].into()].into()).map(|()| (mode, None)),
        Err(error) => Ok((mode, Some(error))),
    }
}

/// The interfaces without room for the gate. Only a packet filter `can_close` them.
fn obstacles(needed: &BTreeSet<IfIndex>, can_close: bool) -> std::io::Result<Vec<Flaw>> {
    let mut filters = Filters::open(Path::new(""))?;
    let links = list_links()?.into_iter().filter(|link| !link.skip);
    let flaws = links.filter_map(|link| {
        let obstacle = filters.obstacle(link.index, &link.name).ok()??;
        let is_closed = can_close && !needed.contains(&link.index);
        Some(if is_closed { Flaw::Closed(obstacle) } else { Flaw::Blocked(obstacle) })
    });
    Ok(flaws.collect())
}
