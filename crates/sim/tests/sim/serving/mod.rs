//! The search for "a working host serves". Each seed draws a file and a story of a few scenes, in
//! which faults overlap. [`Rule`] lists what is demanded.
//!
//! `incidents` has a second search with the same means, for the truth of the alerts.
//!
//! `SIM_SEED=N` plays one story and prints it. `make sim-serving` searches for a given time.

#![allow(clippy::wildcard_enum_match_arm, reason = "most happenings concern few places")]

mod alerts;
mod care;
mod comparing;
mod events;
mod file;
mod incidents;
mod monitors;
mod mutants;
mod news;
mod offers;
mod pager;
mod planned;
mod readiness;
mod receiver;
mod rules;
mod scenes;
mod table;
mod warnings;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use vipd_formats::config::Proxy;
use vipd_formats::types::Instant;
use vipd_sim::parse;
use vipd_sim::schedule::{Queue, Random};
use vipd_sim::world::World;

use crate::seeds::{clock, number, print_line, selected};

use events::{Cut, Happening};
use monitors::Monitors;
use receiver::Receiver;
use rules::{Excuse, Rule, Watch};

const MS: Duration = Duration::from_millis(1);
const S: Duration = Duration::from_secs(1);
/// How often the watch looks at the world.
const WATCH_INTERVAL: Duration = Duration::from_millis(50);
const SCENES: usize = 3;

#[derive(Debug)]
struct Violation {
    rule: Rule,
    what: String,
}

type Outcome = Result<(), Violation>;

type Scene = fn(&mut Story) -> Outcome;

struct Story {
    file: String,
    world: World,
    repairs: Queue<Instant, Happening>,
    is_off: [bool; 3],
    is_in_standby: [bool; 3],
    cuts: [Option<Cut>; 3],
    /// The rules that are left to other stories.
    waived: &'static [Rule],
    watch: Watch,
    monitors: Monitors,
    receiver: Receiver,
    excuses: BTreeSet<Excuse>,
    lines: Vec<String>,
}

impl Story {
    fn new(seed: u64) -> Self {
        Self::with_file(seed, file::draw(&mut Random::new(!seed)))
    }

    fn with_file(seed: u64, file: String) -> Self {
        let file = file + "\n[[hook]]\nurl = 'http://receiver/'\non = ['alert']\n";
        Self {
            world: World::with_service(seed, parse(&file)),
            file,
            repairs: Queue::new(),
            is_off: [false; 3],
            is_in_standby: [false; 3],
            watch: Watch::default(),
            cuts: [None; 3],
            waived: &[],
            monitors: Monitors::default(),
            receiver: Receiver::default(),
            excuses: BTreeSet::new(),
            lines: Vec::new(),
        }
    }

    fn play(&mut self, scene: Scene) -> Outcome {
        self.world.run(10 * S);
        self.watch.changed_at = self.world.now;
        self.watch.hosts_changed_at = self.world.now;

        self.recover()?;
        for _ in 0..SCENES {
            scene(self)?;
            self.recover()?;
            self.demand_true_alarms()?;
        }
        Ok(())
    }

    /// Lets time pass, with the repairs that are due and under the eyes of the watch.
    fn run(&mut self, time: Duration) -> Outcome {
        let end = self.world.now + time;
        while self.world.now < end {
            let next = end.min(self.repairs.next_time().unwrap_or(end));
            self.start_daemons();
            self.world.run(next.since(self.world.now).min(WATCH_INTERVAL));
            self.collect_notes();

            while self.repairs.next_time().is_some_and(|at| at <= self.world.now) {
                let what = self.repairs.pop();
                self.repair(&what);
            }
            self.watch()?;
            self.run_monitors()?;
        }
        Ok(())
    }

    fn run_up_to(&mut self, longest: Duration) -> Outcome {
        let time = self.draw_time(longest);
        self.run(time)
    }

    /// Does the work of systemd.
    fn start_daemons(&mut self) {
        for host in 0..3 {
            if self.has_power(host) && !self.world.is_paused(host) {
                self.world.start(host);
            }
        }
    }

    fn has_power(&self, host: usize) -> bool {
        !self.is_off[host] && !self.world.outlets[host].is_off
    }

    fn demand(&self, rule: Rule, holds: bool, what: impl FnOnce() -> String) -> Outcome {
        if holds || self.waived.contains(&rule) {
            return Ok(());
        }
        Err(Violation { rule, what: format!("at {:?}: {}", self.world.now, what()) })
    }

    fn tell(&mut self, what: &Happening, how: &str) {
        self.watch.changed_at = self.world.now;
        if what.concerns_hosts() {
            self.watch.hosts_changed_at = self.world.now;
        }
        self.lines.push(format!("{:?} ** {what:?} {how}", self.world.now));
    }

    fn collect_notes(&mut self) {
        for (number, host) in self.world.hosts.iter_mut().enumerate() {
            for note in host.notes.drain(..) {
                let now = self.world.now;
                self.lines
                    .push(format!("{now:?} host {number} [{}] {:.110}", note.kind, note.text));
                if let Some(moved) = note.moved {
                    self.world.history[number] = Some(*moved);
                }
            }
        }
    }

    fn nodes(&self) -> Range<usize> {
        0..self.world.config.nodes.len()
    }

    /// The host that the clients use.
    fn used(&self) -> usize {
        self.world.service().used.unwrap_or_default()
    }

    fn proxy(&self) -> &Proxy {
        self.world.config.groups[0].proxy.as_ref().unwrap()
    }

    fn preempts(&self) -> bool {
        self.world.config.groups[0].preempt
    }

    fn restarts_proxy(&self) -> bool {
        self.world.config.checks[0].restart_proxy == Some(true)
    }
}

/// After an outage of the switch, a check of a remote server passes first on the backup of a pair.
/// A link is down for no time. An overload comes with `preempt`, or beside a failure of all hosts.
#[test]
fn the_stories_that_only_a_long_search_has_found() {
    for seed in [663, 2697, 2420, 2925, 3281, 3058] {
        Story::new(seed).play(Story::any_scene).unwrap();
    }
}

/// The draining host of a pair takes the address from a rebooted holder, and gives it back at once.
#[test]
fn a_stalled_drain_goes_on_behind_a_closed_gate() {
    Story::new(10016).play(Story::any_scene).unwrap();
}

/// In an overload, one host calls the third outage flapping, while the other has seen only two.
#[test]
fn an_outage_is_told_if_the_hosts_disagree_on_flapping() {
    Story::new(10287).play(Story::any_scene).unwrap();
}

/// The backup of a pair takes over just after the switch has failed.
#[test]
fn a_failover_without_a_network_is_told_when_clients_arrive() {
    Story::new(680).play(Story::any_scene).unwrap();
}

/// With short intervals, a backup takes over before it misses the messages of the holder.
#[test]
fn an_outage_of_the_switch_is_no_failover() {
    Story::new(2008).play(Story::any_scene).unwrap();
}

/// A check fails on the only two hosts that may serve, and their proxies run only on the holder.
#[test]
fn a_proxy_that_has_yet_to_start_is_no_reason_to_move_on() {
    Story::new(2153).play(Story::any_scene).unwrap();
}

#[test]
fn a_restart_of_vipd_on_all_nodes_does_not_delay_the_alert_for_an_outage() {
    Story::new(2290).play(Story::any_scene).unwrap();
}

/// The holder's clock stops just as it has asked for a renewal, whose grants wait until it wakes.
#[test]
fn a_woken_holder_does_not_announce_on_grants_from_before_its_pause() {
    Story::new(297).play(Story::any_scene).unwrap();
}

#[test]
fn a_check_that_only_gets_another_interval_still_shows_an_outage() {
    Story::new(2249).play(Story::any_scene).unwrap();
}

#[test]
fn a_working_host_serves() {
    let Tally { played, excused } = search(150, Story::new, |story| story.play(Story::any_scene));
    assert!(excused <= 1 + played / 20, "too many stories need an excuse");
}

struct Tally {
    played: u64,
    excused: u64,
}

/// Plays the `usual` number of stories, or as many as the environment asks for.
fn search(usual: u64, draw: fn(u64) -> Story, play: Scene) -> Tally {
    let thread = std::thread::current();
    let name = thread.name().and_then(|test| test.rsplit(':').next()).unwrap_or_default();

    let began = clock();
    let minutes = number("SIM_MINUTES").map(Duration::from_mins);
    let seeds = match minutes {
        Some(_) => number("SIM_FIRST").unwrap_or(0)..u64::MAX,
        None => selected(usual, 5000),
    };

    let (mut played, mut failed, mut excused) = (0, 0, 0);
    let mut counts = BTreeMap::<Excuse, u64>::new();
    for seed in seeds.take_while(|_| minutes.is_none_or(|limit| clock() < began + limit)) {
        let mut story = draw(seed);
        // The world panics if one of its own rules is broken. That must not end a long search.
        let outcome = catch_unwind(AssertUnwindSafe(|| play(&mut story)));

        if number("SIM_SEED").is_some() {
            story.collect_notes();
            print_line(&(story.file + &story.lines.join("\n")));
        }
        let broken = match outcome {
            Ok(Ok(())) => None,
            Ok(Err(Violation { rule, what })) => Some(format!("{rule:?} {what}")),
            Err(_) => Some(format!("a rule of the world at {:?}", story.world.now)),
        };
        if let Some(broken) = broken {
            print_line(&format!("SIM_SEED={seed} of {name} breaks {broken}"));
            failed += 1;
        }

        played += 1;
        excused += u64::from(!story.excuses.is_empty());
        story.excuses.into_iter().for_each(|excuse| *counts.entry(excuse).or_default() += 1);
    }

    print_line(&format!(
        "{name}: {played} stories, {failed} failed, {excused} excused: {counts:?}"
    ));
    assert_eq!(failed, 0);
    Tally { played, excused }
}
