//! A witness must know every node, or a new one could not take over. It may not write its own file,
//! so it keeps the applied one beside it.
//!
//! The later of the two files counts. If somebody writes an old version of its own file again, the
//! witness fetches the applied one again.

use jiff::Timestamp;
use vipd_data::status::{Status, VoterStatus};
use vipd_formats::config::{self, Config};

use super::file::Applied;
use super::host::{Host, newer_of_all};

/// What an applied file means for a witness.
#[derive(Debug)]
pub enum Fetched {
    /// The witness switches to this configuration.
    File(Box<Config>),
    /// The file of this operator does not have the witness.
    RemovedBy(String),
}

/// The configuration that the witness `name` uses instead of its `own`, which was `written` then.
pub fn stored_instead(
    (own, name): (&Config, &str),
    written: Option<Timestamp>,
    stored: &Applied,
) -> Option<Config> {
    let (new, _) = config::parse(&stored.text).ok()?;
    (is_later(stored, written) && has_same_place(own, &new, name)).then_some(new)
}

/// Whether to ask the nodes now: one has another file, or none is heard. Nodes do not talk to a
/// witness that their file does not have.
pub fn must_fetch(status: &Status) -> bool {
    let mut nodes = heard_nodes(status).peekable();
    nodes.peek().is_none() || nodes.any(|node| node.same_configuration == Some(false))
}

/// The nodes that talk to this witness.
pub fn heard_nodes(status: &Status) -> impl Iterator<Item = &VoterStatus> {
    let voters = status.voting.iter().flat_map(|voting| &voting.voters);
    voters.filter(|voter| voter.alive && !voter.witness)
}

/// Fetches a file that the nodes use and this witness does not, and stores it.
pub async fn fetch(host: &impl Host, own: &Config, in_force: &Config) -> Option<Fetched> {
    let newest = newer_of_all(host, in_force, None).await.into_iter().max_by_key(Applied::version);
    let newest = newest.filter(|file| file.hash != in_force.file_hash())?;
    // A node that was away may still use an earlier one.
    let is_current = host.last().await.is_none_or(|stored| stored.version() <= newest.version());
    let counts =
        newest.replaces.contains(&own.file_hash()) || is_later(&newest, host.file_written().await);
    let (new, _) = config::parse(&newest.text).ok().filter(|_| is_current && counts)?;
    if new.find(host.name()).is_err() {
        return Some(Fetched::RemovedBy(newest.by));
    }
    if !has_same_place(own, &new, host.name()) {
        return None;
    }
    host.store_last(&Applied { at: host.wall_clock(), ..newest }).await;
    Some(Fetched::File(Box::new(new)))
}

fn is_later(file: &Applied, written: Option<Timestamp>) -> bool {
    written.is_some_and(|written| written < file.at)
}

/// Whether the witness `name` has the same cluster, addresses and port in both configurations.
fn has_same_place(own: &Config, new: &Config, name: &str) -> bool {
    let addresses = |config: &Config| -> Option<Vec<_>> {
        let me = config.voters().find(|voter| voter.witness && voter.name == name)?;
        Some(me.addresses().collect())
    };
    new.validate_witness(name).is_ok()
        && (&new.cluster, new.port) == (&own.cluster, own.port)
        && addresses(new) == addresses(own)
}
