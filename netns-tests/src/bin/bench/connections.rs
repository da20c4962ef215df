//! What many connections cost the holder, and how many of their clients learn of its power loss.

use std::io;
use std::net::{IpAddr, TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::Scope;
use std::time::Duration;

use netns_tests::netns::run_in;
use netns_tests::usage::Usage;
use netns_tests::{Error, Result, Stamp, pause, tree, wait_until};
use nix::sched::{CloneFlags, unshare};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use socket2::SockRef;

use crate::bed::HOLDER;
use crate::idle::{REPETITIONS, START_UP, number};
use crate::measure::{Measure, PERCENT, Table};
use crate::progress::Progress;
use crate::site::{Program, Site, VIPS};

const CONNECTIONS: u64 = 100_000;
/// Both ends of this many connections fit into the kernel's default hard limit of 4,096 files.
const BATCH: u64 = 2000;
/// The time between two new connections, and their number in one measurement.
const EVERY: Duration = Duration::from_millis(100);
const NEW: usize = 60;
/// The holder lists so many connections only now and then.
const KNOWN_WITHIN: Duration = Duration::from_mins(2);
const TOLD_WITHIN: Duration = Duration::from_secs(10);

pub(crate) fn measure(builds: &[Program], progress: &Progress) -> Result<Table> {
    getrlimit(Resource::RLIMIT_NOFILE)
        .and_then(|(_, hard)| setrlimit(Resource::RLIMIT_NOFILE, hard, hard))
        .map_err(Error::errno("raise the limit of open files"))?;
    let mut rows = Vec::new();
    for (family, ip) in VIPS {
        for build in builds {
            let name = build.row(family);
            let show = |step: &str| progress.show(&format!("connections, {name}: {step}"));
            let (costs, waiting) = run(build, ip, show)?;
            let row = |what, unit, values| Measure::new(&format!("{name}: {what}"), unit, values);
            let cpu = row("CPU, holder", PERCENT, costs.cpu);
            let rss = row("memory, holder", "MB RSS", costs.rss);
            let told = row("told within 10 s", "clients", vec![number(CONNECTIONS - waiting)]);
            let left = row("still waiting", "clients", vec![number(waiting)]);
            rows.extend(if *build == Program::Vipd {
                [cpu, rss.limit(30.0), told, left.never()]
            } else {
                [cpu, rss, told, left]
            });
        }
    }
    let title =
        "100,000 connections and ten new ones a second with a lease of 3 s, then a power loss";
    Ok(Table::new(title, rows))
}

/// Returns the costs, and the number of clients that were not told.
fn run(build: &Program, ip: IpAddr, show: impl Fn(&str)) -> Result<(Costs, u64)> {
    show("starting the hosts");
    let site = Site::start(build)?;
    pause(START_UP);
    std::thread::scope(|scope| {
        show("connecting");
        let batches = (0..CONNECTIONS / BATCH).map(|_| Batch::open(scope, &site, ip));
        let batches = batches.collect::<Result<Vec<_>>>()?;
        let waiting = || batches.iter().map(Batch::waiting).sum::<Result<u64>>();

        show("waiting for the first list");
        wait_until("a backup that knows all connections", KNOWN_WITHIN, || {
            pause(EVERY);
            Ok(site.known_to_backup()? >= CONNECTIONS)
        })?;
        // The holder sends each new list twice.
        pause(START_UP);

        show("processor time");
        let costs = costs(&site, ip)?;
        if waiting()? != CONNECTIONS {
            let what = "connections were cut before the power loss".to_owned();
            return Err(Error::Answer { what, text: site.daemons[HOLDER].log() });
        }

        show("power loss");
        let lost = site.holder.power_loss()?;
        pause(TOLD_WITHIN.saturating_sub(Stamp::now().since(lost)));
        Ok((costs, waiting()?))
    })
}

#[derive(Default)]
struct Costs {
    cpu: Vec<f64>,
    rss: Vec<f64>,
}

fn costs(site: &Site, ip: IpAddr) -> Result<Costs> {
    let (listener, pids) = (listen(site, ip)?, tree(site.daemons[HOLDER].pid()));
    run_in(site.client.namespace(), || {
        let (mut costs, mut open) = (Costs::default(), Vec::new());
        // The holder lists its connections only every few seconds, which a short window could miss.
        let (before, began) = (Usage::of(&pids), Stamp::now());
        for _ in 0..REPETITIONS {
            for _ in 0..NEW {
                open.push(connect(&listener).map_err(Error::io("open a further connection"))?);
                pause(EVERY);
            }
            costs.rss.push(number(Usage::of(&pids).rss_kib) * 1024.0 / 1e6);
        }
        let (after, time) = (Usage::of(&pids), Stamp::now().since(began));
        costs.cpu.push(100.0 * after.cpu.saturating_sub(before.cpu).div_duration_f64(time));

        Ok(costs)
    })
}

/// A thread that keeps connections open until this is dropped. It has its own table of files,
/// because the limit of open files applies to each table.
struct Batch {
    questions: SyncSender<()>,
    answers: Receiver<Result<u64>>,
}

impl Batch {
    fn open<'a>(scope: &'a Scope<'a, '_>, site: &'a Site, ip: IpAddr) -> Result<Self> {
        let ((questions, asked), (answer, answers)) = (sync_channel(1), sync_channel(1));
        scope.spawn(move || match connect_batch(site, ip) {
            Ok(all) => asked.iter().try_for_each(|()| {
                answer.send(Ok(all.iter().map(|[client, _]| u64::from(waits(client))).sum()))
            }),
            Err(error) => answer.send(Err(error)),
        });
        let batch = Self { questions, answers };
        batch.waiting().map(|_| batch)
    }

    /// The number of clients that still wait for an answer.
    fn waiting(&self) -> Result<u64> {
        // A thread that has ended has left its error as the answer.
        let _ = self.questions.send(());
        self.answers.recv().map_err(io::Error::other).map_err(Error::io("count the clients"))?
    }
}

fn connect_batch(site: &Site, ip: IpAddr) -> Result<Vec<[TcpStream; 2]>> {
    unshare(CloneFlags::CLONE_FILES).map_err(Error::errno("get a table of files"))?;
    let listener = listen(site, ip)?;
    run_in(site.client.namespace(), || {
        let all: io::Result<_> = (0..BATCH).map(|_| connect(&listener)).collect();
        all.map_err(Error::io(format!("open {BATCH} connections to {ip}")))
    })
}

fn listen(site: &Site, ip: IpAddr) -> Result<TcpListener> {
    let bind = || TcpListener::bind((ip, 0)).map_err(Error::io(format!("listen at {ip}")));
    run_in(site.holder.namespace(), bind)
}

/// Returns the client's end and the server's. Neither stays in the kernel after it is closed.
fn connect(listener: &TcpListener) -> io::Result<[TcpStream; 2]> {
    let client = TcpStream::connect_timeout(&listener.local_addr()?, Duration::from_secs(5))?;
    client.set_nonblocking(true)?;
    let ends = [client, listener.accept()?.0];
    ends.iter().try_for_each(|end| SockRef::from(end).set_linger(Some(Duration::ZERO)))?;
    Ok(ends)
}

fn waits(client: &TcpStream) -> bool {
    client.peek(&mut [0]).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
}
