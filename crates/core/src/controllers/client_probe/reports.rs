//! What the other nodes have reported, and whether the backups agree.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use vipd_formats::types::Instant;
use vipd_formats::wire::peer::client_probe::{
    ClosedAddress, Finding, Presence, ProbeReport, Reach, Sighting,
};

use crate::parts::question::PATIENCE;

/// How long a report counts: one of them may get lost.
pub(super) const LIFETIME: Duration = Duration::from_millis(2500);
/// How many reports of each kind are kept of a node.
const MAX_ENTRIES: usize = 4096;

/// A sighting of a node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Seen<'a> {
    pub(super) node: &'a str,
    pub(super) sighting: Sighting,
    /// Since when the node reports the same.
    pub(super) since: Instant,
    /// When it was reported last.
    pub(super) at: Instant,
}

#[derive(Debug, Default)]
struct NodeReports {
    /// By the hash of the group's name: the sighting, since when it is the same, and its last time.
    sightings: BTreeMap<u64, (Sighting, Instant, Instant)>,
    /// Likewise, an address whose port is closed.
    closed: BTreeMap<u64, (ClosedAddress, Instant, Instant)>,
    /// By the network, with the last time. Old ones stay: the kernel of a host without vipd still
    /// answers at its address.
    presences: BTreeMap<IpAddr, (Presence, Instant)>,
    /// By the network, its IPv6 address there.
    ipv6: BTreeMap<IpAddr, Option<IpAddr>>,
    /// Since when it is heard without a break, and when it was heard last.
    heard: Option<(Instant, Instant)>,
}

/// By the name of the node.
#[derive(Debug, Default)]
pub(super) struct Reports(BTreeMap<String, NodeReports>);

impl Reports {
    fn of(&mut self, node: &str) -> &mut NodeReports {
        self.0.entry(node.to_owned()).or_default()
    }

    pub(super) fn retain(&mut self, has: impl Fn(&str) -> bool) {
        self.0.retain(|node, _| has(node));
    }

    pub(super) fn session_started(&mut self, now: Instant, node: &str) {
        self.of(node).heard = Some((now, now));
    }

    /// Whether a node that reports in every round has not been heard for longer than that.
    pub(super) fn is_overdue(&self, now: Instant, node: &str) -> bool {
        let known = self.0.get(node).filter(|known| !known.presences.is_empty());
        known.and_then(|known| known.heard).is_some_and(|(_, last)| now > last + PATIENCE)
    }

    pub(super) fn is_heard(&self, now: Instant, node: &str) -> bool {
        let heard = self.0.get(node).and_then(|known| known.heard);
        heard.is_some_and(|(_, last)| now <= last + LIFETIME)
    }

    /// A message of a node has arrived. Returns whether the node was silent until now.
    pub(super) fn hear(&mut self, now: Instant, node: &str) -> bool {
        match self.0.get_mut(node).and_then(|known| known.heard.as_mut()) {
            Some((_, last)) if now <= *last + LIFETIME => {
                *last = now;
                false
            }
            Some(_) | None => {
                self.session_started(now, node);
                true
            }
        }
    }

    /// Stores a report. Returns whether a decision may depend on it.
    pub(super) fn add(&mut self, now: Instant, node: &str, report: ProbeReport) -> bool {
        let NodeReports { sightings, closed, presences, ipv6, .. } = self.of(node);
        match report {
            ProbeReport::Sighting(new) => {
                let same = sightings.get(&new.group).filter(|(old, ..)| *old == new);
                let since = same.map(|(_, since, _)| *since);
                insert(sightings, new.group, (new, since.unwrap_or(now), now));
                since.is_none() || new.finding == Finding::Lost
            }
            ProbeReport::Presence(new) => {
                let is_same =
                    |(old, at): &(Presence, Instant)| *old == new && now <= *at + LIFETIME;
                let is_news = !presences.get(&new.network).is_some_and(is_same);
                insert(presences, new.network, (new, now));
                is_news
            }
            ProbeReport::Closed(new) => {
                let same = closed
                    .get(&new.group)
                    .filter(|(old, _, at)| *old == new && now <= *at + LIFETIME);
                let since = same.map_or(now, |(_, since, _)| *since);
                insert(closed, new.group, (new, since, now));
                false
            }
            ProbeReport::Ipv6 { network, own } => {
                insert(ipv6, network, own);
                false
            }
        }
    }

    /// The IPv6 address that a node has reported last for a network.
    pub(super) fn ipv6(&self, node: &str, network: IpAddr) -> Option<IpAddr> {
        *self.0.get(node)?.ipv6.get(&network)?
    }

    /// The current sightings of a group with this holder.
    pub(super) fn sightings(
        &self,
        now: Instant,
        group: u64,
        holder: u64,
    ) -> impl Iterator<Item = Seen<'_>> {
        self.0.iter().filter_map(move |(node, reports)| {
            let &(sighting, since, at) = reports.sightings.get(&group)?;
            let is_current = sighting.holder == holder && now <= at + LIFETIME;
            is_current.then_some(Seen { node, sighting, since, at })
        })
    }

    /// The same, with what this host has found itself, in the order of the names.
    pub(super) fn with<'a>(
        &'a self,
        own: Option<Seen<'a>>,
        now: Instant,
        group: u64,
        holder: u64,
    ) -> Vec<Seen<'a>> {
        let own = own.filter(|own| own.sighting.holder == holder);
        let mut all: Vec<_> = self.sightings(now, group, holder).chain(own).collect();
        all.sort_by_key(|seen| seen.node);
        all
    }

    /// The addresses of a group that the other nodes find closed, and since when.
    pub(super) fn closed(
        &self,
        now: Instant,
        group: u64,
    ) -> impl Iterator<Item = (ClosedAddress, Instant)> {
        let all = self.0.values().filter_map(move |reports| reports.closed.get(&group));
        all.filter(move |(.., at)| now <= *at + LIFETIME)
            .map(|(closed, since, _)| (*closed, *since))
    }

    /// The last presence of each node on each network, and whether it is current.
    pub(super) fn presences(&self, now: Instant) -> impl Iterator<Item = (&str, Presence, bool)> {
        self.0.iter().flat_map(move |(node, reports)| {
            let all = reports.presences.values();
            all.map(move |(presence, at)| (node.as_str(), *presence, now <= *at + LIFETIME))
        })
    }

    /// Whether a report of a node may be on its way: it was silent until now, or this host has only
    /// been able to hear it since `from`.
    pub(super) fn awaits(&self, now: Instant, from: Instant, node: &str) -> bool {
        let known = self.0.get(node);
        let since = known.and_then(|known| known.heard).map_or(from, |(since, _)| since.max(from));
        let mut reported = known.into_iter().flat_map(|known| known.presences.values());
        !reported.any(|(_, at)| *at >= since) && now < since + LIFETIME
    }
}

fn insert<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: V) {
    if map.len() >= MAX_ENTRIES && !map.contains_key(&key) {
        map.pop_first();
    }
    map.insert(key, value);
}

/// The loss on which all backups that can judge agree; `None` if there is none.
pub(super) fn agreed_loss(all: &[Seen<'_>]) -> Option<Sighting> {
    let sightings = || all.iter().map(|seen| seen.sighting);
    let loss = sightings().filter(|s| s.finding == Finding::Lost).max_by_key(|s| s.reach)?;
    let is_undecided = sightings().any(|s| s.finding == Finding::Waiting);
    (!is_undecided && !gets_further(all, loss.reach)).then_some(loss)
}

/// Whether a backup gets an answer to the question after `reach`.
pub(super) fn gets_further(all: &[Seen<'_>], reach: Reach) -> bool {
    all.iter().any(|seen| seen.sighting.finding == Finding::Answered && seen.sighting.reach > reach)
}
