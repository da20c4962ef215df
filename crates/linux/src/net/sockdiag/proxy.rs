//! Lists the sockets of a proxy, with their queues and times. That needs no privilege.

use std::io;
use std::ops::ControlFlow;
use std::time::Duration;

use netlink_sys::protocols::NETLINK_SOCK_DIAG;
use vipd_data::progress::{Connection, Listener, SAMPLE_SIZE, Side};

use crate::net::netlink::attributes::{Bytes, attribute, u32_value};
use crate::net::netlink::socket::NetlinkSocket;

use super::{
    ATTRIBUTES_AT, BY_FAMILY, BYTECODE, CLOSE_WAIT, ESTABLISHED, EXTENSIONS_AT, FIN_WAIT1,
    FIN_WAIT2, ID, INFO, LAST_RECEIVED_AT, LAST_SENT_AT, LISTEN, SocketId, UNREAD_AT, request_head,
};

/// The offsets of `idiag_cookie` and `idiag_wqueue` in `struct inet_diag_msg`.
const COOKIE_AT: usize = 44;
const UNSENT_AT: usize = 60;
/// The offset of `idiag_if` in `struct inet_diag_msg`.
const INTERFACE_AT: usize = 40;
/// The offsets of `tcpi_last_ack_recv` and `tcpi_bytes_acked` in `struct tcp_info`.
const LAST_ACK_AT: usize = 56;
const ACKED_AT: usize = 120;
/// The attribute `INET_DIAG_CGROUP_ID`, and the filter `INET_DIAG_BC_CGROUP_COND`.
const CGROUP: u16 = 21;
const CGROUP_IS: u8 = 13;
/// The attribute `INET_DIAG_SKV6ONLY`, which only listeners of IPv6 have.
const V6_ONLY: u16 = 11;
pub(super) const FAMILIES: [i32; 2] = [libc::AF_INET, libc::AF_INET6];
const SYN_SENT: u32 = 2;
/// The states of connections that may take a slot of the proxy.
const OPEN: u32 =
    1 << ESTABLISHED | 1 << SYN_SENT | 1 << CLOSE_WAIT | 1 << FIN_WAIT1 | 1 << FIN_WAIT2;

/// All listeners of this host.
///
/// # Errors
/// The kernel refuses.
pub fn listeners() -> io::Result<Vec<Listener>> {
    let mut found = Vec::new();
    dump(FAMILIES, 1 << LISTEN, None, |message| {
        found.extend(read_listener(message));
        ControlFlow::Continue(())
    })?;
    Ok(found)
}

/// A sample of the connections of the program with these listeners.
///
/// # Errors
/// The kernel refuses.
pub fn connections(listeners: &[Listener]) -> io::Result<Vec<Connection>> {
    let cgroup = listeners.first().and_then(|first| first.cgroup);

    // The kernel walks through all sockets to list a family, so that of the clients comes first.
    let mut families = FAMILIES;
    if !listeners.iter().any(|listener| listener.address.is_ipv4()) {
        families.reverse();
    }

    let (mut found, mut accepted) = (Vec::new(), 0);
    dump(families, OPEN, cgroup, |message| {
        if let Some(connection) = read_connection(message, listeners) {
            accepted += usize::from(connection.side == Side::Accepted);
            found.push(connection);
        }
        if accepted < SAMPLE_SIZE { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    Ok(found)
}

pub(super) fn dump(
    families: [i32; 2],
    states: u32,
    cgroup: Option<u64>,
    mut each: impl FnMut(&[u8]) -> ControlFlow<()>,
) -> io::Result<()> {
    for family in families {
        let mut request = request_head(family, states, &[0; ID]);
        request[EXTENSIONS_AT] = 1 << (INFO - 1);
        request.extend(cgroup.map(cgroup_filter).unwrap_or_default());

        let socket = NetlinkSocket::open(NETLINK_SOCK_DIAG)?;
        if socket.sample(BY_FAMILY, &request, &mut each)?.is_break() {
            break;
        }
    }
    Ok(())
}

/// A jump to the end of the program accepts a socket, and a jump beyond it rejects it.
fn cgroup_filter(id: u64) -> Vec<u8> {
    const LENGTH: u8 = 12;

    let mut program = vec![CGROUP_IS, LENGTH];
    program.extend(u16::from(LENGTH + 4).to_ne_bytes());
    program.extend(id.to_ne_bytes());
    Bytes::default().with(BYTECODE, &program).0
}

/// The listener in a `struct inet_diag_msg`.
pub fn read_listener(message: &[u8]) -> Option<Listener> {
    Some(Listener {
        id: u64_value(message.get(COOKIE_AT..)?)?,
        address: SocketId::read(message)?.local(),
        interface: u32_value(message.get(INTERFACE_AT..)?)?,
        is_dual_stack: attribute(message.get(ATTRIBUTES_AT..)?, V6_ONLY) == Some(&[0]),
        cgroup: attribute(message.get(ATTRIBUTES_AT..)?, CGROUP).and_then(u64_value),
        waiting: u32_value(message.get(UNREAD_AT..)?)?,
        backlog: u32_value(message.get(UNSENT_AT..)?)?,
    })
}

/// The connection in such a message, unless the program with these listeners has closed it.
pub fn read_connection(message: &[u8], listeners: &[Listener]) -> Option<Connection> {
    let socket = SocketId::read(message)?;
    let state = u32::from(socket.state);
    let port = socket.local().port();
    let is_client = listeners.iter().any(|listener| listener.address.port() == port);

    // A connection has an inode only while a program has it open.
    let side = match socket.inode {
        0 if is_client && matches!(state, ESTABLISHED | CLOSE_WAIT) => Side::Waiting,
        0 => return None,
        _ if is_client => Side::Accepted,
        _ => Side::Outgoing,
    };

    let info = attribute(message.get(ATTRIBUTES_AT..)?, INFO)?;
    let ago = |at: usize| Some(Duration::from_millis(u32_value(info.get(at..)?)?.into()));
    // An unread FIN counts as one byte.
    let unread = u32_value(message.get(UNREAD_AT..)?)?;
    let has_unread_end = state == CLOSE_WAIT && unread > 0;

    Some(Connection {
        id: u64_value(message.get(COOKIE_AT..)?)?,
        side,
        port,
        unread: unread - u32::from(has_unread_end),
        has_unsent: u32_value(message.get(UNSENT_AT..)?)? > 0,
        is_answered: u64_value(info.get(ACKED_AT..)?)? > 0,
        sent_ago: ago(LAST_SENT_AT)?,
        received_ago: ago(LAST_RECEIVED_AT)?,
        closed_ago: if has_unread_end { ago(LAST_ACK_AT) } else { None },
    })
}

fn u64_value(bytes: &[u8]) -> Option<u64> {
    bytes.first_chunk().copied().map(u64::from_ne_bytes)
}
