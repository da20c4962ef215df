//! Routes and policy rules, and their state in the kernel.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use vipd_formats::config::{self, Net, RouteKind};
use vipd_formats::types::{Family, IfIndex};

use super::Failure;

/// A route or a rule. Routes sort first, so that no rule refers to a table that is still empty.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Entry {
    /// A route.
    Route(Route),
    /// A policy rule.
    Rule(Rule),
}

/// A route with at most one next hop.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Route {
    /// The routing table.
    pub table: u32,
    /// The destination.
    pub to: Net,
    /// The metric in the kernel: never 0 for IPv6.
    pub metric: u32,
    /// What happens to matching packets.
    #[serde(default)]
    pub kind: RouteKind,
    /// The gateway.
    pub via: Option<IpAddr>,
    /// Whether the gateway is on the link even if the addresses there do not show it.
    #[serde(default)]
    pub onlink: bool,
    /// The outgoing interface; 0 for all but unicast routes.
    pub index: IfIndex,
    /// The preferred source address.
    pub source: Option<IpAddr>,
}

/// A rule that selects a routing table.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Rule {
    /// The address family.
    pub family: Family,
    /// Its position: lower values come first.
    pub priority: u32,
    /// The source of the packets.
    pub from: Option<Net>,
    /// Their destination.
    pub to: Option<Net>,
    /// Their incoming interface.
    pub interface: Option<Box<str>>,
    /// Their mark, compared in all bits.
    pub fwmark: Option<u32>,
    /// The table.
    pub table: u32,
}

impl Entry {
    /// What identifies the entry. The kernel removes the source from an IPv6 route together with
    /// that address, so the source does not count.
    #[must_use]
    pub fn identity(&self) -> Self {
        match self {
            Self::Route(route) => Self::Route(Route { source: None, ..route.clone() }),
            Self::Rule(_) => self.clone(),
        }
    }

    /// The entry on this host for a configured route over the interface `index`.
    pub fn of_route(route: &config::Route, index: IfIndex) -> Self {
        let config::Route { kind, to, via, onlink, interface: _, source, table, metric, .. } =
            *route;
        Self::Route(Route { table, to, metric, kind, via, onlink, index, source })
    }

    pub fn of_rule(rule: &config::Rule) -> Self {
        Self::Rule(Rule {
            family: rule.family,
            priority: rule.priority,
            from: rule.from,
            to: rule.to,
            interface: rule.interface.as_deref().map(Into::into),
            fwmark: rule.fwmark,
            table: rule.table,
        })
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Route(r) => {
                let Route { table, to, metric, kind, via, onlink, index, source } = *r;
                let interface = kind.is_unicast().then(|| format!("#{index}"));
                let route = config::Route {
                    nodes: Vec::new(),
                    kind,
                    to,
                    via,
                    onlink,
                    interface,
                    source,
                    table,
                    metric,
                };
                write!(f, "route {route}")
            }
            Self::Rule(r) => {
                let Rule { family, priority, from, to, ref interface, fwmark, table } = *r;
                let interface = interface.as_deref().map(Into::into);
                config::Rule {
                    nodes: Vec::new(),
                    family,
                    priority,
                    from,
                    to,
                    interface,
                    fwmark,
                    table,
                }
                .fmt(f)
            }
        }
    }
}

/// The entries that are needed. Each has a limit: how often per minute it is restored if another
/// program deletes it.
pub type Wanted = BTreeMap<Entry, u32>;

/// A request to the kernel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Add the entry with vipd's mark. Fails if there is one already.
    Add(Entry),
    /// Delete vipd's entry.
    Delete(Entry),
}

/// A problem with an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Trouble {
    /// The kernel refused it or did not keep it.
    Refused(Failure),
    /// Another program keeps deleting it.
    Contended,
}

/// The state of a needed entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryState {
    /// Whether the kernel has it.
    pub here: bool,
    /// Why it is missing or not stable.
    pub trouble: Option<Trouble>,
    /// How often it was restored.
    pub restored: u32,
}

/// The state of all routes and rules.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The needed entries.
    pub entries: Vec<(Entry, EntryState)>,
    /// Entries that could not be removed, and why.
    pub stuck: Vec<(Entry, Failure)>,
    /// Entries of an earlier run that were removed since the last report.
    pub removed_leftovers: Vec<Entry>,
}

impl Report {
    /// The state of a needed entry.
    pub fn state(&self, entry: &Entry) -> Option<EntryState> {
        self.entries.iter().find(|(other, _)| other == entry).map(|(_, state)| *state)
    }
}

/// The entries of vipd that the kernel has.
pub type Present = BTreeSet<Entry>;
