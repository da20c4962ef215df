//! Ranks hosts for a group: by health first, then by anti-affinity, then by the configured
//! priority.
//!
//! Adverts and reports carry only the effective priority. 1 means that the host is unfit. Every
//! node knows the configured priorities of all nodes, so it can work out a host's penalty from the
//! difference. It counts the anti-affinity conflicts itself, as every node sees which node holds
//! what.

use std::cmp::{Ordering, Reverse};

use vipd_formats::types::Priority;

/// The rank of a host for one group. A greater rank is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Rank {
    /// The penalty for failing checks; [`Rank::UNFIT`] if the host cannot serve.
    penalty: u8,
    /// How many groups the host holds that should be kept apart from this one.
    conflicts: u8,
    /// The configured priority of the host.
    priority: Priority,
}

impl Rank {
    /// The penalty of a host that may hold the group only if no other host can.
    pub const UNFIT: u8 = u8::MAX;
    /// The penalty of a host that can serve but is chosen last.
    pub const LAST_RESORT: u8 = Self::UNFIT - 1;
    /// The penalty of a host that works again, while its recovery delay lasts. It is chosen after those
    /// that have not failed.
    pub const RECOVERING: u8 = 1;
    /// The rank of a host of which nothing good is known.
    pub const NONE: Self = Self { penalty: Self::UNFIT, conflicts: 0, priority: Priority::LEAST };

    /// A rank without anti-affinity conflicts.
    pub fn new(priority: Priority, penalty: u8) -> Self {
        Self { penalty, conflicts: 0, priority }
    }

    /// The rank of another host, from its configured priority and the effective priority that it
    /// sends.
    pub fn reported(configured: Priority, effective: Priority) -> Self {
        let penalty = match effective {
            Priority::LEAST => Self::UNFIT,
            Priority(effective) => configured.0.saturating_sub(effective),
        };
        Self { penalty, conflicts: 0, priority: configured.max(effective) }
    }

    /// The same rank with `conflicts` groups on the host that should be kept apart from this one.
    #[must_use]
    pub fn with_conflicts(self, conflicts: usize) -> Self {
        Self { conflicts: u8::try_from(conflicts).unwrap_or(u8::MAX), ..self }
    }

    /// How many groups the host holds that should be kept apart from this one.
    pub fn conflicts(self) -> u8 {
        self.conflicts
    }

    /// The priority to send: the configured one minus the penalty. It is 1 only if the host is
    /// unfit.
    pub fn effective(self) -> Priority {
        if self.is_unfit() {
            return Priority::LEAST;
        }
        let floor = self.priority.0.min(Priority::LEAST.0 + 1);
        Priority(self.priority.0.saturating_sub(self.penalty).max(floor))
    }

    /// Whether the host may hold the group only if no other host can.
    pub fn is_unfit(self) -> bool {
        self.penalty == Self::UNFIT
    }

    /// The penalty for failing checks; `None` if the host is unfit or a last resort.
    pub fn check_penalty(self) -> Option<u8> {
        Some(self.penalty).filter(|penalty| *penalty < Self::LAST_RESORT)
    }

    /// The penalty for failing checks, or [`Rank::UNFIT`].
    pub fn penalty(self) -> u8 {
        self.penalty
    }

    /// Whether `holder` should give the group to this host because its penalty is higher by more
    /// than `stickiness`.
    pub fn is_healthier(self, holder: Self, stickiness: u8) -> bool {
        !self.is_unfit()
            && (holder.is_unfit() || holder.penalty > self.penalty.saturating_add(stickiness))
    }

    /// Whether `holder` should give the group to this host because of anti-affinity or priority.
    /// Never if this host is less healthy: the group would move back and forth.
    pub fn is_preferred(self, holder: Self) -> bool {
        let preference = |r: Self| (Reverse(r.conflicts), r.priority);
        !self.is_unfit() && self.penalty <= holder.penalty && preference(self) > preference(holder)
    }
}

impl Ord for Rank {
    fn cmp(&self, other: &Self) -> Ordering {
        let key = |r: &Self| (Reverse(r.penalty), Reverse(r.conflicts), r.priority);
        key(self).cmp(&key(other))
    }
}

impl PartialOrd for Rank {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn any() -> impl Strategy<Value = Rank> {
        let health = prop_oneof![0_u8..60, Just(Rank::UNFIT)];
        (health, 2_u8..=254, 0_usize..3).prop_map(|(penalty, priority, conflicts)| {
            Rank::new(Priority(priority), penalty).with_conflicts(conflicts)
        })
    }

    proptest! {
        /// Each takeover raises the rank of the holder, so no hosts can take over from each other
        /// in a circle.
        #[test]
        fn each_move_is_to_a_better_host(holder in any(), other in any(), stickiness in 0_u8..80) {
            let moves = other.is_healthier(holder, stickiness) || other.is_preferred(holder);
            prop_assert!(!moves || other > holder);
        }

        #[test]
        fn a_sent_priority_gives_the_rank_again(own in any()) {
            let own = own.with_conflicts(0);
            let heard = Rank::reported(own.priority, own.effective());
            prop_assert_eq!(heard.is_unfit(), own.is_unfit());
            prop_assert_eq!(heard.effective(), own.effective());
            if own.penalty < own.priority.0 - 1 {
                prop_assert_eq!(heard, own);
            }
        }
    }

    #[test]
    fn anti_affinity_counts_less_than_health_and_more_than_priority() {
        let holder = Rank::new(Priority(200), 0).with_conflicts(1);
        let other = Rank::new(Priority(100), 0);
        assert!(other.is_preferred(holder) && !holder.is_preferred(other));
        assert!(!Rank::new(Priority(100), 1).is_preferred(holder), "less healthy");
        assert!(Rank::new(Priority(100), 1) < holder);
    }

    #[test]
    fn a_penalty_smaller_than_the_gap_between_priorities_moves_the_addresses() {
        let holder = Rank::new(Priority(200), 10);
        let other = Rank::new(Priority(100), 0);
        assert!(other.is_healthier(holder, 0) && !holder.is_preferred(other));
        assert!(!other.is_healthier(holder, 10), "within the stickiness");
    }
}
