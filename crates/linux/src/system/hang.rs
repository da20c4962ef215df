//! Kills a daemon that hangs, so that systemd starts it again.
//!
//! systemd's own watchdog cannot tell a hang from a pause of the whole machine, and would kill a
//! healthy daemon as the machine wakes. So its limit is long, and a small child of the daemon counts
//! only the time in which that child has run itself.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::{SigSet, Signal, kill};
use nix::unistd::getppid;

use super::rights;

/// A pause of any length counts as one step. Signs of life come a little more often.
const STEP: Duration = Duration::from_millis(1200);

/// The daemon's end of the guard. The child ends when this is dropped.
#[derive(Debug)]
pub struct HangGuard(UnixStream);

impl HangGuard {
    /// Starts the child, which waits for the first sign of life without a limit.
    ///
    /// # Errors
    /// It cannot be started.
    pub fn start() -> io::Result<Self> {
        let (own, theirs) = UnixStream::pair()?;
        own.set_nonblocking(true)?;

        let mut command = Command::new("/proc/self/exe");
        command.arg0("hang-guard").arg("--hang-guard").env_clear();
        command.stdin(OwnedFd::from(theirs)).spawn()?;
        Ok(Self(own))
    }

    /// The daemon works, and will say so again within `limit`.
    pub fn feed(&self, limit: Duration) {
        let millis = u32::try_from(limit.as_millis()).unwrap_or(u32::MAX);
        // Without the child, systemd still notices a hang, only later.
        let _ = (&self.0).write(&millis.to_ne_bytes());
    }
}

/// The work of the child. Returns whether it has killed the daemon.
///
/// # Errors
/// Its input is no socket, or it may not send the signal.
pub fn guard_parent() -> io::Result<bool> {
    // `systemctl kill` signals all processes of the unit. This one ends with the daemon.
    SigSet::all().thread_block()?;
    // The unit of a witness has none, and forbids this call.
    let _ = rights::drop_capabilities();
    nix::sys::prctl::set_name(c"hang-guard")?;

    let daemon = getppid();
    let signs = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let hangs = wait_for_hang(&signs)? && getppid() == daemon;
    if hangs {
        kill(daemon, Signal::SIGKILL)?;
    }
    Ok(hangs)
}

/// Returns `false` if the daemon has ended the guard.
fn wait_for_hang(mut signs: &UnixStream) -> io::Result<bool> {
    let mut left = Duration::MAX;
    while !left.is_zero() {
        signs.set_read_timeout(Some(left.min(STEP)))?;

        let mut millis = [0; 4];
        left = match signs.read_exact(&mut millis) {
            Ok(()) => Duration::from_millis(u32::from_ne_bytes(millis).into()),
            Err(error) if error.kind() == ErrorKind::WouldBlock => left.saturating_sub(STEP),
            Err(_) => return Ok(false),
        };
    }
    Ok(true)
}
