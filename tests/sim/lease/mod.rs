//! Groups with a lease: the shipped node, and the shipped lease of a witness, on hosts whose clocks
//! are as wrong as allowed, with simulated kernels and gates, on an unreliable network.
//!
//! A schedule is determined by its seed: the cluster, the faults and their times. `oracle` checks
//! the invariants against the real time and the state of the kernels. Each violation has a code: I
//! and V for the lease, F for fencing. A failed test prints how to repeat its schedule.

#![allow(clippy::wildcard_enum_match_arm, reason = "most events and actions concern few places")]
#![allow(clippy::struct_excessive_bools, reason = "a host has that many independent faults")]
#![allow(clippy::cast_precision_loss, reason = "the numbers are only printed")]

mod affinity;
mod any_two;
mod checks;
mod cloud;
mod faults;
mod fences;
mod hiccups;
mod host;
mod losses;
mod oracle;
mod plan;
mod power;
mod router;
mod rules;
mod safety;
mod scenes;
mod served;
mod sessions;
mod shell;
mod short;
mod storm;
mod world;

pub(crate) use plan::Mutant;
pub(crate) use scenes::{SAFE_SCENES, Scene, play};
