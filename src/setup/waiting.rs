//! Limits for work that may wait for a disk.

use std::io;
use std::time::Duration;

/// How long reading the files may take at a reload.
pub(crate) const RELOAD: Duration = Duration::from_secs(3);

/// Does work that may wait for a disk in another thread, and waits at most `limit` for it.
pub(crate) async fn blocking<T: Send + 'static>(
    limit: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let late = |_| io::Error::other(format!("the disk does not answer within {limit:?}"));
    Ok(tokio::time::timeout(limit, tokio::task::spawn_blocking(work)).await.map_err(late)??)
}
