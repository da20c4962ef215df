//! Asks the kernel for what the client probe needs: neighbours and open ports.

use std::io;
use std::time::Duration;

use crate::core::model::event::{Event, ProbeEvent};
use crate::daemon::mailbox::inbox::Inbox;
use crate::daemon::mailbox::messages::Input;
use crate::io::net::{netlink, sockdiag};
use crate::types::IfIndex;

/// Reads the kernel's neighbour table for the core.
pub(crate) fn list_neighbours(index: IfIndex, inbox: &Inbox) {
    tell(inbox, move || Ok(ProbeEvent::Neighbours(index, netlink::neighbours(index)?)));
}

/// Lists the open ports of this host for the core.
pub(crate) fn list_ports(inbox: &Inbox) {
    tell(inbox, || sockdiag::listening_ports(Duration::from_secs(1)).map(ProbeEvent::Ports));
}

/// Sends the core what `read` finds. If that fails, the core asks again.
fn tell(inbox: &Inbox, read: impl FnOnce() -> io::Result<ProbeEvent> + Send + 'static) {
    let inbox = inbox.clone();
    tokio::task::spawn_blocking(move || {
        if let Ok(event) = read() {
            inbox.send_blocking(Input::Event(Event::ClientProbe(event)));
        }
    });
}
