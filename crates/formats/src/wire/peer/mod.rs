//! The messages that voters send each other.
//!
//! These are the values; `lease` decides what follows from them. A datagram carries one
//! [`Message`]: a head about its sender, then any number of entries, so that many groups share a
//! datagram.
//!
//! * [`codec`]: messages to bytes and back.
//! * [`keys`]: the secret that all voters share, and the keys derived from it.
//! * [`decisions`]: decisions of operators.
//! * [`health`]: the state of proxies and checks on a node.
//! * [`fact`]: the names of all else that a node says about itself.
//! * [`offer`]: the ports, sites and backends of a node.
//! * [`client_probe`]: what a node sees on the networks of the clients.
//! * [`moved`]: why a group moved.
//! * [`pair`]: the state of a group without a lease.
//! * [`intent`]: what the holder needs to decide on a handover.
//! * [`notice`]: what other nodes need in order to tell people.
//! * [`drain`]: a graceful move.
//! * [`record`]: who votes.
//! * [`channel`]: authenticates datagrams, and drops old and repeated ones.
//! * [`connections`]: lists of client connections, in datagrams of their own.
//! * [`build`]: which version of vipd a voter runs, also in datagrams of its own.

pub mod build;
pub mod channel;
pub mod client_probe;
pub mod codec;
pub mod connections;
mod datagram;
pub mod decisions;
pub mod drain;
pub mod fact;
pub mod health;
pub mod intent;
pub mod keys;
mod link;
pub mod moved;
mod names;
pub mod notice;
mod numbers;
pub mod offer;
pub mod pair;
pub mod power;
pub mod quorum;
pub mod record;
mod session;

pub use channel::{Channel, Datagram, Opened};
pub use datagram::MAX_DATAGRAM;
pub use keys::{KeyError, KeyId, Keyring, TransferKey};
pub use names::name_hash;

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use crate::types::{Digest, GateId, Instant, ListId, Priority, VoterIx, Voters};

/// The content of one datagram.
#[derive(
    Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub struct Message {
    /// The state of the sender.
    pub head: Head,
    /// Mostly about groups.
    pub entries: Vec<Entry>,
}

/// The part of a message that describes its sender.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub struct Head {
    /// Identifies its record; zero if it has none. A vote counts only between hosts with the same.
    pub active: Digest,
    /// A hash of the voters and lease times in its file.
    pub next: Digest,
    /// A hash of its whole file, to show differences to operators. Hosts with different files can
    /// vote for each other.
    pub file: u64,
    /// Whether it votes: the record names it, and it has forgotten no vote.
    pub votes: bool,
    /// The voters that it heard lately.
    pub heard: Voters,
    /// Its clock when it sent this.
    pub clock: Instant,
    /// Its gate; `None` if it has none, like a witness.
    pub gate: Option<GateId>,
    /// How long after the last keepalive its watchdog resets the host, to the microsecond; `None`
    /// if no watchdog is armed.
    pub watchdog: Option<Duration>,
}

/// One entry of a message.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub struct Entry {
    /// The list of addresses that the entry is about, or [`ListId::NONE`].
    pub list: ListId,
    /// The content.
    pub payload: Payload,
}

impl Entry {
    /// An entry that is about no list of addresses.
    pub const fn general(payload: Payload) -> Self {
        Self { list: ListId::NONE, payload }
    }
}

/// The content of an entry. Most are about a list of addresses.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub enum Payload {
    /// Asks for a vote.
    Request {
        /// The gate to which the vote is bound.
        gate: GateId,
        /// Rises with every request of a gate.
        round: u64,
        /// The epoch of the requester, which rises with every change of the holder.
        epoch: u64,
        /// Whether the daemon restarts after this request, so that the vote must last longer.
        restart: bool,
    },
    /// Grants the vote.
    Grant {
        /// The gate of the request.
        gate: GateId,
        /// The round of the request.
        round: u64,
    },
    /// Refuses the vote.
    Deny {
        /// The gate of the request.
        gate: GateId,
        /// The round of the request.
        round: u64,
        /// The reason.
        why: Denial,
    },
    /// Gives votes back: the gate is closed, and no round up to this one will open it.
    Release {
        /// The gate that had the votes.
        gate: GateId,
        /// The last round that this covers.
        round: u64,
        /// The node for which the votes are reserved for a moment.
        successor: Option<VoterIx>,
    },
    /// The sender's state regarding the group.
    Report(Report),
    /// A node was switched off, which settles an unresolved grant.
    Fenced {
        /// The node.
        node: VoterIx,
        /// Identifies the unresolved grant.
        id: GateId,
    },
    /// The sender stopped cleanly: its gates are closed, and it requests nothing until its next
    /// run.
    Stopped,
    /// Shows a voter with a different file which part of it differs.
    ConfigHash {
        /// A hash of the part's name.
        name: u32,
        /// A hash of its content.
        value: u64,
    },
    /// A decision of an operator.
    Decision(decisions::WireDecision),
    /// A hash of all decisions of operators. A node with another hash sends its decisions.
    DecisionsHash {
        /// The hash.
        hash: u64,
    },
    /// The outcome of fencing a node, in words of the node that fences it. About no group.
    FencingNote {
        /// The fenced node.
        node: VoterIx,
        /// The text.
        text: decisions::Text<{ decisions::LONGEST_FENCING_NOTE }>,
    },
    /// How long the turns must be in which two nodes fence each other, so that the sender's fence
    /// devices are fast enough. About no group.
    FencingTurn {
        /// The length, to the microsecond.
        length: Duration,
    },
    /// A silence that cost a holder its group, although it came back. It is only shown to people.
    Hiccup {
        /// The hash of the group's name.
        group: u64,
        /// How long it lasted.
        silence: Duration,
        /// When it ended.
        seconds_ago: u64,
    },
    /// An operator confirmed that a node is off, so no host may switch it on.
    ConfirmedOff {
        /// The node.
        node: VoterIx,
    },
    /// What is to become of the power of a node. About no group.
    PowerGoal {
        /// The node.
        node: VoterIx,
        /// The newest goal that the sender knows.
        goal: power::PowerGoal,
    },
    /// An address from which the sender advertises, and that is not in the configuration: a group
    /// can be on another network than the node's own address. About no group.
    AdvertSource(IpAddr),
    /// How often a proxy failed lately on the sender.
    ProxyHealth(health::ProxyHealth),
    /// The result of a check on the sender. About no group.
    CheckHealth(health::CheckHealth),
    /// Why the sender gives a group up, or has taken it over, or since when no node has held it. The
    /// group is named inside.
    Moved(moved::Moved),
    /// An operator wants the holder to hand the group over.
    Move {
        /// The new holder.
        to: VoterIx,
    },
    /// An operator wants the holder to fall silent about the group, as if it had lost power.
    Drill,
    /// Asks for the addresses of this list, which the sender does not know.
    ListQuery,
    /// Addresses of the list.
    Addresses(Addresses),
    /// The grants that must be resolved before the sender votes for this list. It has no such
    /// group.
    Unresolved(Unresolved),
    /// The sender stops, and lends its vote to the receiver until the receiver hears it again.
    Lend,
    /// The sender has the receiver's vote.
    Borrowed,
    /// The sender is about to restart, and the majority needs its vote. Holders renew their leases for
    /// as long as that may take.
    Restarting,
    /// The sender wants a record with a longer term for restarts. It gets one only if every voter says so.
    LongRestarts,
    /// What the sender sees on a network of the clients. A group is named inside.
    ClientProbe(client_probe::ProbeReport),
    /// About a group without a lease, which is named inside.
    Pair(pair::PairEntry),
    /// About a graceful move of a group, which is named inside.
    Drain(drain::DrainEntry),
    /// About the next handover of a group, which is named inside.
    Intent(intent::Intent),
    /// Something that the receiver only shows or reports to people.
    Notice(notice::NoticeEntry),
    /// About what a node offers. About no group.
    Offer(offer::OfferEntry),
}

/// Some of the addresses of a list. A voter that has received all of them knows the list, because
/// its id is a hash of them.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub struct Addresses {
    /// Whether votes for the list need proof that no other node serves it.
    pub strict: bool,
    /// The number of addresses in the list.
    pub total: u16,
    count: u8,
    some: [IpAddr; Self::MOST],
}

impl Addresses {
    /// The most addresses of an entry.
    pub const MOST: usize = 8;

    /// The first [`MOST`](Self::MOST) of `some`.
    pub fn new(strict: bool, total: u16, some: &[IpAddr]) -> Self {
        let mut all = [IpAddr::V4(Ipv4Addr::UNSPECIFIED); Self::MOST];
        let mut count = 0;
        for (to, ip) in all.iter_mut().zip(some) {
            *to = *ip;
            count += 1;
        }
        Self { strict, total, count, some: all }
    }

    /// The addresses.
    pub fn some(&self) -> &[IpAddr] {
        self.some.get(..usize::from(self.count)).unwrap_or_default()
    }
}

/// Why a voter refuses a vote.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub enum Denial {
    /// Another node has the vote.
    Held {
        /// The node.
        by: VoterIx,
        /// For how much longer, to the microsecond.
        left: Duration,
    },
    /// The voter may have forgotten a vote, so it grants none for now.
    Quiet {
        /// For how much longer, to the microsecond.
        left: Duration,
    },
    /// The record does not name this host as a voter.
    Unsettled,
    /// The two hosts have different records.
    Config,
    /// The requester does not hear the voter, so the vote would be lost.
    OneWay,
    /// The vote is reserved for another node.
    Reserved {
        /// The node.
        to: VoterIx,
    },
    /// The epoch is used up.
    Epoch {
        /// The highest known epoch.
        highest: u64,
    },
    /// A node may still serve by an earlier grant, until it reports otherwise, returns or is
    /// switched off.
    Unresolved {
        /// The node.
        node: VoterIx,
    },
}

/// Earlier grants that must be resolved before a strict voter votes.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub struct Unresolved {
    /// The nodes that may still serve.
    pub nodes: Voters,
    /// The gate that got the vote, or the run of the voter that may have forgotten one. A proof
    /// names it, so that the proof does not count for later votes.
    pub id: GateId,
}

/// The state of a node regarding a group.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub struct Report {
    /// Its current priority; `None` if it cannot hold the group: a witness, a node without the
    /// interface, or one that is stopping.
    pub priority: Option<Priority>,
    /// Whether it would take the group over from a holder with a lower priority.
    pub wants: bool,
    /// How much longer its gate is open, to the microsecond; zero if it does not hold the group.
    pub holds: Duration,
    /// The highest epoch that it knows.
    pub epoch: u64,
    /// The node that has its vote, and for how much longer, to the microsecond.
    pub vote: Option<(VoterIx, Duration)>,
    /// How long nobody served when it last took over, as it saw it, to the microsecond.
    pub gap: Option<Duration>,
    /// The grants that must be resolved before it votes for another node.
    pub unresolved: Option<Unresolved>,
    /// Whether it fails to give something up: an address, or its proxy.
    pub stuck: bool,
    /// Whether its gate is unreliable: it may be open although the node does not hold the group.
    pub frozen: bool,
}

/// Why a datagram is dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Dropped {
    /// Not of this protocol.
    NotOurs,
    /// Of another version of this protocol.
    OtherVersion,
    /// From a cluster with another name.
    OtherCluster,
    /// Addressed to another voter, or reflected to its sender.
    NotForUs,
    /// From a voter that is not in the configuration.
    NotAVoter,
    /// Sealed with a key that this host does not have.
    UnknownKey,
    /// Damaged or forged.
    BadTag,
    /// Of an unknown session: one side has restarted, or the datagram is old.
    NoSession,
    /// Received before, which is normal with two paths.
    Duplicate,
    /// Older than the replay window: no honest datagram is so late.
    Replay,
    /// More handshakes than are answered.
    Limited,
    /// From a name that two machines use.
    DuplicateName,
    /// Authentic, but it cannot be decoded.
    Malformed,
}

impl Dropped {
    /// All reasons.
    pub const ALL: [Self; 13] = [
        Self::NotOurs,
        Self::OtherVersion,
        Self::OtherCluster,
        Self::NotForUs,
        Self::NotAVoter,
        Self::UnknownKey,
        Self::BadTag,
        Self::NoSession,
        Self::Duplicate,
        Self::Replay,
        Self::Limited,
        Self::DuplicateName,
        Self::Malformed,
    ];

    /// The name of its counter.
    pub const fn name(self) -> &'static str {
        match self {
            Self::NotOurs => "not-ours",
            Self::OtherVersion => "other-version",
            Self::OtherCluster => "other-cluster",
            Self::NotForUs => "not-for-us",
            Self::NotAVoter => "not-a-voter",
            Self::UnknownKey => "unknown-key",
            Self::BadTag => "bad-tag",
            Self::NoSession => "no-session",
            Self::Duplicate => "duplicate",
            Self::Replay => "replay",
            Self::Limited => "limited",
            Self::DuplicateName => "twin",
            Self::Malformed => "malformed",
        }
    }

    /// Its index in [`ALL`](Self::ALL).
    pub const fn index(self) -> usize {
        self as usize
    }
}
