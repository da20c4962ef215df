//! What a host offers the clients of a group, and how a backup compares with the holder.
//!
//! [`comparison::compare`] is the only place where two offers meet. [`findings`] keeps its results with
//! their times. The status, readiness, moves and alerts all read those.

pub(crate) mod comparison;
pub(crate) mod findings;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use vipd_formats::wire::offer::{Backend, Backends, ServerState, Sites};

/// The proxies notice a change of their servers up to this far apart. Each checks them by itself,
/// usually every 3 s.
pub(crate) const SERVERS_SPREAD: Duration = Duration::from_secs(5);

/// What one host offers. `None` means "not reported", which is never held against a host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Offer {
    pub(crate) ports: Option<Arc<BTreeSet<SocketAddr>>>,
    pub(crate) sites: Option<Arc<Sites>>,
    /// By the name of the check that asks each.
    pub(crate) haproxies: BTreeMap<Box<str>, Haproxy>,
}

/// What a check has found in HAProxy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Haproxy {
    /// The check has `effect = "warn"`, so a backup is ready whatever it finds.
    pub(crate) only_warns: bool,
    /// See [`has_server`]. It is `None` while HAProxy does not answer.
    pub(crate) has_server: Option<bool>,
    /// These outlast that, so that the failure of the holder does not make every backup its equal.
    pub(crate) backends: Option<Arc<Backends>>,
    /// It has lost its last usable servers well after the last order. Only this host knows that of itself.
    pub(crate) has_lost_last: bool,
}

fn has_state(backends: &Backends, wanted: ServerState) -> bool {
    backends.values().flat_map(Backend::all).any(|(_, state)| state == wanted)
}

/// Whether HAProxy has a server for clients. Those without a check say nothing once checked ones have failed.
pub(crate) fn has_server(backends: &Backends) -> Option<bool> {
    if has_state(backends, ServerState::Up) {
        Some(true)
    } else if has_state(backends, ServerState::Unknown) || has_only_unchecked(backends) {
        None
    } else if has_state(backends, ServerState::WithoutCheck) {
        Some(true)
    } else {
        let needs_servers =
            |backend: &Backend| backend.was_served || backend.all().next().is_some();
        backends.values().any(needs_servers).then_some(false)
    }
}

/// Whether all checked servers are gone, and others are left.
fn has_only_unchecked(backends: &Backends) -> bool {
    let has = |state| has_state(backends, state);
    has(ServerState::WithoutCheck)
        && has(ServerState::Failed)
        && !(has(ServerState::Up) || has(ServerState::Unknown))
}

pub(crate) fn has_taken_out(backends: &Backends) -> bool {
    has_state(backends, ServerState::TakenOut)
}

/// Whether a server is taken out that was not `before`.
pub(crate) fn has_new_order(before: Option<&Backends>, now: &Backends) -> bool {
    let is_taken_out = |state| state == Some(ServerState::TakenOut);
    comparison::beside(now, before.unwrap_or(&Backends::new()))
        .any(|(is, was)| is_taken_out(Some(is)) && !is_taken_out(was))
}
