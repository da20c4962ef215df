//! Could this host take over now?
//!
//! A backup is ready once it has been seen to do what the holder does. [`Readiness::assess`] gives the
//! answer from what this run of vipd has seen, and each node tells the others its own. The status,
//! `vipctl wait`, the alerts, `preempt` and `vipctl move` all go by it.
//!
//! The answer only delays what is voluntary, and orders the backups. It never keeps a host from replacing
//! a holder that has failed or left. What cannot be compared is not held against a host.

use std::time::Duration;

use vipd_data::progress::Sign;
use vipd_data::status::Standing;
use vipd_data::status::answer::{Answer, Requirement, Unmet};
use vipd_formats::types::{Instant, VoterIx};

use crate::parts::offer::SERVERS_SPREAD;

use super::check::{CheckState, Health};
use super::fitness::{ClientLimits, PortEvidence};

/// For how long evidence is awaited that may never come, such as the result of a check that cannot run.
const EVIDENCE_TIME: Duration = Duration::from_secs(8);
/// For how long the messages of the holder may be missing, as in a restart of its vipd.
const CONTACT_TIME: Duration = Duration::from_secs(3);
/// For how long the proxy may be starting, and HAProxy may take to check each server once.
const START_TIME: Duration = Duration::from_mins(1);
/// For how long a replica may need to follow a new primary: Patroni looks every 10 s, and may restart it.
const STREAM_TIME: Duration = Duration::from_secs(30);

/// Whether the database of this host gets the writes of the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stream {
    /// It does, or is no replica.
    Flows,
    Stopped,
    /// It cannot, because no primary runs.
    WithoutSource,
    /// No Patroni shows it, but one still may.
    Unseen,
    /// The check cannot ask for that.
    Unasked,
}

/// How this host and the holder hear each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Contact {
    /// One of them does not hear the other, or this host has not known a holder yet.
    Missing,
    /// They have only just begun to, so their first reports may be on the way.
    New,
    Established,
}

/// What is known about this host, and how it compares with the holder.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Clone, Copy)]
pub(crate) struct Evidence<'a> {
    pub(crate) contact: Contact,
    pub(crate) standing: Standing,
    /// The group is among the [`Flaws`](vipd_data::event::Flaws) of this host.
    pub(crate) has_flaw: bool,
    /// The proxy should run on every host, and does not run on this one.
    pub(crate) lacks_proxy: bool,
    /// It has failed repeatedly, and has only just been started again.
    pub(crate) is_proxy_on_trial: bool,
    /// Its service has failed several times in quick succession, and has only just recovered.
    pub(crate) keeps_failing: bool,
    pub(crate) health: &'a Health,
    pub(crate) limits: &'a ClientLimits,
    /// What follows from comparing its offer with the holder's.
    pub(crate) by_offer: &'a Answer,
    pub(crate) stream: Stream,
}

/// Since when something has been so without a break.
#[derive(Clone, Copy, Debug, Default)]
struct Lasting(Option<Instant>);

impl Lasting {
    /// Returns for how long it has been so; `None` if it is not.
    fn update(&mut self, now: Instant, is_so: bool) -> Option<Duration> {
        self.0 = is_so.then(|| self.0.unwrap_or(now));
        self.0.map(|since| now.since(since))
    }
}

/// The readiness of this host for one group.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Debug)]
pub(crate) struct Readiness {
    answer: Answer,
    since: Instant,
    /// The last other node that was seen to hold the group.
    pub(crate) holder: Option<VoterIx>,
    /// Whether that node still holds it, so that the answer compares the two.
    pub(crate) is_current: bool,
    /// Another backup has a better answer. That outlasts the holder, when it begins to matter.
    pub(crate) is_chosen_last: bool,
    /// The agent of the cloud warns of a takeover by this host, which only orders equal backups.
    pub(crate) would_harm: bool,
    /// Why the service of this host could not be tested.
    pub(crate) untested: Option<String>,
    /// Nobody knows whether its database follows the primary.
    pub(crate) is_stream_untested: bool,

    without_contact: Lasting,
    without_proxy: Lasting,
    without_servers: Lasting,
    awaits_ports: Lasting,
    without_stream: Lasting,
    awaits_stream: Lasting,
    /// When the proxy last came back, if this run of vipd has seen it away.
    proxy_started: Option<Instant>,
}

impl Readiness {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            answer: Answer::awaited(),
            since: now,
            holder: None,
            is_current: false,
            is_chosen_last: false,
            would_harm: false,
            untested: None,
            is_stream_untested: false,
            without_contact: Lasting::default(),
            without_proxy: Lasting::default(),
            without_servers: Lasting::default(),
            awaits_ports: Lasting::default(),
            without_stream: Lasting::default(),
            awaits_stream: Lasting::default(),
            proxy_started: None,
        }
    }

    pub(crate) fn answer(&self) -> &Answer {
        &self.answer
    }

    /// When the answer last changed.
    pub(crate) fn since(&self) -> Instant {
        self.since
    }

    /// Whether this host may ask a working holder for the group.
    pub(crate) fn allows_move(&self) -> bool {
        self.is_current && self.answer == Answer::Yes
    }

    /// Whether this host has been compared with the present holder.
    pub(crate) fn is_known(&self) -> bool {
        self.is_current && !matches!(self.answer, Answer::NotYetKnown(_))
    }

    /// Stores an answer, and returns whether it is a new one.
    pub(crate) fn set(&mut self, now: Instant, answer: Answer) -> bool {
        let is_new = self.answer != answer;
        if is_new {
            self.answer = answer;
            self.since = now;
        }
        is_new
    }

    /// The worst answer for any requirement, and of equals the first. Call this at least every few seconds.
    pub(crate) fn assess(&mut self, now: Instant, evidence: Evidence<'_>) -> Answer {
        Answer::worst([
            self.of_proxy(now, evidence.lacks_proxy),
            evidence.by_offer.clone(),
            self.of_ports(now, evidence.limits),
            of_health(evidence),
            self.of_servers(now, evidence.health),
            self.of_checks(now, evidence.health),
            self.of_contact(now, evidence.contact),
            self.of_stream(now, evidence.stream),
        ])
    }

    /// The answer between two holders. It stays as it was, but a replica has yet to follow the next one.
    pub(crate) fn carry_over(&mut self, now: Instant, stream: Stream) -> Answer {
        Answer::worst([self.answer.clone(), self.of_stream(now, stream)])
    }

    fn of_stream(&mut self, now: Instant, stream: Stream) -> Answer {
        let stopped_for = self.without_stream.update(now, stream == Stream::Stopped);
        let awaited_for = self.awaits_stream.update(now, stream == Stream::Unseen);
        self.is_stream_untested = matches!(stream, Stream::Unseen | Stream::Unasked);

        let may_be_seen = awaited_for.is_some_and(|time| time < EVIDENCE_TIME);
        if may_be_seen || stream == Stream::WithoutSource {
            return Answer::NotYetKnown(Requirement::Stream.unmet());
        }
        no_after(stopped_for, STREAM_TIME, Requirement::Stream.unmet())
    }

    fn of_contact(&mut self, now: Instant, contact: Contact) -> Answer {
        let missing_for = self.without_contact.update(now, contact == Contact::Missing);
        if contact == Contact::New {
            return Answer::awaited();
        }

        let limit = if self.holder.is_some() { CONTACT_TIME } else { EVIDENCE_TIME };
        no_after(missing_for, limit, Requirement::Contact.unmet())
    }

    fn of_proxy(&mut self, now: Instant, lacks_proxy: bool) -> Answer {
        if self.without_proxy.0.is_some() && !lacks_proxy {
            self.proxy_started = Some(now);
        }
        no_after(
            self.without_proxy.update(now, lacks_proxy),
            START_TIME,
            Requirement::Proxy.unmet(),
        )
    }

    fn of_checks(&self, now: Instant, health: &Health) -> Answer {
        let counted =
            health.checks().iter().filter(|check| check.disqualifies() && !check.is_idle());
        let awaited = counted.filter(|check| self.awaits(now, check));
        let names: Vec<_> = awaited.map(|check| &*check.name).collect();

        if names.is_empty() {
            Answer::Yes
        } else {
            Answer::NotYetKnown(Requirement::Checks.unmet_for(&names))
        }
    }

    /// Whether a check has yet to pass with the present proxy, and is still expected to give a result.
    fn awaits(&self, now: Instant, check: &CheckState) -> bool {
        // A failure that does not count yet waits for a restart of the proxy, or for the network.
        if !check.ran || check.fails() || check.tie.withholds_results() {
            return true;
        }
        if check.verdict.is_none() {
            return now < check.since + EVIDENCE_TIME;
        }

        // A run that changes nothing is not reported, so a check that has had the time to fail has passed.
        let started = self.proxy_started.filter(|_| check.tie.is_of_proxy());
        started.is_some_and(|at| check.passed_at < at && now < at + check.config.hung_after())
    }

    fn of_servers(&mut self, now: Instant, health: &Health) -> Answer {
        let lacking_for = self.without_servers.update(now, health.may_lack_servers());

        let is_being_checked = |check: &CheckState| {
            check.sign == Some(Sign::NotCheckedYet) && now < check.sign_since + START_TIME
        };
        if health.ranking().any(is_being_checked) {
            return Answer::NotYetKnown(Requirement::Servers.unmet());
        }
        no_after(lacking_for, SERVERS_SPREAD, Requirement::Servers.unmet())
    }

    fn of_ports(&mut self, now: Instant, limits: &ClientLimits) -> Answer {
        let awaited_for = self.awaits_ports.update(now, limits.ports == PortEvidence::Awaited);
        let may_come = awaited_for.is_some_and(|time| time < EVIDENCE_TIME);

        match limits.ports {
            PortEvidence::Closed => Answer::No(Requirement::Ports.unmet()),
            PortEvidence::InDoubt => Answer::NotYetKnown(Requirement::Ports.unmet()),
            PortEvidence::Awaited if may_come => Answer::NotYetKnown(Requirement::Ports.unmet()),
            PortEvidence::Awaited | PortEvidence::NotCompared | PortEvidence::AsOnOthers => {
                Answer::Yes
            }
        }
    }
}

fn of_health(evidence: Evidence<'_>) -> Answer {
    if evidence.standing.is_flawed() || evidence.has_flaw {
        Answer::No(Requirement::Health.unmet())
    } else if evidence.limits.has_failed_address {
        Answer::No(Requirement::Address.unmet())
    } else if evidence.keeps_failing {
        Answer::No(Requirement::Stability.unmet())
    } else if evidence.is_proxy_on_trial {
        Answer::NotYetKnown(Requirement::Stability.unmet())
    } else {
        Answer::Yes
    }
}

/// The answer for a requirement that has been unmet for some time, which is normal up to `limit`.
fn no_after(unmet_for: Option<Duration>, limit: Duration, unmet: Unmet) -> Answer {
    match unmet_for {
        None => Answer::Yes,
        Some(time) if time < limit => Answer::NotYetKnown(unmet),
        Some(_) => Answer::No(unmet),
    }
}
