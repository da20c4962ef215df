//! The interfaces on which the frames of a drain get from the new holder to the old host.

use std::collections::BTreeMap;
use std::net::IpAddr;

use vipd_data::event::KernelAddress;
use vipd_data::event::drain::{DrainAddress, Forward};
use vipd_formats::config::Net;
use vipd_formats::types::{GroupId, IfIndex, Mac, is_link_local};
use vipd_formats::wire::peer::drain::{MAX_INTERFACES, Obstacle};
use vipd_formats::wire::peer::name_hash;

use crate::host::Host;

use super::Step;

/// The interfaces of a group on this host, in the order of its addresses in the file.
pub(super) struct GroupLinks(Vec<GroupLink>);

struct GroupLink {
    index: IfIndex,
    mac: Mac,
    /// The addresses of the host itself.
    own: Vec<KernelAddress>,
    addresses: Vec<DrainAddress>,
}

impl GroupLinks {
    pub(super) fn of(group: GroupId, step: &Step<'_>) -> Result<Self, Obstacle> {
        if step.gate.problem().is_some() {
            return Err(Obstacle::NoGate);
        }
        let host = &*step.host;
        let group = host.groups().get(&group).ok_or(Obstacle::OtherFile)?;
        let slots = group.addresses.slots().iter().filter(|slot| !slot.retired);
        let indexes: BTreeMap<_, _> = slots.map(|slot| (slot.spec.ip, slot.spec.index)).collect();
        let mut links: Vec<GroupLink> = Vec::new();
        for ip in group.config.addresses.iter().map(|address| address.ip) {
            let Some(&index) = indexes.get(&ip) else { continue };
            let place = links.iter().position(|link| link.index == index).unwrap_or(links.len());
            if place == links.len() {
                links.push(GroupLink::new(host, index).ok_or(Obstacle::OtherLink)?);
            }
            let link = &mut links[place];
            let own = link.own.iter().map(|own| own.ip).find(|own| own.is_ipv4() == ip.is_ipv4());
            link.addresses.push(DrainAddress { ip, own, forward: None });
        }
        if links.len() > MAX_INTERFACES { Err(Obstacle::ManyInterfaces) } else { Ok(Self(links)) }
    }

    pub(super) fn macs(&self) -> [Mac; MAX_INTERFACES] {
        std::array::from_fn(|place| self.0.get(place).map(|link| link.mac).unwrap_or_default())
    }

    /// The addresses for the gate of the old host.
    pub(super) fn to_finish(&self) -> Vec<DrainAddress> {
        self.0.iter().flat_map(|link| &link.addresses).copied().collect()
    }

    /// The addresses that get a test frame: one of each family on each interface.
    pub(super) fn to_test(&self) -> Vec<IpAddr> {
        let mut chosen = Vec::new();
        for link in &self.0 {
            let mut all = link.addresses.iter().map(|address| address.ip);
            chosen.extend(all.clone().find(IpAddr::is_ipv4));
            chosen.extend(all.find(|ip| ip.is_ipv6() && !is_link_local(*ip)));
        }
        chosen
    }

    /// The addresses for the gate of a successor of `node`, whose interfaces have these `macs`.
    pub(super) fn to_forward(
        &self,
        host: &Host,
        node: &str,
        macs: &[Mac],
    ) -> Result<Vec<DrainAddress>, Obstacle> {
        if macs.iter().filter(|mac| **mac != Mac::default()).count() != self.0.len() {
            return Err(Obstacle::OtherLink);
        }
        let node =
            host.config().nodes.iter().find(|one| one.name == node).ok_or(Obstacle::OtherFile)?;
        let subnet = |own: &KernelAddress| Net::of(own.ip, own.prefix);
        let is_neighbour = host.links.addresses().any(|own| subnet(own).contains(node.address));
        let mut all = Vec::new();
        for (link, to) in self.0.iter().zip(macs) {
            // Hosts that talk through a router may still share the network of their clients.
            let is_near = |a: &DrainAddress| link.own.iter().any(|own| subnet(own).contains(a.ip));
            if *to == link.mac || !(is_neighbour || link.addresses.iter().all(is_near)) {
                return Err(Obstacle::OtherLink);
            }
            let forward = Some(Forward { interface: link.index, from: link.mac, to: *to });
            all.extend(link.addresses.iter().map(|address| DrainAddress { forward, ..*address }));
        }
        Ok(all)
    }
}

/// The token of a test frame. Only the nodes know the id of a drain.
pub(super) fn token(drain: u64, sender: &str, target: IpAddr) -> u64 {
    name_hash(&format!("{drain} {sender} {target}"))
}

impl GroupLink {
    /// `None` unless it is an Ethernet interface. A drain outlasts the loss of its carrier.
    fn new(host: &Host, index: IfIndex) -> Option<Self> {
        let link = host.links.get(index).filter(|link| link.has_arp && link.is_ethernet())?;
        // On old kernels, an address that vipd has added cannot be told by its mark.
        let configured = || host.config().groups.iter().flat_map(|group| &group.addresses);
        let own = host.links.on(index).filter(|a| !a.ours && configured().all(|c| c.ip != a.ip));
        Some(Self { index, mac: link.mac, own: own.copied().collect(), addresses: Vec::new() })
    }
}
