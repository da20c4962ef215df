//! How good a host is for a group, and when a better one takes it over.

pub mod check;
pub mod rank;
pub mod takeover;
