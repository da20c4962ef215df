//! What each node answers about its readiness, and the conditions for the reasons that have no other.

use vipd_data::message::Unready;
use vipd_data::status::answer::{Answer, Requirement};
use vipd_data::status::{Condition, Readiness, Ready};
use vipd_formats::types::{Instant, VoterIx};

use crate::group::Group;

use super::snapshot::View;

impl View<'_> {
    /// The readiness of a node whose rank and votes let it take over or not.
    pub(super) fn readiness(
        &self,
        now: Instant,
        group: &Group,
        node: VoterIx,
        is_able: bool,
    ) -> Readiness {
        // This host may have seen a difference before the node has said so, and has it in full.
        let by_offer = self.peer_health.answer_by_offer(now, group, node);
        let answer =
            self.answer(now, group, node).map(|(answer, _)| Answer::worst([by_offer, answer]));

        let mut readiness =
            Readiness::of_backup(&self.host.voter_name(node), is_able, answer.as_ref());
        if readiness.ready == Ready::Yes {
            let closed = self.client_probe.untested_ports(group.id, &self.host.voter_name(node));
            readiness.untested = self.peer_health.untested(self.host, now, (group, node), &closed);
        }
        readiness
    }

    /// The answer of a node, and since when it gives it. It counts only while the group has a holder,
    /// and the node runs and may serve.
    pub(super) fn answer(
        &self,
        now: Instant,
        group: &Group,
        node: VoterIx,
    ) -> Option<(Answer, Instant)> {
        let has_holder =
            self.host.active_node(now, group).or_else(|| self.unheard_holder(now, group)).is_some();
        let is_allowed = !group.is_in_maintenance()
            && self
                .operator
                .forbidden(now, &group.config.name, &self.host.voter_name(node))
                .is_none();
        if !group.pair.has_peers() || !has_holder || !is_allowed {
            return None;
        }

        if node == self.host.me() {
            return Some((group.readiness.answer().clone(), group.readiness.since()));
        }
        let is_alive = self.host.lease().is_none_or(|lease| lease.is_alive(now, node));
        let is_compared =
            self.peer_health.findings(group.id).is_some_and(|all| all.of_backup(node).is_some());
        let answer = self.peer_health.answer(now, node, &group.config.name);
        answer
            .or(is_compared.then_some((Answer::Yes, now)))
            .filter(|_| is_alive && self.is_running(now, node))
    }

    pub(super) fn unready_backups(&self, now: Instant, group: &Group) -> Vec<Condition> {
        let holder = self.host.node_ix(self.host.active_node(now, group).as_deref());
        let nodes = VoterIx::all().take(self.host.config().nodes.len());

        let mut all = Vec::new();
        for backup in nodes.filter(|node| Some(*node) != holder) {
            let Some((Answer::No(unmet), since)) = self.answer(now, group, backup) else {
                continue;
            };
            let node = &self.host.voter_name(backup);
            if unmet.requirement == Requirement::Address {
                all.push(Condition::new(
                    since,
                    Unready::FailedAddress { node, group: &group.config.name },
                ));
            } else if unmet.requirement == Requirement::Stream {
                all.push(Condition::new(since, Unready::NotStreaming { node }));
            }
        }
        all
    }
}
