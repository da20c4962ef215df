//! The requests of the API and their handlers.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::rejection::QueryRejection;
use axum::extract::{DefaultBodyLimit, Extension, Query, Request, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::{Method, StatusCode};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use serde::Serialize;
use tokio::sync::{Semaphore, watch};
use vipd_data::event::decisions::Topic;
use vipd_formats::config::edit::Edit;
use vipd_linux::state::events::{CAPACITY, EventQuery};
use vipd_operations::requests::decisions::decision_order;

use super::access::Caller;
use super::query::{
    ConnectionsQuery, DrillQuery, EventsQuery, FenceQuery, HookQuery, InviteQuery, MoveQuery,
    ReloadQuery,
};
use super::{
    ApplyReport, ApplyRequest, Backend, Connections, DecisionReport, DecisionRequest, Departure,
    ErrorBody, FenceOrder, Health, HookReport, Invitation, LONGEST_WAIT, MoveReport, ReloadError,
    ReloadReport, Unavailable,
};

/// The longest configuration file.
const LONGEST_FILE: usize = 4 << 20;
/// How many requests may wait for events at once. The other connections stay free.
pub(super) const WAITERS: usize = 16;
/// The least time between two long answers.
const PAUSE: Duration = Duration::from_millis(5);

/// State that all requests share.
pub(super) struct Shared<B> {
    pub(super) backend: Arc<B>,
    pub(super) waiters: Arc<Semaphore>,
    /// One long answer is prepared at a time: see [`answer`].
    pub(super) writer: Arc<Semaphore>,
    /// Becomes true when the server stops.
    pub(super) stopping: watch::Receiver<bool>,
}

// `derive` would require `B: Clone`.
impl<B> Clone for Shared<B> {
    fn clone(&self) -> Self {
        Self {
            backend: Arc::clone(&self.backend),
            waiters: Arc::clone(&self.waiters),
            writer: Arc::clone(&self.writer),
            stopping: self.stopping.clone(),
        }
    }
}

pub(super) fn router<B: Backend>(shared: Shared<B>) -> Router {
    Router::new()
        .route("/v1/status", get(status::<B>))
        .route("/v1/events", get(events::<B>))
        .route("/v1/health", get(health::<B>))
        .route("/v1/reload", post(reload::<B>))
        .route("/v1/move", post(hand_over::<B>))
        .route("/v1/drill", post(drill::<B>))
        .route("/v1/connections", get(connections::<B>))
        .route("/v1/decisions", post(decide::<B>))
        .route("/v1/fence", post(fence::<B>))
        .route("/v1/fence/history", get(fence_history::<B>))
        .route("/v1/hook", post(hook::<B>))
        .route("/v1/files", post(files::<B>))
        .route("/v1/history", get(replaced_files::<B>).layer(from_fn(require_owner)))
        .route("/v1/shutdown", post(begin_shutdown::<B>).layer(from_fn(require_owner)))
        .route("/v1/invite", post(invite::<B>).layer(from_fn(require_owner)))
        .route(
            "/v1/apply",
            post(apply::<B>)
                .layer(DefaultBodyLimit::max(LONGEST_FILE))
                .layer(from_fn(require_owner)),
        )
        .fallback(|| async { Problem::new(StatusCode::NOT_FOUND, "no such path. See api.md") })
        .method_not_allowed_fallback(|| async {
            Problem::new(StatusCode::METHOD_NOT_ALLOWED, "wrong HTTP method. See api.md")
        })
        .with_state(shared)
        .layer(from_fn(require_operator))
}

/// Every client may read. Only operators may send other requests.
async fn require_operator(
    Extension(caller): Extension<Caller>,
    request: Request,
    next: Next,
) -> Response {
    if caller.is_operator || matches!(*request.method(), Method::GET | Method::HEAD) {
        return next.run(request).await;
    }
    refuse(
        caller,
        &request,
        "only root and members of the group vipd-operator may give orders, and only root may \
         change the configuration. Use sudo",
    )
}

/// Like the file below `/etc`, the configuration and the keys belong to root.
async fn require_owner(
    Extension(caller): Extension<Caller>,
    request: Request,
    next: Next,
) -> Response {
    if caller.is_owner {
        return next.run(request).await;
    }
    refuse(
        caller,
        &request,
        "only root may read or change the configuration of the hosts. Use sudo",
    )
}

fn refuse(caller: Caller, request: &Request, detail: &str) -> Response {
    tracing::warn!(
        uid = caller.uid,
        pid = caller.pid,
        path = request.uri().path(),
        "a command over the socket was refused and changed nothing: {detail}"
    );
    Problem::new(StatusCode::FORBIDDEN, detail).into_response()
}

/// Answers with a value that may be long. Such answers are prepared one after the other, in another
/// thread: the service runtime also runs the checks, which many readers would delay.
async fn answer<B: Backend, T>(
    shared: &Shared<B>,
    value: impl AsyncFnOnce(&Arc<B>) -> Result<T, Unavailable>,
) -> Result<Response, Problem>
where
    T: Serialize + Send + 'static,
{
    let permit = Arc::clone(&shared.writer).acquire_owned().await;
    let value = value(&shared.backend).await?;
    let text = tokio::task::spawn_blocking(move || serde_json::to_vec(&value)).await;
    tokio::spawn(async move {
        tokio::time::sleep(PAUSE).await;
        drop(permit);
    });
    let text = text.map_err(|_| Unavailable::Stopping)?;
    let text = text.map_err(|e| Problem::new(StatusCode::INTERNAL_SERVER_ERROR, e.to_string()))?;
    Ok(([(CONTENT_TYPE, "application/json")], text).into_response())
}

async fn status<B: Backend>(State(shared): State<Shared<B>>) -> Result<Response, Problem> {
    answer(&shared, async |backend| backend.status().await).await
}

async fn health<B: Backend>(State(shared): State<Shared<B>>) -> Result<Json<Health>, Problem> {
    shared.backend.status().await?;
    Ok(Json(Health {
        version: crate::cli::VERSION.to_owned(),
        commit: Some(crate::cli::COMMIT.to_owned()),
    }))
}

/// Logs who asked for a change.
fn log_request(caller: &Caller, what: &str) {
    let (Caller { uid, pid, .. }, what) = (caller, what.escape_debug());
    tracing::info!(uid, pid, "an operator asked vipd to {what}; the result goes to that operator");
}

async fn reload<B: Backend>(
    State(shared): State<Shared<B>>,
    Extension(caller): Extension<Caller>,
    query: Result<Query<ReloadQuery>, QueryRejection>,
) -> Result<Json<ReloadReport>, Problem> {
    let Query(ReloadQuery { force }) = query?;
    log_request(
        &caller,
        if force { "reload its file, also if clients notice it" } else { "reload its file" },
    );
    // In its own task, so that the reload is completed even if the client disconnects.
    let reload = tokio::spawn(async move { shared.backend.reload(force).await });
    Ok(Json(reload.await.unwrap_or(Err(Unavailable::Stopping.into()))?))
}

async fn hand_over<B: Backend>(
    State(shared): State<Shared<B>>,
    Extension(caller): Extension<Caller>,
    query: Result<Query<MoveQuery>, QueryRejection>,
) -> Result<Json<MoveReport>, Problem> {
    let Query(MoveQuery { group, node, graceful }) = query?;
    log_request(&caller, &format!("move group {group} to {node}"));
    let departure = Departure::Move { group: group.clone(), to: node.clone() };
    shared.backend.prepare_drains(departure, graceful).await?;
    Ok(Json(shared.backend.hand_over(group, node).await?))
}

async fn drill<B: Backend>(
    State(shared): State<Shared<B>>,
    Extension(caller): Extension<Caller>,
    query: Result<Query<DrillQuery>, QueryRejection>,
) -> Result<Json<String>, Problem> {
    let Query(DrillQuery { group }) = query?;
    log_request(&caller, &format!("rehearse a failover of group {group}"));
    Ok(Json(shared.backend.drill(group).await?))
}

async fn begin_shutdown<B: Backend>(
    State(shared): State<Shared<B>>,
    Extension(caller): Extension<Caller>,
) -> Result<Json<super::ShutdownReport>, Problem> {
    tracing::info!(
        caller.uid,
        caller.pid,
        "this host shuts down, so vipd hands its addresses over"
    );
    Ok(Json(shared.backend.begin_shutdown().await?))
}

async fn decide<B: Backend>(
    State(shared): State<Shared<B>>,
    Extension(caller): Extension<Caller>,
    query: Result<Query<DecisionRequest>, QueryRejection>,
) -> Result<Json<DecisionReport>, Problem> {
    let Query(mut wanted) = query?;
    let what = match (wanted.topic, wanted.on) {
        (Topic::Standby, true) => "put a host into standby",
        (Topic::Standby, false) => "end the standby of a host",
        (Topic::Ban, true) => "ban a group from a host",
        (Topic::Ban, false) => "end a ban",
        (Topic::Maintenance, true) => "begin maintenance",
        (Topic::Maintenance, false) => "end maintenance",
        (Topic::Cleanup, _) => "forget failures",
    };
    log_request(&caller, what);
    wanted.by = Some(caller.name(wanted.by.take()).await);

    if let Some(departure) = wanted.departure() {
        // A request with a mistake is refused below, and must not change a drain.
        let trial =
            DecisionRequest { force: wanted.force || wanted.graceful > Some(0), ..wanted.clone() };
        if decision_order(&shared.backend.status().await?, true, &trial, 0).is_ok() {
            shared.backend.prepare_drains(departure, wanted.graceful).await?;
        }
    } else if wanted.graceful.is_some() {
        return Err(Problem::new(
            StatusCode::BAD_REQUEST,
            "only a standby or a ban can be graceful",
        ));
    }
    Ok(Json(shared.backend.decide(wanted).await?))
}

async fn connections<B: Backend>(
    State(shared): State<Shared<B>>,
    query: Result<Query<ConnectionsQuery>, QueryRejection>,
) -> Result<Json<Connections>, Problem> {
    let Query(ConnectionsQuery { group, before }) = query?;
    Ok(Json(shared.backend.connections(group, before).await?))
}

async fn fence<B: Backend>(
    State(shared): State<Shared<B>>,
    Extension(caller): Extension<Caller>,
    query: Result<Query<FenceQuery>, QueryRejection>,
) -> Result<Json<()>, Problem> {
    let Query(FenceQuery { node, order }) = query?;
    let what = match order {
        FenceOrder::Off => format!("cut the power of {node}"),
        FenceOrder::Confirm => format!("treat {node} as powered off"),
        FenceOrder::Overrule => format!("treat {node} as powered off, whatever its device says"),
    };
    log_request(&caller, &what);
    Ok(Json(shared.backend.fence(node, order).await?))
}

async fn fence_history<B: Backend>(State(shared): State<Shared<B>>) -> Result<Response, Problem> {
    answer(&shared, async |backend| Ok(backend.fence_history())).await
}

async fn hook<B: Backend>(
    State(shared): State<Shared<B>>,
    Extension(caller): Extension<Caller>,
    query: Result<Query<HookQuery>, QueryRejection>,
) -> Result<Json<HookReport>, Problem> {
    let Query(HookQuery { name, group, state }) = query?;
    log_request(&caller, &format!("test the hook {name}"));
    Ok(Json(shared.backend.hook(name, group, state).await?))
}

async fn invite<B: Backend>(
    State(shared): State<Shared<B>>,
    Extension(caller): Extension<Caller>,
    query: Result<Query<InviteQuery>, QueryRejection>,
) -> Result<Json<Invitation>, Problem> {
    let Query(InviteQuery { name, address, replaces, keys, by }) = query?;
    log_request(&caller, &format!("make a token with which {name} can join the cluster"));
    let edit = match replaces {
        Some(old) => Edit::Replace { old, name, address, keys },
        None => Edit::Add { name, address, keys },
    };
    let by = caller.name(by).await;
    Ok(Json(shared.backend.invite(edit, Some(by)).await?))
}

async fn files<B: Backend>(State(shared): State<Shared<B>>) -> Result<Response, Problem> {
    let files = shared.backend.files().await?;
    answer(&shared, async |_| Ok(files)).await
}

async fn replaced_files<B: Backend>(State(shared): State<Shared<B>>) -> Result<Response, Problem> {
    let files = shared.backend.replaced_files().await?;
    answer(&shared, async |_| Ok(files)).await
}

async fn apply<B: Backend>(
    State(shared): State<Shared<B>>,
    Extension(caller): Extension<Caller>,
    query: Result<Query<ApplyRequest>, QueryRejection>,
    file: String,
) -> Result<Json<ApplyReport>, Problem> {
    let Query(mut asked) = query?;
    let what = if asked.dry_run { "check a file on all hosts" } else { "load a file on all hosts" };
    log_request(&caller, what);
    asked.by = Some(caller.name(asked.by.take()).await);
    // In its own task, so that every host gets the file even if the client disconnects.
    let apply = tokio::spawn(async move { shared.backend.apply(asked, file).await });
    Ok(Json(apply.await.unwrap_or(Err(Unavailable::Stopping.into()))?))
}

async fn events<B: Backend>(
    State(mut shared): State<Shared<B>>,
    query: Result<Query<EventsQuery>, QueryRejection>,
) -> Result<Response, Problem> {
    let Query(query) = query?;
    let limit = query.limit.unwrap_or(CAPACITY).min(CAPACITY);
    let want = EventQuery { after: query.after, limit, group: query.group.as_deref() };
    if let Some(seconds) = query.wait.filter(|_| limit > 0) {
        let Ok(_permit) = shared.waiters.try_acquire() else {
            let detail =
                format!("{WAITERS} requests are already waiting for events. Try again later");
            return Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, detail));
        };
        let longest = LONGEST_WAIT.min(Duration::from_secs(seconds.into()));
        tokio::select! {
            _ = shared.backend.events().wait(EventQuery { limit: 1, ..want }) => {}
            () = tokio::time::sleep(longest) => {}
            _ = shared.stopping.wait_for(|stopping| *stopping) => {}
        }
    }
    answer(&shared, async |backend| Ok(backend.events().page(want))).await
}

/// An answer that is not 200.
#[derive(Debug)]
pub(super) struct Problem {
    code: StatusCode,
    detail: String,
}

impl Problem {
    fn new(code: StatusCode, detail: impl Into<String>) -> Self {
        Self { code, detail: detail.into() }
    }
}

impl From<QueryRejection> for Problem {
    fn from(e: QueryRejection) -> Self {
        Self::new(StatusCode::BAD_REQUEST, e.body_text())
    }
}

impl From<Unavailable> for Problem {
    fn from(e: Unavailable) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, e.to_string())
    }
}

impl From<ReloadError> for Problem {
    fn from(e: ReloadError) -> Self {
        match e {
            ReloadError::Refused(text) => Self::new(StatusCode::UNPROCESSABLE_ENTITY, text),
            ReloadError::Unavailable(e) => e.into(),
        }
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let error = match self.code {
            StatusCode::BAD_REQUEST => "bad-request",
            StatusCode::FORBIDDEN => "forbidden",
            StatusCode::NOT_FOUND => "not-found",
            StatusCode::METHOD_NOT_ALLOWED => "method-not-allowed",
            StatusCode::UNPROCESSABLE_ENTITY => "refused",
            _ => "unavailable",
        };
        let body = ErrorBody { error: error.to_owned(), detail: self.detail };
        (self.code, Json(body)).into_response()
    }
}
