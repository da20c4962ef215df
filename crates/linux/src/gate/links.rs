//! Lists the interfaces that need the gate.

use std::io;

use vipd_formats::types::IfIndex;

use crate::net::netlink::link::{Interface, Kind};

/// Interfaces that take over the frames of their ports: a frame for this host also passes the upper
/// interface, and other frames do not matter. A VRF does not take frames over.
const UPPER_KINDS: [Kind; 5] = [Kind::Bridge, Kind::Bond, Kind::Team, Kind::OpenVswitch, Kind::Hsr];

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
    fn new(interface: Interface) -> Self {
        let skip = UPPER_KINDS.contains(&interface.master_kind);
        Self { index: interface.index, name: interface.name.into(), skip }
    }
}

/// Lists all interfaces in the network namespace of the calling thread.
///
/// # Errors
/// The kernel refused.
pub fn list_links() -> io::Result<Vec<GateLink>> {
    Ok(Interface::list()?.into_iter().map(GateLink::new).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::netlink::attributes::Bytes;
    use crate::net::netlink::link::*;

    fn parse(payload: &[u8]) -> Option<GateLink> {
        Interface::parse(payload).map(GateLink::new)
    }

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
        assert_eq!(parse(&message(0, None)), Some(link(false)));
        assert_eq!(parse(&message(0, Some("vrf"))), Some(link(false)));
        for kind in ["bridge", "bond", "team", "openvswitch", "hsr"] {
            assert_eq!(parse(&message(0, Some(kind))), Some(link(true)));
        }
    }

    #[test]
    fn other_messages_are_ignored() {
        assert_eq!(parse(&message(7, None)), None, "a bridge's message about its port");
        let complete = message(0, Some("bridge"));
        for length in 0..=HEADER {
            assert_eq!(parse(&complete[..length]), None);
        }
    }
}
