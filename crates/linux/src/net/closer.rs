//! A thread that closes the connections to released addresses. Tens of thousands take seconds, which the
//! worker cannot spare.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, TryRecvError};
use std::thread;
use std::time::Duration;

use vipd_formats::types::GroupId;

use crate::system::clock;
use crate::system::wake::Sender;

use super::sockdiag::closing::{self, ClientSocket};
use super::worker::Completion;

/// The most waiting jobs.
const QUEUE: usize = 4096;
/// How long the kernel may take to list the connections, or to close one.
const LIMIT: Duration = Duration::from_secs(10);
/// For how long an address that returns waits until its old connections are closed.
const RETURN_DELAY: Duration = Duration::from_millis(250);

/// The worker's handle. The thread ends after this is dropped.
#[derive(Debug)]
pub(super) struct Closer {
    jobs: mpsc::SyncSender<Job>,
    unfinished: Vec<Ticket>,
}

struct Job {
    group: GroupId,
    addresses: Vec<IpAddr>,
    is_stopped: Arc<AtomicBool>,
    /// The job has ended when this is dropped.
    _running: mpsc::Sender<()>,
}

#[derive(Debug)]
struct Ticket {
    addresses: Vec<IpAddr>,
    is_stopped: Arc<AtomicBool>,
    end: mpsc::Receiver<()>,
}

impl Closer {
    pub(super) fn spawn(completions: Sender<Completion>) -> io::Result<Self> {
        let (jobs, queue) = mpsc::sync_channel(QUEUE);
        let work = move || {
            // One listing serves all groups that have left together.
            while let Ok(first) = queue.recv() {
                close_all(std::iter::once(first).chain(queue.try_iter()).collect(), &completions);
            }
        };

        thread::Builder::new().name("vipd-closer".into()).stack_size(256 * 1024).spawn(work)?;
        Ok(Self { jobs, unfinished: Vec::new() })
    }

    /// Begins to close the connections of a group. Unless the queue is full, [`Completion::Closed`] follows.
    pub(super) fn begin(&mut self, group: GroupId, addresses: Vec<IpAddr>) -> io::Result<()> {
        self.unfinished.retain(|ticket| ticket.end.try_recv() == Err(TryRecvError::Empty));

        let is_stopped = Arc::new(AtomicBool::new(false));
        let (running, end) = mpsc::channel();
        let ticket =
            Ticket { addresses: addresses.clone(), is_stopped: Arc::clone(&is_stopped), end };
        let job = Job { group, addresses, is_stopped, _running: running };

        self.jobs.try_send(job).map_err(|_| io::ErrorKind::TimedOut)?;
        self.unfinished.push(ticket);
        Ok(())
    }

    /// Call this before these addresses are added, so that none of their new clients is taken for an old one.
    pub(super) fn stop(&mut self, returning: &[IpAddr]) {
        let until = clock::now() + RETURN_DELAY;
        let is_affected =
            |ticket: &mut Ticket| ticket.addresses.iter().any(|ip| returning.contains(ip));
        for ticket in self.unfinished.extract_if(.., is_affected) {
            let _ = ticket.end.recv_timeout(until.since(clock::now()));
            ticket.is_stopped.store(true, Ordering::SeqCst);
        }
    }
}

impl Job {
    fn goes_on(&self) -> bool {
        !self.is_stopped.load(Ordering::SeqCst)
    }
}

fn close_all(jobs: Vec<Job>, completions: &Sender<Completion>) {
    // If the receiver is gone, the worker ends, and this thread with it.
    let report = |completion| completions.send(completion).unwrap_or_default();

    let addresses: Vec<_> = jobs.iter().flat_map(|job| &job.addresses).copied().collect();
    let mut by_address = BTreeMap::<IpAddr, Vec<ClientSocket>>::new();
    match closing::list(&addresses, LIMIT) {
        Ok(all) => {
            for socket in all {
                by_address.entry(socket.address).or_default().push(socket);
            }
        }
        Err(error) => {
            for job in jobs {
                let copy = io::Error::new(error.kind(), error.to_string());
                report(Completion::Closed(job.group, Err(copy)));
            }
            return;
        }
    }
    let sockets = |job: &Job| -> Vec<&ClientSocket> {
        job.addresses.iter().filter_map(|ip| by_address.get(ip)).flatten().collect()
    };

    // The next holder waits for these lists, so they come first.
    for job in jobs.iter().filter(|job| job.goes_on()) {
        let clients = sockets(job).iter().filter_map(|socket| socket.client).collect();
        report(Completion::Listed(job.addresses.clone(), clients));
    }
    for job in jobs {
        let closed = closing::close(sockets(&job).into_iter().take_while(|_| job.goes_on()), LIMIT);
        report(Completion::Closed(job.group, closed));
    }
}
