//! The verdict on a group, in words.

use crate::monitoring::message::row::{Clients, Takeover};
use crate::monitoring::status::{Name, Ready, Reported, Standing};

use super::{Group, HostState, Problem, State, Summary, refuses_clients};

const CHANGING: &str = "The cluster is changing: wait before you stop a host";

/// Who serves a group, or what keeps its clients from being served.
pub(super) fn verdict(group: &Group, summary: &Summary) -> String {
    let name = group.title();
    let Some(holder) = &group.holder else {
        return without_holder(&name, group, summary);
    };

    if let Some(second) = &group.second_holder {
        return format!(
            "{name} is SERVED BY TWO HOSTS: {holder} and {second}. Clients reach either of them"
        );
    }
    if let Some(proxy) = group.proxy.as_ref().filter(|proxy| refuses_clients(proxy)) {
        let verb = if proxy.as_str() == "failed" { "has" } else { "is" };
        return format!(
            "{name} is NOT SERVED: {holder} has the address, but its proxy {verb} {proxy}, so clients \
             are refused"
        );
    }
    if group.attached == Some(false) {
        return format!(
            "{name} is NOT ATTACHED: {holder} holds it, but the cloud has not followed"
        );
    }
    if group.lacks_servers {
        return format!(
            "{name} is on {holder}, but CLIENTS GET ERRORS: no server behind HAProxy is up"
        );
    }
    if let Some(check) = &group.failing_check {
        let pauses_moves = |problem: &Problem| {
            problem.name == Name::MovesPaused.as_str() && problem.troubles(&group.name)
        };
        let why = if group.maintenance {
            "nothing moves under maintenance"
        } else if summary.problems.iter().any(pauses_moves) {
            "a move has not helped"
        } else {
            "no other host is better"
        };
        return format!(
            "{name} is on {holder}, but CLIENTS PROBABLY GET ERRORS: check {check} fails there, \
             and {why}"
        );
    }

    for_new_clients(&name, holder, group, summary)
}

/// The verdict on a holder whose proxy runs and passes its checks.
fn for_new_clients(name: &str, holder: &str, group: &Group, summary: &Summary) -> String {
    let standing = group.standing.as_ref().and_then(Reported::known);
    if standing == Some(Standing::Stalled) {
        return format!(
            "{name} is on {holder}, but NEW CLIENTS ARE NOT SERVED: its proxy lets them all wait"
        );
    }

    let backups = group.unanswered.join(" and ");
    match (group.state, backups.is_empty()) {
        (State::NotServed, true) => {
            format!("{name} is NOT SERVED: {holder} holds it, but an address is missing there")
        }
        (State::NotServed, false) => {
            format!("{name} is NOT SERVED: {holder} holds it, but does not answer {backups}")
        }
        (State::Ok | State::Warning, false) => {
            format!(
                "{name} is on {holder}, but CLIENTS MAY GET NO ANSWER: it does not answer {backups}"
            )
        }
        (State::Ok | State::Warning, true) if standing == Some(Standing::Full) => {
            format!(
                "{name} is served by {holder}, but SOME NEW CLIENTS ARE NOT SERVED: its proxy is full"
            )
        }
        (State::Ok | State::Warning, true) => match partial_outage(holder, group, summary) {
            Some(outage) => format!("{name} is on {holder}, but {outage}"),
            None => format!("{name} is served by {holder}"),
        },
    }
}

/// What some clients of a holder meet, and why, if that moves nothing.
fn partial_outage(holder: &str, group: &Group, summary: &Summary) -> Option<String> {
    let standing = group.standing.as_ref().and_then(Reported::known);
    if standing == Some(Standing::Slow) {
        return Some("NEW CLIENTS WAIT: its proxy does not answer them in time".to_owned());
    }

    for problem in summary.problems.iter().filter(|problem| problem.troubles(&group.name)) {
        let name = Name::from(problem.name.as_str());
        let is_about_holder = problem.host.as_deref() == Some(holder);
        let effect = if name == Name::PortGone && standing == Some(Standing::PortGone) {
            "SOME CLIENTS ARE REFUSED"
        } else if is_about_holder && name.meaning().clients == Clients::SomeUnserved {
            "SOME CLIENTS MAY NOT BE SERVED"
        } else {
            continue;
        };

        let first_sentence = problem.text.split(". ").next().unwrap_or_default();
        return Some(format!("{effect}: {first_sentence}"));
    }
    None
}

fn without_holder(name: &str, group: &Group, summary: &Summary) -> String {
    let node = &summary.node;
    let verdict = if summary.is_cut_off() {
        let unheard = summary.unheard().collect::<Vec<_>>().join(" and ");
        format!("{name} is NOT SERVED, unless {node} is only cut off from {unheard}")
    } else {
        format!("{name} is NOT SERVED, as far as {node} knows")
    };

    match summary.hosts.iter().find(|host| host.state == HostState::Standby) {
        Some(host) => {
            format!(
                "{verdict}. {0} is in standby: to let it serve, run `vipctl resume {0}`",
                host.name
            )
        }
        None if group.follows_database && !summary.is_cut_off() => {
            format!(
                "{verdict}. It follows the database: check that a host has the role that its check asks for"
            )
        }
        None => verdict,
    }
}

/// What a further failure would mean for a group that is served.
pub(super) fn outlook(group: &Group, summary: &Summary) -> String {
    if group.state == State::NotServed || !group.unanswered.is_empty() {
        return String::new();
    }

    let mut sentences = Vec::new();
    if group.unwatched {
        sentences.push("Nothing is watched".to_owned());
    } else if group.follows_database {
        sentences.push("Failover follows the database".to_owned());
    }
    sentences.extend(safety(group, summary));
    sentences.join(". ")
}

fn safety(group: &Group, summary: &Summary) -> Option<String> {
    let has_host = |state| summary.hosts.iter().any(|host| host.state == state);
    let awaits_backup = group.backup_that_is(Ready::NotYetKnown).is_some();

    Some(match group.may_fail {
        _ if group.maintenance => "Maintenance: NO OTHER HOST TAKES OVER if it fails".to_owned(),
        _ if let Some(obstacle) = &group.obstacle => {
            let host = obstacle.about.as_ref().unwrap_or(&summary.node);
            if obstacle.name.meaning().takeover == Takeover::NoService {
                format!("NOT SAFE: {host} may not serve after a failover")
            } else {
                format!("NOT SAFE: {host} would not be back after a reboot")
            }
        }
        _ if let Some(host) = &group.decides_alone => {
            format!("NOT SAFE IF {host} FAILS, because no other host has a vote now")
        }
        None if !group.routers.is_empty() => format!(
            "Routers without vipd take part as well: {}. vipd does not know whether they can take \
             over",
            group.routers.join(", ")
        ),
        _ if awaits_backup => CHANGING.to_owned(),
        Some(0) if group.is_whole_pair(summary) => {
            "If it fails, the other host takes over once it is fenced or confirmed off".to_owned()
        }
        _ if group.changing && group.state == State::Ok => CHANGING.to_owned(),
        None => return None,
        Some(0) => "NOT SAFE IF ANOTHER HOST FAILS".to_owned(),
        Some(_) if has_host(HostState::Unknown) => {
            "vipd does not know whether every backup can take over".to_owned()
        }
        Some(1) => "Safe if 1 more host fails".to_owned(),
        Some(n) => format!("Safe if {n} more hosts fail"),
    })
}
