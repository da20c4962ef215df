//! Faults, and how they are repaired.

use std::sync::Arc;
use std::time::Duration;

use vipd_data::event::{Event, FenceEvent};
use vipd_formats::config::Config;
use vipd_formats::types::{GateId, GroupId, VoterIx};
use vipd_sim::host::{Proxy, Stored, proxy_crash};

use super::excuses::Excuse;
use super::host::{Arrival, Machine};
use super::plan::{MS, Mutant, Real, US, nanos, successor};
use super::served::READY_AFTER;
use super::world::{Net, World};

/// The number of kinds of fault in [`World::fault`].
pub(crate) const KINDS: usize = 21;

impl World {
    /// Injects a random fault, and returns its kind.
    pub(crate) fn fault(&mut self) -> usize {
        let kind = self.random.below(KINDS);
        let host = self.random.below(self.hosts.len());
        self.count.faults += 1;
        match kind {
            0 => self.crash(host, true),
            1 => self.crash(host, false),
            2 => self.hand_over_to_next_run(host),
            3 => {
                self.note(host, || "gets the order to stop".to_owned());
                self.later(host, 0, Event::Stop);
                let back = self.random.between(100, 800) * MS;
                self.schedule(host, back, Arrival::Start);
            }
            4 => {
                self.power_off(host);
                let back = self.random.between(60, 1200) * MS;
                self.schedule(host, back, Arrival::PowerOn);
            }
            5 => {
                let long = self.random.between(1, 900) * MS;
                self.freeze(host, long);
            }
            6 => {
                let long = self.random.between(1, 900) * MS;
                let after = self.random.below(4);
                self.hosts[host].freeze_in_step = Some((after, long));
            }
            7 => self.isolate(host),
            8 => self.cut_one_way(host),
            9 => self.split_network(),
            10 | 11 => self.heal(),
            12 => self.bad_network(),
            13 => {
                let up = !self.hosts[host].carrier;
                self.carrier(host, up);
            }
            14 => self.new_file(),
            15 => self.order_move(host),
            16 => self.break_proxy_or_kernel(host),
            17 => self.lose_gate(host),
            18 => self.correct_clock(host),
            19 => self.toggle_disk_full(host),
            _ => self.delete_address(host),
        }
        kind
    }

    /// Makes the holder of the first group lose it, in one of five ways. It is back after `away`.
    pub(crate) fn unseat(&mut self, holder: usize, away: Real) {
        match self.random.draw(5) {
            0 => self.power_off(holder),
            1 => self.kill(holder),
            2 => self.freeze(holder, away),
            3 => self.deliver(holder, Event::Stop),
            _ => {
                let to = self.ix_of(holder, (holder + 1) % self.shape.nodes).unwrap();
                self.deliver(holder, Event::Move("g0".into(), to));
            }
        }
        self.schedule(holder, away, Arrival::PowerOn);
        self.schedule(holder, away, Arrival::Start);
    }

    /// Kills the daemon, and starts it again soon or later.
    pub(crate) fn crash(&mut self, host: usize, remembers: bool) {
        if self.hosts[host].daemon.is_none() {
            return;
        }
        self.kill(host);
        self.note(host, || {
            format!("is killed{}", if remembers { "" } else { ", its votes are lost" })
        });
        if !remembers {
            self.hosts[host].stored.votes = None;
            self.oracle.votes_lost(host);
        }
        let soon = self.random.between(1, 20) * MS;
        let back = if self.random.chance(60) { soon } else { self.random.between(20, 600) * MS };
        self.schedule(host, back, Arrival::Start);
    }

    fn hand_over_to_next_run(&mut self, host: usize) {
        self.note(host, || "gets the order to restart".to_owned());
        self.later(host, 0, Event::Restart);
        let soon = self.random.between(1, 50) * MS;
        // Sometimes the next run starts late, or too late.
        let back = if self.random.chance(70) { soon } else { self.random.between(50, 2500) * MS };
        self.schedule(host, back, Arrival::Start);
    }

    /// The daemon does not run for this long. Everything that arrives meanwhile is queued.
    pub(crate) fn freeze(&mut self, host: usize, long: Real) {
        if self.hosts[host].daemon.is_none() || self.hosts[host].is_frozen(self.now) {
            return;
        }
        self.note(host, || format!("is frozen for {} ms", long / MS));
        self.hosts[host].frozen_until = self.now + long;
        self.hosts[host].frozen_since = self.now;
        self.plan_wake(host);
    }

    /// The whole machine stops, including its clock.
    pub(crate) fn pause(&mut self, host: usize) {
        if !self.hosts[host].powered || self.hosts[host].paused_since.is_some() {
            return;
        }
        self.note(host, || "stops, and its clock".to_owned());
        self.grid.count.paused += 1;
        self.hosts[host].paused_since = Some(self.now);
        self.plan_wake(host);
    }

    pub(crate) fn resume(&mut self, host: usize) {
        let Some(since) = self.hosts[host].paused_since.take() else { return };
        let now = self.now;
        self.note(host, || "runs again".to_owned());
        self.hosts[host].clock.stood_still(since, now);
        self.hosts[host].boot.stood_still(since, now);
        // Check now what passed the gate before any program ran there again.
        self.check_all(host);
        self.hosts[host].frozen_until = self.hosts[host].frozen_until.max(now + 50 * US);
        self.plan_wake(host);
    }

    // ---- the network ----

    pub(crate) fn isolate(&mut self, host: usize) {
        self.note(host, || "is disconnected".to_owned());
        for other in (0..self.hosts.len()).filter(|o| *o != host) {
            self.cut(host, other);
            self.cut(other, host);
        }
    }

    pub(crate) fn cut(&mut self, from: usize, to: usize) {
        for path in &mut self.net.cut {
            path[from][to] = true;
        }
    }

    fn cut_one_way(&mut self, host: usize) {
        let (other, path) = (self.random.below(self.hosts.len()), self.random.below(2));
        self.note(host, || format!("cannot reach {other} on path {path}"));
        self.net.cut[path][host][other] = true;
        if !self.shape.two_paths {
            self.net.cut[0][host][other] = true;
        }
    }

    /// The network splits into two parts.
    fn split_network(&mut self) {
        let side: Vec<bool> = (0..self.hosts.len()).map(|_| self.random.chance(50)).collect();
        self.note(usize::MAX, || format!("the network splits: {side:?}"));
        for from in 0..side.len() {
            for to in 0..side.len() {
                if side[from] != side[to] {
                    self.cut(from, to);
                }
            }
        }
    }

    pub(crate) fn heal(&mut self) {
        self.note(usize::MAX, || "the network is repaired".to_owned());
        self.net = Net::default();
        self.repair_gates();
    }

    fn bad_network(&mut self) {
        self.grid.late = true;
        self.net.loss = self.random.draw(50);
        self.net.twice = self.random.draw(20);
        let slow = self.random.pick(&[1, 10, 60, 300, 3000]);
        self.net.slow = (self.random.draw(50), slow * MS);
        let net = (self.net.loss, self.net.twice, self.net.slow);
        self.note(usize::MAX, || format!("the network is bad: {net:?}"));
    }

    fn carrier(&mut self, host: usize, up: bool) {
        self.note(host, || format!("carrier: {up}"));
        self.hosts[host].carrier = up;
        let delay = self.random.draw(500 * US);
        self.schedule(host, delay, Arrival::Link);
    }

    // ---- operators ----

    /// Rolls out another file, host by host, perhaps not to every host.
    fn new_file(&mut self) {
        if self.files.len() > 4 {
            return;
        }
        let old = Arc::clone(&self.files[self.latest()].config);
        let mut config = successor(&old, &mut self.random);
        super::affinity::set_affinity(&mut config, self.shape.affinity);
        self.roll_out(config, 85);
    }

    /// Rolls out a file to about `percent` of the hosts, one by one.
    pub(crate) fn roll_out(&mut self, config: Config, percent: u64) {
        let new = self.write_file(config);
        let mut at = 0;
        for host in 0..self.hosts.len() {
            if self.random.chance(percent) {
                at += self.random.draw(150 * MS);
                self.roll_out_to(host, new, at);
            }
        }
    }

    pub(crate) fn roll_out_to(&mut self, host: usize, file: usize, at: Real) {
        if self.hosts[host].member(&self.files[file].config).is_some() {
            self.schedule(host, at, Arrival::Reload(file));
        }
    }

    pub(crate) fn order_move(&mut self, host: usize) {
        let config = &self.files[self.latest()].config;
        let group = self.random.below(config.groups.len());
        let name = config.groups[group].name.clone();
        let to = VoterIx(u8::try_from(self.random.below(config.nodes.len())).unwrap());
        self.note(host, || format!("gets the order to move {name} to {}", to.0));
        self.later(host, 0, Event::Move(name.into(), to));
    }

    // ---- hosts ----

    fn break_proxy_or_kernel(&mut self, host: usize) {
        if self.shape.proxy && self.random.chance(50) {
            let broken = self.hosts[host].proxy == Proxy::Runs;
            self.hosts[host].proxy = if broken { Proxy::Crashes } else { Proxy::Runs };
            self.note(host, || format!("its proxy is broken: {broken}"));
            if broken {
                self.later(host, 0, Event::Proxy(GroupId(0), proxy_crash()));
            }
        } else {
            let refuses_addresses = !self.hosts[host].refuses_addresses;
            self.hosts[host].refuses_addresses = refuses_addresses;
            self.note(host, || format!("its kernel refuses addresses: {refuses_addresses}"));
        }
    }

    /// Starts a second machine with the same name and key, from the same image.
    pub(crate) fn start_duplicate(&mut self, host: usize) {
        if self.hosts.iter().any(|h| h.is_duplicate) {
            return;
        }
        let of = &self.hosts[host];
        let gate = match self.mutant {
            Mutant::SameGateId => of.gate,
            _ => GateId(of.gate.0 + 500_000),
        };
        let (name, voter, file, stored) = (of.name.clone(), of.voter, of.file, of.stored.clone());
        let mut duplicate = Machine::new(self.hosts.len(), name, voter, of.sessions.len());
        duplicate.gate = gate;
        duplicate.is_duplicate = true;
        duplicate.file = file;
        duplicate.stored = Stored { votes: None, ..stored };
        self.hosts.push(duplicate);
        self.oracle.add_host();
        self.note(host, || "has a duplicate".to_owned());
        self.power_on(self.hosts.len() - 1);
    }

    /// The gate is not reliable for a while.
    fn lose_gate(&mut self, host: usize) {
        let back = self.random.between(1, 500) * MS;
        self.later(host, 0, Event::Gate(Err("the gate is not attached".into())));
        self.later(host, back, Event::Gate(Ok(())));
    }

    /// The time service corrects the clock, as fast as the kernel allows.
    pub(crate) fn correct_clock(&mut self, host: usize) {
        let by = self.random.pick(&[-100_000_000, -83_000_000, 0, 83_000_000, 100_000_000]);
        self.note(host, || format!("its boot clock is wrong by {} ppm", by / 1000));
        let (now, this) = (self.now, &mut self.hosts[host]);
        this.boot.correct(now, this.clock.wrong + by);
    }

    /// Fills the disk, or frees it again.
    pub(crate) fn toggle_disk_full(&mut self, host: usize) {
        let disk_full = !self.hosts[host].disk_full;
        self.note(host, || format!("its disk is full: {disk_full}"));
        self.hosts[host].disk_full = disk_full;
    }

    fn delete_address(&mut self, host: usize) {
        let present = &self.hosts[host].addresses;
        let Some(ip) = present.iter().nth(self.random.below(present.len().max(1))).copied() else {
            return;
        };
        self.note(host, || format!("somebody deletes {ip}"));
        let report = self.hosts[host].delete_address(ip).unwrap();
        self.later(host, 100 * US, report);
    }

    // ---- repair ----

    /// Repairs everything. Every host runs and gets the latest file.
    pub(crate) fn repair(&mut self) {
        self.note(usize::MAX, || "everything is repaired".to_owned());
        self.heal();
        self.is_repaired = true;
        self.kernel_fails = 0;
        self.shape.load = self.shape.load.min(500 * US);
        self.repair_devices();
        let latest = self.latest();
        for host in 0..self.hosts.len() {
            if self.is_out(host) {
                self.power_off(host);
                continue;
            }
            self.resume(host);
            self.hosts[host].freeze_in_step = None;
            self.hosts[host].refuses_addresses = false;
            self.hosts[host].disk_full = false;
            self.hosts[host].proxy = Proxy::Runs;
            if self.hosts[host].is_frozen(self.now) {
                self.hosts[host].frozen_until = self.now;
                self.thaw(host);
            }
            self.hosts[host].since = self.now;
            self.hosts[host].file = latest;
            self.press_power_button(host);
            self.start(host);
            if self.hosts[host].daemon.is_some() {
                self.schedule(host, 0, Arrival::Reload(latest));
                self.later(host, 0, Event::Gate(Ok(())));
            }
            self.carrier(host, true);
            self.plan_wake(host);
            self.schedule(host, 1000 * MS, Arrival::OperatorChecks);
        }
    }

    /// If the borrower of this host's vote is off, an operator confirms it, on this or another host.
    pub(crate) fn confirm_borrower(&mut self, host: usize) {
        let Some(to) = self.hosts[host].stored.lent.clone() else { return };
        if self.hosts.iter().any(|other| other.name == to && other.powered) {
            return;
        }
        let config = &self.files[self.hosts[host].file].config;
        let place = config.nodes.iter().position(|node| node.name == to);
        let place = place.map_or(VoterIx::UNKNOWN, VoterIx::from_index);
        let others = self.hosts.iter().enumerate().filter(|(other, _)| *other != host);
        let mut elsewhere = others.filter_map(|(other, is)| {
            let config = is.node()?.config();
            Some((other, VoterIx::from_index(config.node_ix(&to)?)))
        });
        let elsewhere = elsewhere.next_back();
        let (on, place) = elsewhere.filter(|_| self.random.chance(50)).unwrap_or((host, place));
        self.step(on, Event::Fence(FenceEvent::Confirm(place)));
        // The message may be lost, or that host may not be in contact yet.
        self.schedule(host, 500 * MS, Arrival::OperatorChecks);
    }

    /// The hosts that serve all addresses of a group.
    pub(crate) fn holders(&self, group: usize) -> Vec<usize> {
        let config = &self.files[self.latest()].config;
        let Some(group) = config.groups.get(group) else { return Vec::new() };
        let all = |host: &usize| {
            let host = &self.hosts[*host];
            let has = |ip| host.serves(self.now, ip) && host.is_open(self.now, &group.name);
            !host.is_duplicate && group.addresses.iter().all(|a| has(a.ip))
        };
        (0..self.hosts.len()).filter(all).collect()
    }

    /// The holder of the first group.
    pub(crate) fn holder(&self) -> Option<usize> {
        self.holders(0).first().copied()
    }

    pub(crate) fn all_held(&self) -> bool {
        let groups = self.files[self.latest()].config.groups.len();
        (0..groups).all(|g| self.holders(g).len() == 1)
    }

    /// How long a vote lasts at the moment.
    pub(crate) fn vote(&self) -> Real {
        nanos(self.files[self.latest()].config.lease.vote)
    }

    /// After the repair, every group must be held within seconds, and then stay where it is.
    pub(crate) fn check_recovery(&mut self) {
        let longest = self.files.iter().map(|f| nanos(f.config.lease.vote)).max().unwrap_or(0);
        let proof = if self.shape.strict > 0 { 25_000 * MS } else { 0 };
        let limit = 8_000 * MS + 6 * longest + proof;
        let since = self.now;
        let held = if self.shape.strict > 0 {
            self.recovers_within(limit)
        } else {
            self.run_until(limit, World::all_held)
        };
        if !held {
            return self.fail(format!(
                "recovery: not every group is held {} s after the repair",
                limit / MS / 1000
            ));
        }
        self.oracle.slowest = self.oracle.slowest.max(self.now - since);
        if self.shape.strict > 0 {
            self.check_power();
        }
        // A fence operation of an earlier fault may be tried again. Then the host's group moves
        // once more.
        for _ in 0..20 {
            let cut = self.grid.count.off;
            self.check_stays(longest);
            if self.grid.count.off == cut || self.has_failed() {
                break;
            }
            self.check_power();
        }
        self.check_preferred();
    }

    /// In a healthy network no group moves, unless a host is powered off.
    fn check_stays(&mut self, longest: Real) {
        let cut = self.grid.count.off;
        // Hosts need up to two seconds to agree on new sessions. After that, better hosts take over
        // and addresses settle.
        let for_preemption = if self.shape.preempt { READY_AFTER } else { 0 };
        self.run(2 * longest + 3200 * MS + for_preemption);
        let opened = self.oracle.opened;
        let before: Vec<_> = (0..4).map(|g| self.holders(g)).collect();
        self.run(600 * MS);
        if self.has_failed() || self.grid.count.off != cut {
            return;
        }
        let after: Vec<_> = (0..4).map(|g| self.holders(g)).collect();
        if self.oracle.opened != opened || before != after {
            self.fail(format!(
                "no-needless-move: holders change in a healthy network: {before:?}, {after:?}"
            ));
        }
    }

    /// With preemption, the best healthy host must hold the group.
    fn check_preferred(&mut self) {
        if self.misplaced_group().is_some() {
            // After handovers to it have failed, a node is passed over for 1, 2, 4 and 8 s.
            self.oracle.excuses.insert(Excuse::PassedOver);
            self.run(8000 * MS);
        }
        if let Some(what) = self.misplaced_group() {
            self.fail(what);
        }
    }

    fn misplaced_group(&self) -> Option<String> {
        let config = &self.files[self.latest()].config;
        for (ix, group) in
            config.groups.iter().enumerate().filter(|(_, g)| g.preempt && g.spread.is_none())
        {
            let [holder] = self.holders(ix)[..] else { continue };
            let rank = |host: usize| {
                let this = &self.hosts[host];
                let status = this.node()?.status(this.local(self.now));
                let status = status.groups.iter().find(|g| g.name == group.name)?;
                Some(status.effective_priority)
            };
            let best = (0..self.hosts.len()).filter_map(|h| Some((rank(h)?, h))).max();
            if let (Some(held), Some((best, by))) = (rank(holder), best)
                && held < best
            {
                let names = (self.hosts[holder].name.clone(), self.hosts[by].name.clone());
                return Some(format!(
                    "preemption: {} holds {}, although {} is better",
                    names.0, group.name, names.1
                ));
            }
        }
        None
    }

    /// Another host must hold the group within this time.
    pub(crate) fn expect_successor(&mut self, of: usize, limit: Real, what: &str) -> Real {
        let since = self.now;
        let other = |w: &World| w.holder().is_some_and(|h| h != of);
        if !self.run_until(limit, other) {
            self.fail(format!("{what}: no other host holds the group within {} ms", limit / MS));
        }
        self.now - since
    }

    pub(crate) fn deliver(&mut self, host: usize, event: Event<'_>) {
        self.step(host, event);
        self.plan_wake(host);
    }

    pub(crate) fn longest_turn(&self) -> Duration {
        Duration::from_millis(10 * self.shape.nodes as u64)
    }
}
