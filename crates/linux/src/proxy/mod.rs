//! Controls the proxies: systemd units over D-Bus, and commands that vipd runs itself.
//!
//! Each proxy has one task on the service runtime, which reports to all groups that name it.
//! Giving an order never blocks. The latest order
//! wins; the answer to it also answers earlier orders that are still open.
//!
//! | order | answer | at the latest after |
//! |---|---|---|
//! | `Start` | `Running` or `Failed` | `start_timeout` + [`GRACE`] |
//! | `Stop` | `Stopped` or `Stuck` | `stop_timeout` + 2 × [`GRACE`] |
//! | `Kill` | `Stopped` or `Stuck` | 2 × [`GRACE`] and a bit |
//! | `Watch` | the current state | at once; `Unknown` if it cannot be read |
//!
//! An order that goes through the [root helper](crate::process::root) may take its time limit longer.
//!
//! Between answers, every change is reported once. `Unwatch` stops the reports but does not touch
//! the proxy: an earlier `Stop` is still carried out.

mod command;
pub mod unit;

use std::collections::BTreeSet;
use std::pin::Pin;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use vipd_data::event::{ProxyEvent, ProxyOrder};
use vipd_formats::config::{Proxy, ProxyKind, Run};
use vipd_formats::types::GroupId;

pub use unit::{Bus, Unmanageable, may_manage, why_not_startable, without_process};

/// How long an answer may take beyond its limit: for one call to a bus that does not answer, or
/// until a killed process is gone.
pub(crate) const GRACE: Duration = Duration::from_secs(1);

/// `systemctl reload` returns up to this long before the old workers of a proxy have given way.
pub const RELOAD_TIME: Duration = Duration::from_secs(3);

/// How long a proxy has to end after SIGTERM before it is killed, for the order `Kill`.
const KILL_GRACE: Duration = Duration::from_millis(100);

/// Receives [`ProxyEvent`]s with the index of their group.
pub type Events = mpsc::Sender<(GroupId, ProxyEvent)>;

/// Carries out [`ProxyOrder`]s, with one task for each proxy.
///
/// [`Supervisor::shutdown`] stops all commands cleanly; dropping the supervisor kills
/// them. Neither affects units.
#[derive(Debug)]
pub struct Supervisor {
    bus: Bus,
    events: Events,
    runtime: Handle,
    workers: Vec<Worker>,
}

impl Supervisor {
    /// Creates a supervisor on the current runtime that uses systemd on the system bus.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn new(events: Events) -> Self {
        Self::with_bus(events, Bus::System)
    }

    /// Creates a supervisor that uses systemd on `bus`.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn with_bus(events: Events, bus: Bus) -> Self {
        Self { bus, events, runtime: Handle::current(), workers: Vec::new() }
    }

    /// Gives an order to the task of `group`, without blocking.
    ///
    /// If `proxy` is not the same as before, it replaces the old one. An old unit is left as it is;
    /// an old command is stopped first, because nothing else could stop it later.
    pub fn order(&mut self, group: GroupId, proxy: &Proxy, order: ProxyOrder) {
        let previous = self.leave_other_proxy(group, proxy);

        let may_share = proxy.unit().is_some() && proxy.run == Run::Always;
        let own = self.workers.iter().position(|worker| worker.groups.contains(&group));
        let shared = self.workers.iter().position(|worker| may_share && worker.what == proxy.what);
        let place = own.or(shared).unwrap_or(self.workers.len());
        if place == self.workers.len() {
            self.workers.push(self.spawn(group, proxy, previous));
        } else if let Some(previous) = previous {
            self.runtime.spawn(previous.finished());
        }

        let worker = &mut self.workers[place];
        worker.groups.insert(group);
        worker.latest.send_modify(|latest| latest.apply(group, proxy, order));
    }

    /// Takes a group from the task of its former proxy. Returns that task if no group is left for it.
    fn leave_other_proxy(&mut self, group: GroupId, proxy: &Proxy) -> Option<Task> {
        let is_former =
            |worker: &Worker| worker.groups.contains(&group) && worker.what != proxy.what;
        let place = self.workers.iter().position(is_former)?;

        let worker = &mut self.workers[place];
        worker.groups.remove(&group);
        if worker.groups.is_empty() {
            return Some(self.workers.remove(place).retire());
        }
        worker.latest.send_modify(|latest| latest.watchers.retain(|other| *other != group));
        None
    }

    /// Stops every command within its time limit. Units keep running.
    pub async fn shutdown(mut self) {
        let ends: Vec<_> =
            std::mem::take(&mut self.workers).into_iter().map(Worker::retire).collect();
        for end in ends {
            end.finished().await;
        }
    }

    fn spawn(&self, group: GroupId, proxy: &Proxy, previous: Option<Task>) -> Worker {
        let (latest, rx) = watch::channel(LatestOrders::new(proxy));
        let orders = Orders { rx: rx.clone(), watches: 0, targets: 0 };
        let report = Report {
            first_group: group,
            orders: rx,
            events: self.events.clone(),
            last_reported: None,
            muted: true,
        };
        let bus = self.bus.clone();
        let what = proxy.what.clone();
        let task = self.runtime.spawn(async move {
            if let Some(previous) = previous {
                previous.finished().await;
            }
            match what {
                ProxyKind::Unit(name) => Box::pin(unit::run(bus, name, orders, report)).await,
                ProxyKind::Command { argv, user } => {
                    command::run(argv, user, orders, report).await;
                }
            }
        });
        Worker { what: proxy.what.clone(), groups: BTreeSet::new(), latest, task: Task(task) }
    }
}

#[derive(Debug)]
struct Worker {
    what: ProxyKind,
    groups: BTreeSet<GroupId>,
    latest: watch::Sender<LatestOrders>,
    task: Task,
}

impl Worker {
    /// Asks the task to end without further reports. The caller may wait for that.
    fn retire(self) -> Task {
        self.latest.send_modify(|w| (w.retired, w.watchers) = (true, BTreeSet::new()));
        self.task
    }
}

/// A task that is aborted when its handle is dropped.
#[derive(Debug)]
struct Task(JoinHandle<()>);

impl Task {
    async fn finished(mut self) {
        if let Err(error) = (&mut self.0).await {
            tracing::error!(
                "vipd failed to supervise a proxy: {error}. The proxy may still run. Restart \
                 vipd, and report this bug"
            );
        }
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The orders so far, reduced to what still matters. Its size does not grow with their number.
#[derive(Clone, Debug)]
struct LatestOrders {
    settings: Settings,
    /// The groups that get reports.
    watchers: BTreeSet<GroupId>,
    watches: u64,
    target: Target,
    targets: u64,
    retired: bool,
}

impl LatestOrders {
    fn new(proxy: &Proxy) -> Self {
        Self {
            settings: Settings::of(proxy),
            watchers: BTreeSet::new(),
            watches: 0,
            target: Target::Stop,
            targets: 0,
            retired: false,
        }
    }

    fn apply(&mut self, group: GroupId, proxy: &Proxy, order: ProxyOrder) {
        self.settings = Settings::of(proxy);
        self.watchers.insert(group);
        match order {
            ProxyOrder::Watch => self.watches += 1,
            ProxyOrder::Start => (self.target, self.targets) = (Target::Start, self.targets + 1),
            ProxyOrder::Stop => (self.target, self.targets) = (Target::Stop, self.targets + 1),
            ProxyOrder::Kill => {
                self.settings.stop = self.settings.stop.min(KILL_GRACE);
                (self.target, self.targets) = (Target::Stop, self.targets + 1);
            }
            ProxyOrder::Unwatch => self.watchers.retain(|other| *other != group),
        }
    }
}

/// The state that a proxy should reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Target {
    Start,
    Stop,
}

/// The settings of a proxy that its task needs.
#[derive(Clone, Copy, Debug)]
struct Settings {
    start: Duration,
    stop: Duration,
    /// Whether the proxy runs only on the host with the addresses.
    active_only: bool,
}

impl Settings {
    fn of(proxy: &Proxy) -> Self {
        Self {
            start: proxy.start_timeout,
            stop: proxy.stop_timeout,
            active_only: proxy.run == Run::Active,
        }
    }
}

/// What changed since the last call of [`Orders::next`].
#[derive(Clone, Copy, Debug)]
struct Request {
    /// Report the current state.
    watch: bool,
    /// Whether to report at all.
    watched: bool,
    /// Start or stop the proxy.
    target: Option<Target>,
    settings: Settings,
    /// End the task.
    retired: bool,
}

/// The receiving end of a group's orders.
#[derive(Debug)]
struct Orders {
    rx: watch::Receiver<LatestOrders>,
    watches: u64,
    targets: u64,
}

impl Orders {
    /// Waits for a change. Cancelling loses nothing.
    async fn next(&mut self) -> Request {
        let is_closed = self.rx.changed().await.is_err();
        let latest = self.rx.borrow_and_update();
        let request = Request {
            watch: latest.watches != self.watches,
            watched: !latest.watchers.is_empty(),
            target: (latest.targets != self.targets).then_some(latest.target),
            settings: latest.settings,
            retired: latest.retired || is_closed,
        };
        (self.watches, self.targets) = (latest.watches, latest.targets);
        request
    }
}

/// Reports the state of one proxy to the core.
#[derive(Debug)]
struct Report {
    /// For the log of a command, which has no other group.
    first_group: GroupId,
    orders: watch::Receiver<LatestOrders>,
    events: Events,
    last_reported: Option<ProxyEvent>,
    muted: bool,
}

impl Report {
    /// Reports a state, unless it was the last one reported.
    async fn state(&mut self, event: ProxyEvent) {
        use ProxyEvent::Stopped;
        // The same end may be described in two ways; the first one is enough.
        let again = matches!((&self.last_reported, &event), (Some(Stopped { .. }), Stopped { .. }));
        if !again && self.last_reported.as_ref() != Some(&event) {
            self.answer(event).await;
        }
    }

    /// Reports a state in answer to an order, even if it was reported before.
    async fn answer(&mut self, event: ProxyEvent) {
        self.last_reported = Some(event.clone());
        self.notice(event).await;
    }

    /// Reports something other than a state.
    async fn notice(&self, event: ProxyEvent) {
        if self.muted {
            return;
        }

        let watchers = self.orders.borrow().watchers.clone();
        for group in watchers {
            tracing::debug!(%group, ?event, "proxy");
            // Without a receiver, the daemon is ending.
            let _ = self.events.send((group, event.clone())).await;
        }
    }
}

/// A moment in the future, or never.
#[derive(Debug)]
struct Deadline(Option<Pin<Box<tokio::time::Sleep>>>);

impl Deadline {
    const NEVER: Self = Self(None);

    fn after(time: Duration) -> Self {
        Self(Some(Box::pin(tokio::time::sleep(time))))
    }

    /// Waits for the moment. May be cancelled and called again until then.
    async fn wait(&mut self) {
        match &mut self.0 {
            Some(sleep) => sleep.as_mut().await,
            None => std::future::pending().await,
        }
    }
}

fn boxed(text: impl AsRef<str>) -> Box<str> {
    Box::from(text.as_ref())
}
