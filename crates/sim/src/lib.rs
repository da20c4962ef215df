//! The kit with which tests, benchmarks and the fuzzer drive the shipped `Node`.
//!
//! This crate belongs to the tests of `vipd`, and is no library to build on. Nothing in it is an interface.
//!
//! [`host::Host`] is the fake host: kernel, gate, proxy and disk. It knows what each action does,
//! but not when. A driver adds the time:
//!
//! | driver | hosts | answers come | use it to test |
//! |---|---|---|---|
//! | [`rig::Rig`] | one | at once, or when the test says so | exactly what a node does after an event |
//! | [`world::World`] | all of a file | after random delays | where an address moves, and what each host reports |
//! | `crates/sim/tests/sim/lease` | up to eight | late or never, with wrong clocks | that two hosts never serve |

#![allow(
    missing_docs,
    clippy::missing_panics_doc,
    clippy::new_without_default,
    reason = "only tests use this crate"
)]
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails, also in its helpers")]
#![allow(clippy::wildcard_enum_match_arm, reason = "most events and actions concern few places")]

pub mod client_network;
pub mod host;
pub mod rig;
pub mod schedule;
pub mod service;
pub mod trace;
pub mod world;

use std::sync::Arc;

use vipd_data::event::check::CheckResult;
use vipd_data::event::decisions::{About, Order, Text};
use vipd_data::event::{Event, Secrets};
use vipd_formats::config::{self, Config};
use vipd_formats::types::Instant;

/// Reads a file that must be valid.
pub fn parse(text: &str) -> Config {
    match config::parse(text) {
        Ok((config, _)) => config,
        Err(mistakes) => panic!("{}", config::render(&mistakes, "test.toml", text, false)),
    }
}

pub fn reload(config: impl Into<Arc<Config>>) -> Event<'static> {
    let config = config.into();
    let secrets = Secrets(vec![None; config.groups.len()]);
    Event::Reload(config, secrets)
}

/// A run of a check that also decides its verdict.
pub fn check_result(name: &str, began: Instant, is_ok: bool) -> Event<'static> {
    let (passed, found) = (Some(is_ok), if is_ok { "accepts" } else { "refused" }.into());
    Event::CheckResult(CheckResult {
        name: name.into(),
        began,
        passed,
        verdict: passed,
        found,
        ..CheckResult::default()
    })
}

/// An operator begins or ends a decision.
pub fn order(about: About, on: bool) -> Order {
    Order { about, on, left: None, at: 0, by: Text::new("sim"), why: Text::new("") }
}
