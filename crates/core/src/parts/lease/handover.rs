//! To which node a holder gives a group: the best one that wants it and can get a majority.
//!
//! Between two holders nobody serves the group, so a node that cannot win must not be chosen,
//! however good it is. The reports of the voters usually show that in advance. If a handover fails
//! all the same, that node has to wait before the next one.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use vipd_formats::types::{Instant, VoterIx, Voters};

use crate::parts::health::handover::{
    self, Backup, Decision, Eligibility, Holder, Restraints, YieldReason,
};

use super::{Lease, LeaseKey, Rank};

/// How long a node that did not take a group is not chosen again. Doubles with each failure.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(64);

/// The handovers of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Handovers {
    /// The successor that the last holder named, until there is a new holder.
    successor: Option<VoterIx>,
    /// The nodes that did not take the group: how long each has to wait, and until when.
    failed: BTreeMap<VoterIx, (Duration, Instant)>,
}

impl Handovers {
    /// The holder released the group and named a successor.
    pub(super) fn begin(&mut self, next: VoterIx) {
        self.successor = Some(next);
    }

    /// `holder` has taken the group.
    pub(super) fn finish(&mut self, now: Instant, holder: VoterIx) {
        self.failed.remove(&holder);
        if let Some(named) = self.successor.take().filter(|named| *named != holder) {
            let before = self.failed.get(&named).map(|(pause, _)| 2 * *pause);
            let pause = before.unwrap_or(FIRST_PAUSE).min(LONGEST_PAUSE);
            self.failed.insert(named, (pause, now + pause));
        }
    }

    /// Whether `node` still has to wait after a failed handover.
    fn must_wait(&self, now: Instant, node: VoterIx) -> bool {
        self.failed.get(&node).is_some_and(|(_, until)| now < *until)
    }
}

impl Lease {
    /// Whether `node` would get the group if this holder released it: a majority of the voters
    /// grants votes, and has a working connection with `node` in both directions.
    pub(super) fn can_win(&self, now: Instant, group: LeaseKey, node: VoterIx) -> bool {
        let Some(head) = self.peers.get(node.index()).and_then(super::Peer::head) else {
            return false;
        };
        if group.place().is_some() && self.may_lose_power(now, node) {
            return false;
        }

        let list = self.group_leases.get(&group).map(|lease| lease.list.id()).unwrap_or_default();
        let own = self.refusal(now, list).is_none()
            && self.is_vote_available(now)
            && head.heard.has(self.me);
        let votes = |voter: &VoterIx| {
            let peer = &self.peers[voter.index()];
            let both_ways = *voter == node || (peer.hears(node) && head.heard.has(*voter));
            let votes = peer.head().is_some_and(|head| head.votes && head.active == self.digest);
            both_ways
                && votes
                && self.is_alive(now, *voter)
                && !self.has_unresolved(now, group, *voter)
        };
        let own = if own { Voters::NONE.with(self.me) } else { Voters::NONE };
        self.quorum.has(self.other_voters().filter(votes).fold(own, Voters::with))
    }

    /// Whether the group may be given to `node` without an operator's order.
    pub(super) fn can_take(&self, now: Instant, group: LeaseKey, node: VoterIx) -> bool {
        !self.must_wait(now, group, node) && self.can_win(now, group, node)
    }

    fn must_wait(&self, now: Instant, group: LeaseKey, node: VoterIx) -> bool {
        self.group_leases.get(&group).is_some_and(|lease| lease.handovers.must_wait(now, node))
    }

    pub(super) fn best_candidate(&self, now: Instant, group: LeaseKey) -> Option<VoterIx> {
        let all = self.candidates(now, group).filter(|(v, ..)| self.can_take(now, group, *v));
        all.map(|(voter, rank, _)| (rank, Reverse(voter))).max().map(|(_, voter)| voter.0)
    }

    /// Whether a node without a failed check would take the group if this holder released it.
    pub(crate) fn has_fit_successor(&self, now: Instant, group: impl Into<LeaseKey>) -> bool {
        self.fit_successors(now, group) != Voters::NONE
    }

    /// All such nodes.
    pub(crate) fn fit_successors(&self, now: Instant, group: impl Into<LeaseKey>) -> Voters {
        let group = group.into();
        let all = self.candidates(now, group);
        let fit =
            all.filter(|(node, rank, _)| !rank.is_unfit() && self.can_take(now, group, *node));
        fit.map(|(node, ..)| node).fold(Voters::NONE, Voters::with)
    }

    /// If the group's addresses are split between this node and a better one, returns that node.
    /// This node must then yield its part, or neither would ever hold the whole group.
    pub(super) fn better_partial_holder(
        &self,
        now: Instant,
        group: LeaseKey,
    ) -> Option<(VoterIx, YieldReason)> {
        let group_lease = self.group_leases.get(&group).filter(|lease| lease.growth.is_some())?;
        let (other, rank) = self.holder(now, group)?;
        let wants_all = self.peers[other.index()].report_list(group) == Some(group_lease.list.id());
        let better = (rank, Reverse(other)) > (group_lease.candidate.rank, Reverse(self.me));
        let must_yield = wants_all && better && self.can_take(now, group, other);
        must_yield.then_some((other, YieldReason::Split))
    }

    pub(crate) fn set_restraints(&mut self, group: impl Into<LeaseKey>, restraints: Restraints) {
        self.group_leases.entry(group.into()).and_modify(|lease| lease.restraints = restraints);
    }

    /// The node that gets the group once a drain is prepared.
    pub(crate) fn drain_for(&self, group: impl Into<LeaseKey>) -> Option<VoterIx> {
        self.group_leases.get(&group.into())?.pending.drain_for()
    }

    /// The node to which this holder hands the group over now.
    pub(super) fn choose_successor(
        &mut self,
        now: Instant,
        group: LeaseKey,
    ) -> Option<(VoterIx, YieldReason)> {
        let group_lease = self.group_leases.get(&group)?;
        let holder = Holder {
            rank: group_lease.candidate.rank,
            policy: group_lease.candidate.takeover,
            // A group that is barred has already stopped keeping its lease.
            is_barred: false,
            may_try_unknown: false,
            braked: group_lease.restraints.braked,
            awaits_drain: group_lease.restraints.awaits_drain,
            pending: group_lease.pending,
        };

        let decision = handover::decide(now, &holder, &self.backups(now, group));
        self.group_leases.get_mut(&group)?.pending.record(now, decision);
        match decision {
            Decision::HandOver { to, why } => Some((to, why)),
            Decision::Stay(_) | Decision::GiveUp(_) => None,
        }
    }

    fn backups(&self, now: Instant, group: LeaseKey) -> Vec<Backup> {
        let mut backups = Vec::new();
        for (node, rank, wants) in self.candidates(now, group) {
            if let Some(heard_at) = self.heard_at(node)
                && self.can_win(now, group, node)
            {
                let eligibility = self.eligibility(now, group, node, rank);
                backups.push(Backup { node, rank, wants, heard_at, eligibility });
            }
        }
        backups
    }

    fn eligibility(&self, now: Instant, group: LeaseKey, node: VoterIx, rank: Rank) -> Eligibility {
        if self.must_wait(now, group, node) {
            return Eligibility::ByOrder;
        }

        // A node that has just started does not vote yet. A move for its priority alone can wait.
        let votes = self.peers[node.index()].head().is_some_and(|head| head.votes);
        let preempts = self
            .group_leases
            .get(&group)
            .is_some_and(|lease| lease.candidate.takeover.preempt_after.is_some());
        if preempts && votes && self.moves_first(now, group, node, rank) {
            Eligibility::ForPreference
        } else {
            Eligibility::ForHealth
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::parts::health::takeover::TakeoverPolicy;
    use crate::parts::lease::{Candidate, Setup, Verdict};
    use vipd_data::event::Action;
    use vipd_data::votes::list::AddressList;
    use vipd_data::votes::stored::StoredRecord;
    use vipd_formats::config;
    use vipd_formats::types::{Digest, FilePlace, GateId, Incarnation, NameId, Priority};
    use vipd_formats::wire::peer::{Entry, Head, Message, Payload, Report};

    const GROUP: LeaseKey = LeaseKey::Group(FilePlace(0));
    const PREFERRED: VoterIx = VoterIx(1);
    const ALL: Voters = Voters(0b1_1111);

    fn list() -> AddressList {
        AddressList::new(false, [[192, 0, 2, 85].into()])
    }

    /// The first of five nodes, and the reported state of the others.
    struct Rig {
        now: Instant,
        lease: Lease,
        heads: Vec<Head>,
        candidate: Candidate,
        wants: bool,
        /// A node between this one and the preferred one, which wants the group.
        second_best: Option<VoterIx>,
        /// The last epoch that the others report.
        epoch: u64,
        out: Vec<Action>,
    }

    impl Rig {
        fn new() -> Self {
            let (digest, now) = (Digest(1), Instant::from_nanos(1_000_000_000));
            let setup = Setup {
                me: VoterIx(0),
                names: NameId::numbered(5),
                terms: config::Lease::of(Duration::from_millis(200)),
                digest,
                voter_timeout: None,
                gate: Some(GateId(7)),
                record: StoredRecord::default(),
                nodes: 5,
                group_ids: Vec::new(),
                lists: BTreeMap::from([(GROUP, list())]),
                run: Incarnation(1),
                remembers: true,
                priorities: BTreeMap::new(),
            }
            .begun();
            let lease = Lease::new(now, &setup);
            let head = Head {
                active: lease.digest(),
                next: digest,
                file: 0,
                votes: true,
                heard: ALL,
                clock: now,
                gate: None,
                watchdog: None,
            };
            let candidate = Candidate {
                able: true,
                rank: Rank::new(Priority(100), 0),
                takeover: TakeoverPolicy { stickiness: 0, preempt_after: Some(Duration::ZERO) },
                ..Candidate::NONE
            };
            let (heads, out) = (vec![head; 5], Vec::new());
            Self { now, lease, heads, candidate, wants: false, second_best: None, epoch: 0, out }
        }

        /// Every node reports and grants this node's requests. Returns to which node this one gives
        /// the group.
        fn step(&mut self) -> Option<VoterIx> {
            self.now += Duration::from_millis(10);
            let asked = self.out.drain(..).find_map(|action| {
                let Action::Send { entry, .. } = action else { return None };
                let Payload::Request { gate, round, .. } = entry.payload else { return None };
                Some(Payload::Grant { gate, round })
            });
            for voter in (1..5).map(VoterIx) {
                let head = &mut self.heads[voter.index()];
                head.clock = self.now;
                let is_second = self.second_best == Some(voter);
                let priority = if voter == PREFERRED {
                    200
                } else if is_second {
                    150
                } else {
                    50
                };
                let report = Report {
                    priority: Some(Priority(priority)),
                    wants: is_second || self.wants && voter == PREFERRED,
                    holds: Duration::ZERO,
                    epoch: self.epoch,
                    vote: None,
                    gap: None,
                    unresolved: None,
                    stuck: false,
                    frozen: false,
                };
                let payload = [Payload::Report(report)].into_iter().chain(asked);
                let entries = payload.map(|payload| Entry { list: list().id(), payload }).collect();
                let message = Message { head: *head, entries };
                self.lease.receive(self.now, voter, &message, &mut self.out);
            }
            self.lease.expire(self.now, &mut self.out);
            match self.lease.decide(self.now, GROUP, self.candidate, &mut self.out) {
                Some(Verdict::Won) => (self.candidate.able, self.candidate.keeps) = (false, true),
                Some(Verdict::Yield { to, .. }) => {
                    (self.candidate.able, self.candidate.keeps) = (true, false);
                    self.lease.decide(self.now, GROUP, self.candidate, &mut self.out);
                    return Some(to);
                }
                _ => {}
            }
            None
        }

        /// How long this node holds the group before it gives it away, if it does within a minute.
        fn handover_after(&mut self) -> Option<Duration> {
            while !self.candidate.keeps {
                assert_eq!(self.step(), None);
            }
            let since = self.now;
            self.wants = true;
            let mut steps = 0..6000;
            steps.any(|_| self.step() == Some(PREFERRED)).then(|| self.now.since(since))
        }
    }

    #[test]
    fn a_holder_gives_the_group_only_to_a_node_that_can_win_it() {
        let heard_by_two = Voters(0b0_0011);
        assert!(Rig::new().handover_after().is_some_and(|after| after < Duration::from_millis(50)));

        let mut deaf = Rig::new();
        deaf.heads[1].heard = heard_by_two;
        assert_eq!(deaf.handover_after(), None, "it hears one of four others");

        let mut unheard = Rig::new();
        unheard.heads[2..].iter_mut().for_each(|head| head.heard = ALL.without(PREFERRED));
        assert_eq!(unheard.handover_after(), None, "one of four others hears it");

        let mut silent = Rig::new();
        silent.heads[2..].iter_mut().for_each(|head| head.votes = false);
        assert_eq!(silent.handover_after(), None, "the others do not vote");

        let mut starting = Rig::new();
        starting.heads[1].votes = false;
        assert_eq!(starting.handover_after(), None, "it has just started");
    }

    #[test]
    fn a_holder_waits_for_the_best_node_while_that_runs_a_script() {
        let mut rig = Rig::new();
        while !rig.candidate.keeps {
            assert_eq!(rig.step(), None);
        }
        rig.second_best = Some(VoterIx(2));
        assert_eq!((0..15).find_map(|_| rig.step()), None);
        rig.wants = true;
        assert_eq!(rig.step(), Some(PREFERRED));
    }

    #[test]
    fn an_implausible_epoch_does_not_keep_a_node_from_holding() {
        let mut rig = Rig::new();
        rig.epoch = u64::MAX;
        assert!((0..100).any(|_| rig.step().is_none() && rig.candidate.keeps));
        assert!(rig.lease.group_lease(GROUP).is_some_and(|lease| lease.epoch() < 10));
    }

    #[test]
    fn each_failed_handover_doubles_the_pause() {
        let mut rig = Rig::new();
        rig.handover_after();
        let must_wait: Vec<_> =
            (0..4).map(|_| rig.handover_after().map(|after| after.as_secs_f64().round())).collect();
        assert_eq!(must_wait, [1.0, 2.0, 4.0, 8.0].map(Some));
    }
}
