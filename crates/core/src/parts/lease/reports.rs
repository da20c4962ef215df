//! The state that voters report to each other. It affects order, speed and the status for people,
//! but not the safety of a lease.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use vipd_data::event::Action;
use vipd_formats::config::Config;
use vipd_formats::types::{FilePlace, Instant, Priority, VoterIx};
use vipd_formats::wire::peer::{Entry, Payload, Report};

use super::peers::{MAX_CONFIG_HASHES, NotCompared};
use super::{Lease, LeaseKey};

/// The groups that a message may have changed something about: a range of positions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangedGroups(RangeInclusive<LeaseKey>);

impl ChangedGroups {
    /// No group.
    pub(crate) const NOTHING: Self = Self(Self::LAST..=Self::FIRST);
    /// Every group.
    pub(crate) const ALL: Self = Self(Self::FIRST..=Self::LAST);
    const FIRST: LeaseKey = LeaseKey::Group(FilePlace(0));
    const LAST: LeaseKey = LeaseKey::Fence(VoterIx::UNKNOWN);

    /// Whether a group is in the range.
    pub(crate) fn has(&self, place: FilePlace) -> bool {
        self.0.contains(&place.into())
    }

    /// Extends the range to a group.
    pub(crate) fn add(&mut self, group: LeaseKey) {
        let all = &self.0;
        self.0 = if all.is_empty() {
            group..=group
        } else {
            group.min(*all.start())..=group.max(*all.end())
        };
    }
}

/// The part of a report that other nodes act on.
fn relevant_part(report: &Report) -> Report {
    // Only whether it holds the group, not for how long. Vote and epoch are shown to people.
    let holds = if report.holds.is_zero() { Duration::ZERO } else { Duration::MAX };
    Report { holds, epoch: 0, vote: None, ..*report }
}

impl Lease {
    /// Whether an entry of another voter can change the next step for a group. The caller checks
    /// whether a grant has won the group.
    #[allow(clippy::wildcard_enum_match_arm, reason = "most entries are for other components")]
    pub(super) fn is_news(
        &self,
        now: Instant,
        group: LeaseKey,
        from: VoterIx,
        payload: &Payload,
    ) -> bool {
        match payload {
            Payload::Grant { .. } => self.group_leases.get(&group).is_some_and(|lease| {
                lease.pending.awaits_answer() || lease.urgent_since.0.is_some()
            }),
            Payload::Report(report) => {
                let known = self.peers.get(from.index());
                let known = known.and_then(|e| e.report_on(now, group, self.silence_limit()));
                known.map(relevant_part) != Some(relevant_part(report))
            }
            Payload::Deny { .. }
            | Payload::Release { .. }
            | Payload::Fenced { .. }
            | Payload::Stopped
            | Payload::Drill
            | Payload::Lend
            | Payload::Move { .. } => true,
            _ => false,
        }
    }

    pub(super) fn report(&mut self, now: Instant, group: LeaseKey) -> Option<Report> {
        let holder = self.holder(now, group).map(|(_, rank)| rank);
        let (vote, loan) = (self.last_vote(group), self.unresolved_loan());
        let unresolved = self.unresolved_for(now, group);
        let group_lease = self.group_leases.get_mut(&group)?;
        let unresolved = unresolved.or(loan.filter(|_| !group_lease.list.is_strict()));
        let wants = group_lease.wants(now, holder);
        let holds = group_lease.holder.held_until(now).map(|until| until.since(now));
        Some(Report {
            priority: Some(group_lease.candidate.rank.effective())
                .filter(|_| group_lease.candidate.able || group_lease.candidate.keeps),
            wants,
            holds: holds.or(group_lease.plain_term()).unwrap_or_default(),
            epoch: group_lease.voter.epoch().0,
            vote: vote.filter(|g| now < g.until).map(|g| (g.to, g.until.since(now))),
            gap: group_lease.candidate.gap,
            unresolved,
            stuck: group_lease.candidate.stuck,
            frozen: group_lease.candidate.frozen,
        })
    }

    /// Reports to every voter at once if this node's state changed in a way that they act on.
    pub(super) fn report_change(&mut self, now: Instant, group: LeaseKey, out: &mut Vec<Action>) {
        let Some(report) = self.report(now, group) else { return };
        let Some(group_lease) = self.group_leases.get_mut(&group) else { return };
        if group_lease.reported.as_ref().map(relevant_part) == Some(relevant_part(&report)) {
            return;
        }
        (group_lease.reported, group_lease.repeat_report) = (Some(report), true);
        let entry = Entry { list: group_lease.list.id(), payload: Payload::Report(report) };
        out.extend(self.other_voters().map(|to| Action::Send { to, entry }));
    }

    /// Sends the last report once more, with the next request or answer. The first one may have
    /// been lost, or ignored because a later datagram overtook it.
    pub(super) fn repeat_report(&mut self, now: Instant, group: LeaseKey, out: &mut Vec<Action>) {
        let repeat_report =
            self.group_leases.get_mut(&group).is_some_and(|s| std::mem::take(&mut s.repeat_report));
        let Some(report) = repeat_report.then(|| self.report(now, group)).flatten() else { return };
        let Some(list) = self.group_leases.get(&group).map(|lease| lease.list.id()) else {
            return;
        };
        let entry = Entry { list, payload: Payload::Report(report) };
        out.extend(self.other_voters().map(|to| Action::Send { to, entry }));
    }

    /// Reports this node's state for every group to one voter.
    pub(crate) fn report_to(&mut self, now: Instant, to: VoterIx, out: &mut Vec<Action>) {
        self.report_each(now, &[to], out);
    }

    pub(super) fn report_to_all(&mut self, now: Instant, out: &mut Vec<Action>) {
        let all: Vec<_> = self.other_voters().collect();
        self.report_each(now, &all, out);
    }

    /// Stores the hashes of the file in force, to show people which parts differ between hosts.
    pub(crate) fn set_config_hashes(&mut self, now: Instant, config: &Config) {
        let mut config_hashes = config.part_hashes();
        config_hashes.truncate(MAX_CONFIG_HASHES);
        if self.file() != config.file_hash() {
            self.file_since = NotCompared(now);
        }
        self.config_hashes = NotCompared((config_hashes, config.file_hash()));
    }

    /// The hash of the file in force.
    pub fn file(&self) -> u64 {
        self.config_hashes.0.1
    }

    /// Sets the priorities that the file gives the nodes, by group.
    pub(crate) fn set_priorities(&mut self, priorities: BTreeMap<LeaseKey, Vec<Priority>>) {
        self.priorities = NotCompared(priorities);
    }

    /// Sends the hash of each part to a voter with a different file, so that both can name the
    /// differences.
    fn send_config_hashes(&self, now: Instant, to: VoterIx, out: &mut Vec<Action>) {
        let other = self.peers.get(to.index()).is_some_and(|e| {
            e.is_alive(now, self.silence_limit()) && e.head().is_some_and(|h| h.file != self.file())
        });
        let config_hashes = self.config_hashes.0.0.iter().filter(|_| other);
        out.extend(config_hashes.map(|(name, value)| {
            let payload = Payload::ConfigHash { name: *name, value: *value };
            Action::Send { to, entry: Entry::general(payload) }
        }));
    }

    pub(super) fn report_each(&mut self, now: Instant, to: &[VoterIx], out: &mut Vec<Action>) {
        out.extend(to.iter().map(|to| Action::Heartbeat { to: *to }));
        for to in to {
            self.send_config_hashes(now, *to, out);
        }
        let groups: Vec<_> = self.group_leases.keys().copied().collect();
        for group in groups {
            let Some(report) = self.report(now, group) else { continue };
            let Some(list) = self.group_leases.get(&group).map(|lease| lease.list.id()) else {
                continue;
            };
            let entry = Entry { list, payload: Payload::Report(report) };
            out.extend(to.iter().map(|to| Action::Send { to: *to, entry }));
        }
        for (list, other) in &self.lists.others {
            if let Some(unresolved) = other.voter.unresolved(now) {
                let entry = Entry { list: *list, payload: Payload::Unresolved(unresolved) };
                out.extend(to.iter().map(|to| Action::Send { to: *to, entry }));
            }
        }
    }
}
