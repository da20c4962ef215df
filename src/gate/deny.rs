//! A packet filter rule that drops packets for a virtual address if no gate has let them in. It
//! works without the daemon.
//!
//! The gate may be missing on an interface that was created while the daemon was down, and on one
//! from which another program has deleted it. The gate's program marks all packets that it lets in,
//! so this rule needs no list of interfaces. It drops nothing where the gate is in place.
//!
//! The rule checks the mark at the packet filter's first hook, before other rules can change it.
//! Bridges are an exception: with `bridge-nf-call-iptables`, that hook runs before the gate on the
//! bridge. For them, the rule checks the mark when the packet is about to be delivered to this
//! host.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv6Addr};

use netlink_packet_core::NLM_F_CREATE;
use netlink_sys::protocols::NETLINK_NETFILTER;

use super::error::GateError;
use crate::io::netlink::attributes::{Bytes, attribute, attributes};
use crate::io::netlink::socket::NetlinkSocket;

// linux/netfilter/nfnetlink.h, linux/netfilter/nf_tables.h
const BATCH_BEGIN: u16 = 16;
const BATCH_END: u16 = 17;
const SUBSYSTEM: u16 = 10;
const NEW_TABLE: u16 = SUBSYSTEM << 8;
const GET_TABLE: u16 = NEW_TABLE + 1;
const DEL_TABLE: u16 = NEW_TABLE + 2;
const NEW_CHAIN: u16 = NEW_TABLE + 3;
const GET_CHAIN: u16 = NEW_TABLE + 4;
const NEW_RULE: u16 = NEW_TABLE + 6;
const GET_RULE: u16 = NEW_TABLE + 7;
const NEW_SET: u16 = NEW_TABLE + 9;
const NEW_ELEMENTS: u16 = NEW_TABLE + 12;
const GET_ELEMENTS: u16 = NEW_TABLE + 13;
const GET_GENERATION: u16 = NEW_TABLE + 16;
const INET: u8 = 1;
const INET_PREROUTING: u32 = 0;
const INET_INPUT: u32 = 1;
const ARP_INPUT: u32 = 0;
const ARP: u8 = 3;
const LIST_ELEMENT: u16 = 1;
/// `NLM_F_APPEND`: add the rule after the existing ones.
const APPEND: u16 = 0x800;

/// Runs before all other rules; `raw` has -300.
const PRIORITY: i32 = -450;
/// How many elements fit into one attribute, whose length is a 16-bit number.
const ELEMENTS: usize = 1000;
/// The fields of a packet: its priority, where the gate's program puts its mark; its address
/// family; and the type of its incoming interface.
const META_PRIORITY: u32 = 2;
const META_FAMILY: u32 = 15;
const META_KIND: u32 = 26;
/// The interface type of bridges, with the fixed length of such names.
const BRIDGE: &[u8; 16] = b"bridge\0\0\0\0\0\0\0\0\0\0";
/// `NFT_RETURN`: skip the other rules of this chain.
const RETURN: i32 = -5;
/// The mark of packets that the gate has let in, as in `gate.bpf.c`.
const PROOF: u32 = 0x5649_5000;
/// The first register, and the register for verdicts.
const REGISTER: u32 = 1;
const VERDICT: u32 = 0;
const NETWORK_HEADER: u32 = 1;
const EQUAL: u32 = 0;
const NOT_EQUAL: u32 = 1;

/// The element types as nft(8) shows them, and their lengths.
const IPV4: (u32, u32) = (7, 4);
const IPV6: (u32, u32) = (8, 16);
const SETS: [(u8, &str); 3] = [(INET, "v4"), (INET, "v6"), (ARP, "v4")];
/// The prefix of the table names of every vipd.
const PREFIX: &str = "vipd";

/// Manages the rule, which has its own tables. Calls wait for the kernel.
#[derive(Debug)]
pub struct Deny {
    netlink: NetlinkSocket,
    table: String,
    set: Option<Snapshot>,
}

/// The rule as read from the kernel, and the packet filter's generation at that time.
#[derive(Debug)]
struct Snapshot {
    generation: u32,
    content: Vec<Vec<u8>>,
}

impl Deny {
    /// Prepares the rule `name`, which begins with `vipd` and is unique in the network namespace.
    /// Changes nothing yet: the rule of an earlier daemon stays.
    ///
    /// # Errors
    /// The kernel does not support nftables, or this process may not use it.
    pub fn open(name: &str) -> Result<Self, GateError> {
        let netlink = NetlinkSocket::open(NETLINK_NETFILTER);
        let netlink = netlink.map_err(|e| failed("open a netlink socket of nftables", e))?;
        Ok(Self { netlink, table: name.to_owned(), set: None })
    }

    /// Drops packets for `addresses` from now on, unless a gate has let them in. Replaces the
    /// earlier rule at once.
    ///
    /// # Errors
    /// The kernel refused; the earlier rule stays.
    pub fn set(&mut self, addresses: &BTreeSet<IpAddr>) -> Result<(), GateError> {
        let (mut v4, mut v6) = (BTreeSet::new(), BTreeSet::new());
        for address in addresses {
            match address {
                IpAddr::V4(address) => drop(v4.insert(address.octets().to_vec())),
                IpAddr::V6(address) => {
                    v6.insert(address.octets().to_vec());
                    v6.insert(solicited(*address).octets().to_vec());
                }
            }
        }
        let mut all = self.empty_tables();
        let inet = Table { name: &self.table, family: INET };
        inet.set(&mut all, "v4", IPV4, &v4);
        inet.set(&mut all, "v6", IPV6, &v6);
        let from_bridge = [meta_of(META_KIND), compare(EQUAL, BRIDGE)];
        inet.chain(&mut all, "in", INET_PREROUTING);
        inet.rule(&mut all, "in", &[&from_bridge[..], &[verdict(RETURN)]].concat());
        inet.chain(&mut all, "bridged", INET_INPUT);
        for (of, set, at, length) in [(2, "v4", 16, 4), (10, "v6", 24, 16)] {
            let family = [meta_of(META_FAMILY), compare(EQUAL, &[of])];
            let drop_unmarked = drop_unmarked(set, at, length);
            inet.rule(&mut all, "in", &[&family[..], &drop_unmarked].concat());
            inet.rule(&mut all, "bridged", &[&from_bridge[..], &family, &drop_unmarked].concat());
        }
        let arp = Table { name: &self.table, family: ARP };
        arp.set(&mut all, "v4", IPV4, &v4);
        arp.chain(&mut all, "in", ARP_INPUT);
        // The requested address of an ARP packet.
        arp.rule(&mut all, "in", &drop_unmarked("v4", 24, 4));
        self.request(&all).map_err(|e| failed("set the packet filter's rule", e))?;
        self.set = self.read_rule().ok().flatten();
        Ok(())
    }

    /// Whether the rule is unchanged. Any program with the right to change the packet filter can
    /// change or delete it.
    ///
    /// # Errors
    /// The kernel does not answer.
    pub fn is_intact(&mut self) -> Result<bool, GateError> {
        let fail = |e| failed("ask for the packet filter's rule", e);
        let generation = self.generation().map_err(fail)?;
        if self.set.as_ref().is_some_and(|set| set.generation == generation) {
            return Ok(true);
        }
        let now = self.read_rule().map_err(fail)?;
        let is_unchanged = match (&self.set, &now) {
            (Some(set), Some(now)) => set.content == now.content,
            (None, _) | (_, None) => false,
        };
        if is_unchanged {
            self.set = now;
        }
        Ok(is_unchanged)
    }

    /// The addresses that other vipds in this network namespace guard, with the names of their
    /// tables.
    ///
    /// # Errors
    /// The kernel does not answer.
    pub fn others(
        &mut self,
        addresses: &BTreeSet<IpAddr>,
    ) -> Result<BTreeMap<IpAddr, String>, GateError> {
        let mut found = BTreeMap::new();
        let all = tables(&mut self.netlink).map_err(|e| failed("list the tables", e))?;
        for table in all.into_iter().filter(|table| *table != self.table) {
            for (family, set) in SETS {
                // The table may have been deleted in the meantime.
                let known = elements(&mut self.netlink, family, &table, set).unwrap_or_default();
                let known: BTreeSet<_> = known.into_iter().collect();
                let guarded = addresses.iter().filter(|ip| known.contains(&octets(**ip)));
                found.extend(guarded.map(|ip| (*ip, table.clone())));
            }
        }
        Ok(found)
    }

    /// The packet filter's generation, which changes whenever any program changes a rule.
    fn generation(&mut self) -> io::Result<u32> {
        let mut generation = None;
        self.netlink.get(GET_GENERATION, &header(0).0, |_, payload| {
            let id = payload.get(4..).and_then(|rest| attribute(rest, 1));
            generation = id.and_then(|id| id.first_chunk()).map(|id| u32::from_be_bytes(*id));
        })?;
        generation.ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    /// Reads chains, rules and elements, without the ids that the kernel assigns. `None` if a part
    /// is missing.
    fn read_rule(&mut self) -> io::Result<Option<Snapshot>> {
        let generation = self.generation()?;
        let mut content = Vec::new();
        for family in [INET, ARP] {
            for (kind, attributes) in [(GET_CHAIN, [3, 4]), (GET_RULE, [2, 4])] {
                self.netlink.dump(kind, &header(family).text(1, &self.table).0, |_, payload| {
                    let rest = payload.get(4..).unwrap_or_default();
                    if attribute(rest, 1).is_some_and(|name| text(name) == self.table) {
                        let parts = attributes.iter().filter_map(|kind| attribute(rest, *kind));
                        content.push([&[family], &*parts.collect::<Vec<_>>().concat()].concat());
                    }
                })?;
            }
        }
        for (family, set) in SETS {
            match elements(&mut self.netlink, family, &self.table, set) {
                Err(e) if e.raw_os_error() == Some(libc::ENOENT) => return Ok(None),
                found => content.extend(found?),
            }
        }
        content.sort_unstable();
        Ok(Some(Snapshot { generation, content }))
    }

    /// Removes the rule.
    ///
    /// # Errors
    /// The rule is still there.
    pub fn remove(&mut self) -> Result<(), GateError> {
        let mut all = self.empty_tables();
        for family in [INET, ARP] {
            all.push((DEL_TABLE, 0, header(family).text(1, &self.table)));
        }
        self.request(&all).map_err(|e| failed("remove the packet filter's rule", e))
    }

    /// Requests that leave both tables empty. Each is created first, because deleting a missing
    /// table fails.
    fn empty_tables(&self) -> Vec<Request> {
        let mut all = Vec::new();
        for family in [INET, ARP] {
            let table = header(family).text(1, &self.table);
            all.push((NEW_TABLE, NLM_F_CREATE, table.clone()));
            all.push((DEL_TABLE, 0, table.clone()));
            all.push((NEW_TABLE, NLM_F_CREATE, table));
        }
        all
    }

    fn request(&mut self, all: &[Request]) -> io::Result<()> {
        let [high, low] = SUBSYSTEM.to_be_bytes();
        let delimiter = [0, 0, high, low];
        self.netlink.transaction((BATCH_BEGIN, &delimiter), all, (BATCH_END, &delimiter))
    }
}

type Request = (u16, u16, Bytes);

/// Removes the tables of every vipd in this network namespace. Returns their names.
///
/// # Errors
/// Some are still there.
pub(super) fn remove_all() -> Result<Vec<String>, GateError> {
    let netlink = NetlinkSocket::open(NETLINK_NETFILTER);
    let mut netlink = netlink.map_err(|e| failed("open a netlink socket of nftables", e))?;
    let found = tables(&mut netlink).map_err(|e| failed("list the packet filter's tables", e))?;
    found.iter().try_for_each(|table| Deny::open(table)?.remove())?;
    Ok(found)
}

/// The names of the tables that belong to any vipd.
fn tables(netlink: &mut NetlinkSocket) -> io::Result<Vec<String>> {
    let mut found = Vec::new();
    netlink.dump(GET_TABLE, &header(INET).0, |_, payload| {
        let name = payload.get(4..).and_then(|rest| attribute(rest, 1)).map(text);
        found.extend(name.filter(|name| name.starts_with(PREFIX)));
    })?;
    Ok(found)
}

/// The keys in a set.
fn elements(
    netlink: &mut NetlinkSocket,
    family: u8,
    table: &str,
    set: &str,
) -> io::Result<Vec<Vec<u8>>> {
    let mut found = Vec::new();
    let request = header(family).text(1, table).text(2, set);
    netlink.dump(GET_ELEMENTS, &request.0, |_, payload| {
        let list = payload.get(4..).and_then(|rest| attribute(rest, 3)).unwrap_or_default();
        let key = |element| attribute(attribute(element, 1)?, 1).map(<[u8]>::to_vec);
        found.extend(attributes(list).filter_map(|(_, element)| key(element)));
    })?;
    Ok(found)
}

fn text(value: &[u8]) -> String {
    String::from_utf8_lossy(value.strip_suffix(&[0]).unwrap_or(value)).into_owned()
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

/// The multicast address to which neighbours send requests for `address` (RFC 4291 §2.7.1).
fn solicited(address: Ipv6Addr) -> Ipv6Addr {
    let [.., a, b, c] = address.octets();
    Ipv6Addr::from([0xff, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0xff, a, b, c])
}

fn failed(doing: &str, source: io::Error) -> GateError {
    match source.raw_os_error() {
        Some(libc::EPERM) => GateError::of(doing, source),
        _ => GateError::Kernel { doing: doing.to_owned(), source },
    }
}

/// One of the rule's tables.
struct Table<'a> {
    name: &'a str,
    family: u8,
}

impl Table<'_> {
    /// The beginning of every message about an object in this table.
    fn message(&self) -> Bytes {
        header(self.family).text(1, self.name)
    }

    fn chain(&self, all: &mut Vec<Request>, name: &str, hook: u32) {
        let priority = PRIORITY.cast_unsigned();
        let hook = with_be32(Bytes::default(), 1, hook);
        let message = self.message().text(3, name).nest(4, &with_be32(hook, 2, priority));
        all.push((NEW_CHAIN, NLM_F_CREATE, message.text(7, "filter")));
    }

    fn set(
        &self,
        all: &mut Vec<Request>,
        name: &str,
        kind: (u32, u32),
        elements: &BTreeSet<Vec<u8>>,
    ) {
        let number = u32::try_from(all.len()).unwrap_or(u32::MAX);
        let (kind, length) = kind;
        let mut message = self.message().text(2, name);
        for (attribute, value) in [(3, 0), (4, kind), (5, length), (10, number)] {
            message = with_be32(message, attribute, value);
        }
        all.push((NEW_SET, NLM_F_CREATE, message));
        let elements: Vec<_> = elements.iter().collect();
        for chunk in elements.chunks(ELEMENTS) {
            let mut list = Bytes::default();
            for element in chunk {
                let key = Bytes::default().with(1, element);
                list = list.nest(LIST_ELEMENT, &Bytes::default().nest(1, &key));
            }
            let message = self.message().text(2, name).nest(3, &list);
            all.push((NEW_ELEMENTS, NLM_F_CREATE, message));
        }
    }

    fn rule(&self, all: &mut Vec<Request>, chain: &str, expressions: &[Bytes]) {
        let mut list = Bytes::default();
        for expression in expressions {
            list = list.nest(LIST_ELEMENT, expression);
        }
        all.push((NEW_RULE, NLM_F_CREATE | APPEND, self.message().text(2, chain).nest(4, &list)));
    }
}

/// Expressions that drop a packet if the address at offset `at` is in `set` and the packet has no
/// mark.
fn drop_unmarked(set: &str, at: u32, length: u32) -> [Bytes; 5] {
    [
        payload(at, length),
        lookup(set),
        meta_of(META_PRIORITY),
        compare(NOT_EQUAL, &PROOF.to_ne_bytes()),
        verdict(libc::NF_DROP),
    ]
}

/// `struct nfgenmsg`.
fn header(family: u8) -> Bytes {
    Bytes(vec![family, 0, 0, 0])
}

/// Adds a number in network byte order.
fn with_be32(bytes: Bytes, kind: u16, value: u32) -> Bytes {
    bytes.with(kind, &value.to_be_bytes())
}

fn expression(name: &str, data: &Bytes) -> Bytes {
    Bytes::default().text(1, name).nest(2, data)
}

fn meta_of(key: u32) -> Bytes {
    expression("meta", &with_be32(with_be32(Bytes::default(), 1, REGISTER), 2, key))
}

fn compare(how: u32, value: &[u8]) -> Bytes {
    let data = with_be32(with_be32(Bytes::default(), 1, REGISTER), 2, how);
    expression("cmp", &data.nest(3, &Bytes::default().with(1, value)))
}

fn payload(at: u32, length: u32) -> Bytes {
    let mut data = with_be32(Bytes::default(), 1, REGISTER);
    for (kind, value) in [(2, NETWORK_HEADER), (3, at), (4, length)] {
        data = with_be32(data, kind, value);
    }
    expression("payload", &data)
}

fn lookup(set: &str) -> Bytes {
    expression("lookup", &with_be32(Bytes::default().text(1, set), 2, REGISTER))
}

fn verdict(code: i32) -> Bytes {
    let verdict = with_be32(Bytes::default(), 1, code.cast_unsigned());
    let data = with_be32(Bytes::default(), 1, VERDICT);
    expression("immediate", &data.nest(2, &Bytes::default().nest(2, &verdict)))
}
