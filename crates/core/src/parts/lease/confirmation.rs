//! Hosts without a majority begin a new era once all silent hosts are confirmed to be off.
//!
//! The hosts that were off still have their old record, in which they may be a majority. `boot` has
//! the rules that keep them from using it.

use std::collections::BTreeMap;
use std::time::Duration;

use vipd_data::event::Action;
use vipd_formats::types::{Instant, NameId, VoterIx, Voters};
use vipd_formats::wire::peer::record::Step;

use super::Lease;

/// The hosts that are confirmed to be off.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Confirmations {
    /// Confirmed on this host, and until when that counts. They are repeated to the others.
    own: BTreeMap<NameId, Instant>,
    /// The same for those that other hosts report.
    reported: BTreeMap<NameId, Instant>,
}

impl Lease {
    /// Whether this host can only serve after silent hosts have returned or are confirmed to be off.
    pub(crate) fn needs_confirmation(&self, now: Instant) -> bool {
        let borrows_enough = self.borrowed() != Voters::NONE && self.reaches_majority(now);
        if self.is_pair() || borrows_enough || self.silent_voters(now).next().is_none() {
            return false;
        }
        !self.quorum.has(self.present_voters(now)) || self.waits_for_others()
    }

    /// Whether a confirmation is needed but cannot help, because a voter has left the file. A new era
    /// needs every voter to be heard or confirmed to be off.
    pub(crate) fn misses_removed_voter(&self, now: Instant) -> bool {
        let mut voters = self.record().into_iter().flat_map(|r| r.voters.union(&r.next));
        self.needs_confirmation(now) && voters.any(|voter| !self.names.contains(&voter.name))
    }

    /// The voters that are heard. One that has lost its disk is none, although the record has its name.
    fn present_voters(&self, now: Instant) -> Voters {
        let Some(record) = self.record() else { return Voters::NONE };
        let has_disk = |host: &VoterIx| {
            self.agreement.id_of(self.names[host.index()]).is_none_or(|id| record.names(id))
        };
        self.heard(now).iter().filter(has_disk).collect()
    }

    /// The voters that run but have lost their disks. They vote again when the others have added them.
    pub(crate) fn voters_without_disk(
        &self,
        now: Instant,
    ) -> impl Iterator<Item = VoterIx> + use<> {
        let present = self.present_voters(now);
        self.heard(now).intersection(self.quorum.voters()).iter().filter(move |v| !present.has(*v))
    }

    /// For the voters, and during a change also for the next ones: whose votes this host can get now,
    /// and how many it needs.
    pub(crate) fn majorities(&self, now: Instant) -> impl Iterator<Item = (Voters, usize)> + use<> {
        let (votes, is_settled) =
            (self.present_voters(now).union(self.borrowed()), self.is_settled());
        let sets = self.quorum.sets().filter(move |_| is_settled);
        sets.map(move |(voters, needed)| (voters.intersection(votes), needed))
    }

    /// A silent host is off. That counts for the time `valid`, or until the host is heard.
    pub(crate) fn confirm_off(&mut self, now: Instant, host: VoterIx, valid: Duration) {
        if let Some(name) = self.names.get(host.index()) {
            self.confirmations.own.insert(*name, now + valid);
            self.heartbeat_at = now;
        }
    }

    /// Another host with the same record reports a confirmation.
    pub(super) fn receive_confirmation(&mut self, now: Instant, name: NameId) {
        if self.names.contains(&name) {
            self.confirmations.reported.insert(name, now + self.silence_limit());
        }
    }

    /// Forgets the confirmations that no longer count, and repeats the others.
    pub(super) fn repeat_confirmations(&mut self, now: Instant, out: &mut Vec<Action>) {
        let mut own = std::mem::take(&mut self.confirmations.own);
        own.retain(|name, until| {
            let mut gone = self.other_voters().filter(|host| self.is_gone(now, *host));
            now < *until
                && self.needs_confirmation(now)
                && gone.any(|host| self.names[host.index()] == *name)
        });
        for name in own.keys() {
            self.agree(now, out, |agreement, out| agreement.send(None, Step::Off(*name), out));
        }
        self.confirmations.own = own;
    }

    /// The silent hosts, if all of them are confirmed to be off and their votes have ended.
    pub(super) fn confirmed_off(&self, now: Instant) -> Voters {
        let is_off = |host: VoterIx| {
            let heard = self.peers[host.index()].last_heard();
            self.is_confirmed(now, host) && heard.is_none_or(|at| now >= at + self.longest_vote())
        };
        if self.silent_voters(now).all(is_off) && self.needs_confirmation(now) {
            self.silent_voters(now).fold(Voters::NONE, Voters::with)
        } else {
            Voters::NONE
        }
    }

    pub(super) fn is_confirmed(&self, now: Instant, host: VoterIx) -> bool {
        let Confirmations { own, reported } = &self.confirmations;
        let name = self.names[host.index()];
        self.is_gone(now, host)
            && [own, reported].iter().any(|all| all.get(&name).is_some_and(|until| now < *until))
    }

    /// A record of a new era is in force. Every host took part in it or was off, so none of them uses
    /// a lent vote, and those that are off need no further proof.
    pub(super) fn era_began(&mut self, now: Instant, out: &mut Vec<Action>) {
        if !self.has_vote(self.me) {
            self.wait_for_gates_of_other_eras(now);
        }
        if self.lent().is_some() {
            self.end_loan();
            out.push(Action::SaveLoan(None));
        }
        for host in self.other_voters() {
            if self.is_confirmed(now, host) {
                self.handle_fenced(now, host, self.run_id(), out);
            }
        }
        self.confirmations = Confirmations::default();
    }
}
