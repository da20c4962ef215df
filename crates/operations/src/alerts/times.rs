//! The times that several parts of the monitor go by.

use std::time::Duration;

/// The time between two polls.
pub const INTERVAL: Duration = Duration::from_secs(1);

/// For how long nothing must be wrong before an incident ends.
pub(super) const CALM: Duration = Duration::from_secs(10);
/// A group flaps if it raises the same alarm for the third time within this time.
pub(super) const FLAP_WINDOW: Duration = Duration::from_mins(10);
/// An outage of this length is no flapping, and is always reported.
pub(super) const LONG_OUTAGE: Duration = Duration::from_secs(15);
