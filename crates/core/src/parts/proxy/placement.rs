//! Whether the proxy should run on this host now, and what its checks can expect of it.

use std::time::Duration;

use vipd_data::message::Words;
use vipd_formats::config::Run;
use vipd_formats::types::Instant;

use crate::parts::addresses::vips::Addresses;
use crate::parts::health::proxy_checks::ProxyPhase;
use crate::parts::lifecycle::Lifecycle;

use super::{ProxySupervisor, State};

/// How long the old holder may need to kill its proxy after `stop-timeout`, and to report that.
const KILL_TIME: Duration = Duration::from_secs(2);

impl ProxySupervisor {
    /// The node that must stop the proxy before this holder starts it.
    pub(crate) fn awaited_node(&self) -> Option<&str> {
        self.waits_until.and(self.runs_on.as_deref())
    }

    pub(crate) fn phase(&self, is_holder: bool) -> ProxyPhase {
        // Without a word from systemd, only the checks can find a proxy that has ended.
        let may_serve = matches!(self.state, State::Running(_) | State::Unknown(_));
        match self.config.run {
            Run::Active if is_holder && may_serve => ProxyPhase::Serving,
            Run::Active => {
                // The workers of a crashed proxy may still answer.
                let is_gone =
                    self.state == State::Stopped && !is_holder && self.failures.is_empty();
                ProxyPhase::Absent { stopped_since: is_gone.then_some(self.since) }
            }
            Run::Always if self.is_restarted_by_operator() => ProxyPhase::Restarting,
            Run::Always => ProxyPhase::Serving,
        }
    }

    /// Records the other node on which the proxy runs. Returns whether that ends a wait.
    pub(crate) fn set_elsewhere(&mut self, node: Option<String>) -> bool {
        self.runs_on = node;
        self.awaits_stop() && self.runs_on.is_none()
    }

    /// Whether this holder waits until another node has stopped the proxy.
    pub(crate) fn awaits_stop(&self) -> bool {
        self.waits_until.is_some()
    }

    /// A proxy that belongs only on the holder starts after the old holder has stopped it. A host that is
    /// lost cannot say so. Returns what to log when the wait begins.
    pub(crate) fn await_old_holder(
        &mut self,
        now: Instant,
        lifecycle: &Lifecycle,
        group: &str,
    ) -> Option<Words> {
        let was_waiting = self.waits_until.take().is_some();
        let node = self.runs_on.as_ref()?;

        let may_wait = lifecycle.is_active() && !lifecycle.has_replaced_silent_holder();
        let until = lifecycle.since() + self.config.stop_timeout + KILL_TIME;
        if !may_wait || self.wanted || now >= until {
            return None;
        }

        self.waits_until = Some(until);
        if was_waiting { None } else { Some(self.words(group).waits_for(node)) }
    }

    /// Decides whether the proxy should run on this host.
    pub(crate) fn follow_group(&mut self, lifecycle: &Lifecycle, addresses: &Addresses) {
        let may_start = lifecycle.is_active() && addresses.all_present() && !self.awaits_stop();
        let may_go_on = lifecycle.is_active() || !addresses.all_gone();
        let ends_with_group = lifecycle.is_stopping() && self.must_stop() && addresses.all_gone();

        self.set_wanted(match self.config.run {
            Run::Always => !ends_with_group,
            Run::Active => may_start || (self.is_up() && may_go_on),
        });
    }
}
