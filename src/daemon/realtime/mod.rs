//! The core thread: it steps the core and carries out its actions. Nothing here may block.

pub(crate) mod actions;
pub(crate) mod builds;
pub(crate) mod client_probe;
pub(crate) mod event_loop;
pub(crate) mod keepalive;
mod last_lists;
pub(crate) mod peer_channel;
pub(crate) mod recorder;
pub mod replay;
pub(crate) mod routing;
pub(crate) mod shell_status;
pub(crate) mod token;
pub(crate) mod voter;
