//! The state of a systemd unit at one moment, and what it means for the proxy.

use std::collections::BTreeMap;

use vipd_data::event::{ProxyEvent, ProxyNotice, UnitJob};
use vipd_data::status::Reported;
use vipd_formats::types::named;
use zbus::{OwnedObjectPath, OwnedVariant};

use crate::proxy::boxed;
use crate::system::cgroup::Cgroup;

use ActiveState::{Activating, Active, Deactivating, Refreshing, Reloading};
use LoadState::{Loaded, Merged, NotFound};

/// Whether systemd could read the file of a unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LoadState {
    Loaded,
    Merged,
    NotFound,
}

named!(LoadState {
    "loaded" => Loaded,
    "merged" => Merged,
    "not-found" => NotFound,
});

/// Whether a unit runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ActiveState {
    Active,
    Reloading,
    Refreshing,
    Activating,
    Deactivating,
    Inactive,
    Failed,
}

named!(ActiveState {
    "active" => Active,
    "reloading" => Reloading,
    "refreshing" => Refreshing,
    "activating" => Activating,
    "deactivating" => Deactivating,
    "inactive" => Inactive,
    "failed" => Failed,
});

/// A unit's properties at one moment.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Snapshot {
    pub(super) load: Reported<LoadState>,
    pub(super) active: Reported<ActiveState>,
    pub(super) sub: String,
    /// When it last became active, in microseconds of the wall clock. A reload does not change that.
    pub(super) active_since_us: u64,
    /// When its state last changed, in the same way. A reload counts.
    pub(super) changed_us: u64,
    pub(super) file: String,
    pub(super) triggered_by: Vec<String>,
    /// The units that start and stop with this one.
    pub(super) parts: Vec<String>,
    pub(super) is_oneshot: bool,
    pub(super) is_frozen: bool,
    pub(super) restarts_after_success: bool,
    pub(super) result: String,
    pub(super) has_refused_reload: bool,
    pub(super) invocation: Vec<u8>,
    /// How often systemd has restarted the unit by itself since its last start by request.
    pub(super) restarts: u32,
    /// Whether a job is queued or running.
    pub(super) busy: bool,
    /// Whether that job is a stop. It is read only while the unit does not run.
    pub(super) has_stop_job: bool,
    pub(super) pid: u32,
    pub(super) exit_code: i32,
    pub(super) exit_status: i32,
    /// Whether the host is shutting down, which stops every unit.
    pub(super) shutdown: bool,
}

impl Snapshot {
    pub(super) fn of(all: &BTreeMap<String, OwnedVariant>) -> Self {
        let number = |key| all.get(key).and_then(|v| i32::try_from(v).ok()).unwrap_or(0);
        let count = |key| all.get(key).and_then(|v| u32::try_from(v).ok()).unwrap_or(0);
        let time = |key| all.get(key).and_then(|v| u64::try_from(v).ok()).unwrap_or(0);
        Self {
            load: text(all, "LoadState").as_str().into(),
            active: text(all, "ActiveState").as_str().into(),
            sub: text(all, "SubState"),
            active_since_us: time("ActiveEnterTimestamp"),
            changed_us: time("StateChangeTimestamp"),
            file: text(all, "UnitFileState"),
            triggered_by: list(all, "TriggeredBy"),
            parts: list(all, "ConsistsOf"),
            is_oneshot: text(all, "Type") == "oneshot",
            is_frozen: text(all, "FreezerState").starts_with("frozen"),
            restarts_after_success: matches!(&*text(all, "Restart"), "always" | "on-success"),
            result: text(all, "Result"),
            has_refused_reload: text(all, "ReloadResult") == "exit-code",
            invocation: list(all, "InvocationID"),
            restarts: count("NRestarts"),
            busy: job(all).is_some(),
            has_stop_job: false,
            pid: count("MainPID"),
            exit_code: number("ExecMainCode"),
            exit_status: number("ExecMainStatus"),
            shutdown: false,
        }
    }

    /// The main process of a running unit, or 0 if it has none.
    pub(super) fn running(&self) -> Option<u32> {
        matches!(self.active.known(), Some(Active | Reloading | Refreshing)).then_some(self.pid)
    }

    /// Whether the unit is down, and no job or transition is in progress.
    pub(super) fn is_down(&self) -> bool {
        !self.busy
            && !matches!(self.active.known(), Some(Activating | Deactivating))
            && self.running().is_none()
    }

    /// Whether this state is from after the end of process `pid`.
    pub(super) fn is_past_end_of(&self, pid: u32) -> bool {
        self.active != Deactivating && self.running() != Some(pid)
    }

    /// The main process of this state, if it has ended in `next` while the unit is not down yet.
    pub(super) fn main_process_lost_in(&self, next: &Self) -> Option<u32> {
        self.running().filter(|pid| *pid != 0 && next.active == Deactivating && next.pid == 0)
    }

    /// Whether the last start failed, and systemd is about to try again (`Restart=`). `last_run` is
    /// the invocation that was last seen running.
    pub(super) fn has_failed_to_start(&self, last_run: &[u8]) -> bool {
        self.is_restarted_soon() && self.result != "success" && self.invocation != last_run
    }

    /// Whether the unit has ended, and systemd is about to start it again (`Restart=`).
    fn is_restarted_soon(&self) -> bool {
        self.sub.starts_with("auto-restart")
    }

    /// How the run of this state has ended, if systemd has replaced it by `next` or is about to.
    /// With `Restart=`, no state in between may say that the unit is down.
    pub(super) fn end_before_restart(&self, next: &Self) -> Option<Box<str>> {
        self.running()?;

        if next.is_restarted_soon() {
            Some(next.end_reason())
        } else {
            (next.restarts > self.restarts).then(|| boxed("restarted"))
        }
    }

    /// Whether its main process has ended in good order, and systemd will not start it again.
    ///
    /// The unit's result cannot tell. Debian's PostgreSQL has `success` after a kill, and fails after a clean
    /// end, because its `ExecStop=` finds no server.
    fn has_ended_cleanly(&self) -> bool {
        let is_clean = matches!(
            (self.exit_code, self.exit_status),
            (libc::CLD_EXITED, 0) | (libc::CLD_KILLED, libc::SIGTERM | libc::SIGINT)
        );
        let is_failure = matches!(&*self.result, "oom-kill" | "watchdog" | "timeout");
        let is_over = self.pid == 0 && self.running().is_none() && !self.busy;
        is_clean && is_over && !is_failure && !self.restarts_after_success
    }

    /// The job that has led from this state to `next`. A unit that crashes has none.
    /// `has_job_ended`: a job has succeeded in between; a quick one shows in neither state.
    pub(super) fn job_before(&self, next: &Self, has_job_ended: bool) -> Option<UnitJob> {
        if next.shutdown || self.has_stop_job || self.is_down() {
            return None;
        }
        let was_running = self.running().is_some();
        if next.has_stop_job || was_running && has_job_ended && next.is_down() {
            return Some(UnitJob::Stop);
        }
        if self.pid != 0 && next.has_ended_cleanly() {
            return Some(UnitJob::CleanExit);
        }

        let is_restarted =
            if next.running().is_some() { self.invocation != next.invocation } else { next.busy };
        (was_running && is_restarted && self.end_before_restart(next).is_none())
            .then_some(UnitJob::Restart)
    }

    pub(super) fn event(&self, dead: bool) -> ProxyEvent {
        let gone = if self.shutdown {
            ProxyEvent::Stopping
        } else {
            ProxyEvent::Stopped { how: self.end_reason() }
        };
        match (self.active.known(), self.load.known()) {
            _ if self.has_stop_job => ProxyEvent::Stopping,
            (Some(Deactivating), _) if self.busy => ProxyEvent::Stopping,
            (Some(Active | Reloading | Refreshing | Deactivating), _) if dead => gone,
            (Some(Active | Reloading | Refreshing), _) => ProxyEvent::Running { pid: self.pid },
            (Some(Activating), _) => ProxyEvent::Starting,
            (Some(Deactivating), _) => ProxyEvent::Stopping,
            // In the middle of a restart, the start is still queued.
            (_, Some(Loaded | Merged)) if self.busy && !self.shutdown => ProxyEvent::Starting,
            (_, Some(Loaded | Merged)) => gone,
            (_, Some(NotFound)) => ProxyEvent::Unknown { why: boxed("there is no such unit") },
            _ => ProxyEvent::Unknown { why: boxed(format!("the unit is {}", self.load)) },
        }
    }

    /// How the unit ended, in words.
    pub(super) fn end_reason(&self) -> Box<str> {
        boxed(match (&*self.result, self.exit_code) {
            ("exit-code" | "signal" | "core-dump", libc::CLD_EXITED) => {
                format!("exit status {}", self.exit_status)
            }
            ("exit-code" | "signal" | "core-dump", libc::CLD_KILLED | libc::CLD_DUMPED) => {
                format!("killed by signal {}", self.exit_status)
            }
            // The main process has no status if a command before it failed.
            ("exit-code", _) => "one of its commands has failed".to_owned(),
            ("success" | "", _) if self.running().is_some() || self.is_restarted_soon() => {
                "main process ended".to_owned()
            }
            ("success" | "", _) => "inactive".to_owned(),
            ("oom-kill", _) => "killed because memory ran out".to_owned(),
            ("timeout", _) => "systemd's own time limit".to_owned(),
            ("watchdog", _) => "systemd's watchdog".to_owned(),
            ("start-limit-hit", _) => "started too often for systemd (StartLimitBurst=)".to_owned(),
            (other, _) => other.to_owned(),
        })
    }

    /// The services that run in the place of this unit, if it has no process while it is active.
    pub(super) fn stand_ins(&self, name: &str) -> Option<Vec<String>> {
        let will_exit = self.is_oneshot && self.is_down() && !self.parts.is_empty();
        let is_empty = self.sub == "exited" || will_exit;
        if !is_empty || Cgroup::of_unit(name).is_ok_and(|own| own.has_process()) {
            return None;
        }
        Some(self.parts.iter().filter(|part| part.ends_with(".service")).cloned().collect())
    }

    /// Finds what would make the unit start against vipd's will, or keep it from starting.
    pub(super) fn findings(&self, active_only: bool) -> Vec<ProxyNotice> {
        let mut found = Vec::new();
        if active_only && matches!(&*self.file, "enabled" | "enabled-runtime") {
            found.push(ProxyNotice::Enabled);
        }
        if active_only && !self.triggered_by.is_empty() {
            found.push(ProxyNotice::TriggeredBy(self.triggered_by.join(" ").into()));
        }
        if self.has_refused_reload && self.running().is_some() {
            found.push(ProxyNotice::ReloadFailed);
        }
        found
    }
}

/// The job of a unit with these properties.
pub(super) fn job(all: &BTreeMap<String, OwnedVariant>) -> Option<OwnedObjectPath> {
    let (id, path) = <(u32, OwnedObjectPath)>::try_from(all.get("Job")?.clone()).ok()?;
    (id != 0).then_some(path)
}

pub(super) fn text(all: &BTreeMap<String, OwnedVariant>, key: &str) -> String {
    all.get(key).and_then(|v| <&str>::try_from(v).ok()).unwrap_or_default().to_owned()
}

pub(super) fn list<T>(all: &BTreeMap<String, OwnedVariant>, key: &str) -> Vec<T>
where
    Vec<T>: TryFrom<OwnedVariant>,
{
    all.get(key).and_then(|v| Vec::try_from(v.clone()).ok()).unwrap_or_default()
}

/// Why a start failed, from the result of its job.
pub(super) fn start_failure(result: &str, now: &Snapshot) -> Box<str> {
    match result {
        "done" if now.result == "success" => boxed("it ended at once: not a unit that stays up"),
        "done" | "failed" => now.end_reason(),
        "dependency" => boxed("a unit that it requires failed"),
        "canceled" => boxed("a unit that it is bound to stopped, or a program cancelled the start"),
        "skipped" => boxed("a Condition= of the unit is not met"),
        other => boxed(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unit(active: &str, result: &str, code: i32, status: i32) -> Snapshot {
        Snapshot {
            load: "loaded".into(),
            active: active.into(),
            result: result.into(),
            exit_code: code,
            exit_status: status,
            ..Snapshot::default()
        }
    }

    #[test]
    fn the_end_of_a_unit_is_described() {
        let cases = [
            (unit("inactive", "success", 0, 0), "inactive"),
            (unit("failed", "exit-code", libc::CLD_EXITED, 7), "exit status 7"),
            (unit("failed", "signal", libc::CLD_KILLED, 9), "killed by signal 9"),
            (unit("deactivating", "core-dump", libc::CLD_DUMPED, 11), "killed by signal 11"),
            (unit("active", "success", 0, 0), "main process ended"),
            (unit("failed", "protocol", 0, 0), "protocol"),
        ];
        for (unit, how) in cases {
            assert_eq!(&*unit.end_reason(), how, "{unit:?}");
        }
    }

    #[test]
    fn a_unit_with_a_dead_main_process_is_reported_as_stopped() {
        let mut up = unit("active", "success", 0, 0);
        up.pid = 7;
        assert_eq!(up.event(false), ProxyEvent::Running { pid: 7 });
        assert!(matches!(up.event(true), ProxyEvent::Stopped { .. }));
        assert_eq!(unit("activating", "", 0, 0).event(true), ProxyEvent::Starting);
        assert_eq!(unit("deactivating", "", 0, 0).event(false), ProxyEvent::Stopping);
        let mut restarted = unit("inactive", "success", 0, 0);
        restarted.busy = true;
        assert_eq!(restarted.event(false), ProxyEvent::Starting);
        let mut none = unit("inactive", "", 0, 0);
        none.load = "not-found".into();
        assert!(matches!(none.event(false), ProxyEvent::Unknown { .. }));
    }

    /// systemd may try for a long time. The first failure is reported at once.
    #[test]
    fn a_start_that_systemd_repeats_has_failed_but_a_crash_is_no_failed_start() {
        let mut unit = unit("activating", "exit-code", libc::CLD_EXITED, 1);
        (unit.sub, unit.invocation) = ("auto-restart".into(), vec![2]);
        assert!(unit.has_failed_to_start(&[1]));
        assert!(!unit.has_failed_to_start(&[2]), "it ran and crashed");
        unit.sub = "start-pre".into();
        assert!(!unit.has_failed_to_start(&[1]), "the next attempt is under way");
    }

    #[test]
    fn a_crash_is_reported_even_if_systemd_restarts_the_unit_at_once() {
        let mut up = unit("active", "success", 0, 0);
        (up.pid, up.invocation) = (7, vec![1]);
        let mut waits = unit("activating", "signal", libc::CLD_KILLED, 9);
        (waits.sub, waits.invocation) = ("auto-restart".into(), vec![1]);
        assert_eq!(up.end_before_restart(&waits).as_deref(), Some("killed by signal 9"));
        let mut starts = unit("activating", "success", 0, 0);
        (starts.sub, starts.invocation, starts.restarts) = ("start".into(), vec![2], 1);
        assert_eq!(waits.end_before_restart(&starts), None, "each crash counts once");
        assert_eq!(up.end_before_restart(&starts).as_deref(), Some("restarted"));
        let mut again = up.clone();
        assert_eq!(up.end_before_restart(&again), None);
        (again.pid, again.invocation, again.restarts) = (8, vec![2], 1);
        assert_eq!(up.end_before_restart(&again).as_deref(), Some("restarted"));
        // An operator restarts it: first it stops, which is no crash.
        assert_eq!(up.end_before_restart(&unit("deactivating", "success", 0, 0)), None);
    }

    #[test]
    fn a_stop_and_a_restart_are_told_from_a_crash() {
        let up = unit("active", "success", 0, 0);
        let down = unit("inactive", "success", 0, 0);
        assert_eq!(up.job_before(&down, true), Some(UnitJob::Stop));
        assert_eq!(up.job_before(&down, false), None, "it has ended by itself, with status 0");
        let restarting = Snapshot { busy: true, ..unit("deactivating", "success", 0, 0) };
        assert_eq!(up.job_before(&restarting, false), Some(UnitJob::Restart));
        let stopping = Snapshot { has_stop_job: true, ..restarting };
        assert_eq!(up.job_before(&stopping, false), Some(UnitJob::Stop));
        assert_eq!(stopping.job_before(&down, true), None, "it is reported once");
        assert_eq!(up.job_before(&Snapshot { shutdown: true, ..stopping }, false), None);
        assert_eq!(up.job_before(&up, true), None, "a reload");
        let again = Snapshot { invocation: vec![2], ..up.clone() };
        assert_eq!(up.job_before(&again, true), Some(UnitJob::Restart));
        assert_eq!(up.job_before(&Snapshot { restarts: 1, ..again }, true), None, "Restart=");
    }

    #[test]
    fn a_clean_end_is_told_from_a_crash_by_the_status_of_the_process() {
        let up = Snapshot { pid: 7, ..unit("active", "success", 0, 0) };
        let says_it_stops = Snapshot { pid: 7, ..unit("deactivating", "success", 0, 0) };
        let clean = unit("inactive", "success", libc::CLD_EXITED, 0);

        for (before, after, is_clean) in [
            (&up, clean.clone(), true),
            (&says_it_stops, clean.clone(), true),
            (&up, unit("failed", "exit-code", libc::CLD_EXITED, 0), true),
            (&up, unit("deactivating", "success", libc::CLD_KILLED, libc::SIGTERM), true),
            (&up, unit("inactive", "success", libc::CLD_KILLED, libc::SIGKILL), false),
            (&up, unit("failed", "oom-kill", libc::CLD_EXITED, 0), false),
            (&up, Snapshot { restarts_after_success: true, ..clean.clone() }, false),
            (&clean, clean.clone(), false),
        ] {
            let job = before.job_before(&after, false);
            assert_eq!(job == Some(UnitJob::CleanExit), is_clean, "{after:?}");
        }
    }

    #[test]
    fn units_that_systemd_would_start_itself_are_found() {
        let mut unit = unit("inactive", "", 0, 0);
        unit.file = "enabled".into();
        assert_eq!(unit.findings(true).len(), 1);
        assert_eq!(unit.findings(false).len(), 0);
        unit.triggered_by = vec!["a.socket".into()];
        assert_eq!(unit.findings(true).len(), 2);
    }

    #[test]
    fn a_proxy_stopped_by_a_shutdown_of_the_host_has_not_failed() {
        let mut unit = unit("inactive", "success", 0, 0);
        assert!(matches!(unit.event(true), ProxyEvent::Stopped { .. }));
        unit.shutdown = true;
        for state in ["inactive", "deactivating", "active"] {
            unit.active = state.into();
            assert_eq!(unit.event(true), ProxyEvent::Stopping, "{state}");
        }
    }
}
