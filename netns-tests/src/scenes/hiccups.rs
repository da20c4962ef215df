//! What ordinary disturbances cost clients that have open connections through HAProxy.

mod clients;
mod disturbance;

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use crate::config::{Config, Group};
use crate::peer::haproxy;
use crate::peer::keepalived::{self, Instance};
use crate::peer::vipd::{Vipd, binary};
use crate::session::Database;
use crate::three_nodes::{Daemon, ECHO, Kind, PATIENT_LEASE, ThreeNodes, VIP, VRID};
use crate::{Host, Probe, Proc, Result, Stamp, pause, wait_until};

use clients::{BusyClient, IdleClient, IdleState, Work};
pub use disturbance::{Disturbance, Paused};

/// The number of idle connections, and that of busy ones.
pub const CONNECTIONS: usize = 5;

const PORT: u16 = 5000;
const DATABASE: &str = "192.168.34.140";
const VIP6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0x34, 0, 0, 0, 0, 0, 0x85);
/// How often the client asks which hosts serve.
const EVERY: Duration = Duration::from_millis(10);
/// In this time, a holder has told the other hosts about new connections.
const BEFORE: Duration = Duration::from_millis(600);
/// Clients are watched for at least this time after a disturbance. A health check or the client
/// probe can move the address that late.
const AFTERWARDS: Duration = Duration::from_millis(1500);
/// A busy client that has no answer this long after the cluster has settled counts as cut.
const GIVE_UP: Duration = Duration::from_secs(6);
const TIMEOUT: Duration = Duration::from_secs(20);

/// The program that keeps the address, and its times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timing {
    /// vipd on three hosts, with a file that names no time.
    DefaultLease,
    /// vipd on three hosts, with the time that `vipctl init` writes.
    PatientLease,
    /// vipd on two hosts, with the time that `vipctl init` writes.
    PatientPair,
    /// keepalived on three hosts, with this interval. It preempts, as it does by default.
    Keepalived(Duration),
}

/// How a [`ProxyCluster`] is made.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The program and its times.
    pub timing: Timing,
    /// Whether the clients connect to a second address, of IPv6. Only for vipd.
    pub ipv6: bool,
    /// The vipd to run instead of the one of this build.
    pub program: Option<PathBuf>,
}

impl Setup {
    /// The programs of this build, and IPv4.
    pub const fn new(timing: Timing) -> Self {
        Self { timing, ipv6: false, program: None }
    }
}

/// What clients noticed of a disturbance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Noticed {
    /// The idle connections that did not work afterwards.
    pub idle_cut: usize,
    /// Those of them whose client found that out only when it sent something.
    pub idle_untold: usize,
    /// The busy connections that ended. Their clients connect again, and may be cut again.
    pub busy_cut: usize,
    /// How often the client's requests began to be answered by another host.
    pub moves: usize,
    /// The longest time in which a busy client waited for an answer.
    pub longest_wait: Duration,
    /// How long two hosts served at once.
    pub two_holders: Duration,
}

impl Noticed {
    /// All connections that were cut.
    pub const fn cut(&self) -> usize {
        self.idle_cut + self.busy_cut
    }
}

/// Load balancers in front of a database. HAProxy runs beside the daemon, as a unit of systemd does.
#[derive(Debug)]
pub struct ProxyCluster {
    setup: Setup,
    // Fields are dropped in this order: the programs end before their hosts.
    proxies: Vec<Proc>,
    _database: Database,
    uploader: Host,
    nodes: ThreeNodes,
}

impl ProxyCluster {
    /// Starts everything, and waits until the cluster has settled.
    pub fn start(label: &str, setup: Setup) -> Result<Self> {
        let mut nodes = ThreeNodes::new(label, Kind::Lease)?;
        if setup.timing == Timing::PatientPair {
            nodes.hosts.truncate(2);
        }
        if setup.ipv6 {
            nodes.client.ip("addr add fd00:34::200/64 dev eth0 nodad\n")?;
        }
        let database = Database::start(&nodes.lab.host("db", &[&format!("{DATABASE}/24")])?, PORT)?;
        let uploader = disturbance::make_uploader(&nodes)?;
        let mut cluster = Self { setup, proxies: Vec::new(), _database: database, uploader, nodes };
        for n in 0..cluster.nodes.hosts.len() {
            cluster.boot(n)?;
        }
        cluster.settle(0)?;
        Ok(cluster)
    }

    /// Opens connections, causes the disturbance, and watches until the cluster has settled again.
    pub fn disturb(&mut self, disturbance: Disturbance) -> Result<Noticed> {
        let (client, target) = (self.nodes.client.clone(), self.target());
        wait_until("a proxy that serves", TIMEOUT, || {
            IdleClient::open(&client, target).map(|_| true)
        })?;
        let (mut idle, mut busy) = (Vec::new(), Vec::new());
        for _ in 0..CONNECTIONS {
            idle.push(IdleClient::open(&client, target)?);
            busy.push(BusyClient::start(&client, target, Work::Requests)?);
        }
        let probe = Probe::start(&client, SocketAddr::new(target.ip(), ECHO), EVERY)?;
        pause(BEFORE);
        let holder = self.settle(2 * CONNECTIONS)?;
        let monitor = self.nodes.monitor(EVERY)?;
        let began = Stamp::now();

        let uploads_cut = self.cause(disturbance, holder)?;
        pause(AFTERWARDS);
        self.settle(0)?;
        let settled = Stamp::now();
        let is_waiting = |client: &BusyClient| client.seen().last_answer <= settled;
        while busy.iter().any(is_waiting) && Stamp::now() < settled + GIVE_UP {
            pause(EVERY);
        }
        let seen: Vec<_> = busy.iter().map(BusyClient::seen).collect();
        if busy.iter().any(is_waiting) {
            // The client may still send to an earlier holder. The next run must not inherit that.
            client.ip("neigh flush dev eth0\n")?;
        }

        let mut noticed = Noticed { busy_cut: uploads_cut, ..Noticed::default() };
        for state in idle.into_iter().map(IdleClient::finish) {
            noticed.idle_cut += usize::from(state != IdleState::Works);
            noticed.idle_untold += usize::from(state == IdleState::Untold);
        }
        for mut seen in seen {
            if seen.last_answer <= settled {
                seen.cuts += 1;
                seen.longest_wait = (settled + GIVE_UP).since(seen.last_answer);
            }
            noticed.busy_cut += seen.cuts;
            noticed.longest_wait = noticed.longest_wait.max(seen.longest_wait);
        }
        let mut timeline = probe.timeline();
        // An answer of the new holder can overtake one that waits in a queue.
        timeline.answers.sort_by_key(|answer| answer.sent);
        noticed.moves = timeline.holders().len().saturating_sub(1);
        noticed.two_holders = monitor.report(began).overlaps().iter().map(|both| both.lasted).sum();
        Ok(noticed)
    }

    fn target(&self) -> SocketAddr {
        let ip = if self.setup.ipv6 { IpAddr::V6(VIP6) } else { IpAddr::V4(VIP) };
        SocketAddr::new(ip, PORT)
    }

    /// Waits until one host holds the address and the others could take over, and returns its
    /// number. With a lease, each host must also know at least `connections`.
    fn settle(&self, connections: usize) -> Result<usize> {
        let mut holder = 0;
        wait_until("a holder, and backups that could take over", TIMEOUT, || {
            let [only] = self.nodes.holders()?[..] else { return Ok(false) };
            holder = only;
            for (n, daemon) in self.nodes.daemons.iter().flatten().enumerate() {
                let is_settled = match daemon {
                    Daemon::Vipd(vipd) => is_settled(vipd, n == holder, connections)?,
                    Daemon::Keepalived(_) => holder == 0,
                };
                if !is_settled {
                    return Ok(false);
                }
            }
            Ok(true)
        })?;
        Ok(holder)
    }

    /// Starts the programs of host number `n`.
    fn boot(&mut self, n: usize) -> Result {
        let host = &self.nodes.hosts[n];
        if self.setup.ipv6 {
            host.ip(&format!("addr add fd00:34::{}/64 dev eth0 nodad\n", 132 + n))?;
        }
        // HAProxy itself must end no connection, so it has long timeouts and no check.
        let config = format!(
            "global\n    maxconn 2000\n    nbthread 1\n\
             listen database\n    mode tcp\n    timeout connect 1m\n    timeout client 30m\n    \
             timeout server 30m\n    bind :::{PORT} v4v6\n    server db {DATABASE}:{PORT}\n"
        );
        let command = haproxy::command(&host.write("haproxy.cfg", &config)?);
        self.proxies.push(host.spawn("haproxy", &command.each_ref().map(String::as_str))?);
        wait_until("a proxy that listens", TIMEOUT, || {
            IdleClient::open(host, ([127, 0, 0, 1], PORT).into()).map(|_| true)
        })?;
        self.start_daemon(n)
    }

    fn start_daemon(&mut self, n: usize) -> Result {
        let host = &self.nodes.hosts[n];
        let daemon = if let Timing::Keepalived(interval) = self.setup.timing {
            let mut instance = Instance::new(VRID, [200, 150, 100][n], &[&format!("{VIP}/24")]);
            instance.interval = interval;
            let config = keepalived::real_time(&keepalived::config(host.name(), &[instance]));
            Daemon::Keepalived(keepalived::start_with(host, &config)?)
        } else {
            let program = match &self.setup.program {
                Some(program) => program.clone(),
                None => binary("vipd")?,
            };
            Daemon::Vipd(Vipd::start_program(&program, host, &self.config(), &[], &[])?)
        };
        self.nodes.daemons[n] = Some(daemon);
        Ok(())
    }

    /// A file like that of `vipctl init`, with a check of the proxy.
    fn config(&self) -> String {
        let secret = self.nodes.lab.dir().join("secret");
        let mut config = Config::with_nodes(self.nodes.hosts.len()).secret(secret);
        let mut group = Group::postgres();
        if self.setup.timing == Timing::PatientLease {
            config = config.lease(PATIENT_LEASE);
        }
        if self.setup.timing == Timing::PatientPair {
            group = group.interval(Duration::from_secs(1));
        }
        if self.setup.ipv6 {
            config = config.map_nodes(|n, node| node.address6(&format!("fd00:34::{}", 132 + n)));
            group = group.address(format!("{VIP6}/64"));
        }
        config.group(group).tables(&format!("[[check]]\ntcp = \"127.0.0.1:{PORT}\"")).text()
    }
}

fn is_settled(vipd: &Vipd, is_holder: bool, connections: usize) -> Result<bool> {
    let status = vipd.status()?;
    let group = &status["groups"][0];
    let role = if is_holder { "active" } else { "backup" };
    if group["role"] != role || group["checks"][0]["verdict"] != true {
        return Ok(false);
    }
    if status["voting"].is_null() {
        return Ok(true);
    }
    let known = status["connections"][0]["known"].as_u64().unwrap_or(0);
    let votes = status["voting"]["quiet-until"].is_null();
    Ok(votes && group["may-fail"] == 1 && known >= connections as u64)
}
