//! The alerts that wait for one hook, and which host sends them.
//!
//! Every host queues its own copy of an alert. The holder tries first, and the others hold back while a
//! host is trying. A host that succeeds publishes a receipt, and the others then drop their copies.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use vipd_data::event::notice::Notice;
use vipd_data::message::Monitoring;
use vipd_data::status::{Condition, Note, Status};
use vipd_formats::types::{Instant, Named as _};
use vipd_formats::wire::peer::fact::Fact;

use super::alert::{Alert, Kind, Message};
use super::last_word::{LastWords, Word};
use super::times::FLAP_WINDOW;
use super::words;

/// How many alerts may wait. The oldest one gives way.
const CAPACITY: usize = 512;
/// How often a failed alert is repeated, and for how long.
const RETRY: Duration = Duration::from_secs(10);
const GIVE_UP: Duration = Duration::from_mins(10);
/// A host that does not hold the group waits for its next poll.
const HOLDER_FIRST: Duration = Duration::from_millis(500);
/// For how long the attempt of another host holds this one back.
const COURTESY: Duration = Duration::from_secs(4);
/// Two hosts may date the same event differently by so much.
const SKEW: Duration = Duration::from_secs(2);

fn receipt<'a>(hook: &'a str, group: &'a str, kind: Kind) -> Fact<'a> {
    Fact::Sent { hook, group, kind: kind.word() }
}

impl Alert {
    fn holder<'a>(&self, status: &'a Status) -> Option<&'a String> {
        status.groups.iter().find(|group| group.name == self.group)?.active.as_ref()
    }

    fn was_sent_by_peer(&self, hook: &str, status: &Status) -> bool {
        let is_sent = |kind: &str| {
            let sent_at = status.notices.latest(Fact::Sent { hook, group: &self.group, kind });
            sent_at.is_some_and(|at| at + SKEW >= self.since)
        };
        if self.subjects.is_empty() {
            return self.kind.equivalents().iter().any(|kind| is_sent(kind.word()));
        }
        self.subjects.iter().all(|subject| is_sent(subject))
    }

    /// Whether another host knows that this warning was told before this host had it, or before it booted.
    fn is_old_news(&self, hook: &str, status: &Status) -> bool {
        let stands = |trouble: &String| {
            status.notices.latest(Fact::Stands { hook, group: &self.group, trouble }).is_some()
        };
        self.kind == Kind::Warning && !self.covers.is_empty() && self.covers.iter().all(stands)
    }

    /// Whether to drop this alert: it was raised in a partition, and the holder reports for that time.
    fn is_disproved(&self, hook: &str, status: &Status) -> bool {
        let mut senders = status.notices.about(Fact::Sends { hook });
        self.was_cut_off
            && senders.any(|(host, notice)| {
                Some(host) == self.holder(status) && notice.since < self.since
            })
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Queue {
    started: Instant,
    waiting: VecDeque<Alert>,
    /// When the attempt began that is under way, and which alerts it carries.
    #[serde(skip)]
    attempt: Option<(Instant, Vec<Alert>)>,
    failure: Option<Failure>,
    /// When the hook last worked on this host.
    worked_at: Option<Instant>,
    /// When the alerts were raised that this host has lately delivered.
    receipts: BTreeMap<String, Instant>,
    /// When another host last said that a group flaps. That host may be silent at the next alarm.
    summaries: BTreeMap<String, Instant>,
    /// The groups whose last alarm was disproved, so that nobody waits for its end.
    disproved: Vec<String>,
    last_words: LastWords,
    /// The groups for which a script has taken an alarm while this host was cut off. A mail may then wait in
    /// a queue here, so this host must send an all-clear after it, even if another one has.
    may_be_late: BTreeSet<String>,
    /// The concerns that any host has told this hook, until they end here: their groups and their keys.
    standing: BTreeSet<(String, String)>,
    #[serde(skip)]
    pub(super) is_script: bool,
    /// The groups for which the news that they flap was disproved, until the monitor has taken them.
    #[serde(skip)]
    pub(super) unsent_summaries: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Failure {
    since: Instant,
    last: Instant,
    why: String,
}

impl Queue {
    pub(super) fn new(now: Instant) -> Self {
        Self { started: now, ..Self::default() }
    }

    pub(super) fn add<'a>(&mut self, alerts: impl Iterator<Item = &'a Alert>) {
        for alert in alerts {
            let is_recovery = matches!(alert.kind, Kind::Served | Kind::Repaired | Kind::Resolved);
            if !is_recovery {
                self.disproved.retain(|group| *group != alert.group);
            }
            if !self.disproved.contains(&alert.group) {
                self.waiting.push_back(alert.clone());
            }
        }
        self.waiting.drain(..self.waiting.len().saturating_sub(CAPACITY));
    }

    /// Whether the last word about a group is an alarm, and no further one waits.
    pub(super) fn awaits_all_clear(&self, group: &str) -> bool {
        self.last_words.is_alarm(group) && self.waiting.iter().all(|alert| alert.group != group)
    }

    pub(super) fn add_all_clear(&mut self, alert: &Alert) {
        if self.awaits_all_clear(&alert.group) {
            self.waiting.push_back(alert.clone());
        }
    }

    /// Learns what the other hosts have said last.
    pub(super) fn listen(&mut self, hook: &str, status: &Status) {
        self.last_words.keep_only(|name| status.groups.iter().any(|group| group.name == name));
        for group in &status.groups {
            self.last_words.listen(hook, &group.name, &status.notices);
        }
    }

    /// The message that this host should send now, if any.
    pub(super) fn next(&mut self, hook: &str, status: &Status) -> Option<Message> {
        self.drop_needless(hook, status);
        self.notice_repair(hook, status);

        let (now, first) = (status.now, self.waiting.front()?);
        let is_holder = first.holder(status) == Some(&status.node);
        let has_turn = if first.kind == Kind::Flapping && first.was_cut_off {
            // It may have come due while this host was paused, and the receipt is still on its way.
            now > first.raised_at + SKEW
        } else {
            is_holder || now >= first.raised_at + HOLDER_FIRST
        };
        let peer_tries =
            status.notices.latest(Fact::Tries { hook }).is_some_and(|at| now < at + COURTESY);
        let rests = self.failure.as_ref().is_some_and(|failure| now < failure.last + RETRY);
        if !has_turn || peer_tries || rests || self.attempt.is_some() {
            return None;
        }

        // One fault often hits several groups.
        let is_alike = |alert: &&Alert| {
            (alert.kind, alert.is_all_clear()) == (first.kind, first.is_all_clear())
                && alert.raised_at < first.raised_at + SKEW
        };
        let batch: Vec<Alert> = self.waiting.iter().take_while(is_alike).cloned().collect();
        let message = words::message(now, first, &batch[1..]);
        self.attempt = Some((now, batch));
        Some(message)
    }

    fn drop_needless(&mut self, hook: &str, status: &Status) {
        self.receipts.retain(|_, at| status.now < *at + GIVE_UP + RETRY);
        self.summaries.retain(|_, at| status.now < *at + FLAP_WINDOW);
        for group in &status.groups {
            let sent_at = status.notices.latest(receipt(hook, &group.name, Kind::Flapping));
            self.summaries.extend(sent_at.map(|at| (group.name.clone(), at)));
        }

        for alert in std::mem::take(&mut self.waiting) {
            let is_owed = alert.kind == Kind::Resolved && self.may_be_late.contains(&alert.group);
            if alert.is_disproved(hook, status) {
                if alert.kind == Kind::Flapping {
                    self.unsent_summaries.push(alert.group.clone());
                }
                if !self.has_open_warning(hook, &alert.group) {
                    self.disproved.push(alert.group);
                }
                self.failure = None;
            } else if alert.is_old_news(hook, status)
                || (!is_owed
                    && alert.was_sent_by_peer(hook, status)
                    && !self.has_denied(hook, &alert, status))
            {
                self.record_standing(&alert);
                self.failure = None;
            } else if !is_owed && self.is_summarized(hook, &alert) {
                self.failure = None;
            } else if status.now < alert.raised_at + GIVE_UP {
                self.waiting.push_back(alert);
            }
        }
    }

    /// Whether the alert is DOWN, and this host has told of a failover since another one last sent that.
    fn has_denied(&self, hook: &str, alert: &Alert, status: &Status) -> bool {
        let own_failover =
            self.receipts.get(&receipt(hook, &alert.group, Kind::Failover).to_string());
        let down_of_peer = status.notices.latest(receipt(hook, &alert.group, Kind::Down));
        let is_later = own_failover.zip(down_of_peer).is_some_and(|(own, theirs)| *own > theirs);
        alert.kind == Kind::Down && is_later
    }

    /// Whether this host has lately delivered a warning, and no all-clear has followed.
    fn has_open_warning(&self, hook: &str, group: &str) -> bool {
        let has_warned =
            self.receipts.contains_key(&receipt(hook, group, Kind::Warning).to_string());
        has_warned && self.last_words.is_alarm(group)
    }

    /// Whether an alert is left to another host, which sends the summaries and then the all-clear.
    fn is_summarized(&self, hook: &str, alert: &Alert) -> bool {
        let Some(&summary_at) = self.summaries.get(&alert.group) else { return false };
        if alert.raised_at + RETRY >= summary_at + FLAP_WINDOW {
            return false;
        }

        let has_sent_since = |kind| {
            self.receipts.get(&receipt(hook, &alert.group, kind).to_string()) >= Some(&summary_at)
        };
        match alert.kind {
            // The summaries do not end an alarm that this host has sent since.
            Kind::Resolved => !has_sent_since(Kind::Warning) && !has_sent_since(Kind::Down),
            Kind::Flapping => true,
            Kind::Down | Kind::Failover | Kind::Warning | Kind::Served | Kind::Repaired => false,
        }
    }

    fn record_standing(&mut self, alert: &Alert) {
        self.standing.extend(alert.covers.iter().map(|key| (alert.group.clone(), key.clone())));
    }

    /// `stands` takes the name of a group and the key of a concern.
    pub(super) fn forget_ended(&mut self, stands: impl Fn(&str, &str) -> bool) {
        self.standing.retain(|(group, key)| stands(group, key));
    }

    pub(super) fn standing(&self, hook: &str) -> impl Iterator<Item = Notice> {
        let all = self.standing.iter();
        all.map(move |(group, trouble)| {
            Notice::new(Fact::Stands { hook, group, trouble }, Instant::BOOT)
        })
    }

    /// A failure is over when the hook has worked on any host, be it only for a test.
    fn notice_repair(&mut self, hook: &str, status: &Status) {
        let own =
            status.hooks.iter().find(|own| own.name == hook).and_then(|own| own.last.as_ref());
        if let Some(call) = own.filter(|call| call.failed.is_none()) {
            self.worked_at = Some(call.at);
        }

        let worked_at = self.worked_at.max(status.notices.latest(Fact::Works { hook }));
        self.failure.take_if(|failure| worked_at > Some(failure.last));
    }

    pub(super) fn finish(
        &mut self,
        now: Instant,
        hook: &str,
        result: Result<(), String>,
    ) -> Option<Note> {
        let (_, batch) = self.attempt.take()?;
        let Err(why) = result else {
            self.waiting.retain(|alert| !batch.contains(alert));
            for alert in &batch {
                self.record_delivery(now, hook, alert);
            }
            (self.failure, self.worked_at) = (None, Some(now));
            return None;
        };

        // Another host may have delivered it meanwhile.
        if !self.waiting.iter().any(|alert| batch.contains(alert)) {
            return None;
        }
        let event = Note::new(now, Monitoring::Undelivered { hook, why: &why });
        let since = self.failure.as_ref().map_or(now, |failure| failure.since);
        let was_failing = self.failure.replace(Failure { since, last: now, why }).is_some();
        (!was_failing).then_some(event)
    }

    fn record_delivery(&mut self, now: Instant, hook: &str, alert: &Alert) {
        for kind in alert.subjects.iter().map(String::as_str).chain([alert.kind.word()]) {
            let receipt = Fact::Sent { hook, group: &alert.group, kind };
            self.receipts.insert(receipt.to_string(), alert.raised_at);
        }

        self.record_standing(alert);

        let is_all_clear = alert.is_all_clear();
        let word = if is_all_clear { Word::AllClear } else { Word::Alarm };
        self.last_words.record(now, &alert.group, word);

        // It may have been under way when it was disproved.
        self.disproved.retain(|group| *group != alert.group);

        if is_all_clear {
            self.may_be_late.remove(&alert.group);
        } else if self.is_script && alert.was_cut_off {
            self.may_be_late.insert(alert.group.clone());
        }
    }

    pub(super) fn condition(&self, hook: &str) -> Option<Condition> {
        let Failure { since, why, .. } = self.failure.as_ref()?;
        Some(Condition::new(*since, Monitoring::Undelivered { hook, why }))
    }

    pub(super) fn notices(&self, now: Instant, hook: &str) -> Vec<Notice> {
        // A notice outlives its last repetition, so the end of an attempt must be said, too.
        let tries_since = self.attempt.as_ref().map_or(Instant::BOOT, |(at, _)| *at);
        let mut all = vec![
            Notice::new(Fact::Sends { hook }, self.started),
            Notice::new(Fact::Tries { hook }, tries_since),
        ];
        all.extend(self.worked_at.map(|at| Notice::new(Fact::Works { hook }, at)));

        let mut receipts: Vec<_> = self.receipts.iter().collect();
        receipts.sort_by_key(|(_, at)| std::cmp::Reverse(**at));
        all.extend(receipts.into_iter().map(|(subject, at)| Notice::named(subject, *at)));
        all.extend(self.last_words.notices(now, hook));
        all
    }
}
