//! Keeps the watchdog alive after each turn of the core thread. So if that thread stops, the watchdog
//! resets the host.

use std::time::Duration;

use vipd_data::event::{Event, Overload, Watchdog};
use vipd_formats::types::Instant;
use vipd_linux::system::watchdog::Watchdog as Device;

use crate::daemon::mailbox::messages::{Output, WatchdogUpdate};

use super::event_loop::{Scratch, Shell};
use super::recorder::Node;

/// Keepalives within the timeout.
const KEEPALIVES: u32 = 4;

/// The core thread's state of the watchdog.
#[derive(Debug, Default)]
pub(crate) struct Keepalive {
    device: Option<Device>,
    due: Instant,
    every: Duration,
    /// Whether to reboot the host instead of waiting for the watchdog.
    reboots: bool,
    /// This host must be reset: no more keepalives.
    reset_decided: bool,
    /// The watchdog stays armed for the next run of this daemon.
    pub(crate) left: bool,
}

impl Keepalive {
    /// When the next keepalive is due.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.device.as_ref().filter(|_| !self.reset_decided).map(|_| self.due)
    }

    /// Disarms the watchdog when the daemon ends, or leaves it to the next run. If the host must be
    /// reset, it stays armed.
    pub(crate) fn end(&mut self) {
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
    pub(crate) fn keep_watchdog_alive(&mut self, node: &mut Node, scratch: &mut Scratch) {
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
    pub(crate) fn stop_keepalives(&mut self, why: String) {
        self.keepalive.reset_decided = true;
        let reboots = self.keepalive.reboots;
        // If this is lost, the watchdog still resets the host.
        self.voter.outbox.send(Output::ResetHost { why, reboots }, Overload::Drop);
    }

    pub(crate) fn arm_watchdog(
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
