//! Receives the [frames](vipd_formats::wire::test_frame) with which a drain is tested.

use std::io::{self, ErrorKind, Read as _};
use std::time::Duration;

use socket2::{Domain, Protocol, SockFilter, Socket, Type};
use vipd_formats::wire::test_frame;

use crate::system::clock;

use super::client_probe::{ETH_P_ALL, EVERY_INTERFACE};
use super::port::{bind_packet, raw};

/// Anybody can send frames that pass the filter, so their number has a limit.
const MAX_FRAMES: usize = 20_000;

/// Blocks for `time`, and reports the token of each frame. The firewall of this host does not matter.
///
/// # Errors
/// The kernel refused, for example without `CAP_NET_RAW`.
pub fn listen(time: Duration, mut report: impl FnMut(u64)) -> io::Result<()> {
    let filter = test_frame::filter().into_iter();
    let filter: Vec<_> = filter.map(|(code, t, f, k)| SockFilter::new(code, t, f, k)).collect();
    let mut socket = Socket::new(Domain::PACKET, Type::RAW.cloexec(), Some(Protocol::from(0)))?;
    socket.attach_filter(&filter)?;
    // Each group has its own frames, and they come at once.
    socket.set_recv_buffer_size(1 << 20)?;
    socket.set_read_timeout(Some(time / 10))?;
    raw::ignore_outgoing(&socket)?;
    bind_packet(&socket, EVERY_INTERFACE, ETH_P_ALL)?;

    let (end, mut frame) = (clock::now() + time, [0; 128]);
    for _ in (0..MAX_FRAMES).take_while(|_| clock::now() < end) {
        match socket.read(&mut frame) {
            Ok(length) => test_frame::token(&frame[..length]).into_iter().for_each(&mut report),
            Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
            Err(e) => return Err(e),
        }
    }
    Ok(())
}
