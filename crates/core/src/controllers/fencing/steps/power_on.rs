//! Switches a fenced node on again.
//!
//! Its [`PowerGoal`] is stored and shared. So another node, or the next run of this one, completes
//! what this run could not, and no node switches on a host that an operator has confirmed to be off.

use std::time::Duration;

use vipd_formats::config::{Device, FenceAction};
use vipd_formats::types::{DeviceIx, Instant};
use vipd_formats::wire::peer::power::{PowerGoal, Wanted};

use super::{ECHO, FenceEffect, sole_supplies};

/// How often the devices are told to switch the node on.
const ATTEMPTS: u32 = 3;
/// The pause between two attempts. Meanwhile another node may succeed.
const PAUSE: Duration = Duration::from_secs(5);
/// How long a goal of another node or of an earlier run must stand before this run acts on it. By
/// then it has learned of a newer one.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// What [`PowerOn::step`] needs to know about a node that is not being fenced.
#[derive(Clone, Copy, Debug)]
pub(super) struct Situation<'a> {
    pub(super) heard: Option<Instant>,
    /// Whether it is silent, and no grant waits for the proof that it is off.
    pub(super) may_boot: bool,
    pub(super) has_permission: bool,
    pub(super) devices: &'a [Device],
    pub(super) action: FenceAction,
}

/// One attempt with all devices that may have cut the power.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Round {
    left: Vec<DeviceIx>,
    /// Devices that failed to switch off while others worked. Their failure is ignored.
    unreliable: Vec<DeviceIx>,
    failed: Vec<DeviceIx>,
    error: Box<str>,
    has_switched: bool,
}

/// The power that is owed to one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PowerOn {
    goal: PowerGoal,
    /// When the goal last changed here, or a device was last in use.
    since: Instant,
    /// Whether the fencing under way has set the goal.
    is_new_goal: bool,
    /// The devices used to switch the node off, and whether each succeeded. A device that reported
    /// a failure may still have cut the power.
    used: Vec<(DeviceIx, bool)>,
    round: Option<Round>,
    failures: u32,
    not_before: Instant,
    /// Whether only the permission is missing.
    is_due: bool,
}

impl PowerOn {
    pub(super) fn goal(&self) -> PowerGoal {
        self.goal
    }

    /// When the node was switched on, if it was not heard since.
    pub(super) fn switched_on_at(&self) -> Option<Instant> {
        (self.goal.wanted == Wanted::SwitchedOn).then_some(self.since)
    }

    pub(super) fn is_due(&self) -> bool {
        self.is_due
    }

    pub(super) fn is_switching(&self) -> bool {
        self.round.is_some()
    }

    pub(super) fn is_repeating(&self) -> bool {
        self.failures > 0
    }

    pub(super) fn has_used_a_device(&self) -> bool {
        !self.used.is_empty()
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.is_owed().then_some(self.not_before)
    }

    fn is_owed(&self) -> bool {
        self.goal.wanted == Wanted::On || !self.used.is_empty()
    }

    fn want(&mut self, now: Instant, wanted: Wanted) {
        if self.goal.wanted != wanted {
            self.goal = PowerGoal { number: self.goal.number.saturating_add(1), wanted };
            self.since = now;
        }
    }

    /// Takes the goal of another node or of an earlier run, if it is newer.
    pub(super) fn adopt(&mut self, now: Instant, goal: PowerGoal) {
        if goal > self.goal {
            (self.goal, self.since, self.is_new_goal) = (goal, now, false);
            self.not_before = self.not_before.max(now + SETTLE_TIME);
        }
    }

    /// An operator has confirmed that the node is off.
    pub(super) fn leave_off(&mut self, now: Instant) {
        self.want(now, Wanted::Off);
        self.is_new_goal = false;
        self.forget();
    }

    fn forget(&mut self) {
        self.used.clear();
        self.failures = 0;
    }

    /// A device is about to cut the power, or has done so.
    pub(super) fn owe(&mut self, now: Instant, action: FenceAction) {
        if action == FenceAction::Reboot && !matches!(self.goal.wanted, Wanted::On | Wanted::Off) {
            self.want(now, Wanted::On);
            self.is_new_goal = true;
        }
    }

    /// A device has cut the power, or it has failed and may have done so.
    pub(super) fn used(&mut self, now: Instant, device: DeviceIx, has_worked: bool) {
        self.used.retain(|(used, _)| *used != device);
        self.used.push((device, has_worked));
        (self.since, self.failures) = (now, 0);
    }

    /// A fencing has ended. If it has switched nothing, it owes nothing.
    pub(super) fn fencing_ended(&mut self, now: Instant) {
        if std::mem::take(&mut self.is_new_goal) && self.used.is_empty() {
            self.want(now, Wanted::AsItIs);
        }
    }

    /// A device is in use, here or on another node. That the node is heard proves nothing meanwhile.
    pub(super) fn wait(&mut self, now: Instant) {
        (self.since, self.is_due) = (now, false);
    }

    pub(super) fn step(&mut self, now: Instant, is: Situation<'_>, out: &mut Vec<FenceEffect>) {
        if is.heard.is_some_and(|heard| heard > self.since + ECHO) {
            // It has power, but one of several supplies may still be off.
            self.want(now, Wanted::AsItIs);
            self.used.retain(|(used, _)| sole_supplies(is.devices).all(|sole| sole != *used));
            if now >= self.not_before {
                self.switch_on(&[], is.action, out);
            }
        }
        if is.action != FenceAction::Reboot || self.goal.wanted == Wanted::Off {
            self.forget();
            self.is_due = false;
            return;
        }
        self.is_due = self.is_owed() && is.may_boot && now >= self.not_before;
        if self.is_due && is.has_permission {
            if self.used.is_empty() {
                // Which level was used is not known here.
                let mut all: Vec<_> = DeviceIx::all().zip(is.devices).collect();
                all.retain(|(_, device)| device.switches_power());
                all.sort_by_key(|(_, device)| device.level);
                self.used = all.into_iter().map(|(device, _)| (device, false)).collect();
            }
            if self.used.is_empty() {
                self.want(now, Wanted::AsItIs);
            }
            self.switch_on(&[], is.action, out);
        }
    }

    /// Switches on every device that was used: first the devices in `first`, which supply the node,
    /// then the others, starting with the last one used.
    pub(super) fn switch_on(
        &mut self,
        first: &[DeviceIx],
        action: FenceAction,
        out: &mut Vec<FenceEffect>,
    ) {
        let used = std::mem::take(&mut self.used);
        self.is_due = false;
        if action != FenceAction::Reboot || self.goal.wanted == Wanted::Off || used.is_empty() {
            return self.forget();
        }
        let was_used = |device: &DeviceIx| used.iter().any(|(used, _)| used == device);
        let others = used.iter().rev().map(|(device, _)| *device).filter(|d| !first.contains(d));
        let mut left: Vec<_> = first.iter().copied().filter(was_used).chain(others).collect();
        // If no device worked, its answer is all that is known.
        let any_worked = used.iter().any(|(_, has_worked)| *has_worked);
        let failed = used.iter().filter(|(_, has_worked)| any_worked && !has_worked);
        let unreliable = failed.map(|(device, _)| *device).collect();
        out.push(FenceEffect::On(left.remove(0)));
        self.round = Some(Round { left, unreliable, ..Round::default() });
    }

    /// Takes the result of an order to switch on: `Ok` with whether the power was off until then.
    pub(super) fn device_finished(
        &mut self,
        now: Instant,
        device: DeviceIx,
        result: Result<bool, Box<str>>,
        out: &mut Vec<FenceEffect>,
    ) {
        let Some(mut round) = self.round.take() else { return };
        match result {
            Ok(has_switched) => round.has_switched |= has_switched,
            Err(_) if round.unreliable.contains(&device) => {}
            Err(error) => {
                round.failed.insert(0, device);
                round.error = error;
            }
        }
        if self.goal.wanted == Wanted::Off {
            return self.forget();
        }
        if !round.left.is_empty() {
            out.push(FenceEffect::On(round.left.remove(0)));
            self.round = Some(round);
            return;
        }
        self.failures += 1;
        if round.failed.is_empty() {
            out.extend(round.has_switched.then_some(FenceEffect::SwitchedOn));
            self.end(now, Wanted::SwitchedOn);
        } else if self.goal.wanted == Wanted::SwitchedOn {
            // Another node has done it.
            self.failures = 0;
        } else if self.failures < ATTEMPTS {
            self.used.extend(round.failed.into_iter().map(|device| (device, false)));
            self.not_before = now + PAUSE;
        } else {
            out.push(FenceEffect::StaysOff(round.error));
            self.end(now, Wanted::AsItIs);
        }
    }

    fn end(&mut self, now: Instant, result: Wanted) {
        self.failures = 0;
        if self.goal.wanted == Wanted::On {
            self.want(now, result);
        }
    }
}
