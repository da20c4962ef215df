//! The IP packets with which a backup asks for a virtual address, and the answers to them.
//!
//! An echo request is answered by the holder's kernel. So is a TCP SYN; the handshake is never
//! completed, so the proxy does not learn of it. Everything is a whole Ethernet frame.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::announce::{self, Instruction, Kind};
use super::checksum::{fold, pseudo_header, sum};
use super::ip::{self, ICMP, ICMPV6, TCP};
use crate::types::Mac;

/// The source port of the SYN. The kernel never chooses such a low port for a connection.
const SOURCE_PORT: u16 = 112;
const SYN: u8 = 0x02;
const RST: u8 = 0x04;
const ACK: u8 = 0x10;
const ETHERNET: usize = 14;

/// A random number in each question, which the answer repeats. So a host that cannot see the
/// questions can neither forge answers nor keep vipd busy with them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cookie(pub u32);

/// An IP packet for an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Packet {
    /// An own address of this host, of the same family as `target`.
    pub source: IpAddr,
    /// The address that is asked for.
    pub target: IpAddr,
    /// Its hardware address.
    pub mac: Mac,
    /// The port for a TCP SYN; `None` for an echo request.
    pub port: Option<u16>,
}

/// How an address answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// By ARP or neighbour discovery, with its hardware address.
    Neighbour(Mac),
    /// With an echo reply.
    Echo,
    /// It would accept a connection to this port.
    Accepted(u16),
    /// It refuses the connection: no program listens on this port.
    Refused(u16),
}

impl Packet {
    /// The frame, from the hardware address `own`.
    pub fn frame(&self, own: Mac, cookie: Cookie) -> Vec<u8> {
        self.frame_with(own, cookie.0, SYN)
    }

    fn frame_with(&self, own: Mac, number: u32, flags: u8) -> Vec<u8> {
        let Self { source, target, mac, port } = *self;
        let cookie = number.to_be_bytes();
        let (protocol, checksum_at, mut payload) = match port {
            Some(port) => {
                let ports = [SOURCE_PORT.to_be_bytes(), port.to_be_bytes()].concat();
                // No acknowledgement, a header of five words, and a window of 1024 bytes.
                let rest = [0, 0, 0, 0, 5 << 4, flags, 4, 0, 0, 0, 0, 0];
                (TCP, 16, [&ports[..], &cookie, &rest].concat())
            }
            None if target.is_ipv4() => (ICMP, 2, [[8, 0, 0, 0], cookie].concat()),
            None => (ICMPV6, 2, [[128, 0, 0, 0], cookie].concat()),
        };
        let pseudo = pseudo_header(source, target, protocol, payload.len());
        let checksum = !fold(sum(&payload) + if protocol == ICMP { 0 } else { pseudo });
        payload[checksum_at..checksum_at + 2].copy_from_slice(&checksum.to_be_bytes());
        let kind = if target.is_ipv4() { [0x08, 0x00] } else { [0x86, 0xdd] };
        [&mac.0[..], &own.0, &kind, &ip::packet(source, target, protocol, &payload)].concat()
    }
}

/// Which address answers in this frame, and how. `None` for all other frames.
pub fn parse(frame: &[u8], cookie: Cookie) -> Option<(IpAddr, Answer)> {
    if let Some(claim) = announce::parse_arp(frame).or_else(|| announce::parse_nd(frame)) {
        return (claim.kind == Kind::Reply).then_some((claim.ip, Answer::Neighbour(claim.mac)));
    }
    let (ethernet, packet) = frame.split_first_chunk::<ETHERNET>()?;
    let (from, protocol, payload): (IpAddr, _, _) = match (&ethernet[12..], packet.first()?) {
        ([0x08, 0x00], 0x45) => {
            let (header, payload) = packet.split_first_chunk::<20>()?;
            ((*header[12..].first_chunk::<4>()?).into(), header[9], payload)
        }
        ([0x86, 0xdd], _) => {
            let (header, payload) = packet.split_first_chunk::<40>()?;
            ((*header[8..].first_chunk::<16>()?).into(), header[6], payload)
        }
        _ => return None,
    };
    let word = |at: usize| Some(u32::from_be_bytes(*payload.get(at..)?.first_chunk()?));
    let answer = match (protocol, payload.first()?) {
        (ICMP, 0) | (ICMPV6, 129) if word(4)? == cookie.0 => Answer::Echo,
        (TCP, _) if word(8)? == cookie.0.wrapping_add(1) => {
            let port = u16::from_be_bytes(*payload.first_chunk()?);
            match payload.get(13)? & (SYN | RST | ACK) {
                flags if flags == SYN | ACK => Answer::Accepted(port),
                flags if flags == RST | ACK => Answer::Refused(port),
                _ => return None,
            }
        }
        _ => return None,
    };
    Some((from, answer))
}

/// The frame that resets a connection, if this frame accepts one.
///
/// This host's kernel would send it, unless its firewall drops the answer. Without it, a stateful firewall
/// on the other host would let each further SYN pass as a repetition, even after the port was closed.
pub fn reset(frame: &[u8], cookie: Cookie) -> Option<Vec<u8>> {
    let (target, Answer::Accepted(port)) = parse(frame, cookie)? else { return None };
    let (own, rest) = frame.split_first_chunk()?;
    let source = match target {
        IpAddr::V4(_) => IpAddr::from(*frame.get(ETHERNET + 16..)?.first_chunk::<4>()?),
        IpAddr::V6(_) => IpAddr::from(*frame.get(ETHERNET + 24..)?.first_chunk::<16>()?),
    };

    let packet = Packet { source, target, mac: Mac(*rest.first_chunk()?), port: Some(port) };
    Some(packet.frame_with(Mac(*own), cookie.0.wrapping_add(1), RST))
}

/// A socket filter for [`parse`]. It sees every frame that this host receives, and rejects those of
/// clients after a few instructions.
pub fn filter(cookie: Cookie) -> Vec<Instruction> {
    use announce::{ACCEPT, LOAD_BYTE, LOAD_HALF, LOAD_WORD, REJECT, only_if};
    /// `SKF_AD_OFF + SKF_AD_PKTTYPE`; the type is 0 for a frame to this host's hardware address.
    const FRAME_TYPE: u32 = 0xffff_f004;
    let acknowledged = cookie.0.wrapping_add(1);
    let accept_if = |load, at, value| only_if(load, at, value, &[ACCEPT]);
    // The protocol's number is at `protocol`, and its header at `start`.
    let ip = |protocol, start: u32, icmp: u8, more: &[Instruction]| {
        let echo = [&accept_if(LOAD_WORD, start + 4, cookie.0)[..], more].concat();
        let tcp = accept_if(LOAD_WORD, start + 8, acknowledged);
        let tcp = only_if(LOAD_BYTE, protocol, TCP.into(), &[&tcp[..], &[REJECT]].concat());
        [tcp, only_if(LOAD_BYTE, protocol, icmp.into(), &echo)].concat()
    };
    let advertisement = accept_if(LOAD_BYTE, 54, 136);
    let answers = [
        only_if(LOAD_HALF, 12, 0x0800, &ip(23, 34, ICMP, &[])),
        only_if(LOAD_HALF, 12, 0x86dd, &ip(20, 54, ICMPV6, &advertisement)),
        only_if(LOAD_HALF, 12, 0x0806, &accept_if(LOAD_HALF, 20, 2)),
    ];
    [only_if(LOAD_WORD, FRAME_TYPE, 0, &answers.concat()), vec![REJECT]].concat()
}

#[cfg(test)]
mod tests {
    use pnet_packet::icmp::{self, IcmpPacket};
    use pnet_packet::icmpv6::{self, Icmpv6Packet};
    use pnet_packet::tcp::{self, TcpFlags, TcpPacket};

    use super::*;

    const COOKIE: Cookie = Cookie(0x0102_0304);
    const FOUR: [&str; 2] = ["192.0.2.2", "192.0.2.85"];
    const SIX: [&str; 2] = ["fe80::2", "fd00::85"];

    fn frame([source, target]: [&str; 2], port: Option<u16>) -> Vec<u8> {
        let (source, target) = (source.parse().unwrap(), target.parse().unwrap());
        Packet { source, target, mac: Mac([2; 6]), port }.frame(Mac([4; 6]), COOKIE)
    }

    #[test]
    fn another_library_reads_the_questions() {
        let (four, six) = (FOUR.map(|ip| ip.parse().unwrap()), SIX.map(|ip| ip.parse().unwrap()));
        let bytes = frame(FOUR, None);
        let echo = IcmpPacket::new(&bytes[34..]).unwrap();
        assert_eq!((echo.get_icmp_type().0, echo.get_checksum()), (8, icmp::checksum(&echo)));
        let bytes = frame(SIX, None);
        let echo = Icmpv6Packet::new(&bytes[54..]).unwrap();
        let right = icmpv6::checksum(&echo, &six[0], &six[1]);
        assert_eq!((echo.get_icmpv6_type().0, echo.get_checksum()), (128, right));
        let bytes = frame(FOUR, Some(5000));
        let syn = TcpPacket::new(&bytes[34..]).unwrap();
        assert_eq!((syn.get_destination(), syn.get_flags()), (5000, TcpFlags::SYN));
        assert_eq!(syn.get_checksum(), tcp::ipv4_checksum(&syn, &four[0], &four[1]));
    }

    #[test]
    fn only_an_answer_with_the_cookie_counts() {
        for (addresses, start, echo_reply) in [(FOUR, 34, 0), (SIX, 54, 129)] {
            let from = addresses[0].parse().unwrap();
            let mut echo = frame(addresses, None);
            assert_eq!(parse(&echo, COOKIE), None, "a request");
            echo[start] = echo_reply;
            assert_eq!(parse(&echo, COOKIE), Some((from, Answer::Echo)));
            assert_eq!(parse(&echo, Cookie(1)), None);

            let mut segment = frame(addresses, Some(5000));
            segment[start + 8..start + 12].copy_from_slice(&[1, 2, 3, 5]);
            let rows = [
                (0x12, Some(Answer::Accepted(112))),
                (0x14, Some(Answer::Refused(112))),
                (ACK, None),
            ];
            for (flags, expected) in rows {
                segment[start + 13] = flags;
                assert_eq!(parse(&segment, COOKIE), expected.map(|answer| (from, answer)));
                assert_eq!(parse(&segment, Cookie(1)), None);
            }
            segment[start + 13] = 0x12;
            assert!((0..=start + 13).all(|cut| parse(&segment[..cut], COOKIE).is_none()));
        }
    }
}
