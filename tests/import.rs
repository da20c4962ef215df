//! Typical configuration files of keepalived, and what `vipctl import` makes of them.

use std::process::Command;
use std::time::Duration;

use vipd::api::output::Verdict;
use vipd::config::{self, Config, Effect, Probe, Safety, Style, Transport};
use vipd::import::{Import, ImportError, Source, import};
use vipd::types::Version;

use crate::check::rig::Dir;

fn source(host: &str, text: &str) -> Source {
    let (host, name) = (host.to_owned(), format!("{host}.conf"));
    Source { host, name, address: None, keeps_keepalived: false, text: text.to_owned() }
}

fn typical_pair() -> [Source; 2] {
    let [first, second] = [include_str!("import/hap1.conf"), include_str!("import/hap2.conf")];
    [source("hap1", first), source("hap2", second)]
}

fn convert(sources: &[Source]) -> (Import, Config) {
    let made = import(sources, "/etc/vipd", &|_| Vec::new()).unwrap();
    let (config, _) = config::parse(&made.toml).unwrap_or_else(|e| panic!("{}\n{e:?}", made.toml));
    (made, config)
}

/// The lines of the first host's file that have a finding of this kind.
fn lines(made: &Import, verdict: Verdict) -> Vec<usize> {
    let findings = made.findings.iter().filter(|f| f.verdict == verdict && f.about == "hap1.conf");
    findings.filter_map(|found| found.line).collect()
}

/// An instance with one address and the settings in `more`.
fn instance(priority: u8, more: &str) -> String {
    format!(
        "vrrp_instance A {{\n interface eth0\n virtual_router_id 51\n priority {priority}\n{more}\n \
         virtual_ipaddress {{\n 192.0.2.85/24\n }}\n}}\n"
    )
}

fn with_addresses(texts: [&str; 2]) -> [Source; 2] {
    let mut sources = [source("hap1", texts[0]), source("hap2", texts[1])];
    for (n, source) in (1..).zip(&mut sources) {
        source.address = Some([192, 0, 2, n].into());
    }
    sources
}

#[test]
fn a_typical_pair_keeps_its_behaviour() {
    let (made, config) = convert(&typical_pair());
    let group = &config.groups[0];
    assert_eq!(
        (group.name.as_str(), group.vrid.get(), group.safety, group.version),
        ("VI_1", 51, Safety::Vrrp, Version::V2)
    );
    assert_eq!(group.interval.duration(), Duration::from_secs(1));
    // While the check passes, keepalived adds its weight to the priority that it sends. The
    // imported priorities include it.
    assert_eq!(group.priorities.iter().map(|p| p.0).collect::<Vec<_>>(), [103, 102]);
    assert!(group.preempt && matches!(group.transport, Transport::Unicast { .. }));
    assert_eq!(group.addresses[0].label.as_deref(), Some("eth0:1"));
    assert_eq!(group.routers, []);
    assert_eq!(made.secrets, [("/etc/vipd/VI_1.password".into(), "s3cretpa".into())]);
    assert!(!made.toml.contains("s3cret"), "{}", made.toml);

    let [haproxy, port] = &config.checks[..] else { panic!("{:?}", config.checks) };
    assert!(matches!(&haproxy.what, Probe::Unit(unit) if unit == "haproxy.service"));
    assert_eq!(haproxy.effect, Effect::Score(2));
    assert!(matches!(&port.what, Probe::Run { .. }), "{:?}", port.what);
    assert_eq!((port.fall, port.rise, port.effect), (3, 2, Effect::Disqualify));
    assert_eq!(config.hooks.len(), 2);
    assert!(config.hooks.iter().any(|hook| hook.style == Style::Keepalived { group: false }));

    // `vrrp_strict`; the password that is too long; unicast without `unicast_src_ip`.
    assert_eq!(lines(&made, Verdict::Warning), [25, 8, 25]);
    assert_eq!(lines(&made, Verdict::Error), [0; 0]);
}

#[test]
fn a_weight_too_low_to_move_the_address_becomes_a_disqualifying_check() {
    let check = "vrrp_script c {\n script \"pidof haproxy\"\n weight -5\n}\n";
    let track = " track_script {\n c\n }\n";
    let texts = [150, 100].map(|priority| check.to_owned() + &instance(priority, track));
    let (made, config) = convert(&with_addresses([&texts[0], &texts[1]]));
    assert_eq!(config.checks[0].effect, Effect::Disqualify);
    assert_eq!(lines(&made, Verdict::Warning).len(), 1);
}

#[test]
fn settings_that_keep_hosts_from_hearing_each_other_are_reported() {
    let found = |more: [&str; 2]| {
        let texts = [instance(150, more[0]), instance(100, more[1])];
        let (made, _) = convert(&with_addresses([&texts[0], &texts[1]]));
        made.findings.iter().filter(|found| found.verdict == Verdict::Warning).count()
    };
    assert_eq!(found(["", ""]), 0);
    assert_eq!(found([" advert_int 2", ""]), 1);
    assert_eq!(found([" authentication {\n auth_pass a\n }", ""]), 1);
    assert_eq!(found([" virtual_ipaddress {\n 192.0.2.86/24\n }", ""]), 1);
    assert_eq!(found([" state MASTER\n nopreempt", ""]), 1);
    assert_eq!(found([" state SLAVE", ""]), 1);
}

#[test]
fn hosts_can_be_converted_one_by_one() {
    let mut sources = typical_pair();
    sources[0].keeps_keepalived = true;
    let (_, config) = convert(&sources);
    assert_eq!(config.nodes.iter().map(|node| &*node.name).collect::<Vec<_>>(), ["hap2"]);
    let routers = config.groups[0].routers.iter().map(|r| (&*r.name, r.address.to_string()));
    assert_eq!(routers.collect::<Vec<_>>(), [("hap1", "192.168.34.132".to_owned())]);
    sources[1].keeps_keepalived = true;
    assert_eq!(import(&sources, "/", &|_| Vec::new()), Err(ImportError::NoNodes));
}

/// The second virtual router is on another network than the hosts' own addresses.
#[test]
fn a_host_that_keeps_keepalived_has_its_address_on_each_network() {
    let second = |source: &str| {
        format!(
            "vrrp_instance B {{\n interface eth1\n virtual_router_id 52\n{source} dont_track_primary\n \
             virtual_ipaddress {{\n 198.51.100.85/24\n }}\n}}\n"
        )
    };
    let both = |source: &str| instance(100, "") + &second(source);
    for (source, expected) in
        [(" mcast_src_ip 198.51.100.1\n", vec![("hap1", "198.51.100.1")]), ("", vec![])]
    {
        let mut sources = with_addresses([&both(source), &both("")]);
        sources[0].keeps_keepalived = true;
        let (made, config) = convert(&sources);
        let routers = |group: usize| {
            let all = config.groups[group].routers.iter();
            all.map(|r| (r.name.clone(), r.address.to_string())).collect::<Vec<_>>()
        };
        let named = |(name, ip): (&str, &str)| (name.to_owned(), ip.to_owned());
        assert_eq!(routers(0), [named(("hap1", "192.0.2.1"))]);
        assert_eq!(routers(1), expected.iter().copied().map(named).collect::<Vec<_>>());
        let missing = if expected.is_empty() { vec![10] } else { vec![] };
        assert_eq!(lines(&made, Verdict::Error), missing, "{:?}", made.findings);
        // `dont_track_primary`
        let notes = if expected.is_empty() { vec![13, 10] } else { vec![14] };
        assert_eq!(lines(&made, Verdict::Note), notes);
    }
}

fn notes(made: &Import) -> String {
    let notes = made.findings.iter().filter(|found| found.verdict == Verdict::Note);
    notes.map(|found| found.text.as_str()).collect::<Vec<_>>().join("\n")
}

#[test]
fn a_card_with_another_name_on_each_host_is_found_by_its_network() {
    let file = |card: &str| {
        let more = format!(
            "virtual_ipaddress {{\n 10.20.0.85/24 dev {card}\n 10.30.0.85/24 dev eth2\n }}\n \
             virtual_routes {{\n 10.9.0.0/16 via 10.20.0.1 dev {card}\n }}"
        );
        instance(100, &more)
    };
    let (made, config) = convert(&with_addresses([&file("eth1"), &file("enp4s0")]));
    assert_eq!(config.groups[0].named_interfaces().collect::<Vec<_>>(), ["eth0", "eth2"]);
    for part in ["10.20.0.85 is on eth1 or enp4s0", "route to 10.9.0.0/16 is on eth1 or enp4s0"] {
        assert!(notes(&made).contains(part), "{}", notes(&made));
    }
}

#[test]
fn every_change_of_an_interface_is_named() {
    let second = |line: &str| instance(100, &format!("virtual_ipaddress {{\n {line}\n }}"));
    let plain = instance(100, "");
    let rows = [
        ([second("10.20.0.85/24"), second("10.20.0.85/24")], "10.20.0.85 on eth0"),
        ([0, 1].map(|_| second("10.20.0.85/24 dev eth1 no_track")), "no_track"),
        ([plain.clone(), plain.replace("eth0", "ens3")], "advertises on eth0 or ens3"),
    ];
    for ([first, second], part) in rows {
        let (made, _) = convert(&with_addresses([&first, &second]));
        assert!(notes(&made).contains(part), "{part}: {}", notes(&made));
    }
}

#[test]
fn a_sync_group_becomes_groups_with_the_same_sync() {
    let text = "vrrp_sync_group S {\n group {\n A\n B\n }\n notify /etc/n.sh\n}\n\
        vrrp_instance B {\n virtual_router_id 52\n virtual_ipaddress {\n 2001:db8::85/64\n }\n\
        virtual_routes {\n default via 2001:db8::1 dev eth0 table 100\n }\n}\n";
    let both = instance(100, "") + text;
    let (_, config) = convert(&with_addresses([&both, &instance(90, "")]));
    let syncs: Vec<_> = config.groups.iter().map(|group| group.sync.as_deref()).collect();
    assert_eq!(syncs, [Some("S"), Some("S")]);
    assert_eq!(config.groups[1].version, Version::V3);
    assert_eq!(config.groups[1].routes.len(), 1);
    assert_eq!(config.hooks.len(), 1, "one script for both: {:?}", config.hooks);
}

#[test]
fn a_check_with_different_weights_becomes_one_check_for_each() {
    let check = "vrrp_script c {\n script \"pidof haproxy\"\n}\n";
    let track = |weight: &str| format!(" track_script {{\n c weight {weight}\n }}\n");
    let other = |text: String| text.replace("A {", "B {").replace("51", "52").replace(".85", ".86");
    let texts = [150, 140].map(|priority| {
        check.to_owned()
            + &instance(priority, &track("-15"))
            + &other(instance(priority, &track("-60")))
            + &other(instance(priority, &track("-60 reverse")))
                .replace("52", "53")
                .replace("B {", "D {")
                .replace(".86", ".87")
    });
    let (made, config) = convert(&with_addresses([&texts[0], &texts[1]]));
    let all: Vec<_> = config.checks.iter().map(|c| (c.effect, c.groups.as_slice())).collect();
    let group = |name: &str| vec![name.to_owned()];
    assert_eq!(all, [(Effect::Score(15), &group("A")[..]), (Effect::Score(60), &group("B")[..])]);
    assert!(!lines(&made, Verdict::Error).is_empty(), "`reverse` is not supported");
}

#[test]
fn a_group_that_both_programs_would_serve_during_the_conversion_is_an_error() {
    let six =
        "vrrp_instance S {\n virtual_router_id 9\n virtual_ipaddress {\n 2001:db8::85/64\n }\n}\n";
    let mut sources = with_addresses([six, six]);
    let (before, _) = convert(&sources);
    assert_eq!(lines(&before, Verdict::Error), [0; 0]);
    sources[1].keeps_keepalived = true;
    let (made, _) = convert(&sources);
    assert_eq!(lines(&made, Verdict::Error), [1], "no link-local address: {:?}", made.findings);
}

#[test]
fn each_notify_script_is_imported_once() {
    let sync = "vrrp_sync_group S {\n group {\n A\n B\n }\n notify_master /etc/m.sh\n}\n";
    let second = instance(100, "").replace("A {", "B {").replace("51", "52").replace(".85", ".86");
    let host = |name: &str| {
        let own = format!(" notify_backup \"/etc/slack.sh {name}\"\n");
        sync.to_owned() + &instance(100, &own) + &second
    };
    let (made, config) = convert(&with_addresses([&host("hap1"), &host("hap2")]));
    let groups: Vec<_> = config.hooks.iter().map(|hook| hook.groups.clone()).collect();
    assert_eq!(groups, [vec!["A".to_owned()], vec!["A".to_owned()]], "{:?}", config.hooks);
    let refused = made.findings.iter().filter(|f| f.verdict == Verdict::Error);
    assert_eq!(refused.map(|f| f.about.as_str()).collect::<Vec<_>>(), ["hap2.conf"]);
}

#[test]
fn unsupported_features_are_errors_with_their_line() {
    let text = instance(100, "") + "virtual_server 192.0.2.85 80 {\n}\nbfd_instance x {\n}\n";
    let (made, _) = convert(&with_addresses([&text, &instance(90, "")]));
    assert_eq!(lines(&made, Verdict::Error), [10, 12]);
    let none = import(&[source("hap1", "global_defs {\n}\n")], "/", &|_| Vec::new());
    assert_eq!(none, Err(ImportError::UnknownAddresses(vec![("hap1".into(), None)])));
}

#[test]
fn vipctl_import_writes_a_valid_configuration() {
    let dir = Dir::new("import");
    let files = ["hap1", "hap2"]
        .map(|host| format!("{host}={}/tests/import/{host}.conf", env!("CARGO_MANIFEST_DIR")));
    let run = || {
        let mut command = Command::new(env!("CARGO_BIN_EXE_vipctl"));
        command.args(["import", &files[0], &files[1], "--dir"]).arg(dir.path("vipd"));
        command.output().unwrap()
    };
    let first = run();
    assert_eq!(first.status.code(), Some(0), "{first:?}");
    let text = std::fs::read_to_string(dir.path("vipd/vipd.toml")).unwrap();
    assert!(config::parse(&text).is_ok(), "{text}");
    let password = std::fs::metadata(dir.path("vipd/VI_1.password")).unwrap();
    assert_eq!(std::os::unix::fs::PermissionsExt::mode(&password.permissions()) & 0o777, 0o600);
    assert_eq!(run().status.code(), Some(1), "an existing file is not overwritten");
}

#[test]
fn a_script_with_a_password_is_refused_once() {
    let script = "vrrp_script web {\n script \"/usr/bin/curl -u me:s3cret http://127.0.0.1/\"\n}\n";
    let [first, second] =
        [150, 100].map(|n| script.to_owned() + &instance(n, "track_script {\n web\n}"));
    let (made, _) = convert(&with_addresses([&first, &second]));
    assert_eq!(lines(&made, Verdict::Error), [1]);
}
