//! What operators order with `vipctl`.
//!
//! `moves` carries out moves and drills. `decisions` shares standby, bans and maintenance between the nodes.
//! Whether a command is possible at all is decided from the status, in `vipd_operations`.

pub(crate) mod decisions;
pub(crate) mod moves;
