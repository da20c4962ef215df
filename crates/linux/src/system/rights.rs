//! Gives commands that root runs the rights of the daemon, so that they see files and sockets as
//! the daemon does.

use std::ffi::CString;
use std::io;
use std::os::unix::fs::chown;
use std::path::Path;

use nix::unistd::{Gid, Uid, User, geteuid, initgroups, setgid, setgroups, setuid};
use rustix::thread::{
    CapabilitySet, CapabilitySets, capabilities, set_capabilities, set_keep_capabilities,
};

/// The user of the packaged unit.
pub const DAEMON: &str = "vipd";

/// The user and the group without files.
const NOBODY: u32 = 65534;

/// Checks need these to send their own frames and to open raw sockets.
const CAPABILITIES: CapabilitySet = CapabilitySet::NET_ADMIN.union(CapabilitySet::NET_RAW);

/// Whose rights this process has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rights {
    /// The daemon's.
    Daemon,
    /// Its own: root did not start it.
    Own,
    /// Root's: this host has no user for the daemon.
    NoSuchUser,
}

/// Changes to the daemon's user for good. Call it on the first thread, before others are started.
///
/// # Errors
/// The kernel refuses, or this host's users cannot be read.
pub fn become_daemon() -> io::Result<Rights> {
    become_daemon_with(CAPABILITIES)
}

/// The same with all capabilities of the packaged unit, as far as this process has them.
///
/// # Errors
/// See [`become_daemon`].
pub fn become_service() -> io::Result<Rights> {
    become_daemon_with(
        CAPABILITIES | CapabilitySet::BPF | CapabilitySet::SYS_NICE | CapabilitySet::IPC_LOCK,
    )
}

/// Gives up all capabilities of this thread.
///
/// # Errors
/// The kernel refuses.
pub(crate) fn drop_capabilities() -> io::Result<()> {
    let none = CapabilitySet::empty();
    let sets = CapabilitySets { effective: none, permitted: none, inheritable: none };
    Ok(set_capabilities(None, sets)?)
}

/// Whether this thread may change to any user.
pub(crate) fn may_change_user() -> bool {
    capabilities(None)
        .is_ok_and(|own| own.effective.contains(CapabilitySet::SETUID | CapabilitySet::SETGID))
}

fn become_daemon_with(wanted: CapabilitySet) -> io::Result<Rights> {
    if !geteuid().is_root() {
        return Ok(Rights::Own);
    }
    let Some(user) = User::from_name(DAEMON)? else { return Ok(Rights::NoSuchUser) };
    let kept = capabilities(None)?.permitted & wanted;
    set_keep_capabilities(true)?;
    initgroups(&CString::new(DAEMON)?, user.gid)?;
    setgid(user.gid)?;
    setuid(user.uid)?;
    let sets =
        CapabilitySets { effective: kept, permitted: kept, inheritable: CapabilitySet::empty() };
    set_capabilities(None, sets)?;
    Ok(Rights::Daemon)
}

/// Changes for good to a user with the rights of the packaged witness, which has no user of its own.
/// Call it like [`become_daemon`].
///
/// # Errors
/// See [`become_daemon`].
pub fn become_witness() -> io::Result<Rights> {
    if !geteuid().is_root() {
        return Ok(Rights::Own);
    }
    let Some(user) = User::from_name(DAEMON)? else { return Ok(Rights::NoSuchUser) };
    setgroups(&[user.gid])?;
    setgid(Gid::from_raw(NOBODY))?;
    setuid(Uid::from_raw(NOBODY))?;
    Ok(Rights::Daemon)
}

/// Whether this process neither has the daemon's rights nor can take them.
pub fn is_another_user() -> bool {
    let own = geteuid();
    let daemon = User::from_name(DAEMON).ok().flatten();
    !own.is_root() && daemon.is_some_and(|user| user.uid != own)
}

/// Makes the daemon the owner of a file that root created. Returns whose rights can read the file.
///
/// # Errors
/// The kernel refuses, or this host's users cannot be read.
pub fn give_to_daemon(file: &Path) -> io::Result<Rights> {
    if !geteuid().is_root() {
        return Ok(Rights::Own);
    }
    let Some(user) = User::from_name(DAEMON)? else { return Ok(Rights::NoSuchUser) };
    if super::image::is_inside() {
        return super::image::share(file, 0o040).map(|()| Rights::Daemon);
    }
    chown(file, Some(user.uid.as_raw()), Some(user.gid.as_raw()))?;
    Ok(Rights::Daemon)
}

/// Tests whether the daemon's user may write to a file. Others than root get their own answer.
///
/// # Errors
/// It may not, or the file is missing.
pub fn daemon_may_write(file: &Path) -> io::Result<()> {
    use rustix::{fs, thread};
    let test = || {
        if let Some(user) = User::from_name(DAEMON)?.filter(|_| geteuid().is_root()) {
            let groups = nix::unistd::getgrouplist(&CString::new(DAEMON)?, user.gid)?;
            let groups: Vec<_> = groups.iter().map(|gid| fs::Gid::from_raw(gid.as_raw())).collect();
            // Unlike those of libc, these calls change only this thread.
            thread::set_thread_groups(&groups)?;
            thread::set_thread_gid(fs::Gid::from_raw(user.gid.as_raw()))?;
            thread::set_thread_uid(fs::Uid::from_raw(user.uid.as_raw()))?;
        }
        Ok(fs::access(file, fs::Access::WRITE_OK)?)
    };
    std::thread::scope(|scope| scope.spawn(test).join()).map_err(|_| io::ErrorKind::Other)?
}

/// Whether the daemon has the rights of this group. Without a user of its own, it runs as root.
pub fn has_daemon_group(name: &str) -> bool {
    let group = nix::unistd::Group::from_name(name).ok().flatten();
    matches!(User::from_name(DAEMON), Ok(None))
        || group.is_some_and(|group| group.mem.iter().any(|member| member == DAEMON))
}
