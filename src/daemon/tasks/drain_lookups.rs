//! Finds out what the core must know about a drain. All groups of a host may drain at once, so one look at
//! the kernel answers all questions that wait, and the core gets the answers together.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use vipd_data::event::Event;
use vipd_data::event::drain::{ConnectionCount, CountRequest, DrainEvent, LISTEN_TIME, LocalUse};
use vipd_formats::types::{GroupId, IfIndex};
use vipd_formats::wire::peer::connections::Connection;
use vipd_linux::net::{cards, conntrack, sockdiag, test_frames};

use crate::daemon::mailbox::inbox::Inbox;
use crate::setup::waiting::blocking;

/// How many questions may wait. The core has a time limit for each.
const QUEUE: usize = 8192;
/// With systemd-resolved, only the second file has the real servers.
const RESOLVER_FILES: [&str; 2] = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];

pub(crate) enum Lookup {
    /// Whether this host itself uses the addresses of a group.
    LocalClients(GroupId, Vec<IpAddr>),
    LargeReceive(IfIndex),
    /// How many connections a draining host has left.
    Count(CountRequest),
    /// No question, but a test frame with this token.
    Frame(u64),
}

pub(crate) struct DrainLookups(mpsc::Sender<Lookup>);

impl DrainLookups {
    /// Starts a task that runs until this is dropped.
    pub(crate) fn start(inbox: Inbox) -> Self {
        let (sender, mut queue) = mpsc::channel(QUEUE);
        tokio::spawn(async move {
            let mut waiting = Vec::new();
            while queue.recv_many(&mut waiting, QUEUE).await > 0 {
                let lookups = std::mem::take(&mut waiting);
                let needs_resolvers =
                    lookups.iter().any(|one| matches!(one, Lookup::LocalClients(..)));
                let resolvers = if needs_resolvers { read_resolvers().await } else { Vec::new() };

                if let Ok(answers) = spawn_blocking(move || answer(lookups, &resolvers)).await {
                    inbox.report(Event::Drain(DrainEvent::Several(answers))).await;
                }
            }
        });
        Self(sender)
    }

    pub(crate) fn ask(&self, lookup: Lookup) {
        let _ = self.0.try_send(lookup);
    }

    /// Tells the core which test frames arrive.
    pub(crate) fn listen_for_test_frames(&self) {
        let this = Self(self.0.clone());
        spawn_blocking(move || {
            let mut seen = BTreeSet::new();
            let listened = test_frames::listen(LISTEN_TIME, |token| {
                if seen.insert(token) {
                    this.ask(Lookup::Frame(token));
                }
            });
            if let Err(error) = listened {
                tracing::warn!(
                    "cannot listen for the frames that test a drain: {error}. This host does not drain, \
                     so a move resets its connections. Run `vipctl doctor`"
                );
            }
        });
    }
}

/// A disk that hangs must not hold up the other answers.
async fn read_resolvers() -> Vec<IpAddr> {
    let read = || {
        let files = RESOLVER_FILES.iter().filter_map(|path| std::fs::read_to_string(path).ok());
        name_servers(&files.collect::<Vec<_>>().join("\n")).collect()
    };
    blocking(Duration::from_millis(500), read).await.unwrap_or_default()
}

fn answer(lookups: Vec<Lookup>, resolvers: &[IpAddr]) -> Vec<DrainEvent> {
    let mut answers = Vec::new();
    let mut groups = Vec::new();
    let mut requests = Vec::new();
    for lookup in lookups {
        match lookup {
            Lookup::LocalClients(group, addresses) => groups.push((group, addresses)),
            Lookup::Count(request) => requests.push(request),
            Lookup::Frame(token) => answers.push(DrainEvent::FrameArrived(token)),
            Lookup::LargeReceive(index) => {
                answers.push(DrainEvent::LargeReceive(index, has_large_receive(index)));
            }
        }
    }

    if !groups.is_empty() {
        answers.extend(find_local_clients(groups, resolvers));
    }
    if !requests.is_empty() {
        answers.extend(count_connections(requests));
    }
    answers
}

fn has_large_receive(index: IfIndex) -> bool {
    let name = nix::net::if_::if_indextoname(index.0);
    name.is_ok_and(|name| !cards::with_large_receive(&name.to_string_lossy()).is_empty())
}

fn find_local_clients(
    groups: Vec<(GroupId, Vec<IpAddr>)>,
    resolvers: &[IpAddr],
) -> impl Iterator<Item = DrainEvent> {
    let all: Vec<_> = groups.iter().flat_map(|(_, addresses)| addresses).copied().collect();
    let by_address = sockdiag::local_use(&all, Duration::from_secs(1)).unwrap_or_default();
    let is_transparent =
        sockdiag::has_transparent_proxy(Duration::from_millis(300)).unwrap_or_default();

    groups.into_iter().map(move |(group, addresses)| {
        let uses = || addresses.iter().filter_map(|ip| by_address.get(ip));
        let found = LocalUse {
            open: uses().map(|one| one.open).sum(),
            recent: uses().map(|one| one.recent).sum(),
            is_name_server: addresses.iter().any(|ip| resolvers.contains(ip)),
            is_transparent,
        };
        DrainEvent::LocalUse(group, found)
    })
}

fn name_servers(resolv_conf: &str) -> impl Iterator<Item = IpAddr> {
    let values = resolv_conf.lines().filter_map(|line| line.strip_prefix("nameserver"));
    values.filter_map(|value| value.split_whitespace().next()?.parse().ok())
}

fn count_connections(requests: Vec<CountRequest>) -> impl Iterator<Item = DrainEvent> {
    let all: Vec<_> = requests.iter().flat_map(|request| &request.addresses).copied().collect();
    let by_address = unfinished_connections(&all);

    requests.into_iter().map(move |request| {
        let count = by_address.as_ref().map(|all| {
            let own = request.addresses.iter().filter_map(|ip| all.get(ip)).flatten();
            ConnectionCount::of(&own.copied().collect::<Vec<_>>(), &request.holder)
        });
        DrainEvent::Counted(request, count)
    })
}

/// `None` unless all connections can be seen. The drain then lasts for its whole time.
fn unfinished_connections(addresses: &[IpAddr]) -> Option<BTreeMap<IpAddr, Vec<Connection>>> {
    if conntrack::has_lvs_services() {
        return None;
    }

    let mut all = sockdiag::unfinished(addresses, Duration::from_secs(5)).ok()?;
    for redirected in conntrack::redirected(addresses).ok()? {
        // A connection that only gets another port is among the sockets already.
        if redirected.target.ip() != redirected.connection.ip() {
            all.push(redirected.connection);
        }
    }

    let mut by_address = BTreeMap::<_, Vec<_>>::new();
    for connection in all {
        by_address.entry(connection.ip()).or_default().push(connection);
    }
    Some(by_address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_name_servers_that_are_in_use_count() {
        let text =
            "#nameserver 192.0.2.1\nsearch 192.0.2.2\nnameserver\t192.0.2.3 # lb\nnameserver\n";
        assert_eq!(name_servers(text).collect::<Vec<_>>(), [IpAddr::from([192, 0, 2, 3])]);
    }
}
