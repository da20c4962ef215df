//! Runs a hook script: checks it, starts it, writes its input, reads its output, and kills it at
//! the time limit.

use std::os::fd::OwnedFd;
use std::path::Path;
use std::pin::pin;
use std::process::ChildStdin;
use std::time::Duration;

use rustix::process::Signal;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::unix::pipe;
use tokio::time::{sleep, timeout};

use crate::process::accounts::Account;
use crate::process::root::scripts::PATH;
use crate::process::spawn::{self, Child, Options, Spawned};
use crate::system::trust::{self, Distrust};

use super::{Outcome, Tail};

/// How long a killed script may take to end.
const GRACE: Duration = Duration::from_secs(1);
/// How long to wait for the rest of the output after the script has ended.
const OUTPUT_WAIT: Duration = Duration::from_millis(50);
const ROOT: &str = "root";

/// A script and how to run it.
#[derive(Clone, Debug, Default)]
pub struct Script {
    /// The script's path and its arguments.
    pub argv: Vec<String>,
    /// Environment variables, in addition to `PATH` and those of the user.
    pub env: Vec<(&'static str, String)>,
    /// Its standard input; empty if `None`.
    pub input: Option<String>,
    /// Its user. It gets root's rights only if this is "root".
    pub user: Option<String>,
    /// Whether it has succeeded whatever its exit status is.
    pub ignores_status: bool,
}

/// The user for a script that passed the check.
#[derive(Debug)]
pub struct Trusted(Option<Account>);

/// Looks up the user and checks the script. May send network requests for the user.
///
/// # Errors
/// In words: the user does not exist, or other users could change the script.
pub fn check_script(path: &Path, user: Option<&str>) -> Result<Trusted, String> {
    let account = spawn::account(user)?;
    let own_uid = || nix::unistd::geteuid().as_raw();
    let uid = account.as_ref().map_or_else(own_uid, Account::uid);
    match trust::check_program(path, &[uid]) {
        Ok(()) => Ok(Trusted(account)),
        Err(e @ Distrust::Missing(_)) => Err(e.to_string()),
        Err(e @ Distrust::Unsafe { .. }) => Err(format!("refused: {e}")),
    }
}

/// Runs `script` for at most `limit`. Then its process group is killed.
pub async fn run(script: Script, limit: Duration) -> Outcome {
    run_until_killed(script, limit).await.0
}

/// Like [`run`], but also returns a script that still exists after SIGKILL, so that the caller can
/// wait for its end.
pub(crate) async fn run_until_killed(script: Script, limit: Duration) -> (Outcome, Option<Child>) {
    let mut over = pin!(sleep(limit));
    let late = format!("killed: not done after {limit:?}");
    let started = tokio::select! {
        started = start(&script) => started,
        () = &mut over => {
            let why = format!(
                "not started within {limit:?}: its file system does not answer, or the lookup of \
                 its user takes too long"
            );
            return (Outcome::failed(why), None);
        }
    };
    let Spawned { mut child, input, out, err } = match started {
        Ok(started) => started,
        Err(why) => return (Outcome::failed(why), None),
    };
    let mut streams = Streams::new(out.into(), err.into());
    let (mut writing, mut done) = (pin!(write_input(input, script.input)), false);
    let (mut tail, mut unkillable) = (Tail::default(), false);
    let mut exit_code = None;
    let result = loop {
        tokio::select! {
            biased;
            status = child.ended() => break match status.inspect(|status| exit_code = status.code()) {
                Ok(status) if status.success() => Ok(()),
                Ok(status) if script.ignores_status && status.code().is_some() => Ok(()),
                Ok(status) => Err(spawn::describe_end(status)),
                Err(e) => Err(e.to_string()),
            },
            () = &mut over => {
                child.signal(Signal::KILL);
                let gone = timeout(GRACE, child.ended()).await.is_ok();
                unkillable = !gone;
                break Err(if gone { late } else { format!("{late}, but ignores SIGKILL") });
            }
            () = &mut writing, if !done => done = true,
            bytes = streams.next() => tail.push(&bytes),
        }
    };
    let rest = async {
        while streams.are_open() {
            let bytes = streams.next().await;
            tail.push(&bytes);
        }
    };
    // A process that left the group may keep the pipes open forever.
    let _ = timeout(OUTPUT_WAIT, rest).await;
    (Outcome { result, output: tail.text(), called: true, exit_code }, unkillable.then_some(child))
}

async fn start(script: &Script) -> Result<Spawned, String> {
    let (path, user) = (script.argv.first().cloned().unwrap_or_default(), script.user.clone());
    let trusted = tokio::task::spawn_blocking(move || match user.as_deref() {
        // Root checks it, and can also see a script below /root.
        Some(user) if spawn::is_out_of_reach(user) => Ok(None),
        user => check_script(Path::new(&path), user).map(Some),
    });
    let trusted = trusted.await.map_err(|e| e.to_string())??;
    let mut env = vec![("PATH", PATH.to_owned()), ("LANG", "C.UTF-8".to_owned())];
    env.extend(script.env.iter().cloned());
    let options = Options {
        env: Some(env.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()),
        input: script.input.is_some(),
        keep_rights: script.user.as_deref() == Some(ROOT),
        ..Options::default()
    };
    let user = script.user.as_deref().unwrap_or_default();
    let spawned = match trusted {
        Some(Trusted(account)) => spawn::spawn(script.argv.clone(), account, options).await,
        None => spawn::spawn_listed(&script.argv, user, &options).await,
    };
    spawned.map_err(|e| e.to_string())
}

/// Writes all input. A script need not read it.
async fn write_input(pipe: Option<ChildStdin>, text: Option<String>) {
    if let (Some(pipe), Some(text)) = (pipe, text)
        && let Ok(mut pipe) = pipe::Sender::from_owned_fd(pipe.into())
    {
        let _ = pipe.write_all(text.as_bytes()).await;
        let _ = pipe.write_all(b"\n").await;
    }
}

/// Standard output and error, in the order in which they are read.
struct Streams([Option<pipe::Receiver>; 2]);

impl Streams {
    fn new(out: OwnedFd, err: OwnedFd) -> Self {
        Self([out, err].map(|fd| pipe::Receiver::from_owned_fd(fd).ok()))
    }

    fn are_open(&self) -> bool {
        self.0.iter().any(Option::is_some)
    }

    /// Returns the next output; empty at the end of a stream. Cancelling loses nothing.
    async fn next(&mut self) -> Vec<u8> {
        async fn read(pipe: &mut Option<pipe::Receiver>) -> Vec<u8> {
            let Some(open) = pipe else { return std::future::pending().await };
            let mut buffer = vec![0; 4096];
            let n = open.read(&mut buffer).await.unwrap_or(0);
            buffer.truncate(n);
            if n == 0 {
                *pipe = None;
            }
            buffer
        }
        let [out, err] = &mut self.0;
        tokio::select! {
            bytes = read(out) => bytes,
            bytes = read(err) => bytes,
        }
    }
}
