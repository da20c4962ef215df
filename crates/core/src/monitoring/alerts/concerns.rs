//! What is worth a warning, and how long it may last before somebody is told.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::monitoring::message::row::Alert;
use crate::monitoring::status::{DecisionStatus, Name};
use crate::monitoring::verdict::{self, Host, HostState, Level, Problem};
use crate::node::event::decisions::Topic;

use super::Poll;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Urgency {
    /// Clients may notice it now.
    Clients,
    /// They would notice it after a failover.
    Failover,
    /// Somebody may be at work on that host.
    Low,
    /// Nothing depends on it yet.
    Minor,
    /// An operator has decided it, and may have forgotten that.
    Reminder,
}

impl Urgency {
    pub(super) const fn delay(self) -> Duration {
        match self {
            Self::Clients => Duration::from_secs(8),
            Self::Failover => Duration::from_secs(40),
            Self::Low | Self::Minor => Duration::from_mins(10),
            Self::Reminder => Duration::from_hours(1),
        }
    }

    /// Whether only an alert of its own tells it. The host that sends another one may not know of it.
    pub(super) const fn needs_own_alert(self) -> bool {
        matches!(self, Self::Minor | Self::Reminder)
    }
}

/// Something that is worth one alert if it lasts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Concern {
    /// All hosts have the same subject for one cause.
    pub(super) subject: String,
    /// The host to look at.
    #[serde(default)]
    pub(super) host: String,
    pub(super) urgency: Urgency,
}

pub(super) fn all(poll: &Poll<'_>) -> Vec<Concern> {
    let mut all: Vec<_> = poll.summary.hosts.iter().flat_map(|host| of_host(poll, host)).collect();

    let problems =
        poll.problems().filter_map(|problem| Some((problem, of_problem(poll, problem)?)));
    let (minor, urgent): (Vec<_>, Vec<_>) =
        problems.partition(|(_, concern)| concern.urgency == Urgency::Minor);
    all.extend(urgent.into_iter().map(|(_, concern)| concern));

    let mut more = Vec::new();
    for (problem, concern) in minor {
        if !all.iter().any(|cause| follows_from(poll, problem, cause)) {
            more.push(concern);
        }
    }
    more.extend(poll.status.decisions.iter().filter_map(|decision| of_decision(poll, decision)));
    [all, more].concat()
}

/// The subjects for a host that is lost. The second one is news even if it was unhealthy before.
pub(super) fn of_lost_host(name: &str) -> [String; 2] {
    [name.to_owned(), format!("{name} lost")]
}

/// The subject of a minor warning or a decision. It names no host, because a check or a hook that fails
/// on several usually has one cause.
pub(super) fn subject_of(problem: &Problem) -> String {
    match &problem.subject {
        Some(subject) => format!("{} {subject}", problem.name),
        None => problem.name.clone(),
    }
}

fn of_host(poll: &Poll<'_>, host: &Host) -> Vec<Concern> {
    let mut decisions = poll.status.decisions.iter();
    let is_in_standby =
        decisions.any(|d| d.topic == Topic::Standby && d.node.as_ref() == Some(&host.name));
    // A host that was never heard may not be installed yet, or may have been stopped before.
    let has_channel = poll.status.voting.is_some() || poll.details.pair.is_some();
    let is_new = has_channel && host.heard.is_none();

    let concern = |subject, urgency| Concern { subject, host: host.name.clone(), urgency };
    match host.state {
        HostState::Stopped | HostState::NotReady => vec![concern(host.name.clone(), Urgency::Low)],
        HostState::Silent if is_in_standby || is_new => {
            vec![concern(host.name.clone(), Urgency::Low)]
        }
        HostState::Silent | HostState::Refused | HostState::Off | HostState::Booting => {
            of_lost_host(&host.name).map(|subject| concern(subject, Urgency::Failover)).into()
        }
        HostState::Unfit => vec![concern(host.name.clone(), Urgency::Failover)],
        HostState::Serves
        | HostState::Ready
        | HostState::Recovering
        | HostState::Votes
        | HostState::Standby
        | HostState::Banned
        | HostState::Maintenance
        | HostState::Unknown => Vec::new(),
    }
}

fn of_problem(poll: &Poll<'_>, problem: &Problem) -> Option<Concern> {
    let host = poll.host_of(problem).to_owned();
    let is_about_holder = poll.group.holder.as_ref() == Some(&host);
    // Of two nodes, each needs the other one's vote or its device.
    let is_needed_off = is_about_holder || poll.summary.hosts.len() == 2;

    let urgency = match Name::from(problem.name.as_str()).meaning().alert {
        Alert::Never => return None,
        Alert::SoonForHost => {
            return Some(Concern { subject: host.clone(), host, urgency: Urgency::Failover });
        }
        Alert::NowIfUnanswered if poll.may_be_pause() => return None,
        Alert::NowIfUnanswered if !poll.group.unanswered.is_empty() => Urgency::Clients,
        Alert::NowOnHolder if is_about_holder => Urgency::Clients,
        Alert::Now => Urgency::Clients,
        Alert::NowOnHolder | Alert::Soon | Alert::SoonWithCause => Urgency::Failover,
        Alert::SoonIfNeededOff if is_needed_off => Urgency::Failover,
        _ if includes_alert(problem, Alert::SoonWithCause) => Urgency::Failover,
        Alert::NowIfUnanswered
        | Alert::SoonIfNeededOff
        | Alert::Later
        | Alert::LaterIfNoHostLost => {
            return Some(Concern { subject: subject_of(problem), host, urgency: Urgency::Minor });
        }
    };
    Some(Concern { subject: format!("{} {host}", problem.name), host, urgency })
}

/// Whether a problem, or a condition that it causes, is alerted in this way.
fn includes_alert(problem: &Problem, alert: Alert) -> bool {
    problem.names().any(|name| name.meaning().alert == alert)
}

/// Whether a minor warning shares the alert of a more urgent concern.
fn follows_from(poll: &Poll<'_>, problem: &Problem, cause: &Concern) -> bool {
    let is_about_whole_host = cause.subject == cause.host;
    if is_about_whole_host && includes_alert(problem, Alert::LaterIfNoHostLost) {
        return true;
    }

    // Another host tells its own further faults.
    let is_same_trouble = problem.host.is_some()
        || (is_about_whole_host
            && (problem.severity == Level::Error || problem.includes(&Name::Unfit)));
    poll.host_of(problem) == cause.host && is_same_trouble
}

/// A standby, ban or maintenance without an end, while the group has no host to spare.
fn of_decision(poll: &Poll<'_>, decision: &DecisionStatus) -> Option<Concern> {
    let is_about_group = decision.group.as_ref().is_none_or(|name| *name == poll.group.name);
    // The number is unknown during a move, which must not begin the hour again.
    let may_be_safe = poll.group.may_fail > Some(0) || !poll.group.routers.is_empty();
    if !is_about_group || may_be_safe || decision.until.is_some() {
        return None;
    }

    let problem = verdict::decision(decision);
    let host = poll.host_of(&problem).to_owned();
    Some(Concern { subject: subject_of(&problem), host, urgency: Urgency::Reminder })
}
