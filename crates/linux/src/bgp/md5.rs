//! TCP-MD5 (RFC 2385).

#![allow(unsafe_code, reason = "no library of ours has this socket option")]

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;

use socket2::{SockAddr, SockAddrStorage};
use zeroize::Zeroize as _;

const LONGEST: usize = 80;

/// `struct tcp_md5sig` of `linux/tcp.h`.
#[repr(C)]
struct Key {
    peer: SockAddrStorage,
    flags_and_prefix: [u8; 2],
    length: u16,
    ifindex: i32,
    bytes: [u8; LONGEST],
}

/// Makes the kernel sign all segments to `peer`, and drop those from it with a wrong signature.
pub(super) fn sign(socket: &impl AsRawFd, peer: SocketAddr, password: &[u8]) -> io::Result<()> {
    let length = u16::try_from(password.len()).ok().filter(|_| password.len() <= LONGEST);
    let length = length.ok_or_else(|| io::Error::other("the password is longer than 80 bytes"))?;
    let size = libc::socklen_t::try_from(size_of::<Key>()).map_err(io::Error::other)?;
    let peer = SockAddr::from(peer).as_storage();
    let mut key = Key { peer, flags_and_prefix: [0; 2], length, ifindex: 0, bytes: [0; LONGEST] };
    key.bytes[..password.len()].copy_from_slice(password);
    let (fd, value) = (socket.as_raw_fd(), (&raw const key).cast());
    // SAFETY: the kernel reads `size` bytes of `key`, which has its layout and no padding.
    let result = unsafe { libc::setsockopt(fd, libc::IPPROTO_TCP, libc::TCP_MD5SIG, value, size) };
    key.bytes.zeroize();
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
