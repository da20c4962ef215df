//! Texts that explain states and events.

use vipd_data::message::words::{describe_failures, proxy_name};
use vipd_data::message::{Check, Fitness, Words};
use vipd_data::progress::Sign;
use vipd_data::status::faults::Trouble;
use vipd_data::status::{Role, Standing};
use vipd_formats::config::Run;

use crate::parts::health::check::CheckState;
use crate::parts::health::servers::Shortage;
use crate::parts::proxy::{ProxySupervisor, State};

use super::Group;

/// The problems of this host, as the reason why another one is better.
pub(crate) fn problems(group: &Group) -> String {
    if !group.is_fit() {
        return unfit_reason(group);
    }
    group
        .health
        .failing_scores()
        .chain(group.health.unknown_role())
        .map(CheckState::describe_failure)
        .collect::<Vec<_>>()
        .join("; ")
}

/// How a proxy that should run has failed; `None` if it runs.
pub(crate) fn proxy_down(proxy: &ProxySupervisor) -> Option<String> {
    let what = match proxy.state() {
        _ if !proxy.should_run() => return None,
        State::Failed => "does not start",
        State::Stopped => "has ended",
        State::Unknown(_)
        | State::Starting
        | State::Running(_)
        | State::Stopping
        | State::Stuck(_) => return None,
    };
    Some(format!("{} {what}: {}", proxy_name(&proxy.config), proxy.last_failure()?))
}

/// The event and the condition of an unfit host.
pub(crate) fn unfit_words(group: &Group) -> Words {
    let why = &unfit_reason(group);
    let proxy = group.proxy.as_ref();
    let is_untried = proxy.is_some_and(|proxy| !proxy.is_fit() && proxy.config.run == Run::Active);

    if proxy.is_some_and(ProxySupervisor::is_stopped_by_operator) {
        Fitness::ProxyStopped { why }.into()
    } else if is_untried {
        Fitness::ProxyUntried { why, group: &group.config.name }.into()
    } else if group.unmet_requirement().is_some() {
        Fitness::Barred { why }.into()
    } else {
        Fitness::Unfit { why }.into()
    }
}

/// The warning for a host that takes the group although some clients will not reach it.
pub(crate) fn flaw_words(group: &Group) -> Option<Words> {
    let standing = group.standing();
    if standing == Standing::PortClosed {
        Some(Fitness::TakenWithClosedPort.into())
    } else if standing == Standing::NoRoute {
        Some(Fitness::TakenWithoutRoute.into())
    } else {
        None
    }
}

/// The warning for the sign that a check shows.
pub(crate) fn sign_words(group: &Group, check: &CheckState) -> Option<Words> {
    let proxy = group.config.proxy.as_ref();
    match check.sign? {
        Sign::Full => Some(Fitness::ProxyFull { node: None, found: &check.found, proxy }.into()),
        Sign::Slow => Some(Fitness::ClientsWait { node: None, is_stalled: false }.into()),
        Sign::Stalled => Some(Fitness::ClientsWait { node: None, is_stalled: true }.into()),
        // A check without a result has a condition of its own.
        Sign::DatabaseRefuses if check.verdict == Some(true) => {
            Some(Fitness::DatabaseRefuses { node: None, found: &check.found }.into())
        }
        Sign::Redirected if check.verdict == Some(true) => {
            Some(Check::Redirected { check: &check.name, found: &check.found }.into())
        }
        Sign::Hung
        | Sign::Redirected
        | Sign::Waiting
        | Sign::PortGone
        | Sign::NotCheckedYet
        | Sign::DatabaseRefuses => None,
    }
}

/// The warning for an HAProxy without any server. `node` is the other host that is meant.
pub(crate) fn shortage_words(shortage: Shortage, node: Option<&str>) -> Words {
    match shortage {
        Shortage::Lost => Fitness::NoServerUp { node }.into(),
        Shortage::TakenOut => Fitness::ServersTakenOut { node }.into(),
    }
}

/// Why this host is unfit.
pub(crate) fn unfit_reason(group: &Group) -> String {
    if let Some((spec, trouble)) = group.addresses.trouble() {
        let ip = spec.ip;
        return match trouble {
            Trouble::NotAdded(why) => format!("{ip} could not be added: {why}"),
            Trouble::NotRemoved(why) => format!("{ip} could not be removed: {why}"),
            Trouble::Contended => format!("another program keeps deleting {ip}"),
        };
    }
    match &group.proxy {
        Some(proxy) if proxy.is_stopped_by_operator() => {
            format!("{} was stopped, and not by vipd", proxy_name(&proxy.config))
        }
        Some(proxy) if proxy.is_restart_overdue() => {
            format!("the restart of {} takes too long", proxy_name(&proxy.config))
        }
        Some(proxy) if !proxy.is_fit() => {
            if let Some(why) = proxy.stuck_reason() {
                return format!("{} cannot be stopped: {why}", proxy_name(&proxy.config));
            }
            let down = proxy_down(proxy).filter(|_| !proxy.has_failed_too_often());
            let (times, last) = (proxy.failure_count(), proxy.last_failure());
            down.unwrap_or_else(|| describe_failures(&proxy.config, times, last))
        }
        proxy => {
            // The checks fail because the proxy is down.
            if let Some(why) = proxy.as_ref().and_then(proxy_down) {
                return why;
            }
            let mut failing: Vec<_> =
                group.health.failing().map(CheckState::describe_failure).collect();
            if group.health.lacks_servers_since().is_some() {
                failing.push("HAProxy has no server up, while another host has one".to_owned());
            }
            failing.extend(group.fitness.client_limits.fault.iter().map(|fault| fault.why.clone()));
            if failing.is_empty() { "recovered".to_owned() } else { failing.join("; ") }
        }
    }
}

/// Why the group is not held here. The text follows the group's name.
pub(crate) fn absence_reason(group: &Group) -> String {
    if let Some(why) = group.lifecycle.not_ready() {
        return format!("cannot be held here: {why}");
    }
    if let Some(why) = group.forbidden() {
        return format!("must not be held here: {why}");
    }
    if group.is_in_maintenance() {
        return "is under maintenance here".to_owned();
    }
    if let Some(check) = group.unmet_requirement() {
        return format!("must not be held here: {}", check.describe_failure());
    }

    if group.lifecycle.role() == Role::Init {
        format!("is not ready here yet: {}", group.lifecycle.why())
    } else {
        format!("is no longer held here: {}", group.lifecycle.why())
    }
}

/// The partner that keeps this host from taking the group, or lowers its rank, and why.
pub(crate) fn affinity_reason(group: &Group) -> Option<String> {
    let why = group.affinity.blocker().or_else(|| group.affinity.worse_than(group.penalty()))?;
    Some(format!("kept together with {why}"))
}
