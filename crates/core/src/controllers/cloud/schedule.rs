//! When the agent of one group runs, and what its answers mean.

use std::time::Duration;

use vipd_data::event::reach::{AgentAnswer, AgentVerb};
use vipd_data::message::{Cloud, Words};
use vipd_formats::config::Attach;
use vipd_formats::types::Instant;

const SECOND: Duration = Duration::from_secs(1);
/// The longest pause of a holder. It bounds the outage after a late `start` of an old one.
const HOLDER_PAUSE: Duration = Duration::from_secs(30);
/// The same while clients wait.
const URGENT_PAUSE: Duration = Duration::from_secs(4);
/// The other hosts only ask to find lost rights early.
const BACKUP_PAUSE: Duration = Duration::from_mins(5);
/// So many failed runs in a row count against the host.
const FALL: u32 = 5;
/// After this time, so does a cloud that accepts every `start` but never follows.
const PATIENCE: Duration = Duration::from_mins(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Backup,
    /// This host held the group before a restart or a reload, so the addresses are probably here.
    Resumed,
    Waiting {
        since: Instant,
    },
    Attached,
}

#[derive(Debug)]
pub(super) struct Schedule {
    phase: Phase,
    next: (Instant, AgentVerb),
    /// How often the pause has doubled in this phase.
    round: u32,
    failures: u32,
    verdict: Option<bool>,
}

impl Schedule {
    pub(super) fn new(now: Instant, holds: bool) -> Self {
        let phase = if holds { Phase::Resumed } else { Phase::Backup };
        Self { phase, next: (now, AgentVerb::Monitor), round: 0, failures: 0, verdict: None }
    }

    pub(super) fn next(&self) -> (Instant, AgentVerb) {
        self.next
    }

    /// Whether the agent works; `None` while it has only failed, but not often enough.
    pub(super) fn verdict(&self) -> Option<bool> {
        self.verdict
    }

    /// Whether this host holds the group, and the cloud has confirmed that. After a restart that is
    /// unknown, until the agent has answered or failed twice.
    pub(super) fn is_attached(&self) -> Option<bool> {
        (self.phase != Phase::Resumed || self.failures >= 2)
            .then_some(self.phase == Phase::Attached)
    }

    /// Whether this is a backup whose last run has failed. If the next one works, the cloud may be back
    /// for the holder, too. So that run is no reason yet to take over.
    pub(super) fn is_recovering(&self) -> bool {
        self.phase == Phase::Backup && self.failures > 0
    }

    /// Returns whether that is new.
    pub(super) fn set_holding(&mut self, now: Instant, holds: bool) -> bool {
        let is_new = holds == (self.phase == Phase::Backup);
        if is_new && holds {
            self.enter(Phase::Waiting { since: now });
            self.next = (now, AgentVerb::Start);
        } else if is_new {
            self.enter(Phase::Backup);
            self.next = (now + Attach::LONGEST_RETRY, AgentVerb::Monitor);
        }
        is_new
    }

    /// Plans the next run. Returns what the check has found, and what is worth an event.
    pub(super) fn answered(
        &mut self,
        now: Instant,
        answer: &AgentAnswer,
    ) -> (String, Option<Words>) {
        let mut note = None;
        self.next = match (answer, self.phase) {
            (AgentAnswer::Failed(why), _) => {
                let why = format!("{}: {why}", self.next.1.name());
                let note = (self.failures == 0).then(|| Cloud::Failed(&why).into());
                self.failed(now);
                return (why, note);
            }
            // By then, the holder has tried again.
            _ if self.is_recovering() => (now + Attach::LONGEST_RETRY + SECOND, AgentVerb::Monitor),
            (_, Phase::Backup) => (now + BACKUP_PAUSE, AgentVerb::Monitor),
            (AgentAnswer::Accepted, _) | (AgentAnswer::Here, Phase::Attached) => {
                self.look_again(now)
            }
            (AgentAnswer::Here, _) => {
                note = Some(Cloud::Attached(self.waited(now)).into());
                self.enter(Phase::Attached);
                self.look_again(now)
            }
            (AgentAnswer::Elsewhere | AgentAnswer::ElsewhereWithWarning, Phase::Waiting { .. }) => {
                (now, AgentVerb::Start)
            }
            (AgentAnswer::Elsewhere | AgentAnswer::ElsewhereWithWarning, _) => {
                note = (self.phase == Phase::Attached).then(|| Cloud::Taken.into());
                self.enter(Phase::Waiting { since: now });
                (now, AgentVerb::Start)
            }
        };
        let is_overdue = self.waited(now).is_some_and(|time| time >= PATIENCE);
        // That a host may ask does not show that it may attach.
        if self.next.1 == AgentVerb::Monitor {
            (self.failures, self.verdict) = (0, Some(!is_overdue));
        }
        let found = match self.phase {
            Phase::Attached => "the cloud sends the addresses here",
            Phase::Waiting { .. } => "the cloud answers, but does not send the addresses here",
            Phase::Backup | Phase::Resumed => "the cloud answers",
        };
        (found.to_owned(), note)
    }

    fn failed(&mut self, now: Instant) {
        self.failures = self.failures.saturating_add(1);
        // While clients are served, a move costs them more than it gains.
        if self.failures
            >= if matches!(self.phase, Phase::Attached | Phase::Resumed) { 2 * FALL } else { FALL }
        {
            self.verdict = Some(false);
        }
        // A `start` may have worked in spite of its error, or a person has moved the addresses.
        let verb =
            if self.failures.is_multiple_of(FALL) { AgentVerb::Monitor } else { self.next.1 };
        self.next =
            (now + self.pause(now, (self.failures - 1) / 2).min(Attach::LONGEST_RETRY), verb);
    }

    fn look_again(&mut self, now: Instant) -> (Instant, AgentVerb) {
        let pause = self.pause(now, self.round);
        self.round = self.round.saturating_add(1);
        (now + pause, AgentVerb::Monitor)
    }

    fn pause(&self, now: Instant, doublings: u32) -> Duration {
        let is_urgent = self.waited(now).is_some_and(|time| time < PATIENCE);
        (SECOND * 2_u32.saturating_pow(doublings)).min(if is_urgent {
            URGENT_PAUSE
        } else {
            HOLDER_PAUSE
        })
    }

    fn waited(&self, now: Instant) -> Option<Duration> {
        if let Phase::Waiting { since } = self.phase { Some(now.since(since)) } else { None }
    }

    fn enter(&mut self, phase: Phase) {
        (self.phase, self.round) = (phase, 0);
    }
}
