//! The fencing of one node, as a state machine. PURE.
//!
//! A [`Target`] is a node that can be fenced. The normal course: there is a reason to fence it, a
//! delay passes, this node gets permission to fence it, the devices cut its power, and it counts as
//! off until it is heard again. A failed fencing is repeated after a pause while the reason lasts.

mod levels;
mod power_poll;
mod turns;

use std::collections::BTreeSet;
use std::time::Duration;

use crate::config::{Device, FenceAction};
use crate::types::{DeviceIx, GateId, Instant};

use super::event::Power;

pub use levels::{Levels, Next};
pub use power_poll::PowerPoll;
pub use turns::Turns;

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

/// Why a node is fenced.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum FenceReason {
    /// It is unreachable and may still hold an address.
    Lost,
    /// It reports that it cannot release an address or stop its proxy.
    Stuck,
    /// It sends adverts for a group whose lease another node holds.
    Rival,
    /// An operator ordered it.
    Ordered,
}

impl FenceReason {
    /// The reason as a phrase that follows the node's name.
    pub const fn words(self) -> &'static str {
        match self {
            Self::Lost => "is unreachable and may still serve",
            Self::Stuck => "cannot release an address or stop its proxy",
            Self::Rival => "serves without a lease",
            Self::Ordered => "must be off by order of an operator",
        }
    }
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

/// How this node knows that another one is off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proof {
    /// Its devices switched it off and confirm that.
    Switched,
    /// A device reports that it had no power already.
    Found,
    /// Its watchdog has reset it by now.
    Reset,
    /// An operator confirmed it.
    Confirmed,
}

impl Proof {
    /// The proof as a phrase that follows the node's name.
    pub const fn words(self) -> &'static str {
        match self {
            Self::Switched => "was switched off by its fence device",
            Self::Found => "has no power, as its fence device reports",
            Self::Reset => "was reset by its watchdog",
            Self::Confirmed => "is off, as an operator confirmed",
        }
    }
}

/// An action or an event of a fencing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FenceEffect {
    /// Switch the node off with this device, and verify it. Answered by
    /// [`Target::device_finished`].
    Off(DeviceIx),
    /// Switch the node on with this device. Answered by [`Target::device_finished`].
    On(DeviceIx),
    /// Ask this device whether the node has power. Answered by [`Target::power_reported`].
    QueryPower(DeviceIx),
    /// The fencing started.
    Started(FenceReason),
    /// The node is off, so these grants are void.
    Down {
        /// How this is known.
        proof: Proof,
        /// Why it was fenced.
        why: FenceReason,
        /// The duration of the fencing.
        took: Duration,
        /// The grants that are void.
        grants: BTreeSet<GateId>,
    },
    /// No level of devices succeeded.
    Failed {
        /// Why it was to be fenced.
        why: FenceReason,
        /// The duration of the fencing.
        took: Duration,
        /// The error of the last device.
        text: Box<str>,
    },
    /// The reason to fence it has ended.
    Cancelled(FenceReason),
    /// It was fenced too often within an hour.
    Limited(FenceReason),
    /// It is heard again.
    Returned,
    /// It could not be switched on again. With the device's error.
    StaysOff(Box<str>),
    /// It is switched on again.
    SwitchedOn,
}

/// The state of a fencing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// There is no reason to fence the node.
    #[default]
    Idle,
    /// There is a reason, and the delay has not passed.
    Delayed {
        /// The reason.
        why: FenceReason,
        /// When the delay ends.
        until: Instant,
    },
    /// This node asks for permission to fence the node.
    Asking {
        /// The reason.
        why: FenceReason,
        /// Since when.
        since: Instant,
    },
    /// A device is in use, or will be after its delay.
    Fencing {
        /// The reason.
        why: FenceReason,
        /// When the fencing started.
        began: Instant,
        /// When the device will be used; `None` while it is in use.
        at: Option<Instant>,
        /// Its index in the node's list of devices.
        device: DeviceIx,
    },
    /// The node is verified off and was not heard since.
    Down {
        /// How this is known.
        proof: Proof,
        /// The reason.
        why: FenceReason,
        /// Since when.
        at: Instant,
    },
    /// The fencing failed and will be repeated.
    Failed {
        /// The reason.
        why: FenceReason,
        /// When it failed.
        at: Instant,
        /// When it is repeated.
        again: Instant,
        /// The error of the last device.
        text: Box<str>,
    },
    /// The node was fenced too often within an hour.
    Limited {
        /// The reason.
        why: FenceReason,
        /// Since when.
        at: Instant,
    },
}

/// A node that can be fenced.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(clippy::struct_excessive_bools, reason = "facts that do not depend on each other")]
pub struct Target {
    phase: Phase,
    levels: Option<Levels>,
    /// The grants that were unresolved when the fencing started.
    grants: BTreeSet<GateId>,
    failures: u32,
    /// For each fencing of the last hour, the time at which it no longer counts.
    recent: Vec<Instant>,
    /// The devices used to switch the node off, and whether each succeeded. A device that reported
    /// a failure may still have cut the power.
    used: Vec<(DeviceIx, bool)>,
    /// The devices that still have to switch the node on again.
    to_switch_on: Vec<DeviceIx>,
    /// Devices in `to_switch_on` that reported a failure when switching off. Their failure to
    /// switch on is ignored.
    unreliable: Vec<DeviceIx>,
    /// Whether a device is switching the node on.
    switching_on: bool,
    /// Whether a device failed to switch it on.
    stays_off: bool,
    /// Whether an earlier run switched the node off and did not switch it on again.
    switch_on_pending: bool,
    /// Whether an earlier run ended while it used the devices.
    was_interrupted: bool,
    /// When the devices are next asked whether the node has power.
    query_at: Option<Instant>,
    /// The grants that were unresolved when they were last asked.
    queried_grants: BTreeSet<GateId>,
    /// Whether the last device of the level has cut its power. The others follow in the same turn.
    is_cutting: bool,
}

impl Target {
    /// The state of the fencing.
    pub fn phase(&self) -> &Phase {
        &self.phase
    }

    /// Whether an earlier run left the node off, so that this one must switch it on.
    pub fn must_switch_on(&self) -> bool {
        self.switch_on_pending
    }

    /// Whether this node needs permission to fence the node or to switch it on again.
    pub fn needs_permission(&self) -> bool {
        self.switch_on_pending || matches!(self.phase, Phase::Asking { .. })
    }

    /// Whether a device is in use. This includes switching on: if another node switched a device
    /// off meanwhile, the devices of a level would never be off at the same time.
    pub fn is_device_in_use(&self) -> bool {
        self.switching_on || matches!(self.phase, Phase::Fencing { .. })
    }

    /// When [`Target::step`] has something to do even if nothing else happens.
    pub fn deadlines(&self) -> impl Iterator<Item = Instant> + use<> {
        let phase = match self.phase {
            Phase::Delayed { until, .. } => Some(until),
            Phase::Fencing { at, .. } => at,
            Phase::Failed { again, .. } => Some(again),
            Phase::Down { at, .. } => Some(at + REPEAT_AFTER),
            Phase::Limited { .. } => self.recent.first().copied(),
            Phase::Idle | Phase::Asking { .. } => None,
        };
        phase.into_iter().chain(self.query_at)
    }

    /// Moves the fencing forward as far as possible.
    pub fn step(&mut self, now: Instant, input: &FenceInput<'_>, out: &mut Vec<FenceEffect>) {
        self.recent.retain(|until| now < *until);
        if self.switch_on_pending && input.heard.is_some() {
            self.switch_on_pending = false;
        } else if self.switch_on_pending && input.may_fence && !self.is_device_in_use() {
            self.switch_on_pending = false;
            self.switch_on_next(out);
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
    pub fn power_reported(
        &mut self,
        now: Instant,
        off: bool,
        action: FenceAction,
        out: &mut Vec<FenceEffect>,
    ) {
        if off && self.is_lost_and_waiting() {
            let grants = std::mem::take(&mut self.queried_grants);
            self.set_found_off(now, grants, Proof::Found, action, out);
        }
    }

    /// The node is off, and this fencing did not switch it off.
    fn set_found_off(
        &mut self,
        now: Instant,
        grants: BTreeSet<GateId>,
        proof: Proof,
        action: FenceAction,
        out: &mut Vec<FenceEffect>,
    ) {
        (self.levels, self.failures) = (None, 0);
        self.phase = Phase::Down { proof, why: FenceReason::Lost, at: now };
        out.push(FenceEffect::Down { proof, why: FenceReason::Lost, took: Duration::ZERO, grants });
        self.switch_on_used(&[], action, out);
    }

    fn advance(&mut self, now: Instant, input: &FenceInput<'_>, out: &mut Vec<FenceEffect>) {
        let request = input.request.as_ref();
        if let Some(request) = request.filter(|request| request.why == FenceReason::Lost)
            && input.reset_by.is_some_and(|at| now >= at)
            && !matches!(self.phase, Phase::Idle | Phase::Down { .. })
        {
            let grants = request.grants.clone();
            return self.set_found_off(now, grants, Proof::Reset, input.action, out);
        }
        match (&self.phase, request) {
            (Phase::Idle, Some(request)) => {
                self.phase = Phase::Delayed { why: request.why, until: now + request.delay };
            }
            (Phase::Idle, None) => self.failures = 0,
            (Phase::Delayed { .. } | Phase::Asking { .. } | Phase::Limited { .. }, None) => {
                self.phase = Phase::Idle;
                if !self.used.is_empty() {
                    self.switch_on_used(&[], input.action, out);
                }
            }
            // Checked before each use of a device: the node may have been heard meanwhile.
            (Phase::Failed { why, .. } | Phase::Fencing { why, at: Some(_), .. }, None) => {
                out.push(FenceEffect::Cancelled(*why));
                (self.levels, self.phase) = (None, Phase::Idle);
                self.switch_on_used(&[], input.action, out);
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
            (Phase::Asking { why, .. }, Some(request)) if input.may_fence && !self.switching_on => {
                let why = *why;
                self.begin(now, why, request, input, out);
            }
            (Phase::Fencing { why, began, at: Some(at), device }, _) if now >= *at => {
                let (why, began, device) = (*why, *began, *device);
                let at = Some(input.turn).filter(|turn| *turn > now && !self.is_cutting);
                self.phase = Phase::Fencing { why, began, at, device };
                if at.is_none() {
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
        (self.switch_on_pending, self.is_cutting) = (false, false);
        out.push(FenceEffect::Started(why));
        let levels = Levels::new(input.devices);
        let next = levels.begin();
        self.levels = Some(levels);
        self.apply_next(now, why, now, next, "no device is configured", input.action, out);
    }

    /// Takes the result of a device: `Ok` with whether it had to switch anything, or `Err` with the
    /// error and whether another attempt can help.
    pub fn device_finished(
        &mut self,
        now: Instant,
        (device, power): (DeviceIx, Power),
        result: Result<bool, (Box<str>, bool)>,
        action: FenceAction,
        out: &mut Vec<FenceEffect>,
    ) {
        if power == Power::Off {
            let Phase::Fencing { why, began, at: None, .. } = self.phase else {
                // An operator confirmed the node off first. It may have been started again and was
                // cut off just now, so it is switched on.
                if result == Ok(true) && action == FenceAction::Reboot {
                    self.to_switch_on.push(device);
                    if !self.switching_on {
                        self.switch_on_next(out);
                    }
                }
                return;
            };
            self.is_cutting = result == Ok(true);
            let Some(levels) = &mut self.levels else { return };
            // A device that was already off before this fencing stays off.
            if result != Ok(false) {
                self.used.retain(|(used, _)| *used != device);
                self.used.push((device, result.is_ok()));
            }
            let next = match &result {
                Ok(_) => levels.finished(true, true),
                Err((_, again)) => levels.finished(false, *again),
            };
            let text = result.err().map(|(text, _)| text).unwrap_or_default();
            self.apply_next(now, why, began, next, &text, action, out);
        } else if std::mem::take(&mut self.switching_on) {
            if let Err((text, _)) = result
                && !self.unreliable.contains(&device)
            {
                self.stays_off = true;
                out.push(FenceEffect::StaysOff(text));
            }
            if self.to_switch_on.is_empty() && !std::mem::take(&mut self.stays_off) {
                out.push(FenceEffect::SwitchedOn);
            }
            self.switch_on_next(out);
        }
    }

    /// Nothing was switched, as this host itself has lost its network.
    pub fn host_cut_off(
        &mut self,
        now: Instant,
        text: &str,
        action: FenceAction,
        out: &mut Vec<FenceEffect>,
    ) {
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
                let switched = !self.used.is_empty();
                if switched {
                    self.recent.push(now + HOUR);
                }
                let proof = if switched { Proof::Switched } else { Proof::Found };
                self.phase = Phase::Down { proof, why, at: now };
                let grants = std::mem::take(&mut self.grants);
                out.push(FenceEffect::Down { proof, why, took, grants });
                self.switch_on_used(&devices, action, out);
            }
            Next::Failed => {
                self.levels = None;
                let pause = PAUSE * 2_u32.saturating_pow(self.failures.min(5));
                self.failures += 1;
                let again = now + pause.min(LONGEST_PAUSE);
                out.push(FenceEffect::Failed { why, took, text: text.into() });
                self.phase = Phase::Failed { why, at: now, again, text: text.into() };
            }
        }
    }

    /// Switches on every device that was used: first the devices in `first`, which supply the node,
    /// then the others, starting with the last one used.
    fn switch_on_used(
        &mut self,
        first: &[DeviceIx],
        action: FenceAction,
        out: &mut Vec<FenceEffect>,
    ) {
        let used = std::mem::take(&mut self.used);
        if action != FenceAction::Reboot {
            return;
        }
        let others = used.iter().rev().map(|(device, _)| *device);
        self.to_switch_on
            .extend(first.iter().filter(|device| used.iter().any(|(u, _)| u == *device)));
        self.to_switch_on.extend(others.filter(|device| !first.contains(device)));
        // If no device worked, its answer is all that is known.
        let any_worked = used.iter().any(|(_, ok)| *ok);
        let failed = used.iter().filter(|(_, ok)| any_worked && !ok);
        self.unreliable = failed.map(|(device, _)| *device).collect();
        if !self.switching_on {
            self.switch_on_next(out);
        }
    }

    fn switch_on_next(&mut self, out: &mut Vec<FenceEffect>) {
        if !self.to_switch_on.is_empty() {
            self.switching_on = true;
            out.push(FenceEffect::On(self.to_switch_on.remove(0)));
        }
    }

    /// Restores what an earlier run did: how long ago each fencing was, the devices that may have
    /// switched the node off (the first one last), and the devices that still have to switch it on.
    pub fn restore_history(
        &mut self,
        now: Instant,
        fenced: &[Duration],
        used: Vec<DeviceIx>,
        to_switch_on: Vec<DeviceIx>,
    ) {
        let left = fenced.iter().filter_map(|ago| HOUR.checked_sub(*ago));
        self.recent.extend(left.map(|left| now + left));
        self.recent.sort_unstable();
        self.used = used.into_iter().rev().map(|device| (device, false)).collect();
        self.switch_on_pending = !to_switch_on.is_empty();
        self.to_switch_on = to_switch_on;
    }

    /// The earlier run ended while it used the devices.
    pub fn restore_interruption(&mut self) {
        self.was_interrupted = true;
    }

    /// Another node knows that the node is off. If it only found it so, it leaves it off; so a
    /// fencing that was interrupted here must still switch it on.
    pub fn heard_off(&mut self, action: FenceAction) {
        let is_owed = std::mem::take(&mut self.was_interrupted) && self.phase == Phase::Idle;
        if is_owed && action == FenceAction::Reboot && !self.used.is_empty() {
            self.to_switch_on = self.used.drain(..).rev().map(|(device, _)| device).collect();
            self.switch_on_pending = true;
        }
    }

    /// An operator has confirmed on another host that the node is off, and may be working on it. So
    /// the attempts to switch it off are no reason to switch it on.
    pub fn leave_off(&mut self) {
        self.used.clear();
    }

    /// An operator confirms that the node is off.
    pub fn confirm(&mut self, now: Instant) {
        self.levels = None;
        self.failures = 0;
        self.used.clear();
        self.phase = Phase::Down { proof: Proof::Confirmed, why: FenceReason::Ordered, at: now };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant::from_nanos(ms * 1_000_000)
    }

    fn request(why: FenceReason) -> FenceRequest {
        FenceRequest { why, delay: Duration::ZERO, grants: BTreeSet::from([GateId(7)]) }
    }

    struct Bench {
        target: Target,
        devices: Vec<Device>,
        action: FenceAction,
        /// The device used last.
        device: DeviceIx,
        /// The last input: the request, whether the node is heard, and the permission.
        input: (Option<FenceRequest>, bool, bool),
        reset_by: Option<Instant>,
        /// The next turn in ms.
        turn: u64,
    }

    impl Bench {
        fn new(devices: usize) -> Self {
            let devices = vec![Device { attempts: 1, ..Device::of("fence_dummy") }; devices];
            Self {
                target: Target::default(),
                devices,
                action: FenceAction::Off,
                device: DeviceIx(0),
                input: (None, false, false),
                reset_by: None,
                turn: 0,
            }
        }

        fn see(
            &mut self,
            ms: u64,
            request: Option<FenceRequest>,
            heard: bool,
            may_fence: bool,
        ) -> Vec<FenceEffect> {
            self.input = (request, heard, may_fence);
            let mut out = Vec::new();
            self.step(ms, &mut out);
            self.without_queries(out)
        }

        fn step(&mut self, ms: u64, out: &mut Vec<FenceEffect>) {
            let (request, heard, may_fence) = self.input.clone();
            let input = FenceInput {
                request,
                heard: heard.then(|| at(ms)),
                may_fence,
                devices: &self.devices,
                action: self.action,
                limit: 2,
                reset_by: self.reset_by,
                turn: at(self.turn.max(ms)),
            };
            self.target.step(at(ms), &input, out);
        }

        fn device_finished(&mut self, ms: u64, ok: bool) -> Vec<FenceEffect> {
            let mut out = Vec::new();
            let result = if ok { Ok(true) } else { Err(("no power".into(), true)) };
            let power = if self.target.switching_on { Power::On } else { Power::Off };
            self.target.device_finished(
                at(ms),
                (self.device, power),
                result,
                self.action,
                &mut out,
            );
            self.step(ms, &mut out);
            self.without_queries(out)
        }

        fn set_found_off(&mut self, ms: u64) -> Vec<FenceEffect> {
            let (mut out, device) = (Vec::new(), (self.device, Power::Off));
            self.target.device_finished(at(ms), device, Ok(false), self.action, &mut out);
            self.step(ms, &mut out);
            self.without_queries(out)
        }

        /// Leaves out the questions whether the node has power.
        fn without_queries(&mut self, mut out: Vec<FenceEffect>) -> Vec<FenceEffect> {
            out.retain(|effect| !matches!(effect, FenceEffect::QueryPower(_)));
            for effect in &out {
                if let FenceEffect::Off(device) | FenceEffect::On(device) = effect {
                    self.device = *device;
                }
            }
            out
        }
    }

    fn down(ms: u64) -> FenceEffect {
        FenceEffect::Down {
            proof: Proof::Switched,
            why: FenceReason::Lost,
            took: Duration::from_millis(ms),
            grants: BTreeSet::from([GateId(7)]),
        }
    }

    fn found(ms: u64, proof: Proof) -> FenceEffect {
        let grants = BTreeSet::from([GateId(7)]);
        FenceEffect::Down { proof, why: FenceReason::Lost, took: Duration::from_millis(ms), grants }
    }

    #[test]
    fn a_lost_node_is_fenced_only_with_permission() {
        let mut bench = Bench::new(1);
        assert_eq!(bench.see(0, Some(request(FenceReason::Lost)), false, false), []);
        assert!(bench.target.needs_permission());
        let started = [FenceEffect::Started(FenceReason::Lost), FenceEffect::Off(DeviceIx(0))];
        assert_eq!(bench.see(10, Some(request(FenceReason::Lost)), false, true), started);
        assert_eq!(bench.see(20, None, false, false), [], "a fencing in progress continues");
        assert_eq!(bench.device_finished(510, true), [down(500)]);
        assert_eq!(bench.see(600, None, false, false), []);
        assert_eq!(bench.see(60_000, None, true, false), [FenceEffect::Returned]);
        assert_eq!(*bench.target.phase(), Phase::Idle);
    }

    #[test]
    fn a_power_cut_does_not_resolve_grants_that_become_known_later() {
        let mut bench = Bench::new(1);
        bench.see(0, Some(request(FenceReason::Lost)), false, true);
        let more = FenceRequest {
            grants: BTreeSet::from([GateId(7), GateId(8)]),
            ..request(FenceReason::Lost)
        };
        assert_eq!(bench.see(100, Some(more.clone()), false, true), []);
        assert_eq!(bench.device_finished(500, true), [down(500)]);
        assert_eq!(bench.see(600, Some(more.clone()), false, true), [], "not repeated at once");
        assert_eq!(bench.see(5_500, Some(more), false, true).len(), 2);
    }

    #[test]
    fn each_attempt_waits_for_a_turn_but_not_the_second_power_supply() {
        let mut bench = Bench::new(3);
        bench.devices[2].level = 2;
        bench.see(0, Some(request(FenceReason::Lost)), false, true);
        bench.turn = 9_000;
        assert_eq!(
            bench.device_finished(10, true),
            [FenceEffect::Off(DeviceIx(1))],
            "the same level"
        );
        assert_eq!(bench.device_finished(20, false), [], "the next level");
        assert!(bench.target.deadlines().any(|due| due == at(9_000)));
        assert_eq!(
            bench.see(9_000, Some(request(FenceReason::Lost)), false, true),
            [FenceEffect::Off(DeviceIx(2))]
        );
        bench.turn = 20_000;
        assert_eq!(bench.device_finished(9_100, false).len(), 1, "failed");
        assert_eq!(bench.see(15_000, Some(request(FenceReason::Lost)), false, true), []);
        assert_eq!(bench.see(20_000, Some(request(FenceReason::Lost)), false, true).len(), 2);
        // The node is heard again before the next turn. The first device had cut one power supply.
        (bench.turn, bench.action) = (40_000, FenceAction::Reboot);
        assert_eq!(bench.device_finished(20_100, false), []);
        assert!(matches!(bench.see(40_000, None, true, true)[..], [_, FenceEffect::On(_)]));
    }

    #[test]
    fn a_node_that_returns_within_the_delay_is_not_fenced() {
        let mut bench = Bench::new(1);
        let late = FenceRequest { delay: Duration::from_secs(2), ..request(FenceReason::Lost) };
        assert_eq!(bench.see(0, Some(late.clone()), false, true), []);
        assert!(bench.target.deadlines().any(|due| due == at(2_000)));
        assert_eq!(bench.see(1_900, None, true, true), []);
        assert_eq!(*bench.target.phase(), Phase::Idle);
        assert_eq!(bench.see(2_000, Some(late.clone()), false, true), []);
        assert_eq!(bench.see(4_000, Some(late), false, true).len(), 2);
    }

    #[test]
    fn a_failed_fencing_is_reported_and_repeated_with_growing_pauses() {
        let mut bench = Bench::new(1);
        bench.see(0, Some(request(FenceReason::Lost)), false, true);
        let failed = |ms| FenceEffect::Failed {
            why: FenceReason::Lost,
            took: Duration::from_millis(ms),
            text: "no power".into(),
        };
        assert_eq!(bench.device_finished(100, false), [failed(100)]);
        assert_eq!(bench.see(5_000, Some(request(FenceReason::Lost)), false, true), []);
        assert_eq!(bench.see(5_100, Some(request(FenceReason::Lost)), false, true).len(), 2);
        assert_eq!(bench.device_finished(5_200, false), [failed(100)]);
        assert!(bench.target.deadlines().any(|due| due == at(15_200)));
        assert_eq!(bench.see(9_000, None, true, true), [FenceEffect::Cancelled(FenceReason::Lost)]);
    }

    #[test]
    fn the_limit_does_not_apply_to_orders_of_an_operator() {
        let mut bench = Bench::new(1);
        for round in [0, 100_000] {
            assert_eq!(bench.see(round, Some(request(FenceReason::Lost)), false, true).len(), 2);
            bench.device_finished(round + 1, true);
            assert_eq!(
                bench.see(round + 2, None, true, true),
                [],
                "sent before it was switched off"
            );
            bench.see(round + 2_000, None, true, true);
        }
        let limited = [FenceEffect::Limited(FenceReason::Lost)];
        assert_eq!(bench.see(200_000, Some(request(FenceReason::Lost)), false, true), limited);
        assert_eq!(bench.see(200_001, None, true, true), []);
        assert_eq!(bench.see(200_002, Some(request(FenceReason::Ordered)), false, true).len(), 2);
    }

    #[test]
    fn a_node_is_switched_on_again_after_it_was_fenced() {
        let mut bench = Bench::new(2);
        bench.action = FenceAction::Reboot;
        bench.see(0, Some(request(FenceReason::Lost)), false, true);
        assert_eq!(bench.device_finished(10, true), [FenceEffect::Off(DeviceIx(1))]);
        assert_eq!(
            bench.device_finished(15, true),
            [FenceEffect::Off(DeviceIx(0))],
            "checked again"
        );
        assert_eq!(bench.device_finished(20, true), [down(20), FenceEffect::On(DeviceIx(0))]);
        assert_eq!(
            bench.device_finished(30, false),
            [FenceEffect::StaysOff("no power".into()), FenceEffect::On(DeviceIx(1))]
        );
        assert_eq!(bench.device_finished(40, true), []);
    }

    /// A device may cut the power and then report a failure.
    #[test]
    fn a_device_that_reported_a_failure_is_switched_on_too() {
        let mut bench = Bench { action: FenceAction::Reboot, ..Bench::new(2) };
        bench.devices[1].level = 2;
        bench.see(0, Some(request(FenceReason::Lost)), false, true);
        assert_eq!(bench.device_finished(10, false), [FenceEffect::Off(DeviceIx(1))]);
        assert_eq!(bench.device_finished(20, true), [down(20), FenceEffect::On(DeviceIx(1))]);
        assert_eq!(bench.device_finished(30, true), [FenceEffect::On(DeviceIx(0))]);
        assert_eq!(bench.device_finished(40, false), [FenceEffect::SwitchedOn]);
    }

    #[test]
    fn a_node_that_is_off_already_does_not_count_towards_the_limit() {
        let mut bench = Bench { action: FenceAction::Reboot, ..Bench::new(1) };
        for round in [0, 100_000, 200_000] {
            assert_eq!(bench.see(round, Some(request(FenceReason::Lost)), false, true).len(), 2);
            assert_eq!(bench.set_found_off(round + 20), [found(20, Proof::Found)]);
            bench.see(round + 60_000, None, true, true);
        }
    }

    #[test]
    fn a_lost_node_without_power_is_detected_during_the_delay() {
        let mut bench = Bench::new(1);
        let late = FenceRequest { delay: Duration::from_secs(4), ..request(FenceReason::Lost) };
        let mut out = Vec::new();
        bench.see(0, Some(late.clone()), false, false);
        bench.target.power_reported(at(100), false, bench.action, &mut out);
        assert_eq!(out, [], "it has power");
        bench.target.power_reported(at(200), true, bench.action, &mut out);
        assert_eq!(out, [found(0, Proof::Found)]);
        // The same holds for a node reset by its watchdog, even while a device is in use.
        let mut bench = Bench { reset_by: Some(at(12_000)), ..Bench::new(1) };
        assert_eq!(bench.see(0, Some(request(FenceReason::Lost)), false, true).len(), 2);
        assert_eq!(bench.see(11_999, Some(request(FenceReason::Lost)), false, true), []);
        let reset = [found(0, Proof::Reset)];
        assert_eq!(bench.see(12_000, Some(request(FenceReason::Lost)), false, true), reset);
    }

    #[test]
    fn no_further_device_is_used_once_the_node_is_heard_again() {
        let mut bench = Bench { action: FenceAction::Reboot, ..Bench::new(2) };
        bench.devices[1].level = 2;
        bench.see(0, Some(request(FenceReason::Lost)), false, true);
        assert_eq!(bench.see(9_000, None, true, true), [], "the first device is still in use");
        let restored = [
            FenceEffect::Cancelled(FenceReason::Lost),
            // The device may have cut the power although it reported a failure.
            FenceEffect::On(DeviceIx(0)),
        ];
        assert_eq!(bench.device_finished(10_000, false), restored);
    }

    /// Otherwise one of two power supplies stays off unnoticed.
    #[test]
    fn a_device_is_switched_on_again_when_the_fencing_is_cancelled() {
        let mut bench = Bench { action: FenceAction::Reboot, ..Bench::new(2) };
        bench.see(0, Some(request(FenceReason::Lost)), false, true);
        assert_eq!(bench.device_finished(10, true), [FenceEffect::Off(DeviceIx(1))]);
        assert!(matches!(bench.device_finished(20, false)[..], [FenceEffect::Failed { .. }]));
        assert_eq!(
            bench.see(30, None, true, true),
            [FenceEffect::Cancelled(FenceReason::Lost), FenceEffect::On(DeviceIx(1))]
        );
        assert_eq!(bench.device_finished(40, false), [FenceEffect::On(DeviceIx(0))]);
        assert_eq!(bench.device_finished(50, true), [FenceEffect::SwitchedOn]);
    }

    #[test]
    fn a_node_is_not_fenced_while_it_is_being_switched_on() {
        let mut bench = Bench::new(1);
        bench.action = FenceAction::Reboot;
        bench.see(0, Some(request(FenceReason::Lost)), false, true);
        assert_eq!(bench.device_finished(10, true), [down(10), FenceEffect::On(DeviceIx(0))]);
        assert!(bench.target.is_device_in_use());
        assert_eq!(bench.see(6_000, Some(request(FenceReason::Lost)), false, true), []);
        let started = [
            FenceEffect::SwitchedOn,
            FenceEffect::Started(FenceReason::Lost),
            FenceEffect::Off(DeviceIx(0)),
        ];
        assert_eq!(bench.device_finished(7_000, true), started);
        let mut out = Vec::new();
        bench.target.device_finished(
            at(7_010),
            (DeviceIx(0), Power::On),
            Ok(true),
            bench.action,
            &mut out,
        );
        assert_eq!(out, [], "that it is on does not mean that it is off");
    }

    #[test]
    fn fencings_of_an_earlier_run_count_and_are_completed() {
        let mut bench = Bench::new(1);
        let minutes = |n| Duration::from_mins(n);
        bench.target.restore_history(
            at(0),
            &[minutes(70), minutes(50), minutes(10)],
            vec![],
            vec![DeviceIx(0)],
        );
        assert_eq!(bench.see(1, None, false, false), []);
        assert!(bench.target.needs_permission());
        assert_eq!(bench.see(2, None, false, true), [FenceEffect::On(DeviceIx(0))]);
        assert_eq!(bench.device_finished(3, true), [FenceEffect::SwitchedOn]);
        assert_eq!(
            bench.see(4, Some(request(FenceReason::Lost)), false, true),
            [FenceEffect::Limited(FenceReason::Lost)]
        );
        assert!(bench.target.deadlines().any(|due| due == at(600_000)));
        assert_eq!(bench.see(600_000, Some(request(FenceReason::Lost)), false, true).len(), 2);
        // A node that is heard needs no help.
        let mut bench = Bench::new(1);
        bench.target.restore_history(at(0), &[], vec![], vec![DeviceIx(0)]);
        assert_eq!(bench.see(1, None, true, true), []);
        assert!(!bench.target.needs_permission());
        // A device that reported a failure had cut the power.
        let mut bench = Bench { action: FenceAction::Reboot, ..Bench::new(1) };
        bench.target.restore_history(at(0), &[], vec![DeviceIx(0)], vec![]);
        let late = FenceRequest { delay: Duration::from_secs(4), ..request(FenceReason::Lost) };
        bench.see(1, Some(late), false, false);
        let mut out = Vec::new();
        bench.target.power_reported(at(2), true, bench.action, &mut out);
        assert_eq!(out, [found(0, Proof::Found), FenceEffect::On(DeviceIx(0))]);
    }

    #[test]
    fn an_interrupted_fencing_switches_on_a_node_that_another_one_found_off() {
        for (is_interrupted, is_confirmed, action, switches) in [
            (true, false, FenceAction::Reboot, true),
            (true, false, FenceAction::Off, false),
            (true, true, FenceAction::Reboot, false),
            (false, false, FenceAction::Reboot, false),
        ] {
            let mut bench = Bench { action, ..Bench::new(1) };
            bench.target.restore_history(at(0), &[], vec![DeviceIx(0)], vec![]);
            if is_interrupted {
                bench.target.restore_interruption();
            }
            if is_confirmed {
                bench.target.leave_off();
            }
            bench.target.heard_off(action);
            assert_eq!(bench.see(1, None, false, false), [], "it needs the permission");
            let on = bench.see(2, None, false, true) == [FenceEffect::On(DeviceIx(0))];
            assert_eq!(on, switches, "{is_interrupted} {is_confirmed} {action:?}");
        }
    }

    #[test]
    fn an_operator_can_confirm_that_a_node_is_off() {
        let mut bench = Bench::new(1);
        bench.see(0, Some(request(FenceReason::Lost)), false, true);
        bench.device_finished(100, false);
        bench.target.confirm(at(200));
        assert!(matches!(bench.target.phase(), Phase::Down { .. }));
        assert_eq!(bench.device_finished(300, true), []);
    }

    /// The node may have been started again by then.
    #[test]
    fn a_device_that_cuts_the_power_after_a_confirmation_switches_it_on_again() {
        let mut bench = Bench { action: FenceAction::Reboot, ..Bench::new(1) };
        bench.see(0, Some(request(FenceReason::Lost)), false, true);
        bench.target.confirm(at(200));
        assert_eq!(bench.device_finished(300, true), [FenceEffect::On(DeviceIx(0))]);
        assert_eq!(bench.device_finished(310, true), [FenceEffect::SwitchedOn]);
    }
}
