//! Finds the processes that a fence agent started. Each has a tag in its environment, so it is
//! found even if it left the agent's session or vipd was restarted.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

/// The environment variable with the tag.
pub(super) const VARIABLE: &str = "VIPD_FENCE";

/// How often to scan again: a scan misses a process that forks or executes at that moment.
const ROUNDS: usize = 8;
/// The pause between two scans, in milliseconds.
const PAUSE: u8 = 1;

/// Kills every process with this tag, or, if `tag` ends with `#`, every process whose tag begins
/// with it. Returns how many were killed.
pub(super) fn kill_tagged(tag: &str) -> usize {
    let mut killed = BTreeSet::new();
    for _ in 0..ROUNDS {
        let before = killed.len();
        let mut again = false;
        for pid in own_processes() {
            match kill_if_tagged(pid, tag) {
                // A killed process may still be listed in the next round.
                Some(true) => again |= killed.insert(pid),
                Some(false) => {}
                None => again = true,
            }
        }
        if !again && killed.len() == before {
            break;
        }
        let _ = nix::poll::poll(&mut [], nix::poll::PollTimeout::from(PAUSE));
    }
    killed.len()
}

/// The processes of this user, which is also the agents' user.
fn own_processes() -> impl Iterator<Item = i32> {
    let me = nix::unistd::geteuid().as_raw();
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(move |e| {
        let pid = e.file_name().to_str()?.parse().ok()?;
        e.metadata().is_ok_and(|m| m.uid() == me).then_some(pid)
    })
}

/// Kills the process if it has the tag; `None` if that is not known yet. The tag is checked again
/// after the pidfd is open, because the process id may have been reused in between.
fn kill_if_tagged(pid: i32, tag: &str) -> Option<bool> {
    if !has_tag(pid, tag)? {
        return Some(false);
    }
    let Some(fd) = Pid::from_raw(pid).and_then(|p| pidfd_open(p, PidfdFlags::empty()).ok()) else {
        return Some(false);
    };
    Some(has_tag(pid, tag)? && pidfd_send_signal(&fd, Signal::KILL).is_ok())
}

/// `None` while the process is being executed: its environment cannot be read yet.
fn has_tag(pid: i32, tag: &str) -> Option<bool> {
    // A process without memory is dead and has no environment.
    let Ok(environment) = fs::read(format!("/proc/{pid}/environ")) else { return Some(false) };
    if environment.is_empty() && fs::read_link(format!("/proc/{pid}/exe")).is_ok() {
        return None;
    }
    Some(environment.split(|b| *b == 0).any(|variable| matches_tag(variable, tag)))
}

fn matches_tag(variable: &[u8], tag: &str) -> bool {
    let value = variable.strip_prefix(VARIABLE.as_bytes()).and_then(|v| v.strip_prefix(b"="));
    value.is_some_and(|v| {
        if tag.ends_with('#') { v.starts_with(tag.as_bytes()) } else { v == tag.as_bytes() }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_matches_one_run_and_a_prefix_matches_all_runs() {
        let ours = b"VIPD_FENCE=/run/vipd#12#3";
        for (tag, is) in [
            ("/run/vipd#12#3", true),
            ("/run/vipd#", true),
            ("/run/vipd#12#31", false),
            ("/run/vipd#12#", true),
            ("/run/vipd#12", false),
            ("/run/vip#", false),
            ("/run/vipd2#", false),
        ] {
            assert_eq!(matches_tag(ours, tag), is, "{tag}");
        }
        assert!(!matches_tag(b"VIPD_FENCED=/run/vipd#1#1", "/run/vipd#"));
        assert!(!matches_tag(b"", "/run/vipd#"));
    }
}
