//! Builds the status and the explanations. Nothing here changes any state.

pub(crate) mod explain;
pub(crate) mod lease_status;
mod offers;
mod pair_status;
mod peers;
mod readiness;
pub(crate) mod snapshot;
pub(crate) mod unserved;
pub(crate) mod witness;
