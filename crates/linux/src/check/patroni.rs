//! Asks one member of a Patroni cluster for its role, for addresses that follow that role.
//!
//! The status of `/primary` only says whether the member has the leader's lock. It is 200 while a
//! new leader is still a replica, and 503 while a Patroni that has just restarted on the primary has
//! not read the lock. So the role in the body counts, too.

use std::time::Duration;

use hyper::{Method, StatusCode};
use serde::Deserialize;
use vipd_core::health::progress::{Clues, Sign};
use vipd_formats::config::{self, TlsClient};
use vipd_formats::types::Instant;

use crate::client::http::{Url, ask};
use crate::net::sockdiag::proxy::listeners;
use crate::system::clock;

use super::postgresql::without_role;
use super::{Kind, Limit, ProbeError, ProbeResult, TlsFiles, http};

/// How long a Patroni that answers again may need to find that it is still the leader.
const START_TIME: Duration = Duration::from_secs(5);
/// For this long, a server that does not run counts as one with another role, as in each switchover.
/// After that it is no healthy replica. A holder has long given up by then.
const LONGEST_STOP: Duration = Duration::from_secs(10);
const USUAL_SERVER_PORT: u16 = 5432;

pub(super) struct Member {
    url: Result<Url, String>,
    settings: TlsClient,
    tls: TlsFiles,
    history: History,
    /// Where the server listened when the check began to pass.
    server_ports: Option<Vec<u16>>,
    /// Whether the last probe has found those ports closed.
    refuses_clients: bool,
}

/// What earlier probes have found.
#[derive(Default)]
struct History {
    /// When the member last gave no answer, unless it has confirmed its role since.
    silent_at: Option<Instant>,
    /// Since when it denies the role, and its server does not run.
    stopped_since: Option<Instant>,
}

#[derive(Default, Deserialize)]
struct Body {
    role: Option<Role>,
    state: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Role {
    /// Patroni says `master` before version 4.
    #[serde(alias = "master")]
    Primary,
    #[serde(other)]
    Other,
}

impl Member {
    pub(super) fn new(what: &config::Http) -> Self {
        let url = Url::of(what.urls.first().map_or("", String::as_str));
        let (settings, history) = (what.tls.clone(), History::default());
        Self {
            url,
            settings,
            tls: TlsFiles::IDLE,
            history,
            server_ports: None,
            refuses_clients: false,
        }
    }
}

impl Kind for Member {
    async fn probe(&mut self, limit: &mut Limit) -> ProbeResult {
        self.refuses_clients = false;
        let url = self.url.as_ref().map_err(|why| ProbeError::Unknown(why.clone()))?;
        let tls = if url.is_secure() {
            Some(self.tls.read(self.settings.clone(), limit).await?)
        } else {
            None
        };
        let exchange = async {
            let stream = url.connect(tls.as_ref()).await?;
            let request = http::request(Method::GET, url)?;
            ask(stream, request, |answer| async {
                (answer.status(), http::read_body(answer).await)
            })
            .await
        };
        let answer = limit.run(Box::pin(exchange), "no answer").await.flatten();
        let who = url.authority();
        let (status, body) = answer.map_err(|why| {
            self.history.silent_at = Some(clock::now());
            let why = if why.contains(who) { why } else { format!("{who}: {why}") };
            self.refuses_clients = self.server_ports.as_deref().is_some_and(are_closed);
            without_role(why, self.refuses_clients)
        })?;

        let wanted = url.path().split('?').next().and_then(|path| path.rsplit('/').next());
        let result = self.history.judge(clock::now(), wanted.unwrap_or_default(), status, &body);
        if result.is_ok() && self.server_ports.is_none() {
            self.server_ports = server_ports(url.uri().port_u16());
        }
        result
    }

    fn clues(&self) -> Clues {
        Clues { sign: self.refuses_clients.then_some(Sign::DatabaseRefuses), ..Clues::default() }
    }
}

/// The usual port of PostgreSQL if that is open, or else the further ports of Patroni's unit.
fn server_ports(own_port: Option<u16>) -> Option<Vec<u16>> {
    let all = listeners().ok()?;
    if all.iter().any(|listener| listener.address.port() == USUAL_SERVER_PORT) {
        return Some(vec![USUAL_SERVER_PORT]);
    }

    let own = all.iter().find(|listener| Some(listener.address.port()) == own_port);
    let cgroup = own.and_then(|listener| listener.cgroup);
    let of_unit = all.iter().filter(|listener| cgroup.is_some() && listener.cgroup == cgroup);
    let ports = of_unit.map(|listener| listener.address.port());
    Some(ports.filter(|port| Some(*port) != own_port).collect())
}

fn are_closed(ports: &[u16]) -> bool {
    let Ok(open) = listeners() else { return false };
    !ports.is_empty() && open.iter().all(|listener| !ports.contains(&listener.address.port()))
}

impl History {
    fn judge(
        &mut self,
        now: Instant,
        wanted: &str,
        status: StatusCode,
        body: &[u8],
    ) -> ProbeResult {
        let Body { role, state } = serde_json::from_slice(body).unwrap_or_default();
        let role = role.filter(|_| wanted == "primary");
        self.silent_at.take_if(|at| status == StatusCode::OK || now >= *at + START_TIME);
        let is_starting = self.silent_at.is_some();
        let is_stopped = status != StatusCode::OK && state.is_some_and(|state| state != "running");
        self.stopped_since = is_stopped.then(|| self.stopped_since.unwrap_or(now));
        if self.stopped_since.is_some_and(|since| now >= since + LONGEST_STOP) {
            return Err(ProbeError::Unknown(
                "Patroni says that its server does not run".to_owned(),
            ));
        }
        match (status, role) {
            (StatusCode::OK, Some(Role::Other)) => Err(ProbeError::Failed(
                "Patroni is the leader, but its server is not the primary".to_owned(),
            )),
            (StatusCode::OK, _) => Ok(format!("Patroni says that its role is {wanted}")),
            (StatusCode::SERVICE_UNAVAILABLE, Some(Role::Primary)) if is_starting => {
                Err(ProbeError::Unknown(
                    "Patroni does not know yet whether it is the leader".to_owned(),
                ))
            }
            (StatusCode::SERVICE_UNAVAILABLE, _) => {
                Err(ProbeError::Failed(format!("Patroni says that its role is not {wanted}")))
            }
            _ => Err(ProbeError::Unknown(format!("Patroni answered {status}"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Instant = Instant::from_nanos(1);

    #[test]
    fn a_primary_needs_both_the_lock_and_the_role() {
        let rows = [
            (200, r#"{"role": "master"}"#, false, Some(true)),
            (200, r#"{"state": "unknown", "role": "primary"}"#, false, Some(true)),
            (200, "", false, Some(true)),
            (200, r#"{"role": "replica"}"#, false, Some(false)),
            (503, r#"{"role": "master"}"#, false, Some(false)),
            (503, r#"{"role": "master"}"#, true, None),
            (503, r#"{"role": "replica"}"#, true, Some(false)),
            (401, "", false, None),
        ];
        for (status, body, is_starting, expected) in rows {
            let status = StatusCode::from_u16(status).unwrap();
            let mut history =
                History { silent_at: is_starting.then_some(NOW), stopped_since: None };
            let passed = match history.judge(NOW, "primary", status, body.as_bytes()) {
                Err(ProbeError::Unknown(_)) => None,
                result => Some(result.is_ok()),
            };
            assert_eq!(passed, expected, "{status} {body}");
        }
        let body = br#"{"role": "replica"}"#;
        assert!(History::default().judge(NOW, "replica", StatusCode::OK, body).is_ok());
    }

    #[test]
    fn a_replica_whose_server_stays_down_is_not_healthy() {
        let mut history = History::default();
        let body = br#"{"state": "start failed"}"#;
        let mut ask = |now| history.judge(now, "primary", StatusCode::SERVICE_UNAVAILABLE, body);
        assert!(matches!(ask(NOW), Err(ProbeError::Failed(_))));
        assert!(matches!(ask(NOW + LONGEST_STOP), Err(ProbeError::Unknown(_))));
    }
}
