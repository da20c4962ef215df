//! Searches the states that the lease can reach: every order of messages, clocks, restarts and
//! reloads in small clusters. The code under test is the one that ships. The models replace its
//! environment.
//!
//! * `votes`: single votes and gates. Small enough to visit every state.
//! * `strict`: votes that need a proof, with gates that no deadline closes.
//! * `leases`: complete leases through restarts and reloads, searched up to a limit.
//! * `lapses`: who serves after hosts have paused, and whether connections are ended.
//! * `records`: how the voters choose the next record.
//! * `changes`: votes during several changes of the voters, and confirmations that hosts are off.
//! * `mutants`: breaks each rule in turn. The test fails if a search does not find the damage.
//!
//! `VIPD_MODEL=long` (`make model`) searches further. `VIPD_BLESS=1` writes crates/sim/tests/model/safety-mutants.md.

#![allow(clippy::disallowed_methods, reason = "a search measures how long it takes")]
#![allow(
    clippy::unwrap_used,
    reason = "the numbers of the models are small, and a panic is how a test fails"
)]

mod changes;
mod lapses;
mod leases;
mod mutants;
mod records;
mod scenes;
mod strict;
mod votes;

use std::fmt::Write as _;
use std::hash::Hash;
use std::time::Duration;

use mutants::{AnyScene, Mutant, Row};
use stateright::{Checker, Expectation, HasDiscoveries, Model};
use vipd_core::parts::lease::votes::holder::Holder;
use vipd_formats::types::{Instant, VoterIx, Voters};

/// The number of states after which the search of a scene stops.
fn limit(short: usize, long: usize) -> usize {
    if std::env::var("VIPD_MODEL").is_ok_and(|v| v == "long") { long } else { short }
}

/// The result of a search.
struct SearchResult {
    states: usize,
    unique: usize,
    depth: usize,
    exhaustive: bool,
    took: Duration,
    violated: Vec<(&'static str, usize)>,
    /// Situations that the scene should reach and did not.
    unreached: Vec<&'static str>,
}

/// Searches depth-first. With a `property`, searches breadth-first for the shortest way to violate
/// it.
fn search<M>(model: M, limit: usize, property: Option<&'static str>) -> SearchResult
where
    M: Model + Clone + Send + Sync + 'static,
    M::State: Hash + Clone + PartialEq + Send + Sync + 'static,
    M::Action: Clone + PartialEq + Send + Sync,
{
    let began = std::time::Instant::now();
    let properties = model.properties();
    let until = property.map_or(HasDiscoveries::AnyFailures, |p| HasDiscoveries::AnyOf([p].into()));
    let checker = model.checker().target_state_count(limit).finish_when(until);
    if property.is_some() {
        collect(&checker.spawn_bfs().join(), &properties, limit, began)
    } else {
        collect(&checker.spawn_dfs().join(), &properties, limit, began)
    }
}

fn collect<M>(
    checker: &impl Checker<M>,
    properties: &[stateright::Property<M>],
    limit: usize,
    began: std::time::Instant,
) -> SearchResult
where
    M: Model,
    M::State: Hash + Clone + PartialEq,
    M::Action: Clone + PartialEq,
{
    let mut violated = Vec::new();
    let mut unreached = Vec::new();
    for property in properties {
        let path = checker.discovery(property.name);
        match (&property.expectation, path) {
            (Expectation::Sometimes, None) => unreached.push(property.name),
            (Expectation::Always | Expectation::Eventually, Some(path)) => {
                violated.push((property.name, path.into_actions().len()));
            }
            _ => {}
        }
    }
    SearchResult {
        states: checker.state_count(),
        unique: checker.unique_state_count(),
        depth: checker.max_depth(),
        exhaustive: checker.state_count() < limit && violated.is_empty(),
        took: began.elapsed(),
        violated,
        unreached,
    }
}

#[allow(clippy::print_stdout, reason = "the table is what `make model` is for")]
fn print(name: &str, found: &SearchResult) {
    let extent = if found.exhaustive { "exhaustive" } else { "bounded" };
    let SearchResult { states, unique, depth, took, .. } = found;
    println!(
        "{name:28} {states:>9} states {unique:>8} unique, depth {depth:>2}, {extent:10} {:.1} s",
        took.as_secs_f32()
    );
}

#[allow(clippy::print_stdout, reason = "the caller asked for the output")]
fn print_line(text: &str) {
    println!("{text}");
}

fn assert_safe(name: &str, found: &SearchResult) {
    assert!(found.violated.is_empty(), "{name}: {:?}", found.violated);
    assert!(!found.exhaustive || found.unreached.is_empty(), "{name} never: {:?}", found.unreached);
}

#[test]
fn votes_never_open_two_gates() {
    for scene in scenes::vote_scenes() {
        let name = scene.name;
        let found = search(scene, limit(120_000, 20_000_000), None);
        print(name, &found);
        assert_safe(name, &found);
    }
}

#[test]
fn strict_votes_never_open_two_gates() {
    for scene in strict::scenes() {
        let name = scene.name;
        let found = search(scene, limit(400_000, 20_000_000), None);
        print(name, &found);
        assert_safe(name, &found);
    }
}

#[test]
fn leases_never_open_two_gates() {
    for scene in scenes::lease_scenes() {
        let name = scene.name;
        let found = search(scene, limit(20_000, 2_000_000), None);
        print(name, &found);
        assert_safe(name, &found);
    }
}

#[test]
fn a_lapse_ends_no_connection_unless_another_host_has_served() {
    let found = search(lapses::Scene { mutant: None }, 1_000_000, None);
    print(lapses::Scene::NAME, &found);
    assert_safe(lapses::Scene::NAME, &found);
    assert!(found.exhaustive);
}

#[test]
fn voters_never_choose_two_records() {
    for scene in records::scenes() {
        let name = scene.name;
        let found = search(scene, limit(300_000, 20_000_000), None);
        print(name, &found);
        assert_safe(name, &found);
    }
}

#[test]
fn changes_of_the_voters_never_open_two_gates() {
    let records = u64::try_from(limit(3, 6)).unwrap();
    let after_confirmations = u64::try_from(limit(1, 3)).unwrap();
    for scene in [changes::any_changes(records), changes::confirmations(2, after_confirmations)] {
        let name = scene.name;
        let found = search(scene, 20_000_000, None);
        print(name, &found);
        assert_safe(name, &found);
    }
}

/// The models notice unsafe behaviour: where an assumption of the lease does not hold, the search
/// finds two open gates.
#[test]
fn broken_assumptions_are_found_by_the_search() {
    for (scene, assumption) in scenes::unsafe_scenes() {
        let name = scene.name;
        let found = search(scene, 3_000_000, Some(votes::ONE_GATE));
        print(name, &found);
        assert!(found.violated.iter().any(|(p, _)| *p == votes::ONE_GATE), "{name}: {assumption}");
    }
    let scene = strict::duplicate_with_stopped_clock();
    let name = scene.name;
    let found = search(scene, 3_000_000, Some(votes::ONE_GATE));
    print(name, &found);
    assert!(found.violated.iter().any(|(p, _)| *p == votes::ONE_GATE), "{name}");
}

/// A round trip takes as long as four renewals. Returns at how many moments the gate is closed.
fn closed_moments(mutant: Option<Mutant>) -> usize {
    let at = |ms: u64| Instant::BOOT + Duration::from_millis(ms);
    let mut holder = Holder::default();
    let mut requests = Vec::new();
    let mut closed = 0;
    for ms in (1000..3000).step_by(10) {
        if mutant == Some(Mutant::OnlyLastRound) {
            let until = holder.until();
            holder.limit_until(until);
        }
        requests.push((ms + 40, holder.begin_round(at(ms), Duration::from_millis(100))));
        for (due, round) in &requests {
            if *due == ms {
                holder.count_vote(at(ms), VoterIx(0), *round, 2, Voters::NONE);
                holder.count_vote(at(ms), VoterIx(1), *round, 2, Voters::NONE);
            }
        }
        closed += usize::from(ms > 1040 && holder.held_until(at(ms)).is_none());
    }
    closed
}

/// A voter grants, restarts and forgets its vote. Then another voter grants the same round. Returns
/// whether the forgotten vote still counts, so that the gate of one of five voters opens.
fn counts_forgotten_vote(mutant: Option<Mutant>) -> bool {
    let at = |ms: u64| Instant::BOOT + Duration::from_millis(ms);
    let mut holder = Holder::default();
    let round = holder.begin_round(at(1000), Duration::from_millis(100));
    holder.count_vote(at(1000), VoterIx(0), round, 3, Voters::NONE);
    holder.count_vote(at(1001), VoterIx(1), round, 3, Voters::NONE);
    if mutant != Some(Mutant::KeepForgottenVotes) {
        holder.forget_vote_of(VoterIx(1));
    }
    holder.count_vote(at(1002), VoterIx(2), round, 3, Voters::NONE).is_some()
}

#[test]
fn a_voter_refuses_requests_under_another_record() {
    assert!(!leases::grants_under_outdated_record(None));
    assert!(leases::grants_under_outdated_record(Some(Mutant::IgnoreRecord)));
}

fn search_mutant(row: &Row) -> (&'static str, SearchResult) {
    match &row.scene {
        AnyScene::Votes(scene) => {
            (scene.name, search(scene.clone(), 4_000_000, Some(row.property)))
        }
        AnyScene::Strict(scene) => {
            (scene.name, search(scene.clone(), 4_000_000, Some(row.property)))
        }
        AnyScene::Leases(scene) => {
            (scene.name, search(scene.clone(), 1_000_000, Some(row.property)))
        }
        AnyScene::Lapses(scene) => {
            (lapses::Scene::NAME, search(scene.clone(), 1_000_000, Some(row.property)))
        }
        AnyScene::Changes(scene) => {
            (scene.name, search(scene.clone(), 4_000_000, Some(row.property)))
        }
        AnyScene::Records(scene) => {
            (scene.name, search(scene.clone(), 4_000_000, Some(row.property)))
        }
    }
}

#[test]
fn breaking_any_rule_of_the_lease_is_found() {
    let mut table = String::new();
    let mut survivors = Vec::new();
    // `VIPD_MUTANT=NoQuiet` searches only mutants whose names contain that, and leaves the table as
    // it is.
    let only = std::env::var("VIPD_MUTANT").unwrap_or_default();
    for row in mutants::rows() {
        if !format!("{:?}", row.mutant).contains(&only) {
            continue;
        }
        let (scene, found) = search_mutant(&row);
        print(&format!("{:?}", row.mutant), &found);
        let Some((_, steps)) = found.violated.iter().find(|(name, _)| *name == row.property) else {
            survivors.push(format!("{:?} in {scene}: {:?}", row.mutant, found.violated));
            continue;
        };
        let Row { behaviour, flaw, property, .. } = row;
        writeln!(table, "| {behaviour} | {flaw} | {scene} | {property} | {steps} |").unwrap();
    }
    assert!(survivors.is_empty(), "mutants whose damage was not found:\n{}", survivors.join("\n"));
    if !only.is_empty() {
        return print_line(&table);
    }
    assert_eq!(closed_moments(None), 0, "a slow network does not close the gate");
    assert!(closed_moments(Some(Mutant::OnlyLastRound)) > 100, "only the last round counts: T1");
    let behaviour = "only the votes of the last round count, on a slow network";
    writeln!(table, "| {behaviour} | T1 | slow network | the holder renews its lease | – |")
        .unwrap();
    assert!(!counts_forgotten_vote(None));
    assert!(counts_forgotten_vote(Some(Mutant::KeepForgottenVotes)));
    let behaviour = "votes from before a voter's restart still count";
    writeln!(table, "| {behaviour} | H13 | late majority | only votes in force count | – |")
        .unwrap();
    assert_document(&table);
}

/// The table in crates/sim/tests/model/safety-mutants.md must match the measured one.
fn assert_document(table: &str) {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/model/safety-mutants.md");
    let text = std::fs::read_to_string(path).unwrap();
    let (start, end) = ("<!-- measured -->\n", "<!-- end -->");
    let (head, rest) = text.split_once(start).unwrap();
    let (_, tail) = rest.split_once(end).unwrap();
    let title =
        "| wrong behaviour | flaw | scene | violated property | steps |\n|---|---|---|---|---|\n";
    let new = format!("{head}{start}{title}{table}{end}{tail}");
    if std::env::var_os("VIPD_BLESS").is_some() {
        std::fs::write(path, &new).unwrap();
    }
    let hint =
        "VIPD_BLESS=1 cargo test --test model writes crates/sim/tests/model/safety-mutants.md";
    assert!(new == text || std::env::var_os("VIPD_BLESS").is_some(), "{hint}");
}
