//! How long each kind of warning may last before somebody is told.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::monitoring::status::Name;
use crate::monitoring::verdict::{Host, HostState, Problem};
use crate::node::event::decisions::Topic;

use super::Poll;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Urgency {
    /// Clients may notice it now.
    Clients,
    /// They would notice it after a failover.
    Failover,
    /// Somebody may be at work, or nothing depends on it yet.
    Low,
}

impl Urgency {
    pub(super) const fn delay(self) -> Duration {
        match self {
            Self::Clients => Duration::from_secs(8),
            Self::Failover => Duration::from_secs(40),
            Self::Low => Duration::from_mins(10),
        }
    }
}

/// Something that is worth one alert if it lasts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Concern {
    /// The name of a host, or those of a condition and its host.
    pub(super) subject: String,
    /// The host to look at.
    #[serde(default)]
    pub(super) host: String,
    pub(super) urgency: Urgency,
}

impl Concern {
    /// Whether `other` continues this one, so that its time goes on running.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.subject == other.subject && self.urgency == other.urgency
    }
}

/// The subject of all minor warnings together.
pub(super) const MINOR: &str = "minor warnings";

/// These end by themselves.
const NEVER: [Name; 2] = [Name::FailedOften, Name::RenewalsLost];

pub(super) fn all(poll: &Poll<'_>) -> Vec<Concern> {
    let hosts = poll.summary.hosts.iter().filter_map(|host| of_host(poll, host));
    let problems = poll.problems().filter_map(|problem| of_problem(poll, problem));
    let mut all: Vec<Concern> = hosts.chain(problems).collect();

    // Beside any of those, the other warnings are mostly consequences.
    let counts = |problem: &Problem| NEVER.iter().all(|name| name.as_str() != problem.name);
    if all.is_empty()
        && let Some(problem) = poll.problems().find(|problem| counts(problem))
    {
        let host = poll.host_of(problem).to_owned();
        all.push(Concern { subject: MINOR.to_owned(), host, urgency: Urgency::Low });
    }
    all
}

fn of_host(poll: &Poll<'_>, host: &Host) -> Option<Concern> {
    let mut decisions = poll.status.decisions.iter();
    let is_in_standby =
        decisions.any(|d| d.topic == Topic::Standby && d.node.as_ref() == Some(&host.name));
    // A host that was never heard may not be installed yet, or may have been stopped before.
    let has_channel = poll.status.voting.is_some() || poll.details.pair.is_some();
    let is_new = has_channel && host.heard.is_none();

    let urgency = match host.state {
        HostState::Stopped | HostState::NotReady => Urgency::Low,
        HostState::Silent if is_in_standby || is_new => Urgency::Low,
        HostState::Silent
        | HostState::Refused
        | HostState::Off
        | HostState::Booting
        | HostState::Unfit
        | HostState::Recovering => Urgency::Failover,
        HostState::Serves
        | HostState::Ready
        | HostState::Votes
        | HostState::Standby
        | HostState::Banned
        | HostState::Maintenance
        | HostState::Unknown => return None,
    };
    Some(Concern { subject: host.name.clone(), host: host.name.clone(), urgency })
}

#[expect(clippy::wildcard_enum_match_arm, reason = "most warnings are minor")]
fn of_problem(poll: &Poll<'_>, problem: &Problem) -> Option<Concern> {
    let host = poll.host_of(problem).to_owned();
    let is_about_holder = poll.group.holder.as_ref() == Some(&host);
    // Of two nodes, each needs the other one's vote or its device.
    let is_needed_off = is_about_holder || poll.summary.hosts.len() == 2;

    let urgency = match Name::from(problem.name.as_str()) {
        Name::PeerUnfit => {
            return Some(Concern { subject: host.clone(), host, urgency: Urgency::Failover });
        }
        Name::AddressUnanswered if poll.may_be_pause() => return None,
        Name::AddressUnanswered if !poll.group.unanswered.is_empty() => Urgency::Clients,
        Name::PortClosed | Name::NoDefaultRoute if is_about_holder => Urgency::Clients,
        Name::ProxyFull
        | Name::ClientsWaiting
        | Name::MovesPaused
        | Name::PortGone
        | Name::BackendDown => Urgency::Clients,
        Name::PortClosed | Name::NoDefaultRoute | Name::DiskFailing | Name::AddressListDiffers => {
            Urgency::Failover
        }
        Name::CannotFence if is_needed_off => Urgency::Failover,
        _ if problem.explains.iter().any(|name| name == Name::AddressListDiffers.as_str()) => {
            Urgency::Failover
        }
        _ => return None,
    };
    Some(Concern { subject: format!("{} {host}", problem.name), host, urgency })
}
