//! Lists TCP connections to virtual addresses, and the ports on which this host listens.
//!
//! The messages are those of the kernel's `sock_diag` (`include/uapi/linux/inet_diag.h`).

pub(super) mod closing;
mod local_clients;
pub mod new_clients;
pub mod proxy;

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr as Endpoint};
use std::time::Duration;

use netlink_packet_core::NLM_F_DUMP;
use netlink_sys::protocols::NETLINK_SOCK_DIAG;
use vipd_formats::types::Instant;
use vipd_formats::wire::peer::connections::Connection;

use crate::system::clock;

use super::netlink::attributes::{Bytes, u32_value};
use super::netlink::socket::{End, Limit, NetlinkSocket, Request};

pub use closing::{Ended, end_connections};
pub use local_clients::{has_transparent_proxy, local_use};

/// For up to this many addresses the kernel gets one request each; for more, one request for all
/// sockets.
const MAX_FILTERED: usize = 8;
/// The netlink message type `SOCK_DIAG_BY_FAMILY`.
const BY_FAMILY: u16 = 20;
/// The size of `struct inet_diag_sockid`, which ends a `struct inet_diag_req_v2`.
const ID: usize = 48;
/// Its offset in `struct inet_diag_msg`.
const ID_AT: usize = 4;
/// The offset of `idiag_inode` there.
const INODE_AT: usize = 68;
/// The offset of `idiag_rqueue`, and that of the attributes which follow the structure.
const UNREAD_AT: usize = 56;
const ATTRIBUTES_AT: usize = 72;
/// The attribute `INET_DIAG_INFO`, and the offsets of `tcpi_last_data_sent`, `tcpi_last_data_recv` and
/// `tcpi_last_ack_recv` in its `struct tcp_info`.
const INFO: u16 = 2;
const LAST_SENT_AT: usize = 44;
const LAST_RECEIVED_AT: usize = 52;
const LAST_ACKNOWLEDGED_AT: usize = 56;
/// The offset of `idiag_ext` in a request, whose bits ask for attributes.
const EXTENSIONS_AT: usize = 2;
/// `INET_DIAG_REQ_BYTECODE`.
const BYTECODE: u16 = 1;
/// All states except listening (such sockets serve the next epoch too) and those without a live
/// connection. The bits are the numbers in `include/net/tcp_states.h`.
const STATES: u32 = 0x1fff & !(1 << LISTEN | 1 << TIME_WAIT | 1 << CLOSE | 1);
const LISTEN: u32 = 10;
const TIME_WAIT: u32 = 6;
const CLOSE: u32 = 7;
/// The states in which the client may still wait for an answer: established, and closing if the
/// client may not know that yet. Half-open connections are left out, because anybody can create
/// many.
const CLIENT_MAY_WAIT: u32 = 1 << ESTABLISHED | 1 << FIN_WAIT1 | 1 << CLOSE_WAIT | 1 << LAST_ACK;
const ESTABLISHED: u32 = 1;
const FIN_WAIT1: u32 = 4;
const FIN_WAIT2: u32 = 5;
const CLOSE_WAIT: u32 = 8;
const LAST_ACK: u32 = 9;
const CLOSING: u32 = 11;

/// An end of a connection. The numbers are `INET_DIAG_BC_S_COND` and `INET_DIAG_BC_D_COND`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Side {
    Local = 7,
    Remote = 8,
}

/// A socket as the kernel identifies it.
#[derive(Clone, Copy, Debug)]
pub struct SocketId {
    family: u8,
    state: u8,
    id: [u8; ID],
    inode: u32,
}

/// The connections to `addresses` whose clients may wait for an answer.
///
/// # Errors
/// The kernel refuses; [`io::ErrorKind::TimedOut`] if it took longer than `limit`.
pub fn connections(addresses: &[IpAddr], limit: Duration) -> io::Result<Vec<Connection>> {
    list(addresses, CLIENT_MAY_WAIT, limit, |socket| socket.waiting_client())
}

/// The same, and those on which only the client may still send.
///
/// # Errors
/// As [`connections`].
pub fn unfinished(addresses: &[IpAddr], limit: Duration) -> io::Result<Vec<Connection>> {
    list(addresses, CLIENT_MAY_WAIT | 1 << FIN_WAIT2 | 1 << CLOSING, limit, |socket| {
        // The client has got everything, and no program would read what it sends.
        let is_closed = u32::from(socket.state) == FIN_WAIT2 && socket.inode == 0;
        Connection::new(socket.local(), socket.remote()).filter(|_| !is_closed)
    })
}

fn list(
    addresses: &[IpAddr],
    states: u32,
    limit: Duration,
    select: impl Fn(SocketId) -> Option<Connection>,
) -> io::Result<Vec<Connection>> {
    let until = clock::now() + limit;
    let found = SockDiag::open(limit)?.sockets(addresses, states, until, select)?;
    if clock::now() >= until {
        return Err(io::ErrorKind::TimedOut.into());
    }
    Ok(found)
}

/// The lowest TCP ports on which programs listen, except on the loopback address.
///
/// # Errors
/// The kernel refuses.
pub fn listening_ports(limit: Duration) -> io::Result<Vec<u16>> {
    const MOST: usize = 16;
    let open = listeners(limit)?.into_iter().filter(|(at, _)| !at.ip().is_loopback());
    let ports: BTreeSet<_> = open.map(|(at, _)| at.port()).collect();
    Ok(ports.into_iter().take(MOST).collect())
}

/// All listening TCP sockets, each with its inode.
///
/// # Errors
/// The kernel refuses.
pub fn listeners(limit: Duration) -> io::Result<Vec<(Endpoint, u32)>> {
    let (mut sock_diag, mut found) = (SockDiag::open(limit)?, Vec::new());
    for family in [libc::AF_INET, libc::AF_INET6] {
        let request = request_head(family, 1 << LISTEN, &[0; ID]);
        sock_diag.exchange(
            (BY_FAMILY, NLM_F_DUMP, &request),
            clock::now() + limit,
            |_, message| {
                found.extend(SocketId::read(message).map(|socket| (socket.local(), socket.inode)));
            },
        )?;
    }
    Ok(found)
}

struct SockDiag {
    socket: NetlinkSocket,
    /// How long to wait for each datagram.
    wait: Duration,
    /// At which end its connections have the wanted addresses.
    side: Side,
}

impl SockDiag {
    fn open(wait: Duration) -> io::Result<Self> {
        Ok(Self { socket: NetlinkSocket::open(NETLINK_SOCK_DIAG)?, wait, side: Side::Local })
    }

    fn sockets<T>(
        &mut self,
        addresses: &[IpAddr],
        states: u32,
        until: Instant,
        select: impl Fn(SocketId) -> Option<T>,
    ) -> io::Result<Vec<T>> {
        let mut found = Vec::new();
        let wanted: BTreeSet<IpAddr> = addresses.iter().copied().collect();
        let side = self.side;
        let end = if side == Side::Local { SocketId::local } else { SocketId::remote };
        let conditions: Vec<Option<IpAddr>> = if addresses.len() <= MAX_FILTERED {
            addresses.iter().copied().map(Some).collect()
        } else {
            vec![None]
        };
        for condition in conditions {
            // IPv6 sockets can also have IPv4 connections, with mapped addresses.
            for family in [libc::AF_INET, libc::AF_INET6] {
                let of_v6 = matches!(condition, Some(IpAddr::V6(_)));
                if of_v6 && family == libc::AF_INET {
                    continue;
                }
                let mut request = request_head(family, states, &[0; ID]);
                request.extend(condition.map(|ip| bytecode(side, ip)).unwrap_or_default());
                self.exchange((BY_FAMILY, NLM_F_DUMP, &request), until, |_, message| {
                    found.extend(
                        SocketId::read(message)
                            .filter(|socket| wanted.contains(&end(socket).ip()))
                            .and_then(&select),
                    );
                })?;
            }
        }
        Ok(found)
    }

    /// Sends a request and passes its answers to `each`, as many as arrive until `end`.
    fn exchange(
        &mut self,
        request: Request<'_>,
        end: Instant,
        each: impl FnMut(u16, &[u8]),
    ) -> io::Result<()> {
        match self.socket.exchange(request, Limit::PerDatagram { wait: self.wait, end }, each) {
            Ok(End::Done(_) | End::Answer(0)) => Ok(()),
            Ok(End::Answer(errno)) => Err(io::Error::from_raw_os_error(errno)),
            Err(e) if e.kind() == io::ErrorKind::TimedOut => Ok(()),
            Err(e) => Err(e),
        }
    }
}

/// `struct inet_diag_req_v2`.
fn request_head(family: i32, states: u32, id: &[u8; ID]) -> Vec<u8> {
    let family = u8::try_from(family).unwrap_or_default();
    let tcp = u8::try_from(libc::IPPROTO_TCP).unwrap_or_default();
    let mut bytes = vec![family, tcp, 0, 0];
    bytes.extend(states.to_ne_bytes());
    bytes.extend(id);
    bytes
}

/// The filter for sockets with this address at one end. For an IPv4 address the kernel also finds mapped
/// ones.
fn bytecode(side: Side, ip: IpAddr) -> Vec<u8> {
    let (family, address) = match ip {
        IpAddr::V4(ip) => (libc::AF_INET, ip.octets().to_vec()),
        IpAddr::V6(ip) => (libc::AF_INET6, ip.octets().to_vec()),
    };
    let length = u16::try_from(4 + 8 + address.len()).unwrap_or(u16::MAX);
    let mut bytes = Vec::new();
    // A jump to the end of the program accepts a socket; a jump beyond it rejects it.
    bytes.extend([side as u8, u8::try_from(length).unwrap_or(u8::MAX)]);
    bytes.extend((length + 4).to_ne_bytes());
    let bits = u8::try_from(8 * address.len()).unwrap_or(u8::MAX);
    bytes.extend([u8::try_from(family).unwrap_or_default(), bits, 0, 0]);
    // Any port.
    bytes.extend((-1_i32).to_ne_bytes());
    bytes.extend(address);
    Bytes::default().with(BYTECODE, &bytes).0
}

impl SocketId {
    /// The socket of a `struct inet_diag_msg`.
    pub fn read(message: &[u8]) -> Option<Self> {
        let (family, state) = (*message.first()?, *message.get(1)?);
        let id: [u8; ID] = message.get(ID_AT..ID_AT + ID)?.try_into().ok()?;
        Some(Self { family, state, id, inode: u32_value(message.get(INODE_AT..)?)? })
    }

    /// The address in the 16 bytes at `at`, with the port at `port`.
    fn endpoint(&self, port: usize, at: usize) -> Endpoint {
        let bytes = |at: usize| self.id.get(at..).unwrap_or_default();
        let port = bytes(port).first_chunk().map_or(0, |b| u16::from_be_bytes(*b));
        let ip = if i32::from(self.family) == libc::AF_INET {
            let octets: [u8; 4] = bytes(at).first_chunk().copied().unwrap_or_default();
            IpAddr::V4(Ipv4Addr::from(octets))
        } else {
            let octets: [u8; 16] = bytes(at).first_chunk().copied().unwrap_or_default();
            IpAddr::V6(Ipv6Addr::from(octets)).to_canonical()
        };
        Endpoint::new(ip, port)
    }

    /// The two ports come first in `struct inet_diag_sockid`, then the two addresses.
    fn local(&self) -> Endpoint {
        self.endpoint(0, 4)
    }

    fn remote(&self) -> Endpoint {
        self.endpoint(2, 20)
    }

    /// The connection, if its client may still wait for an answer.
    pub fn waiting_client(&self) -> Option<Connection> {
        if 1_u32.checked_shl(self.state.into())? & CLIENT_MAY_WAIT == 0 {
            return None;
        }
        Connection::new(self.local(), self.remote())
    }
}
