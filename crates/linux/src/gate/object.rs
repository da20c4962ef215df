//! Parses the object file with the BPF programs of the gate.

use std::ffi::CString;

use object::read::elf::ElfFile64;
use object::{Endianness, Object as _, ObjectSection as _, ObjectSymbol as _, RelocationTarget};

/// `scripts/gate.sh` compiles it from `gate.bpf.c`.
const OBJECT: &[u8] = include_bytes!("gate.bpf.o");

/// The size of an instruction in bytes; one that loads 64 bits has twice this size.
const INSTRUCTION: usize = 8;
/// `BPF_LD | BPF_IMM | BPF_DW`, and the source register that marks the number as a map's
/// descriptor.
const LOAD_64: u8 = 0x18;
const PSEUDO_MAP_FD: u8 = 1;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MapSpec {
    pub(super) name: String,
    pub(super) kind: u32,
    pub(super) key: u32,
    pub(super) value: u32,
    pub(super) entries: u32,
    pub(super) flags: u32,
}

/// A program whose references to maps are not filled in yet.
#[derive(Debug)]
pub(super) struct Code {
    instructions: Vec<u8>,
    /// The offsets of the references, and the names of their maps.
    maps: Vec<(usize, String)>,
}

impl Code {
    /// Identifies a version of the program (FNV-1a).
    pub(super) fn digest(&self) -> u32 {
        let mix = |hash: u32, byte: &u8| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193);
        self.instructions.iter().fold(0x811c_9dc5, mix)
    }

    /// Returns the instructions with the maps' descriptors; `None` if `fd` has no descriptor for a
    /// map.
    pub(super) fn with_maps(&self, fd: impl Fn(&str) -> Option<i32>) -> Option<Vec<u8>> {
        let mut code = self.instructions.clone();
        for (at, map) in &self.maps {
            let place: &mut [u8; INSTRUCTION] = code.get_mut(*at..)?.first_chunk_mut()?;
            let [operation, registers, _, _, number @ ..] = place;
            if *operation != LOAD_64 {
                return None;
            }
            // The source register is the upper four bits on a little-endian machine.
            *registers = (*registers & 0x0f) | (PSEUDO_MAP_FD << 4);
            *number = fd(map)?.to_le_bytes();
        }
        Some(code)
    }
}

#[derive(Debug)]
pub(super) struct Object {
    pub(super) maps: Vec<MapSpec>,
    pub(super) license: CString,
    programs: Vec<(String, Code)>,
}

impl Object {
    /// Parses the built-in file. The error says what is wrong with it.
    pub(super) fn built_in() -> Result<Self, String> {
        Self::parse(OBJECT)
    }

    /// The program in the section `classifier/name`.
    pub(super) fn code(&self, name: &str) -> Option<&Code> {
        self.programs.iter().find(|(of, _)| of == name).map(|(_, code)| code)
    }

    fn parse(file: &[u8]) -> Result<Self, String> {
        if cfg!(target_endian = "big") {
            return Err("the programs are for little-endian machines only".into());
        }
        let elf = ElfFile64::<Endianness>::parse(file).map_err(|e| e.to_string())?;
        let data = |name: &str| {
            let section = elf.section_by_name(name).ok_or_else(|| format!("no section {name}"))?;
            section.data().map_err(|e| e.to_string())
        };
        let table = data("maps")?;
        let section = elf.section_by_name("maps").map(|section| section.index());
        let mut maps = Vec::new();
        for symbol in elf.symbols().filter(|symbol| symbol.section_index() == section) {
            let name = symbol.name().map_err(|e| e.to_string())?;
            if !name.is_empty() {
                maps.push(
                    read_map(name, table, symbol.address()).ok_or("a map that is cut short")?,
                );
            }
        }
        let license = CString::from_vec_with_nul(data("license")?.to_vec());
        let mut programs = Vec::new();
        for section in elf.sections() {
            let name = section.name().map_err(|e| e.to_string())?;
            let Some(name) = name.strip_prefix("classifier/") else { continue };
            let mut named = Vec::new();
            for (at, relocation) in section.relocations() {
                let RelocationTarget::Symbol(symbol) = relocation.target() else {
                    return Err("a relocation without a symbol".into());
                };
                let symbol = elf.symbol_by_index(symbol).map_err(|e| e.to_string())?;
                let map = symbol.name().map_err(|e| e.to_string())?.to_owned();
                named.push((usize::try_from(at).map_err(|e| e.to_string())?, map));
            }
            let instructions = section.data().map_err(|e| e.to_string())?.to_vec();
            programs.push((name.to_owned(), Code { instructions, maps: named }));
        }
        Ok(Self { maps, license: license.map_err(|e| e.to_string())?, programs })
    }
}

/// Reads the map at `address` of the section: five numbers.
fn read_map(name: &str, table: &[u8], address: u64) -> Option<MapSpec> {
    let from = table.get(usize::try_from(address).ok()?..)?;
    let number = |nth: usize| {
        let bytes = from.get(nth * 4..)?.first_chunk()?;
        Some(u32::from_le_bytes(*bytes))
    };
    Some(MapSpec {
        name: name.to_owned(),
        kind: number(0)?,
        key: number(1)?,
        value: number(2)?,
        entries: number(3)?,
        flags: number(4)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_object_has_all_maps_and_programs() {
        let object = Object::built_in().unwrap();
        let mut names: Vec<_> = object.maps.iter().map(|map| map.name.as_str()).collect();
        names.sort_unstable();
        assert_eq!(
            names,
            ["addresses", "drains", "drops", "identity", "recent", "slots", "translated"]
        );
        for name in ["in", "out"] {
            let code = object.code(name).unwrap();
            let mut used: Vec<_> = code.maps.iter().map(|(_, map)| map.as_str()).collect();
            used.sort_unstable();
            used.dedup();
            let unused: &[&str] =
                if name == "in" { &["identity"] } else { &["identity", "translated"] };
            assert!(
                used.iter().eq(names.iter().filter(|map| !unused.contains(map))),
                "{name}: {used:?}"
            );
        }
        assert!(object.code("clock").unwrap().maps.is_empty());
        assert_eq!(object.license.as_c_str(), c"Dual MIT/GPL");
    }

    #[test]
    fn a_program_needs_a_descriptor_for_each_map() {
        let object = Object::built_in().unwrap();
        let code = object.code("in").unwrap();
        assert!(code.with_maps(|map| (map != "drops").then_some(7)).is_none());
        let complete = code.with_maps(|_| Some(0x0102)).unwrap();
        let (at, _) = code.maps.first().unwrap();
        let place = complete.get(*at..*at + 8).unwrap();
        assert!(matches!(place, [0x18, r, 0, 0, 2, 1, 0, 0] if r >> 4 == 1), "{place:?}");
    }

    /// Without `CAP_PERFMON`, many kernels refuse anything else: see `gate.bpf.c`.
    #[test]
    fn only_one_slot_of_the_stack_is_written_in_parts() {
        const FRAME_POINTER: u8 = 10;
        const STORES: [u8; 2] = [2, 3];
        const EIGHT_BYTES: u8 = 0x18;
        let object = Object::built_in().unwrap();
        for (name, code) in &object.programs {
            let (mut whole, mut parts) = (Vec::new(), Vec::new());
            for [operation, registers, low, high, ..] in code.instructions.as_chunks::<8>().0 {
                if STORES.contains(&(operation & 7)) && registers & 0xf == FRAME_POINTER {
                    let is_whole = operation & EIGHT_BYTES == EIGHT_BYTES;
                    let list = if is_whole { &mut whole } else { &mut parts };
                    list.push(i16::from_le_bytes([*low, *high]));
                }
            }
            parts.dedup();
            assert!(!whole.is_empty() && parts.len() <= 1, "{name}: {parts:?}");
            for at in parts {
                assert!(at.rem_euclid(8) == 4 && !whole.contains(&(at - 4)), "{name}: {at}");
            }
        }
    }

    #[test]
    fn a_truncated_file_never_causes_a_panic() {
        for length in 0..OBJECT.len() {
            let _ = Object::parse(OBJECT.get(..length).unwrap());
        }
        assert!(Object::parse(b"no object").is_err());
    }
}
