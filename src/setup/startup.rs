//! The start of a run. Signals are handled from the beginning, and files that cannot be read yet
//! are tried again, as is the name of the host.

use std::io;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{Signal, SignalKind, signal};
use vipd_formats::backoff::Backoff;
use vipd_linux::process::spawn::raise_descriptor_limit;
use vipd_linux::system::notify;

use crate::cli::exit;

/// Threads for blocking work that are always there. Without any, tokio panics if no thread can be
/// made, as on a host that has run out of them.
const THREADS: usize = 4;
/// How long each of them is busy at the start, so that tokio makes the next one.
const BUSY_MS: u8 = 5;
/// The first and the longest pause before a file is read again.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(300), Duration::from_secs(4));
/// How often files are read before vipd ends and systemd starts it again.
const ATTEMPTS: usize = 6;
/// How often a file must show the same mistake before vipd ends because of it.
const SAME_ERROR: usize = 4;

/// How long a failed start takes at least. systemd stops trying if a unit starts ten times in a
/// minute.
const FAILED_START: Duration = Duration::from_millis(6500);

/// What a signal asks of the daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SignalRequest {
    /// Give up every address, then end.
    Stop(&'static str),
    /// End, and leave every address to the next run.
    Leave(&'static str),
    /// Read the configuration again.
    Reload,
}

/// The signals that this process handles. Those that arrive early wait here.
pub(crate) struct Signals {
    term: Signal,
    int: Signal,
    quit: Signal,
    hup: Signal,
    usr2: Signal,
    /// Whether SIGUSR2 acts as SIGQUIT. A process without addresses ignores it.
    usr2_leaves: bool,
    /// Prints the state of keepalived. Without a handler it would end vipd.
    _usr1: Signal,
}

impl Signals {
    fn listen(is_node: bool) -> io::Result<Self> {
        Ok(Self {
            term: signal(SignalKind::terminate())?,
            int: signal(SignalKind::interrupt())?,
            quit: signal(SignalKind::quit())?,
            hup: signal(SignalKind::hangup())?,
            usr2: signal(SignalKind::user_defined2())?,
            usr2_leaves: is_node,
            _usr1: signal(SignalKind::user_defined1())?,
        })
    }

    /// A second listener, which gets each signal, too.
    pub(crate) fn duplicate(&self, runtime: &Runtime) -> io::Result<Self> {
        let _inside = runtime.enter();
        Self::listen(self.usr2_leaves)
    }

    /// Waits for the next signal. No signal is lost if the future is dropped.
    pub(crate) async fn next(&mut self) -> SignalRequest {
        tokio::select! {
            _ = self.term.recv() => SignalRequest::Stop("SIGTERM"),
            _ = self.int.recv() => SignalRequest::Stop("SIGINT"),
            _ = self.quit.recv() => SignalRequest::Leave("SIGQUIT"),
            _ = self.usr2.recv(), if self.usr2_leaves => SignalRequest::Leave("SIGUSR2"),
            _ = self.hup.recv() => SignalRequest::Reload,
        }
    }
}

/// The runtime of everything but the core thread, and the signals.
pub(crate) fn begin(is_node: bool) -> io::Result<(Runtime, Signals)> {
    raise_descriptor_limit();
    // If the host can make no thread, this fails with an error; tokio would panic later.
    std::thread::Builder::new().spawn(|| {})?.join().map_err(|_| io::ErrorKind::Other)?;
    let runtime = Builder::new_current_thread()
        .enable_all()
        .thread_keep_alive(Duration::from_secs(u32::MAX.into()))
        .build()?;
    let signals = {
        let _inside = runtime.enter();
        Signals::listen(is_node)?
    };
    for _ in 0..THREADS {
        drop(runtime.spawn_blocking(|| nix::poll::poll(&mut [], BUSY_MS)));
    }
    Ok((runtime, signals))
}

/// Delays the end of a run that could not start, if systemd starts the next one. Returns the signal
/// that ended the wait early.
pub(crate) async fn slow_down(mut signals: Signals) -> Option<SignalRequest> {
    std::env::var_os("NOTIFY_SOCKET")?;
    tokio::time::timeout(FAILED_START, signals.next()).await.ok()
}

/// Why files were not read.
#[derive(Debug)]
pub(crate) struct Refused {
    /// The exit code.
    pub(crate) code: u8,
    pub(crate) why: String,
    /// Whether vipd was stopped by a signal.
    pub(crate) is_stop: bool,
}

/// Failed attempts to read the files.
#[derive(Default)]
struct Attempts {
    count: usize,
    /// How many in a row failed with the same error.
    same_error: usize,
    /// The last error.
    why: String,
}

impl Attempts {
    /// Counts a failed attempt. Returns the exit code, or `None` to try again. Somebody may be just
    /// writing the file, so a mistake counts once it has been the same for two seconds.
    fn failed(&mut self, why: &str, is_temporary: bool) -> Option<u8> {
        self.count += 1;
        let same = std::mem::replace(&mut self.why, why.to_owned()) == why;
        self.same_error = if same { self.same_error + 1 } else { 1 };
        if self.same_error >= SAME_ERROR && !is_temporary {
            return Some(exit::CONFIG);
        }
        (self.count >= ATTEMPTS).then_some(exit::FAILED)
    }
}

/// Reads files with `load` until that succeeds, a signal arrives, or further attempts are useless.
pub(crate) async fn read<T, E: std::fmt::Display>(
    signals: &mut Signals,
    load: impl Fn() -> Result<T, E>,
    is_temporary: impl Fn(&E) -> bool,
    tell: impl Fn(&str),
) -> Result<T, Refused> {
    let mut attempts = Attempts::default();
    let mut pause = Duration::ZERO;
    loop {
        let error = match load() {
            Ok(loaded) => return Ok(loaded),
            Err(error) => error,
        };
        let (why, is_temporary) = (error.to_string(), is_temporary(&error));
        if is_temporary && why != attempts.why {
            tell(&format!(
                "{why}; trying again. vipd does not start until this is repaired: run `vipctl \
                 doctor`"
            ));
            notify::status(&format!("waiting: {why}"));
        }
        if let Some(code) = attempts.failed(&why, is_temporary) {
            return Err(Refused { code, why, is_stop: false });
        }

        pause = PAUSES.after(pause);
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            request = signals.next() => if request != SignalRequest::Reload {
                let is_stop = matches!(request, SignalRequest::Stop(_));
                return Err(Refused { code: exit::OK, why, is_stop });
            }
        }
    }
}

pub(crate) type Started = (Runtime, Signals);

#[cfg(test)]
mod tests {
    use super::*;

    /// The exit code after these attempts, each with its error and whether that is temporary.
    fn status(all: &[(&str, bool)]) -> Option<u8> {
        let mut attempts = Attempts::default();
        all.iter().find_map(|(why, is_temporary)| attempts.failed(why, *is_temporary))
    }

    #[test]
    fn only_a_mistake_that_stays_for_a_while_ends_vipd_for_good() {
        assert_eq!(status(&[("line 3", false); SAME_ERROR]), Some(exit::CONFIG));
        assert_eq!(status(&[("line 3", false); SAME_ERROR - 1]), None, "half of a file");
        assert_eq!(status(&[("line 3", false), ("line 7", false)]), None, "being written");
        assert_eq!(status(&[("gone", true); ATTEMPTS - 1]), None);
        assert_eq!(status(&[("gone", true); ATTEMPTS]), Some(exit::FAILED));
    }
}
