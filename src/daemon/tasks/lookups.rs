//! Asks the kernel for what the core needs to know: neighbours, open ports, and connections.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use crate::core::model::activity::serves_some;
use crate::core::model::drain::{ConnectionCount, CountRequest, DrainEvent};
use crate::core::model::event::{Event, ProbeEvent};
use crate::daemon::mailbox::inbox::Inbox;
use crate::daemon::mailbox::messages::Input;
use crate::io::net::{conntrack, netlink, sockdiag};
use crate::types::{GroupId, IfIndex};

/// Reads the kernel's neighbour table for the core.
pub(crate) fn list_neighbours(index: IfIndex, inbox: &Inbox) {
    tell(inbox, move || {
        let found = netlink::neighbours(index)?;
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

/// Tells the core whether this host serves some clients of a group. Of very many connections, those
/// that can be listed in a moment are enough.
pub(crate) fn look_at_clients(group: GroupId, addresses: Vec<IpAddr>, inbox: &Inbox) {
    tell(inbox, move || {
        let sample = sockdiag::activity(&addresses, Duration::from_millis(200)).unwrap_or_default();
        Ok(Event::ClientsServed(group, serves_some(&sample)))
    });
}

/// Counts the connections that a draining host has left.
pub(crate) fn count_connections(request: CountRequest, inbox: &Inbox) {
    tell(inbox, move || {
        let count = count(&request);
        Ok(Event::Drain(DrainEvent::Counted(request, count)))
    });
}

/// `None` unless all connections can be seen. The drain then lasts for its whole time.
fn count(request: &CountRequest) -> Option<ConnectionCount> {
    if conntrack::has_lvs_services() {
        return None;
    }
    let mut all = sockdiag::unfinished(&request.addresses, Duration::from_secs(5)).ok()?;
    for redirected in conntrack::redirected(&request.addresses).ok()? {
        // A connection that only gets another port is among the sockets already.
        if !request.addresses.contains(&redirected.target) {
            all.push(redirected.connection);
        }
    }
    let mut count = ConnectionCount::default();
    for connection in all {
        if request.holder.contains(&connection.remote().ip()) {
            count.stranded += 1;
        } else {
            count.open += 1;
        }
    }
    Some(count)
}

/// Sends the core what `read` finds. If that fails, the core asks again.
fn tell(inbox: &Inbox, read: impl FnOnce() -> io::Result<Event<'static>> + Send + 'static) {
    let inbox = inbox.clone();
    tokio::task::spawn_blocking(move || {
        if let Ok(event) = read() {
            inbox.send_blocking(Input::Event(event));
        }
    });
}
