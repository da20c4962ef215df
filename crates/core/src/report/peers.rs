//! What the status says about the health of the other nodes, by their own reports.

use vipd_data::message::Fitness;
use vipd_data::message::words::describe_failures;
use vipd_data::status::{Condition, NodeCheck, Standing};
use vipd_formats::config::{Check, Effect, Run};
use vipd_formats::types::{Instant, VoterIx};
use vipd_formats::wire::peer::fact::Fact;

use crate::controllers::health::Report;
use crate::group::Group;

use super::snapshot::View;

impl View<'_> {
    /// The other nodes that cannot serve a group, or let clients wait.
    pub(super) fn peer_conditions(&self, now: Instant, group: &Group) -> Vec<Condition> {
        // During the first start no node can serve, which has a condition of its own.
        if self.host.lease().is_some_and(|lease| !lease.is_settled()) {
            return Vec::new();
        }

        let is_heard = |node: &VoterIx| match self.host.lease() {
            Some(lease) => lease.is_alive(now, *node),
            None => self.is_running(now, *node),
        };
        let mut all = Vec::new();
        for node in self.host.others().filter(is_heard) {
            all.extend(self.unfit_peer(now, node, group));
            all.extend(self.full_peer(now, node, group));
            all.extend(self.slow_peer(now, node, group));
            all.extend(self.refusing_peer(now, node, group));
        }
        all
    }

    fn unfit_peer(&self, now: Instant, voter: VoterIx, group: &Group) -> Option<Condition> {
        let trouble = self.peer_health.trouble(now, voter, &group.config.name)?;
        let node = self.host.voter_name(voter);

        // A check that fails here, too, has a condition of its own.
        let fails_there =
            |name: &str| self.peer_health.check(now, voter, name).is_some_and(|c| c.fails());
        let is_shared = group.health.failing().any(|check| fails_there(&check.name));
        let is_forbidden = self.operator.forbidden(now, &group.config.name, &node).is_some();

        let is_unknown_there = |role: &Check| {
            self.peer_health.check(now, voter, &role.name).is_some_and(|c| c.verdict.is_none())
        };
        let holds = self.host.active_node(now, group).is_some_and(|holder| holder == node);
        let fact = if holds && self.host.config().role_checks(&group.config).any(is_unknown_there) {
            Fitness::PeerWithoutRole { node: &node, why: trouble.text }
        } else {
            Fitness::PeerUnfit { node: &node, why: trouble.text }
        };
        (!is_shared && !is_forbidden).then(|| Condition::new(trouble.since, fact))
    }

    fn full_peer(&self, now: Instant, voter: VoterIx, group: &Group) -> Option<Condition> {
        let full = self.failing_fact(now, voter, group, |check| Fact::Full { check })?;
        let node = self.host.voter_name(voter);
        let proxy = group.config.proxy.as_ref();
        Some(Condition::new(
            full.since,
            Fitness::ProxyFull { node: Some(&node), found: full.text, proxy },
        ))
    }

    fn slow_peer(&self, now: Instant, voter: VoterIx, group: &Group) -> Option<Condition> {
        let standing = self.standing(now, group, voter)?;
        if !matches!(standing, Standing::Slow | Standing::Stalled) {
            return None;
        }

        let since =
            self.peer_health.fact(now, voter, Fact::Standing { group: &group.config.name })?.since;
        let node = self.host.voter_name(voter);
        let is_stalled = standing == Standing::Stalled;
        Some(Condition::new(since, Fitness::ClientsWait { node: Some(&node), is_stalled }))
    }

    /// A node whose database has its role, but takes no clients.
    fn refusing_peer(&self, now: Instant, voter: VoterIx, group: &Group) -> Option<Condition> {
        let mut checks = self.host.config().checks_of(&group.config.name);
        let refusal = checks.find_map(|check| self.refusal(now, voter, &check.name))?;

        let node = self.host.voter_name(voter);
        let fact = Fitness::DatabaseRefuses { node: Some(&node), found: refusal.text };
        Some(Condition::new(refusal.since, fact))
    }

    /// What a check that passes on a node has found, if the database there takes no clients.
    fn refusal(&self, now: Instant, node: VoterIx, check: &str) -> Option<Report<'_>> {
        if self.peer_health.check(now, node, check)?.verdict != Some(true) {
            return None;
        }
        self.peer_health.fact(now, node, Fact::TakesClients { check }).filter(Report::fails)
    }

    /// A fact about any check of the group, if a node reports it as failing.
    pub(super) fn failing_fact(
        &self,
        now: Instant,
        node: VoterIx,
        group: &Group,
        fact: fn(&str) -> Fact<'_>,
    ) -> Option<Report<'_>> {
        let checks = group.health.checks().iter();
        checks
            .filter_map(|check| self.peer_health.fact(now, node, fact(&check.name)))
            .find(Report::fails)
    }

    /// The results of a group's checks on another node.
    pub(super) fn checks_on(&self, now: Instant, node: VoterIx, group: &Group) -> Vec<NodeCheck> {
        let has_idle = group.config.proxy.as_ref().is_some_and(|proxy| proxy.run == Run::Active);

        let mut all = Vec::new();
        for (name, Report { verdict, since, text }) in self.peer_health.checks(now, node) {
            let is_of_group =
                self.host.config().checks_of(&group.config.name).any(|c| c.name == name);
            let is_idle = has_idle && verdict.is_none() && text.is_empty();
            if is_of_group && !is_idle {
                let is_refused = self
                    .peer_health
                    .fact(now, node, Fact::TakesClients { check: name })
                    .is_some_and(|is| is.fails());
                let is_new = verdict != Some(true)
                    && self.peer_health.fact(now, node, Fact::NewCheck { check: name }).is_some();
                let (name, found) = (name.to_owned(), text.to_owned());
                all.push(NodeCheck { name, verdict, since, found, is_refused, is_new });
            }
        }
        all
    }

    /// Why another node is not healthy: its failing checks, and the failures of its proxy.
    pub(super) fn node_problems(&self, now: Instant, node: VoterIx, group: &Group) -> Vec<String> {
        let counts = |name: &str| {
            let mut checks = self.host.config().checks_of(&group.config.name);
            checks.any(|check| check.name == name && check.effect != Effect::Warn)
        };

        let mut all = Vec::new();
        for (name, Report { verdict, text, .. }) in self.peer_health.checks(now, node) {
            match verdict {
                _ if !counts(name) => {}
                Some(false) => all.push(format!("check {name} fails: {text}")),
                None if !text.is_empty() => {
                    all.push(format!("check {name} gives no result: {text}"));
                }
                Some(true) | None => {}
            }
        }

        if let Some(proxy) = &group.proxy
            && let Some((count, _, last)) = self.peer_health.failures(now, node, &group.config.name)
        {
            all.push(describe_failures(&proxy.config, count, Some(last)));
        }
        all
    }
}
