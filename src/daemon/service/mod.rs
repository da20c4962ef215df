//! The service runtime: API, proxies, signals, the configuration file, logs, systemd.

use std::future::Future;
use std::sync::{Arc, OnceLock, PoisonError};
use std::time::Duration;

use jiff::Timestamp;
use tokio::sync::{Mutex, mpsc, oneshot, watch};

use crate::api::server::Server;
use crate::api::web::metrics::Takeovers;
use crate::api::web::{self, Listen};
use crate::api::{
    ApplyReport, ApplyRequest, Backend, Connections, FenceOrder, FileOfHost, HookReport,
    Invitation, MoveReport, ReloadError, ReloadReport, Unavailable,
};
use crate::config::edit::Edit;
use crate::config::{self, Config};
use crate::core::hook::State;
use crate::core::model::event::{Action, Event, ProxyEvent};
use crate::core::model::message::{self, Name};
use crate::core::model::status::{Condition, Note, Status};
use crate::core::requests::decisions::{DecisionReport, DecisionRequest};
use crate::core::requests::moving::{check_drill, check_move, describe_failure};
use crate::core::requests::reloading::check_reload;
use crate::daemon::kernel::gatekeeper;
use crate::daemon::mailbox::client_events::ClientEvent;
use crate::daemon::mailbox::inbox::{self, ANSWER, Inbox};
use crate::daemon::mailbox::messages::{Input, NewConfig, Output};
use crate::daemon::rollout::cluster_files::{ClusterFiles, InForce};
use crate::daemon::rollout::joining::Tokens;
use crate::daemon::setup::instance::{self, Instance};
use crate::daemon::setup::load::{Loaded, load};
use crate::daemon::setup::options::Options;
use crate::daemon::setup::startup::{SignalRequest, Signals};
use crate::daemon::setup::waiting::{RELOAD, backoff, blocking};
use crate::daemon::state::decisions::DecisionStore;
use crate::daemon::state::file_on_disk::{FileOnDisk, Version};
use crate::daemon::state::history_files::HistoryFiles;
use crate::daemon::state::membership_file::MembershipFile;
use crate::daemon::state::state_dir::StateDir;
use crate::daemon::state::vote_file::VoteFile;
use crate::daemon::tasks::checks::Checks;
use crate::daemon::tasks::connections::ClientConnections;
use crate::daemon::tasks::fencing::Fencing;
use crate::daemon::tasks::hooks::Hooks;
use crate::daemon::tasks::host_shutdown::HostShutdown;
use crate::daemon::tasks::lookups::{list_neighbours, list_ports};
use crate::daemon::tasks::{clocks, stale_sessions, watchdog};
use crate::io::proxy::Supervisor;
use crate::io::state::events::{self, EventLog, Limiter};
use crate::io::system::{clock, notify, systemd_job};
use crate::types::{GateId, GroupId, Instant, VoterIx};

/// How long a move may take, and how often its progress is checked.
const MOVE_LIMIT: Duration = Duration::from_secs(3);
const CANNOT_STOP: &str = "vipd cannot stop, because its core thread hangs. Its addresses may \
    stay on this host. If it does not end, kill it and run `vipd --cleanup`";
const MOVE_LOOK: Duration = Duration::from_millis(10);
/// After the move, how many more times to check for the length of the interruption.
const MOVE_LOOKS_FOR_GAP: u128 = 60;
/// The first and the longest pause between attempts to open the kernel's gate.
const GATE_PAUSES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(5));
/// Reports of proxies that may wait.
const PROXY_EVENTS: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    /// Everything was given up.
    Clean,
    /// Not everything could be given up in time, or the core thread died.
    Failed,
    /// Everything is left to the next run.
    Left,
}

pub(super) struct Service {
    pub(super) options: Options,
    pub(super) node: String,
    instance: Instance,
    state: Arc<StateDir>,
    membership_file: Arc<MembershipFile>,
    /// Empty while there is no gate, to which votes are bound.
    vote_file: OnceLock<VoteFile>,
    pub(super) inbox: Inbox,
    pub(super) events: Arc<EventLog>,
    history: HistoryFiles,
    /// Limits events that packets of other hosts cause.
    limiter: std::sync::Mutex<Limiter>,
    hooks: Hooks,
    checks: Checks,
    /// The configuration in force.
    config: std::sync::Mutex<Arc<Config>>,
    /// The watchdog of the configuration in force.
    watchdog: watch::Sender<Option<config::Watchdog>>,
    /// Where to serve metrics and the status page.
    listen: watch::Sender<Option<Listen>>,
    listen_error: Arc<web::ListenFailure>,
    takeovers: Arc<Takeovers>,
    /// One reload at a time: the file that was read last is the one in force.
    reloading: Mutex<()>,
    file: FileOnDisk,
    pub(super) files: ClusterFiles,
    pub(super) tokens: Tokens,
    /// Why the last reload was refused, and when.
    refused: std::sync::Mutex<Option<(String, Instant)>>,
    pub(super) fencing: Fencing,
    clients: Arc<ClientConnections>,
    pub(super) decisions: Arc<DecisionStore>,
    /// Set once a shutdown of this host has been announced.
    host_shutdown: std::sync::Mutex<Option<HostShutdown>>,
}

impl Service {
    pub(super) fn new(
        options: Options,
        instance: Instance,
        (state, membership_file, vote_file): (Arc<StateDir>, Arc<MembershipFile>, Option<VoteFile>),
        (node, loaded): (&str, &Loaded),
        (inbox, decisions): (Inbox, Arc<DecisionStore>),
        (history, past): (HistoryFiles, Vec<events::Record>),
    ) -> Self {
        let fencing = Fencing::open(&options.runtime_dir, &options.state_dir);
        let events = Arc::new(EventLog::resume(node, Timestamp::now(), past));
        let hooks = Hooks::new(Arc::clone(&events), node);
        let config = &*loaded.config;
        let version = Version::new(&loaded.config, loaded.keys.as_ref());
        let in_force = InForce::new(&loaded.config, &loaded.text, loaded.keys.as_ref());
        Self {
            files: ClusterFiles::new(&options.state_dir, in_force),
            tokens: Tokens::default(),
            file: FileOnDisk::new(&options.config, version),
            fencing,
            clients: ClientConnections::new(inbox.clone()),
            decisions,
            node: node.to_owned(),
            options,
            instance,
            state,
            membership_file,
            vote_file: vote_file.map_or_else(OnceLock::new, OnceLock::from),
            checks: Checks::new(inbox.clone()),
            inbox,
            events,
            history,
            limiter: std::sync::Mutex::default(),
            hooks,
            config: std::sync::Mutex::new(Arc::clone(&loaded.config)),
            watchdog: watch::Sender::new(config.watchdog.clone()),
            listen: watch::Sender::new(Listen::new(config, node)),
            listen_error: Arc::default(),
            takeovers: Arc::default(),
            reloading: Mutex::new(()),
            refused: std::sync::Mutex::default(),
            host_shutdown: std::sync::Mutex::default(),
        }
    }

    pub(super) async fn ask<T>(
        &self,
        input: impl FnOnce(oneshot::Sender<T>) -> Input,
    ) -> Result<T, Unavailable> {
        self.inbox.ask(input).await
    }

    /// Runs until the core thread has ended; returns whether everything was given up or left as
    /// intended.
    pub(super) async fn run(
        self: Arc<Self>,
        (warnings, config): (&str, &Config),
        (server, signals): (Server, Signals),
        (outbox, client_events): (mpsc::Receiver<Output>, mpsc::Receiver<ClientEvent>),
    ) -> bool {
        if !warnings.is_empty() {
            tracing::warn!("{warnings}");
        }
        self.hooks.configure(config);
        self.checks.configure(config);
        if let Some(note) = watchdog::reset_note(&self.options.state_dir) {
            self.note(note);
        }
        let (proxies, reports) = mpsc::channel(PROXY_EVENTS);
        let supervisor = Supervisor::new(proxies);
        let (stop_server, stopped) = oneshot::channel::<()>();
        let api = tokio::spawn(server.run(Arc::new(ApiBackend(Arc::clone(&self))), async {
            // The channel closes or delivers: both mean stop.
            let _ = stopped.await;
        }));
        let web = web::serve(
            Arc::new(ApiBackend(Arc::clone(&self))),
            Arc::clone(&self.takeovers),
            Arc::clone(&self.listen_error),
            self.listen.subscribe(),
        );
        let web = tokio::spawn(web);
        let signals = tokio::spawn(Arc::clone(&self).handle_signals(signals));
        let alive = tokio::spawn(inbox::notify_watchdog(vec![self.inbox.clone()]));
        let clocks = tokio::spawn(Arc::clone(&self).clocks());
        let devices = tokio::spawn(Arc::clone(&self).check_devices());
        let retry = tokio::spawn(Arc::clone(&self.decisions).wait_for_unread(self.inbox.clone()));
        let proxy_events = tokio::spawn(forward_proxy_events(self.inbox.clone(), reports));
        let clients = tokio::spawn(Arc::clone(&self).share_connections(client_events));
        let votes = tokio::spawn(Arc::clone(&self).retry_vote_file());
        let shutdown = tokio::spawn(Arc::clone(&self).stop_before_host());
        let this = Arc::clone(&self);
        let file = tokio::spawn(async move {
            tokio::join!(this.file.watch(), this.membership_file.watch_disk(), this.state.watch());
        });
        let files = tokio::spawn(Arc::clone(&self).serve_files());
        let newer = tokio::spawn(Arc::clone(&self).follow_files());
        if self.ask(Input::Ping).await.is_ok() {
            notify::ready("running");
        }
        let watchdog = watchdog::keep(self.inbox.clone(), self.watchdog.subscribe());
        let watchdog = tokio::spawn(watchdog);
        let end = self.carry_out(outbox, supervisor).await;
        let tasks = [web, signals, alive, watchdog, clocks, devices];
        let more = [retry, proxy_events, clients, votes, shutdown, file, files, newer];
        tasks.into_iter().chain(more).for_each(|task| task.abort());
        drop(stop_server);
        if end == End::Left {
            // The lease runs out meanwhile, so do not wait for clients of the API.
            api.abort();
        }
        let _ = tokio::time::timeout(ANSWER, api).await;
        if end == End::Clean {
            instance::forget_addresses(&self.options.runtime_dir);
        }
        let shutdown = self.host_shutdown.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(shutdown) = shutdown {
            shutdown.wait_for_stop().await;
        }
        end != End::Failed
    }

    /// Records an event: in the log, in the history on disk, and for the hooks.
    pub(super) fn note(&self, note: Note) {
        let passed = self.limiter.lock().unwrap_or_else(PoisonError::into_inner).pass(note);
        let Some(note) = passed else { return };
        self.hooks.queue_event(&note);
        if let (Some(group), Some(moved)) = (&note.group, &note.moved)
            && moved.to == self.node
        {
            self.takeovers.add(group, moved);
        }
        let wall = Timestamp::now();
        let id = self.events.append(wall, note.clone());
        let record = events::Record { id, wall, node: self.node.clone(), note };
        self.fencing.store(&record);
        self.history.events.save(record);
    }

    /// The core's status, completed with what the service runtime knows.
    async fn status(&self) -> Result<Status, Unavailable> {
        let mut status = self.ask(Input::Status).await?;
        let (hooks, conditions) = self.hooks.status();
        status.hooks = hooks;
        status.conditions.extend(conditions);
        status.conditions.extend(self.decisions.conditions());
        status.conditions.extend(self.membership_file.conditions());
        status.conditions.extend(self.state.conditions());
        status.conditions.extend(self.history.conditions());
        status.conditions.extend(self.listen_error());
        status.conditions.extend(self.files.conditions());
        status.conditions.extend(self.refused().or_else(|| self.file.condition()));
        status.conditions.extend(self.vote_file.get().and_then(VoteFile::condition));
        self.fencing.complete(&mut status);
        self.clients.complete(&mut status);
        self.checks.complete(&mut status);
        Ok(status)
    }

    fn listen_error(&self) -> Option<Condition> {
        let (why, since) = self.listen_error.now()?;
        Some(Condition::new(since, message::Port::Http(&why)))
    }

    /// Carries out the orders of the core thread, until [`Action::Exit`].
    async fn carry_out(
        self: &Arc<Self>,
        mut outbox: mpsc::Receiver<Output>,
        mut supervisor: Supervisor,
    ) -> End {
        let mut clean = true;
        while let Some(output) = outbox.recv().await {
            match output {
                Output::Note(note) => {
                    clean &= note.kind != Name::StopTimedOut;
                    if note.kind == Name::Active || note.kind == Name::Backup {
                        let group = note.group.as_deref().unwrap_or_default();
                        notify::status(&format!("{group}: {}: {}", note.kind, note.text));
                    }
                    self.note(note);
                }
                Output::Proxy(group, proxy, order) => supervisor.order(group, &proxy, order),
                Output::ResetHost { why, reboots } => {
                    let dir = &self.options.state_dir;
                    if let Some(note) = watchdog::reset(dir, &why, reboots).await {
                        self.note(note);
                    }
                }
                Output::Work(Action::Exit { left: true }, _) => {
                    // This leaves the units as they are.
                    drop(supervisor);
                    return End::Left;
                }
                Output::Work(Action::Exit { left: false }, _) => {
                    tokio::join!(supervisor.shutdown(), self.hooks.end());
                    return if clean { End::Clean } else { End::Failed };
                }
                Output::Work(action, config) => self.begin(action, &config),
            }
        }
        // The core thread has panicked.
        End::Failed
    }

    /// Begins the work for an action. Its result, if it has one, goes to the core as an event.
    fn begin(self: &Arc<Self>, action: Action, config: &Config) {
        match action {
            Action::Fence { run, node, device, power, check_gateway } => {
                let Some(victim) = config.nodes.get(node.index()) else { return };
                let Some(device) = victim.fence.get(device.index()) else { return };
                let own = config.nodes.iter().find(|own| own.name == self.node);
                let check_gateway = own.map(|own| own.address).filter(|_| check_gateway);
                self.fence(
                    run,
                    victim.name.clone(),
                    Box::new(device.clone()),
                    (power, check_gateway),
                );
            }
            Action::SaveDecisions(all) => drop(self.decisions.save(all)),
            Action::SaveSafety { leased, .. } => self.history.save_leased(leased),
            Action::SavePower(all) => self.fencing.save_power(all),
            Action::SaveProxyFailures(all) => self.history.save_failures(all),
            Action::SaveRecord { .. } | Action::SaveLoan(_) => {
                self.membership_file.save(action, &self.inbox)
            }
            Action::ListNeighbours(index) => list_neighbours(index, &self.inbox),
            Action::ListPorts => list_ports(&self.inbox),
            Action::RunChecksNow(checks) => self.checks.run_now(&checks),
            Action::EndSessions { of } => {
                let (Some(on), Some(gone)) =
                    (config.sessions.clone(), config.nodes.get(of.index()))
                else {
                    return;
                };
                let own = [gone.address].into_iter().chain(gone.address6.map(std::net::IpAddr::V6));
                let (from, node): (Vec<_>, _) =
                    (own.chain(gone.paths.iter().copied()).collect(), gone.name.clone());
                let this = Arc::clone(self);
                tokio::spawn(
                    async move { this.note(stale_sessions::end(&node, &from, &on).await) },
                );
            }
            _ => {}
        }
    }

    async fn handle_signals(self: Arc<Self>, mut signals: Signals) {
        loop {
            match signals.next().await {
                // The core thread keeps its leases while systemd is asked.
                SignalRequest::Stop("SIGTERM") if systemd_job::is_restart().await => {
                    self.leave("a restart");
                }
                SignalRequest::Stop(signal) => self.stop(signal),
                SignalRequest::Leave(signal) => self.leave(signal),
                SignalRequest::Reload => {
                    // Do not wait here: the disk may not answer. The log shows the outcome.
                    let service = Arc::clone(&self);
                    drop(tokio::spawn(async move { service.reload_file(false).await }));
                }
            }
        }
    }

    pub(super) fn stop(&self, signal: &str) {
        tracing::info!(
            signal,
            "vipd is stopping and gives up its addresses. Another host takes over if it can"
        );
        notify::stopping("giving up every address");
        if self.inbox.try_send(Input::Event(Event::Stop)).is_err() {
            tracing::error!("{CANNOT_STOP}");
        }
    }

    /// Gives up every address when a shutdown of this host is announced, before systemd stops the
    /// proxies.
    async fn stop_before_host(self: Arc<Self>) {
        let Some(shutdown) = HostShutdown::announced().await else { return };
        *self.host_shutdown.lock().unwrap_or_else(PoisonError::into_inner) = Some(shutdown);
        tracing::info!(
            "this host is shutting down, so vipd gives up its addresses before the proxy stops. \
             Another host takes over if it can"
        );
        if self.inbox.try_send(Input::Event(Event::Stop)).is_err() {
            tracing::error!("{CANNOT_STOP}");
        }
    }

    /// Ends so that the next run can continue. It must start before the lease runs out.
    fn leave(&self, why: &str) {
        if let Some(trouble) = self.start_problem() {
            tracing::warn!(
                "vipd gives up its addresses instead of keeping them during the restart, because \
                 it could not continue afterwards: {trouble}. Another host takes over if it can. \
                 Run `vipctl check` before you start vipd"
            );
            return self.stop(why);
        }
        tracing::info!(
            why,
            "vipd ends for a restart. It keeps its addresses in place where it can, so that \
             clients are still served"
        );
        if self.inbox.try_send(Input::Event(Event::Restart)).is_err() {
            tracing::error!("{CANNOT_STOP}");
        }
        notify::stopping("restarting");
    }

    /// Why the next run would not start, or not keep the watchdog alive that this run leaves armed.
    fn start_problem(&self) -> Option<String> {
        if self.membership_file.is_disk_hung() {
            return Some("the disk does not answer".to_owned());
        }
        let armed = self.watchdog.borrow().clone().map(|watchdog| watchdog.device);
        match load(&self.options) {
            Ok(next) => {
                let next = next.config.watchdog.as_ref().map(|watchdog| &watchdog.device);
                (armed.is_some() && armed.as_ref() != next)
                    .then(|| "the configuration names another watchdog, or none".to_owned())
            }
            Err(error) => Some(error.to_string()),
        }
    }

    pub(super) async fn reload_file(
        self: &Arc<Self>,
        force: bool,
    ) -> Result<ReloadReport, ReloadError> {
        let _one = self.reloading.lock().await;
        let done = inbox::reload("running", self.try_reload(force)).await;
        let why = match &done {
            Ok(_) => None,
            Err(ReloadError::Refused(why)) => Some((why.clone(), clock::now())),
            // The file was not read.
            Err(ReloadError::Unavailable(_)) => return done,
        };
        *self.refused.lock().unwrap_or_else(PoisonError::into_inner) = why;
        done
    }

    /// Reports that the file on disk is not the configuration in force.
    fn refused(&self) -> Option<Condition> {
        let refused = self.refused.lock().unwrap_or_else(PoisonError::into_inner);
        let (why, since) = refused.as_ref()?;
        Some(Condition::new(*since, message::File::ReloadRefused(why)))
    }

    async fn try_reload(self: &Arc<Self>, force: bool) -> Result<ReloadReport, ReloadError> {
        let status = if force { None } else { Some(self.ask(Input::Status).await?) };
        let service = Arc::clone(self);
        // Addresses are served meanwhile, also if the disk does not answer.
        let read = blocking(RELOAD, move || service.prepare_reload(status.as_ref())).await;
        let path = self.options.config.display();
        let (new_config, warnings) =
            read.map_err(|e| ReloadError::Refused(format!("{path}: {e}")))??;
        let config = Arc::clone(&new_config.config);
        let version = Version::new(&config, new_config.keys.as_ref());
        let in_force = InForce::new(&config, &new_config.text, new_config.keys.as_ref());
        let changes = self.ask(|to| Input::Reload(new_config, to)).await?;
        self.file.set_loaded(version);
        self.files.set_in_force(in_force);
        *self.config.lock().unwrap_or_else(PoisonError::into_inner) = Arc::clone(&config);
        self.watchdog.send_replace(config.watchdog.clone());
        self.listen.send_if_modified(|listen| {
            let new = Listen::new(&config, &self.node);
            std::mem::replace(listen, new) != new
        });
        self.hooks.configure(&config);
        self.fencing.changed.notify_one();
        self.checks.configure(&config);
        if !warnings.is_empty() {
            tracing::warn!("{warnings}");
        }
        Ok(ReloadReport { changes, warnings })
    }

    /// Reads the files for a reload and prepares the state directory. `status` may forbid the
    /// reload.
    fn prepare_reload(
        &self,
        status: Option<&Status>,
    ) -> Result<(Box<NewConfig>, String), ReloadError> {
        let loaded = load(&self.options).map_err(|e| ReloadError::Refused(e.to_string()))?;
        let Loaded { config, secrets, keys, text, warnings, .. } = loaded;
        status.map_or(Ok(()), |now| check_reload(now, &config)).map_err(ReloadError::Refused)?;
        self.instance.store_addresses(&config);
        let vote_file = self.vote_file.get().filter(|_| config.has_channel());
        let vote_store = vote_file.and_then(|file| file.renew(&config));
        Ok((Box::new(NewConfig { config, secrets, keys, vote_store, text }), warnings))
    }

    /// Moves a group to a node and waits until it has arrived.
    async fn hand_over(&self, group: &str, node: &str) -> Result<MoveReport, ReloadError> {
        let status = self.ask(Input::Status).await?;
        let from = check_move(&status, group, node).map_err(ReloadError::Refused)?;
        let report = |gap_us| MoveReport {
            group: group.to_owned(),
            from: from.clone(),
            to: node.to_owned(),
            gap_us,
        };
        if from == node {
            return Ok(report(None));
        }
        let voters = status.voting.as_ref().map(|v| v.voters.as_slice()).unwrap_or_default();
        let to = voters.iter().position(|v| v.name == node).and_then(|ix| u8::try_from(ix).ok());
        let order = Input::Event(Event::Move(group.into(), VoterIx(to.unwrap_or(u8::MAX))));
        self.inbox.try_send(order).map_err(|_| Unavailable::Late(ANSWER))?;
        let mut tries = MOVE_LIMIT.as_millis() / MOVE_LOOK.as_millis();
        let mut arrived = None;
        while tries > 0 {
            tokio::time::sleep(MOVE_LOOK).await;
            tries -= 1;
            let status = self.ask(Input::Status).await?;
            let lease =
                status.groups.iter().find(|g| g.name == group).and_then(|g| g.lease.as_ref());
            let Some(lease) = lease.filter(|l| l.holder.as_deref() == Some(node)) else { continue };
            arrived = Some(lease.gap_us);
            if lease.gap_us.is_some() {
                break;
            }
            // The new holder reports the interruption a little later.
            tries = tries.min(MOVE_LOOKS_FOR_GAP);
        }
        if let Some(gap_us) = arrived {
            return Ok(report(gap_us));
        }
        let status = self.ask(Input::Status).await?;
        Err(ReloadError::Refused(describe_failure(&status, group, node, MOVE_LIMIT)))
    }

    /// Lets the holder of a group fall silent, to test a takeover; returns its name.
    async fn drill(&self, group: &str) -> Result<String, ReloadError> {
        let status = self.ask(Input::Status).await?;
        let holder = check_drill(&status, group).map_err(ReloadError::Refused)?;
        let order = Input::Event(Event::Drill(group.into()));
        self.inbox.try_send(order).map_err(|_| Unavailable::Late(ANSWER))?;
        Ok(holder)
    }

    /// Opens the file for this node's votes again after a failure. Votes are bound to the kernel's
    /// gate, so without one this waits for it first.
    async fn retry_vote_file(self: Arc<Self>) {
        if self.vote_file.get().is_none() {
            let gate = self.wait_for_gate().await;
            let _one = self.reloading.lock().await;
            let file =
                self.vote_file.get_or_init(|| VoteFile::new(self.options.vote_path(), gate.0));
            let config = self.config();
            if config.has_channel()
                && let Some(votes) = file.renew(&config)
            {
                self.inbox.send(Input::VoteStore(votes)).await;
            }
        }
        if let Some(file) = self.vote_file.get() {
            file.retry(&self.inbox).await;
        }
    }

    /// Opens the kernel's gate, which was missing at the start, as soon as that is possible.
    async fn wait_for_gate(&self) -> GateId {
        let (mut pauses, mut last) = (backoff(GATE_PAUSES), None);
        loop {
            tokio::time::sleep(pauses.next().unwrap_or(GATE_PAUSES.1)).await;
            let dir = self.options.gate_dir.clone();
            let opened = tokio::task::spawn_blocking(move || gatekeeper::open_closed(&dir)).await;
            match opened {
                Ok(Ok(gate)) => {
                    let (id, (to, taken)) = (gate.id, oneshot::channel());
                    self.inbox.send(Input::Gate(Box::new(gate), to)).await;
                    if taken.await.is_ok() {
                        return id;
                    }
                }
                Ok(Err(error)) => {
                    // Each attempt may find other numbers, which are no news.
                    let kind = Some(std::mem::discriminant(&error));
                    if std::mem::replace(&mut last, kind) != kind {
                        let why = gatekeeper::missing(&error);
                        self.inbox.report(Event::Gate(Err(why))).await;
                    }
                }
                Err(_) => {}
            }
        }
    }

    async fn share_connections(self: Arc<Self>, client_events: mpsc::Receiver<ClientEvent>) {
        let is_shared = || self.config().needs_lease();
        Arc::clone(&self.clients).run(client_events, is_shared, |note| self.note(note)).await;
    }

    fn config(&self) -> Arc<Config> {
        Arc::clone(&self.config.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Leases need correct clocks.
    async fn clocks(self: Arc<Self>) {
        clocks::watch(|| self.config().needs_lease(), |note| self.note(note)).await;
    }
}

/// Forwards the events of proxies to the core. None is lost: a full mailbox makes this wait.
async fn forward_proxy_events(inbox: Inbox, mut reports: mpsc::Receiver<(GroupId, ProxyEvent)>) {
    while let Some((group, event)) = reports.recv().await {
        inbox.report(Event::Proxy(group, event)).await;
    }
}

struct ApiBackend(Arc<Service>);

impl Backend for ApiBackend {
    fn status(&self) -> impl Future<Output = Result<Status, Unavailable>> + Send {
        self.0.status()
    }

    async fn reload(&self, force: bool) -> Result<ReloadReport, ReloadError> {
        self.0.reload_file(force).await
    }

    async fn hand_over(&self, group: String, node: String) -> Result<MoveReport, ReloadError> {
        self.0.hand_over(&group, &node).await
    }

    async fn drill(&self, group: String) -> Result<String, ReloadError> {
        self.0.drill(&group).await
    }

    async fn fence(&self, node: String, order: FenceOrder) -> Result<(), ReloadError> {
        self.0.order_fence(&node, order).await
    }

    async fn connections(
        &self,
        group: String,
        before: Option<Instant>,
    ) -> Result<Connections, ReloadError> {
        let status = self.0.ask(Input::Status).await?;
        self.0.clients.count(&status, &group, before).ok_or_else(|| {
            ReloadError::Refused(format!(
                "this node cannot count the connections to {group:?}: it knows no such group, or \
                 no holder that reports them. Check `vipctl status`, or move without --drain"
            ))
        })
    }

    async fn decide(&self, asked: DecisionRequest) -> Result<DecisionReport, ReloadError> {
        self.0.decide(asked).await
    }

    fn fence_history(&self) -> Vec<events::Record> {
        self.0.fencing.history()
    }

    async fn invite(&self, edit: Edit, by: Option<String>) -> Result<Invitation, ReloadError> {
        self.0.invite(edit, by).await
    }

    async fn files(&self) -> Result<Vec<FileOfHost>, ReloadError> {
        Ok(self.0.files_of_hosts().await)
    }

    async fn apply(&self, asked: ApplyRequest, file: String) -> Result<ApplyReport, ReloadError> {
        self.0.apply(&asked, file).await
    }

    async fn hook(
        &self,
        name: String,
        group: Option<String>,
        state: String,
    ) -> Result<HookReport, ReloadError> {
        let state = State::of(&state).ok_or_else(|| {
            ReloadError::Refused(format!(
                "a group has no state {state:?}; use active, backup, fault or stop"
            ))
        })?;
        let report = self.0.hooks.test(&name, group.as_deref(), state).await;
        report.map_err(ReloadError::Refused)
    }

    fn events(&self) -> &EventLog {
        &self.0.events
    }
}
