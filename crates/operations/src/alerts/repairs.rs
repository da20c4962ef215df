//! The concerns that people were told of, and that have ended while other trouble goes on.
//!
//! A concern may also be merely out of sight: its host is away, the host to compare it with is, or the status
//! shows only its cause. It then stays told, and its end is not.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use vipd_data::status::{Condition, Reported, Standing};
use vipd_formats::types::Instant;

use super::concerns::Concern;
use super::poll::Poll;
use super::times::CALM;

/// For how long a concern must be gone. If the other trouble ends meanwhile, the all-clear tells both.
const WAIT: Duration = Duration::from_secs(20);
/// A host that answers again gets this long to become ready, so that one message tells both.
const RETURN_TIME: Duration = Duration::from_mins(2);
/// What a host has reported is forgotten within this time of its loss.
const REPORT_LIFETIME: Duration = Duration::from_secs(15);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Repairs(Vec<Repair>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Repair {
    concern: Concern,
    /// When the concern was first missed.
    missed_at: Instant,
    /// Since when it would be seen if it were there.
    gone_since: Option<Instant>,
    /// Whether it is about a host that answers again, but cannot take over yet.
    is_returning: bool,
}

impl Repairs {
    pub(super) fn add(&mut self, now: Instant, concern: Concern) {
        self.0.push(Repair { concern, missed_at: now, gone_since: None, is_returning: false });
    }

    pub(super) fn contains(&self, key: &str) -> bool {
        self.0.iter().any(|repair| repair.concern.key() == key)
    }

    pub(super) fn into_concerns(self) -> Vec<Concern> {
        self.0.into_iter().map(|repair| repair.concern).collect()
    }

    /// Takes what is wrong now, and since when.
    pub(super) fn update(&mut self, poll: &Poll<'_>, standing: &[(Concern, Instant)]) {
        self.0.retain(|repair| standing.iter().all(|(now, _)| now.key() != repair.concern.key()));

        let hosts: Vec<_> = standing.iter().filter(|(now, _)| now.is_of_whole_host()).collect();
        for repair in &mut self.0 {
            repair.is_returning = hosts.iter().any(|(now, _)| now.host == repair.concern.host);
            if repair.may_be_hidden(poll, &hosts) {
                repair.gone_since = None;
            } else {
                repair.gone_since.get_or_insert(poll.now);
            }
        }
    }

    /// If one of them is due, takes all that have ended, and returns when the first one did.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<(Vec<Concern>, Instant)> {
        let is_due = |repair: &Repair| {
            repair.has_lasted(now, if repair.is_returning { RETURN_TIME } else { WAIT })
        };
        if !self.0.iter().any(is_due) {
            return None;
        }
        self.take_ended(now)
    }

    /// The same without a further wait.
    pub(super) fn take_ended(&mut self, now: Instant) -> Option<(Vec<Concern>, Instant)> {
        let ended: Vec<_> = self.0.extract_if(.., |repair| repair.has_lasted(now, CALM)).collect();
        let since = ended.iter().filter_map(|repair| repair.gone_since).min()?;
        Some((ended.into_iter().map(|repair| repair.concern).collect(), since))
    }
}

impl Repair {
    fn has_lasted(&self, now: Instant, time: Duration) -> bool {
        self.gone_since.is_some_and(|since| now >= since + time)
    }

    /// `hosts` are the concerns about hosts that are missing or cannot serve.
    fn may_be_hidden(&self, poll: &Poll<'_>, hosts: &[&(Concern, Instant)]) -> bool {
        let Concern { host, name, .. } = &self.concern;
        if poll.is_gone(host) {
            return true;
        }
        if self.concern.is_of_whole_host() {
            // A holder is no concern, however unfit it is.
            let standing = poll.group.standing.as_ref().and_then(Reported::known);
            return poll.group.holder.as_ref() == Some(host)
                && standing.is_some_and(Standing::is_unfit);
        }

        let left_with_it = |(_, since): &&(Concern, Instant)| {
            *since < self.missed_at + REPORT_LIFETIME && self.missed_at < *since + REPORT_LIFETIME
        };
        let is_same = |condition: &Condition| {
            condition.name.as_str() == name
                && condition.about.as_ref().unwrap_or(&poll.status.node) == host
                && self.concern.may_have(condition.subject.as_deref())
        };
        let mut conditions = poll.status.conditions.iter().chain(&poll.details.conditions);

        hosts.iter().any(left_with_it)
            || conditions.any(is_same)
            || poll.summary.problems.iter().any(|problem| self.concern.is_about(poll, problem))
    }
}
