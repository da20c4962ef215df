//! Makes a thread run on time: real-time scheduling, timer slack, locked memory.
//!
//! glibc gives each thread its own malloc arena, and this must stay so: with a single arena
//! (`M_ARENA_MAX`), the real-time thread would wait for locks that ordinary threads hold. For the
//! same reason, it must not exchange blocks with them, so the daemon only lends its messages. An arena is
//! locked as it is first used, so unused arenas cost only address space.
#![allow(unsafe_code, reason = "no crate wraps sched_setscheduler for musl, nor MCL_ONFAULT")]

use std::fmt;
use std::io;
use std::ops::Range;
use std::time::Duration;

use nix::sys::resource::{Resource, setrlimit};

/// How late a timer may be to save power, in nanoseconds; 0 would mean the default.
const TIMER_SLACK_NS: libc::c_ulong = 1;

/// Gives the calling thread a real-time priority (1 to 99). Only interrupts and threads of higher
/// priority run before it.
///
/// Threads and processes that it starts do not inherit the priority.
///
/// # Errors
/// The kernel refused. The thread then gets the best ordinary priority that is allowed; the error
/// says which.
pub fn enter(priority: i32) -> Result<(), Refused> {
    // This needs no privilege. Without it, an ordinary thread's timers are 50 us late.
    let _ = nix::sys::prctl::set_timerslack(TIMER_SLACK_NS);
    set_round_robin(priority).map_err(|source| Refused {
        priority,
        source,
        nice: set_nice(-20).err(),
    })
}

/// Limits how long a real-time thread may run without waiting. Exceeding `limit` is a bug: the
/// kernel ends the process (`SIGXCPU`, then `SIGKILL`) before it blocks the host.
///
/// Applies to all threads of the process; only time under a real-time policy counts.
///
/// # Errors
/// The hard limit is already lower.
pub fn limit_running(limit: Duration) -> io::Result<()> {
    let soft = u64::try_from(limit.as_micros()).unwrap_or(u64::MAX);
    Ok(setrlimit(Resource::RLIMIT_RTTIME, soft, soft.saturating_mul(2))?)
}

/// Keeps the program and its libraries in RAM, and all other memory after its first use.
///
/// # Errors
/// It needs `CAP_IPC_LOCK`, or a `RLIMIT_MEMLOCK` larger than all mapped memory.
pub fn lock_memory() -> io::Result<()> {
    map_large_blocks();

    let flags = libc::MCL_CURRENT | libc::MCL_FUTURE | libc::MCL_ONFAULT;
    // SAFETY: this takes only flags and does not change any memory content.
    check(unsafe { libc::mlockall(flags) })?;

    // This waits for the disk. Without a thread for it, vipd runs with the pages that it has used.
    let _ = std::thread::Builder::new().name("vipd-preload".into()).spawn(load_mapped_files);
    Ok(())
}

/// Otherwise the code of a takeover would be read from the disk when it is first needed.
fn load_mapped_files() {
    let maps = std::fs::read_to_string("/proc/self/maps").unwrap_or_default();
    for range in maps.lines().filter_map(mapped_file) {
        // SAFETY: this does not change any memory content, and fails for a range that is not mapped.
        unsafe { libc::mlock(std::ptr::without_provenance(range.start), range.len()) };
    }
}

/// The addresses in a line of `/proc/self/maps`, if it is about a readable part of a file.
fn mapped_file(line: &str) -> Option<Range<usize>> {
    let fields: Vec<_> = line.split_whitespace().collect();
    let [addresses, rights, _, _, _, path, ..] = fields[..] else { return None };
    if !rights.starts_with('r') || !path.starts_with('/') {
        return None;
    }

    let (start, end) = addresses.split_once('-')?;
    Some(usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?)
}

/// Lets the kernel have each large block back when it is freed.
///
/// glibc would otherwise learn to take such blocks from the arenas, which cannot shrink while they are
/// locked. Every thread that has ever listed many connections would keep that memory for good.
fn map_large_blocks() {
    #[cfg(target_env = "gnu")]
    {
        // This is also the value with which glibc starts. Setting it keeps it from growing.
        const LARGE_BLOCK: libc::c_int = 128 << 10;
        // SAFETY: this takes only integers, and glibc locks its own state.
        unsafe { libc::mallopt(libc::M_MMAP_THRESHOLD, LARGE_BLOCK) };
    }
}

/// A thread did not get real-time priority.
#[derive(Debug, thiserror::Error)]
pub struct Refused {
    /// The requested priority.
    pub priority: i32,
    /// Why it was refused.
    pub source: io::Error,
    /// Why nice -20 was refused as well, if it was.
    pub nice: Option<io::Error>,
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SCHED_RR {} refused: {}; ", self.priority, self.source)?;
        match &self.nice {
            None => write!(f, "runs at nice -20, adverts may be late under load"),
            Some(e) => write!(f, "nice -20 refused too: {e}; adverts will be late under load"),
        }
    }
}

fn set_round_robin(priority: i32) -> io::Result<()> {
    // SAFETY: all fields are integers, for which zero is valid; musl has more of them than glibc.
    let mut parameters: libc::sched_param = unsafe { std::mem::zeroed() };
    parameters.sched_priority = priority;
    let policy = libc::SCHED_RR | libc::SCHED_RESET_ON_FORK;
    // SAFETY: 0 is the calling thread, and the pointer is valid during the call. musl's function of
    // this name always fails, so this makes the system call directly.
    let done =
        unsafe { libc::syscall(libc::SYS_sched_setscheduler, 0, policy, &raw const parameters) };
    check(if done == 0 { 0 } else { -1 })
}

fn set_nice(nice: i32) -> io::Result<()> {
    // SAFETY: this takes only integers; 0 is the calling thread.
    check(unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, nice) })
}

fn check(result: libc::c_int) -> io::Result<()> {
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy() -> i32 {
        // SAFETY: this takes only an integer.
        unsafe { libc::sched_getscheduler(0) }
    }

    #[test]
    fn only_the_calling_thread_becomes_real_time() {
        let before = policy();
        let thread = std::thread::spawn(|| match enter(10) {
            Ok(()) => {
                assert_eq!(policy() & !libc::SCHED_RESET_ON_FORK, libc::SCHED_RR);
                let child = std::thread::spawn(policy).join().unwrap();
                assert_eq!(child, libc::SCHED_OTHER);
            }
            Err(refused) => assert!(refused.to_string().contains("SCHED_RR 10 refused")),
        });
        thread.join().unwrap();
        assert_eq!(policy(), before);
    }

    #[test]
    fn an_invalid_priority_is_refused_with_a_reason() {
        let refused = std::thread::spawn(|| enter(1000).unwrap_err()).join().unwrap();
        assert_eq!(refused.source.raw_os_error(), Some(libc::EINVAL));
        assert!(refused.to_string().starts_with("SCHED_RR 1000 refused: Invalid argument"));
    }
}
