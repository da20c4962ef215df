//! The address is where the service works: required checks, proxies that run only on the holder,
//! recoveries, and units that an operator stops. Each story is played with and without a lease.

use std::time::Duration;

use vipd_data::event::check::CheckResult;
use vipd_data::event::decisions::{About, Topic};
use vipd_data::event::{Event, ProxyEvent, ProxyOrder, UnitJob};
use vipd_data::status::Severity;
use vipd_formats::types::{GroupId, Mac};
use vipd_sim::host::ETH0;
use vipd_sim::service::Overload;
use vipd_sim::world::{Fault, World, others};
use vipd_sim::{check_result, order};

use crate::cluster::file;

const S: Duration = Duration::from_secs(1);
const ROLE: &str = "[[check]]\nname = 'c'\npatroni = ['http://127.0.0.1:8008']\neffect = 'require'";
const SLOW: &str = "[[check]]\nrun = ['/probe']\ninterval = '3s'\nrise = 8\n";
const ALWAYS: &str = "proxy.unit = 'haproxy.service'\n[[check]]\nhaproxy = '/admin.sock'\n";
const ACTIVE: &str = "proxy = { unit = 'haproxy.service', run = 'active' }\n";
const AT_ADDRESS: &str = "[[check]]\nhttp = 'http://192.0.2.9/'\n";

/// Clusters that have run for a while. The check has failed from the start on the hosts in `failing`.
fn clusters(lines: &str, failing: &[u8]) -> [World; 2] {
    ["lease", "vrrp"].map(|safety| {
        let interval = if safety == "vrrp" { "interval = '100ms'" } else { "" };
        let config = file(3, &format!("safety = '{safety}'\n{interval}\n{lines}"));
        let mut world = World::new(0, config, |n, host| host.check_fails = failing.contains(&n));
        (0..3).for_each(|host| world.step(host, Event::Gate(Ok(()))));
        world.run(20 * S);
        world
    })
}

fn assert_all_well(world: &World) {
    for host in 0..3 {
        let status = world.status(host);
        let mut all = status.conditions.iter().chain(&status.groups[0].conditions);
        assert_eq!(all.find(|c| c.severity >= Severity::Warn), None, "host {host}");
        assert!(status.groups[0].may_fail > Some(0), "host {host}");
    }
}

fn orders(world: &World, host: usize, order: ProxyOrder) -> usize {
    world.hosts[host].proxy_orders.iter().filter(|given| **given == order).count()
}

fn unit_reports(world: &mut World, host: usize, event: ProxyEvent) {
    world.step(host, Event::Proxy(GroupId(0), event));
}

fn stop_unit(world: &mut World, host: usize) {
    unit_reports(world, host, ProxyEvent::Ordered(UnitJob::Stop));
    unit_reports(world, host, ProxyEvent::Stopped { how: "inactive".into() });
}

fn successor(world: &mut World, of: usize, within: Duration) -> usize {
    world.run_until(within, |w| !w.holders_of(0).is_empty() && !w.holders_of(0).contains(&of));
    world.holder().unwrap()
}

fn decide(world: &mut World, topic: Topic, host: usize) {
    let about = About { topic, node: Some(world.name(host)), group: None };
    world.step(host, Event::Decide(order(about, true)));
}

#[test]
fn the_address_is_on_the_primary_or_nowhere() {
    for mut world in clusters(ROLE, &[0, 1]) {
        assert_eq!(world.holder(), Some(2));
        assert_all_well(&world);
        world.check(2, false);
        world.run(S / 100);
        let held = world.held;
        world.run(10 * S);
        assert_eq!(world.held, held, "a replica has served");
        world.check(1, true);
        assert_eq!(successor(&mut world, 2, S / 10), 1);
        world.run(5 * S);
        assert_all_well(&world);
        world.power_off(1);
        let held = world.held;
        world.run(30 * S);
        assert_eq!(world.held, held, "a replica has served");
    }
}

#[test]
fn a_primary_without_an_answer_serves_until_there_is_another_one() {
    for mut world in clusters(ROLE, &[1, 2]) {
        let (name, found) = ("c".into(), "no answer".into());
        let silence = CheckResult {
            name,
            began: world.now,
            passed: None,
            verdict: None,
            found,
            ..CheckResult::default()
        };
        world.step(0, Event::CheckResult(silence));
        let held = world.held;
        world.run(30 * S);
        assert_eq!((world.holder(), world.held), (Some(0), held + 30 * S));
        assert!(world.condition(0, "check-unknown").is_some());
        assert!(world.condition(1, "peer-unfit").is_some());
        world.check(2, true);
        assert_eq!(successor(&mut world, 0, S / 2), 2);
    }
}

#[test]
fn nobody_serves_while_a_required_check_fails_everywhere() {
    for mut world in clusters(&format!("{SLOW}effect = 'require'"), &[0, 2]) {
        assert!(world.condition(0, "check-failing").unwrap().contains("even if no other can"));
        world.check(1, false);
        world.run(10 * S);
        assert_eq!(world.holder(), None);
        world.check(2, true);
        assert_eq!(successor(&mut world, 1, S / 10), 2);
    }
}

#[test]
fn a_repaired_host_replaces_a_failing_holder_without_its_recovery_delay() {
    for effect in ["disqualify", "score"] {
        for mut world in clusters(&format!("{SLOW}effect = '{effect}'"), &[1, 2]) {
            // One host is serviced after the other, again and again.
            for (from, to) in [(0, 1), (1, 0)].repeat(3) {
                world.run(24 * S);
                world.check(to, true);
                world.run(3 * S);
                world.check(from, false);
                assert_eq!(successor(&mut world, from, S / 2), to);
            }
            world.run(24 * S);
            world.check(0, false);
            world.run(24 * S);
            world.check(2, true);
            assert_eq!(successor(&mut world, 0, 3 * S + S / 2), 2, "after all hosts had failed");
        }
    }
}

#[test]
fn a_failure_that_follows_the_address_moves_it_less_and_less_often() {
    for mut world in clusters(SLOW, &[]) {
        let (mut holder, mut moves) = (world.holder(), 0);
        for _ in 0..300 {
            (0..3).for_each(|host| world.check(host, Some(host) != holder));
            world.run(2 * S);
            let now = world.holders_of(0).first().copied().or(holder);
            moves += usize::from(std::mem::replace(&mut holder, now) != now);
        }
        assert!((3..30).contains(&moves), "{moves} moves");
    }
}

#[test]
fn only_a_failing_holder_that_nobody_replaces_is_reported() {
    for mut world in clusters(SLOW, &[2]) {
        for expected in [0, 1] {
            world.check(world.holder().unwrap(), false);
            world.run(30 * S);
            assert_eq!(world.notes("holder-failing"), expected);
        }
    }
}

#[test]
fn a_hung_proxy_on_the_holder_is_restarted_and_then_failed_over() {
    for mut world in clusters(&format!("{ACTIVE}{AT_ADDRESS}"), &[0, 1, 2]) {
        let holder = world.holder().unwrap();
        for kills in 0..3 {
            world.check(holder, true);
            world.run(5 * S);
            assert_all_well(&world);
            assert_eq!(
                (world.holder(), orders(&world, holder, ProxyOrder::Kill)),
                (Some(holder), kills)
            );
            world.check(holder, false);
            world.run(2 * S);
        }
        let next = successor(&mut world, holder, S);
        assert_eq!(orders(&world, next, ProxyOrder::Start), 1);
        assert_eq!(orders(&world, holder, ProxyOrder::Stop), 0, "that would put off the kill");
        // There it starts, but never answers.
        assert_ne!(successor(&mut world, next, 31 * S), holder);
    }
}

#[test]
fn a_check_that_passes_without_the_proxy_counts_on_every_host() {
    for mut world in clusters(&format!("{ACTIVE}[[check]]\ntcp = '127.0.0.1:6432'"), &[]) {
        let holder = world.holder().unwrap();
        world.check((holder + 1) % 3, false);
        world.check(holder, false);
        assert_eq!(successor(&mut world, holder, S), (holder + 2) % 3);
        assert_eq!(orders(&world, holder, ProxyOrder::Kill), 0);
    }
}

#[test]
fn a_proxy_starts_on_the_new_holder_when_it_has_stopped_on_the_old_one() {
    let standby: fn(&mut World, usize) = |world, host| decide(world, Topic::Standby, host);
    let stop: fn(&mut World, usize) = |world, host| world.inject(Fault::Stop(host));
    let rows = [(standby, 4, 4), (stop, 4, 4), (standby, 99, 32), (World::power_off, 4, 0)];
    for (leave, stop_time, wait) in rows {
        for mut world in clusters(ACTIVE, &[]) {
            let (holder, began) = (world.holder().unwrap(), world.now);
            let starts =
                |w: &World| others(holder).map(|h| orders(w, h, ProxyOrder::Start)).sum::<usize>();
            let before = starts(&world);
            world.stop_time = stop_time * S;
            leave(&mut world, holder);
            world.run_until(wait * S + S / 2, |w| starts(w) > before);
            assert!(world.now >= began + wait * S);
        }
    }
}

#[test]
fn a_stopped_unit_stays_stopped_while_another_host_serves() {
    for mut world in clusters(ALWAYS, &[2]) {
        let old = world.holder().unwrap();
        stop_unit(&mut world, old);
        let new = successor(&mut world, old, S / 5);
        world.run(60 * S);
        assert_eq!(orders(&world, old, ProxyOrder::Start), 1);
        assert!(world.condition(old, "proxy-left-stopped").is_some());
        world.check(new, false);
        assert_eq!(successor(&mut world, new, 7 * S), old);
        assert_eq!((world.notes("proxy-needed"), world.notes("proxy-died")), (1, 0));
    }
}

#[test]
fn a_unit_that_is_stopped_everywhere_is_started_on_one_host() {
    for mut world in clusters(ALWAYS, &[]) {
        let holder = world.holder().unwrap();
        for host in others(holder).chain([holder]) {
            stop_unit(&mut world, host);
            world.check(host, false);
            world.run(S / 5);
        }
        world.run_until(2 * S, |w| w.notes("proxy-needed") > 0);
        world.run(5 * S / 2);
        world.check(world.holder().unwrap(), true);
        world.run(30 * S);
        assert_eq!(world.notes("proxy-needed"), 1);
    }
}

#[test]
fn a_unit_of_the_holder_stays_stopped_until_a_cleanup_or_a_start() {
    for mut world in clusters(ACTIVE, &[]) {
        for _ in 0..3 {
            let holder = world.holder().unwrap();
            stop_unit(&mut world, holder);
            world.run(5 * S);
        }
        world.run(60 * S);
        assert_eq!([0, 1, 2].map(|host| orders(&world, host, ProxyOrder::Start)), [1; 3]);
        decide(&mut world, Topic::Cleanup, 1);
        world.run(2 * S);
        assert_eq!((world.holder(), orders(&world, 1, ProxyOrder::Start)), (Some(1), 2));
        for host in others(1) {
            unit_reports(&mut world, host, ProxyEvent::Running { pid: 2 });
        }
        world.run(5 * S);
        assert_all_well(&world);
    }
}

#[test]
fn a_restart_of_the_unit_moves_nothing_if_it_ends_in_time() {
    for lines in [ALWAYS, &format!("{ACTIVE}{AT_ADDRESS}")] {
        for mut world in clusters(lines, &[]) {
            let (holder, moves) = (world.holder().unwrap(), world.moves());
            let begin_restart = |world: &mut World| {
                unit_reports(world, holder, ProxyEvent::Ordered(UnitJob::Restart));
                unit_reports(world, holder, ProxyEvent::Stopping);
                world.check(holder, false);
            };
            for pid in 2..7 {
                begin_restart(&mut world);
                world.run(if lines == ALWAYS { S * 9 / 10 } else { 5 * S });
                unit_reports(&mut world, holder, ProxyEvent::Running { pid });
                world.run(2 * S);
                world.check(holder, true);
            }
            assert_eq!(world.moves(), moves);
            assert_all_well(&world);
            if lines == ALWAYS {
                begin_restart(&mut world);
                world.check(holder, true);
                successor(&mut world, holder, 2 * S);
            }
        }
    }
}

#[test]
fn a_backup_takes_over_although_a_scored_check_begins_to_fail_with_the_holder() {
    let checks = "[[check]]\nname = 'disqualify'\nrun = ['/a']\n\
                  [[check]]\nname = 'score'\nrun = ['/b']\neffect = 'score'";
    for nodes in [2, 3] {
        let mut world = World::with_service(0, file(nodes, checks));
        world.run(20 * S);
        let holder = world.holder().unwrap();

        for host in 0..3 {
            world.machine(host).broken.insert("score".to_owned());
        }
        world.step(holder, check_result("disqualify", world.now, false));
        world.machine(holder).broken.insert("disqualify".to_owned());
        successor(&mut world, holder, S);
    }
}

#[test]
fn the_time_in_which_a_full_proxy_has_served_counts_as_no_outage() {
    let lines = "proxy.unit = 'nginx.service'\n[[check]]\nname = 'proxy'\ntcp = '127.0.0.1:80'";
    let mut world = World::with_service(0, file(3, lines));
    world.run(20 * S);
    world.service_mut().overload =
        Some(Overload { fills_after: S, serves_some: true, is_silent: false, queue_lasts: S });
    world.run(60 * S);

    let holder = world.holder().unwrap();
    world.run_unit_job(holder, UnitJob::Stop);
    let next = successor(&mut world, holder, S / 2);
    world.run(S / 2);
    assert!(world.last_move(next).unwrap().gap_ms.unwrap() < 1500);
}

#[test]
fn a_conflict_with_another_node_ends_soon_after_its_last_answer() {
    for mut world in clusters("", &[]) {
        let holder = world.holder().unwrap();
        let mac = world.hosts[(holder + 1) % 3].mac;
        world.step(holder, Event::Neighbour { ifindex: ETH0, ip: [192, 0, 2, 9].into(), mac });
        assert!(world.condition(holder, "address-conflict").is_some());

        world.run(3 * S);
        assert_all_well(&world);
    }
}

#[test]
fn every_host_shows_a_stranger_that_answers_for_the_address() {
    for mut world in clusters("", &[]) {
        let (holder, mac) = (world.holder().unwrap(), Mac([2, 0, 0, 0, 9, 9]));
        for _ in 0..5 {
            world.step(holder, Event::Neighbour { ifindex: ETH0, ip: [192, 0, 2, 9].into(), mac });
            world.run(S);
        }
        assert!((0..3).all(|host| world.condition(host, "address-conflict").is_some()));
        assert!(world.group(holder).unwatched);
        world.run(35 * S);
        assert_all_well(&world);
    }
}
