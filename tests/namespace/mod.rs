//! Network namespaces for test threads, connected by a virtual cable with the ends `v0` and `v1`.

#![allow(dead_code, reason = "each test file uses what it needs")]

use std::fs::File;
use std::os::fd::{AsFd, AsRawFd};
use std::process::Command;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sched::{CloneFlags, setns, unshare};
use vipd_formats::types::IfIndex;

/// Puts the calling thread, and everything that it starts, into a new network namespace.
///
/// # Panics
/// Without root. Kernel tests must not be skipped silently.
pub(crate) fn enter() -> [IfIndex; 2] {
    unshare(CloneFlags::CLONE_NEWNET).expect("root can make a network namespace");
    ip("link set lo up");
    ip("link add v0 type veth peer name v1");
    ip("link set v0 up");
    ip("link set v1 up");
    ["v0", "v1"].map(index)
}

/// Runs a test in a new network namespace.
pub(crate) fn in_namespace<F: Future<Output = ()>>(test: impl FnOnce() -> F) {
    enter();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(test());
}

/// A second network namespace, for the far end of a cable.
pub(crate) struct Far(File);

impl Far {
    /// Moves `interface` from the calling thread's network into a new one.
    pub(crate) fn with(interface: &str) -> Self {
        let fresh = || {
            unshare(CloneFlags::CLONE_NEWNET).unwrap();
            current_namespace()
        };
        let far = Self(std::thread::spawn(fresh).join().unwrap());
        let (process, fd) = (std::process::id(), far.0.as_raw_fd());
        ip(&format!("link set {interface} netns /proc/{process}/fd/{fd}"));
        far.run(|| {
            ip("link set lo up");
            ip(&format!("link set {interface} up"));
        });
        far
    }

    /// Runs `work` in that network.
    pub(crate) fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        let here = current_namespace();
        setns(&self.0, CloneFlags::CLONE_NEWNET).unwrap();
        let outcome = work();
        setns(here, CloneFlags::CLONE_NEWNET).unwrap();
        outcome
    }
}

fn current_namespace() -> File {
    File::open("/proc/thread-self/ns/net").unwrap()
}

/// The number of the interface `name`.
pub(crate) fn index(name: &str) -> IfIndex {
    IfIndex(nix::net::if_::if_nametoindex(name).unwrap())
}

/// Runs ip(8) and returns its output.
pub(crate) fn ip(arguments: &str) -> String {
    let output = Command::new("ip").args(arguments.split(' ')).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "ip {arguments}: {error}");
    String::from_utf8(output.stdout).unwrap()
}

/// Whether `fd` becomes readable within `milliseconds`.
pub(crate) fn wait_readable(fd: &impl AsFd, milliseconds: u16) -> bool {
    let mut fds = [PollFd::new(fd.as_fd(), PollFlags::POLLIN)];
    poll(&mut fds, PollTimeout::from(milliseconds)).unwrap() > 0
}
