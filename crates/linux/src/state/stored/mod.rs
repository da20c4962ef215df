//! What happens to a file of the state directory that this version cannot read.
//!
//! Each such file is a [`StoredFile`]. At the start, [`StoredFile::set_aside`] keeps a copy of one that
//! has a [`Flaw`], and leaves only the readable part in its place. Whoever replaces or removes one
//! calls [`StoredFile::protect`] first, which fails unless there is such a copy. The [`copies`] are
//! all the state of this: vipd reports them until an operator removes them.

mod content;
pub mod conversion;
pub mod copies;
pub mod directory;

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use serde::de::DeserializeOwned;

use crate::lock;
use crate::state::durable;
use crate::system::file;
pub use content::{FORMAT, Flaw, Shape, StoredFile, json, parse, parse_lines, text};

/// Held while a copy is made, so that two threads do not choose the same name.
static KEEPING: Mutex<()> = Mutex::new(());

/// A file with a flaw.
#[derive(Debug)]
pub struct Found {
    /// What is wrong with it.
    pub flaw: Flaw,
    /// Where it is kept. After an error, the file is still in its place, unchanged.
    pub copy: io::Result<PathBuf>,
}

impl Found {
    /// A file that cannot be examined now.
    fn unknown(error: io::Error) -> Self {
        Self { flaw: Flaw::Damaged, copy: Err(error) }
    }
}

/// The flaw of a file, and its content if that can be read.
type Examined = (Flaw, Option<Vec<u8>>);

impl StoredFile {
    /// Its path in the directory `dir`.
    pub fn path(&self, dir: &Path) -> PathBuf {
        dir.join(self.name)
    }

    /// If the file at `path` has a flaw, keeps a copy and leaves only its readable part. Nobody may
    /// write to it meanwhile.
    pub fn set_aside(&self, path: &Path) -> Option<Found> {
        let found = self.keep(path)?;
        if found.copy.is_ok()
            && let Ok(bytes) = file::read(path, file::STATE)
        {
            // If this fails, readers skip the same parts, and the next start tries again.
            let _ = match self.readable_part(&bytes) {
                part if part.is_empty() => file::remove(path),
                part => durable::replace(path, 0o600, &part),
            };
        }
        Some(found)
    }

    /// Makes sure that nothing unreadable is lost if the file at `path` is replaced or removed.
    ///
    /// # Errors
    /// A copy is needed and cannot be made. The file must stay as it is.
    pub fn protect(&self, path: &Path) -> io::Result<()> {
        let adopted = path.parent().map(directory::adopt).unwrap_or_default();
        adopted.into_iter().try_for_each(|(_, found)| found.copy.map(drop))?;
        self.keep(path).map_or(Ok(()), |found| found.copy.map(drop))
    }

    fn keep(&self, path: &Path) -> Option<Found> {
        self.if_flawed(path, |(flaw, bytes)| copies::keep(path, flaw, bytes.as_deref()))
    }

    /// Calls `keep` if the file at `path` has a flaw.
    fn if_flawed(
        &self,
        path: &Path,
        keep: impl FnOnce(Examined) -> io::Result<PathBuf>,
    ) -> Option<Found> {
        // A good file does not wait for the copy of another one.
        self.examine(path).transpose()?.ok();
        let _one = lock(&KEEPING);
        Some(match self.examine(path).transpose()? {
            Ok(examined) => Found { flaw: examined.0, copy: keep(examined) },
            Err(error) => Found::unknown(error),
        })
    }

    fn examine(&self, path: &Path) -> io::Result<Option<Examined>> {
        // If the whole directory cannot be used, the test of the disk reports that.
        if fs::symlink_metadata(path).is_err() {
            return Ok(None);
        }
        match file::read(path, file::STATE) {
            Ok(bytes) => Ok(self.flaw(&bytes).map(|flaw| (flaw, Some(bytes)))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) if is_lasting(&error) => Ok(Some((Flaw::Damaged, None))),
            Err(error) => Err(error),
        }
    }
}

/// Whether an error is about the file, and not a passing lack of memory or of descriptors.
fn is_lasting(error: &io::Error) -> bool {
    use io::ErrorKind::{FileTooLarge, InvalidInput, IsADirectory, PermissionDenied};
    const CODES: [i32; 5] = [libc::EIO, libc::ELOOP, libc::ENXIO, libc::EUCLEAN, libc::EBADMSG];
    matches!(error.kind(), FileTooLarge | InvalidInput | IsADirectory | PermissionDenied)
        || error.raw_os_error().is_some_and(|code| CODES.contains(&code))
}

/// Reads a file with one value; `None` if it is missing or has a flaw.
pub fn read<T: DeserializeOwned>(path: &Path) -> Option<T> {
    parse(&file::read(path, file::STATE).ok()?).ok()
}

/// Reads the good lines of a file with one value on each line. A missing file has none.
///
/// # Errors
/// The file cannot be read.
pub fn read_lines<T: DeserializeOwned>(path: &Path) -> io::Result<Vec<T>> {
    match file::read(path, file::STATE) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        read => Ok(parse_lines(&read?).collect()),
    }
}

/// Opens or creates the file at `path` for appending. Whatever is in the way is kept.
///
/// # Errors
/// The disk failed.
pub(crate) fn open_to_append(path: &Path) -> io::Result<File> {
    let open = || file::open_regular(File::options().append(true).create(true).mode(0o600), path);
    match open() {
        Err(error) if is_lasting(&error) && fs::symlink_metadata(path).is_ok() => {
            let _one = lock(&KEEPING);
            copies::keep(path, Flaw::Damaged, None)?;
            open()
        }
        opened => opened,
    }
}
