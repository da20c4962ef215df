//! The kept copies of files with a flaw. They lie beside the file: `record.bad`, `record.bad.2`,
//! `record.bad.3`. The first ones stay, and only the last name is used again.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use crate::state::durable;
use crate::system::file;

use super::{Flaw, is_lasting};

/// The ends of the names of the copies for one file and one flaw.
const NUMBERS: [&str; 3] = ["", ".2", ".3"];
const FLAWS: [Flaw; 4] = [Flaw::Outdated, Flaw::Cut, Flaw::Damaged, Flaw::Newer];

const fn suffix(flaw: Flaw) -> &'static str {
    match flaw {
        Flaw::Outdated => ".old",
        Flaw::Cut => ".cut",
        Flaw::Damaged => ".bad",
        Flaw::Newer => ".newer",
    }
}

/// A copy.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Kept {
    /// The file of which it is a copy.
    pub of: PathBuf,
    /// What was wrong with that.
    pub flaw: Flaw,
    /// Its own path.
    pub path: PathBuf,
    /// When it was made, in seconds since 1970 (UTC).
    pub made: i64,
}

/// All copies in the directory `dir`, sorted.
///
/// # Errors
/// The directory cannot be read.
pub fn list(dir: &Path) -> io::Result<Vec<Kept>> {
    let kept = |entry: fs::DirEntry| {
        let name = entry.file_name();
        let (of, flaw) = original(name.to_str()?)?;
        let made = entry.metadata().ok()?.ctime();
        Some(Kept { of: dir.join(of), flaw, path: entry.path(), made })
    };
    let mut all: Vec<_> = fs::read_dir(dir)?.flatten().filter_map(kept).collect();
    all.sort();
    Ok(all)
}

/// If `name` is that of a copy: the name of its file, and the flaw.
fn original(name: &str) -> Option<(&str, Flaw)> {
    let mut plain = NUMBERS.iter().filter_map(|number| name.strip_suffix(number));
    plain.find_map(|name| FLAWS.iter().find_map(|f| Some((name.strip_suffix(suffix(*f))?, *f))))
}

fn with_end(path: &Path, ends: &[&str]) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(ends.concat());
    name.into()
}

fn names(path: &Path, flaw: Flaw) -> [PathBuf; 3] {
    NUMBERS.map(|number| with_end(path, &[suffix(flaw), number]))
}

/// Keeps the file at `path`, which has these bytes. Without bytes it is moved. Returns the copy,
/// which is on disk.
pub(crate) fn keep(path: &Path, flaw: Flaw, bytes: Option<&[u8]>) -> io::Result<PathBuf> {
    let Some(bytes) = bytes else { return publish(path, path, flaw) };
    let is_same = |copy: &PathBuf| file::read(copy, file::STATE).is_ok_and(|kept| kept == bytes);
    match names(path, flaw).into_iter().find(is_same) {
        Some(copy) => Ok(copy),
        None => make(path, flaw, |new| duplicate(path, bytes, new)),
    }
}

/// Keeps all files of the directory `dir` in a directory that stands for a copy of `path`.
pub(super) fn keep_all(dir: &Path, path: &Path, flaw: Flaw) -> io::Result<PathBuf> {
    make(path, flaw, |new| {
        fs::DirBuilder::new().mode(0o700).create(new)?;
        for entry in fs::read_dir(dir)? {
            let name = entry?.file_name();
            if name.to_str().and_then(original).is_some() {
                continue;
            }
            let from = dir.join(&name);
            match file::read(&from, file::STATE) {
                Ok(bytes) => duplicate(&from, &bytes, &new.join(name))?,
                // That one is moved aside before it is replaced.
                Err(error) if is_lasting(&error) || error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        File::open(new)?.sync_all()
    })
}

/// Lets `fill` make a copy of `path`. It gets its name only when it is complete.
fn make(
    path: &Path,
    flaw: Flaw,
    fill: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<PathBuf> {
    let new = with_end(path, &[".keeping"]);
    remove(&new)?;
    // The error is already known.
    fill(&new).and_then(|()| publish(&new, path, flaw)).inspect_err(|_| drop(remove(&new)))
}

/// A full disk usually still has room for a second name of the file. That is only the second choice,
/// because a record that keeps its identity could become valid again.
fn duplicate(from: &Path, bytes: &[u8], to: &Path) -> io::Result<()> {
    let created = File::options().write(true).create_new(true).mode(0o600).open(to);
    let written = created.and_then(|mut new| new.write_all(bytes).and_then(|()| new.sync_all()));
    written.or_else(|error| remove(to).and_then(|()| fs::hard_link(from, to)).map_err(|_| error))
}

/// Gives `new` the name of the next copy of `path`.
fn publish(new: &Path, path: &Path, flaw: Flaw) -> io::Result<PathBuf> {
    let [first, second, last] = names(path, flaw);
    let free = [first, second].into_iter().find(|name| fs::symlink_metadata(name).is_err());
    let copy = match free {
        Some(free) => free,
        None => remove(&last).map(|()| last)?,
    };
    fs::rename(new, &copy)?;
    durable::sync_directory(&copy)?;
    Ok(copy)
}

fn remove(path: &Path) -> io::Result<()> {
    let is_directory = fs::symlink_metadata(path).is_ok_and(|meta| meta.is_dir());
    if is_directory { fs::remove_dir_all(path) } else { file::remove(path) }
}
