//! Schedules for the rules of fencing (docs/internals/safety.md). For each rule, a mutant shows that the
//! oracle notices if it is violated.

use std::time::Duration;

use vipd_data::event::{Event, FenceEvent, Watchdog};
use vipd_data::status::{Status, WatchdogStatus};

use super::plan::{MS, Mutant, Random, Real, Shape, nanos};
use super::power::Mode;
use super::scenes::{Scene, wait_for_holders};
use super::world::World;

/// The cluster for a scene.
pub(crate) fn shape(scene: Scene, random: &mut Random) -> Shape {
    let strict = Shape { strict: 1, levels: vec![1], ..Shape::three() };
    match scene {
        // The majority is decided by a witness or by a third node.
        Scene::WatchdogReset if random.chance(50) => {
            Shape { nodes: 2, witnesses: 1, watchdog: true, ..strict }
        }
        Scene::WatchdogReset => Shape { watchdog: true, ..strict },
        Scene::NoGateway => Shape { nodes: 2, ..strict },
        Scene::BothServe => Shape { nodes: 2, groups: 2, strict: 2, ..strict },
        _ => Shape { nodes: random.pick(&[2, 3]), ..strict },
    }
}

/// The event that reports an armed watchdog.
pub(crate) fn armed(shape: &Shape) -> Option<Event<'static>> {
    let timeout_us = u64::try_from(super::power::WATCHDOG.as_micros()).unwrap();
    let status = WatchdogStatus { timeout_us, reboots: true, ..WatchdogStatus::default() };
    shape.watchdog.then_some(Event::Watchdog(Watchdog::Armed(status)))
}

/// The event that reports how long the fence devices take, in ms.
pub(crate) fn device_time(longest: u64) -> Event<'static> {
    Event::Fence(FenceEvent::DeviceTime(Duration::from_millis(longest)))
}

/// Waits until every node is able to fence, and returns the holder.
fn wait_until_fencing_is_possible(world: &mut World) -> usize {
    let holder = wait_for_holders(world);
    world.run(3_200 * MS);
    world.holder().unwrap_or(holder)
}

/// The holder loses its power together with its fence device, or it is disconnected and no host
/// reaches the device. The holder's watchdog resets it, and the others wait only for that.
pub(crate) fn watchdog_reset(world: &mut World) {
    let holder = wait_until_fencing_is_possible(world);
    world.grid.outlets.iter_mut().flatten().for_each(|outlet| outlet.mode = Mode::Hangs);
    let is_on = world.random.chance(60);
    if is_on {
        world.isolate(holder);
    } else {
        world.power_off(holder);
    }
    let config = &world.files[world.latest()].config;
    // Until the host counts as silent, the time of its watchdog, a second for the clocks, and the
    // takeover.
    let limit = nanos(config.reset_after().unwrap() + 6 * config.lease.renew) + 2_000 * MS;
    world.expect_successor(holder, limit, "service");
    if is_on && world.grid.resets == 0 {
        world.fail("watchdog-first: another host serves, but the lost holder was not reset");
    }
    world.run(1_000 * MS);
}

/// The holder of two nodes reaches neither the other node nor its gateway.
pub(crate) fn no_gateway(world: &mut World) {
    let holder = wait_until_fencing_is_possible(world);
    world.isolate(holder);
    world.hosts[holder].gateway_lost = true;
    for _ in 0..300 {
        world.run(10 * MS);
        if !world.hosts[1 - holder].powered {
            return world.fail("cut-off-host-waits: a disconnected host fenced the other one");
        }
    }
    if world.holder() != Some(1 - holder) {
        world.fail("service: the connected node does not serve");
    }
}

/// Each of two nodes serves a group, and they lose their connection. Their fence devices take longer
/// than `head-start`, and sometimes fail at first.
pub(crate) fn both_serve(world: &mut World) {
    let holder = wait_until_fencing_is_possible(world);
    let to = vipd_formats::types::VoterIx(u8::try_from(1 - holder).unwrap());
    if world.holders(1) == [holder] {
        world.deliver(holder, Event::Move("g1".into(), to));
        world.run(500 * MS);
    }
    world.grid.slow = Some((600, 1500));
    if world.mutant != Mutant::NoDeviceTime {
        // One node has measured that, and tells the other.
        let host = world.random.below(2);
        world.deliver(host, device_time(1500));
    }
    // Less than the time between two regular reports.
    world.run(300 * MS);
    let turns = [0, 1].map(|host| world.hosts[host].stored.memory.other_node.map(|c| c.turn));
    if turns[0] != turns[1] {
        return world
            .fail(format!("one-survivor: the nodes have turns of different lengths: {turns:?}"));
    }
    let fails = world.random.chance(30);
    for outlet in world.grid.outlets.iter_mut().flatten().filter(|_| fails) {
        outlet.mode = world.random.pick(&[Mode::Fails, Mode::Hangs]);
    }
    world.isolate(holder);
    // Every attempt fails until the repair, and the pauses between them grow.
    let (repair, end) = if fails { (world.random.draw(1_200), 5_000) } else { (0, 800) };
    let mut was_off = [false; 2];
    for turn in 0..end {
        if turn == repair {
            world.repair_devices();
        }
        world.run(10 * MS);
        for (host, was_off) in was_off.iter_mut().enumerate() {
            *was_off |= !world.hosts[host].powered;
        }
        if was_off == [true; 2] {
            return world.fail("one-survivor: both nodes were switched off");
        }
    }
    if !world.all_held() {
        world.fail("service: the remaining node does not serve every group");
    }
}

/// The holder has lost its power, and its fence device reports that.
pub(crate) fn no_power(world: &mut World) {
    let holder = wait_until_fencing_is_possible(world);
    let begun = world.grid.count.begun;
    world.power_off(holder);
    // The vote ends, the host counts as silent, and the device is asked.
    let limit: Real = 2 * world.vote() + 500 * MS;
    let other = |w: &World| w.holder().is_some_and(|h| h != holder);
    let served = world.run_until(limit, other);
    world.run(1_000 * MS);
    if world.grid.count.begun != begun && !world.has_failed() {
        return world.fail("spare-powerless: a host without power was fenced");
    }
    if !served && !world.has_failed() {
        return world.fail("service: the report of the device does not count as a proof");
    }
    if world.shape.nodes == 2 {
        // The other node boots alone.
        world.power_off(1 - holder);
        world.run(100 * MS);
        world.power_on(1 - holder);
        world.expect(
            3_000 * MS,
            World::all_held,
            "service: a node that boots alone does not serve",
        );
    }
}

/// The holder is disconnected and its gates do not close. An operator wrongly confirms that it is
/// off.
pub(crate) fn wrong_confirmation(world: &mut World) {
    let holder = wait_until_fencing_is_possible(world);
    world.grid.outlets.iter_mut().flatten().for_each(|outlet| outlet.mode = Mode::Hangs);
    world.break_gates(holder);
    world.run(1_000 * MS);
    let to = (holder + 1) % world.shape.nodes;
    world.confirm(to, holder);
    world.run(1_000 * MS);
}

/// While no host serves, every host must first show the command that helps.
pub(crate) fn check_status_names_the_command(world: &mut World, lost: usize) {
    let helps = |status: &Status| {
        let first = status.conditions.first();
        first.is_some_and(|c| {
            c.name.as_str() == "nobody-serves" && c.text.contains("`vipctl fence confirm hap")
        })
    };
    let silent = (0..world.shape.nodes).filter(|host| *host != lost).find(|host| {
        let host = &world.hosts[*host];
        let status = host.node().map(|n| n.status(host.local(world.now)));
        status.is_some_and(|status| !helps(&status))
    });
    if let Some(host) = silent.filter(|_| world.mutant == Mutant::None) {
        let name = world.hosts[host].name.clone();
        world.fail(format!(
            "status-helps: no host serves, and {name} does not first show the command that helps"
        ));
    }
}
