//! Whether the database of this host streams from the primary.
//!
//! Each Patroni lists who replicates from its server, and each node tells the others whether they are on its
//! list. A replica follows those lists from the primary to itself. Newer versions of Patroni also say whether
//! their own server streams, which decides where the lists do not.

use std::net::IpAddr;
use std::time::Duration;

use vipd_data::event::check::CheckResult;
use vipd_formats::config::{Config, Effect, Node};
use vipd_formats::types::{Instant, VoterIx};
use vipd_formats::wire::patroni::Follower;
use vipd_formats::wire::peer::Payload;
use vipd_formats::wire::peer::fact::Fact;

use crate::group::Group;
use crate::host::Host;
use crate::parts::health::check::CheckState;
use crate::parts::health::readiness::Stream;

use super::{PeerHealth, present};

impl PeerHealth {
    /// Patroni says something new. If that is an election, each moment may cost writes.
    pub(crate) fn mark_new_replication(&mut self, now: Instant, result: &CheckResult) {
        self.mark_new_verdict();
        if result.replication.as_ref().is_some_and(|new| new.has_key_expired) {
            self.mark_urgent(now);
        }
    }

    pub(super) fn stream(
        &self,
        host: &Host,
        now: Instant,
        group: &Group,
        holder: Option<VoterIx>,
    ) -> Stream {
        if !host.config().follows_primary(&group.config) {
            return Stream::Flows;
        }

        let mut roles = group.health.checks().iter().filter(|check| check.effect == Effect::Role);
        let Some(role) = roles.find(|check| check.verdict == Some(false)) else {
            return Stream::Flows;
        };
        let Some(own) = &role.replication else { return Stream::Unasked };

        // A list keeps a follower that has died for up to a minute, so the replica's own no counts most.
        let check = &*role.name;
        let streams = match own.streams {
            Some(false) => Some(false),
            own => self.is_fed(host, now, check).or(own),
        };

        let refuses =
            |node| self.fact(now, node, Fact::TakesClients { check }).is_some_and(|it| it.fails());
        match streams {
            _ if holder.is_none_or(refuses) => Stream::WithoutSource,
            Some(true) => Stream::Flows,
            Some(false) => Stream::Stopped,
            None => Stream::Unseen,
        }
    }

    /// Whether the lists lead from the primary to this host; `None` if one on the way is missing or unclear.
    fn is_fed(&self, host: &Host, now: Instant, check: &str) -> Option<bool> {
        let is_primary = |node: &VoterIx| {
            self.check(now, *node, check).is_some_and(|report| report.verdict == Some(true))
        };
        let mut sources: Vec<_> = present(host, now).filter(is_primary).collect();
        let mut is_clear = !sources.is_empty();

        let mut unreached: Vec<_> = VoterIx::all().zip(&host.config().nodes).collect();
        unreached.retain(|(node, _)| !sources.contains(node));
        while let Some(source) = sources.pop() {
            unreached.retain(|(node, Node { name, .. })| {
                let report = self.fact(now, source, Fact::Feeds { check, node: name });
                let feeds = report.and_then(|report| report.verdict);
                is_clear &= feeds.is_some();
                sources.extend((feeds == Some(true)).then_some(*node));
                feeds != Some(true)
            });
        }

        let is_reached = unreached.iter().all(|(node, _)| *node != host.me());
        (is_reached || is_clear).then_some(is_reached)
    }
}

/// Those that [`entries`] may send.
pub(super) fn facts(config: &Config) -> impl Iterator<Item = Fact<'_>> {
    let roles = config.checks.iter().filter(|check| check.effect == Effect::Role);
    roles.map(|check| &*check.name).flat_map(|check| {
        let feeds = config.nodes.iter().map(move |node| Fact::Feeds { check, node: &node.name });
        feeds.chain([Fact::LeaderKey { check }])
    })
}

/// What this node tells the others of what a check has heard from Patroni.
pub(super) fn entries(host: &Host, state: &CheckState) -> Vec<Payload> {
    let Some(replication) = &state.replication else { return Vec::new() };
    let check = &*state.name;
    let entry = |fact: Fact<'_>, verdict| fact.entry(verdict, Duration::ZERO, "");

    let others: Vec<_> =
        host.config().nodes.iter().filter(|node| node.name != host.name()).collect();
    let verdicts = match &replication.followers {
        Some(followers) => feeds(followers, &others),
        None => vec![None; others.len()],
    };

    let mut all = vec![entry(Fact::LeaderKey { check }, Some(!replication.has_key_expired))];
    for (node, verdict) in others.iter().zip(verdicts) {
        all.push(entry(Fact::Feeds { check, node: &node.name }, verdict));
    }
    all
}

/// For each node, whether it is a follower that streams. A follower that is not recognised may be any of
/// them, or pass the writes on to one.
fn feeds(followers: &[Follower], nodes: &[&Node]) -> Vec<Option<bool>> {
    let mut verdicts = vec![None; nodes.len()];
    let mut has_stranger = false;
    for follower in followers {
        let by_name = nodes.iter().position(|node| node.name == follower.name);
        let by_address = || nodes.iter().position(|node| comes_from(follower, node));

        match by_name.or_else(by_address).map(|place| &mut verdicts[place]) {
            Some(verdict) => {
                has_stranger |= verdict.is_some();
                *verdict = Some(follower.streams).max(*verdict);
            }
            None => has_stranger = true,
        }
    }

    let of_missing = if has_stranger { None } else { Some(false) };
    verdicts.into_iter().map(|verdict| verdict.or(of_missing)).collect()
}

fn comes_from(follower: &Follower, node: &Node) -> bool {
    follower.address.is_some_and(|ip| {
        node.address == ip || node.address6.map(IpAddr::V6) == Some(ip) || node.paths.contains(&ip)
    })
}
