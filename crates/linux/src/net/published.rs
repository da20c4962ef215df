//! Connections that NAT hands to a program of this host: to a port that Docker or Podman publishes, or
//! by a REDIRECT rule. Only the connection tracking knows the address that their clients see.

use std::io;
use std::net::IpAddr;

use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use vipd_formats::config::Net;

use super::conntrack::{self, Redirected};
use super::local;

/// The translated connections to `addresses` that end on this host or in one of its containers. Those
/// that NAT hands to another machine are left out, because they can survive a move.
///
/// # Errors
/// The kernel refuses, or does not answer in time.
pub fn connections(addresses: &[IpAddr]) -> io::Result<Vec<Redirected>> {
    let mut all = conntrack::redirected(addresses)?;
    if all.is_empty() {
        return Ok(all);
    }

    let networks = container_networks()?;
    let own = local::addresses();
    let is_here = |ip: IpAddr| {
        let is_own = ip.is_loopback() || own.contains(&ip) || addresses.contains(&ip);
        is_own || networks.iter().any(|network| network.contains(ip))
    };
    all.retain(|one| is_here(one.target.ip()));
    Ok(all)
}

/// The networks of this host's containers.
pub(super) fn container_networks() -> io::Result<Vec<Net>> {
    let bridges = getifaddrs()?.filter(|address| is_of_engine(&address.interface_name));
    Ok(bridges.filter_map(|address| network(&address)).collect())
}

/// Whether an interface has a name that Docker or Podman gives to its bridges.
fn is_of_engine(name: &str) -> bool {
    if let Some(id) = name.strip_prefix("br-") {
        return id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    }
    name == "docker0" || name.starts_with("podman") || name.starts_with("cni-podman")
}

pub(super) fn network(of: &InterfaceAddress) -> Option<Net> {
    let (address, mask) = (of.address?, of.netmask?);
    let (ip, length) = if let Some(v4) = address.as_sockaddr_in() {
        (v4.ip().into(), mask.as_sockaddr_in()?.ip().to_bits().count_ones())
    } else {
        (
            address.as_sockaddr_in6()?.ip().into(),
            mask.as_sockaddr_in6()?.ip().to_bits().count_ones(),
        )
    };
    Some(Net::of(ip, u8::try_from(length).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bridge_of_a_router_is_not_taken_for_that_of_an_engine() {
        assert!(["docker0", "br-3f2a9c01d4e7", "podman1"].into_iter().all(is_of_engine));
        assert!(!["br0", "br-lan", "br-100", "eth1"].into_iter().any(is_of_engine));
    }
}
