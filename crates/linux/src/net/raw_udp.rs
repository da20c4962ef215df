//! Sends and receives the UDP datagrams of a port that another program uses, through a raw socket.
//! Any local user can take a port above 1023 while vipd is not running.

use std::io;
use std::net::SocketAddr;

use socket2::{Domain, Protocol, SockAddr, SockFilter, Socket, Type};
use vipd_formats::types::Family;

use super::port::{TOS, set_buffer_and_priority};

/// Source port, destination port, length, checksum.
const HEADER: usize = 8;
/// The offset of the checksum.
const CHECKSUM: libc::c_int = 6;
/// Socket filter instructions: load the length of an IPv4 header, load two bytes after it, load two
/// bytes.
const LOAD_HEADER_LENGTH: u16 = 0xb1;
const LOAD_HALF_BEHIND: u16 = 0x48;
const LOAD_HALF: u16 = 0x28;
const JUMP_IF_EQUAL: u16 = 0x15;
const RETURN: u16 = 0x06;

/// Opens a raw socket for the datagrams to `address`. It needs `CAP_NET_RAW`.
///
/// # Errors
/// The kernel refuses.
pub(crate) fn open(address: SocketAddr) -> io::Result<Socket> {
    let kind = Type::RAW.nonblocking().cloexec();
    let socket = Socket::new(Domain::for_address(address), kind, Some(Protocol::UDP))?;
    let port = u32::from(address.port());
    let (reject, accept) =
        (SockFilter::new(RETURN, 0, 0, 0), SockFilter::new(RETURN, 0, 0, u32::MAX));
    let is_ours = SockFilter::new(JUMP_IF_EQUAL, 1, 0, port);
    match Family::of(address.ip()) {
        Family::V4 => {
            let length = SockFilter::new(LOAD_HEADER_LENGTH, 0, 0, 0);
            let to = SockFilter::new(LOAD_HALF_BEHIND, 0, 0, 2);
            socket.attach_filter(&[length, to, is_ours, reject, accept])?;
            socket.set_freebind_v4(true)?;
            socket.set_tos_v4(TOS)?;
        }
        Family::V6 => {
            // For IPv6, raw sockets receive no IP header.
            let to = SockFilter::new(LOAD_HALF, 0, 0, 2);
            socket.attach_filter(&[to, is_ours, reject, accept])?;
            socket.set_freebind_v6(true)?;
            socket.set_tclass_v6(TOS)?;
            super::port::raw::compute_checksum(&socket, CHECKSUM)?;
        }
    }
    set_buffer_and_priority(&socket)?;
    socket.bind(&SocketAddr::new(address.ip(), 0).into())?;
    Ok(socket)
}

/// Returns the destination and a datagram from `port` to `to`. The checksum is 0: IPv4 needs none,
/// and for IPv6 the kernel computes it.
pub(crate) fn wrap(port: u16, to: SocketAddr, bytes: &[u8]) -> (SockAddr, Vec<u8>) {
    let length = u16::try_from(HEADER + bytes.len()).unwrap_or(u16::MAX);
    let mut datagram = Vec::with_capacity(usize::from(length));
    for word in [port, to.port(), length, 0] {
        datagram.extend(word.to_be_bytes());
    }
    datagram.extend(bytes);
    (SocketAddr::new(to.ip(), 0).into(), datagram)
}

/// The payload of a datagram that a raw socket of `family` received.
pub(crate) fn unwrap(family: Family, datagram: &[u8]) -> Option<&[u8]> {
    let start = match family {
        Family::V4 => 4 * usize::from(datagram.first()? & 0x0f),
        Family::V6 => 0,
    };
    let datagram = datagram.get(start..)?;
    let length = datagram.get(4..)?.first_chunk().map(|bytes| u16::from_be_bytes(*bytes))?;
    datagram.get(HEADER..usize::from(length))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn unwrap_returns_what_was_wrapped(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
            let (_, datagram) = wrap(8112, "192.0.2.1:8112".parse().unwrap(), &bytes);
            prop_assert_eq!(unwrap(Family::V6, &datagram), Some(&*bytes));
            let mut with_header = vec![0x45; 20];
            with_header.extend(&datagram);
            prop_assert_eq!(unwrap(Family::V4, &with_header), Some(&*bytes));
        }

        #[test]
        fn unwrap_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
            for family in [Family::V4, Family::V6] {
                unwrap(family, &bytes);
            }
        }
    }
}
