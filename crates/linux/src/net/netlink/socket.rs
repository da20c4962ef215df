//! The netlink socket for all parts of the kernel. It numbers the requests, accepts only datagrams
//! of the kernel, and skips late answers to earlier requests.

use std::io;
use std::ops::{ControlFlow, Range};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP, NLM_F_REQUEST, NetlinkBuffer};
use netlink_sys::{Socket, SocketAddr, protocols::NETLINK_ROUTE};
use nix::sys::socket::{setsockopt, sockopt};
use nix::sys::time::TimeVal;
use vipd_formats::types::Instant;

use crate::system::clock;

use super::attributes::{Bytes, u32_value};

/// The limit of the calls that take none. The kernel may wait for its network lock.
const DEFAULT_LIMIT: Duration = Duration::from_secs(10);
/// The kernel sends datagrams of up to 32 KiB, dumps included.
const DATAGRAM: usize = 64 * 1024;
/// From `linux/netlink.h`.
const HEADER: usize = 16;
const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;
/// The flag of a dump that a change has disturbed: entries may be missing.
const NLM_F_DUMP_INTR: u16 = 0x10;
/// How often such a dump is requested.
const DUMP_ATTEMPTS: usize = 20;
/// How many bytes of a dump are held back, so that it can be repeated.
const HELD_BACK: usize = 4 << 20;

/// The type, the flags and the payload of a request.
pub(crate) type Request<'a> = (u16, u16, &'a [u8]);

/// How long to wait for answers. A wait without a datagram ends with `WouldBlock`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Limit {
    /// Waits until this time. After that, reads on only while the kernel answers at once.
    Until(Instant),
    /// Waits for each datagram for `wait`. Ends with `TimedOut` if the answer is still incomplete
    /// after a datagram at `end` or later.
    PerDatagram { wait: Duration, end: Instant },
}

impl Limit {
    fn default_from_now() -> Self {
        Self::PerDatagram { wait: DEFAULT_LIMIT, end: clock::now() + DEFAULT_LIMIT }
    }
}

/// The last message of an answer, with 0 or an error number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// The kernel has carried out the request, or refused it.
    Answer(i32),
    /// A dump has ended.
    Done(i32),
}

impl End {
    /// `None` for any other message.
    pub(super) fn of(kind: u16, payload: &[u8]) -> Option<Self> {
        let errno = u32_value(payload).map(|code| code.cast_signed().saturating_neg());
        match kind {
            NLMSG_ERROR => errno.map(Self::Answer),
            NLMSG_DONE => Some(Self::Done(errno.unwrap_or(0))),
            _ => None,
        }
    }

    fn result(self) -> io::Result<()> {
        let (Self::Answer(errno) | Self::Done(errno)) = self;
        if errno > 0 { Err(io::Error::from_raw_os_error(errno)) } else { Ok(()) }
    }
}

/// The answers of a dump that may have to be repeated.
///
/// They share one block, which the kernel gets back. Many small ones would stay in the locked heap of
/// every thread that has ever read a large dump.
#[derive(Default)]
struct HeldAnswers {
    payloads: Vec<u8>,
    /// The type of each answer, and where its payload is.
    places: Vec<(u16, Range<usize>)>,
}

impl HeldAnswers {
    fn push(&mut self, kind: u16, payload: &[u8]) {
        let start = self.payloads.len();
        self.payloads.extend_from_slice(payload);
        self.places.push((kind, start..self.payloads.len()));
    }

    fn pass_on(&mut self, each: &mut impl FnMut(u16, &[u8])) {
        for (kind, place) in self.places.drain(..) {
            each(kind, &self.payloads[place]);
        }
        self.payloads.clear();
    }
}

/// A socket to the kernel.
#[derive(Debug)]
pub(crate) struct NetlinkSocket {
    socket: Socket,
    buffer: Vec<u8>,
    /// The sequence number of the last request.
    sequence: u32,
    /// How many requests were sent together with it, itself included.
    sent: usize,
    /// The receive timeout that is set.
    timeout: Option<Duration>,
    /// Whether an answer to the last request had [`NLM_F_DUMP_INTR`].
    is_disturbed: bool,
}

impl NetlinkSocket {
    /// Opens a socket that receives only answers.
    pub(crate) fn open(protocol: isize) -> io::Result<Self> {
        let socket = Socket::new(protocol)?;
        // Answers need not contain the request.
        socket.set_cap_ack(true)?;
        Self::connect(socket, 0)
    }

    /// Opens a socket that never blocks, and also receives the changes of the rtnetlink `groups`.
    pub(super) fn subscribe(groups: u32, receive_buffer: usize) -> io::Result<Self> {
        Self::subscribe_to(NETLINK_ROUTE, groups, receive_buffer)
    }

    /// The same for the groups of any protocol.
    pub(crate) fn subscribe_to(
        protocol: isize,
        groups: u32,
        receive_buffer: usize,
    ) -> io::Result<Self> {
        let socket = Socket::new(protocol)?;
        set_receive_buffer(&socket, receive_buffer)?;
        socket.set_non_blocking(true)?;
        Self::connect(socket, groups)
    }

    fn connect(mut socket: Socket, groups: u32) -> io::Result<Self> {
        socket.bind(&SocketAddr::new(0, groups))?;
        socket.connect(&SocketAddr::new(0, 0))?;
        let buffer = Vec::with_capacity(DATAGRAM);
        Ok(Self { socket, buffer, sequence: 0, sent: 0, timeout: None, is_disturbed: false })
    }

    /// The socket itself, for its options and its address.
    pub(super) fn inner(&self) -> &Socket {
        &self.socket
    }

    /// The sequence number of the last request.
    pub(super) fn sequence(&self) -> u32 {
        self.sequence
    }

    /// Requests a change.
    pub(crate) fn request(&mut self, kind: u16, flags: u16, payload: &[u8]) -> io::Result<()> {
        let request = (kind, flags | NLM_F_ACK, payload);
        self.exchange(request, Limit::default_from_now(), |_, _| {})?.result()
    }

    /// Requests a single object. `each` gets the type and payload of each answer.
    pub(crate) fn get(
        &mut self,
        kind: u16,
        payload: &[u8],
        each: impl FnMut(u16, &[u8]),
    ) -> io::Result<()> {
        self.exchange((kind, NLM_F_ACK, payload), Limit::default_from_now(), each)?.result()
    }

    /// Requests all objects of a kind. `each` gets the type and payload of each answer.
    pub(crate) fn dump(
        &mut self,
        kind: u16,
        payload: &[u8],
        each: impl FnMut(u16, &[u8]),
    ) -> io::Result<()> {
        self.exchange((kind, NLM_F_DUMP, payload), Limit::default_from_now(), each)?.result()
    }

    /// Reads a dump until `each` has had enough. Only closing the socket ends a dump early.
    pub(crate) fn sample(
        mut self,
        kind: u16,
        payload: &[u8],
        mut each: impl FnMut(&[u8]) -> ControlFlow<()>,
    ) -> io::Result<ControlFlow<()>> {
        self.send([(kind, NLM_F_DUMP, payload)])?;
        self.answers(Limit::default_from_now(), |_, kind, payload| match End::of(kind, payload) {
            Some(end) => Some(end.result().map(ControlFlow::Continue)),
            None => each(payload).is_break().then_some(Ok(ControlFlow::Break(()))),
        })?
    }

    /// Sends netfilter a transaction: all of `requests` or none take effect. Each has a type, flags
    /// and a payload. `begin` and `end` are the messages that delimit it.
    pub(crate) fn transaction(
        &mut self,
        begin: (u16, &[u8]),
        requests: &[(u16, u16, Bytes)],
        end: (u16, &[u8]),
    ) -> io::Result<()> {
        let mut all = vec![(begin.0, 0, begin.1)];
        for (nth, (kind, flags, payload)) in (1..).zip(requests) {
            // The kernel reports all failures before the answer to the last request.
            let flags = if nth == requests.len() { flags | NLM_F_ACK } else { *flags };
            all.push((*kind, flags, &payload.0));
        }
        all.push((end.0, 0, end.1));
        let bytes = self.encode(all);
        if setsockopt(&self.socket, sockopt::SndBufForce, &(2 * bytes.len())).is_err() {
            setsockopt(&self.socket, sockopt::SndBuf, &(2 * bytes.len()))?;
        }
        self.socket.send(&bytes, 0)?;
        self.answers(Limit::default_from_now(), |_, kind, payload| End::of(kind, payload))?.result()
    }

    /// Sends one request. `each` gets the type and payload of each answer before the last one.
    ///
    /// A dump that a change has disturbed is repeated, and `each` gets only the last one. If no
    /// attempt is complete, the error is `ResourceBusy`.
    pub(crate) fn exchange(
        &mut self,
        request: Request<'_>,
        limit: Limit,
        mut each: impl FnMut(u16, &[u8]),
    ) -> io::Result<End> {
        for _ in 0..DUMP_ATTEMPTS {
            let (mut held, mut bytes) = (HeldAnswers::default(), 0);
            let end = self.exchange_once(request, limit, |kind, payload| {
                bytes += payload.len();
                held.push(kind, payload);
                if bytes > HELD_BACK {
                    held.pass_on(&mut each);
                }
            });
            if !self.is_disturbed || end.is_err() {
                held.pass_on(&mut each);
                return end;
            }
            if bytes > HELD_BACK {
                break;
            }
        }
        Err(keeps_changing())
    }

    fn exchange_once(
        &mut self,
        request: Request<'_>,
        limit: Limit,
        mut each: impl FnMut(u16, &[u8]),
    ) -> io::Result<End> {
        self.send([request])?;
        self.answers(limit, |_, kind, payload| {
            let end = End::of(kind, payload);
            if end.is_none() {
                each(kind, payload);
            }
            end
        })
    }

    /// Sends `requests` in one datagram.
    pub(super) fn send<'a>(
        &mut self,
        requests: impl IntoIterator<Item = Request<'a>>,
    ) -> io::Result<()> {
        let bytes = self.encode(requests);
        self.socket.send(&bytes, 0).map(drop)
    }

    /// Numbers `requests`. From now on, answers to earlier requests are late.
    fn encode<'a>(&mut self, requests: impl IntoIterator<Item = Request<'a>>) -> Vec<u8> {
        let mut bytes = Vec::new();
        (self.sent, self.is_disturbed) = (0, false);
        for (kind, flags, payload) in requests {
            self.sequence = self.sequence.wrapping_add(1);
            self.sent += 1;
            bytes.extend(u32::try_from(HEADER + payload.len()).unwrap_or(u32::MAX).to_ne_bytes());
            bytes.extend(kind.to_ne_bytes());
            bytes.extend((flags | NLM_F_REQUEST).to_ne_bytes());
            bytes.extend(self.sequence.to_ne_bytes());
            bytes.extend([0; 4]);
            bytes.extend(payload);
            bytes.resize(bytes.len().next_multiple_of(4), 0);
        }
        bytes
    }

    /// Reads the answers to the requests that were sent last, until `each` returns a value. `each`
    /// gets the index of the request, and the type and payload of the answer.
    pub(super) fn answers<T>(
        &mut self,
        limit: Limit,
        mut each: impl FnMut(usize, u16, &[u8]) -> Option<T>,
    ) -> io::Result<T> {
        let (last, sent) = (self.sequence, self.sent);
        let index = |sequence| {
            let later_requests = usize::try_from(last.wrapping_sub(sequence)).ok()?;
            sent.checked_sub(later_requests)?.checked_sub(1)
        };
        loop {
            self.set_timeout(match limit {
                Limit::Until(deadline) => deadline.since(clock::now()),
                Limit::PerDatagram { wait, .. } => wait,
            })?;
            self.receive()?;
            for message in raw_messages(&self.buffer) {
                let Some(nth) = index(message.sequence_number()) else { continue };
                self.is_disturbed |= message.flags() & NLM_F_DUMP_INTR != 0;
                if let Some(value) = each(nth, message.message_type(), message.payload()) {
                    return Ok(value);
                }
            }
            if matches!(limit, Limit::PerDatagram { end, .. } if clock::now() >= end) {
                return Err(io::ErrorKind::TimedOut.into());
            }
        }
    }

    fn set_timeout(&mut self, timeout: Duration) -> io::Result<()> {
        // A timeout of 0 would mean "forever".
        let timeout = timeout.max(Duration::from_millis(1));
        if self.timeout != Some(timeout) {
            let seconds = timeout.as_secs().try_into().unwrap_or(libc::time_t::MAX);
            let value = TimeVal::new(seconds, timeout.subsec_micros().into());
            setsockopt(&self.socket, sockopt::ReceiveTimeout, &value)?;
            self.timeout = Some(timeout);
        }
        Ok(())
    }

    /// Passes on the messages that wait at a subscribed socket, without a word of those that were lost.
    pub(crate) fn drain(&mut self, mut each: impl FnMut(&[u8])) {
        const MOST_DATAGRAMS: usize = 4096;

        for _ in 0..MOST_DATAGRAMS {
            match self.receive() {
                Ok(datagram) => raw_messages(datagram).for_each(|message| each(message.payload())),
                Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => {}
                Err(_) => return,
            }
        }
    }

    /// Receives one datagram. `ENOBUFS` means that messages were lost.
    ///
    /// Other processes can also send to a netlink socket; their datagrams count as empty.
    pub(super) fn receive(&mut self) -> io::Result<&[u8]> {
        self.buffer.clear();
        let (length, sender) = self.socket.recv_from(&mut self.buffer, libc::MSG_TRUNC)?;
        if sender.port_number() != 0 {
            self.buffer.clear();
        } else if length > self.buffer.len() {
            return Err(io::Error::from_raw_os_error(libc::ENOBUFS));
        }
        Ok(&self.buffer)
    }
}

impl AsFd for NetlinkSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// Sets the size of the receive buffer, as far as that is allowed.
pub(super) fn set_receive_buffer(socket: &impl AsFd, bytes: usize) -> io::Result<()> {
    if setsockopt(socket, sockopt::RcvBufForce, &bytes).is_err() {
        setsockopt(socket, sockopt::RcvBuf, &bytes)?;
    }
    Ok(())
}

/// The messages in a datagram, up to the first with an invalid length.
pub(super) fn raw_messages(mut datagram: &[u8]) -> impl Iterator<Item = NetlinkBuffer<&[u8]>> {
    std::iter::from_fn(move || {
        let message = NetlinkBuffer::new_checked(datagram).ok()?;
        let length = usize::try_from(message.length()).ok()?;
        datagram = datagram.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some(message)
    })
}

/// The error for a list that was disturbed at every attempt.
pub(super) fn keeps_changing() -> io::Error {
    io::Error::new(io::ErrorKind::ResourceBusy, "the kernel's list keeps changing")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `NLMSG_NOOP`, which the kernel only acknowledges.
    const NOOP: Request<'_> = (1, NLM_F_ACK, &[]);

    /// The indexes of all answers that arrive.
    fn answered(socket: &mut NetlinkSocket) -> Vec<usize> {
        let mut found = Vec::new();
        let end = socket.answers(Limit::Until(clock::now()), |nth, _, _| {
            found.push(nth);
            None::<()>
        });
        assert_eq!(end.unwrap_err().kind(), io::ErrorKind::WouldBlock);
        found
    }

    #[test]
    fn late_answers_are_skipped_also_when_the_sequence_number_wraps() {
        let mut socket = NetlinkSocket::open(NETLINK_ROUTE).unwrap();
        socket.sequence = u32::MAX - 3;
        socket.send([NOOP; 2]).unwrap();
        socket.send([NOOP; 3]).unwrap();
        assert_eq!(answered(&mut socket), [0, 1, 2]);
    }

    #[test]
    fn an_incomplete_answer_times_out_after_the_end() {
        let mut socket = NetlinkSocket::open(NETLINK_ROUTE).unwrap();
        socket.send([NOOP]).unwrap();
        let limit = Limit::PerDatagram { wait: DEFAULT_LIMIT, end: clock::now() };
        let end = socket.answers(limit, |_, _, _| None::<()>);
        assert_eq!(end.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    #[test]
    fn truncated_messages_are_ignored() {
        let bytes = NetlinkSocket::open(NETLINK_ROUTE).unwrap().encode([(36, 0, &[7; 8][..])]);
        for length in 0..=bytes.len() {
            assert_eq!(raw_messages(&bytes[..length]).count(), usize::from(length == bytes.len()));
        }
    }
}
