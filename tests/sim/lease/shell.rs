//! Carries out the actions of a daemon in their order, and simulates the kernel.

use std::collections::BTreeMap;

use vipd::config::Lease;
use vipd::core::event::{Action, Failure, ProxyEvent, ProxyOrder, Task};
use vipd::types::{Family, GateId, GroupId, Instant, Priority, VoterIx};
use vipd::wire::peer::{Entry, Message, Payload};
use vipd::wire::vrrp::Meta;

use super::host::{Arrival, Gate, kernel_address};
use super::plan::{MS, Mutant, Real, US, own};
use super::world::World;
use crate::traces;

impl World {
    /// Carries out the actions of one step. With `late`, the daemon was frozen since its decision.
    pub(crate) fn run_actions(&mut self, host: usize, actions: Vec<Action>, late: bool) {
        let mut messages: BTreeMap<VoterIx, Vec<Entry>> = BTreeMap::new();
        let mut acts = Vec::with_capacity(actions.len());
        // The messages of the last step are sent before the daemon ends.
        let mut exit = None;
        for action in actions {
            match action {
                Action::Exit { .. } => exit = Some(action),
                Action::Send { to, entry } => messages.entry(to).or_default().push(entry),
                Action::Heartbeat { to } => drop(messages.entry(to).or_default()),
                action => acts.push(action),
            }
        }
        if self.mutant == Mutant::ReleaseBeforeClosing {
            self.send_all(host, std::mem::take(&mut messages));
        }
        let incarnation = self.hosts[host].incarnation;
        self.hosts[host].just_opened.clear();
        for action in acts {
            self.run_action(host, action, late);
        }
        if self.hosts[host].incarnation == incarnation {
            self.send_all(host, messages);
            if let Some(exit) = exit {
                self.run_action(host, exit, late);
            }
        }
    }

    fn send_all(&mut self, host: usize, messages: BTreeMap<VoterIx, Vec<Entry>>) {
        if messages.is_empty() {
            return;
        }
        let now = self.hosts[host].local(self.now);
        let Some(head) = self.hosts[host].daemon.as_ref().and_then(|d| d.head(now)) else { return };
        for (to, mut entries) in messages {
            if self.mutant == Mutant::HideStop {
                entries.retain(|entry| entry.payload != Payload::Stopped);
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
            traces::message(self.now, host, to, &message);
            self.post(host, to, message);
        }
    }

    fn run_action(&mut self, host: usize, action: Action, late: bool) {
        // Only the messages and the disk of a witness matter to the cluster.
        if self.hosts[host].voter < self.shape.nodes || !matches!(action, Action::Note(_)) {
            let node = self.hosts[host].node();
            traces::action(self.now, host, node, &action);
        }
        match action {
            Action::Advertise { group, family, priority } => {
                self.advertise(host, group, family, priority, late);
            }
            Action::Announce { ip, .. } => self.check_announced(host, ip, late),
            Action::Kernel(task) => self.kernel(host, task),
            Action::Proxy(group, order) => self.proxy(host, group, order),
            Action::Gate { group, until } => self.gate(host, group, until),
            Action::GuardAddresses(all) => {
                let Some(daemon) = &self.hosts[host].daemon else { return };
                let name = |id| daemon.group_name(id).unwrap_or_default().to_owned();
                let mut guard: BTreeMap<_, _> =
                    all.into_iter().map(|(ip, id)| (ip, name(id))).collect();
                if self.mutant == Mutant::UncoveredAddress {
                    for group in &daemon.config().groups {
                        let all = group.addresses.iter().map(|a| (a.ip, group.name.clone()));
                        guard.extend(all);
                    }
                }
                self.hosts[host].guard = guard;
                self.check_covered(host);
                self.check_all(host);
            }
            Action::SaveVote { list, vote } => {
                self.check_vote(host, &list, &vote);
                if self.hosts[host].has_no_vote_file {
                    return;
                }
                let daemon = self.hosts[host].daemon.as_ref();
                let names = daemon.into_iter().flat_map(|daemon| daemon.config().voters());
                let names: Vec<_> = names.map(|voter| voter.name.to_owned()).collect();
                self.hosts[host].stored.numbers = names;
                let votes = self.hosts[host].stored.votes.get_or_insert_default();
                if self.mutant == Mutant::SaveFirstVoteOnly {
                    votes.entry(list.id()).or_insert((list, vote));
                } else {
                    votes.insert(list.id(), (list, vote));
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
            Action::SaveBorrowedVotes(voters) => {
                let Some(daemon) = &self.hosts[host].daemon else { return };
                let names: Vec<_> = daemon.config().voters().map(|v| v.name.to_owned()).collect();
                let names = voters.iter().map(|v| names[v.index()].clone()).collect();
                self.hosts[host].stored.borrowed = names;
            }
            Action::Note(note) => self.note(host, || {
                let group = note.group.unwrap_or_default();
                format!("{group} [{}] {}", note.kind, note.text)
            }),
            Action::Exit { left } => {
                self.note(host, || "ends".to_owned());
                self.kill(host);
                if !left && self.shape.strict > 0 {
                    // The kernel's gate is removed, and the next run makes another one.
                    self.hosts[host].gate = GateId(self.hosts[host].gate.0 + 1000);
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
            Action::RunChecksNow(_) => self.run_check_now(host),
            Action::ResetHost { .. }
            | Action::EndSessions { .. }
            | Action::SaveDecisions(_)
            | Action::SaveProxyFailures(_)
            | Action::Reloaded(_)
            | Action::SetRoutes(_)
            | Action::Probe { .. }
            | Action::Send { .. }
            | Action::Heartbeat { .. } => {}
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
        let (mut packets, mut scratch) = (Vec::new(), Vec::new());
        let Some(node) = self.hosts[host].node() else { return };
        node.emit(id, family, prio, &mut scratch, |_, dst, bytes| {
            packets.push((dst, bytes.to_vec()));
        });
        let src = own(self.hosts[host].voter);
        for (dst, bytes) in packets {
            for to in 0..self.hosts.len() {
                if to != host && self.hosts[to].node().is_some() {
                    let meta = Meta { src, dst, hops: 255 };
                    self.send_on(0, host, to, &Arrival::Advert { meta, bytes: bytes.clone() });
                }
            }
        }
    }

    fn kernel(&mut self, host: usize, task: Task) {
        if matches!(task, Task::ClosePort(_) | Task::Disconnect { .. }) {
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
        self.schedule(host, answer, Arrival::Done(task, result));
    }

    /// The kernel has carried out a request. Its event and its answer are independent.
    pub(crate) fn effect(&mut self, host: usize, task: &Task) {
        if !self.hosts[host].powered {
            return;
        }
        let echo: Real = 10 * US + self.random.draw(1000 * US);
        match task {
            Task::AddAddress { spec, .. } => {
                self.hosts[host].addresses.insert(spec.ip);
                self.schedule(host, echo, Arrival::Address(kernel_address(spec.ip)));
                self.check_all(host);
            }
            Task::DelAddress { spec, .. } => {
                if self.hosts[host].addresses.remove(&spec.ip) {
                    self.schedule(host, echo, Arrival::AddressGone(kernel_address(spec.ip)));
                }
            }
            Task::OpenPort(_) | Task::ClosePort(_) | Task::Disconnect { .. } => {}
        }
    }

    fn proxy(&mut self, host: usize, group: GroupId, order: ProxyOrder) {
        let soon = 5 * MS + self.random.draw(10 * MS);
        let stopped = || Arrival::Proxy(group, ProxyEvent::Stopped { how: "inactive".into() });
        match order {
            ProxyOrder::Start => {
                self.schedule(host, soon, Arrival::Proxy(group, ProxyEvent::Running { pid: 1 }));
                if self.hosts[host].proxy_broken {
                    self.schedule(host, 2 * soon, stopped());
                }
            }
            ProxyOrder::Watch | ProxyOrder::Stop | ProxyOrder::Kill => {
                self.schedule(host, soon, stopped());
            }
            ProxyOrder::Unwatch => {}
        }
    }
}
