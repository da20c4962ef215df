//! Probes a unit for a check: whether it is active, and when that may have changed.

use std::time::{Duration, UNIX_EPOCH};

use futures_util::{FutureExt as _, StreamExt as _};

use super::Bus;
use super::bus::Session;
use super::snapshot::{ActiveState, LoadState, Snapshot};

/// A unit with its own connection, which is opened again after it was lost.
pub(crate) struct UnitProbe {
    bus: Bus,
    name: String,
    session: Option<Session>,
}

impl UnitProbe {
    pub(crate) fn new(bus: Bus, name: String) -> Self {
        Self { bus, name, session: None }
    }

    /// Whether the unit is active, in words. May be cancelled.
    ///
    /// # Errors
    /// systemd cannot be reached.
    pub(crate) async fn is_active(&mut self) -> Result<Result<String, String>, String> {
        let session = match &mut self.session {
            Some(session) => {
                // The state is read after these signals, so they can be discarded.
                while session.next_signal().now_or_never().is_some_and(|more| more) {}
                session
            }
            empty => empty.insert(Session::open(self.bus.clone(), self.name.clone()).await?),
        };
        match session.read().await {
            Ok(now) => Ok(self.evaluate(&now)),
            Err(why) => {
                self.session = None;
                Err(why.into())
            }
        }
    }

    fn evaluate(&self, now: &Snapshot) -> Result<String, String> {
        let Self { name, .. } = self;
        match (now.running(), now.load.known()) {
            (Some(_), _) => Ok(format!("{name} is {} ({})", now.active, now.sub)),
            (None, Some(LoadState::NotFound)) => Err(format!("there is no {name}")),
            (None, _) if now.active == ActiveState::Failed => {
                Err(format!("{name} failed: {}", now.end_reason()))
            }
            (None, _) => Err(format!("{name} is {} ({})", now.active, now.sub)),
        }
    }

    /// Waits until the unit may have changed; forever without a connection.
    pub(crate) async fn wait_for_change(&mut self) {
        match &mut self.session {
            Some(session) => {
                if !session.next_signal().await {
                    self.session = None;
                }
            }
            None => std::future::pending().await,
        }
    }
}

/// Whether a unit has been active or reloading for all of this time.
///
/// # Errors
/// systemd cannot be reached.
pub async fn has_run_for(unit: &str, time: Duration) -> Result<bool, String> {
    let session = Session::open(Bus::System, unit.to_owned()).await?;
    let now = session.read().await?;

    let since = UNIX_EPOCH + Duration::from_micros(now.active_since_us);
    Ok(now.running().is_some() && since.elapsed().is_ok_and(|age| age >= time))
}

/// How long ago a running unit was last reloaded. `None` if it was not, or if systemd cannot be reached.
pub async fn time_since_reload(unit: &str) -> Option<Duration> {
    let session = Session::open(Bus::System, unit.to_owned()).await.ok()?;
    let now = session.read().await.ok()?;

    let was_reloaded = now.running().is_some() && now.changed_us > now.active_since_us;
    if !was_reloaded {
        return None;
    }
    (UNIX_EPOCH + Duration::from_micros(now.changed_us)).elapsed().ok()
}

impl Session {
    /// Waits for a signal about the unit. Returns false if the connection is lost.
    async fn next_signal(&mut self) -> bool {
        tokio::select! {
            change = self.changes.next() => change.is_some(),
            job = self.jobs.next() => job.is_some(),
            // systemd appeared or disappeared, so the known state is outdated.
            _ = self.owner.next() => false,
        }
    }
}
