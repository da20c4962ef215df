//! The connections of clients.
//!
//! `retention` decides whether a host that stops serving keeps or ends them, and `controllers::stale_sessions` ends
//! what a dead holder has left in the database.
//!
//! The other files make the connections known to all nodes, so that a new holder can reset those of the
//! previous one. The service runtime keeps these tables, because [`Node`](crate::Node) has no time for them.

mod peers;
mod reset;
pub(crate) mod retention;
mod table;

pub use peers::PeerTables;
pub use reset::{ROUNDS, ResetQueue};
pub use table::ConnectionTable;

use std::collections::BTreeSet;
use std::net::IpAddr;

use vipd_formats::types::Instant;
use vipd_formats::wire::peer::connections::{ALL_BUCKETS, Connection};

/// The maximum number of connections that a holder reports.
pub(crate) const MAX_CONNECTIONS: usize = 125_000;

/// Connections by bucket, each with the time when this node first saw it.
#[derive(Debug)]
struct Buckets {
    buckets: Vec<Vec<(Connection, Instant)>>,
    count: usize,
}

impl Default for Buckets {
    fn default() -> Self {
        Self { buckets: vec![Vec::new(); ALL_BUCKETS.into()], count: 0 }
    }
}

impl Buckets {
    /// Replaces the content of `bucket` with `connections`, which are sorted. Returns the new ones,
    /// or `None` if nothing changed.
    fn put(
        &mut self,
        now: Instant,
        bucket: u16,
        connections: &[Connection],
    ) -> Option<Vec<Connection>> {
        let place = self.buckets.get_mut(usize::from(bucket))?;
        if place.iter().map(|(old, _)| old).eq(connections) {
            return None;
        }
        let since = |new: &Connection| {
            let at = place.binary_search_by_key(new, |(old, _)| *old).ok()?;
            place.get(at).map(|(_, since)| *since)
        };
        let known: Vec<_> = connections.iter().map(|c| (*c, since(c))).collect();
        let new = known.iter().filter(|(_, since)| since.is_none()).map(|(c, _)| *c).collect();
        self.count = self.count + known.len() - place.len();
        *place = known.into_iter().map(|(c, since)| (c, since.unwrap_or(now))).collect();
        Some(new)
    }

    fn bucket(&self, bucket: u16) -> impl Iterator<Item = Connection> {
        self.buckets.get(usize::from(bucket)).into_iter().flatten().map(|(c, _)| *c)
    }

    fn all(&self) -> impl Iterator<Item = (Connection, Instant)> {
        self.buckets.iter().flatten().copied()
    }

    fn to(&self, addresses: &BTreeSet<IpAddr>) -> impl Iterator<Item = (Connection, Instant)> {
        self.all().filter(|(connection, _)| addresses.contains(&connection.ip()))
    }

    /// Counts the connections to `addresses`, and those of them that existed at `before`.
    fn count(&self, addresses: &BTreeSet<IpAddr>, before: Instant) -> Count {
        self.to(addresses).fold(Count::default(), |count, (_, since)| Count {
            known: count.known + 1,
            older: count.older + usize::from(since <= before),
            ..count
        })
    }
}

/// A number of connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Count {
    /// To the given addresses.
    pub known: usize,
    /// Those of them that existed at the given time.
    pub older: usize,
    /// Connections to any address that were left out because there are too many.
    pub left_out: usize,
}

#[cfg(test)]
mod tests;
