//! Connects the [rollout](vipd_core::rollout) of the core with the disk and the other hosts.

pub(crate) mod address_in_use;
pub(crate) mod change_lock;
pub(crate) mod exchange;
pub mod joining;
pub(crate) mod listener;
pub(crate) mod node;
pub(crate) mod preflight;
