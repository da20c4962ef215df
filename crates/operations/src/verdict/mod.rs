//! The verdict on each group: OK, WARNING or DOWN, with one sentence. `vipctl status`, the status page,
//! the metrics, the journal and the alerts all take it from a [`Summary`].

mod causes;
mod groups;
mod hosts;
mod sentences;
mod summary;

use std::time::Duration;

use jiff::Timestamp;
use vipd_data::event::decisions::{About, Topic};
use vipd_data::event::reach::BgpStatus;
use vipd_data::status::{Condition, DecisionStatus, GroupStatus, Name, Status};

use causes::causes;
use groups::group;
use hosts::{RESTART, hosts, is_awaited, is_briefly_away};

pub use hosts::{is_as_intended, refuses_clients, votes_now};
pub use summary::{
    Backup, BgpSession, FORMAT, Group, Host, HostState, Level, Now, Problem, State, Summary,
};

/// A daemon that runs longer than this has heard who serves, unless it waits for old votes to end.
const STARTUP: Duration = Duration::from_secs(5);

impl Summary {
    /// Summarizes a status that was taken at `wall`, or only one group of it. `None` if there is no
    /// such group.
    pub fn new(status: &Status, wall: Timestamp, group: Option<&str>) -> Option<Self> {
        let mut all: Vec<_> = std::iter::once(status)
            .chain(&status.further)
            .filter(|s| group.is_none_or(|name| s.groups.iter().any(|g| g.name == name)))
            .map(|s| cluster(s, Now { boot: s.now, wall }, group).with_sentences())
            .collect();
        if all.is_empty() {
            return None;
        }
        let further = all.split_off(1);
        let first = all.pop()?;
        Some(Self { further, ..first })
    }

    /// Whether vipd has just started and soon knows more: who serves, whether its gate works, or
    /// the first results of its checks.
    pub fn is_starting(status: &Status) -> bool {
        let is_new = status.now.since(status.started) < STARTUP + status.vote_time();
        let unready = |c: &Condition| matches!(c.name, Name::GateMissing | Name::Opening);
        let mut conditions =
            status.conditions.iter().chain(status.groups.iter().flat_map(|g| &g.conditions));
        let lacks_holder = status.groups.iter().any(|g| g.active.is_none());

        let own = status.groups.iter().flat_map(|g| &g.candidates).filter(|node| node.me);
        let awaits_check = status.now < status.started + RESTART
            && own.flat_map(|node| &node.checks).any(|check| check.verdict.is_none());
        awaits_check || (is_new && (lacks_holder || conditions.any(unready)))
    }

    /// The same summary, with the sentences that follow from its facts.
    #[must_use]
    pub fn with_sentences(mut self) -> Self {
        let mut groups = std::mem::take(&mut self.groups);
        for group in &mut groups {
            group.verdict = sentences::verdict(group, &self);
            group.outlook = sentences::outlook(group, &self);
        }
        Self { groups, ..self }
    }

    /// Whether this host hears no other one, although some of them may be running.
    pub(crate) fn is_cut_off(&self) -> bool {
        let mut others = self.hosts.iter().filter(|host| host.name != self.node);
        self.unheard().next().is_some() && others.all(|host| host.state.is_gone())
    }

    /// The hosts that may serve without this one knowing.
    fn unheard(&self) -> impl Iterator<Item = &str> {
        let is_unheard =
            |host: &&Host| matches!(host.state, HostState::Silent | HostState::Refused);
        self.hosts.iter().filter(is_unheard).map(|host| host.name.as_str())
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
    let node = status.conditions.iter().flat_map(|condition| with_groups(condition, only));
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
            subject: cause.condition.subject.clone(),
        })
        .collect();
    let is_about = |d: &&DecisionStatus| {
        only.is_none_or(|name| d.group.as_ref().is_none_or(|group| group == name))
    };
    problems.extend(status.decisions.iter().filter(is_about).map(decision));
    problems.sort_by_key(|problem| std::cmp::Reverse(problem.severity));
    let is_whole = hosts.iter().all(|host| {
        host.state.seems_well()
            || is_briefly_away(status, host)
            || is_awaited(status, &groups, host)
    });
    let mut groups: Vec<Group> = groups.iter().map(|g| group(status, g, now, is_whole)).collect();
    // The line of a group must not say OK above a problem that concerns it.
    for group in &mut groups {
        if problems.iter().any(|problem| problem.troubles(&group.name)) {
            group.state = group.state.max(State::Warning);
        }
        group.changing |= hosts.iter().any(|host| is_briefly_away(status, host));
    }
    let has_warning = problems.iter().any(|problem| problem.severity >= Level::Warn);
    let without_groups = if has_warning { State::Warning } else { State::Ok };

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

/// A condition of the whole host, once for each group that it is limited to.
fn with_groups<'a>(
    condition: &'a Condition,
    only: Option<&str>,
) -> Vec<(Option<&'a str>, &'a Condition)> {
    if condition.groups.is_empty() {
        return vec![(None, condition)];
    }

    let shown = condition.groups.iter().filter(|group| only.is_none_or(|name| name == *group));
    shown.map(|group| (Some(group.as_str()), condition)).collect()
}

/// A decision that is in force, with its author, its reason and the command that ends it.
pub(super) fn decision(decision: &DecisionStatus) -> Problem {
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
        subject: None,
    }
}

#[cfg(test)]
mod tests;
