//! A cluster whose hosts have baseboard management controllers that cut their power.

use std::time::Duration;

use vipd::api::output::Event;

use crate::clock::{Stamp, wait_until};
use crate::config::Safety;
use crate::peer::bmc::{Bmc, Fault, USER};
use crate::peer::vipd::Vipd;
use crate::service_monitor::ServiceMonitor;
use crate::three_nodes::{Kind, ThreeNodes};
use crate::{Error, Host, Result};

/// Short timeouts for a fence agent: the controllers of the lab switch at once. `power-timeout` also
/// limits each run of ipmitool, which takes seconds on a busy machine.
pub const FAST_DEVICE: &str = "power-timeout = 5, attempts = 1";
/// After this time, three nodes know each other well enough to fence each other.
pub const PEERS_KNOWN: Duration = Duration::from_millis(3500);
/// Shorter waits than the default, to keep the tests short.
pub const SHORT_WAITS: &str = "[fencing]\nwait = \"1s\"\nhead-start = \"2s\"\n";
/// The default waits.
pub const DEFAULT_WAITS: &str = "[fencing]\nwait = \"4s\"\n";
/// Interval of the service monitor.
const EVERY: Duration = Duration::from_millis(1);

/// The hosts, their controllers and their configuration.
#[derive(Debug)]
pub struct FencedCluster {
    /// The hosts; the daemons of the first [`FencedCluster::nodes`] of them run.
    pub cluster: ThreeNodes,
    /// Their controllers, in their order.
    pub bmcs: Vec<Bmc>,
    /// The host of the controllers, which never loses its power.
    pub rack: Host,
    /// The configuration of the daemons.
    pub config: String,
    /// How many of the hosts are nodes.
    pub nodes: usize,
}

/// An event of a daemon, with its time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimedEvent {
    /// By the wall clock.
    pub at: Stamp,
    /// The node that reported it.
    pub node: String,
    /// `active`, `fence-done`, ...
    pub kind: String,
    /// The description.
    pub text: String,
}

impl FencedCluster {
    /// Makes `nodes` hosts with one group that has this `safety`. Each is fenced by its controller.
    /// `keys` are added to the device, and `more` to the configuration, with [`SHORT_WAITS`] if it
    /// has no `[fencing]`.
    pub fn new(label: &str, nodes: usize, safety: Safety, keys: &str, more: &str) -> Result<Self> {
        Self::with_network(label, nodes, safety, keys, more, false)
    }

    /// The same; with `own_network`, the controllers are on a network of their own.
    pub fn with_network(
        label: &str,
        nodes: usize,
        safety: Safety,
        keys: &str,
        more: &str,
        own_network: bool,
    ) -> Result<Self> {
        let cluster = ThreeNodes::new(label, Kind::Lease)?;
        let more = if more.contains("[fencing]") {
            more.to_owned()
        } else {
            format!("{more}{SHORT_WAITS}")
        };
        let net = if own_network { "10.34.1" } else { "192.168.34" };
        let addresses = [11, 12, 13].map(|n| format!("{net}.{n}"));
        let plugged = addresses.each_ref().map(|a| format!("{a}/24"));
        let plugged = plugged.each_ref().map(String::as_str);
        let rack = cluster.lab.host("rack", if own_network { &[] } else { &plugged })?;
        if own_network {
            rack.plug("eth1", "br1", &plugged)?;
            for (host, n) in cluster.hosts.iter().zip(1..) {
                host.plug("eth1", "br1", &[&format!("{net}.13{n}/24")])?;
            }
        }
        let started = cluster.hosts.iter().zip(&addresses).take(nodes);
        let bmcs = started.map(|(host, address)| Bmc::start(&rack, host, address));
        let bmcs = bmcs.collect::<Result<Vec<_>>>()?;
        let secret = cluster.lab.dir().join("bmc");
        std::fs::write(&secret, USER.1).map_err(Error::io("write a password"))?;
        let secret = secret.to_string_lossy();
        let config = cluster.fenced(nodes, safety, |n| {
            bmcs[n].device(&secret).replace(" }", &format!(", {keys} }}"))
        }) + &more;
        Ok(Self { cluster, bmcs, rack, config, nodes })
    }

    /// The same with all daemons started. Returns the number of the holder and a service monitor
    /// when the nodes know each other well enough to fence each other.
    pub fn started(
        label: &str,
        nodes: usize,
        safety: Safety,
        keys: &str,
        more: &str,
    ) -> Result<(Self, usize, ServiceMonitor)> {
        let mut fenced = Self::new(label, nodes, safety, keys, more)?;
        for n in 0..nodes {
            fenced.start(n)?;
        }
        let (holder, monitor) = fenced.wait_serving(PEERS_KNOWN)?;
        Ok((fenced, holder, monitor))
    }

    /// Replaces the lease in the configuration.
    ///
    /// # Panics
    /// If it has none.
    pub fn set_lease(&mut self, lease: Duration) {
        let line = self.config.lines().find(|line| line.starts_with("lease = "));
        let line = line.expect("the configuration has a lease");
        self.config = self.config.replace(line, &format!("lease = \"{}ms\"", lease.as_millis()));
    }

    /// Waits until one host has served for `lasting`. Returns its number and the service monitor.
    pub fn wait_serving(&self, lasting: Duration) -> Result<(usize, ServiceMonitor)> {
        if self.nodes == 2 {
            self.cluster.wait_devices_asked()?;
        }
        let monitor = self.cluster.monitor(EVERY)?;
        let name = monitor.wait_single(lasting, Duration::from_secs(30))?;
        Ok((self.number(&name), monitor))
    }

    /// Starts the daemon of host number `n`.
    pub fn start(&mut self, n: usize) -> Result {
        let config = self.config.clone();
        self.cluster.start_with(n, &config)
    }

    /// Starts the daemon of a host whose power is on again.
    pub fn start_after_boot(&mut self, n: usize) -> Result {
        self.cluster.watch.follow(&self.cluster.hosts[n])?;
        self.cluster.kill(n);
        self.start(n)
    }

    /// The number of the host called `name`.
    ///
    /// # Panics
    /// If there is none.
    pub fn number(&self, name: &str) -> usize {
        self.cluster.hosts.iter().position(|host| host.name() == name).expect("one of them")
    }

    /// The name of host number `n`.
    pub fn name(&self, n: usize) -> String {
        self.cluster.hosts[n].name().to_owned()
    }

    /// All nodes except number `n`.
    pub fn others(&self, n: usize) -> Vec<usize> {
        (0..self.nodes).filter(|other| *other != n).collect()
    }

    /// The daemon of host number `n`.
    pub fn vipd(&mut self, n: usize) -> &mut Vipd {
        self.cluster.vipd(n)
    }

    /// Sets the fault of every controller.
    pub fn fault(&self, fault: Fault) {
        self.bmcs.iter().for_each(|bmc| bmc.set(fault));
    }

    /// When the power of host number `n` was switched, and whether to on.
    pub fn power_history(&self, n: usize) -> Vec<(Stamp, bool)> {
        self.bmcs[n].history()
    }

    /// The changes of the power of host number `n`: `[false, true]` is a reboot.
    pub fn power_changes(&self, n: usize) -> Vec<bool> {
        self.power_history(n).into_iter().map(|(_, on)| on).collect()
    }

    /// Waits until the power of host number `n` has changed exactly like this.
    pub fn wait_power_changes(
        &self,
        n: usize,
        power_changes: &[bool],
        within: Duration,
    ) -> Result<Stamp> {
        let what = format!("the power of {} switched {power_changes:?}", self.name(n));
        wait_until(&what, within, || Ok(self.power_changes(n) == power_changes))
    }

    /// The events of `kind` from the daemons of `nodes`, sorted by time.
    pub fn events(&mut self, nodes: &[usize], kind: &str) -> Result<Vec<TimedEvent>> {
        let mut all = Vec::new();
        for n in nodes {
            all.extend(events(self.vipd(*n))?.into_iter().filter(|t| t.kind == kind));
        }
        all.sort_by_key(|t| t.at);
        Ok(all)
    }

    /// Waits for an event of `kind` from one of `nodes`, and returns the first.
    pub fn wait_event(
        &mut self,
        nodes: &[usize],
        kind: &str,
        within: Duration,
    ) -> Result<TimedEvent> {
        let mut first = None;
        wait_until(&format!("{kind} from one of {nodes:?}"), within, || {
            first = self.events(nodes, kind)?.into_iter().next();
            Ok(first.is_some())
        })?;
        first.ok_or(Error::Timeout { what: kind.to_owned(), within })
    }
}

/// All events of a daemon, oldest first.
pub fn events(vipd: &Vipd) -> Result<Vec<TimedEvent>> {
    let output = vipd.ctl(&["events", "--json", "--limit", "4096"])?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let record = |line: &str| -> Option<TimedEvent> {
        let Event { time, node, kind, text, .. } = serde_json::from_str(line).ok()?;
        let at = Stamp::from_nanos(u64::try_from(time.as_nanosecond()).ok()?);
        Some(TimedEvent { at, node, kind, text })
    };
    let bad = || Error::Answer { what: "vipctl events --json".to_owned(), text: text.clone() };
    text.lines().map(|line| record(line).ok_or_else(bad)).collect()
}
