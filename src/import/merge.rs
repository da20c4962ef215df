//! Merges the virtual routers of all hosts into groups.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::checks_and_hooks::track_weight;
use super::host::{Address, Host, Instance};
use super::interfaces;
use super::notes::Notes;

/// A host, with its own address.
pub(super) struct Node {
    pub(super) name: String,
    pub(super) address: IpAddr,
    /// The host's IPv6 address, if `address` is an IPv4 address.
    pub(super) address6: Option<IpAddr>,
    /// Whether the host keeps running keepalived for now.
    pub(super) keeps_keepalived: bool,
    pub(super) host: Host,
}

/// A group of vipd. All hosts have the same settings.
pub(super) struct Group {
    pub(super) name: String,
    pub(super) common: Instance,
    /// One entry for each host.
    pub(super) priorities: Vec<u8>,
    pub(super) preempt: bool,
    pub(super) sync: Option<String>,
    /// The routers that are not nodes of vipd, such as hosts that still run keepalived: the sources
    /// of their adverts, with their names if those are known.
    pub(super) routers: BTreeMap<IpAddr, Option<String>>,
}

/// One virtual router on each host; `None` for a host without it.
pub(super) type Members = Vec<Option<Instance>>;

/// Collects the virtual routers of all hosts, in the order of the files.
pub(super) fn virtual_routers(hosts: &[Node], notes: &mut Notes) -> Vec<Members> {
    let mut all: Vec<((u8, usize), Members)> = Vec::new();
    for (host, node) in hosts.iter().enumerate() {
        let mut seen: Vec<(u8, bool)> = Vec::new();
        for instance in &node.host.instances {
            // IPv4 and IPv6 can use the same number, and so can different interfaces.
            let is_v4 = instance.addresses.first().is_some_and(|address| address.ip.is_ipv4());
            let id = (instance.vrid, is_v4);
            let key = (instance.vrid, seen.iter().filter(|other| **other == id).count());
            seen.push(id);
            let at = all.iter().position(|(other, _)| *other == key).unwrap_or_else(|| {
                all.push((key, vec![None; hosts.len()]));
                all.len() - 1
            });
            match &mut all[at].1[host] {
                Some(first) => join_families(first, instance, notes),
                none => *none = Some(instance.clone()),
            }
        }
    }
    all.into_iter().map(|(_, members)| members).collect()
}

/// Merges the IPv4 and the IPv6 instance with the same number into one group.
fn join_families(first: &mut Instance, second: &Instance, notes: &mut Notes) {
    notes.changed(
        &second.at,
        format!(
            "{} and {} have the same virtual_router_id, so they become one group and move together",
            first.name, second.name
        ),
    );
    if first.version != second.version {
        notes.changed(
            &second.at,
            format!(
                "{}: uses version 3 for both. Set `vrrp_version 3` on all hosts before you convert \
                 the first one, or keepalived and vipd will both serve the address",
                first.name
            ),
        );
    }
    first.version = first.version.max(second.version);
    first.peers.extend(&second.peers);
    first.sources.extend(&second.sources);
    first.password = first.password.take().filter(|_| first.version == 2);
    first.addresses.extend(second.addresses.iter().cloned());
    first.routes.extend(second.routes.iter().cloned());
    first.tracks.extend(second.tracks.iter().cloned());
    first.scripts.extend(second.scripts.iter().cloned());
}

/// Merges one virtual router of all hosts into a group, and reports the differences.
pub(super) fn merge(
    hosts: &[Node],
    members: &[Option<Instance>],
    notes: &mut Notes,
) -> Option<Group> {
    let present = || hosts.iter().zip(members).filter_map(|(n, m)| Some((n, m.as_ref()?)));
    let (first, mut common) = present().next().map(|(node, member)| (node, member.clone()))?;
    for (node, member) in present().skip(1) {
        note_conflicts(&common, first, (node, member), notes);
        for address in &member.addresses {
            if !common.addresses.iter().any(|known| known.ip == address.ip) {
                common.addresses.push(address.clone());
            }
        }
        common.refresh = common.refresh.or(member.refresh);
        common.preempt_delay = common.preempt_delay.max(member.preempt_delay);
    }
    let added = hosts.iter().zip(members).filter(|(n, m)| m.is_none() && !n.keeps_keepalived);
    for (node, _) in added {
        let text = format!(
            "{}: {} can now hold it as well, because all hosts have the same configuration",
            common.name, node.name
        );
        notes.changed(&common.at, text);
    }
    interfaces::merge(hosts, members, &mut common, notes);
    check_unicast_network(hosts, members, &mut common, notes);
    let peers = unknown_peers(hosts, members, notes);
    let mut routers: BTreeMap<_, _> = peers.into_iter().map(|ip| (ip, None)).collect();
    for (node, member) in present().filter(|(node, _)| node.keeps_keepalived) {
        let sources = advert_sources(node, member, &common, notes);
        routers.extend(sources.into_iter().map(|ip| (ip, Some(node.name.clone()))));
    }
    let priorities = distinct_priorities(hosts, members, notes);
    // The preferred host is the one that preempts, so its setting decides.
    let preferred = (0..hosts.len()).filter(|ix| members[*ix].is_some());
    let preferred = preferred.max_by_key(|ix| priorities[*ix]);
    let preempt = preferred.and_then(|ix| members[ix].as_ref()).is_some_and(|m| !m.nopreempt);
    let name = common.name.clone();
    let syncs = hosts.iter().flat_map(|node| &node.host.syncs);
    let sync = syncs.clone().find(|sync| sync.members.contains(&name)).map(|s| s.name.clone());
    Some(Group { name, common, priorities, preempt, sync, routers })
}

/// Changes unicast to multicast if the hosts use addresses that vipd does not know.
fn check_unicast_network(
    hosts: &[Node],
    members: &[Option<Instance>],
    common: &mut Instance,
    notes: &mut Notes,
) {
    let is_own = |node: &Node, ip: &IpAddr| node.address == *ip || node.address6 == Some(*ip);
    let known =
        hosts.iter().zip(members).filter_map(|(node, member)| Some((node, member.as_ref()?)));
    let is_elsewhere = known.clone().any(|(node, m)| m.sources.iter().any(|ip| !is_own(node, ip)));
    if common.unicast && is_elsewhere {
        common.unicast = false;
        notes.not_converted(
            &common.at,
            format!(
                "{}: keepalived uses unicast on a second network, but vipd supports unicast only \
                 between the main addresses of the hosts. This group uses multicast now. Change \
                 keepalived to multicast before you convert the first host",
                common.name
            ),
        );
    }
}

/// Whether a virtual router is on another network than the host's own address, as far as the file
/// shows: its addresses are not in the same subnet, and it uses another interface than a virtual
/// router whose addresses are.
fn is_on_second_network(node: &Node, member: &Instance) -> bool {
    let is_near = |instance: &Instance| {
        instance.sources.contains(&node.address)
            || instance.addresses.iter().any(|address| address.is_in_subnet(node.address))
    };
    let mut near = node.host.instances.iter().filter(|instance| is_near(instance));
    !is_near(member) && near.any(|instance| instance.interface != member.interface)
}

/// Returns the source addresses of the adverts of a host that still runs keepalived.
fn advert_sources(
    node: &Node,
    member: &Instance,
    common: &Instance,
    notes: &mut Notes,
) -> Vec<IpAddr> {
    let has = |is_v4: bool| common.addresses.iter().any(|address| address.ip.is_ipv4() == is_v4);
    let given = |is_v4: bool| member.sources.iter().copied().find(|ip| ip.is_ipv4() == is_v4);
    let is_elsewhere = is_on_second_network(node, member);
    let own = |ip: Option<IpAddr>| ip.filter(|_| !is_elsewhere);
    let v6 = given(false).or(own(node.address6.or(Some(node.address).filter(IpAddr::is_ipv6))));
    let v4 = given(true).or(own(Some(node.address).filter(IpAddr::is_ipv4)));
    // With unicast, the other hosts name the address.
    if is_elsewhere && !member.unicast && v4.or(v6).is_none() {
        notes.not_converted(
            &member.at,
            format!(
                "{}: the address of {} on {} is not in its file. Add it to `routers`: `{{ name = \
                 \"{}\", address = \"...\" }}`",
                common.name,
                node.name,
                member.interface.as_deref().unwrap_or("that network"),
                node.name
            ),
        );
    }
    // keepalived sends the adverts of an instance in one family only.
    if common.addresses.iter().any(|address| address.advertised && address.ip.is_ipv6()) {
        let link_local = |a: &Address| matches!(a.ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
        if !common.addresses.iter().any(link_local) {
            notes.not_converted(
                &common.at,
                format!(
                    "{}: before you convert the first host, add fe80::200:5eff:fe00:2{:02x}/64 as \
                     the first entry of virtual_ipaddress on every host. Otherwise keepalived \
                     drops vipd's adverts, and both serve the address",
                    common.name, common.vrid
                ),
            );
        }
        if v6.is_none() && common.unicast {
            notes.not_converted(
                &common.at,
                format!(
                    "{}: the IPv6 address of {} is not in its file. Add it to `routers`",
                    common.name, node.name
                ),
            );
        }
    }
    v4.filter(|_| has(true)).into_iter().chain(v6.filter(|_| has(false))).collect()
}

/// Gives all groups of a sync the same priorities, because they move together.
pub(super) fn align_syncs(groups: &mut [(Group, Members)], notes: &mut Notes) {
    for ix in 1..groups.len() {
        let (before, rest) = groups.split_at_mut(ix);
        let Some((group, _)) = rest.first_mut().filter(|(group, _)| group.sync.is_some()) else {
            continue;
        };
        let first = before.iter().map(|(first, _)| first).find(|first| first.sync == group.sync);
        let Some(first) = first else { continue };
        let settings = (&group.priorities, group.preempt, group.common.preempt_delay);
        if settings != (&first.priorities, first.preempt, first.common.preempt_delay) {
            let text = format!(
                "{} and {} move together, so both have the priorities and the preemption of {}",
                first.name, group.name, first.name
            );
            notes.changed(&group.common.at, text);
        }
        group.priorities.clone_from(&first.priorities);
        group.preempt = first.preempt;
        group.common.preempt_delay = first.common.preempt_delay;
    }
}

/// Reports differences that make both hosts serve the address at the same time.
fn note_conflicts(
    common: &Instance,
    first: &Node,
    (node, member): (&Node, &Instance),
    notes: &mut Notes,
) {
    let differs = |what: &str| {
        format!(
            "{}: {what} differs between {} and {}. So each drops the other's adverts, and both \
             serve the address. vipd uses the setting of {}",
            common.name, first.name, node.name, first.name
        )
    };
    if member.version != common.version {
        notes.mistake(&member.at, differs("the version"));
    } else if member.interval != common.interval && common.version == 2 {
        notes.mistake(&member.at, differs("advert_int"));
    }
    if member.password != common.password {
        notes.mistake(&member.at, differs("the password"));
    }
    if member.unicast != common.unicast {
        notes.mistake(&member.at, differs("unicast_peer"));
    }
    let ips = |all: &[Address]| {
        all.iter().filter(|a| a.advertised).map(|a| a.ip).collect::<BTreeSet<_>>()
    };
    if ips(&member.addresses) != ips(&common.addresses) {
        notes.mistake(
            &member.at,
            format!(
                "{}: {} and {} have different addresses. keepalived before 2.3.3 then serves them \
                 on both hosts. vipd holds all of them on one host",
                common.name, first.name, node.name
            ),
        );
    }
}

/// Returns the peers that are not among the hosts, and reports hosts that are missing as peers.
fn unknown_peers(
    hosts: &[Node],
    members: &[Option<Instance>],
    notes: &mut Notes,
) -> BTreeSet<IpAddr> {
    let mut others = BTreeSet::new();
    for (node, member) in hosts.iter().zip(members) {
        let Some(member) = member.as_ref().filter(|member| member.unicast) else { continue };
        for (other, other_member) in
            hosts.iter().zip(members).filter(|(other, _)| other.name != node.name)
        {
            let is_named = |ip: &IpAddr| {
                let source = other_member
                    .as_ref()
                    .is_some_and(|other_member| other_member.sources.contains(ip));
                source || *ip == other.address || Some(*ip) == other.address6
            };
            if !member.peers.iter().any(is_named) {
                notes.mistake(
                    &member.at,
                    format!(
                        "{}: {} sends no adverts to {} ({}), so both can serve the address",
                        member.name, node.name, other.name, other.address
                    ),
                );
            }
        }
        if member.peers.contains(&node.address) {
            let text = format!(
                "{}: {} lists itself as a peer. vipd sends only to the other hosts",
                member.name, node.name
            );
            notes.mistake(&member.at, text);
        }
        let is_other = |ip: &&IpAddr| {
            let sources = members.iter().flatten().flat_map(|member| &member.sources);
            !sources.clone().any(|source| source == *ip)
                && !hosts.iter().any(|node| node.address == **ip || node.address6 == Some(**ip))
        };
        others.extend(member.peers.iter().filter(is_other));
    }
    others
}

/// Returns a different priority for each host, in the order of keepalived's priorities.
fn distinct_priorities(hosts: &[Node], members: &[Option<Instance>], notes: &mut Notes) -> Vec<u8> {
    let bonus = |node: &Node, member: &Instance| {
        let weights = member.tracks.iter().filter_map(|track| track_weight(node, track));
        weights.filter(|weight| *weight > 0).sum::<i32>()
    };
    let wanted = hosts.iter().zip(members).map(|(node, member)| {
        let member = member.as_ref()?;
        u8::try_from((i32::from(member.priority) + bonus(node, member)).clamp(1, 254)).ok()
    });
    let wanted: Vec<Option<u8>> = wanted.collect();
    let mut order: Vec<usize> = (0..hosts.len()).collect();
    order.sort_by_key(|ix| std::cmp::Reverse(wanted[*ix]));
    let (mut all, mut last, mut before) = (vec![1; hosts.len()], u8::MAX, None);
    for ix in order {
        let same = wanted[ix].filter(|_| wanted[ix] == before);
        before = wanted[ix];
        if let (Some(same), Some(member)) = (same, &members[ix]) {
            notes.mistake(
                &member.at,
                format!(
                    "{}: another host also has priority {same}, so both can take the address at \
                     the same moment",
                    member.name
                ),
            );
        }
        last = wanted[ix].unwrap_or(u8::MAX).min(last.saturating_sub(1)).max(1);
        all[ix] = last;
    }
    all
}
