//! Connections that NAT hands to a program of this host: to a port that Docker or Podman publishes, or
//! by a REDIRECT rule. Only the connection tracking knows the address that their clients see.

use std::io;
use std::net::IpAddr;

use super::conntrack::{self, Redirected};
use super::{containers, local};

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

    let networks = containers::networks(addresses)?;
    let own = local::addresses();
    let is_here = |ip: IpAddr| {
        let is_own = ip.is_loopback() || own.contains(&ip) || addresses.contains(&ip);
        is_own || networks.iter().any(|network| network.contains(ip))
    };
    all.retain(|one| is_here(one.target.ip()));
    Ok(all)
}
