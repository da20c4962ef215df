//! The clock for all times and deadlines, and the core thread's timer.
//!
//! Leases need clocks that run at the same speed on all hosts. When a time service corrects the
//! time of day, it also changes the speed of the kernel's boot clock, by up to 10%. Therefore vipd
//! uses the raw hardware clock, which is never corrected, plus the time that the host was
//! suspended.
//!
//! The kernel's gate can read only the boot clock; [`gate_deadline`] allows for the difference.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{
    ClockId as TimerClock, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags,
};
use nix::time::ClockId;
use vipd_formats::config::Lease;
use vipd_formats::types::Instant;

const NANOS_PER_SEC: u64 = 1_000_000_000;

/// How long the host was suspended since its boot. An interrupted reading is too low, never too
/// high.
static SUSPENDED: AtomicU64 = AtomicU64::new(0);

/// The current time: the raw hardware clock, plus the time that the host was suspended.
///
/// # Panics
/// If the kernel lacks one of the clocks, which every Linux since 2.6.39 has.
pub fn now() -> Instant {
    let read_suspended =
        || read(ClockId::CLOCK_BOOTTIME).saturating_sub(read(ClockId::CLOCK_MONOTONIC));
    let suspended = read_suspended();
    if SUSPENDED.fetch_max(suspended, Ordering::SeqCst) < suspended {
        // The host was just resumed. Read again, because the first reading may have been
        // interrupted.
        SUSPENDED.fetch_max(read_suspended().max(read_suspended()), Ordering::SeqCst);
    }
    Instant::from_nanos(read(ClockId::CLOCK_MONOTONIC_RAW) + SUSPENDED.load(Ordering::SeqCst))
}

/// The current time of the kernel's boot clock, which the gate uses. Never compare it with [`now`].
///
/// # Panics
/// As [`now`].
pub fn boot() -> Instant {
    Instant::from_nanos(read(ClockId::CLOCK_BOOTTIME))
}

fn read(clock: ClockId) -> u64 {
    let at = nix::time::clock_gettime(clock).expect("every supported kernel has this clock");
    // These clocks are never negative.
    at.tv_sec().unsigned_abs() * NANOS_PER_SEC + at.tv_nsec().unsigned_abs()
}

/// The gate's deadline on the boot clock, for a lease that ends at `until`.
///
/// While the time service corrects the boot clock, it may be 10% too slow. So the gate gets only a
/// share of the remaining time.
pub fn gate_deadline(until: Instant) -> Instant {
    // In this order, a pause between the two readings makes the deadline earlier, not later.
    let boot = boot();
    boot + Lease::gate_share(until.since(now()))
}

/// When a gate with this deadline on the boot clock closes, on the clock of [`now`].
///
/// That is never after the end of the lease: the margin of 1/9 is larger than the error of the boot
/// clock.
pub fn gate_open_until(deadline: Instant) -> Instant {
    let now = now();
    now + deadline.since(boot())
}

/// Waits until the next multiple of `period`, so that periodic tasks wake up together.
pub async fn next_period(period: Duration) {
    let now = now();
    // The runtime's clock may be a little fast: a task that woke up early must not run twice.
    tokio::time::sleep((now + period / 8).next_multiple(period).since(now)).await;
}

/// A deadline for epoll.
#[derive(Debug)]
pub struct Timer {
    fd: TimerFd,
    armed: Option<Instant>,
}

impl Timer {
    /// Creates a timer that is not armed.
    ///
    /// # Errors
    /// There are no file descriptors or memory left.
    pub fn new() -> io::Result<Self> {
        let flags = TimerFlags::TFD_NONBLOCK | TimerFlags::TFD_CLOEXEC;
        Ok(Self { fd: TimerFd::new(TimerClock::CLOCK_BOOTTIME, flags)?, armed: None })
    }

    /// Makes the timer readable at `deadline`, immediately if that has passed, and never for
    /// `None`. Costs nothing if the timer has this deadline already.
    ///
    /// The kernel has no timers for the raw clock. While the boot clock is corrected, the timer may
    /// be 10% too early or too late, so read the clock again afterwards.
    ///
    /// # Errors
    /// None is known for a valid time.
    pub fn arm(&mut self, deadline: Option<Instant>) -> io::Result<()> {
        if deadline == self.armed {
            return Ok(());
        }
        match deadline {
            // The kernel takes 0 as "never".
            Some(at) => self.fd.set(
                Expiration::OneShot(timespec((boot() + at.since(now())).nanos().max(1))),
                TimerSetTimeFlags::TFD_TIMER_ABSTIME,
            )?,
            None => self.fd.unset()?,
        }
        self.armed = deadline;
        Ok(())
    }

    /// Makes the timer unreadable after it has expired.
    pub fn clear(&mut self) {
        let mut expirations = [0; 8];
        if nix::unistd::read(&self.fd, &mut expirations).is_ok() {
            self.armed = None;
        }
    }
}

impl AsFd for Timer {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

fn timespec(nanos: u64) -> TimeSpec {
    let seconds = (nanos / NANOS_PER_SEC).try_into().unwrap_or(libc::time_t::MAX);
    let rest = (nanos % NANOS_PER_SEC).try_into().unwrap_or(0);
    TimeSpec::new(seconds, rest)
}

/// The kernel's id of the current boot.
///
/// # Errors
/// `/proc/sys` cannot be read.
pub fn boot_id() -> io::Result<String> {
    Ok(std::fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().to_owned())
}

/// The same as a number.
///
/// # Errors
/// `/proc/sys` cannot be read.
pub fn boot_number() -> io::Result<u128> {
    u128::from_str_radix(&boot_id()?.replace('-', ""), 16).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

    use super::*;

    fn readable(timer: &Timer, milliseconds: u16) -> bool {
        let mut fds = [PollFd::new(timer.as_fd(), PollFlags::POLLIN)];
        poll(&mut fds, PollTimeout::from(milliseconds)).unwrap() == 1
    }

    #[test]
    fn the_clock_goes_forward() {
        let first = now();
        assert!(first > Instant::BOOT);
        assert!(now() >= first);
    }

    #[test]
    fn the_gate_closes_in_time_while_the_time_service_corrects_the_clock() {
        let term = Duration::from_millis(220);
        // The kernel corrects a clock by 10% at most.
        for speed in [900_u32, 1000, 1100] {
            let passes = Lease::gate_share(term) * 1000 / speed;
            assert!(passes <= term, "{passes:?} at {speed}");
            assert!(passes >= term * 4 / 5, "{passes:?} at {speed}: too short to be of use");
        }
    }

    #[test]
    fn the_next_run_finds_out_how_long_the_gate_is_open() {
        let until = now() + Duration::from_secs(9);
        let found = gate_open_until(gate_deadline(until)).since(now());
        assert!(found <= Duration::from_secs(8) && found > Duration::from_secs(7), "{found:?}");
    }

    #[test]
    fn a_timer_expires_once_and_not_early() {
        let mut timer = Timer::new().unwrap();
        let deadline = now() + Duration::from_millis(5);
        timer.arm(Some(deadline)).unwrap();
        assert!(readable(&timer, 5000));
        assert!(now() + Duration::from_millis(1) >= deadline);
        timer.clear();
        assert!(!readable(&timer, 0));
        timer.arm(Some(deadline)).unwrap();
        assert!(readable(&timer, 5000), "a deadline that has passed expires at once");
    }

    #[test]
    fn a_timer_can_be_disarmed() {
        let mut timer = Timer::new().unwrap();
        timer.arm(Some(Instant::BOOT)).unwrap();
        assert!(readable(&timer, 5000), "the moment of boot has passed too");
        timer.arm(None).unwrap();
        assert!(!readable(&timer, 0));
    }

    #[test]
    fn the_latest_possible_deadline_is_valid() {
        let mut timer = Timer::new().unwrap();
        timer.arm(Some(Instant::from_nanos(u64::MAX))).unwrap();
        assert!(!readable(&timer, 0));
    }

    #[test]
    fn a_boot_has_a_stable_id() {
        assert_ne!(boot_number().unwrap(), 0);
        assert_eq!(boot_number().unwrap(), boot_number().unwrap());
    }
}
