//! Parses the kernel's messages. Unknown content is skipped.

use netlink_packet_route::address::{AddressFlags, AddressHeader};
use netlink_packet_route::link::LinkFlags;
use vipd_data::event::routing::Entry;
use vipd_data::event::{Event, KernelAddress, Link};
use vipd_formats::types::{IfIndex, Mac};

use super::PROTO;
use super::attributes::{attributes, ip_value, u32_value};
use super::link::{Interface, RTM_DELLINK, RTM_NEWLINK};
use super::routing::{self, RTM_NEWROUTE, RTM_NEWRULE};
use super::socket::{End, raw_messages};

/// From `linux/netlink.h` and `linux/rtnetlink.h`; the crates do not export them with this type.
const NLMSG_OVERRUN: u16 = 4;
const RTM_NEWADDR: u16 = 20;
pub(super) const RTM_DELADDR: u16 = 21;

/// `linux/if_addr.h`.
const IFA_ADDRESS: u16 = 1;
const IFA_LOCAL: u16 = 2;
const IFA_FLAGS: u16 = 8;
const IFA_PROTO: u16 = 11;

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

/// `None` also for the messages of wireless drivers about their stations, which have no MTU.
fn link(payload: &[u8]) -> Option<Link> {
    let found = Interface::parse(payload)?;
    Some(Link {
        index: found.index,
        name: found.name.into(),
        altnames: found.altnames,
        mac: found.mac,
        up: found.is_operational && found.flags.contains(LinkFlags::Up | LinkFlags::LowerUp),
        has_arp: found.mac != Mac::default() && !found.flags.contains(LinkFlags::Noarp),
        mtu: found.mtu?,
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
    use crate::net::netlink::attributes::Bytes;
    use crate::net::netlink::link::*;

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
