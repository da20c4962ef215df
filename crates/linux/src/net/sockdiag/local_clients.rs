//! Finds the programs and containers of this host that are clients of virtual addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use netlink_packet_core::NLM_F_DUMP;
use vipd_data::event::drain::LocalUse;

use crate::net::netlink::attributes::attribute;
use crate::net::{conntrack, containers, local};
use crate::system::clock;

use super::{
    ATTRIBUTES_AT, BY_FAMILY, ESTABLISHED, ID, Side, SockDiag, SocketId, TIME_WAIT, request_head,
};

/// Counts the connections from this host to each of `addresses`.
///
/// # Errors
/// The kernel refuses.
pub fn local_use(addresses: &[IpAddr], limit: Duration) -> io::Result<BTreeMap<IpAddr, LocalUse>> {
    let until = clock::now() + limit;
    let states = 1 << ESTABLISHED | 1 << TIME_WAIT;

    let mut all: BTreeMap<_, _> = addresses.iter().map(|ip| (*ip, LocalUse::default())).collect();
    let mut count = |address: IpAddr, is_open: bool| {
        if let Some(found) = all.get_mut(&address) {
            found.open += usize::from(is_open);
            found.recent += usize::from(!is_open);
        }
    };
    let is_open = |socket: &SocketId| u32::from(socket.state) == ESTABLISHED;

    let mut of_clients = SockDiag { side: Side::Remote, ..SockDiag::open(limit)? };
    for socket in of_clients.sockets(addresses, states, until, Some)? {
        count(socket.remote().ip(), is_open(&socket));
    }

    // Only the side that has closed first remembers a connection.
    let own: Vec<_> = local::addresses().into_iter().filter(|ip| !addresses.contains(ip)).collect();
    for socket in of_clients.sockets(&own, 1 << TIME_WAIT, until, Some)? {
        count(socket.local().ip(), false);
    }

    // The sockets of a container are out of sight, but those of the proxy and the connection tracking are not.
    let networks = containers::networks(addresses)?;
    let is_container = |ip: IpAddr| networks.iter().any(|network| network.contains(ip));
    if !networks.is_empty() {
        let select = |socket: SocketId| is_container(socket.remote().ip()).then_some(socket);
        for socket in SockDiag::open(limit)?.sockets(addresses, states, until, select)? {
            count(socket.local().ip(), is_open(&socket));
        }
        for one in conntrack::redirected(addresses).unwrap_or_default() {
            if is_container(one.connection.remote().ip()) {
                count(one.connection.ip(), true);
            }
        }
        // A kernel that cannot list those has no say.
        let _ = conntrack::each_connection(|ends| {
            if is_container(ends.source.ip()) {
                count(ends.destination.ip(), false);
            }
        });
    }
    Ok(all)
}

/// Whether a program of this host connects with the address of another machine, as a transparent proxy does
/// with those of its clients.
///
/// # Errors
/// The kernel refuses.
pub fn has_transparent_proxy(limit: Duration) -> io::Result<bool> {
    /// `INET_DIAG_SOCKOPT`, and the bit of `IP_TRANSPARENT` in its first byte.
    const OPTIONS: u16 = 22;
    const TRANSPARENT: u8 = 1 << 5;

    // The option alone also lets a proxy bind a floating address. A foreign address alone may just have left
    // this host.
    let own: BTreeSet<_> = local::addresses().into_iter().collect();
    let is_disguised = |message: &[u8]| {
        let options = *attribute(message.get(ATTRIBUTES_AT..)?, OPTIONS)?.first()?;
        let source = SocketId::read(message)?.local().ip();
        Some(options & TRANSPARENT != 0 && !source.is_loopback() && !own.contains(&source))
    };

    let (mut sock_diag, until) = (SockDiag::open(limit)?, clock::now() + limit);
    let mut is_found = false;
    for family in [libc::AF_INET, libc::AF_INET6] {
        let request = request_head(family, 1 << ESTABLISHED, &[0; ID]);
        sock_diag.exchange((BY_FAMILY, NLM_F_DUMP, &request), until, |_, message| {
            is_found |= is_disguised(message) == Some(true);
        })?;
    }
    Ok(is_found)
}
