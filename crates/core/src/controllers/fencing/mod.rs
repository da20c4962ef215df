//! Which nodes are fenced, and what follows: connects the lease, the groups and the fence devices.

mod answers;
mod memory;
pub(crate) mod self_fence;
pub mod steps;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use vipd_data::event::fencing::{FenceEffect, FenceReason, Phase, fence_phase};
use vipd_data::event::{Action, Contact, FenceEvent, NodePower, Power};
use vipd_data::message::{self, Confirmation};
use vipd_data::status::rank::Rank;
use vipd_data::status::reason::Reason;
use vipd_data::status::{Condition, DeviceStatus, FencingStatus};
use vipd_formats::config::{Config, Device, POWER_TIMEOUT, Safety, Subject, When};
use vipd_formats::types::{DeviceIx, FilePlace, Instant, Priority, VoterIx, Voters};
use vipd_formats::wire::peer::decisions::Text;
use vipd_formats::wire::peer::{Entry, Message, Payload};

use crate::controllers::lease::loan::Loan;
use crate::group::Group;
use crate::host::Host;
use crate::parts::lease::{Candidate, Lease, LeaseKey, Verdict};
use crate::parts::vrrp::anomalies::STREAK_GAP;

use steps::{FenceInput, FenceRequest, PowerPoll, Target, Trust, Turns, sole_supplies};

/// The time that a node with a stuck address or proxy has to recover or reset itself.
const STUCK_DELAY: Duration = Duration::from_secs(1);
/// Added to the time after which a lost node's watchdog resets it, as the clocks of two hosts
/// differ.
const MARGIN: Duration = Duration::from_secs(1);
/// How long this node must reach a majority before it fences anybody. The sessions with the
/// remaining nodes are set up within two seconds.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// How long an operator's confirmation waits for those about the other silent hosts.
const OPERATOR_CONFIRMATION: Duration = Duration::from_mins(2);
/// How long the answers of the devices count. The hosts that run need a moment to agree.
const DEVICE_CONFIRMATION: Duration = Duration::from_secs(2);

/// One use of a device.
#[derive(Clone, Copy, Debug)]
struct Run {
    node: VoterIx,
    device: DeviceIx,
    power: Power,
    began: Instant,
    /// Whether a later run has begun. Then the answer only tells what to advise an operator.
    is_overtaken: bool,
}

impl Run {
    fn new(node: VoterIx, device: DeviceIx, power: Power, began: Instant) -> Self {
        Self { node, device, power, began, is_overtaken: false }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Fencing {
    poll: PowerPoll,
    targets: BTreeMap<VoterIx, Target>,
    trust: BTreeMap<VoterIx, Trust>,
    /// The devices whose last answer was that their silent node has power.
    powered: BTreeSet<(VoterIx, DeviceIx)>,
    /// The devices in use, by run number.
    runs: BTreeMap<u64, Run>,
    /// What is stored about the power of the nodes.
    saved: Vec<NodePower>,
    /// Only for two nodes: what this boot knows of the other one.
    contact: Option<Contact>,
    last_run: u64,
    /// Nodes that an operator ordered to be fenced.
    orders: BTreeSet<VoterIx>,
    /// When another node last reported that the node is off.
    reported_off: BTreeMap<VoterIx, Instant>,
    /// Since when a majority of the voters, which hear each other, have not heard the node. Of two
    /// nodes, since when this one has not heard the other, and the length of the turns, as both knew
    /// it then.
    silent_since: BTreeMap<VoterIx, (Instant, Duration)>,
    /// How long a device may take to switch another node off; `None` until that is known.
    device_time: Option<Duration>,
    /// Only for two nodes: how long the turns must be for the devices of the other one.
    peer_turn: Duration,
    /// The next deadline.
    due: Option<Instant>,
    /// When to ask again for the permission to fence.
    fence_lease_due: Option<Instant>,
    /// The time of the last update. After a long gap this node knows nothing about the others.
    updated_at: Instant,
    /// Since when this node has been running without a gap and has reached a majority.
    stable_since: Option<Instant>,
}

impl Fencing {
    pub(crate) fn deadline(&self, host: &Host) -> Option<Instant> {
        self.due.into_iter().chain(host.lease().and(self.fence_lease_due)).min()
    }

    pub(crate) fn phase(&self, node: VoterIx) -> Option<&Phase> {
        self.targets.get(&node).map(Target::phase)
    }

    /// Takes an order of an operator, or the answer of a device. Returns what follows for which node.
    pub(crate) fn on_event(
        &mut self,
        host: &mut Host,
        now: Instant,
        event: &FenceEvent,
        out: &mut Vec<Action>,
    ) -> Option<(VoterIx, Vec<FenceEffect>)> {
        let action = host.config().fencing.action;
        match *event {
            FenceEvent::Order(node) => {
                if !devices(host, node).is_empty() && node != host.me() {
                    self.orders.insert(node);
                }
                None
            }
            FenceEvent::Confirm(node) => {
                self.confirm_off(host, now, node, Confirmation::Plain, out);
                None
            }
            FenceEvent::Overrule(node) => {
                self.confirm_off(host, now, node, Confirmation::Overruling, out);
                None
            }
            FenceEvent::DeviceTime(time) => {
                self.device_time = Some(time);
                None
            }
            FenceEvent::DeviceChecked { ref node, device, asked, is_on } => {
                let node = host.node_ix(Some(node))?;
                self.take_answer(host, now, (node, device), (!is_on).then_some(asked), out);
                None
            }
            FenceEvent::DeviceFinished { run, ref result } => {
                let result = self.believed_result(host, now, run, result.clone(), out);
                self.finish_run(run, |target, used, effects| {
                    target.device_finished(now, used, result, action, effects);
                })
            }
            FenceEvent::PowerReported { run, off, on } => {
                self.record_power(run, on);
                let is_overtaken = self.runs.get(&run).is_some_and(|run| run.is_overtaken);
                let off = off && !is_overtaken && self.believes_off(host, now, run, out);
                if off && let Some(nodes) = self.poll.reported_off(run) {
                    all_silent_nodes_are_off(host, now, nodes, out);
                }
                self.finish_run(run, |target, _, effects| target.power_reported(now, off, effects))
            }
            FenceEvent::CutOff { run, ref text } => self.finish_run(run, |target, _, effects| {
                target.host_cut_off(now, text, action, effects);
            }),
        }
    }

    fn finish_run(
        &mut self,
        run: u64,
        act: impl FnOnce(&mut Target, (DeviceIx, Power), &mut Vec<FenceEffect>),
    ) -> Option<(VoterIx, Vec<FenceEffect>)> {
        let Run { node, device, power, .. } = self.runs.remove(&run)?;
        let mut effects = Vec::new();
        if let Some(target) = self.targets.get_mut(&node) {
            act(target, (device, power), &mut effects);
        }
        Some((node, effects))
    }

    /// Applies the node numbers of a new configuration.
    pub(crate) fn renumber(&mut self, host: &Host, was: &Config) {
        let place = |node| host.config().renumber(was, node);
        let Fencing {
            targets, trust, runs, orders, reported_off, silent_since, poll, powered, ..
        } = self;
        silent_since.clear();
        let old = std::mem::take(reported_off);
        reported_off.extend(old.into_iter().filter_map(|(node, at)| Some((place(node)?, at))));
        *poll = PowerPoll::default();
        powered.clear();
        let old = std::mem::take(targets);
        targets.extend(old.into_iter().filter_map(|(node, target)| Some((place(node)?, target))));
        let old = std::mem::take(trust);
        trust.extend(old.into_iter().filter_map(|(node, trust)| Some((place(node)?, trust))));
        runs.retain(|_, run| place(run.node).inspect(|node| run.node = *node).is_some());
        *orders = std::mem::take(orders).into_iter().filter_map(place).collect();
    }

    /// An operator confirms that a node is off. Refused if the node is heard.
    fn confirm_off(
        &mut self,
        host: &mut Host,
        now: Instant,
        node: VoterIx,
        kind: Confirmation,
        out: &mut Vec<Action>,
    ) {
        if node == VoterIx::UNKNOWN {
            host.with_lease(out, |lease, out| {
                lease.end_loan();
                out.push(Action::SaveLoan(None));
            });
            return;
        }
        let name = host.voter_name(node);
        if node == host.me() || is_heard(host, now, node) {
            out.push(Action::note(now, message::Fencing::ConfirmationRefused.of(&name)));
            return;
        }
        let mut grants = unresolved_grants(host, now, node);
        grants.extend(loans_to(host, now, node));
        self.targets.entry(node).or_default().confirm(now);
        out.push(Action::note(now, message::Fencing::Confirmed(kind).of(&name)));
        let entry = Entry::general(Payload::ConfirmedOff { node });
        let others = host.others().filter(|to| *to != node && host.lease().is_some());
        out.extend(others.map(|to| Action::Send { to, entry }));
        host.with_lease(out, |lease, out| {
            lease.record_fenced(now, node, &grants, out);
            lease.confirm_off(now, node, OPERATOR_CONFIRMATION);
        });
    }

    /// Asks the devices whether all silent hosts are off, if that would restore the service. Only
    /// `lease+fence` keeps those hosts from serving if they return and do not hear this one. For other
    /// groups an operator must accept that risk.
    fn poll_power(&mut self, host: &Host, now: Instant, out: &mut Vec<Action>) {
        let Some(lease) = host.lease() else { return };
        let silent = || lease.silent_voters(now);
        let is_needed = lease.is_settled()
            && lease.needs_confirmation(now)
            && !host.is_in_maintenance()
            && host.config().groups.iter().all(|group| group.safety != Safety::Lease)
            && silent().all(|node| sole_supplies(devices(host, node)).next().is_some());
        if !self.poll.begin_round(now, is_needed) {
            return;
        }
        let devices = |node| sole_supplies(devices(host, node)).map(move |device| (node, device));
        for (node, device) in silent().flat_map(devices).collect::<Vec<_>>() {
            self.use_device(host, Run::new(node, device, Power::Query, now), out);
            self.poll.asked(self.last_run, node);
        }
    }

    /// Begins the update after an event. Returns the nodes for [`Fencing::update_target`]; `None` if
    /// no node can be fenced or was confirmed off.
    pub(crate) fn begin_update(
        &mut self,
        host: &Host,
        now: Instant,
        out: &mut Vec<Action>,
    ) -> Option<Voters> {
        if self.targets.is_empty() && !host.config().can_fence() {
            (self.due, self.fence_lease_due) = (None, None);
            return None;
        }
        self.update_reachability(host, now);
        self.poll_power(host, now, out);
        let nodes = Voters::first(host.config().nodes.len());
        self.targets.retain(|node, _| nodes.has(*node));
        Some(nodes.iter().filter(|node| *node != host.me()).collect())
    }

    pub(crate) fn update_deadlines(&mut self, host: &Host, now: Instant) {
        let nodes = Voters::first(host.config().nodes.len());
        let resets = self.targets.keys().filter_map(|node| self.reset_by(host, *node));
        let targets = self.targets.values().flat_map(Target::deadlines);
        self.due = targets.chain(resets).filter(|at| *at > now).min();
        let group_leases = nodes.iter().filter_map(|n| host.lease()?.due(now, LeaseKey::Fence(n)));
        self.fence_lease_due = group_leases.min();
    }

    /// Updates since when this node has been running without a gap and has reached a majority. Of
    /// two nodes, running without a gap is enough.
    fn update_reachability(&mut self, host: &Host, now: Instant) {
        let Some(lease) = host.lease() else { return };
        let slept = now.since(self.updated_at) > lease.silence_limit() / 2;
        self.updated_at = now;
        let sees = lease.is_pair() || lease.reaches_majority(now);
        let stable_since = self.stable_since.filter(|_| !slept);
        self.stable_since = sees.then_some(stable_since.unwrap_or(now));
    }

    /// Updates since when nobody hears a node. Any gap restarts the time, as voters that were out
    /// of reach may have heard the node.
    fn update_silence(&mut self, host: &Host, now: Instant, node: VoterIx) {
        let lost = host.lease().is_some_and(|lease| {
            let majority = lease.is_pair() || lease.reaches_majority(now);
            majority && lease.is_gone(now, node)
        });
        if lost {
            let turn = self.turn(host, node);
            self.silent_since.entry(node).or_insert((now, turn));
        } else {
            self.silent_since.remove(&node);
        }
        self.update_contact(host, node);
    }

    /// How long the turns of two nodes must be for the devices that this one uses.
    fn own_turn(&self, host: &Host) -> Duration {
        host.config().fencing.turn(self.device_time.unwrap_or(POWER_TIMEOUT))
    }

    /// Tells the other one of two nodes how long the turns must be.
    pub(crate) fn turn_entry(&self, host: &Host) -> Option<Payload> {
        let is_pair = host.lease().is_some_and(Lease::is_pair);
        is_pair.then(|| Payload::FencingTurn { length: self.own_turn(host) })
    }

    /// When this node may next use the devices of a lost node. Only two nodes take turns: otherwise
    /// a majority decides which node fences.
    fn next_turn(&self, host: &Host, now: Instant, node: VoterIx) -> Instant {
        let lease = host.lease().filter(|lease| lease.is_pair());
        let Some((lease, (since, turn))) = lease.zip(self.silent_since.get(&node)) else {
            return now;
        };
        let turns = Turns {
            first: host.me() < node,
            serves: holds_strict_group(host, now),
            other_may_serve: lease.may_serve(now, node),
            fit: host.groups().values().filter(|g| g.is_leased()).any(Group::is_fit),
        };
        turns.next(now, *since + host.config().fencing.wait, *turn)
    }

    /// The time at which the watchdog of a lost node has reset it, if the node announced one.
    pub(crate) fn reset_by(&self, host: &Host, node: VoterIx) -> Option<Instant> {
        let lost = host.lease()?.peers().get(node.index())?;
        let (since, _) = *self.silent_since.get(&node)?;
        Some(since + lost.head()?.watchdog? + MARGIN)
    }

    /// Decides the next step for one node.
    pub(crate) fn update_target(
        &mut self,
        host: &mut Host,
        now: Instant,
        node: VoterIx,
        out: &mut Vec<Action>,
    ) -> Vec<FenceEffect> {
        self.update_silence(host, now, node);
        self.update_trust(host, now, node, out);
        self.update_cutting(host, node, out);
        let known = self.targets.contains_key(&node);
        if !self.can_be_fenced(host, node) && !known {
            return Vec::new();
        }
        let request = self.fence_request(host, now, node);
        if request.is_none() && !known {
            return Vec::new();
        }
        let may_fence = self.may_fence(host, now, node, request.as_ref(), out);
        let is_lost = request.as_ref().is_some_and(|request| request.why == FenceReason::Lost);
        let turn = if is_lost { self.next_turn(host, now, node) } else { now };
        let mut target = self.targets.remove(&node).unwrap_or_default();
        let fencing = &host.config().fencing;
        let input = FenceInput {
            request,
            heard: host.lease().and_then(|lease| lease.heard_at(node)),
            may_boot: !is_heard(host, now, node)
                && host
                    .lease()
                    .is_none_or(|lease| !lease.unresolved_nodes(now).contains_key(&node)),
            is_fenced_elsewhere: fencer(host, now, node).is_some(),
            may_fence,
            devices: devices(host, node),
            action: fencing.action,
            limit: fencing.limit,
            reset_by: self.reset_by(host, node),
            turn,
        };
        let mut effects = Vec::new();
        target.step(now, &input, &mut effects);
        self.targets.insert(node, target);
        effects
    }

    /// Whether this node may fence `node` now. Normally it needs the fencing lease of that node,
    /// which a majority grants. Without a majority an operator's order is enough. Each of two nodes
    /// may fence the other if it has heard it since its boot; otherwise both would fence each other again
    /// and again.
    fn may_fence(
        &mut self,
        host: &mut Host,
        now: Instant,
        node: VoterIx,
        request: Option<&FenceRequest>,
        out: &mut Vec<Action>,
    ) -> bool {
        let Some(lease) = host.lease() else { return true };
        let is_ordered = request.is_some_and(|request| request.why == FenceReason::Ordered);
        if lease.is_pair() {
            let target = self.targets.get(&node);
            let must_switch_on = target.is_some_and(Target::must_switch_on);
            return is_ordered || must_switch_on && request.is_none() || self.has_heard(host, node);
        }
        let target = self.targets.get(&node);
        let repeats = request.is_none() && target.is_some_and(Target::repeats_switching_on);
        let alone = !lease.reaches_majority(now) && (is_ordered || repeats);
        let group_lease = LeaseKey::Fence(node);
        let candidate = Candidate {
            able: target.is_some_and(Target::needs_permission) && !alone,
            keeps: target.is_some_and(Target::is_device_in_use) || self.is_cutting(node),
            // The first node of the file is preferred.
            rank: Rank::new(Priority(u8::MAX - host.me().0), 0),
            ..Candidate::NONE
        };
        let decide = |lease: &mut Lease, out: &mut Vec<Action>| {
            lease.decide(now, group_lease, candidate, out)
        };
        let won = host.with_lease(out, decide).flatten() == Some(Verdict::Won);
        alone
            || won
            || host
                .lease()
                .is_some_and(|l| candidate.keeps && l.held_until(now, group_lease).is_some())
    }

    // ---- reasons to fence ----

    fn fence_request(&self, host: &Host, now: Instant, node: VoterIx) -> Option<FenceRequest> {
        let request = |why, delay| {
            Some(FenceRequest { why, delay, grants: unresolved_grants(host, now, node) })
        };
        if self.orders.contains(&node) {
            return request(FenceReason::Ordered, Duration::ZERO);
        }
        if host.is_in_maintenance() {
            return None;
        }
        let when = &host.config().fencing.when;
        if !self.can_be_fenced(host, node) || !self.has_settled(host, now, node) {
            return None;
        }
        if let Some(delay) =
            self.delay_for_lost(host, now, node).filter(|_| when.contains(&When::LostHolder))
        {
            return request(FenceReason::Lost, delay);
        }
        if self.was_just_off(host, now, node) {
            return None;
        }
        if when.contains(&When::Rival) && is_rival(host, now, node) {
            return request(FenceReason::Rival, Duration::ZERO);
        }
        if when.contains(&When::Stuck) && reports_stuck(host, now, node) {
            return request(FenceReason::Stuck, STUCK_DELAY);
        }
        None
    }

    /// Whether the node's last report and adverts may be from before another node switched it off.
    /// They are no reason to cut its power again.
    fn was_just_off(&self, host: &Host, now: Instant, node: VoterIx) -> bool {
        let off = self.reported_off.get(&node).zip(host.lease());
        off.is_some_and(|(at, lease)| now <= *at + lease.silence_limit().max(STREAK_GAP))
    }

    /// Whether this node has been up long enough to judge another one. A node that has only just
    /// started or lost its network fences nobody.
    fn has_settled(&self, host: &Host, now: Instant, node: VoterIx) -> bool {
        let Some(lease) = host.lease() else { return false };
        let Some(stable_since) = self.stable_since else { return false };
        if lease.is_pair() {
            return now >= stable_since + lease.silence_limit();
        }
        let waited = now >= host.started() + host.config().fencing.startup_wait;
        (waited || lease.was_heard(node)) && now >= stable_since + SETTLE_TIME
    }

    /// How long this node waits before it fences a silent node. `None` if there is no need: a voter
    /// hears the node, it was stopped, or it does not prevent a takeover.
    fn delay_for_lost(&self, host: &Host, now: Instant, node: VoterIx) -> Option<Duration> {
        let lease = host.lease()?;
        if !lease.is_gone(now, node) || lease.is_fenced(node) {
            return None;
        }
        if !lease.is_pair() {
            let suspect = lease.unresolved_nodes(now).contains_key(&node);
            let wait = host.config().fencing.wait + random_delay(host);
            return (suspect && is_blocked(host, now)).then_some(wait);
        }
        let serves = holds_strict_group(host, now);
        if network_check_fails(host) || !(serves || is_blocked(host, now)) {
            return None;
        }
        if !self.has_heard(host, node) {
            // It is not fenced, but its devices are asked whether it has power.
            return (!serves).then_some(Duration::ZERO);
        }
        if serves && self.contact.is_some_and(|contact| contact.was_off) {
            // An earlier run has fenced it, and it may still be booting.
            return None;
        }
        Some(self.next_turn(host, now, node).since(now))
    }

    /// Whether a device can cut the node's power, or its own watchdog resets it.
    fn can_be_fenced(&self, host: &Host, node: VoterIx) -> bool {
        !devices(host, node).is_empty() || self.reset_by(host, node).is_some()
    }

    // ---- effects ----

    pub(crate) fn apply(
        &mut self,
        host: &mut Host,
        now: Instant,
        node: VoterIx,
        effect: &FenceEffect,
        out: &mut Vec<Action>,
    ) {
        let run = |device, power| Run::new(node, device, power, now);
        match effect {
            FenceEffect::Off(device) => {
                self.use_device(host, run(*device, Power::Off), out);
                self.update_cutting(host, node, out);
            }
            FenceEffect::On(device) => self.use_device(host, run(*device, Power::On), out),
            FenceEffect::QueryPower(device) => {
                self.use_device(host, run(*device, Power::Query), out);
            }
            FenceEffect::Down { grants, .. } => {
                self.orders.remove(&node);
                host.with_lease(out, |lease, out| {
                    lease.record_fenced(now, node, grants, out);
                });
            }
            FenceEffect::Failed { .. } | FenceEffect::Limited(_) => {
                self.orders.remove(&node);
            }
            FenceEffect::Started(_)
            | FenceEffect::Cancelled(_)
            | FenceEffect::Returned
            | FenceEffect::StaysOff(_)
            | FenceEffect::SwitchedOn => {}
        }
    }

    /// Whether an agent is switching a node off. It goes on even if the fencing has ended otherwise.
    fn is_cutting(&self, node: VoterIx) -> bool {
        self.runs.values().any(|run| run.node == node && run.power == Power::Off)
    }

    fn update_cutting(&self, host: &mut Host, node: VoterIx, out: &mut Vec<Action>) {
        host.with_lease(out, |lease, _| lease.set_cutting(node, self.is_cutting(node)));
    }

    fn use_device(&mut self, host: &Host, new: Run, out: &mut Vec<Action>) {
        self.last_run += 1;
        let (run, Run { node, device, power, .. }) = (self.last_run, new);
        // The result of an earlier run proves nothing once the node is switched off or asked again.
        if power == Power::Off {
            self.runs.retain(|_, known| known.node != node || known.power == Power::Query);
        }
        for known in self.runs.values_mut().filter(|known| known.node == node) {
            let is_asked_again = (known.device, known.power) == (device, power);
            known.is_overtaken |= power == Power::Off || power == Power::Query && is_asked_again;
        }
        self.runs.insert(run, new);
        let pair = host.lease().is_some_and(Lease::is_pair);
        let check_gateway = pair && !self.orders.contains(&node);
        out.push(Action::Fence { run, node, device, power, check_gateway });
    }

    /// Reports what other nodes say about fencing.
    pub(crate) fn receive(
        &mut self,
        host: &Host,
        now: Instant,
        from: VoterIx,
        message: &Message,
        out: &mut Vec<Action>,
    ) {
        let mut fenced = BTreeSet::new();
        for entry in &message.entries {
            if let Payload::FencingTurn { length } = entry.payload {
                self.peer_turn = length;
            }
            if let Payload::ConfirmedOff { node } = entry.payload
                && let Some(target) = self.shared_target(host, node)
            {
                target.leave_off(now);
            }
            if let Payload::PowerGoal { node, goal } = entry.payload
                && let Some(target) = self.shared_target(host, node)
            {
                target.adopt_goal(now, goal);
            }
            if let Payload::Fenced { node, id } = entry.payload
                && host.lease().is_some_and(|lease| !lease.has_proof(node, id))
            {
                fenced.insert(node);
            }
            if entry.payload == Payload::Stopped
                && host.lease().is_some_and(|l| l.is_alive(now, from))
            {
                out.push(Action::note(now, message::Fencing::Stopped.of(&host.voter_name(from))));
            }
            if let Payload::FencingNote { node, text } = entry.payload {
                let told =
                    message::Fencing::Told { by: &host.voter_name(from), text: text.as_str() };
                out.push(Action::note(now, told.of(&host.voter_name(node))));
            }
        }
        for node in fenced {
            self.reported_off.insert(node, now);
            // An order that waits for the permission is carried out by that.
            if !self.targets.get(&node).is_some_and(Target::is_device_in_use) {
                self.orders.remove(&node);
            }
            let heard = message::Fencing::HeardOff { by: &host.voter_name(from) };
            out.push(Action::note(now, heard.of(&host.voter_name(node))));
        }
    }

    /// The problems with the fencing of other nodes, and the command that resolves each.
    pub(crate) fn conditions(&self, host: &Host, now: Instant) -> Vec<Condition> {
        let mut all = Vec::new();
        for (node, target) in &self.targets {
            let name = host.voter_name(*node);
            if let Phase::Fencing { why: FenceReason::Lost, began, .. } = target.phase()
                && is_heard(host, now, *node)
            {
                all.push(Condition::new(*began, message::Fencing::ReturnedTooLate.of(&name)));
                continue;
            }
            all.extend(message::fence_phase(now, &name, target.phase(), self.confirmation(*node)));
        }
        all.extend(self.broken_devices(host));
        all
    }

    /// The state of each node that can be fenced or may hold a group.
    pub(crate) fn status(&self, host: &Host, loan: &Loan, now: Instant) -> Vec<FencingStatus> {
        let strict = host.config().groups.iter().any(|g| g.safety == Safety::LeaseFence);
        let nodes = VoterIx::all().zip(&host.config().nodes).filter(|(node, config)| {
            // The borrower of a vote can be confirmed off, too.
            let borrows = || !loans_to(host, now, *node).is_empty();
            let matters = strict || !config.fence.is_empty() || borrows();
            *node != host.me() && matters
        });
        let idle = Target::default();
        nodes
            .map(|(node, config)| {
                let target = self.targets.get(&node).unwrap_or(&idle);
                let phase = target.phase();
                let (state, since, why, text) = fence_phase(phase);
                let (next, device) = match phase {
                    Phase::Failed { again, .. } => (Some(*again), None),
                    Phase::Delayed { until, .. } => (Some(*until), None),
                    Phase::Fencing { device, .. } => (None, config.fence.get(device.index())),
                    Phase::Idle
                    | Phase::Asking { .. }
                    | Phase::Down { .. }
                    | Phase::Limited { .. } => (None, None),
                };
                let devices = config.fence.iter().map(|d| DeviceStatus {
                    level: d.level,
                    agent: d.agent.clone(),
                    answer: None,
                });
                FencingStatus {
                    node: config.name.clone(),
                    place: node,
                    heard: is_heard(host, now, node),
                    state: state.into(),
                    why,
                    since,
                    switched_on: target.switched_on_at(),
                    text,
                    next,
                    agent: device.map(|d| d.agent.clone()),
                    devices: devices.collect(),
                }
            })
            .chain(unnamed_borrower(host, loan))
            .collect()
    }
}

/// Two nodes do not hear each other, and this one does not reach its gateway either. So it can
/// serve nobody, and releases its groups for the other node.
pub(crate) fn release_if_cut_off(
    host: &mut Host,
    now: Instant,
    node: VoterIx,
    text: &str,
    out: &mut Vec<Action>,
) {
    if is_heard(host, now, node) {
        return;
    }
    let why = Reason::CutOff(format!("{} is not heard, and {text}", host.voter_name(node)));
    host.each_group(out, |group, out| {
        if group.config.safety == Safety::LeaseFence {
            group.lose_lease(now, why.clone(), out);
        }
    });
}

fn all_silent_nodes_are_off(
    host: &mut Host,
    now: Instant,
    nodes: BTreeSet<VoterIx>,
    out: &mut Vec<Action>,
) {
    for node in nodes {
        host.with_lease(out, |lease, _| {
            lease.confirm_off(now, node, DEVICE_CONFIRMATION);
        });
        out.push(Action::note(now, message::Fencing::FoundOff.of(&host.voter_name(node))));
    }
}

/// The votes that are lent to a node: what the operator's confirmation proves to their voters.
fn loans_to(host: &Host, now: Instant, node: VoterIx) -> Vec<vipd_formats::types::GateId> {
    let loans = host.lease().into_iter().flat_map(|lease| lease.loans(now));
    loans.filter(|(_, loan)| loan.nodes.has(node)).map(|(_, loan)| loan.id).collect()
}

fn holds_strict_group(host: &Host, now: Instant) -> bool {
    let Some(lease) = host.lease() else { return false };
    lease.strict_groups().any(|place| lease.held_until(now, place).is_some())
}

/// Whether a network check fails on this host. Then the silence of another node proves nothing.
fn network_check_fails(host: &Host) -> bool {
    let of_network = |name: &str| {
        let check = host.config().checks.iter().find(|check| check.name == name);
        check.is_some_and(|check| matches!(check.what.subject(), Subject::Network(_)))
    };
    let mut failing = host.groups().values().flat_map(|group| group.health.failing());
    failing.any(|check| of_network(&check.name))
}

fn random_delay(host: &Host) -> Duration {
    let dice = u32::try_from(host.run().0 & 0xffff).unwrap_or(0);
    host.config().fencing.random_delay * dice / 0xffff
}

fn reports_stuck(host: &Host, now: Instant, node: VoterIx) -> bool {
    let Some(lease) = host.lease() else { return false };
    let leased = FilePlace::all().zip(&host.config().groups).filter(|(_, g)| g.safety.is_leased());
    leased.map(|(place, _)| place).any(|place| lease.is_stuck(now, place, node))
}

/// Whether a node keeps sending adverts for a group whose lease this node holds.
fn is_rival(host: &Host, now: Instant, node: VoterIx) -> bool {
    let Some(config) = host.config().nodes.get(node.index()) else { return false };
    let is_of = |ip| config.address == ip || config.address6.is_some_and(|a| ip == a);
    host.groups().values().any(|group| {
        let rival = group.router.anomalies.rival.persistent_source(now);
        group.is_leased() && group.is_active() && rival.is_some_and(is_of)
    })
}

fn unresolved_grants(
    host: &Host,
    now: Instant,
    node: VoterIx,
) -> BTreeSet<vipd_formats::types::GateId> {
    host.lease().map(|lease| lease.unresolved_ids(now, node)).unwrap_or_default()
}

fn devices(host: &Host, node: VoterIx) -> &[Device] {
    host.config().nodes.get(node.index()).map_or(&[], |n| &n.fence)
}

fn is_heard(host: &Host, now: Instant, node: VoterIx) -> bool {
    host.lease().is_some_and(|lease| lease.is_alive(now, node))
}

/// Tells the other voters that this node serves nothing from now on. So they do not fence it,
/// and do not wait for its votes to end.
pub(crate) fn announce_stop(host: &Host, out: &mut Vec<Action>) {
    let send = |to| Action::Send { to, entry: Entry::general(Payload::Stopped) };
    let witnesses =
        VoterIx::all().take(host.config().voters().count()).skip(host.config().nodes.len());
    let witnesses = witnesses.filter(|witness| host.lease().is_some() && *witness != host.me());
    out.extend(host.others().chain(witnesses).map(send));
}

/// Logs an effect, and sends it to the other nodes for their logs. It is not repeated if it gets lost.
pub(crate) fn report(
    host: &Host,
    now: Instant,
    node: VoterIx,
    effect: &FenceEffect,
    confirmation: Confirmation,
    out: &mut Vec<Action>,
) {
    // A lost node that is back needs no operator. The next step reports that vipd stops trying.
    let has_failed = matches!(effect, FenceEffect::Failed { why: FenceReason::Lost, .. });
    if has_failed && is_heard(host, now, node) {
        return;
    }

    let Some(words) = message::fence_effect(&host.voter_name(node), effect, confirmation) else {
        return;
    };
    let entry = Entry::general(Payload::FencingNote { node, text: Text::new(words.what()) });
    out.extend(host.others().map(|to| Action::Send { to, entry }));
    out.push(Action::note(now, words));
}

/// The lost node that may still hold a group of `lease+fence` and so prevents a takeover here.
pub(crate) fn blocking_node(host: &Host, now: Instant, place: FilePlace) -> Option<VoterIx> {
    let lease = host.lease().filter(|lease| lease.strict_groups().any(|p| p == place))?;
    let nodes = VoterIx::all().take(host.config().nodes.len());
    let mut others = nodes.filter(|node| *node != host.me());
    if lease.is_pair() {
        return others.find(|node| lease.is_gone(now, *node) && !lease.is_fenced(*node));
    }
    let suspects = lease.unresolved_nodes(now);
    others.find(|node| suspects.contains_key(node))
}

/// The other node that has the permission to fence `node`.
pub(crate) fn fencer(host: &Host, now: Instant, node: VoterIx) -> Option<VoterIx> {
    host.lease()?.holder(now, LeaseKey::Fence(node)).map(|(by, _)| by)
}

/// Whether an unresolved grant prevents a takeover by this node.
fn is_blocked(host: &Host, now: Instant) -> bool {
    let Some(lease) = host.lease() else { return false };
    lease.strict_groups().any(|place| lease.is_blocked(now, place))
}

/// The borrower of this node's vote if the file no longer names it. It may serve, and can be
/// confirmed off.
fn unnamed_borrower(host: &Host, loan: &Loan) -> Option<FencingStatus> {
    let node = loan.unnamed_borrower(host)?.clone();
    Some(FencingStatus::idle(node, VoterIx::UNKNOWN))
}
