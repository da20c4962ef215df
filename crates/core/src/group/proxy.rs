//! Tells the [supervisor of the proxy](crate::parts::proxy) about the group, and carries out its orders.

use std::time::Duration;

use vipd_data::event::check::CheckResult;
use vipd_data::event::{Action, ProxyEvent};
use vipd_data::message;
use vipd_data::message::words::proxy_name;
use vipd_formats::config::{Hook, On};
use vipd_formats::types::Instant;

use crate::parts::health::check::CheckState;
use crate::parts::health::fitness::replacement_time;
use crate::parts::out::Out;
use crate::parts::proxy::{ProxySupervisor, ProxyUse};

use super::Group;

/// For this long after a takeover, a hook that has ended may still be the cause of a restart.
const AFTER_TAKEOVER: Duration = Duration::from_secs(2);

impl Group {
    /// Whether this host has just taken the group, and has called this hook of its own for that.
    pub(crate) fn has_just_called(&self, now: Instant, hook: &Hook) -> bool {
        self.lifecycle.held_since().is_some_and(|at| now <= at + AFTER_TAKEOVER)
            && hook.is_about(&self.config.name)
            && hook.is_own_script_for(&[On::Active])
    }

    /// Handles a new state of the proxy.
    pub(crate) fn proxy_changed(&mut self, now: Instant, event: &ProxyEvent, out: &mut Out<'_>) {
        let has_clients = self.has_clients();
        let Some(proxy) = &mut self.proxy else { return };
        let change = proxy.handle_event(now, event);
        if has_clients {
            proxy.hurry_restart(now);
        }

        if let Some(change) = change {
            let words =
                proxy.words(&self.config.name).changed(&change, proxy.why_left_alone(&self.limits));
            self.note(now, words, out);
        }
    }

    /// Ends the stop of a proxy that clients need.
    pub(super) fn review_stop(&mut self, now: Instant, out: &mut Out<'_>) {
        if self.proxy.as_ref().and_then(ProxySupervisor::stop_review_at).is_none() {
            return;
        }

        let is_needed = !self.is_served_elsewhere(now) && !self.lifecycle.is_stopping();
        let wait = replacement_time(&self.config, &self.health);
        if let Some(proxy) = &mut self.proxy
            && proxy.review_stop(
                now,
                is_needed,
                self.lifecycle.held_since(),
                wait,
                self.health.rise_time(),
            )
        {
            out.note(now, &self.config.name, proxy.words(&self.config.name).needed());
        }
    }

    /// Tells the checks of the proxy whether it should answer, and counts what they have withheld
    /// for too long.
    pub(super) fn update_proxy_checks(&mut self, now: Instant, out: &mut Out<'_>) {
        let Some(proxy) = &self.proxy else { return };
        let phase = proxy.phase(self.lifecycle.is_held());
        out.run_checks(self.health.follow_proxy(now, phase, proxy.config.start_timeout));

        while let Some(result) = self.health.overdue_result(now) {
            let Some((CheckState { effect, .. }, _)) = self.health.record(now, &result) else {
                continue;
            };
            let CheckResult { name: ref check, ref found, verdict, .. } = result;
            self.note(now, message::Check::Changed { check, found, verdict, effect }, out);
        }
    }

    pub(super) fn restart_in_place(&mut self, now: Instant, out: &mut Out<'_>) {
        // A restart would cut the clients of a drain, and a check may fail only because of that drain.
        if self.is_draining() {
            return self.health.count_all_failures();
        }

        let Some(proxy) = &mut self.proxy else { return self.health.count_all_failures() };
        let role = proxy.host_role(self.router.is_alone(), &self.addresses);
        if let Some(words) = proxy.restart_in_place(now, &mut self.health, role, &self.config.name)
        {
            self.note(now, words, out);
        }
    }

    pub(super) fn restart_after_move(&mut self, now: Instant, out: &mut Out<'_>) {
        let hang = self.health.hang().map(|check| (check, self.own_proxy_use(now)));
        let Some(proxy) = &mut self.proxy else { return };
        if let Some(words) = proxy.restart_after_move(now, hang, &self.config.name) {
            self.note(now, words, out);
        }
    }

    /// Starts or stops the proxy.
    pub(super) fn order_proxy(&mut self, now: Instant, out: &mut Out<'_>) {
        let Some(proxy) = &mut self.proxy else { return };
        if let Some(words) = proxy.await_old_holder(now, &self.lifecycle, &self.config.name) {
            out.note(now, &self.config.name, words);
        }

        proxy.follow_group(&self.lifecycle, &self.addresses);
        if let Some(order) = proxy.next_order(now) {
            out.push(Action::Proxy(self.id, order));
        }
    }

    /// When the supervision of the proxy has something to do.
    pub(super) fn proxy_deadline(&self) -> Option<Instant> {
        let proxy = self.proxy.as_ref()?;
        let role = proxy.host_role(self.router.is_alone(), &self.addresses);
        let restart_at = proxy.stable_since().and_then(|since| self.health.restart_at(since, role));
        let restart_at = if self.is_draining() { None } else { restart_at };
        [proxy.deadline(), restart_at, self.health.withheld_until()].into_iter().flatten().min()
    }

    /// Whether the proxy refuses clients for a reason that would follow the address.
    pub(crate) fn restarts_for_takeover(&self) -> bool {
        self.proxy.as_ref().is_some_and(ProxySupervisor::restarts_for_takeover)
    }

    /// Whether the proxy has failed so often here that other hosts are preferred.
    pub(crate) fn has_failed_too_often(&self) -> bool {
        self.proxy.as_ref().is_some_and(ProxySupervisor::has_failed_too_often)
    }

    /// The proxy that did not stop in time, and why.
    pub(crate) fn proxy_stuck(&self) -> Option<(String, &str)> {
        let proxy = self.proxy.as_ref()?;
        Some((proxy_name(&proxy.config), proxy.failed_stop_reason()?))
    }

    /// What this group alone needs from its proxy.
    pub(crate) fn own_proxy_use(&self, now: Instant) -> ProxyUse {
        ProxyUse {
            has_addresses: !self.addresses.all_gone(),
            is_needed: !self.is_served_elsewhere(now) && self.forbidden().is_none(),
            is_in_maintenance: self.is_in_maintenance(),
        }
    }

    /// Records what all groups with this proxy need. Returns whether that has changed.
    pub(crate) fn share_proxy(&mut self, now: Instant, all: ProxyUse, out: &mut Out<'_>) -> bool {
        let Some(proxy) = &mut self.proxy else { return false };
        if !proxy.share(all) {
            return false;
        }

        proxy.follow_limits(&self.limits);
        self.settle(now, out);
        true
    }
}
