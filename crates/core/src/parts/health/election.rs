//! What a holder with a silent Patroni does while the other members elect a new primary.
//!
//! Its server goes on confirming writes that the new primary will never get. So it gives the addresses up
//! when the leader key has expired. The election may have no winner, so it returns after some time.

use std::time::Duration;

use vipd_formats::config::Effect;
use vipd_formats::types::Instant;

use super::check::Health;

/// How long the addresses wait for a promotion.
const PROMOTION_TIME: Duration = Duration::from_secs(15);
/// How long the old holder then has to take them again. After a longer absence, it may have missed a promotion.
const RETURN_TIME: Duration = Duration::from_secs(15);

/// The election, as one check of the role sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Election {
    /// None is known since the check last had a result.
    #[default]
    None,
    /// This host must not serve.
    Running { until: Instant },
    /// Nobody was promoted, so this host may take the addresses, although the check has no result.
    Failed { until: Instant },
    /// The others go on saying that the key has expired, which is no reason to give up again.
    Over,
}

impl Health {
    /// Takes for which checks another host says that the leader key has expired. Call this only on a holder
    /// that could return. Returns whether it must give up.
    pub(crate) fn begin_elections(
        &mut self,
        now: Instant,
        has_expired: impl Fn(&str) -> bool,
    ) -> bool {
        let mut has_begun = false;
        for check in self.checks.iter_mut().filter(|k| k.effect == Effect::Role && k.is_unknown()) {
            if check.election == Election::None && has_expired(&check.name) {
                check.election = Election::Running { until: now + PROMOTION_TIME };
                has_begun = true;
            }
        }
        has_begun
    }

    pub(crate) fn follow_elections(&mut self, now: Instant) {
        for check in &mut self.checks {
            check.election = match check.election {
                _ if !check.is_unknown() || check.passes_elsewhere => Election::None,
                Election::Running { until } if now >= until => {
                    Election::Failed { until: now + RETURN_TIME }
                }
                Election::Failed { until } if now >= until => Election::Over,
                same @ (Election::None
                | Election::Running { .. }
                | Election::Failed { .. }
                | Election::Over) => same,
            };
        }
    }

    /// When an election has ended without a winner, while this host may still return for that reason.
    pub(crate) fn election_failed_at(&self) -> Option<Instant> {
        let times = self.checks.iter().filter_map(|check| match check.election {
            Election::Failed { until } => Some(until.before(RETURN_TIME)),
            Election::None | Election::Running { .. } | Election::Over => None,
        });
        times.max()
    }

    /// When [`Health::follow_elections`] is due.
    pub(crate) fn election_deadline(&self) -> Option<Instant> {
        let deadlines = self.checks.iter().filter_map(|check| match check.election {
            Election::Running { until } | Election::Failed { until } => Some(until),
            Election::None | Election::Over => None,
        });
        deadlines.min()
    }
}
