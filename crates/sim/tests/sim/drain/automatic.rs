//! What the key `graceful` does in emergencies, in a shutdown, and where a drain would do harm.

use vipd_formats::config;

use super::*;

const KEY: &str = "graceful = '30s'\n";

fn has_ended(world: &World, host: usize) -> bool {
    world.hosts[host].daemon.is_none()
}

fn shut_down(world: &mut World) -> usize {
    world.step(OLD, Event::Shutdown);
    world.run(S);
    world.holder().filter(|holder| *holder != OLD).unwrap()
}

#[track_caller]
fn assert_skipped(world: &World, why: &str) {
    let mut notes =
        world.hosts[OLD].notes.iter().filter(|note| note.kind.as_str() == "drain-skipped");
    assert!(notes.any(|note| note.text.contains(why)), "seed {}: {why}", world.seed);
    assert!(world.hosts[OLD].drain.has_cut && world.notes("draining") == 0);
}

#[test]
fn a_shutdown_waits_for_the_time_of_the_key_at_most_and_leaves_no_standby() {
    each_cluster(KEY, |world| {
        let new = shut_down(world);
        run_unharmed(world, 28 * S);
        world.run(3 * S / 2);
        assert!(has_ended(world, OLD) && world.hosts[new].drain.resets);
        assert_phase(world, new, DrainPhase::TimeUp);
        assert!(world.status(new).decisions.is_empty());
    });
}

#[test]
fn a_shutdown_waits_for_a_drain_that_an_operator_has_ordered_but_not_for_ever() {
    for (keys, minutes, waited) in [("", 2, 2), (KEY, 2, 2), (KEY, 60, 20)] {
        let world = &mut start(1, &file(2, keys));
        begin(world, 60 * minutes);
        world.step(OLD, Event::Shutdown);
        run_unharmed(world, (60 * waited - 3) * S);
        world.run_until(5 * S, |world| has_ended(world, OLD));
    }
}

#[test]
fn a_failed_check_does_not_restart_the_proxy_of_a_drain() {
    let keys = "proxy = { unit = 'nginx.service' }\n\
                [[check]]\nhttp = 'http://192.0.2.9/'\nrestart-proxy = true\n";
    each_cluster(keys, |world| {
        world.run(60 * S);
        begin(world, 60);
        world.check(OLD, false);
        run_unharmed(world, 30 * S);
        assert_eq!(world.group(OLD).proxy.unwrap().failures, 0);
    });
}

#[test]
fn a_shutdown_does_not_wait_without_the_key_or_connections_or_a_successor() {
    each_cluster("", |world| {
        shut_down(world);
        assert!(has_ended(world, OLD) && world.notes("draining") == 0);
    });
    each_cluster(KEY, |world| {
        world.hosts[OLD].drain.connections = Some(0);
        shut_down(world);
        world.run_until(S, |world| has_ended(world, OLD));
    });
    each_cluster(KEY, |world| {
        for node in 1..world.config.nodes.len() {
            world.step(node, Event::Decide(order(About::standby(&world.name(node)), true)));
        }
        world.run(S);
        world.step(OLD, Event::Shutdown);
        world.run_until(S, |world| has_ended(world, OLD));
        assert_skipped(world, "no other healthy host");
    });
}

#[test]
fn hosts_that_all_shut_down_at_once_do_not_wait_for_each_other() {
    for spread in [S / 2000, S / 10, 2 * S] {
        each_cluster(KEY, |world| {
            let (count, first) = (world.config.nodes.len(), world.random.below(3));
            for host in first..first + count {
                world.step(host % count, Event::Shutdown);
                world.run_random(spread);
            }
            world.run_until(5 * S, |world| (0..count).all(|host| has_ended(world, host)));
        });
    }
}

#[test]
fn a_shutdown_goes_on_if_the_successor_dies() {
    each_cluster(KEY, |world| {
        let new = shut_down(world);
        world.inject(Fault::PowerLoss(new));
        world.run_until(11 * S, |world| has_ended(world, OLD));
        world.run(10 * S);
        assert_eq!(world.holder().is_some(), world.is_leased(), "the third host serves on");
    });
}

#[test]
fn a_stop_and_a_failed_check_are_immediate() {
    each_cluster(KEY, |world| {
        if world.seed % 4 < 2 {
            shut_down(world);
        }
        world.inject(Fault::Stop(OLD));
        world.run_until(S / 10, |world| has_ended(world, OLD));
    });
    each_cluster(&format!("{KEY}[[check]]\ntcp = '127.0.0.1:80'\n"), |world| {
        world.check(OLD, false);
        world.run_until(S / 2, |world| world.holder().is_some_and(|holder| holder != OLD));
        assert!(world.hosts[OLD].drain.has_cut && world.group(OLD).drain.is_none());
    });
}

#[test]
fn a_drain_that_would_do_harm_becomes_a_plain_move() {
    each_cluster(KEY, |world| {
        world.filters.foreign_sources = true;
        world.step(OLD, Event::Shutdown);
        world.run_until(TERM, |world| has_ended(world, OLD));
        assert_skipped(world, "filters source addresses");
    });
    each_cluster(KEY, |world| {
        world.hosts[OLD].drain.local_use.open = 1;
        shut_down(world);
        assert_skipped(world, "programs or containers on lb1 itself");
    });
    each_cluster(KEY, |world| {
        world.hosts[NEW].drain.has_large_receive = true;
        shut_down(world);
        assert_skipped(world, "card of lb2 has large receive offload");
    });
    each_cluster(&format!("{KEY}[[hook]]\nrun = ['/notify']\n"), |world| {
        shut_down(world);
        assert_skipped(world, "a script is called");
    });
}

#[test]
fn preemption_waits_for_a_running_drain_and_takes_the_partners_along() {
    let keys = format!("{KEY}preempt = true\nsync = 'both'\n");
    let second =
        "[[group]]\nname = 'b'\nvrid = 2\ninterval = '1s'\naddresses = ['192.0.2.10/24']\n";
    each_cluster(&format!("{keys}{second}{keys}"), |world| {
        prepare(world, &Departure::Standby(Some("lb1".to_owned())), 600);
        for is_on in [true, false] {
            world.step(OLD, Event::Decide(order(About::standby("lb1"), is_on)));
            run_unharmed(world, 20 * S);
            assert_eq!(world.holder(), Some(NEW));
        }

        (world.hosts[NEW].drain.connections, world.hosts[NEW].drain.has_cut) = (Some(5), false);
        world.hosts[OLD].drain.connections = Some(0);
        world.run(5 * S);
        assert_eq!([0, 1].map(|address| world.holders_of(address)), [[OLD]; 2]);
        assert!(may_finish(world, NEW) && !world.hosts[NEW].drain.has_cut);
    });
}

#[test]
fn a_group_that_is_spread_again_drains() {
    let keys = format!("{KEY}preempt = true\nspread = 'apart'\n");
    let second =
        "[[group]]\nname = 'b'\nvrid = 2\ninterval = '1s'\naddresses = ['192.0.2.10/24']\n";
    for witness in ["", "[[witness]]\nname = 'tie'\naddress = '192.0.2.3'\n"] {
        let text = file(2, &format!("{keys}{second}{keys}{witness}"));
        let mut world = World::new(1, parse(&text), |_, _| {});
        world.run(60 * S);
        world.inject(Fault::PowerLoss(NEW));
        world.run(20 * S);

        world.hosts[OLD].drain.has_cut = false;
        world.inject(Fault::PowerOn(NEW));
        world.run(20 * S);
        assert_ne!(world.holders_of(0), world.holders_of(1));
        assert!(may_finish(&world, OLD) && !world.hosts[OLD].drain.has_cut);
    }
}

#[test]
fn a_key_without_an_effect_gets_a_warning() {
    let warnings = |keys: &str| {
        let text = file(3, &format!("{KEY}{keys}"));
        config::render(&config::parse(&text).unwrap().1, "vipd.toml", &text, false)
    };
    for (keys, why) in [
        ("proxy = { unit = 'a.service', run = 'active' }", "run on one host only"),
        ("[[check]]\nrun = ['/probe']\neffect = 'require'", "may be what keeps two hosts"),
        ("[[hook]]\nrun = ['/notify']\non = ['backup']", "a script is called"),
        (
            "sync = 's'\n[[group]]\nname = 'b'\nvrid = 2\ninterval = '1s'\naddresses = ['192.0.2.10/24']\nsync = 's'",
            "lacks",
        ),
    ] {
        assert!(warnings(keys).contains(why), "{}", warnings(keys));
    }
    for keys in
        ["[[hook]]\nrun = ['/notify']\non = ['active', 'alert']", "[[hook]]\nurl = 'http://a/'"]
    {
        assert!(!warnings(keys).contains("`graceful`"), "{keys}");
    }
}
