//! A name of 0.5.0 that vipd does not use.

#![allow(deprecated, reason = "the deprecated function returns a deprecated type")]

use std::io;
use std::net::IpAddr;
use std::ops::ControlFlow;
use std::time::Duration;

use vipd_core::node::event::activity::Activity;

use crate::system::clock;

use super::proxy::{FAMILIES, dump, read_connection};
use super::{CLOSE_WAIT, ESTABLISHED, SocketId};

/// The connections to `addresses` that a program has accepted, as many as can be listed within `limit`.
///
/// # Errors
/// The kernel refuses.
#[deprecated(since = "0.6.0", note = "use `sockdiag::proxy::connections`")]
pub fn activity(addresses: &[IpAddr], limit: Duration) -> io::Result<Vec<Activity>> {
    let until = clock::now() + limit;
    let is_wanted = |socket: SocketId| addresses.contains(&socket.local().ip());

    let mut found = Vec::new();
    dump(FAMILIES, 1 << ESTABLISHED | 1 << CLOSE_WAIT, None, |message| {
        if SocketId::read(message).is_some_and(is_wanted)
            && let Some(connection) = read_connection(message, &[])
        {
            let has_unread = connection.unread > 0 || connection.closed_ago.is_some();
            found.push(Activity { has_unread, silent_for: connection.sent_ago });
        }
        if clock::now() < until { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    Ok(found)
}
