//! The frame with which two hosts test, before a drain, that one can pass packets on to the other.
//!
//! It looks like a forwarded segment: it is for a virtual address, comes from an address that is not
//! the sender's, and belongs to no connection that a firewall has seen. As a reset, it gets no answer.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use super::announce::{ACCEPT, Instruction, LOAD_HALF, REJECT, only_if};
use super::checksum::{fold, pseudo_header, sum};
use super::ip::{self, TCP};
use crate::types::Mac;

/// No client has these addresses, which are reserved for tests (RFC 2544, RFC 5180), or this port.
const SOURCE_V4: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 112);
const SOURCE_V6: Ipv6Addr = Ipv6Addr::new(0x2001, 2, 0, 0, 0, 0, 0, 0x112);
const SOURCE_PORT: u16 = 112;
const RST_ACK: u8 = 0x14;
/// The Ethernet type of each family, and where the TCP header begins in its frames.
const FAMILIES: [(u16, u8); 2] = [(0x0800, 34), (0x86dd, 54)];

/// A frame from the successor to the holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TestFrame {
    /// The MAC address of the successor.
    pub from: Mac,
    /// That of the holder.
    pub to: Mac,
    /// A virtual address, with a port that clients use.
    pub target: SocketAddr,
    /// By this the holder recognises the frame. It takes the place of both sequence numbers.
    pub token: u64,
}

impl TestFrame {
    /// The whole Ethernet frame.
    pub fn bytes(&self) -> Vec<u8> {
        let target = self.target.ip();
        let source: IpAddr = if target.is_ipv4() { SOURCE_V4.into() } else { SOURCE_V6.into() };
        let (kind, _) = FAMILIES[usize::from(target.is_ipv6())];

        let mut segment = [SOURCE_PORT.to_be_bytes(), self.target.port().to_be_bytes()].concat();
        segment.extend(self.token.to_be_bytes());
        segment.extend([5 << 4, RST_ACK, 0, 0, 0, 0, 0, 0]);
        let checksum = !fold(sum(&segment) + pseudo_header(source, target, TCP, segment.len()));
        segment[16..18].copy_from_slice(&checksum.to_be_bytes());

        let packet = ip::packet(source, target, TCP, &segment);
        [&self.to.0[..], &self.from.0, &kind.to_be_bytes(), &packet].concat()
    }
}

/// The token of a frame that looks like a test frame.
pub fn token(frame: &[u8]) -> Option<u64> {
    let kind = u16::from_be_bytes(*frame.get(12..)?.first_chunk()?);
    let (_, start) = FAMILIES.into_iter().find(|(of, _)| *of == kind)?;

    let segment = frame.get(usize::from(start)..)?;
    let token = u64::from_be_bytes(*segment.get(4..)?.first_chunk()?);
    segment.starts_with(&SOURCE_PORT.to_be_bytes()).then_some(token)
}

/// A socket filter for [`token`].
pub fn filter() -> Vec<Instruction> {
    let mut program = Vec::new();
    for (kind, start) in FAMILIES {
        let has_port = only_if(LOAD_HALF, start.into(), SOURCE_PORT.into(), &[ACCEPT]);
        program.extend(only_if(LOAD_HALF, 12, kind.into(), &has_port));
    }
    program.push(REJECT);
    program
}
