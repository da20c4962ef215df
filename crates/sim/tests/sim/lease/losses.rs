//! Hosts are lost one after the other, an operator confirms that they are off, and they return.

use vipd_data::event::{Event, FenceEvent};
use vipd_formats::types::VoterIx;

use super::host::Arrival;
use super::plan::{MS, Mutant, Random, Real, Shape};
use super::power::Mode;
use super::scenes::{Scene, serves_on, wait_for_holders, wait_for_strict_voters};
use super::world::World;

/// After this time a silent host has no vote, also with slow disks.
const DROPPED: Real = 14_000 * MS;

pub(crate) fn shape(scene: Scene, random: &mut Random) -> Shape {
    let three = Shape { adverts: false, ..Shape::three() };
    if scene == Scene::MajorityOff {
        return Shape { nodes: random.pick(&[3, 3, 5]), strict: 1, levels: vec![1], ..three };
    }
    let (nodes, witnesses) = random.pick(&[(3, 0), (3, 0), (2, 1), (3, 1), (5, 0), (4, 1)]);
    let plain = Shape { nodes, witnesses, ..three };
    let strict = Shape { strict: 1, levels: vec![1], ..plain.clone() };
    match scene {
        Scene::FencedOneByOne => strict,
        Scene::CrashBesideStopped | Scene::ReturnWithoutHolder | Scene::FencedStops => {
            Shape { nodes: 3, witnesses: 0, ..strict }
        }
        Scene::FencedVotersChange => Shape { untrusted_clocks: true, ..strict },
        Scene::FrozenHolderOutlasts => {
            Shape { nodes: 5, witnesses: 0, untrusted_clocks: true, ..strict }
        }
        _ => plain,
    }
}

pub(crate) fn running(world: &World) -> Vec<usize> {
    (0..world.hosts.len()).filter(|host| world.hosts[*host].daemon.is_some()).collect()
}

pub(crate) fn expect_holder(world: &mut World, limit: Real, when: &str) -> usize {
    if !world.run_until(limit, |w| w.holder().is_some()) {
        world.fail(format!("last-node-serves: nobody serves after {when}"));
    }
    world.holder().unwrap_or(0)
}

/// All hosts boot, some with an empty disk. The holder serves on, and in the end may fail again.
fn all_return(world: &mut World, holder: usize) {
    for host in 0..world.hosts.len() {
        if world.hosts[host].daemon.is_none() {
            world.power_off(host);
            if world.random.chance(15) {
                world.lose_disk(host);
            }
            let pause = world.random.draw(2000 * MS);
            world.schedule(host, pause, Arrival::PowerOn);
        }
    }
    serves_on(world, holder, 12_000 * MS, "the others return");
    world.power_off(holder);
    expect_holder(world, 8000 * MS, "the hosts had returned and the holder failed");
}

/// Confirms on a node that runs that all silent hosts are off.
pub(crate) fn confirm_silent(world: &mut World) {
    let running = running(world);
    let nodes: Vec<_> = running.iter().copied().filter(|host| *host < world.shape.nodes).collect();
    // Two operators may do it at once.
    for _ in 0..2 {
        let on = world.random.pick(&nodes);
        for off in (0..world.hosts.len()).filter(|host| !running.contains(host)) {
            world.deliver(on, Event::Fence(FenceEvent::Confirm(VoterIx::from_index(off))));
        }
    }
}

/// The table of losses: somebody serves, unless the holder crashes while only two nodes are left.
pub(crate) fn one_by_one(world: &mut World) {
    let (mut holder, mut has_stopped) = (wait_for_holders(world), false);
    while running(world).len() > 1 && !world.has_failed() {
        let left = running(world);
        let nodes = left.iter().filter(|host| **host < world.shape.nodes).count();
        let lost = world.random.pick(&left);
        if lost == holder && nodes == 1 {
            continue;
        }
        // With strict votes, a stopped host keeps its vote until the next one stops.
        let must_stop = world.shape.strict > 0 && has_stopped;
        if must_stop && lost >= world.shape.nodes {
            break;
        }
        let is_stop = lost < world.shape.nodes && (world.random.chance(30) || must_stop);
        has_stopped |= is_stop;
        if is_stop {
            world.deliver(lost, Event::Stop);
        } else {
            world.power_off(lost);
        }
        if lost == holder {
            world.run(1000 * MS);
            if left.len() == 2 && !is_stop {
                confirm_silent(world);
            }
            holder = expect_holder(world, 2000 * MS, "the loss of the holder");
        }
        serves_on(world, holder, DROPPED, "other hosts are lost one by one");
        wait_for_strict_voters(world, holder);
    }
    all_return(world, holder);
}

/// Powers off a majority at once. One node at least stays.
fn lose_majority(world: &mut World) {
    wait_for_holders(world);
    let stays = world.random.below(world.shape.nodes);
    while 2 * running(world).len() > world.hosts.len() {
        let lost = world.random.below(world.hosts.len());
        if lost != stays {
            world.power_off(lost);
        }
    }
    world.run(1000 * MS);
}

/// The hosts that were confirmed off return together, and hear each other before the holder.
pub(crate) fn confirmed(world: &mut World) {
    lose_majority(world);
    confirm_silent(world);
    // Hosts pause for some seconds between two eras, and these have only just begun the first.
    let holder = expect_holder(world, 5000 * MS, "the confirmation");
    serves_on(world, holder, 4000 * MS, "the others are off");
    let (left, hosts) = (running(world), world.hosts.len());
    for host in (0..hosts).filter(|host| !left.contains(host)) {
        for other in &left {
            world.cut(host, *other);
            world.cut(*other, host);
        }
        if world.random.chance(30) {
            world.lose_disk(host);
        }
        world.power_on(host);
    }
    let unheard = if world.mutant == Mutant::ReturnUnheard { 5000 } else { 1000 };
    serves_on(world, holder, unheard * MS, "the others boot");
    world.heal();
    if world.shape.nodes == 3 && hosts == 3 {
        serves_on(world, holder, 8000 * MS, "the others get their votes");
        // The second one lends its vote, and must use it itself as soon as it is back.
        let others = [1, 2].map(|n| (holder + n) % hosts);
        for other in others {
            world.deliver(other, Event::Stop);
            serves_on(world, holder, 1000 * MS, "the others are stopped");
        }
        world.start(others[1]);
        serves_on(world, holder, 2000 * MS, "a stopped host starts");
    }
    all_return(world, holder);
}

/// With `lease+fence`, the devices confirm it.
pub(crate) fn majority_off(world: &mut World) {
    lose_majority(world);
    let holder =
        expect_holder(world, 20_000 * MS, "the devices could report that the others are off");
    serves_on(world, holder, 3000 * MS, "the others are off");
    all_return(world, holder);
}

/// Random faults hit the hosts while one of them loses its vote, and while it gets it back.
pub(crate) fn faults_while_voters_change(world: &mut World) {
    wait_for_holders(world);
    let lost = world.random.below(world.hosts.len());
    world.isolate(lost);
    let silence = world.random.between(10_200, 11_500) * MS;
    world.run(silence);
    for _ in 0..world.random.between(3, 14) {
        if world.shape.strict > 0 && world.random.chance(60) {
            world.fencing_fault();
        } else {
            world.fault();
        }
        let pause = world.random.draw(300 * MS);
        world.run(pause);
    }
    // An operator does not remove the host that has the only vote.
    let first = vipd_formats::config::Config::clone(&world.files[0].config);
    world.write_file(first);
    world.repair();
    world.check_recovery();
}

/// The holder's clock stands still, so its gate stays open, and no fence device works. The other
/// hosts lose their disks one by one. New voters would know nothing of the holder.
pub(crate) fn frozen_holder_outlasts(world: &mut World) {
    let holder = wait_for_holders(world);
    world.grid.outlets.iter_mut().flatten().for_each(|outlet| outlet.mode = Mode::Hangs);
    world.pause(holder);
    for host in (0..world.hosts.len()).filter(|host| *host != holder) {
        world.power_off(host);
        world.lose_disk(host);
        world.power_on(host);
        world.run(6000 * MS);
    }
    world.resume(holder);
    world.run(300 * MS);
    world.repair();
    world.check_recovery();
}

/// vipd is stopped on one node for a long time. Then the holder crashes, and boots again.
pub(crate) fn crash_beside_a_stopped_node(world: &mut World) {
    let holder = wait_for_holders(world);
    world.deliver((holder + 1) % 3, Event::Stop);
    serves_on(world, holder, DROPPED, "a node is stopped");
    world.power_off(holder);
    world.schedule(holder, 3000 * MS, Arrival::PowerOn);
    world.run(12_000 * MS);
    expect_holder(world, 1000 * MS, "the holder has booted");
    if world.grid.count.off > 0 {
        world.fail("spare-healthy: the stopped node was fenced");
    }
}

/// Two nodes lose their power one after the other, and the third one goes on. The two boot, and
/// reach each other and the fence devices, but not the holder.
pub(crate) fn return_without_the_holder(world: &mut World) {
    let first = wait_for_holders(world);
    let (left, dropped) = ((first + 1) % 3, (first + 2) % 3);
    world.power_off(dropped);
    serves_on(world, first, DROPPED, "a node is off");
    wait_for_strict_voters(world, first);
    world.power_off(first);
    expect_holder(world, 20_000 * MS, "the devices could report that the others are off");
    world.isolate(left);
    world.power_on(first);
    world.power_on(dropped);
    serves_on(world, left, 15_000 * MS, "the others boot and do not hear it");
}

/// vipd is stopped on two of three nodes, on the second one as soon as the first one has ended.
pub(crate) fn two_stops(world: &mut World) {
    let mut holder = wait_for_holders(world);
    world.run(2000 * MS);
    for _ in 0..2 {
        let host =
            if world.random.chance(60) { holder } else { world.random.pick(&running(world)) };
        world.deliver(host, Event::Stop);
        world.run_until(7000 * MS, |w| w.hosts[host].daemon.is_none());
        holder = expect_holder(world, 100 * MS, "a stop");
        // The news of a stop must have arrived, or both stop at the same moment.
        let pause = 2 * MS + world.random.draw(500 * MS);
        serves_on(world, holder, pause, "the others are stopped");
    }
    serves_on(world, holder, 3000 * MS, "the others are stopped");
}
