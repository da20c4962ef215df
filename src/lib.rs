//! vipd keeps a floating IP on exactly one healthy load balancer.
//!
//! This crate is the inside of `vipd` and `vipctl`, and no library to build on. The public names of 0.6.0
//! and earlier releases stay, but nothing that has been added since is an interface.
//!
//! It is the shell, which connects the decisions of [`vipd_core`] with the host, which it reaches
//! through [`vipd_linux`]. Each module uses only those before it:
//!
//! | module | job |
//! |---|---|
//! | [`cli`] | the command lines of both programs |
//! | [`api`] | HTTP and JSON on the unix socket, its client, and the views for people |
//! | `setup` | what a run needs first: its options, its files and its lock |
//! | `preflight` | whether this host could use a file, for `check`, `doctor` and `apply` |
//! | [`daemon`] | the threads and tasks of `vipd` |
//! | [`ctl`] | the commands of `vipctl` |

#![forbid(unsafe_code)]

pub mod api;
pub mod cli;
pub mod ctl;
pub mod daemon;
mod preflight;
mod setup;

// The names under which earlier releases had the other crates.
#[doc(hidden)]
pub use {
    vipd_core as core,
    vipd_formats::{config, types, wire},
    vipd_import as import,
    vipd_linux::{self as io, gate},
};
