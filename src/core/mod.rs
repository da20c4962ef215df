//! Decides which node holds the addresses. This is one state machine without side effects.
//!
//! [`Node::step`] takes an [`Event`] and appends [`Action`]s. [`Node::deadline`] says when to call
//! it with [`Event::Tick`] if nothing else happens. [`Node::status`] describes the state. The
//! module reads no clock, opens no socket, starts nothing and writes no log, so that tests run
//! exactly the code that ships.
//!
//! | module | decides |
//! |---|---|
//! | `election` | the meaning of adverts, and when a router is considered silent (RFC 9568 §6.4) |
//! | `group` | the state that the elections of a group share: Init, Backup, Active, Releasing |
//! | `addresses` | what to request from the kernel, and when to announce addresses |
//! | `proxy` | when to start, stop and restart the proxy |
//! | `peer_health` | what nodes tell each other about their proxies and checks |
//! | `holders` | which node has held each group since when, and why it moved there |
//! | `presence` | which peers can be reached |
//! | `refused` | what to say about voters whose key or file differs |
//! | `lease` | which node may hold a group: votes, terms, majorities |
//! | `group_leases` | passes events between the groups and the lease |
//! | `affinity` | which groups belong on the same host, or on different hosts |
//! | `fence`, `fencing` | which nodes are fenced, and what follows |
//! | `decisions`, `operator` | what operators have decided, and what follows |
//! | `links` | interfaces, source addresses and sockets |
//! | `routing` | the routes and rules that belong to the addresses |
//! | `self_fence` | whether this host must be reset |
//! | `unserved` | the warnings while no node serves a group |
//! | `anomalies` | suspicious packets: foreign routers, duplicate nodes, mismatches |
//!
//! If one effect must follow another, it is ordered only when the first has reported
//! [`Event::Done`]. For example, priority 0 is sent after the kernel has reported that the
//! addresses are removed.

mod addresses;
mod affinity;
mod anomalies;
pub mod audit;
mod candidate_status;
pub mod check;

/// The smallest range with all these groups.
fn range_of<'a>(ids: impl Iterator<Item = &'a GroupId>) -> GroupRange {
    let empty = (GroupId::NONE, GroupId::FIRST);
    let (first, last) = ids.fold(empty, |(first, last), id| (first.min(*id), last.max(*id)));
    first..=last
}

#[cfg(test)]
mod cluster_tests;
pub mod connections;
pub mod decisions;
mod election;
pub mod event;
mod explain;
pub mod fence;
mod fencing;
mod gap;
mod gate_state;
mod group;
mod group_leases;
mod holders;
pub mod hook;
mod host;
mod kernel;
pub mod lease;
pub mod lease_status;
mod lifecycle;
mod links;
mod loan;
pub mod message;
mod moves;
mod node;
mod operator;
mod peer_health;
mod presence;
mod proxy;
pub mod rank;
mod reason;
mod receive;
pub mod refused;
pub mod routing;
mod self_fence;
mod snapshot;
mod stale_sessions;
pub mod status;
pub mod takeover;
mod unserved;
mod why;
mod witness;

use std::net::{Ipv4Addr, Ipv6Addr};
use std::ops::{Bound, RangeInclusive};

use crate::types::GroupId;

use host::Out;
pub use node::Node;

/// 224.0.0.18 (RFC 9568 §5.1.1.2).
pub const MULTICAST_V4: Ipv4Addr = Ipv4Addr::new(224, 0, 0, 18);
/// `ff02::12` (RFC 9568 §5.1.2.2).
pub const MULTICAST_V6: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 0x12);

/// The groups that an event may have changed. A step visits no others, so that it stays short with
/// hundreds of groups.
type GroupRange = RangeInclusive<GroupId>;

const EVERY_GROUP: GroupRange = GroupId::FIRST..=GroupId::NONE;

/// The bounds for a map of groups; the range may be empty.
fn within(range: &GroupRange) -> (Bound<GroupId>, Bound<GroupId>) {
    let end = if range.is_empty() { Bound::Excluded } else { Bound::Included };
    (Bound::Included(*range.start()), end(*range.start().max(range.end())))
}
