//! Hashes of the configuration. [`Config::digest`] shows whether hosts agree on who should vote. Any
//! other difference between their files is only reported.

use sha2::{Digest as _, Sha256};
use toml::de::{DeTable, DeValue};

use crate::types::{Digest, NameId};

use super::sections::FILE;
use super::value::integer;
use super::{Config, Lease, Voter};

/// Names the encoding of the digest. Change it with the encoding.
const FORM: &str = "vipd configuration 2";
/// Tables that count for the hash only if the file has them. Stored hashes and those of other hosts rely on that.
const LATER_TABLES: [&str; 1] = ["bgp"];

/// An unambiguous encoding: each value is preceded by its length.
#[derive(Default)]
struct Bytes(Vec<u8>);

impl Bytes {
    fn put(&mut self, bytes: &[u8]) {
        self.0.extend(u64::try_from(bytes.len()).unwrap_or(u64::MAX).to_be_bytes());
        self.0.extend(bytes);
    }

    fn text(&mut self, text: &str) {
        self.put(text.as_bytes());
    }

    fn number(&mut self, number: u128) {
        self.put(&number.to_be_bytes());
    }

    fn count(&mut self, count: usize) {
        self.number(u128::try_from(count).unwrap_or(u128::MAX));
    }

    fn address(&mut self, ip: std::net::IpAddr) {
        match ip {
            std::net::IpAddr::V4(ip) => self.put(&ip.octets()),
            std::net::IpAddr::V6(ip) => self.put(&ip.octets()),
        }
    }

    /// A value of the file. The order of keys does not count: a table is sorted by them.
    fn value(&mut self, value: &DeValue<'_>) {
        self.text(value.type_str());
        match value {
            DeValue::String(text) => self.text(text),
            DeValue::Integer(_) => self.text(&integer(value).unwrap_or_default().to_string()),
            DeValue::Float(number) => self.text(number.as_str()),
            DeValue::Boolean(is) => self.text(&is.to_string()),
            DeValue::Datetime(time) => self.text(&time.to_string()),
            DeValue::Array(all) => {
                self.count(all.len());
                all.iter().for_each(|value| self.value(value.get_ref()));
            }
            DeValue::Table(all) => {
                self.count(all.len());
                for (key, value) in all {
                    self.text(key.get_ref());
                    self.value(value.get_ref());
                }
            }
        }
    }

    fn digest(&self) -> Digest {
        let hash = Sha256::digest(&self.0);
        Digest(hash.iter().take(16).fold(0, |all, byte| all << 8 | u128::from(*byte)))
    }

    /// The first half of the digest.
    fn hash(&self) -> u64 {
        u64::try_from(self.digest().0 >> 64).unwrap_or_default()
    }
}

/// Hashes of everything that the file says. Comments and the order of keys do not count.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct FileHashes {
    file: u64,
    /// Each part with its name: each table, each named entry of a list such as `group web`, and for
    /// each list the names in their order.
    parts: Vec<(String, u64)>,
}

impl FileHashes {
    /// Hashes a file that was read as `config`.
    pub(super) fn new(file: &DeTable<'_>, config: &Config) -> Self {
        let (mut parts, mut entries) = (Vec::new(), Vec::new());
        for key in FILE.keys {
            let value = file.get(key.name).map(toml::Spanned::get_ref);
            let mut bytes = Bytes::default();
            if let Some((list, names)) = config.names(key.name) {
                for name in &names {
                    bytes.text(name);
                }
                parts.push((format!("the list of {list}"), bytes.hash()));
                let values = value.and_then(DeValue::as_array).into_iter().flatten();
                for (name, value) in names.iter().zip(values) {
                    let mut bytes = Bytes::default();
                    bytes.value(value.get_ref());
                    entries.push((format!("{} {name}", key.name), bytes.hash()));
                }
            } else if value.is_some() || !LATER_TABLES.contains(&key.name) {
                if let Some(value) = value {
                    bytes.value(value);
                }
                parts.push((key.name.to_owned(), bytes.hash()));
            }
        }
        parts.extend(entries);
        let mut all = Bytes::default();
        for (name, hash) in &parts {
            all.text(name);
            all.number(u128::from(*hash));
        }
        Self { file: all.hash(), parts }
    }
}

impl Voter<'_> {
    /// Identifies it by its name.
    pub fn id(&self) -> NameId {
        name_id(self.name)
    }
}

/// Identifies the voter with this name.
pub fn name_id(name: &str) -> NameId {
    let hash = Sha256::new().chain_update(b"vipd voter").chain_update(name).finalize();
    NameId(hash.iter().take(8).fold(0, |all, byte| all << 8 | u64::from(*byte)))
}

impl Config {
    /// A hash of the cluster's name, the terms of the lease, and the voters with their addresses.
    /// Hosts whose files have the same one agree on who should vote.
    ///
    /// It does not include the groups, because each vote names the addresses that it is for.
    pub fn digest(&self) -> Digest {
        let mut cluster = Bytes::default();
        cluster.text(&self.cluster);
        let voters = self.voters_encoded();
        let mut all = Bytes::default();
        all.text(FORM);
        for (name, part) in
            [("cluster", cluster), ("terms", terms(&self.lease)), ("voters", voters)]
        {
            all.text(name);
            all.put(&part.0);
        }
        all.digest()
    }

    /// A hash of the names of the voters, in their order.
    pub fn voters_hash(&self) -> u64 {
        let mut all = Bytes::default();
        self.voters().for_each(|voter| all.text(voter.name));
        all.hash()
    }

    /// A hash of the whole file. It is the same for two files that say the same.
    pub fn file_hash(&self) -> u64 {
        self.hashes.file
    }

    /// A short hash of each part's name and of its content. Voters with different files exchange
    /// them, to report the differences.
    pub fn part_hashes(&self) -> Vec<(u32, u64)> {
        self.hashes.parts.iter().map(|(name, hash)| (part_id(name), *hash)).collect()
    }

    /// Names the parts that have another hash in another file, as far as `hashes` knows it.
    pub fn parts_unlike(&self, hashes: impl Fn(u32) -> Option<u64>) -> Vec<String> {
        let is_unlike = |(name, hash): &&(String, u64)| {
            hashes(part_id(name)).is_some_and(|other| other != *hash)
        };
        self.hashes.parts.iter().filter(is_unlike).map(|(name, _)| name.clone()).collect()
    }

    /// The names in a list of the file, with a word for its entries; `None` if the key has no list.
    fn names(&self, key: &str) -> Option<(&'static str, Vec<&str>)> {
        Some(match key {
            "node" => ("nodes", self.nodes.iter().map(|n| n.name.as_str()).collect()),
            "witness" => ("witnesses", self.witnesses.iter().map(|w| w.name.as_str()).collect()),
            "group" => ("groups", self.groups.iter().map(|g| g.name.as_str()).collect()),
            "check" => ("checks", self.checks.iter().map(|c| c.name.as_str()).collect()),
            "hook" => ("hooks", self.hooks.iter().map(|h| h.name.as_str()).collect()),
            _ => return None,
        })
    }

    fn voters_encoded(&self) -> Bytes {
        let mut out = Bytes::default();
        out.count(self.nodes.len() + self.witnesses.len());
        for voter in self.voters() {
            out.text(if voter.witness { "witness" } else { "node" });
            out.text(voter.name);
            out.count(voter.addresses().count());
            voter.addresses().for_each(|ip| out.address(ip));
        }
        out
    }
}

fn part_id(name: &str) -> u32 {
    Sha256::digest(name.as_bytes()).iter().take(4).fold(0, |all, byte| all << 8 | u32::from(*byte))
}

fn terms(lease: &Lease) -> Bytes {
    let mut out = Bytes::default();
    out.number(lease.term.as_nanos());
    out.number(lease.vote.as_nanos());
    out.number(lease.restart.as_nanos());
    out.number(lease.quiet.as_nanos());
    out.number(u128::from(Lease::DRIFT));
    out.number(lease.queue().as_nanos());
    out
}
