//! Several changes of the voters, to any set of three hosts, while two gates ask for votes.
//!
//! The shipped `Agreement` chooses each record among the hosts that reach each other, and the others
//! fall behind. `records` searches the orders of those messages, so here a choice is one step. There
//! is no time: a gate closes at any moment, and its votes last until then.

use std::collections::{BTreeSet, VecDeque};

use stateright::{Model, Property};
use vipd::core::lease::record::{Agreement, Output, StoredRecord};
use vipd::types::{NameId, VoterIx, Voters};
use vipd::wire::peer::record::{LeaseTimes, Record, VoterId};

use super::mutants::Mutant;
use super::votes::ONE_GATE;

const ALL: Voters = Voters(0b111);

#[derive(Clone, Debug)]
pub(crate) struct Scene {
    /// The number of the last record. A change of the voters takes two.
    pub(crate) records: u64,
    pub(crate) mutant: Option<Mutant>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct World {
    /// The record on the disk of each host.
    records: Vec<Record>,
    /// For each open gate: its voters, and the number of the record under which it asked them.
    gates: Vec<(Voters, u64)>,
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
}

fn ids(hosts: Voters) -> BTreeSet<VoterId> {
    hosts.iter().map(|host| VoterId { name: NameId(host.0.into()), disk: 0 }).collect()
}

impl Scene {
    pub(crate) const NAME: &str = "any changes of the voters";

    /// Lets `by` act, and delivers all messages between the `reached` hosts.
    fn exchange(
        &self,
        world: &mut World,
        (by, reached): (VoterIx, Voters),
        act: impl FnOnce(&mut Agreement, &mut Vec<Output>),
    ) {
        let start = |host: VoterIx| {
            let record = &world.records[host.index()];
            let disk = StoredRecord { record: Some(record.clone()), ..StoredRecord::default() };
            let mut agreement = Agreement::new(NameId(host.0.into()), (host.0.into(), 0), disk);
            let is_bound =
                world.gates.iter().any(|(voters, n)| voters.has(host) && *n < record.number);
            agreement.set_ready(!is_bound || self.mutant == Some(Mutant::ChangeAgainAtOnce));
            agreement
        };
        let (mut hosts, mut out) = (ALL.iter().map(start).collect::<Vec<_>>(), Vec::new());
        act(&mut hosts[by.index()], &mut out);
        let mut queue: VecDeque<_> = out.drain(..).map(|output| (by, output)).collect();
        while let Some((from, output)) = queue.pop_front() {
            match output {
                Output::Save(number, state) => {
                    world.records[from.index()] = state.record.unwrap();
                    hosts[from.index()].saved(number, true, &mut out);
                    queue.extend(out.drain(..).map(|output| (from, output)));
                }
                Output::Send(name, message) => {
                    let is_to = |to: &VoterIx| name.is_none_or(|name| name.0 == u64::from(to.0));
                    for to in reached.without(from).iter().filter(is_to) {
                        hosts[to.index()].receive(NameId(from.0.into()), message.clone(), &mut out);
                        queue.extend(out.drain(..).map(|output| (to, output)));
                    }
                }
            }
        }
    }
}

impl Model for Scene {
    type State = World;
    type Action = Event;

    fn init_states(&self) -> Vec<World> {
        vec![World {
            records: vec![Record::first(ids(ALL), LeaseTimes::default()); 3],
            gates: Vec::new(),
        }]
    }

    fn actions(&self, world: &World, events: &mut Vec<Event>) {
        let sets = || (1..=ALL.0).map(Voters);
        events.push(Event::Close);
        for host in ALL.iter() {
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
                self.exchange(&mut world, (by, reached), |host, out| host.propose(next, out));
            }
            Event::Tell(by, to) => {
                self.exchange(&mut world, (by, Voters::NONE.with(to)), |host, out| {
                    host.report(None, out);
                });
            }
            Event::Request(by, voters) => {
                let record = &last.records[by.index()];
                let grants = |voter: VoterIx| {
                    let is_same = last.records[voter.index()] == *record;
                    (is_same || self.mutant == Some(Mutant::IgnoreRecord))
                        && last.gates.iter().all(|(bound, _)| !bound.has(voter))
                };
                if voters.iter().all(grants) && record.quorum(&[0, 1, 2].map(NameId)).has(voters) {
                    world.gates.push((voters, record.number));
                }
            }
            Event::Close => world.gates.clear(),
        }
        (world != *last).then_some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONE_GATE, |_, world: &World| world.gates.len() <= 1),
            Property::sometimes("one vote opens a gate", |_, world: &World| {
                world.gates.iter().any(|(voters, _)| voters.count() == 1)
            }),
        ]
    }
}
