//! The watchdog. The service runtime arms it, as that may take long. Only the core thread sends
//! keepalives, after each turn of its loop. So if the loop stops, the watchdog resets the host.

use std::path::Path;
use std::time::Duration;

use jiff::Timestamp;
use tokio::sync::{oneshot, watch};

use crate::config;
use crate::core::model::event::{Event, Watchdog};
use crate::core::model::message;
use crate::core::model::status::{Note, WatchdogStatus};
use crate::io::state::reset_reason;
use crate::io::system::watchdog::{self, Watchdog as Device};
use crate::io::system::{clock, wake};
use crate::types::Instant;

use super::event_loop::{Input, Output, Scratch, Shell};
use super::recorder::Node;

/// Keepalives within the timeout.
const KEEPALIVES: u32 = 4;
/// The pause before another attempt to arm it.
const RETRY: Duration = Duration::from_secs(10);
/// How long storing the reason of a reset may take.
const STORE_LIMIT: Duration = Duration::from_millis(500);
/// How long the log has before the host reboots.
const LOG_DELAY: Duration = Duration::from_millis(50);

/// A change of the watchdog, for the core thread.
pub(super) enum WatchdogUpdate {
    /// Keep this one alive from now on.
    Armed(ArmedDevice, WatchdogStatus),
    /// It cannot be armed, for this reason.
    Failed(Box<str>),
    /// No watchdog is wanted any more.
    Disarm,
}

/// A device on its way to the core thread. If the daemon ends first, it is disarmed, because
/// nothing would keep it alive.
#[derive(Debug)]
pub(super) struct ArmedDevice(Option<Device>);

impl Drop for ArmedDevice {
    fn drop(&mut self) {
        // This cannot be reported any more.
        let _ = self.0.take().map(Device::disarm);
    }
}

/// The core thread's state of the watchdog.
#[derive(Debug, Default)]
pub(super) struct Keepalive {
    device: Option<Device>,
    due: Instant,
    every: Duration,
    /// Whether to reboot the host instead of waiting for the watchdog.
    reboots: bool,
    /// This host must be reset: no more keepalives.
    reset_decided: bool,
    /// The watchdog stays armed for the next run of this daemon.
    pub(super) left: bool,
}

impl Keepalive {
    /// When the next keepalive is due.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.device.as_ref().filter(|_| !self.reset_decided).map(|_| self.due)
    }

    /// Disarms the watchdog when the daemon ends, or leaves it to the next run. If the host must be
    /// reset, it stays armed.
    pub(super) fn end(&mut self) {
        let Some(device) = self.device.take().filter(|_| !self.reset_decided) else { return };
        if self.left {
            // This gives the next run the whole timeout.
            let _ = device.keep_alive();
        } else if let Err(error) = device.disarm() {
            tracing::error!(
                "the watchdog cannot be disarmed, so it will reset this host: {error}. To prevent \
                 that, start vipd again at once"
            );
        }
    }
}

impl Shell {
    /// Sends a keepalive if one is due. Call it after a whole turn.
    pub(super) fn keep_watchdog_alive(&mut self, node: &mut Node, scratch: &mut Scratch) {
        let now = self.now;
        let Some(device) = &self.keepalive.device else { return };
        if self.keepalive.reset_decided || now < self.keepalive.due {
            return;
        }
        self.keepalive.due = now + self.keepalive.every;
        if let Err(error) = device.keep_alive() {
            let why =
                format!("the watchdog refuses keepalives, so it may reset this host: {error}");
            self.step(now, Event::Watchdog(Watchdog::Failed(why.into())), node, scratch);
        }
    }

    /// Stops the keepalives, so that the watchdog resets this host.
    pub(super) fn stop_keepalives(&mut self, why: String) {
        self.keepalive.reset_decided = true;
        let reboots = self.keepalive.reboots;
        // If this is lost, the watchdog still resets the host.
        let _ = self.outbox.try_send(Output::ResetHost { why, reboots });
    }

    pub(super) fn arm_watchdog(
        &mut self,
        arming: WatchdogUpdate,
        node: &mut Node,
        scratch: &mut Scratch,
    ) {
        let now = self.now;
        if self.keepalive.reset_decided {
            return;
        }
        let event = match arming {
            WatchdogUpdate::Armed(mut armed, status) => {
                let every = Duration::from_micros(status.timeout_us) / KEEPALIVES;
                let (device, reboots) = (armed.0.take(), status.reboots);
                self.keepalive =
                    Keepalive { device, due: now, every, reboots, ..Keepalive::default() };
                Watchdog::Armed(status)
            }
            WatchdogUpdate::Failed(why) => Watchdog::Failed(why),
            WatchdogUpdate::Disarm => match self.keepalive.device.take().map(Device::disarm) {
                Some(Err(error)) => {
                    let why = format!(
                        "the watchdog cannot be disarmed, so it will reset this host: {error}"
                    );
                    Watchdog::Failed(why.into())
                }
                Some(Ok(())) | None => Watchdog::Absent,
            },
        };
        self.step(now, Event::Watchdog(event), node, scratch);
    }
}

/// Arms the watchdog of the configuration in force, until the task is aborted.
pub(super) async fn keep(
    inbox: wake::Sender<Input>,
    mut wanted: watch::Receiver<Option<config::Watchdog>>,
) {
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
async fn send_update(inbox: &wake::Sender<Input>, arming: WatchdogUpdate) {
    let (to, taken) = oneshot::channel();
    if inbox.try_send(Input::Watchdog(Box::new(arming), to)).is_ok() {
        // An error means that the core thread has ended.
        let _ = taken.await;
    }
}

/// Stores why this host is reset, and reboots it if that is configured and allowed. There are no
/// keepalives meanwhile, so if this hangs, the watchdog resets the host.
pub(super) async fn reset(dir: &Path, why: &str, reboots: bool) -> Option<Note> {
    let (dir, why) = (dir.to_owned(), why.to_owned());
    let when = Timestamp::now().to_string();
    let write = move || reset_reason::write(&dir, &when, &why);
    if let Err(error) | Ok(Err(error)) = super::requests::blocking(STORE_LIMIT, write).await {
        tracing::warn!(
            "cannot store why this host is reset: {error}. After the boot, look for the reason \
             with `journalctl -b -1 -u vipd`"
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
pub(super) fn reset_note(dir: &Path) -> Option<Note> {
    let (when, why) = reset_reason::take(dir)?;
    Some(Note::new(clock::now(), message::Power::WasReset { when: &when, why: &why }))
}
