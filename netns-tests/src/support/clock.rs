//! The clock of the lab.

use std::time::{Duration, Instant};

use nix::sys::time::TimeSpec;
use nix::time::{ClockId, clock_gettime};

/// A moment on the wall clock, in nanoseconds since the epoch.
///
/// The kernel stamps packets with this clock, so the times of probes, captures and address events
/// can be compared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stamp(u64);

impl Stamp {
    /// The current time.
    ///
    /// # Panics
    /// Without a wall clock, which Linux always has.
    pub fn now() -> Self {
        Self::from(clock_gettime(ClockId::CLOCK_REALTIME).expect("the wall clock is always there"))
    }

    /// From nanoseconds since the epoch.
    pub const fn from_nanos(nanos: u64) -> Self {
        Self(nanos)
    }

    /// From nanoseconds since boot, as the daemons count.
    pub fn of_boot_clock(nanos: u64) -> Self {
        let ago = vipd_linux::system::clock::now().nanos().saturating_sub(nanos);
        Self(Self::now().0.saturating_sub(ago))
    }

    /// Nanoseconds since the epoch.
    pub const fn nanos(self) -> u64 {
        self.0
    }

    /// Time from `earlier` to this moment; zero if it is not earlier.
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    /// The moment `d` before this one.
    #[must_use]
    pub fn before(self, d: Duration) -> Self {
        Self(self.0.saturating_sub(u64::try_from(d.as_nanos()).unwrap_or(u64::MAX)))
    }
}

impl From<TimeSpec> for Stamp {
    fn from(t: TimeSpec) -> Self {
        let seconds = u64::try_from(t.tv_sec()).unwrap_or_default();
        Self(seconds * 1_000_000_000 + u64::try_from(t.tv_nsec()).unwrap_or_default())
    }
}

impl std::ops::Add<Duration> for Stamp {
    type Output = Self;

    fn add(self, d: Duration) -> Self {
        Self(self.0 + u64::try_from(d.as_nanos()).unwrap_or(u64::MAX / 2))
    }
}

/// Factor for all timeouts. A timeout only ends a test that hangs, so it is generous: a busy
/// machine must not fail a test.
pub(crate) const TIMEOUT_FACTOR: u32 = 3;

/// Calls `done` again and again until it returns true, for states that nothing reports as an event.
/// An error counts as "not yet", because the program that was asked may still be starting.
///
/// # Errors
/// When the time is up: the last error of `done`, or else [`crate::Error::Timeout`].
pub fn wait_until(
    what: &str,
    within: Duration,
    mut done: impl FnMut() -> crate::Result<bool>,
) -> crate::Result<Stamp> {
    let begin = Instant::now();
    let deadline = begin + within * TIMEOUT_FACTOR;
    loop {
        let answer = done();
        if answer.as_ref().is_ok_and(|done| *done) {
            return Ok(Stamp::now());
        }
        if Instant::now() >= deadline {
            answer?;
            return Err(crate::Error::Timeout {
                what: what.to_owned(),
                within: within * TIMEOUT_FACTOR,
            });
        }
        // Most questions start a program. Asked without a pause, they would make the machine busy.
        pause((begin.elapsed() / 8).clamp(Duration::from_millis(2), Duration::from_millis(100)));
    }
}

/// Sleeps for `d`.
pub fn pause(d: Duration) {
    std::thread::sleep(d);
}
