//! Writes a file of the state directory in the background.
//!
//! A [`Store`] writes its values in order, with at most one thread. It tries again after a failure,
//! and knows since when the disk fails or hangs. [`durable`](vipd_linux::state::durable) makes each write
//! atomic.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::watch;
use vipd_formats::types::Instant;
use vipd_linux::lock;
use vipd_linux::system::clock;

/// The pause after a failure. A new value is written at once.
const AGAIN: Duration =
    if cfg!(test) { Duration::from_millis(20) } else { Duration::from_secs(10) };
/// How long a write may take before the disk counts as hung.
const HUNG: Duration = Duration::from_secs(5);
const NO_ANSWER: &str = "the disk does not answer";

type Write<T> = dyn FnMut(&[T]) -> io::Result<()> + Send;
/// The version of the last value that a write included, and the result of that write.
type Outcome = (u64, Result<(), String>);

/// One file. Use it inside of the service runtime.
pub(crate) struct Store<T> {
    /// What the values are, for the log.
    what: &'static str,
    /// How many values may wait. Older ones are dropped.
    limit: usize,
    write: Mutex<Box<Write<T>>>,
    state: Mutex<State<T>>,
    outcome: watch::Sender<Outcome>,
}

struct State<T> {
    waiting: Vec<T>,
    /// Counts the values.
    version: u64,
    writing_since: Option<Instant>,
    is_retry_planned: bool,
    /// Why the last write failed, and since when writes fail.
    failure: Option<(String, Instant)>,
}

impl<T: Send + 'static> Store<T> {
    /// A file with one value: a new value replaces one that still waits.
    pub(crate) fn latest(
        what: &'static str,
        mut write: impl FnMut(&T) -> io::Result<()> + Send + 'static,
    ) -> Arc<Self> {
        Self::appending(what, 1, move |all| all.iter().try_for_each(&mut write))
    }

    /// A file to which `write` appends all values that wait, at most the latest `limit`.
    pub(crate) fn appending(
        what: &'static str,
        limit: usize,
        write: impl FnMut(&[T]) -> io::Result<()> + Send + 'static,
    ) -> Arc<Self> {
        let state = Mutex::new(State {
            waiting: Vec::new(),
            version: 0,
            writing_since: None,
            is_retry_planned: false,
            failure: None,
        });
        let outcome = watch::Sender::new((0, Ok(())));
        Arc::new(Self { what, limit, write: Mutex::new(Box::new(write)), state, outcome })
    }

    /// Begins to write a value, whether or not the caller waits for the result.
    pub(crate) fn save(self: &Arc<Self>, value: T) -> Saving {
        let mut state = lock(&self.state);
        state.version += 1;
        state.waiting.push(value);
        self.drop_oldest(&mut state);
        self.start(&mut state);
        Saving { version: state.version, outcome: self.outcome.subscribe() }
    }

    fn drop_oldest(&self, state: &mut State<T>) {
        state.waiting.drain(..state.waiting.len().saturating_sub(self.limit));
    }

    fn start(self: &Arc<Self>, state: &mut State<T>) {
        if state.writing_since.is_none() && !state.waiting.is_empty() {
            state.writing_since = Some(clock::now());
            let this = Arc::clone(self);
            drop(tokio::task::spawn_blocking(move || while this.write_waiting() {}));
        }
    }

    /// Writes the values that wait; returns whether new ones have arrived meanwhile.
    fn write_waiting(self: &Arc<Self>) -> bool {
        let (values, version) = {
            let mut state = lock(&self.state);
            (std::mem::take(&mut state.waiting), state.version)
        };
        let result = lock(&self.write)(&values).map_err(|error| error.to_string());
        let mut state = lock(&self.state);
        let before = state.failure.take();
        if let Err(why) = &result {
            if before.is_none() {
                tracing::warn!(
                    "cannot store {}: {why}. `vipctl status` shows the consequences. Repair the \
                     disk of the state directory, or make room on it; vipd tries again",
                    self.what
                );
            }
            state.failure = Some((why.clone(), before.map_or_else(clock::now, |(_, since)| since)));
            state.waiting.splice(..0, values);
            self.drop_oldest(&mut state);
            if !std::mem::replace(&mut state.is_retry_planned, true) {
                tokio::spawn(Arc::clone(self).retry());
            }
        }
        self.outcome.send_modify(|last| *last = (version, result));
        state.writing_since = (state.version > version).then(clock::now);
        state.writing_since.is_some()
    }

    async fn retry(self: Arc<Self>) {
        tokio::time::sleep(AGAIN).await;
        let mut state = lock(&self.state);
        state.is_retry_planned = false;
        self.start(&mut state);
    }

    /// When a write began that does not end.
    pub(crate) fn hung_since(&self) -> Option<Instant> {
        lock(&self.state).writing_since.filter(|since| clock::now() > *since + HUNG)
    }

    /// Why the file cannot be written, and since when.
    pub(crate) fn trouble(&self) -> Option<(String, Instant)> {
        let hung = self.hung_since().map(|since| (NO_ANSWER.to_owned(), since));
        hung.or_else(|| lock(&self.state).failure.clone())
    }
}

/// A value that is being written. Success means that it, or a later value, is on the disk. After a
/// failure it may still get there.
pub(crate) struct Saving {
    version: u64,
    outcome: watch::Receiver<Outcome>,
}

impl Saving {
    /// Waits for the result, however long the disk takes.
    pub(crate) async fn result(mut self) -> Result<(), String> {
        let outcome = self.outcome.wait_for(|(version, _)| *version >= self.version).await;
        outcome.map_err(|error| error.to_string())?.1.clone()
    }

    /// Waits at most `limit` for the result.
    pub(crate) async fn within(self, limit: Duration) -> Result<(), String> {
        tokio::time::timeout(limit, self.result()).await.map_err(|_| NO_ANSWER)?
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    #[tokio::test]
    async fn a_failed_write_is_tried_again_with_the_latest_values() {
        for (limit, expected) in [(1, vec![3]), (2, vec![2, 3]), (9, vec![1, 2, 3])] {
            let file = Arc::new(Mutex::new(None::<Vec<u32>>));
            let disk = Arc::clone(&file);
            let store = Store::appending("numbers", limit, move |all: &[u32]| {
                lock(&disk).as_mut().ok_or(io::ErrorKind::StorageFull)?.extend(all);
                Ok(())
            });
            assert!(store.save(1).result().await.is_err());
            let first = store.trouble().unwrap();
            store.save(2);
            assert!(store.save(3).result().await.is_err());
            assert_eq!((store.trouble(), store.hung_since()), (Some(first), None));
            *lock(&file) = Some(Vec::new());
            let mut outcome = store.outcome.subscribe();
            let written = outcome.wait_for(|(_, result)| result.is_ok());
            assert!(tokio::time::timeout(HUNG, written).await.is_ok(), "no new value is needed");
            assert_eq!((store.trouble(), lock(&file).take()), (None, Some(expected)));
        }
    }

    #[tokio::test]
    async fn a_hung_disk_is_reported_and_no_value_counts_as_stored_before_its_write() {
        let ((thaw, frozen), (report, begun)) = (channel(), channel());
        let store = Store::latest("numbers", move |number: &u32| {
            report.send(*number).unwrap();
            frozen.recv().map_err(io::Error::other)
        });
        let first = store.save(1);
        assert_eq!(begun.recv(), Ok(1));
        let (second, third) = (store.save(2), store.save(3));
        assert_eq!(store.trouble(), None);
        lock(&store.state).writing_since = Some(clock::now().before(2 * HUNG));
        assert!(store.hung_since().is_some() && store.trouble().is_some());
        thaw.send(()).unwrap();
        assert_eq!((first.result().await, begun.recv()), (Ok(()), Ok(3)));
        assert!(second.within(AGAIN).await.is_err());
        thaw.send(()).unwrap();
        assert_eq!((third.result().await, store.trouble()), (Ok(()), None));
    }
}
