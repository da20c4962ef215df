//! A graceful move: the old host of a group drains, that is, it finishes its TCP connections while
//! the new holder passes their packets on.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use vipd_formats::types::{GroupId, IfIndex, Instant, Mac};
use vipd_formats::wire::peer::connections::Connection;
pub use vipd_formats::wire::peer::drain::{DrainOrder, DrainPhase};

use vipd_formats::reported::Reported;

/// For how long a host listens for test frames when the core asks for that.
pub const LISTEN_TIME: Duration = Duration::from_secs(3);
/// The longest drain of a shutdown. After 30 minutes, systemd ends all services at once.
pub const LONGEST_IN_SHUTDOWN: Duration = Duration::from_mins(20);
/// Fewer ended connections of programs on the holder are probably an operator's test.
const REGULAR_USE: usize = 4;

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
    /// The answer to [`Action::FindLocalClients`](super::Action::FindLocalClients).
    LocalUse(GroupId, LocalUse),
    /// A test frame with this token has arrived.
    FrameArrived(u64),
    /// The answer to [`Action::FindLargeReceive`](super::Action::FindLargeReceive).
    LargeReceive(IfIndex, bool),
    /// These come together. With hundreds of groups, a step for each would keep the core from its leases.
    Several(Vec<DrainEvent>),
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
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConnectionCount {
    /// Those that can finish.
    pub open: u32,
    /// Those of clients on the new holder, whose packets for the address no longer leave that host.
    pub stranded: u32,
    /// The most frequent ports and clients of the open ones.
    pub remaining: String,
}

impl ConnectionCount {
    /// Counts these connections. `holder` are the own addresses of the new holder.
    pub fn of(connections: &[Connection], holder: &[IpAddr]) -> Self {
        let mut count = Self::default();
        let (mut ports, mut clients) = (BTreeMap::new(), BTreeMap::new());
        for connection in connections {
            let client = connection.remote().ip();
            if holder.contains(&client) {
                count.stranded += 1;
            } else {
                count.open += 1;
                *ports.entry(connection.local().port()).or_default() += 1;
                *clients.entry(client).or_default() += 1;
            }
        }

        if count.open > 0 {
            count.remaining =
                format!("port {}; from {}", most_frequent(ports), most_frequent(clients));
        }
        count
    }
}

fn most_frequent<T: Display>(counts: BTreeMap<T, u32>) -> String {
    const NAMED: usize = 3;
    let mut all = Vec::from_iter(counts);
    all.sort_by_key(|(_, count)| Reverse(*count));

    let named: Vec<_> = all.iter().take(NAMED).map(|(name, _)| name.to_string()).collect();
    match all.len() - named.len() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

/// How the programs and containers of a holder use its virtual addresses. During a drain, they could not connect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalUse {
    /// Their open TCP connections.
    pub open: usize,
    /// Those that have ended in the last minute.
    pub recent: usize,
    /// Whether one of the addresses is a name server of this host.
    pub is_name_server: bool,
    /// Whether a proxy connects with its clients' addresses. Its servers would answer the new holder.
    #[serde(default)]
    pub is_transparent: bool,
}

impl LocalUse {
    /// Whether they are likely to need the addresses during a drain.
    pub fn is_regular(self) -> bool {
        self.open > 0 || self.recent >= REGULAR_USE || self.is_name_server
    }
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
