//! A daemon that has more work than it can do is late, but it does not end.

use std::fs;
use std::process::Command;
use std::time::Duration;

use netns_tests::config::{Config, Group, Safety};
use netns_tests::three_nodes::{Kind, ThreeNodes};
use netns_tests::{Result, Stamp, pause, wait_until};
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;
use vipd_linux::system::realtime;

const GROUPS: u8 = 100;
const PATIENCE: Duration = Duration::from_mins(1);
/// Half of the time for which the kernel lets the core thread run without waiting, in microseconds.
const LOWER_LIMIT: &str = "--rttime=1000000:";
/// The core thread gets a twentieth of a processor. In this time, that adds up to more than the limit.
const OVERLOAD: Duration = Duration::from_secs(25);
const TAKEN: Duration = Duration::from_millis(19);
const LEFT: Duration = Duration::from_millis(1);

pub(super) fn core_thread(daemon: i32) -> Pid {
    let threads = fs::read_dir(format!("/proc/{daemon}/task")).unwrap().flatten();
    for thread in threads {
        let name = fs::read_to_string(thread.path().join("comm")).unwrap_or_default();
        if name.trim() == "vipd-core" {
            return Pid::from_raw(thread.file_name().to_str().unwrap().parse().unwrap());
        }
    }
    panic!("the daemon has no core thread");
}

/// Lets `thread` share one processor with a thread of higher priority that takes most of it.
fn starve(thread: Pid) {
    let myself = Pid::from_raw(0);
    let usual = sched_getaffinity(myself).unwrap();
    let mut one = CpuSet::new();
    one.set((0..CpuSet::count()).find(|cpu| usual.is_set(*cpu) == Ok(true)).unwrap()).unwrap();
    sched_setaffinity(thread, &one).unwrap();

    let take_processor = move || {
        sched_setaffinity(myself, &one).unwrap();
        realtime::enter(60).unwrap();
        let began = Stamp::now();
        while Stamp::now().since(began) < OVERLOAD {
            let turn = Stamp::now();
            while Stamp::now().since(turn) < TAKEN {}
            pause(LEFT);
        }
    };
    std::thread::spawn(take_processor).join().unwrap();

    // This fails if the daemon has ended, which the test reports.
    let _ = sched_setaffinity(thread, &usual);
}

#[test]
fn a_daemon_that_never_catches_up_is_not_killed_as_stuck() -> Result {
    let mut cluster = ThreeNodes::new("overload", Kind::Lease)?;
    let group = |n: u8| Group::new(&format!("g{n}"), n).address(format!("10.34.0.{n}/32"));
    let config = Config::with_nodes(3)
        .secret(cluster.lab.dir().join("secret"))
        .groups((1..=GROUPS).map(|n| group(n).interface("eth0")))
        .safety(Safety::Lease);
    cluster.start_all(&config.text())?;
    let is_served = |cluster: &ThreeNodes| -> Result<bool> {
        let mut floating = 0;
        for host in &cluster.hosts {
            let addresses = host.addresses()?;
            floating += addresses.iter().filter(|ip| ip.to_string().starts_with("10.34.")).count();
        }
        Ok(floating == usize::from(GROUPS))
    };
    wait_until("all addresses", PATIENCE, || is_served(&cluster))?;

    let daemon = cluster.process(2).pid();
    let lowered = Command::new("prlimit").args([LOWER_LIMIT, &format!("--pid={daemon}")]).status();
    assert!(lowered.unwrap().success());
    starve(core_thread(daemon));

    let ended: Vec<usize> = cluster.ended().into_iter().map(|(n, _)| n).collect();
    assert!(ended.is_empty(), "these daemons have ended: {ended:?}");
    wait_until("all addresses after the overload", PATIENCE, || is_served(&cluster))?;
    Ok(())
}
