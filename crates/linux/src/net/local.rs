//! The addresses and default routes of this host.

use std::io::ErrorKind;
use std::net::{IpAddr, UdpSocket};

use vipd_formats::types::Family;

/// Whether this host has the address now. A test by binding would accept any with `ip_nonlocal_bind`.
pub fn is_here(ip: IpAddr) -> bool {
    ip.is_loopback() || addresses().contains(&ip)
}

/// The addresses of all interfaces.
pub(crate) fn addresses() -> Vec<IpAddr> {
    let mut all = Vec::new();
    for address in nix::ifaddrs::getifaddrs().into_iter().flatten().filter_map(|one| one.address) {
        all.extend(address.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip())));
        all.extend(address.as_sockaddr_in6().map(|v6| IpAddr::V6(v6.ip())));
    }
    all
}

/// The families in which this host has a route to the rest of the world. Nothing is sent: a UDP socket
/// only looks up its route, here to an address that is reserved for documentation.
pub fn default_routes() -> Vec<Family> {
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
