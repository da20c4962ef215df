//! Which networks lead only to the containers and guests of this host.

use std::io;
use std::net::IpAddr;

use nix::ifaddrs::getifaddrs;
use vipd_formats::config::Net;
use vipd_formats::types::is_link_local;

use super::cards;
use super::netlink::link::{Interface, Kind};

/// How the cards of a host are named if that is itself a container. They are virtual cables, too.
const CARD_NAMES: [&str; 4] = ["eth", "en", "host", "net"];

/// The networks of bridges and virtual cables that lead to no other machine. The clients of `addresses`
/// are other machines, however they arrive.
pub(super) fn networks(addresses: &[IpAddr]) -> io::Result<Vec<Net>> {
    let (all, outer) = (Interface::list()?, cards::near(addresses));
    let mut networks = Vec::new();
    for own in getifaddrs()?.filter(|own| !outer.contains(&own.interface_name)) {
        let Some(network) = cards::network(&own).filter(|net| !is_link_local(net.ip)) else {
            continue;
        };
        let Some(interface) = all.iter().find(|one| one.name == own.interface_name) else {
            continue;
        };

        let ports =
            all.iter().filter(|port| port.master == Some(interface.index) && port.is_operational);
        if is_inner(interface.kind, &interface.name, ports.map(|port| (port.kind, &*port.name))) {
            networks.push(network);
        }
    }
    Ok(networks)
}

fn is_inner<'a>(kind: Kind, name: &str, mut ports: impl Iterator<Item = (Kind, &'a str)>) -> bool {
    let is_card = |name: &str| CARD_NAMES.iter().any(|start| name.starts_with(start));
    if kind != Kind::Bridge {
        return kind == Kind::Veth && !is_card(name);
    }

    let leads_out = |port: &str| is_card(port) && !is_of_engine(name);
    ports.all(|(kind, port)| {
        kind == Kind::Dummy
            || (kind == Kind::Tun && !is_of_vpn(port))
            || (kind == Kind::Veth && !leads_out(port))
    })
}

/// Whether a tap has a name that a VPN gives. Those of guests are `vnet0`, `tap100i0` or `tap1a2b3c4d`.
fn is_of_vpn(name: &str) -> bool {
    name.strip_prefix("tap").is_some_and(|rest| rest.starts_with('_') || rest.parse::<u8>().is_ok())
}

/// Whether a bridge has a name that Docker or Podman gives.
fn is_of_engine(name: &str) -> bool {
    if let Some(id) = name.strip_prefix("br-") {
        return id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    }
    name == "docker0" || name.starts_with("podman") || name.starts_with("cni-podman")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_with_a_card_is_no_network_of_containers() {
        let guests = [(Kind::Veth, "veth1a2b"), (Kind::Tun, "vnet0"), (Kind::Dummy, "lxdbr0-mtu")];
        assert!(is_inner(Kind::Bridge, "lxcbr0", guests.into_iter()));
        for card in [
            (Kind::Other, "eno2"),
            (Kind::Vlan, "vlan7"),
            (Kind::Veth, "eth1"),
            (Kind::Tun, "tap0"),
        ] {
            assert!(!is_inner(Kind::Bridge, "br1", guests.into_iter().chain([card])), "{card:?}");
        }

        assert!(is_inner(Kind::Veth, "ve-web", std::iter::empty()));
        assert!(!is_inner(Kind::Veth, "eth1", std::iter::empty()));
        assert!(!is_inner(Kind::Other, "wg0", std::iter::empty()));
    }
}
