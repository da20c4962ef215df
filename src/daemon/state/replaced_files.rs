//! Keeps the last configuration files that vipd has replaced on this host.

use std::io;
use std::path::Path;
use std::time::Duration;

use vipd_linux::state::durable;
use vipd_linux::state::stored::{self, Shape, StoredFile};
use vipd_linux::system::file;
use vipd_operations::rollout::history::{KEPT, Replaced};

use crate::setup::waiting::blocking;

/// One file on each line, the latest first.
pub(crate) const FILE: StoredFile = StoredFile {
    name: "replaced",
    shape: Shape::Lines { most: KEPT },
    check: stored::json::<Replaced>,
};

/// How long a change of the configuration waits for the copies.
const LIMIT: Duration = Duration::from_secs(1);
/// The copies leave this much of the disk free, and room for a few more files of their size.
const SPARED_BYTES: u64 = 256 << 10;
const SPARED_FILES: u64 = 4;

/// The files in the state directory `dir`, the latest first.
pub(crate) async fn read(dir: &Path) -> io::Result<Vec<Replaced>> {
    let path = FILE.path(dir);
    blocking(LIMIT, move || stored::read_lines(&path)).await?
}

/// Adds files, the latest first. A failure is only logged, because the change itself has happened.
pub(crate) async fn keep(dir: &Path, files: Vec<Replaced>) {
    if files.is_empty() {
        return;
    }

    let dir = dir.to_owned();
    if let Err(error) = blocking(LIMIT, move || add(&dir, files)).await.flatten() {
        tracing::warn!(
            "cannot keep the configuration that was just replaced: {error}. Clients notice nothing, but \
             `vipctl history` may lack it on this host. Check the disk"
        );
    }
}

fn add(dir: &Path, mut files: Vec<Replaced>) -> io::Result<()> {
    let largest = files.iter().map(|file| file.text.len() as u64).max().unwrap_or(0);
    let path = FILE.path(dir);
    let earlier: Vec<Replaced> = stored::read_lines(&path)?;

    // A host that cannot load an applied file tries again and again.
    files.retain(|new| {
        earlier.first().is_none_or(|last| (&last.text, &last.by) != (&new.text, &new.by))
    });
    if files.is_empty() {
        return Ok(());
    }
    files.extend(earlier);

    let mut bytes = Vec::new();
    for kept in files.iter().take(KEPT) {
        let line = serde_json::to_vec(kept)?;
        if (bytes.len() + line.len()) as u64 >= file::STATE {
            break;
        }
        bytes.extend(line);
        bytes.push(b'\n');
    }

    let disk = rustix::fs::statvfs(dir)?;
    let needed = bytes.len() as u64 + SPARED_FILES * largest + SPARED_BYTES;
    if disk.f_bavail.saturating_mul(disk.f_frsize) < needed {
        return Err(io::ErrorKind::StorageFull.into());
    }

    FILE.protect(&path)?;
    durable::replace(&path, 0o600, &bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_last_ten_files_are_kept() {
        let dir = std::env::temp_dir().join(format!("vipd-replaced-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();

        for number in 1..=12 {
            let at = jiff::Timestamp::UNIX_EPOCH;
            let file =
                Replaced { at, by: "me".into(), was_in_force: true, text: format!("{number}\n") };
            add(&dir, vec![file]).unwrap();
        }

        let kept: String = read(&dir).await.unwrap().into_iter().map(|file| file.text).collect();
        assert_eq!(kept, "12\n11\n10\n9\n8\n7\n6\n5\n4\n3\n");
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
