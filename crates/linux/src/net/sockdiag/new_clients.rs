//! Finds out whether other machines open connections to an address of this host, or still use old ones.
//!
//! Most connections are too short to be in any list, so the kernel also reports each one that ends.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use netlink_packet_core::NLM_F_DUMP;
use netlink_sys::protocols::NETLINK_SOCK_DIAG;
use vipd_formats::config::Net;
use vipd_formats::types::Instant;

use crate::net::netlink::attributes::{attribute, u32_value};
use crate::net::netlink::socket::NetlinkSocket;
use crate::net::{containers, local};
use crate::system::clock;

use super::{
    ATTRIBUTES_AT, BY_FAMILY, CLIENT_MAY_WAIT, ESTABLISHED, EXTENSIONS_AT, ID, INFO,
    LAST_ACKNOWLEDGED_AT, LAST_RECEIVED_AT, STATES, Side, SockDiag, SocketId, bytecode,
    request_head,
};

/// The bits of `SKNLGRP_INET_TCP_DESTROY` and `SKNLGRP_INET6_TCP_DESTROY`.
const ENDED_CONNECTIONS: u32 = 0b101;
/// Reports that do not fit are lost, which is harmless: one is enough.
const RECEIVE_BUFFER: usize = 256 << 10;
/// How long the kernel may take to list the connections.
const LIMIT: Duration = Duration::from_secs(1);
/// An acknowledgement counts if it is younger. A backup needs longer than that to miss an answer.
const LATELY: Duration = Duration::from_secs(1);

/// A watch over one address and port. Port 0 stands for any.
#[derive(Debug)]
pub struct NewClients {
    address: SocketAddr,
    since: Instant,
    /// The clients that were connected then.
    old: BTreeSet<SocketAddr>,
    has_other_ports: bool,
    own_addresses: Vec<IpAddr>,
    containers: Vec<Net>,
    ended: NetlinkSocket,
}

impl NewClients {
    /// Begins to watch.
    ///
    /// # Errors
    /// The kernel refuses, or cannot list the connections in time.
    pub fn watch(address: SocketAddr) -> io::Result<Self> {
        let since = clock::now();
        let old = clients(address.ip(), STATES)?.into_iter().map(|(_, client)| client).collect();
        if clock::now() >= since + LIMIT {
            return Err(io::ErrorKind::TimedOut.into());
        }
        Self::without(old, address, since)
    }

    /// Begins to watch, and takes the clients that are connected now for new ones.
    ///
    /// # Errors
    /// The kernel refuses.
    pub fn watch_all(address: SocketAddr) -> io::Result<Self> {
        Self::without(BTreeSet::new(), address, clock::now())
    }

    fn without(old: BTreeSet<SocketAddr>, address: SocketAddr, since: Instant) -> io::Result<Self> {
        Ok(Self {
            address,
            since,
            old,
            has_other_ports: false,
            own_addresses: local::addresses(),
            containers: containers::networks(&[address.ip()])?,
            ended: NetlinkSocket::subscribe_to(
                NETLINK_SOCK_DIAG,
                ENDED_CONNECTIONS,
                RECEIVE_BUFFER,
            )?,
        })
    }

    /// Whether another machine has completed a handshake since the watch began.
    ///
    /// # Errors
    /// The kernel refuses.
    pub fn has_any(&mut self) -> io::Result<bool> {
        let mut found = clients(self.address.ip(), CLIENT_MAY_WAIT)?;

        // A program may close a socket long after its connection was reset, so that no list had it.
        let watched_for = clock::now().since(self.since);
        self.ended.drain(|message| {
            if let Some((socket, silent_for)) = read_ended(message)
                && socket.local().ip() == self.address.ip()
                && silent_for < watched_for
            {
                found.push((socket.local().port(), socket.remote()));
            }
        });

        found.retain(|(_, client)| !self.old.contains(client) && self.is_remote(client.ip()));
        let is_watched = |port: u16| [0, port].contains(&self.address.port());
        self.has_other_ports |= found.iter().any(|(port, _)| !is_watched(*port));
        Ok(found.iter().any(|(port, _)| is_watched(*port)))
    }

    /// Whether [`NewClients::has_any`] has found such a client on another port of the address.
    pub fn has_other_ports(&self) -> bool {
        self.has_other_ports
    }

    /// Whether another machine has just acknowledged something on an open connection, on any port. That
    /// shows that packets still pass in both directions.
    ///
    /// # Errors
    /// The kernel refuses.
    pub fn serves_any(&mut self) -> io::Result<bool> {
        let ip = self.address.ip();
        let (mut sock_diag, until) = (SockDiag::open(LIMIT)?, clock::now() + LIMIT);
        let mut is_served = false;

        // IPv6 sockets can also have IPv4 connections.
        for family in ip.is_ipv4().then_some(libc::AF_INET).into_iter().chain([libc::AF_INET6]) {
            let mut request = request_head(family, 1 << ESTABLISHED, &[0; ID]);
            request[EXTENSIONS_AT] = 1 << (INFO - 1);
            request.extend(bytecode(Side::Local, ip));
            sock_diag.exchange((BY_FAMILY, NLM_F_DUMP, &request), until, |_, message| {
                is_served |=
                    read_age(message, LAST_ACKNOWLEDGED_AT).is_some_and(|(socket, age)| {
                        age < LATELY && self.is_remote(socket.remote().ip())
                    });
            })?;
        }
        Ok(is_served)
    }

    /// A listener has no remote address.
    fn is_remote(&self, ip: IpAddr) -> bool {
        let is_container = self.containers.iter().any(|network| network.contains(ip));
        !ip.is_unspecified() && !self.own_addresses.contains(&ip) && !is_container
    }
}

/// Each with the port to which it is connected.
fn clients(address: IpAddr, states: u32) -> io::Result<Vec<(u16, SocketAddr)>> {
    let client = |socket: SocketId| {
        (socket.local().ip() == address).then(|| (socket.local().port(), socket.remote()))
    };
    SockDiag::open(LIMIT)?.sockets(&[address], states, clock::now() + LIMIT, client)
}

/// The socket in the report of an ended connection, and how long ago that began or last received data.
pub fn read_ended(message: &[u8]) -> Option<(SocketId, Duration)> {
    read_age(message, LAST_RECEIVED_AT)
}

/// The socket in a report, and the time at this offset of its `struct tcp_info`.
fn read_age(message: &[u8], offset: usize) -> Option<(SocketId, Duration)> {
    let info = attribute(message.get(ATTRIBUTES_AT..)?, INFO)?;
    let age_ms = u32_value(info.get(offset..)?)?;
    Some((SocketId::read(message)?, Duration::from_millis(age_ms.into())))
}
