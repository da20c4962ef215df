//! Controls a proxy that is a systemd unit, over D-Bus.
//!
//! A signal only means that something changed. The task then reads the whole state at once, so lost
//! or repeated signals do no harm. After a lost connection, the task reads the state again and
//! continues with the unanswered order.
//!
//! A pidfd reports the end of the main process before systemd does.

mod bus;
pub(crate) mod control;
mod jobs;
mod probe;
pub mod root_helper;
mod snapshot;
mod twin;

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _};
use vipd_data::event::{ProxyEvent, ProxyNotice, UnitJob};

use crate::process::pidfd::{self, Pidfd};
use crate::process::root::Verb;
use crate::proxy::{Deadline, GRACE, Orders, Report, Request, Settings, Target, boxed};
use crate::system::boot::Boot;

use bus::Session;
use control::order;
use snapshot::{ActiveState, Snapshot, start_failure};

/// The pause before the first new attempt to connect to systemd. Each further pause is twice as
/// long.
const RETRY: Duration = Duration::from_millis(100);
/// The longest pause.
const RETRY_MAX: Duration = Duration::from_secs(5);
/// The time limit for setting up a connection.
const SETUP: Duration = Duration::from_secs(5);
/// How long to wait for systemd to report how the main process ended. Only systemd knows whether
/// somebody has stopped the unit.
const END_STATUS_WAIT: Duration = Duration::from_secs(1);
/// How often a unit is read again while its repair would be silent.
const RECHECK: Duration = Duration::from_secs(2);

pub use bus::Bus;
pub use control::{Unmanageable, may_manage, why_not_startable, without_process};
pub(crate) use probe::UnitProbe;
pub use probe::{has_run_for, time_since_reload};

/// Handles one unit until the task is retired.
pub(super) async fn run(bus: Bus, name: String, orders: Orders, report: Report) {
    let mut unit = Unit {
        bus,
        name,
        orders,
        report,
        settings: Settings { start: GRACE, stop: GRACE, active_only: false },
        pending: None,
        retired: false,
        lost: None,
        last: None,
        last_run: Vec::new(),
        has_job_ended: false,
        start_job: None,
        dead: None,
        pidfd: None,
        awaits_thaw: false,
        boot: Boot::new(),
        reported: BTreeSet::new(),
    };
    while !(unit.retired && unit.pending.is_none()) {
        if unit.is_idle() {
            let request = unit.orders.next().await;
            unit.apply(request).await;
        } else if let Some(mut session) = unit.connect().await
            && let Err(why) = unit.serve(&mut session).await
        {
            unit.disconnect(&why).await;
        }
    }
}

#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
struct Unit {
    bus: Bus,
    name: String,
    orders: Orders,
    report: Report,
    settings: Settings,
    pending: Option<Pending>,
    retired: bool,
    /// Why there is no connection.
    lost: Option<Box<str>>,
    /// The last state that was read on this connection.
    last: Option<Snapshot>,
    /// The invocation of the unit that was last seen running.
    last_run: Vec<u8>,
    /// The main process whose end the pidfd reported before systemd did.
    dead: Option<u32>,
    /// A job of the unit has succeeded since the last state was read.
    has_job_ended: bool,
    /// The last start that vipd has ordered. Its end may be read long after the unit runs.
    start_job: Option<String>,
    pidfd: Option<(u32, Pidfd)>,
    /// vipd has left the unit alone, because it is frozen.
    awaits_thaw: bool,
    boot: Boot,
    reported: BTreeSet<ProxyNotice>,
}

/// A request that is still waiting for its reply.
struct Pending {
    target: Target,
    limit: Deadline,
    stage: Stage,
}

#[derive(Debug, PartialEq, Eq)]
enum Stage {
    /// Nothing was requested from systemd yet, or systemd already acts on its own.
    Due,
    /// systemd runs this job.
    JobRunning(Option<String>),
    /// The job ended with this result.
    JobEnded(String),
    /// After the time limit, all processes of this invocation of the unit were killed.
    Killed(Option<Vec<u8>>),
}

impl Unit {
    /// Whether there is no order and no interest in reports.
    fn is_idle(&self) -> bool {
        self.pending.is_none() && (self.report.muted || self.retired)
    }

    /// systemd sends no signal when a unit is disabled, unmasked or installed.
    fn awaits_silent_repair(&self) -> bool {
        let is_unknown = |last: &Snapshot| matches!(last.event(false), ProxyEvent::Unknown { .. });
        !self.reported.is_empty() || self.last.as_ref().is_some_and(is_unknown)
    }

    async fn apply(&mut self, request: Request) {
        self.settings = request.settings;
        self.retired |= request.retired;
        self.report.muted = !request.watched;
        if let Some(target) = request.target {
            let after = match target {
                Target::Start => self.settings.start,
                Target::Stop => self.settings.stop,
            };
            self.pending =
                Some(Pending { target, limit: Deadline::after(after), stage: Stage::Due });
        }
        if request.watch {
            self.report.last_reported = None;
            if let Some(why) = self.lost.clone() {
                self.report.state(ProxyEvent::Unknown { why }).await;
            }
        }
    }

    /// Connects, with as many attempts as necessary. `None` if there is nothing to do any more.
    async fn connect(&mut self) -> Option<Session> {
        let mut pause = RETRY;
        if self.lost.is_some() {
            self.handle_orders_during(tokio::time::sleep(pause)).await?;
        }
        loop {
            let open = Session::open(self.bus.clone(), self.name.clone());
            let why = match self.handle_orders_during(tokio::time::timeout(SETUP, open)).await? {
                Ok(Ok(session)) => return Some(session),
                Ok(Err(why)) => why,
                Err(_) => boxed(format!("systemd does not answer within {SETUP:?}")),
            };
            self.disconnect(&why).await;
            self.handle_orders_during(tokio::time::sleep(pause)).await?;
            pause = RETRY_MAX.min(pause * 2);
        }
    }

    /// Waits for `work`, and handles orders and their time limits meanwhile. `None` if there is
    /// nothing to do any more.
    async fn handle_orders_during<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        tokio::pin!(work);
        loop {
            if self.is_idle() {
                return None;
            }
            tokio::select! {
                done = &mut work => return Some(done),
                request = self.orders.next(), if !self.retired => self.apply(request).await,
                () = overdue(&mut self.pending) => {
                    let why = self.lost.clone().unwrap_or_else(|| boxed("systemd does not answer"));
                    self.answer_timeout(&why).await;
                }
            }
        }
    }

    async fn disconnect(&mut self, why: &str) {
        self.last = None;
        self.pidfd = None;
        self.dead = None;
        self.lost = Some(boxed(why));
        if let Some(pending) = &mut self.pending {
            pending.stage = Stage::Due;
        }
        self.report.state(ProxyEvent::Unknown { why: boxed(why) }).await;
    }

    /// Handles signals and orders until the connection is lost or there is nothing to do.
    async fn serve(&mut self, session: &mut Session) -> Result<(), Box<str>> {
        self.lost = None;
        self.refresh(session).await?;
        while !self.is_idle() {
            tokio::select! {
                request = self.orders.next(), if !self.retired => {
                    self.apply(request).await;
                    self.refresh(session).await?;
                }
                removed = session.jobs.next() => {
                    let removed = removed.ok_or("the connection to D-Bus is gone")?;
                    self.job_removed(&removed.path, &removed.result);
                    self.refresh(session).await?;
                }
                changed = session.changes.next() => {
                    changed.ok_or("the connection to D-Bus is gone")?;
                    while session.changes.next().now_or_never().flatten().is_some() {}
                    self.refresh(session).await?;
                }
                () = tokio::time::sleep(RECHECK), if self.awaits_silent_repair() => {
                    self.refresh(session).await?;
                }
                owner = session.owner.next() => {
                    // If systemd has only just joined, this session was opened with it.
                    owner.flatten().ok_or("systemd left D-Bus")?;
                }
                pid = process_ended(self.pidfd.as_ref()) => self.handle_end(session, pid).await?,
                () = overdue(&mut self.pending) => self.handle_timeout(session).await?,
            }
        }
        Ok(())
    }

    /// Reads the state and acts on it.
    async fn refresh(&mut self, session: &mut Session) -> Result<(), Box<str>> {
        let mut now = session.read().await?;
        if let Some(pid) = now.running().filter(|pid| *pid != 0)
            && self.bus == Bus::System
            && self.pidfd.as_ref().is_none_or(|(open, _)| *open != pid)
        {
            // Read the state again after opening the pidfd: if the process id is still the same,
            // the pidfd does not belong to a later process with the same id.
            let fd = pidfd::open(pid);
            now = session.read().await?;
            self.pidfd = fd.ok().filter(|_| now.running() == Some(pid)).map(|fd| (pid, fd));
        }
        self.evaluate(session, now).await
    }

    async fn evaluate(&mut self, session: &mut Session, now: Snapshot) -> Result<(), Box<str>> {
        let job = self.foreign_job(session, &now).await;
        let mut findings = now.findings(self.settings.active_only);
        if let Some(parts) = now.stand_ins(&session.id).filter(|parts| !parts.is_empty()) {
            findings.push(ProxyNotice::NoProcess(parts.join(" or ").into()));
        }
        if now.running().is_some() {
            findings.extend(twin::shared_address(&session.id).await.map(ProxyNotice::Twin));
        }
        self.awaits_thaw &= now.is_frozen;
        if self.reported.iter().any(|notice| !findings.contains(notice)) {
            self.reported.clear();
            self.report.notice(ProxyEvent::NoticesEnded).await;
        }
        for notice in findings {
            if self.reported.insert(notice.clone()) {
                self.report.notice(ProxyEvent::Notice(notice)).await;
            }
        }
        if self.dead.is_some_and(|pid| now.is_past_end_of(pid)) {
            self.dead = None;
        }
        self.dead = self.dead.or_else(|| self.last.as_ref()?.main_process_lost_in(&now));
        if now.running().is_some() {
            self.last_run.clone_from(&now.invocation);
        }
        let event = self.event(&now);
        let ended = self.last.as_ref().and_then(|last| last.end_before_restart(&now));
        self.last = Some(now.clone());
        match self.pending.as_ref().map(|p| p.target) {
            None => {
                if let Some(job) = job {
                    self.report.answer(ProxyEvent::Ordered(job)).await;
                }
                if let Some(how) = ended {
                    self.report.state(ProxyEvent::Stopped { how }).await;
                }
                self.report.state(event).await;
                Ok(())
            }
            Some(Target::Start) => self.start(session, &now, event).await,
            Some(Target::Stop) => self.stop(session, &now, event).await,
        }
    }

    /// The job of somebody else that has led to the state `now`.
    async fn foreign_job(&mut self, session: &mut Session, now: &Snapshot) -> Option<UnitJob> {
        if self.pending.is_none() && now.is_down() {
            // systemd has sent the end of the job before this state.
            if let Some(job) = session.jobs.latest().await {
                self.has_job_ended = self.is_foreign_success(&job.path, &job.result);
            }
        }
        let has_job_ended = std::mem::take(&mut self.has_job_ended);
        // After a crash, the job that has ended was a start or a reload.
        self.last
            .as_ref()?
            .job_before(now, has_job_ended && now.result != "signal" && now.result != "core-dump")
    }

    fn is_foreign_success(&self, job: &str, result: &str) -> bool {
        result == "done" && self.start_job.as_deref() != Some(job)
    }

    /// What a state of the unit means for the proxy.
    fn event(&self, now: &Snapshot) -> ProxyEvent {
        if self.awaits_thaw {
            let why = format!("it is frozen, until you run `systemctl thaw {}`", self.name);
            return ProxyEvent::Stuck { why: boxed(why) };
        }
        if now.has_failed_to_start(&self.last_run) {
            return ProxyEvent::Failed { why: now.end_reason() };
        }
        now.event(self.dead.is_some())
    }

    /// Takes the next step of a start.
    async fn start(
        &mut self,
        session: &Session,
        now: &Snapshot,
        event: ProxyEvent,
    ) -> Result<(), Box<str>> {
        let Some(Pending { stage, .. }) = &mut self.pending else { return Ok(()) };
        match event {
            ProxyEvent::Running { .. } => self.answer(event).await,
            ProxyEvent::Failed { .. } if *stage != Stage::Due => self.answer(event).await,
            // systemd may already start it (`Restart=`); another job would compete with that.
            ProxyEvent::Starting | ProxyEvent::Failed { .. } => {
                self.report.state(ProxyEvent::Starting).await;
            }
            ProxyEvent::Unknown { why } => self.answer(ProxyEvent::Failed { why }).await,
            ProxyEvent::Stopping
            | ProxyEvent::Stopped { .. }
            | ProxyEvent::Stuck { .. }
            | ProxyEvent::Notice { .. }
            | ProxyEvent::Ordered(_)
            | ProxyEvent::NoticesEnded => match stage {
                Stage::Due => {
                    if now.active == ActiveState::Failed {
                        // systemd refuses a start after a few failures. vipd has its own limits for
                        // that.
                        let _ = order(&self.bus, session, &self.name, Verb::ResetFailed).await;
                    }
                    match order(&self.bus, session, &self.name, Verb::Start).await? {
                        Ok(job) => {
                            self.start_job.clone_from(&job);
                            *stage = Stage::JobRunning(job);
                        }
                        Err(why) => self.answer(ProxyEvent::Failed { why }).await,
                    }
                }
                Stage::JobRunning(_) | Stage::Killed(_) => {}
                Stage::JobEnded(result) => {
                    let why = start_failure(result, now);
                    self.answer(ProxyEvent::Failed { why }).await;
                }
            },
        }
        Ok(())
    }

    /// Takes the next step of a stop.
    async fn stop(
        &mut self,
        session: &Session,
        now: &Snapshot,
        event: ProxyEvent,
    ) -> Result<(), Box<str>> {
        let Some(Pending { stage, .. }) = &mut self.pending else { return Ok(()) };
        if now.is_down() {
            self.answer(ProxyEvent::Stopped { how: now.end_reason() }).await;
            return Ok(());
        }

        // After a kill, systemd would refuse to thaw, start or stop it.
        if now.is_frozen && *stage == Stage::Due && !self.settings.active_only {
            self.awaits_thaw = true;
            self.answer(self.event(now)).await;
            return Ok(());
        }

        // Somebody has started the unit so soon after the kill that it was never seen down.
        if matches!(stage, Stage::Killed(Some(killed)) if *killed != now.invocation) {
            self.answer(ProxyEvent::Stopped { how: boxed("restarted") }).await;
            self.report.state(event).await;
            return Ok(());
        }

        // If the job ended and the unit still runs, it was started again.
        if matches!(stage, Stage::Due | Stage::JobEnded(_)) {
            match order(&self.bus, session, &self.name, Verb::Stop).await? {
                Ok(job) => *stage = Stage::JobRunning(job),
                Err(why) => {
                    self.answer(ProxyEvent::Stuck { why }).await;
                    return Ok(());
                }
            }
        }
        if event == ProxyEvent::Stopping {
            self.report.state(event).await;
        }
        Ok(())
    }

    fn job_removed(&mut self, job: &str, result: &str) {
        self.has_job_ended = self.pending.is_none() && self.is_foreign_success(job, result);
        if let Some(pending) = &mut self.pending
            && matches!(&pending.stage, Stage::JobRunning(Some(running)) if running == job)
        {
            pending.stage = Stage::JobEnded(result.to_owned());
        }
    }

    /// Handles an order that reached its time limit.
    async fn handle_timeout(&mut self, session: &Session) -> Result<(), Box<str>> {
        let Some(pending) = &mut self.pending else { return Ok(()) };
        if pending.target == Target::Stop && !matches!(pending.stage, Stage::Killed(_)) {
            pending.stage = Stage::Killed(self.last.as_ref().map(|last| last.invocation.clone()));
            pending.limit = Deadline::after(GRACE);
            if let Err(why) = order(&self.bus, session, &self.name, Verb::Kill).await? {
                tracing::warn!(
                    "{} did not stop in time, and killing it failed: {why}. Clients may still be \
                     connected to it. Run `systemctl kill -s KILL {0}`",
                    self.name
                );
            } else {
                // The order itself may have taken that long.
                pending.limit = Deadline::after(GRACE);
            }
            return Ok(());
        }

        // In a boot, the unit may wait for the network.
        let is_queued = self.last.as_ref().is_some_and(|last| last.active == ActiveState::Inactive);
        if pending.target == Target::Start && is_queued && self.boot.is_under_way().await {
            pending.limit = Deadline::after(self.settings.start);
            return Ok(());
        }

        let has_job = matches!(pending.stage, Stage::JobRunning(_));
        let state = match &self.last {
            Some(last) if has_job && last.active == ActiveState::Inactive => {
                "systemd waits for another unit first, which `systemctl list-jobs` shows".to_owned()
            }
            Some(last) => format!("{} ({})", last.active, last.sub),
            None => "unknown".to_owned(),
        };
        self.answer_timeout(&state).await;
        Ok(())
    }

    /// Answers an order that reached its time limit.
    async fn answer_timeout(&mut self, state: &str) {
        let answer = match self.pending.as_ref().map(|p| p.target) {
            None => return,
            Some(Target::Start) => ProxyEvent::Failed {
                why: boxed(format!("not started after {:?}: {state}", self.settings.start)),
            },
            Some(Target::Stop) => ProxyEvent::Stuck {
                why: boxed(format!("not stopped after {:?}: {state}", self.settings.stop)),
            },
        };
        self.answer(answer).await;
    }

    async fn answer(&mut self, answer: ProxyEvent) {
        self.pending = None;
        self.report.answer(answer).await;
        // The state after a refusal is already known; report only the next change.
        if let (Some(ProxyEvent::Failed { .. } | ProxyEvent::Stuck { .. }), Some(last)) =
            (&self.report.last_reported, &self.last)
        {
            self.report.last_reported = Some(self.event(last));
        }
    }

    /// Reports the end of the main process, if possible with systemd's description of it.
    async fn handle_end(&mut self, session: &mut Session, pid: u32) -> Result<(), Box<str>> {
        self.pidfd = None;
        self.dead = Some(pid);
        match tokio::time::timeout(END_STATUS_WAIT, session.read_after(pid)).await {
            Ok(now) => self.evaluate(session, now?).await,
            Err(_) => match self.last.clone() {
                Some(last) => self.evaluate(session, last).await,
                None => Ok(()),
            },
        }
    }
}

async fn overdue(pending: &mut Option<Pending>) {
    match pending {
        Some(pending) => pending.limit.wait().await,
        None => std::future::pending().await,
    }
}

async fn process_ended(pidfd: Option<&(u32, Pidfd)>) -> u32 {
    match pidfd {
        // If the pidfd cannot be watched, D-Bus alone reports the end.
        Some((pid, fd)) if fd.readable().await.is_ok() => *pid,
        _ => std::future::pending().await,
    }
}
