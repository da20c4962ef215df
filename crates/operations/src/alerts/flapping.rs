//! Tells an alarm that keeps coming back from one about another trouble.

use vipd_data::status::Cause;
use vipd_data::status::moves::Move;
use vipd_formats::wire::peer::name_hash;

use super::alert::{Kind, News};
use super::poll::Poll;

/// What two alarms about the same trouble have in common.
pub(super) type Trouble = (Kind, Option<u64>);

/// `None` for news that is never held back as flapping.
pub(super) fn trouble(poll: &Poll<'_>, news: &News<'_>) -> Option<Trouble> {
    let marks = match news {
        News::Served { .. }
        | News::Resolved { .. }
        | News::Restarted { .. }
        | News::NewPrimary(_)
        | News::Repaired(_)
        | News::Settled
        | News::Flapping { .. } => return None,
        // Typos must not use up the warnings for a host.
        News::Warning(_) if poll.group.new_failing_check.is_some() => return None,
        News::CutOff => return Some((Kind::Warning, None)),
        News::Down => of_outage(poll),
        News::Failover(moved) => of_failover(poll, moved),
        News::Crash(_) => "crash".to_owned(),
        News::Warning(all) if all[0].is_of_whole_host() => {
            let host = &all[0].host;
            let fault = if poll.is_gone(host) { "is lost" } else { failing_check(poll, host) };
            format!("{host} {fault}")
        }
        News::Warning(all) => all[0].key(),
    };
    Some((news.kind(), Some(name_hash(&marks))))
}

fn of_outage(poll: &Poll<'_>) -> String {
    let lost = poll.summary.hosts.iter().filter(|host| host.state.is_gone());
    let lost: Vec<_> = lost.map(|host| host.name.as_str()).collect();
    format!("{lost:?} {} {:?}", poll.group.holder.is_some(), poll.group.failing_check)
}

fn of_failover(poll: &Poll<'_>, moved: &Move) -> String {
    let from = moved.from.as_deref().unwrap_or_default();
    // A fault of the service may follow the address from host to host.
    if matches!(moved.cause, Cause::Unfit | Cause::Health) {
        return failing_check(poll, from).to_owned();
    }

    let is_host_lost = matches!(moved.cause, Cause::HostSilent | Cause::Fenced);
    format!("{from} has lost {}", if is_host_lost { "its power" } else { "its vipd" })
}

/// The name of the check that has begun to fail last on a host; empty if none fails.
fn failing_check<'a>(poll: &Poll<'a>, host: &str) -> &'a str {
    let nodes = poll.details.candidates.iter().filter(|node| node.node == host);
    let failing = nodes.flat_map(|node| &node.checks).filter(|check| check.verdict == Some(false));
    // A warning about a certificate may stand for weeks beside what has just failed.
    failing.max_by_key(|check| check.since).map_or("", |check| &check.name)
}
