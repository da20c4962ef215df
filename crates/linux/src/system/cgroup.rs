//! Finds the control group of a systemd unit. That needs neither D-Bus nor a view of its processes.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::time::{clock_getcpuclockid, clock_gettime};
use nix::unistd::Pid;

/// Where systemd mounts version 2 of the hierarchy: alone, or beside version 1.
const ROOTS: [&str; 2] = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"];

/// The control group of a unit.
#[derive(Debug)]
pub struct Cgroup {
    /// The number by which sockets refer to it.
    pub id: u64,
    dir: PathBuf,
}

impl Cgroup {
    /// # Errors
    /// Why the unit cannot be seen, in words.
    pub fn of_unit(unit: &str) -> Result<Self, &'static str> {
        const ABSENT: &str = "no unit of that name runs";

        let mut roots = ROOTS.iter().map(Path::new);
        let root = roots.find(|root| root.join("cgroup.controllers").exists());
        let root = root.ok_or("this host has no control groups of version 2")?;

        let dir = find(&root.join("system.slice"), unit).or_else(|| find(root, unit));
        let dir = dir.ok_or(ABSENT)?;
        Ok(Self { id: fs::metadata(&dir).or(Err(ABSENT))?.ino(), dir })
    }

    /// Whether any process runs in it.
    pub(crate) fn has_process(&self) -> bool {
        fs::read_to_string(self.dir.join("cgroup.events"))
            .is_ok_and(|text| text.contains("populated 1"))
    }

    /// The ids of its processes.
    pub(crate) fn processes(&self) -> BTreeSet<u32> {
        let all = fs::read_to_string(self.dir.join("cgroup.procs")).unwrap_or_default();
        all.lines().filter_map(|id| id.parse().ok()).collect()
    }

    /// The processor time of its processes so far. The kernel counts it without `CPUAccounting=`, too.
    pub(crate) fn cpu(&self) -> Option<Duration> {
        let text = fs::read_to_string(self.dir.join("cpu.stat")).ok()?;
        let micros = text.lines().find_map(|line| line.strip_prefix("usage_usec "))?;
        micros.parse().ok().map(Duration::from_micros)
    }

    /// The same without the process that is listed first, which is normally the oldest. `None` if
    /// there is no other. Anybody may read the clock of a process, even if /proc hides it.
    ///
    /// `may_have_helper` also leaves out the last of several others.
    pub(crate) fn worker_cpu(&self, may_have_helper: bool) -> Option<Duration> {
        let time_of = |pid: &str| {
            let clock = clock_getcpuclockid(Pid::from_raw(pid.parse().ok()?)).ok()?;
            clock_gettime(clock).ok().map(Duration::from)
        };

        let all = fs::read_to_string(self.dir.join("cgroup.procs")).ok()?;
        let (_master, mut workers) = all.trim_end().split_once('\n')?;
        if may_have_helper && let Some((others, _helper)) = workers.rsplit_once('\n') {
            workers = others;
        }
        workers.lines().map(time_of).sum()
    }
}

/// Searches a slice and the slices in it.
fn find(slice: &Path, unit: &str) -> Option<PathBuf> {
    let dir = slice.join(unit);
    if dir.exists() {
        return Some(dir);
    }

    let entries = fs::read_dir(slice).ok()?.flatten().map(|entry| entry.path());
    let mut slices = entries.filter(|path| path.extension().is_some_and(|end| end == "slice"));
    slices.find_map(|inner| find(&inner, unit))
}
