//! The root helper: does for vipd what needs root, if the [`list`] allows it.
//!
//! For each connection to the socket of `vipd-root.socket`, systemd starts `vipd --root-helper` as
//! root. That process reads one request, a line of JSON, and writes one answer. It never reads
//! vipd's configuration, so neither `vipctl apply` nor a vipd that was taken over can widen what it
//! does.
//!
//! That process has no capabilities. [`scripts`] need them, so another service runs those, by the
//! same list.

pub mod list;
pub mod scripts;

use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, Interest};
use tokio::net::UnixStream;

/// The unit that creates the socket.
pub(crate) const SOCKET_UNIT: &str = "vipd-root.socket";
/// The socket; [`SOCKET_UNIT`] has the same path.
const SOCKET: &str = "/run/vipd-root.sock";
/// The time for systemd to start the helper, and for its answer.
const LIMIT: Duration = Duration::from_secs(5);
/// The longest request, and the longest answer.
pub(crate) const LONGEST: u64 = 16 << 10;

/// What vipd asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Request {
    /// Passes an order for a unit on to systemd, if the list has that unit.
    Unit {
        /// The unit.
        name: String,
        /// The order.
        verb: Verb,
    },
    /// Asks logind to delay a shutdown for some seconds, and passes on the descriptor that ends the
    /// delay. It needs no line in the list, because polkit lets every user do the same.
    ShutdownDelay,
}

impl Request {
    /// Reads a request.
    ///
    /// # Errors
    /// It is incomplete, or this version does not know it.
    pub fn parse(line: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice(line)
    }
}

/// What became of a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Answer {
    /// It was accepted. `job` is the path of systemd's job, if there is one.
    Done { job: Option<String> },
    /// The list does not allow it. `flaws` are those of [`list::List::flaws`].
    NotListed { flaws: Vec<String> },
    /// It failed for good.
    Refused { why: String },
    /// systemd did not answer the helper.
    Unreachable { why: String },
}

/// Sends a request to the helper.
///
/// # Errors
/// It cannot be reached, or does not answer in time.
pub(crate) async fn ask(request: &Request) -> io::Result<Answer> {
    let asked = async {
        let stream = send(request).await?;
        let mut answer = Vec::new();
        BufReader::new(stream.take(LONGEST)).read_until(b'\n', &mut answer).await?;
        if answer.is_empty() {
            return Err(io::Error::other("it ended without an answer"));
        }
        Ok(serde_json::from_slice(&answer)?)
    };
    tokio::time::timeout(LIMIT, asked).await?
}

/// Sends [`Request::ShutdownDelay`] to the helper.
///
/// # Errors
/// It cannot be reached, does not answer in time, or gets no delay itself.
pub(crate) async fn ask_for_shutdown_delay() -> io::Result<OwnedFd> {
    let asked = async {
        let stream = send(&Request::ShutdownDelay).await?;
        let receive = || super::commands::receive(stream.as_fd());
        let (answer, mut descriptors) = stream.async_io(Interest::READABLE, receive).await?;
        descriptors.pop().ok_or_else(|| io::Error::other(String::from_utf8_lossy(&answer)))
    };
    tokio::time::timeout(LIMIT, asked).await?
}

async fn send(request: &Request) -> io::Result<UnixStream> {
    let mut stream = UnixStream::connect(SOCKET).await?;
    let mut line = serde_json::to_vec(request)?;
    line.push(b'\n');
    stream.write_all(&line).await?;
    Ok(stream)
}

/// An order for a unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verb {
    /// Queues a job that starts it.
    Start,
    /// Queues a job that stops it.
    Stop,
    /// Sends SIGKILL to all its processes.
    Kill,
    /// Makes systemd forget its failures.
    ResetFailed,
    /// Tests the right to give orders with SIGCONT, which does not affect a running process.
    Test,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_orders_are_understood() {
        let start = Request::Unit { name: "a.service".to_owned(), verb: Verb::Start };
        let line = br#"{"unit":{"name":"a.service","verb":"start"}}"#;
        assert_eq!(Request::parse(line).unwrap(), start);
        for unknown in [
            &line[..line.len() - 1],
            br#"{"unit":{"name":"a.service","verb":"enable"}}"#,
            br#"{"unit":{"name":"a.service","verb":"start","mode":"isolate"}}"#,
            br#"{"script":{"path":"/bin/true"}}"#,
        ] {
            assert!(Request::parse(unknown).is_err(), "{}", String::from_utf8_lossy(unknown));
        }
    }
}
