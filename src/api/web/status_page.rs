//! The status page: the summary of `vipctl status`, and further details.

use jiff::Timestamp;
use serde::Serialize;
use vipd_data::status::{FenceState, Status};
use vipd_formats::types::Instant;
use vipd_linux::state::events::EventLog;

use crate::api::output::Event;
use vipd_operations::verdict::{Now, Summary};

/// How many moves the page shows.
const MOVES: usize = 12;

/// The answer to `GET /status.json`.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct StatusPage {
    #[serde(flatten)]
    summary: Summary,
    leases: Vec<Lease>,
    checks: Vec<Check>,
    /// The latest moves, newest first.
    moves: Vec<Event>,
    decisions: Vec<Decision>,
    fencing: Vec<Fencing>,
}

#[derive(Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
struct Lease {
    group: String,
    /// How long the holder may still serve without a renewal.
    left_ms: u64,
}

/// A check that fails or whose result is not known.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
struct Check {
    host: String,
    name: String,
    passes: Option<bool>,
}

#[derive(Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
struct Decision {
    topic: String,
    host: Option<String>,
    group: Option<String>,
    by: String,
    why: String,
    at: Option<Timestamp>,
    ends_with: String,
}

#[derive(Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
struct Fencing {
    host: String,
    state: String,
    text: Option<String>,
}

impl StatusPage {
    /// `None` if the status is empty.
    pub(super) fn new(
        status: &Status,
        events: &EventLog,
        (now, wall): (Instant, Timestamp),
    ) -> Option<Self> {
        let now = Now { boot: now, wall };
        Some(Self {
            summary: Summary::new(status, wall, None)?,
            leases: leases(status, now),
            checks: checks(status),
            moves: events.moves(MOVES).iter().map(Event::from).collect(),
            decisions: status.decisions.iter().map(decision).collect(),
            fencing: fencing(status),
        })
    }
}

fn leases(status: &Status, now: Now) -> Vec<Lease> {
    let all = status.groups.iter().filter_map(|group| {
        let lease = group.lease.as_ref()?;
        let own = lease.until.map(|until| until.since(now.boot));
        let left = own.or_else(|| lease.left_us.map(std::time::Duration::from_micros))?;
        let left_ms = u64::try_from(left.as_millis()).unwrap_or(u64::MAX);
        Some(Lease { group: group.name.clone(), left_ms })
    });
    all.collect()
}

fn checks(status: &Status) -> Vec<Check> {
    let mut all: Vec<Check> = Vec::new();
    let candidates = status.groups.iter().flat_map(|group| &group.candidates);
    for (candidate, check) in candidates.flat_map(|s| s.checks.iter().map(move |check| (s, check)))
    {
        let is_known = all.iter().any(|c| c.host == candidate.node && c.name == check.name);
        if check.verdict != Some(true) && !is_known {
            let (host, name) = (candidate.node.clone(), check.name.clone());
            all.push(Check { host, name, passes: check.verdict });
        }
    }
    all
}

fn decision(decision: &vipd_data::status::DecisionStatus) -> Decision {
    Decision {
        topic: decision.topic.name().to_owned(),
        host: decision.node.clone(),
        group: decision.group.clone(),
        by: decision.by.clone(),
        why: decision.why.clone(),
        at: i64::try_from(decision.at_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok()),
        ends_with: decision.ends_with.clone(),
    }
}

fn fencing(status: &Status) -> Vec<Fencing> {
    let all = status.fencing.iter().filter(|node| node.state != FenceState::Idle).map(|node| {
        Fencing { host: node.node.clone(), state: node.state.to_string(), text: node.text.clone() }
    });
    all.collect()
}
