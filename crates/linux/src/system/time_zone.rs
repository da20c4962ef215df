//! The time zone of this host. jiff would read its file again every few minutes, on whichever thread
//! formats a time, and that disk may hang.

use std::sync::Mutex;

use jiff::tz::TimeZone;

use crate::lock;

static ZONE: Mutex<TimeZone> = Mutex::new(TimeZone::UTC);

/// Reads the zone from the disk.
pub fn load() {
    let zone = TimeZone::system();
    *lock(&ZONE) = zone;
}

/// The zone that was last loaded.
pub fn get() -> TimeZone {
    lock(&ZONE).clone()
}
