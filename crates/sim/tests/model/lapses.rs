//! Lapses: any of three hosts with the shipped `Lease` and `Suspension` are cut off or paused at one
//! moment, and each returns at any later one. Messages between the other hosts arrive at once.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use stateright::{Model, Property};
use vipd_core::parts::lease::{Candidate, Lease, Setup, Suspension, Verdict};
use vipd_data::event::Action;
use vipd_data::status::rank::Rank;
use vipd_formats::types::{FilePlace, GateId, Incarnation, Instant, Priority, VoterIx};
use vipd_formats::wire::peer::{Entry, Message, Payload};

use super::mutants::Mutant;
use super::votes::ONE_GATE;

pub(crate) const KEEPS_CONNECTIONS: &str = "no connection is ended unless another host has served";
pub(crate) const FIRST_CHANCE: &str = "a holder that returns with the others goes on";

const GROUP: FilePlace = FilePlace(0);
/// The host with the lowest priority holds the group at first.
const HOLDER: usize = 2;
const TICK: Duration = Duration::from_millis(10);
/// Hosts return only at every fifth tick, and all of them by the tenth such step.
const TICKS_PER_STEP: usize = 5;
const LAST_RETURN: u8 = 10;

#[derive(Clone, Debug)]
pub(crate) struct Scene {
    pub(crate) mutant: Option<Mutant>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Fault {
    CutOff,
    Paused,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Host {
    lease: Lease,
    fault: Option<Fault>,
    /// The step at which its fault ended.
    returned: u8,
    is_candidate: bool,
    serves: bool,
    suspension: Option<Suspension>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct World {
    now: Instant,
    step: u8,
    hosts: Vec<Host>,
    has_other_served: bool,
    has_ended_connections: bool,
    had_two_gates: bool,
}

fn host(ix: usize) -> Host {
    let nodes = [1, 2, 3].map(|n| format!("{{ name = 'hap{n}', address = '10.0.0.{n}' }}"));
    let text = format!(
        "cluster = {{ name = 'lb', secret = '/s' }}\nnode = [{}]\n\
         [[group]]\nname = 'g'\nvrid = 1\naddresses = ['10.0.0.85/24']",
        nodes.join(", ")
    );
    let config = vipd_formats::config::parse(&text).unwrap().0;
    let setup = Setup::new(&config, VoterIx::from_index(ix), Incarnation(0)).begun();
    let setup = Setup { gate: Some(GateId(ix as u128 + 1)), remembers: true, ..setup };
    let lease = Lease::new(Instant::BOOT, &setup);
    Host {
        lease,
        fault: None,
        returned: 0,
        is_candidate: ix == HOLDER,
        serves: false,
        suspension: None,
    }
}

impl Scene {
    pub(crate) const NAME: &str = "pauses of three hosts";

    /// Does what `Node::step` and the group do, and returns the actions.
    fn step(&self, world: &mut World, ix: usize, message: Option<(usize, Message)>) -> Vec<Action> {
        let (now, host, mut out) = (world.now, &mut world.hosts[ix], Vec::new());
        host.lease.expire(now, &mut out);
        match message {
            Some((from, message)) => {
                _ = host.lease.receive(now, VoterIx::from_index(from), &message, &mut out);
            }
            None => host.lease.tick(now, &mut out),
        }
        let rank = Rank::new(Priority(150 - u8::try_from(ix).unwrap()), 0);
        loop {
            let able = host.is_candidate && !host.serves;
            let candidate = Candidate { able, keeps: host.serves, rank, ..Candidate::NONE };
            let Some(verdict) = host.lease.decide(now, GROUP, candidate, &mut out) else { break };
            host.serves = verdict == Verdict::Won;
            host.suspension = (!host.serves).then(|| Suspension::new(now));
        }
        world.has_other_served |= host.serves && ix != HOLDER;
        if let Some(suspension) = &mut host.suspension {
            let is_deposed = self.mutant == Some(Mutant::LapseDeposes);
            suspension.observe(if is_deposed {
                Some(now)
            } else {
                host.lease.held_elsewhere_at(now, GROUP)
            });
            world.has_ended_connections |= now >= suspension.ends_at();
        }
        out
    }

    fn messages(&self, actions: Vec<Action>) -> BTreeMap<usize, Vec<Entry>> {
        let mut messages: BTreeMap<usize, Vec<Entry>> = BTreeMap::new();
        for action in actions {
            let Action::Send { to, mut entry } = action else { continue };
            if let (Some(Mutant::NoFirstChance), Payload::Report(report)) =
                (self.mutant, &mut entry.payload)
            {
                report.holds = Duration::ZERO;
            }
            // The record stays as it is.
            if entry.payload != Payload::LongRestarts {
                messages.entry(to.index()).or_default().push(entry);
            }
        }
        messages
    }

    fn run(&self, world: &mut World, ticks: usize) {
        for _ in 0..ticks {
            world.now += TICK;
            let running = (0..3).filter(|ix| world.hosts[*ix].fault != Some(Fault::Paused));
            let mut events: VecDeque<_> = running.map(|ix| (ix, None)).collect();
            while let Some((ix, message)) = events.pop_front() {
                for (to, entries) in self.messages(self.step(world, ix, message)) {
                    if world.hosts[ix].fault.is_none() && world.hosts[to].fault.is_none() {
                        let head = world.hosts[ix].lease.head(world.now);
                        events.push_back((to, Some((ix, Message { head, entries }))));
                    }
                }
            }
            let open =
                world.hosts.iter().filter_map(|host| host.lease.held_until(world.now, GROUP));
            world.had_two_gates |= open.count() > 1;
        }
    }
}

impl Model for Scene {
    type State = World;
    /// The hosts that return, one bit each.
    type Action = u8;

    fn init_states(&self) -> Vec<World> {
        let hosts = (0..3).map(host).collect();
        let mut world = World {
            now: Instant::BOOT,
            step: 0,
            hosts,
            has_other_served: false,
            has_ended_connections: false,
            had_two_gates: false,
        };
        self.run(&mut world, 50);
        assert!(world.hosts[HOLDER].serves);
        world.hosts.iter_mut().for_each(|host| host.is_candidate = true);
        self.run(&mut world, 20);
        let mut states = Vec::new();
        for of_holder in [Fault::CutOff, Fault::Paused] {
            for of_backups in [Fault::CutOff, Fault::Paused] {
                // Each begins at another moment between two renewals.
                self.run(&mut world, 3);
                let mut state = world.clone();
                for (ix, host) in state.hosts.iter_mut().enumerate() {
                    host.fault = Some(if ix == HOLDER { of_holder } else { of_backups });
                }
                states.push(state);
            }
        }
        states
    }

    fn actions(&self, world: &World, actions: &mut Vec<u8>) {
        let away: u8 = (0..3).filter(|ix| world.hosts[*ix].fault.is_some()).map(|ix| 1 << ix).sum();
        if away != 0 {
            let least = if world.step == LAST_RETURN { away } else { 0 };
            actions.extend((least..=away).filter(|returning| returning & !away == 0));
        }
    }

    fn next_state(&self, last: &World, returning: u8) -> Option<World> {
        let mut world = last.clone();
        for (ix, host) in world.hosts.iter_mut().enumerate() {
            if returning & 1 << ix != 0 {
                (host.fault, host.returned) = (None, world.step);
            }
        }
        world.step += 1;
        let ticks = if is_over(&world) { 60 } else { TICKS_PER_STEP };
        self.run(&mut world, ticks);
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONE_GATE, |_, w: &World| !w.had_two_gates),
            Property::always(KEEPS_CONNECTIONS, |_, w: &World| {
                w.has_other_served || !w.has_ended_connections
            }),
            Property::always(FIRST_CHANCE, |_, w: &World| {
                let is_late =
                    w.hosts[HOLDER].returned > w.hosts[0].returned.max(w.hosts[1].returned);
                !is_over(w) || is_late || w.hosts[HOLDER].serves && !w.has_other_served
            }),
            Property::always("a replaced holder ends its connections", |_, w: &World| {
                !is_over(w) || w.hosts[HOLDER].serves || w.has_ended_connections
            }),
            Property::sometimes("another host serves", |_, w: &World| w.has_other_served),
        ]
    }
}

fn is_over(world: &World) -> bool {
    world.hosts.iter().all(|host| host.fault.is_none())
}
