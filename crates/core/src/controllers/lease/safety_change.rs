//! A group changes between plain VRRP and a lease, and its holder keeps the addresses.
//!
//! The hosts get a new file one after the other. So each host goes on with the old safety until the
//! new one works:
//!
//! * **To a lease:** VRRP elects the holder until the voters can grant a lease. Only the holder
//!   requests it. Meanwhile the group has `Safety::Vrrp`, and the file has the lease.
//! * **To plain VRRP:** the group keeps a lease until the other nodes have the same file. Meanwhile the
//!   configuration in force is a copy of the file with `Safety::Lease`.
//!
//! `requests::reloading` refuses a reload to plain VRRP if this host could not wait for another one.

use std::collections::BTreeMap;
use std::sync::Arc;

use vipd_data::event::leased::Leased;
use vipd_data::event::{Action, Secrets};
use vipd_data::message;
use vipd_data::status::Condition;
use vipd_formats::config::{Config, Safety};
use vipd_formats::types::{FilePlace, Instant, VoterIx};
use vipd_formats::wire::peer::Head;

use crate::host::Host;
use crate::parts::lease::Verdict;

use super::gate_state::GateState;

#[derive(Debug, Default)]
pub(crate) struct SafetyChange {
    waiting: Option<WaitingFile>,
    /// What was saved last: the groups with a lease, and those with plain VRRP.
    saved: (Leased, Vec<String>),
}

/// A file that ends the lease of some groups, and is in force except for that.
#[derive(Debug)]
struct WaitingFile {
    config: Arc<Config>,
    secrets: Secrets,
    /// The other nodes, and whether each was last heard with the same file.
    nodes: BTreeMap<String, bool>,
    since: Instant,
}

impl SafetyChange {
    /// Returns the configuration with which a run begins. Any other node may hold a group that had
    /// a lease in the last run.
    pub(crate) fn start(
        now: Instant,
        (config, me): (Arc<Config>, usize),
        secrets: &Secrets,
        saved: (Leased, Vec<String>),
    ) -> (Self, Arc<Config>) {
        let others = config.nodes.iter().enumerate().filter(|(ix, _)| *ix != me);
        let others = others.map(|(_, node)| (node.name.clone(), false)).collect();
        let mut change = Self { waiting: None, saved };
        let config = change.keep_leases(now, config, secrets, others);
        (change, config)
    }

    /// Returns the configuration that a reload puts in force. It does not wait for silent nodes, so
    /// an operator can give up a lease that has no majority.
    pub(crate) fn reload(
        &mut self,
        host: &Host,
        now: Instant,
        config: Arc<Config>,
        secrets: &Secrets,
    ) -> Arc<Config> {
        let heard = |node: VoterIx| {
            let lease = host.lease().filter(|lease| lease.is_alive(now, node))?;
            let file = lease.peers().get(node.index())?.head()?.file;
            Some((host.voter_name(node), file == config.file_hash()))
        };
        let nodes = host.others().filter_map(heard);
        let nodes = nodes.filter(|(name, _)| config.node_ix(name).is_some()).collect();
        self.keep_leases(now, config, secrets, nodes)
    }

    /// Gives the groups of `config` the leases that they had, if it must wait for `nodes`.
    fn keep_leases(
        &mut self,
        now: Instant,
        config: Arc<Config>,
        secrets: &Secrets,
        nodes: BTreeMap<String, bool>,
    ) -> Arc<Config> {
        let (leased, _) = &self.saved;
        self.waiting = None;
        // Without a channel, this host could not learn which file the others have.
        let can_wait = nodes.values().any(|has_file| !has_file) && config.has_channel();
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
    pub(crate) fn receive(
        &mut self,
        host: &Host,
        from: VoterIx,
        head: &Head,
        out: &mut Vec<Action>,
    ) -> Option<(Arc<Config>, Secrets)> {
        let is_same = head.file == host.config().file_hash();
        if is_same && host.lease().is_none() && head.gate.is_some() {
            // That host still has its lease, so it has not heard that this one has the same file.
            out.push(Action::Heartbeat { to: from });
        }
        *self.waiting.as_mut()?.nodes.get_mut(&host.voter_name(from))? = is_same;
        let file = self.waiting.take_if(|file| file.nodes.values().all(|has_file| *has_file))?;
        Some((file.config, file.secrets))
    }

    /// Saves the safety of the groups for the next run, if it has changed.
    pub(crate) fn save(&mut self, host: &Host, out: &mut Vec<Action>) {
        let plain = host.groups().values().filter(|g| g.stays_plain() && !g.is_retired());
        let now = (leased_groups(host), plain.map(|group| group.config.name.clone()).collect());
        if now != self.saved {
            self.saved = now.clone();
            out.push(Action::SaveSafety { leased: now.0, plain: now.1 });
        }
    }

    /// The groups that do not yet have the safety of the file.
    pub(crate) fn conditions(&self, host: &Host) -> Vec<Condition> {
        let ending = self.waiting.iter().map(|file| {
            let late = file.nodes.iter().filter(|(_, has_file)| !**has_file);
            let nodes: Vec<_> = late.map(|(name, _)| name.as_str()).collect();
            Condition::new(file.since, message::OldSafety::StillLeased { nodes: &nodes })
        });
        let awaiting = host.groups().values().filter(|group| group.changes.awaits_lease());
        let groups: Vec<_> = awaiting.map(|group| group.config.name.as_str()).collect();
        let beginning = host.lease().filter(|_| !groups.is_empty()).map(|lease| {
            Condition::new(lease.file_since(), message::OldSafety::StillPlain { groups: &groups })
        });
        ending.chain(beginning).collect()
    }
}

fn leased_groups(host: &Host) -> Leased {
    let groups = host.order().iter().filter_map(|id| host.groups().get(id));
    let leased = groups.zip(&host.config().groups).filter(|(group, _)| !group.stays_plain());
    Leased::of(leased.map(|(_, group)| group))
}

/// Lets the VRRP holder of a group request its lease. Returns whether the group uses the lease from
/// now on.
pub(crate) fn try_to_begin_lease(
    host: &mut Host,
    gate: &GateState,
    now: Instant,
    place: FilePlace,
    out: &mut Vec<Action>,
) -> bool {
    let (Some(group), Some(lease)) = (host.group_at(place), host.lease()) else { return false };
    let (id, candidate) = (group.id, group.candidate(gate.problem().is_none()));
    // Another holder has the lease or is about to get it. A host without a gate never gets it.
    let is_for_others =
        lease.is_settled() && (lease.holder(now, place).is_some() || gate.has_failed());
    let verdict = host.with_lease(out, |lease, out| lease.decide(now, place, candidate, out));
    let is_won = verdict.flatten() == Some(Verdict::Won);
    if is_won || is_for_others {
        host.with_group(id, out, |group, out| group.begin_lease(now, is_won, out));
    }
    is_won || is_for_others
}
