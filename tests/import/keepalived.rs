//! The meaning of instances, and the differences between hosts.

use std::fs;

use vipd_formats::config::{Config, Effect, Probe, Safety, Style, Transport};
use vipd_formats::types::Version;

use super::{Imported, PAIR, instance};

fn priorities(config: &Config) -> Vec<u8> {
    config.groups[0].priorities.iter().map(|priority| priority.0).collect()
}

fn second(more: &str) -> String {
    instance(more).replace("A {", "B {").replace("id 51", "id 52").replace(".85/", ".86/")
}

fn typical(more: &[&str]) -> Imported {
    let files = [
        ("hap1.conf", &include_bytes!("hap1.conf")[..]),
        ("hap2.conf", include_bytes!("hap2.conf")),
    ];
    Imported::run(&files, &[&["hap1.conf", "hap2.conf"], more].concat())
}

#[test]
fn a_typical_pair_keeps_its_behaviour() {
    let made = typical(&[]);
    let config = made.working();
    let group = &config.groups[0];
    assert_eq!(
        (&*group.name, group.vrid.get(), group.safety, group.version),
        ("VI_1", 51, Safety::Vrrp, Version::V2)
    );
    // While the check passes, keepalived adds its weight to the priority that it sends.
    assert_eq!(priorities(&config), [103, 102]);
    assert!(group.preempt && group.transport == Transport::Unicast { min_hops: 255 });
    assert_eq!(group.addresses[0].label.as_deref(), Some("eth0:1"));
    let [haproxy, port] = &config.checks[..] else { panic!("{:?}", config.checks) };
    assert!(
        matches!(&haproxy.what, Probe::Run { argv, user: Some(_), .. } if argv.concat().contains("killall-0"))
    );
    assert_eq!(
        (haproxy.effect, port.fall, port.rise, port.effect),
        (Effect::Score(2), 3, 2, Effect::Require)
    );
    let styles: Vec<_> = config.hooks.iter().map(|hook| hook.style).collect();
    assert_eq!(styles, [Style::Vipd, Style::Keepalived { group: false }]);
    assert!(made.lists("unchanged", "advert_int") && made.lists("not-needed", "router_id"));
}

#[test]
fn hosts_can_be_converted_one_by_one() {
    let mut made = typical(&["--keep", "hap1"]);
    let config = made.working();
    assert_eq!(config.nodes.iter().map(|node| &*node.name).collect::<Vec<_>>(), ["hap2"]);
    let routers = config.groups[0].routers.iter().map(|r| (&*r.name, r.address.to_string()));
    assert_eq!(routers.collect::<Vec<_>>(), [("hap1", "192.168.34.132".to_owned())]);
    made.again(&["hap1.conf", "hap2.conf"]);
    assert_eq!((made.status, made.config().nodes.len()), (1, 1), "nothing is overwritten");
    made.again(&["hap1.conf", "hap2.conf", "--replace"]);
    assert_eq!(made.working().nodes.len(), 2);
    assert!(made.file("vipd.toml.old").contains("routers"));
    made.again(&["hap1.conf", "hap2.conf", "--keep", "hap1", "--keep", "hap2"]);
    assert!(made.errors.contains("no host is left"), "{}", made.errors);
}

#[test]
fn the_password_is_the_one_that_keepalived_sends() {
    let password = |globals: &str, kind: &str, word: &[u8]| {
        let text = globals.to_owned()
            + &instance(&format!("authentication {{\nauth_type {kind}\nauth_pass ?\n}}"));
        let (before, after) = text.split_once('?').unwrap();
        let made = Imported::pair([before.as_bytes(), word, after.as_bytes()].concat());
        let file = made.working().groups[0].password_file.clone();
        assert!(!format!("{}{}", made.json, made.file("vipd.toml")).contains("pear"));
        assert!(file.is_some() || !made.lists("unchanged", "auth_pass"));
        file.map(|path| fs::read(path).unwrap())
    };
    assert_eq!(password("", "PASS", "pear-süß".as_bytes()).unwrap(), "pear-sü".as_bytes());
    assert_eq!(password("", "PASS", b"pear\xfc\\#no").unwrap(), b"pear\xfc");
    assert_eq!(password("", "PASS", b"\"pear #1\"").unwrap(), b"pear #1");
    assert_eq!(password("", "pass", b"pear"), None);
    assert_eq!(password("", "PASS auth_pass pear", b"\npear"), None);
    assert_eq!(password("global_defs {\nvrrp_strict\n}\n", "PASS", b"pear"), None);
    assert_eq!(password("global_defs {\nvrrp_version 3\n}\n", "PASS", b"pear"), None);
}

#[test]
fn values_are_rounded_and_ignored_as_by_keepalived() {
    let group = |more: &str| Imported::pair(instance(more)).working().groups.remove(0);
    for (more, ms) in [
        ("advert_int 2.5", 3000),
        ("advert_int .2", 1000),
        ("version 3\nadvert_int 0.125", 130),
        ("advert_int 2s", 1000),
    ] {
        assert_eq!(group(more).interval.duration().as_millis(), ms, "{more}");
    }
    assert_eq!(
        group("unicast_src_ip 192.0.2.9\nunicast_peer {\n}").transport,
        Transport::Multicast
    );
    assert!(group("state MASTER\nnopreempt").preempt && !group("nopreempt").preempt);
    assert!(group("state MASTER\npreempt_delay 9").preempt_delay.is_zero());
    assert_eq!(group("virtual_ipaddress {\n192.0.2.85\n2001:db8::85\n}").addresses.len(), 1);
    let routed = group("unicast_peer {\n@lb1 192.0.2.2/24\n@lb2 192.0.2.1/24\n198.51.100.1\n}");
    assert_eq!((routed.transport, routed.routers.len()), (Transport::Unicast { min_hops: 1 }, 1));
}

#[test]
fn priorities_keep_their_order_and_each_change_is_named() {
    for (old, new) in [([1, 2], [2, 3]), ([255, 254], [254, 253]), ([90, 90], [90, 89])] {
        let made = Imported::pair(instance(&format!(
            "@lb1 priority {}\n@lb2 priority {}",
            old[0], old[1]
        )));
        assert_eq!(priorities(&made.working()), new);
        made.assert_said(
            "note",
            &format!("k.conf:3: A: on lb2, priority is now {} instead of {}", new[1], old[1]),
        );
        assert!(!made.lists("unchanged", "priority"));
    }
}

#[test]
fn a_host_with_a_full_name_has_the_lines_of_its_short_name() {
    let arguments = PAIR.map(|word| word.replace('=', ".example.org="));
    let text = instance("@lb1 priority 20\n@^lb1 priority 30");
    let made =
        Imported::run(&[("k.conf", text.as_bytes())], &arguments.each_ref().map(String::as_str));
    assert_eq!(priorities(&made.working()), [20, 30]);
}

#[test]
fn what_only_one_host_had_stays_on_that_host() {
    let text = "vrrp_script c {\nscript /bin/true\n}\n".to_owned()
        + &instance(
            "@lb1 interface eth0\n@lb2 interface ens3\ntrack_script {\n@lb2 c\n}\n\
             @lb1 notify_master \"/bin/echo 1\"\n@lb2 notify_master \"/bin/echo 2\"\n\
             virtual_ipaddress {\n192.0.2.85/24\n@lb1 10.1.0.85/24 dev eth1 label eth1:a\n\
             @lb2 10.1.0.85/24 dev ens4 label ens4:a\n}\n\
             virtual_routes {\n10.8.0.0/16 via 192.0.2.9\n@lb1 10.9.0.0/16 dev eth1\n@lb2 10.9.0.0/16 dev ens4\n}",
        );
    let config = Imported::pair(text).working();
    for (me, checks, first, second) in [(0, 0, "eth0", "eth1"), (1, 1, "ens3", "ens4")] {
        let local = config.on_node(me);
        let group = &local.groups[0];
        let named = [&group.interface, &group.addresses[1].interface, &group.routes[1].interface];
        assert_eq!(named.map(Option::as_deref), [first, second, second].map(Some));
        assert_eq!(group.addresses[1].label, Some(format!("{second}:a")));
        assert_eq!((local.checks.len(), local.hooks.len(), group.routes.len()), (checks, 1, 2));
    }
}

#[test]
fn a_difference_that_cannot_be_kept_is_named() {
    for (more, part) in [
        ("@lb2 advert_int 2", "an advert_int of 1s, unlike keepalived on lb2"),
        ("@lb2 version 3", "version 2, unlike keepalived on lb2"),
        ("authentication {\n@lb1 auth_type PASS\nauth_pass a\n}", "the password of another host"),
        ("@lb2 nopreempt", "on lb2, nopreempt is now off"),
        ("@lb1 preempt_delay 5", "on lb2, preempt_delay is now 5s"),
        ("@lb1 use_vmac", "on lb2, use_vmac is now on"),
        ("virtual_ipaddress {\n192.0.2.85\n@lb2 192.0.2.86\n}", "the addresses of all hosts"),
        ("virtual_ipaddress {\n@lb1 192.0.2.85\n@lb2 192.0.2.85/24\n}", "lb2 now gets it with /32"),
    ] {
        Imported::pair(instance(more)).assert_said("note", part);
    }
}

#[test]
fn a_group_that_both_programs_would_serve_is_an_error_while_a_host_keeps_keepalived() {
    for text in [
        instance("virtual_ipaddress {\n2001:db8::85/64\n}"),
        instance("authentication {\nauth_type AH\nauth_pass a\n}"),
        instance("virtual_ipaddress_excluded {\n2001:db8::85/64\n}"),
        "global_defs {\nvrrp_mcast_group4 224.0.9.9\n}\n".to_owned() + &instance(""),
    ] {
        Imported::pair(&text).working();
        let mixed = Imported::run(
            &[("k.conf", text.as_bytes())],
            &[&PAIR[..], &["--keep", "lb2"]].concat(),
        );
        mixed.assert_said("error", "would both serve");
    }
}

#[test]
fn the_families_of_one_number_are_groups_of_their_own() {
    let six =
        instance("virtual_ipaddress {\nfe80::85/64\n2001:db8::85/64\n}").replace("A {", "B {");
    let config =
        Imported::pair(instance("unicast_peer {\n@lb1 192.0.2.2\n@lb2 192.0.2.1\n}") + &six)
            .working();
    let all: Vec<_> =
        config.groups.iter().map(|g| (g.version, g.transport == Transport::Multicast)).collect();
    assert_eq!(all, [(Version::V2, false), (Version::V3, true)]);
}

#[test]
fn the_usual_forms_of_routes_and_rules_are_converted() {
    let made = Imported::pair(instance(
        "virtual_routes {\nsrc 192.0.2.85 to 10.1.0.0/16 gw 192.0.2.9 dev eth0\n10.2.0.0/16 dev eth0 scope link table main\n\
         blackhole 10.3.0.1\ndefault dev eth0 table 7 metric 5\n}\n\
         virtual_rules {\nfrom 192.0.2.85/24 table 7\nfrom all fwmark 0x10 lookup 7\n}",
    ));
    let group = made.working().groups.remove(0);
    let all = group
        .routes
        .iter()
        .map(ToString::to_string)
        .chain(group.rules.iter().map(ToString::to_string));
    assert_eq!(
        all.collect::<Vec<_>>(),
        [
            "10.1.0.0/16 via 192.0.2.9 dev eth0 src 192.0.2.85",
            "10.2.0.0/16 dev eth0",
            "blackhole 10.3.0.1",
            "default dev eth0 table 7 metric 5",
            "rule 16384: from 192.0.2.0/24 lookup 7",
            "rule 16383: (IPv4) fwmark 0x10 lookup 7",
        ]
    );
}

#[test]
fn what_vipd_would_refuse_is_left_out_and_the_rest_is_valid() {
    let text = instance(
        "virtual_ipaddress {\n192.0.2.85/24\n10.0.0.0/8\n}\nvirtual_rules {\nfrom all table 7\n}",
    ) + &second("virtual_ipaddress {\n192.0.2.85/24\n}\nnotify /bin/true")
        .replace(".86/", ".85/");
    let made = Imported::pair(text);
    for part in ["k.conf:4: 10.0.0.0: left out", "k.conf:7: the rule", "B: left out"] {
        made.assert_said("error", part);
    }
    let config = made.config();
    assert_eq!((made.status, config.groups.len(), config.hooks.len()), (1, 1, 0));
    assert!(!made.lists("unchanged", "notify"));
}

#[test]
fn every_keyword_is_in_one_list() {
    let globals =
        "global_defs {\nvrrp_no_swap\nchecker_priority -5\nenable_snmp_vrrp\nrouterid a\n}\n";
    let made =
        Imported::pair(globals.to_owned() + &instance("garp_master_repeat 2\ndont_track_primary"));
    assert!(
        ["vrrp_no_swap", "checker_priority", "garp_master_repeat"]
            .iter()
            .all(|k| made.lists("not-needed", k))
    );
    assert_eq!(
        made.json["unchanged"],
        serde_json::json!(["interface", "priority", "virtual_ipaddress", "virtual_router_id"])
    );
    made.assert_said("error", "k.conf:4: enable_snmp_vrrp");
    made.assert_said("warning", "k.conf:5: routerid");
    made.assert_said("note", "dont_track_primary");
}

#[test]
fn a_sync_group_moves_together_and_notifies_once() {
    let text = "vrrp_sync_group S {\ngroup {\nA\nB\n}\nnotify /bin/echo\n}\n".to_owned()
        + &instance("")
        + &second("@lb1 priority 10\n@lb2 priority 20");
    let made = Imported::pair(text);
    let config = made.working();
    assert!(config.groups.iter().all(|group| group.sync.as_deref() == Some("S")));
    made.assert_said("note", "B: on lb1, priority is now 150 instead of 10");
    assert!(
        made.file("allowed.lb1").ends_with("\nscript root /bin/echo GROUP S @STATE @PRIORITY\n")
    );
}

#[test]
fn lvs_stays_with_keepalived() {
    let server = |kind: &str, real: &str| {
        format!(
            "virtual_server 192.0.2.85 80 {{\nlb_kind {kind}\nreal_server {real} 80 {{\nTCP_CHECK {{\n}}\n}}\n}}\n"
        )
    };
    let made = Imported::pair(
        instance("authentication {\nauth_type PASS\nauth_pass pear\n}")
            + &server("DR", "192.0.2.30"),
    );
    made.working();
    let file = made.file("keepalived-lvs.lb2.conf");
    let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    assert_eq!(words(file.split_once('\n').unwrap().1), words(&server("DR", "192.0.2.30")));
    Imported::pair(instance("") + &server("NAT", "192.0.2.2")).working();
    Imported::pair(instance("") + &server("DR", "192.0.2.2"))
        .assert_said("error", "lb2 could answer only while");
}

/// Imports one file as that of three hosts.
fn three(text: &str) -> Imported {
    let third = ["lb3=k.conf", "--address", "lb3=192.0.2.3"];
    Imported::run(&[("k.conf", text.as_bytes())], &[&PAIR[..], &third].concat())
}

#[test]
fn hosts_with_equal_priorities_do_not_preempt_each_other() {
    for more in ["priority 77", "# no priority"] {
        assert!(!Imported::pair(instance(more)).working().groups[0].preempt, "{more}");
    }
    let made = three(&instance("@lb1 priority 101\n@^lb1 priority 100"));
    let (config, warnings) = vipd_formats::config::parse(&made.file("vipd.toml")).unwrap();
    assert_eq!((priorities(&config), config.groups[0].preempt), (vec![101, 100, 100], true));
    assert!(warnings.is_empty() && made.lists("unchanged", "priority"), "{warnings:?}");
}

#[test]
fn unicast_stays_on_a_second_network() {
    for has_sources in [true, false] {
        let unicast = |net: &str| {
            let sources = format!("@lb1 unicast_src_ip {net}.1\n@lb2 unicast_src_ip {net}.2\n");
            let sources = if has_sources { &sources } else { "" };
            format!("{sources}unicast_peer {{\n@lb1 {net}.2\n@lb2 {net}.1\n}}")
        };
        let more =
            format!("interface eth1\n{}\nvirtual_ipaddress {{\n10.9.0.9/24\n}}", unicast("10.9.0"));
        let text = instance(&unicast("192.0.2")) + &second(&more);
        let made = Imported::run(&[("k.conf", text.as_bytes())], &PAIR[..2]);
        let config = made.working();
        assert_eq!(config.nodes[1].address.to_string(), "192.0.2.2");
        let [main, further] = &config.groups[..] else { panic!("{:?}", config.groups) };
        assert!(main.sources.is_empty() && further.routers.is_empty());
        assert_eq!(further.transport, Transport::Unicast { min_hops: 255 });
        assert_eq!(further.sources["lb2"].to_string(), "10.9.0.2");
        assert_eq!(made.said("warning"), "");
    }
}

#[test]
fn a_block_that_keepalived_skips_is_skipped() {
    let made =
        Imported::pair("vrrp_sync_groups S {\ngroup {\nA\n}\n}\n".to_owned() + &instance(""));
    made.working();
    made.assert_said("warning", "vrrp_sync_groups: keepalived has no such block here and skips it");
    let last = instance("").replace("}\n}\n", "}\ntrack_scripts {\nc\n}\n}\n");
    Imported::pair(last).working();
    // Its closing brace would end the instance before the address.
    Imported::pair(instance("track_scripts {\nc\n}")).assert_said("error", "no such block");
}

#[test]
fn the_lease_is_as_patient_as_the_adverts_or_the_report_says_that_it_cannot_be() {
    let said = |more: &str| {
        three(&instance(&format!("{more}\n@lb3 priority 50\n@lb2 priority 100\n@lb1 priority 150")))
            .said("note")
    };
    assert!(
        said("advert_int 1")
            .contains("a lease of 3700ms, which prevents split brain. That tolerates")
    );
    assert!(
        said("advert_int 5").contains("a lease of 10s")
            && said("advert_int 5").contains("cannot tolerate")
    );
    assert!(!Imported::pair(instance("")).said("note").contains("lease"));
}

#[test]
fn a_fault_of_one_member_is_a_fault_of_the_whole_sync_group() {
    let text = "vrrp_script c {\nscript /bin/true\n}\nvrrp_sync_group S {\ngroup {\nA\nB\n}\n}\n"
        .to_owned()
        + &instance("track_script {\nc\n}")
        + &second("");
    assert_eq!(Imported::pair(text).working().checks_of("B").count(), 1);
}

#[test]
fn all_routes_beyond_the_limit_are_left_out_at_once() {
    let routes: Vec<_> = (0..70).map(|n| format!("10.{n}.0.0/16 via 192.0.2.254")).collect();
    let made = Imported::pair(instance(&format!("virtual_routes {{\n{}\n}}", routes.join("\n"))));
    made.assert_said("error", "10.69.0.0/16");
    assert_eq!(made.config().groups[0].routes.len(), 64);
}

#[test]
fn an_empty_file_of_one_host_is_refused() {
    let text = instance("");
    let files = [("lb1.conf", text.as_bytes()), ("lb2.conf", b"\n")];
    let addresses = ["--address=lb1=192.0.2.1", "--address=lb2=192.0.2.2"];
    let made = Imported::run(&files, &[&addresses[..], &["lb1.conf", "lb2.conf"]].concat());
    made.assert_said("error", "this file is empty");
}

#[test]
fn a_host_without_an_instance_gets_a_ban_that_runs_as_printed() {
    let extra = "vrrp_instance extra {\ninterface eth0\nvirtual_router_id 52\n\
                 virtual_ipaddress {\n192.0.2.86/24\n}\n}";
    let extra: Vec<_> = extra.lines().map(|line| format!("@lb1 {line}\n")).collect();
    let made = Imported::pair(instance("") + &extra.concat());

    assert_eq!(made.commands("vipctl ban"), ["vipctl ban extra lb2 --for 366d"]);
    // Without a cluster key, no other host can order it.
    made.assert_said(
        "note",
        "366d` on lb2 as soon as vipd runs there. The ban ends after 366 days",
    );
}
