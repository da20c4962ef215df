//! The networks in which this host has an address of its own.

use std::collections::BTreeSet;
use std::net::IpAddr;

use vipd_formats::config::Net;
use vipd_formats::types::{IfIndex, is_link_local};

use crate::parts::addresses::links::Links;

/// The most single addresses of this host that are compared with one network.
const MAX_SINGLES: usize = 64;

/// The networks in which this host has an address of its own, with their interfaces.
#[derive(Debug, Default)]
pub(super) struct OwnNetworks {
    all: BTreeSet<(Net, IfIndex)>,
    lengths: BTreeSet<u8>,
}

impl OwnNetworks {
    pub(super) fn new(links: &Links, is_virtual: impl Fn(IpAddr) -> bool) -> Self {
        let own = links.addresses().filter(|a| !a.ours && !is_link_local(a.ip));
        let own = own.filter(|a| !is_virtual(a.ip));
        let all: BTreeSet<_> = own.map(|a| (Net::of(a.ip, a.prefix), a.index)).collect();
        Self { lengths: all.iter().map(|(net, _)| net.prefix).collect(), all }
    }

    /// Whether an interface needs no route to the network of the address `ip` with this `prefix`.
    ///
    /// For IPv4, a wider network of its own will do, too. The kernel would make the virtual address the source
    /// of the narrower route, and the proxy would reach its servers from there.
    pub(super) fn covers(&self, index: IfIndex, ip: IpAddr, prefix: u8) -> bool {
        let has = |length: u8| self.all.contains(&(Net::of(ip, length), index));
        has(prefix) || (ip.is_ipv4() && self.lengths.range(..prefix).copied().any(has))
    }

    /// The interfaces that are in the network of the address `ip` with this `prefix`, the best
    /// first. Each has the prefix length of its own network, or `None` if it only has a single
    /// address there, as DHCP for IPv6 and some clouds assign it.
    pub(super) fn around(
        &self,
        ip: IpAddr,
        prefix: u8,
    ) -> impl Iterator<Item = (IfIndex, Option<u8>)> {
        let lengths = self.lengths.iter().rev().map(move |length| Net::of(ip, *length));
        let wide = lengths.filter(|net| !net.is_one()).flat_map(|net| {
            let found = self.all.range((net, IfIndex(0))..=(net, IfIndex(u32::MAX)));
            found.map(|(net, index)| (*index, Some(net.prefix)))
        });
        let net = Net::of(ip, prefix);
        let inside = self.all.range((net, IfIndex(0))..).take(MAX_SINGLES);
        let inside = inside.take_while(move |(own, _)| net.contains(own.ip));
        wide.chain(inside.filter(|(own, _)| own.is_one()).map(|(_, index)| (*index, None)))
    }
}
