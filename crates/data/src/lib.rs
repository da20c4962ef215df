//! The data that all parts of vipd exchange, with the rules that give it its meaning. It is the bottom layer
//! of the core, and a crate of its own, so that the access to Linux and whatever reads the status cannot use
//! the core's decisions.
//!
//! This crate is the inside of `vipd` and `vipctl`, and no library to build on.

#![forbid(unsafe_code)]
#![allow(
    missing_docs,
    reason = "a fact of `message` is explained by its own words, and so are its parts"
)]

pub mod event;
pub mod finding;
pub mod message;
pub mod progress;
pub mod status;
pub mod votes;
