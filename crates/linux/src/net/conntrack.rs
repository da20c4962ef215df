//! Reads and deletes connections that the kernel tracks for NAT. Calls wait for the kernel.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use netlink_sys::protocols::NETLINK_NETFILTER;
use vipd_formats::wire::peer::connections::Connection;
use vipd_formats::wire::vrrp::PROTOCOL as VRRP;

use crate::system::file;

use super::netlink::attributes::{Bytes, attribute, attributes, ip_value};
use super::netlink::socket::NetlinkSocket;
use super::nftables::{IPV4, IPV6, be32, body, header};

pub(super) const TCP: u8 = 6;
pub(super) const UDP: u8 = 17;

// linux/netfilter/nfnetlink_conntrack.h
const GET_CONNECTIONS: u16 = 1 << 8 | 1;
const DELETE_CONNECTION: u16 = 1 << 8 | 2;
const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
const CTA_STATUS: u16 = 3;
const CTA_PROTOINFO: u16 = 4;
const CTA_ZONE: u16 = 18;
const CTA_FILTER: u16 = 25;
const CTA_TUPLE_IP: u16 = 1;
const CTA_TUPLE_PROTO: u16 = 2;
const CTA_PROTO_NUM: u16 = 1;
const CTA_PROTO_SRC_PORT: u16 = 2;
const CTA_PROTO_DST_PORT: u16 = 3;
const CTA_PROTOINFO_TCP: u16 = 1;
const CTA_PROTOINFO_TCP_STATE: u16 = 1;
/// Which parts of a tuple a filter compares.
const BY_PROTOCOL: u32 = 1 << 3;
const BY_PORT: u32 = 1 << 5;
/// `IPS_SRC_NAT`: the source of the connection is changed.
const TRANSLATED: u32 = 1 << 4;
/// `IPS_DST_NAT`: its destination is changed.
const REDIRECTED: u32 = 1 << 5;
/// The tracked states in which data can flow: established, and closed by one side.
const OPEN_STATES: [u8; 3] = [3, 4, 5];

/// Whether the kernel tracks any connection.
pub(super) fn is_in_use() -> bool {
    let count = file::read_text(Path::new("/proc/sys/net/netfilter/nf_conntrack_count"), 64);
    count.is_ok_and(|count| count.trim() != "0")
}

/// Whether LVS balances TCP on this host. Its connections have no socket, and need not be tracked.
pub fn has_lvs_services() -> bool {
    match file::read_text(Path::new("/proc/net/ip_vs"), 1 << 20) {
        Ok(table) => table.lines().any(|line| line.starts_with("TCP") || line.starts_with("FWM")),
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    }
}

/// A connection whose destination NAT changes.
#[derive(Clone, Copy, Debug)]
pub struct Redirected {
    /// As its client sees it.
    pub connection: Connection,
    /// Where it really ends.
    pub target: SocketAddr,
}

/// The open TCP connections to `addresses` that NAT hands on, for example to a container.
///
/// # Errors
/// The kernel refuses, or does not answer in time.
pub fn redirected(addresses: &[IpAddr]) -> io::Result<Vec<Redirected>> {
    let mut found = Vec::new();
    if is_in_use() {
        // Kernels before 5.15 ignore this filter.
        let request = header(0).with(CTA_STATUS, &REDIRECTED.to_be_bytes());
        NetlinkSocket::open(NETLINK_NETFILTER)?.dump(
            GET_CONNECTIONS,
            &request.0,
            |_, payload| {
                let one = read_redirected(payload);
                found.extend(one.filter(|one| addresses.contains(&one.connection.ip())));
            },
        )?;
    }
    Ok(found)
}

/// The connection in a message of the kernel, if it is an open one of TCP that NAT hands on.
pub fn read_redirected(payload: &[u8]) -> Option<Redirected> {
    let all = body(payload);
    let tcp = attribute(attribute(all, CTA_PROTOINFO)?, CTA_PROTOINFO_TCP)?;
    let is_open = OPEN_STATES.contains(attribute(tcp, CTA_PROTOINFO_TCP_STATE)?.first()?);
    if !is_open || be32(attribute(all, CTA_STATUS)?)? & REDIRECTED == 0 {
        return None;
    }

    let Ends { source: client, destination } = Ends::read(attribute(all, CTA_TUPLE_ORIG)?)?;
    let target = Ends::read(attribute(all, CTA_TUPLE_REPLY)?)?.source;
    Some(Redirected { connection: Connection::new(destination, client)?, target })
}

/// The two ends of one direction of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ends {
    pub(super) source: SocketAddr,
    pub(super) destination: SocketAddr,
}

impl Ends {
    fn read(tuple: &[u8]) -> Option<Self> {
        // The source comes first.
        let mut ips =
            attributes(attribute(tuple, CTA_TUPLE_IP)?).filter_map(|(_, ip)| ip_value(ip));
        let mut end = |port: u16| {
            let port = attribute(attribute(tuple, CTA_TUPLE_PROTO)?, port)?.first_chunk()?;
            Some(SocketAddr::new(ips.next()?, u16::from_be_bytes(*port)))
        };
        Some(Self { source: end(CTA_PROTO_SRC_PORT)?, destination: end(CTA_PROTO_DST_PORT)? })
    }
}

/// Passes on each tracked connection of TCP and UDP as its client sees it, also those that have just ended.
pub(super) fn each_connection(mut each: impl FnMut(Ends)) -> io::Result<()> {
    if !is_in_use() {
        return Ok(());
    }
    NetlinkSocket::open(NETLINK_NETFILTER)?.dump(GET_CONNECTIONS, &header(0).0, |_, payload| {
        if let Some(ends) = attribute(body(payload), CTA_TUPLE_ORIG).and_then(Ends::read) {
            each(ends);
        }
    })?;
    Ok(())
}

/// Deletes the tracked connections of adverts and votes that are translated already. They would
/// stay so for as long as packets flow.
pub(super) fn forget_translations(own: &[IpAddr], port: u16) -> io::Result<()> {
    let mut netlink = NetlinkSocket::open(NETLINK_NETFILTER)?;
    let protocol = |number| Bytes::default().with(CTA_PROTO_NUM, &[number]);
    let votes = protocol(UDP).with(CTA_PROTO_DST_PORT, &port.to_be_bytes());
    for family in [IPV4, IPV6] {
        for (wanted, parts) in [(&protocol(VRRP), BY_PROTOCOL), (&votes, BY_PROTOCOL | BY_PORT)] {
            let request = header(family)
                .nest(CTA_TUPLE_ORIG, &Bytes::default().nest(CTA_TUPLE_PROTO, wanted))
                .nest(CTA_FILTER, &Bytes::default().with(1, &parts.to_ne_bytes()));
            let mut deletions = Vec::new();
            netlink.dump(GET_CONNECTIONS, &request.0, |_, payload| {
                deletions.extend(deletion(family, body(payload), own, port));
            })?;
            for deletion in deletions {
                match netlink.request(DELETE_CONNECTION, 0, &deletion.0) {
                    Err(e) if e.raw_os_error() == Some(libc::ENOENT) => {}
                    other => other?,
                }
            }
        }
    }
    Ok(())
}

/// The request that deletes a tracked connection, if it is a translated one of adverts or votes.
fn deletion(family: u8, connection: &[u8], own: &[IpAddr], port: u16) -> Option<Bytes> {
    let tuple = attribute(connection, CTA_TUPLE_ORIG)?;
    let protocol = |kind| attribute(attribute(tuple, CTA_TUPLE_PROTO)?, kind);
    let mut ends = attributes(attribute(tuple, CTA_TUPLE_IP)?).filter_map(|(_, ip)| ip_value(ip));
    let is_ours = match protocol(CTA_PROTO_NUM)? {
        [VRRP] => true,
        [UDP] => {
            protocol(CTA_PROTO_DST_PORT)? == port.to_be_bytes() && ends.any(|ip| own.contains(&ip))
        }
        _ => false,
    };
    let is_translated = be32(attribute(connection, CTA_STATUS)?)? & TRANSLATED != 0;
    let request = header(family).nest(CTA_TUPLE_ORIG, &Bytes(tuple.to_vec()));
    let zone = attribute(connection, CTA_ZONE).into_iter();
    (is_ours && is_translated).then(|| zone.fold(request, |r, zone| r.with(CTA_ZONE, zone)))
}
