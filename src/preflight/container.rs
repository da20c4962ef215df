//! Tests whether the engine gives the container what the daemon, its checks and its scripts need.

use std::path::Path;

use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use rustix::thread::{CapabilitySet, capability_is_in_bounding_set};
use vipd_data::finding::Verdict;
use vipd_formats::config::{Check, Config, Probe, ProxyKind};
use vipd_linux::process::root::scripts::PATH;
use vipd_linux::system::{file, image};

use super::programs::{self, Program};
use super::{Diagnosis, Preflight};

/// The mounts that an engine makes for the container alone.
const OWN_MOUNTS: [&str; 3] = ["/", "/run", "/tmp"];

/// Finds the checks and scripts that work on the host, but not in this container.
pub(super) fn run_tests(tests: &Preflight, config: &Config) -> Vec<Diagnosis> {
    if !image::is_inside() {
        return Vec::new();
    }
    let verdict = tests.fault(Verdict::Warning);
    let mut proxies = config.groups.iter().flat_map(|group| &group.proxy);
    let has_proxy_inside = proxies.any(|proxy| matches!(proxy.what, ProxyKind::Command { .. }));
    let checks = config.checks.iter().filter_map(|one| blind_check(one, has_proxy_inside, verdict));
    let scripts = programs::all(config).filter_map(|one| missing_interpreter(&one, verdict));
    checks.chain(scripts).collect()
}

fn blind_check(check: &Check, has_proxy_inside: bool, verdict: Verdict) -> Option<Diagnosis> {
    let result = |verdict, why: &str| {
        Diagnosis::new("check", verdict, format!("check {}: {why}", check.name))
    };
    let by_port = "test the service by its port";
    let (path, verdict) = match &check.what {
        Probe::Unit(_) => {
            return Some(result(verdict, "a container cannot run a `unit` check").fix(by_port));
        }
        Probe::Progress(_) => {
            return Some(result(verdict, "a container cannot run a `progress` check").fix(by_port));
        }
        Probe::Process(_) | Probe::Haproxy { .. } if has_proxy_inside => return None,
        Probe::Process(_) if has_own_processes() => {
            return Some(
                result(verdict, "this container sees only its own processes").fix(by_port),
            );
        }
        Probe::Process(path) | Probe::Haproxy { socket: path, .. } => (path, verdict),
        // The operator may mean a file in the container.
        Probe::File { path, .. } => (path, Verdict::Warning),
        Probe::Tcp(_)
        | Probe::Http(_)
        | Probe::WebServer(_)
        | Probe::Dns(_)
        | Probe::Patroni(_)
        | Probe::Postgresql(_)
        | Probe::Interface(_)
        | Probe::Neighbour(_)
        | Probe::Ping(_)
        | Probe::BuiltIn(_)
        | Probe::Run { .. } => return None,
    };
    let why = format!("this container does not see its host's {}", path.display());
    let fix = "mount that directory into the container, or use a path in /etc/vipd";
    (!path.exists() && !is_mounted(path)).then(|| result(verdict, &why).fix(fix))
}

fn has_own_processes() -> bool {
    file::read_text(Path::new("/proc/1/comm"), file::STATE).is_ok_and(|name| name == "vipd\n")
}

/// Whether `path` would be in a directory of the host. In doubt, it is.
fn is_mounted(path: &Path) -> bool {
    let mount_of = |path: &Path| {
        statx(CWD, path, AtFlags::empty(), StatxFlags::MNT_ID).ok().map(|about| about.stx_mnt_id)
    };
    let Some(mount) = path.ancestors().find_map(mount_of) else { return true };
    OWN_MOUNTS.iter().all(|own| mount_of(Path::new(own)) != Some(mount))
}

/// Without its interpreter, a script fails with an error that seems to deny the script itself.
fn missing_interpreter(program: &Program<'_>, verdict: Verdict) -> Option<Diagnosis> {
    let script = file::read_text(Path::new(program.argv.first()?), file::STATE).ok()?;
    let mut words = script.strip_prefix("#!")?.lines().next()?.split_whitespace();
    let mut interpreter = words.next()?;
    if interpreter.ends_with("/env") {
        interpreter = words.find(|word| !word.starts_with('-') && !word.contains('='))?;
    }
    // `join` replaces the directory if the interpreter is an absolute path.
    if PATH.split(':').any(|dir| Path::new(dir).join(interpreter).exists()) {
        return None;
    }
    let text = format!("it needs {interpreter}, which the image lacks");
    Some(program.result(verdict, &text).fix("write the script for /bin/sh, which is BusyBox"))
}

/// A result if the container lacks `CAP_BPF`. A trial of the gate does not always show that: it also
/// succeeds with `CAP_SYS_ADMIN`, which the daemon gives up.
pub(super) fn missing_capability(verdict: Verdict, effect: &str) -> Option<Diagnosis> {
    if !image::is_inside() || capability_is_in_bounding_set(CapabilitySet::BPF) != Ok(false) {
        return None;
    }
    let text = format!("{effect}: this container lacks the capability BPF");
    Some(Diagnosis::new("kernel", verdict, text).fix(
        "add that capability; SYS_ADMIN does not replace it. Docker 20.10 does not know it, so \
         upgrade Docker or install vipd's package",
    ))
}
