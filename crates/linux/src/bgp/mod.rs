//! A TCP connection to a BGP router. It takes constant memory and reports few events, however much
//! the router sends.

mod md5;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use socket2::{Domain, SockRef, Socket, Type};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::mpsc;
use tokio::time::timeout;
use vipd_data::event::reach::BgpEvent;
use vipd_formats::config::BgpPeer;
use vipd_formats::types::Instant;
use vipd_formats::wire::bgp::{self, Message};

use crate::state::passwords;
use crate::system::clock;

/// Messages of one type are reported once in this time.
const REPORT_PAUSE: Duration = Duration::from_millis(100);
/// How long a router may take to read what it is sent.
const SEND_LIMIT: Duration = Duration::from_secs(10);
/// How long it may take to close its end.
pub const CLOSE_LIMIT: Duration = Duration::from_millis(500);
/// Routers with TTL security (RFC 5082) demand this.
const TTL: u32 = 255;

/// Connects, and sends `outgoing` until that is closed.
///
/// # Errors
/// The connection could not be made, or has ended before.
pub async fn run<F: Future<Output = ()>>(
    peer: BgpPeer,
    mut outgoing: mpsc::Receiver<Vec<u8>>,
    report: impl Fn(BgpEvent) -> F,
) -> io::Result<()> {
    if let Some(source) = peer.source.or_else(|| default_source(peer.address)) {
        report(BgpEvent::Connecting(source)).await;
    }
    let mut stream = tokio::select! {
        stream = connect(peer) => stream?,
        None = outgoing.recv() => return Ok(()),
    };
    report(BgpEvent::Connected(stream.local_addr()?.ip())).await;
    let (mut from, to) = stream.split();
    let incoming = async {
        receive(&mut from, report).await?;
        // A socket that is closed with unread bytes sends a reset, which may overtake a notification.
        tokio::io::copy(&mut from, &mut tokio::io::sink()).await?;
        std::future::pending().await
    };
    tokio::select! {
        failed = incoming => failed,
        sent = send(to, outgoing) => sent,
    }
}

/// The address from which the kernel would connect to `router`. This sends no packet.
fn default_source(router: SocketAddr) -> Option<IpAddr> {
    let socket = Socket::new(Domain::for_address(router), Type::DGRAM, None).ok()?;
    socket.connect(&router.into()).ok()?;
    Some(socket.local_addr().ok()?.as_socket()?.ip())
}

async fn connect(peer: BgpPeer) -> io::Result<TcpStream> {
    let BgpPeer { address: router, source, password_file, .. } = peer;
    let socket = if router.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_nodelay(true)?;
    match router {
        SocketAddr::V4(_) => SockRef::from(&socket).set_ttl_v4(TTL)?,
        SocketAddr::V6(_) => SockRef::from(&socket).set_unicast_hops_v6(TTL)?,
    }
    if let Some(source) = source {
        socket.bind((source, 0).into()).map_err(|error| {
            io::Error::other(format!("this host cannot use that `source`: {error}"))
        })?;
    }
    if let Some(path) = password_file {
        let password = tokio::task::spawn_blocking(move || passwords::read_file(&path)).await?;
        md5::sign(&socket, router, password.map_err(io::Error::other)?.as_bytes())
            .map_err(|error| io::Error::other(format!("cannot use TCP-MD5: {error}")))?;
    }
    socket.connect(router).await
}

async fn send(mut to: WriteHalf<'_>, mut outgoing: mpsc::Receiver<Vec<u8>>) -> io::Result<()> {
    while let Some(bytes) = outgoing.recv().await {
        timeout(SEND_LIMIT, to.write_all(&bytes)).await??;
    }
    to.shutdown().await?;
    tokio::time::sleep(CLOSE_LIMIT).await;
    Ok(())
}

/// Reports messages, up to one after which no session goes on.
async fn receive<F: Future<Output = ()>>(
    from: &mut ReadHalf<'_>,
    report: impl Fn(BgpEvent) -> F,
) -> io::Result<()> {
    let (mut buffer, mut filled) = (vec![0; 4 * bgp::LONGEST], 0);
    let (mut quiet_until, mut has_opened) = ([Instant::BOOT; 3], false);
    loop {
        match from.read(&mut buffer[filled..]).await? {
            0 => return Err(io::Error::other("the router closed the connection")),
            count => filled += count,
        }
        let (mut rest, now) = (&buffer[..filled], clock::now());
        while let Some(parsed) = bgp::parse(&mut rest).transpose() {
            let (kind, is_last) = match parsed {
                Ok(Message::Keepalive) => (Some(0), false),
                Ok(Message::Update) => (Some(1), false),
                Ok(Message::Refresh) => (Some(2), false),
                Ok(Message::Open(_)) => (None, std::mem::replace(&mut has_opened, true)),
                Ok(Message::Notification(_)) | Err(_) => (None, true),
            };
            match kind.map(|kind: usize| &mut quiet_until[kind]) {
                Some(until) if now < *until => continue,
                Some(until) => *until = now + REPORT_PAUSE,
                None => {}
            }
            report(parsed.map_or_else(BgpEvent::Malformed, BgpEvent::Received)).await;
            if is_last {
                return Ok(());
            }
        }
        let left = rest.len();
        buffer.copy_within(filled - left..filled, 0);
        filled = left;
        // A full table must not delay checks and keepalives.
        tokio::task::yield_now().await;
    }
}
