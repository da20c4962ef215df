//! Tests of the supervision of a proxy: failures that count, expire or are forgotten, and restarts.

use vipd_formats::config::ProxyKind;

use super::*;

const S: Duration = Duration::from_secs(1);

fn at(seconds: u64) -> Instant {
    Instant::from_nanos(seconds * 1_000_000_000)
}

fn proxy(threshold: u32) -> ProxySupervisor {
    let what = ProxyKind::Unit("haproxy.service".to_owned());
    let proxy = Proxy {
        what,
        run: Run::Always,
        config: None,
        start_timeout: 30 * S,
        stop_timeout: 30 * S,
        migration_threshold: threshold,
        failure_expiry: 600 * S,
    };
    ProxySupervisor::new(at(0), proxy)
}

fn stopped() -> ProxyEvent {
    ProxyEvent::Stopped { how: "killed by signal 9".into() }
}

/// The proxy starts, runs and dies at once. Returns whether it is restarted in place.
fn crash(proxy: &mut ProxySupervisor, second: u64) -> bool {
    proxy.handle_event(at(second), &ProxyEvent::Running { pid: 1 });
    match proxy.handle_event(at(second), &stopped()) {
        Some(ProxyChange::Died { restarting, .. }) => restarting,
        told => panic!("{told:?}"),
    }
}

#[test]
fn the_addresses_move_when_the_failures_reach_the_threshold() {
    let mut proxy = proxy(3);
    assert!(crash(&mut proxy, 1) && crash(&mut proxy, 3));
    assert!(proxy.is_fit() && !proxy.has_failed_too_often());
    assert!(!crash(&mut proxy, 5));
    assert!(!proxy.is_fit() && proxy.has_failed_too_often());
    assert_eq!(proxy.next_order(at(5)), None, "not at once");
    assert_eq!(
        proxy.next_order(at(6)),
        Some(ProxyOrder::Start),
        "no other host may be able to serve"
    );
    // The host can serve as soon as the proxy runs, but is chosen last until the proxy is stable.
    proxy.handle_event(at(36), &ProxyEvent::Running { pid: 2 });
    proxy.tick(at(45));
    assert_eq!(proxy.penalty(), Rank::LAST_RESORT);
    proxy.tick(at(46));
    assert_eq!((proxy.penalty(), proxy.has_failed_too_often()), (0, true));
    assert_eq!(proxy.deadline(), Some(at(601)));
    proxy.tick(at(601));
    assert_eq!((proxy.failure_count(), proxy.has_failed_too_often()), (2, false));
}

#[test]
fn a_notice_ends_without_a_change_of_the_state() {
    let mut proxy = proxy(2);
    proxy.handle_event(at(1), &ProxyEvent::Running { pid: 1 });
    proxy.handle_event(at(2), &ProxyEvent::Notice(ProxyNotice::Enabled));
    assert_eq!(proxy.notice, Some((ProxyNotice::Enabled, at(2))));
    proxy.handle_event(at(3), &ProxyEvent::NoticesEnded);
    assert_eq!((proxy.notice, proxy.state), (None, State::Running(1)));
}

#[test]
fn failures_far_apart_do_not_move_the_addresses() {
    let mut proxy = proxy(2);
    assert!(crash(&mut proxy, 1) && crash(&mut proxy, 601) && crash(&mut proxy, 1201));
}

#[test]
fn a_proxy_that_fails_again_and_again_is_restarted_after_growing_pauses() {
    let mut proxy = proxy(1);
    let mut now = 1;
    for pause in [1, 2, 4, 8, 10, 10] {
        proxy.handle_event(at(now), &ProxyEvent::Running { pid: 1 });
        proxy.handle_event(at(now), &stopped());
        assert_eq!((proxy.is_fit(), proxy.next_order(at(now + pause - 1))), (false, None));
        now += pause;
        assert_eq!(proxy.next_order(at(now)), Some(ProxyOrder::Start));
    }
    proxy.handle_event(at(now), &ProxyEvent::Running { pid: 1 });
    proxy.tick(at(now + 10));
    proxy.handle_event(at(now + 10), &stopped());
    assert_eq!(proxy.next_order(at(now + 11)), Some(ProxyOrder::Start), "it was stable");
    proxy.handle_event(at(now + 12), &ProxyEvent::Failed { why: "exit status 1".into() });
    assert_eq!(proxy.next_order(at(now + 13)), None);
    assert_eq!(proxy.next_order(at(now + 14)), Some(ProxyOrder::Start));
}

#[test]
fn saved_failures_are_restored_with_their_age() {
    let mut before = proxy(3);
    crash(&mut before, 1);
    crash(&mut before, 100);
    assert!(before.take_failures_changed() && !before.take_failures_changed());
    let past = before.failure_history(at(200), "web").unwrap();
    assert_eq!(past.ago, [199 * S, 100 * S]);
    assert_eq!(past.last.as_deref(), Some("killed by signal 9"));
    // After a reboot, when the clock starts at zero.
    let mut after = proxy(3);
    after.restore_failures(at(2), &past);
    assert_eq!((after.failure_count(), after.last_failure_age(at(2))), (2, Some(100 * S)));
    after.tick(at(402));
    assert_eq!(after.failure_count(), 2);
    after.tick(at(403));
    assert_eq!(after.failure_count(), 1);
    after.forget_failures(at(403), Duration::ZERO);
    assert!(after.take_failures_changed());
    assert_eq!(after.failure_history(at(403), "web"), None);
}

/// Another node may hear of a cleanup only after a partition.
#[test]
fn a_cleanup_keeps_the_failures_that_came_after_it() {
    let mut proxy = proxy(2);
    crash(&mut proxy, 1);
    crash(&mut proxy, 100);
    assert!(proxy.has_failed_too_often() && !proxy.is_fit());
    proxy.forget_failures(at(150), 149 * S);
    assert_eq!(
        (proxy.failure_count(), proxy.has_failed_too_often(), proxy.is_fit()),
        (1, false, true)
    );
    assert_eq!(proxy.next_order(at(150)), Some(ProxyOrder::Start), "at once");
    crash(&mut proxy, 151);
    assert!(proxy.has_failed_too_often());
    assert_eq!(proxy.next_order(at(151)), None);
    proxy.forget_failures(at(151), 60 * S);
    assert!(proxy.has_failed_too_often(), "both failures came later");
    assert_eq!(proxy.next_order(at(151)), None);
    proxy.forget_failures(at(152), Duration::ZERO);
    assert_eq!((proxy.failure_count(), proxy.is_fit()), (0, true));
}

#[test]
fn a_hung_proxy_is_killed_and_restarted_in_place() {
    let mut proxy = proxy(2);
    assert_eq!(proxy.stable_since(), None);
    proxy.handle_event(at(1), &ProxyEvent::Running { pid: 1 });
    assert_eq!(proxy.stable_since(), Some(at(1)));
    assert!(proxy.restart_hung(at(50), "check admin fails"));
    assert_eq!(proxy.stable_since(), None);
    assert_eq!(
        (proxy.next_order(at(50)), proxy.next_order(at(50))),
        (Some(ProxyOrder::Kill), None)
    );
    proxy.handle_event(at(51), &ProxyEvent::Stopping);
    assert_eq!(proxy.handle_event(at(52), &stopped()), Some(ProxyChange::Stopped), "counted once");
    assert_eq!(proxy.next_order(at(52)), Some(ProxyOrder::Start));
    proxy.handle_event(at(53), &ProxyEvent::Running { pid: 2 });
    assert_eq!((proxy.failure_count(), proxy.stable_since()), (1, Some(at(53))));
    assert!(!proxy.restart_hung(at(60), "check admin fails"));
    assert!(!proxy.is_fit());
    assert_eq!(proxy.next_order(at(60)), Some(ProxyOrder::Kill));
}

#[test]
fn vipd_does_not_wait_for_a_proxy_that_a_shutdown_has_stopped() {
    let mut proxy = proxy(3);
    proxy.config.run = Run::Active;
    proxy.handle_event(at(1), &ProxyEvent::Running { pid: 1 });
    proxy.handle_event(at(2), &ProxyEvent::Stopping);
    assert_eq!(proxy.next_order(at(2)), None);
    proxy.set_wanted(false);
    assert_eq!((proxy.next_order(at(2)), proxy.next_order(at(2))), (Some(ProxyOrder::Stop), None));
    proxy.handle_event(at(2), &stopped());
    assert!(proxy.is_settled() && proxy.failure_count() == 0);
}

#[test]
fn a_proxy_that_cannot_be_stopped_makes_the_host_unfit() {
    let mut proxy = proxy(3);
    proxy.handle_event(at(1), &ProxyEvent::Running { pid: 1 });
    proxy.restart_hung(at(50), "check admin fails");
    assert_eq!(proxy.next_order(at(50)), Some(ProxyOrder::Kill));
    proxy
        .handle_event(at(53), &ProxyEvent::Stuck { why: "process 1 goes on after SIGKILL".into() });
    proxy.tick(at(500));
    assert!(!proxy.is_fit() && proxy.stuck_reason().is_some());
    assert_eq!(proxy.next_order(at(500)), None);
}
