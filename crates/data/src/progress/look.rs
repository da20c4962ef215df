//! What the kernel knows about a proxy at one moment.

use std::net::SocketAddr;
use std::time::Duration;

use vipd_formats::types::{Family, Instant};

/// A look ends after this many accepted connections, so that its cost has a limit.
pub const SAMPLE_SIZE: usize = 2048;
/// More unread bytes than this may be an upload that the proxy holds back for a slow application.
const SMALL_REQUEST: u32 = 2048;

/// One look at a proxy.
#[derive(Clone, Debug, Default)]
pub struct Look {
    /// When it was taken.
    pub at: Instant,
    /// The processor time that the proxy has used so far, if that is known.
    pub cpu: Option<Duration>,
    /// The same without its master process, which may go on waking up while all workers hang.
    pub worker_cpu: Option<Duration>,
    /// How its workers treat clients.
    pub design: Design,
    /// Where it listens.
    pub listeners: Vec<Listener>,
    /// A sample of its connections. It is empty unless there was a reason to list them.
    pub connections: Vec<Connection>,
    /// The number of clients from which it may stop accepting, and sleep.
    pub limit: Option<usize>,
    /// A request that needs no free slot and passes no accept queue has just got no answer.
    pub is_unanswered: bool,
}

/// What is known about the workers of a proxy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Design {
    /// They never wait for the application, as in nginx and HAProxy.
    EventDriven,
    /// They may all wait for the application, and none accepts a client during a reload.
    Apache,
    /// Nothing is known.
    #[default]
    Unknown,
}

/// A listening TCP socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Listener {
    /// The kernel's cookie of the socket.
    pub id: u64,
    /// Its address.
    pub address: SocketAddr,
    /// The index of the only interface on which it accepts clients, or 0.
    pub interface: u32,
    /// Whether it is a socket of IPv6 that also takes clients of IPv4.
    pub is_dual_stack: bool,
    /// The control group in which it was opened.
    pub cgroup: Option<u64>,
    /// How many clients wait to be accepted.
    pub waiting: u32,
    /// The kernel drops further clients when more than this many wait.
    pub backlog: u32,
}

/// What a connection is to the proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// A client that it has not accepted yet.
    Waiting,
    /// A client that it has accepted.
    Accepted,
    /// Its own connection to a server.
    Outgoing,
}

/// A TCP connection of the proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Connection {
    /// The kernel's cookie of the socket.
    pub id: u64,
    /// What it is to the proxy.
    pub side: Side,
    /// The proxy's port.
    pub port: u16,
    /// How many bytes the proxy has not read.
    pub unread: u32,
    /// Whether the other end has yet to take something that the proxy has sent.
    pub has_unsent: bool,
    /// Whether it has ever got data from the proxy.
    pub is_answered: bool,
    /// How long ago data was last sent, or else the connection began.
    pub sent_ago: Duration,
    /// The same for received data.
    pub received_ago: Duration,
    /// How long ago the other end closed the connection, if the proxy has not read that.
    pub closed_ago: Option<Duration>,
}

impl Look {
    /// Whether the proxy has this port only on the wildcard address of the other family.
    pub fn lacks_family(&self, port: u16, family: Family) -> bool {
        let is_for_others = |listener: &Listener| {
            let ip = listener.address.ip();
            ip.is_unspecified() && Family::of(ip) != family && !listener.is_dual_stack
        };
        let has_port =
            |one: &&Listener| one.address.port() == port && !one.address.ip().is_loopback();

        let mut listeners = self.listeners.iter().filter(has_port).peekable();
        listeners.peek().is_some() && listeners.all(is_for_others)
    }

    /// Whether its workers have separate queues, as with `reuseport`, so that one can be stuck alone.
    pub fn has_separate_queues(&self) -> bool {
        let mut addresses: Vec<_> = self.listeners.iter().map(|one| one.address).collect();
        addresses.sort_unstable();
        addresses.windows(2).any(|pair| pair[0] == pair[1])
    }

    pub(super) fn on(&self, side: Side) -> impl Iterator<Item = &Connection> {
        self.connections.iter().filter(move |one| one.side == side)
    }

    /// How many clients the proxy has, up to [`SAMPLE_SIZE`].
    pub fn accepted(&self) -> usize {
        self.on(Side::Accepted).count()
    }

    /// Whether the proxy may have a client on this port that it has answered, however long ago.
    pub fn has_answered_client(&self, port: u16) -> bool {
        let is_incomplete = self.accepted() >= SAMPLE_SIZE;
        is_incomplete || self.answered_ports().any(|answered| answered == port)
    }

    /// The ports on which it has a client that it has answered, once for each client.
    pub fn answered_ports(&self) -> impl Iterator<Item = u16> {
        self.on(Side::Accepted).filter(|one| one.is_answered).map(|one| one.port)
    }

    /// Whether it leaves data unread, and has served nobody within this time.
    pub fn stands_still(&self, time: Duration) -> bool {
        self.neglects_clients(Duration::ZERO) && !self.serves_clients(time)
    }

    pub(super) fn longest_wait(&self) -> Duration {
        self.on(Side::Waiting).map(|one| one.sent_ago).max().unwrap_or_default()
    }

    /// A tenth is allowed for clients that the proxy still counts, and the kernel no longer does.
    pub(super) fn is_at_limit(&self) -> bool {
        self.limit.is_some_and(|limit| 10 * self.accepted() >= 9 * limit.clamp(1, SAMPLE_SIZE))
    }

    /// Whether clients are served: within this time, the proxy has written to one, or has read from one
    /// that is not new. To accept a client and read its request is no service yet.
    pub(super) fn serves_clients(&self, time: Duration) -> bool {
        self.on(Side::Accepted).any(|one| {
            let has_read = one.unread == 0 && one.received_ago < time;
            if one.sent_ago < time { one.is_answered } else { has_read }
        })
    }

    /// Whether the proxy leaves requests or answers unread. Each connection on which it cannot send
    /// excuses one.
    pub(super) fn neglects_clients(&self, asleep_for: Duration) -> bool {
        let is_neglected = |one: &&Connection| match (one.side, one.unread) {
            (Side::Waiting, _) | (Side::Outgoing, 0) => false,
            (Side::Outgoing, _) => true,
            (Side::Accepted, 0) => one.closed_ago.is_some_and(|ago| ago < asleep_for),
            (Side::Accepted, unread) => unread <= SMALL_REQUEST,
        };
        let blocked = self.connections.iter().filter(|one| one.has_unsent).count();
        self.connections.iter().filter(is_neglected).count() > blocked
    }
}
