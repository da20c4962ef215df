//! Adds and deletes addresses, many at a time.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use netlink_packet_core::{
    DefaultNla, NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL, NLM_F_REPLACE,
};
use netlink_packet_route::address::{
    AddressAttribute, AddressFlags, AddressHeader, AddressMessage, AddressProtocol, AddressScope,
    CacheInfo,
};
use netlink_packet_route::link::{LinkAttribute, LinkMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use netlink_sys::protocols::NETLINK_ROUTE;
use vipd_data::event::{AddressSpec, Event, Failure, KernelAddress, Link};
use vipd_formats::config::Net;
use vipd_formats::types::{IfIndex, Instant};

use crate::system::clock;

use super::attributes::Bytes;
use super::parse::{Body, body};
use super::socket::{End, Limit, NetlinkSocket, keeps_changing, set_receive_buffer};
use super::{PROTO, payload};

/// The most changes in one batch: the answers must fit into the socket's buffer.
pub const BATCH: usize = 100;

const RECEIVE_BUFFER: usize = 1 << 20;
/// From `linux/if_link.h` and `linux/ip.h`.
const IFLA_AF_SPEC: u16 = 26;
const AF_INET: u16 = 2;
const IFLA_INET_CONF: u16 = 1;
const PROMOTE_SECONDARIES: u16 = 20;
const INFINITE: u32 = u32::MAX;

/// A change to this host's addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change<'a> {
    /// Add the address, with vipd's mark.
    Add(&'a AddressSpec),
    /// Delete the address.
    Delete(&'a AddressSpec),
}

impl Change<'_> {
    /// The address, if it is added.
    pub(crate) fn added(&self) -> Option<IpAddr> {
        if let Self::Add(spec) = self { Some(spec.ip) } else { None }
    }

    /// Whether this adds the address to the same interface.
    fn adds(&self, other: &AddressSpec) -> bool {
        matches!(self, Self::Add(spec) if spec.index == other.index && spec.ip == other.ip)
    }
}

/// A socket for requests. Each call waits for the kernel's network lock.
#[derive(Debug)]
pub struct Requests {
    pub(super) socket: NetlinkSocket,
}

impl Requests {
    /// Opens a socket that receives only answers.
    ///
    /// # Errors
    /// No netlink sockets are allowed or available.
    pub fn open() -> io::Result<Self> {
        let socket = NetlinkSocket::open(NETLINK_ROUTE)?;
        set_receive_buffer(&socket, RECEIVE_BUFFER)?;
        Ok(Self { socket })
    }

    /// Makes the first [`BATCH`] of `changes` in order, even if some of them fail. Returns the
    /// result of each, and waits at most `limit` for the answers.
    ///
    /// If an address already is as requested, that is a success. An existing address without vipd's
    /// mark gets it. A deleted address is gone from its interface: other programs may have added it
    /// too, with another prefix length, and the host would answer for it as before.
    pub fn apply(&mut self, changes: &[Change<'_>], limit: Duration) -> Vec<Result<(), Failure>> {
        let deadline = clock::now() + limit;
        let requests = changes.iter().take(BATCH).map(|change| match change {
            Change::Add(spec) => add(spec),
            // With /32, the kernel deletes no other address. Other prefix lengths need more care.
            Change::Delete(spec) if spec.ip.is_ipv4() => {
                delete(&AddressSpec { prefix: 32, ..(*spec).clone() })
            }
            Change::Delete(spec) => delete(spec),
        });
        let mut results = self.exchange(requests.collect(), deadline);
        let exists = Err(Failure::Errno(libc::EEXIST));
        let has_deletions = changes.iter().any(|change| matches!(change, Change::Delete(_)));
        if !has_deletions && !results.contains(&exists) {
            return results;
        }
        let existing = self.list_until(deadline);
        let mut left = Vec::new();
        for (nth, (change, result)) in changes.iter().zip(&mut results).enumerate() {
            match (change, &existing) {
                (Change::Add(spec), Ok(existing)) if *result == exists => {
                    *result = self.adopt(spec, existing, deadline);
                }
                (Change::Add(_), Err(why)) if *result == exists => *result = Err(failure(why)),
                (Change::Add(_), _) => {}
                (Change::Delete(spec), Ok(existing)) => {
                    // The list says more than the answer, which is also an error if the address or
                    // its interface did not exist.
                    *result = Ok(());
                    if !changes[nth..].iter().any(|later| later.adds(spec)) {
                        let same = |a: &&KernelAddress| a.index == spec.index && a.ip == spec.ip;
                        left.extend(existing.iter().filter(same).map(|found| (nth, found)));
                    }
                }
                (Change::Delete(_), Err(why)) => *result = Err(failure(why)),
            }
        }
        let existing = existing.as_deref().unwrap_or_default();
        for (nth, answer) in self.delete_left(&left, existing, deadline) {
            results[nth] = results[nth].and(answer);
        }
        results
    }

    /// Lets the kernel delete each address after so many seconds, or never.
    ///
    /// # Errors
    /// The first one; the other addresses are changed nevertheless.
    pub(crate) fn set_lifetimes(
        &mut self,
        all: &[(AddressSpec, Option<u32>)],
        limit: Duration,
    ) -> Result<(), Failure> {
        let (deadline, mut results) = (clock::now() + limit, Vec::new());
        for batch in all.chunks(BATCH) {
            let requests = batch.iter().map(|(spec, time)| replace(spec, time.unwrap_or(INFINITE)));
            results.extend(self.exchange(requests.collect(), deadline));
        }
        results.into_iter().collect()
    }

    /// Deletes addresses whatever their prefix length is. Returns the results with the numbers that
    /// the addresses have in `left`.
    ///
    /// When the first IPv4 address of a subnet is deleted, the kernel also deletes the others,
    /// unless `promote_secondaries` is on. If one of the others is the host's own address, this
    /// method turns the setting on meanwhile.
    fn delete_left(
        &mut self,
        left: &[(usize, &KernelAddress)],
        existing: &[KernelAddress],
        deadline: Instant,
    ) -> Vec<(usize, Result<(), Failure>)> {
        if left.is_empty() {
            return Vec::new();
        }
        let own = existing.iter().filter(|a| a.ip.is_ipv4() && !a.ours);
        let own: BTreeSet<_> = own.map(|a| (a.index, Net::of(a.ip, a.prefix), a.ip)).collect();
        let would_delete_own = |a: &KernelAddress| {
            let net = Net::of(a.ip, a.prefix);
            own.iter().any(|(index, of, ip)| *index == a.index && *of == net && *ip != a.ip)
        };
        let would_delete_own = left.iter().filter(|(_, found)| would_delete_own(found));
        let interfaces: BTreeSet<_> = would_delete_own.map(|(_, found)| found.index).collect();
        let disabled: Vec<_> =
            interfaces.into_iter().filter(|index| !has_promote_secondaries(*index)).collect();
        let set = |value| disabled.iter().map(|index| promote(*index, value)).collect();
        self.exchange(set(1), deadline);
        let requests = left.iter().map(|(_, found)| delete_any(found)).collect();
        let answers = self.exchange(requests, deadline);
        self.exchange(set(0), deadline);
        let result = |((nth, _), answer): (&(usize, _), Result<(), Failure>)| {
            // The kernel may have deleted it together with the first address of its subnet.
            let gone = answer == Err(Failure::Errno(libc::EADDRNOTAVAIL));
            (*nth, if gone { Ok(()) } else { answer })
        };
        left.iter().zip(answers).map(result).collect()
    }

    /// Takes over an existing address that therefore could not be added.
    fn adopt(
        &mut self,
        spec: &AddressSpec,
        existing: &[KernelAddress],
        deadline: Instant,
    ) -> Result<(), Failure> {
        if passes_for_own(spec, existing) && can_move(spec, existing) {
            self.put_last(spec, existing, deadline);
            return Ok(());
        }

        let same = |found: &&KernelAddress| found.index == spec.index && found.ip == spec.ip;
        let exact = |found: &&KernelAddress| found.prefix == spec.length();
        let mut found = existing.iter().filter(same);
        // An interface can have an IPv6 address only once, but an IPv4 address once per prefix
        // length.
        let found = match spec.ip {
            IpAddr::V4(_) => found.find(exact),
            IpAddr::V6(_) => found.next(),
        };
        let mut answers = match found {
            Some(found) if found.prefix == spec.length() => {
                self.exchange(vec![replace(spec, INFINITE)], deadline)
            }
            // Replacing it would keep the wrong prefix length, and vipd could not delete it later.
            Some(found) => self.exchange(vec![delete(&found.spec()), add(spec)], deadline),
            None => return Err(Failure::Errno(libc::EEXIST)),
        };
        answers.pop().unwrap_or(Err(Failure::TimedOut))
    }

    /// Moves an IPv4 address behind the others of its interface. A copy with another prefix
    /// stands in meanwhile, so neither its clients nor its routes notice.
    fn put_last(&mut self, spec: &AddressSpec, existing: &[KernelAddress], deadline: Instant) {
        let stand_in = AddressSpec { prefix: 31, shares_subnet: false, ..spec.clone() };
        let mut message = full_message(&stand_in, INFINITE);
        message.attributes.push(AddressAttribute::Flags(AddressFlags::Noprefixroute));
        let add_stand_in = (NLM_F_CREATE | NLM_F_EXCL, RouteNetlinkMessage::NewAddress(message));
        if self.exchange(vec![add_stand_in], deadline) != [Ok(())] {
            // The address is there, and its place is not worth an outage.
            return;
        }

        let same = |found: &&KernelAddress| found.index == spec.index && found.ip == spec.ip;
        let old: Vec<_> = existing.iter().filter(same).enumerate().collect();
        self.delete_left(&old, existing, deadline);

        if self.exchange(vec![add(spec)], deadline) == [Ok(())] {
            self.exchange(vec![delete(&stand_in)], deadline);
        }
    }

    /// Sends `requests` together and collects the answers.
    pub(super) fn exchange(
        &mut self,
        requests: Vec<Request>,
        deadline: Instant,
    ) -> Vec<Result<(), Failure>> {
        let mut results = vec![Err(Failure::TimedOut); requests.len()];
        if requests.is_empty() {
            return results;
        }
        let encode = |(flags, message): Request| {
            (message.message_type(), NLM_F_ACK | flags, payload(&message))
        };
        let requests: Vec<_> = requests.into_iter().map(encode).collect();
        let requests = requests.iter().map(|(kind, flags, bytes)| (*kind, *flags, &bytes[..]));
        let mut unanswered = results.len();
        let outcome = self.socket.send(requests).and_then(|()| {
            self.socket.answers(Limit::Until(deadline), |nth, kind, payload| {
                let End::Answer(errno) = End::of(kind, payload)? else { return None };
                *results.get_mut(nth)? =
                    if errno == 0 { Ok(()) } else { Err(Failure::Errno(errno)) };
                unanswered -= 1;
                (unanswered == 0).then_some(())
            })
        });
        if let Err(error) = outcome {
            for result in results.iter_mut().filter(|r| **r == Err(Failure::TimedOut)) {
                *result = Err(failure(&error));
            }
        }
        results
    }

    /// Lists all addresses of this host.
    ///
    /// # Errors
    /// The kernel refuses, or does not answer within `limit`.
    pub fn list(&mut self, limit: Duration) -> io::Result<Vec<KernelAddress>> {
        self.list_until(clock::now() + limit)
    }

    /// Lists all interfaces of this host.
    ///
    /// # Errors
    /// The kernel refuses, or does not answer within `limit`.
    pub fn links(&mut self, limit: Duration) -> io::Result<Vec<Link>> {
        let all = RouteNetlinkMessage::GetLink(LinkMessage::default());
        let mut found = Vec::new();
        let errno = self.dump(&all, clock::now() + limit, |body| {
            if let Body::Event(Event::Link(link)) = body {
                found.push(link);
            }
        })?;
        if errno > 0 { Err(io::Error::from_raw_os_error(errno)) } else { Ok(found) }
    }

    /// A list of several datagrams counts only if the next one is the same: the kernel marks it as
    /// disturbed only a moment after it has removed an address.
    fn list_until(&mut self, deadline: Instant) -> io::Result<Vec<KernelAddress>> {
        /// So many addresses fit into the smallest datagram.
        const SHORT: usize = 24;
        const ATTEMPTS: usize = 10;
        let mut before = Vec::new();
        for _ in 0..ATTEMPTS {
            let found = self.list_once(deadline)?;
            if found.len() <= SHORT || found == before {
                return Ok(found);
            }
            before = found;
        }
        Err(keeps_changing())
    }

    fn list_once(&mut self, deadline: Instant) -> io::Result<Vec<KernelAddress>> {
        let all = RouteNetlinkMessage::GetAddress(AddressMessage::default());
        let mut found = Vec::new();
        let errno = self.dump(&all, deadline, |body| {
            if let Body::Event(Event::Address(address) | Event::AddressGone(address)) = body {
                found.push(address);
            }
        })?;
        // An incomplete list must not pass for the proof that an address is gone.
        if errno > 0 { Err(io::Error::from_raw_os_error(errno)) } else { Ok(found) }
    }

    /// Requests a dump and passes its content to `each`. Returns the kernel's error number, or 0.
    pub(super) fn dump(
        &mut self,
        what: &RouteNetlinkMessage,
        deadline: Instant,
        mut each: impl FnMut(Body),
    ) -> io::Result<i32> {
        let request = (what.message_type(), NLM_F_DUMP, &payload(what)[..]);
        let each = |kind, payload: &[u8]| each(body(kind, payload));
        let (End::Answer(errno) | End::Done(errno)) =
            self.socket.exchange(request, Limit::Until(deadline), each)?;
        Ok(errno)
    }
}

/// Whether an IPv4 address stands before all that the host has on its interface. Many programs take the first
/// one for the host's own, and the kernel makes the first one of a network the source of its route.
fn passes_for_own(spec: &AddressSpec, existing: &[KernelAddress]) -> bool {
    let on_link = existing.iter().filter(|one| one.index == spec.index && one.ip.is_ipv4());
    let is_own = |one: &KernelAddress| !one.ours && one.ip != spec.ip;

    let is_first = on_link.clone().take_while(|one| !is_own(one)).any(|one| one.ip == spec.ip);
    let has_route = on_link.clone().any(|one| one.ip == spec.ip && one.prefix < 31);
    let is_source = spec.shares_subnet && has_route;
    spec.ip.is_ipv4() && (is_first || is_source) && on_link.clone().any(is_own)
}

/// The kernel would delete the other addresses of a network together with the first one.
fn can_move(spec: &AddressSpec, existing: &[KernelAddress]) -> bool {
    let network = Net::of(spec.ip, spec.length());
    let mut others = existing.iter().filter(|one| one.index == spec.index && one.ip != spec.ip);
    others.all(|one| Net::of(one.ip, one.prefix) != network)
}

/// The kernel's reason for an error, if it gave one.
fn failure(error: &io::Error) -> Failure {
    let errno = error.raw_os_error().filter(|_| error.kind() != io::ErrorKind::WouldBlock);
    errno.map_or(Failure::TimedOut, Failure::Errno)
}

/// A message and its additional flags.
pub(super) type Request = (u16, RouteNetlinkMessage);

fn add(spec: &AddressSpec) -> Request {
    (NLM_F_CREATE | NLM_F_EXCL, RouteNetlinkMessage::NewAddress(full_message(spec, INFINITE)))
}

fn replace(spec: &AddressSpec, lifetime: u32) -> Request {
    (NLM_F_REPLACE, RouteNetlinkMessage::NewAddress(full_message(spec, lifetime)))
}

fn delete(spec: &AddressSpec) -> Request {
    (0, RouteNetlinkMessage::DelAddress(identity(spec)))
}

/// Deletes an address. For IPv4, the kernel then ignores the prefix length and the peer's address.
fn delete_any(found: &KernelAddress) -> Request {
    let mut message = identity(&found.spec());
    message.attributes = vec![AddressAttribute::Local(found.ip)];
    (0, RouteNetlinkMessage::DelAddress(message))
}

/// Whether the kernel keeps the other addresses of a subnet when the first one is deleted.
fn has_promote_secondaries(index: IfIndex) -> bool {
    let is_on = |name: &str| {
        let path = format!("/proc/sys/net/ipv4/conf/{name}/promote_secondaries");
        std::fs::read_to_string(path).is_ok_and(|value| value.trim() != "0")
    };
    let name = nix::net::if_::if_indextoname(index.0);
    is_on("all") || name.is_ok_and(|name| is_on(&name.to_string_lossy()))
}

/// Changes `promote_secondaries` of an interface. It uses netlink because `/proc/sys` is read-only
/// for the packaged service.
fn promote(index: IfIndex, value: u32) -> Request {
    let attribute = |kind, value: &[u8]| Bytes::default().with(kind, value).0;
    let setting = attribute(PROMOTE_SECONDARIES, &value.to_ne_bytes());
    let inet = attribute(AF_INET, &attribute(IFLA_INET_CONF, &setting));
    let mut message = LinkMessage::default();
    message.header.index = index.0;
    message.attributes = vec![LinkAttribute::Other(DefaultNla::new(IFLA_AF_SPEC, inet))];
    (0, RouteNetlinkMessage::SetLink(message))
}

/// The fields that identify an address.
fn identity(spec: &AddressSpec) -> AddressMessage {
    let IfIndex(index) = spec.index;
    let (family, scope) = match spec.ip {
        IpAddr::V4(_) => (AddressFamily::Inet, AddressScope::Universe),
        IpAddr::V6(ip) if ip.is_unicast_link_local() => (AddressFamily::Inet6, AddressScope::Link),
        IpAddr::V6(_) => (AddressFamily::Inet6, AddressScope::Universe),
    };
    let mut message = AddressMessage::default();
    message.header = AddressHeader {
        family,
        prefix_len: spec.length(),
        scope,
        index,
        ..AddressHeader::default()
    };
    message.attributes = vec![AddressAttribute::Local(spec.ip), AddressAttribute::Address(spec.ip)];
    message
}

/// The complete address to add. An IPv6 address must be usable at once (no duplicate check),
/// and not be preferred as a source unless requested. vipd adds the route to its network itself.
fn full_message(spec: &AddressSpec, lifetime: u32) -> AddressMessage {
    let mut message = identity(spec);
    let attributes = &mut message.attributes;
    attributes.push(AddressAttribute::Protocol(AddressProtocol::Other(PROTO)));
    match (spec.ip, &spec.label) {
        (IpAddr::V4(_), Some(label)) => attributes.push(AddressAttribute::Label(label.to_string())),
        (IpAddr::V4(_), None) => {}
        (IpAddr::V6(_), _) => {
            let flags = AddressFlags::Nodad | AddressFlags::Noprefixroute;
            attributes.push(AddressAttribute::Flags(flags));
        }
    }
    let mut lifetimes = CacheInfo::default();
    lifetimes.ifa_valid = lifetime;
    lifetimes.ifa_preferred = if spec.preferred || spec.ip.is_ipv4() { lifetime } else { 0 };
    attributes.push(AddressAttribute::CacheInfo(lifetimes));
    message
}
