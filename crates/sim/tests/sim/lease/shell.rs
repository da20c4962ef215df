//! Carries out the actions of a daemon in their order, and simulates the kernel.

use vipd_data::event::{Action, BootMemory, Event, Failure, ProxyOrder, Task};
use vipd_data::status::Name;
use vipd_formats::config::Lease;
use vipd_formats::types::{Family, GateId, GroupId, Instant, Priority, VoterIx};
use vipd_formats::wire::peer::{Message, Payload};
use vipd_formats::wire::vrrp::Meta;
use vipd_sim::host::{Gate, Sent, is_answered};
use vipd_sim::trace;

use super::host::Arrival;
use super::plan::{MS, Mutant, Real, US, own};
use super::world::World;

impl World {
    /// Carries out the actions of one step. With `late`, the daemon was frozen since its decision.
    pub(crate) fn run_actions(&mut self, host: usize, mut actions: Vec<Action>, late: bool) {
        let mut messages = self.hosts[host].messages(self.hosts[host].local(self.now), &actions);
        // The messages of the last step are sent before the daemon ends.
        let exit = actions.extract_if(.., |action| matches!(action, Action::Exit { .. })).last();
        if self.mutant == Mutant::ReleaseBeforeClosing {
            self.send_all(host, std::mem::take(&mut messages));
        }
        let incarnation = self.hosts[host].incarnation;
        self.hosts[host].just_opened.clear();
        for action in actions {
            self.run_action(host, action, late);
        }
        if self.hosts[host].incarnation == incarnation {
            self.send_all(host, messages);
            if let Some(exit) = exit {
                self.run_action(host, exit, late);
            }
        }
    }

    fn send_all(&mut self, host: usize, messages: Vec<(VoterIx, Message)>) {
        for (to, Message { head, mut entries }) in messages {
            if self.mutant == Mutant::HideStop {
                entries.retain(|entry| entry.payload != Payload::Stopped);
            }
            for entry in &mut entries {
                if let (Mutant::NoFirstChance, Payload::Report(report)) =
                    (self.mutant, &mut entry.payload)
                {
                    report.holds = std::time::Duration::ZERO;
                }
            }
            for entry in &entries {
                self.check_message((host, to), entry, &entries);
                if !matches!(entry.payload, Payload::Report(_)) {
                    self.note(host, || {
                        format!("to {}: {:x} {:?}", to.0, entry.list.0 >> 48, entry.payload)
                    });
                }
            }
            let message = Message { head, entries };
            trace::message(self.now, host, to, &message);
            self.post(host, to, message);
        }
    }

    fn run_action(&mut self, host: usize, action: Action, late: bool) {
        // Only the messages and the disk of a witness matter to the cluster.
        if self.hosts[host].voter < self.shape.nodes || !matches!(action, Action::Note(_)) {
            let node = self.hosts[host].node();
            trace::action(self.now, host, node, &action);
        }
        self.watch_clients(host, &action, late);
        match action {
            Action::Advertise { group, family, priority } => {
                self.advertise(host, group, family, priority, late);
            }
            Action::Announce { ip, .. } => self.check_announced(host, ip, late),
            Action::Kernel(task) => self.kernel(host, task),
            Action::Proxy(group, order) => self.proxy(host, group, order),
            Action::Gate { group, until } => self.gate(host, group, until),
            Action::GuardAddresses(_) => {
                let this = &mut self.hosts[host];
                this.apply(action);
                if self.mutant == Mutant::UncoveredAddress {
                    for group in &this.running().config().clone().groups {
                        this.guard
                            .extend(group.addresses.iter().map(|a| (a.ip, group.name.clone())));
                    }
                }
                self.check_covered(host);
                self.check_all(host);
            }
            Action::SaveVote { ref list, ref vote } => {
                self.check_vote(host, list, vote);
                let this = &mut self.hosts[host];
                let is_first = this.stored.votes.iter().all(|all| !all.contains_key(&list.id()));
                if !this.has_no_vote_file && (is_first || self.mutant != Mutant::SaveFirstVoteOnly)
                {
                    this.apply(action);
                }
            }
            Action::SaveRecord { number, state } => self.save_record(host, number, state),
            Action::SendRecord { to, message } => {
                self.note(host, || format!("to {}: {:?}", to.0, message.step));
                self.post_record(host, to, message);
            }
            Action::SaveLoan(to) => {
                // A disk takes time, and may fail.
                let stored = self.kernel_fails == 0 || !self.random.chance(10);
                let late = self.random.draw(60 * MS);
                if to.is_none() {
                    self.set_loan(host, None);
                } else {
                    self.schedule(host, late, Arrival::Lent(to.filter(|_| stored)));
                }
            }
            Action::Note(note) => self.note(host, || {
                let group = note.group.unwrap_or_default();
                format!("{group} [{}] {}", note.kind, note.text)
            }),
            Action::Exit { left } => {
                self.note(host, || "ends".to_owned());
                self.kill(host);
                if !left {
                    self.hosts[host].stored.memory = BootMemory::default();
                }
                if !left && self.shape.strict > 0 {
                    // The kernel's gate is removed, and the next run makes another one.
                    self.hosts[host].gate = GateId(self.hosts[host].gate.0 + 1000);
                    self.hosts[host].gates.clear();
                }
                if self.is_repaired {
                    self.schedule(host, 20 * MS, Arrival::Start);
                }
            }
            Action::Fence { run, node, device, power, check_gateway } => {
                self.agent(host, run, (node, device), (power, check_gateway));
            }
            Action::ResetHost { .. } if self.mutant != Mutant::NoWatchdogReset => {
                self.note(host, || "is reset".to_owned());
                self.grid.resets += 1;
                self.power_off(host);
                let boot = self.random.between(300, 600) * MS;
                self.schedule(host, boot, Arrival::PowerOn);
            }
            Action::RunAgents(calls) => self.run_agents(host, &calls),
            Action::Bgp(connection, order) => self.reach_router(host, connection, &order),
            Action::RunChecksNow(_) => self.run_check_now(host),
            action => drop(self.hosts[host].apply(action)),
        }
    }

    /// Follows what an action means for client connections, before it is carried out.
    fn watch_clients(&mut self, host: usize, action: &Action, late: bool) {
        if let Action::Note(note) = action {
            if matches!(note.kind, Name::SelfFencing | Name::Leaving) {
                self.clients.excuse(host, self.now);
            }
            return self.clients.notes.push(note.kind.clone());
        }
        let (Action::Gate { group, .. } | Action::Kernel(Task::Disconnect { group, .. })) = action
        else {
            return;
        };
        let this = &self.hosts[host];
        let Some(name) = this.node().and_then(|node| node.group_name(*group)).map(str::to_owned)
        else {
            return;
        };
        match action {
            Action::Gate { until: Some(_), .. } => self.clients.gate_opened(host, &name),
            Action::Gate { .. } => {
                if !late
                    && this.gates.contains_key(&name)
                    && !this.is_open(self.now, &name)
                    && !this.gates_stuck
                {
                    self.lease_lapsed(host, &name);
                }
            }
            _ => self.check_disconnect(host, &name),
        }
    }

    fn gate(&mut self, host: usize, group: GroupId, until: Option<Instant>) {
        let name =
            self.hosts[host].daemon.as_ref().and_then(|d| d.group_name(group)).map(str::to_owned);
        let Some(name) = name else { return };
        match until {
            None if self.hosts[host].gates_stuck => {
                self.hosts[host].stuck_gates.insert(name);
            }
            None => {
                if self.mutant != Mutant::GateIgnoresClose
                    && self.hosts[host].gates.remove(&name).is_some()
                {
                    self.note(host, || format!("closes the gate of {name}"));
                    self.oracle.shut(self.now, host, &name);
                }
            }
            Some(until) => {
                let was = self.hosts[host].is_open(self.now, &name);
                self.hosts[host].stuck_gates.remove(&name);
                let left = until.since(self.hosts[host].local(self.now));
                let left = if self.mutant == Mutant::GateFullTerm {
                    left
                } else {
                    Lease::gate_share(left)
                };
                let shuts = self.hosts[host].boot.local(self.now) + left;
                self.hosts[host].gates.insert(name.clone(), Gate { until, shuts });
                if !was {
                    self.check_keeps_power(host);
                    self.hosts[host].just_opened.insert(name.clone());
                    let local = self.hosts[host].local(self.now);
                    self.note(host, || {
                        format!("opens the gate of {name} for {:?}", until.since(local))
                    });
                }
                // A deadline that was decided before a long freeze may be over.
                if self.hosts[host].is_open(self.now, &name) {
                    self.check_gate(host, &name, until, was);
                    self.check_all(host);
                }
            }
        }
    }

    fn advertise(&mut self, host: usize, id: GroupId, family: Family, prio: Priority, late: bool) {
        self.check_advert(host, id, prio, late);
        if !self.shape.adverts {
            return;
        }
        let src = own(self.hosts[host].voter);
        for Sent { dst, bytes, .. } in self.hosts[host].adverts(id, family, prio) {
            for to in 0..self.hosts.len() {
                if to != host && self.hosts[to].node().is_some() {
                    let meta = Meta { src, dst, hops: 255 };
                    self.send_on(0, host, to, &Arrival::Advert { meta, bytes: bytes.clone() });
                }
            }
        }
    }

    fn kernel(&mut self, host: usize, task: Task) {
        if !is_answered(&task) {
            return;
        }
        let effect = 10 * US + self.random.draw(500 * US);
        let mut answer = effect + self.random.draw(1500 * US);
        let refused = self.hosts[host].refuses_addresses && matches!(task, Task::AddAddress { .. });
        let fails = self.kernel_fails > 0 && self.random.chance(self.kernel_fails);
        let result = match (refused, fails, self.random.draw(3)) {
            (true, ..) | (_, true, 0) => Err(Failure::Errno(1)),
            (_, true, 1) => {
                // The kernel does not answer in time, but carries out the request later.
                self.schedule(host, effect * 40, Arrival::Effect(task.clone()));
                Err(Failure::TimedOut)
            }
            (_, true, _) => {
                answer += self.random.draw(200 * MS);
                self.schedule(host, effect, Arrival::Effect(task.clone()));
                Ok(())
            }
            _ => {
                self.schedule(host, effect, Arrival::Effect(task.clone()));
                Ok(())
            }
        };
        self.later(host, answer, Event::Done(task, result));
    }

    /// The kernel has carried out a request. Its event and its answer are independent.
    pub(crate) fn effect(&mut self, host: usize, task: &Task) {
        if !self.hosts[host].powered {
            return;
        }
        let echo: Real = 10 * US + self.random.draw(1000 * US);
        if let Some(report) = self.hosts[host].run_task(task) {
            // Netlink keeps the order of its events.
            let at = (self.now + echo).max(self.hosts[host].last_kernel_event + 1);
            self.hosts[host].last_kernel_event = at;
            self.later(host, at - self.now, report);
            self.check_all(host);
        }
    }

    fn proxy(&mut self, host: usize, group: GroupId, order: ProxyOrder) {
        let soon = 5 * MS + self.random.draw(10 * MS);
        for (n, state) in (1..).zip(self.hosts[host].order_proxy(order)) {
            self.later(host, n * soon, Event::Proxy(group, state));
        }
    }
}
