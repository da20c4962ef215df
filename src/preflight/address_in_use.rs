//! Asks the network whether another machine has an address.

use std::net::IpAddr;
use std::time::Duration;

use futures_util::future::join_all;
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use vipd_data::finding::Verdict;
use vipd_formats::config::{Config, Group, Probe};
use vipd_linux::check::Prober;
use vipd_linux::check::neighbour::owner;
use vipd_linux::net::vrf;

use super::Diagnosis;

/// How many new addresses are asked for at most.
const MOST: usize = 64;
/// How long a machine may take to answer.
const LIMIT: Duration = Duration::from_millis(500);
/// How many addresses [`strangers`] asks for, one after the other: a switch may limit ARP.
const MOST_IN_TURN: usize = 8;
const TURN: Duration = Duration::from_millis(200);
/// How the virtual MAC addresses of RFC 9568 begin.
const VIRTUAL: [u8; 4] = [0, 0, 0x5e, 0];

/// Which machine answers ARP or neighbour discovery for `ip`, in words.
pub(crate) async fn answer(ip: IpAddr) -> Option<String> {
    Prober::new(&Probe::Neighbour(ip)).probe(LIMIT).await.ok()
}

/// A warning for each address that `new` adds, and that is probably mistyped or already in use.
pub(crate) async fn warnings(old: &Config, new: &Config) -> Vec<String> {
    let ask = async |ip: IpAddr| {
        let is_routed =
            |group: &Group| group.is_routed() && group.addresses.iter().any(|a| a.ip == ip);
        if !new.groups.iter().any(is_routed) && is_in_own_network(ip) == Some(false) {
            return Some(format!(
                "{ip} is in no network of this host. Unless a router sends its clients here, they get \
                 no answer: check it for a typing error"
            ));
        }

        let found = answer(ip).await?;
        Some(format!(
            "a new address is in use: {found}. Remove it from that machine first, or clients reach \
             either of the two"
        ))
    };
    let (old, new) = (old.written_addresses(), new.written_addresses());
    join_all(new.difference(&old).copied().take(MOST).map(ask))
        .await
        .into_iter()
        .flatten()
        .collect()
}

/// `None` if the interfaces cannot be listed.
fn is_in_own_network(ip: IpAddr) -> Option<bool> {
    let contains = |own: &InterfaceAddress| {
        let (address, mask) = (own.address?, own.netmask?);
        Some(match ip {
            IpAddr::V4(ip) => {
                let mask = mask.as_sockaddr_in()?.ip();
                ip & mask == address.as_sockaddr_in()?.ip() & mask
            }
            IpAddr::V6(ip) => {
                let mask = mask.as_sockaddr_in6()?.ip();
                ip & mask == address.as_sockaddr_in6()?.ip() & mask
            }
        })
    };
    Some(getifaddrs().ok()?.any(|own| contains(&own) == Some(true)))
}

/// On a node, the virtual addresses for which a machine answers that is not in the file.
pub(crate) async fn strangers(config: &Config, is_running: bool) -> Vec<Diagnosis> {
    let mut found = Vec::new();
    let (own, others): (Vec<_>, Vec<_>) =
        config.nodes.iter().map(|node| node.address).partition(|ip| vrf::is_on_interface(*ip));
    // In a cloud, the network itself answers for every address.
    let groups: Vec<_> = config.groups.iter().filter(|group| group.client_probe).collect();
    if own.is_empty() || groups.is_empty() {
        return found;
    }
    let nodes = join_all(others.into_iter().map(|ip| owner(ip, &[], TURN))).await;
    let known: Vec<_> = nodes.iter().flatten().map(|node| node.mac).collect();
    let all = groups.iter().flat_map(|group| group.addresses.iter().map(move |a| (group, a)));
    for (group, address) in all.filter(|(_, address)| !address.derived).take(MOST_IN_TURN) {
        let Some(other) = owner(address.ip, &known, TURN).await else { continue };
        // The MAC addresses of the nodes are known only in the network of their own addresses.
        let may_be_holder = !group.routers.is_empty()
            || (group.virtual_mac && other.mac.0.starts_with(&VIRTUAL))
            || nodes.iter().flatten().any(|node| node.interface != other.interface)
            || (known.len() < nodes.len() && is_running);
        let text = format!("{} answers for {} on {}", other.mac, address.ip, other.interface);
        let fix = "correct the address in the file, or remove it from that machine";
        if !may_be_holder {
            let text =
                format!("{text}, and is none of the nodes: clients may reach the wrong machine");
            found.push(Diagnosis::new("address", Verdict::Warning, text).fix(fix));
        } else if !is_running {
            let fix = format!("unless that is the holder of the group, {fix}");
            found.push(Diagnosis::new("address", Verdict::Note, text).fix(fix));
        }
    }
    found
}
