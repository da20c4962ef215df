//! Measures how long an address does not answer while it moves to this host.
//!
//! During the move, this host probes the address by ping or neighbour discovery. The gap begins with
//! the old holder's last answer, and ends when the kernel has the address here.

use std::net::IpAddr;
use std::time::Duration;

use vipd_formats::types::Instant;

/// The time between two probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(1);
/// Probing stops after this time.
const MAX_MOVE_TIME: Duration = Duration::from_secs(2);

/// The measurements of one group.
#[derive(Debug, Default)]
pub(crate) struct GapMeter {
    running: Option<Gap>,
    last: Option<Duration>,
}

impl GapMeter {
    /// A move to this host begins.
    pub(crate) fn begin(&mut self, now: Instant, ip: IpAddr) {
        *self = Self { running: Some(Gap::begin(now, ip)), last: None };
    }

    /// The address to probe, if a probe is due; schedules the next one.
    pub(crate) fn next_probe(&mut self, now: Instant) -> Option<IpAddr> {
        self.running.take_if(|gap| gap.is_over(now));
        let gap = self.running.as_mut()?;
        gap.ask(now).then_some(gap.ip)
    }

    /// Another host answered for `ip`.
    pub(crate) fn answered(&mut self, now: Instant, ip: IpAddr) {
        if let Some(gap) = &mut self.running {
            gap.answered(now, ip);
        }
    }

    pub(crate) fn address_added(&mut self, now: Instant, ip: IpAddr) {
        if let Some(gap) = self.running.take_if(|gap| gap.ip == ip) {
            self.last = gap.end(now);
        }
    }

    /// How long the address did not answer when this host took it.
    pub(crate) fn last(&self) -> Option<Duration> {
        self.last
    }

    /// This host no longer holds the address.
    pub(crate) fn forget(&mut self) {
        self.last = None;
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.running.map(|gap| gap.ask_at)
    }
}

/// The measurement for one move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Gap {
    ip: IpAddr,
    until: Instant,
    ask_at: Instant,
    answered: Option<Instant>,
}

impl Gap {
    fn begin(now: Instant, ip: IpAddr) -> Self {
        Self { ip, until: now + MAX_MOVE_TIME, ask_at: now, answered: None }
    }

    /// Whether a probe is due; schedules the next one.
    fn ask(&mut self, now: Instant) -> bool {
        let due = now >= self.ask_at;
        if due {
            self.ask_at = now + PROBE_INTERVAL;
        }
        due
    }

    /// Another host answered for `ip`.
    fn answered(&mut self, now: Instant, ip: IpAddr) {
        if ip == self.ip {
            self.answered = Some(now);
        }
    }

    /// Whether the time for the move is over.
    fn is_over(&self, now: Instant) -> bool {
        now >= self.until
    }

    /// The address is here. Returns the gap, if another host had answered before.
    fn end(&self, now: Instant) -> Option<Duration> {
        self.answered.map(|at| now.since(at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(us: u64) -> Instant {
        Instant::from_nanos(us * 1000)
    }

    #[test]
    fn from_the_last_answer_to_the_first_moment_here() {
        let ip = [192, 0, 2, 85].into();
        let mut gap = Gap::begin(at(0), ip);
        assert!(gap.ask(at(0)));
        assert!(!gap.ask(at(999)));
        gap.answered(at(400), ip);
        assert!(gap.ask(at(1000)));
        gap.answered(at(1400), ip);
        gap.answered(at(2000), [192, 0, 2, 1].into());
        assert_eq!(gap.end(at(3900)), Some(Duration::from_micros(2500)));
        assert_eq!(Gap::begin(at(0), ip).end(at(3900)), None, "nobody had it");
        assert!(!gap.is_over(at(1_999_999)) && gap.is_over(at(2_000_000)));
    }
}
