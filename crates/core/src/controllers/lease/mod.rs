//! Connects the groups with the lease.

pub(crate) mod gate_state;
pub(crate) mod group_leases;
pub(crate) mod loan;
pub(crate) mod obstacle;
pub mod refused;
pub mod safety_change;
