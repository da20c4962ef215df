//! Keeps one connection of a `postgresql` check open across its runs.
//!
//! A run lasts a fraction of a second. A proxy may need many seconds to give up on its server, and a login
//! may be slow. Only a check that stays on the line sees which of them it was.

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
}

impl Line {
    pub(super) fn new(what: Postgresql) -> Self {
        Self { server: Arc::new(Mutex::new(Server::new(what))), call: Call::None }
    }

    /// Waits for the open connection within `limit`, or for a new one if there is none.
    pub(super) async fn listen(&mut self, limit: &mut Limit) -> Heard {
        if matches!(self.call, Call::Open { since, .. } if clock::now() >= since + LONGEST_CALL) {
            self.hang_up();
        }
        let is_new = matches!(self.call, Call::None);
        if is_new {
            self.dial(limit.time);
        }

        if limit.run(self.ended(), "").await.is_err() {
            return Heard::Nothing;
        }
        match std::mem::replace(&mut self.call, Call::None) {
            Call::Ended(result) if is_new => Heard::Prompt(result),
            Call::Ended(result) => Heard::Late(result),
            Call::None | Call::Open { .. } => Heard::Nothing,
        }
    }

    fn dial(&mut self, timeout: Duration) {
        let server = Arc::clone(&self.server);
        let result = async move {
            // This limit must not end a call first, or that would look like a late close.
            let mut limit = Limit::after(Duration::from_hours(24) + timeout);
            server.lock().await.probe(&mut limit).await
        };
        self.call = Call::Open { since: clock::now(), result: Box::pin(result) };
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
    }
}
