//! `--graceful`: decides from the status which drains must be prepared before anything moves.

use crate::config::{Config, Group};
use crate::model::drain::forbidden_by_file;
use crate::model::message::{drain_obstacle, drain_refusal};
use crate::model::status::{GroupStatus, Status};
use crate::types::{Priority, VoterIx, Voters};
use crate::wire::peer::drain::Obstacle;

use super::moving::{check_contact, check_move, priority};

/// The command that is to be graceful.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Departure {
    /// `vipctl move`.
    Move {
        /// The group.
        group: String,
        /// Its new holder.
        to: String,
    },
    /// `vipctl standby`, of this node if none is named.
    Standby(Option<String>),
}

/// A drain to prepare.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DrainPlan {
    /// The group.
    pub group: String,
    /// The host that is to drain.
    pub holder: String,
    /// The id of its drain, if that is under way and only gets a new time.
    pub running: Option<u64>,
    /// The nodes that may get it.
    pub successors: Voters,
}

impl DrainPlan {
    /// The refusal if the holder does not answer the order.
    pub fn unanswered(&self) -> String {
        drain_refusal(&self.group, &drain_obstacle(&self.holder, Obstacle::Silent))
    }
}

/// Returns a plan for each group that the command would move, or whose drain it would wait for.
///
/// # Errors
/// Why one of them cannot move gracefully.
pub fn plan_drains(
    config: &Config,
    status: &Status,
    departure: &Departure,
) -> Result<Vec<DrainPlan>, String> {
    let (holder, to, groups): (String, _, Vec<&Group>) = match departure {
        Departure::Move { group, to } => {
            let named = config.groups.iter().find(|one| one.name == *group);
            if let Some(why) = named.and_then(|named| forbidden_by_file(config, named)) {
                return Err(drain_refusal(group, why));
            }
            let together = named.into_iter().flat_map(|named| config.kept_together(named));
            (check_move(status, group, to)?, Some(to.as_str()), together.collect())
        }
        Departure::Standby(node) => {
            (node.as_ref().unwrap_or(&status.node).clone(), None, config.groups.iter().collect())
        }
    };
    let mut plans = Vec::new();
    for group in groups {
        let Some(found) = status.groups.iter().find(|found| found.name == group.name) else {
            continue;
        };
        let has_arrived = to == Some(&holder);
        if let Some(drain) = found.draining().filter(|drain| has_arrived || drain.node == holder) {
            plans.push(DrainPlan {
                group: group.name.clone(),
                holder: drain.node.clone(),
                running: drain.number(),
                successors: Voters::NONE,
            });
            continue;
        }
        // Without a known holder, this node can only be sure about itself.
        let is_elsewhere =
            found.active.as_ref().map_or(holder == status.node, |active| *active != holder);
        if has_arrived || is_elsewhere {
            continue;
        }
        let successors = match forbidden_by_file(config, group) {
            Some(why) => Err(why.to_owned()),
            None => successors(config, status, found, to),
        };
        let successors = successors.map_err(|why| drain_refusal(&group.name, &why))?;
        plans.push(DrainPlan {
            group: group.name.clone(),
            holder: holder.clone(),
            running: None,
            successors,
        });
    }
    Ok(plans)
}

/// The nodes that may get a group: `to`, or else all that are able to.
fn successors(
    config: &Config,
    status: &Status,
    group: &GroupStatus,
    to: Option<&str>,
) -> Result<Voters, String> {
    let holder = group.active.as_ref().ok_or("this host does not know who serves it now")?;
    if let Some(drain) = group.draining() {
        return Err(format!("a group has one draining host at a time, and {}", drain.text));
    }
    if status.maintenance(&group.name).is_some() {
        return Err("it is in maintenance, so no other host would take over".to_owned());
    }
    check_contact(status, group, holder)?;
    let (mut all, mut why) = (Voters::NONE, "no other healthy host can serve it".to_owned());
    for (place, node) in VoterIx::all().zip(&config.nodes) {
        if node.name == *holder || to.is_some_and(|to| to != node.name) {
            continue;
        }
        match check_contact(status, group, &node.name) {
            Ok(()) if priority(group, &node.name) > Some(Priority::LEAST.0) => {
                all = all.with(place);
            }
            Ok(()) => {}
            Err(missing) => why = missing,
        }
    }
    if all == Voters::NONE { Err(why) } else { Ok(all) }
}
