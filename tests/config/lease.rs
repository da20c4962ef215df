//! The majority lease in the configuration file: its defaults, the voters, and what all voters must
//! have in common.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use proptest::prelude::*;
use vipd_formats::config::{Config, HostError, Lease, Member, Safety, parse, render};
use vipd_formats::types::{Centis, VoterIx};

/// Two nodes with two networks, a witness, a group with a lease and one without.
const FILE: &str = r#"
[cluster]
name = "lb"
secret = "/etc/vipd/secret"

[[node]]
name = "hap1"
address = "192.168.34.132"
paths = ["10.0.0.132"]

[[node]]
name = "hap2"
address = "192.168.34.133"
paths = ["10.0.0.133"]

[[witness]]
name = "tie.example.com"
address = "192.168.34.140"

[[group]]
name = "postgres"
vrid = 85
addresses = ["192.168.34.85/24", "192.168.34.95/24"]

[[group]]
name = "stats"
vrid = 86
safety = "vrrp"
addresses = ["192.168.34.86/24"]
"#;

fn good(text: &str) -> Config {
    match parse(text) {
        Ok((config, _)) => config,
        Err(errors) => panic!("{}", render(&errors, "x", text, false)),
    }
}

fn with(from: &str, to: &str) -> Config {
    assert!(FILE.contains(from), "{from}");
    good(&FILE.replacen(from, to, 1))
}

fn safety(nodes: usize, witnesses: usize, group: &str) -> Option<Safety> {
    let mut text = "[cluster]\nname = \"lb\"\nsecret = \"/s\"\n".to_owned();
    let all = (0..nodes).map(|_| "node").chain((0..witnesses).map(|_| "witness"));
    for (n, kind) in (100..).zip(all) {
        let lines = [
            format!("[[{kind}]]"),
            format!("name = \"h{n}\""),
            format!("address = \"10.0.0.{n}\""),
        ];
        text += &(lines.join("\n") + "\n");
    }
    text += "[[group]]\nname = \"g\"\nvrid = 1\naddresses = [\"10.0.0.1/24\"]\n";
    Some(parse(&(text + group)).ok()?.0.groups[0].safety)
}

#[test]
fn the_lease_has_defaults_and_its_term_can_be_set() {
    let config = good(FILE);
    assert_eq!(config.secret.as_deref(), Some(Path::new("/etc/vipd/secret")));
    assert_eq!(config.port, 8112);
    assert_eq!(config.lease, Lease::of(Duration::from_millis(220)));
    assert!(config.needs_lease());
    let longer = with("name = \"lb\"", "name = \"lb\"\nlease = \"1.5s\"\nport = 1");
    assert_eq!((longer.lease.term, longer.port), (Duration::from_millis(1500), 1));
    assert_eq!(longer.lease.renew, Duration::from_millis(375));
}

#[test]
fn a_short_lease_for_many_groups_is_warned_of_with_one_that_works() {
    let advice = |term: &str| {
        let mut text = FILE.replace("name = \"lb\"", &format!("name = \"lb\"\nlease = \"{term}\""));
        text.extend((100..250).map(|n| {
            format!("[[group]]\nname = \"g{n}\"\nvrid = {n}\naddresses = [\"10.1.0.{n}/32\"]\n")
        }));
        let (_, warnings) = parse(&text).unwrap();
        warnings.into_iter().find(|d| d.message.contains("too many groups")).and_then(|d| d.help)
    };
    assert_eq!(advice("20ms").unwrap(), "write `lease = \"40ms\"`, or use fewer groups");
    assert_eq!(advice("40ms"), None);
}

#[test]
fn groups_use_the_lease_by_default_if_there_are_three_voters() {
    let router = "routers = [{ address = \"10.0.0.2\" }]";
    let (vrrp, lease) = (Some(Safety::Vrrp), Some(Safety::Lease));
    for (nodes, witnesses, group, expected) in [
        (1, 0, "", vrrp),
        (2, 0, "", vrrp),
        (3, 0, "", lease),
        (16, 0, "", lease),
        (2, 1, "", lease),
        (3, 2, "", lease),
        (3, 0, router, vrrp),
        (2, 1, router, vrrp),
        (3, 0, "safety = \"vrrp\"", vrrp),
        (3, 0, "safety = \"lease\"", lease),
        (3, 0, "version = 2\nsafety = \"lease\"", lease),
        (2, 0, "safety = \"lease\"", None),
        (1, 1, "safety = \"lease\"", None),
        (1, 0, "safety = \"lease\"", None),
        (10, 7, "safety = \"vrrp\"", None),
    ] {
        assert_eq!(safety(nodes, witnesses, group), expected, "{nodes} {witnesses} {group}");
    }
}

#[test]
fn the_voters_are_the_nodes_then_the_witnesses() {
    let config = good(FILE);
    let names: Vec<_> = config.voters().map(|v| (v.name, v.witness)).collect();
    assert_eq!(names, [("hap1", false), ("hap2", false), ("tie.example.com", true)]);
    let first: Vec<_> = config.voters().next().unwrap().addresses().collect();
    assert_eq!(first, ["192.168.34.132", "10.0.0.132"].map(|ip| ip.parse::<IpAddr>().unwrap()));
    assert_eq!(config.majority(), 2);
    assert_eq!(config.find("HAP2.example.org"), Ok(Member::Node(1)));
    assert_eq!(config.find("tie"), Ok(Member::Witness(0)));
    assert_eq!(config.voter_ix(Member::Node(1)), VoterIx(1));
    assert_eq!(config.voter_ix(Member::Witness(0)), VoterIx(2));
}

#[test]
fn a_host_cannot_be_started_in_the_role_of_the_other_kind() {
    let config = good(FILE);
    assert_eq!((config.validate_for("hap1"), config.validate_witness("tie")), (Ok(0), Ok(0)));
    assert_eq!(config.find_node("tie"), None);
    let error_of = |result: Result<usize, HostError>| result.unwrap_err().to_string();
    assert_eq!(
        error_of(config.validate_for("tie")),
        "`tie` is a [[witness]], which votes and never holds an address: start `vipd --witness` on \
         this host, or make it a [[node]]"
    );
    assert_eq!(
        error_of(config.validate_witness("hap1")),
        "`hap1` is a [[node]], which votes by itself: start vipd without --witness on this host, \
         or make it a [[witness]]"
    );
    assert_eq!(
        error_of(config.validate_witness("tie2")),
        "no [[witness]] is named `tie2`, the name of this host; the file has tie.example.com"
    );
    assert_eq!(
        error_of(config.find("hap3").map(|_| 0)),
        "no [[node]] or [[witness]] is named `hap3`, the name of this host; the file has hap1, \
         hap2, tie.example.com (did you mean `hap1`?)"
    );
    let alone =
        FILE.replace("[[witness]]\nname = \"tie.example.com\"", "[[node]]\nname = \"hap3\"");
    assert_eq!(
        error_of(good(&alone).validate_witness("tie")),
        "no [[witness]] is named `tie`, the name of this host; the file has none"
    );
}

#[test]
fn only_a_change_of_the_voters_or_the_term_changes_the_digest() {
    let was = good(FILE);
    for (from, to, same_digest, parts) in [
        ("name = \"lb\"", "name = \"lb2\"", false, &["cluster"][..]),
        ("name = \"lb\"", "name = \"lb\"\nlease = \"221ms\"", false, &["cluster"]),
        ("name = \"hap2\"", "name = \"hap9\"", false, &["the list of nodes"]),
        ("\"192.168.34.133\"", "\"192.168.34.134\"", false, &["node hap2"]),
        ("\"10.0.0.133\"", "\"10.0.0.134\"", false, &["node hap2"]),
        ("[[witness]]", "[[node]]", false, &["the list of nodes", "the list of witnesses"]),
        ("\"192.168.34.95/24\"", "\"192.168.34.96/24\"", true, &["group postgres"]),
        ("safety = \"vrrp\"", "", true, &["group stats"]),
        ("name = \"stats\"", "name = \"stat\"", true, &["the list of groups"]),
    ] {
        let is = with(from, to);
        assert_eq!(is.digest() == was.digest(), same_digest, "{from} -> {to}");
        assert_eq!(different_parts(&was, &is), parts, "{from} -> {to}");
    }
}

/// The parts of `a` that differ in `b`.
fn different_parts(a: &Config, b: &Config) -> Vec<String> {
    let theirs: BTreeMap<_, _> = b.part_hashes().into_iter().collect();
    let parts = a.parts_unlike(|name| theirs.get(&name).copied());
    assert_eq!(a.file_hash() == b.file_hash(), parts.is_empty(), "{parts:?}");
    parts
}

#[test]
fn formatting_does_not_change_the_hash_of_a_file() {
    let more = "[[check]]\nname = \"web\"\nhttp = \"http://127.0.0.1/\"\nfall = 3\n\
                [fencing]\nlimit = 4\n[http]\nport = 8113\n";
    let was = good(&format!("{FILE}{more}"));
    let reordered = more.replace("fall = 3\n", "").replace("name =", "# \nfall = 3\nname =");
    let (head, groups) = FILE.split_once("[[group]]").unwrap();
    for same in [
        format!("{FILE}{reordered}"),
        format!("{head}{more}[[group]]{groups}"),
        format!("{}{more}", FILE.replace("[cluster]\nname = \"lb\"", "[cluster]\n'name' = 'lb'")),
    ] {
        assert_eq!(different_parts(&was, &good(&same)), [""; 0], "{same}");
    }
    for (from, to, part) in [
        ("fall = 3", "fall = 2", "check web"),
        ("fall = 3", "", "check web"),
        ("limit = 4", "limit = 5", "fencing"),
        ("[http]\nport = 8113", "", "http"),
        ("secret = \"/etc/", "secret = \"/root/", "cluster"),
        ("vrid = 86", "vrid = 86\npreempt = true", "group stats"),
        ("vrid = 86", "vrid = 86\nproxy = { unit = \"haproxy.service\" }", "group stats"),
        ("[fencing]", "[[hook]]\nrun = [\"/bin/true\"]\n[fencing]", "the list of hooks"),
    ] {
        let text = format!("{FILE}{more}");
        assert!(text.contains(from), "{from}");
        assert_eq!(
            different_parts(&was, &good(&text.replacen(from, to, 1))),
            [part],
            "{from} -> {to}"
        );
    }
}

/// The digest is recorded here. If its encoding changed, two releases would refuse each other's
/// votes.
#[test]
fn the_digest_is_the_same_in_every_release() {
    assert_eq!(format!("{:032x}", good(FILE).digest().0), "8499ab79a63b991d7bca6d2158e5d310");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..Default::default() })]

    #[test]
    fn groups_with_other_names_change_the_hash_of_a_file(a in "[a-z]{1,4}", b in "[a-z]{1,4}", c in "[a-z]{1,4}") {
        let both = format!("{a}{b}");
        prop_assume!(a != b && b != c && a != c && both != c);
        let named = |x: &str, y: &str| {
            good(&FILE.replace("\"postgres\"", &format!("\"{x}\"")).replace("\"stats\"", &format!("\"{y}\"")))
        };
        let all = [named(&a, &b), named(&b, &a), named(&a, &c), named(&both, &c)];
        let digests: BTreeSet<_> = all.iter().map(Config::file_hash).collect();
        prop_assert_eq!(digests.len(), 4);
    }
}

#[test]
fn groups_with_a_lease_advertise_less_often() {
    let config = good(FILE);
    let [leased, plain] = config.groups.as_slice() else { panic!("{config:?}") };
    assert_eq!((leased.interval, plain.interval), (Centis::SECOND, Centis::SECOND));
}

#[test]
fn the_explanation_of_a_lease_names_voters_and_times() {
    let meaning = good(FILE).meaning().join("\n");
    let expected = "\
cluster lb: hap1, hap2

lease: 2 of 3 voters must agree, so 1 can fail
  voters        hap1, hap2, tie.example.com (a witness)
  silent host   keeps its vote for 15m
  renewal       every 55ms, so a pause of up to 140ms changes nothing
  term          the holder serves for at most 220ms after its last renewal
  vote          lasts 240.461ms, including 20ms for frames in a queue
  distance      votes count only if they arrive within 110ms (round trip)

group postgres: virtual router 85, version 3, an advert every 1s by multicast
  preferred     hap1 (150), then hap2 (140)
  preemption    off: a healthy holder keeps the addresses
  addresses     192.168.34.85/24 on the interface in its network, else on the interface of the node's address
                192.168.34.95/24 on the interface in its network, else on the interface of the node's address
  safety        lease: a node holds the addresses only while a majority of the voters grants it
  failover      a dead holder is replaced about 213 ms after its failure; a planned move takes milliseconds
";
    assert!(meaning.starts_with(expected), "{meaning}");
}

fn warnings(text: &str) -> String {
    match parse(text) {
        Ok((_, warnings)) => render(&warnings, "x", text, false),
        Err(errors) => panic!("{}", render(&errors, "x", text, false)),
    }
}

/// With a second network, the voters still hear each other when the network of the clients fails.
#[test]
fn a_second_network_without_a_check_of_the_first_gets_a_warning() {
    let file = FILE.replace("[[group]]\n", "[[group]]\nclient-probe = false\n");
    let check = |line: &str| format!("{file}\n[[check]]\n{line}\n");
    let warned = |text: &str| warnings(text).contains("neighbour = ");
    assert!(!warned(FILE), "the client probe covers it");
    assert!(warned(&file));
    assert!(warned(&check("tcp = \"127.0.0.1:5000\"")));
    assert!(warned(&check("neighbour = \"192.168.34.1\"\neffect = \"warn\"")));
    assert!(!warned(&check("neighbour = \"192.168.34.1\"")));
    assert!(!warned(&check("ping = \"192.168.35.1\"")));
}

#[test]
fn more_addresses_than_a_reload_can_handle_in_time_get_a_warning() {
    let file = |count: u32, lease: &str| {
        let address = |n: u32| format!("\"172.{}.{}.{}/32\"", n >> 16, (n >> 8) & 255, n & 255);
        let all: Vec<_> = (1..=count).map(address).collect();
        let text = FILE.replace("\"192.168.34.85/24\"", &all.join(", "));
        text.replace("name = \"lb\"", &format!("name = \"lb\"\n{lease}"))
    };
    let warned = |text: &str| warnings(text).contains("too many addresses");
    assert!(!warned(&file(10_000, "")));
    assert!(warned(&file(15_000, "")));
    assert!(warnings(&file(15_000, "")).contains("lease = \"400ms\""));
    assert!(!warned(&file(15_000, "lease = \"400ms\"")));
}

/// The two address families of a VRID are two virtual routers. They may be Active on different
/// hosts.
#[test]
fn the_families_of_a_vrid_can_be_two_groups() {
    let group = |address: &str| {
        format!("[[group]]\nname = \"six\"\nvrid = 85\naddresses = [\"{address}\"]\n")
    };
    let text = format!("{FILE}{}", group("2001:db8::85/64"));
    assert_eq!(good(&text).groups.len(), 3);
    assert!(parse(&format!("{FILE}{}", group("192.168.34.99/24"))).is_err());
}

#[test]
fn a_voter_timeout_below_four_terms_is_refused_with_its_place() {
    let file = |keys: &str| {
        let nodes =
            (1..=3).map(|n| format!("[[node]]\nname = \"h{n}\"\naddress = \"192.0.2.{n}\"\n"));
        format!(
            "[cluster]\nname = \"lb\"\nsecret = \"/s\"\n{keys}\n{}[[group]]\nname = \"g\"\nvrid = 1\n\
             addresses = [\"192.0.2.85/24\"]\n",
            nodes.collect::<String>()
        )
    };
    let timeout = |keys| parse(&file(keys)).unwrap().0.voter_timeout;
    assert_eq!(timeout(""), Some(Duration::from_mins(15)));
    assert_eq!(timeout("voter-timeout = \"880ms\""), Some(Duration::from_millis(880)));
    assert_eq!(timeout("voters = \"fixed\""), None);
    let text = file("lease = \"1s\"\nvoter-timeout = \"3s\"");
    let shown = render(&parse(&text).unwrap_err(), "f", &text, false);
    assert!(shown.contains("f:5:") && shown.contains("the shortest is 4s"), "{shown}");
}
