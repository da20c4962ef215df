//! When a host whose HAProxy has no server is unfit.

use std::sync::Arc;
use std::time::Duration;

use vipd_data::event::check::CheckResult;
use vipd_formats::config::Probe;
use vipd_formats::types::Instant;
use vipd_formats::wire::offer::Backends;

use crate::parts::offer;

use super::check::{CheckState, Health};

/// For how long a host must have had no server while another one had some. When the servers change
/// their roles, the proxies notice that some seconds apart.
const COMPARED_FOR: Duration = Duration::from_secs(10);
/// HAProxy may take this long to notice a loss, so an order within that time may have come after it.
const NOTICED_WITHIN: Duration = Duration::from_secs(15);

/// What one check knows about the servers of HAProxy.
#[derive(Clone, Debug, Default)]
pub(crate) struct Servers {
    /// See [`offer::Haproxy`] for these two.
    pub(crate) backends: Option<Arc<Backends>>,
    pub(crate) has_any: Option<bool>,
    /// When an operator last took a server out.
    ordered_at: Instant,
    /// When the last usable server was seen to go.
    served_until: Instant,
    /// When `has_any` last changed.
    pub(crate) since: Instant,
    /// Since when another host could serve in place of this one.
    relief_since: Option<Instant>,
    /// This host is unfit, because only other hosts have a server.
    pub(super) is_behind: bool,
}

impl Servers {
    pub(super) fn record(&mut self, now: Instant, result: &CheckResult) {
        let (before, found) = (self.backends.as_deref(), result.backends.as_deref());
        let has_any = found.and_then(offer::has_server);

        // Neither an order after the loss begins a window, nor one that a new run finds beside a usable server.
        let may_begin_window =
            if before.is_some() { self.has_any != Some(false) } else { has_any != Some(true) };
        let changed =
            found.filter(|found| before.is_none_or(|before| !std::ptr::eq(before, *found)));
        if may_begin_window && changed.is_some_and(|found| offer::has_new_order(before, found)) {
            self.ordered_at = now;
        }

        let cannot_run = result.verdict.is_none();
        if result.backends.is_some() || cannot_run {
            self.backends.clone_from(&result.backends);
        }
        self.set(now, has_any);
    }

    /// See [`offer::Haproxy`].
    pub(crate) fn has_lost_last(&self) -> bool {
        self.has_any == Some(false) && self.served_until >= self.ordered_at + NOTICED_WITHIN
    }

    pub(super) fn set(&mut self, now: Instant, has_any: Option<bool>) {
        if self.has_any != has_any {
            if self.has_any == Some(true) {
                self.served_until = now;
            }
            self.has_any = has_any;
            self.since = now;
            self.is_behind = false;
        }
    }

    /// `None` unless there is no server. Then it says whether an operator has taken some out.
    pub(crate) fn shortage(&self) -> Option<Shortage> {
        let backends = self.backends.as_deref().filter(|_| self.has_any == Some(false))?;
        Some(if offer::has_taken_out(backends) { Shortage::TakenOut } else { Shortage::Lost })
    }
}

/// Why HAProxy has no server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shortage {
    Lost,
    TakenOut,
}

impl CheckState {
    /// Whether the check asks HAProxy about all of its servers.
    pub(crate) fn counts_servers(&self) -> bool {
        matches!(self.probe(), Probe::Haproxy { backend: None, .. })
    }

    /// Since when another host could have served, and this one has had no server.
    fn behind_since(&self) -> Option<Instant> {
        let since = self.servers.since.max(self.servers.relief_since?);
        (self.servers.has_any == Some(false) && self.disqualifies()).then_some(since)
    }
}

impl Health {
    /// Takes for which checks another host could serve instead. Returns whether this host's penalty may
    /// have changed.
    pub(crate) fn set_relief(&mut self, now: Instant, has_relief: impl Fn(&str) -> bool) -> bool {
        let mut has_changed = false;
        for check in self.checks.iter_mut().filter(|check| check.counts_servers()) {
            let since = check.servers.relief_since.unwrap_or(now);
            check.servers.relief_since = has_relief(&check.name).then_some(since);

            let is_behind = check.behind_since().is_some_and(|at| now >= at + COMPARED_FOR);
            has_changed |= is_behind != check.servers.is_behind;
            check.servers.is_behind = is_behind;
        }
        has_changed
    }

    /// Since when this host has had no server, if it is unfit because only other hosts reach one.
    pub(crate) fn lacks_servers_since(&self) -> Option<Instant> {
        let all = self.checks.iter().map(|check| &check.servers);
        all.filter(|servers| servers.is_behind).map(|servers| servers.since).min()
    }

    /// Whether it will be, if nothing changes.
    pub(super) fn may_lack_servers(&self) -> bool {
        self.checks.iter().any(|check| check.behind_since().is_some())
    }
}

#[cfg(test)]
mod tests {
    use vipd_formats::wire::offer::Backend;
    use vipd_formats::wire::offer::ServerState::{self, Failed, TakenOut, Up};

    use super::*;

    /// Each step has its second, and the states of three servers.
    fn has_lost_last(steps: &[(u64, [ServerState; 3])]) -> bool {
        let mut known = Servers::default();
        for (second, states) in steps {
            let servers = ["a", "b", "c"].map(str::to_owned).into_iter().zip(*states).collect();
            let backends = [("app".to_owned(), Backend { servers, ..Backend::default() })].into();
            let result = CheckResult {
                verdict: Some(true),
                backends: Some(Arc::new(backends)),
                ..CheckResult::default()
            };
            known.record(Instant::BOOT + Duration::from_secs(100 + second), &result);
        }
        known.has_lost_last()
    }

    #[test]
    fn only_an_order_shortly_before_the_loss_begins_a_window() {
        let (up, ordered, lost) = ([Up; 3], [TakenOut, Up, Up], [TakenOut, Failed, Failed]);

        assert!(has_lost_last(&[(0, up), (1, ordered), (20, lost)]));
        assert!(!has_lost_last(&[(0, up), (15, ordered), (20, lost)]));
        assert!(!has_lost_last(&[(0, up), (1, ordered), (20, [TakenOut; 3])]));

        let late = [TakenOut, TakenOut, Failed];
        assert!(has_lost_last(&[(0, up), (1, ordered), (20, lost), (25, late)]));

        assert!(has_lost_last(&[(0, ordered), (4, lost)]), "after a restart of vipd");
        assert!(!has_lost_last(&[(0, lost)]), "a new run cannot know");
    }
}
