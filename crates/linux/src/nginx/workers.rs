//! Finds the workers of nginx, and when they started.
//!
//! The control group lists the processes, but only /proc has their titles and times, and the sandbox of
//! the daemon hides it. Every other user may read it, so the user for commands does.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;
use tokio::runtime::Handle;
use vipd_formats::config::ProxyKind;
use vipd_formats::wire::nginx::{self, Process, Role};

use crate::process::commands;
use crate::process::spawn::{self, Options};
use crate::system::cgroup::Cgroup;
use crate::system::reason::reason;

/// The unit of times in /proc, on every architecture that vipd runs on.
const MILLIS_PER_TICK: u64 = 10;
/// For this long after a reload, old and new workers may both have the title of a worker.
const SETTLING_TIME: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(2);
const MAX_OUTPUT: u64 = 16 << 20;

/// The workers that accept clients.
pub(super) struct Workers {
    /// The start and the process id of each.
    pub(super) all: BTreeSet<(u64, u32)>,
    /// The latest time at which the oldest may have started, since the epoch. A younger one may only
    /// replace one that has crashed, and then has the same configuration.
    pub(super) start: Duration,
    pub(super) main_file: PathBuf,
    /// Whether their titles will stay as they are until a process begins or ends.
    pub(super) have_settled: bool,
}

/// The processes among which those of the proxy are.
pub(super) fn candidates(proxy: &ProxyKind) -> Result<BTreeSet<u32>, String> {
    let unit = match proxy {
        ProxyKind::Unit(unit) => unit,
        ProxyKind::Command { .. } if commands::are_sandboxed() => "vipd-commands.service",
        ProxyKind::Command { .. } => {
            let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
            return Ok(entries.filter_map(|e| e.file_name().to_str()?.parse().ok()).collect());
        }
    };
    let cgroup = Cgroup::of_unit(unit).map_err(|why| format!("vipd cannot see {unit}: {why}"))?;
    Ok(cgroup.processes())
}

/// The workers among these processes, or why there are none.
pub(super) fn find(proxy: &ProxyKind, ids: &BTreeSet<u32>) -> Result<Workers, String> {
    let unseen = |error| format!("vipd cannot see the workers of nginx: {}", reason(&error));
    let now = |clock| clock_gettime(clock).map(Duration::from).map_err(|e| unseen(e.into()));
    let uptime = now(ClockId::CLOCK_BOOTTIME)?;
    let boot = now(ClockId::CLOCK_REALTIME)?.saturating_sub(uptime);
    let processes = processes(ids).map_err(unseen)?;

    // A title has only as much room as the arguments and the environment had.
    let command_of = |id| {
        let master = processes.iter().find(|process| process.id == id)?;
        let Role::Master(title) = &master.role else { return None };
        match proxy {
            ProxyKind::Unit(_) => Some(title.clone()),
            ProxyKind::Command { argv, .. } => {
                Some(argv.join(" ")).filter(|c| c.starts_with(title))
            }
        }
    };
    let workers = processes.iter().filter(|process| process.role == Role::Worker);
    let workers: BTreeMap<_, _> = workers
        .filter_map(|worker| Some(((worker.start, worker.id), command_of(worker.parent)?)))
        .collect();
    let ((oldest, _), command) = workers.first_key_value().ok_or("vipd sees no worker of nginx")?;

    let end_of =
        |tick: u64| Duration::from_millis(tick.saturating_add(1).saturating_mul(MILLIS_PER_TICK));
    Ok(Workers {
        all: workers.keys().copied().collect(),
        start: boot.saturating_add(end_of(*oldest)),
        main_file: nginx::main_file(command).ok_or("the `-c` of nginx is a relative path")?,
        have_settled: processes
            .iter()
            .all(|p| end_of(p.start) < uptime.saturating_sub(SETTLING_TIME)),
    })
}

fn processes(ids: &BTreeSet<u32>) -> io::Result<Vec<Process>> {
    let paths = |id: &u32| [format!("/proc/{id}/stat"), format!("/proc/{id}/cmdline")];
    let all = ids.iter().flat_map(paths);
    let texts: BTreeMap<_, _> = if commands::are_sandboxed() && !ids.is_empty() {
        let runtime = Handle::try_current().map_err(io::Error::other)?;
        runtime.block_on(async { tokio::time::timeout(TIMEOUT, read_outside(all)).await })??
    } else {
        let read = |path: &str| Some(String::from_utf8_lossy(&fs::read(path).ok()?).into_owned());
        all.filter_map(|path| read(&path).map(|text| (path, text))).collect()
    };

    let parse = |[stat, title]: [String; 2]| Process::parse(texts.get(&stat)?, texts.get(&title)?);
    Ok(ids.iter().map(paths).filter_map(parse).collect())
}

/// The beginnings of those files that the user for commands can read, by their paths.
async fn read_outside(paths: impl Iterator<Item = String>) -> io::Result<BTreeMap<String, String>> {
    let argv = ["/usr/bin/head", "-v", "-c", "4096"].map(String::from).into_iter().chain(paths);
    let head = spawn::spawn(argv.collect(), None, Options::default()).await?;

    let mut output = Vec::new();
    let pipe = pipe::Receiver::from_owned_fd(head.out.into())?;
    pipe.take(MAX_OUTPUT).read_to_end(&mut output).await?;

    let output = format!("\n{}", String::from_utf8_lossy(&output));
    let files = output.split("\n==> ").filter_map(|file| file.split_once(" <==\n"));
    Ok(files.map(|(path, text)| (path.to_owned(), text.to_owned())).collect())
}
