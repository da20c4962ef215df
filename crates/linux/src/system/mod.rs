//! The process and its host: clocks, files, rights, the log, systemd and the watchdog.

pub mod autostart;
pub mod boot;
pub mod cgroup;
pub mod clock;
pub mod file;
pub mod hang;
pub mod image;
pub mod log;
pub mod notify;
pub mod pacing;
pub mod peer_groups;
pub mod random;
pub mod realtime;
pub(crate) mod reason;
pub mod release;
pub mod rights;
pub mod time_zone;
pub mod timekeeping;
pub mod trust;
pub mod wake;
pub mod watchdog;
