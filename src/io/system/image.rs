//! What differs in the container image: root has no rights beyond those of a file's owner, and there is
//! no systemd to name in advice.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::Path;
use std::sync::LazyLock;

use nix::unistd::{Gid, geteuid, setgroups};

/// The user and the group of the daemon in the image. `scripts/image.sh` has the same numbers.
pub const DAEMON: u32 = 8112;
/// The user and the group of scripts.
pub const COMMANDS: u32 = 8113;
/// The group of the daemon's socket.
const MONITOR: u32 = 8114;

/// The beginnings of commands, each with what to do instead, and with what to look at instead.
const INSTEAD: [(&str, &str, &str); 10] = [
    ("journalctl -b", "read the host's log", "the host's log"),
    ("journalctl", "read the container's log", "the container's log"),
    ("systemctl status vipd", "look at the container", "the state of the container"),
    ("systemctl show vipd", "look at the container's settings", "the container's settings"),
    ("systemctl reload vipd", "run `vipctl reload`", "`vipctl reload`"),
    (
        "systemctl restart vipd-gate",
        "mount the host's /sys/fs/bpf/vipd at /run/vipd-bpf",
        "a mount of the host's /sys/fs/bpf/vipd at /run/vipd-bpf",
    ),
    ("systemctl restart", "restart the container", "a restart of the container"),
    ("systemctl start vipd", "start the container", "the settings in containers.md"),
    ("systemctl stop vipd", "stop the container", "a stop of the container"),
    ("systemctl disable --now vipd", "remove the container", "the removal of the container"),
];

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
pub fn share(path: &Path, mode: u32) -> io::Result<()> {
    chown(path, None, Some(DAEMON))?;
    fs::set_permissions(path, Permissions::from_mode(fs::metadata(path)?.mode() | mode))
}

/// In the image, replaces the commands in a message that do not work there.
pub fn advice(text: String) -> String {
    if is_inside() { without_systemd(&text) } else { text }
}

fn without_systemd(mut rest: &str) -> String {
    let mut out = String::new();
    while let Some((before, quoted)) = rest.split_once('`')
        && let Some((command, after)) = quoted.split_once('`')
    {
        let plain = command.replace("enable --now", "start");
        let found = INSTEAD.iter().find(|(start, ..)| plain.starts_with(start));
        match (found, before.strip_suffix("Run "), before.strip_suffix("run ")) {
            (None, ..) if command.starts_with("chgrp vipd ") => {
                let command = command.replacen("vipd", &DAEMON.to_string(), 1);
                out.extend([before, "`", &command, "` on the host"]);
            }
            (None, ..) => out.extend([before, "`", command, "`"]),
            (Some((_, step, _)), Some(before), _) => {
                out.extend([before, &step[..1].to_uppercase(), &step[1..]]);
            }
            (Some((_, step, _)), _, Some(before)) => out.extend([before, step]),
            (Some((_, step, _)), ..) if before.is_empty() => out += step,
            (Some((.., thing)), ..) => out.extend([before, thing]),
        }
        rest = after;
    }
    out + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_names_the_container_and_keeps_other_commands() {
        for (text, wanted) in [
            (
                "Run `systemctl start vipd` there. If that fails, `journalctl -u vipd` says why",
                "Start the container there. If that fails, the container's log says why",
            ),
            (
                "`systemctl enable --now vipd`, then `vipctl doctor`",
                "start the container, then `vipctl doctor`",
            ),
            ("Run `chgrp vipd /etc/vipd/t`", "Run `chgrp 8112 /etc/vipd/t` on the host"),
            ("then run `systemctl restart vipd`; a lone `", "then restart the container; a lone `"),
        ] {
            assert_eq!(without_systemd(text), wanted);
        }
    }
}
