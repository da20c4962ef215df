//! Groups change between plain VRRP and a lease, host by host.

use vipd_data::event::Event;
use vipd_formats::config::{Config, Safety};

use super::host::Arrival;
use super::plan::{Affinity, MS, Mutant, Random, Real, Shape};
use super::scenes::wait_for_holders;
use super::world::World;

pub(crate) fn shape(random: &mut Random) -> Shape {
    Shape {
        nodes: random.pick(&[3, 3, 4, 5]),
        groups: random.pick(&[1, 2, 3]),
        interval: random.pick(&[10, 10, 100]),
        equal: random.chance(30),
        affinity: random.pick(&[Affinity::None, Affinity::None, Affinity::Together]),
        ..Shape::three()
    }
}

/// The next file, in which each group has a random safety.
fn next_file(world: &mut World) -> Config {
    let mut config = world.shape.edited_config(&format!("restore-limit = {}\n", world.files.len()));
    let mut safety = Safety::Lease;
    for (ix, group) in config.groups.iter_mut().enumerate() {
        if ix == 0 || group.sync.is_none() {
            safety = world.random.pick(&[Safety::Vrrp, Safety::Lease]);
        }
        group.safety = safety;
    }
    config
}

fn holders(world: &World) -> Vec<Vec<usize>> {
    (0..world.shape.groups).map(|group| world.holders(group)).collect()
}

fn serve_on(world: &mut World, before: &[Vec<usize>], time: Real) {
    if world.run_until(time, |w| holders(w) != before) {
        world.fail("no-gap: a holder stops serving while the safety changes");
    }
}

/// No holder changes, and in the end each group has the safety of the file. Then a lease holds even
/// if the holder is cut off.
pub(crate) fn changes(world: &mut World) {
    wait_for_holders(world);
    // A slow disk may still be storing the first record.
    world.run(1000 * MS);
    for _ in 0..world.random.between(1, 4) {
        let (before, config) = (holders(world), next_file(world));
        let file = world.write_file(config);
        // A host without a lease forgets the epochs.
        world.oracle.votes_lost(0);
        let mut hosts: Vec<_> = (0..world.hosts.len()).collect();
        while !hosts.is_empty() {
            let host = hosts.swap_remove(world.random.below(hosts.len()));
            let mut pause = world.random.pick(&[1, 20, 300, 2000]) * MS;
            if world.random.chance(30) {
                world.hosts[host].file = file;
                world.deliver(host, Event::Restart);
                let start = world.random.between(60, 450) * MS;
                world.schedule(host, start, Arrival::Start);
                // The old daemon may still run then, while it waits for longer leases.
                world.schedule(host, 450 * MS, Arrival::Start);
                pause += 2000 * MS;
            } else {
                world.roll_out_to(host, file, 0);
            }
            let pause = world.random.between(pause / 2, pause);
            serve_on(world, &before, pause);
        }
        serve_on(world, &before, 6000 * MS);
        if world.has_failed() {
            return;
        }
        let wanted = world.files[file].config.groups.iter().map(|group| group.safety.name());
        let wanted: Vec<_> = wanted.collect();
        let is_late = world.hosts.iter().any(|host| {
            let status = host.running().status(host.local(world.now));
            !status.groups.iter().map(|group| group.safety.as_str()).eq(wanted.iter().copied())
        });
        if is_late {
            return world.fail("recovery: a group does not get the safety of the file");
        }
    }
    if world.files[world.latest()].config.groups.iter().all(|group| group.safety.is_leased()) {
        let holder = world.holder().unwrap_or(0);
        world.isolate(holder);
        world.crash(holder, true);
        world.run(4000 * MS);
    }
}

/// The first packet that it reads may be a request for its vote, which it answers with its reports.
#[test]
fn a_paused_backup_reads_the_adverts_of_a_plain_group_before_it_takes_over() {
    for seed in 0..30 {
        let shape = Shape { groups: 2, term: 1000, ..Shape::three() };
        let mut world = World::new(seed, shape, Mutant::None, false);
        let holder = wait_for_holders(&mut world);
        let mut config = world.shape.edited_config("restore-limit = 1\n");
        config.groups[1].safety = Safety::Vrrp;
        world.roll_out(config, 100);
        world.run(6000 * MS);
        let backup = (0..3).find(|host| *host != holder && world.holders(1) != [*host]).unwrap();
        let takeovers = |world: &World| {
            let host = &world.hosts[backup];
            let status = host.running().status(host.local(world.now));
            assert_eq!(status.groups[1].safety.as_str(), "vrrp");
            let mut counters = status.groups[1].elections[0].counters.iter();
            counters.find(|(name, _)| name == "active-transitions").unwrap().1
        };
        let before = takeovers(&world);
        for _ in 0..10 {
            world.freeze(backup, 400 * MS);
            let time = world.random.between(500, 1500) * MS;
            world.run(time);
        }
        assert_eq!((takeovers(&world), &world.oracle.violation), (before, &None), "seed {seed}");
    }
}
