//! Finds the firewall that this host runs, and writes the commands that let the other hosts in.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use vipd_formats::config::{Config, Member, Transport};
use vipd_linux::process::program;

use super::init::own;

/// How long a firewall may take to describe itself.
const LIMIT: Duration = Duration::from_secs(10);

#[derive(Debug, PartialEq, Eq)]
enum Firewall {
    Ufw,
    /// With the zone of the host's interface, unless that is the default one.
    Firewalld(Option<String>),
    Iptables,
    /// With the chains that filter the input, each as `FAMILY TABLE CHAIN`.
    Nftables(Vec<String>),
}

/// What a host must accept.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Opening {
    /// An address or a network.
    from: String,
    traffic: Traffic,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Traffic {
    /// Both UDP and TCP.
    Port(u16),
    MulticastVrrp,
    UnicastVrrp,
}

/// A paragraph with the commands for this host, which is called `me`. It is empty without a firewall.
pub(super) async fn advice(config: &Config, me: &str) -> String {
    let openings = openings(config, me);
    if openings.is_empty() {
        return String::new();
    }
    let Some(firewall) = Firewall::find(config).await else { return String::new() };

    let mut commands: Vec<_> = openings.iter().flat_map(|one| firewall.commands(one)).collect();
    let by_hand =
        "Also allow ping, and add the rules to the file that the firewall loads at boot.\n";
    let (name, more) = match firewall {
        Firewall::Ufw => ("ufw", ""),
        Firewall::Firewalld(_) => {
            commands.push("firewall-cmd --reload".to_owned());
            ("firewalld", "")
        }
        Firewall::Iptables => ("iptables", by_hand),
        Firewall::Nftables(_) => ("nftables", by_hand),
    };
    format!(
        "This host runs {name}. Unless you have already let the other hosts in, run:\n  sudo {}\n{more}\n",
        commands.join("\n  sudo ")
    )
}

fn openings(config: &Config, me: &str) -> BTreeSet<Opening> {
    let mut all = BTreeSet::new();
    for other in config.voters().filter(|voter| !vipd_formats::config::same_host(voter.name, me)) {
        let traffic = Traffic::Port(config.port);
        all.extend(other.addresses().map(|ip| Opening { from: ip.to_string(), traffic }));
    }

    let Ok(Member::Node(me)) = config.find(me) else { return all };
    for group in config.groups.iter().filter(|group| !group.is_routed()) {
        let has = |family: fn(&IpAddr) -> bool| group.addresses.iter().any(|a| family(&a.ip));
        for node in config.nodes.iter().filter(|node| node.name != config.nodes[me].name) {
            let source = group.sources.get(&node.name).unwrap_or(&node.address);
            if group.transport != Transport::Multicast {
                all.insert(Opening { from: source.to_string(), traffic: Traffic::UnicastVrrp });
                continue;
            }
            if has(IpAddr::is_ipv4) {
                all.insert(Opening { from: source.to_string(), traffic: Traffic::MulticastVrrp });
            }
            if has(IpAddr::is_ipv6) {
                all.insert(Opening { from: "fe80::/10".into(), traffic: Traffic::MulticastVrrp });
            }
        }
    }
    all
}

async fn output(argv: &[&str]) -> Option<String> {
    program::run(&[&["env", "LC_ALL=C"], argv].concat(), LIMIT).await.ok()
}

impl Firewall {
    /// The front ends come first, because their rules also show in iptables and nftables.
    async fn find(config: &Config) -> Option<Self> {
        if output(&["ufw", "status"]).await.is_some_and(|text| text.contains("Status: active")) {
            return Some(Self::Ufw);
        }
        if output(&["firewall-cmd", "--state"]).await.is_some() {
            return Some(Self::Firewalld(zone(config).await));
        }
        let rules = output(&["iptables", "-S", "INPUT"]).await.unwrap_or_default();
        if rules.contains("DROP") || rules.contains("REJECT") {
            return Some(Self::Iptables);
        }
        let chains = filtering_chains(&output(&["nft", "--terse", "list", "ruleset"]).await?);
        (!chains.is_empty()).then_some(Self::Nftables(chains))
    }

    fn commands(&self, Opening { from, traffic }: &Opening) -> Vec<String> {
        let choose = |v4, v6| if from.contains(':') { v6 } else { v4 };
        let rules = |port: fn(&str, u16) -> String, vrrp: &str| match traffic {
            Traffic::Port(number) => vec![port("udp", *number), port("tcp", *number)],
            Traffic::MulticastVrrp | Traffic::UnicastVrrp => vec![vrrp.to_owned()],
        };

        match self {
            // ufw knows the protocol VRRP only since 0.36.2.
            Self::Ufw => vec![match traffic {
                Traffic::Port(port) => format!("ufw allow from {from} to any port {port}"),
                Traffic::MulticastVrrp => {
                    format!("ufw allow from {from} to {}", choose("224.0.0.18", "ff02::12"))
                }
                Traffic::UnicastVrrp => format!("ufw allow from {from}"),
            }],
            Self::Firewalld(zone) => {
                let zone = zone.as_ref().map(|zone| format!(" --zone={zone}")).unwrap_or_default();
                let source =
                    format!("rule family={} source address={from}", choose("ipv4", "ipv6"));
                let all = rules(
                    |kind, port| format!("port port={port} protocol={kind}"),
                    "protocol value=112",
                );
                let command = |rule| {
                    format!(
                        "firewall-cmd --permanent{zone} --add-rich-rule='{source} {rule} accept'"
                    )
                };
                all.into_iter().map(command).collect()
            }
            Self::Iptables => {
                let program = choose("iptables", "ip6tables");
                let all = rules(|kind, port| format!("{kind} --dport {port}"), "112");
                all.iter()
                    .map(|rule| format!("{program} -I INPUT -s {from} -p {rule} -j ACCEPT"))
                    .collect()
            }
            Self::Nftables(chains) => {
                let family = choose("ip", "ip6");
                let all = rules(|kind, port| format!("{kind} dport {port}"), "meta l4proto 112");
                let mut commands = Vec::new();
                for chain in chains.iter().filter(|chain| !chain.starts_with(choose("ip6 ", "ip ")))
                {
                    let start = format!("nft insert rule {chain} {family} saddr {from}");
                    commands.extend(all.iter().map(|rule| format!("{start} {rule} accept")));
                }
                commands
            }
        }
    }
}

/// firewalld's zone of the interface on which the hosts talk to each other.
async fn zone(config: &Config) -> Option<String> {
    let is_listed = |ip: IpAddr| config.voters().any(|host| host.addresses().any(|one| one == ip));
    let own = own::all().ok()?.into_iter().find(|own| is_listed(own.ip))?;
    let zone = output(&["firewall-cmd", "--get-zone-of-interface", &own.interface]).await?;
    Some(zone.trim().to_owned())
}

/// The input chains of a listed rule set that drop or reject anything.
fn filtering_chains(rules: &str) -> Vec<String> {
    let (mut table, mut chain, mut is_input) = ("", "", false);
    let mut found = Vec::new();
    for line in rules.lines().map(|line| line.trim().trim_end_matches(" {")) {
        if let Some(name) = line.strip_prefix("table ") {
            (table, is_input) = (name, false);
        } else if let Some(name) = line.strip_prefix("chain ") {
            (chain, is_input) = (name, false);
        }
        is_input |= line.starts_with("type filter hook input");

        let is_ip = table.starts_with("ip") || table.starts_with("inet");
        let refuses = line.split([' ', ';']).any(|word| word == "drop" || word == "reject");
        if is_ip && is_input && refuses {
            found.push(format!("{table} {chain}"));
        }
    }
    found.dedup();
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_chains_that_refuse_input_need_a_rule() {
        let chain = |name, hook, rest| {
            format!("chain {name} {{\ntype filter hook {hook} priority 0; {rest}\n}}\n")
        };
        let chains = [
            chain("open", "input", "policy accept;"),
            chain("routed", "forward", "policy drop;"),
            chain("strict", "input", "policy drop;\nct state invalid drop"),
            chain("polite", "input", "policy accept;\nreject"),
        ];
        let rules = format!("table inet mine {{\n{}}}\n", chains.concat());
        assert_eq!(filtering_chains(&rules), ["inet mine strict", "inet mine polite"]);
    }
}
