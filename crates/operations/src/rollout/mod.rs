//! How a configuration that an operator applies reaches all hosts.
//!
//! The host that the operator uses shows it to all nodes, and then sends it to them ([`apply`]). Each
//! one stores and loads it, unless its own file was edited ([`take`]). A node that was away asks the
//! others when it returns; if it cannot find them any more, they send it the file ([`follow`]). A
//! [`witness`] only asks.
//!
//! Each step waits for a disk or for another host, so these are `async` procedures and no state
//! machine. They have no effects of their own: everything goes through the traits in [`host`], which
//! the daemon implements, and the simulator with crashes between any two steps.
//!
//! The clocks of the hosts need not agree. A file travels with its age, which the receiver turns into
//! a time on its own clock. Its number begins as the time of day, and the ages correct that order
//! where it is wrong.

pub mod apply;
pub mod file;
pub mod follow;
pub mod history;
pub mod host;
pub mod plan;
pub mod report;
pub mod take;
#[cfg(test)]
mod tests;
pub mod witness;

use futures_util::lock::Mutex;
use vipd_formats::types::Instant;

use file::Applied;

/// One node's part in the rollout.
#[derive(Debug)]
pub struct Rollout<H> {
    /// The disk, the network and the rest of the daemon.
    pub host: H,
    /// Held while this node sends a file to the others.
    applying: Mutex<()>,
    /// One file at a time.
    taking: Mutex<()>,
    /// A file from a node that this one may be unable to ask again, and when it came.
    offered: Mutex<Option<(Applied, Instant)>>,
}

impl<H> Rollout<H> {
    /// Does nothing until [`follow`](Self::follow) runs, or a request arrives.
    pub fn new(host: H) -> Self {
        Self { host, applying: Mutex::new(()), taking: Mutex::new(()), offered: Mutex::new(None) }
    }
}
