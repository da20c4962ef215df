//! Messages between the core thread and the service runtime.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::config::{self, Config, Device};
use crate::core::health::check::CheckResult;
use crate::core::model::decisions::Order;
use crate::core::model::event::{
    AllDecisions, FenceEvent, NodePower, Power, ProbeEvent, ProxyEvent, ProxyFailures, ProxyOrder,
    Secrets,
};
use crate::core::model::leased::Leased;
use crate::core::model::status::{Note, Status, WatchdogStatus};
use crate::core::votes::record::StoredRecord;
use crate::daemon::kernel::gatekeeper::OpenedGate;
use crate::io::net::vrf::Vrfs;
use crate::io::state::vote_store::VoteStore;
use crate::io::system::watchdog::Watchdog;
use crate::types::{GroupId, IfIndex, Instant, VoterIx};
use crate::wire::peer::Keyring;

/// Requests and events from the service runtime to the core thread.
pub(crate) enum Input {
    Status(oneshot::Sender<Status>),
    /// Asks whether the thread is alive; it answers with the time.
    Ping(oneshot::Sender<Instant>),
    Proxy(GroupId, ProxyEvent),
    /// Asks the core to switch to a new configuration; it answers with the changes.
    Reload(Box<NewConfig>, oneshot::Sender<Vec<String>>),
    /// An operator moves a group to another node.
    Move(Box<str>, VoterIx),
    /// An operator tests a takeover: the holder of this group falls silent.
    Drill(Box<str>),
    CheckResult(CheckResult),
    /// What the client probe has asked for.
    ClientProbe(ProbeEvent),
    /// An operator's order about the fencing of a node, or the outcome of an order to a device.
    Fence(FenceEvent),
    /// An operator decides something. The answer is everything that is decided then.
    Decide(Box<Order>, oneshot::Sender<AllDecisions>),
    /// Asks for everything that operators have decided.
    Decisions(oneshot::Sender<AllDecisions>),
    /// Asks for the fence devices of the configuration in force.
    Devices(oneshot::Sender<Devices>),
    /// The kernel's gate, which was missing at the start; answered when it is in use.
    Gate(Box<OpenedGate>, oneshot::Sender<()>),
    /// Why it is still missing.
    GateMissing(Box<str>),
    /// A new file for this node's votes, after the one before could not be written.
    VoteStore(VoteStore),
    /// The VRFs of this node's addresses have changed.
    Vrfs(Vrfs),
    /// Send this list of client connections to the other nodes.
    Connections(Vec<u8>),
    /// The watchdog was armed, or not; answered when the core thread has it.
    Watchdog(Box<WatchdogUpdate>, oneshot::Sender<()>),
    /// Whether it is stored that this node's vote is lent.
    LoanSaved(bool),
    /// Whether the state with this number is stored.
    RecordSaved(u64, bool),
    /// Give up every address, then end.
    Stop,
    /// End, and leave every address to the next run.
    Restart,
}

/// A new configuration, with the secrets and files that belong to it.
pub(crate) struct NewConfig {
    pub(crate) config: Arc<Config>,
    pub(crate) secrets: Secrets,
    pub(crate) keys: Option<Keyring>,
    pub(crate) vote_store: Option<VoteStore>,
    /// The text of the file.
    pub(crate) text: String,
}

/// What the core thread tells the service runtime.
#[derive(Debug)]
pub(crate) enum Output {
    Note(Note),
    Proxy(GroupId, Box<config::Proxy>, ProxyOrder),
    /// Let a device switch a node off or on, or say whether it is on. If `check_gateway` is set, first check
    /// that this host, with this address, reaches its gateway.
    Fence {
        run: u64,
        victim: String,
        device: Box<Device>,
        power: Power,
        check_gateway: Option<IpAddr>,
    },
    RunChecksNow(Vec<Box<str>>),
    /// Answer with [`Input::ClientProbe`].
    ListNeighbours(IfIndex),
    /// The same.
    ListPorts,
    /// End the sessions on these servers that come from the addresses of a failed node.
    EndSessions {
        node: String,
        from: Vec<IpAddr>,
        on: Box<config::Sessions>,
    },
    /// Store who votes, and answer with the number.
    SaveRecord(u64, Box<StoredRecord>),
    /// Record to which node this node's vote is lent, if to any.
    SaveLoan(Option<String>),
    /// Store which groups have a lease.
    SaveLeased(Leased),
    /// What operators have decided has changed. If this is lost, the next change includes it.
    SaveDecisions(AllDecisions),
    /// What is to become of the power of other nodes has changed. They store it, too.
    SavePower(Vec<NodePower>),
    /// The failures of proxies have changed. If this is lost, the next change includes it.
    SaveProxyFailures(Vec<ProxyFailures>),
    /// This host must be reset: reboot it if `reboots` is set.
    ResetHost {
        why: String,
        reboots: bool,
    },
    /// The core thread ends: everything is given up, or left to the next run.
    Exit {
        left: bool,
    },
}

/// A change of the watchdog, for the core thread.
pub(crate) enum WatchdogUpdate {
    /// Keep this one alive from now on.
    Armed(ArmedDevice, WatchdogStatus),
    /// It cannot be armed, for this reason.
    Failed(Box<str>),
    /// No watchdog is wanted any more.
    Disarm,
}

/// A device on its way to the core thread. If the daemon ends first, it is disarmed, because
/// nothing would keep it alive.
#[derive(Debug)]
pub(crate) struct ArmedDevice(pub(crate) Option<Watchdog>);

impl Drop for ArmedDevice {
    fn drop(&mut self) {
        // This cannot be reported any more.
        let _ = self.0.take().map(Watchdog::disarm);
    }
}

/// The fence devices of the configuration in force, by node, and how often they are checked.
#[derive(Clone, Debug, Default)]
pub(crate) struct Devices {
    pub(crate) nodes: Vec<(String, Vec<Device>)>,
    pub(crate) check: Option<Duration>,
}

impl Devices {
    /// The devices of the other nodes: a node cannot use its own.
    pub(crate) fn of(config: &Config, me: usize) -> Self {
        let others = config.nodes.iter().enumerate().filter(|(ix, _)| *ix != me);
        Self {
            nodes: others.map(|(_, n)| (n.name.clone(), n.fence.clone())).collect(),
            check: config.fencing.check,
        }
    }
}
