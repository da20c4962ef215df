//! Checks of units, with a real systemd: a change is noticed at once, and an unknown state is
//! reported.
//!
//! Needs root, `debootstrap` and `systemd-nspawn`; the first run makes the hosts' file system.

use std::time::Duration;

use netns_tests::Stamp;
use netns_tests::config::{Config, Group, Node};
use netns_tests::nspawn::{Host, SERVICE};
use tokio::time::timeout;
use vipd_formats::config::Probe;
use vipd_linux::check::{ProbeError, Prober};
use vipd_linux::proxy::Bus;

/// Far more than any step takes; only a failure waits so long.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Time limit of one check.
const LIMIT: Duration = Duration::from_secs(5);

const GOOD: &str = "[Service]\nType=exec\nExecStart=/bin/sleep infinity\n";
const BAD: &str = "[Service]\nType=oneshot\nExecStart=/bin/sh -c 'exit 3'\n";

fn boot(name: &str) -> Host {
    let host = Host::boot(name, None).unwrap_or_else(|e| panic!("{e}"));
    for (unit, text) in [("good.service", GOOD), ("bad.service", BAD)] {
        host.write(&format!("/etc/systemd/system/{unit}"), text.as_bytes(), 0o644)
            .unwrap_or_else(|e| panic!("{e}"));
    }
    host.sh("systemctl daemon-reload");
    host
}

async fn probe(prober: &mut Prober) -> Result<String, String> {
    prober.probe(LIMIT).await.map_err(|why| why.to_string())
}

/// A prober of `unit` on `host`, and its first result.
async fn prober(host: &Host, unit: &str) -> (Prober, Result<String, String>) {
    let bus = Bus::Address(host.bus_address());
    let mut prober = Prober::with_bus(&Probe::Unit(unit.to_owned()), bus);
    let found = probe(&mut prober).await;
    (prober, found)
}

/// Probes after each change, until the result is `expected`.
async fn wait_for_result(prober: &mut Prober, expected: &Result<&str, &str>) {
    let found = timeout(TIMEOUT, async {
        loop {
            let now = probe(prober).await;
            if now.as_deref().map_err(String::as_str) == *expected {
                return;
            }
            prober.changed().await;
        }
    });
    assert!(found.await.is_ok(), "no result {expected:?}");
}

#[tokio::test]
async fn the_check_of_a_unit_reports_its_state() {
    let host = boot("unit");
    let (mut good, found) = prober(&host, "good.service").await;
    assert_eq!(found, Err("good.service is inactive (dead)".to_owned()));
    host.sh("systemctl start good.service");
    wait_for_result(&mut good, &Ok("good.service is active (running)")).await;
    // It is noticed without polling.
    let killed = host.sh("date +%s%N; systemctl kill -s KILL good.service");
    let killed = Stamp::from_nanos(killed.parse().unwrap_or_default());
    let how = "good.service failed: killed by signal 9";
    wait_for_result(&mut good, &Err(how)).await;
    println!(
        "a killed unit was found {:.1?} after the order to kill it",
        Stamp::now().since(killed)
    );
    host.sh("systemctl reset-failed good.service; systemctl start good.service");
    wait_for_result(&mut good, &Ok("good.service is active (running)")).await;
    host.sh("systemctl stop good.service");
    wait_for_result(&mut good, &Err("good.service is inactive (dead)")).await;

    host.sh("systemctl start bad.service || true");
    let (_, found) = prober(&host, "bad.service").await;
    assert_eq!(found, Err("bad.service failed: exit status 3".to_owned()));
    let (_, found) = prober(&host, "absent.service").await;
    assert_eq!(found, Err("there is no absent.service".to_owned()));
    let (_, found) = prober(&host, "multi-user.target").await;
    assert_eq!(found, Ok("multi-user.target is active (active)".to_owned()));
}

#[tokio::test]
async fn the_state_of_a_unit_is_unknown_while_d_bus_hangs_or_is_stopped() {
    let host = boot("hung-systemd");
    host.sh("systemctl start good.service");
    let (mut good, found) = prober(&host, "good.service").await;
    assert_eq!(found, Ok("good.service is active (running)".to_owned()));
    let bus = host.sh("systemctl show -P MainPID dbus.service");
    host.sh(&format!("kill -STOP {bus}"));
    let late = good.probe(Duration::from_millis(300)).await;
    assert!(matches!(late, Err(ProbeError::Unknown(_))), "the unit may run well: {late:?}");
    host.sh(&format!("kill -CONT {bus}"));
    poll_for_result(&mut good, "good.service is active (running)").await;

    host.sh("systemctl stop dbus.socket dbus.service");
    let gone = good.probe(LIMIT).await;
    println!("{gone:?}");
    let gone = good.probe(LIMIT).await;
    println!("{gone:?}");
    assert!(matches!(gone, Err(ProbeError::Unknown(_))), "{gone:?}");
    host.sh("systemctl start dbus.socket");
    poll_for_result(&mut good, "good.service is active (running)").await;
}

/// The same by polling, because no change is reported.
async fn poll_for_result(prober: &mut Prober, expected: &str) {
    let found = timeout(TIMEOUT, async {
        while probe(prober).await.as_deref() != Ok(expected) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    assert!(found.await.is_ok(), "no result {expected:?}");
}

const CHECK: &str = r#"
[[check]]
name = "unit"
unit = "good.service"
interval = "500ms"
"#;

fn config() -> String {
    let group = Group::new("postgres", 85)
        .address("192.0.2.100/24")
        .keys("proxy = { unit = \"haproxy.service\" }");
    Config::new("lb")
        .node(Node::new("hap1", "192.0.2.1"))
        .node(Node::new("hap2", "192.0.2.2"))
        .group(group)
        .tables(CHECK)
        .text()
}

/// D-Bus is stopped on a host with the packaged service: the unknown states are reported, the proxy
/// is left alone, and the address stays, because no host is better.
#[test]
fn without_d_bus_the_service_reports_that_and_keeps_the_address() {
    let host = boot("hap1");
    host.install(&SERVICE).unwrap_or_else(|e| panic!("{e}"));
    host.install_programs().unwrap_or_else(|e| panic!("{e}"));
    host.write("/etc/vipd/vipd.toml", config().as_bytes(), 0o644).unwrap_or_else(|e| panic!("{e}"));
    host.sh("systemd-sysusers; systemctl daemon-reload; systemctl restart polkit.service");
    host.sh("ip link add eth0 type veth peer name far; ip link set far up; ip link set eth0 up");
    host.sh("ip address add 192.0.2.1/24 dev eth0");
    host.sh("systemctl disable haproxy.service; systemctl restart good.service haproxy.service");
    host.sh("systemctl enable --now vipd.service || { journalctl -u vipd --no-pager; exit 1; }");
    host.wait_until("ip -o address | grep -q ' 192.0.2.100/'");
    host.wait_until("vipctl status --all --json | grep -q '\"verdict\": *true'");
    let haproxy = host.sh("systemctl show -P MainPID haproxy.service");

    host.sh("systemctl stop dbus.socket dbus.service");
    host.wait_until("vipctl status | grep -q proxy-unknown");
    host.wait_until("vipctl status | grep -q check-unknown");
    println!("{}", host.sh("vipctl explain postgres"));
    host.sh(&format!("sleep 3; kill -0 {haproxy}; ip -o address | grep -q ' 192.0.2.100/'"));

    host.sh("systemctl start dbus.socket");
    host.wait_until("! vipctl status | grep -q 'proxy-unknown\\|check-failing'");
    assert_eq!(host.sh("systemctl show -P MainPID haproxy.service"), haproxy, "never touched");
    host.sh("ip -o address | grep -q ' 192.0.2.100/'");
}
