//! Tells the groups of this host how it compares with the other nodes.

use std::collections::{BTreeMap, BTreeSet};

use vipd_data::event::Action;
use vipd_data::event::range::GroupRange;
use vipd_data::status::Standing;
use vipd_formats::config::Run;
use vipd_formats::types::{Instant, VoterIx};
use vipd_formats::wire::peer::fact::Fact;
use vipd_formats::wire::peer::health::ProxyState;

use crate::group::Group;
use crate::host::Host;
use crate::parts::health::check::CheckState;
use crate::parts::health::fitness::TAKEOVER_TIME;
use crate::parts::proxy::ProxySupervisor;

use super::{PeerHealth, present};

impl PeerHealth {
    /// Tells each group which checks pass on another node, where its proxy still runs, and whether its
    /// holder is worse off. Returns whether a group may have changed.
    pub(crate) fn inform_groups(
        &mut self,
        host: &mut Host,
        now: Instant,
        touched: &GroupRange,
        out: &mut Vec<Action>,
    ) -> bool {
        let awaits_stop =
            |group: &mut Group| group.proxy.as_ref().is_some_and(ProxySupervisor::awaits_stop);
        if !std::mem::take(&mut self.has_news) && !host.groups_mut(touched).any(awaits_stop) {
            return false;
        }

        let nodes: Vec<_> = present(host, now).collect();
        let results = nodes.iter().flat_map(|node| self.checks(now, *node));
        let passing: BTreeSet<&str> = results
            .filter(|(_, check)| check.verdict == Some(true))
            .map(|(name, _)| name)
            .collect();
        let has_server_elsewhere = |check: &str| {
            let mut reports =
                nodes.iter().filter_map(|node| self.fact(now, *node, Fact::Servers { check }));
            reports.any(|servers| servers.verdict == Some(true))
        };
        let has_key_expired = |check: &str| {
            let mut reports =
                nodes.iter().filter_map(|node| self.fact(now, *node, Fact::LeaderKey { check }));
            reports.any(|key| key.fails())
        };

        let groups = || host.groups().values();
        let mut running: BTreeMap<_, _> =
            groups().filter_map(|g| Some((g.id, self.node_with_proxy(host, now, g)?))).collect();
        let needed: BTreeSet<_> =
            groups().filter(|group| self.must_stand_in(host, now, group)).map(|g| g.id).collect();

        host.new_checks.record_passes_elsewhere(now, |name| passing.contains(name));

        let (me, mut has_changed) = (host.me(), false);
        host.each_group(out, |group, out| {
            let for_checks = group.set_passing_elsewhere(now, |name| passing.contains(name), out);
            // A host without clients has no maintenance window to keep.
            let (is_holder, findings) = (group.has_clients(), self.findings(group.id));
            let for_servers = group.health.set_relief(now, |check| {
                if is_holder {
                    findings.is_some_and(|findings| findings.has_relief(me, check))
                } else {
                    has_server_elsewhere(check)
                }
            });
            // In maintenance, neither the new primary nor this host could take the group.
            let may_pause = is_holder && !group.is_in_maintenance();
            let for_election = may_pause && group.health.begin_elections(now, has_key_expired);

            let runs_on = running.remove(&group.id);
            let for_proxy = group.proxy.as_mut().is_some_and(|proxy| proxy.set_elsewhere(runs_on));

            let is_needed = needed.contains(&group.id);
            let for_holder =
                std::mem::replace(&mut group.health.is_holder_worse, is_needed) != is_needed;
            if for_proxy || for_checks || for_servers || for_election || for_holder {
                group.settle(now, out);
                has_changed = true;
            }
        });
        has_changed
    }

    /// Whether this backup should take over in spite of its own trouble. Between two holders, any node
    /// may be the old one.
    fn must_stand_in(&self, host: &Host, now: Instant, group: &Group) -> bool {
        if group.is_fit() && !group.health.waits_for_database() {
            return false;
        }

        let holder = host.node_ix(host.active_node(now, group).as_deref());
        let mut holders =
            present(host, now).filter(|node| holder.is_none_or(|holder| holder == *node));
        let Some(worse) = holders.find(|node| self.is_worse(now, *node, group)) else {
            return false;
        };

        // A backup with a lesser flaw sends the same priority, so it gets a head start.
        let name = &group.config.name;
        let mut standings = present(host, now).filter_map(|node| self.standing(now, node, name));
        let has_rival = !group.is_fit() && standings.any(|standing| !standing.is_unfit());
        !has_rival
            || self.trouble(now, worse, name).is_none_or(|why| now >= why.since + TAKEOVER_TIME)
    }

    /// Whether clients would fare worse on a node than on this host.
    fn is_worse(&self, now: Instant, node: VoterIx, group: &Group) -> bool {
        let Some(standing) = self.standing(now, node, &group.config.name) else {
            let runs_everywhere = group.config.proxy.as_ref().is_some_and(|p| p.run == Run::Always);
            return runs_everywhere && self.is_proxy_down(now, node, &group.config.name);
        };
        if standing.is_down() {
            return true;
        }

        let fails_there =
            |check: &CheckState| self.check(now, node, &check.name).is_some_and(|c| c.fails());
        let is_comparable = standing.is_unfit() && group.standing() <= Standing::CheckFailing;
        is_comparable && group.health.is_better_than(now, standing, fails_there)
    }

    /// Another node that runs the proxy of a group, if that belongs only on the holder.
    fn node_with_proxy(&self, host: &Host, now: Instant, group: &Group) -> Option<String> {
        group.config.proxy.as_ref().filter(|proxy| proxy.run == Run::Active)?;
        let runs = |node: &VoterIx| {
            let state = self.proxy(now, *node, &group.config.name);
            matches!(state, Some(ProxyState::Starting | ProxyState::Running | ProxyState::Stopping))
        };
        present(host, now).find(runs).map(|node| host.voter_name(node))
    }
}
