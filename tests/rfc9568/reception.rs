//! Received adverts: RFC 9568 §7.1 and the additions of version 2.

use vipd_data::event::Event;
use vipd_data::status::Role;
use vipd_formats::config::Config;
use vipd_sim::rig::*;

/// A change that makes an advert invalid.
type Break = fn(&mut Packet);

/// The checks in their order: the change that violates it, and the counter for it.
const CHECKS: [(Break, &str); 7] = [
    (|p| p.hops = 254, "ip-ttl-errors"),
    (|p| p.first = 0x41, "version-errors"),
    (|p| p.first = p.first & 0xf0 | 2, "invalid-type-errors"),
    (|p| p.count = Some(9), "packet-length-errors"),
    (|p| p.sum = Sum::Wrong, "checksum-errors"),
    (
        |p| {
            p.count = Some(0);
            p.addresses.clear();
        },
        "address-count-errors",
    ),
    (|p| p.word &= 0xff00, "interval-errors"),
];

const V2: &str = "version = 2";
const PASSWORD: [u8; 8] = *b"vipd1234";

fn with_password() -> Rig {
    let mut rig = Rig::with(parse(&file(V2)), Some(PASSWORD));
    rig.take();
    rig
}

fn unicast(lines: &str) -> Config {
    parse(&file(&format!("transport = \"unicast\"\n{lines}")))
}

fn to_me(packet: Packet) -> Packet {
    packet.with(|p| p.dst = ip(OWN))
}

/// The packet is only counted. State, timers and learned values stay as they were.
#[track_caller]
fn refused(rig: &mut Rig, packet: &Packet, counter: &str) {
    let family = vipd_formats::types::Family::of(packet.src);
    let (role, due, before) = (rig.role(), rig.host.deadline(), last_heard(rig));
    rig.effects();
    rig.receive(packet);
    assert_eq!(rig.errors(family), [(counter.to_owned(), 1)], "{packet:?}");
    assert_eq!((rig.role(), rig.effects(), last_heard(rig)), (role, vec![], before));
    // The only new deadline may be the summary of dropped packets, one second later.
    let summary = rig.now + std::time::Duration::from_secs(1);
    assert_eq!(rig.host.deadline(), due.map(|at| at.min(summary)), "{packet:?}");
}

fn last_heard(rig: &Rig) -> Vec<Option<vipd_formats::types::Instant>> {
    rig.group().elections.iter().map(|e| e.heard.as_ref().map(|h| h.at)).collect()
}

#[track_caller]
fn accepted(rig: &mut Rig, packet: &Packet) {
    let family = vipd_formats::types::Family::of(packet.src);
    let before = rig.counter(family, "advertisements-received");
    rig.receive(packet);
    assert_eq!(rig.counter(family, "advertisements-received"), before + 1, "{packet:?}");
}

/// The other tests make these packets invalid, so they must be valid themselves.
#[test]
fn rows_31_to_38_a_good_advert_passes_every_check() {
    accepted(&mut Rig::new(""), &Packet::v3(HIGHER, 200));
    accepted(&mut Rig::new(&only_ipv6()), &Packet::v6(HIGHER6, 200));
    accepted(&mut Rig::new(V2), &Packet::v2(HIGHER, 200));
}

#[test]
fn rows_31_to_38_each_check_refuses_and_counts() {
    for (break_it, counter) in CHECKS {
        refused(&mut Rig::new(""), &Packet::v3(HIGHER, 200).with(break_it), counter);
        refused(&mut Rig::new(&only_ipv6()), &Packet::v6(HIGHER6, 200).with(break_it), counter);
        refused(&mut Rig::new(V2), &Packet::v2(HIGHER, 200).with(break_it), counter);
    }
}

/// The checks follow the order of the RFC, and only the first error is counted.
#[test]
fn rows_31_to_38_only_the_first_of_two_errors_is_counted() {
    for (ix, (first, counter)) in CHECKS.into_iter().enumerate() {
        for (second, later) in CHECKS.into_iter().skip(ix + 1) {
            // Without addresses, the count is right and so is the length.
            if counter == "packet-length-errors" && later == "address-count-errors" {
                continue;
            }
            let packet = Packet::v3(HIGHER, 200).with(second).with(|p| {
                let kind = p.first & 0x0f;
                first(p);
                if later == "invalid-type-errors" && counter == "version-errors" {
                    p.first = p.first & 0xf0 | kind;
                }
            });
            refused(&mut Rig::new(""), &packet, counter);
        }
    }
}

/// A bad advert does not restart the advertisement timer.
#[test]
fn rows_31_to_38_bad_adverts_do_not_silence_an_active_router() {
    for (break_it, _) in CHECKS {
        let mut rig = Rig::active("");
        rig.wait(ms(1000));
        rig.take();
        for _ in 0..100 {
            rig.receive(&Packet::v3(HIGHER, 255).with(break_it));
            rig.wait(ms(10));
        }
        assert_eq!(rig.adverts(V4), [100; 10]);
    }
}

/// Bad adverts neither delay a takeover nor cause one.
#[test]
fn rows_31_to_38_bad_adverts_do_not_delay_a_takeover() {
    for (break_it, _) in CHECKS {
        let mut rig = Rig::new("");
        rig.receive(&Packet::v3(HIGHER, 200));
        let junk = [200, 0].map(|priority| Packet::v3(HIGHER, priority).with(break_it));
        assert_eq!(rig.wait_until_active_with(&junk, ms(1), ms(400)), ms(361));
    }
}

#[test]
fn row_31_min_ttl_allows_more_distant_peers() {
    let mut rig = Rig::of(unicast("min-ttl = 250"));
    accepted(&mut rig, &to_me(Packet::v3(HIGHER, 200)).with(|p| p.hops = 250));
    refused(&mut rig, &to_me(Packet::v3(HIGHER, 200)).with(|p| p.hops = 249), "ip-ttl-errors");
    let strict = to_me(Packet::v3(HIGHER, 200)).with(|p| p.hops = 254);
    refused(&mut Rig::of(unicast("")), &strict, "ip-ttl-errors");
}

#[test]
fn row_32_the_other_version_is_refused_and_reported() {
    let mut rig = Rig::new("");
    refused(&mut rig, &Packet::v2(HIGHER, 200), "version-errors");
    assert!(rig.has_condition("version-mismatch"));
    refused(&mut Rig::new(V2), &Packet::v3(HIGHER, 200), "version-errors");
}

#[test]
fn row_34_padding_is_accepted_and_truncation_is_not() {
    let mut rig = Rig::new("");
    accepted(&mut rig, &Packet::v3(HIGHER, 200).with(|p| p.padding = 14));
    refused(
        &mut rig,
        &Packet::v3(HIGHER, 200).with(|p| p.truncate_to = Some(11)),
        "packet-length-errors",
    );
    refused(
        &mut Rig::new(V2),
        &Packet::v2(HIGHER, 200).with(|p| p.truncate_to = Some(19)),
        "packet-length-errors",
    );
    refused(
        &mut Rig::new(&only_ipv6()),
        &Packet::v6(HIGHER6, 200).with(|p| p.truncate_to = Some(39)),
        "packet-length-errors",
    );
}

/// A packet that is too short to contain a VRID belongs to no group.
#[test]
fn row_34_very_short_packets_are_refused() {
    let mut rig = Rig::new("");
    for length in 0..8 {
        rig.receive(&Packet::v3(HIGHER, 200).with(|p| p.truncate_to = Some(length)));
    }
    assert_eq!(rig.errors(V4), [("packet-length-errors".to_owned(), 6)]);
    assert_eq!(rig.status().dropped, [("vrid-errors".to_owned(), 2)]);
}

#[test]
fn row_35_both_forms_of_the_ipv4_checksum_are_accepted() {
    for checksum in ["auto", "rfc9568", "pseudo"] {
        for sum in [Sum::Plain, Sum::Pseudo] {
            let mut rig = Rig::new(&format!("checksum = \"{checksum}\""));
            accepted(&mut rig, &Packet::v3(HIGHER, 200).with(|p| p.sum = sum));
        }
    }
}

/// Version 2 and IPv6 have only one form of checksum.
#[test]
fn row_35_version_2_and_ipv6_accept_only_one_form() {
    let other = Packet::v2(HIGHER, 200).with(|p| p.sum = Sum::Pseudo);
    refused(&mut Rig::new(V2), &other, "checksum-errors");
    let other = Packet::v6(HIGHER6, 200).with(|p| p.sum = Sum::Plain);
    refused(&mut Rig::new(&only_ipv6()), &other, "checksum-errors");
}

#[test]
fn row_36_adverts_of_other_virtual_routers_are_counted_separately() {
    let mut rig = Rig::new("");
    for vrid in [0, 6, 8, 255] {
        rig.receive(&Packet::v3(HIGHER, 255).with(|p| p.vrid = vrid));
    }
    assert_eq!(rig.status().dropped, [("vrid-errors".to_owned(), 4)]);
    assert_eq!((rig.errors(V4), rig.wait_until_active()), (vec![], DOWN));
}

/// A VRID on two interfaces means two virtual routers.
#[test]
fn row_36_the_same_vrid_on_another_interface_is_another_router() {
    let text =
        file("") + &group("other", 7, "interface = \"eth1\"\naddresses = [\"198.51.100.9/24\"]");
    let mut rig = Rig::of(parse(&text));
    rig.wait(ms(300));
    rig.receive(&Packet::v3("198.51.100.1", 200).with(|p| p.port = ETH1));
    rig.wait(ms(100));
    let roles: Vec<_> = rig.status().groups.iter().map(|g| g.role).collect();
    assert_eq!(roles, [Role::Active, Role::Backup]);
    assert_eq!(rig.status().dropped, [("vrid-errors".to_owned(), 0)]);
}

/// An advert of a family for which the group has no addresses belongs to another virtual router.
#[test]
fn row_36_a_family_without_addresses_is_another_router() {
    let mut rig = Rig::new("");
    rig.receive(&Packet::v6(HIGHER6, 255));
    assert_eq!(rig.status().dropped, [("vrid-errors".to_owned(), 1)]);
    assert_eq!(rig.wait_until_active(), DOWN);
}

/// With an interval of 0, a Backup would take over within milliseconds.
#[test]
fn row_38_interval_0_is_not_learned() {
    let mut rig = Rig::new("");
    refused(&mut rig, &Packet::v3(HIGHER, 200).with(|p| p.word = 0xf000), "interval-errors");
    assert_eq!(rig.learned_ms(V4), 100);
}

#[test]
fn row_39_a_first_address_that_is_not_link_local_is_reported_and_accepted() {
    let mut rig = Rig::new(&only_ipv6());
    accepted(&mut rig, &Packet::v6(HIGHER6, 200));
    assert!(!rig.has_condition("no-link-local-first"));
    accepted(&mut rig, &Packet::v6(HIGHER6, 200).with(|p| p.addresses.reverse()));
    assert!(rig.has_condition("no-link-local-first"));
}

#[test]
fn row_40_the_reserve_nibble_is_ignored() {
    let mut rig = Rig::new("");
    accepted(&mut rig, &Packet::v3(HIGHER, 200).with(|p| p.word = 0xf064));
    assert_eq!(rig.learned_ms(V4), 1000);
}

/// The published RFC discards such an advert. Since erratum 8298, the election decides.
#[test]
fn row_41_an_owner_processes_adverts_of_others() {
    let mut config = parse(&file(""));
    config.groups[0].priorities[0] = vipd_formats::types::Priority::OWNER;
    let mut rig = Rig::of(config);
    rig.receive(&Packet::v3(LOWER, 255));
    assert_eq!((rig.role(), rig.has_condition("two-owners")), (Role::Active, true));
    rig.receive(&Packet::v3(HIGHER, 255));
    assert_eq!(rig.role(), Role::Backup);
}

#[test]
fn row_42_another_interval_is_reported_and_accepted() {
    let mut rig = Rig::new("");
    accepted(&mut rig, &Packet::v3(HIGHER, 200));
    assert!(!rig.has_condition("interval-differs"));
    accepted(&mut rig, &Packet::v3(HIGHER, 200).with(|p| p.word = 20));
    assert!(rig.has_condition("interval-differs"));
    assert_eq!(rig.errors(V4), [("interval-mismatches".to_owned(), 1)]);
}

#[test]
fn row_43_version_2_drops_another_interval() {
    let mut rig = Rig::new(V2);
    refused(&mut rig, &Packet::v2(HIGHER, 200).with(|p| p.word = 2), "interval-discards");
    assert!(rig.has_condition("interval-mismatch"));
}

#[test]
fn row_44_another_address_list_is_reported_and_accepted() {
    for (lines, packet) in [("", Packet::v3(HIGHER, 200)), (V2, Packet::v2(HIGHER, 200))] {
        let mut rig = Rig::new(lines);
        accepted(&mut rig, &packet);
        assert!(!rig.has_condition("address-list-differs"));
        accepted(&mut rig, &packet.with(|p| p.addresses = vec![ip("192.0.2.101")]));
        assert!(rig.has_condition("address-list-differs"));
        assert_eq!(rig.errors(V4), [("address-list-mismatches".to_owned(), 1)]);
    }
}

/// The order does not matter. A missing or additional address does.
#[test]
fn row_44_the_order_of_the_list_does_not_matter() {
    let lines = format!("addresses = [\"{VIP}/24\", \"192.0.2.101/24\"]");
    let lists = [(vec![VIP, "192.0.2.101"], 0), (vec!["192.0.2.101", VIP], 0), (vec![VIP], 1)];
    for (list, mismatches) in lists {
        let mut rig = Rig::new(&lines);
        let list: Vec<_> = list.into_iter().map(ip).collect();
        accepted(&mut rig, &Packet::v3(HIGHER, 200).with(|p| p.addresses = list));
        assert_eq!(rig.counter(V4, "address-list-mismatches"), mismatches);
    }
}

#[test]
fn row_45_the_authentication_type_is_the_configured_one() {
    let pass = Packet::v2(HIGHER, 200).with(|p| (p.word, p.auth) = (0x0101, Some(PASSWORD)));
    accepted(&mut with_password(), &pass);
    refused(&mut with_password(), &Packet::v2(HIGHER, 200), "auth-type-errors");
    let ah = pass.clone().with(|p| p.word = 0x0201);
    refused(&mut with_password(), &ah, "auth-type-errors");
    refused(&mut Rig::new(V2), &pass, "auth-type-errors");
    refused(&mut Rig::new(V2), &ah, "auth-type-errors");
}

#[test]
fn row_45_the_password_is_the_configured_one() {
    for at in [0, 7] {
        let mut rig = with_password();
        let wrong = Packet::v2(HIGHER, 200).with(|p| {
            let mut password = PASSWORD;
            password[at] ^= 1;
            (p.word, p.auth) = (0x0101, Some(password));
        });
        refused(&mut rig, &wrong, "auth-errors");
        assert!(rig.has_condition("auth-mismatch"));
    }
}

/// The first packet is logged at once. Later lines give the number for one, two and four seconds.
#[test]
fn row_46_log_lines_about_dropped_packets_are_limited() {
    let mut rig = Rig::active("");
    for _ in 0..8000 {
        rig.receive(&Packet::v3(HIGHER, 200).with(|p| p.hops = 1));
        rig.wait(ms(1));
    }
    let lines: Vec<_> = rig
        .take()
        .into_iter()
        .filter_map(|d| match d {
            Effect::Note(kind, text) if kind == "packets-dropped" => Some(text),
            _ => None,
        })
        .collect();
    assert_eq!(lines.len(), 4, "{lines:?}");
    assert!(lines[0].starts_with("dropped 1 "), "{}", lines[0]);
    for fact in ["VRID 7", "hap3", HIGHER, "TTL 1"] {
        assert!(lines[0].contains(fact), "{fact}: {}", lines[0]);
    }
    assert!(lines[1].starts_with("dropped 999 "), "{}", lines[1]);
    assert!(lines[3].starts_with("dropped 4000 "), "{}", lines[3]);
}

/// The packet has its own counter and condition, and no other effect.
#[test]
fn row_48_an_advert_from_our_own_address_reports_a_second_vipd() {
    for start in [Rig::new, Rig::active] {
        let mut rig = start("");
        assert!(!rig.has_condition("duplicate-node"));
        refused(&mut rig, &Packet::v3(OWN, 255), "own-source-packets");
        assert!(rig.has_condition("duplicate-node"));
    }
}

#[test]
fn row_49_unicast_and_multicast_do_not_mix() {
    refused(&mut Rig::new(""), &to_me(Packet::v3(HIGHER, 200)), "transport-errors");
    let mut rig = Rig::of(unicast(""));
    refused(&mut rig, &Packet::v3(HIGHER, 200), "transport-errors");
    assert!(rig.has_condition("transport-mismatch"));
}

#[test]
fn row_49_unicast_adverts_are_accepted_from_configured_peers_only() {
    let mut rig = Rig::of(unicast("routers = [{ address = \"192.0.2.40\" }]"));
    for peer in [LOWER, HIGHER, "192.0.2.40"] {
        accepted(&mut rig, &to_me(Packet::v3(peer, 200)));
    }
    refused(&mut rig, &to_me(Packet::v3("192.0.2.41", 255)), "transport-errors");
    assert!(rig.has_condition("stranger"));
}

/// Packets of any length with any content.
#[test]
fn row_50_no_bytes_make_the_core_panic() {
    let mut rig = Rig::new(&both_families());
    let mut random = 7_u64;
    for round in 0..20_000 {
        let packet = if round % 2 == 0 { Packet::v3(HIGHER, 9) } else { Packet::v6(HIGHER6, 9) };
        let mut bytes = packet.bytes();
        for _ in 0..3 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695);
            let [a, b, c, ..] = random.to_be_bytes();
            let length = bytes.len().max(1);
            match a % 3 {
                0 => bytes.truncate(usize::from(b) % length),
                1 => bytes.resize(usize::from(b), c),
                _ => {
                    if let Some(byte) = bytes.get_mut(usize::from(b) % length) {
                        *byte = c;
                    }
                }
            }
        }
        let meta = packet.meta();
        rig.step(Event::Datagram { ifindex: ETH0, meta, bytes: &bytes });
    }
    assert!(rig.host.deadline().is_some());
}

#[test]
fn row_104_a_group_sends_only_one_version() {
    let mut rig = Rig::active(V2);
    rig.wait(ms(5000));
    assert!(rig.packets(V4).iter().all(|p| p.bytes[0] == 0x21));
}

/// Another router may use the VRID for one family only. The other family keeps its holder.
#[test]
fn row_36_the_families_of_a_vrid_can_be_two_groups() {
    let text = nodes("") + &group("four", 7, "") + &group("six", 7, &only_ipv6());
    let mut rig = Rig::of(parse(&text));
    rig.wait_until_active();
    rig.wait(INTERVAL);
    rig.receive(&Packet::v3(HIGHER, 200));
    let roles: Vec<_> = rig.status().groups.iter().map(|g| g.role).collect();
    assert_eq!(roles, [Role::Backup, Role::Active]);
}

/// During a migration, some hosts still run keepalived.
#[test]
fn nothing_is_promised_while_routers_without_vipd_take_part() {
    let mut rig = Rig::new("routers = [{ name = \"old\", address = \"192.0.2.77\" }]");
    rig.receive(&Packet::v3(HIGHER, 200));
    let group = rig.group();
    assert_eq!((group.routers, group.may_fail), (vec!["old".to_owned()], None));
    assert!(group.candidates.iter().all(|candidate| !candidate.next), "{:?}", group.candidates);
    assert!(group.outlook.contains("(old)"), "{}", group.outlook);
}
