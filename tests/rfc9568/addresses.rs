//! Addresses, ARP and neighbour discovery, as far as the core decides about them: RFC 9568 §6.4,
//! §8.

use std::time::Duration;

use vipd_data::event::{Event, Failure, KernelAddress, Task};
use vipd_data::status::Role;
use vipd_formats::types::Mac;
use vipd_sim::rig::*;

const STRANGER: Mac = Mac([2, 0, 0, 0, 9, 9]);

/// The virtual address as the kernel reports it, with vipd's mark.
fn ours() -> KernelAddress {
    KernelAddress { index: ETH0, ip: ip(VIP), prefix: 32, ours: true }
}

/// The kernel reports its state, including a virtual address left by an earlier run.
fn report_leftover_address(rig: &mut Rig) {
    rig.step(Event::ResyncBegin);
    rig.link(ETH0, true);
    rig.address(ETH0, OWN, 24);
    rig.step(Event::Address(ours()));
    rig.step(Event::ResyncEnd);
}

fn announcements(rig: &mut Rig) -> usize {
    rig.take().iter().filter(|d| matches!(d, Effect::Announce(_))).count()
}

/// A host answers no ARP request, solicitation or packet for an address that it does not have.
#[test]
fn rows_82_to_85_a_backup_has_none_of_the_addresses() {
    let mut rig = Rig::new(&both_families());
    for _ in 0..20 {
        rig.receive(&Packet::v3(HIGHER, 200));
        rig.receive(&Packet::v6(HIGHER6, 200));
        rig.wait(INTERVAL);
    }
    assert_eq!((rig.host.addresses.len(), rig.effects()), (0, vec![]));
}

/// That includes addresses left by an earlier run.
#[test]
fn rows_82_to_85_a_backup_removes_what_it_finds() {
    let mut rig = Rig::without_interfaces(parse(&file("")), None);
    report_leftover_address(&mut rig);
    assert_eq!((rig.role(), rig.effects()), (Role::Backup, vec![Effect::Del(ip(VIP))]));
}

/// `NetworkManager` does this when it activates a connection again.
#[test]
fn a_backup_removes_an_address_that_came_while_its_own_was_missing() {
    let mut rig = Rig::new("");
    let own = KernelAddress { index: ETH0, ip: ip(OWN), prefix: 24, ours: false };
    for round in 0..3 {
        rig.step(Event::AddressGone(own));
        rig.delay_answers = true;
        rig.address(ETH0, VIP, 24);
        assert!(rig.take().contains(&Effect::Del(ip(VIP))), "round {round}");
        // The kernel did not carry that out.
        rig.delayed.clear();
        rig.address(ETH0, OWN, 24);
        assert!(rig.take().contains(&Effect::Del(ip(VIP))), "round {round}");
        rig.answer_delayed();
    }
}

#[test]
fn a_former_holder_removes_an_address_that_came_back_before_the_kernel_answered() {
    let mut rig = Rig::active("");
    rig.delay_answers = true;
    rig.receive(&Packet::v3(HIGHER, 200));
    rig.take();
    let deletion = rig.delayed.pop().unwrap();
    rig.step(Event::AddressGone(ours()));
    rig.address(ETH0, VIP, 24);
    rig.step(Event::Done(deletion, Ok(())));
    assert!(rig.take().contains(&Effect::Del(ip(VIP))));
}

/// Another program has added it with another prefix length.
#[test]
fn an_address_that_is_still_there_is_not_restored() {
    let mut rig = Rig::active("");
    rig.address(ETH0, VIP, 24);
    rig.step(Event::AddressGone(ours()));
    assert!(rig.effects().is_empty());
    rig.receive(&Packet::v3(HIGHER, 200));
    assert!(rig.effects().contains(&Effect::Del(ip(VIP))));
}

/// `ip address flush` deletes in rounds until it finds nothing, and fails after the tenth.
#[test]
fn a_flush_of_the_interface_comes_to_an_end_and_the_address_returns() {
    let mut rig = Rig::active("");
    let mut rounds = 0;
    while rig.host.addresses.remove(&ip(VIP)) {
        rig.step(Event::AddressGone(ours()));
        rig.wait(ms(5));
        rounds += 1;
    }
    assert_eq!(rounds, 3);
    rig.wait(ms(50));
    assert!(rig.host.addresses.contains(&ip(VIP)));
    assert_eq!((rig.role(), rig.has_condition("address-contended")), (Role::Active, false));
}

/// The kernel reports the deletion before or after its answer to the request has timed out.
#[test]
fn a_deleted_address_is_added_again_although_the_kernel_did_not_answer() {
    for before in [true, false] {
        let mut rig = Rig::without_interfaces(parse(&file("")), None);
        rig.delay_answers = true;
        report_leftover_address(&mut rig);
        rig.delay_answers = false;
        for task in std::mem::take(&mut rig.delayed) {
            let is_deletion = matches!(task, Task::DelAddress { .. });
            if is_deletion && before {
                rig.step(Event::AddressGone(ours()));
            }
            rig.answer(task, if is_deletion { Err(Failure::TimedOut) } else { Ok(()) });
            if is_deletion && !before {
                assert!(rig.has_condition("address-stuck"));
                rig.step(Event::AddressGone(ours()));
            }
        }
        assert_eq!(
            (rig.role(), rig.has_condition("address-stuck")),
            (Role::Backup, false),
            "{before}"
        );
        rig.wait_until_active();
        assert!(rig.host.addresses.contains(&ip(VIP)));
    }
}

#[test]
fn rows_86_to_90_an_active_router_has_all_the_addresses() {
    let rig = Rig::active(&both_families());
    let all: Vec<_> = rig.host.addresses.iter().copied().collect();
    assert_eq!(all, [ip(VIP), ip(VIP6), ip(VIP6_LOCAL)]);
}

#[test]
fn row_92_an_address_is_not_announced_before_it_is_added() {
    let mut rig = Rig::new(&both_families());
    rig.delay_answers = true;
    rig.wait_until_active();
    rig.wait(Duration::from_secs(3));
    assert_eq!(announcements(&mut rig), 0);
    rig.answer_delayed();
    assert_eq!(announcements(&mut rig), 3);
}

/// Lets time pass while the kernel refuses to add the address.
fn wait_while_refusing(rig: &mut Rig, duration: Duration) -> Vec<Effect> {
    let end = rig.now + duration;
    let mut all = Vec::new();
    rig.delay_answers = true;
    while rig.now < end {
        for task in std::mem::take(&mut rig.delayed) {
            let refused = matches!(task, Task::AddAddress { .. });
            rig.answer(task, if refused { Err(Failure::Errno(12)) } else { Ok(()) });
        }
        rig.wait(ms(1));
        all.append(&mut rig.take());
    }
    all
}

fn takeovers(all: &[Effect]) -> usize {
    all.iter().filter(|d| matches!(d, Effect::Note(kind, _) if kind == "active")).count()
}

/// The host reports the refusal, does not announce the address, and counts as unfit.
#[test]
fn row_92_an_address_that_cannot_be_added_is_not_announced() {
    let mut rig = Rig::new("");
    let all = wait_while_refusing(&mut rig, ms(400));
    assert!(rig.has_condition("address-failed") && rig.has_condition("unfit"));
    assert!(!all.iter().any(|d| matches!(d, Effect::Announce(_))));
    assert_eq!(rig.group().effective_priority, vipd_formats::types::Priority::LEAST);
}

/// The host gives way. If no other node serves, it takes over with the lowest priority, and tries
/// again less and less often. If a fitter node serves, it does not interfere for half a minute.
#[test]
fn a_host_that_cannot_add_the_address_does_not_flap() {
    let mut rig = Rig::new("");
    let all = wait_while_refusing(&mut rig, Duration::from_mins(1));
    assert!((2..=5).contains(&takeovers(&all)), "{}", takeovers(&all));
    let mut rig = Rig::new("preempt = true");
    wait_while_refusing(&mut rig, ms(400));
    rig.receive(&Packet::v3(LOWER, 90));
    for _ in 0..290 {
        rig.receive(&Packet::v3(LOWER, 90));
        let all = wait_while_refusing(&mut rig, INTERVAL);
        assert_eq!(takeovers(&all), 0);
    }
    // After that, the host counts as fit and may try again.
    for _ in 0..12 {
        rig.receive(&Packet::v3(LOWER, 90));
        rig.wait(INTERVAL);
    }
    assert!(!rig.has_condition("unfit"));
}

#[test]
fn row_93_an_address_is_announced_when_it_is_added_and_again_later() {
    let mut rig = Rig::new("");
    rig.wait_until_active();
    assert_eq!(announcements(&mut rig), 1);
    // 0, 10, 50, 250, 1100 and 3000 ms, then every minute.
    rig.wait(ms(3000));
    assert_eq!(announcements(&mut rig), 5);
    rig.wait(Duration::from_mins(1));
    assert_eq!(announcements(&mut rig), 1);
}

#[test]
fn row_93_a_former_holder_stops_announcing() {
    let mut rig = Rig::active("");
    rig.receive(&Packet::v3(HIGHER, 200));
    rig.take();
    for _ in 0..100 {
        rig.receive(&Packet::v3(HIGHER, 200));
        rig.wait(INTERVAL);
    }
    assert_eq!(announcements(&mut rig), 0);
}

/// This happens however a holder loses its addresses, and only after they are removed.
#[test]
fn connections_to_a_removed_address_are_ended() {
    let mut rig = Rig::active("");
    rig.delay_answers = true;
    rig.receive(&Packet::v3(HIGHER, 200));
    assert_eq!((rig.role(), rig.disconnects), (Role::Backup, 0));
    rig.answer_delayed();
    assert_eq!((rig.host.addresses.len(), rig.disconnects), (0, 1));
    let mut rig = Rig::active("");
    rig.step(Event::Stop);
    assert_eq!((rig.host.addresses.len(), rig.disconnects), (0, 1));
}

/// At most 64 announcements are sent each millisecond, so that they never delay an advert.
#[test]
fn row_93_many_announcements_are_spread_over_time() {
    let all: Vec<_> = (0..200).map(|n| format!("\"10.0.0.{n}/32\"")).collect();
    let mut rig = Rig::new(&format!("addresses = [{}]", all.join(", ")));
    rig.wait_until_active();
    assert_eq!(announcements(&mut rig), 64);
    rig.wait(ms(1));
    assert_eq!(announcements(&mut rig), 64);
    rig.wait(ms(3));
    assert_eq!(announcements(&mut rig), 72);
}

/// A host that has just taken eight addresses, and announced them.
fn with_eight_addresses(keys: &str) -> Rig {
    let all: Vec<_> = (100..108).map(|n| format!("192.0.2.{n}/24")).collect();
    let mut rig = Rig::new(&format!("addresses = {all:?}\n{keys}"));
    rig.wait_until_active();
    assert_eq!(announcements(&mut rig), 8);
    rig
}

#[test]
fn eight_addresses_are_repeated_in_the_next_second_unless_the_file_has_a_schedule() {
    let mut rig = with_eight_addresses("");
    rig.wait(ms(1000));
    assert_eq!(announcements(&mut rig), 0);
    rig.wait(ms(900));
    assert_eq!(announcements(&mut rig), 8);
    let mut rig = with_eight_addresses("announce.schedule = ['0ms', '10ms', '50ms']");
    rig.wait(ms(50));
    assert_eq!(announcements(&mut rig), 16);
}

#[test]
fn an_address_that_returns_waits_for_room_only_if_no_other_host_had_it() {
    let mut rig = with_eight_addresses("");
    (0..3).for_each(|_| rig.step(Event::AddressGone(ours())));
    // The third restoration waits for the end of a flush.
    rig.wait(ms(50));
    assert_eq!(announcements(&mut rig), 2);
    rig.step(Event::Neighbour { ifindex: ETH0, ip: ip(VIP), mac: STRANGER });
    rig.step(Event::AddressGone(ours()));
    assert_eq!(announcements(&mut rig), 1);
}

#[test]
fn a_claim_of_the_address_by_another_host_is_answered() {
    let mut rig = Rig::active("");
    rig.wait(ms(5000));
    rig.take();
    let claim = Event::Neighbour { ifindex: ETH0, ip: ip(VIP), mac: STRANGER };
    rig.step(claim.clone());
    assert_eq!(announcements(&mut rig), 1);
    assert!(rig.has_condition("address-conflict"));
    let mut rig = Rig::new("");
    rig.step(claim);
    assert_eq!((announcements(&mut rig), rig.has_condition("address-conflict")), (0, false));
}

/// A machine that got the address by hand does not announce it, so the holder must ask.
#[test]
fn the_holder_asks_whether_another_machine_has_its_address() {
    let mut rig = Rig::active("");
    rig.wait(ms(5000));
    rig.take();
    rig.wait(ms(20_000));
    let asks = rig.take().into_iter().filter(|effect| *effect == Effect::Probe(ip(VIP))).count();
    assert_eq!(asks, 2);
}

#[test]
fn the_address_is_announced_again_when_a_peer_returns() {
    let mut rig = Rig::active("");
    let answer = Event::Neighbour { ifindex: ETH0, ip: ip(HIGHER), mac: STRANGER };
    rig.step(answer.clone());
    rig.wait(ms(5000));
    assert!(rig.has_condition("peer-unreachable"));
    rig.take();
    rig.step(answer);
    assert!(!rig.status().peers.iter().any(|p| p.name == "hap3" && p.reachable == Some(false)));
    let effects = rig.effects();
    let [Effect::Advert { priority: 100, .. }, Effect::Announce(_)] = &effects[..] else {
        panic!("{effects:?}")
    };
}

#[test]
fn a_deleted_address_is_restored() {
    let mut rig = Rig::active("");
    rig.step(Event::AddressGone(ours()));
    assert_eq!(rig.effects(), [Effect::Add(ip(VIP)), Effect::Announce(ip(VIP))]);
}

// ---- reloads ----

#[test]
fn a_reload_adds_an_address_without_a_failover() {
    let mut rig = Rig::active("");
    rig.reload(&file("addresses = [\"192.0.2.100/24\", \"192.0.2.101/24\"]"));
    assert_eq!(rig.role(), Role::Active);
    let effects = rig.effects();
    let [
        Effect::Advert { packets, .. },
        Effect::Reloaded(lines),
        Effect::Add(added),
        Effect::Announce(announced),
    ] = &effects[..]
    else {
        panic!("{effects:?}")
    };
    assert_eq!((*added, *announced), (ip("192.0.2.101"), ip("192.0.2.101")));
    assert_eq!(
        (packets[0].bytes[3], &lines[..]),
        (2, &["web: + address 192.0.2.101/24".into()][..])
    );
}

#[test]
fn a_reload_removes_an_address_without_a_failover() {
    let mut rig = Rig::active("addresses = [\"192.0.2.100/24\", \"192.0.2.101/24\"]");
    rig.reload(&file(""));
    assert_eq!(rig.role(), Role::Active);
    let effects = rig.effects();
    let [Effect::Advert { packets, .. }, Effect::Reloaded(_), Effect::Del(gone)] = &effects[..]
    else {
        panic!("{effects:?}")
    };
    assert_eq!((*gone, packets[0].bytes[3]), (ip("192.0.2.101"), 1));
}

/// The old virtual router is released like on a stop. Then the new one begins.
#[test]
fn a_new_vrid_restarts_the_group_gracefully() {
    let mut rig = Rig::active("");
    rig.delay_answers = true;
    rig.reload(&(nodes("") + &group("web", 8, "")));
    assert_eq!(rig.role(), Role::Releasing);
    let effects = rig.effects();
    assert!(matches!(&effects[..], [Effect::Reloaded(_), Effect::Del(_)]), "{effects:?}");
    rig.answer_delayed();
    let last = rig.packets(V4);
    assert!(last.iter().all(|p| p.bytes[1..3] == [7, 0]) && !last.is_empty());
    rig.wait(ms(0));
    assert_eq!(rig.role(), Role::Backup);
    rig.receive(&Packet::v3(HIGHER, 200));
    assert_eq!(rig.status().dropped[0].1, 1, "the old VRID belongs to no group any more");
    assert_eq!(rig.wait_until_active(), DOWN);
    assert!(rig.packets(V4).iter().all(|p| p.bytes[1..3] == [8, 100]));
}

#[test]
fn a_group_does_not_start_again_if_vipd_stops_during_its_restart() {
    let other = group("other", 9, "addresses = [\"192.0.2.109/24\"]");
    let mut rig = Rig::of(parse(&(file("") + &other)));
    rig.wait_until_active();
    rig.delay_answers = true;
    rig.reload(&(nodes("") + &group("web", 8, "") + &other));
    rig.step(Event::Stop);
    let [first, second] = &std::mem::take(&mut rig.delayed)[..] else { panic!() };
    rig.answer(first.clone(), Ok(()));
    rig.wait(ms(50));
    rig.answer(second.clone(), Ok(()));
    assert_eq!(rig.effects().last(), Some(&Effect::Exit));
}

/// The daemon may have read further events when it exits. An answer to one would make the other hosts
/// believe that it still runs.
#[test]
fn nothing_follows_the_exit() {
    let mut rig = Rig::active("");
    rig.step(Event::Gate(Ok(())));
    rig.step(Event::Restart);
    assert_eq!(rig.effects().last(), Some(&Effect::Exit));
    rig.receive(&Packet::v3(LOWER, 50));
    rig.step(Event::AddressGone(ours()));
    rig.wait(ms(1000));
    assert_eq!(rig.take(), []);
}

/// If the next run does not start, two routers must not answer for the address.
#[test]
fn addresses_stay_for_the_next_run_only_if_there_is_a_gate() {
    let mut rig = Rig::active("");
    rig.step(Event::Gate(Ok(())));
    rig.step(Event::Restart);
    let effects = rig.effects();
    let [Effect::Advert { packets, .. }, Effect::Advert { .. }, Effect::Exit] = &*effects else {
        panic!("{effects:?}")
    };
    assert_eq!(packets[0].bytes[4..6], [0, 20], "the others wait for three times 200 ms");
    assert_eq!(rig.host.addresses, [ip(VIP)].into(), "the gate closes by itself");

    let mut rig = Rig::active("");
    rig.step(Event::Gate(Err("no BPF".into())));
    rig.step(Event::Restart);
    let effects = rig.effects();
    let [Effect::Del(_), Effect::Advert { priority: 0, .. }, Effect::Exit] = &effects[..] else {
        panic!("{effects:?}")
    };
    assert!(rig.host.addresses.is_empty());
}

#[test]
fn a_group_removed_during_its_restart_does_not_come_back() {
    let other = group("other", 9, "addresses = [\"192.0.2.109/24\"]");
    let mut rig = Rig::of(parse(&(file("") + &other)));
    rig.wait_until_active();
    rig.delay_answers = true;
    rig.reload(&(nodes("") + &group("web", 8, "") + &other));
    rig.reload(&(nodes("") + &other));
    rig.answer_delayed();
    rig.wait(ms(1000));
    let names: Vec<_> = rig.status().groups.into_iter().map(|g| g.name).collect();
    assert_eq!((names, rig.host.addresses.contains(&ip(VIP))), (vec!["other".to_owned()], false));
}

#[test]
fn reloading_an_unchanged_file_changes_nothing() {
    let mut rig = Rig::active("");
    let since = rig.group().since;
    rig.reload(&file(""));
    assert_eq!(rig.effects(), [Effect::Reloaded(vec![])]);
    assert_eq!((rig.role(), rig.group().since), (Role::Active, since));
}

// ---- conditions ----

#[test]
fn an_unknown_router_with_the_same_vrid_is_reported() {
    let mut rig = Rig::new("");
    rig.receive(&Packet::v3(HIGHER, 200));
    assert!(!rig.has_condition("foreign-router"));
    rig.receive(&Packet::v3("192.0.2.77", 200));
    assert!(rig.has_condition("foreign-router"));
    assert!(rig.status().peers.iter().any(|p| p.address == ip("192.0.2.77")));
    rig.wait(Duration::from_secs(62));
    assert!(!rig.has_condition("foreign-router"), "the condition ends after a minute");
    let mut rig = Rig::new("routers = [{ address = \"192.0.2.77\" }]");
    rig.receive(&Packet::v3("192.0.2.77", 200));
    assert!(!rig.has_condition("foreign-router"));
}

#[test]
fn a_peer_that_was_never_heard_is_reported() {
    let mut rig = Rig::active("");
    assert!(!rig.has_condition("never-heard-peer"));
    rig.wait(ms(3000));
    assert!(rig.has_condition("never-heard-peer"));
    rig.step(Event::Neighbour { ifindex: ETH0, ip: ip(LOWER), mac: STRANGER });
    assert!(!rig.has_condition("never-heard-peer"));
    let mut rig = Rig::new("");
    rig.receive(&Packet::v3(HIGHER, 200));
    rig.wait_until_active();
    rig.wait(ms(5000));
    assert!(!rig.has_condition("never-heard-peer"));
}

#[test]
fn a_second_active_router_is_reported() {
    let mut rig = Rig::active("");
    rig.receive(&Packet::v3(HIGHER, 99));
    assert!(!rig.has_condition("rival"), "the last advert of the former holder is expected");
    rig.wait(ms(1000));
    rig.receive(&Packet::v3(HIGHER, 99).with(|p| p.sum = Sum::Wrong));
    assert!(!rig.has_condition("rival"));
    rig.receive(&Packet::v3(HIGHER, 99));
    assert!(rig.has_condition("rival"));
}
