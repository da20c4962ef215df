//! Finds the queues in which a frame may wait after it has passed the gate.
#![allow(unsafe_code, reason = "no crate wraps SIOCETHTOOL")]

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::num::NonZeroU32;
use std::os::fd::AsRawFd as _;

use netlink_packet_route::link::LinkFlags;
use netlink_sys::protocols::NETLINK_ROUTE;
use vipd_formats::types::IfIndex;

use super::netlink::attributes::{attribute, text_value, u32_value};
use super::netlink::link::{Interface, Kind};
use super::netlink::socket::NetlinkSocket;

// linux/rtnetlink.h, linux/ethtool.h
const RTM_GETQDISC: u16 = 38;
const QDISC_HEADER: usize = 20;
/// Where that header has the index of the interface.
const QDISC_INDEX: usize = 4;
const TCA_KIND: u16 = 1;
const ETHTOOL_GSET: u16 = 1;

/// Ports of a bridge that lead to guests of this host, not to the network.
const GUESTS: [Kind; 2] = [Kind::Tun, Kind::Veth];

/// The transmit queue of an interface.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Queue {
    /// The name of the interface.
    pub interface: String,
    /// The kinds of its queueing disciplines.
    pub qdiscs: BTreeSet<String>,
    /// Whether it hands its frames to other interfaces, as a bond or a VLAN does.
    pub is_stacked: bool,
    /// How many frames it takes: `txqueuelen`.
    pub frames: u32,
    /// The size of the largest frame.
    pub mtu: u32,
    /// In Mbit/s. Many virtual network cards do not tell it.
    pub speed: Option<NonZeroU32>,
}

/// The queues of these interfaces, and of those through which they send.
///
/// # Errors
/// The kernel does not list its interfaces or their queueing disciplines.
pub fn behind(interfaces: &BTreeSet<IfIndex>) -> io::Result<Vec<Queue>> {
    let mut links: BTreeMap<_, _> =
        Interface::list()?.into_iter().map(|link| (link.index, link)).collect();
    let mut qdiscs = qdiscs()?;
    let (mut found, mut open) = (Vec::new(), interfaces.iter().copied().collect::<Vec<_>>());
    while let Some(index) = open.pop() {
        let Some(link) = links.remove(&index) else { continue };
        let (Some(frames), Some(mtu)) = (link.queue_length, link.mtu) else { continue };
        let ports = links.values().filter(|port| {
            let has_carrier = port.flags.contains(LinkFlags::LowerUp);
            port.master == Some(index) && has_carrier && !GUESTS.contains(&port.kind)
        });
        let below: Vec<_> = ports.map(|port| port.index).chain(link.parent).collect();
        found.push(Queue {
            speed: speed(&link.name),
            interface: link.name,
            qdiscs: qdiscs.remove(&index).unwrap_or_default(),
            is_stacked: !below.is_empty(),
            frames,
            mtu,
        });
        open.extend(below);
    }
    Ok(found)
}

/// Whether an interface can receive only the frames for its own MAC address.
pub fn has_one_mac(index: IfIndex) -> bool {
    Interface::list()
        .is_ok_and(|all| all.iter().any(|link| link.index == index && link.has_one_mac))
}

/// The kinds of the queueing disciplines of each interface.
fn qdiscs() -> io::Result<BTreeMap<IfIndex, BTreeSet<String>>> {
    let mut found: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    NetlinkSocket::open(NETLINK_ROUTE)?.dump(RTM_GETQDISC, &[0; QDISC_HEADER], |_, payload| {
        let kind = payload.get(QDISC_HEADER..).and_then(|rest| attribute(rest, TCA_KIND));
        if let Some(index) = payload.get(QDISC_INDEX..).and_then(u32_value) {
            found.entry(IfIndex(index)).or_default().extend(kind.map(text_value));
        }
    })?;
    Ok(found)
}

/// The speed of a link, as `ethtool` shows it. `/sys` may be that of another network namespace.
fn speed(interface: &str) -> Option<NonZeroU32> {
    // `struct ethtool_cmd` as half words: the command comes first, and the speed is in two parts.
    let mut command = [0_u16; 22];
    command[usize::from(cfg!(target_endian = "big"))] = ETHTOOL_GSET;
    let mut ifr_name = [0; libc::IFNAMSIZ];
    for (to, byte) in ifr_name[..libc::IFNAMSIZ - 1].iter_mut().zip(interface.bytes()) {
        *to = libc::c_char::from_ne_bytes([byte]);
    }
    let ifr_ifru = libc::__c_anonymous_ifr_ifru { ifru_data: command.as_mut_ptr().cast() };
    let mut request = libc::ifreq { ifr_name, ifr_ifru };
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::DGRAM, None).ok()?;
    // SAFETY: the name ends with a zero, and the kernel writes 44 bytes to `command`, which has them.
    let done = unsafe { libc::ioctl(socket.as_raw_fd(), libc::SIOCETHTOOL, &raw mut request) };
    let speed = u32::from(command[14]) << 16 | u32::from(command[6]);
    NonZeroU32::new(speed).filter(|speed| done == 0 && speed.get() != u32::MAX)
}
