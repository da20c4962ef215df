//! The packet filter: it blocks the virtual addresses on every interface without the gate.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::process::Command;

use vipd_linux::gate::Deny;

use super::frames::{Cable, VIP4, VIP6};
use super::*;
use crate::namespace::ip;

fn nft(arguments: &str) -> String {
    let output = Command::new("nft").args(arguments.split(' ')).output().unwrap();
    assert!(output.status.success(), "nft {arguments}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn both() -> BTreeSet<IpAddr> {
    [VIP4.into(), VIP6.into()].into()
}

/// A host with both addresses.
fn host() -> Cable {
    let cable = Cable::new();
    ip("addr add 192.0.2.9/24 dev v0");
    ip("-6 addr add 2001:db8::9/64 dev v0 nodad");
    cable.far.run(|| {
        ip("addr add 192.0.2.8/24 dev v1");
        ip("-6 addr add 2001:db8::8/64 dev v1 nodad");
    });
    cable
}

/// Whether the host at the far end of the cable reaches each of the two addresses.
fn reachable(cable: &Cable) -> [bool; 2] {
    cable.far.run(|| {
        // Entries of the neighbour table would be used without asking again.
        ip("neigh flush dev v1");
        ["192.0.2.9", "2001:db8::9"].map(|to| {
            let mut ping = Command::new("ping");
            ping.args(["-c1", "-W1", to]).output().unwrap().status.success()
        })
    })
}

#[test]
fn an_interface_without_the_gate_does_not_answer_for_a_virtual_address() {
    let cable = host();
    let mut deny = Deny::open("vipd-test").unwrap();
    deny.set(&both()).unwrap();
    assert_eq!(reachable(&cable), [false, false]);
    let neighbours = cable.far.run(|| ip("neigh show dev v1"));
    assert!(!neighbours.contains("192.0.2.9 lladdr"), "{neighbours}");
    assert!(!neighbours.contains("2001:db8::9 lladdr"), "{neighbours}");
    drop(deny);
    assert_eq!(reachable(&cable), [false, false], "the filter stays when vipd ends");

    let mut again = Deny::open("vipd-test").unwrap();
    again.set(&[VIP6.into()].into()).unwrap();
    assert_eq!(reachable(&cable), [true, false]);
    again.remove().unwrap();
    assert_eq!(reachable(&cable), [true, true]);
    assert_eq!(nft("list ruleset"), "");
}

/// As on a kernel without TCX, where everybody who may change queueing disciplines can delete the
/// gate.
#[test]
fn a_host_does_not_answer_for_its_address_after_the_gate_was_deleted() {
    let cable = host();
    let (gate, slots, slot) = gate(&Pins::new(), Some(Mode::Clsact));
    slots.open_until(slot, clock::boot() + LONG);
    let mut deny = Deny::open("vipd-test").unwrap();
    deny.set(&both()).unwrap();
    assert_eq!(reachable(&cable), [true, true], "{}", nft("list ruleset"));
    let local = Command::new("ping").args(["-c1", "-W1", "192.0.2.9"]).output().unwrap();
    assert!(local.status.success(), "programs on this host reach the address: {local:?}");
    drop((gate, deny));
    let tc = Command::new("tc").args(["qdisc", "del", "dev", "v0", "clsact"]).status();
    assert!(tc.unwrap().success());
    assert_eq!(reachable(&cable), [false, false]);
}

#[test]
fn thousands_of_addresses_can_be_blocked_at_once() {
    let cable = host();
    let mut many: BTreeSet<IpAddr> =
        (0..5000_u32).map(|n| IpAddr::from((n | 10 << 24).to_be_bytes())).collect();
    many.extend((0..5000_u128).map(|n| IpAddr::from((n | 0xfd << 120 | 1 << 16).to_be_bytes())));
    let mut deny = Deny::open("vipd-test").unwrap();
    deny.set(&many).unwrap();
    assert_eq!(reachable(&cable), [true, true]);
    many.extend(both());
    deny.set(&many).unwrap();
    assert_eq!(reachable(&cable), [false, false]);
    let listed = nft("list table inet vipd-test");
    assert!(listed.contains("10.0.19.135") && listed.contains("fd00::1:1387"));
}

#[test]
fn a_change_of_the_addresses_leaves_the_same_rule_as_setting_them() {
    crate::namespace::enter();
    let set = |all: &str| all.split_whitespace().map(|ip| ip.parse().unwrap()).collect();
    // nft lists the elements of a set in any order.
    let words = |name: &str| {
        let text =
            nft(&format!("list table inet {name}")) + &nft(&format!("list table arp {name}"));
        let words = text.split([' ', '\t', '\n', ',']).filter(|w| !w.is_empty() && *w != name);
        let mut words: Vec<String> = words.map(str::to_owned).collect();
        words.sort();
        words
    };
    let (mut deny, mut whole) = (Deny::open("vipd-a").unwrap(), Deny::open("vipd-b").unwrap());
    let mut old: BTreeSet<IpAddr> = set("10.0.0.1");
    deny.set(&old).unwrap();
    let heading = || nft("-a list table inet vipd-a").lines().next().unwrap().to_owned();
    let first = heading();
    // The addresses that end with ::9 have the same multicast group.
    for new in ["10.0.0.1 10.0.0.2 fd00::9", "10.0.0.2 fd00::9 fd01::9", "fd01::9", "fd02::9", ""] {
        let new = set(new);
        deny.change(&old, &new).unwrap();
        whole.set(&new).unwrap();
        assert_eq!(words("vipd-a"), words("vipd-b"));
        assert!(deny.is_intact().unwrap(), "{new:?}");
        old = new;
    }
    assert_eq!(heading(), first, "a table that was made again has another handle");
}

#[test]
fn a_change_of_the_addresses_does_not_hide_that_another_program_changed_the_rule() {
    crate::namespace::enter();
    let mut deny = Deny::open("vipd-test").unwrap();
    let one = [VIP4.into()].into();
    deny.set(&one).unwrap();
    nft("flush chain arp vipd-test in");
    deny.change(&one, &both()).unwrap();
    assert!(!deny.is_intact().unwrap());
    nft("flush ruleset");
    assert!(deny.change(&both(), &one).is_err());
}

#[test]
fn saved_and_restored_rules_let_clients_through_as_before() {
    let cable = host();
    let (_gate, slots, slot) = gate(&Pins::new(), None);
    let mut deny = Deny::open("vipd-test").unwrap();
    deny.set(&both()).unwrap();
    slots.open_until(slot, clock::boot() + LONG);
    let saved = nft("list ruleset");
    let file = std::env::temp_dir().join(format!("vipd-rules-{}", std::process::id()));
    std::fs::write(&file, &saved).unwrap();
    nft("flush ruleset");
    assert!(!deny.is_intact().unwrap());
    nft(&format!("-f {}", file.display()));
    std::fs::remove_file(&file).unwrap();
    assert_eq!(nft("list ruleset"), saved);
    assert_eq!(reachable(&cable), [true, true], "{saved}");
    slots.shut(slot);
    assert_eq!(reachable(&cable), [false, false]);
}

/// Firewalls do that to sort traffic into classes.
#[test]
fn a_firewall_that_sets_the_priority_of_packets_does_not_block_the_address() {
    let cable = host();
    let (_gate, slots, slot) = gate(&Pins::new(), None);
    slots.open_until(slot, clock::boot() + LONG);
    Deny::open("vipd-test").unwrap().set(&both()).unwrap();
    nft("add table inet mangle");
    nft("add chain inet mangle prerouting { type filter hook prerouting priority -300 ; }");
    nft("add rule inet mangle prerouting meta priority set 1:2");
    assert_eq!(reachable(&cable), [true, true], "{}", nft("list ruleset"));
    slots.shut(slot);
    assert_eq!(reachable(&cable), [false, false]);
}

#[test]
fn a_bridge_without_the_gate_does_not_answer_for_a_virtual_address() {
    let cable = host();
    ip("link add br0 type bridge");
    ip("link set br0 up");
    ip("addr flush dev v0");
    ip("link set v0 master br0");
    ip("addr add 192.0.2.9/24 dev br0");
    ip("-6 addr add 2001:db8::9/64 dev br0 nodad");
    let becomes = |expected| (0..20).any(|_| reachable(&cable) == expected);
    assert!(becomes([true, true]), "a port of a bridge needs some time until it forwards");
    let mut deny = Deny::open("vipd-test").unwrap();
    deny.set(&both()).unwrap();
    assert_eq!(reachable(&cable), [false, false]);
    let (_gate, slots, slot) = gate(&Pins::new(), None);
    slots.open_until(slot, clock::boot() + LONG);
    assert_eq!(reachable(&cable), [true, true], "{}", nft("list ruleset"));
}

#[test]
fn a_changed_rule_is_detected_and_restored() {
    let cable = host();
    let (_gate, slots, slot) = gate(&Pins::new(), None);
    slots.open_until(slot, clock::boot() + LONG);
    let mut deny = Deny::open("vipd-test").unwrap();
    deny.set(&both()).unwrap();
    nft("add table inet others");
    assert!(deny.is_intact().unwrap(), "tables of other programs do not matter");
    for change in [
        "flush ruleset",
        "delete element inet vipd-test v4 { 192.0.2.9 }",
        "flush chain arp vipd-test in",
        "flush chain inet vipd-test drop-unless-bridged",
        "insert rule inet vipd-test in drop",
    ] {
        nft(change);
        assert!(!deny.is_intact().unwrap(), "{change}");
        deny.set(&both()).unwrap();
        assert!(deny.is_intact().unwrap());
        assert_eq!(reachable(&cable), [true, true], "{change}");
    }
    let arp = nft("list table arp vipd-test");
    assert!(arp.contains("arp daddr ip @v4"), "{arp}");
}

#[test]
fn another_vipd_that_blocks_the_same_address_is_named() {
    let _cable = host();
    let mut deny = Deny::open("vipd-test").unwrap();
    deny.set(&both()).unwrap();
    assert_eq!(deny.others(&both()).unwrap(), BTreeMap::new());
    Deny::open("vipd-other").unwrap().set(&[VIP6.into()].into()).unwrap();
    Deny::open("vipd-third").unwrap().set(&[[10, 0, 0, 1].into()].into()).unwrap();
    assert_eq!(deny.others(&both()).unwrap(), [(VIP6.into(), "vipd-other".to_owned())].into());
}

/// Switches that snoop on MLD send their queries to the group that also gets the solicitations.
#[test]
fn other_packets_to_the_group_of_an_address_are_not_dropped() {
    let cable = host();
    let (_gate, slots, slot) = gate(&Pins::new(), None);
    slots.open_until(slot, clock::boot() + LONG);
    Deny::open("vipd-test").unwrap().set(&both()).unwrap();
    let ping = cable.far.run(|| {
        let arguments = ["-c1", "-w10", "-L", "-I", "2001:db8::8", "ff02::1:ff00:9%v1"];
        Command::new("ping").args(arguments).output().unwrap()
    });
    assert!(ping.status.success(), "{ping:?}");
}

#[test]
fn nothing_from_a_virtual_address_leaves_by_a_closed_interface() {
    let cable = host();
    ip("addr add 192.0.2.7/24 dev v0");
    let (_gate, slots, slot) = gate(&Pins::new(), None);
    slots.open_until(slot, clock::boot() + LONG);
    let mut deny = Deny::open("vipd-test").unwrap();
    deny.set_and_close(&both(), &[cable.index].into()).unwrap();
    assert!(deny.is_intact().unwrap());
    assert_eq!(reachable(&cable), [false, false]);
    let neighbours = cable.far.run(|| ip("neigh show dev v1"));
    assert!(
        !neighbours.contains("::9 lladdr") && !neighbours.contains(".9 lladdr"),
        "{neighbours}"
    );
    let other = cable.far.run(|| Command::new("ping").args(["-c1", "-w10", "192.0.2.7"]).output());
    assert!(other.unwrap().status.success(), "the host's own address still answers");
}
