//! vipd, keepalived, FRR, HAProxy and systemd on real kernels. All tests are in one program, which is
//! linked once; `scripts/netns.sh` runs each of them in a process of its own.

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
