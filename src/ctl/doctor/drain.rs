//! What on this host could spoil a drain.

use std::fs;
use std::path::Path;
use std::time::Duration;

use vipd_core::node::event::drain::LONGEST_IN_SHUTDOWN;
use vipd_formats::config::{Config, Graceful};
use vipd_linux::process::root::list::List;
use vipd_linux::process::{program, shutdown_delay};
use vipd_linux::system::image;

use super::{Diagnosis, Verdict};

/// How long logind and ethtool may take to answer.
const LIMIT: Duration = Duration::from_secs(5);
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
    }
    for interface in hyper_v_interfaces(Path::new("/sys/class/net")) {
        let features = program::run(&["ethtool", "-k", &interface], LIMIT).await;
        results.extend(joined_segments(&interface, &features.unwrap_or_default()));
    }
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

fn hyper_v_interfaces(all: &Path) -> Vec<String> {
    let mut names = Vec::new();
    for interface in fs::read_dir(all).into_iter().flatten().flatten() {
        let driver = fs::read_link(interface.path().join("device/driver"));
        if driver.is_ok_and(|driver| driver.ends_with("hv_netvsc")) {
            names.push(interface.file_name().to_string_lossy().into_owned());
        }
    }
    names
}

/// Hyper-V's driver joins TCP segments into frames that are too large to be passed on.
fn joined_segments(interface: &str, features: &str) -> Option<Diagnosis> {
    if features.contains("large-receive-offload: off") {
        return None;
    }

    let text = format!(
        "{interface} is a Hyper-V card. While its large receive offload is on, uploads may stall \
         during a drain"
    );
    let fix = format!("run `ethtool -K {interface} lro off`, also at each boot");
    Some(Diagnosis::new("drain", Verdict::Note, text).fix(fix))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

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
    fn only_a_hyper_v_card_that_may_join_segments_gets_a_hint() {
        let all = std::env::temp_dir().join(format!("vipd-cards-{}", std::process::id()));
        for (name, driver) in [("eth0", "hv_netvsc"), ("eth1", "virtio_net")] {
            let device = all.join(name).join("device");
            fs::create_dir_all(&device).unwrap();
            symlink(format!("../../drivers/{driver}"), device.join("driver")).unwrap();
        }
        let found = hyper_v_interfaces(&all);
        fs::remove_dir_all(&all).unwrap();

        assert_eq!(found, ["eth0"]);
        assert!(joined_segments("eth0", "large-receive-offload: on\n").is_some());
        assert!(joined_segments("eth0", "large-receive-offload: off\n").is_none());
    }
}
