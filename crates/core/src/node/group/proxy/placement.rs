//! Whether the proxy should run on this host now, and what its checks can expect of it.

use std::time::Duration;

use vipd_formats::config::Run;
use vipd_formats::types::Instant;

use crate::health::proxy_checks::ProxyPhase;
use crate::monitoring::message;
use crate::node::event::Action;
use crate::node::group::Group;
use crate::node::out::Out;

use super::{ProxySupervisor, State};

/// How long the old holder may need to kill its proxy after `stop-timeout`, and to report that.
const KILL_TIME: Duration = Duration::from_secs(2);

impl ProxySupervisor {
    /// The node that must stop the proxy before this holder starts it.
    pub(crate) fn awaited_node(&self) -> Option<&str> {
        self.waits_until.and(self.runs_on.as_deref())
    }

    fn phase(&self, is_holder: bool) -> ProxyPhase {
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
}

impl Group {
    /// Tells the checks of the proxy whether it should answer, and counts what they have withheld
    /// for too long.
    pub(in crate::node::group) fn update_proxy_checks(&mut self, now: Instant, out: &mut Out<'_>) {
        let Some(proxy) = &self.proxy else { return };
        let phase = proxy.phase(self.is_active() || self.lifecycle.is_resuming());
        let due = self.health.follow_proxy(now, phase, proxy.config.start_timeout);
        if !due.is_empty() {
            out.push(Action::RunChecksNow(due));
        }
        while let Some(result) = self.health.overdue_result(now) {
            if let Some((changed, _)) = self.health.record(now, &result) {
                let (check, found, verdict) = (&*result.name, &*result.found, result.verdict);
                self.note(
                    now,
                    message::Check::Changed { check, found, verdict, effect: changed.effect },
                    out,
                );
            }
        }
    }

    /// Takes the other node on which the proxy runs. Returns whether that matters here.
    pub(crate) fn set_proxy_elsewhere(&mut self, node: Option<String>) -> bool {
        let Some(proxy) = &mut self.proxy else { return false };
        proxy.runs_on = node;
        proxy.waits_until.is_some() && proxy.runs_on.is_none()
    }

    /// Whether this holder waits until another node has stopped the proxy.
    pub(crate) fn awaits_proxy_stop(&self) -> bool {
        self.proxy.as_ref().is_some_and(|proxy| proxy.waits_until.is_some())
    }

    /// Starts or stops the proxy.
    pub(in crate::node::group) fn order_proxy(&mut self, now: Instant, out: &mut Out<'_>) {
        self.await_old_holder(now, out);
        let may_start =
            self.is_active() && self.addresses.all_present() && !self.awaits_proxy_stop();
        let may_go_on = self.is_active() || !self.addresses.all_gone();
        let Some(proxy) = &mut self.proxy else { return };
        proxy.set_wanted(match proxy.config.run {
            Run::Always => {
                !(self.lifecycle.is_stopping() && proxy.must_stop() && self.addresses.all_gone())
            }
            Run::Active => may_start || proxy.is_up() && may_go_on,
        });
        if let Some(order) = proxy.next_order(now) {
            out.push(Action::Proxy(self.id, order));
        }
    }

    /// A proxy that belongs only on the holder starts after the old holder has stopped it. A host
    /// that is lost cannot say so.
    fn await_old_holder(&mut self, now: Instant, out: &mut Out<'_>) {
        let may_wait = self.is_active() && !self.lifecycle.has_replaced_silent_holder();
        let since = self.since();
        let Some(proxy) = &mut self.proxy else { return };
        let until = since + proxy.config.stop_timeout + KILL_TIME;
        let was_waiting = proxy.waits_until.take().is_some();
        if let Some(node) = &proxy.runs_on
            && may_wait
            && !proxy.wanted
            && now < until
        {
            proxy.waits_until = Some(until);
            if !was_waiting {
                let words = message::Proxy { config: &proxy.config, group: &self.config.name }
                    .waits_for(node);
                self.note(now, words, out);
            }
        }
    }
}
