//! Clusters that several tests or programs use.

pub mod cluster;
pub mod fenced_cluster;
pub mod hiccups;
pub mod load_balancers;
pub mod many_checks;
pub mod routed;
pub mod stack;
pub mod storm;
pub mod three_nodes;
pub mod web_cluster;
