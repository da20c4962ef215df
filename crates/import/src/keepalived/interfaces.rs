//! Chooses the interfaces of groups and addresses. One that has another name on each host gets a name
//! of its own in the file, which each node translates.

use std::collections::{BTreeMap, BTreeSet};

use super::addresses::Address;
use super::host::Host;
use super::instance::Instance;
use super::merge::Group;

/// The invented names, by the real name on each host.
#[derive(Debug, Default)]
pub(super) struct Cards(BTreeMap<Vec<String>, String>);

impl Cards {
    /// The name for the file. `names` has that of each node, as far as it has one.
    fn name(&mut self, hosts: &[Host], names: &[Option<&str>]) -> Option<String> {
        let of_nodes =
            || hosts.iter().zip(names).filter(|(host, _)| host.is_node).filter_map(|(_, n)| *n);
        let first = of_nodes().next().or_else(|| names.iter().copied().flatten().next())?;
        if of_nodes().all(|name| name == first) {
            return Some(first.to_owned());
        }
        let next = format!("card-{}", self.0.len() + 1);
        let names = names.iter().map(|name| name.unwrap_or(first).to_owned()).collect();
        Some(self.0.entry(names).or_insert(next).clone())
    }

    /// The `interfaces` of a node.
    pub(super) fn of_host(&self, ix: usize) -> Option<toml::Table> {
        let all = self.0.iter().map(|(names, card)| (card.clone(), names[ix].as_str().into()));
        Some(all.collect()).filter(|all: &toml::Table| !all.is_empty())
    }
}

pub(super) fn merge(hosts: &[Host], groups: &mut [Group<'_>]) -> Cards {
    let mut cards = Cards::default();
    let interfaces =
        |host: &Host| host.instances.iter().map(|i| &i.interface).collect::<BTreeSet<_>>().len();
    let has_one_card = hosts.iter().all(|host| interfaces(host) <= 1);
    for Group { members, common, .. } in groups {
        let names: Vec<_> =
            members.iter().map(|m| m.and_then(|m| m.interface.as_deref())).collect();
        let is_near = |address: &Address| {
            let own = hosts.iter().flat_map(|host| [Some(host.address), host.address6]);
            own.flatten().any(|ip| address.is_near(ip))
        };
        // The card of a node without the instance is known only by its network.
        let has_new_node = hosts.iter().zip(&*members).any(|(host, m)| host.is_node && m.is_none());
        let by_network = has_new_node && common.addresses.iter().any(is_near);
        common.interface = if by_network { None } else { cards.name(hosts, &names) };
        let indexes: Vec<_> =
            members.iter().map(|member| member.map(by_ip).unwrap_or_default()).collect();
        for address in &mut common.addresses {
            let same: Vec<_> =
                indexes.iter().map(|index| index.get(&address.ip).copied()).collect();
            let own = same
                .iter()
                .zip(&names)
                .map(|(a, usual)| a.and_then(|a| a.interface.as_deref()).or(*usual));
            let own: Vec<_> = own.collect();
            // Without a name, vipd would choose the card by the network of the address.
            let is_obvious = own == names && (by_network || has_one_card && is_near(address));
            let card = if by_network && is_obvious { None } else { cards.name(hosts, &own) };
            let of_node = hosts
                .iter()
                .zip(&same)
                .zip(&own)
                .find(|((host, a), _)| host.is_node && a.is_some());
            if let Some(((_, Some(first)), name)) = of_node {
                address.label = label(first.label.as_deref(), *name, card.as_deref());
            }
            address.interface = card.filter(|_| !is_obvious);
        }
    }
    cards
}

pub(super) fn by_ip(instance: &Instance) -> BTreeMap<std::net::IpAddr, &Address> {
    instance.addresses.iter().map(|address| (address.ip, address)).collect()
}

/// A label begins with the name of its interface, so it gets the one for the file.
fn label(label: Option<&str>, real: Option<&str>, in_file: Option<&str>) -> Option<String> {
    let label = label?;
    let renamed = real
        .zip(in_file)
        .and_then(|(real, name)| Some(format!("{name}{}", label.strip_prefix(real)?)));
    Some(renamed.filter(|renamed| renamed.len() <= 15).unwrap_or_else(|| label.to_owned()))
}
