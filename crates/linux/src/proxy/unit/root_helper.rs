//! The root helper's side of a request: see [`root`](crate::process::root).

use std::io::{self, BufRead as _, IoSlice, Read as _, Write as _};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, OwnedFd};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};

use crate::process::root::list::List;
use crate::process::root::{Answer, LONGEST, Request};
use crate::process::shutdown_delay;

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

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut descriptor = None;
    let answer = match Request::parse(&line) {
        Ok(Request::Unit { name, verb }) => {
            runtime.block_on(control::for_daemon(&List::read(), &name, verb))
        }
        Ok(Request::ShutdownDelay) => match runtime.block_on(shutdown_delay::take_for_daemon()) {
            Ok(delay) => {
                descriptor = Some(delay);
                Answer::Done { job: None }
            }
            Err(error) => Answer::Refused { why: error.to_string() },
        },
        Err(error) => Answer::Refused { why: format!("the request is not understood: {error}") },
    };

    let answer = serde_json::to_string(&answer)?;
    let request = String::from_utf8_lossy(&line).replace(char::is_control, "");
    // The journal may be away.
    let _ = writeln!(io::stderr(), "{request}: {answer}");
    match descriptor {
        Some(descriptor) => answer_with(&answer, &descriptor),
        None => writeln!(io::stdout(), "{answer}"),
    }
}

fn answer_with(answer: &str, descriptor: &OwnedFd) -> io::Result<()> {
    let descriptors = [descriptor.as_fd()];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&descriptors));

    let line = format!("{answer}\n");
    sendmsg(io::stdout(), &[IoSlice::new(line.as_bytes())], &mut control, SendFlags::NOSIGNAL)?;
    Ok(())
}

/// Whether the other end has closed the socket on standard output.
fn has_hung_up() -> bool {
    let out = io::stdout();
    let mut fds = [PollFd::new(out.as_fd(), PollFlags::empty())];
    poll(&mut fds, PollTimeout::ZERO).is_ok_and(|ready| ready > 0)
}
