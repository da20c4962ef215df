//! Tests whether VRRP and the messages of the voters get through, as seen from this host.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use nix::ifaddrs::getifaddrs;
use nix::net::if_::if_nametoindex;
use vipd_data::finding::Verdict;
use vipd_data::message::Name;
use vipd_data::status::{PeerStatus, Role, Status, VoterStatus};
use vipd_formats::config::{Config, Group, Member};
use vipd_formats::types::{VrId, is_link_local};
use vipd_linux::net::adverts::{self, Advertiser};
use vipd_linux::net::firewall::{self, Traffic};
use vipd_linux::system::image;

use crate::preflight::Diagnosis;

use super::host::sysctl;

/// How long to listen for other routers: keepalived advertises once a second.
const LISTEN: Duration = Duration::from_millis(2500);

/// What was found out about the network.
#[derive(Debug, Default)]
pub(super) struct Facts {
    /// Every address of this host.
    pub(super) addresses: Vec<IpAddr>,
    /// The routers that advertise on the interfaces of the groups.
    pub(super) advertisers: Vec<Advertiser>,
    /// The groups that advertise on another interface than the one with this host's address.
    pub(super) on_other_network: Vec<String>,
    /// The nodes whose traffic the firewall of this host drops.
    pub(super) dropped: Vec<(String, Traffic)>,
    /// Whether the firewall could not be tested completely.
    pub(super) is_firewall_untested: bool,
    /// The size of the table of connection tracking, if it is full.
    pub(super) full_conntrack: Option<u32>,
    /// Why some of this could not be tested.
    pub(super) trouble: Option<String>,
}

/// Listens to the network and tests the firewall. This takes some seconds.
pub(super) fn gather(config: &Config, here: Member) -> Facts {
    let mut facts = Facts { full_conntrack: full_conntrack(), ..Facts::default() };
    let Ok(all) = getifaddrs() else {
        facts.trouble = Some("the addresses of this host cannot be read".to_owned());
        return facts;
    };
    let ip_of = |address: &nix::ifaddrs::InterfaceAddress| {
        let address = address.address?;
        let four = address.as_sockaddr_in().map(|a| IpAddr::V4(a.ip()));
        four.or_else(|| address.as_sockaddr_in6().map(|a| IpAddr::V6(a.ip())))
    };
    let all: Vec<(String, IpAddr)> =
        all.filter_map(|a| Some((a.interface_name.clone(), ip_of(&a)?))).collect();
    facts.addresses = all.iter().map(|(_, ip)| *ip).collect();
    let Member::Node(me) = here else { return facts };
    let own = config.nodes[me].address;
    let carrying = all.iter().find(|(_, ip)| *ip == own).map(|(name, _)| name.clone());
    if let (Some(name), IpAddr::V4(own)) = (&carrying, own) {
        let tested = if_nametoindex(name.as_str())
            .map_err(std::io::Error::from)
            .and_then(|index| test_firewall(config, me, index, own, &mut facts));
        if let Err(error) = tested {
            facts.trouble = Some(error.to_string());
        }
    }
    // The same number on another interface is another virtual router.
    let mut vrids: BTreeMap<u32, Vec<VrId>> = BTreeMap::new();
    for group in config.groups.iter().filter(|group| !group.is_routed()) {
        let name = group.interface.as_deref().or(carrying.as_deref());
        if let Some(index) = name.and_then(|name| if_nametoindex(name).ok()) {
            vrids.entry(index).or_default().push(group.vrid);
            if carrying.as_deref().is_none_or(|name| if_nametoindex(name) != Ok(index)) {
                facts.on_other_network.push(group.name.clone());
            }
        }
    }
    let listen = |(index, vrids): (u32, Vec<VrId>)| {
        std::thread::spawn(move || {
            let mut heard = adverts::listen(index, LISTEN)?;
            heard.retain(|router| vrids.contains(&router.vrid));
            std::io::Result::Ok(heard)
        })
    };
    let listeners: Vec<_> = vrids.into_iter().map(listen).collect();
    for listener in listeners {
        match listener.join() {
            Ok(Ok(heard)) => facts.advertisers.extend(heard),
            Ok(Err(error)) => facts.trouble = Some(error.to_string()),
            Err(_) => {}
        }
    }
    facts
}

/// Entries expire all the time, so a table that overflows is seldom exactly full.
fn full_conntrack() -> Option<u32> {
    let size = sysctl("net.netfilter.nf_conntrack_max").filter(|size| *size > 0)?;
    (sysctl("net.netfilter.nf_conntrack_count")? >= size - size / 50).then_some(size)
}

/// Finds the nodes whose packets the firewall of this host drops.
fn test_firewall(
    config: &Config,
    me: usize,
    index: u32,
    own: Ipv4Addr,
    facts: &mut Facts,
) -> std::io::Result<()> {
    let mut kinds = Vec::new();
    kinds.extend(config.groups.iter().any(|group| !group.is_routed()).then_some(Traffic::Vrrp));
    kinds.extend(config.has_channel().then_some(Traffic::Udp(config.port)));
    for (n, node) in config.nodes.iter().enumerate().filter(|(n, _)| *n != me) {
        let IpAddr::V4(from) = node.address else { continue };
        for traffic in &kinds {
            match firewall::admits(index, own, from, *traffic)? {
                Some(true) => {}
                Some(false) => facts.dropped.push((config.nodes[n].name.clone(), *traffic)),
                None => facts.is_firewall_untested = true,
            }
        }
    }
    Ok(())
}

/// The results that follow from the facts. `status` is from the vipd that runs here.
pub(super) fn evaluate(
    config: &Config,
    here: Member,
    facts: &Facts,
    status: Option<&Status>,
) -> Vec<Diagnosis> {
    let mut results = Vec::new();
    if let Member::Node(me) = here {
        let (own, name) = (config.nodes[me].address, &config.nodes[me].name);
        results.push(if facts.addresses.contains(&own) {
            Diagnosis::good("address", format!("this host has {own}, the address of {name}"))
        } else {
            let fix = "give it to the interface that it belongs to; or correct `address` in the file, \
                       on every host";
            Diagnosis::bad("address", format!("no interface of this host has {own}, the address of {name}"))
                .fix(fix)
        });
    }
    let rewritten = rewritten_adverts(config, facts);
    // A full table, or a rule that rewrites adverts, also catches the packets that test the firewall.
    if let Some(size) = facts.full_conntrack {
        let text = format!(
            "the table of connection tracking is full ({size} entries), so this host drops new \
             connections of clients and of the other hosts"
        );
        results.push(Diagnosis::bad("conntrack", text).fix(format!(
            "`sysctl -w net.netfilter.nf_conntrack_max={}`; set it in /etc/sysctl.d, too",
            size.saturating_mul(2)
        )));
    } else if rewritten.is_empty() {
        results.extend(firewall_results(config, facts, status));
    }
    results.extend(rewritten);
    results.extend(foreign_routers(config, here, facts, status));
    match status {
        Some(status) => {
            // These texts also say what to do.
            let refused = status.conditions.iter().filter(|c| c.name == Name::VoterRefused);
            let refused = refused.map(|condition| Diagnosis::bad("peer", condition.text.clone()));
            results.extend(refused.map(|found| found.fix("do that, then run this again")));
            let voters = status.voting.iter().flat_map(|v| &v.voters);
            let accepted = voters.filter(|voter| !voter.me && !voter.refused);
            results.extend(accepted.map(|voter| peer(config, voter)));
        }
        None => results.push(
            Diagnosis::new(
                "vipd",
                Verdict::Warning,
                "vipd does not run on this host, so the other hosts cannot be tested".to_owned(),
            )
            .fix(match here {
                _ if image::is_inside() => "start the container, then run this again",
                Member::Node(_) => "`systemctl enable --now vipd`, then run this again",
                Member::Witness(_) => "`systemctl enable --now vipd-witness`, then run this again",
            }),
        ),
    }
    if let Some(why) = &facts.trouble {
        let text = format!("not everything in the network could be tested: {why}");
        let is_root = nix::unistd::geteuid().is_root();
        let fix = if is_root { "repair that, then run this again" } else { "run this as root" };
        results.push(Diagnosis::new("network", Verdict::Warning, text).fix(fix));
    }
    results
}

/// Whether the firewall of this host lets the other hosts in.
///
/// Many firewalls drop only the first packet of another host, and let its answers in. That is enough
/// for the voters, because each of them sends by itself.
fn firewall_results(config: &Config, facts: &Facts, status: Option<&Status>) -> Vec<Diagnosis> {
    let port = config.port;
    let voters = status.and_then(|s| s.voting.as_ref()).map_or(&[][..], |v| v.voters.as_slice());
    let is_heard = |node: &str| voters.iter().any(|voter| voter.name == node && voter.alive);
    let (verdict, unless) = if voters.is_empty() {
        (Verdict::Warning, ", unless this host has sent there first")
    } else {
        (Verdict::Error, "")
    };
    let names = |traffic| {
        let of = facts.dropped.iter().filter(|(node, dropped)| {
            *dropped == traffic && (traffic == Traffic::Vrrp || !is_heard(node))
        });
        of.map(|(node, _)| node.as_str()).collect::<Vec<_>>().join(", ")
    };
    let (vrrp, voters) = (names(Traffic::Vrrp), names(Traffic::Udp(port)));
    let mut results = Vec::new();
    if !vrrp.is_empty() {
        let text = format!("the firewall of this host drops VRRP (IP protocol 112) from {vrrp}");
        results.push(Diagnosis::bad("firewall", text).fix(
            "let it in: `ip protocol 112 accept` in the input chain of nftables, or `firewall-cmd \
             --add-protocol=vrrp`, and again with `--permanent`; with ufw, `ufw allow from ADDRESS to 224.0.0.18` for each host, and for \
             unicast `ufw allow from ADDRESS proto vrrp` (before ufw 0.36.2, without `proto vrrp`)",
        ));
    }
    if !voters.is_empty() {
        let text = format!("the firewall of this host drops UDP port {port} from {voters}{unless}");
        results.push(Diagnosis::new("firewall", verdict, text).fix(format!(
            "let it in from the other hosts: `ip saddr {{ ... }} udp dport {port} accept` in the \
             input chain of nftables, or `firewall-cmd --add-port={port}/udp`, and again with `--permanent`; \
             with ufw, `ufw allow proto udp from ADDRESS to any port \
             {port}` for each host"
        )));
    }
    if results.is_empty() && facts.trouble.is_none() && !facts.is_firewall_untested {
        let has_ipv6 =
            config.groups.iter().flat_map(|group| &group.addresses).any(|one| one.ip.is_ipv6());
        let untested =
            if has_ipv6 { " over IPv4; the adverts for IPv6 were not tested" } else { "" };
        let text = format!("the firewall of this host lets the other hosts in{untested}");
        results.push(Diagnosis::good("firewall", text));
    }
    results
}

/// Whether `ip` is a virtual address. Another router may advertise from a link-local one.
fn is_virtual(config: &Config, ip: IpAddr) -> bool {
    !is_link_local(ip) && config.groups.iter().flat_map(|g| &g.addresses).any(|a| a.ip == ip)
}

/// Reports adverts whose source is a virtual address, from which vipd never sends.
fn rewritten_adverts(config: &Config, facts: &Facts) -> Vec<Diagnosis> {
    let rewritten = facts.advertisers.iter().filter(|router| is_virtual(config, router.from));
    let result = |router: &Advertiser| {
        let (vrid, from) = (router.vrid, router.from);
        let way = if router.is_here { "leave this host" } else { "arrive" };
        let text = format!(
            "adverts of virtual router {vrid} {way} with the virtual address {from} as their \
             source, which vipd never uses for them"
        );
        Diagnosis::bad("network", text).fix(
            "look for a rule of source NAT on the sender (`nft list ruleset`, `iptables -t nat \
             -S`), and leave the hosts' own addresses out of it",
        )
    };
    rewritten.map(result).collect()
}

/// The result for adverts from an address that belongs to no known node or router.
fn unknown_sender(group: &Group, from: IpAddr, are_nodes_known: bool) -> Diagnosis {
    let (name, vrid) = (&group.name, group.vrid);
    if !are_nodes_known {
        let text = format!(
            "{from} advertises virtual router {vrid} of group {name}. The file does not show \
             whether that is one of its nodes"
        );
        let fix =
            format!("if no node has {from}, give group {name} a `vrid` that nobody else uses");
        return Diagnosis::new("vrid", Verdict::Warning, text).fix(fix);
    }
    let text = format!(
        "{from}, which is not in the file, also advertises virtual router {vrid} of group {name}"
    );
    Diagnosis::bad("vrid", text).fix(use_another_vrid(name))
}

fn use_another_vrid(group: &str) -> String {
    format!(
        "give group {group} a `vrid` that nobody else uses, or stop the other program (keepalived?)"
    )
}

/// Reports routers that advertise the virtual routers of this file, and should not.
fn foreign_routers(
    config: &Config,
    here: Member,
    facts: &Facts,
    status: Option<&Status>,
) -> Vec<Diagnosis> {
    let mut results = Vec::new();
    for group in config.groups.iter().filter(|group| !group.is_routed()) {
        let (name, vrid) = (&group.name, group.vrid);
        let now = status.and_then(|s| s.groups.iter().find(|g| g.name == *name));
        for router in facts.advertisers.iter().filter(|router| router.vrid == vrid) {
            let from = router.from;
            if is_virtual(config, from) {
                continue;
            }
            let node = config.nodes.iter().position(|n| {
                n.address == from
                    || n.paths.contains(&from)
                    || group.sources.get(&n.name) == Some(&from)
                    || n.address6.is_some_and(|ip| IpAddr::V6(ip) == from)
                    || status.is_some_and(|s| {
                        let known = |p: &PeerStatus| {
                            p.name == n.name && p.further_addresses.contains(&from)
                        };
                        s.peers.iter().any(known)
                    })
            });
            let is_router = group.routers.iter().any(|r| r.address == from);
            let is_ours = matches!(here, Member::Node(me) if node == Some(me)) || router.is_here;
            let holds = now.is_some_and(|g| matches!(g.role, Role::Active | Role::Releasing));
            if is_ours {
                // A holder advertises its own virtual router.
                if !holds {
                    let text = format!(
                        "another program on this host advertises virtual router {vrid}, which is that \
                         of group {name}"
                    );
                    let fix = "stop it, for example with `systemctl disable --now keepalived`";
                    results.push(Diagnosis::bad("vrid", text).fix(fix));
                }
                continue;
            }
            let holder = now.and_then(|g| g.active.as_deref());
            let sender = node.map(|node| config.nodes[node].name.as_str());
            // Any node may have this link-local address.
            if is_router
                || is_link_local(from)
                || (sender.is_some() && holder.is_none_or(|h| Some(h) == sender))
            {
                continue;
            }
            let Some(node) = sender else {
                // On another network, only their messages tell from where the nodes advertise.
                let is_told = status.is_some() && config.has_channel();
                let are_nodes_known = is_told || !facts.on_other_network.contains(name);
                results.push(unknown_sender(group, from, are_nodes_known));
                continue;
            };
            let text = format!(
                "{node} advertises virtual router {vrid} although {} holds group {name}: another \
                 program on {node} uses the same number",
                holder.unwrap_or("nobody")
            );
            results.push(Diagnosis::bad("vrid", text).fix(use_another_vrid(name)));
        }
    }
    results
}

/// Whether vipd hears every other host and knows that it has the same file, or that vipd is stopped
/// there.
pub(super) fn knows_peers(status: &Status) -> bool {
    let mut others = status.voting.iter().flat_map(|v| &v.voters).filter(|v| !v.me);
    let is_known = |v: &VoterStatus| v.alive && v.hears_us && v.same_configuration == Some(true);
    others.all(|voter| voter.stopped || is_known(voter))
}

/// Whether this host and another voter hear each other, as the vipd of this host knows.
fn peer(config: &Config, voter: &VoterStatus) -> Diagnosis {
    let (name, port) = (&voter.name, config.port);
    if !voter.alive {
        let text = format!("this host receives nothing from vipd on {name}");
        return Diagnosis::bad("peer", text).fix(format!(
            "start vipd there, and let UDP port {port} pass between the hosts; run `vipctl doctor` on \
             {name}, too"
        ));
    }
    if !voter.hears_us {
        let text = format!("{name} does not hear this host, but this host hears {name}");
        return Diagnosis::bad("peer", text).fix(format!(
            "let UDP port {port} out of this host's firewall, and into that of {name}"
        ));
    }
    if voter.same_configuration == Some(false) {
        let text =
            format!("{name} has another configuration, so the hosts may treat a group differently");
        return Diagnosis::bad("file", text).fix(
            "compare the files with `vipctl config`, then run `vipctl apply FILE` with the right \
             one",
        );
    }
    Diagnosis::good("peer", format!("{name} and this host hear each other"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::condition;
    use vipd_data::status::{Severity, VotingStatus};
    use vipd_formats::config::parse;
    use vipd_formats::types::Priority;

    const FILE: &str = "
        [cluster]\nname = \"lb\"\nsecret = \"/s\"
        [[node]]\nname = \"hap1\"\naddress = \"192.168.34.132\"
        [[node]]\nname = \"hap2\"\naddress = \"192.168.34.133\"
        [[node]]\nname = \"hap3\"\naddress = \"192.168.34.134\"
        [[group]]\nname = \"postgres\"\nvrid = 85\naddresses = [\"192.168.34.85/24\"]
    ";

    fn voter(name: &str) -> VoterStatus {
        VoterStatus {
            name: name.into(),
            me: name == "hap1",
            alive: true,
            hears_us: true,
            same_configuration: Some(true),
            settled: true,
            ..VoterStatus::default()
        }
    }

    fn status() -> Status {
        let voters = ["hap1", "hap2", "hap3"].map(voter).to_vec();
        let voting = VotingStatus { voters, majority: 2, settled: true, ..VotingStatus::default() };
        Status { voting: Some(voting), ..Status::default() }
    }

    fn healthy() -> Facts {
        Facts { addresses: vec!["192.168.34.132".parse().unwrap()], ..Facts::default() }
    }

    fn advert(from: &str, is_here: bool) -> Advertiser {
        let (from, vrid) = (from.parse().unwrap(), VrId::new(85).unwrap());
        Advertiser { from, vrid, priority: Priority(100), is_here }
    }

    fn wrong(facts: &Facts, status: Option<&Status>) -> Vec<String> {
        let (config, _) = parse(FILE).unwrap();
        let all = evaluate(&config, Member::Node(0), facts, status);
        let all = all.into_iter().filter(|result| result.verdict != Verdict::Ok);
        all.inspect(|result| assert!(result.fix.is_some(), "{result:?}")).map(|l| l.text).collect()
    }

    #[test]
    fn a_healthy_host_has_no_fault() {
        let holder = Facts { advertisers: vec![advert("192.168.34.133", false)], ..healthy() };
        assert_eq!(wrong(&holder, Some(&status())), [""; 0]);
    }

    #[test]
    fn each_fault_is_reported_once() {
        let dropped = |traffic| vec![("hap2".to_owned(), traffic), ("hap3".to_owned(), traffic)];
        let rows = [
            (Facts::default(), "has 192.168.34.132"),
            (
                Facts { dropped: dropped(Traffic::Vrrp), full_conntrack: Some(64), ..healthy() },
                "connection tracking is full",
            ),
            (
                Facts { dropped: dropped(Traffic::Vrrp), ..healthy() },
                "protocol 112) from hap2, hap3",
            ),
            (
                Facts { advertisers: vec![advert("192.168.34.9", false)], ..healthy() },
                "192.168.34.9, which is not in the file",
            ),
            (
                Facts { advertisers: vec![advert("192.168.34.132", true)], ..healthy() },
                "another program on this host",
            ),
        ];
        for (facts, expected) in rows {
            let found = wrong(&facts, Some(&status()));
            assert!(found.len() == 1 && found[0].contains(expected), "{expected}: {found:?}");
        }
    }

    #[test]
    fn adverts_from_a_virtual_address_blame_neither_the_firewall_nor_another_router() {
        for is_here in [false, true] {
            let advertisers = vec![advert("192.168.34.85", is_here)];
            let dropped = vec![("hap2".to_owned(), Traffic::Vrrp)];
            let found = wrong(&Facts { advertisers, dropped, ..healthy() }, Some(&status()));
            assert!(found.len() == 1 && found[0].contains("as their source"), "{found:?}");
        }
    }

    #[test]
    fn a_sender_that_may_be_a_node_on_a_second_network_is_not_called_foreign() {
        let advertisers = vec![advert("10.20.0.133", false)];
        let facts = Facts { advertisers, on_other_network: vec!["postgres".into()], ..healthy() };
        assert!(wrong(&facts, None)[0].contains("whether that is one of its nodes"));
        assert!(wrong(&facts, Some(&status()))[0].contains("which is not in the file"));
    }

    #[test]
    fn a_firewall_that_lets_only_answers_in_is_reported_if_a_voter_is_not_heard() {
        let dropped = ["hap2", "hap3"].map(|node| (node.to_owned(), Traffic::Udp(8112)));
        let facts = Facts { dropped: dropped.to_vec(), ..healthy() };
        let mut status = status();
        assert_eq!(wrong(&facts, Some(&status)), [""; 0]);
        status.voting.as_mut().unwrap().voters[2].alive = false;
        let found = wrong(&facts, Some(&status));
        assert!(found.iter().any(|text| text.ends_with("port 8112 from hap3")), "{found:?}");
        let found = wrong(&facts, None);
        assert!(found.iter().any(|text| text.contains("hap2, hap3, unless")), "{found:?}");
    }

    #[test]
    fn voters_that_do_not_hear_each_other_are_reported_if_that_lasts() {
        let with = |change: fn(&mut VoterStatus)| {
            let mut status = status();
            assert!(knows_peers(&status));
            status.voting.iter_mut().for_each(|v| change(&mut v.voters[1]));
            assert!(!knows_peers(&status), "doctor asks again");
            wrong(&healthy(), Some(&status))
        };
        let all = [
            with(|v| v.alive = false),
            with(|v| v.hears_us = false),
            with(|v| v.same_configuration = Some(false)),
            wrong(&healthy(), None),
        ];
        assert!(all.iter().all(|found| found.len() == 1), "{all:?}");
    }

    #[test]
    fn a_wrong_key_is_not_reported_as_a_silent_host() {
        let mut status = status();
        let voter = &mut status.voting.as_mut().unwrap().voters[1];
        (voter.alive, voter.refused) = (false, true);
        status.conditions = vec![condition("voter-refused", Severity::Warn, "hap2")];
        assert_eq!(wrong(&healthy(), Some(&status)), [status.conditions[0].text.as_str()]);
    }
}
