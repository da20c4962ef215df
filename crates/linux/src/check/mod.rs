//! Runs the probes of checks; each kind has its own file. A probe says in words what it found, and
//! whether that is good, bad or unknown. Other code decides how many probes make a verdict.
//!
//! Only `run` starts processes. A probe that may wait for a disk or a name does so on its own
//! thread, and never starts a second one meanwhile.

pub mod cached_file;
mod dns;
mod file;
pub mod gateway;
mod haproxy;
mod http;
mod interface;
mod line;
pub mod neighbour;
mod observer;
mod patroni;
mod ping;
mod postgresql;
mod process;
mod progress;
mod run;
mod second_look;
mod tcp;
mod unit;
mod web_server;

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::task::JoinHandle;
use tokio::time::{Sleep, sleep};
use vipd_data::progress::{Clues, Watched};
use vipd_formats::config::{Check, Config, Effect, Probe, TlsClient, without_secrets};

use crate::client::tls;
use crate::proxy::Bus;
use crate::proxy::unit::UnitProbe;

use second_look::SecondLook;

/// Why a probe did not succeed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProbeError {
    /// The target is not as it should be.
    Failed(String),
    /// The probe itself could not run, so the target's state is unknown.
    Unknown(String),
}

impl ProbeError {
    /// Classifies a failed system call of a probe. If this process lacks a right, a descriptor or
    /// memory, the target's state is unknown.
    fn of(error: &io::Error, words: String) -> Self {
        match error.raw_os_error() {
            Some(
                libc::EACCES
                | libc::EPERM
                | libc::EMFILE
                | libc::ENFILE
                | libc::ENOMEM
                | libc::ENOBUFS,
            ) => Self::Unknown(words),
            _ => Self::Failed(words),
        }
    }
}

impl std::fmt::Display for ProbeError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (Self::Failed(words) | Self::Unknown(words)) = self;
        f.write_str(words)
    }
}

impl From<String> for ProbeError {
    fn from(words: String) -> Self {
        Self::Failed(words)
    }
}

/// What a probe found, in words.
type ProbeResult = Result<String, ProbeError>;

/// Runs the same probe repeatedly.
pub struct Prober(Box<dyn DynKind>);

impl std::fmt::Debug for Prober {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Prober").finish_non_exhaustive()
    }
}

/// A kind of check: its target, and the state that it keeps between probes. Its futures may be
/// cancelled and called again.
trait Kind: Send {
    /// Probes once, within `limit`.
    fn probe(&mut self, limit: &mut Limit) -> impl Future<Output = ProbeResult> + Send;

    /// Waits until the target may have changed. Most kinds cannot know that, and wait forever.
    fn changed(&mut self) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }

    /// Takes new facts about the proxy. Most kinds need none.
    fn watch(&mut self, _: &Watched) {}

    /// What the last probe has shown about the proxy.
    fn clues(&self) -> Clues {
        Clues::default()
    }
}

/// [`Kind`] with boxed futures, which `dyn` needs.
trait DynKind: Send {
    fn boxed_probe<'a>(&'a mut self, limit: &'a mut Limit) -> BoxFuture<'a, ProbeResult>;
    fn boxed_changed(&mut self) -> BoxFuture<'_, ()>;
    fn dyn_watch(&mut self, watched: &Watched);
    fn dyn_clues(&self) -> Clues;
}

impl<K: Kind> DynKind for K {
    fn boxed_probe<'a>(&'a mut self, limit: &'a mut Limit) -> BoxFuture<'a, ProbeResult> {
        Box::pin(self.probe(limit))
    }

    fn boxed_changed(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(self.changed())
    }

    fn dyn_watch(&mut self, watched: &Watched) {
        self.watch(watched);
    }

    fn dyn_clues(&self) -> Clues {
        self.clues()
    }
}

impl Prober {
    /// Creates a prober that uses systemd on the system bus.
    pub fn new(what: &Probe) -> Self {
        Self::with_bus(what, Bus::System)
    }

    /// The same for a check of the file. If the addresses follow the role of a database server, only
    /// an answer of that server is a result.
    pub fn for_check(check: &Check) -> Self {
        match (&check.what, check.effect) {
            (Probe::Patroni(http), Effect::Role) => Self(Box::new(patroni::Member::new(http))),
            (Probe::Postgresql(what), Effect::Role) => {
                Self(Box::new(postgresql::Server::needing_answer(what.clone())))
            }
            (what, _) => Self::new(what),
        }
    }

    /// The same with what the rest of the file says about the proxy, as the daemon runs the check.
    pub fn in_file(check: &Check, config: &Config) -> Self {
        let mut prober = Self::for_check(check);
        let watched = Watched::by(check, config);
        prober.watch(&watched);
        Self(SecondLook::add_to(prober.0, check, watched))
    }

    /// Takes what a new file says about the proxy.
    pub fn watch(&mut self, watched: &Watched) {
        self.0.dyn_watch(watched);
    }

    /// What the last probe has shown about the proxy.
    pub fn clues(&self) -> Clues {
        self.0.dyn_clues()
    }

    /// Creates a prober that uses systemd on `bus`.
    pub fn with_bus(what: &Probe, bus: Bus) -> Self {
        Self(match what.clone() {
            Probe::Tcp(address) => Box::new(tcp::Tcp(address)),
            Probe::Progress(what) => Box::new(progress::ProgressCheck::new(what)),
            Probe::Http(http) => Box::new(http::Http::new(http)),
            Probe::Patroni(http) => Box::new(http::Http::patroni(http)),
            Probe::Haproxy { socket, backend } => Box::new(haproxy::Haproxy::new(socket, backend)),
            Probe::WebServer(address) => {
                Box::new(web_server::WebServer { address, is_unanswered: false })
            }
            Probe::Dns(address) => Box::new(dns::Dns(address)),
            Probe::Postgresql(what) => Box::new(postgresql::Server::new(what)),
            Probe::Unit(name) => Box::new(UnitProbe::new(bus, name)),
            Probe::Process(path) => Box::new(process::Process::new(path)),
            Probe::File { path, value } => Box::new(file::File::new(path, value)),
            Probe::Interface(name) => Box::new(interface::Interface::new(name)),
            Probe::Neighbour(ip) => Box::new(neighbour::Neighbour::new(ip)),
            Probe::Ping(ip) => Box::new(ping::Ping::new(ip)),
            Probe::BuiltIn(_) => Box::new(BuiltIn),
            Probe::Run { argv, user, role } => Box::new(run::Run::new(argv, user, role)),
        })
    }

    /// Probes once, for at most `limit`; a script may take one more second to be killed. May be
    /// cancelled and called again.
    ///
    /// # Errors
    /// In words, without secrets: what is wrong with the target, or why that is unknown.
    pub async fn probe(&mut self, limit: Duration) -> Result<String, ProbeError> {
        match self.0.boxed_probe(&mut Limit::after(limit)).await {
            Ok(found) => Ok(without_secrets(&found)),
            Err(ProbeError::Failed(found)) => Err(ProbeError::Failed(without_secrets(&found))),
            Err(ProbeError::Unknown(found)) => Err(ProbeError::Unknown(without_secrets(&found))),
        }
    }

    /// Waits until the target may have changed, so that the next probe should run now: a process
    /// ended, or a unit or an interface changed. Waits forever for other kinds.
    ///
    /// May be cancelled and called again. Call it only between probes, because a probe discards
    /// pending changes.
    pub async fn changed(&mut self) {
        self.0.boxed_changed().await;
    }
}

/// The results of such a check come from the core.
struct BuiltIn;

impl Kind for BuiltIn {
    async fn probe(&mut self, _: &mut Limit) -> ProbeResult {
        Err(ProbeError::Unknown("only a running vipd knows that".to_owned()))
    }
}

struct Limit {
    over: Pin<Box<Sleep>>,
    time: Duration,
}

impl Limit {
    fn after(time: Duration) -> Self {
        Self { over: Box::pin(sleep(time)), time }
    }

    /// Waits for `work`. After the time limit, returns `late` and the limit as an error.
    async fn run<T>(&mut self, work: impl Future<Output = T>, late: &str) -> Result<T, String> {
        tokio::select! {
            biased;
            done = work => Ok(done),
            () = &mut self.over => Err(format!("{late} within {:?}", self.time)),
        }
    }
}

/// Blocking work on another thread; at most one at a time.
struct BlockingTask<T>(Option<JoinHandle<T>>);

impl<T: Send + 'static> BlockingTask<T> {
    const IDLE: Self = Self(None);

    /// Starts `work`, or waits for earlier work that has not ended yet.
    async fn run(&mut self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, String> {
        let task = self.0.get_or_insert_with(|| tokio::task::spawn_blocking(work));
        let done = task.await;
        self.0 = None;
        done.map_err(|e| e.to_string())
    }
}

/// Reads the files for TLS before each probe, so that renewed certificates count at once.
struct TlsFiles(BlockingTask<Result<tls::Client, String>>);

impl TlsFiles {
    const IDLE: Self = Self(BlockingTask::IDLE);

    /// A file that cannot be used says nothing about the server.
    async fn read(
        &mut self,
        settings: TlsClient,
        limit: &mut Limit,
    ) -> Result<tls::Client, ProbeError> {
        let read = self.0.run(move || tls::Client::load(&settings));
        let read = limit.run(read, "the files for TLS were not read").await;
        read.flatten().flatten().map_err(ProbeError::Unknown)
    }
}
