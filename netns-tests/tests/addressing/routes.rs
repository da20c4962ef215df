//! Routes and policy rules that come and go with the virtual addresses.

use std::time::Duration;

use netns_tests::cluster::{Cluster, conditions, events, wait_condition, wait_event};
use netns_tests::config::{Config, Group};
use netns_tests::peer::keepalived;
use netns_tests::peer::vipd::Vipd;
use netns_tests::three_nodes::{Kind, PATIENT_LEASE, ThreeNodes};
use netns_tests::{Host, Result, pause, run, wait_until};
use nix::sys::signal::Signal;

const SECOND: Duration = Duration::from_secs(1);
const GROUP: &str = "postgres";
const VIPS: [&str; 2] = ["192.168.34.85", "fd00:34::85"];
/// As `ip` shows them, of both families.
const ROUTES: [&str; 2] = ["default via 192.168.34.1", "default via fd00:34::1"];
const RULES: [&str; 2] = ["from 192.168.34.85 lookup 100", "from fd00:34::85 lookup 100"];

const WITH_ROUTES: &str = r#"
routes = [
    { to = "default", via = "192.168.34.1", source = "192.168.34.85", table = 100 },
    { to = "default", via = "fd00:34::1", source = "fd00:34::85", table = 100 },
    { to = "10.78.0.0/16", via = "192.168.34.1", source = "192.168.34.85", metric = 5 },
]
"#;

const WITH_RULES: &str = r#"
rules = [
    { priority = 1000, from = "192.168.34.85", table = 100 },
    { priority = 1000, from = "fd00:34::85", table = 100 },
]
"#;

/// Two nodes whose group has an address of each family, and these keys.
fn config(keys: &str) -> Config {
    Config::pair(Group::postgres().address("fd00:34::85/64").keys(keys))
}

fn with_rules() -> Config {
    config(&[WITH_ROUTES, WITH_RULES].concat())
}

/// Two hosts, a router on their link, and a client behind it. No host has a default route.
struct Scene {
    cluster: Cluster,
    far: Host,
}

impl Scene {
    fn new(label: &str) -> Result<Self> {
        let cluster = Cluster::new(label)?;
        let router = cluster.lab.host("router", &["192.168.34.1/24", "fd00:34::1/64"])?;
        router.plug("eth1", "behind", &["10.9.0.1/24", "fd00:9::1/64"])?;
        router.sysctl("net/ipv4/ip_forward", "1")?;
        router.sysctl("net/ipv6/conf/all/forwarding", "1")?;
        let far = cluster.lab.host("far", &[])?;
        far.plug("eth1", "behind", &["10.9.0.2/24", "fd00:9::2/64"])?;
        far.ip("route add 192.168.34.0/24 via 10.9.0.1\nroute add fd00:34::/64 via fd00:9::1\n")?;
        Ok(Self { cluster, far })
    }

    /// Which of the virtual addresses answer the client behind the router.
    fn answers(&self) -> Result<[bool; 2]> {
        let ask = |vip| Ok(self.far.run(&["ping", "-n", "-c1", "-W1", vip])?.status.success());
        Ok([ask(VIPS[0])?, ask(VIPS[1])?])
    }

    fn wait_answers(&self, within: Duration) -> Result {
        wait_until("answers from both addresses", within, || Ok(self.answers()? == [true; 2]))?;
        Ok(())
    }
}

/// What `ip` lists of table 100 and of the rules, of both families.
fn listed(host: &Host) -> String {
    lists(host, &[&["route", "show", "table", "100"], &["rule"]])
}

/// What `ip` lists of several things, of both families.
fn lists(host: &Host, things: &[&[&str]]) -> String {
    let mut all = String::new();
    for family in ["-4", "-6"] {
        for what in things {
            let argv = [&["ip", "-n", host.namespace(), family], *what].concat();
            // `ip` fails for a table that never had a route.
            all.push_str(&run::stdout(&argv).unwrap_or_default());
        }
    }
    all
}

/// Which of the routes and rules a host has, in the order of the constants.
fn present(host: &Host) -> Vec<bool> {
    let all = listed(host);
    ROUTES.iter().chain(&RULES).map(|line| all.contains(line)).collect()
}

fn wait_present(host: &Host, all: bool, within: Duration) -> Result {
    let what = format!("routes and rules on {}: {all}", host.name());
    wait_until(&what, within, || Ok(present(host) == [all; 4]))
        .inspect_err(|_| eprintln!("{}", listed(host)))?;
    Ok(())
}

fn reload(host: &Host, vipd: &Vipd, config: &str) -> Result {
    host.write("vipd/vipd.toml", config)?;
    vipd.process.signal(Signal::SIGHUP)
}

#[test]
fn clients_behind_a_router_are_answered_only_with_the_policy_rules() -> Result {
    let scene = Scene::new("routes-needed")?;
    let hap1 = &scene.cluster.hap1;
    let (vipd1, _two) = scene.cluster.start(&with_rules(), GROUP)?;
    wait_present(hap1, true, 2 * SECOND)?;
    wait_present(&scene.cluster.hap2, false, SECOND)?;
    scene.wait_answers(5 * SECOND)?;
    let status = vipd1.status()?;
    let routing = status["groups"][0]["routing"].as_array().cloned().unwrap_or_default();
    assert_eq!(routing.len(), 5, "{status:#}");
    assert!(routing.iter().all(|r| r["state"] == "present"), "{routing:#?}");

    // Without the rules the routes are of no use.
    let marks = listed(hap1);
    assert!(marks.contains("proto 86"), "{marks}");
    reload(hap1, &vipd1, &config(WITH_ROUTES).text())?;
    wait_event(&vipd1, "reconfigured", "rule 1000", 2 * SECOND)?;
    wait_until("no rule", 2 * SECOND, || Ok(present(hap1) == [true, true, false, false]))?;
    assert_eq!(scene.answers()?, [false; 2]);
    reload(hap1, &vipd1, &with_rules().text())?;
    wait_present(hap1, true, 2 * SECOND)?;
    scene.wait_answers(5 * SECOND)?;
    assert_eq!(vipd1.role(GROUP)?, "active");
    assert!(!events(&vipd1)?.iter().any(|e| e.kind.starts_with("route-")), "nothing was refused");
    Ok(())
}

#[test]
fn routes_and_rules_move_with_the_addresses() -> Result {
    let scene = Scene::new("routes-move")?;
    let Cluster { hap1, hap2, .. } = &scene.cluster;
    let (mut vipd1, mut vipd2) = scene.cluster.start(&with_rules(), GROUP)?;
    wait_present(hap1, true, 2 * SECOND)?;
    let away = vipd1.ctl(&["standby"])?;
    assert!(away.status.success(), "{away:?}");
    vipd2.wait_role(GROUP, "active", 3 * SECOND)?;
    wait_present(hap2, true, 2 * SECOND)?;
    wait_present(hap1, false, SECOND)?;
    scene.wait_answers(5 * SECOND)?;
    assert!(!events(&vipd1)?.iter().any(|e| e.kind.starts_with("route-")), "{:?}", events(&vipd1)?);

    assert!(vipd1.ctl(&["resume"])?.status.success());
    vipd1.wait_role(GROUP, "backup", 3 * SECOND)?;
    hap2.power_loss()?;
    vipd1.wait_role(GROUP, "active", 5 * SECOND)?;
    wait_present(hap1, true, 2 * SECOND)?;
    scene.wait_answers(5 * SECOND)?;

    // A daemon that is stopped leaves nothing.
    vipd1.process.term()?;
    vipd1.process.wait(5 * SECOND)?;
    assert_eq!(present(hap1), [false; 4], "{}", listed(hap1));
    assert!(!vipd1.runtime().join("routing").exists());
    Ok(())
}

/// The routes and rules of an operator: another metric, another priority, and no mark of vipd.
const OPERATOR_ROUTES: &str = "route add default via 192.168.34.200 table 100 metric 7\n\
                         rule add from 192.168.34.85 lookup 200 priority 1001\n";

fn has_operator_routes(host: &Host) -> bool {
    let all = listed(host);
    all.contains("default via 192.168.34.200") && all.contains("lookup 200")
}

#[test]
fn the_routes_of_a_killed_daemon_are_removed_and_those_of_others_stay() -> Result {
    let scene = Scene::new("routes-killed")?;
    let Cluster { hap1, hap2, .. } = &scene.cluster;
    hap1.ip(OPERATOR_ROUTES)?;
    let (mut vipd1, mut vipd2) = scene.cluster.start(&with_rules(), GROUP)?;
    wait_present(hap1, true, 2 * SECOND)?;
    // The mark alone proves nothing: another vipd may run here.
    hap1.ip("route add 10.77.0.0/16 via 192.168.34.1 table 100 proto 86\n")?;
    vipd1.process.kill()?;
    vipd1.process.wait(SECOND)?;
    vipd2.wait_role(GROUP, "active", 5 * SECOND)?;
    wait_present(hap2, true, 2 * SECOND)?;
    assert_eq!(present(hap1), [true; 4], "a killed daemon removes nothing");
    // The next daemon has no routes in its configuration.
    let mut vipd1 = Vipd::start(hap1, &Config::pair(Group::postgres()).text())?;
    vipd1.wait_role(GROUP, "backup", 5 * SECOND)?;
    wait_present(hap1, false, 3 * SECOND)?;
    wait_event(&vipd1, "leftover", "route default via 192.168.34.1", SECOND)?;
    assert!(has_operator_routes(hap1), "{}", listed(hap1));
    assert!(listed(hap1).contains("10.77.0.0/16"), "{}", listed(hap1));
    Ok(())
}

#[test]
fn routes_and_rules_that_are_deleted_by_hand_are_restored() -> Result {
    let scene = Scene::new("routes-deleted")?;
    let hap1 = &scene.cluster.hap1;
    hap1.ip(OPERATOR_ROUTES)?;
    let (vipd1, _two) = scene.cluster.start(&with_rules(), GROUP)?;
    wait_present(hap1, true, 2 * SECOND)?;
    for (command, words) in [
        ("-4 route del default via 192.168.34.1 table 100\n", "192.168.34.1 src"),
        ("-6 route del default via fd00:34::1 table 100\n", "fd00:34::1 src"),
        ("-4 rule del from 192.168.34.85 lookup 100\n", "rule 1000: from 192.168.34.85"),
        ("-6 rule del from fd00:34::85 lookup 100\n", "rule 1000: from fd00:34::85"),
    ] {
        let argv: Vec<_> =
            ["ip", "-n", hap1.namespace()].into_iter().chain(command.split_whitespace()).collect();
        run::stdout(&argv)?;
        wait_event(&vipd1, "route-restored", words, 2 * SECOND)?;
        wait_present(hap1, true, SECOND)?;
    }
    // The kernel reports no deletion of a route that is replaced.
    hap1.ip("route replace default via 192.168.34.2 table 100\n")?;
    wait_until("the news of the replaced route", 2 * SECOND, || {
        Ok(conditions(&vipd1)?.iter().any(|name| name == "route-refused"))
    })?;
    hap1.ip("route del default via 192.168.34.2 table 100\n")?;
    wait_present(hap1, true, 10 * SECOND)?;
    wait_event(&vipd1, "route-arrived", "192.168.34.1", 2 * SECOND)?;
    // The kernel deletes the routes of a deleted address. Those are not reported.
    let before = events(&vipd1)?.iter().filter(|e| e.kind.starts_with("route-")).count();
    for vip in ["192.168.34.85/32", "fd00:34::85/64"] {
        hap1.ip(&format!("addr del {vip} dev eth0\n"))?;
        wait_event(&vipd1, "address-restored", vip.split('/').next().unwrap_or_default(), SECOND)?;
        wait_present(hap1, true, 2 * SECOND)?;
    }
    pause(200 * Duration::from_millis(1));
    let main = run::stdout(&["ip", "-n", hap1.namespace(), "route", "show", "10.78.0.0/16"])?;
    assert!(main.contains("src 192.168.34.85 metric 5"), "{main}");
    let after = events(&vipd1)?.iter().filter(|e| e.kind.starts_with("route-")).count();
    assert_eq!(before, after, "{:?}", events(&vipd1)?);
    assert!(has_operator_routes(hap1), "{}", listed(hap1));
    scene.wait_answers(2 * SECOND)
}

#[test]
fn a_route_of_another_program_is_reported_and_the_addresses_stay() -> Result {
    let scene = Scene::new("routes-refused")?;
    let hap1 = &scene.cluster.hap1;
    hap1.ip("route add default via 192.168.34.200 table 100\n")?;
    let (vipd1, vipd2) = scene.cluster.start(&with_rules(), GROUP)?;
    wait_condition(&vipd1, "route-refused", 3 * SECOND)?;
    wait_event(&vipd1, "route-refused", "another program", SECOND)?;
    assert!(listed(hap1).contains("default via 192.168.34.200"));
    assert_eq!(present(hap1), [false, true, true, true]);
    let shown = String::from_utf8_lossy(&vipd1.ctl(&["status"])?.stdout).into_owned();
    assert!(shown.contains("route-refused"), "{shown}");
    pause(SECOND);
    assert_eq!(
        (vipd1.role(GROUP)?, vipd2.role(GROUP)?),
        ("active".to_owned(), "backup".to_owned())
    );
    hap1.ip("route del default via 192.168.34.200 table 100\n")?;
    wait_event(&vipd1, "route-arrived", "192.168.34.1", 35 * SECOND)?;
    wait_present(hap1, true, SECOND)?;
    assert!(!conditions(&vipd1)?.iter().any(|name| name == "route-refused"));
    Ok(())
}

const UNUSUAL: &str = r#"
routes = [
    { to = "10.80.0.0/16", via = "10.99.0.1", onlink = true, source = "192.168.34.85" },
    { to = "fd00:80::/32", via = "fd00:99::1", onlink = true },
    { type = "blackhole", to = "10.81.0.0/16" },
    { type = "unreachable", to = "fd00:81::/32" },
    { type = "prohibit", to = "10.82.0.0/16", metric = 5 },
]
"#;

/// These routes as `ip` shows them: two gateways in no network of the host, and three that drop
/// packets.
const SHOWN: [&str; 5] = [
    "10.80.0.0/16 via 10.99.0.1 dev eth0 src 192.168.34.85 onlink",
    "fd00:80::/32 via fd00:99::1 dev eth0 metric 1024 onlink",
    "blackhole 10.81.0.0/16",
    "unreachable fd00:81::/32 dev lo metric 1024",
    "prohibit 10.82.0.0/16 metric 5",
];

#[test]
fn routes_with_an_onlink_gateway_and_routes_that_drop_packets_work() -> Result {
    let cluster = Cluster::new("routes-unusual")?;
    let shown = |host: &Host| {
        let all = lists(host, &[&["route", "show", "proto", "86"]]);
        let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
        let lines: Vec<_> = all.lines().map(words).collect();
        SHOWN.iter().filter(|s| lines.iter().any(|line| line.starts_with(*s))).count()
    };
    let wait = |host: &Host, count: usize| {
        wait_until("those routes", 2 * SECOND, || Ok(shown(host) == count))
    };
    let (vipd1, mut vipd2) = cluster.start(&config(UNUSUAL), GROUP)?;
    wait(&cluster.hap1, 5)?;
    for (what, to) in [("blackhole", "10.81.0.0/16"), ("unicast", "fd00:80::/32")] {
        cluster.hap1.ip(&format!("route del {what} {to}\n"))?;
        wait_event(&vipd1, "route-restored", to, SECOND)?;
        wait(&cluster.hap1, 5)?;
    }
    pause(SECOND);
    let reported = events(&vipd1)?.iter().filter(|e| e.kind.starts_with("route-")).count();
    assert_eq!(reported, 2, "nothing was refused, and all are known again: {:?}", events(&vipd1)?);

    assert!(vipd1.ctl(&["standby"])?.status.success());
    vipd2.wait_role(GROUP, "active", 3 * SECOND)?;
    wait(&cluster.hap2, 5)?;
    wait(&cluster.hap1, 0)?;
    let without = UNUSUAL.replace("via = \"10.99.0.1\", onlink = true", "via = \"10.99.0.1\"");
    reload(&cluster.hap2, &vipd2, &config(&without).text())?;
    wait_event(&vipd2, "route-refused", "10.80.0.0/16 via 10.99.0.1", 3 * SECOND)?;
    Ok(())
}

/// No router is there, so the backups get their answers only by the route to their own network.
const LEASED: &str = r#"routes = [
    { to = "192.168.34.0/24", table = 100 },
    { to = "default", via = "192.168.34.1", source = "192.168.34.85", table = 100 },
]
rules = [
    { priority = 1000, from = "192.168.34.85", table = 100 },
]
"#;

/// Waits until the hosts with the numbers `on` have the route and the rule of the lease, and the
/// others neither.
fn wait_leased(cluster: &ThreeNodes, on: &[usize], within: Duration) -> Result {
    wait_until(&format!("route and rule on {on:?} only"), within, || {
        Ok(cluster.hosts.iter().enumerate().all(|(n, host)| {
            let present = present(host);
            [present[0], present[2]] == [on.contains(&n); 2]
        }))
    })
    .inspect_err(|_| cluster.hosts.iter().for_each(|host| eprintln!("{}", listed(host))))?;
    Ok(())
}

#[test]
fn with_a_lease_the_routes_follow_the_holder_and_survive_a_restart() -> Result {
    let mut cluster = ThreeNodes::new("routes-lease", Kind::Lease)?.with_lease(Some(PATIENT_LEASE));
    let config = cluster.config() + LEASED;
    cluster.start_all(&config)?;
    let first = cluster.wait_holder(10 * SECOND)?;
    wait_leased(&cluster, &[first], 2 * SECOND)?;

    let argv = ["ip", "monitor", "route", "rule"];
    let monitor = cluster.hosts[first].spawn("monitor", &argv)?;
    pause(200 * Duration::from_millis(1));
    cluster.kill(first);
    cluster.start_with(first, &config)?;
    cluster.vipd(first).wait_role(GROUP, "active", 5 * SECOND)?;
    // Longer than the rest of the old lease.
    pause(PATIENT_LEASE);
    assert_eq!(cluster.wait_holder(SECOND)?, first);
    wait_leased(&cluster, &[first], SECOND)?;
    assert_eq!(monitor.log(), "", "nothing was touched");
    assert!(!events(cluster.vipd(first))?.iter().any(|e| e.kind.starts_with("route-")));

    let second = (first + 1) % 3;
    let to = cluster.hosts[second].name().to_owned();
    cluster.ctl(first, &["move", GROUP, &to])?;
    wait_leased(&cluster, &[second], 2 * SECOND)?;
    let is_seen = || Ok(monitor.log().contains("Deleted default via 192.168.34.1"));
    wait_until("the deletion in the monitor", SECOND, is_seen)?;

    // A killed daemon leaves its routes, like its address, until it is started again.
    cluster.kill(second);
    let third = cluster.wait_holder_but(Some(second), 10 * SECOND)?;
    wait_leased(&cluster, &[second, third], 2 * SECOND)?;
    cluster.start_with(second, &config)?;
    wait_leased(&cluster, &[third], 5 * SECOND)?;
    wait_event(cluster.vipd(second), "leftover", "route default via 192.168.34.1", SECOND)?;
    Ok(())
}

/// keepalived never removes what a killed one left.
#[test]
fn keepalived_does_not_remove_the_routes_that_a_killed_one_left() -> Result {
    let scene = Scene::new("routes-keepalived")?;
    let hap1 = &scene.cluster.hap1;
    let config = |routing: &str| {
        format!(
            "vrrp_instance v {{\n state BACKUP\n interface eth0\n virtual_router_id 85\n \
             priority 100\n version 3\n advert_int 0.1\n virtual_ipaddress {{\n \
             192.168.34.85/24\n }}\n{routing}}}\n"
        )
    };
    let routing = " virtual_routes {\n 0.0.0.0/0 via 192.168.34.1 src 192.168.34.85 table 100\n \
                   }\n virtual_rules {\n from 192.168.34.85 lookup 100 priority 1000\n }\n";
    let mut first = keepalived::start_with(hap1, &config(routing))?;
    wait_until("keepalived's route", 5 * SECOND, || Ok(present(hap1)[0] && present(hap1)[2]))?;
    first.kill_tree()?;
    first.wait(SECOND)?;
    let _second = keepalived::start_with(hap1, &config(""))?;
    wait_until("keepalived again", 5 * SECOND, || {
        hap1.has("192.168.34.85".parse().expect("an address"))
    })?;
    pause(SECOND);
    let left = present(hap1);
    println!("keepalived, killed and started without them, leaves {left:?}");
    assert_eq!((left[0], left[2]), (true, true), "{}", listed(hap1));
    Ok(())
}
