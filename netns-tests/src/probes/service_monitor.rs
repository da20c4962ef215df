//! Detects whether two hosts serve an address at the same time.
//!
//! Requests go straight to the hardware address of each host, whatever the ARP caches and the
//! switch contain. So a host that should have stopped is found, even if no client would reach it
//! any more. A host served at some moment between a request and its answer. So a [`ServicePeriod`]
//! lasted at least from its first answer to the last request that it answered, and two periods that
//! overlap are real, however busy the machine was.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::clock::{Stamp, TIMEOUT_FACTOR, pause, wait_until};
use crate::hosts::host::Host;
use crate::netns::run_in;
use crate::network::forge::udp_frame;
use crate::network::frame::Frame;
use crate::network::packet_socket::{PacketSocket, Receives};
use crate::support::worker::{CLIENT_PRIORITY, Stop, Worker};
use crate::{Error, Result};

mod report;

pub use report::{Outage, Overlap, Reply, Report, RequestKind, ServicePeriod};

/// Clients notice an outage of this length. A machine that is busy for a moment does not cause it.
const NOTICEABLE: Duration = Duration::from_millis(50);
/// Number of rounds of datagrams for each ARP request.
const ARP_EVERY: u32 = 16;
/// Port for the answers. It is bound, so that the client does not refuse them.
const PORT: u16 = 40_007;
/// Beginning of the hardware address that ARP answers go to; the number of the round follows.
const ANSWERS_TO: [u8; 2] = [0x02, 0xce];
/// Sender of the ARP requests: a hardware address that no host has.
const SENDER: [u8; 6] = [0x02, 0, 0, 0xce, 0x05, 0x06];

/// Sends requests for one address to several hosts all the time, to each of them directly.
#[derive(Debug)]
pub struct ServiceMonitor {
    names: Vec<String>,
    log: Arc<Mutex<Log>>,
    _port: UdpSocket,
    _worker: Worker,
}

/// What the thread has recorded.
#[derive(Debug, Default)]
struct Log {
    rounds: Vec<Stamp>,
    replies: Vec<Reply>,
}

/// Addresses and ports of the requests.
struct Requests {
    client: Ipv4Addr,
    vip: Ipv4Addr,
    port: u16,
    hosts: Vec<[u8; 6]>,
}

impl ServiceMonitor {
    /// Sends requests for `vip` from `client` to `hosts` at the interval `every`. The hosts need a
    /// [`Host::echo`] on `port`; their kernels answer ARP.
    pub fn start(
        client: &Host,
        hosts: &[Host],
        (vip, port): (Ipv4Addr, u16),
        every: Duration,
    ) -> Result<Self> {
        let own = client.addresses()?.into_iter().find_map(|ip| match ip {
            IpAddr::V4(ip) => Some(ip),
            IpAddr::V6(_) => None,
        });
        let own = own.ok_or_else(|| bad(client.name(), "has no IPv4 address"))?;
        let requests = Requests {
            client: own,
            vip,
            port,
            hosts: hosts.iter().map(Host::hardware).collect::<Result<_>>()?,
        };
        let held = run_in(client.namespace(), || {
            UdpSocket::bind((own, PORT)).map_err(Error::io(format!("bind port {PORT}")))
        })?;
        let socket = PacketSocket::open(client.namespace(), "eth0", Receives::Others)?;
        let log = Arc::<Mutex<Log>>::default();
        let kept = Arc::clone(&log);
        let worker = Worker::start_realtime("monitor", CLIENT_PRIORITY, move |stop| {
            ask(&stop, &socket, &requests, every, &kept);
        })?;
        let names = hosts.iter().map(|host| host.name().to_owned()).collect();
        Ok(Self { names, log, _port: held, _worker: worker })
    }

    /// The results of all requests since `from`.
    pub fn report(&self, from: Stamp) -> Report {
        let log = self.lock();
        // Both lists are sorted by time, so the lock is held only briefly, even after a long test. An
        // answer that came before `from` belongs to an earlier request.
        let rounds = log.rounds[log.rounds.partition_point(|at| *at < from)..].to_vec();
        let came = &log.replies[log.replies.partition_point(|s| s.at < from)..];
        let replies = came.iter().filter(|s| s.sent >= from).copied().collect();
        Report::new(self.names.clone(), rounds, replies)
    }

    /// Waits until exactly one host has served for `lasting` without a noticeable outage. Returns
    /// its name.
    pub fn wait_single(&self, lasting: Duration, within: Duration) -> Result<String> {
        let begin = Stamp::now();
        let mut from = begin;
        while Stamp::now().since(begin) < within * TIMEOUT_FACTOR {
            pause(NOTICEABLE / 2);
            let report = self.report(from);
            let mut hosts = report.hosts();
            if hosts.len() > 1 || !report.outages(NOTICEABLE).is_empty() {
                from = Stamp::now();
            } else if Stamp::now().since(from) >= lasting
                && let Some(host) = hosts.pop_first()
            {
                return Ok(host);
            }
        }
        let report = self.report(begin);
        let text = format!(
            "no single host served for {lasting:?} within {within:?}: {:?} answered {:.3} of all \
             requests, overlaps {:?}, outages {:?}",
            report.hosts(),
            report.availability(),
            report.overlaps(),
            report.outages(NOTICEABLE)
        );
        Err(bad("the serving host", &text))
    }

    /// Asserts that the host called `holder`, and no other, has answered every request from `from`
    /// until now.
    ///
    /// # Panics
    /// If not. The message says whether two hosts served at once.
    #[track_caller]
    pub fn assert_undisturbed(&self, what: &str, holder: &str, from: Stamp) {
        let until = Stamp::now().max(from);
        // A host answers in order. If no later answer comes, the assertions say what is missing.
        let _ = wait_until("a later answer", Duration::from_secs(5), || {
            Ok(self.report(until).availability() > 0.0)
        });
        let report = self.report(from);
        assert_eq!(report.overlaps(), [], "{what}: TWO HOSTS SERVED AT ONCE");
        let periods = report.service_periods();
        assert_eq!(report.hosts(), [holder.to_owned()].into(), "{what}: {periods:?}");
        let lost = report.lost_before(until);
        eprintln!("{what}: {lost} of {} lost", report.asked());
        assert_eq!(lost, 0, "{what}: {:?}", report.outages(Duration::ZERO));
    }

    fn lock(&self) -> MutexGuard<'_, Log> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn ask(stop: &Stop, socket: &PacketSocket, requests: &Requests, every: Duration, log: &Mutex<Log>) {
    let mut buffer = vec![0; 2048];
    let mut next = Stamp::now();
    let mut round: u32 = 0;
    while stop.wait([socket.as_fd()], Some(next.since(Stamp::now()))).is_some() {
        while let Some(frame) = socket.receive(&mut buffer) {
            let mut log = log.lock().unwrap_or_else(PoisonError::into_inner);
            let replies = requests.answer(&frame, &log.rounds);
            log.replies.extend(replies);
        }
        let now = Stamp::now();
        if now < next {
            continue;
        }
        log.lock().unwrap_or_else(PoisonError::into_inner).rounds.push(now);
        for host in &requests.hosts {
            // A request that cannot be sent counts as unanswered.
            let _ = socket.send(&requests.datagram(*host, round));
            if round.is_multiple_of(ARP_EVERY) {
                let _ = socket.send(&requests.arp(*host, round));
            }
        }
        round += 1;
        next = if now.since(next) > 10 * every { now + every } else { next + every };
    }
}

impl Requests {
    /// A UDP datagram with the number of the round, which the echo server sends back.
    fn datagram(&self, to: [u8; 6], round: u32) -> Vec<u8> {
        let mut payload = [0; 16];
        payload[..4].copy_from_slice(&round.to_be_bytes());
        udp_frame(to, (self.client, PORT), (self.vip, self.port), &payload)
    }

    /// An ARP request that changes no neighbour cache. The number of the round is in the hardware
    /// address that the answer goes to.
    fn arp(&self, to: [u8; 6], round: u32) -> Vec<u8> {
        let mut frame = Vec::with_capacity(42);
        frame.extend(to);
        frame.extend(SENDER);
        frame.extend([0x08, 0x06, 0, 1, 0x08, 0, 6, 4, 0, 1]);
        frame.extend(ANSWERS_TO);
        frame.extend(round.to_be_bytes());
        frame.extend([0; 4 + 6]);
        frame.extend(self.vip.octets());
        frame
    }

    /// Reads from a frame which host answered which round.
    fn answer(&self, frame: &Frame, rounds: &[Stamp]) -> Option<Reply> {
        let bytes = &frame.bytes;
        let kind = if frame.is_arp() { RequestKind::Arp } else { RequestKind::Udp };
        let round = match kind {
            RequestKind::Arp => {
                let arp = bytes.get(14..42)?;
                let wanted = arp[6..8] == [0, 2] && arp[14..18] == self.vip.octets();
                (wanted && arp[18..20] == ANSWERS_TO).then(|| &arp[20..24])?
            }
            RequestKind::Udp => {
                let ip = bytes.get(14..14 + 20 + 8 + 16)?;
                let (port, to) = (self.port.to_be_bytes(), PORT.to_be_bytes());
                let wanted = bytes[12..14] == [0x08, 0] && ip[9] == 17;
                let ours = ip[12..16] == self.vip.octets() && ip[20..22] == port;
                (wanted && ours && ip[22..24] == to).then(|| &ip[28..32])?
            }
        };
        let round = u32::from_be_bytes(round.try_into().ok()?);
        let sent = *rounds.get(usize::try_from(round).ok()?)?;
        let host = self.hosts.iter().position(|mac| bytes[6..12] == *mac)?;
        Some(Reply { host, kind, sent, at: frame.at })
    }
}

fn bad(what: &str, text: &str) -> Error {
    Error::Answer { what: what.to_owned(), text: text.to_owned() }
}
