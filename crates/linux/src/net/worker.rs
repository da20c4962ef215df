//! A thread for work that may wait for the kernel's network lock.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use vipd_data::event::{Failure, PortSpec, Task};
use vipd_data::status::GateStatus;
use vipd_formats::config::Config;
use vipd_formats::types::{GroupId, Instant};
use vipd_formats::wire::peer::connections::Connection;

use crate::system::clock;
use crate::system::pacing::Pacer;
use crate::system::realtime::{self, Refused};
use crate::system::wake::Sender;

use super::closer::Closer;
use super::netlink::{BATCH, Change, Requests};
use super::port::{Filters, OpenError, Port};

/// The most waiting jobs; the core never has so many outstanding.
const QUEUE: usize = 4096;
/// How long to wait for the kernel's answers to a batch.
const LIMIT: Duration = Duration::from_secs(2);

/// How often the gate is checked when nothing happens.
const GATE_INTERVAL: Duration = Duration::from_secs(1);
/// After so many short checks comes a complete one.
const SHORT_CHECKS: u8 = 4;
/// While interfaces keep changing, the thread rests this many times as long as a check has taken. The
/// kernel would end a real-time thread that never rests.
const REST: u32 = 4;

/// Maintains the kernel's gate. Calls may wait for the kernel.
pub trait Gatekeeper: Send {
    /// Puts exactly these addresses behind the gate, each with its slot.
    ///
    /// # Errors
    /// In words: some addresses may not be behind the gate.
    fn guard(&mut self, addresses: &BTreeMap<IpAddr, u16>) -> Result<(), String>;

    /// Does what must come before these changes of the host's addresses.
    fn prepare(&mut self, changes: &[Change<'_>]);

    /// Tells the next check which interfaces and addresses the node `me` uses.
    fn configure(&mut self, config: &Config, me: usize);

    /// Makes sure that the gate is on every interface.
    ///
    /// # Errors
    /// In words: it may not be on every interface.
    fn cover(&mut self) -> Result<GateStatus, String>;

    /// The same at less cost, while no interface or address has changed. `None` if anything is not as
    /// the last [`cover`](Self::cover) left it.
    fn confirm(&mut self) -> Option<GateStatus> {
        None
    }

    /// Removes the gate, unless it still has to guard an address.
    fn remove(self: Box<Self>);
}

/// The result of a job.
#[derive(Debug)]
pub enum Completion {
    /// The state of the gate, after a change.
    Gate(Result<GateStatus, Box<str>>),
    /// Whether an address was added or deleted.
    Done(Task, Result<(), Failure>),
    /// The opened port, or why it could not be opened.
    Port(PortSpec, Result<Port, OpenError>),
    /// Released addresses, and those of their connections whose clients may wait. They are closed next.
    Listed(Vec<IpAddr>, Vec<Connection>),
    /// How many connections to a group's released addresses were closed.
    Closed(GroupId, io::Result<u32>),
    /// The thread could not get real-time priority.
    Refused(Refused),
}

/// The worker's queue is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the kernel worker has {QUEUE} waiting jobs, or has ended")]
pub struct Overloaded;

/// The worker's settings.
pub struct Setup {
    /// Its real-time priority; `None` for ordinary scheduling.
    pub priority: Option<i32>,
    /// Which frames a port receives.
    pub filters: Box<dyn Fn(&PortSpec) -> Filters + Send>,
    /// The gate, if there is one.
    pub gate: Option<Box<dyn Gatekeeper>>,
    /// Receives the completions. The worker waits while it is full.
    pub completions: Sender<Completion>,
}

impl std::fmt::Debug for Setup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Setup").field("priority", &self.priority).finish_non_exhaustive()
    }
}

/// The worker's handle for the core thread. After this is dropped, the worker finishes its jobs and
/// ends.
#[derive(Debug)]
pub struct Worker {
    jobs: mpsc::SyncSender<Job>,
    busy: Arc<AtomicU64>,
    links_changed: Arc<AtomicBool>,
}

enum Job {
    Do(Task),
    Close(Box<Port>),
    UseGate(Box<dyn Gatekeeper>),
    Guard(BTreeMap<IpAddr, u16>),
    Configure(Arc<Config>, usize),
    /// Only makes the thread see that interfaces have changed.
    Wake,
    RemoveGate(mpsc::Sender<()>),
}

impl Worker {
    /// Starts the thread.
    ///
    /// # Errors
    /// No more threads or netlink sockets are available.
    pub fn spawn(setup: Setup) -> io::Result<Self> {
        let requests = Requests::open()?;
        let (jobs, queue) = mpsc::sync_channel(QUEUE);
        let busy = Arc::new(AtomicU64::new(0));
        let links_changed = Arc::new(AtomicBool::new(false));
        let worker_thread = WorkerThread {
            requests,
            closer: Closer::spawn(setup.completions.clone())?,
            setup,
            busy: Arc::clone(&busy),
            links_changed: Arc::clone(&links_changed),
            rested_at: Instant::BOOT,
            unguarded: None,
            gate: None,
        };
        // The stack may be locked into memory, so it is small; the buffers for the kernel's 64 KiB
        // datagrams are on the heap.
        let builder = thread::Builder::new().name("vipd-kernel".into()).stack_size(256 * 1024);
        builder.spawn(move || worker_thread.work(&queue))?;
        Ok(Self { jobs, busy, links_changed })
    }

    /// Runs `task` after earlier ones and answers with a [`Completion`]. For [`Task::ClosePort`]
    /// use [`close`](Self::close) instead.
    ///
    /// Addresses are added and deleted in order, even if an earlier change fails.
    ///
    /// # Errors
    /// The queue is full: there will be no completion.
    pub fn run(&self, task: Task) -> Result<(), Overloaded> {
        self.jobs.try_send(Job::Do(task)).map_err(|_| Overloaded)
    }

    /// Closes `port`, which leaves its multicast groups.
    ///
    /// # Errors
    /// The queue is full: the port was closed on this thread, which may have blocked.
    pub fn close(&self, port: Port) -> Result<(), Overloaded> {
        self.jobs.try_send(Job::Close(Box::new(port))).map_err(|_| Overloaded)
    }

    /// Uses this gate from now on; there was none.
    ///
    /// # Errors
    /// The queue is full: there is still no gate.
    pub fn use_gate(&self, gate: Box<dyn Gatekeeper>) -> Result<(), Overloaded> {
        self.jobs.try_send(Job::UseGate(gate)).map_err(|_| Overloaded)
    }

    /// Puts these addresses behind the gate before any later task adds them. Answers with a
    /// [`Completion::Gate`] if that changes the gate's state.
    ///
    /// # Errors
    /// The queue is full: nothing was changed.
    pub fn guard(&self, addresses: BTreeMap<IpAddr, u16>) -> Result<(), Overloaded> {
        self.jobs.try_send(Job::Guard(addresses)).map_err(|_| Overloaded)
    }

    /// Tells the gate the configuration of the node `me`.
    ///
    /// # Errors
    /// The queue is full: nothing was changed.
    pub fn configure_gate(&self, config: Arc<Config>, me: usize) -> Result<(), Overloaded> {
        self.jobs.try_send(Job::Configure(config, me)).map_err(|_| Overloaded)
    }

    /// Checks the gate soon, because an interface has changed. One check serves all calls before it.
    pub fn check_gate(&self) {
        if !self.links_changed.swap(true, Ordering::AcqRel) {
            // If the queue is full, the thread is awake anyway.
            let _ = self.jobs.try_send(Job::Wake);
        }
    }

    /// Removes the gate for good, because this host holds no addresses any more. Waits for at most
    /// `limit`.
    pub fn remove_gate(&self, limit: Duration) {
        let (done, removed) = mpsc::channel();
        if self.jobs.try_send(Job::RemoveGate(done)).is_ok() {
            // After that, `vipd --cleanup` can remove the rest.
            let _ = removed.recv_timeout(limit);
        }
    }

    /// Since when the kernel has been working on one job or batch. It may keep its network lock for
    /// any time.
    pub fn busy_since(&self) -> Option<Instant> {
        NonZeroU64::new(self.busy.load(Ordering::Relaxed)).map(|n| Instant::from_nanos(n.get()))
    }
}

#[derive(Debug)]
struct WorkerThread {
    requests: Requests,
    closer: Closer,
    setup: Setup,
    busy: Arc<AtomicU64>,
    /// Whether an interface has changed since the last complete check began.
    links_changed: Arc<AtomicBool>,
    /// From when on such a change is checked.
    rested_at: Instant,
    /// Why some addresses may not be behind the gate.
    unguarded: Option<String>,
    /// The last reported state of the gate.
    gate: Option<Result<GateStatus, Box<str>>>,
}

impl WorkerThread {
    fn work(mut self, queue: &mpsc::Receiver<Job>) {
        if let Some(Err(refused)) = self.setup.priority.map(realtime::enter) {
            self.report(Completion::Refused(refused));
        }
        self.check_gate();
        let mut is_short = (0..=SHORT_CHECKS).map(|turn| turn < SHORT_CHECKS).cycle();
        let mut check_at = clock::now() + GATE_INTERVAL;
        let mut pacer = Pacer::default();
        loop {
            let due = if self.have_links_changed() { self.rested_at } else { check_at };
            let first = match queue.recv_timeout(due.since(clock::now())) {
                Ok(first) => first,
                Err(mpsc::RecvTimeoutError::Timeout) => {
                    let may_be_short = !self.have_links_changed() && is_short.next() == Some(true);
                    if may_be_short
                        && let Some(status) =
                            self.setup.gate.as_mut().and_then(|gate| gate.confirm())
                    {
                        self.report_gate(Ok(status));
                    } else {
                        self.check_gate();
                    }
                    check_at = clock::now() + GATE_INTERVAL;
                    continue;
                }
                Err(mpsc::RecvTimeoutError::Disconnected) => return,
            };
            // Renewals never pause for so long.
            let is_renewal = matches!(first, Job::Do(Task::SetLifetimes(_)));
            // The first address forms its own batch, so that it does not wait for the following
            // ones.
            let mut next = self.run(first, &mut std::iter::empty());
            let mut rest = queue.try_iter();
            while let Some(job) = next.take().or_else(|| rest.next()) {
                pacer.pause_if_busy(clock::now());
                next = self.run(job, &mut rest);
            }
            if !is_renewal {
                check_at = clock::now() + GATE_INTERVAL;
            }
        }
    }

    /// Runs `job`, together with those of `rest` that fit into the same batch. Returns the first
    /// job that did not fit.
    fn run(&mut self, job: Job, rest: &mut dyn Iterator<Item = Job>) -> Option<Job> {
        match job {
            Job::Do(Task::OpenPort(spec)) => {
                let filters = (self.setup.filters)(&spec);
                let opened = self.busy(|_| Port::open(&spec, &filters));
                self.report(Completion::Port(spec, opened));
                None
            }
            Job::Do(task) if change(&task).is_some() => {
                let (batch, left) = collect(task, rest);
                self.apply(batch);
                left
            }
            Job::Do(Task::Disconnect { group, addresses }) => {
                if let Err(error) = self.closer.begin(group, addresses) {
                    self.report(Completion::Closed(group, Err(error)));
                }
                None
            }
            Job::Do(Task::SetLifetimes(all)) => {
                let result = self.busy(|requests| requests.set_lifetimes(&all, LIMIT));
                self.report(Completion::Done(Task::SetLifetimes(all), result));
                None
            }
            Job::Close(port) => {
                self.busy(|_| drop(port));
                None
            }
            Job::UseGate(gate) => {
                // It is checked once it has the addresses, or after [`GATE_INTERVAL`].
                self.setup.gate = Some(gate);
                None
            }
            Job::Guard(addresses) => {
                if let Some(gate) = &mut self.setup.gate {
                    self.unguarded = gate.guard(&addresses).err();
                    self.check_gate();
                }
                None
            }
            Job::Configure(config, me) => {
                if let Some(gate) = &mut self.setup.gate {
                    gate.configure(&config, me);
                }
                None
            }
            Job::RemoveGate(done) => {
                if let Some(gate) = self.setup.gate.take() {
                    gate.remove();
                }
                // The caller may have stopped waiting.
                let _ = done.send(());
                None
            }
            Job::Do(_) | Job::Wake => None,
        }
    }

    /// Checks the gate, and reports its state if that has changed.
    fn check_gate(&mut self) {
        self.links_changed.swap(false, Ordering::AcqRel);
        let Some(gate) = &mut self.setup.gate else { return };

        let began = clock::now();
        let covered = gate.cover();
        let ended = clock::now();
        self.rested_at = ended + (ended.since(began) * REST).min(GATE_INTERVAL);

        self.report_gate(covered);
    }

    fn have_links_changed(&self) -> bool {
        self.links_changed.load(Ordering::Acquire)
    }

    fn report_gate(&mut self, covered: Result<GateStatus, String>) {
        let state = match (covered, &self.unguarded) {
            (Ok(_), Some(why)) => Err(why.as_str().into()),
            (Ok(status), None) => Ok(status),
            (Err(why), _) => Err(why.into()),
        };
        if self.gate.as_ref() != Some(&state) {
            self.gate = Some(state.clone());
            self.report(Completion::Gate(state));
        }
    }

    /// Runs `work` and makes it visible in [`Worker::busy_since`].
    fn busy<T>(&mut self, work: impl FnOnce(&mut Requests) -> T) -> T {
        self.busy.store(clock::now().nanos(), Ordering::Relaxed);
        let outcome = work(&mut self.requests);
        self.busy.store(0, Ordering::Relaxed);
        outcome
    }

    fn apply(&mut self, batch: Vec<Task>) {
        let changes: Vec<_> = batch.iter().filter_map(change).collect();
        // An address must not come to a new interface before the gate does.
        let added: Vec<_> = changes.iter().filter_map(Change::added).collect();
        if !added.is_empty() && self.have_links_changed() {
            self.check_gate();
        }
        self.closer.stop(&added);

        if let Some(gate) = &mut self.setup.gate {
            gate.prepare(&changes);
        }
        let results = self.busy(|requests| requests.apply(&changes, LIMIT));
        for (task, result) in batch.into_iter().zip(results) {
            self.report(Completion::Done(task, result));
        }
    }

    fn report(&self, completion: Completion) {
        // If the receiver is gone, the queue is closed as well, which ends this thread.
        let _ = self.setup.completions.send(completion);
    }
}

/// Collects `first` and the changes that directly follow it. Also returns the first other job.
fn collect(first: Task, rest: &mut dyn Iterator<Item = Job>) -> (Vec<Task>, Option<Job>) {
    let mut batch = vec![first];
    while batch.len() < BATCH {
        match rest.next() {
            Some(Job::Do(task)) if change(&task).is_some() => batch.push(task),
            other => return (batch, other),
        }
    }
    (batch, None)
}

/// The change to this host's addresses that `task` makes, if any.
fn change(task: &Task) -> Option<Change<'_>> {
    match task {
        Task::AddAddress { spec, .. } => Some(Change::Add(spec)),
        Task::DelAddress { spec, .. } => Some(Change::Delete(spec)),
        Task::OpenPort(_)
        | Task::ClosePort(_)
        | Task::Disconnect { .. }
        | Task::SetLifetimes(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipd_data::event::AddressSpec;
    use vipd_formats::types::IfIndex;

    fn add(slot: u16) -> Task {
        let ip = [192, 0, 2, 1].into();
        let spec = AddressSpec {
            index: IfIndex(1),
            ip,
            prefix: 32,
            label: None,
            preferred: false,
            shares_subnet: false,
        };
        Task::AddAddress { group: GroupId(0), slot: vipd_formats::types::AddressIx(slot), spec }
    }

    #[test]
    fn a_batch_ends_at_its_limit_or_before_another_kind_of_job() {
        let close = || Job::Do(Task::ClosePort(IfIndex(1)));
        let mut jobs = (1..10).map(|n| Job::Do(add(n))).chain([close()]);
        let (batch, left) = collect(add(0), &mut jobs);
        assert_eq!(batch, (0..10).map(add).collect::<Vec<_>>());
        assert!(matches!(left, Some(Job::Do(Task::ClosePort(_)))));

        let mut jobs = (1..1000).map(|n| Job::Do(add(n)));
        let (batch, left) = collect(add(0), &mut jobs);
        assert_eq!(batch.len(), BATCH);
        assert!(left.is_none());
        assert!(matches!(jobs.next(), Some(Job::Do(task)) if task == add(100)));
    }
}
