//! A drill: the holder falls silent as if it had lost power, to show how another node takes over.

use std::time::Duration;

use vipd_data::event::Action;
use vipd_formats::types::Instant;

use super::{Candidate, Lease, LeaseKey};

/// How long the other nodes have to take the group over, once the votes have ended.
const TAKEOVER_TIME: Duration = Duration::from_secs(3);

impl Lease {
    /// Closes the gate at once and lets the votes end by themselves. This node requests the group
    /// again only after another node has taken it, or after a timeout. Returns whether the drill
    /// began: it needs a group that is held here, and votes that are not strict, as strict votes
    /// would not end.
    pub(crate) fn fall_silent(
        &mut self,
        now: Instant,
        group: impl Into<LeaseKey>,
        out: &mut Vec<Action>,
    ) -> bool {
        let group = group.into();
        let until = now + self.terms.vote + TAKEOVER_TIME;
        let group_lease = self.group_leases.get_mut(&group).filter(|lease| lease.is_held(now));
        let Some(group_lease) = group_lease.filter(|lease| !lease.list.is_strict()) else {
            return false;
        };
        group_lease.drill_until = Some(until);
        // This keeps `close_gate` from releasing the votes.
        group_lease.candidate.frozen = true;
        self.close_gate(now, group, None, out);
        true
    }

    /// This node's state for the group, changed so that it is no candidate during a drill.
    pub(super) fn apply_drill(
        &mut self,
        now: Instant,
        group: LeaseKey,
        candidate: Candidate,
    ) -> Candidate {
        let is_taken = self.reported_holder(now, group).is_some();
        let Some(group_lease) = self.group_leases.get_mut(&group) else { return candidate };
        let Some(until) = group_lease.drill_until else { return candidate };
        if (is_taken && !candidate.keeps) || now >= until {
            group_lease.drill_until = None;
            return candidate;
        }
        Candidate { able: false, ..candidate }
    }
}
