//! The other voters, as this one sees them: reachability, configuration, reports, clock.

use std::collections::BTreeMap;
use std::time::Duration;

use vipd_formats::types::{Digest, Instant, ListId, VoterIx, Voters};
use vipd_formats::wire::peer::{Head, Report};

use crate::parts::lease::votes::loss::Loss;

use super::LeaseKey;

/// Clocks are compared over intervals of this length, so that a change of the network delay by
/// milliseconds does not look like clock drift.
const INTERVAL: Duration = Duration::from_secs(5);
/// A wrong clock drifts in so many intervals in a row. One that was paused only makes a step.
const STEADY_INTERVALS: u8 = 24;
/// The largest drift between two working clocks, in parts per million: twice the error that one
/// clock may have, and as much again for the network.
const MAX_DRIFT_PPM: i64 = 4_000;
/// Two machines with one name are seen again and again, at the latest after the 10 seconds for which
/// their link is quiet. After this time, one of them is gone.
const DUPLICATE_LIFETIME: Duration = Duration::from_secs(20);

/// The state of one other voter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Peer {
    heard: Option<Instant>,
    head: Option<Head>,
    /// Its last report about each group of this host, when it came, and for which list.
    reports: BTreeMap<LeaseKey, (Instant, ListId, Report)>,
    drift: Drift,
    duplicate_at: Option<Instant>,
    active_since: NotCompared<Option<Instant>>,
    /// How long its last two answers took; zero for a prompt answer.
    answer_times: [Duration; 2],
    answered_at: NotCompared<Instant>,
    pub(super) loss: NotCompared<Loss>,
    config_hashes: NotCompared<BTreeMap<u32, u64>>,
    last_heard: NotCompared<Option<Instant>>,
    /// When its current run was first heard.
    started: NotCompared<Option<Instant>>,
    stopped: NotCompared<Option<Instant>>,
    /// Since when it reports that it does not hear this voter.
    deaf_since: NotCompared<Option<Instant>>,
    /// Since when a majority of the voters has not heard it.
    missing_since: NotCompared<Option<Instant>>,
    /// When it first reported the record that it has now, by its own clock.
    record_since: NotCompared<Instant>,
    /// Whether its last request announced a restart of its daemon.
    announced_restart: NotCompared<bool>,
    /// Whether its current run wants a record with a longer term for restarts.
    wants_long_restarts: bool,
}

/// How many parts of a file are compared. Differences in the other parts are not named.
pub(super) const MAX_CONFIG_HASHES: usize = 300;

/// A field that does not count when two states are compared or hashed, so that the model checker
/// treats them as the same.
#[derive(Clone, Debug, Default)]
pub(super) struct NotCompared<T>(pub(super) T);

impl<T> PartialEq for NotCompared<T> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl<T> Eq for NotCompared<T> {}

impl<T> std::hash::Hash for NotCompared<T> {
    fn hash<H: std::hash::Hasher>(&self, _: &mut H) {}
}

/// The drift of another voter's clock, from the least delayed datagram of each interval.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Drift {
    began: Instant,
    best: Option<i64>,
    before: Option<i64>,
    /// The drift in the last interval, and in how many intervals in a row it was too large.
    ppm: i64,
    streak: u8,
}

impl Drift {
    fn sample(&mut self, now: Instant, theirs: Instant) {
        let offset = theirs.nanos().cast_signed().wrapping_sub(now.nanos().cast_signed());
        if self.best.is_some() && now >= self.began + INTERVAL {
            let interval = i64::try_from(now.since(self.began).as_micros()).unwrap_or(i64::MAX);
            let turned = self.before.zip(self.best).map(|(was, is)| is.wrapping_sub(was) / 1000);
            let ppm = turned.map_or(0, |us| us.saturating_mul(1_000_000) / interval.max(1));

            let goes_on = ppm.saturating_abs() > MAX_DRIFT_PPM && ppm.signum() == self.ppm.signum();
            self.streak = if goes_on { self.streak.saturating_add(1) } else { 0 };
            self.ppm = ppm;
            self.before = self.best.take();
        }
        if self.best.is_none() {
            self.began = now;
        }
        self.best = Some(self.best.map_or(offset, |best| best.max(offset)));
    }
}

impl Peer {
    /// Handles the head of a datagram. Returns false if a later datagram arrived before: then its
    /// content is outdated.
    pub(crate) fn receive(&mut self, now: Instant, head: Head) -> bool {
        if self.head.is_some_and(|was| head.clock < was.clock) {
            return false;
        }
        self.heard = Some(now);
        self.last_heard = NotCompared(Some(now));
        self.drift.sample(now, head.clock);
        if self.head.is_none_or(|was| was.file != head.file) {
            self.active_since = NotCompared(Some(now));
            self.config_hashes.0.clear();
        }
        if self.head.is_none_or(|was| was.active != head.active) {
            self.record_since = NotCompared(head.clock);
        }
        self.head = Some(head);
        true
    }

    /// Whether it has had this record for `time`. Its own clock counts, which may have stood still.
    pub(super) fn has_had_record(&self, record: Digest, time: Duration) -> bool {
        self.head.is_some_and(|h| h.active == record && h.clock >= self.record_since.0 + time)
    }

    /// Whether `head` repeats the last one, apart from the time, and the last one is no older than
    /// `limit`.
    pub(crate) fn repeats_head(&self, now: Instant, head: &Head, limit: Duration) -> bool {
        let relevant_part = |h: &Head| Head { clock: Instant::BOOT, ..*h };
        self.is_alive(now, limit)
            && self.head.as_ref().map(relevant_part) == Some(relevant_part(head))
    }

    /// A session with a new run began. The reports of the old run are void.
    pub(crate) fn renewed(&mut self, now: Instant) {
        let (last_heard, started) = (NotCompared(Some(now)), NotCompared(Some(now)));
        *self = Self {
            heard: Some(now),
            last_heard,
            started,
            duplicate_at: self.duplicate_at,
            announced_restart: self.announced_restart.clone(),
            ..Self::default()
        };
    }

    /// What stays known when the voters get new numbers, which voids its reports.
    pub(super) fn renumbered(&self) -> Self {
        let stopped = NotCompared(self.stopped.0.filter(|_| self.is_stopped()));
        Self { last_heard: self.last_heard.clone(), stopped, ..Self::default() }
    }

    pub(super) fn set_announced_restart(&mut self, restart: bool) {
        self.announced_restart = NotCompared(restart);
    }

    pub(super) fn set_wants_long_restarts(&mut self) {
        self.wants_long_restarts = true;
    }

    pub(super) fn wants_long_restarts(&self) -> bool {
        self.wants_long_restarts
    }

    /// Whether vipd was being restarted there when it last got a vote.
    pub(crate) fn announced_restart(&self) -> bool {
        self.announced_restart.0
    }

    /// Its host was powered off or vipd stopped there: its reports are void.
    pub(crate) fn host_ended(&mut self) {
        self.heard = None;
        self.reports.clear();
    }

    /// Updates since when it does not hear `me`.
    pub(super) fn update_deaf_since(&mut self, now: Instant, me: VoterIx) {
        let since = self.deaf_since.0.unwrap_or(now);
        self.deaf_since = NotCompared((!self.hears(me)).then_some(since));
    }

    /// Since when it reports that it does not hear this voter.
    pub(crate) fn deaf_since(&self) -> Option<Instant> {
        self.deaf_since.0
    }

    pub(super) fn set_missing(&mut self, now: Instant, is_missing: bool) {
        self.missing_since.0 = is_missing.then(|| self.missing_since.0.unwrap_or(now));
    }

    pub(super) fn missing_since(&self) -> Option<Instant> {
        self.missing_since.0
    }

    pub(super) fn set_stopped(&mut self, now: Instant) {
        self.stopped = NotCompared(Some(now));
    }

    /// It may have started again after a stop before `at`.
    pub(super) fn forget_stop_before(&mut self, at: Instant) {
        self.stopped.0.take_if(|stopped| *stopped < at);
    }

    /// Whether it stopped cleanly and was not heard since.
    pub(crate) fn is_stopped(&self) -> bool {
        self.stopped.0.is_some_and(|at| self.heard.is_none_or(|heard| heard <= at))
    }

    /// It answered a request that was sent at `asked`. Answers within `prompt` count as immediate.
    pub(crate) fn handle_answer(&mut self, now: Instant, asked: Instant, prompt: Duration) {
        let took = Some(now.since(asked)).filter(|took| *took > prompt).unwrap_or_default();
        self.loss.0.answer(asked.nanos());
        self.answer_times = [took, self.answer_times[0]];
        self.answered_at.0 = now;
    }

    /// Whether [`Peer::round_trip`] is still being measured. A backup asks for nothing, and its last
    /// answers may have waited for the end of its own pause.
    pub(crate) fn has_just_answered(&self, now: Instant, limit: Duration) -> bool {
        now <= self.answered_at.0 + limit
    }

    /// How many renewals of this node it leaves unanswered.
    pub(crate) fn loss(&self) -> &Loss {
        &self.loss.0
    }

    /// How long it takes to answer; zero if it answers promptly. The shorter of the last two
    /// answers counts, so one delayed answer has no effect.
    pub fn round_trip(&self) -> Duration {
        self.answer_times[0].min(self.answer_times[1])
    }

    /// Stores its report about a group, or about a list that shares addresses with the group. If
    /// several of its lists do, the one that it holds counts.
    pub(crate) fn store_report(
        &mut self,
        now: Instant,
        group: LeaseKey,
        (list, report): (ListId, Report),
        limit: Duration,
    ) {
        let known = self
            .reports
            .get(&group)
            .filter(|(at, of, known)| *of != list && !known.holds.is_zero() && now <= *at + limit);
        if known.is_none() || !report.holds.is_zero() {
            self.reports.insert(group, (now, list, report));
        }
    }

    /// Forgets its reports, because the groups of this host have new positions.
    pub(super) fn forget_reports(&mut self) {
        self.reports.clear();
    }

    /// Two machines use its name.
    pub(crate) fn saw_duplicate(&mut self, now: Instant) {
        self.duplicate_at = Some(now);
    }

    /// When two machines were last seen using its name.
    pub(crate) fn duplicate_at(&self) -> Option<Instant> {
        self.duplicate_at
    }

    /// The same, as long as both machines seem to run.
    pub(crate) fn recent_duplicate(&self, now: Instant) -> Option<Instant> {
        self.duplicate_at.filter(|at| now.since(*at) < DUPLICATE_LIFETIME)
    }

    /// Whether it was heard within `limit`.
    pub(crate) fn is_alive(&self, now: Instant, limit: Duration) -> bool {
        self.heard.is_some_and(|at| now <= at + limit)
    }

    /// When it was last heard; `None` after its host was fenced or stopped.
    pub(crate) fn heard(&self) -> Option<Instant> {
        self.heard
    }

    /// When its current run was first heard.
    pub(crate) fn started(&self) -> Option<Instant> {
        self.started.0
    }

    /// When it was last heard, even if its host was fenced or stopped since.
    pub(crate) fn last_heard(&self) -> Option<Instant> {
        self.last_heard.0
    }

    /// The head of its last datagram.
    pub fn head(&self) -> Option<&Head> {
        self.head.as_ref()
    }

    /// Its last report about a group, if that is no older than `limit`.
    pub(crate) fn report_on(
        &self,
        now: Instant,
        group: impl Into<LeaseKey>,
        limit: Duration,
    ) -> Option<&Report> {
        let group = group.into();
        self.reports.get(&group).filter(|(at, ..)| now <= *at + limit).map(|(.., report)| report)
    }

    /// The list that its last report about a group was for.
    pub(crate) fn report_list(&self, group: LeaseKey) -> Option<ListId> {
        self.reports.get(&group).map(|(_, list, _)| *list)
    }

    /// Until when it holds a group, by its last report.
    pub(crate) fn holds_until(&self, group: impl Into<LeaseKey>) -> Option<Instant> {
        let group = group.into();
        let (at, _, report) = self.reports.get(&group)?;
        Some(*at + report.holds).filter(|_| !report.holds.is_zero())
    }

    /// Forgets that it holds a group, if that lease has ended.
    pub(super) fn forget_ended_lease(&mut self, now: Instant, group: LeaseKey) {
        if let Some((at, _, report)) = self.reports.get_mut(&group)
            && now >= *at + report.holds
        {
            report.holds = Duration::ZERO;
        }
    }

    /// It released a list that shares addresses with a group.
    pub(crate) fn released_list(&mut self, group: LeaseKey, list: ListId) {
        if let Some((_, of, report)) = self.reports.get_mut(&group)
            && *of == list
        {
            report.holds = Duration::ZERO;
        }
    }

    /// Stores the hash of one part of its file.
    pub(crate) fn add_config_hash(&mut self, name: u32, value: u64) {
        if self.config_hashes.0.len() < MAX_CONFIG_HASHES
            || self.config_hashes.0.contains_key(&name)
        {
            self.config_hashes.0.insert(name, value);
        }
    }

    /// The hash of each part of its file, as far as received.
    pub(crate) fn config_hashes(&self) -> &BTreeMap<u32, u64> {
        &self.config_hashes.0
    }

    /// Since when it is known to use its current file.
    pub(crate) fn active_since(&self) -> Option<Instant> {
        self.active_since.0
    }

    /// Whether it uses the record with this digest.
    pub(crate) fn has_digest(&self, digest: Digest) -> bool {
        self.head.is_some_and(|h| h.active == digest)
    }

    /// Whether its file has the voters and times with this digest.
    pub(crate) fn file_has(&self, digest: Digest) -> bool {
        self.head.is_some_and(|head| head.next == digest)
    }

    /// Whether it hears `voter`.
    pub(crate) fn hears(&self, voter: VoterIx) -> bool {
        self.head.is_some_and(|h| h.heard.has(voter))
    }

    /// How much faster its clock runs than this one, in parts per million; `None` within the normal
    /// drift.
    pub(crate) fn wrong_clock(&self) -> Option<i64> {
        (self.drift.streak >= STEADY_INTERVALS).then_some(self.drift.ppm)
    }
}

/// Those of `peers` that were heard within `limit`, and `me`.
pub(super) fn heard(peers: &[Peer], me: VoterIx, now: Instant, limit: Duration) -> Voters {
    let alive = (0..).map(VoterIx).zip(peers).filter(|(_, e)| e.is_alive(now, limit));
    alive.fold(Voters::NONE.with(me), |set, (voter, _)| set.with(voter))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_twin_that_is_gone_is_remembered_but_no_longer_reported() {
        let (mut peer, seen) = (Peer::default(), Instant::BOOT);
        peer.saw_duplicate(seen);
        assert_eq!(peer.recent_duplicate(seen + Duration::from_secs(15)), Some(seen));
        assert_eq!(peer.recent_duplicate(seen + Duration::from_secs(20)), None);
        assert_eq!(peer.duplicate_at(), Some(seen));
    }

    fn drift(ppm: i64) -> Option<i64> {
        let mut peer = Peer::default();
        for ms in (0..200_000).step_by(100) {
            let now = Instant::from_nanos(1_000_000_000 + ms * 1_000_000);
            let theirs = ms.cast_signed() * 1_000_000;
            // The network delay varies by a few milliseconds.
            let late = (ms % 7) * 1_000_000;
            let clock = Instant::from_nanos((theirs + theirs / 1_000_000 * ppm).cast_unsigned());
            let head = Head {
                active: Digest(1),
                next: Digest(1),
                file: 0,
                votes: true,
                heard: Voters::NONE,
                clock,
                gate: None,
                watchdog: None,
            };
            peer.receive(now + Duration::from_nanos(late), head);
        }
        peer.wrong_clock()
    }

    #[test]
    fn an_overtaken_datagram_is_ignored() {
        let head = |active, ms: u64| Head {
            active: Digest(active),
            next: Digest(active),
            file: 0,
            votes: true,
            heard: Voters::NONE,
            clock: Instant::from_nanos(ms * 1_000_000),
            gate: None,
            watchdog: None,
        };
        let mut peer = Peer::default();
        let now = Instant::from_nanos(1);
        assert!(peer.receive(now, head(1, 10)));
        assert!(peer.receive(now, head(2, 20)));
        assert!(!peer.receive(now, head(1, 15)));
        assert!(peer.has_digest(Digest(2)));
        peer.renewed(now);
        assert!(peer.receive(now, head(1, 5)), "another run, perhaps after a reboot");
    }

    #[test]
    fn a_clock_that_is_paused_again_and_again_does_not_drift() {
        let (mut peer, mut theirs) = (Peer::default(), Instant::BOOT);
        for second in 0..600 {
            let is_paused = (100..300).contains(&second) && second % 10 < 2;
            if !is_paused {
                theirs += Duration::from_secs(1);
                peer.drift.sample(Instant::BOOT + Duration::from_secs(second), theirs);
            }
            assert_eq!(peer.wrong_clock(), None, "after {second} s");
        }
    }

    #[test]
    fn a_drifting_clock_is_not_confused_with_a_slow_network() {
        assert_eq!(drift(0), None);
        assert_eq!(drift(1_000), None);
        assert!(drift(10_000).is_some_and(|ppm| (9_000..11_000).contains(&ppm)));
        assert!(drift(-10_000).is_some());
    }
}
