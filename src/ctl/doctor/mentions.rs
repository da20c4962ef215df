//! Tells what the file of another program does with an address that it names. The formats are those of
//! netplan, ifupdown, systemd-networkd, `NetworkManager`, ifcfg and keepalived.

use std::net::IpAddr;
use std::path::Path;

/// A key with one of these in its name is about another machine or a route.
const HARMLESS_KEYS: [&str; 10] =
    ["dns", "nameserver", "gateway", "defaultgw", "ntp", "rout", "rule", "arp", "peer", "source"];
/// Further such keys, by their whole name.
const HARMLESS_NAMES: [&str; 6] = ["from", "to", "via", "destination", "remote", "pointopoint"];
/// The sections of networkd in which `Address=` is that of another machine.
const OF_OTHERS: [&str; 2] = ["[Neighbor]", "[DHCPServerStaticLease]"];
/// The beginnings of the names of ifcfg's files with routes and rules.
const ROUTE_FILES: [&str; 4] = ["route", "rule", "ifroute", "ifrule"];
/// The ends of the names of copies, which most of these programs skip.
const COPIES: [&str; 7] = ["~", ".bak", ".old", ".orig", ".dpkg-old", ".rpmsave", ".disabled"];

/// What a file does with an address, from the least to the most serious.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Use {
    /// It uses the address, as that of a name server or a gateway.
    Refers,
    Unclear,
    /// It adds the address to this host.
    Assigns,
}

/// The most serious use of `ip` in a file that configures the network; `None` if it is not named.
pub(super) fn in_network_file(ip: IpAddr, path: &Path, text: &str) -> Option<Use> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let found = if name.contains(".yaml") { in_yaml(ip, text) } else { in_lines(ip, text) }?;

    let is_of_ifcfg = path.components().any(|part| part.as_os_str() == "sysconfig");
    if is_of_ifcfg && ROUTE_FILES.iter().any(|start| name.starts_with(start)) {
        Some(Use::Refers)
    } else if COPIES.iter().any(|end| name.ends_with(end)) {
        Some(found.min(Use::Unclear))
    } else {
        Some(found)
    }
}

/// The same for keepalived's file.
pub(super) fn in_keepalived_file(ip: IpAddr, text: &str) -> Option<Use> {
    let (mut blocks, mut key, mut found) = (Vec::new(), "", None);
    for line in lines(text) {
        let mut is_first = true;
        for word in tokens(line).filter(|word| !word.starts_with('@')) {
            match word {
                "{" => blocks.push(key),
                "}" => drop(blocks.pop()),
                _ if is_first => key = word,
                _ => {}
            }
            is_first = ["{", "}"].contains(&word);

            if names(word, ip) {
                found = found.max(Some(use_in_keepalived(&blocks, key)));
            }
        }
    }
    found
}

fn use_in_keepalived(blocks: &[&str], key: &str) -> Use {
    let is_about = |part: &str| blocks.iter().chain([&key]).any(|name| name.contains(part));
    if is_about("_ipaddress") {
        Use::Assigns
    } else if ["_server", "_routes", "_rules", "_peer"].into_iter().any(is_about) {
        Use::Refers
    } else {
        Use::Unclear
    }
}

/// The lines without their comments.
fn lines(text: &str) -> impl Iterator<Item = &str> {
    let settings = text.lines().filter(|line| !line.trim_start().starts_with(['#', ';', '!']));
    settings.map(|line| {
        let marks = line.match_indices('#').map(|(at, _)| at);
        let mut comments = marks.filter(|at| line[..*at].ends_with(char::is_whitespace));
        &line[..comments.next().unwrap_or(line.len())]
    })
}

/// The words and the brackets of a line.
fn tokens(line: &str) -> impl Iterator<Item = &str> {
    let words = line.split(|c: char| c.is_whitespace() || c == ',');
    let pieces = words.flat_map(|word| word.split_inclusive(['{', '}', '[', ']']));
    let apart = pieces.flat_map(|piece| {
        let word = piece.trim_end_matches(['{', '}', '[', ']']);
        [word, &piece[word.len()..]]
    });
    apart.filter(|token| !token.is_empty())
}

fn addresses(text: &str) -> impl Iterator<Item = IpAddr> {
    let is_part = |c: char| c.is_ascii_hexdigit() || matches!(c, '.' | ':');
    text.split(move |c| !is_part(c)).filter_map(|word| word.parse().ok())
}

fn names(text: &str, ip: IpAddr) -> bool {
    addresses(text).any(|found| found == ip)
}

fn is_harmless(key: &str) -> bool {
    let key = key.to_ascii_lowercase();
    HARMLESS_NAMES.contains(&&*key) || HARMLESS_KEYS.iter().any(|part| key.contains(part))
}

/// Reads the formats that have one setting in each line.
fn in_lines(ip: IpAddr, text: &str) -> Option<Use> {
    let (mut section, mut found) = ("", None);
    for line in lines(text).map(str::trim) {
        if line.starts_with('[') {
            section = line;
        } else if names(line, ip) {
            let is_own = !OF_OTHERS.contains(&section);
            found = found.max(Some(if is_own { use_in_line(ip, line) } else { Use::Refers }));
        }
    }
    found
}

fn use_in_line(ip: IpAddr, line: &str) -> Use {
    let (key, value) = line.split_once([' ', '\t', '=']).unwrap_or(("", line));
    match key.trim_end_matches(|c: char| c.is_ascii_digit()) {
        "address" | "addresses" | "Address" => {
            // NetworkManager writes the gateway after the address, and without a prefix.
            let is_first = addresses(value).next() == Some(ip);
            let has_prefix =
                value.split([',', ';']).any(|part| names(part, ip) && part.contains('/'));
            if is_first || has_prefix { Use::Assigns } else { Use::Refers }
        }
        "up" | "pre-up" | "post-up" | "down" | "pre-down" | "post-down" => {
            let commands = value.split([';', '&', '|']).filter(|command| names(command, ip));
            commands.map(|command| use_in_command(ip, command)).max().unwrap_or(Use::Unclear)
        }
        _ if key.starts_with("IPADDR") || key.starts_with("IPV6ADDR") => Use::Assigns,
        _ if is_harmless(key) => Use::Refers,
        _ => Use::Unclear,
    }
}

/// Reads a command that ifupdown runs.
fn use_in_command(ip: IpAddr, command: &str) -> Use {
    let words = command.split_whitespace().filter(|word| !word.starts_with('-'));
    let mut words: Vec<_> = words.collect();
    if let Some(program) = words.first_mut() {
        *program = program.rsplit('/').next().unwrap_or_default();
    }
    let is_first = addresses(command).next() == Some(ip);

    match words[..] {
        ["ip", object, verb, ..] if "address".starts_with(object) => {
            let adds = "add".starts_with(verb) || "replace".starts_with(verb);
            if adds && is_first { Use::Assigns } else { Use::Refers }
        }
        ["ifconfig", _, address, ..] if names(address, ip) && !words.contains(&"down") => {
            Use::Assigns
        }
        ["ip" | "route", ..] => Use::Refers,
        _ => Use::Unclear,
    }
}

/// Reads netplan's YAML, as far as is needed to know the keys above each value.
fn in_yaml(ip: IpAddr, text: &str) -> Option<Use> {
    // Each key has its depth: the number of brackets around it, and outside of them its column.
    let mut keys: Vec<((usize, usize), &str)> = Vec::new();
    let (mut brackets, mut found) = (0_usize, None);

    for line in lines(text).filter(|line| !line.trim().is_empty()) {
        let column_after = |skipped: &[char]| line.len() - line.trim_start_matches(skipped).len();
        if brackets == 0 {
            keys.retain(|(depth, _)| *depth <= (0, column_after(&[' '])));
        }

        for token in tokens(line) {
            if ["{", "["].contains(&token) {
                brackets += 1;
            } else if ["}", "]"].contains(&token) {
                brackets = brackets.saturating_sub(1);
                keys.retain(|((around, _), _)| *around <= brackets);
            } else if names(token, ip) {
                let above: Vec<_> = keys.iter().map(|(_, key)| *key).collect();
                found = found.max(Some(use_in_yaml(&above)));
            } else if let Some(key) = token.strip_suffix(':') {
                let depth = (brackets, if brackets == 0 { column_after(&[' ', '-']) } else { 0 });
                keys.retain(|(above, _)| *above < depth);
                keys.push((depth, key.trim_matches(['"', '\''])));
            }
        }
    }
    found
}

fn use_in_yaml(keys: &[&str]) -> Use {
    match keys {
        [.., "nameservers", "addresses"] => Use::Refers,
        [.., "addresses"] => Use::Assigns,
        [.., key] if is_harmless(key) => Use::Refers,
        _ => Use::Unclear,
    }
}

#[cfg(test)]
mod tests {
    use super::Use::{Assigns, Refers, Unclear};
    use super::*;

    /// Tests each text with an address of either family in place of `VIP`.
    #[track_caller]
    fn assert_uses(path: &str, expected: Use, texts: &[&str]) {
        for (text, ip) in texts.iter().flat_map(|t| [(t, "192.0.2.85"), (t, "2001:db8::85")]) {
            let (text, ip) = (text.replace("VIP", ip), ip.parse().unwrap());
            let found = if path.ends_with("keepalived.conf") {
                in_keepalived_file(ip, &text)
            } else {
                in_network_file(ip, Path::new(path), &text)
            };
            assert_eq!(found, Some(expected), "{text}");
        }
    }

    #[test]
    fn netplan_assigns_only_the_addresses_of_an_interface() {
        let path = "/etc/netplan/50.yaml";
        let assigning = [
            "dns0:\n  addresses: [192.0.2.1/24, \"VIP/24\"]",
            "eth0:\n  nameservers:\n    addresses: [VIP]\n  addresses:\n  - VIP/24",
            "eth0:\n  addresses:\n    - 192.0.2.1/24:\n        label: a\n\n    - VIP/24:\n        label: b",
            "eth0: {nameservers: {addresses: [192.0.2.2]}, addresses: [\nVIP/24]}",
        ];
        assert_uses(path, Assigns, &assigning);

        let referring = [
            "eth0:\n  addresses: [192.0.2.1/24]\n  nameservers:\n    search: [a]\n    addresses:\n    - VIP",
            "eth0:\n  nameservers: {search: [a], addresses: [192.0.2.2,VIP]}",
            "eth0:\n  addresses:\n  - 192.0.2.1/24\n  gateway4: VIP",
            "eth0:\n  routes:\n  - to: default\n    via: VIP\n  routing-policy:\n  - from: VIP/32",
        ];
        assert_uses(path, Refers, &referring);
        assert_uses(path, Unclear, &["tun0:\n  local: VIP"]);
        assert_uses("/etc/netplan/50.yaml.bak", Unclear, &assigning);
    }

    #[test]
    fn ifupdown_assigns_with_a_key_or_a_command() {
        let path = "/etc/network/interfaces";
        let assigning = [
            "iface eth0:1 inet static\n\taddress\tVIP/24\n\tdns-nameservers VIP",
            " post-up /sbin/ip -4 addr add VIP/24 dev eth0",
            " up sleep 1 && ip a a VIP dev eth0 || true",
            " up ifconfig eth0:1 VIP up",
        ];
        assert_uses(path, Assigns, &assigning);

        let referring = [
            " address 192.0.2.1 # beside VIP\n gateway VIP\n dns-nameservers 192.0.2.2 VIP",
            " up ip route add 10.0.0.0/8 via VIP\n up route add default gw VIP",
            " down ip addr del VIP/24 dev eth0",
        ];
        assert_uses(path, Refers, &referring);
        assert_uses(path, Unclear, &[" up /usr/local/bin/prepare VIP"]);
    }

    #[test]
    fn networkd_and_network_manager_assign_only_their_own_addresses() {
        let path = "/etc/systemd/network/10.network";
        assert_uses(path, Assigns, &["[Network]\nAddress=VIP/24", "[Address]\nAddress = VIP/24"]);
        let referring = [
            "[Network]\nDNS=192.0.2.2 VIP\nGateway=VIP\nNTP=VIP",
            "[Route]\nDestination=VIP/32\nPreferredSource=VIP\n[RoutingPolicyRule]\nFrom=VIP",
            "[Neighbor]\nAddress=VIP",
        ];
        assert_uses(path, Refers, &referring);

        let path = "/etc/NetworkManager/system-connections/router.nmconnection";
        let assigning = ["address2=VIP/24", "addresses1=VIP;24;192.0.2.9;", "address1=VIP/24,VIP"];
        assert_uses(path, Assigns, &assigning);
        let referring = ["address1=192.0.2.1/24,VIP", "dns=VIP;\nroute1=10.0.0.0/8,VIP"];
        assert_uses(path, Refers, &referring);
    }

    #[test]
    fn ifcfg_assigns_only_with_its_keys_for_addresses() {
        let path = "/etc/sysconfig/network-scripts/ifcfg-eth0";
        let assigning = ["IPADDR1=VIP", "IPADDR_a='VIP/24'", "IPV6ADDR_SECONDARIES=\"::2 VIP\""];
        assert_uses(path, Assigns, &assigning);
        assert_uses(path, Refers, &["DNS1=VIP\nGATEWAY=\"VIP\"\nIPV6_DEFAULTGW=VIP"]);
        assert_uses("/etc/sysconfig/network/routes", Refers, &["default VIP - -"]);
        assert_uses("/etc/sysconfig/network-scripts/route-eth0", Refers, &["ADDRESS0=VIP"]);
    }

    #[test]
    fn keepalived_assigns_nothing_if_it_does_only_lvs() {
        let path = "/etc/keepalived/keepalived.conf";
        let assigning = [
            "virtual_server VIP 80 {\n}\nvrrp_instance a {\n virtual_ipaddress {\n  VIP/24\n }\n}",
            "vrrp_instance a {\n @lb1 virtual_ipaddress_excluded\n {\n VIP\n }\n}",
            "vrrp_instance a { virtual_ipaddress { VIP } }",
        ];
        assert_uses(path, Assigns, &assigning);

        let referring = [
            "virtual_server VIP 80 {\n real_server 192.0.2.9 80 {\n }\n}",
            "vrrp_instance a {\n virtual_ipaddress {\n 10.0.0.1\n }\n virtual_routes {\n default via VIP\n }\n}",
        ];
        assert_uses(path, Refers, &referring);
        assert_uses(path, Unclear, &["$FLOATING=VIP"]);
    }
}
