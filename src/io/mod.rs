//! Everything outside of the process: one file for each interface. IMPURE, but makes no decisions.
//!
//! The core thread may use [`clock`], [`wake`], [`peer`] and an open [`port`], which never block.
//! Anything that may wait for the kernel's network lock runs on the threads of [`worker`] and
//! [`netlink`].

pub mod adverts;
pub mod check;
pub mod client_probe;
pub mod clock;
pub mod commands;
pub mod config_file;
pub mod decisions;
mod dial;
pub mod durable;
pub mod events;
pub mod failures;
pub mod fence;
pub mod file;
pub mod firewall;
pub mod gateway;
pub mod history;
pub mod hook;
mod http;
pub mod key_copies;
pub mod lease_trace;
pub mod log;
pub mod membership;
pub mod name_list;
pub mod nat;
pub mod netlink;
pub(crate) mod nftables;
pub mod notify;
pub mod packet;
pub mod peer;
pub mod peer_groups;
pub mod port;
pub mod proxy;
pub mod random;
mod raw_udp;
pub mod realtime;
pub mod release;
pub mod reset_reason;
pub mod rights;
pub mod root;
pub mod secret;
pub mod sessions;
pub mod shutdown_delay;
pub mod sockdiag;
pub mod stored;
pub mod systemd_job;
pub mod tickle;
pub mod timekeeping;
pub(crate) mod tls;
pub mod transfer;
pub mod trust;
pub mod vote_store;
pub mod vrf;
pub mod wake;
pub mod watchdog;
pub mod worker;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks a mutex, also if another thread has panicked while it held it.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
