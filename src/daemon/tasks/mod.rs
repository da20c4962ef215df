//! The slow work of a node, on the service runtime.

pub(crate) mod checks;
pub(crate) mod clocks;
pub(crate) mod connections;
mod drain_lookups;
pub(crate) mod drains;
pub(crate) mod ending;
pub(crate) mod events;
pub(crate) mod fencing;
pub(crate) mod hooks;
pub(crate) mod host_network;
pub(crate) mod host_shutdown;
pub(crate) mod late_gate;
pub(crate) mod listing;
pub(crate) mod lookups;
pub(crate) mod monitoring;
pub(crate) mod moving;
mod reach;
pub(super) mod readiness;
pub(super) mod reload;
pub(crate) mod shared;
pub(crate) mod stale_sessions;
pub(crate) mod watchdog;
pub(crate) mod work;
