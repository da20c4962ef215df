//! A program that was written against a release keeps working: every entry of the records in
//! `interfaces/releases` still holds. `record.rs` explains their format.
//!
//! Each module describes one kind of interface of this build, from its definition or by using it.

mod command_line;
mod commands;
mod hooks;
mod json;
mod keys;
mod metrics;
mod record;
mod renamed;
mod routes;
mod rust_paths;
mod schemas;

use vipd::api::manual;
use vipd_core::monitoring::message::Name;

#[test]
fn released_names_of_conditions_and_events_remain() {
    let explained = Name::ALL.iter().filter(|name| manual::section(name.as_str()).is_some());
    record::hold(&["name"], explained.map(|name| format!("name {name}")));
}
