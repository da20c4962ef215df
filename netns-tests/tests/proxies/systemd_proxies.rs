//! systemd units as proxies, with a real systemd: started, watched, stopped, killed, and broken.
//!
//! Needs root, `debootstrap` and `systemd-nspawn`; the first run makes the hosts' file system.

use std::time::Duration;

use netns_tests::nspawn::{Host, Rootfs};
use tokio::sync::mpsc;
use vipd_data::event::{ProxyEvent, ProxyNotice, ProxyOrder, UnitJob};
use vipd_formats::config::{Proxy, ProxyKind, Run};
use vipd_formats::types::GroupId;
use vipd_linux::proxy::{Bus, Supervisor};

/// Far longer than any step takes; only a failed test waits so long.
const TIMEOUT: Duration = Duration::from_secs(20);

const GOOD: (&str, &str) = ("good.service", "Type=exec\nExecStart=/bin/sleep infinity");

fn proxy(unit: &str) -> Proxy {
    Proxy {
        what: ProxyKind::Unit(unit.into()),
        run: Run::Active,
        start_timeout: Duration::from_secs(5),
        stop_timeout: Duration::from_secs(5),
        migration_threshold: 1,
        failure_expiry: Duration::from_mins(1),
        config: None,
    }
}

/// A host with the units, and a supervisor that manages them.
struct Rig {
    host: Host,
    supervisor: Supervisor,
    events: mpsc::Receiver<(GroupId, ProxyEvent)>,
    notices: Vec<ProxyNotice>,
}

impl Rig {
    fn new(name: &str, units: &[(&str, &str)]) -> Self {
        Self::on(Host::boot(name, None).unwrap_or_else(|e| panic!("{e}")), units)
    }

    fn on(host: Host, units: &[(&str, &str)]) -> Self {
        for (unit, service) in units {
            let text = format!("[Service]\n{service}\n[Install]\nWantedBy=multi-user.target\n");
            host.write(&format!("/etc/systemd/system/{unit}"), text.as_bytes(), 0o644)
                .unwrap_or_else(|e| panic!("{e}"));
        }
        host.sh("systemctl daemon-reload");
        let (tx, events) = mpsc::channel(16);
        let supervisor = Supervisor::with_bus(tx, Bus::Address(host.bus_address()));
        Self { host, supervisor, events, notices: Vec::new() }
    }

    fn order(&mut self, proxy: &Proxy, order: ProxyOrder) {
        self.supervisor.order(GroupId(1), proxy, order);
    }

    async fn next(&mut self) -> ProxyEvent {
        loop {
            let event = tokio::time::timeout(TIMEOUT, self.events.recv()).await;
            match event.expect("an event in time").expect("a supervisor") {
                (_, ProxyEvent::Notice(notice)) => self.notices.push(notice),
                (_, event) => return event,
            }
        }
    }

    /// The next event that is not `Starting` or `Stopping`.
    async fn outcome(&mut self) -> ProxyEvent {
        self.next_but(|e| matches!(e, ProxyEvent::Starting | ProxyEvent::Stopping)).await
    }

    /// The next event that is not `Unknown`.
    async fn known(&mut self) -> ProxyEvent {
        self.next_but(|e| matches!(e, ProxyEvent::Unknown { .. })).await
    }

    async fn next_but(&mut self, skipped: impl Fn(&ProxyEvent) -> bool) -> ProxyEvent {
        loop {
            let event = self.next().await;
            if !skipped(&event) {
                return event;
            }
        }
    }

    async fn up(&mut self, proxy: &Proxy) -> u32 {
        self.order(proxy, ProxyOrder::Start);
        running(&self.outcome().await)
    }

    fn main_pid(&self, unit: &str) -> String {
        self.host.sh(&format!("systemctl show -P MainPID {unit}"))
    }
}

fn running(event: &ProxyEvent) -> u32 {
    let ProxyEvent::Running { pid } = event else { panic!("expected Running, got {event:?}") };
    *pid
}

fn stopped(how: &str) -> ProxyEvent {
    ProxyEvent::Stopped { how: how.into() }
}

/// Only the end of its job shows a stop that is over before vipd looks, and a start that has failed.
async fn the_ends_of_jobs_arrive(root: &Rootfs, bus: &str) {
    let host = Host::boot_from(root, "jobs", None).expect("a host");
    host.sh(&format!("pgrep -x {bus}"));
    let quick = ("quick.service", "ExecStart=/bin/sleep infinity\n[Unit]\nStartLimitIntervalSec=0");
    let bad = ("bad.service", "ExecStartPre=/bin/false\nExecStart=/bin/sleep infinity");
    let mut rig = Rig::on(host, &[quick, bad]);

    // The jobs of other units are more than a queue of signals holds.
    rig.up(&proxy(quick.0)).await;
    rig.host.sh(
        "echo '[Unit]' >/etc/systemd/system/n@.target; systemctl start $(seq -f n@%g.target 300)",
    );

    for _ in 0..50 {
        rig.host.sh("systemctl stop quick");
        assert_eq!(rig.outcome().await, ProxyEvent::Ordered(UnitJob::Stop));
        assert_eq!(rig.outcome().await, stopped("inactive"));
        rig.up(&proxy(quick.0)).await;
    }

    rig.order(&Proxy { start_timeout: 2 * TIMEOUT, ..proxy(bad.0) }, ProxyOrder::Start);
    assert!(matches!(rig.outcome().await, ProxyEvent::Failed { .. }));
}

#[tokio::test]
async fn stops_and_failed_starts_are_recognised_with_dbus_daemon() {
    the_ends_of_jobs_arrive(&Rootfs::ensure().unwrap(), "dbus-daemon").await;
}

#[tokio::test]
async fn stops_and_failed_starts_are_recognised_with_dbus_broker() {
    let root = Rootfs::ensure_with("broker-1", "dbus-broker", "").unwrap();
    the_ends_of_jobs_arrive(&root, "dbus-broker").await;
}

#[tokio::test]
async fn haproxy_is_started_watched_and_stopped() {
    let mut rig = Rig::new("haproxy", &[]);
    rig.host.sh("systemctl stop haproxy.service");
    let proxy = proxy("haproxy.service");
    rig.order(&proxy, ProxyOrder::Watch);
    assert_eq!(rig.next().await, stopped("inactive"));

    let pid = rig.up(&proxy).await;
    assert_eq!(rig.main_pid("haproxy.service"), pid.to_string());
    rig.order(&proxy, ProxyOrder::Start);
    assert_eq!(rig.next().await, ProxyEvent::Running { pid }, "a repeated order is answered");
    rig.order(&proxy, ProxyOrder::Watch);
    assert_eq!(rig.next().await, ProxyEvent::Running { pid });

    rig.order(&proxy, ProxyOrder::Stop);
    assert!(matches!(rig.outcome().await, ProxyEvent::Stopped { .. }));
    assert_eq!(rig.main_pid("haproxy.service"), "0");

    assert_eq!(rig.notices, [ProxyNotice::Enabled], "it is reported once");
    rig.host.sh("systemctl disable haproxy.service");
    assert_eq!(rig.next().await, ProxyEvent::NoticesEnded);
}

#[tokio::test]
async fn what_an_operator_does_with_the_unit_is_reported() {
    let mut rig = Rig::new("else", &[GOOD]);
    let proxy = proxy("good.service");
    rig.order(&proxy, ProxyOrder::Watch);
    assert_eq!(rig.next().await, stopped("inactive"));
    rig.host.sh("systemctl start good.service");
    let first = running(&rig.outcome().await);
    rig.host.sh("systemctl restart good.service");
    assert_eq!(rig.next().await, ProxyEvent::Ordered(UnitJob::Restart));
    assert_ne!(running(&rig.outcome().await), first);
    // Both end with the same signal and the same result.
    for (command, is_ordered) in [("stop", true), ("kill", false)].repeat(5) {
        rig.host.sh(&format!("systemctl {command} good.service"));
        if is_ordered {
            assert_eq!(rig.next().await, ProxyEvent::Ordered(UnitJob::Stop));
        }
        assert_eq!(rig.outcome().await, stopped("inactive"));
        rig.up(&proxy).await;
    }
    rig.host.sh("systemctl kill -s KILL good.service");
    assert_eq!(rig.outcome().await, stopped("killed by signal 9"));
}

#[tokio::test]
async fn a_start_that_fails_reports_why() {
    let units = [
        ("absent.service", "Type=exec\nExecStart=/nonexistent"),
        ("three.service", "Type=notify\nExecStart=/bin/sh -c 'exit 3'"),
        ("once.service", "Type=oneshot\nExecStart=/bin/true"),
        ("never.service", "Type=notify\nTimeoutStartSec=infinity\nExecStart=/bin/sleep infinity"),
    ];
    let mut rig = Rig::new("fail", &units);
    let cases = [
        ("absent.service", "exit status 203"),
        ("three.service", "exit status 3"),
        ("once.service", "it ended at once: not a unit that stays up"),
        ("none.service", "there is no such unit"),
        ("never.service", "not started after 500ms: activating (start)"),
    ];
    for (unit, words) in cases {
        let mut proxy = proxy(unit);
        if unit == "never.service" {
            proxy.start_timeout = Duration::from_millis(500);
        }
        rig.order(&proxy, ProxyOrder::Start);
        assert_eq!(rig.outcome().await, ProxyEvent::Failed { why: words.into() }, "{unit}");
        rig.order(&proxy, ProxyOrder::Stop);
        let event = rig.outcome().await;
        assert!(matches!(event, ProxyEvent::Stopped { .. }), "{unit}: {event:?}");
    }
}

#[tokio::test]
async fn a_unit_that_ignores_sigterm_is_killed_at_its_time_limit() {
    let script = "ExecStart=/bin/sh -c 'trap \"\" TERM; echo up; while :; do sleep 1; done'";
    let mut rig = Rig::new("deaf", &[("deaf.service", script)]);
    let mut proxy = proxy("deaf.service");
    proxy.stop_timeout = Duration::from_millis(300);
    rig.up(&proxy).await;
    rig.host.sh("until journalctl -u deaf.service | grep -q up; do sleep 0.05; done");
    rig.order(&proxy, ProxyOrder::Stop);
    assert_eq!(rig.next().await, ProxyEvent::Stopping);
    assert_eq!(rig.next().await, stopped("killed by signal 9"));
}

#[tokio::test]
async fn the_later_of_a_start_and_a_stop_wins() {
    let never = ("never.service", "Type=notify\nExecStart=/bin/sleep infinity");
    let mut rig = Rig::new("both", &[never, GOOD]);
    let slow = proxy("never.service");
    rig.order(&slow, ProxyOrder::Start);
    assert_eq!(rig.next().await, ProxyEvent::Starting);
    rig.order(&slow, ProxyOrder::Stop);
    assert!(matches!(rig.outcome().await, ProxyEvent::Stopped { .. }));

    let good = proxy("good.service");
    rig.up(&good).await;
    rig.order(&good, ProxyOrder::Stop);
    rig.order(&good, ProxyOrder::Start);
    running(&rig.outcome().await);
}

#[tokio::test]
async fn a_unit_that_systemd_restarts_is_waited_for() {
    let again = "Type=exec\nExecStart=/bin/sleep infinity\nRestart=always\nRestartSec=500ms";
    let mut rig = Rig::new("again", &[("again.service", again)]);
    let proxy = proxy("again.service");
    let first = rig.up(&proxy).await;
    rig.host.sh("systemctl kill -s KILL again.service");
    let mut seen = Vec::new();
    loop {
        let event = rig.next().await;
        if event == ProxyEvent::Starting {
            rig.order(&proxy, ProxyOrder::Start);
        }
        seen.push(event);
        if let Some(ProxyEvent::Running { pid }) = seen.last() {
            assert_ne!(*pid, first);
            break;
        }
    }
    assert!(seen.contains(&ProxyEvent::Starting), "{seen:?}");
    assert_eq!(rig.host.sh("systemctl show -P NRestarts again.service"), "1");
}

#[tokio::test]
async fn the_proxy_is_supervised_again_after_d_bus_was_stopped() {
    let mut rig = Rig::new("bus", &[GOOD]);
    let proxy = proxy("good.service");
    let pid = rig.up(&proxy).await;
    rig.host.sh("systemctl stop dbus.socket dbus.service");
    let event = rig.next().await;
    assert!(matches!(event, ProxyEvent::Unknown { .. }), "{event:?}");

    let mut short_timeout = proxy.clone();
    short_timeout.start_timeout = Duration::from_millis(300);
    rig.order(&short_timeout, ProxyOrder::Start);
    let event = rig.known().await;
    assert!(matches!(event, ProxyEvent::Failed { .. }), "answered without a bus: {event:?}");

    rig.host.sh("systemctl start dbus.socket dbus.service");
    assert_eq!(rig.known().await, ProxyEvent::Running { pid });
    rig.order(&proxy, ProxyOrder::Stop);
    assert!(matches!(rig.outcome().await, ProxyEvent::Stopped { .. }));
}

#[tokio::test]
async fn the_proxy_is_supervised_again_after_d_bus_hung() {
    let mut rig = Rig::new("hang", &[GOOD]);
    let proxy = proxy("good.service");
    let pid = rig.up(&proxy).await;
    rig.host.sh("systemctl kill -s STOP dbus.service");
    let mut short_timeout = proxy.clone();
    short_timeout.stop_timeout = Duration::from_millis(300);
    rig.order(&short_timeout, ProxyOrder::Stop);
    let answer = rig.next_but(|e| !matches!(e, ProxyEvent::Stuck { .. }));
    tokio::time::timeout(TIMEOUT, answer).await.expect("an answer while D-Bus hangs");
    rig.host.sh("kill -CONT $(pidof dbus-daemon)");
    // systemd may have got the stop before the answer or not.
    rig.order(&proxy, ProxyOrder::Watch);
    let event = rig.next_but(|e| matches!(e, ProxyEvent::Unknown { .. } | ProxyEvent::Stopping));
    let event = event.await;
    let consistent =
        matches!(event, ProxyEvent::Stopped { .. }) || event == ProxyEvent::Running { pid };
    assert!(consistent, "{event:?}");
}

/// vipd notices a death through a pidfd, which needs the process numbers of the host: so this
/// program runs itself there.
#[test]
fn the_death_of_a_proxy_is_noticed_before_systemd_has_stopped_its_unit() {
    let rig_units = "Type=exec\nExecStart=/bin/sleep infinity\nExecStopPost=/bin/sleep 60";
    let host = Host::boot("pidfd", None).unwrap_or_else(|e| panic!("{e}"));
    let text = format!("[Service]\n{rig_units}\n");
    host.write("/etc/systemd/system/slow-end.service", text.as_bytes(), 0o644)
        .and_then(|()| host.copy_in(&std::env::current_exe().unwrap(), "/usr/local/bin/t", 0o755))
        .unwrap_or_else(|e| panic!("{e}"));
    host.sh(
        "systemctl daemon-reload; /usr/local/bin/t --ignored --exact proxies::systemd_proxies::helper_notices_the_death_of_a_proxy_inside_its_host 1>&2",
    );
}

#[tokio::test]
#[ignore = "runs inside a host, see the test above"]
async fn helper_notices_the_death_of_a_proxy_inside_its_host() {
    let (tx, mut events) = mpsc::channel(16);
    let mut supervisor = Supervisor::new(tx);
    supervisor.order(GroupId(1), &proxy("slow-end.service"), ProxyOrder::Start);
    let mut next = async || {
        let event = tokio::time::timeout(TIMEOUT, events.recv()).await;
        event.expect("an event in time").expect("a supervisor").1
    };
    let pid = loop {
        let event = next().await;
        if event != ProxyEvent::Starting {
            break running(&event);
        }
    };
    let pid = nix::unistd::Pid::from_raw(pid.cast_signed());
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGKILL).unwrap();
    // The unit stays in its stop-post phase for longer than this waits.
    assert_eq!(next().await, stopped("killed by signal 9"));
}
