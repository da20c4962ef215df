//! Ends a daemon that hangs, so that systemd starts it again.
//!
//! systemd's own watchdog cannot tell a hang from a pause of the whole machine, and would kill a
//! healthy daemon as the machine wakes. So its limit is long, and a thread here counts only the time
//! in which that thread has run itself.

use std::io;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::time::Duration;

use nix::sys::signal::{Signal, raise};

use super::notify;

/// A pause of any length counts as one step.
const STEP: Duration = Duration::from_millis(1200);
/// How long the log gets to write the last line.
const LOG_TIME: Duration = Duration::from_millis(50);
const STACK_SIZE: usize = 64 << 10;

/// The guard ends when this is dropped.
#[derive(Debug)]
pub struct HangGuard(SyncSender<Duration>);

impl HangGuard {
    /// Starts the thread, which waits for the first sign of life without a limit.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start() -> io::Result<Self> {
        let (sender, signs) = mpsc::sync_channel(1);
        let thread = std::thread::Builder::new().name("vipd-guard".to_owned());
        thread.stack_size(STACK_SIZE).spawn(move || {
            // A daemon that stops has no core thread left to answer, and systemd limits its time.
            if wait_for_hang(&signs) && !notify::is_stopping() {
                tracing::error!(
                    "vipd hangs, and ends itself so that it is restarted. Another host takes over if \
                     it can. Please report this fault"
                );
                std::thread::sleep(LOG_TIME);
                let _ = raise(Signal::SIGKILL);
            }
        })?;
        Ok(Self(sender))
    }

    /// The daemon works, and will say so again within `limit`.
    pub fn feed(&self, limit: Duration) {
        // A sign that is still unread does as well.
        let _ = self.0.try_send(limit);
    }
}

/// Returns `false` if the guard has ended without a hang.
fn wait_for_hang(signs: &Receiver<Duration>) -> bool {
    let Ok(mut left) = signs.recv() else { return false };
    while !left.is_zero() {
        left = match signs.recv_timeout(left.min(STEP)) {
            Ok(limit) => limit,
            Err(RecvTimeoutError::Timeout) => left.saturating_sub(STEP),
            Err(RecvTimeoutError::Disconnected) => return false,
        };
    }
    true
}
