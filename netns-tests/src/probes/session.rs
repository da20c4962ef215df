//! Clients that keep a connection open, and the database at the other end.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use crate::clock::{self, Stamp, pause, wait_until};
use crate::hosts::host::Host;
use crate::netns::run_in;
use crate::peer::backend::accept;
use crate::support::worker::Worker;
use crate::{Error, Result};

/// Pause between two requests of a busy client.
const BUSY_PAUSE: Duration = Duration::from_millis(20);
/// How long a client waits for its connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// What a client does with its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Activity {
    /// Nothing.
    Idle,
    /// It waits for the answer to a long request.
    Waiting,
    /// It sends requests all the time.
    Busy,
}

impl Activity {
    /// Each of them.
    pub const ALL: [Self; 3] = [Self::Idle, Self::Waiting, Self::Busy];

    /// Its name in messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::Waiting => "waiting",
            Self::Busy => "busy",
        }
    }
}

/// The end of a connection, as its client noticed it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct End {
    /// When.
    pub at: Stamp,
    /// Whether it was reset, not closed.
    pub reset: bool,
}

/// One client with its connection, which is closed when this is dropped.
#[derive(Debug)]
pub struct Session {
    /// What it does.
    pub activity: Activity,
    end: Arc<Mutex<Option<End>>>,
    stream: TcpStream,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Session {
    /// Connects from `client` to `target`, and checks that the server answers.
    pub fn open(client: &Host, target: SocketAddr, activity: Activity) -> Result<Self> {
        let failed = || Error::io(format!("connect to {target}"));
        let mut stream = run_in(client.namespace(), || {
            TcpStream::connect_timeout(&target, CONNECT_TIMEOUT).map_err(failed())
        })?;
        stream.set_nodelay(true).map_err(failed())?;
        stream.set_read_timeout(Some(CONNECT_TIMEOUT)).map_err(failed())?;
        ping(&mut stream).map_err(failed())?;
        stream.set_read_timeout(None).map_err(failed())?;
        let end = Arc::<Mutex<Option<End>>>::default();
        let (mut own, noted) = (stream.try_clone().map_err(failed())?, Arc::clone(&end));
        let run_client = move || {
            let error = match activity {
                Activity::Idle => read(&mut own),
                Activity::Waiting => own.write_all(b"wait\n").and_then(|()| read(&mut own)),
                Activity::Busy => loop {
                    if let Err(error) = ping(&mut own) {
                        break Err(error);
                    }
                    pause(BUSY_PAUSE);
                },
            };
            let reset = |e: std::io::Error| e.kind() == std::io::ErrorKind::ConnectionReset;
            let reset = error.err().is_some_and(reset);
            let end = End { at: Stamp::now(), reset };
            *noted.lock().unwrap_or_else(PoisonError::into_inner) = Some(end);
        };
        let thread = std::thread::Builder::new().name("session".to_owned()).spawn(run_client);
        let thread = thread.map_err(Error::io("start a thread"))?;
        Ok(Self { activity, end, stream, thread: Some(thread) })
    }

    /// The end of the connection, if it has ended.
    pub fn end(&self) -> Option<End> {
        self.end.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.stream.shutdown(std::net::Shutdown::Both);
        if let Some(thread) = self.thread.take() {
            // A panic there has been printed by that thread.
            let _ = thread.join();
        }
    }
}

/// Waits until all of `sessions` have ended, for `within` at most.
pub fn wait_all_ended(sessions: &[Session], within: Duration) -> Result<Stamp> {
    let ended = || Ok(sessions.iter().all(|session| session.end().is_some()));
    // Without the factor of [`wait_until`]: after a longer time, the kernel ends the connections
    // anyway.
    wait_until("the end of every connection", within / clock::TIMEOUT_FACTOR, ended)
}

/// Reads until data arrives or the connection ends.
fn read(stream: &mut TcpStream) -> std::io::Result<()> {
    stream.read(&mut [0; 16]).map(drop)
}

fn ping(stream: &mut TcpStream) -> std::io::Result<()> {
    stream.write_all(b"ping\n")?;
    stream.read_exact(&mut [0; 5])
}

/// Answers each `ping` with `pong`, and nothing else, until it is dropped.
#[derive(Debug)]
pub struct Database {
    _worker: Worker,
}

impl Database {
    /// Serves on `port` of every address of `host`.
    pub fn start(host: &Host, port: u16) -> Result<Self> {
        let worker = accept("database", host, port, |stream| _ = serve(stream))?;
        Ok(Self { _worker: worker })
    }
}

/// Serves one connection until it ends.
fn serve(stream: TcpStream) -> std::io::Result<()> {
    stream.set_nonblocking(false)?;
    stream.set_nodelay(true)?;
    let mut out = stream.try_clone()?;
    for line in BufReader::new(stream).lines() {
        if line? == "ping" {
            out.write_all(b"pong\n")?;
        }
    }
    Ok(())
}
