//! Ends the database sessions of a holder that this node has replaced, if that holder is dead or
//! cut off from the databases.

use std::collections::BTreeMap;
use std::time::Duration;

use vipd_data::event::Action;
use vipd_data::status::Standing;
use vipd_formats::config::{Config, Group, Sessions, Subject};
use vipd_formats::types::{FilePlace, GroupId, Instant, VoterIx};

use crate::controllers::health::{PeerHealth, Report};
use crate::host::Host;

/// How long this node waits at least until a replaced holder counts as silent. A lease ends before that.
const WAIT_FOR_SILENCE: Duration = Duration::from_secs(3);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A holder that this node has just replaced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Replaced {
    check_at: Instant,
    until: Instant,
    /// Its proxy was stopped or hung. That fails the checks through it, also for a while after a new start.
    had_no_proxy: bool,
}

#[derive(Debug, Default)]
pub(crate) struct StaleSessions {
    replaced: BTreeMap<VoterIx, Replaced>,
    /// The last known holder of each group.
    holders: BTreeMap<GroupId, VoterIx>,
}

impl StaleSessions {
    /// Applies the node numbers of a new configuration. The sessions of another node must not be
    /// ended.
    pub(crate) fn renumber(&mut self, old: &Config, new: &Config) {
        let place = |node| new.renumber(old, node);
        let (replaced, holders) = (std::mem::take(&mut self.replaced), &mut self.holders);
        let replaced = replaced.into_iter().filter_map(|(node, at)| Some((place(node)?, at)));
        self.replaced = replaced.collect();
        let known = std::mem::take(holders).into_iter();
        *holders = known.filter_map(|(group, node)| Some((group, place(node)?))).collect();
    }

    pub(crate) fn remember_holder(&mut self, host: &Host, group: GroupId, holder: VoterIx) {
        if host.config().sessions.is_some() {
            self.holders.insert(group, holder);
        }
    }

    /// This node has taken the group over from `silent`, or else from its last known holder.
    pub(crate) fn check_old_holder(
        &mut self,
        host: &Host,
        now: Instant,
        group: GroupId,
        silent: Option<VoterIx>,
    ) {
        let last = self.holders.remove(&group);
        if let Some(before) = silent.or(last).filter(|_| host.config().sessions.is_some()) {
            let wait = WAIT_FOR_SILENCE.max(host.config().lease.silence_limit());
            let replaced =
                Replaced { check_at: now + CHECK_INTERVAL, until: now + wait, had_no_proxy: false };
            self.replaced.entry(before).or_insert(replaced);
        }
    }

    /// Ends the sessions of replaced holders that are gone or cannot reach the databases.
    pub(crate) fn tick(
        &mut self,
        host: &Host,
        peer_health: &PeerHealth,
        now: Instant,
        out: &mut Vec<Action>,
    ) {
        let Some(lease) = host.lease() else { return self.replaced.clear() };
        self.replaced.retain(|node, Replaced { check_at, until, had_no_proxy }| {
            *had_no_proxy |= has_no_proxy(host, peer_health, now, *node);
            if now < *check_at {
                return true;
            }
            *check_at = now + CHECK_INTERVAL;
            // A node that has lost contact itself cannot tell whether the other one is gone.
            let is_suspended = host.groups().values().any(|group| group.connections.is_suspended());
            let is_dead = !is_suspended && lease.is_gone(now, *node);
            let gone = is_dead || is_cut_off(host, peer_health, now, *node, *had_no_proxy);
            if gone {
                out.push(Action::EndSessions { of: *node });
            }
            !gone && now < *until
        });
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.replaced.values().map(|replaced| replaced.check_at).min()
    }
}

fn has_no_proxy(host: &Host, peer_health: &PeerHealth, now: Instant, node: VoterIx) -> bool {
    let config = host.config();
    let leads_to_database = |group: &&Group| {
        let mut checks = config.checks_of(&group.name);
        checks.any(|check| check.what.subject() == Subject::Database { via_proxy: true })
    };

    config.groups.iter().filter(leads_to_database).any(|group| {
        let standing = peer_health.standing(now, node, &group.name);
        matches!(standing, Some(Standing::ProxyDown | Standing::Hung))
    })
}

/// Whether another node holds no group, and a check that needs the databases fails there. Such
/// a node cannot end its own sessions.
fn is_cut_off(
    host: &Host,
    peer_health: &PeerHealth,
    now: Instant,
    node: VoterIx,
    had_no_proxy: bool,
) -> bool {
    let Some(lease) = host.lease() else { return false };
    let serves = |place| lease.holder(now, place).is_some_and(|(holder, _)| holder == node);
    let failing = |(name, check): (&str, Report<'_>)| {
        check.fails() && shows_cut(host.config(), name, had_no_proxy)
    };
    !FilePlace::all().zip(host.order()).any(|(place, _)| serves(place))
        && peer_health.checks(now, node).any(failing)
}

/// Whether the failure of a check shows that its host does not reach the databases.
fn shows_cut(config: &Config, check: &str, had_no_proxy: bool) -> bool {
    let is_database = |ip| {
        let servers = config.sessions.iter().flat_map(|Sessions { servers, .. }| servers);
        servers.map(std::net::SocketAddr::ip).any(|server| server == ip)
    };
    let check = config.checks.iter().find(|known| known.name == check);
    check.is_some_and(|check| match check.what.subject() {
        Subject::Database { via_proxy } => {
            let is_direct =
                !via_proxy || check.what.target().is_some_and(|to| is_database(to.ip()));
            is_direct || !had_no_proxy
        }
        Subject::Service(ip) | Subject::Network(ip) => ip.is_some_and(is_database),
        Subject::Host => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::with_nodes;

    #[test]
    fn a_reload_with_another_order_of_the_nodes_does_not_end_the_sessions_of_another_one() {
        let at = Replaced::default();
        let mut stale = StaleSessions {
            replaced: BTreeMap::from([(VoterIx(0), at), (VoterIx(1), at)]),
            holders: BTreeMap::from([(GroupId(7), VoterIx(0)), (GroupId(8), VoterIx(1))]),
        };
        stale.renumber(&with_nodes(&["a", "b"]), &with_nodes(&["c", "a"]));
        assert_eq!(stale.replaced, BTreeMap::from([(VoterIx(1), at)]));
        assert_eq!(stale.holders, BTreeMap::from([(GroupId(7), VoterIx(1))]));
    }
}
