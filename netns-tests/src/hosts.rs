//! Hosts as namespaces, containers and emulated machines, and their faults.

pub mod container;
pub(crate) mod disk;
mod engines;
pub mod freezer;
pub(crate) mod host;
pub mod netns;
pub mod nspawn;
pub(crate) mod power;
pub(crate) mod process;
pub mod qemu;
