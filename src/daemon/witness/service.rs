//! The service runtime of a witness: one API, one reload and one systemd unit for all its clusters.

use std::cell::Cell;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use futures_util::future::{join_all, select_all, try_join_all};
use jiff::Timestamp;
use tokio::runtime::Runtime;
use tokio::sync::oneshot;
use vipd_data::event::Event;
use vipd_data::message::{self, Words};
use vipd_data::status::{Condition, Status};
use vipd_formats::backoff::Backoff;
use vipd_linux::lock;
use vipd_linux::state::events::EventLog;
use vipd_linux::system::notify;

use crate::api::access::Access;
use crate::api::server::Server;
use crate::api::{Backend, ReloadError, ReloadReport, Unavailable};
use crate::daemon::mailbox::inbox::{self, ANSWER, Inbox};
use crate::daemon::tasks::{clocks, reload};
use crate::setup::instance::Instance;
use crate::setup::options::StartError;
use crate::setup::startup::{SignalRequest, Signals};
use crate::setup::waiting::{RELOAD, blocking};

use super::cluster::Cluster;
use super::{Files, Loaded, Options, Refusal, load};

/// The first and the longest pause before a file that cannot be used is read again.
const PAUSES: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));

struct Service {
    options: Options,
    /// There is at least one.
    clusters: Vec<Cluster>,
    events: Arc<EventLog>,
    /// One reload at a time: the files that were read last are those in force.
    reloading: tokio::sync::Mutex<()>,
    /// The files that cannot be used, and why.
    bad: Mutex<Vec<(PathBuf, Refusal)>>,
}

/// Votes until it is told to stop; returns whether it ended cleanly. `restart_wanted` is set if
/// the witness must be started again to use a repaired file. A restart loses no vote.
///
/// # Errors
/// The witness could not start.
pub(in crate::daemon) fn run(
    options: Options,
    Files { good, bad }: Files,
    runtime: &Runtime,
    signals: Signals,
    restart_wanted: &Cell<bool>,
) -> Result<bool, StartError> {
    let members: Vec<_> = good.iter().map(|l| (l.config.cluster.as_str(), l.name())).collect();
    let _instance = Instance::claim(&options.runtime_dir, &members)?;
    let events = EventLog::new(members.first().map_or("", |(_, name)| name), Timestamp::now());
    for (_, refusal) in &bad {
        tracing::error!("{}", Words::from(message::File::RefusedByWitness(refusal)).text());
    }
    for loaded in good.iter().filter(|loaded| !loaded.warnings.is_empty()) {
        tracing::warn!("{}", loaded.warnings);
    }
    let mut threads = Threads(Vec::new());
    let mut clusters = Vec::new();
    for loaded in good {
        let (cluster, thread) = Cluster::start(&options, loaded)?;
        threads.0.push((cluster.inbox.clone(), thread));
        clusters.push(cluster);
    }
    let (reloading, bad) = (tokio::sync::Mutex::new(()), Mutex::new(bad));
    let service = Arc::new(Service { options, clusters, events: events.into(), reloading, bad });
    let end = runtime.block_on(service.run(signals));
    restart_wanted.set(end == End::Again);
    Ok(end != End::Failed)
}

/// The core threads. They end when this is dropped, so that none votes after the instance is free.
struct Threads(Vec<(Inbox, JoinHandle<()>)>);

impl Drop for Threads {
    fn drop(&mut self) {
        for (inbox, thread) in self.0.drain(..) {
            inbox.report_blocking(Event::Restart);
            // A panic is in the log.
            let _ = thread.join();
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    /// A signal, and whether it was one to stop.
    Signal { is_stop: bool },
    /// A file was repaired.
    Again,
    /// A core thread has panicked.
    Failed,
}

impl Service {
    async fn run(self: Arc<Self>, signals: Signals) -> End {
        let server = Server::bind(&self.options.socket, Access::of_a_witness());
        let (stop_server, stopped) = oneshot::channel::<()>();
        let api = tokio::spawn(server.run(Arc::clone(&self), async {
            // The channel closes or delivers: both mean stop.
            let _ = stopped.await;
        }));
        let inboxes: Vec<_> = self.clusters.iter().map(|cluster| cluster.inbox.clone()).collect();
        let started = join_all(inboxes.iter().map(Inbox::has_started)).await;
        if !started.contains(&false) {
            let names: Vec<_> = self.clusters.iter().map(|cluster| cluster.name.as_str()).collect();
            tracing::info!(clusters = names.join(", "), "this witness has started to vote");
            notify::ready("voting");
        }
        let this = Arc::clone(&self);
        let patience =
            move || this.clusters.iter().map(Cluster::patience).max().unwrap_or_default();
        tokio::spawn(inbox::notify_watchdog(inboxes, patience));
        let this = Arc::clone(&self);
        let report = move |note| {
            this.events.append(Timestamp::now(), note);
        };
        tokio::spawn(clocks::watch(|| true, report));
        let clusters = self.clusters.iter().map(|cluster| Box::pin(cluster.serve(&self.events)));
        let end = tokio::select! {
            is_stop = self.handle_signals(signals) => End::Signal { is_stop },
            () = self.repaired() => End::Again,
            _ = select_all(clusters) => End::Failed,
        };
        if end == (End::Signal { is_stop: true }) {
            // One core thread may end long before another.
            tokio::spawn(notify::stay_alive());
            // To lend its vote, a core thread needs the disk.
            let stop = async |cluster: &Cluster| {
                cluster.inbox.report(Event::Stop).await;
                cluster.serve(&self.events).await;
            };
            join_all(self.clusters.iter().map(stop)).await;
        }
        drop(stop_server);
        let _ = tokio::time::timeout(ANSWER, api).await;
        end
    }

    /// Returns when a file that could not be used at the start can be used.
    async fn repaired(&self) {
        let is_new = |new: &Loaded| self.clusters.iter().all(|old| old.file.path() != new.path);
        // A reload may have found the file repaired, and reported that it has no mistakes.
        let is_missing = self.clusters.len() < self.options.files.len();
        for pause in PAUSES.pauses() {
            tokio::time::sleep(pause).await;
            if !is_missing && lock(&self.bad).is_empty() {
                continue;
            }
            let options = self.options.clone();
            let loaded = tokio::task::spawn_blocking(move || load(&options)).await;
            let Ok(Ok(Files { good, bad })) = loaded else { continue };
            *lock(&self.bad) = bad;
            if good.iter().any(is_new) {
                break;
            }
        }
        tracing::info!(
            "a configuration file was repaired, so this witness restarts by itself to vote in \
             that cluster"
        );
    }

    /// Handles signals until one ends the witness. Returns false if it announces a restart.
    async fn handle_signals(self: &Arc<Self>, mut signals: Signals) -> bool {
        let is_stop = loop {
            match signals.next().await {
                SignalRequest::Reload => {}
                SignalRequest::Stop(_) => break true,
                SignalRequest::Leave(_) => break false,
            }
            // Do not wait here: the disk may not answer. The log shows the outcome.
            let service = Arc::clone(self);
            drop(tokio::spawn(async move { service.reload(false).await }));
        };
        tracing::info!("this witness is stopping, so its clusters have one voter less");
        notify::stopping("stopping");
        is_stop
    }

    /// Reloads the files that are valid.
    async fn try_reload(&self, force: bool) -> Result<ReloadReport, ReloadError> {
        let options = self.options.clone();
        let files = blocking(RELOAD, move || load(&options)).await;
        let files = files.map_err(|error| ReloadError::Refused(error.to_string()))?;
        let Files { good, bad } = files.map_err(|why| ReloadError::Refused(why.to_string()))?;
        let warnings: String = good.iter().map(|loaded| loaded.warnings.as_str()).collect();
        let (mut changes, mut refused) = (Vec::new(), Vec::new());
        for loaded in good {
            let cluster = self.clusters.iter().find(|cluster| cluster.file.path() == loaded.path);
            let Some(cluster) = cluster else { continue };
            match cluster.reload(loaded, force).await {
                Err(ReloadError::Refused(why)) => refused.push(why),
                reloaded => changes.extend(reloaded?),
            }
        }
        if !warnings.is_empty() {
            tracing::warn!("{warnings}");
        }
        refused.extend(bad.iter().map(|(_, why)| why.to_string()));
        *lock(&self.bad) = bad;
        if refused.is_empty() {
            return Ok(ReloadReport { changes, warnings });
        }
        refused.push("the other files were reloaded".to_owned());
        Err(ReloadError::Refused(refused.join("\n")))
    }
}

impl Backend for Service {
    async fn status(&self) -> Result<Status, Unavailable> {
        let mut all = try_join_all(self.clusters.iter().map(Cluster::status)).await?.into_iter();
        let mut status = all.next().unwrap_or_default();
        status.further = all.collect();
        for (_, why) in lock(&self.bad).iter() {
            let fact = message::File::RefusedByWitness(why);
            status.conditions.push(Condition::new(status.started, fact));
        }
        Ok(status)
    }

    async fn reload(&self, force: bool) -> Result<ReloadReport, ReloadError> {
        let _one = self.reloading.lock().await;
        reload::logged("voting", self.try_reload(force)).await
    }

    fn events(&self) -> &EventLog {
        &self.events
    }
}
