//! The other nodes of a graceful move. Each is ready to pass packets on, until the old host names
//! the new holder. They need nothing but its last state, so their vipd may restart meanwhile.

use std::net::IpAddr;
use std::time::Duration;

use vipd_data::event::Action;
use vipd_data::event::drain::DrainAddress;
use vipd_formats::types::{Instant, VoterIx};
use vipd_formats::wire::peer::drain::{
    DrainContent, DrainDetails, DrainEntry, DrainPhase, DrainState, Obstacle,
};
use vipd_formats::wire::peer::name_hash;
use vipd_formats::wire::test_frame::TestFrame;

use crate::controllers::stale_sessions::StaleSessions;
use crate::group::Group;
use crate::parts::lease::Suspension;

use super::links::{GroupLinks, token};
use super::offloads::LargeReceive;
use super::{Drain, Drains, INTERVAL, Step, group_of};

/// The port of the test frames if no check names one.
const USUAL_PORT: u16 = 443;

/// In which role a node has given up waiting for the old host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GivenUp {
    /// It has reset the clients, so the drain cannot go on.
    AsHolder,
    /// It does not know what has become of the drain.
    AsBystander,
}

impl Drains {
    /// Takes the state of another node's drain, and answers it.
    pub(super) fn follow(
        &mut self,
        from: VoterIx,
        entry: &DrainEntry,
        state: DrainState,
        details: Option<DrainDetails>,
        is_same_file: bool,
        step: &mut Step<'_>,
    ) {
        let Some(group) = group_of(step.host, entry) else { return };
        let new = Drain::new(step.now, step.host, group, entry.id, from);
        let large_receive = if state.phase == DrainPhase::Preparing {
            self.offloads.of(step.now, group, step.out)
        } else {
            LargeReceive::Off
        };

        let drain = match self.latest.get_mut(&group.id) {
            Some(known) if !known.gives_way_to(step.now, &new, &state) => return,
            Some(known) if known.id == new.id => known,
            Some(_) | None => self.replace(new, step),
        };
        if drain.given_up == Some(GivenUp::AsHolder) {
            return drain.send(from, DrainContent::Refusal(Obstacle::Silent), step);
        }

        drain.given_up = None;
        drain.until = step.now + drain.term;
        drain.patience = Suspension::new(step.now);
        drain.details = details.unwrap_or(drain.details);
        if std::mem::replace(&mut drain.state, state).phase != state.phase {
            drain.enter(state.phase, step);
        }
        if state.phase.is_over() {
            drain.close_gate(state.phase != DrainPhase::Finished, step);
        } else if state.phase == DrainPhase::Preparing && !is_same_file {
            drain.send(from, DrainContent::Refusal(Obstacle::OtherFile), step);
        } else if large_receive == LargeReceive::On {
            drain.send(from, DrainContent::Refusal(Obstacle::LargeReceive), step);
        } else if large_receive == LargeReceive::Off
            && let Some(answer) = drain.grant(step)
        {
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
        let is_outdated = self.progress.is_none() && now >= self.until;
        (self.state.phase.is_over() || is_outdated)
            && (!state.phase.is_over() || state.phase == DrainPhase::Refused)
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
        Some(match self.forward(step) {
            Ok(()) => DrainContent::Grant { sent_at: self.state.sent_at, is_holder },
            Err(why) => DrainContent::Refusal(why),
        })
    }

    /// Passes packets on for as long as this node would wait for the old host.
    fn forward(&mut self, step: &mut Step<'_>) -> Result<(), Obstacle> {
        let links = GroupLinks::of(self.group, step)?;
        let addresses = links.to_forward(step.host, &self.node, &self.state.macs)?;
        if self.state.phase == DrainPhase::Preparing {
            self.send_test_frames(&links.to_test(), &addresses, step);
        }

        // The kernel ends each deadline a ninth early, and the clocks of the hosts differ.
        let until = self.until.max(self.patience.ends_at());
        self.open_gate(until + until.since(step.now) / 4, addresses, step);
        Ok(())
    }

    fn send_test_frames(&self, tested: &[IpAddr], addresses: &[DrainAddress], step: &mut Step<'_>) {
        let port = step.host.config().checked_port(&self.group_name).unwrap_or(USUAL_PORT);
        for address in addresses.iter().filter(|address| tested.contains(&address.ip)) {
            let Some(way) = address.forward else { continue };
            let token = token(self.id, step.host.name(), address.ip);
            let frame =
                TestFrame { from: way.from, to: way.to, target: (address.ip, port).into(), token };
            step.out.push(Action::SendTestFrame(way.interface, frame));
        }
    }

    /// Goes on forwarding while the old host is silent, until that has lasted too long.
    pub(super) fn await_old_host(&mut self, sessions: &mut StaleSessions, step: &mut Step<'_>) {
        let has_stopped = self.state.obstacle == Some(Obstacle::Stopped);
        let is_due = self.due.take_if(|at| step.now >= *at).is_some();
        if !is_due || self.state.phase.is_over() {
            return;
        }
        if step.now < self.until && !has_stopped {
            self.due = Some(self.until);
            return;
        }

        let has_moved = self.is_holder(step) || self.state.phase == DrainPhase::Draining;
        let is_time_up =
            step.now >= self.until + Duration::from_secs(self.state.seconds_left.into());
        if has_stopped || !has_moved || is_time_up || self.is_silence_too_long(step) {
            return self.give_up(has_moved, sessions, step);
        }

        self.due = Some(step.now + INTERVAL);
        if !self.gated.is_empty() {
            // This fails only while the interface is missing, and then nothing arrives.
            let _ = self.forward(step);
        }
    }

    fn give_up(&mut self, has_moved: bool, sessions: &mut StaleSessions, step: &mut Step<'_>) {
        let is_holder = self.is_holder(step);
        self.given_up = Some(if is_holder { GivenUp::AsHolder } else { GivenUp::AsBystander });
        self.state.seconds_left = 0;
        self.close_gate(true, step);
        self.enter(if has_moved { DrainPhase::Broken } else { DrainPhase::Cancelled }, step);
        self.due = None;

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
