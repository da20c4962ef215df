//! Decides which node holds the addresses. This is one state machine without side effects.
//!
//! [`Node::step`] takes an [`Event`] and appends [`Action`]s. [`Node::deadline`] says when to call
//! it with [`Event::Tick`] if nothing else happens. [`Node::status`] describes the state. The
//! module reads no clock, opens no socket, starts nothing and writes no log, so that tests run
//! exactly the code that ships.
//!
//! | module | decides |
//! |---|---|
//! | `election` | the meaning of adverts, and when a router is considered silent (RFC 9568 §6.4) |
//! | `group` | the state that the elections of a group share: Init, Backup, Active, Releasing |
//! | `addresses` | what to request from the kernel, and when to announce addresses |
//! | `proxy` | when to start, stop and restart the proxy |
//! | `peer_health` | what nodes tell each other about their proxies and checks |
//! | `holders` | which node has held each group since when, and why it moved there |
//! | `presence` | which peers can be reached |
//! | `refused` | what to say about voters whose key or file differs |
//! | `lease` | which node may hold a group: votes, terms, majorities |
//! | `group_leases` | passes events between the groups and the lease |
//! | `affinity` | which groups belong on the same host, or on different hosts |
//! | `fence`, `fencing` | which nodes are fenced, and what follows |
//! | `decisions`, `operator` | what operators have decided, and what follows |
//! | `links` | interfaces, source addresses and sockets |
//! | `routing` | the routes and rules that belong to the addresses |
//! | `self_fence` | whether this host must be reset |
//! | `unserved` | the warnings while no node serves a group |
//! | `anomalies` | suspicious packets: foreign routers, duplicate nodes, mismatches |
//!
//! If one effect must follow another, it is ordered only when the first has reported
//! [`Event::Done`]. For example, priority 0 is sent after the kernel has reported that the
//! addresses are removed.

mod addresses;
mod affinity;
mod anomalies;
pub mod audit;
mod candidate_status;
pub mod check;
#[cfg(test)]
mod cluster_tests;
pub mod connections;
pub mod decisions;
mod election;
pub mod event;
mod explain;
pub mod fence;
mod fencing;
mod gap;
mod group;
mod group_leases;
mod holders;
pub mod hook;
mod kernel;
pub mod lease;
pub mod lease_status;
mod links;
mod loan;
pub mod message;
mod moves;
mod operator;
mod peer_health;
mod presence;
mod proxy;
pub mod rank;
mod reason;
mod receive;
pub mod refused;
mod reload;
mod restart;
pub mod routing;
mod self_fence;
mod snapshot;
mod stale_sessions;
pub mod status;
pub mod takeover;
mod unserved;
mod why;
mod witness;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::{Bound, RangeInclusive};
use std::sync::Arc;
use std::time::Duration;

use crate::config::{Config, Proxy, Transport};
use crate::types::{
    AddressIx, Family, FilePlace, GateId, GroupId, IfIndex, Incarnation, Instant, Mac, Priority,
    VrId,
};

use crate::wire::peer::record::Record;

use anomalies::DropLog;
use event::{Action, Event, Resume, Secrets};
use group::Group;
use links::Links;
use presence::{Change, Peer};
use self_fence::SelfFence;
use status::PeerKind;

/// 224.0.0.18 (RFC 9568 §5.1.1.2).
pub const MULTICAST_V4: Ipv4Addr = Ipv4Addr::new(224, 0, 0, 18);
/// `ff02::12` (RFC 9568 §5.1.2.2).
pub const MULTICAST_V6: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 0x12);

/// The maximum number of kernel requests in progress, so that many addresses do not delay others.
const MAX_TASKS: usize = 256;
/// The maximum number of announcements per millisecond, so that thousands of them never delay an
/// advert.
const ANNOUNCE_LIMIT: u32 = 64;
const ANNOUNCE_WINDOW: Duration = Duration::from_millis(1);
/// The maximum number of virtual addresses per interface that are watched for other claimants.
const MAX_WATCHED: usize = 64;
const EVERY_GROUP: RangeInclusive<GroupId> = GroupId::FIRST..=GroupId::NONE;
/// How long a stop may take in addition to the stop timeouts of the proxies.
const STOP_LIMIT: Duration = Duration::from_secs(6);

/// The state of one vipd node.
#[derive(Debug)]
pub struct Node {
    config: Arc<Config>,
    me: usize,
    started: Instant,
    links: Links,
    groups: BTreeMap<GroupId, Group>,
    /// The ids of the groups, in the order of the configuration.
    order: Vec<GroupId>,
    next_id: GroupId,
    /// The group of each virtual router. The two families of a VRID may belong to different groups.
    routes: BTreeMap<(IfIndex, Family, VrId), GroupId>,
    vips: BTreeMap<IpAddr, (GroupId, AddressIx)>,
    /// Virtual addresses of an earlier configuration that may still be present.
    orphans: BTreeSet<IpAddr>,
    peers: Vec<Peer>,
    pending_tasks: usize,
    announce_rate: AnnounceRate,
    advertised_ports: Vec<IfIndex>,
    drops: DropLog,
    /// Received adverts for unknown virtual routers.
    unknown_vrid: u64,
    stalled: Option<(Instant, Duration)>,
    resyncing: bool,
    needs_refresh: bool,
    stop_by: Option<Instant>,
    /// Whether this node lends its vote when it stops, and to which node.
    loan: loan::Loan,
    /// The node that got the vote at the last stop. It is kept by name, as the configuration may
    /// change.
    lent_to: Option<String>,
    /// Since when vipd has been stopping without giving up the addresses, for a restart.
    restarting_since: Option<Instant>,
    exited: bool,
    /// When the lease next has something to do for each group, by its index in the configuration.
    lease_deadlines: Vec<Option<Instant>>,
    /// The lease; `None` if no group is held by lease.
    lease: Option<lease::Lease>,
    gate_id: Option<GateId>,
    run: Incarnation,
    /// Whether the kernel's gate works.
    gate: Result<(), Box<str>>,
    gate_since: Instant,
    /// The addresses that the gate protects, with their groups.
    guarded: BTreeMap<IpAddr, GroupId>,
    /// What is known about the record while there is no lease.
    record: lease::record::StoredRecord,
    fencing: fencing::Fencing,
    self_fence: SelfFence,
    operator: operator::Operator,
    peer_health: peer_health::PeerHealth,
    stale_sessions: stale_sessions::StaleSessions,
    holders: holders::Holders,
    affinity_rules: Vec<affinity::AffinityRule>,
    routing: routing::NodeRouting,
}

#[derive(Clone, Copy, Debug, Default)]
struct AnnounceRate {
    window_start: Instant,
    sent: u32,
}

/// The bounds for a map of groups; the range may be empty.
fn within(range: &RangeInclusive<GroupId>) -> (Bound<GroupId>, Bound<GroupId>) {
    let end = if range.is_empty() { Bound::Excluded } else { Bound::Included };
    (Bound::Included(*range.start()), end(*range.start().max(range.end())))
}

/// Takes the actions of a step, and gives access to data of the node.
pub(crate) struct Out<'a> {
    actions: &'a mut Vec<Action>,
    links: &'a Links,
    peers: &'a [Peer],
    advertised_ports: &'a mut Vec<IfIndex>,
    needs_refresh: &'a mut bool,
}

impl Out<'_> {
    fn push(&mut self, action: Action) {
        self.actions.push(action);
    }

    /// Our source address on an interface.
    fn source(&self, port: Option<IfIndex>, family: Family) -> Option<IpAddr> {
        self.links.port(port?)?.source(family)
    }

    /// Whether this is the address of a configured node or router.
    fn knows(&self, ip: IpAddr) -> bool {
        self.peers.iter().any(|p| p.has_address(ip))
    }

    /// Whether this is the address of another vipd node.
    fn is_node(&self, ip: IpAddr) -> bool {
        self.peers.iter().any(|p| p.has_address(ip) && p.kind == PeerKind::Node)
    }

    /// The name and address of a node or router, or only the address if it is unknown.
    fn name(&self, ip: IpAddr) -> String {
        match self.peers.iter().find(|p| p.has_address(ip)) {
            Some(peer) if peer.name != ip.to_string() => format!("{} ({ip})", peer.name),
            Some(_) | None => ip.to_string(),
        }
    }

    /// Notes that an Active router has advertised on this interface. The peers there are probed at
    /// that time.
    fn advertised_on(&mut self, port: Option<IfIndex>) {
        if let Some(port) = port
            && !self.advertised_ports.contains(&port)
        {
            self.advertised_ports.push(port);
        }
    }

    /// Notes that a group was replaced or removed, so interfaces and addresses must be evaluated
    /// again.
    fn replaced(&mut self) {
        *self.needs_refresh = true;
    }
}

impl Node {
    /// Creates voter number `me` of `config`: a node, or a witness. `start` is the state that an
    /// earlier run left.
    pub fn new(
        now: Instant,
        config: Arc<Config>,
        me: usize,
        secrets: &Secrets,
        start: &Resume,
        out: &mut Vec<Action>,
    ) -> Self {
        let mut node = Self {
            peers: reload::peers(&config, me),
            config,
            me,
            started: now,
            links: Links::default(),
            groups: BTreeMap::new(),
            order: Vec::new(),
            next_id: GroupId::FIRST,
            routes: BTreeMap::new(),
            vips: BTreeMap::new(),
            orphans: start.orphans.clone(),
            pending_tasks: 0,
            announce_rate: AnnounceRate::default(),
            advertised_ports: Vec::new(),
            drops: DropLog::default(),
            unknown_vrid: 0,
            stalled: None,
            resyncing: false,
            needs_refresh: true,
            stop_by: None,
            loan: loan::Loan::NotNeeded,
            lent_to: start.lent.clone(),
            restarting_since: None,
            exited: false,
            lease_deadlines: Vec::new(),
            lease: None,
            gate_id: start.gate,
            run: start.run,
            gate: Err("the kernel's gate is not ready yet".into()),
            gate_since: now,
            guarded: BTreeMap::new(),
            record: start.record.clone(),
            fencing: fencing::Fencing::default(),
            self_fence: SelfFence::new(now),
            operator: operator::Operator::default(),
            peer_health: peer_health::PeerHealth::default(),
            stale_sessions: stale_sessions::StaleSessions::default(),
            holders: holders::Holders::default(),
            affinity_rules: Vec::new(),
            routing: routing::NodeRouting::default(),
        };
        if node.is_witness() {
            node.start_lease(now, start, out);
            return node;
        }
        for ix in 0..node.config.groups.len() {
            let settings = node.settings(ix, secrets);
            let before = start.open.get(&settings.config.name);
            let open = before.map(|open| open.until).filter(|until| *until > now);
            let can_resume = Self::can_resume(start, &settings.config);
            let id = node.add_group(now, settings, open.filter(|_| can_resume), out);
            if open.is_some() && !can_resume {
                out.push(Action::Gate { group: id, until: None });
            }
            node.groups.entry(id).and_modify(|group| group.set_held_before(before.is_some()));
            node.order.push(id);
        }
        node.load_affinity_rules();
        node.start_lease(now, start, out);
        node.restore_fencing(now, &start.fenced, out);
        node.restore_decisions(now, &start.decisions);
        node.restore_proxy_failures(now, &start.failures);
        node.restore_holders(now, &start.moves);
        node
    }

    /// Handles one event at `now`, and appends the resulting actions to `out`.
    ///
    /// An event that does not fit the current state is ignored. So a packet or a completion may
    /// arrive late.
    pub fn step(&mut self, now: Instant, event: Event<'_>, out: &mut Vec<Action>) {
        if self.is_witness() {
            return self.step_witness(now, event, out);
        }
        let mut touched = EVERY_GROUP;
        let expired = self.expire_leases(now, out);
        match event {
            Event::Tick => touched = self.tick(now, out),
            Event::Datagram { ifindex, meta, bytes } => {
                match self.datagram(now, ifindex, &meta, bytes, out) {
                    Some(id) => touched = id..=id,
                    None if expired => {}
                    None => return,
                }
            }
            Event::Neighbour { ifindex, ip, mac } => self.neighbour(now, ifindex, ip, mac, out),
            Event::Link(link) => self.link(now, link),
            Event::LinkGone(index) => self.link_gone(now, index, out),
            Event::Address(address) => self.address(now, address, out),
            Event::AddressGone(address) => self.address_gone(now, address, out),
            Event::ResyncBegin => {
                self.links.resync_begin();
                self.resyncing = true;
            }
            Event::ResyncEnd => self.resync_end(now, out),
            Event::Done(task, result) => self.done(now, task, result, out),
            Event::Proxy(id, event) => self.with_group(id, out, |group, out| {
                group.proxy_changed(now, &event, out);
                group.settle(now, out);
            }),
            Event::Peer(from, message) => touched = self.peer(now, from, &message, out),
            Event::Record(from, message) => {
                self.with_lease(out, |lease, out| lease.receive_record(now, from, *message, out));
            }
            Event::RecordSaved(number, is_saved) => {
                let saved = (number, is_saved);
                self.with_lease(out, |lease, out| lease.record_saved(now, saved, out));
            }
            Event::PeerUp(from) => {
                self.on_peer_session(now, from, out);
                self.tell_unserved(now, from, out);
            }
            Event::DuplicatePeer(from) => self.on_duplicate_peer(now, from, out),
            Event::PeerRefused(from, why) => self.peer_health.refused.add(now, from, why),
            Event::Gate(gate) => self.on_gate_state(now, gate, out),
            Event::GateOpened(gate) => self.on_gate_opened(now, gate, out),
            Event::Watchdog(told) => self.on_watchdog(now, told, out),
            Event::Move(group, to) => self.order_move(now, &group, to, out),
            Event::Drill(group) => self.order_drill(now, &group, out),
            Event::CheckResult(told) => self.checked(now, &told, out),
            Event::LoanSaved(kept) => self.on_loan_saved(now, kept),
            Event::Fence(event) => self.on_fence_event(now, event, out),
            Event::Routing(report) => self.on_routing_report(now, report, out),
            Event::Decide(order) => self.record_decision(now, &order, out),
            Event::Stop => self.stop(now, out),
            Event::Restart => self.prepare_restart(now, out),
            Event::Reload(config, secrets) => self.reload(now, config, &secrets, out),
        }
        self.finish_step(now, if expired { EVERY_GROUP } else { touched }, out);
    }

    /// Who votes; `None` if no group is held by lease, or before the voters have agreed.
    pub fn record(&self) -> Option<&Record> {
        self.lease.as_ref()?.record()
    }

    /// When to call [`Node::step`] with [`Event::Tick`] if nothing else happens.
    pub fn deadline(&self) -> Option<Instant> {
        if self.is_witness() {
            return self.lease_deadline();
        }
        let paced = if self.announce_rate.sent >= ANNOUNCE_LIMIT {
            self.announce_rate.window_start + ANNOUNCE_WINDOW
        } else {
            Instant::BOOT
        };
        let groups = self.groups.values().filter_map(Group::due).min();
        let announce = self.groups.values().filter_map(|g| g.addresses.announce_at()).min();
        [
            groups,
            announce.map(|at| at.max(paced)),
            self.links.deadline(),
            self.drops.deadline(),
            self.stop_by,
            self.restart_deadline(),
            self.fencing.due,
            self.self_fence.due(),
            self.operator_deadline(),
            self.health_deadline(),
            self.lease_deadline(),
            self.stale_sessions_deadline(),
            self.holders.due,
            self.loan_deadline(),
            self.groups.values().filter_map(|g| g.gap.deadline()).min(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Builds the packets of an [`Action::Advertise`] and passes each to `send`, with its interface
    /// and destination. `buf` is a reusable buffer.
    pub fn emit(
        &self,
        group: GroupId,
        family: Family,
        priority: Priority,
        buf: &mut Vec<u8>,
        mut send: impl FnMut(IfIndex, IpAddr, &[u8]),
    ) {
        let Some(group) = self.groups.get(&group) else { return };
        let Some(election) = group.elections.iter().find(|e| e.family == family) else { return };
        let Some(port) = group.port() else { return };
        let Some(src) = self.links.port(port).and_then(|p| p.source(family)) else { return };
        let mut to = |dst: IpAddr| {
            buf.clear();
            election.template.emit(priority, election.flavour(), src, dst, buf);
            send(port, dst, buf);
        };
        match (group.config.transport, family) {
            (Transport::Multicast, Family::V4) => to(IpAddr::V4(MULTICAST_V4)),
            (Transport::Multicast, Family::V6) => to(IpAddr::V6(MULTICAST_V6)),
            (Transport::Unicast { .. }, family) => {
                group
                    .destinations
                    .iter()
                    .filter(|d| Family::of(**d) == family)
                    .for_each(|d| to(*d));
            }
        }
    }

    /// The hardware address of an interface.
    pub fn mac(&self, ifindex: IfIndex) -> Option<Mac> {
        self.links.get(ifindex).map(|l| l.mac)
    }

    /// The configuration in force.
    pub fn config(&self) -> &Arc<Config> {
        &self.config
    }

    /// The name of a group, under which its state is saved.
    pub fn group_name(&self, group: GroupId) -> Option<&str> {
        Some(self.groups.get(&group)?.config.name.as_str())
    }

    /// The index of this node in the configuration.
    pub fn me(&self) -> usize {
        self.me
    }

    /// The configuration of a group's proxy.
    pub fn proxy(&self, group: GroupId) -> Option<&Proxy> {
        self.groups.get(&group)?.config.proxy.as_ref()
    }

    /// The position of a group in the configuration; `None` for a removed group.
    fn place(&self, id: GroupId) -> Option<FilePlace> {
        self.order.iter().position(|of| *of == id).map(FilePlace::from_index)
    }

    /// All virtual addresses of the configuration.
    fn virtual_addresses(&self) -> BTreeSet<IpAddr> {
        self.config.groups.iter().flat_map(|g| &g.addresses).map(|a| a.ip).collect()
    }

    // ---- time ----

    /// Does what is due. Returns the groups that may have changed.
    fn tick(&mut self, now: Instant, out: &mut Vec<Action>) -> RangeInclusive<GroupId> {
        let due = self.due_groups(now);
        self.notice_stall(now, out);
        if self.links.deadline().is_some_and(|at| now >= at) {
            self.needs_refresh = true;
        }
        if let Some(drops) = self.drops.tick(now) {
            self.log_drops(now, &drops, out);
        }
        self.tick_lease(now, out);
        self.tick_operator(now, out);
        self.send_health(now, out);
        self.end_stale_sessions(now, out);
        let (groups, mut parts) = self.groups_and_out(out);
        for (_, group) in groups.range_mut(within(&due)) {
            group.tick(now, &mut parts);
        }
        if self.stop_by.is_some_and(|at| now >= at) {
            self.stop_by = None;
            out.push(Action::note(now, message::Lifecycle::StopTimedOut));
            self.reset_after_failed_stop(now, out);
            out.push(Action::Exit { left: false });
            self.exited = true;
        }
        due
    }

    /// Detects from a late tick that this process did not run. Peers may have taken over meanwhile.
    fn notice_stall(&mut self, now: Instant, out: &mut Vec<Action>) {
        let Some(late) = self.deadline().map(|due| now.since(due)) else { return };
        let lease = self.config.lease.renew * 2;
        let patience = |g: &Group| if g.is_leased() { lease } else { g.config.interval.duration() };
        let shortest = self.groups.values().map(patience).min();
        if shortest.is_none_or(|interval| late < interval) {
            return;
        }
        let news = self.stalled.is_none_or(|(at, _)| now > at + anomalies::ANOMALY_LIFETIME);
        self.stalled = Some((now, late));
        if news {
            out.push(Action::note(now, message::Lifecycle::Stalled(late)));
        }
    }

    /// Applies the consequences of an event to the groups that it may have changed.
    fn finish_step(
        &mut self,
        now: Instant,
        mut touched: RangeInclusive<GroupId>,
        out: &mut Vec<Action>,
    ) {
        if self.apply_decisions(now, out) {
            touched = EVERY_GROUP;
        }
        if self.refresh_if_outdated(now, out) {
            touched = EVERY_GROUP;
        }
        self.update_affinity(now, &mut touched, out);
        self.update_leases(now, &touched, out);
        // A new vote of this node may allow a group to have more addresses.
        self.refresh_if_outdated(now, out);
        self.update_fencing(now, out);
        if self.reset_if_stuck(now, &touched, out) {
            touched = EVERY_GROUP;
        }
        self.probe_gaps(now, out);
        self.update_holders(now, &touched, out);
        self.save_proxy_failures(now, &touched, out);
        self.update_routing(&touched, out);
        self.reconcile(now, &touched, out);
        self.announce(now, &touched, out);
        self.probe_peers(now, out);
        for (_, group) in self.groups.range_mut(within(&touched)) {
            group.update_due();
        }
        self.finish_restart(now, out);
        let is_stopped = self.stop_by.is_some() && self.groups.values().all(Group::is_stopped);
        if is_stopped && !self.exited && !self.lend_vote(now, out) {
            self.exited = true;
            self.stop_by = None;
            self.announce_stop(out);
            out.push(Action::Exit { left: false });
        }
    }

    fn reconcile(
        &mut self,
        now: Instant,
        touched: &RangeInclusive<GroupId>,
        out: &mut Vec<Action>,
    ) {
        let mut allowance = MAX_TASKS.saturating_sub(self.pending_tasks);
        let before = allowance;
        for (id, group) in self.groups.range_mut(within(touched)) {
            group.addresses.reconcile(now, *id, &mut allowance, out);
        }
        self.pending_tasks += before - allowance;
    }

    fn announce(&mut self, now: Instant, touched: &RangeInclusive<GroupId>, out: &mut Vec<Action>) {
        if now >= self.announce_rate.window_start + ANNOUNCE_WINDOW {
            self.announce_rate = AnnounceRate { window_start: now, sent: 0 };
        }
        let mut allowance = ANNOUNCE_LIMIT - self.announce_rate.sent;
        for (_, group) in self.groups.range_mut(within(touched)) {
            group.addresses.announce(now, &group.config.announce, &mut allowance, out);
        }
        self.announce_rate.sent = ANNOUNCE_LIMIT - allowance;
    }

    fn probe_peers(&mut self, now: Instant, out: &mut Vec<Action>) {
        while let Some(ifindex) = self.advertised_ports.pop() {
            let Some(port) = self.links.port(ifindex) else { continue };
            let sources = [port.source(Family::V4), port.source(Family::V6)];
            let mut lost = Vec::new();
            for peer in self.peers.iter_mut().filter(|p| self.links.on_link(ifindex, p.ip)) {
                for source in sources.into_iter().flatten() {
                    if peer.probe(now, ifindex, source, out) == Change::Lost {
                        let fact =
                            message::Neighbour::Unreachable { node: &peer.name, ip: peer.ip };
                        lost.push(Action::note(now, fact));
                    }
                }
            }
            out.append(&mut lost);
        }
    }

    fn groups_and_out<'a>(
        &'a mut self,
        actions: &'a mut Vec<Action>,
    ) -> (&'a mut BTreeMap<GroupId, Group>, Out<'a>) {
        let Self { groups, links, peers, advertised_ports, needs_refresh, .. } = self;
        (groups, Out { actions, links, peers, advertised_ports, needs_refresh })
    }

    fn group_and_out<'a>(
        &'a mut self,
        id: GroupId,
        actions: &'a mut Vec<Action>,
    ) -> (Option<&'a mut Group>, Out<'a>) {
        let (groups, out) = self.groups_and_out(actions);
        (groups.get_mut(&id), out)
    }

    fn with_group(
        &mut self,
        id: GroupId,
        actions: &mut Vec<Action>,
        act: impl FnOnce(&mut Group, &mut Out<'_>),
    ) {
        let (group, mut out) = self.group_and_out(id, actions);
        if let Some(group) = group {
            act(group, &mut out);
        }
    }

    fn each_group(
        &mut self,
        actions: &mut Vec<Action>,
        mut act: impl FnMut(&mut Group, &mut Out<'_>),
    ) {
        let (groups, mut out) = self.groups_and_out(actions);
        for group in groups.values_mut() {
            act(group, &mut out);
        }
    }
}
