//! Attaches programs as filters of the clsact queueing discipline, for kernels without TCX (before
//! Linux 6.6).
//!
//! A filter and its program stay when the daemon ends. But any program with the right to change
//! queues can delete the discipline and its filters, so vipd has to check regularly.

use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_sys::protocols::NETLINK_ROUTE;

use super::PREFIX;
use super::bpf::{Direction, Program};
use crate::io::netlink::attributes::{Bytes, attribute, u32_value};
use crate::io::netlink::socket::NetlinkSocket;
use crate::types::IfIndex;

// linux/rtnetlink.h, linux/pkt_cls.h, linux/pkt_sched.h
const RTM_NEWQDISC: u16 = 36;
const RTM_NEWTFILTER: u16 = 44;
const RTM_DELTFILTER: u16 = 45;
const RTM_GETTFILTER: u16 = 46;
const TCA_KIND: u16 = 1;
const TCA_OPTIONS: u16 = 2;
const TCA_BPF_FD: u16 = 6;
const TCA_BPF_NAME: u16 = 7;
const TCA_BPF_FLAGS: u16 = 8;
const TCA_BPF_ID: u16 = 11;
/// The program's return value decides about the frame.
const DIRECT_ACTION: u32 = 1;
const CLSACT: u32 = 0xffff_fff1;
const DISCIPLINE: u32 = 0xffff_0000;
/// The highest priority.
const PREFERENCE: u32 = 1;
/// All protocols, in network byte order.
const ALL_PROTOCOLS: u16 = 0x0003_u16.to_be();

/// The identifying parts of a filter.
#[derive(Clone, Copy, Debug)]
struct Filter {
    handle: u32,
    preference: u32,
    /// 0 if it is not a BPF program.
    program: u32,
    /// Whether the name is that of a gate.
    is_gate: bool,
}

#[derive(Debug)]
pub(super) struct Filters {
    netlink: NetlinkSocket,
    /// Two handles for this gate's filters: during a replacement, the old and the new filter exist
    /// together.
    handles: [u32; 2],
}

impl Filters {
    /// Opens the filters of the gate in `dir`. The handles depend only on `dir`, so the filters of
    /// a lost gate are found again.
    pub(super) fn open(dir: &Path) -> io::Result<Self> {
        let netlink = NetlinkSocket::open(NETLINK_ROUTE)?;
        // FNV-1a gives the same result in every version of vipd.
        let mix = |hash: u32, byte: &u8| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193);
        let hash = dir.as_os_str().as_bytes().iter().fold(0x811c_9dc5, mix);
        // The kernel itself assigns small numbers.
        let first = (hash >> 3) << 1 | 0x4000_0000;
        Ok(Self { netlink, handles: [first, first + 1] })
    }

    fn is_own(&self, filter: &Filter) -> bool {
        let known = self.handles.contains(&filter.handle);
        filter.preference == PREFERENCE && known && filter.program != 0
    }

    /// Makes `program` the first filter of this direction of the interface. Returns whether a
    /// change was necessary.
    pub(super) fn cover(
        &mut self,
        program: &Program,
        index: IfIndex,
        direction: Direction,
    ) -> io::Result<bool> {
        let filters = self.filters(index, direction)?;
        let first = filters.first().filter(|filter| self.is_own(filter));
        if first.is_some_and(|filter| filter.program == program.id) {
            return Ok(false);
        }
        // If this gate's filter is the first one, replace it. Otherwise add a filter with the
        // unused handle, which becomes the first.
        let handle = first.map(|filter| filter.handle).or_else(|| {
            let free = |handle: &u32| !filters.iter().any(|filter| filter.handle == *handle);
            self.handles.into_iter().find(free)
        });
        let handle = handle.unwrap_or(self.handles[0]);
        self.add_discipline(index)?;
        let options = Bytes::default()
            .with(TCA_BPF_FD, &program.fd.as_raw_fd().to_ne_bytes())
            .text(TCA_BPF_NAME, &format!("{PREFIX}{}", direction.name()))
            .with(TCA_BPF_FLAGS, &DIRECT_ACTION.to_ne_bytes());
        let message =
            header(index, handle, parent(direction), PREFERENCE << 16 | u32::from(ALL_PROTOCOLS));
        let message = message.text(TCA_KIND, "bpf").nest(TCA_OPTIONS, &options);
        self.netlink.request(RTM_NEWTFILTER, NLM_F_CREATE | NLM_F_REPLACE, &message.0)?;
        let others = |old: &&Filter| self.is_own(old) && old.handle != handle;
        let old: Vec<_> = filters.iter().filter(others).copied().collect();
        old.into_iter().try_for_each(|old| self.delete(index, direction, old))?;
        let after = self.filters(index, direction)?;
        let first = after.first().filter(|filter| self.is_own(filter));
        let now_first = first.is_some_and(|filter| filter.program == program.id);
        if now_first { Ok(true) } else { Err(io::Error::other("another filter still runs first")) }
    }

    /// Deletes this gate's filters, if any.
    pub(super) fn uncover(&mut self, index: IfIndex, direction: Direction) -> io::Result<()> {
        let mut own = self.filters(index, direction)?;
        own.retain(|filter| self.is_own(filter));
        own.into_iter().try_for_each(|filter| self.delete(index, direction, filter))
    }

    /// Deletes the filters of every gate. Returns whether there was one.
    pub(super) fn uncover_all(&mut self, index: IfIndex, direction: Direction) -> io::Result<bool> {
        let mut gates = self.filters(index, direction)?;
        gates.retain(|filter| filter.is_gate);
        let found = !gates.is_empty();
        gates.into_iter().try_for_each(|filter| self.delete(index, direction, filter))?;
        Ok(found)
    }

    fn delete(&mut self, index: IfIndex, direction: Direction, filter: Filter) -> io::Result<()> {
        let priority_and_protocol = filter.preference << 16 | u32::from(ALL_PROTOCOLS);
        let message = header(index, filter.handle, parent(direction), priority_and_protocol)
            .text(TCA_KIND, "bpf");
        self.netlink.request(RTM_DELTFILTER, 0, &message.0)
    }

    fn add_discipline(&mut self, index: IfIndex) -> io::Result<()> {
        let message = header(index, DISCIPLINE, CLSACT, 0).text(TCA_KIND, "clsact");
        match self.netlink.request(RTM_NEWQDISC, NLM_F_CREATE | NLM_F_EXCL, &message.0) {
            Err(e) if e.raw_os_error() == Some(libc::EEXIST) => Ok(()),
            other => other,
        }
    }

    /// The filters of this direction of the interface, in the order in which they run.
    fn filters(&mut self, index: IfIndex, direction: Direction) -> io::Result<Vec<Filter>> {
        let mut found = Vec::new();
        let question = header(index, 0, parent(direction), 0);
        let result = self.netlink.dump(RTM_GETTFILTER, &question.0, |kind, payload| {
            if kind == RTM_NEWTFILTER {
                found.extend(filter(payload));
            }
        });
        match result {
            // Without the discipline there are no filters.
            Err(e) if e.raw_os_error() == Some(libc::EINVAL) => Ok(Vec::new()),
            other => other.map(|()| found),
        }
    }
}

/// `struct tcmsg`.
fn header(index: IfIndex, handle: u32, parent: u32, priority_and_protocol: u32) -> Bytes {
    let mut bytes = vec![0; 4];
    for number in [index.0, handle, parent, priority_and_protocol] {
        bytes.extend(number.to_ne_bytes());
    }
    Bytes(bytes)
}

fn parent(direction: Direction) -> u32 {
    match direction {
        Direction::In => 0xffff_fff2,
        Direction::Out => 0xffff_fff3,
    }
}

/// Parses a filter. `None` for the head of a list, which the kernel sends as well.
fn filter(payload: &[u8]) -> Option<Filter> {
    let handle = u32_value(payload.get(8..)?)?;
    let preference = u32_value(payload.get(16..)?)? >> 16;
    let options = attribute(payload.get(20..)?, TCA_OPTIONS)?;
    let program = attribute(options, TCA_BPF_ID).and_then(u32_value).unwrap_or(0);
    let name = attribute(options, TCA_BPF_NAME).unwrap_or_default();
    let is_gate = name.starts_with(PREFIX.as_bytes());
    (handle != 0).then_some(Filter { handle, preference, program, is_gate })
}
