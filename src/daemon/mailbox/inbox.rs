//! The queue from the service runtime to the core thread.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::sync::oneshot;
use vipd_data::event::Event;
use vipd_data::status::Status;
use vipd_formats::types::Instant;
use vipd_linux::system::hang::HangGuard;
use vipd_linux::system::notify::{self, Watchdog};
use vipd_linux::system::{clock, wake};

use crate::api::Unavailable;

use super::loans::{Lender, Loan};
use super::messages::Input;

/// Inputs that may wait.
const CAPACITY: usize = 1024;
/// How long the core thread may take to answer.
pub(crate) const ANSWER: Duration = Duration::from_secs(1);
/// How long to wait when the queue is full.
const FULL: Duration = Duration::from_millis(5);

/// The service runtime's end of the queue.
#[derive(Clone)]
pub(crate) struct Inbox {
    queue: wake::Sender<Input>,
    events: Arc<Mutex<Lender<Event<'static>>>>,
    lists: Arc<Mutex<Lender<Vec<u8>>>>,
}

impl Inbox {
    pub(crate) fn open() -> io::Result<(Self, wake::Receiver<Input>)> {
        let (queue, receiver) = wake::mailbox(CAPACITY)?;
        Ok((Self { queue, events: Arc::default(), lists: Arc::default() }, receiver))
    }

    /// Sends a request and waits for the answer.
    pub(crate) async fn ask<T>(
        &self,
        input: impl FnOnce(oneshot::Sender<T>) -> Input,
    ) -> Result<T, Unavailable> {
        let (to, answer) = oneshot::channel();
        self.try_send(input(to))?;
        match tokio::time::timeout(ANSWER, answer).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(_)) => Err(Unavailable::Stopping),
            Err(_) => Err(Unavailable::Late(ANSWER)),
        }
    }

    /// Waits for the first answer of the core thread. Returns `false` if the thread has ended instead.
    ///
    /// On a busy host, its start takes longer than [`ANSWER`]. The limit is `TimeoutStartSec=` of the unit.
    pub(crate) async fn has_started(&self) -> bool {
        let (to, answer) = oneshot::channel();
        self.try_send(Input::Ping(to)).is_ok() && answer.await.is_ok()
    }

    /// The status, as far as the core thread knows it.
    pub(crate) async fn status(&self) -> Result<Status, Unavailable> {
        self.ask(Input::Status).await.map(Loan::into_copy)
    }

    /// Tells the core the result of some work. It is never lost.
    pub(crate) async fn report(&self, event: Event<'static>) {
        self.send(self.input_of(event)).await;
    }

    /// The same outside of the service runtime.
    pub(crate) fn report_blocking(&self, event: Event<'static>) {
        // This fails only if the core thread has ended.
        let _ = self.queue.send(self.input_of(event));
    }

    /// The same unless the queue is full.
    pub(crate) fn try_report(&self, event: Event<'static>) -> Result<(), Unavailable> {
        self.try_send(self.input_of(event))
    }

    /// Has a list of client connections sent to the other nodes, unless the queue is full.
    pub(crate) fn try_share_connections(&self, list: Vec<u8>) -> Result<(), Unavailable> {
        let loan = self.lists.lock().unwrap_or_else(PoisonError::into_inner).lend(list);
        self.try_send(Input::Connections(loan))
    }

    fn input_of(&self, event: Event<'static>) -> Input {
        Input::Event(self.events.lock().unwrap_or_else(PoisonError::into_inner).lend(event))
    }

    /// Sends an input that must not be lost: waits while the queue is full.
    pub(crate) async fn send(&self, mut input: Input) {
        while let Err(wake::Full(back)) = self.queue.try_send(input) {
            input = back;
            tokio::time::sleep(FULL).await;
        }
    }

    /// Sends an input unless the queue is full.
    pub(crate) fn try_send(&self, input: Input) -> Result<(), Unavailable> {
        self.queue.try_send(input).map_err(|_| Unavailable::Late(ANSWER))
    }
}

/// Asks whether all these core threads are alive; returns when the first of them answered.
async fn ping(inboxes: &[Inbox]) -> Option<Instant> {
    let answers = try_join_all(inboxes.iter().map(|inbox| inbox.ask(Input::Ping))).await;
    answers.ok()?.into_iter().min()
}

/// Reports to systemd's watchdog and to the guard against hangs, but only while all these core threads
/// answer. `patience` gives the longest pause that the configuration in force tolerates.
pub(crate) async fn notify_watchdog(inboxes: Vec<Inbox>, patience: impl Fn() -> Duration) {
    let Some(watchdog) = Watchdog::from_env() else { return };
    let mut guard = None;
    if watchdog.needs_guard() {
        // Without it, systemd still notices a hang, only later.
        guard = tokio::task::spawn_blocking(HangGuard::start).await.ok().and_then(Result::ok);
    }

    while !notify::is_stopping() {
        if let Some(answered) = ping(&inboxes).await {
            watchdog.ping(answered, clock::now(), patience());
            if let Some(guard) = &guard {
                guard.feed(Watchdog::hang_limit(patience()));
            }
        }
        clock::next_period(watchdog.period()).await;
    }
}
