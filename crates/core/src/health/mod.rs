//! How good a host is for a group, and when a better one takes it over.

pub(crate) mod brake;
pub mod check;
pub(crate) mod client_probe;
pub(crate) mod damping;
pub(crate) mod fitness;
pub(crate) mod handover;
pub(crate) mod new_checks;
pub(crate) mod peers;
pub mod progress;
pub mod proxy_checks;
pub mod rank;
pub(crate) mod readiness;
pub mod runs;
mod signs;
pub mod standing;
pub mod takeover;
