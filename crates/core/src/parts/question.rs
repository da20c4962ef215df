//! A question that is asked again and again, and whether it is answered.

use std::time::Duration;

use crate::parts::addresses::links::arp::{self, Unanswered};

/// The time between two rounds of questions.
pub(crate) const INTERVAL: Duration = Duration::from_secs(1);
/// An unanswered question is repeated after this time.
pub(crate) const RETRY: Duration = Duration::from_millis(150);
/// On a network that works, a question gets an answer at least this often.
pub(crate) const ANSWER_INTERVAL: Duration = INTERVAL.saturating_add(RETRY);
/// After so many attempts in a row, the answer counts as missing. They are counted, not timed, so a
/// pause of this host makes no other one look silent.
const ATTEMPTS: u8 = 8;
/// How long these attempts take.
pub(crate) const PATIENCE: Duration = RETRY.saturating_mul(ATTEMPTS as u32);

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Question {
    /// The attempts since the last answer, including the one that is under way.
    unanswered: u8,
    was_answered: bool,
}

impl Question {
    pub(crate) fn ask(&mut self) {
        self.unanswered = self.unanswered.saturating_add(1);
    }

    /// The same for a question that may have to wait for its turn.
    pub(crate) fn ask_within_budget(&mut self, sent: Option<Unanswered>) {
        self.unanswered = arp::count_attempt(self.unanswered, sent);
    }

    /// Whether the last attempt has no answer.
    pub(crate) fn is_pending(self) -> bool {
        self.unanswered > 0
    }

    /// Takes an answer. Returns whether that is news.
    pub(crate) fn answer(&mut self) -> bool {
        let is_news = !self.is_answered();
        *self = Self { unanswered: 0, was_answered: true };
        is_news
    }

    /// Whether it is to be repeated soon.
    pub(crate) fn is_open(self) -> bool {
        (1..=ATTEMPTS).contains(&self.unanswered)
    }

    /// Whether it had to be repeated.
    pub(crate) fn is_late(self) -> bool {
        self.unanswered > 1
    }

    pub(crate) fn is_lost(self) -> bool {
        self.unanswered > ATTEMPTS
    }

    pub(crate) fn is_answered(self) -> bool {
        self.was_answered && !self.is_lost()
    }

    /// Whether it was answered during the later half of the attempts. What this host has lost at the
    /// same moment as another answer does not count.
    pub(crate) fn is_answered_lately(self) -> bool {
        self.was_answered && self.unanswered <= ATTEMPTS / 2
    }
}
