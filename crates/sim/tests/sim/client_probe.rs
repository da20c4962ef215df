//! The backups ask for the address as a client does: when it moves, when it stays, and what each
//! host says.

use std::time::Duration;

use vipd_data::event::decisions::{About, Topic};
use vipd_data::event::{Event, ProbeEvent};
use vipd_data::status::{Cause, Severity};
use vipd_formats::types::GroupId;
use vipd_sim::client_network::Drops;
use vipd_sim::world::{Fault, World, others};
use vipd_sim::{order, parse};

const S: Duration = Duration::from_secs(1);
/// What the manual promises, for the status and for the move.
const LIMIT: Duration = Duration::from_secs(3);
/// The same if only ARP shows the fault.
const ARP_LIMIT: Duration = Duration::from_secs(8);
const ADDRESS: &str = "addresses = ['192.0.2.9/24']\n";
const CHECK: &str = "[[check]]\ntcp = '127.0.0.1:5000'\n";
const SAFETIES: [&str; 2] = ["safety = 'lease'\n", "safety = 'vrrp'\n"];

/// Three hosts that have run for a while. The first has the highest priority, and holds the group.
fn started_with(seed: u64, group: &str, prepare: impl Fn(&mut World)) -> World {
    started_in(seed, "", group, prepare)
}

/// The same with further keys of the cluster.
fn started_in(seed: u64, cluster: &str, group: &str, prepare: impl Fn(&mut World)) -> World {
    let node = |n| {
        format!("[[node]]\nname = 'lb{n}'\naddress = '192.0.2.{n}'\npriority = {}\n", 250 - 50 * n)
    };
    let has_lease = !group.contains("safety = 'vrrp'");
    let group = if has_lease { group.to_owned() } else { vipd_sim::rig::with_fast_adverts(group) };
    let text = format!(
        "cluster = {{ name = 'c', secret = '/s'{cluster} }}\n{}[[group]]\nname = 'lb'\nvrid = 1\n{group}",
        [1, 2, 3].map(node).concat()
    );
    let mut world = World::new(seed, parse(&text), |_, _| {});
    world.run(5 * S);
    hand_to(&mut world, 0);
    world.clients_network.asks = [true; 3];
    prepare(&mut world);
    (0..3).for_each(|host| world.open_client_probe(host));
    world.run(10 * S);
    world.run_random(S);
    assert_eq!(world.holder(), Some(0), "seed {seed}");
    world
}

fn started(seed: u64, keys: &str) -> World {
    started_with(seed, &format!("{ADDRESS}{keys}"), |_| {})
}

fn alarm(world: &World, host: usize) -> Option<(Severity, String)> {
    let mut all = world.group(host).conditions.into_iter();
    all.find(|c| c.name.as_str() == "address-unanswered").map(|c| (c.severity, c.text))
}

fn assert_quiet(world: &World) {
    for host in 0..3 {
        let all = world.group(host).conditions;
        assert!(all.iter().all(|c| c.severity < Severity::Warn), "host {host}: {all:?}");
    }
}

/// Nothing moves for this long.
fn assert_stays(world: &mut World, time: Duration) {
    let before = (world.holder(), world.moves());
    world.run(time);
    assert_eq!((world.holder(), world.moves()), before, "seed {}", world.seed);
}

fn moves_away(world: &mut World, from: usize) -> usize {
    world.run_until(LIMIT, |world| world.holder().is_some_and(|holder| holder != from));
    world.holder().unwrap()
}

fn decide(world: &mut World, about: About, on: bool) {
    world.step(1, Event::Decide(order(about, on)));
}

/// Moves the group to a host, with any safety.
fn hand_to(world: &mut World, host: usize) {
    for on in [true, false] {
        others(host).for_each(|other| decide(world, About::standby(&world.name(other)), on));
        world.run(2 * S);
    }
}

#[test]
fn a_holder_that_stops_answering_hands_over_in_time() {
    type Change = fn(&mut World);
    let faults: [(Change, &str); 3] = [
        (|w| w.clients_network.blocked[0] = true, "no answer to ARP"),
        (|w| w.clients_network.firewalls[0] = Drops::Addresses, "neither ping nor TCP port 5000"),
        (|w| w.clients_network.firewalls[0] = Drops::Tcp, "answers ping, but not TCP port 5000"),
    ];
    for seed in 0..20 {
        for (safety, (fault, words)) in SAFETIES.into_iter().flat_map(|s| faults.map(|f| (s, f))) {
            let mut world = started(seed, &format!("{safety}{CHECK}"));
            assert_quiet(&world);
            fault(&mut world);
            assert_eq!(moves_away(&mut world, 0), 1);
            assert_stays(&mut world, 10 * S);
            let moved = world.last_move(2).unwrap();
            assert_eq!(moved.cause, Cause::Unfit, "{safety}: {moved:?}");
            assert!(moved.detail.contains(words), "{safety}: {moved:?}");
            assert!(world.condition(0, "cut-off-from-clients").is_some());
        }
    }
}

/// To a backup, a full queue of connections looks like a firewall.
#[test]
fn a_silent_port_is_not_blamed_on_the_firewall_alone() {
    let mut world = started(1, CHECK);
    decide(&mut world, About::maintenance(None), true);
    world.clients_network.firewalls[0] = Drops::Tcp;
    world.run(2 * LIMIT);

    let (_, text) = alarm(&world, 1).unwrap();
    assert!(text.contains("the proxy on lb1 is full, or its firewall"), "{text}");
}

#[test]
fn a_port_that_is_silent_for_the_backups_moves_nothing_if_a_new_client_has_come_since() {
    for safety in SAFETIES {
        let mut world = started_in(
            1,
            ", lease = '3s'",
            &format!("{ADDRESS}interval = '1s'\n{safety}{CHECK}"),
            |_| {},
        );
        let client =
            || Event::ClientProbe(ProbeEvent::NewClient(GroupId(0), [192, 0, 2, 9].into()));

        world.clients_network.firewalls[0] = Drops::Tcp;
        assert_stays(&mut world, 3 * S);
        world.step(0, client());
        assert_stays(&mut world, 60 * S);
        for host in 0..3 {
            let (severity, text) = alarm(&world, host).unwrap();
            assert!(
                severity == Severity::Warn && text.contains("one of them got through"),
                "{text}"
            );
        }

        // A client of an earlier silence, or of none, proves nothing.
        world.clients_network.firewalls[0] = Drops::Nothing;
        assert_stays(&mut world, 5 * S);
        world.step(0, client());
        assert_stays(&mut world, 2 * S);
        world.clients_network.firewalls[0] = Drops::Tcp;
        world.run_until(8 * S, |world| world.holder() == Some(1));
    }
}

#[test]
fn every_address_of_a_large_group_is_asked_in_turn() {
    let addresses: Vec<_> = (10..60).map(|n| format!("192.0.2.{n}/24")).collect();
    let mut world = started_with(1, &format!("addresses = {addresses:?}\n"), |_| {});
    let before = world.clients_network.packets;
    world.run(10 * S);
    assert_eq!(world.clients_network.packets - before, 10 * 2 * 8 * 2, "backups, sample, packets");
    world.clients_network.firewalls[0] = Drops::Address([192, 0, 2, 47].into());
    world.run_until(8 * S + 2 * LIMIT, |world| world.holder() == Some(1));
    assert!(world.condition(0, "cut-off-from-clients").unwrap().contains("192.0.2.47"));
}

#[test]
fn a_backup_with_a_blocked_port_moves_nothing_and_is_not_next() {
    for seed in 0..10 {
        let mut world = started(seed, "");
        world.clients_network.blocked[1] = true;
        assert_stays(&mut world, 5 * S / 2);
        for host in 0..3 {
            let (severity, text) = alarm(&world, host).unwrap();
            assert!(severity == Severity::Warn && text.contains("does not answer lb2:"), "{text}");
        }
        let probe = world.group(0).probes.swap_remove(0);
        assert!(!probe.judges && probe.found.contains("no third machine"), "{probe:?}");
        assert_stays(&mut world, 5 * S);
        assert!((0..3).all(|host| alarm(&world, host).is_none()), "the holder is not blamed");
        assert!(world.condition(0, "peer-unfit").unwrap().contains("no other machine answers"));
        world.inject(Fault::Stop(0));
        assert_eq!(moves_away(&mut world, 0), 2);
        world.run(2 * S);
        world.clients_network.blocked[1] = false;
        world.start(0);
        world.run(5 * S);
        assert_quiet(&world);
    }
}

#[test]
fn a_switch_that_fails_for_all_moves_nothing() {
    for seed in 0..30 {
        let mut world = started(seed, "preempt = true\n");
        let moves = world.moves();
        world.clients_network.blocked = [true; 3];
        world.run(LIMIT);
        assert!((0..3).all(|host| alarm(&world, host).is_some()));
        world.run_random(20 * S);
        // Its ports do not all forward at the same moment.
        world.clients_network.blocked = [true, false, false];
        world.run_random(S);
        world.clients_network.blocked = [false; 3];
        world.run(5 * S);
        assert_eq!(world.moves(), moves, "seed {seed}");
        assert_quiet(&world);
    }
}

#[test]
fn addresses_that_were_lost_in_an_earlier_round_are_asked_anew() {
    let addresses: Vec<_> = (10..90).map(|n| format!("192.0.2.{n}/24")).collect();
    let mut world = started_with(1, &format!("addresses = {addresses:?}\n"), |world| {
        world.clients_network.asks[2] = false;
    });
    world.run(10 * S);
    decide(&mut world, About::maintenance(None), true);
    world.clients_network.blocked[0] = true;
    world.run(30 * S);
    world.clients_network.blocked[0] = false;
    world.run(LIMIT);
    decide(&mut world, About::maintenance(None), false);
    assert_stays(&mut world, 30 * S);
}

#[test]
fn a_rule_on_all_hosts_tries_each_of_them_once_at_most() {
    for safety in SAFETIES {
        let mut world = started(2, safety);
        // Each host has answered before, so each can be judged.
        for host in [1, 2, 0] {
            hand_to(&mut world, host);
        }
        let moves = world.moves();
        world.clients_network.firewalls = [Drops::Addresses; 3];
        world.run(20 * S);
        assert_eq!(world.moves(), moves + 2, "{safety}");
        assert_stays(&mut world, 600 * S);
        assert!((0..3).all(|host| alarm(&world, host).unwrap().0 == Severity::Error));
        world.clients_network.firewalls = [Drops::Nothing; 3];
        assert_stays(&mut world, 40 * S);
        assert_quiet(&world);
    }
}

#[test]
fn a_holder_that_has_never_answered_is_reported_and_not_judged() {
    let mut world =
        started_with(3, ADDRESS, |world| world.clients_network.firewalls[0] = Drops::Addresses);
    assert_stays(&mut world, 60 * S);
    for host in 0..3 {
        let (severity, text) = alarm(&world, host).unwrap();
        assert!(severity == Severity::Warn && text.contains("lb1 has never answered"), "{text}");
    }
    world.clients_network.firewalls[0] = Drops::Nothing;
    world.run(LIMIT);
    assert_quiet(&world);
}

#[test]
fn a_strict_firewall_raises_no_alarm_and_gets_few_packets() {
    let mut world =
        started_with(4, ADDRESS, |world| world.clients_network.firewalls = [Drops::Everything; 3]);
    let before = world.clients_network.packets;
    assert_stays(&mut world, 200 * S);
    assert_quiet(&world);
    assert_eq!(world.clients_network.packets, before);
    assert!(world.group(0).probes[0].found.contains("Cannot judge more"));
    world.clients_network.blocked[0] = true;
    world.run_until(ARP_LIMIT, |world| world.holder() == Some(1));
}

#[test]
fn a_new_rule_that_leaves_the_service_alone_moves_nothing() {
    for (drops, keys) in [
        (Drops::Ping, CHECK),
        (Drops::Ping, ""),
        (Drops::Tcp, ""),
        (Drops::Others, CHECK),
        (Drops::Others, ""),
    ] {
        let mut world = started(5, keys);
        world.clients_network.firewalls[0] = drops;
        assert_stays(&mut world, 30 * S);
        assert_quiet(&world);
    }
}

#[test]
fn nothing_moves_in_maintenance() {
    for safety in SAFETIES {
        let mut world = started(6, safety);
        decide(&mut world, About::maintenance(None), true);
        world.clients_network.blocked[0] = true;
        assert_stays(&mut world, LIMIT);
        assert!((0..3).all(|host| alarm(&world, host).unwrap().0 == Severity::Error));
        assert_stays(&mut world, 30 * S);
        decide(&mut world, About::maintenance(None), false);
        moves_away(&mut world, 0);
    }
}

#[test]
fn the_only_backup_needs_a_third_machine_and_learns_of_one_from_the_holder() {
    for knows_client in [None, Some(0), Some(1)] {
        let mut world = started(7, "");
        world.clients_network.knows_client = knows_client;
        world.inject(Fault::PowerLoss(2));
        world.run(6 * S);
        world.clients_network.blocked[0] = true;
        if knows_client.is_some() {
            moves_away(&mut world, 0);
        } else {
            assert_stays(&mut world, 20 * S);
            assert!(alarm(&world, 0).unwrap().1.contains("no third machine"));
        }
    }
}

#[test]
fn a_host_preempts_only_when_the_others_hear_it() {
    let returns: [fn(&mut World); 2] =
        [|world| world.inject(Fault::CarrierUp(0)), |world| world.start(0)];
    for (safety, seed) in SAFETIES.into_iter().flat_map(|s| (0..5).map(move |seed| (s, seed))) {
        for (fault, repair) in [Fault::CarrierDown(0), Fault::Stop(0)].into_iter().zip(returns) {
            let mut world = started(seed, &format!("{safety}preempt = true\n"));
            world.inject(fault);
            moves_away(&mut world, 0);
            world.run_random(4 * S);
            world.clients_network.blocked[0] = true;
            repair(&mut world);
            assert_stays(&mut world, 30 * S);
            world.clients_network.blocked[0] = false;
            assert_eq!(moves_away(&mut world, 1), 0);
        }
    }
}

#[test]
fn hosts_that_do_not_ask_prevent_neither_preemption_nor_a_handover() {
    let keys = format!("{ADDRESS}preempt = true\n");
    let mut world = started_with(8, &keys, |w| w.clients_network.asks = [true, false, false]);
    world.inject(Fault::Stop(0));
    world.run(5 * S);
    world.start(0);
    world.run_until(5 * S, |world| world.holder() == Some(0));
    assert!(world.group(0).probes.iter().all(|probe| probe.found.starts_with("no report")));

    let mut world = started_with(8, ADDRESS, |w| w.clients_network.asks = [true, false, true]);
    world.clients_network.blocked[0] = true;
    moves_away(&mut world, 0);
}

#[test]
fn a_repaired_port_is_seen_and_a_repaired_firewall_needs_a_cleanup() {
    let mut world = started(9, "preempt = true\n");
    world.clients_network.blocked[0] = true;
    moves_away(&mut world, 0);
    assert_stays(&mut world, 100 * S);
    world.clients_network.blocked[0] = false;
    assert_eq!(moves_away(&mut world, 1), 0);

    world.run(5 * S);
    world.clients_network.firewalls[0] = Drops::Addresses;
    moves_away(&mut world, 0);
    assert_stays(&mut world, 600 * S);
    assert_quiet(&world);
    assert!(world.condition(0, "preemption-waits").unwrap().contains("vipctl cleanup"));
    // Too early: the host has answered before, so it is found out again.
    let cleanup = || About { topic: Topic::Cleanup, node: None, group: None };
    decide(&mut world, cleanup(), true);
    assert_eq!(moves_away(&mut world, 1), 0);
    moves_away(&mut world, 0);
    world.run(5 * S);
    world.clients_network.firewalls[0] = Drops::Nothing;
    decide(&mut world, cleanup(), true);
    assert_eq!(moves_away(&mut world, 1), 0);
    assert_stays(&mut world, 20 * S);
    assert_quiet(&world);
}

#[test]
fn lost_frames_and_paused_backups_move_nothing() {
    for seed in 0..5 {
        let mut world = started(seed, "safety = 'vrrp'\n");
        world.clients_network.loss = 20;
        for _ in 0..30 {
            others(0).for_each(|host| world.inject(Fault::Stall(host, 4 * S)));
            assert_stays(&mut world, 10 * S);
        }
    }
}

/// Runs for a while, during which no host may count as unfit.
fn assert_all_stay_fit(world: &mut World, case: &str) {
    for _ in 0..160 {
        world.run(S / 20);
        for host in 0..3 {
            assert_eq!(
                world.condition(host, "cut-off-from-clients"),
                None,
                "{case}, seed {}",
                world.seed
            );
        }
    }
}

/// These hosts reach nobody for a while. If they are frozen, messages wait in their sockets.
fn pause(world: &mut World, hosts: &[usize], is_frozen: bool, time: Duration) {
    for &host in hosts {
        world.clients_network.blocked[host] = true;
        world.inject(if is_frozen { Fault::Stall(host, time) } else { Fault::Isolate(host) });
    }
    world.run(time);
    world.clients_network.blocked = [false; 3];
    world.inject(Fault::Heal);
}

#[test]
fn a_holder_may_be_silent_for_as_long_as_its_group_tolerates() {
    for seed in 0..3 {
        for (cluster, keys) in
            [(", lease = '7s'", ""), ("", "safety = 'vrrp'\ninterval = '2340ms'\n")]
        {
            let mut world = started_in(seed, cluster, &format!("{ADDRESS}{keys}"), |world| {
                world.run(15 * S);
                hand_to(world, 0);
            });
            let moves = world.moves();
            for is_frozen in [true, false] {
                pause(&mut world, &[0], is_frozen, 3 * S);
                assert_all_stay_fit(&mut world, "the holder");
            }
            world.clients_network.blocked[0] = true;
            world.run(69 * S / 10);
            world.clients_network.blocked[0] = false;
            assert_all_stay_fit(&mut world, "its port");
            assert_eq!(world.moves(), moves);
            world.clients_network.blocked[0] = true;
            world.run_until(15 * S, |world| world.holder() == Some(1));
        }
    }
}

#[test]
fn a_pause_of_the_switch_the_backups_or_all_hosts_leaves_nobody_unfit() {
    for seed in 0..6 {
        for (case, hosts, is_frozen) in [
            ("switch", &[0, 1, 2][..], false),
            ("backups", &[1, 2], true),
            ("silent backups", &[1, 2], false),
            ("all", &[0, 1, 2], true),
        ] {
            let mut world = started(seed, "");
            pause(&mut world, hosts, is_frozen, 2 * S);
            assert_all_stay_fit(&mut world, case);
        }
    }
}

#[test]
fn a_holder_that_answers_all_but_arp_hands_over() {
    for seed in 0..3 {
        let mut world = started(seed, "");
        world.clients_network.firewalls[0] = Drops::Arp;
        world.run_until(ARP_LIMIT, |world| world.holder() == Some(1));
    }
}

#[test]
fn a_blocked_port_with_eight_addresses_is_found_in_time() {
    let addresses: Vec<_> = (10..18).map(|n| format!("192.0.2.{n}/24")).collect();
    for seed in 0..3 {
        let mut world = started_with(seed, &format!("addresses = {addresses:?}\n"), |_| {});
        world.clients_network.blocked[0] = true;
        moves_away(&mut world, 0);
        assert!(world.condition(0, "cut-off-from-clients").unwrap().contains("no answer to ARP"));
        let mut world = started_with(seed, &format!("addresses = {addresses:?}\n"), |_| {});
        world.clients_network.firewalls[0] = Drops::Arp;
        world.run_until(90 * S, |world| world.holder() == Some(1));
    }
}

#[test]
fn the_advice_names_a_virtual_mac() {
    for has_one in [false, true] {
        let mut world = started(1, &format!("virtual-mac = {has_one}\n"));
        let names_it =
            |world: &World| format!("{:?}", world.group(0).conditions).contains("`virtual-mac`");
        world.clients_network.blocked[0] = true;
        world.run_until(LIMIT, |world| alarm(world, 0).is_some_and(|a| a.0 == Severity::Error));
        assert_eq!(names_it(&world), has_one);
        moves_away(&mut world, 0);
        assert_eq!(names_it(&world), has_one);
    }
}

#[test]
fn the_probe_can_be_switched_off() {
    let mut world = started(10, "client-probe = false\n");
    world.clients_network.blocked[0] = true;
    assert_stays(&mut world, 20 * S);
    assert_eq!((world.clients_network.packets, world.group(1).probes), (0, Vec::new()));
    assert_quiet(&world);
}

/// With 70 further groups, whose addresses are 192.0.2.101 and so on.
fn started_with_many_groups() -> World {
    let group = |n: u8| {
        format!(
            "[[group]]\nname = 'g{n}'\nvrid = {n}\naddresses = ['192.0.2.{n}/24']\npreempt = true\n"
        )
    };
    let groups = (101..=170).map(group).collect::<Vec<_>>().concat();
    started_with(0, &format!("{ADDRESS}{groups}"), |_| {})
}

#[test]
fn many_groups_are_asked_in_turn_and_a_fault_of_the_last_is_still_found() {
    let mut world = started_with_many_groups();
    let before = world.clients_network.packets;
    world.run(6 * S);
    // Two backups send a ping and a SYN for each of 71 groups in three rounds.
    let packets = world.clients_network.packets - before;
    assert!(packets <= 2 * 2 * 71 * 2 + 2 * 2 * 32, "{packets}");

    let last = [192, 0, 2, 170].into();
    assert!(world.serves(0, last));
    world.clients_network.firewalls[0] = Drops::Address(last);
    world.run_until(LIMIT + 2 * S, |world| !world.serves(0, last));
}

#[test]
fn no_step_of_the_probe_leaves_work_for_another_group() {
    for safety in SAFETIES {
        let check_steps = |world: &mut World| {
            world.hosts.iter_mut().for_each(|host| host.checks_steps = true);
        };
        let group = format!("addresses = ['192.0.2.9/24', '192.0.2.10/24']\n{safety}");
        let mut world = started_with(0, &group, check_steps);
        world.clients_network.blocked[0] = true;
        moves_away(&mut world, 0);

        world.clients_network.blocked[0] = false;
        for _ in 0..20 {
            let fault = world.draw_fault();
            world.inject(fault);
            world.run_random(4 * S);
        }
    }
}

/// The proxy of every host has these ports for each group.
fn listen_on(world: &mut World, ports: &[u16]) {
    let all = world.config.groups.iter().map(|group| (group.name.clone(), ports.to_vec()));
    let event = ProbeEvent::ProxyPorts(all.collect());
    (0..3).for_each(|host| world.step(host, Event::ClientProbe(event.clone())));
}

#[test]
fn the_ports_of_all_groups_are_compared_with_the_packets_of_one() {
    let group =
        |n| format!("[[group]]\nname = 'g{n}'\nvrid = {n}\naddresses = ['192.0.2.{n}/24']\n");
    let groups = (101..=111).map(group).collect::<Vec<_>>().concat();
    let mut world = started_with(0, &format!("{ADDRESS}{groups}"), |_| {});
    listen_on(&mut world, &[22, 25]);
    world.run(10 * S);

    world.clients_network.compared.clear();
    world.run(60 * S);
    assert_eq!(world.clients_network.compared.len(), 2 * 2, "other hosts, ports");

    world.clients_network.firewalls[1] = Drops::Port(25);
    world.run(75 * S);
    for group in world.status(0).groups {
        assert!(
            group.conditions.iter().any(|c| c.name.as_str() == "port-closed"),
            "{}",
            group.name
        );
    }
}

#[test]
fn many_ports_are_asked_a_few_at_a_time_and_the_last_one_counts() {
    let mut world = started(0, "");
    listen_on(&mut world, &(1001..=1200).collect::<Vec<_>>());
    for _ in 0..20 {
        world.clients_network.compared.clear();
        world.run(S);
        assert!(world.clients_network.compared.len() <= 64);
    }
    assert_quiet(&world);

    world.clients_network.firewalls[1] = Drops::Port(1200);
    assert_stays(&mut world, 80 * S);
    assert!(world.condition(0, "port-closed").unwrap().contains("TCP port 1200 can be reached"));
}
