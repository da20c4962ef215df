//! Tests whether vipd can work with the systemd of this host, and with the units of its proxies.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use nix::unistd::geteuid;
use vipd_data::finding::Verdict;
use vipd_formats::config::{Config, Probe, ProxyKind};
use vipd_linux::process::program::systemctl;
use vipd_linux::proxy::{Unmanageable, may_manage, without_process};
use vipd_linux::system::rights::DAEMON;
use vipd_linux::system::trust;

use super::{Diagnosis, Preflight, Purpose};

/// The oldest version that knows the capabilities and the sandbox of vipd's units.
const OLDEST: u32 = 247;
/// Exists if systemd has booted this host.
const BOOTED: &str = "/run/systemd/system";
/// How long `systemctl` may take to print its version.
const LIMIT: Duration = Duration::from_secs(5);

pub(super) async fn run_tests(tests: &Preflight) -> Vec<Diagnosis> {
    let mut found = Vec::new();
    if tests.member.is_some() && tests.purpose != Purpose::Apply {
        found.extend(too_old().await);
    }
    let Some(config) = tests.node().map(|me| tests.config.on_node(me)) else { return found };
    // The proxy may be installed after `check`, and D-Bus may be away for a moment.
    let verdict = tests.fault(Verdict::Warning);
    // Other users cannot find out what polkit allows vipd.
    let has_rights = || geteuid().is_root() || trust::uid(DAEMON) == Some(geteuid().as_raw());
    if tests.purpose != Purpose::Check || has_rights() {
        found.extend(join_all(units(&config).map(|unit| unit_access(unit, verdict))).await);
    }
    if tests.purpose != Purpose::Apply {
        found.extend(join_all(watched_units(&config).map(empty_unit)).await.into_iter().flatten());
    }
    found
}

/// The first proxy that vipd could not manage. If systemd does not answer, that shows nothing.
pub(super) async fn unusable_unit(config: &Config) -> Option<String> {
    for unit in units(config) {
        match may_manage(unit).await {
            Ok(()) | Err(Unmanageable::NoAnswer(_) | Unmanageable::NoHelper(_)) => {}
            Err(why) => return Some(format!("vipd cannot start or stop {unit}: {why}")),
        }
    }
    None
}

/// The units of the proxies and of the checks.
fn watched_units(config: &Config) -> impl Iterator<Item = &str> {
    let mut all: BTreeSet<_> = units(config).collect();
    for check in &config.checks {
        if let Probe::Unit(unit) = &check.what {
            all.insert(unit);
        } else if let Probe::Progress(what) = &check.what {
            all.insert(&what.unit);
        }
    }
    all.into_iter()
}

/// A warning if a unit stays active whatever becomes of the service, as `postfix.service` does.
async fn empty_unit(unit: &str) -> Option<Diagnosis> {
    let parts = without_process(unit).await?;
    let text = format!(
        "{unit} has no process, so its state does not show whether the service runs. If that ends, \
         clients get no answer"
    );
    let fix = if parts.is_empty() {
        "name the unit that has the process, or add a check of the service's port".to_owned()
    } else {
        format!("name {} instead", parts.join(" or "))
    };
    Some(Diagnosis::new("proxy", Verdict::Warning, text).fix(fix))
}

/// The systemd units of proxies that vipd starts and stops.
fn units(config: &Config) -> impl Iterator<Item = &str> {
    let mut units: Vec<_> = config
        .groups
        .iter()
        .filter_map(|group| match &group.proxy.as_ref()?.what {
            ProxyKind::Unit(unit) => Some(unit.as_str()),
            ProxyKind::Command { .. } => None,
        })
        .collect();
    units.sort_unstable();
    units.dedup();
    units.into_iter()
}

/// Whether vipd may manage a unit. This sends a signal that changes nothing. `unknown` is the
/// verdict if the unit is missing, or if systemd does not answer.
async fn unit_access(unit: &str, unknown: Verdict) -> Diagnosis {
    let Err(why) = may_manage(unit).await else {
        return Diagnosis::good("proxy", format!("vipd has the right to start and stop {unit}"));
    };
    let text = |why: &str| format!("vipd cannot start or stop {unit}: {why}");
    let verdict = match why {
        Unmanageable::NoAnswer(_) if !Path::new(BOOTED).exists() => {
            return Diagnosis::bad("proxy", text("systemd does not run on this host")).fix(
                "let vipd run the proxy itself: write `command` instead of `unit` in `proxy`",
            );
        }
        Unmanageable::Missing | Unmanageable::Masked | Unmanageable::NoAnswer(_) => unknown,
        Unmanageable::NotListed(_) | Unmanageable::NoHelper(_) | Unmanageable::Refused(_) => {
            Verdict::Error
        }
    };
    Diagnosis::new("proxy", verdict, text(&why.to_string())).fix(why.remedy(unit))
}

/// A result if this host runs a systemd that is too old.
async fn too_old() -> Option<Diagnosis> {
    if !Path::new(BOOTED).exists() {
        return None;
    }
    judge_version(&systemctl(&["--version"], LIMIT).await.ok()?)
}

/// Judges the output of `systemctl --version`.
fn judge_version(printed: &str) -> Option<Diagnosis> {
    let word = printed.split_whitespace().nth(1)?;
    let version = word.parse().ok().filter(|version: &u32| *version < OLDEST)?;
    let text = format!(
        "this host has systemd {version}, but the units of vipd need {OLDEST} or later: older ones \
         do not know all of their capabilities and system calls"
    );
    Some(Diagnosis::bad("systemd", text).fix(
        "upgrade the system (Debian 11, Ubuntu 22.04, RHEL 9), or start `vipd` as root without its \
         units",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_version_that_is_known_to_be_too_old_is_an_error() {
        let old = judge_version("systemd 239 (239-82.el8)\n+PAM +AUDIT\n").unwrap();
        assert!(old.verdict == Verdict::Error && old.text.contains("systemd 239"), "{old:?}");
        for printed in ["systemd 247 (247.3-7+deb11u5)\n", "systemd 257 (257.8-1)\n", "", "a b"] {
            assert_eq!(judge_version(printed), None, "{printed}");
        }
    }
}
