//! Finds the firewall that this host runs, and writes the commands that let the other hosts in.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use vipd_formats::config::{Config, Member, Net, Probe, Transport, UnitProgress};
use vipd_linux::process::program;

use super::init::own;

/// How long a firewall may take to describe itself.
const LIMIT: Duration = Duration::from_secs(10);

#[derive(Debug, PartialEq, Eq)]
enum Firewall {
    Ufw {
        /// Whether a rule limits the rate of connections.
        has_limit: bool,
        knows_vrrp: bool,
    },
    Firewalld(Zones),
    Iptables,
    /// With the chains that filter the input, each as `FAMILY TABLE CHAIN`.
    Nftables(Vec<String>),
    /// The rules could not be read.
    Unknown,
}

/// A packet enters only one of firewalld's zones: that of its source, or else that of its interface.
#[derive(Debug, PartialEq, Eq)]
struct Zones {
    /// What `firewall-cmd --get-active-zones` prints.
    active: String,
    /// The zone of the interface on which the hosts talk to each other, unless that is the default one.
    of_interface: Option<String>,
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
    /// The client probe, which a limit on the rate of connections to this port would count.
    Probe(u16),
}

/// A paragraph with the commands for this host, which is called `me`. It is empty without a firewall.
pub(super) async fn advice(config: &Config, me: &str) -> String {
    let openings = openings(config, me);
    if openings.is_empty() {
        return String::new();
    }
    let Some(firewall) = Firewall::find(config).await else { return String::new() };

    if matches!(firewall, Firewall::Unknown) {
        return format!(
            "vipd cannot tell what the firewall of this host lets in. The other hosts need UDP and \
             TCP port {}, IP protocol 112 (VRRP) and ping.\n\n",
            config.port
        );
    }

    let Some((name, steps)) = firewall.steps(&openings) else { return String::new() };
    let ports = proxy_ports(&firewall, config, me).unwrap_or_default();
    format!(
        "This host runs {name}. Unless you have already let the other hosts in, run:\n{steps}{ports}\n"
    )
}

/// The same for what a new file needs besides, such as the adverts for a first IPv6 address.
pub(super) async fn advice_for_change(old: &Config, new: &Config, me: &str) -> Option<String> {
    let has_same_voters = old.voters().map(|one| one.name).eq(new.voters().map(|one| one.name));
    let (known, mut needed) = (openings(old, me), openings(new, me));
    needed.retain(|opening| !known.contains(opening));

    // `vipctl node` gives the advice for other hosts.
    if needed.is_empty() || !has_same_voters {
        return None;
    }
    let (name, steps) = Firewall::find(new).await?.steps(&needed)?;
    Some(format!(
        "This host runs {name}, which must let more in for this file. Run this here, and the like on the \
         other hosts:\n{steps}\n"
    ))
}

/// How to open the proxy's port, so that the nodes can try it at each other's own addresses.
///
/// A rule for the nodes alone would let that test pass on a host that has lost the rule for its clients.
/// And only the operator knows who the clients are, so this is an example and no step.
fn proxy_ports(firewall: &Firewall, config: &Config, me: &str) -> Option<String> {
    config.find_node(me)?;
    let mut probed = config.groups.iter().filter(|group| config.probes(group));
    let port = probed.find_map(|group| config.client_port(&group.name))?;

    Some(format!(
        "vipd compares the ports of your service at each host's own address. So let the clients and the other \
         hosts in by one rule for each port, and name no destination address in it. For example, to open port \
         {port} to everybody:\n    {}\n",
        firewall.open_to_all(port).join("\n    ")
    ))
}

/// The same for a host that is going to join, which probably has the firewall of this one.
pub(super) async fn advice_for_new_host(config: &Config, host: &str) -> String {
    let Some(firewall) = Firewall::find(config).await else { return String::new() };
    let Some((name, steps)) = firewall.steps(&openings(config, host)) else { return String::new() };

    format!("If {host} runs {name} with the same setup, run this there before it joins:\n{steps}\n")
}

fn openings(config: &Config, me: &str) -> BTreeSet<Opening> {
    let mut all = BTreeSet::new();
    for other in config.voters().filter(|voter| !vipd_formats::config::same_host(voter.name, me)) {
        let traffic = Traffic::Port(config.port);
        all.extend(other.addresses().map(|ip| Opening { from: ip.to_string(), traffic }));
    }

    let Ok(Member::Node(me)) = config.find(me) else { return all };
    for check in &config.checks {
        let Probe::Progress(UnitProgress { port: Some(port), .. }) = check.what else { continue };
        let others = config.nodes.iter().filter(|node| node.name != config.nodes[me].name);
        let traffic = Traffic::Probe(port);
        all.extend(others.map(|node| Opening { from: node.address.to_string(), traffic }));
    }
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
        let ufw = output(&["ufw", "status"]).await.unwrap_or_default();
        if ufw.contains("Status: active") {
            let version = output(&["ufw", "version"]).await.unwrap_or_default();
            let (has_limit, knows_vrrp) = (ufw.contains("LIMIT"), ufw_knows_vrrp(&version));
            return Some(Self::Ufw { has_limit, knows_vrrp });
        }
        if output(&["firewall-cmd", "--state"]).await.is_some() {
            let zones = Zones::read(config).await;
            // The members of a set are not listed.
            let has_set = zones.active.contains("ipset:");
            return Some(if has_set { Self::Unknown } else { Self::Firewalld(zones) });
        }

        let iptables = output(&["iptables", "-S"]).await;
        if iptables.as_deref().is_some_and(refuses_input) {
            return Some(Self::Iptables);
        }
        let nftables = output(&["nft", "--terse", "list", "ruleset"]).await;
        let chains = filtering_chains(nftables.as_deref().unwrap_or_default());
        if !chains.is_empty() {
            return Some(Self::Nftables(chains));
        }

        let has_failed = |program: &str, listed: &Option<String>| {
            listed.is_none()
                && ["/usr/sbin", "/sbin"].iter().any(|dir| Path::new(dir).join(program).exists())
        };
        let is_unread = has_failed("iptables", &iptables) || has_failed("nft", &nftables);
        is_unread.then_some(Self::Unknown)
    }

    /// Its name, and the lines that tell an operator how to open it. `None` if it is unknown, or needs
    /// no rule for these openings.
    fn steps(&self, openings: &BTreeSet<Opening>) -> Option<(&'static str, String)> {
        let mut commands: Vec<_> = openings.iter().flat_map(|one| self.commands(one)).collect();
        let needs_rule = !commands.is_empty();
        let by_hand =
            "Also allow ping, and add the rules to the file that the firewall loads at boot.\n";

        let (name, more) = match self {
            Self::Ufw { .. } => ("ufw", ""),
            Self::Firewalld(_) => {
                commands.push("firewall-cmd --reload".to_owned());
                ("firewalld", "")
            }
            Self::Iptables => ("iptables", by_hand),
            Self::Nftables(_) => ("nftables", by_hand),
            Self::Unknown => return None,
        };
        needs_rule.then(|| (name, format!("  sudo {}\n{more}", commands.join("\n  sudo "))))
    }

    /// The commands that open a TCP port in both families.
    fn open_to_all(&self, port: u16) -> Vec<String> {
        match self {
            Self::Unknown => Vec::new(),
            Self::Ufw { .. } => vec![format!("ufw allow {port}/tcp")],
            Self::Firewalld(zones) => {
                let zone = zones.of_interface.as_ref().map(|zone| format!(" --zone={zone}"));
                let zone = zone.unwrap_or_default();
                let add = format!("firewall-cmd --permanent{zone} --add-port={port}/tcp");
                vec![add, "firewall-cmd --reload".to_owned()]
            }
            Self::Iptables => ["iptables", "ip6tables"]
                .map(|program| format!("{program} -I INPUT -p tcp --dport {port} -j ACCEPT"))
                .into(),
            Self::Nftables(chains) => {
                let rule = |chain| format!("nft insert rule {chain} tcp dport {port} accept");
                chains.iter().map(rule).collect()
            }
        }
    }

    fn commands(&self, Opening { from, traffic }: &Opening) -> Vec<String> {
        let choose = |v4, v6| if from.contains(':') { v6 } else { v4 };
        let rules = |port: fn(&str, u16) -> String, vrrp: &str| match traffic {
            Traffic::Port(number) => vec![port("udp", *number), port("tcp", *number)],
            Traffic::MulticastVrrp | Traffic::UnicastVrrp => vec![vrrp.to_owned()],
            Traffic::Probe(_) => Vec::new(),
        };

        match self {
            Self::Unknown => Vec::new(),
            Self::Ufw { has_limit, knows_vrrp } => {
                let to = match traffic {
                    Traffic::Port(port) => format!(" to any port {port}"),
                    Traffic::MulticastVrrp => format!(" to {}", choose("224.0.0.18", "ff02::12")),
                    Traffic::UnicastVrrp if *knows_vrrp => " proto vrrp".to_owned(),
                    Traffic::UnicastVrrp => String::new(),
                    Traffic::Probe(port) if *has_limit => format!(" to any port {port} proto tcp"),
                    Traffic::Probe(_) => return Vec::new(),
                };
                // The first rule that fits decides.
                vec![format!("ufw prepend allow from {from}{to}")]
            }
            Self::Firewalld(zones) => {
                let zone = zones.of(from).map(|zone| format!(" --zone={zone}")).unwrap_or_default();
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

impl Zones {
    async fn read(config: &Config) -> Self {
        let active = output(&["firewall-cmd", "--get-active-zones"]).await.unwrap_or_default();
        Self { active, of_interface: zone_of_interface(config).await }
    }

    /// The zone that a packet from this address enters; `None` for the default one.
    fn of(&self, from: &str) -> Option<&str> {
        let has_sender = |source: &str| {
            let (first, length) = source.split_once('/').unwrap_or((source, ""));
            let (Ok(first), Ok(from)) = (first.parse::<IpAddr>(), from.parse()) else {
                return false;
            };
            first == from
                || length.parse().is_ok_and(|length| Net::of(first, length).contains(from))
        };

        let mut zone = None;
        for line in self.active.lines() {
            if !line.starts_with(' ') {
                zone = line.split_whitespace().next();
            } else if let Some(sources) = line.trim().strip_prefix("sources:")
                && sources.split_whitespace().any(has_sender)
            {
                return zone;
            }
        }
        self.of_interface.as_deref()
    }
}

async fn zone_of_interface(config: &Config) -> Option<String> {
    let is_listed = |ip: IpAddr| config.voters().any(|host| host.addresses().any(|one| one == ip));
    let own = own::all().ok()?.into_iter().find(|own| is_listed(own.ip))?;
    let zone = output(&["firewall-cmd", "--get-zone-of-interface", &own.interface]).await?;
    Some(zone.trim().to_owned())
}

/// Whether ufw can name the protocol VRRP, judging by what `ufw version` prints.
fn ufw_knows_vrrp(printed: &str) -> bool {
    let version = printed.split_whitespace().nth(1).unwrap_or_default();
    let numbers: Vec<u32> = version.split('.').map_while(|number| number.parse().ok()).collect();
    numbers.as_slice() >= [0, 36, 2].as_slice()
}

/// Whether iptables drops or rejects anything in `INPUT`, or in a chain to which that leads.
fn refuses_input(rules: &str) -> bool {
    let (mut reached, mut waiting) = (BTreeSet::new(), vec!["INPUT"]);
    while let Some(chain) = waiting.pop() {
        for line in rules.lines() {
            let words: Vec<_> = line.split_whitespace().collect();
            let target = match words[..] {
                ["-P", of, policy] if of == chain => Some(policy),
                ["-A", of, ..] if of == chain => words
                    .windows(2)
                    .rfind(|pair| ["-j", "-g"].contains(&pair[0]))
                    .map(|pair| pair[1]),
                _ => None,
            };
            waiting.extend(target.filter(|target| reached.insert(*target)));
        }
    }
    reached.contains("DROP") || reached.contains("REJECT")
}

/// The input chains of a listed rule set that drop or reject anything, or lead to chains that may.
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
        // The chain INPUT belongs to iptables, whose jumps were followed before.
        let mut words = line.split([' ', ';', ',']);
        let refuses = words.any(|word| {
            ["drop", "reject"].contains(&word)
                || (["jump", "goto"].contains(&word) && chain != "INPUT")
        });
        let is_own = table.contains(" vipd-");
        if is_ip && is_input && refuses && !is_own {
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
    fn a_peer_gets_its_rules_in_the_zone_of_its_address() {
        let active = "internal\n  sources: 10.0.0.0/8 192.0.2.0/25\npublic (default)\n  interfaces: eth0\n\
                      trusted\n  sources: 192.0.2.200\n";
        let zones = Zones { active: active.to_owned(), of_interface: Some("public".to_owned()) };
        let found = ["192.0.2.7", "192.0.2.200", "192.0.2.201", "fe80::/10"].map(|ip| zones.of(ip));
        assert_eq!(found, ["internal", "trusted", "public", "public"].map(Some));
    }

    #[test]
    fn the_jumps_of_iptables_are_followed() {
        let rules = "-P INPUT ACCEPT\n-P FORWARD DROP\n-A own -j last\n-A last -j own\n\
                     -A last -j REJECT --reject-with icmp-host-prohibited\n";
        assert!(!refuses_input(rules));
        assert!(refuses_input(&format!("{rules}-A INPUT -i eth0 -g own\n")));
        assert!(refuses_input("-P INPUT DROP\n"));
    }

    #[test]
    fn ufw_exempts_the_probe_only_from_a_limit() {
        let probe = Opening { from: "192.0.2.2".to_owned(), traffic: Traffic::Probe(80) };
        assert!(Firewall::Ufw { has_limit: false, knows_vrrp: true }.commands(&probe).is_empty());
        assert_eq!(
            Firewall::Ufw { has_limit: true, knows_vrrp: true }.commands(&probe),
            ["ufw prepend allow from 192.0.2.2 to any port 80 proto tcp"]
        );
    }

    #[test]
    fn a_new_port_of_a_check_gets_no_steps_without_a_rule() {
        let probe = Opening { from: "192.0.2.2".to_owned(), traffic: Traffic::Probe(443) };
        let openings = BTreeSet::from([probe]);
        let firewalls = [
            Firewall::Ufw { has_limit: false, knows_vrrp: true },
            Firewall::Firewalld(Zones { active: String::new(), of_interface: None }),
            Firewall::Iptables,
            Firewall::Nftables(vec!["inet filter input".to_owned()]),
        ];

        for firewall in firewalls {
            assert_eq!(firewall.steps(&openings), None);
        }
    }

    #[test]
    fn ufw_lets_in_only_vrrp_for_unicast_if_it_can() {
        let adverts = Opening { from: "192.0.2.2".to_owned(), traffic: Traffic::UnicastVrrp };
        let rows =
            [("0.36", ""), ("0.36.1", ""), ("0.36.2", " proto vrrp"), ("0.37", " proto vrrp")];

        for (version, end) in rows {
            let knows_vrrp = ufw_knows_vrrp(&format!("ufw {version}\nCopyright 2008-2023"));
            let commands = Firewall::Ufw { has_limit: false, knows_vrrp }.commands(&adverts);
            assert_eq!(commands, [format!("ufw prepend allow from 192.0.2.2{end}")]);
        }
    }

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
            chain("nested", "input", "policy accept;\njump more"),
        ];
        let rules =
            format!("table inet mine {{\n{0}}}\ntable inet vipd-1 {{\n{0}}}\n", chains.concat());
        assert_eq!(
            filtering_chains(&rules),
            ["inet mine strict", "inet mine polite", "inet mine nested"]
        );
    }
}
