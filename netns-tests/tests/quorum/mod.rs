//! Groups with a lease: voters, witnesses and the gate.

mod affinity;
mod clocks;
mod gate;
mod in_doubt;
mod lease;
mod losses;
mod safety_change;
mod short_lease;
mod witness;
