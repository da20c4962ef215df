//! Runs a proxy that is a command: starts it, watches it, and collects its exit status.
//!
//! The command must stay in the foreground. It counts as started if it still runs [`SETTLE`] after
//! its program was executed. To stop it, its whole process group gets SIGTERM, and SIGKILL after
//! the time limit. When the command itself ends, the rest of its group is killed.

use std::future::Future;
use std::io;
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::process::ExitStatus;
use std::time::Duration;

use rustix::process::Signal;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::task::JoinHandle;
use vipd_data::event::{ProxyEvent, ProxyNotice};
use vipd_formats::config::without_secrets;
use vipd_formats::types::GroupId;

use crate::process::spawn::{self, Child, Options, Spawned};

use super::{Deadline, GRACE, Orders, Report, Request, Settings, Target, boxed};

/// How long a command must run to count as started: enough time to fail because of a bad
/// configuration or a port in use.
const SETTLE: Duration = Duration::from_millis(100);
/// The longest output line that is logged in full, in bytes.
const MAX_LINE: usize = 1024;
/// How many lines per second are logged from each output. Further lines are counted.
const MAX_LINES: u32 = 100;
/// After a command has ended, how long to wait for the rest of its output.
const OUTPUT_WAIT: Duration = Duration::from_millis(50);

/// Handles one command until the task is retired and the command has ended.
pub(super) async fn run(argv: Vec<String>, user: Option<String>, orders: Orders, report: Report) {
    let mut command = Command {
        argv,
        user,
        orders,
        report,
        settings: Settings { start: GRACE, stop: GRACE, active_only: false },
        phase: Phase::Down { how: boxed("not started") },
        pending: None,
        retired: false,
        has_warned: false,
    };
    while !(command.retired && matches!(command.phase, Phase::Down { .. })) {
        command.step().await;
    }
}

struct Command {
    argv: Vec<String>,
    user: Option<String>,
    orders: Orders,
    report: Report,
    settings: Settings,
    phase: Phase,
    /// The order that is not answered yet, and the time limit of a start.
    pending: Option<(Target, Deadline)>,
    retired: bool,
    has_warned: bool,
}

enum Phase {
    Down {
        how: Box<str>,
    },
    /// vipd looks up the user and executes the program.
    Preparing {
        launch: Pin<Box<dyn Future<Output = Launched> + Send>>,
    },
    /// The program was executed, but does not run long enough yet.
    Settling {
        running: Running,
        until: Deadline,
    },
    Up {
        running: Running,
    },
    /// It got a signal to end.
    Stopping {
        running: Running,
        until: Deadline,
        killed: bool,
    },
}

/// An executed program, and whether it runs as vipd's own user.
type Launched = Result<(Spawned, bool), String>;

async fn launch(argv: Vec<String>, user: Option<String>) -> Launched {
    let lookup = tokio::task::spawn_blocking(move || spawn::account(user.as_deref()));
    let account = lookup.await.map_err(|e| e.to_string())??;
    let may_be_own = account.is_none();
    let program = argv.first().cloned().unwrap_or_default();
    let spawned = spawn::spawn(argv, account, Options::default()).await;
    let spawned = spawned.map_err(|e| format!("{program}: {e}"))?;
    let own = may_be_own && matches!(spawned.child, Child::Local(_));
    Ok((spawned, own))
}

/// A running command, and the tasks that log its two outputs and return the last line.
struct Running {
    child: Child,
    output: [JoinHandle<String>; 2],
}

enum Step {
    Order(Request),
    Launched(Launched),
    Ended(io::Result<ExitStatus>),
    /// The phase reached its time limit.
    PhaseOver,
    /// The order reached its time limit.
    Overdue,
}

impl Phase {
    /// Waits for the event that ends the phase. May be cancelled and called again.
    async fn next_step(&mut self) -> Step {
        match self {
            Self::Down { .. } => std::future::pending().await,
            Self::Preparing { launch } => Step::Launched(launch.await),
            Self::Up { running } => Step::Ended(running.child.ended().await),
            Self::Settling { running, until } | Self::Stopping { running, until, .. } => {
                tokio::select! {
                    status = running.child.ended() => Step::Ended(status),
                    () = until.wait() => Step::PhaseOver,
                }
            }
        }
    }

    fn state(&self) -> ProxyEvent {
        match self {
            Self::Down { how } => ProxyEvent::Stopped { how: how.clone() },
            Self::Preparing { .. } | Self::Settling { .. } => ProxyEvent::Starting,
            Self::Up { running } => ProxyEvent::Running { pid: running.child.id() },
            Self::Stopping { .. } => ProxyEvent::Stopping,
        }
    }
}

impl Command {
    async fn step(&mut self) {
        let start_timed_out = async {
            match &mut self.pending {
                Some((_, limit)) => limit.wait().await,
                None => std::future::pending().await,
            }
        };
        let step = tokio::select! {
            biased;
            step = self.phase.next_step() => step,
            request = self.orders.next(), if !self.retired => Step::Order(request),
            () = start_timed_out => Step::Overdue,
        };
        match step {
            Step::Order(request) => self.apply(request).await,
            Step::Launched(launched) => self.launched(launched).await,
            Step::Ended(status) => self.handle_end(status).await,
            Step::PhaseOver => self.phase_over().await,
            Step::Overdue => self.start_timed_out().await,
        }
    }

    async fn apply(&mut self, request: Request) {
        self.settings = request.settings;
        self.retired = request.retired;
        self.report.muted = !request.watched;
        if request.watch {
            self.report.last_reported = None;
            self.report.state(self.phase.state()).await;
        }
        match request.target {
            Some(Target::Start) if !self.retired => self.start().await,
            Some(Target::Stop) => self.stop().await,
            _ if self.retired => self.stop().await,
            _ => {}
        }
    }

    async fn start(&mut self) {
        self.pending = Some((Target::Start, Deadline::after(self.settings.start)));
        match self.phase {
            Phase::Down { .. } => self.prepare().await,
            Phase::Up { .. } => self.answer(self.phase.state()).await,
            // The start continues, or follows as soon as the previous run has ended.
            Phase::Preparing { .. } | Phase::Settling { .. } | Phase::Stopping { .. } => {}
        }
    }

    async fn prepare(&mut self) {
        let launch = Box::pin(launch(self.argv.clone(), self.user.clone()));
        self.phase = Phase::Preparing { launch };
        self.report.state(ProxyEvent::Starting).await;
    }

    async fn launched(&mut self, launched: Launched) {
        if matches!(launched, Ok((_, true))) && !self.has_warned {
            self.has_warned = true;
            self.report.notice(ProxyEvent::Notice(ProxyNotice::OwnUser)).await;
        }
        match launched {
            Ok((Spawned { child, out, err, .. }, _)) => {
                let output =
                    [self.log_output("stdout", out.into()), self.log_output("stderr", err.into())];
                let running = Running { child, output };
                self.phase = Phase::Settling {
                    running,
                    until: Deadline::after(SETTLE.min(self.settings.start)),
                };
            }
            Err(why) => {
                self.phase = Phase::Down { how: boxed(&why) };
                self.answer(ProxyEvent::Failed { why: boxed(why) }).await;
            }
        }
    }

    async fn stop(&mut self) {
        self.pending = Some((Target::Stop, Deadline::NEVER));
        match std::mem::replace(&mut self.phase, Phase::Down { how: boxed("not started") }) {
            Phase::Down { how } => {
                self.phase = Phase::Down { how };
                self.answer(self.phase.state()).await;
            }
            Phase::Preparing { .. } => self.answer(self.phase.state()).await,
            Phase::Settling { running, .. } | Phase::Up { running } => {
                running.child.signal(Signal::TERM);
                let until = Deadline::after(self.settings.stop);
                self.phase = Phase::Stopping { running, until, killed: false };
                self.report.state(ProxyEvent::Stopping).await;
            }
            Phase::Stopping { running, until, killed } => {
                // An earlier stop was given up: allow a little more time.
                let until = if until.0.is_none() { Deadline::after(GRACE) } else { until };
                self.phase = Phase::Stopping { running, until, killed };
            }
        }
    }

    async fn handle_end(&mut self, status: io::Result<ExitStatus>) {
        let how = status.map_or_else(|e| e.to_string(), spawn::describe_end);
        let ended = std::mem::replace(&mut self.phase, Phase::Down { how: boxed(&how) });
        let stopping = matches!(ended, Phase::Stopping { .. });
        let last_line = ended.last_line().await;
        tracing::debug!(group = %self.report.first_group, program = self.program(), how, "proxy ended");
        match self.pending.as_ref().map(|(target, _)| *target) {
            Some(Target::Start) if stopping => self.prepare().await,
            Some(Target::Start) => {
                let why = if last_line.is_empty() { how } else { format!("{how}: {last_line}") };
                self.answer(ProxyEvent::Failed { why: boxed(why) }).await;
            }
            Some(Target::Stop) => self.answer(self.phase.state()).await,
            None => self.report.state(self.phase.state()).await,
        }
    }

    async fn phase_over(&mut self) {
        match std::mem::replace(&mut self.phase, Phase::Down { how: boxed("not started") }) {
            Phase::Settling { running, .. } => {
                self.phase = Phase::Up { running };
                self.answer(self.phase.state()).await;
            }
            Phase::Stopping { running, killed: false, .. } => {
                running.child.signal(Signal::KILL);
                self.phase =
                    Phase::Stopping { running, until: Deadline::after(GRACE), killed: true };
            }
            Phase::Stopping { running, killed, .. } => {
                let why = format!("process {} goes on after SIGKILL", running.child.id());
                self.phase = Phase::Stopping { running, until: Deadline::NEVER, killed };
                if matches!(self.pending, Some((Target::Stop, _))) {
                    self.answer(ProxyEvent::Stuck { why: boxed(why) }).await;
                }
            }
            // These phases have no time limit.
            phase @ (Phase::Down { .. } | Phase::Preparing { .. } | Phase::Up { .. }) => {
                self.phase = phase;
            }
        }
    }

    /// Handles a start that reached its time limit.
    async fn start_timed_out(&mut self) {
        let why = match &self.phase {
            Phase::Preparing { .. } => {
                self.phase = Phase::Down { how: boxed("not started") };
                "its file system does not answer, or the lookup of its user takes too long"
            }
            Phase::Stopping { .. } => "the previous run has not ended",
            Phase::Settling { .. } => return self.phase_over().await,
            Phase::Down { .. } | Phase::Up { .. } => "no answer",
        };
        let why = boxed(format!("not started after {:?}: {why}", self.settings.start));
        self.answer(ProxyEvent::Failed { why }).await;
    }

    async fn answer(&mut self, answer: ProxyEvent) {
        self.pending = None;
        self.report.answer(answer).await;
        // The state after a refusal is already known; report only the next change.
        self.report.last_reported = Some(self.phase.state());
    }

    fn program(&self) -> &str {
        self.argv.first().map_or("", String::as_str)
    }

    fn log_output(&self, stream: &'static str, fd: OwnedFd) -> JoinHandle<String> {
        tokio::spawn(log_output(self.report.first_group, stream, fd))
    }
}

impl Phase {
    /// The last line of output, preferably from standard error.
    async fn last_line(self) -> String {
        let (Self::Settling { running, .. }
        | Self::Up { running }
        | Self::Stopping { running, .. }) = self
        else {
            return String::new();
        };
        let mut last = String::new();
        for mut reader in running.output {
            match tokio::time::timeout(OUTPUT_WAIT, &mut reader).await {
                Ok(Ok(line)) if !line.is_empty() => last = line,
                Ok(_) => {}
                Err(_) => reader.abort(),
            }
        }
        last
    }
}

/// Logs what comes through a pipe, line by line, and returns the last line.
///
/// Reads to the end even if lines are no longer logged, so that the command never blocks.
async fn log_output(group: GroupId, stream: &'static str, fd: OwnedFd) -> String {
    let Ok(mut pipe) = pipe::Receiver::from_owned_fd(fd) else { return String::new() };
    let (mut left, mut dropped) = (MAX_LINES, 0_u64);
    let mut second = Deadline::after(Duration::from_secs(1));
    let mut buffer = [0; 4096];
    let (mut line, mut last) = (Vec::new(), String::new());
    loop {
        tokio::select! {
            read = pipe.read(&mut buffer) => {
                let bytes = &buffer[..read.unwrap_or(0)];
                for byte in bytes {
                    match byte {
                        b'\n' => log(group, stream, &mut line, &mut last, &mut left, &mut dropped),
                        byte if line.len() < MAX_LINE => line.push(*byte),
                        _ => {}
                    }
                }
                if bytes.is_empty() {
                    log(group, stream, &mut line, &mut last, &mut left, &mut dropped);
                    return last;
                }
            }
            () = second.wait(), if left < MAX_LINES => {
                if dropped > 0 {
                    tracing::info!(
                        target: "proxy", %group, stream, dropped,
                        "the proxy printed more than {MAX_LINES} lines in a second, so the rest is \
                         not logged. The proxy is not affected"
                    );
                }
                (left, dropped, second) = (MAX_LINES, 0, Deadline::after(Duration::from_secs(1)));
            }
        }
    }
}

fn log(
    group: GroupId,
    stream: &str,
    line: &mut Vec<u8>,
    last: &mut String,
    left: &mut u32,
    dropped: &mut u64,
) {
    let text: String =
        String::from_utf8_lossy(line).chars().filter(|c| !c.is_control() || *c == '\t').collect();
    let text = without_secrets(&text);
    line.clear();
    if text.trim().is_empty() {
        return;
    }
    if *left == 0 {
        *dropped += 1;
    } else {
        *left -= 1;
        tracing::info!(target: "proxy", %group, stream, "{text}");
    }
    *last = text;
}
