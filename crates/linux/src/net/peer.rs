//! Non-blocking UDP sockets between voters, one for each path.
//!
//! A path is a pair of addresses; voters may have several, over independent networks. Every
//! datagram is sent over all paths. If another program uses the port, a raw socket
//! replaces the UDP socket until the port is free.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd};

use socket2::{Domain, Protocol, Socket, Type};
use vipd_formats::types::{Family, IfIndex, VoterIx};
use vipd_formats::wire::peer::MAX_DATAGRAM;

use crate::net::port::newly_dropped;

use super::port::raw::{self, Control};
use super::port::{Buffers, Sent, TOS, send_all, set_buffer_and_priority};
use super::raw_udp;
use super::vrf::{self, Vrfs};

/// Why a socket cannot be opened.
#[derive(Debug, thiserror::Error)]
#[error("{address}: {step}: {source}")]
pub struct OpenError {
    /// The path's own address.
    pub address: SocketAddr,
    /// The call that failed.
    pub step: &'static str,
    /// The kernel's error.
    pub source: io::Error,
}

/// The sockets of all paths. A path without a socket does not affect the others.
#[derive(Debug)]
pub struct PeerSocket {
    paths: Vec<Path>,
    /// The addresses of each voter, by path.
    voters: Vec<Vec<SocketAddr>>,
    known: BTreeSet<IpAddr>,
    counters: Counters,
    vrfs: Vrfs,
}

#[derive(Debug)]
struct Path {
    address: SocketAddr,
    socket: Result<Socket, OpenError>,
    /// Replaces a missing UDP socket.
    raw: Option<Socket>,
    /// The kernel's drop counter at the last read; see [`Counters::overflow`].
    dropped: u32,
    /// The VRF to which the active socket is bound.
    vrf: Option<IfIndex>,
}

/// A datagram from a voter's address. Only the message's seal proves which voter sent it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Received<'a> {
    /// The index of the path.
    pub path: usize,
    /// The source address.
    pub from: IpAddr,
    /// At most [`MAX_DATAGRAM`] bytes.
    pub bytes: &'a [u8],
}

/// How many datagrams were dropped, by reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Longer than [`MAX_DATAGRAM`].
    pub malformed: u64,
    /// Not from a voter's address.
    pub foreign: u64,
    /// Dropped by the kernel because the receive buffer was full.
    pub overflow: u64,
}

impl Path {
    fn open(address: SocketAddr) -> Self {
        let socket = socket(address);
        let is_taken = socket.as_ref().is_err_and(|e| e.source.kind() == io::ErrorKind::AddrInUse);
        // Without the right to open a raw socket, this path must wait for its port.
        let raw = is_taken.then(|| raw_udp::open(address).ok()).flatten();
        Self { address, socket, raw, dropped: 0, vrf: None }
    }

    fn active_socket(&self) -> Option<&Socket> {
        self.socket.as_ref().ok().or(self.raw.as_ref())
    }

    fn send(&self, datagrams: &[(SocketAddr, &[u8])], result: &mut Sent) {
        let Some(socket) = self.active_socket() else { return };
        if self.socket.is_ok() {
            let batch: Vec<_> =
                datagrams.iter().map(|(to, bytes)| ((*to).into(), *bytes)).collect();
            return send_all(socket, &[], &batch, result);
        }
        let wrap =
            |(to, bytes): &(SocketAddr, &[u8])| raw_udp::wrap(self.address.port(), *to, bytes);
        let wrapped: Vec<_> = datagrams.iter().map(wrap).collect();
        let batch: Vec<_> = wrapped.iter().map(|(to, bytes)| (to.clone(), &**bytes)).collect();
        send_all(socket, &[], &batch, result);
    }
}

impl PeerSocket {
    /// Opens a socket on each address in `own`, one for each path. `voters` has the addresses of
    /// each voter by path. An address need not exist on this host yet.
    pub fn open(own: &[SocketAddr], voters: Vec<Vec<SocketAddr>>) -> Self {
        let paths = own.iter().map(|address| Path::open(*address)).collect();
        let known = voters.iter().flatten().map(SocketAddr::ip).collect();
        Self { paths, voters, known, counters: Counters::default(), vrfs: Vrfs::default() }
    }

    /// Moves each socket into the VRF of its address, also those that are opened later.
    pub fn set_vrfs(&mut self, vrfs: Vrfs) {
        self.vrfs = vrfs;
        self.enter_vrfs();
    }

    fn enter_vrfs(&mut self) {
        for path in &mut self.paths {
            let wanted = self.vrfs.of(path.address.ip());
            // The kernel refuses only a process that could not send adverts either.
            if wanted != path.vrf
                && path.active_socket().is_some_and(|socket| vrf::bind(socket, wanted).is_ok())
            {
                path.vrf = wanted;
            }
        }
    }

    /// Tries again to open missing sockets. Returns whether a path became usable.
    pub fn retry(&mut self) -> bool {
        let mut opened = false;
        for path in self.paths.iter_mut().filter(|path| path.socket.is_err()) {
            let had_raw = path.raw.is_some();
            match socket(path.address) {
                Ok(socket) => {
                    (path.socket, path.raw, path.dropped, path.vrf) = (Ok(socket), None, 0, None);
                }
                Err(_) if had_raw => continue,
                Err(_) => *path = Path::open(path.address),
            }
            opened |= path.active_socket().is_some();
        }
        self.enter_vrfs();
        opened
    }

    /// Whether all paths are usable, with a UDP or a raw socket.
    pub fn is_complete(&self) -> bool {
        self.paths.iter().all(|path| path.active_socket().is_some())
    }

    /// Why UDP sockets are missing; usually another program uses the port.
    pub fn missing(&self) -> impl Iterator<Item = &OpenError> {
        self.paths.iter().filter_map(|path| path.socket.as_ref().err())
    }

    /// The descriptors to poll, each with the path for [`receive`](Self::receive).
    pub fn fds(&self) -> impl Iterator<Item = (usize, BorrowedFd<'_>)> {
        let paths = self.paths.iter().enumerate();
        paths.filter_map(|(ix, path)| Some((ix, path.active_socket()?.as_fd())))
    }

    /// How many datagrams were dropped so far.
    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// Passes up to `budget` datagrams from `path` to `sink`, and returns their number. If that is
    /// less than `budget`, the queue is empty.
    ///
    /// # Errors
    /// The socket's pending error; reading it clears it.
    pub fn receive(
        &mut self,
        path: usize,
        buffers: &mut Buffers,
        budget: usize,
        sink: &mut dyn FnMut(Received<'_>),
    ) -> io::Result<usize> {
        let Self { paths, known, counters, .. } = self;
        let Some(Path { address, socket, raw, dropped, .. }) = paths.get_mut(path) else {
            return Ok(0);
        };
        let is_raw = socket.is_err();
        let Some(socket) = socket.as_ref().ok().or(raw.as_ref()) else { return Ok(0) };
        raw::receive_all(socket.as_fd(), buffers, budget, |datagram| {
            counters.overflow += newly_dropped(dropped, Control::read(datagram.control).dropped);
            let from = raw::source(datagram.name).filter(|from| known.contains(from));
            let unwrapped =
                is_raw.then(|| raw_udp::unwrap(Family::of(address.ip()), datagram.bytes));
            let bytes = unwrapped.map_or(datagram.bytes, Option::unwrap_or_default);
            match from {
                None => counters.foreign += 1,
                Some(_) if datagram.truncated || bytes.len() > MAX_DATAGRAM => {
                    counters.malformed += 1;
                }
                Some(from) => sink(Received { path, from, bytes }),
            }
        })
    }

    /// Sends each datagram to its voter, over every path that both voters have.
    ///
    /// If one cannot be sent, the others still are: one path may be down.
    pub fn send(&self, datagrams: &[(VoterIx, &[u8])]) -> Sent {
        let mut result = Sent::default();
        for (ix, path) in self.paths.iter().enumerate() {
            let address_of = |to: VoterIx| self.voters.get(to.index())?.get(ix);
            let batch: Vec<_> = datagrams
                .iter()
                .filter_map(|(to, bytes)| Some((*address_of(*to)?, *bytes)))
                .collect();
            path.send(&batch, &mut result);
        }
        result
    }
}

/// Binds the socket to its address even if that does not exist yet. An unbound socket could use a
/// virtual address as its source.
fn socket(address: SocketAddr) -> Result<Socket, OpenError> {
    let at = |step: &'static str| move |source: io::Error| OpenError { address, step, source };
    let family = Family::of(address.ip());
    let kind = Type::DGRAM.nonblocking().cloexec();
    let socket = Socket::new(Domain::for_address(address), kind, Some(Protocol::UDP));
    let socket = socket.map_err(at("socket"))?;
    match family {
        Family::V4 => {
            socket.set_freebind_v4(true).map_err(at("IP_FREEBIND"))?;
            socket.set_tos_v4(TOS).map_err(at("IP_TOS"))?;
        }
        Family::V6 => {
            socket.set_only_v6(true).map_err(at("IPV6_V6ONLY"))?;
            socket.set_freebind_v6(true).map_err(at("IPV6_FREEBIND"))?;
            socket.set_tclass_v6(TOS).map_err(at("IPV6_TCLASS"))?;
        }
    }
    raw::discover_mtu(&socket, family).map_err(at("MTU_DISCOVER"))?;
    set_buffer_and_priority(&socket).map_err(at("SO_PRIORITY, SO_RXQ_OVFL, SO_RCVBUF"))?;
    socket.bind(&address.into()).map_err(at("bind"))?;
    Ok(socket)
}
