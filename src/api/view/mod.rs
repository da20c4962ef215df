//! Formats values as text for people. PURE: the time, the width and the colours are arguments.

mod checks;
mod client_probe;
mod connections;
mod decisions;
mod events;
mod explain;
mod fencing;
mod files;
mod groups;
mod hooks;
mod moving;
mod overview;
mod peer_health;
mod status;
mod text;
pub(super) mod time;
mod voting;

use jiff::Zoned;

pub(crate) use decisions::decided;
pub(crate) use events::event;
pub(crate) use explain::explain;
pub(crate) use files::{files, history, planned, taken, taken_with_changes};
pub(crate) use hooks::{hook, hooks};
pub(crate) use moving::{drained, draining, moved, proxy_start};
pub(crate) use overview::overview;
pub(crate) use status::status;
pub(crate) use text::clean;
pub(crate) use text::fold;

/// How to format.
#[derive(Clone, Debug)]
pub(crate) struct View {
    /// The number of columns.
    pub width: usize,
    /// The number of lines, if they are limited.
    pub height: Option<usize>,
    /// Whether to use colours.
    pub color: bool,
    /// The wall-clock time of the snapshot, in the reader's time zone.
    pub now: Zoned,
    /// Whether to show all addresses of large groups.
    pub all: bool,
}
