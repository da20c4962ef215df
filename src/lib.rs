//! vipd keeps a floating IP on exactly one healthy load balancer.
//!
//! Decisions are made in a pure core and carried out by a thin shell: read [`core`] first, then
//! [`daemon`]. Layers, inner to outer; each may use only those before it:
//!
//! | layer | what | effects |
//! |---|---|---|
//! | [`types`] | units, identifiers, time | none |
//! | [`wire`] | bytes to values and back | none |
//! | [`config`] | TOML to values, with the place of every mistake | none |
//! | [`core`] | decides which node holds the addresses: `step(now, event, &mut actions)` | none |
//! | [`io`] | access to the kernel, files, other programs | all |
//! | [`gate`] | makes the kernel drop packets for a virtual address after its deadline | BPF |
//! | [`cli`] | the command lines of both binaries | none |
//! | [`api`] | HTTP+JSON on the unix socket, and its client | sockets |
//! | [`import`] | converts the configuration of keepalived or Pacemaker | none |
//! | [`daemon`] | the threads that connect the others | all |
//! | [`ctl`] | the commands of `vipctl` | all |

pub use vipd_core::{self as core, config, types, wire};
pub use vipd_import as import;

pub mod api;
pub mod cli;
pub mod ctl;
pub mod daemon;
pub mod gate;
pub mod io;
