//! The fake host around a daemon: its kernel with the gates, its proxy and its disk.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use vipd_core::Node;
use vipd_data::event::decisions::Decision;
use vipd_data::event::drain::{ConnectionCount, DrainEvent, DrainGate, LocalUse};
use vipd_data::event::leased::Leased;
use vipd_data::event::{
    Action, BootMemory, Event, KernelAddress, Link, NodePower, ProxyEvent, ProxyOrder, Resume,
    Secrets, Task,
};
use vipd_data::status::Note;
use vipd_data::votes::list::AddressList;
use vipd_data::votes::stored::StoredRecord;
use vipd_data::votes::stored::{OpenGate, StoredVote, without_holders};
use vipd_formats::config::Config;
use vipd_formats::types::{
    Family, GateId, GroupId, IfIndex, Incarnation, Instant, ListId, Mac, Priority, VoterIx, Voters,
};
use vipd_formats::wire::peer::Message;

pub const ETH0: IfIndex = IfIndex(2);
pub const ETH1: IfIndex = IfIndex(3);

/// The state that a daemon leaves behind.
#[derive(Clone, Debug, Default)]
pub struct Stored {
    /// The saved votes, which are lost with the host. `None` until the first one is saved.
    pub votes: Option<BTreeMap<ListId, (AddressList, StoredVote)>>,
    /// The voters of the file by which the votes number their holders.
    pub numbers: Vec<String>,
    /// This and the next one outlive the host.
    pub record: StoredRecord,
    /// The number of the last stored record.
    pub record_number: u64,
    /// The host that borrowed this one's vote when it was stopped.
    pub lent: Option<String>,
    /// The voters whose votes this host has borrowed. Lost with the host.
    pub borrowed: Vec<String>,
    /// What it has learned about the other hosts. Lost with the host, and by a stop of vipd.
    pub memory: BootMemory,
    /// What is to become of the power of the other hosts.
    pub power: Vec<NodePower>,
    /// The groups with a lease.
    pub leased: Leased,
    /// The groups with plain VRRP. Lost with the host.
    pub plain: Vec<String>,
    pub decisions: Vec<Decision>,
}

impl Stored {
    /// The votes as a daemon with this file reads them.
    pub fn votes_for(&self, config: &Config) -> Option<Vec<(AddressList, StoredVote)>> {
        let votes = self.votes.as_ref()?.values().cloned().collect();
        if self.numbers == voter_names(config) { Some(votes) } else { without_holders(votes) }
    }
}

/// An open gate.
#[derive(Clone, Copy, Debug)]
pub struct Gate {
    /// The deadline for the daemon, by the clock that it reads.
    pub until: Instant,
    /// The deadline of the kernel's gate, by the boot clock.
    pub shuts: Instant,
}

/// What a graceful move means for a host. All its groups share this.
#[derive(Clone, Copy, Debug, Default)]
pub struct Draining {
    /// Until when the gate lets connections finish, and until when it passes packets on.
    pub finishes_until: Instant,
    pub forwards_until: Instant,
    /// The open client connections; `None` if the kernel cannot count them.
    pub connections: Option<u32>,
    /// Whether an address or its connections were removed.
    pub has_cut: bool,
    /// Whether the last drain ended with resets of another host's clients.
    pub resets: bool,
    pub local_use: LocalUse,
    pub has_large_receive: bool,
}

/// What the proxy does when it is started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proxy {
    Runs,
    Crashes,
    /// Its file has a mistake.
    DoesNotStart,
}

/// A sent advert.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sent {
    pub port: IfIndex,
    pub dst: IpAddr,
    pub bytes: Vec<u8>,
}

#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub struct Host {
    /// `None` while vipd does not run.
    pub daemon: Option<Box<Node>>,
    /// The number of the daemon's run. Answers to an earlier run are dropped.
    pub incarnation: u32,
    pub carrier: bool,
    pub mac: Mac,
    /// The host's own addresses.
    pub own: Vec<(IfIndex, IpAddr)>,
    /// The virtual addresses in the kernel.
    pub addresses: BTreeSet<IpAddr>,
    /// Whether a starting daemon finds the kernel's gate.
    pub has_gate: bool,
    pub gate: GateId,
    /// The gates that were opened, by group.
    pub gates: BTreeMap<String, Gate>,
    /// The group whose gate each address passes.
    pub guard: BTreeMap<IpAddr, String>,
    pub drain: Draining,
    pub stored: Stored,
    /// The content of all password files.
    pub password: Option<[u8; 8]>,
    pub check_fails: bool,
    pub proxy: Proxy,
    pub proxy_orders: Vec<ProxyOrder>,
    pub notes: Vec<Note>,
    /// Whether each step must leave nothing for a visit to every group. That is slow.
    pub checks_steps: bool,
}

impl Host {
    /// A new host with one address on `eth0`. Its number makes its hardware unique.
    pub fn new(number: usize, address: IpAddr) -> Self {
        let record = StoredRecord { disk: 1 + number as u64, ..StoredRecord::default() };
        Self {
            daemon: None,
            incarnation: 0,
            carrier: true,
            mac: Mac([2, 0, 0, 0, 0, u8::try_from(number).unwrap()]),
            own: vec![(ETH0, address)],
            addresses: BTreeSet::new(),
            has_gate: true,
            gate: GateId(1 + number as u128),
            gates: BTreeMap::new(),
            guard: BTreeMap::new(),
            drain: Draining::default(),
            stored: Stored { record, ..Stored::default() },
            password: None,
            check_fails: false,
            checks_steps: false,
            proxy: Proxy::Runs,
            proxy_orders: Vec::new(),
            notes: Vec::new(),
        }
    }

    // ---- the daemon ----

    /// The running daemon, unless it is a witness.
    pub fn node(&self) -> Option<&Node> {
        self.daemon.as_deref().filter(|node| !node.is_witness())
    }

    /// The daemon, which must be running.
    pub fn running(&self) -> &Node {
        self.daemon.as_ref().expect("the daemon runs")
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.daemon.as_ref()?.deadline()
    }

    /// What a daemon finds at its start, while the kernel's clock shows `boot`.
    pub fn resume(&self, now: Instant, boot: Instant, config: &Config, run: Incarnation) -> Resume {
        let named = |ip| config.groups.iter().any(|g| g.addresses.iter().any(|a| a.ip == ip));
        let open = self.gates.iter().filter(|(_, gate)| boot < gate.shuts).map(|(group, gate)| {
            let guarded = self.guard.iter().filter(|(_, by)| *by == group);
            let addresses = guarded.map(|(ip, _)| *ip).collect();
            (group.clone(), OpenGate { addresses, until: now + gate.shuts.since(boot) })
        });
        Resume {
            orphans: self.addresses.iter().copied().filter(|ip| !named(*ip)).collect(),
            gate: self.has_gate.then_some(self.gate),
            open: open.collect(),
            votes: self.stored.votes_for(config),
            record: self.stored.record.clone(),
            lent: self.stored.lent.clone(),
            borrowed: self.stored.borrowed.clone(),
            memory: self.stored.memory,
            power: self.stored.power.clone(),
            leased: self.stored.leased.clone(),
            plain: self.stored.plain.clone(),
            run,
            ..Resume::default()
        }
    }

    /// Starts the daemon as voter `me` of the file, and returns its first actions.
    pub fn start(
        &mut self,
        now: Instant,
        config: Arc<Config>,
        me: usize,
        resume: &Resume,
    ) -> Vec<Action> {
        // Gates of addresses that their group no longer has are closed first.
        for (ip, name) in &mut self.guard {
            let mut groups = config.groups.iter().filter(|g| g.name == *name);
            if !groups.any(|g| g.addresses.iter().any(|a| a.ip == *ip)) {
                name.clear();
            }
        }
        self.stored.record_number = 0;
        let (secrets, mut out) = (Secrets(vec![self.password; config.groups.len()]), Vec::new());
        self.daemon = Some(Box::new(Node::new(now, config, me, &secrets, resume, &mut out)));
        out
    }

    /// The actions of the daemon after an event. They are not carried out yet.
    pub fn step(&mut self, now: Instant, event: Event<'_>) -> Vec<Action> {
        let mut out = Vec::new();
        let Some(daemon) = &mut self.daemon else { return out };

        // What is overdue waits for a tick, and what follows from the mere time is not this event's work.
        let is_idle = |daemon: &Node| daemon.deadline().is_none_or(|at| now < at);
        let is_checked = self.checks_steps && is_idle(daemon);
        let described = is_checked.then(|| format!("{event:?}"));
        if is_checked {
            daemon.visit_every_group(now, &mut out);
        }

        daemon.step(now, event, &mut out);

        if let Some(event) = described.filter(|_| is_idle(daemon)) {
            let mut undone = Vec::new();
            daemon.visit_every_group(now, &mut undone);
            assert!(undone.is_empty(), "the step for {event} has left undone: {undone:?}");
        }
        out
    }

    /// Ends the daemon. The kernel keeps its state.
    pub fn kill(&mut self) {
        self.incarnation += 1;
        self.daemon = None;
    }

    /// Loses everything that is not on the disk.
    pub fn lose_memory(&mut self) {
        self.addresses.clear();
        self.gates.clear();
        self.guard.clear();
        self.drain = Draining::default();
        self.gate.0 += 1000;
        self.stored.votes = None;
        self.stored.borrowed.clear();
        self.stored.memory = BootMemory::default();
        self.stored.plain.clear();
    }

    // ---- gates, disk and proxy ----

    /// Carries out an action for the gates, the disk or the log, and returns its answer.
    pub fn apply(&mut self, action: Action) -> Option<Event<'static>> {
        let daemon = self.daemon.as_ref()?;
        let name = |group| daemon.group_name(group).unwrap_or_default().to_owned();
        match action {
            Action::GuardAddresses(all) => {
                self.guard = all.into_iter().map(|(ip, group)| (ip, name(group))).collect();
            }
            Action::Gate { group, until: Some(until) } => {
                self.gates.insert(name(group), Gate { until, shuts: until });
            }
            Action::Gate { group, until: None } => drop(self.gates.remove(&name(group))),
            Action::Drain(_, DrainGate::Open { until, addresses, .. }) => {
                if addresses[0].forward.is_some() {
                    self.drain.forwards_until = until;
                } else {
                    self.drain.finishes_until = until;
                }
            }
            Action::Drain(_, DrainGate::Close { resets, .. }) => {
                (self.drain.finishes_until, self.drain.forwards_until) = Default::default();
                self.drain.resets = resets;
            }
            Action::CountConnections(request) => {
                let count = self
                    .drain
                    .connections
                    .map(|open| ConnectionCount { open, ..ConnectionCount::default() });
                return Some(Event::Drain(DrainEvent::Counted(request, count)));
            }
            Action::FindLocalClients(group, _) => {
                return Some(Event::Drain(DrainEvent::LocalUse(group, self.drain.local_use)));
            }
            Action::FindLargeReceive(interface) => {
                let answer = DrainEvent::LargeReceive(interface, self.drain.has_large_receive);
                return Some(Event::Drain(answer));
            }
            Action::SaveVote { list, vote } => {
                if !daemon.config().voters().map(|voter| voter.name).eq(&self.stored.numbers) {
                    self.stored.numbers = voter_names(daemon.config());
                }
                self.stored.votes.get_or_insert_default().insert(list.id(), (list, vote));
            }
            Action::SaveBorrowedVotes(voters) => {
                let names = voter_names(daemon.config());
                self.stored.borrowed = voters.iter().map(|v| names[v.index()].clone()).collect();
            }
            Action::SaveBootMemory(memory) => self.stored.memory = memory,
            Action::SaveDecisions(decisions) => self.stored.decisions = decisions.all,
            Action::SavePower(all) => self.stored.power = all,
            Action::SaveSafety { leased, plain } => {
                (self.stored.leased, self.stored.plain) = (leased, plain);
            }
            Action::SaveLoan(to) => {
                self.stored.lent = to;
                return self.stored.lent.is_some().then_some(Event::LoanSaved(true));
            }
            Action::SaveRecord { number, state } => {
                self.store_record(number, &state);
                return Some(Event::RecordSaved(number, true));
            }
            Action::Note(note) => self.notes.push(note),
            _ => {}
        }
        None
    }

    /// The disk stores who votes, unless it has a newer state.
    pub fn store_record(&mut self, number: u64, state: &StoredRecord) {
        if number >= self.stored.record_number {
            self.stored.record_number = number;
            self.stored.record = state.clone();
        }
    }

    /// The states that the proxy reports after an order.
    pub fn order_proxy(&mut self, order: ProxyOrder) -> Vec<ProxyEvent> {
        self.proxy_orders.push(order);
        let running = ProxyEvent::Running { pid: 1 };
        match (order, self.proxy) {
            (ProxyOrder::Start, Proxy::Runs) => vec![running],
            (ProxyOrder::Start, Proxy::Crashes) => vec![running, proxy_crash()],
            (ProxyOrder::Start, _) => vec![ProxyEvent::Failed { why: "exit status 1".into() }],
            (ProxyOrder::Unwatch, _) => Vec::new(),
            _ => vec![ProxyEvent::Stopped { how: "inactive".into() }],
        }
    }

    // ---- kernel and network ----

    pub fn link(&self, index: IfIndex) -> Event<'static> {
        let name = format!("eth{}", index.0 - ETH0.0).into();
        Event::Link(Link {
            index,
            name,
            altnames: Vec::new(),
            mac: self.mac,
            up: self.carrier,
            has_arp: true,
            mtu: 1500,
        })
    }

    /// All links and addresses, as the kernel reports them to a new daemon.
    pub fn resync(&self) -> Vec<Event<'static>> {
        let links: BTreeSet<_> = self.own.iter().map(|(index, _)| *index).collect();
        let own = self.own.iter().map(|&(index, ip)| KernelAddress {
            index,
            ip,
            prefix: 24,
            ours: false,
        });
        let addresses = own.chain(self.addresses.iter().copied().map(virtual_address));
        let mut events = vec![Event::ResyncBegin];
        events.extend(links.into_iter().map(|index| self.link(index)));
        events.extend(addresses.map(Event::Address).chain([Event::ResyncEnd]));
        events
    }

    /// The kernel carries out a request. Returns its report of the changed address.
    pub fn run_task(&mut self, task: &Task) -> Option<Event<'static>> {
        self.drain.has_cut |= matches!(task, Task::DelAddress { .. } | Task::Disconnect { .. });
        match task {
            Task::AddAddress { spec, .. } => drop(self.addresses.insert(spec.ip)),
            Task::DelAddress { spec, .. } => drop(self.addresses.take(&spec.ip)?),
            _ => {}
        }
        address_report(task)
    }

    /// Another program deletes a virtual address.
    pub fn delete_address(&mut self, ip: IpAddr) -> Option<Event<'static>> {
        self.addresses.take(&ip).map(virtual_address).map(Event::AddressGone)
    }

    /// The packets of an [`Action::Advertise`].
    pub fn adverts(&self, group: GroupId, family: Family, priority: Priority) -> Vec<Sent> {
        let mut packets = Vec::new();
        if let Some(node) = self.node() {
            node.emit(group, family, priority, &mut Vec::new(), |port, dst, bytes| {
                packets.push(Sent { port, dst, bytes: bytes.to_vec() });
            });
        }
        packets
    }

    /// The messages of a step. All entries for a voter share one.
    pub fn messages(&self, now: Instant, actions: &[Action]) -> Vec<(VoterIx, Message)> {
        let sent = actions.iter().filter_map(|action| match action {
            Action::Send { to, entry } => Some((*to, Some(entry))),
            Action::Heartbeat { to } => Some((*to, None)),
            _ => None,
        });
        let receivers: Voters = sent.clone().map(|(to, _)| to).collect();
        let daemon = self.daemon.as_ref().filter(|_| receivers != Voters::NONE);
        let Some(head) = daemon.and_then(|daemon| daemon.head(now)) else { return Vec::new() };
        let message = |voter| {
            let entries = sent.clone().filter_map(|(to, entry)| entry.filter(|_| to == voter));
            (voter, Message { head, entries: entries.copied().collect() })
        };
        receivers.iter().map(message).collect()
    }
}

/// Whether the daemon gets an [`Event::Done`] for a request.
pub fn is_answered(task: &Task) -> bool {
    !matches!(task, Task::ClosePort(_) | Task::Disconnect { .. })
}

/// What the kernel reports when a request has changed an address.
pub fn address_report(task: &Task) -> Option<Event<'static>> {
    let (Task::AddAddress { spec, .. } | Task::DelAddress { spec, .. }) = task else { return None };
    let address =
        KernelAddress { index: spec.index, ip: spec.ip, prefix: spec.length(), ours: true };
    let is_new = matches!(task, Task::AddAddress { .. });
    Some(if is_new { Event::Address(address) } else { Event::AddressGone(address) })
}

pub fn proxy_crash() -> ProxyEvent {
    ProxyEvent::Stopped { how: "killed by signal 9".into() }
}

pub fn voter_names(config: &Config) -> Vec<String> {
    config.voters().map(|voter| voter.name.to_owned()).collect()
}

fn virtual_address(ip: IpAddr) -> KernelAddress {
    KernelAddress { index: ETH0, ip, prefix: if ip.is_ipv4() { 32 } else { 128 }, ours: true }
}
