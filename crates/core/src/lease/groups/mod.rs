//! Connects the groups with the lease, from the start of vipd to its stop.

pub(crate) mod gate_state;
pub(crate) mod group_leases;
pub(crate) mod loan;
pub mod refused;
pub mod safety_change;
