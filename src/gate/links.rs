//! Lists the interfaces that need the gate.

use std::io;

use netlink_sys::protocols::NETLINK_ROUTE;

use crate::io::net::netlink::attributes::{attribute, attributes, text_value, u32_value};
use crate::io::net::netlink::socket::NetlinkSocket;
use crate::types::IfIndex;

// linux/rtnetlink.h, linux/if_link.h
const RTM_NEWLINK: u16 = 16;
const RTM_GETLINK: u16 = 18;
const HEADER: usize = 16;
const IFLA_IFNAME: u16 = 3;
const IFLA_LINKINFO: u16 = 18;
const IFLA_INFO_SLAVE_KIND: u16 = 4;
/// Interfaces that take over the frames of their ports: a frame for this host also passes the upper
/// interface, and other frames do not matter. A VRF does not take frames over.
const UPPER_KINDS: [&[u8]; 5] = [b"bridge", b"bond", b"team", b"openvswitch", b"hsr"];

/// The properties of an interface that matter to the gate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GateLink {
    /// Its index, which is unique while the host is up.
    pub index: IfIndex,
    /// Its name, for messages.
    pub name: Box<str>,
    /// Whether it needs no gate, because it is a port of a bridge or a similar interface.
    pub skip: bool,
}

impl GateLink {
    /// Parses a message about an interface (`RTM_NEWLINK`, without the netlink header).
    ///
    /// `None` for other messages, including those of bridges about their ports.
    pub fn from_message(payload: &[u8]) -> Option<Self> {
        let (family, index) = (payload.first()?, u32_value(payload.get(4..)?)?);
        let rest = payload.get(HEADER..)?;
        let name = text_value(attribute(rest, IFLA_IFNAME)?).into();
        let kinds = attribute(rest, IFLA_LINKINFO).into_iter().flat_map(attributes);
        let skip = kinds
            .filter(|(kind, _)| *kind == IFLA_INFO_SLAVE_KIND)
            .any(|(_, of)| UPPER_KINDS.contains(&of.strip_suffix(&[0]).unwrap_or(of)));
        (*family == 0).then_some(Self { index: IfIndex(index), name, skip })
    }
}

/// Lists all interfaces in the network namespace of the calling thread.
///
/// # Errors
/// The kernel refused.
pub fn list_links() -> io::Result<Vec<GateLink>> {
    let mut found = Vec::new();
    NetlinkSocket::open(NETLINK_ROUTE)?.dump(RTM_GETLINK, &[0; HEADER], |kind, payload| {
        if kind == RTM_NEWLINK {
            found.extend(GateLink::from_message(payload));
        }
    })?;
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::net::netlink::attributes::Bytes;

    fn message(family: u8, port_of: Option<&str>) -> Vec<u8> {
        let mut bytes = vec![0; HEADER];
        bytes[0] = family;
        bytes[4] = 7;
        let bytes = Bytes(bytes).text(IFLA_IFNAME, "eth0");
        match port_of {
            Some(kind) => {
                let info = Bytes::default().text(1, "veth").text(IFLA_INFO_SLAVE_KIND, kind);
                bytes.nest(IFLA_LINKINFO, &info).0
            }
            None => bytes.0,
        }
    }

    #[test]
    fn ports_are_skipped_except_those_of_a_vrf() {
        let link = |skip| GateLink { index: IfIndex(7), name: "eth0".into(), skip };
        assert_eq!(GateLink::from_message(&message(0, None)), Some(link(false)));
        assert_eq!(GateLink::from_message(&message(0, Some("vrf"))), Some(link(false)));
        for kind in ["bridge", "bond", "team", "openvswitch", "hsr"] {
            assert_eq!(GateLink::from_message(&message(0, Some(kind))), Some(link(true)));
        }
    }

    #[test]
    fn other_messages_are_ignored() {
        assert_eq!(
            GateLink::from_message(&message(7, None)),
            None,
            "a bridge's message about its port"
        );
        let complete = message(0, Some("bridge"));
        for length in 0..=HEADER {
            assert_eq!(GateLink::from_message(&complete[..length]), None);
        }
    }
}
