//! Compares a configuration with the interfaces of a host, before vipd runs there.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use vipd_data::event::{AddressSpec, KernelAddress, Link};
use vipd_data::status::faults::NotReady;
use vipd_formats::config::{self, Config};
use vipd_formats::types::{Family, IfIndex, is_link_local};

use crate::parts::addresses::links::Links;

use super::OwnNetworks;
use super::plan::Planner;
use super::reports::Reports;

/// The interfaces that the groups would use on a host, and what is wrong with them.
#[derive(Debug, Default)]
pub struct Survey {
    /// The interfaces of adverts, addresses and routes.
    pub used: BTreeSet<IfIndex>,
    /// Each finding with its text and its remedy.
    pub findings: Vec<(Finding, String, String)>,
}

/// The kind of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    /// The host cannot serve a group until the file or the host's configuration is changed.
    Unusable,
    /// The host cannot serve a group now, because an interface is down.
    Down,
    /// The host lacks the address that it has in the file.
    NoAddress,
    /// The host would serve, but probably not in the way that its clients need.
    Doubtful,
    /// An address goes on the group's interface, only because no other one is known for it.
    Guessed,
}

/// Finds out how the node `me` would use these interfaces and addresses.
pub fn survey(config: &Config, me: usize, all: Vec<Link>, addresses: &[KernelAddress]) -> Survey {
    let (mut survey, config) = (Survey::default(), &config.on_node(me));
    let Some(node) = config.nodes.get(me) else { return survey };
    let has_several = all.iter().filter(|link| link.is_ethernet()).count() > 1;
    let mut links = Links::default();
    for link in all {
        links.link(link);
    }
    for address in addresses {
        links.address(*address);
    }
    let vips: BTreeSet<_> = config.groups.iter().flat_map(|g| &g.addresses).map(|a| a.ip).collect();
    let is_virtual = |ip| vips.contains(&ip);
    let own = OwnNetworks::new(&links, is_virtual);
    let (before, reports) = (BTreeMap::new(), Reports::default());
    let mut planner = Planner::new(&links, &own, &before, &reports);
    for group in &config.groups {
        let link = links.of_group(node, group);
        let mut plan = planner.plan(group, link.as_ref().ok().copied());
        match link {
            Ok(link) => {
                survey.used.insert(link.index);
                let has =
                    |f| links.advert_source(link.index, (node, group), f, is_virtual).is_some();
                plan.faults.extend(advert_fault(link, group, has));
            }
            Err(why) => drop(plan.faults.insert(why)),
        }
        for why in &plan.faults {
            survey.add_fault(why, group);
        }
        // Of thousands of addresses, one stands for all with the same doubt.
        let mut seen = BTreeSet::new();
        for (address, spec) in group.addresses.iter().zip(&plan.addresses) {
            let Some(link) = links.get(spec.index).filter(|_| !links.is_loopback(spec.index))
            else {
                continue;
            };
            let is_guess = has_several
                && !group.is_routed()
                && address.interface.is_none()
                && group.interface.is_none();
            let doubt = doubt(&links, &own, link, spec).filter(|d| is_guess || *d != Doubt::Alone);
            if let Some(doubt) = doubt.filter(|doubt| seen.insert((link.index, *doubt))) {
                survey.findings.push(doubt.describe(spec.ip, &link.name));
            }
        }
        survey.used.extend(plan.addresses.iter().map(|spec| spec.index));
        survey.used.extend(plan.routes.iter().map(|(_, index)| *index));
    }
    survey
}

/// Why a group could not advertise on its interface. With a lease, one family is enough.
fn advert_fault(
    link: &Link,
    group: &config::Group,
    has_source: impl Fn(Family) -> bool,
) -> Option<NotReady> {
    if !link.up {
        return Some(NotReady::NoCarrier(link.name.to_string()));
    }
    let is_enough = group.safety.is_leased() && group.families().any(&has_source);
    let missing = group.families().find(|family| !is_enough && !has_source(*family))?;
    Some(NotReady::NoSource(link.name.to_string(), missing))
}

impl Survey {
    fn add_fault(&mut self, why: &NotReady, group: &config::Group) {
        let kind = match why {
            NotReady::NoCarrier(_) | NotReady::Opening(_) => Finding::Down,
            NotReady::NoAddress(_) => Finding::NoAddress,
            NotReady::NoInterface(_)
            | NotReady::NoNetwork(_)
            | NotReady::NoSource(..)
            | NotReady::Failed(..) => Finding::Unusable,
        };
        let text = format!("this host cannot serve group {}: {why}", group.name);
        self.findings.push((kind, text, why.remedy().to_owned()));
    }
}

/// Why clients may not reach an address on its interface.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Doubt<'a> {
    NoEthernet,
    NoIpv6,
    /// Only this other interface is in its network.
    NetworkOf(&'a str),
    /// The own network of the interface has this prefix length, and is only a part of its network.
    Wider(u8),
    /// No interface is in its network.
    Alone,
}

fn doubt<'a>(
    links: &'a Links,
    own: &OwnNetworks,
    link: &Link,
    spec: &AddressSpec,
) -> Option<Doubt<'a>> {
    if !link.is_ethernet() {
        return Some(Doubt::NoEthernet);
    }
    if link.up && spec.ip.is_ipv6() && !links.on(link.index).any(|a| a.ip.is_ipv6()) {
        return Some(Doubt::NoIpv6);
    }
    let mut lengths = own.around(spec.ip, spec.prefix).filter(|(index, _)| *index == link.index);
    if let Some((_, Some(length))) = lengths.next()
        && spec.ip.is_ipv4()
        && !spec.shares_subnet
    {
        return Some(Doubt::Wider(length));
    }

    let around = || own.around(spec.ip, spec.prefix).map(|(index, _)| index);
    if is_link_local(spec.ip) || around().any(|index| index == link.index) {
        return None;
    }
    let other = around().filter_map(|index| links.get(index)).find(|other| other.is_ethernet());
    Some(other.map_or(Doubt::Alone, |other| Doubt::NetworkOf(&other.name)))
}

impl Doubt<'_> {
    fn describe(self, ip: IpAddr, name: &str) -> (Finding, String, String) {
        let (kind, text, remedy) = match self {
            Self::NoEthernet => (
                Finding::Doubtful,
                "which is no Ethernet interface, so vipd cannot announce a move there".to_owned(),
                "Name the card, bond, bridge or VLAN of the clients as its `interface`".to_owned(),
            ),
            Self::NoIpv6 => (
                Finding::Doubtful,
                "which has no IPv6 address, not even a link-local one".to_owned(),
                format!(
                    "If IPv6 is disabled there, run `sysctl -w net/ipv6/conf/{name}/disable_ipv6=0`"
                ),
            ),
            Self::NetworkOf(other) => (
                Finding::Doubtful,
                format!(
                    "but it is in the network of {other}: clients there do not learn of a move"
                ),
                format!("Write `interface = \"{other}\"` for that address"),
            ),
            Self::Wider(length) => (
                Finding::Doubtful,
                format!(
                    "with a wider network than the /{length} of this host: the holder reaches the rest of it \
                     without a router, and from that address"
                ),
                format!("Unless clients there need that, write \"{ip}/{length}\""),
            ),
            Self::Alone => (
                Finding::Guessed,
                "because no interface has an address in its network".to_owned(),
                "If its clients are on another interface, write that as its `interface`".to_owned(),
            ),
        };
        (kind, format!("{ip} goes on {name}, {text}"), remedy)
    }
}
