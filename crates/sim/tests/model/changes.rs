//! Several changes of the voters, to any set of three hosts, and confirmations that hosts are off,
//! while the hosts ask for votes.
//!
//! The shipped `Agreement` chooses each record among the hosts that reach each other, and the others
//! fall behind. `records` searches the orders of those messages, so here a choice is one step. There
//! is no time: a gate closes at any moment or never, and its votes last until then. So this also
//! covers strict votes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use stateright::{Model, Property};
use vipd_core::parts::lease::votes::record::{Agreement, Output};
use vipd_core::parts::lease::{Lease, Setup};
use vipd_data::votes::stored::StoredRecord;
use vipd_formats::types::{Digest, Incarnation, Instant, NameId, VoterIx, Voters};
use vipd_formats::wire::peer::record::{LeaseTimes, Record, VoterId};

use super::mutants::Mutant;
use super::votes::ONE_GATE;

const ALL: Voters = Voters(0b111);

#[derive(Clone, Debug)]
pub(crate) struct Scene {
    pub(crate) name: &'static str,
    /// The number of the last record of an era. A change of the voters takes two.
    pub(crate) records: u64,
    /// How often an operator confirms that hosts are off.
    pub(crate) confirmations: u8,
    pub(crate) mutant: Option<Mutant>,
}

pub(crate) fn any_changes(records: u64) -> Scene {
    Scene { name: "any changes of the voters", records, confirmations: 0, mutant: None }
}

pub(crate) fn confirmations(confirmations: u8, records: u64) -> Scene {
    Scene { name: "hosts are confirmed off", records, confirmations, mutant: None }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct World {
    /// The record on the disk of each host.
    records: Vec<Record>,
    gates: Vec<Gate>,
    off: Voters,
    /// The hosts that have booted, and do not vote yet.
    listening: Voters,
    confirmations: u8,
}

/// An open gate.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Gate {
    voters: Voters,
    /// The era and the number of the record under which they voted.
    record: (u64, u64),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// A host that reaches only the first set proposes the second one.
    Propose(VoterIx, Voters, Voters),
    /// The first host tells the second one its record.
    Tell(VoterIx, VoterIx),
    /// A host asks these voters under its record.
    Request(VoterIx, Voters),
    Close,
    /// Only these hosts run, and an operator confirms that the others are off.
    Confirm(Voters),
    Boot(VoterIx),
    StopListening(VoterIx),
    /// A host that was confirmed off boots, hears nobody, and asks for its own vote.
    BootAlone(VoterIx),
}

fn name(host: VoterIx) -> NameId {
    NameId(host.0.into())
}

fn ids(hosts: Voters) -> BTreeSet<VoterId> {
    hosts.iter().map(|host| VoterId { name: name(host), disk: 0 }).collect()
}

fn names(hosts: Voters) -> Vec<NameId> {
    hosts.iter().map(name).collect()
}

/// What the lease of a host says that has just booted, and has heard nobody.
fn must_meet_majority(me: VoterIx, has_met_majority: bool) -> bool {
    let setup = Setup {
        me,
        names: names(ALL),
        terms: vipd_formats::config::Lease::of(Duration::from_millis(220)),
        digest: Digest(1),
        voter_timeout: None,
        gate: None,
        record: StoredRecord::default(),
        nodes: ALL.count(),
        lists: BTreeMap::new(),
        group_ids: Vec::new(),
        run: Incarnation(0),
        remembers: false,
        priorities: BTreeMap::new(),
    };
    let mut lease = Lease::new(Instant::BOOT, &setup);
    lease.listen_first(Instant::BOOT, has_met_majority);
    lease.must_meet_majority()
}

impl World {
    fn running(&self) -> Voters {
        ALL.iter().filter(|host| !self.off.has(*host)).collect()
    }

    fn version(&self, host: VoterIx) -> (u64, u64) {
        let record = &self.records[host.index()];
        (record.era, record.number)
    }
}

/// Hosts that reach each other.
struct Network<'a> {
    world: &'a mut World,
    reached: Voters,
    hosts: Vec<Agreement>,
}

impl Network<'_> {
    /// Lets `by` act, and delivers all messages.
    fn act(&mut self, by: VoterIx, act: impl FnOnce(&mut Agreement, &mut Vec<Output>)) {
        let mut out = Vec::new();
        act(&mut self.hosts[by.index()], &mut out);
        let mut queue: VecDeque<_> = out.drain(..).map(|output| (by, output)).collect();
        while let Some((from, output)) = queue.pop_front() {
            match output {
                Output::Save(number, state) => {
                    self.world.records[from.index()] = state.record.unwrap();
                    self.hosts[from.index()].saved(number, true, &mut out);
                    queue.extend(out.drain(..).map(|output| (from, output)));
                }
                Output::Send(only, message) => {
                    let is_to = |to: &VoterIx| only.is_none_or(|only| only == name(*to));
                    for to in self.reached.without(from).iter().filter(is_to) {
                        self.hosts[to.index()].receive(name(from), message.clone(), &mut out);
                        queue.extend(out.drain(..).map(|output| (to, output)));
                    }
                }
            }
        }
    }
}

impl Scene {
    fn network<'a>(&self, world: &'a mut World, reached: Voters) -> Network<'a> {
        let start = |host: VoterIx| {
            let record = Some(world.records[host.index()].clone());
            let disk = StoredRecord { record, ..StoredRecord::default() };
            let mut agreement = Agreement::new(name(host), (host.0.into(), 0), disk);
            let is_earlier = |g: &Gate| g.voters.has(host) && g.record != world.version(host);
            let is_bound = world.gates.iter().any(is_earlier)
                && self.mutant != Some(Mutant::ChangeAgainAtOnce);
            agreement.set_ready(!is_bound && !world.listening.has(host));
            agreement
        };
        let hosts = ALL.iter().map(start).collect();
        Network { reached: reached.intersection(world.running()), world, hosts }
    }

    /// The hosts that run begin an era, if their record has too few voters without the others.
    fn confirm(&self, world: &mut World, running: Voters) -> Option<()> {
        // The lease waits until the votes of the silent hosts have ended.
        if !world.gates.is_empty() && self.mutant != Some(Mutant::ConfirmAtOnce) {
            return None;
        }
        world.off = ALL.iter().filter(|host| !running.has(*host)).collect();
        (world.listening, world.confirmations) = (Voters::NONE, world.confirmations - 1);
        let off = names(world.off);
        let mut network = self.network(world, running);
        // They learn of each other, get ready, and begin.
        for host in (0..3).flat_map(|_| running.iter()) {
            network.act(host, |agreement, out| {
                let others = names(running.without(host));
                agreement.begin_era(&others, &off, LeaseTimes::default(), out);
                agreement.report(None, out);
            });
        }
        Some(())
    }

    fn request(&self, world: &mut World, by: VoterIx, voters: Voters) {
        let record = &world.records[by.index()];
        let grants = |voter: VoterIx| {
            let is_same = world.records[voter.index()] == *record;
            (is_same || self.mutant == Some(Mutant::IgnoreRecord))
                && !world.off.union(world.listening).has(voter)
                && world.gates.iter().all(|gate| !gate.voters.has(voter))
        };
        if voters.iter().all(grants) && record.quorum(&names(ALL)).has(voters) {
            world.gates.push(Gate { voters, record: world.version(by) });
        }
    }

    /// The shipped lease decides whether the host serves, long after it has stopped listening.
    fn boot_alone(&self, world: &mut World, host: VoterIx) {
        let record = &world.records[host.index()];
        let own = Voters::NONE.with(host);
        if record.quorum(&names(ALL)).has(own)
            && world.gates.iter().all(|gate| !gate.voters.has(host))
            && !must_meet_majority(host, self.mutant == Some(Mutant::ServeAloneAfterBoot))
        {
            world.gates.push(Gate { voters: own, record: world.version(host) });
        }
    }

    /// A host that was off must reach all hosts that run. It waits for the gates of other eras.
    fn may_stop_listening(&self, world: &World, host: VoterIx) -> bool {
        let era = world.version(host).0;
        let has_heard = world.running().iter().all(|other| world.version(other).0 == era);
        (has_heard || self.mutant == Some(Mutant::VoteAfterBoot))
            && (world.gates.iter().all(|gate| gate.record.0 == era)
                || self.mutant == Some(Mutant::IgnoreOtherEras))
    }
}

impl Model for Scene {
    type State = World;
    type Action = Event;

    fn init_states(&self) -> Vec<World> {
        vec![World {
            records: vec![Record::first(ids(ALL), LeaseTimes::default()); 3],
            gates: Vec::new(),
            off: Voters::NONE,
            listening: Voters::NONE,
            confirmations: self.confirmations,
        }]
    }

    fn actions(&self, world: &World, events: &mut Vec<Event>) {
        let sets = || (1..=ALL.0).map(Voters);
        events.push(Event::Close);
        events.extend(world.off.iter().map(Event::Boot));
        events.extend(world.off.iter().map(Event::BootAlone));
        let listened = world.listening.iter().filter(|host| self.may_stop_listening(world, *host));
        events.extend(listened.map(Event::StopListening));
        if world.confirmations > 0 {
            events.extend(sets().filter(|set| *set != ALL).map(Event::Confirm));
        }
        for host in world.running().iter() {
            events.extend(ALL.without(host).iter().map(|to| Event::Tell(host, to)));
            events.extend(sets().map(|voters| Event::Request(host, voters)));
            let record = &world.records[host.index()];
            for reached in sets().filter(|set| set.has(host) && record.number < self.records) {
                // In the middle of a change, the next voters are known.
                let wanted = sets().filter(|set| record.next.is_empty() || *set == ALL);
                events.extend(wanted.map(|voters| Event::Propose(host, reached, voters)));
            }
        }
    }

    fn next_state(&self, last: &World, event: Event) -> Option<World> {
        let mut world = last.clone();
        match event {
            Event::Propose(by, reached, voters) => {
                let mut next =
                    world.records[by.index()].successor(ids(voters), LeaseTimes::default());
                if self.mutant == Some(Mutant::ChangeInOneStep) {
                    (next.voters, next.next) = (ids(voters), BTreeSet::new());
                }
                self.network(&mut world, reached).act(by, |host, out| host.propose(next, out));
            }
            Event::Tell(by, to) => {
                let mut network = self.network(&mut world, Voters::NONE.with(to));
                network.act(by, |host, out| host.report(None, out));
            }
            Event::Request(by, voters) => self.request(&mut world, by, voters),
            Event::Close => world.gates.clear(),
            Event::Confirm(running) => self.confirm(&mut world, running)?,
            Event::Boot(host) => {
                (world.off, world.listening) =
                    (world.off.without(host), world.listening.with(host));
            }
            Event::BootAlone(host) => self.boot_alone(&mut world, host),
            Event::StopListening(host) => world.listening = world.listening.without(host),
        }
        (world != *last).then_some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONE_GATE, |_, world: &World| world.gates.len() <= 1),
            Property::sometimes("one vote opens a gate, in a new era if there can be one", {
                |scene: &Self, world: &World| {
                    let is_new = |gate: &Gate| gate.record.0 > 0 || scene.confirmations == 0;
                    world.gates.iter().any(|gate| gate.voters.count() == 1 && is_new(gate))
                }
            }),
        ]
    }
}
