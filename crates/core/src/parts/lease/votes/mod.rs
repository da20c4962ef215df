//! The rules that the proof in `docs/internals/safety.md` rests on: when a voter grants a vote, how long a
//! holder may serve by its votes, and how the voters agree on who votes.

pub mod holder;
pub mod loss;
pub mod record;
pub mod renewals;
pub mod voter;
