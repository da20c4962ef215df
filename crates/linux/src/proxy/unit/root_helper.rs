//! The root helper's side of a request for a unit: see [`root`](crate::process::root).

use std::io::{self, BufRead as _, Read as _, Write as _};
use std::os::fd::AsFd as _;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::process::root::list::List;
use crate::process::root::{Answer, LONGEST, Request};

use super::control;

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
