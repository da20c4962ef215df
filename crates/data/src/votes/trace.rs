//! The trace in which a node notes its leases and votes, for `vipctl audit`.

use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use vipd_formats::types::{GateId, Instant};

/// One line of a trace.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Line {
    /// The node that wrote it.
    pub node: String,
    /// Its gate. A gate does not survive a reboot, so it also identifies the clock of all times.
    pub gate: GateId,
    /// The time of day at which that clock was zero, in nanoseconds since 1970.
    pub boot: i64,
    /// The content.
    pub entry: Entry,
}

impl Line {
    /// A time of this node as the time of day, in nanoseconds since 1970.
    pub fn time_of_day(&self, at: Instant) -> i128 {
        i128::from(self.boot) + i128::from(at.nanos())
    }
}

/// What a node notes.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Entry {
    /// It had a lease or a vote. A later entry with the same beginning replaces this one.
    Period(Period),
    /// A message of another node arrived.
    Heard {
        /// The gate of that node.
        gate: GateId,
        /// When it was sent, by the clock of that node.
        sent: Instant,
        /// When it arrived.
        at: Instant,
    },
    /// Its lease began without the earlier votes, so it has forgotten the epochs.
    VotesLost(Instant),
}

/// A time in which a node had a lease or a vote without interruption.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Period {
    /// What it had.
    pub right: Right,
    /// For which addresses, sorted.
    pub addresses: Arc<[IpAddr]>,
    /// The beginning.
    pub from: Instant,
    /// The end, or the moment of the entry.
    pub until: Instant,
    /// Whether `until` is the end.
    pub is_over: bool,
}

/// What only one node at a time may have for an address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Right {
    /// The lease: its gate was open.
    Lease {
        /// The epoch with which it began.
        epoch: u64,
    },
    /// A vote.
    Vote {
        /// The name of the voter.
        of: String,
    },
}
