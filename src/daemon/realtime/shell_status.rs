//! The core thread's part of the status that the core itself does not know.

use std::time::Duration;

use vipd_data::message;
use vipd_data::status::{Condition, Status};
use vipd_formats::types::Instant;
use vipd_linux::net::port::Port;
use vipd_linux::system::log;

use super::event_loop::Shell;

/// How long the kernel may take for one batch, and the journal for one line, before this is
/// reported.
const BUSY: Duration = Duration::from_secs(1);

impl Shell {
    /// Adds the counters of the sockets, and reports a kernel or a journal that does not answer.
    pub(crate) fn complete_status(&self, now: Instant, mut status: Status) -> Status {
        let ports = self.ports.values().map(Port::counters);
        let [malformed, full] = ports.fold([0, 0], |[malformed, full], port| {
            [malformed + port.malformed, full + port.dropped]
        });
        status.dropped.push(("malformed-ip-packets".to_owned(), malformed));
        status.dropped.push(("receive-buffer-overflows".to_owned(), full));
        status.dropped.push(("log-lines-lost".to_owned(), log::dropped()));
        self.voter.complete(&mut status);
        status.gate.clone_from(&self.gate);
        if let Some(since) = self.worker.busy_since().filter(|at| now > *at + BUSY) {
            status.conditions.push(Condition::new(since, message::Host::KernelBusy));
        }
        if let Some(since) = log::busy_since().filter(|at| now > *at + BUSY) {
            status.conditions.push(Condition::new(since, message::Host::JournalHung));
        }
        status
    }
}
