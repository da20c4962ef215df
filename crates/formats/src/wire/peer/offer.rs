//! The entries with which a node fetches [what another one offers](crate::wire::offer). Each report names the
//! current text by its hash, and whoever lacks that text asks for it, one window after the other.
//!
//! ```text
//! 1 current   hash 8, length 4
//! 2 ask       hash 8, offset 4
//! 3 part      hash 8, offset 4, up to 128 bytes
//! ```

use super::codec::{Input, Malformed};

const CURRENT: u8 = 1;
const ASK: u8 = 2;
const PART: u8 = 3;

/// An entry about the text with this `hash`.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
#[allow(missing_docs, reason = "the names of the fields say all")]
pub enum OfferEntry {
    /// It is what the sender offers now.
    Current { hash: u64, length: u32 },
    /// The sender wants the window that begins at `offset`.
    Ask { hash: u64, offset: u32 },
    /// A piece of such a window.
    Part { hash: u64, offset: u32, piece: Piece },
}

/// Some bytes of a text.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub struct Piece {
    length: u8,
    /// In rows, because serde takes no longer arrays.
    rows: [[u8; 32]; 4],
}

impl Piece {
    /// The most bytes of one.
    pub const LONGEST: usize = 128;

    /// The first [`LONGEST`](Self::LONGEST) of `bytes`.
    pub fn new(bytes: &[u8]) -> Self {
        let mut piece = Self { length: 0, rows: Default::default() };
        for (to, byte) in piece.rows.as_flattened_mut().iter_mut().zip(bytes) {
            *to = *byte;
            piece.length += 1;
        }
        piece
    }

    /// Its bytes.
    pub fn bytes(&self) -> &[u8] {
        self.rows.as_flattened().get(..self.length.into()).unwrap_or_default()
    }
}

pub(super) fn put(entry: &OfferEntry, out: &mut Vec<u8>) {
    let (kind, hash, number, bytes) = match entry {
        OfferEntry::Current { hash, length } => (CURRENT, hash, length, &[][..]),
        OfferEntry::Ask { hash, offset } => (ASK, hash, offset, &[][..]),
        OfferEntry::Part { hash, offset, piece } => (PART, hash, offset, piece.bytes()),
    };
    out.push(kind);
    out.extend(hash.to_be_bytes());
    out.extend(number.to_be_bytes());
    out.extend(bytes);
}

pub(super) fn take(input: &mut Input<'_>) -> Result<OfferEntry, Malformed> {
    let (kind, hash, number) = (input.u8()?, input.u64()?, input.u32()?);
    match kind {
        CURRENT => Ok(OfferEntry::Current { hash, length: number }),
        ASK => Ok(OfferEntry::Ask { hash, offset: number }),
        PART if input.left() > Piece::LONGEST => Err(Malformed::Denied),
        PART => Ok(OfferEntry::Part { hash, offset: number, piece: Piece::new(input.rest()) }),
        other => Err(Malformed::Kind(other)),
    }
}
