//! Fixed stories about the restart of a hung proxy, restarts by an operator, and HAProxy's servers.

use vipd_data::event::decisions::{About, Topic};
use vipd_data::event::{Event, ProxyEvent, UnitJob};
use vipd_formats::types::GroupId;
use vipd_sim::order;
use vipd_sim::service::Process;

use super::events::Happening;
use super::{MS, S, Story};

const WEB: &str = "web-server = '127.0.0.1:80'";
pub(super) const PROGRESS: &str = "progress = 'nginx.service'\nport = 80";
pub(super) const SOCKET: &str = "haproxy = '/run/admin.sock'";

/// A pair and a cluster of three, in which host 0 serves.
pub(super) fn clusters(unit: &str, check: &str) -> [Story; 2] {
    clusters_with(unit, "", check, 0)
}

/// The same with further keys of the group, and any holder.
pub(super) fn clusters_with(unit: &str, keys: &str, check: &str, holder: usize) -> [Story; 2] {
    [(2, "interval = '1s'"), (3, "")].map(|(nodes, interval)| {
        let mut file = "cluster = { name = 'c', secret = '/s', lease = '3s' }\n".to_owned();
        file.extend(
            (1..=nodes).map(|n| format!("[[node]]\nname = 'lb{n}'\naddress = '192.0.2.{n}'\n")),
        );
        let group = format!(
            "[[group]]\nname = 'lb'\nvrid = 1\naddresses = ['192.0.2.9/24']\n{interval}\n{keys}\n\
             proxy = {{ unit = '{unit}.service' }}\n[[check]]\nname = 'proxy'\n{check}\n"
        );

        let mut story = Story::with_file(1, file + &group);
        story.world.run(20 * S);
        story.begin(Happening::MoveTo(holder), S);
        story.world.run(10 * S);
        assert_eq!(story.used(), holder);
        story
    })
}

impl Story {
    fn hang(&mut self, host: usize) {
        self.world.machine(host).process = Process::Hung;
    }

    fn hangs_after(&mut self, host: usize, seconds: u32) -> bool {
        self.world.run(seconds * S);
        self.world.machine(host).process == Process::Hung
    }
}

#[test]
fn a_hung_proxy_loses_the_address_and_is_restarted_once() {
    for mut story in clusters("nginx", WEB) {
        for round in 0..4 {
            let old = story.used();
            let failures = story.world.group(old).proxy.unwrap().failures;
            story.hang(old);
            assert!(!story.hangs_after(old, 6), "{round}");
            assert_ne!(story.used(), old);

            story.world.run(10 * S);
            assert_eq!(story.world.group(old).proxy.unwrap().failures, failures + 1);
        }
    }
}

#[test]
fn a_hung_proxy_that_nobody_can_replace_has_a_minute_to_recover() {
    for mut story in clusters("nginx", WEB) {
        story.nodes().skip(1).for_each(|node| story.begin(Happening::Standby(node), 100 * S));
        story.hang(0);
        assert!(story.hangs_after(0, 60));
        assert!(!story.hangs_after(0, 10));
        story.recover().unwrap();
    }
}

#[test]
fn a_hung_proxy_is_left_alone_in_standby_and_under_maintenance() {
    let standby = About { topic: Topic::Standby, node: Some("lb2".into()), group: None };
    let maintenance = About { topic: Topic::Maintenance, node: None, group: Some("lb".into()) };
    for about in [standby, maintenance] {
        for mut story in clusters("nginx", WEB) {
            story.world.step(1, Event::Decide(order(about.clone(), true)));
            story.hang(1);
            assert!(story.hangs_after(1, 100));

            story.world.step(1, Event::Decide(order(about.clone(), false)));
            assert!(!story.hangs_after(1, 5));
        }
    }
}

#[test]
fn neither_a_database_nor_a_proxy_with_an_explicit_false_is_restarted() {
    let cases = [
        ("nginx", &*format!("{WEB}\nrestart-proxy = false")),
        ("postgresql@15-main", "progress = 'postgresql@15-main.service'"),
        ("ledger", WEB),
    ];
    for mut story in cases.iter().flat_map(|(unit, check)| clusters(unit, check)) {
        story.hang(0);
        assert!(story.hangs_after(0, 100), "{}", story.file);
        assert_ne!(story.used(), 0);
    }
}

#[test]
fn a_restart_by_an_operator_hands_over_after_a_second() {
    // The unit takes long to stop, or counts as started before it listens.
    let states = [ProxyEvent::Stopping, ProxyEvent::Running { pid: 99 }];
    let cases = states.iter().flat_map(|state| clusters("nginx", PROGRESS).map(|one| (one, state)));
    for (mut story, state) in cases {
        story.world.machine(0).process = Process::Starting;
        for event in [ProxyEvent::Ordered(UnitJob::Restart), state.clone()] {
            story.world.step(0, Event::Proxy(GroupId(0), event));
        }

        story.world.run(950 * MS);
        assert_eq!(story.used(), 0);
        story.world.run(400 * MS);
        assert_ne!(story.used(), 0);
    }
}

#[test]
fn a_holder_without_servers_gives_way_to_a_host_that_has_had_one_for_ten_seconds() {
    for mut story in clusters("haproxy", SOCKET) {
        let (moves, last) = (story.world.service().moves, story.nodes().end - 1);

        // As in a failover of Patroni, the holder is the first to lose its server and the last to find one.
        for is_down in [true, false, true] {
            story.world.machine(0).has_no_server = true;
            story.world.run(7 * S);
            (1..=last).for_each(|node| story.world.machine(node).has_no_server = is_down);
            story.world.run(7 * S);
            story.world.machine(0).has_no_server = is_down;
            story.world.run(30 * S);

            assert_eq!(story.world.condition(0, "no-server-up").is_some(), is_down);
            assert_eq!(story.world.service().moves, moves);
        }

        story.world.machine(last).has_no_server = false;
        story.world.run(14 * S);
        assert_eq!((story.used(), story.world.service().moves), (last, moves + 1));

        story.nodes().for_each(|node| story.world.machine(node).has_no_server = false);
        story.recover().unwrap();
    }
}
