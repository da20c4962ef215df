//! Asks systemd what it is doing: whether it restarts this process, and whether it still boots.

use std::time::Duration;

use tokio::sync::Mutex;
use vipd_formats::types::Instant;
use zbus::OwnedObjectPath;
use zbus::proxy::CacheProperties;

use super::clock;

/// How long to wait for systemd. Without an answer, the stop counts as final.
const LIMIT: Duration = Duration::from_millis(300);
const ADVICE: &str = "Another host takes over if it can. Check `systemctl status dbus`";
/// A variable that systemd sets for its services.
const SERVICE_VARIABLE: &str = "INVOCATION_ID";
/// The type of systemd's job for `restart`, and for `try-restart` of a running unit.
const RESTART: &str = "restart";

/// Whether systemd will start this process again right after stopping it. False without systemd and
/// if it does not answer in time. Only a unit without `RestartKillSignal=` needs that: a copy of an old
/// one, or that of the earlier release during a roll-back.
pub async fn is_restart() -> bool {
    if std::env::var_os(SERVICE_VARIABLE).is_none() {
        return false;
    }
    match tokio::time::timeout(LIMIT, pending_job()).await {
        Ok(Ok(job)) => job.as_deref() == Some(RESTART),
        Ok(Err(error)) => {
            tracing::warn!(
                "cannot ask systemd whether this is a restart, so it counts as a stop: {error}. \
                 {ADVICE}"
            );
            false
        }
        Err(_) => {
            tracing::warn!(
                "systemd did not say whether this is a restart, so it counts as a stop. {ADVICE}"
            );
            false
        }
    }
}

/// The boot of this host, during which a service that does not work yet is no fault.
#[derive(Debug)]
pub struct Boot {
    ends_by: Instant,
    /// When systemd last said that the boot goes on; `None` once it has ended.
    seen_at: Mutex<Option<Instant>>,
}

impl Boot {
    /// systemd waits two minutes for a network.
    const LONGEST: Duration = Duration::from_secs(150);
    /// However many checks want to know, systemd is asked only this often.
    const INTERVAL: Duration = Duration::from_millis(500);

    /// Begins to count the time.
    #[allow(clippy::new_without_default, reason = "it reads the clock")]
    pub fn new() -> Self {
        Self { ends_by: clock::now() + Self::LONGEST, seen_at: Mutex::new(Some(Instant::BOOT)) }
    }

    /// Whether systemd still starts services, and has not taken too long for that.
    pub async fn is_under_way(&self) -> bool {
        let mut seen_at = self.seen_at.lock().await;
        if seen_at.is_some_and(|at| clock::now() >= at + Self::INTERVAL) {
            let goes_on = clock::now() < self.ends_by && is_booting().await;
            *seen_at = if goes_on { Some(clock::now()) } else { None };
        }
        seen_at.is_some()
    }
}

/// Whether the boot has not yet started all services. False without systemd, and if it does not answer.
async fn is_booting() -> bool {
    /// systemd is busy during a boot.
    const BOOT_LIMIT: Duration = Duration::from_secs(3);
    if std::env::var_os(SERVICE_VARIABLE).is_none() {
        return false;
    }

    let ask = async {
        let connection = zbus::Connection::system().await?;
        let manager = ManagerProxy::builder(&connection).cache_properties(CacheProperties::No);
        manager.build().await?.system_state().await
    };
    matches!(tokio::time::timeout(BOOT_LIMIT, ask).await, Ok(Ok(state)) if state == "starting")
}

/// The pending job of this process's unit, if any.
async fn pending_job() -> zbus::Result<Option<String>> {
    let connection = zbus::Connection::system().await?;
    let manager =
        ManagerProxy::builder(&connection).cache_properties(CacheProperties::No).build().await?;
    let unit = manager.get_unit_by_pid(std::process::id()).await?;
    let unit = UnitProxy::builder(&connection)
        .path(unit)
        .cache_properties(CacheProperties::No)
        .build()
        .await?;
    // 0 means that there is no job.
    let (number, path) = unit.job().await?;
    if number == 0 {
        return Ok(None);
    }
    let job = JobProxy::builder(&connection)
        .path(path)
        .cache_properties(CacheProperties::No)
        .build()
        .await?;
    job.job_type().await.map(Some)
}

#[zbus::proxy(
    interface = "org.freedesktop.systemd1.Manager",
    default_service = "org.freedesktop.systemd1",
    default_path = "/org/freedesktop/systemd1"
)]
trait Manager {
    #[zbus(name = "GetUnitByPID")]
    fn get_unit_by_pid(&self, pid: u32) -> zbus::Result<OwnedObjectPath>;

    #[zbus(property)]
    fn system_state(&self) -> zbus::Result<String>;
}

#[zbus::proxy(
    interface = "org.freedesktop.systemd1.Unit",
    default_service = "org.freedesktop.systemd1"
)]
trait Unit {
    #[zbus(property)]
    fn job(&self) -> zbus::Result<(u32, OwnedObjectPath)>;
}

#[zbus::proxy(
    interface = "org.freedesktop.systemd1.Job",
    default_service = "org.freedesktop.systemd1"
)]
trait Job {
    #[zbus(property)]
    fn job_type(&self) -> zbus::Result<String>;
}
