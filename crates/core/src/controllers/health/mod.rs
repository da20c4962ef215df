//! The health of proxies and checks on all nodes: sends this node's health to the others, and stores
//! theirs.

mod comparison;
mod exchange;
mod offers;
mod own;
mod readiness;
mod replication;
mod untested;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use vipd_data::event::Action;
use vipd_data::status::Standing;
use vipd_formats::config::Config;
use vipd_formats::types::{GroupId, Instant, Named as _, VoterIx};
use vipd_formats::wire::offer::Listing;
use vipd_formats::wire::peer::fact::Fact;
use vipd_formats::wire::peer::health::{CheckHealth, ProxyHealth, ProxyState};
use vipd_formats::wire::peer::{Message, Payload, name_hash};

use crate::controllers::lease::gate_state::GateState;
use crate::host::{Host, presence};
use crate::parts::lease::Lease;
use crate::parts::offer::findings::Findings;

use exchange::{Fetched, Published};

pub(crate) use offers::keeps_its_ports;

/// How often the health is sent.
const INTERVAL: Duration = Duration::from_secs(2);
/// The minimum time between two messages, however much changes.
const MIN_INTERVAL: Duration = Duration::from_millis(200);
/// After this time without a report the health of a node is unknown.
const LIFETIME: Duration = Duration::from_secs(7);

/// The health that the other nodes have reported.
#[derive(Debug, Default)]
pub(crate) struct PeerHealth {
    /// By the index of the node in the configuration.
    nodes: Vec<NodeHealth>,
    /// Hashes of the names of the configured groups.
    groups: BTreeSet<u64>,
    /// Names of the configured checks, by their hashes.
    checks: BTreeMap<u64, String>,
    /// The numbers of the facts about those groups and checks.
    facts: BTreeSet<u64>,
    sent_at: Instant,
    send_at: Instant,
    /// The health has changed since it was last sent.
    changed: bool,
    /// Whether the hosts of the file have all been in contact.
    is_settled: bool,
    /// Reports have arrived or may have expired since the groups were told of them.
    has_news: bool,
    /// When the readiness of this host was last reviewed.
    reviewed_at: Instant,
    /// What the proxies of this host listen for.
    listing: Listing,
    published: Published,
    findings: BTreeMap<GroupId, Findings>,
}

/// The last entries of a node, with the time of receipt.
#[derive(Debug, Default)]
struct NodeHealth {
    /// By the hash of the group's name.
    proxies: BTreeMap<u64, (Instant, ProxyHealth)>,
    /// By the hash of a check's name, or the number of a fact.
    results: BTreeMap<u64, (Instant, CheckHealth)>,
    /// When its present run of vipd began to talk with this one.
    session_since: Option<Instant>,
    offers: Fetched,
}

impl NodeHealth {
    fn has_reported_lately(&self, now: Instant) -> bool {
        self.results.values().any(|(at, _)| now <= *at + LIFETIME)
    }
}

/// What a node says about a check or a fact.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Report<'a> {
    pub(crate) verdict: Option<bool>,
    pub(crate) since: Instant,
    pub(crate) text: &'a str,
}

impl Report<'_> {
    pub(crate) fn fails(&self) -> bool {
        self.verdict == Some(false)
    }
}

impl PeerHealth {
    /// Knows no reports yet. The own one is due at `send_at`.
    pub(crate) fn new(config: &Config, send_at: Instant) -> Self {
        let mut facts = Vec::new();
        for group in config.groups.iter().map(|group| &group.name) {
            facts.extend([Fact::CanServe { group }, Fact::Standing { group }]);
            facts.extend([Fact::Attached { group }, Fact::Conflict { group }]);
        }
        for check in config.checks.iter().map(|check| &check.name) {
            facts.extend([
                Fact::Full { check },
                Fact::Servers { check },
                Fact::TakesClients { check },
                Fact::NewCheck { check },
            ]);
        }

        facts.extend(facts_of_readiness(config));
        facts.extend(replication::facts(config));

        Self {
            nodes: config.nodes.iter().map(|_| NodeHealth::default()).collect(),
            groups: config.groups.iter().map(|group| name_hash(&group.name)).collect(),
            checks: config.all_checks().map(|c| (name_hash(&c.name), c.name.clone())).collect(),
            facts: facts.into_iter().map(Fact::id).collect(),
            send_at,
            ..Self::default()
        }
    }

    pub(crate) fn mark_changed(&mut self) {
        self.changed = true;
    }

    /// A check has a new verdict, so this host also compares differently with the others.
    pub(crate) fn mark_new_verdict(&mut self) {
        self.changed = true;
        self.has_news = true;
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

    fn report(&self, now: Instant, node: VoterIx, id: u64) -> Option<Report<'_>> {
        let (at, entry) = self.nodes.get(node.index())?.results.get(&id)?;
        let since = at.before(entry.since);
        (now <= *at + LIFETIME).then(|| Report {
            verdict: entry.verdict,
            since,
            text: entry.words.as_str(),
        })
    }

    pub(crate) fn fact(&self, now: Instant, node: VoterIx, fact: Fact<'_>) -> Option<Report<'_>> {
        self.report(now, node, fact.id())
    }

    pub(crate) fn check(&self, now: Instant, node: VoterIx, check: &str) -> Option<Report<'_>> {
        self.report(now, node, name_hash(check))
    }

    /// The results of the checks on a node, with their names.
    pub(crate) fn checks(
        &self,
        now: Instant,
        node: VoterIx,
    ) -> impl Iterator<Item = (&str, Report<'_>)> {
        let ids = self.nodes.get(node.index()).into_iter().flat_map(|node| node.results.keys());
        ids.filter_map(move |id| {
            Some((self.checks.get(id)?.as_str(), self.report(now, node, *id)?))
        })
    }

    pub(crate) fn standing(&self, now: Instant, node: VoterIx, group: &str) -> Option<Standing> {
        Standing::from_word(self.fact(now, node, Fact::Standing { group })?.text)
    }

    /// Why a node cannot serve a group, by its own report.
    pub(crate) fn trouble(&self, now: Instant, node: VoterIx, group: &str) -> Option<Report<'_>> {
        self.fact(now, node, Fact::CanServe { group }).filter(Report::fails)
    }

    /// Whether a node reports that a check passes, and that nothing is happening to the group's proxy.
    pub(crate) fn passes(&self, now: Instant, node: VoterIx, group: &str, check: &str) -> bool {
        let is_running = self.proxy(now, node, group).is_none_or(|is| is == ProxyState::Running);
        is_running && self.check(now, node, check).is_some_and(|check| check.verdict == Some(true))
    }

    /// Starts anew after a reload, which may have changed nodes, groups and checks.
    pub(crate) fn reload(&mut self, host: &Host, now: Instant, old: &Config) {
        // Without a channel to the peers until now nothing was sent, and that does not count as
        // late.
        let new = Self::new(host.config(), self.send_at.max(now));
        let Self { nodes: reports, sent_at, is_settled, listing, published, mut findings, .. } =
            std::mem::replace(self, new);
        (self.sent_at, self.is_settled) = (sent_at, is_settled);
        (self.listing, self.published) = (listing, published);

        // The findings know the nodes by their places in the file.
        let has_same_nodes =
            old.nodes.iter().map(|n| &n.name).eq(host.config().nodes.iter().map(|n| &n.name));
        let is_compared = |id: &GroupId| {
            host.groups().get(id).is_some_and(|group| offers::has_offer(host, group))
        };
        findings.retain(|id, _| has_same_nodes && is_compared(id));
        self.findings = findings;

        // A move that follows must know where the proxies run, and who is ready.
        let kept: BTreeSet<_> =
            facts_of_readiness(host.config()).into_iter().map(Fact::id).collect();
        for (node, mut report) in old.nodes.iter().zip(reports) {
            if let Some(ix) = host.node_ix(Some(&node.name)) {
                report.proxies.retain(|group, _| self.groups.contains(group));
                report.results.retain(|id, _| kept.contains(id));
                self.nodes[ix.index()] = report;
            }
        }
    }

    /// Brings the next report forward if something has changed.
    pub(crate) fn schedule(&mut self, host: &Host, now: Instant) {
        // The others would go on saying that this node waits for them.
        let is_settled = host.lease().is_some_and(Lease::is_settled);
        if std::mem::replace(&mut self.is_settled, is_settled) != is_settled {
            self.mark_urgent(now);
        }

        if std::mem::take(&mut self.changed) {
            self.send_at = self.send_at.min(now.max(self.sent_at + MIN_INTERVAL));
        }
    }

    pub(crate) fn deadline(&self, host: &Host) -> Option<Instant> {
        host.config().has_channel().then_some(self.send_at)
    }

    /// This node's health, if it is time to send it to the other nodes.
    pub(crate) fn report_if_due(
        &mut self,
        host: &Host,
        gate: &GateState,
        now: Instant,
    ) -> Option<Vec<Payload>> {
        if !host.config().has_channel() || now < self.send_at {
            return None;
        }

        self.sent_at = now;
        self.send_at = now.next_multiple(INTERVAL);
        self.has_news = true;
        Some(
            [self.announce_offers(host)].into_iter().chain(own::entries(host, gate, now)).collect(),
        )
    }

    /// The part of that report which a witness needs for its status.
    pub(crate) fn report_for_witnesses(host: &Host, now: Instant) -> Vec<Payload> {
        own::answers(host, now)
    }

    /// Stores the health that another node has sent.
    pub(crate) fn receive(
        &mut self,
        host: &mut Host,
        now: Instant,
        from: VoterIx,
        message: &Message,
        out: &mut Vec<Action>,
    ) {
        for entry in &message.entries {
            let Some(node) = self.nodes.get_mut(from.index()) else { return };
            if let Payload::ProxyHealth(proxy) = entry.payload {
                self.has_news = true;
                if self.groups.contains(&proxy.group) {
                    node.proxies.insert(proxy.group, (now, proxy));
                }
            } else if let Payload::CheckHealth(result) = entry.payload {
                self.has_news = true;
                if self.checks.contains_key(&result.check) || self.facts.contains(&result.check) {
                    node.results.insert(result.check, (now, result));
                }
            } else if let Payload::Offer(offer) = entry.payload {
                self.receive_offer(now, from, offer, out);
            } else if let Payload::AdvertSource(ip) = entry.payload {
                presence::record_source(host, from, ip);
            }
        }
    }

    /// Whether [`PeerHealth::inform_groups`] has work.
    pub(crate) fn has_news(&self) -> bool {
        self.has_news
    }
}

fn facts_of_readiness(config: &Config) -> Vec<Fact<'_>> {
    config.groups.iter().map(|group| Fact::Ready { group: &group.name }).collect()
}

/// The other nodes whose last report still holds. A lease notices a loss before the report expires.
pub(crate) fn present(host: &Host, now: Instant) -> impl Iterator<Item = VoterIx> {
    host.others().filter(move |node| {
        let runs =
            |lease: &Lease| lease.is_alive(now, *node) && !lease.peers()[node.index()].is_stopped();
        host.lease().is_none_or(runs)
    })
}
