//! What the rollout needs from the world, and what hosts ask each other. Every call has a time limit.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use jiff::Timestamp;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use vipd_data::message::{Name, Words};
use vipd_data::status::{Note, Status};
use vipd_formats::config::Config;
use vipd_formats::types::Instant;
use vipd_formats::wire::peer::Keyring;

use crate::requests::errors::Unavailable;

use super::file::{Applied, Contact, Doubts, Version};
use super::history::Replaced;

/// What one daemon asks another. The answer is a `Result` with a text as its error.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Request {
    /// Which file it has, and whether it could use another one.
    Look {
        /// The text of that other file.
        new: Option<String>,
    },
    /// To store and load a file.
    Take {
        /// The file.
        file: Applied,
        /// Whether it also replaces a file that was edited there.
        overwrite: bool,
    },
    /// For the last applied file.
    Newer {
        /// It is sent only if it is newer than this.
        than: Option<Version>,
    },
    /// For the lock of [`NodeHost::try_lock`]. The daemon answers this itself.
    Lock,
}

/// The configuration in force.
pub struct InForce {
    /// Its meaning.
    pub config: Arc<Config>,
    /// The text of its file.
    pub text: String,
    /// `None` if the hosts have no secret, and so cannot ask each other anything.
    pub keys: Option<Keyring>,
}

/// The disk, the clock and the network of a node or a witness.
pub trait Host: Sync {
    /// Its name in the configuration.
    fn name(&self) -> &str;

    /// Its own time of day, which may be wrong.
    fn wall_clock(&self) -> Timestamp;

    /// Sends a request to a node, and returns the answer.
    fn exchange(
        &self,
        to: &Contact,
        request: Vec<u8>,
    ) -> impl Future<Output = Result<Vec<u8>, String>> + Send;

    /// The last applied file that it took. One that cannot be read counts as none.
    fn last(&self) -> impl Future<Output = Option<Applied>> + Send;

    /// Stores that. After a failure, the host only takes the same file once more.
    fn store_last(&self, file: &Applied) -> impl Future<Output = ()> + Send;

    /// When its own configuration file was last written, by its own clock.
    fn file_written(&self) -> impl Future<Output = Option<Timestamp>> + Send;
}

/// The rest of a node.
pub trait NodeHost: Host {
    /// The permission to change the configuration. It ends when this is dropped.
    type Permit: Send;

    /// The time since the boot.
    fn now(&self) -> Instant;

    /// Waits.
    fn sleep(&self, time: Duration) -> impl Future<Output = ()> + Send;

    /// The configuration in force.
    fn in_force(&self) -> Arc<InForce>;

    /// Waits until another one than `known` is in force.
    fn replaced(&self, known: &Arc<InForce>) -> impl Future<Output = ()> + Send;

    /// What the node knows about the groups and the voters.
    fn status(&self) -> impl Future<Output = Result<Status, Unavailable>> + Send;

    /// The text of the configuration file, if it can be read.
    fn read_file(&self) -> impl Future<Output = Option<String>> + Send;

    /// Why this node, number `me` of `config`, could not use that configuration.
    fn obstacles(&self, config: Config, me: usize) -> impl Future<Output = Vec<String>> + Send;

    /// What else it has against that configuration, compared with the one in force.
    fn doubts(&self, new: Config, me: usize) -> impl Future<Output = Doubts> + Send;

    /// When `node` last connected to this run with the cluster's key.
    fn last_connection(&self, node: &str) -> Option<Instant>;

    /// Whether a machine answers ARP or neighbour discovery for `ip`.
    fn is_on_link(&self, ip: IpAddr) -> impl Future<Output = bool> + Send;

    /// A warning for each address that `new` adds and another machine has.
    fn taken_addresses(
        &self,
        old: &Config,
        new: &Config,
    ) -> impl Future<Output = Vec<String>> + Send;

    /// Replaces the configuration file. Returns its old text, if that could be read.
    fn store_file(&self, text: &str)
    -> impl Future<Output = Result<Option<String>, String>> + Send;

    /// Keeps files that were replaced, the latest first, as far as the disk allows.
    fn keep(&self, files: Vec<Replaced>) -> impl Future<Output = ()> + Send;

    /// Puts the configuration file in force, and returns what changed.
    fn reload(&self) -> impl Future<Output = Result<Vec<String>, String>> + Send;

    /// Stops vipd for good, because the file no longer has this node. It never returns.
    fn leave(&self) -> impl Future<Output = ()> + Send;

    /// The file that an operator was applying here when a run of vipd ended.
    fn begun(&self) -> impl Future<Output = Option<Applied>> + Send;

    /// Stores or removes that. A failure is no reason to refuse a file: an interruption then leaves
    /// the hosts with different files, which they report.
    fn store_begun(&self, file: Option<&Applied>) -> impl Future<Output = ()> + Send;

    /// Takes the lock for changes from the nodes of `config`; `None` while another change is under
    /// way. Hosts that cannot reach each other have separate locks.
    fn try_lock(&self, config: &Config) -> impl Future<Output = Option<Self::Permit>> + Send;

    /// Records an event.
    fn note(&self, note: Note);

    /// Sets or ends a condition.
    fn report(&self, name: Name, why: Option<Words>);
}

/// Sends a request to a node, and returns its answer.
pub(super) async fn ask<T: DeserializeOwned>(
    host: &impl Host,
    to: &Contact,
    request: &Request,
) -> Result<T, String> {
    let request = serde_json::to_vec(request).map_err(|error| error.to_string())?;
    let answer = host.exchange(to, request).await?;
    serde_json::from_slice(&answer).map_err(|error| error.to_string())?
}

/// The applied files that the other nodes of `config` use, if they are newer than that version.
pub(super) async fn newer_of_all(
    host: &impl Host,
    config: &Config,
    than: Option<Version>,
) -> Vec<Applied> {
    let others = config.nodes.iter().filter(|node| node.name != host.name());
    let others: Vec<_> = others.filter_map(|node| Contact::of(config, &node.name)).collect();
    join_all(others.iter().map(|to| newer(host, to, than))).await.into_iter().flatten().collect()
}

/// The applied file that one node uses, if it is newer than that version.
pub(super) async fn newer(
    host: &impl Host,
    to: &Contact,
    than: Option<Version>,
) -> Option<Applied> {
    let file: Option<Applied> = ask(host, to, &Request::Newer { than }).await.ok()?;
    Some(file?.received(host.wall_clock()))
}
