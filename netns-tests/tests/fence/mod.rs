//! Fence devices, their agents, and the watchdog.

mod fence_agents;
mod fencing;
mod fencing_bmc;
mod fencing_failures;
mod fencing_pairs;
mod two_nodes;
mod watchdog;
