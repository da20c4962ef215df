//! The majority lease: its terms, and the voters.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use super::Config;
use super::sections::cluster::ClusterKeys;
use crate::types::VoterIx;

/// The terms of the majority lease. All of them are derived from one setting.
///
/// A holder may serve for [`term`](Self::term) after it sent the request for its votes. A voter
/// keeps its vote for [`vote`](Self::vote) after it gave it, which is later than the request. So
/// two hosts never serve at once if a term always ends before its votes do, in spite of clock
/// errors. See [`is_safe`](Self::is_safe).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Lease {
    /// How long a holder may serve after it requested its last renewal, by its own clock: `T_h`.
    pub term: Duration,
    /// The interval of renewals: `R`, a quarter of the term.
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
    /// How long a packet that passed the gate in time may still be in a queue behind it.
    pub const DRAIN: Duration = Duration::from_millis(20);
    /// The shortest term. An ordinary pause of a host would end a shorter one.
    pub const SHORTEST: Duration = Duration::from_millis(100);
    /// The longest term. The addresses of a failed holder are unavailable for even longer.
    pub const LONGEST: Duration = Duration::from_secs(10);
    /// The minimum time for a restart of the daemon in the first record, on which hosts of every
    /// version agree. For the same time, a host does not vote after it has booted.
    const RESTART: Duration = Duration::from_millis(600);
    /// The same in later records. A busy host needs more than a second for a restart.
    pub const LONG_RESTART: Duration = Duration::from_secs(2);
    /// How many renewals fit into a term.
    const RENEWALS: u32 = 4;

    /// Derives the terms from the holder's `term`. Votes are as short as is safe.
    pub fn of(term: Duration) -> Self {
        let restart = term.max(Self::RESTART);
        let (vote, quiet) = (Self::vote_for(term), Self::vote_for(restart));
        Self { term, renew: term / Self::RENEWALS, vote, restart, quiet }
    }

    /// The same terms, with at least [`LONG_RESTART`](Self::LONG_RESTART) for a restart.
    #[must_use]
    pub fn with_long_restart(self) -> Self {
        if self.has_long_restart() {
            return self;
        }
        Self { restart: Self::LONG_RESTART, quiet: Self::vote_for(Self::LONG_RESTART), ..self }
    }

    /// Whether a restart may take [`LONG_RESTART`](Self::LONG_RESTART).
    pub fn has_long_restart(&self) -> bool {
        self.restart >= Self::LONG_RESTART
    }

    /// The shortest vote that outlives a holder's `term`.
    fn vote_for(term: Duration) -> Duration {
        let drift = u128::from(Self::DRIFT);
        // (T_h / (1 - rho) + delta_e) * (1 + rho), over one denominator.
        let all = Self::DRAIN.as_nanos() * (drift - 1) + term.as_nanos() * drift;
        let micros = (all * (drift + 1)).div_ceil(drift * (drift - 1) * 1000);
        Duration::from_micros(u64::try_from(micros).unwrap_or(u64::MAX))
    }

    /// Whether a term ends before its votes, even with the maximum error of both clocks:
    /// `T_h / (1 - rho) + delta_e <= T_a / (1 + rho)`. The same must be true for a restart, and a
    /// voter that may have forgotten its votes must wait for the longest vote.
    pub fn is_safe(&self) -> bool {
        let drift = u128::from(Self::DRIFT);
        let outlives = |vote: Duration, term: Duration| {
            let held = term.as_nanos() * drift + Self::DRAIN.as_nanos() * (drift - 1);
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

    /// How many renewals in a row may be lost before the holder stops serving. The next one still
    /// has a whole [`renew`](Self::renew) for its answers.
    pub fn spare_renewals(&self) -> u32 {
        Self::RENEWALS - 2
    }

    /// How late a voter's answer may arrive if its vote should still count after one lost renewal.
    pub fn longest_answer(&self) -> Duration {
        self.term.saturating_sub(2 * self.renew)
    }

    /// The average time until a failed holder can be replaced. Its votes were given up to one
    /// [`renew`](Self::renew) before the failure.
    pub fn average_failover(&self) -> Duration {
        self.vote.saturating_sub(self.renew / 2)
    }
}

impl Default for Lease {
    fn default() -> Self {
        Self::of(ClusterKeys::default().lease.value())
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

    /// Whether a group has the client probe, and a host that could be its backup.
    pub fn probes(&self, group: &super::Group) -> bool {
        group.client_probe && self.nodes.len() + group.routers.len() > 1
    }

    /// The port that the clients of a group use: that of its first check that connects as they do.
    pub fn client_port(&self, group: &str) -> Option<u16> {
        self.checks_of(group).find_map(|check| check.what.client_port())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_vote_outlives_the_term_over_the_whole_range_and_not_by_more_than_it_must() {
        let ms = (100..=10_000).map(Duration::from_millis);
        let odd = (0..20_000).map(|n| Duration::from_nanos(100_000_000 + n * 494_999 + n % 7));
        for term in ms.chain(odd) {
            let lease = Lease::of(term);
            assert!(lease.is_safe() && lease.with_long_restart().is_safe(), "{lease:?}");
            assert_eq!(lease.vote.subsec_nanos() % 1000, 0, "{lease:?}");
            assert!(lease.renew * 4 <= term, "{lease:?}");
            let less = lease.vote.saturating_sub(Duration::from_micros(1));
            let short = Lease { vote: less, ..lease };
            assert!(!short.is_safe(), "{short:?}");
            let forgetful = Lease { quiet: less, ..lease };
            assert!(!forgetful.is_safe(), "{forgetful:?}");
        }
    }

    #[test]
    fn the_default() {
        let lease = Lease::default();
        assert_eq!(lease.renew, Duration::from_millis(55));
        assert_eq!(lease.vote, Duration::from_micros(240_461));
        assert_eq!(
            (lease.restart, lease.quiet),
            (Duration::from_millis(600), Duration::from_micros(621_222))
        );
        assert_eq!(
            (lease.spare_renewals(), lease.average_failover()),
            (2, Duration::from_micros(212_961))
        );
    }
}
