//! Keeps the times of a file as patient as its groups. Those that are written only get warnings, because
//! such files work.

use std::time::Duration;

use crate::config::sections::FileKeys;
use crate::config::sections::group::GroupKeys;
use crate::config::value::show;
use crate::config::{Diagnostic, Lease};
use crate::types::Version;

use super::safety;

const LONGEST_SECONDS: u64 = 60;

/// Gives the watchdog and BGP times that ride out the same pauses as the groups, unless the file has others.
pub(in crate::config) fn derive_times(file: &mut FileKeys) {
    if let (Some(time), Some(watchdog)) = (derived_watchdog_time(file), &mut file.watchdog) {
        watchdog.timeout.or(time.max(watchdog.timeout.value()));
    }
    if let (Some(lease), Some(bgp)) = (file.written_lease(), &mut file.bgp) {
        bgp.hold_time.or(Duration::from_secs(hold_seconds(lease)).max(bgp.hold_time.value()));
    }
}

/// With `fence`, each host relies on the time of the others, so none may choose it by itself.
fn derived_watchdog_time(file: &FileKeys) -> Option<Duration> {
    let watchdog = file.watchdog.as_ref()?;
    let seconds = watchdog_seconds(file.groups.iter().map(|group| patience(file, group)).max()?);

    let is_free = watchdog.timeout.given().is_none() && !watchdog.fence.value();
    (is_free && seconds <= LONGEST_SECONDS).then_some(Duration::from_secs(seconds))
}

fn watchdog_seconds(patience: Duration) -> u64 {
    whole_seconds(patience.saturating_mul(4) / 3)
}

fn hold_seconds(lease: Duration) -> u64 {
    whole_seconds(lease.saturating_mul(3) / 2)
}

fn whole_seconds(time: Duration) -> u64 {
    time.as_secs().saturating_add((time.subsec_nanos() > 0).into())
}

pub(super) fn check(file: &FileKeys, found: &mut Vec<Diagnostic>) {
    found.extend(watchdog(file));
    found.extend(hold_time(file));
    found.extend(unused_lease(file));
    found.extend(unused_interval(file));
}

/// What `Config::patience` will be.
fn patience(file: &FileKeys, group: &GroupKeys) -> Duration {
    let safety = safety(file, group);
    if safety.is_leased() {
        file.cluster.as_ref().map_or(Lease::default().term, |cluster| cluster.lease.value())
    } else if let Some(interval) = group.interval.given() {
        interval.value.saturating_mul(3)
    } else {
        3 * group.default_interval(safety, file.written_lease())
    }
}

fn watchdog(file: &FileKeys) -> Option<Diagnostic> {
    let watchdog = file.watchdog.as_ref()?;
    let patience = file.groups.iter().map(|group| patience(file, group)).max()?;
    // A pause may begin just before one of the four keepalives.
    let tolerated = watchdog.timeout.value() / 4 * 3;
    if tolerated >= patience || derived_watchdog_time(file).is_some() {
        return None;
    }
    let at = watchdog.timeout.given().map_or(&watchdog.at, |timeout| &timeout.at);
    let seconds = watchdog_seconds(patience);
    let help = if seconds <= LONGEST_SECONDS {
        format!("write `timeout = \"{seconds}s\"` or more")
    } else {
        "write `timeout = \"60s\"`, and at most `interval = \"15s\"` in the groups".to_owned()
    };
    let label = format!(
        "a pause of {} may reset this host, although the others would wait {}",
        show(tolerated),
        show(patience)
    );
    let d = Diagnostic::warning(at.clone(), "the watchdog is less patient than the other hosts");
    Some(d.label(label).help(help))
}

fn hold_time(file: &FileKeys) -> Option<Diagnostic> {
    let bgp = file.bgp.as_ref()?;
    let lease = file.cluster.as_ref()?.lease.given()?;
    // A pause may begin just before one of the three keepalives.
    let tolerated = bgp.hold_time.value().saturating_mul(2) / 3;
    if tolerated >= lease.value {
        return None;
    }
    let at = &bgp.hold_time.given()?.at;
    let seconds = hold_seconds(lease.value);
    let d = Diagnostic::warning(at.clone(), "the hold time of BGP is less patient than the lease")
        .label(format!("the routers may drop the routes after a pause of {}s", tolerated.as_secs()))
        .related(lease.at.clone(), "no other host takes over for this time");
    Some(d.help(format!("write `hold-time = \"{seconds}s\"` or more")))
}

/// A pair may have a `lease` for the day when it gets a third voter, if its `interval` agrees.
fn unused_lease(file: &FileKeys) -> Option<Diagnostic> {
    let lease = file.cluster.as_ref()?.lease.given()?;
    if file.groups.iter().any(|group| safety(file, group).is_leased()) {
        return None;
    }
    let group = file.groups.iter().max_by_key(|group| patience(file, group))?;
    let patience = patience(file, group);
    // The lowest priority waits for four adverts.
    let agreeing = (patience / 3 * 2).min(Lease::LONGEST)..=patience * 4 / 3;
    if agreeing.contains(&lease.value) {
        return None;
    }

    let help = if patience < lease.value {
        let step = if group.version.is(&Version::V2) { 1000 } else { 10 };
        let millis = lease.value.as_millis().div_ceil(3).next_multiple_of(step);
        let interval = show(Duration::from_millis(u64::try_from(millis).ok()?));
        format!("to wait as long, write `interval = \"{interval}\"` in each group; or remove this")
    } else {
        "write `safety = \"lease\"` in a group, or remove this".to_owned()
    };
    let label =
        format!("no group uses a lease, so a silent holder is replaced after {}", show(patience));
    Some(lease.warning("`lease` has no effect").label(label).help(help))
}

/// A patient pair that gets a third voter would silently get the short default lease.
fn unused_interval(file: &FileKeys) -> Option<Diagnostic> {
    if file.cluster.as_ref()?.lease.is_written {
        return None;
    }
    let leased = file.groups.iter().filter(|group| safety(file, group).is_leased());
    let mut intervals = leased.filter_map(|group| group.interval.given());
    let interval = intervals.find(|interval| interval.value >= Duration::from_secs(1))?;
    let default = show(Lease::default().term);
    let term = show(interval.value.saturating_mul(3).min(Lease::LONGEST));
    let d = interval
        .warning("`interval` does not make a group with a lease patient")
        .label(format!("a pause of {default} moves the addresses"));
    Some(d.help(format!(
        "write `lease = \"{term}\"` under [cluster] to ride out pauses, or `lease = \"{default}\"`"
    )))
}
