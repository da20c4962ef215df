//! Sent adverts and their checksums: RFC 9568 §5 and §7.2, RFC 3768 §5.3.

use std::net::IpAddr;

use vipd_data::event::{Action, Event};
use vipd_formats::config;
use vipd_formats::types::Priority;
use vipd_sim::rig::*;

const V2: &str = "version = 2";

fn refused(lines: &str) -> bool {
    config::parse(&file(lines)).is_err()
}

/// The first advert of a node that became Active.
fn first_advert(lines: &str) -> Sent {
    let mut rig = Rig::new(lines);
    rig.wait_until_active();
    let mut packets = rig.packets(if lines.contains("2001:") { V6 } else { V4 });
    packets.swap_remove(0)
}

/// The IPv4 and IPv6 source addresses of the opened port. Its sockets send from no other address.
fn source_addresses(rig: &mut Rig) -> (Option<IpAddr>, Option<IpAddr>) {
    let source_addresses = rig.take().into_iter().rev().find_map(|d| match d {
        Effect::Open(spec) if spec.index == ETH0 => Some(spec),
        _ => None,
    });
    let spec = source_addresses.expect("the node opens a port on eth0");
    (spec.v4.map(IpAddr::V4), spec.v6.map(IpAddr::V6))
}

#[test]
fn row_01_the_source_is_the_fixed_address() {
    assert_eq!(source_addresses(&mut Rig::new("")), (Some(ip(OWN)), None));
}

/// The virtual address may be the first in the kernel's list, or the only one.
#[test]
fn row_01_the_source_is_never_a_virtual_address() {
    let text = file("interface = \"eth0\"").replace(OWN, "203.0.113.9");
    let mut rig = Rig::without_interfaces(parse(&text), None);
    rig.address(ETH0, VIP, 24);
    rig.link(ETH0, true);
    assert!(rig.has_condition("no-source"));
    assert!(!rig.take().iter().any(|d| matches!(d, Effect::Open(s) if s.v4.is_some())));
    rig.address(ETH0, "192.0.2.200", 24);
    assert_eq!(source_addresses(&mut rig).0, Some(ip("192.0.2.200")));
}

#[test]
fn row_02_ipv4_adverts_go_to_the_multicast_group() {
    let packet = first_advert("");
    assert_eq!((packet.dst, packet.port), (ip(GROUP), ETH0));
}

#[test]
fn row_05_the_ipv6_source_is_link_local() {
    assert_eq!(source_addresses(&mut Rig::new(&only_ipv6())).1, Some(ip(OWN6)));
    // A global address of the node does not change that.
    let text = nodes("address6 = \"2001:db8::11\"") + &group("web", 7, &only_ipv6());
    let mut rig = Rig::of(parse(&text));
    rig.address(ETH0, "2001:db8::11", 64);
    assert!(!rig.take().iter().any(|d| matches!(d, Effect::Open(s) if s.v6 != Some(ip(OWN6).to_string().parse().unwrap()) && s.v6.is_some())));
}

#[test]
fn row_05_nothing_is_sent_over_ipv6_without_a_link_local_address() {
    let mut rig = Rig::without_interfaces(parse(&file(&only_ipv6())), None);
    rig.address(ETH0, OWN, 24);
    rig.address(ETH0, "2001:db8::11", 64);
    rig.link(ETH0, true);
    rig.wait(ms(5000));
    assert!(rig.has_condition("no-source"));
    assert_eq!(rig.effects(), []);
}

#[test]
fn row_06_ipv6_adverts_go_to_the_multicast_group() {
    let packet = first_advert(&only_ipv6());
    assert_eq!((packet.dst, packet.port), (ip(GROUP6), ETH0));
}

#[test]
fn rows_11_and_12_adverts_have_the_right_version_and_type() {
    assert_eq!(first_advert("").bytes[0], 0x31);
    assert_eq!(first_advert(&only_ipv6()).bytes[0], 0x31);
    assert_eq!(first_advert(V2).bytes[0], 0x21);
}

#[test]
fn row_13_a_vrid_is_1_to_255() {
    for vrid in [1, 255] {
        let mut rig = Rig::of(parse(&(nodes("") + &group("web", vrid, ""))));
        rig.wait_until_active();
        assert_eq!(rig.packets(V4)[0].bytes[1], vrid);
    }
}

#[test]
fn row_13_vrid_0_and_256_are_refused() {
    for vrid in ["0", "256"] {
        let text = file("").replace("vrid = 7", &format!("vrid = {vrid}"));
        assert!(config::parse(&text).is_err(), "{vrid}");
    }
}

/// A file with an owner gets a warning: a floating address has no owner.
#[test]
fn rows_14_and_15_priority_255_gets_a_warning() {
    let priority = |n: &str| config::parse(&file(&format!("priorities = {{ hap1 = {n} }}")));
    assert_eq!(priority("255").unwrap().1.len(), 1);
    assert_eq!(priority("254").unwrap().1.len(), 0);
    assert!(priority("0").is_err() && priority("256").is_err());
}

#[test]
fn row_15_the_priority_is_the_configured_one() {
    assert_eq!(first_advert("").bytes[2], 100);
    assert_eq!(Priority::DEFAULT, Priority(100));
}

/// An Active router sends priority 0 only when it stops.
#[test]
fn row_16_priority_0_is_sent_only_when_stopping() {
    let mut rig = Rig::active("");
    rig.wait(ms(5000));
    assert!(rig.packets(V4).iter().all(|p| p.bytes[2] == 100));
    rig.step(Event::Stop);
    let last = rig.packets(V4);
    assert!(!last.is_empty() && last.iter().all(|p| p.bytes[2] == 0));
}

#[test]
fn row_17_the_count_is_the_number_of_addresses() {
    let packet =
        first_advert("addresses = [\"192.0.2.100/24\", \"192.0.2.101/24\", \"198.51.100.1/24\"]");
    assert_eq!((packet.bytes[3], packet.bytes.len()), (3, 20));
    assert_eq!(packet.bytes[8..12], v4("192.0.2.100"));
    assert_eq!(packet.bytes[16..20], v4("198.51.100.1"));
}

#[test]
fn row_17_an_advert_without_addresses_is_refused() {
    assert!(refused("addresses = []"));
    assert!(refused("addresses = [{ address = \"192.0.2.100/24\", advertise = false }]"));
}

/// The host still has the addresses that do not fit into the advert.
#[test]
fn row_17_no_more_than_255_are_advertised() {
    let all: Vec<_> = (0..300).map(|n| format!("\"10.0.{}.{}/32\"", n / 200, n % 200)).collect();
    let mut rig = Rig::new(&format!("addresses = [{}]", all.join(", ")));
    rig.wait_until_active();
    let packet = rig.packets(V4).swap_remove(0);
    assert_eq!((packet.bytes[3], packet.bytes.len()), (255, 8 + 4 * 255));
    assert_eq!(rig.host.addresses.len(), 300);
}

#[test]
fn row_17_an_unadvertised_address_is_on_the_host_only() {
    let lines =
        "addresses = [\"192.0.2.100/24\", { address = \"192.0.2.101/24\", advertise = false }]";
    let mut rig = Rig::new(lines);
    // The list of a peer is compared with the advertised addresses only.
    rig.receive(&Packet::v3(HIGHER, 200));
    assert!(!rig.has_condition("address-list-differs"));
    rig.wait_until_active();
    let packet = rig.packets(V4).swap_remove(0);
    assert_eq!((packet.bytes[3], packet.bytes.len()), (1, 12));
    assert!(rig.host.addresses.contains(&ip("192.0.2.101")));
}

#[test]
fn rows_18_and_19_the_interval_has_twelve_bits() {
    assert_eq!(first_advert("").bytes[4..6], [0, 10]);
    assert_eq!(first_advert("interval = \"1s\"").bytes[4..6], [0, 100]);
    assert_eq!(first_advert("interval = \"40950ms\"").bytes[4..6], [0x0f, 0xff]);
}

#[test]
fn row_19_intervals_that_do_not_fit_are_refused() {
    for interval in ["0ms", "5ms", "15ms", "40960ms"] {
        assert!(refused(&format!("interval = \"{interval}\"")), "{interval}");
    }
}

#[test]
fn row_20_version_2_uses_whole_seconds() {
    assert_eq!(first_advert(V2).bytes[4..6], [0, 1]);
    assert_eq!(first_advert("version = 2\ninterval = \"255s\"").bytes[4..6], [0, 255]);
    for interval in ["100ms", "1500ms", "256s", "0s"] {
        assert!(refused(&format!("version = 2\ninterval = \"{interval}\"")), "{interval}");
    }
}

#[test]
fn row_21_the_ipv4_checksum_has_the_configured_form() {
    assert_eq!(checksum_form(&first_advert("checksum = \"rfc9568\"")), Sum::Plain);
    assert_eq!(checksum_form(&first_advert("checksum = \"pseudo\"")), Sum::Pseudo);
}

#[test]
fn row_22_the_ipv6_checksum_has_a_pseudo_header() {
    assert_eq!(checksum_form(&first_advert(&only_ipv6())), Sum::Pseudo);
}

#[test]
fn row_23_the_version_2_checksum_covers_the_authentication_data() {
    let mut rig = Rig::with(parse(&file(V2)), Some(*b"vipd1234"));
    rig.wait_until_active();
    let packet = rig.packets(V4).swap_remove(0);
    assert_eq!(packet.bytes[12..], *b"vipd1234");
    assert_eq!(checksum_form(&packet), Sum::Plain);
    let mut truncate_to = packet;
    truncate_to.bytes.truncate(12);
    assert_eq!(checksum_form(&truncate_to), Sum::Wrong);
}

#[test]
fn rows_24_and_25_ipv6_lists_begin_with_the_link_local_address() {
    let packet = first_advert(&both_families());
    assert_eq!((packet.bytes[3], packet.bytes.len()), (2, 40));
    let address = |at: usize| {
        let bytes: [u8; 16] = packet.bytes[at..at + 16].try_into().unwrap();
        IpAddr::from(bytes)
    };
    assert_eq!((address(8), address(24)), (ip(VIP6_LOCAL), ip(VIP6)));
}

/// The link-local address may be anywhere in the file.
#[test]
fn row_25_a_given_link_local_address_comes_first() {
    let packet = first_advert("addresses = [\"2001:db8::100/64\", \"fe80::100/64\"]");
    assert_eq!(packet.bytes[8..10], [0xfe, 0x80]);
}

#[test]
fn row_26_addresses_have_the_order_of_the_file() {
    let packet = first_advert("addresses = [\"192.0.2.200/24\", \"192.0.2.100/24\"]");
    assert_eq!(packet.bytes[8..12], v4("192.0.2.200"));
}

#[test]
fn row_27_without_a_password_the_authentication_data_is_zero() {
    let packet = first_advert(V2);
    assert_eq!((packet.bytes.len(), packet.bytes[4]), (20, 0));
    assert_eq!(packet.bytes[12..], [0; 8]);
}

#[test]
fn row_28_a_password_is_sent_as_authentication_type_1() {
    let mut rig = Rig::with(parse(&file(V2)), config::password(b"secret\n").ok());
    rig.wait_until_active();
    let packet = rig.packets(V4).swap_remove(0);
    assert_eq!((packet.bytes[4], &packet.bytes[12..]), (1, &b"secret\0\0"[..]));
    assert!(config::password(b"nine byte").is_err());
    assert!(refused("password-file = \"/etc/vipd/password\""), "version 3 has no password");
}

#[test]
fn row_30_each_family_has_its_own_advert() {
    let mut rig = Rig::active(&both_families());
    rig.wait(ms(1000));
    let all = rig.take();
    let count = |of| {
        all.iter().filter(|d| matches!(d, Effect::Advert { family, .. } if *family == of)).count()
    };
    assert_eq!((count(V4), count(V6)), (10, 10));
}

/// The families share a holder, but each learns its own interval and has its own counters. Silence
/// in one family alone does not move the group.
#[test]
fn row_30_each_family_has_its_own_interval_and_counters() {
    let mut rig = Rig::new(&both_families());
    rig.receive(&Packet::v3(HIGHER, 200).with(|p| p.word = 50));
    rig.receive(&Packet::v6(HIGHER6, 200).with(|p| p.word = 20));
    assert_eq!((rig.learned_ms(V4), rig.learned_ms(V6)), (500, 200));
    rig.receive(&Packet::v6(HIGHER6, 200).with(|p| p.hops = 1));
    assert_eq!((rig.counter(V4, "ip-ttl-errors"), rig.counter(V6, "ip-ttl-errors")), (0, 1));
    for _ in 0..20 {
        rig.wait(INTERVAL);
        rig.receive(&Packet::v6(HIGHER6, 200).with(|p| p.word = 20));
    }
    assert_eq!(rig.effects(), []);
}

#[test]
fn row_30_a_better_router_in_one_family_takes_over_both() {
    let mut rig = Rig::active(&both_families());
    rig.receive(&Packet::v6(HIGHER6, 101));
    assert_eq!(rig.role(), vipd_data::status::Role::Backup);
    assert!(rig.host.addresses.is_empty());
}

// ---- the checksum of version 3 over IPv4 ----

fn checksum_forms(rig: &mut Rig) -> Vec<Sum> {
    rig.packets(V4).iter().map(checksum_form).collect()
}

#[test]
fn row_51_auto_sends_the_form_of_keepalived_until_a_router_is_heard() {
    let mut rig = Rig::new("");
    rig.wait_until_active();
    rig.wait(INTERVAL);
    assert_eq!(checksum_forms(&mut rig), [Sum::Pseudo, Sum::Pseudo]);
}

#[test]
fn row_51_auto_sends_what_the_peer_sends() {
    for sum in [Sum::Plain, Sum::Pseudo] {
        let mut rig = Rig::new("");
        rig.receive(&Packet::v3(HIGHER, 200).with(|p| p.sum = sum));
        rig.wait_until_active();
        assert_eq!(checksum_forms(&mut rig), [sum]);
    }
}

#[test]
fn row_51_auto_learns_nothing_from_a_rejected_packet() {
    let mut rig = Rig::new("");
    rig.receive(&Packet::v3(HIGHER, 200).with(|p| p.hops = 64));
    rig.wait_until_active();
    assert_eq!(checksum_forms(&mut rig), [Sum::Pseudo]);
}

#[test]
fn row_52_the_checksum_follows_the_active_router() {
    let mut rig = Rig::new("");
    rig.receive(&Packet::v3(HIGHER, 200));
    rig.wait(INTERVAL);
    rig.receive(&Packet::v3(LOWER, 200).with(|p| p.sum = Sum::Pseudo));
    rig.wait_until_active();
    assert_eq!(checksum_forms(&mut rig), [Sum::Pseudo]);
}

#[test]
fn row_52_a_configured_checksum_is_kept() {
    let mut rig = Rig::new("checksum = \"rfc9568\"");
    rig.receive(&Packet::v3(HIGHER, 200).with(|p| p.sum = Sum::Pseudo));
    rig.wait_until_active();
    assert_eq!(checksum_forms(&mut rig), [Sum::Plain]);
}

#[test]
fn row_53_the_unicast_checksum_includes_the_real_destination() {
    let mut rig = Rig::new("transport = \"unicast\"\nchecksum = \"pseudo\"");
    rig.wait_until_active();
    let packets = rig.packets(V4);
    let to: Vec<_> = packets.iter().map(|p| p.dst).collect();
    assert_eq!(to, [ip(LOWER), ip(HIGHER)]);
    assert!(packets.iter().all(|p| checksum_form(p) == Sum::Pseudo));
}

/// Adverts are batched into few system calls, although each group has its own gate to keep open.
#[test]
fn the_adverts_of_all_groups_are_sent_together() {
    let one =
        |n: u8| group(&format!("g{n}"), n, &format!("addresses = [\"192.0.2.{}/24\"]", 100 + n));
    let groups: String = (1..=20).map(one).collect();
    let mut rig = Rig::of(parse(&format!("{}{groups}", nodes(""))));
    rig.wait_until_active();
    rig.wait(10 * INTERVAL);
    let at = rig.host.deadline().expect("the next adverts");
    let actions = rig.host.step(at, Event::Tick);
    let is_advert = |action: &Action| matches!(action, Action::Advertise { .. });
    assert_eq!(actions.iter().filter(|a| is_advert(a)).count(), 20);
    let batches = actions.split(|action| !action.goes_with_adverts());
    assert_eq!(batches.filter(|batch| batch.iter().any(is_advert)).count(), 1, "{actions:?}");
}
