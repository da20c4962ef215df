//! Asks one member of a Patroni cluster for its role, for addresses that follow that role.
//!
//! The status of `/primary` only says whether the member has the leader's lock. It is 200 while a
//! new leader is still a replica, and 503 while a Patroni that has just restarted on the primary has
//! not read the lock. So the role in the body counts, too. It is also 200 while the leader's server
//! recovers from a crash. The check then passes, so that the address stays, and reports the refusal.

use std::sync::Arc;
use std::time::Duration;

use hyper::{Method, StatusCode};
use vipd_data::progress::{Clues, Replication, Sign};
use vipd_formats::config::{self, TlsClient};
use vipd_formats::types::Instant;
use vipd_formats::wire::patroni::Body;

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
/// For so long after a member has read the state of the cluster, a missing leader is news. A member that
/// cannot reach etcd forgets the leader only after its `retry_timeout`, which is longer.
const FRESH_FOR: Duration = Duration::from_secs(2);

pub(super) struct Member {
    url: Result<Url, String>,
    settings: TlsClient,
    tls: TlsFiles,
    history: History,
    /// Where the server listened when the check began to pass.
    server_ports: Option<Vec<u16>>,
    /// Whether the last probe has found those ports closed, or a state in which the server takes no client.
    refuses_clients: bool,
    /// What else the last probe has found.
    replication: Replication,
}

/// What earlier probes have found.
#[derive(Default)]
struct History {
    /// When the member last gave no answer, unless it has confirmed its role since.
    silent_at: Option<Instant>,
    /// Since when it denies the role, and its server does not run.
    stopped_since: Option<Instant>,
    /// The [`Body::last_read`] of the previous probe, and when that was last seen to change.
    last_read: Option<u64>,
    read_at: Option<Instant>,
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
            replication: Replication::default(),
        }
    }

    /// The role that the check asks for.
    fn wanted(&self) -> &str {
        let path = self.url.as_ref().ok().and_then(|url| url.path().split('?').next());
        path.and_then(|path| path.rsplit('/').next()).unwrap_or_default()
    }
}

impl Kind for Member {
    async fn probe(&mut self, limit: &mut Limit) -> ProbeResult {
        self.refuses_clients = false;
        self.replication = Replication::default();
        let wanted = self.wanted().to_owned();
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
            self.history.last_read = None;
            let why = if why.contains(who) { why } else { format!("{who}: {why}") };
            self.refuses_clients = self.server_ports.as_deref().is_some_and(are_closed);
            without_role(why, self.refuses_clients)
        })?;

        let body = Body::read(&body);
        self.refuses_clients = body.closed_state.is_some();

        let result = self.history.judge(clock::now(), &wanted, status, &body);
        let has_key_expired = self.history.has_key_expired(clock::now(), status, &body);
        self.replication =
            Replication { streams: body.streams, followers: body.followers, has_key_expired };

        if result.is_ok() && !self.refuses_clients && self.server_ports.is_none() {
            self.server_ports = server_ports(url.uri().port_u16());
        }
        result
    }

    fn clues(&self) -> Clues {
        Clues {
            sign: self.refuses_clients.then_some(Sign::DatabaseRefuses),
            replication: (self.wanted() == "primary").then(|| Arc::new(self.replication.clone())),
            ..Clues::default()
        }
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
    /// See [`Replication::has_key_expired`].
    fn has_key_expired(&mut self, now: Instant, status: StatusCode, body: &Body) -> bool {
        let before = std::mem::replace(&mut self.last_read, body.last_read);
        if before.zip(body.last_read).is_some_and(|(before, last)| before != last) {
            self.read_at = Some(now);
        }
        let is_fresh = self.read_at.is_some_and(|at| now < at + FRESH_FOR);

        // An election may be over between two probes.
        let has_won = status == StatusCode::OK && body.is_primary == Some(false);
        has_won || (body.lacks_leader && is_fresh)
    }

    fn judge(
        &mut self,
        now: Instant,
        wanted: &str,
        status: StatusCode,
        body: &Body,
    ) -> ProbeResult {
        let is_primary = body.is_primary.filter(|_| wanted == "primary");
        self.silent_at.take_if(|at| status == StatusCode::OK || now >= *at + START_TIME);
        let is_starting = self.silent_at.is_some();

        let closed_state = body.closed_state;
        let is_stopped = status != StatusCode::OK && closed_state.is_some();
        self.stopped_since = is_stopped.then(|| self.stopped_since.unwrap_or(now));
        if self.stopped_since.is_some_and(|since| now >= since + LONGEST_STOP) {
            return Err(without_role("Patroni says that its server does not run".to_owned(), true));
        }

        let unknown = |why: String| Err(without_role(why, closed_state.is_some()));
        match (status, is_primary) {
            (StatusCode::OK, Some(false)) => Err(ProbeError::Failed(
                "Patroni is the leader, but its server is not the primary".to_owned(),
            )),
            (StatusCode::OK, _) => Ok(match closed_state {
                Some(state) => format!("Patroni says that the state of its server is \"{state}\""),
                None => format!("Patroni says that its role is {wanted}"),
            }),
            (StatusCode::SERVICE_UNAVAILABLE, Some(true)) if is_starting => {
                unknown("Patroni does not know yet whether it is the leader".to_owned())
            }
            (StatusCode::SERVICE_UNAVAILABLE, _) if body.is_json => {
                Err(ProbeError::Failed(format!("Patroni says that its role is not {wanted}")))
            }
            _ => unknown(format!("Patroni answered {status}")),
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
            (503, "", false, None),
            (503, "<html>Service Unavailable</html>", false, None),
            (401, "", false, None),
        ];
        for (status, body, is_starting, expected) in rows {
            let status = StatusCode::from_u16(status).unwrap();
            let mut history =
                History { silent_at: is_starting.then_some(NOW), ..History::default() };
            let passed = match history.judge(NOW, "primary", status, &Body::read(body.as_bytes())) {
                Err(ProbeError::Unknown(_)) => None,
                result => Some(result.is_ok()),
            };
            assert_eq!(passed, expected, "{status} {body}");
        }
        let body = &Body::read(br#"{"role": "replica"}"#);
        assert!(History::default().judge(NOW, "replica", StatusCode::OK, body).is_ok());
    }

    #[test]
    fn a_replica_whose_server_stays_down_is_not_healthy() {
        let mut history = History::default();
        let body = &Body::read(br#"{"state": "start failed"}"#);
        let mut ask = |now| history.judge(now, "primary", StatusCode::SERVICE_UNAVAILABLE, body);
        assert!(matches!(ask(NOW), Err(ProbeError::Failed(_))));
        assert!(matches!(ask(NOW + LONGEST_STOP), Err(ProbeError::Unknown(_))));
    }

    #[test]
    fn a_replica_stays_healthy_if_only_the_query_of_patroni_fails() {
        let mut history = History::default();
        let body = &Body::read(br#"{"state": "unknown", "role": "replica"}"#);
        for now in [NOW, NOW + 2 * LONGEST_STOP] {
            let result = history.judge(now, "primary", StatusCode::SERVICE_UNAVAILABLE, body);
            assert!(matches!(result, Err(ProbeError::Failed(_))));
        }
    }

    /// Whether the key has expired at each probe of a replica. Each is its second, the `dcs_last_seen` of the
    /// answer, and whether that has `cluster_unlocked`.
    fn expiries<const N: usize>(probes: [(u64, u64, bool); N]) -> [bool; N] {
        let mut history = History::default();
        probes.map(|(second, last_read, lacks_leader)| {
            let body = Body { last_read: Some(last_read), lacks_leader, ..Body::default() };
            let now = NOW + Duration::from_secs(second);
            history.has_key_expired(now, StatusCode::SERVICE_UNAVAILABLE, &body)
        })
    }

    #[test]
    fn the_key_has_expired_if_a_member_has_just_read_that() {
        assert_eq!(expiries([(0, 0, false), (7, 7, true)]), [false, true]);
        assert_eq!(expiries([(0, 0, false), (7, 7, false), (7, 7, true)]), [false, false, true]);
    }

    #[test]
    fn a_member_that_merely_lacks_etcd_says_nothing_about_the_key() {
        assert_eq!(expiries([(0, 0, false), (10, 10, false), (13, 10, true)]), [false; 3]);
        assert_eq!(expiries([(50, 10, true), (51, 10, true)]), [false; 2]);
    }

    #[test]
    fn a_replica_that_has_the_key_shows_that_the_primary_has_lost_it() {
        for (body, has_expired) in
            [(r#"{"role": "replica"}"#, true), (r#"{"role": "master"}"#, false)]
        {
            let body = Body::read(body.as_bytes());
            assert_eq!(History::default().has_key_expired(NOW, StatusCode::OK, &body), has_expired);
        }
    }
}
