//! The trial: real proxies behind the package and the file of `vipctl init`, judged by their clients.
//!
//! A story is a proxy, features of its file, and disturbances. None names its expected result:
//!
//! * **No harm.** vipd cuts no working connection and kills no proxy that does not hang, unless clients
//!   were failing and another host would have served them.
//! * **No miss.** New clients do not fail for more than 15 s while another host would serve them.
//! * **No lie.** The status does not stay OK for more than 15 s while clients fail, nor DOWN while all are
//!   served. Nor does its headline say only "is served" while every new client fails.
//! * **No false comfort.** If the status says Safe or `vipctl wait` passes, a planned move leaves no client
//!   unserved whom the old holder would serve.
//! * **No false alarm.** The status does not say NOT SAFE for more than 20 s while all backups are well.
//!
//! `make trial` draws stories from seeds. `VIPD_TRIAL_PACKAGE` names the package of another release to try,
//! and `VIPD_TRIAL_REPORT=1` also prints what happened in stories that pass.

mod application;
mod clients;
mod excuses;
mod files;
mod hands;
mod judge;
mod keepalived;
mod known;
mod mixed;
mod play;
mod protocols;
mod stage;
mod story;
mod successors;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use netns_tests::three_nodes::VIP;
use netns_tests::{Result, Stamp, pause, side_by_side};

use excuses::Excuse;
use judge::{Breach, Record};
use stage::{Daemon, Stage};
use story::{Feature, Story};

/// How many stories of a search run at once.
const AT_ONCE: u32 = 6;

#[derive(Default)]
struct Outcome {
    excuses: BTreeSet<Excuse>,
    has_said_down: bool,
    /// What has happened, if a rule was broken without an excuse.
    failure: Option<String>,
}

/// Plays a story. `packages` are those of the first hosts, if they do not run this build.
fn try_story(story: &Story, packages: &[PathBuf]) -> Result<Outcome> {
    let other = std::env::var_os("VIPD_TRIAL_PACKAGE").map(|path| vec![path.into(); story.hosts]);
    let stage = Stage::set_up(story, Daemon::Vipd, other.as_deref().unwrap_or(packages))?;
    let record = play::play(&stage)?;

    let start = record.time.start..record.time.start + Duration::from_secs(5);
    let first = (VIP, files::first_ports(story)[0]).into();
    let has_worked =
        record.serves(first, &start) || (story.has(Feature::Quiet) && record.sessions > 0);
    assert!(has_worked, "{story:?}: the proxy never worked");

    let breaches = record.breaches(story);
    if std::env::var_os("VIPD_TRIAL_REPORT").is_some() {
        println!("{}", report(&stage, &record, &breaches));
    }

    let is_broken = breaches.iter().any(|breach| breach.excuse.is_none());
    Ok(Outcome {
        excuses: breaches.iter().filter_map(|breach| breach.excuse).collect(),
        has_said_down: record.readings.iter().any(|reading| reading.text.starts_with("DOWN")),
        failure: is_broken.then(|| report(&stage, &record, &breaches)),
    })
}

fn report(stage: &Stage, record: &Record, breaches: &[Breach]) -> String {
    let clock = |at: Stamp| at.nanos() / 1_000_000_000;

    let mut text = format!("{:?}\n", stage.story);
    for Breach { kind, at, what, excuse } in breaches {
        let _ = writeln!(text, "BREACH {} {kind:?}: {what} (excuse: {excuse:?})", clock(*at));
    }
    for episode in &record.episodes {
        let names: Vec<_> = episode.hosts.iter().map(|n| stage.hosts[*n].name()).collect();
        let (from, to) = (clock(episode.time.start), clock(episode.time.end));
        let _ = writeln!(text, "{from} to {to}: {:?} on {names:?}", episode.disturbance);
    }
    for planned in &record.planned_moves {
        let (at, name) = (clock(planned.time.start), stage.hosts[planned.from].name());
        let _ = writeln!(text, "{at}: a planned move from {name}");
    }

    let at = breaches.first().map_or(record.time.end, |breach| breach.at);
    let _ = writeln!(text, "{}", record.status(0, at));
    for machine in &stage.machines {
        let _ = writeln!(text, "{}", machine.sh("journalctl -u vipd -n 40 -o short-unix"));
    }
    text
}

/// The numbers in an environment variable.
fn numbers(name: &str) -> Vec<u64> {
    let value = std::env::var(name).unwrap_or_default();
    value.split_whitespace().map(|word| word.parse().expect("a number")).collect()
}

/// Stories begin for `VIPD_TRIAL_MINUTES`, from the seed in `VIPD_TRIAL_SEEDS` on. Without minutes, only
/// the seeds in that variable are played.
#[test]
fn drawn_stories_do_no_harm_miss_nothing_and_tell_no_lie() {
    let mut seeds = numbers("VIPD_TRIAL_SEEDS");
    if seeds.is_empty() {
        seeds.extend(0..u64::from(AT_ONCE));
    }
    let end = numbers("VIPD_TRIAL_MINUTES").first().map(|n| Stamp::now() + Duration::from_mins(*n));

    let count = AtomicU64::new(0);
    let next_seed = || {
        let number = count.fetch_add(1, Ordering::Relaxed);
        match end {
            Some(end) => (Stamp::now() < end).then(|| seeds[0] + number),
            None => seeds.get(usize::try_from(number).ok()?).copied(),
        }
    };
    let outcomes = side_by_side(0..AT_ONCE, |place| {
        // Hosts that boot together would leave the others no processor.
        pause(place * Duration::from_secs(10));
        std::iter::from_fn(next_seed).map(|seed| (seed, try_seed(seed))).collect::<Vec<_>>()
    });
    let outcomes: Vec<_> = outcomes.into_iter().flatten().collect();

    let mut excused = BTreeMap::<Excuse, usize>::new();
    for excuse in outcomes.iter().flat_map(|(_, outcome)| &outcome.excuses) {
        *excused.entry(*excuse).or_default() += 1;
    }
    println!("{} stories; those with an excuse: {excused:?}", outcomes.len());

    let failed = outcomes.iter().filter(|(_, outcome)| outcome.failure.is_some());
    let failed: Vec<_> = failed.map(|(seed, _)| *seed).collect();
    assert!(failed.is_empty(), "these seeds broke a rule: {failed:?}");
}

fn try_seed(seed: u64) -> Outcome {
    try_or_report(&format!("seed {seed}"), &Story::draw(seed))
}

/// One story that cannot be played does not end the search.
fn try_or_report(name: &str, story: &Story) -> Outcome {
    let played = std::panic::catch_unwind(|| try_story(story, &[]).expect("a lab"));
    let unplayed =
        || Outcome { failure: Some(format!("{story:?} was not played")), ..Outcome::default() };
    let outcome = played.unwrap_or_else(|_| unplayed());

    match &outcome.failure {
        Some(report) => println!("{name} FAILED: {report}"),
        None => println!("{name} passed: {story:?} {:?}", outcome.excuses),
    }
    outcome
}
