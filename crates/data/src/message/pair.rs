//! Nodes that share a key and have no lease.

use std::net::IpAddr;

use vipd_formats::config::Transport;

use super::{AFTER_SNAPSHOT, APPLY_FILE, Name, Words, error, info, warn};

const ONLY_VRRP: &str =
    "The hosts fall back to plain VRRP, and both serve if VRRP is filtered, too";

/// `from` is the source address of the packets that are missing.
pub enum Pair<'a> {
    Stopped(&'a str),
    /// It was heard before.
    Vanished(&'a str),
    Silent {
        node: &'a str,
        from: IpAddr,
        port: u16,
    },
    OnlyAdverts {
        node: &'a str,
        from: IpAddr,
        port: u16,
    },
    Deaf {
        node: &'a str,
        from: IpAddr,
        port: u16,
    },
    AdvertsFiltered {
        sender: &'a str,
        from: IpAddr,
        receiver: &'a str,
        has_ipv6: bool,
        transport: Transport,
    },
    Plain(&'a str),
    FileDiffers(&'a str),
    NotHeld {
        holder: &'a str,
        address: IpAddr,
    },
    BothServe(&'a str),
    GaveWay(&'a str),
}

fn port_rule(from: IpAddr, port: u16) -> String {
    format!("`ufw allow from {from} to any port {port}`, or `udp dport {port} accept` in nftables")
}

impl From<Pair<'_>> for Words {
    fn from(fact: Pair<'_>) -> Self {
        match fact {
            Pair::Stopped(node) => warn(
                Name::PeerSilent,
                format!("vipd was stopped on {node}, or that host is shutting down or rebooting"),
                format!("{node} cannot take over"),
                "If it does not return, start vipd there. If it already runs, check the firewalls",
            )
            .about(node),
            Pair::Vanished(node) => vanished(node),
            Pair::Silent { node, from, port } => warn(
                Name::PeerSilent,
                format!("no message comes from vipd on {node}"),
                format!("If it does not run, {node} cannot take over"),
                format!(
                    "Check that vipd runs there. If it does, open UDP port {port} here: {}",
                    port_rule(from, port)
                ),
            )
            .about(node),
            Pair::OnlyAdverts { node, from, port } => warn(
                Name::PeerSilent,
                format!("the VRRP adverts of {node} arrive, but nothing does on UDP port {port}"),
                ONLY_VRRP,
                format!("If vipd runs there, open that port on both hosts. Here: {}", port_rule(from, port)),
            )
            .about(node),
            Pair::Deaf { node, from, port } => warn(
                Name::NotHeard,
                format!("the messages of this host to UDP port {port} do not reach {node}"),
                ONLY_VRRP,
                format!("Open that port on {node}: {}. {AFTER_SNAPSHOT}", port_rule(from, port)),
            )
            .about(node),
            Pair::AdvertsFiltered { sender, from, receiver, has_ipv6, transport } => {
                adverts_filtered(sender, from, receiver, has_ipv6, transport)
            }
            Pair::Plain(node) => info(
                Name::PlainVrrp,
                format!(
                    "the file of {node} differs, so the hosts fall back to plain VRRP. Both serve if \
                     VRRP is filtered. Give both the same file"
                ),
            )
            .about(node),
            Pair::FileDiffers(node) => warn(
                Name::ConfigurationDiffers,
                format!("different configuration on {node}"),
                "Each host follows its own file, so a failover may change what clients get",
                APPLY_FILE,
            ),
            Pair::NotHeld { holder, address } => not_held(holder, address),
            Pair::BothServe(node) => warn(Name::AddressConflict, format!("{node} and this host both answer for the addresses"),
"New clients reach either one, until the hosts hear each other", "If this lasts, run `vipctl doctor` on both"),
Pair::GaveWay(node) => info(
                Name::Rival,
                format!("{node} also held the addresses, and has given way to this host"),
            ),
        }
    }
}

fn vanished(node: &str) -> Words {
    warn(
        Name::PeerSilent,
        format!("no message comes from vipd on {node} any more"),
        format!("{node} probably cannot take over"),
        "Check its power, its network and firewall, and that vipd runs there",
    )
    .about(node)
}

fn not_held(holder: &str, address: IpAddr) -> Words {
    let what = format!("{holder} holds the group, but its file does not have {address}");
    error(Name::AddressNotHeld, what, "Clients of that address get no answer", APPLY_FILE)
}

fn adverts_filtered(
    sender: &str,
    from: IpAddr,
    receiver: &str,
    has_ipv6: bool,
    transport: Transport,
) -> Words {
    // An older ufw cannot name the protocol, so the destination is better where there is one.
    let to = match (transport, from) {
        (Transport::Unicast { .. }, _) => " proto vrrp",
        (Transport::Multicast, IpAddr::V4(_)) => " to 224.0.0.18",
        (Transport::Multicast, IpAddr::V6(_)) => " to ff02::12",
    };
    let is_unicast = transport != Transport::Multicast;
    let older = if is_unicast { " (before ufw 0.36.2, without `proto vrrp`)" } else { "" };
    let ipv6 = if has_ipv6 { " and `ufw allow from fe80::/10 to ff02::12`" } else { "" };
    let switch = if is_unicast {
        ""
    } else {
        ". If the network drops multicast, set `transport = \"unicast\"` in the group"
    };
    warn(
        Name::AdvertsFiltered,
        format!("the VRRP adverts of {sender} (IP protocol 112) do not reach {receiver}"),
        "Only one host serves, because the two still hear each other over UDP",
        format!(
            "Let VRRP pass in both directions. On {receiver}: `ufw allow from {from}{to}`{older}{ipv6}, \
             or `meta l4proto 112 accept` in nftables{switch}"
        ),
    )
    .about(receiver)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_adverts_suggest_unicast_only_to_a_group_without_it() {
        let text = |transport| {
            adverts_filtered("hap1", [192, 0, 2, 1].into(), "hap2", false, transport).text()
        };
        let advice = "transport = \"unicast\"";

        assert!(text(Transport::Multicast).contains(advice));
        assert!(!text(Transport::Unicast { min_hops: 255 }).contains(advice));
    }
}
