//! Names the flaws of a host to which a command has moved the addresses.

use std::io::{self, Write as _};

use vipd_data::status::{GroupStatus, Ready, Status};

/// Warns of what keeps some clients of the current holders from being served.
pub(super) fn warn_of_holders(status: &Status) {
    for flaw in status.groups.iter().flat_map(|group| flaws(status, group)) {
        // A closed stderr must not fail a move that has happened.
        let _ = writeln!(io::stderr(), "warning: {flaw}");
    }
}

fn flaws(status: &Status, group: &GroupStatus) -> Vec<String> {
    let conditions = status.conditions.iter().chain(&group.conditions);
    let flaws = conditions
        .filter(|condition| condition.name.is_flaw() && condition.is_about_holder(status, group));
    let flaws: Vec<_> = flaws.map(|condition| condition.text.clone()).collect();
    if !flaws.is_empty() {
        return flaws;
    }

    let holders = group.candidates.iter().filter(|node| node.holds);
    let unready =
        holders.map(|node| status.readiness(group, node)).filter(|found| found.ready == Ready::No);
    unready
        .map(|found| format!("clients of {} may not be served: {}", group.name, found.why))
        .collect()
}
