//! Keeps the kernel from taking a busy real-time thread for one that is stuck.
//!
//! The kernel kills the process if such a thread [runs for too long](super::realtime::limit_running)
//! without waiting. But under overload there is always more work, and a restart would only add to it.
//! So a thread that gets on with its work pauses now and then, unless it has had to wait anyway.

use std::time::Duration;

use nix::sys::resource::{UsageWho, getrusage};
use vipd_formats::types::Instant;

/// A thread that has not waited for this long pauses.
const INTERVAL: Duration = Duration::from_millis(250);
const PAUSE: Duration = Duration::from_millis(1);
/// After this many pauses in a row, which take half a minute, the thread pauses far more often. Otherwise
/// endless work would keep a processor from the proxy for good.
const RARE_PAUSES: u32 = 120;
const SHORT_INTERVAL: Duration = Duration::from_millis(3);

/// The pauses of one thread.
#[derive(Debug)]
pub struct Pacer {
    check_at: Instant,
    /// How often the thread had waited at the last check.
    waits: libc::c_long,
    pauses_in_a_row: u32,
}

impl Default for Pacer {
    fn default() -> Self {
        Self { check_at: Instant::BOOT, waits: 0, pauses_in_a_row: 0 }
    }
}

impl Pacer {
    /// Pauses if that is due. Call it between two pieces of work.
    #[expect(clippy::disallowed_methods, reason = "only a wait restarts the kernel's count")]
    pub fn pause_if_busy(&mut self, now: Instant) {
        if now < self.check_at {
            return;
        }
        let is_endless = self.pauses_in_a_row >= RARE_PAUSES;
        self.check_at = now + if is_endless { SHORT_INTERVAL } else { INTERVAL };

        let Some(waits) = count_waits() else { return };
        if waits == self.waits {
            std::thread::sleep(PAUSE);
            self.waits = count_waits().unwrap_or(waits);
            self.pauses_in_a_row = self.pauses_in_a_row.saturating_add(1);
        } else {
            self.waits = waits;
            self.pauses_in_a_row = 0;
        }
    }
}

/// How often the calling thread has given up the processor of its own accord.
fn count_waits() -> Option<libc::c_long> {
    let usage = getrusage(UsageWho::RUSAGE_THREAD).ok()?;
    Some(usage.voluntary_context_switches())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Calls the pacer in this many intervals, and returns how often the thread waited meanwhile.
    fn work(pacer: &mut Pacer, intervals: u32) -> u32 {
        let before = count_waits().unwrap();
        for _ in 0..intervals {
            pacer.pause_if_busy(pacer.check_at);
        }
        u32::try_from(count_waits().unwrap() - before).unwrap()
    }

    #[test]
    fn a_thread_that_never_waits_pauses_however_long_that_lasts() {
        let mut pacer = Pacer::default();

        assert!(work(&mut pacer, 20) >= 10);
        assert!(work(&mut pacer, 4 * RARE_PAUSES) >= 2 * RARE_PAUSES);
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "it stands for any wait")]
    fn a_wait_makes_the_pause_needless_and_begins_a_new_row() {
        let mut pacer = Pacer::default();
        work(&mut pacer, 2 * RARE_PAUSES);

        std::thread::sleep(20 * PAUSE);
        work(&mut pacer, 1);

        assert_eq!(pacer.pauses_in_a_row, 0);
    }
}
