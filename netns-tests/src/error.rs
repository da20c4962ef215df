//! Errors of the lab.

use std::time::Duration;

/// An error of the lab.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Only root can make namespaces, bridges and addresses.
    #[error(
        "the lab needs root to make network namespaces: run it with `sudo -E env \"PATH=$PATH\"`"
    )]
    NeedsRoot,
    /// A program failed.
    #[error("`{command}` failed ({status}): {output}")]
    Command {
        /// The command.
        command: String,
        /// Its exit status.
        status: String,
        /// Its standard output and its errors.
        output: String,
    },
    /// A system call failed.
    #[error("{what}: {source}")]
    Io {
        /// What was attempted.
        what: String,
        /// The error of the system.
        source: std::io::Error,
    },
    /// Something expected did not happen.
    #[error("{what} did not happen within {within:?}")]
    Timeout {
        /// What was waited for.
        what: String,
        /// The time limit.
        within: Duration,
    },
    /// A program gave an unexpected answer.
    #[error("{what}: {text}")]
    Answer {
        /// What was asked.
        what: String,
        /// The answer, or what is wrong with it.
        text: String,
    },
}

impl Error {
    /// Wraps an error of the kernel with what was attempted.
    pub fn io(what: impl Into<String>) -> impl FnOnce(std::io::Error) -> Self {
        let what = what.into();
        move |source| Self::Io { what, source }
    }

    /// The same for an error number.
    pub fn errno(what: impl Into<String>) -> impl FnOnce(nix::errno::Errno) -> Self {
        let what = what.into();
        move |source| Self::Io { what, source: source.into() }
    }
}

/// The result of everything the lab does.
pub type Result<T = ()> = std::result::Result<T, Error>;
