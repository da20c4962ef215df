//! In a container, vipd does for itself what its units do on a host: it prepares the directories,
//! starts its helpers, gives up root, and watches the daemon. That needs only `CAP_SETUID` and
//! `CAP_SETGID`.

mod init;
mod store;
mod watchdog;

use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::signalfd::SignalFd;
use nix::unistd::{Pid, geteuid};

use super::process::commands;
use super::state::key_copies;
use super::system::{file, image, rights};

use init::Helper;

pub use store::prepare_file;

/// The group may make files, but not replace those of root.
const SHARED_DIRECTORY: u32 = 0o1070;
/// How often a missing configuration is looked for, in milliseconds.
const LOOK: u8 = 200;

/// Prepares the daemon, before any thread is started. `dirs` are those that it writes to. Returns an
/// exit status if this process is not to be the daemon.
///
/// # Errors
/// With the step that has failed.
pub fn enter(config: &Path, runtime_dir: &Path, dirs: &[&Path]) -> io::Result<Option<u8>> {
    let mut helpers = Vec::new();
    if image::is_inside() {
        // The engine cannot always set it: see conf/container/vipd.container.
        nix::sys::prctl::set_no_new_privs()?;
    }
    if image::is_inside() && geteuid().is_root() {
        if !wait_for_file(config)? {
            return Ok(Some(0));
        }
        helpers = give_up_root(config, dirs)?;
    }
    // With `docker run --init`, another program is process 1, but it does not watch the daemon.
    if std::process::id() == 1 || !helpers.is_empty() {
        return init::split(helpers, runtime_dir);
    }
    Ok(None)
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
         join` in this container. If the host has the file, mount its directory",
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

/// Returns the processes that it has started with other users before.
fn give_up_root(config: &Path, dirs: &[&Path]) -> io::Result<Vec<Helper>> {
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
    let scripts = start_scripts().map_err(failed("start the process for scripts in /run/vipd"))?;
    key_copies::refresh().map_err(failed("copy the key from /etc/vipd"))?;
    // On a read-only mount, everything works except `vipctl apply`, which then says so.
    let _ = prepare_file(config);
    let store = store::start(config).map_err(failed("start the process that stores the file"))?;
    rights::become_service().map_err(failed("change to the user vipd"))?;
    Ok([scripts].into_iter().chain(store).collect())
}

fn is_roots(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|about| about.uid() == 0 && !about.is_symlink())
}

/// Creates a socket to which only root and the daemon can connect.
fn listen_for_daemon(path: &Path) -> io::Result<UnixListener> {
    // A second container must not take the helpers away from the daemon of the first.
    if UnixStream::connect(path).is_ok() {
        return Err(io::Error::other("another container of vipd uses that directory"));
    }
    file::remove(path)?;
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o600))?;
    image::share(path, 0o060)?;
    Ok(listener)
}

fn start_scripts() -> io::Result<Helper> {
    let socket = OwnedFd::from(listen_for_daemon(Path::new(commands::socket()))?);
    let mut helper = Command::new(std::env::current_exe()?);
    helper
        .arg("--commands")
        .stdin(socket)
        .uid(image::COMMANDS)
        .gid(image::COMMANDS)
        .process_group(0);
    Ok(Helper { pid: Pid::from_raw(helper.spawn()?.id().cast_signed()), purpose: "scripts" })
}

/// The log is not open yet.
fn say(text: &str) {
    // Standard error may be closed.
    let _ = writeln!(io::stderr(), "vipd: {text}");
}
