//! What the proxy's past means for its host, and when vipd may start it again.

use std::time::Duration;

use vipd_data::status::rank::Rank;
use vipd_formats::backoff::Backoff;
use vipd_formats::types::Instant;

/// The pause before the second and each later restart. The first restart is immediate.
pub(super) const RESTART_GAP: Duration = Duration::from_secs(1);
/// If a proxy does not start or has failed too often, that pause doubles.
const RESTART_GAPS: Backoff = Backoff::new(RESTART_GAP, Duration::from_secs(10));
/// How long a proxy that has failed must run before its host is as good as others.
const STABLE_AFTER: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum History {
    /// Nothing speaks against this host. A proxy that has crashed is restarted in place, at once or
    /// at `start_at`.
    Good { start_at: Option<Instant> },
    /// The proxy does not start, or has failed too often. It is tried again `gap` after `at`.
    Failed { at: Instant, gap: Duration, did_not_start: bool },
    /// The proxy may work again. Its host is chosen last until that is certain.
    OnTrial { until: Instant, gap: Duration },
    /// An operator restarts the proxy. If the takeover has caused that, the next one would do the same.
    Restarting { due_at: Instant, follows_takeover: bool },
    /// That takes too long. For example, a pooler waits for its old clients to leave.
    RestartOverdue,
    /// An operator has stopped the proxy.
    Stopped(Stop),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stop {
    pub(super) at: Instant,
    /// Since when no other host serves the group.
    pub(super) unserved_since: Option<Instant>,
    pub(super) review_at: Instant,
}

impl History {
    pub(super) const GOOD: Self = Self::Good { start_at: None };

    pub(super) fn stopped(now: Instant) -> Self {
        Self::Stopped(Stop { at: now, unserved_since: None, review_at: now })
    }

    pub(super) fn penalty(self) -> u8 {
        match self {
            Self::Good { .. } | Self::Restarting { .. } => 0,
            Self::OnTrial { .. } => Rank::LAST_RESORT,
            Self::Failed { .. } | Self::RestartOverdue | Self::Stopped(_) => Rank::UNFIT,
        }
    }

    /// The proxy is not started before this time.
    pub(super) fn start_at(self) -> Option<Instant> {
        match self {
            Self::Good { start_at } => start_at,
            Self::Failed { at, gap, .. } => Some(at + gap),
            Self::OnTrial { .. }
            | Self::Restarting { .. }
            | Self::RestartOverdue
            | Self::Stopped(_) => None,
        }
    }

    /// The pause after the last failure; `None` if the proxy has been stable since.
    pub(super) fn gap(self) -> Option<Duration> {
        match self {
            Self::Failed { gap, .. } | Self::OnTrial { gap, .. } => Some(gap),
            Self::Good { .. }
            | Self::Restarting { .. }
            | Self::RestartOverdue
            | Self::Stopped(_) => None,
        }
    }

    /// The entry after a failure that makes the host unfit. The first pause is short, because no
    /// other host may be able to serve.
    pub(super) fn after_failure(self, now: Instant, did_not_start: bool) -> Self {
        let gap = RESTART_GAPS.after(self.gap().unwrap_or_default());
        Self::Failed { at: now, gap, did_not_start }
    }

    /// The entry when a new process runs.
    pub(super) fn after_start(self, now: Instant) -> Self {
        self.gap().map_or(Self::GOOD, |gap| Self::OnTrial { until: now + STABLE_AFTER, gap })
    }
}
