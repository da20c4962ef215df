//! The addresses of this host.

use std::net::IpAddr;

/// Whether this host has the address now.
pub(crate) fn is_here(ip: IpAddr) -> bool {
    if ip.is_loopback() {
        return true;
    }

    let mut own = nix::ifaddrs::getifaddrs().into_iter().flatten().filter_map(|one| one.address);
    own.any(|address| {
        address.as_sockaddr_in().is_some_and(|v4| v4.ip() == ip)
            || address.as_sockaddr_in6().is_some_and(|v6| v6.ip() == ip)
    })
}
