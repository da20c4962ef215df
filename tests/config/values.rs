//! The values and defaults of valid files.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use vipd_formats::config::{Config, ProxyKind, Severity, Transport, lint, parse, render};
use vipd_formats::types::{Centis, Family, Priority, Version};

/// A file with three nodes and one group, whose keys end with `group`.
fn file(group: &str) -> String {
    let mut text = "[cluster]\nname = \"lb\"\n".to_owned();
    for (name, last) in [("hap1", 132), ("hap2", 133), ("hap3", 134)] {
        let lines = [
            "[[node]]",
            &format!("name = \"{name}\""),
            &format!("address = \"192.168.34.{last}\""),
        ];
        text += &(lines.join("\n") + "\n");
    }
    text + "[[group]]\nname = \"g\"\nvrid = 85\nsafety = \"vrrp\"\n" + group
}

pub(crate) fn good(text: &str) -> Config {
    match parse(text) {
        Ok((config, warnings)) => {
            assert!(warnings.is_empty(), "{}", render(&warnings, "x", text, false));
            config
        }
        Err(errors) => panic!("{}", render(&errors, "x", text, false)),
    }
}

fn refused(text: &str) -> bool {
    parse(text).is_err()
}

#[test]
fn a_group_has_its_defaults() {
    let config = good(&file("addresses = [\"192.168.34.85/24\"]"));
    let g = &config.groups[0];
    assert_eq!(g.priorities, [Priority(150), Priority(140), Priority(130)]);
    assert_eq!((g.version, g.interval), (Version::V3, Centis::SECOND));
    assert!(!g.preempt);
    assert_eq!(g.transport, Transport::Multicast);
    assert_eq!(g.announce.refresh, Some(Duration::from_mins(1)));
    assert_eq!(g.restore_limit, 10);
    assert_eq!(g.proxy, None);
    let two = good(&file("version = 2\naddresses = [\"192.168.34.85/24\"]"));
    assert_eq!(two.groups[0].interval, Centis::SECOND);
}

#[test]
fn an_interval_must_be_one_that_an_advert_can_carry() {
    for (version, ok) in [(3, "10ms"), (3, "40.95s"), (3, "1s"), (2, "1s"), (2, "255s")] {
        let text = file(&format!(
            "version = {version}\ninterval = \"{ok}\"\naddresses = [\"192.168.34.85/24\"]"
        ));
        assert!(!refused(&text), "{version} {ok}");
    }
    let bad = [
        (3, "0s"),
        (3, "0ms"),
        (3, "15ms"),
        (3, "40.96s"),
        (3, "41s"),
        (3, "10.5ms"),
        (2, "0s"),
        (2, "100ms"),
        (2, "1.5s"),
        (2, "256s"),
    ];
    for (version, bad) in bad {
        let text = file(&format!(
            "version = {version}\ninterval = \"{bad}\"\naddresses = [\"192.168.34.85/24\"]"
        ));
        assert!(refused(&text), "{version} {bad}");
    }
}

/// RFC 9568 §5.2.3, §5.2.4.
#[test]
fn vrids_and_priorities_are_in_range() {
    for (vrid, ok) in [(0, false), (1, true), (255, true), (256, false), (-1, false)] {
        let text = file("addresses = [\"192.168.34.85/24\"]");
        let text = text.replace("vrid = 85", &format!("vrid = {vrid}"));
        assert_eq!(!refused(&text), ok, "{vrid}");
        let text = file("addresses = [\"192.168.34.85/24\"]");
        let text = text.replace("[[group]]", &format!("priority = {vrid}\n[[group]]"));
        assert_eq!(!refused(&text), ok, "{vrid}");
    }
}

#[test]
fn the_link_local_address_comes_first() {
    let config = good(&file("addresses = [\"192.168.34.85/24\", \"2001:db8::85/64\"]"));
    let g = &config.groups[0];
    assert_eq!(g.addresses[0].ip, "fe80::200:5eff:fe00:255".parse::<IpAddr>().unwrap());
    assert!(g.addresses[0].derived && g.addresses[0].prefix == 64);
    assert!(g.families().eq([Family::V4, Family::V6]));
    let given = good(&file("addresses = [\"2001:db8::85/64\"]\nlink-local = \"fe80::85\""));
    assert_eq!(given.groups[0].addresses[0].ip, "fe80::85".parse::<IpAddr>().unwrap());
    assert!(!given.groups[0].addresses[0].derived);
    let listed = good(&file("addresses = [\"2001:db8::85/64\", \"fe80::86/64\"]"));
    assert_eq!(listed.groups[0].addresses.len(), 2);
    assert_eq!(listed.groups[0].addresses[0].ip, "fe80::86".parse::<IpAddr>().unwrap());
}

#[test]
fn addresses_beyond_255_are_not_in_the_adverts() {
    let many: Vec<_> =
        (0..300).map(|n| format!("\"10.1.{}.{}/32\"", n / 100, n % 100 + 1)).collect();
    let config = good(&file(&format!("addresses = [{}]", many.join(","))));
    let carried = config.groups[0].addresses.iter().filter(|a| a.advertise).count();
    assert_eq!((config.groups[0].addresses.len(), carried), (300, 255));
    assert!(
        config.meaning().iter().any(|l| l.contains("45 IPv4 addresses are not in the adverts"))
    );
}

#[test]
fn a_host_finds_itself_by_its_name() {
    let text = file("addresses = [\"192.168.34.85/24\"]").replace("hap3", "hap3.example.com");
    let config = good(&text);
    assert_eq!(config.find_node("hap1"), Some(0));
    assert_eq!(config.find_node("HAP2.example.com"), Some(1));
    assert_eq!(config.find_node("hap3"), Some(2));
    assert_eq!(config.find_node("hap3.example.org"), None);
    assert_eq!(
        config.validate_for("hap4").unwrap_err().to_string(),
        "no [[node]] is named `hap4`, the name of this host; the file has hap1, hap2, \
         hap3.example.com (did you mean `hap1`?)"
    );
    let text = text.replace("hap1", "hap3.example.org");
    assert_eq!(good(&text).find_node("hap3"), None);
    assert_eq!(good(&text).find_node("hap3.example.org"), Some(0));
}

#[test]
fn the_proxy_of_a_group_can_be_a_unit_or_a_command() {
    let base = "addresses = [\"192.168.34.85/24\"]\n[group.proxy]\n";
    let config = good(&file(&format!("{base}unit = \"haproxy.service\"")));
    let proxy = config.groups[0].proxy.as_ref().unwrap();
    assert_eq!(proxy.what, ProxyKind::Unit("haproxy.service".to_owned()));
    let cfg = Path::new("/etc/haproxy/haproxy.cfg");
    let vip: IpAddr = "192.168.34.85".parse().unwrap();
    assert_eq!(config.proxy_files(), [(cfg, vec![vip])]);
    let config = good(&file(&format!("{base}unit = \"haproxy.service\"\nrun = \"active\"")));
    assert_eq!(config.proxy_files(), []);
    let config =
        good(&file(&format!("{base}command = [\"/usr/sbin/haproxy\", \"-db\", \"-f\", \"/a\"]")));
    assert_eq!(config.groups[0].proxy.as_ref().unwrap().config.as_deref(), Some(Path::new("/a")));
}

#[test]
fn mistakes_in_haproxys_file_are_shown_with_their_place() {
    let cfg = "frontend write\n    mode tcp\n    bind 192.168.34.85:5000\n";
    let found = lint::haproxy(cfg, &["192.168.34.85".parse().unwrap()]);
    assert_eq!(found[0].severity, Severity::Warning);
    let answer = render(&found, "/etc/haproxy/haproxy.cfg", cfg, false);
    assert!(answer.contains("/etc/haproxy/haproxy.cfg:3:10"), "{answer}");
    assert!(answer.contains("run = \"active\""), "{answer}");
    assert!(found.iter().all(|d| d.severity == Severity::Warning));
}

#[test]
fn the_files_of_proxies_show_where_they_answer_by_themselves() {
    let shown = |binds: Vec<lint::Bind>| {
        let each = binds.iter().map(|bind| format!("{} {}", bind.address, bind.answers));
        each.collect::<Vec<_>>().join(", ")
    };
    let haproxy = "defaults\n mode http\npeers p\n bind :1024\nlisten a\n bind *:5000-5002\n \
                   mode tcp\nfrontend b\n bind 192.0.2.1:80,:::81\n bind :443 ssl\n bind /run/x\n";
    assert_eq!(
        shown(lint::haproxy_binds(haproxy)),
        "0.0.0.0:5000 false, 192.0.2.1:80 true, [::]:81 true, 0.0.0.0:443 true"
    );
    let nginx = "stream; listen 25; listen 53 udp; \
                 http; listen 192.0.2.1; listen [::]:443 ssl; listen 81 proxy_protocol";
    let words = |text: &str| text.split_whitespace().map(String::from).collect();
    let nginx: Vec<_> = nginx.split(';').map(words).collect();
    assert_eq!(
        shown(lint::nginx_binds(&nginx)),
        "0.0.0.0:25 false, 192.0.2.1:80 true, [::]:443 true, 0.0.0.0:81 true"
    );
    let pooler = ";listen_addr = *\nlisten_addr = localhost, 192.0.2.1\nlisten_port = 5432\n";
    assert_eq!(shown(lint::listed_binds(pooler, 6432)), "127.0.0.1:5432 true, 192.0.2.1:5432 true");
    let unbound = "server:\n interface: eth0\n interface: 2001:db8::1@54\n";
    assert_eq!(shown(lint::listed_binds(unbound, 53)), "[2001:db8::1]:54 true");
    assert_eq!(lint::included("\tinclude: \"sites/*\" # all"), Some("sites/*"));
}

#[test]
fn the_limit_of_haproxy_is_the_one_that_its_accept_queues_do_not_show() {
    let text = "global\n maxconn 500 # all\nlisten a\n maxconn 20\n server s x:1 maxconn 5\n";
    assert_eq!(lint::haproxy_limit(text), Some(500));
    assert_eq!(lint::haproxy_limit(&format!("{text} backlog 9000")), Some(20));
    assert_eq!(lint::haproxy_limit("global\n maxconn \"${MAX}\""), Some(1));
    assert_eq!(lint::haproxy_limit("defaults\n maxconn 20"), None);
}

#[test]
fn the_files_of_a_unit_are_found_through_its_variables() {
    let command = "/usr/sbin/haproxy -Ws -f $CONFIG -f ${DIR} $UNSET $OPTIONS ; pid=0";
    let environment = "CONFIG=/a DIR=/d \"OPTIONS=-S /s\"\n#CONFIG=/no\nOPTIONS=\"-q -f /b\"";
    assert_eq!(lint::option_values(command, environment, "-f"), ["/a", "/d", "/b"]);
}

#[test]
fn the_explanation_of_a_group_names_its_behaviour() {
    let text = file("addresses = [\"192.168.34.85/24\"]\nproxy = { unit = \"haproxy.service\" }");
    let meaning = good(&text).meaning().join("\n");
    let expected = "\
cluster lb: hap1, hap2, hap3

group g: virtual router 85, version 3, an advert every 1s by multicast
  preferred     hap1 (150), then hap2 (140), then hap3 (130)
  preemption    off: a healthy holder keeps the addresses
  addresses     192.168.34.85/24 on the interface in its network, else on the interface of the node's address
  safety        vrrp: if the network between the nodes fails, two of them may hold the addresses
  failover      a dead holder is replaced 3454 ms after its last advert; a planned move takes milliseconds
  proxy         haproxy.service on every node; the addresses move after 3 failures within 10m";
    assert_eq!(meaning, expected);
}

#[test]
fn all_mistakes_are_reported_at_once_in_their_order() {
    let text = file("adresses = []\ninterval = 5\npreempt = \"yes\"\nvrid2 = 3");
    let errors = parse(&text).unwrap_err();
    assert_eq!(errors.len(), 4, "{}", render(&errors, "x", &text, false));
    assert!(errors.windows(2).all(|w| w[0].span.start <= w[1].span.start));
}

#[test]
fn diagnostics_never_show_a_secret() {
    let text = file("addresses = [\"192.168.34.85/24\"]\npassword = \"hunter2\"");
    let answer = render(&parse(&text).unwrap_err(), "x", &text, false);
    assert!(!answer.contains("hunter2"), "{answer}");
    for key in ["password-file", "secret", "passwort"] {
        let text = text.replace("password", key);
        let answer = render(&parse(&text).unwrap_err(), "x", &text, false);
        assert!(!answer.contains("hunter2"), "{answer}");
    }
}

#[test]
fn the_failover_names_the_hold_time_where_routers_cannot_compare_the_meds() {
    let [a, b] = [1, 2].map(|n| format!("{{ address = '10.0.{n}.1', as = {n} }}"));
    let both = format!("{a}, {b}");
    for (first_node, peers, waits) in [
        ("bgp-as = 9".to_owned(), &a, false),
        ("bgp-as = 8".to_owned(), &a, true),
        (format!("bgp-peers = [{b}]"), &a, true),
        (format!("bgp-peers = [{b}]"), &both, true),
        (format!("bgp-peers = [{b}, {a}]"), &both, false),
    ] {
        let text = format!(
            "cluster = {{ name = 'lb', secret = '/s' }}\n\
             node = [{{ name = 'a', address = '10.0.0.1', {first_node} }},\n\
             {{ name = 'b', address = '10.0.0.2' }}, {{ name = 'c', address = '10.0.0.3' }}]\n\
             group = [{{ name = 'web', addresses = ['192.0.2.85/32'], bgp = true }}]\n\
             bgp = {{ as = 9, hold-time = '30s', peers = [{peers}] }}"
        );
        let meaning = good(&text).meaning();
        let line = meaning.iter().find(|line| line.starts_with("  failover")).unwrap();
        assert_eq!(
            (line.contains("hold time of 30s"), line.contains("213 ms")),
            (waits, !waits),
            "{text}"
        );
    }
}
