//! One error for each group that no host serves, with the reason and the command that helps.

use std::time::Duration;

use crate::config::Safety;
use crate::types::{Instant, VoterIx, Voters};

use super::Node;
use super::fence::Phase;
use super::group::Group;
use super::status::{Condition, Severity, condition};

/// An error is reported after this time. A normal change of the holder is faster.
const MIN_UNSERVED_TIME: Duration = Duration::from_secs(1);

impl Node {
    pub(super) fn unserved_conditions(&self, now: Instant) -> Vec<Condition> {
        let groups =
            (0..).zip(&self.order).filter_map(|(place, id)| Some((place, self.groups.get(id)?)));
        let unserved = groups.filter_map(|(place, group)| {
            let since = self.unserved_since(now, place, group)?;
            let text = format!(
                "nobody serves {}: {}",
                group.config.name,
                self.why_unserved(now, place, group)
            );
            Some(condition("nobody-serves", Severity::Error, text, since))
        });
        unserved.collect()
    }

    /// Since when no host serves a group, as far as known here. `None` if an operator's decision is
    /// the reason, as that has its own condition.
    fn unserved_since(&self, now: Instant, place: u16, group: &Group) -> Option<Instant> {
        let lease = self.lease.as_ref().filter(|_| group.is_leased())?;
        // If the silent voters are a majority, they may serve the group.
        let silent =
            lease.silent_voters(now).filter(|voter| !lease.peers()[voter.index()].is_stopped());
        if lease.is_majority(silent.fold(Voters::NONE, Voters::with)) {
            return None;
        }
        let held = lease.held_until(now, place).is_some() || lease.holder(now, place).is_some();
        let me = &self.config.nodes[self.me].name;
        if held
            || group.is_in_maintenance()
            || self.forbidden(now, &group.config.name, me).is_some()
        {
            return None;
        }
        let ended = lease.peers().iter().filter_map(|e| e.holds_until(place));
        let last = self.last_holder(group).and_then(|name| self.node_ix(Some(name)));
        let heard = last.and_then(|voter| lease.peers().get(voter)?.last_heard());
        let known = heard.into_iter().chain([group.since, self.started]);
        let since = ended.filter(|at| *at <= now).chain(known).max()?;
        Some(since).filter(|since| now >= *since + MIN_UNSERVED_TIME)
    }

    fn why_unserved(&self, now: Instant, place: u16, group: &Group) -> String {
        let Some(lease) = &self.lease else { return String::new() };
        if group.config.safety == Safety::LeaseFence
            && let Some(lost) = self.blocking_node(now, place)
        {
            return self.why_blocked(now, lost);
        }
        let name = &group.config.name;
        if !lease.is_settled() {
            let missing = self.not_heard_yet(now);
            return format!(
                "this host votes only after it has been in contact with every host in the file. \
                 Still missing: {}. {}. If that is not possible, run `vipctl explain unsettled`",
                missing.join(", "),
                self.how_to_reach(now, &missing)
            );
        }
        if let Some(why) = self.unknown_voters() {
            return why;
        }
        if let Some((why, repair)) = self.lease_view().and_then(|view| view.missing_majority(now)) {
            return format!("{why}. {repair}");
        }
        let why = self.why_votes_are_missing(now);
        let why = why.unwrap_or_else(|| "no host can take it now".to_owned());
        format!("{why}. `vipctl explain {name}` shows the reason for each host")
    }

    /// What vipd does about an unreachable node that may hold the group, and what an operator can
    /// do.
    fn why_blocked(&self, now: Instant, lost: u16) -> String {
        let name = self.voter_name(VoterIx(u8::try_from(lost).unwrap_or(u8::MAX)));
        let seconds = |at: &Instant| at.since(now).as_secs() + 1;
        let no_device = self.config.nodes.get(usize::from(lost)).is_none_or(|n| n.fence.is_empty());
        let done = match self.fencing.phase(usize::from(lost)) {
            Some(Phase::Delayed { until, .. }) if *until > now && !no_device => {
                format!("It is powered off in {} s, unless it answers by then. ", seconds(until))
            }
            Some(Phase::Fencing { .. }) => "It is being powered off. ".to_owned(),
            Some(Phase::Failed { text, again, .. }) => format!(
                "Powering it off failed ({text}); the next attempt is in {} s. ",
                seconds(again)
            ),
            Some(Phase::Limited { .. }) => format!(
                "It was fenced too often within an hour. To fence it once more, run `vipctl fence \
                 {name}`. "
            ),
            Some(Phase::Down { .. }) => "It is off, and another host takes over. ".to_owned(),
            Some(Phase::Asking { .. } | Phase::Delayed { .. } | Phase::Idle) | None => {
                String::new()
            }
        };
        let reset = self.reset_by(lost).filter(|at| *at > now);
        let reset = reset.map_or_else(String::new, |at| {
            format!(
                "Its watchdog resets it within {} s, and then another host takes over. ",
                seconds(&at)
            )
        });
        format!(
            "{name} is unreachable and may still hold it. {done}{reset}If you have verified that \
             {name} is powered off, run `vipctl fence confirm {name}`"
        )
    }
}
