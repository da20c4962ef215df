//! Which hosts should vote. Nothing here matters for safety: `record` makes any change safe.
//!
//! A host that stays silent for `voter-timeout` loses its vote, so that the others have a majority
//! after a further loss. Two voters would both be needed, so of the last two hosts only the one that
//! serves has a vote.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use vipd_formats::types::{Instant, VoterIx, Voters};
use vipd_formats::wire::peer::record::{Record, VoterId};

use super::Lease;

impl Lease {
    /// Notes since when each host is silent. Without a majority that time does not count, because
    /// this host may be the one that is cut off.
    pub(super) fn watch_silence(&mut self, now: Instant) {
        let has_majority = self.quorum.has(self.heard(now));
        for voter in self.other_voters() {
            let is_missing = has_majority && self.is_gone(now, voter);
            self.peers[voter.index()].set_missing(now, is_missing);
        }
    }

    /// The hosts of the file that should vote.
    pub(super) fn wanted_voters(&self, now: Instant, record: &Record) -> BTreeSet<VoterId> {
        let (all, voters) = (Voters::first(self.peers.len()), self.quorum.voters());
        let is_wanted = |host: &VoterIx| {
            if voters.has(*host) {
                !self.loses_vote(now, *host)
            } else {
                self.could_vote(now, *host)
            }
        };
        let mut wanted = all.iter().filter(is_wanted).fold(Voters::NONE, Voters::with);
        if wanted.count() == 2 && all.count() > 2 {
            if self.drops_voters() {
                let best = wanted.iter().max_by_key(|host| self.claim_to_last_vote(now, *host));
                wanted = best.into_iter().fold(Voters::NONE, Voters::with);
            } else if record.voters.len() == 1 {
                wanted = voters;
            }
        }
        let id = |host: VoterIx| {
            let name = self.names[host.index()];
            let recorded = || record.voters.iter().find(|voter| voter.name == name).copied();
            self.agreement.id_of(name).or_else(recorded)
        };
        wanted.iter().filter_map(id).collect()
    }

    /// The host that has the only vote, or has borrowed the votes of the others.
    pub(crate) fn sole_decider(&self) -> Option<VoterIx> {
        if self.borrowed() != Voters::NONE && self.quorum.has(self.borrowed().with(self.me)) {
            return Some(self.me);
        }
        self.quorum.voters().iter().find(|voter| self.quorum.has(Voters::NONE.with(*voter)))
    }

    /// A witness leaves this to the nodes, because its file need not have their groups. But only it
    /// knows of its own stop.
    fn drops_voters(&self) -> bool {
        let stops = self.is_stopping && self.has_strict_groups();
        self.voter_timeout.is_some() && (self.me.index() < self.nodes || stops)
    }

    fn loses_vote(&self, now: Instant, voter: VoterIx) -> bool {
        let Some(timeout) = self.voter_timeout.filter(|_| self.drops_voters()) else {
            return false;
        };
        let peer = &self.peers[voter.index()];
        if self.has_strict_groups() {
            // Strict votes are not lent, so the hosts that are gone lose theirs before this host's
            // stop would end the majority.
            if self.is_stopping && !self.quorum.has(self.heard(now).without(self.me)) {
                return peer.is_stopped() || peer.missing_since().is_some();
            }
            // Only the stop of a voter stays a proof, see `report_stopped_nodes`.
            if peer.is_stopped() && voter.index() < self.nodes {
                return false;
            }
        }
        peer.missing_since().is_some_and(|since| now >= since + timeout)
    }

    /// This daemon has released its groups, and is about to stop.
    pub(crate) fn prepare_stop(&mut self) {
        self.is_stopping = true;
    }

    /// Whether a host already answers requests, so that it can vote at once.
    fn could_vote(&self, now: Instant, host: VoterIx) -> bool {
        let peer = &self.peers[host.index()];
        self.is_alive(now, host) && peer.hears(self.me) && peer.head().is_some_and(|h| h.votes)
    }

    /// The last vote goes to the node that serves most, or else could serve, or else has a vote.
    fn claim_to_last_vote(&self, now: Instant, host: VoterIx) -> impl Ord + use<> {
        let (mut held, mut is_able) = (0, false);
        for (group, lease) in self.group_leases.iter().filter(|(key, _)| key.place().is_some()) {
            let report = if host == self.me {
                lease.reported.as_ref()
            } else {
                self.peers[host.index()].report_on(now, *group, self.silence_limit())
            };
            held += usize::from(report.is_some_and(|report| !report.holds.is_zero()));
            is_able |= report.is_some_and(|report| report.priority.is_some());
        }
        let (is_node, votes) = (host.index() < self.nodes, self.quorum.voters().has(host));
        (is_node, held, is_able, votes, Reverse(self.names[host.index()]))
    }
}
