//! The client probe: the backups look at each address as a client does.
//!
//! A holder can have its address, its lease and a running proxy, and still answer nobody: a switch
//! blocks its port, or its firewall drops the address. So once a second each backup asks for the
//! address on the clients' network, and tells the other hosts what it finds.
//!
//! A backup only reports. If all backups that can judge agree, the holder counts itself as unfit, and
//! the rules for a failed check do the rest, unless new clients still arrive on that port. So the probe never takes a lease away and never fences.
//!
//! | file | job |
//! |---|---|
//! | `address` | the questions for one address, and when a backup can judge |
//! | `ports` | the TCP ports that are tried |
//! | `lookout` | the sample of a group's addresses |
//! | `network` | which other machines answer on an interface |
//! | `layout` | which networks there are, and where this host stands on them |
//! | `reports` | what the other nodes find, and when they agree |
//! | `reachability` | when this host is unfit, and when it may preempt |
//! | `pass` | when the other nodes are asked for the proxy's ports |
//! | `exchange` | which ports that are, and how the nodes share the replies |
//! | `comparison` | whether the proxy's ports are open on all nodes alike |
//! | `tenure` | whether anybody has reached this holder since its takeover |
//! | `vacancy` | whether the address answers while no holder is known |
//! | `status` | what operators see |

mod address;
mod comparison;
mod exchange;
mod layout;
mod lookout;
mod network;
mod pass;
mod ports;
mod reachability;
mod reports;
mod status;
mod tenure;
mod vacancy;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use vipd_data::event::range::{EVERY_GROUP, GroupRange, within};
use vipd_data::event::{Action, ProbeEvent};
use vipd_data::message::{Outcome, Probe};
use vipd_data::status::Standing;
use vipd_data::status::answer::{Answer, Requirement};
use vipd_formats::config::{PortKind, WatchedPort};
use vipd_formats::types::{GroupId, IfIndex, Instant, VoterIx, Voters};
use vipd_formats::wire::peer::client_probe::{Finding, ProbeReport, Reach, Sighting};
use vipd_formats::wire::peer::notice::Reply;
use vipd_formats::wire::peer::{Entry, Message, Payload, name_hash};

use crate::controllers::health::PeerHealth;
use crate::controllers::holders::Holders;
use crate::controllers::kernel::Kernel;
use crate::group::Group;
use crate::host::Host;
use crate::parts::addresses::links::arp::ArpBudget;
use crate::parts::health::fitness::PortEvidence;
use crate::parts::pair::Surroundings;
use crate::parts::question::{INTERVAL, RETRY};

use address::Refusal;
use comparison::Comparison;
use exchange::Subject;
use layout::Footing;
use lookout::Lookout;
use network::Network;
use reachability::{Reachability, Use};
use reports::Reports;
use tenure::Tenure;
use vacancy::Vacancy;

/// How many addresses of a group are asked for in a round, at most.
const MAX_SAMPLE: usize = 8;
/// How many in all. With more groups than that, each has a sample of one or two.
const MAX_ADDRESSES: usize = 64;
/// While all holders answer, so many groups are asked in a round, and the next ones in the next round.
const MAX_GROUPS: usize = 32;
/// So many groups are asked at once, and the next ones after a pause, so that votes never wait.
const BURST: usize = 16;
const BURST_PAUSE: Duration = Duration::from_millis(20);
/// A timer that is this late shows that this host has paused.
const PAUSE: Duration = Duration::from_millis(300);

/// The clients' networks of this host whose interfaces are up.
type Networks = BTreeMap<IfIndex, Network>;

/// The probe for one group.
#[derive(Debug)]
struct GroupProbe {
    lookout: Lookout,
    reachability: Reachability,
    comparison: Comparison,
    tenure: Tenure,
    vacancy: Vacancy,
    /// The interfaces of its addresses.
    interfaces: BTreeSet<IfIndex>,
    round_at: Option<Instant>,
    /// Whether this round only repeats the last finding, because other groups have their turn.
    is_resting: bool,
    /// Since when the last holder was known, at the last round.
    holder_since: Option<Instant>,
    /// Whether an event has said that the holder does not answer.
    is_logged: bool,
}

impl GroupProbe {
    /// What it means if a holder whose service runs refuses on its port.
    fn refusal(&self, WatchedPort { port, kind, .. }: WatchedPort<'_>, holder: u64) -> Refusal {
        let accepts_at_own_address = self.comparison.reply(holder, port) == Some(Reply::Accepted);

        match kind {
            _ if self.comparison.has_port(holder, port) => Refusal::Missing,
            PortKind::Named => Refusal::Missing,
            PortKind::NameServer if accepts_at_own_address => Refusal::Missing,
            // If no host listens for the floating address, the clients come through a pooler.
            PortKind::Database if accepts_at_own_address && self.comparison.is_offered(port) => {
                Refusal::Outage
            }
            PortKind::Checked | PortKind::NameServer | PortKind::Database => Refusal::Answer,
        }
    }

    /// The sighting with which a holder contradicts the backups. It reaches the port if new clients do, and
    /// only IP if no client needs that port.
    fn own_clients(&self, host: &Host) -> Option<Sighting> {
        let open = self.reachability.open_to_clients().map(|address| (address, Reach::Port));
        let (address, reach) = open.or(self.reachability.unused().map(|one| (one, Reach::Ip)))?;
        Some(Sighting {
            address,
            group: self.lookout.group(),
            holder: name_hash(host.name()),
            finding: Finding::Answered,
            reach,
        })
    }
}

#[derive(Debug, Default)]
pub(crate) struct ClientProbe {
    /// Since when this host receives answers. Until then it asks nothing.
    started: Option<Instant>,
    /// Why it cannot.
    failure: Option<Box<str>>,
    networks: Networks,
    groups: BTreeMap<GroupId, GroupProbe>,
    reports: Reports,
    /// What the other nodes were told last about each network.
    presences: Vec<ProbeReport>,
    /// The group and the meaning of each subject under which the nodes report ports.
    subjects: BTreeMap<u64, (GroupId, Subject)>,
    round_at: Instant,
    /// The number of rounds so far.
    rounds: usize,
    /// When the open ports of this host may be listed again.
    list_ports_at: Instant,
    /// A report or an answer may have changed the networks or the reachability of this host.
    has_news: bool,
    due: Option<Instant>,
}

impl ClientProbe {
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.due
    }

    /// Whether [`ClientProbe::update`] has work before its deadline.
    pub(crate) fn has_news(&self) -> bool {
        self.has_news
    }

    /// Takes an event of the probe's socket. Returns whether [`ClientProbe::update`] has work.
    pub(crate) fn on_event(
        &mut self,
        (host, kernel): (&Host, &Kernel),
        now: Instant,
        event: ProbeEvent,
        arp: &mut ArpBudget,
        out: &mut Vec<Action>,
    ) -> bool {
        match event {
            ProbeEvent::Opened(Ok(())) => {
                self.started = Some(now);
                self.failure = None;
                self.reload(host, now);
            }
            ProbeEvent::Opened(Err(why)) => self.failure = Some(why),
            ProbeEvent::Answer { ifindex, ip, answer } => {
                if let Some((id, _)) = kernel.group_of_address(ip) {
                    if let Some(group) = self.groups.get_mut(&id) {
                        group.lookout.answer(&self.networks, (ifindex, ip), answer, out);
                        group.vacancy.record_answer();
                    }
                } else if let Some(network) = self.networks.get_mut(&ifindex) {
                    self.has_news |= network.answer(now, ip, answer);
                }
                self.record_reply(ip, answer);
            }
            ProbeEvent::ProxyPorts(all) => {
                for (id, probe) in &mut self.groups {
                    let ports = host.groups().get(id).and_then(|group| all.get(&group.config.name));
                    probe.comparison.set_own_ports(ports.map_or(&[], Vec::as_slice));
                }
            }
            ProbeEvent::NewClient(id, address) => {
                self.groups.entry(id).and_modify(|probe| probe.reachability.record_client(address));
                self.has_news = true;
            }
            ProbeEvent::ServedClient(id, address) => {
                self.groups
                    .entry(id)
                    .and_modify(|probe| probe.reachability.record_served(now, address));
                self.has_news = true;
            }
            ProbeEvent::MayHaveClient(id, address) => {
                if let Some(probe) = self.groups.get_mut(&id) {
                    probe.tenure.record_client();
                    probe.reachability.record_use(address, Use::Port);
                }
            }
            ProbeEvent::ClientOfOtherPort(id, address) => {
                if let Some(probe) = self.groups.get_mut(&id) {
                    probe.tenure.record_other_client();
                    probe.reachability.record_use(address, Use::OtherPorts);
                }
            }
            ProbeEvent::Ports(ports) => {
                self.groups.values_mut().for_each(|group| group.lookout.set_listening(&ports));
            }
            ProbeEvent::Neighbours(ifindex, found) => {
                let found = found.into_iter().filter(|ip| kernel.group_of_address(*ip).is_none());
                if let Some(network) = self.networks.get_mut(&ifindex)
                    && network.add_neighbours(found)
                {
                    network.ask_all(now, arp, out);
                }
            }
        }
        self.schedule();
        // The answer to a question that had to wait is judged now, which is not late.
        self.due = self.due.map(|at| at.max(now));
        self.has_news
    }

    /// Follows a new configuration.
    pub(crate) fn reload(&mut self, host: &Host, now: Instant) {
        self.reports.retain(|node| host.config().node_ix(node).is_some());
        if self.started.is_none() {
            return;
        }
        let mut before = std::mem::take(&mut self.groups);
        self.subjects.clear();
        for (id, config) in host.order().iter().zip(&host.config().groups) {
            if !host.config().probes(config) {
                continue;
            }
            let port = host.config().client_port(&config.name);
            let mut group = before.remove(id).unwrap_or_else(|| GroupProbe {
                lookout: Lookout::new(name_hash(&config.name), port),
                reachability: Reachability::default(),
                comparison: Comparison::default(),
                tenure: Tenure::default(),
                vacancy: Vacancy::default(),
                interfaces: BTreeSet::new(),
                round_at: None,
                is_resting: false,
                holder_since: None,
                is_logged: false,
            });
            let addresses: BTreeSet<_> = config.addresses.iter().map(|a| a.ip).collect();
            group.lookout.configure(port, |ip| addresses.contains(ip));
            self.groups.insert(*id, group);
            self.subjects.extend(Subject::ALL.map(|one| (one.id(&config.name), (*id, one))));
        }
        self.round_at = now;
        self.has_news = true;
    }

    /// Interfaces may have come or gone. What was known about the network of one that goes is void.
    pub(crate) fn follow_links(&mut self, host: &Host, now: Instant) {
        if !layout::interfaces(host, self.groups.keys().copied()).keys().eq(self.networks.keys()) {
            self.round_at = now;
            self.has_news = true;
        }
    }

    /// A session with another host began. It waits for the first report.
    pub(crate) fn session_started(
        &mut self,
        host: &Host,
        now: Instant,
        to: VoterIx,
        out: &mut Vec<Action>,
    ) {
        if let Some(node) = host.config().nodes.get(to.index()).filter(|_| self.started.is_some()) {
            self.reports.session_started(now, &node.name);
            for probe in self.groups.values_mut() {
                probe.comparison.forget(name_hash(&node.name));
            }
            self.has_news = true;
            out.extend(self.presences.iter().map(|one| send(to, *one)));
        }
    }

    /// Stores the reports in a message.
    pub(crate) fn receive(&mut self, host: &Host, now: Instant, from: VoterIx, message: &Message) {
        let Some(node) = host.config().nodes.get(from.index()) else { return };
        if self.started.is_some() {
            if self.reports.is_overdue(now, &node.name) {
                self.distrust(now);
            }
            self.has_news |= self.reports.hear(now, &node.name);
        }
        for entry in &message.entries {
            if let Payload::ClientProbe(report) = entry.payload {
                self.has_news |=
                    self.reports.add(now, &node.name, report) && self.started.is_some();
            } else if let Payload::Notice(notice) = entry.payload {
                self.receive_replies(host, now, &node.name, notice);
            }
        }

        // The message may have named a holder. Two short gaps are no vacancy, even if a round falls into each.
        for (id, probe) in &mut self.groups {
            if probe.vacancy.has_begun() && !is_vacant(host, now, *id) {
                probe.vacancy = Vacancy::default();
            }
        }
    }

    /// This host or its contact with another one has paused.
    fn distrust(&mut self, now: Instant) {
        self.groups.values_mut().for_each(|probe| probe.reachability.distrust(now));
    }

    /// Asks the other machines out of turn, to find out whether this host is cut off. No round follows
    /// at once, so a prompt answer shows that the network works at this very moment.
    pub(crate) fn ask_now(&mut self, now: Instant, arp: &mut ArpBudget, out: &mut Vec<Action>) {
        self.networks.values_mut().for_each(|network| network.ask_urgently(now, arp, out));
        self.round_at = self.round_at.max(now + RETRY);
        self.schedule();
    }

    /// Tells the groups what a pair needs to know. Returns whether one of them has changed.
    fn update_surroundings(&self, host: &mut Host, now: Instant) -> bool {
        let mut has_changed = false;
        for group in host.groups_mut(&EVERY_GROUP) {
            let mut found = Surroundings::default();
            if let Some(probe) = self.groups.get(&group.id) {
                for network in probe.interfaces.iter().filter_map(|index| self.networks.get(index))
                {
                    found.is_isolated |= network.is_isolated();
                    found.has_neighbour |= network.has_neighbour();
                }
                found.holder = probe.lookout.holder_answer();
            }
            has_changed |=
                group.pair.set_surroundings(now, found, group.is_active(), &mut group.addresses);
        }
        has_changed
    }

    /// An operator says that what has failed on this host is repaired.
    pub(crate) fn forgive(&mut self, groups: &[GroupId]) {
        for (_, probe) in self.groups.iter_mut().filter(|(id, _)| groups.contains(id)) {
            probe.reachability.forgive();
            self.has_news = true;
        }
    }

    /// Asks what is due, and tells the groups what follows. Returns whether one of them has changed.
    pub(crate) fn update(
        &mut self,
        host: &mut Host,
        kernel: &Kernel,
        health: &PeerHealth,
        now: Instant,
        arp: &mut ArpBudget,
        out: &mut Vec<Action>,
    ) -> bool {
        if !std::mem::take(&mut self.has_news) && self.due.is_none_or(|at| now < at) {
            return false;
        }
        let verdicts = self.groups.values().filter_map(|probe| probe.reachability.deadline());
        if now > verdicts.fold(self.round_at, Instant::min) + PAUSE {
            self.distrust(now);
        }
        let is_round = now >= self.round_at;
        if is_round {
            self.begin_round(host, kernel, now);
            self.compare_ports(host, health, now, out);
            self.review_refusals(host, health, now, out);
            self.review_tenures(host, health, now, out);
        }
        let footings = self.ask_machines((host, kernel), now, is_round, arp, out);
        if is_round {
            self.ask_vacant_addresses(host, now, arp, out);
        }
        let due = |group: &GroupProbe| group.round_at.into_iter().chain(group.lookout.deadline());
        let due = self.groups.iter().filter(|(_, group)| due(group).any(|at| now >= at));
        for id in due.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.ask_holder(host, now, id, arp, out);
        }

        let has_changed = self.update_limits(host, health, now, &footings, out);
        for sighting in self.groups.values().filter_map(|probe| probe.own_clients(host)) {
            tell_voters(host, ProbeReport::Sighting(sighting), out);
        }
        self.schedule();
        self.update_surroundings(host, now) || has_changed
    }

    /// Asks a new holder at once: only a holder that has answered can be judged.
    pub(crate) fn follow_holders(
        &mut self,
        (host, holders): (&Host, &Holders),
        now: Instant,
        touched: &GroupRange,
        arp: &mut ArpBudget,
        out: &mut Vec<Action>,
    ) {
        let mut moved = Vec::new();
        for (id, group) in self.groups.range_mut(within(touched)) {
            let since = holders.holder_since(*id);
            if std::mem::replace(&mut group.holder_since, since) != since {
                moved.push(*id);
            }
        }
        for id in &moved {
            self.ask_holder(host, now, *id, arp, out);
        }
        if !moved.is_empty() {
            self.schedule();
        }
    }

    fn begin_round(&mut self, host: &Host, kernel: &Kernel, now: Instant) {
        self.round_at = now.next_multiple(INTERVAL);
        self.rounds = self.rounds.wrapping_add(1);
        let turn = self.rounds % self.groups.len().div_ceil(MAX_GROUPS).max(1);
        // A fault of the holder usually hits all its groups.
        let has_doubt = self.groups.values().any(|group| group.lookout.has_doubt());

        let mut at = now;
        let mut asked = 0_usize;
        for (place, (id, group)) in self.groups.iter_mut().enumerate() {
            let has_turn = has_doubt || place / MAX_GROUPS == turn;
            group.is_resting = !has_turn && group.lookout.may_rest();
            if !group.is_resting {
                if asked > 0 && asked.is_multiple_of(BURST) {
                    at += BURST_PAUSE;
                }
                asked += 1;
            }
            group.round_at = group.round_at.or(Some(at));
            group.interfaces = layout::addresses(host, *id).map(|(_, index)| index).collect();
        }
        let interfaces = layout::interfaces(host, self.groups.keys().copied());
        layout::plan(&mut self.networks, (host, kernel), now, &interfaces);
        layout::plan_ipv6(&mut self.networks, host, self.groups.keys().copied());
    }

    /// Decides for each group what it means if the holder refuses on the service's port, and tells all hosts
    /// of an address on which that port is closed.
    fn review_refusals(
        &mut self,
        host: &Host,
        health: &PeerHealth,
        now: Instant,
        out: &mut Vec<Action>,
    ) {
        for (id, probe) in &mut self.groups {
            let Some(group) = host.groups().get(id) else { continue };
            let name = &group.config.name;

            let (mut refusal, mut is_offered) = (None, false);
            if let Some(watched) = host.config().watched_port(name)
                && let Some(holder) = host.active_node(now, group)
                && let Some(node) = host.node_ix(Some(&holder))
                && health.passes(now, node, name, &watched.check.name)
            {
                refusal = Some(probe.refusal(watched, name_hash(&holder)));
                is_offered = probe.comparison.has_port(name_hash(&holder), watched.port);
            }
            probe.lookout.set_refusal(refusal.unwrap_or(Refusal::Answer));

            let is_compared =
                probe.lookout.port().is_some_and(|port| group.config.compares(&port.to_string()));
            probe.lookout.review_closed(now, refusal.is_some() && is_compared, is_offered);
            if let Some((closed, _)) = probe.lookout.closed() {
                tell_voters(host, ProbeReport::Closed(closed), out);
            }
        }
    }

    /// Asks the other machines on each network, and tells the other nodes who answers.
    fn ask_machines(
        &mut self,
        (host, kernel): (&Host, &Kernel),
        now: Instant,
        is_round: bool,
        arp: &mut ArpBudget,
        out: &mut Vec<Action>,
    ) -> BTreeMap<IfIndex, Footing> {
        let mut footings = BTreeMap::new();
        for (index, network) in &mut self.networks {
            let reported = layout::presences(&self.reports, (host, kernel), now, *index);
            let has_new_host = network.set_hosts(&layout::hosts(host, *index, &reported));
            for (node, presence, _) in reported.iter().filter(|(.., is_current)| *is_current) {
                network.set_ipv6_of(name_hash(node), self.reports.ipv6(node, presence.network));
            }
            let current = reported.iter().filter(|(.., is_current)| *is_current);
            let has_new = network.add_neighbours(current.filter_map(|(_, p, _)| p.neighbour));
            if is_round || has_new_host || has_new {
                network.ask_all(now, arp, out);
            }
            network.repeat(now, arp, out);
            if is_round && network.begin_search(now) {
                out.push(Action::ListNeighbours(*index));
            }
            let mut others = host.others().map(|node| &host.config().nodes[node.index()].name);
            let awaits_reports = others.any(|node| self.reports.awaits(now, network.since(), node));
            footings.insert(*index, Footing::of(network, &reported, awaits_reports));
        }
        let presences: Vec<_> = self.networks.values().flat_map(Network::reports).collect();
        let before = std::mem::replace(&mut self.presences, presences);
        for presence in self.presences.iter().filter(|one| is_round || !before.contains(one)) {
            out.extend(host.others().map(|to| send(to, *presence)));
        }
        footings
    }

    /// Asks for the first address of each group without a known holder.
    fn ask_vacant_addresses(
        &mut self,
        host: &Host,
        now: Instant,
        arp: &mut ArpBudget,
        out: &mut Vec<Action>,
    ) {
        // At first, no host knows a holder.
        let has_listened = now >= host.started() + reports::LIFETIME;
        for (id, probe) in &mut self.groups {
            if has_listened
                && is_vacant(host, now, *id)
                && let Some((address, index)) = layout::addresses(host, *id).next()
                && let Some(network) = self.networks.get(&index)
                && network.presence().is_connected
            {
                probe.vacancy.ask(now, address, network, arp, out);
            } else {
                probe.vacancy = Vacancy::default();
            }
        }
    }

    /// Asks for the addresses of a group that another host holds, and tells all hosts the finding.
    fn ask_holder(
        &mut self,
        host: &Host,
        now: Instant,
        id: GroupId,
        arp: &mut ArpBudget,
        out: &mut Vec<Action>,
    ) {
        let size = (MAX_ADDRESSES / self.groups.len().max(1)).clamp(2, MAX_SAMPLE);
        let (Some(probe), Some(group)) = (self.groups.get_mut(&id), host.groups().get(&id)) else {
            return;
        };
        // A holder with another file may not have the addresses of this one.
        let other_list = group.router.anomalies.list.recent(now);
        let adverts = 4 * group.config.interval.duration();
        let differs = other_list.is_some_and(|seen| now <= seen.last + adverts);
        // A draining host has the addresses itself, so it ignores the holder's ARP requests.
        let can_judge = !differs && !group.is_draining();
        let holder = host.active_node(now, group).filter(|name| name != host.name() && can_judge);
        let hash = holder.as_deref().map(name_hash);
        let lookout = &mut probe.lookout;
        let is_new_holder = lookout.set_holder(hash);
        let is_round = probe.round_at.take_if(|at| now >= *at).is_some() || is_new_holder;
        let is_asking = is_new_holder || is_round && !probe.is_resting;
        if is_asking && let Some(hash) = hash {
            let others = self.reports.sightings(now, lookout.group(), hash).map(|s| s.sighting);
            let suspects: Vec<IpAddr> =
                others.filter(|s| s.finding.is_silent()).map(|s| s.address).collect();
            lookout.choose(&layout::addresses(host, id).collect::<Vec<_>>(), size, &suspects);
        }
        let mut reported =
            hash.into_iter().flat_map(|hash| self.reports.sightings(now, group.name_hash, hash));
        let of_holder = reported.find(|seen| Some(seen.node) == holder.as_deref());
        if let Some(seen) = of_holder.filter(|seen| seen.sighting.reach == Reach::Ip) {
            lookout.record_unused(seen.sighting.address);
        }

        probe.is_logged &=
            lookout.own(host, now).is_some_and(|own| own.sighting.finding.is_silent());
        let is_new = lookout.ask(
            now,
            &mut self.networks,
            (is_asking, probe.reachability.is_cut_off()),
            arp,
            out,
        );
        if lookout.needs_ports() && now >= self.list_ports_at {
            self.list_ports_at = now + INTERVAL;
            out.push(Action::ListPorts);
        }
        let (Some(holder), Some(own)) = (holder, lookout.own(host, now)) else { return };
        let is_silent = own.sighting.finding.is_silent();
        if is_round || is_new || is_silent {
            tell_voters(host, ProbeReport::Sighting(own.sighting), out);
        }
        let rest =
            host.config().patience(&group.config).saturating_sub(crate::parts::question::PATIENCE);
        if is_silent && !probe.is_logged && now >= own.since + rest {
            probe.is_logged = true;
            let name = &*group.config.name;
            let backups = &[own.node];
            let port = host.config().client_port(name);
            let outcome = Outcome::Open;
            let fact = Probe::Unanswered {
                holder: &holder,
                backups,
                worst: own.sighting,
                port,
                outcome,
                virtual_mac: group.config.virtual_mac,
            };
            out.push(Action::group_note(now, Some(name), fact));
        }
    }

    fn update_limits(
        &mut self,
        host: &mut Host,
        health: &PeerHealth,
        now: Instant,
        footings: &BTreeMap<IfIndex, Footing>,
        out: &mut Vec<Action>,
    ) -> bool {
        let me = name_hash(host.name());
        let mut changed = Vec::new();
        for (id, group) in host.groups() {
            let limits = self.groups.get_mut(id).map(|probe| {
                let own = probe.lookout.own(host, now);
                let holder = own.map(|own| own.sighting.holder).filter(|_| !group.is_active());
                let all = self.reports.with(own, now, probe.lookout.group(), holder.unwrap_or(me));
                let mut situation = layout::situation(host, footings, &probe.interfaces);
                situation.patience = host.config().patience(&group.config);
                let port = probe.lookout.port();
                situation.is_port_closed_elsewhere =
                    port.is_some_and(|port| probe.comparison.pass.is_closed_elsewhere(port));
                situation.accepts_at_own_address =
                    port.and_then(|port| probe.comparison.reply(me, port)) == Some(Reply::Accepted);
                situation.has_working_backup = group.is_active()
                    && all.iter().any(|seen| seen.sighting.finding.is_silent())
                    && has_working_backup(host, health, now, group);

                let mut limits = probe.reachability.update(now, (group, port), &all, &situation);
                if let Some(address) =
                    port.and_then(|port| probe.reachability.take_watch(now, port))
                {
                    out.push(Action::AwaitClient(*id, address));
                }
                limits.ports = probe.comparison.own_evidence();
                if limits.ports == PortEvidence::Closed {
                    limits.flaw = limits.flaw.or(Some(Standing::PortClosed));
                }
                limits
            });
            let limits = limits.unwrap_or_default();
            if limits != group.fitness.client_limits {
                changed.push((*id, limits));
            }
        }
        let has_changed = !changed.is_empty();
        for (id, limits) in changed {
            host.with_group(id, out, |group, out| group.set_client_limits(now, limits, out));
        }
        has_changed
    }

    fn schedule(&mut self) {
        let groups = self
            .groups
            .values()
            .flat_map(|g| [g.round_at, g.lookout.deadline(), g.reachability.deadline()]);
        let networks = self.networks.values().map(Network::deadline);
        let round = (!self.groups.is_empty()).then_some(self.round_at);
        self.due = groups.chain(networks).chain([round]).flatten().min();
    }
}

/// A witness shows it in its status.
fn tell_voters(host: &Host, report: ProbeReport, out: &mut Vec<Action>) {
    let voters = VoterIx::all().take(host.config().voters().count());
    let others = voters.filter(|to| *to != host.me() && host.config().has_channel());
    out.extend(others.map(|to| send(to, report)));
}

/// The nodes that could take a group from this host, and say that they are ready.
fn ready_backups(host: &Host, health: &PeerHealth, now: Instant, group: &Group) -> Voters {
    let is_ready = |node: &VoterIx| {
        matches!(health.answer(now, *node, &group.config.name), Some((Answer::Yes, _)))
    };
    host.fit_successors(now, group).iter().filter(is_ready).collect()
}

/// Whether a node could take a group from this host, and is ready or only lacks a part of the offer. That
/// serves new clients better than a host which serves none.
fn has_working_backup(host: &Host, health: &PeerHealth, now: Instant, group: &Group) -> bool {
    host.fit_successors(now, group).iter().any(|node| {
        match health.answer(now, node, &group.config.name) {
            Some((Answer::Yes, _)) => true,
            Some((Answer::No(unmet) | Answer::NotYetKnown(unmet), _)) => {
                unmet.requirement == Requirement::Offer
            }
            None => false,
        }
    })
}

/// Whether this host knows no holder of the group.
fn is_vacant(host: &Host, now: Instant, id: GroupId) -> bool {
    host.groups().get(&id).is_some_and(|group| host.active_node(now, group).is_none())
}

fn send(to: VoterIx, report: ProbeReport) -> Action {
    Action::Send { to, entry: Entry::general(Payload::ClientProbe(report)) }
}
