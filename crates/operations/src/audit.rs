//! Compares the lease traces of all nodes: no two gates were open at once, no voter was bound to two
//! nodes at once, and the epochs rose.
//!
//! A planned move leaves microseconds between two holders, and no time service is that exact. So the
//! clocks of two nodes are compared by their messages: each one was sent before it was received. A
//! violation is reported only if that proves it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use vipd_data::votes::trace::{Entry, Line, Period, Right};
use vipd_formats::config::Lease;
use vipd_formats::types::{GateId, Instant};

/// By how many nanoseconds the time of day may differ between nodes that never heard each other.
const WALL_CLOCK_ERROR: i128 = 1_000_000_000;

/// A period, with the line that it stands in.
#[derive(Clone, Copy, Debug)]
pub struct Noted<'a> {
    /// The line.
    pub line: &'a Line,
    /// The period.
    pub period: &'a Period,
}

/// A broken rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Broken<'a> {
    /// Both gates were open, for at least this long.
    TwoGates(Duration),
    /// This voter was bound to both nodes, for at least this long.
    TwoVotes(&'a str, Duration),
    /// The epoch of the second holder is not higher.
    Epoch,
}

/// Two periods that contradict each other.
#[derive(Clone, Copy, Debug)]
pub struct Violation<'a> {
    /// The rule.
    pub broken: Broken<'a>,
    /// An address of both.
    pub address: IpAddr,
    /// The earlier and the later period.
    pub periods: [Noted<'a>; 2],
}

/// The traces of all nodes.
#[derive(Debug, Default)]
pub struct Audit<'a> {
    /// Sorted by the time of day.
    periods: Vec<Noted<'a>>,
    /// For each sender and receiver, when messages were sent and received.
    messages: BTreeMap<(GateId, GateId), BTreeMap<Instant, Instant>>,
    /// The times of day at which a node started without its votes.
    losses: BTreeSet<i128>,
}

impl Noted<'_> {
    /// The time of day of the beginning.
    pub fn began(self) -> i128 {
        self.line.time_of_day(self.period.from)
    }

    fn shared_address(self, other: Self) -> Option<IpAddr> {
        let is_shared = |ip: &IpAddr| other.period.addresses.binary_search(ip).is_ok();
        self.period.addresses.iter().copied().find(is_shared)
    }
}

impl<'a> Audit<'a> {
    /// Reads the lines of all nodes, in any order.
    pub fn new(lines: &'a [Line]) -> Self {
        let (mut audit, mut periods) = (Self::default(), BTreeMap::new());
        for line in lines {
            match &line.entry {
                Entry::Period(period) => {
                    let key = (line.gate, period.from, &period.right, &period.addresses);
                    let known = periods.entry(key).or_insert(Noted { line, period });
                    if period.until > known.period.until || period.is_over {
                        known.period = period;
                    }
                }
                Entry::Heard { gate, sent, at } => {
                    audit.messages.entry((*gate, line.gate)).or_default().insert(*sent, *at);
                }
                Entry::VotesLost(at) => {
                    audit.losses.insert(line.time_of_day(*at));
                }
            }
        }
        audit.periods = periods.into_values().collect();
        audit.periods.sort_by_key(|noted| noted.began());
        audit
    }

    /// The leases with their epochs, oldest first.
    pub fn leases(&self) -> impl Iterator<Item = (Noted<'a>, u64)> {
        self.periods.iter().filter_map(|noted| match noted.period.right {
            Right::Lease { epoch } => Some((*noted, epoch)),
            Right::Vote { .. } => None,
        })
    }

    /// The number of votes, without their renewals.
    pub fn votes(&self) -> usize {
        self.periods.len() - self.leases().count()
    }

    /// All violations that the traces prove.
    pub fn violations(&self) -> Vec<Violation<'a>> {
        let mut found = Vec::new();
        for (n, later) in self.periods.iter().enumerate() {
            found.extend(
                self.periods[..n].iter().filter_map(|earlier| self.overlap(*earlier, *later)),
            );
        }
        let mut last = BTreeMap::new();
        for (later, epoch) in self.leases() {
            if let Some((earlier, before)) = last.insert(&later.period.addresses, (later, epoch))
                && epoch <= before
                && self.must_know_epoch(earlier, later)
                && let Some(address) = earlier.shared_address(later)
            {
                found.push(Violation { broken: Broken::Epoch, address, periods: [earlier, later] });
            }
        }
        found
    }

    fn overlap(&self, a: Noted<'a>, b: Noted<'a>) -> Option<Violation<'a>> {
        let voter = match (&a.period.right, &b.period.right) {
            _ if a.line.node == b.line.node => return None,
            (Right::Lease { .. }, Right::Lease { .. }) => None,
            (Right::Vote { of }, Right::Vote { of: other }) if of == other => Some(of),
            _ => return None,
        };
        let address = a.shared_address(b)?;
        let reach = |a: Noted<'_>, b: Noted<'_>| {
            let to_end = self.proven_time((a.line, a.period.from), (b.line, b.period.until))?;
            Some(to_end.min(a.period.until.since(a.period.from)))
        };
        let length = Some(reach(a, b)?.min(reach(b, a)?)).filter(|length| !length.is_zero())?;
        let broken = voter.map_or(Broken::TwoGates(length), |of| Broken::TwoVotes(of, length));
        Some(Violation { broken, address, periods: [a, b] })
    }

    /// Whether another holder followed, and no node has lost its votes in between.
    fn must_know_epoch(&self, a: Noted<'_>, b: Noted<'_>) -> bool {
        let between = a.began() - WALL_CLOCK_ERROR..=b.began() + WALL_CLOCK_ERROR;
        a.line.gate != b.line.gate
            && self.losses.range(between).next().is_none()
            && self.proven_time((a.line, a.period.from), (b.line, b.period.from)).is_some()
    }

    /// How much time has passed at least from a moment on one node to a moment on another one. `None`
    /// if the second may have been earlier.
    fn proven_time(
        &self,
        (a, from): (&Line, Instant),
        (b, to): (&Line, Instant),
    ) -> Option<Duration> {
        let at_least = |from: Instant, to: Instant| {
            let passed = i128::from(to.nanos()) - i128::from(from.nanos());
            passed - passed.abs() / i128::from(Lease::DRIFT)
        };
        let nanos = match self.messages.get(&(a.gate, b.gate)) {
            Some(all) => {
                let nearest =
                    all.range(..from).next_back().into_iter().chain(all.range(from..).next());
                nearest.map(|(sent, at)| at_least(from, *sent) + at_least(*at, to)).max()?
            }
            None => b.time_of_day(to) - a.time_of_day(from) - WALL_CLOCK_ERROR,
        };
        u64::try_from(nanos).ok().map(Duration::from_nanos)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The clock of node `n` is `n` hours ahead, and its time of day `n` times 300 ms behind.
    fn at(node: u8, ms: u64) -> Instant {
        Instant::BOOT + Duration::from_hours(node.into()) + Duration::from_millis(ms)
    }

    fn line(node: u8, entry: Entry) -> Line {
        let boot = -3_600_300_000_000 * i64::from(node);
        Line { node: node.to_string(), gate: GateId(node.into()), boot, entry }
    }

    /// Node 1 has `first` until 5000 ms, and node 2 has `second` from `from` on.
    fn trace(first: Right, second: Right, from: u64) -> Vec<Line> {
        let period = |node, right, from, until| {
            let (from, until) = (at(node, from), at(node, until));
            let addresses = [IpAddr::from([192, 0, 2, 85])].into();
            line(node, Entry::Period(Period { right, addresses, from, until, is_over: true }))
        };
        let heard = |node, of: u8| {
            line(
                node,
                Entry::Heard { gate: GateId(of.into()), sent: at(of, 4000), at: at(node, 4001) },
            )
        };
        vec![period(1, first, 0, 5000), period(2, second, from, 9000), heard(1, 2), heard(2, 1)]
    }

    fn broken(lines: &[Line]) -> Vec<Broken<'_>> {
        Audit::new(lines).violations().iter().map(|violation| violation.broken).collect()
    }

    #[test]
    fn milliseconds_with_two_gates_are_found_although_the_clocks_differ_by_more() {
        let leases = |from| trace(Right::Lease { epoch: 1 }, Right::Lease { epoch: 2 }, from);
        assert_eq!(broken(&leases(5000)), []);
        assert!(
            matches!(broken(&leases(4990))[..], [Broken::TwoGates(length)] if length.as_millis() == 7)
        );
    }

    #[test]
    fn a_voter_must_not_be_bound_to_two_nodes() {
        let vote = |of: &str| Right::Vote { of: of.to_owned() };
        assert_eq!(broken(&trace(vote("a"), vote("b"), 4900)), []);
        assert!(matches!(
            broken(&trace(vote("a"), vote("a"), 4900))[..],
            [Broken::TwoVotes("a", _)]
        ));
    }

    #[test]
    fn the_epoch_must_rise_unless_votes_were_lost() {
        let mut lines = trace(Right::Lease { epoch: 2 }, Right::Lease { epoch: 2 }, 6000);
        assert_eq!(broken(&lines), [Broken::Epoch]);
        lines.push(line(2, Entry::VotesLost(at(2, 3000))));
        assert_eq!(broken(&lines), []);
    }
}
