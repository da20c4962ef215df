//! Tests whether this host's firewall accepts packets from the other nodes.
//!
//! It sends a packet with another node's source address to the VRRP multicast group with TTL 0. The
//! packet never leaves this host: the kernel sends it back through the firewall, as if it had
//! arrived on the interface.

use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use socket2::{Domain, InterfaceIndexOrAddress, Protocol, Socket, Type};

use crate::system::{clock, random};

/// 224.0.0.18 (RFC 9568 §5.1.1.2).
pub(crate) const GROUP: Ipv4Addr = Ipv4Addr::new(224, 0, 0, 18);
const VRRP: u8 = 112;
const UDP: u8 = 17;
/// How often to try; a busy socket may lose a packet.
const ATTEMPTS: u32 = 3;
const WAIT: Duration = Duration::from_millis(100);

/// The kind of packets to test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Traffic {
    /// VRRP adverts: IP protocol 112.
    Vrrp,
    /// Messages between voters, on this UDP port.
    Udp(u16),
}

/// Whether the firewall accepts `traffic` from address `from` on the interface `index`, which has
/// the address `own`. `None` if the rules for outgoing packets drop the test, which says nothing
/// about what arrives.
///
/// # Errors
/// `CAP_NET_RAW` is missing, or the interface does not exist.
pub fn admits(
    index: u32,
    own: Ipv4Addr,
    from: Ipv4Addr,
    traffic: Traffic,
) -> io::Result<Option<bool>> {
    let protocol = if traffic == Traffic::Vrrp { VRRP } else { UDP };
    let receiver = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::from(i32::from(protocol))))?;
    receiver.join_multicast_v4_n(&GROUP, &InterfaceIndexOrAddress::Index(index))?;
    let sender = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::from(libc::IPPROTO_RAW)))?;
    sender.set_multicast_if_v4(&own)?;
    sender.set_multicast_loop_v4(true)?;
    let mark = random::bits()?.to_be_bytes();
    let packet = packet(from, protocol, traffic, &mark);
    for _ in 0..ATTEMPTS {
        match sender.send_to(&packet, &SocketAddrV4::new(GROUP, 0).into()) {
            Err(e) if e.raw_os_error() == Some(libc::EPERM) => return Ok(None),
            sent => sent?,
        };
        if receives(&receiver, &mark)? {
            return Ok(Some(true));
        }
    }
    Ok(Some(false))
}

fn packet(from: Ipv4Addr, protocol: u8, traffic: Traffic, mark: &[u8; 16]) -> Vec<u8> {
    // The kernel fills in the length and the checksum. With TTL 0 the packet stays on this host.
    let mut packet = vec![0x45, 0, 0, 0, 0, 0, 0, 0, 0, protocol, 0, 0];
    packet.extend(from.octets());
    packet.extend(GROUP.octets());
    match traffic {
        // Version 0 and virtual router 0, which every VRRP router ignores.
        Traffic::Vrrp => packet.extend([0; 8]),
        Traffic::Udp(port) => {
            let [high, low] = port.to_be_bytes();
            packet.extend([high, low, high, low, 0, 24, 0, 0]);
        }
    }
    packet.extend(mark);
    packet
}

/// Whether a packet with this mark arrives in time.
fn receives(receiver: &Socket, mark: &[u8; 16]) -> io::Result<bool> {
    let until = clock::now() + WAIT;
    let mut buffer = [0; 2048];
    loop {
        let left = until.since(clock::now());
        if left.is_zero() {
            return Ok(false);
        }
        receiver.set_read_timeout(Some(left))?;
        match io::Read::read(&mut &*receiver, &mut buffer) {
            Ok(length) if buffer[..length].ends_with(mark) => return Ok(true),
            Ok(_) => {}
            Err(e) if matches!(e.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) => {
                return Ok(false);
            }
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }
}
