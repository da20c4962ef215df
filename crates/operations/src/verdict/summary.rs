//! The data of a summary, which is also the JSON of `vipctl status`.

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use vipd_data::event::drain::DrainStatus;
use vipd_data::message::headline;
use vipd_data::message::row::Takeover;
use vipd_data::status::{
    Condition, Name, ProxyState, Readiness, Ready, Reported, Severity, Standing, Status,
};
use vipd_formats::types::Instant;

/// The version of the JSON that `vipctl` prints. It rises when a key is removed or changes its
/// meaning.
pub const FORMAT: u32 = 1;

/// Who serves each group, how each host is, and what is wrong: `vipctl status --json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Summary {
    /// The version of this format: 1.
    pub format: u32,
    /// When the status was taken.
    pub time: Timestamp,
    /// The name of the cluster.
    pub cluster: String,
    /// The host that answered. What it says about other hosts is what it has heard of them.
    pub node: String,
    /// The worst state among the groups and problems.
    pub state: State,
    /// The groups, in the order of the file.
    pub groups: Vec<Group>,
    /// The hosts, in the order of the file.
    pub hosts: Vec<Host>,
    /// What is wrong or good to know: one entry for each cause, the most severe first.
    pub problems: Vec<Problem>,
    /// The BGP sessions of the host that answered.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub bgp: Vec<BgpSession>,
    /// Further clusters, if the host is a witness in several.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub further: Vec<Self>,
    /// With `--all`: everything that this host knows, in the format of `GET /v1/status`. Its times
    /// are nanoseconds on the host's boot clock, where `now` is the moment of `time`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(
        feature = "schema",
        schemars(with = "Option<serde_json::Map<String, serde_json::Value>>")
    )]
    pub detail: Option<Box<Status>>,
}

/// A BGP session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct BgpSession {
    /// The address of the router.
    pub router: String,
    /// Whether it is established.
    pub established: bool,
    /// Since when it is, or is not.
    pub since: Timestamp,
    /// How many addresses the host announces in it.
    pub announced: usize,
}

/// A state for monitoring. `vipctl status` exits with 0, 1 or 2 respectively.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum State {
    /// Every address is served, and nothing needs attention.
    #[default]
    Ok,
    /// Every address is served, but something needs attention.
    Warning,
    /// At least one address is not served, is served twice, or clients get errors there, as far as
    /// this host knows.
    NotServed,
}

impl State {
    /// What people read.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Ok => "OK",
            Self::Warning => "WARNING",
            Self::NotServed => "DOWN",
        }
    }
}

/// A group of addresses that move together.
#[allow(clippy::struct_excessive_bools, reason = "each is a key of the JSON")]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Group {
    /// Its name.
    pub name: String,
    /// Its addresses, without their prefixes.
    pub addresses: Vec<String>,
    /// Whether it is served and safe against failures, and whether a problem concerns it.
    pub state: State,
    /// Who serves it, or what keeps clients from being served, as a sentence for people.
    #[serde(default)]
    pub verdict: String,
    /// What a further failure would mean, for people. It is empty unless the group is served.
    #[serde(default)]
    pub outlook: String,
    /// The host that serves it; null if no host does, or if that is not known.
    pub holder: Option<String>,
    /// Another machine that serves it, too: its name, or "another machine". Null if none is known.
    #[serde(default)]
    pub second_holder: Option<String>,
    /// The state of its proxy on that host; null if it has none or if that is not known.
    #[serde(default)]
    pub proxy: Option<Reported<ProxyState>>,
    /// The worst that that host knows about its service, such as `sound`, `full` or `hung`; null if it
    /// has not said.
    #[serde(default)]
    pub standing: Option<Reported<Standing>>,
    /// The check that fails on that host, so that clients probably get errors; null if none does.
    pub failing_check: Option<String>,
    /// A check that fails there, but is new and has not passed on any host, so that it may be wrong.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub new_failing_check: Option<String>,
    /// Whether the database on that host takes no clients. `failing-check` names the check that says so.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub database_refuses: bool,
    /// Whether HAProxy has no server up on that host.
    #[serde(default)]
    pub lacks_servers: bool,
    /// The backups that ask for its addresses as a client does, if none of them gets an answer.
    #[serde(default)]
    pub unanswered: Vec<String>,
    /// The backups that no longer reach its port, although nothing moves because the holder has clients.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shut_out: Vec<String>,
    /// When that host began to serve it.
    pub since: Option<Timestamp>,
    /// Why it moved to that host.
    pub reason: Option<String>,
    /// The host that would take over if the holder failed now.
    pub next: Option<String>,
    /// How many more hosts can fail, whichever they are, without an outage of this group; null if
    /// that is not known.
    pub may_fail: Option<usize>,
    /// The other hosts that may hold the group, and whether each could take over now.
    #[serde(default)]
    pub backups: Vec<Backup>,
    /// Whether the hosts have only just started or got a new file, so that `may-fail` may soon change.
    #[serde(default)]
    pub changing: bool,
    /// The host that has the only vote. If it fails, nobody serves until it and another host run, or
    /// the silent hosts are confirmed to be off.
    #[serde(default)]
    pub decides_alone: Option<String>,
    /// Whether that host decides with votes that stopped hosts have lent it. After a boot it no longer
    /// has them, and needs another host.
    #[serde(default)]
    pub has_borrowed_votes: bool,
    /// Other VRRP routers that take part in the election, such as hosts that still run keepalived.
    /// vipd cannot know whether they would take over.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routers: Vec<String>,
    /// Whether it is in maintenance, so that no host takes over.
    pub maintenance: bool,
    /// Rises with every new holder, so it can serve as a fencing token. Null without a lease.
    pub epoch: Option<u64>,
    /// With `attach`: whether the cloud has confirmed that it sends the addresses to the holder. Absent
    /// without `attach`, and if that is not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attached: Option<bool>,
    /// A graceful move that is under way, or has ended within the last minute.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain: Option<DrainStatus>,
    /// Whether it goes where a database server has a certain role.
    #[serde(default)]
    pub follows_database: bool,
    /// Whether it has neither a proxy nor a check, so that a failed service moves nothing.
    #[serde(default)]
    pub unwatched: bool,
    /// What would keep a host from serving after a takeover or a reboot. `problems` has it, too.
    #[serde(skip)]
    pub obstacle: Option<Condition>,
}

/// A host that does not hold a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Backup {
    /// Its name.
    pub host: String,
    /// Whether it could take over now.
    #[serde(flatten)]
    pub readiness: Readiness,
}

impl Group {
    /// The first backup with this answer.
    pub fn backup_that_is(&self, ready: Ready) -> Option<&Backup> {
        self.backups.iter().find(|backup| backup.readiness.ready == ready)
    }

    /// The sentence for a backup that would take over, and whose service could not be tested.
    pub fn untested_words(&self) -> Option<String> {
        self.backups.iter().find_map(|Backup { host, readiness }| {
            let why = readiness.untested.as_ref()?;
            Some(format!("{host} can take over, but its service is untested, because {why}"))
        })
    }

    /// Its [obstacle](Self::obstacle) in a few words.
    pub fn obstacle_words(&self, summary: &Summary) -> Option<String> {
        let obstacle = self.obstacle.as_ref()?;
        let host = obstacle.about.as_ref().unwrap_or(&summary.node);
        Some(if obstacle.name.meaning().takeover == Takeover::NoService {
            format!("{host} may not serve after a failover")
        } else {
            format!("vipd on {host} would not start after a reboot")
        })
    }

    /// Whether it has a lease, two nodes and no witness, and the backup is ready. Such hosts never have a
    /// vote to spare, which is by design.
    pub fn is_whole_pair(&self, summary: &Summary) -> bool {
        self.epoch.is_some()
            && summary.hosts.len() == 2
            && self.backup_that_is(Ready::Yes).is_some()
            && summary.hosts.iter().all(|host| host.state.seems_well())
    }

    /// Its name and its first address, such as `lb 192.0.2.85 (+1)`.
    pub(crate) fn title(&self) -> String {
        // vipd adds a link-local address to each group with IPv6, and no client uses it.
        let mut shown: Vec<_> = self.addresses.iter().collect();
        if shown.iter().any(|address| !address.starts_with("fe80:")) {
            shown.retain(|address| !address.starts_with("fe80:"));
        }

        match shown.as_slice() {
            [] => self.name.clone(),
            [only] => format!("{} {only}", self.name),
            [first, rest @ ..] => format!("{} {first} (+{})", self.name, rest.len()),
        }
    }
}

/// A host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Host {
    /// Its name.
    pub name: String,
    /// What it does.
    pub state: HostState,
    /// When the last message came from it, if it is silent.
    pub heard: Option<Timestamp>,
    /// The groups that it serves.
    pub serves: Vec<String>,
    /// The groups that it would take over if their holder failed now.
    pub next_for: Vec<String>,
    /// The state of its proxy (`running`, `stopped`, ...), of several the worst; null if it has
    /// none or if that is not known.
    pub proxy: Option<Reported<ProxyState>>,
    /// How many recent failures its proxies had.
    pub proxy_failures: u32,
    /// How many of its checks pass.
    pub checks_passing: usize,
    /// How many checks it has, as far as is known.
    pub checks: usize,
    /// Whether its configuration is the same as on the host that answered; null if that is not
    /// known.
    pub same_file: Option<bool>,
    /// The version of vipd that runs there, such as `1.2.3`; null if that is not known.
    #[serde(default)]
    pub version: Option<String>,
    /// The commit from which that was built, as a short hash, or `unknown`. Null without a version.
    #[serde(default)]
    pub commit: Option<String>,
}

/// The state of a host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum HostState {
    /// It serves at least one group.
    Serves,
    /// It can take over.
    Ready,
    /// A check or its proxy fails, so it takes over only if no other host can, or not at all.
    Unfit,
    /// It works again and can take over, but `vipctl move` has to wait. Only hosts without a key have
    /// this state.
    Recovering,
    /// It cannot vote or take over now: it has just started, its reports are late, it has no
    /// majority, its interface is down, or it has not been seen to do what the holder does.
    NotReady,
    /// An operator has put it into standby.
    Standby,
    /// An operator has banned it from all its groups.
    Banned,
    /// Its groups are in maintenance, so it does not take over.
    Maintenance,
    /// No message comes from it.
    Silent,
    /// It runs, but its messages are refused because its key or its file differs.
    Refused,
    /// An administrator stopped vipd there.
    Stopped,
    /// It was fenced: its power is off.
    Off,
    /// It was fenced and switched on again, and has not answered yet.
    Booting,
    /// It is a witness: it votes and never serves.
    Votes,
    /// Nothing is known: with plain VRRP, a backup sends nothing.
    #[default]
    Unknown,
}

impl HostState {
    /// Whether nothing is known that keeps the host from playing its part.
    pub(crate) fn seems_well(self) -> bool {
        matches!(self, Self::Serves | Self::Ready | Self::Recovering | Self::Votes | Self::Unknown)
    }
}

impl HostState {
    /// Whether the host is down or unreachable, so that its last report is out of date.
    pub(crate) const fn is_gone(self) -> bool {
        matches!(self, Self::Silent | Self::Refused | Self::Stopped | Self::Off | Self::Booting)
    }
}

/// Something that is wrong or good to know.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub struct Problem {
    /// The name of the condition. `vipctl explain NAME` says what it means and what to do.
    pub name: String,
    /// `error`: act now. `warn`: act today. `info`, `debug`: for information.
    pub severity: Level,
    /// The groups that it concerns; empty if it concerns the whole host.
    pub groups: Vec<String>,
    /// The other host that it concerns, if any.
    pub host: Option<String>,
    /// What is wrong.
    pub text: String,
    /// When it began.
    pub since: Timestamp,
    /// The names of the conditions that this one causes.
    pub explains: Vec<String>,
    /// The check or the hook that it concerns, if any, or its ports or backends with spaces between.
    #[serde(skip)]
    pub subject: Option<String>,
}

impl Problem {
    /// Whether it is a warning or an error about this group, or about the whole host.
    pub(crate) fn troubles(&self, group: &str) -> bool {
        let is_about = self.groups.is_empty() || self.groups.iter().any(|name| name == group);
        is_about && self.severity >= Level::Warn
    }

    /// What is wrong, without the effect and the advice.
    pub fn first_sentence(&self) -> &str {
        headline(&self.text)
    }

    /// The name of the condition, and those of the conditions that it causes.
    pub(crate) fn names(&self) -> impl Iterator<Item = Name> {
        std::iter::once(&self.name).chain(&self.explains).map(|name| Name::from(name.as_str()))
    }

    /// Whether it is this condition, or its cause.
    pub(crate) fn includes(&self, name: &Name) -> bool {
        self.name == name.as_str() || self.explains.iter().any(|effect| effect == name.as_str())
    }
}

/// How serious something is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// Background.
    Debug,
    /// For information.
    #[default]
    Info,
    /// Act today.
    Warn,
    /// Act now.
    Error,
}

impl From<Severity> for Level {
    fn from(severity: Severity) -> Self {
        match severity {
            Severity::Debug => Self::Debug,
            Severity::Info => Self::Info,
            Severity::Warn => Self::Warn,
            Severity::Error => Self::Error,
        }
    }
}

/// The same moment on the boot clock and on the wall clock.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// The boot clock of the host that answered.
    pub boot: Instant,
    /// The wall clock.
    pub wall: Timestamp,
}

impl Now {
    /// The wall-clock time of an earlier moment.
    pub fn at(self, then: Instant) -> Timestamp {
        let ago = SignedDuration::try_from(self.boot.since(then)).unwrap_or(SignedDuration::MAX);
        self.wall.checked_sub(ago).unwrap_or(Timestamp::UNIX_EPOCH)
    }
}
