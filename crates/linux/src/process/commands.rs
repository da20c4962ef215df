//! Runs hooks, check scripts and proxies as another user, so that they cannot read vipd's secrets.
//!
//! vipd has no right to change users. Therefore systemd starts this program a second time, as `vipd
//! --commands` and as the other user, when vipd first connects to `SOCKET`. Each command has its
//! own connection: the request is a line of JSON, and the answer carries the command's pipes. If
//! vipd dies, its commands get SIGTERM.
//!
//! `vipd --scripts` does the same as root, for [scripts with a `user`](super::root::scripts).

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, Interest};
use tokio::net::{UnixListener, UnixStream};

use crate::system::image;

use super::root::list::List;
use super::root::scripts;
use super::spawn::{self, LocalChild, Options, Spawned};

/// The socket that systemd creates; `vipd-commands.socket` has the same path.
const SOCKET: &str = "/run/vipd-commands.sock";
/// The same for `vipd-scripts.socket`.
const SCRIPTS_SOCKET: &str = "/run/vipd-scripts.sock";
/// The most bytes that vipd may send over one connection.
const MAX_INPUT: u64 = 1 << 20;
const MAX_ANSWER: usize = 4096;
/// Standard input, output and error.
const PIPES: usize = 3;
/// The other process exits after this time without a command. systemd starts it again on demand.
const IDLE: Duration = Duration::from_secs(30);
/// The pause after a connection could not be accepted.
const PAUSE: Duration = Duration::from_millis(100);

/// A command that vipd wants to have run.
#[derive(Debug, Serialize, Deserialize)]
pub struct Request {
    /// The program and its arguments.
    pub argv: Vec<String>,
    /// Its variables.
    pub env: Option<Vec<(String, String)>>,
    input: bool,
    /// Only for [`Service::Scripts`].
    #[serde(default)]
    pub user: String,
    /// A request without a program only has its user looked up: anew if this is set.
    #[serde(default)]
    has_reloaded: bool,
}

/// The two processes that run commands for vipd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    /// Runs any command, as its own user.
    Commands,
    /// Runs the commands on root's list, each as the user that is named there.
    Scripts,
}

#[derive(Debug, Serialize, Deserialize)]
enum Answer {
    /// The command runs. Its pipes come with this message: output, errors and, if requested, input.
    Started {
        pid: u32,
    },
    Refused {
        errno: Option<i32>,
        why: String,
    },
    /// The command ended with this `wait(2)` status.
    Ended {
        status: i32,
    },
}

/// A command that the other process runs. Dropping this kills it.
#[derive(Debug)]
pub(crate) struct Remote {
    stream: UnixStream,
    pid: u32,
    /// The received part of the next answer.
    received: Vec<u8>,
}

/// Where the process for commands listens. In the image, `/run` itself may be read-only.
pub(crate) fn socket() -> &'static str {
    if image::is_inside() { "/run/vipd/commands.sock" } else { SOCKET }
}

/// Whether the scripts of this process run in the sandbox of `vipd-commands.service`.
pub fn are_sandboxed() -> bool {
    !nix::unistd::geteuid().is_root() && std::path::Path::new(SOCKET).exists()
}

/// Runs `argv` in the other process. `None` if systemd does not provide the socket, because vipd
/// was not installed from a package.
///
/// # Errors
/// The command could not be executed, or the other process does not answer.
pub(super) async fn start(
    argv: &[String],
    user: Option<&str>,
    options: &Options,
) -> io::Result<Option<Spawned<Remote>>> {
    let socket = if user.is_some() { SCRIPTS_SOCKET } else { socket() };
    let mut stream = match UnixStream::connect(socket).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        connected => connected?,
    };
    let (argv, user) = (argv.to_vec(), user.unwrap_or_default().to_owned());
    let env = options.env.clone();
    let request = Request { argv, env, input: options.input, user, has_reloaded: false };
    stream.write_all(&line(&request)?).await?;
    let (answer, pipes) = loop {
        stream.readable().await?;
        match stream.try_io(Interest::READABLE, || receive(stream.as_fd())) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            received => break received?,
        }
    };
    let pid = match serde_json::from_slice(&answer)? {
        Answer::Started { pid } => pid,
        Answer::Refused { errno: Some(errno), .. } => {
            return Err(io::Error::from_raw_os_error(errno));
        }
        Answer::Refused { why, .. } => return Err(io::Error::other(why)),
        Answer::Ended { .. } => return Err(io::ErrorKind::InvalidData.into()),
    };
    let mut pipes = pipes.into_iter();
    let (Some(out), Some(err)) = (pipes.next(), pipes.next()) else {
        return Err(io::ErrorKind::InvalidData.into());
    };
    let child = Remote { stream, pid, received: Vec::new() };
    let input = pipes.next().map(Into::into);
    Ok(Some(Spawned { child, input, out: out.into(), err: err.into() }))
}

/// Has root's process look a user up.
pub(super) async fn prepare_user(user: String, has_reloaded: bool) -> io::Result<()> {
    let request = Request { argv: Vec::new(), env: None, input: false, user, has_reloaded };
    UnixStream::connect(SCRIPTS_SOCKET).await?.write_all(&line(&request)?).await
}

impl Remote {
    pub(crate) fn id(&self) -> u32 {
        self.pid
    }

    /// Sends a signal to the command's process group.
    pub(crate) fn signal(&self, signal: Signal) {
        // This fails only after the command has ended.
        let _ = self.stream.try_write(format!("{}\n", signal.as_raw()).as_bytes());
    }

    /// Waits until the command ends. May be cancelled and called again.
    pub(crate) async fn ended(&mut self) -> io::Result<ExitStatus> {
        loop {
            if let Some(end) = self.received.iter().position(|byte| *byte == b'\n') {
                let answer = self.received.get(..end).unwrap_or_default();
                return match serde_json::from_slice(answer)? {
                    Answer::Ended { status } => Ok(ExitStatus::from_raw(status)),
                    Answer::Started { .. } | Answer::Refused { .. } => {
                        Err(io::ErrorKind::InvalidData.into())
                    }
                };
            }
            self.stream.readable().await?;
            let mut bytes = [0; MAX_ANSWER];
            match self.stream.try_read(&mut bytes) {
                Ok(0) => {
                    return Err(io::Error::other(
                        "the command was killed because vipd-commands.service or vipd-scripts.service ended",
                    ));
                }
                Ok(count) => self.received.extend(bytes.iter().take(count)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
    }
}

impl Drop for Remote {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
    }
}

/// Serves commands to vipd until there has been none for a while.
///
/// # Errors
/// `listener` is not a valid socket.
pub async fn serve(listener: std::os::unix::net::UnixListener, service: Service) -> io::Result<()> {
    listener.local_addr()?;
    listener.set_nonblocking(true)?;
    let listener = UnixListener::from_std(listener)?;
    let running = Arc::new(());
    loop {
        match tokio::time::timeout(IDLE, listener.accept()).await {
            Ok(Ok((stream, _))) => {
                let running = Arc::clone(&running);
                drop(tokio::spawn(async move {
                    // The client sees the end of the connection, whatever the result.
                    drop(run(stream, service).await);
                    drop(running);
                }));
            }
            Ok(Err(_)) => tokio::time::sleep(PAUSE).await,
            // In the image, nobody would start it again.
            Err(_) if Arc::strong_count(&running) == 1 && !image::is_inside() => return Ok(()),
            Err(_) => {}
        }
    }
}

async fn execute(request: Request, service: Service) -> io::Result<Spawned<LocalChild>> {
    let Request { argv, env, input, user, .. } = request;
    let (account, options) = match service {
        Service::Commands => (None, Options { env, input, ..Options::default() }),
        Service::Scripts => {
            let (argv, env) = (argv.clone(), env.unwrap_or_default());
            let permit = move || scripts::permit(&List::read(), user, argv, &env);
            tokio::task::spawn_blocking(permit).await?.map_err(io::Error::other)?
        }
    };
    spawn::spawn_local(argv, account, options).await
}

/// Reads a pipe to its end, so that a daemon which a script has started can go on writing to it.
async fn discard(pipe: OwnedFd) {
    if let Ok(mut pipe) = tokio::net::unix::pipe::Receiver::from_owned_fd(pipe) {
        let _ = tokio::io::copy(&mut pipe, &mut tokio::io::sink()).await;
    }
}

async fn run(stream: UnixStream, service: Service) -> io::Result<()> {
    let (read, write) = stream.into_split();
    let mut lines = BufReader::new(read.take(MAX_INPUT)).lines();
    let Some(request) = lines.next_line().await? else { return Ok(()) };
    let request: Request = serde_json::from_str(&request)?;
    if request.argv.is_empty() && service == Service::Scripts {
        let prepare = move || scripts::prepare(&List::read(), &request.user, request.has_reloaded);
        return Ok(tokio::task::spawn_blocking(prepare).await?);
    }

    let Spawned { mut child, input, out, err } = match execute(request, service).await {
        Ok(spawned) => spawned,
        Err(error) => {
            let why: String = error.to_string().chars().take(MAX_ANSWER / 8).collect();
            let refused = Answer::Refused { errno: error.raw_os_error(), why };
            return send(write.as_ref(), &refused, &[]).await;
        }
    };
    let mut pipes = vec![out.as_fd(), err.as_fd()];
    pipes.extend(input.as_ref().map(AsFd::as_fd));
    send(write.as_ref(), &Answer::Started { pid: child.id() }, &pipes).await?;
    drop(input);
    let output = (service == Service::Scripts).then_some((out, err));
    loop {
        tokio::select! {
            status = child.ended() => {
                let status = status?.into_raw();
                send(write.as_ref(), &Answer::Ended { status }, &[]).await?;
                if let Some((out, err)) = output {
                    // Until vipd hangs up, it reads the output itself.
                    while let Ok(Some(_)) = lines.next_line().await {}
                    tokio::join!(discard(out.into()), discard(err.into()));
                }
                return Ok(());
            }
            line = lines.next_line() => {
                let Some(line) = line.unwrap_or_default() else { break };
                if let Some(signal) = line.parse().ok().and_then(Signal::from_named_raw) {
                    child.signal(signal);
                }
            }
        }
    }
    // vipd died or dropped the command.
    child.signal(Signal::TERM);
    child.ended().await.map(drop)
}

fn line(message: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    Ok(line)
}

async fn send(stream: &UnixStream, answer: &Answer, pipes: &[BorrowedFd<'_>]) -> io::Result<()> {
    let line = line(answer)?;
    let transmit = || {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(PIPES))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        if !pipes.is_empty() {
            control.push(SendAncillaryMessage::ScmRights(pipes));
        }
        sendmsg(stream, &[IoSlice::new(&line)], &mut control, SendFlags::NOSIGNAL)?;
        Ok(())
    };
    loop {
        stream.writable().await?;
        match stream.try_io(Interest::WRITABLE, transmit) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            sent => return sent,
        }
    }
}

/// Receives an answer and its pipes. The kernel ends a read after a message with descriptors.
pub(super) fn receive(from: BorrowedFd<'_>) -> io::Result<(Vec<u8>, Vec<OwnedFd>)> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(PIPES))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let mut bytes = vec![0; MAX_ANSWER];
    let received =
        recvmsg(from, &mut [IoSliceMut::new(&mut bytes)], &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let mut pipes = Vec::new();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(descriptors) = message {
            pipes.extend(descriptors);
        }
    }
    bytes.truncate(received.bytes);
    Ok((bytes, pipes))
}
