//! The kernel's interfaces and addresses as last reported, and the sockets needed on them.

pub(crate) mod arp;
pub(crate) mod peer;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use vipd_data::event::{Failure, KernelAddress, Link, PortSpec};
use vipd_data::status::faults::NotReady;
use vipd_formats::config::{self, Net, Transport};
use vipd_formats::types::{Family, IfIndex, Instant, is_link_local};

/// The pause before sockets that could not be opened are tried again.
const REOPEN_PAUSE: Duration = Duration::from_secs(1);
/// The pause before everything is looked up again, to gather further changes.
const LOOKUP_DELAY: Duration = Duration::from_secs(1);

pub(crate) const LOOPBACK: &str = "lo";

/// Interface, address and prefix length.
type AddressKey = (IfIndex, IpAddr, u8);

#[derive(Debug, Default)]
pub(crate) struct Links {
    interfaces: BTreeMap<IfIndex, Link>,
    /// An interface can have an IPv4 address several times, with different prefix lengths.
    addresses: BTreeMap<AddressKey, KernelAddress>,
    /// The keys of `addresses`, sorted by the address.
    by_ip: BTreeSet<(IpAddr, IfIndex, u8)>,
    ports: BTreeMap<IfIndex, Port>,
    lookup_at: Option<Instant>,
    resync: Option<Seen>,
    /// Whether the kernel has listed everything at least once.
    is_complete: bool,
    /// Virtual addresses on the loopback interface, and since when.
    on_loopback_since: BTreeMap<IpAddr, Instant>,
    /// The interface from which the address of this node has last disappeared.
    pub(crate) last_home: Option<IfIndex>,
}

/// What the current resynchronisation has reported so far.
#[derive(Debug, Default)]
struct Seen {
    links: Vec<IfIndex>,
    addresses: Vec<AddressKey>,
}

#[derive(Debug)]
struct Port {
    /// The sockets that are needed.
    spec: PortSpec,
    opening: Opening,
    /// The sockets that are open.
    usable: Option<PortSpec>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Opening {
    Due,
    Asked,
    Done,
    Failed { why: Failure, retry_at: Instant },
}

/// What has disappeared since the last resynchronisation.
pub(crate) struct Gone {
    pub(crate) links: Vec<IfIndex>,
    pub(crate) addresses: Vec<KernelAddress>,
}

impl Links {
    pub(crate) fn link(&mut self, link: Link) {
        if let Some(seen) = &mut self.resync {
            seen.links.push(link.index);
        }
        self.interfaces.insert(link.index, link);
    }

    pub(crate) fn link_gone(&mut self, index: IfIndex) -> Vec<KernelAddress> {
        self.interfaces.remove(&index);
        let gone: Vec<_> = self.on(index).copied().collect();
        for address in &gone {
            self.address_gone(*address);
        }
        gone
    }

    pub(crate) fn address(&mut self, address: KernelAddress) {
        let key = (address.index, address.ip, address.prefix);
        if let Some(seen) = &mut self.resync {
            seen.addresses.push(key);
        }
        self.addresses.insert(key, address);
        self.by_ip.insert((address.ip, address.index, address.prefix));
    }

    pub(crate) fn address_gone(&mut self, address: KernelAddress) {
        self.addresses.remove(&(address.index, address.ip, address.prefix));
        self.by_ip.remove(&(address.ip, address.index, address.prefix));
    }

    /// Whether the kernel is still listing its interfaces and addresses.
    pub(crate) fn is_resyncing(&self) -> bool {
        self.resync.is_some()
    }

    /// Whether the reason is a missing or dead interface, and not just that vipd is starting.
    pub(crate) fn is_link_fault(&self, why: &NotReady) -> bool {
        use NotReady::{NoCarrier, NoInterface, NoNetwork};
        self.is_complete && matches!(why, NoInterface(_) | NoCarrier(_) | NoNetwork(_))
    }

    pub(crate) fn resync_begin(&mut self) {
        self.resync = Some(Seen::default());
    }

    /// Ends a resynchronisation: removes and returns everything that it did not report.
    pub(crate) fn resync_end(&mut self) -> Gone {
        let Some(mut seen) = self.resync.take() else {
            return Gone { links: Vec::new(), addresses: Vec::new() };
        };
        self.is_complete = true;
        seen.links.sort_unstable();
        seen.addresses.sort_unstable();
        let links: Vec<_> = self
            .interfaces
            .keys()
            .filter(|i| seen.links.binary_search(i).is_err())
            .copied()
            .collect();
        let addresses: Vec<_> = self
            .addresses
            .iter()
            .filter(|(key, _)| seen.addresses.binary_search(key).is_err())
            .map(|(_, a)| *a)
            .collect();
        Gone { links, addresses }
    }

    pub(crate) fn get(&self, index: IfIndex) -> Option<&Link> {
        self.interfaces.get(&index)
    }

    /// The interface with this name or alternative name.
    fn named(&self, name: &str) -> Option<&Link> {
        let is_called = |l: &&Link| &*l.name == name || l.altnames.iter().any(|n| &**n == name);
        self.interfaces.values().find(is_called)
    }

    /// The interface with this name or alternative name, which a group needs.
    pub(crate) fn require(&self, name: &str) -> Result<&Link, NotReady> {
        self.named(name).ok_or_else(|| NotReady::NoInterface(name.to_owned()))
    }

    /// The interface of a group: the configured one, or the one with the address of the node.
    pub(crate) fn of_group(
        &self,
        node: &config::Node,
        group: &config::Group,
    ) -> Result<&Link, NotReady> {
        match &group.interface {
            Some(name) => self.require(name),
            None => self.carrying(node.address).ok_or_else(|| self.why_missing(node.address)),
        }
    }

    /// systemd-networkd removes the addresses of an interface that has lost its carrier.
    fn why_missing(&self, own: IpAddr) -> NotReady {
        match self.last_home.and_then(|index| self.get(index)) {
            Some(link) if !link.up => NotReady::NoCarrier(link.name.to_string()),
            Some(_) | None => NotReady::NoAddress(own),
        }
    }

    /// The interface that carries `ip`; of several, the one with the lowest index.
    pub(crate) fn carrying(&self, ip: IpAddr) -> Option<&Link> {
        let (found, index, _) = self.by_ip.range((ip, IfIndex(0), 0)..).next()?;
        self.interfaces.get(index).filter(|_| *found == ip)
    }

    pub(crate) fn addresses(&self) -> impl Iterator<Item = &KernelAddress> {
        self.addresses.values()
    }

    pub(crate) fn has(&self, index: IfIndex, ip: IpAddr) -> bool {
        self.addresses.range((index, ip, 0)..=(index, ip, u8::MAX)).next().is_some()
    }

    /// Updates since when virtual addresses are on the loopback interface. vipd neither adds nor
    /// removes them there.
    pub(crate) fn update_loopback(&mut self, now: Instant, is_virtual: impl Fn(&IpAddr) -> bool) {
        let index = self.named(LOOPBACK).map(|link| link.index);
        let all = index.into_iter().flat_map(|index| self.on(index));
        let here: Vec<_> = all.map(|a| a.ip).filter(is_virtual).collect();
        self.on_loopback_since.retain(|ip, _| here.contains(ip));
        for ip in here {
            self.on_loopback_since.entry(ip).or_insert(now);
        }
    }

    pub(crate) fn on_loopback(&self, ip: IpAddr) -> Option<Instant> {
        self.on_loopback_since.get(&ip).copied()
    }

    pub(crate) fn is_loopback(&self, index: IfIndex) -> bool {
        self.interfaces.get(&index).is_some_and(|l| &*l.name == LOOPBACK)
    }

    pub(crate) fn on(&self, index: IfIndex) -> impl Iterator<Item = &KernelAddress> {
        let first = (index, IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);
        self.addresses.range(first..).map(|(_, a)| a).take_while(move |a| a.index == index)
    }

    /// Whether `ip` is on the link of `index`, according to the prefixes of our addresses there.
    pub(crate) fn on_link(&self, index: IfIndex, ip: IpAddr) -> bool {
        if let IpAddr::V6(ip) = ip
            && is_link_local(ip)
        {
            return true;
        }
        self.on(index).any(|a| same_network(a.ip, ip, a.prefix))
    }

    /// The source address of a group's adverts: the node's own address if the interface has it.
    /// IPv6 multicast must come from a link-local one (RFC 9568 §5.1.2.1).
    pub(crate) fn advert_source(
        &self,
        index: IfIndex,
        (node, group): (&config::Node, &config::Group),
        family: Family,
        is_virtual: impl Fn(IpAddr) -> bool,
    ) -> Option<IpAddr> {
        let own = group.source(node, family).filter(|ip| match (ip, group.transport) {
            (IpAddr::V4(_), _) | (IpAddr::V6(_), Transport::Unicast { .. }) => true,
            (IpAddr::V6(ip), Transport::Multicast) => is_link_local(*ip),
        });
        self.source(index, family, own, is_virtual)
    }

    /// The source address for adverts of `family`: `own` if the interface has it, otherwise the
    /// first address there that is not virtual. For IPv6 it is a link-local one unless `own` is
    /// given (RFC 9568 §5.1.1.1, §5.1.2.1).
    fn source(
        &self,
        index: IfIndex,
        family: Family,
        own: Option<IpAddr>,
        is_virtual: impl Fn(IpAddr) -> bool,
    ) -> Option<IpAddr> {
        if let Some(own) = own
            && self.has(index, own)
        {
            return Some(own);
        }
        self.on(index)
            .filter(|a| Family::of(a.ip) == family && !a.ours && !is_virtual(a.ip))
            .map(|a| a.ip)
            .find(|ip| match ip {
                IpAddr::V4(_) => true,
                IpAddr::V6(ip) => is_link_local(*ip),
            })
    }

    /// Schedules a complete lookup. Further calls until then share it.
    pub(crate) fn schedule_lookup(&mut self, now: Instant) {
        self.lookup_at = Some(now + LOOKUP_DELAY);
    }

    /// Compares the open sockets with those needed. Returns which to close and which to open.
    ///
    /// Open sockets stay in use until their replacement is open, so that a reload loses no packets.
    pub(crate) fn plan_ports(
        &mut self,
        now: Instant,
        wanted: BTreeMap<IfIndex, PortSpec>,
    ) -> (Vec<IfIndex>, Vec<PortSpec>) {
        self.lookup_at = self.lookup_at.filter(|at| now < *at);
        let close: Vec<_> =
            self.ports.keys().filter(|i| !wanted.contains_key(i)).copied().collect();
        self.ports.retain(|index, _| wanted.contains_key(index));
        let mut open = Vec::new();
        for (index, spec) in wanted {
            let port = self.ports.entry(index).or_insert_with(|| Port::new(spec.clone()));
            let due = match port.opening {
                Opening::Due => true,
                Opening::Asked | Opening::Done => port.spec != spec,
                Opening::Failed { retry_at, .. } => port.spec != spec || now >= retry_at,
            };
            if due {
                port.spec = spec.clone();
                port.opening = Opening::Asked;
                open.push(spec);
            }
        }
        (close, open)
    }

    /// Records the result of opening sockets. Returns `false` if they are no longer needed.
    pub(crate) fn opened(
        &mut self,
        now: Instant,
        spec: &PortSpec,
        result: Result<(), Failure>,
    ) -> bool {
        let Some(port) = self.ports.get_mut(&spec.index).filter(|p| p.spec == *spec) else {
            return false;
        };
        port.opening = match result {
            Ok(()) => {
                port.usable = Some(spec.clone());
                Opening::Done
            }
            Err(why) => Opening::Failed { why, retry_at: now + REOPEN_PAUSE },
        };
        true
    }

    /// When to open failed sockets again or to look everything up again.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.ports
            .values()
            .filter_map(|p| match p.opening {
                Opening::Failed { retry_at, .. } => Some(retry_at),
                Opening::Due | Opening::Asked | Opening::Done => None,
            })
            .chain(self.lookup_at)
            .min()
    }

    /// Whether sockets are needed on `index`.
    pub(crate) fn has_port(&self, index: IfIndex) -> bool {
        self.ports.contains_key(&index)
    }

    /// The open sockets on `index`.
    pub(crate) fn port(&self, index: IfIndex) -> Option<&PortSpec> {
        self.ports.get(&index)?.usable.as_ref()
    }

    /// Why `index` has no open sockets.
    pub(crate) fn port_trouble(&self, index: IfIndex, name: &str) -> NotReady {
        match self.ports.get(&index).map(|p| p.opening) {
            Some(Opening::Failed { why, .. }) => NotReady::Failed(name.to_owned(), why),
            Some(Opening::Due | Opening::Asked | Opening::Done) | None => {
                NotReady::Opening(name.to_owned())
            }
        }
    }
}

impl Port {
    fn new(spec: PortSpec) -> Self {
        Self { spec, opening: Opening::Due, usable: None }
    }
}

fn same_network(a: IpAddr, b: IpAddr, prefix: u8) -> bool {
    let network = Net::of(a, prefix);
    !network.is_one() && network == Net::of(b, prefix)
}
