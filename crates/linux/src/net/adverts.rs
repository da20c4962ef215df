//! Finds the VRRP routers that advertise on an interface. It sees packets before any firewall does.

use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd as _;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, poll};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};
use vipd_formats::types::{Priority, VrId};
use vipd_formats::wire::vrrp;

use crate::system::clock;

use super::port::raw::{Buffers, bind_packet, receive};

/// With a specific protocol, the kernel would not deliver outgoing frames.
const ETH_P_ALL: u16 = 3;
const PACKET_OUTGOING: u8 = 4;
/// The offset of the frame's direction in a `sockaddr_ll`.
const DIRECTION: usize = 10;
/// How long one wait for an advert may take, in milliseconds.
const MAX_WAIT: u16 = 100;

/// A router that advertises a virtual router.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Advertiser {
    /// The source address of its adverts.
    pub from: IpAddr,
    /// The virtual router.
    pub vrid: VrId,
    /// The priority in its last advert.
    pub priority: Priority,
    /// Whether it is this host.
    pub is_here: bool,
}

/// Listens on an interface for `time`.
///
/// # Errors
/// `CAP_NET_RAW` is missing, or the interface does not exist.
pub fn listen(index: u32, time: Duration) -> io::Result<Vec<Advertiser>> {
    let kind = Type::DGRAM.nonblocking().cloexec();
    let socket = Socket::new(Domain::PACKET, kind, Some(Protocol::from(0)))?;
    socket.attach_filter(&filter())?;
    bind_packet(&socket, index, ETH_P_ALL)?;
    let until = clock::now() + time;
    let mut buffers = Buffers::default();
    let mut all: Vec<Advertiser> = Vec::new();
    while clock::now() < until {
        match receive(socket.as_fd(), &mut buffers, Buffers::SLOTS) {
            Ok(datagrams) => {
                for datagram in datagrams {
                    let is_here = datagram.name.get(DIRECTION) == Some(&PACKET_OUTGOING);
                    let Some(seen) = parse(datagram.bytes, is_here) else { continue };
                    let is_same = |known: &&mut Advertiser| {
                        (known.from, known.vrid, known.is_here) == (seen.from, seen.vrid, is_here)
                    };
                    match all.iter_mut().find(is_same) {
                        Some(known) => *known = seen,
                        None => all.push(seen),
                    }
                }
            }
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => {
                poll(&mut [PollFd::new(socket.as_fd(), PollFlags::POLLIN)], MAX_WAIT)?;
            }
            Err(e) => return Err(e),
        }
    }
    Ok(all)
}

/// Accepts IPv4 and IPv6 packets of protocol 112; the kernel drops all other traffic.
fn filter() -> [SockFilter; 9] {
    let load = |at| SockFilter::new(0x30, 0, 0, at);
    let is = |value, yes, no| SockFilter::new(0x15, yes, no, value);
    let protocol = u32::from(vrrp::PROTOCOL);
    [
        load(0),
        SockFilter::new(0x54, 0, 0, 0xf0),
        is(0x40, 0, 2),
        load(9),
        SockFilter::new(0x05, 0, 0, 1),
        load(6),
        is(protocol, 0, 1),
        SockFilter::new(0x06, 0, 0, u32::MAX),
        SockFilter::new(0x06, 0, 0, 0),
    ]
}

/// Reads the advert in an IP packet.
pub fn parse(packet: &[u8], is_here: bool) -> Option<Advertiser> {
    let (from, payload) = match packet.first()? >> 4 {
        4 => {
            let length = usize::from(packet[0] & 0xf) * 4;
            let from: [u8; 4] = packet.get(12..16)?.try_into().ok()?;
            (IpAddr::from(from), packet.get(length..)?)
        }
        6 => {
            let from: [u8; 16] = packet.get(8..24)?.try_into().ok()?;
            (IpAddr::from(from), packet.get(40..)?)
        }
        _ => return None,
    };
    let vrid = vrrp::peek_vrid(payload)?;
    Some(Advertiser { from, vrid, priority: Priority(*payload.get(2)?), is_here })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_adverts_are_read() {
        let mut packet =
            vec![0x45, 0, 0, 28, 0, 0, 0, 0, 255, 112, 0, 0, 192, 0, 2, 9, 224, 0, 0, 18];
        packet.extend([0x31, 85, 120, 1, 0, 100, 0, 0]);
        let seen = parse(&packet, false).unwrap();
        assert_eq!((seen.from, seen.vrid.get(), seen.priority.0), ([192, 0, 2, 9].into(), 85, 120));
        for length in 0..23 {
            assert_eq!(parse(&packet[..length], false), None, "{length}");
        }
        assert_eq!(parse(&[0x95; 60], false), None);
    }
}
