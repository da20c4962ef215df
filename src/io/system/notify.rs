//! Tells systemd about readiness, status, reloads and the watchdog. Does nothing without
//! `NOTIFY_SOCKET`.

use std::time::Duration;

use sd_notify::NotifyState;

use crate::types::Instant;

/// The daemon is ready: it has read its configuration, and its sockets and its API are open.
pub fn ready(status: &str) {
    send(&[NotifyState::Ready, NotifyState::Status(&one_line(status))]);
}

/// Sets the status line of `systemctl status`.
pub fn status(text: &str) {
    send(&[NotifyState::Status(&one_line(text))]);
}

/// A reload begins (`Type=notify-reload`); [`ready`] ends it.
pub fn reloading() {
    match NotifyState::monotonic_usec_now() {
        Ok(now) => send(&[NotifyState::Reloading, now]),
        Err(error) => tracing::debug!(%error, "CLOCK_MONOTONIC"),
    }
}

/// The daemon is alive although its core thread has ended.
pub fn alive() {
    send(&[NotifyState::Watchdog]);
}

/// The daemon is stopping cleanly.
pub fn stopping(status: &str) {
    send(&[NotifyState::Stopping, NotifyState::Status(&one_line(status))]);
}

/// systemd's watchdog for this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Watchdog {
    limit: Duration,
}

impl Watchdog {
    /// The watchdog of this process's unit, if it has one.
    pub fn from_env() -> Option<Self> {
        sd_notify::watchdog_enabled().filter(|l| !l.is_zero()).map(Self::new)
    }

    /// A watchdog that expires after `limit` without a ping.
    pub const fn new(limit: Duration) -> Self {
        Self { limit }
    }

    /// How often to query the core and ping: three times within the limit, so that one lost query
    /// does no harm.
    pub fn period(self) -> Duration {
        self.limit / 3
    }

    /// Pings if the core answered recently, at `answered`. Returns whether it did.
    ///
    /// The service runtime must not ping on its own: the core thread may hang while the runtime
    /// works.
    pub fn ping(self, answered: Instant, now: Instant) -> bool {
        let is_fresh = now.since(answered) <= self.period();
        if is_fresh {
            send(&[NotifyState::Watchdog]);
        }
        is_fresh
    }
}

/// A newline would start another message to systemd.
fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn send(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::debug!(%error, "cannot notify systemd");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recent_answer_of_the_core_causes_a_ping() {
        let watchdog = Watchdog::new(Duration::from_secs(3));
        let at = |ms: u64| Instant::from_nanos(ms * 1_000_000);
        assert!(watchdog.ping(at(5000), at(6000)));
        assert!(!watchdog.ping(at(5000), at(6001)));
        assert!(watchdog.ping(at(6000), at(5000)), "answered after the clock was read");
    }

    #[test]
    fn a_status_cannot_contain_another_message() {
        assert_eq!(one_line("Active\nMAINPID=1"), "Active MAINPID=1");
    }
}
