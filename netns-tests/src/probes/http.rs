//! A client that sends HTTP requests all the time, each on a new connection.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsFd;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, ppoll};
use nix::sys::time::TimeSpec;
use socket2::{Domain, Socket, Type};

use crate::clock::Stamp;
use crate::hosts::host::Host;
use crate::netns::run_in;
use crate::probes::probe::Seen;
use crate::probes::timeline::{Answer, Timeline};
use crate::support::worker::{Stop, Worker};
use crate::{Error, Result};

/// Sends `GET /` on a new connection at a fixed interval. The `x-proxy` header of the response
/// names the host that answered; without that header, the body does.
#[derive(Debug)]
pub struct HttpProbe {
    from: Stamp,
    seen: Arc<Seen>,
    _worker: Worker,
}

/// A request in progress.
struct Request {
    socket: Socket,
    sent: Stamp,
    asked: bool,
    response: Vec<u8>,
}

/// State of a request.
enum Progress {
    Pending,
    Done(Option<String>),
}

impl HttpProbe {
    /// Sends requests from `client` to `target` at the interval `every`. Each of them may take
    /// `timeout`.
    pub fn start(
        client: &Host,
        target: SocketAddr,
        every: Duration,
        timeout: Duration,
    ) -> Result<Self> {
        let from = Stamp::now();
        let seen = Arc::<Seen>::default();
        let kept = Arc::clone(&seen);
        let namespace = client.namespace().to_owned();
        let worker = Worker::start("http", move |stop| {
            // Each connection is a new socket, so the whole thread runs in the namespace.
            let entered = run_in(&namespace, || {
                ask(&stop, target, every, timeout, &kept);
                Ok(())
            });
            if let Err(error) = entered {
                eprintln!("http probe: {error}");
            }
        })?;
        Ok(Self { from, seen, _worker: worker })
    }

    /// The requests and answers so far.
    pub fn timeline(&self) -> Timeline {
        self.seen.timeline(self.from)
    }

    /// Removes the answers so far from the timeline, so that a probe can run for days.
    pub fn take_answers(&self) -> Vec<Answer> {
        std::mem::take(&mut self.seen.answers.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Waits for an answer, from any host, to a request that was sent after `from`.
    pub fn wait_answer(&self, from: Stamp, within: Duration) -> Result<Answer> {
        self.seen.wait_answer(from, within)
    }
}

fn ask(stop: &Stop, target: SocketAddr, every: Duration, timeout: Duration, seen: &Seen) {
    let mut open: Vec<Request> = Vec::new();
    let mut next = Stamp::now();
    while !stop.asked() {
        wait(stop, &open, next.since(Stamp::now()));
        open.retain_mut(|request| match request.go_on() {
            Progress::Pending => Stamp::now().since(request.sent) < timeout,
            Progress::Done(host) => {
                if let Some(host) = host {
                    seen.add(Answer { sent: request.sent, at: Stamp::now(), host });
                }
                false
            }
        });
        let now = Stamp::now();
        if now >= next {
            open.extend(Request::open(target));
            seen.asked.fetch_add(1, Ordering::Relaxed);
            next = if now.since(next) > 10 * every { now + every } else { next + every };
        }
    }
}

fn wait(stop: &Stop, open: &[Request], timeout: Duration) {
    let interest = |r: &Request| if r.asked { PollFlags::POLLIN } else { PollFlags::POLLOUT };
    let mut set: Vec<PollFd> =
        open.iter().map(|r| PollFd::new(r.socket.as_fd(), interest(r))).collect();
    set.push(PollFd::new(stop.as_fd(), PollFlags::POLLIN));
    // The result does not matter: the caller checks all requests.
    let _ = ppoll(&mut set, Some(TimeSpec::from_duration(timeout)), None);
}

impl Request {
    /// Returns `None` if there is no route.
    fn open(target: SocketAddr) -> Option<Self> {
        let socket = Socket::new(Domain::for_address(target), Type::STREAM, None).ok()?;
        socket.set_nonblocking(true).ok()?;
        let sent = Stamp::now();
        match socket.connect(&target.into()) {
            Ok(()) => {}
            Err(e) if e.raw_os_error() == Some(libc::EINPROGRESS) => {}
            Err(_) => return None,
        }
        Some(Self { socket, sent, asked: false, response: Vec::new() })
    }

    fn go_on(&mut self) -> Progress {
        if !self.asked {
            match self.socket.write(b"GET / HTTP/1.0\r\nHost: vip\r\n\r\n") {
                Ok(_) => self.asked = true,
                Err(e) if pending(&e) => return Progress::Pending,
                Err(_) => return Progress::Done(None),
            }
        }
        let mut buffer = [0; 2048];
        loop {
            match self.socket.read(&mut buffer) {
                Ok(0) => return Progress::Done(responder(&self.response)),
                Ok(n) => self.response.extend(&buffer[..n]),
                Err(e) if pending(&e) => return Progress::Pending,
                Err(_) => return Progress::Done(None),
            }
        }
    }
}

fn pending(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::NotConnected)
}

/// The host that answered, if the response is a success.
fn responder(response: &[u8]) -> Option<String> {
    let text = std::str::from_utf8(response).ok()?;
    let (head, body) = text.split_once("\r\n\r\n")?;
    let mut lines = head.lines();
    if lines.next()?.split(' ').nth(1) != Some("200") {
        return None;
    }
    let proxy = lines.find_map(|line| {
        let (name, value) = line.split_once(':')?;
        name.eq_ignore_ascii_case("x-proxy").then(|| value.trim().to_owned())
    });
    Some(proxy.unwrap_or_else(|| body.trim().to_owned()))
}

/// Sends one `GET /` from `client`.
///
/// # Errors
/// If there is no answer within `timeout`, or it is no success.
pub fn get(client: &Host, target: SocketAddr, timeout: Duration) -> Result<String> {
    get_path(client, target, "/", timeout)
}

/// The same for another path.
pub fn get_path(
    client: &Host,
    target: SocketAddr,
    path: &str,
    timeout: Duration,
) -> Result<String> {
    run_in(client.namespace(), || {
        let fetch = || -> std::io::Result<Vec<u8>> {
            let mut stream = TcpStream::connect_timeout(&target, timeout)?;
            stream.set_read_timeout(Some(timeout))?;
            stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: vip\r\n\r\n").as_bytes())?;
            let mut response = Vec::new();
            stream.read_to_end(&mut response)?;
            Ok(response)
        };
        let response = fetch().map_err(Error::io(format!("GET http://{target}{path}")))?;
        responder(&response).ok_or_else(|| Error::Answer {
            what: format!("GET http://{target}{path}"),
            text: String::from_utf8_lossy(&response).into_owned(),
        })
    })
}

#[cfg(test)]
mod tests {
    use super::responder;

    #[test]
    fn the_header_of_the_proxy_names_the_host_that_answered() {
        let by = |text: &str| responder(text.as_bytes());
        assert_eq!(by("HTTP/1.0 200 OK\r\nX-Proxy: hap1\r\n\r\npg1\n").as_deref(), Some("hap1"));
        assert_eq!(by("HTTP/1.1 200 OK\r\n\r\npg1\n").as_deref(), Some("pg1"));
        assert_eq!(by("HTTP/1.0 503 Service Unavailable\r\n\r\nno"), None);
        assert_eq!(by("HTTP/1.0 200 OK\r\n"), None);
    }
}
