//! What alerts and the events about a verdict say.

use std::time::Duration;

use vipd_data::event::drain::DrainPhase;
use vipd_data::message::duration::format_duration;
use vipd_data::status::moves::Move;
use vipd_data::status::{AddressAnswer, Cause, Name, Note, Severity};
use vipd_formats::types::Instant;

use crate::verdict::{HostState, Problem, State};

use super::alert::{Alert, Kind, News};
use super::concerns::Concern;
use super::lasting::Change;
use super::poll::Poll;
use super::sight::Sight;
use super::times::LONG_OUTAGE;

/// How many problems and how many further groups a message names.
const MAX_PROBLEMS: usize = 3;
const MAX_GROUPS: usize = 10;
/// A message that is later than this says so.
const LATE: Duration = Duration::from_secs(20);

fn severity(state: State) -> Severity {
    match state {
        State::Ok => Severity::Info,
        State::Warning => Severity::Warn,
        State::NotServed => Severity::Error,
    }
}

fn note(at: Instant, kind: Name, severity: Severity, group: &str, text: String) -> Note {
    Note { at, severity, group: Some(group.to_owned()), kind, text, about: None, moved: None }
}

/// The verdict as `vipctl status` shows it.
fn headline(poll: &Poll<'_>, label: &str) -> String {
    match poll.group.outlook.as_str() {
        "" => format!("{label}: {}", poll.group.verdict),
        outlook => format!("{label}: {}. {outlook}", poll.group.verdict),
    }
}

pub(super) fn event(poll: &Poll<'_>, change: Change) -> Note {
    let state = poll.group.state;
    let mut text = headline(poll, state.word());
    text.extend(change.outage.map(|time| format!(". It was DOWN for about {}", seconds(time))));
    text.extend(poll.problems().next().map(|problem| format!(". Cause: {}", problem.text)));
    note(poll.now, Name::Verdict, severity(state), &poll.group.name, text)
}

/// The monitor looks once a second, so it knows no fractions.
fn seconds(time: Duration) -> String {
    match (time + Duration::from_millis(500)).as_secs() {
        few @ ..10 => format!("{few}s"),
        more => format_duration(Duration::from_secs(more)),
    }
}

/// `covered` has the concerns that this alert is the first to tell.
pub(super) fn alert(
    poll: &Poll<'_>,
    news: &News<'_>,
    since: Instant,
    covered: &[Concern],
) -> Alert {
    let (node, is_blind) = (&poll.status.node, poll.sight() == Sight::Blind);
    let state = if is_blind { State::Warning } else { poll.group.state };
    // The first sentence becomes the subject of a mail.
    let (label, least) = match news {
        News::Failover(_) | News::NewPrimary(_) => ("FAILOVER".to_owned(), Severity::Warn),
        News::Flapping { .. } => (format!("FLAPPING, now {}", state.word()), Severity::Warn),
        News::Warning(all) => {
            (format!("WARNING, look at {}", suspect(poll, &all[0])), Severity::Warn)
        }
        News::Repaired(_) => ("PARTLY REPAIRED".to_owned(), Severity::Warn),
        News::Served { .. } | News::Restarted { .. } => {
            (format!("SERVED AGAIN, now {}", state.word()), Severity::Info)
        }
        News::Down | News::CutOff | News::Resolved { .. } | News::Settled => {
            (state.word().to_owned(), Severity::Info)
        }
    };

    let problems = problems(poll, news, covered);
    let mut paragraphs = Vec::from_iter(what_happened(poll, news));
    paragraphs.extend(problems.iter().map(|problem| format!("{node} reports: {}.", problem.text)));
    if state == State::Warning && problems.is_empty() {
        paragraphs.extend(unready_hosts(poll));
    }
    if matches!(news.kind(), Kind::Served | Kind::Repaired) && poll.problems().next().is_none() {
        for (host, what) in poll.distant_warnings().take(MAX_PROBLEMS) {
            paragraphs.push(format!("{host} still reports: {}.", what.trim_end_matches('.')));
        }
    }
    if severity(state).max(least) > Severity::Info {
        paragraphs.push(format!("For more, run `vipctl status` and `vipctl events` on {node}."));
    }

    Alert {
        group: poll.group.name.clone(),
        kind: news.kind(),
        severity: severity(state).max(least),
        headline: if is_blind { blind_headline(poll, &label) } else { headline(poll, &label) },
        details: paragraphs.join("\n\n"),
        raised_at: poll.now,
        since,
        was_cut_off: poll.summary.is_cut_off(),
        subjects: subjects(news),
        covers: covered.iter().map(Concern::key).collect(),
    }
}

/// See [`Alert::subjects`].
fn subjects(news: &News<'_>) -> Vec<String> {
    if let News::Repaired(ended) = news {
        return ended.iter().map(|concern| format!("end of {}", concern.subject)).collect();
    }

    let News::Warning(all) = news else { return Vec::new() };
    let own = all.iter().filter(|concern| concern.urgency.needs_own_alert());
    own.map(|concern| concern.subject.clone()).collect()
}

/// The problems that an alert quotes: the first few, and all that it is the first to tell.
fn problems<'a>(poll: &Poll<'a>, news: &News<'_>, covered: &[Concern]) -> Vec<&'a Problem> {
    let is_among = |concerns: &[Concern], problem: &Problem| {
        concerns.iter().any(|concern| concern.is_about(poll, problem))
    };
    let due = if let News::Warning(all) = news { all.as_slice() } else { &[] };
    let is_reminder = |problem: &Problem| {
        due.iter()
            .any(|concern| concern.urgency.needs_own_alert() && concern.is_about(poll, problem))
    };

    let mut problems: Vec<_> = poll.summary.problems.iter().collect();
    problems.retain(|problem| problem.troubles(&poll.group.name) || is_reminder(problem));
    if let Some(first) = due.first() {
        problems
            .sort_by_key(|problem| (!is_among(due, problem), poll.host_of(problem) != first.host));
    } else if poll.sight() == Sight::Blind {
        // These say what clients get, which this host cannot know.
        problems.retain(|problem| problem.name != Name::NobodyServes.as_str());
    }

    let further = problems.split_off(MAX_PROBLEMS.min(problems.len()));
    problems.extend(further.into_iter().filter(|problem| is_among(covered, problem)));
    problems
}

/// Where the cause of a concern probably is.
fn suspect<'a>(poll: &Poll<'_>, concern: &'a Concern) -> &'a str {
    // A backup has no clients, so its proxy lets a check wait only for what is behind it.
    let waiting = poll.problems().filter(|problem| problem.name == Name::ClientsWaiting.as_str());
    if concern.name == Name::ClientsWaiting.as_str() && waiting.count() > 1 {
        return "the servers behind the proxy";
    }
    &concern.host
}

/// The end of some concerns.
fn repaired(poll: &Poll<'_>, ended: &[Concern]) -> String {
    let mut sentences = Vec::new();
    for concern in ended {
        let mut hosts = poll.summary.hosts.iter();
        let state = hosts.find(|host| host.name == concern.host).map(|host| host.state);
        let sentence = match state {
            _ if !concern.is_of_whole_host() => {
                format!("{} no longer reports: {}.", poll.status.node, concern.what)
            }
            None => format!("{} has left the cluster.", concern.host),
            Some(state) if state.seems_well() => format!("{} is back, and ready.", concern.host),
            Some(HostState::Standby | HostState::Banned | HostState::Maintenance) => {
                format!("{} answers, and an operator keeps it from serving.", concern.host)
            }
            Some(_) => format!("{} is back, but not ready to take over.", concern.host),
        };
        if !sentences.contains(&sentence) {
            sentences.push(sentence);
        }
    }
    sentences.join(" ")
}

fn failover(poll: &Poll<'_>, moved: &Move) -> String {
    // Only a holder that has merely lost points leaves in this way.
    let drain = poll.details.drain.as_ref().filter(|_| moved.cause == Cause::Health);
    let effect = match drain.filter(|drain| Some(&drain.node) == moved.from.as_ref()) {
        Some(drain) if !drain.is_over() || drain.phase == DrainPhase::Finished => {
            format!("The move is graceful: {} finishes its open connections", drain.node)
        }
        _ => "Clients had to reconnect".to_owned(),
    };
    format!("The address is {}. {effect}.", moved.words())
}

fn blind_headline(poll: &Poll<'_>, label: &str) -> String {
    let unheard: Vec<_> = poll.unheard_nodes().map(|node| node.name.as_str()).collect();
    let fault = if poll.has_condition(&Name::NoCarrier) {
        "has no carrier".to_owned()
    } else if poll.details.evidence.is_isolated || unheard.is_empty() {
        "reaches no other machine".to_owned()
    } else {
        format!("does not hear {}", unheard.join(" and "))
    };
    let (node, group) = (&poll.status.node, poll.group.title());
    format!("{label}: {node} {fault}, and does not know whether {group} is served")
}

/// What a host that cannot know can still say about the clients.
fn guess(poll: &Poll<'_>) -> String {
    let node = &poll.status.node;
    if poll.details.evidence.address == AddressAnswer::Answers {
        "The address still answers, so another host probably serves it.".to_owned()
    } else if poll.group.holder.is_some() {
        format!(
            "{node} has the address. If only the other host has failed, {node} serves the clients. If \
             {node} has lost its network, the other host does."
        )
    } else {
        format!(
            "If only {node} has lost its network, another host serves the clients. If the other hosts \
             have failed, clients get no answer."
        )
    }
}

/// The alert of the last node that stops.
pub(super) fn last(poll: &Poll<'_>) -> Alert {
    let (node, group) = (&poll.status.node, poll.group.title());
    Alert {
        group: poll.group.name.clone(),
        kind: Kind::Down,
        severity: Severity::Error,
        headline: format!(
            "DOWN: {group} is NOT SERVED: {node} is stopping, and no other host can serve"
        ),
        details:
            "Clients get no answer. If the hosts only reboot, the first one that serves again will \
                  say so. Otherwise, start them and vipd."
                .to_owned(),
        raised_at: poll.now,
        since: poll.now,
        was_cut_off: false,
        subjects: Vec::new(),
        covers: Vec::new(),
    }
}

/// The reason for a warning that no problem explains.
fn unready_hosts<'a>(poll: &Poll<'a>) -> impl Iterator<Item = String> + use<'a> {
    let unready = poll.summary.hosts.iter().filter(|host| !host.state.seems_well());
    unready.map(|host| format!("{} is not ready to take over at the moment.", host.name))
}

/// What clients notice, unless the verdict or the first problem says that.
fn what_happened(poll: &Poll<'_>, news: &News<'_>) -> Option<String> {
    Some(match *news {
        News::Down if poll.group.holder.is_none() && poll.summary.is_cut_off() => {
            "Clients probably get no answer.".to_owned()
        }
        News::Down if poll.group.holder.is_none() => "Clients get no answer.".to_owned(),
        News::Down | News::Warning(_) => return None,
        News::CutOff => guess(poll),
        News::Restarted { .. } => {
            "Clients are served again, after a time in which no host served them.".to_owned()
        }
        News::Settled => "All is well again.".to_owned(),
        News::Failover(moved) => failover(poll, moved),
        News::NewPrimary(Move { to, from, .. }) => {
            let from = from.as_deref().unwrap_or("the old primary");
            format!(
                "The primary is now on {to} instead of {from}, and the address has followed it. Clients had \
                 to reconnect. Unless somebody has ordered a switchover, look at the database on {from}."
            )
        }
        News::Repaired(ref ended) => repaired(poll, ended),
        News::Served { outage } => {
            format!("Clients are served again. The address was DOWN for about {}.", seconds(outage))
        }
        News::Resolved { after, outage } => {
            let what = if poll.group.state == State::Ok {
                "All is well again"
            } else {
                "The reported trouble has ended"
            };
            // An outage may have begun before this host noticed the trouble.
            let mut text = format!("{what}, after {}.", seconds(after.max(outage)));
            if !outage.is_zero() {
                text.extend([" The address was DOWN for about ", &seconds(outage), "."]);
            }
            text
        }
        News::Flapping { alarms } => format!(
            "The same trouble keeps coming back. Alarms in the last ten minutes: {alarms}. Until that stops, \
             vipd reports it once in ten minutes, and an outage when it has lasted {}.",
            seconds(LONG_OUTAGE)
        ),
    })
}

/// One message for an alert, and for those of the same kind that other groups have raised with it.
pub(super) fn message(now: Instant, first: &Alert, others: &[Alert]) -> Note {
    let mut paragraphs = vec![format!("{}.", first.headline), first.details.clone()];
    paragraphs
        .extend(others.iter().take(MAX_GROUPS).map(|other| format!("Also {}.", other.headline)));
    if others.len() > MAX_GROUPS {
        paragraphs.push(format!("The same goes for {} more groups.", others.len() - MAX_GROUPS));
    }

    let delay = now.since(first.raised_at);
    if delay > LATE {
        paragraphs.push(format!(
            "This message is {} old: it could not be delivered earlier.",
            seconds(delay)
        ));
    }
    note(first.raised_at, Name::Alert, first.severity, &first.group, paragraphs.join("\n\n"))
}

pub(super) fn test(now: Instant, node: &str, group: &str) -> Note {
    let text = format!(
        "TEST: alerts about {group} reach you from {node}.\n\nSomebody has run `vipctl hook` there."
    );
    note(now, Name::Alert, Severity::Info, group, text)
}
