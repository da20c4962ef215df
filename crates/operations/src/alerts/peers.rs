//! Lets every host show the warnings of the others, so that none says OK beside one. Alerts about them are
//! left to the host that has them.

use std::collections::BTreeMap;
use std::time::Duration;

use vipd_data::event::notice::Notice;
use vipd_data::message::Monitoring;
use vipd_data::message::row::About;
use vipd_data::status::{Condition, GroupStatus, Name, Severity, Status};
use vipd_formats::types::Instant;
use vipd_formats::wire::peer::fact::Fact;

use crate::verdict::{Problem, State, Summary};

use super::times::INTERVAL;

/// How many warnings about a group a host tells the others. The most severe come first.
const PLACES: usize = 4;
/// A shorter warning may be only the moment in which the hosts learn of a change one after the other.
const LASTING: Duration = Duration::from_secs(3);
/// A vipd that was restarted has heard all others, and they it, within this time.
const RESTART_TIME: Duration = Duration::from_secs(6);
/// The end of a warning is repeated until its notice has expired on the other hosts.
const RETRACTION: Duration = Duration::from_secs(6);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PeerWarnings {
    /// The places that this host has filled, by their group. Those that are empty again have that time.
    sent: BTreeMap<(String, usize), Option<Instant>>,
    /// Since when each group that is OK has been so, but for the warnings of the others.
    ok_since: BTreeMap<String, Instant>,
    /// Since when another host holds back the all-clear for each group. Its notice has no time.
    held_since: BTreeMap<String, Instant>,
}

impl PeerWarnings {
    /// Takes a summary without the warnings of the others. Returns the notices with those of this host.
    pub(super) fn update(&mut self, status: &Status, summary: &Summary) -> Vec<Notice> {
        let ok = summary.groups.iter().filter(|group| group.state == State::Ok);
        follow(&mut self.ok_since, status.now, ok.map(|group| &group.name));
        let held = status.groups.iter().filter(|group| unexplained(status, group).next().is_some());
        follow(&mut self.held_since, status.now, held.map(|group| &group.name));

        let problems = if Summary::is_starting(status) { &[] } else { summary.problems.as_slice() };
        let mut notices = Vec::new();
        let mut before = std::mem::take(&mut self.sent);
        for group in &summary.groups {
            let mut own = problems.iter().filter(|p| is_to_tell(status, summary, &group.name, p));
            for place in 0..PLACES {
                let key = (group.name.clone(), place);
                let fact = Fact::Warning { group: &group.name, place };
                let ended_at = before.remove(&key).map(|at| at.unwrap_or(status.now));

                if let Some(problem) = own.next() {
                    let since = status.now.before(age(summary, problem));
                    notices.push(Notice { detail: detail(problem), ..Notice::new(fact, since) });
                    self.sent.insert(key, None);
                } else if ended_at.is_some_and(|at| status.now < at + RETRACTION) {
                    notices.push(Notice::new(fact, Instant::BOOT));
                    self.sent.insert(key, ended_at);
                }
            }
        }
        notices
    }

    /// Adds the warnings of the others that this host does not show yet.
    pub(super) fn complete(&self, status: &mut Status) {
        let all: Vec<_> =
            status.groups.iter().map(|group| self.conditions(status, group)).collect();
        for (group, conditions) in status.groups.iter_mut().zip(all) {
            group.conditions.extend(conditions);
        }
    }

    fn conditions(&self, status: &Status, group: &GroupStatus) -> Vec<Condition> {
        let mut all = Vec::new();
        let places = (0..PLACES).map(|place| Fact::Warning { group: &group.name, place });
        for (node, notice) in places.flat_map(|fact| status.notices.about(fact)) {
            if let Some((name, what)) = notice.detail.split_once(' ')
                && !is_shown(status, group, node, &Name::from(name))
            {
                all.push(Condition::new(notice.since, Monitoring::PeerWarns { node, what }));
            }
        }

        // What a host finds in a single poll may be only the end of a pause.
        if let Some(&since) = self.held_since.get(&group.name)
            && status.now >= since + INTERVAL
            && all.is_empty()
            && self.is_calm(status, group)
        {
            all.extend(unexplained(status, group).map(|fact| Condition::new(since, fact)));
        }
        all
    }

    /// Whether this host has no warning, and has had none that the others could still be repeating.
    fn is_calm(&self, status: &Status, group: &GroupStatus) -> bool {
        let is_ok = self.ok_since.get(&group.name).is_some_and(|at| status.now >= *at + LASTING);
        is_ok && warnings(status, group).next().is_none()
    }
}

/// Keeps only these names, and gives the new ones this time.
fn follow<'a>(
    since: &mut BTreeMap<String, Instant>,
    now: Instant,
    names: impl Iterator<Item = &'a String>,
) {
    *since = names.map(|name| (name.clone(), since.get(name).copied().unwrap_or(now))).collect();
}

/// Why the others would not send an all-clear. That includes what they find about a third host, which is
/// usually found by all, and so matters only on a host that shows nothing else.
fn unexplained<'a>(
    status: &'a Status,
    group: &'a GroupStatus,
) -> impl Iterator<Item = Monitoring<'a>> {
    // Such a host also holds back the all-clear for a failed check that is no warning there.
    let is_kept_out = move |host: &String| {
        status.decisions.iter().any(|decision| {
            decision.node.as_ref() == Some(host)
                && decision.group.as_ref().is_none_or(|name| *name == group.name)
        })
    };
    let is_new = move |host: &String| {
        let restarted = status.peer(host).and_then(|peer| peer.restarted);
        restarted.is_some_and(|at| status.now < at + RESTART_TIME)
    };

    let notices = status.notices.about(Fact::Warns { group: &group.name });
    notices
        .filter(move |(node, notice)| {
            !notice.detail.is_empty() && !is_kept_out(node) && !is_new(node)
        })
        .map(|(node, notice)| Monitoring::PeerWarns { node, what: &notice.detail })
}

/// The warnings and errors of this host that concern a group.
fn warnings<'a>(status: &'a Status, group: &'a GroupStatus) -> impl Iterator<Item = &'a Condition> {
    let all = status.conditions.iter().chain(&group.conditions);
    all.filter(|own| own.severity >= Severity::Warn && own.concerns(&group.name))
}

/// Whether a problem is a lasting warning about this host, which no other notice carries.
fn is_to_tell(status: &Status, summary: &Summary, group: &str, problem: &Problem) -> bool {
    let is_own = problem.host.as_ref().is_none_or(|host| *host == summary.node);

    // A host that has just joined needs that long to agree with the others on who votes.
    let settling =
        if problem.includes(&Name::Unsettled) { status.vote_time() } else { Duration::ZERO };
    let has_lasted = age(summary, problem) >= LASTING + settling;

    problem.troubles(group) && is_own && has_lasted && !Name::from(&*problem.name).is_shared()
}

fn age(summary: &Summary, problem: &Problem) -> Duration {
    summary.time.duration_since(problem.since).unsigned_abs()
}

fn detail(problem: &Problem) -> String {
    let name = if problem.includes(&Name::Unfit) { Name::Unfit.as_str() } else { &problem.name };
    format!("{name} {}", problem.first_sentence())
}

/// Whether this host already shows what another one has under this name.
fn is_shown(status: &Status, group: &GroupStatus, host: &str, name: &Name) -> bool {
    // Each host has its own words for what lies between them.
    let is_mutual = matches!(
        name.meaning().about,
        About::Network | About::Contact | About::Votes | About::Difference
    );
    let is_same = |own: &Condition| {
        let is_about_host = own.about.as_deref() == Some(host);
        if *name == Name::Unfit {
            return is_about_host && own.name == Name::PeerUnfit;
        }
        own.name == *name && (is_about_host || is_mutual)
    };

    warnings(status, group).any(is_same)
}
