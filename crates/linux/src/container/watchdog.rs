//! Decides when process 1 takes the daemon for hung. The daemon reports to it as it does to systemd,
//! and the limits for the start and the stop are those of `vipd.service`.

use std::time::Duration;

/// The daemon lengthens this to suit its configuration. Unlike systemd, process 1 counts no pause,
/// so the daemon needs no guard of its own.
pub(super) const RUNNING: Duration = Duration::from_secs(2);
/// `TimeoutStartSec=`.
const STARTING: Duration = Duration::from_secs(30);
/// `TimeoutStopSec=`.
const STOPPING: Duration = Duration::from_secs(45);
/// How often process 1 looks at the time, in milliseconds.
pub(super) const TICK_MS: u16 = 500;

#[derive(Debug)]
pub(super) struct Watchdog {
    limit: Duration,
    silence: Duration,
    is_stopping: bool,
}

impl Watchdog {
    pub(super) fn new() -> Self {
        Self { limit: STARTING, silence: Duration::ZERO, is_stopping: false }
    }

    /// Takes one line of a message in the format of `sd_notify(3)`.
    pub(super) fn hear(&mut self, line: &str) {
        match line.split_once('=') {
            // A witness starts anew in the same process.
            Some(("READY", _)) if self.is_stopping => *self = Self::new(),
            Some(("WATCHDOG", _)) => self.silence = Duration::ZERO,
            Some(("WATCHDOG_USEC", micros)) if !self.is_stopping => {
                self.limit = micros.parse().map_or(self.limit, Duration::from_micros);
            }
            // The last hooks run after the last ping.
            Some(("STOPPING", _)) => (self.limit, self.is_stopping) = (STOPPING, true),
            Some(_) | None => {}
        }
    }

    /// Counts the time that process 1 has waited. More than a tick means that the whole container
    /// was paused, which is no fault of the daemon.
    pub(super) fn count(&mut self, waited: Duration) {
        self.silence += waited.min(Duration::from_millis(TICK_MS.into()));
    }

    /// The limit, if the daemon has been silent for longer.
    pub(super) fn exceeded(&self) -> Option<Duration> {
        (self.silence > self.limit).then_some(self.limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// For how many seconds the daemon may be silent after these lines.
    fn patience(lines: &[&str]) -> u32 {
        let mut watchdog = Watchdog::new();
        for line in lines {
            watchdog.hear(line);
        }
        let mut tenths = 0;
        while watchdog.exceeded().is_none() {
            watchdog.count(Duration::from_millis(100));
            tenths += 1;
        }
        tenths / 10
    }

    #[test]
    fn the_limit_follows_the_phase_of_the_daemon() {
        let ping = "WATCHDOG_USEC=4000000";
        assert_eq!(patience(&[]), 30);
        assert_eq!(patience(&[ping, "READY=1", "WATCHDOG_USEC=soon", ""]), 4);
        assert_eq!(patience(&[ping, "STOPPING=1", ping]), 45);
        assert_eq!(patience(&["STOPPING=1", "READY=1", ping]), 4);
    }

    #[test]
    fn pauses_of_the_whole_container_are_no_hang() {
        let mut watchdog = Watchdog::new();
        watchdog.hear("WATCHDOG_USEC=3000000");
        for _ in 0..10 {
            watchdog.count(Duration::from_mins(1));
            assert_eq!(watchdog.exceeded(), None);
            watchdog.hear("WATCHDOG=1");
        }
    }

    #[test]
    fn the_limits_are_those_of_the_unit() {
        let unit = include_str!("../../../../systemd/vipd.service");
        for (key, limit) in [("TimeoutStartSec", STARTING), ("TimeoutStopSec", STOPPING)] {
            assert!(unit.contains(&format!("\n{key}={limit:?}\n")), "{key}");
        }
    }
}
