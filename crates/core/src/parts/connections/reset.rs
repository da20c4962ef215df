//! Clients of a previous holder whose connections are to be reset, in their order.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::Duration;

use vipd_formats::types::Instant;
use vipd_formats::wire::peer::connections::Connection;

/// How often each connection is reset.
pub const ROUNDS: usize = 3;
/// The pause after each round but the last. The repetitions replace lost packets, and reach a
/// client that limits its answers to one in half a second.
const PAUSES: [Duration; ROUNDS - 1] = [Duration::from_millis(700), Duration::from_millis(1500)];
/// How long the clients of a new IPv6 address wait for the first round. The kernel reports an
/// address before it accepts packets for it. If it lost the answer to its neighbour solicitation,
/// it would repeat that only after a second.
const IPV6_DELAY: Duration = Duration::from_millis(50);
/// The maximum number of connections that wait for the first round.
const MAX_WAITING: usize = 2 * super::MAX_CONNECTIONS;

/// The connections to reset, by round.
#[derive(Debug, Default)]
pub struct ResetQueue {
    rounds: [VecDeque<(Instant, Connection)>; ROUNDS],
}

impl ResetQueue {
    /// Adds connections. Returns for how many there was room.
    pub fn add(&mut self, now: Instant, connections: Vec<Connection>) -> usize {
        let first = &mut self.rounds[0];
        let count = connections.len().min(MAX_WAITING.saturating_sub(first.len()));
        let due = |c: &Connection| if c.ip().is_ipv6() { now + IPV6_DELAY } else { now };
        first.extend(connections.into_iter().take(count).map(|c| (due(&c), c)));
        count
    }

    /// The next connection and its round. Each is reset once before any is reset twice.
    pub fn next(&mut self, now: Instant) -> Option<(Connection, usize)> {
        let due = |queue: &VecDeque<(Instant, _)>| queue.front().is_some_and(|(at, _)| *at <= now);
        let round = self.rounds.iter().position(due)?;
        let (_, connection) = self.rounds[round].pop_front()?;
        if self.rounds[round].is_empty() {
            self.rounds[round].shrink_to_fit();
        }
        if let (Some(pause), Some(next)) = (PAUSES.get(round), self.rounds.get_mut(round + 1)) {
            next.push_back((now + *pause, connection));
        }
        Some((connection, round))
    }

    /// Removes the connections to addresses that are not `held`.
    pub fn retain(&mut self, held: impl Fn(IpAddr) -> bool) {
        for queue in &mut self.rounds {
            queue.retain(|(_, connection)| held(connection.ip()));
        }
    }

    /// The number of connections that wait for the first round.
    pub fn waiting(&self) -> usize {
        self.rounds[0].len()
    }

    /// When the next connection is due.
    pub fn due(&self) -> Option<Instant> {
        self.rounds.iter().filter_map(|queue| queue.front()).map(|(at, _)| *at).min()
    }
}
