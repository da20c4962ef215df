//! Two groups with `sync` or `spread` and without a lease, while a check of one of them fails and
//! passes.

use std::fmt::Write as _;
use std::time::Duration;

use vipd_sim::world::{Fault, World};

use super::{Affinity, Cluster, seconds, seeds};

/// The name of the check that only the second group has.
const CHECK: &str = "storage";
/// The index of one address of each group.
const ONE_OF_EACH: [usize; 2] = [0, 2];

/// The second group, and the key that connects it with the first.
pub(crate) fn second_group(affinity_mode: Affinity, preempt: bool) -> String {
    let key = match affinity_mode {
        Affinity::Together => "sync",
        Affinity::Apart => "spread",
    };
    let mut text = format!("{key} = \"pair\"\n");
    let _ = write!(
        text,
        "[[group]]\nname = \"h\"\nsafety = \"vrrp\"\nvrid = 8\naddresses = [\"10.0.0.102/32\"]\n\
         interval = \"100ms\"\npreempt = {preempt}\n{key} = \"pair\"\n\
         [[check]]\nname = \"{CHECK}\"\ntcp = \"10.0.9.9:3260\"\ninterval = \"100ms\"\n\
         timeout = \"50ms\"\ngroups = [\"h\"]\n"
    );
    text
}

fn world_with(seed: u64, affinity_mode: Affinity, preempt: bool) -> World {
    Cluster { affinity_mode: Some(affinity_mode), preempt, ..Cluster::three() }.start(seed)
}

/// The holder of each group, once both groups are held and placed as the file demands.
fn settled_holders(world: &World, affinity_mode: Affinity) -> Option<[usize; 2]> {
    let [a, b] = ONE_OF_EACH.map(|address| world.holders_of(address));
    let ([a], [b]) = (&*a, &*b) else { return None };
    ((a == b) == (affinity_mode == Affinity::Together)).then_some([*a, *b])
}

fn assert_placed(world: &World, affinity: Affinity) -> [usize; 2] {
    settled_holders(world, affinity).unwrap_or_else(|| {
        let all = ONE_OF_EACH.map(|address| world.holders_of(address));
        panic!(
            "seed {}: {affinity:?}, but the groups are held by {all:?} at {:?}",
            world.seed, world.now
        )
    })
}

/// Random faults for a minute, including failing checks. Then everything is repaired.
fn survive_random_faults(affinity: Affinity, preempt: bool) {
    // Each seed takes two minutes of simulated time with two groups, so only some seeds are used.
    for seed in seeds().step_by(6) {
        let mut world = world_with(seed, affinity, preempt);
        world.run(seconds(5));
        for _ in 0..20 {
            let host = world.random.below(3);
            let fault = match world.random.draw(6) {
                0 => Fault::CheckFails(host),
                1 => Fault::CheckPasses(host),
                _ => world.draw_fault(),
            };
            world.inject(fault);
            world.run_random(seconds(4));
        }
        world.repair();
        // A host whose check failed often is avoided for a while.
        world.run(seconds(60));
        assert_placed(&world, affinity);
        let moves = world.moves();
        world.run(seconds(60));
        assert_placed(&world, affinity);
        assert_eq!(
            world.moves(),
            moves,
            "seed {seed}: the groups stay where they are in a healthy network"
        );
    }
}

#[test]
fn groups_with_sync_are_on_one_host_after_random_faults() {
    survive_random_faults(Affinity::Together, false);
    survive_random_faults(Affinity::Together, true);
}

#[test]
fn groups_with_spread_are_on_different_hosts_after_random_faults() {
    survive_random_faults(Affinity::Apart, true);
}

/// The deaf host takes both groups and does not give way, which starts a dispute.
#[test]
fn groups_with_spread_are_served_again_after_the_preferred_host_was_deaf() {
    for seed in 0..4 {
        let mut world = world_with(seed, Affinity::Apart, true);
        world.run(seconds(5));
        world.inject(Fault::Deaf(0));
        world.run(seconds(5));
        world.inject(Fault::Heal);
        world.run(seconds(10));
        let moves = world.moves();
        world.run(seconds(5));
        assert_placed(&world, Affinity::Apart);
        assert_eq!(world.moves(), moves, "seed {seed}");
    }
}

/// One failing host is enough to move both groups. They move once and do not move back.
#[test]
fn groups_with_sync_move_together_when_one_check_fails() {
    // Each seed takes five minutes of simulated time.
    for seed in seeds().step_by(6) {
        let mut world = world_with(seed, Affinity::Together, false);
        world.run(seconds(3));
        let [holder, _] = assert_placed(&world, Affinity::Together);
        let moves = world.moves();
        world.run_random(seconds(1));
        world.inject(Fault::CheckFails(holder));
        world.run_until(seconds(1), |w| {
            settled_holders(w, Affinity::Together).is_some_and(|[new, _]| new != holder)
        });
        world.run(seconds(5));
        assert_eq!(world.moves(), moves + 2, "seed {seed}: each group moves once");
        world.inject(Fault::CheckPasses(holder));
        world.run(seconds(300));
        assert_eq!(world.moves(), moves + 2, "seed {seed}: they do not move back");
    }
}

/// If the check fails on every host, no group moves, in whatever order the hosts fail and recover.
#[test]
fn groups_with_sync_stay_if_the_check_fails_on_every_host() {
    for seed in seeds() {
        let mut world = world_with(seed, Affinity::Together, seed % 2 == 0);
        world.run(seconds(3));
        let [holder, _] = assert_placed(&world, Affinity::Together);
        let moves = world.moves();
        for fault in [Fault::CheckFails, Fault::CheckPasses] {
            let first = world.random.below(3);
            let hosts = (0..3).map(|n| (first + n) % 3);
            // The check fails last on the holder, and passes first on it.
            let mut hosts: Vec<_> = hosts.collect();
            hosts.sort_by_key(|h| (*h == holder) == matches!(fault(0), Fault::CheckFails(_)));
            for host in hosts {
                world.inject(fault(host));
                world.run(Duration::from_millis(500));
            }
            world.run(seconds(10));
        }
        assert_eq!(world.moves(), moves, "seed {seed}");
        assert_placed(&world, Affinity::Together);
    }
}

/// The group whose check fails moves to the host without a group, perhaps by way of the other
/// holder. The other group stays.
#[test]
fn a_group_with_spread_moves_to_the_free_host_when_its_check_fails() {
    for seed in seeds() {
        let mut world = world_with(seed, Affinity::Apart, true);
        world.run(seconds(10));
        let [first, second_group] = assert_placed(&world, Affinity::Apart);
        if first != 0 {
            // The preferred host would take the group back as soon as it is free.
            continue;
        }
        let moves = world.moves();
        world.run_random(seconds(1));
        world.inject(Fault::CheckFails(second_group));
        let third = 3 - first - second_group;
        world
            .run_until(seconds(2), |w| settled_holders(w, Affinity::Apart) == Some([first, third]));
        world.run(seconds(5));
        assert_eq!(
            assert_placed(&world, Affinity::Apart),
            [first, third],
            "seed {seed}: the groups stay there"
        );
        assert!(world.moves() <= moves + 2, "seed {seed}: {} moves", world.moves() - moves);
    }
}
