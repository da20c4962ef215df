//! The verdict on a group, in words.

use vipd_data::message::headline;
use vipd_data::message::row::Clients;
use vipd_data::status::{Name, Ready, Reported, Standing};

use super::{Group, Host, HostState, Level, Problem, State, Summary, refuses_clients};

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
    if group.database_refuses {
        return format!("{name} is on {holder}, but CLIENTS ARE REFUSED by its database");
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

/// The verdict on a holder whose proxy runs, and passes the checks that have ever passed.
fn for_new_clients(name: &str, holder: &str, group: &Group, summary: &Summary) -> String {
    let standing = group.standing.as_ref().and_then(Reported::known);
    let accepts_nobody = of_holder(holder, group, summary).any(|problem| {
        problem.name == Name::ClientsWaiting.as_str() && problem.severity == Level::Error
    });
    if standing == Some(Standing::Stalled) || accepts_nobody {
        return format!(
            "{name} is on {holder}, but NEW CLIENTS ARE NOT SERVED: its proxy lets them all wait"
        );
    }

    if group.state == State::NotServed {
        let backups = group.unanswered.join(" and ");
        return if backups.is_empty() {
            format!("{name} is NOT SERVED: {holder} holds it, but an address is missing there")
        } else {
            format!("{name} is NOT SERVED: {holder} holds it, but does not answer {backups}")
        };
    }

    // Only the holder knows what its own warning means for clients.
    let holder_warns = of_holder(holder, group, summary).any(|p| p.includes(&Name::PeerWarns));
    match trouble_for_clients(holder, group, summary) {
        Some(trouble) if standing == Some(Standing::Full) && group.unanswered.is_empty() => {
            format!("{name} is served by {holder}, but {trouble}")
        }
        Some(trouble) => format!("{name} is on {holder}, but {trouble}"),
        None if holder_warns => {
            format!("{name} is served by {holder}, but that host has a warning")
        }
        None => format!("{name} is served by {holder}"),
    }
}

/// The warnings and errors about the holder of a group.
fn of_holder<'a>(
    holder: &'a str,
    group: &'a Group,
    summary: &'a Summary,
) -> impl Iterator<Item = &'a Problem> {
    summary.problems.iter().filter(move |problem| {
        problem.troubles(&group.name) && problem.host.as_ref().unwrap_or(&summary.node) == holder
    })
}

/// What some clients of a holder meet or may meet, and why, if that moves nothing.
fn trouble_for_clients(holder: &str, group: &Group, summary: &Summary) -> Option<String> {
    let standing = group.standing.as_ref().and_then(Reported::known);
    if !group.unanswered.is_empty() {
        let backups = group.unanswered.join(" and ");
        return Some(format!("CLIENTS MAY GET NO ANSWER: it does not answer {backups}"));
    }
    if standing == Some(Standing::Full) {
        return Some("SOME NEW CLIENTS ARE NOT SERVED: its proxy is full".to_owned());
    }
    if standing == Some(Standing::Slow) {
        return Some("NEW CLIENTS WAIT: its proxy does not answer them in time".to_owned());
    }
    if !group.shut_out.is_empty() {
        let backups = group.shut_out.join(" and ");
        return Some(format!("CLIENTS MAY GET NO ANSWER: its port no longer answers {backups}"));
    }

    let mut problems = summary.problems.iter().filter(|problem| problem.troubles(&group.name));
    if standing == Some(Standing::PortGone)
        && let Some(problem) = problems.find(|problem| problem.name == Name::PortGone.as_str())
    {
        return Some(format!("SOME CLIENTS ARE REFUSED: {}", problem.first_sentence()));
    }

    let leaves_some_unserved = |problem: &&Problem| {
        problem.names().any(|name| name.meaning().clients == Clients::SomeUnserved)
    };
    if let Some(problem) = of_holder(holder, group, summary).find(leaves_some_unserved) {
        // vipd does not know which backends the clients use, so these may be all of them.
        let effect = if problem.includes(&Name::BackendDown) {
            "CLIENTS MAY GET ERRORS"
        } else {
            "SOME CLIENTS MAY NOT BE SERVED"
        };
        return Some(format!("{effect}: {}", problem.first_sentence()));
    }

    let check = group.new_failing_check.as_ref()?;
    Some(format!("the new check {check} has not passed on any host, and may be wrong"))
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
    let has_trouble = trouble_for_clients(group.holder.as_ref()?, group, summary).is_some();

    Some(match group.may_fail {
        _ if group.maintenance => "Maintenance: NO OTHER HOST TAKES OVER if it fails".to_owned(),
        _ if let Some(obstacle) = group.obstacle_words(summary) => format!("NOT SAFE: {obstacle}"),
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
        Some(0) => not_safe(group, summary),
        Some(_) if has_host(HostState::Unknown) => {
            "vipd does not know whether every backup can take over".to_owned()
        }
        Some(_) if has_trouble => return None,
        Some(_) if let Some(untested) = group.untested_words() => untested,
        Some(1) => "Safe if 1 more host fails".to_owned(),
        Some(n) => format!("Safe if {n} more hosts fail"),
    })
}

/// Why a group would not survive the loss of a host.
fn not_safe(group: &Group, summary: &Summary) -> String {
    let reasons: Vec<_> =
        summary.hosts.iter().filter_map(|host| why_no_help(group, host)).collect();
    let because = match reasons.as_slice() {
        [] if group.backups.is_empty() => "the file has no other node".to_owned(),
        [] => "every vote is needed for a majority".to_owned(),
        [first, second] => format!("{first}, and {second}"),
        [first] => first.clone(),
        [first, ..] => format!("{first}, and {} more hosts are not ready", reasons.len() - 1),
    };

    if summary.hosts.iter().any(|host| host.state.is_gone()) {
        format!("NOT SAFE IF ANOTHER HOST FAILS, because {because}")
    } else if group.backup_that_is(Ready::Yes).is_some() {
        format!("NOT SAFE IF A HOST FAILS, because {because}")
    } else {
        format!("NOT SAFE: no backup is ready, because {because}")
    }
}

/// Why a host would neither take a group over nor vote for another one.
fn why_no_help(group: &Group, host: &Host) -> Option<String> {
    let backup = group.backups.iter().find(|backup| backup.host == host.name);
    let unready =
        backup.map(|backup| &backup.readiness).filter(|answer| answer.ready != Ready::Yes);

    let state = match host.state {
        HostState::Silent => "does not answer",
        HostState::Refused => "has another key or file",
        HostState::Stopped => "is stopped",
        HostState::Off => "is off",
        HostState::Booting => "is booting",
        HostState::Standby => "is in standby",
        HostState::Banned => "is banned",
        HostState::Unfit => "is unhealthy",
        _ if let Some(readiness) = unready => {
            return Some(headline(&readiness.why).to_owned());
        }
        HostState::NotReady => "does not vote",
        HostState::Serves
        | HostState::Ready
        | HostState::Recovering
        | HostState::Maintenance
        | HostState::Votes
        | HostState::Unknown => return None,
    };
    Some(format!("{} {state}", host.name))
}
