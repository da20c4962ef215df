//! What works on a whole host. Each controller reads the groups and the lease through `Host`, and gives them
//! orders through it. Only `Node` calls them.

pub mod affinity;
pub mod bgp;
pub mod client_probe;
pub mod cloud;
pub mod commands;
pub mod drain;
pub mod fencing;
pub mod health;
pub mod hiccups;
pub mod holders;
pub mod kernel;
pub mod lease;
pub(crate) mod move_watch;
pub mod notices;
pub mod pairs;
pub mod proxy_failures;
pub mod receive;
pub mod routes;
pub mod stale_sessions;
pub mod stop;
