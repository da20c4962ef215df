//! `systemctl stop` and `systemctl restart` of the proxy, by an operator or by another program.
//!
//! Neither is a failure. A restart moves nothing if it ends in time. After a stop, this host is unfit
//! and vipd does not start the unit, unless it runs on every host and no other host serves.

use std::time::Duration;

use crate::config::Run;
use crate::group::Group;
use crate::group::out::Out;
use crate::health::proxy_checks::LONGEST_RESTART;
use crate::model::event::UnitJob;
use crate::model::faults::ProxyChange;
use crate::model::message;
use crate::types::Instant;

use super::{ProxySupervisor, State};

/// How often a host with a stopped proxy looks whether another one serves.
const REVIEW_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OperatorJob {
    Restart {
        since: Instant,
    },
    /// For example, a pooler serves no new client while it waits for the old ones to leave.
    OverdueRestart,
    Stop(Stop),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stop {
    at: Instant,
    /// Since when no other host serves the group.
    unserved_since: Option<Instant>,
    review_at: Instant,
}

impl ProxySupervisor {
    pub(crate) fn is_stopped_by_operator(&self) -> bool {
        matches!(self.operator_job, Some(OperatorJob::Stop(_)))
    }

    pub(crate) fn is_restart_overdue(&self) -> bool {
        self.operator_job == Some(OperatorJob::OverdueRestart)
    }

    /// When a restart has kept clients waiting for too long. A proxy that runs only on the holder
    /// gets longer, because a move would have to stop and start it, too.
    pub(super) fn restart_due_at(&self) -> Option<Instant> {
        let Some(OperatorJob::Restart { since }) = self.operator_job else { return None };
        Some(match self.config.run {
            Run::Always => since + LONGEST_RESTART,
            Run::Active => since + self.config.stop_timeout + self.config.start_timeout,
        })
    }

    /// In standby and under maintenance, a stop lasts only as long as those do.
    pub(super) fn begin_operator_job(&mut self, now: Instant, job: UnitJob) -> Option<ProxyChange> {
        if !self.should_run() {
            return None;
        }
        self.operator_job = Some(match job {
            UnitJob::Restart => OperatorJob::Restart { since: now },
            UnitJob::Stop => {
                OperatorJob::Stop(Stop { at: now, unserved_since: None, review_at: now })
            }
        });
        (job == UnitJob::Stop).then_some(ProxyChange::LeftStopped)
    }

    /// A restart ends with its result, and a stop when somebody starts the unit.
    pub(super) fn end_operator_job(&mut self) {
        self.operator_job.take_if(|job| match job {
            OperatorJob::Restart { .. } | OperatorJob::OverdueRestart => {
                !matches!(self.state, State::Stopping | State::Starting)
            }
            OperatorJob::Stop(_) => {
                matches!(self.state, State::Starting | State::Running(_) | State::Failed)
            }
        });
    }

    /// An operator ran `vipctl cleanup` at this time.
    pub(super) fn forget_stop(&mut self, cleaned: Instant) {
        self.operator_job
            .take_if(|job| matches!(job, OperatorJob::Stop(stop) if stop.at <= cleaned));
    }

    /// The unit stays stopped when its group gets new settings.
    pub(in crate::group) fn inherit_stop(&mut self, old: &Self) {
        if old.is_stopped_by_operator() && old.config.what == self.config.what {
            self.operator_job = old.operator_job;
        }
    }

    pub(super) fn stop_review_at(&self) -> Option<Instant> {
        let Some(OperatorJob::Stop(stop)) = self.operator_job else { return None };
        (self.config.run == Run::Always).then_some(stop.review_at)
    }
}

impl Group {
    /// Ends the stop of a proxy that clients need.
    pub(in crate::group) fn review_stop(&mut self, now: Instant, out: &mut Out<'_>) {
        if self.proxy.as_ref().and_then(ProxySupervisor::stop_review_at).is_none() {
            return;
        }
        let is_needed = !self.is_served_elsewhere(now) && !self.stopping;
        let (wait, held_since) = (self.replacement_time(), self.is_active().then(|| self.since()));
        let Some(proxy) = &mut self.proxy else { return };
        let Some(OperatorJob::Stop(stop)) = &mut proxy.operator_job else { return };
        let wait = match held_since {
            // This host got the group because no other one could take it.
            Some(since) if since > stop.at => Duration::ZERO,
            Some(_) => wait,
            // The holder may be about to start its own, which must then pass its checks.
            None => 2 * wait + self.health.rise_time(),
        };
        stop.review_at = now + REVIEW_INTERVAL;
        stop.unserved_since =
            (is_needed && !proxy.left_alone).then(|| stop.unserved_since.unwrap_or(now));
        if stop.unserved_since.is_some_and(|since| now >= since + wait) {
            proxy.operator_job = None;
            let words = message::Proxy { config: &proxy.config, group: &self.config.name }.needed();
            self.note(now, words, out);
        }
    }
}
