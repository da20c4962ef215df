//! What every task of a node may use.

use std::sync::Arc;

use tokio::sync::watch;
use vipd_formats::config::Config;
use vipd_operations::rollout::host::InForce;

use crate::daemon::mailbox::inbox::Inbox;
use crate::setup::options::Options;

use super::events::Events;
use super::listing::Freshness;

pub(crate) struct Shared {
    pub(crate) options: Options,
    /// The name of this node.
    pub(crate) node: String,
    pub(crate) inbox: Inbox,
    pub(crate) events: Events,
    pub(crate) freshness: Freshness,
    /// Only a [reload](super::reload) replaces it.
    pub(crate) in_force: watch::Sender<Arc<InForce>>,
}

impl Shared {
    pub(crate) fn in_force(&self) -> Arc<InForce> {
        Arc::clone(&self.in_force.borrow())
    }

    pub(crate) fn config(&self) -> Arc<Config> {
        Arc::clone(&self.in_force.borrow().config)
    }
}
