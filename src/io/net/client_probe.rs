//! Receives the answers to the client probe.
//!
//! One packet socket serves all interfaces. It gets its frames before the firewall of this host, so a
//! rule here never makes another host look silent.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};

use socket2::{Domain, Protocol, SockFilter, Socket, Type};

use crate::core::model::event::ProbeEvent;
use crate::io::system::random;
use crate::types::IfIndex;
use crate::wire::client_probe::{self, Cookie};

use super::port::{Buffers, bind_packet, raw, set_buffer_and_priority};

const ETH_P_ALL: u16 = 3;
const EVERY_INTERFACE: u32 = 0;

/// The socket for the answers.
#[derive(Debug)]
pub struct Answers {
    socket: Socket,
    cookie: Cookie,
}

impl Answers {
    /// Opens the socket.
    ///
    /// # Errors
    /// The kernel refused, for example without `CAP_NET_RAW`.
    pub fn open() -> io::Result<Self> {
        let cookie = Cookie(random::word());
        let kind = Type::RAW.nonblocking().cloexec();
        let socket = Socket::new(Domain::PACKET, kind, Some(Protocol::from(0)))?;
        let filter = client_probe::filter(cookie).into_iter();
        let filter: Vec<_> = filter.map(|(code, t, f, k)| SockFilter::new(code, t, f, k)).collect();
        socket.attach_filter(&filter)?;
        set_buffer_and_priority(&socket)?;
        raw::ignore_outgoing(&socket)?;
        bind_packet(&socket, EVERY_INTERFACE, ETH_P_ALL)?;
        Ok(Self { socket, cookie })
    }

    /// The number that questions must carry, so that their answers are received.
    pub fn cookie(&self) -> Cookie {
        self.cookie
    }

    /// Passes the answers in up to `budget` frames to `sink`, and returns how many frames it read.
    pub fn receive(
        &self,
        buffers: &mut Buffers,
        budget: usize,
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
                if let Some((index, (ip, answer))) = raw::packet_ifindex(frame.name).zip(answer) {
                    sink(ProbeEvent::Answer { ifindex: IfIndex(index), ip, answer });
                }
            }
            if count < Buffers::SLOTS {
                break;
            }
        }
        taken
    }
}

impl AsFd for Answers {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}
