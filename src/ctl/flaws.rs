//! Names the flaws of a host to which a command has moved the addresses.

use std::io::{self, Write as _};

use vipd_core::monitoring::status::Status;

/// Warns of what keeps some clients of the current holders from being served.
pub(super) fn warn_of_holders(status: &Status) {
    for group in &status.groups {
        for condition in status.conditions.iter().chain(&group.conditions) {
            if condition.name.is_flaw() && condition.is_about_holder(status, group) {
                // A closed stderr must not fail a move that has happened.
                let _ = writeln!(io::stderr(), "warning: {}", condition.text);
            }
        }
    }
}
