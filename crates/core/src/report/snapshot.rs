//! Builds the status.

use std::collections::BTreeMap;
use std::net::IpAddr;

use vipd_data::event::notice::PeerNotices;
use vipd_data::message::{self, Check, Fitness, Neighbour, Pair, ProxyState};
use vipd_data::status::{
    AddressState, AddressStatus, CheckStatus, Condition, ElectionStatus, Evidence, GroupStatus,
    Heard, PeerKind, PeerStatus, ProxyStatus, Severity, Status,
};
use vipd_formats::config::{Effect, EffectKind, Run};
use vipd_formats::types::{IfIndex, Instant};
use vipd_formats::wire::peer::fact::Fact;

use crate::controllers::client_probe::ClientProbe;
use crate::controllers::commands::decisions::{Operator, UNHEARD_GRACE};
use crate::controllers::fencing::Fencing;
use crate::controllers::fencing::self_fence::SelfFence;
use crate::controllers::health::{PeerHealth, Report};
use crate::controllers::holders::Holders;
use crate::controllers::kernel;
use crate::controllers::lease::gate_state::GateState;
use crate::controllers::lease::loan::Loan;
use crate::controllers::lease::refused::{self, RefusedVoters};
use crate::controllers::lease::safety_change::SafetyChange;
use crate::controllers::receive::Receiver;
use crate::controllers::routes::Routing;
use crate::controllers::stop::Lifecycle;
use crate::group::{Group, why};
use crate::host::{Host, presence};
use crate::parts::addresses::links::Links;
use crate::parts::addresses::links::peer::Peer;
use crate::parts::addresses::vips::{Op, Slot};
use crate::parts::health::check::CheckState;
use crate::parts::health::new_checks::NewChecks;
use crate::parts::health::servers::Shortage;
use crate::parts::proxy::{ProxySupervisor, State};
use crate::parts::vrrp::election::Election;

use super::{explain, pair_status, witness};

/// The components that the status describes. It cannot change them.
pub(crate) struct View<'a> {
    pub(crate) host: &'a Host,
    pub(crate) gate: &'a GateState,
    pub(crate) receiver: &'a Receiver,
    pub(crate) lifecycle: &'a Lifecycle,
    pub(crate) loan: &'a Loan,
    pub(crate) fencing: &'a Fencing,
    pub(crate) self_fence: &'a SelfFence,
    pub(crate) operator: &'a Operator,
    pub(crate) peer_health: &'a PeerHealth,
    pub(crate) client_probe: &'a ClientProbe,
    pub(crate) refused: &'a RefusedVoters,
    pub(crate) holders: &'a Holders,
    pub(crate) routing: &'a Routing,
    pub(crate) safety: &'a SafetyChange,
}

impl View<'_> {
    /// The current state of this node.
    pub(crate) fn status(&self, now: Instant) -> Status {
        if let Some(view) = self.lease_view().filter(|_| self.host.is_witness()) {
            let mut status = witness::witness_status(self.host, self.peer_health, now, view);
            status.conditions.extend(self.loan.conditions(self.host, now));
            return status;
        }
        Status {
            cluster: self.host.config().cluster.clone(),
            node: self.host.name().to_owned(),
            now,
            started: self.host.started(),
            reloaded: None,
            offer_read: None,
            peers: self.peer_statuses(now),
            groups: self
                .host
                .order()
                .iter()
                .filter_map(|id| self.host.groups().get(id))
                .chain(self.host.groups().values().filter(|g| g.is_retired()))
                .map(|g| self.group_status(now, g))
                .collect(),
            conditions: self.conditions(now),
            voting: self.voting_status(now),
            fencing: self.fencing.status(self.host, self.loan, now),
            decisions: self.operator.status(now),
            gate: None,
            watchdog: self.self_fence.status(),
            dropped: vec![("vrid-errors".to_owned(), self.receiver.unknown_vrid())],
            hooks: Vec::new(),
            connections: Vec::new(),
            bgp: Vec::new(),
            further: Vec::new(),
            version: None,
            commit: None,
            builds: Vec::new(),
            notices: PeerNotices::default(),
            keys_of_peers: Vec::new(),
        }
    }

    /// What keeps another node, which holds the group, from serving its clients.
    fn holder_condition(&self, now: Instant, group: &Group) -> Option<Condition> {
        let holder = self.host.active_node(now, group)?;
        let node = self.host.node_ix(Some(&holder)).filter(|node| *node != self.host.me())?;

        let peer = self.host.peers.iter().find(|peer| peer.name == holder)?;
        if let Some(seen) = group.router.anomalies.list.recent(now)
            && let Some(address) = group.router.anomalies.unadvertised
            && peer.has_address(seen.from)
            && self.has_same_file(now, node) == Some(false)
        {
            // Any other address is probably being added or removed, one host after the other.
            let is_first =
                group.config.addresses.iter().find(|a| !a.derived).is_some_and(|a| a.ip == address);
            let (_, moved) = self.holders.served(self.host, group.id, Some(&holder));
            let was_lost_in_move = moved.is_some_and(|moved| {
                moved.from.as_deref() == Some(self.host.name())
                    && seen.since <= moved.since + Status::SILENCE
            });
            if is_first || was_lost_in_move {
                return Some(Condition::new(
                    seen.since,
                    Pair::NotHeld { holder: &holder, address },
                ));
            }
        }

        let report = self.failing_fact(now, node, group, |check| Fact::Servers { check })?;
        let shortage =
            if report.text == Fact::TAKEN_OUT { Shortage::TakenOut } else { Shortage::Lost };
        Some(Condition::new(report.since, why::shortage_words(shortage, Some(&holder))))
    }

    /// The conditions for refused nodes, if no group has a lease.
    pub(crate) fn refused_nodes(&self, now: Instant) -> Vec<Condition> {
        let silent = self.host.others().filter(|voter| !self.is_running(now, *voter));
        let refused = silent.filter_map(|voter| {
            let (why, since) = self.refused.get(now, voter)?;
            Some((self.host.voter_name(voter), why, since))
        });
        refused::conditions(self.host.config(), &refused.collect::<Vec<_>>(), false)
    }

    fn peer_statuses(&self, now: Instant) -> Vec<PeerStatus> {
        let is_probing = presence::is_probing(self.host);
        let mut peers: Vec<_> =
            self.host.peers.iter().map(|p| peer_status(p, is_probing)).collect();
        for peer in &mut peers {
            if let Some(node) = self.host.node_ix(Some(&peer.name)) {
                peer.daemon = self.daemon_state(now, node);
                peer.same_configuration = self.has_same_file(now, node);
                peer.restarted = self.host.contacts.of(node).and_then(|c| c.restarted_at);
            }
        }
        for seen in
            self.host.groups().values().filter_map(|g| g.router.anomalies.foreign.recent(now))
        {
            if !peers.iter().any(|p| p.address == seen.from) {
                let router = PeerStatus::new(&seen.from.to_string(), seen.from, PeerKind::Router);
                peers.push(PeerStatus { last_advert: Some(seen.last), ..router });
            }
        }
        peers
    }

    fn conditions(&self, now: Instant) -> Vec<Condition> {
        // Problems that clients notice come first.
        let mut conditions = self.unserved_conditions(now);
        conditions.extend(self.lifecycle.condition(now));
        let active = self.host.groups().values().filter(|g| g.is_active()).map(Group::since).min();
        for peer in self.host.peers.iter().filter(|_| active.is_some()) {
            if let Some((false, since)) = peer.reachable {
                let fact = Neighbour::Unreachable { node: &peer.name, ip: peer.ip };
                conditions.push(Condition::new(since, fact));
            }
        }
        if let Some(since) = active
            && now >= since + UNHEARD_GRACE
            && presence::is_none_heard(self.host)
        {
            conditions.push(Condition::new(since, Neighbour::NoneHeard));
        }
        conditions.extend(self.loan.conditions(self.host, now));
        conditions.extend(self.safety.conditions(self.host));
        conditions.extend(self.voting_conditions(now));
        conditions.extend(self.host.others().filter_map(|node| self.daemon_condition(now, node)));
        conditions.extend(self.fencing.conditions(self.host, now));
        conditions.extend(self.self_fence.conditions());
        conditions.extend(self.operator.conditions(self.host, now));
        conditions.extend(self.routing.stuck_conditions(self.host));
        conditions.extend(repeated_failures(now, self.host));
        conditions
    }

    fn group_status(&self, now: Instant, group: &Group) -> GroupStatus {
        let (candidates, outlook) = self.explain_candidates(now, group);
        let active = self.host.active_node(now, group).or_else(|| self.unheard_holder(now, group));
        let (served_since, moved) = self.holders.served(self.host, group.id, active.as_deref());
        GroupStatus {
            name: group.config.name.clone(),
            role: group.lifecycle.role(),
            since: group.since(),
            why: group.lifecycle.why().to_string(),
            vrid: group.config.vrid,
            version: group.config.version,
            interface: group
                .router
                .port()
                .and_then(|ix| self.host.links.get(ix))
                .map(|l| l.name.to_string())
                .or_else(|| group.config.interface.clone()),
            priority: group.router.priority(),
            effective_priority: group.effective_priority(),
            active,
            served_since,
            moved,
            may_fail: self.may_fail(now, group),
            routers: explain::other_routers(now, group),
            addresses: address_statuses(group, &self.host.links),
            elections: group.router.elections().iter().map(election_status).collect(),
            proxy: group.proxy.as_ref().map(proxy_status),
            safety: group.config.safety.into(),
            lease: self.lease_status(now, group),
            checks: group.health.checks().iter().map(check_status).collect(),
            recovering: group
                .fitness
                .flap_damping
                .recovers_at()
                .map(|at| (at, group.fitness.flap_damping.relapses())),
            candidates,
            outlook,
            routing: self.routing.status(self.host, group),
            client_port: self.host.config().client_port(&group.config.name),
            probes: Vec::new(),
            attach: None,
            drain: None,
            graceful_seconds: group.departure.seconds(),
            follows_database: self.host.config().role_checks(&group.config).next().is_some(),
            unwatched: !self.host.config().watches(&group.config),
            pair: pair_status::pair_status(group),
            evidence: Evidence {
                was_served_before: self.holders.was_served_before(group.id),
                ..self.client_probe.evidence(group.id)
            },
            conditions: self.conditions_of_group(now, group),
        }
    }

    fn conditions_of_group(&self, now: Instant, group: &Group) -> Vec<Condition> {
        let mut all = group_conditions(now, group, self.host);
        if self.lacks_role(now, group, self.host.me()) {
            all.retain(|condition| condition.name != message::Name::KeptTogether);
        }

        all.extend(self.peer_conditions(now, group));
        all.extend(self.holder_condition(now, group));
        all.extend(self.offer_conditions(now, group));
        all.extend(self.unready_backups(now, group));
        all.extend(
            group.pair.peers().iter().filter_map(|peer| self.pair_condition(now, group, peer)),
        );
        all.extend(self.client_probe.conditions(now, group));
        all.extend(self.conflict(now, group));
        all.extend(self.routing.conditions(self.host, group));
        all.extend(kernel::loopback_conditions(self.host, group));
        all
    }

    /// The condition for another machine that answers for an address of the group.
    fn conflict(&self, now: Instant, group: &Group) -> Option<Condition> {
        let Some((seen, mac)) = group.conflict(now) else {
            let fact = Fact::Conflict { group: &group.config.name };
            let mut reports =
                self.host.others().filter_map(|node| self.peer_health.fact(now, node, fact));
            let Report { since, text, .. } = reports.find(Report::fails)?;
            return Some(Condition::new(since, Neighbour::ConflictReported(text)));
        };
        let node = self.host.peers.iter().find(|peer| peer.has(mac)).map(|peer| peer.name.as_str());
        Some(Condition::new(seen.since, Neighbour::Conflict { ip: seen.from, mac, node }))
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
        daemon: None,
        same_configuration: None,
        restarted: None,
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
    let pid = match proxy.state() {
        State::Running(pid) => Some(*pid),
        State::Unknown(_)
        | State::Stopped
        | State::Starting
        | State::Stopping
        | State::Failed
        | State::Stuck(_) => None,
    };
    ProxyStatus {
        what: proxy.config.name().to_owned(),
        state: proxy.state().kind().into(),
        since: proxy.since(),
        pid,
        failures: proxy.failure_count(),
        migration_threshold: proxy.config.migration_threshold,
        only_on_holder: proxy.config.run == Run::Active,
        last_failure: proxy.last_failure().map(str::to_owned),
    }
}

fn check_status(check: &CheckState) -> CheckStatus {
    let (effect, weight) = match check.effect {
        Effect::Disqualify => (EffectKind::Disqualify, None),
        Effect::Score(weight) => (EffectKind::Score, Some(weight)),
        Effect::Warn => (EffectKind::Warn, None),
        Effect::Require | Effect::Role => (EffectKind::Require, None),
    };
    CheckStatus {
        name: check.name.to_string(),
        what: check.built_in().to_owned(),
        effect: effect.into(),
        weight,
        verdict: check.verdict,
        since: check.since,
        found: check.found.to_string(),
        last: None,
        took_us: None,
        passed: None,
        idle: check.is_idle(),
        runs: 0,
        failures: 0,
    }
}

/// The condition of a backup between failures that are each too short for an alert.
fn repeated_failures(now: Instant, host: &Host) -> Option<Condition> {
    let (mut since, mut groups) = (None, Vec::new());
    for group in host.groups().values() {
        let is_working_backup = !group.is_active() && group.fitness.unfit_since.is_none();
        if is_working_backup && let Some(at) = group.fitness.streak.last_recovery(now) {
            since = since.max(Some(at));
            groups.push(group.config.name.clone());
        }
    }
    Some(Condition::new(since?, Fitness::KeepsFailing).for_groups(&groups))
}

/// All conditions of a group.
fn group_conditions(now: Instant, group: &Group, host: &Host) -> Vec<Condition> {
    let mut all = Vec::new();
    all.extend(group.lifecycle.not_ready().map(|why| Condition::new(group.since(), why)));
    if let Some((spec, trouble)) = group.addresses.trouble() {
        let fact = message::Address::Trouble(spec.ip, host.links.get(spec.index), trouble);
        all.push(Condition::new(group.since(), fact));
    }
    if let Some(at) = group.fitness.flap_damping.recovers_at().filter(|_| !group.is_active()) {
        let (relapses, preempt) = (group.fitness.flap_damping.relapses(), group.config.preempt);
        all.push(Condition::new(
            now,
            Fitness::Recovering { left: at.since(now), relapses, preempt },
        ));
    }
    if let Some(why) = &why::affinity_reason(group).filter(|_| !group.is_active()) {
        all.push(Condition::new(group.since(), Fitness::KeptTogether { why }));
    }
    if let Some(pause) = group.pause_of_holder(now) {
        all.push(Condition::new(
            group.since(),
            Fitness::MovesPaused { group: &group.config.name, pause },
        ));
    }
    all.extend(health_conditions(group, &host.new_checks));
    if let Some(proxy) = &group.proxy {
        let words = message::Proxy { config: &proxy.config, group: &group.config.name };
        if let State::Stuck(why) = proxy.state() {
            all.push(Condition::new(proxy.since(), words.is(ProxyState::Stuck(why))));
        }
        if let State::Unknown(Some(why)) = proxy.state() {
            all.push(Condition::new(proxy.since(), words.is(ProxyState::Unknown(why))));
        }
        if let Some(node) = proxy.awaited_node() {
            all.push(Condition::new(group.since(), words.waits_for(node)));
        }
        if let Some((notice, since)) = proxy.notice() {
            all.push(Condition::new(*since, words.is(ProxyState::Notice(notice))));
        }
    }
    all.extend(group.router.anomalies.conditions(
        now,
        group.is_active(),
        group.config.interval.duration(),
    ));
    all
}

/// The health of this host.
fn health_conditions(group: &Group, new_checks: &NewChecks) -> Vec<Condition> {
    let mut all = Vec::new();
    let words = |config| message::Proxy { config, group: &group.config.name };
    if let Some((proxy, why)) = group.proxy.as_ref().and_then(|p| Some((p, why::proxy_down(p)?))) {
        let since = group.fitness.unfit_since.unwrap_or(proxy.since());
        all.push(Condition::new(since, words(&proxy.config).is(ProxyState::Down(&why))));
    }
    if let Some(proxy) = group.proxy.as_ref().filter(|proxy| proxy.is_stopped_by_operator()) {
        all.push(Condition::new(proxy.since(), words(&proxy.config).is(ProxyState::LeftStopped)));
    }
    if let Some(since) = group.fitness.unfit_since {
        all.push(Condition::new(since, why::unfit_words(group)));
    }
    for check in group.health.checks().iter().filter(|k| k.fails() && k.effect != Effect::Role) {
        let (name, found, effect) = (&*check.name, &*check.found, check.effect);
        let is_new = new_checks.contains(name) && !check.passes_elsewhere;
        let fact = if is_new && effect == Effect::Disqualify {
            Check::NeverPassed { check: name, found }
        } else {
            Check::Failing { check: name, found, effect }
        };
        all.push(Condition::new(check.since, fact));
    }
    for check in group.health.checks().iter().filter(|k| k.is_unknown() && !k.awaits_boot()) {
        let fact = Check::Unknown { check: &check.name, found: &check.found, effect: check.effect };
        all.push(Condition::new(check.since, fact));
    }
    for check in group.health.checks() {
        if check.is_outdated {
            let fact = Fitness::PortGone { check: &check.name, found: &check.found };
            all.push(Condition::new(check.since, fact));
        }
        let words = why::sign_words(group, check);
        all.extend(words.map(|words| Condition::new(check.sign_since, words)));
        if let Some(shortage) = check.servers.shortage() {
            all.push(Condition::new(check.servers.since, why::shortage_words(shortage, None)));
        }
    }
    if let Some(proxy) = group.proxy.as_ref().filter(|c| c.has_failed_too_often() && c.is_fit()) {
        let (times, last) = (proxy.failure_count(), proxy.last_failure());
        let state = ProxyState::FailedOften { times, last };
        all.push(Condition::new(proxy.since(), words(&proxy.config).is(state)));
    }
    // If an operator keeps this host from serving, somebody may be working on it.
    if group.forbidden().is_some() {
        for condition in &mut all {
            condition.severity = Severity::Info;
        }
    }
    all
}
