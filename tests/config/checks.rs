//! Checks in the configuration file: their values and defaults.

use std::time::Duration;

use vipd_formats::config::{Check, Config, Effect, Http, Postgresql, Probe, parse};

use super::values::good;

/// A file with two nodes, two groups and `checks`.
pub(crate) fn file(checks: &str) -> String {
    const BEFORE: &str = r#"
        cluster = { name = "lb" }
        node = [
            { name = "hap1", address = "192.168.34.132" },
            { name = "hap2", address = "192.168.34.133" },
        ]
        group = [
            { name = "writes", vrid = 85, addresses = ["192.168.34.85/24"] },
            { name = "reads", vrid = 86, addresses = ["192.168.34.86/24"] },
        ]
    "#;
    format!("{BEFORE}\n{checks}")
}

fn checks(text: &str) -> Vec<Check> {
    good(&file(text)).checks
}

fn only(keys: &str) -> Check {
    checks(&format!("[[check]]\n{keys}\n")).remove(0)
}

#[test]
fn a_check_with_one_key_has_defaults_for_the_rest() {
    let expected = Check {
        nodes: Vec::new(),
        name: "tcp-127.0.0.1:5000".into(),
        what: Probe::Tcp("127.0.0.1:5000".parse().unwrap()),
        effect: Effect::Disqualify,
        interval: Duration::from_secs(1),
        fast_interval: Duration::from_millis(200),
        timeout: Duration::from_millis(300),
        rise: 2,
        fall: 2,
        restart_proxy: None,
        groups: Vec::new(),
    };
    assert_eq!(only("tcp = \"127.0.0.1:5000\""), expected);
    let script = only("run = [\"/etc/vipd/healthy\"]");
    assert_eq!(script.timeout, Duration::from_secs(5));
    assert_eq!(script.name, "run-healthy");
    assert_eq!(only("unit = \"a.mount\"\neffect = \"score\"").effect, Effect::Score(10));
}

/// With the default timeout, a check finds a hanging service within two intervals. That includes
/// the jitter, which makes each pause up to an eighth longer.
#[test]
fn a_hanging_service_is_found_within_two_intervals() {
    for interval in [350, 500, 999, 1000, 5000, 60_000] {
        let check = only(&format!("tcp = \"127.0.0.1:5000\"\ninterval = \"{interval}ms\""));
        let pauses = check.interval + check.fast_interval;
        assert_eq!(check.hung_after(), pauses + check.timeout * 2);
        assert!(check.hung_after() + pauses / 8 <= check.interval * 2, "{check:?}");
    }
    let rows = [
        ("interval = \"100ms\"", 100, 20),
        ("interval = \"500ms\"", 150, 100),
        ("interval = \"10s\"\nfast-interval = \"10s\"", 300, 10_000),
        ("timeout = \"500ms\"\nfast-interval = \"10ms\"", 500, 10),
    ];
    for (keys, timeout, fast) in rows {
        let check = only(&format!("tcp = \"127.0.0.1:5000\"\n{keys}"));
        let times = (check.timeout.as_millis(), check.fast_interval.as_millis());
        assert_eq!(times, (timeout, fast), "{keys}");
    }
    let slow = only("tcp = \"127.0.0.1:5000\"\nfall = 1\ntimeout = \"2s\"");
    assert_eq!(
        slow.hung_after(),
        Duration::from_secs(3),
        "there is no second probe and no pause before it"
    );
}

#[test]
fn every_kind_of_check_can_be_configured() {
    let http = |urls: &[&str], status: &[u16], body: Option<&str>| {
        Probe::Http(Http {
            urls: urls.iter().map(|u| (*u).to_owned()).collect(),
            status: status.to_vec(),
            body: body.map(str::to_owned),
            ..Http::default()
        })
    };
    let patroni = |urls: &[&str]| {
        let urls = urls.iter().map(|u| (*u).to_owned()).collect();
        Probe::Patroni(Http { urls, status: vec![200], ..Http::default() })
    };
    let socket = "/run/haproxy.sock";
    let postgresql = |user: &str, database: &str| {
        let address = "[::1]:5000".parse().unwrap();
        Probe::Postgresql(Postgresql::without_login(address, user, database))
    };
    let rows = [
        ("http = \"http://10.0.0.1:7000/x?y\"", http(&["http://10.0.0.1:7000/x?y"], &[], None)),
        (
            "http = \"https://10.0.0.1/\"\nstatus = [200, 404]\nbody = \"ok\"",
            http(&["https://10.0.0.1/"], &[200, 404], Some("ok")),
        ),
        (
            "patroni = [\"http://10.0.0.1:8008\", \"http://10.0.0.2:8008/\"]",
            patroni(&["http://10.0.0.1:8008/primary", "http://10.0.0.2:8008/primary"]),
        ),
        (
            "patroni = [\"http://10.0.0.1:8008\"]\nrole = \"any\"",
            patroni(&["http://10.0.0.1:8008/health"]),
        ),
        (
            "patroni = [\"http://10.0.0.1:8008/?lag=1MB\"]\nrole = \"replica\"",
            patroni(&["http://10.0.0.1:8008/replica?lag=1MB"]),
        ),
        (
            "haproxy = \"/run/haproxy.sock\"",
            Probe::Haproxy { socket: socket.into(), backend: None },
        ),
        (
            "haproxy = \"/run/haproxy.sock\"\nbackend = \"pg\"",
            Probe::Haproxy { socket: socket.into(), backend: Some(("pg".into(), 1)) },
        ),
        (
            "haproxy = \"/run/haproxy.sock\"\nbackend = \"pg\"\nservers = 2",
            Probe::Haproxy { socket: socket.into(), backend: Some(("pg".into(), 2)) },
        ),
        ("postgresql = \"[::1]:5000\"", postgresql("postgres", "postgres")),
        (
            "postgresql = \"[::1]:5000\"\nuser = \"vipd\"\ndatabase = \"app\"",
            postgresql("vipd", "app"),
        ),
        ("unit = \"pgbouncer.service\"", Probe::Unit("pgbouncer.service".into())),
        ("process = \"/run/x.pid\"", Probe::Process("/run/x.pid".into())),
        ("file = \"/run/off\"", Probe::File { path: "/run/off".into(), value: None }),
        (
            "file = \"/run/state\"\nvalue = \"on\"",
            Probe::File { path: "/run/state".into(), value: Some("on".into()) },
        ),
        ("interface = \"eth1\"", Probe::Interface("eth1".into())),
        ("neighbour = \"2001:db8::1\"", Probe::Neighbour("2001:db8::1".parse().unwrap())),
        ("ping = \"10.0.0.1\"", Probe::Ping("10.0.0.1".parse().unwrap())),
        (
            "run = [\"/bin/true\", \"a b\"]\nuser = \"root\"",
            Probe::Run {
                argv: vec!["/bin/true".into(), "a b".into()],
                user: Some("root".into()),
                role: None,
            },
        ),
    ];
    for (keys, probe) in rows {
        assert_eq!(only(keys).what, probe, "{keys}");
    }
}

#[test]
fn a_check_applies_to_the_groups_it_names_or_to_all() {
    let text = "[[check]]\ntcp = \"127.0.0.1:5000\"\ngroups = [\"writes\"]\n\
                [[check]]\nunit = \"a.service\"\neffect = \"warn\"\n";
    let config = good(&file(text));
    let checks_of = |group| config.checks_of(group).map(|c| c.name.as_str()).collect::<Vec<_>>();
    assert_eq!(checks_of("writes"), ["tcp-127.0.0.1:5000", "unit-a.service"]);
    assert_eq!(checks_of("reads"), ["unit-a.service"]);
}

#[test]
fn the_explanation_of_a_check_names_its_effect() {
    let text = "[[check]]\nname = \"w\"\npostgresql = \"127.0.0.1:5000\"\ngroups = [\"writes\"]\n\
                [[check]]\nhaproxy = \"/run/h.sock\"\nbackend = \"pg\"\neffect = \"score\"\nfall = 1\n";
    let meaning = good(&file(text)).meaning();
    let lines: Vec<_> = meaning.iter().filter(|l| l.starts_with("check ")).collect();
    assert_eq!(
        lines,
        [
            "check w: 127.0.0.1:5000 answers as PostgreSQL does, every 1s; after 2 failures in a row or 4.3s without an answer, a healthy host takes over writes",
            "check haproxy-pg: HAProxy has 1 server or more up in pg, every 1s; after one failure \
             or 4.3s without an answer, the node gets a penalty of 10",
        ]
    );
}

#[test]
fn a_check_without_a_name_is_named_after_its_target() {
    let rows = [
        ("http = \"http://10.0.0.1:7000/x\"", "http-10.0.0.1:7000"),
        ("patroni = [\"http://10.0.0.1:8008\"]", "patroni-10.0.0.1:8008"),
        ("haproxy = \"/run/haproxy.sock\"", "haproxy"),
        ("process = \"/run/haproxy.pid\"", "process-haproxy.pid"),
        ("interface = \"eth1\"", "interface-eth1"),
        ("name = \"x\"\ninterface = \"eth1\"", "x"),
    ];
    for (keys, name) in rows {
        assert_eq!(only(keys).name, name);
    }
}

#[test]
fn a_check_with_a_wrong_value_is_refused() {
    for keys in ["tcp = 5000", "run = []", "run = \"/bin/true\"", "patroni = []", "status = [200]"]
    {
        let text = file(&format!("[[check]]\n{keys}\n"));
        let refused: Result<(Config, _), _> = parse(&text);
        assert!(refused.is_err(), "{keys}");
    }
}

#[test]
fn a_postgresql_check_logs_in_only_to_ask_for_one_of_two_roles() {
    let text = include_str!("../../conf/reference/vipd-repmgr.toml");
    let (config, _) = parse(text).unwrap();
    let Probe::Postgresql(probe) = &config.checks[0].what else { panic!("another kind") };
    assert_eq!(probe.role, Some(vipd_formats::config::ServerRole::Primary));
    assert!(config.secret_files().contains(&probe.password_file.as_deref().unwrap()));
    for wrong in ["role = \"synchronous\"", ""] {
        assert!(parse(&text.replace("role = \"primary\"", wrong)).is_err());
    }
}

#[test]
fn the_printed_time_for_a_hang_includes_a_long_lease() {
    let lines = include_str!("../../conf/minimal.toml").lines();
    let rest = lines.filter(|line| !line.starts_with("cluster")).collect::<Vec<_>>().join("\n");
    for (lease, time) in [("220ms", "1.8s"), ("3s", "4.3s")] {
        let text = format!("cluster = {{ name = 'lb', secret = '/s', lease = '{lease}' }}\n{rest}");
        let meaning = parse(&text).unwrap().0.meaning().join("\n");
        assert!(meaning.contains("after 5s in which the proxy turns it away"), "{meaning}");

        // This check may not wait in the proxy.
        let strict = text.replace("[[check]]", "[[check]]\nrestart-proxy = true");
        let meaning = parse(&strict).unwrap().0.meaning().join("\n");
        assert!(meaning.contains(&format!("{time} without an answer")), "{meaning}");
    }
}

#[test]
fn a_role_must_be_required_on_every_node() {
    let text = include_str!("../../conf/reference/vipd-primary.toml");
    let (config, warnings) = parse(text).unwrap();
    assert_eq!(
        (config.checks[0].effect, config.checks[0].fall, warnings.len()),
        (Effect::Role, 1, 0)
    );
    assert_eq!(
        (config.checks[0].interval.as_millis(), config.checks[0].timeout.as_secs()),
        (200, 2)
    );
    assert!(parse(&format!("{text}nodes = ['psql1', 'psql2']")).is_err());
    assert!(parse(&format!("{text}nodes = ['psql1', 'psql2', 'psql3']")).is_ok());
    let (_, warnings) = parse(&text.replace("effect = \"require\"", "")).unwrap();
    assert_eq!(warnings.len(), 1, "without the effect, a replica can serve");
}
