//! The state of each node as a candidate for a group, for the status.

use serde::{Deserialize, Serialize};
use vipd_formats::reported::Reported;
use vipd_formats::types::{Instant, Priority};
use vipd_formats::wire::peer::health::ProxyState;

use crate::status::Standing;

use super::Readiness;

/// How a node ranks as a candidate for a group, as seen by this node.
#[allow(clippy::struct_excessive_bools, reason = "each is a key of the JSON")]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct CandidateStatus {
    /// The name of the node.
    pub node: String,
    /// Whether it is this node.
    pub me: bool,
    /// Whether it holds the group.
    pub holds: bool,
    /// Whether it would take over if the holder failed.
    pub next: bool,
    /// Whether it is another node, and a Backup without a lease that reports no trouble.
    #[serde(default)]
    pub is_ready_backup: bool,
    /// Whether it is healthy, and takes over as soon as its database server gets the required role.
    #[serde(default)]
    pub awaits_role: bool,
    /// Whether it could take over now, by its own answer. A holder says what it would be as a backup.
    #[serde(default)]
    pub readiness: Option<Readiness>,
    /// The effective priority; `None` if the node cannot take the group, or its priority is
    /// unknown.
    pub priority: Option<Priority>,
    /// The penalty for failing checks; `None` also if the node is unhealthy.
    #[serde(default)]
    pub penalty: Option<u8>,
    /// The state of its proxy, such as `running` or `stopped`; `None` if unknown.
    #[serde(default)]
    pub proxy: Option<Reported<ProxyState>>,
    /// The worst that it knows about its service, such as `sound`, `port-closed` or `hung`; `None` if
    /// it has not said.
    #[serde(default)]
    pub standing: Option<Reported<Standing>>,
    /// How many failures of its proxy have not expired.
    #[serde(default)]
    pub failures: u32,
    /// When its proxy last failed.
    #[serde(default)]
    pub failed_at: Option<Instant>,
    /// The text of that failure.
    #[serde(default)]
    pub last_failure: Option<String>,
    /// The results of the group's checks on the node, as far as known.
    #[serde(default)]
    pub checks: Vec<NodeCheck>,
    /// The explanation, as text.
    pub words: String,
}

impl CandidateStatus {
    /// Whether its rank lets it serve, at once or as soon as its database has the role.
    pub fn can_serve(&self) -> bool {
        self.priority > Some(Priority::LEAST) || self.is_ready_backup || self.awaits_role
    }

    /// Whether it is known to serve some clients worse than a sound node would.
    pub fn is_flawed(&self) -> bool {
        self.standing.as_ref().and_then(Reported::known).is_some_and(Standing::is_flawed)
    }
}

/// The result of a check on a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct NodeCheck {
    /// The name of the check.
    pub name: String,
    /// Whether the check passes; `None` if it has no result.
    pub verdict: Option<bool>,
    /// Since when.
    pub since: Instant,
    /// Why the check fails or has no result.
    pub found: String,
    /// Whether it asks for the role of a database, and finds that it refuses clients.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_refused: bool,
    /// Whether a reload has added or changed it, and it has not passed on any host since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_new: bool,
}

impl NodeCheck {
    /// Whether it has yet to give its first result.
    pub fn is_awaited(&self) -> bool {
        self.verdict.is_none() && self.found.is_empty()
    }
}

/// A group without a lease whose nodes share a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PairStatus {
    /// The other nodes that followed the rules for pairs when they were last heard. Plain VRRP applies
    /// to the rest.
    pub nodes: Vec<String>,
    /// Whether a node with a higher priority takes the group from a healthy holder.
    pub preempt: bool,
}

/// Whether vipd runs on another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum DaemonState {
    /// Its messages arrive.
    Running,
    /// No message arrives.
    Silent,
    /// It has said that it stops.
    Stopped,
    /// Its messages are refused, because its key or its file differs.
    Refused,
}
