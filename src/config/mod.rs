//! Parses the configuration. PURE: takes the text, and returns a [`Config`] or all mistakes.
//!
//! A [`Config`] is always valid. `keys` describes every key once. `walk` checks the document
//! against the keys, `read` converts it into values with spans, `check` compares the values with
//! each other, and `lower` fills in the defaults.

mod changes;
mod check;
mod diag;
mod digest;
pub mod edit;
mod fence;
mod foreign_keys;
mod form;
mod health;
mod hook;
mod host;
mod keys;
mod lease;
pub mod lint;
mod lower;
mod meaning;
mod read;
mod read_check;
mod read_fence;
mod routing;
mod schema;
mod secrets;
mod syntax;
mod walk;
mod walk_device;

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use toml::de::DeTable;

use crate::types::{Centis, Family, Priority, Version, VrId};

pub use changes::{Change, changes};
pub use diag::{Diagnostic, Severity, Span, position, render};
pub use digest::name_id;
pub(crate) use fence::TICK;
pub use fence::{
    Device, FenceAction, Fencing, KDUMP, PING_TEST, POWER_TIMEOUT, Secret, SecretSource, When,
};
pub use form::{PasswordError, password};
pub use health::{Check, Effect, Http, Postgresql, Probe, ServerRole};
pub use hook::{Hook, HookKind, On, Style};
pub use host::HostError;
pub use lease::{Lease, Member, Voter};
pub use routing::{Net, Route, RouteKind, Rule};
pub use schema::{manual, reference, schema};
pub use secrets::{json_without_secrets, without_secrets};

/// The maximum size of a file, in bytes.
const LONGEST: usize = 4 << 20;

/// Parses a configuration file. Returns the configuration with the warnings, in the order of the
/// file.
///
/// # Errors
/// All mistakes and warnings, in the order of the file. At least one is an error.
pub fn parse(text: &str) -> Result<(Config, Vec<Diagnostic>), Vec<Diagnostic>> {
    if text.len() > LONGEST {
        return Err(vec![Diagnostic::error(0..0, "the file is longer than 4 MiB")]);
    }
    let (doc, syntax) = DeTable::parse_recoverable(text);
    let mut walk = walk::Walk { text, broken: !syntax.is_empty(), found: Vec::new() };
    walk.table(&keys::FILE, doc.get_ref(), &(0..0));
    let mut found = walk.found;
    let mut config = None;
    if syntax.is_empty() {
        let file = read::file(doc.get_ref());
        found.extend(check::check(&file));
        config = lower::config(file);
        if let Some(config) = &mut config {
            config.hashes = digest::FileHashes::new(doc.get_ref(), config);
        }
    } else {
        found = syntax::beside(syntax, found, text);
    }
    let mut found: Vec<_> = found.into_iter().map(|d| d.fit(text)).collect();
    found.sort_by_key(|d| (d.span.start, d.severity));
    match config {
        Some(config) if found.iter().all(|d| d.severity == Severity::Warning) => {
            Ok((config, found))
        }
        _ => Err(found),
    }
}

/// A configuration with these nodes, for tests.
#[cfg(test)]
pub(crate) fn with_nodes(names: &[&str]) -> Config {
    let node = |(n, name)| format!("[[node]]\nname = \"{name}\"\naddress = \"192.0.2.{n}\"\n");
    let nodes: String = (1..).zip(names).map(node).collect();
    let group =
        "[[group]]\nname = \"lb\"\nvrid = 1\nsafety = \"vrrp\"\naddresses = [\"192.0.2.9/24\"]";
    parse(&format!("cluster = {{ name = \"c\" }}\n{nodes}{group}")).unwrap().0
}

/// One cluster's configuration, the same on every node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The cluster's name.
    pub cluster: String,
    /// File with the cluster's key. It always exists if [`Config::needs_lease`].
    pub secret: Option<PathBuf>,
    /// Port between the hosts: UDP for votes, TCP for configuration files.
    pub port: u16,
    /// The terms of the majority lease.
    pub lease: Lease,
    /// Whether the file says `voters = "fixed"`; see [`Config::has_fixed_voters`].
    pub fixed_voters: bool,
    /// The hosts that run vipd, in the order of the file.
    pub nodes: Vec<Node>,
    /// Hosts that only vote, in the order of the file.
    pub witnesses: Vec<Witness>,
    /// The groups of virtual addresses, in the order of the file.
    pub groups: Vec<Group>,
    /// When a node's power is cut, and how.
    pub fencing: Fencing,
    /// The checks, in the order of the file.
    pub checks: Vec<Check>,
    /// The hooks, in the order of the file.
    pub hooks: Vec<Hook>,
    /// The servers on which the sessions of a failed host are ended.
    pub sessions: Option<Sessions>,
    /// The hardware watchdog.
    pub watchdog: Option<Watchdog>,
    /// Metrics, health checks and a status page.
    pub http: Option<HttpServer>,
    /// To compare the file with that of another host.
    hashes: digest::FileHashes,
}

impl Config {
    /// All files with keys and passwords that the configuration names, each once.
    pub fn secret_files(&self) -> Vec<&Path> {
        let groups = self.groups.iter().filter_map(|group| group.password_file.as_deref());
        let hooks = self.hooks.iter().filter_map(|hook| match &hook.what {
            HookKind::Post { token_file, .. } => token_file.as_deref(),
            HookKind::Run { .. } => None,
        });
        let devices = self.nodes.iter().flat_map(|node| &node.fence).flat_map(|d| &d.secrets);
        let devices = devices.filter_map(|secret| match &secret.source {
            SecretSource::File(path) => Some(path.as_path()),
            SecretSource::Credential(_) => None,
        });
        let all = self.secret.as_deref().into_iter().chain(groups).chain(self.database_passwords());
        let mut all: Vec<_> = all.chain(hooks).chain(devices).collect();
        all.sort_unstable();
        all.dedup();
        all
    }

    /// The files with passwords for PostgreSQL.
    pub fn database_passwords(&self) -> impl Iterator<Item = &Path> {
        let checks = self.checks.iter().filter_map(|check| {
            let Probe::Postgresql(probe) = &check.what else { return None };
            probe.password_file.as_deref()
        });
        self.sessions.iter().filter_map(|s| s.password_file.as_deref()).chain(checks)
    }
}

/// PostgreSQL servers on which the sessions of a failed host are ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sessions {
    /// The primary and the standbys.
    pub servers: Vec<SocketAddr>,
    /// The role to connect as.
    pub user: String,
    /// The database to connect to.
    pub database: String,
    /// File with the password.
    pub password_file: Option<PathBuf>,
    /// Whether to encrypt the connections.
    pub tls: Tls,
}

/// The encryption of a connection to a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Tls {
    /// No encryption.
    Off,
    /// TLS with a certificate for the server's address.
    Verify {
        /// PEM file with the only authorities to trust; `None` for those that the host trusts.
        ca: Option<PathBuf>,
    },
}

/// The hardware watchdog of each node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watchdog {
    /// Its device.
    pub device: PathBuf,
    /// The time from the last keepalive to the reset, in whole seconds.
    pub timeout: Duration,
    /// Whether vipd itself reboots a host that must be reset.
    pub reboot: bool,
    /// Whether a holder that is cut off resets itself. The others wait for that.
    pub fence: bool,
}

/// Metrics, health checks and a status page. Everybody who can reach the port can read them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpServer {
    /// The port.
    pub port: u16,
    /// The address to listen on; `None` for the node's own address.
    pub address: Option<IpAddr>,
    /// Whether the metrics also have the names of the keepalived exporter.
    pub keepalived_names: bool,
}

/// A host that runs vipd.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// Its host name.
    pub name: String,
    /// Its own fixed address: the source of its adverts in the address's family.
    pub address: IpAddr,
    /// Its fixed IPv6 address if `address` is IPv4. It is needed for IPv6 unicast, and to recognise
    /// the node's IPv6 adverts.
    pub address6: Option<Ipv6Addr>,
    /// Additional addresses for messages between voters, one for each additional network.
    pub paths: Vec<IpAddr>,
    /// Its priority in all groups that do not override it.
    pub priority: Priority,
    /// The devices that can cut its power, in the order of the file.
    pub fence: Vec<Device>,
}

impl Node {
    /// Its fixed address of `family`.
    pub fn address_of(&self, family: Family) -> Option<IpAddr> {
        if Family::of(self.address) == family {
            Some(self.address)
        } else {
            self.address6.filter(|_| family == Family::V6).map(IpAddr::V6)
        }
    }
}

/// A host that only votes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Witness {
    /// Its host name.
    pub name: String,
    /// Its own fixed address.
    pub address: IpAddr,
    /// Additional addresses, as for a [`Node`].
    pub paths: Vec<IpAddr>,
}

/// How a group is protected against two holders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Safety {
    /// Plain VRRP: if the network between the nodes fails, two of them may hold the addresses.
    Vrrp,
    /// A node holds the addresses only while a majority of the voters grants it.
    Lease,
    /// In addition, a lost holder is replaced only after it has been powered off.
    LeaseFence,
}

impl Safety {
    /// The name in the file.
    pub fn name(self) -> &'static str {
        match self {
            Self::Vrrp => "vrrp",
            Self::Lease => "lease",
            Self::LeaseFence => "lease+fence",
        }
    }

    /// Whether a holder needs the votes of a majority.
    pub fn is_leased(self) -> bool {
        match self {
            Self::Vrrp => false,
            Self::Lease | Self::LeaseFence => true,
        }
    }
}

/// Addresses that move together with their proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// Unique name.
    pub name: String,
    /// The protection against two holders.
    pub safety: Safety,
    /// The virtual router identifier, used in each address family of the group.
    pub vrid: VrId,
    /// Protocol version; IPv6 implies 3.
    pub version: Version,
    /// The interface; `None` for the one with the node's address.
    pub interface: Option<String>,
    /// The interval between adverts.
    pub interval: Centis,
    /// The priority of each node, in the order of [`Config::nodes`].
    pub priorities: Vec<Priority>,
    /// Whether a node takes the addresses from a live holder with lower priority.
    pub preempt: bool,
    /// How long a node waits before it does that.
    pub preempt_delay: Duration,
    /// How long a node only listens after its start, and after its link came up.
    pub start_delay: Duration,
    /// The checksum of IPv4 adverts in version 3.
    pub checksum: Checksum,
    /// Whether adverts are sent by multicast or by unicast.
    pub transport: Transport,
    /// Routers of other vendors in the same virtual router.
    pub routers: Vec<Router>,
    /// File with the simple-text password of version 2.
    pub password_file: Option<PathBuf>,
    /// All addresses. If there are IPv6 addresses, the link-local one is the first (RFC 9568
    /// §5.2.9).
    pub addresses: Vec<Address>,
    /// How the addresses are announced.
    pub announce: Announce,
    /// Groups with the same `sync` are always held by the same host.
    pub sync: Option<String>,
    /// Groups with the same `spread` are held by different hosts, if there are enough.
    pub spread: Option<String>,
    /// The addresses move to a healthier node only if its score is better by more than this.
    pub stickiness: u8,
    /// How long a node waits after its checks pass again before it takes the addresses from a live
    /// holder; `None` for twice the time that its slowest check needs to detect a failure.
    pub recovery_delay: Option<Duration>,
    /// How often per minute vipd restores an address that another program deletes, before it counts
    /// as a fault.
    pub restore_limit: u32,
    /// The local proxy.
    pub proxy: Option<Proxy>,
    /// Routes that exist while this host holds the addresses.
    pub routes: Vec<Route>,
    /// Policy rules that exist while this host holds the addresses.
    pub rules: Vec<Rule>,
}

impl Group {
    /// The address families of the group, IPv4 first. Each has its own election.
    pub fn families(&self) -> impl Iterator<Item = Family> + '_ {
        [Family::V4, Family::V6]
            .into_iter()
            .filter(|f| self.addresses.iter().any(|a| Family::of(a.ip) == *f))
    }

    /// Whether the group must stop and start again to become `new`: other routers would not
    /// understand both at once, or the proxy is another one.
    pub fn needs_restart(&self, new: &Self) -> bool {
        self.vrid != new.vrid
            || self.version != new.version
            || self.interface != new.interface
            || self.transport != new.transport
            || self.safety != new.safety
            || !self.families().eq(new.families())
            || self.proxy != new.proxy
    }
}

/// The checksum of IPv4 adverts in version 3. Both forms are always accepted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Checksum {
    /// As [`Checksum::Pseudo`], until another router uses the other form.
    #[default]
    Auto,
    /// The message only (RFC 9568 §5.2.8).
    Rfc9568,
    /// With the IPv4 pseudo-header, as keepalived and FRR send by default.
    Pseudo,
}

/// How adverts are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// To 224.0.0.18 and `ff02::12`.
    Multicast,
    /// To all other nodes and routers. Adverts are accepted only from them.
    Unicast {
        /// The lowest accepted TTL of an advert; 255 means the same link.
        min_hops: u8,
    },
}

/// A VRRP router of another vendor: a peer, but not a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Router {
    /// Its name in messages; by default its address.
    pub name: String,
    /// The source of its adverts.
    pub address: IpAddr,
}

/// A virtual address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// The address.
    pub ip: IpAddr,
    /// Prefix length.
    pub prefix: u8,
    /// The interface, if it differs from the group's.
    pub interface: Option<String>,
    /// Interface label (IPv4), as in `eth0:vip`.
    pub label: Option<String>,
    /// Whether the adverts contain it.
    pub advertise: bool,
    /// IPv6: whether the host may use it as the source of its own connections.
    pub preferred: bool,
    /// Whether it is the virtual router's link-local address that vipd added.
    pub derived: bool,
}

/// When gratuitous ARP and unsolicited neighbour advertisements are sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Announce {
    /// Times after the address was added, ascending, beginning with zero.
    pub schedule: Vec<Duration>,
    /// The interval of further announcements; `None` for never.
    pub refresh: Option<Duration>,
}

/// The proxy behind the addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proxy {
    /// The unit or the command.
    pub what: ProxyKind,
    /// When it runs.
    pub run: Run,
    /// HAProxy's configuration, for [`lint::haproxy`].
    pub config: Option<PathBuf>,
    /// The time limit of a start.
    pub start_timeout: Duration,
    /// The time limit of a stop. After that, the proxy is killed.
    pub stop_timeout: Duration,
    /// After this number of failures within `failure_expiry`, the addresses move; at least 1.
    pub migration_threshold: u32,
    /// How long a failure counts.
    pub failure_expiry: Duration,
}

/// How the proxy is run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProxyKind {
    /// As a systemd unit, controlled over D-Bus.
    Unit(String),
    /// As a child process of vipd.
    Command {
        /// Program and arguments; no shell.
        argv: Vec<String>,
        /// The user that runs it. vipd may lack the right to change the user.
        user: Option<String>,
    },
}

/// On which hosts the proxy runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Run {
    /// On all hosts. vipd starts it again if it ends.
    #[default]
    Always,
    /// Only on the holder.
    Active,
}
