//! Pairs.

pub(crate) mod channel;
