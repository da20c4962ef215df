//! The majority lease: its terms, and the voters.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use super::Config;
use super::sections::cluster::ClusterKeys;
use crate::types::VoterIx;
use crate::wire::peer::record::LeaseTimes;

/// The terms of the majority lease. They are derived from `lease` and `queue-time`.
///
/// A holder may serve for [`term`](Self::term) after it sent the request for its votes. A voter
/// keeps its vote for [`vote`](Self::vote) after it gave it, which is later than the request. So
/// two hosts never serve at once if a term always ends before its votes do, in spite of clock
/// errors. See [`is_safe`](Self::is_safe).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Lease {
    /// How long a holder may serve after it requested its last renewal, by its own clock: `T_h`.
    pub term: Duration,
    /// A quarter of the term: `R`. It is part of the record that the voters compare. For how often a holder
    /// renews, see [`renewal_interval`](Self::renewal_interval).
    pub renew: Duration,
    /// How long a vote lasts, by the clock of the voter: `T_a`, in whole microseconds.
    pub vote: Duration,
    /// The term of the last request before a planned restart of the daemon. The next run must start
    /// within this time.
    pub restart: Duration,
    /// How long a vote for a restart lasts. No vote lasts longer, so a voter that may have
    /// forgotten its votes does not vote for this time.
    pub quiet: Duration,
}

impl Lease {
    /// The maximum error of a clock: one part in this number.
    pub const DRIFT: u32 = 1000;
    /// The default of [`queue`](Self::queue).
    pub const QUEUE: Duration = Duration::from_millis(20);
    /// The shortest term. Only hosts that never pause for more than 12 ms can keep it.
    pub(crate) const SHORTEST: Duration = Duration::from_millis(20);
    /// The longest term. The addresses of a failed holder are unavailable for even longer.
    pub const LONGEST: Duration = Duration::from_secs(10);
    /// The minimum time for a restart of the daemon in the first record, on which hosts of every
    /// version agree. For the same time, a host does not vote after it has booted.
    const RESTART: Duration = Duration::from_millis(600);
    /// The same in later records. A busy host needs more than a second for a restart.
    pub const LONG_RESTART: Duration = Duration::from_secs(2);
    /// How many renewals fit into a term at least.
    const RENEWALS: u32 = 4;
    /// See [`quick_interval`](Self::quick_interval).
    const LONGEST_QUICK_INTERVAL: Duration = Duration::from_millis(100);
    /// From this term on, a lease is renewed only every [`SLOW_INTERVAL`](Self::SLOW_INTERVAL).
    const SLOW_FROM: Duration = Duration::from_secs(3);
    /// The longest time between two renewals, and between two reports. A lease of 3 s still rides out
    /// a pause of 2.4 s with it.
    pub const SLOW_INTERVAL: Duration = Duration::from_millis(250);
    /// Reports decide no failover, so a short lease does not make them more frequent than this.
    const SHORTEST_HEARTBEAT: Duration = Duration::from_millis(40);

    /// Derives the terms from the holder's `term`, with the default time for queues.
    pub fn of(term: Duration) -> Self {
        Self::new(term, Self::QUEUE)
    }

    /// Derives the terms from the holder's `term` and the time for frames in a `queue`. Votes are as
    /// short as is safe.
    pub fn new(term: Duration, queue: Duration) -> Self {
        let restart = term.max(Self::RESTART);
        let queue = whole_micros(queue.as_nanos().div_ceil(1000));
        let (vote, quiet) = (Self::vote_for(term, queue), Self::vote_for(restart, queue));
        Self { term, renew: term / Self::RENEWALS, vote, restart, quiet }
    }

    /// The same terms, with at least [`LONG_RESTART`](Self::LONG_RESTART) for a restart.
    #[must_use]
    pub fn with_long_restart(self) -> Self {
        if self.has_long_restart() {
            return self;
        }
        let quiet = Self::vote_for(Self::LONG_RESTART, self.queue());
        Self { restart: Self::LONG_RESTART, quiet, ..self }
    }

    /// Whether a restart may take [`LONG_RESTART`](Self::LONG_RESTART).
    pub fn has_long_restart(&self) -> bool {
        self.restart >= Self::LONG_RESTART
    }

    /// How long a frame that passed the gate in time may still be in a queue behind it: `delta_e`.
    ///
    /// It is what a vote lasts longer than the term and the clocks demand. So the record, which has
    /// both, carries it in a form that every release obeys.
    pub fn queue(&self) -> Duration {
        let drift = u128::from(Self::DRIFT);
        let vote = self.vote.as_nanos() * drift * (drift - 1);
        let spare = vote.saturating_sub(self.term.as_nanos() * drift * (drift + 1));
        whole_micros(spare / ((drift + 1) * (drift - 1) * 1000))
    }

    /// The shortest vote that outlives a holder's `term` and the frames in a `queue`.
    fn vote_for(term: Duration, queue: Duration) -> Duration {
        let drift = u128::from(Self::DRIFT);
        // (T_h / (1 - rho) + delta_e) * (1 + rho), over one denominator.
        let all = queue.as_nanos() * (drift - 1) + term.as_nanos() * drift;
        whole_micros((all * (drift + 1)).div_ceil(drift * (drift - 1) * 1000))
    }

    /// Whether a term ends before its votes, even with the maximum error of both clocks:
    /// `T_h / (1 - rho) + delta_e <= T_a / (1 + rho)`. The same must be true for a restart, and a
    /// voter that may have forgotten its votes must wait for the longest vote.
    pub fn is_safe(&self, queue: Duration) -> bool {
        let drift = u128::from(Self::DRIFT);
        let outlives = |vote: Duration, term: Duration| {
            let held = term.as_nanos() * drift + queue.as_nanos() * (drift - 1);
            held * (drift + 1) <= vote.as_nanos() * drift * (drift - 1)
        };
        outlives(self.vote, self.term)
            && outlives(self.quiet, self.restart)
            && self.quiet >= self.vote
    }

    /// How much of a lease's remaining time the kernel's gate stays open. A time service may make
    /// the gate's clock 10% too slow; 9/10 would be just enough.
    pub fn gate_share(left: Duration) -> Duration {
        left * 8 / 9
    }

    /// How often a holder renews its lease.
    pub fn renewal_interval(&self) -> Duration {
        if self.is_renewed_slowly() { Self::SLOW_INTERVAL } else { self.quick_interval() }
    }

    /// Whether the lease is so long that it needs fewer renewals than one in each
    /// [`quick_interval`](Self::quick_interval).
    pub fn is_renewed_slowly(&self) -> bool {
        self.term >= Self::SLOW_FROM
    }

    /// The pace of whatever should not wait for the next routine renewal, such as a request that has
    /// failed. A short lease is also renewed at this pace.
    pub fn quick_interval(&self) -> Duration {
        self.renew.min(Self::LONGEST_QUICK_INTERVAL)
    }

    /// How late a voter's answer may arrive if its vote should still count after one lost renewal.
    pub fn longest_answer(&self) -> Duration {
        self.term.saturating_sub(2 * self.renewal_interval())
    }

    /// How often a voter reports its state to the others: with every second renewal, unless the lease
    /// is long or very short.
    pub fn heartbeat(&self) -> Duration {
        if self.is_renewed_slowly() {
            return Self::SLOW_INTERVAL;
        }
        // Each step asks many times, and the division is slow.
        if 2 * self.renew >= Self::SHORTEST_HEARTBEAT {
            return 2 * self.renewal_interval();
        }
        let renewals = Self::SHORTEST_HEARTBEAT.as_nanos().div_ceil(self.renew.as_nanos().max(1));
        self.renew * u32::try_from(renewals).unwrap_or(u32::MAX)
    }

    /// How long a voter may be silent before it counts as unreachable: for three reports, and for one
    /// and a half terms.
    pub fn silence_limit(&self) -> Duration {
        3 * self.heartbeat().max(2 * self.renew)
    }

    /// How late a renewal may be granted before the gate closes and clients wait.
    pub fn longest_delay(&self) -> Duration {
        Self::gate_share(self.term).saturating_sub(self.renewal_interval())
    }

    /// The shortest term for renewals that are granted this late. It leaves about a fifth of
    /// [`longest_delay`](Self::longest_delay) to spare.
    pub fn term_for_delay(delay: Duration) -> Duration {
        let short = delay.saturating_mul(2);
        let long = delay.saturating_add(Self::LONGEST_QUICK_INTERVAL).saturating_mul(4) / 3;
        Self::round_up(short.min(long))
    }

    /// The shortest term for voters that answer after `round_trip`: it must fit into
    /// [`longest_answer`](Self::longest_answer), with a quarter more for its variation.
    pub fn term_for_round_trip(round_trip: Duration) -> Duration {
        Self::round_up(round_trip.saturating_mul(5) / 2)
    }

    /// The shortest term for a host that can renew only once in each `tick`, because its timers are
    /// coarse or it has much to renew: two ticks for each renewal.
    pub fn term_for_tick(tick: Duration) -> Duration {
        Self::round_up(tick.saturating_mul(2 * Self::RENEWALS))
    }

    /// The next term that a person would write.
    fn round_up(term: Duration) -> Duration {
        let step = if term <= Duration::from_millis(100) { 10_000 } else { 50_000 };
        whole_micros(term.as_micros().next_multiple_of(step)).max(Self::SHORTEST)
    }

    /// The average time until a failed holder can be replaced. Its votes were given up to one
    /// [`renewal_interval`](Self::renewal_interval) before the failure.
    pub(crate) fn average_failover(&self) -> Duration {
        self.vote.saturating_sub(self.renewal_interval() / 2)
    }
}

fn whole_micros(micros: u128) -> Duration {
    Duration::from_micros(u64::try_from(micros).unwrap_or(u64::MAX))
}

impl Default for Lease {
    fn default() -> Self {
        ClusterKeys::default().terms()
    }
}

/// A host that has a vote: a node, or a witness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Voter<'c> {
    /// Its host name.
    pub name: &'c str,
    /// Its own fixed address, used for the first path of the peer channel.
    pub address: IpAddr,
    /// Additional addresses of the peer channel, one for each additional network.
    pub paths: &'c [IpAddr],
    /// Whether it is a witness.
    pub witness: bool,
}

impl<'c> Voter<'c> {
    /// Its addresses on the peer channel. Voters exchange messages between the addresses with the
    /// same index.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> + use<'c> {
        std::iter::once(self.address).chain(self.paths.iter().copied())
    }
}

/// The entry of a host in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Member {
    /// A node, by its index in [`Config::nodes`].
    Node(usize),
    /// A witness, by its index in [`Config::witnesses`].
    Witness(usize),
}

impl Config {
    /// All voters: the nodes, then the witnesses, in the order of the file. The position is the
    /// [`VoterIx`].
    pub fn voters(&self) -> impl Iterator<Item = Voter<'_>> {
        let nodes = self.nodes.iter().map(|n| Voter {
            name: &n.name,
            address: n.address,
            paths: &n.paths,
            witness: false,
        });
        let witnesses = self.witnesses.iter().map(|w| Voter {
            name: &w.name,
            address: w.address,
            paths: &w.paths,
            witness: true,
        });
        nodes.chain(witnesses)
    }

    /// The position of a node among the nodes.
    pub fn node_ix(&self, name: &str) -> Option<usize> {
        self.nodes.iter().position(|node| node.name == name)
    }

    /// The position of a node of another configuration among the nodes of this one.
    pub fn renumber(&self, old: &Self, node: VoterIx) -> Option<VoterIx> {
        self.node_ix(&old.nodes.get(node.index())?.name).map(VoterIx::from_index)
    }

    /// The position of `member` among the voters.
    pub fn voter_ix(&self, member: Member) -> VoterIx {
        let place = match member {
            Member::Node(ix) => ix,
            Member::Witness(ix) => self.nodes.len() + ix,
        };
        // A file has at most 16 voters.
        VoterIx(u8::try_from(place).unwrap_or(u8::MAX))
    }

    /// How many votes are a majority.
    pub fn majority(&self) -> usize {
        self.voters().count() / 2 + 1
    }

    /// The virtual addresses that the file names, without those that vipd derives.
    pub fn written_addresses(&self) -> BTreeSet<IpAddr> {
        let all = self.groups.iter().flat_map(|group| &group.addresses);
        all.filter(|address| !address.derived).map(|address| address.ip).collect()
    }

    /// Whether any group uses a lease.
    pub fn needs_lease(&self) -> bool {
        self.groups.iter().any(|g| g.safety.is_leased())
    }

    /// Whether nodes use the peer channel: if any group uses a lease, or if they share a secret.
    pub fn has_channel(&self) -> bool {
        self.needs_lease() || (self.secret.is_some() && self.voters().count() > 1)
    }

    /// For how long the holder of a group may be silent before another host replaces it: the lease,
    /// or three advert intervals. Nothing else that judges a silence may be less patient.
    pub fn patience(&self, group: &super::Group) -> Duration {
        if group.safety.is_leased() { self.lease.term } else { 3 * group.interval.duration() }
    }

    /// The [`patience`](Self::patience) of the most patient group.
    pub fn longest_patience(&self) -> Duration {
        self.groups.iter().map(|group| self.patience(group)).max().unwrap_or(self.lease.term)
    }

    /// The virtual addresses that are announced by ARP.
    pub fn arp_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let groups = self.groups.iter().filter(|group| !group.is_routed());
        groups.flat_map(|group| &group.addresses).map(|a| a.ip).filter(IpAddr::is_ipv4)
    }

    /// Whether a group has the client probe, and a host that could be its backup.
    pub fn probes(&self, group: &super::Group) -> bool {
        group.client_probe && self.nodes.len() + group.routers.len() > 1
    }
}

impl From<Lease> for LeaseTimes {
    fn from(terms: Lease) -> Self {
        let Lease { term, renew, vote, restart, quiet } = terms;
        Self { term, renew, vote, restart, quiet }
    }
}

impl From<LeaseTimes> for Lease {
    fn from(times: LeaseTimes) -> Self {
        let LeaseTimes { term, renew, vote, restart, quiet } = times;
        Self { term, renew, vote, restart, quiet }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_vote_outlives_the_term_over_the_whole_range_and_not_by_more_than_it_must() {
        let ms = (20..=10_000).map(Duration::from_millis);
        let odd = (0..20_000).map(|n| Duration::from_nanos(20_000_000 + n * 494_999 + n % 7));
        let queues = [1_000, 2_000, 2_501, 20_000, 1_000_000].map(Duration::from_micros);
        for (term, queue) in ms.chain(odd).flat_map(|term| queues.map(|queue| (term, queue))) {
            let lease = Lease::new(term, queue);
            assert!(lease.is_safe(queue) && lease.with_long_restart().is_safe(queue), "{lease:?}");
            assert_eq!(lease.queue(), queue, "the record carries it: {lease:?}");
            assert_eq!(lease.vote.subsec_nanos() % 1000, 0, "{lease:?}");
            assert!(lease.renew * 4 <= term, "{lease:?}");
            let less = lease.vote.saturating_sub(Duration::from_micros(1));
            let short = Lease { vote: less, ..lease };
            assert!(!short.is_safe(queue), "{short:?}");
            let forgetful = Lease { quiet: less, ..lease };
            assert!(!forgetful.is_safe(queue), "{forgetful:?}");
        }
    }

    #[test]
    fn a_long_lease_is_renewed_often_and_still_waits_for_late_reports() {
        let leases = [20, 60, 100, 220, 10_000].map(|ms| Lease::of(Duration::from_millis(ms)));
        assert_eq!(leases.map(|l| l.renewal_interval().as_millis()), [5, 15, 25, 55, 250]);
        assert_eq!(leases.map(|l| l.heartbeat().as_millis()), [40, 45, 50, 110, 250]);
        assert_eq!(leases.map(|l| l.silence_limit().as_millis()), [120, 135, 150, 330, 15_000]);
    }

    #[test]
    fn an_advised_term_has_room_for_what_was_measured() {
        for measured in (0..4000).map(|n| Duration::from_micros(n * 997)) {
            assert!(Lease::of(Lease::term_for_delay(measured)).longest_delay() > measured);
            assert!(Lease::of(Lease::term_for_round_trip(measured)).longest_answer() > measured);
        }
        let advice = |us| Lease::term_for_delay(Duration::from_micros(us)).as_millis();
        assert_eq!([0, 10_000, 10_001, 50_000, 50_001].map(advice), [20, 20, 30, 100, 150]);
    }

    #[test]
    fn the_default() {
        let lease = Lease::default();
        assert_eq!(lease.queue(), Lease::QUEUE);
        assert_eq!(lease.renew, Duration::from_millis(55));
        assert_eq!(lease.vote, Duration::from_micros(240_461));
        assert_eq!(
            (lease.restart, lease.quiet),
            (Duration::from_millis(600), Duration::from_micros(621_222))
        );
        assert_eq!(lease.average_failover(), Duration::from_micros(212_961));
    }
}
