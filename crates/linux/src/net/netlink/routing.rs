//! Lists, adds and deletes vipd's own routes and policy rules, and reports when they may have
//! changed.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::route::{
    RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteProtocol, RouteScope, RouteType,
};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use vipd_data::event::Failure;
use vipd_data::event::routing::{Change, Entry, Present, Route, Rule};
use vipd_formats::config::{Net, RouteKind};
use vipd_formats::types::{Family, IfIndex, Instant};

use crate::system::clock;

use super::PROTO;
use super::attributes::{attributes, ip_value, u32_value};
use super::link::{RTM_DELLINK, RTM_NEWLINK};
use super::parse::{Body, RTM_DELADDR, string};
use super::requests::Requests;
use super::socket::{NetlinkSocket, raw_messages};

/// `linux/rtnetlink.h`.
pub(super) const RTM_NEWROUTE: u16 = 24;
const RTM_DELROUTE: u16 = 25;
pub(super) const RTM_NEWRULE: u16 = 32;
const RTM_DELRULE: u16 = 33;

const RTA_DST: u16 = 1;
const RTA_OIF: u16 = 4;
const RTA_GATEWAY: u16 = 5;
const RTA_PRIORITY: u16 = 6;
const RTA_PREFSRC: u16 = 7;
const RTA_MULTIPATH: u16 = 9;
const RTA_TABLE: u16 = 15;
/// The gateway is on the link, whatever the routes say.
const RTNH_F_ONLINK: u32 = 4;
/// `linux/fib_rules.h`.
const FRA_DST: u16 = 1;
const FRA_SRC: u16 = 2;
const FRA_IIFNAME: u16 = 3;
const FRA_PRIORITY: u16 = 6;
const FRA_FWMARK: u16 = 10;
const FRA_TABLE: u16 = 15;
const FRA_PROTOCOL: u16 = 21;

/// `RTMGRP_LINK | RTMGRP_IPV4_IFADDR | RTMGRP_IPV4_ROUTE | RTMGRP_IPV4_RULE | RTMGRP_IPV6_IFADDR |
/// RTMGRP_IPV6_ROUTE`, and the bit of `RTNLGRP_IPV6_RULE`. Links and addresses are included because
/// the kernel deletes their IPv4 routes without a message.
const GROUPS: u32 = 0x1 | 0x10 | 0x40 | 0x80 | 0x100 | 0x400 | 0x4_0000;
const RECEIVE_BUFFER: usize = 1 << 20;

/// Reports that routes or rules of vipd may have changed.
#[derive(Debug)]
pub struct Changes {
    socket: NetlinkSocket,
    /// After an overflow, the kernel silently drops all messages until the queue is empty.
    is_losing: bool,
}

impl Changes {
    /// Opens the socket.
    ///
    /// # Errors
    /// No netlink sockets are allowed or available.
    pub fn open() -> io::Result<Self> {
        let socket = NetlinkSocket::subscribe(GROUPS, RECEIVE_BUFFER)?;
        Ok(Self { socket, is_losing: false })
    }

    /// Reads all waiting messages. Returns whether there is a reason to list the routes and rules
    /// again.
    pub fn drain(&mut self) -> Reason {
        let was_losing = std::mem::take(&mut self.is_losing);
        let mut reason = if was_losing { Reason::Lost } else { Reason::None };
        loop {
            match self.socket.receive() {
                Ok(datagram) => reason = reason.max(reason_in(datagram)),
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => return reason,
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                // Messages were lost or cannot be read, so anything may have changed.
                Err(_) => {
                    self.is_losing = true;
                    return Reason::Lost;
                }
            }
        }
    }
}

impl AsFd for Changes {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// Why to list the routes and rules again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// Nothing relevant changed.
    None,
    /// A route or rule of vipd changed.
    Ours,
    /// A link or an address changed, and the kernel may have deleted its routes; or messages were
    /// lost.
    Lost,
}

/// The reason in a datagram.
fn reason_in(datagram: &[u8]) -> Reason {
    let all = raw_messages(datagram).map(|buffer| {
        let payload = buffer.payload();
        match buffer.message_type() {
            RTM_NEWLINK | RTM_DELLINK | RTM_DELADDR => Reason::Lost,
            RTM_NEWROUTE | RTM_DELROUTE if payload.get(5) == Some(&PROTO) => Reason::Ours,
            // The kernel does not report the route that this one has replaced.
            RTM_NEWROUTE if buffer.flags() & NLM_F_REPLACE != 0 => Reason::Ours,
            RTM_NEWRULE | RTM_DELRULE if has_mark(payload) => Reason::Ours,
            _ => Reason::None,
        }
    });
    all.max().unwrap_or(Reason::None)
}

/// A socket for requests. Each call waits for the kernel's network lock.
#[derive(Debug)]
pub struct Routing(Requests);

impl Routing {
    /// Opens the socket.
    ///
    /// # Errors
    /// No netlink sockets are allowed or available.
    pub fn open() -> io::Result<Self> {
        let requests = Requests::open()?;
        // Kernels before 4.20 do not filter; then the parser skips what is not vipd's.
        let _ = requests.socket.inner().set_netlink_get_strict_chk(true);
        Ok(Self(requests))
    }

    /// Lists all routes and rules with vipd's mark.
    ///
    /// # Errors
    /// The kernel refuses, or does not answer within `limit`.
    pub fn list(&mut self, limit: Duration) -> io::Result<Present> {
        let deadline = clock::now() + limit;
        let mut seen = Present::new();
        for family in [AddressFamily::Inet, AddressFamily::Inet6] {
            let mut route = RouteMessage::default();
            route.header.address_family = family;
            route.header.protocol = RouteProtocol::Other(PROTO);
            self.dump(&RouteNetlinkMessage::GetRoute(route), deadline, &mut seen)?;
            let mut rule = RuleMessage::default();
            rule.header.family = family;
            self.dump(&RouteNetlinkMessage::GetRule(rule), deadline, &mut seen)?;
        }
        Ok(seen)
    }

    fn dump(
        &mut self,
        what: &RouteNetlinkMessage,
        deadline: Instant,
        seen: &mut Present,
    ) -> io::Result<()> {
        let mut keep = |body| {
            if let Body::Entry(entry) = body {
                seen.insert(entry);
            }
        };
        match self.0.dump(what, deadline, &mut keep)? {
            // A kernel without IPv6 or without policy rules has none.
            0 | libc::EOPNOTSUPP | libc::EAFNOSUPPORT | libc::ENOENT => Ok(()),
            errno => Err(io::Error::from_raw_os_error(errno)),
        }
    }

    /// Makes `changes` in order. Returns the result of each, and waits at most `limit` for the
    /// answers.
    ///
    /// Deleting something that does not exist is a success.
    pub fn apply(&mut self, changes: &[Change], limit: Duration) -> Vec<Result<(), Failure>> {
        let deadline = clock::now() + limit;
        let mut all = Vec::new();
        for batch in changes.chunks(super::BATCH) {
            let requests = batch.iter().map(|change| match change {
                Change::Add(entry) => (NLM_F_CREATE | NLM_F_EXCL, add(entry)),
                Change::Delete(entry) => (0, delete(entry)),
            });
            let results = self.0.exchange(requests.collect(), deadline);
            let gone = |change: &Change, result: &Result<(), Failure>| {
                const GONE: [i32; 3] = [libc::ESRCH, libc::ENOENT, libc::ENODEV];
                matches!((change, result), (Change::Delete(_), Err(Failure::Errno(errno)))
                    if GONE.contains(errno))
            };
            let answered = batch.iter().zip(results);
            all.extend(answered.map(|(change, r)| if gone(change, &r) { Ok(()) } else { r }));
        }
        all
    }
}

fn add(entry: &Entry) -> RouteNetlinkMessage {
    match entry {
        Entry::Route(r) => RouteNetlinkMessage::NewRoute(route_message(r)),
        Entry::Rule(r) => RouteNetlinkMessage::NewRule(rule_message(r)),
    }
}

/// The message contains vipd's mark, so it cannot delete another program's entry.
fn delete(entry: &Entry) -> RouteNetlinkMessage {
    match entry {
        Entry::Route(r) => RouteNetlinkMessage::DelRoute(route_message(r)),
        Entry::Rule(r) => RouteNetlinkMessage::DelRule(rule_message(r)),
    }
}

fn family_of(family: Family) -> AddressFamily {
    match family {
        Family::V4 => AddressFamily::Inet,
        Family::V6 => AddressFamily::Inet6,
    }
}

fn route_message(route: &Route) -> RouteMessage {
    let Route { table, to, metric, kind, via, onlink, index: IfIndex(index), source } = *route;
    let mut message = RouteMessage::default();
    let link = kind.is_unicast() && via.is_none() && to.ip.is_ipv4();
    message.header = RouteHeader {
        address_family: family_of(to.family()),
        destination_prefix_length: to.prefix,
        protocol: RouteProtocol::Other(PROTO),
        scope: if link { RouteScope::Link } else { RouteScope::Universe },
        kind: match kind {
            RouteKind::Unicast => RouteType::Unicast,
            RouteKind::Blackhole => RouteType::BlackHole,
            RouteKind::Unreachable => RouteType::Unreachable,
            RouteKind::Prohibit => RouteType::Prohibit,
        },
        flags: if onlink { RouteFlags::Onlink } else { RouteFlags::empty() },
        ..RouteHeader::default()
    };
    let attributes = &mut message.attributes;
    if to.prefix > 0 {
        attributes.push(RouteAttribute::Destination(to.ip.into()));
    }
    attributes.push(RouteAttribute::Table(table));
    if kind.is_unicast() {
        attributes.push(RouteAttribute::Oif(index));
    }
    attributes.push(RouteAttribute::Priority(metric));
    attributes.extend(via.map(|via| RouteAttribute::Gateway(via.into())));
    attributes.extend(source.map(|source| RouteAttribute::PrefSource(source.into())));
    message
}

fn rule_message(rule: &Rule) -> RuleMessage {
    let mut message = RuleMessage::default();
    message.header.family = family_of(rule.family);
    message.header.action = RuleAction::ToTable;
    message.header.src_len = rule.from.map_or(0, |net| net.prefix);
    message.header.dst_len = rule.to.map_or(0, |net| net.prefix);
    let attributes = &mut message.attributes;
    attributes.push(RuleAttribute::Priority(rule.priority));
    attributes.push(RuleAttribute::Table(rule.table));
    attributes.push(RuleAttribute::Protocol(RouteProtocol::Other(PROTO)));
    attributes.extend(rule.from.map(|net| RuleAttribute::Source(net.ip)));
    attributes.extend(rule.to.map(|net| RuleAttribute::Destination(net.ip)));
    attributes.extend(rule.interface.as_deref().map(|i| RuleAttribute::Iifname(i.to_owned())));
    attributes.extend(rule.fwmark.map(RuleAttribute::FwMark));
    message
}

/// The fields that route and rule messages have in common: family, prefix lengths of destination
/// and source, and table.
struct Header {
    family: Family,
    to: u8,
    from: u8,
    table: u8,
}

fn header(payload: &[u8]) -> Option<(Header, &[u8])> {
    let [family, to, from, _, table, ..] = *payload.first_chunk::<12>()?;
    let family = match i32::from(family) {
        libc::AF_INET => Family::V4,
        libc::AF_INET6 => Family::V6,
        _ => return None,
    };
    Some((Header { family, to, from, table }, payload.get(12..)?))
}

/// Reads a route with vipd's mark and at most one next hop.
pub(super) fn route(payload: &[u8]) -> Option<Entry> {
    let (head, rest) = header(payload)?;
    let [_, _, _, _, _, protocol, _, kind, flags @ ..] = *payload.first_chunk::<12>()?;
    if protocol != PROTO {
        return None;
    }
    let kind = match kind {
        libc::RTN_UNICAST => RouteKind::Unicast,
        libc::RTN_BLACKHOLE => RouteKind::Blackhole,
        libc::RTN_UNREACHABLE => RouteKind::Unreachable,
        libc::RTN_PROHIBIT => RouteKind::Prohibit,
        _ => return None,
    };
    let onlink = u32::from_ne_bytes(flags) & RTNH_F_ONLINK != 0;
    let mut to = Net::all(head.family).ip;
    let (mut table, mut metric, mut index) = (u32::from(head.table), 0, None);
    let (mut via, mut source) = (None, None);
    for (kind, value) in attributes(rest) {
        match kind {
            RTA_DST => to = ip_value(value)?,
            RTA_OIF => index = Some(IfIndex(u32_value(value)?)),
            RTA_GATEWAY => via = Some(ip_value(value)?),
            RTA_PRIORITY => metric = u32_value(value)?,
            RTA_PREFSRC => source = Some(ip_value(value)?),
            RTA_TABLE => table = u32_value(value)?,
            RTA_MULTIPATH => return None,
            _ => {}
        }
    }
    let to = Net { ip: to, prefix: head.to };
    // For IPv6, the kernel adds the loopback interface to the others.
    let index = if kind.is_unicast() { index? } else { IfIndex(0) };
    Some(Entry::Route(Route { table, to, metric, kind, via, onlink, index, source }))
}

/// Reads a rule with vipd's mark.
pub(super) fn rule(payload: &[u8]) -> Option<Entry> {
    let (head, rest) = header(payload)?;
    if !has_mark(payload) {
        return None;
    }
    let (mut from, mut to, mut interface, mut fwmark) = (None, None, None, None);
    let (mut table, mut priority) = (u32::from(head.table), 0);
    for (kind, value) in attributes(rest) {
        match kind {
            FRA_DST => to = Some(Net { ip: ip_value(value)?, prefix: head.to }),
            FRA_SRC => from = Some(Net { ip: ip_value(value)?, prefix: head.from }),
            FRA_IIFNAME => interface = string(value),
            FRA_PRIORITY => priority = u32_value(value)?,
            FRA_FWMARK => fwmark = Some(u32_value(value)?).filter(|mark| *mark != 0),
            FRA_TABLE => table = u32_value(value)?,
            _ => {}
        }
    }
    Some(Entry::Rule(Rule { family: head.family, priority, from, to, interface, fwmark, table }))
}

fn has_mark(payload: &[u8]) -> bool {
    let mut all = attributes(payload.get(12..).unwrap_or_default());
    all.any(|(kind, value)| kind == FRA_PROTOCOL && value == [PROTO])
}

#[cfg(test)]
mod tests {
    use netlink_packet_core::{NetlinkHeader, NetlinkMessage, NetlinkPayload};
    use proptest::prelude::*;

    use super::*;
    use crate::net::netlink::parse::messages;

    fn net(text: &str) -> Net {
        let (ip, prefix) = text.split_once('/').unwrap();
        Net { ip: ip.parse().unwrap(), prefix: prefix.parse().unwrap() }
    }

    fn all() -> Vec<Entry> {
        let ip = |text: &str| Some(text.parse().unwrap());
        let route = |to, via, source, table, metric| {
            let (kind, onlink, index) = (RouteKind::Unicast, table == 100, IfIndex(7));
            Entry::Route(Route { table, to: net(to), metric, kind, via, onlink, index, source })
        };
        let refusing = |to, kind, metric| {
            let (to, index, onlink) = (net(to), IfIndex(0), false);
            Entry::Route(Route {
                table: 100,
                to,
                metric,
                kind,
                via: None,
                onlink,
                index,
                source: None,
            })
        };
        let rule = |family, from: Option<&str>, to: Option<&str>, interface, fwmark| {
            let (from, to) = (from.map(net), to.map(net));
            Entry::Rule(Rule {
                family,
                priority: 1000,
                from,
                to,
                interface,
                fwmark,
                table: 100_000,
            })
        };
        vec![
            route("0.0.0.0/0", ip("10.0.0.1"), ip("10.0.0.85"), 100_000, 0),
            route("10.1.0.0/16", None, None, 254, 5),
            route("::/0", ip("fe80::1"), ip("fd00::85"), 100, 1024),
            refusing("10.0.0.0/8", RouteKind::Blackhole, 0),
            refusing("10.0.0.0/8", RouteKind::Prohibit, 5),
            refusing("::/0", RouteKind::Unreachable, 1024),
            rule(Family::V4, Some("10.0.0.85/32"), None, None, None),
            rule(Family::V6, Some("fd00::85/128"), Some("fd01::/16"), None, None),
            rule(Family::V4, None, None, Some("eth1".into()), Some(5)),
        ]
    }

    fn bytes(message: RouteNetlinkMessage) -> Vec<u8> {
        let header = NetlinkHeader::default();
        let mut message = NetlinkMessage::new(header, NetlinkPayload::InnerMessage(message));
        message.finalize();
        let mut out = vec![0; message.buffer_len()];
        message.serialize(&mut out);
        out
    }

    #[test]
    fn a_written_route_or_rule_can_be_read() {
        for entry in all() {
            let bytes = bytes(add(&entry));
            assert_eq!(reason_in(&bytes), Reason::Ours, "{entry}");
            let read: Vec<_> = messages(&bytes).map(|m| m.body).collect();
            assert!(matches!(&read[..], [Body::Entry(read)] if *read == entry), "{read:?}");
        }
    }

    #[test]
    fn routes_and_rules_of_other_programs_are_ignored() {
        for entry in all() {
            let mut message = add(&entry);
            if let RouteNetlinkMessage::NewRoute(route) = &mut message {
                route.header.protocol = RouteProtocol::Static;
            } else if let RouteNetlinkMessage::NewRule(rule) = &mut message {
                rule.attributes.retain(|a| !matches!(a, RuleAttribute::Protocol(_)));
            }
            let bytes = bytes(message);
            assert_eq!(reason_in(&bytes), Reason::None, "{entry}");
            assert!(messages(&bytes).all(|m| matches!(m.body, Body::Other)), "{entry}");
        }
    }

    proptest! {
        #[test]
        fn parsing_never_panics(
            payload in prop::collection::vec(any::<u8>(), 0..100),
            tail in prop::collection::vec(any::<u8>(), 0..60),
        ) {
            drop((route(&payload), rule(&payload), reason_in(&payload)));
            for mut head in [vec![2, 24, 0, 0, 254, PROTO, 0, 1, 0, 0, 0, 0], vec![10; 12]] {
                head.extend(&tail);
                drop((route(&head), rule(&head)));
            }
        }
    }
}
