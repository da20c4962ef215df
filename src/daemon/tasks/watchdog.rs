//! Arms the watchdog, which may take long, and resets this host. The core thread sends the keepalives.

use std::path::Path;
use std::time::Duration;

use jiff::Timestamp;
use tokio::sync::{oneshot, watch};
use vipd_data::message;
use vipd_data::status::{Note, WatchdogStatus};
use vipd_formats::config;
use vipd_linux::state::reset_reason;
use vipd_linux::system::watchdog::{self, Watchdog as Device};
use vipd_linux::system::{clock, image};

use crate::daemon::mailbox::inbox::Inbox;
use crate::daemon::mailbox::messages::{ArmedDevice, Input, WatchdogUpdate};

/// The pause before another attempt to arm it.
const RETRY: Duration = Duration::from_secs(10);
/// How long storing the reason of a reset may take.
const STORE_LIMIT: Duration = Duration::from_millis(500);
/// How long the log has before the host reboots.
const LOG_DELAY: Duration = Duration::from_millis(50);

/// Arms the watchdog of the configuration in force, until the task is aborted.
pub(crate) async fn keep(inbox: Inbox, mut wanted: watch::Receiver<Option<config::Watchdog>>) {
    let mut armed = None;
    let mut failed = false;
    loop {
        let want = wanted.borrow_and_update().clone();
        if armed != want {
            if armed.take().is_some() {
                send_update(&inbox, WatchdogUpdate::Disarm).await;
            }
            if let Some(watchdog) = want.clone() {
                let arming = arm(watchdog).await;
                failed = matches!(arming, WatchdogUpdate::Failed(_));
                send_update(&inbox, arming).await;
                armed = want.clone().filter(|_| !failed);
            }
        }
        if want.is_none() && std::mem::take(&mut failed) {
            send_update(&inbox, WatchdogUpdate::Disarm).await;
        }
        tokio::select! {
            changed = wanted.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(RETRY), if armed != want => {}
        }
    }
}

async fn arm(wanted: config::Watchdog) -> WatchdogUpdate {
    let opened = tokio::task::spawn_blocking(move || {
        let (device, status) = Device::arm(&wanted.device, wanted.timeout)?;
        Ok::<_, watchdog::Refused>((
            ArmedDevice(Some(device)),
            WatchdogStatus { reboots: wanted.reboot, ..status },
        ))
    });
    match opened.await {
        Ok(Ok((device, status))) => WatchdogUpdate::Armed(device, status),
        Ok(Err(refused)) => WatchdogUpdate::Failed(refused.to_string().into()),
        Err(error) => WatchdogUpdate::Failed(error.to_string().into()),
    }
}

/// Sends a change and waits until the core thread has applied it: only then can the device be armed
/// again.
async fn send_update(inbox: &Inbox, arming: WatchdogUpdate) {
    let (to, taken) = oneshot::channel();
    if inbox.try_send(Input::Watchdog(Box::new(arming), to)).is_ok() {
        // An error means that the core thread has ended.
        let _ = taken.await;
    }
}

/// Stores why this host is reset, and reboots it if that is configured and allowed. There are no
/// keepalives meanwhile, so if this hangs, the watchdog resets the host.
pub(crate) async fn reset(dir: &Path, why: &str, reboots: bool) -> Option<Note> {
    let (dir, why) = (dir.to_owned(), why.to_owned());
    let when = Timestamp::now().to_string();
    let write = move || reset_reason::write(&dir, &when, &why);
    if let Err(error) | Ok(Err(error)) = crate::setup::waiting::blocking(STORE_LIMIT, write).await {
        tracing::warn!(
            "cannot store why this host is reset: {error}. After the boot, look for the reason \
             in {}",
            image::choose("`journalctl -b -1 -u vipd`", "the host's log")
        );
    }
    if !reboots {
        return None;
    }
    tokio::time::sleep(LOG_DELAY).await;
    let refused = tokio::task::spawn_blocking(watchdog::reboot_now).await.ok()?.err()?;
    Some(Note::new(clock::now(), message::Power::RebootRefused(&refused)))
}

/// Reports why vipd reset this host before the last boot.
pub(crate) fn reset_note(dir: &Path) -> Option<Note> {
    let (when, why) = reset_reason::take(dir)?;
    Some(Note::new(clock::now(), message::Power::WasReset { when: &when, why: &why }))
}
