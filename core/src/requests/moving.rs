//! `vipctl move` and `vipctl drill`: decides from the status whether they are possible.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::model::status::{GroupStatus, Status};

/// The result of a move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct MoveReport {
    /// The group.
    pub group: String,
    /// The previous holder; the same as `to` if the group was there already.
    pub from: String,
    /// The holder now.
    pub to: String,
    /// How long no node served the group, as the new holder saw it, in microseconds.
    pub gap_us: Option<u64>,
}

fn find_group<'a>(status: &'a Status, group: &str) -> Result<&'a GroupStatus, String> {
    status.groups.iter().find(|found| found.name == group).ok_or_else(|| {
        let all: Vec<_> = status.groups.iter().map(|found| found.name.as_str()).collect();
        format!("no group {group:?}; the file has {}", all.join(", "))
    })
}

fn follows_database(group: &str) -> String {
    format!(
        "{group} follows the role of the database. To move it, switch the database over, for \
         example with `patronictl switchover`"
    )
}

fn no_holder(group: &str) -> String {
    format!("no node holds {group}, so it cannot move. `vipctl explain {group}` says why")
}

/// Returns the holder of a group that can move to `node`. That is `node` if the group is there
/// already.
///
/// # Errors
/// Why the group cannot move.
pub fn check_move(status: &Status, group: &str, node: &str) -> Result<String, String> {
    let found = find_group(status, group)?;
    let (Some(lease), Some(voting)) = (&found.lease, &status.voting) else {
        return Err(format!(
            "group {group} has safety = \"vrrp\", and only a group with a lease can be moved by \
             command. Stop vipd on the holder, or give {node} a higher priority and preempt = true"
        ));
    };
    let nodes = || {
        let nodes = voting.voters.iter().filter(|v| !v.witness);
        nodes.map(|v| v.name.as_str()).collect::<Vec<_>>().join(", ")
    };
    let target = voting.voters.iter().find(|v| v.name == node && !v.witness);
    let target = target.ok_or_else(|| format!("no node {node:?}; the file has {}", nodes()))?;
    let holder = lease.holder.clone().ok_or_else(|| no_holder(group))?;
    if holder == node {
        return Ok(holder);
    }
    if let Some(decision) = status.maintenance(group) {
        return Err(format!(
            "{group} is in maintenance, started by {}. `{}` ends it",
            decision.by, decision.ends_with
        ));
    }
    if !target.alive {
        return Err(format!(
            "this node receives nothing from {node}, so {node} cannot take {group}. Check that \
             vipd runs there"
        ));
    }
    let priority = |name: &str| {
        lease.votes.iter().find(|v| v.voter == name).and_then(|v| v.priority).map(|p| p.0)
    };
    let (current, new) = (priority(&holder), priority(node));
    match new {
        None if found.follows_database => Err(follows_database(group)),
        None => Err(format!("{node} cannot hold {group} now. `vipctl status` on {node} says why")),
        Some(1) => Err(format!(
            "{node} is unfit (a check, its proxy or an address fails), or was until a moment ago, so \
             {group} would not stay there. `vipctl explain {group}` says what to repair"
        )),
        Some(p) if lease.preempt && current.is_some_and(|higher| higher > p) => Err(format!(
            "{holder} has a higher priority than {node} and preempt = true: it would take {group} \
             back at once. To keep it off {holder}, run `vipctl ban {group} {holder} --for 1h`"
        )),
        Some(_) => Ok(holder),
    }
}

/// Says that `node` did not take over a group within `limit`, and why, as far as this node knows.
pub fn describe_failure(status: &Status, group: &str, node: &str, limit: Duration) -> String {
    let candidates = find_group(status, group).map_or(&[][..], |found| found.candidates.as_slice());
    let words = candidates.iter().find(|candidate| candidate.node == node && !candidate.next);
    let why = check_move(status, group, node).err().or(words.map(|found| found.words.clone()));
    let why = why.unwrap_or_else(|| format!("`vipctl status` on {node} may say why"));
    format!("{node} did not take over {group} within {limit:?}: {why}")
}

/// Returns the holder of a group with which a drill is possible.
///
/// # Errors
/// Why a drill is impossible.
pub fn check_drill(status: &Status, group: &str) -> Result<String, String> {
    let found = find_group(status, group)?;
    let Some(lease) = &found.lease else {
        return Err(format!(
            "group {group} has safety = \"vrrp\": its holder would continue to serve. Stop vipd \
             there instead"
        ));
    };
    let holder = lease.holder.clone().ok_or_else(|| no_holder(group))?;
    if found.follows_database && !found.candidates.iter().any(|candidate| candidate.next) {
        return Err(follows_database(group));
    }
    if found.safety == "lease+fence" {
        return Err(format!(
            "{group} moves only after {holder} has lost its power. To test that, run `vipctl fence \
             {holder}`"
        ));
    }
    if holder == status.node {
        return Err(format!(
            "{holder} holds {group}. Run the drill on another host, which can measure the outage \
             as clients see it"
        ));
    }
    if let Some(decision) = status.maintenance(group) {
        return Err(format!(
            "{group} is in maintenance, so no node would take over. Run the drill after `{}`",
            decision.ends_with
        ));
    }
    if found.may_fail == Some(0) {
        return Err(format!(
            "no other node can serve {group} now, so clients would lose it. `vipctl status` says \
             why"
        ));
    }
    Ok(holder)
}

#[cfg(test)]
#[path = "moving_tests.rs"]
mod tests;
