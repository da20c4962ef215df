//! Complete leases: the shipped `Lease` of a few hosts through restarts and reloads. The property
//! is about one address, `x`, which may move from one group to another.
//!
//! The model replaces everything around the lease: files, saved votes, the kernel's gate of each
//! group, and the gate that `x` belongs to. Message heads arrive at once. Votes go through a
//! network that loses, delays and reorders messages. Reports are always lost, because safety must
//! not depend on them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use stateright::{Model, Property};
use vipd_core::parts::health::takeover::TakeoverPolicy;
use vipd_core::parts::lease::{Candidate, Lease, LeaseKey, Setup, Transition, Verdict};
use vipd_data::event::Action;
use vipd_data::status::rank::Rank;
use vipd_data::votes::list::AddressList;
use vipd_data::votes::stored::StoredRecord;
use vipd_data::votes::stored::{OpenGate, StoredVote, without_holders};
use vipd_formats::config;
use vipd_formats::types::{
    Digest, FilePlace, GateId, GroupId, Incarnation, Instant, ListId, NameId, Priority, VoterIx,
    Voters,
};
use vipd_formats::wire::peer::record::{Record, RecordMessage, Step as RecordStep, VoterId};
use vipd_formats::wire::peer::{Entry, Message, Payload};

use super::mutants::Mutant;

/// Longer than the pauses built into a group lease, which are 10 ms or less.
const TICK: Duration = Duration::from_millis(20);
const FIRST: u64 = 10;

pub(crate) const ONE_GATE: &str = "only one gate is open for an address";

/// The name of a group.
type Name = char;

/// The parts of a configuration file that matter here.
#[derive(Clone, Debug)]
pub(crate) struct File {
    /// The hosts that vote, in the order of the file.
    pub(crate) voters: Vec<u8>,
    pub(crate) term: u64,
    pub(crate) vote: u64,
    pub(crate) groups: Vec<Name>,
    /// The group that has `x`, besides an address of its own.
    pub(crate) x: Name,
}

#[derive(Clone, Debug)]
pub(crate) struct Scene {
    pub(crate) name: &'static str,
    pub(crate) files: Vec<File>,
    pub(crate) hosts: usize,
    /// Candidates besides the first host, which holds the lease.
    pub(crate) candidates: Vec<u8>,
    /// For each host, how often it restarts with its votes. It then uses the last file.
    pub(crate) restarts: Vec<u8>,
    /// For each host, how often it restarts without its votes.
    pub(crate) losses: Vec<u8>,
    /// Hosts that reload.
    pub(crate) reloads: Vec<u8>,
    /// Hosts that restart with the first file.
    pub(crate) reverts: Vec<u8>,
    /// Steps that are already done when the search begins.
    pub(crate) prelude: Vec<Step>,
    /// Whether refusals arrive, and each host runs its own timers.
    pub(crate) denials: bool,
    /// The number of ticks after the first host got the lease.
    pub(crate) ticks: u64,
    /// Whether the first votes outlast these ticks, so that no other host may serve.
    pub(crate) holder_stays: bool,
    pub(crate) mutant: Option<Mutant>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Host {
    lease: Lease,
    file: usize,
    /// Groups that this host serves, including those resumed after a restart.
    active: BTreeSet<Name>,
    is_candidate: bool,
    timers_due: bool,
    restarts: u8,
    losses: u8,
    reloads: u8,
    reverts: u8,
    /// The saved votes, which outlive the daemon.
    votes: BTreeMap<ListId, (AddressList, StoredVote)>,
    /// Who votes, as stored on the disk.
    record: StoredRecord,
    /// The deadlines of the gates in the kernel.
    gates: BTreeMap<Name, Instant>,
    /// The group whose gate lets `x` pass.
    guard: Option<Name>,
    /// The group that had `x` before, and the deadline until which its gate may still let `x` pass.
    /// The kernel learns of the change a moment later.
    former: Option<(Name, Instant)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Packet {
    from: u8,
    to: u8,
    content: Content,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
enum Content {
    Votes(Message),
    Record(Box<RecordMessage>),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct World {
    tick: u64,
    hosts: Vec<Host>,
    net: BTreeSet<Packet>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Tick,
    RunTimers(u8),
    /// A host receives the message heads of all others.
    ReceiveHeads(u8),
    Deliver(Packet),
    Reload(u8),
    Restart(u8),
    Forget(u8),
    Revert(u8),
    /// Delivers all messages under way, to prepare a scene.
    DeliverAll,
    /// Makes a host a candidate, to prepare a scene.
    BecomeCandidate(u8),
}

fn name(host: u8) -> NameId {
    NameId(host.into())
}

fn voter(host: u8) -> VoterId {
    VoterId { name: name(host), disk: u64::from(host) + 1 }
}

fn group_id(name: Name) -> GroupId {
    GroupId(name.try_into().unwrap())
}

const X: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1));

fn at(tick: u64) -> Instant {
    Instant::BOOT + TICK * u32::try_from(tick).unwrap()
}

fn ticks(n: u64) -> Duration {
    TICK * u32::try_from(n).unwrap()
}

impl File {
    fn terms(&self) -> config::Lease {
        let (term, vote) = (ticks(self.term), ticks(self.vote));
        config::Lease { term, renew: TICK, vote, restart: term, quiet: vote }
    }

    /// The group that candidates want: the one with `x`, if it exists.
    fn wanted(&self) -> Name {
        if self.groups.contains(&self.x) { self.x } else { self.groups[0] }
    }

    /// The addresses of each group: one of its own, and perhaps `x`.
    fn lists(&self) -> BTreeMap<LeaseKey, AddressList> {
        let own = |name: Name| IpAddr::from([10, 0, 1, u8::try_from(name).unwrap()]);
        let x = |name: Name| Some(X).filter(|_| name == self.x);
        let lists =
            self.groups.iter().map(|g| AddressList::new(false, x(*g).into_iter().chain([own(*g)])));
        FilePlace::all().map(LeaseKey::Group).zip(lists).collect()
    }

    fn place(&self, name: Name) -> Option<FilePlace> {
        self.groups.iter().position(|g| *g == name).map(FilePlace::from_index)
    }

    fn index(&self, host: u8) -> Option<VoterIx> {
        let ix = self.voters.iter().position(|v| *v == host)?;
        u8::try_from(ix).ok().map(VoterIx)
    }
}

/// A host with an outdated record asks a voter that has a later one. Returns whether it gets the
/// vote.
pub(crate) fn grants_under_outdated_record(mutant: Option<Mutant>) -> bool {
    let scene = super::scenes::voter_replaced();
    let lease = |host: u8, file: usize, number| {
        let File { voters, .. } = &scene.files[file];
        let voters = voters.iter().map(|host| voter(*host)).collect();
        let record = Record { number, ..Record::first(voters, scene.files[file].terms().into()) };
        let disk = voter(host).disk;
        let record = StoredRecord { disk, record: Some(record), ..StoredRecord::default() };
        Lease::new(at(FIRST), &Setup { record, ..scene.setup(host, file) })
    };
    let (candidate, mut asked) = (lease(2, 0, 1), lease(1, 1, 3));
    let mut head = candidate.head(at(FIRST));
    head.heard = Voters::first(3);
    if mutant == Some(Mutant::IgnoreRecord) {
        head.active = asked.digest();
    }
    let payload = Payload::Request { gate: GateId(3), round: 1, epoch: 1, restart: false };
    let entries = vec![Entry { list: scene.files[1].lists()[&FilePlace(0).into()].id(), payload }];
    let mut out = Vec::new();
    asked.receive(at(FIRST), VoterIx(1), &Message { head, entries }, &mut out);
    let is_grant = |action: &Action| matches!(action, Action::Send { entry, .. } if matches!(entry.payload, Payload::Grant { .. }));
    out.iter().any(is_grant)
}

impl Scene {
    fn is(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    fn is_lost(&self, payload: Payload) -> bool {
        let is_denial = matches!(payload, Payload::Deny { .. });
        matches!(payload, Payload::Report(_)) || (is_denial && !self.denials)
    }

    /// Files with the same voters and terms have the same digest.
    fn digest(&self, file: usize) -> Digest {
        let alike = |a: &File, b: &File| (&a.voters, a.term, a.vote) == (&b.voters, b.term, b.vote);
        let first = self.files.iter().position(|other| alike(other, &self.files[file]));
        Digest(u128::try_from(first.unwrap()).unwrap() + 1)
    }

    /// The same setup as `Node::lease_setup` makes.
    fn setup(&self, host: u8, file: usize) -> Setup {
        let text = &self.files[file];
        Setup {
            voter_timeout: None,
            me: text.index(host).unwrap_or(VoterIx(0)),
            names: text.voters.iter().map(|host| name(*host)).collect(),
            terms: text.terms(),
            digest: self.digest(file),
            gate: Some(GateId(u128::from(host) + 1)),
            record: StoredRecord::default(),
            nodes: text.voters.len(),
            lists: if self.is(Mutant::VoteForGroupName) {
                // Each group counts as a list of its own, whatever its addresses are.
                File { x: ' ', ..text.clone() }.lists()
            } else {
                text.lists()
            },
            group_ids: text.groups.iter().map(|name| group_id(*name)).collect(),
            // These scenes have no unresolved votes.
            remembers: true,
            run: Incarnation(0),
            priorities: BTreeMap::new(),
        }
    }

    fn host(&self, host: u8, file: usize) -> Host {
        let mut setup = self.setup(host, file);
        let voters = self.files[0].voters.iter().map(|host| voter(*host)).collect();
        let record = Record::first(voters, self.files[0].terms().into());
        let disk = voter(host).disk;
        setup.record = StoredRecord { disk, record: Some(record), ..StoredRecord::default() };
        let lease = Lease::new(at(FIRST), &setup);
        let ix = usize::from(host);
        let often = |list: &[u8]| list.get(ix).copied().unwrap_or(0);
        Host {
            lease,
            file,
            active: BTreeSet::new(),
            is_candidate: false,
            timers_due: false,
            restarts: often(&self.restarts),
            losses: often(&self.losses),
            reloads: u8::from(self.reloads.contains(&host)),
            reverts: u8::from(self.reverts.contains(&host)),
            votes: BTreeMap::new(),
            record: setup.record,
            gates: BTreeMap::new(),
            guard: Some(self.files[file].x).filter(|x| self.files[file].groups.contains(x)),
            former: None,
        }
    }

    /// Runs the actions of a host's lease in their order. Messages leave at the end.
    fn run_actions(&self, world: &mut World, ix: u8, out: Vec<Action>) {
        let mut out = VecDeque::from(out);
        let now = at(world.tick);
        let host = &mut world.hosts[usize::from(ix)];
        let file = &self.files[host.file];
        let mut messages: BTreeMap<u8, Vec<Entry>> = BTreeMap::new();
        let mut told = Vec::new();
        while let Some(action) = out.pop_front() {
            match action {
                Action::Gate { group, until } => {
                    let name = *file.groups.iter().find(|name| group_id(**name) == group).unwrap();
                    host.gates.insert(name, until.unwrap_or(Instant::BOOT));
                    if until.is_none() && host.former.is_some_and(|(of, _)| of == name) {
                        host.former = None;
                    }
                }
                Action::SaveVote { list, vote } => {
                    host.votes.insert(list.id(), (list, vote));
                }
                Action::SaveRecord { number, state } => {
                    host.record = *state;
                    let mut more = Vec::new();
                    host.lease.record_saved(now, (number, true), &mut more);
                    out.extend(more);
                }
                Action::SendRecord { to, message } => told.push((file.voters[to.index()], message)),
                Action::Send { to, entry } if !self.is_lost(entry.payload) => {
                    messages.entry(file.voters[to.index()]).or_default().push(entry);
                }
                Action::Send { .. }
                | Action::SaveDecisions(_)
                | Action::SaveLoan(_)
                | Action::SaveBorrowedVotes(_)
                | Action::SaveBootMemory(_)
                | Action::SavePower(_)
                | Action::SaveSafety { .. }
                | Action::SaveProxyFailures(_)
                | Action::Heartbeat { .. }
                | Action::Advertise { .. }
                | Action::Announce { .. }
                | Action::Probe { .. }
                | Action::ProbeIp(..)
                | Action::ListNeighbours(_)
                | Action::ListPorts
                | Action::Drain(..)
                | Action::CountConnections(_)
                | Action::AwaitClient(..)
                | Action::FindClient(..)
                | Action::RunAgents(_)
                | Action::Bgp(..)
                | Action::Routed(_)
                | Action::Kernel(_)
                | Action::Proxy(..)
                | Action::GuardAddresses(_)
                | Action::SetRoutes(_)
                | Action::Fence { .. }
                | Action::Note(_)
                | Action::Reloaded(_)
                | Action::ResetHost { .. }
                | Action::RunChecksNow(_)
                | Action::EndSessions { .. }
                | Action::SendTestFrame(..)
                | Action::ListenForTestFrames
                | Action::FindLocalClients(..)
                | Action::FindLargeReceive(_)
                | Action::Exit { .. } => {}
            }
        }
        self.guard(host, now);
        let head = host.lease.head(now);
        for (to, entries) in messages {
            let message = Message { head, entries };
            world.net.insert(Packet { from: ix, to, content: Content::Votes(message) });
        }
        for (to, message) in told {
            // A record that the receiver does not have yet may be late. Other reports only repeat
            // what the receiver knows.
            let known = world.hosts[usize::from(to)].lease.record().map_or(0, |r| r.number);
            let is_old = if let RecordStep::State { record, .. } = &message.step {
                record.as_ref().is_none_or(|record| record.number <= known)
            } else {
                false
            };
            if is_old {
                self.deliver_record(world, ix, to, *message);
            } else {
                world.net.insert(Packet { from: ix, to, content: Content::Record(message) });
            }
        }
    }

    fn deliver_record(&self, world: &mut World, from: u8, to: u8, message: RecordMessage) {
        let (now, host) = (at(world.tick), &mut world.hosts[usize::from(to)]);
        let Some(from) = self.files[host.file].index(from) else { return };
        let mut out = Vec::new();
        host.lease.receive_record(now, from, message, &mut out);
        self.run_actions(world, to, out);
    }

    /// Assigns `x` to a gate as `Node::guard` does: to the group that has it in the file, once the
    /// votes cover it.
    fn guard(&self, host: &mut Host, now: Instant) {
        let file = &self.files[host.file];
        let is_free = |place| host.lease.covers(place, X);
        let guard = Some(file.x).filter(|x| file.place(*x).is_some_and(is_free));
        if let Some(was) = host.guard.filter(|_| guard != host.guard) {
            let until = host.gates.get(&was).copied().filter(|until| now < *until);
            host.former = until.map(|until| (was, until));
        }
        host.guard = guard;
    }

    /// Decides about each group as `Node::update_lease` and the groups do.
    fn decide_groups(&self, host: &mut Host, now: Instant, out: &mut Vec<Action>) {
        let file = &self.files[host.file];
        for (place, name) in FilePlace::all().zip(&file.groups) {
            for _ in 0..3 {
                let keeps = host.active.contains(name);
                let candidate = Candidate {
                    gap: None,
                    able: host.is_candidate && !keeps && file.wanted() == *name,
                    keeps,
                    plain: None,
                    frozen: false,
                    rank: Rank::new(Priority::DEFAULT, 0),
                    takeover: TakeoverPolicy::default(),
                    is_confirmed: false,
                    stuck: false,
                };
                match host.lease.decide(now, place, candidate, out) {
                    Some(Verdict::Won) => host.active.insert(*name),
                    Some(Verdict::Lost(_) | Verdict::Yield { .. }) => host.active.remove(name),
                    None => break,
                };
            }
        }
    }

    /// Does what `Node::step` does before and after an event.
    fn step(
        &self,
        world: &mut World,
        ix: u8,
        event: impl FnOnce(&mut Lease, Instant, &mut Vec<Action>),
    ) {
        let now = at(world.tick);
        let mut out = Vec::new();
        let host = &mut world.hosts[usize::from(ix)];
        host.lease.expire(now, &mut out);
        event(&mut host.lease, now, &mut out);
        let host = &mut world.hosts[usize::from(ix)];
        self.decide_groups(host, now, &mut out);
        self.run_actions(world, ix, out);
    }

    /// Switches to another file as `Node::adopt` and `Node::switch_lease` do.
    fn switch(&self, host: &mut Host, ix: u8, file: usize, now: Instant, out: &mut Vec<Action>) {
        let (old, new) = (&self.files[host.file], &self.files[file]);
        let setup = self.setup(ix, file);
        let kept = FilePlace::all()
            .zip(&old.groups)
            .filter_map(|(was, name)| Some((was, new.place(*name)?)));
        let change = Transition {
            kept: kept.collect(),
            voters: old.voters != new.voters,
            places: (0..)
                .map(VoterIx)
                .zip(&old.voters)
                .filter_map(|(was, host)| Some((was, new.index(*host)?)))
                .collect(),
        };
        host.lease.switch(now, &setup, &change, out);
        host.file = file;
        // A group that lost an address still serves its others.
        host.active.retain(|name| new.groups.contains(name));
    }

    fn reload(&self, world: &mut World, ix: u8) {
        let now = at(world.tick);
        let file = self.files.len() - 1;
        let host = &mut world.hosts[usize::from(ix)];
        host.reloads -= 1;
        let mut out = Vec::new();
        self.switch(host, ix, file, now, &mut out);
        self.run_actions(world, ix, out);
    }

    /// Starts a lease as `Node::start_lease` does.
    fn restart(&self, world: &mut World, ix: u8, file: usize, remembers: bool) {
        let now = at(world.tick);
        let host = &mut world.hosts[usize::from(ix)];
        if !remembers {
            host.votes.clear();
        }
        let text = &self.files[file];
        // Gates of addresses that their group no longer has are closed first.
        if host.guard != Some(text.x) {
            host.guard = None;
        }
        host.former = None;
        let mut setup = self.setup(ix, file);
        setup.remembers = remembers;
        setup.record = host.record.clone();
        let mut lease = Lease::new(now, &setup);
        host.active.clear();
        if self.files[host.file].voters != text.voters {
            let votes = without_holders(std::mem::take(&mut host.votes).into_values().collect());
            host.votes = votes.unwrap().into_iter().map(|vote| (vote.0.id(), vote)).collect();
        }
        for (list, vote) in host.votes.values() {
            lease.restore_vote(now, list, *vote);
        }
        for ((place, list), name) in text.lists().into_iter().zip(&text.groups) {
            let open = host.gates.get(name).copied().filter(|until| *until > now);
            let Some(until) = open else {
                host.gates.remove(name);
                continue;
            };
            host.active.insert(*name);
            let has = |ip: &IpAddr| *ip != X || host.guard == Some(*name);
            let addresses = list.addresses().iter().copied().filter(has).collect();
            lease.resume(now, place, &OpenGate { addresses, until });
        }
        let mut out = Vec::new();
        lease.start(now, &mut out);
        host.lease = lease;
        host.file = file;
        self.run_actions(world, ix, out);
    }

    /// A world in which the first host holds the lease, with its own vote and that of host 2.
    fn first_holder(&self) -> World {
        let hosts = (0..u8::try_from(self.hosts).unwrap()).map(|ix| self.host(ix, 0)).collect();
        let mut world = World { tick: FIRST, hosts, net: BTreeSet::new() };
        let members = &self.files[0].voters;
        for _ in 0..2 {
            for to in members {
                self.receive(&mut world, *to);
            }
        }
        world.hosts[0].is_candidate = true;
        self.step(&mut world, 0, |_, _, _| {});
        // Host 1 received nothing, so its vote is free.
        while let Some(packet) = world.net.pop_first() {
            if packet.from != 1 && packet.to != 1 || matches!(packet.content, Content::Record(_)) {
                self.deliver(&mut world, &packet);
            }
        }
        assert!(
            world.hosts[0].lease.held_until(at(FIRST), FilePlace(0)).is_some(),
            "{}: no host holds the lease",
            self.name
        );
        for host in &self.candidates {
            world.hosts[usize::from(*host)].is_candidate = true;
        }
        for host in &mut world.hosts {
            host.timers_due = true;
        }
        for step in &self.prelude {
            world = self.next_state(&world, step.clone()).unwrap_or(world);
        }
        world
    }

    /// A host receives the message heads of all others.
    fn receive(&self, world: &mut World, to: u8) {
        let now = at(world.tick);
        let file = &self.files[world.hosts[usize::from(to)].file];
        let others = file.voters.iter().filter(|from| **from != to);
        let heads: Vec<_> = others
            .filter_map(|from| {
                Some((file.index(*from)?, world.hosts[usize::from(*from)].lease.head(now)))
            })
            .collect();
        self.step(world, to, |lease, now, out| {
            for (from, head) in heads {
                lease.receive(now, from, &Message { head, entries: Vec::new() }, out);
            }
        });
    }

    fn deliver(&self, world: &mut World, packet: &Packet) {
        let file = &self.files[world.hosts[usize::from(packet.to)].file];
        let (Some(from), Some(_)) = (file.index(packet.from), file.index(packet.to)) else {
            return;
        };
        let mut message = match &packet.content {
            Content::Votes(message) => message.clone(),
            Content::Record(message) => {
                let message = RecordMessage::clone(message);
                return self.deliver_record(world, packet.from, packet.to, message);
            }
        };
        // Numbers of voters are those of the sender's file.
        let theirs = &self.files[world.hosts[usize::from(packet.from)].file].voters;
        let number = |host: &u8| file.index(*host).unwrap_or(VoterIx::UNKNOWN);
        message.renumber(&theirs.iter().map(number).collect::<Vec<_>>());
        // All hosts have one clock. Effects that take minutes do not matter in these few ticks.
        message.head.clock = at(world.tick);
        self.step(world, packet.to, |lease, now, out| {
            lease.receive(now, from, &message, out);
        });
    }
}

impl Model for Scene {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        vec![self.first_holder()]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        for (ix, host) in (0..).zip(&world.hosts) {
            if host.reloads > 0 {
                steps.push(Step::Reload(ix));
            }
            if host.restarts > 0 {
                steps.push(Step::Restart(ix));
            }
            if host.losses > 0 {
                steps.push(Step::Forget(ix));
            }
            if host.reverts > 0 && host.file != 0 {
                steps.push(Step::Revert(ix));
            }
        }
        steps.extend(world.net.iter().cloned().map(Step::Deliver));
        for (ix, host) in (0..).zip(&world.hosts) {
            // A host that neither serves nor is a candidate has no timers.
            if host.timers_due && (host.is_candidate || !host.active.is_empty()) {
                steps.push(Step::RunTimers(ix));
            }
            steps.push(Step::ReceiveHeads(ix));
        }
        if world.tick < FIRST + self.ticks {
            steps.push(Step::Tick);
        }
    }

    fn next_state(&self, last: &World, step: Step) -> Option<World> {
        let mut world = last.clone();
        let newest = self.files.len() - 1;
        match step {
            Step::Tick => {
                world.tick += 1;
                world.hosts.iter_mut().for_each(|h| h.timers_due = true);
            }
            Step::RunTimers(ix) => {
                world.hosts[usize::from(ix)].timers_due = false;
                self.step(&mut world, ix, |lease, now, out| {
                    if self.denials {
                        lease.tick(now, out);
                    }
                });
            }
            Step::ReceiveHeads(to) => self.receive(&mut world, to),
            Step::Deliver(packet) => {
                world.net.remove(&packet);
                self.deliver(&mut world, &packet);
            }
            Step::DeliverAll => {
                while let Some(packet) = world.net.pop_first() {
                    self.deliver(&mut world, &packet);
                }
            }
            Step::BecomeCandidate(ix) => world.hosts[usize::from(ix)].is_candidate = true,
            Step::Reload(ix) => self.reload(&mut world, ix),
            Step::Restart(ix) => {
                world.hosts[usize::from(ix)].restarts -= 1;
                self.restart(&mut world, ix, newest, true);
            }
            Step::Forget(ix) => {
                world.hosts[usize::from(ix)].losses -= 1;
                self.restart(&mut world, ix, newest, false);
            }
            Step::Revert(ix) => {
                world.hosts[usize::from(ix)].reverts -= 1;
                self.restart(&mut world, ix, 0, true);
            }
        }
        (world != *last).then_some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        fn another_serves(world: &World) -> bool {
            world.hosts.iter().skip(1).any(|h| !h.active.is_empty())
        }
        vec![
            Property::always(ONE_GATE, |_, world: &World| {
                let now = at(world.tick);
                let open = |h: &&Host| {
                    let gate = h.guard.and_then(|guard| h.gates.get(&guard));
                    gate.is_some_and(|until| now < *until)
                        || h.former.is_some_and(|(_, until)| now < until)
                };
                world.hosts.iter().filter(open).count() <= 1
            }),
            if self.holder_stays {
                Property::always("no other host serves", |_, world| !another_serves(world))
            } else {
                Property::sometimes("another host serves", |_, world| another_serves(world))
            },
        ]
    }
}
