//! What a check is told about its proxy, and what it tells the core about it.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use vipd_formats::config::{Check, Config, Probe, Product, SHORTEST_HANG};
use vipd_formats::types::Family;
use vipd_formats::wire::offer::Backends;
use vipd_formats::wire::patroni::Follower;

use super::Times;

/// A state of the proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Sign {
    /// The kernel shows that its unit does nothing for those who wait for it.
    Hung,
    /// It keeps its clients, and lets further ones wait or turns them away.
    Full,
    /// It serves clients, and lets new ones wait for no visible reason.
    Slow,
    /// It has accepted nobody for long, but may only be waiting for its application.
    Stalled,
    /// It has left the last request of the check waiting, and does not hang.
    Waiting,
    /// It has other ports for clients, but not the one that the check names.
    PortGone,
    /// HAProxy has just started or reloaded, and has servers that it has not checked yet.
    NotCheckedYet,
    /// The database whose role the check asks for refuses clients.
    DatabaseRefuses,
    /// It only redirects the check to HTTPS, so the check tests nothing behind it.
    Redirected,
}

impl Sign {
    pub fn leaves_check_waiting(self) -> bool {
        matches!(self, Self::Waiting | Self::Slow | Self::Full | Self::Stalled)
    }
}

/// Why a check that has got a clear refusal is still given time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Grace {
    /// The port is closed. A proxy whose unit runs may open it again, as HAProxy does after a failed reload.
    Reload,
    /// The proxy has no database for the check. Those of the other hosts may be about to find the same.
    Servers,
}

/// What Patroni says about its member, besides the role.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Replication {
    /// Whether its server streams from another one, if it says so.
    pub streams: Option<bool>,
    /// Who replicates from its server, if that is known.
    pub followers: Option<Vec<Follower>>,
    /// It has just found that the leader key has expired, or has taken the key and awaits its promotion.
    pub has_key_expired: bool,
}

/// What a run of a check has shown about the proxy, besides its result.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Clues {
    /// The state of the proxy.
    pub sign: Option<Sign>,
    /// For how long a hung proxy had stood still when that was proved.
    pub hung_for: Duration,
    /// Why a failure may soon be over, or soon be shared.
    pub grace: Option<Grace>,
    /// What HAProxy offers.
    pub backends: Option<Arc<Backends>>,
    /// Every run has this if it asks Patroni for the primary.
    pub replication: Option<Arc<Replication>>,
}

/// What a check needs to know from the rest of the file, to look at its proxy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Watched {
    /// The unit of the proxy. A check that does not name it has that of its groups, if they agree.
    pub unit: Option<String>,
    /// HAProxy's configuration, for its `maxconn`.
    pub file: Option<PathBuf>,
    /// The port that a `progress` check says it has.
    pub port: Option<u16>,
    /// The families in which clients connect to it.
    pub families: BTreeSet<Family>,
    /// The times by which the proxy is judged.
    pub times: Times,
}

impl Watched {
    /// The proxy of a check in `config`.
    pub fn by(check: &Check, config: &Config) -> Self {
        let groups = config.groups.iter().filter(|group| check.is_about(&group.name));
        let proxies = groups.clone().filter_map(|group| group.proxy.as_ref());

        let mut units = proxies.clone().filter_map(|proxy| proxy.unit());
        let unit = if let Probe::Progress(what) = &check.what {
            Some(what.unit.as_str())
        } else {
            units.next().filter(|first| units.all(|unit| unit == *first))
        };

        let file = proxies.filter(|proxy| proxy.unit() == unit).find_map(|p| p.config.clone());
        let times = Times {
            patience: config.check_patience(check).max(SHORTEST_HANG),
            longest_step: check.interval + check.timeout,
        };

        let port = config.checks.iter().find_map(|other| {
            let Probe::Progress(what) = &other.what else { return None };
            what.port.filter(|_| unit == Some(&what.unit))
        });

        let addresses = groups.flat_map(|group| &group.addresses).filter(|a| !a.derived);
        let families = addresses.map(|address| Family::of(address.ip)).collect();
        Self { unit: unit.map(str::to_owned), file, port, families, times }
    }

    /// Which program the proxy is.
    pub fn product(&self) -> Product {
        self.unit.as_deref().map_or(Product::Unknown, Product::named)
    }
}
