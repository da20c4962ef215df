//! The format of a whole state directory, and what happens to a directory of another format.
//!
//! The file `format` has the number. Format 1 is recognised by its file `confirmed`. A directory with
//! neither has format 2: the first release with that format neither writes nor reads the number.
//!
//! A version with another format may have voted or lent its vote without updating `record`. So after
//! it the record counts as lost, and this host is a new voter. All other files are used.

use std::io;
use std::path::{Path, PathBuf};

use crate::state::durable;
use crate::state::membership::RECORD;
use crate::system::file;

use super::{FORMAT, Flaw, Found, Shape, StoredFile, copies, text};

/// The number of the format.
pub const MARKER: StoredFile = StoredFile {
    name: "format",
    shape: Shape::Whole,
    check: |bytes| match str::from_utf8(bytes).map(|text| text.trim().parse::<u64>()) {
        Ok(Ok(format)) => (format > FORMAT).then_some(Flaw::Newer),
        Ok(Err(_)) | Err(_) => text(bytes, |_| false),
    },
};

/// Format 1 kept here which configuration all voters had, and how long two votes lasted.
pub const CONFIRMED: StoredFile = StoredFile {
    name: "confirmed",
    shape: Shape::Whole,
    check: |bytes| text(bytes, is_confirmed).or(Some(Flaw::Outdated)),
};

fn is_confirmed(text: &str) -> bool {
    let fields: Vec<_> = text.split_whitespace().collect();
    let [digest, vote, before] = fields[..] else { return false };
    (digest == "-" || u128::from_str_radix(digest, 16).is_ok())
        && [vote, before].iter().all(|micros| micros.parse::<u64>().is_ok())
}

/// Writes the number of the format into the directory `dir`, unless it has one.
///
/// # Errors
/// The disk failed.
pub fn mark(dir: &Path) -> io::Result<()> {
    let path = MARKER.path(dir);
    if path.exists() {
        return Ok(());
    }
    durable::replace(&path, 0o644, format!("{FORMAT}\n").as_bytes())
}

/// Whether the directory `dir` has another format, because [`adopt`] has not succeeded yet.
pub fn is_foreign(dir: &Path) -> bool {
    let is_newer = matches!(MARKER.examine(&MARKER.path(dir)), Ok(Some((Flaw::Newer, _))));
    is_newer || CONFIRMED.path(dir).exists()
}

/// Gives the directory `dir` this version's format, and keeps what that changes. Returns the files
/// that showed another format.
pub fn adopt(dir: &Path) -> Vec<(PathBuf, Found)> {
    let (marker, confirmed, record) = (MARKER.path(dir), CONFIRMED.path(dir), RECORD.path(dir));
    // The record goes first: after a crash in between, it must not count.
    let remove = |path: &Path| file::remove(path).and_then(|()| durable::sync_directory(path));
    let later = MARKER.if_flawed(&marker, |(flaw, bytes)| {
        let copy = if flaw == Flaw::Newer {
            let copy = copies::keep_all(dir, &marker, flaw)?;
            if let Some((flaw, None)) = RECORD.examine(&record)? {
                copies::keep(&record, flaw, None)?;
            }
            remove(&record).map(|()| copy)?
        } else {
            copies::keep(&marker, flaw, bytes.as_deref())?
        };
        remove(&marker).map(|()| copy)
    });
    let earlier = CONFIRMED.if_flawed(&confirmed, |(flaw, bytes)| {
        let outdated = || Some((Flaw::Outdated, Some(file::read(&record, file::STATE).ok()?)));
        if let Some((flaw, bytes)) = RECORD.examine(&record)?.or_else(outdated) {
            copies::keep(&record, flaw, bytes.as_deref())?;
        }
        remove(&record)?;
        let copy = copies::keep(&confirmed, flaw, bytes.as_deref())?;
        // After a roll-back, format 1 must not trust it either.
        remove(&confirmed).map(|()| copy)
    });
    let all = [(marker, later), (confirmed, earlier)];
    all.into_iter().filter_map(|(path, found)| Some((path, found?))).collect()
}
