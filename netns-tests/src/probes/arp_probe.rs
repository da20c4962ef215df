//! Finds out with ARP which hosts answer for an address.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use crate::clock::Stamp;
use crate::hosts::host::Host;
use crate::network::capture::hex;
use crate::network::frame::Frame;
use crate::network::packet_socket::{PacketSocket, Receives};
use crate::support::worker::{Stop, Worker};
use crate::{Error, Result};

/// Sends ARP requests for an address, in the form of a duplicate-address check, which changes no
/// neighbour cache. Every host that serves the address answers, not only the one that a client
/// would reach.
#[derive(Debug)]
pub struct ArpProbe {
    rounds: Arc<Mutex<Vec<ArpRound>>>,
    _worker: Worker,
}

/// One request and its answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArpRound {
    /// When the request was sent.
    pub at: Stamp,
    /// The hardware addresses that answered until the next request, as hexadecimal digits.
    pub macs: BTreeSet<String>,
}

impl ArpProbe {
    /// Sends requests for `ip` from `eth0` of `client` at the interval `every`.
    pub fn start(client: &Host, ip: Ipv4Addr, every: Duration) -> Result<Self> {
        let socket = PacketSocket::open(client.namespace(), "eth0", Receives::All)?;
        Self::on(socket, ip, every)
    }

    /// The same from an interface of this thread's network namespace.
    pub fn start_here(nic: &str, ip: Ipv4Addr, every: Duration) -> Result<Self> {
        let socket = PacketSocket::open_here(nic, Receives::All);
        Self::on(socket.map_err(Error::errno(format!("open a packet socket on {nic}")))?, ip, every)
    }

    fn on(socket: PacketSocket, ip: Ipv4Addr, every: Duration) -> Result<Self> {
        let rounds = Arc::<Mutex<Vec<ArpRound>>>::default();
        let kept = Arc::clone(&rounds);
        let worker = Worker::start("arp", move |stop| ask(&stop, &socket, ip, every, &kept))?;
        Ok(Self { rounds, _worker: worker })
    }

    /// The rounds so far.
    pub fn rounds(&self) -> Vec<ArpRound> {
        self.rounds.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Removes the rounds that have ended, and returns them.
    pub fn take_ended(&self) -> Vec<ArpRound> {
        let mut rounds = self.rounds.lock().unwrap_or_else(PoisonError::into_inner);
        let ended = rounds.len().saturating_sub(1);
        rounds.drain(..ended).collect()
    }

    /// The rounds in which more than one host answered.
    pub fn contested(&self) -> Vec<ArpRound> {
        self.rounds().into_iter().filter(|round| round.macs.len() > 1).collect()
    }
}

/// Sender of the requests: a hardware address that no host has.
const SENDER: [u8; 6] = [0x02, 0, 0, 0xce, 0x05, 0x05];

fn ask(
    stop: &Stop,
    socket: &PacketSocket,
    ip: Ipv4Addr,
    every: Duration,
    rounds: &Mutex<Vec<ArpRound>>,
) {
    let mut buffer = vec![0; 2048];
    let mut next = Stamp::now();
    while stop.wait([socket.as_fd()], Some(next.since(Stamp::now()))).is_some() {
        while let Some(frame) = socket.receive(&mut buffer) {
            let mut rounds = rounds.lock().unwrap_or_else(PoisonError::into_inner);
            if let (Some(mac), Some(round)) = (answer(&frame, ip), rounds.last_mut()) {
                round.macs.insert(mac);
            }
        }
        let now = Stamp::now();
        if now >= next {
            let round = ArpRound { at: now, macs: BTreeSet::new() };
            rounds.lock().unwrap_or_else(PoisonError::into_inner).push(round);
            // A request that cannot be sent counts as a round without answers.
            let _ = socket.send(&request(ip));
            next = now + every;
        }
    }
}

fn request(ip: Ipv4Addr) -> Vec<u8> {
    let mut frame = vec![0xff; 6];
    frame.extend(SENDER);
    frame.extend([0x08, 0x06, 0, 1, 0x08, 0, 6, 4, 0, 1]);
    frame.extend(SENDER);
    frame.extend([0; 4 + 6]);
    frame.extend(ip.octets());
    frame
}

/// The hardware address that claims `ip` in an ARP reply to one of the requests.
fn answer(frame: &Frame, ip: Ipv4Addr) -> Option<String> {
    let arp = frame.bytes.get(14..42).filter(|_| frame.is_arp())?;
    let wanted = arp[6..8] == [0, 2] && arp[14..18] == ip.octets() && arp[18..24] == SENDER;
    wanted.then(|| hex(&arp[8..14]))
}
