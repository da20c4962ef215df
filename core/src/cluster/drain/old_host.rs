//! The old host of a graceful move: it decides each phase of the drain.

use std::net::IpAddr;
use std::time::Duration;

use crate::model::decisions::name_hash;
use crate::model::drain::{ConnectionCount, CountRequest, forbidden_by_file};
use crate::model::event::Action;
use crate::types::{Instant, VoterIx};
use crate::voting::lifecycle::Lifecycle;
use crate::wire::peer::drain::{DrainContent, DrainOrder, DrainPhase, Obstacle};

use super::links::GroupLinks;
use super::{Drain, Step};

/// How often the state is sent. Everything else that is regular happens at the same moments.
const INTERVAL: Duration = Duration::from_millis(250);
/// How long the successors have to agree, and how long the move may then take to come.
const PREPARE_LIMIT: Duration = Duration::from_secs(2);
const READY_LIMIT: Duration = Duration::from_secs(8);
/// A handshake that was half done at the move is complete by then, even if it lost a packet.
const HANDSHAKES: Duration = Duration::from_millis(1500);
/// The pause between two counts grows by this with each connection, like the work for a count.
const PAUSE_PER_CONNECTION: Duration = Duration::from_micros(30);
/// When a count without an answer is requested again.
const COUNT_RETRY: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Progress {
    /// Its successors are those that have not agreed yet.
    order: DrainOrder,
    ordered_at: Instant,
    pub(super) send_at: Option<Instant>,
    count_at: Instant,
    /// See [`ConnectionCount::stranded`].
    stranded: u32,
    is_finished: bool,
}

impl Progress {
    pub(super) fn new(now: Instant, order: DrainOrder) -> Self {
        Self {
            order,
            ordered_at: now,
            send_at: Some(now),
            count_at: now,
            stranded: 0,
            is_finished: false,
        }
    }

    /// The time of a drain that began at `since` counts from then, or from a later order.
    fn seconds_left(&self, now: Instant, since: Instant) -> u32 {
        let passed = now.since(since.max(self.ordered_at)).as_secs();
        self.order.seconds.saturating_sub(u32::try_from(passed).unwrap_or(u32::MAX))
    }
}

impl Drain {
    pub(super) fn on_grant(
        &mut self,
        from: VoterIx,
        sent_at: Instant,
        is_holder: bool,
        step: &mut Step<'_>,
    ) {
        if self.state.phase.is_over() || step.now >= self.until || sent_at > step.now {
            return;
        }
        if self.state.phase == DrainPhase::Draining {
            let sender = name_hash(&step.host.voter_name(from));
            if !is_holder || *self.state.peer.get_or_insert(sender) != sender {
                return;
            }
        }
        let Ok(links) = GroupLinks::of(self.group, step) else { return };
        self.until = self.until.max(sent_at + self.term);
        self.open_gate(self.until, links.to_finish(), step);
        let Some(Progress { order, .. }) = &mut self.progress else { return };
        order.successors = order.successors.without(from);
        if self.state.phase == DrainPhase::Preparing && order.successors.count() == 0 {
            self.enter(DrainPhase::Ready, step);
        }
    }

    /// An operator has repeated the command, whose time counts from now.
    pub(super) fn set_limit(&mut self, now: Instant, seconds: u32) {
        if let Some(progress) =
            self.progress.as_mut().filter(|_| self.state.phase == DrainPhase::Draining)
        {
            (progress.order.seconds, progress.ordered_at, progress.send_at) =
                (seconds, now, Some(now));
        }
    }

    pub(super) fn on_refusal(&mut self, from: VoterIx, why: Obstacle, step: &mut Step<'_>) {
        let is_needed = self.progress.as_ref().is_some_and(|own| own.order.successors.has(from));
        if self.state.phase == DrainPhase::Preparing && is_needed {
            self.refuse(from, why, step);
        } else if self.state.phase == DrainPhase::Draining && why == Obstacle::MovedOn {
            self.state.obstacle = Some(why);
        }
    }

    pub(super) fn refuse(&mut self, node: VoterIx, why: Obstacle, step: &mut Step<'_>) {
        self.state.peer = Some(name_hash(&step.host.voter_name(node)));
        self.state.obstacle = Some(why);
        self.end(DrainPhase::Refused, step);
    }

    pub(super) fn on_count(
        &mut self,
        now: Instant,
        asked_at: Instant,
        count: Option<ConnectionCount>,
    ) {
        let Some(progress) = &mut self.progress else { return };
        if self.state.phase != DrainPhase::Draining || asked_at < self.since {
            return;
        }
        self.state.connections = count.map(|count| count.open);
        if let Some(ConnectionCount { open, stranded }) = count {
            progress.count_at = now + INTERVAL + PAUSE_PER_CONNECTION * open;
            progress.stranded = progress.stranded.max(stranded);
            progress.is_finished = open == 0 && asked_at >= self.since + HANDSHAKES;
        }
    }

    /// Goes to the next phase and sends the state, as far as that is due. Returns whether the group
    /// has changed.
    pub(super) fn advance(&mut self, lifecycle: &Lifecycle, step: &mut Step<'_>) -> bool {
        if self.state.phase == DrainPhase::Preparing {
            self.check_preparation(step);
        }
        if !self.state.phase.is_over() {
            self.state.obstacle = self.state.obstacle.or_else(|| self.obstacle(lifecycle, step));
        }
        while let Some(phase) = self.next_phase(step) {
            if phase.is_over() { self.end(phase, step) } else { self.enter(phase, step) }
        }
        let (phase, mut has_changed) = (self.state.phase, false);
        step.host.with_group(self.group, step.out, |group, out| {
            group.may_drain = phase == DrainPhase::Ready;
            // A run that ends for a restart has no time to close the sockets. The next one does that
            // when it finds the addresses.
            has_changed = phase.is_over() && group.is_draining() && !lifecycle.is_restarting();
            if has_changed {
                group.end_drain(step.now, out);
            }
        });
        self.send_if_due(step);
        self.count_if_due(step);
        has_changed
    }

    fn check_preparation(&mut self, step: &mut Step<'_>) {
        let missing = self.progress.as_ref().and_then(|own| own.order.successors.iter().next());
        if let Err(why) = GroupLinks::of(self.group, step) {
            self.refuse(step.host.me(), why, step);
        } else if let Some(node) = missing.filter(|_| step.now >= self.since + PREPARE_LIMIT) {
            self.refuse(node, Obstacle::Silent, step);
        }
    }

    /// Why the drain cannot go on.
    fn obstacle(&self, lifecycle: &Lifecycle, step: &Step<'_>) -> Option<Obstacle> {
        let is_allowed = step.host.groups().get(&self.group).is_some_and(|group| {
            group.may_keep_draining()
                && forbidden_by_file(step.host.config(), &group.config).is_none()
        });
        if lifecycle.is_restarting() || lifecycle.is_ending() {
            Some(Obstacle::Stopped)
        } else if step.gate.problem().is_some() {
            Some(Obstacle::NoGate)
        } else if !is_allowed {
            Some(Obstacle::Forbidden)
        } else {
            (step.now >= self.until).then_some(Obstacle::Silent)
        }
    }

    fn next_phase(&self, step: &Step<'_>) -> Option<DrainPhase> {
        let progress = self.progress.as_ref().filter(|_| !self.state.phase.is_over())?;
        let Some(group) = step.host.groups().get(&self.group) else {
            return Some(DrainPhase::Broken);
        };
        let may_go_on = self.state.obstacle.is_none();
        let age = step.now.since(self.since);
        if self.state.phase != DrainPhase::Draining {
            if group.is_draining() {
                return Some(DrainPhase::Draining);
            }
            let waits = may_go_on && group.is_active() && age < READY_LIMIT;
            return (!waits).then_some(DrainPhase::Cancelled);
        }
        if group.is_active() {
            Some(DrainPhase::Returned)
        } else if !may_go_on || !group.is_draining() {
            Some(DrainPhase::Broken)
        } else if progress.is_finished {
            Some(DrainPhase::Finished)
        } else {
            // Without a new holder, the drain must not count as a success.
            (progress.seconds_left(step.now, self.since) == 0 && self.state.peer.is_some())
                .then_some(DrainPhase::TimeUp)
        }
    }

    fn end(&mut self, phase: DrainPhase, step: &mut Step<'_>) {
        let has_returned = phase == DrainPhase::Returned;
        let stranded = self.progress.as_ref().map_or(0, |progress| progress.stranded);
        let cut = self.state.connections.filter(|_| !has_returned);
        self.state.connections = cut.map(|open| open.saturating_add(stranded));
        self.state.seconds_left = 0;
        self.close_gate(has_returned, step);
        self.enter(phase, step);
    }

    fn send_if_due(&mut self, step: &mut Step<'_>) {
        let Some(progress) = &mut self.progress else { return };
        if progress.send_at.take_if(|at| step.now >= *at).is_none() {
            return;
        }
        let age = step.now.since(self.since);
        // The end is repeated for as long as another node may wait for a state.
        if !self.state.phase.is_over() || age < self.term {
            progress.send_at = Some(step.now + INTERVAL);
        }
        if self.state.phase == DrainPhase::Draining {
            self.state.seconds_left = progress.seconds_left(step.now, self.since);
        } else if !self.state.phase.is_over() {
            self.state.seconds_left = progress.order.seconds;
        }
        if let Ok(links) = GroupLinks::of(self.group, step) {
            self.state.macs = links.macs();
        }
        self.state.sent_at = step.now;
        for to in step.host.others() {
            self.send(to, DrainContent::State(self.state), step);
        }
    }

    fn count_if_due(&mut self, step: &mut Step<'_>) {
        let (Some(holder), Some(progress)) = (self.peer(step.host), &mut self.progress) else {
            return;
        };
        if self.state.phase != DrainPhase::Draining || step.now < progress.count_at {
            return;
        }
        progress.count_at = step.now + COUNT_RETRY;
        let own = [holder.address].into_iter().chain(holder.address6.map(IpAddr::V6));
        step.out.push(Action::CountConnections(CountRequest {
            group: self.group,
            at: step.now,
            addresses: self.gated.clone(),
            holder: own.chain(holder.paths.iter().copied()).collect(),
        }));
    }
}
