//! A lease that ends without a release. The gate closes on time whatever happens here: these rules
//! only decide who asks first afterwards, and how long the holder keeps its client connections.
//!
//! If the switch or the other hosts have paused, nobody has served meanwhile, and the connections can
//! go on. So a node that has lost contact with the majority itself lets the last holder ask first. A
//! node that has heard a majority all the time knows that the fault is the holder's, and does not wait.

mod suspension;

use std::time::Duration;

use vipd_data::status::reason::LossReason;
use vipd_formats::types::{Instant, VoterIx};
use vipd_formats::wire::peer::{Denial, Report};

use super::{GroupLease, Lease, LeaseKey, peers};

pub use suspension::{LONGEST_ISOLATION, LONGEST_SUSPENSION, PROBATION, Suspension};

/// The first chance lasts as long as contact was lost, up to this. Hosts do not all return at once.
const LONGEST_FIRST_CHANCE: Duration = Duration::from_millis(500);
/// After a long outage, the hosts need ARP and the channel again, and each tries once a second.
const FIRST_CHANCE_AFTER_OUTAGE: Duration = Duration::from_secs(2);

/// The node that held a group last, which may be this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LastHolder {
    pub(super) node: VoterIx,
    /// When it was last known to hold the group.
    seen_at: Instant,
    /// When that lease ends.
    until: Instant,
    /// Whether it released the group before that.
    has_given_up: bool,
}

/// This node hears a majority again, after it had lost contact.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reunion {
    at: Instant,
    first_chance_until: Instant,
}

impl Lease {
    /// Longer than the time between two reports, and shorter than a pause that ends a lease.
    fn contact_limit(&self) -> Duration {
        self.silence_limit() / 2
    }

    fn has_contact(&self, now: Instant) -> bool {
        let heard = peers::heard(&self.peers, self.me, now, self.contact_limit());
        self.quorum.has(heard.union(self.borrowed()))
    }

    /// For how long `from` has been silent, if this node is out of contact with the majority.
    pub(crate) fn lost_contact(&self, now: Instant, from: VoterIx) -> Option<Duration> {
        let silence = now.since(self.heard_at(from)?);
        (silence > self.contact_limit() && !self.has_contact(now)).then_some(silence)
    }

    /// A voter was heard after this `silence`. If that makes a majority, the first chance begins.
    pub(super) fn regain_contact(&mut self, now: Instant, silence: Duration) {
        if !self.has_contact(now) {
            return;
        }
        let is_long = silence > LONGEST_SUSPENSION;
        let first_chance_until = now
            + if is_long { FIRST_CHANCE_AFTER_OUTAGE } else { silence.min(LONGEST_FIRST_CHANCE) };
        self.reunion.0 = Reunion { at: now, first_chance_until };
        for group_lease in self.group_leases.values_mut() {
            if group_lease.last_holder.0.is_some_and(|last| last.node == self.me) {
                group_lease.votes_freed(now);
                group_lease.own_vote_freed(now);
            }
        }
    }

    /// The node that may ask for a group before all others, and until when.
    pub(super) fn first_chance(
        &self,
        now: Instant,
        group_lease: &GroupLease,
    ) -> Option<(VoterIx, Instant)> {
        let last = group_lease.last_holder.0?;
        // A node that was stopped or fenced has no connections to keep.
        if last.node != self.me && self.heard_at(last.node).is_none() {
            return None;
        }
        let mut until = last.until + LONGEST_ISOLATION;
        if self.has_contact(now) {
            let Reunion { at, first_chance_until } = self.reunion.0;
            // It has had its chance. Earlier reports may have waited in a queue during the pause.
            if last.seen_at > at + self.terms.quick_interval() {
                return None;
            }
            until = until.min(first_chance_until);
        }
        (now < until).then_some((last.node, until))
    }

    /// `node` holds a group until then. Leases of other nodes that have ended are no longer shown.
    pub(super) fn record_holder(
        &mut self,
        now: Instant,
        group: LeaseKey,
        node: VoterIx,
        until: Instant,
    ) {
        let Some(group_lease) = self.group_leases.get_mut(&group) else { return };
        if group.place().is_none() {
            return;
        }
        group_lease.last_holder.0 =
            Some(LastHolder { node, seen_at: now, until, has_given_up: false });
        for peer in &mut self.peers {
            peer.forget_ended_lease(now, group);
        }
    }

    /// `node` has released its votes for a group.
    pub(super) fn record_release(
        &mut self,
        now: Instant,
        group: LeaseKey,
        node: VoterIx,
        successor: Option<VoterIx>,
    ) {
        let margin = self.terms.quick_interval() / 2;
        let Some(group_lease) = self.group_leases.get_mut(&group) else { return };
        match &mut group_lease.last_holder.0 {
            Some(last) if last.node != node => {}
            Some(last) if successor.is_none() => last.has_given_up |= now + margin < last.until,
            last => *last = None,
        }
    }

    /// The holder whose lease has lapsed last, and when it had last renewed it, at the earliest.
    pub(crate) fn lapsed_holder(&self, group: impl Into<LeaseKey>) -> Option<(VoterIx, Instant)> {
        let group_lease = self.group_leases.get(&group.into())?;
        let last = group_lease.lapsed.0.filter(|last| !last.has_given_up)?;
        Some((last.node, last.until.before(self.terms.term).min(last.seen_at)))
    }

    /// When another node last reported that it holds a group, unless its lease has ended since.
    pub fn held_elsewhere_at(&self, now: Instant, group: impl Into<LeaseKey>) -> Option<Instant> {
        let group = group.into();
        let last = self.group_leases.get(&group)?.last_holder.0?;
        let until = self.peers.get(last.node.index())?.holds_until(group)?;
        (now < until).then_some(last.seen_at)
    }

    /// Records why this node's lease for a group has ended, before its gate is closed.
    pub(super) fn record_lapse(&mut self, now: Instant, group: LeaseKey) {
        let half = self.terms.term / 2;
        let Some(group_lease) = self.group_leases.get_mut(&group) else { return };
        let was_paused = group_lease.holder.requested_at().is_some_and(|at| now > at + half);
        group_lease.loss.0 =
            Some(if was_paused { LossReason::Paused } else { LossReason::Unrenewed });
        group_lease.lapsed = group_lease.last_holder.clone();
    }

    /// Whether a refusal shows that another node has replaced this holder, although the lease lasts by
    /// this host's clock. Then that clock has stood still, or a proof that this host was off was false.
    pub(super) fn is_replaced(
        &self,
        now: Instant,
        group: LeaseKey,
        from: VoterIx,
        round: u64,
        why: Denial,
    ) -> bool {
        let Some(own) = self.group_leases.get(&group) else { return false };
        if !own.is_held(now) || round != own.holder.last_round() {
            return false;
        }
        // A vote outlasts the lease, so this voter cannot have given it away in time.
        if matches!(why, Denial::Held { .. }) && own.holder.has_vote_of(now, from) {
            return true;
        }
        let peer = &self.peers[from.index()];
        let is_newer = |theirs: &Report| (theirs.epoch, from) > (own.voter.epoch().0, self.me);
        // Each of two nodes needs only its own vote, so both would go on for ever.
        let is_same_lease = self.is_pair() && own.list.is_strict()
            || own.growth.is_none() && peer.report_list(group) == Some(own.list.id());
        is_same_lease
            && peer.holds_until(group).is_some_and(|until| now < until)
            && peer.report_on(now, group, self.silence_limit()).is_some_and(is_newer)
    }
}
