//! Clients of a [`Database`](crate::session::Database) that notice when their connection is cut.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use socket2::SockRef;

use crate::netns::run_in;
use crate::support::worker::{Stop, Worker};
use crate::{Error, Host, Result, Stamp};

/// The pause between two requests, and between two attempts to connect.
const PAUSE: Duration = Duration::from_millis(50);
/// How long a client waits while nothing disturbs the cluster.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long a client that was cut waits for a new connection before it tries another one.
const RECONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// A connection on which nothing is sent.
pub(super) struct IdleClient(TcpStream);

/// What has become of an idle connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum IdleState {
    Works,
    /// It was reset or closed.
    Told,
    /// It looked open, but a request failed.
    Untold,
}

impl IdleClient {
    /// Connects, and checks that the database answers.
    pub(super) fn open(host: &Host, target: SocketAddr) -> Result<Self> {
        let mut client = Self(connect(host, target, TIMEOUT)?);
        client.ping().map_err(Error::io(format!("send a request to {target}")))?;
        Ok(client)
    }

    /// Finds out whether the connection still works, and closes it.
    pub(super) fn finish(mut self) -> IdleState {
        let read = self.0.set_nonblocking(true).and_then(|()| self.0.peek(&mut [0]));
        let looks_open = read.is_err_and(|error| must_wait(&error));
        if !looks_open {
            IdleState::Told
        } else if self.ping().is_ok() {
            IdleState::Works
        } else {
            IdleState::Untold
        }
    }

    fn ping(&mut self) -> io::Result<()> {
        self.0.set_nonblocking(false)?;
        self.0.set_read_timeout(Some(TIMEOUT))?;
        self.0.write_all(b"ping\n")?;
        self.0.read_exact(&mut [0; 5])
    }
}

/// What a busy client does.
#[derive(Clone, Copy)]
pub(super) enum Work {
    /// It sends a request, waits for the answer, and pauses briefly.
    Requests,
    /// It sends as much as it can.
    Upload,
}

/// What a busy client has seen so far.
#[derive(Clone, Copy, Default)]
pub(super) struct Seen {
    pub(super) cuts: usize,
    pub(super) last_answer: Stamp,
    /// Includes the time for a new connection after a cut.
    pub(super) longest_wait: Duration,
}

/// A client that never gives up a connection by itself, and connects again when it was cut.
pub(super) struct BusyClient {
    seen: Arc<Mutex<Seen>>,
    _worker: Worker,
}

impl BusyClient {
    pub(super) fn start(host: &Host, target: SocketAddr, work: Work) -> Result<Self> {
        let mut connection = match work {
            Work::Requests => Some(IdleClient::open(host, target)?.0),
            // The first uploads must not delay the start of the others.
            Work::Upload => None,
        };
        let seen = Arc::new(Mutex::new(Seen { last_answer: Stamp::now(), ..Seen::default() }));
        let (host, noted) = (host.clone(), Arc::clone(&seen));
        let worker = Worker::start("client", move |stop| {
            while !stop.asked() {
                let Some(stream) = connection.take() else {
                    connection = connect(&host, target, RECONNECT_TIMEOUT).ok();
                    if connection.is_none() {
                        stop.after(PAUSE);
                    }
                    continue;
                };
                let result = match work {
                    Work::Requests => send_requests(stream, &stop, &noted),
                    Work::Upload => upload(stream, &stop),
                };
                if result.is_err() {
                    noted.lock().unwrap_or_else(PoisonError::into_inner).cuts += 1;
                }
            }
        })?;
        Ok(Self { seen, _worker: worker })
    }

    pub(super) fn seen(&self) -> Seen {
        *self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn send_requests(mut stream: TcpStream, stop: &Stop, seen: &Mutex<Seen>) -> io::Result<()> {
    loop {
        stream.write_all(b"ping\n")?;
        if stop.wait([stream.as_fd()], None).is_none() {
            return Ok(());
        }
        stream.read_exact(&mut [0; 5])?;
        let now = Stamp::now();
        let mut seen = seen.lock().unwrap_or_else(PoisonError::into_inner);
        seen.longest_wait = seen.longest_wait.max(now.since(seen.last_answer + PAUSE));
        seen.last_answer = now;
        drop(seen);
        if stop.after(PAUSE) {
            return Ok(());
        }
    }
}

fn upload(mut stream: TcpStream, stop: &Stop) -> io::Result<()> {
    // What is not sent at the end is dropped, so that the load ends with the client.
    SockRef::from(&stream).set_linger(Some(Duration::ZERO))?;
    stream.set_nonblocking(true)?;
    let line = format!("\n{}", "x".repeat(1 << 16));
    let mut wait = Duration::ZERO;
    while !stop.after(wait) {
        wait = match stream.write(line.as_bytes()) {
            Ok(_) => Duration::ZERO,
            Err(error) if must_wait(&error) => PAUSE,
            Err(error) => return Err(error),
        };
    }
    Ok(())
}

fn connect(host: &Host, target: SocketAddr, timeout: Duration) -> Result<TcpStream> {
    run_in(host.namespace(), || {
        TcpStream::connect_timeout(&target, timeout)
            .map_err(Error::io(format!("connect to {target}")))
    })
}

fn must_wait(error: &io::Error) -> bool {
    error.kind() == ErrorKind::WouldBlock
}
