//! Messages between the core thread and the service runtime.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use vipd_data::event::decisions::Order;
use vipd_data::event::{Action, AllDecisions, Event, ProxyOrder, Secrets};
use vipd_data::status::{Note, Status, WatchdogStatus};
use vipd_formats::config::{self, Config, Device};
use vipd_formats::types::{GroupId, Instant};
use vipd_formats::wire::peer::Keyring;
use vipd_linux::net::vrf::Vrfs;
use vipd_linux::state::vote_store::VoteStore;
use vipd_linux::system::watchdog::Watchdog;

use crate::daemon::kernel::gatekeeper::OpenedGate;

use super::loans::Loan;

/// Requests and events from the service runtime to the core thread.
pub(crate) enum Input {
    /// Something has happened, or the work for an action has a result.
    Event(Loan<Event<'static>>),
    Status(oneshot::Sender<Loan<Status>>),
    /// Asks whether the thread is alive; it answers with the time.
    Ping(oneshot::Sender<Instant>),
    /// Asks the core to switch to a new configuration; it answers with the changes.
    Reload(Box<NewConfig>, oneshot::Sender<Vec<String>>),
    /// An operator decides something. The answer is everything that is decided then.
    Decide(Box<Order>, oneshot::Sender<AllDecisions>),
    /// Asks for everything that operators have decided.
    Decisions(oneshot::Sender<AllDecisions>),
    /// Asks for the fence devices of the configuration in force.
    Devices(oneshot::Sender<Devices>),
    /// The kernel's gate, which was missing at the start; answered when it is in use.
    Gate(Box<OpenedGate>, oneshot::Sender<()>),
    /// A new file for this node's votes, after the one before could not be written.
    VoteStore(VoteStore),
    /// The VRFs of this node's addresses have changed.
    Vrfs(Vrfs),
    /// Send this list of client connections to the other nodes.
    Connections(Loan<Vec<u8>>),
    /// No such list follows, so a daemon that has stopped may end.
    LastListSent,
    /// The watchdog was armed, or not; answered when the core thread has it.
    Watchdog(Box<WatchdogUpdate>, oneshot::Sender<()>),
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
#[derive(Clone, Debug)]
pub(crate) enum Output {
    Note(Note),
    /// An action that may take long, and the configuration that its numbers refer to.
    Work(Action, Arc<Config>),
    /// The same for a proxy, whose group may have left the configuration.
    Proxy(GroupId, Box<config::Proxy>, ProxyOrder),
    /// The status with which this node has stopped.
    Stopped(Box<Status>),
    /// This host must be reset: reboot it if `reboots` is set.
    ResetHost {
        why: String,
        reboots: bool,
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
