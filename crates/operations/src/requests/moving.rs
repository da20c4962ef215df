//! `vipctl move` and `vipctl drill`: decides from the status whether they are possible.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use vipd_data::status::{DaemonState, GroupStatus, Name, Ready, Status};
use vipd_formats::config::Safety;

const USE_STANDBY: &str =
    "To move the address, run `vipctl standby HOST` on the holder, and then `vipctl resume HOST`";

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

/// The holder of a group that takes orders.
fn holder(group: &GroupStatus) -> Result<String, String> {
    let name = &group.name;
    let holder = match (&group.lease, &group.pair) {
        (Some(lease), _) => &lease.holder,
        (None, Some(_)) => &group.active,
        (None, None) => {
            return Err(format!(
                "group {name} has safety = \"vrrp\", so this command needs a `secret` in the file, and \
                 no `routers`. {USE_STANDBY}"
            ));
        }
    };
    holder.clone().ok_or_else(|| {
        format!("no node holds {name}, so it cannot move. `vipctl explain {name}` says why")
    })
}

/// Refuses an order that `node` would not get or not understand.
pub(super) fn check_contact(
    status: &Status,
    group: &GroupStatus,
    node: &str,
) -> Result<(), String> {
    if node == status.node {
        return Ok(());
    }
    let is_running = match &status.voting {
        Some(voting) => voting.voters.iter().any(|voter| voter.name == node && voter.alive),
        None => status.peer(node).is_some_and(|peer| peer.daemon == Some(DaemonState::Running)),
    };
    if !is_running
        && let Some(refused) = status
            .conditions
            .iter()
            .find(|c| c.name == Name::VoterRefused && c.about.as_deref() == Some(node))
    {
        return Err(refused.text.clone());
    }
    if !is_running {
        return Err(format!(
            "this node receives nothing from {node}, so {} cannot move. `vipctl status` says what to check",
            group.name
        ));
    }
    if group.lease.is_none() && !status.is_paired(&group.name, node) {
        return Err(format!("the file of {node} differs. {USE_STANDBY}"));
    }
    let mut deaf = group.conditions.iter().filter(|condition| condition.name == Name::NotHeard);
    match deaf.find(|condition| condition.about.as_deref() == Some(node)) {
        Some(condition) => Err(condition.text.clone()),
        None => Ok(()),
    }
}

/// The effective priority of a node; `None` if it cannot hold the group.
pub(super) fn priority(group: &GroupStatus, node: &str) -> Option<u8> {
    let priority = match &group.lease {
        Some(lease) => lease.votes.iter().find(|vote| vote.voter == node)?.priority,
        None => group.candidates.iter().find(|candidate| candidate.node == node)?.priority,
    };
    priority.map(|priority| priority.0)
}

/// The priority that a backup would have as the holder. Only its failing checks would still cost it points.
fn as_holder(status: &Status, group: &GroupStatus, node: &str, priority: u8) -> u8 {
    let Some(backup) = group.candidates.iter().find(|candidate| candidate.node == node) else {
        return priority;
    };

    let is_ready = status.readiness(group, backup).ready == Ready::Yes && !backup.is_flawed();
    let has_failing_check = backup.checks.iter().any(|check| check.verdict == Some(false));
    if is_ready && has_failing_check {
        priority
    } else if backup.me {
        group.priority.0
    } else {
        priority.saturating_add(backup.penalty.unwrap_or(0))
    }
}

/// Returns the holder of a group that can move to `node`. That is `node` if the group is there
/// already.
///
/// # Errors
/// Why the group cannot move.
pub fn check_move(status: &Status, group: &str, node: &str) -> Result<String, String> {
    let found = find_group(status, group)?;
    let nodes: Vec<_> = match &status.voting {
        Some(voting) => voting.voters.iter().filter(|v| !v.witness).map(|v| &*v.name).collect(),
        None => found.candidates.iter().map(|candidate| &*candidate.node).collect(),
    };
    if !nodes.contains(&node) {
        return Err(format!("no node {node:?}; the file has {}", nodes.join(", ")));
    }
    let holder = holder(found)?;
    if holder == node {
        return Ok(holder);
    }
    if let Some(decision) = status.maintenance(group) {
        return Err(format!(
            "{group} is in maintenance, started by {}. `{}` ends it",
            decision.by, decision.ends_with
        ));
    }
    check_contact(status, found, node)?;
    if found.lease.is_none() {
        check_contact(status, found, &holder)?;
    }
    let preempt = found.lease.as_ref().is_some_and(|lease| lease.preempt)
        || found.pair.as_ref().is_some_and(|pair| pair.preempt);
    let (current, new) = (priority(found, &holder), priority(found, node));
    match new {
        None if found.follows_database => Err(follows_database(group)),
        None => Err(format!("{node} cannot hold {group} now. `vipctl status` on {node} says why")),
        Some(1) => Err(format!(
            "{node} is unhealthy (a check, its proxy or an address fails), or was until a moment ago, so \
             {group} would not stay there. `vipctl explain {group}` says what to repair"
        )),
        Some(p)
            if preempt
                && current.is_some_and(|higher| higher > as_holder(status, found, node, p)) =>
        {
            Err(format!(
                "{holder} has a higher priority than {node} and preempt = true: it would take {group} \
             back at once. To keep it off {holder}, run `vipctl ban {group} {holder} --for 1h`"
            ))
        }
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
    let holder = holder(found)?;
    if found.lease.is_none() {
        check_contact(status, found, &holder)?;
    }
    if found.follows_database && !found.candidates.iter().any(|candidate| candidate.next) {
        return Err(follows_database(group));
    }
    if let Some(drain) = found.draining() {
        return Err(format!("{}. A drill would cut them, so run it afterwards", drain.text));
    }
    if found.safety == Safety::LeaseFence {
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
