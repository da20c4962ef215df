//! What differs in the container image: root has no rights beyond those of a file's owner, and there is
//! no systemd to name in advice.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::Path;
use std::sync::LazyLock;

use nix::unistd::{Gid, geteuid, setgroups};

/// The user and the group of the daemon in the image. `scripts/image.sh` has the same numbers.
pub(crate) const DAEMON: u32 = 8112;
/// The user and the group of scripts.
pub(crate) const COMMANDS: u32 = 8113;
/// The group of the daemon's socket.
const MONITOR: u32 = 8114;

/// Whether this program runs in the image.
pub fn is_inside() -> bool {
    static IS_INSIDE: LazyLock<bool> = LazyLock::new(|| Path::new("/usr/lib/vipd/image").exists());
    *IS_INSIDE
}

/// Makes root in the image a member of the daemon's groups, so that it can use the socket and
/// [`share`] files.
pub fn join_groups() {
    if is_inside() && geteuid().is_root() {
        // Without the right to do so, the daemon runs as root, too.
        let _ = setgroups(&[DAEMON, MONITOR].map(Gid::from_raw));
    }
}

/// Gives a file of root to the daemon's group, and adds `mode` to its permissions.
///
/// # Errors
/// It has another owner, or is read-only.
pub(crate) fn share(path: &Path, mode: u32) -> io::Result<()> {
    chown(path, None, Some(DAEMON))?;
    fs::set_permissions(path, Permissions::from_mode(fs::metadata(path)?.mode() | mode))
}

/// Chooses the advice that works where this program runs.
pub fn choose<'a>(with_systemd: &'a str, in_container: &'a str) -> &'a str {
    if is_inside() { in_container } else { with_systemd }
}

/// Where an operator sees whether vipd runs.
pub fn service_state() -> &'static str {
    choose("`systemctl status vipd`", "the state of the container")
}

/// Where an operator reads the log of vipd.
pub fn service_log() -> &'static str {
    choose("`journalctl -u vipd`", "the container's log")
}

/// Where an operator sees the resource limits of vipd.
pub fn service_settings() -> &'static str {
    choose("`systemctl show vipd`", "the container's settings")
}

/// The commands that let the daemon read a file.
pub fn share_command(path: impl std::fmt::Display) -> String {
    if is_inside() {
        format!("`chgrp {DAEMON} {path}; chmod 640 {path}` on the host")
    } else {
        format!("`chgrp vipd {path}; chmod 640 {path}`")
    }
}
