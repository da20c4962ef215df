//! Schedules of clusters whose groups need a proof that a lost holder no longer serves.

use vipd_data::event::Event;
use vipd_formats::config::Lease;

use super::excuses::Excuse;
use super::host::Arrival;
use super::plan::{MS, Mutant, Random, Real, Shape};
use super::power::Mode;
use super::world::World;

/// Three nodes, one group, and one fence device for each node.
fn three_strict_nodes() -> Shape {
    Shape { strict: 1, levels: vec![1], untrusted_clocks: true, ..Shape::three() }
}

/// The cluster for a scene.
pub(crate) fn shape(scene: super::scenes::Scene, random: &mut Random) -> Shape {
    use super::scenes::Scene;
    match scene {
        Scene::FencedHolder => Shape { adverts: random.chance(50), ..three_strict_nodes() },
        Scene::ReturnWhileFenced => {
            let (nodes, witnesses) = random.pick(&[(2, 0), (2, 1), (3, 0), (5, 0)]);
            let levels = if random.chance(30) { vec![1, 2] } else { vec![1] };
            Shape { nodes, witnesses, levels, preempt: random.chance(50), ..three_strict_nodes() }
        }
        Scene::TwoNodesSplit => Shape { nodes: 2, ..three_strict_nodes() },
        Scene::OrdinaryEvents => Shape { nodes: random.pick(&[2, 3]), ..three_strict_nodes() },
        Scene::DeadDevices => Shape { groups: 2, untrusted_clocks: false, ..three_strict_nodes() },
        _ => Shape::draw_strict(random),
    }
}

impl World {
    /// Injects a fault in which only a proof helps, or a fault of a fence device.
    pub(crate) fn fencing_fault(&mut self) {
        let nodes = self.shape.nodes;
        let holder = self.holder().filter(|_| self.random.chance(60));
        let host = holder.unwrap_or_else(|| self.random.below(nodes));
        self.count.faults += 1;
        match self.random.draw(14) {
            0 | 1 if self.shape.untrusted_clocks => {
                self.pause(host);
                if self.random.chance(70) {
                    let long = self.random.between(50, 3000) * MS;
                    self.schedule(host, long, Arrival::Resume);
                }
            }
            2 | 3 if self.shape.untrusted_clocks => self.break_gates(host),
            4 => {
                let mode = self.random.pick(&[
                    Mode::Slow,
                    Mode::Slow,
                    Mode::Fails,
                    Mode::Hangs,
                    Mode::Stuck,
                ]);
                let device = self.random.below(self.shape.levels.len());
                self.note(host, || format!("its device {device} is now {mode:?}"));
                self.grid.outlets[host][device].mode = mode;
            }
            5 => {
                let from = self.random.below(self.hosts.len());
                let device = self.random.below(self.shape.levels.len());
                self.note(host, || format!("its device {device} cannot be reached by {from}"));
                self.grid.outlets[host][device].unreachable[from] = true;
            }
            6 => self.repair_devices(),
            7 => {
                let soon = self.random.draw(300 * MS);
                let at_work = (0..nodes).find(|v| self.is_being_fenced(*v)).unwrap_or(host);
                self.schedule(at_work, soon, Arrival::PowerButton);
            }
            8 => {
                let to = self.random.below(nodes);
                self.order_fence(to, host);
            }
            9 => {
                let off = (0..nodes).find(|h| !self.hosts[*h].powered);
                let to = self.random.below(nodes);
                if let Some(off) = off {
                    self.confirm(to, off);
                }
            }
            10 => {
                let by = self.fencing_host().unwrap_or(host);
                let remembers = self.random.chance(50);
                self.crash(by, remembers);
            }
            11 => self.isolate(host),
            12 => {
                self.power_off(host);
                if self.random.chance(50) {
                    let back = self.random.between(60, 2500) * MS;
                    self.schedule(host, back, Arrival::PowerOn);
                }
            }
            _ => self.heal(),
        }
    }

    /// Whether every group is held within this time. Now and then an operator switches on the hosts
    /// that were powered off by an earlier order.
    pub(crate) fn recovers_within(&mut self, limit: Real) -> bool {
        let (end, gone) = (self.now + limit, self.gone);
        while self.now < end && !self.has_failed() {
            for host in 0..self.names.len() {
                if gone != Some(host) && !self.is_out(host) {
                    self.press_power_button(host);
                }
            }
            if self.run_until(3_000 * MS, Self::all_held) {
                return true;
            }
        }
        false
    }

    /// If one host was left with the only vote, a majority of the hosts is not enough: it may be the
    /// failed one, or wait for that after its boot. See docs/internals/safety.md. Returns whether that is the
    /// case, and an operator ends it who switches the failed host off and confirms that.
    fn recovers_with_operator(&mut self) -> bool {
        let Some(gone) = self.gone else { return false };
        let has_one_voter = |host: usize| {
            let record = self.hosts[host].stored.record.record.as_ref();
            record.is_some_and(|record| record.voters.len() == 1 || record.next.len() == 1)
        };
        if !(0..self.names.len()).filter(|host| *host != gone).all(has_one_voter) {
            return false;
        }
        self.oracle.excuses.insert(Excuse::OperatorNeeded);
        self.power_off(gone);
        self.run(3000 * MS);
        super::losses::confirm_silent(self);
        self.recovers_within(40_000 * MS)
    }

    /// Repairs everything except one host, which fails completely. The others are a majority, and
    /// its fence devices work. Returns whether there is such a host.
    fn repair_all_but_one(&mut self) -> bool {
        let enough = self.names.len() >= 3 && self.files.len() == 1 && self.shape.limit > 3;
        let seen = self.hosts.iter().all(|h| h.stored.record.record.is_some());
        if !enough || !seen || self.random.chance(50) {
            return false;
        }
        self.repair();
        let nodes = self.shape.nodes;
        let host = self.holder().unwrap_or_else(|| self.random.below(nodes));
        self.gone = Some(host);
        match self.random.draw(4) {
            0 if self.shape.untrusted_clocks => self.pause(host),
            1 if self.shape.untrusted_clocks => self.break_gates(host),
            2 => self.isolate(host),
            _ => {
                self.kill(host);
                self.note(host, || "its daemon does not start again".to_owned());
            }
        }
        true
    }
}

pub(crate) fn random_fencing_faults(world: &mut World, kinds: &mut [u64; super::faults::KINDS]) {
    if world.random.chance(80) {
        super::scenes::wait_for_holders(world);
        // Long enough for every host to have a majority, which it needs to fence.
        if world.random.chance(80) {
            world.run(3_200 * MS);
        }
    }
    if world.random.chance(20) {
        world.kernel_fails = world.random.draw(15);
    }
    let gap = world.random.pick(&[20, 100, 250, 600]) * MS;
    for _ in 0..world.random.between(3, 14) {
        if world.random.chance(30) {
            kinds[world.fault()] += 1;
        } else {
            world.fencing_fault();
        }
        let pause = world.random.draw(gap);
        world.run(pause);
        if world.has_failed() {
            return;
        }
    }
    if world.repair_all_but_one() {
        let since = world.now;
        if !world.recovers_within(40_000 * MS) && !world.recovers_with_operator() {
            world.fail("recovery: not every group is held while one host has failed");
        }
        world.oracle.slowest = world.oracle.slowest.max(world.now - since);
    }
    world.gone = None;
    world.repair();
    world.check_recovery();
}

/// The longest time from the loss of a holder to its successor, with working devices: the vote, the
/// detection, the exchange between the voters, the wait before fencing, and the fence agent.
fn fenced_takeover_limit(world: &World) -> Real {
    let vote = world.vote();
    3 * vote + vote / u64::from(Lease::DRIFT) * 2 + 800 * MS
}

/// The holder becomes unreachable. For all that the others know, it may serve for ever.
pub(crate) fn fenced_holder(world: &mut World) {
    super::scenes::wait_for_holders(world);
    world.run(3_200 * MS);
    let Some(holder) = world.holder() else { return };
    world.grid.one_at_a_time = true;
    match world.random.draw(3) {
        0 => {
            world.pause(holder);
            let long = world.random.between(300, 2500) * MS;
            world.schedule(holder, long, Arrival::Resume);
        }
        1 => world.break_gates(holder),
        _ => world.isolate(holder),
    }
    world.gone = Some(holder);
    let limit = fenced_takeover_limit(world);
    let off = world.grid.count.off;
    // If the machine runs again in time, no proof is needed.
    let back = world.hosts[holder].paused_since.is_none();
    if back || world.mutant != Mutant::None {
        let took = world.expect_successor(holder, limit, "service");
        world.oracle.slowest = world.oracle.slowest.max(took);
        if world.grid.count.off == off && !world.has_failed() && world.mutant == Mutant::None {
            world.fail("proof-first: another host serves, but the holder was not powered off");
        }
    }
    world.run(3_000 * MS);
    world.repair();
    world.check_recovery();
}

/// The holder is lost, and returns before, while or after a slow agent switches it off.
pub(crate) fn return_while_fenced(world: &mut World) {
    super::scenes::wait_for_holders(world);
    world.run(3_200 * MS);
    let Some(holder) = world.holder() else { return };
    world.grid.has_steady_fencer = true;
    world.grid.slow = Some((500, 4000));
    if world.random.chance(30) {
        world.grid.outlets[holder][0].mode = world.random.pick(&[Mode::Hangs, Mode::Stuck]);
    }

    // One of two nodes that is only cut off would go on serving, and fence the other.
    let is_pair = world.names.len() == 2;
    if is_pair || world.random.chance(50) {
        world.freeze(holder, 60_000 * MS);
    } else {
        world.isolate(holder);
    }
    if world.random.chance(80) {
        world.run_until(8_000 * MS, |world| world.is_being_fenced(holder));
    }
    let away = world.random.draw(3_000 * MS);
    world.run(away);

    world.heal();
    if world.hosts[holder].is_frozen(world.now) {
        world.hosts[holder].frozen_until = world.now;
        world.thaw(holder);
    }
    world.run(5_000 * MS);
    if !world.run_until(5_000 * MS, World::all_held) && !world.has_failed() {
        world.fail("service: no host serves after the agent has ended");
    }

    world.grid.slow = None;
    world.run(5_000 * MS);
    world.repair();
    world.check_recovery();
}

/// Two nodes lose their connection. One of them must continue to serve.
pub(crate) fn two_nodes_split(world: &mut World) {
    let holder = super::scenes::wait_for_holders(world);
    let kind = world.random.draw(3);
    match kind {
        0 => world.pause(holder),
        1 => world.break_gates(holder),
        _ => world.isolate(holder),
    }
    for _ in 0..300 {
        world.run(10 * MS);
        if (0..2).all(|h| !world.hosts[h].powered) {
            return world.fail("one-survivor: both nodes are off");
        }
    }
    if kind == 2 && world.holder() != Some(holder) {
        world.fail("holder-survives: the holder was fenced");
    }
    if !world.all_held() {
        world.fail("service: neither node serves");
    }
    world.repair();
    world.check_recovery();
}

/// A host is stopped, a connection fails for a moment, or two of three nodes do not reach each
/// other.
pub(crate) fn ordinary_events(world: &mut World) {
    let holder = super::scenes::wait_for_holders(world);
    // Long enough for every node to be able to fence.
    world.run(3_200 * MS);
    let off = world.grid.count.off;
    let nodes = world.shape.nodes;
    let other = (holder + 1) % nodes;
    match world.random.draw(5) {
        4 => restart_beside_a_stopped_node(world, holder, other),
        0 => world.deliver(holder, Event::Stop),
        1 => world.deliver(other, Event::Stop),
        2 if nodes > 2 => {
            world.cut(holder, other);
            world.cut(other, holder);
        }
        _ => {
            world.isolate(holder);
            let short = world.random.between(10, 350) * MS;
            world.run(short);
            world.heal();
        }
    }
    world.run(3_000 * MS);
    if world.grid.count.off != off {
        world.fail("spare-healthy: a healthy host was powered off");
    }
    if !world.all_held() {
        world.fail("service: no host serves");
    }
}

/// vipd is stopped on one node. Then another voter reboots; of two nodes, the holder is restarted
/// too slowly to keep its lease.
fn restart_beside_a_stopped_node(world: &mut World, holder: usize, stopped: usize) {
    world.deliver(stopped, Event::Stop);
    world.run(1_000 * MS);
    if let Some(third) = (0..world.hosts.len()).find(|host| ![holder, stopped].contains(host)) {
        world.power_off(third);
        world.schedule(third, 1_000 * MS, Arrival::PowerOn);
    } else {
        world.kill(holder);
        world.schedule(holder, 1_000 * MS, Arrival::Start);
    }
    world.run(5_000 * MS);
}

/// No host reaches any fence device, and the holder of two groups loses its power. The group with a
/// plain lease is taken over as usual, the other one after an operator has confirmed that the host
/// is off.
pub(crate) fn dead_devices(world: &mut World) {
    let holder = super::scenes::wait_for_holders(world);
    for outlet in world.grid.outlets.iter_mut().flatten() {
        outlet.mode = Mode::Hangs;
    }
    if world.holders(1) != [holder] {
        return;
    }
    world.power_off(holder);
    let limit = super::scenes::takeover_limit(world);
    let other = |w: &World| w.holders(1).first().is_some_and(|h| *h != holder);
    if !world.run_until(limit, other) && !world.has_failed() {
        return world.fail("failover-time: a group with a plain lease waits for a fence device");
    }
    world.run(2_000 * MS);
    if !world.holders(0).is_empty() {
        return world
            .fail("proof-first: another host serves without a proof that the holder is off");
    }
    super::rules::check_status_names_the_command(world, holder);
    let to = (holder + 1) % 3;
    if world.confirm(to, holder) && !world.run_until(1_000 * MS, World::all_held) {
        world.fail("service: a confirmation by the operator does not release the group");
    }
}

#[test]
fn an_answer_that_comes_during_the_fencing_still_corrects_the_advice() {
    let mut world = World::new(0, three_strict_nodes(), Mutant::None, false);
    let holder = super::scenes::wait_for_holders(&mut world);
    world.run(3_200 * MS);
    world.grid.slow_answer = Some(1_500 * MS);
    world.grid.outlets[holder][0].mode = Mode::Stuck;

    world.isolate(holder);
    assert!(world.run_until(2_000 * MS, |world| world.is_being_fenced(holder)));
    let fencer = world.fencing_host().unwrap();
    // The first answer has come by now, but not that to the question after the failure.
    world.run(1_450 * MS);

    let host = &world.hosts[fencer];
    let conditions = format!("{:?}", host.running().status(host.local(world.now)).conditions);
    assert!(conditions.contains("--overrule"), "{conditions}");
}
