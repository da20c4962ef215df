//! The service runtime of a node. It only connects the tasks, and starts and ends them.

mod api;
pub(super) mod start;

use std::sync::Arc;

use futures_util::FutureExt as _;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::task::JoinSet;
use vipd_linux::net::vrf::Vrfs;
use vipd_linux::system::notify;
use vipd_operations::rollout::Rollout;

use crate::api::server::Server;
use crate::api::web;
use crate::daemon::mailbox::client_events::ClientEvent;
use crate::daemon::mailbox::inbox::{self, ANSWER};
use crate::daemon::mailbox::loans::Loan;
use crate::daemon::mailbox::messages::Output;
use crate::daemon::rollout::listener;
use crate::daemon::rollout::node::{NodeRollout, ThisNode};
use crate::daemon::state::files::NodeFiles;
use crate::daemon::tasks::checks::Checks;
use crate::daemon::tasks::connections::ClientConnections;
use crate::daemon::tasks::fencing::Fencing;
use crate::daemon::tasks::monitoring::Monitoring;
use crate::daemon::tasks::readiness::Readiness;
use crate::daemon::tasks::reload::Reloader;
use crate::daemon::tasks::shared::Shared;
use crate::daemon::tasks::work::{End, Work};
use crate::daemon::tasks::{clocks, ending, late_gate, listing, watchdog};
use crate::setup::instance;
use crate::setup::startup::Signals;

/// The tasks of a node that the API needs.
struct Service {
    shared: Arc<Shared>,
    files: Arc<NodeFiles>,
    checks: Arc<Checks>,
    fencing: Arc<Fencing>,
    reloader: Arc<Reloader>,
    rollout: Arc<NodeRollout>,
    clients: Arc<ClientConnections>,
    listen_error: Arc<web::ListenFailure>,
    monitoring: Arc<Monitoring>,
    readiness: Readiness,
    /// vipd-shutdown.service says that this host shuts down.
    shutdown_ordered: Arc<Notify>,
}

impl Service {
    /// This kills fence agents that an earlier run left, so let the core thread run meanwhile.
    fn new(shared: Shared, files: Arc<NodeFiles>, vrfs: watch::Receiver<Vrfs>) -> Self {
        let shared = Arc::new(shared);
        let checks = Arc::new(Checks::new(shared.inbox.clone()));
        let fencing = Arc::new(Fencing::open(shared.clone()));
        let reloader =
            Reloader::new(shared.clone(), files.clone(), checks.clone(), fencing.clone());
        let reloader = Arc::new(reloader);
        let rollout = Arc::new(Rollout::new(ThisNode::new(shared.clone(), reloader.clone(), vrfs)));
        let (clients, listen_error) =
            (ClientConnections::new(shared.inbox.clone()), Arc::default());
        let monitoring = Monitoring::open(shared.options.runtime_dir.join("monitor"));
        Self {
            shared,
            files,
            checks,
            fencing,
            reloader,
            rollout,
            clients,
            listen_error,
            monitoring,
            readiness: Readiness::default(),
            shutdown_ordered: Arc::default(),
        }
    }

    /// Shows the monitor the status from which `vipctl` takes its verdict, too.
    async fn monitor(self: Arc<Self>) {
        let Shared { node, events, inbox, .. } = &*self.shared;
        // A host that is being stopped speaks only once more, when it knows whether it is the last.
        while !notify::is_stopping() {
            for note in self.files.dir.take_events() {
                events.note(note);
            }

            let config = self.shared.config();
            if let Ok(status) = self.status_for_verdict().await {
                for note in self.monitoring.look(&config, &status, &events.hooks, inbox).await {
                    events.note(note);
                }
            }
            Monitoring::wait(&config, node).await;
        }
    }

    /// Starts the tasks that run as long as vipd does.
    fn spawn_tasks(
        self: &Arc<Self>,
        signals: Signals,
        client_events: mpsc::Receiver<ClientEvent>,
    ) -> JoinSet<()> {
        let Self { shared, files, reloader, .. } = &**self;
        let (takeovers, listen) = (shared.events.takeovers.clone(), reloader.listen.subscribe());
        let mut tasks = JoinSet::new();
        tasks.spawn(web::serve(self.clone(), takeovers, self.listen_error.clone(), listen));
        tasks.spawn(ending::handle_signals(
            shared.clone(),
            files.clone(),
            reloader.clone(),
            signals,
        ));
        let in_force = shared.in_force.subscribe();
        let patience = move || in_force.borrow().config.longest_patience();
        tasks.spawn(inbox::notify_watchdog(vec![shared.inbox.clone()], patience));
        tasks.spawn(self.fencing.clone().check_devices());
        tasks.spawn(files.clone().watch(shared.inbox.clone()));
        tasks.spawn(late_gate::retry(shared.clone(), files.clone(), reloader.clone()));

        // Its first step opens the port. `vipctl join` needs that as soon as systemd has started vipd.
        let mut listening = Box::pin(listener::serve(self.rollout.clone()));
        if listening.as_mut().now_or_never().is_none() {
            tasks.spawn(listening);
        }

        tasks.spawn(listing::follow_proxies(shared.clone()));
        tasks.spawn(self.clone().monitor());
        let this = self.clone();
        tasks.spawn(async move {
            let has_lease = || this.shared.config().needs_lease();
            let has_channel = || this.shared.config().has_channel();
            let note = |note| this.shared.events.note(note);
            tokio::join!(
                clocks::watch(has_lease, note),
                this.clients.clone().run(client_events, has_channel, note),
                this.reloader.on_disk.watch(),
                this.readiness.watch(&this.shared),
                this.rollout.follow(),
            );
        });
        tasks
    }

    /// Runs until the core thread has ended; returns whether everything was given up or left as
    /// intended.
    async fn run(
        self: Arc<Self>,
        (server, signals): (Server, Signals),
        (outbox, client_events): (mpsc::Receiver<Loan<Output>>, mpsc::Receiver<ClientEvent>),
    ) -> bool {
        let Self { shared, files, checks, fencing, .. } = &*self;
        if let Some(note) = watchdog::reset_note(&shared.options.state_dir) {
            shared.events.note(note);
        }
        let (stop_server, stopped) = oneshot::channel::<()>();
        let api = tokio::spawn(server.run(self.clone(), async {
            // The channel closes or delivers: both mean stop.
            let _ = stopped.await;
        }));
        let mut tasks = self.spawn_tasks(signals, client_events);
        let (announce, mut shutdown) = oneshot::channel();
        tasks.spawn(ending::stop_before_host(
            shared.clone(),
            self.shutdown_ordered.clone(),
            announce,
        ));
        if shared.inbox.has_started().await {
            notify::ready("running");
        }
        tasks.spawn(watchdog::keep(shared.inbox.clone(), self.reloader.watchdog.subscribe()));
        let (checks, fencing) = (checks.clone(), fencing.clone());
        let monitoring = self.monitoring.clone();
        let work =
            Work { shared: shared.clone(), files: files.clone(), checks, fencing, monitoring };
        let end = work.carry_out(outbox).await;
        drop((tasks, stop_server));
        if end == End::Left {
            // The lease runs out meanwhile, so do not wait for clients of the API.
            api.abort();
        }
        let _ = tokio::time::timeout(ANSWER, api).await;
        if end == End::Clean {
            instance::forget_addresses(&shared.options.runtime_dir);
            self.monitoring.forget();
        }
        if let Ok(shutdown) = shutdown.try_recv() {
            shutdown.wait_for_stop().await;
        }
        end != End::Failed
    }
}
