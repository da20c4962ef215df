//! A node begins to serve nothing while its power may still be cut.
//!
//! An agent that was told to switch a node off cannot safely be stopped, and the node may return
//! before the agent has logged in. The voters know of that agent, because they run it or have voted
//! for the permission to fence. So they give the node no new vote until it has ended.

use vipd_formats::types::{Instant, ListId, VoterIx};
use vipd_formats::wire::peer::Denial;

use crate::parts::lease::votes::voter::VoteRequest;

use super::{Lease, LeaseKey};

impl Lease {
    /// Takes whether an agent of this host is switching `node` off.
    pub(crate) fn set_cutting(&mut self, node: VoterIx, is_cutting: bool) {
        self.cutting =
            if is_cutting { self.cutting.with(node) } else { self.cutting.without(node) };
    }

    pub(crate) fn may_lose_power(&self, now: Instant, node: VoterIx) -> bool {
        let permission = self.group_leases.get(&LeaseKey::Fence(node));
        self.cutting.has(node) || permission.is_some_and(|lease| lease.voter.grant(now).is_some())
    }

    /// A holder may renew its votes: its clients lose nothing if it serves them until the end.
    pub(super) fn refusal_before_power_cut(
        &self,
        now: Instant,
        list: ListId,
        request: &VoteRequest,
    ) -> Option<Denial> {
        if !self.may_lose_power(now, request.from) {
            return None;
        }

        let is_for_fencing = matches!(self.key(list), Some(LeaseKey::Fence(_)));
        let earlier = self.voter(list).and_then(|voter| voter.grant(now));
        let is_renewal = earlier.is_some_and(|grant| grant.gate == request.gate);
        if is_for_fencing || is_renewal {
            return None;
        }
        Some(Denial::Quiet { left: self.terms.quick_interval() })
    }
}
