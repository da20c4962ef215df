//! Keeps one connection of a `postgresql` check open across its runs.
//!
//! A run lasts a fraction of a second. A proxy may need many seconds to give up on its server, and a login
//! may be slow. Only a check that stays on the line sees which of them it was. After a long wait, however,
//! that connection no longer shows what the proxy does with new clients.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::Mutex;
use vipd_formats::config::Postgresql;
use vipd_formats::types::Instant;

use crate::system::clock;

use super::postgresql::Server;
use super::{Kind as _, Limit, ProbeResult};

/// With the times of Debian's file, HAProxy tries a silent server for 20 s.
const LONGEST_CALL: Duration = Duration::from_secs(30);
/// After how many seconds of a wait a second connection is tried. Being turned away fails a check only after
/// 5 s, so an earlier try would gain nothing. A queue or a paused pooler keeps each one, so there are few.
const SECOND_TRIES: [u64; 7] = [4, 7, 12, 18, 24, 30, 45];

/// What a run has heard.
pub(super) enum Heard {
    /// The result of a connection that it has opened itself.
    Prompt(ProbeResult),
    /// That of an earlier run's connection.
    Late(ProbeResult),
    Nothing,
}

enum Call {
    None,
    Open {
        since: Instant,
        result: BoxFuture<'static, ProbeResult>,
    },
    /// It has ended between two runs.
    Ended(ProbeResult),
}

pub(super) struct Line {
    server: Arc<Mutex<Server>>,
    call: Call,
    /// Since when the calls have brought nothing but silence and late closes.
    waits_since: Option<Instant>,
    /// When a second connection was last tried.
    tried_at: Instant,
}

impl Line {
    pub(super) fn new(what: Postgresql) -> Self {
        let server = Arc::new(Mutex::new(Server::new(what)));
        Self { server, call: Call::None, waits_since: None, tried_at: Instant::BOOT }
    }

    /// Whether to try a second connection now, because the proxy may have changed its mind about new ones
    /// while this one was open.
    pub(super) fn take_second_try(&mut self, now: Instant) -> bool {
        let (Some(since), Call::Open { .. }) = (self.waits_since, &self.call) else { return false };

        let times = SECOND_TRIES.map(|seconds| since + Duration::from_secs(seconds));
        let is_due = times.iter().any(|at| self.tried_at < *at && *at <= now);
        if is_due {
            self.tried_at = now;
        }
        is_due
    }

    /// Waits for the open connection within `limit`, or for a new one if there is none.
    pub(super) async fn listen(&mut self, limit: &mut Limit) -> Heard {
        if matches!(self.call, Call::Open { since, .. } if clock::now() >= since + LONGEST_CALL) {
            self.call = Call::None;
        }
        let is_new = matches!(self.call, Call::None);
        if is_new {
            self.dial(limit.time);
        }

        if limit.run(self.ended(), "").await.is_err() {
            return Heard::Nothing;
        }
        let Call::Ended(result) = std::mem::replace(&mut self.call, Call::None) else {
            return Heard::Nothing;
        };

        if is_new || result.is_ok() {
            self.waits_since = None;
        }
        if is_new { Heard::Prompt(result) } else { Heard::Late(result) }
    }

    fn dial(&mut self, timeout: Duration) {
        let server = Arc::clone(&self.server);
        let result = async move {
            // This limit must not end a call first, or that would look like a late close.
            let mut limit = Limit::after(Duration::from_hours(24) + timeout);
            server.lock().await.probe(&mut limit).await
        };
        let now = clock::now();
        self.call = Call::Open { since: now, result: Box::pin(result) };
        self.waits_since.get_or_insert(now);
    }

    /// Waits until the connection has a result, and for ever if there is none. May be cancelled.
    pub(super) async fn ended(&mut self) {
        match &mut self.call {
            Call::None => std::future::pending().await,
            Call::Open { result, .. } => self.call = Call::Ended(result.await),
            Call::Ended(_) => {}
        }
    }

    pub(super) fn hang_up(&mut self) {
        self.call = Call::None;
        self.waits_since = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_has_few_second_tries_and_the_next_wait_has_them_again() {
        let address = "192.0.2.1:5000".parse().unwrap();
        let mut line = Line::new(Postgresql::without_login(address, "vipd", "postgres"));

        for began in [0, 1000].map(|second| Instant::BOOT + Duration::from_secs(second)) {
            line.call = Call::Open { since: began, result: Box::pin(std::future::pending()) };
            line.waits_since = Some(began);

            let is_due = |second: &u64| line.take_second_try(began + Duration::from_secs(*second));
            assert_eq!((0..600).filter(is_due).collect::<Vec<_>>(), [4, 7, 12, 18, 24, 30, 45]);
        }
    }
}
