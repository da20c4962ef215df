//! Processor time, wake-ups and memory of processes.

use std::time::Duration;

use nix::time::{ClockId, clock_getcpuclockid};
use nix::unistd::Pid;

use crate::clock::{Stamp, pause};

/// The usage of several processes together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Processor time since they started.
    pub cpu: Duration,
    /// How often their present threads have left a processor.
    pub switches: u64,
    /// Resident memory, KiB; pages that two of them share count twice.
    pub rss_kib: u64,
    /// Resident memory, KiB; shared pages divided among those that share them.
    pub pss_kib: u64,
}

impl Usage {
    /// The usage of `pids`; a process that has ended counts as zero.
    pub fn of(pids: &[i32]) -> Self {
        let mut sum = Self::default();
        for pid in pids {
            sum.cpu += cpu(*pid).unwrap_or_default();
            sum.switches += switches(*pid);
            let maps = std::fs::read_to_string(format!("/proc/{pid}/smaps_rollup"));
            let maps = maps.unwrap_or_default();
            sum.rss_kib += field(&maps, "Rss:").unwrap_or_default();
            sum.pss_kib += field(&maps, "Pss:").unwrap_or_default();
        }
        sum
    }
}

/// The processor time of each group of processes over `during`, in percent of a core. All are
/// measured at the same time.
pub fn cpu_percent(groups: &[&[i32]], during: Duration) -> Vec<f64> {
    let sum = |pids: &&[i32]| pids.iter().copied().filter_map(cpu).sum::<Duration>();
    let measure = || groups.iter().map(sum).collect::<Vec<_>>();
    let (from, before) = (Stamp::now(), measure());
    pause(during);
    let (to, after) = (Stamp::now(), measure());
    let wall = to.since(from).as_secs_f64();
    let used = before.iter().zip(after).map(|(b, a)| a.saturating_sub(*b).as_secs_f64());
    used.map(|cpu| 100.0 * cpu / wall).collect()
}

/// The time on a processor of all its threads, also of those that have ended. The tick counters of
/// `stat` are too coarse for a daemon that sleeps.
fn cpu(pid: i32) -> Option<Duration> {
    clock_getcpuclockid(Pid::from_raw(pid)).and_then(ClockId::now).ok().map(Duration::from)
}

fn switches(pid: i32) -> u64 {
    let tasks = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let of_thread = |task: std::fs::DirEntry| {
        let status = std::fs::read_to_string(task.path().join("status")).ok()?;
        let voluntary = field(&status, "voluntary_ctxt_switches:")?;
        Some(voluntary + field(&status, "nonvoluntary_ctxt_switches:")?)
    };
    tasks.filter_map(of_thread).sum()
}

fn field(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.trim().split(' ').next()?.parse().ok()
}
