//! Threads that end with their owner.

use std::io::{PipeReader, PipeWriter};
use std::os::fd::{AsFd, BorrowedFd};
use std::thread::JoinHandle;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, ppoll};
use nix::sys::time::TimeSpec;

use crate::{Error, Result};

/// The real-time priority of clients: below the daemons, which are measured, and above
/// all other programs.
pub(crate) const CLIENT_PRIORITY: i32 = 40;

/// The handle of the owner: dropping it ends the thread and waits for it.
#[derive(Debug)]
pub(crate) struct Worker {
    alive: Option<PipeWriter>,
    thread: Option<JoinHandle<()>>,
}

/// The handle of the thread: readable when the thread should end.
pub(crate) struct Stop(PipeReader);

impl Worker {
    pub(crate) fn start(name: &str, f: impl FnOnce(Stop) + Send + 'static) -> Result<Self> {
        let (reader, writer) = std::io::pipe().map_err(Error::io("pipe"))?;
        let thread = std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || f(Stop(reader)))
            .map_err(Error::io("start a thread"))?;
        Ok(Self { alive: Some(writer), thread: Some(thread) })
    }

    /// The same at a real-time priority, so that a busy machine does not delay what the thread
    /// measures. Without the right to that priority, the results are less precise.
    pub(crate) fn start_realtime(
        name: &str,
        priority: i32,
        f: impl FnOnce(Stop) + Send + 'static,
    ) -> Result<Self> {
        Self::start(name, move |stop| {
            let _ = vipd_linux::system::realtime::enter(priority);
            f(stop);
        })
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        drop(self.alive.take());
        if let Some(thread) = self.thread.take() {
            // A panic there has been printed by that thread.
            let _ = thread.join();
        }
    }
}

impl Stop {
    /// Waits until one of `fds` is readable, and returns which are; `None` when the thread should
    /// end.
    pub(crate) fn wait<const N: usize>(
        &self,
        fds: [BorrowedFd<'_>; N],
        timeout: Option<Duration>,
    ) -> Option<[bool; N]> {
        let mut set: Vec<PollFd> =
            fds.iter().map(|fd| PollFd::new(*fd, PollFlags::POLLIN)).collect();
        set.push(PollFd::new(self.0.as_fd(), PollFlags::POLLIN));
        // After an interruption the caller waits again.
        let _ = ppoll(&mut set, timeout.map(TimeSpec::from_duration), None);
        let ready = |p: &PollFd| p.revents().is_some_and(|r| !r.is_empty());
        if ready(&set[N]) {
            return None;
        }
        Some(std::array::from_fn(|i| ready(&set[i])))
    }

    /// Waits for `time`. Returns whether the thread should end.
    pub(crate) fn after(&self, time: Duration) -> bool {
        self.wait([], Some(time)).is_none()
    }

    /// Whether the thread should end.
    pub(crate) fn asked(&self) -> bool {
        self.wait([], Some(Duration::ZERO)).is_none()
    }
}

impl AsFd for Stop {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Does `work` for all `items` at the same time, and returns the results in their order.
pub fn side_by_side<T: Send, R: Send>(
    items: impl IntoIterator<Item = T>,
    work: impl Fn(T) -> R + Sync,
) -> Vec<R> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = items.into_iter().map(|item| scope.spawn(|| work(item))).collect();
        let results = threads.into_iter().map(std::thread::ScopedJoinHandle::join);
        results
            .map(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    })
}
