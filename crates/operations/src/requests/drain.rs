//! Decides from the status which drains a command must prepare before anything moves.

use vipd_data::message::{drain_obstacle, drain_refusal};
use vipd_data::status::{GroupStatus, Status};
use vipd_formats::config::{Config, Group};
use vipd_formats::types::{Priority, VoterIx, Voters};
use vipd_formats::wire::peer::drain::{DrainOrder, Obstacle};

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
    /// `vipctl ban`.
    Ban {
        /// The group.
        group: String,
        /// The node; this one if none is named.
        node: Option<String>,
    },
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
    /// What the holder is told.
    pub order: DrainOrder,
}

impl DrainPlan {
    /// The refusal if the holder does not answer the order.
    pub fn unanswered(&self) -> DrainRefusal {
        DrainRefusal {
            group: self.group.clone(),
            why: drain_obstacle(&self.holder, Obstacle::Silent),
        }
    }
}

/// A group that cannot drain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DrainRefusal {
    /// The group.
    pub group: String,
    /// The reason.
    pub why: String,
}

impl DrainRefusal {
    /// The answer to an operator who has asked for a drain.
    pub fn text(&self) -> String {
        drain_refusal(&self.group, &self.why)
    }
}

/// What must happen before a command moves anything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DrainPlans {
    /// The drains to prepare, or to give a new time.
    pub drains: Vec<DrainPlan>,
    /// The groups that move without the drain that the file asks for.
    pub skipped: Vec<DrainRefusal>,
}

/// Plans a command. `asked` are the seconds of `--graceful`; without them, the file decides.
///
/// # Errors
/// Why the move is impossible, or a drain that was asked for.
pub fn plan_drains(
    config: &Config,
    status: &Status,
    departure: &Departure,
    asked: Option<u32>,
) -> Result<DrainPlans, String> {
    let named = |name: &str| config.groups.iter().find(|group| group.name == name);
    let together = |name| named(name).into_iter().flat_map(|named| config.kept_together(named));
    let or_this = |node: &Option<String>| node.as_ref().unwrap_or(&status.node).clone();
    let (holder, to, groups): (String, _, Vec<&Group>) = match departure {
        Departure::Move { group, to } => {
            if asked > Some(0)
                && let Some(why) = named(group).and_then(|named| config.why_no_drain(named))
            {
                return Err(drain_refusal(group, why));
            }
            (check_move(status, group, to)?, Some(to.as_str()), together(group).collect())
        }
        Departure::Standby(node) => (or_this(node), None, config.groups.iter().collect()),
        Departure::Ban { group, node } => (or_this(node), None, together(group).collect()),
    };

    let mut plans = DrainPlans::default();
    for group in groups {
        let Some(seconds) = asked.or(config.graceful(group).seconds()) else { continue };
        let Some(found) = status.groups.iter().find(|found| found.name == group.name) else {
            continue;
        };
        let plan = |holder: &str, running, successors| DrainPlan {
            group: group.name.clone(),
            holder: holder.to_owned(),
            running,
            order: DrainOrder { successors, seconds, is_automatic: asked.is_none() },
        };

        let has_arrived = to == Some(&holder);
        if let Some(drain) = found.draining().filter(|drain| has_arrived || drain.node == holder) {
            if asked.is_some() {
                plans.drains.push(plan(&drain.node, drain.number(), Voters::NONE));
            }
            continue;
        }

        // Without a known holder, this node can only be sure about itself.
        let is_elsewhere =
            found.active.as_ref().map_or(holder == status.node, |active| *active != holder);
        if has_arrived || is_elsewhere || seconds == 0 {
            continue;
        }

        let successors = match config.why_no_drain(group) {
            Some(why) => Err(why.to_owned()),
            None => successors(config, status, found, to),
        };
        match successors {
            Ok(successors) => plans.drains.push(plan(&holder, None, successors)),
            Err(why) if asked.is_some() => return Err(drain_refusal(&group.name, &why)),
            Err(why) => plans.skipped.push(DrainRefusal { group: group.name.clone(), why }),
        }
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
