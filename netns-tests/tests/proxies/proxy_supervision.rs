//! Supervision of the proxy, as every node sees it: a real HAProxy that hangs, crashes in a loop,
//! or does not stop.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use netns_tests::cluster::{conditions, events, printed, wait_condition, wait_event};
use netns_tests::peer::backend::Backend;
use netns_tests::peer::haproxy::{self, Mode};
use netns_tests::three_nodes::{GROUP, Kind, ThreeNodes, VIP};
use netns_tests::{Result, Stamp, http, pause, wait_until};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

const SECOND: Duration = Duration::from_secs(1);
const PORT: u16 = 8080;
/// A check without an answer takes this long, with the pause before it.
const CHECK_TIME: Duration = Duration::from_millis(1200);

/// Three hosts with an HAProxy each, checked through its admin socket.
struct Scene {
    cluster: ThreeNodes,
    keys: String,
    check: &'static str,
    _server: Backend,
}

impl Scene {
    /// `group` are further keys of the group, `proxy` of its proxy, `check` of the check.
    fn new(label: &str, group: &str, proxy: &str, check: &'static str) -> Result<Self> {
        let cluster = ThreeNodes::new(label, Kind::Lease)?;
        let server = cluster.lab.host("pg1", &["192.168.34.10/24"])?;
        let backend = Backend::start(&server, 8000)?;
        let keys = format!("{group}[group.proxy]\n{proxy}");
        let mut scene = Self { cluster, keys, check, _server: backend };
        for n in 0..3 {
            scene.start(n)?;
        }
        scene.cluster.wait_ready()?;
        Ok(scene)
    }

    /// Starts the daemon on host number `n`.
    fn start(&mut self, n: usize) -> Result {
        let host = &self.cluster.hosts[n];
        let servers = [("pg1", SocketAddr::from(([192, 168, 34, 10], 8000)))];
        let file = haproxy::write_config(host, Mode::Http, PORT, &servers)?;
        // HAProxy makes its admin socket there.
        fs::set_permissions(host.dir(), fs::Permissions::from_mode(0o777)).unwrap();
        let mut config = format!(
            "{}{}user = \"haproxy\"\ncommand = {:?}\n",
            self.cluster.config(),
            self.keys,
            haproxy::command(&file)
        );
        if !self.check.is_empty() {
            config = format!(
                "{config}\n[[check]]\nname = \"admin\"\nhaproxy = \"{}\"\n\
                 interval = \"200ms\"\ntimeout = \"1s\"\n{}",
                haproxy::socket(host).display(),
                self.check
            );
        }
        self.cluster.start_with(n, &config)
    }

    /// The main process of the proxy on host number `n`, if it runs.
    fn proxy(&mut self, n: usize) -> Result<Option<i32>> {
        let status = self.cluster.vipd(n).status()?;
        let pid = status["groups"][0]["proxy"]["pid"].as_i64();
        Ok(pid.and_then(|pid| i32::try_from(pid).ok()))
    }

    /// Waits until a proxy other than `old` runs.
    fn wait_proxy(&mut self, n: usize, old: Option<i32>, within: Duration) -> Result<i32> {
        let mut found = None;
        wait_until("a running proxy", within, || {
            // A daemon that has only just started does not answer yet.
            found = self.proxy(n).unwrap_or(None).filter(|pid| Some(*pid) != old);
            Ok(found.is_some())
        })
        .inspect_err(|_| println!("{}", self.cluster.process(n).log()))?;
        Ok(found.expect("it was found"))
    }

    /// Waits until the check passes on every host.
    fn wait_well(&mut self) -> Result {
        for n in 0..3 {
            wait_until("a check that passes", 10 * SECOND, || {
                let status = self.cluster.vipd(n).status()?;
                Ok(status["groups"][0]["checks"][0]["verdict"] == true)
            })?;
        }
        Ok(())
    }

    /// What host number `n` knows of host number `of`.
    fn health(&mut self, n: usize, of: usize) -> Result<Value> {
        Ok(self.cluster.vipd(n).status()?["groups"][0]["candidates"][of].clone())
    }

    /// The same as text, as in `vipctl explain`.
    fn health_text(&mut self, n: usize, of: usize) -> Result<String> {
        Ok(self.health(n, of)?["words"].as_str().unwrap_or_default().to_owned())
    }

    /// Waits until every host knows that the proxy of host number `of` failed `count` times.
    fn wait_failures(&mut self, of: usize, count: u64) -> Result {
        for n in 0..3 {
            wait_until(&format!("{count} failures, known to host {n}"), 5 * SECOND, || {
                // A daemon that has only just started does not answer yet.
                Ok(self.health(n, of)?["failures"] == count)
            })?;
        }
        Ok(())
    }

    /// Waits until the client is served at the virtual address, by host number `n`.
    fn wait_served(&self, n: usize) -> Result {
        let at = SocketAddr::new(VIP.into(), PORT);
        let name = format!("hap{}", n + 1);
        wait_until(&format!("an answer by {name}"), 5 * SECOND, || {
            Ok(http::get(&self.cluster.client, at, SECOND)? == name)
        })
        .inspect_err(|_| println!("{}", self.cluster.process(n).log()))?;
        Ok(())
    }

    fn address_changes_since(&self, at: Stamp) -> usize {
        let of = |ip: IpAddr| ip == IpAddr::V4(VIP);
        self.cluster.watch.events().iter().filter(|e| e.at > at && of(e.ip)).count()
    }
}

fn signal(pid: i32, signal: Signal) {
    kill(Pid::from_raw(pid), signal).expect("it runs");
}

/// A hung HAProxy is killed and started on the same host, and the address stays. Every node knows
/// the number of failures. The disk is full, so it is also reported that the number is not saved.
#[test]
fn a_hung_proxy_is_restarted_and_the_address_stays() -> Result {
    let mut scene = Scene::new("care-hung", "", "", "restart-proxy = true\n")?;
    scene.wait_well()?;
    let holder = scene.cluster.wait_ready()?;
    scene.wait_served(holder)?;
    let old = scene.wait_proxy(holder, None, SECOND)?;
    // A proxy that has just started gets more time.
    pause(4 * CHECK_TIME);
    // vipd cannot write this file.
    let new = scene.cluster.hosts[holder].dir().join("state/failures.new");
    fs::create_dir_all(new.join("in-the-way")).unwrap();

    let at = Stamp::now();
    signal(old, Signal::SIGSTOP);
    scene.wait_proxy(holder, Some(old), 2 * CHECK_TIME + 3 * SECOND)?;
    println!("runs again {:?} after it hung", Stamp::now().since(at));
    scene.wait_served(holder)?;
    println!("serves again {:?} after it hung", Stamp::now().since(at));
    scene.wait_failures(holder, 1)?;
    scene.wait_well()?;
    assert_eq!(scene.address_changes_since(at), 0);
    assert_eq!(scene.cluster.holders()?, [holder]);
    let vipd = scene.cluster.vipd(holder);
    wait_event(vipd, "proxy-renewed", "failure 1 of 3", SECOND)?;
    let reported = events(vipd)?;
    assert!(!reported.iter().any(|e| e.kind == "releasing"), "{reported:?}");
    let status = vipd.status()?["conditions"].to_string();
    assert!(status.contains("failures-not-kept"), "{status}");
    println!("{}", scene.cluster.ctl((holder + 1) % 3, &["explain", GROUP])?);
    let printed = scene.health_text((holder + 1) % 3, holder)?;
    assert!(printed.contains("haproxy failed once; last reason: check admin fails"), "{printed}");
    Ok(())
}

/// The state of HAProxy is unknown on every host. That is no failure of HAProxy, which serves.
#[test]
fn proxies_with_an_unknown_state_are_not_killed_and_keep_the_address() -> Result {
    let mut scene = Scene::new("care-unknown", "", "", "restart-proxy = true\n")?;
    scene.wait_well()?;
    let holder = scene.cluster.wait_ready()?;
    let mut before = Vec::new();
    for n in 0..3 {
        before.push(scene.wait_proxy(n, None, SECOND)?);
    }
    let at = Stamp::now();
    let sockets: Vec<_> = scene.cluster.hosts.iter().map(haproxy::socket).collect();
    for socket in &sockets {
        fs::rename(socket, socket.with_extension("away")).unwrap();
    }
    for n in 0..3 {
        wait_condition(scene.cluster.vipd(n), "check-unknown", 10 * SECOND)?;
    }
    for (n, pid) in before.into_iter().enumerate() {
        assert_eq!(scene.proxy(n)?, Some(pid), "host {n}");
        assert_eq!(scene.health(n, n)?["failures"], 0);
    }
    assert_eq!((scene.address_changes_since(at), scene.cluster.holders()?), (0, vec![holder]));
    for socket in &sockets {
        fs::rename(socket.with_extension("away"), socket).unwrap();
    }
    scene.wait_well()
}

/// At the threshold the address moves instead, and the others know which check fails.
#[test]
fn the_address_leaves_a_hung_proxy_at_the_migration_threshold() -> Result {
    let proxy = "migration-threshold = 1\n";
    let mut scene = Scene::new("care-threshold", "", proxy, "restart-proxy = true\n")?;
    scene.wait_well()?;
    let holder = scene.cluster.wait_ready()?;
    let old = scene.wait_proxy(holder, None, SECOND)?;
    pause(4 * CHECK_TIME);
    let at = Stamp::now();
    signal(old, Signal::SIGSTOP);
    let next = scene.cluster.wait_holder_but(Some(holder), 2 * CHECK_TIME + 3 * SECOND)?;
    println!("moved {:?} after it hung", Stamp::now().since(at));
    wait_until("the reason on another host", 5 * SECOND, || {
        Ok(scene.health_text(next, holder)?.contains("check admin fails: HAProxy does not answer"))
    })?;
    println!("{}", scene.cluster.ctl(next, &["explain", GROUP])?);
    scene.wait_failures(holder, 1)?;
    // Without this, it would be started again after half a minute.
    let name = format!("hap{}", holder + 1);
    scene.cluster.ctl(next, &["cleanup", GROUP, "--node", &name])?;
    scene.wait_proxy(holder, Some(old), 10 * SECOND)?;
    scene.wait_well()?;
    wait_until("a check that passes, on another host", 5 * SECOND, || {
        Ok(scene.health(next, holder)?["checks"][0]["verdict"] == true)
    })?;
    assert_eq!(scene.cluster.holders()?, [next]);
    Ok(())
}

/// A proxy crashes in a loop on the preferred host: the address moves at the threshold, and stays
/// away until an operator runs `vipctl cleanup`, also if vipd is killed.
#[test]
fn a_preferred_host_with_a_crashing_proxy_stays_backup_until_cleanup() -> Result {
    let mut scene = Scene::new("care-loop", "preempt = true\n", "", "")?;
    wait_until("the preferred host", 10 * SECOND, || Ok(scene.cluster.holders()? == [0]))?;
    // Otherwise the backup that is ready first takes over, and the other one preempts it.
    scene.cluster.ctl(0, &["wait"])?;

    let at = Stamp::now();
    let mut last = None;
    for n in 1..=3 {
        assert_eq!(scene.address_changes_since(at), 0, "before crash {n}");
        let pid = scene.wait_proxy(0, last, 5 * SECOND)?;
        signal(pid, Signal::SIGKILL);
        last = Some(pid);
    }
    let next = scene.cluster.wait_holder_but(Some(0), 5 * SECOND)?;
    scene.wait_served(next)?;
    scene.wait_failures(0, 3)?;
    for n in 0..3 {
        let printed = scene.health_text(n, 0)?;
        assert!(
            printed.contains("haproxy failed 3 times; last reason: killed by signal 9"),
            "{n}: {printed}"
        );
    }
    let printed = scene.cluster.ctl(next, &["status", "--all"])?;
    println!("{printed}");
    assert!(printed.contains("3 of 3"), "{printed}");

    scene.cluster.kill(0);
    scene.start(0)?;
    scene.wait_proxy(0, last, 5 * SECOND)?;
    scene.wait_failures(0, 3)?;
    // Long enough to preempt.
    pause(3 * SECOND);
    assert_eq!(scene.cluster.holders()?, [next]);
    assert!(conditions(scene.cluster.vipd(0))?.contains(&"failed-often".to_owned()));
    let printed = scene.cluster.ctl(next, &["explain", GROUP])?;
    println!("{printed}");

    scene.cluster.ctl(next, &["cleanup", GROUP, "--node", "hap1"])?;
    wait_until("the preferred host again", 5 * SECOND, || Ok(scene.cluster.holders()? == [0]))?;
    scene.wait_failures(0, 0)?;
    scene.wait_served(0)
}

/// A proxy that does not stop delays no takeover, and is killed at its time limit.
#[test]
fn a_proxy_that_does_not_stop_delays_no_takeover() -> Result {
    let proxy = "run = \"active\"\nstop-timeout = \"4s\"\n";
    let mut scene = Scene::new("care-slow", "", proxy, "")?;
    let holder = scene.cluster.wait_holder(SECOND)?;
    let pid = scene.wait_proxy(holder, None, 5 * SECOND)?;
    scene.wait_served(holder)?;
    signal(pid, Signal::SIGSTOP);
    let at = Stamp::now();
    scene.cluster.ctl(holder, &["standby"])?;
    let next = scene.cluster.wait_holder_but(Some(holder), 5 * SECOND)?;
    let moved = Stamp::now().since(at);
    assert!(std::path::Path::new(&format!("/proc/{pid}")).exists(), "{moved:?}: not killed yet");
    scene.wait_served(next)?;
    wait_until("the end of the old one", 7 * SECOND, || {
        Ok(scene.cluster.vipd(holder).status()?["groups"][0]["proxy"]["state"] == "stopped")
    })?;
    println!("moved after {moved:?}, stopped after {:?}", Stamp::now().since(at));
    assert!(!std::path::Path::new(&format!("/proc/{pid}")).exists());
    let reported = events(scene.cluster.vipd(holder))?;
    assert!(!reported.iter().any(|e| e.kind == "proxy-stuck"), "{reported:?}");
    Ok(())
}

/// A backup does not run such a proxy, so only the move shows that its file is broken.
#[test]
fn a_move_fails_if_the_proxy_does_not_start_on_its_target() -> Result {
    let mut scene = Scene::new("bounce", "", "run = \"active\"\n", "")?;
    let holder = scene.cluster.wait_holder(10 * SECOND)?;
    scene.wait_served(holder)?;
    let (working, broken) = ((holder + 1) % 3, (holder + 2) % 3);
    fs::write(scene.cluster.hosts[broken].dir().join("haproxy.cfg"), "typo\n").unwrap();
    let [working_name, broken_name] =
        [working, broken].map(|n| scene.cluster.hosts[n].name().to_owned());

    let moved = scene.cluster.vipd(holder).ctl(&["move", GROUP, &working_name])?;
    assert!(moved.status.success(), "{}", printed(&moved));
    scene.wait_served(working)?;
    scene.cluster.wait_ready()?;

    let moved = scene.cluster.vipd(working).ctl(&["move", GROUP, &broken_name])?;
    assert_eq!(moved.status.code(), Some(1), "{}", printed(&moved));
    assert!(printed(&moved).contains(&format!("did not stay on {broken_name}")));
    Ok(())
}

/// HAProxy does not start on any host, until its file is repaired on one that does not hold the
/// address. That host takes over without waiting until its proxy has run for a while.
#[test]
fn the_first_host_whose_proxy_runs_again_takes_over_from_one_whose_proxy_does_not() -> Result {
    let proxy = "run = \"always\"\nmigration-threshold = 1\n";
    let mut scene = Scene::new("repair", "", proxy, "")?;
    let holder = scene.cluster.wait_holder(10 * SECOND)?;
    let other = (holder + 1) % 3;
    let file = |scene: &Scene, n: usize| scene.cluster.hosts[n].dir().join("haproxy.cfg");
    for n in 0..3 {
        let pid = scene.wait_proxy(n, None, 5 * SECOND)?;
        fs::rename(file(&scene, n), file(&scene, n).with_extension("off")).unwrap();
        signal(pid, Signal::SIGKILL);
    }
    wait_until("three dead proxies", 10 * SECOND, || {
        Ok((0..3).all(|n| matches!(scene.proxy(n), Ok(None))))
    })?;
    pause(8 * SECOND);
    let before = scene.cluster.wait_holder(SECOND)?;
    let repaired = if before == other { holder } else { other };
    fs::rename(file(&scene, repaired).with_extension("off"), file(&scene, repaired)).unwrap();
    let at = Stamp::now();
    let running = scene.wait_proxy(repaired, None, 12 * SECOND)?;
    let ran = Stamp::now();
    wait_until("the repaired host holds the address", 3 * SECOND, || {
        Ok(scene.cluster.wait_holder(SECOND)? == repaired)
    })?;
    println!(
        "process {running} after {:?}, served {:?} later",
        ran.since(at),
        Stamp::now().since(ran)
    );
    Ok(())
}
