//! Names of 0.5.0 that vipd does not use.

use std::time::Duration;

use super::{Connection, Look, Progress, Side};

impl Look {
    /// Whether the proxy holds sessions with its servers, and has not passed on a request that has just
    /// `waited` in vain. That request then stands in its queue, because the servers are at their limit.
    #[deprecated(since = "0.6.0", note = "use `Look::has_answered_client`")]
    pub fn queues_requests(&self, waited: Duration) -> bool {
        let has_sessions = self.on(Side::Accepted).any(|one| one.is_answered)
            && self.on(Side::Outgoing).any(|one| one.is_answered);
        let awaits_server = |one: &Connection| one.has_unsent || one.sent_ago < 2 * waited;
        has_sessions && !self.on(Side::Outgoing).any(awaits_server)
    }
}

impl Progress {
    /// Whether the last look, which is `look`, has found the established clients being served. A request
    /// has just `waited` in vain.
    #[deprecated(since = "0.6.0", note = "use `Progress::excuses_silence`")]
    pub fn serves_clients(&self, look: &Look, waited: Duration) -> bool {
        self.excuses_silence(look, waited)
    }
}
