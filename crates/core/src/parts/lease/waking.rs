//! Lets a replaced holder find that out quickly, although its lease is renewed slowly.
//!
//! A virtual machine that was paused together with its clock still believes in its lease when it wakes,
//! and stops only when a voter refuses its next renewal. So the other voters report to a silent one at
//! the quick pace, and a holder that hears of a vote for another node renews at that pace, too.

use vipd_data::event::Action;
use vipd_formats::types::{Instant, VoterIx};
use vipd_formats::wire::peer::Payload;

use super::{Lease, LeaseKey};

impl Lease {
    /// Reports to the voters that have missed their last reports, if that is due.
    pub(super) fn call_silent_voters(&mut self, now: Instant, out: &mut Vec<Action>) {
        if !self.terms.is_renewed_slowly() {
            self.call_at.0 = None;
            return;
        }
        if self.call_at.0.is_some_and(|at| now < at) {
            return;
        }

        let is_silent = |voter: &VoterIx| self.has_missed_reports(now, *voter);
        let silent: Vec<_> = self.other_voters().filter(is_silent).collect();
        if silent.is_empty() {
            self.call_at.0 = None;
            return;
        }

        self.call_at.0 = Some(now.next_multiple(self.terms.quick_interval()));
        self.report_each(now, &silent, out);
    }

    /// Whether two reports of a voter in a row have not arrived.
    pub(super) fn has_missed_reports(&self, now: Instant, voter: VoterIx) -> bool {
        !self.peers[voter.index()].is_alive(now, 2 * self.terms.heartbeat())
    }

    /// Takes an entry of another voter. Returns whether it casts doubt on a lease that this node holds.
    pub(super) fn record_doubt(
        &mut self,
        now: Instant,
        group: LeaseKey,
        payload: &Payload,
    ) -> bool {
        let is_for_another = if let Payload::Report(report) = payload {
            report.vote.is_some_and(|(to, _)| to != self.me)
        } else {
            matches!(payload, Payload::Request { .. })
        };
        let Some(group_lease) = self.group_leases.get_mut(&group) else { return false };

        let is_doubted =
            is_for_another && group_lease.holder.is_open() && self.terms.is_renewed_slowly();
        if is_doubted {
            group_lease.doubted_at.0 = now;
        }
        is_doubted
    }
}
