//! Tells a lasting change of a verdict from a failover, a restart or a pause.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use vipd_data::status::Name;
use vipd_formats::types::Instant;

use crate::verdict::State;

use super::poll::Poll;
use super::sight::Sight;

/// After how many polls a change counts, unless the group tolerates longer pauses. Polls are counted,
/// not timed, so a pause of this host makes nothing last.
const POLLS: u64 = 5;

/// When contact returns, a host may hear of the others a moment before it hears of the holder.
const REORIENTATION: Duration = Duration::from_millis(2500);

/// If two polls are this far apart, this host has paused, and the later one shows what it knew before.
const PAUSE: Duration = Duration::from_secs(10);

/// A state that counts after it was seen more often than not. Brief exceptions only delay that.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Debounced {
    is_on: bool,
    /// By how many polls the opposite state is ahead.
    against: u64,
    /// When the opposite state began.
    turned_at: Instant,
    /// When this state began, and how long the one before it had lasted.
    since: Instant,
    previous: Duration,
}

impl Debounced {
    fn update(&mut self, now: Instant, is_on: bool, polls: u64) {
        if is_on == self.is_on {
            self.against = self.against.saturating_sub(1);
            return;
        }

        if self.against == 0 {
            self.turned_at = now;
        }
        self.against += 1;
        if self.against >= polls {
            let previous = self.turned_at.since(self.since);
            *self = Self { is_on, since: self.turned_at, previous, ..Self::default() };
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LastingVerdict {
    down: Debounced,
    not_ok: Debounced,
    blind: Debounced,
    /// When this host last lacked the evidence to speak of the clients.
    unsure_at: Option<Instant>,
    /// When a poll last found the group DOWN before that had lasted.
    seen_down_at: Option<Instant>,
    /// The state of the last event.
    reported: State,
    /// The host that served last.
    holder: Option<String>,
}

/// A lasting change.
#[derive(Clone, Copy, Debug)]
pub(super) struct Change {
    /// For how long the group was DOWN, if that has just ended.
    pub(super) outage: Option<Duration>,
}

impl LastingVerdict {
    pub(super) fn update(&mut self, poll: &Poll<'_>, patience: Duration) -> Option<Change> {
        let (seen, polls) = (poll.group.state, POLLS.max(patience.as_secs()));
        if seen == State::NotServed && !self.down.is_on {
            let before = self.seen_down_at.replace(poll.now);
            if before.is_some_and(|at| poll.now > at + PAUSE) {
                self.down.against = 0;
            }
        }

        if seen == State::NotServed {
            self.down.update(self.onset(poll, patience), true, polls);
        } else {
            self.down.update(poll.now, false, polls);
            self.holder.clone_from(&poll.group.holder);
        }
        self.not_ok.update(poll.now, seen != State::Ok, polls);

        let sight = poll.sight();
        self.blind.update(poll.now, sight == Sight::Blind, polls);
        if sight != Sight::Clear {
            self.unsure_at = Some(poll.now);
        }

        let lasts = match seen {
            State::NotServed => self.down.is_on,
            State::Warning => !self.down.is_on && self.not_ok.is_on,
            State::Ok => !self.down.is_on && !self.not_ok.is_on,
        };
        if !lasts || seen == self.reported {
            return None;
        }

        let was_down = std::mem::replace(&mut self.reported, seen) == State::NotServed;
        let was_blind =
            self.blind.is_on || self.blind.since > self.down.since.before(self.down.previous);
        Some(Change { outage: (was_down && !was_blind).then(|| self.last_outage()) })
    }

    /// When an outage began that this poll is the first to show. A dead holder is missed only later.
    fn onset(&self, poll: &Poll<'_>, patience: Duration) -> Instant {
        let other_holder = self.holder.as_ref().filter(|holder| **holder != poll.status.node);
        let heard = other_holder.and_then(|holder| poll.status.last_heard(holder));
        let lost = poll.details.conditions.iter().filter(|c| c.name == Name::AddressUnanswered);

        let earliest = poll.now.before(patience + Duration::from_secs(POLLS));
        let signs = heard.into_iter().chain(lost.map(|loss| loss.since));
        signs.filter(|at| *at >= earliest).min().unwrap_or(poll.now)
    }

    /// Whether the last polls have found the group DOWN, even if that has not lasted yet.
    pub(super) fn has_seen_outage(&self) -> bool {
        self.down.is_on || self.down.against > 0
    }

    /// Since when the group is DOWN, if that has lasted.
    pub(super) fn down_since(&self) -> Option<Instant> {
        self.down.is_on.then_some(self.down.since)
    }

    /// Whether recent polls have found the group served, although it still counts as DOWN.
    pub(super) fn is_outage_in_doubt(&self) -> bool {
        self.down.is_on && self.down.against > 0
    }

    /// Since when this host cannot know whether the group is served, if that has lasted.
    pub(super) fn blind_since(&self) -> Option<Instant> {
        self.blind.is_on.then_some(self.blind.since)
    }

    /// Whether this host has had its evidence for long enough to rely on it.
    pub(super) fn is_sure(&self, now: Instant) -> bool {
        self.unsure_at.is_none_or(|at| now >= at + REORIENTATION)
    }

    /// The host that served at the last poll that found the group served.
    pub(super) fn last_holder(&self) -> Option<&str> {
        self.holder.as_deref()
    }

    /// For how long a group that is served again was DOWN.
    pub(super) fn last_outage(&self) -> Duration {
        self.down.previous
    }
}
