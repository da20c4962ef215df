//! Runs many schedules, as tests and for `make storm`.

use std::fmt::Write as _;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use crate::seeds::{clock, long_search, number, print_line, selected};

use super::any_two;
use super::excuses::Excuses;
use super::faults::KINDS;
use super::plan::{MS, Mutant};
use super::power::FenceCount;
use super::scenes::{Outcome, SAFE_SCENES, Scene, play};

/// The totals of many schedules.
#[derive(Default)]
struct Totals {
    schedules: u64,
    steps: u64,
    datagrams: u64,
    faults: u64,
    checks: u64,
    opened: u64,
    overlaps: u64,
    slowest: u64,
    kinds: [u64; KINDS],
    fences: FenceCount,
    excuses: Excuses,
}

impl Totals {
    fn add(&mut self, scene: Scene, of: &Outcome) {
        let world = &of.world;
        self.excuses.add(scene, world.oracle.excuses.iter().copied());
        self.schedules += 1;
        self.steps += world.count.steps;
        self.datagrams += world.count.datagrams;
        self.faults += world.count.faults;
        self.checks += world.oracle.checks;
        self.opened += world.oracle.opened;
        self.overlaps += world.oracle.overlaps;
        self.slowest = self.slowest.max(world.oracle.slowest);
        self.kinds.iter_mut().zip(of.kinds).for_each(|(sum, n)| *sum += n);
        self.fences.join(&world.grid.count);
    }

    fn join(&mut self, other: &Self) {
        self.schedules += other.schedules;
        self.steps += other.steps;
        self.datagrams += other.datagrams;
        self.faults += other.faults;
        self.checks += other.checks;
        self.opened += other.opened;
        self.overlaps += other.overlaps;
        self.slowest = self.slowest.max(other.slowest);
        self.kinds.iter_mut().zip(other.kinds).for_each(|(sum, n)| *sum += n);
        self.fences.join(&other.fences);
        self.excuses.join(&other.excuses);
    }
}

/// The seeds of a test. A long search plays all `count`, and the usual ones are an eighth.
fn seeds(count: u64) -> std::ops::Range<u64> {
    selected(count.div_ceil(8), count)
}

/// Runs the schedules until one ends with a violation that begins with a text in `wanted`. Returns
/// the totals and the violation.
fn search(
    scene: impl Fn(u64) -> Scene + Sync,
    seeds: &std::ops::Range<u64>,
    mutant: Mutant,
    wanted: &[&str],
) -> (Totals, Option<(u64, String)>) {
    let next = AtomicU64::new(seeds.start);
    let found: Mutex<Option<(u64, String)>> = Mutex::new(None);
    let total = Mutex::new(Totals::default());
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(2, usize::from) {
            scope.spawn(|| {
                let mut sum = Totals::default();
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end || found.lock().unwrap().is_some() {
                        break;
                    }
                    let outcome = play(scene(seed), seed, mutant, false);
                    sum.add(scene(seed), &outcome);
                    if let Some(what) = outcome.world.oracle.violation
                        && wanted.iter().any(|w| what.starts_with(w))
                    {
                        let mut found = found.lock().unwrap();
                        if found.as_ref().is_none_or(|(first, _)| seed < *first) {
                            *found = Some((seed, what));
                        }
                    }
                }
                total.lock().unwrap().join(&sum);
            });
        }
    });
    (total.into_inner().unwrap(), found.into_inner().unwrap())
}

/// The events of a schedule, one a line.
fn trace(scene: Scene, seed: u64, mutant: Mutant) -> String {
    let lines = play(scene, seed, mutant, true).world.trace.unwrap_or_default();
    lines.join("\n")
}

/// Runs the schedules of a scene. None may end with a violation.
fn check_scene(scene: Scene, count: u64) {
    let range = seeds(count);
    let began = clock();
    let (sum, found) = search(|_| scene, &range, Mutant::None, &[""]);
    if let Some((seed, what)) = found {
        let trace = trace(scene, seed, Mutant::None);
        panic!("{trace}\n{scene:?}, seed {seed}: {what}\nrepeat it with SIM_SEED={seed}");
    }
    if number("SIM_SEED").is_some() {
        print_line(&trace(scene, range.start, Mutant::None));
    }
    print_line(&(describe(&sum, began) + &sum.excuses.describe()));
    sum.excuses.assert_within_caps();
}

/// One of the schedules must end with a violation that begins with a text in `wanted`.
fn assert_noticed(mutant: Mutant, scene: Scene, seeds: &std::ops::Range<u64>, wanted: &[&str]) {
    let (sum, found) = search(|_| scene, seeds, mutant, wanted);
    let Some((seed, what)) = found else {
        panic!("{mutant:?} was not noticed in {} schedules of {scene:?}", sum.schedules);
    };
    print_line(&format!("{mutant:?}: {scene:?}, seed {seed}: {what}"));
}

fn describe(sum: &Totals, began: Instant) -> String {
    let seconds = began.elapsed().as_secs_f64();
    let mut text = format!(
        "{} schedules in {seconds:.1} s: {:.0} a second; {} steps, {} datagrams, {} faults, {} checks, \
         {} gates opened, {} of them while frames of another gate may still have been under way; \
         longest recovery: {} ms",
        sum.schedules,
        sum.schedules as f64 / seconds,
        sum.steps,
        sum.datagrams,
        sum.faults,
        sum.checks,
        sum.opened,
        sum.overlaps,
        sum.slowest / MS,
    );
    if sum.faults > 0 {
        let _ = write!(text, "; by kind {:?}", sum.kinds);
    }
    if sum.fences.off > 0 {
        let _ = write!(text, "; {:?}", sum.fences);
    }
    text
}

#[test]
fn random_faults_never_let_two_hosts_serve() {
    check_scene(Scene::RandomFaults, 5000);
}

#[test]
fn a_holder_without_power_is_replaced_when_its_vote_ends() {
    check_scene(Scene::PowerLoss, 300);
}

#[test]
fn an_unreachable_holder_is_replaced() {
    check_scene(Scene::Unreachable, 300);
}

#[test]
fn a_pause_in_which_everybody_loses_contact_ends_no_connection() {
    check_scene(Scene::Hiccup, 400);
    assert_noticed(Mutant::EndConnectionsAtLapse, Scene::Hiccup, &(0..100), &["connections-kept:"]);
    assert_noticed(Mutant::NoFirstChance, Scene::Hiccup, &(0..100), &["first-chance:"]);
}

#[test]
fn a_patient_lease_delays_no_stop_and_no_move() {
    check_scene(Scene::PatientLease, 480);
}

#[test]
fn a_short_lease_is_as_safe_as_a_long_one() {
    check_scene(Scene::ShortLease, 1200);
    assert_noticed(
        Mutant::ShortQueueTime,
        Scene::ShortLease,
        &(0..2000),
        &["one-holder:", "gate-within-votes:", "addresses-covered:"],
    );
}

#[test]
fn short_lease_times_are_rolled_out_without_a_gap() {
    check_scene(Scene::ShortLeaseChanged, 160);
}

#[test]
fn a_stopped_holder_is_replaced_within_milliseconds() {
    check_scene(Scene::Stop, 300);
}

#[test]
fn a_restarted_daemon_keeps_its_groups() {
    check_scene(Scene::Restart, 300);
}

#[test]
fn a_group_moves_within_milliseconds_on_order() {
    check_scene(Scene::Move, 300);
}

#[test]
fn another_host_takes_over_in_a_drill() {
    check_scene(Scene::Drill, 300);
}

#[test]
fn the_last_host_serves_after_the_others_were_stopped() {
    check_scene(Scene::LastHost, 400);
    // In this one, a returning voter misses the holder's first report.
    assert_eq!(play(Scene::LastHost, 673, Mutant::None, false).world.oracle.violation, None);
}

#[test]
fn losses_one_by_one_leave_the_last_node_serving() {
    check_scene(Scene::OneByOne, 160);
}

/// `make sim` plays all orders.
#[test]
fn any_two_of_three_hosts_serve_in_every_order_of_stops_crashes_and_boots() {
    let all = long_search().is_some();
    check_scene(Scene::EveryOrder, if all { any_two::ORDERS * any_two::KINDS } else { 960 });
}

#[test]
fn the_holder_serves_on_after_the_other_node_and_the_witness_were_stopped() {
    check_scene(Scene::WitnessStops, 160);
}

#[test]
fn a_host_that_boots_alone_does_not_serve_by_its_old_record() {
    check_scene(Scene::LoneBoot, 160);
}

/// Without each of the rules for hosts that leave and return, the oracle must notice a violation.
#[test]
fn breaking_a_rule_for_hosts_that_leave_and_return_is_noticed() {
    for (mutant, scene, wanted) in [
        (Mutant::ShortVoterTimeout, Scene::EveryOrder, "any-two:"),
        (Mutant::WitnessJustEnds, Scene::WitnessStops, "no-gap:"),
        (Mutant::MetMajorityAtBoot, Scene::LoneBoot, "one-holder:"),
    ] {
        assert_noticed(mutant, scene, &(0..2000), &[wanted]);
    }
}

#[test]
fn losses_of_a_majority_end_with_a_confirmation() {
    check_scene(Scene::Confirmed, 160);
}

#[test]
fn losses_of_a_majority_end_with_the_reports_of_fence_devices() {
    check_scene(Scene::MajorityOff, 80);
}

#[test]
fn losses_of_votes_are_safe_during_random_faults() {
    check_scene(Scene::VotersChange, 400);
}

#[test]
fn losses_one_by_one_with_fencing_leave_the_last_node_serving() {
    check_scene(Scene::FencedOneByOne, 160);
    // In this one, a voter that has booted needs a proof while the disk of another one is slow.
    assert_eq!(play(Scene::FencedOneByOne, 405, Mutant::None, false).world.oracle.violation, None);
}

#[test]
fn losses_of_votes_with_fencing_are_safe_during_random_faults() {
    check_scene(Scene::FencedVotersChange, 400);
}

#[test]
fn a_dead_host_is_replaced_without_a_gap_with_fencing() {
    check_scene(Scene::FencedHostReplaced, 100);
}

#[test]
fn voters_do_not_change_while_a_frozen_holder_may_serve() {
    check_scene(Scene::FrozenHolderOutlasts, 16);
}

#[test]
fn a_stopped_node_is_not_fenced_after_a_crash_of_the_holder() {
    check_scene(Scene::CrashBesideStopped, 40);
}

#[test]
fn nodes_that_were_off_do_not_fence_the_node_that_went_on() {
    check_scene(Scene::ReturnWithoutHolder, 40);
}

#[test]
fn the_holders_serve_on_while_the_safety_of_their_groups_changes() {
    check_scene(Scene::SafetyChanges, 320);
}

#[test]
fn the_last_node_serves_after_two_quick_stops_with_fencing() {
    check_scene(Scene::FencedStops, 300);
    // In this one, the first voter and the host that stops want to change a new record at once.
    assert_eq!(play(Scene::FencedStops, 43_727, Mutant::None, false).world.oracle.violation, None);
}

#[test]
fn a_host_started_a_second_time_elsewhere_is_safe() {
    check_scene(Scene::StartedElsewhere, 500);
}

#[test]
fn reloads_are_safe_while_hosts_fail() {
    check_scene(Scene::RollOut, 1000);
}

#[test]
fn adding_an_address_interrupts_no_other() {
    check_scene(Scene::AddressAdded, 300);
}

#[test]
fn common_addresses_are_served_while_the_files_differ() {
    check_scene(Scene::FilesDiffer, 100);
}

#[test]
fn another_lease_is_rolled_out_without_a_gap() {
    check_scene(Scene::LeaseChanged, 100);
}

#[test]
fn a_dead_host_is_replaced_without_a_gap() {
    check_scene(Scene::HostReplaced, 100);
}

#[test]
fn lost_disks_never_let_two_hosts_serve_and_do_not_end_the_service() {
    check_scene(Scene::LostDisks, 200);
}

#[test]
fn voters_that_lost_their_votes_never_let_two_hosts_serve() {
    check_scene(Scene::LostVotes, 500);
}

#[test]
fn random_faults_with_fencing_never_let_two_hosts_serve() {
    check_scene(Scene::FencingFaults, 700);
    // In this one, vipd stops while its gate is open but not attached, and starts again at once.
    assert_eq!(
        play(Scene::FencingFaults, 27_812, Mutant::None, false).world.oracle.violation,
        None
    );
}

#[test]
fn a_lost_holder_is_powered_off_and_replaced() {
    check_scene(Scene::FencedHolder, 200);
}

#[test]
fn a_host_that_returns_serves_only_when_its_power_is_safe() {
    check_scene(Scene::ReturnWhileFenced, 200);
    assert_noticed(
        Mutant::AgentOutlivesRun,
        Scene::ReturnWhileFenced,
        &(0..500),
        &["serves-with-power:"],
    );
}

#[test]
fn one_of_two_disconnected_nodes_serves() {
    check_scene(Scene::TwoNodesSplit, 300);
}

#[test]
fn ordinary_events_power_off_no_host() {
    check_scene(Scene::OrdinaryEvents, 300);
}

#[test]
fn a_group_without_fencing_does_not_wait_for_a_fence_device() {
    check_scene(Scene::DeadDevices, 100);
}

#[test]
fn a_lost_holder_without_a_fence_device_is_reset_by_its_watchdog() {
    check_scene(Scene::WatchdogReset, 150);
}

#[test]
fn a_disconnected_node_does_not_fence_the_other_one() {
    check_scene(Scene::NoGateway, 150);
}

#[test]
fn one_of_two_disconnected_holders_takes_over_both_groups() {
    check_scene(Scene::BothServe, 200);
}

#[test]
fn a_host_without_power_is_not_fenced() {
    check_scene(Scene::NoPower, 150);
}

#[test]
fn a_running_host_cannot_be_confirmed_as_off() {
    check_scene(Scene::WrongConfirmation, 50);
}

/// At least one mutant for each of the "Seven rules" in docs/internals/safety.md, in the order of the document. The oracle must
/// notice each.
#[test]
fn breaking_any_rule_of_fencing_is_noticed() {
    for (mutant, scene, wanted) in [
        (Mutant::HideOtherVoters, Scene::OrdinaryEvents, "spare-healthy:"),
        (Mutant::HideStop, Scene::OrdinaryEvents, "spare-healthy:"),
        (Mutant::FenceAtOnce, Scene::OrdinaryEvents, "spare-healthy:"),
        (Mutant::IgnoreGateway, Scene::NoGateway, "cut-off-host-waits:"),
        (Mutant::NoDeviceTime, Scene::BothServe, "one-survivor:"),
        (Mutant::NoPowerReport, Scene::NoPower, "spare-powerless:"),
        (Mutant::NoWatchdogReset, Scene::WatchdogReset, "watchdog-first:"),
        (Mutant::ConfirmRunningHost, Scene::WrongConfirmation, "one-holder:"),
    ] {
        assert_noticed(mutant, scene, &(0..2000), &[wanted]);
    }
}

#[test]
fn groups_with_sync_are_together_after_random_faults() {
    check_scene(Scene::SyncFaults, 600);
}

#[test]
fn groups_with_sync_move_together_when_one_check_fails() {
    check_scene(Scene::SyncFailure, 200);
}

#[test]
fn groups_with_sync_move_together_on_order_and_power_loss() {
    check_scene(Scene::SyncMove, 200);
}

#[test]
fn groups_with_sync_stay_if_the_check_fails_on_every_host() {
    check_scene(Scene::SyncSharedFailure, 100);
}

#[test]
fn groups_with_spread_are_apart_after_random_faults() {
    check_scene(Scene::SpreadFaults, 600);
}

#[test]
fn a_returning_host_takes_one_of_the_groups_with_spread() {
    check_scene(Scene::SpreadReturn, 200);
}

#[test]
fn a_free_host_takes_the_group_that_another_cannot_serve() {
    check_scene(Scene::SpreadFailure, 300);
}

#[test]
fn a_check_that_fails_on_every_host_moves_no_group() {
    check_scene(Scene::SharedFailure, 300);
}

#[test]
fn a_holder_that_cannot_serve_is_replaced_once() {
    check_scene(Scene::HolderFailure, 300);
}

#[test]
fn a_group_is_not_handed_to_a_node_that_cannot_win_it() {
    check_scene(Scene::CannotWin, 100);
}

#[test]
fn a_preferred_node_takes_the_group_back_without_a_gap() {
    check_scene(Scene::PreferredReturns, 200);
}

/// The oracle must notice faults that are injected on purpose. Otherwise it would miss real ones,
/// too.
#[test]
#[ignore = "takes minutes: make test-search"]
fn faults_injected_on_purpose_are_noticed() {
    for (mutant, scene) in [
        (Mutant::GateFullTerm, Scene::Unreachable),
        (Mutant::OutdatedVoteFile, Scene::LostVotes),
        (Mutant::AssumeAllConnected, Scene::CannotWin),
        (Mutant::ShortVote, Scene::Unreachable),
        (Mutant::ShortRestart, Scene::RandomFaults),
        (Mutant::ForgottenLoan, Scene::LastHost),
        (Mutant::ReturnUnheard, Scene::Confirmed),
        (Mutant::NoQuiet, Scene::LostVotes),
        (Mutant::VotesKnownTooEarly, Scene::LostVotes),
        (Mutant::GateIgnoresClose, Scene::Stop),
        (Mutant::SameGateId, Scene::StartedElsewhere),
        (Mutant::FastClocks, Scene::Unreachable),
        (Mutant::StoppedClock, Scene::PausedMachine),
        (Mutant::None, Scene::TwoConnected),
        (Mutant::StaleClock, Scene::RandomFaults),
        (Mutant::ReleaseBeforeClosing, Scene::Stop),
        (Mutant::SaveFirstVoteOnly, Scene::LostVotes),
        (Mutant::FalseFenceReport, Scene::FencedHolder),
        (Mutant::VoteExpires, Scene::FencedHolder),
        (Mutant::NoProofAfterLoss, Scene::FencingFaults),
        (Mutant::UncoveredAddress, Scene::AddressAdded),
    ] {
        // Few schedules show these. To begin with one that did saves a minute.
        // `--nocapture` prints the seeds, which change with the schedules.
        let first = match mutant {
            Mutant::OutdatedVoteFile => 295,
            Mutant::NoProofAfterLoss => 392,
            Mutant::VotesKnownTooEarly => 3161,
            _ => 0,
        };
        let wanted = [
            "one-holder:",
            "gate-within-votes:",
            "one-vote:",
            "close-before-release:",
            "announce-while-open:",
            "service:",
            "addresses-covered:",
        ];
        assert_noticed(mutant, scene, &(first..first + 5000), &wanted);
    }
}

/// The scenes take turns. One is twenty times as long as the others and leaves little to chance, so
/// it gives most of its turns to random faults.
fn scene_in_storm(seed: u64) -> Scene {
    // A turn has several seeds in a row, because a scene may choose its cluster by their remainder.
    let turn = usize::try_from(seed / any_two::KINDS).unwrap();
    let keeps_its_turn = (turn / SAFE_SCENES.len()).is_multiple_of(32);
    match SAFE_SCENES[turn % SAFE_SCENES.len()] {
        Scene::FrozenHolderOutlasts if !keeps_its_turn => Scene::FencingFaults,
        scene => scene,
    }
}

/// Schedules that only a long search finds.
#[test]
fn rare_schedules_end_with_every_group_in_its_place() {
    for (scene, seed, what) in [
        (Scene::SpreadFailure, 117_698, "the report of the failure is overtaken"),
        (Scene::FencingFaults, 152_942, "the only voter boots beside a silent node"),
        (Scene::FencingFaults, 235_346, "a stop leaves the only vote with a host that fails"),
        (Scene::RandomFaults, 262_656, "an address changes its group during a restart"),
        (Scene::SafetyChanges, 312_978, "a restart waits for a lease that is not yet granted"),
        (Scene::RollOut, 937_987, "a group returns in the moment in which its votes are released"),
        (Scene::PatientLease, 6103, "a second stop waits for two changes on slow disks"),
        (Scene::SafetyChanges, 48_712, "the release of a plain holder is overtaken"),
        (Scene::ShortLease, 153_142, "handovers to the preferred node have failed"),
    ] {
        assert_eq!(play(scene, seed, Mutant::None, false).world.oracle.violation, None, "{what}");
    }
}

/// `make storm`: runs `VIPD_STORM` schedules, beginning with the seed `VIPD_STORM_FROM`. It goes on
/// after a violation, so that one long run shows them all.
#[test]
#[ignore = "long: make storm, make test-slow"]
fn storm() {
    const MAX_VIOLATIONS: usize = 50;
    let mut from = number("VIPD_STORM_FROM").unwrap_or(0);
    let end = from + number("VIPD_STORM").unwrap_or(1_000_000);
    let (began, mut sum, mut violations) = (clock(), Totals::default(), Vec::new());
    while from < end && violations.len() < MAX_VIOLATIONS {
        let range = from..end.min(from + 20_000);
        let (part, found) = search(scene_in_storm, &range, Mutant::None, &[""]);
        sum.join(&part);
        if let Some((seed, what)) = found {
            print_line(&format!("{:?}, seed {seed}: {what}", scene_in_storm(seed)));
            violations.push(seed);
            from = seed + 1;
        } else {
            print_line(&describe(&sum, began));
            from = range.end;
        }
    }
    if let Some(&first) = violations.first() {
        let trace = trace(scene_in_storm(first), first, Mutant::None);
        panic!(
            "{trace}\nThis was seed {first}. All seeds with a violation: {violations:?}\n\
             Repeat one with VIPD_STORM_FROM=SEED make storm STORM=1"
        );
    }
    print_line(&sum.excuses.describe());
    sum.excuses.assert_within_caps();
}
