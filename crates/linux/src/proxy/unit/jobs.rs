//! Receives the ends of one unit's jobs.
//!
//! The bus cannot select them: before version 37, dbus-broker matches no argument of a signal whose
//! first argument is a number. So the jobs of all units arrive. A task reads them all the time,
//! because a full queue of signals would also block the replies to calls.

use futures_util::StreamExt as _;
use tokio::sync::{mpsc, oneshot};

use crate::proxy::Task;

use super::bus::JobRemovedStream;

/// How many ends are kept for a reader that is busy. It reads the whole state after each one.
const KEPT: usize = 64;

pub(super) struct EndedJob {
    pub(super) path: String,
    pub(super) result: String,
}

pub(super) struct Jobs {
    ended: mpsc::Receiver<EndedJob>,
    flushes: mpsc::Sender<oneshot::Sender<()>>,
    _task: Task,
}

impl Jobs {
    pub(super) fn of_unit(unit: String, mut all: JobRemovedStream) -> Self {
        let (keep, ended) = mpsc::channel(KEPT);
        let (flushes, mut requests) = mpsc::channel::<oneshot::Sender<()>>(1);

        let task = tokio::spawn(async move {
            loop {
                let signal = tokio::select! {
                    biased;
                    signal = all.next() => signal,
                    Some(done) = requests.recv() => {
                        let _ = done.send(());
                        continue;
                    }
                };

                let Some(signal) = signal else { return };
                if let Some(job) = signal.args().ok().filter(|job| job.unit == unit) {
                    let (path, result) = (job.job.as_str().to_owned(), job.result.to_owned());
                    let _ = keep.try_send(EndedJob { path, result });
                }
            }
        });
        Self { ended, flushes, _task: Task(task) }
    }

    /// Waits for the next one; `None` if the connection is lost. May be cancelled.
    pub(super) async fn next(&mut self) -> Option<EndedJob> {
        self.ended.recv().await
    }

    /// Takes all that the connection has received so far, and returns the last one.
    pub(super) async fn latest(&mut self) -> Option<EndedJob> {
        let (done, flushed) = oneshot::channel();
        self.flushes.send(done).await.ok()?;
        flushed.await.ok()?;
        std::iter::from_fn(|| self.ended.try_recv().ok()).last()
    }
}
