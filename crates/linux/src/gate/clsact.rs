//! Attaches programs as filters of the clsact queueing discipline, for kernels without TCX (before
//! Linux 6.6).
//!
//! A filter and its program stay when the daemon ends. But any program with the right to change
//! queues can delete the discipline and its filters, so vipd has to check regularly.
//!
//! Other programs' disciplines and filters are never changed. Some of them leave no room for the
//! gate: see [`Filters::obstacle`].

use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use libc::{
    RTM_DELTFILTER, RTM_GETQDISC, RTM_GETTFILTER, RTM_NEWQDISC, RTM_NEWTFILTER, TCA_KIND,
    TCA_OPTIONS,
};
use netlink_packet_core::{Emitable as _, NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::tc::{
    TcAttribute, TcBpfFlags, TcFilterBpfOption, TcHandle, TcHeader, TcMessage, TcOption,
};
use netlink_sys::protocols::NETLINK_ROUTE;
use vipd_formats::types::IfIndex;

use crate::net::netlink::attributes::{attribute, text_value, u32_value};
use crate::net::netlink::socket::NetlinkSocket;

use super::PREFIX;
use super::bpf::{Direction, Program};
use super::error::{GateError, Obstacle};

// linux/rtnetlink.h, linux/pkt_cls.h. Answers are searched for these attributes alone. The library
// would refuse a whole message for one option of a foreign filter, which the gate must not overlook.
const TCA_CHAIN: u16 = 11;
const TCA_INGRESS_BLOCK: u16 = 13;
const TCA_EGRESS_BLOCK: u16 = 14;
const TCA_BPF_NAME: u16 = 7;
const TCA_BPF_ID: u16 = 11;
const DISCIPLINE: u32 = 0xffff_0000;
/// The highest priority.
const PREFERENCE: u32 = 1;
/// All protocols, in network byte order.
const ALL_PROTOCOLS: u16 = 0x0003_u16.to_be();

/// The identifying parts of a filter.
#[derive(Clone, Debug)]
struct Filter {
    /// 0 for the head of the list of a preference, which the kernel sends as well.
    handle: u32,
    preference: u32,
    kind: String,
    protocol: u16,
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

    /// Makes the programs the first filters of the incoming and the outgoing direction of the
    /// interface `name`. Returns whether a change was necessary.
    pub(super) fn cover(
        &mut self,
        programs: [&Program; 2],
        index: IfIndex,
        name: &str,
    ) -> Result<bool, GateError> {
        let unreadable = |e| GateError::of("list the filters", e);
        if self.are_first(programs, index).map_err(unreadable)? {
            return Ok(false);
        }
        if let Some(obstacle) = self.obstacle(index, name).map_err(unreadable)? {
            return Err(GateError::Occupied(obstacle));
        }
        let failed = |doing: &str, module, e: io::Error| match e.raw_os_error() {
            Some(libc::ENOENT) => GateError::without_module(doing.to_owned(), e, module),
            _ => GateError::of(doing, e),
        };
        self.add_discipline(index).map_err(|e| failed("add the qdisc clsact", "sch_ingress", e))?;
        for (program, direction) in programs.into_iter().zip(Direction::BOTH) {
            self.put_first(program, index, direction)
                .map_err(|e| failed("add a BPF filter", "cls_bpf", e))?;
        }
        // Both together: setting one must not have displaced the other.
        if self.are_first(programs, index).map_err(unreadable)? {
            return Ok(true);
        }
        Err(GateError::of("add a BPF filter", io::Error::other("another filter still runs first")))
    }

    fn are_first(&mut self, programs: [&Program; 2], index: IfIndex) -> io::Result<bool> {
        for (program, direction) in programs.into_iter().zip(Direction::BOTH) {
            let filters = self.filters(index, direction)?;
            if !filters.first().is_some_and(|f| self.is_own(f) && f.program == program.id) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// What leaves no room for the gate on the interface `name`, if anything.
    pub(super) fn obstacle(&mut self, index: IfIndex, name: &str) -> io::Result<Option<Obstacle>> {
        let found = |what, remedy: String| {
            Ok(Some(Obstacle { what, remedy: remedy + ", or use Linux 6.6 or later" }))
        };
        let Some((kind, is_shared)) = self.discipline(index)? else { return Ok(None) };
        if kind != "clsact" {
            return found(
                format!("{name} has the qdisc `{kind}`, which cannot filter outgoing frames"),
                format!(
                    "replace it (`tc qdisc del dev {name} {kind}`, `tc qdisc add dev {name} \
                     clsact`) and add its filters again with `ingress pref 2` instead of `parent \
                     ffff:`"
                ),
            );
        }
        if is_shared {
            return found(
                format!("the qdisc `clsact` of {name} shares its filters with other interfaces"),
                "add it again without `ingress_block` and `egress_block`".to_owned(),
            );
        }
        for (direction, side) in Direction::BOTH.into_iter().zip(["ingress", "egress"]) {
            // All filters of a preference have the same kind and protocol.
            let is_other = |filter: &Filter| {
                filter.preference == PREFERENCE
                    && (filter.kind != "bpf" || filter.protocol != ALL_PROTOCOLS)
            };
            if let Some(Filter { kind, .. }) =
                self.entries(index, direction)?.into_iter().find(is_other)
            {
                return found(
                    format!(
                        "a `{kind}` filter has preference 1 on the {side} of {name}, where the gate \
                         must run first"
                    ),
                    format!(
                        "delete it (`tc filter del dev {name} {side} pref 1`) and add it again with \
                         `pref 2` or higher"
                    ),
                );
            }
        }
        Ok(None)
    }

    /// The kind of the discipline that has the place of clsact, and whether it shares its filters.
    fn discipline(&mut self, index: IfIndex) -> io::Result<Option<(String, bool)>> {
        let mut found = None;
        // The kernel lists those of all interfaces.
        self.netlink.dump(
            RTM_GETQDISC,
            &encode(&message(index, TcHandle::UNSPEC)),
            |_, payload| {
                let Ok(header) = TcHeader::parse(payload) else { return };
                if header.index.cast_unsigned() == index.0 && header.parent == TcHandle::CLSACT {
                    let part = |kind| attribute(payload.get(header.buffer_len()..)?, kind);
                    let is_shared = part(TCA_INGRESS_BLOCK).or(part(TCA_EGRESS_BLOCK)).is_some();
                    found = part(TCA_KIND).map(|kind| (text_value(kind), is_shared));
                }
            },
        )?;
        Ok(found)
    }

    /// Makes `program` the first filter of this direction of the interface.
    fn put_first(
        &mut self,
        program: &Program,
        index: IfIndex,
        direction: Direction,
    ) -> io::Result<()> {
        let filters = self.filters(index, direction)?;
        let first = filters.first().filter(|filter| self.is_own(filter));
        // If this gate's filter is the first one, replace it. Otherwise add a filter with the
        // unused handle, which becomes the first.
        let handle = first.map(|filter| filter.handle).or_else(|| {
            let free = |handle: &u32| !filters.iter().any(|filter| filter.handle == *handle);
            self.handles.into_iter().find(free)
        });
        let handle = handle.unwrap_or(self.handles[0]);

        let options = [
            TcFilterBpfOption::ProgFd(program.fd.as_raw_fd().cast_unsigned()),
            TcFilterBpfOption::ProgName(format!("{PREFIX}{}", direction.name())),
            // The program's return value decides about the frame.
            TcFilterBpfOption::Flags(TcBpfFlags::DirectAction),
        ];
        let mut message = filter_message(index, direction, handle, PREFERENCE);
        message.attributes.push(TcAttribute::Options(options.map(TcOption::Bpf).into()));
        self.netlink.request(RTM_NEWTFILTER, NLM_F_CREATE | NLM_F_REPLACE, &encode(&message))?;

        let mut old = filters;
        old.retain(|old| self.is_own(old) && old.handle != handle);
        old.iter().try_for_each(|old| self.delete(index, direction, old))
    }

    /// Deletes this gate's filters, if any.
    pub(super) fn uncover(&mut self, index: IfIndex, direction: Direction) -> io::Result<()> {
        let mut own = self.filters(index, direction)?;
        own.retain(|filter| self.is_own(filter));
        own.iter().try_for_each(|filter| self.delete(index, direction, filter))
    }

    /// Deletes the filters of every gate. Returns whether there was one.
    pub(super) fn uncover_all(&mut self, index: IfIndex, direction: Direction) -> io::Result<bool> {
        let mut gates = self.filters(index, direction)?;
        gates.retain(|filter| filter.is_gate);
        let found = !gates.is_empty();
        gates.iter().try_for_each(|filter| self.delete(index, direction, filter))?;
        Ok(found)
    }

    fn delete(&mut self, index: IfIndex, direction: Direction, filter: &Filter) -> io::Result<()> {
        let message = filter_message(index, direction, filter.handle, filter.preference);
        self.netlink.request(RTM_DELTFILTER, 0, &encode(&message))
    }

    fn add_discipline(&mut self, index: IfIndex) -> io::Result<()> {
        let mut message = message(index, TcHandle::CLSACT);
        message.header.handle = DISCIPLINE.into();
        message.attributes.push(TcAttribute::Kind("clsact".to_owned()));
        match self.netlink.request(RTM_NEWQDISC, NLM_F_CREATE | NLM_F_EXCL, &encode(&message)) {
            Err(e) if e.raw_os_error() == Some(libc::EEXIST) => Ok(()),
            other => other,
        }
    }

    /// The filters of this direction of the interface, in the order in which they run.
    fn filters(&mut self, index: IfIndex, direction: Direction) -> io::Result<Vec<Filter>> {
        let mut found = self.entries(index, direction)?;
        found.retain(|filter| filter.handle != 0);
        Ok(found)
    }

    /// The same, with the heads of the lists.
    fn entries(&mut self, index: IfIndex, direction: Direction) -> io::Result<Vec<Filter>> {
        let mut found = Vec::new();
        let question = encode(&message(index, parent(direction)));
        let result = self.netlink.dump(RTM_GETTFILTER, &question, |kind, payload| {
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

fn message(index: IfIndex, parent: TcHandle) -> TcMessage {
    let mut message = TcMessage::with_index(index.0.cast_signed());
    message.header.parent = parent;
    message
}

fn filter_message(index: IfIndex, direction: Direction, handle: u32, preference: u32) -> TcMessage {
    let mut message = message(index, parent(direction));
    message.header.handle = handle.into();
    message.header.info = preference << 16 | u32::from(ALL_PROTOCOLS);
    message.attributes.push(TcAttribute::Kind("bpf".to_owned()));
    message
}

fn encode(message: &TcMessage) -> Vec<u8> {
    let mut bytes = vec![0; message.buffer_len()];
    message.emit(&mut bytes);
    bytes
}

fn parent(direction: Direction) -> TcHandle {
    let minor = match direction {
        Direction::In => TcHandle::MIN_INGRESS,
        Direction::Out => TcHandle::MIN_EGRESS,
    };
    TcHandle { minor, ..TcHandle::CLSACT }
}

/// Parses a filter. `None` for those of further chains, which run only if a filter jumps there.
fn filter(payload: &[u8]) -> Option<Filter> {
    let header = TcHeader::parse(payload).ok()?;
    let handle = header.handle.into();
    let preference = header.info >> 16;
    let protocol = u16::try_from(header.info & 0xffff).ok()?;

    let rest = payload.get(header.buffer_len()..)?;
    let kind = text_value(attribute(rest, TCA_KIND)?);
    let options = attribute(rest, TCA_OPTIONS).filter(|_| kind == "bpf").unwrap_or_default();
    let program = attribute(options, TCA_BPF_ID).and_then(u32_value).unwrap_or(0);
    let name = attribute(options, TCA_BPF_NAME).unwrap_or_default();
    let is_gate = name.starts_with(PREFIX.as_bytes());
    let chain = attribute(rest, TCA_CHAIN).and_then(u32_value).unwrap_or(0);
    (chain == 0).then_some(Filter { handle, preference, kind, protocol, program, is_gate })
}
