//! Graceful moves, with a lease and in a pair. The world itself fails if two hosts serve with a lease.

mod automatic;

use std::time::Duration;

use vipd_data::event::Event;
use vipd_data::event::decisions::About;
use vipd_data::event::drain::{DrainEvent, DrainOrder, DrainPhase, DrainStatus};
use vipd_data::status::Severity;
use vipd_formats::types::{VoterIx, Voters};
use vipd_operations::requests::drain::{Departure, plan_drains};
use vipd_sim::world::{Fault, World};
use vipd_sim::{order, parse, reload};

const S: Duration = Duration::from_secs(1);
const TERM: Duration = Duration::from_secs(3);
const OLD: usize = 0;
const NEW: usize = 1;

fn file(nodes: usize, keys: &str) -> String {
    let node = |n| format!("[[node]]\nname = 'lb{n}'\naddress = '192.0.2.{n}'\n");
    format!(
        "cluster = {{ name = 'c', secret = '/s', lease = '3s' }}\n{}\
         [[group]]\nname = 'lb'\nvrid = 1\ninterval = '1s'\naddresses = ['192.0.2.9/24']\n{keys}",
        (1..=nodes).map(node).collect::<String>()
    )
}

/// [`OLD`] serves five connections.
fn start(seed: u64, text: &str) -> World {
    let mut world = World::new(seed, parse(text), |_, host| host.drain.connections = Some(0));
    world.run(15 * S);
    world.step(OLD, Event::Move("lb".into(), VoterIx::from_index(OLD)));
    world.run(3 * S);
    world.run_random(S);
    assert_eq!(world.holder(), Some(OLD), "seed {seed}");
    world.hosts.iter_mut().for_each(|host| host.drain.connections = None);
    (world.hosts[OLD].drain.connections, world.hosts[OLD].drain.has_cut) = (Some(5), false);
    world.held_twice = Duration::ZERO;
    world
}

fn each_cluster(keys: &str, test: impl Fn(&mut World)) {
    for seed in 0..(crate::seeds().end / 12).max(4) {
        test(&mut start(seed, &file(2 + usize::from(seed % 2 == 0), keys)));
    }
}

fn to(node: &str) -> Departure {
    Departure::Move { group: "lb".to_owned(), to: node.to_owned() }
}

fn prepare(world: &mut World, departure: &Departure, seconds: u32) {
    let host = world.random.below(world.config.nodes.len());
    for plan in
        plan_drains(&world.config, &world.status(host), departure, Some(seconds)).unwrap().drains
    {
        let (id, order) = (world.random.draw(u64::MAX), plan.order);
        world.step(host, Event::Drain(DrainEvent::Order { group: plan.group.into(), id, order }));
    }
    world.run(S / 20);
    assert_phase(world, host, DrainPhase::Ready);
}

fn begin(world: &mut World, seconds: u32) {
    prepare(world, &to("lb2"), seconds);
    world.step(OLD, Event::Move("lb".into(), VoterIx::from_index(NEW)));
    run_unharmed(world, S);
    assert_eq!(world.holder(), Some(NEW));
}

fn drain(world: &World, host: usize) -> DrainStatus {
    world.group(host).drain.unwrap()
}

#[track_caller]
fn assert_phase(world: &World, host: usize, phase: DrainPhase) {
    assert_eq!(drain(world, host).phase, phase, "seed {}, host {host}", world.seed);
}

fn may_finish(world: &World, host: usize) -> bool {
    world.now < world.hosts[host].drain.finishes_until
}

/// Runs, and checks after each event that the connections of the old host can go on.
#[track_caller]
fn run_unharmed(world: &mut World, time: Duration) {
    let end = world.now + time;
    world.run_until(time, |world| {
        let (seed, old) = (world.seed, world.hosts[OLD].drain);
        assert!(may_finish(world, OLD) && !old.has_cut, "seed {seed}: {:?}", drain(world, OLD));
        for holder in world.holders_of(0).into_iter().filter(|holder| *holder != OLD) {
            assert!(world.hosts[holder].drain.forwards_until >= old.finishes_until, "seed {seed}");
        }
        world.now >= end
    });
}

#[track_caller]
fn assert_nothing_is_left(world: &World) {
    world.assert_one_holder();
    for host in &world.hosts {
        assert!(
            host.drain.finishes_until.max(host.drain.forwards_until) <= world.now,
            "seed {}",
            world.seed
        );
    }
}

#[test]
fn the_old_host_keeps_its_connections_until_they_have_ended() {
    each_cluster("", |world| {
        begin(world, 600);
        run_unharmed(world, 30 * S);
        for host in 0..world.config.nodes.len() {
            assert_eq!(drain(world, host).connections, Some(5));
            assert!(world.condition(host, "draining").unwrap().contains("lb1 is finishing 5"));
            assert!(world.group(host).conditions.iter().all(|c| c.severity < Severity::Warn));
        }
        world.assert_clients_follow();
        world.hosts[OLD].drain.connections = Some(0);
        world.run(S);
        assert_phase(world, NEW, DrainPhase::Finished);
        assert!(!world.hosts[NEW].drain.resets && world.held_twice.is_zero());
        assert_nothing_is_left(world);
        world.run(10 * S);
        assert_eq!(world.notes("drained"), world.config.nodes.len());
    });
}

#[test]
fn a_standby_and_a_move_drain_all_groups_that_leave() {
    let partner = "sync = 'both'\n[[group]]\nname = 'b'\nvrid = 2\ninterval = '1s'\n\
                   addresses = ['192.0.2.10/24']\nsync = 'both'\n";
    each_cluster(partner, |world| {
        if world.seed % 4 < 2 {
            begin(world, 600);
        } else {
            prepare(world, &Departure::Standby(Some("lb1".to_owned())), 600);
            world.step(NEW, Event::Decide(order(About::standby("lb1"), true)));
        }
        run_unharmed(world, 10 * S);
        assert!(world.holder().is_some_and(|holder| holder != OLD));
        assert_eq!(world.holders_of(0), world.holders_of(1));
    });
}

#[test]
fn connections_that_remain_or_cannot_be_counted_are_reset_when_the_time_is_up() {
    each_cluster("", |world| {
        let connections = (world.seed % 4 < 2).then_some(5);
        world.hosts[OLD].drain.connections = connections;
        begin(world, 10);
        run_unharmed(world, 89 * S / 10);
        world.run(S / 2);
        assert_phase(world, NEW, DrainPhase::TimeUp);
        assert_eq!(drain(world, NEW).connections, connections);
        assert!(world.hosts[NEW].drain.resets && world.hosts[OLD].drain.has_cut);
        assert_nothing_is_left(world);
    });
}

#[test]
fn pauses_lost_messages_a_reload_and_a_restart_of_the_new_holder_cut_nothing() {
    each_cluster("", |world| {
        begin(world, 600);
        for host in 0..world.config.nodes.len() {
            world.step(host, reload(world.config.clone()));
        }
        let pause = 3 * S / 2;
        for fault in [
            Fault::Stall(OLD, pause),
            Fault::Stall(NEW, pause),
            Fault::Restart(NEW),
            Fault::Loss(5),
        ] {
            world.inject(fault);
            run_unharmed(world, 6 * S);
            assert_phase(world, OLD, DrainPhase::Draining);
        }
    });
}

#[test]
fn the_old_host_is_silent_within_a_term_when_either_host_fails_and_the_drain_then_ends() {
    for host in [OLD, NEW] {
        for fault in [
            Fault::PowerLoss(host),
            Fault::Stall(host, 20 * S),
            Fault::Isolate(host),
            Fault::Stop(host),
        ] {
            each_cluster("", |world| {
                begin(world, 600);
                world.run_random(S);
                world.inject(fault);
                world.run(TERM + S / 100);
                assert!(!may_finish(world, OLD), "seed {}: {fault:?}", world.seed);
                world.run(8 * S);
                assert!(drain(world, OLD + NEW - host).is_over());
                assert!(host == NEW || world.hosts[NEW].drain.resets);
                world.repair();
                world.run(20 * S);
                assert_nothing_is_left(world);
            });
        }
    }
}

#[test]
fn a_group_that_returns_finds_its_old_connections() {
    each_cluster("", |world| {
        begin(world, 600);
        let second = plan_drains(&world.config, &world.status(NEW), &to("lb1"), Some(60));
        assert!(second.unwrap_err().contains("one draining host at a time"));
        world.step(NEW, Event::Move("lb".into(), VoterIx::from_index(OLD)));
        world.run(2 * S);
        assert_phase(world, NEW, DrainPhase::Returned);
        assert!(!world.hosts[OLD].drain.has_cut && world.hosts[OLD].drain.resets);
        world.assert_clients_follow();
        assert_nothing_is_left(world);
    });
}

#[test]
fn connections_that_end_with_their_proxy_do_not_count_as_finished() {
    each_cluster("proxy = { unit = 'nginx.service' }\n", |world| {
        begin(world, 600);
        world.inject(Fault::BreakProxy(OLD));
        world.hosts[OLD].drain.connections = Some(0);
        world.run(2 * S);
        assert_phase(world, NEW, DrainPhase::Broken);
        assert!(drain(world, NEW).text.contains("5 connection(s) to lb, because the proxy on lb1"));
    });
}

#[test]
fn a_drain_without_its_move_changes_nothing() {
    each_cluster("", |world| {
        prepare(world, &to("lb2"), 600);
        world.run(10 * S);
        assert_phase(world, NEW, DrainPhase::Cancelled);
        assert!(!world.hosts[OLD].drain.has_cut);
        world.step(OLD, Event::Move("lb".into(), VoterIx::from_index(NEW)));
        world.run(S);
        assert_nothing_is_left(world);
    });
}

#[test]
fn a_successor_that_cannot_pass_packets_on_is_named_before_anything_moves() {
    let refusal = |spoil: &dyn Fn(&mut World)| {
        let mut world = start(1, &file(3, ""));
        spoil(&mut world);
        let order = DrainOrder {
            successors: Voters::NONE.with(VoterIx::from_index(NEW)),
            seconds: 60,
            is_automatic: false,
        };
        world.step(2, Event::Drain(DrainEvent::Order { group: "lb".into(), id: 7, order }));
        world.run(TERM);
        assert_phase(&world, 2, DrainPhase::Refused);
        assert!(world.holder() == Some(OLD) && !world.hosts[OLD].drain.has_cut);
        drain(&world, 2).text
    };
    assert!(refusal(&|world| world.inject(Fault::Mute(NEW))).contains("lb2 does not answer"));
    assert!(
        refusal(&|world| world.step(NEW, Event::Gate(Err("gone".into()))))
            .contains("gate does not work on lb2")
    );
    assert!(
        refusal(&|world| world.step(NEW, reload(parse(&file(3, "stickiness = 7\n")))))
            .contains("lb2 has another file")
    );
    assert!(
        refusal(&|world| world.filters.foreign_sources = true)
            .contains("packets that lb2 would pass on")
    );
    let without_arp = |world: &mut World| {
        let Event::Link(mut link) = world.hosts[NEW].link(vipd_sim::host::ETH0) else {
            unreachable!()
        };
        link.has_arp = false;
        world.step(NEW, Event::Link(link));
    };
    assert!(refusal(&without_arp).contains("lb2 is not on the same Ethernet link"));
}

#[test]
fn a_file_that_needs_a_silent_old_host_is_refused() {
    let status = start(1, &file(3, "")).status(OLD);
    let fenced = file(3, "").replace("[[node]]\n", "[[node]]\nfence = { agent = 'fence_dummy' }\n");
    for (text, why) in [
        (file(3, "proxy = { unit = 'a.service', run = 'active' }\n"), "run on one host only"),
        (
            file(3, "[[check]]\npatroni = ['http://127.0.0.1:8008']\neffect = 'require'\n"),
            "take writes",
        ),
        (file(3, "expire = true\n"), "BGP"),
        (fenced, "fencing"),
    ] {
        for departure in [to("lb2"), Departure::Standby(None)] {
            let refusal = plan_drains(&parse(&text), &status, &departure, Some(60)).unwrap_err();
            assert!(refusal.contains(why), "{refusal}");
        }
    }
}

/// Operators order drains at random moments, without waiting for their preparation.
#[test]
fn random_faults_leave_one_holder_and_no_drain() {
    let mut drains = 0;
    for seed in crate::seeds() {
        let nodes = 2 + usize::from(seed % 2 == 0);
        let keys = if seed % 4 < 2 { "" } else { "graceful = '5s'\npreempt = true\n" };
        let mut world = start(seed, &file(nodes, keys).replace("9/24'", "9/24', '192.0.2.10/24'"));
        for id in 0..12 {
            let (host, next) =
                (world.random.below(nodes), VoterIx::from_index(world.random.below(nodes)));
            let order =
                DrainOrder { successors: Voters::NONE.with(next), seconds: 5, is_automatic: false };
            world.step(host, Event::Drain(DrainEvent::Order { group: "lb".into(), id, order }));
            world.run_random(S / 100);
            world.step(host, Event::Move("lb".into(), next));
            world.run_random(S / 2);
            let fault = world.draw_fault();
            world.inject(fault);
            world.run_random(4 * S);
            assert!(world.hosts.iter().all(|host| host.drain.finishes_until <= world.now + TERM));
            world.repair();
            world.run_random(2 * S);
        }
        world.run(40 * S);
        assert_nothing_is_left(&world);
        drains += world.notes("draining");
    }
    assert!(drains > crate::seeds().count(), "only {drains} drains began");
}
