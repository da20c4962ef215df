//! The inputs and outputs of the core.

#[doc(hidden)]
pub mod bgp;
pub mod check;
pub mod decisions;
pub mod drain;
pub mod fencing;
pub mod leased;
pub mod notice;
pub mod range;
pub mod reach;
pub mod routing;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use vipd_formats::config::{self, Config};
use vipd_formats::types::{
    AddressIx, DeviceIx, Family, GateId, GroupId, IfIndex, Incarnation, Instant, Mac, NameId,
    Priority, VoterIx, Voters,
};
use vipd_formats::wire::client_probe::{Answer, Packet};
use vipd_formats::wire::peer::power::PowerGoal;
use vipd_formats::wire::peer::record::RecordMessage;
use vipd_formats::wire::peer::{Entry, Message};
use vipd_formats::wire::test_frame::TestFrame;
use vipd_formats::wire::vrrp::Meta;

use crate::event::check::CheckResult;
use crate::status::faults::Mismatch;
use crate::status::moves::PastMove;
use crate::status::{Note, WatchdogStatus};
use crate::votes::list::AddressList;
use crate::votes::stored::{OpenGate, StoredRecord, StoredVote};

use super::event::decisions::{Decision, Order};
use super::event::drain::{CountRequest, DrainEvent, DrainGate};
use super::event::leased::Leased;
use super::event::notice::Notice;
use super::event::reach::{AgentAnswer, AgentCall, BgpConnection, BgpEvent, BgpOrder};
use super::event::routing::{Report, Wanted};

/// An input of the core.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub enum Event<'a> {
    /// The deadline has passed.
    Tick,
    /// A VRRP packet arrived on an interface.
    #[serde(skip)]
    Datagram {
        /// The receiving interface.
        ifindex: IfIndex,
        /// The facts from the IP layer.
        meta: Meta,
        /// The IP payload, truncated to the length in the IP header.
        #[serde(skip)]
        bytes: &'a [u8],
    },
    /// An ARP or neighbour discovery message that claims `ip` for `mac`.
    Neighbour {
        /// The receiving interface.
        ifindex: IfIndex,
        /// The claimed address.
        ip: IpAddr,
        /// The hardware address that claims it.
        mac: Mac,
    },
    /// The current state of an interface.
    Link(Link),
    /// An interface was removed.
    LinkGone(IfIndex),
    /// The current state of an address. Tentative addresses are reported once they are usable.
    Address(KernelAddress),
    /// An address was removed.
    AddressGone(KernelAddress),
    /// All links and addresses follow, up to [`Event::ResyncEnd`]. Those not listed are gone.
    ResyncBegin,
    /// See [`Event::ResyncBegin`].
    ResyncEnd,
    /// The result of an [`Action::Kernel`].
    Done(Task, Result<(), Failure>),
    /// The state of the proxy of group `0`.
    Proxy(GroupId, ProxyEvent),
    /// An authenticated message from another voter. The time of the step was read after it arrived.
    Peer(VoterIx, Message),
    /// An authenticated message about the record from another voter.
    Record(VoterIx, Box<RecordMessage>),
    /// The number of an [`Action::SaveRecord`], and whether its state was saved.
    RecordSaved(u64, bool),
    /// A new session with a voter was set up: both ends hear each other.
    PeerUp(VoterIx),
    /// Two machines use the name of the same voter.
    DuplicatePeer(VoterIx),
    /// Messages from the address of a voter are refused, because its key, file or version differs.
    /// Sent again while that lasts.
    PeerRefused(VoterIx, Mismatch),
    /// Whether the kernel's gate filters every address on every interface, or why not.
    Gate(Result<(), Box<str>>),
    /// The kernel's gate was missing at the start and could be opened now. It is closed for every
    /// address.
    GateOpened(GateId),
    /// The state of the watchdog.
    Watchdog(Watchdog),
    /// An operator moves the group called `.0` to node `.1` of the configuration.
    Move(Box<str>, VoterIx),
    /// An operator silences the holder of a group, as if it had lost its power.
    Drill(Box<str>),
    /// About a graceful move.
    Drain(DrainEvent),
    /// The host shuts down: drain the groups that have `graceful`, and then stop.
    Shutdown,
    /// The result of a check.
    CheckResult(CheckResult),
    /// What the client probe has received.
    ClientProbe(ProbeEvent),
    /// An operator's order about fencing, or the result of a fence device.
    Fence(FenceEvent),
    /// The result of the [`AgentCall`] with this number.
    Agent(u64, AgentAnswer),
    /// News of a connection to a BGP router.
    Bgp(BgpConnection, BgpEvent),
    /// An operator's decision.
    Decide(Order),
    /// The state of the routes and rules of the last [`Action::SetRoutes`].
    Routing(Report),
    /// Whether the loan of this node's vote was saved, see [`Action::SaveLoan`].
    LoanSaved(bool),
    /// All that the monitor of this host tells the others from now on.
    Publish(Vec<Notice>),
    /// What counts against this host from now on, beyond what the core knows by itself.
    Flaws(Flaws),
    /// What the proxies of this host listen for from now on.
    Listing(vipd_formats::wire::offer::Listing),
    /// Release everything cleanly, then [`Action::Exit`].
    Stop,
    /// Leave everything as it is for the next run of this daemon, then [`Action::Exit`].
    Restart,
    /// Apply the changes of a new, validated configuration.
    #[serde(skip)]
    Reload(Arc<Config>, Secrets),
}

impl Event<'_> {
    /// A copy for a trace; `None` for a packet and a reload, which a trace has in another form.
    pub fn to_record(&self) -> Option<Event<'static>> {
        Some(match self {
            Self::Datagram { .. } | Self::Reload(..) => return None,
            Self::Tick => Event::Tick,
            Self::Neighbour { ifindex, ip, mac } => {
                Event::Neighbour { ifindex: *ifindex, ip: *ip, mac: *mac }
            }
            Self::Link(link) => Event::Link(link.clone()),
            Self::LinkGone(index) => Event::LinkGone(*index),
            Self::Address(address) => Event::Address(*address),
            Self::AddressGone(address) => Event::AddressGone(*address),
            Self::ResyncBegin => Event::ResyncBegin,
            Self::ResyncEnd => Event::ResyncEnd,
            Self::Done(task, result) => Event::Done(task.clone(), *result),
            Self::Proxy(group, event) => Event::Proxy(*group, event.clone()),
            Self::Peer(from, message) => Event::Peer(*from, message.clone()),
            Self::Record(from, message) => Event::Record(*from, message.clone()),
            Self::RecordSaved(number, is_saved) => Event::RecordSaved(*number, *is_saved),
            Self::PeerUp(from) => Event::PeerUp(*from),
            Self::DuplicatePeer(from) => Event::DuplicatePeer(*from),
            Self::PeerRefused(from, why) => Event::PeerRefused(*from, *why),
            Self::Gate(event) => Event::Gate(event.clone()),
            Self::GateOpened(gate) => Event::GateOpened(*gate),
            Self::Watchdog(event) => Event::Watchdog(event.clone()),
            Self::Move(group, to) => Event::Move(group.clone(), *to),
            Self::Drill(group) => Event::Drill(group.clone()),
            Self::Drain(event) => Event::Drain(event.clone()),
            Self::CheckResult(event) => Event::CheckResult(event.clone()),
            Self::ClientProbe(event) => Event::ClientProbe(event.clone()),
            Self::Agent(run, answer) => Event::Agent(*run, answer.clone()),
            Self::Bgp(connection, event) => Event::Bgp(*connection, event.clone()),
            Self::Decide(order) => Event::Decide(order.clone()),
            Self::Routing(event) => Event::Routing(event.clone()),
            Self::Fence(event) => Event::Fence(event.clone()),
            Self::LoanSaved(kept) => Event::LoanSaved(*kept),
            Self::Flaws(flaws) => Event::Flaws(flaws.clone()),
            Self::Listing(listing) => Event::Listing(listing.clone()),
            Self::Publish(notices) => Event::Publish(notices.clone()),
            Self::Stop => Event::Stop,
            Self::Restart => Event::Restart,
            Self::Shutdown => Event::Shutdown,
        })
    }
}

/// An input of the client probe.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum ProbeEvent {
    /// Answers are received from now on, or why not.
    Opened(Result<(), Box<str>>),
    /// The answer to an [`Action::Probe`] or an [`Action::ProbeIp`].
    Answer {
        /// The receiving interface.
        ifindex: IfIndex,
        /// The address that answers.
        ip: IpAddr,
        /// The answer.
        answer: Answer,
    },
    /// The result of an [`Action::ListNeighbours`].
    Neighbours(IfIndex, Vec<IpAddr>),
    /// The result of an [`Action::ListPorts`].
    Ports(Vec<u16>),
    /// The TCP ports on which the proxy of each group serves clients on this host, by the group's name.
    ProxyPorts(BTreeMap<String, Vec<u16>>),
    /// The result of an [`Action::AwaitClient`].
    NewClient(GroupId, IpAddr),
    /// Another one: packets still pass on a connection that is open.
    ServedClient(GroupId, IpAddr),
    /// The result of an [`Action::FindClient`].
    MayHaveClient(GroupId, IpAddr),
    /// The same, if the address has clients only on other ports.
    ClientOfOtherPort(GroupId, IpAddr),
}

/// How long an [`Action::AwaitClient`] and an [`Action::FindClient`] last.
pub const CLIENT_WATCH_TIME: Duration = Duration::from_secs(5);

/// The state of the watchdog.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Watchdog {
    /// None is configured, or it was disarmed.
    Absent,
    /// It cannot be armed or kept alive, with the reason.
    Failed(Box<str>),
    /// It resets this host unless vipd keeps it alive.
    Armed(WatchdogStatus),
}

/// The state that an earlier run left in the kernel and on the disk.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct Resume {
    /// Virtual addresses of an earlier configuration. They are removed if they are still there.
    pub orphans: BTreeSet<IpAddr>,
    /// The kernel's gate, if there is one.
    pub gate: Option<GateId>,
    /// The gates that the earlier run left open, by group.
    pub open: BTreeMap<String, OpenGate>,
    /// The votes given, with their lists of addresses; `None` if some may be lost.
    pub votes: Option<Vec<(AddressList, StoredVote)>>,
    /// The voters and lease times that this node knew last.
    #[serde(default)]
    pub record: StoredRecord,
    /// The node that borrowed this node's vote at the last stop.
    #[serde(default)]
    pub lent: Option<String>,
    /// The voters whose votes an earlier run of this boot had borrowed.
    #[serde(default)]
    pub borrowed: Vec<String>,
    /// What earlier runs of this boot have learned about the other hosts.
    #[serde(default)]
    pub memory: BootMemory,
    /// The groups that had a lease in the last run.
    #[serde(default)]
    pub leased: Leased,
    /// The groups that had plain VRRP in an earlier run of this boot.
    #[serde(default)]
    pub plain: Vec<String>,
    /// What this node did to the power of others.
    #[serde(default)]
    pub fenced: Vec<PastFencing>,
    /// What is to become of the power of others.
    #[serde(default)]
    pub power: Vec<NodePower>,
    /// Identifies this run.
    #[serde(default)]
    pub run: Incarnation,
    /// The decisions of operators.
    #[serde(default)]
    pub decisions: Vec<Decision>,
    /// The failures of proxies.
    #[serde(default)]
    pub failures: Vec<ProxyFailures>,
    /// The last move of each group.
    #[serde(default)]
    pub moves: Vec<PastMove>,
    /// Whether nothing removes the addresses if this run is killed, as in a container.
    #[serde(default)]
    pub lacks_cleanup: bool,
}

impl Resume {
    /// Whether this run may take over a group that an earlier run left open: it must have one of
    /// the same addresses, and know who votes.
    pub fn can_resume(&self, group: &config::Group) -> bool {
        let open = self.open.get(&group.name);
        !group.safety.is_leased()
            || self.record.record.is_some()
                && open.is_some_and(|open| {
                    group.addresses.iter().any(|a| open.addresses.contains(&a.ip))
                })
    }
}

/// What a host has learned about the others since its boot. A restart of vipd does not forget it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct BootMemory {
    /// Whether it has heard a majority of its file, or the others were off.
    pub has_met_majority: bool,
    /// Only for two nodes: the other one, if it was heard.
    pub other_node: Option<Contact>,
}

/// What one of two nodes needs to know to fence the other one in its own turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Contact {
    /// The other node.
    pub node: NameId,
    /// The length of the turns.
    pub turn: Duration,
    /// Since when it is silent.
    pub silent_since: Option<Instant>,
    /// Whether it was off or stopped since it was last heard.
    pub was_off: bool,
}

/// All decisions of operators.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AllDecisions {
    /// The version of this list; rises with every change in this run.
    pub number: u64,
    /// All decisions, including ended ones.
    pub all: Vec<Decision>,
    /// Whether the nodes have a channel to exchange them.
    pub shared: bool,
    /// The nodes that are silent now and receive the decisions later.
    pub unheard: Vec<String>,
}

/// What an earlier run of this node did to the power of another node within the last hour.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct PastFencing {
    /// The other node.
    pub node: String,
    /// How long ago each verified fencing was.
    pub fenced: Vec<Duration>,
    /// Whether the run ended during a fencing, so its result is unknown.
    pub unfinished: bool,
}

/// What this node stores about the power of another one.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct NodePower {
    /// The other node.
    pub node: String,
    /// What is to become of its power.
    pub goal: PowerGoal,
    /// Its devices that said "off" while it ran, and have not said "on" since.
    pub broken: Vec<DeviceIx>,
}

/// The highest number of failures counted for a proxy.
pub const MAX_FAILURES: usize = 1000;

/// The failures of a group's proxy that have not expired.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ProxyFailures {
    /// The group.
    pub group: String,
    /// The age of each.
    pub ago: Vec<Duration>,
    /// The text of the last one.
    pub last: Option<Box<str>>,
    /// Whether somebody has stopped it since the boot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_stopped: bool,
}

/// The passwords from the password files, one for each group in the order of the configuration.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secrets(pub Vec<Option<[u8; 8]>>);

impl std::fmt::Debug for Secrets {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Secrets({})", self.0.len())
    }
}

/// A network interface.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Link {
    /// Its number.
    pub index: IfIndex,
    /// Its name.
    pub name: Box<str>,
    /// Its alternative names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub altnames: Vec<Box<str>>,
    /// Its Ethernet address.
    pub mac: Mac,
    /// Whether it is up and has a carrier.
    pub up: bool,
    /// Whether it finds its neighbours by ARP and neighbour discovery, unlike a dummy or a tunnel.
    #[serde(default)]
    pub has_arp: bool,
    /// MTU in bytes.
    pub mtu: u32,
}

impl Link {
    /// Whether it has an Ethernet address, unlike the loopback interface and most tunnels.
    pub fn is_ethernet(&self) -> bool {
        self.mac != Mac::default()
    }
}

/// An address on an interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct KernelAddress {
    /// The interface.
    pub index: IfIndex,
    /// The address.
    pub ip: IpAddr,
    /// Prefix length.
    pub prefix: u8,
    /// Whether it has vipd's `IFA_PROTO` mark.
    pub ours: bool,
}

impl KernelAddress {
    /// The request to delete it.
    pub fn spec(&self) -> AddressSpec {
        AddressSpec {
            index: self.index,
            ip: self.ip,
            prefix: self.prefix,
            label: None,
            preferred: false,
            shares_subnet: false,
        }
    }
}

/// About the fencing of other nodes, given by their index in the configuration.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum FenceEvent {
    /// An operator orders the fencing of this node.
    Order(VoterIx),
    /// An operator confirms that this node is off.
    Confirm(VoterIx),
    /// The same, whatever its fence devices say.
    Overrule(VoterIx),
    /// The result of an [`Action::Fence`].
    DeviceFinished {
        /// The number of the run.
        run: u64,
        /// `Ok` with whether the device had to switch anything, or `Err` with the error and whether
        /// another attempt can help.
        result: Result<bool, (Box<str>, bool)>,
    },
    /// A device answered whether a node has power.
    PowerReported {
        /// The number of the run.
        run: u64,
        /// Whether it reported that the node has none.
        off: bool,
        /// Whether it reported that the node has power. With neither, it gave no answer.
        #[serde(default)]
        on: bool,
    },
    /// Nothing was switched, as this host does not reach its gateway. So its own network may be the
    /// reason why it does not hear the other node.
    CutOff {
        /// The number of the run.
        run: u64,
        /// The explanation.
        text: Box<str>,
    },
    /// The regular check of a device found out whether a node has power.
    DeviceChecked {
        /// The name of the node.
        node: String,
        /// The index of the device.
        device: DeviceIx,
        /// When the device was asked.
        asked: Instant,
        /// Its answer.
        is_on: bool,
    },
    /// How long a device may take to switch another node off.
    DeviceTime(Duration),
}

/// The operation of a fence device.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Power {
    /// Switch off and verify it.
    Off,
    /// Switch on.
    On,
    /// Report whether there is power.
    Query,
}

/// An output of the core.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Send an advert of an election. `Node::emit` returns its bytes and destinations.
    Advertise {
        /// The group.
        group: GroupId,
        /// The election of the group.
        family: Family,
        /// The priority in the advert.
        priority: Priority,
    },
    /// Send a gratuitous ARP or an unsolicited neighbour advertisement.
    Announce {
        /// The interface.
        ifindex: IfIndex,
        /// The address.
        ip: IpAddr,
    },
    /// Ask a peer for its hardware address, to see whether it can be reached.
    Probe {
        /// The interface.
        ifindex: IfIndex,
        /// This node's own address.
        source: IpAddr,
        /// The peer's address.
        target: IpAddr,
        /// The peer's last known hardware address. Without one the request goes to all hosts.
        mac: Option<Mac>,
    },
    /// Send a packet of the client probe from an interface.
    ProbeIp(IfIndex, Packet),
    /// List some machines that this host has talked to on an interface. Answered by
    /// [`ProbeEvent::Neighbours`], unless that fails.
    ListNeighbours(IfIndex),
    /// List some TCP ports that this host offers to others. Answered by [`ProbeEvent::Ports`], unless
    /// that fails.
    ListPorts,
    /// Send the kernel a request that may take long. Answered by [`Event::Done`].
    Kernel(Task),
    /// Start, stop or watch a proxy. Answered by [`Event::Proxy`].
    Proxy(GroupId, ProxyOrder),
    /// Send an entry to another voter. All entries for a voter in one step share a message.
    Send {
        /// The receiver.
        to: VoterIx,
        /// The entry.
        entry: Entry,
    },
    /// Send a message without entries, so that another voter hears this one.
    Heartbeat {
        /// The receiver.
        to: VoterIx,
    },
    /// Set the addresses that the kernel's gate filters, before any of them is added. Each has its
    /// group, or [`GroupId::NONE`] for one that is being removed and whose gate never opens.
    GuardAddresses(BTreeMap<IpAddr, GroupId>),
    /// Set the complete list of routes and rules. Answered by [`Event::Routing`], now and after
    /// every change of their state.
    SetRoutes(Wanted),
    /// Open the kernel's gate of a group until a time, or close it. Done before the next action.
    Gate {
        /// The group.
        group: GroupId,
        /// The end of the time; `None` closes the gate.
        until: Option<Instant>,
    },
    /// Change what the gate allows for the drain of a group. Done before the next action.
    Drain(GroupId, DrainGate),
    /// Send this frame out of an interface.
    SendTestFrame(IfIndex, TestFrame),
    /// Report each test frame that arrives within [`LISTEN_TIME`](super::event::drain::LISTEN_TIME).
    ListenForTestFrames,
    /// Look whether programs on this host use these addresses. Answered by [`DrainEvent::LocalUse`].
    FindLocalClients(GroupId, Vec<IpAddr>),
    /// Look whether an interface has large receive offload on. Answered by [`DrainEvent::LargeReceive`].
    FindLargeReceive(IfIndex),
    /// Count the connections that a draining host has left. Answered by [`DrainEvent::Counted`].
    CountConnections(CountRequest),
    /// Watch for [`CLIENT_WATCH_TIME`] whether another machine opens a connection to this address of a
    /// group. Answered by [`ProbeEvent::NewClient`] if one does, and by [`ProbeEvent::ServedClient`] if an
    /// open one is in use.
    AwaitClient(GroupId, SocketAddr),
    /// The same, but a connection that is already open counts, too. Answered by
    /// [`ProbeEvent::MayHaveClient`] if there is one, or if the kernel does not say.
    FindClient(GroupId, SocketAddr),
    /// Save a vote so that it survives this process, before it is sent. Done before the next
    /// action.
    SaveVote {
        /// The addresses of the vote.
        list: AddressList,
        /// The vote.
        vote: StoredVote,
    },
    /// Save to which node this node's vote is lent, if any, so that it survives a reboot. A loan is
    /// answered by [`Event::LoanSaved`].
    SaveLoan(Option<String>),
    /// Save whose votes this node has borrowed so that it survives this process, before it tells
    /// anybody. Done before the next action.
    SaveBorrowedVotes(Voters),
    /// Store this for the next run in this boot.
    SaveBootMemory(BootMemory),
    /// Store this on disk, in place of all that was stored about the power of other nodes.
    SavePower(Vec<NodePower>),
    /// Save the safety that the groups have on this node.
    SaveSafety {
        /// The groups with a lease. This must survive a reboot.
        leased: Leased,
        /// The groups with plain VRRP. This must survive the process, and is done before the next
        /// action.
        plain: Vec<String>,
    },
    /// Send a message about the record to another voter.
    SendRecord {
        /// The receiver.
        to: VoterIx,
        /// The message.
        message: Box<RecordMessage>,
    },
    /// Save who votes, so that it survives a reboot. Answered by [`Event::RecordSaved`].
    SaveRecord {
        /// Rises with each state.
        number: u64,
        /// The state.
        state: Box<StoredRecord>,
    },
    /// Save the decisions of operators so that they survive a reboot.
    SaveDecisions(AllDecisions),
    /// Save the failures of proxies so that they survive a reboot.
    SaveProxyFailures(Vec<ProxyFailures>),
    /// Have a device of a node switch its power or report it. Answered by a [`FenceEvent`].
    Fence {
        /// Identifies this use of the device.
        run: u64,
        /// The node's index in the configuration.
        node: VoterIx,
        /// The device's index among those of the node.
        device: DeviceIx,
        /// The operation.
        power: Power,
        /// Whether this host must reach its gateway before it switches anything off.
        check_gateway: bool,
    },
    /// Let exactly these calls run: start the new ones, and kill those that are no longer listed.
    /// Each is answered by [`Event::Agent`].
    RunAgents(Vec<AgentCall>),
    /// Use a connection to a BGP router. Answered by [`Event::Bgp`].
    Bgp(BgpConnection, BgpOrder),
    /// Clients now reach these addresses here, although they got no [`Action::Announce`].
    Routed(Vec<IpAddr>),
    /// Run these checks at once, and report each run until one passes. Answered by
    /// [`Event::CheckResult`].
    RunChecksNow(Vec<Box<str>>),
    /// End the database sessions of a node that is gone or cannot reach the databases.
    EndSessions {
        /// The node's index in the configuration.
        of: VoterIx,
    },
    /// Reset this host: stop keeping the watchdog alive for good, and reboot if that is allowed.
    ResetHost {
        /// The reason. It is reported after the next boot.
        why: String,
    },
    /// Log an event and add it to the history.
    Note(Note),
    /// The configuration of [`Event::Reload`] is in force. With a line for each change.
    Reloaded(Vec<String>),
    /// End the process.
    Exit {
        /// Whether everything is left as it is for the next run, instead of released.
        left: bool,
    },
}

/// A request to the kernel that may take long. The worker thread makes it.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Task {
    /// Open the raw and packet sockets on an interface and join the multicast groups.
    OpenPort(PortSpec),
    /// Close them. Has no [`Event::Done`].
    ClosePort(IfIndex),
    /// Add an address.
    AddAddress {
        /// The group.
        group: GroupId,
        /// The address's place in the group.
        slot: AddressIx,
        /// The address.
        spec: AddressSpec,
    },
    /// Let the kernel delete each of these addresses after so many seconds, or never.
    SetLifetimes(Vec<(AddressSpec, Option<u32>)>),
    /// End the connections to released addresses. Has no [`Event::Done`].
    Disconnect {
        /// The group.
        group: GroupId,
        /// The addresses.
        addresses: Vec<IpAddr>,
    },
    /// Delete an address.
    DelAddress {
        /// The group.
        group: GroupId,
        /// The address's place in the group.
        slot: AddressIx,
        /// The address.
        spec: AddressSpec,
    },
}

impl Action {
    /// Whether adverts in the queue may wait for this action, so that all are sent with one system
    /// call. A gate that an advert keeps open is set when the advert is sent.
    pub fn goes_with_adverts(&self) -> bool {
        matches!(self, Self::Advertise { .. } | Self::Gate { until: Some(_), .. })
    }

    /// What becomes of this action if the queue to the slow side of the daemon is full.
    pub fn on_overload(&self) -> Overload {
        let why = || "vipd is overloaded; check the host's load".into();
        match self {
            Self::Kernel(task) => Overload::Fail(Event::Done(task.clone(), Err(Failure::TimedOut))),
            Self::GuardAddresses(_) => Overload::Fail(Event::Gate(Err("vipd is too overloaded to update the kernel's gate".into()))),
            Self::Proxy(group, _) => {
                Overload::Fail(Event::Proxy(*group, ProxyEvent::Failed { why: why() }))
            }
            Self::Fence { run, .. } => {
                let result = Err((why(), true));
                Overload::Fail(Event::Fence(FenceEvent::DeviceFinished { run: *run, result }))
            }
            Self::Bgp(connection, _) => {
                Overload::Fail(Event::Bgp(*connection, BgpEvent::Closed(why())))
            }
            Self::SaveLoan(_)
            | Self::SavePower(_)
            | Self::SaveSafety { .. }
            | Self::SaveRecord { .. }
            | Self::SaveDecisions(_)
            | Self::SaveProxyFailures(_)
            | Self::SetRoutes(_)
            | Self::RunAgents(_)
            | Self::Exit { .. } => Overload::Wait,
            // These are repeated on a schedule, or only save time.
            Self::ListNeighbours(_)
            | Self::ListPorts
            | Self::ListenForTestFrames
            | Self::FindLocalClients(..)
            | Self::FindLargeReceive(_)
            | Self::CountConnections(_)
            | Self::AwaitClient(..)
            | Self::FindClient(..)
            | Self::RunChecksNow(_)
            | Self::EndSessions { .. }
            | Self::ResetHost { .. }
            | Self::Note(_)
            // The core thread does these itself, so they pass no such queue.
            | Self::Advertise { .. }
            | Self::Announce { .. }
            | Self::Routed(_)
            | Self::Probe { .. }
            | Self::ProbeIp(..)
            | Self::Send { .. }
            | Self::Heartbeat { .. }
            | Self::SendRecord { .. }
            | Self::Gate { .. }
            | Self::Drain(..)
            | Self::SendTestFrame(..)
            | Self::SaveVote { .. }
            | Self::SaveBorrowedVotes(_)
            | Self::SaveBootMemory(_)
            | Self::Reloaded(_) => Overload::Drop,
        }
    }
}

/// What the daemon does with an action that it has no room for.
#[allow(clippy::large_enum_variant, reason = "it is never stored")]
#[derive(Clone, Debug)]
pub enum Overload {
    /// It answers with this event. The core tries again, as after any other failure.
    Fail(Event<'static>),
    /// It keeps the action until there is room. The action has a whole state, so a later one of the
    /// same kind replaces it.
    Wait,
    /// It counts the action as dropped.
    Drop,
}

/// The sockets needed on an interface.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct PortSpec {
    /// The interface.
    pub index: IfIndex,
    /// Its name, for `SO_BINDTODEVICE`.
    pub name: Box<str>,
    /// The source address of IPv4 adverts.
    pub v4: Option<std::net::Ipv4Addr>,
    /// The source address of IPv6 adverts.
    pub v6: Option<std::net::Ipv6Addr>,
    /// This node's own address and virtual ones. Claims of other hosts for them are reported.
    pub watch: Vec<IpAddr>,
}

impl PortSpec {
    pub fn source(&self, family: Family) -> Option<IpAddr> {
        match family {
            Family::V4 => self.v4.map(IpAddr::V4),
            Family::V6 => self.v6.map(IpAddr::V6),
        }
    }
}

/// An address to add or delete.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct AddressSpec {
    /// The interface.
    pub index: IfIndex,
    /// The address.
    pub ip: IpAddr,
    /// Prefix length.
    pub prefix: u8,
    /// Interface label (IPv4).
    pub label: Option<Arc<str>>,
    /// IPv6: whether the host may choose it as a source address.
    pub preferred: bool,
    /// Whether the host has an address of its own in the same subnet. Then an IPv4 address is
    /// added as a /32, because the kernel removes all addresses of a subnet together with the first
    /// one, and because it must not become the source of a route.
    pub shares_subnet: bool,
}

impl AddressSpec {
    /// The prefix length with which the address is added.
    pub fn length(&self) -> u8 {
        if self.shares_subnet && self.ip.is_ipv4() { 32 } else { self.prefix }
    }

    /// Whether both have the same configuration. Ignores `shares_subnet`, which depends on the
    /// host's own addresses.
    pub fn is_configured_like(&self, other: &Self) -> bool {
        (self.index, self.ip, self.prefix, &self.label, self.preferred)
            == (other.index, other.ip, other.prefix, &other.label, other.preferred)
    }
}

/// Why a task failed.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    thiserror::Error,
    serde::Serialize,
    serde::Deserialize,
)]
pub enum Failure {
    /// The kernel's errno.
    #[error("{}", std::io::Error::from_raw_os_error(*.0))]
    Errno(i32),
    /// The kernel did not answer in time.
    #[error("no answer from the kernel in time")]
    TimedOut,
}

/// An order to a proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyOrder {
    /// Report its state now and after every change.
    Watch,
    /// Start it. Answered by `Running` or `Failed` within its start time-out.
    Start,
    /// Stop it. Answered by `Stopped` or `Stuck` within its stop time-out.
    Stop,
    /// Kill it at once, as it does not work.
    Kill,
    /// Stop watching it, and leave it as it is.
    Unwatch,
}

/// The state of a proxy.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum ProxyEvent {
    /// It runs.
    Running {
        /// The main process.
        pid: u32,
    },
    /// It is starting, by itself or because another program started it.
    Starting,
    /// It is stopping.
    Stopping,
    /// It is stopped.
    Stopped {
        /// How it ended, for example `exit status 1`, `killed by signal 9` or `inactive`.
        how: Box<str>,
    },
    /// It could not be started.
    Failed {
        /// The reason.
        why: Box<str>,
    },
    /// It could not be stopped within its time-out, not even killed.
    Stuck {
        /// The reason.
        why: Box<str>,
    },
    /// Its state is unknown, for example because D-Bus does not answer or the unit does not exist.
    Unknown {
        /// The reason.
        why: Box<str>,
    },
    /// Not a state: a problem that the operator should solve. Reported once.
    Notice(ProxyNotice),
    /// Not a state: the earlier notices no longer apply.
    NoticesEnded,
    /// Not a state: somebody else has given systemd this job for the unit. Its states follow.
    Ordered(UnitJob),
}

/// What an operator or another program tells systemd to do with a running unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum UnitJob {
    /// `systemctl stop`.
    Stop,
    /// `systemctl restart`.
    Restart,
    /// The same while a hook for `active` runs on this host, or just after a takeover that has called one.
    RestartInHook,
    /// Without a job, the main process has ended as it does for a command of its own, such as `pg_ctl stop`.
    CleanExit,
}

/// What the daemon has found on this host, such as a full disk or a file with which it would not start again.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Flaws {
    /// The groups that it would not serve well.
    pub groups: BTreeSet<String>,
    /// Whether it lacks a default route that another host has.
    pub lacks_route: bool,
}

/// A setting of a proxy that will cause trouble later.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub enum ProxyNotice {
    /// A command runs as vipd's own user, because vipd may not change users.
    OwnUser,
    /// Only the holder should run the unit, but systemd starts it at boot.
    Enabled,
    /// Only the holder should run the unit, but these other units start it.
    TriggeredBy(Box<str>),
    /// The unit has no process, and only starts these others.
    NoProcess(Box<str>),
    /// The unit has refused its last reload, so it probably would not start either.
    ReloadFailed,
    /// A program outside the unit listens at this address of the unit, too.
    Twin(SocketAddr),
}
