//! A planned restart of a daemon moves nothing: the holders first renew their leases for a longer
//! term, and the kernel serves until the next run goes on.
//!
//! That term is part of the record, so every voter keeps its vote for as long, whatever its version.

use vipd_data::event::Action;
use vipd_data::votes::stored::Grant;
use vipd_formats::config;
use vipd_formats::types::{Instant, VoterIx};
use vipd_formats::wire::peer::record::LeaseTimes;
use vipd_formats::wire::peer::{Entry, Payload};

use super::{Lease, LeaseKey, Peer};

impl Lease {
    /// Renews every held lease for as long as a restart of this daemon may take. Other holders do the
    /// same: they may need this vote, as further voters may restart at the same time.
    pub(crate) fn renew_for_restart(&mut self, now: Instant, out: &mut Vec<Action>) {
        self.normal_terms_from = None;
        self.request_long_terms(now, out);
        if self.grants_to_others(now).next().is_some() {
            let entry = Entry::general(Payload::Restarting);
            out.extend(self.other_voters().map(|to| Action::Send { to, entry }));
        }
    }

    /// Another voter is about to restart.
    pub(super) fn renew_for_other_restart(&mut self, now: Instant, out: &mut Vec<Action>) {
        self.normal_terms_from = Some(now + self.terms.quick_interval());
        self.request_long_terms(now, out);
    }

    /// The votes that this voter has granted to other nodes.
    fn grants_to_others(&self, now: Instant) -> impl Iterator<Item = Grant> {
        let grants = self.voters().filter_map(move |(_, voter)| voter.grant(now));
        grants.filter(move |grant| grant.to != self.me)
    }

    fn request_long_terms(&mut self, now: Instant, out: &mut Vec<Action>) {
        let held: Vec<_> = self
            .group_leases
            .iter()
            .filter(|(_, s)| s.is_held(now))
            .map(|(group, _)| *group)
            .collect();
        for group in held {
            self.request_votes_for(now, group, true, out);
        }
    }

    /// Whether every lease that depends on this daemon was renewed for a restart since `since`.
    pub(crate) fn is_renewed(&self, since: Instant) -> bool {
        let mut held = self.group_leases.values().filter(|lease| lease.is_held(since));
        let until = since + self.terms.restart;
        held.all(|lease| lease.holder.until() >= until)
            && self.grants_to_others(since).all(|grant| grant.until >= until)
    }

    /// The other node that last got this vote for a restart, and when its gate closes.
    pub(crate) fn restarting_holder(
        &self,
        group: impl Into<LeaseKey>,
    ) -> Option<(VoterIx, Instant)> {
        let vote = self.last_vote(group).filter(|vote| vote.to != self.me)?;
        self.is_for_restart(vote).then(|| (vote.to, self.gate_closes(vote)))
    }

    /// When the gate that got this vote closes, unless its daemon renews the lease.
    pub(super) fn gate_closes(&self, vote: Grant) -> Instant {
        let config::Lease { term, vote: lasted, restart, quiet, .. } = self.terms;
        let (lasted, term) =
            if self.is_for_restart(vote) { (quiet, restart) } else { (lasted, term) };
        vote.until.before(lasted) + config::Lease::gate_share(term)
    }

    fn is_for_restart(&self, vote: Grant) -> bool {
        self.peers.get(vote.to.index()).is_some_and(Peer::announced_restart)
    }

    /// Tells the other hosts that this one wants more time for restarts than the record gives.
    pub(super) fn ask_for_long_restarts(&self, out: &mut Vec<Action>) {
        if self.is_settled() && !self.terms.has_long_restart() {
            let entry = Entry::general(Payload::LongRestarts);
            out.extend(self.other_voters().map(|to| Action::Send { to, entry }));
        }
    }

    /// The times of the file for the next record. They get the long term for restarts only when all
    /// voters want it, or two voters could propose different terms again and again.
    pub(super) fn wanted_times(&self, now: Instant) -> LeaseTimes {
        let wants = |voter: VoterIx| {
            self.is_alive(now, voter) && self.peers[voter.index()].wants_long_restarts()
        };
        let all_want = self.quorum.voters().without(self.me).iter().all(wants);
        if self.terms.has_long_restart() || all_want {
            config::Lease::from(self.file_times).with_long_restart().into()
        } else {
            self.file_times
        }
    }
}
