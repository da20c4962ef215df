//! Keeps the routes and rules that belong to the addresses. This has a thread of its own, because
//! the kernel may need seconds to list many routes. For that reason it has no real-time priority.

use std::io;
use std::os::fd::AsFd as _;
use std::path::PathBuf;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use vipd_core::controllers::routes::Reconciler;
use vipd_data::event::routing::{Change, Report, Wanted};
use vipd_data::event::{Event, Failure};
use vipd_formats::types::Instant;
use vipd_linux::net::netlink::{Changes, Reason, Routing};
use vipd_linux::state::durable;
use vipd_linux::system::{clock, wake};

/// How often the core may change what it wants while the thread waits for the kernel.
const QUEUE: usize = 64;
/// How long the kernel may take for a list or for changes.
const LIMIT: Duration = Duration::from_secs(2);
/// How long the end of the daemon waits for the last changes.
const LAST: Duration = Duration::from_secs(3);
/// The pause before a list or a write is tried again.
const AGAIN: Duration = Duration::from_secs(1);
/// How often the kernel is asked in a row: after changes, a further list confirms them.
const ROUNDS: usize = 4;
/// While other programs keep changing routes, the thread rests this many times as long as it has worked.
const REST: u32 = 4;

#[derive(Debug, PartialEq, Eq)]
enum Order {
    Want(Wanted),
    End,
}

/// The core thread's end of the queue to the routing thread.
#[derive(Debug)]
pub(crate) struct RoutingHandle {
    queue: wake::Sender<Order>,
    /// An order that waits because the queue was full.
    unsent: Option<Wanted>,
    ended: mpsc::Receiver<()>,
}

impl RoutingHandle {
    /// Starts the thread. `file` lists the routes and rules in the kernel that may be vipd's.
    ///
    /// # Errors
    /// No thread or netlink socket is left.
    pub(crate) fn spawn(file: PathBuf, events: wake::Sender<Event<'static>>) -> io::Result<Self> {
        let (queue, orders) = wake::mailbox(QUEUE)?;
        let (end, ended) = mpsc::channel();
        let shift = RoutingThread {
            reconciler: Reconciler::new(durable::read_json(&file).unwrap_or_default()),
            kernel: Routing::open()?,
            changes: None,
            news: Reason::None,
            rested_at: Instant::BOOT,
            orders,
            events,
            file,
            reported: Report::default(),
            list_failed: false,
            write_failed: false,
        };
        let builder = thread::Builder::new().name("vipd-routing".into()).stack_size(256 * 1024);
        builder.spawn(move || {
            shift.work();
            let _ = end.send(());
        })?;
        Ok(Self { queue, unsent: None, ended })
    }

    /// Sets the routes and rules that must exist from now on. Never blocks.
    pub(crate) fn want(&mut self, wanted: Wanted) {
        self.unsent = Some(wanted);
        self.flush();
    }

    /// Sends an order that had to wait.
    pub(crate) fn flush(&mut self) {
        if let Some(wanted) = self.unsent.take()
            && let Err(wake::Full(Order::Want(wanted))) = self.queue.try_send(Order::Want(wanted))
        {
            self.unsent = Some(wanted);
        }
    }

    /// Waits until the last order is carried out.
    pub(crate) fn finish(mut self) {
        let last = self.unsent.take().map(Order::Want);
        for order in last.into_iter().chain([Order::End]) {
            // The core thread has nothing else to do any more.
            let _ = self.queue.send(order);
        }
        // The next start finishes what is not done by then.
        let _ = self.ended.recv_timeout(LAST);
    }
}

struct RoutingThread {
    reconciler: Reconciler,
    kernel: Routing,
    /// Reports changes in the kernel; open while there are routes or rules to keep.
    changes: Option<Changes>,
    /// What `changes` has reported and [`Self::work`] has not yet acted on.
    news: Reason,
    /// Before this time, only an order is a reason to work.
    rested_at: Instant,
    orders: wake::Receiver<Order>,
    events: wake::Sender<Event<'static>>,
    file: PathBuf,
    reported: Report,
    /// The kernel did not list its routes and rules.
    list_failed: bool,
    /// The file could not be written.
    write_failed: bool,
}

impl RoutingThread {
    fn work(mut self) {
        let mut open = true;
        while open {
            self.wait();
            let mut last = None;
            self.orders.drain(QUEUE, &mut |order| match order {
                Order::Want(wanted) => last = Some(wanted),
                Order::End => open = false,
            });
            self.read_news();
            let reason = std::mem::replace(&mut self.news, Reason::None);
            let mut look = reason > Reason::None || self.list_failed;
            if let Some(wanted) = last {
                look = true;
                self.want(wanted);
            } else if self.write_failed {
                self.write();
            }
            let now = clock::now();
            if look || self.reconciler.deadline().is_some_and(|at| now >= at) {
                self.make_changes(reason == Reason::Lost || self.list_failed);
                self.send_report();

                let ended = clock::now();
                self.rested_at = ended + ended.since(now).min(LIMIT) * REST;
            }
        }
        if self.reconciler.is_clean() && !self.list_failed {
            // If this fails, the next run finds out that its entries do not exist.
            let _ = std::fs::remove_file(&self.file);
        }
    }

    fn read_news(&mut self) {
        if let Some(changes) = &mut self.changes {
            self.news = self.news.max(changes.drain());
        }
    }

    fn want(&mut self, wanted: Wanted) {
        if self.reconciler.set_wanted(wanted) {
            self.write();
        }
        if self.changes.is_none() && !self.reconciler.is_idle() {
            self.changes = Changes::open().ok();
        }
    }

    /// Stores which routes and rules may be vipd's. If vipd is killed and the file is missing, they
    /// stay until a run wants them itself.
    fn write(&mut self) {
        let written = durable::replace_json(&self.file, [self.reconciler.known()]);
        if let Err(error) = &written
            && !self.write_failed
        {
            tracing::warn!(
                "cannot store the list of routes and rules: {error}. After a crash of vipd they \
                 may stay on this host. Make room in /run; vipd tries again"
            );
        }
        self.write_failed = written.is_err();
    }

    /// Makes changes until the kernel has exactly what is wanted.
    fn make_changes(&mut self, lost: bool) {
        if self.reconciler.is_idle() {
            return;
        }
        for _ in 0..ROUNDS {
            match self.kernel.list(LIMIT) {
                Ok(seen) => {
                    // The list may already show the effect of a loss that came while it was made.
                    self.read_news();
                    self.reconciler.observe(clock::now(), seen, lost || self.news == Reason::Lost);
                }
                Err(error) => {
                    if !std::mem::replace(&mut self.list_failed, true) {
                        tracing::warn!(
                            "cannot list routes and rules: {error}. vipd does not notice a \
                             deleted one until it can. Compare `ip route` with `vipctl status \
                             --all`"
                        );
                    }
                    return;
                }
            }
            self.list_failed = false;
            let changes = self.reconciler.plan(clock::now());
            if changes.is_empty() {
                return;
            }
            let results = self.kernel.apply(&changes, LIMIT);
            self.record_results(&changes, results);
        }
    }

    fn record_results(&mut self, changes: &[Change], results: Vec<Result<(), Failure>>) {
        let now = clock::now();
        for (change, result) in changes.iter().zip(results) {
            self.reconciler.done(now, change, result);
        }
    }

    fn send_report(&mut self) {
        let report = self.reconciler.report();
        if report != self.reported {
            // If the core thread has ended, the queue ends this thread, too.
            let _ = self.events.send(Event::Routing(report.clone()));
            self.reported = Report { removed_leftovers: Vec::new(), ..report };
        }
    }

    /// Waits for an order, for a change in the kernel, or for the next attempt.
    fn wait(&self) {
        let orders = || PollFd::new(self.orders.as_fd(), PollFlags::POLLIN);
        let rest = PollTimeout::try_from(self.rested_at.since(clock::now()));
        let has_order = poll(&mut [orders()], rest.unwrap_or(PollTimeout::ZERO)) == Ok(1);
        if has_order || self.news > Reason::None {
            return;
        }

        let again = (self.list_failed || self.write_failed).then_some(AGAIN);
        // Only a list moves the deadline on, so a past one must not shorten the pause after a failure.
        let deadline = self.reconciler.deadline().filter(|_| !self.list_failed);
        let left = deadline.map(|at| at.since(clock::now()));
        let left = left.into_iter().chain(again).min().map_or(PollTimeout::NONE, |left| {
            let ms = left.as_millis() + 1;
            PollTimeout::try_from(i32::try_from(ms).unwrap_or(i32::MAX)).unwrap_or(PollTimeout::MAX)
        });
        let mut fds = vec![orders()];
        fds.extend(self.changes.iter().map(|c| PollFd::new(c.as_fd(), PollFlags::POLLIN)));
        // The loop checks everything, also after an interrupted wait.
        let _ = poll(&mut fds, left);
    }
}
