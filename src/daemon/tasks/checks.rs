//! Runs the checks of this host, each at its own interval, and reports changes to the core thread.
//!
//! Runs with the same verdict and the same reason are not reported. After the core has asked for a
//! run, each run is reported until one passes.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};
use vipd_core::parts::health::runs::{CheckRun, CheckRuns, RunOutcome};
use vipd_data::event::Event;
use vipd_data::event::check::CheckResult;
use vipd_data::progress::{Clues, Grace, Watched};
use vipd_data::status::{CheckStatus, GroupStatus, Status};
use vipd_formats::config::{self, Config, Effect};
use vipd_formats::types::Instant;
use vipd_linux::check::{ProbeError, Prober};
use vipd_linux::client::names::addresses_of;
use vipd_linux::proxy::unit::has_run_for;
use vipd_linux::system::boot::Boot;
use vipd_linux::system::{clock, random};

use crate::daemon::mailbox::inbox::Inbox;

/// By how many percent of its interval a run may be early or late, so that the checks of all hosts
/// do not reach their target together. Rounding to a slot adds up to 5 percent, so a pause differs
/// from the interval by less than an eighth.
const JITTER: u32 = 7;

/// The step from one draw to the next. Multiples of the golden ratio are spread evenly, however
/// many there are.
const GOLDEN: u32 = 0x9e37_79b9;

/// Runs start at common points in time: this many per interval, and at least one per
/// `LONGEST_SLOT`. Hundreds of checks that wake the host together cost half of what they cost one
/// by one.
const SLOTS: u32 = 10;
const LONGEST_SLOT: Duration = Duration::from_millis(100);

/// In a file with at most so many checks, those that pass run with the host's other periodic work, whose
/// phase differs from host to host. Each wake-up costs more than a usual check does.
const FEW: usize = 8;
const TICK: Duration = Duration::from_secs(1);

/// How often a check is tried until it passes in a boot.
const BOOT_INTERVAL: Duration = Duration::from_secs(1);

/// What a check finds while it is shut out.
const PAUSED: &str = "not tried, because this host cannot reach that address while it drains";

pub(crate) struct Checks {
    inbox: Inbox,
    boot: Arc<Boot>,
    running: Mutex<BTreeMap<String, Running>>,
}

/// A check and its task.
#[derive(Debug)]
struct Running {
    check: config::Check,
    shared: Arc<Shared>,
    task: AbortHandle,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// What the task of a check and its owner share.
#[derive(Debug, Default)]
struct Shared {
    is_one_of_few: AtomicBool,
    run_now_requested: AtomicBool,
    wake: Notify,
    /// See [`Config::check_patience`]. The check keeps its verdict when this changes.
    patience: Mutex<Duration>,
    /// What the file says about the proxy, until the task has taken it.
    watched: Mutex<Option<Watched>>,
    /// See [`may_ask_group`].
    may_ask_group: AtomicBool,
    results: Mutex<Results>,
}

#[derive(Clone, Debug, Default)]
struct Results {
    last: Option<CheckRun>,
    failures: u64,
    runs: u64,
}

impl Results {
    fn add(&mut self, run: CheckRun) {
        self.runs += 1;
        self.failures += u64::from(run.passed == Some(false));
        self.last = Some(run);
    }
}

/// No panic leaves the data half written, so a poisoned lock can be used.
fn lock<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Checks {
    pub(crate) fn new(inbox: Inbox) -> Self {
        Self { inbox, boot: Arc::new(Boot::new()), running: Mutex::default() }
    }

    /// Runs the checks of `config`. Checks that did not change continue.
    pub(crate) fn configure(&self, config: &Config) {
        let mut running = lock(&self.running);
        let mut was = std::mem::take(&mut *running);
        for check in &config.checks {
            let same = was.remove(&check.name).filter(|r| r.check == *check);
            let runs = same.unwrap_or_else(|| self.start(check.clone(), config));
            *lock(&runs.shared.watched) = Some(Watched::by(check, config));
            runs.shared.may_ask_group.store(may_ask_group(check, config), Ordering::Relaxed);
            *lock(&runs.shared.patience) = config.check_patience(check);
            runs.shared.is_one_of_few.store(config.checks.len() <= FEW, Ordering::Relaxed);
            running.insert(check.name.clone(), runs);
        }
    }

    fn start(&self, check: config::Check, config: &Config) -> Running {
        let prober = Prober::in_file(&check, config);
        let shared = Arc::new(Shared::default());

        let boot = Arc::clone(&self.boot);
        let inbox = self.inbox.clone();
        let task = tokio::spawn(run(check.clone(), prober, Arc::clone(&shared), inbox, boot));
        Running { check, shared, task: task.abort_handle() }
    }

    /// Runs these checks now, and reports each run until one passes.
    pub(crate) fn run_now(&self, names: &[Box<str>]) {
        let running = lock(&self.running);
        for shared in names.iter().filter_map(|name| running.get(&**name)).map(|r| &r.shared) {
            shared.run_now_requested.store(true, Ordering::Relaxed);
            shared.wake.notify_one();
        }
    }

    pub(crate) fn complete(&self, status: &mut Status) {
        let running = lock(&self.running);
        for check in status.groups.iter_mut().flat_map(|g| &mut g.checks) {
            if let Some(running) = running.get(&check.name) {
                running.describe(check);
            }
        }
    }
}

impl Running {
    fn describe(&self, status: &mut CheckStatus) {
        let results = lock(&self.shared.results).clone();
        status.what = self.check.what.describe();
        (status.runs, status.failures) = (results.runs, results.failures);
        if let Some(last) = results.last {
            status.last = Some(last.began);
            status.took_us = u64::try_from(last.took.as_micros()).ok();
            status.passed = last.passed;
            status.found = last.found.into();
        }
    }
}

/// Whether the target of a check is a floating address, or a name that may stand for one.
fn may_ask_group(check: &config::Check, config: &Config) -> bool {
    let is_floating = |target: SocketAddr| config.written_addresses().contains(&target.ip());
    check.what.host_name().is_some() || check.what.target().is_some_and(is_floating)
}

/// Whether the check cannot run, because this host drains the address that it asks.
async fn is_shut_out(check: &config::Check, shared: &Shared, inbox: &Inbox) -> bool {
    if !shared.may_ask_group.load(Ordering::Relaxed) {
        return false;
    }
    let Ok(status) = inbox.status().await else { return false };

    let drains_here =
        |group: &&GroupStatus| group.draining().is_some_and(|drain| drain.node == status.node);
    let drained = status.groups.iter().filter(drains_here).flat_map(|group| &group.addresses);
    let drained: Vec<IpAddr> =
        drained.filter_map(|one| one.address.split('/').next()?.parse().ok()).collect();

    !drained.is_empty() && asked_addresses(check).await.iter().any(|ip| drained.contains(ip))
}

async fn asked_addresses(check: &config::Check) -> Vec<IpAddr> {
    let Some(name) = check.what.host_name() else {
        return check.what.target().iter().map(SocketAddr::ip).collect();
    };
    timeout(check.timeout, addresses_of(name)).await.ok().and_then(Result::ok).unwrap_or_default()
}

/// Whether a first run is ignored during a boot. A database may well have another role.
fn may_await_boot(check: &config::Check, passed: Option<bool>) -> bool {
    passed.is_none() || (passed == Some(false) && check.effect != Effect::Role)
}

/// A group starts once each check has a result. One that only warns or counts points must not delay it,
/// and so gets a result that says nothing.
fn empty_result(check: &config::Check, began: Instant) -> Option<CheckResult> {
    if !matches!(check.effect, Effect::Warn | Effect::Score(_)) {
        return None;
    }
    Some(CheckResult {
        name: check.name.as_str().into(),
        began,
        passed: None,
        verdict: None,
        found: Box::default(),
        ..CheckResult::default()
    })
}

/// Whether the proxy's unit has run without a break since the check last passed, unless systemd is too
/// busy to deny that.
async fn is_same_proxy(unit: Option<&str>, passed_at: Instant) -> bool {
    const LIMIT: Duration = Duration::from_millis(200);

    let Some(unit) = unit else { return false };
    let answer = timeout(LIMIT, has_run_for(unit, clock::now().since(passed_at))).await;
    !matches!(answer, Ok(Ok(false)))
}

async fn run(
    check: config::Check,
    mut prober: Prober,
    shared: Arc<Shared>,
    inbox: Inbox,
    boot: Arc<Boot>,
) {
    let mut runs = CheckRuns::new(&check);
    let mut is_first = true;
    let mut is_paused = false;
    let mut draw = random::word();
    let mut unit = None;
    let mut passed_at = clock::now();
    loop {
        if let Some(watched) = lock(&shared.watched).take() {
            prober.watch(&watched);
            unit = watched.unit;
        }

        runs.begin(shared.run_now_requested.swap(false, Ordering::Relaxed));
        let began = clock::now();
        // A check that is shut out keeps its pass, so that this host can still replace a failing holder.
        is_paused = is_paused && is_shut_out(&check, &shared, &inbox).await;
        let mut answer = if is_paused { None } else { Some(prober.probe(check.timeout).await) };
        if matches!(answer, Some(Err(ProbeError::Failed(_)))) && !runs.has_failed() {
            is_paused = is_shut_out(&check, &shared, &inbox).await;
            answer.take_if(|_| is_paused);
        }

        let (passed, found) = match answer {
            None => (Some(true), PAUSED.to_owned()),
            Some(Ok(found)) => (Some(true), found),
            Some(Err(ProbeError::Failed(found))) => (Some(false), found),
            Some(Err(ProbeError::Unknown(found))) => (None, found),
        };
        let took = clock::now().since(began);

        if is_first && may_await_boot(&check, passed) && boot.is_under_way().await {
            if let Some(result) = empty_result(&check, began) {
                inbox.report(Event::CheckResult(result)).await;
            }
            sleep(BOOT_INTERVAL).await;
            continue;
        }
        is_first = false;

        let mut clues = if is_paused { Clues::default() } else { prober.clues() };
        if passed == Some(true) {
            passed_at = began;
        } else if clues.grace == Some(Grace::Reload) {
            let may_reopen = !runs.has_failed() && is_same_proxy(unit.as_deref(), passed_at).await;
            clues.grace.take_if(|_| !may_reopen);
        }
        let run = CheckRun { began, took, passed, found: found.into(), clues };

        let outcome = runs.end(&run, *lock(&shared.patience));
        match outcome {
            RunOutcome::Discarded => continue,
            RunOutcome::Counted => lock(&shared.results).add(run),
            RunOutcome::Reported(result) => {
                lock(&shared.results).add(run);
                inbox.report(Event::CheckResult(result)).await;
            }
        }

        draw = draw.wrapping_add(GOLDEN);
        let (now, interval) = (clock::now(), runs.pause());
        let is_one_of_few = shared.is_one_of_few.load(Ordering::Relaxed);
        let joins_tick = is_one_of_few && passed == Some(true) && interval.subsec_nanos() == 0;
        let pause =
            if joins_tick { until_tick(now, interval) } else { until_next(now, interval, draw) };
        tokio::select! {
            () = sleep(pause) => {}
            () = shared.wake.notified() => {}
            () = prober.changed() => {}
        }
    }
}

/// The pause to the next run: the interval, varied by `draw`, to the nearest common point.
fn until_next(now: Instant, interval: Duration, draw: u32) -> Duration {
    let spread = nanos(interval * JITTER / 100) * 2;
    let drawn = (u128::from(spread) * u128::from(draw)) >> u32::BITS;
    let pause = nanos(interval) - spread / 2 + u64::try_from(drawn).unwrap_or(spread);
    let slot = nanos((interval / SLOTS).min(LONGEST_SLOT)).max(1);
    let over = (now.nanos() + pause + slot / 2) % slot;
    Duration::from_nanos(pause + slot / 2 - over)
}

/// The pause to the last tick that is at most an eighth of a second after the interval.
fn until_tick(now: Instant, interval: Duration) -> Duration {
    (now + interval + TICK / 8).before(TICK).next_multiple(TICK).since(now)
}

fn nanos(of: Duration) -> u64 {
    u64::try_from(of.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_joins_the_tick_and_then_keeps_its_interval() {
        let at = |ms: u64| Instant::from_nanos(ms * 1_000_000);
        for (ended, next) in [(7002, 9000), (7600, 9000), (7999, 10_000)] {
            assert_eq!(at(ended) + until_tick(at(ended), 2 * TICK), at(next));
        }
    }

    #[test]
    fn runs_start_at_common_points_about_an_interval_apart() {
        let rows = [(20, 2), (100, 10), (500, 50), (1000, 100), (60_000, 100)];
        for (interval, slot) in rows.map(|(i, b)| (Duration::from_millis(i), b * 1_000_000)) {
            for n in 0..1000 {
                let now = Instant::from_nanos(1 << 40) + n * Duration::from_micros(777);
                let pause = until_next(now, interval, n.wrapping_mul(GOLDEN));
                assert_eq!((now + pause).nanos() % slot, 0);
                let about = interval * 7 / 8..=interval * 9 / 8;
                assert!(about.contains(&pause), "{interval:?}: {pause:?}");
            }
        }
    }
}
