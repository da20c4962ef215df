//! The server side of the API. Every connection carries one request. Its header, its size and its
//! duration are limited, so that no client can block the server.

use std::future::Future;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use socket2::{Domain, SockAddr, Socket, Type};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;
use vipd_linux::system::{clock, file};

use super::access::{Access, Caller};
use super::route::{Shared, WAITERS, router};
use super::{Backend, LONGEST_WAIT};

/// Connections served at once for users who may only read, and as many for operators.
pub const CONNECTIONS: usize = 32;
/// Further connections of readers that wait; more are closed.
const WAITING: usize = 128;
const BACKLOG: i32 = 128;
/// The time for a request's header.
const HEADER_LIMIT: Duration = Duration::from_secs(2);
/// The time for a whole connection: the longest wait, and time to write the answer.
const CONNECTION_LIMIT: Duration = LONGEST_WAIT.saturating_add(Duration::from_secs(10));
/// How long running requests may continue when the server stops.
const SHUTDOWN_LIMIT: Duration = Duration::from_millis(500);
/// How often the server checks that its socket still exists.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The size of a request's header.
const MAX_HEADER_BYTES: usize = 8192;
/// The pause after a failed `accept`. A lack of file descriptors usually lasts for a while.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Why there is no socket.
#[derive(Debug, thiserror::Error)]
#[error("API socket {}: cannot {doing}: {source}", path.display())]
struct BindError {
    path: PathBuf,
    doing: &'static str,
    source: io::Error,
}

/// The server and its socket. Dropping it removes the socket.
#[derive(Debug)]
pub struct Server {
    /// `None` while the socket cannot be created.
    listener: Option<UnixListener>,
    path: PathBuf,
    access: Access,
}

impl Server {
    /// Creates the socket with mode 0660 and the group `vipd-monitor`, if that exists. Needs a
    /// tokio runtime.
    ///
    /// Removes the socket of an earlier run: the caller holds the instance lock, so no process
    /// listens there. If the socket cannot be created, `run` tries again, because the virtual
    /// addresses can be served without it.
    pub fn bind(path: &Path, access: Access) -> Self {
        let listener = Self::listen(path, access);
        let listener = listener.inspect_err(|e| {
            tracing::error!(
                "{e}. vipctl cannot connect; clients notice nothing. Check the owner and the free \
                 space of that directory; vipd tries again"
            );
        });
        let listener = listener.ok();
        Self { listener, path: path.to_owned(), access }
    }

    fn listen(path: &Path, access: Access) -> Result<UnixListener, BindError> {
        let step = |doing| move |source| BindError { path: path.to_owned(), doing, source };
        file::remove(path).map_err(step("remove the socket of an earlier run"))?;
        let socket =
            Socket::new(Domain::UNIX, Type::STREAM, None).map_err(step("create a socket"))?;
        let address = SockAddr::unix(path).map_err(step("use this path"))?;
        socket.bind(&address).map_err(step("bind"))?;
        // Clients cannot connect before `listen`, so they never see other permissions.
        let mode = std::fs::Permissions::from_mode(0o660);
        std::fs::set_permissions(path, mode).map_err(step("set its mode"))?;
        if let Some(monitors) = access.monitors
            && let Err(error) = nix::unistd::chown(path, None, Some(monitors))
        {
            // Without privileges, a user can give a file only to a group that the user belongs to.
            tracing::warn!(
                "members of vipd-monitor cannot use {}: {error}. Root still can. Add vipd's own \
                 user to the group, and restart vipd",
                path.display()
            );
        }
        socket.listen(BACKLOG).map_err(step("listen"))?;
        socket.set_nonblocking(true).map_err(step("make it non-blocking"))?;
        let listener = std::os::unix::net::UnixListener::from(std::os::fd::OwnedFd::from(socket));
        UnixListener::from_std(listener).map_err(step("register"))
    }

    /// Creates the socket if that failed before, or if somebody has removed it.
    fn restore(&mut self) {
        let found = std::fs::symlink_metadata(&self.path);
        let is_gone = found.is_err_and(|e| e.kind() == io::ErrorKind::NotFound);
        if is_gone || self.listener.is_none() {
            match Self::listen(&self.path, self.access) {
                Ok(listener) => {
                    tracing::warn!(
                        "{} was missing, so vipctl could not connect; vipd has created it again. \
                         If this repeats, find the program that deletes it",
                        self.path.display()
                    );
                    self.listener = Some(listener);
                }
                // The directory may be missing too. The next check tries again.
                Err(error) => tracing::debug!("{error}"),
            }
        }
    }

    /// Serves until `stop` is ready. Then running requests have a short time to end.
    pub async fn run<B: Backend>(mut self, backend: Arc<B>, stop: impl Future<Output = ()>) {
        let (stopped, stopping) = watch::channel(false);
        let waiters = Arc::new(Semaphore::new(WAITERS));
        let writer = Arc::new(Semaphore::new(1));
        let shared = Shared { backend, waiters, writer, stopping };
        // Readers can never keep operators out.
        let (readers, operators) = (Semaphore::new(CONNECTIONS), Semaphore::new(CONNECTIONS));
        let (readers, operators) = (Arc::new(readers), Arc::new(operators));
        let mut connections = JoinSet::new();
        let mut stop = std::pin::pin!(stop);
        let mut check = std::pin::pin!(clock::next_period(CHECK_INTERVAL));
        loop {
            tokio::select! {
                () = &mut stop => break,
                () = &mut check => {
                    self.restore();
                    check.set(clock::next_period(CHECK_INTERVAL));
                }
                Some(_) = connections.join_next() => {}
                accepted = accept(self.listener.as_ref()) => {
                    match accepted {
                        Ok(stream) => {
                            // The client may have disconnected already.
                            let Some(caller) = Caller::of(&stream, &self.access) else { continue };
                            let slots = if caller.is_operator { &operators } else { &readers };
                            if caller.is_operator || connections.len() < CONNECTIONS + WAITING {
                                let (slots, shared) = (Arc::clone(slots), shared.clone());
                                connections.spawn(async move {
                                    let _slot = slots.acquire().await;
                                    serve(stream, caller, shared).await;
                                });
                            }
                        }
                        Err(error) => {
                            tracing::debug!(%error, "API connection not accepted");
                            tokio::time::sleep(ACCEPT_PAUSE).await;
                        }
                    }
                }
            }
        }
        stopped.send_replace(true);
        let drained = async { while connections.join_next().await.is_some() {} };
        // Dropping the set aborts the others.
        let _ = timeout(SHUTDOWN_LIMIT, drained).await;
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The next run removes the socket if this fails.
        let _ = std::fs::remove_file(&self.path);
    }
}

async fn accept(listener: Option<&UnixListener>) -> io::Result<UnixStream> {
    match listener {
        Some(listener) => listener.accept().await.map(|(stream, _)| stream),
        None => std::future::pending().await,
    }
}

async fn serve<B: Backend>(stream: UnixStream, caller: Caller, shared: Shared<B>) {
    let service = TowerToHyperService::new(router(shared).layer(Extension(caller)));
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_LIMIT)
        .max_buf_size(MAX_HEADER_BYTES)
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service);
    // A failed connection concerns only its client.
    let _ = timeout(CONNECTION_LIMIT, connection).await;
}
