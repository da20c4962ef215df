//! Attaches programs to interfaces by TCX links (Linux 6.6 and later), which are pinned in the
//! gate's directory.
//!
//! A pinned link stays when the daemon ends, and changes to the interface's queues do not remove
//! it. It disappears with its interface or its pin.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use vipd_formats::types::IfIndex;

use super::bpf::{Direction, Link, Program, attached};
use super::error::GateError;
use super::pins::{open, unpin};

/// The prefix of a link's file name; the interface index and the direction follow.
const PREFIX: &str = "link-";

pub(super) fn supported(index: IfIndex) -> bool {
    match attached(index, Direction::In) {
        // A kernel without TCX refuses the attachment type or the size of the request.
        Err(e) => !matches!(e.raw_os_error(), Some(libc::EINVAL | libc::E2BIG)),
        Ok(_) => true,
    }
}

/// Makes `program` the first one of this direction of the interface. Returns whether a change was
/// necessary.
///
/// `spare` loads a second copy, which protects the interface while the original is moved to the
/// first place.
pub(super) fn cover(
    dir: &Path,
    program: &Program,
    spare: impl FnOnce() -> Result<Program, GateError>,
    index: IfIndex,
    direction: Direction,
) -> Result<bool, GateError> {
    let path = pin_path(dir, index, direction);
    let fail = |doing: &str| {
        let doing = format!("{doing} ({} of interface {index})", direction.name());
        move |e| GateError::of(doing, e)
    };
    let attached_links =
        link_order(index, direction).map_err(fail("ask which BPF programs there are"))?;
    if let Ok(link) = open(&path).and_then(Link::new) {
        match attached_links.iter().position(|id| *id == link.id) {
            Some(0) if link.program == program.id => return Ok(false),
            Some(0) => {
                link.update(program).map_err(fail("replace a BPF program"))?;
                return Ok(true);
            }
            Some(_) => {
                // The same program cannot be attached twice, and there must be no gap in the
                // protection.
                let spare = spare()?;
                let attach = |program| Link::attach(program, index, direction);
                let placeholder = attach(&spare).map_err(fail("attach a BPF program"))?;
                link.detach().map_err(fail("detach a BPF program"))?;
                let moved = attach(program).and_then(|new| pin_link(&new, &path).map(|()| new));
                if let Err(e) = moved {
                    // Keep the spare program instead, so that the interface stays protected.
                    pin_link(&placeholder, &path).map_err(fail("keep a BPF program"))?;
                    return Err(fail("attach a BPF program")(e));
                }
                return Ok(true);
            }
            // The link's interface is gone or in another namespace, or another program detached the
            // link.
            None => {}
        }
    }
    let link = Link::attach(program, index, direction).map_err(fail("attach a BPF program"))?;
    pin_link(&link, &path).map_err(fail("keep a BPF program"))?;
    Ok(true)
}

/// Pins `link` at `path` and replaces an older link.
fn pin_link(link: &Link, path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
        Ok(()) | Err(_) => {}
    }
    link.pin(path)
}

/// Removes the program from one direction of an interface, if it is there.
pub(super) fn uncover(dir: &Path, index: IfIndex, direction: Direction) -> Result<(), GateError> {
    let path = pin_path(dir, index, direction);
    if let Ok(link) = open(&path).and_then(Link::new) {
        // The link may be gone with its interface.
        let _ = link.detach();
    }
    unpin(&path)
}

/// The interfaces and directions of the links in `dir`, and whether each interface still exists.
pub(super) fn pinned_links(dir: &Path) -> io::Result<Vec<(IfIndex, Direction, bool)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let file = entry?.file_name();
        let Some(rest) = file.to_str().and_then(|name| name.strip_prefix(PREFIX)) else { continue };
        let Some((index, side)) = rest.split_once('-') else { continue };
        let direction = Direction::BOTH.into_iter().find(|direction| direction.name() == side);
        if let (Ok(index), Some(direction)) = (index.parse(), direction) {
            let index = IfIndex(index);
            let link = open(&pin_path(dir, index, direction)).and_then(Link::new);
            // A link that cannot be opened now may still protect its interface.
            let is_gone = link.is_ok_and(|link| link.index != index.0);
            found.push((index, direction, !is_gone));
        }
    }
    Ok(found)
}

fn pin_path(dir: &Path, index: IfIndex, direction: Direction) -> PathBuf {
    dir.join(format!("{PREFIX}{index}-{}", direction.name()))
}

/// The links of this direction of the interface, in the order in which their programs run.
fn link_order(index: IfIndex, direction: Direction) -> io::Result<Vec<u32>> {
    match attached(index, direction) {
        // Some kernels return this error if there are no links.
        Err(e) if e.raw_os_error() == Some(libc::ENOENT) => Ok(Vec::new()),
        other => other,
    }
}
