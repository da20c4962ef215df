//! Texts that explain states and events.

use std::fmt;
use std::time::Duration;

use crate::config::{Proxy, ProxyKind, Run};
use crate::types::{Instant, Priority};
use crate::wire::peer::health::ProxyState;
use crate::wire::peer::moved::Cause;

use super::Out;
use super::addresses::Trouble;
use super::check::CheckState;
use super::election::Heard;
use super::fence::{FenceReason, Phase};
use super::group::Group;
use super::proxy::{ProxySupervisor, State};
use super::rank::Rank;
use super::reason::{Better, Reason};

/// Why a Backup takes over. `alive`: the last router that was heard still advertises.
pub(crate) fn takeover_reason(
    now: Instant,
    ranks: Option<(Rank, Rank)>,
    heard: Option<Heard>,
    alive: bool,
    out: &Out<'_>,
) -> Reason {
    let Some(heard) = heard else { return Reason::NobodyHeard };
    let holder = out.name(heard.from);
    match ranks.filter(|(own, theirs)| alive && own > theirs) {
        _ if heard.priority == Priority::RELEASE => Reason::GivenUp { by: holder },
        Some((own, theirs)) => Reason::Preempted { holder, how: deciding_difference(own, theirs) },
        None => Reason::Silent { holder, span: Some(now.since(heard.at)) },
    }
}

/// The difference that makes the first rank better than the second.
pub(crate) fn deciding_difference(first: Rank, second: Rank) -> Better {
    if second.is_unfit() {
        Better::Fit
    } else if second.penalty() > first.penalty() {
        Better::Health(Some(second.penalty() - first.penalty()))
    } else if second.conflicts() > first.conflicts() {
        Better::Apart
    } else {
        Better::Priority(first.effective(), second.effective())
    }
}

/// The problems of this host, as the reason why another one is better.
pub(crate) fn problems(group: &Group) -> String {
    if !group.is_fit() {
        return unfit_reason(group);
    }
    group.health.failing_scores().map(describe_failing_check).collect::<Vec<_>>().join("; ")
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Starting => f.write_str("vipd is starting"),
            Self::FirstResult(check) => write!(f, "waiting for the first result of check {check}"),
            Self::StartDelay(delay) => {
                write!(f, "waiting {} after the start", format_duration(*delay))
            }
            Self::NotReady(why) => why.fmt(f),
            Self::NoGate(why) => why.fmt(f),
            Self::Stopping => f.write_str("vipd is stopping"),
            Self::Removed => f.write_str("the configuration no longer has this group"),
            Self::Reconfigured => f.write_str("restarting with new settings"),
            Self::LeaseBegan => f.write_str("the group now needs a lease, which this host lacks"),
            Self::Resetting => f.write_str("this host is about to be reset"),
            Self::Forbidden(why) | Self::CutOff(why) => f.write_str(why),
            Self::Unfit(why) => write!(f, "this host cannot serve: {why}"),
            Self::Outranked { by, how, problems } => {
                write!(f, "{by} {}", how.advantage_of_other())?;
                if problems.is_empty() { Ok(()) } else { write!(f, ": {problems}") }
            }
            Self::Ordered { to } => write!(f, "moved to {to} by an operator"),
            Self::Together(why) => write!(f, "kept together with {why}"),
            Self::Split { to } => {
                write!(f, "{to} holds other addresses of this group and takes all of them")
            }
            Self::LeaseLost { why, silent } if silent.is_empty() => f.write_str(why.words()),
            Self::LeaseLost { why, silent } => {
                write!(f, "{}: {} cannot be reached", why.words(), silent.join(", "))
            }
            Self::Ready => f.write_str("ready to take over"),
            Self::Resumed => f.write_str("continued after a restart of vipd"),
            Self::Owner => f.write_str("owner of the addresses (priority 255)"),
            Self::NobodyHeard => f.write_str("no other router was heard"),
            Self::Free { votes, of } => {
                write!(f, "no other host held it; {votes} of {of} voters agree")
            }
            Self::GivenUp { by } => write!(f, "{by} gave it up"),
            Self::Silent { holder, span: Some(silent) } => {
                write!(f, "no advert from {holder} for {} ms", silent.as_millis())
            }
            Self::Silent { holder, span: None } => {
                write!(f, "{holder} is silent and its lease has expired")
            }
            Self::LeaseEnded { holder } => write!(f, "the lease of {holder} expired"),
            Self::Preempted { holder, how } => {
                write!(f, "preempted {holder}{}", how.advantage_of_this())
            }
        }
    }
}

impl Better {
    /// The advantage of another node over this one. The text follows the node's name.
    fn advantage_of_other(self) -> String {
        match self {
            Self::Fit => "can serve, and this host cannot".to_owned(),
            Self::Health(Some(by)) => format!("is healthier: its penalty is lower by {by}"),
            Self::Health(None) => "is healthier".to_owned(),
            Self::Apart => "holds no group that must be kept apart from this one".to_owned(),
            Self::Priority(theirs, own) => format!("has the higher priority ({theirs} > {own})"),
            Self::Address(own) => format!("has the same priority {own}, and the higher address"),
        }
    }

    /// The advantage of this node over the holder. The text follows the holder's name.
    fn advantage_of_this(self) -> String {
        match self {
            Self::Fit => ", which cannot serve".to_owned(),
            Self::Health(Some(by)) => {
                format!(", whose penalty for failing checks is higher by {by}")
            }
            Self::Health(None) => ", which is less healthy".to_owned(),
            Self::Apart => ", which holds a group that must be kept apart from this one".to_owned(),
            Self::Priority(own, theirs) => format!(" ({own} > {theirs})"),
            Self::Address(own) => format!(" (same priority {own}, higher address)"),
        }
    }
}

/// Where a group is now and why, as a complete sentence. `from` is the previous holder.
pub(crate) fn describe_move(to: &str, from: Option<&str>, cause: Cause, words: &str) -> String {
    let (is_known, from) = (from.is_some(), from.unwrap_or("the previous holder"));
    let detail = if words.is_empty() { String::new() } else { format!(": {words}") };
    let why = match cause {
        Cause::Free if is_known => format!("no host had held it after {from}"),
        Cause::Free => "no other host held it".to_owned(),
        Cause::HostSilent => format!("{from} lost power or its network"),
        Cause::DaemonSilent => {
            format!("vipd on {from} crashed or hangs; the host itself still answers")
        }
        Cause::Fenced if words.is_empty() => format!("{from} is off"),
        Cause::Fenced => format!("{from} {words}"),
        Cause::Stopped => format!("vipd was stopped on {from}"),
        Cause::GivenUp => format!("{from} gave it up"),
        Cause::Ordered => format!("an operator moved it from {from}{detail}"),
        Cause::Forbidden => format!("an operator does not allow {from} to hold it{detail}"),
        Cause::Unfit => format!("{from} cannot serve{detail}"),
        Cause::Health => format!("{from} is less healthy{detail}"),
        Cause::Preferred => format!("the configuration prefers {to} to {from}"),
        Cause::Placement if detail.is_empty() => {
            format!("{from} holds a group that must be kept apart from this one")
        }
        Cause::Placement => format!("it must be on the same host as other groups{detail}"),
        Cause::LeaseLost => format!("{from} could not reach a majority of the voters"),
        Cause::Reconfigured => format!("the configuration was changed on {from}"),
        Cause::Resumed => "vipd was restarted there and continued".to_owned(),
        Cause::RestartFailed => {
            format!("vipd was restarted on {from} and did not start again in time")
        }
        Cause::Unknown => format!("{from} held it before"),
    };
    format!("now on {to}; {why}")
}

/// The name of a fencing state, since when it lasts, its reason, and the error of the last device.
pub(crate) fn fence_phase(
    phase: &Phase,
) -> (&'static str, Option<Instant>, Option<FenceReason>, Option<String>) {
    match phase {
        Phase::Idle => ("idle", None, None, None),
        Phase::Delayed { why, .. } => ("waiting", None, Some(*why), None),
        Phase::Asking { why, since } => ("asking", Some(*since), Some(*why), None),
        Phase::Fencing { why, began, .. } => ("fencing", Some(*began), Some(*why), None),
        Phase::Down { why, at, .. } => ("off", Some(*at), Some(*why), None),
        Phase::Failed { why, at, text, .. } => {
            ("failed", Some(*at), Some(*why), Some(text.to_string()))
        }
        Phase::Limited { why, at } => ("limited", Some(*at), Some(*why), None),
    }
}

/// How a proxy that should run has failed; `None` if it runs.
pub(crate) fn proxy_down(proxy: &ProxySupervisor) -> Option<String> {
    let what = match proxy.state {
        _ if !proxy.should_run() => return None,
        State::Failed => "does not start",
        State::Stopped => "has ended",
        State::Unknown(_)
        | State::Starting
        | State::Running(_)
        | State::Stopping
        | State::Stuck(_) => return None,
    };
    Some(format!("{} {what}: {}", proxy_name(&proxy.config), proxy.last_failure.as_deref()?))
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
        Some(proxy) if !proxy.is_fit() => {
            if let Some(why) = proxy.stuck_reason() {
                return format!("{} cannot be stopped: {why}", proxy_name(&proxy.config));
            }
            let down = proxy_down(proxy).filter(|_| !proxy.has_failed_too_often());
            let (times, last) = (proxy.failure_count(), proxy.last_failure.as_deref());
            down.unwrap_or_else(|| describe_failures(&proxy.config, times, last))
        }
        proxy => {
            // The checks fail because the proxy is down.
            if let Some(why) = proxy.as_ref().and_then(proxy_down) {
                return why;
            }
            let mut failing: Vec<_> = group.health.failing().map(describe_failing_check).collect();
            failing.extend(group.client_limits().fault.iter().map(|fault| fault.why.clone()));
            if failing.is_empty() { "recovered".to_owned() } else { failing.join("; ") }
        }
    }
}

pub(crate) fn describe_failing_check(check: &CheckState) -> String {
    format!("check {} fails: {}", check.name, check.found)
}

/// How often a proxy has failed, and the last reason.
pub(crate) fn describe_failures(proxy: &Proxy, times: u32, last: Option<&str>) -> String {
    let name = proxy_name(proxy);
    let times = if times == 1 { "once".to_owned() } else { format!("{times} times") };
    match last.filter(|last| !last.is_empty()) {
        Some(why) => format!("{name} failed {times}; last reason: {why}"),
        None => format!("{name} failed {times}"),
    }
}

/// A proxy that should run on every host and does not run, in a state that is no failure.
pub(crate) fn missing_proxy(proxy: &Proxy, state: ProxyState) -> Option<String> {
    let is_missing = proxy.run == Run::Always
        && !matches!(state, ProxyState::Running | ProxyState::Unknown | ProxyState::Failed);
    is_missing.then(|| format!("{} is {}", proxy_name(proxy), state.word()))
}

/// The name of a proxy in texts.
pub(crate) fn proxy_name(proxy: &Proxy) -> String {
    match &proxy.what {
        ProxyKind::Unit(unit) => unit.clone(),
        ProxyKind::Command { argv, .. } => {
            let program = argv.first().map_or("", String::as_str);
            program.rsplit('/').next().unwrap_or(program).to_owned()
        }
    }
}

/// Formats a duration: in milliseconds below a second, else with one decimal.
pub(crate) fn format_duration(duration: Duration) -> String {
    match (duration.as_secs(), duration.subsec_millis()) {
        (0, millis) => format!("{millis} ms"),
        (seconds, millis) if millis < 100 => format!("{seconds} s"),
        (seconds, millis) => format!("{seconds}.{} s", millis / 100),
    }
}
