//! A program that was written against the last release keeps working: every entry of
//! `interfaces/last-release.txt` still holds. `record.rs` explains its format.
//!
//! Each module describes one kind of interface of this build, from its definition or by using it.

mod command_line;
mod commands;
mod hooks;
mod json;
mod keys;
mod metrics;
mod record;
mod routes;
mod schemas;

use vipd::api::manual;
use vipd_data::message::Name;

#[test]
fn released_names_of_conditions_and_events_remain() {
    let explained = Name::ALL.iter().filter(|name| manual::section(name.as_str()).is_some());
    record::hold(&["name"], explained.map(|name| format!("name {name}")));
}
