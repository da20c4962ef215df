//! Supervises the proxy of a group: starts and stops it, and restarts it in place after a failure.
//! After too many failures the group moves to another host.

mod history;
mod operator;
mod placement;
mod restart;
mod sharing;

use std::collections::VecDeque;
use std::time::Duration;

use vipd_data::event::{MAX_FAILURES, ProxyEvent, ProxyFailures, ProxyNotice, ProxyOrder};
use vipd_data::message;
use vipd_data::status::faults::ProxyChange;
use vipd_data::status::rank::Rank;
use vipd_formats::config::{Proxy, Run};
use vipd_formats::types::Instant;
use vipd_formats::wire::peer::health::ProxyState;

use history::{History, RESTART_GAP};

pub(crate) use sharing::ProxyUse;

/// How often a host with a stopped or hung proxy looks whether another one serves.
const REVIEW_INTERVAL: Duration = Duration::from_millis(250);
/// See [`ProxySupervisor::offer_another_try`]. Each try moves the addresses.
const TRY_AGAIN_AFTER: Duration = Duration::from_mins(1);

/// The proxy of one group.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Debug)]
pub(crate) struct ProxySupervisor {
    pub(crate) config: Proxy,
    state: State,
    since: Instant,
    last_failure: Option<Box<str>>,
    /// The last warning about how the proxy is run, such as a unit that systemd starts by itself.
    /// With the time at which it was found.
    notice: Option<(ProxyNotice, Instant)>,
    wanted: bool,
    order: Option<ProxyOrder>,
    /// When each failure expires, the oldest first.
    failures: VecDeque<Instant>,
    /// The failures have changed, and must be saved and sent to the peers.
    failures_changed: bool,
    /// Whether a stop was saved with them.
    is_stop_saved: bool,
    history: History,
    /// The proxy runs but must be restarted.
    must_restart: bool,
    /// An operator works on the group or on this host: the proxy is not started, stopped or
    /// restarted, and its stops are no failures.
    left_alone: bool,
    /// Since when the proxy does not run.
    down_since: Option<Instant>,
    /// Another node that still runs a proxy that belongs only on the holder.
    runs_on: Option<String>,
    /// Until when this holder waits for that node to stop it.
    waits_until: Option<Instant>,
    /// When to decide again whether the hung proxy is restarted.
    hang_review_at: Option<Instant>,
    /// What all groups with this unit need from it, if there are several.
    shared_use: ProxyUse,
}

/// The last known state of the proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Unknown(Option<Box<str>>),
    Stopped,
    Starting,
    Running(u32),
    Stopping,
    Failed,
    Stuck(Box<str>),
}

impl State {
    /// The state as it is sent to the other nodes, without details.
    pub(crate) fn kind(&self) -> ProxyState {
        match self {
            Self::Unknown(_) => ProxyState::Unknown,
            Self::Stopped => ProxyState::Stopped,
            Self::Starting => ProxyState::Starting,
            Self::Running(_) => ProxyState::Running,
            Self::Stopping => ProxyState::Stopping,
            Self::Failed => ProxyState::Failed,
            Self::Stuck(_) => ProxyState::Stuck,
        }
    }
}

impl ProxySupervisor {
    pub(crate) fn new(now: Instant, config: Proxy) -> Self {
        let wanted = config.run == Run::Always;
        Self {
            config,
            state: State::Unknown(None),
            since: now,
            last_failure: None,
            notice: None,
            wanted,
            order: None,
            failures: VecDeque::new(),
            failures_changed: false,
            is_stop_saved: false,
            history: History::GOOD,
            must_restart: false,
            left_alone: false,
            down_since: None,
            runs_on: None,
            waits_until: None,
            hang_review_at: None,
            shared_use: ProxyUse::default(),
        }
    }

    pub(crate) fn state(&self) -> &State {
        &self.state
    }

    pub(crate) fn since(&self) -> Instant {
        self.since
    }

    pub(crate) fn last_failure(&self) -> Option<&str> {
        self.last_failure.as_deref()
    }

    pub(crate) fn notice(&self) -> Option<&(ProxyNotice, Instant)> {
        self.notice.as_ref()
    }

    /// Restores the failures that were saved before a restart of vipd or a change of the settings.
    pub(crate) fn restore_failures(&mut self, now: Instant, past: &ProxyFailures) {
        let expiry = self.config.failure_expiry;
        let mut left: Vec<_> =
            past.ago.iter().filter_map(|ago| expiry.checked_sub(*ago)).take(MAX_FAILURES).collect();
        left.sort_unstable();
        self.failures = left.into_iter().map(|left| now + left).collect();
        self.last_failure.clone_from(&past.last);
        self.expire(now);
    }

    /// The failures to save; `None` if there are none.
    pub(crate) fn failure_history(&self, now: Instant, group: &str) -> Option<ProxyFailures> {
        let ago: Vec<_> = self.failures.iter().map(|at| self.ago(now, *at)).collect();
        let (group, last) = (group.to_owned(), self.last_failure.clone());
        let is_stopped = self.is_stopped_by_operator();
        (!ago.is_empty() || is_stopped).then_some(ProxyFailures { group, ago, last, is_stopped })
    }

    /// How long ago the last failure was, unless it has expired.
    pub(crate) fn last_failure_age(&self, now: Instant) -> Option<Duration> {
        self.failures.back().map(|at| self.ago(now, *at))
    }

    fn ago(&self, now: Instant, expires: Instant) -> Duration {
        self.config.failure_expiry.saturating_sub(expires.since(now))
    }

    /// Whether the failures or a stop have changed since the last call.
    pub(crate) fn take_failures_changed(&mut self) -> bool {
        let is_stopped = self.is_stopped_by_operator();
        let has_stop_changed = std::mem::replace(&mut self.is_stop_saved, is_stopped) != is_stopped;
        std::mem::take(&mut self.failures_changed) || has_stop_changed
    }

    /// The penalty of the host for this proxy. After too many failures the host cannot serve until
    /// the proxy runs again, and is chosen last until the proxy is stable.
    pub(crate) fn penalty(&self) -> u8 {
        self.history.penalty()
    }

    /// Whether the host can serve.
    pub(crate) fn is_fit(&self) -> bool {
        self.penalty() < Rank::UNFIT
    }

    /// Whether the proxy runs after repeated failures, and is not stable yet.
    pub(crate) fn runs_on_trial(&self) -> bool {
        self.wanted && matches!(self.history, History::OnTrial { .. })
    }

    /// Whether vipd keeps the proxy running.
    pub(crate) fn should_run(&self) -> bool {
        self.wanted && !self.left_alone && !self.is_stopped_by_operator()
    }

    /// Whether the proxy has failed so often that other hosts are preferred.
    pub(crate) fn has_failed_too_often(&self) -> bool {
        self.failures.len() >= self.threshold()
    }

    fn threshold(&self) -> usize {
        usize::try_from(self.config.migration_threshold).unwrap_or(usize::MAX)
    }

    /// Since when the proxy has run without any order pending.
    pub(crate) fn stable_since(&self) -> Option<Instant> {
        let is_idle = self.wanted && !self.left_alone && self.order.is_none() && !self.must_restart;
        (is_idle && matches!(self.state, State::Running(_))).then_some(self.since)
    }

    /// Restarts a running proxy that does not serve, and counts a failure. Returns whether the
    /// group stays on this host.
    pub(crate) fn restart_hung(&mut self, now: Instant, why: &str) -> bool {
        self.must_restart = true;
        self.fail(now, why)
    }

    pub(crate) fn failure_count(&self) -> u32 {
        u32::try_from(self.failures.len()).unwrap_or(u32::MAX)
    }

    pub(crate) fn is_up(&self) -> bool {
        matches!(self.state, State::Running(_) | State::Starting)
    }

    /// Since when the proxy does not run.
    pub(crate) fn down_since(&self) -> Option<Instant> {
        self.down_since
    }

    /// Whether the daemon may exit without waiting for the proxy.
    pub(crate) fn is_settled(&self) -> bool {
        if self.left_alone {
            return true;
        }
        match self.state {
            State::Stopped | State::Failed | State::Unknown(_) | State::Stuck(_) => true,
            State::Running(_) | State::Starting | State::Stopping => !self.must_stop(),
        }
    }

    /// Whether the proxy stops with vipd. Only a unit that runs on every node continues.
    pub(crate) fn must_stop(&self) -> bool {
        self.config.run == Run::Active
            || matches!(self.config.what, vipd_formats::config::ProxyKind::Command { .. })
    }

    /// Why the proxy cannot be stopped.
    pub(crate) fn stuck_reason(&self) -> Option<&str> {
        if let State::Stuck(why) = &self.state { Some(why) } else { None }
    }

    /// Why the proxy cannot be stopped, if it should be.
    pub(crate) fn failed_stop_reason(&self) -> Option<&str> {
        match &self.state {
            State::Stuck(why) if !self.wanted => Some(why),
            State::Stuck(_)
            | State::Unknown(_)
            | State::Stopped
            | State::Starting
            | State::Running(_)
            | State::Stopping
            | State::Failed => None,
        }
    }

    pub(crate) fn set_wanted(&mut self, wanted: bool) {
        if !self.wanted
            && let History::Good { start_at } = &mut self.history
        {
            *start_at = None;
        }
        self.must_restart &= wanted;
        self.wanted = wanted;
    }

    pub(crate) fn set_left_alone(&mut self, left_alone: bool) {
        self.left_alone = left_alone;
    }

    /// Forgets the failures that are older than `age`. The proxy is started at once, unless it has
    /// failed too often since.
    pub(crate) fn forget_failures(&mut self, now: Instant, age: Duration) {
        self.forget_stop(now.before(age));
        let since = (now + self.config.failure_expiry).before(age);
        let before = self.failures.len();
        self.failures.retain(|expires| *expires > since);
        self.failures_changed |= self.failures.len() != before;
        if self.has_failed_too_often() {
            return;
        }
        self.must_restart = false;
        if !self.has_operator_job() {
            self.history = History::GOOD;
        }
        if self.failures.is_empty() {
            self.last_failure = None;
        }
    }

    /// The next order to bring the proxy into the wanted state.
    pub(crate) fn next_order(&mut self, now: Instant) -> Option<ProxyOrder> {
        if self.left_alone {
            return None;
        }
        let order = match (&self.state, self.wanted) {
            (State::Stopped | State::Failed, true)
                if self.should_run() && self.history.start_at().is_none_or(|at| now >= at) =>
            {
                ProxyOrder::Start
            }
            (State::Running(_) | State::Starting, false) => ProxyOrder::Stop,
            // While the host shuts down, only the answer to an order says that the proxy has ended.
            (State::Stopping, false) if self.order.is_none() => ProxyOrder::Stop,
            (State::Running(_) | State::Starting, true) if self.must_restart => ProxyOrder::Kill,
            (
                State::Unknown(_)
                | State::Stopped
                | State::Failed
                | State::Running(_)
                | State::Starting
                | State::Stopping
                | State::Stuck(_),
                _,
            ) => return None,
        };
        // A stop would give a proxy that is being killed its whole `stop-timeout`.
        if self.order == Some(order)
            || self.order == Some(ProxyOrder::Kill) && order == ProxyOrder::Stop
        {
            return None;
        }
        self.order = Some(order);
        self.must_restart = false;
        Some(order)
    }

    /// Takes a new state of the proxy. Returns what to log.
    pub(crate) fn handle_event(&mut self, now: Instant, event: &ProxyEvent) -> Option<ProxyChange> {
        let was = std::mem::replace(&mut self.state, State::Unknown(None));

        let (state, change) = match event {
            ProxyEvent::Running { pid } => {
                self.order = None;
                let is_new = was != State::Running(*pid);
                if !self.must_restart && (is_new || !self.is_fit()) {
                    self.history = self.history.after_start(now);
                }
                (State::Running(*pid), is_new.then_some(ProxyChange::Running))
            }
            ProxyEvent::Starting => (State::Starting, None),
            ProxyEvent::Stopping => (State::Stopping, None),
            ProxyEvent::Stopped { how } => (State::Stopped, self.stopped(now, &was, how)),
            ProxyEvent::Failed { why } => {
                self.order = None;
                (State::Failed, self.fail_to_start(now, why))
            }
            ProxyEvent::Stuck { why } => {
                self.order = None;
                if self.wanted {
                    // The old process prevents the start of a new one.
                    self.history = self.history.after_failure(now, false);
                }
                (State::Stuck(why.clone()), Some(ProxyChange::Stuck(why.clone())))
            }
            ProxyEvent::Unknown { why } => {
                self.order = None;
                let is_new = !matches!(was, State::Unknown(Some(_)));
                (
                    State::Unknown(Some(why.clone())),
                    is_new.then(|| ProxyChange::Unknown(why.clone())),
                )
            }
            ProxyEvent::Notice(notice) => {
                self.notice = Some((notice.clone(), now));
                self.state = was;
                return Some(ProxyChange::Notice(notice.clone()));
            }
            ProxyEvent::Ordered(job) => {
                self.state = was;
                return self.begin_operator_job(now, *job);
            }
            ProxyEvent::NoticesEnded => {
                (self.notice, self.state) = (None, was);
                return None;
            }
        };
        if state != was {
            self.since = now;
        }
        let is_down = !matches!(state, State::Running(_) | State::Unknown(_));
        self.down_since = is_down.then(|| self.down_since.unwrap_or(now));
        self.state = state;
        self.end_operator_job();
        change
    }

    /// The proxy has stopped; `was` is its state before.
    fn stopped(&mut self, now: Instant, was: &State, how: &str) -> Option<ProxyChange> {
        let ordered_stop = matches!(self.order, Some(ProxyOrder::Stop | ProxyOrder::Kill));
        let was_up = matches!(was, State::Running(_) | State::Starting);
        let starting = self.order == Some(ProxyOrder::Start) && !was_up;
        if !starting {
            self.order = None;
        }
        let died = self.wanted && !ordered_stop && was_up && !self.is_stopped_by_operator();
        if died && *was == State::Starting {
            self.fail_to_start(now, how)
        } else if died {
            let restarting = self.fail(now, how);
            Some(ProxyChange::Died { how: how.into(), restarting })
        } else {
            ordered_stop.then_some(ProxyChange::Stopped)
        }
    }

    /// The proxy did not start. Other hosts are preferred until it runs. Further attempts that fail
    /// do not count, and are logged only if the reason is new.
    fn fail_to_start(&mut self, now: Instant, why: &str) -> Option<ProxyChange> {
        let is_repeated = matches!(self.history, History::Failed { did_not_start: true, .. });
        let is_known = is_repeated && self.last_failure.as_deref() == Some(why);

        if self.wanted && !self.left_alone {
            if is_repeated {
                self.failures.pop_back();
            }
            self.count_failure(now, why);
            self.history = self.history.after_failure(now, true);
        }
        (!is_known).then(|| ProxyChange::NotStarted { why: why.into() })
    }

    /// The proxy has crashed or hangs. Returns whether it is restarted in place.
    fn fail(&mut self, now: Instant, why: &str) -> bool {
        if self.left_alone {
            return false;
        }
        self.count_failure(now, why);

        let was_stable = self.history.gap().is_none();
        if self.has_failed_too_often() || !was_stable {
            self.history = self.history.after_failure(now, false);
            return false;
        }

        let is_first = self.failures.len() == 1;
        let start_at = if is_first { None } else { Some(now + RESTART_GAP) };
        self.history = History::Good { start_at };
        true
    }

    fn count_failure(&mut self, now: Instant, why: &str) {
        self.expire(now);
        if self.failures.len() >= MAX_FAILURES {
            self.failures.pop_front();
        }

        self.failures.push_back(now + self.config.failure_expiry);
        self.last_failure = Some(why.into());
        self.failures_changed = true;
    }

    fn expire(&mut self, now: Instant) {
        while self.failures.front().is_some_and(|at| now >= *at) {
            self.failures.pop_front();
        }
    }

    /// Removes expired failures, and ends a trial or a restart whose time is over.
    pub(crate) fn tick(&mut self, now: Instant) {
        self.expire(now);

        if self.history_ends_at().is_some_and(|at| now >= at) {
            let is_restarting = matches!(self.history, History::Restarting { .. });
            self.history = if is_restarting { History::RestartOverdue } else { History::GOOD };
        }
    }

    /// The holder cannot serve. A proxy that has failed here and must not run on a backup may have
    /// been repaired since, and only a try can show that.
    pub(crate) fn offer_another_try(&mut self, now: Instant) {
        if let History::Failed { at, gap, .. } = self.history
            && let Some(until) = self.history_ends_at()
            && now >= at + TRY_AGAIN_AFTER
        {
            self.history = History::OnTrial { until, gap };
        }
    }

    fn history_ends_at(&self) -> Option<Instant> {
        // A proxy that must not run here cannot show that it is repaired.
        let is_idle = !self.wanted && self.stuck_reason().is_none();
        match self.history {
            History::Failed { at, .. } if is_idle => Some(at + self.config.failure_expiry),
            History::OnTrial { until, .. } => Some(until),
            History::Restarting { due_at, .. } => Some(due_at),
            History::Good { .. }
            | History::Failed { .. }
            | History::RestartOverdue
            | History::Stopped(_) => None,
        }
    }

    /// When [`ProxySupervisor::next_order`] or [`ProxySupervisor::tick`] has something to do.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let is_down = matches!(self.state, State::Stopped | State::Failed);
        let awaits_start = is_down && self.should_run() && self.order.is_none();
        let start = if awaits_start { self.history.start_at() } else { None };

        let expiry = self.failures.front().copied();
        let all = [start, self.history_ends_at(), expiry, self.waits_until, self.stop_review_at()];
        all.into_iter().flatten().chain(self.hang_review_at).min()
    }

    /// Keeps a stop and the failures when the group starts again with new settings.
    pub(crate) fn inherit(&mut self, now: Instant, old: &Self, group: &str) {
        self.inherit_stop(old);
        if let Some(past) = old.failure_history(now, group) {
            self.restore_failures(now, &past);
        }
    }

    pub(crate) fn words<'a>(&'a self, group: &'a str) -> message::Proxy<'a> {
        message::Proxy { config: &self.config, group }
    }
}

#[cfg(test)]
mod tests;
