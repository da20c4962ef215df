//! Leases of 20 to 50 ms, on links whose queues are short.

use std::time::Duration;

use vipd_data::status::RenewalStatus;
use vipd_formats::config::{Config, Lease};

use super::host::Arrival;
use super::plan::{MS, Mutant, Random, Shape};
use super::scenes::{Scene, check_times, serves_on, wait_for_holders};
use super::world::World;

/// The scenes that are also played with a short lease. In the others, a daemon is killed and must be
/// back before its lease ends, or nothing depends on the lease.
const SCENES: [Scene; 12] = [
    Scene::RandomFaults,
    Scene::RandomFaults,
    Scene::FencingFaults,
    Scene::PowerLoss,
    Scene::Unreachable,
    Scene::Stop,
    Scene::Move,
    Scene::RollOut,
    Scene::LostVotes,
    Scene::LostDisks,
    Scene::FencedHolder,
    Scene::HolderFailure,
];

/// The scene that [`Scene::ShortLease`] plays for this seed.
pub(crate) fn scene(seed: u64) -> Scene {
    Random::new(seed).pick(&SCENES)
}

/// The same cluster with a short lease, on hosts that can keep it.
pub(crate) fn shorten(shape: Shape, random: &mut Random) -> Shape {
    let term = random.pick(&[20, 20, 20, 30, 50]);
    let load = shape.load.min(term * MS / 4);
    Shape { term, queue: random.pick(&[1, 2, 2, 10]), load, ..shape }
}

/// No change of `lease` or `queue-time` interrupts the service.
pub(crate) fn times_changed(world: &mut World) {
    let holder = wait_for_holders(world);
    for _ in 0..2 {
        let mut config = Config::clone(&world.files[world.latest()].config);
        let term = Duration::from_millis(world.random.pick(&[20, 20, 40, 220, 1000]));
        let queue = Duration::from_millis(world.shape.queue + world.random.pick(&[0, 0, 3, 100]));
        config.lease = Lease::new(term, queue);
        let file = world.write_file(config);
        for host in 0..world.hosts.len() {
            let at = world.random.draw(500 * MS);
            world.schedule(host, at, Arrival::Reload(file));
        }
        serves_on(world, holder, 5000 * MS, "the new lease times come into force");
        check_times(world, file);
    }
}

fn renewals(world: &World, host: usize) -> Option<RenewalStatus> {
    let this = &world.hosts[host];
    this.running().status(this.local(world.now)).voting?.renewals
}

#[test]
fn the_status_shows_how_late_renewals_came() {
    for seed in 0..20 {
        let shape = Shape { term: 100, groups: 3, ..Shape::three() };
        let mut world = World::new(seed, shape, Mutant::None, false);
        let holder = wait_for_holders(&mut world);
        let before = renewals(&world, holder).unwrap();
        world.run(1000 * MS);
        let calm = renewals(&world, holder).unwrap();
        assert!((39..=41).contains(&(calm.granted - before.granted)), "{calm:?}, seed {seed}");
        assert!(calm.longest_delay_us < 1000 && calm.late + calm.expired == 0, "{calm:?}");

        // A renewal is due within 25 ms. Whoever pauses, it has no majority until the pause ends.
        let others = [(holder + 1) % 3, (holder + 2) % 3];
        let paused = if seed % 2 == 0 { &[holder][..] } else { &others };
        for host in paused {
            world.freeze(*host, 50 * MS);
        }
        serves_on(&mut world, holder, 500 * MS, "hosts pause for half the lease");
        let paused = renewals(&world, holder).unwrap();
        assert!((24_000..52_000).contains(&paused.longest_delay_us), "{paused:?}, seed {seed}");
        assert_eq!((paused.late, paused.expired), (0, 0), "seed {seed}");

        world.freeze(holder, 400 * MS);
        world.run(1000 * MS);
        let lost = renewals(&world, holder).unwrap();
        assert!(lost.expired == 1 && lost.longest_delay_us > 370_000, "{lost:?}, seed {seed}");
        assert_eq!(world.oracle.violation, None);
    }
}

#[test]
fn idle_backups_send_their_reports_with_their_votes() {
    for seed in 0..20 {
        let shape = Shape { adverts: false, ..Shape::three() };
        let mut world = World::new(seed, shape, Mutant::None, false);
        wait_for_holders(&mut world);
        let before = world.count.datagrams;
        world.run(11_000 * MS);
        // 200 rounds with two requests and two votes, and 100 reports of each backup to the other.
        // Reports of their own to the holder would be 200 more.
        let further = world.count.datagrams - before - 200 * 4 - 100 * 2;
        assert!(further < 200, "{further} further datagrams, seed {seed}");
    }
}

#[test]
fn the_gap_after_a_pause_of_the_holder_begins_with_the_pause() {
    for (seed, term, queue, pause) in [(0, 20, 2, 40), (1, 20, 2, 300), (2, 220, 20, 600)] {
        let shape = Shape { term, queue, ..Shape::three() };
        let mut world = World::new(seed, shape, Mutant::None, false);
        let old = wait_for_holders(&mut world);
        world.freeze(old, pause * MS);
        let outage = world.expect_successor(old, pause * MS, "failover-time") / MS;
        world.run(3000 * MS);
        let new = &world.hosts[world.holder().unwrap()];
        let moved = new.running().status(new.local(world.now)).groups[0].moved.clone().unwrap();
        // The others know the last renewal only from the last report.
        let expected = outage - 1..outage + term.max(50);
        assert!(moved.gap_ms.is_some_and(|gap| expected.contains(&gap)), "{moved:?}, {outage}");
    }
}
