//! Stopping the node, and changing its configuration.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use crate::config::{self, Change, Config};
use crate::types::{GroupId, Instant, Priority};

use super::event::{Action, ProxyOrder, Secrets};
use super::group::{Group, Settings};
use super::presence::Peer;
use super::reason::Reason;
use super::status::PeerKind;
use super::{Node, STOP_LIMIT};

impl Node {
    pub(super) fn stop(&mut self, now: Instant, out: &mut Vec<Action>) {
        if self.stop_by.is_some() || self.exited {
            return;
        }
        let proxies = self.groups.values().filter_map(|g| g.config.proxy.as_ref());
        let longest = proxies.map(|p| p.stop_timeout).max().unwrap_or_default();
        self.stop_by = Some(now + STOP_LIMIT + longest);
        self.each_group(out, |group, out| group.stop_for_good(now, Reason::Stopping, out));
    }

    pub(super) fn reload(
        &mut self,
        now: Instant,
        config: Arc<Config>,
        secrets: &Secrets,
        out: &mut Vec<Action>,
    ) {
        if self.stop_by.is_some() || self.exited || self.self_fence.is_reset_decided() {
            out.push(Action::Reloaded(Vec::new()));
        } else {
            let changes = self.apply_config(now, config, secrets, out);
            out.push(Action::Reloaded(changes));
        }
    }

    /// Puts another configuration in force. Returns what changed.
    pub(super) fn apply_config(
        &mut self,
        now: Instant,
        config: Arc<Config>,
        secrets: &Secrets,
        out: &mut Vec<Action>,
    ) -> Vec<String> {
        let mut changes = config::changes(&self.config, &config);
        let links = &self.links;
        let left = self.virtual_addresses().into_iter().filter(|ip| links.carrying(*ip).is_some());
        self.orphans.extend(left);
        let old = std::mem::replace(&mut self.config, config);
        let name = &old.nodes[self.me].name;
        // The daemon refuses a file without this node, so it is found.
        self.me = self.node_ix(Some(name)).unwrap_or(0);
        self.peers = merge(std::mem::take(&mut self.peers), peers(&self.config, self.me));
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
                    if group.password != settings.password {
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
        self.needs_refresh = true;
        self.load_affinity_rules();
        self.renumber_fencing(&old);
        self.stale_sessions.renumber(&old, &self.config);
        self.switch_lease(now, &old, out);
        self.forget_unknown_decisions(now);
        self.reset_peer_health(now);
        self.renumber_holders(&old);
        changes.iter().map(ToString::to_string).collect()
    }

    pub(super) fn add_group(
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
    pub(super) fn remove_retired_groups(&mut self, out: &mut Vec<Action>) {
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

    pub(super) fn settings(&self, ix: usize, secrets: &Secrets) -> Settings {
        let config = self.config.groups[ix].clone();
        let nodes = self.config.nodes.iter().enumerate().filter(|(n, _)| *n != self.me);
        let families: Vec<_> = config.families().collect();
        let destinations = nodes
            .clone()
            .flat_map(|(_, n)| families.iter().filter_map(|f| n.address_of(*f)))
            .chain(config.routers.iter().map(|r| r.address))
            .collect();
        let scores = self.config.has_scores(&config.name);
        let rival = |(ix, n): (usize, &config::Node)| {
            let priority = *config.priorities.get(ix)?;
            let all = families.iter().filter_map(|f| n.address_of(*f));
            Some(all.map(|ip| (ip, scores.then_some(priority))).collect::<Vec<_>>())
        };
        Settings {
            checks: self.config.checks_of(&config.name).cloned().collect(),
            rivals: nodes.clone().filter_map(rival).flatten().collect(),
            priority: config.priorities.get(self.me).copied().unwrap_or(Priority::DEFAULT),
            password: secrets.0.get(ix).copied().flatten(),
            destinations,
            node_index: u32::try_from(self.me).unwrap_or(u32::MAX),
            config,
        }
    }
}

/// All other nodes, by their own addresses, and the routers of all groups.
pub(super) fn peers(config: &Config, me: usize) -> Vec<Peer> {
    let nodes = config.nodes.iter().enumerate().filter(|(ix, _)| *ix != me).flat_map(|(_, n)| {
        let addresses = [Some(n.address), n.address6.map(IpAddr::V6)];
        addresses.into_iter().flatten().map(|ip| (n.name.clone(), ip, PeerKind::Node, &*n.paths))
    });
    let routers = config.groups.iter().flat_map(|g| &g.routers);
    let routers = routers.map(|r| (r.name.clone(), r.address, PeerKind::Router, &[][..]));
    let mut peers: Vec<Peer> = Vec::new();
    for (name, ip, kind, paths) in nodes.chain(routers) {
        if !peers.iter().any(|p| p.ip == ip) {
            let mut peer = Peer::new(name, ip, kind);
            peer.paths = paths.to_vec();
            peers.push(peer);
        }
    }
    peers
}

/// Keeps the state of peers that stay.
fn merge(old: Vec<Peer>, mut new: Vec<Peer>) -> Vec<Peer> {
    for was in old {
        if let Some(is) = new.iter_mut().find(|p| p.ip == was.ip && p.name == was.name) {
            // A router may have become a node.
            let (kind, paths) = (is.kind, std::mem::take(&mut is.paths));
            *is = was;
            (is.kind, is.paths) = (kind, paths);
        }
    }
    new
}
