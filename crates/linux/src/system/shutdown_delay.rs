//! Delays a shutdown of this host until vipd has handed its addresses over.
//!
//! vipd-shutdown.service holds back only the units that are enabled or that it names. Any other proxy
//! would stop at once and refuse clients. So vipd also asks logind to announce a shutdown and to wait.

use std::time::Duration;

use futures_util::StreamExt as _;
use vipd_formats::backoff::Backoff;
use zbus::OwnedFd;
use zbus::proxy::CacheProperties;

/// How long to wait before logind is asked again: it may start later than vipd, and D-Bus may restart.
/// The pause doubles while it does not answer.
const FIRST_PAUSE: Duration = Duration::from_millis(500);
const PAUSES: Backoff = Backoff::new(FIRST_PAUSE, Duration::from_secs(30));

/// While this value exists, logind waits with the shutdown, for 5 seconds with its defaults.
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

async fn next_shutdown() -> zbus::Result<Option<ShutdownDelay>> {
    let connection = zbus::Connection::system().await?;
    let manager =
        ManagerProxy::builder(&connection).cache_properties(CacheProperties::No).build().await?;
    let mut announcements = manager.receive_prepare_for_shutdown().await?;
    let why = "hands its addresses over before the proxy stops";
    let delay = ShutdownDelay(manager.inhibit("shutdown", "vipd", why, "delay").await?);
    while let Some(announcement) = announcements.next().await {
        if announcement.args()?.begins {
            return Ok(Some(delay));
        }
    }
    Ok(None)
}

#[zbus::proxy(
    interface = "org.freedesktop.login1.Manager",
    default_service = "org.freedesktop.login1",
    default_path = "/org/freedesktop/login1"
)]
trait Manager {
    fn inhibit(&self, what: &str, who: &str, why: &str, mode: &str) -> zbus::Result<OwnedFd>;

    /// A shutdown begins, or was cancelled.
    #[zbus(signal)]
    fn prepare_for_shutdown(&self, begins: bool) -> zbus::Result<()>;
}
