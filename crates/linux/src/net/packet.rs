//! Sends Ethernet frames, such as announcements and probes, out of any interface.
#![allow(unsafe_code, reason = "no safe binding sends to a link-layer address")]

use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::time::Duration;

use nix::sys::socket::{AddressFamily, SockFlag, SockType, setsockopt, socket, sockopt};
use vipd_formats::types::{IfIndex, Instant};

use crate::system::clock;

#[expect(clippy::cast_possible_truncation, reason = "17 and 20 fit")]
const FAMILY: u16 = libc::AF_PACKET as u16;
#[expect(clippy::cast_possible_truncation, reason = "17 and 20 fit")]
const LENGTH: u32 = size_of::<libc::sockaddr_ll>() as u32;

/// The priority band of network control traffic, ahead of all other traffic in the interface's
/// queue.
const PRIORITY: i32 = 6;

/// How long a kernel setting is cached.
const CACHE_TIME: Duration = Duration::from_secs(1);

/// A packet socket that only sends.
///
/// Frames pass the interface's queueing discipline, so egress filters such as the gate also apply
/// to them.
#[derive(Debug)]
pub struct Announcer {
    fd: OwnedFd,
    /// The cached answer of [`is_router`](Self::is_router): interface, time and value.
    router: Option<(IfIndex, Instant, bool)>,
}

impl Announcer {
    /// Opens the socket. With protocol 0 it receives nothing.
    ///
    /// # Errors
    /// `CAP_NET_RAW` is missing.
    pub fn open() -> io::Result<Self> {
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let fd = socket(AddressFamily::Packet, SockType::Raw, flags, None)?;
        setsockopt(&fd, sockopt::Priority, &PRIORITY)?;
        Ok(Self { fd, router: None })
    }

    /// Whether this host forwards IPv6 packets from `ifindex`; neighbour advertisements must say so
    /// (RFC 4861 §4.4). Reads the kernel's setting at most once a second.
    pub fn is_router(&mut self, ifindex: IfIndex) -> bool {
        let now = clock::now();
        match self.router {
            Some((of, at, known)) if of == ifindex && now < at + CACHE_TIME => known,
            _ => {
                let name = nix::net::if_::if_indextoname(ifindex.0).unwrap_or_default();
                let name = name.to_string_lossy();
                let path = format!("/proc/sys/net/ipv6/conf/{name}/forwarding");
                let router = std::fs::read_to_string(path).is_ok_and(|value| value.trim() != "0");
                self.router = Some((ifindex, now, router));
                router
            }
        }
    }

    /// Sends one Ethernet frame out of `ifindex`.
    ///
    /// # Errors
    /// As `sendto(2)`: the interface is down or missing, or its queue is full.
    pub fn send(&self, ifindex: IfIndex, frame: &[u8]) -> io::Result<()> {
        // SAFETY: all fields of `sockaddr_ll` are integers, for which zero is valid.
        let mut to: libc::sockaddr_ll = unsafe { std::mem::zeroed() };
        to.sll_family = FAMILY;
        to.sll_ifindex = i32::try_from(ifindex.0).map_err(|_| io::ErrorKind::InvalidInput)?;
        let (to, len) = (&raw const to, LENGTH);
        // SAFETY: both pointers are valid for the given lengths during the whole call.
        let sent = unsafe {
            let frame_ptr = frame.as_ptr().cast();
            libc::sendto(self.fd.as_raw_fd(), frame_ptr, frame.len(), 0, to.cast(), len)
        };
        if sent < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
    }
}
