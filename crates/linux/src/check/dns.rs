//! Checks that a DNS server answers. It is asked about itself, so other servers do not matter.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::time::timeout;

use crate::system::reason::reason;

use super::{Kind, Limit, ProbeError, ProbeResult};

/// `version.bind CH TXT` without recursion. Its number is always "vi": each probe has a new socket.
const QUESTION: &[u8] = b"vi\0\0\0\x01\0\0\0\0\0\0\x07version\x04bind\0\0\x10\0\x03";
/// `localhost IN A` without recursion, for BIND, which answers the first question only three times a
/// second. It comes second because a server may log it or forward it.
const SECOND_QUESTION: &[u8] = b"vi\0\0\0\x01\0\0\0\0\0\0\x09localhost\0\0\x01\0\x01";

pub(super) struct Dns(pub(super) SocketAddr);

impl Kind for Dns {
    async fn probe(&mut self, limit: &mut Limit) -> ProbeResult {
        let server = self.0;
        match limit.run(ask(server, limit.time / 3), &format!("{server}: no answer")).await? {
            // The bit after the number marks an answer.
            Ok([b'v', b'i', 0x80..=0xff]) => Ok(format!("{server} answers")),
            Ok(_) => Err(format!("{server}: the answer is not from a DNS server").into()),
            Err(e) => Err(ProbeError::of(&e, format!("cannot ask {server}: {}", reason(&e)))),
        }
    }
}

/// Returns the first bytes of the answer. The second question follows after `wait`.
async fn ask(server: SocketAddr, wait: Duration) -> io::Result<[u8; 3]> {
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    socket.send(QUESTION).await?;
    let mut start = [0; 3];
    if let Ok(received) = timeout(wait, socket.recv(&mut start)).await {
        return received.map(|_| start);
    }

    socket.send(SECOND_QUESTION).await?;
    socket.recv(&mut start).await?;
    Ok(start)
}
