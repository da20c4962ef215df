//! The rollout of configurations, with crashes between any two steps, a split network and wrong
//! clocks. In the end, all hosts that run must have the newest file.
//!
//! `SIM_SEED` repeats one schedule, and `make sim` runs 100,000.

mod host;
mod tasks;
mod world;

use std::collections::BTreeSet;
use std::sync::Arc;

use vipd_data::message::Name;
use vipd_operations::rollout::file::hash;
use vipd_operations::rollout::report::ApplyRequest;

use world::{File, NAMES, WITNESS, World};

const YEAR: u64 = 365 * 24 * 3600 * 1000;
/// After this many milliseconds without a fault, the hosts must agree.
const SETTLED: u64 = 60_000;

/// An operator, and the faults around them.
struct Schedule {
    world: World,
    /// The files that the operator has tried to apply, in that order. The first one was installed.
    files: Vec<File>,
    /// A limit: a new host that has taken no applied file does not know the earlier ones. If it applies
    /// one, a host that was away may take its own file for an edited one, and reports that.
    has_lost_history: bool,
}

impl Schedule {
    fn new(seed: u64, is_traced: bool, hosts: &[usize], has_lease: bool) -> Self {
        let first = File { hosts: hosts.iter().copied().collect(), has_lease, port: 8112, mark: 1 };
        let this = Self {
            world: World::new(seed, is_traced),
            files: vec![first.clone()],
            has_lost_history: false,
        };
        this.world.log(0, || format!("has {first:?}"));
        for host in 0..NAMES.len() {
            let range = [0, 60_000, YEAR][this.below(3)];
            let error = this.draw(2 * range).cast_signed() - range.cast_signed();
            this.world.state().hosts[host].clock_error = error;
        }
        for host in hosts {
            this.world.install(*host, &first);
            this.world.start(*host);
        }
        this.world.run(2000);
        this
    }

    fn draw(&self, below: u64) -> u64 {
        self.world.state().random.draw(below)
    }

    fn below(&self, below: usize) -> usize {
        self.world.state().random.below(below)
    }

    /// The file in force on a host that runs.
    fn file_of(&self, host: usize) -> Option<File> {
        self.world.state().config(host).map(|config| File::of(&config))
    }

    /// Begins `vipctl apply` on a host, with a file that is made from the one in force there.
    fn apply(&mut self, host: usize, edit: impl FnOnce(&mut File)) {
        let Some(mut file) = self.file_of(host) else { return };
        file.mark = u8::try_from(self.files.len() + 1).unwrap();
        edit(&mut file);
        let is_new = !self.files[0].hosts.contains(&host);
        self.has_lost_history |= is_new && self.world.state().hosts[host].last.is_none();
        self.world.log(host, || format!("applies {file:?}"));
        let rollout = Arc::clone(&self.world.state().hosts[host].run().rollout);
        let asked = ApplyRequest { by: Some(format!("file {}", file.mark)), ..Default::default() };
        let (world, text) = (self.world.clone(), file.text());
        self.files.push(file);
        self.world.runtime.spawn(host, async move {
            let result = rollout.apply(&asked, text).await;
            let states = result.map(|all| all.hosts.iter().map(|h| h.state).collect::<Vec<_>>());
            world.log(host, || format!("has applied it: {states:?}"));
        });
    }

    /// Adds or removes a node, or changes the port. Without a lease, vipd leaves it to the operator
    /// not to do that on a host that the others have left behind.
    fn change_hosts(&mut self, on: usize) {
        let Some(file) = self.file_of(on) else { return };
        let heard = file.hosts.iter().filter(|host| self.world.state().hears(on, **host)).count();
        let other = self.below(WITNESS);
        if 2 * heard <= file.hosts.len() {
            return;
        }
        if other == on && !file.hosts.contains(&WITNESS) {
            self.apply(on, |file| file.port = 8000 + u16::from(file.mark));
        } else if !file.hosts.contains(&other) {
            self.apply(on, |file| file.hosts.extend([other]));
            self.world.install(other, self.files.last().unwrap());
            self.world.start(other);
        } else if other != on && file.hosts.len() > 2 + usize::from(file.has_lease) {
            self.apply(on, |file| file.hosts.retain(|host| *host != other));
        }
    }

    fn cut_off(&self, host: usize, is_cut_off: bool) {
        self.world.log(host, || format!("is cut off: {is_cut_off}"));
        self.world.state().hosts[host].is_cut_off = is_cut_off;
    }

    fn fault(&self) {
        let host = self.below(NAMES.len());
        match self.draw(7) {
            0 | 1 => self.world.crash(host),
            2 | 3 => self.world.start(host),
            4 => {
                self.world.crash(host);
                self.world.start(host);
            }
            kind => self.cut_off(host, kind == 5),
        }
    }

    /// Ends all faults, and waits.
    fn repair(&self) {
        for host in 0..NAMES.len() {
            self.world.state().hosts[host].is_cut_off = false;
            self.world.start(host);
        }
        self.world.run(SETTLED);
    }

    /// All hosts of `expected` that run have that file. Other nodes have stopped, or say why not.
    fn expect(&self, expected: &File) -> Result<(), String> {
        for (host, name) in NAMES.iter().enumerate() {
            let Some(file) = self.file_of(host) else { continue };
            let conditions = self.world.state().hosts[host].run().conditions.clone();
            let is_excused = self.has_lost_history && conditions.contains(&Name::FileNotTaken);
            if expected.hosts.contains(&host) && file.mark != expected.mark && !is_excused {
                return Err(format!("{name} has {file:?}, not {expected:?}; {conditions:?}"));
            }
            // A limit: with another port than all the others, it can ask nobody.
            let is_lost = file.port != expected.port;
            if !expected.hosts.contains(&host) && conditions.is_empty() && !is_lost {
                return Err(format!("{name} was removed, and runs with {file:?} without a word"));
            }
        }
        Ok(())
    }

    /// The last file that a host has taken, unless the others have removed that host meanwhile.
    fn newest(&self) -> &File {
        let state = self.world.state();
        let is_removed = |host: usize| {
            let run = state.hosts[host].daemon.as_ref();
            let mut others = (0..WITNESS).filter(|o| *o != host).filter_map(|o| state.config(o));
            run.is_some_and(|run| run.conditions.contains(&Name::HostRemoved))
                || !others.any(|config| config.find(NAMES[host]).is_ok())
        };
        let counts = state.recorded.iter().filter(|(host, _)| !is_removed(*host));
        let recorded: BTreeSet<_> = counts.map(|(_, hash)| *hash).collect();
        let is_recorded = |file: &&File| recorded.contains(&hash(&file.text()).unwrap());
        self.files.iter().rfind(is_recorded).unwrap_or(&self.files[0])
    }
}

type Outcome = (Result<(), String>, String);

fn random_faults(seed: u64, is_traced: bool) -> Outcome {
    let shapes: [(&[usize], bool); 4] =
        [(&[0, 1, 2], true), (&[0, 1, WITNESS], true), (&[0, 1, 2], false), (&[0, 1], false)];
    let (hosts, has_lease) = shapes[usize::try_from(seed % 4).unwrap()];
    let mut schedule = Schedule::new(seed, is_traced, hosts, has_lease);
    for _ in 0..=schedule.draw(4) {
        let on = schedule.below(WITNESS);
        if schedule.draw(3) == 0 {
            schedule.change_hosts(on);
        } else {
            schedule.apply(on, |_| {});
        }
        for _ in 0..schedule.draw(4) {
            let longest = [100, 400, 5000][schedule.below(3)];
            schedule.world.run(schedule.draw(longest));
            schedule.fault();
        }
        // The operator waits for the command.
        schedule.world.run(8000 + schedule.draw(10_000));
    }
    schedule.repair();
    (schedule.expect(schedule.newest()), schedule.world.end())
}

/// The operator confirms on hap1 that the others are off, and removes them. They were off, or only
/// hap1 was cut off.
fn removal(seed: u64, is_traced: bool) -> Outcome {
    let mut schedule = Schedule::new(seed, is_traced, &[0, 1, 2], true);
    let is_mistake = seed.is_multiple_of(2);
    schedule.cut_off(0, true);
    if schedule.draw(2) == 0 {
        // hap1 misses a file.
        schedule.apply(1, |_| {});
        schedule.world.run(8000);
    }
    let of_majority = schedule.file_of(1).unwrap();
    if !is_mistake {
        (1..3).for_each(|host| schedule.world.crash(host));
    }
    schedule.world.run(schedule.draw(20_000));
    schedule.world.state().hosts[0].has_confirmation = true;
    schedule.apply(0, |file| file.hosts = [0, 3, WITNESS].into());
    schedule.world.run(8000 + schedule.draw(20_000));
    let without = schedule.file_of(0).unwrap();
    assert!(!without.hosts.contains(&1));
    schedule.repair();
    let expected = if is_mistake { &of_majority } else { &without };
    let running = (0..3).filter(|host| schedule.file_of(*host).is_some()).count();
    let stopped = (running == if is_mistake { 3 } else { 1 }).then_some(());
    let result = stopped.ok_or(format!("{running} nodes run")).and(schedule.expect(expected));
    (result, schedule.world.end())
}

/// Plays its share of `count` schedules, or with `make sim` `many`, on two threads.
fn check(play: fn(u64, bool) -> Outcome, count: u64, many: u64) {
    let seeds = crate::seeds::selected(count, many);
    let half = |first| -> Vec<_> {
        seeds.clone().skip(first).step_by(2).filter(|seed| play(*seed, false).0.is_err()).collect()
    };
    let failed = std::thread::scope(|scope| {
        let other = scope.spawn(|| half(1));
        [half(0), other.join().unwrap()].concat()
    });
    if let Some(seed) = failed.iter().min() {
        let (result, trace) = play(*seed, true);
        panic!("{trace}seed {seed}: {}\nthese seeds failed: {failed:?}", result.unwrap_err());
    }
}

#[test]
fn all_hosts_that_run_end_with_the_newest_file() {
    check(random_faults, 1000, 100_000);
}

#[test]
fn removed_hosts_leave_unless_they_ran_all_the_time_whatever_their_clocks_say() {
    check(removal, 100, 10_000);
}
