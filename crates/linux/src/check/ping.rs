//! Checks that a host answers ping.

use std::io;
use std::net::{IpAddr, SocketAddr};

use socket2::{Domain, Protocol, SockRef, Socket, Type};
use tokio::net::UdpSocket;
use vipd_formats::types::Family;
use vipd_formats::wire::icmp::{Mark, is_reply, request};

use crate::system::random;
use crate::system::reason::reason;

use super::{Kind, Limit, ProbeError, ProbeResult};

pub(super) struct Ping {
    ip: IpAddr,
    /// The socket of the last probe, because opening one costs as much as a ping. Raw sockets are
    /// not kept.
    kept: Option<UdpSocket>,
}

impl Ping {
    pub(super) fn new(ip: IpAddr) -> Self {
        Self { ip, kept: None }
    }
}

impl Kind for Ping {
    async fn probe(&mut self, limit: &mut Limit) -> ProbeResult {
        let ip = self.ip;
        let kept = self.kept.take();
        let echoed = limit.run(echo(ip, kept), &format!("{ip} does not answer ping")).await?;
        let socket = echoed.map_err(|e| ProbeError::of(&e, format!("{ip}: {}", reason(&e))))?;
        // A raw socket would wake this process for replies to other programs.
        self.kept =
            SockRef::from(&socket).r#type().is_ok_and(|t| t == Type::DGRAM).then_some(socket);
        Ok(format!("{ip} answers ping"))
    }
}

/// Pings `ip` and returns the socket.
async fn echo(ip: IpAddr, kept: Option<UdpSocket>) -> io::Result<UdpSocket> {
    let mark: Mark = (u64::from(random::word()) << 32 | u64::from(random::word())).to_ne_bytes();
    let question = request(Family::of(ip), mark);
    let socket = match kept {
        // This fails if the socket's own address was removed.
        Some(socket) if socket.send(&question).await.is_ok() => socket,
        _ => {
            let socket = open(ip)?;
            socket.send(&question).await?;
            socket
        }
    };
    let mut packet = [0; 256];
    loop {
        let length = socket.recv(&mut packet).await?;
        if is_reply(Family::of(ip), packet.get(..length).unwrap_or_default(), mark) {
            return Ok(socket);
        }
    }
}

/// Opens a socket that receives only from this address: an ICMP datagram socket if this user may
/// have one (`net.ipv4.ping_group_range`), otherwise a raw one, which needs `CAP_NET_RAW`. Tokio's
/// `UdpSocket` works with both.
fn open(ip: IpAddr) -> io::Result<UdpSocket> {
    let (domain, protocol) = match ip {
        IpAddr::V4(_) => (Domain::IPV4, Protocol::ICMPV4),
        IpAddr::V6(_) => (Domain::IPV6, Protocol::ICMPV6),
    };
    let new = |kind: Type| Socket::new(domain, kind.nonblocking().cloexec(), Some(protocol));
    let socket = new(Type::DGRAM).or_else(|_| new(Type::RAW))?;
    socket.connect(&SocketAddr::new(ip, 0).into())?;
    UdpSocket::from_std(socket.into())
}
