//! What the kernel knows about the connections that a proxy has accepted.

use std::time::Duration;

/// A proxy that has sent something within this time is at work.
const LATELY: Duration = Duration::from_secs(2);

/// One accepted connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Activity {
    /// Whether the client has sent something, or has closed its side, and the proxy has not read that.
    pub has_unread: bool,
    /// How long ago the proxy last sent data, or else the connection began.
    pub silent_for: Duration,
}

/// Whether a proxy with these connections serves at least some clients: it sends to one of them, or
/// they are all idle and none waits for it.
pub fn serves_some(connections: &[Activity]) -> bool {
    let is_sending = connections.iter().any(|one| one.silent_for < LATELY);
    let keeps_up = !connections.iter().any(|one| one.has_unread);
    !connections.is_empty() && (is_sending || keeps_up)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_serves_if_it_sends_or_nobody_waits_for_it() {
        let busy = Activity { has_unread: true, silent_for: Duration::ZERO };
        let idle = Activity { has_unread: false, silent_for: 10 * LATELY };
        let waiting = Activity { has_unread: true, ..idle };

        assert!(serves_some(&[idle]) && serves_some(&[waiting, busy]));
        assert!(!serves_some(&[]) && !serves_some(&[idle, waiting]));
    }
}
