//! The format of a whole state directory, and what happens to a directory of another format.
//!
//! The file `format` has the number. A directory without it has format 2, unless
//! [`conversion`] finds an earlier one.
//!
//! A version with another format may have voted or lent its vote without updating `record`. So after
//! it the record counts as lost, and this host is a new voter. All other files are used.

use std::io;
use std::path::{Path, PathBuf};

use crate::state::durable;
use crate::state::membership::RECORD;

use super::conversion::{self, CONFIRMED};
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
pub(crate) fn is_foreign(dir: &Path) -> bool {
    let is_newer = matches!(MARKER.examine(&MARKER.path(dir)), Ok(Some((Flaw::Newer, _))));
    is_newer || CONFIRMED.path(dir).exists()
}

/// Gives the directory `dir` this version's format, and keeps what that changes. Returns the files
/// that showed another format.
pub fn adopt(dir: &Path) -> Vec<(PathBuf, Found)> {
    let (marker, record) = (MARKER.path(dir), RECORD.path(dir));
    // The record goes first: after a crash in between, it must not count.
    let later = MARKER.if_flawed(&marker, |(flaw, bytes)| {
        let copy = if flaw == Flaw::Newer {
            let copy = copies::keep_all(dir, &marker, flaw)?;
            if let Some((flaw, None)) = RECORD.examine(&record)? {
                copies::keep(&record, flaw, None)?;
            }
            durable::remove(&record).map(|()| copy)?
        } else {
            copies::keep(&marker, flaw, bytes.as_deref())?
        };
        durable::remove(&marker).map(|()| copy)
    });
    let all = [(marker, later), (CONFIRMED.path(dir), conversion::leave_format_1(dir))];
    all.into_iter().filter_map(|(path, found)| Some((path, found?))).collect()
}
