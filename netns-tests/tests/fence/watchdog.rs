//! The hardware watchdog, on an emulated machine that it really resets.

use std::time::{Duration, Instant};

use netns_tests::config::{Config, Group, Node};
use netns_tests::qemu::Machine;
use netns_tests::{Result, pause, wait_until};
use serde_json::Value;

const SECOND: Duration = Duration::from_secs(1);
/// As in the file below.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Emulation is slow, and a watchdog counts coarsely.
const SLACK: Duration = Duration::from_secs(1);
const PROXY: &str = "proxy = { command = [\"/bin/sleep\", \"1000\"], stop-timeout = \"200ms\" }\n";

fn file(proxy: &str, watchdog: &str) -> String {
    Config::new("lb")
        .node(Node::new("hap1", "192.0.2.1"))
        .node(Node::new("hap2", "192.0.2.2"))
        .group(Group::new("web", 7).address("192.0.2.100/24").keys(proxy))
        .tables(&format!("[watchdog]\ndevice = \"/dev/watchdog0\"\ntimeout = \"5s\"\n{watchdog}"))
        .text()
}

/// Starts the daemon with that configuration, and waits until it holds the address and has armed
/// the watchdog.
fn start(machine: &mut Machine, text: &str) -> Result {
    machine.write("/etc/vipd.toml", text)?;
    restart(machine)
}

fn restart(machine: &mut Machine) -> Result {
    restart_after(machine, "true")
}

/// The same right after the command `first`: a separate command would be too slow for the watchdog.
fn restart_after(machine: &mut Machine, first: &str) -> Result {
    machine.run(&format!(
        "{first}; vipd --config /etc/vipd.toml --node hap1 --state-dir /state/vipd --gate-dir \
         /sys/fs/bpf/vipd >>/run/log 2>&1 & echo $! >/run/pid"
    ))?;
    let waited = wait_until("an armed watchdog and a holder", 60 * SECOND, || {
        let status = status(machine)?;
        Ok(!status["watchdog"].is_null() && status["groups"][0]["role"] == "active")
    });
    if waited.is_err() {
        println!("{}", machine.try_run("cat /run/log")?.1);
    }
    waited.map(drop)
}

fn status(machine: &mut Machine) -> Result<Value> {
    let (_, text) = machine.try_run("vipctl status --all --json")?;
    let output: Value = serde_json::from_str(&text).unwrap_or_default();
    Ok(output["detail"].clone())
}

/// The kind and the text of every event of the daemon.
fn events(machine: &mut Machine) -> Result<Vec<(String, String)>> {
    let text = machine.run("vipctl events --json")?;
    let lines = text.lines().filter_map(|l| serde_json::from_str::<Value>(l).ok());
    let word = |v: &Value, key: &str| v[key].as_str().unwrap_or_default().to_owned();
    Ok(lines.map(|v| (word(&v, "kind"), word(&v, "text"))).collect())
}

fn assert_event(machine: &mut Machine, kind: &str, words: &str) -> Result {
    let all = events(machine)?;
    if !all.iter().any(|(k, text)| k == kind && text.contains(words)) {
        let log = machine.try_run("cat /run/log; ls -li /state/vipd; dmesg | tail")?.1;
        panic!("no event {kind} about {words:?}: {all:?}\n{log}");
    }
    Ok(())
}

/// Nothing resets the machine for twice the timeout.
fn assert_not_reset(machine: &mut Machine, why: &str) {
    pause(2 * TIMEOUT);
    let events = machine.events();
    assert!(events.is_empty(), "{why}: {events:?}");
}

/// Waits until the watchdog resets the machine, and returns how long after `since`.
fn wait_reset(machine: &mut Machine, since: Instant, what: &str) -> Result<Duration> {
    let events = machine.wait_for("RESET", TIMEOUT + 5 * SECOND)?;
    let watchdog = events.iter().find(|e| e.name == "WATCHDOG");
    let watchdog = watchdog.unwrap_or_else(|| panic!("{what}: {events:?}"));
    let after = watchdog.at.duration_since(since);
    println!("{what}: reset after {after:?}");
    machine.booted()?;
    Ok(after)
}

/// Freezes the proxy, so that no signal reaches it.
fn freeze_proxy(machine: &mut Machine) -> Result {
    let mut pid = None;
    let waited = wait_until("a proxy", 5 * SECOND, || {
        pid = status(machine)?["groups"][0]["proxy"]["pid"].as_u64();
        Ok(pid.is_some())
    });
    let Some(pid) = pid else { panic!("{waited:?}: {}", machine.run("cat /run/log")?) };
    machine.run("mkdir -p /sys/fs/cgroup/freezer/stuck")?;
    machine.run(&format!("echo {pid} >/sys/fs/cgroup/freezer/stuck/tasks"))?;
    machine.run("echo FROZEN >/sys/fs/cgroup/freezer/stuck/freezer.state")?;
    let read = "cat /sys/fs/cgroup/freezer/stuck/freezer.state";
    wait_until("a frozen proxy", 5 * SECOND, || Ok(machine.run(read)?.trim() == "FROZEN"))?;
    Ok(())
}

#[test]
fn a_host_whose_daemon_hangs_is_reset() -> Result {
    let mut machine = Machine::boot("still", "")?;
    let text = file("", "reboot = false\n");
    start(&mut machine, &text)?;
    let watchdog = status(&mut machine)?["watchdog"].clone();
    assert_eq!(watchdog["timeout-us"], 5_000_000, "{watchdog}");
    assert_eq!((&watchdog["nowayout"], &watchdog["reset-before"]), (&false.into(), &false.into()));
    assert_event(&mut machine, "watchdog-armed", "/dev/watchdog0 (i6300ESB timer)")?;
    let since = Instant::now();
    machine.run("kill -STOP $(cat /run/pid)")?;
    let after = wait_reset(&mut machine, since, "stopped by a signal")?;
    assert!(after > TIMEOUT / 2 && after < TIMEOUT + SLACK, "{after:?}");
    start(&mut machine, &text)?;
    assert_event(&mut machine, "watchdog-reset", "caused the last boot")
}

#[test]
fn a_host_is_not_reset_when_vipd_is_stopped_or_restarted() -> Result {
    let mut machine = Machine::boot("fed", "")?;
    start(&mut machine, &file("", "reboot = false\n"))?;
    assert_not_reset(&mut machine, "vipd runs");

    machine.run("kill $(cat /run/pid); wait $(cat /run/pid)")?;
    assert_not_reset(&mut machine, "stopped in good order");

    restart(&mut machine)?;
    restart_after(&mut machine, "kill -9 $(cat /run/pid); wait $(cat /run/pid)")?;
    assert_event(&mut machine, "watchdog-armed", "it was armed already")?;
    assert_not_reset(&mut machine, "killed, and started again at once");

    // It stays armed over a restart.
    let leave = "kill -QUIT $(cat /run/pid); wait $(cat /run/pid); \
                 cat /sys/class/watchdog/watchdog0/state >/run/state";
    restart_after(&mut machine, leave)?;
    let log = machine.run("cat /run/log")?;
    assert!(log.contains("leaving: vipd restarts"), "{log}");
    assert_eq!(machine.run("cat /run/state")?.trim(), "active", "{log}");
    assert_event(&mut machine, "watchdog-armed", "it was armed already")?;
    assert_not_reset(&mut machine, "restarted");
    Ok(())
}

#[test]
fn a_host_that_cannot_stop_its_proxy_is_reset() -> Result {
    let mut machine = Machine::boot("stuck", "")?;
    start(&mut machine, &file(PROXY, "reboot = false\n"))?;
    freeze_proxy(&mut machine)?;
    let since = Instant::now();
    machine.send("kill $(cat /run/pid)")?;
    let after = wait_reset(&mut machine, since, "a proxy that cannot be stopped")?;
    assert!(after < TIMEOUT + 5 * SECOND, "{after:?}");

    // With `reboot`, it resets itself at once, and the state directory has the reason.
    start(&mut machine, &file(PROXY, ""))?;
    assert_event(&mut machine, "watchdog-reset", "caused the last boot")?;
    assert_event(&mut machine, "self-fenced", "sleep cannot be stopped")?;
    freeze_proxy(&mut machine)?;
    machine.events();
    machine.send("kill $(cat /run/pid)")?;
    let events = machine.wait_for("RESET", 5 * SECOND)?;
    assert!(events.iter().all(|e| e.name != "WATCHDOG"), "rebooted first: {events:?}");
    machine.booted()?;
    start(&mut machine, &file(PROXY, ""))?;
    assert_event(&mut machine, "self-fenced", "sleep cannot be stopped")
}

#[test]
fn a_watchdog_that_cannot_be_disarmed_is_reported() -> Result {
    let mut machine = Machine::boot("nowayout", "nowayout=1")?;
    start(&mut machine, &file("", ""))?;
    assert_eq!(status(&mut machine)?["watchdog"]["nowayout"], true);
    assert_event(&mut machine, "watchdog-nowayout", "cannot be disarmed")?;
    let since = Instant::now();
    machine.run("kill $(cat /run/pid)")?;
    let after = wait_reset(&mut machine, since, "stopped, without a way out")?;
    assert!(after > TIMEOUT / 2 && after < TIMEOUT + SLACK, "{after:?}");
    Ok(())
}
