//! What all components work on: the configuration, the groups, the lease, the interfaces and the
//! peers. A component that gets `&Host` only reads them. One that gets `&mut Host` gives orders to
//! groups or to the lease.

pub(crate) mod contacts;
pub mod interfaces;
pub(crate) mod presence;
mod shared_proxies;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use vipd_data::event::range::{GroupRange, within};
use vipd_data::event::{Action, Link, ProxyOrder, Resume, Secrets};
use vipd_data::status::Role;
use vipd_data::status::faults::NotReady;
use vipd_formats::config::{self, Change, Config};
use vipd_formats::types::{
    FilePlace, GroupId, IfIndex, Incarnation, Instant, Priority, VoterIx, Voters,
};

use crate::group::{Group, Settings};
use crate::host::interfaces::Interfaces;
use crate::parts::addresses::links::Links;
use crate::parts::addresses::links::peer::{Peer, merge, peers};
use crate::parts::health::check::CheckState;
use crate::parts::health::new_checks::NewChecks;
use crate::parts::lease::Lease;
use crate::parts::out::Out;
use crate::parts::pair::PairPeer;
use crate::parts::vrrp::router::{GATE_INTERVALS, RouterSettings};

use super::host::contacts::Contacts;

/// This host in its cluster.
#[derive(Debug)]
pub(crate) struct Host {
    config: Arc<Config>,
    me: VoterIx,
    started: Instant,
    run: Incarnation,
    /// With the groups that left the configuration and still have addresses or a proxy.
    groups: BTreeMap<GroupId, Group>,
    order: Vec<GroupId>,
    /// For each unit that several groups name, those groups.
    sharers: Vec<Vec<GroupId>>,
    next_id: GroupId,
    lease: Option<Lease>,
    pub(crate) links: Links,
    pub(crate) interfaces: Interfaces,
    pub(crate) peers: Vec<Peer>,
    pub(crate) contacts: Contacts,
    pub(crate) new_checks: NewChecks,
    advertised_ports: Vec<IfIndex>,
    needs_refresh: bool,
}

impl Host {
    /// A host without groups and without a lease.
    pub(crate) fn new(now: Instant, config: Arc<Config>, me: VoterIx, run: Incarnation) -> Self {
        Self {
            peers: peers(&config, me),
            config,
            me,
            started: now,
            run,
            groups: BTreeMap::new(),
            order: Vec::new(),
            sharers: Vec::new(),
            next_id: GroupId::FIRST,
            lease: None,
            links: Links::default(),
            interfaces: Interfaces::default(),
            contacts: Contacts::default(),
            new_checks: NewChecks::default(),
            advertised_ports: Vec::new(),
            needs_refresh: true,
        }
    }

    /// Creates the groups. They continue what an earlier run left open, if that is safe.
    pub(crate) fn start_groups(
        &mut self,
        now: Instant,
        secrets: &Secrets,
        start: &Resume,
        out: &mut Vec<Action>,
    ) {
        for ix in 0..self.config.groups.len() {
            let settings = self.settings(ix, secrets);
            let before = start.open.get(&settings.config.name);
            let open = before.map(|open| open.until).filter(|until| *until > now);
            let was_plain = start.plain.contains(&settings.config.name);
            let can_resume = was_plain || start.can_resume(&settings.config);
            let id = self.add_group(now, settings, open.filter(|_| can_resume), out);
            if open.is_some() && !can_resume {
                out.push(Action::Gate { group: id, until: None });
            }
            self.groups.entry(id).and_modify(|group| {
                group.limits.set_held_before(before.is_some());
                if was_plain {
                    group.postpone_lease(group.config.interval);
                }
            });
            self.order.push(id);
        }
        self.find_shared_proxies(now, out);
    }

    /// Puts another configuration in force, and returns the old one.
    pub(crate) fn replace_config(&mut self, now: Instant, config: Arc<Config>) -> Arc<Config> {
        let fails = |check: &str| {
            self.groups.values().any(|group| group.health.get(check).is_some_and(CheckState::fails))
        };
        self.new_checks.reload(now, &self.config, &config, fails);

        // The daemon refuses a file without this host, so it is found.
        self.me = config.find(self.name()).map_or(self.me, |me| config.voter_ix(me));
        self.peers = merge(std::mem::take(&mut self.peers), peers(&config, self.me));
        std::mem::replace(&mut self.config, config)
    }

    /// Adds, changes and retires groups after [`Host::replace_config`]. Adds new passwords to `changes`.
    pub(crate) fn reload_groups(
        &mut self,
        now: Instant,
        secrets: &Secrets,
        changes: &mut Vec<Change>,
        out: &mut Vec<Action>,
    ) {
        let mut gone: BTreeSet<GroupId> = self.order.drain(..).collect();
        for ix in 0..self.config.groups.len() {
            let settings = self.settings(ix, secrets);
            let known = self
                .groups
                .iter()
                .find(|(id, g)| gone.contains(id) && g.config.name == settings.config.name)
                .map(|(id, _)| *id);
            let id = if let Some(id) = known {
                gone.remove(&id);
                self.with_group(id, out, |group, out| {
                    let name = Some(&group.config.name);
                    if group.router.settings().password != settings.router.password {
                        let text = "the content of password-file has changed".to_owned();
                        changes.push(Change { group: name.cloned(), text });
                    }
                    let about = changes.iter().filter(|c| c.group.as_ref() == name);
                    let about: Vec<_> = about.map(|c| c.text.clone()).collect();
                    group.configure(now, settings, &about, out);
                });
                id
            } else {
                self.add_group(now, settings, None, out)
            };
            self.with_group(id, out, |group, out| group.run_missing_checks(out));
            self.order.push(id);
        }
        for id in gone {
            self.with_group(id, out, |group, out| group.retire(now, out));
        }
        self.find_shared_proxies(now, out);
        self.request_refresh();
    }

    pub(crate) fn config(&self) -> &Arc<Config> {
        &self.config
    }

    /// The position of this host among the voters, which begin with the nodes.
    pub(crate) fn me(&self) -> VoterIx {
        self.me
    }

    pub(crate) fn started(&self) -> Instant {
        self.started
    }

    /// Identifies this run of vipd.
    pub(crate) fn run(&self) -> Incarnation {
        self.run
    }

    /// The lease; `None` if no group is held by lease.
    pub(crate) fn lease(&self) -> Option<&Lease> {
        self.lease.as_ref()
    }

    pub(crate) fn lease_mut(&mut self) -> Option<&mut Lease> {
        self.lease.as_mut()
    }

    pub(crate) fn replace_lease(&mut self, lease: Option<Lease>) -> Option<Lease> {
        std::mem::replace(&mut self.lease, lease)
    }

    /// Interfaces, sockets and addresses must be looked up again in this step.
    pub(crate) fn request_refresh(&mut self) {
        self.needs_refresh = true;
    }

    pub(crate) fn take_refresh_request(&mut self) -> bool {
        std::mem::take(&mut self.needs_refresh)
    }

    /// An interface on which a group has advertised in this step.
    pub(crate) fn take_advertised_port(&mut self) -> Option<IfIndex> {
        self.advertised_ports.pop()
    }

    pub(crate) fn groups(&self) -> &BTreeMap<GroupId, Group> {
        &self.groups
    }

    pub(crate) fn groups_mut(&mut self, range: &GroupRange) -> impl Iterator<Item = &mut Group> {
        self.groups.range_mut(within(range)).map(|(_, group)| group)
    }

    /// The ids of the groups, in the order of the configuration.
    pub(crate) fn order(&self) -> &[GroupId] {
        &self.order
    }

    /// The position of a group in the configuration; `None` for a removed group.
    pub(crate) fn place(&self, id: GroupId) -> Option<FilePlace> {
        self.order.iter().position(|of| *of == id).map(FilePlace::from_index)
    }

    pub(crate) fn groups_and_out<'a>(
        &'a mut self,
        actions: &'a mut Vec<Action>,
    ) -> (&'a mut BTreeMap<GroupId, Group>, Out<'a>) {
        let Self { groups, links, peers, advertised_ports, needs_refresh, .. } = self;
        (groups, Out { actions, links, peers, advertised_ports, needs_refresh })
    }

    pub(crate) fn group_and_out<'a>(
        &'a mut self,
        id: GroupId,
        actions: &'a mut Vec<Action>,
    ) -> (Option<&'a mut Group>, Out<'a>) {
        let (groups, out) = self.groups_and_out(actions);
        (groups.get_mut(&id), out)
    }

    pub(crate) fn with_group(
        &mut self,
        id: GroupId,
        actions: &mut Vec<Action>,
        act: impl FnOnce(&mut Group, &mut Out<'_>),
    ) {
        let (group, mut out) = self.group_and_out(id, actions);
        if let Some(group) = group {
            act(group, &mut out);
        }
    }

    pub(crate) fn each_group(
        &mut self,
        actions: &mut Vec<Action>,
        mut act: impl FnMut(&mut Group, &mut Out<'_>),
    ) {
        let (groups, mut out) = self.groups_and_out(actions);
        for group in groups.values_mut() {
            act(group, &mut out);
        }
    }

    fn add_group(
        &mut self,
        now: Instant,
        settings: Settings,
        resumed_until: Option<Instant>,
        out: &mut Vec<Action>,
    ) -> GroupId {
        let id = self.next_id;
        self.next_id = self.next_id.next();
        let group = Group::new(now, id, settings, resumed_until);
        if group.proxy.is_some() {
            out.push(Action::Proxy(id, ProxyOrder::Watch));
        }
        self.groups.insert(id, group);
        id
    }

    /// Removes groups that left the configuration once nothing of them is left on this host.
    pub(crate) fn remove_retired_groups(&mut self, out: &mut Vec<Action>) {
        let before = self.groups.len();
        self.groups.retain(|id, group| {
            let keep = !(group.is_retired() && group.is_stopped());
            if !keep && group.proxy.is_some() {
                out.push(Action::Proxy(*id, ProxyOrder::Unwatch));
            }
            keep
        });
        // Sockets and filters were planned with them.
        self.needs_refresh |= self.groups.len() != before;
    }

    /// Whether a takeover has just called a hook here. Groups may share a unit, so any of them counts.
    pub(crate) fn has_just_called_hook(&self, now: Instant) -> bool {
        let Some(own) = self.config.nodes.get(self.me.index()) else { return false };
        let mut hooks = self.config.hooks.iter().filter(|hook| own.is_among(&hook.nodes));
        hooks.any(|hook| self.groups.values().any(|group| group.has_just_called(now, hook)))
    }

    fn settings(&self, ix: usize, secrets: &Secrets) -> Settings {
        let mut config = self.config.groups[ix].clone();
        let own = self.config.nodes.get(self.me.index());
        if let Some(node) = own {
            config.adapt_to(node);
        }
        let runs_here = |check: &&config::Check| own.is_none_or(|node| node.is_among(&check.nodes));
        let nodes = self.config.nodes.iter().enumerate().filter(|(n, _)| *n != self.me.index());
        let families: Vec<_> = config.families().collect();
        let destinations = nodes
            .clone()
            .flat_map(|(_, n)| families.iter().filter_map(|f| config.source(n, *f)))
            .chain(config.routers.iter().map(|r| r.address))
            .collect();
        let may_pair = self.config.has_channel() && config.routers.is_empty();
        let pair_peers =
            nodes.clone().map(|(ix, node)| PairPeer::new(VoterIx::from_index(ix), node));
        let rival = |(ix, n): (usize, &config::Node)| {
            let priority = rival_priority(&self.config, &config, ix);
            let all =
                families.iter().filter_map(|f| config.source(n, *f)).chain(n.paths.iter().copied());
            // Its state over the channel counts as an advert from its main address.
            all.chain(may_pair.then_some(n.address)).map(|ip| (ip, priority)).collect::<Vec<_>>()
        };
        Settings {
            checks: self.config.checks_of(&config.name).filter(runs_here).cloned().collect(),
            graceful: self.config.graceful(&config),
            own_address: self.config.nodes[self.me.index()].address,
            router: RouterSettings {
                rivals: nodes.clone().flat_map(rival).collect(),
                priority: config
                    .priorities
                    .get(self.me.index())
                    .copied()
                    .unwrap_or(Priority::DEFAULT),
                password: secrets.0.get(ix).copied().flatten(),
                destinations,
                node_index: self.me.0.into(),
            },
            pair_peers: if may_pair { pair_peers.collect() } else { Vec::new() },
            config,
        }
    }

    /// Another node has reported that it advertises from `ip`.
    pub(crate) fn add_rival(&mut self, node: VoterIx, ip: IpAddr) {
        for group in self.groups.values_mut() {
            group.router.add_rival(ip, rival_priority(&self.config, &group.config, node.index()));
        }
    }

    /// The interface of a group: the configured one, or the one with the address of this host.
    pub(crate) fn interface(&self, group: &Group) -> Result<&Link, NotReady> {
        self.links.of_group(&self.config.nodes[self.me.index()], &group.config)
    }

    /// Lets the lease act, if there is one.
    pub(crate) fn with_lease<T>(
        &mut self,
        out: &mut Vec<Action>,
        act: impl FnOnce(&mut Lease, &mut Vec<Action>) -> T,
    ) -> Option<T> {
        Some(act(self.lease.as_mut()?, out))
    }

    pub(crate) fn voter_ix(&self, name: &str) -> Option<VoterIx> {
        VoterIx::all().zip(self.config.voters()).find(|(_, is)| is.name == name).map(|(ix, _)| ix)
    }

    pub(crate) fn voter_name(&self, voter: VoterIx) -> String {
        let name = self.config.voters().nth(voter.index()).map(|v| v.name.to_owned());
        name.unwrap_or_else(|| "another host".to_owned())
    }

    /// The other nodes. The voters start with the nodes, in the order of the file.
    pub(crate) fn others(&self) -> impl Iterator<Item = VoterIx> + use<> {
        let (nodes, me) = (self.config.nodes.len(), self.me);
        let shared = self.config.has_channel();
        VoterIx::all().take(nodes).filter(move |node| shared && *node != me)
    }

    /// Whether all leased groups are in maintenance. Then no node is fenced.
    pub(crate) fn is_in_maintenance(&self) -> bool {
        let mut leased = self.groups.values().filter(|g| g.is_leased() && !g.is_retired());
        leased.all(Group::is_in_maintenance)
    }

    /// The position of a node in the configuration.
    pub(crate) fn node_ix(&self, name: Option<&str>) -> Option<VoterIx> {
        self.config.node_ix(name?).map(VoterIx::from_index)
    }

    pub(crate) fn group_at(&self, place: FilePlace) -> Option<&Group> {
        self.groups.get(self.order.get(place.index())?)
    }

    pub(crate) fn group_at_mut(&mut self, place: FilePlace) -> Option<&mut Group> {
        self.groups.get_mut(self.order.get(place.index())?)
    }

    /// Whether this is the address of a known peer. A node's IPv6 adverts have a link-local source
    /// that may not be configured, so the other family's advert is preferred.
    fn is_peer(&self, ip: IpAddr) -> bool {
        self.peers.iter().any(|p| p.has_address(ip))
    }

    /// The name of the Active node, if its last advert is recent enough.
    pub(crate) fn active_node(&self, now: Instant, group: &Group) -> Option<String> {
        if matches!(group.lifecycle.role(), Role::Active | Role::Releasing) {
            return Some(self.config.nodes[self.me.index()].name.clone());
        }
        if let Some(lease) = self.lease.as_ref().filter(|_| group.is_leased())
            && let Some(place) = self.place(group.id)
            && lease.group_lease(place).is_some()
        {
            let own = lease.held_until(now, place).map(|_| lease.me());
            let holder = own.or_else(|| Some(lease.holder(now, place)?.0));
            return holder
                .map(|voter| self.voter_name(voter))
                .or_else(|| self.plain_holder(now, group));
        }
        self.advertiser(now, group)
    }

    /// The node that serves a leased group by plain VRRP, because its file has no lease.
    pub(crate) fn plain_holder(&self, now: Instant, group: &Group) -> Option<String> {
        let lease = self.lease.as_ref()?;
        let mut plain = self.others().filter(|node| lease.lacks_lease(*node)).peekable();
        let name = plain.peek().and_then(|_| self.advertiser(now, group))?;
        plain.any(|node| self.voter_name(node) == name).then_some(name)
    }

    /// Whether such a node serves the group, or this host has not listened long enough to know.
    pub(crate) fn may_have_plain_holder(&self, now: Instant, group: &Group) -> bool {
        let lacks_lease = |node| self.lease.as_ref().is_some_and(|lease| lease.lacks_lease(node));
        let is_new = now < group.since() + GATE_INTERVALS * group.config.interval.duration();
        (is_new && self.others().any(lacks_lease)) || self.plain_holder(now, group).is_some()
    }

    /// The router whose last advert is recent enough.
    fn advertiser(&self, now: Instant, group: &Group) -> Option<String> {
        let all = group.router.advertisers(now, group.effective_priority());
        let heard = all.max_by_key(|heard| (self.is_peer(heard.from), heard.at))?;
        let peer = self.peers.iter().find(|p| p.has_address(heard.from));
        Some(peer.map_or_else(|| heard.from.to_string(), |p| p.name.clone()))
    }

    /// The backups that could serve a group that this host holds.
    pub(crate) fn fit_successors(&self, now: Instant, group: &Group) -> Voters {
        match self.lease().zip(self.place(group.id)) {
            Some((lease, place)) if group.is_leased() => lease.fit_successors(now, place),
            _ => group.fit_successors(now),
        }
    }

    /// Whether this host only votes.
    pub(crate) fn is_witness(&self) -> bool {
        self.me.index() >= self.config.nodes.len()
    }

    /// The name of this host in the configuration.
    pub(crate) fn name(&self) -> &str {
        self.config.voters().nth(self.me.index()).map_or("", |voter| voter.name)
    }
}

/// The configured priority of a node, if checks can lower the one that it advertises by points.
fn rival_priority(config: &Config, group: &config::Group, node: usize) -> Option<Priority> {
    group.priorities.get(node).copied().filter(|_| config.has_scores(&group.name))
}
