//! The data behind `vipctl status` and `vipctl events`. It is also the JSON of the API.
//!
//! The code that reports a part of the status names every field, so that the compiler finds a
//! missing one. The witness and the tests start from the defaults. The comments are the
//! descriptions in `conf/status.schema.json`.

pub mod answer;
pub mod candidates;
pub mod faults;
pub mod moves;
pub mod rank;
mod readiness;
pub mod reason;
mod standing;

use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use vipd_formats::config::{EffectKind, Safety};
use vipd_formats::types::{Family, Instant, Priority, Version, VoterIx, VrId};
use vipd_formats::wire::peer::KeyId;

use crate::event::decisions::Topic;
use crate::event::drain::{DrainPhase, DrainStatus};
use crate::event::fencing::FenceReason;
use crate::event::notice::PeerNotices;
use crate::event::reach::{AttachStatus, BgpStatus};

use super::status::moves::Move;

pub use super::status::candidates::{CandidateStatus, DaemonState, NodeCheck, PairStatus};

pub use super::message::Name;
pub use crate::event::fencing::FenceState;
pub use readiness::{Readiness, Ready};
pub use standing::Standing;
pub use vipd_formats::reported::Reported;
pub use vipd_formats::wire::peer::health::ProxyState;
pub use vipd_formats::wire::peer::moved::Cause;

/// The state of a node at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Status {
    /// The cluster's name.
    pub cluster: String,
    /// This node's name.
    pub node: String,
    /// The time of the snapshot, in nanoseconds since the boot.
    pub now: Instant,
    /// When this daemon started.
    pub started: Instant,
    /// When it last loaded a file since then, if it has.
    #[serde(default)]
    pub reloaded: Option<Instant>,
    /// Up to when it has seen the changes of its proxies' ports, sites and backends, if it compares any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offer_read: Option<Instant>,
    /// The other nodes and routers.
    pub peers: Vec<PeerStatus>,
    /// The groups, in the order of the configuration.
    pub groups: Vec<GroupStatus>,
    /// Warnings and errors that concern the whole node.
    pub conditions: Vec<Condition>,
    /// The voters; `None` if no group is held by lease.
    #[serde(default)]
    pub voting: Option<VotingStatus>,
    /// Nodes that are being fenced, will be, or were and have not returned.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fencing: Vec<FencingStatus>,
    /// Decisions of operators that are in force.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub decisions: Vec<DecisionStatus>,
    /// The kernel's gate, if there is one.
    #[serde(default)]
    pub gate: Option<GateStatus>,
    /// The watchdog, if one is armed.
    #[serde(default)]
    pub watchdog: Option<WatchdogStatus>,
    /// Dropped packets that belong to no group: `(reason, count)`.
    pub dropped: Vec<(String, u64)>,
    /// The hooks, in the order of the configuration.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hooks: Vec<HookStatus>,
    /// The TCP connections to the holders of the groups, as far as this node knows them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub connections: Vec<ConnectionsStatus>,
    /// The BGP sessions of this node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub bgp: Vec<BgpStatus>,
    /// On a witness: the other clusters in which it votes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub further: Vec<Status>,
    /// The version of this daemon, such as `1.2.3`.
    #[serde(default)]
    pub version: Option<String>,
    /// The commit from which it was built, as a short hash, or `unknown`.
    #[serde(default)]
    pub commit: Option<String>,
    /// What the other nodes and witnesses ran when they were last heard.
    #[serde(default)]
    pub builds: Vec<BuildStatus>,
    /// What the other nodes tell the monitor of this one.
    #[serde(skip)]
    pub notices: PeerNotices,
    /// The hosts that this one hears now, each with the keys that it has.
    #[serde(skip)]
    pub keys_of_peers: Vec<(String, Vec<KeyId>)>,
}

/// The build of vipd on another host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct BuildStatus {
    /// The node or witness.
    pub host: String,
    /// Its version.
    pub version: String,
    /// Its commit, as a short hash, or `unknown`.
    pub commit: Option<String>,
    /// When its last message arrived.
    #[serde(default)]
    pub heard: Option<Instant>,
}

impl Status {
    /// When the last message or advert of another host arrived.
    pub fn last_heard(&self, host: &str) -> Option<Instant> {
        let messages = self.builds.iter().filter(|of| of.host == host).map(|of| of.heard);
        let adverts = self.peers.iter().filter(|of| of.name == host).map(|of| of.last_advert);
        let voters = self.voting.iter().flat_map(|voting| &voting.voters);
        let of_lease = voters.filter(|of| of.name == host).map(|of| of.heard);
        messages.chain(adverts).chain(of_lease).flatten().max()
    }

    /// Whether another host was heard so recently that it may still run. Without a lease, hosts send
    /// a message every two seconds.
    pub fn has_just_heard(&self, host: &str) -> bool {
        self.last_heard(host).is_some_and(|at| self.now < at + Self::SILENCE)
    }

    /// The hosts that this one hears now, and would not hear with only these keys.
    pub fn lost_with(&self, keys: &[KeyId]) -> Vec<&str> {
        let mut lost = Vec::new();
        for (host, theirs) in &self.keys_of_peers {
            if !theirs.iter().any(|key| keys.contains(key)) {
                lost.push(host.as_str());
            }
        }
        lost
    }

    /// When this host has started or last loaded a file.
    pub fn changed_at(&self) -> Instant {
        self.reloaded.unwrap_or(self.started)
    }

    /// A host that runs is not silent for longer than this.
    pub const SILENCE: std::time::Duration = std::time::Duration::from_secs(3);

    /// The version and the commit that a host runs, as far as they are known.
    pub fn build(&self, host: &str) -> Option<(&str, Option<&str>)> {
        if host == self.node {
            return Some((self.version.as_deref()?, self.commit.as_deref()));
        }
        let build = self.builds.iter().find(|build| build.host == host)?;
        Some((&build.version, build.commit.as_deref()))
    }

    /// Whether another node followed the rules for pairs in a group when it was last heard.
    pub fn is_paired(&self, group: &str, node: &str) -> bool {
        let pair = self.groups.iter().find(|g| g.name == group).and_then(|g| g.pair.as_ref());
        pair.is_some_and(|pair| pair.nodes.iter().any(|name| name == node))
    }

    /// What is known about another node or router.
    pub fn peer(&self, name: &str) -> Option<&PeerStatus> {
        self.peers.iter().find(|peer| peer.name == name)
    }

    /// How long a vote lasts; zero without a lease.
    pub fn vote_time(&self) -> std::time::Duration {
        std::time::Duration::from_micros(self.voting.as_ref().map_or(0, |voting| voting.vote_us))
    }

    /// The maintenance decision for a group, or for all groups.
    pub fn maintenance(&self, group: &str) -> Option<&DecisionStatus> {
        self.decisions.iter().find(|decision| {
            let is_about = decision.group.as_ref().is_none_or(|name| name == group);
            decision.topic == Topic::Maintenance && is_about
        })
    }
}

/// The TCP connections to a group, as far as this node knows them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct ConnectionsStatus {
    /// The group.
    pub group: String,
    /// The holder, which reported the connections.
    pub node: String,
    /// The number of connections that this node knows.
    pub known: usize,
    /// The number of further connections, which only the holder knows.
    pub left_out: usize,
}

/// A decision of an operator that is in force.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct DecisionStatus {
    /// `standby`, `ban` or `maintenance`.
    pub topic: Topic,
    /// The node concerned, if any.
    pub node: Option<String>,
    /// The group concerned; `None` if the decision concerns all groups.
    pub group: Option<String>,
    /// The operator.
    pub by: String,
    /// The reason; may be empty.
    pub why: String,
    /// The time of the decision, in milliseconds since 1970 (UTC).
    pub at_ms: u64,
    /// When the decision expires, if it does.
    pub until: Option<Instant>,
    /// The command that ends it.
    pub ends_with: String,
}

/// The state of the fencing of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct FencingStatus {
    /// The node.
    pub node: String,
    /// Its index in the configuration.
    pub place: VoterIx,
    /// Whether this node receives messages from it.
    #[serde(default)]
    pub heard: bool,
    /// `idle`, `waiting`, `asking`, `fencing`, `off`, `failed`, `limited`.
    pub state: Reported<FenceState>,
    /// The reason for the fencing.
    pub why: Option<FenceReason>,
    /// Since when it is in this state.
    pub since: Option<Instant>,
    /// When it was switched on again after a fencing, if it was not heard since.
    #[serde(default)]
    pub switched_on: Option<Instant>,
    /// The error of the last device that failed.
    pub text: Option<String>,
    /// When the next attempt starts.
    pub next: Option<Instant>,
    /// The fence agent that is running.
    pub agent: Option<String>,
    /// Its fence devices, in the order of the configuration.
    #[serde(default)]
    pub devices: Vec<DeviceStatus>,
}

impl FencingStatus {
    /// A silent node without devices, which is not being fenced.
    pub fn idle(node: String, place: VoterIx) -> Self {
        Self {
            node,
            place,
            heard: false,
            state: FenceState::Idle.into(),
            why: None,
            since: None,
            switched_on: None,
            text: None,
            next: None,
            agent: None,
            devices: Vec::new(),
        }
    }
}

/// A device that can cut the power of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct DeviceStatus {
    /// The level. The lowest level is tried first, and all its devices must succeed.
    pub level: u8,
    /// The fence agent.
    pub agent: String,
    /// Its last answer to a status request.
    pub answer: Option<Answer>,
}

/// The answer of a fence device to a status request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Answer {
    /// The time of the request.
    pub at: Instant,
    /// Since when the device has answered like this.
    pub since: Instant,
    /// Whether the answer was the expected one.
    pub good: bool,
    /// The answer, as text.
    pub text: String,
}

/// Another node, or a router of another vendor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct PeerStatus {
    /// Its name.
    pub name: String,
    /// Its address.
    pub address: IpAddr,
    /// The addresses from which it advertises on other networks, as far as they are known.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub further_addresses: Vec<IpAddr>,
    /// `node` or `router`.
    pub kind: PeerKind,
    /// Whether it answered the last probe; `None` if this node does not probe it.
    pub reachable: Option<bool>,
    /// Since when.
    pub since: Option<Instant>,
    /// When its last advert was accepted.
    pub last_advert: Option<Instant>,
    /// Whether vipd runs there; `None` if that is not known, and with a lease, where `voting` says it.
    #[serde(default)]
    pub daemon: Option<DaemonState>,
    /// Whether it has the same configuration as this node; `None` if that is not known.
    #[serde(default)]
    pub same_configuration: Option<bool>,
    /// When vipd was restarted there, if this node has heard both runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restarted: Option<Instant>,
}

impl PeerStatus {
    /// A peer that was neither probed nor heard.
    pub fn new(name: &str, address: IpAddr, kind: PeerKind) -> Self {
        Self {
            name: name.to_owned(),
            address,
            further_addresses: Vec::new(),
            kind,
            reachable: None,
            since: None,
            last_advert: None,
            daemon: None,
            same_configuration: None,
            restarted: None,
        }
    }
}

/// The kind of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum PeerKind {
    /// A vipd node of the configuration.
    Node,
    /// A router of another vendor, configured or only heard.
    Router,
}

/// One group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct GroupStatus {
    /// Its name.
    pub name: String,
    /// The role of this node.
    pub role: Role,
    /// Since when it has this role.
    pub since: Instant,
    /// The reason for the role, as text.
    pub why: String,
    /// Virtual router identifier. It means nothing in a group with `attach` or `bgp`.
    pub vrid: VrId,
    /// Protocol version.
    pub version: Version,
    /// The interface, once known.
    pub interface: Option<String>,
    /// The configured priority of this node.
    pub priority: Priority,
    /// The effective priority; 1 if this node is unhealthy.
    pub effective_priority: Priority,
    /// The Active node, by name or address; `None` if none is known.
    pub active: Option<String>,
    /// Since when that node has held the group.
    #[serde(default)]
    pub served_since: Option<Instant>,
    /// How the group came to that node.
    #[serde(default)]
    pub moved: Option<Move>,
    /// How many more hosts may fail, in any order, before no host can serve the group; `None` if
    /// unknown.
    #[serde(default)]
    pub may_fail: Option<usize>,
    /// Other VRRP routers that take part in the election, such as hosts that still run keepalived.
    /// vipd cannot know whether they would take over.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routers: Vec<String>,
    /// The virtual addresses.
    pub addresses: Vec<AddressStatus>,
    /// The elections, one for each family.
    pub elections: Vec<ElectionStatus>,
    /// The proxy.
    pub proxy: Option<ProxyStatus>,
    /// The protection against two holders: `vrrp`, `lease` or `lease+fence`.
    #[serde(default)]
    pub safety: Reported<Safety>,
    /// The lease; `None` if the group is not held by lease.
    #[serde(default)]
    pub lease: Option<LeaseStatus>,
    /// The health checks of the group on this node.
    #[serde(default)]
    pub checks: Vec<CheckStatus>,
    /// Until when an earlier failure still lowers the rank of this node, and how many relapses it
    /// has had.
    #[serde(default)]
    pub recovering: Option<(Instant, u32)>,
    /// How each node ranks as a candidate for the group.
    #[serde(default)]
    pub candidates: Vec<CandidateStatus>,
    /// What would happen if the holder failed now, as text.
    #[serde(default)]
    pub outlook: String,
    /// Routes and policy rules that are present only together with the addresses.
    #[serde(default)]
    pub routing: Vec<RoutingStatus>,
    /// The TCP port of its clients, if a check names it or connects to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_port: Option<u16>,
    /// What each backup finds when it asks for the addresses as a client does.
    #[serde(default)]
    pub probes: Vec<ProbeStatus>,
    /// What the cloud says, for a group with `attach`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attach: Option<AttachStatus>,
    /// A graceful move that is under way, or has just ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain: Option<DrainStatus>,
    /// For how long its planned moves drain; missing if the file does not ask for that, or forbids it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub graceful_seconds: Option<u32>,
    /// Whether the group goes where a database server has a certain role.
    #[serde(default)]
    pub follows_database: bool,
    /// Whether it has neither a proxy nor a check, so that a failed service moves nothing.
    #[serde(default)]
    pub unwatched: bool,
    /// `None` with a lease, with `routers`, and without a key.
    #[serde(default)]
    pub pair: Option<PairStatus>,
    /// Warnings and errors that concern the group.
    pub conditions: Vec<Condition>,
    /// What the monitor of this host needs in addition.
    #[serde(skip)]
    pub evidence: Evidence,
}

/// What this host has found out about a group without the word of another one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Evidence {
    /// No machine answers this host on any of the clients' networks.
    pub is_isolated: bool,
    pub address: AddressAnswer,
    /// A host had served the group before this run of vipd began.
    pub was_served_before: bool,
}

/// Whether the address answers while no holder is known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AddressAnswer {
    #[default]
    CannotAsk,
    Awaited,
    Answers,
    /// It does not, while another machine does.
    Silent,
}

/// A route or a policy rule of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct RoutingStatus {
    /// The arguments that `ip` would take.
    pub what: String,
    /// The interface, once known; `None` for a rule without one.
    pub interface: Option<String>,
    /// Whether the kernel has it.
    pub state: RoutingState,
    /// How often vipd restored it after another program had deleted it.
    pub restored: u32,
}

/// Whether the kernel has a route or a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum RoutingState {
    /// It is not needed here, or not yet.
    Absent,
    /// The kernel has been asked to add it.
    Adding,
    /// The kernel has it.
    Present,
    /// The kernel refuses it, or another program keeps deleting it.
    Failed,
}

/// A check of a group on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct CheckStatus {
    /// Its name.
    pub name: String,
    /// What it checks, as text.
    pub what: String,
    /// The effect of a failure: `disqualify`, `score`, `warn` or `require`.
    pub effect: Reported<EffectKind>,
    /// The points that a failure costs.
    pub weight: Option<u8>,
    /// Whether the check passes; `None` before the first run, and while the latest runs have no
    /// result.
    pub verdict: Option<bool>,
    /// Since when.
    pub since: Instant,
    /// The details of the last run, as text.
    pub found: String,
    /// When the last run began.
    pub last: Option<Instant>,
    /// How long the last run took, in microseconds.
    pub took_us: Option<u64>,
    /// Whether the last run passed; `None` if it had no result.
    pub passed: Option<bool>,
    /// Whether it does not count now, because it tests a proxy that runs only on the holder.
    #[serde(default)]
    pub idle: bool,
    /// The number of runs.
    pub runs: u64,
    /// The number of failed runs.
    pub failures: u64,
}

/// The voters and the terms of the leases.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct VotingStatus {
    /// The voters, in the order of the configuration.
    pub voters: Vec<VoterStatus>,
    /// The number of votes needed.
    pub majority: usize,
    /// The majority that a decision needs, or two of them while the voters change.
    #[serde(default)]
    pub majorities: Vec<Majority>,
    /// The hosts that have no vote at the moment.
    #[serde(default)]
    pub without_vote: Vec<String>,
    /// The host that needs no vote of another one. If it fails, nobody takes over.
    #[serde(default)]
    pub decides_alone: Option<String>,
    /// The silent nodes to which a voter has lent its vote.
    #[serde(default)]
    pub silent_borrowers: Vec<String>,
    /// Whether this host can only serve after silent hosts have returned or are confirmed to be off.
    #[serde(default)]
    pub needs_confirmation: bool,
    /// Whether all voters have been seen with the same configuration. Until then this node does not
    /// vote.
    pub settled: bool,
    /// Until when this node does not vote, because it may have forgotten a vote.
    pub quiet_until: Option<Instant>,
    /// The voters that do not have the new configuration yet; `None` if no configuration is
    /// waiting.
    pub waits_for: Option<Vec<String>>,
    /// How long a holder may serve after it requested its last renewal, in microseconds.
    pub term_us: u64,
    /// How often a holder renews its lease, in microseconds.
    pub renew_us: u64,
    /// How long a vote is valid, in microseconds.
    pub vote_us: u64,
    /// How late this node's renewals have come; `None` if it has never held a lease in this run.
    #[serde(default)]
    pub renewals: Option<RenewalStatus>,
}

/// How late the renewals of a node have come: from when one was due until a majority granted it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct RenewalStatus {
    /// How many were granted since the start. Groups renew together, and count as one.
    pub granted: u64,
    /// How many of them came so late that clients had to wait.
    pub late: u64,
    /// How often the lease ran out since the start.
    pub expired: u64,
    /// The longest delay of the last day, in microseconds.
    pub longest_delay_us: u64,
    /// For how long this node has held a lease in the last day, in microseconds.
    pub held_us: u64,
}

/// The votes of one set of voters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Majority {
    /// The voters whose votes this node can get now.
    pub present: Vec<String>,
    /// How many votes it needs.
    pub needed: usize,
}

/// A voter, as seen by this node.
#[allow(clippy::struct_excessive_bools, reason = "facts that are independent of each other")]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct VoterStatus {
    /// Its name.
    pub name: String,
    /// Whether it is a witness, which only votes.
    pub witness: bool,
    /// Whether it is this node.
    pub me: bool,
    /// Whether this node receives messages from it.
    pub alive: bool,
    /// When the last message arrived.
    pub heard: Option<Instant>,
    /// Whether it is silent because vipd was stopped there.
    #[serde(default)]
    pub stopped: bool,
    /// Whether it runs, but its messages are refused because its key or its file differs.
    #[serde(default)]
    pub refused: bool,
    /// The voters that receive messages from it.
    #[serde(default)]
    pub heard_by: Vec<String>,
    /// When this node first heard its current run.
    #[serde(default)]
    pub started: Option<Instant>,
    /// Whether it receives messages from this node.
    pub hears_us: bool,
    /// Whether it has the same configuration; `None` if it was never heard.
    pub same_configuration: Option<bool>,
    /// Whether its vote counts.
    pub settled: bool,
    /// When two machines last used its name.
    pub twin: Option<Instant>,
    /// How much faster its clock runs than this node's, in parts per million, if that is
    /// suspicious.
    pub clock_ppm: Option<i64>,
}

/// The lease of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct LeaseStatus {
    /// The holder, as far as this node knows.
    pub holder: Option<String>,
    /// Until when this node may hold the group; `None` if it does not hold it.
    pub until: Option<Instant>,
    /// How much longer the holder may hold the group by its last report, in microseconds.
    pub left_us: Option<u64>,
    /// A number that rises with every new holder. It can be used as a fencing token.
    #[serde(default)]
    pub epoch: u64,
    /// Whether a node with a higher priority takes the group from a healthy holder.
    pub preempt: bool,
    /// How long the address did not answer during the last move by an operator, in microseconds, as
    /// measured by the new holder.
    pub gap_us: Option<u64>,
    /// The voters that granted this node's last request.
    pub granted_by: Vec<String>,
    /// The vote of each voter.
    pub votes: Vec<VoteStatus>,
}

/// The vote of one voter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct VoteStatus {
    /// The voter.
    pub voter: String,
    /// Whether the vote is known, because the voter was heard recently.
    pub known: bool,
    /// The node that has the vote.
    pub to: Option<String>,
    /// How much longer the vote is valid, in microseconds.
    pub left_us: Option<u64>,
    /// The voter's own effective priority, if it holds the group or could hold it.
    pub priority: Option<Priority>,
}

/// The kernel's gate, which blocks traffic of virtual addresses that this node may not serve.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct GateStatus {
    /// How it is attached: `tcx` or `clsact`.
    pub mode: String,
    /// The number of interfaces.
    pub interfaces: usize,
    /// Incoming frames for virtual addresses dropped while the gate was closed.
    pub dropped_in: u64,
    /// Outgoing frames from virtual addresses dropped while the gate was closed.
    pub dropped_out: u64,
}

/// The watchdog, which resets the host if vipd stops writing to it.
#[allow(clippy::struct_excessive_bools, reason = "facts that are independent of each other")]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct WatchdogStatus {
    /// Its device.
    pub device: String,
    /// The name that its driver reports.
    pub identity: String,
    /// After how long without a write it resets the host, in microseconds.
    pub timeout_us: u64,
    /// Whether vipd also reboots the host at once when a reset is necessary.
    pub reboots: bool,
    /// Whether it cannot be disarmed.
    pub nowayout: bool,
    /// Whether it was already armed when this run of vipd opened it.
    pub armed_before: bool,
    /// Whether it caused the last reboot.
    pub reset_before: bool,
    /// By when the host will have been reset; `None` if no reset is necessary.
    pub resets_by: Option<Instant>,
}

/// The role of a node in a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// Not participating: starting, stopped, or a fault given in `why`.
    #[default]
    Init,
    /// Ready to take over.
    Backup,
    /// Holds the addresses.
    Active,
    /// Is removing the addresses.
    Releasing,
    /// A witness: it votes but never holds the addresses.
    VotesOnly,
}

/// One virtual address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct AddressStatus {
    /// `192.168.34.85/24`.
    pub address: String,
    /// The interface, once known.
    pub interface: Option<String>,
    /// Whether this host has it.
    pub state: AddressState,
    /// How often vipd restored it after another program had deleted it.
    pub restored: u64,
}

/// Whether this host has an address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum AddressState {
    /// Not on this host.
    #[default]
    Absent,
    /// Being added.
    Adding,
    /// On this host.
    Present,
    /// Being removed.
    Removing,
    /// It could not be added or removed; see the conditions.
    Failed,
}

/// The election of one family.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct ElectionStatus {
    /// The family.
    pub family: Family,
    /// Counters as `(name, count)`, named as in RFC 8347 if it defines them.
    pub counters: Vec<(String, u64)>,
    /// The advertisement interval of the Active router, in milliseconds.
    pub learned_interval_ms: u64,
    /// The last accepted advert.
    pub heard: Option<Heard>,
}

/// The last accepted advert.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Heard {
    /// The source address.
    pub from: IpAddr,
    /// The advertised priority.
    pub priority: Priority,
    /// The time of receipt.
    pub at: Instant,
}

/// The proxy of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct ProxyStatus {
    /// The unit, such as `haproxy.service`, or the path of the program.
    pub what: String,
    /// `running`, `starting`, `stopping`, `stopped`, `failed`, `stuck` or `unknown`.
    pub state: Reported<ProxyState>,
    /// Since when it is in this state.
    pub since: Instant,
    /// The process id of its main process.
    pub pid: Option<u32>,
    /// The number of failures that have not expired.
    pub failures: u32,
    /// The number of failures that moves the addresses to another host.
    #[serde(default)]
    pub migration_threshold: u32,
    /// The text of the last failure.
    pub last_failure: Option<String>,
    /// Whether it runs only on the holder, which starts it after it has added the addresses.
    #[serde(default)]
    pub only_on_holder: bool,
}

/// The severity, as a log level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Details for troubleshooting.
    Debug,
    /// A normal event, such as a move of an address.
    Info,
    /// A person should look at it today.
    Warn,
    /// A person should look at it now.
    Error,
}

/// A lasting state that is reported, such as `foreign-router` or `address-contended`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Condition {
    /// The name, which `docs/reference/conditions.md` explains.
    pub name: Name,
    /// The severity.
    pub severity: Severity,
    /// The description with its values.
    pub text: String,
    /// Since when.
    pub since: Instant,
    /// The node or router concerned, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub about: Option<String>,
    /// The check or the hook concerned, if any, or the ports or backends with spaces between.
    #[serde(skip)]
    pub subject: Option<String>,
    /// The only groups that a condition of the whole node concerns; missing if it concerns all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
}

impl Condition {
    /// Whether it is not limited to other groups than this one.
    pub fn concerns(&self, group: &str) -> bool {
        self.groups.is_empty() || self.groups.iter().any(|name| name == group)
    }

    /// Whether it is about the holder of `group`. One that names no host is about this one.
    pub fn is_about_holder(&self, status: &Status, group: &GroupStatus) -> bool {
        group.active.as_ref() == Some(self.about.as_ref().unwrap_or(&status.node))
    }
}

/// A single event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Note {
    /// The time since the boot.
    pub at: Instant,
    /// The severity.
    pub severity: Severity,
    /// The group concerned, if any.
    pub group: Option<String>,
    /// The kind, such as `active`, `address-restored` or `proxy-died`.
    pub kind: Name,
    /// The description with the reason.
    pub text: String,
    /// The node or router concerned, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub about: Option<String>,
    /// The details of a `moved` event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moved: Option<Box<Move>>,
}

/// A hook and the results of its calls.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct HookStatus {
    /// Its name.
    pub name: String,
    /// The path of the script, or the URL.
    pub target: String,
    /// The number of calls.
    pub calls: u64,
    /// The number of failed calls.
    pub failures: u64,
    /// The number of events that it missed because too many were waiting.
    pub dropped: u64,
    /// The latest call.
    pub last: Option<HookCall>,
}

/// One call of a hook.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct HookCall {
    /// When it ended.
    pub at: Instant,
    /// The event: `active`, `backup`, `fault`, `stop`, or the kind of the note.
    pub kind: String,
    /// The group concerned, if any.
    pub group: Option<String>,
    /// The duration in milliseconds.
    pub took_ms: u64,
    /// Why it failed; `None` if it succeeded.
    pub failed: Option<String>,
    /// The end of its output, or of the answer.
    pub output: String,
}

/// What a backup finds when it asks for the addresses of a group, as a client does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct ProbeStatus {
    /// The backup.
    pub node: String,
    /// Whether the holder answers it; `None` if that is not known.
    pub answered: Option<bool>,
    /// Whether its finding counts for a move.
    pub judges: bool,
    /// Whether it no longer reaches the service's port on the holder, although that is open on a backup.
    /// What the holder knows of its clients then keeps the address there.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_shut_out: bool,
    /// What it finds, or why it cannot judge.
    pub found: String,
}

impl GroupStatus {
    /// Its drain, while a host is finishing its connections.
    pub fn draining(&self) -> Option<&DrainStatus> {
        self.drain.as_ref().filter(|drain| drain.phase == DrainPhase::Draining)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipd_formats::config::{EffectKind, Safety};
    use vipd_formats::types::Named;
    use vipd_formats::wire::peer::health::ProxyState;

    fn assert_words<T: Named>(released: &str) {
        for word in released.split(' ').chain(["new"]) {
            let read: Reported<T> = serde_json::from_value(word.into()).unwrap();
            assert_eq!(read.known().is_none(), word == "new", "{word}");
            assert_eq!(serde_json::to_value(read).unwrap(), word);
        }
    }

    #[test]
    fn released_words_are_known_and_others_are_kept() {
        assert_words::<EffectKind>("disqualify score warn require");
        assert_words::<Safety>("vrrp lease lease+fence");
        assert_words::<FenceState>("idle waiting asking fencing off failed limited");
        assert_words::<ProxyState>("running starting stopping stopped failed stuck unknown");
    }
}
