//! Some host must serve whenever one is able to, not only after everything is repaired.

use std::collections::BTreeSet;

use vipd_data::event::Event;
use vipd_data::status::Role;
use vipd_formats::types::Priority;

use super::excuses::Excuse;
use super::host::Arrival;
use super::plan::{MS, Real};
use super::scenes::wait_for_holders;
use super::world::World;

/// How often the service is checked.
const CHECK_INTERVAL: Real = 10 * MS;
/// How long no host may serve with the default term, although one is able to. The longest wait is
/// for the votes of a holder that failed during a planned restart.
const MAX_UNSERVED: Real = 2200 * MS;
/// A holder that has been refused an added address asks again within this time.
const RETRY_FOR_ADDED: Real = 400 * MS;
/// A node preempts only when it has heard the holder for this long.
pub(super) const READY_AFTER: Real = 3500 * MS;

/// For each group, how long no host has served although one was able to, minus the time in which a
/// host served.
#[derive(Debug, Default)]
pub(crate) struct Unserved {
    checked_at: Real,
    groups: [Real; 4],
    /// The same while a majority was connected, whatever else stood in the way.
    connected: [Real; 4],
}

impl World {
    /// Demands service: whenever a majority of the voters vote and reach each other, and one of
    /// them is able to serve, some host must do so within `MAX_UNSERVED`.
    pub(crate) fn watch_service(&mut self) {
        let gap = self.now.saturating_sub(self.unserved.checked_at);
        if gap < CHECK_INTERVAL {
            return;
        }
        self.unserved.checked_at = self.now;
        for group in 0..self.files[self.latest()].config.groups.len().min(4) {
            let limit = self.unserved_limit(group);
            let is_held = !self.holders(group).is_empty();
            let is_connected = !is_held
                && self.has_majority(|host| self.runs(host), |host| self.has_working_link(host));
            let excuse = if is_connected { self.excuse_for(group) } else { None };
            let count = |time: &mut Real, counts: bool| {
                *time = if is_held {
                    time.saturating_sub(gap)
                } else if counts {
                    *time + gap
                } else {
                    0
                };
                *time > limit
            };
            if count(&mut self.unserved.groups[group], is_connected && excuse.is_none()) {
                return self.fail(format!(
                    "service: no host serves group {group}, although one is able to"
                ));
            }
            if count(&mut self.unserved.connected[group], is_connected) {
                self.oracle.excuses.extend(excuse);
            }
        }
    }

    /// Why a connected majority need not serve a group.
    fn excuse_for(&self, group: usize) -> Option<Excuse> {
        let net = &self.net;
        let is_bad = net.loss > 5 || net.slow.1 > 10 * MS || self.shape.load > 5 * MS;
        let is_trusted = |a: usize| {
            self.votes(a)
                && !self.hosts[a].gates_stuck
                && (0..self.hosts.len()).all(|b| self.hear_each_other(a, b))
        };
        if is_bad || self.kernel_fails > 0 || self.hosts.iter().any(|h| h.is_duplicate) {
            Some(Excuse::BadConditions)
        } else if self.shape.strict > 0 && !(0..self.hosts.len()).all(is_trusted) {
            Some(Excuse::AwaitsFencing)
        } else if self.has_majority(|host| self.votes(host), |host| self.can_serve(host, group)) {
            None
        } else {
            Some(Excuse::DaemonsDecline)
        }
    }

    fn unserved_limit(&self, group: usize) -> Real {
        let config = &self.files[self.latest()].config.groups[group];
        let serves_part = self.hosts.iter().any(|host| {
            host.is_open(self.now, &config.name)
                && config.addresses.iter().any(|address| host.serves(self.now, address.ip))
        });

        let retry = if serves_part { RETRY_FOR_ADDED } else { 0 };
        (MAX_UNSERVED + retry) * (self.vote() / MS).max(240) / 240
    }

    fn runs(&self, host: usize) -> bool {
        let this = &self.hosts[host];
        this.daemon.is_some()
            && this.paused_since.is_none()
            && !this.is_frozen(self.now)
            && this.pending_actions.is_empty()
    }

    fn has_working_link(&self, host: usize) -> bool {
        self.hosts[host].node().is_some() && self.hosts[host].carrier
    }

    /// Whether a majority of hosts that `count` hear each other, and one of them `is_able`.
    fn has_majority(
        &self,
        counts: impl Fn(usize) -> bool,
        is_able: impl Fn(usize) -> bool,
    ) -> bool {
        let config = &self.files[self.latest()].config;
        let voters: Vec<usize> = (0..self.hosts.len()).filter(|h| counts(*h)).collect();
        let hears: Vec<u32> = voters
            .iter()
            .map(|a| {
                let both = voters.iter().enumerate().filter(|(_, b)| self.hear_each_other(*a, **b));
                both.fold(0, |all, (place, _)| all | 1 << place)
            })
            .collect();
        let majority = u32::try_from(config.majority()).unwrap();
        (0..1_u32 << voters.len()).any(|set| {
            let mut members = (0..voters.len()).filter(|place| set & 1 << place != 0);
            set.count_ones() >= majority
                && members.clone().all(|place| hears[place] & set == set)
                && members.any(|place| is_able(voters[place]))
        })
    }

    /// Whether a voter runs with the latest file and votes.
    fn votes(&self, host: usize) -> bool {
        let this = &self.hosts[host];
        let head = this.daemon.as_ref().and_then(|d| d.head(this.local(self.now)));
        let file = &self.files[self.latest()].config;
        let named: BTreeSet<_> = file.voters().map(|voter| voter.id()).collect();
        let record = this.daemon.as_ref().and_then(|daemon| daemon.record());
        let is_latest = record.is_some_and(|record| {
            let voters: BTreeSet<_> = record.voters.iter().map(|voter| voter.name).collect();
            record.next.is_empty() && voters == named
        });
        self.runs(host) && is_latest && head.is_some_and(|head| head.votes)
    }

    fn hear_each_other(&self, a: usize, b: usize) -> bool {
        let session = |a: usize, b: usize| {
            let to = self.hosts[a].sessions[self.hosts[b].voter];
            to.is_some_and(|s| (s.host, s.incarnation) == (b, self.hosts[b].incarnation))
        };
        let carried = self.hosts[a].carrier && self.hosts[b].carrier;
        let path = |path: usize| {
            let is_there = if path == 0 { carried } else { self.shape.two_paths };
            is_there && !self.net.cut[path][a][b] && !self.net.cut[path][b][a]
        };
        a == b || (session(a, b) && session(b, a) && (path(0) || path(1)))
    }

    /// Whether a host reports that it is able to serve a group.
    fn can_serve(&self, host: usize, group: usize) -> bool {
        let this = &self.hosts[host];
        let Some(node) = this.node() else { return false };
        let status = node.status(this.local(self.now));
        let name = &self.files[self.latest()].config.groups[group].name;
        status.groups.iter().any(|g| {
            let fit = g.effective_priority > Priority::LEAST;
            g.name == *name && fit && matches!(g.role, Role::Backup | Role::Active)
        })
    }

    /// Waits until the preferred node holds the group.
    fn preferred_holds(&mut self) -> bool {
        wait_for_holders(self);
        self.run_until(3000 * MS + READY_AFTER, |w| w.holder() == Some(0))
    }
}

/// The preferred node comes back, but reaches too few voters to win.
pub(crate) fn cannot_win(world: &mut World) {
    if !world.preferred_holds() {
        return world.fail("the preferred node does not hold the group");
    }
    // After a boot, it would not even be a candidate.
    world.kill(0);
    world.run(1000 * MS);
    let reaches = world.random.between(1, world.hosts.len() as u64 - 1);
    let one_way = world.random.chance(50);
    for other in (1..world.hosts.len()).filter(|other| *other as u64 != reaches) {
        for path in &mut world.net.cut {
            path[other][0] = true;
            path[0][other] = !one_way;
        }
    }
    let opened = world.oracle.opened;
    world.schedule(0, 0, Arrival::Start);
    world.run(4000 * MS);
    if world.oracle.opened != opened {
        world.fail("service: the group was handed to a node that cannot win it");
    }
}

/// The preferred node comes back and takes the group over without a gap.
pub(crate) fn preferred_returns(world: &mut World) {
    if !world.preferred_holds() {
        return world.fail("the preferred node does not hold the group");
    }
    if world.random.chance(50) {
        world.power_off(0);
        world.schedule(0, 700 * MS, Arrival::PowerOn);
    } else {
        world.deliver(0, Event::Stop);
        world.schedule(0, 700 * MS, Arrival::Start);
    }
    world.run(690 * MS);
    if !world.run_until(3000 * MS + READY_AFTER, |w| w.holder().is_none()) {
        return world.fail("the preferred node does not take over");
    }
    let since = world.now;
    if !world.run_until(20 * MS, |w| w.holder() == Some(0)) {
        let gap = (world.now - since) / MS;
        world.fail(format!(
            "service: no host serves for {gap} ms when the preferred node takes over"
        ));
    }
}
