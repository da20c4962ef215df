//! Lists of TCP connections to virtual addresses, which a holder sends to the other nodes.
//!
//! Connections are spread over [`BUCKETS`] buckets by a hash. A [`ConnectionList`] contains all
//! connections of some neighbouring buckets, so it can be used without any other list. A lost list is
//! replaced by the next one about the same buckets, and a change costs no more than one bucket.
//!
//! What does not fit into the datagram of a bucket continues in an overflow bucket, whose number is
//! [`BUCKETS`] higher.
//!
//! ```text
//! list    version 8, total 4, first bucket 2, last bucket 2, then blocks to the end
//! block   family 1 (4 or 6), local address 4 or 16, local port 2, number 2,
//!         then so many times: remote address 4 or 16, remote port 2
//! ```
//!
//! Blocks and their content are sorted, so each list has exactly one encoding.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::RangeInclusive;

use super::datagram;

/// The number of buckets.
pub const BUCKETS: u16 = 1024;
/// The same with the overflow buckets.
pub const ALL_BUCKETS: u16 = 4 * BUCKETS;
/// The most bytes of a list: the room in one datagram.
pub const MAX_LIST: usize = datagram::ROOM;

/// Bytes before the first block.
const HEAD: usize = 16;

/// A TCP connection, as seen from the host that serves it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Connection {
    local: IpAddr,
    local_port: u16,
    remote: IpAddr,
    remote_port: u16,
}

impl Connection {
    /// A connection between `local` and `remote`; mapped addresses count as IPv4. `None` if there
    /// can be no such connection, and for link-local addresses, which mean nothing without their
    /// interface.
    pub fn new(local: SocketAddr, remote: SocketAddr) -> Option<Self> {
        let [ours, theirs] = [local, remote].map(|end| end.ip().to_canonical());
        let is_one = ours.is_ipv4() == theirs.is_ipv4() && local.port() != 0 && remote.port() != 0;
        let is_usable = [ours, theirs].iter().all(|ip| !ip.is_unspecified() && !is_link_local(*ip));
        (is_one && is_usable && !theirs.is_multicast()).then(|| Self {
            local: ours,
            local_port: local.port(),
            remote: theirs,
            remote_port: remote.port(),
        })
    }

    /// The virtual address.
    pub const fn ip(&self) -> IpAddr {
        self.local
    }

    /// The served end.
    pub const fn local(&self) -> SocketAddr {
        SocketAddr::new(self.local, self.local_port)
    }

    /// The client's end.
    pub const fn remote(&self) -> SocketAddr {
        SocketAddr::new(self.remote, self.remote_port)
    }

    /// Its bucket, which is the same on every host.
    pub fn bucket(&self) -> u16 {
        u16::try_from(self.fingerprint() % u64::from(BUCKETS)).unwrap_or(0)
    }

    /// A hash of both ends: FNV-1a, with the high bits mixed into the low ones.
    pub(in crate::wire) fn fingerprint(&self) -> u64 {
        let mut hash = 0xcbf2_9ce4_8422_2325_u64;
        let mut eat = |bytes: &[u8]| {
            for byte in bytes {
                hash = (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
            }
        };
        for (ip, port) in [(self.local, self.local_port), (self.remote, self.remote_port)] {
            match ip {
                IpAddr::V4(ip) => eat(&ip.octets()),
                IpAddr::V6(ip) => eat(&ip.octets()),
            }
            eat(&port.to_be_bytes());
        }
        hash ^ hash >> 32 ^ hash >> 16
    }

    /// The size of its remote end, and of the start of a block for its local end.
    const fn bytes(&self) -> (usize, usize) {
        if self.local.is_ipv4() { (6, 9) } else { (18, 21) }
    }
}

const fn is_link_local(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(_) => false,
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}

/// All connections in some buckets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionList {
    /// Rises with the time of the list. For each bucket, the list with the highest version counts.
    pub version: u64,
    /// The number of all connections of the holder, including those that it does not send.
    pub total: u32,
    /// The buckets; never empty, below [`ALL_BUCKETS`], and not across a multiple of [`BUCKETS`].
    pub buckets: RangeInclusive<u16>,
    /// All connections in these buckets, sorted.
    pub connections: Vec<Connection>,
}

/// The bytes are not a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a list of connections")]
pub struct Malformed;

impl ConnectionList {
    /// The list as bytes.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(MAX_LIST);
        out.extend(self.version.to_be_bytes());
        out.extend(self.total.to_be_bytes());
        out.extend(self.buckets.start().to_be_bytes());
        out.extend(self.buckets.end().to_be_bytes());
        for block in self.connections.chunk_by(|a, b| a.local() == b.local()) {
            let Some(first) = block.first() else { continue };
            out.push(if first.local.is_ipv4() { 4 } else { 6 });
            put_end(first.local(), &mut out);
            out.extend(u16::try_from(block.len()).unwrap_or(u16::MAX).to_be_bytes());
            for connection in block {
                put_end(connection.remote(), &mut out);
            }
        }
        out
    }

    /// Reads a list from `bytes`.
    ///
    /// # Errors
    /// The bytes are not exactly what [`encode`](Self::encode) makes of a list.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        Self::read(bytes).ok_or(Malformed)
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        let mut rest = bytes;
        let version = u64::from_be_bytes(take(&mut rest)?);
        let total = u32::from_be_bytes(take(&mut rest)?);
        let buckets = u16::from_be_bytes(take(&mut rest)?)..=u16::from_be_bytes(take(&mut rest)?);
        let (first, last) = (*buckets.start(), *buckets.end());
        if bytes.len() > MAX_LIST
            || first > last
            || last >= ALL_BUCKETS
            || first / BUCKETS != last / BUCKETS
        {
            return None;
        }
        let hashes = first % BUCKETS..=last % BUCKETS;
        let mut connections: Vec<Connection> = Vec::new();
        while !rest.is_empty() {
            let [family] = take(&mut rest)?;
            let local = take_end(family, &mut rest)?;
            let number = u16::from_be_bytes(take(&mut rest)?);
            if number == 0 || connections.last().is_some_and(|last| last.local() == local) {
                return None;
            }
            for _ in 0..number {
                let connection = Connection::new(local, take_end(family, &mut rest)?)?;
                let rises = connections.last().is_none_or(|last| *last < connection);
                // This also refuses mapped addresses, which [`Connection::new`] changes.
                if !rises || connection.local() != local || !hashes.contains(&connection.bucket()) {
                    return None;
                }
                connections.push(connection);
            }
        }
        Some(Self { version, total, buckets, connections })
    }
}

fn put_end(end: SocketAddr, out: &mut Vec<u8>) {
    match end.ip() {
        IpAddr::V4(ip) => out.extend(ip.octets()),
        IpAddr::V6(ip) => out.extend(ip.octets()),
    }
    out.extend(end.port().to_be_bytes());
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (bytes, after) = rest.split_first_chunk()?;
    *rest = after;
    Some(*bytes)
}

fn take_end(family: u8, rest: &mut &[u8]) -> Option<SocketAddr> {
    let ip = match family {
        4 => IpAddr::V4(Ipv4Addr::from(take::<4>(rest)?)),
        6 => IpAddr::V6(Ipv6Addr::from(take::<16>(rest)?)),
        _ => return None,
    };
    let is_plain = ip.to_canonical() == ip;
    let port = u16::from_be_bytes(take(rest)?);
    is_plain.then_some(SocketAddr::new(ip, port))
}

/// The room that is left in a list.
#[derive(Clone, Debug)]
pub struct Room {
    left: usize,
    locals: BTreeSet<SocketAddr>,
}

impl Default for Room {
    fn default() -> Self {
        Self { left: MAX_LIST - HEAD, locals: BTreeSet::new() }
    }
}

impl Room {
    /// Takes room for as many of `connections` as fit; returns how many.
    pub fn take(&mut self, connections: impl IntoIterator<Item = Connection>) -> usize {
        let mut taken = 0;
        for connection in connections {
            let (remote, block) = connection.bytes();
            let is_new = !self.locals.contains(&connection.local());
            let need = remote + if is_new { block } else { 0 };
            let Some(left) = self.left.checked_sub(need) else { break };
            self.left = left;
            if is_new {
                self.locals.insert(connection.local());
            }
            taken += 1;
        }
        taken
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn connection(v6: bool, local: u8, client: u16, port: u16) -> Connection {
        let [high, low] = client.to_be_bytes();
        let (local, remote): (IpAddr, IpAddr) = if v6 {
            let ip = |n: u16| IpAddr::V6(Ipv6Addr::new(0xfd00, 0x34, 0, 0, 0, 0, 0, n));
            (ip(local.into()), ip(client))
        } else {
            let ip = |high, low| IpAddr::V4(Ipv4Addr::new(192, 168, high, low));
            (ip(34, local), ip(high, low))
        };
        let local = SocketAddr::new(local, 5000);
        Connection::new(local, SocketAddr::new(remote, port.max(1))).unwrap()
    }

    fn any_connections() -> impl Strategy<Value = BTreeSet<Connection>> {
        let one = (any::<bool>(), 1..4_u8, 1..=u16::MAX, 1..=u16::MAX);
        prop::collection::btree_set(one.prop_map(|(v6, l, c, p)| connection(v6, l, c, p)), 0..60)
    }

    proptest! {
        #[test]
        fn a_list_is_decoded_as_it_was_encoded(connections in any_connections(), version: u64, total: u32) {
            let connections = Vec::from_iter(connections);
            let mut room = Room::default();
            let fits = room.take(connections.iter().copied()) == connections.len();
            let list = ConnectionList { version, total, buckets: 0..=BUCKETS - 1, connections };
            let bytes = list.encode();
            prop_assert_eq!(bytes.len() <= MAX_LIST, fits, "room is counted to the byte");
            prop_assert_eq!(bytes.len(), MAX_LIST - room.left, "{}", fits);
            if fits {
                prop_assert_eq!(ConnectionList::decode(&bytes), Ok(list));
                prop_assert_eq!(ConnectionList::decode(&bytes[..bytes.len() - 1]), Err(Malformed));
                let longer = [&bytes[..], &[4]].concat();
                prop_assert_eq!(ConnectionList::decode(&longer), Err(Malformed));
            }
        }

        #[test]
        fn a_decoded_list_encodes_to_the_same_bytes(bytes in prop::collection::vec(any::<u8>(), 0..80)) {
            if let Ok(list) = ConnectionList::decode(&bytes) {
                prop_assert_eq!(list.encode(), bytes);
            }
        }
    }

    #[test]
    fn a_second_encoding_of_a_list_is_refused() {
        let one = connection(false, 85, 7, 40_000);
        let list =
            |buckets, connections| ConnectionList { version: 1, total: 1, buckets, connections };
        let bucket = one.bucket();
        let good = list(bucket..=bucket, vec![one]).encode();
        assert!(ConnectionList::decode(&good).is_ok());
        let elsewhere = (bucket + 1) % BUCKETS;
        let bad = [
            list(elsewhere..=elsewhere, vec![one]).encode(),
            list(0..=BUCKETS - 1, vec![one, one]).encode(),
            list(0..=BUCKETS, vec![]).encode(),
            list(RangeInclusive::new(2, 1), vec![]).encode(),
            // An empty block, and an unknown family.
            [&list(0..=BUCKETS - 1, vec![]).encode()[..], &[4, 192, 168, 34, 85, 0, 80, 0, 0]]
                .concat(),
            [&list(0..=BUCKETS - 1, vec![]).encode()[..], &[5]].concat(),
            Vec::new(),
        ];
        for bytes in bad {
            assert_eq!(ConnectionList::decode(&bytes), Err(Malformed), "{bytes:02x?}");
        }
    }

    #[test]
    fn a_connection_needs_two_usable_ends() {
        let new = |a: &str, b: &str| Connection::new(a.parse().unwrap(), b.parse().unwrap());
        let plain = new("192.0.2.85:80", "192.0.2.1:999").unwrap();
        assert_eq!(new("[::ffff:192.0.2.85]:80", "[::ffff:192.0.2.1]:999"), Some(plain));
        for (a, b) in [
            ("192.0.2.85:80", "[fd00::1]:999"),
            ("192.0.2.85:80", "192.0.2.1:0"),
            ("192.0.2.85:80", "0.0.0.0:999"),
            ("[fe80::85]:80", "[fe80::1]:999"),
        ] {
            assert_eq!(new(a, b), None, "{a} {b}");
        }
    }

    #[test]
    fn buckets_are_filled_evenly() {
        let mut buckets = vec![0_u32; BUCKETS.into()];
        for (client, port) in (0..20).flat_map(|c| (0..1024).map(move |p| (c, 32_768 + p))) {
            buckets[usize::from(connection(true, 85, client, port).bucket())] += 1;
        }
        assert!(buckets.iter().all(|n| (4..50).contains(n)), "{buckets:?}");
    }
}
