//! Builds the status and the explanations. Nothing here changes any state.

pub(crate) mod explain;
pub mod lease_status;
mod pair_status;
pub(crate) mod snapshot;
pub(crate) mod unserved;
pub(crate) mod witness;
