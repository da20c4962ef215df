//! Has systemd replace keepalived with vipd, or vipd with keepalived.

use std::fs;
use std::path::Path;
use std::time::Duration;

use vipd_linux::process::program;
use vipd_linux::system::file;

use crate::ctl::failure::Failure;
use crate::ctl::properties::Properties;
use crate::ctl::{BLOCK_DROP_IN, LVS_DROP_IN, is_keepalived_restrained};

use super::install::write_file;
use super::sources::USUAL_FILE;

pub(super) const VIPD: &str = "vipd.service";
pub(super) const KEEPALIVED: &str = "keepalived.service";
/// The configuration with which keepalived does only LVS.
pub(super) const LVS_FILE: &str = "/etc/vipd/keepalived-lvs.conf";
/// Of all files with presets, the one with the first name decides.
const PRESET: &str = "/run/systemd/system-preset/00-0-vipd-migrate.preset";
/// Longer than systemd waits for a service to stop.
const LIMIT: Duration = Duration::from_mins(2);

/// The conditions follow vipd's unit, so an interrupted migration or a removed vipd blocks nothing.
const BLOCK: &str = "\
# keepalived must not start while vipd is enabled or runs. `vipctl migrate --undo` removes this file.
[Unit]
ConditionPathExists=!/etc/systemd/system/multi-user.target.wants/vipd.service
ConditionPathExists=!/run/vipd/vipd.sock
";

/// The state of a service.
#[derive(Clone, Debug, Default)]
pub(super) struct Unit {
    pub(super) is_installed: bool,
    pub(super) is_enabled: bool,
    /// A unit that is not enabled may also start at boot, as a static one does.
    pub(super) is_disabled: bool,
    pub(super) state: State,
    /// How often systemd has started it again by itself.
    pub(super) restarts: u32,
    pid: u32,
    /// The path of its program.
    program: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum State {
    Running,
    Failed,
    #[default]
    Stopped,
    /// It starts or stops.
    Changing,
}

pub(super) async fn properties(unit: &str, names: &str) -> Result<Properties, String> {
    Properties::read(Some(unit), names, LIMIT).await
}

async fn systemctl(arguments: &[&str]) -> Result<String, String> {
    program::systemctl(&[&["--no-ask-password"], arguments].concat(), LIMIT).await
}

impl Unit {
    pub(super) async fn read(name: &str) -> Result<Self, String> {
        let shown =
            properties(name, "LoadState,UnitFileState,ActiveState,NRestarts,MainPID,ExecStart")
                .await?;
        let program = shown.get("ExecStart").split(' ').find_map(|word| word.strip_prefix("path="));
        Ok(Self {
            is_installed: shown.get("LoadState") == "loaded",
            is_enabled: shown.get("UnitFileState") == "enabled",
            is_disabled: shown.get("UnitFileState") == "disabled",
            state: match shown.get("ActiveState") {
                "active" | "reloading" => State::Running,
                "failed" => State::Failed,
                "inactive" => State::Stopped,
                _ => State::Changing,
            },
            restarts: shown.get("NRestarts").parse().unwrap_or(0),
            pid: shown.get("MainPID").parse().unwrap_or(0),
            program: program.unwrap_or_default().to_owned(),
        })
    }
}

/// Both services of this host.
#[derive(Clone, Debug)]
pub(super) struct Units {
    pub(super) vipd: Unit,
    pub(super) keepalived: Unit,
}

impl Units {
    pub(super) async fn read() -> Result<Self, Failure> {
        let failed = |why| Failure::Other(format!("this command needs systemd: {why}"));
        let vipd = Unit::read(VIPD).await.map_err(failed)?;
        let keepalived = Unit::read(KEEPALIVED).await.map_err(failed)?;
        for (name, unit) in [(VIPD, &vipd), (KEEPALIVED, &keepalived)] {
            if !unit.is_installed {
                return Err(Failure::Other(format!(
                    "{name} is missing or masked on this host, so nothing was changed. This command \
                     needs the units of both programs. Without them, `vipctl import` converts the files"
                )));
            }
        }
        Ok(Self { vipd, keepalived })
    }

    /// The arguments of the running keepalived.
    fn arguments(&self) -> Vec<String> {
        let line = fs::read(format!("/proc/{}/cmdline", self.keepalived.pid)).unwrap_or_default();
        String::from_utf8_lossy(&line).split('\0').skip(1).map(str::to_owned).collect()
    }

    /// Whether keepalived runs with its own configuration.
    pub(super) fn keepalived_serves(&self) -> bool {
        self.keepalived.state == State::Running && !self.arguments().iter().any(|a| a == LVS_FILE)
    }

    /// Whether this host is as it was before the migration.
    pub(super) fn is_unmigrated(&self) -> bool {
        let is_vipd_off = !self.vipd.is_enabled && self.vipd.state == State::Stopped;
        let is_keepalived_on = self.keepalived.is_enabled && self.keepalived_serves();
        is_vipd_off && is_keepalived_on && !is_keepalived_restrained()
    }

    /// The file of the keepalived that serves.
    pub(super) fn keepalived_file(&self, host: &str) -> Result<Option<String>, Failure> {
        if !self.keepalived_serves() {
            return Ok(None);
        }
        let arguments = self.arguments();
        let id = option(&arguments, "-i", "--config-id");
        let has_other_id = id.is_some_and(|id| Some(id) != host.split('.').next());
        if has_other_id || option(&arguments, "-s", "--namespace").is_some() {
            return Err(Failure::Other(
                "keepalived runs with --config-id or --namespace, which this command cannot follow. \
                 Nothing was changed. Convert the files with `vipctl import`"
                    .to_owned(),
            ));
        }
        Ok(Some(option(&arguments, "-f", "--use-file").unwrap_or(USUAL_FILE).to_owned()))
    }

    /// Makes vipd the program of this host, and starts it without waiting. With `has_lvs`, keepalived
    /// goes on without VRRP.
    pub(super) async fn switch_to_vipd(&self, has_lvs: bool) -> Result<(), String> {
        if has_lvs {
            let program = &self.keepalived.program;
            let text = format!(
                "# vipd holds the addresses. `vipctl migrate --undo` removes this file.\n[Service]\n\
                 Type=simple\nExecStart=\nExecStart={program} --dont-fork --check --use-file {LVS_FILE}\n"
            );
            // This comes first, so that no boot starts two programs for VRRP.
            write_file(Path::new(LVS_DROP_IN), 0o644, text.as_bytes())
                .map_err(|e| e.to_string())?;
        } else {
            write_file(Path::new(BLOCK_DROP_IN), 0o644, BLOCK.as_bytes())
                .map_err(|e| e.to_string())?;
        }
        enable(true, has_lvs).await?;
        systemctl(&[if has_lvs { "restart" } else { "stop" }, KEEPALIVED]).await?;
        // Only a unit that is loaded has anything to reset.
        let _ = systemctl(&["reset-failed", VIPD]).await;
        systemctl(&["restart", "--no-block", VIPD]).await.map(drop)
    }
}

/// Makes keepalived the program of this host again, and starts it.
pub(super) async fn switch_to_keepalived() -> Result<(), String> {
    enable(false, true).await?;
    stop_vipd().await?;
    // The clean-up of a failed vipd removes the virtual addresses, so it must be over before keepalived
    // adds them.
    let is_serving = Units::read().await.is_ok_and(|units| units.keepalived_serves());
    if !is_serving {
        // It fails if vipd cannot run at all, and then there is nothing to remove.
        let _ = systemctl(&["start", "vipd-cleanup.service"]).await;
    }
    stop_vipd().await?;
    for drop_in in [LVS_DROP_IN, BLOCK_DROP_IN] {
        file::remove(Path::new(drop_in)).map_err(|e| format!("cannot remove {drop_in}: {e}"))?;
    }
    systemctl(&["daemon-reload"]).await?;
    let _ = systemctl(&["reset-failed", KEEPALIVED, VIPD, "vipd-cleanup.service"]).await;
    systemctl(&[if is_serving { "start" } else { "restart" }, KEEPALIVED]).await.map(drop)
}

/// Stops vipd, and the timer that would start it again. If vipd fails while it stops, systemd starts
/// that timer, which cancels an order to stop it. So the timer comes second.
async fn stop_vipd() -> Result<(), String> {
    systemctl(&["stop", VIPD]).await?;
    systemctl(&["stop", "vipd-retry@vipd.timer"]).await.map(drop)
}

/// Enables or disables both services in one request to systemd, so that no interruption leaves both
/// enabled, or neither. Only a preset can do that.
async fn enable(vipd: bool, keepalived: bool) -> Result<(), String> {
    let verb = |is_on: bool| if is_on { "enable" } else { "disable" };
    let text = format!("{} {VIPD}\n{} {KEEPALIVED}\n", verb(vipd), verb(keepalived));
    write_file(Path::new(PRESET), 0o644, text.as_bytes()).map_err(|e| e.to_string())?;
    let done = systemctl(&["preset", VIPD, KEEPALIVED]).await;
    // It is gone after a boot anyway.
    let _ = file::remove(Path::new(PRESET));
    done?;
    if let Ok(dir) = fs::File::open("/etc/systemd/system/multi-user.target.wants") {
        let _ = dir.sync_all();
    }
    let (one, other) = (Unit::read(VIPD).await?, Unit::read(KEEPALIVED).await?);
    if (one.is_enabled, other.is_enabled) == (vipd, keepalived) {
        Ok(())
    } else {
        Err(format!("systemd did not {} {VIPD} and {} {KEEPALIVED}", verb(vipd), verb(keepalived)))
    }
}

/// The last lines that vipd has logged.
pub(super) async fn log_of_vipd() -> String {
    let argv = ["journalctl", "--no-pager", "--quiet", "--output=cat", "--lines=8", "--unit", VIPD];
    let log = program::run(&argv, Duration::from_secs(10)).await.unwrap_or_default();
    // An old systemd ignores the newer keys of the unit. That is harmless, but would look like the cause.
    log.split_inclusive('\n').filter(|line| !line.contains("Unknown key")).collect()
}

/// The value of an option, in any of the forms that getopt accepts.
fn option<'a>(arguments: &'a [String], short: &str, long: &str) -> Option<&'a str> {
    let mut words = arguments.iter();
    while let Some(word) = words.next() {
        if word == short || word == long {
            return words.next().map(String::as_str);
        }
        let joined = word.strip_prefix(long).and_then(|rest| rest.strip_prefix('='));
        if let Some(value) = joined.or(word.strip_prefix(short)) {
            return Some(value);
        }
    }
    None
}
