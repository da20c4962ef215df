//! Sends TCP segments that make the clients of a failed host notice that their connection is gone:
//! see [`wire::tickle`](vipd_formats::wire::tickle).

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};

use socket2::{Domain, Protocol, Socket, Type};
use vipd_formats::wire::peer::connections::Connection;
use vipd_formats::wire::tickle::tickle;

/// The most open sockets; each virtual address has one.
const MAX_SOCKETS: usize = 64;

/// Raw sockets that only send: the kernel delivers nothing for their protocol.
#[derive(Debug, Default)]
pub struct Tickles(BTreeMap<IpAddr, Socket>);

impl Tickles {
    /// Sends the segment for `round` to the client of `connection`. Never blocks: a full queue is
    /// an error.
    ///
    /// # Errors
    /// `CAP_NET_RAW` or the virtual address is missing on this host; or as `send(2)`.
    pub fn send(&mut self, connection: &Connection, round: usize) -> io::Result<()> {
        let ip = connection.ip();
        if !self.0.contains_key(&ip) {
            if self.0.len() >= MAX_SOCKETS {
                self.0.clear();
            }
            self.0.insert(ip, open(ip)?);
        }
        let Some(socket) = self.0.get(&ip) else { return Ok(()) };
        // The port is in the segment; raw sockets have none.
        let to = SocketAddr::new(connection.remote().ip(), 0);
        socket.send_to(&tickle(connection, round), &to.into())?;
        Ok(())
    }

    /// Closes all sockets. The next [`send`](Self::send) opens them again.
    pub fn close(&mut self) {
        self.0.clear();
    }
}

/// Opens a socket for whole IP packets. It is bound to the virtual address, so that the routing
/// rules for that address apply, and nothing is sent if this host does not have it.
fn open(ip: IpAddr) -> io::Result<Socket> {
    let raw = Protocol::from(libc::IPPROTO_RAW);
    let socket = Socket::new(Domain::for_address(SocketAddr::new(ip, 0)), Type::RAW, Some(raw))?;
    socket.set_nonblocking(true)?;
    socket.bind(&SocketAddr::new(ip, 0).into())?;
    Ok(socket)
}
