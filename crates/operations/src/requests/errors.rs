//! Why a request changed nothing.

use std::time::Duration;

/// The core thread did not answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unavailable {
    /// It did not answer in time.
    #[error(
        "vipd's core thread did not answer within {0:?}. Try again; if this lasts, read its log"
    )]
    Late(Duration),
    /// It is releasing its addresses and answers no further request.
    #[error("vipd is stopping. Try again when it runs, or use another host")]
    Stopping,
}

/// Why a request changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReloadError {
    /// The file is invalid, or the request is impossible. The text says why.
    #[error("{0}")]
    Refused(String),
    /// The core thread did not answer.
    #[error("{0}")]
    Unavailable(#[from] Unavailable),
}
