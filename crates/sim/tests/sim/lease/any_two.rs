//! Hosts stop, crash and boot in any order, and sooner than they would lose their votes.

use vipd_data::event::Event;

use super::excuses::Excuse;
use super::losses::{confirm_silent, expect_holder, running};
use super::plan::{MS, Mutant, Random, Real, Shape};
use super::scenes::{Scene, serves_on, wait_for_holders};
use super::world::World;

/// How many hosts stop, crash or boot in a schedule of [`every_order`].
const STEPS: u32 = 5;
/// The number of such orders: in each step one of three hosts boots, or it stops or crashes.
pub(crate) const ORDERS: u64 = count(3, STEPS);
/// Nobody serves for longer than this while a majority runs.
const LIMIT: Real = 5000 * MS;

/// The number of orders of so many steps, if so many hosts run at first.
const fn count(running: u64, steps: u32) -> u64 {
    if steps == 0 {
        return 1;
    }
    let losses = if running == 0 { 0 } else { 2 * running * count(running - 1, steps - 1) };
    let boots = if running == 3 { 0 } else { (3 - running) * count(running + 1, steps - 1) };
    losses + boots
}

pub(crate) fn shape(scene: Scene, seed: u64, random: &mut Random) -> Shape {
    let three = Shape { adverts: false, ..Shape::three() };
    let default = Shape { voter_timeout: three.config_of_file().voter_timeout, ..three.clone() };
    let (nodes, witnesses) = random.pick(&[(3, 0), (2, 1)]);
    match scene {
        Scene::LoneBoot => Shape { nodes, witnesses, ..three },
        Scene::WitnessStops if random.chance(50) => {
            Shape { nodes: 2, witnesses: 1, strict: 1, levels: vec![1], ..default }
        }
        Scene::WitnessStops => Shape { nodes: 2, witnesses: 1, ..default },
        _ => {
            // Each of these clusters gets every order.
            let kind = seed % KINDS;
            let (nodes, witnesses) = if kind.is_multiple_of(2) { (3, 0) } else { (2, 1) };
            match kind / 2 {
                0 => Shape { nodes, witnesses, ..default },
                1 => Shape { nodes, witnesses, voter_timeout: None, ..default },
                _ => Shape { nodes, witnesses, strict: 1, levels: vec![1], ..default },
            }
        }
    }
}

/// The clusters of [`every_order`]: three nodes, or two and a witness; with the defaults, with fixed
/// voters, and with fencing.
pub(crate) const KINDS: u64 = 6;

#[derive(Clone, Copy, Debug)]
enum Step {
    Stop,
    Crash,
    Boot,
}

/// The first step of order number `order`, and the number of the order of the remaining steps.
fn first_step(world: &World, mut order: u64, steps: u32) -> (usize, Step, u64) {
    let running = running(world);
    for host in 0..3 {
        let (possible, then) = if running.contains(&host) {
            (&[Step::Stop, Step::Crash][..], running.len() - 1)
        } else {
            (&[Step::Boot][..], running.len() + 1)
        };
        for step in possible {
            let orders = count(then as u64, steps - 1);
            if order < orders {
                return (host, *step, order);
            }
            order -= orders;
        }
    }
    unreachable!("there are not so many orders");
}

/// vipd is stopped, and the host is switched off.
fn shut_down(world: &mut World, host: usize) {
    if world.mutant != Mutant::WitnessJustEnds || host < world.shape.nodes {
        world.deliver(host, Event::Stop);
        world.expect(12_000 * MS, |w| w.hosts[host].daemon.is_none(), "vipd does not stop");
    }
    world.power_off(host);
}

/// Whether stops have left the deciding vote with a host that is off: it has the vote of a host that
/// runs, or the only one.
fn stops_left_the_vote_elsewhere(world: &World, has_stopped: bool) -> bool {
    let is_off = |name: &String| world.hosts.iter().any(|h| h.name == *name && h.daemon.is_none());
    let mut running = world.hosts.iter().filter(|host| host.daemon.is_some());
    let names: Vec<_> =
        running.clone().map(|host| vipd_formats::config::name_id(&host.name)).collect();
    let lacks_voters = |host: &super::host::Machine| {
        host.stored.record.record.as_ref().is_some_and(|record| !record.has_quorum_among(&names))
    };
    has_stopped
        && world.shape.voter_timeout.is_some()
        && running.any(|host| host.stored.lent.as_ref().is_some_and(is_off) || lacks_voters(host))
}

/// Plays one of the [`ORDERS`]. Whenever a majority runs, some host must serve.
pub(crate) fn every_order(world: &mut World, seed: u64) {
    wait_for_holders(world);
    // Neighbouring seeds give orders that differ from the first step on.
    let mut order = (seed / KINDS % ORDERS) * 7919 % ORDERS;
    let (mut has_stopped, mut done) = (false, Vec::new());
    for steps in (1..=STEPS).rev() {
        let (host, step, rest) = first_step(world, order, steps);
        order = rest;
        done.push((host, step));
        has_stopped |= matches!(step, Step::Stop);
        match step {
            Step::Stop => shut_down(world, host),
            Step::Crash => world.power_off(host),
            Step::Boot => world.power_on(host),
        }
        let pause = world.random.pick(&[300, 1000, 2000]) * MS;
        world.run(pause);
        // A fence device that is asked again after 10 s reports that a lost host is off.
        let fencing = if world.shape.strict > 0 { 10_000 * MS } else { 0 };
        let is_due = |w: &World| running(w).len() >= 2;
        let is_fine = |w: &World| {
            w.holder().is_some() || !is_due(w) || stops_left_the_vote_elsewhere(w, has_stopped)
        };
        if !world.run_until(LIMIT + fencing - pause, is_fine) {
            world.fail(format!("any-two: two hosts run, and nobody serves after {done:?}"));
        } else if world.holder().is_none() && is_due(world) {
            world.oracle.excuses.insert(Excuse::VoteLeftBehind);
        }
        if world.has_failed() {
            return;
        }
    }
}

/// The node that does not serve and the witness are shut down, in either order.
pub(crate) fn witness_stops(world: &mut World) {
    let holder = wait_for_holders(world);
    world.run(2000 * MS);
    let mut others = [1 - holder, 2];
    others.rotate_left(world.random.below(2));
    for host in others {
        shut_down(world, host);
        let pause = world.random.pick(&[1, 100, 3000]) * MS;
        serves_on(world, holder, pause, "the others are shut down");
    }
    serves_on(world, holder, 3000 * MS, "the others are off");
    for host in others {
        world.power_on(host);
    }
    // They wait for a vote after their boot, and for another one between two changes of the record.
    let time_to_return = (8000 * MS).max(3 * world.vote());
    serves_on(world, holder, time_to_return, "the others boot");
    world.power_off(holder);
    expect_holder(world, LIMIT, "the hosts had returned and the holder failed");
}

/// The host with the only vote crashes, and the others go on after a confirmation. It boots, and
/// hears nobody for a long time.
pub(crate) fn lone_boot(world: &mut World) {
    let first = wait_for_holders(world);
    let (next, away) = if first == 2 { (0, 1) } else { (1 - first, 2) };
    world.power_off(away);
    serves_on(world, first, 14_000 * MS, "a host is off");
    world.power_off(first);
    world.power_on(away);
    world.run(4000 * MS);
    confirm_silent(world);
    let holder = expect_holder(world, 6000 * MS, "the confirmation");
    world.isolate(first);
    world.power_on(first);
    serves_on(world, holder, 8000 * MS, "the old holder boots and hears nobody");
    // With the others off, an operator can let it serve.
    if world.random.chance(30) {
        world.power_off(next);
        world.power_off(away);
        world.run(1000 * MS);
        confirm_silent(world);
        expect_holder(world, LIMIT, "the confirmation on the host that has booted");
        // A restart does not ask for it again.
        world.kill(first);
        world.run(2000 * MS);
        world.start(first);
        expect_holder(world, LIMIT, "a restart of vipd");
    } else {
        world.heal();
        serves_on(world, holder, 5000 * MS, "the old holder hears the others");
    }
}
