//! One cluster that a witness votes in: its core thread, and its files.

use std::io;
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use jiff::Timestamp;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollTimeout};
use tokio::sync::{Mutex, mpsc};
use vipd_core::Node;
use vipd_data::event::{Action, Event, Resume, Secrets};
use vipd_data::message;
use vipd_data::status::{Condition, Status};
use vipd_formats::config::{Config, HookKind, Member};
use vipd_formats::types::{Incarnation, Instant};
use vipd_linux::lock;
use vipd_linux::net::port::Buffers;
use vipd_linux::state::events::EventLog;
use vipd_linux::state::membership::Membership;
use vipd_linux::system::clock::{self, Timer};
use vipd_linux::system::{random, wake};
use vipd_operations::requests::reloading::check_keys;
use vipd_operations::rollout::witness::{Fetched, fetch, heard_nodes, must_fetch};

use crate::api::{ReloadError, Unavailable};
use crate::daemon::mailbox::inbox::Inbox;
use crate::daemon::mailbox::loans::Loan;
use crate::daemon::mailbox::messages::{Input, NewConfig, Output};
use crate::daemon::mailbox::outbox::Outbox;
use crate::daemon::realtime::event_loop::{BUDGET, READY};
use crate::daemon::realtime::token::Token;
use crate::daemon::realtime::voter::Voter;
use crate::daemon::state::file_on_disk::{FileOnDisk, Version};
use crate::daemon::state::membership_file::MembershipFile;
use crate::daemon::state::state_dir::{self, StateDir};
use crate::daemon::state::vote_file::VoteFile;
use crate::daemon::tasks::hooks::Hooks;
use crate::daemon::tasks::monitoring::Monitoring;
use crate::setup::options::{StartError, io_error};
use crate::setup::waiting::on_disk;

use super::applied::ThisWitness;
use super::{Loaded, Options, Refusal};

/// How often a witness asks for an applied file while a node has another one, or none is heard.
const FOLLOW: Duration = Duration::from_secs(2);

/// How long a witness that ends still votes, so that holders can renew their leases for its restart.
const LAST_VOTES: Duration = Duration::from_millis(50);

/// A cluster, as the service runtime sees it.
pub(super) struct Cluster {
    pub(super) name: String,
    pub(super) file: FileOnDisk,
    pub(super) inbox: Inbox,
    outbox: Mutex<mpsc::Receiver<Loan<Output>>>,
    state: Arc<StateDir>,
    membership: Arc<MembershipFile>,
    vote_file: VoteFile,
    /// The witness's own file, and the configuration in force.
    files: Mutex<(ThisWitness, Arc<Config>)>,
    /// The configuration in force again, because `files` may be locked for long.
    in_force: std::sync::Mutex<Arc<Config>>,
    /// The witness's own file, with only the hooks that it calls.
    for_alerts: std::sync::Mutex<Arc<Config>>,
    monitoring: Arc<Monitoring>,
    /// Set while the file of the nodes does not have this witness.
    removed: std::sync::Mutex<Option<Condition>>,
}

impl Cluster {
    /// Reads the state of the previous run, and starts the thread that votes.
    pub(super) fn start(
        options: &Options,
        loaded: Loaded,
    ) -> Result<(Self, JoinHandle<()>), StartError> {
        let name = loaded.config.cluster.clone();
        let file = FileOnDisk::new(
            &loaded.path,
            loaded.name(),
            Version::new(&loaded.config, Some(&loaded.keys)),
        );
        let dir = options.state_dir.join(&name);
        let state = StateDir::open(&dir, options.cache_dir.as_deref(), state_dir::WITNESS);
        let for_alerts = std::sync::Mutex::new(with_webhooks_only(&loaded.config));
        let monitoring = Monitoring::open(options.runtime_dir.join(format!("monitor-{name}")));
        let witness = ThisWitness::new(loaded, &dir);
        let Loaded { config, me, keys, .. } = witness.choose();
        let in_force = std::sync::Mutex::new(Arc::clone(&config));
        let files = Mutex::new((witness, Arc::clone(&config)));
        let outdated = options.runtime_dir.join(format!("record-outdated-{name}"));
        let (membership, stored) =
            MembershipFile::open(&dir, options.cache_dir.as_deref(), outdated)?;
        // The end of a vote is counted from the boot.
        let boot = clock::boot_number().map_err(io_error("the boot id"))?;
        let path = options.runtime_dir.join(format!("votes-{name}"));
        let (vote_file, vote_store, earlier) = VoteFile::resume(path.clone(), boot, &config)
            .map_err(|source| StartError::Votes { path, source })?;
        let run = Incarnation(random::bits().map_err(io_error("random bits"))?);
        let Membership { record, lent } = stored;
        let resume = Resume { votes: earlier, record, lent, run, ..Resume::default() };
        let (me, mut actions) = (config.voter_ix(Member::Witness(me)).index(), Vec::new());
        let node = Node::new(clock::now(), config, me, &Secrets::default(), &resume, &mut actions);
        let (to_service, outbox) = Outbox::open();
        let voter = Voter::new(Some(keys), run, vote_store, to_service);
        let core = CoreThread { node, actions, voter, phase: Phase::Voting };
        let (inbox, thread) = core.spawn().map_err(io_error("the core thread"))?;
        let (outbox, removed) = (Mutex::new(outbox), std::sync::Mutex::default());
        let this = Self {
            name,
            file,
            inbox,
            outbox,
            state,
            membership,
            vote_file,
            files,
            in_force,
            for_alerts,
            monitoring,
            removed,
        };
        Ok((this, thread))
    }

    /// The longest pause that this cluster tolerates.
    pub(super) fn patience(&self) -> Duration {
        lock(&self.in_force).lease.term
    }

    /// Carries out the orders of the core thread and watches the files, until that thread ends.
    pub(super) async fn serve(&self, events: &Arc<EventLog>) {
        let orders = async {
            let mut outbox = self.outbox.lock().await;
            while let Some(output) = outbox.recv().await.map(Loan::into_copy) {
                if let Output::Work(action, _) = output {
                    self.membership.save(action, &self.inbox);
                } else if let Output::Note(mut note) = output {
                    note.text = format!("cluster {}: {}", self.name, note.text);
                    events.append(Timestamp::now(), note);
                }
            }
        };
        tokio::select! {
            () = orders => {}
            () = self.file.watch() => {}
            () = self.follow_nodes() => {}
            () = self.monitor(events) => {}
            () = self.state.watch() => {}
            () = self.membership.watch_disk() => {}
            () = self.vote_file.retry(&self.inbox) => {}
        }
    }

    /// Logs the verdicts, and sends an alert if no node is left to do that. It never ends.
    async fn monitor(&self, events: &Arc<EventLog>) {
        let name = self.files.lock().await.0.own.name().to_owned();
        let hooks = Hooks::new(Arc::clone(events), &name);
        let mut configured = None;
        loop {
            let config = Arc::clone(&lock(&self.in_force));
            Monitoring::wait(&config, &name).await;

            let own = Arc::clone(&lock(&self.for_alerts));
            if !configured.as_ref().is_some_and(|known| Arc::ptr_eq(known, &own)) {
                hooks.configure(&own);
                configured = Some(own);
            }

            let Ok(status) = self.status().await else { continue };
            for note in self.monitoring.look(&config, &status, &hooks, &self.inbox).await {
                events.append(Timestamp::now(), note);
            }
        }
    }

    /// Takes the files that operators apply on the nodes. It never ends.
    async fn follow_nodes(&self) {
        loop {
            tokio::time::sleep(FOLLOW).await;
            let Ok(status) = self.inbox.status().await else { continue };
            if heard_nodes(&status).next().is_some() {
                *lock(&self.removed) = None;
            }
            if !must_fetch(&status) {
                continue;
            }
            let mut files = self.files.lock().await;
            let (witness, in_force) = &mut *files;
            match fetch(witness, &witness.own.config, in_force).await {
                Some(Fetched::File(new)) => {
                    let Some(new) = witness.with_keys(*new) else { continue };
                    if let Ok(changes) = self.switch(new, in_force).await {
                        let changes = changes.join("; ");
                        tracing::info!(changes, "this witness took an applied file");
                    }
                }
                Some(Fetched::RemovedBy(by)) => {
                    let fact = message::Applied::WitnessRemoved { by: &by };
                    lock(&self.removed).get_or_insert_with(|| Condition::new(clock::now(), fact));
                }
                None => {}
            }
        }
    }

    /// Puts the witness's own file in force, unless an applied one is later. Returns what changed.
    pub(super) async fn reload(
        &self,
        loaded: Loaded,
        force: bool,
    ) -> Result<Vec<String>, ReloadError> {
        if loaded.config.cluster != self.name {
            let (path, was, is) = (loaded.path, self.name.clone(), loaded.config.cluster.clone());
            return Err(ReloadError::Refused(Refusal::Renamed { path, was, is }.to_string()));
        }
        if !force {
            let status = self.inbox.status().await?;
            check_keys(&status, &loaded.config, Some(&loaded.keys))
                .map_err(ReloadError::Refused)?;
        }

        let mut files = self.files.lock().await;
        let (witness, in_force) = &mut *files;
        let (next, reader) = (witness.with(loaded.clone()), witness.with(loaded.clone()));
        let chosen = on_disk(move || Ok(reader.choose())).await;
        let changes = self.switch(chosen.unwrap_or_else(|| loaded.clone()), in_force).await?;
        self.file.set_loaded(Version::new(&loaded.config, Some(&loaded.keys)));
        *lock(&self.for_alerts) = with_webhooks_only(&loaded.config);
        *witness = next;
        Ok(changes)
    }

    async fn switch(
        &self,
        Loaded { config, keys, .. }: Loaded,
        in_force: &mut Arc<Config>,
    ) -> Result<Vec<String>, ReloadError> {
        let (vote_store, secrets) = (self.vote_file.renew(&config), Secrets::default());
        *lock(&self.in_force) = Arc::clone(&config);
        *in_force = Arc::clone(&config);
        let new = NewConfig { config, secrets, keys: Some(keys), vote_store, text: String::new() };
        let changes = self.inbox.ask(|to| Input::Reload(Box::new(new), to)).await?;
        Ok(changes.iter().map(|change| format!("cluster {}: {change}", self.name)).collect())
    }

    /// The core's status, completed with the problems of the files.
    pub(super) async fn status(&self) -> Result<Status, Unavailable> {
        let mut status = self.inbox.status().await?;
        if let Some(removed) = lock(&self.removed).clone() {
            // It does not learn who serves, and the silence of the nodes is no fault.
            (status.groups, status.voting, status.conditions) = (Vec::new(), None, vec![removed]);
        }
        status.conditions.extend(self.vote_file.condition());
        status.conditions.extend(self.membership.conditions());
        status.conditions.extend(self.state.conditions());
        status.conditions.extend(self.file.conditions(&status));
        self.monitoring.complete(&mut status);
        Ok(status)
    }
}

/// A witness runs no script. It takes its hooks from no applied file either: with a `token-file`, one
/// cluster could have it send out the key of another.
fn with_webhooks_only(own: &Config) -> Arc<Config> {
    let mut config = own.clone();
    config.hooks.retain(|hook| matches!(hook.what, HookKind::Post { .. }) && hook.nodes.is_empty());
    Arc::new(config)
}

/// A core thread without real time, and without the sockets that need privileges.
struct CoreThread {
    node: Node,
    actions: Vec<Action>,
    voter: Voter,
    phase: Phase,
}

/// How far the end of a core thread has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Voting,
    /// Holders renew their leases until then. After a stop, the witness then lends its vote if needed.
    LastVotes {
        until: Instant,
        is_stop: bool,
    },
    Stopping,
    Ended,
}

impl CoreThread {
    fn spawn(self) -> io::Result<(Inbox, JoinHandle<()>)> {
        let (epoll, timer) = (Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?, Timer::new()?);
        let (sender, inbox) = Inbox::open()?;
        Token::Timer.watch(&epoll, timer.as_fd())?;
        Token::Inbox.watch(&epoll, inbox.as_fd())?;
        let thread = std::thread::Builder::new().name("vipd-witness".to_owned());
        Ok((sender, thread.spawn(move || self.run(&epoll, timer, &inbox))?))
    }

    /// Runs until [`Event::Stop`] or [`Event::Restart`].
    fn run(mut self, epoll: &Epoll, mut timer: Timer, inbox: &wake::Receiver<Input>) {
        let (mut now, mut buffers) = (clock::now(), Buffers::default());
        self.voter.follow_config(&self.node, epoll);
        while self.phase != Phase::Ended {
            self.step(now, Event::Tick);
            self.voter.tick(now, epoll);
            let last_votes = self.end_last_votes(now);
            if self.phase == Phase::Ended {
                break;
            }
            let deadlines = [self.node.deadline(), self.voter.deadline(), last_votes];
            // If this fails, the last deadline stays armed.
            let _ = timer.arm(deadlines.into_iter().flatten().min());
            let mut ready = [EpollEvent::empty(); READY];
            // An interrupted wait is simply repeated.
            let count = epoll.wait(&mut ready, EpollTimeout::NONE).unwrap_or(0);
            now = clock::now();
            for token in ready.iter().take(count).filter_map(|e| Token::from_bits(e.data())) {
                if self.phase == Phase::Ended {
                    break;
                } else if token == Token::Timer {
                    timer.clear();
                } else if token == Token::Inbox {
                    inbox.drain(BUDGET, &mut |input| self.handle_request(now, input, epoll));
                } else if let (Token::Peers(path), Some(channel)) = (token, &mut self.voter.channel)
                {
                    let mut step = |at, event: Event<'_>| {
                        now = at;
                        self.node.step(at, event, &mut self.actions);
                    };
                    // A witness gets no lists of client connections.
                    channel.receive(path.into(), &mut buffers, &mut step, &mut drop);
                    self.execute(now);
                }
            }
        }
        self.voter.outbox.finish();
    }

    /// Goes on when the time for the last votes is over. Until then, returns that time.
    fn end_last_votes(&mut self, now: Instant) -> Option<Instant> {
        let Phase::LastVotes { until, is_stop } = self.phase else { return None };
        if now < until {
            return Some(until);
        }
        if is_stop {
            self.phase = Phase::Stopping;
            self.step(now, Event::Stop);
        } else {
            self.phase = Phase::Ended;
        }
        None
    }

    fn handle_event(&mut self, now: Instant, event: Event<'_>) {
        if !matches!(event, Event::Stop | Event::Restart) {
            return self.step(now, event);
        }

        // A witness cannot tell whether systemd starts it again after a stop.
        if self.phase == Phase::Voting {
            let is_stop = matches!(event, Event::Stop);
            self.phase = Phase::LastVotes { until: now + LAST_VOTES, is_stop };
            self.step(now, Event::Restart);
        }
    }

    #[allow(clippy::wildcard_enum_match_arm, reason = "all other requests are about groups")]
    fn handle_request(&mut self, now: Instant, input: Input, epoll: &Epoll) {
        match input {
            Input::Status(to) => {
                let mut status = self.node.status(now);
                self.voter.complete(&mut status);
                // The requester may be gone.
                drop(to.send(self.voter.outbox.lend_status(status)));
            }
            Input::Event(event) => self.handle_event(now, event.into_copy()),
            Input::Ping(to) => drop(to.send(now)),
            Input::Reload(new, to) => {
                let event = self.voter.begin_reload(*new, to, &self.node);
                self.node.step(now, event, &mut self.actions);
                self.voter.follow_config(&self.node, epoll);
                self.execute(now);
            }
            Input::VoteStore(votes) => self.voter.move_votes(votes, &self.node),
            _ => {}
        }
    }

    fn step(&mut self, now: Instant, event: Event<'_>) {
        self.node.step(now, event, &mut self.actions);
        self.execute(now);
    }

    fn execute(&mut self, now: Instant) {
        for action in self.actions.drain(..) {
            if matches!(action, Action::Exit { .. }) {
                self.phase = Phase::Ended;
            } else {
                // A witness only stores things, which never fails at once.
                self.voter.execute(action, &self.node);
            }
        }
        self.voter.flush(now, &self.node);
    }
}
