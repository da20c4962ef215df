//! Makes one group of the instances of a virtual router on all hosts. Where they differ, the first
//! host decides.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::notes::Notes;
use crate::plan::{Content, Names, Plan, Table, time};

use super::host::Host;
use super::instance::Instance;
use super::peers::{self, Transport};
use super::tracking::Track;

/// A group of vipd.
pub(super) struct Group<'a> {
    pub(super) name: String,
    /// The instance of each host, if it has one.
    pub(super) members: Vec<Option<&'a Instance>>,
    /// The settings that all hosts get.
    pub(super) common: Instance,
    /// One for each host.
    pub(super) priorities: Vec<u8>,
    pub(super) transport: Transport,
}

pub(super) fn groups<'a>(hosts: &'a [Host], notes: &mut Notes) -> Vec<Group<'a>> {
    let mut names = Names::default();
    let merge = |members: Vec<Option<&'a Instance>>| {
        let common = common(hosts, &members)?;
        let transport = peers::transport(hosts, &members, &common, notes);
        let (name, priorities) = (names.like(&common.name), distinct_priorities(&members));
        Some(Group { name, members, common, priorities, transport })
    };
    let mut groups: Vec<_> = virtual_routers(hosts).into_iter().filter_map(merge).collect();
    groups.iter_mut().for_each(Group::choose_preemption);
    align_syncs(&mut groups);
    groups
}

/// Finds the instances that belong together, in the order of the files.
fn virtual_routers(hosts: &[Host]) -> Vec<Vec<Option<&Instance>>> {
    let mut all: Vec<Vec<Option<&Instance>>> = Vec::new();
    // IPv4 and IPv6 can use the same number, and so can different interfaces.
    let (mut by_number, mut by_address) = (BTreeMap::<_, Vec<usize>>::new(), BTreeMap::new());
    for (ix, host) in hosts.iter().enumerate() {
        let own: BTreeSet<_> =
            host.instances.iter().flat_map(|i| &i.addresses).map(|a| a.ip).collect();
        for instance in &host.instances {
            let number = (instance.vrid, instance.is_v4);
            let same_number = by_number.entry(number).or_default();
            let is_free = |known: &usize| all[*known][ix].is_none();
            // Another instance of this host may share an address with it.
            let is_left = |known: &usize| {
                let first = all[*known].iter().flatten().next().and_then(|i| i.addresses.last());
                first.is_some_and(|address| !own.contains(&address.ip))
            };
            let shared =
                instance.addresses.iter().rev().filter_map(|a| by_address.get(&(number, a.ip)));
            let found = shared.copied().find(is_free);
            let found = found.or_else(|| same_number.iter().copied().filter(is_free).find(is_left));
            let at = found.unwrap_or_else(|| {
                all.push(vec![None; hosts.len()]);
                same_number.push(all.len() - 1);
                all.len() - 1
            });
            all[at][ix] = Some(instance);
            by_address.extend(instance.addresses.iter().map(|address| ((number, address.ip), at)));
        }
    }
    all
}

fn common(hosts: &[Host], members: &[Option<&Instance>]) -> Option<Instance> {
    let present = || hosts.iter().zip(members).filter_map(|(host, m)| Some((host, (*m)?)));
    // vipd must agree with the hosts that go on with keepalived.
    let (_, first) = present().min_by_key(|(host, _)| host.is_node)?;
    let mut common = first.clone();
    let mut seen = BTreeSet::new();
    let all = first.addresses.iter().chain(present().flat_map(|(_, member)| &member.addresses));
    common.addresses = all.filter(|address| seen.insert(address.ip)).cloned().collect();
    common.refresh = present().map(|(_, member)| member.refresh).max()?.min(86_400);
    common.sync = present().find_map(|(_, member)| member.sync.clone());
    if common.version == 2 && common.addresses.iter().any(|address| address.ip.is_ipv6()) {
        (common.version, common.password) = (3, None);
        common.interval = common.interval.min(40_950);
    }
    common.routes = per_node(hosts, members, |instance| &instance.routes);
    common.rules = per_node(hosts, members, |instance| &instance.rules);
    let nodes: Vec<_> =
        hosts.iter().filter(|host| host.is_node).map(|host| host.name.as_str()).collect();
    for route in common.routes.iter_mut().filter(|route| route.get("nodes").is_none()) {
        // Only with `nodes` may the source be another address than a virtual one.
        let is_virtual = |source: &str| source.parse().is_ok_and(|ip| seen.contains(&ip));
        if route.text("source").is_some_and(|source| !is_virtual(source)) {
            route.set("nodes", nodes.clone());
        }
    }
    Some(common)
}

/// The routes or rules of all nodes, each limited to the nodes that have it.
fn per_node(
    hosts: &[Host],
    members: &[Option<&Instance>],
    of: fn(&Instance) -> &Vec<Table>,
) -> Vec<Table> {
    let (mut all, mut places) = (Vec::<(Table, Vec<&str>)>::new(), BTreeMap::new());
    let nodes = || hosts.iter().zip(members).filter(|(host, _)| host.is_node);
    for (host, member) in nodes() {
        // A node without the instance serves like the first host with it.
        for entry in member.iter().chain(members.iter().flatten()).take(1).flat_map(|m| of(m)) {
            let keys: BTreeSet<_> = entry.keys.iter().map(|key| format!("{key:?}")).collect();
            let at = *places.entry(keys).or_insert_with(|| {
                all.push((entry.clone(), Vec::new()));
                all.len() - 1
            });
            all[at].1.push(&host.name);
        }
    }
    let limited = all.into_iter().map(|(mut entry, mut names)| {
        names.dedup();
        entry.limit("nodes", names, nodes().count());
        entry
    });
    limited.collect()
}

/// The priority that keepalived advertises while all checks pass.
pub(super) fn healthy_priority(instance: &Instance) -> u8 {
    let weights = instance.watched.tracks.iter().filter_map(Track::weight);
    let bonus: i32 = weights.map(|weight| weight.max(0)).sum();
    let sum = u8::try_from((i32::from(instance.priority) + bonus).min(254)).unwrap_or(254);
    sum.max(instance.priority)
}

/// Returns a different priority for each host, in the order of keepalived's. To vipd, 255 means the
/// owner of the address and 1 an unhealthy host, so these are avoided.
fn distinct_priorities(members: &[Option<&Instance>]) -> Vec<u8> {
    let mut all: Vec<_> = members.iter().map(|member| member.map(healthy_priority)).collect();
    let mut order: Vec<usize> = (0..members.len()).collect();
    order.sort_by_key(|ix| Reverse(all[*ix]));
    let mut above = u8::MAX;
    for ix in &order {
        above = all[*ix].unwrap_or(u8::MAX).min(above.saturating_sub(1));
        all[*ix] = Some(above);
    }
    let mut below = 1;
    for ix in order.iter().rev() {
        below = all[*ix].unwrap_or(0).max(below + 1);
        all[*ix] = Some(below);
    }
    all.into_iter().flatten().collect()
}

/// Gives all groups of a sync the same priorities and preemption, because they move together.
fn align_syncs(groups: &mut [Group<'_>]) {
    let mut names = Names::default();
    let mut firsts = BTreeMap::new();
    let mut sizes = BTreeMap::<_, usize>::new();
    for group in groups.iter() {
        *sizes.entry(group.common.sync.clone()).or_default() += 1;
    }
    for Group { common, priorities, .. } in groups {
        let Some(sync) = common.sync.take().filter(|sync| sizes[&Some(sync.clone())] > 1) else {
            continue;
        };
        let first = firsts.entry(sync).or_insert_with_key(|sync| {
            (Some(names.like(sync)), priorities.clone(), common.nopreempt, common.preempt_delay)
        });
        (common.sync, *priorities, common.nopreempt, common.preempt_delay) = first.clone();
    }
}

impl Group<'_> {
    /// The preferred host is the one that preempts, so its settings decide. keepalived never preempts
    /// a host with the same priority.
    fn choose_preemption(&mut self) {
        let all = self.members.iter().zip(&self.priorities);
        if let Some((Some(preferred), _)) = all.max_by_key(|(_, priority)| **priority) {
            self.common.nopreempt = preferred.nopreempt;
            self.common.preempt_delay = preferred.preempt_delay;
        }
        if self.are_all_equal() {
            (self.common.nopreempt, self.common.preempt_delay) = (true, 0);
        } else if !self.common.nopreempt {
            self.restore_ties();
        }
    }

    /// Whether there are several instances, and all had the same priority.
    pub(super) fn are_all_equal(&self) -> bool {
        let all: Vec<_> = self.members.iter().flatten().map(|m| healthy_priority(m)).collect();
        all.len() > 1 && all.iter().all(|priority| *priority == all[0])
    }

    /// Gives hosts that had the same priority the highest of their new ones.
    fn restore_ties(&mut self) {
        let old: Vec<_> = self.members.iter().map(|member| member.map(healthy_priority)).collect();
        let new = self.priorities.clone();
        for (was, is) in old.iter().zip(&mut self.priorities).filter(|(was, _)| was.is_some()) {
            let equals = old.iter().zip(&new).filter(|(other, _)| *other == was);
            *is = equals.map(|(_, priority)| *priority).max().unwrap_or(*is);
        }
    }

    /// Its instances on the hosts that get vipd, each with its host.
    pub(super) fn on_nodes<'h>(
        &self,
        hosts: &'h [Host],
    ) -> impl Iterator<Item = (&'h Host, &Instance)> {
        let all = hosts.iter().zip(&self.members).filter(|(host, _)| host.is_node);
        all.filter_map(|(host, member)| Some((host, (*member)?)))
    }

    pub(super) fn table(&self, hosts: &[Host], with_priorities: bool, plan: &mut Plan) -> Table {
        let common = &self.common;
        let mut table = Table::new(&common.at, &common.name);
        table.comment = crate::NO_LEASE_COMMENT;
        table.set("name", self.name.as_str());
        table.set("vrid", common.vrid);
        table.set("safety", "vrrp");
        table.set("version", common.version);
        table.set("interval", time(common.interval));
        table.set_some("interface", common.interface.as_deref());
        table.set_some("virtual-mac", common.vmac.is_some().then_some(true));
        table.set_some("preempt", (!common.nopreempt).then_some(true));
        table.set_some(
            "preempt-delay",
            (common.preempt_delay > 0).then(|| time(common.preempt_delay)),
        );
        if self.on_nodes(hosts).any(|(_, member)| !member.watched.tracks.is_empty()) {
            // To keepalived, a host has recovered as soon as its checks pass.
            table.set("recovery-delay", "0s");
        }
        if with_priorities {
            let nodes = hosts.iter().zip(&self.priorities).filter(|(host, _)| host.is_node);
            let all = nodes.map(|(host, priority)| (host.name.clone(), (*priority).into()));
            table.set("priorities", all.collect::<toml::Table>());
        }
        table.set_some("sync", common.sync.as_deref());
        table.set_some("start-delay", Some(start_delay(hosts)).filter(|ms| *ms > 0).map(time));
        if common.refresh > 0 {
            let refresh = time(u64::from(common.refresh) * 1000);
            table.set("announce", BTreeMap::from([("refresh", refresh)]));
        }
        if let Some(password) = &common.password {
            let (name, content) =
                (format!("{}.password", self.name), Content::Password(password.clone()));
            table.set("password-file", plan.add_file(&name, content));
        }
        table.lists.push((
            "addresses",
            common.addresses.iter().map(super::addresses::Address::table).collect(),
        ));
        self.transport.put_into(&mut table);
        table.lists.extend([("routes", common.routes.clone()), ("rules", common.rules.clone())]);
        table
    }
}

/// The `vrrp_startup_delay` that all hosts get.
pub(super) fn start_delay(hosts: &[Host]) -> u64 {
    hosts.iter().map(|host| host.globals.start_delay).max().unwrap_or(0).min(3_600_000)
}
