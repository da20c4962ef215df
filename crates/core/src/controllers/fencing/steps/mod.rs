//! The fencing of one node, as a state machine. PURE.
//!
//! A [`Target`] is a node that can be fenced. The normal course: there is a reason to fence it, a
//! delay passes, this node gets permission to fence it, the devices cut its power, and it counts as
//! off until it is heard again. A failed fencing is repeated after a pause while the reason lasts.

mod levels;
mod power_on;
mod power_poll;
mod trust;
mod turns;

use std::collections::BTreeSet;
use std::time::Duration;

use vipd_data::event::Power;
use vipd_data::event::fencing::{FenceEffect, FenceReason, Phase, Proof};
use vipd_formats::config::{Device, FenceAction};
use vipd_formats::types::{DeviceIx, GateId, Instant};
use vipd_formats::wire::peer::power::PowerGoal;

use power_on::{PowerOn, Situation};

pub use levels::{Levels, Next};
pub(crate) use power_poll::PowerPoll;
pub use trust::Trust;
pub(crate) use turns::Turns;

/// The interval at which the devices of a lost node are asked whether it has power.
const QUERY_INTERVAL: Duration = Duration::from_secs(10);
/// The pause after a failed fencing. It doubles with each further failure.
const PAUSE: Duration = Duration::from_secs(5);
/// The longest such pause.
const LONGEST_PAUSE: Duration = Duration::from_mins(2);
/// The earliest time after a fencing at which the node may be fenced again, if a grant is still
/// unresolved.
const REPEAT_AFTER: Duration = Duration::from_secs(5);
/// A message received this soon after the node was switched off was sent before that.
const ECHO: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_hours(1);

/// The devices that can prove that their node is off. One of several power supplies proves nothing.
pub fn sole_supplies(devices: &[Device]) -> impl Iterator<Item = DeviceIx> {
    let supplies =
        move || DeviceIx::all().zip(devices).filter(|(_, device)| device.switches_power());
    let is_alone = move |level: u8| supplies().filter(|(_, d)| d.level == level).count() == 1;
    supplies().filter(move |(_, device)| is_alone(device.level)).map(|(index, _)| index)
}

/// A reason to fence a node now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FenceRequest {
    /// The reason.
    pub why: FenceReason,
    /// The delay before the fencing. It lets the holder, or a random node, go first.
    pub delay: Duration,
    /// The unresolved grants that become void once the node is off.
    pub grants: BTreeSet<GateId>,
}

/// What [`Target::step`] needs to know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FenceInput<'a> {
    /// The reason to fence the node, if there is one.
    pub request: Option<FenceRequest>,
    /// When the node was last heard.
    pub heard: Option<Instant>,
    /// Whether it is silent, and no grant waits for the proof that it is off.
    pub may_boot: bool,
    /// Whether another node has the permission to fence it.
    pub is_fenced_elsewhere: bool,
    /// Whether this node has permission to fence it now.
    pub may_fence: bool,
    /// Its fence devices.
    pub devices: &'a [Device],
    /// Whether it is switched on again afterwards.
    pub action: FenceAction,
    /// The highest number of fencings in an hour.
    pub limit: u32,
    /// The time at which its own watchdog has reset it, if it has one.
    pub reset_by: Option<Instant>,
    /// When this node may next use a device. Two nodes without a witness take turns.
    pub turn: Instant,
}

/// A node that can be fenced.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Target {
    phase: Phase,
    levels: Option<Levels>,
    /// The grants that were unresolved when the fencing started.
    grants: BTreeSet<GateId>,
    failures: u32,
    /// For each fencing of the last hour, the time at which it no longer counts.
    recent: Vec<Instant>,
    power_on: PowerOn,
    /// When the devices are next asked whether the node has power.
    query_at: Option<Instant>,
    /// The grants that were unresolved when they were last asked.
    queried_grants: BTreeSet<GateId>,
    /// Whether the last device of the level has cut its power. The others follow in the same turn.
    is_cutting: bool,
    /// The grants that are unresolved now.
    latest_grants: BTreeSet<GateId>,
    recheck: Option<Recheck>,
}

/// Grants have become known while the power was being cut, as when a voter has rebooted. The devices are
/// told to switch off once more before the node may boot. That proves it, and spares it a second cut.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Recheck {
    why: FenceReason,
    grants: BTreeSet<GateId>,
    devices: Vec<DeviceIx>,
    /// How many of them have answered.
    answers: usize,
}

impl Target {
    /// The state of the fencing.
    pub(crate) fn phase(&self) -> &Phase {
        &self.phase
    }

    /// What is to become of its power.
    pub(crate) fn goal(&self) -> PowerGoal {
        self.power_on.goal()
    }

    /// When it was switched on again, if it was not heard since.
    pub(crate) fn switched_on_at(&self) -> Option<Instant> {
        self.power_on.switched_on_at()
    }

    /// Whether only the permission is missing to switch the node on again.
    pub(crate) fn must_switch_on(&self) -> bool {
        self.power_on.is_due()
    }

    /// Whether this node has failed to switch it on, and tries again.
    pub(crate) fn repeats_switching_on(&self) -> bool {
        self.power_on.is_repeating()
    }

    /// Whether this node needs permission to fence the node or to switch it on again.
    pub(crate) fn needs_permission(&self) -> bool {
        self.must_switch_on() || matches!(self.phase, Phase::Asking { .. })
    }

    /// Whether a device is in use. This includes switching on: if another node switched a device
    /// off meanwhile, the devices of a level would never be off at the same time.
    pub(crate) fn is_device_in_use(&self) -> bool {
        self.power_on.is_switching() || matches!(self.phase, Phase::Fencing { .. })
    }

    /// When [`Target::step`] has something to do even if nothing else happens.
    pub(crate) fn deadlines(&self) -> impl Iterator<Item = Instant> + use<> {
        let phase = match self.phase {
            Phase::Delayed { until, .. } => Some(until),
            Phase::Fencing { at, .. } => at,
            Phase::Failed { again, .. } => Some(again),
            Phase::Down { at, .. } => Some(at + REPEAT_AFTER),
            Phase::Limited { .. } => self.recent.first().copied(),
            Phase::Idle | Phase::Asking { .. } => None,
        };
        phase.into_iter().chain(self.query_at).chain(self.power_on.deadline())
    }

    /// Moves the fencing forward as far as possible.
    pub fn step(&mut self, now: Instant, input: &FenceInput<'_>, out: &mut Vec<FenceEffect>) {
        self.recent.retain(|until| now < *until);
        self.latest_grants = input.request.iter().flat_map(|one| &one.grants).copied().collect();
        if self.recheck.is_some() {
            return self.power_on.wait(now);
        }

        // Each pass moves to the next phase or ends in a phase that waits.
        for _ in 0..4 {
            let before = std::mem::discriminant(&self.phase);
            self.advance(now, input, out);
            if std::mem::discriminant(&self.phase) == before {
                break;
            }
        }
        self.query_power(now, input, out);
        let is_down = matches!(self.phase, Phase::Down { .. });
        let is_busy = self.power_on.is_switching() || input.is_fenced_elsewhere;
        if is_busy || !is_down && self.phase != Phase::Idle {
            return self.power_on.wait(now);
        }
        let FenceInput { heard, may_fence: has_permission, devices, action, .. } = *input;
        let may_boot = input.may_boot || is_down && self.power_on.has_used_a_device();
        self.power_on.step(
            now,
            Situation { heard, may_boot, has_permission, devices, action },
            out,
        );
    }

    /// Whether the node is lost and no device is switching it off.
    fn is_lost_and_waiting(&self) -> bool {
        match &self.phase {
            Phase::Delayed { why, .. }
            | Phase::Asking { why, .. }
            | Phase::Failed { why, .. }
            | Phase::Limited { why, .. } => *why == FenceReason::Lost,
            Phase::Idle | Phase::Fencing { .. } | Phase::Down { .. } => false,
        }
    }

    /// Asks the devices whether the node has power: a node without power need not be fenced.
    fn query_power(&mut self, now: Instant, input: &FenceInput<'_>, out: &mut Vec<FenceEffect>) {
        let Some(request) = input.request.as_ref().filter(|_| self.is_lost_and_waiting()) else {
            self.query_at = None;
            return;
        };
        if self.query_at.is_some_and(|at| now < at) {
            return;
        }
        self.query_at = Some(now + QUERY_INTERVAL);
        self.queried_grants.clone_from(&request.grants);
        out.extend(sole_supplies(input.devices).map(FenceEffect::QueryPower));
    }

    /// Takes a device's answer whether the node has no power.
    pub(crate) fn power_reported(&mut self, now: Instant, off: bool, out: &mut Vec<FenceEffect>) {
        if off && self.is_lost_and_waiting() {
            let grants = std::mem::take(&mut self.queried_grants);
            self.set_found_off(now, grants, Proof::Found, out);
        }
    }

    /// The node is off, and this fencing did not switch it off.
    fn set_found_off(
        &mut self,
        now: Instant,
        grants: BTreeSet<GateId>,
        proof: Proof,
        out: &mut Vec<FenceEffect>,
    ) {
        (self.levels, self.failures) = (None, 0);
        self.phase = Phase::Down { proof, why: FenceReason::Lost, at: now };
        out.push(FenceEffect::Down { proof, why: FenceReason::Lost, took: Duration::ZERO, grants });
        self.power_on.fencing_ended(now);
    }

    fn advance(&mut self, now: Instant, input: &FenceInput<'_>, out: &mut Vec<FenceEffect>) {
        let request = input.request.as_ref();
        if let Some(request) = request.filter(|request| request.why == FenceReason::Lost)
            && input.reset_by.is_some_and(|at| now >= at)
            && !matches!(self.phase, Phase::Idle | Phase::Down { .. })
        {
            let grants = request.grants.clone();
            return self.set_found_off(now, grants, Proof::Reset, out);
        }
        match (&self.phase, request) {
            (Phase::Idle, Some(request)) => {
                self.phase = Phase::Delayed { why: request.why, until: now + request.delay };
            }
            (Phase::Idle, None) => self.failures = 0,
            (Phase::Delayed { .. } | Phase::Asking { .. } | Phase::Limited { .. }, None) => {
                self.phase = Phase::Idle;
            }
            // Checked before each use of a device: the node may have been heard meanwhile.
            (Phase::Failed { why, .. } | Phase::Fencing { why, at: Some(_), .. }, None) => {
                out.push(FenceEffect::Cancelled(*why));
                (self.levels, self.phase) = (None, Phase::Idle);
                self.power_on.fencing_ended(now);
            }
            // Another reason has another delay.
            (Phase::Delayed { why, .. } | Phase::Asking { why, .. }, Some(request))
                if *why != request.why =>
            {
                self.phase = Phase::Delayed { why: request.why, until: now + request.delay };
            }
            // Without a device only the node's watchdog can reset it, so nothing is asked for.
            (Phase::Delayed { why, until }, Some(_))
                if now >= *until && !input.devices.is_empty() =>
            {
                self.phase = Phase::Asking { why: *why, since: now };
            }
            (Phase::Asking { why, .. }, Some(request))
                if input.may_fence && !self.power_on.is_switching() =>
            {
                let why = *why;
                self.begin(now, why, request, input, out);
            }
            (Phase::Fencing { why, began, at: Some(at), device }, _) if now >= *at => {
                let (why, began, device) = (*why, *began, *device);
                let at = Some(input.turn).filter(|turn| *turn > now && !self.is_cutting);
                self.phase = Phase::Fencing { why, began, at, device };
                if at.is_none() {
                    self.power_on.owe(now, input.action);
                    out.push(FenceEffect::Off(device));
                }
            }
            (Phase::Failed { why, again, .. }, Some(_)) if now >= *again => {
                self.phase = Phase::Delayed { why: *why, until: input.turn };
            }
            (Phase::Limited { why, .. }, Some(_)) if self.recent.len() < input.limit as usize => {
                self.phase = Phase::Delayed { why: *why, until: input.turn };
            }
            (Phase::Down { at, .. }, _) if input.heard.is_some_and(|heard| heard > *at + ECHO) => {
                out.push(FenceEffect::Returned);
                self.phase = Phase::Idle;
            }
            (Phase::Down { at, .. }, Some(request)) if now >= *at + REPEAT_AFTER => {
                self.phase = Phase::Delayed { why: request.why, until: input.turn };
            }
            _ => {}
        }
    }

    fn begin(
        &mut self,
        now: Instant,
        why: FenceReason,
        request: &FenceRequest,
        input: &FenceInput<'_>,
        out: &mut Vec<FenceEffect>,
    ) {
        if why != FenceReason::Ordered && self.recent.len() >= input.limit as usize {
            out.push(FenceEffect::Limited(why));
            self.phase = Phase::Limited { why, at: now };
            return;
        }
        // The power cut proves nothing about grants that become known after it started.
        self.grants.clone_from(&request.grants);
        self.is_cutting = false;
        out.push(FenceEffect::Started(why));
        let levels = Levels::new(input.devices);
        let next = levels.begin();
        self.levels = Some(levels);
        self.apply_next(now, why, now, next, "no device is configured", input.action, out);
    }

    /// Takes the result of a device: `Ok` with whether it had to switch anything, or `Err` with the
    /// error and whether another attempt can help.
    pub(crate) fn device_finished(
        &mut self,
        now: Instant,
        (device, power): (DeviceIx, Power),
        result: Result<bool, (Box<str>, bool)>,
        action: FenceAction,
        out: &mut Vec<FenceEffect>,
    ) {
        if power == Power::Off && self.recheck.is_some() {
            self.continue_recheck(result.is_ok(), action, out);
        } else if power == Power::Off {
            let Phase::Fencing { why, began, at: None, .. } = self.phase else {
                // Its watchdog or an operator was first. It may have started again since then.
                if result == Ok(true) {
                    self.power_on.used(now, device, true);
                    self.power_on.owe(now, action);
                }
                return;
            };
            self.is_cutting = result == Ok(true);
            let Some(levels) = &mut self.levels else { return };
            // A device that was already off before this fencing stays off.
            if result != Ok(false) {
                self.power_on.used(now, device, result.is_ok());
                self.power_on.owe(now, action);
            }
            let next = match &result {
                Ok(_) => levels.finished(true, true),
                Err((_, again)) => levels.finished(false, *again),
            };
            let text = result.err().map(|(text, _)| text).unwrap_or_default();
            self.apply_next(now, why, began, next, &text, action, out);
        } else {
            self.power_on.device_finished(now, device, result.map_err(|(text, _)| text), out);
        }
    }

    fn continue_recheck(&mut self, is_off: bool, action: FenceAction, out: &mut Vec<FenceEffect>) {
        let Some(mut recheck) = self.recheck.take() else { return };
        recheck.answers += 1;
        if is_off && let Some(next) = recheck.devices.get(recheck.answers) {
            out.push(FenceEffect::Off(*next));
            self.recheck = Some(recheck);
            return;
        }

        let Recheck { why, grants, devices, .. } = recheck;
        if is_off {
            out.push(FenceEffect::Down { proof: Proof::Found, why, took: Duration::ZERO, grants });
        }
        self.power_on.switch_on(&devices, action, out);
    }

    /// Nothing was switched, as this host itself has lost its network.
    pub(crate) fn host_cut_off(
        &mut self,
        now: Instant,
        text: &str,
        action: FenceAction,
        out: &mut Vec<FenceEffect>,
    ) {
        self.continue_recheck(false, action, out);
        if let Phase::Fencing { why, began, at: None, .. } = self.phase {
            self.apply_next(now, why, began, Next::Failed, text, action, out);
        }
    }

    #[expect(clippy::too_many_arguments, reason = "one step of one state")]
    fn apply_next(
        &mut self,
        now: Instant,
        why: FenceReason,
        began: Instant,
        next: Next,
        text: &str,
        action: FenceAction,
        out: &mut Vec<FenceEffect>,
    ) {
        let took = now.since(began);
        match next {
            Next::Use { device, after } => {
                // `advance` checks the reason again before the device is used.
                self.phase = Phase::Fencing { why, began, at: Some(now + after), device };
            }
            Next::Done { devices } => {
                self.levels = None;
                self.failures = 0;
                let switched = self.power_on.has_used_a_device();
                if switched {
                    self.recent.push(now + HOUR);
                }
                let proof = if switched { Proof::Switched } else { Proof::Found };
                self.phase = Phase::Down { proof, why, at: now };
                let grants = std::mem::take(&mut self.grants);
                let late = &self.latest_grants - &grants;
                out.push(FenceEffect::Down { proof, why, took, grants });
                self.power_on.fencing_ended(now);

                let would_boot = switched && action == FenceAction::Reboot;
                if let Some(first) = devices.first().filter(|_| would_boot && !late.is_empty()) {
                    out.push(FenceEffect::Off(*first));
                    self.recheck = Some(Recheck { why, grants: late, devices, answers: 0 });
                } else {
                    self.power_on.switch_on(&devices, action, out);
                }
            }
            Next::Failed => {
                self.levels = None;
                self.power_on.fencing_ended(now);
                let pause = PAUSE * 2_u32.saturating_pow(self.failures.min(5));
                self.failures += 1;
                let again = now + pause.min(LONGEST_PAUSE);
                out.push(FenceEffect::Failed { why, took, text: text.into() });
                self.phase = Phase::Failed { why, at: now, again, text: text.into() };
            }
        }
    }

    /// Restores how long ago each fencing of an earlier run was.
    pub(crate) fn restore_history(&mut self, now: Instant, fenced: &[Duration]) {
        let left = fenced.iter().filter_map(|ago| HOUR.checked_sub(*ago));
        self.recent.extend(left.map(|left| now + left));
        self.recent.sort_unstable();
    }

    /// Takes the goal of another node or of an earlier run, if it is newer.
    pub(crate) fn adopt_goal(&mut self, now: Instant, goal: PowerGoal) {
        self.power_on.adopt(now, goal);
    }

    /// An operator has confirmed on another host that the node is off, and may be working on it.
    pub(crate) fn leave_off(&mut self, now: Instant) {
        self.power_on.leave_off(now);
    }

    /// An operator confirms that the node is off.
    pub(crate) fn confirm(&mut self, now: Instant) {
        self.levels = None;
        self.failures = 0;
        self.leave_off(now);
        self.phase = Phase::Down { proof: Proof::Confirmed, why: FenceReason::Ordered, at: now };
    }
}

#[cfg(test)]
mod tests;
