//! Names the flaws of a host to which a command has moved the addresses.

use std::io::{self, Write as _};

use vipd_core::monitoring::status::{Name, Status};

/// Warns of what keeps some clients of the current holders from being served.
pub(super) fn warn_of_holders(status: &Status) {
    for group in &status.groups {
        for condition in status.conditions.iter().chain(&group.conditions) {
            let host = condition.about.as_ref().unwrap_or(&status.node);
            let is_flaw = matches!(condition.name, Name::PortClosed | Name::NoDefaultRoute);

            if is_flaw && group.active.as_ref() == Some(host) {
                // A closed stderr must not fail a move that has happened.
                let _ = writeln!(io::stderr(), "warning: {}", condition.text);
            }
        }
    }
}
