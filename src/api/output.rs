//! The types that `vipctl --json` prints. `conf/output.schema.json` is made from them, with
//! their comments as descriptions. Times are wall-clock times.

use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use vipd_data::event::drain::DrainStatus;
pub use vipd_data::finding::{Finding, Step, Verdict};
use vipd_data::status::moves::Move;
use vipd_data::status::{Cause, GroupStatus, HookCall, HookStatus, Status};
use vipd_linux::state::events::Record;

use super::{
    ApplyReport, DecisionReport, EarlierFile, FileOfHost, HookReport, Invitation, MoveReport,
    ReloadReport,
};
use vipd_operations::verdict::{FORMAT, Level, Now};

/// The output of each command with `--json`.
#[cfg(feature = "schema")]
#[derive(Debug, schemars::JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub struct Outputs {
    /// `vipctl status`. With `--watch`: one line for each snapshot.
    pub status: vipd_operations::verdict::Summary,
    /// `vipctl explain GROUP`.
    pub explain: Explanation,
    /// `vipctl events` and `vipctl fence history`: one line for each event.
    pub event: Event,
    /// `vipctl move`.
    pub r#move: Handover,
    /// `vipctl drill`.
    pub drill: Drill,
    /// `vipctl audit`.
    pub audit: super::audit::AuditReport,
    /// `vipctl standby`, `resume`, `maintenance`, `ban`, `unban` and `cleanup`.
    pub decision: Decision,
    /// `vipctl reload`.
    pub reload: Reload,
    /// `vipctl config`.
    pub files: Files,
    /// `vipctl history`.
    pub history: History,
    /// `vipctl apply`, `vipctl edit`, `vipctl revert`, `vipctl node remove` and `vipctl join`.
    pub apply: Apply,
    /// `vipctl node add` and `vipctl node replace`.
    pub invite: Invite,
    /// `vipctl check`, `vipctl doctor` and `vipctl import`.
    pub findings: Findings,
    /// `vipctl hook NAME`.
    pub hook: HookResult,
    /// `vipctl hook`.
    pub hooks: Hooks,
}

/// Why each host holds a group or does not hold it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Explanation {
    /// The version of this format: 1.
    pub format: u32,
    /// When the status was taken.
    pub time: Timestamp,
    /// The name of the group.
    pub group: String,
    /// The host that serves it; null if no host does, or if that is not known.
    pub holder: Option<String>,
    /// When that host began to serve it.
    pub since: Option<Timestamp>,
    /// Why it moved to that host.
    pub reason: Option<String>,
    /// What would happen if that host failed now.
    pub outlook: String,
    /// All hosts, in the order of the file.
    pub hosts: Vec<Candidate>,
}

/// A host as a candidate for a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Candidate {
    /// The name of the host.
    pub name: String,
    /// Whether it serves the group.
    pub holds: bool,
    /// Whether it would take over if the holder failed now.
    pub next: bool,
    /// The effective priority: 1 if it cannot serve, null if it does not take part.
    pub priority: Option<u8>,
    /// Its penalty for failing checks.
    pub penalty: Option<u8>,
    /// Why it holds the group or does not hold it.
    pub reason: String,
}

impl Explanation {
    /// Explains one group of a status.
    pub fn new(status: &Status, group: &GroupStatus, wall: Timestamp) -> Self {
        let now = Now { boot: status.now, wall };
        let candidates = group.candidates.iter().map(|candidate| Candidate {
            name: candidate.node.clone(),
            holds: candidate.holds,
            next: candidate.next,
            priority: candidate.priority.map(|priority| priority.0),
            penalty: candidate.penalty,
            reason: candidate.words.clone(),
        });
        Self {
            format: FORMAT,
            time: wall,
            group: group.name.clone(),
            holder: group.active.clone(),
            since: group.served_since.map(|since| now.at(since)),
            reason: group.moved.as_ref().map(Move::words),
            outlook: group.outlook.clone(),
            hosts: candidates.collect(),
        }
    }
}

/// An event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Event {
    /// The version of this format: 1.
    pub format: u32,
    /// Rises with every event of a host, also across restarts.
    pub id: u64,
    /// When it happened.
    pub time: Timestamp,
    /// The same in nanoseconds since that host's boot, on a clock that is never adjusted.
    pub boot_ns: u64,
    /// The host that reported it.
    pub node: String,
    /// How serious it is.
    pub severity: Level,
    /// The group that it concerns, if any.
    pub group: Option<String>,
    /// The kind of event. `vipctl explain KIND` explains it.
    pub kind: String,
    /// What happened.
    pub text: String,
    /// The other host that it concerns, if any.
    pub about: Option<String>,
    /// For the kind `moved`: where the group moved, and why.
    pub moved: Option<Moved>,
}

/// A move of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Moved {
    /// The new holder.
    pub to: String,
    /// The previous holder, if known.
    pub from: Option<String>,
    /// When the new holder took over.
    pub since: Timestamp,
    /// How long no host served the group, in milliseconds. An estimate.
    pub gap_ms: Option<u64>,
    /// The cause: `host-silent`, `daemon-silent`, `fenced`, `stopped`, `unfit`, `health`,
    /// `ordered`, `forbidden`, `preferred`, `placement`, `lease-lost`, `given-up`, `reconfigured`,
    /// `free`, `resumed`, `restart-failed`, `unknown`.
    #[cfg_attr(feature = "schema", schemars(with = "String"))]
    pub cause: Cause,
    /// Details, such as the failed check or the operator's reason. May be empty.
    pub detail: String,
}

impl From<&Record> for Event {
    fn from(record: &Record) -> Self {
        let Record { id, wall, node, note } = record;
        let now = Now { boot: note.at, wall: *wall };
        let moved = note.moved.as_ref().map(|moved| Moved {
            to: moved.to.clone(),
            from: moved.from.clone(),
            since: now.at(moved.since),
            gap_ms: moved.gap_ms,
            cause: moved.cause,
            detail: moved.detail.clone(),
        });
        Self {
            format: FORMAT,
            id: *id,
            time: *wall,
            boot_ns: note.at.nanos(),
            node: node.clone(),
            severity: note.severity.into(),
            group: note.group.clone(),
            kind: note.kind.to_string(),
            text: note.text.clone(),
            about: note.about.clone(),
            moved,
        }
    }
}

/// The result of `vipctl move`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Handover {
    /// The version of this format: 1.
    pub format: u32,
    /// When it ended.
    pub time: Timestamp,
    /// The name of the group.
    pub group: String,
    /// The previous holder; the same as `to` if the group was there already.
    pub from: String,
    /// The holder now.
    pub to: String,
    /// How long no host served the group, in microseconds; null if the new holder did not see that.
    pub gap_us: Option<u64>,
    /// With `attach`: whether the cloud has confirmed the move within a minute.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attached: Option<bool>,
    /// How the drain of each group has ended.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub drains: Vec<DrainStatus>,
}

impl Handover {
    /// A move that ended at `time`.
    pub fn new(report: &MoveReport, time: Timestamp) -> Self {
        let MoveReport { group, from, to, gap_us } = report.clone();
        Self { format: FORMAT, time, group, from, to, gap_us, attached: None, drains: Vec::new() }
    }
}

/// The result of a drill.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Drill {
    /// The version of this format: 1.
    pub format: u32,
    /// When it ended.
    pub time: Timestamp,
    /// The name of the group.
    pub group: String,
    /// The host that was silenced.
    pub from: String,
    /// The new holder; null if no host is known to serve the group.
    pub to: Option<String>,
    /// How long the group answered no new connection, in milliseconds; null if it did not answer
    /// steadily again in time.
    pub gap_ms: Option<u64>,
}

impl Drill {
    /// A drill that ended at `time` and moved the group between the two hosts.
    pub fn new(
        group: &str,
        (from, to): (String, Option<String>),
        gap: Option<Duration>,
        time: Timestamp,
    ) -> Self {
        let gap_ms = gap.map(|gap| u64::try_from(gap.as_millis()).unwrap_or(u64::MAX));
        Self { format: FORMAT, time, group: group.to_owned(), from, to, gap_ms }
    }
}

/// The result of an operator's decision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Decision {
    /// The version of this format: 1.
    pub format: u32,
    /// When it was made.
    pub time: Timestamp,
    /// What is in force now.
    pub text: String,
    /// Whether the hosts tell each other about decisions.
    pub shared: bool,
    /// Hosts that could not be reached. vipd tells them as soon as they answer.
    pub unheard: Vec<String>,
    /// Why the decision could not be written to disk, so that a restart may lose it; null if it
    /// was.
    pub not_kept: Option<String>,
    /// How the drain of each group has ended.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub drains: Vec<DrainStatus>,
}

impl Decision {
    /// A decision that was made at `time`.
    pub fn new(report: &DecisionReport, time: Timestamp) -> Self {
        let DecisionReport { text, shared, unheard, not_kept } = report.clone();
        Self { format: FORMAT, time, text, shared, unheard, not_kept, drains: Vec::new() }
    }
}

/// The result of a reload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Reload {
    /// The version of this format: 1.
    pub format: u32,
    /// When it ended.
    pub time: Timestamp,
    /// One line for each difference; empty if the file has the same meaning as before.
    pub changes: Vec<String>,
    /// Warnings about the file; empty if there are none.
    pub warnings: String,
}

impl Reload {
    /// A reload that ended at `time`.
    pub fn new(report: &ReloadReport, time: Timestamp) -> Self {
        let ReloadReport { changes, warnings } = report.clone();
        Self { format: FORMAT, time, changes, warnings }
    }
}

/// Which host has which configuration file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Files {
    /// The version of this format: 1.
    pub format: u32,
    /// When they were compared.
    pub time: Timestamp,
    /// All hosts, in the order of the file.
    pub hosts: Vec<FileOfHost>,
}

impl Files {
    /// Files that were compared at `time`.
    pub fn new(hosts: Vec<FileOfHost>, time: Timestamp) -> Self {
        Self { format: FORMAT, time, hosts }
    }
}

/// The files that vipd has replaced on this host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct History {
    /// The version of this format: 1.
    pub format: u32,
    /// When they were listed.
    pub time: Timestamp,
    /// The files without their texts, the latest first.
    pub files: Vec<EarlierFile>,
}

impl History {
    /// Files that were listed at `time`.
    pub fn new(files: Vec<EarlierFile>, time: Timestamp) -> Self {
        let files = files.into_iter().map(|file| EarlierFile { text: None, ..file }).collect();
        Self { format: FORMAT, time, files }
    }
}

/// What a new file changes, and what became of it on each host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Apply {
    /// The version of this format: 1.
    pub format: u32,
    /// When that was known.
    pub time: Timestamp,
    /// One line for each difference to the file in force.
    pub changes: Vec<String>,
    /// What clients notice; empty if they notice nothing.
    pub costs: Vec<String>,
    /// The warnings that the file in force does not have. Each is about the hosts that it names, or `file`.
    #[serde(default)]
    pub warnings: Vec<Finding>,
    /// All hosts of the old and of the new file.
    pub hosts: Vec<FileOfHost>,
}

impl Apply {
    /// A file that was applied at `time`.
    pub fn new(report: ApplyReport, time: Timestamp) -> Self {
        let ApplyReport { changes, costs, warnings, hosts, base: _ } = report;
        Self { format: FORMAT, time, changes, costs, warnings, hosts }
    }
}

/// What a new host needs to join the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Invite {
    /// The version of this format: 1.
    pub format: u32,
    /// When the token was made. It works once, and for 10 minutes.
    pub time: Timestamp,
    /// The name of the new host.
    pub name: String,
    /// What `vipctl join` asks for on the new host.
    pub token: String,
}

impl Invite {
    /// A token that was made at `time`.
    pub fn new(invitation: Invitation, time: Timestamp) -> Self {
        let Invitation { name, token, .. } = invitation;
        Self { format: FORMAT, time, name, token }
    }
}

/// The result of examining a file or a host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Findings {
    /// The version of this format: 1.
    pub format: u32,
    /// When it was examined.
    pub time: Timestamp,
    /// Whether there is no error.
    pub good: bool,
    /// The findings. `vipctl doctor` also lists what is in order.
    pub findings: Vec<Finding>,
    /// `vipctl import`: the keywords that mean the same with vipd.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unchanged: Vec<String>,
    /// `vipctl import`: the keywords that vipd has no use for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub not_needed: Vec<String>,
    /// `vipctl import`: what remains to do.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<Step>,
}

impl Findings {
    /// Findings of an examination at `time`.
    pub fn new(findings: Vec<Finding>, time: Timestamp) -> Self {
        let good = findings.iter().all(|found| found.verdict != Verdict::Error);
        let (unchanged, not_needed, steps) = Default::default();
        Self { format: FORMAT, time, good, findings, unchanged, not_needed, steps }
    }
}

/// The result of `vipctl hook NAME`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct HookResult {
    /// The version of this format: 1.
    pub format: u32,
    /// When the call ended.
    pub time: Timestamp,
    /// The name of the hook.
    pub name: String,
    /// Its script or its URL.
    pub target: String,
    /// How long it took, in milliseconds.
    pub took_ms: u64,
    /// Why it failed; null if it succeeded.
    pub failed: Option<String>,
    /// The end of what the script printed, or of the server's answer.
    pub output: String,
}

impl HookResult {
    /// A call that ended at `time`.
    pub fn new(report: &HookReport, time: Timestamp) -> Self {
        let HookReport { name, target, call } = report.clone();
        let HookCall { took_ms, failed, output, .. } = call;
        Self { format: FORMAT, time, name, target, took_ms, failed, output }
    }
}

/// All hooks and their latest calls.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Hooks {
    /// The version of this format: 1.
    pub format: u32,
    /// When the status was taken.
    pub time: Timestamp,
    /// The hooks, in the order of the file.
    pub hooks: Vec<Hook>,
}

/// A hook and its latest call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Hook {
    /// The name of the hook.
    pub name: String,
    /// Its script or its URL.
    pub target: String,
    /// How often it was called.
    pub calls: u64,
    /// How many of the calls failed.
    pub failures: u64,
    /// How many events it missed because too many were waiting.
    pub dropped: u64,
    /// When the last call ended.
    pub last: Option<Timestamp>,
    /// Why the last call failed; null if it succeeded.
    pub failed: Option<String>,
}

impl Hooks {
    /// The hooks of a status.
    pub fn new(status: &Status, wall: Timestamp) -> Self {
        let now = Now { boot: status.now, wall };
        let hook = |hook: &HookStatus| Hook {
            name: hook.name.clone(),
            target: hook.target.clone(),
            calls: hook.calls,
            failures: hook.failures,
            dropped: hook.dropped,
            last: hook.last.as_ref().map(|call| now.at(call.at)),
            failed: hook.last.as_ref().and_then(|call| call.failed.clone()),
        };
        Self { format: FORMAT, time: wall, hooks: status.hooks.iter().map(hook).collect() }
    }
}
