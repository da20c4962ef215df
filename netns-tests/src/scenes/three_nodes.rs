//! Three nodes that share an address, and a client. The nodes run vipd, or keepalived for
//! comparison.

use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use crate::clock::wait_until;
use crate::cluster::printed;
use crate::config::{Config, Group, Node, Safety};
use crate::peer::keepalived::{self, Instance};
use crate::peer::vipd::Vipd;
use crate::service_monitor::ServiceMonitor;
use crate::{Error, Host, Lab, Proc, Result, Watch};

/// The virtual address.
pub const VIP: Ipv4Addr = Ipv4Addr::new(192, 168, 34, 85);
/// The name of its group.
pub const GROUP: &str = "postgres";
/// Port of the echo servers.
pub const ECHO: u16 = 7;
/// Port of the voters.
pub const PORT: u16 = 8112;

/// Its virtual router identifier.
pub const VRID: u8 = 85;
/// The key of the cluster.
pub const KEY: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";

/// The lease of a file that names none, and that of `vipctl init --fast`.
pub const DEFAULT_LEASE: Duration = Duration::from_millis(220);
/// The lease that `vipctl init` writes. A killed daemon is back before it ends.
pub const PATIENT_LEASE: Duration = Duration::from_secs(3);

/// The `voter-timeout` of tests that wait until a silent host has lost its vote.
pub const SHORT_VOTER_TIMEOUT: Duration = Duration::from_secs(10);

/// How the holder is elected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// vipd with a lease.
    Lease,
    /// vipd with a lease, and a second network between the hosts.
    TwoPaths,
    /// vipd as a plain VRRP router.
    Vrrp,
    /// keepalived: version 3, every 100 ms, without preemption.
    Keepalived,
}

/// The daemon on a host.
#[derive(Debug)]
pub enum Daemon {
    /// vipd.
    Vipd(Vipd),
    /// keepalived.
    Keepalived(Proc),
}

impl Daemon {
    /// Its process.
    pub fn process(&self) -> &Proc {
        match self {
            Self::Vipd(vipd) => &vipd.process,
            Self::Keepalived(process) => process,
        }
    }

    fn process_mut(&mut self) -> &mut Proc {
        match self {
            Self::Vipd(vipd) => &mut vipd.process,
            Self::Keepalived(process) => process,
        }
    }
}

/// Three hosts that share an address. Any of them may be the first holder.
#[derive(Debug)]
pub struct ThreeNodes {
    /// The daemon on each host; dropped before the hosts.
    pub daemons: Vec<Option<Daemon>>,
    /// Records which host has which address.
    pub watch: Watch,
    /// `hap1`, `hap2`, `hap3`.
    pub hosts: Vec<Host>,
    /// A client on the same link.
    pub client: Host,
    /// The lease in [`ThreeNodes::config`]: [`DEFAULT_LEASE`] at first, `None` for the default.
    pub lease: Option<Duration>,
    voter_timeout: Option<Duration>,
    kind: Kind,
    /// The network; dropped last.
    pub lab: Lab,
}

impl ThreeNodes {
    /// Makes the hosts without daemons. Their addresses are recorded, and they answer probes.
    pub fn new(label: &str, kind: Kind) -> Result<Self> {
        let lab = Lab::new(label)?;
        let client = lab.host("client", &["192.168.34.200/24"])?;
        let secret = lab.dir().join("secret");
        let kept = std::fs::write(&secret, KEY);
        kept.and_then(|()| std::fs::set_permissions(&secret, PermissionsExt::from_mode(0o600)))
            .map_err(Error::io("write a secret"))?;
        let (daemons, hosts) = (Vec::new(), Vec::new());
        let lease = matches!(kind, Kind::Lease | Kind::TwoPaths).then_some(DEFAULT_LEASE);
        let mut cluster = Self {
            daemons,
            watch: Watch::new(),
            hosts,
            client,
            lease,
            voter_timeout: None,
            kind,
            lab,
        };
        (0..3).try_for_each(|_| cluster.add_host())?;
        Ok(cluster)
    }

    /// The same with another lease; `None` is the default.
    #[must_use]
    pub fn with_lease(mut self, lease: Option<Duration>) -> Self {
        self.lease = lease;
        self
    }

    /// The same with [`SHORT_VOTER_TIMEOUT`].
    #[must_use]
    pub fn with_short_voter_timeout(mut self) -> Self {
        self.voter_timeout = Some(SHORT_VOTER_TIMEOUT);
        self
    }

    /// Makes one more host. Only the first three are in [`ThreeNodes::config`].
    pub fn add_host(&mut self) -> Result {
        let n = self.hosts.len() + 1;
        let host = self.lab.host(&format!("hap{n}"), &[&format!("192.168.34.13{}/24", n + 1)])?;
        if self.kind == Kind::TwoPaths {
            host.plug("eth1", "br1", &[&format!("10.34.0.13{}/24", n + 1)])?;
        }
        host.echo(ECHO)?;
        self.watch.follow(&host)?;
        self.hosts.push(host);
        self.daemons.push(None);
        Ok(())
    }

    /// Makes the hosts, starts all daemons, and waits until they are ready for a fault.
    pub fn started(label: &str, kind: Kind) -> Result<Self> {
        let mut cluster = Self::new(label, kind)?;
        cluster.start_all(&cluster.config())?;
        cluster.wait_ready()?;
        Ok(cluster)
    }

    /// Waits until one host holds the address, and each of the others could take over. Returns the
    /// number of the holder.
    pub fn wait_ready(&self) -> Result<usize> {
        let within = Duration::from_secs(10);
        wait_until("a holder and its backups", within, || {
            let holder = self.wait_holder(within)?;
            for (n, daemon) in self.daemons.iter().enumerate() {
                let Some(Daemon::Vipd(vipd)) = daemon else { continue };
                let group = vipd.group(GROUP)?;
                let role = if n == holder { "active" } else { "backup" };
                let has_votes = self.kind == Kind::Vrrp || group["may-fail"] == 1;
                if group["role"] != role || !has_votes {
                    return Ok(false);
                }
            }
            Ok(true)
        })?;
        self.wait_holder(within)
    }

    /// Waits until each daemon has asked the fence devices of the others. By then it knows how long
    /// they take; before, two nodes fence each other in turns of half a minute.
    pub fn wait_devices_asked(&self) -> Result {
        for daemon in self.daemons.iter().flatten() {
            let Daemon::Vipd(vipd) = daemon else { continue };
            wait_until("an answer of a fence device", Duration::from_secs(30), || {
                Ok(vipd.status()?["fencing"][0]["devices"][0]["answer"].is_object())
            })?;
        }
        Ok(())
    }

    /// The configuration of the daemons.
    pub fn config(&self) -> String {
        self.config_of(&[0, 1, 2])
    }

    /// The same with the hosts of these numbers as nodes.
    pub fn config_of(&self, nodes: &[usize]) -> String {
        self.builder_of(nodes).text()
    }

    /// [`ThreeNodes::config`], for a test that changes it.
    pub fn builder(&self) -> Config {
        self.builder_of(&[0, 1, 2])
    }

    /// The same with the hosts of these numbers as nodes.
    pub fn builder_of(&self, nodes: &[usize]) -> Config {
        let node = |&n: &usize| {
            if self.kind == Kind::TwoPaths {
                Node::numbered(n).path(&format!("10.34.0.{}", 132 + n))
            } else {
                Node::numbered(n)
            }
        };
        let safety = if self.kind == Kind::Vrrp { Safety::Vrrp } else { Safety::Lease };
        Config::new("lb")
            .secret(self.lab.dir().join("secret"))
            .lease(self.lease)
            .voter_timeout(self.voter_timeout)
            .nodes(nodes.iter().map(node))
            .group(Group::postgres().interface("eth0").safety(safety))
    }

    /// The file for the first `nodes` hosts, with `safety` for their group. `device` returns the
    /// fence device of each node.
    pub fn fenced(&self, nodes: usize, safety: Safety, device: impl Fn(usize) -> String) -> String {
        let mut config = self.builder().safety(safety);
        config.nodes.truncate(nodes);
        config.map_nodes(|n, node| node.fence(&device(n))).text()
    }

    /// Starts the daemon on host number `n`.
    pub fn start(&mut self, n: usize) -> Result {
        self.start_with(n, &self.config())
    }

    /// The same with another configuration.
    pub fn start_with(&mut self, n: usize, config: &str) -> Result {
        let host = &self.hosts[n];
        let daemon = if self.kind == Kind::Keepalived {
            let priority = u8::try_from(150 - 10 * n).unwrap_or(1);
            let mut instance = Instance::new(VRID, priority, &[&format!("{VIP}/24")]);
            instance.preempt = false;
            Daemon::Keepalived(keepalived::start(host, &[instance])?)
        } else {
            Daemon::Vipd(Vipd::start(host, config)?)
        };
        self.daemons[n] = Some(daemon);
        Ok(())
    }

    /// Starts the daemon on every host, with this configuration.
    pub fn start_all(&mut self, config: &str) -> Result {
        (0..3).try_for_each(|n| self.wait_turn(n).and_then(|()| self.start_with(n, config)))
    }

    /// At the first start, keepalived on host number `n` waits until the first host, which has the
    /// highest priority, is master. Otherwise the timers of two can end together, and a test takes
    /// the one that is about to give way for the holder.
    pub fn wait_turn(&self, n: usize) -> Result {
        if self.kind == Kind::Keepalived && n > 0 {
            self.wait_holder(Duration::from_secs(10))?;
        }
        Ok(())
    }

    /// Kills the daemon on host number `n`. Its addresses stay.
    pub fn kill(&mut self, n: usize) {
        // Dropping it kills the process and waits for its end.
        self.daemons[n] = None;
    }

    /// Power loss of host number `n`.
    pub fn power_loss(&mut self, n: usize) -> Result {
        self.hosts[n].power_loss()?;
        self.kill(n);
        Ok(())
    }

    /// Boots host number `n`, and starts its daemon.
    pub fn power_on(&mut self, n: usize) -> Result {
        self.hosts[n].power_on()?;
        self.watch.follow(&self.hosts[n])?;
        self.start(n)
    }

    /// The daemon on host number `n`.
    ///
    /// # Panics
    /// If none runs there.
    pub fn vipd(&mut self, n: usize) -> &mut Vipd {
        match self.daemons[n].as_mut() {
            Some(Daemon::Vipd(vipd)) => vipd,
            Some(Daemon::Keepalived(_)) | None => panic!("no vipd on host number {n}"),
        }
    }

    /// The output of `vipctl` on host number `n`.
    ///
    /// # Panics
    /// If vipd does not run there, or `vipctl` fails.
    pub fn ctl(&mut self, n: usize, arguments: &[&str]) -> Result<String> {
        let output = self.vipd(n).ctl(arguments)?;
        // The exit status of `vipctl status` depends on the health of the cluster.
        let is_status = arguments.first() == Some(&"status") && output.status.code() < Some(3);
        assert!(is_status || output.status.success(), "{arguments:?}: {}", printed(&output));
        Ok(printed(&output))
    }

    /// The process of the daemon on host number `n`.
    ///
    /// # Panics
    /// If nothing runs there.
    pub fn process(&self, n: usize) -> &Proc {
        self.daemons[n].as_ref().map(Daemon::process).expect("a daemon runs there")
    }

    /// Whether the daemon on host number `n` runs.
    pub fn is_running(&mut self, n: usize) -> bool {
        self.daemons[n].as_mut().is_some_and(|daemon| daemon.process_mut().is_running())
    }

    /// Every daemon that was started and has ended, and what it printed.
    pub fn ended(&mut self) -> Vec<(usize, String)> {
        let all = self.daemons.iter_mut().enumerate();
        let ended = all.filter_map(|(n, daemon)| {
            let process = daemon.as_mut()?.process_mut();
            (!process.is_running()).then(|| (n, process.log()))
        });
        ended.collect()
    }

    /// The hosts that have the address, by number.
    pub fn holders(&self) -> Result<Vec<usize>> {
        let mut found = Vec::new();
        for (n, host) in self.hosts.iter().enumerate() {
            if host.has(IpAddr::V4(VIP))? {
                found.push(n);
            }
        }
        Ok(found)
    }

    /// Waits until exactly one host has the address, and returns its number.
    pub fn wait_holder(&self, within: Duration) -> Result<usize> {
        self.wait_holder_but(None, within)
    }

    /// The same, but ignores host number `but`, whether it has the address or not.
    pub fn wait_holder_but(&self, but: Option<usize>, within: Duration) -> Result<usize> {
        let mut holder = None;
        wait_until("one host with the address", within, || {
            let holders = self.holders()?;
            let mut others = holders.into_iter().filter(|n| Some(*n) != but);
            holder = others.next().filter(|_| others.next().is_none());
            Ok(holder.is_some())
        })?;
        holder.ok_or(Error::Timeout { what: "one host with the address".into(), within })
    }

    /// Starts a monitor that sends requests for the address to every host.
    pub fn monitor(&self, every: Duration) -> Result<ServiceMonitor> {
        ServiceMonitor::start(&self.client, &self.hosts, (VIP, ECHO), every)
    }
}
