//! Child processes, and the helpers that run them with other rights.

pub(crate) mod accounts;
pub mod commands;
pub mod foreground;
pub(crate) mod pidfd;
pub mod program;
pub mod root;
pub mod shutdown_delay;
pub mod spawn;
