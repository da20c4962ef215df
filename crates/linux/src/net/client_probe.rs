//! Receives the answers to the client probe.
//!
//! One packet socket serves all interfaces. It gets its frames before the firewall of this host, so a
//! rule here never makes another host look silent. Such a socket also sees every packet of the clients,
//! so a holder has one only while it waits for an answer. Closing it takes the kernel many
//! milliseconds, which is why a thread does that, and prepares the next one.

use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::time::Duration;

use socket2::{Domain, Protocol, SockFilter, Socket, Type};
use vipd_data::event::ProbeEvent;
use vipd_formats::types::{IfIndex, Instant};
use vipd_formats::wire::client_probe::{self, Answer, Cookie};

use crate::system::random;

use super::packet::Announcer;
use super::port::{Buffers, bind_packet, raw, set_buffer_and_priority};

pub(super) const ETH_P_ALL: u16 = 3;
pub(super) const EVERY_INTERFACE: u32 = 0;
/// For how long an answer is awaited.
const PATIENCE: Duration = Duration::from_secs(1);
/// With more open questions than this, the socket simply stays.
const MAX_AWAITED: usize = 64;
const STACK: usize = 64 << 10;

/// What an address is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Question {
    /// For its hardware address on this interface. A bond or a VLAN first shows the answer on another one.
    Neighbour(IfIndex),
    /// For an echo, likewise.
    Echo(IfIndex),
    /// For a connection to this port.
    Connection(u16),
}

impl Question {
    fn answered_by(answer: Answer, on: IfIndex) -> Self {
        match answer {
            Answer::Neighbour(_) => Self::Neighbour(on),
            Answer::Echo => Self::Echo(on),
            Answer::Accepted(port) | Answer::Refused(port) => Self::Connection(port),
        }
    }
}

/// The socket for the answers.
#[derive(Debug)]
pub struct Answers {
    socket: Socket,
    is_listening: bool,
    cookie: Cookie,
    /// The open questions, each with the time when it is given up.
    awaited: Vec<(IpAddr, Question, Instant)>,
    /// Until when further questions are open.
    crowded_until: Instant,
    used: SyncSender<Socket>,
    fresh: Receiver<Socket>,
}

/// A socket that receives nothing until it is bound.
fn prepare(cookie: Cookie) -> io::Result<Socket> {
    let kind = Type::RAW.nonblocking().cloexec();
    let socket = Socket::new(Domain::PACKET, kind, Some(Protocol::from(0)))?;
    let filter = client_probe::filter(cookie).into_iter();
    let filter: Vec<_> = filter.map(|(code, t, f, k)| SockFilter::new(code, t, f, k)).collect();
    socket.attach_filter(&filter)?;
    set_buffer_and_priority(&socket)?;
    raw::ignore_outgoing(&socket)?;
    Ok(socket)
}

/// Gives a fresh socket for each used one. If that fails, the one in use stays for good.
fn exchange_sockets(cookie: Cookie, used: &Receiver<Socket>, fresh: &SyncSender<Socket>) {
    while let Ok(socket) = prepare(cookie) {
        if fresh.send(socket).is_err() || used.recv().is_err() {
            return;
        }
    }
}

impl Answers {
    /// Opens the socket.
    ///
    /// # Errors
    /// The kernel refused, for example without `CAP_NET_RAW`.
    pub fn open() -> io::Result<Self> {
        let cookie = Cookie(random::word());
        let socket = prepare(cookie)?;
        bind_packet(&socket, EVERY_INTERFACE, ETH_P_ALL)?;

        let ((used, to_close), (prepared, fresh)) = (mpsc::sync_channel(1), mpsc::sync_channel(1));
        let thread = std::thread::Builder::new().name("vipd-probe".to_owned()).stack_size(STACK);
        // The probe also works without that thread.
        drop(thread.spawn(move || exchange_sockets(cookie, &to_close, &prepared)));

        let awaited = Vec::with_capacity(MAX_AWAITED);
        Ok(Self {
            socket,
            is_listening: true,
            cookie,
            awaited,
            crowded_until: Instant::BOOT,
            used,
            fresh,
        })
    }

    /// The number that questions must carry, so that their answers are received.
    pub fn cookie(&self) -> Cookie {
        self.cookie
    }

    /// The socket that is in use now.
    pub fn fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }

    /// Listens for the answer to a question that is about to be sent.
    pub fn expect(&mut self, now: Instant, ip: IpAddr, question: Question) {
        self.awaited.retain(|(of, what, until)| now < *until && (*of, *what) != (ip, question));
        if self.awaited.len() < MAX_AWAITED {
            self.awaited.push((ip, question, now + PATIENCE));
        } else {
            self.crowded_until = now + PATIENCE;
        }

        if !self.is_listening {
            self.is_listening = bind_packet(&self.socket, EVERY_INTERFACE, ETH_P_ALL).is_ok();
        }
    }

    /// Whether the socket listens although no answer is awaited.
    pub fn is_needless(&self, now: Instant) -> bool {
        self.is_listening
            && now >= self.crowded_until
            && self.awaited.iter().all(|(.., until)| now >= *until)
    }

    /// Stops listening, if the next socket is ready. `switch` gets the old socket and the new one.
    pub fn rest(&mut self, switch: impl FnOnce(BorrowedFd<'_>, BorrowedFd<'_>) -> io::Result<()>) {
        let Ok(mut other) = self.fresh.try_recv() else { return };
        if switch(self.socket.as_fd(), other.as_fd()).is_ok() {
            std::mem::swap(&mut self.socket, &mut other);
            self.is_listening = false;
        }
        // The thread waits for exactly this one, so there is room.
        let _ = self.used.try_send(other);
    }

    /// Passes the answers in up to `budget` frames to `sink`, and returns how many frames it read.
    pub fn receive(
        &mut self,
        buffers: &mut Buffers,
        budget: usize,
        sender: &Announcer,
        sink: &mut dyn FnMut(ProbeEvent),
    ) -> usize {
        let mut taken = 0;
        while taken < budget
            && let Ok(frames) = raw::receive(self.socket.as_fd(), buffers, budget - taken)
        {
            let count = frames.len();
            taken += count;
            for frame in frames {
                let answer = client_probe::parse(frame.bytes, self.cookie);
                let Some((index, (ip, answer))) = raw::packet_ifindex(frame.name).zip(answer)
                else {
                    continue;
                };

                if let Some(reset) = client_probe::reset(frame.bytes, self.cookie) {
                    // If it gets lost, the next answer gets one.
                    let _ = sender.send(IfIndex(index), &reset);
                }
                self.awaited.retain(|(of, what, _)| {
                    (*of, *what) != (ip, Question::answered_by(answer, IfIndex(index)))
                });
                sink(ProbeEvent::Answer { ifindex: IfIndex(index), ip, answer });
            }
            if count < Buffers::SLOTS {
                break;
            }
        }
        taken
    }
}
