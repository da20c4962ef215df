//! Keeps maps and programs when the daemon ends, by pinning them on a BPF file system.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;

use nix::sys::statfs::{BPF_FS_MAGIC, statfs};
use vipd_formats::types::{GateId, Instant};

use super::bpf::{self, Map, Program};
use super::error::GateError;
use super::object::{Code, MapSpec, Object};
use super::requirements::Platform;
use super::{MAX_OPEN, PREFIX};
use crate::system::clock;

const FIRST_KEY: [u8; 4] = [0; 4];

#[derive(Debug)]
pub(super) struct Maps {
    pub(super) id: GateId,
    pub(super) addresses: Map,
    pub(super) slots: Map,
    pub(super) drops: Map,
    pub(super) drains: Arc<Map>,
    recent: Map,
    translated: Map,
    identity: Map,
}

impl Maps {
    /// Opens the maps in `dir` if they are of this boot. Otherwise creates new ones there.
    pub(super) fn open(dir: &Path, object: &Object) -> Result<Self, GateError> {
        let (slots, identity, id) = match find_slots(dir, object)? {
            Some(found) => found,
            None => create_slots(dir, object)?,
        };
        Self::with(id, slots, identity, |name| pinned_or_new(dir, &spec(object, name)?))
    }

    /// Creates maps that end with this value.
    pub(super) fn unpinned(object: &Object) -> Result<Self, GateError> {
        let new = |name: &str| create_map(&spec(object, name)?);
        Self::with(GateId(0), new("slots")?, new("identity")?, new)
    }

    fn with(
        id: GateId,
        slots: Map,
        identity: Map,
        map: impl Fn(&str) -> Result<Map, GateError>,
    ) -> Result<Self, GateError> {
        Ok(Self {
            id,
            slots,
            identity,
            addresses: map("addresses")?,
            drops: map("drops")?,
            drains: Arc::new(map("drains")?),
            recent: map("recent")?,
            translated: map("translated")?,
        })
    }

    /// Pins the maps in `dir` again if they are missing, for example after an unmount. Returns
    /// whether they were.
    pub(super) fn ensure_pinned(&self, dir: &Path) -> Result<bool, GateError> {
        create_directory(dir)?;
        let identity = dir.join("identity");
        if identity.exists() {
            return Ok(false);
        }
        for map in self.of_programs() {
            pin_replacing(map.fd.as_fd(), &dir.join(&map.spec.name))?;
        }
        pin_replacing(self.identity.fd.as_fd(), &identity)?;
        Ok(true)
    }

    /// The maps that the programs use.
    fn of_programs(&self) -> [&Map; 6] {
        [&self.slots, &self.addresses, &self.drops, &self.drains, &self.recent, &self.translated]
    }

    fn named(&self, name: &str) -> Option<&Map> {
        self.of_programs().into_iter().find(|map| map.spec.name == name)
    }

    /// Loads a program with these maps, without pinning it.
    pub(super) fn load(&self, object: &Object, name: &'static str) -> Result<Program, GateError> {
        let fd = |map: &str| self.named(map).map(|map| map.fd.as_raw_fd());
        let code = object.code(name).and_then(|code| code.with_maps(fd));
        let code = code.ok_or_else(|| GateError::Object(format!("no program {name}")))?;
        let loaded = bpf::load(&program_name(object, name), &object.license, &code);
        let loaded = loaded.map_err(|(source, verdict)| match source.raw_os_error() {
            Some(libc::EINVAL | libc::EACCES | libc::E2BIG) if !verdict.is_empty() => {
                GateError::Rejected { program: name, source, verdict }
            }
            _ => GateError::of("load a BPF program", source),
        })?;
        Program::new(loaded).map_err(|e| GateError::of("look at a BPF program", e))
    }

    /// Returns the pinned program in `dir` if it is the current version with these maps. Otherwise
    /// loads it and pins it there.
    ///
    /// Interfaces with the old program keep it for now.
    pub(super) fn program(
        &self,
        dir: &Path,
        object: &Object,
        name: &'static str,
    ) -> Result<Program, GateError> {
        let path = dir.join(format!("program-{name}"));
        // Loading takes milliseconds, which would delay a restart.
        if let Ok(pinned) = bpf::open_pinned(&path).and_then(Program::new)
            && pinned.name == bpf::name(&program_name(object, name))
            && pinned.maps.iter().all(|id| self.of_programs().iter().any(|map| map.id == *id))
        {
            return Ok(pinned);
        }
        let loaded = self.load(object, name)?;
        pin_replacing(loaded.fd.as_fd(), &path)?;
        Ok(loaded)
    }
}

/// The program's name in the kernel, which differs for each version.
fn program_name(object: &Object, name: &str) -> String {
    let digest = object.code(name).map_or(0, Code::digest);
    format!("{PREFIX}{name}_{:06x}", digest >> 8)
}

/// Finds the slots in `dir` and their owner; `None` if there are none or they are no longer valid.
fn find_slots(dir: &Path, object: &Object) -> Result<Option<(Map, Map, GateId)>, GateError> {
    let path = dir.join("slots");
    let Some(slots) = open_map(&path)? else { return Ok(None) };
    let expected = spec(object, "identity")?;
    let map = open_map(&dir.join("identity"))?.filter(|map| has_layout(map, &expected));
    let value = map.as_ref().map_or(Ok(None), |map| map.lookup(&FIRST_KEY));
    let value = value.map_err(|e| GateError::of("read the gate's identity", e))?;
    let identity = value.as_deref().and_then(parse_identity);
    let boot = boot_id()?;
    if let (Some(map), Some((id, of))) = (map, identity)
        && of == boot
        && id != GateId(0)
        && has_layout(&slots, &spec(object, "slots")?)
    {
        return Ok(Some((slots, map, id)));
    }
    // Deadlines of another boot have no meaning.
    let other_boot = identity.is_some_and(|(_, of)| of != boot);
    let now = clock::boot();
    match last_deadline(&slots) {
        Ok(until) if other_boot || until <= now => Ok(None),
        Ok(until) => Err(GateError::Layout { path, until, now }),
        Err(e) => Err(GateError::of(format!("read the deadlines in {}", path.display()), e)),
    }
}

/// Creates new slots, and then the identity that makes them valid. So a half-created gate of a
/// killed daemon is never used.
fn create_slots(dir: &Path, object: &Object) -> Result<(Map, Map, GateId), GateError> {
    let kernel = |doing: &str| {
        let doing = doing.to_owned();
        move |e| GateError::of(doing, e)
    };
    let identity = dir.join("identity");
    unpin(&identity)?;
    let slots = create_map(&spec(object, "slots")?)?;
    pin_replacing(slots.fd.as_fd(), &dir.join("slots"))?;
    let id = random().map_err(kernel("read /dev/urandom"))?;
    let mut value = id.0.to_ne_bytes().to_vec();
    value.extend(boot_id()?.to_ne_bytes());
    let map = create_map(&spec(object, "identity")?)?;
    map.update(&FIRST_KEY, &value).map_err(kernel("write the gate's identity"))?;
    pin_replacing(map.fd.as_fd(), &identity)?;
    Ok((slots, map, id))
}

/// Opens a map that can be replaced at any time, because its content is set again.
fn pinned_or_new(dir: &Path, expected: &MapSpec) -> Result<Map, GateError> {
    let path = dir.join(&expected.name);
    if let Some(map) = open_map(&path)?
        && has_layout(&map, expected)
    {
        return Ok(map);
    }
    let map = create_map(expected)?;
    pin_replacing(map.fd.as_fd(), &path)?;
    Ok(map)
}

fn create_map(expected: &MapSpec) -> Result<Map, GateError> {
    let created = bpf::create_map(expected).and_then(Map::new);
    created.map_err(|source| {
        let doing = format!("make the BPF map {}", expected.name);
        match Platform::here().too_old() {
            Some(advice) => GateError::Unsupported { doing, source, advice },
            None => GateError::of(doing, source),
        }
    })
}

/// Opens the map at `path`; `None` if there is none, or something else.
fn open_map(path: &Path) -> Result<Option<Map>, GateError> {
    match bpf::open_pinned(path).and_then(Map::new) {
        Ok(map) => Ok(Some(map)),
        Err(e) if matches!(e.raw_os_error(), Some(libc::ENOENT | libc::EINVAL)) => Ok(None),
        Err(e) => Err(GateError::of(format!("open {}", path.display()), e)),
    }
}

fn has_layout(map: &Map, expected: &MapSpec) -> bool {
    let shape = |spec: &MapSpec| (spec.kind, spec.key, spec.value, spec.entries, spec.flags);
    shape(&map.spec) == shape(expected)
}

fn spec(object: &Object, name: &str) -> Result<MapSpec, GateError> {
    let found = object.maps.iter().find(|map| map.name == name);
    found.cloned().ok_or_else(|| GateError::Object(format!("no map {name}")))
}

/// The latest valid deadline, in slots of any version: the deadline always comes first. Ignores
/// deadlines that the BPF program would not accept.
fn last_deadline(slots: &Map) -> io::Result<Instant> {
    let now = clock::boot();
    let mut last = Instant::BOOT;
    for number in 0..slots.spec.entries {
        let value = slots.lookup(&number.to_ne_bytes())?.unwrap_or_default();
        let deadline = value.first_chunk().ok_or(io::ErrorKind::InvalidData)?;
        let deadline = Instant::from_nanos(u64::from_ne_bytes(*deadline));
        if deadline <= now + MAX_OPEN {
            last = last.max(deadline);
        }
    }
    Ok(last)
}

/// Pins `fd` at `path` and replaces what was there.
pub(super) fn pin_replacing(fd: std::os::fd::BorrowedFd<'_>, path: &Path) -> Result<(), GateError> {
    let mut temporary = path.as_os_str().to_owned();
    // A BPF file system does not allow dots in names.
    temporary.push("-new");
    let temporary = Path::new(&temporary);
    unpin(temporary)?;
    let keep = || {
        bpf::pin(fd, temporary)?;
        fs::rename(temporary, path)
    };
    keep().map_err(|e| GateError::of(format!("keep {}", path.display()), e))
}

/// Removes the pin at `path`, if there is one.
pub(super) fn unpin(path: &Path) -> Result<(), GateError> {
    match fs::remove_file(path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => {
            Err(GateError::of(format!("remove {}", path.display()), e))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Creates the directory `dir`, which must be on a BPF file system.
pub(super) fn create_directory(dir: &Path) -> Result<(), GateError> {
    let no_bpffs = || GateError::NoBpffs { dir: dir.to_owned() };
    let existing = dir.ancestors().find(|above| above.exists()).ok_or_else(no_bpffs)?;
    if !is_bpffs(existing).map_err(|e| GateError::of(format!("look at {}", dir.display()), e))? {
        return Err(no_bpffs());
    }
    fs::create_dir_all(dir).map_err(|e| GateError::of(format!("make {}", dir.display()), e))
}

pub(super) fn is_bpffs(dir: &Path) -> io::Result<bool> {
    Ok(statfs(dir)?.filesystem_type() == BPF_FS_MAGIC)
}

fn boot_id() -> Result<u128, GateError> {
    clock::boot_number().map_err(|source| GateError::Kernel {
        doing: "read the id of this boot".to_owned(),
        source,
    })
}

fn random() -> io::Result<GateId> {
    let mut bytes = [0; 16];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(GateId(u128::from_ne_bytes(bytes)))
}

/// Splits an identity into gate and boot.
fn parse_identity(value: &[u8]) -> Option<(GateId, u128)> {
    let (id, boot) = value.split_first_chunk()?;
    let boot = boot.first_chunk()?;
    Some((GateId(u128::from_ne_bytes(*id)), u128::from_ne_bytes(*boot)))
}

/// Opens the map, program or link at `path`.
pub(super) fn open(path: &Path) -> io::Result<OwnedFd> {
    bpf::open_pinned(path)
}
