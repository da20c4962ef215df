//! Names the flaws of a host to which a command has moved the addresses.

use std::io::{self, Write as _};

use vipd_data::status::{GroupStatus, Ready, Status};

/// Warns of what keeps some clients of the current holders from being served.
///
/// A host is compared with the holder only while it is a backup. So what it lacks is sure to show only in the
/// status from `before` the command.
pub(super) fn warn_of_holders(before: Option<&Status>, status: &Status) {
    for flaw in status.groups.iter().flat_map(|group| flaws(before, status, group)) {
        // A closed stderr must not fail a move that has happened.
        let _ = writeln!(io::stderr(), "warning: {flaw}");
    }
}

fn flaws(before: Option<&Status>, status: &Status, group: &GroupStatus) -> Vec<String> {
    let conditions = status.conditions.iter().chain(&group.conditions);
    let flaws = conditions
        .filter(|condition| condition.name.is_flaw() && condition.is_about_holder(status, group));
    let flaws: Vec<_> = flaws.map(|condition| condition.text.clone()).collect();
    if !flaws.is_empty() {
        return flaws;
    }

    let holders = group.candidates.iter().filter(|node| node.holds);
    let reasons = holders.filter_map(|holder| {
        let mut both = [status].into_iter().chain(before);
        both.find_map(|status| why_unready(status, &group.name, &holder.node))
    });
    reasons.map(|why| format!("clients of {} may not be served: {why}", group.name)).collect()
}

fn why_unready(status: &Status, group: &str, node: &str) -> Option<String> {
    let group = status.groups.iter().find(|found| found.name == group)?;
    let node = group.candidates.iter().find(|found| found.node == node)?;

    let readiness = status.readiness(group, node);
    (readiness.ready == Ready::No).then_some(readiness.why)
}
