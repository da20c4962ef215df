//! The connection tables of the other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use vipd_formats::types::{Incarnation, Instant, VoterIx};
use vipd_formats::wire::peer::connections::{ALL_BUCKETS, BUCKETS, Connection, ConnectionList};

use super::{Buckets, Count, MAX_CONNECTIONS};

/// The table of a silent node is removed after this time.
const LIFETIME: Duration = Duration::from_mins(10);

/// The connections of an earlier run are kept for so long. After a boot, the vote of the new run may be
/// what lets this host take over.
const EARLIER_RUN: Duration = Duration::from_mins(1);

/// The tables, by node.
#[derive(Debug, Default)]
pub struct PeerTables(BTreeMap<VoterIx, Peer>);

#[derive(Debug)]
struct Peer {
    run: Incarnation,
    /// The version of each bucket.
    versions: Vec<u64>,
    buckets: Buckets,
    total: u32,
    latest: u64,
    at: Instant,
    /// The connections of its earlier run, and when the new one was first heard.
    earlier: Option<(Vec<Connection>, Instant)>,
}

impl Peer {
    fn new(run: Incarnation) -> Self {
        let versions = vec![0; ALL_BUCKETS.into()];
        Self {
            run,
            versions,
            buckets: Buckets::default(),
            total: 0,
            latest: 0,
            at: Instant::BOOT,
            earlier: None,
        }
    }
}

impl PeerTables {
    /// Takes in a list that `run` of `from` sent. Returns the new connections.
    pub fn receive(
        &mut self,
        now: Instant,
        (from, run): (VoterIx, Incarnation),
        list: &ConnectionList,
    ) -> Vec<Connection> {
        let peer = self.0.entry(from).or_insert_with(|| Peer::new(run));
        if peer.run != run {
            // The new run replaces the old entries one list at a time.
            *peer = Peer { buckets: std::mem::take(&mut peer.buckets), ..Peer::new(run) };
            peer.earlier = Some((peer.buckets.all().map(|(old, _)| old).collect(), now));
            // It sends only the overflow buckets that it needs itself.
            for bucket in BUCKETS..ALL_BUCKETS {
                peer.buckets.put(now, bucket, &[]);
            }
        }
        if list.total > 0 {
            // The new run serves, so it has either kept those clients or reset them.
            peer.earlier = None;
        }
        peer.at = now;
        if list.version >= peer.latest {
            (peer.latest, peer.total) = (list.version, list.total);
        }
        if peer.buckets.count + list.connections.len() > 2 * MAX_CONNECTIONS {
            return Vec::new();
        }
        let mut by_bucket: Vec<_> = list.connections.iter().map(|c| (c.bucket(), *c)).collect();
        by_bucket.sort_unstable();
        let (mut rest, mut new) = (by_bucket.as_slice(), Vec::new());
        for bucket in list.buckets.clone() {
            let here = rest.iter().take_while(|(of, _)| *of == bucket % BUCKETS).count();
            let (these, after) = rest.split_at(here);
            rest = after;
            let Some(version) = peer.versions.get_mut(usize::from(bucket)) else { continue };
            if *version <= list.version {
                *version = list.version;
                let these: Vec<_> = these.iter().map(|(_, c)| *c).collect();
                new.extend(peer.buckets.put(now, bucket, &these).unwrap_or_default());
            }
        }
        new
    }

    /// Removes the tables of nodes that were silent for long.
    pub fn remove_silent(&mut self, now: Instant) {
        self.0.retain(|_, peer| now < peer.at + LIFETIME);
    }

    /// Takes the connections to `addresses` that earlier runs of the nodes have left behind.
    pub fn take_abandoned(
        &mut self,
        now: Instant,
        addresses: &BTreeSet<IpAddr>,
    ) -> Vec<Connection> {
        let mut found = Vec::new();
        for peer in self.0.values_mut() {
            peer.earlier.take_if(|(_, since)| now > *since + EARLIER_RUN);
            if let Some((earlier, _)) = &mut peer.earlier {
                found.extend(earlier.extract_if(.., |old| addresses.contains(&old.ip())));
            }
        }
        found
    }

    /// The known connections to `addresses`.
    pub fn to(&self, addresses: &BTreeSet<IpAddr>) -> Vec<Connection> {
        self.0.values().flat_map(|peer| peer.buckets.to(addresses)).map(|(c, _)| c).collect()
    }

    /// Counts the connections of `from` to `addresses`, and those of them that existed at `before`.
    pub fn count(&self, from: VoterIx, addresses: &BTreeSet<IpAddr>, before: Instant) -> Count {
        self.0.get(&from).map_or_else(Count::default, |peer| {
            let total = usize::try_from(peer.total).unwrap_or(usize::MAX);
            let left_out = total.saturating_sub(peer.buckets.count);
            Count { left_out, ..peer.buckets.count(addresses, before) }
        })
    }
}
