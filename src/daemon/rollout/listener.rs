//! Accepts the encrypted connections of the other hosts, and of new ones with a token.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::Semaphore;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};
use vipd_data::message::{self, Name};
use vipd_formats::types::IfIndex;
use vipd_linux::net::transfer::{self, Connection};
use vipd_linux::system::clock;
use vipd_operations::rollout::file::Contact;
use vipd_operations::rollout::host::{Host as _, InForce, NodeHost as _, Request};

use super::exchange::{EXCHANGE, MESSAGE};
use super::joining::{self, Valid};
use super::node::NodeRollout;

/// The pause before another attempt to listen or accept.
const PAUSE: Duration = Duration::from_secs(1);
/// How many connections may be opening, and how many hosts may send requests, at once.
const OPENING: usize = 64;
const REQUESTS: usize = 8;

/// Where the node `name` listens.
pub(super) fn addresses(in_force: &InForce, name: &str) -> Vec<SocketAddr> {
    let own = Contact::of(&in_force.config, name).filter(|_| in_force.keys.is_some());
    own.map(|own| own.addresses).unwrap_or_default()
}

/// Listens at the addresses of the configuration in force. It never ends.
pub(crate) async fn serve(rollout: Arc<NodeRollout>) {
    let (host, requests) = (&rollout.host, Arc::new(Semaphore::new(REQUESTS)));
    let (mut in_force, mut vrfs) = (host.shared.in_force.subscribe(), host.vrfs.clone());
    loop {
        let places = vrfs.borrow_and_update().clone();
        let own = addresses(&in_force.borrow_and_update(), host.name());
        host.report(Name::FilesPortClosed, None);
        let all =
            join_all(own.iter().map(|at| listen(&rollout, &requests, *at, places.of(at.ip()))));
        let moved = in_force.wait_for(|now| addresses(now, host.name()) != own);
        tokio::select! {
            _ = all, if !own.is_empty() => {}
            Ok(()) = vrfs.changed() => {}
            moved = moved => if moved.is_err() { return },
        }
    }
}

async fn listen(
    rollout: &Arc<NodeRollout>,
    requests: &Arc<Semaphore>,
    address: SocketAddr,
    vrf: Option<IfIndex>,
) {
    let listener = loop {
        match transfer::listen(address, vrf) {
            Ok(listener) => break listener,
            Err(error) => {
                let why = message::Port::Files(address, &error).into();
                rollout.host.report(Name::FilesPortClosed, Some(why));
            }
        }
        sleep(PAUSE).await;
    };
    rollout.host.report(Name::FilesPortClosed, None);
    let mut opening: JoinSet<io::Result<(Connection, Option<Valid>)>> = JoinSet::new();
    let mut newest: VecDeque<AbortHandle> = VecDeque::new();
    loop {
        tokio::select! {
            Some(opened) = opening.join_next() => if let Ok(Ok((connection, token))) = opened {
                let (rollout, requests) = (Arc::clone(rollout), Arc::clone(requests));
                // A broken connection concerns only the other host, which tries again.
                tokio::spawn(async move {
                    match token {
                        Some(token) => joining::admit(&rollout, connection, token).await,
                        None => timeout(EXCHANGE, answer(rollout, &requests, connection)).await?,
                    }
                });
            },
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => {
                    // In a flood, the oldest ones end. A host with the key needs only a moment.
                    if newest.len() >= OPENING {
                        newest.pop_front().iter().for_each(AbortHandle::abort);
                    }
                    newest.push_back(opening.spawn(open(Arc::clone(rollout), stream)));
                }
                // A lack of file descriptors usually lasts for a while.
                Err(_) => sleep(PAUSE).await,
            },
        }
    }
}

async fn open(
    rollout: Arc<NodeRollout>,
    stream: tokio::net::TcpStream,
) -> io::Result<(Connection, Option<Valid>)> {
    let in_force = rollout.host.in_force();
    let members = in_force.keys.as_ref().map(|keys| keys.transfer_keys(&in_force.config.cluster));
    let (from, members) = (stream.peer_addr()?.ip(), members.unwrap_or_default());
    let (connection, token) =
        joining::accept(stream, &members, &rollout.host.tokens, clock::now()).await?;
    if token.is_none() {
        rollout.host.record_connection(from);
    }
    Ok((connection, token))
}

async fn answer(
    rollout: Arc<NodeRollout>,
    requests: &Semaphore,
    mut connection: Connection,
) -> io::Result<()> {
    let _one_of_few = requests.acquire().await;
    let request = serde_json::from_slice(&connection.receive(MESSAGE).await?).ok();
    if matches!(request, Some(Request::Lock)) {
        return rollout.host.lock.answer(connection).await;
    }
    // In its own task, so that it is completed even if the other host disconnects.
    let answer = tokio::spawn(async move { rollout.answer(request).await }).await?;
    connection.send(&answer).await
}
