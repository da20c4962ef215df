//! The addresses of this host, and which of them belongs into a new file.

use std::net::IpAddr;

use nix::ifaddrs::getifaddrs;
use vipd_formats::config::Net;
use vipd_formats::types::is_link_local;

use crate::ctl::failure::{Failure, cannot};

/// An address of this host, with its interface and network.
pub(in crate::ctl) struct Own {
    pub(in crate::ctl) interface: String,
    pub(in crate::ctl) ip: IpAddr,
    pub(super) prefix: u8,
}

impl Own {
    /// Whether another address is in its network.
    pub(in crate::ctl) fn has(&self, other: IpAddr) -> bool {
        Net::of(self.ip, self.prefix).contains(other)
    }
}

/// The addresses with which other machines can reach this host, those of small networks first.
pub(in crate::ctl) fn all() -> Result<Vec<Own>, Failure> {
    let all = getifaddrs().map_err(|e| cannot("list the addresses of this host", &e.into()))?;
    let all = all.filter_map(|a| {
        let ip_of = |address: nix::sys::socket::SockaddrStorage| {
            let four = address.as_sockaddr_in().map(|a| IpAddr::V4(a.ip()));
            four.or_else(|| address.as_sockaddr_in6().map(|a| IpAddr::V6(a.ip())))
        };
        let (ip, mask) = (ip_of(a.address?)?, ip_of(a.netmask?)?);
        let prefix = match mask {
            IpAddr::V4(mask) => u32::from(mask).leading_ones(),
            IpAddr::V6(mask) => u128::from(mask).leading_ones(),
        };
        Some(Own { interface: a.interface_name, ip, prefix: prefix.try_into().ok()? })
    });
    let mut all: Vec<_> = all.filter(|own| !own.ip.is_loopback()).collect();
    all.sort_by_key(|own| (is_link_local(own.ip), std::cmp::Reverse(own.prefix)));
    Ok(all)
}

/// Finds this host's address in the network of the virtual address.
pub(super) fn for_clients(all: &[Own], address: IpAddr) -> Result<&Own, Failure> {
    let near = all.iter().find(|own| own.ip != address && own.has(address));
    near.ok_or_else(|| {
        Failure::Other(if all.iter().any(|own| own.ip == address) {
            format!(
                "{address} is the address of this host itself. Clients need another one, which \
                 can move between the hosts: a free address of the same network"
            )
        } else {
            format!(
                "no interface of this host is in the network of {address}. Choose an address in a \
                 network that `ip address` shows, or give this host an address there. For a routed \
                 address, write the file as bgp.md or clouds.md shows"
            )
        })
    })
}

/// Finds this host's address in a network that has all `others`, if there are any.
pub(super) fn beside<'a>(all: &'a [Own], others: &[IpAddr]) -> Option<&'a Own> {
    all.iter().find(|own| !others.is_empty() && others.iter().all(|other| own.has(*other)))
}

/// The address of this host in the network of the other hosts, or else in that of a virtual address.
pub(crate) fn address_for(virtual_address: Option<IpAddr>, others: &[IpAddr]) -> Option<IpAddr> {
    let mut all = all().ok()?;
    // keepalived may hold it at this moment.
    all.retain(|own| Some(own.ip) != virtual_address);
    let own = beside(&all, others).or_else(|| for_clients(&all, virtual_address?).ok());
    own.map(|own| own.ip)
}
