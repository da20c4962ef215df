//! The addresses and default routes of this host.

use std::io::ErrorKind;
use std::net::{IpAddr, UdpSocket};

use crate::types::Family;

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

/// The families in which this host has a route to the rest of the world. Nothing is sent: a UDP socket
/// only looks up its route, here to an address that is reserved for documentation.
pub(crate) fn default_routes() -> Vec<Family> {
    let has_route = |family: &Family| {
        let (any, far) = match family {
            Family::V4 => ("0.0.0.0:0", "203.0.113.254:9"),
            Family::V6 => ("[::]:0", "[2001:db8:ffff::1]:9"),
        };
        // Any other error says nothing about the routes.
        let found = UdpSocket::bind(any).and_then(|socket| socket.connect(far));
        !found.is_err_and(|error| error.kind() == ErrorKind::NetworkUnreachable)
    };
    [Family::V4, Family::V6].into_iter().filter(has_route).collect()
}
