//! After a stop, only the next holder can reset the clients of this host. So the core thread runs on
//! until it has sent the list of the connections that it has closed.

use std::time::Duration;

use vipd_formats::types::Instant;

/// How long a stop waits at most until the connections are closed, and then until their list is sent.
const CLOSE_LIMIT: Duration = Duration::from_secs(10);
const SEND_LIMIT: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct LastLists {
    /// The requests to close connections that the kernel has not answered yet.
    pub(super) closing: usize,
    phase: Phase,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Running,
    Closing {
        until: Instant,
    },
    Sending {
        until: Instant,
    },
    Sent,
}

impl LastLists {
    /// The core has stopped.
    pub(super) fn begin(&mut self, now: Instant) {
        self.phase = Phase::Closing { until: now + CLOSE_LIMIT };
    }

    /// Whether the lists are complete, and must be sent now. Returns that once.
    pub(super) fn take_request(&mut self, now: Instant) -> bool {
        let (Phase::Closing { .. }, 0) = (self.phase, self.closing) else { return false };
        self.phase = Phase::Sending { until: now + SEND_LIMIT };
        true
    }

    pub(super) fn record_sent(&mut self) {
        self.phase = Phase::Sent;
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        match self.phase {
            Phase::Closing { until } | Phase::Sending { until } => Some(until),
            Phase::Running | Phase::Sent => None,
        }
    }

    pub(super) fn may_exit(&self, now: Instant) -> bool {
        self.phase == Phase::Sent || self.deadline().is_some_and(|until| now >= until)
    }
}
