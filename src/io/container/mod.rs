//! In a container, vipd does for itself what its units do on a host: it prepares the directories,
//! starts the process for scripts, and gives up root. That needs only `CAP_SETUID` and `CAP_SETGID`.

mod init;

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixListener;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::signalfd::SignalFd;
use nix::unistd::{Pid, Uid, geteuid, setfsuid};

use super::process::commands;
use super::state::{durable, key_copies};
use super::system::{file, image, rights};

/// The group may make files, but not replace those of root.
const SHARED_DIRECTORY: u32 = 0o1070;
/// How often a missing configuration is looked for, in milliseconds.
const LOOK: u8 = 200;

/// Prepares the daemon, before any thread is started. `dirs` are those that it writes to. Returns an
/// exit status if this process is not to be the daemon.
///
/// # Errors
/// With the step that has failed.
pub fn enter(config: &Path, dirs: &[&Path]) -> io::Result<Option<u8>> {
    let mut helper = None;
    if image::is_inside() && geteuid().is_root() {
        if !wait_for_file(config)? {
            return Ok(Some(0));
        }
        helper = Some(give_up_root(config, dirs)?);
    }
    if std::process::id() == 1 { init::split(helper) } else { Ok(None) }
}

/// Keeps a container that waits for this file from starting vipd, until the result is dropped.
///
/// # Errors
/// Its directory is missing, or another process has the lock.
pub fn hold_start(config: &Path) -> io::Result<File> {
    let dir = File::open(config.parent().unwrap_or(config))?;
    dir.try_lock()?;
    Ok(dir)
}

/// Waits until `vipctl init` or `vipctl join` has written the file. Returns `false` after a signal.
fn wait_for_file(config: &Path) -> io::Result<bool> {
    if config.try_exists().unwrap_or(true) {
        return Ok(true);
    }
    say(&format!(
        "there is no {} yet. vipd starts when it is there: copy it, or run `vipctl init` or `vipctl \
         join` in this container",
        config.display()
    ));
    let ending = init::ending_signals();
    ending.thread_block()?;
    let signals = SignalFd::new(&ending)?;
    while !config.exists() || hold_start(config).is_err() {
        if poll(&mut [PollFd::new(signals.as_fd(), PollFlags::POLLIN)], LOOK)? > 0 {
            return Ok(false);
        }
    }
    ending.thread_unblock()?;
    Ok(true)
}

/// Returns the process for scripts.
fn give_up_root(config: &Path, dirs: &[&Path]) -> io::Result<Pid> {
    let failed =
        |step: &'static str| move |error| io::Error::other(format!("cannot {step}: {error}"));
    if !rights::may_change_user() {
        return Err(io::Error::other(
            "vipd needs the capabilities SETUID and SETGID to give up root",
        ));
    }
    for dir in dirs.iter().filter(|dir| is_roots(dir)) {
        if let Err(error) = image::share(dir, SHARED_DIRECTORY) {
            say(&format!(
                "cannot use {}: {error}. Mount a directory of the host there",
                dir.display()
            ));
        }
    }
    let helper = start_helper().map_err(failed("start the process for scripts in /run/vipd"))?;
    key_copies::refresh().map_err(failed("copy the key from /etc/vipd"))?;
    // On a read-only mount, everything works except `vipctl apply`, which then says so.
    let _ = hand_over_file(config);
    rights::become_service().map_err(failed("change to the user vipd"))?;
    Ok(helper)
}

fn is_roots(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|about| about.uid() == 0 && !about.is_symlink())
}

/// Lets the daemon replace the configuration, but no key or script beside it. Root may not give a file
/// away here, so the daemon's user writes a copy.
///
/// # Errors
/// The directory is read-only, or has another owner.
pub fn hand_over_file(config: &Path) -> io::Result<()> {
    if !image::is_inside() || !is_roots(config) {
        return Ok(());
    }
    let (text, mode) = (fs::read(config)?, fs::metadata(config)?.mode() & 0o644 | 0o640);
    let copy = config.with_extension("copy");
    image::share(config.parent().unwrap_or(config), SHARED_DIRECTORY)?;
    let root = setfsuid(Uid::from_raw(image::DAEMON));
    let written = durable::replace(&copy, 0o600, &text).and_then(|()| image::share(&copy, mode));
    setfsuid(root);
    written.and_then(|()| fs::rename(copy, config))
}

fn start_helper() -> io::Result<Pid> {
    let path = Path::new(commands::socket());
    file::remove(path)?;
    let socket = OwnedFd::from(UnixListener::bind(path)?);
    image::share(path, 0o060)?;
    let mut helper = Command::new(std::env::current_exe()?);
    helper
        .arg("--commands")
        .stdin(socket)
        .uid(image::COMMANDS)
        .gid(image::COMMANDS)
        .process_group(0);
    Ok(Pid::from_raw(helper.spawn()?.id().cast_signed()))
}

/// The log is not open yet.
fn say(text: &str) {
    // Standard error may be closed.
    let _ = writeln!(io::stderr(), "vipd: {text}");
}
