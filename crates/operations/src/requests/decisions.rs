//! `vipctl standby`, `maintenance`, `ban`, `cleanup` and the commands that end them: decides from
//! the status whether a decision is possible.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use vipd_data::event::decisions::{About, LONGEST_REASON, Order, Text, Topic};
use vipd_data::status::{GroupStatus, PeerKind, Role, Status};
use vipd_formats::types::Priority;

use super::drain::Departure;

/// The longest duration of a decision that ends by itself.
const LONGEST: Duration = Duration::from_hours(366 * 24);

/// A decision that an operator requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct DecisionRequest {
    /// The kind of decision.
    pub topic: Topic,
    /// Whether to begin it or to end it.
    pub on: bool,
    /// The node that it concerns.
    pub node: Option<String>,
    /// The group that it concerns.
    pub group: Option<String>,
    /// How long it lasts, in milliseconds.
    pub for_ms: Option<u64>,
    /// The operator's reason.
    pub why: Option<String>,
    /// The operator's name.
    pub by: Option<String>,
    /// Whether to do it even if no node could serve a group then.
    #[serde(default)]
    pub force: bool,
    /// For a standby or a ban: how many seconds the connections of the node have to finish, if
    /// not as many as the file says.
    pub graceful: Option<u32>,
}

impl DecisionRequest {
    /// What leaves its node because of it.
    pub fn departure(&self) -> Option<Departure> {
        let node = self.node.clone();
        match self.topic {
            Topic::Standby if self.on => Some(Departure::Standby(node)),
            Topic::Ban if self.on => Some(Departure::Ban { group: self.group.clone()?, node }),
            Topic::Standby | Topic::Ban | Topic::Maintenance | Topic::Cleanup => None,
        }
    }
}

/// The result of a decision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct DecisionReport {
    /// What is in force now.
    pub text: String,
    /// Whether the nodes tell each other about decisions.
    pub shared: bool,
    /// Nodes that could not be reached. vipd tells them as soon as they answer.
    pub unheard: Vec<String>,
    /// Why it could not be written to disk; `None` if it was.
    pub not_kept: Option<String>,
}

/// Makes the order for the core. `shared` says whether nodes tell each other about decisions. `at`
/// is the time in milliseconds since 1970, UTC.
///
/// `None` if there is nothing to end.
///
/// # Errors
/// Why the decision is impossible.
pub fn decision_order(
    status: &Status,
    shared: bool,
    asked: &DecisionRequest,
    at: u64,
) -> Result<Option<Order>, String> {
    let about = about(status, asked)?;
    let is_about_other_node = about.node.as_ref().is_some_and(|node| *node != status.node);
    if is_about_other_node && !shared {
        return Err(format!(
            "the file has no `secret`, so this node cannot tell the others. Run the command on {}",
            about.node.unwrap_or_default()
        ));
    }
    let in_force = status
        .decisions
        .iter()
        .any(|d| (d.topic, &d.node, &d.group) == (about.topic, &about.node, &about.group));
    if !asked.on && !in_force && about.topic != Topic::Cleanup {
        return Ok(None);
    }
    if asked.on && !asked.force && about.topic != Topic::Cleanup {
        let left = groups_left_unserved(status, &about);
        if !left.is_empty() {
            return Err(format!(
                "no other node can serve {}. To do it anyway, add --yes",
                left.join(", ")
            ));
        }
    }
    let left = asked.for_ms.filter(|_| asked.on).map(Duration::from_millis);
    match left {
        Some(left) if left.is_zero() || left > LONGEST => {
            return Err("the time of --for must be between a millisecond and 366 days".to_owned());
        }
        None if asked.on && about.topic == Topic::Ban => {
            return Err(
                "a ban must end by itself: add --for with a time, such as `--for 2h`".to_owned()
            );
        }
        Some(_) | None => {}
    }
    let why = asked.why.as_deref().unwrap_or_default();
    if why.len() > LONGEST_REASON || why.chars().any(char::is_control) {
        return Err(format!("the reason must be one line of at most {LONGEST_REASON} bytes"));
    }
    let by = asked.by.as_deref().unwrap_or("unknown");
    let by: String = by.chars().filter(|c| !c.is_control()).collect();
    let by = Text::new(&format!("{by} on {}", status.node));
    let on = asked.on && about.topic != Topic::Cleanup;
    Ok(Some(Order { about, on, left, at, by, why: Text::new(why) }))
}

/// Finds what the request concerns, and checks that the file has it.
fn about(status: &Status, asked: &DecisionRequest) -> Result<About, String> {
    let peers = status.peers.iter().filter(|p| p.kind == PeerKind::Node);
    let voters = status.voting.iter().flat_map(|v| v.voters.iter().filter(|v| !v.witness));
    let mut nodes: Vec<_> = peers.map(|p| &p.name).chain(voters.map(|v| &v.name)).collect();
    nodes.push(&status.node);
    nodes.sort_unstable();
    nodes.dedup();
    let groups: Vec<_> = status.groups.iter().map(|g| &g.name).collect();
    let check = |what: &str, name: &Option<String>, all: &[&String]| match name {
        Some(name) if !all.contains(&name) => {
            let all: Vec<_> = all.iter().map(|n| n.as_str()).collect();
            Err(format!("no {what} {name:?}; the file has {}", all.join(", ")))
        }
        Some(_) | None => Ok(()),
    };
    check("node", &asked.node, &nodes)?;
    check("group", &asked.group, &groups)?;
    let node = asked.node.as_deref().unwrap_or(&status.node);
    let group = asked.group.as_deref();
    match (asked.topic, group) {
        (Topic::Standby, None) => Ok(About::standby(node)),
        (Topic::Ban, Some(group)) => Ok(About::ban(group, node)),
        (Topic::Maintenance, group) if asked.node.is_none() => Ok(About::maintenance(group)),
        (Topic::Cleanup, group) => Ok(About::cleanup(asked.node.as_deref(), group)),
        (Topic::Standby, Some(_)) => {
            Err("a standby is for a whole node: leave the group out, or use a ban".to_owned())
        }
        (Topic::Ban, None) => Err("a ban is for one group: name it, or use a standby".to_owned()),
        (Topic::Maintenance, _) => {
            Err("maintenance is for all nodes at once: leave the node out".to_owned())
        }
    }
}

/// The groups that a standby or a ban takes from their holder although, as far as this node knows,
/// no other node could serve them.
pub fn groups_left_unserved(status: &Status, about: &About) -> Vec<String> {
    let Some(node) = about.node.as_deref() else { return Vec::new() };
    let of = |g: &&GroupStatus| about.group.as_ref().is_none_or(|name| *name == g.name);
    let taken = status.groups.iter().filter(of).filter(|g| g.active.as_deref() == Some(node));
    taken.filter(|g| !has_other_candidate(status, g, node)).map(|g| g.name.clone()).collect()
}

fn has_other_candidate(status: &Status, group: &GroupStatus, node: &str) -> bool {
    let barred = |name: &str| {
        status.decisions.iter().any(|d| {
            let here = d.node.as_deref() == Some(name);
            here && d.group.as_ref().is_none_or(|g| *g == group.name)
        })
    };
    if let Some(lease) = &group.lease {
        let can_serve = |priority: Priority| priority != Priority::LEAST;
        let mut votes = lease.votes.iter().filter(|v| v.voter != node && !barred(&v.voter));
        return votes.any(|v| v.priority.is_some_and(can_serve));
    }
    // In maintenance no node is a candidate, but the decision takes effect only afterwards.
    if status.maintenance(&group.name).is_none()
        && group.pair.as_ref().is_some_and(|pair| pair.nodes.len() + 1 == group.candidates.len())
    {
        let mut others = group.candidates.iter().filter(|c| c.node != node && !barred(&c.node));
        return others.any(|c| c.priority > Some(Priority::LEAST));
    }
    if group.follows_database {
        return group.candidates.iter().any(|c| c.node != node && (c.next || c.is_ready_backup));
    }
    // With plain VRRP, a backup knows only itself, and a holder the peers that answer its probes.
    let me = status.node != node && group.role == Role::Backup && !barred(&status.node);
    let peers = status.peers.iter().filter(|p| p.name != node && !barred(&p.name));
    me || peers.into_iter().any(|p| p.reachable == Some(true))
}

#[cfg(test)]
#[path = "decisions_tests.rs"]
mod tests;
