//! vipd, keepalived, FRR, HAProxy and systemd on real kernels. All tests are in one program, which is
//! linked once; `scripts/netns.sh` runs each of them in a process of its own.

#![allow(
    clippy::disallowed_methods,
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "the lab measures and waits in real time, and prints the figures"
)]

mod common;

mod addressing;
mod checks;
mod commands;
mod fence;
mod harness;
mod install;
mod monitoring;
mod proxies;
mod quorum;
mod stress;
mod systemd;
mod vrrp;
