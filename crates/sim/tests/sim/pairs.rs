//! Two hosts that share a key and have no lease. The third machine of the world is their client.

use std::time::Duration;

use vipd_data::event::Event;
use vipd_data::status::{Cause, Severity};
use vipd_formats::types::VoterIx;
use vipd_sim::client_network::Drops;
use vipd_sim::host::ETH0;
use vipd_sim::world::{Fault, World};
use vipd_sim::{parse, reload};

const S: Duration = Duration::from_secs(1);
/// Hosts that hear each other have one holder after this time and two advert intervals.
const AGREEMENT: Duration = Duration::from_secs(5);
/// A healthy host that reaches the clients serves after this time.
const RECOVERY: Duration = Duration::from_secs(20);
const FAST: &str = "interval = '100ms'\n";
const PATIENT: &str = "interval = '1s'\n";
const CHECK: &str = "[[check]]\ntcp = '127.0.0.1:5000'\n";

fn file(keys: &str) -> String {
    let keys = vipd_sim::rig::with_fast_adverts(keys);
    format!(
        "cluster = {{ name = 'c', secret = '/s' }}\n\
         [[node]]\nname = 'lb1'\naddress = '192.0.2.1'\npriority = 200\n\
         [[node]]\nname = 'lb2'\naddress = '192.0.2.2'\npriority = 100\n\
         [[group]]\nname = 'lb'\nvrid = 1\naddresses = ['192.0.2.9/24']\n{keys}"
    )
}

fn start(seed: u64, text: &str, holder: usize) -> World {
    let mut world = World::new(seed, parse(text), |n, host| {
        host.own.push((ETH0, format!("fe80::{}", n + 1).parse().unwrap()));
    });
    world.clients_network.asks = [true; 3];
    world.clients_network.knows_client = Some(0);
    (0..2).for_each(|host| world.open_client_probe(host));
    world.run(6 * S);
    world.step(0, Event::Move("lb".into(), VoterIx::from_index(holder)));
    world.run(12 * S);
    world.run_random(S);
    assert_served_by(&world, holder);
    world.client_moves = 0;
    world.held_twice = Duration::ZERO;
    world
}

/// Both intervals and both holders, each with several seeds.
fn each_pair(keys: &str, test: impl Fn(&mut World, usize)) {
    for seed in 0..(crate::seeds().end / 6).max(8) {
        let (interval, holder) =
            (if seed % 2 == 0 { FAST } else { PATIENT }, usize::from(seed % 4 < 2));
        test(&mut start(seed, &file(&format!("{interval}{keys}")), holder), holder);
    }
}

fn interval(world: &World) -> Duration {
    world.config.groups[0].interval.duration()
}

fn story(world: &World) -> String {
    let notes =
        (0..2).flat_map(|n| world.hosts[n].notes.iter().map(move |note| (note.at, n, &note.text)));
    let mut notes: Vec<_> = notes.collect();
    notes.sort_by_key(|(at, ..)| *at);
    let last = &notes[notes.len().saturating_sub(16)..];
    let lines: Vec<_> =
        last.iter().map(|(at, n, text)| format!("{at:?} lb{} {text:.150}", n + 1)).collect();
    format!("seed {} at {:?}\n{}", world.seed, world.now, lines.join("\n"))
}

#[track_caller]
fn assert_served_by(world: &World, host: usize) {
    assert_eq!((world.holders_of(0), world.client()), (vec![host], Some(host)), "{}", story(world));
}

#[track_caller]
fn assert_unharmed(world: &World, holder: usize) {
    assert_served_by(world, holder);
    assert_eq!(world.client_moves, 0, "{}", story(world));
}

fn warnings(world: &World, host: usize) -> Vec<String> {
    let all = world.status(host).conditions.into_iter().chain(world.group(host).conditions);
    all.filter(|c| c.severity >= Severity::Warn).map(|c| c.name.to_string()).collect()
}

/// Cuts these hosts off. After a long cut, the channel may work later than the adverts do.
fn cut(world: &mut World, hosts: &[usize], time: Duration) {
    for host in hosts {
        world.clients_network.blocked[*host] = true;
    }
    world.run(time);
    world.clients_network.blocked = [false; 3];
    if time > 5 * S {
        world.filters.messages = [true; 3];
        world.run_random(S);
        world.filters.messages = [false; 3];
    }
    world.run(3 * S);
}

#[test]
fn filtered_adverts_move_nothing_and_are_named_on_both_hosts() {
    each_pair("", |world, holder| {
        world.filters.adverts = [true; 3];
        world.run(6 * S);
        for host in 0..2 {
            assert_eq!(warnings(world, host), ["adverts-filtered"]);
        }
        world.power_off(1 - holder);
        world.run(10 * S);
        world.start(1 - holder);
        world.run(10 * S);
        assert_unharmed(world, holder);
        assert_eq!(world.held_twice, Duration::ZERO);
        world.filters.adverts = [false; 3];
        world.run(2 * S);
        assert_eq!([warnings(world, 0), warnings(world, 1)].concat(), [""; 0]);
    });
}

#[test]
fn a_filtered_port_moves_nothing_and_is_named_on_both_hosts() {
    for deaf in 0..2 {
        each_pair("", |world, holder| {
            world.filters.messages[deaf] = true;
            world.run(7 * S);
            assert_unharmed(world, holder);
            assert_eq!(warnings(world, deaf), ["peer-silent"]);
            assert_eq!(warnings(world, 1 - deaf), ["not-heard"]);
        });
    }
}

#[test]
fn a_dead_host_or_daemon_is_replaced_as_quickly_as_with_adverts_alone() {
    for (is_filtered, keeps_power) in [(false, false), (false, true), (true, false), (true, true)] {
        each_pair("", |world, holder| {
            world.filters.adverts = [is_filtered; 3];
            world.clients_network.is_client_silent = world.seed >= 4;
            world.run(5 * S);
            if keeps_power {
                world.hosts[holder].kill();
            } else {
                world.power_off(holder);
            }
            world.run(interval(world) * 37 / 10);
            assert_served_by(world, 1 - holder);
        });
    }
}

#[test]
fn an_unfit_holder_loses_the_clients_whatever_is_filtered() {
    for filters in 0..16 {
        let mut world = start(filters, &file(&format!("{FAST}{CHECK}")), 1);
        let is_set = |bit: u64| filters & bit != 0;
        world.filters.adverts = [is_set(1), is_set(2), false];
        world.filters.messages = [is_set(4), is_set(8), false];
        world.run(15 * S);
        let used = world.client().unwrap();
        world.inject(Fault::CheckFails(used));
        world.run(15 * S);
        assert_eq!(world.client(), Some(1 - used), "{}", story(&world));
    }
}

#[test]
fn a_cut_of_the_backup_or_of_the_switch_draws_no_client_away() {
    for time in [S / 2, 4 * S, 10 * S, 40 * S] {
        each_pair("", |world, holder| {
            for hosts in [&[1 - holder][..], &[0, 1]] {
                cut(world, hosts, time);
                assert_unharmed(world, holder);
                assert_eq!([warnings(world, 0), warnings(world, 1)].concat(), [""; 0]);
            }
        });
    }
}

/// The backup's first announcement is lost. An answer to a later question must not count as proof of it.
#[test]
fn a_cut_that_ends_just_after_the_backup_has_taken_over_draws_no_client_away() {
    let (step, delay) = (S / 200, S / 50);
    for interval in (100..1500).step_by(70) {
        let mut world = start(interval, &file(&format!("interval = '{interval}ms'\n")), 1);
        for _ in 0..8 {
            world.clients_network.blocked[0] = true;
            while world.holders_of(0).len() < 2 {
                world.run(step);
            }
            world.run(delay);
            world.clients_network.blocked[0] = false;

            world.run(AGREEMENT);
            world.run_random(S);
            assert_unharmed(&world, 1);
        }
    }
}

#[test]
fn a_holder_that_was_cut_off_or_paused_does_not_take_the_clients_back() {
    for intervals in [5, 10, 100] {
        each_pair("", |world, holder| {
            let time = intervals * interval(world);
            cut(world, &[holder], time);
            assert_served_by(world, 1 - holder);
            world.inject(Fault::Stall(1 - holder, time));
            world.run(time + 3 * S);
            assert_served_by(world, holder);
            assert_eq!(world.client_moves, 2, "{}", story(world));
        });
    }
}

#[test]
fn with_preempt_the_higher_priority_serves_after_a_cut() {
    for seed in 0..8 {
        let mut world = start(seed, &file("preempt = true\n"), 0);
        cut(&mut world, &[0], 10 * S);
        assert_served_by(&world, 0);
    }
}

#[test]
fn a_pause_of_both_hosts_moves_nothing() {
    each_pair("", |world, holder| {
        world.inject(Fault::Stall(holder, 5 * S + S / 50));
        world.inject(Fault::Stall(1 - holder, 5 * S));
        world.run(10 * S);
        assert_unharmed(world, holder);
    });
}

#[test]
fn a_holder_keeps_its_connections_when_its_link_flaps() {
    for holder in 0..2 {
        let mut world = start(1, &file(PATIENT), holder);
        world.inject(Fault::CarrierDown(holder));
        world.run(S / 2);
        world.inject(Fault::CarrierUp(holder));
        world.run(S / 4);
        assert_unharmed(&world, holder);
        assert_eq!(world.notes("lease-regained"), 1);
    }
}

#[test]
fn hosts_that_cannot_talk_do_not_fight_for_the_clients() {
    each_pair("", |world, holder| {
        (world.filters.adverts, world.filters.messages) = ([true; 3], [true; 3]);
        world.run(30 * S);
        assert_eq!((world.holders_of(0).len(), world.client_moves), (2, 0), "{}", story(world));
        assert!((0..2).all(|host| world.condition(host, "address-conflict").is_some()));
        world.power_off(holder);
        world.run(3 * S);
        assert_served_by(world, 1 - holder);
        assert_eq!(world.condition(1 - holder, "address-conflict"), None);
    });
}

#[test]
fn a_backup_that_boots_behind_a_firewall_waits_while_the_holder_answers() {
    each_pair("", |world, holder| {
        let backup = 1 - holder;
        world.inject(Fault::Stop(backup));
        world.run(S);
        world.power_off(backup);

        world.filters.adverts[backup] = true;
        world.filters.messages[backup] = true;
        world.start(backup);
        world.run(30 * S);
        assert_unharmed(world, holder);
        assert_eq!(world.held_twice, Duration::ZERO);
        assert!((0..2).all(|host| world.condition(host, "peer-silent").is_some()));

        world.hosts[holder].kill();
        world.run(7 * S);
        assert_served_by(world, backup);
    });
}

#[test]
fn a_holder_gives_way_to_a_deaf_host_only_if_that_answers_clients() {
    for firewall in [Drops::Nothing, Drops::Tcp, Drops::Everything] {
        each_pair(CHECK, |world, holder| {
            let deaf = 1 - holder;
            (world.filters.adverts[deaf], world.filters.messages[deaf]) = (true, true);
            world.clients_network.firewalls[deaf] = firewall;
            if firewall == Drops::Everything {
                world.run(RECOVERY);
                return assert_eq!(world.client_moves, 0, "{}", story(world));
            }
            world.run_until(RECOVERY, |world| world.holder() == Some(deaf));
            world.run(S / 2);
            assert_served_by(world, deaf);
            world.run(RECOVERY);
            let moves = world.client_moves;
            world.run(60 * S);
            if firewall == Drops::Nothing {
                assert_served_by(world, deaf);
            } else {
                assert_eq!(world.client(), Some(holder), "{}", story(world));
            }
            assert_eq!(world.client_moves, moves, "{}", story(world));
        });
    }
}

#[test]
fn a_second_path_holds_the_backup_back_only_if_the_holder_reaches_the_clients() {
    each_pair("", |world, holder| {
        world.filters.has_second_path = true;
        cut(world, &[1 - holder], 5 * S);
        assert_eq!(world.held_twice, Duration::ZERO, "{}", story(world));
        cut(world, &[0, 1], 5 * S);
        world.run(10 * S);
        assert_unharmed(world, holder);
        world.clients_network.is_client_silent = world.seed >= 4;
        world.clients_network.blocked[holder] = true;
        world.run(3 * S + 3 * interval(world));
        assert_eq!(world.client(), Some(1 - holder), "{}", story(world));
    });
}

#[test]
fn a_second_path_does_not_hide_a_holder_whose_firewall_drops_everything() {
    each_pair("", |world, holder| {
        (world.filters.has_second_path, world.filters.adverts) = (true, [true; 3]);
        world.clients_network.firewalls[holder] = Drops::Everything;
        world.run(5 * S);
        assert_served_by(world, 1 - holder);
        world.run(60 * S);
        assert_eq!(world.client_moves, 1, "{}", story(world));
    });
}

#[test]
fn moves_drills_and_restarts_work_without_adverts() {
    each_pair("", |world, holder| {
        world.filters.adverts = [true; 3];
        world.step(holder, Event::Restart);
        world.run(S * 3 / 2);
        world.start(holder);
        world.run(5 * S);
        assert_unharmed(world, holder);

        world.step(0, Event::Move("lb".into(), VoterIx::from_index(1 - holder)));
        world.run(S / 50);
        assert_served_by(world, 1 - holder);
        world.run(10 * S);
        assert_eq!(world.last_move(holder).unwrap().cause, Cause::Ordered);

        world.step(holder, Event::Drill("lb".into()));
        world.run(interval(world));
        assert_eq!(world.holder(), None, "a drill takes as long as a failover");
        world.run(3 * interval(world));
        assert_served_by(world, holder);
        assert_eq!(world.held_twice, Duration::ZERO);
    });
}

#[test]
fn a_backup_without_vipd_is_a_warning() {
    each_pair("", |world, holder| {
        assert_eq!(world.group(holder).may_fail, Some(1));
        if world.seed < 4 {
            world.hosts[1 - holder].kill();
        } else {
            world.step(1 - holder, Event::Stop);
        }
        world.run(3 * S + S / 10);
        assert_eq!(warnings(world, holder), ["peer-silent"]);
        assert_eq!(world.group(holder).may_fail, Some(0));
    });
}

#[test]
fn different_files_leave_one_holder() {
    let text = file(&format!("{CHECK}effect = 'score'\nweight = 20\n"));
    for (old, new) in
        [("vrid = 1", "vrid = 2"), ("interval = \"100ms\"", "version = 2"), ("= 200", "= 250")]
    {
        let mut world = start(1, &text, 0);
        world.step(1, reload(parse(&text.replace(old, new))));
        world.run(10 * S);
        assert_unharmed(&world, 0);
        assert_eq!(world.held_twice, Duration::ZERO, "{new}");
        assert!((0..2).all(|host| world.condition(host, "configuration-differs").is_some()));
    }
}

#[test]
fn with_another_key_the_priority_decides() {
    let mut world = start(1, &file(""), 1);
    world.other_key = Some(0);
    world.run(6 * S);
    assert!(world.condition(1, "voter-refused").unwrap().contains("plain VRRP"));
    cut(&mut world, &[0], S);
    assert_served_by(&world, 0);
}

fn random_fault(world: &mut World) {
    let host = world.random.below(2);
    let is_on = world.random.chance(40);
    match world.random.draw(15) {
        0 => world.power_off(host),
        1 | 2 => world.start(host),
        3 => world.inject(if is_on { Fault::Stop(host) } else { Fault::Restart(host) }),
        4 => world.hosts[host].kill(),
        5 | 6 => world.filters.adverts[host] = is_on,
        7 | 8 => world.filters.messages[host] = is_on,
        9 | 10 => world.clients_network.blocked[host] = is_on,
        11 => world.hosts[host].check_fails = is_on,
        12 => world.clients_network.is_client_silent = is_on,
        13 => world.inject(if is_on { Fault::CarrierDown(host) } else { Fault::CarrierUp(host) }),
        _ => {
            let time = Duration::from_millis(world.random.draw(5000));
            world.inject(Fault::Stall(host, time));
            world.run(time);
        }
    }
}

/// Whether a firewall has kept every advert and every message from this run of vipd.
fn has_heard_nothing(world: &World, host: usize) -> bool {
    world.filters.lacks_session
        && world.status(host).peers.iter().all(|peer| peer.last_advert.is_none())
}

/// Checks both rules while no further fault happens.
fn assert_rules(world: &mut World) {
    world.run(AGREEMENT + 2 * interval(world));
    let is_up = |n: usize| {
        world.hosts[n].daemon.is_some()
            && world.hosts[n].carrier
            && !world.clients_network.blocked[n]
    };
    let hear_each_other =
        (0..2).all(|n| is_up(n) && (!world.filters.adverts[n] || world.has_channel_to(n)));
    let healthy: Vec<_> = (0..2).filter(|n| is_up(*n) && !world.hosts[*n].check_fails).collect();
    let (twice, moves) = (world.held_twice, world.moves());
    world.run(RECOVERY.saturating_sub(AGREEMENT + 2 * interval(world)));
    let state = format!("{:?} {:?} {}", world.filters, world.clients_network, story(world));
    // A host that preempts in that time begins another contest.
    let allowed = if world.config.groups[0].preempt && world.moves() > moves {
        AGREEMENT
    } else {
        Duration::ZERO
    };
    assert!(!hear_each_other || world.held_twice <= twice + allowed, "two holders: {state}");
    let holders = world.holders_of(0);
    let serves = healthy.iter().any(|n| holders.contains(n));
    // A documented limit: such a backup cannot learn that the holder's check fails.
    let waits = !holders.is_empty() && healthy.iter().all(|n| has_heard_nothing(world, *n));
    assert!(healthy.is_empty() || serves || waits, "unserved: {state}");
    assert!(!hear_each_other || world.client() == world.holder(), "the client is lost: {state}");
}

#[test]
fn random_schedules_end_with_one_holder_and_leave_no_client_unserved() {
    for seed in crate::seeds() {
        let has = |bit: u64| seed & bit != 0;
        let keys = [
            if has(1) { FAST } else { PATIENT },
            if has(2) { "preempt = true\n" } else { "" },
            CHECK,
        ];
        let mut text = file(&keys.concat());
        if has(4) {
            text = text.replace("9/24'", "9/24', '2001:db8::9/64'");
        }
        let mut world = start(seed, &text, 0);
        world.filters.has_second_path = has(8);
        for _ in 0..10 {
            let loss = if world.random.chance(20) { 30 } else { 0 };
            world.inject(Fault::Loss(loss));
            for _ in 0..4 {
                world.run_random(3 * S);
                random_fault(&mut world);
            }
            world.inject(Fault::Loss(0));
            assert_rules(&mut world);
            if world.random.chance(50) {
                world.repair();
            }
        }
    }
}
