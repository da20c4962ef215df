//! Lists the machines that this host has talked to on an interface.

use std::io;
use std::net::IpAddr;

use netlink_sys::protocols::NETLINK_ROUTE;

use super::attributes::{attribute, ip_value, u32_value};
use super::socket::NetlinkSocket;
use crate::types::IfIndex;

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
