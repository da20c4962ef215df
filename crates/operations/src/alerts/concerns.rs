//! What is worth a warning, and how long it may last before somebody is told.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use vipd_data::event::decisions::Topic;
use vipd_data::message::row::Alert;
use vipd_data::status::{DecisionStatus, Name};

use crate::verdict::{self, Host, HostState, Level, Problem};

use super::poll::Poll;

/// Warnings that begin within this time probably have one cause.
pub(super) const TOGETHER: Duration = Duration::from_secs(30);
/// What the holder has lost is compared with the other hosts, and alerted, within this time.
const FRESH_LOSS: Duration = Duration::from_secs(20);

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
    pub(super) host: String,
    pub(super) urgency: Urgency,
    /// What tells it from others with its subject: a port, a backend or a host.
    pub(super) part: String,
    /// The name of its problem. It is empty if the state of the host is the concern.
    pub(super) name: String,
    /// What is wrong, for people.
    pub(super) what: String,
}

impl Concern {
    fn of_state(host: &str, subject: String, urgency: Urgency) -> Self {
        Self {
            subject,
            host: host.to_owned(),
            urgency,
            part: String::new(),
            name: String::new(),
            what: format!("{host} cannot take over"),
        }
    }

    fn of(poll: &Poll<'_>, problem: &Problem, subject: String, urgency: Urgency) -> Self {
        Self {
            name: problem.name.clone(),
            what: problem.first_sentence().to_owned(),
            ..Self::of_state(poll.host_of(problem), subject, urgency)
        }
    }

    /// What people are told once.
    pub(super) fn key(&self) -> String {
        if self.part.is_empty() {
            self.subject.clone()
        } else {
            format!("{} {}", self.subject, self.part)
        }
    }

    /// Whether its host is missing or cannot serve.
    pub(super) fn is_of_whole_host(&self) -> bool {
        self.name.is_empty()
    }

    /// Whether its host has vanished.
    pub(super) fn is_of_lost_host(&self) -> bool {
        let [_, lost] = of_lost_host(&self.host);
        self.subject == lost
    }

    pub(super) fn is_about(&self, poll: &Poll<'_>, problem: &Problem) -> bool {
        if poll.host_of(problem) != self.host {
            return false;
        }
        if self.is_of_whole_host() {
            return problem.host.is_some() || problem.includes(&Name::Unfit);
        }
        problem.name == self.name && self.may_have(problem.subject.as_deref())
    }

    /// Whether a condition with this subject may be the same trouble, if it has the same name and host.
    pub(super) fn may_have(&self, subject: Option<&str>) -> bool {
        let key = self.key();
        let is_own = |item: &str| key.rsplit(' ').next() == Some(item);
        subject.is_none_or(|items| items.split(' ').any(is_own))
    }
}

pub(super) fn all(poll: &Poll<'_>) -> Vec<Concern> {
    let mut all: Vec<_> = poll.summary.hosts.iter().flat_map(|host| of_host(poll, host)).collect();

    let mut minor = Vec::new();
    for problem in poll.problems() {
        for concern in of_problem(poll, problem) {
            if concern.urgency == Urgency::Minor {
                minor.push((problem, concern));
            } else {
                all.push(concern);
            }
        }
    }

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
fn subject_of(problem: &Problem) -> String {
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

    let concern = |subject, urgency| Concern::of_state(&host.name, subject, urgency);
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

/// One concern for each port or backend that a problem names, or else one in all.
fn of_problem(poll: &Poll<'_>, problem: &Problem) -> Vec<Concern> {
    let host = poll.host_of(problem);
    let own_alert = Name::from(problem.name.as_str()).meaning().alert;
    let may_be_pause = own_alert == Alert::NowIfUnanswered && poll.may_be_pause();
    if own_alert == Alert::Never || may_be_pause {
        return Vec::new();
    }

    // A cause must not delay the alert for what it explains.
    let alerts = problem.names().map(|name| name.meaning().alert);
    let urgencies = alerts.filter_map(|alert| Some((urgency(poll, problem, alert)?, alert)));
    let Some((urgency, alert)) = urgencies.min_by_key(|(urgency, _)| urgency.delay()) else {
        return Vec::new();
    };

    if alert == Alert::SoonForHost {
        return vec![Concern::of_state(host, host.to_owned(), urgency)];
    }
    if urgency == Urgency::Minor {
        let part = if problem.subject.is_some() { "" } else { host }.to_owned();
        return vec![Concern { part, ..Concern::of(poll, problem, subject_of(problem), urgency) }];
    }

    let concern = Concern::of(poll, problem, format!("{} {host}", problem.name), urgency);
    let parts = problem.subject.as_deref().unwrap_or_default().split(' ');
    parts.map(|part| Concern { part: part.to_owned(), ..concern.clone() }).collect()
}

fn urgency(poll: &Poll<'_>, problem: &Problem, alert: Alert) -> Option<Urgency> {
    let is_about_holder = poll.group.holder.as_deref() == Some(poll.host_of(problem));
    // Of two nodes, each needs the other one's vote or its device.
    let is_needed_off = is_about_holder || poll.summary.hosts.len() == 2;
    let is_unanswered = !poll.group.unanswered.is_empty() || !poll.group.shut_out.is_empty();
    let is_fresh = poll.summary.time.duration_since(problem.since).unsigned_abs() < FRESH_LOSS;

    Some(match alert {
        Alert::Never => return None,
        Alert::Now => Urgency::Clients,
        Alert::NowOnHolder if is_about_holder => Urgency::Clients,
        Alert::NowIfLostOnHolder if is_about_holder && is_fresh => Urgency::Clients,
        Alert::NowIfUnanswered if is_unanswered => Urgency::Clients,
        Alert::SoonIfNeededOff if is_needed_off => Urgency::Failover,
        Alert::NowOnHolder | Alert::NowIfLostOnHolder | Alert::Soon | Alert::SoonForHost => {
            Urgency::Failover
        }
        Alert::NowIfUnanswered
        | Alert::SoonIfNeededOff
        | Alert::Later
        | Alert::LaterIfNoHostLost => Urgency::Minor,
    })
}

/// Whether a minor warning shares the alert of a more urgent concern.
fn follows_from(poll: &Poll<'_>, problem: &Problem, cause: &Concern) -> bool {
    let needs_all_hosts = |name: Name| name.meaning().alert == Alert::LaterIfNoHostLost;
    if cause.is_of_whole_host() && problem.names().any(needs_all_hosts) {
        return true;
    }
    if poll.host_of(problem) != cause.host {
        return false;
    }

    if !cause.is_of_whole_host() {
        let about = |name: &str| Name::from(name).meaning().about;
        return problem.host.is_some() && about(&problem.name) == about(&cause.name);
    }

    // Another host tells its own further faults.
    let keeps_from_serving = problem.severity == Level::Error || problem.includes(&Name::Unfit);
    problem.host.is_some() || (keeps_from_serving && !is_further_check(poll, problem))
}

/// Whether a check has begun to fail on this host when that was long unfit for another reason.
fn is_further_check(poll: &Poll<'_>, problem: &Problem) -> bool {
    let conditions = || poll.details.conditions.iter();
    let unfit = conditions().find(|c| c.name == Name::Unfit);
    let check = conditions().find(|c| c.name == Name::CheckFailing && c.subject == problem.subject);

    problem.name == Name::CheckFailing.as_str()
        && unfit.zip(check).is_some_and(|(unfit, check)| check.since > unfit.since + TOGETHER)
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
    Some(Concern::of(poll, &problem, subject_of(&problem), Urgency::Reminder))
}
