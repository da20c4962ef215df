//! The duties of process 1: it reaps orphans, and passes signals on. The daemon is its child, because
//! a process that reaps all children would take the exit statuses of the daemon's scripts.

#![allow(unsafe_code, reason = "fork")]

use std::io;

use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{ForkResult, Pid, fork};
use rustix::thread::{CapabilitySet, CapabilitySets, set_capabilities};

/// The signals that end vipd.
pub(super) fn ending_signals() -> SigSet {
    Signal::SIGTERM | Signal::SIGINT | Signal::SIGQUIT | Signal::SIGUSR2
}

/// Returns `None` in the child, and the child's exit status in process 1. If `helper` ends, the child is
/// stopped, so that the container starts anew. No other thread may exist.
pub(super) fn split(helper: Option<Pid>) -> io::Result<Option<u8>> {
    let signals = ending_signals() | Signal::SIGHUP | Signal::SIGCHLD;
    signals.thread_block()?;
    // SAFETY: this process has one thread, so the child finds no lock taken.
    let ForkResult::Parent { child } = (unsafe { fork() })? else {
        signals.thread_unblock()?;
        return Ok(None);
    };
    let none = CapabilitySet::empty();
    set_capabilities(None, CapabilitySets { effective: none, permitted: none, inheritable: none })?;
    let mut least = 0;
    loop {
        let (pid, status) = match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
            Ok(WaitStatus::Exited(pid, status)) => (pid, status),
            Ok(WaitStatus::Signaled(pid, signal, _)) => (pid, 128 + signal as i32),
            // An orphan was ended by a signal without a name.
            Err(nix::Error::EINVAL) => continue,
            Err(error) => return Err(error.into()),
            Ok(_) => {
                kill(child, Some(signals.wait()?).filter(|signal| *signal != Signal::SIGCHLD))?;
                continue;
            }
        };
        if pid == child {
            return Ok(Some(u8::try_from(status).unwrap_or(u8::MAX).max(least)));
        }
        if Some(pid) == helper {
            super::say(
                "the process for scripts has ended, so vipd stops. Start the container again",
            );
            least = 1;
            kill(child, Signal::SIGTERM)?;
        }
    }
}
