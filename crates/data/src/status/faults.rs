//! Faults that one layer finds and the messages describe.

use std::net::IpAddr;

use vipd_formats::types::Family;
use vipd_formats::wire::vrrp::ParseError;

use crate::event::{Failure, ProxyNotice};

/// A problem with an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// The kernel refused to add it.
    NotAdded(Failure),
    /// The kernel refused to remove it.
    NotRemoved(Failure),
    /// Another program keeps deleting it.
    Contended,
}

/// Why a packet for our virtual router was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DropReason {
    #[error(transparent)]
    Parse(#[from] ParseError),
    #[error("interval {got} s, expected {expected} s (RFC 3768 requires equal intervals)")]
    Interval { got: u16, expected: u16 },
    #[error("not from a configured peer")]
    Stranger,
    #[error("sent to {0}, expected the multicast group")]
    Unicast(IpAddr),
    #[error("sent by multicast, expected unicast")]
    Multicast,
}

/// Why a group cannot take part in its election.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum NotReady {
    #[error("no interface carries {0}, this node's address")]
    NoAddress(IpAddr),
    #[error("interface {0} does not exist")]
    NoInterface(String),
    #[error("interface {0} is down or has no carrier")]
    NoCarrier(String),
    #[error("no interface has an address in the network of {0}")]
    NoNetwork(IpAddr),
    #[error("interface {0} has no {1} address of its own to send from")]
    NoSource(String, Family),
    #[error("opening sockets on {0}")]
    Opening(String),
    #[error("vipd cannot open its sockets on {0}: {1}")]
    Failed(String, Failure),
}

/// A change to be logged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProxyChange {
    Running,
    Died { how: Box<str>, restarting: bool },
    Stopped,
    LeftStopped,
    NotStarted { why: Box<str> },
    Stuck(Box<str>),
    Unknown(Box<str>),
    Notice(ProxyNotice),
}

/// Why the messages of a voter are refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Mismatch {
    /// It has another key.
    Key,
    /// Its file has another name of the cluster, or other voters.
    File,
    /// Its vipd speaks another version of the protocol.
    Version,
}
