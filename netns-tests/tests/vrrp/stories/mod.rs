//! The real keepalived and the imported vipd get the same random story: checks fail and recover, and
//! hosts stop and return. After each step, the same hosts must serve and the same scripts must have
//! been called, unless the report of the import names that difference.
//!
//! `VIPD_STORIES` is the number of stories, and `VIPD_FIRST_STORY` the first seed. With
//! `VIPD_STORY_MINUTES`, stories begin for that time instead.

mod setup;
mod side;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use netns_tests::{Result, Stamp, pause, side_by_side};

use crate::common::SECOND;
use setup::{Setup, Step};
use side::{Seen, Side};

/// How many stories run at once.
const AT_ONCE: u64 = 10;
/// How long the two sides may differ after a step should have had its effect.
const PATIENCE: Duration = Duration::from_secs(6);

/// Why the two sides may differ after a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Excuse {
    /// Hosts with the same priority raced for a free address, so keepalived's result is chance.
    Tie,
    /// The timers of two priorities that differ by one end 1 ms apart, so with either daemon, the worse
    /// host may be master for a moment.
    CloseRace,
    /// A weight moved nothing with keepalived.
    IneffectiveWeight,
    /// vipd compares the weights before the priorities.
    WeightsFirst,
    /// Only some hosts had `nopreempt`.
    Preemption,
    /// With priority 255, keepalived does not begin as a backup.
    Owner,
    /// A backup took over from a less healthy holder before a better one did.
    QuickerChecks,
    /// A host starts while a check of another member of a sync group fails.
    SharedFault,
    /// With the lease, one of three hosts has no majority.
    NoMajority,
}

/// The state of a story.
#[derive(Clone, Default)]
struct World {
    running: BTreeSet<usize>,
    /// Hosts, each with a check.
    failing: BTreeSet<(usize, usize)>,
    has_lease: bool,
}

impl World {
    fn apply(&mut self, step: Step) {
        match step {
            Step::Start(host) => drop(self.running.insert(host)),
            Step::Stop(host) | Step::Crash(host) => drop(self.running.remove(&host)),
            Step::Fail(host, check) | Step::Hang(host, check) => {
                self.failing.insert((host, check));
            }
            Step::Recover(host, check) => drop(self.failing.remove(&(host, check))),
            Step::Finish => self.has_lease = true,
        }
    }

    /// The checks with a weight that fail on a host that runs.
    fn weighted_failures<'a>(&'a self, setup: &'a Setup) -> impl Iterator<Item = usize> + 'a {
        let failing = self.failing.iter().filter(|(host, _)| self.running.contains(host));
        failing.map(|(_, check)| *check).filter(|check| setup.checks[*check].weight != 0)
    }
}

/// One step with what came before it, and what both sides have shown.
struct Comparison<'a> {
    setup: &'a Setup,
    report: &'a str,
    step: Step,
    worlds: [&'a World; 2],
    holders_before: &'a [BTreeSet<String>],
    old: &'a Seen,
    new: &'a Seen,
}

impl Comparison<'_> {
    /// The hosts for which the two sides differ.
    fn differing_hosts(&self) -> BTreeSet<usize> {
        let holders = self.old.holders.iter().zip(&self.new.holders);
        let holders = holders.flat_map(|(old, new)| old.symmetric_difference(new));
        let keys = self.old.calls.keys().chain(self.new.calls.keys());
        let calls = keys.filter(|key| self.old.calls.get(key) != self.new.calls.get(key));
        let names = holders.chain(calls.map(|(host, _)| host));
        names.map(|name| name[2..].parse::<usize>().expect("lbN") - 1).collect()
    }

    /// A difference needs both a sentence in the report and the situation that the sentence describes.
    fn excuse(&self) -> Option<Excuse> {
        let Self { setup, report, step, worlds: [before, now], .. } = *self;
        let failures: Vec<_> =
            before.weighted_failures(setup).chain(now.weighted_failures(setup)).collect();
        let is_ineffective = |check: &usize| {
            report.contains(&format!(
                "a failure of {} did not move the address",
                setup::CHECKS[*check]
            ))
        };
        let differing = self.differing_hosts();
        let has_held = |host: &usize| {
            self.holders_before.iter().all(|all| all.contains(&format!("lb{}", host + 1)))
        };
        let is_race = |distance: u8| {
            let has_rival = |host: &usize| {
                let mut others = now.running.iter().filter(|other| *other != host);
                others.any(|other| {
                    setup.priorities[*other].abs_diff(setup.priorities[*host]) == distance
                })
            };
            !matches!(step, Step::Start(_) | Step::Recover(..))
                && differing.iter().all(|host| has_rival(host) && !has_held(host))
        };
        let has_same_holders = self.old.holders == self.new.holders;
        let is_overtaken = now.running.len() > 2
            && matches!(step, Step::Fail(_, check) | Step::Hang(_, check) if setup.checks[check].weight != 0)
            && !differing.iter().any(has_held);
        let starts_failing = |(host, _): &(usize, usize)| step == Step::Start(*host);
        if now.has_lease && now.running.len().min(before.running.len()) < 2 {
            report.contains("serves only with a majority").then_some(Excuse::NoMajority)
        } else if failures.iter().any(is_ineffective) {
            Some(Excuse::IneffectiveWeight)
        } else if !failures.is_empty() && report.contains("failing checks weigh least") {
            Some(Excuse::WeightsFirst)
        } else if is_race(0) {
            Some(Excuse::Tie)
        } else if has_same_holders && is_race(1) {
            Some(Excuse::CloseRace)
        } else if has_same_holders && is_overtaken && report.contains("finishes first") {
            Some(Excuse::QuickerChecks)
        } else if !has_same_holders && report.contains("nopreempt is now") {
            Some(Excuse::Preemption)
        } else if has_same_holders && differing.iter().all(|host| setup.priorities[*host] == 255) {
            report.contains("with priority 255").then_some(Excuse::Owner)
        } else if has_same_holders && now.failing.iter().any(starts_failing) {
            let has_only_more =
                self.old.calls.iter().all(|(key, old)| self.new.calls.get(key) == Some(old));
            (has_only_more && report.contains("fails from the start"))
                .then_some(Excuse::SharedFault)
        } else {
            None
        }
    }
}

/// When a step has had its effect at the latest, on an idle machine.
fn effect_time(setup: &Setup, step: Step) -> Duration {
    let runs = match step {
        Step::Fail(_, check) => setup.checks[check].fall,
        Step::Hang(_, check) => 2 * setup.checks[check].fall,
        Step::Recover(_, check) => setup.checks[check].rise + 1,
        Step::Start(_) | Step::Stop(_) | Step::Crash(_) | Step::Finish => 1,
    };
    SECOND * runs + SECOND * 3 / 2
}

/// Waits until both sides have shown the same for a second, or the time is up.
fn settle(sides: &[Side; 2], least: Duration, with_priority: bool) -> [Seen; 2] {
    let start = Stamp::now();
    let (mut shown, mut changed) = (<[Seen; 2]>::default(), start);
    loop {
        pause(SECOND / 5);
        let (seen, now) = (sides.each_ref().map(|side| side.seen(with_priority)), Stamp::now());
        if seen != shown {
            (shown, changed) = (seen, now);
        }
        let is_over =
            now.since(start) >= least && now.since(changed) >= SECOND && shown[0] == shown[1];
        if is_over || now.since(start) >= least + PATIENCE {
            return shown;
        }
    }
}

/// What a story has shown.
#[derive(Default)]
struct Outcome {
    steps: usize,
    excuses: Vec<Excuse>,
    /// A difference that the report does not name.
    unnamed: Option<String>,
}

fn play(seed: u64) -> Result<Outcome> {
    let setup = &Setup::generate(seed);
    let mut sides = [Side::of_keepalived(setup)?, Side::of_vipd(setup)?];
    let report = &sides[1].report.clone();
    let with_priority =
        !report.contains("always get the priority") && !report.contains("priority is now");
    let (mut world, mut holders, mut outcome) = (World::default(), Vec::new(), Outcome::default());
    for &step in &setup.story {
        let before = world.clone();
        world.apply(step);
        sides.iter_mut().try_for_each(|side| side.play(step))?;
        let [old, new] = &settle(&sides, effect_time(setup, step), with_priority);
        sides.iter_mut().for_each(Side::end_step);
        outcome.steps += 1;
        let worlds = [&before, &world];
        let comparison =
            Comparison { setup, report, step, worlds, holders_before: &holders, old, new };
        if old != new {
            let Some(excuse) = comparison.excuse() else {
                let Setup { files, stage, story, .. } = setup;
                outcome.unnamed = Some(format!(
                    "seed {seed}, {stage:?}, after {:?}\nkeepalived: {old:?}\nvipd:       {new:?}\n{}\n{report}",
                    &story[..outcome.steps],
                    files[0].replace('\n', "; "),
                ));
                break;
            };
            outcome.excuses.push(excuse);
            if old.holders != new.holders {
                // From here on, the two sides are in different states.
                break;
            }
        }
        holders.clone_from(&old.holders);
    }
    Ok(outcome)
}

#[test]
fn imported_files_behave_as_with_keepalived() -> Result {
    let number = |name| std::env::var(name).ok().and_then(|number| number.parse::<u64>().ok());
    let first = number("VIPD_FIRST_STORY").unwrap_or(0);
    let time = number("VIPD_STORY_MINUTES").map(Duration::from_mins);
    let (next, start) = (AtomicU64::new(first), Stamp::now());
    let has_turn = |seed: &u64| match time {
        Some(time) => Stamp::now().since(start) < time,
        None => *seed < first + number("VIPD_STORIES").unwrap_or(AT_ONCE),
    };
    let outcomes = side_by_side(0..AT_ONCE, |_| {
        let seeds =
            std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed)).take_while(has_turn);
        let print = |outcome: &Outcome| outcome.unnamed.iter().for_each(|text| println!("{text}"));
        seeds.map(|seed| play(seed).inspect(print)).collect::<Result<Vec<_>>>()
    });
    let outcomes = outcomes.into_iter().collect::<Result<Vec<_>>>()?;
    let (mut steps, mut unnamed, mut excuses) = (0, 0, BTreeMap::<_, usize>::new());
    for outcome in outcomes.iter().flatten() {
        steps += outcome.steps;
        unnamed += usize::from(outcome.unnamed.is_some());
        outcome.excuses.iter().for_each(|excuse| *excuses.entry(*excuse).or_default() += 1);
    }
    let stories = outcomes.iter().flatten().count();
    println!(
        "{stories} stories with {steps} steps; differences: {unnamed} unnamed, and {excuses:?}"
    );
    assert_eq!(unnamed, 0, "the report does not name the differences above");
    assert!(4 * excuses.values().sum::<usize>() < steps, "too few steps were the same");
    Ok(())
}
