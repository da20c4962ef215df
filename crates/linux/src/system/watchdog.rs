//! Arms a watchdog, which resets this host if it gets no keepalives.
#![allow(unsafe_code, reason = "no crate wraps these requests of linux/watchdog.h")]

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::reboot::{RebootMode, reboot};
use vipd_data::status::WatchdogStatus;

/// `struct watchdog_info`
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Info {
    options: u32,
    firmware: u32,
    identity: [u8; 32],
}

mod request {
    use super::Info;

    nix::ioctl_read!(get_support, b'W', 0, Info);
    nix::ioctl_read!(get_boot_status, b'W', 2, libc::c_int);
    nix::ioctl_read!(keep_alive, b'W', 5, libc::c_int);
    nix::ioctl_readwrite!(set_timeout, b'W', 6, libc::c_int);
    nix::ioctl_read!(get_timeout, b'W', 7, libc::c_int);
    nix::ioctl_readwrite!(set_pretimeout, b'W', 8, libc::c_int);
}

// linux/watchdog.h
const CARD_RESET: u32 = 0x20;
const SET_TIMEOUT: u32 = 0x80;
const MAGIC_CLOSE: u32 = 0x100;
const PRETIMEOUT: u32 = 0x200;
const ALARM_ONLY: u32 = 0x400;
const KEEP_ALIVE_PING: u32 = 0x8000;

/// The device numbers of `/dev/watchdog`, which is an alias of the first watchdog.
const MISC: (u64, u64) = (10, 130);

/// A watchdog could not be armed.
#[derive(Debug, thiserror::Error)]
#[error("{}: {why}", device.display())]
pub struct Refused {
    device: PathBuf,
    why: Why,
}

/// The reason in [`Refused`].
#[derive(Debug, thiserror::Error)]
pub(crate) enum Why {
    /// Another program uses it.
    #[error(
        "another program has it: is it systemd (RuntimeWatchdogSec= in system.conf), or the \
         watchdog daemon?"
    )]
    Busy,
    /// It cannot be opened.
    #[error("{0}")]
    Open(io::Error),
    /// It is not a watchdog.
    #[error("not a watchdog")]
    NotWatchdog,
    /// The driver refused a request.
    #[error("{0}: {1}")]
    Request(&'static str, Errno),
    /// It lacks a necessary feature.
    #[error("{0}")]
    Unsuitable(&'static str),
    /// It does not support the timeout.
    #[error("its driver sets {granted} s instead of {} s: change `timeout`", asked.as_secs())]
    Timeout {
        /// The requested timeout.
        asked: Duration,
        /// The driver's timeout, in seconds.
        granted: i32,
    },
}

/// An armed watchdog. It stays armed when dropped.
#[derive(Debug)]
pub struct Watchdog {
    file: File,
}

impl Watchdog {
    /// Arms `device`: it resets the host after `timeout` (whole seconds) without a keepalive. May
    /// block for as long as the driver does.
    ///
    /// # Errors
    /// The watchdog is not armed, unless it cannot be disarmed.
    pub fn arm(device: &Path, timeout: Duration) -> Result<(Self, WatchdogStatus), Refused> {
        let refused = |why| Refused { device: device.to_owned(), why };
        let meta = fs::metadata(device).map_err(|e| refused(Why::Open(e)))?;
        if !meta.file_type().is_char_device() {
            return Err(refused(Why::NotWatchdog));
        }
        let directory = sysfs_directory(meta.rdev());
        let read =
            |name: &str| directory.as_deref().and_then(|p| fs::read_to_string(p.join(name)).ok());
        let is_active = read("state").is_some_and(|state| state.trim() == "active");
        let file = OpenOptions::new().write(true).open(device).map_err(|error| {
            let busy = error.raw_os_error() == Some(libc::EBUSY);
            refused(if busy { Why::Busy } else { Why::Open(error) })
        })?;
        let watchdog = Self { file };
        match watchdog.set_up(timeout) {
            Ok((info, boot)) => {
                let status = WatchdogStatus {
                    device: device.display().to_string(),
                    identity: identity(&info),
                    timeout_us: u64::try_from(timeout.as_micros()).unwrap_or(u64::MAX),
                    reboots: false,
                    nowayout: read("nowayout").is_some_and(|text| text.trim() == "1"),
                    reset_before: boot & CARD_RESET != 0,
                    armed_before: is_active,
                    resets_by: None,
                };
                Ok((watchdog, status))
            }
            Err(why) => {
                // It would get no keepalives, so disarm it. Other devices must not be written to.
                if !matches!(why, Why::NotWatchdog) {
                    let _ = watchdog.disarm();
                }
                Err(refused(why))
            }
        }
    }

    fn set_up(&self, timeout: Duration) -> Result<(Info, u32), Why> {
        let failed = |what| move |errno| Why::Request(what, errno);
        let fd = self.file.as_raw_fd();
        let mut info = Info::default();
        let mut boot = 0;
        // SAFETY: `info` has the kernel's layout, and the kernel writes to it.
        unsafe { request::get_support(fd, &raw mut info) }.map_err(|errno| {
            if errno == Errno::ENOTTY {
                Why::NotWatchdog
            } else {
                failed("WDIOC_GETSUPPORT")(errno)
            }
        })?;
        check_driver(&info)?;
        // SAFETY: the kernel writes one int; also below.
        if unsafe { request::get_boot_status(fd, &raw mut boot) }.is_err() {
            // Many drivers do not support this.
            boot = 0;
        }
        if info.options & PRETIMEOUT != 0 {
            let mut off = 0;
            // Disables the action before the reset, which another program may have set. Most
            // drivers have none, and some refuse the request. SAFETY: as above.
            let _ = unsafe { request::set_pretimeout(fd, &raw mut off) };
        }
        let seconds = i32::try_from(timeout.as_secs()).unwrap_or(i32::MAX);
        let (mut asked, mut granted) = (seconds, 0);
        // SAFETY: as above.
        unsafe { request::set_timeout(fd, &raw mut asked) }.map_err(|errno| {
            if errno == Errno::EINVAL {
                Why::Timeout { asked: timeout, granted: self.timeout() }
            } else {
                failed("WDIOC_SETTIMEOUT")(errno)
            }
        })?;
        // SAFETY: as above.
        unsafe { request::get_timeout(fd, &raw mut granted) }
            .map_err(failed("WDIOC_GETTIMEOUT"))?;
        if asked != seconds || granted != seconds {
            return Err(Why::Timeout { asked: timeout, granted });
        }
        Ok((info, boot.cast_unsigned()))
    }

    fn timeout(&self) -> i32 {
        let mut seconds = 0;
        // SAFETY: the kernel writes one int. If the driver does not support this, it stays 0.
        let _ = unsafe { request::get_timeout(self.file.as_raw_fd(), &raw mut seconds) };
        seconds
    }

    /// Sends a keepalive, which restarts the timeout. Takes as long as the driver does; on most
    /// mainboards that is one register write.
    ///
    /// # Errors
    /// The driver refused.
    pub fn keep_alive(&self) -> io::Result<()> {
        let mut unused = 0;
        // SAFETY: the kernel may write one int.
        unsafe { request::keep_alive(self.file.as_raw_fd(), &raw mut unused) }?;
        Ok(())
    }

    /// Disarms the watchdog, unless its driver does not allow that.
    ///
    /// # Errors
    /// The driver refused.
    pub fn disarm(mut self) -> io::Result<()> {
        self.file.write_all(b"V")
    }
}

/// Reboots the host at once, without stopping services.
///
/// # Errors
/// This process lacks the right.
pub fn reboot_now() -> io::Result<()> {
    reboot(RebootMode::RB_AUTOBOOT)?;
    Ok(())
}

fn check_driver(info: &Info) -> Result<(), Why> {
    // This driver announces no options, so they would give a wrong reason.
    if identity(info) == "IPMI" {
        return Err(Why::Unsuitable(
            "vipd does not support ipmi_watchdog, because each keepalive would stop it until the \
             controller answers: load the driver of the chipset instead, such as iTCO_wdt, \
             sp5100_tco or wdat_wdt",
        ));
    }
    check_options(info.options)
}

fn check_options(options: u32) -> Result<(), Why> {
    let is_missing = |option| options & option == 0;
    if !is_missing(ALARM_ONLY) {
        Err(Why::Unsuitable("it only raises an alarm and does not reset the host"))
    } else if is_missing(SET_TIMEOUT) {
        Err(Why::Unsuitable("its timeout cannot be set"))
    } else if is_missing(KEEP_ALIVE_PING) {
        Err(Why::Unsuitable("it does not accept keepalives"))
    } else if is_missing(MAGIC_CLOSE) {
        Err(Why::Unsuitable("it would be disarmed if vipd were killed, and not reset the host"))
    } else {
        Ok(())
    }
}

fn identity(info: &Info) -> String {
    let end = info.identity.iter().position(|b| *b == 0).unwrap_or(info.identity.len());
    String::from_utf8_lossy(&info.identity[..end]).trim().to_owned()
}

/// The device's directory in sysfs.
fn sysfs_directory(device: u64) -> Option<PathBuf> {
    let number = (nix::sys::stat::major(device), nix::sys::stat::minor(device));
    let text = format!("{}:{}", number.0, number.1);
    let all = fs::read_dir("/sys/class/watchdog").ok()?.flatten().map(|entry| entry.path());
    all.into_iter().find(|path| {
        let first = number == MISC && path.ends_with("watchdog0");
        first || fs::read_to_string(path.join("dev")).is_ok_and(|dev| dev.trim() == text)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watchdog_that_would_not_reset_the_host_is_refused() {
        let required = SET_TIMEOUT | KEEP_ALIVE_PING | MAGIC_CLOSE;
        assert!(check_options(required).is_ok());
        assert!(check_options(required | PRETIMEOUT | CARD_RESET).is_ok());
        for (options, word) in [
            (required | ALARM_ONLY, "alarm"),
            (required & !SET_TIMEOUT, "timeout"),
            (required & !KEEP_ALIVE_PING, "keepalives"),
            (required & !MAGIC_CLOSE, "disarmed"),
        ] {
            let why = check_options(options).unwrap_err().to_string();
            assert!(why.contains(word), "{options:#x}: {why}");
        }
    }

    #[test]
    fn the_ipmi_driver_is_refused_by_its_name() {
        let mut info = Info::default();
        info.identity[..4].copy_from_slice(b"IPMI");
        let why = check_driver(&info).unwrap_err().to_string();
        assert!(
            why.contains("does not support ipmi_watchdog") && why.contains("iTCO_wdt"),
            "{why}"
        );
    }

    #[test]
    fn a_device_that_is_not_a_watchdog_is_refused() {
        let timeout = Duration::from_secs(5);
        for (path, word) in [
            ("/dev/null", "not a watchdog"),
            ("/proc/version", "not a watchdog"),
            ("/no/such/file", "No such file"),
        ] {
            let why = Watchdog::arm(Path::new(path), timeout).unwrap_err().to_string();
            assert!(why.contains(word) && why.contains(path), "{why}");
        }
    }

    #[test]
    fn the_identity_ends_at_a_zero_or_at_the_end_of_the_field() {
        let mut info = Info::default();
        info.identity[..14].copy_from_slice(b"i6300ESB timer");
        assert_eq!(identity(&info), "i6300ESB timer");
        info.identity = [b'x'; 32];
        assert_eq!(identity(&info).len(), 32);
    }
}
