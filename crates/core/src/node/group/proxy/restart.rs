//! Restarts a proxy that runs and does not serve. With `restart-proxy`, that happens in place, before
//! the group moves. Otherwise a hung proxy is restarted after the move.

use std::time::Duration;

use vipd_formats::types::Instant;

use crate::health::check::HostRole;
use crate::monitoring::message;
use crate::node::group::{Group, why};
use crate::node::out::Out;

use super::{ProxySupervisor, REVIEW_INTERVAL};

/// How long a hung proxy has to recover with its connections, if no other host takes over.
const HANG_PATIENCE: Duration = Duration::from_mins(1);

impl Group {
    /// Whether the proxy has failed so often here that other hosts are preferred.
    pub(crate) fn has_failed_too_often(&self) -> bool {
        self.proxy.as_ref().is_some_and(ProxySupervisor::has_failed_too_often)
    }

    /// Restarts the proxy if a check requires it. After its start the proxy has some time to pass
    /// the check.
    pub(in crate::node::group) fn restart_in_place(&mut self, now: Instant, out: &mut Out<'_>) {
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

    /// Restarts a hung proxy as soon as that costs clients nothing.
    pub(in crate::node::group) fn restart_after_move(&mut self, now: Instant, out: &mut Out<'_>) {
        let Some(proxy) = &mut self.proxy else { return };
        proxy.hang_review_at = None;
        let (Some(started), Some(check)) = (proxy.stable_since(), self.health.hang()) else {
            return;
        };

        let mut needs = proxy.shared_use;
        needs |= self.own_proxy_use(now);
        let has_moved = !needs.has_addresses && !needs.is_needed;
        let patience = if has_moved { Duration::ZERO } else { HANG_PATIENCE };
        // Right after a start, the check may still describe the old process.
        let hung_since = check.sign_since.max(started + check.startup_grace());

        let Some(proxy) = &mut self.proxy else { return };
        if now < hung_since + patience {
            proxy.hang_review_at = Some(now + REVIEW_INTERVAL);
            return;
        }

        let why = why::describe_failing_check(check);
        let is_rare = proxy.restart_hung(now, &why);
        let words = message::Proxy { config: &proxy.config, group: &self.config.name };
        let words = words.killed_hung(&why, has_moved);
        self.note(now, words, out);
        if is_rare && has_moved {
            // The check will pass because of the restart, and not because the load has left.
            self.fitness.forget_turn();
        }
    }

    fn host_role(&self) -> HostRole {
        let serves_others = self.proxy.as_ref().is_some_and(|proxy| proxy.shared_use.has_addresses);
        if self.router.is_alone() {
            HostRole::Only
        } else if self.addresses.all_gone() && !serves_others {
            HostRole::Backup
        } else {
            HostRole::Holder
        }
    }

    /// When the supervision of the proxy has something to do.
    pub(in crate::node::group) fn proxy_deadline(&self) -> Option<Instant> {
        let proxy = self.proxy.as_ref()?;
        let restart_at =
            proxy.stable_since().and_then(|since| self.health.restart_at(since, self.host_role()));
        proxy.deadline().into_iter().chain(restart_at).chain(self.health.withheld_until()).min()
    }
}
