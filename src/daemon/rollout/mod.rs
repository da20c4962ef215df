//! Connects the [rollout](crate::core::rollout) of the core with the disk and the other hosts.

pub(crate) mod address_in_use;
pub(crate) mod change_lock;
pub(crate) mod cluster_files;
pub mod joining;
pub(crate) mod obstacles;
