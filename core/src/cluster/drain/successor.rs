//! The other nodes of a graceful move. Each is ready to pass packets on, until the old host names
//! the new holder. They need nothing but its last state, so their vipd may restart meanwhile.

use crate::cluster::stale_sessions::StaleSessions;
use crate::group::Group;
use crate::model::decisions::name_hash;
use crate::types::{Instant, VoterIx};
use crate::wire::peer::drain::{DrainContent, DrainEntry, DrainPhase, DrainState, Obstacle};

use super::links::GroupLinks;
use super::{Drain, Drains, Step, group_of};

impl Drains {
    /// Takes the state of another node's drain, and answers it.
    pub(super) fn follow(
        &mut self,
        from: VoterIx,
        entry: &DrainEntry,
        state: DrainState,
        is_same_file: bool,
        step: &mut Step<'_>,
    ) {
        let Some(group) = group_of(step.host, entry) else { return };
        let new = Drain::new(step.now, step.host, group, entry.id, from);
        let drain = match self.0.get_mut(&group.id) {
            Some(known) if !known.gives_way_to(step.now, &new, &state) => return,
            Some(known) if known.id == new.id => known,
            Some(_) | None => self.replace(new, step),
        };
        drain.until = step.now + drain.term;
        if std::mem::replace(&mut drain.state, state).phase != state.phase {
            drain.enter(state.phase, step);
        }
        if state.phase.is_over() {
            drain.close_gate(state.phase != DrainPhase::Finished, step);
        } else if state.phase == DrainPhase::Preparing && !is_same_file {
            drain.send(from, DrainContent::Refusal(Obstacle::OtherFile), step);
        } else if let Some(answer) = drain.grant(step) {
            drain.send(from, answer, step);
        }
    }
}

impl Drain {
    /// Whether a received state is news. Messages may be late, and a group has one drain at a time.
    fn gives_way_to(&self, now: Instant, new: &Self, state: &DrainState) -> bool {
        if new.node == self.node {
            // After a boot, the clock of that host may be behind.
            return now >= self.until
                || (state.sent_at, state.phase) > (self.state.sent_at, self.state.phase);
        }
        self.state.phase.is_over() && (!state.phase.is_over() || state.phase == DrainPhase::Refused)
    }

    fn is_holder(&self, step: &Step<'_>) -> bool {
        step.host.groups().get(&self.group).is_some_and(Group::is_active)
    }

    /// Renews the forwarding if this host is or may become the new holder. Returns the answer.
    fn grant(&mut self, step: &mut Step<'_>) -> Option<DrainContent> {
        let is_holder = self.is_holder(step);
        if self.state.peer.is_some_and(|holder| holder != name_hash(step.host.name())) {
            self.close_gate(true, step);
            return is_holder.then_some(DrainContent::Refusal(Obstacle::MovedOn));
        }
        let links = GroupLinks::of(self.group, step);
        match links.and_then(|links| links.to_forward(step.host, &self.node, &self.state.macs)) {
            Ok(addresses) => {
                // The kernel ends each deadline a ninth early, and the clocks of the hosts differ.
                self.open_gate(self.until + self.term / 4, addresses, step);
                Some(DrainContent::Grant { sent_at: self.state.sent_at, is_holder })
            }
            Err(why) => Some(DrainContent::Refusal(why)),
        }
    }

    /// The old host has been silent for a term, so its gate has closed.
    pub(super) fn give_up(&mut self, sessions: &mut StaleSessions, step: &mut Step<'_>) {
        let is_holder = self.is_holder(step);
        let has_moved = is_holder || self.state.phase == DrainPhase::Draining;
        self.state.seconds_left = 0;
        self.close_gate(true, step);
        self.enter(if has_moved { DrainPhase::Broken } else { DrainPhase::Cancelled }, step);
        if is_holder {
            sessions.check_old_holder(
                step.host,
                step.now,
                self.group,
                step.host.voter_ix(&self.node),
            );
        }
    }
}
