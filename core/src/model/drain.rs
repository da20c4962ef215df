//! A graceful move: the old host of a group drains, that is, it finishes its TCP connections while
//! the new holder passes their packets on.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::config::{Config, Group, Run, Safety};
use crate::types::{GroupId, IfIndex, Instant, Mac};
pub use crate::wire::peer::drain::{DrainOrder, DrainPhase};

use super::reported::Reported;

/// The most addresses of a file. Each one is renewed in the gate several times a second.
const MAX_ADDRESSES: usize = 1024;

/// Why the file allows no drain of a group.
pub(crate) fn forbidden_by_file(config: &Config, group: &Group) -> Option<&'static str> {
    let has_devices = config.nodes.iter().any(|node| !node.fence.is_empty());
    if group.proxy.as_ref().is_some_and(|proxy| proxy.run == Run::Active) {
        Some("its service must run on one host only (`run = \"active\"`)")
    } else if config.role_checks(group).next().is_some() {
        Some("it follows the role of a database, which must take writes on one host only")
    } else if group.safety == Safety::LeaseFence || has_devices {
        Some("with fencing, the old holder must be silent before the next one serves")
    } else if group.attach.is_some() {
        Some("a cloud lets only one host at a time use an address")
    } else if group.bgp || group.expire == Some(true) {
        Some("clients reach it by BGP or other routes, which would still lead to the old host")
    } else if !config.has_channel() || !group.routers.is_empty() {
        Some("the hosts must agree on it, so the file needs a `secret`, and no `routers`")
    } else if config.groups.iter().map(|g| g.addresses.len()).sum::<usize>() > MAX_ADDRESSES {
        Some("the file has more than 1,024 addresses")
    } else {
        None
    }
}

/// An input of the core about a drain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DrainEvent {
    /// An operator wants the holder to prepare one, or sets a new time for one that is under way.
    Order {
        /// The name of the group.
        group: Box<str>,
        /// A random number that identifies the drain.
        id: u64,
        /// What the operator has asked for.
        order: DrainOrder,
    },
    /// The answer to a [`CountRequest`]; `None` if the kernel cannot tell.
    Counted(CountRequest, Option<ConnectionCount>),
}

/// Asks for the number of connections that the old host still has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CountRequest {
    /// The group.
    pub group: GroupId,
    /// When it was made.
    pub at: Instant,
    /// The addresses of the group.
    pub addresses: Vec<IpAddr>,
    /// The own addresses of the new holder.
    pub holder: Vec<IpAddr>,
}

/// The connections of the old host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectionCount {
    /// Those that can finish.
    pub open: u32,
    /// Those of clients on the new holder, whose packets for the address no longer leave that host.
    pub stranded: u32,
}

/// Changes what the gate allows for a drain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DrainGate {
    /// Begins or renews it. Meanwhile, no client of these addresses is reset.
    Open {
        /// Identifies the drain.
        id: u64,
        /// When the kernel ends it.
        until: Instant,
        /// The addresses of the group.
        addresses: Vec<DrainAddress>,
    },
    /// Ends it.
    Close {
        /// The addresses that were opened.
        addresses: Vec<IpAddr>,
        /// Whether this host, if it serves them, now resets the clients of other hosts.
        resets: bool,
    },
}

/// A virtual address during a drain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DrainAddress {
    /// The address.
    pub ip: IpAddr,
    /// An own address of this host, in the same family and on the same interface.
    pub own: Option<IpAddr>,
    /// The way to the old host; `None` on that host itself.
    pub forward: Option<Forward>,
}

/// How the new holder sends frames to the old host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Forward {
    /// The interface of the address.
    pub interface: IfIndex,
    /// The MAC address of that interface.
    pub from: Mac,
    /// The MAC address of the old host.
    pub to: Mac,
}

/// A graceful move that is under way, or has ended within the last minute.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct DrainStatus {
    /// Identifies it.
    pub id: String,
    /// The group.
    pub group: String,
    /// The old host, which finishes its connections.
    pub node: String,
    /// `preparing`, `ready` or `draining`. At the end: `finished`, `time-up`, `broken`, `returned`,
    /// `cancelled` or `refused`.
    pub phase: Reported<DrainPhase>,
    /// The connections that are left, or that were cut at the end; null if they are not counted.
    pub connections: Option<u32>,
    /// How much longer they have to finish.
    pub seconds_left: u32,
    /// All of that as text.
    pub text: String,
}

impl DrainStatus {
    /// Its id, as orders name it.
    pub fn number(&self) -> Option<u64> {
        u64::from_str_radix(&self.id, 16).ok()
    }

    /// Whether it has ended.
    pub fn is_over(&self) -> bool {
        self.phase.known().is_none_or(DrainPhase::is_over)
    }
}
