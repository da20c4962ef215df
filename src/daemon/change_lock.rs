//! One change of the configuration at a time in the whole cluster. Otherwise two changes would start
//! from the same file, and the later one would undo the other.
//!
//! The node with the first name that answers keeps the lock, for as long as the connection that asked
//! for it lasts. Hosts that cannot reach each other have separate locks; then the later file wins.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::config::Config;
use crate::io::transfer::{Connection, HANDSHAKE};

use super::cluster_files::{self, Request};
use super::service::Service;

/// How often the user of the lock shows that it still runs, and after what silence it loses the lock.
const KEEPALIVE: Duration = Duration::from_secs(1);
const SILENCE: Duration = Duration::from_secs(5);
/// How long a request waits for the lock. The end of the last connection may be on its way.
const GRACE: Duration = Duration::from_millis(100);
/// The longest answer.
const ANSWER: usize = 1024;

/// The lock, on the node that keeps it.
#[derive(Default)]
pub(super) struct ChangeLock(Arc<Mutex<()>>);

/// The permission to change the configuration. It ends when this is dropped.
#[derive(Default)]
pub(super) struct Permit {
    _here: Option<OwnedMutexGuard<()>>,
    _keepalive: JoinSet<()>,
}

impl ChangeLock {
    async fn take(&self) -> Option<OwnedMutexGuard<()>> {
        timeout(GRACE, Arc::clone(&self.0).lock_owned()).await.ok()
    }

    /// Answers another host that asks for the lock.
    pub(super) async fn lend(&self, mut connection: Connection) -> io::Result<()> {
        let guard = self.take().await;
        connection.send(&serde_json::to_vec(&Ok::<_, String>(guard.is_some()))?).await?;
        tokio::spawn(async move {
            while let Ok(Ok(_)) = timeout(SILENCE, connection.receive(0)).await {}
            drop(guard);
        });
        Ok(())
    }
}

/// Asks the host at the other end for its lock; `Ok(None)` if somebody else has it.
async fn borrow(mut connection: Connection) -> io::Result<Option<Permit>> {
    connection.send(&serde_json::to_vec(&Request::Lock)?).await?;
    let answer = timeout(HANDSHAKE, connection.receive(ANSWER)).await??;
    let is_free: Result<bool, String> = serde_json::from_slice(&answer)?;
    Ok(is_free.map_err(io::Error::other)?.then(|| {
        let mut keepalive = JoinSet::new();
        keepalive.spawn(async move {
            while connection.send(&[]).await.is_ok() {
                sleep(KEEPALIVE).await;
            }
        });
        Permit { _here: None, _keepalive: keepalive }
    }))
}

impl Service {
    /// Takes the lock from the nodes of `config`; `None` while another change is under way.
    pub(super) async fn try_lock_changes(&self, config: &Config) -> Option<Permit> {
        let in_force = self.files.in_force();
        let is_member = config.node_ix(&self.node).is_some();
        let mut names: Vec<_> = config.nodes.iter().map(|node| node.name.as_str()).collect();
        names.retain(|name| !is_member || *name < self.node.as_str());
        names.sort_unstable();
        let open = async |name: &str| {
            cluster_files::connect(&in_force.addresses(name), in_force.keys()).await
        };
        for connection in join_all(names.into_iter().map(open)).await.into_iter().flatten() {
            if let Ok(permit) = borrow(connection).await {
                return permit;
            }
        }
        let guard = self.files.lock.take().await?;
        Some(Permit { _here: Some(guard), ..Permit::default() })
    }

    /// Waits for the lock.
    pub(super) async fn lock_changes(&self) -> Permit {
        loop {
            if let Some(permit) = self.try_lock_changes(self.files.in_force().config()).await {
                return permit;
            }
            sleep(GRACE).await;
        }
    }
}
