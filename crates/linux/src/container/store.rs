//! Does the job of `vipd-store@.service`: the configuration belongs to root, and a process of root
//! without capabilities replaces it for the daemon.
//!
//! The daemon cannot own the file instead. Its directory would need the sticky bit to protect the key,
//! and `fs.protected_regular` would then keep root on the host from writing to the file.

#![allow(unsafe_code, reason = "fork")]

use std::io;
use std::os::unix::net::UnixListener;
use std::path::Path;

use nix::sys::signal::Signal;
use nix::unistd::{ForkResult, fork};

use crate::state::config_file;
use crate::state::stored::conversion;
use crate::system::{file, image, rights};

use super::init::{Helper, ending_signals};
use super::{is_roots, listen_for_daemon, say};

/// Starts the process, unless the directory of `config` has another owner than root. The daemon then
/// tries to replace the file itself. No other thread may exist.
pub(super) fn start(config: &Path) -> io::Result<Option<Helper>> {
    let socket = Path::new(config_file::socket());
    if !config.parent().is_some_and(is_roots) {
        return file::remove(socket).map(|()| None);
    }
    let listener = listen_for_daemon(socket)?;
    // SAFETY: this process has one thread, so the child finds no lock taken.
    if let ForkResult::Parent { child } = unsafe { fork() }? {
        return Ok(Some(Helper { pid: child, purpose: "storing the configuration" }));
    }
    if let Err(error) = serve(&listener, config) {
        say(&format!("cannot take requests to store the configuration: {error}"));
    }
    std::process::exit(1)
}

fn serve(listener: &UnixListener, config: &Path) -> io::Result<()> {
    // At a shutdown, all processes may get the signal. This one ends with the container.
    (ending_signals() | Signal::SIGHUP).thread_block()?;
    rights::drop_capabilities()?;
    for stream in listener.incoming() {
        let stream = stream?;
        stream.set_read_timeout(Some(config_file::LIMIT))?;
        // The daemon may have stopped waiting for the answer.
        let _ = config_file::serve(config, &stream, &stream);
    }
    Ok(())
}

/// In the image, lets the daemon read the configuration, and only root write it.
///
/// # Errors
/// The directory is read-only.
pub fn prepare_file(config: &Path) -> io::Result<()> {
    let Some(dir) = config.parent().filter(|dir| image::is_inside() && is_roots(dir)) else {
        return Ok(());
    };
    conversion::give_to_root(dir, config)?;
    image::share(dir, 0o050)?;
    if is_roots(config) { image::share(config, 0o040) } else { Ok(()) }
}
