//! The real-time thread goes on while an ordinary thread of the daemon gets no processor.

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use netns_tests::config::{Config, Group, Safety};
use netns_tests::three_nodes::{Kind, ThreeNodes};
use netns_tests::{Result, pause, wait_until};
use nix::sys::ptrace;
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;

use super::overload::core_thread;

const GROUPS: u8 = 30;
const PAUSES: usize = 80;
/// Long enough for the core thread to allocate something by itself.
const PAUSE: Duration = Duration::from_secs(1);
const ATTEMPTS: usize = 5000;
const READERS: usize = 4;
const PATIENCE: Duration = Duration::from_secs(10);

fn read_status(socket: &Path) -> io::Result<String> {
    let mut stream = UnixStream::connect(socket)?;
    stream.write_all(b"GET /v1/status HTTP/1.1\r\nHost: vipd\r\n\r\n")?;
    io::read_to_string(stream)
}

/// How often a thread has gone to sleep.
fn sleeps(thread: Pid) -> u64 {
    let status = fs::read_to_string(format!("/proc/{thread}/status")).unwrap();
    let count = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"));
    count.unwrap().trim().parse().unwrap()
}

/// Whether a stopped thread is in the C library, which has malloc, and not in a system call.
fn is_in_libc(thread: Pid) -> bool {
    let number = |hex: &str| u64::from_str_radix(hex.trim_start_matches("0x"), 16).unwrap();
    let place = fs::read_to_string(format!("/proc/{thread}/syscall")).unwrap();
    let ["-1", _, counter] = place.split_whitespace().collect::<Vec<_>>()[..] else { return false };

    let maps = fs::read_to_string(format!("/proc/{thread}/maps")).unwrap();
    maps.lines().filter(|line| line.contains("/libc.so")).any(|line| {
        let mut bounds = line.split(['-', ' ']).map(number);
        (bounds.next().unwrap()..bounds.next().unwrap()).contains(&number(counter))
    })
}

/// Stops a thread at random moments, until that is one in which it may hold a lock of malloc.
fn stop_in_libc(thread: Pid) {
    for _ in 0..ATTEMPTS {
        pause(Duration::from_millis(3));
        ptrace::seize(thread, ptrace::Options::empty()).unwrap();
        ptrace::interrupt(thread).unwrap();
        waitpid(thread, Some(WaitPidFlag::__WALL)).unwrap();
        if is_in_libc(thread) {
            return;
        }
        ptrace::detach(thread, None).unwrap();
    }
    panic!("the thread was never in the C library");
}

/// Holds `paused`, and waits until `core` has done further work all the same.
fn outlast_pause(paused: Pid, core: Pid) -> Result {
    stop_in_libc(paused);
    pause(PAUSE);

    // To wait for a lock is one sleep, too.
    let enough = sleeps(core) + 3;
    let outcome = wait_until("the core thread to go on", PATIENCE, || Ok(sleeps(core) >= enough));

    ptrace::detach(paused, None).unwrap();
    outcome.map(drop)
}

#[test]
fn the_core_thread_never_waits_for_the_thread_that_serves_the_status() -> Result {
    let mut cluster = ThreeNodes::new("paused-thread", Kind::Lease)?;
    let group = |n: u8| Group::new(&format!("g{n}"), n).address(format!("10.34.0.{n}/32"));
    let config = Config::with_nodes(3)
        .secret(cluster.lab.dir().join("secret"))
        .lease(cluster.lease)
        .groups((1..=GROUPS).map(|n| group(n).interface("eth0")))
        .safety(Safety::Lease);
    cluster.start_all(&config.text())?;
    let socket = cluster.vipd(0).runtime().join("vipd.sock");
    wait_until("a status", PATIENCE, || {
        Ok(read_status(&socket).is_ok_and(|answer| answer.contains("g30")))
    })?;

    let daemon = cluster.process(0).pid();
    let (service, core) = (Pid::from_raw(daemon), core_thread(daemon));
    let is_over = AtomicBool::new(false);

    thread::scope(|scope| {
        for _ in 0..READERS {
            scope.spawn(|| {
                while !is_over.load(Relaxed) {
                    // The pauses make some requests fail.
                    let _ = read_status(&socket);
                }
            });
        }

        let pauses = scope.spawn(|| (0..PAUSES).try_for_each(|_| outlast_pause(service, core)));
        let outcome = pauses.join();
        is_over.store(true, Relaxed);
        outcome.expect("the pauses")
    })?;
    assert!(cluster.is_running(0));
    Ok(())
}
