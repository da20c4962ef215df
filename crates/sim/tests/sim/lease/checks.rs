//! A check that runs on every host, and what happens when it fails.

use std::time::Duration;

use vipd_core::parts::health::runs::Debounce;
use vipd_data::event::Event;
use vipd_data::event::check::CheckResult;
use vipd_formats::config::{Check, Config, Effect, Probe};
use vipd_formats::types::Instant;

use super::host::Arrival;
use super::plan::{MS, Real, nanos};
use super::scenes::wait_for_holders;
use super::world::World;

const INTERVAL: Duration = Duration::from_millis(100);
const FAST: Duration = Duration::from_millis(20);
const TIMEOUT: Duration = Duration::from_millis(50);
const RUNS: u32 = 2;

/// The check connects over the network to a server that all hosts need.
pub(crate) fn add_to(config: &mut Config) {
    config.checks.push(Check {
        nodes: Vec::new(),
        name: "database".to_owned(),
        what: Probe::Tcp("10.0.9.9:5432".parse().unwrap()),
        effect: Effect::Disqualify,
        interval: INTERVAL,
        fast_interval: FAST,
        timeout: TIMEOUT,
        rise: RUNS,
        fall: RUNS,
        restart_proxy: None,
        groups: Vec::new(),
    });
}

/// The state of one host's check, run as the daemon runs it.
#[derive(Debug)]
pub(crate) struct CheckState {
    debounce: Debounce,
    /// The number of the next run. A run that was put off has an old number and is skipped.
    run: u32,
    running: bool,
    /// The core asked for a run.
    asked: bool,
}

impl World {
    /// The daemon has started.
    pub(crate) fn begin_checks(&mut self, host: usize) {
        if !self.shape.checks {
            return;
        }
        let debounce = Debounce::new(RUNS, RUNS);
        self.hosts[host].check =
            Some(CheckState { debounce, run: 0, running: false, asked: false });
        let soon = self.random.draw(nanos(INTERVAL));
        self.schedule(host, soon, Arrival::CheckDue(0));
    }

    pub(crate) fn run_check_now(&mut self, host: usize) {
        self.note(host, || "runs its check at once".to_owned());
        let Some(check) = &mut self.hosts[host].check else { return };
        check.asked = true;
        if !check.running {
            check.run += 1;
            let run = check.run;
            self.schedule(host, 0, Arrival::CheckDue(run));
        }
    }

    pub(crate) fn check_due(&mut self, host: usize, run: u32) {
        let now = self.hosts[host].local(self.now);
        let took =
            if self.hosts[host].check_fails { nanos(TIMEOUT) } else { self.random.draw(5 * MS) };
        let Some(check) = &mut self.hosts[host].check else { return };
        if check.run != run || check.running {
            return;
        }
        check.running = true;
        check.debounce.begin(std::mem::take(&mut check.asked));
        self.schedule(host, took, Arrival::CheckDone(now));
    }

    pub(crate) fn check_done(&mut self, host: usize, began: Instant) {
        let passed = !self.hosts[host].check_fails;
        let jitter = self.random.draw(nanos(INTERVAL) / 4);
        let Some(check) = &mut self.hosts[host].check else { return };
        check.running = false;
        check.run += 1;
        let (run, at_once) = (check.run, check.asked);
        let is_reported = check.debounce.end(passed);
        let verdict = check.debounce.verdict();
        let pause = nanos(check.debounce.pause(INTERVAL, FAST));
        let pause = pause - pause / 8 + pause * jitter / nanos(INTERVAL);
        self.schedule(host, if at_once { 0 } else { pause }, Arrival::CheckDue(run));
        if is_reported {
            let found = if passed { "accepts" } else { "no answer" }.into();
            let passed = Some(passed);
            let result = CheckResult {
                name: "database".into(),
                began,
                passed,
                verdict,
                found,
                ..CheckResult::default()
            };
            self.step(host, Event::CheckResult(result));
        }
    }

    /// Sets whether the check fails on a host.
    pub(crate) fn set_check_fails(&mut self, host: usize, check_fails: bool) {
        self.note(host, || format!("its check fails: {check_fails}"));
        self.hosts[host].check_fails = check_fails;
    }
}

/// The longest time until a host notices a failure.
pub(crate) fn detection_time() -> Real {
    let pauses = nanos(INTERVAL) + nanos(FAST) * u64::from(RUNS - 1);
    pauses * 9 / 8 + nanos(TIMEOUT) * u64::from(RUNS)
}

/// The check fails on all hosts within a short time, and passes again at different moments. No
/// group may move. The failures come so close together that no host can be sure of its own before
/// the last one has begun.
pub(crate) fn shared_failure(world: &mut World) {
    let at_once = nanos(FAST) * 7 / 8 * u64::from(RUNS - 1) / world.shape.nodes as u64;
    let holder = wait_for_holders(world);
    let opened = world.oracle.opened;
    for check_fails in [true, false] {
        let mut order: Vec<usize> = (0..world.shape.nodes).collect();
        for left in (1..order.len()).rev() {
            order.swap(left, world.random.below(left + 1));
        }
        for host in order {
            world.set_check_fails(host, check_fails);
            let pause = world.random.draw(if check_fails { at_once } else { 120 * MS });
            world.run(pause);
        }
        let pause = world.random.between(500, 3000) * MS;
        world.run(pause);
    }
    world.run(2000 * MS);
    if world.holder() != Some(holder) || world.oracle.opened != opened {
        world.fail("the group moved although all hosts failed");
    }
}

/// The check fails only on the holder, which is replaced once.
pub(crate) fn holder_failure(world: &mut World) {
    let holder = wait_for_holders(world);
    let opened = world.oracle.opened;
    world.set_check_fails(holder, true);
    world.expect_successor(holder, detection_time() + 50 * MS, "a holder that cannot serve");
    let pause = world.random.between(100, 3000) * MS;
    world.run(pause);
    world.set_check_fails(holder, false);
    world.run(3000 * MS);
    let groups = world.shape.groups as u64;
    if world.oracle.opened != opened + groups {
        world.fail("the group moved more than once");
    }
}
