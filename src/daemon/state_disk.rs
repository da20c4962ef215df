//! Tests whether the state directory can be written, so that a full or hung disk is known before
//! vipd needs it.

use std::io;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::core::status::{Condition, Severity, condition};
use crate::io::clock;
use crate::types::Instant;

/// The pause between two tests.
const INTERVAL: Duration = Duration::from_secs(10);
/// How long a test may take before the disk counts as hung.
const LIMIT: Duration = Duration::from_secs(5);

/// The disk of the state directory.
pub(super) struct StateDisk {
    dir: PathBuf,
    trouble: Mutex<Option<(Trouble, Instant)>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Trouble {
    /// A write has not ended yet.
    Hung,
    Failed(String),
}

impl StateDisk {
    pub(super) fn new(dir: PathBuf) -> Self {
        Self { dir, trouble: Mutex::default() }
    }

    /// Runs `write` again and again. It never ends.
    pub(super) async fn watch(&self, write: impl Fn() -> io::Result<()> + Clone + Send + 'static) {
        loop {
            self.test(LIMIT, write.clone()).await;
            sleep(INTERVAL).await;
        }
    }

    /// Waits until `write` has ended, so that a hung disk blocks only one thread.
    async fn test(&self, limit: Duration, write: impl FnOnce() -> io::Result<()> + Send + 'static) {
        let mut writing = tokio::task::spawn_blocking(write);
        let written = if let Ok(written) = timeout(limit, &mut writing).await {
            written
        } else {
            self.record(Some(Trouble::Hung));
            writing.await
        };
        let written = written.unwrap_or_else(|error| Err(error.into()));
        self.record(written.err().map(|error| Trouble::Failed(error.to_string())));
    }

    fn record(&self, found: Option<Trouble>) {
        let mut trouble = self.trouble();
        let since = trouble.as_ref().map_or_else(clock::now, |(_, since)| *since);
        let is_new = found.is_some() && trouble.is_none();
        *trouble = found.map(|found| (found, since));
        drop(trouble);
        if let Some(condition) = self.condition().filter(|_| is_new) {
            tracing::warn!("{}", condition.text);
        }
    }

    /// Whether writes do not end, so that another vipd could not start on this host.
    pub(super) fn is_hung(&self) -> bool {
        matches!(*self.trouble(), Some((Trouble::Hung, _)))
    }

    pub(super) fn condition(&self) -> Option<Condition> {
        let trouble = self.trouble();
        let (found, since) = trouble.as_ref()?;
        let dir = self.dir.display();
        let text = match found {
            Trouble::Hung => format!(
                "the disk of {dir} does not answer: clients are served, but vipd could not start again \
                 on this host. Do not restart vipd until the disk works"
            ),
            Trouble::Failed(why) => format!(
                "vipd cannot write to {dir} ({why}): this host can serve, but the voters may be unable \
                 to change after the loss of a host. Repair the disk, or make room on it"
            ),
        };
        Some(condition("disk-failing", Severity::Warn, text, *since))
    }

    fn trouble(&self) -> MutexGuard<'_, Option<(Trouble, Instant)>> {
        self.trouble.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::mpsc::channel;

    use super::*;

    #[tokio::test]
    async fn a_full_or_hung_disk_is_reported_until_it_works() {
        let disk = Arc::new(StateDisk::new("/var/lib/vipd".into()));
        let text = || disk.condition().map(|condition| condition.text).unwrap_or_default();
        disk.test(LIMIT, || Ok(())).await;
        assert_eq!(text(), "");
        disk.test(LIMIT, || Err(io::ErrorKind::StorageFull.into())).await;
        assert!(text().contains("/var/lib/vipd (no storage space)") && !disk.is_hung());
        let (thaw, frozen) = channel::<()>();
        let hanging = Arc::clone(&disk);
        let ending = tokio::spawn(async move {
            let write = move || frozen.recv().map_err(io::Error::other);
            hanging.test(Duration::from_millis(1), write).await;
        });
        while !disk.is_hung() {
            sleep(Duration::from_millis(1)).await;
        }
        assert!(text().contains("does not answer"));
        thaw.send(()).unwrap();
        ending.await.unwrap();
        assert_eq!(text(), "");
    }
}
