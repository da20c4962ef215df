//! Writes the messages of vipd.

use std::net::IpAddr;

use crate::types::Family;

use super::{
    CAPABILITIES, EXTENDED, GRACEFUL_RESTART, HEADER, KEEPALIVE, LONG_AS, MARKER, MULTIPROTOCOL,
    NOTIFICATION, Notification, OPEN, Open, ROUTE_REFRESH, UNICAST, UPDATE, VERSION, afi,
};

/// Stands for an AS number that does not fit into two bytes.
const AS_TRANS: u16 = 23_456;
const AS_SEQUENCE: u8 = 2;
const DEFAULT_PREFERENCE: u32 = 100;
/// So many IPv6 addresses fit into a message with all attributes.
const ROUTES_PER_MESSAGE: usize = 200;

// The flags and the type of each attribute.
const ORIGIN: [u8; 2] = [0x40, 1];
const AS_PATH: [u8; 2] = [0x40, 2];
const NEXT_HOP: [u8; 2] = [0x40, 3];
const MED: [u8; 2] = [0x80, 4];
const LOCAL_PREF: [u8; 2] = [0x40, 5];
const COMMUNITIES: [u8; 2] = [0xc0, 8];
const MP_REACH: [u8; 2] = [0x80, 14];
const MP_UNREACH: [u8; 2] = [0x80, 15];
const AS4_PATH: [u8; 2] = [0xc0, 17];
const LARGE_COMMUNITIES: [u8; 2] = [0xc0, 32];

/// A tag on a route, for the policies of routers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Community {
    /// An AS number and a value (RFC 1997).
    Standard([u16; 2]),
    /// An AS number and two values (RFC 8092).
    Large([u32; 3]),
}

impl Community {
    /// How many a route may have.
    pub const MOST: usize = 32;
}

/// The attributes of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Path<'a> {
    /// The sender's AS number; `None` in an internal session.
    pub asn: Option<u32>,
    /// Whether the router understands 4-byte AS numbers.
    pub has_long_as: bool,
    /// Where packets shall go, in the family of the route.
    pub next_hop: IpAddr,
    /// Of the routes from one AS, the one with the lowest value wins.
    pub med: u32,
    /// At most [`Community::MOST`], and none twice.
    pub communities: &'a [Community],
}

fn length(bytes: usize) -> [u8; 2] {
    u16::try_from(bytes).expect("no message is longer than 4096 bytes").to_be_bytes()
}

fn message(kind: u8, parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    [&MARKER[..], &length(HEADER + body.len()), &[kind], &body].concat()
}

fn short_as(asn: u32) -> [u8; 2] {
    u16::try_from(asn).unwrap_or(AS_TRANS).to_be_bytes()
}

/// An OPEN. With `is_resuming`, the router keeps the routes of the last session until
/// [`end_of_routes`].
pub fn open(own: &Open, is_resuming: bool) -> Vec<u8> {
    let tagged = |tag: u8, value: &[u8]| [&[tag, length(value.len())[1]], value].concat();
    let families = own.families.iter().map(|family| afi(*family));
    let mut all = tagged(ROUTE_REFRESH, &[]);
    all.extend(families.clone().flat_map(|afi| tagged(MULTIPROTOCOL, &[0, afi, 0, UNICAST])));
    if own.has_long_as {
        all.extend(tagged(LONG_AS, &own.asn.to_be_bytes()));
    }
    if let Some([high, low]) = own.restart_time.map(u16::to_be_bytes) {
        // Both "restarted" and "forwarding state preserved" are the highest bit of their byte.
        let flag = u8::from(is_resuming) << 7;
        let mut value = vec![flag | high, low];
        value.extend(families.flat_map(|afi| [0, afi, UNICAST, flag]));
        all.extend(tagged(GRACEFUL_RESTART, &value));
    }
    let parameters = tagged(CAPABILITIES, &all);
    let (hold_time, id) = (own.hold_time.to_be_bytes(), own.id.to_be_bytes());
    message(
        OPEN,
        &[
            &[VERSION],
            &short_as(own.asn),
            &hold_time,
            &id,
            &length(parameters.len())[1..],
            &parameters,
        ],
    )
}

/// A KEEPALIVE.
pub fn keepalive() -> Vec<u8> {
    message(KEEPALIVE, &[])
}

/// A NOTIFICATION.
pub fn notification(why: &Notification) -> Vec<u8> {
    message(NOTIFICATION, &[&[why.code.0, why.code.1], &why.data])
}

fn attribute([flags, kind]: [u8; 2], parts: &[&[u8]]) -> Vec<u8> {
    let value = parts.concat();
    match length(value.len()) {
        [0, low] => [&[flags, kind, low][..], &value].concat(),
        [high, low] => [&[flags | EXTENDED, kind, high, low][..], &value].concat(),
    }
}

fn update(withdrawn: &[u8], attributes: &[u8], routes: &[u8]) -> Vec<u8> {
    message(
        UPDATE,
        &[&length(withdrawn.len()), withdrawn, &length(attributes.len()), attributes, routes],
    )
}

fn prefixes(addresses: &[IpAddr]) -> Vec<u8> {
    let prefix = |ip: &IpAddr| match ip {
        IpAddr::V4(ip) => [&[32][..], &ip.octets()].concat(),
        IpAddr::V6(ip) => [&[128][..], &ip.octets()].concat(),
    };
    addresses.iter().flat_map(prefix).collect()
}

/// The UPDATEs that announce `addresses`, which have the family of the next hop.
pub fn announce(path: &Path<'_>, addresses: &[IpAddr]) -> Vec<u8> {
    let sequence = |kind, asn: &[u8]| attribute(kind, &[&[AS_SEQUENCE, 1], asn]);
    let mut all = attribute(ORIGIN, &[&[0]]);
    all.extend(match path.asn {
        Some(asn) if path.has_long_as => sequence(AS_PATH, &asn.to_be_bytes()),
        Some(asn) => sequence(AS_PATH, &short_as(asn)),
        None => attribute(AS_PATH, &[]),
    });
    if let IpAddr::V4(next_hop) = path.next_hop {
        all.extend(attribute(NEXT_HOP, &[&next_hop.octets()]));
    }
    all.extend(attribute(MED, &[&path.med.to_be_bytes()]));
    if path.asn.is_none() {
        all.extend(attribute(LOCAL_PREF, &[&DEFAULT_PREFERENCE.to_be_bytes()]));
    }
    let (mut standard, mut large) = (Vec::new(), Vec::new());
    for community in path.communities {
        match community {
            Community::Standard(parts) => standard.extend(parts.map(u16::to_be_bytes)),
            Community::Large(parts) => large.extend(parts.map(u32::to_be_bytes)),
        }
    }
    if !standard.is_empty() {
        all.extend(attribute(COMMUNITIES, &[standard.as_flattened()]));
    }
    if let Some(asn @ 65_536..) = path.asn
        && !path.has_long_as
    {
        all.extend(sequence(AS4_PATH, &asn.to_be_bytes()));
    }
    if !large.is_empty() {
        all.extend(attribute(LARGE_COMMUNITIES, &[large.as_flattened()]));
    }
    let one = |routes: Vec<u8>| match path.next_hop {
        IpAddr::V4(_) => update(&[], &all, &routes),
        IpAddr::V6(next_hop) => {
            // It comes first (RFC 7606 §5.1).
            let reach = attribute(
                MP_REACH,
                &[&[0, afi(Family::V6), UNICAST, 16], &next_hop.octets(), &[0], &routes],
            );
            update(&[], &[&reach[..], &all].concat(), &[])
        }
    };
    addresses.chunks(ROUTES_PER_MESSAGE).map(prefixes).flat_map(one).collect()
}

/// The UPDATEs that withdraw `addresses`.
pub fn withdraw(family: Family, addresses: &[IpAddr]) -> Vec<u8> {
    addresses
        .chunks(ROUTES_PER_MESSAGE)
        .flat_map(|some| withdrawal(family, &prefixes(some)))
        .collect()
}

/// The End-of-RIB marker: the router may drop the routes of an earlier session.
pub fn end_of_routes(family: Family) -> Vec<u8> {
    withdrawal(family, &[])
}

fn withdrawal(family: Family, routes: &[u8]) -> Vec<u8> {
    match family {
        Family::V4 => update(routes, &[], &[]),
        Family::V6 => {
            update(&[], &attribute(MP_UNREACH, &[&[0, afi(family), UNICAST], routes]), &[])
        }
    }
}
