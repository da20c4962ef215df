//! What operators order with `vipctl`.
//!
//! [`requests`] decides whether a command is possible now. `moves` carries out moves and drills.
//! `decisions` shares standby, bans and maintenance between the nodes, and `limits` says what they
//! forbid one group. [`rollout`] brings a new configuration to all hosts.

pub(crate) mod decisions;
pub(crate) mod moves;
