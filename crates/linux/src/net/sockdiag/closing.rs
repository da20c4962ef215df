//! Closes the connections to addresses that this host has released. Their clients now talk to the new
//! holder, so the sockets here would stay open forever.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use netlink_packet_core::NLM_F_ACK;
use vipd_formats::types::Instant;
use vipd_formats::wire::peer::connections::Connection;

use crate::net::published;
use crate::system::clock;

use super::{STATES, SockDiag, SocketId, request_head};

/// The netlink message type `SOCK_DESTROY`.
const DESTROY: u16 = 21;

/// The result of closing the connections to released addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ended {
    /// How many were closed.
    pub count: u32,
    /// The connections whose clients may still wait, whether they were closed or not.
    pub clients: Vec<Connection>,
}

/// A socket that a client has reached at a virtual address.
pub(crate) struct ClientSocket {
    id: SocketId,
    /// That address. Behind a REDIRECT rule, the socket has another one.
    pub(crate) address: IpAddr,
    /// The connection as its client sees it, if that may still wait for an answer.
    pub(crate) client: Option<Connection>,
}

/// Closes every connection to `addresses`, as far as possible within `limit`.
///
/// # Errors
/// [`io::ErrorKind::Unsupported`] if the kernel cannot do it (`CONFIG_INET_DIAG_DESTROY`),
/// [`io::ErrorKind::TimedOut`] if it did not answer in time.
pub fn end_connections(addresses: &[IpAddr], limit: Duration) -> io::Result<Ended> {
    let until = clock::now() + limit;
    let sockets = list(addresses, limit)?;

    let count = close(sockets.iter().take_while(|_| clock::now() < until), limit)?;
    Ok(Ended { count, clients: sockets.iter().filter_map(|socket| socket.client).collect() })
}

pub(crate) fn list(addresses: &[IpAddr], limit: Duration) -> io::Result<Vec<ClientSocket>> {
    // A kernel that cannot list its tracked connections can still close the others.
    let mut redirected = BTreeMap::new();
    for one in published::connections(addresses).unwrap_or_default() {
        redirected.insert((one.target, one.connection.remote()), one.connection);
    }

    let virtual_ips: BTreeSet<IpAddr> = addresses.iter().copied().collect();
    let mut local_ips = virtual_ips.clone();
    local_ips.extend(redirected.keys().map(|(target, _)| target.ip()));

    let select = |id: SocketId| {
        let client = id.waiting_client();
        if let Some(original) = redirected.get(&(id.local(), id.remote())) {
            let client = client.and(Some(*original));
            return Some(ClientSocket { id, address: original.ip(), client });
        }

        let address = id.local().ip();
        virtual_ips.contains(&address).then_some(ClientSocket { id, address, client })
    };
    let until = clock::now() + limit;
    SockDiag::open(limit)?.sockets(&Vec::from_iter(local_ips), STATES, until, select).map_err(name)
}

/// Returns how many were closed. The kernel knows each socket by its cookie, so a newer one is never hit.
pub(crate) fn close<'a>(
    sockets: impl Iterator<Item = &'a ClientSocket>,
    wait: Duration,
) -> io::Result<u32> {
    let mut sock_diag = SockDiag::open(wait)?;
    let never = Instant::from_nanos(u64::MAX);

    let mut count = 0;
    for ClientSocket { id, .. } in sockets {
        let request = request_head(id.family.into(), STATES, &id.id);
        match sock_diag.exchange((DESTROY, NLM_F_ACK, &request), never, |_, _| {}) {
            Ok(()) => count += 1,
            // The connection has ended in the meantime.
            Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ESTALE)) => {}
            Err(error) => return Err(name(error)),
        }
    }
    Ok(count)
}

/// Gives an error the kind by which callers tell a slow kernel from an unable one.
fn name(error: io::Error) -> io::Error {
    if error.kind() == io::ErrorKind::WouldBlock {
        io::Error::new(io::ErrorKind::TimedOut, error)
    } else if error.raw_os_error() == Some(libc::EOPNOTSUPP) {
        io::Error::new(io::ErrorKind::Unsupported, error)
    } else {
        error
    }
}
