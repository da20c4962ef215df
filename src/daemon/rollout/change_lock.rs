//! One change of the configuration at a time in the whole cluster. Otherwise two changes would start
//! from the same file, and the later one would undo the other.
//!
//! The first two nodes by name that answer keep the lock, for as long as the connection that asked for
//! it lasts. Two, because the change may remove one of them. Hosts that cannot reach each other
//! have separate locks; then the later file wins.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesOrdered;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use vipd_formats::config::Config;
use vipd_linux::net::transfer::{Connection, HANDSHAKE};
use vipd_operations::rollout::file::Contact;
use vipd_operations::rollout::host::{Host as _, NodeHost as _, Request};

use super::exchange::connect;
use super::node::ThisNode;

/// How often the user of the lock shows that it still runs, and after what silence it loses the lock.
const KEEPALIVE: Duration = Duration::from_secs(1);
const SILENCE: Duration = Duration::from_secs(5);
/// How long a request waits for the lock. The end of the last connection may be on its way.
const GRACE: Duration = Duration::from_millis(100);
/// How many nodes keep the lock.
const KEEPERS: usize = 2;
/// The longest answer.
const ANSWER: usize = 1024;

/// The lock, on the node that keeps it.
#[derive(Default)]
pub(crate) struct ChangeLock(Arc<Mutex<()>>);

/// The permission to change the configuration. It ends when this is dropped.
#[derive(Default)]
pub(crate) struct Permit {
    here: Option<OwnedMutexGuard<()>>,
    keepalives: JoinSet<()>,
}

impl ChangeLock {
    async fn take(&self) -> Option<OwnedMutexGuard<()>> {
        timeout(GRACE, Arc::clone(&self.0).lock_owned()).await.ok()
    }

    /// Answers another host that asks for the lock.
    pub(crate) async fn answer(&self, mut connection: Connection) -> io::Result<()> {
        let guard = self.take().await;
        connection.send(&serde_json::to_vec(&Ok::<_, String>(guard.is_some()))?).await?;
        tokio::spawn(async move {
            while let Ok(Ok(_)) = timeout(SILENCE, connection.receive(0)).await {}
            drop(guard);
        });
        Ok(())
    }
}

impl Permit {
    fn keepers(&self) -> usize {
        self.keepalives.len() + usize::from(self.here.is_some())
    }

    /// Asks the host at the other end for its lock. Returns whether it was free.
    async fn request(&mut self, mut connection: Connection) -> io::Result<bool> {
        connection.send(&serde_json::to_vec(&Request::Lock)?).await?;
        let answer = timeout(HANDSHAKE, connection.receive(ANSWER)).await??;
        let is_free: Result<bool, String> = serde_json::from_slice(&answer)?;
        let is_free = is_free.map_err(io::Error::other)?;
        self.keepalives.spawn(async move {
            while connection.send(&[]).await.is_ok() {
                sleep(KEEPALIVE).await;
            }
        });
        Ok(is_free)
    }
}

/// Takes the lock from the nodes of `config`; `None` while another change is under way.
pub(super) async fn try_lock(host: &ThisNode, config: &Config) -> Option<Permit> {
    let in_force = host.in_force();
    let mut names: Vec<_> = config.nodes.iter().map(|node| node.name.clone()).collect();
    names.sort_unstable();
    let open = async |name: String| {
        if name == host.name() {
            return None;
        }
        Some(match Contact::of(&in_force.config, &name) {
            Some(to) => connect(&host.vrfs(), in_force.keys.as_ref(), &to).await.ok(),
            None => None,
        })
    };
    let mut nodes: FuturesOrdered<_> = names.into_iter().map(open).collect();
    let mut permit = Permit::default();
    while permit.keepers() < KEEPERS {
        match nodes.next().await {
            None => break,
            Some(None) => permit.here = Some(host.lock.take().await?),
            Some(Some(Some(connection))) => {
                if let Ok(false) = permit.request(connection).await {
                    return None;
                }
            }
            Some(Some(None)) => {}
        }
    }
    Some(permit)
}

/// Waits for the lock.
pub(super) async fn lock(host: &ThisNode) -> Permit {
    loop {
        if let Some(permit) = try_lock(host, &host.in_force().config).await {
            return permit;
        }
        sleep(GRACE).await;
    }
}
