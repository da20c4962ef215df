//! Names of 0.5.0 that vipd does not use.

#![allow(deprecated, reason = "the deprecated items use each other")]

use std::time::Duration;

/// A proxy that has sent something within this time is at work.
const LATELY: Duration = Duration::from_secs(2);

/// One connection that a proxy has accepted.
#[deprecated(since = "0.6.0", note = "use `health::progress::Connection`")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Activity {
    /// Whether the client has sent something, or has closed its side, and the proxy has not read that.
    pub has_unread: bool,
    /// How long ago the proxy last sent data, or else the connection began.
    pub silent_for: Duration,
}

/// Whether a proxy with these connections serves at least some clients: it sends to one of them, or
/// they are all idle and none waits for it.
#[deprecated(since = "0.6.0", note = "use `health::progress::Progress`")]
pub fn serves_some(connections: &[Activity]) -> bool {
    let is_sending = connections.iter().any(|one| one.silent_for < LATELY);
    let keeps_up = !connections.iter().any(|one| one.has_unread);
    !connections.is_empty() && (is_sending || keeps_up)
}
