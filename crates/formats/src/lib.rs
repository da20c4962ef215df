//! Turns bytes and text into values and back, without any effects.
//!
//! This crate is the inside of `vipd` and `vipctl`, and no library to build on.
//!
//! [`types`] has the units and identifiers. The parsers in [`wire`] accept any bytes. A
//! [`config::Config`] is valid once it exists, and each mistake in a file is reported with its place.

#![forbid(unsafe_code)]

pub mod backoff;
pub mod config;
pub mod reported;
pub mod types;
pub mod wire;
