//! A lab: hosts on a network of their own.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use crate::hosts::host::Host;
use crate::network::switch::Switch;
use crate::{Error, Result};

/// Hosts, and the network between them. Everything is removed when the lab is dropped, or when its
/// process ends, even by SIGKILL.
#[derive(Debug)]
pub struct Lab {
    switch: Arc<Switch>,
    hosts: Mutex<Vec<Host>>,
    cleanup: Cleanup,
}

impl Lab {
    /// Makes an empty network. `label` is part of the names of its namespaces.
    ///
    /// # Errors
    /// [`Error::NeedsRoot`] without root.
    pub fn new(label: &str) -> Result<Self> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        if !nix::unistd::geteuid().is_root() {
            return Err(Error::NeedsRoot);
        }
        remove_leftovers();
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let prefix = format!("{PREFIX}-{}-{count}-{label}", std::process::id());
        let dir = std::env::temp_dir().join(&prefix);
        std::fs::create_dir_all(&dir).map_err(Error::io(format!("make {}", dir.display())))?;
        let cleanup = Cleanup::start(&prefix, &dir)?;
        let switch = Arc::new(Switch::start(prefix, dir)?);
        Ok(Self { switch, hosts: Mutex::default(), cleanup })
    }

    /// A host called `name` with `addresses` (`192.168.34.132/24`) on its `eth0`, up and plugged
    /// into the bridge `br0`.
    pub fn host(&self, name: &str, addresses: &[&str]) -> Result<Host> {
        let mut hosts = self.hosts.lock().unwrap_or_else(PoisonError::into_inner);
        let index = u8::try_from(hosts.len() + 1)
            .map_err(|_| Error::Answer { what: name.to_owned(), text: "too many hosts".into() })?;
        let host = Host::start(Arc::clone(&self.switch), name, index, addresses)?;
        hosts.push(host.clone());
        Ok(host)
    }

    /// The beginning of the names of all namespaces of this lab.
    pub fn prefix(&self) -> &str {
        &self.switch.prefix
    }

    /// A directory for the files of the lab; removed with the lab, unless `VIPD_LAB_KEEP` is set.
    pub fn dir(&self) -> &Path {
        &self.switch.dir
    }

    /// Ends every cut and loss.
    pub fn heal(&self) -> Result {
        self.switch.change_cuts(std::collections::BTreeSet::clear)
    }

    /// Makes the switches forget every MAC address at once, so that each frame reaches all hosts.
    pub fn flood(&self) -> Result {
        self.switch.flood()
    }

    pub(crate) fn switch(&self) -> &Switch {
        &self.switch
    }

    /// Every host made so far.
    pub fn hosts(&self) -> Vec<Host> {
        self.hosts.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        // A test that returns an error does not panic.
        if std::thread::panicking() || std::env::var_os("VIPD_LAB_LOGS").is_some() {
            print_logs(self.dir());
        }
        for host in self.hosts() {
            host.stop_echoes();
        }
        self.cleanup.finish();
    }
}

/// The beginning of the names of all labs.
const PREFIX: &str = "vlab";

/// Kills the processes in the namespaces that begin with `$1`, and deletes these namespaces and the
/// directory `$2`.
///
/// The links of the gates are released one by one. For each, the kernel holds the RTNL lock, which
/// all namespaces share, for about 16 ms. Released together, they keep the hosts of other tests from
/// changing an address, and a keepalived that waits for the lock sends no adverts.
const CLEANUP_SCRIPT: &str = r#"
names() { ip netns list | cut -d' ' -f1 | grep "^$1-"; }
for turn in 1 2; do
    for ns in $(names "$1"); do
        for pid in $(ip netns pids "$ns"); do kill -9 "$pid" 2>/dev/null; done
    done
done
for at in $(grep -o " $2/[^ ]* bpf " /proc/mounts | cut -d' ' -f2); do
    find "$at" -name 'link-*' -delete -exec sleep 0.03 ';'
    umount "$at"
done
for ns in $(names "$1"); do ip netns del "$ns" 2>/dev/null; done
rmdir /sys/fs/cgroup/"$1"-* /sys/fs/cgroup/unified/"$1"-* 2>/dev/null
[ -n "$VIPD_LAB_KEEP" ] || rm -rf "$2"
"#;

/// A separate process that removes the lab when its standard input ends: when the lab is dropped,
/// or when the process of the lab ends, also by Ctrl-C or SIGKILL.
#[derive(Debug)]
struct Cleanup(Child);

impl Cleanup {
    fn start(prefix: &str, dir: &Path) -> Result<Self> {
        use std::os::unix::process::CommandExt;
        let script = format!("trap '' HUP INT TERM\ncat >/dev/null\n{CLEANUP_SCRIPT}");
        Command::new("sh")
            .args(["-c", &script, "vipd-lab-cleanup", prefix])
            .arg(dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // Ctrl-C reaches only the foreground process group.
            .process_group(0)
            .spawn()
            .map(Self)
            .map_err(Error::io("start sh to clean up"))
    }

    fn finish(&mut self) {
        drop(self.0.stdin.take());
        // It ends by itself. An error could not be handled here.
        let _ = self.0.wait();
    }
}

/// Removes labs whose process was killed together with its cleanup process.
fn remove_leftovers() {
    let owner = |name: &str| -> Option<(String, i32)> {
        let pid = name.strip_prefix(PREFIX)?.strip_prefix('-')?.split('-').next()?;
        Some((format!("{PREFIX}-{pid}"), pid.parse().ok()?))
    };
    let names = |dir: PathBuf| {
        let entries = std::fs::read_dir(dir).into_iter().flatten();
        entries.filter_map(|e| e.ok()?.file_name().into_string().ok())
    };
    let tmp = std::env::temp_dir();
    for name in names("/run/netns".into()).chain(names(tmp.clone())) {
        let Some((prefix, pid)) = owner(&name) else { continue };
        if Path::new(&format!("/proc/{pid}")).exists() || has_cleanup(&prefix) {
            continue;
        }
        let dir = tmp.join(&name);
        // If this fails, the next lab tries again.
        let _ = Command::new("sh")
            .args(["-c", CLEANUP_SCRIPT, "vipd-lab-leftovers", &prefix])
            .arg(dir)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status();
    }
}

/// Whether the cleanup process of `prefix` still runs.
fn has_cleanup(prefix: &str) -> bool {
    crate::netns::all_pids().any(|pid| {
        std::fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|line| {
            let line = String::from_utf8_lossy(&line).into_owned();
            line.contains("\0vipd-lab-cleanup\0") && line.contains(prefix)
        })
    })
}

/// Prints the end of every log, for a test that failed or may have.
fn print_logs(dir: &Path) {
    let Ok(hosts) = std::fs::read_dir(dir) else { return };
    for file in hosts.flatten().filter_map(|h| std::fs::read_dir(h.path()).ok()).flatten().flatten()
    {
        let path = file.path();
        if path.extension().is_some_and(|e| e == "log") {
            let text = std::fs::read_to_string(&path).unwrap_or_default();
            let lines: Vec<&str> = text.lines().collect();
            let tail = &lines[lines.len().saturating_sub(80)..];
            eprintln!("--- {}\n{}", path.display(), tail.join("\n"));
        }
    }
}
