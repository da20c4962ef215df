//! What the nodes tell each other besides votes: decisions of operators, health, and moves.

pub(crate) mod client_probe;
pub(crate) mod drain;
pub(crate) mod hiccups;
pub(crate) mod holders;
pub(crate) mod move_watch;
pub(crate) mod notices;
pub(crate) mod operator;
pub(crate) mod pairs;
pub(crate) mod peer_health;
pub(crate) mod stale_sessions;
