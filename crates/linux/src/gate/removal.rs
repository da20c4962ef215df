//! Removes the gates of all daemons that have ended, whatever their directories were.

use std::path::Path;

use vipd_formats::types::IfIndex;

use super::bpf::{Direction, Link, Program, attached};
use super::clsact::Filters;
use super::{GateError, PINNED, PREFIX, deny, list_links, pins, tcx};

/// Removes every gate from the interfaces of this network namespace, the packet filter's rules, and
/// the files in `dir`. Returns what was removed.
///
/// There must be no addresses left for a gate to guard, and no vipd may run.
///
/// # Errors
/// Something is still there.
pub fn remove_all(dir: &Path) -> Result<Vec<String>, GateError> {
    let mut removed = Vec::new();
    let mut filters = Filters::open(dir).map_err(|e| GateError::of("open a netlink socket", e))?;
    for link in list_links().map_err(|e| GateError::of("list the interfaces", e))? {
        let mut found = false;
        for direction in Direction::BOTH {
            found |= detach(link.index, direction)?;
            let deleted = filters.uncover_all(link.index, direction);
            found |= deleted.map_err(|e| GateError::of("delete a filter", e))?;
        }
        if found {
            removed.push(format!("the gate on {}", link.name));
        }
    }
    for (index, direction, _) in tcx::pinned_links(dir).unwrap_or_default() {
        tcx::uncover(dir, index, direction)?;
    }
    let files: Vec<_> = PINNED.iter().map(|name| dir.join(name)).filter(|p| p.exists()).collect();
    if !files.is_empty() {
        removed.push(format!("the programs and tables in {}", dir.display()));
    }
    files.iter().try_for_each(|path| pins::unpin(path))?;
    let tables = deny::remove_all()?;
    removed.extend(tables.into_iter().map(|table| format!("the nftables table {table}")));
    Ok(removed)
}

/// Detaches the TCX programs of all gates. Returns whether there was one.
fn detach(index: IfIndex, direction: Direction) -> Result<bool, GateError> {
    let mut found = false;
    // Without TCX there are none.
    for id in attached(index, direction).unwrap_or_default().into_iter().filter(|id| *id != 0) {
        // Without root's rights, only links in `dir` can be opened.
        let Ok(link) = Link::by_id(id) else { continue };
        let Ok(program) = Program::by_id(link.program) else { continue };
        if program.name.starts_with(PREFIX.as_bytes()) {
            link.detach().map_err(|e| GateError::of("detach a BPF program", e))?;
            found = true;
        }
    }
    Ok(found)
}
