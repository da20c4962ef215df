//! The power of the hosts: outlets, and the fence agents that switch them. An agent takes time, and
//! may fail or do nothing. It reports the state that it finds at its end.

use std::time::Duration;

use vipd_data::event::fencing::FenceReason;
use vipd_data::event::{Event, FenceEvent, Power};
use vipd_formats::config::{Device, FenceAction, Fencing};
use vipd_formats::types::{DeviceIx, VoterIx};
use vipd_formats::wire::peer::power::Wanted;

use super::host::Arrival;
use super::plan::{MS, Mutant, Real, Shape, nanos};
use super::world::World;

/// The time after which a watchdog resets its host.
pub(crate) const WATCHDOG: Duration = Duration::from_secs(1);

/// How a fence device behaves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Mode {
    #[default]
    Works,
    Slow,
    /// Reports an error, and sometimes switches nevertheless.
    Fails,
    Hangs,
    /// Accepts the order and does nothing.
    Stuck,
}

/// An outlet that a fence device switches.
#[derive(Clone, Debug)]
pub(crate) struct Outlet {
    pub(crate) level: u8,
    pub(crate) on: bool,
    pub(crate) mode: Mode,
    /// For each host, whether it cannot reach the device.
    pub(crate) unreachable: Vec<bool>,
    /// The host and the run of its daemon that switched it off last.
    off_by: Option<(usize, u32)>,
}

/// A running fence agent.
#[derive(Clone, Copy, Debug)]
struct Agent {
    by: usize,
    incarnation: u32,
    voter: usize,
    power: Power,
    since: Real,
    until: Real,
}

/// The power supply of all hosts.
#[derive(Debug, Default)]
pub(crate) struct Grid {
    /// For each voter.
    pub(crate) outlets: Vec<Vec<Outlet>>,
    agents: Vec<Agent>,
    /// How often each run of a host has fenced each voter.
    begun: std::collections::BTreeMap<(usize, u32, usize), u32>,
    /// Datagrams may arrive very late, so a host may seem alive after it has failed.
    pub(crate) late: bool,
    /// In this scene, two hosts must never fence the same node at the same time.
    pub(crate) one_at_a_time: bool,
    /// In this scene, the host that fences stays in contact with the majority.
    pub(crate) has_steady_fencer: bool,
    /// The range of the time in ms that a working device takes.
    pub(crate) slow: Option<(u64, u64)>,
    /// The time that a device takes to tell whether its host has power, if that is long.
    pub(crate) slow_answer: Option<Real>,
    /// How often a host reset itself.
    pub(crate) resets: u64,
    pub(crate) count: FenceCount,
}

/// What happened, printed for long runs.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FenceCount {
    pub(crate) begun: u64,
    pub(crate) off: u64,
    pub(crate) failed: u64,
    pub(crate) ordered: u64,
    pub(crate) confirmed: u64,
    pub(crate) at_once: u64,
    pub(crate) paused: u64,
    pub(crate) gates_stuck: u64,
    pub(crate) left: u64,
}

impl FenceCount {
    pub(crate) fn join(&mut self, of: &Self) {
        self.begun += of.begun;
        self.off += of.off;
        self.failed += of.failed;
        self.ordered += of.ordered;
        self.confirmed += of.confirmed;
        self.at_once += of.at_once;
        self.paused += of.paused;
        self.gates_stuck += of.gates_stuck;
        self.left += of.left;
    }
}

/// The fence devices of a node.
pub(crate) fn devices(levels: &[u8]) -> Vec<Device> {
    let of = |level: &u8| Device { level: *level, attempts: 1, ..Device::of("fence_sim") };
    levels.iter().map(of).collect()
}

/// The settings for fencing.
pub(crate) fn fencing(shape: &Shape) -> Fencing {
    Fencing {
        action: if shape.stays_off { FenceAction::Off } else { FenceAction::Reboot },
        wait: Duration::from_millis(200),
        head_start: Duration::from_millis(500),
        startup_wait: Duration::from_millis(shape.startup),
        limit: shape.limit,
        check: None,
        ..Fencing::default()
    }
}

impl World {
    pub(crate) fn build_grid(&mut self) {
        let (nodes, hosts) = (self.shape.nodes, self.names.len());
        let outlet = |level: &u8| Outlet {
            level: *level,
            on: true,
            mode: Mode::Works,
            unreachable: vec![false; hosts],
            off_by: None,
        };
        let all = |voter| if voter < nodes { &self.shape.levels[..] } else { &[] };
        self.grid.outlets = (0..hosts).map(|v| all(v).iter().map(outlet).collect()).collect();
    }

    /// Whether a host has power. It needs one outlet of each level that is on.
    pub(crate) fn has_power(&self, host: usize) -> bool {
        let outlets = self.grid.outlets.get(self.hosts[host].voter).map_or(&[][..], |o| o);
        outlets.iter().all(|o| o.on || outlets.iter().any(|p| p.level == o.level && p.on))
    }

    /// Whether a fence agent is working on a voter.
    pub(crate) fn is_being_fenced(&self, voter: usize) -> bool {
        self.grid.agents.iter().any(|a| {
            a.voter == voter && self.now < a.until && self.hosts[a.by].incarnation == a.incarnation
        })
    }

    /// A host has begun to serve. Votes that were under way when an agent started do not count.
    pub(crate) fn check_keeps_power(&mut self, host: usize) {
        let voter = self.hosts[host].voter;
        let is_doomed = self.grid.agents.iter().any(|agent| {
            let runs = (agent.since + 20 * MS..agent.until).contains(&self.now);
            agent.voter == voter && agent.power == Power::Off && runs
        });
        if is_doomed && self.grid.has_steady_fencer {
            let name = self.names[voter].clone();
            self.fail(format!(
                "serves-with-power: {name} begins to serve while its power is being cut"
            ));
        }
    }

    pub(crate) fn fencing_host(&self) -> Option<usize> {
        self.grid.agents.iter().find(|a| self.now < a.until).map(|a| a.by)
    }

    /// Starts a fence agent.
    pub(crate) fn agent(
        &mut self,
        host: usize,
        run: u64,
        (node, device): (VoterIx, DeviceIx),
        (power, check_gateway): (Power, bool),
    ) {
        let Some(voter) = self.voter_of(host, node) else { return };
        let outlet = &self.grid.outlets[voter][device.index()];
        let mode = if outlet.unreachable[host] { Mode::Hangs } else { outlet.mode };
        if power == Power::Query {
            let answers = matches!(mode, Mode::Works | Mode::Slow | Mode::Stuck);
            let is_off = !self.hosts[voter].powered && self.mutant != Mutant::NoPowerReport;
            let off = answers && (is_off || self.mutant == Mutant::FalseFenceReport);
            let on = answers && !off;
            let took = self.grid.slow_answer.unwrap_or(self.random.between(1, 40) * MS);
            return self.later(
                host,
                took,
                Event::Fence(FenceEvent::PowerReported { run, off, on }),
            );
        }
        if power == Power::Off
            && check_gateway
            && self.hosts[host].gateway_lost
            && self.mutant != Mutant::IgnoreGateway
        {
            let text = "the gateway does not answer".into();
            return self.later(host, 20 * MS, Event::Fence(FenceEvent::CutOff { run, text }));
        }
        if power == Power::Off {
            self.check_fencing(host, voter);
        }
        let (from, to) = self.grid.slow.unwrap_or((1, 40));
        let took = match mode {
            Mode::Works => self.random.between(from, to),
            Mode::Slow => self.random.between(100, 2000),
            Mode::Fails => self.random.between(5, 50),
            Mode::Hangs => self.random.between(300, 3000),
            Mode::Stuck => self.random.between(50, 500),
        } * MS;
        let name = self.names[voter].clone();
        self.note(host, || {
            format!("starts fence agent {run}: {power:?} with device {device:?} of {name}, {mode:?}, {} ms", took / MS)
        });
        let does = match mode {
            Mode::Works | Mode::Slow => {
                self.mutant != Mutant::FalseFenceReport || power == Power::On
            }
            Mode::Fails => self.random.chance(30),
            Mode::Hangs | Mode::Stuck => false,
        };
        let incarnation = self.hosts[host].incarnation;
        if does {
            let at = self.random.draw(took);
            let on = power == Power::On;
            self.schedule(voter, at, Arrival::Outlet { device, on, by: host, incarnation });
        }
        self.grid.agents.retain(|a| a.until > self.now);
        self.grid.agents.push(Agent {
            by: host,
            incarnation,
            voter,
            power,
            since: self.now,
            until: self.now + took,
        });
        let reports_after = if self.mutant == Mutant::AgentOutlivesRun { MS } else { took };
        self.schedule(host, reports_after, Arrival::Agent { run, voter, device, power, mode });
    }

    /// An outlet is switched. An agent ends with its daemon, but a slow device still carries out
    /// its order.
    pub(crate) fn switched(&mut self, host: usize, device: DeviceIx, on: bool, by: (usize, u32)) {
        if self.hosts[by.0].incarnation != by.1 && self.grid.slow.is_none() {
            return;
        }
        let outlet = &mut self.grid.outlets[host][device.index()];
        outlet.on = on;
        if !on {
            outlet.off_by = Some(by);
        }
        self.note(host, || format!("outlet {device:?} is now on: {on}"));
        if !self.has_power(host) {
            if self.hosts[host].powered {
                self.grid.count.off += 1;
                self.power_off(host);
            }
        } else if !self.hosts[host].powered {
            let boot = self.random.between(20, 300) * MS;
            self.schedule(host, boot, Arrival::PowerOn);
        }
    }

    /// The result that a fence agent reports.
    pub(crate) fn agent_done(&mut self, what: Arrival) -> Arrival {
        let Arrival::Agent { run, voter, device, power, mode } = what else { return what };
        let outlet = &self.grid.outlets[voter][device.index()];
        // One of several devices of a level says nothing about the host, which may have power from
        // the others.
        let alone =
            self.grid.outlets[voter].iter().filter(|o| o.level == outlet.level).count() == 1;
        let is_off = !(outlet.on || alone && self.hosts[voter].powered);
        let seen = match power {
            Power::Off => is_off || self.mutant == Mutant::FalseFenceReport,
            Power::On | Power::Query => outlet.on,
        };
        let result = match mode {
            Mode::Works | Mode::Slow if seen => Ok(true),
            Mode::Works | Mode::Slow | Mode::Stuck => {
                Err(("the state is not the requested one".into(), true))
            }
            Mode::Fails => Err(("access denied".into(), false)),
            Mode::Hangs => Err(("no answer".into(), true)),
        };
        if result.is_err() {
            self.grid.count.failed += 1;
        }
        Arrival::Event(Event::Fence(FenceEvent::DeviceFinished { run, result }))
    }

    /// The rules that fencing must never violate.
    fn check_fencing(&mut self, host: usize, voter: usize) {
        self.oracle.checks += 1;
        let (now, incarnation) = (self.hosts[host].local(self.now), self.hosts[host].incarnation);
        let Some(node) = self.hosts[host].node() else { return };
        let config = std::sync::Arc::clone(node.config());
        let status = node.status(now);
        let (by, whom) = (self.hosts[host].name.clone(), self.names[voter].clone());
        let Some(of) = status.fencing.iter().find(|f| f.node == whom) else {
            return self.fail(format!(
                "fence-with-reason: {by} uses a fence device of {whom} without a fence operation"
            ));
        };
        let others = self.grid.agents.iter().filter(|a| {
            a.voter == voter
                && a.by != host
                && self.now < a.until
                && self.hosts[a.by].incarnation == a.incarnation
        });
        if others.count() > 0 {
            self.grid.count.at_once += 1;
            if self.grid.one_at_a_time {
                return self.fail(format!("one-fencer: two hosts fence {whom} at the same time"));
            }
        }
        if of.why == Some(FenceReason::Ordered) || of.since != Some(now) {
            return;
        }
        self.grid.count.begun += 1;
        let begun = self.grid.begun.entry((host, incarnation, voter)).or_default();
        *begun += 1;
        let begun = *begun;
        if begun > config.fencing.limit {
            return self.fail(format!("fence-limit: {by} has fenced {whom} {begun} times"));
        }
        let voters = config.voters().count();
        let pair = voters == 2;
        let recently = |s: &super::host::Session| self.now < s.heard + 1000 * MS + self.vote();
        let heard = self.hosts[host].sessions.iter().flatten().filter(|s| recently(s)).count() + 1;
        if !pair && heard < config.majority() {
            return self.fail(format!(
                "fence-with-majority: {by} fences {whom} although it hears only {heard} of {voters} voters"
            ));
        }
        let last_heard = &self.hosts[host].last_heard;
        let waited = now >= status.started + config.fencing.startup_wait;
        let in_this_boot = pair && self.hosts[host].heard_in_this_boot.contains(&voter);
        if !last_heard.contains_key(&voter) && !in_this_boot && (pair || !waited) {
            return self.fail(format!("startup-wait: {by} fences {whom} soon after its start"));
        }
        let fresh = self.hosts[voter].since + 3_500 * MS > self.now;
        let well = self.hosts[voter].powered && self.gone != Some(voter) && !fresh;
        if of.why == Some(FenceReason::Lost) && self.is_repaired && well {
            return self.fail(format!("spare-repaired: {by} fences the healthy host {whom}"));
        }
        // The times of a new file count only when the record has them.
        let in_force = self.hosts[host].records[0].as_ref().map(|record| record.times.renew);
        let alive = 6 * nanos(in_force.unwrap_or(config.lease.renew));
        let last = self.hosts[host].last_heard.get(&voter).copied().unwrap_or(0);
        let clear = !self.grid.late;
        if of.why == Some(FenceReason::Lost) && clear && self.now < last + alive / 10 * 9 {
            self.fail(format!("fence-only-silent: {by} fences {whom} although it hears it"));
        }
    }

    /// Somebody presses the power button of a host, and switches on its outlets.
    ///
    /// If the host has several outlets for one level, the outlets of a running host stay as they
    /// are. Switching the first one on before the second one is off would falsify the proof.
    pub(crate) fn press_power_button(&mut self, host: usize) {
        let levels = &self.shape.levels;
        let several = levels.iter().any(|l| levels.iter().filter(|m| *m == l).nth(1).is_some());
        if several && self.hosts[host].powered {
            return;
        }
        for outlet in &mut self.grid.outlets[host] {
            outlet.on = true;
        }
        if !self.hosts[host].powered {
            self.note(host, || "somebody presses its power button".to_owned());
            self.power_on(host);
        }
    }

    pub(crate) fn repair_devices(&mut self) {
        let hosts = self.hosts.len();
        for outlet in self.grid.outlets.iter_mut().flatten() {
            outlet.mode = Mode::Works;
            outlet.unreachable = vec![false; hosts];
        }
    }

    /// An operator confirms that a host is off. The host must be off, and the node that gets the
    /// command must be running.
    pub(crate) fn confirm(&mut self, to: usize, host: usize) -> bool {
        let listens = self.hosts[to].daemon.is_some()
            && self.hosts[to].paused_since.is_none()
            && !self.hosts[to].is_frozen(self.now)
            && self.hosts[to].pending_actions.is_empty();
        let Some(ix) = self.ix_of(to, self.hosts[host].voter) else { return false };
        let refused = self.hosts[host].powered && self.mutant != Mutant::ConfirmRunningHost;
        if !listens || refused || to == host || host >= self.shape.nodes {
            return false;
        }
        self.grid.count.confirmed += 1;
        self.deliver(to, Event::Fence(FenceEvent::Confirm(ix)));
        true
    }

    pub(crate) fn order_fence(&mut self, to: usize, host: usize) {
        if host >= self.shape.nodes {
            return;
        }
        if let Some(ix) = self.ix_of(to, self.hosts[host].voter) {
            self.grid.count.ordered += 1;
            self.later(to, 0, Event::Fence(FenceEvent::Order(ix)));
        }
    }

    /// The gates of a host no longer close. The host is disconnected meanwhile.
    pub(crate) fn break_gates(&mut self, host: usize) {
        self.note(host, || "its gates do not close".to_owned());
        self.isolate(host);
        self.grid.count.gates_stuck += 1;
        self.hosts[host].gates_stuck = true;
    }

    /// Every gate works again.
    pub(crate) fn repair_gates(&mut self) {
        for host in &mut self.hosts {
            host.gates_stuck = false;
            for group in std::mem::take(&mut host.stuck_gates) {
                host.gates.remove(&group);
            }
        }
    }

    /// After the repair, running fence operations must end. Every host that was powered off must be
    /// on again, unless it is meant to stay off.
    pub(crate) fn check_power(&mut self) {
        let idle = |w: &World| {
            let all = (0..w.names.len()).filter(|h| !w.is_out(*h));
            w.fencing_host().is_none() && all.clone().all(|h| w.hosts[h].powered)
        };
        if self.run_until(12_000 * MS, idle) || self.has_failed() {
            return;
        }
        for host in 0..self.names.len() {
            if self.hosts[host].powered || self.is_out(host) {
                continue;
            }
            let by = self.grid.outlets[host].iter().filter(|o| !o.on).find_map(|o| o.off_by);
            let alive =
                by.is_some_and(|(by, incarnation)| self.hosts[by].incarnation == incarnation);
            let mut goals = self.hosts.iter().flat_map(|other| &other.stored.power);
            let is_confirmed =
                goals.any(|of| of.node == self.names[host] && of.goal.wanted == Wanted::Off);
            if alive && !self.shape.stays_off && !is_confirmed {
                let name = self.names[host].clone();
                return self.fail(format!("power-returns: {name} was powered off and stays off"));
            }
            self.grid.count.left += 1;
            self.press_power_button(host);
        }
    }
}
