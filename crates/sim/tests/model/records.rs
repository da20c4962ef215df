//! The choice of the next record: the shipped `Agreement` of a few voters, with every order, loss and
//! delay of messages, and restarts.
//!
//! A state is stored at once: if a voter ends before or after that, its answer is simply lost.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use stateright::{Model, Property};
use vipd_core::parts::lease::votes::record::{Agreement, Output};
use vipd_data::votes::stored::StoredRecord;
use vipd_formats::types::NameId;
use vipd_formats::wire::peer::record::{Record, RecordMessage, Step, VoterId};

use super::mutants::Mutant;

pub(crate) const ONE_RECORD: &str = "two records never have the same number";

#[derive(Clone, Debug)]
pub(crate) struct Scene {
    pub(crate) name: &'static str,
    /// The voters of the first record, and of the set that follows if they are changing.
    pub(crate) voters: &'static [u64],
    pub(crate) next: &'static [u64],
    /// For each host, how often it proposes a record, each time another one.
    pub(crate) proposals: Vec<u8>,
    /// For each host, how often it restarts.
    pub(crate) restarts: Vec<u8>,
    pub(crate) mutant: Option<Mutant>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Host {
    agreement: Agreement,
    disk: StoredRecord,
    runs: u64,
    proposals: u8,
    restarts: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Packet {
    from: usize,
    to: usize,
    message: RecordMessage,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct World {
    hosts: Vec<Host>,
    net: BTreeSet<Packet>,
    /// The records that a majority has accepted, or a host has adopted.
    chosen: BTreeSet<Record>,
}

#[allow(clippy::large_enum_variant, reason = "an event does not live long")]
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    Deliver(Packet),
    Propose(usize),
    Restart(usize),
}

fn set(hosts: &[u64]) -> BTreeSet<VoterId> {
    hosts.iter().map(|host| VoterId { name: NameId(*host), disk: *host }).collect()
}

impl Scene {
    fn first(&self) -> Record {
        static LEASE: LazyLock<vipd_formats::config::Lease> = LazyLock::new(Default::default);
        let record = Record::first(set(self.voters), (*LEASE).into());
        Record { next: set(self.next), ..record }
    }

    fn agreement(host: usize, runs: u64, disk: &StoredRecord) -> Agreement {
        let name = NameId(u64::try_from(host).unwrap());
        let mut agreement = Agreement::new(name, (name.0 + 10 * runs, 0), disk.clone());
        agreement.set_ready(true);
        agreement
    }

    /// What this host wants: one that it alone would want.
    fn wanted(&self, host: usize, proposals: u8) -> Record {
        let mut record = self.first().successor(set(self.voters), self.first().times);
        // The records only have to differ.
        record.longest_before = std::time::Duration::from_nanos(
            u64::try_from(host).unwrap() * 10 + u64::from(proposals),
        );
        record
    }

    fn add_chosen(&self, world: &mut World) {
        let (first, disks) = (self.first(), world.hosts.iter().map(|host| &host.disk));
        let adopted = disks.clone().filter_map(|disk| disk.record.as_ref());
        let adopted = adopted.filter(|record| record.number == 2);
        let accepted = disks.clone().filter_map(|disk| disk.accepted.as_ref());
        let accepted = accepted.filter(|accepted| {
            let voters = disks.clone().filter(|disk| disk.accepted.as_ref() == Some(accepted));
            let id = |disk: &StoredRecord| VoterId { name: NameId(disk.disk), disk: disk.disk };
            first.is_quorum(&voters.map(id).collect())
        });
        let chosen: Vec<_> = adopted.chain(accepted.map(|(_, record)| record)).cloned().collect();
        world.chosen.extend(chosen);
    }

    fn run(&self, world: &mut World, host: usize, out: Vec<Output>) {
        let mut out = std::collections::VecDeque::from(out);
        while let Some(output) = out.pop_front() {
            match output {
                Output::Save(number, state) => {
                    let this = &mut world.hosts[host];
                    this.disk = state;
                    let mut more = Vec::new();
                    this.agreement.saved(number, true, &mut more);
                    out.extend(more);
                }
                // These only repeat what was chosen.
                Output::Send(_, RecordMessage { step: Step::State { .. }, .. }) => {}
                Output::Send(to, message) => {
                    let all = 0..world.hosts.len();
                    let is_to = |ix: &usize| match to {
                        Some(name) => name.0 == u64::try_from(*ix).unwrap(),
                        None => *ix != host,
                    };
                    for to in all.filter(is_to) {
                        let mut message = message.clone();
                        if let Step::Promise(_, accepted) = &mut message.step
                            && self.mutant == Some(Mutant::HideAccepted)
                        {
                            *accepted = None;
                        }
                        world.net.insert(Packet { from: host, to, message });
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
        let host = |ix: usize| {
            let disk = u64::try_from(ix).unwrap();
            let disk = StoredRecord { disk, record: Some(self.first()), ..StoredRecord::default() };
            let (proposals, restarts) = (self.proposals[ix], self.restarts[ix]);
            Host { agreement: Self::agreement(ix, 0, &disk), disk, runs: 0, proposals, restarts }
        };
        let hosts = (0..self.proposals.len()).map(host).collect();
        vec![World { hosts, net: BTreeSet::new(), chosen: BTreeSet::new() }]
    }

    fn actions(&self, world: &World, events: &mut Vec<Event>) {
        events.extend(world.net.iter().cloned().map(Event::Deliver));
        for (ix, host) in world.hosts.iter().enumerate() {
            if host.proposals > 0 && host.disk.record.as_ref().is_some_and(|r| r.number == 1) {
                events.push(Event::Propose(ix));
            }
            if host.restarts > 0 {
                events.push(Event::Restart(ix));
            }
        }
    }

    fn next_state(&self, last: &World, event: Event) -> Option<World> {
        let (mut world, mut out) = (last.clone(), Vec::new());
        let host = match event {
            Event::Deliver(packet) => {
                world.net.remove(&packet);
                let from = NameId(u64::try_from(packet.from).unwrap());
                world.hosts[packet.to].agreement.receive(from, packet.message, &mut out);
                packet.to
            }
            Event::Propose(ix) => {
                let host = &mut world.hosts[ix];
                host.agreement.propose(self.wanted(ix, host.proposals), &mut out);
                host.proposals -= 1;
                ix
            }
            Event::Restart(ix) => {
                let host = &mut world.hosts[ix];
                host.restarts -= 1;
                host.runs += 1;
                if self.mutant == Some(Mutant::AnswerBeforeStoring) {
                    host.disk.promised = vipd_formats::wire::peer::record::Ballot::default();
                    host.disk.accepted = None;
                }
                host.agreement = Self::agreement(ix, host.runs, &host.disk);
                ix
            }
        };
        self.run(&mut world, host, out);
        self.add_chosen(&mut world);
        (world != *last).then_some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONE_RECORD, |_, world: &World| world.chosen.len() <= 1),
            Property::sometimes("a record is chosen", |_, world: &World| {
                let mut records = world.hosts.iter().filter_map(|host| host.disk.record.as_ref());
                records.any(|record| record.number == 2)
            }),
        ]
    }
}

pub(crate) fn three_voters() -> Scene {
    Scene {
        name: "three voters, two proposals",
        voters: &[0, 1, 2],
        next: &[],
        proposals: vec![1, 1, 0],
        restarts: vec![0, 0, 0],
        mutant: None,
    }
}

/// A voter restarts between its answers to two proposals.
pub(crate) fn restart() -> Scene {
    Scene { name: "two proposals, a voter restarts", restarts: vec![0, 0, 1], ..three_voters() }
}

fn changing() -> Scene {
    Scene {
        name: "the voters are changing",
        next: &[1, 2, 3],
        proposals: vec![1, 1, 0, 0],
        restarts: vec![0; 4],
        ..three_voters()
    }
}

pub(crate) fn scenes() -> Vec<Scene> {
    vec![three_voters(), restart(), changing()]
}
