//! RFC 9568, row by row. The tests feed packets and time to the shipped core and compare what it
//! does. `tests/rfc9568/rfc9568.md` cites them; `ledger` checks the document.

#![allow(clippy::wildcard_enum_match_arm, reason = "each test matches only what it needs")]
#![allow(
    clippy::duration_suboptimal_units,
    clippy::unchecked_time_subtraction,
    reason = "expected times are written as the RFC computes them"
)]
#![allow(clippy::unwrap_used, reason = "a panic is how a test fails, also in its helpers")]

mod addresses;
mod ledger;
mod partition;
mod reception;
mod self_fence;
mod states;
mod transmission;
