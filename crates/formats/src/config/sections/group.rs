//! `[[group]]`: addresses that move together.

use std::collections::BTreeMap;

use super::attach::{ATTACH, Attach, AttachKeys};
use super::cluster::{Node, NodeKeys};
use super::prelude::*;
use super::proxy::{PROXY, Proxy, ProxyKeys};
use super::routing::{ROUTE, RULE, Route, RouteKeys, Rule, RuleKeys};
use super::{MANY, PRIORITY};
use crate::config::form;
use crate::types::{Centis, Family, Priority, Version, VrId};

/// How many addresses fit into an advert: the count has 8 bits, and the packet at most 1500 bytes.
const ADVERT_V4: usize = 255;
const ADVERT_V6: usize = 90;

/// The values of the key `transport`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TransportKind {
    Multicast,
    Unicast,
}

words!(TransportKind { "multicast" => Multicast, "unicast" => Unicast });

table! {
    /// Floating addresses that move together, and the proxy behind them.
    static GROUP = "[[group]]";
    struct GroupKeys {
        /// Unique name, in commands, logs and metrics.
        name: Field<String> = key("name", Text(&NAME)).required().example("postgres");
        /// Virtual router identifier, 1 to 255, unique on the link.
        vrid: Field<VrId> = key("vrid", int(1, 255)).required_without(&["attach", "bgp"])
            .otherwise("required, except with `attach` or `bgp`").example("85");
        /// The floating addresses, each with its prefix length. Write an entry as a table to give
        /// it options.
        addresses: Vec<AddressEntry> =
            key("addresses", list(&Kind::Either(&VIRTUAL, &ADDRESS), 1, MANY))
            .required().example(r#"["192.168.34.85/24"]"#);
        /// How the group is protected against split brain. With "vrrp", which a pair uses, both sides of
        /// a broken network may serve. With "lease", a node serves only while a majority votes for it. With
        /// "lease+fence", a lost holder is also powered off before it is replaced.
        safety: Field<Safety> = key("safety", Safety::WORDS)
            .otherwise("\"lease\" with three voters or more, nodes and witnesses, and no \
                `routers`; else \"vrrp\"")
            .example("vrrp");
        /// Interface for adverts, and for addresses that are not in the network of another one.
        interface: Field<String> = key("interface", Text(&INTERFACE))
            .otherwise("the interface that carries the node's address").example("eth0");
        /// Whether the addresses on `interface` have the virtual MAC address of RFC 9568, which
        /// moves with them. Then clients need not learn of a move. It needs the kernel's gate.
        virtual_mac: Field<bool> = key("virtual-mac", Bool).default("false").example("true");
        /// VRRP version: 3 (RFC 9568), or 2 (RFC 3768; IPv4 only).
        version: Field<Version> = key("version", int(2, 3)).default("3");
        /// Time between VRRP adverts. Without a lease, a dead holder is replaced after three
        /// intervals. Version 3 takes multiples of 10 ms up to 40.95 s, and version 2 whole
        /// seconds.
        interval: Field<Duration> = key("interval", time(10, 255_000))
            .otherwise("\"1s\"; in version 3 without a lease, a third of a written `lease` and at \
                least \"100ms\", or \"100ms\" with `routers`").example("100ms");
        /// Priorities for this group only, by node name.
        priorities: Field<Map<Priority>> =
            key("priorities", Kind::Map { name: "node", of: &PRIORITY })
            .default("{}").example("{ hap2 = 200 }");
        /// Whether a node of higher priority takes the addresses from a healthy holder. Nodes with
        /// the same priority never take them from each other.
        preempt: Field<bool> = key("preempt", Bool).default("false").example("true");
        /// How long a node waits before it takes the addresses from a holder with lower priority.
        preempt_delay: Field<Duration> =
            key("preempt-delay", time(0, HOUR)).default("0s").example("30s");
        /// How long open TCP connections may take to finish on the old host after a planned move,
        /// such as a reboot or a standby. With "0s" they are reset at once. `vipctl init` writes
        /// "30s".
        graceful: Field<Duration> = key("graceful", time(0, HOUR)).default("0s").example("30s");
        /// How long a node waits before it may take the addresses, after vipd has started or its
        /// link has come up.
        start_delay: Field<Duration> =
            key("start-delay", time(0, HOUR)).default("0s").example("10s");
        /// The checksum that IPv4 adverts of version 3 are sent with. "rfc9568" follows the
        /// standard, "pseudo" is the default of keepalived and FRR, and "auto" follows the other
        /// routers. vipd always accepts both forms.
        checksum: Field<Checksum> =
            key("checksum", Checksum::WORDS).default("auto").example("pseudo");
        /// How adverts are sent. Unicast adverts are exchanged only with the other nodes and
        /// `routers`.
        transport: Field<TransportKind> = key("transport", TransportKind::WORDS)
            .default("multicast").example("unicast");
        /// Unicast: the lowest accepted TTL of an advert. 255 means the same link, 254 allows one
        /// router in between.
        min_ttl: Field<u8> = key("min-ttl", int(1, 255)).default("255").example("254");
        /// VRRP routers of other vendors in the same virtual router.
        routers: Vec<RouterKeys> = key("routers", tables(&ROUTER, 64))
            .default("[]").example(r#"[{ name = "gw1", address = "192.168.34.2" }]"#);
        /// Version 2: file with the simple-text password, 1 to 8 bytes.
        password_file: Field<PathBuf> = key("password-file", Text(&SECRET))
            .otherwise("no authentication").example("/etc/vipd/postgres.password");
        /// The virtual router's IPv6 link-local address, the first in its adverts.
        link_local: Field<Ipv6Addr> = key("link-local", Text(&LINK_LOCAL))
            .otherwise("with IPv6 addresses, fe80::200:5eff:fe00:2XX, XX being the VRID")
            .example("fe80::200:5eff:fe00:255");
        /// Groups with the same `sync` are always on the same node, and move together. A node that
        /// cannot hold one of them holds none.
        sync: Field<String> = key("sync", Text(&NAME)).example("inside-outside");
        /// Groups with the same `spread` are on different nodes while enough nodes are healthy.
        /// With `preempt`, a node that comes back takes one of them again.
        spread: Field<String> = key("spread", Text(&NAME)).example("frontends");
        /// Each failing check with `effect = "score"` adds its `weight` to a node's penalty. The
        /// addresses move only to a node whose penalty is lower by more than this number.
        stickiness: Field<u8> = key("stickiness", int(0, 253)).default("0").example("10");
        /// How long a node waits after its checks pass again before it takes the addresses from a
        /// holder that works. The time doubles after each relapse, up to 32 times. It does not apply
        /// while the holder fails, too.
        recovery_delay: Field<Duration> = key("recovery-delay", time(0, HOUR))
            .otherwise("twice what the slowest check takes to notice").example("10s");
        /// How often per minute vipd restores an address that another program deletes, before it
        /// counts as a fault.
        restore_limit: Field<u32> = key("restore-limit", int(0, 6000)).default("10");
        /// Whether the backups try to reach the addresses once a second, as a client would. A
        /// holder that stops answering them hands the addresses over.
        client_probe: Field<bool> = key("client-probe", Bool).default("true").example("false");
        /// Ports, backends of HAProxy and sites of nginx that the hosts do not compare, and of whose
        /// loss they do not warn, such as those that are meant for one host.
        not_compared: List<String> = key("not-compared", list(&Text(&WORD), 1, 256))
            .otherwise("all are compared").example(r#"["8404", "dashboard", "test.example.com"]"#);
        /// When neighbours are told which host has the addresses.
        announce: Option<AnnounceKeys> = key("announce", Kind::Table(&ANNOUNCE))
            .otherwise("the defaults below").example(r#"{ refresh = "never" }"#);
        /// The proxy behind the addresses.
        proxy: Option<ProxyKeys> = key("proxy", Kind::Table(&PROXY))
            .otherwise("no proxy").example(r#"{ unit = "haproxy.service" }"#);
        /// Routes that come and go with the addresses.
        routes: Vec<RouteKeys> = key("routes", tables(&ROUTE, 64))
            .default("[]").example(r#"[{ to = "default", via = "192.168.34.1", table = 100 }]"#);
        /// Policy rules that come and go with the addresses.
        rules: Vec<RuleKeys> = key("rules", tables(&RULE, 64))
            .default("[]").example(r#"[{ priority = 1000, from = "192.168.34.85", table = 100 }]"#);
        /// The agent that moves the addresses through a cloud's API, where ARP has no effect.
        attach: Option<AttachKeys> =
            key("attach", Kind::Agent(&ATTACH)).example(r#"{ agent = "aws" }"#);
        /// Whether the holder announces each address by BGP, as a /32 or /128, instead of ARP.
        bgp: Field<bool> = key("bgp", Bool).default("false").example("true");
        /// Whether the kernel deletes the addresses about a second after vipd has died or frozen, so
        /// that a routing daemon on the host withdraws them. In a container, the other addresses are
        /// deleted 10 s later, unless you set this to false.
        expire: Field<bool> = key("expire", Bool)
            .otherwise("true for a /32 or /128 outside the host's networks, if its interface has no \
                ARP or the nodes are in different networks; false with `attach` or `bgp`")
            .example("true");
    }
}

table! {
    /// A floating address with options.
    static ADDRESS = "an entry of `addresses`";
    struct AddressKeys {
        /// The address with its prefix length.
        address: Field<String> =
            key("address", Text(&VIRTUAL)).required().example("192.168.34.86/24");
        /// Interface to put it on.
        interface: Field<String> =
            key("interface", Text(&INTERFACE))
            .otherwise("the one in its network, else the group's").example("eth1");
        /// IPv4: interface label, at most 15 bytes, beginning with the interface's name.
        label: Field<String> = key("label", Text(&LABEL)).example("eth1:vip");
        /// Whether adverts contain it. Addresses that do not fit into an advert are always left
        /// out.
        advertise: Field<bool> = key("advertise", Bool).default("true").example("false");
        /// IPv6: whether the host may choose it as the source of its own connections.
        preferred: Field<bool> = key("preferred", Bool).default("false").example("true");
    }
}

table! {
    /// A VRRP router of another vendor.
    static ROUTER = "an entry of `routers`";
    struct RouterKeys {
        /// Its name in messages.
        name: Field<String> = key("name", Text(&NAME)).otherwise("its address").example("gw1");
        /// The source of its adverts.
        address: Field<IpAddr> = key("address", Text(&NODE_IP)).required().example("192.168.34.2");
    }
}

table! {
    /// When gratuitous ARP and unsolicited neighbour advertisements are sent.
    static ANNOUNCE = "[group.announce]";
    struct AnnounceKeys {
        /// Times after the address was added, ascending, beginning with "0ms". Unless this is set, vipd
        /// omits or postpones repetitions to stay below 15 ARP packets a second.
        schedule: List<Duration> = key("schedule", list(&time(0, HOUR), 1, 32))
            .default(r#"["0ms", "10ms", "50ms", "250ms", "1100ms", "3s"]"#)
            .example(r#"["0ms", "100ms", "1s"]"#);
        /// The interval of further announcements, or "never".
        refresh: Field<Option<Duration>> =
            key("refresh", Kind::Time { min: 1000, max: 24 * HOUR, never: true })
            .default("60s").example("never");
    }
}

words!(Safety { "vrrp" => Vrrp, "lease" => Lease, "lease+fence" => LeaseFence });
words!(Checksum { "auto" => Auto, "rfc9568" => Rfc9568, "pseudo" => Pseudo });

impl GroupKeys {
    /// The time between adverts if the file gives none. `lease` is the written one: without it, a group
    /// rides out the same pause as with it, so that a cluster can lose its third host.
    pub(crate) fn default_interval(&self, safety: Safety, lease: Option<Duration>) -> Duration {
        if self.version.is(&Version::V2) || safety.is_leased() {
            return Centis::SECOND.duration();
        }
        if !self.routers.is_empty() {
            return Centis::FAST.duration();
        }

        let third =
            |lease: Duration| Centis::new(u16::try_from(lease.as_millis() / 30).ok()?.max(1));
        lease.and_then(third).unwrap_or(Centis::SECOND).max(Centis::FAST).duration()
    }

    /// The place that determines the safety: the value of `safety`, or the header if there is none.
    pub(crate) fn place(&self) -> Span {
        self.safety.given().map_or(&self.at, |safety| &safety.at).clone()
    }

    /// Whether it has an address of this family.
    pub(crate) fn has(&self, family: Family) -> bool {
        self.addresses.iter().any(|a| Family::of(a.ip) == family)
    }

    /// See [`Group::is_routed`].
    pub(crate) fn is_routed(&self) -> bool {
        self.attach.is_some() || self.bgp.value()
    }

    pub(crate) fn router_addresses(&self) -> impl Iterator<Item = &At<IpAddr>> {
        self.routers.iter().filter_map(|router| router.address.given())
    }

    /// The entry of a node's `unicast` that this group uses.
    pub(crate) fn source_of<'n>(&self, node: &'n NodeKeys) -> Option<&'n At<IpAddr>> {
        if !self.transport.is(&TransportKind::Unicast) {
            return None;
        }
        node.unicast_on(&self.interface.given()?.value).filter(|ip| self.has(Family::of(ip.value)))
    }

    pub(in crate::config) fn build(
        &mut self,
        nodes: &[NodeKeys],
        priorities: Vec<Priority>,
        safety: Safety,
        lease: Option<Duration>,
    ) -> Option<Group> {
        let (vrid, version, is_routed) = (self.vrid.value(), self.version.get()?, self.is_routed());
        let addresses = if is_routed {
            self.addresses.iter().map(AddressEntry::build).collect()
        } else {
            addresses(&self.addresses, self.link_local.get(), vrid)
        };
        self.interval.or(self.default_interval(safety, lease));
        let families: Vec<_> =
            [Family::V4, Family::V6].into_iter().filter(|f| self.has(*f)).collect();
        let unicast = Transport::Unicast { min_hops: self.min_ttl.value() };
        let source = |node: &NodeKeys| Some((node.name.get()?, self.source_of(node)?.value));
        let sources = nodes.iter().filter_map(source).collect();
        let AnnounceKeys { schedule, refresh, .. } = self.announce.get_or_insert_default();
        Some(Group {
            name: self.name.value(),
            safety: self.safety.or(safety),
            vrid,
            version,
            interface: self.interface.get(),
            virtual_mac: self.virtual_mac.value() && !is_routed,
            interval: Centis::new(u16::try_from(self.interval.value().as_millis() / 10).ok()?)?,
            priorities,
            preempt: self.preempt.value(),
            preempt_delay: self.preempt_delay.value(),
            graceful: self.graceful.value(),
            start_delay: self.start_delay.value(),
            checksum: self.checksum.value(),
            transport: if self.transport.is(&TransportKind::Unicast) {
                unicast
            } else {
                Transport::Multicast
            },
            sources,
            routers: self.routers.iter_mut().map(RouterKeys::build).collect::<Option<_>>()?,
            password_file: self.password_file.get(),
            addresses,
            announce: Announce {
                is_written: schedule.given().is_some(),
                schedule: if is_routed { Vec::new() } else { schedule.values() },
                refresh: refresh.value(),
            },
            sync: self.sync.get(),
            spread: self.spread.get(),
            stickiness: self.stickiness.value(),
            recovery_delay: self.recovery_delay.get(),
            restore_limit: self.restore_limit.value(),
            client_probe: self.client_probe.value() && !is_routed,
            not_compared: self.not_compared.values(),
            proxy: self.proxy.as_mut().map(ProxyKeys::build),
            routes: self.routes.iter().map(RouteKeys::build).collect::<Option<_>>()?,
            rules: self.rules.iter().flat_map(|rule| rule.build(&families)).collect(),
            attach: self.attach.as_mut().map(AttachKeys::build),
            bgp: self.bgp.value(),
            expire: self.expire.get(),
        })
    }
}

impl RouterKeys {
    fn build(&mut self) -> Option<Router> {
        let address = self.address.get()?;
        Some(Router { name: self.name.or(address.to_string()), address })
    }
}

/// A valid entry of `addresses`, written as a text or as a table.
#[derive(Debug)]
pub(crate) struct AddressEntry {
    pub(crate) at: Span,
    pub(crate) ip: IpAddr,
    pub(crate) prefix: u8,
    pub(crate) keys: AddressKeys,
}

impl Value for AddressEntry {
    fn read(value: &Toml<'_>, kind: &Kind) -> Option<Self> {
        let keys = AddressKeys::read(value, kind).unwrap_or_default();
        let text = keys.address.given().cloned().or_else(|| At::read(value, kind))?;
        let (ip, prefix) = form::cidr(&text.value).ok()?;
        Some(Self { at: text.at, ip, prefix, keys })
    }

    /// There can be tens of thousands, so a reload compares [`Group::addresses`] instead.
    fn setting(&self) -> Setting {
        Setting::None
    }
}

impl AddressEntry {
    fn build(&self) -> Address {
        Address {
            ip: self.ip,
            prefix: self.prefix,
            interface: self.keys.interface.get(),
            label: self.keys.label.get(),
            advertise: self.keys.advertise.value(),
            preferred: self.keys.preferred.value(),
            derived: false,
        }
    }
}

/// The default link-local address of a virtual router, derived from its virtual MAC address.
fn derived(vrid: VrId) -> Ipv6Addr {
    Ipv6Addr::new(0xfe80, 0, 0, 0, 0x0200, 0x5eff, 0xfe00, 0x0200 | u16::from(vrid.get()))
}

fn addresses(entries: &[AddressEntry], given: Option<Ipv6Addr>, vrid: VrId) -> Vec<Address> {
    let mut all: Vec<_> = entries.iter().map(AddressEntry::build).collect();
    let link_local = |a: &Address| matches!(a.ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
    if all.iter().any(|a| a.ip.is_ipv6()) {
        if !all.iter().any(link_local) {
            all.push(Address {
                ip: IpAddr::V6(given.unwrap_or_else(|| derived(vrid))),
                prefix: 64,
                interface: None,
                label: None,
                advertise: true,
                preferred: false,
                derived: given.is_none(),
            });
        }
        all.sort_by_key(|a| !link_local(a));
    }
    let (mut v4, mut v6) = (ADVERT_V4, ADVERT_V6);
    for a in all.iter_mut().filter(|a| a.advertise) {
        let room = if a.ip.is_ipv4() { &mut v4 } else { &mut v6 };
        a.advertise = *room > 0;
        *room = room.saturating_sub(1);
    }
    all
}

/// Addresses that move together with their proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::struct_excessive_bools, reason = "each is a key of the file")]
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
    /// Whether the addresses on that interface have the virtual MAC address.
    pub virtual_mac: bool,
    /// The interval between adverts.
    pub interval: Centis,
    /// The priority of each node, in the order of [`crate::config::Config::nodes`].
    pub priorities: Vec<Priority>,
    /// Whether a node takes the addresses from a live holder with lower priority.
    pub preempt: bool,
    /// How long a node waits before it does that.
    pub preempt_delay: Duration,
    /// How long the old host may drain after a planned move. [`Graceful`](crate::config::Graceful) says whether it does.
    pub graceful: Duration,
    /// How long a node only listens after its start, and after its link came up.
    pub start_delay: Duration,
    /// The checksum of IPv4 adverts in version 3.
    pub checksum: Checksum,
    /// Whether adverts are sent by multicast or by unicast.
    pub transport: Transport,
    /// The nodes that send their unicast adverts from another address than their main one, by name.
    pub sources: BTreeMap<String, IpAddr>,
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
    /// The addresses move to a healthier node only if its penalty is lower by more than this.
    pub stickiness: u8,
    /// How long a node waits after its checks pass again before it takes the addresses from a live
    /// holder; `None` for twice the time that its slowest check needs to detect a failure.
    pub recovery_delay: Option<Duration>,
    /// How often per minute vipd restores an address that another program deletes, before it counts
    /// as a fault.
    pub restore_limit: u32,
    /// Whether the backups ask for the addresses as a client does.
    pub client_probe: bool,
    /// The ports, backends and sites that are exempt from all comparisons.
    pub not_compared: Vec<String>,
    /// The local proxy.
    pub proxy: Option<Proxy>,
    /// Routes that exist while this host holds the addresses.
    pub routes: Vec<Route>,
    /// Policy rules that exist while this host holds the addresses.
    pub rules: Vec<Rule>,
    /// The agent for a cloud.
    pub attach: Option<Attach>,
    /// Whether the holder announces the addresses by BGP.
    pub bgp: bool,
    /// Whether the addresses get a lifetime in the kernel; `None` lets the host's networks decide.
    pub expire: Option<bool>,
}

impl Group {
    /// Whether `not-compared` leaves this port, backend or site to be compared.
    pub fn compares(&self, name: &str) -> bool {
        !self.not_compared.iter().any(|exempt| exempt == name)
    }

    /// Whether a cloud or BGP leads clients to the holder. Such a group is no virtual router.
    pub fn is_routed(&self) -> bool {
        self.attach.is_some() || self.bgp
    }

    /// The address families in which the group is a virtual router, IPv4 first. Each has its own
    /// election.
    pub fn families(&self) -> impl Iterator<Item = Family> + '_ {
        [Family::V4, Family::V6]
            .into_iter()
            .filter(|f| !self.is_routed() && self.addresses.iter().any(|a| Family::of(a.ip) == *f))
    }

    /// The address that the file gives a node for the adverts of one family.
    pub fn source(&self, node: &Node, family: Family) -> Option<IpAddr> {
        let own = self.sources.get(&node.name).copied();
        own.filter(|ip| Family::of(*ip) == family).or(node.address_of(family))
    }

    /// Whether the group must stop and start again to become `new`: other routers would not
    /// understand both at once, or the proxy is another one.
    pub fn needs_restart(&self, new: &Self) -> bool {
        self.is_other_router(new) || self.virtual_mac != new.virtual_mac || self.proxy != new.proxy
    }

    /// Whether a host that still has this group would ignore the adverts of `new`.
    pub fn ignores_adverts_of(&self, new: &Self) -> bool {
        let has_moved = |(node, ip)| new.sources.get(node).is_some_and(|other| other != ip);
        self.is_other_router(new)
            || self.sources.is_empty() != new.sources.is_empty()
            || self.sources.iter().any(has_moved)
            || self.password_file != new.password_file
            || (self.version == Version::V2 && self.interval != new.interval)
    }

    fn is_other_router(&self, new: &Self) -> bool {
        self.vrid != new.vrid
            || self.version != new.version
            || self.interface != new.interface
            || self.transport != new.transport
            || !self.families().eq(new.families())
    }
}

/// How a group is protected against two holders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Safety {
    /// No lease, as in a pair: if the network between the nodes fails, two of them may hold the addresses.
    Vrrp,
    /// A node holds the addresses only while a majority of the voters grants it.
    Lease,
    /// In addition, a lost holder is replaced only after it has been powered off.
    LeaseFence,
}

impl Safety {
    /// Whether a holder needs the votes of a majority.
    pub fn is_leased(self) -> bool {
        match self {
            Self::Vrrp => false,
            Self::Lease | Self::LeaseFence => true,
        }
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
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    /// The address.
    pub ip: IpAddr,
    /// Prefix length.
    pub prefix: u8,
    /// The interface, if the file names one.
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
    /// Times after the address was added, ascending, beginning with zero; empty for no announcements.
    pub schedule: Vec<Duration>,
    /// The interval of further announcements; `None` for never.
    pub refresh: Option<Duration>,
    /// Whether the file sets `schedule`. It is then followed, however many packets that takes.
    pub is_written: bool,
}

impl Announce {
    /// With up to so many IPv4 addresses, a host stays below 15 ARP packets a second.
    pub const MAX_LIMITED: usize = 8;
}
