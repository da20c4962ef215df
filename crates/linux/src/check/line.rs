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
/// Being turned away fails a check only 5 s after it began to wait, so an earlier second try would gain nothing.
const LONG_WAIT: Duration = Duration::from_secs(4);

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
}

impl Line {
    pub(super) fn new(what: Postgresql) -> Self {
        let server = Arc::new(Mutex::new(Server::new(what)));
        Self { server, call: Call::None, waits_since: None }
    }

    /// Whether a connection is open, and the proxy may have changed its mind about new ones meanwhile.
    pub(super) fn is_stale(&self) -> bool {
        let has_waited_long = self.waits_since.is_some_and(|at| clock::now() >= at + LONG_WAIT);
        has_waited_long && matches!(self.call, Call::Open { .. })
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
