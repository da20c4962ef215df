//! The duties of process 1: it reaps orphans, passes signals on, and kills a daemon that hangs. The
//! daemon is its child, because a process that reaps all children would take the exit statuses of the
//! daemon's scripts.

#![allow(unsafe_code, reason = "fork, and the environment of its child")]

use std::fs::{self, Permissions};
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixDatagram;
use std::path::Path;

use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{ForkResult, Pid, fork};

use crate::system::{clock, file, notify, rights};

use super::say;
use super::watchdog::{self, Watchdog};

/// A process that the daemon needs beside it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Helper {
    pub(super) pid: Pid,
    /// Completes "the process for".
    pub(super) purpose: &'static str,
}

/// The signals that end vipd.
pub(super) fn ending_signals() -> SigSet {
    Signal::SIGTERM | Signal::SIGINT | Signal::SIGQUIT | Signal::SIGUSR2
}

/// Returns `None` in the child, and the child's exit status in process 1. If a helper ends, the child
/// is stopped, so that the container starts anew. No other thread may exist.
pub(super) fn split(helpers: Vec<Helper>, runtime_dir: &Path) -> io::Result<Option<u8>> {
    let path = std::path::absolute(runtime_dir.join("notify.sock"))?;
    let messages = listen(&path).inspect_err(|error| {
        say(&format!(
            "cannot create {}: {error}. If vipd hangs, you will have to restart the container",
            path.display()
        ));
    });
    let signals = ending_signals() | Signal::SIGHUP | Signal::SIGCHLD;
    signals.thread_block()?;
    // SAFETY: this process has one thread, so the child finds no lock taken.
    let ForkResult::Parent { child } = (unsafe { fork() })? else {
        if messages.is_ok() {
            #[allow(clippy::disallowed_methods, reason = "this process has one thread")]
            // SAFETY: no other thread can read the environment meanwhile.
            unsafe {
                std::env::set_var("NOTIFY_SOCKET", path);
                std::env::set_var("WATCHDOG_USEC", watchdog::RUNNING.as_micros().to_string());
                std::env::remove_var("WATCHDOG_PID");
            }
        }
        signals.thread_unblock()?;
        return Ok(None);
    };
    rights::drop_capabilities()?;
    let supervisor = Supervisor {
        daemon: child,
        helpers,
        signals: SignalFd::with_flags(&signals, SfdFlags::SFD_NONBLOCK)?,
        messages: messages.ok(),
        watchdog: Watchdog::new(),
        has_lost_helper: false,
    };
    supervisor.run().map(Some)
}

fn listen(path: &Path) -> io::Result<UnixDatagram> {
    // Another container may run with the same directory. Its daemon would be killed for its silence.
    if UnixDatagram::unbound()?.connect(path).is_ok() {
        return Err(io::ErrorKind::AddrInUse.into());
    }
    file::remove(path)?;
    let socket = UnixDatagram::bind(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o600))?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

struct Supervisor {
    daemon: Pid,
    helpers: Vec<Helper>,
    signals: SignalFd,
    /// Where the daemon reports; `None` if it is not watched.
    messages: Option<UnixDatagram>,
    watchdog: Watchdog,
    has_lost_helper: bool,
}

impl Supervisor {
    /// Returns the exit status of the container.
    fn run(mut self) -> io::Result<u8> {
        loop {
            if let Some(status) = self.reap()? {
                return Ok(status.max(self.has_lost_helper.into()));
            }
            self.wait()?;
            self.pass_signals()?;
            self.watch()?;
        }
    }

    /// Collects the processes that have ended. Returns the exit status of the daemon, if it is one.
    fn reap(&mut self) -> io::Result<Option<u8>> {
        loop {
            let (pid, status) = match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
                Ok(WaitStatus::Exited(pid, status)) => (pid, status),
                Ok(WaitStatus::Signaled(pid, signal, _)) => (pid, 128 + signal as i32),
                // An orphan was ended by a signal without a name.
                Err(nix::Error::EINVAL) => continue,
                Err(error) => return Err(error.into()),
                Ok(_) => return Ok(None),
            };
            if pid == self.daemon {
                return Ok(Some(u8::try_from(status).unwrap_or(u8::MAX)));
            }
            if let Some(helper) = self.helpers.iter().find(|helper| helper.pid == pid) {
                say(&format!(
                    "the process for {} has ended, so vipd stops. Start the container again",
                    helper.purpose
                ));
                self.has_lost_helper = true;
                kill(self.daemon, Signal::SIGTERM)?;
            }
        }
    }

    /// Waits for a signal, a message or the next tick.
    fn wait(&mut self) -> io::Result<()> {
        let mut sources = vec![PollFd::new(self.signals.as_fd(), PollFlags::POLLIN)];
        if let Some(messages) = &self.messages {
            sources.push(PollFd::new(messages.as_fd(), PollFlags::POLLIN));
        }
        let began = clock::now();
        match poll(&mut sources, watchdog::TICK_MS) {
            Ok(_) | Err(nix::Error::EINTR) => {}
            Err(error) => return Err(error.into()),
        }
        self.watchdog.count(clock::now().since(began));
        Ok(())
    }

    fn pass_signals(&self) -> io::Result<()> {
        while let Some(received) = self.signals.read_signal()? {
            let signal = Signal::try_from(received.ssi_signo.cast_signed())?;
            if signal != Signal::SIGCHLD {
                kill(self.daemon, signal)?;
            }
        }
        Ok(())
    }

    /// Reads the messages of the daemon, and kills it if it has been silent for too long.
    fn watch(&mut self) -> io::Result<()> {
        let Some(messages) = &self.messages else { return Ok(()) };
        let mut message = [0; 256];
        while let Ok(length) = messages.recv(&mut message) {
            for line in String::from_utf8_lossy(&message[..length]).lines() {
                self.watchdog.hear(line);
                if line == "READY=1" {
                    // Podman may pass this on to a unit that waits for it.
                    notify::ready("running");
                }
            }
        }
        if let Some(limit) = self.watchdog.exceeded() {
            kill(self.daemon, Signal::SIGKILL)?;
            self.messages = None;
            say(&format!(
                "vipd has not responded for {limit:?}, so it was killed. Another host takes over if \
                 it can. The container now ends, so that its engine can start it again"
            ));
        }
        Ok(())
    }
}
