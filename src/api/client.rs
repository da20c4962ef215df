//! The client side of the API. Every error says what to do.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Bytes;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::UnixStream;
use tokio::time::timeout;
use vipd_data::status::Status;
use vipd_formats::config::edit::Edit;
use vipd_formats::types::Instant;
use vipd_linux::state::events::{EventQuery, Page, Record};
use vipd_linux::system::image;

use super::query::{
    ConnectionsQuery, DrillQuery, EventsQuery, FenceQuery, HookQuery, InviteQuery, MoveQuery,
    ReloadQuery,
};
use super::{
    ApplyReport, ApplyRequest, Connections, DecisionReport, DecisionRequest, ErrorBody, FenceOrder,
    FileOfHost, Health, HookReport, Invitation, LONGEST_WAIT, MoveReport, ReloadReport,
};

/// How long an answer may take, in addition to a requested wait.
pub(crate) const LIMIT: Duration = Duration::from_secs(5);
/// The same for a request that may have to prepare a drain first.
const MOVE_LIMIT: Duration = Duration::from_secs(10);
/// How long the fence devices of a node may take to report its power state.
pub(crate) const STATUS_LIMIT: Duration = Duration::from_secs(10);
/// How long all hosts may take to answer, and to store and load a file.
const HOSTS_LIMIT: Duration = Duration::from_secs(40);
/// Enough for the status of tens of thousands of addresses.
const LONGEST: usize = 32 * 1024 * 1024;

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The socket does not exist.
    #[error(
        "vipd is not running on this host: there is no socket {}\nSee {}. If vipd uses another \
         directory, add --runtime-dir", .0.display(), image::service_state()
    )]
    NoSocket(PathBuf),
    /// The socket exists, but no process listens on it.
    #[error(
        "vipd is not running: no process listens on {}\n\
         vipd ended without cleaning up. See {} and {}",
        .0.display(), image::service_state(), image::service_log()
    )]
    NotListening(PathBuf),
    /// The user may not open the socket.
    #[error("no permission to use {}\n{hint}", path.display())]
    Permission {
        /// The socket.
        path: PathBuf,
        /// How to get access.
        hint: String,
    },
    /// Another error while connecting.
    #[error(
        "cannot connect to vipd at {}: {source}\nCheck that this path is vipd's socket, and see {}",
        path.display(), image::service_state()
    )]
    Connect {
        /// The socket.
        path: PathBuf,
        /// The error.
        source: io::Error,
    },
    /// vipd did not answer in time.
    #[error(
        "vipd did not answer within {}s\n\
         It hangs or is overloaded. See {} and {}",
        .0.as_secs(), image::service_state(), image::service_log()
    )]
    TimedOut(Duration),
    /// The connection broke.
    #[error(
        "vipd closed the connection during the request: {0}\nIt may have stopped or restarted. \
         Check with `vipctl status` whether the command took effect"
    )]
    Broken(#[from] hyper::Error),
    /// vipd refused the request.
    #[error("{}", .body.detail)]
    Answer {
        /// HTTP status.
        status: StatusCode,
        /// The error as JSON.
        body: ErrorBody,
    },
    /// vipctl cannot read the answer.
    #[error(
        "vipctl does not understand vipd's answer: {0}\n\
         Check that vipctl and vipd have the same version"
    )]
    InvalidAnswer(String),
}

impl ClientError {
    /// Whether vipd received the request and refused it.
    pub fn is_refusal(&self) -> bool {
        matches!(self, Self::Answer { status, .. } if status.is_client_error())
    }
}

/// A client of the daemon behind one socket.
#[derive(Clone, Debug)]
pub struct Client {
    socket: PathBuf,
}

impl Client {
    /// Connects to `socket` with each request, not before.
    pub fn new(socket: impl Into<PathBuf>) -> Self {
        Self { socket: socket.into() }
    }

    /// Everything the node knows.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn status(&self) -> Result<Status, ClientError> {
        self.ask(Method::GET, "/v1/status", LIMIT).await
    }

    /// Fails unless the daemon and its core thread answer.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn health(&self) -> Result<Health, ClientError> {
        self.ask(Method::GET, "/v1/health", LIMIT).await
    }

    /// The events that match `want`. If there are none yet, waits for one, `patience` at most.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn events(
        &self,
        want: EventQuery<'_>,
        patience: Duration,
    ) -> Result<Page, ClientError> {
        let query = EventsQuery {
            after: want.after,
            limit: Some(want.limit),
            wait: u32::try_from(patience.as_secs()).ok().filter(|_| !patience.is_zero()),
            group: want.group.map(str::to_owned),
        };
        self.ask(Method::GET, &with_query("/v1/events", &query), patience + LIMIT).await
    }

    /// Reloads the configuration. `force` applies it even if another node may then serve the same
    /// addresses for a while.
    ///
    /// # Errors
    /// See [`ClientError`]; an invalid file is an `Answer`.
    pub async fn reload(&self, force: bool) -> Result<ReloadReport, ClientError> {
        self.ask(Method::POST, &with_query("/v1/reload", &ReloadQuery { force }), LIMIT).await
    }

    /// Moves a group to a node. Its connections get `graceful` seconds to finish on the old host, or as
    /// many as the file says.
    ///
    /// # Errors
    /// See [`ClientError`]; an impossible move is an `Answer`.
    pub(crate) async fn hand_over(
        &self,
        group: &str,
        node: &str,
        graceful: Option<u32>,
    ) -> Result<MoveReport, ClientError> {
        let query = MoveQuery { group: group.to_owned(), node: node.to_owned(), graceful };
        self.ask(Method::POST, &with_query("/v1/move", &query), MOVE_LIMIT).await
    }

    /// Tells vipd that its host shuts down.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub(crate) async fn begin_shutdown(&self) -> Result<super::ShutdownReport, ClientError> {
        self.ask(Method::POST, "/v1/shutdown", LIMIT).await
    }

    /// Silences the holder of a group as if it had lost its power. Returns the holder's name.
    ///
    /// # Errors
    /// See [`ClientError`]; an `Answer` if no other node could take over.
    pub(crate) async fn drill(&self, group: &str) -> Result<String, ClientError> {
        self.ask(
            Method::POST,
            &with_query("/v1/drill", &DrillQuery { group: group.to_owned() }),
            LIMIT,
        )
        .await
    }

    /// Counts the connections to a group, and those of them that existed at `before`, the time of
    /// an earlier answer.
    ///
    /// # Errors
    /// See [`ClientError`]; an `Answer` if nothing is known of the group.
    pub async fn connections(
        &self,
        group: &str,
        before: Option<Instant>,
    ) -> Result<Connections, ClientError> {
        let path =
            with_query("/v1/connections", &ConnectionsQuery { group: group.to_owned(), before });
        self.ask(Method::GET, &path, LIMIT).await
    }

    /// Orders the fencing of a node, or confirms that it is off. Events report the result.
    ///
    /// # Errors
    /// See [`ClientError`]; an impossible order is an `Answer`.
    pub async fn fence(&self, node: &str, order: FenceOrder) -> Result<(), ClientError> {
        let path = with_query("/v1/fence", &FenceQuery { node: node.to_owned(), order });
        self.ask(Method::POST, &path, LIMIT + STATUS_LIMIT).await
    }

    /// Makes or ends a decision: standby, ban, maintenance or cleanup.
    ///
    /// # Errors
    /// See [`ClientError`]; an impossible decision is an `Answer`.
    pub(crate) async fn decide(
        &self,
        asked: &DecisionRequest,
    ) -> Result<DecisionReport, ClientError> {
        self.ask(Method::POST, &with_query("/v1/decisions", asked), MOVE_LIMIT).await
    }

    /// All events about fencing, oldest first.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub(crate) async fn fence_history(&self) -> Result<Vec<Record>, ClientError> {
        self.ask(Method::GET, "/v1/fence/history", LIMIT).await
    }

    /// Calls a hook as if `group`, or the hook's first group, became `state`.
    ///
    /// # Errors
    /// See [`ClientError`]; an unknown hook is an `Answer`.
    pub async fn hook(
        &self,
        name: &str,
        group: Option<&str>,
        state: &str,
    ) -> Result<HookReport, ClientError> {
        let query = HookQuery {
            name: name.to_owned(),
            group: group.map(str::to_owned),
            state: state.to_owned(),
        };
        self.ask(Method::POST, &with_query("/v1/hook", &query), LONGEST_WAIT + LIMIT).await
    }

    /// Which host has which configuration file.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn files(&self) -> Result<Vec<FileOfHost>, ClientError> {
        self.ask(Method::POST, "/v1/files", HOSTS_LIMIT).await
    }

    /// The files that vipd has replaced on this host, the latest first.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub(crate) async fn replaced_files(&self) -> Result<Vec<super::EarlierFile>, ClientError> {
        self.ask(Method::GET, "/v1/history", HOSTS_LIMIT).await
    }

    /// Lets all hosts store and load a configuration file, or only says what that would change.
    ///
    /// # Errors
    /// See [`ClientError`]; a file that cannot be applied is an `Answer`.
    pub(crate) async fn apply(
        &self,
        asked: &ApplyRequest,
        file: &str,
    ) -> Result<ApplyReport, ClientError> {
        let path = with_query("/v1/apply", asked);
        self.send(Method::POST, &path, file.to_owned().into(), HOSTS_LIMIT).await
    }

    /// Makes a token with which the new host of `edit` joins the cluster.
    ///
    /// # Errors
    /// See [`ClientError`]; an impossible change is an `Answer`.
    pub(crate) async fn invite(
        &self,
        edit: &Edit,
        by: Option<&str>,
    ) -> Result<Invitation, ClientError> {
        let by = by.map(str::to_owned);
        let query = match edit.clone() {
            Edit::Add { name, address, keys } => {
                Some(InviteQuery { name, address, replaces: None, keys, by })
            }
            Edit::Replace { old, name, address, keys } => {
                Some(InviteQuery { name, address, replaces: Some(old), keys, by })
            }
            // The server says what is missing.
            Edit::Remove { .. } => None,
        };
        self.ask(Method::POST, &with_query("/v1/invite", &query), LIMIT).await
    }

    async fn ask<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        limit: Duration,
    ) -> Result<T, ClientError> {
        self.send(method, path, Bytes::new(), limit).await
    }

    async fn send<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
        limit: Duration,
    ) -> Result<T, ClientError> {
        let (status, body) = timeout(limit, self.exchange(method, path, body))
            .await
            .map_err(|_| ClientError::TimedOut(limit))??;
        if status.is_success() {
            return serde_json::from_slice(&body)
                .map_err(|e| ClientError::InvalidAnswer(e.to_string()));
        }
        match serde_json::from_slice(&body) {
            Ok(body) => Err(ClientError::Answer { status, body }),
            Err(_) => Err(ClientError::InvalidAnswer(format!("HTTP status {status}"))),
        }
    }

    async fn exchange(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<(StatusCode, Bytes), ClientError> {
        let stream =
            UnixStream::connect(&self.socket).await.map_err(|e| explain(&self.socket, e))?;
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("host", "vipd")
            .body(Full::new(body))
            .map_err(|e| ClientError::InvalidAnswer(e.to_string()))?;
        let answer = async {
            let response = sender.send_request(request).await?;
            let status = response.status();
            let body = Limited::new(response.into_body(), LONGEST)
                .collect()
                .await
                .map_err(|e| ClientError::InvalidAnswer(e.to_string()))?;
            Ok((status, body.to_bytes()))
        };
        // The connection has to be polled while the request runs.
        let mut answer = std::pin::pin!(answer);
        tokio::select! {
            answer = &mut answer => answer,
            ended = connection => { ended?; answer.await }
        }
    }
}

fn explain(path: &Path, source: io::Error) -> ClientError {
    let path = path.to_owned();
    if source.kind() == io::ErrorKind::NotFound {
        ClientError::NoSocket(path)
    } else if source.kind() == io::ErrorKind::ConnectionRefused {
        ClientError::NotListening(path)
    } else if source.kind() == io::ErrorKind::PermissionDenied {
        let hint = access_hint(&path);
        ClientError::Permission { path, hint }
    } else {
        ClientError::Connect { path, source }
    }
}

fn access_hint(path: &Path) -> String {
    let group = std::fs::metadata(path)
        .ok()
        .and_then(|m| nix::unistd::Group::from_gid(m.gid().into()).ok().flatten())
        .filter(|g| g.gid.as_raw() != 0);
    match group {
        Some(g) => format!("Use sudo, or ask an administrator to add you to the group {}", g.name),
        None => "Only root has access: use sudo".to_owned(),
    }
}

fn with_query(path: &str, query: &impl Serialize) -> String {
    let query = serde_urlencoded::to_string(query).expect("a query has only plain values");
    format!("{path}?{query}")
}
