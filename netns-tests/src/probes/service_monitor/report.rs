//! Evaluates the answers: service periods, overlaps, outages.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::clock::Stamp;

/// A service period ends after a pause of this length. Two hosts that pass an address back and
/// forth faster would count as an overlap; with a lease, the address takes longer to come back.
const PAUSE: Duration = Duration::from_millis(20);

/// Kind of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RequestKind {
    /// A datagram, answered by the echo server.
    Udp,
    /// An ARP request, answered by the kernel.
    Arp,
}

/// A request that a host answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reply {
    /// Index of the host.
    pub host: usize,
    /// Kind of the request.
    pub kind: RequestKind,
    /// When the request was sent.
    pub sent: Stamp,
    /// When the answer came.
    pub at: Stamp,
}

/// A time in which one host answered without a long pause. It served at least from `from` to `to`.
/// After a single answer, `to` is before `from`: the host served at some moment between them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServicePeriod {
    /// Index of the host.
    pub host: usize,
    /// Its first answer.
    pub from: Stamp,
    /// The last request that it answered.
    pub to: Stamp,
}

/// Two hosts that served at once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Overlap {
    /// Names of the hosts.
    pub hosts: [String; 2],
    /// When it began.
    pub at: Stamp,
    /// How long both served.
    pub lasted: Duration,
    /// Number of answers from both in that time.
    pub answers: usize,
}

/// A time in which no datagram was answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outage {
    /// The first request without an answer.
    pub from: Stamp,
    /// The next request with an answer; the last request if there is none.
    pub to: Stamp,
}

impl Outage {
    /// Its length.
    pub fn length(&self) -> Duration {
        self.to.since(self.from)
    }
}

/// The requests of a period, and their answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    names: Vec<String>,
    rounds: Vec<Stamp>,
    replies: Vec<Reply>,
}

impl Report {
    pub(super) fn new(names: Vec<String>, rounds: Vec<Stamp>, mut replies: Vec<Reply>) -> Self {
        replies.sort_by_key(|s| (s.sent, s.host));
        Self { names, rounds, replies }
    }

    /// Number of rounds of requests.
    pub fn asked(&self) -> usize {
        self.rounds.len()
    }

    /// When each round of requests was sent.
    pub fn rounds(&self) -> &[Stamp] {
        &self.rounds
    }

    /// The answered requests, in the order in which they were sent.
    pub fn replies(&self) -> &[Reply] {
        &self.replies
    }

    /// Names of the hosts that answered.
    pub fn hosts(&self) -> BTreeSet<String> {
        self.replies.iter().filter_map(|s| self.names.get(s.host)).cloned().collect()
    }

    /// The requests that the host called `name` answered.
    pub fn answers_of(&self, name: &str) -> Vec<Reply> {
        let ix = self.names.iter().position(|n| n == name);
        self.replies.iter().filter(|s| Some(s.host) == ix).copied().collect()
    }

    /// The service periods, sorted by their beginning.
    pub fn service_periods(&self) -> Vec<ServicePeriod> {
        let mut all = Vec::new();
        for host in 0..self.names.len() {
            let mut last: Option<(ServicePeriod, Stamp)> = None;
            for reply in self.replies.iter().filter(|s| s.host == host) {
                match &mut last {
                    Some((period, sent)) if reply.sent.since(*sent) <= PAUSE => {
                        *sent = reply.sent;
                        period.to = reply.sent;
                        // An answer can overtake another.
                        period.from = period.from.min(reply.at);
                    }
                    _ => {
                        let period = ServicePeriod { host, from: reply.at, to: reply.sent };
                        all.extend(last.replace((period, reply.sent)));
                    }
                }
            }
            all.extend(last);
        }
        let mut all: Vec<ServicePeriod> = all.into_iter().map(|(period, _)| period).collect();
        all.sort_by_key(|t| (t.from, t.host));
        all
    }

    /// The times in which two hosts certainly served at once.
    pub fn overlaps(&self) -> Vec<Overlap> {
        let service_periods = self.service_periods();
        let mut found = Vec::new();
        for (ix, one) in service_periods.iter().enumerate() {
            for other in &service_periods[ix + 1..] {
                // Also true for a single answer within a service period of the other host.
                if one.host != other.host && one.from < other.to && other.from < one.to {
                    found.push(self.overlap(one, other));
                }
            }
        }
        found.sort_by_key(|overlap| overlap.at);
        found
    }

    fn overlap(&self, one: &ServicePeriod, other: &ServicePeriod) -> Overlap {
        let (from, to) = (one.from.max(other.from), one.to.min(other.to));
        let answers = self.replies.iter().filter(|s| {
            (s.host == one.host || s.host == other.host) && s.at >= from && s.sent <= to
        });
        Overlap {
            hosts: self.pair(one, other),
            at: from,
            lasted: to.since(from),
            answers: answers.count(),
        }
    }

    fn pair(&self, one: &ServicePeriod, other: &ServicePeriod) -> [String; 2] {
        [one, other].map(|t| self.names.get(t.host).cloned().unwrap_or_default())
    }

    /// The rounds in which a host answered the datagram.
    fn answered(&self) -> BTreeSet<Stamp> {
        self.replies.iter().filter(|s| s.kind == RequestKind::Udp).map(|s| s.sent).collect()
    }

    /// The share of the rounds in which some host answered.
    pub fn availability(&self) -> f64 {
        let count = |n: usize| f64::from(u32::try_from(n).unwrap_or(u32::MAX));
        count(self.answered().len()) / count(self.rounds.len()).max(1.0)
    }

    /// The part of the report with the requests within `times`, which follow one another.
    #[must_use]
    pub fn within(&self, times: &[(Stamp, Stamp)]) -> Self {
        let (mut rounds, mut replies) = (Vec::new(), Vec::new());
        let round = |at: Stamp| self.rounds.partition_point(|sent| *sent < at);
        let reply = |at: Stamp| self.replies.partition_point(|reply| reply.sent < at);
        for (from, to) in times.iter().filter(|(from, to)| from < to) {
            rounds.extend_from_slice(&self.rounds[round(*from)..round(*to)]);
            replies.extend_from_slice(&self.replies[reply(*from)..reply(*to)]);
        }
        Self { names: self.names.clone(), rounds, replies }
    }

    /// Number of rounds before `until` without an answer.
    pub fn lost_before(&self, until: Stamp) -> usize {
        let answered = self.answered();
        self.rounds.iter().filter(|at| **at < until && !answered.contains(at)).count()
    }

    /// The times without an answer that are longer than `than`. A pause of the client itself is no
    /// outage.
    pub fn outages(&self, than: Duration) -> Vec<Outage> {
        let answered = self.answered();
        let mut found = Vec::new();
        let mut since = None;
        for at in &self.rounds {
            if !answered.contains(at) {
                since.get_or_insert(*at);
            } else if let Some(from) = since.take() {
                found.push(Outage { from, to: *at });
            }
        }
        let end = self.rounds.last().copied().unwrap_or_default();
        found.extend(since.map(|from| Outage { from, to: end }));
        found.retain(|outage| outage.length() > than);
        found
    }

    /// The longest time without an answer.
    pub fn longest_outage(&self) -> Duration {
        self.outages(Duration::ZERO).iter().map(Outage::length).max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(t: u64) -> Stamp {
        Stamp::from_nanos(t * 1_000_000)
    }

    /// A report with these answers: index of the host, time of the request, time of the answer.
    fn report(answers: &[(usize, u64, u64)]) -> Report {
        let replies = answers.iter().map(|&(host, sent, at)| Reply {
            host,
            kind: RequestKind::Udp,
            sent: ms(sent),
            at: ms(at),
        });
        let names = ["a", "b"].map(str::to_owned).to_vec();
        Report::new(names, (0..=100).map(ms).collect(), replies.collect())
    }

    #[test]
    fn hosts_that_serve_one_after_the_other_do_not_overlap() {
        let report = report(&[(0, 1, 3), (0, 5, 9), (1, 5, 10), (1, 7, 11)]);
        assert_eq!(report.overlaps(), [], "both may answer in one round if one answer is late");
        assert_eq!(report.service_periods().len(), 2);
    }

    #[test]
    fn hosts_that_serve_at_the_same_time_overlap() {
        let report = report(&[(0, 1, 2), (0, 8, 9), (1, 5, 6), (1, 12, 13)]);
        let [overlap] = &report.overlaps()[..] else { panic!("{:?}", report.overlaps()) };
        assert_eq!((overlap.at, overlap.lasted), (ms(6), Duration::from_millis(2)));
        assert_eq!(overlap.hosts, ["a", "b"]);
    }

    #[test]
    fn a_single_answer_within_a_period_of_another_host_is_an_overlap() {
        let report = report(&[(0, 1, 2), (1, 40, 41), (1, 50, 51), (1, 60, 61), (0, 55, 56)]);
        let overlaps = report.overlaps();
        assert_eq!(overlaps.len(), 1, "{overlaps:?}");
        // This answer may have been given before the period of the other host.
        let report = self::report(&[(0, 35, 42), (1, 40, 41), (1, 50, 51)]);
        assert_eq!(report.overlaps(), []);
    }

    #[test]
    fn a_host_that_serves_again_after_a_pause_does_not_overlap() {
        let report = report(&[(0, 1, 2), (0, 3, 4), (1, 10, 11), (1, 12, 13), (0, 40, 41)]);
        assert_eq!(report.overlaps(), []);
        assert_eq!(report.service_periods().len(), 3);
    }

    #[test]
    fn outages_are_rounds_without_an_answer() {
        let answers: Vec<_> =
            (0..=100).filter(|t| !(20..70).contains(t)).map(|t| (0, t, t + 1)).collect();
        let report = report(&answers);
        let outages = report.outages(Duration::from_millis(10));
        assert_eq!(outages, [Outage { from: ms(20), to: ms(70) }]);
        assert_eq!(report.lost_before(ms(50)), 30);
        assert!((report.availability() - 51.0 / 101.0).abs() < 1e-9);
    }
}
