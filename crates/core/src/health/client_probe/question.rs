//! A question that is asked again and again, and whether it is answered.

use std::time::Duration;

use crate::addresses::links::arp::{self, Unanswered};

/// The time between two rounds of questions.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);
/// An unanswered question is repeated after this time.
pub(super) const RETRY: Duration = Duration::from_millis(150);
/// On a network that works, a question gets an answer at least this often.
pub(crate) const ANSWER_INTERVAL: Duration = INTERVAL.saturating_add(RETRY);
/// After so many attempts in a row, the answer counts as missing. They are counted, not timed, so a
/// pause of this host makes no other one look silent.
const ATTEMPTS: u8 = 8;
/// How long these attempts take.
pub(super) const PATIENCE: Duration = RETRY.saturating_mul(ATTEMPTS as u32);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Question {
    /// The attempts since the last answer, including the one that is under way.
    unanswered: u8,
    was_answered: bool,
}

impl Question {
    pub(super) fn ask(&mut self) {
        self.unanswered = self.unanswered.saturating_add(1);
    }

    /// The same for a question that may have to wait for its turn.
    pub(super) fn ask_within_budget(&mut self, sent: Option<Unanswered>) {
        self.unanswered = arp::count_attempt(self.unanswered, sent);
    }

    /// Whether the last attempt has no answer.
    pub(super) fn is_pending(self) -> bool {
        self.unanswered > 0
    }

    /// Takes an answer. Returns whether that is news.
    pub(super) fn answer(&mut self) -> bool {
        let is_news = !self.is_answered();
        *self = Self { unanswered: 0, was_answered: true };
        is_news
    }

    /// Whether it is to be repeated soon.
    pub(super) fn is_open(self) -> bool {
        (1..=ATTEMPTS).contains(&self.unanswered)
    }

    /// Whether it had to be repeated.
    pub(super) fn is_late(self) -> bool {
        self.unanswered > 1
    }

    pub(super) fn is_lost(self) -> bool {
        self.unanswered > ATTEMPTS
    }

    pub(super) fn is_answered(self) -> bool {
        self.was_answered && !self.is_lost()
    }

    /// Whether it was answered during the later half of the attempts. What this host has lost at the
    /// same moment as another answer does not count.
    pub(super) fn is_answered_lately(self) -> bool {
        self.was_answered && self.unanswered <= ATTEMPTS / 2
    }
}
