//! What a voter stores.

pub mod list;
pub mod stored;
pub mod trace;
