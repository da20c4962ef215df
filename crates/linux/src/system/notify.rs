//! Tells systemd about readiness, status, reloads and the watchdog. Does nothing without
//! `NOTIFY_SOCKET`.
//!
//! A separate thread sends. While systemd hangs, its socket fills up, and a sender has to wait.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use sd_notify::NotifyState;
use vipd_formats::types::Instant;

/// A pause of this length never counts as a hang. Even with a short lease, it cuts no
/// connection if it hits a backup or all hosts.
const HARMLESS_PAUSE: Duration = Duration::from_secs(2);
/// `WatchdogSec=` of the packaged units.
const PACKAGED_LIMIT: Duration = Duration::from_secs(55);
/// The longest time between two queries of the core.
const LONGEST_PERIOD: Duration = Duration::from_secs(1);
/// How often [`stay_alive`] pings.
const LAST_PINGS: Duration = Duration::from_millis(500);

/// How many messages may wait. Only a change of the daemon's state may use the second half.
const QUEUE: usize = 256;

static IS_STOPPING: AtomicBool = AtomicBool::new(false);
static WAITING: AtomicUsize = AtomicUsize::new(0);
static SENDER: LazyLock<Option<SyncSender<String>>> = LazyLock::new(start_sender);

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

/// Keeps the watchdog from killing a daemon that does its last work, when no core thread may be left
/// to answer. It never returns, so that work must have limits of its own.
///
/// systemd turns the watchdog off when it stops a service, but any ping after that turns it on again.
pub async fn stay_alive() {
    IS_STOPPING.store(true, Ordering::Relaxed);
    loop {
        send(&[NotifyState::Watchdog]);
        tokio::time::sleep(LAST_PINGS).await;
    }
}

/// Whether the daemon does that last work.
pub fn is_stopping() -> bool {
    IS_STOPPING.load(Ordering::Relaxed)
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

    /// How often to query the core and ping: at least three times within the limit, so that one lost query
    /// does no harm.
    pub fn period(self) -> Duration {
        LONGEST_PERIOD.min(self.limit / 3)
    }

    /// Whether the daemon is to notice a hang by itself. A limit that an administrator has set applies
    /// alone.
    pub fn needs_guard(self) -> bool {
        self.limit == PACKAGED_LIMIT
    }

    /// After this time without an answer of the core, the daemon hangs. That outlasts a pause of
    /// `patience`, even one that begins just before a query.
    pub fn hang_limit(patience: Duration) -> Duration {
        patience.max(HARMLESS_PAUSE) + LONGEST_PERIOD
    }

    /// The limit for systemd, which is never shorter than that of the unit.
    fn limit_for(self, patience: Duration) -> Duration {
        self.limit.max(Self::hang_limit(patience))
    }

    /// Pings if the core answered recently, at `answered`. Returns whether it did. Each ping also
    /// sets the limit, which thus follows a reload.
    ///
    /// The service runtime must not ping on its own: the core thread may hang while the runtime
    /// works.
    pub fn ping(self, answered: Instant, now: Instant, patience: Duration) -> bool {
        let is_fresh = now.since(answered) <= self.period();
        if is_fresh {
            match u32::try_from(self.limit_for(patience).as_micros()) {
                Ok(limit) => send(&[NotifyState::WatchdogUsec(limit), NotifyState::Watchdog]),
                // The unit already allows more than an hour.
                Err(_) => send(&[NotifyState::Watchdog]),
            }
        }
        is_fresh
    }
}

/// A newline would start another message to systemd.
fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn send(states: &[NotifyState<'_>]) {
    let is_routine = matches!(
        states,
        [NotifyState::Status(_) | NotifyState::Watchdog | NotifyState::WatchdogUsec(_), ..]
    );
    let room = if is_routine { QUEUE / 2 } else { QUEUE };
    if std::env::var_os("NOTIFY_SOCKET").is_none() || WAITING.load(Ordering::Relaxed) >= room {
        return;
    }

    let message = states.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n");
    let Some(sender) = &*SENDER else { return deliver(&message) };
    WAITING.fetch_add(1, Ordering::Relaxed);
    if sender.try_send(message).is_err() {
        WAITING.fetch_sub(1, Ordering::Relaxed);
    }
}

/// `None` if the host can start no thread.
fn start_sender() -> Option<SyncSender<String>> {
    let (sender, messages) = sync_channel::<String>(QUEUE);
    let send_all = move || {
        for message in messages {
            deliver(&message);
            WAITING.fetch_sub(1, Ordering::Relaxed);
        }
    };
    std::thread::Builder::new().name("vipd-notify".into()).spawn(send_all).ok()?;
    Some(sender)
}

fn deliver(message: &str) {
    if let Err(error) = sd_notify::notify(&[NotifyState::Custom(message)]) {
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
        assert!(watchdog.ping(at(5000), at(6000), Duration::ZERO));
        assert!(!watchdog.ping(at(5000), at(6001), Duration::ZERO));
        assert!(
            watchdog.ping(at(6000), at(5000), Duration::ZERO),
            "answered after the clock was read"
        );
    }

    #[test]
    fn the_packaged_units_get_the_guard() {
        for unit in [
            include_str!("../../../../systemd/vipd.service"),
            include_str!("../../../../systemd/vipd-witness.service"),
        ] {
            assert!(unit.contains(&format!("\nWatchdogSec={PACKAGED_LIMIT:?}\n")));
        }
    }

    #[test]
    fn a_status_cannot_contain_another_message() {
        assert_eq!(one_line("Active\nMAINPID=1"), "Active MAINPID=1");
    }

    #[test]
    fn the_limit_follows_the_patience_and_is_never_below_that_of_the_unit() {
        for (unit, patience, limit) in
            [(2000, 220, 3000), (3000, 10_000, 11_000), (60_000, 3000, 60_000)]
        {
            let watchdog = Watchdog::new(Duration::from_millis(unit));
            assert_eq!(watchdog.limit_for(Duration::from_millis(patience)).as_millis(), limit);
        }
    }
}
