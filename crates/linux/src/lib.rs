//! Everything outside of the process. IMPURE, but makes no decisions.
//!
//! This crate is the inside of `vipd` and `vipctl`, and no library to build on.
//!
//! The core thread may use the [clock](system::clock), its [mailbox](system::wake), the sockets
//! [to the voters](net::peer) and an open [port](net::port), which never block. Anything that may
//! wait for the kernel's network lock runs on the threads of [`net::worker`] and [`net::netlink`].

pub mod attach;
pub mod bgp;
pub mod check;
pub mod client;
pub mod container;
pub mod fence;
pub mod gate;
pub mod hook;
pub mod net;
pub mod nginx;
pub mod process;
pub mod proxy;
pub mod state;
pub mod system;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks a mutex, also if another thread has panicked while it held it.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
