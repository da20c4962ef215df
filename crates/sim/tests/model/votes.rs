//! Votes and gates: the shipped `Voter` and `Holder` of a few hosts, the gates in their kernels,
//! and a network that loses, delays and reorders datagrams. Small enough to visit every state.
//!
//! A tick is a microsecond of the shipped `Instant`. Scenes limit how often each event happens, so
//! that they end.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use stateright::{Model, Property};
use vipd_core::parts::lease::votes::holder::Holder;
use vipd_core::parts::lease::votes::voter::{VoteRequest, Voter};
use vipd_data::votes::stored::Grant;
use vipd_formats::types::{GateId, Instant, VoterIx, Voters};
use vipd_formats::wire::peer::{Denial, Payload};

use super::mutants::Mutant;

const TICK: u64 = 1000;

pub(crate) const ONE_GATE: &str = "only one gate is open";
pub(crate) const EPOCHS: &str = "epochs rise";
pub(crate) const RELEASED: &str = "votes do not count after their release";
pub(crate) const NO_VOTE_AFTER_RELEASE: &str = "no vote for a released round";

/// A scene. Numbers say how often an event may happen.
#[derive(Clone, Debug)]
#[allow(clippy::struct_excessive_bools, reason = "each of them allows an event")]
pub(crate) struct Scene {
    pub(crate) name: &'static str,
    /// For each voter, how often it asks for votes and how often it steps down.
    pub(crate) hosts: Vec<(u8, u8)>,
    pub(crate) term: u64,
    pub(crate) vote: u64,
    /// The tick at which time ends.
    pub(crate) last_tick: u64,
    /// How far two clocks may differ. With 0, all hosts have the same clock.
    pub(crate) clock_difference: u64,
    /// How often a daemon restarts with its saved votes.
    pub(crate) restarts: u8,
    /// How often a daemon restarts without its votes.
    pub(crate) losses: u8,
    /// The host that may restart or lose its votes. With `None`, any host may.
    pub(crate) only: Option<u8>,
    /// How often the first host is started a second time elsewhere, while it still runs.
    pub(crate) duplicates: u8,
    /// Whether the first host loses its connection at that moment.
    pub(crate) disconnected: bool,
    /// A datagram may arrive more than once.
    pub(crate) repeated: bool,
    /// A holder that steps down may name its successor.
    pub(crate) successor: bool,
    /// Receiving and handling a datagram are two steps, and time may pass between them.
    pub(crate) late_handling: bool,
    /// The longer term of a new file.
    pub(crate) longer_term: Option<u64>,
    pub(crate) mutant: Option<Mutant>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Packet {
    from: u8,
    to: u8,
    payload: Payload,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Host {
    name: VoterIx,
    gate: GateId,
    clock: u64,
    term: u64,
    voter: Voter,
    holder: Holder,
    /// The deadline of the gate in the kernel, which outlives the daemon.
    gate_until: Instant,
    quiet: Instant,
    epoch: u64,
    /// The highest epoch that a voter reported in a refusal.
    highest: u64,
    /// The highest round that this host released.
    released_round: u64,
    /// The highest released round of each gate, as far as this host knows.
    released_rounds: BTreeMap<GateId, u64>,
    /// The clock at the last request. A host sends one request a tick, so that its rounds also rise
    /// over restarts.
    last_request: u64,
    requests: u8,
    releases: u8,
    /// A received datagram that is not handled yet, and the clock when it was received.
    inbox: Option<(Packet, Instant)>,
    /// For a mutant: the clock before the datagram was received.
    early_clock: Option<Instant>,
    /// For a mutant: the gate is closed in a later step.
    close_later: bool,
    disconnected: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct World {
    hosts: Vec<Host>,
    net: BTreeSet<Packet>,
    restarts: u8,
    losses: u8,
    duplicates: u8,
    reloads: u8,
    /// The highest epoch that opened a gate, and its gate.
    epoch: (u64, GateId),
    wrong: Option<&'static str>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Advances every clock, or that of one host.
    Tick(Option<u8>),
    Ask(u8),
    Deliver(Packet),
    Receive(Packet),
    Handle(u8),
    GiveUp(u8, Option<VoterIx>),
    CloseGate(u8),
    Restart(u8),
    Forget(u8),
    StartDuplicate,
    LongerTerm(u8),
}

impl Host {
    fn new(name: u8, gate: u128, clock: u64, term: u64) -> Self {
        Self {
            name: VoterIx(name),
            gate: GateId(gate),
            clock,
            term,
            voter: Voter::default(),
            holder: Holder::default(),
            gate_until: Instant::BOOT,
            quiet: Instant::BOOT,
            epoch: 0,
            highest: 0,
            released_round: 0,
            released_rounds: BTreeMap::new(),
            last_request: 0,
            requests: 0,
            releases: 0,
            inbox: None,
            early_clock: None,
            close_later: false,
            disconnected: false,
        }
    }

    fn now(&self) -> Instant {
        at(self.clock)
    }

    fn is_open(&self) -> bool {
        self.now() < self.gate_until
    }
}

fn at(tick: u64) -> Instant {
    Instant::from_nanos(tick * TICK)
}

fn ticks(n: u64) -> Duration {
    Duration::from_nanos(n * TICK)
}

impl Scene {
    fn is(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    fn majority(&self) -> usize {
        self.hosts.len() / 2 + usize::from(!self.is(Mutant::Minority))
    }

    fn vote_term(&self) -> Duration {
        match self.mutant {
            Some(Mutant::NoMargin) => ticks(self.term),
            Some(Mutant::ShortVote) => ticks(self.term - 1),
            _ => ticks(self.vote),
        }
    }

    /// Sends to one voter or to all, including every host with the same name.
    fn send(world: &mut World, from: u8, to: Option<VoterIx>, payload: Payload) {
        let me = world.hosts[usize::from(from)].name;
        for (ix, host) in (0..).zip(&world.hosts) {
            if host.name != me && to.is_none_or(|name| host.name == name) {
                world.net.insert(Packet { from, to: ix, payload });
            }
        }
    }

    /// Votes as `Lease::requested` does: not during the quiet period, and saved before it is sent.
    fn vote(
        &self,
        host: &mut Host,
        now: Instant,
        ask: &VoteRequest,
    ) -> Option<Result<Grant, Denial>> {
        if now < host.quiet {
            return Some(Err(Denial::Quiet { left: Duration::ZERO }));
        }
        let (highest, of) = host.voter.epoch();
        match self.mutant {
            Some(Mutant::GrantTwice) => host.voter = Voter::restored(None, (highest, of)),
            Some(Mutant::AnyEpoch) => {
                host.voter = Voter::restored(host.voter.last_grant(), (0, GateId(0)));
            }
            Some(Mutant::VoteForHostName) => {
                let last = host.voter.last_grant().filter(|g| g.to != ask.from);
                host.voter = Voter::restored(last, (highest, of));
            }
            _ => {}
        }
        host.voter.vote(now, ask, self.vote_term())
    }

    fn ask(&self, world: &mut World, ix: u8) {
        let host = &mut world.hosts[usize::from(ix)];
        let now = host.now();
        host.requests -= 1;
        host.last_request = host.clock;
        // Like a candidate, which releases one request before it sends the next.
        if !host.holder.is_open() && !host.holder.is_requesting() {
            host.epoch = host.epoch.max(host.voter.epoch().0).max(host.highest) + 1;
        }
        if self.is(Mutant::OnlyLastRound) {
            host.holder.limit_until(at(u64::from(u32::MAX)));
        }
        let round = host.holder.begin_round(now, ticks(host.term));
        let (gate, epoch) = (host.gate, host.epoch);
        let own = VoteRequest { from: host.name, gate, round, epoch, restart: false };
        let granted = matches!(self.vote(host, now, &own), Some(Ok(_)));
        Self::send(world, ix, None, Payload::Request { gate, round, epoch, restart: false });
        if granted {
            self.count(world, ix, own.from, now, round);
        }
    }

    /// Counts a vote as `Lease::count` does, and opens the gate.
    fn count(&self, world: &mut World, ix: u8, from: VoterIx, now: Instant, round: u64) {
        let majority = self.majority();
        let host = &mut world.hosts[usize::from(ix)];
        if host.holder.is_open() && host.holder.held_until(now).is_none() {
            return;
        }
        let before = host.holder.clone();
        let mut until = host.holder.count_vote(now, from, round, majority, Voters::NONE);
        if self.is(Mutant::CountTwice) && until.is_none() {
            let other = VoterIx((from.0 + 1) % 3);
            until = host.holder.count_vote(now, other, round, majority, Voters::NONE);
        }
        if round <= host.released_round && host.holder != before {
            world.wrong = Some(RELEASED);
        }
        if let Some(until) = until {
            host.gate_until = match self.mutant {
                Some(Mutant::TermFromGrant) => now + ticks(host.term),
                Some(Mutant::NewTermForOldRound) => Instant::from_nanos(round) + ticks(host.term),
                _ => until,
            };
            // A host that was frozen for longer than its lease opens nothing.
            if !host.is_open() {
                return;
            }
            // A host that lost its votes, or never had any, does not know the last epoch. Its
            // epochs are not checked.
            let remembered = world.losses == self.losses && world.duplicates == self.duplicates;
            let epoch = (host.epoch, host.gate);
            if epoch.1 != world.epoch.1 && epoch.0 <= world.epoch.0 && remembered {
                world.wrong = Some(EPOCHS);
            }
            world.epoch = epoch;
        }
    }

    #[allow(clippy::wildcard_enum_match_arm, reason = "most entries are for other components")]
    fn handle(&self, world: &mut World, packet: &Packet, now: Instant) {
        let ix = packet.to;
        let from = world.hosts[usize::from(packet.from)].name;
        let host = &mut world.hosts[usize::from(ix)];
        if host.holder.is_open() && host.holder.held_until(now).is_none() {
            self.give_up(world, ix, None, now);
        }
        let host = &mut world.hosts[usize::from(ix)];
        match packet.payload {
            Payload::Request { gate, round, epoch, .. } => {
                let ask = VoteRequest { from, gate, round, epoch, restart: false };
                let is_released = host.released_rounds.get(&gate).is_some_and(|r| round <= *r);
                let payload = match self.vote(host, now, &ask) {
                    Some(Ok(_)) => {
                        if is_released {
                            world.wrong = Some(NO_VOTE_AFTER_RELEASE);
                        }
                        Payload::Grant { gate, round }
                    }
                    // Other refusals do not change what the candidate does later.
                    Some(Err(why @ Denial::Epoch { .. })) => Payload::Deny { gate, round, why },
                    Some(Err(_)) | None => return,
                };
                Self::send(world, ix, Some(from), payload);
            }
            Payload::Grant { gate, round } if gate == host.gate => {
                self.count(world, ix, from, now, round);
            }
            Payload::Deny { gate, why: Denial::Epoch { highest }, .. } if gate == host.gate => {
                host.highest = host.highest.max(highest);
            }
            Payload::Release { gate, round, successor } => {
                let named = if self.is(Mutant::ReleaseLaterRounds) {
                    host.voter.last_grant().map_or(round, |g| g.round.max(round))
                } else {
                    round
                };
                host.voter.release(now, from, gate, named, successor);
                let released = host.released_rounds.entry(gate).or_default();
                *released = round.max(*released);
                if self.is(Mutant::ForgetRelease) {
                    host.voter = Voter::restored(host.voter.last_grant(), host.voter.epoch());
                }
            }
            _ => {}
        }
    }

    /// Steps down as `Lease::shut` does: closes the gate, then cancels the requests, then releases
    /// the votes.
    fn give_up(&self, world: &mut World, ix: u8, successor: Option<VoterIx>, now: Instant) {
        let host = &mut world.hosts[usize::from(ix)];
        let old = host.holder.clone();
        let was_open = old.is_open();
        let round = host.holder.close();
        host.released_round = host.released_round.max(round);
        if self.is(Mutant::KeepRounds) {
            host.holder = old;
        }
        match self.mutant {
            Some(Mutant::ReleaseBeforeClosing) => host.close_later = true,
            Some(Mutant::IgnoreOpenGate) if !was_open => {}
            _ => host.gate_until = Instant::BOOT,
        }
        let (name, gate) = (host.name, host.gate);
        host.voter.release(now, name, gate, round, successor);
        Self::send(world, ix, None, Payload::Release { gate, round, successor });
    }

    fn restart(&self, world: &mut World, ix: u8, remembers: bool) {
        let quiet = match self.mutant {
            Some(Mutant::NoQuiet) => 0,
            Some(Mutant::ShortQuiet) => 1,
            _ => self.vote,
        };
        let host = &mut world.hosts[usize::from(ix)];
        let now = host.now();
        let record = (host.voter.last_grant(), host.voter.epoch());
        host.voter = match (remembers, self.mutant) {
            (false, _) => Voter::default(),
            (true, Some(Mutant::SendBeforeSaving)) => Voter::restored(None, record.1),
            (true, _) => Voter::restored(record.0, record.1),
        };
        if !remembers {
            host.quiet = now + ticks(quiet);
        }
        host.holder = if host.is_open() && !self.is(Mutant::IgnoreOpenGate) {
            Holder::resumed(host.gate_until)
        } else {
            Holder::default()
        };
        host.epoch = host.voter.epoch().0;
        host.highest = 0;
        host.released_round = 0;
        host.released_rounds.clear();
        host.inbox = None;
        host.close_later = false;
    }

    /// The host is started elsewhere, without its votes and with a new kernel.
    fn duplicate(&self, world: &mut World) {
        world.duplicates -= 1;
        let first = &mut world.hosts[0];
        first.disconnected = self.disconnected;
        let gate = if self.is(Mutant::SameGateId) { first.gate } else { GateId(99) };
        let mut duplicate = Host::new(first.name.0, gate.0, first.clock, first.term);
        duplicate.quiet = duplicate.now() + ticks(self.vote);
        duplicate.requests = u8::from(self.disconnected);
        duplicate.releases = u8::from(self.disconnected);
        world.hosts.push(duplicate);
    }

    fn use_longer_term(&self, world: &mut World, ix: u8) {
        let host = &mut world.hosts[usize::from(ix)];
        host.term = self.longer_term.unwrap_or(host.term);
        world.reloads -= 1;
        if !self.is(Mutant::NewTermForOldRound) {
            let limit = host.now() + ticks(host.term);
            host.holder.limit_until(limit);
            if host.holder.is_open() {
                host.gate_until = host.holder.until();
            }
        }
    }

    fn add_steps_of(&self, world: &World, ix: u8, steps: &mut Vec<Step>) {
        let host = &world.hosts[usize::from(ix)];
        if self.clock_difference > 0 {
            let least = world.hosts.iter().map(|h| h.clock).min().unwrap_or(0);
            if host.clock < self.last_tick && host.clock < least + self.clock_difference {
                steps.push(Step::Tick(Some(ix)));
            }
        }
        if host.requests > 0 && host.last_request < host.clock {
            steps.push(Step::Ask(ix));
        }
        if host.releases > 0 && (host.holder.is_open() || host.holder.is_requesting()) {
            steps.push(Step::GiveUp(ix, None));
            if ix == 0 && self.successor {
                steps.push(Step::GiveUp(ix, Some(VoterIx(1))));
            }
        }
        if world.restarts > 0 && self.only.is_none_or(|only| only == ix) {
            steps.push(Step::Restart(ix));
        }
        if world.losses > 0 && self.only.is_none_or(|only| only == ix) {
            steps.push(Step::Forget(ix));
        }
        if host.close_later {
            steps.push(Step::CloseGate(ix));
        }
        if host.inbox.is_some() {
            steps.push(Step::Handle(ix));
        }
        if world.reloads > 0 && ix == 0 && host.requests == 0 {
            steps.push(Step::LongerTerm(ix));
        }
    }
}

impl Model for Scene {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        let mut hosts = Vec::new();
        for (ix, (requests, releases)) in (0..).zip(&self.hosts) {
            let mut host = Host::new(ix, u128::from(ix) + 1, 1, self.term);
            (host.requests, host.releases) = (*requests, *releases);
            // Later hosts begin with higher epochs, so that fewer requests are refused.
            host.epoch = 10 * u64::from(ix);
            host.early_clock = Some(host.now()).filter(|_| self.is(Mutant::EarlyClock) && ix == 2);
            hosts.push(host);
        }
        vec![World {
            hosts,
            net: BTreeSet::new(),
            restarts: self.restarts,
            losses: self.losses,
            duplicates: self.duplicates,
            reloads: u8::from(self.longer_term.is_some()),
            epoch: (0, GateId(0)),
            wrong: None,
        }]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        if self.clock_difference == 0 && world.hosts[0].clock < self.last_tick {
            steps.push(Step::Tick(None));
        }
        for ix in (0..).take(world.hosts.len()) {
            self.add_steps_of(world, ix, steps);
        }
        for packet in &world.net {
            let (from, to) =
                (&world.hosts[usize::from(packet.from)], &world.hosts[usize::from(packet.to)]);
            if from.disconnected || to.disconnected {
                continue;
            }
            if !self.late_handling {
                steps.push(Step::Deliver(packet.clone()));
            } else if to.inbox.is_none() {
                steps.push(Step::Receive(packet.clone()));
            }
        }
        if world.duplicates > 0 {
            steps.push(Step::StartDuplicate);
        }
    }

    fn next_state(&self, last: &World, step: Step) -> Option<World> {
        let mut world = last.clone();
        match step {
            Step::Tick(Some(ix)) => world.hosts[usize::from(ix)].clock += 1,
            Step::Tick(None) => world.hosts.iter_mut().for_each(|h| h.clock += 1),
            Step::Ask(ix) => self.ask(&mut world, ix),
            Step::Deliver(packet) => {
                if !self.repeated {
                    world.net.remove(&packet);
                }
                let now = world.hosts[usize::from(packet.to)].now();
                self.handle(&mut world, &packet, now);
            }
            Step::Receive(packet) => {
                world.net.remove(&packet);
                let host = &mut world.hosts[usize::from(packet.to)];
                let read = host.early_clock.take().unwrap_or(host.now());
                host.inbox = Some((packet, read));
            }
            Step::Handle(ix) => {
                let (packet, read) = world.hosts[usize::from(ix)].inbox.take()?;
                self.handle(&mut world, &packet, read);
            }
            Step::GiveUp(ix, successor) => {
                let host = &mut world.hosts[usize::from(ix)];
                host.releases -= 1;
                let now = host.now();
                self.give_up(&mut world, ix, successor, now);
            }
            Step::CloseGate(ix) => {
                let host = &mut world.hosts[usize::from(ix)];
                (host.gate_until, host.close_later) = (Instant::BOOT, false);
            }
            Step::Restart(ix) => {
                world.restarts -= 1;
                self.restart(&mut world, ix, true);
            }
            Step::Forget(ix) => {
                world.losses -= 1;
                self.restart(&mut world, ix, false);
            }
            Step::StartDuplicate => self.duplicate(&mut world),
            Step::LongerTerm(ix) => self.use_longer_term(&mut world, ix),
        }
        // A repeated datagram that changes nothing does not lead to a new state.
        (world != *last).then_some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONE_GATE, |_, world: &World| {
                world.hosts.iter().filter(|h| h.is_open()).count() <= 1
            }),
            Property::always(EPOCHS, |_, world: &World| world.wrong != Some(EPOCHS)),
            Property::always(RELEASED, |_, world: &World| world.wrong != Some(RELEASED)),
            Property::always(NO_VOTE_AFTER_RELEASE, |_, world: &World| {
                world.wrong != Some(NO_VOTE_AFTER_RELEASE)
            }),
            Property::sometimes("a gate opens", |_, world: &World| {
                world.hosts.iter().any(Host::is_open)
            }),
            Property::sometimes("the holder changes", |_, world: &World| world.epoch.0 > 1),
        ]
    }
}
