//! Builds the status and the explanations. Nothing here changes any state.

mod backends;
pub(crate) mod explain;
pub(crate) mod lease_status;
mod pair_status;
mod peers;
mod readiness;
pub(crate) mod snapshot;
pub(crate) mod unserved;
pub(crate) mod witness;
