//! Restarts the proxy in place if a check says that it does not serve, before the group moves.

use crate::group::out::Out;
use crate::group::{Group, why};
use crate::health::check::HostRole;
use crate::model::message;
use crate::types::Instant;

use super::ProxySupervisor;

impl Group {
    /// Whether the proxy has failed so often here that other hosts are preferred.
    pub(crate) fn has_failed_too_often(&self) -> bool {
        self.proxy.as_ref().is_some_and(ProxySupervisor::has_failed_too_often)
    }

    /// Restarts the proxy if a check requires it. After its start the proxy has some time to pass
    /// the check.
    pub(in crate::group) fn restart_hung_proxy(&mut self, now: Instant, out: &mut Out<'_>) {
        let host_role = self.host_role();
        let Some(proxy) = &mut self.proxy else { return self.health.count_all_failures() };
        if proxy.is_left_alone() || !proxy.is_fit() {
            self.health.count_all_failures();
        }
        self.health.count_failures_without_restart(host_role);
        let Some(since) = proxy.stable_since() else { return };
        let Some(check) = self.health.failure_to_restart_for(now, since, host_role) else { return };
        let why = why::describe_failing_check(check);
        let restarting = proxy.restart_hung(now, &why);
        if !restarting {
            self.health.count_all_failures();
        }
        let words = message::Proxy { config: &proxy.config, group: &self.config.name };
        let words = words.killed(&why, proxy.failure_count(), restarting);
        self.note(now, words, out);
    }

    fn host_role(&self) -> HostRole {
        if self.destinations.is_empty() {
            HostRole::Only
        } else if self.addresses.all_gone() {
            HostRole::Backup
        } else {
            HostRole::Holder
        }
    }

    /// When the supervision of the proxy has something to do.
    pub(in crate::group) fn proxy_deadline(&self) -> Option<Instant> {
        let proxy = self.proxy.as_ref()?;
        let restart_at =
            proxy.stable_since().and_then(|since| self.health.restart_at(since, self.host_role()));
        proxy.deadline().into_iter().chain(restart_at).chain(self.health.withheld_until()).min()
    }
}
