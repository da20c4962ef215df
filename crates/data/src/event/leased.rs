//! Which groups had a lease in the last run.

use std::collections::BTreeMap;
use std::net::IpAddr;

use vipd_formats::config;

/// The groups that have a lease on a host, with their addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Leased(BTreeMap<String, Vec<IpAddr>>);

impl Leased {
    pub fn of<'a>(groups: impl Iterator<Item = &'a config::Group>) -> Self {
        let addresses = |group: &config::Group| group.addresses.iter().map(|a| a.ip).collect();
        Self(groups.map(|group| (group.name.clone(), addresses(group))).collect())
    }

    /// Whether `group` has no lease and had one, by its name or one of its addresses.
    pub fn is_given_up(&self, group: &config::Group) -> bool {
        let has = |ip| self.0.values().flatten().any(|known| *known == ip);
        !group.safety.is_leased()
            && (self.0.contains_key(&group.name) || group.addresses.iter().any(|a| has(a.ip)))
    }
}
