//! Runs fence agents: programs that cut a host's power.
//!
//! An agent reads `name=value` lines from its standard input and answers by its exit status. It
//! runs without arguments, in its own session, and with a time limit, after which it and all
//! processes that it started are killed. Secrets are read for each run and given only to the agent.

pub(super) mod agent;
pub mod check;
pub mod metadata;
mod ping;
mod processes;
pub mod times;
pub(super) mod trust;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use vipd_formats::config::{Device, KDUMP};
use vipd_formats::types::Instant;
use zeroize::Zeroizing;

use crate::state::passwords;
use crate::system::clock;

use agent::Ended;
use metadata::Metadata;

/// The limit for an agent's metadata, and for reading its files from disk.
const FILES_LIMIT: Duration = Duration::from_secs(5);
/// How long a failure to get metadata is cached, so that not every run waits for it.
const RETRY: Duration = Duration::from_mins(5);
/// The pause between two checks whether the power is off.
const PAUSE: Duration = Duration::from_secs(1);

/// An action of an agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Verb {
    /// Turn the power on.
    On,
    /// Turn the power off.
    Off,
    /// Report whether the power is on.
    Status,
    /// Report whether the device can be reached.
    Monitor,
}

impl Verb {
    /// The agents' name of the action.
    pub fn name(self) -> &'static str {
        match self {
            Self::On => "on",
            Self::Off => "off",
            Self::Status => "status",
            Self::Monitor => "monitor",
        }
    }
}

/// The result of one run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The agent did what it was asked.
    Done,
    /// The power is on.
    On,
    /// The power is off.
    Off,
    /// The agent reported a failure.
    Failed {
        /// The agent's error message, or its exit status if there is none.
        why: String,
    },
    /// The agent was killed at its time limit.
    TimedOut,
    /// The agent was not started.
    NotStarted {
        /// The reason.
        why: String,
    },
}

impl Outcome {
    /// Whether the agent did or answered what it was asked.
    pub fn is_good(&self) -> bool {
        match self {
            Self::Done | Self::On | Self::Off => true,
            Self::Failed { .. } | Self::TimedOut | Self::NotStarted { .. } => false,
        }
    }
}

/// One run of an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    /// Its result.
    pub outcome: Outcome,
    /// The end of the output, for people. Secrets are replaced by asterisks.
    pub output: String,
    /// How long it took.
    pub took: Duration,
}

/// A file's modification time and size.
type Stamp = (SystemTime, u64);
/// The metadata of agents, by path.
type Cache = BTreeMap<PathBuf, Cached>;

#[derive(Clone, Debug)]
struct Cached {
    stamp: Stamp,
    metadata: Result<Metadata, String>,
    /// When a failure expires.
    until: Option<Instant>,
}

/// Runs fence agents and caches their metadata.
#[derive(Debug)]
pub struct Agents {
    /// The first part of the tag that all processes started by these agents have.
    scope: String,
    runs: AtomicU64,
    cache: Mutex<Cache>,
}

impl Agents {
    /// `scope` identifies this program on the host and stays the same after a restart, like the
    /// runtime directory. The namespaces are added to it, because containers may use the same
    /// directory while their processes are visible here.
    pub fn new(scope: &Path) -> Self {
        let scope = scope.display().to_string().replace(['\0', '\n', '#'], "_");
        let scope = format!("{scope}#{}{}", namespace("net"), namespace("pid"));
        Self { scope, runs: AtomicU64::new(0), cache: Mutex::new(Cache::new()) }
    }

    /// Kills the processes that an earlier run of this program left behind: a forgotten agent could
    /// still switch a host off. Returns their number. Call it before the first [`run`].
    ///
    /// [`run`]: Self::run
    pub fn reap(&self) -> usize {
        processes::kill_tagged(&format!("{}#", self.scope))
    }

    /// Runs `device`'s agent once. Dropping the future kills the agent.
    ///
    /// The calling thread must live as long as the agent: see [`super::proxy`].
    pub async fn run(&self, device: &Device, verb: Verb, victim: &str) -> Run {
        let start = clock::now();
        let (outcome, output) = if device.is_test() {
            (ping::check_network(device, verb).await, String::new())
        } else {
            match self.run_agent(device, verb, victim).await {
                Ok((ended, output)) => (outcome(verb, &ended, &output), output),
                Err(why) => (Outcome::NotStarted { why }, String::new()),
            }
        };
        Run { outcome, output, took: clock::now().since(start) }
    }

    /// Tests whether the device works, without switching anything. Asks for its status or, if the
    /// agent has no such action, whether the device can be reached.
    pub async fn probe(&self, device: &Device, victim: &str) -> Run {
        if device.is_test() {
            return self.run(device, Verb::Off, victim).await;
        }
        if device.stem() == KDUMP {
            // This agent listens only while it fences; before that it checks this host's own
            // kernel.
            let start = clock::now();
            let outcome = match self.metadata(device).await {
                Ok(_) => Outcome::Done,
                Err(why) => Outcome::NotStarted { why },
            };
            return Run { outcome, output: String::new(), took: clock::now().since(start) };
        }
        let no_status = self.metadata(device).await.is_ok_and(|m| !m.has("status"));
        self.run(device, if no_status { Verb::Monitor } else { Verb::Status }, victim).await
    }

    /// Turns the power off and verifies that it is off. Returns `Off` or the failure, and whether
    /// the power was switched: a device that is already off is left alone.
    ///
    /// If the agent cannot report the power state, its success counts as `Off`. While the power is
    /// still on, asks again until the device's time limit; the last run may take as long once more.
    /// Makes one attempt, without the device's delay. Nothing is switched if `is_wanted` says no: the
    /// first question whether the power is on may have taken long.
    pub async fn off_verified(
        &self,
        device: &Device,
        victim: &str,
        is_wanted: impl AsyncFnOnce() -> bool,
    ) -> (Run, bool) {
        let start = clock::now();
        if device.is_test() {
            let mut run = self.run(device, Verb::Off, victim).await;
            if run.outcome == Outcome::Done {
                run.outcome = Outcome::Off;
            }
            return (run, false);
        }
        let metadata = self.metadata(device).await;
        let lacks = |action| metadata.as_ref().is_ok_and(|m| !m.has(action));
        let no_status = lacks("status");
        // An agent with neither `status` nor `on` did not switch anything: it observed that the
        // host is off.
        let switches = !no_status || !lacks("on");
        if !no_status {
            let before = self.run(device, Verb::Status, victim).await;
            // If the status is unknown now, a successful switch could not be verified either.
            if before.outcome != Outcome::On {
                return (before, false);
            }
        }
        if !is_wanted().await {
            let why = format!("{victim} is heard again, so its power was not cut");
            let (outcome, took) = (Outcome::Failed { why }, clock::now().since(start));
            return (Run { outcome, output: String::new(), took }, false);
        }
        let mut run = self.run(device, Verb::Off, victim).await;
        if run.outcome == Outcome::Done {
            run.outcome = if no_status {
                Outcome::Off
            } else {
                loop {
                    let status = self.run(device, Verb::Status, victim).await;
                    let spent = clock::now().since(start);
                    if status.outcome == Outcome::On && spent + PAUSE < device.timeout {
                        tokio::time::sleep(PAUSE).await;
                        continue;
                    }
                    run.output.push_str(&status.output);
                    break verified(status.outcome);
                }
            };
        }
        run.took = clock::now().since(start);
        (run, switches)
    }

    /// Turns the power on. Returns the run, and whether the power may have been off until then.
    pub async fn on_unless_on(&self, device: &Device, victim: &str) -> (Run, bool) {
        if self.metadata(device).await.is_ok_and(|m| m.has("status")) {
            let before = self.run(device, Verb::Status, victim).await;
            if before.outcome == Outcome::On {
                return (before, false);
            }
        }
        (self.run(device, Verb::On, victim).await, true)
    }

    /// The metadata of `device`'s agent, cached until the agent's file changes.
    ///
    /// # Errors
    /// In words: the agent does not exist, or its metadata cannot be read.
    pub async fn metadata(&self, device: &Device) -> Result<Metadata, String> {
        let path = device.path();
        let found = path.clone();
        let stamp = blocking(move || trust::check_program(&found)).await??;
        let known = |cache: &Cache| match cache.get(&path) {
            Some(s) if s.stamp == stamp && s.until.is_none_or(|t| clock::now() < t) => {
                Some(s.metadata.clone())
            }
            Some(_) | None => None,
        };
        let cached = self.cache.lock().ok().as_deref().and_then(known);
        if let Some(metadata) = cached {
            return metadata;
        }
        let input = Zeroizing::new("action=metadata\n".to_owned());
        let result = agent::execute(&path, &self.new_tag(), input, FILES_LIMIT, agent::WHOLE)
            .await
            .map_err(|e| format!("{}: {e}", path.display()))?;
        let metadata = match result.ended {
            Ended::Exited(0) => metadata::parse(&String::from_utf8_lossy(&result.stdout))
                .map_err(|e| format!("{}: invalid metadata: {e}", path.display())),
            Ended::Exited(code) => {
                Err(format!("{}: no metadata: exit status {code}", path.display()))
            }
            Ended::Killed(how) => Err(format!("{}: no metadata: {how}", path.display())),
            Ended::TimedOut => {
                Err(format!("{}: no metadata within {FILES_LIMIT:?}", path.display()))
            }
        };
        let until = metadata.is_err().then(|| clock::now() + RETRY);
        if let Ok(mut cache) = self.cache.lock() {
            cache.insert(path, Cached { stamp, metadata: metadata.clone(), until });
        }
        metadata
    }

    /// Marks the processes of one run, so that [`Agents::reap`] finds them after a crash.
    pub fn new_tag(&self) -> String {
        let run = self.runs.fetch_add(1, Ordering::Relaxed);
        format!("{}#{}#{run}", self.scope, std::process::id())
    }

    async fn run_agent(
        &self,
        device: &Device,
        verb: Verb,
        victim: &str,
    ) -> Result<(Ended, String), String> {
        let path = device.path();
        let (program, sources) = (path.clone(), device.secrets.clone());
        let secrets = blocking(move || {
            trust::check_program(&program)?;
            sources.iter().map(passwords::read).collect::<Result<Vec<_>, _>>()
        });
        let secrets = secrets.await??;
        let metadata = self.metadata(device).await.ok();
        let host = metadata.as_ref().and_then(Metadata::host_argument);
        let host = host.filter(|_| device.parameter(&["port", "plug"]).is_none());
        let mut device = device.clone();
        if let Some(metadata) = &metadata {
            device.parameters.retain(|(name, value)| !metadata.is_off_unless_given(name, value));
        }
        let input = agent::input(&device, verb, victim, host, &secrets)?;
        let hidden: Vec<_> = secrets.iter().map(|s| &s.value).collect();
        let result = agent::execute(&path, &self.new_tag(), input, device.timeout, agent::TAIL)
            .await
            .map_err(|e| format!("{}: {e}", path.display()))?;
        let output = agent::printable(&result, &hidden);
        Ok((result.ended, output))
    }
}

/// The kernel's number of a namespace of this process; empty if unknown.
fn namespace(kind: &str) -> String {
    let link = std::fs::read_link(format!("/proc/self/ns/{kind}")).unwrap_or_default();
    link.display().to_string()
}

/// The result of `off` after a status request.
fn verified(status: Outcome) -> Outcome {
    match status {
        Outcome::On => Outcome::Failed {
            why: "the agent turned it off, and then says that it is on".to_owned(),
        },
        Outcome::Failed { why } => Outcome::Failed {
            why: format!("turned off, but the power state could not be verified: {why}"),
        },
        other @ (Outcome::Off | Outcome::TimedOut | Outcome::NotStarted { .. }) => other,
        Outcome::Done => Outcome::Off,
    }
}

fn outcome(verb: Verb, ended: &Ended, output: &str) -> Outcome {
    match (ended, verb) {
        (Ended::Exited(0), Verb::Status) => Outcome::On,
        (Ended::Exited(2), Verb::Status) => Outcome::Off,
        (Ended::Exited(0), Verb::On | Verb::Off | Verb::Monitor)
        | (Ended::Exited(2), Verb::Monitor) => Outcome::Done,
        (Ended::Exited(code), _) => {
            Outcome::Failed { why: agent::error_line(output, &format!("exit status {code}")) }
        }
        (Ended::Killed(how), _) => Outcome::Failed { why: agent::error_line(output, how) },
        (Ended::TimedOut, _) => Outcome::TimedOut,
    }
}

/// Runs `work`, which may block on a disk, with a time limit.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, String> {
    match tokio::time::timeout(FILES_LIMIT, tokio::task::spawn_blocking(work)).await {
        Ok(Ok(done)) => Ok(done),
        Ok(Err(e)) => Err(e.to_string()),
        Err(_) => Err(format!("its files cannot be read within {FILES_LIMIT:?}")),
    }
}
