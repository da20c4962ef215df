//! Finds a crash of the holder's proxy that has cut its clients, although it has moved nothing.

use std::time::Duration;

use vipd_data::status::Role;
use vipd_formats::types::Instant;

use super::poll::Poll;

/// If a crash leads to a failover or an outage, that has begun within this time, and its alert tells both.
const WAIT: Duration = Duration::from_secs(5);
/// A host that learns of a crash later than this was away, and leaves the alert to the others.
const RECENT: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug)]
pub(super) struct Crash<'a> {
    pub(super) host: &'a str,
    pub(super) at: Instant,
    /// How the proxy has ended, or why vipd has killed it.
    pub(super) how: &'a str,
}

/// The last crash after `since`, if it is due. Call this while the group is served.
pub(super) fn due<'a>(poll: &Poll<'a>, since: Instant) -> Option<Crash<'a>> {
    let holder = poll.details.candidates.iter().find(|node| node.holds)?;
    let at = holder.failed_at.filter(|at| *at > since)?;

    let had_clients = poll.details.served_since.is_none_or(|took_over| at > took_over);
    let is_due = (WAIT..RECENT).contains(&poll.now.since(at));
    let is_node = poll.details.role != Role::VotesOnly;

    let how = holder.last_failure.as_deref().unwrap_or_default();
    (had_clients && is_due && is_node).then_some(Crash { host: &holder.node, at, how })
}
