//! Asks systemd whether the host still boots.

use std::time::Duration;

use tokio::sync::Mutex;
use vipd_formats::types::Instant;
use zbus::proxy::CacheProperties;

use super::clock;

/// A variable that systemd sets for its services.
const SERVICE_VARIABLE: &str = "INVOCATION_ID";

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

#[zbus::proxy(
    interface = "org.freedesktop.systemd1.Manager",
    default_service = "org.freedesktop.systemd1",
    default_path = "/org/freedesktop/systemd1"
)]
trait Manager {
    #[zbus(property)]
    fn system_state(&self) -> zbus::Result<String>;
}
