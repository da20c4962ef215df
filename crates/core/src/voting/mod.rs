//! Connects the groups with the lease, from the start of vipd to its stop.

pub(crate) mod affinity;
pub(crate) mod gate_state;
pub(crate) mod group_leases;
pub(crate) mod lifecycle;
pub(crate) mod loan;
pub(crate) mod moves;
pub mod refused;
pub mod safety_change;
