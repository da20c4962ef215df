//! Keeps the list of leased groups when the daemon ends. So a start can tell, like a reload, that a
//! new configuration removes the lease from a group.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::durable;
use crate::config::{Config, Group};

const NAME: &str = "leased";

/// The leased groups, with their addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leased(BTreeMap<String, Vec<IpAddr>>);

impl Leased {
    /// The leased groups of a configuration.
    pub fn of(config: &Config) -> Self {
        let leased = config.groups.iter().filter(|group| group.safety.is_leased());
        let addresses = |group: &Group| group.addresses.iter().map(|a| a.ip).collect();
        Self(leased.map(|group| (group.name.clone(), addresses(group))).collect())
    }

    /// Reads the list in directory `dir`; empty if that is not possible.
    pub fn read(dir: &Path) -> Self {
        durable::read_json(&dir.join(NAME)).unwrap_or_default()
    }

    /// Writes the list, unless it is unchanged.
    ///
    /// # Errors
    /// The disk failed.
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        if Self::read(dir) == *self {
            return Ok(());
        }
        durable::replace_json(&dir.join(NAME), [self])
    }

    /// The groups of `new` without a lease that had one, by their name or one of their addresses.
    pub fn given_up<'a>(&self, new: &'a Config) -> Vec<&'a str> {
        let addresses: BTreeSet<_> = self.0.values().flatten().collect();
        let plain = new.groups.iter().filter(|group| !group.safety.is_leased());
        let was_leased = |group: &&Group| {
            self.0.contains_key(&group.name)
                || group.addresses.iter().any(|a| addresses.contains(&a.ip))
        };
        plain.filter(was_leased).map(|group| group.name.as_str()).collect()
    }
}
