//! A file that an operator has applied, and whether a host takes it.

use std::net::SocketAddr;
use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use vipd_data::finding::Finding;
use vipd_formats::config::{self, Config};

/// How many earlier files a host recognises. A host that missed more of them keeps its file, and
/// reports that.
const KNOWN: usize = 64;

/// A file that an operator applied to all hosts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Applied {
    /// Rises with every applied file.
    pub number: u64,
    /// [`Config::file_hash`] of this file.
    pub hash: u64,
    /// The same of the files that it replaces, newest first.
    pub replaces: Vec<u64>,
    /// Who applied it, and where.
    pub by: String,
    /// When, by the clock of the host that has this value.
    pub at: Timestamp,
    /// How long ago that was; only between two hosts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub age: Option<Duration>,
    /// The file.
    pub text: String,
    /// The nodes that may be unable to fetch it. Each host that has the file sends it to them.
    #[serde(default)]
    pub moved: Vec<Contact>,
}

/// How a node is reached while it has an earlier file. With other addresses, another port or another
/// name of the cluster it cannot find the other hosts, so they send it the new file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Contact {
    /// The name of the node.
    pub node: String,
    /// The name of the cluster in its file.
    pub cluster: String,
    /// Where it listens.
    pub addresses: Vec<SocketAddr>,
}

impl Contact {
    /// How to reach a node that has the file `config`.
    pub fn of(config: &Config, node: &str) -> Option<Self> {
        let voter = config.voters().find(|voter| voter.name == node && !voter.witness)?;
        let addresses = voter.addresses().map(|ip| SocketAddr::new(ip, config.port)).collect();
        Some(Self { node: node.to_owned(), cluster: config.cluster.clone(), addresses })
    }
}

/// [`Applied::moved`] of the file `new`. `last` is the applied file before it, and `hosts` tell who
/// still lacks that.
pub(crate) fn moved(
    old: &Config,
    new: &Config,
    last: Option<&Applied>,
    hosts: &[Answer],
) -> Vec<Contact> {
    let staying = new.nodes.iter().filter_map(|node| Contact::of(old, &node.name));
    let mut all: Vec<_> = staying.collect();
    if unmoved_nodes(old, new) == old.nodes.len() {
        all.clear();
    }
    for contact in last.iter().flat_map(|last| &last.moved) {
        let mut files = hosts.iter().filter(|(name, _)| *name == contact.node).flat_map(|(_, f)| f);
        let has_last = files.any(|file| file.applied >= last.map(Applied::version));
        if !has_last && new.node_ix(&contact.node).is_some() && !all.contains(contact) {
            all.push(contact.clone());
        }
    }
    all
}

/// How many nodes of the file `old` are reached in the same way with the file `new`.
pub(super) fn unmoved_nodes(old: &Config, new: &Config) -> usize {
    let is_same = |name: &str| Contact::of(old, name) == Contact::of(new, name);
    old.nodes.iter().filter(|node| is_same(&node.name)).count()
}

impl Applied {
    /// Orders applied files, in the same way on all hosts.
    pub fn version(&self) -> Version {
        (self.number, self.hash)
    }

    /// How long ago it was applied, if this host's clock shows `now`.
    pub(super) fn age_at(&self, now: Timestamp) -> Duration {
        now.duration_since(self.at).try_into().unwrap_or_default()
    }

    /// The file as it travels to another host.
    pub(super) fn to_send(&self, now: Timestamp) -> Self {
        Self { age: Some(self.age_at(now)), ..self.clone() }
    }

    /// The file that has just arrived, with its time on this host's clock.
    pub(super) fn received(self, now: Timestamp) -> Self {
        let at = self.age.and_then(|age| now.checked_sub(age).ok()).unwrap_or(self.at);
        Self { at, age: None, ..self }
    }

    /// Hosts that could not reach each other may have numbered two files in the wrong order. If this
    /// one is the younger, and `offered` did not know of it, returns it as the successor of `offered`.
    pub(super) fn overrule(self, offered: &Self) -> Option<Self> {
        let is_unrelated = offered.hash != self.hash && !offered.replaces.contains(&self.hash);
        (is_unrelated && offered.version() > self.version() && self.at > offered.at).then(|| Self {
            number: offered.number.saturating_add(1),
            replaces: replaced(self.replaces.iter().copied(), Some(offered)),
            ..self
        })
    }
}

/// See [`Applied::version`].
pub type Version = (u64, u64);

/// What a host does with an applied file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It stores and loads it.
    Take,
    /// It already has this file or a newer one.
    Keep,
    /// Its own file was edited there, and would be lost.
    Edited,
}

/// Decides what a host does with the file `offered`. `own` is the last applied file that it took,
/// and `on_disk` the hash of its file; `None` if that has mistakes or cannot be read.
pub(crate) fn judge(own: Option<Version>, on_disk: Option<u64>, offered: &Applied) -> Verdict {
    if own.is_some_and(|own| own >= offered.version()) {
        return Verdict::Keep;
    }
    let is_known = |hash: u64| {
        hash == offered.hash
            || offered.replaces.contains(&hash)
            || own.is_some_and(|(_, own)| own == hash)
    };
    if on_disk.is_some_and(is_known) { Verdict::Take } else { Verdict::Edited }
}

/// What a host reports about its file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct HostFile {
    /// The text of the file in force.
    pub text: String,
    /// The text of the file on its disk; `None` if it cannot be read.
    pub on_disk: Option<String>,
    /// The last applied file that it took.
    pub applied: Option<Version>,
    /// Why it could not use the new file.
    pub problems: Vec<String>,
    /// Its warnings about the new file that it does not have about the one in force.
    #[serde(default)]
    pub warnings: Vec<Finding>,
}

/// What a node has against a file that is about to be applied. Once a file is applied, a host takes it in
/// spite of these, or the hosts would have different files.
#[derive(Clone, Debug, Default)]
pub struct Doubts {
    /// Why it should not be applied.
    pub refusals: Vec<String>,
    /// See [`HostFile::warnings`].
    pub warnings: Vec<Finding>,
}

impl HostFile {
    pub(super) fn hash_on_disk(&self) -> Option<u64> {
        hash(self.on_disk.as_deref()?)
    }
}

/// A host of the cluster, and its file or why that is not known.
pub type Answer = (String, Result<HostFile, String>);

/// [`Config::file_hash`] of a text; `None` if it has mistakes.
pub fn hash(text: &str) -> Option<u64> {
    config::parse(text).ok().map(|(config, _)| config.file_hash())
}

/// The files that a new one replaces: `known` ones and those of the last applied file.
pub(crate) fn replaced(known: impl IntoIterator<Item = u64>, last: Option<&Applied>) -> Vec<u64> {
    let last =
        last.into_iter().flat_map(|last| std::iter::once(last.hash).chain(last.replaces.clone()));
    let mut all: Vec<u64> = Vec::new();
    for hash in known.into_iter().chain(last) {
        if !all.contains(&hash) {
            all.push(hash);
        }
    }
    all.truncate(KNOWN);
    all
}
