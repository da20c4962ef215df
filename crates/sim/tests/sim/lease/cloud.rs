//! A cloud that is late and fails, and the promises of `attach`.

use std::collections::{BTreeMap, BTreeSet};

use vipd_data::event::Event;
use vipd_data::event::reach::{AgentAnswer, AgentCall, AgentVerb};

use super::host::Arrival;
use super::plan::{MS, Real};
use super::world::World;

const SECOND: Real = 1000 * MS;

#[derive(Debug, Default)]
pub(crate) struct Cloud {
    /// From when on it sends the address to which host. A request counts even if its agent is killed.
    targets: BTreeMap<Real, usize>,
    /// The percentage of calls that fail, and of those that are late.
    errors: u64,
    late: u64,
    may_not_start: BTreeSet<usize>,
    /// When which host called the agent.
    calls: Vec<(Real, usize, AgentVerb)>,
}

impl World {
    pub(crate) fn run_agents(&mut self, host: usize, calls: &[AgentCall]) {
        for &AgentCall { run, verb, .. } in calls {
            self.cloud.calls.push((self.now, host, verb));
            let is_late = self.random.chance(self.cloud.late);
            let fails = self.random.chance(self.cloud.errors);
            let is_denied = verb == AgentVerb::Start && self.cloud.may_not_start.contains(&host);
            if verb == AgentVerb::Start && !self.hosts[host].is_open(self.now, "g0") {
                self.fail("C1: a host without the lease calls start");
            }
            // Some requests work although their answer is an error.
            if verb == AgentVerb::Start && !is_denied && (!fails || is_late) {
                let delay = self.random.draw(if is_late { 15 * SECOND } else { SECOND / 2 });
                self.cloud.targets.insert(self.now + delay, host);
            }
            let answer = match verb {
                _ if fails || is_denied => AgentAnswer::Failed("refused".into()),
                AgentVerb::Start => AgentAnswer::Accepted,
                AgentVerb::Monitor if self.target() == Some(host) => AgentAnswer::Here,
                AgentVerb::Monitor => AgentAnswer::Elsewhere,
            };
            let delay = self.random.draw(if is_late { 5 * SECOND } else { 50 * MS });
            self.later(host, delay, Event::Agent(run, answer));
        }
    }

    fn target(&self) -> Option<usize> {
        self.cloud.targets.range(..=self.now).next_back().map(|(_, host)| *host)
    }

    fn is_attached(&self) -> bool {
        self.holder().is_some() && self.holder() == self.target()
    }

    /// What the status of each host says.
    fn reported(&self) -> Vec<Option<bool>> {
        let statuses = self.hosts.iter().map(|host| host.running().status(host.local(self.now)));
        statuses.map(|status| status.groups[0].attach.as_ref().unwrap().attached).collect()
    }
}

fn started(seed: u64) -> (World, usize) {
    let world = World::routed(seed, 1000, "attach = { agent = 'aws' }");
    assert!(world.is_attached(), "seed {seed}: {:?}", world.oracle.violation);
    let holder = world.holder().unwrap();
    (world, holder)
}

/// To see the waits, run `VIPD_SEEDS=full cargo test --test sim 1000_moves -- --nocapture`.
#[test]
#[allow(clippy::print_stdout, reason = "prints the waits")]
fn the_address_is_with_the_holder_a_minute_after_each_of_1000_moves() {
    let mut waits = Vec::new();
    for seed in crate::seeds::selected(100, 100) {
        let (mut world, _) = started(seed);
        (world.cloud.errors, world.cloud.late) = (30, 30);
        for _ in 0..10 {
            world.unseat(world.holder().unwrap(), 3 * SECOND);
            if world.random.chance(30) {
                // The requests of this holder are still on their way.
                world.run(7 * SECOND);
                world.holder().into_iter().for_each(|holder| world.unseat(holder, 3 * SECOND));
            }
            let mut waited = 0;
            for tenths in 1..=600 {
                world.run(SECOND / 10);
                waited = if world.is_attached() { waited } else { 100 * tenths };
            }
            assert_eq!(
                (world.is_attached(), &world.oracle.violation),
                (true, &None),
                "seed {seed}"
            );
            waits.push(waited);
        }
    }
    waits.sort_unstable();
    let (median, longest) = (waits[waits.len() / 2], waits[waits.len() - 1]);
    println!("attached for good after {median} ms in the median, {longest} ms at most");
}

#[test]
fn the_holder_asks_ever_less_often_and_repairs_a_late_start() {
    let (mut world, holder) = started(1);
    world.run(100 * SECOND);
    let own = world.cloud.calls.iter().filter(|call| call.1 == holder);
    let times: Vec<_> =
        own.skip_while(|call| call.2 != AgentVerb::Start).map(|call| call.0).collect();
    let pauses: Vec<_> =
        times.windows(2).map(|two| (two[1] - two[0] + SECOND / 2) / SECOND).collect();
    assert_eq!(pauses, [1, 1, 2, 4, 8, 16, 30, 30]);
    assert_eq!(world.cloud.calls.iter().filter(|call| call.1 != holder).count(), 2);
    world.cloud.targets.insert(world.now, (holder + 1) % 3);
    assert!(world.run_until(32 * SECOND, World::is_attached));
    assert_eq!(world.holder(), Some(holder));
}

#[test]
fn the_address_leaves_a_host_that_may_ask_but_not_attach() {
    let (mut world, holder) = started(2);
    let denied = (holder + 1) % 3;
    world.cloud.may_not_start.insert(denied);
    world.deliver(holder, Event::Move("g0".into(), world.ix_of(holder, denied).unwrap()));
    world.run(2 * SECOND);
    assert_eq!((world.holder(), world.reported()), (Some(denied), vec![Some(false); 3]));
    world.run(10 * SECOND);
    assert_eq!((world.is_attached(), world.reported()), (true, vec![Some(true); 3]));
}

#[test]
fn the_address_stays_while_the_api_is_down_for_all_and_when_it_returns() {
    for seed in 0..10 {
        let (mut world, holder) = started(seed);
        for errors in [100, 0] {
            world.cloud.errors = errors;
            let time = world.random.between(50, 150) * SECOND;
            assert!(
                !world.run_until(time, |w| w.holder() != Some(holder)),
                "seed {seed}, {errors} %"
            );
        }
    }
}

#[test]
fn a_restart_only_asks() {
    let (mut world, holder) = started(3);
    world.cloud.calls.clear();
    world.deliver(holder, Event::Restart);
    world.schedule(holder, 500 * MS, Arrival::Start);
    world.run(5 * SECOND);
    assert!(world.cloud.calls.iter().all(|call| call.2 == AgentVerb::Monitor));
    assert_eq!((world.holder(), world.reported()), (Some(holder), vec![Some(true); 3]));
}

#[test]
fn a_restart_does_not_hide_that_the_cloud_confirms_nothing() {
    let (mut world, holder) = started(4);
    world.cloud.errors = 100;
    world.deliver(holder, Event::Restart);
    world.schedule(holder, 500 * MS, Arrival::Start);
    world.run(8 * SECOND);
    assert_eq!((world.holder(), world.reported()), (Some(holder), vec![Some(false); 3]));
}
