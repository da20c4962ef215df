//! Checks that decide whether a host can serve.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use super::form;
use super::keys::check::ROLES;
use super::{Config, read, read_check, secrets, without_secrets};

pub(super) const INTERVAL: Duration = Duration::from_secs(1);
/// The default time limit of a run, in tenths of its interval, and its bounds. Together with
/// [`FAST`] this detects a service that hangs within two intervals, including jitter, if `interval`
/// is at least 350 ms.
const TIMEOUT: (u32, u32) = (3, 10);
const TIMEOUTS: [Duration; 2] = [Duration::from_millis(100), Duration::from_millis(300)];
/// How much shorter than `interval` the default of `fast-interval` is.
const FAST: u32 = 5;
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(5);
const WEIGHT: u8 = 10;

/// A check that runs regularly on every node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    /// Unique name.
    pub name: String,
    /// What is checked.
    pub what: Probe,
    /// The effect of a failure.
    pub effect: Effect,
    /// The time from the end of a run to the start of the next one, without jitter.
    pub interval: Duration,
    /// The same after a failed run of a passing check, until the check fails or a run succeeds.
    pub fast_interval: Duration,
    /// The time limit of a run. A run that reaches it has failed.
    pub timeout: Duration,
    /// How many runs in a row must succeed before a failed check passes again.
    pub rise: u32,
    /// How many runs in a row must fail before the check fails.
    pub fall: u32,
    /// Whether a failure means that the proxy has failed, so that vipd restarts it in place.
    pub restart_proxy: bool,
    /// The groups that it concerns; empty for all.
    pub groups: Vec<String>,
}

impl Check {
    /// The longest time, without jitter, until the check fails when the service hangs. In the worst
    /// case it hangs just after a successful run, and each further run takes its full time.
    pub fn hung_after(&self) -> Duration {
        let falls = self.fall.max(1);
        self.interval + self.fast_interval * (falls - 1) + self.timeout * falls
    }
}

/// The effect of a failed check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// This host must not hold the group if another one can.
    Disqualify,
    /// This host's priority counts that much less.
    Score(u8),
    /// vipd only warns.
    Warn,
}

/// What is checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Probe {
    /// Something accepts a TCP connection.
    Tcp(SocketAddr),
    /// A web server gives the expected answer.
    Http(Http),
    /// At least one of these URLs of Patroni's REST interface confirms the role.
    Patroni(Vec<String>),
    /// HAProxy reports, through its admin socket, that it has servers.
    Haproxy {
        /// The admin socket.
        socket: PathBuf,
        /// A backend, and how many of its servers must be up. `None` checks only that HAProxy
        /// answers and has finished its first round of checks.
        backend: Option<(String, u32)>,
    },
    /// PostgreSQL, or a pooler in front of it, answers a start-up packet.
    Postgresql(Postgresql),
    /// A systemd unit is active.
    Unit(String),
    /// The process whose number is in this file exists.
    Process(PathBuf),
    /// A file, written by an administrator or another program, says that this host may serve.
    File {
        /// The file.
        path: PathBuf,
        /// Its required content, without white space at both ends; `None` if the file must not
        /// exist.
        value: Option<String>,
    },
    /// An interface is up and has carrier.
    Interface(String),
    /// A neighbour on the local network answers ARP or neighbour discovery.
    Neighbour(IpAddr),
    /// A host answers ICMP echo.
    Ping(IpAddr),
    /// A program ends with status 0.
    Run {
        /// Its path and arguments; no shell.
        argv: Vec<String>,
        /// The user that runs it.
        user: Option<String>,
    },
}

impl Probe {
    /// Describes the condition that the check requires, without secrets.
    pub fn describe(&self) -> String {
        without_secrets(&self.condition())
    }

    fn condition(&self) -> String {
        match self {
            Self::Tcp(address) => format!("{address} accepts connections"),
            Self::Http(Http { urls, .. }) | Self::Patroni(urls) => match urls.as_slice() {
                [url] => format!("{url} gives the expected answer"),
                urls => format!("one of {} gives the expected answer", urls.join(", ")),
            },
            Self::Haproxy { socket, backend: None } => {
                format!("HAProxy at {} answers and has checked its servers", socket.display())
            }
            Self::Haproxy { backend: Some((name, servers)), .. } => {
                let noun = if *servers == 1 { "server" } else { "servers" };
                format!("HAProxy has {servers} {noun} or more up in {name}")
            }
            Self::Postgresql(Postgresql { address, role: Some(role), .. }) => {
                format!("PostgreSQL at {address} is a {}", role.name())
            }
            Self::Postgresql(p) => format!("{} answers as PostgreSQL does", p.address),
            Self::Unit(unit) => format!("{unit} is active"),
            Self::Process(path) => format!("the process of {} exists", path.display()),
            Self::File { path, value: Some(value) } => {
                format!("{} contains {value:?}", path.display())
            }
            Self::File { path, value: None } => format!("{} does not exist", path.display()),
            Self::Interface(name) => format!("{name} is up and has carrier"),
            Self::Neighbour(ip) => format!("{ip} answers ARP/ND"),
            Self::Ping(ip) => format!("{ip} answers ping"),
            Self::Run { argv, .. } => {
                format!("{} succeeds", argv.first().map_or("", String::as_str))
            }
        }
    }

    /// The port of the proxy on this host, if the probe connects to it as clients do.
    pub fn client_port(&self) -> Option<u16> {
        if let Self::Http(http) = self {
            let url = http.urls.first()?;
            let host = secrets::host(url)?;
            let default = if url.starts_with("https:") { "443" } else { "80" };
            let (host, port) = host.split_once(':').unwrap_or((host, default));
            return port.parse().ok().filter(|_| ["127.0.0.1", "localhost"].contains(&host));
        }
        let (Self::Tcp(address) | Self::Postgresql(Postgresql { address, .. })) = self else {
            return None;
        };
        address.ip().is_loopback().then(|| address.port())
    }
}

/// A request over HTTP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Http {
    /// The URLs, `http` or `https`. One good answer is enough.
    pub urls: Vec<String>,
    /// The accepted status codes; empty for 200 to 399.
    pub status: Vec<u16>,
    /// A text that the body must contain.
    pub body: Option<String>,
}

/// A start-up packet for PostgreSQL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Postgresql {
    /// The address of the server.
    pub address: SocketAddr,
    /// The user name.
    pub user: String,
    /// The database.
    pub database: String,
    /// The role that the server must have. Only with a role does the probe log in.
    pub role: Option<ServerRole>,
    /// The file with the password for that.
    pub password_file: Option<PathBuf>,
}

impl Postgresql {
    /// A probe that does not log in.
    pub fn without_login(address: SocketAddr, user: &str, database: &str) -> Self {
        let (user, database) = (user.to_owned(), database.to_owned());
        Self { address, user, database, role: None, password_file: None }
    }
}

/// The role of a PostgreSQL server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerRole {
    /// It accepts writes.
    Primary,
    /// It is in recovery.
    Replica,
}

impl ServerRole {
    /// The role with this name in the file.
    pub(super) fn named(name: &str) -> Option<Self> {
        [Self::Primary, Self::Replica].into_iter().find(|role| role.name() == name)
    }

    /// Its name in the file.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Primary => "primary",
            Self::Replica => "replica",
        }
    }
}

impl Config {
    /// Whether a failed check can cost a group points: one of its own, or of a group with the same
    /// `sync`.
    pub fn has_scores(&self, group: &str) -> bool {
        let scores = |name| self.checks_of(name).any(|c| matches!(c.effect, Effect::Score(_)));
        let of = |name: &str| self.groups.iter().find(|g| g.name == name)?.sync.as_deref();
        let sync = of(group);
        let mates = self.groups.iter().filter(|g| sync.is_some() && g.sync.as_deref() == sync);
        scores(group) || mates.map(|g| g.name.as_str()).any(scores)
    }

    /// The checks that concern a group.
    pub fn checks_of<'a>(&'a self, group: &'a str) -> impl Iterator<Item = &'a Check> {
        let about = move |c: &&Check| c.groups.is_empty() || c.groups.iter().any(|g| g == group);
        self.checks.iter().filter(about)
    }
}

/// The name of a check; by default its kind and its target.
pub(super) fn name(check: &read_check::Check) -> Option<String> {
    if let Some(name) = &check.name {
        return Some(name.value.clone());
    }
    let kind = check.kind()?;
    let first = |list: &Option<read::At<Vec<read::At<String>>>>| {
        list.as_ref().and_then(|l| l.value.first()).map(|w| w.value.clone())
    };
    let target = match kind {
        "run" => first(&check.run)?,
        "patroni" => first(&check.patroni)?,
        _ => check.target.as_ref()?.value.clone(),
    };
    let place = match kind {
        "haproxy" => match &check.backend {
            Some(backend) => &backend.value,
            None => return Some(kind.to_owned()),
        },
        "run" | "process" | "file" => target.rsplit('/').next()?,
        "http" | "patroni" => secrets::host(&target)?,
        _ => &target,
    };
    Some(format!("{kind}-{place}"))
}

/// `None` if a required key is missing, which was reported before.
pub(super) fn lower(check: read_check::Check) -> Option<Check> {
    let name = name(&check)?;
    let script = check.kind() == Some("run");
    let effect = match check.effect.as_ref().map(|e| e.value.as_str()) {
        Some("score") => Effect::Score(check.weight.as_ref().map_or(WEIGHT, |w| w.value)),
        Some("warn") => Effect::Warn,
        Some(_) | None => Effect::Disqualify,
    };
    let interval = check.interval.as_ref().map_or(INTERVAL, |t| t.value);
    let timeout = if script {
        SCRIPT_TIMEOUT
    } else {
        (interval * TIMEOUT.0 / TIMEOUT.1).clamp(TIMEOUTS[0], TIMEOUTS[1])
    };
    Some(Check {
        name,
        effect,
        interval,
        fast_interval: check.fast_interval.as_ref().map_or(interval / FAST, |t| t.value),
        timeout: check.timeout.as_ref().map_or(timeout, |t| t.value),
        rise: check.rise.as_ref().map_or(2, |n| n.value),
        fall: check.fall.as_ref().map_or(2, |n| n.value),
        restart_proxy: check.restart_proxy.as_ref().is_some_and(|r| r.value),
        groups: words(check.groups.as_ref()),
        what: probe(check)?,
    })
}

fn words(list: Option<&read::At<Vec<read::At<String>>>>) -> Vec<String> {
    list.map(|l| l.value.iter().map(|w| w.value.clone()).collect()).unwrap_or_default()
}

fn probe(check: read_check::Check) -> Option<Probe> {
    let kind = check.kind()?;
    let value = |at: Option<read::At<String>>| at.map(|a| a.value);
    if kind == "run" {
        return Some(Probe::Run { argv: words(check.run.as_ref()), user: value(check.user) });
    }
    if kind == "patroni" {
        let role = check.role.as_ref().map_or("primary", |r| r.value.as_str());
        let (_, path) = ROLES.iter().find(|(name, _)| *name == role)?;
        let urls = words(check.patroni.as_ref());
        let urls = urls.iter().map(|url| format!("{}/{path}", url.trim_end_matches('/')));
        return Some(Probe::Patroni(urls.collect()));
    }
    let target = value(check.target)?;
    let socket = |text: &str| form::socket(text).ok();
    Some(match kind {
        "tcp" => Probe::Tcp(socket(&target)?),
        "http" => Probe::Http(Http {
            urls: vec![target],
            status: check.status.map(|s| s.value).unwrap_or_default(),
            body: value(check.body),
        }),
        "haproxy" => Probe::Haproxy {
            socket: target.into(),
            backend: check.backend.map(|b| (b.value, check.servers.map_or(1, |s| s.value))),
        },
        "postgresql" => Probe::Postgresql(Postgresql {
            address: socket(&target)?,
            user: value(check.user).unwrap_or_else(|| "postgres".to_owned()),
            database: value(check.database).unwrap_or_else(|| "postgres".to_owned()),
            role: check.role.and_then(|role| ServerRole::named(&role.value)),
            password_file: value(check.password_file).map(PathBuf::from),
        }),
        "unit" => Probe::Unit(target),
        "process" => Probe::Process(target.into()),
        "file" => Probe::File { path: target.into(), value: value(check.value) },
        "interface" => Probe::Interface(target),
        "neighbour" => Probe::Neighbour(form::voter_ip(&target).ok()?),
        "ping" => Probe::Ping(form::voter_ip(&target).ok()?),
        _ => return None,
    })
}
