//! Runs a program with which the user works in the terminal, such as an editor.

use std::io;
use std::process::{Command, ExitStatus};

use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};

/// Unlike an ignored signal, a handler is not inherited by the program.
extern "C" fn do_nothing(_: libc::c_int) {}

/// Waits for the program. Meanwhile, Ctrl-C is meant for it, and does not end this process.
///
/// # Errors
/// The program does not start.
#[allow(unsafe_code, reason = "there is no safe way to set and restore a signal's handler")]
pub fn run(command: &mut Command) -> io::Result<ExitStatus> {
    let survive =
        SigAction::new(SigHandler::Handler(do_nothing), SaFlags::SA_RESTART, SigSet::empty());

    // SAFETY: the handler does nothing.
    let before = unsafe { sigaction(Signal::SIGINT, &survive) }?;
    let status = command.status();
    // SAFETY: this action was in force a moment ago.
    unsafe { sigaction(Signal::SIGINT, &before) }?;

    status
}
