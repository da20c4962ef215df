//! The old host of a graceful move: it decides each phase of the drain.

use std::net::IpAddr;
use std::time::Duration;

use vipd_data::event::Action;
use vipd_data::event::decisions::Text;
use vipd_data::event::drain::{ConnectionCount, CountRequest};
use vipd_formats::types::{Instant, VoterIx};
use vipd_formats::wire::peer::drain::{DrainContent, DrainPhase, Obstacle};
use vipd_formats::wire::peer::name_hash;

use crate::controllers::stop::Lifecycle;
use crate::group::Group;
use crate::parts::lease::{LONGEST_SUSPENSION, Suspension};

use super::links::GroupLinks;
use super::preparation::Preparation;
use super::{Drain, INTERVAL, Step};

/// How soon the first state is repeated. The first test frames may arrive before this host listens.
const PREPARE_INTERVAL: Duration = Duration::from_millis(20);
/// How long the move may take to come after that.
const READY_LIMIT: Duration = Duration::from_secs(8);
/// A handshake that was half done at the move is complete by then, even if it lost a packet.
const HANDSHAKES: Duration = Duration::from_millis(1500);
/// The pause between two counts grows by this with each connection, like the work for a count.
const PAUSE_PER_CONNECTION: Duration = Duration::from_micros(30);
/// When a count without an answer is requested again.
const COUNT_RETRY: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Progress {
    pub(super) preparation: Preparation,
    limit: Duration,
    ordered_at: Instant,
    /// A shutdown does not wait beyond this.
    pub(super) ends_by: Option<Instant>,
    count_at: Instant,
    /// See [`ConnectionCount::stranded`].
    stranded: u32,
    is_finished: bool,
    /// The connections that were open when the proxy ended.
    lost_with_proxy: Option<u32>,
    pub(super) has_holder_stopped: bool,
    /// When this host sent the last state that the new holder answered as a backup.
    holder_left_at: Option<Instant>,
}

impl Progress {
    pub(super) fn new(now: Instant, seconds: u32, preparation: Preparation) -> Self {
        Self {
            preparation,
            limit: Duration::from_secs(seconds.into()),
            ordered_at: now,
            ends_by: None,
            count_at: now,
            stranded: 0,
            is_finished: false,
            lost_with_proxy: None,
            has_holder_stopped: false,
            holder_left_at: None,
        }
    }

    /// The time of a drain that began at `since` counts from then, or from a later order.
    fn seconds_left(&self, now: Instant, since: Instant) -> u32 {
        let end = since.max(self.ordered_at) + self.limit;
        let left = self.ends_by.map_or(end, |latest| latest.min(end)).since(now);
        u32::try_from(left.as_millis().div_ceil(1000)).unwrap_or(u32::MAX)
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
        let sender = name_hash(&step.host.voter_name(from));
        let is_new_holder = self.state.peer == Some(sender);
        let has_lapsed = step.now >= self.until;
        let Some(progress) = &mut self.progress else { return };
        if self.state.phase.is_over() || sent_at > step.now || (has_lapsed && !is_new_holder) {
            return;
        }

        if self.state.phase == DrainPhase::Draining {
            if is_new_holder && !is_holder {
                progress.holder_left_at = Some(sent_at);
            }
            let serves_again = step.host.groups().get(&self.group).is_some_and(Group::is_active);
            if !is_holder || serves_again || *self.state.peer.get_or_insert(sender) != sender {
                return;
            }
        }

        let Ok(links) = GroupLinks::of(self.group, step) else { return };
        progress.preparation.record_grant(from);
        self.until = self.until.max(sent_at + self.term);
        self.patience = Suspension::new(step.now);
        self.open_gate(self.until, links.to_finish(), step);
    }

    /// An operator has repeated the command, whose time counts from now.
    pub(super) fn set_limit(&mut self, now: Instant, seconds: u32) {
        if let Some(progress) = &mut self.progress
            && self.state.phase == DrainPhase::Draining
        {
            (progress.limit, progress.ordered_at) = (Duration::from_secs(seconds.into()), now);
            self.due = Some(now);
        }
    }

    pub(super) fn on_refusal(&mut self, from: VoterIx, why: Obstacle) {
        let Some(progress) = &mut self.progress else { return };
        let has_reset_clients = matches!(why, Obstacle::MovedOn | Obstacle::Silent);
        if self.state.phase == DrainPhase::Preparing {
            progress.preparation.record_refusal(from, why);
        } else if self.state.phase == DrainPhase::Draining && has_reset_clients {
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
        self.state.connections = count.as_ref().map(|count| count.open);
        if let Some(ConnectionCount { open, stranded, remaining }) = count {
            self.details.remaining = Text::new(&remaining);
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
            self.watch_proxy(step);
            self.state.obstacle = self.state.obstacle.or_else(|| self.obstacle(lifecycle, step));
        }
        while let Some(phase) = self.next_phase(step) {
            if phase.is_over() { self.end(phase, step) } else { self.enter(phase, step) }
        }

        let (phase, mut has_changed, mut serves_again) = (self.state.phase, false, false);
        step.host.with_group(self.group, step.out, |group, out| {
            serves_again = phase == DrainPhase::Draining && group.is_active();
            // A run that ends for a restart has no time to close the sockets. The next one does that
            // when it finds the addresses.
            has_changed = phase.is_over() && group.is_draining() && !lifecycle.is_restarting();
            if has_changed {
                group.end_drain(step.now, out);
            }
        });
        if serves_again || (phase.is_over() && step.now >= self.until) {
            self.close_gate(serves_again, step);
        }

        self.send_if_due(step);
        self.count_if_due(step);
        has_changed
    }

    /// A proxy that is stopping may still finish some connections, so the drain goes on.
    fn watch_proxy(&mut self, step: &Step<'_>) {
        let proxy = step.host.groups().get(&self.group).and_then(|group| group.proxy.as_ref());
        if let Some(progress) = &mut self.progress
            && let Some(open @ 1..) = self.state.connections
            && proxy.is_some_and(|proxy| proxy.down_since().is_some())
        {
            progress.lost_with_proxy.get_or_insert(open);
        }
    }

    /// Why the drain cannot go on.
    fn obstacle(&mut self, lifecycle: &Lifecycle, step: &Step<'_>) -> Option<Obstacle> {
        let Some(group) = step.host.groups().get(&self.group) else {
            return Some(Obstacle::Forbidden);
        };
        let progress = self.progress.as_ref()?;
        let is_allowed =
            group.may_keep_draining() && step.host.config().why_no_drain(&group.config).is_none();
        let is_time_up = group.is_draining() && progress.seconds_left(step.now, self.since) == 0;
        let may_resume = self.state.peer.is_some() && !is_time_up;

        if lifecycle.is_restarting() || lifecycle.is_ending() {
            Some(Obstacle::Stopped)
        } else if step.gate.problem().is_some() {
            Some(Obstacle::NoGate)
        } else if !is_allowed {
            Some(Obstacle::Forbidden)
        } else if progress.has_holder_stopped && !group.may_take_back() {
            Some(Obstacle::HolderStopped)
        } else if progress.is_finished && progress.lost_with_proxy.is_some() {
            Some(Obstacle::ProxyEnded)
        } else if step.now >= self.until && (!may_resume || self.is_silence_too_long(step)) {
            Some(Obstacle::Silent)
        } else {
            None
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
            // Without a lease, the silent holder may still serve, and this host may give way to it.
            let has_holder_left =
                progress.has_holder_stopped || progress.holder_left_at >= Some(group.since());
            (group.is_leased() || has_holder_left || !may_go_on).then_some(DrainPhase::Returned)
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
        let Some(progress) = &self.progress else { return };
        let has_returned = phase == DrainPhase::Returned;
        let cut = if has_returned {
            None
        } else if self.state.obstacle == Some(Obstacle::ProxyEnded) {
            progress.lost_with_proxy
        } else {
            self.state.connections
        };
        self.state.connections = cut.map(|open| open.saturating_add(progress.stranded));
        self.state.seconds_left = 0;

        // Without a holder, only this host can reset its clients. The rest of its term allows that.
        if self.state.obstacle != Some(Obstacle::HolderStopped) {
            self.close_gate(has_returned, step);
        }
        self.enter(phase, step);
    }

    fn send_if_due(&mut self, step: &mut Step<'_>) {
        let Some(progress) = &self.progress else { return };
        if self.due.take_if(|at| step.now >= *at).is_none() {
            return;
        }

        // The end is repeated for as long as another node may wait for a state.
        let phase = self.state.phase;
        let has_moved = phase <= DrainPhase::Returned;
        let repeated_for = if has_moved { self.term.max(LONGEST_SUSPENSION) } else { self.term };
        if phase == DrainPhase::Preparing {
            self.due =
                Some(step.now + step.now.since(self.since).clamp(PREPARE_INTERVAL, INTERVAL));
        } else if !phase.is_over() || step.now < self.since + repeated_for {
            self.due = Some(step.now + INTERVAL);
        }

        if !phase.is_over() {
            let began = if phase == DrainPhase::Draining { self.since } else { step.now };
            self.state.seconds_left = progress.seconds_left(step.now, began);
        }
        if let Ok(links) = GroupLinks::of(self.group, step) {
            self.state.macs = links.macs();
        }
        self.state.sent_at = step.now;
        for to in step.host.others() {
            self.send(to, DrainContent::Details(self.details), step);
            self.send(to, DrainContent::State(self.state), step);
        }
    }

    fn count_if_due(&mut self, step: &mut Step<'_>) {
        let (Some(holder), Some(progress)) = (self.peer(step.host), &mut self.progress) else {
            return;
        };
        // The gate has no drain while this host serves again.
        let is_draining = self.state.phase == DrainPhase::Draining && !self.gated.is_empty();
        if !is_draining || step.now < progress.count_at {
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
