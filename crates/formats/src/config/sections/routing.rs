//! `routes` and `rules`, which are added and removed with the addresses of a group.

use std::fmt;

use super::prelude::*;
use crate::config::local::only_on;
use crate::types::Family;

/// The kernel's main table (`RT_TABLE_MAIN`).
const MAIN: u32 = 254;
/// The kernel's metric for IPv6 routes without one (`IP6_RT_PRIO_USER`).
const METRIC_V6: u32 = 1024;
const TABLE: Kind = int(1, u32::MAX);

table! {
    /// A route that exists while this node holds the addresses of the group.
    static ROUTE = "an entry of `routes`";
    struct RouteKeys {
        /// What happens to packets on this route: they leave the host ("unicast"), are dropped
        /// ("blackhole"), or are answered as unreachable or prohibited.
        kind: Field<RouteKind> =
            key("type", RouteKind::WORDS).default("unicast").example("blackhole");
        /// Where it leads: a network, an address, or "default".
        to: Field<Option<Net>> = key("to", Text(&DESTINATION)).required().example("default");
        /// The gateway.
        via: Field<IpAddr> = key("via", Text(&NODE_IP))
            .otherwise("none: the destination is on the link").example("192.168.34.1");
        /// The gateway is on the link, although no address of the interface is in its network.
        onlink: Field<bool> = key("onlink", Bool).default("false").example("true");
        /// Interface for outgoing packets.
        interface: Field<String> =
            key("interface", Text(&INTERFACE))
            .otherwise("the one in the network of the gateway, else the group's").example("eth1");
        /// Source address for packets that the host itself sends on this route: an address of the
        /// group, or with `nodes` one that these nodes have.
        source: Field<IpAddr> = key("source", Text(&NODE_IP))
            .otherwise("none: the kernel chooses").example("192.168.34.85");
        /// Number of the routing table; 254 is the main one.
        table: Field<u32> = key("table", TABLE).default("254").example("100");
        /// Of several routes to the same destination, the one with the lowest metric is used. vipd
        /// never replaces another program's route with the same metric.
        metric: Field<u32> = key("metric", int(0, u32::MAX))
            .otherwise("the kernel's: 0 for IPv4, 1024 for IPv6").example("50");
        /// The nodes that get this route.
        nodes: List<String> =
            key("nodes", super::NODES).otherwise("all").example(r#"["hap1"]"#);
    }
}

table! {
    /// A policy rule that exists while this node holds the addresses of the group. Packets that
    /// match all its conditions are routed by a table.
    static RULE = "an entry of `rules`";
    struct RuleKeys {
        /// When it is evaluated: the lowest comes first, the main table is at 32766.
        priority: Field<u32> = key("priority", int(1, 32_765)).required().example("1000");
        /// Packets from this address or network.
        from: Field<Net> =
            key("from", Text(&NETWORK)).otherwise("from anywhere").example("192.168.34.85");
        /// Packets to this address or network.
        to: Field<Net> = key("to", Text(&NETWORK)).otherwise("to anywhere").example("10.0.0.0/8");
        /// Packets that came in on this interface.
        interface: Field<String> = key("interface", Text(&INTERFACE))
            .otherwise("from any interface, and from this host").example("eth1");
        /// Packets with this mark, as nftables and iptables set it.
        fwmark: Field<u32> =
            key("fwmark", int(1, u32::MAX)).otherwise("with any mark").example("5");
        /// Number of the routing table to use.
        table: Field<u32> = key("table", TABLE).required().example("100");
        /// The nodes that get this rule.
        nodes: List<String> =
            key("nodes", super::NODES).otherwise("all").example(r#"["hap1"]"#);
    }
}

words!(RouteKind {
    "unicast" => Unicast,
    "blackhole" => Blackhole,
    "unreachable" => Unreachable,
    "prohibit" => Prohibit,
});

impl RouteKeys {
    /// The address families of its keys, with their places.
    pub(crate) fn families(&self) -> impl Iterator<Item = (Family, &Span)> {
        let to = self.to.given().and_then(|to| Some((to.value?.family(), &to.at)));
        let others = self.via.given().into_iter().chain(self.source.given());
        to.into_iter().chain(others.map(|other| (Family::of(other.value), &other.at)))
    }

    /// The destination, if its family is known. For `default`, the other keys determine it.
    pub(crate) fn destination(&self) -> Option<Net> {
        let (family, _) = self.families().next()?;
        Some(self.to.get()?.unwrap_or_else(|| Net::all(family)))
    }

    pub(crate) fn build(&self) -> Option<Route> {
        let (to, metric) = (self.destination()?, self.metric.get().unwrap_or(0));
        Some(Route {
            kind: self.kind.value(),
            to,
            via: self.via.get(),
            onlink: self.onlink.value(),
            interface: self.interface.get(),
            source: self.source.get(),
            table: self.table.value(),
            metric: if metric == 0 && to.ip.is_ipv6() { METRIC_V6 } else { metric },
            nodes: self.nodes.values(),
        })
    }
}

impl RuleKeys {
    /// Makes one rule for each of `families` if the rule contains no address.
    pub(super) fn build(&self, families: &[Family]) -> Vec<Rule> {
        let named = self.from.get().or(self.to.get()).map(Net::family);
        let rule = |family: &Family| Rule {
            family: *family,
            priority: self.priority.value(),
            from: self.from.get(),
            to: self.to.get(),
            interface: self.interface.get(),
            fwmark: self.fwmark.get(),
            table: self.table.value(),
            nodes: self.nodes.values(),
        };
        families.iter().filter(|f| named.is_none_or(|named| named == **f)).map(rule).collect()
    }
}

/// A network: its first address and its prefix length.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub struct Net {
    /// Its first address.
    pub ip: IpAddr,
    /// Prefix length.
    pub prefix: u8,
}

impl Net {
    /// The network of all addresses.
    pub fn all(family: Family) -> Self {
        let ip = match family {
            Family::V4 => [0; 4].into(),
            Family::V6 => [0; 16].into(),
        };
        Self { ip, prefix: 0 }
    }

    /// The network of an address. A prefix length that is too long stands for the address alone.
    pub fn of(ip: IpAddr, prefix: u8) -> Self {
        match ip {
            IpAddr::V4(ip) => {
                let prefix = prefix.min(32);
                let mask = u32::MAX.checked_shl(32 - u32::from(prefix)).unwrap_or(0);
                Self { ip: IpAddr::V4((u32::from(ip) & mask).into()), prefix }
            }
            IpAddr::V6(ip) => {
                let prefix = prefix.min(128);
                let mask = u128::MAX.checked_shl(128 - u32::from(prefix)).unwrap_or(0);
                Self { ip: IpAddr::V6((u128::from(ip) & mask).into()), prefix }
            }
        }
    }

    /// Whether `ip` is one of its addresses.
    pub fn contains(self, ip: IpAddr) -> bool {
        Self::of(ip, self.prefix) == self
    }

    /// Whether it consists of one address.
    pub fn is_one(self) -> bool {
        self.prefix == self.family().bits()
    }

    /// Its family.
    pub fn family(self) -> Family {
        Family::of(self.ip)
    }
}

impl fmt::Display for Net {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.prefix {
            0 => f.write_str("default"),
            _ if self.is_one() => write!(f, "{}", self.ip),
            n => write!(f, "{}/{n}", self.ip),
        }
    }
}

/// What happens to packets on a route (`rtm_type` of `rtnetlink(7)`).
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    serde::Serialize,
    serde::Deserialize,
)]
pub enum RouteKind {
    /// They leave the host.
    #[default]
    Unicast,
    /// They are dropped silently.
    Blackhole,
    /// They are dropped, and the sender receives "unreachable".
    Unreachable,
    /// They are dropped, and the sender receives "prohibited".
    Prohibit,
}

impl RouteKind {
    /// Whether they leave the host.
    pub fn is_unicast(self) -> bool {
        self == Self::Unicast
    }
}

/// A route that exists while this host holds the group's addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    /// What happens to packets on this route. Only unicast routes have an interface.
    pub kind: RouteKind,
    /// The destination.
    pub to: Net,
    /// The gateway; without one, the destination is on the link.
    pub via: Option<IpAddr>,
    /// Whether the gateway is on the link, although no address of the interface is in its network.
    pub onlink: bool,
    /// The interface, if the file names one.
    pub interface: Option<String>,
    /// The source address for packets of this host: an address of the group.
    pub source: Option<IpAddr>,
    /// The routing table.
    pub table: u32,
    /// The metric, as the kernel shows it.
    pub metric: u32,
    /// The nodes that get it; empty for all.
    pub nodes: Vec<String>,
}

/// A policy rule that exists while this host holds the group's addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    /// The address family.
    pub family: Family,
    /// The order of evaluation: the lowest first.
    pub priority: u32,
    /// Matches packets from this network.
    pub from: Option<Net>,
    /// Matches packets to this network.
    pub to: Option<Net>,
    /// Matches packets that arrived on this interface.
    pub interface: Option<String>,
    /// Matches packets with this mark.
    pub fwmark: Option<u32>,
    /// The routing table for these packets.
    pub table: u32,
    /// The nodes that get it; empty for all.
    pub nodes: Vec<String>,
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, to, via, onlink, interface, source, table, metric, nodes } = self;
        if !kind.is_unicast() {
            write!(f, "{} ", kind.name())?;
        }
        write!(f, "{to}")?;
        if to.prefix == 0 && to.ip.is_ipv6() {
            f.write_str(" (IPv6)")?;
        }
        via.iter().try_for_each(|via| write!(f, " via {via}"))?;
        interface.iter().try_for_each(|name| write!(f, " dev {name}"))?;
        if *onlink {
            f.write_str(" onlink")?;
        }
        source.iter().try_for_each(|source| write!(f, " src {source}"))?;
        if *table != MAIN {
            write!(f, " table {table}")?;
        }
        match *metric {
            0 => {}
            METRIC_V6 if to.ip.is_ipv6() => {}
            metric => write!(f, " metric {metric}")?,
        }
        f.write_str(&only_on(nodes))
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { family, priority, from, to, interface, fwmark, table, nodes } = self;
        write!(f, "rule {priority}:")?;
        if from.is_none() && to.is_none() {
            write!(f, " ({family})")?;
        }
        from.iter().try_for_each(|from| write!(f, " from {from}"))?;
        to.iter().try_for_each(|to| write!(f, " to {to}"))?;
        interface.iter().try_for_each(|name| write!(f, " iif {name}"))?;
        fwmark.iter().try_for_each(|mark| write!(f, " fwmark {mark:#x}"))?;
        write!(f, " lookup {table}{}", only_on(nodes))
    }
}
