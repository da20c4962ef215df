//! After a boot, the record on the disk may be outdated: the other hosts may have gone on without
//! this one, after it was confirmed to be off. Two rules keep it from serving by that record:
//!
//! 1. It listens for a newer record before it votes.
//! 2. Once in each boot, it must hear a majority of the hosts of its file, with the same record,
//!    before it asks for a group. Otherwise all hosts that it does not hear must be off. So a record
//!    that gives it the only vote is worth nothing while it is alone.

use std::time::Duration;

use vipd_data::votes::stored::Grant;
use vipd_formats::types::{Digest, Instant, VoterIx, Voters};
use vipd_formats::wire::peer::record::Record;

use super::Lease;

/// How long a host that starts listens at most. A session with a running host begins sooner.
const LISTENING: Duration = Duration::from_secs(3);
/// Nobody confirms a host as off whose daemon was away for no longer than this.
const SHORT_ABSENCE: Duration = Duration::from_secs(1);

/// What this host still waits for since its boot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Boot {
    listening: Listening,
    /// Until it has heard a majority of its file: the silent hosts that it has fenced.
    alone: Option<Voters>,
}

/// Whether this host still waits for a record that the others began without it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Listening {
    #[default]
    No,
    Until(Instant),
    /// Until it has heard the other nodes, or the silent hosts are confirmed to be off.
    WithoutLimit,
}

impl Boot {
    pub(super) fn fenced(&mut self, node: VoterIx) {
        self.alone = self.alone.map(|fenced| fenced.with(node));
    }

    /// The voters have new numbers.
    pub(super) fn renumber(&mut self) {
        self.alone = self.alone.map(|_| Voters::NONE);
    }
}

impl Lease {
    /// Call this after the start of a daemon, when its votes are restored. `has_met_majority` is
    /// what an earlier run of this boot knew.
    pub fn listen_first(&mut self, now: Instant, has_met_majority: bool) {
        self.boot.alone = (!has_met_majority).then_some(Voters::NONE);
        self.meet_majority(now);
        let is_recent = |grant: Grant| now < grant.until + SHORT_ABSENCE;
        let was_running = self.voters().filter_map(|(_, voter)| voter.last_grant()).any(is_recent);
        if was_running || self.peers.len() <= 2 {
            return;
        }
        // Nodes without a vote may have gone on while this one was off. It must not fence them.
        let may_be_fenced = self.has_strict_groups()
            && self.is_settled()
            && !self.votes_stored
            && self.other_nodes().iter().any(|node| !self.quorum.voters().has(node));
        self.boot.listening =
            if may_be_fenced { Listening::WithoutLimit } else { Listening::Until(now + LISTENING) };
    }

    pub(super) fn is_listening(&self, now: Instant) -> bool {
        match self.boot.listening {
            Listening::No => false,
            Listening::Until(until) => now < until,
            Listening::WithoutLimit => true,
        }
    }

    /// Whether this host has heard a majority of its file since its boot, or the others were off.
    pub(crate) fn has_met_majority(&self) -> bool {
        self.boot.alone.is_none()
    }

    /// Whether that keeps it from serving. One of two nodes needs the vote of the other one anyway,
    /// or a proof that it is off.
    pub fn must_meet_majority(&self) -> bool {
        !self.has_met_majority() && !self.is_pair()
    }

    /// Whether this host must hear more hosts than those whose votes it needs.
    pub(super) fn waits_for_others(&self) -> bool {
        self.must_meet_majority() || self.boot.listening == Listening::WithoutLimit
    }

    /// Ends the waits that are no longer needed.
    pub(super) fn update_boot(&mut self, now: Instant) {
        self.update_listening(now);
        self.meet_majority(now);
    }

    /// Whether a host votes; `None` unless it is heard, and has the same record.
    fn votes_with_same_record(&self, now: Instant, host: VoterIx) -> Option<bool> {
        let told = self.agreement.told(self.names[host.index()])?;
        let head = self.peers[host.index()].head()?;
        // A host that is about to begin an era may leave this record at any moment.
        let stays = told.founding == Digest(0) || !self.is_settled();
        (self.is_alive(now, host) && told.record == self.digest && stays).then_some(head.votes)
    }

    fn meet_majority(&mut self, now: Instant) {
        let Some(fenced) = self.boot.alone else { return };
        let fenced: Voters = fenced.iter().filter(|host| !self.is_alive(now, *host)).collect();
        let is_met = |host: &VoterIx| self.votes_with_same_record(now, *host).is_some();
        let met: Voters = self.other_voters().filter(is_met).chain([self.me]).collect();
        let is_known = |host| met.has(host) || fenced.has(host) || self.is_confirmed(now, host);
        let is_enough = 2 * met.count() > self.peers.len() || self.other_voters().all(is_known);
        self.boot.alone = (!is_enough).then_some(fenced);
    }

    /// Stops listening when the record is known to be the latest: a host that votes has the same, or
    /// all hosts have that are not off.
    fn update_listening(&mut self, now: Instant) {
        if !self.is_listening(now) {
            return;
        }
        let votes = |host| self.votes_with_same_record(now, host);
        let off = self.confirmed_off(now);
        let has_limit = self.boot.listening != Listening::WithoutLimit;
        // A host without a vote may have just taken the record from this one.
        let knows = |host| self.has_vote(host) || has_limit;
        // The wait without a limit is for the nodes: a witness cannot have gone on without one.
        let mut needed = self.other_voters().filter(|host| has_limit || host.index() < self.nodes);
        if self.other_voters().any(|host| votes(host) == Some(true) && knows(host)) {
            self.boot.listening = Listening::No;
        } else if needed.all(|host| votes(host).is_some() || off.has(host)) {
            self.boot.listening = Listening::No;
            self.wait_for_gates_of_other_eras(now);
        }
    }

    /// Some hosts may have had another era until now, with a gate that is still open.
    pub(super) fn wait_for_gates_of_other_eras(&mut self, now: Instant) {
        if self.record().is_some_and(Record::follows_confirmation) {
            self.quiet_until = self.quiet_until.max(now + self.longest_vote());
        }
    }
}
