//! Strict votes (`lease+fence`): the shipped `Voter` and `Holder` of two or three hosts. Clocks are
//! not trusted: a gate closes only if its own daemon closes it or its host ends. The scenes contain
//! fence devices, late proofs, voters that lose their votes, and sessions with earlier runs of a
//! daemon.

use std::collections::BTreeSet;
use std::time::Duration;

use stateright::{Model, Property};
use vipd_core::parts::lease::votes::holder::Holder;
use vipd_core::parts::lease::votes::voter::{VoteRequest, Voter};
use vipd_formats::types::{GateId, Instant, VoterIx, Voters};

use super::mutants::Mutant;
use super::votes::ONE_GATE;

const TERM: u64 = 2;
const VOTE: u64 = 3;

/// A scene. Numbers say how often an event may happen.
#[derive(Clone, Debug)]
pub(crate) struct Scene {
    pub(crate) name: &'static str,
    /// How often each node asks for votes.
    pub(crate) requests: Vec<u8>,
    /// The number of voters that are not nodes.
    pub(crate) witnesses: usize,
    pub(crate) last_tick: u64,
    /// How often the first node is fenced, and how often it comes back.
    pub(crate) fences: u8,
    pub(crate) returns: u8,
    /// How often the last voter loses its votes.
    pub(crate) losses: u8,
    /// A second host with the first node's name is connected.
    pub(crate) duplicate: bool,
    /// Gates close at their deadline, as they do if clocks can be trusted.
    pub(crate) timed: bool,
    /// The first node was fenced before and came back. The proof for that has not reached every
    /// voter, and a second fence device is still working.
    pub(crate) fenced_before: bool,
    pub(crate) mutant: Option<Mutant>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Host {
    name: VoterIx,
    gate: GateId,
    run: u8,
    powered: bool,
    voter: Voter,
    holder: Holder,
    /// The gate in the kernel.
    open: bool,
    quiet: u64,
    requests: u8,
    epoch: u64,
    /// The run of each other host with which this one has a session.
    sessions: Vec<u8>,
    /// With two nodes: the other node, if it was powered off and has not voted since.
    fenced: Voters,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Payload {
    Request(GateId, u64, u64),
    Grant(GateId, u64),
    Release(GateId, u64),
    /// The gate of the sender, and whether it is open.
    Report(GateId, bool),
    Fenced(GateId),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Packet {
    from: u8,
    to: u8,
    runs: (u8, u8),
    payload: Payload,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct World {
    now: u64,
    hosts: Vec<Host>,
    net: BTreeSet<Packet>,
    /// The proofs that the running fence operation on the first node will give.
    agent: Option<BTreeSet<GateId>>,
    fences: u8,
    returns: u8,
    losses: u8,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Tick,
    Ask(u8),
    /// Handles expired timers.
    Expire(u8),
    Report(u8, u8),
    Deliver(Packet),
    Session(u8, u8),
    Forget,
    Begin,
    Off,
    Return,
}

fn at(tick: u64) -> Instant {
    Instant::from_nanos(1 + tick * 1000)
}

fn ticks(n: u64) -> Duration {
    Duration::from_nanos(n * 1000)
}

impl Scene {
    fn is(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    fn is_pair(&self) -> bool {
        self.requests.len() == 2 && self.witnesses == 0
    }

    fn voters(&self) -> usize {
        self.requests.len() + self.witnesses
    }

    fn host(&self, ix: usize, gate: u128, run: u8) -> Host {
        let name = VoterIx(u8::try_from(ix).unwrap());
        Host {
            name,
            gate: GateId(gate),
            run,
            powered: true,
            voter: Voter::default().strict(Voters::NONE, GateId(0)),
            holder: Holder::default(),
            open: false,
            quiet: 0,
            requests: self.requests.get(ix).copied().unwrap_or(0),
            epoch: 10 * ix as u64,
            sessions: vec![0; self.voters() + 1],
            fenced: Voters::NONE,
        }
    }

    /// The host starts without its votes.
    fn lose_votes(&self, host: &mut Host, now: u64) {
        let others = Voters::first(self.requests.len()).without(host.name);
        let others = if self.is(Mutant::NoProofAfterLoss) { Voters::NONE } else { others };
        let run = GateId(1000 + 100 * u128::from(host.name.0) + u128::from(host.run));
        host.voter = Voter::default().strict(others, run);
        host.holder = Holder::default();
        host.quiet = now + VOTE;
        host.fenced = Voters::NONE;
        host.sessions.iter_mut().for_each(|k| *k = u8::MAX);
    }

    fn is_open(&self, world: &World, host: &Host) -> bool {
        host.powered && host.open && (!self.timed || at(world.now) < host.holder.until())
    }

    fn send(world: &mut World, from: u8, to: Option<u8>, payload: &Payload) {
        let me = &world.hosts[usize::from(from)];
        let (name, run, sessions) = (me.name, me.run, me.sessions.clone());
        for (ix, host) in (0..).zip(&world.hosts) {
            if host.name != name && to.is_none_or(|to| to == ix) {
                let runs = (run, sessions[usize::from(ix)]);
                world.net.insert(Packet { from, to: ix, runs, payload: payload.clone() });
            }
        }
    }

    fn ask(&self, world: &mut World, ix: u8) {
        let now = at(world.now);
        let host = &mut world.hosts[usize::from(ix)];
        host.requests -= 1;
        if !host.holder.is_open() && !host.holder.is_requesting() {
            host.epoch = host.epoch.max(host.voter.epoch().0) + 1;
        }
        let round = host.holder.begin_round(now, ticks(TERM));
        let (from, gate, epoch) = (host.name, host.gate, host.epoch);
        let own = VoteRequest { from, gate, round, epoch, restart: false };
        let granted = self.vote(host, world.now, &own);
        Self::send(world, ix, None, &Payload::Request(gate, round, epoch));
        if granted {
            self.count(world, ix, from, round);
        }
    }

    fn vote(&self, host: &mut Host, now: u64, ask: &VoteRequest) -> bool {
        if now < host.quiet {
            return false;
        }
        if self.is(Mutant::VoteExpires) {
            host.voter = std::mem::take(&mut host.voter).simple();
        }
        matches!(host.voter.vote(at(now), ask, ticks(VOTE)), Some(Ok(_)))
    }

    /// Counts a vote as `Lease::count` does.
    fn count(&self, world: &mut World, ix: u8, from: VoterIx, round: u64) {
        let now = at(world.now);
        let host = &mut world.hosts[usize::from(ix)];
        if host.holder.is_open() && host.holder.held_until(now).is_none() {
            return;
        }
        let alone = self.is_pair() && (host.holder.is_open() || self.is(Mutant::StartAlone));
        let needed = if alone { 1 } else { self.voters() / 2 + 1 };
        let implied_votes = if self.is_pair() { host.fenced } else { Voters::NONE };
        host.open |= host.holder.count_vote(now, from, round, needed, implied_votes).is_some();
    }

    /// Closes the gate as `Lease::expire` and `Lease::shut` do.
    fn expire(world: &mut World, ix: u8) {
        let now = at(world.now);
        let host = &mut world.hosts[usize::from(ix)];
        if host.holder.is_open() && host.holder.held_until(now).is_none() {
            let round = host.holder.close();
            host.open = false;
            let (name, gate) = (host.name, host.gate);
            host.voter.release(now, name, gate, round, None);
            Self::send(world, ix, None, &Payload::Release(gate, round));
        }
    }

    fn deliver(&self, world: &mut World, packet: &Packet) {
        let (from, to) = (usize::from(packet.from), usize::from(packet.to));
        let host = &world.hosts[to];
        if !host.powered || packet.runs != (host.sessions[from], host.run) {
            return;
        }
        Self::expire(world, packet.to);
        let (now, name) = (at(world.now), world.hosts[from].name);
        let host = &mut world.hosts[to];
        match packet.payload {
            Payload::Request(gate, round, epoch) => {
                let ask = VoteRequest { from: name, gate, round, epoch, restart: false };
                if self.vote(host, world.now, &ask) {
                    Self::send(world, packet.to, Some(packet.from), &Payload::Grant(gate, round));
                }
            }
            Payload::Grant(gate, round) if gate == host.gate => {
                host.fenced = host.fenced.without(name);
                self.count(world, packet.to, name, round);
            }
            Payload::Release(gate, round) => {
                host.voter.release(now, name, gate, round, None);
            }
            Payload::Report(gate, holds) => {
                let elsewhere = host.voter.last_grant().filter(|g| g.to == name && g.gate != gate);
                if self.is(Mutant::SecondHostEndsVote) && elsewhere.is_some() {
                    let (epoch, possible_holders) =
                        (host.voter.epoch(), host.voter.possible_holders());
                    host.voter = Voter::restored(None, epoch).strict(possible_holders, GateId(0));
                }
                host.voter.host_restarted(now, name, gate);
                host.voter.node_reported(name, holds.then_some((gate, now + ticks(VOTE))));
            }
            Payload::Fenced(id) => self.node_fenced(host, now, id),
            Payload::Grant(..) => {}
        }
    }

    /// The first node was powered off after `id` was unresolved.
    fn node_fenced(&self, host: &mut Host, now: Instant, id: GateId) {
        let stale = host.voter.unresolved(now).map(|unresolved| unresolved.id);
        let id = if self.is(Mutant::ProofForNode) { stale.unwrap_or(id) } else { id };
        host.voter.node_fenced(now, VoterIx(0), id);
    }

    /// Every unresolved vote for the first node that the second node knows of. The second node does
    /// the fencing.
    fn unresolved(world: &World) -> BTreeSet<GateId> {
        let all = world.hosts.iter().skip(1).filter_map(|h| h.voter.unresolved(at(world.now)));
        all.filter(|unresolved| unresolved.nodes.has(VoterIx(0)))
            .map(|unresolved| unresolved.id)
            .collect()
    }

    fn finish_fencing(&self, world: &mut World) {
        let known = world.agent.take().unwrap_or_default();
        let ids = if self.is(Mutant::FenceTooMuch) { Self::unresolved(world) } else { known };
        // For `FenceTooMuch`, the host was off and is back by now.
        if !self.is(Mutant::FalseFenceReport) && !self.is(Mutant::FenceTooMuch) {
            Self::power_off(&mut world.hosts[0]);
        }
        let now = at(world.now);
        if self.is_pair() {
            world.hosts[1].fenced = Voters::NONE.with(VoterIx(0));
        }
        for id in ids {
            self.node_fenced(&mut world.hosts[1], now, id);
            Self::send(world, 1, None, &Payload::Fenced(id));
        }
    }

    fn power_off(host: &mut Host) {
        host.powered = false;
        host.open = false;
        host.holder = Holder::default();
    }

    fn return_first_node(&self, world: &mut World) {
        let now = world.now;
        world.returns -= 1;
        let old = &world.hosts[0];
        let mut host = self.host(0, old.gate.0 + 10, old.run + 1);
        (host.requests, host.epoch) = (1, 50);
        self.lose_votes(&mut host, now);
        world.hosts[0] = host;
    }
}

impl Model for Scene {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        let hosts = (0..self.voters()).map(|ix| self.host(ix, ix as u128 + 1, 0));
        let mut hosts: Vec<_> = hosts.collect();
        if self.duplicate {
            let mut duplicate = self.host(0, 99, 0);
            self.lose_votes(&mut duplicate, 0);
            (duplicate.requests, duplicate.sessions) = (0, vec![0; self.voters() + 1]);
            // The record does not name its disk, so it does not vote.
            duplicate.quiet = u64::MAX;
            hosts.push(duplicate);
        }
        let mut net = BTreeSet::new();
        if self.fenced_before {
            let payload = Payload::Fenced(GateId(77));
            net.insert(Packet { from: 1, to: 2, runs: (0, 0), payload });
        }
        vec![World {
            now: 0,
            hosts,
            net,
            agent: self.fenced_before.then(|| BTreeSet::from([GateId(77)])),
            fences: self.fences,
            returns: self.returns,
            losses: self.losses,
        }]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        if world.now < self.last_tick {
            steps.push(Step::Tick);
        }
        for (ix, host) in (0..).zip(&world.hosts).filter(|(_, h)| h.powered) {
            if host.requests > 0 {
                steps.push(Step::Ask(ix));
            }
            if host.holder.is_open() && host.holder.held_until(at(world.now)).is_none() {
                steps.push(Step::Expire(ix));
            }
            for (other, peer) in (0..).zip(&world.hosts) {
                if peer.name == host.name {
                    continue;
                }
                if peer.powered && host.sessions[usize::from(other)] != peer.run {
                    steps.push(Step::Session(ix, other));
                }
                // Only a voter with an unresolved vote for this host uses its report.
                let is_unresolved = peer.voter.possible_holders().has(host.name)
                    || peer
                        .voter
                        .last_grant()
                        .is_some_and(|g| g.to == host.name && g.gate != host.gate);
                if is_unresolved && host.sessions[usize::from(other)] == peer.run {
                    steps.push(Step::Report(ix, other));
                }
            }
        }
        steps.extend(world.net.iter().cloned().map(Step::Deliver));
        if world.losses > 0 {
            steps.push(Step::Forget);
        }
        if world.fences > 0 && world.agent.is_none() && !Self::unresolved(world).is_empty() {
            steps.push(Step::Begin);
        }
        if world.agent.is_some() {
            steps.push(Step::Off);
        }
        if world.returns > 0 && !world.hosts[0].powered {
            steps.push(Step::Return);
        }
    }

    fn next_state(&self, last: &World, step: Step) -> Option<World> {
        let mut world = last.clone();
        match step {
            Step::Tick => world.now += 1,
            Step::Ask(ix) => self.ask(&mut world, ix),
            Step::Expire(ix) => Self::expire(&mut world, ix),
            Step::Report(ix, to) => {
                Self::expire(&mut world, ix);
                let host = &world.hosts[usize::from(ix)];
                let payload =
                    Payload::Report(host.gate, host.holder.held_until(at(world.now)).is_some());
                Self::send(&mut world, ix, Some(to), &payload);
            }
            Step::Deliver(packet) => {
                world.net.remove(&packet);
                self.deliver(&mut world, &packet);
            }
            Step::Session(ix, with) => {
                let (run, name) = {
                    let peer = &world.hosts[usize::from(with)];
                    (peer.run, peer.name)
                };
                let host = &mut world.hosts[usize::from(ix)];
                host.sessions[usize::from(with)] = run;
                host.holder.forget_vote_of(name);
            }
            Step::Forget => {
                world.losses -= 1;
                let now = world.now;
                let host = world.hosts.last_mut()?;
                host.run += 1;
                self.lose_votes(host, now);
            }
            Step::Begin => {
                world.fences -= 1;
                world.agent = Some(Self::unresolved(&world));
            }
            Step::Off => self.finish_fencing(&mut world),
            Step::Return => self.return_first_node(&mut world),
        }
        (world != *last).then_some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONE_GATE, |scene: &Self, world: &World| {
                world.hosts.iter().filter(|h| scene.is_open(world, h)).count() <= 1
            }),
            Property::sometimes("a gate opens", |_, world: &World| {
                world.hosts.iter().any(|h| h.open)
            }),
            Property::sometimes("another node holds", |_, world: &World| world.hosts[1].open),
        ]
    }
}

fn three_voters() -> Scene {
    Scene {
        name: "strict votes",
        requests: vec![1, 1],
        witnesses: 1,
        last_tick: 4,
        fences: 1,
        returns: 0,
        losses: 0,
        duplicate: false,
        timed: false,
        fenced_before: false,
        mutant: None,
    }
}

/// A holder without connection is powered off.
pub(crate) fn fenced() -> Scene {
    Scene { name: "a lost holder is fenced", ..three_voters() }
}

/// A fenced holder comes back with a new gate, and may serve again.
pub(crate) fn returns() -> Scene {
    Scene { name: "a fenced holder comes back", returns: 1, ..three_voters() }
}

/// A voter loses its votes.
pub(crate) fn loses_votes() -> Scene {
    Scene { name: "strict votes are lost", losses: 1, fences: 0, ..three_voters() }
}

fn loses_votes_and_fences() -> Scene {
    Scene { name: "strict votes lost, fencing", losses: 1, ..three_voters() }
}

/// A holder is fenced, serves again and disappears again. The first proof must not count for the
/// second time.
pub(crate) fn fenced_and_lost_again() -> Scene {
    Scene { name: "fenced, back, lost again", fences: 0, fenced_before: true, ..three_voters() }
}

/// Two nodes without another voter.
pub(crate) fn two_nodes() -> Scene {
    Scene { name: "two nodes", requests: vec![2, 1], witnesses: 0, returns: 1, ..three_voters() }
}

/// A second host with the holder's name is connected, and clocks can be trusted.
pub(crate) fn duplicate() -> Scene {
    Scene {
        name: "second host with that name",
        fences: 0,
        duplicate: true,
        timed: true,
        ..three_voters()
    }
}

/// The same, but clocks cannot be trusted.
pub(crate) fn duplicate_with_stopped_clock() -> Scene {
    Scene { name: "second host, clock stopped", timed: false, ..duplicate() }
}

/// Every scene that must be safe.
pub(crate) fn scenes() -> Vec<Scene> {
    vec![
        fenced(),
        returns(),
        loses_votes(),
        loses_votes_and_fences(),
        fenced_and_lost_again(),
        two_nodes(),
        duplicate(),
    ]
}
