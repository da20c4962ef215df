//! What on this host could spoil a drain.

use std::time::Duration;

use vipd_data::event::drain::LONGEST_IN_SHUTDOWN;
use vipd_data::finding::Verdict;
use vipd_formats::config::{Config, Graceful};
use vipd_linux::net::cards;
use vipd_linux::process::root::list::List;
use vipd_linux::process::{program, shutdown_delay};
use vipd_linux::system::image;

use crate::preflight::Diagnosis;

/// How long systemd may take to answer.
const LIMIT: Duration = Duration::from_secs(5);
/// Before this version of systemd, root's `reboot`, `poweroff` and `shutdown` do not ask logind.
const REBOOT_ASKS_LOGIND_FROM: u32 = 251;
const ORDER_UNITS: &str =
    "order such units as \"Reboot without cutting connections\" in operations.md shows";

pub(super) async fn run_tests(config: &Config, vipd_runs: bool) -> Vec<Diagnosis> {
    let times = config.groups.iter().filter_map(|group| match config.graceful(group) {
        Graceful::On(time) => Some(time),
        Graceful::Off | Graceful::Ineffective(_) => None,
    });
    let Some(drain) = times.max() else { return Vec::new() };

    let mut results = Vec::new();
    if vipd_runs && List::is_installed() && !image::is_inside() {
        let granted = tokio::time::timeout(LIMIT, shutdown_delay::granted()).await;
        results.push(shutdown(drain.min(LONGEST_IN_SHUTDOWN), granted.ok().flatten()));

        let version = program::systemctl(&["--version"], LIMIT).await;
        results.extend(bypassed_logind(&version.unwrap_or_default()));
    }
    results.extend(large_receive(config));
    results
}

/// `delay` is for how long logind keeps this host up for vipd, if it does.
fn shutdown(drain: Duration, delay: Option<Duration>) -> Diagnosis {
    let seconds = drain.as_secs();
    let harm = "so an application that is started by a socket, or after multi-user.target, may \
                stop while it still has clients";
    let (text, fix) = match delay {
        Some(delay) if delay > drain => {
            let text = format!("everything keeps running during a drain of {seconds} s");
            return Diagnosis::good("shutdown", text);
        }
        Some(delay) => (
            format!("logind waits only {} s for a drain of {seconds} s, {harm}", delay.as_secs()),
            format!(
                "set InhibitDelayMaxSec={} in a file in /etc/systemd/logind.conf.d and restart \
                 systemd-logind, or {ORDER_UNITS}",
                seconds + 5
            ),
        ),
        None => (
            format!("logind does not keep this host up during a drain, {harm}"),
            format!("start dbus and systemd-logind, or {ORDER_UNITS}"),
        ),
    };
    Diagnosis::new("shutdown", Verdict::Note, text).fix(fix)
}

/// `version` is what `systemctl --version` has printed.
fn bypassed_logind(version: &str) -> Option<Diagnosis> {
    let number: u32 = version.split_whitespace().nth(1)?.parse().ok()?;
    if number >= REBOOT_ASKS_LOGIND_FROM {
        return None;
    }

    let text = format!(
        "with systemd {number}, `reboot`, `poweroff` and `shutdown` bypass logind, so an application \
         may stop while it still has clients. The tools of a hypervisor may run those, too"
    );
    let fix = format!("use `systemctl reboot` and `systemctl poweroff`, or {ORDER_UNITS}");
    Some(Diagnosis::new("shutdown", Verdict::Note, text).fix(fix))
}

/// The cards of this host that keep the other hosts from draining.
pub(super) fn large_receive(config: &Config) -> Vec<Diagnosis> {
    let groups = config.groups.iter().filter(|group| config.graceful(group).seconds().is_some());
    let addresses = groups.clone().flat_map(|group| &group.addresses);

    let mut interfaces = cards::near(&addresses.clone().map(|one| one.ip).collect::<Vec<_>>());
    interfaces.extend(groups.filter_map(|group| group.interface.clone()));
    interfaces.extend(addresses.filter_map(|one| one.interface.clone()));

    let diagnose = |card: String| {
        let text = format!(
            "{card} has large receive offload on, which would stall uploads during a drain. So a \
             move to this host resets the open connections"
        );
        let fix = format!(
            "run `ethtool -K {card} lro off` while this host is a backup, and also at each boot"
        );
        Diagnosis::new("drain", Verdict::Note, text).fix(fix)
    };
    interfaces.iter().flat_map(|name| cards::with_large_receive(name)).map(diagnose).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logind_must_wait_longer_than_the_drain() {
        let verdict = |delay: Option<u64>| {
            shutdown(Duration::from_secs(30), delay.map(Duration::from_secs)).verdict
        };
        assert_eq!(verdict(Some(35)), Verdict::Ok);
        assert_eq!((verdict(Some(30)), verdict(None)), (Verdict::Note, Verdict::Note));
    }

    #[test]
    fn only_an_old_systemd_gets_a_hint_about_reboot() {
        assert!(bypassed_logind("systemd 249 (249.11-0ubuntu3)\n+PAM").is_some());
        assert!(bypassed_logind("systemd 252 (252.39-1~deb12u1)\n+PAM").is_none());
        assert!(bypassed_logind("").is_none());
    }
}
