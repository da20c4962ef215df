//! Plain data that the layers and the daemon exchange, and its wording.

pub mod activity;
pub(crate) mod candidate_status;
pub mod decisions;
pub mod drain;
pub mod duration;
pub mod event;
pub mod faults;
pub mod fencing;
pub mod finding;
pub mod leased;
pub mod message;
pub mod moves;
pub mod notice;
pub(crate) mod range;
pub mod reach;
pub(crate) mod reason;
pub(crate) mod renamed;
pub mod routing;
pub mod status;
pub(crate) mod words;
