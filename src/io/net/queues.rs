//! Finds the queues in which a frame may wait after it has passed the gate.
#![allow(unsafe_code, reason = "no crate wraps SIOCETHTOOL")]

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::num::NonZeroU32;
use std::os::fd::AsRawFd as _;

use netlink_sys::protocols::NETLINK_ROUTE;

use crate::types::IfIndex;

use super::netlink::attributes::{attribute, text_value, u32_value};
use super::netlink::socket::NetlinkSocket;

// linux/rtnetlink.h, linux/if_link.h, linux/ethtool.h
const RTM_GETLINK: u16 = 18;
const RTM_GETQDISC: u16 = 38;
const LINK_HEADER: usize = 16;
const QDISC_HEADER: usize = 20;
const IFLA_IFNAME: u16 = 3;
const IFLA_MTU: u16 = 4;
const IFLA_LINK: u16 = 5;
const IFLA_MASTER: u16 = 10;
const IFLA_TXQLEN: u16 = 13;
const IFLA_LINKINFO: u16 = 18;
const IFLA_LINK_NETNSID: u16 = 37;
const IFLA_INFO_KIND: u16 = 1;
const IFLA_INFO_DATA: u16 = 2;
const IFLA_MACVLAN_MODE: u16 = 1;
const MACVLAN_MODE_PASSTHRU: u32 = 8;
const TCA_KIND: u16 = 1;
const ETHTOOL_GSET: u16 = 1;
const IFF_LOWER_UP: u32 = 1 << 16;

/// Interfaces that send through the one that they are made on.
const STACKED: [&str; 3] = ["vlan", "macvlan", "ipvlan"];
/// Ports of a bridge that lead to guests of this host, not to the network.
const GUESTS: [&str; 2] = ["tun", "veth"];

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

#[derive(Debug)]
struct Link {
    queue: Queue,
    kind: String,
    has_carrier: bool,
    has_one_mac: bool,
    master: Option<IfIndex>,
    /// The interface of this network namespace that it is made on.
    parent: Option<IfIndex>,
}

/// The queues of these interfaces, and of those through which they send.
///
/// # Errors
/// The kernel does not list its interfaces or their queueing disciplines.
pub fn behind(interfaces: &BTreeSet<IfIndex>) -> io::Result<Vec<Queue>> {
    let mut links = list()?;
    let (mut found, mut open) = (Vec::new(), interfaces.iter().copied().collect::<Vec<_>>());
    while let Some(index) = open.pop() {
        let Some(link) = links.get(&index) else { continue };
        let is_port = |port: &Link| {
            port.master == Some(index) && port.has_carrier && !GUESTS.contains(&&*port.kind)
        };
        let ports = links.iter().filter(|(_, port)| is_port(port)).map(|(index, _)| *index);
        let below: Vec<_> = ports.chain(link.parent).collect();
        if let Some(Link { queue, .. }) = links.remove(&index) {
            let (speed, is_stacked) = (speed(&queue.interface), !below.is_empty());
            found.push(Queue { is_stacked, speed, ..queue });
        }
        open.extend(below);
    }
    Ok(found)
}

/// Whether an interface can receive only the frames for its own MAC address.
pub fn has_one_mac(interface: IfIndex) -> bool {
    list().is_ok_and(|links| links.get(&interface).is_some_and(|link| link.has_one_mac))
}

fn list() -> io::Result<BTreeMap<IfIndex, Link>> {
    let (mut netlink, mut links) = (NetlinkSocket::open(NETLINK_ROUTE)?, BTreeMap::new());
    netlink.dump(RTM_GETLINK, &[0; LINK_HEADER], |_, payload| links.extend(link(payload)))?;
    netlink.dump(RTM_GETQDISC, &[0; QDISC_HEADER], |_, payload| {
        let kind = payload.get(QDISC_HEADER..).and_then(|rest| attribute(rest, TCA_KIND));
        if let Some(link) = index(payload).and_then(|index| links.get_mut(&index)) {
            link.queue.qdiscs.extend(kind.map(text_value));
        }
    })?;
    Ok(links)
}

/// The interface that a message is about. Both headers have it in the same place.
fn index(payload: &[u8]) -> Option<IfIndex> {
    u32_value(payload.get(4..)?).map(IfIndex)
}

fn link(payload: &[u8]) -> Option<(IfIndex, Link)> {
    let rest = payload.get(LINK_HEADER..)?;
    let number = |kind| attribute(rest, kind).and_then(u32_value);
    let kind = attribute(rest, IFLA_LINKINFO).and_then(|info| attribute(info, IFLA_INFO_KIND));
    let kind = kind.map(text_value).unwrap_or_default();
    let data = attribute(rest, IFLA_LINKINFO).and_then(|info| attribute(info, IFLA_INFO_DATA));
    let mode = data.and_then(|data| attribute(data, IFLA_MACVLAN_MODE)).and_then(u32_value);
    let has_parent = STACKED.contains(&&*kind) && number(IFLA_LINK_NETNSID).is_none();
    let queue = Queue {
        interface: text_value(attribute(rest, IFLA_IFNAME)?),
        frames: number(IFLA_TXQLEN)?,
        mtu: number(IFLA_MTU)?,
        ..Queue::default()
    };
    let link = Link {
        queue,
        has_one_mac: kind == "ipvlan" || (kind == "macvlan" && mode != Some(MACVLAN_MODE_PASSTHRU)),
        kind,
        has_carrier: u32_value(payload.get(8..)?)? & IFF_LOWER_UP != 0,
        master: number(IFLA_MASTER).map(IfIndex),
        parent: number(IFLA_LINK).filter(|_| has_parent).map(IfIndex),
    };
    Some((index(payload)?, link))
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
