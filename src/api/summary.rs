//! Summarizes the status of a node: who serves each group, how each host is, and what is wrong.
//! `vipctl status` shows the summary, also as JSON.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use crate::config::EffectKind;
use crate::core::model::decisions::{About, Topic};
use crate::core::model::drain::DrainStatus;
use crate::core::model::moves::Move;
use crate::core::model::reach::BgpStatus;
use crate::core::model::status::{
    AddressState, CandidateStatus, Cause, Condition, DaemonState, DecisionStatus, FenceState,
    GroupStatus, Name, NodeCheck, ProxyState, Reported, Role, Severity, Status, VoterStatus,
};
use crate::types::{Instant, Priority};

use super::causes::causes;

/// The version of the JSON that `vipctl` prints. It rises when a key is removed or changes its
/// meaning.
pub const FORMAT: u32 = 1;

/// A daemon that runs longer than this has heard who serves, unless it waits for old votes to end.
const STARTUP: Duration = Duration::from_secs(5);
/// A voter whose report is this late may have died.
const OVERDUE: Duration = Duration::from_millis(500);
/// A host that is silent for longer after it was switched on has failed to boot.
const BOOT: Duration = Duration::from_mins(10);

/// Who serves each group, how each host is, and what is wrong: `vipctl status --json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(test, derive(Default))]
#[serde(rename_all = "kebab-case")]
pub struct Summary {
    /// The version of this format: 1.
    pub format: u32,
    /// When the status was taken.
    pub time: Timestamp,
    /// The name of the cluster.
    pub cluster: String,
    /// The host that answered. What it says about other hosts is what it has heard of them.
    pub node: String,
    /// The worst state among the groups and problems.
    pub state: State,
    /// The groups, in the order of the file.
    pub groups: Vec<Group>,
    /// The hosts, in the order of the file.
    pub hosts: Vec<Host>,
    /// What is wrong or good to know: one entry for each cause, the most severe first.
    pub problems: Vec<Problem>,
    /// The BGP sessions of the host that answered.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub bgp: Vec<BgpSession>,
    /// Further clusters, if the host is a witness in several.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub further: Vec<Self>,
    /// With `--all`: everything that this host knows, in the format of `GET /v1/status`. Its times
    /// are nanoseconds on the host's boot clock, where `now` is the moment of `time`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(
        feature = "schema",
        schemars(with = "Option<serde_json::Map<String, serde_json::Value>>")
    )]
    pub detail: Option<Box<Status>>,
}

/// A BGP session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct BgpSession {
    /// The address of the router.
    pub router: String,
    /// Whether it is established.
    pub established: bool,
    /// Since when it is, or is not.
    pub since: Timestamp,
    /// How many addresses the host announces in it.
    pub announced: usize,
}

/// A state for monitoring. `vipctl status` exits with 0, 1 or 2 respectively.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(test, derive(Default))]
#[serde(rename_all = "kebab-case")]
pub enum State {
    /// Every address is served, and nothing needs attention.
    #[cfg_attr(test, default)]
    Ok,
    /// Every address is served, but something needs attention.
    Warning,
    /// At least one address is not served, is served twice, or clients get errors there, as far as
    /// this host knows.
    NotServed,
}

/// A group of addresses that move together.
#[allow(clippy::struct_excessive_bools, reason = "each is a key of the JSON")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(test, derive(Default))]
#[serde(rename_all = "kebab-case")]
pub struct Group {
    /// Its name.
    pub name: String,
    /// Its addresses, without their prefixes.
    pub addresses: Vec<String>,
    /// Whether it is served and safe against failures, and whether a problem concerns it.
    pub state: State,
    /// The host that serves it; null if no host does, or if that is not known.
    pub holder: Option<String>,
    /// Another machine that serves it, too: its name, or "another machine". Null if none is known.
    #[serde(default)]
    pub second_holder: Option<String>,
    /// The state of its proxy on that host; null if it has none or if that is not known.
    #[serde(default)]
    pub proxy: Option<Reported<ProxyState>>,
    /// The check that fails on that host, so that clients probably get errors; null if none does.
    pub failing_check: Option<String>,
    /// The backups that ask for its addresses as a client does, if none of them gets an answer.
    #[serde(default)]
    pub unanswered: Vec<String>,
    /// When that host began to serve it.
    pub since: Option<Timestamp>,
    /// Why it moved to that host.
    pub reason: Option<String>,
    /// The host that would take over if the holder failed now.
    pub next: Option<String>,
    /// How many more hosts can fail, whichever they are, without an outage of this group; null if
    /// that is not known.
    pub may_fail: Option<usize>,
    /// The host that has the only vote. If it fails, nobody serves until it and another host run, or
    /// the silent hosts are confirmed to be off.
    #[serde(default)]
    pub decides_alone: Option<String>,
    /// Whether that host decides with votes that stopped hosts have lent it. After a boot it no longer
    /// has them, and needs another host.
    #[serde(default)]
    pub has_borrowed_votes: bool,
    /// Other VRRP routers that take part in the election, such as hosts that still run keepalived.
    /// vipd cannot know whether they would take over.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routers: Vec<String>,
    /// Whether it is in maintenance, so that no host takes over.
    pub maintenance: bool,
    /// Rises with every new holder, so it can serve as a fencing token. Null without a lease.
    pub epoch: Option<u64>,
    /// With `attach`: whether the cloud has confirmed that it sends the addresses to the holder. Absent
    /// without `attach`, and if that is not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attached: Option<bool>,
    /// A graceful move that is under way, or has ended within the last minute.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain: Option<DrainStatus>,
    /// Whether it goes where a database server has a certain role.
    #[serde(default)]
    pub follows_database: bool,
    /// Whether it has neither a proxy nor a check, so that a failed service moves nothing.
    #[serde(default)]
    pub unwatched: bool,
}

/// A host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(test, derive(Default))]
#[serde(rename_all = "kebab-case")]
pub struct Host {
    /// Its name.
    pub name: String,
    /// What it does.
    pub state: HostState,
    /// When the last message came from it, if it is silent.
    pub heard: Option<Timestamp>,
    /// The groups that it serves.
    pub serves: Vec<String>,
    /// The groups that it would take over if their holder failed now.
    pub next_for: Vec<String>,
    /// The state of its proxy (`running`, `stopped`, ...), of several the worst; null if it has
    /// none or if that is not known.
    pub proxy: Option<Reported<ProxyState>>,
    /// How many recent failures its proxies had.
    pub proxy_failures: u32,
    /// How many of its checks pass.
    pub checks_passing: usize,
    /// How many checks it has, as far as is known.
    pub checks: usize,
    /// Whether its configuration is the same as on the host that answered; null if that is not
    /// known.
    pub same_file: Option<bool>,
    /// The version of vipd that runs there, such as `0.2.0`; null if that is not known.
    #[serde(default)]
    pub version: Option<String>,
    /// The commit from which that was built, as a short hash, or `unknown`. Null without a version,
    /// and for version 0.1.0, which names none.
    #[serde(default)]
    pub commit: Option<String>,
}

/// The state of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(test, derive(Default))]
#[serde(rename_all = "kebab-case")]
pub enum HostState {
    /// It serves at least one group.
    Serves,
    /// It can take over.
    Ready,
    /// A check or its proxy fails, so it takes over only if no other host can, or not at all.
    Unfit,
    /// It works again, but still counts as unfit until it has worked for a while.
    Recovering,
    /// It cannot vote or take over now: it has just started, its reports are late, it has no
    /// majority, or its interface is down.
    NotReady,
    /// An operator has put it into standby.
    Standby,
    /// An operator has banned it from all its groups.
    Banned,
    /// Its groups are in maintenance, so it does not take over.
    Maintenance,
    /// No message comes from it.
    Silent,
    /// It runs, but its messages are refused because its key or its file differs.
    Refused,
    /// An administrator stopped vipd there.
    Stopped,
    /// It was fenced: its power is off.
    Off,
    /// It was fenced and switched on again, and has not answered yet.
    Booting,
    /// It is a witness: it votes and never serves.
    Votes,
    /// Nothing is known: with plain VRRP, a backup sends nothing.
    #[cfg_attr(test, default)]
    Unknown,
}

impl HostState {
    /// Whether the host is down or unreachable, so that its last report is out of date.
    pub const fn is_gone(self) -> bool {
        matches!(self, Self::Silent | Self::Refused | Self::Stopped | Self::Off | Self::Booting)
    }
}

/// Something that is wrong or good to know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(test, derive(Default))]
#[serde(rename_all = "kebab-case")]
pub struct Problem {
    /// The name of the condition. `vipctl explain NAME` says what it means and what to do.
    pub name: String,
    /// `error`: act now. `warn`: act today. `info`, `debug`: for information.
    pub severity: Level,
    /// The groups that it concerns; empty if it concerns the whole host.
    pub groups: Vec<String>,
    /// The other host that it concerns, if any.
    pub host: Option<String>,
    /// What is wrong.
    pub text: String,
    /// When it began.
    pub since: Timestamp,
    /// The names of the conditions that this one causes.
    pub explains: Vec<String>,
}

/// How serious something is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(test, derive(Default))]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// Background.
    Debug,
    /// For information.
    #[cfg_attr(test, default)]
    Info,
    /// Act today.
    Warn,
    /// Act now.
    Error,
}

impl From<Severity> for Level {
    fn from(severity: Severity) -> Self {
        match severity {
            Severity::Debug => Self::Debug,
            Severity::Info => Self::Info,
            Severity::Warn => Self::Warn,
            Severity::Error => Self::Error,
        }
    }
}

/// The same moment on the boot clock and on the wall clock.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// The boot clock of the host that answered.
    pub boot: Instant,
    /// The wall clock.
    pub wall: Timestamp,
}

impl Now {
    /// The wall-clock time of an earlier moment.
    pub fn at(self, then: Instant) -> Timestamp {
        let ago = SignedDuration::try_from(self.boot.since(then)).unwrap_or(SignedDuration::MAX);
        self.wall.checked_sub(ago).unwrap_or(Timestamp::UNIX_EPOCH)
    }
}

impl Summary {
    /// Summarizes a status that was taken at `wall`, or only one group of it. `None` if there is no
    /// such group.
    pub fn new(status: &Status, wall: Timestamp, group: Option<&str>) -> Option<Self> {
        let mut all: Vec<_> = std::iter::once(status)
            .chain(&status.further)
            .filter(|s| group.is_none_or(|name| s.groups.iter().any(|g| g.name == name)))
            .map(|s| cluster(s, Now { boot: s.now, wall }, group))
            .collect();
        if all.is_empty() {
            return None;
        }
        let further = all.split_off(1);
        let first = all.pop()?;
        Some(Self { further, ..first })
    }

    /// Whether vipd has just started and soon knows more: who serves, or whether its gate works.
    pub fn is_starting(status: &Status) -> bool {
        let is_new = status.now.since(status.started) < STARTUP + status.vote_time();
        let unready = |c: &Condition| matches!(c.name, Name::GateMissing | Name::Opening);
        let mut conditions =
            status.conditions.iter().chain(status.groups.iter().flat_map(|g| &g.conditions));
        is_new && (status.groups.iter().any(|g| g.active.is_none()) || conditions.any(unready))
    }

    /// The worst state of all clusters.
    pub fn worst(&self) -> State {
        self.further.iter().map(|other| other.state).chain([self.state]).max().unwrap_or(State::Ok)
    }
}

fn cluster(status: &Status, now: Now, only: Option<&str>) -> Summary {
    let shown = |g: &&GroupStatus| only.is_none_or(|name| g.name == name);
    let groups: Vec<&GroupStatus> = status.groups.iter().filter(shown).collect();
    let hosts = hosts(status, &groups, now);
    let node = status.conditions.iter().map(|c| (None, c));
    let of_groups = groups.iter().flat_map(|g| g.conditions.iter().map(|c| (Some(&*g.name), c)));
    let mut problems: Vec<Problem> = causes(node.chain(of_groups))
        .into_iter()
        .map(|cause| Problem {
            name: cause.condition.name.to_string(),
            severity: cause.severity.into(),
            groups: cause.groups.iter().map(|&name| name.to_owned()).collect(),
            host: cause.condition.about.clone(),
            text: cause.condition.text.clone(),
            since: now.at(cause.condition.since),
            explains: cause.explains.iter().map(ToString::to_string).collect(),
        })
        .collect();
    let is_about = |d: &&DecisionStatus| {
        only.is_none_or(|name| d.group.as_ref().is_none_or(|group| group == name))
    };
    problems.extend(status.decisions.iter().filter(is_about).map(decision));
    problems.sort_by_key(|problem| std::cmp::Reverse(problem.severity));
    let is_whole = hosts.iter().all(|host| {
        matches!(
            host.state,
            HostState::Serves | HostState::Ready | HostState::Votes | HostState::Unknown
        )
    });
    let mut groups: Vec<Group> = groups.iter().map(|g| group(status, g, now, is_whole)).collect();
    // The line of a group must not say OK above a problem that concerns it.
    let wrong = |problem: &&Problem| problem.severity >= Level::Warn;
    for problem in problems.iter().filter(wrong) {
        let is_about =
            |g: &&mut Group| problem.groups.is_empty() || problem.groups.contains(&g.name);
        groups.iter_mut().filter(is_about).for_each(|g| g.state = g.state.max(State::Warning));
    }
    let without_groups =
        if problems.iter().any(|p| wrong(&p)) { State::Warning } else { State::Ok };
    let session = |s: &BgpStatus| BgpSession {
        router: s.router.ip().to_string(),
        established: s.established,
        since: now.at(s.since),
        announced: s.announced,
    };
    Summary {
        format: FORMAT,
        time: now.wall,
        cluster: status.cluster.clone(),
        node: status.node.clone(),
        state: groups.iter().map(|g| g.state).max().unwrap_or(without_groups),
        groups,
        hosts,
        problems,
        bgp: status.bgp.iter().map(session).collect(),
        further: Vec::new(),
        detail: None,
    }
}

/// A decision that is in force, with its author, its reason and the command that ends it.
fn decision(decision: &DecisionStatus) -> Problem {
    let DecisionStatus { topic, node, group, by, why, at_ms, ends_with, .. } = decision;
    let about = About { topic: *topic, node: node.clone(), group: group.clone() };
    let why = if why.is_empty() { String::new() } else { format!(": {why}") };
    let name = match topic {
        Topic::Standby => "in-standby",
        Topic::Ban => "banned",
        Topic::Maintenance | Topic::Cleanup => "in-maintenance",
    };
    let at = i64::try_from(*at_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    Problem {
        name: name.to_owned(),
        severity: Level::Info,
        groups: Vec::new(),
        host: node.clone(),
        text: format!(
            "{}, decided by {by}{why}. To end that, run `{ends_with}`",
            about.describe(true)
        ),
        since: at.unwrap_or_default(),
        explains: Vec::new(),
    }
}

/// A check that disqualifies its host and fails on the holder. It moves the group if another host
/// is better, so it probably fails on all hosts.
fn failing_check(group: &GroupStatus) -> Option<String> {
    let disqualifies = |name: &str| {
        group.checks.iter().any(|c| {
            c.name == name
                && (c.effect == EffectKind::Disqualify
                    || c.effect == EffectKind::Require && !group.follows_database)
        })
    };
    let checks = group.candidates.iter().filter(|s| s.holds).flat_map(|s| &s.checks);
    // A cloud goes on routing while its API is down.
    let checks =
        checks.filter(|c| group.attach.as_ref().is_none_or(|attach| attach.check != c.name));
    let mut failing = checks.filter(|c| c.verdict == Some(false) && disqualifies(&c.name));
    failing.next().map(|check| check.name.clone())
}

/// The machine that answers or advertises for a group that this host serves.
fn second_holder(group: &GroupStatus) -> Option<String> {
    let shows_one = |c: &&Condition| matches!(c.name, Name::TwoHolders | Name::AddressConflict);
    let mut found = group.conditions.iter().filter(shows_one).peekable();
    found.peek()?;
    Some(found.find_map(|c| c.about.clone()).unwrap_or_else(|| "another machine".to_owned()))
}

/// The backups that get no answer, unless another one does and the group is not `broken`.
fn unanswered(group: &GroupStatus, broken: bool) -> Vec<String> {
    let is_answered = !broken && group.probes.iter().any(|probe| probe.answered == Some(true));
    let silent = group.probes.iter().filter(|probe| probe.answered == Some(false) && !is_answered);
    silent.map(|probe| probe.node.clone()).collect()
}

fn group(status: &Status, group: &GroupStatus, now: Now, is_whole: bool) -> Group {
    let is_gone = |state| matches!(state, AddressState::Absent | AddressState::Failed);
    let broken = group.role == Role::Active && group.addresses.iter().any(|a| is_gone(a.state));
    let mut holders = group.candidates.iter().filter(|s| s.holds);
    let proxy = holders.find_map(|s| s.proxy.clone());
    let broken = broken || proxy.as_ref().is_some_and(refuses_clients);
    let maintenance = status.maintenance(&group.name).is_some();
    let failing_check = failing_check(group);
    let unfit = group.candidates.iter().any(|s| s.holds && s.priority == Some(Priority::LEAST));
    let voting = group.lease.as_ref().and(status.voting.as_ref());
    let decides_alone = voting.and_then(|voting| voting.decides_alone.clone());
    let voters = voting.iter().flat_map(|voting| &voting.voters);
    let overdue = voters.filter(|v| v.alive && v.settled && is_overdue(status, v)).count();
    let may_fail = group.may_fail.map(|count| count.saturating_sub(overdue));
    // Two leased hosts can never lose one. That is by design, so it is no warning.
    let exposed =
        may_fail == Some(0) && (!is_whole || overdue > 0 || maintenance || decides_alone.is_some());
    let is_lost =
        |c: &Condition| c.name == Name::AddressUnanswered && c.severity == Severity::Error;
    let broken = broken || group.conditions.iter().any(is_lost);
    let second_holder = second_holder(group);
    let attached = group.attach.as_ref().and_then(|attach| attach.attached);
    let is_wrong =
        broken || attached == Some(false) || failing_check.is_some() || second_holder.is_some();
    let state = if group.active.is_none() || is_wrong {
        State::NotServed
    } else if unfit || exposed {
        State::Warning
    } else {
        State::Ok
    };
    let reason = group.moved.as_ref().filter(|m| m.cause != Cause::Resumed).map(Move::words);
    Group {
        name: group.name.clone(),
        addresses: group
            .addresses
            .iter()
            .map(|a| a.address.split('/').next().unwrap_or_default().to_owned())
            .collect(),
        state,
        holder: group.active.clone(),
        second_holder,
        proxy,
        failing_check,
        unanswered: unanswered(group, broken),
        since: group.served_since.map(|since| now.at(since)),
        reason,
        next: group.candidates.iter().find(|s| s.next).map(|s| s.node.clone()),
        may_fail,
        has_borrowed_votes: decides_alone.is_some() && voting.is_some_and(|v| v.majority > 1),
        decides_alone,
        routers: group.routers.clone(),
        maintenance,
        epoch: group.lease.as_ref().map(|lease| lease.epoch),
        attached,
        drain: group.drain.clone(),
        follows_database: group.follows_database,
        unwatched: group.unwatched,
    }
}

/// Whether another voter has stopped or missed its reports. A long lease waits for it for seconds,
/// but an operator must not count on it meanwhile. How often it reports depends on its version,
/// which the core does not know.
fn is_overdue(status: &Status, voter: &VoterStatus) -> bool {
    let Some(voting) = status.voting.as_ref().filter(|_| !voter.me) else { return false };
    let is_old =
        status.build(&voter.name).is_none_or(|(version, _)| matches!(version, "0.1.0" | "0.2.0"));
    let period_us = if is_old { voting.term_us / 2 } else { voting.renew_us.saturating_mul(2) };
    let limit = Duration::from_micros(period_us) + OVERDUE;
    voter.stopped || voter.heard.is_some_and(|at| status.now.since(at) > limit)
}

/// Whether a host would vote if it were asked now.
pub fn votes_now(status: &Status, voter: &VoterStatus) -> bool {
    voter.alive && voter.settled && !is_overdue(status, voter)
}

/// Every host of the file: the nodes of the groups, and the witnesses.
fn hosts(status: &Status, groups: &[&GroupStatus], now: Now) -> Vec<Host> {
    let voters = status.voting.as_ref().map(|v| v.voters.as_slice()).unwrap_or_default();
    let mut names: Vec<&str> = Vec::new();
    let candidates = groups.iter().flat_map(|g| &g.candidates).map(|s| s.node.as_str());
    for name in candidates.chain(voters.iter().map(|v| v.name.as_str())) {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names.into_iter().map(|name| host(status, groups, voters, name, now)).collect()
}

fn host(
    status: &Status,
    groups: &[&GroupStatus],
    voters: &[VoterStatus],
    name: &str,
    now: Now,
) -> Host {
    let voter = voters.iter().find(|v| v.name == name);
    let all: Vec<(&GroupStatus, &CandidateStatus)> = groups
        .iter()
        .flat_map(|g| g.candidates.iter().map(move |s| (*g, s)))
        .filter(|(_, s)| s.node == name)
        .collect();
    let named = |is: fn(&CandidateStatus) -> bool| {
        let those = all.iter().filter(|(_, s)| is(s));
        those.map(|(g, _)| g.name.clone()).collect::<Vec<_>>()
    };
    let mut checks: Vec<(&str, Option<bool>)> = Vec::new();
    // A replica is healthy.
    let counted = all.iter().flat_map(|(group, s)| {
        s.checks.iter().filter(|check| !(s.awaits_role && fails_requirement(group, check)))
    });
    for check in counted {
        if !checks.iter().any(|(known, _)| *known == check.name) {
            checks.push((&check.name, check.verdict));
        }
    }
    let state = state(status, voter, &all, name);
    // The last report of a host that is gone is out of date.
    let is_gone = state.is_gone();
    let proxies = all.iter().filter(|_| !is_gone).filter_map(|(_, s)| s.proxy.as_ref());
    checks.retain(|_| !is_gone);
    let build = status.build(name).filter(|_| !is_gone);
    Host {
        name: name.to_owned(),
        state,
        heard: voter.filter(|v| !v.alive).and_then(|v| v.heard).map(|at| now.at(at)),
        serves: named(|s| s.holds),
        next_for: if matches!(state, HostState::Ready | HostState::Serves) {
            named(|s| s.next)
        } else {
            Vec::new()
        },
        proxy: proxies.max_by_key(|state| badness(state)).cloned(),
        proxy_failures: all.iter().map(|(_, s)| s.failures).max().unwrap_or(0),
        checks_passing: checks.iter().filter(|(_, verdict)| *verdict == Some(true)).count(),
        checks: checks.len(),
        same_file: has_same_file(status, voter, name),
        version: build.map(|(version, _)| version.to_owned()),
        commit: build.and_then(|(_, commit)| commit.map(str::to_owned)),
    }
}

fn has_same_file(status: &Status, voter: Option<&VoterStatus>, name: &str) -> Option<bool> {
    match voter {
        Some(voter) if voter.alive => voter.same_configuration,
        None if name == status.node => {
            status.peers.iter().any(|peer| peer.daemon.is_some()).then_some(true)
        }
        None => status.peer(name)?.same_configuration,
        Some(_) => None,
    }
}

/// The state of a host from which no messages are accepted.
fn absence(status: &Status, voter: Option<&VoterStatus>, name: &str) -> Option<HostState> {
    match voter {
        Some(voter) if voter.alive && !voter.stopped => None,
        Some(voter) if voter.refused => Some(HostState::Refused),
        Some(voter) if voter.stopped => Some(HostState::Stopped),
        Some(_) => Some(HostState::Silent),
        None => match status.peer(name)?.daemon? {
            DaemonState::Running => None,
            DaemonState::Refused => Some(HostState::Refused),
            DaemonState::Stopped => Some(HostState::Stopped),
            DaemonState::Silent => Some(HostState::Silent),
        },
    }
}

fn is_well(group: &GroupStatus, node: &CandidateStatus) -> bool {
    let says_unfit = |condition: &Condition| {
        let is_own = node.me && condition.name == Name::Unfit;
        is_own
            || (condition.name == Name::PeerUnfit && condition.about.as_ref() == Some(&node.node))
    };
    if group.conditions.iter().any(says_unfit) {
        return false;
    }

    let works = node.proxy.as_ref().is_none_or(is_as_intended);
    works && node.failures == 0 && node.checks.iter().all(|check| check.verdict == Some(true))
}

/// Whether a required check fails on a node, where that is not normal.
fn is_barred(group: &GroupStatus, node: &CandidateStatus) -> bool {
    !group.follows_database && node.checks.iter().any(|check| fails_requirement(group, check))
}

fn fails_requirement(group: &GroupStatus, check: &NodeCheck) -> bool {
    // The effect of a check that runs only on other hosts is not known here.
    let own = group.checks.iter().find(|own| own.name == check.name);
    check.verdict == Some(false)
        && own.map_or(group.follows_database, |own| own.effect == EffectKind::Require)
}

/// Whether clients are refused while the proxy is in this state.
pub fn refuses_clients(state: &Reported<ProxyState>) -> bool {
    !matches!(state.known(), Some(ProxyState::Running | ProxyState::Unknown))
}

/// Whether a proxy runs, or was stopped on purpose.
pub fn is_as_intended(state: &Reported<ProxyState>) -> bool {
    matches!(state.known(), Some(ProxyState::Running | ProxyState::Stopped))
}

fn badness(state: &Reported<ProxyState>) -> usize {
    use ProxyState::{Failed, Running, Starting, Stopped, Stopping, Stuck, Unknown};
    let order = [Running, Stopped, Starting, Stopping, Unknown, Failed, Stuck];
    order.iter().position(|known| state == known).unwrap_or(order.len())
}

fn state(
    status: &Status,
    voter: Option<&VoterStatus>,
    all: &[(&GroupStatus, &CandidateStatus)],
    name: &str,
) -> HostState {
    let is_standby =
        |d: &&DecisionStatus| d.topic == Topic::Standby && d.node.as_deref() == Some(name);
    let unfit = |s: &CandidateStatus| s.priority == Some(Priority::LEAST);
    // Without a majority, a host cannot take over, even if it is healthy.
    let bars = |c: &Condition| {
        c.name == Name::NoMajority || (c.name == Name::NotHeard && c.severity == Severity::Error)
    };
    let in_maintenance =
        |(group, _): &(&GroupStatus, &CandidateStatus)| status.maintenance(&group.name).is_some();
    let is_banned = |(group, _): &(&GroupStatus, &CandidateStatus)| {
        status.decisions.iter().any(|d| {
            let (node, of) = (d.node.as_deref(), d.group.as_deref());
            d.topic == Topic::Ban && node == Some(name) && of == Some(&*group.name)
        })
    };
    let is_cut_off = name == status.node && status.conditions.iter().any(bars);
    let fencing = status.fencing.iter().find(|f| f.node == name);
    let switched_on = fencing.filter(|f| !f.heard).and_then(|f| f.switched_on);
    let is_second = |group: &GroupStatus| second_holder(group).as_deref() == Some(name);
    if all.iter().any(|(group, s)| s.holds || is_second(group)) {
        HostState::Serves
    } else if switched_on.is_some_and(|at| status.now < at + BOOT) {
        HostState::Booting
    } else if fencing.is_some_and(|f| f.state == FenceState::Off) && switched_on.is_none() {
        HostState::Off
    } else if let Some(state) = absence(status, voter, name) {
        state
    } else if is_cut_off {
        HostState::NotReady
    } else if let Some(witness) = voter.filter(|v| v.witness) {
        if votes_now(status, witness) { HostState::Votes } else { HostState::NotReady }
    } else if status.decisions.iter().any(|d| is_standby(&d)) {
        HostState::Standby
    } else if !all.is_empty() && all.iter().all(is_banned) {
        HostState::Banned
    } else if voter.is_some_and(|v| !votes_now(status, v)) {
        HostState::NotReady
    } else if !all.is_empty() && all.iter().all(in_maintenance) {
        HostState::Maintenance
    } else if all
        .iter()
        .any(|(_, s)| s.is_ready_backup || s.awaits_role || (s.priority.is_some() && !unfit(s)))
    {
        HostState::Ready
    } else if all.iter().any(|(g, s)| unfit(s) && !s.checks.is_empty() && is_well(g, s)) {
        HostState::Recovering
    } else if all.iter().any(|(group, s)| unfit(s) || is_barred(group, s)) {
        HostState::Unfit
    } else if voter.is_some() || all.iter().any(|(g, s)| s.me || status.is_paired(&g.name, name)) {
        HostState::NotReady
    } else {
        match status.peer(name).and_then(|peer| peer.reachable) {
            Some(false) => HostState::Silent,
            Some(true) | None => HostState::Unknown,
        }
    }
}

#[cfg(test)]
#[path = "summary_tests.rs"]
mod tests;
