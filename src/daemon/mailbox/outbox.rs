//! The queue from the core thread to the service runtime. The core thread never waits for it.

use std::mem::discriminant;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use vipd_data::event::{Action, Event, Overload};
use vipd_data::status::{Note, Status};
use vipd_formats::config::Config;
use vipd_formats::types::Instant;

use super::loans::{Lender, Loan};
use super::messages::Output;

/// Notes and actions that may wait in the queue.
const CAPACITY: usize = 4096;
/// The pause before another attempt to queue the actions that wait.
const RETRY: Duration = Duration::from_millis(10);
/// How many such attempts a core thread makes before it ends.
const LAST_ATTEMPTS: usize = 100;

/// The core thread's end of the queue.
#[derive(Debug)]
pub(crate) struct Outbox {
    queue: mpsc::Sender<Loan<Output>>,
    outputs: Lender<Output>,
    statuses: Lender<Status>,
    /// What found the queue full and must not be lost: at most one action of each kind.
    waiting: Vec<Output>,
    retry_at: Option<Instant>,
    dropped: u64,
    /// The notes that were dropped since the last one that was not.
    lost_notes: u64,
}

impl Outbox {
    pub(crate) fn open() -> (Self, mpsc::Receiver<Loan<Output>>) {
        Self::with_capacity(CAPACITY)
    }

    fn with_capacity(capacity: usize) -> (Self, mpsc::Receiver<Loan<Output>>) {
        let (queue, outputs) = mpsc::channel(capacity);
        let outbox = Self {
            queue,
            outputs: Lender::default(),
            statuses: Lender::default(),
            waiting: Vec::new(),
            retry_at: None,
            dropped: 0,
            lost_notes: 0,
        };
        (outbox, outputs)
    }

    /// Prepares a status for the task that has asked for it.
    pub(crate) fn lend_status(&mut self, status: Status) -> Loan<Status> {
        // A status can be large.
        self.statuses.free_returned();
        self.statuses.lend(status)
    }

    /// Passes an action on to the service runtime. If there is no room, [`Action::on_overload`]
    /// decides; the event of a failure is returned.
    pub(crate) fn request(
        &mut self,
        action: Action,
        config: &Arc<Config>,
    ) -> Option<Event<'static>> {
        match action.on_overload() {
            Overload::Wait => {
                let kind = discriminant(&action);
                self.waiting.retain(
                    |older| !matches!(older, Output::Work(older, _) if discriminant(older) == kind),
                );
                self.keep(Output::Work(action, Arc::clone(config)));
                None
            }
            overload @ (Overload::Fail(_) | Overload::Drop) => {
                self.send(Output::Work(action, Arc::clone(config)), overload)
            }
        }
    }

    /// Queues an output as soon as there is room.
    pub(crate) fn keep(&mut self, output: Output) {
        self.waiting.push(output);
        self.send_waiting();
    }

    /// Queues an output that cannot wait; the event of a failure is returned.
    pub(crate) fn send(&mut self, output: Output, overload: Overload) -> Option<Event<'static>> {
        self.queue.try_send(self.outputs.lend(output)).err()?;
        self.dropped += 1;
        if let Overload::Fail(event) = overload { Some(event) } else { None }
    }

    pub(crate) fn note(&mut self, mut note: Note) {
        if self.lost_notes > 0 {
            note.text =
                format!("{} ({} notes before this one were lost)", note.text, self.lost_notes);
        }
        let is_lost = self.queue.try_send(self.outputs.lend(Output::Note(note))).is_err();
        self.lost_notes = if is_lost { self.lost_notes + 1 } else { 0 };
        self.dropped += u64::from(is_lost);
    }

    /// Lets another thread send notes. They are dropped if the queue is full.
    pub(crate) fn note_sender(&self) -> impl FnMut(Note) + Send + use<> {
        let (queue, mut notes) = (self.queue.clone(), Lender::default());
        move |note| drop(queue.try_send(notes.lend(Output::Note(note))))
    }

    /// Queues the actions that wait, as far as there is room.
    pub(crate) fn flush(&mut self, now: Instant) {
        self.send_waiting();
        self.retry_at = (!self.waiting.is_empty()).then(|| now + RETRY);
    }

    /// When to call [`flush`](Self::flush) again.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.retry_at
    }

    /// Waits a moment for room, at the end of the core thread.
    #[expect(clippy::disallowed_methods, reason = "the core thread has nothing else left to do")]
    pub(crate) fn finish(&mut self) {
        for _ in 0..LAST_ATTEMPTS {
            self.send_waiting();
            if self.waiting.is_empty() || self.queue.is_closed() {
                return;
            }
            std::thread::sleep(RETRY);
        }
    }

    /// How many notes and actions found the queue full, and were given up.
    pub(crate) fn dropped(&self) -> u64 {
        self.dropped
    }

    fn send_waiting(&mut self) {
        while !self.waiting.is_empty()
            && let Ok(room) = self.queue.try_reserve()
        {
            room.send(self.outputs.lend(self.waiting.remove(0)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipd_data::event::{FenceEvent, Power};
    use vipd_formats::types::{DeviceIx, VoterIx};

    /// An outbox whose only place is taken.
    fn full() -> (Outbox, mpsc::Receiver<Loan<Output>>, Arc<Config>) {
        let text = include_str!("../../../conf/minimal.toml");
        let config = Arc::new(vipd_formats::config::parse(text).unwrap().0);
        let (mut outbox, outputs) = Outbox::with_capacity(1);
        assert!(outbox.request(Action::ListPorts, &config).is_none());
        (outbox, outputs, config)
    }

    #[test]
    fn the_latest_state_of_each_kind_is_stored_after_an_overload() {
        let (mut outbox, mut outputs, config) = full();
        let (lent, power) = (Action::SaveLoan(Some("hap2".into())), Action::SavePower(Vec::new()));
        for action in [lent, power.clone(), Action::SaveLoan(None)] {
            assert!(outbox.request(action, &config).is_none());
        }
        outbox.flush(Instant::BOOT);
        assert!(outbox.deadline().is_some());
        let mut arrived = Vec::new();
        while let Ok(Output::Work(action, _)) = outputs.try_recv().map(Loan::into_copy) {
            arrived.push(action);
            outbox.flush(Instant::BOOT);
        }
        assert_eq!(arrived, [Action::ListPorts, power, Action::SaveLoan(None)]);
        assert_eq!((outbox.deadline(), outbox.dropped()), (None, 0));
    }

    #[test]
    fn other_work_fails_or_is_dropped_and_counted() {
        let (mut outbox, _outputs, config) = full();
        let (node, device, power) = (VoterIx(1), DeviceIx(0), Power::Off);
        let fence = Action::Fence { run: 7, node, device, power, check_gateway: false };
        assert!(matches!(
            outbox.request(fence, &config),
            Some(Event::Fence(FenceEvent::DeviceFinished { run: 7, result: Err((_, true)) }))
        ));
        assert!(outbox.request(Action::ListPorts, &config).is_none());
        assert_eq!(outbox.dropped(), 2);
    }
}
