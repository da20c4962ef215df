//! All sockets on one interface: for adverts, and for ARP and neighbour discovery frames of other
//! hosts.
//!
//! Opening and closing a port joins and leaves multicast groups, which waits for the kernel's
//! network lock. Therefore the worker does both. No other call blocks.

mod datagram;
mod open;
pub(crate) mod raw;

pub(crate) use open::OpenError;
pub(crate) use open::{TOS, set_buffer_and_priority};
pub use raw::Buffers;
pub(crate) use raw::bind_packet;

use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd, BorrowedFd};

use socket2::Socket;
use vipd_data::event::PortSpec;
use vipd_formats::types::{Family, IfIndex};
use vipd_formats::wire::vrrp::Meta;

use raw::{Control, Datagram};

/// A classic BPF program: code, jump if true, jump if false, operand of each instruction.
pub type Filter = [(u16, u8, u8, u32)];

/// Which frames a port receives; none without a program.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filters {
    /// For ARP frames.
    pub arp: Option<Vec<(u16, u8, u8, u32)>>,
    /// For IPv6 neighbour discovery frames.
    pub nd: Option<Vec<(u16, u8, u8, u32)>>,
}

const ETH_P_ARP: u16 = 0x0806;
const ETH_P_IPV6: u16 = 0x86dd;

/// The sockets on one interface. Close it with the worker: dropping it may block.
#[derive(Debug)]
pub struct Port {
    index: IfIndex,
    sockets: Vec<PortSocket>,
    counters: Counters,
}

/// A socket that receives, and for adverts also sends.
#[derive(Debug)]
struct PortSocket {
    source: Source,
    socket: Socket,
    /// The control message with the source address of sent adverts.
    origin: Vec<u8>,
    /// The kernel's drop counter at the last read; see [`Counters::dropped`].
    dropped: u32,
}

/// A socket of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Source {
    /// For IPv4 adverts.
    V4,
    /// For IPv6 adverts.
    V6,
    /// For ARP frames.
    Arp,
    /// For neighbour discovery frames.
    Nd,
}

/// A received datagram or frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Received<'a> {
    /// The payload of a VRRP datagram, not validated.
    Advert {
        /// The receiving interface.
        ifindex: IfIndex,
        /// The fields of the IP header.
        meta: Meta,
        /// The payload, without padding.
        bytes: &'a [u8],
    },
    /// An Ethernet frame with ARP.
    Arp {
        /// The receiving interface.
        ifindex: IfIndex,
        /// The frame, starting with its destination address.
        frame: &'a [u8],
    },
    /// An Ethernet frame with neighbour discovery.
    Nd {
        /// The receiving interface.
        ifindex: IfIndex,
        /// The frame, starting with its destination address.
        frame: &'a [u8],
    },
}

/// How many datagrams were dropped, by reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// With an invalid IP header, or longer than any advert.
    pub malformed: u64,
    /// From another interface: a VLAN on top of this one, or received before the socket was bound.
    pub elsewhere: u64,
    /// Dropped by the kernel because the receive buffer was full.
    pub dropped: u64,
}

/// The result of sending several datagrams.
#[derive(Debug, Default)]
pub struct Sent {
    /// How many were sent.
    pub sent: usize,
    /// How many could not be sent.
    pub failed: usize,
    /// The last error.
    pub error: Option<io::Error>,
}

impl Port {
    /// Opens the sockets that `spec` requests, to receive the frames that `filters` accept.
    ///
    /// # Errors
    /// The step that the kernel refused: the interface, the source address or a privilege is
    /// missing.
    pub fn open(spec: &PortSpec, filters: &Filters) -> Result<Self, OpenError> {
        Self::try_open(spec, filters).map_err(|(step, source)| OpenError {
            interface: spec.name.clone(),
            step,
            source,
        })
    }

    fn try_open(spec: &PortSpec, filters: &Filters) -> Result<Self, (&'static str, io::Error)> {
        let IfIndex(index) = spec.index;
        let mut sockets = Vec::new();
        let mut add = |source, socket, origin| {
            sockets.push(PortSocket { source, socket, origin, dropped: 0 });
        };
        if let Some(ip) = spec.v4 {
            add(Source::V4, open::adverts_v4(spec)?, raw::packet_info(ip.into(), index));
        }
        if let Some(ip) = spec.v6 {
            add(Source::V6, open::adverts_v6(spec)?, raw::packet_info(ip.into(), index));
        }
        if let Some(filter) = &filters.arp {
            add(Source::Arp, open::frames_in(spec, ETH_P_ARP, filter)?, Vec::new());
        }
        if let Some(filter) = &filters.nd {
            add(Source::Nd, open::frames_in(spec, ETH_P_IPV6, filter)?, Vec::new());
        }
        Ok(Self { index: spec.index, sockets, counters: Counters::default() })
    }

    /// The interface.
    pub fn index(&self) -> IfIndex {
        self.index
    }

    /// The descriptors to poll, each with the source for [`receive`](Self::receive).
    pub fn fds(&self) -> impl Iterator<Item = (Source, BorrowedFd<'_>)> {
        self.sockets.iter().map(|entry| (entry.source, entry.socket.as_fd()))
    }

    /// How many datagrams were dropped so far.
    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// Passes up to `budget` datagrams from `source` to `sink`, and returns their number. If that
    /// is less than `budget`, the queue is empty.
    ///
    /// # Errors
    /// The socket's pending error, such as that the interface went down; reading it clears it.
    pub fn receive(
        &mut self,
        source: Source,
        buffers: &mut Buffers,
        budget: usize,
        sink: &mut dyn FnMut(Received<'_>),
    ) -> io::Result<usize> {
        let Some(entry) = self.sockets.iter_mut().find(|entry| entry.source == source) else {
            return Ok(0);
        };
        raw::receive_all(entry.socket.as_fd(), buffers, budget, |datagram| {
            let control = Control::read(datagram.control);
            self.counters.dropped += newly_dropped(&mut entry.dropped, control.dropped);
            match interpret(source, self.index, &datagram, &control) {
                Ok(received) => sink(received),
                Err(DropReason::Malformed) => self.counters.malformed += 1,
                Err(DropReason::OtherInterface) => self.counters.elsewhere += 1,
            }
        })
    }

    /// Sends each advert to its destination, from the port's own source address; the kernel might
    /// choose a virtual address. If one cannot be sent, the others still are.
    pub fn send_adverts(&self, adverts: &[(IpAddr, &[u8])]) -> Sent {
        let IfIndex(index) = self.index;
        let mut result = Sent::default();
        for (source, family) in [(Source::V4, Family::V4), (Source::V6, Family::V6)] {
            let batch: Vec<_> = adverts
                .iter()
                .filter(|(to, _)| Family::of(*to) == family)
                .map(|(to, bytes)| (raw::destination(*to, index), *bytes))
                .collect();
            match self.sockets.iter().find(|entry| entry.source == source) {
                Some(entry) => send_all(&entry.socket, &entry.origin, &batch, &mut result),
                None if batch.is_empty() => {}
                None => {
                    result.failed += batch.len();
                    result.error = Some(io::ErrorKind::AddrNotAvailable.into());
                }
            }
        }
        result
    }
}

/// How many datagrams the kernel has dropped since its `last` report of a running total, which wraps around.
pub(super) fn newly_dropped(last: &mut u32, total: Option<u32>) -> u64 {
    let Some(total) = total else { return 0 };
    total.wrapping_sub(std::mem::replace(last, total)).into()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DropReason {
    Malformed,
    OtherInterface,
}

/// Interprets a datagram according to the socket that received it.
fn interpret<'a>(
    source: Source,
    ifindex: IfIndex,
    datagram: &Datagram<'a>,
    control: &Control,
) -> Result<Received<'a>, DropReason> {
    let from = match source {
        Source::V4 | Source::V6 => control.ifindex,
        Source::Arp | Source::Nd => raw::packet_ifindex(datagram.name),
    };
    if from != Some(ifindex.0) {
        return Err(DropReason::OtherInterface);
    }
    if datagram.truncated {
        return Err(DropReason::Malformed);
    }
    let frame = datagram.bytes;
    match source {
        Source::V4 => datagram::split_header(datagram.bytes)
            .map(|(meta, bytes)| Received::Advert { ifindex, meta, bytes }),
        Source::V6 => read_meta_v6(datagram, control).map(|meta| Received::Advert {
            ifindex,
            meta,
            bytes: datagram.bytes,
        }),
        Source::Arp => Some(Received::Arp { ifindex, frame }),
        Source::Nd => Some(Received::Nd { ifindex, frame }),
    }
    .ok_or(DropReason::Malformed)
}

fn read_meta_v6(datagram: &Datagram<'_>, control: &Control) -> Option<Meta> {
    let src = raw::source_v6(datagram.name)?.into();
    Some(Meta { src, dst: control.destination?.into(), hops: control.hops? })
}

/// Sends `batch` in as few system calls as possible, and skips datagrams that fail.
pub(crate) fn send_all(
    socket: &Socket,
    control: &[u8],
    mut batch: &[(socket2::SockAddr, &[u8])],
    result: &mut Sent,
) {
    while !batch.is_empty() {
        let done = match raw::send(socket.as_fd(), control, batch) {
            Ok(sent) => {
                result.sent += sent;
                sent
            }
            Err(e) => {
                result.failed += 1;
                result.error = Some(e);
                1
            }
        };
        batch = batch.get(done..).unwrap_or_default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INDEX: IfIndex = IfIndex(7);

    /// A `sockaddr` of `family`, with `ifindex` at the position where `sockaddr_ll` has it.
    fn name(family: libc::c_int, ifindex: u32) -> [u8; 28] {
        let mut name = [0; 28];
        name[..2].copy_from_slice(&u16::try_from(family).unwrap().to_ne_bytes());
        name[4..8].copy_from_slice(&ifindex.to_ne_bytes());
        name
    }

    #[test]
    fn a_frame_from_a_vlan_on_this_interface_is_dropped() {
        let cases = [
            (7, false, Ok(Received::Arp { ifindex: INDEX, frame: b"frame" })),
            (8, false, Err(DropReason::OtherInterface)),
            (7, true, Err(DropReason::Malformed)),
        ];
        for (ifindex, truncated, expected) in cases {
            let name = name(libc::AF_PACKET, ifindex);
            let datagram = Datagram { bytes: b"frame", truncated, name: &name, control: &[] };
            let found = interpret(Source::Arp, INDEX, &datagram, &Control::default());
            assert_eq!(found, expected);
        }
    }

    #[test]
    fn an_advert_without_complete_control_messages_is_dropped() {
        let name = name(libc::AF_INET6, 0);
        let datagram = Datagram { bytes: b"six", name: &name, ..Datagram::default() };
        let all = Control {
            ifindex: Some(7),
            destination: Some(std::net::Ipv6Addr::LOCALHOST),
            hops: Some(255),
            dropped: None,
        };
        let cases = [
            (Control { ifindex: Some(8), ..all }, DropReason::OtherInterface),
            (Control { ifindex: None, ..all }, DropReason::OtherInterface),
            (Control { hops: None, ..all }, DropReason::Malformed),
            (Control { destination: None, ..all }, DropReason::Malformed),
        ];
        assert!(interpret(Source::V6, INDEX, &datagram, &all).is_ok());
        for (control, expected) in cases {
            assert_eq!(interpret(Source::V6, INDEX, &datagram, &control), Err(expected));
        }
    }

    #[test]
    fn drops_are_counted_correctly_when_the_kernels_total_wraps() {
        let mut last = 0;
        let totals = [None, Some(3), Some(3), Some(u32::MAX), Some(1)];
        let dropped = totals.map(|total| newly_dropped(&mut last, total));
        assert_eq!(dropped.iter().sum::<u64>(), (1 << 32) + 1);
    }
}
