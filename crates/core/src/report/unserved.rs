//! One error for each group that no host serves, with the reason and the command that helps.

use std::time::Duration;

use vipd_data::message::Unserved;
use vipd_data::status::Condition;
use vipd_formats::config::Safety;
use vipd_formats::types::{FilePlace, Instant, VoterIx, Voters};

use crate::controllers::fencing;
use crate::group::Group;
use crate::parts::lease::Lease;

use super::snapshot::View;

/// An error is reported after this time. A normal change of the holder is faster.
const MIN_UNSERVED_TIME: Duration = Duration::from_secs(1);

impl View<'_> {
    pub(crate) fn unserved_conditions(&self, now: Instant) -> Vec<Condition> {
        let groups = FilePlace::all()
            .zip(self.host.order())
            .filter_map(|(place, id)| Some((place, self.host.groups().get(id)?)));
        let (mut unserved, mut in_doubt) = (Vec::new(), Vec::<Condition>::new());
        for (place, group) in groups {
            let Some(since) = self.unserved_since(now, place, group) else { continue };
            let why = self.why_unserved(now, place, group);
            let node = why.node_in_doubt().map(|words| Condition::new(since, words));
            in_doubt.extend(node.filter(|new| in_doubt.iter().all(|c| c.about != new.about)));
            unserved.push(Condition::new(since, why.of(&group.config.name, now)));
        }
        unserved.extend(in_doubt);
        unserved
    }

    /// Since when no host serves a group, as far as known here. `None` if an operator's decision is
    /// the reason, as that has its own condition.
    fn unserved_since(&self, now: Instant, place: FilePlace, group: &Group) -> Option<Instant> {
        let lease = self.host.lease().filter(|_| group.is_leased())?;
        // If the silent voters are a majority, they may serve the group.
        let silent =
            lease.silent_voters(now).filter(|voter| !lease.peers()[voter.index()].is_stopped());
        if lease.is_majority(silent.fold(Voters::NONE, Voters::with))
            || lease.must_meet_majority() && lease.reaches_majority(now)
        {
            return None;
        }
        let held = lease.held_until(now, place).is_some()
            || lease.holder(now, place).is_some()
            || self.host.plain_holder(now, group).is_some()
            || self.unheard_holder(now, group).is_some();
        let me = self.host.name();
        if held
            || group.is_in_maintenance()
            || self.operator.forbidden(now, &group.config.name, me).is_some()
        {
            return None;
        }
        let ended = lease.peers().iter().filter_map(|e| e.holds_until(place));
        let last = self
            .holders
            .last_holder(self.host, group.id)
            .and_then(|name| self.host.node_ix(Some(name)));
        let heard = last.and_then(|voter| lease.peers().get(voter.index())?.last_heard());
        let known = heard.into_iter().chain([group.since(), self.host.started()]);
        let since = ended.filter(|at| *at <= now).chain(known).max()?;
        Some(since).filter(|since| now >= *since + MIN_UNSERVED_TIME)
    }

    /// A node that serves although this one does not hear it: its vipd restarts, or the voters that
    /// this node hears give it a majority.
    pub(crate) fn unheard_holder(&self, now: Instant, group: &Group) -> Option<String> {
        let (lease, place) = (self.host.lease()?, self.host.place(group.id)?);
        let votes_for = |node: VoterIx| {
            let voters = lease.heard(now).iter().filter(|voter| {
                let report =
                    lease.peers()[voter.index()].report_on(now, place, lease.silence_limit());
                report.and_then(|report| report.vote).is_some_and(|(to, _)| to == node)
            });
            voters.collect::<Voters>()
        };
        let holder = lease.silent_voters(now).find(|node| {
            let votes = votes_for(*node);
            votes != Voters::NONE
                && !lease.is_gone(now, *node)
                && lease.is_majority(votes.with(*node))
        });
        let restarting = lease.restarting_holder(place).filter(|(_, until)| now < *until);
        holder.or(restarting.map(|(node, _)| node)).map(|node| self.host.voter_name(node))
    }

    fn why_unserved(&self, now: Instant, place: FilePlace, group: &Group) -> Unserved<'_> {
        let may_confirm = !self.host.lease().is_some_and(|lease| lease.misses_removed_voter(now));
        if group.config.safety == Safety::LeaseFence
            && may_confirm
            && let Some(lost) = fencing::blocking_node(self.host, now, place)
        {
            let node = self.host.config().nodes.get(lost.index());
            let is_pair = self.host.lease().is_some_and(Lease::is_pair);
            return Unserved::Blocked {
                node: self.host.voter_name(lost),
                fencing: self.fencing.phase(lost),
                fenced_by: fencing::fencer(self.host, now, lost).map(|by| self.host.voter_name(by)),
                needs_order: is_pair && !self.fencing.has_heard(self.host, lost),
                is_pair,
                has_device: node.is_some_and(|node| !node.fence.is_empty()),
                reset: self.fencing.reset_by(self.host, lost),
                confirmation: self.fencing.confirmation(lost),
            };
        }
        if let Some((why, _)) =
            self.lease_view().and_then(|view| view.no_majority(now).into_iter().next())
        {
            return Unserved::NoMajority(why);
        }
        let unmet = group
            .unmet_requirement()
            .map(|_| "no host that could take it passes its required checks".to_owned());
        Unserved::NoCandidate { why: self.why_votes_are_missing(now).or(unmet) }
    }
}
