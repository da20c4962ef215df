//! Parses the kernel's messages about network interfaces.
//!
//! It reads only the necessary attributes, one by one. If a newer kernel changes an attribute, only
//! that one is lost, while `netlink_packet_route::LinkMessage` would refuse the whole message.

use std::io;

use netlink_packet_route::AddressFamily;
use netlink_packet_route::link::{LinkFlags, LinkHeader};
use netlink_sys::protocols::NETLINK_ROUTE;
use vipd_formats::types::{IfIndex, Mac};

use super::attributes::{attribute, attributes, text_value, u32_value};
use super::socket::NetlinkSocket;

// linux/rtnetlink.h
pub(super) const RTM_NEWLINK: u16 = 16;
pub(super) const RTM_DELLINK: u16 = 17;
const RTM_GETLINK: u16 = 18;
pub(crate) const HEADER: usize = 16;

// linux/if_link.h
pub(super) const IFLA_ADDRESS: u16 = 1;
pub(crate) const IFLA_IFNAME: u16 = 3;
pub(super) const IFLA_MTU: u16 = 4;
const IFLA_LINK: u16 = 5;
const IFLA_MASTER: u16 = 10;
const IFLA_TXQLEN: u16 = 13;
pub(super) const IFLA_OPERSTATE: u16 = 16;
pub(crate) const IFLA_LINKINFO: u16 = 18;
const IFLA_LINK_NETNSID: u16 = 37;
pub(super) const IFLA_PROP_LIST: u16 = 52;
pub(super) const IFLA_ALT_IFNAME: u16 = 53;
const IFLA_INFO_KIND: u16 = 1;
const IFLA_INFO_DATA: u16 = 2;
pub(crate) const IFLA_INFO_SLAVE_KIND: u16 = 4;
const IFLA_MACVLAN_MODE: u16 = 1;
const MACVLAN_MODE_PASSTHRU: u32 = 8;

// linux/if.h
const IF_OPER_UNKNOWN: u8 = 0;
const IF_OPER_UP: u8 = 6;

/// The driver of an interface, as far as vipd treats it differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Bond,
    Bridge,
    Dummy,
    Hsr,
    Ipvlan,
    Macvlan,
    OpenVswitch,
    Team,
    Tun,
    Veth,
    Vlan,
    Vrf,
    Other,
}

impl Kind {
    fn parse(name: Option<&[u8]>) -> Self {
        match text_value(name.unwrap_or_default()).as_str() {
            "bond" => Self::Bond,
            "bridge" => Self::Bridge,
            "dummy" => Self::Dummy,
            "hsr" => Self::Hsr,
            "ipvlan" => Self::Ipvlan,
            "macvlan" => Self::Macvlan,
            "openvswitch" => Self::OpenVswitch,
            "team" => Self::Team,
            "tun" => Self::Tun,
            "veth" => Self::Veth,
            "vlan" => Self::Vlan,
            "vrf" => Self::Vrf,
            _ => Self::Other,
        }
    }
}

/// What a link message says about an interface.
#[derive(Debug)]
pub(crate) struct Interface {
    pub(crate) index: IfIndex,
    pub(crate) name: String,
    pub(crate) altnames: Vec<Box<str>>,
    pub(crate) flags: LinkFlags,
    pub(crate) is_operational: bool,
    /// All zeros if it has no Ethernet address.
    pub(crate) mac: Mac,
    pub(crate) mtu: Option<u32>,
    pub(crate) queue_length: Option<u32>,
    pub(crate) kind: Kind,
    /// Whether it can receive only the frames for its own MAC address.
    pub(crate) has_one_mac: bool,
    /// The bridge, bond or VRF that it belongs to.
    pub(crate) master: Option<IfIndex>,
    pub(crate) master_kind: Kind,
    /// The interface through which a VLAN or a similar interface sends, if it is in this namespace.
    pub(crate) parent: Option<IfIndex>,
}

impl Interface {
    /// Parses a message without its netlink header. `None` if it is not about the interface itself:
    /// bridges use the same kind of message for their ports.
    pub(crate) fn parse(payload: &[u8]) -> Option<Self> {
        let rest = payload.get(HEADER..)?;
        let header = LinkHeader::parse(payload).ok()?;
        if header.interface_family != AddressFamily::Unspec {
            return None;
        }
        let bytes = |name| attribute(rest, name).unwrap_or_default();
        let number = |name| u32_value(bytes(name));
        let info = |name| attribute(bytes(IFLA_LINKINFO), name);

        let kind = Kind::parse(info(IFLA_INFO_KIND));
        let mode = info(IFLA_INFO_DATA).and_then(|data| attribute(data, IFLA_MACVLAN_MODE));
        let is_passthru = mode.and_then(u32_value) == Some(MACVLAN_MODE_PASSTHRU);
        let has_parent = matches!(kind, Kind::Vlan | Kind::Macvlan | Kind::Ipvlan)
            && number(IFLA_LINK_NETNSID).is_none();
        let altnames = attributes(bytes(IFLA_PROP_LIST)).filter(|(of, _)| *of == IFLA_ALT_IFNAME);
        Some(Self {
            index: IfIndex(header.index),
            name: text_value(attribute(rest, IFLA_IFNAME)?),
            altnames: altnames.map(|(_, name)| text_value(name).into()).collect(),
            flags: header.flags,
            // Many drivers report "unknown" while they work.
            is_operational: matches!(bytes(IFLA_OPERSTATE), [] | [IF_OPER_UNKNOWN | IF_OPER_UP]),
            mac: bytes(IFLA_ADDRESS).try_into().map_or(Mac::default(), Mac),
            mtu: number(IFLA_MTU),
            queue_length: number(IFLA_TXQLEN),
            kind,
            has_one_mac: kind == Kind::Ipvlan || (kind == Kind::Macvlan && !is_passthru),
            master: number(IFLA_MASTER).map(IfIndex),
            master_kind: Kind::parse(info(IFLA_INFO_SLAVE_KIND)),
            parent: if has_parent { number(IFLA_LINK).map(IfIndex) } else { None },
        })
    }

    /// Lists all interfaces in the network namespace of the calling thread.
    pub(crate) fn list() -> io::Result<Vec<Self>> {
        let mut found = Vec::new();
        NetlinkSocket::open(NETLINK_ROUTE)?.dump(RTM_GETLINK, &[0; HEADER], |kind, payload| {
            if kind == RTM_NEWLINK {
                found.extend(Self::parse(payload));
            }
        })?;
        Ok(found)
    }

    /// Its VRF, if it is one or belongs to one.
    pub(crate) fn vrf(&self) -> Option<IfIndex> {
        match (self.kind, self.master_kind) {
            (Kind::Vrf, _) => Some(self.index),
            (_, Kind::Vrf) => self.master,
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::attributes::Bytes;
    use super::*;

    fn message(kind: &str, master_kind: &str) -> Bytes {
        let info =
            Bytes::default().text(IFLA_INFO_KIND, kind).text(IFLA_INFO_SLAVE_KIND, master_kind);
        Bytes(vec![0; HEADER])
            .text(IFLA_IFNAME, "eth0")
            .with(IFLA_LINK, &2_u32.to_ne_bytes())
            .with(IFLA_MASTER, &3_u32.to_ne_bytes())
            .nest(IFLA_LINKINFO, &info)
    }

    #[test]
    fn a_vrf_and_its_members_are_in_the_vrf() {
        let vrf = |kind, master| Interface::parse(&message(kind, master).0).unwrap().vrf();
        assert_eq!(vrf("vrf", ""), Some(IfIndex(0)));
        assert_eq!(vrf("veth", "vrf"), Some(IfIndex(3)));
        assert_eq!(vrf("veth", "bond"), None);
    }

    #[test]
    fn a_peer_or_an_interface_of_another_namespace_is_no_parent() {
        let parent = |message: Bytes| Interface::parse(&message.0).unwrap().parent;
        assert_eq!(parent(message("vlan", "")), Some(IfIndex(2)));
        assert_eq!(parent(message("veth", "")), None);
        assert_eq!(parent(message("vlan", "").with(IFLA_LINK_NETNSID, &[0; 4])), None);
    }
}
