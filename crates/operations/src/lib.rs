//! What runs beside the core, and knows it only by its status and its events. Like the core, it has no effects.
//!
//! This crate is the inside of `vipd` and `vipctl`, and no library to build on.

#![forbid(unsafe_code)]

pub mod alerts;
pub mod audit;
pub mod hook;
pub mod requests;
pub mod rollout;
pub mod verdict;
