//! Keeps the lease trace of this node for `vipctl audit`, in two files of limited size.
//!
//! A thread of its own writes them. While the disk is full or hangs, entries are dropped: the service
//! does not depend on them.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use vipd_data::votes::trace::{Entry, Line};
use vipd_formats::types::GateId;

use crate::system::{clock, file};

use super::stored::{self, Shape, StoredFile};

/// The current file.
pub const FILE: StoredFile =
    StoredFile { name: "leases", shape: Shape::Log, check: stored::json::<Line> };
/// The file before it.
pub const OLDER_FILE: StoredFile = StoredFile { name: "leases.1", ..FILE };
/// A file of this size becomes the older one.
const FULL: u64 = 4 << 20;
/// No trace is longer.
pub const LONGEST: u64 = 16 * FULL;
/// Steps whose entries may wait to be written.
const WAITING: usize = 1024;

/// The queue of the thread that writes.
#[derive(Debug)]
pub struct LeaseTrace(SyncSender<(GateId, Vec<Entry>)>);

impl LeaseTrace {
    /// Starts the thread, which calls `prepare` and then writes to the directory `dir`.
    ///
    /// # Errors
    /// No thread can be made.
    pub fn open(
        dir: PathBuf,
        node: String,
        prepare: impl FnOnce() + Send + 'static,
    ) -> io::Result<Self> {
        let (sender, queue) = sync_channel(WAITING);
        let thread =
            std::thread::Builder::new().name("vipd-leases".to_owned()).stack_size(256 << 10);
        thread.spawn(move || {
            prepare();
            write_all(&dir, &node, &queue);
        })?;
        Ok(Self(sender))
    }

    /// Adds entries without waiting.
    pub fn add(&self, gate: GateId, entries: Vec<Entry>) {
        // The condition `disk-failing` reports a disk that hangs.
        let _ = self.0.try_send((gate, entries));
    }
}

fn write_all(dir: &Path, node: &str, queue: &Receiver<(GateId, Vec<Entry>)>) {
    for (gate, entries) in queue {
        let boot = jiff::Timestamp::now().as_nanosecond() - i128::from(clock::now().nanos());
        let boot = i64::try_from(boot).unwrap_or_default();
        let lines =
            entries.into_iter().map(|entry| Line { node: node.to_owned(), gate, boot, entry });
        if let Err(error) = append(dir, lines) {
            tracing::debug!("cannot write the lease trace: {error}");
        }
    }
}

fn append(dir: &Path, lines: impl Iterator<Item = Line>) -> io::Result<()> {
    let mut text = Vec::new();
    for line in lines {
        // The line break comes first, because a full disk may have cut the line before.
        text.push(b'\n');
        serde_json::to_writer(&mut text, &line)?;
    }
    let (path, older) = (FILE.path(dir), OLDER_FILE.path(dir));
    let mut file = stored::open_to_append(&path)?;
    file.write_all(&text)?;
    if file.metadata()?.len() >= FULL {
        OLDER_FILE.protect(&older)?;
        fs::rename(path, older)?;
    }
    Ok(())
}

/// The whole trace in the directory `dir`. Root reads it, and vipd's user could have left a link there.
///
/// # Errors
/// A file cannot be read, or there is none.
pub fn read(dir: &Path) -> io::Result<Vec<u8>> {
    match [OLDER_FILE, FILE].map(|one| file::read_no_link(&one.path(dir), LONGEST)) {
        [Ok(older), Ok(current)] => Ok([older, current].join(&b'\n')),
        [Err(error), other] | [other, Err(error)] if error.kind() == io::ErrorKind::NotFound => {
            other
        }
        [Err(error), _] | [_, Err(error)] => Err(error),
    }
}

/// The lines of a trace. Those with a flaw are left out: the status of their node reports them.
pub fn parse(trace: &[u8]) -> impl Iterator<Item = Line> {
    stored::parse_lines(trace)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_in_the_place_of_the_trace_is_not_followed() {
        let dir = std::env::temp_dir().join(format!("vipd-trace-link-{}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        fs::write(FILE.path(&dir), "a trace").unwrap();
        assert!(read(&dir).is_ok());
        std::os::unix::fs::symlink("/etc/passwd", OLDER_FILE.path(&dir)).unwrap();
        assert!(read(&dir).is_err());
        fs::remove_dir_all(&dir).unwrap();
    }
}
