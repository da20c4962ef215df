//! Delays a shutdown of this host until vipd has handed its addresses over.
//!
//! vipd-shutdown.service holds back only some units. Any other proxy, or an application behind it, would
//! stop at once and fail its clients. So vipd asks logind to announce a shutdown and to wait.

use std::os::fd::OwnedFd;
use std::time::Duration;

use futures_util::StreamExt as _;
use vipd_formats::backoff::Backoff;
use zbus::proxy::CacheProperties;

use super::root;

/// The name under which logind lists the delay.
const WHO: &str = "vipd";

/// How long to wait before logind is asked again: it may start later than vipd, and D-Bus may restart.
/// The pause doubles while it does not answer.
const FIRST_PAUSE: Duration = Duration::from_millis(500);
const PAUSES: Backoff = Backoff::new(FIRST_PAUSE, Duration::from_secs(30));

/// While this value exists, logind waits with the shutdown, for `InhibitDelayMaxSec` at most.
#[derive(Debug)]
pub struct ShutdownDelay(
    #[allow(dead_code, reason = "the shutdown waits until it is closed")] OwnedFd,
);

/// Waits until somebody shuts this host down or reboots it. Never returns without logind.
pub async fn announced() -> ShutdownDelay {
    let mut pause = FIRST_PAUSE;
    loop {
        match next_shutdown().await {
            Ok(Some(delay)) => return delay,
            Ok(None) => {
                tracing::debug!("the connection to logind ended");
                pause = FIRST_PAUSE;
            }
            Err(error) => tracing::debug!(%error, "logind does not delay a shutdown for vipd"),
        }
        tokio::time::sleep(pause).await;
        pause = PAUSES.after(pause);
    }
}

/// For how long logind would delay a shutdown for vipd now; `None` if it would not.
pub async fn granted() -> Option<Duration> {
    let manager = connect().await.ok()?;
    let inhibitors = manager.list_inhibitors().await.ok()?;
    inhibitors.iter().find(|(_, who, ..)| who == WHO)?;
    manager.longest_delay().await.ok().map(Duration::from_micros)
}

/// Takes the delay in the root helper, which passes it on.
pub(crate) async fn take_for_daemon() -> zbus::Result<OwnedFd> {
    take(&connect().await?).await
}

async fn connect() -> zbus::Result<ManagerProxy<'static>> {
    let connection = zbus::Connection::system().await?;
    ManagerProxy::builder(&connection).cache_properties(CacheProperties::No).build().await
}

async fn take(manager: &ManagerProxy<'_>) -> zbus::Result<OwnedFd> {
    let why = "hands its addresses over before the proxy stops";
    Ok(manager.inhibit("shutdown", WHO, why, "delay").await?.into())
}

async fn next_shutdown() -> zbus::Result<Option<ShutdownDelay>> {
    let manager = connect().await?;
    let mut announcements = manager.receive_prepare_for_shutdown().await?;

    let delay = match take(&manager).await {
        Ok(delay) => ShutdownDelay(delay),
        // logind runs, but without polkit it grants this only to root.
        Err(_) if manager.longest_delay().await.is_ok() => {
            ShutdownDelay(root::ask_for_shutdown_delay().await?)
        }
        Err(error) => return Err(error),
    };

    while let Some(announcement) = announcements.next().await {
        if announcement.args()?.begins {
            return Ok(Some(delay));
        }
    }
    Ok(None)
}

/// What, who, why, the mode, the user and the process.
type Inhibitor = (String, String, String, String, u32, u32);

#[zbus::proxy(
    interface = "org.freedesktop.login1.Manager",
    default_service = "org.freedesktop.login1",
    default_path = "/org/freedesktop/login1"
)]
trait Manager {
    fn inhibit(&self, what: &str, who: &str, why: &str, mode: &str) -> zbus::Result<zbus::OwnedFd>;

    fn list_inhibitors(&self) -> zbus::Result<Vec<Inhibitor>>;

    /// In microseconds.
    #[zbus(property, name = "InhibitDelayMaxUSec")]
    fn longest_delay(&self) -> zbus::Result<u64>;

    /// A shutdown begins, or was cancelled.
    #[zbus(signal)]
    fn prepare_for_shutdown(&self, begins: bool) -> zbus::Result<()>;
}
