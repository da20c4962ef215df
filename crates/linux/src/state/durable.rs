//! Replaces small files as a whole: after a crash, a file has either its old or its new content.

use std::fs;
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::system::file;

/// The size of a reserve. It takes one block on every file system, like the file that it replaces,
/// so the block of that file is enough for the next reserve.
pub(crate) const RESERVE: usize = 512;

/// Replaces the file at `path`. The new content is on disk when this returns.
///
/// # Errors
/// The disk failed; the old content is still there.
pub fn replace(path: &Path, mode: u32, bytes: &[u8]) -> io::Result<()> {
    replace_with(path, mode, |_| bytes.to_vec())
}

/// Like [`replace`], for a private file with one line of JSON for each value.
///
/// # Errors
/// The disk failed; the old content is still there.
pub fn replace_json(path: &Path, values: impl IntoIterator<Item: Serialize>) -> io::Result<()> {
    replace(path, 0o600, &json_lines(values)?)
}

pub(crate) fn json_lines(values: impl IntoIterator<Item: Serialize>) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    for value in values {
        serde_json::to_writer(&mut text, &value)?;
        text.push(b'\n');
    }
    Ok(text)
}

/// Reads a file of the runtime directory; `None` if it is missing or damaged.
pub fn read_json<T: DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_slice(&file::read(path, file::STATE).ok()?).ok()
}

/// Like [`replace`], for a content that names its own file: see [`identity`].
///
/// # Errors
/// The disk failed; the old content is still there.
pub(crate) fn replace_with(
    path: &Path,
    mode: u32,
    content: impl FnOnce(&str) -> Vec<u8>,
) -> io::Result<()> {
    let (file, new) = successor(path, mode)?;
    let bytes = content(&identity(&file)?);
    fill(file, &bytes, &new, path)
}

/// Like [`replace_with`], for a private file that is not needed after a reboot. This does not wait for
/// a disk.
///
/// # Errors
/// The file cannot be written; the old content is still there.
pub(crate) fn replace_unsynced(
    path: &Path,
    content: impl FnOnce(&str) -> Vec<u8>,
) -> io::Result<()> {
    let (mut file, new) = successor(path, 0o600)?;
    file.write_all(&content(&identity(&file)?))?;
    fs::rename(new, path)
}

/// Creates the empty file that is to replace `path`.
fn successor(path: &Path, mode: u32) -> io::Result<(fs::File, PathBuf)> {
    let new = path.with_extension("new");
    // A file that is left from an interrupted run has an identity that was used before.
    file::remove(&new)?;
    let mut options = fs::OpenOptions::new();
    Ok((file::open_or_create(&new, options.truncate(true).write(true).mode(mode))?, new))
}

/// Writes `bytes` into the file `new` at `from`, then moves it to `to`.
fn fill(mut new: fs::File, bytes: &[u8], from: &Path, to: &Path) -> io::Result<()> {
    new.write_all(bytes)?;
    new.sync_all()?;
    fs::rename(from, to)?;
    sync_directory(to)
}

/// Waits until the directory entry of `path` is on disk.
///
/// # Errors
/// The disk failed.
pub(crate) fn sync_directory(path: &Path) -> io::Result<()> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    fs::File::open(dir.unwrap_or(Path::new(".")))?.sync_all()
}

/// Writes the file of blank lines at `reserve`, for [`replace_with_reserve`].
///
/// # Errors
/// The disk failed; the earlier reserve is still there.
pub fn keep_reserve(reserve: &Path) -> io::Result<()> {
    replace(reserve, 0o644, &[b'\n'; RESERVE])
}

/// Like [`replace_with`], but uses the room of the file at `reserve`, so it works on a full disk.
/// Blank lines follow the content.
///
/// # Errors
/// There is no reserve, or the disk failed; the old content is still there.
pub(crate) fn replace_with_reserve(
    path: &Path,
    reserve: &Path,
    content: impl FnOnce(&str) -> Vec<u8>,
) -> io::Result<()> {
    // From now on, nobody else writes to it.
    let taken = reserve.with_extension("taken");
    fs::rename(reserve, &taken)?;
    let file = fs::OpenOptions::new().write(true).open(&taken)?;
    let mut bytes = content(&identity(&file)?);
    bytes.resize(RESERVE.max(bytes.len()), b'\n');
    fill(file, &bytes, &taken, path)
}

/// Distinguishes a file from its copies. A file that stores its own identity is recognized as
/// outdated when somebody restores it from a backup.
///
/// # Errors
/// The disk failed.
pub fn identity(file: &fs::File) -> io::Result<String> {
    let meta = file.metadata()?;
    // The number of an inode is soon used again.
    let created = meta.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    let birth = created.map_or_else(|| generation(file).into(), |at| at.as_nanos());
    Ok(format!("{:x}-{birth:x}", meta.ino()))
}

/// Changes with each use of an inode; zero if the file system has no such number. Older formats of
/// ext4 and XFS have it, and no time of creation.
#[allow(unsafe_code, reason = "no crate wraps FS_IOC_GETVERSION")]
fn generation(file: &fs::File) -> libc::c_ulong {
    nix::ioctl_read!(get_version, b'v', 1, libc::c_long);
    let mut number = 0;
    // SAFETY: the file is open, and the kernel writes at most a `c_long` to the pointer.
    let found = unsafe { get_version(file.as_raw_fd(), &raw mut number) };
    found.map_or(0, |_| number.cast_unsigned())
}

/// Replaces the content of a file that belongs to an administrator, and keeps its owner and mode.
/// If the path is a symbolic link, replaces the file that it points to. The new content is on disk
/// when this returns.
///
/// # Errors
/// The disk failed, or this process may not replace the file; the old content is still there.
pub(crate) fn rewrite(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let path = &fs::canonicalize(path)?;
    let old = fs::metadata(path)?;
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let new = path.with_file_name(format!(".{name}.new"));
    // An interrupted run may have left it.
    file::remove(&new)?;
    let file = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&new)?;
    let written = (|| {
        fchown(&file, Some(old.uid()), Some(old.gid()))?;
        // After `fchown`, which clears some bits of the mode.
        file.set_permissions(old.permissions())?;
        fill(file, bytes, &new, path)
    })();
    // The error is already known.
    written.inspect_err(|_| drop(file::remove(&new)))
}

/// Removes a file, if it is there. It is gone from the disk when this returns.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    file::remove(path).and_then(|()| sync_directory(path))
}
