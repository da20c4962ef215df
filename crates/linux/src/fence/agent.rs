//! Runs a fence agent, or the agent of a cloud, once.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::unix::pipe;
use vipd_formats::config::Device;
use zeroize::Zeroizing;

use crate::process::spawn::{self, Child, Options, Spawned};
use crate::state::passwords::SecretValue;

use super::{Verb, processes};

/// After an agent has exited, how long to wait for the rest of its output.
const OUTPUT_WAIT: Duration = Duration::from_millis(50);
/// How much output is shown to people, in bytes.
const MAX_SHOWN: usize = 4096;
/// How much of each output is kept: what is shown, and one secret of maximum length, so that no
/// part of a secret is shown.
pub(crate) const TAIL: Keep = Keep::Last(MAX_SHOWN + crate::state::passwords::LONGEST);
/// For metadata: everything, up to a limit.
pub(super) const WHOLE: Keep = Keep::First(1 << 20);

#[derive(Clone, Copy, Debug)]
pub(crate) enum Keep {
    First(usize),
    Last(usize),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Ended {
    Exited(i32),
    /// By a signal that vipd did not send.
    Killed(String),
    TimedOut,
}

#[derive(Debug)]
pub(crate) struct AgentOutput {
    pub(crate) ended: Ended,
    pub(super) stdout: Vec<u8>,
    pub(super) stderr: Vec<u8>,
    /// For each output, whether its beginning was dropped.
    cut: [bool; 2],
}

/// The text for an agent's standard input. `action` is first: without it, agents reboot the host.
///
/// # Errors
/// A value has more than one line.
pub(super) fn input(
    device: &Device,
    verb: Verb,
    victim: &str,
    host: Option<&'static str>,
    secrets: &[SecretValue],
) -> Result<Zeroizing<String>, String> {
    let room: usize = device.parameters.iter().map(|(n, v)| n.len() + v.len() + 4).sum();
    let secret: usize = secrets.iter().map(|s| s.parameter.len() + s.value.len() + 4).sum();
    // A string that is moved to grow leaves a copy of the secrets in memory.
    let mut text = Zeroizing::new(String::with_capacity(room + secret + 3 * victim.len() + 64));
    let mut line = |name: &str, value: &str| {
        if value.contains(['\n', '\r', '\0']) {
            return Err(format!("`{name}` is more than one line"));
        }
        text.push_str(name);
        // Agents remove one pair of quotes.
        let quoted = value.len() > 1 && value.starts_with('"') && value.ends_with('"');
        let quote = if quoted { "\"" } else { "" };
        for part in ["=", quote, value, quote, "\n"] {
            text.push_str(part);
        }
        Ok(())
    };
    line("action", verb.name())?;
    line("nodename", victim)?;
    if let Some(host) = host {
        line(host, victim)?;
    }
    for (name, value) in &device.parameters {
        line(name, value)?;
    }
    for secret in secrets {
        line(&secret.parameter, &secret.value)?;
    }
    Ok(text)
}

/// On drop, kills the agent and every process that it started, even those that left its session.
struct Guard<'m> {
    child: Child,
    tag: &'m str,
}

impl Drop for Guard<'_> {
    fn drop(&mut self) {
        self.child.signal(rustix::process::Signal::KILL);
        processes::kill_tagged(self.tag);
    }
}

/// Runs `program` with `input`, and kills it after `limit`.
///
/// # Errors
/// The program could not be executed.
pub(super) async fn execute(
    program: &Path,
    tag: &str,
    input: Zeroizing<String>,
    limit: Duration,
    keep: Keep,
) -> io::Result<AgentOutput> {
    execute_with(vec![program.to_string_lossy().into_owned()], Vec::new(), tag, input, limit, keep)
        .await
}

/// The same with arguments, and with variables that add to the usual ones or replace them.
pub(crate) async fn execute_with(
    argv: Vec<String>,
    more: Vec<(String, String)>,
    tag: &str,
    input: Zeroizing<String>,
    limit: Duration,
    keep: Keep,
) -> io::Result<AgentOutput> {
    let variables = [
        ("PATH", "/usr/sbin:/usr/bin:/sbin:/bin"),
        ("LC_ALL", "C.UTF-8"),
        ("HOME", "/"),
        // An agent's error must not be hidden by warnings about old Python libraries.
        ("PYTHONWARNINGS", "ignore"),
        (processes::VARIABLE, tag),
    ];
    let env = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let env = env.into_iter().chain(more).collect();
    let options =
        Options { env: Some(env), input: true, kill_with_parent: true, ..Options::default() };
    let over = tokio::time::sleep(limit).deadline();
    let spawned = tokio::time::timeout_at(over, spawn::spawn(argv, None, options)).await;
    let Ok(spawned) = spawned else {
        let (ended, cut) = (Ended::TimedOut, [false; 2]);
        return Ok(AgentOutput { ended, cut, stdout: Vec::new(), stderr: Vec::new() });
    };
    let Spawned { child, input: stdin, out: stdout, err: stderr } = spawned?;
    let mut guard = Guard { child, tag };
    let stdin = stdin.ok_or(io::ErrorKind::BrokenPipe)?;
    let mut sender = pipe::Sender::from_owned_fd(OwnedFd::from(stdin))?;
    let (mut out, mut err) = (Capture::new(keep), Capture::new(TAIL));
    let ended = {
        let write = async move {
            // An agent that does not read its input reports that in its exit status.
            let _ = sender.write_all(input.as_bytes()).await;
        };
        let (stdout, stderr) = (OwnedFd::from(stdout), OwnedFd::from(stderr));
        let mut transfer = pin!(async { tokio::join!(write, out.fill(stdout), err.fill(stderr)) });
        let mut transferred = false;
        let wait = async {
            loop {
                tokio::select! {
                    status = guard.child.ended() => break status,
                    _ = &mut transfer, if !transferred => transferred = true,
                }
            }
        };
        let ended = tokio::time::timeout_at(over, wait).await;
        if ended.is_err() {
            guard.child.signal(rustix::process::Signal::KILL);
        }
        if !transferred {
            let _ = tokio::time::timeout(OUTPUT_WAIT, transfer).await;
        }
        ended
    };
    let ended = match ended {
        Err(_) => Ended::TimedOut,
        Ok(status) => {
            let status = status?;
            status.code().map_or_else(|| Ended::Killed(spawn::describe_end(status)), Ended::Exited)
        }
    };
    Ok(AgentOutput { ended, cut: [out.cut, err.cut], stdout: out.bytes, stderr: err.bytes })
}

/// The part of an output that is kept.
struct Capture {
    keep: Keep,
    bytes: Vec<u8>,
    cut: bool,
}

impl Capture {
    fn new(keep: Keep) -> Self {
        Self { keep, bytes: Vec::new(), cut: false }
    }

    /// Reads to the end, so that the agent never blocks on a full pipe.
    async fn fill(&mut self, fd: OwnedFd) {
        let Ok(mut pipe) = pipe::Receiver::from_owned_fd(fd) else { return };
        let mut buffer = [0; 4096];
        loop {
            match pipe.read(&mut buffer).await {
                Ok(read @ 1..) => self.take(&buffer[..read]),
                Ok(0) | Err(_) => return,
            }
        }
    }

    fn take(&mut self, more: &[u8]) {
        self.bytes.extend(more);
        match self.keep {
            Keep::First(most) => {
                self.cut |= self.bytes.len() > most;
                self.bytes.truncate(most);
            }
            Keep::Last(most) => {
                if let Some(extra) = self.bytes.len().checked_sub(most).filter(|e| *e > 0) {
                    self.bytes.drain(..extra);
                    self.cut = true;
                }
            }
        }
    }
}

/// What an agent printed, as text for people: errors first, without `secrets`.
pub(crate) fn printable(output: &AgentOutput, secrets: &[&Zeroizing<String>]) -> String {
    let parts = [(&output.stderr, output.cut[1]), (&output.stdout, output.cut[0])];
    let mut text = String::new();
    for (bytes, cut) in parts {
        let part = masked(&String::from_utf8_lossy(bytes), secrets);
        // If the beginning was dropped, the first line may start with the rest of a secret.
        let part = if cut { part.split_once('\n').map_or("", |(_, rest)| rest) } else { &part };
        text.extend(part.chars().filter(|c| !c.is_control() || matches!(c, '\n' | '\t')));
        if !text.is_empty() && !text.ends_with('\n') {
            text.push('\n');
        }
    }
    let mut from = text.len().saturating_sub(MAX_SHOWN);
    while !text.is_char_boundary(from) {
        from += 1;
    }
    text.split_off(from)
}

fn masked(text: &str, secrets: &[&Zeroizing<String>]) -> String {
    let mut longest_first: Vec<_> = secrets.iter().map(|s| s.as_str()).collect();
    longest_first.sort_by_key(|s| std::cmp::Reverse(s.len()));
    longest_first.into_iter().fold(text.to_owned(), |text, s| text.replace(s, "****"))
}

/// The line of `output` that names the error, or `otherwise` if there is none.
pub(crate) fn error_line(output: &str, otherwise: &str) -> String {
    const LONGEST: usize = 300;
    let lines = || output.lines().rev().map(str::trim).filter(|l| !l.is_empty());
    let line = lines().find(|l| l.contains("ERROR")).or_else(|| lines().next());
    let words = line.map_or(otherwise, strip_log_prefix);
    words.chars().take(LONGEST).collect()
}

/// Removes the time and the severity from a log line.
fn strip_log_prefix(line: &str) -> &str {
    let rest = line.split_once("ERROR:").map_or(line, |(before, rest)| {
        let is_stamp = |c: char| c.is_ascii_digit() || " -:,.".contains(c);
        if before.chars().all(is_stamp) { rest } else { line }
    });
    let rest = rest.trim();
    if rest.is_empty() { line } else { rest }
}
