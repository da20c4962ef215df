//! The parts of the bpf(2) system call that the gate needs, and shared access to a map's memory.
//!
//! No library is used, because they first read the kernel's type information, which takes more
//! memory than the rest of the daemon.
#![allow(unsafe_code, reason = "no crate wraps bpf(2) without all that a library adds")]

use std::ffi::{CStr, CString};
use std::io;
use std::num::NonZeroUsize;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::ptr::NonNull;
use std::sync::atomic::AtomicU64;

use nix::sys::mman::{MapFlags, ProtFlags, mmap, munmap};
use vipd_formats::types::IfIndex;

use super::object::MapSpec;

// linux/bpf.h
const MAP_CREATE: libc::c_int = 0;
const MAP_LOOKUP_ELEM: libc::c_int = 1;
const MAP_UPDATE_ELEM: libc::c_int = 2;
const MAP_DELETE_ELEM: libc::c_int = 3;
const PROG_LOAD: libc::c_int = 5;
const OBJ_PIN: libc::c_int = 6;
const OBJ_GET: libc::c_int = 7;
const PROG_TEST_RUN: libc::c_int = 10;
const PROG_GET_FD_BY_ID: libc::c_int = 13;
const OBJ_GET_INFO_BY_FD: libc::c_int = 15;
const PROG_QUERY: libc::c_int = 16;
const MAP_LOOKUP_BATCH: libc::c_int = 24;
const LINK_CREATE: libc::c_int = 28;
const LINK_UPDATE: libc::c_int = 29;
const LINK_GET_FD_BY_ID: libc::c_int = 30;
const LINK_DETACH: libc::c_int = 34;
const PROG_TYPE_SCHED_CLS: u32 = 3;
const LINK_TYPE_TCX: u32 = 11;
const HASH: u32 = 1;
/// The map types with one value per key: hash and array.
const PLAIN: [u32; 2] = [HASH, 2];
/// Attach before all other programs.
const F_BEFORE: u32 = 1 << 3;

/// The most programs per direction of an interface (`BPF_MPROG_MAX`).
const PROGRAMS: usize = 64;
/// The most maps of a program that are read; the gate's programs have up to six.
const MAPS: usize = 8;
/// The most entries of a map that one call reads.
const BATCH: usize = 1024;
/// The size of the buffer for the verifier's log. Before Linux 6.4, what does not fit is lost, and
/// the reason for a refusal comes last.
const LOG: usize = 4 << 20;
/// The beginnings of the lines with statistics, which follow that reason.
const STATISTICS: [&str; 3] = ["processed ", "verification time ", "stack depth "];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    In,
    Out,
}

impl Direction {
    pub(super) const BOTH: [Self; 2] = [Self::In, Self::Out];

    /// `BPF_TCX_INGRESS` or `BPF_TCX_EGRESS`.
    fn attach_type(self) -> u32 {
        match self {
            Self::In => 46,
            Self::Out => 47,
        }
    }

    /// The direction in file names and messages.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::In => "in",
            Self::Out => "out",
        }
    }
}

/// Makes the system call.
///
/// # Safety
/// `attribute` has the layout that the kernel expects for `command`. Each address in it is 0, or
/// valid during the call for what the kernel reads or writes there.
unsafe fn call<T>(command: libc::c_int, attribute: &mut T) -> io::Result<libc::c_int> {
    // SAFETY: `attribute` is valid for its size; the caller guarantees the rest.
    let result = unsafe {
        libc::syscall(libc::SYS_bpf, command, std::ptr::from_mut(attribute), size_of::<T>())
    };
    if result < 0 {
        return Err(io::Error::last_os_error());
    }
    libc::c_int::try_from(result).map_err(|_| io::ErrorKind::InvalidData.into())
}

/// Makes a call that returns a file descriptor.
///
/// # Safety
/// As [`call`], and `command` returns a new file descriptor.
unsafe fn open<T>(command: libc::c_int, attribute: &mut T) -> io::Result<OwnedFd> {
    // SAFETY: guaranteed by the caller.
    let fd = unsafe { call(command, attribute) }?;
    // SAFETY: the file descriptor is new, so nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

fn open_by_id(command: libc::c_int, id: u32) -> io::Result<OwnedFd> {
    let mut attribute = [id, 0, 0];
    // SAFETY: there are no addresses, and the call returns a file descriptor.
    unsafe { open(command, &mut attribute) }
}

/// A file descriptor as bpf(2) expects it.
fn raw_fd(fd: BorrowedFd<'_>) -> u32 {
    fd.as_raw_fd().unsigned_abs()
}

fn address<T: ?Sized>(of: *const T) -> u64 {
    of.cast::<u8>().addr() as u64
}

fn length<T>(of: &[T]) -> u32 {
    u32::try_from(size_of_val(of)).unwrap_or(u32::MAX)
}

/// A name as the kernel stores it, cut to 15 bytes.
pub(super) fn name(text: &str) -> [u8; 16] {
    let mut name = [0; 16];
    name.iter_mut().zip(text.bytes().take(15)).for_each(|(to, byte)| *to = byte);
    name
}

pub(super) fn create_map(spec: &MapSpec) -> io::Result<OwnedFd> {
    #[repr(C)]
    struct Create([u32; 7], [u8; 16]);
    let MapSpec { kind, key, value, entries, flags, .. } = *spec;
    let mut attribute = Create([kind, key, value, entries, flags, 0, 0], name(&spec.name));
    // SAFETY: there are no addresses, and the call returns a file descriptor.
    unsafe { open(MAP_CREATE, &mut attribute) }
}

/// Loads a program. The error contains the verifier's reason, if it gave one.
pub(super) fn load(
    title: &str,
    license: &CStr,
    instructions: &[u8],
) -> Result<OwnedFd, (io::Error, String)> {
    #[repr(C)]
    struct Load {
        kind: u32,
        count: u32,
        instructions: u64,
        license: u64,
        log_level: u32,
        log_size: u32,
        log: u64,
        version: u32,
        flags: u32,
        name: [u8; 16],
    }
    let attempt = |log: &mut [u8]| {
        let verbose = !log.is_empty();
        let mut attribute = Load {
            kind: PROG_TYPE_SCHED_CLS,
            count: length(instructions) / 8,
            instructions: address(instructions.as_ptr()),
            license: address(license.as_ptr()),
            log_level: u32::from(verbose),
            log_size: length(log),
            log: if verbose { address(log.as_mut_ptr()) } else { 0 },
            version: 0,
            flags: 0,
            name: name(title),
        };
        // SAFETY: the slices live during the call and have the given lengths, the license ends with
        // a zero, and the call returns a file descriptor.
        unsafe { open(PROG_LOAD, &mut attribute) }
    };
    // Writing the log takes time, so request it only after a failure.
    attempt(&mut []).or_else(|error| {
        let mut log = vec![0; LOG];
        attempt(&mut log).map_err(|_| (error, reason(&log)))
    })
}

/// Why the verifier refused a program, according to its log.
fn reason(log: &[u8]) -> String {
    let text = CStr::from_bytes_until_nul(log).unwrap_or_default().to_string_lossy();
    let is_statistics = |line: &str| STATISTICS.iter().any(|word| line.starts_with(word));
    text.lines().rfind(|line| !line.is_empty() && !is_statistics(line)).unwrap_or("").to_owned()
}

/// A path as bpf(2) expects it.
fn path(of: &Path) -> io::Result<CString> {
    Ok(CString::new(of.as_os_str().as_bytes())?)
}

#[repr(C)]
struct Pin {
    path: u64,
    fd: u32,
    flags: u32,
}

/// Pins `fd` at the path `at`, which must not exist yet and be on a BPF file system.
pub(super) fn pin(fd: BorrowedFd<'_>, at: &Path) -> io::Result<()> {
    let at = path(at)?;
    let mut attribute = Pin { path: address(at.as_ptr()), fd: raw_fd(fd), flags: 0 };
    // SAFETY: the path ends with a zero and lives during the call.
    unsafe { call(OBJ_PIN, &mut attribute) }.map(drop)
}

/// Opens what is pinned at `at`.
pub(super) fn open_pinned(at: &Path) -> io::Result<OwnedFd> {
    let at = path(at)?;
    let mut attribute = Pin { path: address(at.as_ptr()), fd: 0, flags: 0 };
    // SAFETY: the path ends with a zero and lives during the call, which returns a file descriptor.
    unsafe { open(OBJ_GET, &mut attribute) }
}

#[repr(C)]
struct Element {
    fd: u32,
    _pad: u32,
    key: u64,
    value: u64,
    flags: u64,
}

/// A map, with the kernel's sizes of its keys and values.
#[derive(Debug)]
pub(super) struct Map {
    pub(super) fd: OwnedFd,
    pub(super) id: u32,
    pub(super) spec: MapSpec,
}

impl Map {
    /// Reads the map's properties from the kernel.
    pub(super) fn new(fd: OwnedFd) -> io::Result<Self> {
        #[repr(C)]
        #[derive(Default)]
        struct Info([u32; 6], [u8; 16]);
        let mut info = Info::default();
        // SAFETY: this is the beginning of the kernel's map information, and all fields are
        // integers.
        unsafe { object_info(fd.as_fd(), &mut info) }?;
        let Info([kind, id, key, value, entries, flags], name) = info;
        let name = CStr::from_bytes_until_nul(&name).unwrap_or_default();
        let name = name.to_string_lossy().into_owned();
        Ok(Self { fd, id, spec: MapSpec { name, kind, key, value, entries, flags } })
    }

    pub(super) fn lookup(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let mut value = vec![0; self.spec.value as usize];
        let to = address(value.as_mut_ptr());
        match self.element(MAP_LOOKUP_ELEM, key, to, 0) {
            Ok(()) => Ok(Some(value)),
            Err(e) if e.raw_os_error() == Some(libc::ENOENT) => Ok(None),
            Err(e) => Err(e),
        }
    }

    pub(super) fn update(&self, key: &[u8], value: &[u8]) -> io::Result<()> {
        if length(value) != self.spec.value {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        self.element(MAP_UPDATE_ELEM, key, address(value.as_ptr()), 0)
    }

    /// Deletes `key`, if it exists.
    pub(super) fn delete(&self, key: &[u8]) -> io::Result<()> {
        match self.element(MAP_DELETE_ELEM, key, 0, 0) {
            Err(e) if e.raw_os_error() == Some(libc::ENOENT) => Ok(()),
            other => other,
        }
    }

    /// All keys and values of a hash that no other process changes.
    pub(super) fn entries<const KEY: usize, const VALUE: usize>(
        &self,
    ) -> io::Result<Vec<([u8; KEY], [u8; VALUE])>> {
        #[repr(C)]
        struct Batch {
            from: u64,
            next: u64,
            keys: u64,
            values: u64,
            count: u32,
            fd: u32,
        }
        let MapSpec { kind, key, value, .. } = self.spec;
        if (kind, key as usize, value as usize) != (HASH, KEY, VALUE) {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let (mut keys, mut values) = (vec![[0; KEY]; BATCH], vec![[0; VALUE]; BATCH]);
        let (mut all, mut bucket) = (Vec::new(), 0_u32);
        while all.len() <= self.spec.entries as usize {
            let from = bucket;
            let mut batch = Batch {
                from: address(&raw const from),
                next: address(&raw mut bucket),
                keys: address(keys.as_mut_ptr()),
                values: address(values.as_mut_ptr()),
                count: u32::try_from(BATCH).unwrap_or_default(),
                fd: raw_fd(self.fd.as_fd()),
            };
            // SAFETY: both buffers have room for `count` entries of the sizes that the kernel
            // reported. The position in a hash is the 32-bit number of a bucket.
            let is_last = match unsafe { call(MAP_LOOKUP_BATCH, &mut batch) } {
                Ok(_) => false,
                Err(e) if e.raw_os_error() == Some(libc::ENOENT) => true,
                Err(e) => return Err(e),
            };
            all.extend(keys.iter().copied().zip(values.iter().copied()).take(batch.count as usize));
            if is_last {
                return Ok(all);
            }
        }
        Err(io::ErrorKind::InvalidData.into())
    }

    fn element(&self, command: libc::c_int, key: &[u8], value: u64, flags: u64) -> io::Result<()> {
        if length(key) != self.spec.key || !PLAIN.contains(&self.spec.kind) {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let (fd, key) = (raw_fd(self.fd.as_fd()), address(key.as_ptr()));
        let mut attribute = Element { fd, _pad: 0, key, value, flags };
        // SAFETY: the key has the size that the kernel reported, and the callers pass 0 or a value
        // of its size. Map types with several values per key were refused.
        unsafe { call(command, &mut attribute) }.map(drop)
    }

    /// Maps the map's values into this process's memory.
    pub(super) fn memory(&self) -> io::Result<Memory> {
        let bytes = (self.spec.value as usize).saturating_mul(self.spec.entries as usize);
        let length = NonZeroUsize::new(bytes).ok_or(io::ErrorKind::InvalidInput)?;
        let protection = ProtFlags::PROT_READ | ProtFlags::PROT_WRITE;
        // SAFETY: this is a new mapping at an address that the kernel chooses.
        let start = unsafe { mmap(None, length, protection, MapFlags::MAP_SHARED, &self.fd, 0) }?;
        Ok(Memory { start: start.cast(), words: bytes / 8 })
    }
}

/// Memory that the BPF programs and this process share.
#[derive(Debug)]
pub(super) struct Memory {
    start: NonNull<AtomicU64>,
    words: usize,
}

// SAFETY: this value alone owns the mapping, and all access to it is atomic.
unsafe impl Send for Memory {}
// SAFETY: as above.
unsafe impl Sync for Memory {}

impl Memory {
    pub(super) fn words(&self) -> &[AtomicU64] {
        // SAFETY: the mapping has this many words, is aligned to a page and stays until this value
        // is dropped. Any bits are valid.
        unsafe { std::slice::from_raw_parts(self.start.as_ptr(), self.words) }
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        // SAFETY: `memory` made this mapping, and no reference lives longer than this value.
        let _ = unsafe { munmap(self.start.cast(), self.words * 8) };
    }
}

/// Reads the kernel's information about a BPF object.
///
/// # Safety
/// `T` is the beginning of the information for this kind of object. Each address in it is 0 or
/// valid for the given length.
unsafe fn object_info<T>(fd: BorrowedFd<'_>, info: &mut T) -> io::Result<()> {
    #[repr(C)]
    struct Info {
        fd: u32,
        length: u32,
        to: u64,
    }
    let size = u32::try_from(size_of::<T>()).unwrap_or(0);
    let at = address(std::ptr::from_mut(info).cast_const());
    let mut attribute = Info { fd: raw_fd(fd), length: size, to: at };
    // SAFETY: the kernel writes at most `size` bytes to `info`, which is borrowed.
    unsafe { call(OBJ_GET_INFO_BY_FD, &mut attribute) }.map(drop)
}

#[derive(Debug)]
pub(super) struct Program {
    pub(super) fd: OwnedFd,
    pub(super) id: u32,
    /// The ids of its maps.
    pub(super) maps: Vec<u32>,
    pub(super) name: [u8; 16],
}

impl Program {
    /// Reads the program's properties from the kernel.
    pub(super) fn new(fd: OwnedFd) -> io::Result<Self> {
        #[repr(C)]
        #[derive(Default)]
        struct Info {
            kind: u32,
            id: u32,
            tag: [u8; 8],
            instructions: [u64; 3],
            load_time: u64,
            user: u32,
            map_count: u32,
            maps: u64,
            name: [u8; 16],
        }
        let mut maps = vec![0_u32; MAPS];
        let mut info = Info {
            map_count: u32::try_from(maps.len()).unwrap_or(0),
            maps: address(maps.as_mut_ptr()),
            ..Info::default()
        };
        // SAFETY: this is the beginning of the kernel's program information, and all fields are
        // integers. The kernel writes at most `map_count` ids.
        unsafe { object_info(fd.as_fd(), &mut info) }?;
        maps.truncate(info.map_count as usize);
        Ok(Self { fd, id: info.id, maps, name: info.name })
    }

    /// Opens the program with this id; needs `CAP_SYS_ADMIN`.
    pub(super) fn by_id(id: u32) -> io::Result<Self> {
        open_by_id(PROG_GET_FD_BY_ID, id).and_then(Self::new)
    }

    /// Runs the program once on `frame`. Returns the changed frame.
    pub(super) fn run(&self, frame: &[u8]) -> io::Result<Vec<u8>> {
        #[repr(C)]
        struct Run {
            fd: u32,
            result: u32,
            size_in: u32,
            size_out: u32,
            data_in: u64,
            data_out: u64,
            repeat: u32,
            duration: u32,
        }
        let mut out = vec![0; frame.len()];
        let mut attribute = Run {
            fd: raw_fd(self.fd.as_fd()),
            result: 0,
            size_in: length(frame),
            size_out: length(&out),
            data_in: address(frame.as_ptr()),
            data_out: address(out.as_mut_ptr()),
            repeat: 1,
            duration: 0,
        };
        // SAFETY: both slices have the given lengths and live during the call.
        unsafe { call(PROG_TEST_RUN, &mut attribute) }?;
        if attribute.result == 0 { Ok(out) } else { Err(io::ErrorKind::InvalidData.into()) }
    }
}

/// Attaches a program to one direction of an interface. It ends with its last descriptor and pin.
#[derive(Debug)]
pub(super) struct Link {
    fd: OwnedFd,
    pub(super) id: u32,
    pub(super) program: u32,
    /// 0 after the interface has disappeared.
    pub(super) index: u32,
}

impl Link {
    /// Reads the link's properties from the kernel. Fails if it is of another kind than those of
    /// [`attach`].
    ///
    /// [`attach`]: Self::attach
    pub(super) fn new(fd: OwnedFd) -> io::Result<Self> {
        #[repr(C)]
        #[derive(Default)]
        struct Info {
            kind: u32,
            id: u32,
            program: u32,
            _pad: u32,
            index: u32,
            attach_type: u32,
        }
        let mut info = Info::default();
        // SAFETY: this is the beginning of the kernel's link information, and all fields are
        // integers.
        unsafe { object_info(fd.as_fd(), &mut info) }?;
        if info.kind != LINK_TYPE_TCX {
            return Err(io::ErrorKind::InvalidData.into());
        }
        Ok(Self { fd, id: info.id, program: info.program, index: info.index })
    }

    /// Opens the link with this id; needs `CAP_SYS_ADMIN`.
    pub(super) fn by_id(id: u32) -> io::Result<Self> {
        open_by_id(LINK_GET_FD_BY_ID, id).and_then(Self::new)
    }

    /// Attaches `program` before all others of this direction of the interface.
    pub(super) fn attach(
        program: &Program,
        index: IfIndex,
        direction: Direction,
    ) -> io::Result<Self> {
        #[repr(C)]
        struct Create {
            program: u32,
            index: u32,
            attach_type: u32,
            flags: u32,
            relative: u32,
            _pad: u32,
            revision: u64,
        }
        let mut attribute = Create {
            program: raw_fd(program.fd.as_fd()),
            index: index.0,
            attach_type: direction.attach_type(),
            flags: F_BEFORE,
            relative: 0,
            _pad: 0,
            revision: 0,
        };
        // SAFETY: there are no addresses, and the call returns a file descriptor.
        let fd = unsafe { open(LINK_CREATE, &mut attribute) }?;
        Self::new(fd)
    }

    /// Replaces the attached program by `program`, without a gap.
    pub(super) fn update(&self, program: &Program) -> io::Result<()> {
        #[repr(C)]
        struct Update([u32; 4]);
        let mut attribute = Update([raw_fd(self.fd.as_fd()), raw_fd(program.fd.as_fd()), 0, 0]);
        // SAFETY: there are no addresses.
        unsafe { call(LINK_UPDATE, &mut attribute) }.map(drop)
    }

    /// Detaches the program, even if another process also has the link open.
    pub(super) fn detach(&self) -> io::Result<()> {
        let mut attribute = raw_fd(self.fd.as_fd());
        // SAFETY: there are no addresses.
        unsafe { call(LINK_DETACH, &mut attribute) }.map(drop)
    }

    pub(super) fn pin(&self, at: &Path) -> io::Result<()> {
        pin(self.fd.as_fd(), at)
    }
}

/// The ids of the links of one direction of an interface, in the order in which their programs run;
/// 0 for a program without a link.
pub(super) fn attached(index: IfIndex, direction: Direction) -> io::Result<Vec<u32>> {
    #[repr(C)]
    struct Query {
        index: u32,
        attach_type: u32,
        flags: u32,
        attach_flags: u32,
        programs: u64,
        count: u32,
        _pad: u32,
        program_flags: u64,
        links: u64,
        link_flags: u64,
        revision: u64,
    }
    let mut programs = vec![0_u32; PROGRAMS];
    let mut links = vec![0_u32; PROGRAMS];
    let mut attribute = Query {
        index: index.0,
        attach_type: direction.attach_type(),
        flags: 0,
        attach_flags: 0,
        programs: address(programs.as_mut_ptr()),
        count: u32::try_from(PROGRAMS).unwrap_or(0),
        _pad: 0,
        program_flags: 0,
        links: address(links.as_mut_ptr()),
        link_flags: 0,
        revision: 0,
    };
    // SAFETY: the kernel writes at most `count` numbers to each list.
    unsafe { call(PROG_QUERY, &mut attribute) }?;
    links.truncate(attribute.count as usize);
    Ok(links)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_has_the_reason_and_not_the_statistics() {
        let log = b"7: (63) *(u32 *)(r10 -8) = r1\nattempt to corrupt spilled pointer on stack\n\
                    processed 8 insns (limit 1000000) max_states_per_insn 0\n\0\0";
        assert_eq!(reason(log), "attempt to corrupt spilled pointer on stack");
        assert_eq!(reason(&[0; 8]), "");
    }
}
