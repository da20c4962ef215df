//! Timers and states: RFC 9568 §6.

use std::time::Duration;

use vipd_data::event::{Action, Event};
use vipd_data::status::{PeerKind, Role};
use vipd_formats::types::{GateId, Priority};
use vipd_sim::rig::*;

const PREEMPT: &str = "preempt = true";

/// A node that owns its addresses.
fn owner(lines: &str) -> Rig {
    let mut config = parse(&file(lines));
    config.groups[0].priorities[0] = Priority::OWNER;
    Rig::of(config)
}

// ---- timers ----

/// (256 - priority) × 100 ms / 256, exact to the nanosecond.
#[test]
fn row_54_skew_follows_the_priority() {
    for (own, nanos) in [(1_u8, 99_609_375_u64), (100, 60_937_500), (254, 781_250)] {
        let mut config = parse(&file(""));
        config.groups[0].priorities[0] = Priority(own);
        let mut rig = Rig::of(config);
        rig.receive(&Packet::v3(HIGHER, 254));
        rig.receive(&Packet::v3(HIGHER, 0));
        assert_eq!(rig.wait_until_active(), Duration::from_nanos(nanos), "priority {own}");
    }
}

#[test]
fn row_55_down_interval_is_three_intervals_and_the_skew() {
    let mut rig = Rig::new("");
    rig.wait(ms(200));
    rig.receive(&Packet::v3(HIGHER, 200));
    assert_eq!(rig.wait_until_active(), DOWN);
    assert_eq!(DOWN, 3 * INTERVAL + SKEW);
}

/// Version 2 skews by 156/256 of a second, for any interval.
#[test]
fn row_56_version_2_skews_by_a_fraction_of_a_second() {
    let mut rig = Rig::new("version = 2\ninterval = \"3s\"");
    rig.receive(&Packet::v2(HIGHER, 200).with(|p| p.word = 3));
    assert_eq!(rig.wait_until_active(), Duration::from_nanos(9_609_375_000));
    let mut rig = Rig::new("version = 2\ninterval = \"3s\"");
    rig.receive(&Packet::v2(HIGHER, 200).with(|p| p.word = 3));
    rig.receive(&Packet::v2(HIGHER, 0).with(|p| p.word = 3));
    assert_eq!(rig.wait_until_active(), Duration::from_nanos(609_375_000));
}

/// Rounded to centiseconds, every skew would be zero here, and two Backups would take over
/// together.
#[test]
fn row_57_skews_differ_at_the_shortest_interval() {
    let mut took = Vec::new();
    for own in [253, 254] {
        let mut config = parse(&file("interval = \"10ms\""));
        config.groups[0].priorities[0] = Priority(own);
        let mut rig = Rig::of(config);
        rig.receive(&Packet::v3(HIGHER, 254).with(|p| p.word = 1));
        took.push(rig.wait_until_active());
    }
    assert_eq!(took, [Duration::from_nanos(30_117_187), Duration::from_nanos(30_078_125)]);
}

#[test]
fn row_58_a_node_uses_its_own_interval_until_it_learns_another() {
    let mut rig = Rig::new("interval = \"500ms\"");
    assert_eq!(rig.learned_ms(V4), 500);
    assert_eq!(rig.wait_until_active(), 5 * DOWN);
}

#[test]
fn row_59_the_interval_is_learned_from_each_accepted_advert() {
    let mut rig = Rig::new("");
    rig.receive(&Packet::v3(HIGHER, 200).with(|p| p.word = 50));
    assert_eq!(rig.learned_ms(V4), 500);
    assert_eq!(rig.wait_until_active(), 5 * DOWN);
    let mut rig = Rig::new("");
    rig.receive(&Packet::v3(HIGHER, 200).with(|p| p.word = 50));
    rig.receive(&Packet::v3(HIGHER, 200).with(|p| p.word = 4));
    assert_eq!(rig.wait_until_active(), Duration::from_nanos(144_375_000));
}

#[test]
fn row_59_nothing_is_learned_from_a_rejected_advert() {
    let mut rig = Rig::new(PREEMPT);
    rig.receive(&Packet::v3(HIGHER, 200));
    let due = rig.host.deadline();
    rig.wait(ms(20));
    rig.receive(&Packet::v3(HIGHER, 200).with(|p| (p.word, p.sum) = (50, Sum::Wrong)));
    rig.receive(&Packet::v3(HIGHER, 200).with(|p| (p.word, p.hops) = (50, 254)));
    // This advert is valid, but the state machine discards it (row 69).
    rig.receive(&Packet::v3(HIGHER, 99).with(|p| p.word = 50));
    assert_eq!((rig.learned_ms(V4), rig.host.deadline()), (100, due));
}

/// An Active router does not use the interval that it learned as Backup.
#[test]
fn row_60_an_active_router_uses_its_own_interval() {
    let mut rig = Rig::new("");
    rig.receive(&Packet::v3(HIGHER, 200).with(|p| p.word = 50));
    rig.wait_until_active();
    let first = rig.packets(V4);
    assert_eq!(first[0].bytes[4..6], [0, 10]);
    rig.wait(ms(1000));
    assert_eq!(rig.adverts(V4).len(), 10);
}

/// A tick before the deadline changes nothing.
#[test]
fn row_62_an_early_tick_does_nothing() {
    let mut rig = Rig::new("");
    let due = rig.host.deadline().unwrap();
    rig.now = vipd_formats::types::Instant::from_nanos(due.nanos() - 1);
    rig.step(Event::Tick);
    assert_eq!((rig.role(), rig.host.deadline()), (Role::Backup, Some(due)));
    rig.now = due;
    rig.step(Event::Tick);
    assert_eq!(rig.role(), Role::Active);
}

#[test]
fn row_61_a_stalled_daemon_reports_the_stall() {
    let mut rig = Rig::active("");
    assert!(!rig.has_condition("stalled"));
    rig.now += ms(450);
    rig.step(Event::Tick);
    assert!(rig.has_condition("stalled"));
}

// ---- Initialize ----

#[test]
fn row_63_the_owner_is_active_at_once() {
    let mut rig = owner("");
    assert_eq!(rig.role(), Role::Active);
    let effects = rig.effects();
    let [Effect::Advert { priority: 255, .. }, Effect::Add(vip), Effect::Announce(announced)] =
        &effects[..]
    else {
        panic!("{effects:?}")
    };
    assert_eq!((*vip, *announced), (ip(VIP), ip(VIP)));
    rig.wait(INTERVAL);
    assert_eq!(rig.adverts(V4), [255]);
}

#[test]
fn row_64_other_nodes_listen_first() {
    let mut rig = Rig::new("");
    assert_eq!((rig.role(), rig.effects()), (Role::Backup, vec![]));
    assert_eq!(rig.wait_until_active(), DOWN);
}

// ---- Backup ----

#[test]
fn row_65_a_backup_stops_without_an_advert() {
    let mut rig = Rig::new("");
    rig.step(Event::Stop);
    assert_eq!((rig.role(), rig.effects()), (Role::Init, vec![Effect::Exit]));
}

#[test]
fn row_66_the_advert_is_sent_before_the_announcement() {
    let mut rig = Rig::new("");
    rig.wait_until_active();
    let effects = rig.effects();
    let [Effect::Advert { priority: 100, .. }, Effect::Add(_), Effect::Announce(_)] = &effects[..]
    else {
        panic!("{effects:?}")
    };
    rig.wait(INTERVAL);
    assert_eq!(rig.adverts(V4), [100]);
}

/// An address is announced only after the kernel has added it.
#[test]
fn row_66_the_address_is_added_before_it_is_announced() {
    let mut rig = Rig::new("");
    rig.delay_answers = true;
    rig.wait_until_active();
    rig.wait(ms(50));
    assert!(!rig.take().contains(&Effect::Announce(ip(VIP))));
    rig.answer_delayed();
    assert!(rig.take().contains(&Effect::Announce(ip(VIP))));
}

#[test]
fn row_67_priority_0_shortens_the_timer_to_the_skew_time() {
    let mut rig = Rig::new("");
    rig.receive(&Packet::v3(HIGHER, 200));
    rig.wait(ms(50));
    rig.receive(&Packet::v3(HIGHER, 0));
    assert_eq!(rig.role(), Role::Backup);
    assert_eq!(rig.wait_until_active(), SKEW);
}

#[test]
fn row_67_a_bad_advert_with_priority_0_is_ignored() {
    let mut rig = Rig::new("");
    rig.receive(&Packet::v3(HIGHER, 200));
    rig.receive(&Packet::v3(HIGHER, 0).with(|p| p.sum = Sum::Wrong));
    rig.receive(&Packet::v3(HIGHER, 0).with(|p| p.hops = 64));
    assert_eq!(rig.wait_until_active(), DOWN);
}

/// The advert of the new Active router has overtaken the last one of the old router.
#[test]
fn row_67_priority_0_of_a_replaced_router_is_ignored() {
    let mut rig = Rig::new("");
    rig.receive(&Packet::v3(HIGHER, 1));
    rig.receive(&Packet::v3(ROUTER, 200));
    rig.receive(&Packet::v3(HIGHER, 0));
    assert_eq!(rig.wait_until_active(), DOWN);
}

#[test]
fn row_68_an_advert_that_is_not_preempted_restarts_the_timer() {
    for (lines, priority) in [("", 2), ("", 99), (PREEMPT, 100), (PREEMPT, 101), (PREEMPT, 255)] {
        let mut rig = Rig::new(lines);
        rig.wait(ms(300));
        rig.receive(&Packet::v3(ROUTER, priority));
        assert_eq!(rig.wait_until_active(), DOWN, "{lines} {priority}");
    }
}

/// A node that cannot serve advertises priority 1. It is replaced with or without `preempt`.
#[test]
fn row_68_an_unfit_node_does_not_restart_the_timer() {
    let mut rig = Rig::new("");
    rig.wait(ms(300));
    rig.receive(&Packet::v3(LOWER, 1));
    assert_eq!(rig.wait_until_active(), DOWN - ms(300));
}

#[test]
fn row_69_with_preemption_a_lower_priority_does_not_restart_the_timer() {
    let mut rig = Rig::new(PREEMPT);
    let due = rig.host.deadline();
    rig.wait(ms(300));
    rig.receive(&Packet::v3(HIGHER, 99));
    assert_eq!((rig.role(), rig.host.deadline()), (Role::Backup, due));
    assert_eq!(rig.wait_until_active(), DOWN - ms(300));
}

/// In Backup, the address of the peer does not matter.
#[test]
fn row_70_a_backup_does_not_take_over_at_equal_priority() {
    for peer in [LOWER, HIGHER] {
        let mut rig = Rig::new(PREEMPT);
        for _ in 0..20 {
            rig.wait(INTERVAL);
            rig.receive(&Packet::v3(peer, 100));
        }
        assert_eq!((rig.role(), rig.adverts(V4)), (Role::Backup, vec![]), "{peer}");
    }
}

// ---- Active ----

#[test]
fn row_71_a_stopping_node_removes_the_address_before_it_sends_priority_0() {
    let mut rig = Rig::active("");
    rig.delay_answers = true;
    rig.step(Event::Stop);
    assert_eq!((rig.role(), rig.effects()), (Role::Releasing, vec![Effect::Del(ip(VIP))]));
    // Adverts continue until the address is removed.
    rig.wait(ms(150));
    assert_eq!(rig.adverts(V4), [100]);
    rig.answer_delayed();
    let effects = rig.effects();
    let [Effect::Advert { priority: 0, .. }, Effect::Exit] = &effects[..] else {
        panic!("{effects:?}")
    };
    assert!(rig.host.addresses.is_empty());
}

/// Priority 0 would make another node take over while this one still has the address.
#[test]
fn row_71_priority_0_is_not_sent_while_the_address_is_stuck() {
    let mut rig = Rig::active("");
    rig.delay_answers = true;
    rig.step(Event::Stop);
    rig.wait(Duration::from_secs(20));
    assert!(rig.take().contains(&Effect::Exit));
    assert_eq!(rig.counter(V4, "priority-zero-packets-sent"), 0);
}

#[test]
fn row_72_an_active_router_advertises_at_its_interval() {
    let mut rig = Rig::active("");
    rig.wait(ms(1000));
    assert_eq!(rig.adverts(V4), [100; 10]);
}

#[test]
fn row_73_priority_0_is_answered_at_once() {
    let mut rig = Rig::active("");
    rig.receive(&Packet::v3(HIGHER, 0));
    assert_eq!((rig.role(), rig.adverts(V4)), (Role::Active, vec![100]));
    rig.wait(ms(99));
    assert!(rig.adverts(V4).is_empty(), "the answer restarts the advertisement timer");
    rig.wait(ms(1));
    assert_eq!(rig.adverts(V4), [100]);
}

/// The other router advertised before it gave up, and was answered. Other nodes still received its
/// priority 0, and would take over.
#[test]
fn row_73_priority_0_soon_after_another_advert_is_answered_after_ten_milliseconds() {
    let mut rig = Rig::active("");
    rig.receive(&Packet::v3(HIGHER, 99));
    assert_eq!(rig.adverts(V4), [100]);
    rig.wait(ms(1));
    rig.receive(&Packet::v3(HIGHER, 0));
    assert!(rig.adverts(V4).is_empty());
    rig.wait(ms(9));
    assert_eq!(rig.adverts(V4), [100]);
}

#[test]
fn row_74_a_higher_priority_takes_over_with_and_without_preempt() {
    for lines in ["", PREEMPT] {
        let mut rig = Rig::active(lines);
        rig.receive(&Packet::v3(LOWER, 101).with(|p| p.word = 50));
        assert_eq!((rig.role(), rig.learned_ms(V4)), (Role::Backup, 500), "{lines}");
        assert!(rig.host.addresses.is_empty());
        rig.take();
        assert_eq!(rig.wait_until_active(), 5 * DOWN, "{lines}");
    }
}

/// Each advert is answered with one that replaces the next regular one.
#[test]
fn row_74_clients_are_served_while_somebody_advertises_a_lower_priority() {
    let mut rig = Rig::active("");
    for _ in 0..50 {
        rig.wait(INTERVAL * 9 / 10);
        rig.receive(&Packet::v3(LOWER, 10));
        assert!(rig.host.gates["web"].until > rig.now, "{:?}", rig.host.gates);
    }
}

/// The gate was missing at the start.
#[test]
fn clients_are_served_while_the_kernels_gate_is_put_in_place() {
    let mut rig = Rig::active("");
    let out = rig.host.step(rig.now, Event::GateOpened(GateId(7)));
    let guards = out.iter().position(|action| matches!(action, Action::GuardAddresses(_)));
    let opens = out.iter().position(|action| matches!(action, Action::Gate { until: Some(_), .. }));
    assert!(guards.is_some() && guards < opens, "{out:?}");
}

#[test]
fn row_74_a_bad_advert_does_not_take_over() {
    let mut rig = Rig::active("");
    let due = rig.host.deadline();
    rig.receive(&Packet::v3(HIGHER, 101).with(|p| p.sum = Sum::Wrong));
    rig.receive(&Packet::v3(HIGHER, 255).with(|p| p.hops = 1));
    assert_eq!((rig.role(), rig.host.deadline(), rig.effects()), (Role::Active, due, vec![]));
}

const SCORE: &str = "\n[[check]]\nname = \"db\"\nfile = \"/run/serves\"\neffect = \"score\"\n";

/// An Active node whose health is better than hap2's. In its file hap2 has priority 200, but hap2
/// advertises 150.
fn healthier_than_hap2() -> Rig {
    let mut rig = Rig::new(&format!("priorities = {{ hap2 = 200 }}\n{SCORE}"));
    rig.check("db", true);
    rig.wait_until_active();
    rig
}

#[test]
fn row_74_of_two_active_nodes_with_different_files_the_higher_priority_stays() {
    let mut rig = healthier_than_hap2();
    for _ in 0..12 {
        rig.wait(INTERVAL);
        rig.receive(&Packet::v3(LOWER, 150));
    }
    assert_eq!(rig.role(), Role::Backup);
    assert!(rig.has_condition("priorities-differ"));
    for _ in 0..100 {
        rig.wait(INTERVAL);
        rig.receive(&Packet::v3(LOWER, 150));
        assert_eq!(rig.role(), Role::Backup, "the node does not take over again");
    }
    assert!(rig.has_condition("priorities-differ"));
    rig.wait(Duration::from_secs(61));
    assert_eq!((rig.role(), rig.has_condition("priorities-differ")), (Role::Active, false));
}

/// If both nodes have the same file, the one in worse health gives way. It sends one more advert,
/// and another one may already be under way.
#[test]
fn row_74_a_less_healthy_node_gives_way_although_its_priority_is_higher() {
    let mut rig = healthier_than_hap2();
    for _ in 0..3 {
        rig.wait(ms(10));
        rig.receive(&Packet::v3(LOWER, 150));
    }
    rig.wait(INTERVAL);
    assert_eq!((rig.role(), rig.has_condition("priorities-differ")), (Role::Active, false));
}

#[test]
fn row_75_the_higher_address_wins_a_tie() {
    let mut rig = Rig::active("");
    rig.receive(&Packet::v3(HIGHER, 100));
    assert_eq!(rig.role(), Role::Backup);
    let mut rig = Rig::active(&only_ipv6());
    rig.receive(&Packet::v6(HIGHER6, 100));
    assert_eq!(rig.role(), Role::Backup);
}

/// Two unfit nodes both advertise priority 1. The priorities in the file must not keep both Active.
#[test]
fn row_75_of_two_unfit_nodes_the_higher_address_stays() {
    for (peer, role) in [(LOWER, Role::Active), (HIGHER, Role::Backup)] {
        let mut rig = Rig::new("\n[[check]]\nname = \"db\"\nfile = \"/run/serves\"\n");
        rig.check("db", true);
        rig.wait_until_active();
        rig.check("db", false);
        assert_eq!((rig.role(), rig.group().effective_priority), (Role::Active, Priority::LEAST));
        rig.receive(&Packet::v3(peer, 1));
        assert_eq!(rig.role(), role, "{peer}");
    }
}

/// Addresses are compared as unsigned numbers in network order: 192.0.2.9 is lower than 192.0.2.11.
#[test]
fn row_75_the_lower_address_loses_a_tie() {
    for peer in [LOWER, "192.0.2.9", "10.255.255.255"] {
        let mut rig = Rig::active("");
        rig.receive(&Packet::v3(peer, 100));
        assert_eq!((rig.role(), rig.adverts(V4)), (Role::Active, vec![100]), "{peer}");
    }
    let mut rig = Rig::active(&only_ipv6());
    rig.receive(&Packet::v6(LOWER6, 100));
    assert_eq!(rig.role(), Role::Active);
    // A signed comparison would be wrong for addresses above 127.
    let mut rig = Rig::active("");
    rig.receive(&Packet::v3("203.0.113.1", 100));
    assert_eq!(rig.role(), Role::Backup);
}

#[test]
fn row_76_a_lower_priority_is_answered_at_once() {
    let mut rig = Rig::active("");
    rig.wait(ms(142));
    rig.take();
    rig.receive(&Packet::v3(HIGHER, 99));
    let effects = rig.effects();
    let [Effect::Advert { priority: 100, .. }, Effect::Announce(vip)] = &effects[..] else {
        panic!("{effects:?}")
    };
    assert_eq!((rig.role(), *vip), (Role::Active, ip(VIP)));
}

#[test]
fn row_76_the_answer_is_limited_to_one_in_ten_milliseconds() {
    let mut rig = Rig::active("");
    for _ in 0..1000 {
        rig.receive(&Packet::v3(HIGHER, 99));
        rig.now += Duration::from_micros(30);
    }
    assert_eq!(rig.adverts(V4).len(), 3);
    rig.now += ms(10);
    rig.receive(&Packet::v3(HIGHER, 99));
    assert_eq!(rig.adverts(V4).len(), 1);
}

/// A flood of adverts with a lower priority neither silences the Active router nor makes it exceed
/// its limit.
#[test]
fn row_76_a_flood_does_not_silence_the_active_router() {
    let mut rig = Rig::active("");
    let mut last = rig.now;
    for _ in 0..400 {
        rig.wait(ms(1));
        rig.receive(&Packet::v3(HIGHER, 99));
        if !rig.adverts(V4).is_empty() {
            last = rig.now;
        }
        assert!(rig.now.since(last) <= INTERVAL);
    }
}

// ---- preemption, delays and reloads ----

/// Unlike in the RFC, preemption is off by default: a healthy holder keeps the addresses.
#[test]
fn row_77_preemption_is_off_by_default() {
    let mut rig = Rig::new("");
    for _ in 0..20 {
        rig.wait(INTERVAL);
        rig.receive(&Packet::v3(LOWER, 90));
    }
    assert_eq!(rig.role(), Role::Backup);
}

#[test]
fn row_77_the_owner_always_preempts() {
    let mut rig = owner("preempt = false");
    rig.link(ETH0, false);
    rig.link(ETH0, true);
    assert_eq!(rig.role(), Role::Active, "at once, even after a fault");
    // An owner that lost to another owner is Backup, but does not accept a lower priority.
    rig.receive(&Packet::v3(HIGHER, 255));
    assert_eq!(rig.role(), Role::Backup);
    rig.wait_until_active_with(&[Packet::v3(LOWER, 254)], ms(1), ms(302));
}

#[test]
fn row_78_preemption_waits_for_its_delay() {
    let mut rig = Rig::new("preempt = true\npreempt-delay = \"2s\"");
    let limit = ms(2000) + DOWN + INTERVAL;
    let took = rig.wait_until_active_with(&[Packet::v3(LOWER, 90)], INTERVAL, limit);
    assert!(took >= ms(2000), "{took:?}");
    assert!(rig.group().why.starts_with("preempted hap2"), "{}", rig.group().why);
}

/// The delay protects from flapping links, so it starts again after each fault.
#[test]
fn row_78_the_preempt_delay_starts_again_after_a_fault() {
    let mut rig = Rig::new("preempt = true\npreempt-delay = \"2s\"");
    rig.receive(&Packet::v3(LOWER, 90));
    rig.wait(ms(200));
    rig.link(ETH0, false);
    rig.wait(Duration::from_mins(1));
    rig.link(ETH0, true);
    let took = rig.wait_until_active_with(&[Packet::v3(LOWER, 90)], INTERVAL, ms(3000));
    assert!(took >= ms(2000), "{took:?}");
}

/// A takeover from a dead router is not reported as a preemption.
#[test]
fn row_78_the_status_names_the_real_reason_of_a_takeover() {
    let mut rig = Rig::new("");
    rig.receive(&Packet::v3(LOWER, 90));
    rig.wait_until_active();
    assert_eq!(rig.group().why, "no advert from hap2 (192.0.2.10) for 360 ms");
    let mut rig = Rig::new("");
    rig.receive(&Packet::v3(LOWER, 0));
    rig.wait_until_active();
    assert_eq!(rig.group().why, "hap2 (192.0.2.10) gave it up");
}

#[test]
fn row_78_the_start_delay_begins_with_carrier() {
    let mut rig = Rig::without_interfaces(parse(&file("start-delay = \"2s\"")), None);
    rig.address(ETH0, OWN, 24);
    rig.link(ETH0, false);
    rig.wait(Duration::from_mins(1));
    assert!(rig.has_condition("no-carrier"));
    rig.link(ETH0, true);
    rig.wait(ms(1999));
    assert_eq!(rig.role(), Role::Init);
    rig.wait(ms(1));
    assert_eq!(rig.role(), Role::Backup);
    assert_eq!(rig.wait_until_active(), DOWN);
    assert_eq!(rig.adverts(V4), [100]);
}

#[test]
fn row_78_an_advert_during_the_start_delay_is_ignored() {
    let mut rig = Rig::new("start-delay = \"2s\"");
    rig.receive(&Packet::v3(LOWER, 0));
    rig.wait(ms(1000));
    assert_eq!((rig.role(), rig.effects()), (Role::Init, vec![]));
}

#[test]
fn row_78_the_addresses_are_removed_without_carrier_and_come_back_with_it() {
    let mut rig = Rig::active("");
    rig.link(ETH0, false);
    assert_eq!((rig.role(), rig.effects()), (Role::Init, vec![Effect::Del(ip(VIP))]));
    rig.wait(Duration::from_mins(1));
    assert_eq!(rig.effects(), []);
    rig.link(ETH0, true);
    assert_eq!(rig.wait_until_active(), DOWN);
}

#[test]
fn row_79_two_owners_are_reported() {
    let mut rig = owner("");
    rig.receive(&Packet::v3(LOWER, 255));
    assert!(rig.has_condition("two-owners"));
    rig.receive(&Packet::v3(LOWER, 254));
    assert_eq!(rig.role(), Role::Active);
    let mut rig = owner("");
    rig.receive(&Packet::v3(LOWER, 254));
    assert!(!rig.has_condition("two-owners"));
}

#[test]
fn row_80_equal_priorities_are_reported() {
    let mut rig = Rig::active("");
    rig.receive(&Packet::v3(LOWER, 99));
    assert!(!rig.has_condition("equal-priority"));
    rig.receive(&Packet::v3(LOWER, 100));
    assert!(rig.has_condition("equal-priority"));
}

#[test]
fn row_81_a_backup_stays_backup_when_its_priority_changes() {
    let mut rig = Rig::new("");
    rig.receive(&Packet::v3(HIGHER, 200));
    let since = rig.group().since;
    rig.wait(ms(50));
    rig.reload(&file("priorities = { hap1 = 200 }"));
    assert_eq!((rig.role(), rig.group().since), (Role::Backup, since));
    let down = Duration::from_nanos(321_875_000);
    assert_eq!(rig.wait_until_active(), down - ms(50));
}

#[test]
fn row_81_an_active_router_advertises_a_changed_priority_at_once() {
    let mut rig = Rig::active("");
    let since = rig.group().since;
    rig.reload(&file("priorities = { hap1 = 200 }"));
    assert_eq!((rig.role(), rig.group().since), (Role::Active, since));
    let effects = rig.effects();
    let [Effect::Advert { priority: 200, .. }, Effect::Reloaded(lines)] = &effects[..] else {
        panic!("{effects:?}")
    };
    assert_eq!(lines, &["web: priority of hap1 100 -> 200"]);
}

/// One advert more than in the RFC: clients may have followed the loser, so the winner must
/// announce again.
#[test]
fn a_holder_that_loses_sends_one_last_advert() {
    let mut rig = Rig::active("");
    rig.receive(&Packet::v3(LOWER, 101));
    let effects = rig.effects();
    let [Effect::Advert { priority: 100, .. }, Effect::Del(_)] = &effects[..] else {
        panic!("{effects:?}")
    };
    rig.wait(ms(200));
    assert_eq!(rig.effects(), [], "the loser sends nothing more");
}

/// The nodes begin to exchange messages after this reload. The time before must not be reported as
/// a delay.
#[test]
fn a_reload_that_adds_a_secret_reports_no_stall() {
    let mut rig = Rig::active("");
    rig.wait(Duration::from_mins(60));
    rig.take();
    let text = file("").replace("{ name = \"lb\" }", "{ name = \"lb\", secret = \"/etc/secret\" }");
    rig.reload(&text);
    rig.wait(ms(5000));
    let notes = rig.take().into_iter().filter(|effect| matches!(effect, Effect::Note(..)));
    assert_eq!(notes.collect::<Vec<_>>(), []);
}

/// This happens when keepalived is replaced on a host.
#[test]
fn a_router_that_becomes_a_node_by_a_reload_is_shown_as_a_node() {
    let mut rig = Rig::new("routers = [{ name = \"hap4\", address = \"192.0.2.40\" }]");
    let node = "[[node]]\nname = \"hap4\"\naddress = \"192.0.2.40\"\npriority = 70\n[[group]]";
    rig.reload(&file("").replacen("[[group]]", node, 1));
    let status = rig.status();
    let known = status.peers.iter().find(|peer| peer.name == "hap4");
    assert_eq!(known.map(|peer| peer.kind), Some(PeerKind::Node));
}
