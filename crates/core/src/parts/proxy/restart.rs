//! Restarts a proxy that runs and does not serve. With `restart-proxy`, that happens in place, before
//! the group moves. Otherwise a hung proxy is restarted after the move.

use std::time::Duration;

use vipd_data::message::Words;
use vipd_formats::types::Instant;

use crate::parts::addresses::vips::Addresses;
use crate::parts::health::check::{CheckState, Health, HostRole};

use super::{ProxySupervisor, ProxyUse, REVIEW_INTERVAL};

/// How long a hung proxy has to recover with its connections, if no other host takes over.
const HANG_PATIENCE: Duration = Duration::from_mins(1);

impl ProxySupervisor {
    /// Restarts the proxy if a check requires it, and returns what to log. After its start, the proxy
    /// has some time to pass the check.
    pub(crate) fn restart_in_place(
        &mut self,
        now: Instant,
        health: &mut Health,
        role: HostRole,
        group: &str,
    ) -> Option<Words> {
        if self.left_alone || !self.is_fit() {
            health.count_all_failures();
        }
        health.count_failures_without_restart(role);

        let why =
            health.failure_to_restart_for(now, self.stable_since()?, role)?.describe_failure();
        let stays = self.restart_hung(now, &why);
        if !stays {
            health.count_all_failures();
        }
        Some(self.words(group).killed(&why, self.failure_count(), stays))
    }

    /// Restarts a hung proxy as soon as that costs clients nothing. `hang` is the check that shows a
    /// hang, with what the group needs from the proxy. Returns what to log.
    pub(crate) fn restart_after_move(
        &mut self,
        now: Instant,
        hang: Option<(&CheckState, ProxyUse)>,
        group: &str,
    ) -> Option<Words> {
        self.hang_review_at = None;
        let (check, mut needs) = hang?;
        needs |= self.shared_use;

        let has_moved = !needs.has_addresses && !needs.is_needed;
        let patience = if has_moved { Duration::ZERO } else { HANG_PATIENCE };
        // Right after a start, the check may still describe the old process.
        let hung_since = check.sign_since.max(self.stable_since()? + check.startup_grace());
        if now < hung_since + patience {
            self.hang_review_at = Some(now + REVIEW_INTERVAL);
            return None;
        }

        let why = check.describe_failure();
        self.restart_hung(now, &why);
        Some(self.words(group).killed_hung(&why, has_moved))
    }

    pub(crate) fn host_role(&self, is_alone: bool, addresses: &Addresses) -> HostRole {
        if is_alone {
            HostRole::Only
        } else if addresses.all_gone() && !self.shared_use.has_addresses {
            HostRole::Backup
        } else {
            HostRole::Holder
        }
    }
}
