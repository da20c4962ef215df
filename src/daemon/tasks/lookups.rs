//! Asks the kernel for what the core needs to know: neighbours, open ports, and connections.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::task::spawn_blocking;
use vipd_data::event::{CLIENT_WATCH_TIME, Event, ProbeEvent};
use vipd_formats::types::{GroupId, IfIndex};
use vipd_linux::check::gateway;
use vipd_linux::net::sockdiag::new_clients::NewClients;
use vipd_linux::net::{netlink, sockdiag};
use vipd_linux::system::clock;

use crate::daemon::mailbox::inbox::Inbox;

/// Reads the kernel's neighbour table for the core.
pub(crate) fn list_neighbours(index: IfIndex, inbox: &Inbox) {
    tell(inbox, move || {
        // The kernel forgets even the router when the link goes down.
        let mut found = netlink::neighbours(index)?;
        found.extend(gateway::on(index).into_iter().map(IpAddr::V4));
        Ok(Event::ClientProbe(ProbeEvent::Neighbours(index, found)))
    });
}

/// Lists the open ports of this host for the core.
pub(crate) fn list_ports(inbox: &Inbox) {
    tell(inbox, || {
        let ports = sockdiag::listening_ports(Duration::from_secs(1))?;
        Ok(Event::ClientProbe(ProbeEvent::Ports(ports)))
    });
}

/// Tells the core if another machine opens a connection to an address of a group, and if an open one is served.
pub(crate) fn await_client(group: GroupId, address: SocketAddr, inbox: &Inbox) {
    const INTERVAL: Duration = Duration::from_millis(250);

    let tell_if = |begin: fn(SocketAddr) -> io::Result<NewClients>, test: Test, event| {
        let inbox = inbox.clone();
        tokio::spawn(async move {
            // Without an answer, the core believes the backups.
            if let Ok(Found::Client) = find(move || begin(address), test, INTERVAL).await {
                inbox.report(Event::ClientProbe(event)).await;
            }
        });
    };
    tell_if(NewClients::watch, NewClients::has_any, ProbeEvent::NewClient(group, address.ip()));
    tell_if(
        NewClients::watch_all,
        NewClients::serves_any,
        ProbeEvent::ServedClient(group, address.ip()),
    );
}

/// Tells the core if another machine has or opens a connection to an address of a group.
pub(crate) fn find_client(group: GroupId, address: SocketAddr, inbox: &Inbox) {
    const INTERVAL: Duration = Duration::from_secs(1);

    let inbox = inbox.clone();
    tokio::spawn(async move {
        // Without an answer, nothing proves that no client gets through.
        let event =
            match find(move || NewClients::watch_all(address), NewClients::has_any, INTERVAL).await
            {
                Ok(Found::Client) | Err(_) => ProbeEvent::MayHaveClient(group, address.ip()),
                Ok(Found::ClientOfOtherPort) => ProbeEvent::ClientOfOtherPort(group, address.ip()),
                Ok(Found::Nobody) => return,
            };
        inbox.report(Event::ClientProbe(event)).await;
    });
}

/// Whether a watch has found its client.
type Test = fn(&mut NewClients) -> io::Result<bool>;

enum Found {
    Client,
    ClientOfOtherPort,
    Nobody,
}

async fn find(
    begin: impl FnOnce() -> io::Result<NewClients> + Send + 'static,
    test: Test,
    interval: Duration,
) -> io::Result<Found> {
    let until = clock::now() + CLIENT_WATCH_TIME;
    let mut watch = spawn_blocking(begin).await??;
    while clock::now() < until {
        tokio::time::sleep(interval).await;

        let poll = move || test(&mut watch).map(|has_any| (!has_any).then_some(watch));
        let Some(still_waiting) = spawn_blocking(poll).await?? else { return Ok(Found::Client) };
        watch = still_waiting;
    }
    Ok(if watch.has_other_ports() { Found::ClientOfOtherPort } else { Found::Nobody })
}

/// Sends the core what `read` finds. If that fails, the core asks again.
fn tell(inbox: &Inbox, read: impl FnOnce() -> io::Result<Event<'static>> + Send + 'static) {
    let inbox = inbox.clone();
    spawn_blocking(move || {
        if let Ok(event) = read() {
            inbox.report_blocking(event);
        }
    });
}
