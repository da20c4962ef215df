//! When a better node takes a group from a live holder. Groups with and without a lease follow the
//! same rules:
//!
//! * **Health**: the holder lost more points through failing checks than this node, by more than
//!   `stickiness`, or cannot serve at all. This node first runs its own checks again.
//! * **Preference**: this node is as healthy as the holder, and has fewer anti-affinity conflicts or
//!   a higher priority. Only with `preempt`, and after `preempt-delay`.
//!
//! Both compare two ranks. In plain VRRP, the better node then takes over by itself. Otherwise it
//! asks the holder, which decides in `health::handover`.
//!
//! `config/rules/ineffective.rs` repeats the threshold for health, to warn of weights that can
//! never reach it. Change both together.

use std::time::Duration;

use vipd_data::status::rank::Rank;
use vipd_formats::types::Instant;

/// The settings of a group for takeovers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct TakeoverPolicy {
    /// By how many points the holder's health must be worse than this node's.
    pub stickiness: u8,
    /// How long this node has to be preferred before it takes the group from a healthy holder;
    /// `None` if it never does.
    pub preempt_after: Option<Duration>,
}

/// In what a node is better than the holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Advantage {
    /// Its health.
    Health,
    /// Anti-affinity or priority.
    Preference,
}

impl TakeoverPolicy {
    /// Whether a node of rank `node` may take the group from a holder of rank `holder`.
    pub fn advantage(&self, node: Rank, holder: Rank) -> Option<Advantage> {
        if node.is_healthier(holder, self.stickiness) {
            Some(Advantage::Health)
        } else if self.preempt_after.is_some() && node.is_preferred(holder) {
            Some(Advantage::Preference)
        } else {
            None
        }
    }
}

/// This node's chance to take one group from its holder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Takeover {
    /// Since when this node is preferred to the holder.
    preferred_since: Option<Instant>,
}

impl Takeover {
    /// Whether this node, of rank `own`, takes the group from `holder` now. `is_confirmed`: its
    /// checks have run again since the holder's health became worse.
    pub(crate) fn decide(
        &mut self,
        now: Instant,
        policy: TakeoverPolicy,
        (own, holder): (Rank, Rank),
        is_confirmed: bool,
    ) -> Option<Advantage> {
        if !own.is_preferred(holder) {
            self.preferred_since = None;
        }
        let advantage = policy.advantage(own, holder)?;
        let is_due = match advantage {
            Advantage::Health => is_confirmed,
            Advantage::Preference => {
                self.preferred_since.get_or_insert(now);
                self.preempts_at(policy).is_some_and(|at| now >= at)
            }
        };
        is_due.then_some(advantage)
    }

    /// When this node takes the group because it is preferred.
    pub(crate) fn preempts_at(&self, policy: TakeoverPolicy) -> Option<Instant> {
        Some(self.preferred_since? + policy.preempt_after?)
    }

    /// There is no other holder any more.
    pub(crate) fn reset(&mut self) {
        self.preferred_since = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipd_formats::types::Priority;

    const DELAY: Duration = Duration::from_secs(5);

    fn decide(policy: TakeoverPolicy, own: Rank, holder: Rank) -> [Option<Advantage>; 3] {
        let start = Instant::from_nanos(1_000_000_000);
        let mut takeover = Takeover::default();
        [(start, false), (start, true), (start + DELAY, false)]
            .map(|(now, confirmed)| takeover.decide(now, policy, (own, holder), confirmed))
    }

    #[test]
    fn a_healthier_node_takes_over_once_its_checks_have_confirmed_that() {
        let policy = TakeoverPolicy { stickiness: 10, preempt_after: None };
        let healthy = Rank::new(Priority(50), 0);
        let unfit = Rank::new(Priority(200), Rank::UNFIT);
        assert_eq!(decide(policy, healthy, unfit), [None, Some(Advantage::Health), None]);
        let slightly_worse = Rank::new(Priority(200), 10);
        assert_eq!(decide(policy, healthy, slightly_worse), [None; 3], "within the stickiness");
    }

    #[test]
    fn a_preferred_node_takes_over_after_the_delay_and_only_with_preempt() {
        let high = Rank::new(Priority(200), 0);
        let low = Rank::new(Priority(50), 0);
        let preempt = TakeoverPolicy { stickiness: 0, preempt_after: Some(DELAY) };
        assert_eq!(decide(preempt, high, low), [None, None, Some(Advantage::Preference)]);
        assert_eq!(decide(preempt, low, high), [None; 3]);
        assert_eq!(decide(TakeoverPolicy { preempt_after: None, ..preempt }, high, low), [None; 3]);
    }
}
