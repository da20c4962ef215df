//! Sessions between two runs of daemons. The handshake has three datagrams, each with a nonce that
//! the next one must repeat. So no datagram of an earlier run can get into a session.

use vipd_data::event::Event;

use super::host::{Arrival, Session};
use super::plan::{MS, Real};
use super::world::World;

/// How often a daemon greets voters without a session.
const GREET: Real = 40 * MS;
/// A session that is silent for this long is renewed.
const LOST: Real = 400 * MS;

impl World {
    /// Handles a datagram of the handshake.
    pub(crate) fn handle_handshake(&mut self, host: usize, what: &Arrival) {
        match *what {
            Arrival::Hello { from, incarnation, nonce } => {
                let own = self.hosts[host].incarnation;
                let own_nonce = self.nonce(host, self.hosts[from].voter, 1);
                let echo = Arrival::Echo {
                    from: host,
                    incarnation: own,
                    to_incarnation: incarnation,
                    answers: nonce,
                    nonce: own_nonce,
                };
                self.send(host, from, &echo);
            }
            Arrival::Echo { from, incarnation, to_incarnation, answers, nonce } => {
                let own = self.hosts[host].incarnation;
                if to_incarnation == own && self.takes(host, from, 0, answers) {
                    let to_incarnation = incarnation;
                    let confirm = Arrival::Confirm {
                        from: host,
                        incarnation: own,
                        to_incarnation,
                        answers: nonce,
                    };
                    self.send(host, from, &confirm);
                    self.session(host, from, incarnation);
                }
            }
            Arrival::Confirm { from, incarnation, to_incarnation, answers }
                if to_incarnation == self.hosts[host].incarnation
                    && self.takes(host, from, 1, answers) =>
            {
                self.session(host, from, incarnation);
            }
            _ => {}
        }
    }

    /// The handshake with a run of a voter is complete.
    fn session(&mut self, host: usize, from: usize, incarnation: u32) {
        let (now, voter) = (self.now, self.hosts[from].voter);
        if voter == self.hosts[host].voter {
            return;
        }
        let was = self.hosts[host].sessions[voter];
        self.hosts[host].sessions[voter] = Some(Session { host: from, incarnation, heard: now });
        if was.is_some_and(|s| (s.host, s.incarnation) == (from, incarnation)) {
            return;
        }
        let Some(ix) = self.ix_of(host, voter) else { return };
        if was.is_some_and(|s| s.host != from && now < s.heard + LOST) {
            self.step(host, Event::DuplicatePeer(ix));
        }
        self.step(host, Event::PeerUp(ix));
    }

    fn nonce(&mut self, host: usize, voter: usize, of: usize) -> u64 {
        self.sequence += 1;
        self.hosts[host].nonces[voter][of] = self.sequence;
        self.sequence
    }

    /// Whether a datagram answers the last nonce of this host.
    fn takes(&mut self, host: usize, from: usize, of: usize, answers: u64) -> bool {
        let voter = self.hosts[from].voter;
        let last = &mut self.hosts[host].nonces[voter][of];
        let is = *last == answers;
        if is {
            *last = 0;
        }
        is
    }

    pub(crate) fn greet(&mut self, host: usize) {
        for voter in 0..self.names.len() {
            let lost = self.hosts[host].sessions[voter].is_none_or(|s| self.now > s.heard + LOST);
            if voter == self.hosts[host].voter || !lost || self.ix_of(host, voter).is_none() {
                continue;
            }
            let incarnation = self.hosts[host].incarnation;
            let nonce = self.nonce(host, voter, 0);
            for to in 0..self.hosts.len() {
                if self.hosts[to].voter == voter {
                    self.send(host, to, &Arrival::Hello { from: host, incarnation, nonce });
                }
            }
        }
        let pause = GREET + self.random.draw(GREET);
        self.schedule(host, pause, Arrival::Greet);
    }
}
