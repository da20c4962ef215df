//! The end of a run because this host shuts down. The addresses move first, then the host goes on
//! with its shutdown.

use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::Notify;
use vipd_linux::process::shutdown_delay::{self, ShutdownDelay};

/// How long vipd waits for systemd's order to stop. Other programs may delay the shutdown, too, and
/// it may be cancelled.
const LIMIT: Duration = Duration::from_secs(30);

/// A shutdown of this host that has been announced.
#[derive(Debug)]
pub(crate) struct HostShutdown {
    /// `None` unless logind has announced it.
    delay: Option<ShutdownDelay>,
    /// Counts from the announcement, so that no order to stop is missed.
    stop: Signal,
    restart: Signal,
}

impl HostShutdown {
    /// Waits until somebody shuts this host down or reboots it.
    pub(crate) async fn announced(by_unit: &Notify) -> Option<Self> {
        let delay = tokio::select! {
            delay = shutdown_delay::announced() => Some(delay),
            () = by_unit.notified() => None,
        };
        let stop = signal(SignalKind::terminate()).ok()?;
        Some(Self { delay, stop, restart: signal(SignalKind::quit()).ok()? })
    }

    /// Lets the host go on with its shutdown, and waits until systemd orders vipd to stop. systemd
    /// would start vipd again if it ended before.
    pub(crate) async fn wait_for_stop(self) {
        let Self { delay, mut stop, mut restart } = self;
        drop(delay);
        tokio::select! {
            _ = stop.recv() => {}
            _ = restart.recv() => {}
            // After a cancelled shutdown systemd starts vipd again.
            () = tokio::time::sleep(LIMIT) => {}
        }
    }
}
