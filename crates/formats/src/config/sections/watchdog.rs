//! `[watchdog]`: the hardware watchdog.

use super::prelude::*;

table! {
    /// The hardware watchdog of each node. It resets the host if vipd stops sending keepalives.
    /// Without this table, vipd uses no watchdog.
    static WATCHDOG = "[watchdog]";
    struct WatchdogKeys {
        /// Its device, the same on every node.
        device: Field<PathBuf> = key("device", Text(&PATH)).required().example("/dev/watchdog0");
        /// The time from the last keepalive to the reset, in whole seconds. vipd sends four
        /// keepalives in this time. Without `fence`, the default grows with a long `lease` or `interval`.
        timeout: Field<Duration> = key("timeout", time(2_000, 60_000)).default("5s");
        /// Whether vipd itself reboots a host that must be reset. If not, or if it lacks the right
        /// to reboot, it only stops the keepalives.
        reboot: Field<bool> = key("reboot", Bool).default("true").example("false");
        /// With "lease+fence" and three voters or more: a holder that is cut off resets itself, and
        /// the others treat it as off after that time. Use it if a host's fence device fails
        /// together with the host's power.
        fence: Field<bool> = key("fence", Bool).default("false").example("true");
    }
}

impl WatchdogKeys {
    pub(in crate::config) fn build(&self) -> Watchdog {
        Watchdog {
            device: self.device.value(),
            timeout: self.timeout.value(),
            reboot: self.reboot.value(),
            fence: self.fence.value(),
        }
    }
}

/// The hardware watchdog of each node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watchdog {
    /// Its device.
    pub device: PathBuf,
    /// The time from the last keepalive to the reset, in whole seconds.
    pub timeout: Duration,
    /// Whether vipd itself reboots a host that must be reset.
    pub reboot: bool,
    /// Whether a holder that is cut off resets itself. The others wait for that.
    pub fence: bool,
}
