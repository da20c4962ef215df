//! The reconciler against a kernel that refuses and loses entries.

use std::net::IpAddr;
use std::time::Duration;

use proptest::prelude::*;
use vipd_data::event::Failure;
use vipd_data::event::routing::{
    Change, Entry, EntryState, Present, Report, Route, Rule, Trouble, Wanted,
};
use vipd_formats::config::{Net, RouteKind};
use vipd_formats::types::{Family, IfIndex, Instant};

use super::*;

const SECOND: Duration = Duration::from_secs(1);
const DENIED: Failure = Failure::Errno(1);

fn route(table: u32) -> Entry {
    let to = Net::all(Family::V4);
    let source = Some(IpAddr::from([192, 0, 2, 85]));
    let via = Some(IpAddr::from([192, 0, 2, 1]));
    let (kind, onlink) = (RouteKind::Unicast, false);
    Entry::Route(Route { table, to, metric: 0, kind, via, onlink, index: IfIndex(2), source })
}

fn rule(table: u32) -> Entry {
    let from = Some(Net { ip: [192, 0, 2, 85].into(), prefix: 32 });
    let (to, interface, fwmark) = (None, None, None);
    let (family, priority) = (Family::V4, 1000);
    Entry::Rule(Rule { family, priority, from, to, interface, fwmark, table })
}

fn wanted(all: &[Entry]) -> Wanted {
    all.iter().map(|entry| (entry.clone(), 2)).collect()
}

fn at(ms: u64) -> Instant {
    Instant::BOOT + Duration::from_secs(100) + Duration::from_millis(ms)
}

/// Makes all planned requests to a kernel that answers `result`. Returns the requests.
fn run_requests(
    reconciler: &mut Reconciler,
    now: Instant,
    kernel: &mut Present,
    result: Result<(), Failure>,
) -> Vec<Change> {
    reconciler.observe(now, kernel.clone(), false);
    let changes = reconciler.plan(now);
    for change in &changes {
        if result.is_ok() {
            match change {
                Change::Add(entry) => kernel.insert(entry.clone()),
                Change::Delete(entry) => kernel.remove(entry),
            };
        }
        reconciler.done(now, change, result);
    }
    reconciler.observe(now, kernel.clone(), false);
    changes
}

#[test]
fn routes_are_added_first_and_rules_are_removed_first() {
    let (mut reconciler, mut kernel) = (Reconciler::default(), Present::new());
    reconciler.set_wanted(wanted(&[rule(100), route(100)]));
    let came = run_requests(&mut reconciler, at(0), &mut kernel, Ok(()));
    assert_eq!(came, [Change::Add(route(100)), Change::Add(rule(100))]);
    assert_eq!(run_requests(&mut reconciler, at(1), &mut kernel, Ok(())), []);
    assert_eq!(reconciler.deadline(), None);
    reconciler.set_wanted(wanted(&[route(200)]));
    let went = run_requests(&mut reconciler, at(2), &mut kernel, Ok(()));
    assert_eq!(
        went,
        [Change::Delete(rule(100)), Change::Delete(route(100)), Change::Add(route(200))]
    );
    assert!(
        reconciler.report().removed_leftovers.is_empty(),
        "what this run put there is no leftover"
    );
}

#[test]
fn leftovers_are_removed_once_the_needed_entries_are_known() {
    let mut kernel = Present::from([route(100), rule(100), route(300)]);
    // Another daemon on this host uses the same mark, but has its own list.
    let known = [route(100).identity(), rule(100)].into();
    let mut reconciler = Reconciler::new(known);
    assert_eq!(run_requests(&mut reconciler, at(0), &mut kernel, Ok(())), []);
    reconciler.set_wanted(Wanted::new());
    run_requests(&mut reconciler, at(1), &mut kernel, Ok(()));
    assert_eq!(kernel, Present::from([route(300)]));
    assert_eq!(reconciler.report().removed_leftovers.len(), 2);
    assert!(reconciler.report().removed_leftovers.is_empty(), "reported once");
}

#[test]
fn a_route_without_its_source_is_replaced() {
    let mut reconciler = Reconciler::default();
    reconciler.set_wanted(wanted(&[route(100)]));
    let mut kernel = Present::new();
    run_requests(&mut reconciler, at(0), &mut kernel, Ok(()));
    kernel = Present::from([route(100).identity()]);
    let changes = run_requests(&mut reconciler, at(1), &mut kernel, Ok(()));
    assert_eq!(changes, [Change::Delete(route(100).identity()), Change::Add(route(100))]);
}

#[test]
fn a_deleted_entry_is_restored_up_to_a_limit() {
    let (mut reconciler, mut kernel) = (Reconciler::default(), Present::new());
    reconciler.set_wanted(wanted(&[route(100)]));
    run_requests(&mut reconciler, at(0), &mut kernel, Ok(()));
    for n in 1..=2 {
        kernel.clear();
        assert_eq!(
            run_requests(&mut reconciler, at(n), &mut kernel, Ok(())),
            [Change::Add(route(100))]
        );
        let state = reconciler.report().state(&route(100)).unwrap();
        assert_eq!((state.here, state.trouble, u64::from(state.restored)), (true, None, n));
    }
    kernel.clear();
    assert_eq!(run_requests(&mut reconciler, at(3), &mut kernel, Ok(())), [], "not a third time");
    let state = reconciler.report().state(&route(100)).unwrap();
    assert_eq!((state.here, state.trouble), (false, Some(Trouble::Contended)));
    assert_eq!(reconciler.deadline(), Some(at(3) + SECOND));
    run_requests(&mut reconciler, at(3) + SECOND, &mut kernel, Ok(()));
    assert!(kernel.contains(&route(100)));
    reconciler.observe(at(70_000), kernel.clone(), false);
    assert_eq!(reconciler.report().state(&route(100)).unwrap().trouble, None, "left alone again");
}

#[test]
fn an_entry_removed_with_its_address_does_not_count_as_deleted() {
    let (mut reconciler, mut kernel) = (Reconciler::default(), Present::new());
    reconciler.set_wanted(wanted(&[route(100)]));
    run_requests(&mut reconciler, at(0), &mut kernel, Ok(()));
    for n in 1..=9 {
        reconciler.observe(at(n), Present::new(), true);
        assert_eq!(reconciler.plan(at(n)), [Change::Add(route(100))]);
        reconciler.observe(at(n), kernel.clone(), false);
    }
    assert_eq!(
        reconciler.report().state(&route(100)),
        Some(EntryState { here: true, ..EntryState::default() })
    );
}

#[test]
fn a_route_that_the_kernel_removes_after_its_report_is_restored_without_blame() {
    let (mut reconciler, mut kernel) = (Reconciler::default(), Present::new());
    reconciler.set_wanted(wanted(&[route(100)]));
    run_requests(&mut reconciler, at(0), &mut kernel, Ok(()));

    reconciler.observe(at(1), kernel.clone(), true);
    kernel.clear();
    let again = reconciler.deadline().expect("the routes are listed once more");
    run_requests(&mut reconciler, again, &mut kernel, Ok(()));
    assert!(kernel.contains(&route(100)));
    assert_eq!(reconciler.report().state(&route(100)).unwrap().restored, 0);
    assert_eq!(reconciler.deadline(), None);

    kernel.clear();
    run_requests(&mut reconciler, again, &mut kernel, Ok(()));
    assert_eq!(reconciler.report().state(&route(100)).unwrap().restored, 1, "another program");
}

#[test]
fn a_refused_request_is_repeated_with_growing_pauses() {
    let (mut reconciler, mut kernel) = (Reconciler::default(), Present::new());
    reconciler.set_wanted(wanted(&[route(100)]));
    let (mut now, mut asked) = (at(0), 0);
    while now < at(120_000) {
        asked += run_requests(&mut reconciler, now, &mut kernel, Err(DENIED)).len();
        let trouble = reconciler.report().state(&route(100)).unwrap().trouble;
        assert_eq!(trouble.is_some(), asked > 1, "the first refusal may be early");
        now = reconciler.deadline().expect("it is asked for again");
    }
    assert!((10..16).contains(&asked), "{asked} requests in two minutes");
    run_requests(&mut reconciler, now, &mut kernel, Ok(()));
    assert_eq!(
        reconciler.report().state(&route(100)),
        Some(EntryState { here: true, ..EntryState::default() })
    );
}

#[test]
fn a_request_without_effect_is_not_repeated_in_a_loop() {
    let (mut reconciler, kernel) = (Reconciler::default(), Present::new());
    reconciler.set_wanted(wanted(&[route(100)]));
    let mut asked = 0;
    for _ in 0..100 {
        reconciler.observe(at(0), kernel.clone(), false);
        for change in reconciler.plan(at(0)) {
            asked += 1;
            reconciler.done(at(0), &change, Ok(()));
        }
    }
    assert_eq!(asked, 1);
}

#[test]
fn an_entry_that_cannot_be_removed_is_reported() {
    let (mut reconciler, mut kernel) = (Reconciler::default(), Present::new());
    reconciler.set_wanted(wanted(&[rule(100)]));
    run_requests(&mut reconciler, at(0), &mut kernel, Ok(()));
    reconciler.set_wanted(Wanted::new());
    run_requests(&mut reconciler, at(1), &mut kernel, Err(DENIED));
    run_requests(&mut reconciler, at(100), &mut kernel, Err(DENIED));
    assert_eq!(reconciler.report().stuck, [(rule(100), DENIED)]);
    assert!(!reconciler.is_clean());
    run_requests(&mut reconciler, at(300), &mut kernel, Ok(()));
    assert_eq!(reconciler.report(), Report::default());
    assert!(reconciler.is_clean());
}

proptest! {
    /// Entries are needed, deleted, and refused at random. Once the kernel accepts requests, it has
    /// exactly the needed entries, and those of others are untouched.
    #[test]
    fn the_kernel_gets_exactly_the_needed_entries(
        turns in prop::collection::vec(
            (0u32..8, prop::option::of(0u32..4), any::<bool>(), 0u64..3000), 1..40),
    ) {
        let foreign = route(999);
        let (mut reconciler, mut kernel) = (Reconciler::default(), Present::from([foreign.clone()]));
        let mut now = at(0);
        let mut all = Vec::new();
        for (want, delete, obeys, ms) in turns {
            all = (0..3).filter(|n| want & (1 << n) != 0).map(|n| route(100 + n)).collect();
            reconciler.set_wanted(wanted(&all));
            if let Some(n) = delete {
                kernel.remove(&route(100 + n));
            }
            run_requests(&mut reconciler, now, &mut kernel, if obeys { Ok(()) } else { Err(DENIED) });
            now += Duration::from_millis(ms);
        }
        for _ in 0..8 {
            run_requests(&mut reconciler, now, &mut kernel, Ok(()));
            now += 30 * SECOND;
        }
        all.push(foreign);
        prop_assert_eq!(kernel, all.into_iter().collect::<Present>());
    }
}
