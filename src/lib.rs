//! vipd keeps a floating IP on exactly one healthy load balancer.
//!
//! This crate is the inside of `vipd` and `vipctl`, and no library to build on.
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
