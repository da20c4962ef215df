//! Mounts the BPF file system for a vipd that root has started by hand.
//!
//! The mount must stay after vipd has ended. Otherwise the gate would be gone while the addresses
//! stay and answer, even if another host holds them. The mounts of a container end with it, and
//! those of `ip netns exec` or of a sandboxed unit end with vipd. So vipd mounts only among the
//! mounts of the machine itself.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use nix::mount::{MsFlags, mount};
use nix::unistd::geteuid;

use crate::system::file;

use super::error::GateError;
use super::pins::is_bpffs;

/// The usual place. No directory can be made below it while nothing is mounted there.
const USUAL: &str = "/sys/fs/bpf";
/// The inode of the machine's own namespace of processes (`PROC_PID_INIT_INO`).
const MACHINE_PROCESSES: u64 = 0xefff_fffc;
/// The inode of its own namespace of mounts, on kernels where that is fixed (`MNT_NS_INIT_INO`).
const MACHINE_MOUNTS: u64 = 0xefff_fff8;
/// The longest list of mounts that is read.
const MOUNTS: u64 = 16 << 20;

/// Mounts a BPF file system for `dir` if it has none, and if the mount would outlive this process.
pub(super) fn provide(dir: &Path) -> Result<(), GateError> {
    let existing = dir.ancestors().find(|above| above.exists());
    let is_there = existing.is_some_and(|existing| is_bpffs(existing).unwrap_or(true));
    if is_there || !geteuid().is_root() || !has_mounts_of_machine() {
        return Ok(());
    }
    let at = if dir.starts_with(USUAL) { Path::new(USUAL) } else { dir };
    let mounted = || {
        fs::create_dir_all(at)?;
        // The mount would hide the files.
        if fs::read_dir(at)?.next().is_some() {
            return Err(io::Error::from_raw_os_error(libc::ENOTEMPTY));
        }
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
        Ok(mount(Some("vipd"), at, Some("bpf"), flags, Some("mode=0700"))?)
    };
    mounted().map_err(|source| GateError::Mount { dir: at.to_owned(), source })
}

/// Whether this thread has the mounts of the machine, as its first process does.
fn has_mounts_of_machine() -> bool {
    // Each mount has a number that no other namespace uses.
    let mounts = |of: &str| -> BTreeSet<String> {
        let list = file::read_text(Path::new(&format!("/proc/{of}/mountinfo")), MOUNTS);
        let list = list.unwrap_or_default();
        list.lines().filter_map(|line| Some(line.split_once(' ')?.0.to_owned())).collect()
    };
    let is_in = |kind: &str, inode| {
        fs::metadata(format!("/proc/thread-self/ns/{kind}")).is_ok_and(|ns| ns.ino() == inode)
    };
    is_in("mnt", MACHINE_MOUNTS)
        || (is_in("pid", MACHINE_PROCESSES) && !mounts("1").is_disjoint(&mounts("thread-self")))
}
