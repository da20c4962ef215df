//! The configuration files of all hosts. The daemons show each other their files, and pass on the
//! one that an operator applies, over encrypted connections.
//!
//! A host that was off asks the others when it returns, so an applied file reaches every host. If it
//! cannot find them with its old file, they send it the new one.
//!
//! If vipd ends while it applies a file, its next run goes on with that.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use jiff::{SignedDuration, Timestamp};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, Semaphore, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;

use crate::api::summary::Now;
use crate::api::{ApplyRequest, ReloadError};
use crate::config::{self, Config};
use crate::core::model::message::{self, Name, Words};
use crate::core::model::status::{Condition, Note, Status};
use crate::core::rollout::file::{self, Answer, Applied, Contact, HostFile, Verdict, Version};
use crate::core::rollout::plan::Plan;
use crate::core::rollout::report::{ApplyReport, FileOfHost, FileState};
use crate::daemon::mailbox::messages::Input;
use crate::daemon::service::Service;
use crate::daemon::setup::load::{CONFIG_FILE, unusable_secrets};
use crate::daemon::state::state_dir::{APPLIED, APPLYING, REMOVED};
use crate::io::net::transfer::{self, Connection};
use crate::io::net::vrf::Vrfs;
use crate::io::state::{config_file, durable};
use crate::io::system::clock;
use crate::io::system::file::{read_text, remove};
use crate::types::{IfIndex, Instant};
use crate::wire::peer::{Keyring, TransferKey};

use super::address_in_use;
use super::change_lock::{ChangeLock, Permit};
use super::joining::{self, Valid};
use super::obstacles::obstacles;

/// The longest message. JSON makes a text longer, and a host may send two of them.
const MESSAGE: usize = 32 << 20;
/// The time for a request and its answer. The other host may have to store and load a file.
const EXCHANGE: Duration = Duration::from_secs(20);
/// The time for reading a file. The disk may not answer.
const DISK: Duration = Duration::from_secs(5);
/// How often to ask the hosts that may have a newer file, and how soon after the first time.
const INTERVAL: Duration = Duration::from_secs(10);
const FIRST: Duration = Duration::from_secs(1);
/// The pause before another attempt to listen or accept.
const PAUSE: Duration = Duration::from_secs(1);
/// How long after its start an interrupted `vipctl apply` is completed. Later, the hosts may have
/// changed too much.
const RESUME: SignedDuration = SignedDuration::from_hours(1);
/// How many connections may be opening, and how many hosts may send requests, at once.
const OPENING: usize = 64;
const REQUESTS: usize = 8;

/// What one daemon asks another.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Request {
    /// Which file it has, and whether it could use the new one.
    Look { new: Option<String> },
    /// To store and load a file.
    Take { file: Applied, overwrite: bool },
    /// The last applied file, if it is newer than this one.
    Newer { than: Option<Version> },
    /// For the [lock](super::change_lock).
    Lock,
}

/// The configuration in force.
pub(crate) struct InForce {
    config: Arc<Config>,
    text: String,
    /// None if the hosts have no secret.
    keys: Vec<TransferKey>,
    /// Makes the keys for a host that knows the cluster by an earlier name.
    keyring: Option<Keyring>,
}

impl InForce {
    pub(crate) fn new(config: &Arc<Config>, text: &str, keys: Option<&Keyring>) -> Self {
        let keyring = keys.cloned();
        let keys = keys.map(|keys| keys.transfer_keys(&config.cluster)).unwrap_or_default();
        Self { config: Arc::clone(config), text: text.to_owned(), keys, keyring }
    }

    pub(crate) fn config(&self) -> &Config {
        &self.config
    }

    /// The text of the file.
    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    pub(crate) fn keys(&self) -> &[TransferKey] {
        &self.keys
    }

    /// Where the daemon `node` listens.
    pub(crate) fn addresses(&self, node: &str) -> Vec<SocketAddr> {
        let own = self.config.voters().filter(|v| v.name == node && !self.keys.is_empty());
        own.flat_map(|v| v.addresses()).map(|ip| SocketAddr::new(ip, self.config.port)).collect()
    }
}

pub(crate) struct ClusterFiles {
    in_force: watch::Sender<Arc<InForce>>,
    /// Where this host's sockets must be.
    vrfs: watch::Sender<Vrfs>,
    /// The last applied file that this host took.
    last: PathBuf,
    /// The file that an operator applies here, until the hosts have it.
    begun: PathBuf,
    requests: Semaphore,
    pub(crate) lock: ChangeLock,
    /// Held while this host sends a file to the others.
    applying: Mutex<()>,
    /// One file at a time.
    taking: Mutex<()>,
    /// A file that another host has sent and this one has not taken, and when it came.
    offered: Mutex<Option<(Applied, Instant)>>,
    problems: std::sync::Mutex<BTreeMap<Name, Condition>>,
}

impl ClusterFiles {
    pub(crate) fn new(state_dir: &Path, in_force: InForce) -> Self {
        Self {
            in_force: watch::Sender::new(Arc::new(in_force)),
            vrfs: watch::Sender::default(),
            last: APPLIED.path(state_dir),
            begun: APPLYING.path(state_dir),
            requests: Semaphore::new(REQUESTS),
            lock: ChangeLock::default(),
            applying: Mutex::default(),
            taking: Mutex::default(),
            offered: Mutex::default(),
            problems: std::sync::Mutex::default(),
        }
    }

    pub(crate) fn set_in_force(&self, in_force: InForce) {
        self.in_force.send_replace(Arc::new(in_force));
    }

    pub(crate) fn set_vrfs(&self, vrfs: Vrfs) {
        self.vrfs.send_replace(vrfs);
    }

    pub(crate) fn vrfs(&self) -> Vrfs {
        self.vrfs.borrow().clone()
    }

    pub(crate) fn in_force(&self) -> Arc<InForce> {
        Arc::clone(&self.in_force.borrow())
    }

    /// The last applied file that this host took.
    async fn last(&self) -> Option<Applied> {
        stored(&self.last).await
    }

    /// The file that an earlier run of vipd was applying when it ended.
    async fn interrupted(&self) -> Option<Applied> {
        stored(&self.begun).await.filter(|file| Timestamp::now().duration_since(file.at) < RESUME)
    }

    /// Stores that an operator applies a file. A failure is no reason to refuse that: then an
    /// interruption leaves the hosts with different files, which they report.
    async fn begin(&self, file: &Applied) {
        store(&self.begun, file).await;
    }

    async fn end(&self) {
        let path = self.begun.clone();
        let _ = read(move || APPLYING.protect(&path).and_then(|()| remove(&path))).await;
    }

    /// Sets or ends a problem.
    fn report(&self, problem: Name, why: Option<Words>) {
        let mut all = self.problems.lock().unwrap_or_else(PoisonError::into_inner);
        let since = all.remove(&problem).map_or_else(clock::now, |known| known.since);
        all.extend(why.map(|why| (problem, Condition::new(since, why))));
    }

    pub(crate) fn conditions(&self) -> Vec<Condition> {
        let all = self.problems.lock().unwrap_or_else(PoisonError::into_inner);
        all.values().cloned().collect()
    }
}

/// Reads the record of an applied file. One with a flaw counts as none.
async fn stored(path: &Path) -> Option<Applied> {
    let path = path.to_owned();
    read(move || Ok(crate::io::state::stored::read(&path))).await.flatten()
}

async fn store(path: &Path, file: &Applied) {
    let (path, record) = (path.to_owned(), serde_json::to_vec(file));
    let _ = read(move || {
        APPLIED.protect(&path)?;
        durable::replace(&path, 0o600, &record?)
    })
    .await;
}

/// Works with files in another thread; `None` if that fails or takes too long.
pub(crate) async fn read<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Option<T> {
    timeout(DISK, tokio::task::spawn_blocking(work)).await.ok()?.ok()?.ok()
}

/// Connects to a host at the first of its addresses that answers.
pub(crate) async fn connect(
    vrfs: &Vrfs,
    addresses: &[SocketAddr],
    keys: &[TransferKey],
) -> io::Result<Connection> {
    let mut failed = io::Error::other("the file has no address of it");
    for (path, address) in addresses.iter().enumerate() {
        match Connection::open_in(vrfs.of_path(path), *address, keys).await {
            Ok(connection) => return Ok(connection),
            Err(error) => failed = error,
        }
    }
    Err(failed)
}

/// Sends a request to a host, and returns its answer.
async fn ask<T: DeserializeOwned>(
    vrfs: &Vrfs,
    addresses: &[SocketAddr],
    keys: &[TransferKey],
    request: &Request,
) -> Result<T, String> {
    let exchange = async {
        let mut connection = connect(vrfs, addresses, keys).await?;
        connection.send(&serde_json::to_vec(request)?).await?;
        let answer = connection.receive(MESSAGE).await?;
        io::Result::Ok(serde_json::from_slice::<Result<T, String>>(&answer)?)
    };
    let answer = timeout(EXCHANGE, exchange).await;
    answer.map_err(|_| "no answer in time".to_owned())?.map_err(|e| e.to_string())?
}

impl Service {
    /// Listens for the other hosts. It never ends.
    pub(crate) async fn serve_files(self: Arc<Self>) {
        let (mut in_force, mut vrfs) =
            (self.files.in_force.subscribe(), self.files.vrfs.subscribe());
        loop {
            let places = vrfs.borrow_and_update().clone();
            let addresses = in_force.borrow_and_update().addresses(&self.node);
            self.files.report(Name::FilesPortClosed, None);
            let all = join_all(addresses.iter().map(|at| self.listen(*at, places.of(at.ip()))));
            let moved = in_force.wait_for(|now| now.addresses(&self.node) != addresses);
            tokio::select! {
                _ = all, if !addresses.is_empty() => {}
                Ok(()) = vrfs.changed() => {}
                moved = moved => if moved.is_err() { return },
            }
        }
    }

    async fn listen(self: &Arc<Self>, address: SocketAddr, vrf: Option<IfIndex>) {
        let listener = loop {
            match transfer::listen(address, vrf) {
                Ok(listener) => break listener,
                Err(error) => self.files.report(
                    Name::FilesPortClosed,
                    Some(message::Port::Files(address, &error).into()),
                ),
            }
            tokio::time::sleep(PAUSE).await;
        };
        self.files.report(Name::FilesPortClosed, None);
        let mut opening: JoinSet<io::Result<(Connection, Option<Valid>)>> = JoinSet::new();
        let mut newest: VecDeque<AbortHandle> = VecDeque::new();
        loop {
            tokio::select! {
                Some(opened) = opening.join_next() => if let Ok(Ok((connection, token))) = opened {
                    let this = Arc::clone(self);
                    // A broken connection concerns only the other host, which tries again.
                    tokio::spawn(async move {
                        match token {
                            Some(token) => this.admit(connection, token).await,
                            None => timeout(EXCHANGE, this.answer(connection)).await?,
                        }
                    });
                },
                accepted = listener.accept() => match accepted {
                    Ok((stream, _)) => {
                        // In a flood, the oldest ones end. A host with the key needs only a moment.
                        if newest.len() >= OPENING {
                            newest.pop_front().iter().for_each(AbortHandle::abort);
                        }
                        let this = Arc::clone(self);
                        newest.push_back(opening.spawn(async move {
                            let members = this.files.in_force();
                            joining::accept(stream, &members.keys, &this.tokens, clock::now()).await
                        }));
                    }
                    // A lack of file descriptors usually lasts for a while.
                    Err(_) => tokio::time::sleep(PAUSE).await,
                },
            }
        }
    }

    async fn answer(self: Arc<Self>, mut connection: Connection) -> io::Result<()> {
        let _one_of_few = self.files.requests.acquire().await;
        let request = connection.receive(MESSAGE).await?;
        let answer = match serde_json::from_slice(&request) {
            Ok(Request::Look { new }) => serde_json::to_vec(&Ok::<_, String>(self.look(new).await)),
            Ok(Request::Take { file, overwrite }) => {
                // In its own task, so that it is completed even if the other host disconnects.
                let this = Arc::clone(&self);
                let taken = tokio::spawn(async move {
                    let taken = this.take(&file, overwrite).await;
                    *this.files.offered.lock().await =
                        (taken.state != FileState::Takes).then(|| (file, clock::now()));
                    taken
                });
                serde_json::to_vec(&Ok::<_, String>(taken.await?))
            }
            Ok(Request::Newer { than }) => {
                let in_force = self.files.in_force().config.file_hash();
                let last = self.files.last().await;
                let is_newer = |last: &Applied| {
                    last.hash == in_force && than.is_none_or(|than| last.version() > than)
                };
                serde_json::to_vec(&Ok::<_, String>(last.filter(is_newer)))
            }
            Ok(Request::Lock) => return self.files.lock.answer(connection).await,
            Err(_) => serde_json::to_vec(&Err::<(), _>("it has another version of vipd")),
        };
        connection.send(&answer?).await
    }

    /// Which file this host has, and why it could not use the new one.
    async fn look(&self, new: Option<String>) -> HostFile {
        let path = self.options.config.clone();
        let on_disk = read(move || read_text(&path, CONFIG_FILE)).await;
        let problems = match new {
            Some(new) => self.problems(&new).await,
            None => Vec::new(),
        };
        let applied = self.files.last().await.map(|last| last.version());
        HostFile { text: self.files.in_force().text.clone(), on_disk, applied, problems }
    }

    /// Why this host could not use a file.
    async fn problems(&self, text: &str) -> Vec<String> {
        let Ok((config, _)) = config::parse(text) else {
            return vec!["this version of vipd finds mistakes in it".to_owned()];
        };
        let Ok(me) = config.validate_for(&self.node) else { return Vec::new() };
        let config = Arc::new(config);
        let secrets = Arc::clone(&config);
        let secrets = read(move || Ok(unusable_secrets(&secrets))).await;
        let missing = secrets.unwrap_or_else(|| Some("the disk does not answer".to_owned()));
        missing.into_iter().chain(obstacles(&config, me).await).collect()
    }

    /// Stores and loads a file that an operator applied, if nothing is lost by that.
    async fn take(self: &Arc<Self>, file: &Applied, overwrite: bool) -> FileOfHost {
        let _one = self.files.taking.lock().await;
        let (state, details) = match self.try_take(file, overwrite).await {
            Ok(outcome) => outcome,
            Err(why) => (FileState::Failed, vec![why]),
        };
        FileOfHost { name: self.node.clone(), state, details, text: None }
    }

    async fn try_take(
        self: &Arc<Self>,
        file: &Applied,
        overwrite: bool,
    ) -> Result<(FileState, Vec<String>), String> {
        let here = self.look(Some(file.text.clone())).await;
        let on_disk = here.on_disk.as_deref();
        match file::judge(here.applied, on_disk.and_then(file::hash), file) {
            Verdict::Keep if here.applied == Some(file.version()) => {
                return Ok((FileState::Takes, Vec::new()));
            }
            Verdict::Keep => {
                return Err("another file was just applied: see `vipctl config`".to_owned());
            }
            Verdict::Edited if !overwrite => return Ok((FileState::Edited, Vec::new())),
            Verdict::Edited | Verdict::Take => {}
        }
        // Otherwise the next start of vipd would fail.
        if !here.problems.is_empty() {
            return Err(here.problems.join("; "));
        }
        let (config, _) = config::parse(&file.text).map_err(|_| "the file has mistakes")?;
        let is_removed = config.validate_for(&self.node).is_err();
        let is_loaded = file::hash(&here.text) == Some(file.hash);
        if on_disk != Some(&file.text) {
            let stored = config_file::store(&self.options.config, file.text.clone()).await;
            stored.map_err(|e| format!("cannot store {}: {e}", self.options.config.display()))?;
        }
        if is_removed {
            store(&self.files.last, file).await;
            let (path, name) = (self.options.removal_path(), self.options.node.clone());
            // Without it, the next start only reports that the file lacks this host.
            let _ = read(move || {
                REMOVED.protect(&path)?;
                durable::replace(&path, 0o600, name.as_bytes())
            })
            .await;
            self.stop("an applied file without this host");
            // The connection ends with this run, which tells the other host that it has stopped.
            std::future::pending::<()>().await;
        }
        if !is_loaded {
            let loaded = self.reload_file(true).await.map_err(|e| e.to_string())?;
            let fact = message::Applied::Loaded { by: &file.by, changes: &loaded.changes };
            self.note(Note::new(clock::now(), fact));
        }
        // Without this record, the host only takes the same file once more.
        store(&self.files.last, file).await;
        self.files.report(Name::FileNotTaken, None);
        Ok((FileState::Takes, Vec::new()))
    }

    /// All hosts of `config` and of the file in force, with their addresses.
    fn hosts(&self, config: &Config) -> Vec<(String, Vec<SocketAddr>)> {
        let mut all: Vec<(String, Vec<SocketAddr>)> = Vec::new();
        for config in [config, &*self.files.in_force().config] {
            // A witness fetches the file by itself.
            for voter in config.voters().filter(|voter| !voter.witness) {
                let addresses =
                    voter.addresses().map(|ip: IpAddr| SocketAddr::new(ip, config.port));
                match all.iter_mut().find(|(name, _)| name == voter.name) {
                    Some((_, known)) => known.extend(addresses),
                    None => all.push((voter.name.to_owned(), addresses.collect())),
                }
            }
        }
        for (_, addresses) in &mut all {
            let mut seen = BTreeSet::new();
            addresses.retain(|address| seen.insert(*address));
        }
        all
    }

    /// The files of all hosts, and why they could not use the new one.
    async fn look_everywhere(&self, config: &Config, new: Option<&str>) -> Vec<Answer> {
        let in_force = self.files.in_force();
        let request = Request::Look { new: new.map(str::to_owned) };
        let look = async |(name, addresses): (String, Vec<SocketAddr>)| {
            let file = if name == self.node {
                Ok(self.look(new.map(str::to_owned)).await)
            } else {
                ask(&self.files.vrfs(), &addresses, &in_force.keys, &request).await
            };
            (name, file)
        };
        join_all(self.hosts(config).into_iter().map(look)).await
    }

    /// Which host has which file.
    pub(crate) async fn files_of_hosts(&self) -> Vec<FileOfHost> {
        let in_force = self.files.in_force();
        let hosts = self.look_everywhere(&in_force.config, None).await;
        let voting = self.ask(Input::Status).await.ok().and_then(|status| status.voting);
        let witnesses =
            crate::core::rollout::report::of_witnesses(&in_force.config, voting.as_ref());
        let compared = move || crate::core::rollout::report::compare(&in_force.text, &hosts);
        [tokio::task::spawn_blocking(compared).await.unwrap_or_default(), witnesses].concat()
    }

    /// Lets all hosts store and load a file, or says what that would change.
    pub(crate) async fn apply(
        self: &Arc<Self>,
        asked: &ApplyRequest,
        text: String,
    ) -> Result<ApplyReport, ReloadError> {
        if asked.dry_run {
            return self.apply_locked(asked, text, &[]).await;
        }
        let permit = self.try_lock_changes(self.files.in_force().config()).await;
        let _permit = permit.ok_or_else(|| {
            let why = "somebody else is applying a file, or a host is joining. Nothing was \
                       changed. Try again in a moment, and look at `vipctl config` first";
            ReloadError::Refused(why.to_owned())
        })?;
        self.apply_locked(asked, text, &[]).await
    }

    /// Waits until no other change is under way, and takes the newest file of the other hosts.
    pub(crate) async fn begin_change(self: &Arc<Self>) -> Permit {
        let permit = self.lock_changes().await;
        if let Some(newest) = self.newest().await {
            self.take(&newest, false).await;
        }
        permit
    }

    /// Lets all hosts load a file. It also replaces the files `known`. The caller has the lock.
    pub(crate) async fn apply_locked(
        self: &Arc<Self>,
        asked: &ApplyRequest,
        text: String,
        known: &[u64],
    ) -> Result<ApplyReport, ReloadError> {
        let refuse = |why: &str| ReloadError::Refused(why.to_owned());
        let (new, _) = config::parse(&text).map_err(|mistakes| {
            ReloadError::Refused(config::render(&mistakes, "the file", &text, false))
        })?;
        if new.validate_for(&self.node).is_err() {
            return Err(refuse(
                "the new file does not have this host: run the command on a host that stays",
            ));
        }
        let in_force = self.files.in_force();
        if in_force.keys.is_empty() && in_force.config.voters().count() > 1 {
            return Err(refuse(
                "the hosts have no `secret`, so they cannot send each other a file. Create one \
                 with `vipctl keygen`, or copy the file to each host and run `vipctl reload` there",
            ));
        }
        let hosts = self.look_everywhere(&new, Some(&text)).await;
        let last = self.files.last().await;
        let here = hosts.iter().filter(|(name, _)| *name == self.node).flat_map(|(_, file)| file);
        let here = here.flat_map(|file| [Some(&file.text), file.on_disk.as_ref()]).flatten();
        let here: Vec<_> = here.filter_map(|text| file::hash(text)).collect();
        if asked.base.is_some_and(|base| !here.contains(&base)) {
            return Err(refuse(
                "somebody else has changed the configuration meanwhile, and this file would undo \
                 that. Nothing was changed. Look at `vipctl config`, and run the command again",
            ));
        }
        let numbers = hosts.iter().filter_map(|(_, file)| file.as_ref().ok()?.applied);
        let last_number = numbers.map(|(number, _)| number).max().unwrap_or(0);
        let at = Timestamp::now();
        let file = Applied {
            // The time is newer than what a silent host has, also if this one lost its records.
            number: u64::try_from(at.as_second()).unwrap_or(0).max(last_number.saturating_add(1)),
            hash: new.file_hash(),
            replaces: file::replaced(here.into_iter().chain(known.iter().copied()), last.as_ref()),
            by: format!("{} on {}", asked.by.as_deref().unwrap_or("root"), self.node),
            at,
            text,
            moved: file::moved(&in_force.config, &new, last.as_ref(), &hosts),
        };
        let status = self.status_if_all_that_run_answer(&hosts, &new).await?;
        let plan = Plan {
            old: &in_force.config,
            new: &new,
            hosts: &hosts,
            voting: status.voting.as_ref(),
            groups: &status.groups,
            overwrite: asked.overwrite,
        };
        let mut report = plan.report(&file).map_err(ReloadError::Refused)?;
        report.costs.extend(address_in_use::warnings(&in_force.config, &new).await);
        if !asked.dry_run && !report.call_off_if_edited() {
            let _sending = self.files.applying.lock().await;
            self.files.begin(&file).await;
            self.send(&new, &file, asked.overwrite, &mut report.hosts).await;
            self.files.end().await;
        }
        Ok(report)
    }

    /// The status of this host. Refuses the file `new` if a host that runs has not answered: it would
    /// go on with the old one, and might serve beside the others.
    async fn status_if_all_that_run_answer(
        &self,
        hosts: &[Answer],
        new: &Config,
    ) -> Result<Status, ReloadError> {
        let first = self.ask(Input::Status).await?;
        let silent = hosts.iter().filter_map(|(name, file)| Some((name, file.as_ref().err()?)));
        let silent: Vec<_> = silent.collect();
        let mut status = first.clone();
        loop {
            // Only a later message tells it from a host that has just failed.
            let runs = |(name, _): &&(&String, &String)| status.last_heard(name) > Some(first.now);
            if let Some((name, why)) = silent.iter().find(runs) {
                let port = new.port;
                return Err(ReloadError::Refused(format!(
                    "{name} runs, but does not take the file on TCP port {port}: {why}. Nothing was \
                     changed. Let that port pass the firewalls of all hosts; `vipctl doctor` tests it"
                )));
            }
            if !silent.iter().any(|(name, _)| status.has_just_heard(name)) {
                return Ok(status);
            }
            tokio::time::sleep(Status::SILENCE / 10).await;
            status = self.ask(Input::Status).await?;
        }
    }

    /// Sends an applied file to the hosts that take it. Those that leave go first: they hand over
    /// what they serve.
    async fn send(
        self: &Arc<Self>,
        new: &Config,
        file: &Applied,
        overwrite: bool,
        hosts: &mut [FileOfHost],
    ) {
        let (addresses, keys) = (self.hosts(new), self.files.in_force().keys.clone());
        for state in [FileState::Leaves, FileState::Takes] {
            let take = async |host: &mut FileOfHost| {
                if host.name == self.node {
                    *host = self.take(file, overwrite).await;
                    return;
                }
                let request = Request::Take { file: file.clone(), overwrite };
                let to = addresses.iter().find(|(name, _)| *name == host.name);
                let to = to.map(|(_, to)| to.as_slice()).unwrap_or_default();
                match ask(&self.files.vrfs(), to, &keys, &request).await {
                    Ok(taken) => *host = taken,
                    // The connection ends when vipd has stopped there.
                    Err(_) if state == FileState::Leaves => {}
                    Err(why) => {
                        let next = "it answered before; `vipctl config` shows which file it has";
                        (host.state, host.details) =
                            (FileState::Failed, vec![why, next.to_owned()]);
                    }
                }
            };
            // A host that leaves and does not answer has details.
            let next = |host: &&mut FileOfHost| host.state == state && host.details.is_empty();
            join_all(hosts.iter_mut().filter(next).map(take)).await;
        }
    }

    /// Sends the file in force to the nodes that cannot fetch it, until they have it. It never ends.
    async fn send_to_moved_nodes(&self) {
        let mut changes = self.files.in_force.subscribe();
        loop {
            let in_force = Arc::clone(&changes.borrow_and_update());
            let send = async {
                // A file is loaded before it is stored as the last one.
                drop(self.files.taking.lock().await);
                let last = self.files.last().await;
                if let Some(file) = last.filter(|last| last.hash == in_force.config.file_hash()) {
                    let others = file.moved.iter().filter(|contact| contact.node != self.node);
                    let vrfs = self.files.vrfs();
                    join_all(others.map(|old| send_until_taken(&vrfs, &in_force, &file, old)))
                        .await;
                }
                std::future::pending::<()>().await;
            };
            tokio::select! {
                () = send => {}
                next = changes.changed() => if next.is_err() { return },
            }
        }
    }

    /// Brings applied files to hosts that were away, also to this one. It never ends.
    pub(crate) async fn follow_files(self: Arc<Self>) {
        tokio::join!(self.fetch_files(), self.send_to_moved_nodes());
    }

    async fn fetch_files(self: &Arc<Self>) {
        // With plain VRRP, this host would soon serve by its old file, beside the holder.
        self.follow().await;
        tokio::time::sleep(FIRST).await;
        loop {
            let problem = self.follow().await;
            self.files.report(Name::FileNotTaken, problem);
            self.files.report(Name::HostRemoved, self.removal().await);
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// A host that hears no other one asks them whether their files still have it.
    async fn removal(&self) -> Option<Words> {
        let voting = self.ask(Input::Status).await.ok()?.voting?;
        if voting.voters.iter().any(|voter| voter.alive && !voter.me) {
            return None;
        }
        let hosts = self.look_everywhere(&self.files.in_force().config, None).await;
        let lacks_me = |file: &HostFile| {
            config::parse(&file.text).is_ok_and(|(config, _)| config.find(&self.node).is_err())
        };
        let those = hosts.iter().filter(|(_, file)| file.as_ref().is_ok_and(lacks_me));
        let names: Vec<_> = those.map(|(name, _)| name.as_str()).collect();
        (!names.is_empty()).then(|| message::Applied::NotInFileOf(&names).into())
    }

    /// Takes the newest applied file: the one of another host, or of an interrupted `vipctl apply`
    /// on this one. Returns why that failed.
    async fn follow(self: &Arc<Self>) -> Option<Words> {
        // While an operator applies a file here, nothing is interrupted.
        let idle = self.files.applying.try_lock();
        let begun = if idle.is_ok() { self.files.interrupted().await } else { None };
        let resuming = idle.ok().filter(|_| begun.is_some());
        let last = self.files.last().await.map(|last| last.version());
        let offered = self.files.offered.lock().await.clone().and_then(|(file, at)| {
            (Some(file.version()) > last && clock::now() < at + 3 * INTERVAL).then_some(file)
        });
        let all = [self.newest().await, begun, offered].into_iter().flatten();
        let newest = all.max_by_key(Applied::version)?;
        let parsed = config::parse(&newest.text).ok().map(|(config, _)| config);
        if let Some(without) = parsed.filter(|config| config.validate_for(&self.node).is_err()) {
            // This host may be joining, and then the next file has it.
            self.try_lock_changes(&without).await?;
            if self.was_removed_by_mistake(&newest).await {
                self.restore(&newest).await;
                return None;
            }
            if self.is_installed_since(&newest).await {
                // An operator adds it again by hand. The others get that file later.
                return Some(message::Applied::EditedHere { by: &newest.by }.into());
            }
        }
        let taken = self.take(&newest, false).await;
        let why = match taken.state {
            FileState::Takes => {
                if resuming.is_some() {
                    self.files.end().await;
                }
                return None;
            }
            FileState::Edited => message::Applied::EditedHere { by: &newest.by },
            FileState::Same
            | FileState::Differs
            | FileState::Leaves
            | FileState::Witness
            | FileState::Failed
            | FileState::NoAnswer => {
                message::Applied::Failed { by: &newest.by, why: &taken.details }
            }
        };
        Some(why.into())
    }

    /// Whether this host knows nothing of the cluster, and got its file after `file` was applied.
    async fn is_installed_since(&self, file: &Applied) -> bool {
        let path = self.options.config.clone();
        let written = read(move || path.metadata()?.modified()).await;
        let voting = self.ask(Input::Status).await.ok().and_then(|status| status.voting);
        written.is_some_and(|at| at > file.at.into())
            && self.files.last().await.is_none()
            && voting.is_none_or(|voting| !voting.settled)
    }

    /// Whether this host, which `file` removes, has run all the time, together with a majority.
    /// Then an operator has taken these hosts for dead, on a host that was cut off.
    async fn was_removed_by_mistake(&self, file: &Applied) -> bool {
        let in_force = self.files.in_force();
        let Ok(status) = self.ask(Input::Status).await else { return false };
        let started = Now { boot: clock::now(), wall: Timestamp::now() }.at(status.started);
        let voters = status.voting.iter().flat_map(|voting| &voting.voters);
        let agreeing = voters.filter(|v| v.me || (v.alive && v.same_configuration == Some(true)));
        started < file.at && agreeing.count() >= in_force.config.majority()
    }

    /// Lets the hosts of a mistaken file load that of this host again. Each host that was removed
    /// does this, with the same result.
    async fn restore(self: &Arc<Self>, wrong: &Applied) {
        let (in_force, last) = (self.files.in_force(), self.files.last().await);
        let Ok((mistaken, _)) = config::parse(&wrong.text) else { return };
        let hash = in_force.config.file_hash();
        let file = Applied {
            number: wrong.number.saturating_add(1),
            hash,
            replaces: file::replaced([wrong.hash, hash], last.as_ref()),
            by: "the majority of the hosts".to_owned(),
            at: wrong.at,
            text: in_force.text().to_owned(),
            moved: Vec::new(),
        };
        let names = mistaken.nodes.iter().map(|node| node.name.as_str());
        let take = |name: &str| FileOfHost {
            name: name.to_owned(),
            state: FileState::Takes,
            details: Vec::new(),
            text: None,
        };
        let mut hosts: Vec<_> = names.map(take).collect();
        self.send(&mistaken, &file, false, &mut hosts).await;
        // The mistaken file lacks this host, so nobody fetches the repair from here. Until this host
        // stores the repair, it finds the mistaken file again and repeats this.
        if hosts.iter().any(|host| host.state == FileState::Takes) {
            self.take(&file, false).await;
            self.note(Note::new(clock::now(), message::Applied::Reverted { by: &wrong.by }));
        }
    }

    /// The newest applied file of the other hosts, if this one does not have it.
    async fn newest(&self) -> Option<Applied> {
        let last = self.files.last().await.map(|last| last.version());
        newest(&self.files.vrfs(), &self.files.in_force(), last, &self.node).await
    }
}

/// The newest applied file that a node other than `me` uses, if it is newer than that version.
pub(crate) async fn newest(
    vrfs: &Vrfs,
    in_force: &InForce,
    than: Option<Version>,
    me: &str,
) -> Option<Applied> {
    let request = Request::Newer { than };
    let others = in_force.config.nodes.iter().filter(|node| node.name != me);
    let others = others.map(|node| in_force.addresses(&node.name));
    let ask = async |addresses: Vec<SocketAddr>| {
        ask::<Option<Applied>>(vrfs, &addresses, &in_force.keys, &request).await.ok().flatten()
    };
    let all = join_all(others.map(ask)).await;
    all.into_iter().flatten().max_by_key(Applied::version)
}

/// Sends `file` to a node at its `old` addresses, until it has that file.
async fn send_until_taken(vrfs: &Vrfs, in_force: &InForce, file: &Applied, old: &Contact) {
    let Some(keyring) = &in_force.keyring else { return };
    let (old_keys, new) = (keyring.transfer_keys(&old.cluster), in_force.addresses(&old.node));
    let take = Request::Take { file: file.clone(), overwrite: false };
    let send = async {
        loop {
            tokio::time::sleep(PAUSE).await;
            if ask::<FileOfHost>(vrfs, &old.addresses, &old_keys, &take).await.is_ok() {
                // If it has refused the file, its status says why.
                tokio::time::sleep(INTERVAL).await;
            }
        }
    };
    let wait = async {
        loop {
            let look =
                ask::<HostFile>(vrfs, &new, &in_force.keys, &Request::Look { new: None }).await;
            let has_file =
                |host: HostFile| host.applied >= Some(file.version()) || host.text == in_force.text;
            if look.is_ok_and(has_file) {
                break;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    };
    tokio::select! {
        () = send => {}
        () = wait => {}
    }
}
