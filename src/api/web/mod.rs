//! Read-only pages over TCP: metrics, a health check for each group, and a status page. The status
//! is cached for a moment, so that many clients cannot load the core thread.

pub mod metrics;
mod status_page;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::Json;
use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS,
};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use jiff::Timestamp;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use vipd_data::status::{GroupStatus, Role, Status};
use vipd_formats::config::{Config, json_without_secrets};
use vipd_formats::types::Instant;
use vipd_linux::system::clock;

use crate::api::{Backend, Unavailable};

use metrics::Takeovers;

pub use status_page::StatusPage;

/// The maximum number of connections. A further one replaces the oldest, which had enough time.
const CONNECTIONS: usize = 64;
/// The time for a request's header.
const HEADER_LIMIT: Duration = Duration::from_secs(2);
/// The time for a whole connection.
const CONNECTION_LIMIT: Duration = Duration::from_secs(10);
const MAX_HEADER_BYTES: usize = 8192;
/// How long an answer of the core thread is used for further requests.
const CACHE_TIME: Duration = Duration::from_millis(100);
/// The pause before another attempt to listen or accept.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The address to listen on, and what to serve there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Listen {
    at: SocketAddr,
    keepalived_names: bool,
}

impl Listen {
    /// Reads the settings for `node`; `None` if vipd should not listen.
    pub fn new(config: &Config, node: &str) -> Option<Self> {
        let http = config.http.as_ref()?;
        let own = config.nodes.iter().find(|n| n.name == node)?.address;
        let at = SocketAddr::new(http.address.unwrap_or(own), http.port);
        Some(Self { at, keepalived_names: http.keepalived_names })
    }
}

/// Why vipd cannot listen, and since when.
#[derive(Debug, Default)]
pub struct ListenFailure(Mutex<Option<(String, Instant)>>);

impl ListenFailure {
    /// The current failure.
    pub fn now(&self) -> Option<(String, Instant)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set(&self, why: Option<String>) {
        let mut failure = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let since = failure.take().map_or_else(clock::now, |(_, since)| since);
        *failure = why.map(|why| (why, since));
    }
}

/// Whether this host serves a group at `now` and still holds its lease.
fn serves(group: &GroupStatus, now: Instant) -> bool {
    let may = group.lease.as_ref().is_none_or(|lease| lease.until.is_some_and(|until| now < until));
    group.role == Role::Active && may
}

/// State that all requests share.
struct SharedState<B> {
    backend: Arc<B>,
    takeovers: Arc<Takeovers>,
    keepalived_names: bool,
    last: tokio::sync::Mutex<Option<(Instant, Arc<Status>)>>,
}

impl<B: Backend> SharedState<B> {
    /// Returns a recent status. Simultaneous requests share one query.
    async fn status(&self) -> Result<Arc<Status>, Unavailable> {
        let mut last = self.last.lock().await;
        if let Some((_, status)) = last.as_ref().filter(|(at, _)| clock::now() < *at + CACHE_TIME) {
            return Ok(Arc::clone(status));
        }
        let status = Arc::new(self.backend.status().await?);
        *last = Some((clock::now(), Arc::clone(&status)));
        Ok(status)
    }
}

/// Serves at the address in `wanted`, and follows its changes.
pub async fn serve<B: Backend>(
    backend: Arc<B>,
    takeovers: Arc<Takeovers>,
    failure: Arc<ListenFailure>,
    mut wanted: watch::Receiver<Option<Listen>>,
) {
    loop {
        let listen = *wanted.borrow_and_update();
        let (backend, takeovers) = (Arc::clone(&backend), Arc::clone(&takeovers));
        let served = async {
            let Some(Listen { at, keepalived_names }) = listen else {
                failure.set(None);
                return std::future::pending().await;
            };
            let last = tokio::sync::Mutex::default();
            let state = SharedState { backend, takeovers, keepalived_names, last };
            accept(bind(at, &failure).await, router(Arc::new(state))).await;
        };
        tokio::select! {
            () = served => {}
            changed = wanted.changed() => if changed.is_err() {
                return;
            }
        }
    }
}

/// Listens. Tries again while the address is missing or another process uses the port.
async fn bind(at: SocketAddr, failure: &ListenFailure) -> TcpListener {
    loop {
        match TcpListener::bind(at).await {
            Ok(listener) => {
                failure.set(None);
                return listener;
            }
            Err(error) => failure.set(Some(format!("{at}: {error}"))),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

async fn accept(listener: TcpListener, router: Router) {
    let mut connections = JoinSet::new();
    let mut oldest: VecDeque<AbortHandle> = VecDeque::new();
    loop {
        tokio::select! {
            Some(_) = connections.join_next() => oldest.retain(|task| !task.is_finished()),
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => {
                    if oldest.len() >= CONNECTIONS && let Some(first) = oldest.pop_front() {
                        first.abort();
                    }
                    oldest.push_back(connections.spawn(answer(stream, router.clone())));
                }
                // A lack of file descriptors usually lasts for a while.
                Err(error) => {
                    tracing::debug!(%error, "connection for metrics not accepted");
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            },
        }
    }
}

async fn answer(stream: TcpStream, router: Router) {
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_LIMIT)
        .max_buf_size(MAX_HEADER_BYTES)
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), TowerToHyperService::new(router));
    // A failed connection concerns only its client.
    let _ = tokio::time::timeout(CONNECTION_LIMIT, connection).await;
}

fn router<B: Backend>(state: Arc<SharedState<B>>) -> Router {
    Router::new()
        .route("/", get(page))
        .route("/status.json", get(status_json::<B>))
        .route("/metrics", get(metrics_text::<B>))
        .route("/health/{group}", get(health::<B>).options(health::<B>))
        .with_state(state)
}

async fn page() -> Response {
    // The page contains its own style and script, and loads only the status.
    const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src \
                          'unsafe-inline'; connect-src 'self'; img-src data:; base-uri 'none'; \
                          form-action 'none'; frame-ancestors 'none'";
    let headers = [
        (CONTENT_TYPE, "text/html; charset=utf-8"),
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (CACHE_CONTROL, "no-cache"),
    ];
    (headers, include_str!("page.html")).into_response()
}

async fn status_json<B: Backend>(
    State(state): State<Arc<SharedState<B>>>,
) -> Result<Response, RequestError> {
    let status = state.status().await?;
    let now = (clock::now(), Timestamp::now());
    let page =
        StatusPage::new(&status, state.backend.events(), now).ok_or(RequestError::NoGroup)?;
    let headers = [(CACHE_CONTROL, "no-store"), (X_CONTENT_TYPE_OPTIONS, "nosniff")];
    // Everybody who reaches the port can read this.
    Ok((headers, Json(json_without_secrets(&page))).into_response())
}

async fn metrics_text<B: Backend>(
    State(state): State<Arc<SharedState<B>>>,
) -> Result<Response, RequestError> {
    let status = state.status().await?;
    let now = (clock::now(), Timestamp::now());
    let text = metrics::text(&status, &state.takeovers, now, state.keepalived_names);
    let headers = [(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")];
    Ok((headers, text).into_response())
}

/// Answers 200 on the host that serves the group, and 503 on all others.
async fn health<B: Backend>(
    State(state): State<Arc<SharedState<B>>>,
    Path(group): Path<String>,
) -> Result<Response, RequestError> {
    let status = state.status().await?;
    let found = status.groups.iter().find(|g| g.name == group).ok_or(RequestError::NoGroup)?;
    let (code, text) = if serves(found, clock::now()) {
        (StatusCode::OK, "this host serves the group\n")
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, "this host does not serve the group\n")
    };
    Ok((code, text).into_response())
}

/// Why a request failed.
#[derive(Debug)]
enum RequestError {
    NoGroup,
    Unavailable(Unavailable),
}

impl From<Unavailable> for RequestError {
    fn from(why: Unavailable) -> Self {
        Self::Unavailable(why)
    }
}

impl IntoResponse for RequestError {
    fn into_response(self) -> Response {
        match self {
            Self::NoGroup => (StatusCode::NOT_FOUND, "no such group\n".to_owned()).into_response(),
            Self::Unavailable(why) => {
                (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")).into_response()
            }
        }
    }
}
