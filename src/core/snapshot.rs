//! Builds the status.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use crate::config::{Effect, ProxyKind};

use crate::types::{IfIndex, Instant};

use super::addresses::{CONFLICT_LIFETIME, Op, Slot};
use super::anomalies::ANOMALY_LIFETIME;
use super::check::CheckState;
use super::election::Election;
use super::group::Group;
use super::links::Links;
use super::message::{self, Check, Fitness, Neighbour, ProxyState};
use super::presence::Peer;
use super::proxy::{ProxySupervisor, State};
use super::status::{
    AddressState, AddressStatus, CheckStatus, Condition, ElectionStatus, GroupStatus, Heard,
    PeerKind, PeerStatus, ProxyStatus, Role, Severity, Status,
};
use super::{Node, why};

/// How long a holder may hear no peer before that is reported.
pub(super) const UNHEARD_GRACE: Duration = Duration::from_secs(3);

impl Node {
    /// The current state of this node.
    pub fn status(&self, now: Instant) -> Status {
        if let Some(view) = self.lease_view().filter(|_| self.is_witness()) {
            return self.witness_status(now, view);
        }
        Status {
            cluster: self.config.cluster.clone(),
            node: self.config.nodes[self.me].name.clone(),
            now,
            started: self.started,
            peers: self.peer_statuses(now),
            groups: self
                .order
                .iter()
                .filter_map(|id| self.groups.get(id))
                .chain(self.groups.values().filter(|g| g.is_retired()))
                .map(|g| self.group_status(now, g))
                .collect(),
            conditions: self.conditions(now),
            voting: self.voting_status(now),
            fencing: self.fencing_status(now),
            decisions: self.decision_status(now),
            gate: None,
            watchdog: self.self_fence.status(),
            dropped: vec![("vrid-errors".to_owned(), self.unknown_vrid)],
            hooks: Vec::new(),
            connections: Vec::new(),
            further: Vec::new(),
        }
    }

    fn peer_statuses(&self, now: Instant) -> Vec<PeerStatus> {
        let is_probing = self.is_probing();
        let mut peers: Vec<_> = self.peers.iter().map(|p| peer_status(p, is_probing)).collect();
        for seen in self.groups.values().filter_map(|g| g.anomalies.foreign.recent(now)) {
            if !peers.iter().any(|p| p.address == seen.from) {
                peers.push(PeerStatus {
                    name: seen.from.to_string(),
                    address: seen.from,
                    further_addresses: Vec::new(),
                    kind: PeerKind::Router,
                    reachable: None,
                    since: None,
                    last_advert: Some(seen.last),
                });
            }
        }
        peers
    }

    fn conditions(&self, now: Instant) -> Vec<Condition> {
        // Problems that clients notice come first.
        let mut conditions = self.unserved_conditions(now);
        if let Some((at, late)) = self.stalled.filter(|(at, _)| now <= *at + ANOMALY_LIFETIME) {
            conditions.push(Condition::new(at, message::Lifecycle::Stalled(late)));
        }
        let active = self.groups.values().filter(|g| g.is_active()).map(|g| g.since()).min();
        for peer in self.peers.iter().filter(|_| active.is_some()) {
            if let Some((false, since)) = peer.reachable {
                let fact = Neighbour::Unreachable { node: &peer.name, ip: peer.ip };
                conditions.push(Condition::new(since, fact));
            }
        }
        let heard = |p: &Peer| p.last_advert.is_some() || matches!(p.reachable, Some((true, _)));
        if let Some(since) = active
            && now >= since + UNHEARD_GRACE
            && !self.peers.is_empty()
            && !self.peers.iter().any(heard)
        {
            conditions.push(Condition::new(since, Neighbour::NoneHeard));
        }
        conditions.extend(self.loan_conditions(now));
        conditions.extend(self.voting_conditions(now));
        conditions.extend(self.fencing_conditions(now));
        conditions.extend(self.self_fence.conditions());
        conditions.extend(self.operator_conditions(now));
        conditions.extend(self.stuck_routing());
        conditions
    }

    fn group_status(&self, now: Instant, group: &Group) -> GroupStatus {
        let (candidates, outlook) = self.explain_candidates(now, group);
        let active = self.active_node(now, group);
        let (served_since, moved) = self.served(group.id, active.as_deref());
        GroupStatus {
            name: group.config.name.clone(),
            role: group.role(),
            since: group.since(),
            why: group.why().to_string(),
            vrid: group.config.vrid,
            version: group.config.version,
            interface: group
                .port()
                .and_then(|ix| self.links.get(ix))
                .map(|l| l.name.to_string())
                .or_else(|| group.config.interface.clone()),
            priority: group.priority,
            effective_priority: group.effective_priority(),
            active,
            served_since,
            moved,
            may_fail: self.may_fail(now, group),
            routers: Self::other_routers(now, group),
            addresses: address_statuses(group, &self.links),
            elections: group.elections.iter().map(election_status).collect(),
            proxy: group.proxy.as_ref().map(proxy_status),
            safety: group.config.safety.name().to_owned(),
            lease: self.lease_status(now, group),
            checks: group.health.checks().iter().map(check_status).collect(),
            recovering: group
                .history
                .flap_damping()
                .recovers_at()
                .map(|at| (at, group.history.flap_damping().relapses())),
            candidates,
            outlook,
            routing: self.routing_status(group),
            conditions: {
                let mut all = group_conditions(now, group);
                all.extend(self.peer_conditions(now, group));
                all.extend(self.conflict(now, group));
                all.extend(self.routing_conditions(group));
                all.extend(self.loopback_conditions(group));
                all
            },
        }
    }

    /// The condition for another machine that answers for an address held here.
    fn conflict(&self, now: Instant, group: &Group) -> Option<Condition> {
        let (seen, mac) = (group.anomalies.conflict.recent(now)?, group.anomalies.conflicting_mac?);
        if !group.is_active() || now > seen.last + CONFLICT_LIFETIME {
            return None;
        }
        let node = self.peers.iter().find(|peer| peer.has(mac)).map(|peer| peer.name.as_str());
        Some(Condition::new(seen.since, Neighbour::Conflict { ip: seen.from, mac, node }))
    }

    /// Whether this is the address of a known peer. A node's IPv6 adverts have a link-local source
    /// that may not be configured, so the other family's advert is preferred.
    fn is_peer(&self, ip: IpAddr) -> bool {
        self.peers.iter().any(|p| p.has_address(ip))
    }

    /// The name of the Active node, if its last advert is recent enough.
    pub(super) fn active_node(&self, now: Instant, group: &Group) -> Option<String> {
        if matches!(group.role(), Role::Active | Role::Releasing) {
            return Some(self.config.nodes[self.me].name.clone());
        }
        if let Some(lease) = self.lease_status(now, group) {
            return lease.holder;
        }
        let own = group.effective_priority();
        let heard = group
            .elections
            .iter()
            .filter_map(|e| e.heard.map(|h| (h, e.learned.down_interval(e.version, own))))
            .filter(|(h, down)| h.priority.0 > 0 && now <= h.at + *down)
            .map(|(h, _)| h)
            .max_by_key(|h| (self.is_peer(h.from), h.at))?;
        let peer = self.peers.iter().find(|p| p.has_address(heard.from));
        Some(peer.map_or_else(|| heard.from.to_string(), |p| p.name.clone()))
    }
}

fn peer_status(peer: &Peer, is_probing: bool) -> PeerStatus {
    let reachable = peer.reachable.filter(|_| is_probing);
    PeerStatus {
        name: peer.name.clone(),
        address: peer.ip,
        further_addresses: peer.further_addresses(),
        kind: peer.kind,
        reachable: reachable.map(|(r, _)| r),
        since: reachable.map(|(_, at)| at),
        last_advert: peer.last_advert,
    }
}

/// The addresses of a group in the order of the file, then those that vipd added, then those that are
/// still being removed. The order of the slots changes when an interface appears.
fn address_statuses(group: &Group, links: &Links) -> Vec<AddressStatus> {
    let of_file = group.config.addresses.iter().filter(|address| !address.derived);
    let places = of_file.map(|address| address.ip).zip(0..);
    let places: BTreeMap<IpAddr, usize> = places.collect();
    let slots = group.addresses.slots().iter().filter(|slot| !slot.retired || slot.have);
    let mut slots: Vec<_> = slots.collect();
    let place = |slot: &Slot| places.get(&slot.spec.ip).copied().unwrap_or(usize::MAX);
    slots.sort_by_key(|slot| (slot.retired, place(slot)));
    slots.into_iter().map(|slot| address_status(slot, links)).collect()
}

fn address_status(slot: &Slot, links: &Links) -> AddressStatus {
    let state = match (slot.trouble, slot.pending, slot.have) {
        (Some(_), _, _) => AddressState::Failed,
        (None, Some(Op::Add), _) => AddressState::Adding,
        (None, Some(Op::Del), _) => AddressState::Removing,
        (None, None, true) => AddressState::Present,
        (None, None, false) => AddressState::Absent,
    };
    AddressStatus {
        address: format!("{}/{}", slot.spec.ip, slot.spec.prefix),
        interface: Some(slot.spec.index)
            .filter(|ix| *ix != IfIndex(0))
            .and_then(|ix| links.get(ix))
            .map(|l| l.name.to_string()),
        state,
        restored: slot.restored,
    }
}

fn election_status(election: &Election) -> ElectionStatus {
    ElectionStatus {
        family: election.family,
        counters: election.counters.named(),
        learned_interval_ms: u64::from(election.learned.get()) * 10,
        heard: election.heard.map(|h| Heard { from: h.from, priority: h.priority, at: h.at }),
    }
}

fn proxy_status(proxy: &ProxySupervisor) -> ProxyStatus {
    let pid = match proxy.state {
        State::Running(pid) => Some(pid),
        State::Unknown(_)
        | State::Stopped
        | State::Starting
        | State::Stopping
        | State::Failed
        | State::Stuck(_) => None,
    };
    ProxyStatus {
        what: match &proxy.config.what {
            ProxyKind::Unit(unit) => unit.clone(),
            ProxyKind::Command { argv, .. } => argv.first().cloned().unwrap_or_default(),
        },
        state: proxy.state.kind().word().to_owned(),
        since: proxy.since,
        pid,
        failures: proxy.failure_count(),
        migration_threshold: proxy.config.migration_threshold,
        last_failure: proxy.last_failure.as_deref().map(str::to_owned),
    }
}

fn check_status(check: &CheckState) -> CheckStatus {
    let (effect, weight) = match check.effect {
        Effect::Disqualify => ("disqualify", None),
        Effect::Score(weight) => ("score", Some(weight)),
        Effect::Warn => ("warn", None),
    };
    CheckStatus {
        name: check.name.to_string(),
        what: String::new(),
        effect: effect.to_owned(),
        weight,
        verdict: check.verdict,
        since: check.since,
        found: check.found.to_string(),
        last: None,
        took_us: None,
        passed: None,
        runs: 0,
        failures: 0,
    }
}

/// All conditions of a group.
fn group_conditions(now: Instant, group: &Group) -> Vec<Condition> {
    let mut all = Vec::new();
    all.extend(group.not_ready().map(|why| Condition::new(group.since(), why)));
    if let Some((ip, trouble)) = group.addresses.trouble() {
        all.push(Condition::new(group.since(), message::Address::Trouble(ip, trouble)));
    }
    if let Some(at) = group.history.flap_damping().recovers_at().filter(|_| !group.is_active()) {
        let (relapses, preempt) = (group.history.flap_damping().relapses(), group.config.preempt);
        all.push(Condition::new(
            now,
            Fitness::Recovering { left: at.since(now), relapses, preempt },
        ));
    }
    if let Some(why) = &group.affinity_reason().filter(|_| !group.is_active()) {
        all.push(Condition::new(group.since(), Fitness::KeptTogether { why }));
    }
    all.extend(health_conditions(group));
    if let Some(proxy) = &group.proxy {
        let words = message::Proxy { config: &proxy.config, group: &group.config.name };
        if let State::Stuck(why) = &proxy.state {
            all.push(Condition::new(proxy.since, words.is(ProxyState::Stuck(why))));
        }
        if let State::Unknown(Some(why)) = &proxy.state {
            all.push(Condition::new(proxy.since, words.is(ProxyState::Unknown(why))));
        }
        if let Some(notice) = &proxy.notice {
            all.push(Condition::new(group.since(), words.is(ProxyState::Notice(notice))));
        }
    }
    all.extend(group.anomalies.conditions(now, group.is_active()));
    all
}

/// The health of this host.
fn health_conditions(group: &Group) -> Vec<Condition> {
    let mut all = Vec::new();
    let words = |config| message::Proxy { config, group: &group.config.name };
    if let Some((proxy, why)) = group.proxy.as_ref().and_then(|p| Some((p, why::proxy_down(p)?))) {
        let since = group.history.unfit_since().unwrap_or(proxy.since);
        all.push(Condition::new(since, words(&proxy.config).is(ProxyState::Down(&why))));
    }
    if let Some(since) = group.history.unfit_since() {
        all.push(Condition::new(since, Fitness::Unfit { why: &why::unfit_reason(group) }));
    }
    for check in group.health.checks().iter().filter(|k| k.verdict == Some(false)) {
        let fact = Check::Failing { check: &check.name, found: &check.found, effect: check.effect };
        all.push(Condition::new(check.since, fact));
    }
    for check in group.health.checks().iter().filter(|k| k.is_unknown()) {
        let fact = Check::Unknown { check: &check.name, found: &check.found };
        all.push(Condition::new(check.since, fact));
    }
    if let Some(proxy) = group.proxy.as_ref().filter(|c| c.has_failed_too_often() && c.is_fit()) {
        let (times, last) = (proxy.failure_count(), proxy.last_failure.as_deref());
        let state = ProxyState::FailedOften { times, last };
        all.push(Condition::new(proxy.since, words(&proxy.config).is(state)));
    }
    // If an operator keeps this host from serving, somebody may be working on it.
    if group.forbidden().is_some() {
        for condition in &mut all {
            condition.severity = Severity::Info;
        }
    }
    all
}
