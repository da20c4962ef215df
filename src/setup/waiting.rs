//! Limits for work that may wait for a disk.

use std::io;
use std::time::Duration;

/// How long reading the files may take at a reload.
pub(crate) const RELOAD: Duration = Duration::from_secs(3);
/// The time for reading a file. The disk may not answer.
const DISK: Duration = Duration::from_secs(5);

/// Does work that may wait for a disk in another thread, and waits at most `limit` for it.
pub(crate) async fn blocking<T: Send + 'static>(
    limit: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let late = |_| io::Error::other(format!("the disk does not answer within {limit:?}"));
    Ok(tokio::time::timeout(limit, tokio::task::spawn_blocking(work)).await.map_err(late)??)
}

/// Works with files in another thread; `None` if that fails or takes too long.
pub(crate) async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Option<T> {
    blocking(DISK, work).await.ok()?.ok()
}
