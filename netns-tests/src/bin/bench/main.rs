//! Benchmark of vipd and keepalived. Each setting has hosts of its own. All run at the same
//! time, with the same priorities and preemption, and get the same faults in turns. The result is
//! the ratio of the medians.

#![allow(clippy::print_stdout, reason = "the result is what it prints")]

mod addresses;
mod backends;
mod bed;
mod busy;
mod checks;
mod connections;
mod cost;
mod disturbances;
mod files;
mod groups;
mod idle;
mod installed;
mod interfaces;
mod measure;
mod outages;
mod packets;
mod print;
mod progress;
mod setting;
mod site;
mod voters;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use netns_tests::Result;

use measure::{Table, Verdict};
use progress::Progress;
use setting::Setting;
use site::Program;

/// Measures vipd against keepalived: outages, connections cut, processor time, memory, reloads.
#[derive(Parser)]
struct Arguments {
    /// Number of faults of each kind, and of reloads, for each setting
    #[arg(long, default_value_t = 20, value_name = "N")]
    faults: usize,
    /// Number of runs of each disturbance
    #[arg(long, default_value_t = 5, value_name = "N")]
    runs: usize,
    /// Also measure the vipd in this directory, in the parts `disturbances`, `packets` and `connections`;
    /// the part `cost` needs its package there, too, as vipd.deb
    #[arg(long, value_name = "DIRECTORY", value_parser = vipd_in)]
    before: Option<PathBuf>,
    /// Seconds for each of the five measurements of processor time
    #[arg(long, default_value_t = 2, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..))]
    window: u64,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
    /// Exit with 1 if a target is missed
    #[arg(long)]
    check: bool,
    /// Measure only these programs or parts, separated by commas
    #[arg(long, value_delimiter = ',')]
    only: Vec<Only>,
    /// Also measure the parts `interfaces`, `repairs`, `voters`, `checks` and `backends`
    #[arg(long)]
    all: bool,
    /// Instead, count the needless moves while all cores are busy for this time
    #[arg(long, value_name = "MINUTES", value_parser = clap::value_parser!(u32).range(1..))]
    busy: Option<u32>,
}

fn vipd_in(directory: &str) -> std::result::Result<PathBuf, String> {
    let program = PathBuf::from(directory).join("vipd");
    program.canonicalize().map_err(|error| format!("{}: {error}", program.display()))
}

/// A program, or a part of the benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Only {
    /// The program keepalived
    Keepalived,
    /// The program vipd without a lease: plain VRRP, and a pair
    Vipd,
    /// The program vipd with a lease
    Lease,
    /// The holder loses its power, or is stopped
    Outages,
    /// Of the outages, only the power losses with the fast lease and the times of `vipctl init`
    Power,
    /// Connections cut by pauses, loss, a full link, a firewall reload, a restart and a crash
    Disturbances,
    /// What the package costs with the file of `vipctl init`, beside keepalived with its script
    Cost,
    /// Processor time, wake-ups and memory with one group and fast times
    Idle,
    /// Processor time of a small packet, and requests a second through HAProxy
    Packets,
    /// The holder of 100,000 connections, and the clients that are told of its power loss
    Connections,
    /// Processor time with hundreds of groups
    Groups,
    /// Reloads, takeovers and processor time with thousands of addresses
    Addresses,
    /// The start on a host with thousands of interfaces
    Interfaces,
    /// The address is deleted, or the daemon is killed
    Repairs,
    /// Processor time with seven nodes
    Voters,
    /// One host with hundreds of checks
    Checks,
    /// A pair whose HAProxy has up to thousands of backends
    Backends,
}

impl Arguments {
    fn settings(&self) -> Vec<Setting> {
        let program = |setting| match setting {
            Setting::Keepalived | Setting::FastKeepalived | Setting::SlowKeepalived => {
                Only::Keepalived
            }
            Setting::Vrrp | Setting::PatientPair => Only::Vipd,
            Setting::Lease | Setting::ShortLease | Setting::PatientLease => Only::Lease,
        };
        let all = Setting::QUICK.into_iter().chain(Setting::PATIENT);
        let named: Vec<Setting> =
            all.clone().filter(|s| self.only.contains(&program(*s))).collect();
        if named.is_empty() { all.collect() } else { named }
    }

    fn parts(&self) -> Vec<Only> {
        let usual = [
            Only::Outages,
            Only::Disturbances,
            Only::Cost,
            Only::Idle,
            Only::Packets,
            Only::Connections,
            Only::Groups,
            Only::Addresses,
        ];
        let all = usual.into_iter().chain([
            Only::Interfaces,
            Only::Repairs,
            Only::Voters,
            Only::Checks,
            Only::Backends,
        ]);
        let named: Vec<Only> =
            all.clone().chain([Only::Power]).filter(|part| self.only.contains(part)).collect();
        if named.is_empty() {
            all.filter(|part| self.all || usual.contains(part)).collect()
        } else {
            named
        }
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let (mut verdicts, mut errors) = (Vec::new(), Vec::new());
    for result in measure(&arguments) {
        match result {
            Ok(table) => {
                verdicts.extend(table.verdicts());
                if arguments.json { print::json(&table) } else { print::table(&table) }
            }
            Err(error) => errors.push(error),
        }
    }

    if !arguments.json {
        print::totals(&verdicts);
    }
    for error in &errors {
        eprintln!("\nbench: {error}");
    }

    let fails_check = arguments.check && verdicts.contains(&Verdict::Missed);
    if fails_check || !errors.is_empty() { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

/// A part that fails does not end the others.
fn measure(arguments: &Arguments) -> Vec<Result<Table>> {
    let progress = Progress::start();
    let (settings, faults) = (arguments.settings(), arguments.faults);
    let window = Duration::from_secs(arguments.window);
    if let Some(minutes) = arguments.busy {
        return vec![busy::measure(&settings, minutes, &progress)];
    }
    let before = arguments.before.as_deref();
    let builds = Program::builds(&settings, before);
    let mut results = Vec::new();
    for part in arguments.parts() {
        results.push(match part {
            Only::Outages => outages::of_failures(&settings, faults, &progress),
            Only::Power => outages::of_power(&settings, faults, &progress),
            Only::Disturbances => {
                results.extend(disturbances::measure(&settings, arguments.runs, before, &progress));
                continue;
            }
            Only::Cost => cost::measure(window, before, &progress),
            Only::Interfaces => interfaces::measure(&progress),
            Only::Idle => idle::measure(&settings, window, &progress),
            Only::Packets => packets::measure(&builds, &progress),
            Only::Connections => connections::measure(&builds, &progress),
            Only::Groups => groups::measure(&settings, window, &progress),
            Only::Addresses => addresses::measure(&settings, faults, window, &progress),
            Only::Repairs => outages::of_repairs(&settings, faults, &progress),
            Only::Voters => voters::measure(window, &progress),
            Only::Backends => backends::measure(window, &progress),
            Only::Checks => checks::measure(window, &progress),
            Only::Keepalived | Only::Vipd | Only::Lease => continue,
        });
    }
    progress.show("done");
    results
}
