//! Creates the lease from the configuration, and knows when it must next act for each group.

use std::sync::Arc;

use vipd_data::event::range::{EVERY_GROUP, GroupRange, range_of};
use vipd_data::event::{Action, Resume};
use vipd_data::message;
use vipd_data::status::rank::Rank;
use vipd_data::status::reason::{LossReason, Reason, deciding_difference};
use vipd_data::votes::list::AddressList;
use vipd_data::votes::stored::StoredRecord;
use vipd_formats::config::Config;
use vipd_formats::types::{FilePlace, Instant, VoterIx, Voters};

use crate::controllers::affinity::Affinity;
use crate::group::{Group, why};
use crate::host::Host;
use crate::parts::health::handover::YieldReason;
use crate::parts::lease::{Lease, Setup, Transition, Verdict};

use super::gate_state::GateState;

#[derive(Debug)]
pub(crate) struct GroupLeases {
    /// When the lease next has something to do for each group, in the order of the configuration.
    deadlines: Vec<Option<Instant>>,
    /// What is known about the record while there is no lease.
    record: StoredRecord,
}

impl GroupLeases {
    pub(crate) fn new(record: StoredRecord) -> Self {
        Self { deadlines: Vec::new(), record }
    }

    /// Creates the lease, if the configuration needs one, from the state of an earlier run.
    pub(crate) fn start(
        &mut self,
        host: &mut Host,
        affinity: &Affinity,
        now: Instant,
        start: &Resume,
        out: &mut Vec<Action>,
    ) {
        self.deadlines.resize(host.order().len(), None);
        if !host.config().needs_lease() && !host.is_witness() {
            return;
        }
        let mut setup = lease_setup(host);
        setup.gate = start.gate;
        setup.record = self.record.clone();
        // A voter that lent its vote has voted for no other node, even if its votes were lost.
        let is_strict = setup.lists.values().any(AddressList::is_strict);
        setup.remembers = start.votes.is_some() || start.lent.is_some() && !is_strict;
        let mut lease = Lease::new(now, &setup);
        for (list, vote) in start.votes.iter().flatten() {
            lease.restore_vote(now, list, *vote);
        }
        for (place, group) in
            FilePlace::all().zip(&host.config().groups).filter(|(_, g)| g.safety.is_leased())
        {
            let had_lease = start.can_resume(group) && !start.plain.contains(&group.name);
            let open = start.open.get(&group.name).filter(|_| had_lease);
            if let Some(open) = open {
                lease.resume(now, place, open);
            }
        }
        let lent =
            start.lent.as_deref().map(|name| host.voter_ix(name).unwrap_or(VoterIx::UNKNOWN));
        let borrowed = start.borrowed.iter().filter_map(|name| host.voter_ix(name));
        lease.resume_loans(now, lent, borrowed.fold(Voters::NONE, Voters::with));
        // A run that has served or borrowed a vote has met a majority, even if it could not store that.
        let mut places = FilePlace::all().take(host.config().groups.len());
        let has_served = places.any(|place| lease.held_until(now, place).is_some())
            || !start.borrowed.is_empty();
        lease.listen_first(now, start.memory.has_met_majority || has_served);
        lease.set_config_hashes(now, host.config());
        lease.set_affinity(affinity.maps());
        lease.start(now, out);
        host.replace_lease(Some(lease));
    }

    /// Updates when the lease must next act on the group at `place`.
    pub(crate) fn update_deadline(&mut self, host: &Host, now: Instant, place: FilePlace) {
        let uses_lease =
            host.group_at(place).is_some_and(|g| g.is_leased() || g.changes.awaits_lease());
        let due = host.lease().filter(|_| uses_lease).and_then(|lease| lease.due(now, place));
        if let Some(kept) = self.deadlines.get_mut(place.index()) {
            *kept = due;
        }
    }

    pub(crate) fn deadline(&self, host: &Host) -> Option<Instant> {
        let report = host.lease()?.next_report();
        self.deadlines.iter().flatten().copied().chain([report]).min()
    }

    /// The groups with something due now, as one range. When this node reports to the others, these
    /// are all groups, because the reports of the others expire.
    pub(crate) fn due_groups(&self, host: &Host, now: Instant) -> GroupRange {
        if host.lease().is_some_and(|lease| now >= lease.heartbeat_at()) {
            return EVERY_GROUP;
        }
        let is_due = |at: Option<Instant>| at.is_some_and(|at| now >= at);
        let leases = self.deadlines.iter().zip(host.order()).filter(|(due, _)| is_due(**due));
        let groups = host.groups().iter().filter(|(_, g)| {
            let gap = g.addresses.gap.deadline();
            is_due(g.due()) || is_due(g.addresses.announce_at()) || is_due(gap)
        });
        range_of(groups.map(|(id, _)| id).chain(leases.map(|(_, id)| id)))
    }

    /// Adapts the lease to the configuration now in force; `was` is the previous one.
    pub(crate) fn reload(
        &mut self,
        host: &mut Host,
        gate: &GateState,
        affinity: &Affinity,
        now: Instant,
        was: &Config,
        out: &mut Vec<Action>,
    ) {
        self.deadlines.resize(host.order().len(), None);
        let setup = lease_setup(host);
        let priorities = setup.priorities.clone();
        match (host.lease(), host.config().needs_lease() || host.is_witness()) {
            (Some(_), true) => {
                let (change, config) =
                    (Transition::new(was, host.config()), Arc::clone(host.config()));
                host.with_lease(out, |lease, out| {
                    lease.switch(now, &setup, &change, out);
                    lease.set_config_hashes(now, &config);
                });
            }
            (None, true) => {
                // Without a lease, hosts come and go and the record stays behind. If too few of its
                // voters are left, this host begins as a new voter, as after the loss of its disk.
                if self.record.record.as_ref().is_some_and(|r| !r.has_quorum_among(&setup.names)) {
                    let disk = self.record.disk ^ now.nanos();
                    self.record = StoredRecord { disk, ..StoredRecord::default() };
                }
                let start = Resume { gate: gate.id(), ..Resume::default() };
                self.start(host, affinity, now, &start, out);
            }
            (_, false) => {
                self.deadlines.fill(None);
                if let Some(lease) = host.replace_lease(None) {
                    self.record = lease.stored_record(now);
                }
            }
        }
        let affinity = affinity.maps();
        if let Some(lease) = host.lease_mut() {
            lease.set_priorities(priorities);
            lease.set_affinity(affinity);
        }
    }
}

fn lease_setup(host: &Host) -> Setup {
    let me = host.me();
    let gate = host.lease().and_then(Lease::gate);
    Setup { gate, group_ids: host.order().to_vec(), ..Setup::new(host.config(), me, host.run()) }
}

/// Lets a holder that has seen a rival announce the addresses, once the voters have confirmed it.
pub(crate) fn confirm_holder(host: &mut Host, now: Instant, place: FilePlace) {
    if let Some(since) = host.group_at(place).and_then(|group| group.addresses.rival_seen_at())
        && host.lease_mut().is_some_and(|lease| lease.confirm_holding(place, since))
        && let Some(group) = host.group_at_mut(place)
    {
        group.addresses.announce_as_confirmed(now);
    }
}

pub(crate) fn on_duplicate_peer(
    host: &mut Host,
    now: Instant,
    from: VoterIx,
    out: &mut Vec<Action>,
) {
    host.with_lease(out, |lease, _| lease.duplicate_seen(now, from));
    out.push(Action::note(now, message::Voter::Twin(&host.voter_name(from))));
}

/// The reason for a verdict; `before` is the node whose lease ended without a release, and
/// `last_holder` the other node that held the group last.
pub(crate) fn verdict_reason(
    host: &Host,
    last_holder: Option<&str>,
    affinity: &Affinity,
    now: Instant,
    place: FilePlace,
    before: Option<VoterIx>,
    verdict: &Verdict,
) -> Reason {
    let Some(lease) = host.lease() else { return Reason::Ready };
    // After a lapse, a holder releases its votes, too. It did not choose to.
    let lapsed =
        lease.lapsed_holder(place).map(|(node, _)| node).filter(|node| lease.is_alive(now, *node));
    let group = host.group_at(place);
    match verdict {
        Verdict::Won if group.is_some_and(|group| group.connections.is_suspended()) => {
            Reason::Regained
        }
        Verdict::Won => match before.or(lapsed) {
            Some(voter) if lease.is_alive(now, voter) => {
                Reason::LeaseEnded { holder: host.voter_name(voter) }
            }
            Some(voter) => Reason::Silent { holder: host.voter_name(voter), span: None },
            None => {
                let votes = lease
                    .group_lease(place)
                    .map_or(Voters::NONE, crate::parts::lease::GroupLease::votes);
                let votes = votes.iter().filter(|voter| lease.has_vote(*voter)).count();
                let free = Reason::Free { votes, of: lease.voter_count() };
                last_holder.map_or(free, |by| Reason::GivenUp { by: by.to_owned() })
            }
        },
        // A host that did not run has heard nobody, which says nothing about the others.
        Verdict::Lost(why @ LossReason::Paused) => {
            Reason::LeaseLost { why: *why, silent: Vec::new() }
        }
        Verdict::Lost(why) => {
            let silent = lease.silent_voters(now).map(|v| host.voter_name(v)).collect();
            Reason::LeaseLost { why: *why, silent }
        }
        Verdict::Yield { to, why: YieldReason::Better(theirs) } => {
            let own = group.map_or(Rank::NONE, Group::rank);
            let how =
                deciding_difference(*theirs, own.with_conflicts(lease.own_conflicts(now, place)));
            let problems = group.map(why::problems).unwrap_or_default();
            Reason::Outranked { by: host.voter_name(*to), how, problems }
        }
        Verdict::Yield { to, why: YieldReason::Ordered } => {
            Reason::Ordered { to: host.voter_name(*to) }
        }
        Verdict::Yield { to, why: YieldReason::Split } => {
            Reason::Split { to: host.voter_name(*to) }
        }
        Verdict::Yield { to, why: YieldReason::Together } => {
            let (to, others) = (host.voter_name(*to), affinity.partner_names(host, place));
            Reason::Together(format!("{others}, which {to} has or is to have"))
        }
    }
}
