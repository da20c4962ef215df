//! Reads a small file again only if it may have changed. Reading takes a thread, which costs more
//! than the rest of a probe; metadata that the kernel has in memory is available without blocking.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{
    AtFlags, CWD, FileType, Mode, OFlags, ResolveFlags, StatxFlags, openat2, statfs, statx,
};
use vipd_formats::types::Instant;

use crate::system::clock;

use super::BlockingTask;

/// Read the file again after this many skipped reads, even if its metadata is unchanged.
const MAX_SKIPPED: u32 = 9;
/// Much longer than one tick of the clock for file times: two changes this far apart have different
/// times.
const TICK: Duration = Duration::from_millis(50);
/// File systems (`statfs(2)`) that update a file's times whenever it changes: ext2 to 4, XFS,
/// Btrfs, tmpfs. Kernel file systems such as sysfs do not.
const UPDATES_TIMES: [i64; 4] = [0xef53, 0x5846_5342, 0x9123_683e, 0x0102_1994];

/// The metadata that shows whether a file changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Metadata {
    device: (u32, u32),
    inode: u64,
    size: u64,
    written: (i64, u32),
    changed: (i64, u32),
}

/// A file and its last content.
pub struct CachedFile<T> {
    path: PathBuf,
    reading: BlockingTask<io::Result<(T, bool)>>,
    last: Option<Last<T>>,
}

struct Last<T> {
    metadata: Metadata,
    /// When this metadata was first seen.
    since: Instant,
    content: T,
    /// The content was read long enough after the last change: any later change has another time.
    is_settled: bool,
    /// How many reads were skipped since.
    skipped: u32,
}

impl<T: Clone + Send + 'static> CachedFile<T> {
    /// Does not read the file yet.
    pub fn new(path: PathBuf) -> Self {
        Self { path, reading: BlockingTask::IDLE, last: None }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns what `read` finds in the file, or found the last time. May be cancelled and called
    /// again.
    ///
    /// # Errors
    /// The file could not be read in time.
    pub async fn get(
        &mut self,
        read: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Result<io::Result<T>, String> {
        let now = clock::now();
        let metadata = metadata(&self.path);
        let mut since = now;
        if let Some(last) = self.last.as_mut().filter(|last| Some(last.metadata) == metadata) {
            if last.is_settled && last.skipped < MAX_SKIPPED {
                last.skipped += 1;
                return Ok(Ok(last.content.clone()));
            }
            since = last.since;
        }
        let path = self.path.clone();
        let work = move || Ok((read(&path)?, updates_times(&path)));
        let (content, updates_times) = match self.reading.run(work).await? {
            Ok(read) => read,
            Err(e) => {
                self.last = None;
                return Ok(Err(e));
            }
        };
        let is_settled = now >= since + TICK;
        let last =
            |metadata| Last { metadata, since, content: content.clone(), is_settled, skipped: 0 };
        self.last = metadata.filter(|_| updates_times).map(last);
        Ok(Ok(content))
    }
}

/// Whether a file exists at `path`; `None` if the kernel does not have that in memory.
pub(super) fn exists(path: &Path) -> Option<bool> {
    match cached(path, OFlags::NOFOLLOW) {
        Ok(_) => Some(true),
        Err(rustix::io::Errno::NOENT) => Some(false),
        Err(_) => None,
    }
}

fn cached(path: &Path, how: OFlags) -> rustix::io::Result<std::os::fd::OwnedFd> {
    let how = how | OFlags::PATH | OFlags::CLOEXEC;
    openat2(CWD, path, how, Mode::empty(), ResolveFlags::CACHED)
}

/// `None` if the kernel would have to ask a disk or a server.
fn metadata(path: &Path) -> Option<Metadata> {
    let file = cached(path, OFlags::empty()).ok()?;
    let how = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
    let seen = statx(&file, c"", how, StatxFlags::BASIC_STATS).ok()?;
    let is_file = FileType::from_raw_mode(seen.stx_mode.into()) == FileType::RegularFile;
    is_file.then_some(Metadata {
        device: (seen.stx_dev_major, seen.stx_dev_minor),
        inode: seen.stx_ino,
        size: seen.stx_size,
        written: (seen.stx_mtime.tv_sec, seen.stx_mtime.tv_nsec),
        changed: (seen.stx_ctime.tv_sec, seen.stx_ctime.tv_nsec),
    })
}

fn updates_times(path: &Path) -> bool {
    statfs(path).is_ok_and(|system| UPDATES_TIMES.contains(&system.f_type))
}
