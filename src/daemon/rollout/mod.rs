//! Connects the [rollout](vipd_operations::rollout) of the core with the disk and the other hosts.

pub(crate) mod change_lock;
pub(crate) mod exchange;
pub(crate) mod joining;
pub(crate) mod listener;
pub(crate) mod node;
