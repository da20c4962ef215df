//! Clients that use the database through the address. They record what they get, and when.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tokio_postgres::config::SslMode;
use tokio_postgres::{Client, NoTls, SimpleQueryMessage};

use crate::netns::run_in;
use crate::support::worker::{Stop, Worker};
use crate::three_nodes::VIP;
use crate::{Answer, Error, Gap, Host, Result, Stamp, Timeline, wait_until};

/// Ports of HAProxy for the primary and for the replicas.
const WRITES: u16 = 5000;
const READS: u16 = 5001;
/// The time between two requests.
const EVERY: Duration = Duration::from_millis(50);
/// A client gives up after this time. The clients that wait do not.
const PATIENCE: Duration = Duration::from_secs(1);
/// Number of clients that only keep a connection.
const KEPT: usize = 10;
/// How long the queries of the waiting client take.
const QUERY: Duration = Duration::from_secs(1);
/// The table for the writes.
pub(super) const TABLE: &str = "CREATE TABLE IF NOT EXISTS acceptance (n bigint PRIMARY KEY)";

/// What a client did successfully.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// A write through a connection of its own.
    NewWrite,
    /// A write through a connection that stays open.
    KeptWrite,
    /// A read through a connection of its own.
    Read,
    /// A request while the client had its lock.
    Locked,
}

/// A query without a time limit.
#[derive(Clone, Copy, Debug)]
struct Wait {
    sent: Stamp,
    /// When its client got an answer or an error.
    ended: Option<Stamp>,
    failed: bool,
}

#[derive(Debug, Default)]
struct Notes {
    answers: BTreeMap<Kind, Vec<Stamp>>,
    waits: Vec<Wait>,
    /// When a connection ended that its client wanted to keep.
    cuts: Vec<Stamp>,
    /// The confirmed writes.
    written: BTreeSet<u64>,
}

/// All clients. They end when this is dropped.
#[derive(Debug)]
pub(super) struct Clients {
    _worker: Worker,
    notes: Arc<Mutex<Notes>>,
}

/// What all clients share.
#[derive(Clone, Debug)]
struct Shared {
    password: Arc<str>,
    notes: Arc<Mutex<Notes>>,
    next: Arc<AtomicU64>,
    /// The lock of this run. An earlier run may have left a session that still has its lock.
    lock: u64,
}

impl Clients {
    /// Starts them on `host`, and waits until each has had an answer. That takes a second, so
    /// the other load balancers know all connections by then.
    pub(super) fn start(host: &Host, password: &str) -> Result<Self> {
        let notes = Arc::<Mutex<Notes>>::default();
        let now = Stamp::now().nanos();
        let shared = Shared {
            password: password.into(),
            notes: Arc::clone(&notes),
            next: Arc::new(AtomicU64::new(now)),
            lock: now / 1_000_000,
        };
        let namespace = host.namespace().to_owned();
        let worker = Worker::start("clients", move |stop| {
            if let Err(error) = run_in(&namespace, || shared.run(&stop)) {
                eprintln!("the clients: {error}");
            }
        })?;
        let clients = Self { _worker: worker, notes };
        let kinds = [Kind::NewWrite, Kind::KeptWrite, Kind::Read, Kind::Locked];
        wait_until("answers for all clients", Duration::from_secs(20), || {
            let notes = clients.notes();
            Ok(kinds.iter().all(|kind| notes.answers.contains_key(kind)) && notes.waits.len() > 1)
        })?;
        Ok(clients)
    }

    /// Whether the last answer of this kind is fresh.
    pub(super) fn is_served(&self, kind: Kind) -> bool {
        let notes = self.notes();
        let last = notes.answers.get(&kind).and_then(|all| all.last());
        last.is_some_and(|last| Stamp::now().since(*last) < 4 * EVERY)
    }

    /// The longest time without an answer that ended after `fault`.
    pub(super) fn gap(&self, kind: Kind, fault: Stamp) -> Gap {
        self.timeline(kind).outage_after(fault)
    }

    /// The longest time without an answer that began after `from`.
    pub(super) fn later_gap(&self, kind: Kind, from: Stamp) -> Duration {
        let gaps = self.timeline(kind).gaps();
        gaps.iter().filter(|gap| gap.from >= from).map(Gap::length).max().unwrap_or_default()
    }

    fn timeline(&self, kind: Kind) -> Timeline {
        let mut all = self.notes().answers.get(&kind).cloned().unwrap_or_default();
        all.sort_unstable();
        let answer = |at: Stamp| Answer { sent: at, at, host: String::new() };
        let answers: Vec<_> = all.into_iter().map(answer).collect();
        let from = answers.first().map_or_else(Stamp::now, |first| first.at);
        Timeline { from, to: Stamp::now(), asked: answers.len(), answers }
    }

    /// How long after `fault` a client without a time limit still waited for an answer that could
    /// not come. `false` if it is still waiting.
    pub(super) fn stuck(&self, fault: Stamp) -> (Duration, bool) {
        let now = Stamp::now();
        let late = |wait: &Wait| {
            let ended = wait.ended.unwrap_or(now);
            let was_answered = !wait.failed && ended.since(wait.sent) < QUERY + PATIENCE;
            if ended < fault || was_answered {
                Duration::ZERO
            } else {
                ended.since(fault.max(wait.sent))
            }
        };
        let notes = self.notes();
        let longest = notes.waits.iter().max_by_key(|wait| late(wait));
        longest.map_or((Duration::ZERO, true), |wait| {
            let time = late(wait);
            (time, time.is_zero() || wait.ended.is_some())
        })
    }

    /// How many connections ended after `fault` although their clients wanted to keep them.
    pub(super) fn cuts(&self, fault: Stamp) -> usize {
        self.notes().cuts.iter().filter(|at| **at >= fault).count()
    }

    /// The numbers of the confirmed writes.
    pub(super) fn written(&self) -> BTreeSet<u64> {
        self.notes().written.clone()
    }

    fn notes(&self) -> MutexGuard<'_, Notes> {
        self.notes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Shared {
    fn run(self, stop: &Stop) -> Result {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.map_err(Error::io("start the clients"))?.block_on(async {
            let mut clients = JoinSet::new();
            clients.spawn(self.clone().use_new_connections(Kind::NewWrite));
            clients.spawn(self.clone().use_new_connections(Kind::Read));
            clients.spawn(self.clone().write_on_one_connection());
            clients.spawn(self.clone().wait_without_limit());
            clients.spawn(self.clone().hold_lock());
            for _ in 0..KEPT {
                clients.spawn(self.clone().keep_connection());
            }
            while !stop.asked() {
                sleep(EVERY).await;
            }
        });
        Ok(())
    }

    fn notes(&self) -> MutexGuard<'_, Notes> {
        self.notes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn note(&self, kind: Kind) {
        self.notes().answers.entry(kind).or_default().push(Stamp::now());
    }

    /// Waits until a connection is open.
    async fn connect(&self, port: u16) -> Client {
        loop {
            if let Some(client) = self.try_connect(port).await {
                return client;
            }
            sleep(EVERY).await;
        }
    }

    async fn try_connect(&self, port: u16) -> Option<Client> {
        let mut config = tokio_postgres::Config::new();
        config.host(VIP.to_string()).port(port).user("app").dbname("app");
        config.password(self.password.as_bytes()).ssl_mode(SslMode::Disable);
        let (client, connection) = timeout(PATIENCE, config.connect(NoTls)).await.ok()?.ok()?;
        // The task ends with the client.
        tokio::spawn(connection);
        Some(client)
    }

    async fn write(&self, client: &Client) -> Option<()> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let statement = format!("INSERT INTO acceptance VALUES ({number})");
        timeout(PATIENCE, client.simple_query(&statement)).await.ok()?.ok()?;
        self.notes().written.insert(number);
        Some(())
    }

    /// Opens a connection for each request. The next one does not wait for the last.
    async fn use_new_connections(self, kind: Kind) {
        let mut ticks = interval(EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut requests = JoinSet::new();
        loop {
            ticks.tick().await;
            while requests.try_join_next().is_some() {}
            let this = self.clone();
            requests.spawn(async move {
                let port = if kind == Kind::Read { READS } else { WRITES };
                let client = this.try_connect(port).await?;
                if kind == Kind::Read {
                    timeout(PATIENCE, client.simple_query("SELECT 1")).await.ok()?.ok()?;
                } else {
                    this.write(&client).await?;
                }
                this.note(kind);
                Some(())
            });
        }
    }

    async fn write_on_one_connection(self) {
        loop {
            let client = self.connect(WRITES).await;
            while self.write(&client).await.is_some() {
                self.note(Kind::KeptWrite);
                sleep(EVERY).await;
            }
            self.notes().cuts.push(Stamp::now());
        }
    }

    async fn keep_connection(self) {
        loop {
            let client = self.connect(WRITES).await;
            while let Ok(Ok(_)) = timeout(PATIENCE, client.simple_query("SELECT 1")).await {
                sleep(10 * EVERY).await;
            }
            self.notes().cuts.push(Stamp::now());
        }
    }

    async fn wait_without_limit(self) {
        let statement = format!("SELECT pg_sleep({})", QUERY.as_secs_f64());
        loop {
            let client = self.connect(WRITES).await;
            loop {
                let wait = Wait { sent: Stamp::now(), ended: None, failed: false };
                self.notes().waits.push(wait);
                let failed = client.simple_query(&statement).await.is_err();
                let ended = Some(Stamp::now());
                if let Some(wait) = self.notes().waits.last_mut() {
                    (wait.ended, wait.failed) = (ended, failed);
                }
                if failed {
                    break;
                }
            }
            self.notes().cuts.push(Stamp::now());
        }
    }

    /// Gets a lock and keeps it. After a lost connection, it waits until the lock is free.
    async fn hold_lock(self) {
        let statement = format!("SELECT pg_try_advisory_lock({})", self.lock);
        loop {
            let client = self.connect(WRITES).await;
            while let Ok(Ok(rows)) = timeout(PATIENCE, client.simple_query(&statement)).await {
                let has_lock = rows.iter().any(
                    |row| matches!(row, SimpleQueryMessage::Row(row) if row.get(0) == Some("t")),
                );
                if has_lock {
                    self.note(Kind::Locked);
                }
                sleep(EVERY).await;
            }
            self.notes().cuts.push(Stamp::now());
        }
    }
}
