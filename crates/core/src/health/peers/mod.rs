//! The health of proxies and checks on all nodes: sends this node's health to the others, stores
//! theirs, and saves the failures of the local proxies.

mod signs;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use vipd_formats::config::{Config, Effect, Run};
use vipd_formats::types::{Instant, Named as _, VoterIx, Voters};
use vipd_formats::wire::peer::decisions::Text;
use vipd_formats::wire::peer::health::{CheckHealth, ProxyHealth, ProxyState};
use vipd_formats::wire::peer::{Message, Payload, name_hash};

use crate::health::standing::Standing;
use crate::lease::Lease;
use crate::lease::groups::gate_state::GateState;
use crate::monitoring::message::words::describe_failures;
use crate::monitoring::status::NodeCheck;
use crate::node::event::range::{EVERY_GROUP, GroupRange};
use crate::node::event::{Action, ProxyFailures};
use crate::node::group::{Group, why};
use crate::node::host::{Host, presence};
use crate::proxy::ProxySupervisor;

/// Why a node does not vote yet.
pub(crate) const UNSETTLED: &str = "the hosts in the file have not all been in contact yet";
/// How often the health is sent.
const INTERVAL: Duration = Duration::from_secs(2);
/// The minimum time between two messages, however much changes.
const MIN_INTERVAL: Duration = Duration::from_millis(200);
/// After this time without a report the health of a node is unknown.
const LIFETIME: Duration = Duration::from_secs(7);
/// The maximum number of proxies and of checks in a message. Those that fail come first.
const MAX_ENTRIES: usize = 24;
/// A host that has just started, or whose role has just changed, is not reported as broken.
const MIN_TROUBLE_TIME: Duration = Duration::from_secs(2);

/// The name under which a host reports, like a check, whether it can serve a group. No check has
/// such a name, because names have no spaces.
fn group_check(group: &str) -> String {
    format!("group {group}")
}

/// The same for whether a cloud sends the group to that host.
pub(crate) fn attached_check(group: &str) -> String {
    format!("attached {group}")
}

/// The same for another machine that answers for an address of the group. Only the holder sees that,
/// and reports it only while it lasts.
fn conflict_check(group: &str) -> String {
    format!("conflict {group}")
}

/// The same for the [`Standing`] of a host, whose name is the text of the entry. Releases before 0.5.0
/// do not send it.
fn standing_check(group: &str) -> String {
    format!("standing {group}")
}

/// The health that the other nodes have reported.
#[derive(Debug, Default)]
pub(crate) struct PeerHealth {
    /// By the index of the node in the configuration.
    nodes: Vec<NodeHealth>,
    /// Hashes of the names of the configured groups.
    groups: BTreeSet<u64>,
    /// Names of the configured checks and of [`group_check`] for each group, by their hashes.
    checks: BTreeMap<u64, String>,
    sent_at: Instant,
    send_at: Instant,
    /// The health has changed since it was last sent.
    changed: bool,
    /// Reports have arrived or may have expired since the groups were told of them.
    has_news: bool,
}

/// The last report of a node, by group and by check, with the time of receipt.
#[derive(Debug, Default)]
struct NodeHealth {
    proxies: BTreeMap<u64, (Instant, ProxyHealth)>,
    checks: BTreeMap<u64, (Instant, CheckHealth)>,
}

impl PeerHealth {
    fn of(config: &Config) -> Self {
        let groups = config.groups.iter().map(|g| name_hash(&g.name));
        let in_cloud = config.groups.iter().filter(|g| g.attach.is_some());
        let checks = config.all_checks().map(|c| c.name.clone());
        let checks = checks.chain(config.checks.iter().flat_map(|c| signs::names(&c.name)));
        let checks = checks.chain(in_cloud.map(|g| attached_check(&g.name)));
        let checks = checks.chain(config.groups.iter().map(|g| group_check(&g.name)));
        let checks = checks.chain(config.groups.iter().map(|g| conflict_check(&g.name)));
        let checks = checks.chain(config.groups.iter().map(|g| standing_check(&g.name)));
        let checks = checks.map(|name| (name_hash(&name), name));
        let mut nodes = Vec::new();
        nodes.resize_with(config.nodes.len(), NodeHealth::default);
        Self { nodes, groups: groups.collect(), checks: checks.collect(), ..Self::default() }
    }

    pub(crate) fn mark_changed(&mut self) {
        self.changed = true;
    }

    /// Makes the next report due at once, because another node may wait for it.
    pub(crate) fn mark_urgent(&mut self, now: Instant) {
        self.send_at = self.send_at.min(now);
    }

    /// How often the proxy of a group has failed on a node, how long ago the last failure was, and
    /// its text.
    pub(crate) fn failures(
        &self,
        now: Instant,
        node: VoterIx,
        group: &str,
    ) -> Option<(u32, Duration, &str)> {
        let (at, proxy) = self.nodes.get(node.index())?.proxies.get(&name_hash(group))?;
        let known = now <= *at + LIFETIME && proxy.count > 0;
        let ago = proxy.ago + now.since(*at);
        known.then(|| (proxy.count.into(), ago, proxy.words.as_str()))
    }

    /// The state of a group's proxy on a node.
    pub(crate) fn proxy(&self, now: Instant, node: VoterIx, group: &str) -> Option<ProxyState> {
        let (at, proxy) = self.nodes.get(node.index())?.proxies.get(&name_hash(group))?;
        (now <= *at + LIFETIME).then_some(proxy.state)
    }

    /// Whether a group's proxy does not run on a node.
    pub(crate) fn is_proxy_down(&self, now: Instant, node: VoterIx, group: &str) -> bool {
        let down = [ProxyState::Stopped, ProxyState::Failed, ProxyState::Stuck];
        self.proxy(now, node, group).is_some_and(|state| down.contains(&state))
    }

    /// What a node has last reported under this name, and when.
    fn entry(&self, node: VoterIx, check: &str) -> Option<&(Instant, CheckHealth)> {
        self.nodes.get(node.index())?.checks.get(&name_hash(check))
    }

    /// The standing that a node has reported for a group.
    pub(crate) fn standing(&self, now: Instant, node: VoterIx, group: &str) -> Option<Standing> {
        let (at, entry) = self.entry(node, &standing_check(group))?;
        if now <= *at + LIFETIME { Standing::from_word(entry.words.as_str()) } else { None }
    }

    /// When its checks last found something new about the proxy.
    pub(crate) fn standing_since(&self, node: VoterIx, group: &str) -> Option<Instant> {
        let (at, entry) = self.entry(node, &standing_check(group))?;
        Some(at.before(entry.since))
    }

    /// Whether a node reports that a check passes, and that nothing is happening to the group's proxy.
    pub(crate) fn passes(&self, now: Instant, node: VoterIx, group: &str, check: &str) -> bool {
        let is_running = self.proxy(now, node, group).is_none_or(|is| is == ProxyState::Running);
        let mut checks = self.checks(now, node);
        is_running && checks.any(|(name, entry, _)| name == check && entry.verdict == Some(true))
    }

    /// Whether the holder of a group serves nobody. Between two holders, whether any node is that bad.
    fn is_holder_down(&self, host: &Host, now: Instant, group: &Group) -> bool {
        let name = &group.config.name;
        let runs_everywhere = group.config.proxy.as_ref().is_some_and(|p| p.run == Run::Always);
        let is_down = |node| match self.standing(now, node, name) {
            Some(standing) => standing.is_down(),
            None => runs_everywhere && self.is_proxy_down(now, node, name),
        };

        let holder = host.node_ix(host.active_node(now, group).as_deref());
        let mut nodes = host.others().filter(|node| holder.is_none_or(|holder| holder == *node));
        nodes.any(|node| is_present(host, now, node) && is_down(node))
    }

    /// Why a node cannot serve a group by its own report, and since when.
    pub(crate) fn trouble(
        &self,
        now: Instant,
        node: VoterIx,
        group: &str,
    ) -> Option<(&str, Instant)> {
        self.failure(now, node, &group_check(group))
    }

    /// The other machine that answers for an address which a node holds, and since when.
    pub(crate) fn conflict(
        &self,
        now: Instant,
        node: VoterIx,
        group: &str,
    ) -> Option<(&str, Instant)> {
        self.failure(now, node, &conflict_check(group))
    }

    fn failure(&self, now: Instant, node: VoterIx, check: &str) -> Option<(&str, Instant)> {
        let (at, check) = self.entry(node, check)?;
        let is_known = now <= *at + LIFETIME && check.verdict == Some(false);
        is_known.then(|| (check.words.as_str(), at.before(check.since)))
    }

    /// The results of the checks on a node, by name, and since when they are so.
    pub(crate) fn checks(
        &self,
        now: Instant,
        node: VoterIx,
    ) -> impl Iterator<Item = (&str, &CheckHealth, Instant)> {
        let all = self.nodes.get(node.index()).into_iter().flat_map(|node| &node.checks);
        all.filter(move |(_, (at, _))| now <= *at + LIFETIME).filter_map(
            move |(hash, (at, check))| {
                Some((self.checks.get(hash)?.as_str(), check, at.before(check.since)))
            },
        )
    }

    /// Restores the proxy failures that an earlier run saved.
    pub(crate) fn restore_proxy_failures(
        &mut self,
        host: &mut Host,
        now: Instant,
        kept: &[ProxyFailures],
    ) {
        *self = Self { send_at: now, ..Self::of(host.config()) };
        for group in host.groups_mut(&EVERY_GROUP) {
            let past = kept.iter().find(|past| past.group == group.config.name);
            if let (Some(proxy), Some(past)) = (&mut group.proxy, past) {
                proxy.restore_failures(now, past);
            }
        }
    }

    /// Starts anew after a reload, which may have changed nodes, groups and checks.
    pub(crate) fn reload(&mut self, host: &Host, now: Instant, old: &Config) {
        let reports = std::mem::take(&mut self.nodes);
        let Self { sent_at, send_at, .. } = *self;
        // Without a channel to the peers until now nothing was sent, and that does not count as
        // late.
        *self = Self { sent_at, send_at: send_at.max(now), ..Self::of(host.config()) };
        // A move that follows must know where the proxies run.
        for (node, mut report) in old.nodes.iter().zip(reports) {
            if let Some(ix) = host.node_ix(Some(&node.name)) {
                report.proxies.retain(|group, _| self.groups.contains(group));
                self.nodes[ix.index()].proxies = report.proxies;
            }
        }
    }

    /// Saves the failures of proxies if they have changed.
    pub(crate) fn save_proxy_failures(
        &mut self,
        host: &mut Host,
        now: Instant,
        touched: &GroupRange,
        out: &mut Vec<Action>,
    ) {
        let mut changed = false;
        for group in host.groups_mut(touched) {
            changed |= group.proxy.as_mut().is_some_and(ProxySupervisor::take_failures_changed);
        }
        if changed {
            let past = |g: &Group| g.proxy.as_ref()?.failure_history(now, &g.config.name);
            out.push(Action::SaveProxyFailures(host.groups().values().filter_map(past).collect()));
        }
        if changed || std::mem::take(&mut self.changed) {
            self.send_at = self.send_at.min(now.max(self.sent_at + MIN_INTERVAL));
        }
    }

    pub(crate) fn deadline(&self, host: &Host) -> Option<Instant> {
        host.config().has_channel().then_some(self.send_at)
    }

    /// This node's health, if it is time to send it to the other nodes.
    pub(crate) fn report_if_due(
        &mut self,
        host: &mut Host,
        gate: &GateState,
        now: Instant,
    ) -> Option<Vec<Payload>> {
        if !host.config().has_channel() || now < self.send_at {
            return None;
        }
        (self.sent_at, self.send_at) = (now, now.next_multiple(INTERVAL));
        self.has_news = true;
        let mut all = proxy_entries(host, now);
        all.extend(group_entries(host, gate, now));
        all.extend(standing_entries(host, now));
        all.extend(check_entries(host, now));
        all.extend(signs::entries(host, now));
        all.extend(
            host.groups().values().filter_map(|g| conflict_entry(host, now, g)).take(MAX_ENTRIES),
        );
        Some(all)
    }

    /// Stores the health that another node has sent.
    pub(crate) fn receive(
        &mut self,
        host: &mut Host,
        now: Instant,
        from: VoterIx,
        message: &Message,
    ) {
        let Self { nodes, groups, checks, .. } = self;
        let Some(node) = nodes.get_mut(from.index()) else { return };
        for entry in &message.entries {
            if let Payload::ProxyHealth(proxy) = entry.payload
                && groups.contains(&proxy.group)
            {
                node.proxies.insert(proxy.group, (now, proxy));
            } else if let Payload::CheckHealth(check) = entry.payload
                && checks.contains_key(&check.check)
            {
                node.checks.insert(check.check, (now, check));
            }
        }
        for entry in &message.entries {
            if let Payload::AdvertSource(ip) = entry.payload {
                presence::record_source(host, from, ip);
            }
        }
        if message
            .entries
            .iter()
            .any(|entry| matches!(entry.payload, Payload::CheckHealth(_) | Payload::ProxyHealth(_)))
        {
            self.has_news = true;
        }
    }

    /// Whether [`PeerHealth::inform_groups`] has work.
    pub(crate) fn has_news(&self) -> bool {
        self.has_news
    }

    /// Tells each group which checks pass on another node, and where its proxy still runs. Returns
    /// whether a group may have changed.
    pub(crate) fn inform_groups(
        &mut self,
        host: &mut Host,
        now: Instant,
        touched: &GroupRange,
        out: &mut Vec<Action>,
    ) -> bool {
        if !std::mem::take(&mut self.has_news)
            && !host
                .groups_mut(touched)
                .any(|group| group.proxy.as_ref().is_some_and(ProxySupervisor::awaits_stop))
        {
            return false;
        }
        let groups = host.groups().values();
        let mut running: BTreeMap<_, _> =
            groups.filter_map(|g| Some((g.id, self.node_with_proxy(host, now, g)?))).collect();
        let passing: BTreeSet<&str> = VoterIx::all()
            .take(self.nodes.len())
            .filter(|node| is_present(host, now, *node))
            .flat_map(|node| self.checks(now, node))
            .filter(|(_, check, _)| check.verdict == Some(true))
            .map(|(name, ..)| name)
            .collect();
        let servers = self.servers_elsewhere(host, now);
        let unfit = host.groups().values().filter(|group| !group.is_fit());
        let needed: BTreeSet<_> =
            unfit.filter(|group| self.is_holder_down(host, now, group)).map(|g| g.id).collect();
        let is_gone_elsewhere = |group: &&Group| {
            let is_gone =
                |node| self.standing(now, node, &group.config.name) == Some(Standing::PortGone);
            group.standing() == Standing::PortGone && host.others().any(is_gone)
        };
        let gone: BTreeSet<_> =
            host.groups().values().filter(is_gone_elsewhere).map(|g| g.id).collect();

        let mut has_changed = false;
        host.each_group(out, |group, out| {
            if gone.contains(&group.id) {
                group.health.confirm_gone_ports();
            }
            let for_checks = group.set_passing_elsewhere(now, |name| passing.contains(name), out);
            let for_servers = group.health.compare_servers(now, |name| servers.get(name).copied());
            let runs_on = running.remove(&group.id);
            let for_proxy = group.proxy.as_mut().is_some_and(|proxy| proxy.set_elsewhere(runs_on));
            let is_needed = needed.contains(&group.id);
            let for_holder =
                std::mem::replace(&mut group.fitness.is_holder_down, is_needed) != is_needed;
            if for_proxy || for_checks || for_servers || for_holder {
                group.settle(now, out);
                has_changed = true;
            }
        });
        has_changed
    }

    /// Another node that runs the proxy of a group, if that belongs only on the holder.
    fn node_with_proxy(&self, host: &Host, now: Instant, group: &Group) -> Option<String> {
        group.config.proxy.as_ref().filter(|proxy| proxy.run == Run::Active)?;
        let runs = |node: &VoterIx| {
            let state = self.proxy(now, *node, &group.config.name);
            matches!(state, Some(ProxyState::Starting | ProxyState::Running | ProxyState::Stopping))
        };
        let node = host.others().filter(|node| is_present(host, now, *node)).find(runs)?;
        Some(host.voter_name(node))
    }

    /// The results of a group's checks on another node.
    pub(crate) fn checks_on(
        &self,
        now: Instant,
        node: VoterIx,
        (config, group): (&Config, &Group),
    ) -> Vec<NodeCheck> {
        let about = |name: &str| config.checks_of(&group.config.name).any(|c| c.name == name);
        let status = |(name, check, since): (&str, &CheckHealth, Instant)| NodeCheck {
            name: name.to_owned(),
            verdict: check.verdict,
            since,
            found: check.words.as_str().to_owned(),
        };
        let has_idle = group.config.proxy.as_ref().is_some_and(|proxy| proxy.run == Run::Active);
        let is_idle =
            |check: &NodeCheck| has_idle && check.verdict.is_none() && check.found.is_empty();
        self.checks(now, node)
            .filter(|(name, ..)| about(name))
            .map(status)
            .filter(|check| !is_idle(check))
            .collect()
    }

    /// Why another node is not healthy, from its own reports: failing checks and proxy failures.
    pub(crate) fn node_problems(
        &self,
        now: Instant,
        node: VoterIx,
        (config, group): (&Config, &Group),
    ) -> Vec<String> {
        let counts = |name: &str| {
            config.checks_of(&group.config.name).any(|c| c.name == name && c.effect != Effect::Warn)
        };
        let checks = self.checks(now, node);
        let mut all: Vec<_> = checks
            .filter(|(name, ..)| counts(name))
            .filter_map(|(name, check, _)| match (check.verdict, check.words.as_str()) {
                (Some(false), words) => Some(format!("check {name} fails: {words}")),
                (None, words) if !words.is_empty() => {
                    Some(format!("check {name} gives no result: {words}"))
                }
                (Some(true) | None, _) => None,
            })
            .collect();
        if let (Some(proxy), Some((count, _, last))) =
            (&group.proxy, self.failures(now, node, &group.config.name))
        {
            all.push(describe_failures(&proxy.config, count, Some(last)));
        }
        all
    }
}

/// Whether the last report of a node still holds. A lease notices its loss before the report expires.
fn is_present(host: &Host, now: Instant, node: VoterIx) -> bool {
    host.lease()
        .is_none_or(|lease| lease.is_alive(now, node) && !lease.peers()[node.index()].is_stopped())
}

/// Why this node cannot get any lease, for a reason that other nodes need not have.
pub(crate) fn own_obstacle(gate: &GateState, now: Instant, lease: &Lease) -> Option<String> {
    if !lease.is_settled() {
        return Some(UNSETTLED.to_owned());
    }
    if let Some(why) = gate.problem() {
        return Some(why.to_string());
    }
    let is_deaf = |voter: &VoterIx| lease.peers()[voter.index()].deaf_since().is_some();
    let all = Voters::first(lease.peers().len());
    let deaf = all.iter().filter(is_deaf).fold(Voters::NONE, Voters::with);
    if deaf != Voters::NONE && !lease.is_majority(Voters(all.0 & !deaf.0)) {
        return Some("too few other hosts hear it".to_owned());
    }
    (!lease.reaches_majority(now)).then(|| "it does not hear a majority of the voters".to_owned())
}

fn proxy_entries(host: &Host, now: Instant) -> Vec<Payload> {
    let entry = |group: &Group| {
        let proxy = group.proxy.as_ref()?;
        let words = Text::new(proxy.last_failure().unwrap_or_default());
        let count = u16::try_from(proxy.failure_count()).unwrap_or(u16::MAX);
        let ago = proxy.last_failure_age(now).unwrap_or_default();
        let (group, state) = (name_hash(&group.config.name), proxy.state().kind());
        Some(ProxyHealth { group, state, count, ago, words })
    };
    let mut all: Vec<_> =
        host.groups().values().filter(|g| !g.is_retired()).filter_map(entry).collect();
    all.sort_by_key(|proxy| std::cmp::Reverse(proxy.count));
    all.into_iter().take(MAX_ENTRIES).map(Payload::ProxyHealth).collect()
}

/// Whether this node can serve each group. Those that it cannot serve come first.
fn group_entries(host: &Host, gate: &GateState, now: Instant) -> impl Iterator<Item = Payload> {
    let entry = |group: &Group| {
        let trouble = trouble(host, gate, now, group);
        let (words, since) = trouble.as_ref().map_or(("", now), |(why, since)| (why, *since));
        CheckHealth {
            check: name_hash(&group_check(&group.config.name)),
            verdict: Some(trouble.is_none()),
            since: now.since(since),
            words: Text::new(words),
        }
    };
    let mut all: Vec<_> = host.groups().values().filter(|g| !g.is_retired()).map(entry).collect();
    all.sort_by_key(|group| group.verdict);
    all.into_iter().take(MAX_ENTRIES).map(Payload::CheckHealth)
}

/// The worst standings come first.
fn standing_entries(host: &Host, now: Instant) -> impl Iterator<Item = Payload> {
    let groups = host.groups().values().filter(|group| !group.is_retired());
    let mut all: Vec<_> = groups.map(|group| (group.standing(), group)).collect();
    all.sort_by_key(|(standing, _)| std::cmp::Reverse(*standing));

    all.into_iter().take(MAX_ENTRIES).map(move |(standing, group)| {
        let last_change = group.health.checks().iter().map(|check| check.sign_since).max();
        Payload::CheckHealth(CheckHealth {
            check: name_hash(&standing_check(&group.config.name)),
            verdict: Some(!standing.is_unfit()),
            since: now.since(last_change.unwrap_or(now)),
            words: Text::new(standing.word()),
        })
    })
}

/// Why this node cannot serve a group, and since when. An operator's decision is no trouble, and
/// neither is what keeps every node from serving: all of them would refer to each other.
fn trouble(
    host: &Host,
    gate: &GateState,
    now: Instant,
    group: &Group,
) -> Option<(String, Instant)> {
    if group.forbidden().is_some() || group.is_in_maintenance() {
        return None;
    }
    if let Some(since) = group.fitness.unfit_since() {
        return Some((why::unfit_reason(group), since));
    }
    if let Some(check) = group.health.unknown_role().or(group.unmet_requirement())
        && check.is_unknown()
    {
        return Some((check.describe_failure(), check.since));
    }
    if let Some(why) = group.lifecycle.not_ready().filter(|why| host.links.is_link_fault(why)) {
        return Some((why.to_string(), group.since()));
    }
    let proxy = group.proxy.as_ref().and_then(why::proxy_down);
    let not_ready = || group.lifecycle.not_ready().map(ToString::to_string);
    let lease = host.lease().filter(|_| group.is_leased() && !group.is_active());
    let obstacle = || own_obstacle(gate, now, lease?);
    let why = proxy.or_else(not_ready).or_else(obstacle)?;
    Some((why, group.since())).filter(|(_, since)| now >= *since + MIN_TROUBLE_TIME)
}

/// Another node that serves too knows that itself.
fn conflict_entry(host: &Host, now: Instant, group: &Group) -> Option<Payload> {
    let (seen, mac) = group.conflict(now)?;
    let is_stranger = !host.peers.iter().any(|peer| peer.has(mac));
    is_stranger.then(|| {
        Payload::CheckHealth(CheckHealth {
            check: name_hash(&conflict_check(&group.config.name)),
            verdict: Some(false),
            since: now.since(seen.since),
            words: Text::new(&format!("{mac} also answers for {}", seen.from)),
        })
    })
}

fn check_entries(host: &Host, now: Instant) -> impl Iterator<Item = Payload> {
    let (mut failing, mut passing) = (BTreeMap::new(), BTreeMap::new());
    for check in host.groups().values().flat_map(|g| g.health.checks()) {
        let list = if check.verdict == Some(true) { &mut passing } else { &mut failing };
        if list.len() < MAX_ENTRIES {
            list.insert(&*check.name, check);
        }
    }
    let all: Vec<_> = failing.into_iter().chain(passing).take(MAX_ENTRIES).collect();
    all.into_iter().map(move |(name, check)| {
        let words = Text::new(check.failure_text());
        let since = now.since(check.since);
        Payload::CheckHealth(CheckHealth {
            check: name_hash(name),
            verdict: check.verdict,
            since,
            words,
        })
    })
}
