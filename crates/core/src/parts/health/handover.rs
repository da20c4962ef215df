//! The one decision of a holder: stay, hand the group over, or give it up.
//!
//! It is the same with a lease and in a pair. They differ only in how the holder learns about its
//! backups, and in how the successor then gets the right to serve. In plain VRRP the holder knows no
//! backups, and they [take over](super::takeover) by themselves.

use std::cmp::Reverse;
use std::time::Duration;

use vipd_data::status::rank::Rank;
use vipd_formats::types::{Instant, VoterIx, Voters};

use super::takeover::{Advantage, TakeoverPolicy};

/// How long an ordered move waits, so that the successor can see which host has the addresses.
const MOVE_DELAY: Duration = Duration::from_millis(5);
/// An order ends after this time, before `vipctl move` reports that it has failed.
const ORDER_LIFETIME: Duration = Duration::from_secs(2);
/// When one node wants the group, a holder waits this long for a still better one, which is
/// probably still checking its health. Otherwise the group would move twice.
const BETTER_BACKUP_WAIT: Duration = Duration::from_millis(200);

/// What the holder knows about itself.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Holder {
    pub(crate) rank: Rank,
    pub(crate) policy: TakeoverPolicy,
    /// A required check fails.
    pub(crate) is_barred: bool,
    /// A router that reports nothing may be better, and it is time to find that out.
    pub(crate) may_try_unknown: bool,
    /// The nodes that have had their turn with the same failure: see [`brake`](super::brake).
    pub(crate) braked: Voters,
    /// A drain must be prepared before a better node gets the group.
    pub(crate) awaits_drain: bool,
    pub(crate) pending: Pending,
}

/// What keeps a holder from handing over to a better node. The fields are those of [`Holder`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Restraints {
    pub(crate) braked: Voters,
    pub(crate) awaits_drain: bool,
}

/// Another node that could get the group now.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Backup {
    pub(crate) node: VoterIx,
    pub(crate) rank: Rank,
    /// It asks for the group. If it does so for its health, it has just run its checks again.
    pub(crate) wants: bool,
    pub(crate) heard_at: Instant,
    pub(crate) eligibility: Eligibility,
}

/// For which reasons a backup may get the group. Each variant includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Eligibility {
    ByOrder,
    ForHealth,
    ForPreference,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    Stay(StayReason),
    HandOver { to: VoterIx, why: YieldReason },
    GiveUp(GiveUpReason),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StayReason {
    NobodyBetter,
    /// The better nodes would fail in the same way as soon as they had the clients.
    Braked,
    /// A better node has not asked for the group yet.
    NotWanted,
    /// A node has asked, but it has been silent since, or a still better one may ask in a moment.
    AwaitsAnswer,
    /// This node gets the group once a drain is prepared.
    AwaitsDrain(VoterIx),
}

/// Why a holder gives the group to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum YieldReason {
    /// The other node has a better rank.
    Better(Rank),
    /// An operator ordered it.
    Ordered,
    /// The other node has, or gets, a group that is kept together with this one.
    Together,
    /// Each of the two nodes has some of the group's addresses, and one node must have all.
    Split,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GiveUpReason {
    /// The holder must not serve, even if nobody else can.
    Barred,
    /// If no router takes over, the holder takes the group back.
    TryUnknown,
}

pub(crate) fn decide(now: Instant, holder: &Holder, backups: &[Backup]) -> Decision {
    if holder.is_barred {
        return Decision::GiveUp(GiveUpReason::Barred);
    }

    if let Some(order) = holder.pending.order
        && backups.iter().any(|backup| order.is_due_for(now, backup))
    {
        return Decision::HandOver { to: order.to, why: YieldReason::Ordered };
    }

    let better = backups.iter().filter(|backup| is_better(backup, holder));
    let untried = better.clone().filter(|backup| !holder.braked.has(backup.node));
    if untried.clone().next().is_some() {
        return choose_successor(now, holder, &untried);
    }
    if better.count() > 0 {
        return Decision::Stay(StayReason::Braked);
    }

    if holder.rank.is_unfit() && holder.may_try_unknown {
        return Decision::GiveUp(GiveUpReason::TryUnknown);
    }
    Decision::Stay(StayReason::NobodyBetter)
}

fn is_better(backup: &Backup, holder: &Holder) -> bool {
    match holder.policy.advantage(backup.rank, holder.rank) {
        Some(Advantage::Health) => backup.eligibility >= Eligibility::ForHealth,
        Some(Advantage::Preference) => backup.eligibility >= Eligibility::ForPreference,
        None => false,
    }
}

/// Chooses among backups that are all better than the holder.
fn choose_successor<'a>(
    now: Instant,
    holder: &Holder,
    better: &(impl Iterator<Item = &'a Backup> + Clone),
) -> Decision {
    if !better.clone().any(|backup| backup.wants) {
        return Decision::Stay(StayReason::NotWanted);
    }

    // A handover cuts all connections, so a node that may be paused does not get one.
    let has_waited_for_drain = holder.pending.drain_for.is_some() && !holder.awaits_drain;
    let since = if has_waited_for_drain { now } else { holder.pending.wanted_since.unwrap_or(now) };
    let merit = |backup: &Backup| (backup.rank, Reverse(backup.node));
    let awake = better.clone().filter(|backup| backup.wants && backup.heard_at >= since);
    let Some(chosen) = awake.max_by_key(|backup| merit(backup)) else {
        return Decision::Stay(StayReason::AwaitsAnswer);
    };

    let is_best = better.clone().all(|backup| merit(backup) <= merit(chosen));
    if !is_best && now < since + BETTER_BACKUP_WAIT {
        return Decision::Stay(StayReason::AwaitsAnswer);
    }
    if holder.awaits_drain {
        return Decision::Stay(StayReason::AwaitsDrain(chosen.node));
    }
    Decision::HandOver { to: chosen.node, why: YieldReason::Better(chosen.rank) }
}

/// The handovers that a holder has been asked for, and has not made yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Pending {
    order: Option<Order>,
    /// Since when a better node wants the group.
    wanted_since: Option<Instant>,
    drain_for: Option<VoterIx>,
    deadline: Option<Instant>,
}

/// An operator wants the group on another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Order {
    to: VoterIx,
    at: Instant,
}

impl Order {
    fn is_due_for(self, now: Instant, backup: &Backup) -> bool {
        let is_awake = backup.node == self.to && backup.heard_at >= self.at;
        is_awake && (MOVE_DELAY..ORDER_LIFETIME).contains(&now.since(self.at))
    }
}

impl Pending {
    /// Takes an operator's order. The caller must ask the target for a sign of life.
    pub(crate) fn order(&mut self, now: Instant, to: VoterIx) {
        self.order = Some(Order { to, at: now });
        self.deadline = Some(now + MOVE_DELAY);
    }

    /// Call this after each decision.
    pub(crate) fn record(&mut self, now: Instant, decision: Decision) {
        self.order.take_if(|order| now >= order.at + ORDER_LIFETIME);
        if let Decision::Stay(StayReason::AwaitsDrain(successor)) = decision {
            self.drain_for = Some(successor);
        } else if self.drain_for.take().is_some() {
            // The successor must show again that it is awake.
            self.wanted_since = None;
        }
        if decision == Decision::Stay(StayReason::AwaitsAnswer) || self.drain_for.is_some() {
            self.wanted_since.get_or_insert(now);
        } else {
            self.wanted_since = None;
        }

        let ordered = self.order.map(|order| order.at + MOVE_DELAY);
        let wanted = self.wanted_since.map(|since| since + BETTER_BACKUP_WAIT);
        self.deadline = ordered.into_iter().chain(wanted).filter(|at| *at > now).min();
    }

    /// Whether any message of a backup may change the decision.
    pub(crate) fn awaits_answer(&self) -> bool {
        self.order.is_some() || self.wanted_since.is_some()
    }

    /// The node that gets the group once a drain is prepared.
    pub(crate) fn drain_for(&self) -> Option<VoterIx> {
        self.drain_for
    }

    /// When the decision may change without a message.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// The nodes have new numbers. An order for a removed node ends.
    pub(crate) fn renumber(&mut self, place: impl Fn(VoterIx) -> Option<VoterIx>) {
        self.order = self.order.and_then(|order| Some(Order { to: place(order.to)?, ..order }));
        self.drain_for = self.drain_for.and_then(place);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipd_formats::types::Priority;

    fn at(ms: u64) -> Instant {
        Instant::from_nanos(ms * 1_000_000)
    }

    fn holder(penalty: u8) -> Holder {
        Holder {
            rank: Rank::new(Priority(100), penalty),
            policy: TakeoverPolicy::default(),
            is_barred: false,
            may_try_unknown: false,
            braked: Voters::NONE,
            awaits_drain: false,
            pending: Pending::default(),
        }
    }

    fn backup(node: u8, penalty: u8, heard_ms: u64) -> Backup {
        Backup {
            node: VoterIx(node),
            rank: Rank::new(Priority(100), penalty),
            wants: true,
            heard_at: at(heard_ms),
            eligibility: Eligibility::ForHealth,
        }
    }

    #[test]
    fn an_unfit_holder_stays_beside_an_unfit_backup_unless_it_is_barred() {
        let unfit = holder(Rank::UNFIT);
        let backups = [backup(1, Rank::UNFIT, 10)];
        assert_eq!(decide(at(10), &unfit, &backups), Decision::Stay(StayReason::NobodyBetter));

        let barred = Holder { is_barred: true, ..unfit };
        assert_eq!(decide(at(10), &barred, &backups), Decision::GiveUp(GiveUpReason::Barred));
    }

    #[test]
    fn a_silent_backup_is_passed_over_after_a_short_wait() {
        let mut holder = holder(Rank::UNFIT);
        let backups = [backup(1, 0, 9), backup(2, 10, 10)];
        let decision = decide(at(10), &holder, &backups);
        assert_eq!(decision, Decision::Stay(StayReason::AwaitsAnswer));

        holder.pending.record(at(10), decision);
        let why = YieldReason::Better(backups[1].rank);
        assert_eq!(holder.pending.deadline(), Some(at(210)));
        assert_eq!(decide(at(210), &holder, &backups), Decision::HandOver { to: VoterIx(2), why });
    }

    #[test]
    fn an_order_needs_an_answer_of_its_target_in_time() {
        let mut holder = holder(0);
        holder.pending.order(at(10), VoterIx(1));

        let moved = Decision::HandOver { to: VoterIx(1), why: YieldReason::Ordered };
        for (now, heard, moves) in
            [(15, 11, true), (900, 9, false), (900, 900, true), (2010, 2010, false)]
        {
            let backups = [backup(1, 0, heard), backup(2, 0, now)];
            assert_eq!(decide(at(now), &holder, &backups) == moved, moves, "{now} {heard}");
        }
    }
}
