//! Routes each event to a component, and runs the follow-ups in one order. Whatever involves several
//! components stands here; no component changes another one.

mod follow_up;
pub mod tracer;

use std::net::IpAddr;
use std::sync::Arc;

use vipd_data::event::check::CheckResult;
use vipd_data::event::drain::DrainEvent;
use vipd_data::event::fencing::FenceEffect;
use vipd_data::event::range::{EVERY_GROUP, GroupRange, range_of, within};
use vipd_data::event::reach::AgentAnswer;
use vipd_data::event::{
    Action, AllDecisions, BootMemory, Event, Failure, FenceEvent, Flaws, ProbeEvent, ProxyEvent,
    Resume, Secrets, Task, UnitJob,
};
use vipd_data::message::{self, ResetReason};
use vipd_data::status::Status;
use vipd_data::votes::list::AddressList;
use vipd_data::votes::stored::StoredVote;
use vipd_formats::config::{self, Change, Config, Proxy, Transport};
use vipd_formats::types::{
    Family, FilePlace, GateId, GroupId, IfIndex, Instant, Mac, Priority, VoterIx,
};
use vipd_formats::wire::client_probe::Answer;
use vipd_formats::wire::peer::record::Record;
use vipd_formats::wire::peer::{Entry, Head, Message, Payload};
use vipd_formats::wire::vrrp::{MULTICAST_V4, MULTICAST_V6};

use crate::controllers::affinity::Affinity;
use crate::controllers::bgp::Speaker;
use crate::controllers::client_probe::ClientProbe;
use crate::controllers::cloud::Attachments;
use crate::controllers::commands::decisions::{self, Operator};
use crate::controllers::commands::moves;
use crate::controllers::drain::{self, Drains};
use crate::controllers::fencing::self_fence::SelfFence;
use crate::controllers::fencing::{self, Fencing};
use crate::controllers::health::PeerHealth;
use crate::controllers::hiccups::Hiccups;
use crate::controllers::holders::Holders;
use crate::controllers::kernel::Kernel;
use crate::controllers::lease::gate_state::GateState;
use crate::controllers::lease::group_leases::{self, GroupLeases};
use crate::controllers::lease::loan::Loan;
use crate::controllers::lease::refused::RefusedVoters;
use crate::controllers::lease::safety_change::{self, SafetyChange};
use crate::controllers::move_watch::MoveWatch;
use crate::controllers::notices::Notices;
use crate::controllers::pairs::Pairs;
use crate::controllers::proxy_failures;
use crate::controllers::receive::{self, Receiver};
use crate::controllers::routes::Routing;
use crate::controllers::stale_sessions::StaleSessions;
use crate::controllers::stop::Lifecycle;
use crate::group::{self, Group};
use crate::host::{Host, interfaces, presence};
use crate::parts::addresses::links::arp::ArpBudget;
use crate::parts::health::check::CheckState;
use crate::parts::health::handover::Restraints;
use crate::parts::lease::{LONGEST_ISOLATION, Lease, PlainRole, Verdict};
use crate::report::snapshot::View;

/// Verdicts for one group in one step: at most it wins the lease and gives it up again at once.
const MAX_VERDICTS: usize = 3;
/// In one step, a drain can become ready, its group can move, and it can begin.
const MAX_DRAIN_ROUNDS: usize = 4;

/// The state of one host: a node, or a witness.
#[derive(Debug)]
pub struct Node {
    host: Host,
    gate: GateState,
    receiver: Receiver,
    lifecycle: Lifecycle,
    loan: Loan,
    fencing: Fencing,
    self_fence: SelfFence,
    operator: Operator,
    peer_health: PeerHealth,
    client_probe: ClientProbe,
    arp: ArpBudget,
    arp_moves: MoveWatch,
    refused: RefusedVoters,
    holders: Holders,
    hiccups: Hiccups,
    notices: Notices,
    flaws: Flaws,
    pairs: Pairs,
    drains: Drains,
    routing: Routing,
    kernel: Kernel,
    leases: GroupLeases,
    safety: SafetyChange,
    affinity: Affinity,
    stale_sessions: StaleSessions,
    attachments: Attachments,
    bgp: Speaker,
    /// What is stored for the next run in this boot.
    memory: BootMemory,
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
        let saved = (start.leased.clone(), start.plain.clone());
        let (safety, config) = SafetyChange::start(now, (config, me), secrets, saved);
        let mut node = Self {
            arp: ArpBudget::new(now, &config, VoterIx::from_index(me)),
            arp_moves: MoveWatch::default(),
            host: Host::new(now, config, VoterIx::from_index(me), start.run),
            gate: GateState::new(now, start.gate),
            receiver: Receiver::default(),
            lifecycle: Lifecycle::default(),
            loan: Loan::new(start.lent.clone()),
            fencing: Fencing::default(),
            self_fence: SelfFence::new(now),
            operator: Operator::default(),
            peer_health: PeerHealth::default(),
            client_probe: ClientProbe::default(),
            refused: RefusedVoters::default(),
            holders: Holders::default(),
            hiccups: Hiccups::default(),
            notices: Notices::default(),
            flaws: Flaws::default(),
            pairs: Pairs::default(),
            drains: Drains::default(),
            routing: Routing::default(),
            kernel: Kernel::new(start.orphans.clone(), start.lacks_cleanup),
            leases: GroupLeases::new(start.record.clone()),
            safety,
            affinity: Affinity::default(),
            stale_sessions: StaleSessions::default(),
            attachments: Attachments::default(),
            bgp: Speaker::default(),
            memory: start.memory,
        };
        let host = &mut node.host;
        node.peer_health = PeerHealth::new(host.config(), now);
        if host.is_witness() {
            node.leases.start(host, &node.affinity, now, start, out);
            return node;
        }
        host.start_groups(now, secrets, start, out);
        node.affinity.load(host);
        node.leases.start(host, &node.affinity, now, start, out);
        node.fencing.restore(host, now, start, out);
        node.operator.restore(host, now, &start.decisions);
        proxy_failures::restore(host, now, &start.failures);
        node.holders.restore(host, now, &start.moves);
        node.safety.save(host, out);
        node.attachments.load(host, now);
        node.bgp.load(host, now, out);
        node
    }

    /// Handles one event at `now`, and appends the resulting actions to `out`.
    ///
    /// An event that does not fit the current state is ignored. So a packet or a completion may
    /// arrive late. After [`Action::Exit`], every event is ignored: a message after the announcement
    /// of a stop would make the other hosts forget that stop.
    pub fn step(&mut self, now: Instant, event: Event<'_>, out: &mut Vec<Action>) {
        if self.lifecycle.has_exited() {
            return;
        }
        if self.host.is_witness() {
            self.step_witness(now, event, out);
        } else {
            self.step_node(now, event, out);
        }
    }

    /// Applies the consequences of all events so far to every group. A step visits only the groups that
    /// its event may have changed, and some steps end early. The simulator demands that this call finds
    /// nothing left to do.
    pub fn visit_every_group(&mut self, now: Instant, out: &mut Vec<Action>) {
        if !self.lifecycle.has_exited() && !self.host.is_witness() {
            self.expire_leases(now, out);
            self.finish_step(now, EVERY_GROUP, out);
        }
    }

    fn step_node(&mut self, now: Instant, event: Event<'_>, out: &mut Vec<Action>) {
        let mut touched = EVERY_GROUP;
        let expired = self.expire_leases(now, out);
        let host = &mut self.host;
        match event {
            Event::Tick => touched = self.tick(now, out),
            Event::Datagram { ifindex, meta, bytes } => {
                let packet = (ifindex, &meta, bytes);
                match self.receiver.datagram(host, &self.kernel, now, packet, out) {
                    Some(id) => touched = id..=id,
                    None if expired => {}
                    None => return,
                }
            }
            Event::Neighbour { ifindex, ip, mac } => {
                self.arp.answered(now, ifindex, ip, mac, out);
                touched = receive::neighbour(host, &self.kernel, now, ifindex, ip, mac, out);
            }
            Event::Link(link) => touched = self.kernel.link(host, now, link),
            Event::LinkGone(index) => self.kernel.link_gone(host, now, index, out),
            Event::Address(address) => {
                touched = self.kernel.groups_of(host, &address);
                self.kernel.address(host, now, address, out);
            }
            Event::AddressGone(address) => {
                touched = self.kernel.groups_of(host, &address);
                self.kernel.address_gone(host, now, address, out);
            }
            Event::ResyncBegin => host.links.resync_begin(),
            Event::ResyncEnd => self.kernel.resync_end(host, now, out),
            Event::Done(task, result) => touched = self.on_done(now, task, result, out),
            Event::Proxy(id, event) => self.on_proxy_event(now, id, &event, out),
            Event::Peer(from, told) => return self.step_message(now, from, &told, expired, out),
            Event::Record(from, message) => {
                host.with_lease(out, |lease, out| lease.receive_record(now, from, *message, out));
            }
            Event::RecordSaved(number, saved) => {
                host.with_lease(out, |lease, out| lease.record_saved(now, (number, saved), out));
            }
            Event::PeerUp(from) => self.on_peer_session(now, from, out),
            Event::DuplicatePeer(from) => group_leases::on_duplicate_peer(host, now, from, out),
            Event::PeerRefused(from, why) => self.refused.add(now, from, why),
            Event::Gate(gate) => self.gate.set(host, now, gate, out),
            Event::GateOpened(gate) => self.on_gate_opened(now, gate, out),
            Event::Watchdog(told) => self.self_fence.on_watchdog(host, now, told, out),
            Event::Move(group, to) => moves::order_move(host, now, &group, to, out),
            Event::Drill(group) => moves::order_drill(host, now, &group, out),
            Event::Drain(event) => self.on_drain_event(now, event, out),
            Event::CheckResult(told) => self.on_check_result(now, &told, out),
            Event::ClientProbe(told) => {
                if !self.on_probe_event(now, told, out) && !expired {
                    return;
                }
            }
            Event::LoanSaved(kept) => self.loan.on_saved(host, now, kept),
            Event::Fence(event) => self.on_fence_event(now, &event, out),
            Event::Routing(report) => self.routing.on_report(host, now, report, out),
            Event::Agent(run, answer) => self.on_agent_answer(now, run, &answer, out),
            Event::Bgp(connection, event) => self.bgp.on_event(now, connection, event, out),
            Event::Decide(order) => self.operator.record(host, now, &order, out),
            Event::Publish(notices) => self.notices.publish(host, now, notices, out),
            Event::Listing(listing) => self.peer_health.set_listing(listing),
            Event::Flaws(flaws) => {
                self.flaws = flaws;
                self.count_flaws();
            }
            Event::Stop => self.lifecycle.stop(host, now, out),
            Event::Shutdown => self.drains.begin_shutdown(now),
            Event::Restart => self.prepare_restart(now, out),
            Event::Reload(config, secrets) => self.reload(now, config, &secrets, out),
        }
        self.finish_step(now, if expired { EVERY_GROUP } else { touched }, out);
    }

    /// The step for a message of another voter. `expired` says whether a lease has just ended.
    fn step_message(
        &mut self,
        now: Instant,
        from: VoterIx,
        message: &Message,
        expired: bool,
        out: &mut Vec<Action>,
    ) {
        let touched = self.on_message(now, from, message, out);
        if expired {
            self.finish_step(now, EVERY_GROUP, out);
        } else if touched.is_empty() && self.is_routine(message) {
            self.finish_actions(now, &touched, out);
        } else {
            self.finish_step(now, touched, out);
        }
    }

    /// The current state of this node.
    pub fn status(&self, now: Instant) -> Status {
        let view = View {
            host: &self.host,
            gate: &self.gate,
            receiver: &self.receiver,
            lifecycle: &self.lifecycle,
            loan: &self.loan,
            fencing: &self.fencing,
            self_fence: &self.self_fence,
            operator: &self.operator,
            peer_health: &self.peer_health,
            client_probe: &self.client_probe,
            refused: &self.refused,
            holders: &self.holders,
            routing: &self.routing,
            safety: &self.safety,
        };
        let mut status = view.status(now);
        for group in &mut status.groups {
            self.client_probe.describe(&self.host, now, group);
            self.drains.describe(&self.host, now, group);
            self.attachments.describe(&self.host, &self.peer_health, now, group);
        }
        self.bgp.describe(&mut status);
        status.notices = self.notices.current(now);
        status.conditions.extend(self.hiccups.condition(&self.host, now));
        status
    }

    /// All decisions of operators.
    pub fn decisions(&self, now: Instant) -> AllDecisions {
        self.operator.decisions(&self.host, now)
    }

    pub(super) fn host(&self) -> &Host {
        &self.host
    }

    pub(super) fn gate_id(&self) -> Option<GateId> {
        self.gate.id()
    }

    /// Whether this host only votes.
    pub fn is_witness(&self) -> bool {
        self.host.is_witness()
    }

    /// The name of this host in the configuration.
    pub fn name(&self) -> &str {
        self.host.name()
    }

    /// Every vote of this node, with its addresses.
    pub fn votes(&self) -> Vec<(AddressList, StoredVote)> {
        self.host.lease().into_iter().flat_map(Lease::votes).collect()
    }

    /// The head of every datagram to other voters.
    pub fn head(&self, now: Instant) -> Option<Head> {
        let lease = self.host.lease().map(|lease| lease.head(now));
        lease.or_else(|| {
            self.host.config().has_channel().then(|| decisions::plain_head(&self.host, now))
        })
    }

    /// Who votes; `None` if no group is held by lease, or before the voters have agreed.
    pub fn record(&self) -> Option<&Record> {
        self.host.lease()?.record()
    }

    /// When to call [`Node::step`] with [`Event::Tick`] if nothing else happens.
    pub fn deadline(&self) -> Option<Instant> {
        if self.lifecycle.has_exited() {
            return None;
        }
        let (host, loan) = (&self.host, self.loan.deadline());
        if host.is_witness() {
            return self.leases.deadline(host).into_iter().chain(loan).min();
        }
        [
            host.groups()
                .values()
                .flat_map(|g| [g.due(), g.addresses.gap.deadline()])
                .flatten()
                .min(),
            host.links.deadline(),
            self.kernel.deadline(host),
            self.receiver.deadline(),
            self.lifecycle.deadline(host),
            self.fencing.deadline(host),
            self.self_fence.deadline(),
            self.operator.deadline(host),
            self.peer_health.deadline(host),
            self.client_probe.deadline(),
            self.arp.deadline(),
            self.leases.deadline(host),
            self.stale_sessions.deadline(),
            self.holders.deadline(),
            self.pairs.deadline(),
            self.drains.deadline(),
            self.kernel.lifetimes.deadline(),
            self.kernel.missing.deadline(),
            self.attachments.deadline(),
            self.bgp.deadline(),
            loan,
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
        let Some(group) = self.host.groups().get(&group) else { return };
        let Some(election) = group.router.elections().iter().find(|e| e.family == family) else {
            return;
        };
        let Some(port) = group.router.port() else { return };
        let Some(src) = self.host.links.port(port).and_then(|p| p.source(family)) else { return };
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
                    .router
                    .settings()
                    .destinations
                    .iter()
                    .filter(|d| Family::of(**d) == family)
                    .for_each(|d| to(*d));
            }
        }
    }

    /// From when on the clients that earlier holders had at `ip` are reset. `None` if this host has got
    /// the address back, and they are its own.
    pub fn resets_from(&self, ip: IpAddr) -> Option<Instant> {
        let (id, _) = self.kernel.group_of_address(ip)?;
        self.host.groups().get(&id)?.resets_from()
    }

    /// Whether this host has `ip`, but leaves the clients alone, because they may use another holder.
    pub fn is_quiet(&self, ip: IpAddr) -> bool {
        let group =
            self.kernel.group_of_address(ip).and_then(|(id, _)| self.host.groups().get(&id));
        group.is_some_and(|group| group.pair.is_quiet())
    }

    /// Whether this host holds the group of `ip`.
    pub fn holds(&self, ip: IpAddr) -> bool {
        let group =
            self.kernel.group_of_address(ip).and_then(|(id, _)| self.host.groups().get(&id));
        group.is_some_and(Group::is_active)
    }

    /// Whether this host holds any group.
    pub fn holds_any(&self) -> bool {
        self.host.groups().values().any(Group::is_active)
    }

    /// The hardware address of an interface.
    pub fn mac(&self, ifindex: IfIndex) -> Option<Mac> {
        self.host.links.get(ifindex).map(|l| l.mac)
    }

    /// The configuration in force.
    pub fn config(&self) -> &Arc<Config> {
        self.host.config()
    }

    /// The name of a group, under which its state is saved.
    pub fn group_name(&self, group: GroupId) -> Option<&str> {
        Some(self.host.groups().get(&group)?.config.name.as_str())
    }

    /// The index of this node in the configuration.
    pub fn me(&self) -> usize {
        self.host.me().index()
    }

    /// The configuration of a group's proxy.
    pub fn proxy(&self, group: GroupId) -> Option<&Proxy> {
        self.host.groups().get(&group)?.config.proxy.as_ref()
    }

    /// Does what is due. Returns the groups that may have changed.
    fn tick(&mut self, now: Instant, out: &mut Vec<Action>) -> GroupRange {
        let due = self.leases.due_groups(&self.host, now);
        self.lifecycle.notice_stall(&self.host, now, self.deadline(), out);
        if self.host.links.deadline().is_some_and(|at| now >= at) {
            self.host.request_refresh();
        }
        self.kernel.forget_missing(&mut self.host, now, out);
        self.receiver.tick(&mut self.host, now, out);
        presence::ask_silent_voters(&self.host, &mut self.arp, now, out);
        self.host.with_lease(out, |lease, out| lease.tick(now, out));
        self.operator.tick(&self.host, now, out);
        self.send_report(now, out);
        self.stale_sessions.tick(&self.host, &self.peer_health, now, out);
        let (groups, mut parts) = self.host.groups_and_out(out);
        for (_, group) in groups.range_mut(within(&due)) {
            group.tick(now, &mut parts);
        }
        if self.lifecycle.is_stop_overdue(now) {
            out.push(Action::note(now, message::Lifecycle::StopTimedOut));
            if let Some(why) = self.self_fence.after_failed_stop(&self.host) {
                self.reset_host(now, why, out);
            }
            self.lifecycle.exit(out);
        }
        if self.pairs.begin_round(&mut self.host, &self.refused, now) { EVERY_GROUP } else { due }
    }

    /// Takes an event of the client probe's socket. Returns whether a group may have changed.
    fn on_probe_event(&mut self, now: Instant, event: ProbeEvent, out: &mut Vec<Action>) -> bool {
        let Self { host, kernel, arp, client_probe, .. } = self;
        arp.can_ping |= matches!(event, ProbeEvent::Opened(Ok(())));
        let mut has_changed = false;
        if let ProbeEvent::Answer { ifindex, ip, answer } = event {
            if let Some((id, _)) = kernel.group_of_address(ip) {
                self.holders.record_answer(now, id);
                let lonely = host
                    .groups()
                    .get(&id)
                    .filter(|group| !group.is_leased() && group.pair.has_heard_nobody());
                if let Some(port) =
                    lonely.and_then(|group| host.config().client_port(&group.config.name))
                {
                    host.with_group(id, out, |group, out| {
                        group.probe_answered(now, (ip, port), answer, out);
                    });
                    has_changed = true;
                }
            } else {
                for group in host.groups_mut(&EVERY_GROUP) {
                    let has_partners = group.affinity.has_partners();
                    has_changed |=
                        group.pair.record_answer(now, ifindex, has_partners, &mut group.addresses);
                }
            }
            if let Answer::Neighbour(mac) = answer {
                arp.answered(now, ifindex, ip, mac, out);
            } else if answer == Answer::Echo {
                if let Some((id, _)) = kernel.group_of_address(ip) {
                    host.with_group(id, out, |group, _| {
                        group.addresses.gap.answered(now, ip);
                        group.pair.record_echo(now, group.since());
                    });
                } else if let Some(mac) = arp.echoed(ifindex, ip) {
                    receive::other_neighbour(host, now, ifindex, ip, mac, out);
                    let found = ProbeEvent::Answer { ifindex, ip, answer: Answer::Neighbour(mac) };
                    client_probe.on_event((host, kernel), now, found, arp, out);
                    has_changed = true;
                }
            }
        }
        client_probe.on_event((host, kernel), now, event, arp, out) || has_changed
    }

    fn save_memory(&mut self, out: &mut Vec<Action>) {
        let has_met_majority = self.host.lease().is_some_and(Lease::has_met_majority);
        let memory = BootMemory { has_met_majority, other_node: self.fencing.other_node() };
        if std::mem::replace(&mut self.memory, memory) != memory {
            out.push(Action::SaveBootMemory(memory));
        }
    }

    fn prepare_restart(&mut self, now: Instant, out: &mut Vec<Action>) {
        let router = self.bgp.router_against_restart(&self.host, now);
        self.lifecycle.prepare_restart(&mut self.host, &self.gate, router, now, out);
    }

    /// Ends a daemon that is stopping, once no other host needs its vote.
    fn finish_stop(&mut self, now: Instant, out: &mut Vec<Action>) {
        if self.lifecycle.may_exit(&self.host) && !self.loan.lend_vote(&mut self.host, now, out) {
            fencing::announce_stop(&self.host, out);
            self.bgp.stop(out);
            self.lifecycle.exit(out);
        }
    }

    /// Whether vipd is stopping or the host is about to be reset. No file is loaded then.
    fn is_ending(&self) -> bool {
        self.lifecycle.is_ending()
            || self.drains.is_shutting_down()
            || self.self_fence.is_reset_decided()
    }

    /// Puts another configuration in force.
    fn reload(
        &mut self,
        now: Instant,
        config: Arc<Config>,
        secrets: &Secrets,
        out: &mut Vec<Action>,
    ) {
        if self.is_ending() {
            return out.push(Action::Reloaded(Vec::new()));
        }
        let mut changes = config::changes(self.host.config(), &config);
        let config = self.safety.reload(&self.host, now, config, secrets);
        self.use_config(now, config, secrets, &mut changes, out);
        out.push(Action::Reloaded(changes.iter().map(ToString::to_string).collect()));
    }

    /// Adapts all components to `config`. Adds new passwords to `changes`.
    fn use_config(
        &mut self,
        now: Instant,
        config: Arc<Config>,
        secrets: &Secrets,
        changes: &mut Vec<Change>,
        out: &mut Vec<Action>,
    ) {
        let host = &mut self.host;
        self.kernel.prepare_reload(host);
        let old = host.replace_config(now, config);
        if !host.is_witness() {
            host.reload_groups(now, secrets, changes, out);
            self.safety.save(host, out);
            self.affinity.load(host);
            self.attachments.load(host, now);
            self.bgp.load(host, now, out);
        }
        self.fencing.renumber(host, &old);
        self.stale_sessions.renumber(&old, host.config());
        self.leases.reload(host, &self.gate, &self.affinity, now, &old, out);
        self.self_fence.announce_watchdog(host);
        self.operator.reload(host, now);
        self.peer_health.reload(host, now, &old);
        self.client_probe.reload(host, now);
        self.arp.configure(host.config(), host.me());
        self.arp_moves.reload(host);
        self.refused = RefusedVoters::default();
        presence::forget_foreign_routers(host);
        self.holders.renumber(host, &old);
        host.contacts.reload(now, &old, &Arc::clone(host.config()));
        self.count_flaws();
    }

    /// Returns the groups that may have changed.
    fn on_done(
        &mut self,
        now: Instant,
        task: Task,
        result: Result<(), Failure>,
        out: &mut Vec<Action>,
    ) -> GroupRange {
        let mut touched = EVERY_GROUP;
        if let Task::AddAddress { group, .. } | Task::DelAddress { group, .. } = task {
            touched = group..=group;
        }
        if self.kernel.done(&mut self.host, now, task, result, out) {
            // The other nodes must know the address from which this one advertises.
            self.peer_health.mark_changed();
        }
        touched
    }

    /// Sends the periodic report to the other nodes, if it is due.
    fn send_report(&mut self, now: Instant, out: &mut Vec<Action>) {
        let host = &mut self.host;
        let Some(mut all) = self.peer_health.report_if_due(host, &self.gate, now) else { return };
        host.groups_mut(&EVERY_GROUP).for_each(|group| group.pair.repeat_intent());
        all.extend(self.holders.moves(host, now));
        all.extend(self.hiccups.entry(host, now));
        all.extend(self.fencing.turn_entry(host));
        all.extend(self.fencing.goal_entries(host));
        all.extend(presence::source_entries(host));
        all.extend(host.interfaces.entries());
        all.extend(self.attachments.entries());
        self.notices.send(host, now, out);
        for to in host.others() {
            out.extend(
                all.iter().map(|payload| Action::Send { to, entry: Entry::general(*payload) }),
            );
        }

        let config = host.config();
        for to in VoterIx::all().take(config.voters().count()).skip(config.nodes.len()) {
            let answers = PeerHealth::report_for_witnesses(host, now).into_iter();
            out.extend(answers.map(|payload| Action::Send { to, entry: Entry::general(payload) }));
        }
    }

    fn update_affinity(&mut self, now: Instant, touched: &mut GroupRange, out: &mut Vec<Action>) {
        for (rule, partners) in self.affinity.touched_rules(&self.host, touched) {
            for place in partners {
                if let Some(group) = self.host.group_at(place).filter(|group| group.is_leased()) {
                    self.show_holder(now, place, group.id, out);
                }
            }
            self.affinity.apply(&mut self.host, now, rule, out);
        }
    }

    fn on_proxy_event(
        &mut self,
        now: Instant,
        id: GroupId,
        event: &ProxyEvent,
        out: &mut Vec<Action>,
    ) {
        let follows_hook =
            *event == ProxyEvent::Ordered(UnitJob::Restart) && self.host.has_just_called_hook(now);
        let event = if follows_hook { &ProxyEvent::Ordered(UnitJob::RestartInHook) } else { event };

        self.host.with_group(id, out, |group, out| {
            group.proxy_changed(now, event, out);
            group.settle(now, out);
        });
        self.peer_health.mark_changed();
        if self.proxy(id).is_some_and(|proxy| proxy.run == config::Run::Active) {
            // The next holder waits for this, and a daemon that is stopping ends in this step.
            self.peer_health.mark_urgent(now);
            self.send_report(now, out);
        }
    }

    /// Lets the drains do what is due, and carries out the moves and the stop that have waited for them.
    fn update_drains(&mut self, now: Instant, touched: &mut GroupRange, out: &mut Vec<Action>) {
        for _ in 0..MAX_DRAIN_ROUNDS {
            let mut step = drain::Step { now, host: &mut self.host, gate: &self.gate, out };
            if !self.drains.update(&self.lifecycle, &mut self.stale_sessions, touched, &mut step) {
                break;
            }
            *touched = EVERY_GROUP;
            self.update_affinity(now, touched, out);
            self.update_leases(now, touched, out);
        }

        if self.drains.may_stop(&self.host, now) {
            self.lifecycle.stop(&mut self.host, now, out);
        }
    }

    fn count_flaws(&mut self) {
        for group in self.host.groups_mut(&EVERY_GROUP) {
            let has_flaw = self.flaws.groups.contains(&group.config.name);
            if std::mem::replace(&mut group.fitness.has_flaw, has_flaw) != has_flaw {
                self.peer_health.mark_changed();
            }
            group.fitness.lacks_route = self.flaws.lacks_route;
        }
    }

    fn on_drain_event(&mut self, now: Instant, event: DrainEvent, out: &mut Vec<Action>) {
        let mut step = drain::Step { now, host: &mut self.host, gate: &self.gate, out };
        self.drains.on_event(event, &mut step);
    }

    fn on_agent_answer(
        &mut self,
        now: Instant,
        run: u64,
        answer: &AgentAnswer,
        out: &mut Vec<Action>,
    ) {
        if let Some(result) = self.attachments.on_answer(now, run, answer, out) {
            self.attachments.inform_groups(&mut self.host);
            self.on_check_result(now, &result, out);
            self.peer_health.mark_changed();
        }
    }

    fn on_fence_event(&mut self, now: Instant, event: &FenceEvent, out: &mut Vec<Action>) {
        if matches!(event, FenceEvent::DeviceTime(_))
            && self.host.lease().is_some_and(Lease::is_pair)
        {
            // Until the other node knows, the two count turns of different lengths.
            self.peer_health.mark_changed();
        }
        let Some((node, effects)) = self.fencing.on_event(&mut self.host, now, event, out) else {
            return;
        };
        self.apply_fence_effects(now, node, &effects, out);
        if let FenceEvent::CutOff { text, .. } = event {
            fencing::release_if_cut_off(&mut self.host, now, node, text, out);
        }
    }

    fn update_fencing(&mut self, now: Instant, out: &mut Vec<Action>) {
        let Some(nodes) = self.fencing.begin_update(&self.host, now, out) else { return };
        for node in nodes.iter() {
            let effects = self.fencing.update_target(&mut self.host, now, node, out);
            self.apply_fence_effects(now, node, &effects, out);
        }
        self.fencing.update_deadlines(&self.host, now);
        self.fencing.save_power(&self.host, out);
    }

    fn apply_fence_effects(
        &mut self,
        now: Instant,
        node: VoterIx,
        effects: &[FenceEffect],
        out: &mut Vec<Action>,
    ) {
        for effect in effects {
            self.fencing.apply(&mut self.host, now, node, effect, out);
            if matches!(effect, FenceEffect::Down { .. }) {
                // A group that waited for this asks for its lease in this step.
                self.update_leases(now, &EVERY_GROUP, out);
            }
            fencing::report(&self.host, now, node, effect, self.fencing.confirmation(node), out);
        }
    }

    /// Gives back the leases first, because the reset may come at once.
    fn reset_host(&mut self, now: Instant, why: ResetReason, out: &mut Vec<Action>) {
        let reset = Action::ResetHost { why: why.to_string() };
        self.self_fence.decide_reset(&mut self.host, now, why, out);
        self.update_leases(now, &EVERY_GROUP, out);
        out.push(reset);
    }

    /// Gives up the groups whose lease has ended. This comes before anything else at a new moment.
    /// Returns whether there were any.
    fn expire_leases(&mut self, now: Instant, out: &mut Vec<Action>) -> bool {
        let over =
            self.host.with_lease(out, |lease, out| lease.expire(now, out)).unwrap_or_default();
        for place in over.iter().filter_map(|key| key.place()) {
            // The rest of this step must not see the group as Active.
            if let Some(id) = self.host.order().get(place.index()) {
                self.update_lease(now, place, *id, out);
            }
        }
        !over.is_empty()
    }

    fn on_message(
        &mut self,
        now: Instant,
        from: VoterIx,
        message: &Message,
        out: &mut Vec<Action>,
    ) -> GroupRange {
        if let Some(silence) = self.host.lease().and_then(|lease| lease.lost_contact(now, from)) {
            let since = now.before(silence.min(LONGEST_ISOLATION));
            self.host.each_group(out, |group, out| group.excuse_checks(now, since..now, out));
        }
        self.fencing.receive(&self.host, now, from, message, out);
        let changed =
            self.host.with_lease(out, |lease, out| lease.receive(now, from, message, out));
        moves::receive(&mut self.host, now, message, out);
        self.loan.receive(from, message);
        self.operator.receive(&mut self.host, now, from, message, out);
        self.peer_health.receive(&mut self.host, now, from, message, out);
        self.client_probe.receive(&self.host, now, from, message);
        presence::record_message(&mut self.host, from);
        self.notices.receive(&self.host, now, from, message);
        self.hiccups.receive(&self.host, now, message);
        self.host.contacts.record(now, from, message);
        let paired = Pairs::receive(&mut self.host, now, from, message, out);
        interfaces::receive(&mut self.host, now, from, message);
        let mut step = drain::Step { now, host: &mut self.host, gate: &self.gate, out };
        self.drains.receive(from, message, &mut step);
        self.holders.receive(&self.host, &self.fencing, now, from, message, out);
        let file = self.safety.receive(&self.host, from, &message.head, out);
        if let Some((config, secrets)) = file.filter(|_| !self.is_ending()) {
            self.use_config(now, config, &secrets, &mut Vec::new(), out);
            return EVERY_GROUP;
        }
        let is_of_pair =
            |entry: &Entry| matches!(entry.payload, Payload::Pair(_) | Payload::Intent(_));
        if !paired.is_empty() {
            let is_all = self.host.lease().is_none() && message.entries.iter().all(is_of_pair);
            return if is_all { paired } else { EVERY_GROUP };
        }
        if self.hasten_heartbeat(now, message) {
            return self.tick(now, out);
        }
        for entry in &message.entries {
            if let Some(place) = self.host.lease().and_then(|lease| lease.place(entry.list)) {
                self.leases.update_deadline(&self.host, now, place);
            }
        }
        if message.entries.iter().any(|entry| matches!(entry.payload, Payload::Moved(_))) {
            // The client probe follows the new holder.
            return EVERY_GROUP;
        }
        let is_changed = |place| changed.as_ref().is_none_or(|changed| changed.has(place));
        let groups =
            FilePlace::all().zip(self.host.order()).filter(|(place, _)| is_changed(*place));
        // A host that keeps the connections of a lost lease waits for each word of a successor.
        let suspended = self.host.groups().iter().filter(|(_, group)| group.is_suspended());
        range_of(groups.map(|(_, id)| id).chain(suspended.map(|(id, _)| id)))
    }

    /// Whether a message that has changed no group needs no decision either: it only keeps the lease
    /// alive, and nothing here waits for a sign of life.
    fn is_routine(&self, message: &Message) -> bool {
        let is_of_renewal = |entry: &Entry| {
            use Payload::{Grant, Report, Request};
            matches!(entry.payload, Request { .. } | Grant { .. } | Report(_))
        };
        let config = self.host.config();
        let may_fence = config.can_fence() || config.watchdog.is_some();
        let has_news = self.client_probe.has_news() || self.peer_health.has_news();
        let is_busy = self.is_ending() || !self.drains.is_idle();

        self.host.lease().is_some()
            && message.entries.iter().all(is_of_renewal)
            && !(may_fence || has_news || is_busy)
    }

    /// Returns whether a tick must follow `message`, so that this node reports with its votes.
    fn hasten_heartbeat(&mut self, now: Instant, message: &Message) -> bool {
        let may = self.host.lease().is_some_and(|lease| lease.may_hasten_heartbeat(now, message));
        // A timer that has run out in a pause must wait until all packets of that time are read.
        let is_due = may && self.deadline().is_none_or(|at| now < at);
        if let Some(lease) = self.host.lease_mut().filter(|_| is_due) {
            lease.hasten_heartbeat(now);
        }
        is_due
    }

    fn on_peer_session(&mut self, now: Instant, from: VoterIx, out: &mut Vec<Action>) {
        self.host.contacts.record_session(now, from);
        self.host.with_lease(out, |lease, out| lease.session_started(now, from, out));
        if self.host.lease().is_none() {
            // That host may be about to begin a lease, and must know that this one has none.
            out.push(Action::Heartbeat { to: from });
        }
        self.client_probe.session_started(&self.host, now, from, out);
        self.peer_health.session_started(&self.host, now, from);
        for group in self.host.groups_mut(&EVERY_GROUP) {
            group.pair.set_intent_of(now, from, None);
            group.pair.repeat_intent();
            group.pair.ask_for_states();
        }
        self.host.interfaces.repeat_report();
        self.peer_health.mark_changed();
        self.operator.send_all(&self.host, now, from, out);
        let goals = self.fencing.goal_entries(&self.host).map(Entry::general);
        out.extend(goals.map(|entry| Action::Send { to: from, entry }));
        self.holders.tell_unserved(&self.host, now, from, out);
    }

    /// The kernel's gate was missing at the start and is there now. [`Event::Gate`] follows once it
    /// is on every interface.
    fn on_gate_opened(&mut self, now: Instant, gate: GateId, out: &mut Vec<Action>) {
        self.gate.opened(&mut self.host, now, gate, out);
        // It is stored again, for the next run that finds this gate.
        self.memory = BootMemory::default();
        self.kernel.guard_anew(&self.host, out);
        // Clients of a plain VRRP router must not wait for its next advert.
        self.host.each_group(out, |group, out| {
            if group.is_active() {
                group.extend_gate(now, out);
            }
        });
    }

    fn update_leases(&mut self, now: Instant, touched: &GroupRange, out: &mut Vec<Action>) {
        if self.host.lease().is_none() {
            return;
        }
        for place in 0..self.host.order().len() {
            let (id, place) = (self.host.order()[place], FilePlace::from_index(place));
            if !touched.contains(&id) {
                continue;
            }
            let Some(group) = self.host.groups().get(&id) else { continue };
            let has_begun = group.changes.awaits_lease()
                && safety_change::try_to_begin_lease(&mut self.host, &self.gate, now, place, out);
            if has_begun {
                self.safety.save(&self.host, out);
            }
            if self.host.group_at(place).is_some_and(Group::is_leased) {
                self.update_lease(now, place, id, out);
            } else {
                self.leases.update_deadline(&self.host, now, place);
            }
        }
    }

    fn update_lease(&mut self, now: Instant, place: FilePlace, id: GroupId, out: &mut Vec<Action>) {
        let gate = self.gate.problem().is_none();
        group_leases::confirm_holder(&mut self.host, now, place);
        for _ in 0..MAX_VERDICTS {
            self.show_holder(now, place, id, out);
            self.affinity.rejoin_partners(&mut self.host, now, place);
            let Some(group) = self.host.groups().get(&id) else { return };
            let mut candidate = group.candidate(gate);
            if !candidate.keeps && self.host.may_have_plain_holder(now, group) {
                // A lease would not keep that node from serving.
                (candidate.able, candidate.plain) = (false, Some(PlainRole::Backup));
            }
            let restraints =
                Restraints { braked: group.braked_nodes(), awaits_drain: group.awaits_drain() };
            self.host.with_lease(out, |lease, _| lease.set_restraints(place, restraints));
            let verdict = self
                .host
                .with_lease(out, |lease, out| lease.decide(now, place, candidate, out))
                .flatten();
            let Some(verdict) = verdict else { break };
            let won = self.host.lease_mut().filter(|_| verdict == Verdict::Won);
            let before = won.and_then(|lease| lease.take_replaced_holder(place));
            let before = before.map(|(holder, gate_closed)| {
                self.holders.record_closed_gate(id, gate_closed);
                holder
            });
            let why = group_leases::verdict_reason(
                &self.host,
                self.holders.last_holder(&self.host, id),
                &self.affinity,
                now,
                place,
                before,
                &verdict,
            );
            if verdict == Verdict::Won && !self.drains.is_under_way(id) {
                self.stale_sessions.check_old_holder(&self.host, now, id, before);
            }
            let lapsed = self.host.lease().and_then(|lease| lease.lapsed_holder(place));
            self.host.with_group(id, out, |group, out| match &verdict {
                Verdict::Won => group.become_active(now, why, out),
                Verdict::Yield { .. } => group.lose_lease(now, why, out),
                Verdict::Lost(_) => {
                    group.lose_lease(now, why, out);
                    if let Some((_, renewed_at)) = lapsed {
                        group.connections.record_lapse(renewed_at);
                    }
                }
            });
            if let Verdict::Yield { to, .. } = verdict {
                self.move_partners(now, place, to, out);
            }
        }
        let closed = self.host.lease().is_none_or(|l| l.held_until(now, place).is_none());
        if closed {
            let elsewhere = self.host.lease().and_then(|lease| lease.held_elsewhere_at(now, place));
            self.host.with_group(id, out, |group, out| {
                group.end_resume(now);
                group.send_priority0_advert(out);
                group.observe_successor(now, elsewhere, out);
            });
        }
        self.leases.update_deadline(&self.host, now, place);
    }

    /// Tells a group the holder's rank, so that it can confirm its better health before it asks for
    /// the group.
    fn show_holder(&mut self, now: Instant, place: FilePlace, id: GroupId, out: &mut Vec<Action>) {
        let holder = self.host.lease().and_then(|lease| lease.holder(now, place));
        if let Some((holder, _)) = holder {
            self.stale_sessions.remember_holder(&self.host, id, holder);
            self.holders.record_holder(&self.host, now, id, holder);
        }
        let is_proxy_down = holder.filter(|(_, rank)| rank.is_unfit()).is_some_and(|(node, _)| {
            let is_down = |g: &Group| self.peer_health.is_proxy_down(now, node, &g.config.name);
            self.host.groups().get(&id).is_some_and(is_down)
        });
        let holder = holder.map(|(_, rank)| rank);
        self.host.with_group(id, out, |group, out| {
            if is_proxy_down {
                group.end_recovery_delay();
            }
            group.recheck_if_better(now, holder, out);
        });
    }

    /// Moves the partners of a group to the node that the group moves to.
    fn move_partners(
        &mut self,
        now: Instant,
        place: FilePlace,
        to: VoterIx,
        out: &mut Vec<Action>,
    ) {
        for other in self.affinity.partners(place).collect::<Vec<_>>() {
            if self.host.lease_mut().is_some_and(|lease| lease.follow_to(now, other, to)) {
                self.update_lease(now, other, self.host.order()[other.index()], out);
            }
        }
    }

    /// Passes the result of a check to its groups, and logs a change once.
    fn on_check_result(&mut self, now: Instant, result: &CheckResult, out: &mut Vec<Action>) {
        if result.passed == Some(true) {
            self.host.new_checks.record_pass(&result.name);
        }

        let rollout_ends_at = self.host.new_checks.rollout_ends_at(&result.name);
        let (mut change, mut warning) = (None, None);
        let mut is_quiet = false;
        self.host.each_group(out, |group, out| {
            // A backup that waited, too, would seem better than the holder for just as long.
            let waits_until = if group.is_active() { rollout_ends_at } else { None };
            group.health.await_rollout(&result.name, waits_until);

            let old = group.health.get(&result.name);
            let old_sign = old.and_then(|check| check.sign);
            let old_servers = old.map(|check| check.servers.clone()).unwrap_or_default();
            if old.is_some_and(|check| check.replication != result.replication) {
                self.peer_health.mark_new_replication(now, result);
            }
            change = group.checked(now, result, out).or(change.take());

            if let Some(check) = group.health.get(&result.name).filter(|k| k.sign != old_sign) {
                self.peer_health.mark_changed();
                warning = group::why::sign_words(group, check);
            }
            if let Some(servers) = group.health.get(&result.name).map(|check| &check.servers)
                && (servers.has_any != old_servers.has_any
                    || servers.backends != old_servers.backends)
            {
                self.peer_health.mark_new_verdict();
                let shortage =
                    servers.shortage().filter(|new| Some(*new) != old_servers.shortage());
                warning =
                    shortage.map(|why| group::why::shortage_words(why, None)).or(warning.take());
            }
            is_quiet |=
                group.health.get(&result.name).is_some_and(|k| k.is_outdated || k.awaits_boot());
        });
        out.extend(warning.map(|words| Action::note(now, words)));
        let Some((CheckState { effect, verdict, .. }, first)) = change else { return };

        self.peer_health.mark_new_verdict();
        if matches!(effect, config::Effect::Require | config::Effect::Role) {
            self.lifecycle.record_decision(now);
        }
        let passes_at_once = first && verdict == Some(true);
        if !passes_at_once && !is_quiet {
            let (check, found) = (&*result.name, &*result.found);
            out.push(Action::note(now, message::Check::Changed { check, found, verdict, effect }));
        }
    }

    #[allow(clippy::wildcard_enum_match_arm, reason = "all other events are about groups")]
    fn step_witness(&mut self, now: Instant, event: Event<'_>, out: &mut Vec<Action>) {
        let Some(lease) = self.host.lease_mut() else { return };
        match event {
            Event::Tick => lease.tick(now, out),
            Event::Restart => lease.renew_for_restart(now, out),
            Event::Peer(from, message) => {
                lease.receive(now, from, &message, out);
                self.loan.receive(from, &message);
                self.notices.receive(&self.host, now, from, &message);
                self.client_probe.receive(&self.host, now, from, &message);
                self.peer_health.receive(&mut self.host, now, from, &message, out);
                if self.hasten_heartbeat(now, &message) {
                    self.host.with_lease(out, |lease, out| lease.tick(now, out));
                }
            }
            Event::Record(from, message) => lease.receive_record(now, from, *message, out),
            Event::RecordSaved(number, is_saved) => {
                lease.record_saved(now, (number, is_saved), out);
            }
            Event::PeerUp(from) => {
                lease.session_started(now, from, out);
                self.peer_health.session_started(&self.host, now, from);
            }
            Event::DuplicatePeer(from) => {
                group_leases::on_duplicate_peer(&mut self.host, now, from, out);
            }
            Event::PeerRefused(from, why) => self.refused.add(now, from, why),
            Event::Reload(config, secrets) => self.reload(now, config, &secrets, out),
            Event::Stop => self.lifecycle.stop(&mut self.host, now, out),
            Event::LoanSaved(kept) => self.loan.on_saved(&mut self.host, now, kept),
            Event::Publish(notices) => self.notices.publish(&self.host, now, notices, out),
            _ => {}
        }
        self.finish_stop(now, out);
    }
}
