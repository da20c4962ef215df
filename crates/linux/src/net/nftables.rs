//! Sets, reads and removes vipd's own tables in nftables. Calls wait for the kernel.

use std::collections::BTreeSet;
use std::io;

use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL};
use netlink_sys::protocols::NETLINK_NETFILTER;

use super::netlink::attributes::{Bytes, attribute, attributes, text_value};
use super::netlink::socket::NetlinkSocket;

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
const DEL_ELEMENTS: u16 = NEW_TABLE + 14;
const GET_GENERATION: u16 = NEW_TABLE + 16;
// Attributes, which that header calls `NFTA_...`. Every kind of object names its table first.
const TABLE_NAME: u16 = 1;
const GEN_ID: u16 = 1;
const CHAIN_HOOK: u16 = 4;
const CHAIN_TYPE: u16 = 7;
const HOOK_HOOKNUM: u16 = 1;
const SET_ELEM_LIST_ELEMENTS: u16 = 3;
const SET_ELEM_KEY: u16 = 1;
const DATA_VALUE: u16 = 1;
const LIST_ELEMENT: u16 = 1;
/// `NLM_F_APPEND`: add the rule after the existing ones.
const APPEND: u16 = 0x800;
/// How many elements fit into one attribute, whose length is a 16-bit number.
const ELEMENTS: usize = 1000;
/// The first register, and the register for verdicts.
const REGISTER: u32 = 1;
const VERDICT: u32 = 0;

/// The families of tables and packets.
pub(crate) const INET: u8 = 1;
pub(crate) const IPV4: u8 = 2;
pub(crate) const ARP: u8 = 3;
pub(crate) const IPV6: u8 = 10;
/// The first hook of an incoming IP packet.
pub(crate) const PREROUTING: u32 = 0;
/// The last hook of an outgoing IP packet.
pub(crate) const POSTROUTING: u32 = 4;
/// The prefix of the table names of every vipd.
pub(crate) const PREFIX: &str = "vipd";

/// Tables of one name, each in another family.
#[derive(Debug)]
pub(crate) struct Tables {
    netlink: NetlinkSocket,
    name: String,
    families: &'static [u8],
    /// Their sets, each with the family of its table.
    sets: &'static [(u8, &'static str)],
    known: Option<Snapshot>,
}

/// The tables as read from the kernel, and the packet filter's generation at that time.
#[derive(Debug)]
struct Snapshot {
    generation: u32,
    content: Vec<Vec<u8>>,
}

/// The keys that a set gains and loses.
pub(crate) struct SetChange<'a> {
    pub(crate) family: u8,
    pub(crate) set: &'a str,
    pub(crate) added: &'a BTreeSet<Vec<u8>>,
    pub(crate) removed: &'a BTreeSet<Vec<u8>>,
}

impl Tables {
    /// Changes nothing yet: the tables of an earlier daemon stay.
    pub(crate) fn open(
        name: &str,
        families: &'static [u8],
        sets: &'static [(u8, &'static str)],
    ) -> io::Result<Self> {
        let netlink = NetlinkSocket::open(NETLINK_NETFILTER)?;
        Ok(Self { netlink, name: name.to_owned(), families, sets, known: None })
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// An empty table, to be filled for [`replace`](Self::replace).
    pub(crate) fn table(&self, family: u8) -> Table {
        // It is created first, because deleting a missing table fails.
        let head = header(family).text(1, &self.name);
        let create = (NEW_TABLE, NLM_F_CREATE, head.clone());
        Table { requests: vec![create.clone(), (DEL_TABLE, 0, head.clone()), create], head }
    }

    /// Replaces the tables at once. After an error, the earlier ones stay.
    pub(crate) fn replace(&mut self, tables: impl IntoIterator<Item = Table>) -> io::Result<()> {
        let all: Vec<_> = tables.into_iter().flat_map(|table| table.requests).collect();
        self.commit(&all)?;
        self.known = self.read().ok().flatten();
        Ok(())
    }

    /// Adds and removes elements of sets at once, and touches nothing else. After an error, the
    /// sets stay as they were.
    pub(crate) fn change(&mut self, changes: &[SetChange<'_>]) -> io::Result<()> {
        let mut requests = Vec::new();
        for SetChange { family, set, added, removed } in changes {
            let head = header(*family).text(1, &self.name);
            requests.extend(elements(&head, set, removed).map(|some| (DEL_ELEMENTS, 0, some)));
            let new = elements(&head, set, added);
            requests.extend(new.map(|some| (NEW_ELEMENTS, NLM_F_CREATE | NLM_F_EXCL, some)));
        }
        if requests.is_empty() {
            return Ok(());
        }
        self.commit(&requests)?;
        let Some(known) = &mut self.known else { return Ok(()) };
        // If another program has changed anything since the last check, the kernel's generation is
        // higher than this, and the next check compares the content.
        known.generation = known.generation.wrapping_add(1);
        for SetChange { added, removed, .. } in changes {
            let mut removed = (*removed).clone();
            if !removed.is_empty() {
                // Another set may have the same key, so only one goes.
                known.content.retain(|key| !removed.remove(key));
            }
            known.content.extend(added.iter().cloned());
        }
        known.content.sort();
        Ok(())
    }

    fn commit(&mut self, requests: &[(u16, u16, Bytes)]) -> io::Result<()> {
        let [high, low] = SUBSYSTEM.to_be_bytes();
        let delimiter = [0, 0, high, low];
        self.netlink.transaction((BATCH_BEGIN, &delimiter), requests, (BATCH_END, &delimiter))
    }

    /// Removes the tables, if they exist.
    pub(crate) fn remove(&mut self) -> io::Result<()> {
        let mut all: Vec<_> = self.families.iter().map(|family| self.table(*family)).collect();
        for table in &mut all {
            table.requests.push((DEL_TABLE, 0, table.head.clone()));
        }
        self.replace(all)
    }

    /// Whether the tables are as they were set. Any program with the right to change the packet
    /// filter can change or delete them.
    pub(crate) fn is_intact(&mut self) -> io::Result<bool> {
        let generation = self.generation()?;
        if self.known.as_ref().is_some_and(|known| known.generation == generation) {
            return Ok(true);
        }
        let now = self.read()?;
        let is_unchanged = match (&self.known, &now) {
            (Some(known), Some(now)) => known.content == now.content,
            (None, _) | (_, None) => false,
        };
        if is_unchanged {
            self.known = now;
        }
        Ok(is_unchanged)
    }

    /// The packet filter's generation, which changes whenever any program changes a rule.
    pub(crate) fn generation(&mut self) -> io::Result<u32> {
        let mut generation = None;
        self.netlink.get(GET_GENERATION, &header(0).0, |_, payload| {
            generation = Reply(payload).generation();
        })?;
        generation.ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    /// Reads chains, rules and elements, without the ids that the kernel assigns. `None` if a set
    /// is missing.
    fn read(&mut self) -> io::Result<Option<Snapshot>> {
        let generation = self.generation()?;
        let mut content = Vec::new();
        for &family in self.families {
            for (kind, attributes) in [(GET_CHAIN, [3, 4]), (GET_RULE, [2, 4])] {
                self.netlink.dump(kind, &header(family).text(1, &self.name).0, |_, payload| {
                    let reply = Reply(payload);
                    if reply.table() == self.name {
                        let parts = attributes.iter().filter_map(|kind| reply.get(*kind));
                        content.push([&[family], &*parts.collect::<Vec<_>>().concat()].concat());
                    }
                })?;
            }
        }
        let name = self.name.clone();
        for &(family, set) in self.sets {
            match self.elements(family, &name, set) {
                Err(e) if e.raw_os_error() == Some(libc::ENOENT) => return Ok(None),
                found => content.extend(found?),
            }
        }
        content.sort_unstable();
        Ok(Some(Snapshot { generation, content }))
    }

    /// The names of the tables that belong to any vipd.
    pub(crate) fn of_every_vipd(&mut self) -> io::Result<Vec<String>> {
        let mut found = Vec::new();
        self.netlink.dump(GET_TABLE, &header(INET).0, |_, payload| {
            found.push(Reply(payload).table());
        })?;
        found.retain(|name| name.starts_with(PREFIX));
        Ok(found)
    }

    /// Whether another program than vipd has a chain of this type at this hook.
    pub(crate) fn has_foreign_chain(&mut self, kind: &str, hook: u32) -> io::Result<bool> {
        let mut found = false;
        self.netlink.dump(GET_CHAIN, &header(0).0, |_, payload| {
            found |= Reply(payload).is_foreign_chain(kind, hook);
        })?;
        Ok(found)
    }

    /// The keys in a set of any table.
    pub(crate) fn elements(
        &mut self,
        family: u8,
        table: &str,
        set: &str,
    ) -> io::Result<Vec<Vec<u8>>> {
        let mut found = Vec::new();
        let request = header(family).text(1, table).text(2, set);
        self.netlink.dump(GET_ELEMENTS, &request.0, |_, payload| {
            found.extend(Reply(payload).keys());
        })?;
        Ok(found)
    }
}

/// A message from the kernel, without its netlink header.
#[derive(Clone, Copy, Debug)]
pub struct Reply<'a>(pub &'a [u8]);

impl Reply<'_> {
    fn get(&self, kind: u16) -> Option<&[u8]> {
        attribute(body(self.0), kind)
    }

    /// The generation of the packet filter.
    pub fn generation(&self) -> Option<u32> {
        be32(self.get(GEN_ID)?)
    }

    /// The name of the table that the message is about.
    pub fn table(&self) -> String {
        text_value(self.get(TABLE_NAME).unwrap_or_default())
    }

    /// Whether it describes another program's chain of this type at this hook.
    pub fn is_foreign_chain(&self, kind: &str, hook: u32) -> bool {
        self.get(CHAIN_HOOK).and_then(|at| be32(attribute(at, HOOK_HOOKNUM)?)) == Some(hook)
            && self.get(CHAIN_TYPE).is_some_and(|found| text_value(found) == kind)
            && !self.table().starts_with(PREFIX)
    }

    /// The keys in a list of elements.
    pub fn keys(&self) -> impl Iterator<Item = Vec<u8>> {
        let list = self.get(SET_ELEM_LIST_ELEMENTS).unwrap_or_default();
        let key = |(_, element)| attribute(attribute(element, SET_ELEM_KEY)?, DATA_VALUE);
        attributes(list).filter_map(key).map(<[u8]>::to_vec)
    }
}

/// The requests that make a table.
pub(crate) struct Table {
    /// The beginning of every message about it.
    head: Bytes,
    requests: Vec<(u16, u16, Bytes)>,
}

impl Table {
    /// Adds a chain of the type `kind`. At each hook, lower priorities run first.
    pub(crate) fn chain(&mut self, name: &str, kind: &str, hook: u32, priority: i32) {
        let hook = numbers(&[(1, hook), (2, priority.cast_unsigned())]);
        let message = self.head.clone().text(3, name).nest(4, &hook).text(7, kind);
        self.requests.push((NEW_CHAIN, NLM_F_CREATE, message));
    }

    /// Adds a chain that packets reach only by [`go_to`].
    pub(crate) fn branch(&mut self, name: &str) {
        self.requests.push((NEW_CHAIN, NLM_F_CREATE, self.head.clone().text(3, name)));
    }

    /// Adds a set. `kind` is the type of its elements as nft(8) shows it, and their length.
    pub(crate) fn set(&mut self, name: &str, kind: (u32, u32), keys: &BTreeSet<Vec<u8>>) {
        let id = u32::try_from(self.requests.len()).unwrap_or(u32::MAX);
        let mut message = self.head.clone().text(2, name);
        message.0.extend(numbers(&[(3, 0), (4, kind.0), (5, kind.1), (10, id)]).0);
        self.requests.push((NEW_SET, NLM_F_CREATE, message));
        let messages = elements(&self.head, name, keys);
        self.requests.extend(messages.map(|some| (NEW_ELEMENTS, NLM_F_CREATE, some)));
    }

    /// Appends a rule, which consists of the expressions of all `parts`.
    pub(crate) fn rule(&mut self, chain: &str, parts: &[&[Bytes]]) {
        let mut list = Bytes::default();
        for expression in parts.iter().copied().flatten() {
            list = list.nest(LIST_ELEMENT, expression);
        }
        let message = self.head.clone().text(2, chain).nest(4, &list);
        self.requests.push((NEW_RULE, NLM_F_CREATE | APPEND, message));
    }
}

/// The messages that name these keys of a set; `head` names its table.
fn elements(head: &Bytes, set: &str, keys: &BTreeSet<Vec<u8>>) -> impl Iterator<Item = Bytes> {
    let mut keys = keys.iter().peekable();
    std::iter::from_fn(move || {
        keys.peek()?;
        let mut list = Bytes::default();
        for key in keys.by_ref().take(ELEMENTS) {
            let key = Bytes::default().with(1, key);
            list = list.nest(LIST_ELEMENT, &Bytes::default().nest(1, &key));
        }
        Some(head.clone().text(2, set).nest(3, &list))
    })
}

/// What a rule can look at.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Field {
    /// The priority of the packet.
    Priority,
    /// The index of its outgoing interface.
    Outgoing,
    /// Its family.
    Family,
    /// The protocol after the IP headers.
    Protocol,
    /// The type of its incoming interface.
    IncomingKind,
    /// The offset and the length of bytes in the network header.
    Network(u32, u32),
    /// The same in the header that follows.
    Transport(u32, u32),
}

impl Field {
    fn load(self) -> Bytes {
        let meta = |key| expression("meta", &numbers(&[(1, REGISTER), (2, key)]));
        let payload = |base, at, length| {
            expression("payload", &numbers(&[(1, REGISTER), (2, base), (3, at), (4, length)]))
        };
        match self {
            Self::Priority => meta(2),
            Self::Outgoing => meta(5),
            Self::Family => meta(15),
            Self::Protocol => meta(16),
            Self::IncomingKind => meta(26),
            Self::Network(at, length) => payload(1, at, length),
            Self::Transport(at, length) => payload(2, at, length),
        }
    }

    pub(crate) fn is(self, value: &[u8]) -> [Bytes; 2] {
        [self.load(), compare(0, value)]
    }

    pub(crate) fn is_not(self, value: &[u8]) -> [Bytes; 2] {
        [self.load(), compare(1, value)]
    }

    pub(crate) fn is_in(self, set: &str) -> [Bytes; 2] {
        [self.load(), expression("lookup", &numbers(&[(2, REGISTER)]).text(1, set))]
    }

    /// Makes the value the source address of a connection of `family`.
    pub(crate) fn becomes_source(self, family: u8) -> [Bytes; 2] {
        [self.load(), expression("nat", &numbers(&[(1, 0), (2, family.into()), (3, REGISTER)]))]
    }
}

pub(crate) fn verdict(code: i32) -> [Bytes; 1] {
    decide(&numbers(&[(1, code.cast_unsigned())]))
}

/// Continues with the rules of `chain`, and does not come back.
pub(crate) fn go_to(chain: &str) -> [Bytes; 1] {
    decide(&numbers(&[(1, libc::NFT_GOTO.cast_unsigned())]).text(2, chain))
}

fn decide(verdict: &Bytes) -> [Bytes; 1] {
    let data = Bytes::default().nest(2, verdict);
    [expression("immediate", &numbers(&[(1, VERDICT)]).nest(2, &data))]
}

fn compare(how: u32, value: &[u8]) -> Bytes {
    let data = numbers(&[(1, REGISTER), (2, how)]);
    expression("cmp", &data.nest(3, &Bytes::default().with(1, value)))
}

fn expression(name: &str, data: &Bytes) -> Bytes {
    Bytes::default().text(1, name).nest(2, data)
}

/// Attributes with numbers in network byte order.
fn numbers(all: &[(u16, u32)]) -> Bytes {
    all.iter().fold(Bytes::default(), |bytes, (kind, n)| bytes.with(*kind, &n.to_be_bytes()))
}

/// `struct nfgenmsg`.
pub(crate) fn header(family: u8) -> Bytes {
    Bytes(vec![family, 0, 0, 0])
}

/// The attributes of a message, which follow that header.
pub(crate) fn body(payload: &[u8]) -> &[u8] {
    payload.get(4..).unwrap_or_default()
}

/// A number in network byte order.
pub(crate) fn be32(value: &[u8]) -> Option<u32> {
    value.first_chunk().map(|bytes| u32::from_be_bytes(*bytes))
}
