//! Opens TCP connections for checks.

use std::io;
use std::net::SocketAddr;

use socket2::SockRef;
use tokio::net::{TcpSocket, TcpStream};

use super::names::addresses_of;

/// Connects. The kernel sends the last packet of the handshake together with the first data, so
/// that the server wakes up once, for the request. A connection that is reset without data is never
/// reported to the server, so it logs nothing and starts no process.
pub(crate) async fn dial(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    // If the kernel refuses this, it only sends one packet more.
    let _ = SockRef::from(&socket).set_tcp_quickack(false);
    socket.connect(address).await
}

/// Connects to the first address of a host that accepts; may block on a name lookup.
pub(crate) async fn dial_host(host: &str, port: u16) -> io::Result<TcpStream> {
    let mut failed = io::Error::other("the name has no address");
    for ip in addresses_of(host).await? {
        match dial((ip, port).into()).await {
            Ok(stream) => return Ok(stream),
            Err(e) => failed = e,
        }
    }
    Err(failed)
}

/// Makes closing this connection a reset. Otherwise hundreds of checks a second would leave tens of
/// thousands of ports in `TIME_WAIT`, for a minute each.
pub(crate) fn reset_on_close(stream: &TcpStream) {
    let _ = stream.set_zero_linger();
}
