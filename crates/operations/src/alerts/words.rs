//! What alerts and the events about a verdict say.

use std::time::Duration;

use vipd_data::event::drain::DrainPhase;
use vipd_data::message::duration::format_duration;
use vipd_data::message::headline as first_sentence;
use vipd_data::status::moves::Move;
use vipd_data::status::{AddressAnswer, Cause, Name, Note, Severity};
use vipd_formats::types::Instant;

use crate::verdict::{Group, HostState, Problem, State};

use super::alert::{Alert, Kind, Message, News};
use super::concerns::Concern;
use super::crash::Crash;
use super::lasting::Change;
use super::layout::{LONGEST_CAUSE, LONGEST_SUBJECT, Paragraphs, shorten};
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

pub(super) fn event(poll: &Poll<'_>, change: Change) -> Note {
    let Group { state, verdict, outlook, name, .. } = poll.group;
    let mut text = format!("{}: {verdict}", state.word());
    if !outlook.is_empty() {
        text.extend([". ", outlook]);
    }
    text.extend(change.outage.map(|time| format!(". It was DOWN for about {}", seconds(time))));

    let cause = poll.problems().next().map(Problem::first_sentence);
    let cause = cause.filter(|cause| !text.contains(cause));
    text.extend(cause.map(|cause| format!(". Cause: {cause}")));
    note(poll.now, Name::Verdict, severity(*state), name, text)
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
    let (label, least) = label(poll, news, state);
    let problems = problems(poll, news, covered);

    let headline = if is_blind {
        blind_headline(poll, &label)
    } else {
        headline(poll, news, &label, &problems)
    };
    let mut paragraphs = Paragraphs::default();
    paragraphs.push(&headline);
    if let Some(text) = what_happened(poll, news) {
        paragraphs.push(&text);
    }
    quote(poll, &problems, &headline, &mut paragraphs);

    let mut further = Vec::new();
    if state == State::Warning && problems.is_empty() {
        further.extend(unready_hosts(poll, &headline));
    }
    if matches!(news.kind(), Kind::Served | Kind::Repaired) && poll.problems().next().is_none() {
        let distant = poll.distant_warnings().take(MAX_PROBLEMS);
        further.extend(distant.map(|(host, what)| format!("{host} still reports: {what}")));
    }
    for text in further {
        paragraphs.offer(&text);
    }
    if severity(state).max(least) > Severity::Info {
        paragraphs.push(&format!("For more, run `vipctl status` and `vipctl events` on {node}"));
    }

    let (headline, details) = paragraphs.split();
    Alert {
        group: poll.group.name.clone(),
        kind: news.kind(),
        severity: severity(state).max(least),
        headline,
        details,
        raised_at: poll.now,
        since,
        was_cut_off: poll.summary.is_cut_off(),
        subjects: subjects(news),
        covers: covered.iter().map(Concern::key).collect(),
    }
}

/// The first words of an alert, and the least severity that goes with them.
fn label(poll: &Poll<'_>, news: &News<'_>, state: State) -> (String, Severity) {
    match news {
        News::Failover(_) | News::NewPrimary(_) => ("FAILOVER".to_owned(), Severity::Warn),
        News::Flapping { .. } => (format!("FLAPPING, now {}", state.word()), Severity::Warn),
        News::Crash(crash) => (format!("WARNING, look at {}", crash.host), Severity::Warn),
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
    }
}

/// The first paragraph: the cause, and the verdict as `vipctl status` shows it. Its first sentence becomes
/// the subject of a mail.
fn headline(poll: &Poll<'_>, news: &News<'_>, label: &str, problems: &[&Problem]) -> String {
    let Group { verdict, outlook, .. } = poll.group;
    let (verdict, advice) = verdict.split_once(". ").unwrap_or((verdict, ""));

    let cause = cause(poll, news).filter(|cause| !says(poll, verdict, cause));
    let subject = match cause.map(|cause| shorten(first_sentence(&cause), LONGEST_CAUSE)) {
        None => format!("{label}: {verdict}"),
        Some(cause) if matches!(news, News::Down) => format!("{label}: {verdict}; {cause}"),
        Some(cause) => format!("{label}: {cause}; {verdict}"),
    };
    let subject = shorten(&subject, LONGEST_SUBJECT);

    let is_said = |reason: &str| {
        says(poll, &subject, reason) || problems.iter().any(|problem| problem.text.contains(reason))
    };
    let without_reason = outlook.split_once(", because ").filter(|(_, reason)| is_said(reason));
    let outlook = without_reason.map_or(outlook.as_str(), |(start, _)| start);

    let sentences = [&subject, advice, outlook].into_iter().filter(|text| !text.is_empty());
    sentences.collect::<Vec<_>>().join(". ")
}

/// What an alert is sent for, unless that is the verdict itself.
fn cause(poll: &Poll<'_>, news: &News<'_>) -> Option<String> {
    let of_problem = |problem: &Problem| first_sentence(&with_name(poll, problem)).to_owned();
    Some(match news {
        News::Down if poll.group.holder.is_none() => {
            let is_cause = |problem: &&Problem| problem.name != Name::NobodyServes.as_str();
            of_problem(poll.problems().find(is_cause).or_else(|| poll.problems().next())?)
        }
        News::Failover(moved) => moved.why(),
        News::NewPrimary(Move { to, from, .. }) => {
            format!("the primary is now on {to} instead of {}", old_primary(from.as_deref()))
        }
        News::Crash(Crash { host, how, .. }) => {
            let proxy = poll.details.proxy.as_ref().map_or("the proxy", |proxy| &proxy.what);
            format!("{proxy} has failed on {host} ({how})")
        }
        News::Warning(all) => {
            let keeps_failing = |problem: &&Problem| {
                poll.host_of(problem) == all[0].host && problem.includes(&Name::KeepsFailing)
            };
            let problem = poll.problems().find(|problem| all[0].is_about(poll, problem));
            let problem = problem.or_else(|| poll.problems().find(keeps_failing));
            problem.map_or_else(|| all[0].what.clone(), of_problem)
        }
        News::Repaired(ended) | News::Resolved { ended, .. } => {
            repaired(poll, ended).into_iter().next()?
        }
        News::Flapping { cause, .. } if !cause.is_empty() => format!("again and again, {cause}"),
        News::Down
        | News::CutOff
        | News::Flapping { .. }
        | News::Restarted { .. }
        | News::Served { .. }
        | News::Settled => return None,
    })
}

/// The cause of an alarm that has come too often. A summary names it also when the verdict has changed.
pub(super) fn repeated_cause(poll: &Poll<'_>, news: &News<'_>) -> String {
    let cause = match (news, &poll.group.failing_check) {
        (News::CutOff, _) => format!("{} is cut off", poll.status.node),
        (News::Down, Some(check)) => format!("check {check} fails"),
        _ => cause(poll, news).unwrap_or_else(|| "clients are not served".to_owned()),
    };
    shorten(&cause, LONGEST_CAUSE)
}

/// The text of a problem, for a reader who does not know which host has sent it.
fn with_name(poll: &Poll<'_>, problem: &Problem) -> String {
    if problem.host.is_some() {
        return problem.text.clone();
    }
    let node = &poll.status.node;
    problem.text.replace("this host", node).replace("This host", node)
}

/// Whether a text has these words, with or without the name of this host.
fn says(poll: &Poll<'_>, text: &str, words: &str) -> bool {
    let named = |text: &str| text.replace("this host", &poll.status.node);
    named(text).contains(&named(words))
}

/// Adds the problems without what the headline has said. Those that have no room are named, or else counted.
fn quote(poll: &Poll<'_>, problems: &[&Problem], headline: &str, paragraphs: &mut Paragraphs) {
    let reported = |text: &str| format!("{} reports: {text}", poll.status.node);

    // Advice without its subject must follow the headline, or it would seem to be for another problem.
    let (said, others): (Vec<&Problem>, Vec<&Problem>) =
        problems.iter().partition(|problem| says(poll, headline, problem.first_sentence()));
    for problem in said {
        if let Some((_, advice)) = with_name(poll, problem).split_once(". ") {
            paragraphs.offer(advice);
        }
    }

    let mut left_out = 0;
    for problem in others {
        let is_quoted = paragraphs.offer(&reported(&problem.text))
            || paragraphs.offer(&reported(&shorten(problem.first_sentence(), LONGEST_CAUSE)));
        left_out += usize::from(!is_quoted);
    }

    if left_out > 0 {
        paragraphs.push(&format!("Further problems: {left_out}"));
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
fn suspect(poll: &Poll<'_>, concern: &Concern) -> String {
    // A backup has no clients, so its proxy lets a check wait only for what is behind it.
    let waiting = poll.problems().filter(|problem| problem.name == Name::ClientsWaiting.as_str());
    if concern.name == Name::ClientsWaiting.as_str() && waiting.count() > 1 {
        return "the servers behind the proxy".to_owned();
    }
    if concern.name == Name::BackendDown.as_str() {
        return format!("the servers behind {}", concern.host);
    }
    concern.host.clone()
}

/// The end of some concerns, as sentences without their full stops. Hosts that were lost come first.
fn repaired(poll: &Poll<'_>, ended: &[Concern]) -> Vec<String> {
    let was_lost = |host: &str| ended.iter().any(|one| one.host == host && one.is_of_lost_host());
    let mut ended: Vec<_> = ended.iter().collect();
    ended.sort_by_key(|concern| !concern.is_of_lost_host());

    let mut sentences = Vec::new();
    for concern in ended {
        let Concern { host, what, .. } = concern;
        let state = poll.summary.hosts.iter().find(|one| one.name == *host).map(|one| one.state);
        let sentence = match state {
            _ if !concern.is_of_whole_host() => {
                format!("{} no longer reports: {what}", poll.status.node)
            }
            None => format!("{host} has left the cluster"),
            Some(HostState::Standby | HostState::Banned | HostState::Maintenance) => {
                format!("{host} answers, and an operator keeps it from serving")
            }
            Some(state) => match (was_lost(host), state.seems_well()) {
                (true, true) => format!("{host} is back, and ready"),
                (true, false) => format!("{host} is back, but not ready to take over"),
                (false, true) => format!("{host} is ready again"),
                (false, false) => format!("{host} answers, but is not ready to take over"),
            },
        };
        if !sentences.contains(&sentence) {
            sentences.push(sentence);
        }
    }
    sentences
}

/// Those of them that the headline does not have.
fn further_repairs(poll: &Poll<'_>, ended: &[Concern]) -> Vec<String> {
    repaired(poll, ended).into_iter().skip(1).collect()
}

fn old_primary(from: Option<&str>) -> &str {
    from.unwrap_or("the old primary")
}

fn failover(poll: &Poll<'_>, moved: &Move) -> String {
    // Only a holder that has merely lost points leaves in this way.
    let drain = poll.details.drain.as_ref().filter(|_| moved.cause == Cause::Health);
    let mut effect = match drain.filter(|drain| Some(&drain.node) == moved.from.as_ref()) {
        Some(drain) if !drain.is_over() || drain.phase == DrainPhase::Finished => {
            format!("The move is graceful: {} finishes its open connections", drain.node)
        }
        _ => "Clients had to reconnect".to_owned(),
    };
    effect.extend(moved.gap_words().map(|gap| format!("; {gap}")));
    effect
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

/// The reason for a warning that neither a problem nor the headline explains.
fn unready_hosts(poll: &Poll<'_>, headline: &str) -> Vec<String> {
    let unready = poll.summary.hosts.iter().filter(|host| !host.state.seems_well());
    let unnamed = unready.filter(|host| !headline.contains(&format!(" {} ", host.name)));
    unnamed.map(|host| format!("{} is not ready to take over at the moment", host.name)).collect()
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
        News::Restarted { .. } => "For some time, no host had served the clients.".to_owned(),
        News::Settled => "All is well again.".to_owned(),
        News::Failover(moved) => failover(poll, moved),
        News::NewPrimary(Move { from, .. }) => format!(
            "The address has followed the primary, and clients had to reconnect. Unless somebody has \
             ordered a switchover, look at the database on {}.",
            old_primary(from.as_deref())
        ),
        News::Crash(Crash { host, .. }) => format!(
            "Its clients had to reconnect. vipd has restarted it, and moves the address if it keeps \
             failing. Read its log on {host} to see the reason."
        ),
        News::Repaired(ref ended) => {
            return Some(further_repairs(poll, ended).join(". ")).filter(|text| !text.is_empty());
        }
        News::Served { outage } => format!("The address was DOWN for about {}.", seconds(outage)),
        News::Resolved { after, outage, ref ended } => {
            let what = if poll.group.state == State::Ok {
                "All is well again"
            } else {
                "The reported trouble has ended"
            };
            // An outage may have begun before this host noticed the trouble.
            let mut text = format!("{what}, after {}.", seconds(after.max(outage)));
            let lost: Vec<_> = ended.iter().filter(|one| one.is_of_lost_host()).cloned().collect();
            text.extend(further_repairs(poll, &lost).iter().map(|back| format!(" {back}.")));
            if !outage.is_zero() {
                text.extend([" The address was DOWN for about ", &seconds(outage), "."]);
            }
            text
        }
        News::Flapping { alarms, .. } => format!(
            "Such alarms in the last ten minutes: {alarms}. Until they stop, vipd sums them up once in ten \
             minutes. It still reports any other trouble, and an outage when it has lasted {}.",
            seconds(LONG_OUTAGE)
        ),
    })
}

/// One message for an alert, and for those of the same kind that other groups have raised with it.
pub(super) fn message(now: Instant, first: &Alert, others: &[Alert]) -> Message {
    let mut paragraphs = Paragraphs::join(&first.headline, &first.details);

    let also = others
        .iter()
        .take(MAX_GROUPS)
        .map(|other| format!("Also {}", first_sentence(&other.headline)));
    let named = also.take_while(|text| paragraphs.offer(text)).count();
    if others.len() > named {
        paragraphs.push(&format!("Further groups with such an alert: {}", others.len() - named));
    }

    let delay = now.since(first.raised_at);
    if delay > LATE {
        let waited = seconds(delay);
        paragraphs
            .push(&format!("This message is {waited} old: it could not be delivered earlier"));
    }

    Message {
        note: note(first.raised_at, Name::Alert, first.severity, &first.group, paragraphs.text()),
        kind: first.kind_for_programs(),
        groups: [first].into_iter().chain(others).map(|alert| alert.group.clone()).collect(),
    }
}

/// It belongs to no incident.
pub(super) fn test(now: Instant, node: &str, group: &str) -> Message {
    let text = format!(
        "TEST: alerts about {group} reach you from {node}.\n\nSomebody has run `vipctl hook` there."
    );
    Message {
        note: note(now, Name::Alert, Severity::Info, group, text),
        kind: "test",
        groups: Vec::new(),
    }
}
