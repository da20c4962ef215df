//! One node is fenced and switched on again, step by step.

use vipd_formats::wire::peer::power::Wanted;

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
            may_boot: !heard,
            is_fenced_elsewhere: false,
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
        let power = if self.target.power_on.is_switching() { Power::On } else { Power::Off };
        self.target.device_finished(at(ms), (self.device, power), result, self.action, &mut out);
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
fn a_node_stays_off_until_its_device_has_also_proved_that_for_later_grants() {
    for device_answers in [true, false] {
        let mut bench = Bench::new(1);
        bench.action = FenceAction::Reboot;
        bench.see(0, Some(request(FenceReason::Lost)), false, true);
        let grants = BTreeSet::from([GateId(7), GateId(8)]);
        let more = FenceRequest { grants, ..request(FenceReason::Lost) };
        bench.see(100, Some(more.clone()), false, true);

        assert_eq!(bench.device_finished(500, true), [down(500), FenceEffect::Off(DeviceIx(0))]);
        assert_eq!(bench.see(20_000, Some(more), false, true), []);

        bench.input.0 = None;
        let switch_on = FenceEffect::On(DeviceIx(0));
        if device_answers {
            let proof = FenceEffect::Down {
                proof: Proof::Found,
                why: FenceReason::Lost,
                took: Duration::ZERO,
                grants: BTreeSet::from([GateId(8)]),
            };
            assert_eq!(bench.set_found_off(21_000), [proof, switch_on]);
        } else {
            assert_eq!(bench.device_finished(21_000, false), [switch_on]);
        }
    }
}

#[test]
fn each_attempt_waits_for_a_turn_but_not_the_second_power_supply() {
    let mut bench = Bench::new(3);
    bench.devices[2].level = 2;
    bench.see(0, Some(request(FenceReason::Lost)), false, true);
    bench.turn = 9_000;
    assert_eq!(bench.device_finished(10, true), [FenceEffect::Off(DeviceIx(1))], "the same level");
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
        assert_eq!(bench.see(round + 2, None, true, true), [], "sent before it was switched off");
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
    assert_eq!(bench.device_finished(15, true), [FenceEffect::Off(DeviceIx(0))], "checked again");
    assert_eq!(bench.device_finished(20, true), [down(20), FenceEffect::On(DeviceIx(0))]);
    assert_eq!(bench.device_finished(30, false), [FenceEffect::On(DeviceIx(1))]);
    assert_eq!(bench.device_finished(40, true), []);
    assert_eq!(bench.see(5_039, None, false, true), []);
    assert_eq!(bench.see(5_040, None, false, true), [FenceEffect::On(DeviceIx(0))], "again");
    assert_eq!(bench.device_finished(5_050, true), [FenceEffect::SwitchedOn]);
    assert_eq!(bench.target.goal().wanted, Wanted::SwitchedOn);
}

#[test]
fn a_node_stays_off_after_three_attempts_to_switch_it_on() {
    let mut bench = Bench { action: FenceAction::Reboot, ..Bench::new(1) };
    bench.see(0, Some(request(FenceReason::Lost)), false, true);
    bench.device_finished(10, true);
    for ms in [10_000, 20_000] {
        assert_eq!(bench.device_finished(ms - 5_000, false), []);
        assert_eq!(bench.see(ms, None, false, true), [FenceEffect::On(DeviceIx(0))]);
    }
    assert_eq!(bench.device_finished(20_010, false), [FenceEffect::StaysOff("no power".into())]);
    assert_eq!(bench.see(60_000, None, false, true), []);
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
    bench.target.power_reported(at(100), false, &mut out);
    assert_eq!(out, [], "it has power");
    bench.target.power_reported(at(200), true, &mut out);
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
    assert_eq!(bench.device_finished(10_000, false), [FenceEffect::Cancelled(FenceReason::Lost)]);
    assert_eq!(bench.see(12_000, None, true, true), [], "it has power");
    assert_eq!(bench.see(60_000, None, false, true), [], "somebody has switched it off");
}

/// Otherwise one of two power supplies stays off unnoticed.
#[test]
fn a_device_is_switched_on_again_when_the_fencing_is_cancelled() {
    let mut bench = Bench { action: FenceAction::Reboot, ..Bench::new(2) };
    bench.see(0, Some(request(FenceReason::Lost)), false, true);
    assert_eq!(bench.device_finished(10, true), [FenceEffect::Off(DeviceIx(1))]);
    assert!(matches!(bench.device_finished(20, false)[..], [FenceEffect::Failed { .. }]));
    assert_eq!(bench.see(30, None, true, true), [FenceEffect::Cancelled(FenceReason::Lost)]);
    assert_eq!(bench.see(2_000, None, true, false), [FenceEffect::On(DeviceIx(1))]);
    assert_eq!(bench.device_finished(2_040, false), [FenceEffect::On(DeviceIx(0))]);
    assert_eq!(bench.device_finished(2_050, true), [FenceEffect::SwitchedOn]);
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
fn fencings_of_an_earlier_run_count_towards_the_limit() {
    let mut bench = Bench::new(1);
    bench.target.restore_history(at(0), &[70, 50, 10].map(Duration::from_mins));
    assert_eq!(
        bench.see(4, Some(request(FenceReason::Lost)), false, true),
        [FenceEffect::Limited(FenceReason::Lost)]
    );
    assert!(bench.target.deadlines().any(|due| due == at(600_000)));
    assert_eq!(bench.see(600_000, Some(request(FenceReason::Lost)), false, true).len(), 2);
}

/// A node whose power another node or an earlier run may have cut.
fn owed() -> Bench {
    let mut bench = Bench { action: FenceAction::Reboot, ..Bench::new(1) };
    bench.target.adopt_goal(at(0), PowerGoal { number: 1, wanted: Wanted::On });
    bench
}

#[test]
fn a_node_that_another_run_has_fenced_is_switched_on_with_permission() {
    let mut bench = owed();
    assert_eq!(bench.see(1_000, None, false, true), [], "a newer goal may be on its way");
    assert_eq!(bench.see(2_000, None, false, false), []);
    assert!(bench.target.needs_permission());
    assert_eq!(bench.see(2_001, None, false, true), [FenceEffect::On(DeviceIx(0))]);
    assert_eq!(bench.device_finished(2_010, true), [FenceEffect::SwitchedOn]);
    assert!(!bench.target.needs_permission());
}

#[test]
fn nothing_is_owed_to_a_node_that_was_heard_or_switched_on_by_another() {
    let mut heard = owed();
    heard.see(1_500, None, true, true);
    let mut done = owed();
    done.target.adopt_goal(at(1_500), PowerGoal { number: 2, wanted: Wanted::SwitchedOn });
    for mut bench in [heard, done] {
        bench.target.adopt_goal(at(2_000), PowerGoal { number: 1, wanted: Wanted::On });
        assert_eq!(bench.see(60_000, None, false, true), []);
    }
}

#[test]
fn a_node_that_was_off_already_is_not_switched_on() {
    let mut bench = Bench { action: FenceAction::Reboot, ..Bench::new(1) };
    bench.see(0, Some(request(FenceReason::Lost)), false, true);
    assert_eq!(bench.target.goal().wanted, Wanted::On, "before the device is used");
    assert_eq!(bench.set_found_off(20), [found(20, Proof::Found)]);
    assert_eq!(bench.see(60_000, None, false, true), []);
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

/// Somebody may be working on it.
#[test]
fn a_node_that_was_confirmed_off_while_a_device_worked_stays_off() {
    for (is_here, has_cut) in [(true, true), (true, false), (false, true), (false, false)] {
        let mut bench = Bench { action: FenceAction::Reboot, ..Bench::new(1) };
        bench.see(0, Some(request(FenceReason::Lost)), false, true);
        if is_here {
            bench.target.confirm(at(200));
        } else {
            bench.target.leave_off(at(200));
        }
        let mut effects = bench.see(250, None, false, true);
        effects.extend(bench.device_finished(300, has_cut));
        effects.extend(bench.see(60_000, None, false, true));
        assert!(!effects.contains(&FenceEffect::On(DeviceIx(0))), "{is_here} {has_cut}");
        bench.see(70_000, None, true, true);
        assert_eq!(bench.target.goal().wanted, Wanted::AsItIs, "it is heard again");
    }
}
