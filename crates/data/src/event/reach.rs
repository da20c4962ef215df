//! Orders, events and status of the two ways to a holder besides ARP: a cloud's agent, and BGP.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};
use vipd_formats::config::BgpPeer;
use vipd_formats::types::{Family, Instant};
use vipd_formats::wire::bgp::{Message, Notification};

/// One run of a group's agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentCall {
    /// Identifies the run.
    pub run: u64,
    /// The name of the group.
    pub group: String,
    /// What the agent shall do.
    pub verb: AgentVerb,
}

/// The actions of OCF that vipd uses. A late `stop` could take the addresses from the next holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AgentVerb {
    /// Ask the cloud to send the addresses here.
    Start,
    /// Ask whether it does.
    Monitor,
}

impl AgentVerb {
    /// The argument of the agent.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Monitor => "monitor",
        }
    }
}

/// How a run of an agent has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AgentAnswer {
    /// The cloud has accepted `start`.
    Accepted,
    /// It sends the addresses here.
    Here,
    /// It does not.
    Elsewhere,
    /// It does not, and a `start` would do harm, such as displacing the host's own public address.
    ElsewhereWithWarning,
    /// An error, without secrets.
    Failed(Box<str>),
}

/// Whether a cloud sends a group's addresses to their holder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct AttachStatus {
    /// The agent.
    pub agent: String,
    /// The check that fails while the agent does.
    pub check: String,
    /// Whether the cloud has confirmed it to the holder; `None` if that is not known.
    pub attached: Option<bool>,
    /// Whether the gate silences an old holder. With NAT it does not.
    pub gated: bool,
}

/// A TCP connection to a router.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BgpConnection {
    /// The router. A new connection to it replaces the old one.
    pub router: SocketAddr,
    /// Tells it from earlier ones.
    pub began: Instant,
}

/// What to do with a [`BgpConnection`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BgpOrder {
    /// Make it, with these settings.
    Connect(Box<BgpPeer>),
    /// Send these messages.
    Send(Vec<u8>),
    /// Close it, after what was sent before.
    Close,
}

/// What happened on a [`BgpConnection`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BgpEvent {
    /// It was made, from this address.
    Connected(IpAddr),
    /// A message has arrived. Equal ones in quick succession are reported once.
    Received(Message),
    /// A message was malformed, and needs this answer.
    Malformed(Notification),
    /// It has ended or could not be made, for this reason.
    Closed(Box<str>),
    /// It is being made, from this address.
    Connecting(IpAddr),
}

/// A BGP session of this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct BgpStatus {
    /// The address and port of the router.
    #[cfg_attr(feature = "schema", schemars(example = &"192.0.2.1:179"))]
    pub router: SocketAddr,
    /// Its AS number.
    #[serde(rename = "as")]
    pub asn: u32,
    /// Whether the session is established.
    pub established: bool,
    /// Since when it is, or is not.
    pub since: Instant,
    /// The families of the routes that it carries.
    pub families: Vec<Family>,
    /// How many addresses this node announces in it.
    pub announced: usize,
    /// Whether the router keeps the routes while vipd restarts.
    pub graceful_restart: bool,
    /// How often it has ended since vipd started.
    pub losses: u64,
    /// Why it is not established, if that is known.
    pub error: Option<String>,
}
