//! A group changes between plain VRRP and a lease, and its holder keeps the addresses.
//!
//! The hosts get a new file one after the other. So each host goes on with the old safety until the
//! new one works:
//!
//! * **To a lease:** VRRP elects the holder until a host has the lease. Only the holder requests it.
//! * **To plain VRRP:** the group keeps its lease until the other nodes have the same file.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use crate::config::{self, Config, Safety};
use crate::types::{FilePlace, GroupId, Instant, VoterIx};
use crate::wire::peer::Head;

use super::event::{Action, Secrets};
use super::gate_state::GateState;
use super::host::Host;
use super::lease::Verdict;
use super::message;
use super::status::Condition;

/// The groups that have a lease on a host, with their addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Leased(BTreeMap<String, Vec<IpAddr>>);

impl Leased {
    fn of(host: &Host) -> Self {
        let groups = host.order().iter().filter_map(|id| host.groups().get(id));
        let leased = groups.zip(&host.config().groups).filter(|(group, _)| !group.stays_plain());
        let addresses = |group: &config::Group| group.addresses.iter().map(|a| a.ip).collect();
        Self(leased.map(|(_, group)| (group.name.clone(), addresses(group))).collect())
    }

    /// Whether `group` has no lease and had one, by its name or one of its addresses.
    fn is_given_up(&self, group: &config::Group) -> bool {
        let has = |ip| self.0.values().flatten().any(|known| *known == ip);
        !group.safety.is_leased()
            && (self.0.contains_key(&group.name) || group.addresses.iter().any(|a| has(a.ip)))
    }
}

#[derive(Debug, Default)]
pub(super) struct SafetyChange {
    waiting: Option<WaitingFile>,
    /// What was saved last: the groups with a lease, and those with plain VRRP.
    saved: (Leased, Vec<String>),
}

/// A file that ends the lease of some groups, and is in force except for that.
#[derive(Debug)]
struct WaitingFile {
    config: Arc<Config>,
    secrets: Secrets,
    /// The nodes that were not yet heard with the same file.
    nodes: BTreeSet<String>,
    since: Instant,
}

impl SafetyChange {
    /// Returns the configuration with which a run begins. Any other node may hold a group that had
    /// a lease in the last run.
    pub(super) fn start(
        now: Instant,
        (config, me): (Arc<Config>, usize),
        secrets: &Secrets,
        saved: (Leased, Vec<String>),
    ) -> (Self, Arc<Config>) {
        let others = config.nodes.iter().enumerate().filter(|(ix, _)| *ix != me);
        let others = others.map(|(_, node)| node.name.clone()).collect();
        let mut change = Self { waiting: None, saved };
        let config = change.keep_leases(now, config, secrets, others);
        (change, config)
    }

    /// Returns the configuration that a reload puts in force. It does not wait for silent nodes, so
    /// an operator can give up a lease that has no majority.
    pub(super) fn reload(
        &mut self,
        host: &Host,
        now: Instant,
        config: Arc<Config>,
        secrets: &Secrets,
    ) -> Arc<Config> {
        let has_other_file = |node: &VoterIx| {
            let lease = host.lease().filter(|lease| lease.is_alive(now, *node));
            let head = lease.and_then(|lease| lease.peers().get(node.index())?.head());
            head.is_some_and(|head| head.file != config.file_hash())
        };
        let nodes = host.others().filter(has_other_file).map(|node| host.voter_name(node));
        let nodes = nodes.filter(|name| config.node_ix(name).is_some()).collect();
        self.keep_leases(now, config, secrets, nodes)
    }

    /// Gives the groups of `config` the leases that they had, if it must wait for `nodes`.
    fn keep_leases(
        &mut self,
        now: Instant,
        config: Arc<Config>,
        secrets: &Secrets,
        nodes: BTreeSet<String>,
    ) -> Arc<Config> {
        let (leased, _) = &self.saved;
        self.waiting = None;
        // Without a channel, this host could not learn which file the others have.
        let can_wait = !nodes.is_empty() && config.has_channel();
        if !can_wait || !config.groups.iter().any(|group| leased.is_given_up(group)) {
            return config;
        }
        let mut meanwhile = Config::clone(&config);
        for group in meanwhile.groups.iter_mut().filter(|group| leased.is_given_up(group)) {
            group.safety = Safety::Lease;
        }
        self.waiting = Some(WaitingFile { config, secrets: secrets.clone(), nodes, since: now });
        Arc::new(meanwhile)
    }

    /// Another host was heard. Returns the waiting file once it can be in force completely.
    pub(super) fn receive(
        &mut self,
        host: &Host,
        from: VoterIx,
        head: &Head,
        out: &mut Vec<Action>,
    ) -> Option<(Arc<Config>, Secrets)> {
        if head.file != host.config().file_hash() {
            return None;
        }
        if host.lease().is_none() && head.gate.is_some() {
            // That host still has its lease, so it has not heard that this one has the same file.
            out.push(Action::Heartbeat { to: from });
        }
        self.waiting.as_mut()?.nodes.remove(&host.voter_name(from));
        let file = self.waiting.take_if(|file| file.nodes.is_empty())?;
        Some((file.config, file.secrets))
    }

    /// Saves the safety of the groups for the next run, if it has changed.
    pub(super) fn save(&mut self, host: &Host, out: &mut Vec<Action>) {
        let plain = host.groups().values().filter(|g| g.stays_plain() && !g.is_retired());
        let now = (Leased::of(host), plain.map(|group| group.config.name.clone()).collect());
        if now != self.saved {
            self.saved = now.clone();
            out.push(Action::SaveSafety { leased: now.0, plain: now.1 });
        }
    }

    /// The groups that do not yet have the safety of the file.
    pub(super) fn conditions(&self, host: &Host) -> Vec<Condition> {
        let ending = self.waiting.iter().map(|file| {
            let nodes: Vec<_> = file.nodes.iter().map(String::as_str).collect();
            Condition::new(file.since, message::Safety::StillLeased { nodes: &nodes })
        });
        let awaiting = host.groups().values().filter(|group| group.awaits_lease());
        let groups: Vec<_> = awaiting.map(|group| group.config.name.as_str()).collect();
        let beginning = host.lease().filter(|_| !groups.is_empty()).map(|lease| {
            Condition::new(lease.file_since(), message::Safety::StillPlain { groups: &groups })
        });
        ending.chain(beginning).collect()
    }
}

/// Lets the holder of a group that awaits its lease request it. Returns whether the lease has begun,
/// on this host or on another one.
pub(super) fn await_lease(
    host: &mut Host,
    gate: &GateState,
    now: Instant,
    (place, id): (FilePlace, GroupId),
    out: &mut Vec<Action>,
) -> bool {
    let (Some(group), Some(lease)) = (host.groups().get(&id), host.lease()) else { return false };
    let candidate = group.candidate(gate.problem().is_none());
    // A host without a gate could never get the lease.
    let is_lost = lease.is_settled() && (lease.holder(now, place).is_some() || gate.id().is_none());
    let verdict = host.with_lease(out, |lease, out| lease.decide(now, place, candidate, out));
    let is_won = verdict.flatten() == Some(Verdict::Won);
    if is_won || is_lost {
        host.with_group(id, out, |group, out| group.begin_lease(now, is_won, out));
    }
    is_won || is_lost
}
