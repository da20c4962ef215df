//! The kernel's tables of an interface's link: the machines that this host has talked to, and the MAC
//! addresses that it listens for.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use netlink_packet_core::{NLM_F_ACK, NLM_F_CREATE};
use netlink_sys::protocols::NETLINK_ROUTE;
use vipd_formats::types::{IfIndex, Mac};

use super::attributes::{Bytes, attribute, ip_value, u32_value};
use super::socket::{End, Limit, NetlinkSocket};
use crate::system::clock;

// linux/rtnetlink.h, linux/neighbour.h
const RTM_NEWNEIGH: u16 = 28;
const RTM_GETNEIGH: u16 = 30;
/// The size of `struct ndmsg`.
const HEADER: usize = 12;
const NDA_DST: u16 = 1;
/// `NUD_REACHABLE`, `NUD_DELAY` and `NUD_PROBE`: the entry is in use.
const IN_USE: u16 = 0x02 | 0x08 | 0x10;
/// `NUD_STALE` and `NUD_PERMANENT`.
const KNOWN: u16 = 0x04 | 0x80;
/// How many machines are listed.
const MOST: usize = 8;

/// Makes an interface receive the frames for `mac` beside its own, or ends that. The setting
/// outlasts this process, as that of `bridge fdb add MAC dev INTERFACE self` does.
///
/// # Errors
/// The kernel refused.
pub fn receive_for(IfIndex(index): IfIndex, mac: Mac, is_wanted: bool) -> io::Result<()> {
    const RTM_DELNEIGH: u16 = 29;
    const AF_BRIDGE: u8 = 7;
    const NUD_PERMANENT: u16 = 0x80;
    const NTF_SELF: u8 = 0x02;
    const NDA_LLADDR: u16 = 2;
    let state = NUD_PERMANENT.to_ne_bytes();
    let header = [&[AF_BRIDGE, 0, 0, 0][..], &index.to_ne_bytes(), &state, &[NTF_SELF, 0]].concat();
    let Bytes(message) = Bytes(header).with(NDA_LLADDR, &mac.0);
    let (kind, flags) = if is_wanted { (RTM_NEWNEIGH, NLM_F_CREATE) } else { (RTM_DELNEIGH, 0) };
    let limit = Limit::Until(clock::now() + Duration::from_secs(2));
    let mut socket = NetlinkSocket::open(NETLINK_ROUTE)?;
    match socket.exchange((kind, flags | NLM_F_ACK, &message), limit, |_, _| {})? {
        End::Answer(0) | End::Done(0) => Ok(()),
        End::Answer(errno) | End::Done(errno) => Err(io::Error::from_raw_os_error(errno)),
    }
}

/// Some entries of the kernel's neighbour table, those in use first.
///
/// # Errors
/// The kernel refused.
pub fn neighbours(index: IfIndex) -> io::Result<Vec<IpAddr>> {
    let mut found = Vec::new();
    NetlinkSocket::open(NETLINK_ROUTE)?.dump(RTM_GETNEIGH, &[0; HEADER], |kind, payload| {
        if kind == RTM_NEWNEIGH {
            found.extend(entry(payload, index));
        }
    })?;
    found.sort_by_key(|(is_in_use, _)| !is_in_use);
    Ok(found.into_iter().take(MOST).map(|(_, ip)| ip).collect())
}

/// Whether an entry for this interface is in use, and its address.
fn entry(payload: &[u8], index: IfIndex) -> Option<(bool, IpAddr)> {
    let state = u16::from_ne_bytes(*payload.get(8..)?.first_chunk()?);
    let is_wanted = u32_value(payload.get(4..)?)? == index.0 && state & (IN_USE | KNOWN) != 0;
    let ip = attribute(payload.get(HEADER..)?, NDA_DST).and_then(ip_value)?;
    is_wanted.then_some((state & IN_USE != 0, ip))
}
