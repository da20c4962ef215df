//! `systemctl stop` and `systemctl restart` of the proxy, by an operator or by another program.
//!
//! Neither is a failure. A restart moves nothing if it ends in time. After a stop, this host is unfit
//! and vipd does not start the unit, unless it runs on every host and no other host serves. A database is
//! not started even then, because somebody may be restoring it.

use std::time::Duration;

use vipd_data::event::UnitJob;
use vipd_data::status::faults::ProxyChange;
use vipd_formats::config::Run;
use vipd_formats::types::Instant;

use crate::parts::health::proxy_checks::{LONGEST_REFUSAL, LONGEST_RESTART};

use super::history::History;
use super::{ProxySupervisor, REVIEW_INTERVAL, State};

impl ProxySupervisor {
    pub(crate) fn is_stopped_by_operator(&self) -> bool {
        matches!(self.history, History::Stopped(_))
    }

    pub(super) fn is_restarted_by_operator(&self) -> bool {
        matches!(self.history, History::Restarting { .. } | History::RestartOverdue)
    }

    pub(super) fn has_operator_job(&self) -> bool {
        self.is_stopped_by_operator() || self.is_restarted_by_operator()
    }

    /// Whether a restart that a takeover has caused is under way, and has time left.
    pub(crate) fn restarts_for_takeover(&self) -> bool {
        matches!(self.history, History::Restarting { follows_takeover: true, .. })
    }

    pub(crate) fn is_restart_overdue(&self) -> bool {
        self.history == History::RestartOverdue
    }

    /// How long a restart may take. A proxy that runs only on the holder gets longer,
    /// because a move would have to stop and start it, too.
    fn longest_restart(&self) -> Duration {
        match self.config.run {
            Run::Always => LONGEST_RESTART,
            Run::Active => self.config.stop_timeout + self.config.start_timeout,
        }
    }

    /// This host has clients, so a restart that is under way gets less time.
    pub(crate) fn hurry_restart(&mut self, now: Instant) {
        if let History::Restarting { due_at, follows_takeover: false } = &mut self.history
            && self.config.run == Run::Always
        {
            *due_at = (now + LONGEST_REFUSAL).min(*due_at);
        }
    }

    /// Whether a stop is in force that does not end when clients need the proxy.
    fn has_lasting_stop(&self) -> bool {
        self.is_stopped_by_operator() && self.config.is_database_server()
    }

    /// Continues a stop after a restart of vipd. That of a proxy which runs only on the holder would not end
    /// when clients need it, so it ends here.
    pub(crate) fn restore_stop(&mut self, now: Instant) {
        if self.config.run == Run::Always || self.config.is_database_server() {
            self.history = History::stopped(now);
        }
        self.is_stop_saved = true;
    }

    /// In standby and under maintenance, the stop of a proxy lasts only as long as those do.
    pub(super) fn begin_operator_job(&mut self, now: Instant, job: UnitJob) -> Option<ProxyChange> {
        // Any other service is needed more than it could be harmed by a start.
        let job = match job {
            UnitJob::CleanExit if self.config.is_database_server() => UnitJob::Stop,
            UnitJob::CleanExit => return None,
            UnitJob::Stop | UnitJob::Restart | UnitJob::RestartInHook => job,
        };

        let is_lasting_stop = job == UnitJob::Stop && self.config.is_database_server();
        let counts = self.should_run() || (is_lasting_stop && self.wanted && self.left_alone);
        if !counts {
            return None;
        }

        if job == UnitJob::Stop {
            self.history = History::stopped(now);
            return Some(ProxyChange::LeftStopped);
        }

        // A proxy that has failed must run before it counts again.
        if self.is_fit() {
            self.history = History::Restarting {
                due_at: now + self.longest_restart(),
                follows_takeover: job == UnitJob::RestartInHook,
            };
        }
        None
    }

    /// A restart ends with its result, and a stop when somebody starts the unit.
    pub(super) fn end_operator_job(&mut self) {
        let has_result = !matches!(self.state, State::Stopping | State::Starting);
        let was_started = matches!(self.state, State::Starting | State::Running(_) | State::Failed);
        if (self.is_restarted_by_operator() && has_result)
            || (self.is_stopped_by_operator() && was_started)
        {
            self.history = History::GOOD;
        }
    }

    /// An operator ran `vipctl cleanup` at this time.
    pub(super) fn forget_stop(&mut self, cleaned: Instant) {
        if matches!(self.history, History::Stopped(stop) if stop.at <= cleaned) {
            self.history = History::GOOD;
        }
    }

    /// The unit stays stopped when its group gets new settings.
    pub(super) fn inherit_stop(&mut self, old: &Self) {
        if old.is_stopped_by_operator() && old.config.what == self.config.what {
            self.history = old.history;
        }
    }

    pub(crate) fn stop_review_at(&self) -> Option<Instant> {
        let History::Stopped(stop) = self.history else { return None };
        (self.config.run == Run::Always && !self.has_lasting_stop()).then_some(stop.review_at)
    }

    /// Ends the stop of a proxy that clients have needed for too long. `wait` is the time in which another
    /// host would take over, and `rise_time` that in which the checks of a started proxy pass. Returns
    /// whether the stop has ended.
    pub(crate) fn review_stop(
        &mut self,
        now: Instant,
        is_needed: bool,
        held_since: Option<Instant>,
        wait: Duration,
        rise_time: Duration,
    ) -> bool {
        let History::Stopped(stop) = &mut self.history else { return false };
        stop.review_at = now + REVIEW_INTERVAL;
        if !is_needed || self.left_alone {
            stop.unserved_since = None;
            return false;
        }

        let wait = match held_since {
            // This host got the group because no other one could take it.
            Some(since) if since > stop.at => Duration::ZERO,
            Some(_) => wait,
            // The holder may be about to start its own, which must then pass its checks.
            None => 2 * wait + rise_time,
        };
        let is_over = now >= *stop.unserved_since.get_or_insert(now) + wait;
        if is_over {
            self.history = History::GOOD;
        }
        is_over
    }
}
