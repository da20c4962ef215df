//! Parses the kernel's messages. Unknown content is skipped.
//!
//! It reads only the necessary attributes, one by one. If a newer kernel changes an attribute, only
//! that one is lost, while `netlink_packet_route::LinkMessage` would refuse the whole message.

use netlink_packet_route::AddressFamily;
use netlink_packet_route::address::{AddressFlags, AddressHeader};
use netlink_packet_route::link::{LinkFlags, LinkHeader};

use crate::core::model::event::{Event, KernelAddress, Link};
use crate::core::model::routing::Entry;
use crate::types::{IfIndex, Mac};

use super::PROTO;
use super::attributes::{attributes, ip_value, u32_value};
use super::routing::{self, RTM_NEWROUTE, RTM_NEWRULE};
use super::socket::{End, raw_messages};

/// From `linux/netlink.h` and `linux/rtnetlink.h`; the crates do not export them with this type.
const NLMSG_OVERRUN: u16 = 4;
pub(super) const RTM_NEWLINK: u16 = 16;
pub(super) const RTM_DELLINK: u16 = 17;
const RTM_NEWADDR: u16 = 20;
pub(super) const RTM_DELADDR: u16 = 21;

/// `linux/if_link.h`.
const IFLA_ADDRESS: u16 = 1;
const IFLA_IFNAME: u16 = 3;
const IFLA_MTU: u16 = 4;
const IFLA_OPERSTATE: u16 = 16;
const IFLA_PROP_LIST: u16 = 52;
const IFLA_ALT_IFNAME: u16 = 53;
/// `linux/if_addr.h`.
const IFA_ADDRESS: u16 = 1;
const IFA_LOCAL: u16 = 2;
const IFA_FLAGS: u16 = 8;
const IFA_PROTO: u16 = 11;
/// From `linux/if.h`: "unknown", which many drivers report, and "up".
const OPERATIONAL: [u8; 2] = [0, 6];

#[derive(Debug)]
pub(super) struct Message {
    /// The sequence number of the request that it answers, or 0.
    pub(super) sequence: u32,
    /// The port of the socket that sent the request, also if this message only reports a change.
    pub(super) port: u32,
    /// `NLM_F_*`.
    pub(super) flags: u16,
    pub(super) body: Body,
}

#[derive(Debug)]
pub(super) enum Body {
    /// The new state of a link or address, or that it was removed.
    Event(Event<'static>),
    /// A route or rule of vipd.
    Entry(Entry),
    /// The answer to a request, or the end of a dump.
    End(End),
    /// Messages were lost.
    Overrun,
    Other,
}

/// The messages in a datagram, up to the first with an invalid length.
pub(super) fn messages(datagram: &[u8]) -> impl Iterator<Item = Message> {
    raw_messages(datagram).map(|buffer| Message {
        sequence: buffer.sequence_number(),
        port: buffer.port_number(),
        flags: buffer.flags(),
        body: body(buffer.message_type(), buffer.payload()),
    })
}

pub(super) fn body(kind: u16, payload: &[u8]) -> Body {
    let event = match kind {
        NLMSG_OVERRUN => return Body::Overrun,
        RTM_NEWROUTE => return routing::route(payload).map_or(Body::Other, Body::Entry),
        RTM_NEWRULE => return routing::rule(payload).map_or(Body::Other, Body::Entry),
        RTM_NEWLINK => link(payload).map(Event::Link),
        RTM_DELLINK => link(payload).map(|link| Event::LinkGone(link.index)),
        RTM_NEWADDR => address(payload).map(|(address, usable)| {
            // If its check for duplicates failed, an address exists but cannot be used.
            if usable { Event::Address(address) } else { Event::AddressGone(address) }
        }),
        RTM_DELADDR => address(payload).map(|(address, _)| Event::AddressGone(address)),
        _ => return End::of(kind, payload).map_or(Body::Other, Body::End),
    };
    event.map_or(Body::Other, Body::Event)
}

/// `None` if the message is not about the interface itself: bridges use the same kind of message
/// for their ports, and wireless drivers for their stations.
fn link(payload: &[u8]) -> Option<Link> {
    let header = LinkHeader::parse(payload).ok()?;
    if header.interface_family != AddressFamily::Unspec {
        return None;
    }
    let (mut name, mut mtu, mut mac, mut operational) = (None, None, Mac::default(), true);
    let mut altnames = Vec::new();
    for (kind, value) in attributes(payload.get(16..)?) {
        match kind {
            IFLA_IFNAME => name = string(value),
            IFLA_PROP_LIST => {
                let names = attributes(value).filter(|(kind, _)| *kind == IFLA_ALT_IFNAME);
                altnames.extend(names.filter_map(|(_, name)| string(name)));
            }
            IFLA_MTU => mtu = u32_value(value),
            IFLA_ADDRESS => mac = value.try_into().map_or(Mac::default(), Mac),
            IFLA_OPERSTATE => operational = OPERATIONAL.iter().any(|state| value == [*state]),
            _ => {}
        }
    }
    Some(Link {
        index: IfIndex(header.index),
        name: name?,
        altnames,
        mac,
        up: operational && header.flags.contains(LinkFlags::Up | LinkFlags::LowerUp),
        has_arp: mac != Mac::default() && !header.flags.contains(LinkFlags::Noarp),
        mtu: mtu?,
    })
}

/// The address, and whether it can be used.
fn address(payload: &[u8]) -> Option<(KernelAddress, bool)> {
    let header = AddressHeader::parse(payload).ok()?;
    let (mut local, mut peer, mut ours) = (None, None, false);
    let mut flags = AddressFlags::from_bits_retain(header.flags.bits().into());
    for (kind, value) in attributes(payload.get(8..)?) {
        match kind {
            // On a point-to-point link, `IFA_ADDRESS` is the peer's address.
            IFA_LOCAL => local = ip_value(value),
            IFA_ADDRESS => peer = ip_value(value),
            IFA_FLAGS => flags = u32_value(value).map_or(flags, AddressFlags::from_bits_retain),
            IFA_PROTO => ours = value == [PROTO],
            _ => {}
        }
    }
    let ip = local.or(peer)?;
    let tentative =
        flags.contains(AddressFlags::Tentative) && !flags.contains(AddressFlags::Optimistic);
    let usable = !tentative && !flags.contains(AddressFlags::Dadfailed);
    let index = IfIndex(header.index);
    Some((KernelAddress { index, ip, prefix: header.prefix_len, ours }, usable))
}

pub(super) fn string(value: &[u8]) -> Option<Box<str>> {
    let text = value.split(|b| *b == 0).next()?;
    Some(String::from_utf8_lossy(text).into())
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use proptest::prelude::*;

    use super::*;
    use crate::io::net::netlink::attributes::Bytes;

    /// A message of `kind`, with a header of 16 or 8 bytes and attributes.
    fn message(kind: u16, header: &[u8], attributes: &[(u16, &[u8])]) -> Vec<u8> {
        let mut payload = header.to_vec();
        for (kind, value) in attributes {
            let length = u16::try_from(value.len() + 4).unwrap();
            payload.extend(length.to_ne_bytes());
            payload.extend(kind.to_ne_bytes());
            payload.extend(*value);
            payload.resize(payload.len().next_multiple_of(4), 0);
        }
        let mut message = u32::try_from(payload.len() + 16).unwrap().to_ne_bytes().to_vec();
        message.extend(kind.to_ne_bytes());
        message.extend([0; 10]);
        message.extend(payload);
        message
    }

    fn link_header(family: u8, flags: u32) -> Vec<u8> {
        let mut header = vec![family, 0, 1, 0];
        header.extend(7u32.to_ne_bytes());
        header.extend(flags.to_ne_bytes());
        header.extend([0; 4]);
        header
    }

    const UP: u32 = 0x1;
    const LOWER_UP: u32 = 0x1_0000;
    const NAMED: [(u16, &[u8]); 3] =
        [(IFLA_IFNAME, b"eth0\0"), (IFLA_MTU, &1500u32.to_ne_bytes()), (IFLA_ADDRESS, &[2; 6])];

    fn only(datagram: &[u8]) -> Option<Event<'static>> {
        let mut all = messages(datagram);
        let first = all.next().unwrap();
        assert!(all.next().is_none());
        let Body::Event(event) = first.body else { return None };
        Some(event)
    }

    #[test]
    fn a_link_is_up_with_carrier_and_an_operational_state() {
        let cases = [
            (UP | LOWER_UP, 6, true),
            (UP | LOWER_UP, 0, true),
            (UP | LOWER_UP, 5, false),
            (UP, 6, false),
            (LOWER_UP, 6, false),
        ];
        for (flags, state, expected) in cases {
            let mut attributes = NAMED.to_vec();
            let state = [state];
            attributes.push((IFLA_OPERSTATE, &state));
            let Some(Event::Link(link)) =
                only(&message(RTM_NEWLINK, &link_header(0, flags), &attributes))
            else {
                panic!("no link");
            };
            assert_eq!(link.up, expected, "flags {flags:#x} state {state:?}");
            assert_eq!((&*link.name, link.mtu, link.mac), ("eth0", 1500, Mac([2; 6])));
        }
    }

    #[test]
    fn a_link_has_its_alternative_names() {
        let names = Bytes::default().text(IFLA_ALT_IFNAME, "enp4s0").text(IFLA_ALT_IFNAME, "lan");
        let mut attributes = NAMED.to_vec();
        attributes.push((IFLA_PROP_LIST | 1 << 15, &names.0));
        let event = only(&message(RTM_NEWLINK, &link_header(0, UP), &attributes));
        let Some(Event::Link(link)) = event else { panic!("no link") };
        assert_eq!(link.altnames, ["enp4s0".into(), "lan".into()]);
    }

    #[test]
    fn a_port_that_leaves_its_bridge_still_exists() {
        let bridge = 7;
        assert!(only(&message(RTM_DELLINK, &link_header(bridge, UP), &NAMED)).is_none());
        assert!(matches!(
            only(&message(RTM_DELLINK, &link_header(0, UP), &NAMED)),
            Some(Event::LinkGone(IfIndex(7)))
        ));
    }

    #[test]
    fn a_partial_message_of_a_wireless_driver_is_skipped() {
        assert!(only(&message(RTM_NEWLINK, &link_header(0, UP), &NAMED[..1])).is_none());
    }

    fn usable(family: u8, flags: u32, attributes: &[(u16, &[u8])]) -> Option<KernelAddress> {
        let mut header = vec![family, 24, 0, 0];
        header.extend(7u32.to_ne_bytes());
        let flags = flags.to_ne_bytes();
        let mut attributes = attributes.to_vec();
        attributes.push((8, &flags));
        let event = only(&message(RTM_NEWADDR, &header, &attributes)).unwrap();
        if let Event::Address(address) = event {
            return Some(address);
        }
        assert!(matches!(event, Event::AddressGone(_)));
        None
    }

    #[test]
    fn on_a_point_to_point_link_the_local_address_is_used() {
        let attributes: [(u16, &[u8]); 3] =
            [(1, &[10, 0, 0, 2]), (2, &[10, 0, 0, 1]), (11, &[PROTO])];
        let found = usable(2, 0, &attributes).unwrap();
        assert_eq!(found.ip, IpAddr::from([10, 0, 0, 1]));
        assert_eq!((found.index, found.prefix, found.ours), (IfIndex(7), 24, true));
        assert!(!usable(2, 0, &attributes[..2]).unwrap().ours);
    }

    #[test]
    fn an_address_is_reported_only_while_it_can_be_used() {
        let attributes: [(u16, &[u8]); 1] = [(1, &[0xfe; 16])];
        let usable = |flags| usable(10, flags, &attributes).is_some();
        assert!(usable(0x80));
        assert!(!usable(0x40), "tentative");
        assert!(usable(0x44), "optimistic");
        assert!(!usable(0x08), "a duplicate");
    }

    proptest! {
        #[test]
        fn parsing_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            messages(&bytes).for_each(drop);
        }

        #[test]
        fn any_payload_gives_one_message(
            kind in prop::sample::select(vec![2u16, 3, 16, 17, 20, 21]),
            payload in prop::collection::vec(any::<u8>(), 0..100),
        ) {
            prop_assert_eq!(messages(&message(kind, &payload, &[])).count(), 1);
        }

        #[test]
        fn any_attributes_give_one_message(
            kind in prop::sample::select(vec![16u16, 20]),
            header in prop::collection::vec(any::<u8>(), 16),
            attributes in prop::collection::vec(
                (0u16..60, prop::collection::vec(any::<u8>(), 0..20)), 0..6),
        ) {
            let attributes: Vec<_> = attributes.iter().map(|(k, v)| (*k, &v[..])).collect();
            prop_assert_eq!(messages(&message(kind, &header, &attributes)).count(), 1);
        }
    }
}
