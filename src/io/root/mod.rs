//! The root helper: does for vipd what needs root, if the [`list`] allows it.
//!
//! For each connection to the socket of `vipd-root.socket`, systemd starts `vipd --root-helper` as
//! root. That process reads one request, a line of JSON, and writes one answer. It never reads
//! vipd's configuration, so neither `vipctl apply` nor a vipd that was taken over can widen what it
//! does.

pub mod list;

use std::io::{self, BufRead as _, Read as _, Write as _};
use std::os::fd::AsFd as _;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;

use super::proxy::unit::control::{self, Verb};
use list::List;

/// The unit that creates the socket.
pub const SOCKET_UNIT: &str = "vipd-root.socket";
/// The socket; [`SOCKET_UNIT`] has the same path.
const SOCKET: &str = "/run/vipd-root.sock";
/// The time for systemd to start the helper, and for its answer.
const LIMIT: Duration = Duration::from_secs(5);
/// The longest request, and the longest answer.
const LONGEST: u64 = 16 << 10;

/// What vipd asks for. Each kind of request has a kind of line in the list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Request {
    /// Passes an order for a unit on to systemd.
    Unit {
        /// The unit.
        name: String,
        /// The order.
        verb: Verb,
    },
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
pub(super) enum Answer {
    /// It was accepted. `job` is the path of systemd's job, if there is one.
    Done { job: Option<String> },
    /// The list does not allow it. `flaws` are those of [`List::flaws`].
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
pub(super) async fn ask(request: &Request) -> io::Result<Answer> {
    let asked = async {
        let mut stream = UnixStream::connect(SOCKET).await?;
        let mut line = serde_json::to_vec(request)?;
        line.push(b'\n');
        stream.write_all(&line).await?;
        let mut answer = Vec::new();
        BufReader::new(stream.take(LONGEST)).read_until(b'\n', &mut answer).await?;
        if answer.is_empty() {
            return Err(io::Error::other("it ended without an answer"));
        }
        Ok(serde_json::from_slice(&answer)?)
    };
    tokio::time::timeout(LIMIT, asked).await?
}

/// Serves the request on standard input, answers on standard output, and logs both.
///
/// # Errors
/// The request cannot be read, or vipd no longer waits for the answer.
pub fn serve() -> io::Result<()> {
    let mut line = Vec::new();
    io::stdin().lock().take(LONGEST).read_until(b'\n', &mut line)?;
    if has_hung_up() {
        // vipd may want the opposite by now.
        return Err(io::Error::other("vipd no longer waits for the answer, so nothing was done"));
    }
    let answer = match Request::parse(&line) {
        Ok(Request::Unit { name, verb }) => {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(control::for_daemon(&List::read(), &name, verb))
        }
        Err(error) => Answer::Refused { why: format!("the request is not understood: {error}") },
    };
    let answer = serde_json::to_string(&answer)?;
    let request = String::from_utf8_lossy(&line).replace(char::is_control, "");
    // The journal may be away.
    let _ = writeln!(io::stderr(), "{request}: {answer}");
    writeln!(io::stdout(), "{answer}")
}

/// Whether the other end has closed the socket on standard output.
fn has_hung_up() -> bool {
    let out = io::stdout();
    let mut fds = [PollFd::new(out.as_fd(), PollFlags::empty())];
    poll(&mut fds, PollTimeout::ZERO).is_ok_and(|ready| ready > 0)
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
