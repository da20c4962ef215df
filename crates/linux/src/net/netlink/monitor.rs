//! Reports all changes of links and addresses, by any program.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::thread;

use netlink_packet_core::NLM_F_DUMP;
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::address::AddressMessage;
use netlink_packet_route::link::LinkMessage;
use netlink_sys::SocketAddr;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use vipd_data::event::Event;

use crate::system::clock;
use crate::system::pacing::Pacer;
use crate::system::realtime::{self, Refused};
use crate::system::wake::Sender;

use super::parse::{Body, Message, messages};
use super::payload;
use super::socket::{End, NetlinkSocket};

/// Room for about 5000 events.
const RECEIVE_BUFFER: usize = 4 << 20;
/// `RTMGRP_LINK | RTMGRP_IPV4_IFADDR | RTMGRP_IPV6_IFADDR` (`linux/rtnetlink.h`).
const GROUPS: u32 = 0x1 | 0x10 | 0x100;
/// The dump may be inconsistent, because something changed meanwhile (`linux/netlink.h`).
const NLM_F_DUMP_INTR: u16 = 0x10;
/// The most datagrams that are read at a time.
const BUDGET: usize = 64;

/// Reports every link and address, and then every change.
///
/// After a possible loss of messages, it reports everything again, between [`Event::ResyncBegin`]
/// and [`Event::ResyncEnd`]; new changes may come in between. If something disappears during a
/// resync, the resync is repeated. Otherwise, the last report could still contain what has
/// disappeared.
#[derive(Debug)]
pub struct Monitor {
    socket: NetlinkSocket,
    /// This socket's port number. A change carries the port and the sequence number of the request
    /// that caused it.
    port: u32,
    phase: Phase,
}

/// The progress of a resync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The dump is requested as soon as the socket's queue is empty.
    Due,
    /// The kernel sends the links. If `stale`, the resync must be repeated.
    Links { stale: bool },
    /// The kernel sends the addresses.
    Addresses { stale: bool },
    /// Complete: only changes follow.
    Live,
}

impl Monitor {
    /// Opens the socket. The first [`drain`](Self::drain) starts the first report.
    ///
    /// # Errors
    /// No netlink sockets are allowed or available.
    pub fn open() -> io::Result<Self> {
        Self::with_buffer(RECEIVE_BUFFER)
    }

    /// Like [`open`](Self::open), with a receive buffer of `bytes`, which the kernel doubles.
    ///
    /// # Errors
    /// See [`open`](Self::open).
    pub fn with_buffer(bytes: usize) -> io::Result<Self> {
        let socket = NetlinkSocket::subscribe(GROUPS, bytes)?;
        let mut own = SocketAddr::new(0, 0);
        socket.inner().get_address(&mut own)?;
        Ok(Self { socket, port: own.port_number(), phase: Phase::Due })
    }

    /// Passes received events to `sink`, and starts a resync if necessary.
    ///
    /// Reads a limited number of messages. If there are more, the descriptor stays readable.
    ///
    /// # Errors
    /// The socket failed; lost messages are not an error.
    pub fn drain(&mut self, sink: &mut dyn FnMut(Event<'static>)) -> io::Result<()> {
        self.resync_if_due(sink)?;
        for _ in 0..BUDGET {
            match self.socket.receive().map(|datagram| messages(datagram).collect::<Vec<_>>()) {
                Ok(all) => all.into_iter().try_for_each(|message| self.handle(message, sink))?,
                Err(e) if e.raw_os_error() == Some(libc::ENOBUFS) => self.request_resync(),
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => break,
                Err(e) => return Err(e),
            }
            self.resync_if_due(sink)?;
        }
        Ok(())
    }

    /// Begins a resync that is due, but requests the dump only once the socket's queue is empty.
    ///
    /// The kernel reports a loss ahead of the older events in the queue, and silently drops new
    /// ones until those are read. The resync begins anew after each old event, so that none of
    /// them passes for the current state.
    fn resync_if_due(&mut self, sink: &mut dyn FnMut(Event<'static>)) -> io::Result<()> {
        if self.phase != Phase::Due {
            return Ok(());
        }

        sink(Event::ResyncBegin);
        let has_old_events = self.wait_readable(PollTimeout::ZERO);
        if has_old_events {
            return Ok(());
        }
        self.dump(Phase::Links { stale: false })
    }

    /// Returns whether there is something to read. A signal ends the wait early.
    fn wait_readable(&self, timeout: PollTimeout) -> bool {
        let mut fds = [PollFd::new(self.as_fd(), PollFlags::POLLIN)];
        poll(&mut fds, timeout).is_ok_and(|ready| ready > 0)
    }

    fn handle(&mut self, message: Message, sink: &mut dyn FnMut(Event<'static>)) -> io::Result<()> {
        let is_answer = message.port == self.port && message.sequence == self.socket.sequence();
        if is_answer && message.flags & NLM_F_DUMP_INTR != 0 {
            self.request_resync();
        }
        match message.body {
            Body::Event(event) => {
                // The dump may contain an older state and report it after this event.
                if matches!(event, Event::AddressGone(_) | Event::LinkGone(_)) && !is_answer {
                    self.mark_stale();
                }
                sink(event);
            }
            Body::End(End::Done(_)) if is_answer => return self.advance(sink),
            Body::End(End::Answer(errno)) if is_answer && errno != 0 => {
                self.phase = Phase::Due;
                return Err(io::Error::from_raw_os_error(errno));
            }
            Body::Overrun => self.request_resync(),
            Body::End(_) | Body::Entry(_) | Body::Other => {}
        }
        Ok(())
    }

    /// Continues after the end of a dump.
    fn advance(&mut self, sink: &mut dyn FnMut(Event<'static>)) -> io::Result<()> {
        match self.phase {
            Phase::Links { stale } => return self.dump(Phase::Addresses { stale }),
            Phase::Addresses { stale: true } => self.phase = Phase::Due,
            Phase::Addresses { stale: false } => {
                self.phase = Phase::Live;
                sink(Event::ResyncEnd);
            }
            Phase::Due | Phase::Live => {}
        }
        Ok(())
    }

    /// Repeats the resync, after the current dump has ended: the kernel runs only one at a time.
    fn request_resync(&mut self) {
        self.mark_stale();
        if self.phase == Phase::Live {
            self.phase = Phase::Due;
        }
    }

    fn mark_stale(&mut self) {
        if let Phase::Links { stale } | Phase::Addresses { stale } = &mut self.phase {
            *stale = true;
        }
    }

    /// Requests the dump for `phase`.
    fn dump(&mut self, phase: Phase) -> io::Result<()> {
        let request = match phase {
            Phase::Addresses { .. } => RouteNetlinkMessage::GetAddress(AddressMessage::default()),
            Phase::Links { .. } | Phase::Due | Phase::Live => {
                RouteNetlinkMessage::GetLink(LinkMessage::default())
            }
        };
        self.socket.send([(request.message_type(), NLM_F_DUMP, &payload(&request)[..])])?;
        self.phase = phase;
        Ok(())
    }
}

impl AsFd for Monitor {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// Runs `monitor` on its own thread, with real-time `priority` if that is allowed. The thread ends
/// when the receiver of `events` is gone.
///
/// The thread waits while the queue is full. Changes that are lost meanwhile cause a resync.
///
/// # Errors
/// No more threads are available.
pub fn watch(
    mut monitor: Monitor,
    priority: Option<i32>,
    events: Sender<Event<'static>>,
    mut report: impl FnMut(WatchError) + Send + 'static,
) -> io::Result<thread::JoinHandle<()>> {
    thread::Builder::new().name("vipd-netlink".into()).stack_size(256 * 1024).spawn(move || {
        if let Some(Err(refused)) = priority.map(realtime::enter) {
            report(WatchError::Refused(refused));
        }
        let mut open = Ok(());
        let mut pacer = Pacer::default();
        while open.is_ok() {
            pacer.pause_if_busy(clock::now());
            let outcome = monitor.drain(&mut |event| {
                if open.is_ok() {
                    open = events.send(event);
                }
            });
            if let Err(e) = outcome {
                report(WatchError::Netlink(e));
            }
            // With the timeout, a failed socket is tried again after a minute.
            monitor.wait_readable(PollTimeout::from(60_000u16));
        }
    })
}

/// A problem of [`watch`].
#[derive(Debug, thiserror::Error)]
pub enum WatchError {
    /// The thread could not get real-time priority.
    #[error("{0}")]
    Refused(Refused),
    /// The socket failed; the thread tries again.
    #[error("netlink: {0}")]
    Netlink(io::Error),
}
