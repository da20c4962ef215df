//! Carries out the actions of the core, in their order. Nothing here blocks.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::ops::Range;

use vipd_data::event::drain::DrainGate;
use vipd_data::event::{Action, BootMemory, Overload, ProxyOrder, Task};
use vipd_data::message;
use vipd_data::status::Note;
use vipd_formats::types::{self, GroupId, IfIndex, Instant, Mac};
use vipd_formats::wire::announce;

use crate::daemon::mailbox::client_events::ClientEvent;
use crate::daemon::mailbox::messages::Output;

use super::event_loop::{Scratch, Shell};
use super::recorder::Node;

/// Adverts that are sent with one system call.
#[derive(Default)]
pub(crate) struct Adverts {
    bytes: Vec<u8>,
    one: Vec<u8>,
    to: Vec<(IfIndex, IpAddr, Range<usize>)>,
    /// New deadlines of groups' gates; they are set after the adverts are sent.
    open: Vec<(GroupId, Instant)>,
}

impl Shell {
    /// Carries out all actions of a step, in their order. Never blocks.
    pub(crate) fn execute(&mut self, now: Instant, node: &mut Node, scratch: &mut Scratch) {
        while !scratch.actions.is_empty() {
            std::mem::swap(&mut scratch.actions, &mut scratch.spare);
            let mut actions = std::mem::take(&mut scratch.spare);
            for action in actions.drain(..) {
                if !action.goes_with_adverts() {
                    self.flush(&mut scratch.adverts);
                }
                self.apply(now, action, node, scratch);
            }
            scratch.spare = actions;
        }
        self.flush(&mut scratch.adverts);
        self.client_events.flush();
        self.router.flush();
        self.voter.flush(now, node);
    }

    fn store_loans(&self, voters: types::Voters, node: &Node) {
        let names: Vec<_> = node.config().voters().map(|voter| voter.name).collect();
        let names: Vec<_> = voters.iter().filter_map(|v| names.get(v.index()).copied()).collect();
        if let Err(error) = self.loans.write(&names) {
            tracing::error!(
                "cannot store the votes that stopped hosts gave to this one: {error}. Clients \
                 notice nothing now, but after a restart of vipd this host could not serve alone. \
                 Make room in /run, and start vipd on the other hosts before you restart it here"
            );
        }
    }

    fn store_memory(&self, memory: BootMemory) {
        let line = serde_json::to_string(&memory).unwrap_or_default();
        if let Err(error) = self.memory.write(&[&line]) {
            tracing::error!(
                "cannot store which hosts this one has heard: {error}. Clients notice nothing now, \
                 but a restart of vipd may count as a boot. Let vipd write to /run/vipd"
            );
        }
    }

    fn store_plain_groups(&self, plain: &[String]) {
        let plain: Vec<_> = plain.iter().map(String::as_str).collect();
        if let Err(error) = self.plain_groups.write(&plain) {
            tracing::error!(
                "cannot store which groups have no lease: {error}. Clients notice nothing now, \
                 but after a restart of vipd this host could serve without a lease. Let vipd \
                 write to /run/vipd, then stop and start it"
            );
        }
    }

    #[allow(clippy::wildcard_enum_match_arm, reason = "a new kind of slow work needs no line here")]
    fn apply(&mut self, now: Instant, action: Action, node: &mut Node, scratch: &mut Scratch) {
        match action {
            Action::Advertise { group, family, priority } => {
                let Adverts { bytes, one, to, .. } = &mut scratch.adverts;
                node.emit(group, family, priority, one, |ifindex, dst, payload| {
                    let start = bytes.len();
                    bytes.extend_from_slice(payload);
                    to.push((ifindex, dst, start..bytes.len()));
                });
            }
            Action::Announce { ifindex, ip } => self.announce(ifindex, ip, node),
            Action::Routed(addresses) => {
                for ip in addresses {
                    self.report_served(ip, node);
                }
            }
            Action::Probe { ifindex, source, target, mac } => {
                self.probe(ifindex, source, target, mac, node);
            }
            Action::ProbeIp(ifindex, packet) => self.probe_ip(ifindex, &packet, node),
            Action::Kernel(Task::ClosePort(index)) => self.close(index),
            Action::Kernel(task) => self.ask_kernel(now, task, node, scratch),
            Action::Proxy(group, order) => self.order_proxy(now, (group, order), node, scratch),
            Action::GuardAddresses(addresses) => self.guard(now, addresses, node, scratch),
            Action::SetRoutes(wanted) => self.router.want(wanted),
            Action::Gate { group, until: Some(until) } => {
                scratch.adverts.open.push((group, until));
            }
            Action::Gate { group, until: None } => {
                if let Some(deadlines) = &self.deadlines {
                    deadlines.set(group, None);
                }
            }

            Action::Drain(group, drain) => self.set_drain(group, &drain),
            // A failed send counts as a lost frame.
            Action::SendTestFrame(ifindex, frame) => {
                drop(self.announcer.send(ifindex, &frame.bytes()));
            }
            Action::SaveBorrowedVotes(voters) => self.store_loans(voters, node),
            Action::SaveBootMemory(memory) => self.store_memory(memory),
            Action::SaveSafety { ref plain, .. } => {
                self.store_plain_groups(plain);
                self.pass_on(now, action, node, scratch);
            }
            Action::ResetHost { why } => self.stop_keepalives(why),
            Action::Exit { left: true } => self.exit(true, node),
            Action::Exit { left: false } => self.last_lists.begin(now),
            other => self.pass_on(now, other, node, scratch),
        }
    }

    /// Ends a daemon that has stopped, once the other hosts know its last clients.
    pub(super) fn finish_stop(&mut self, node: &Node) {
        if self.last_lists.take_request(self.now) {
            self.client_events.send(ClientEvent::Stopped);
        }
        if self.last_lists.may_exit(self.now) {
            // A list that stays is void, because the next run has another gate.
            let _ = self.plain_groups.write(&[]);
            let status = self.complete_status(self.now, node.status(self.now));
            self.voter.outbox.keep(Output::Stopped(Box::new(status)));
            self.exit(false, node);
        }
    }

    fn exit(&mut self, left: bool, node: &Node) {
        (self.exit, self.keepalive.left) = (true, left);
        self.voter.execute(Action::Exit { left }, node);
    }

    fn set_drain(&mut self, group: GroupId, drain: &DrainGate) {
        self.client_events.drain_changed(drain);
        if let Some(Err(error)) = self.deadlines.as_ref().map(|gate| gate.set_drain(group, drain)) {
            tracing::error!(
                "the kernel's gate does not take a graceful move: {error}. The open connections are \
                 cut. Stop and start vipd on this host before the next such move"
            );
        }
    }

    fn pass_on(&mut self, now: Instant, action: Action, node: &mut Node, scratch: &mut Scratch) {
        if let Some(failure) = self.voter.execute(action, node) {
            node.step(now, failure, &mut scratch.actions);
        }
    }

    fn order_proxy(
        &mut self,
        now: Instant,
        (group, order): (GroupId, ProxyOrder),
        node: &mut Node,
        scratch: &mut Scratch,
    ) {
        let Some(proxy) = node.proxy(group).cloned() else { return };
        let (output, action) =
            (Output::Proxy(group, Box::new(proxy), order), Action::Proxy(group, order));
        if let Some(failure) = self.voter.outbox.send(output, action.on_overload()) {
            node.step(now, failure, &mut scratch.actions);
        }
    }

    fn close(&mut self, index: IfIndex) {
        if let Some(port) = self.ports.remove(&index) {
            self.close_port(port);
        }
    }

    fn ask_kernel(&mut self, now: Instant, task: Task, node: &mut Node, scratch: &mut Scratch) {
        if let Task::DelAddress { spec, .. } = &task {
            self.client_events.address_released(spec.ip);
        } else if let Task::Disconnect { addresses, .. } = &task {
            for ip in addresses {
                self.client_events.address_released(*ip);
            }
        }
        if self.worker.run(task.clone()).is_err() {
            fail(now, &Action::Kernel(task), node, scratch);
        } else if matches!(task, Task::Disconnect { .. }) {
            self.last_lists.closing += 1;
        }
    }

    /// Reports whether the connections to addresses that were given up are closed.
    pub(crate) fn report_closed(
        &mut self,
        at: Instant,
        group: Option<&str>,
        ended: &io::Result<u32>,
    ) {
        let fact = match ended {
            Ok(0) => return,
            Ok(count) => message::Clients::Closed(*count),
            // A timeout can go away, so it is reported each time.
            Err(why) if why.kind() == io::ErrorKind::TimedOut => message::Clients::NotClosed(why),
            // Any other error lasts as long as this kernel runs, so it is reported once.
            Err(_) if std::mem::replace(&mut self.close_error_reported, true) => return,
            Err(why) => message::Clients::NotClosed(why),
        };
        self.voter.outbox.note(Note::new(at, fact).in_group(group));
    }

    /// Puts these addresses behind the gate, before the first of them is added.
    fn guard(
        &mut self,
        now: Instant,
        addresses: BTreeMap<IpAddr, GroupId>,
        node: &mut Node,
        scratch: &mut Scratch,
    ) {
        let Some(deadlines) = &mut self.deadlines else { return };
        let slots = deadlines.assign(&addresses, |id| node.group_name(id));
        if self.worker.guard(slots).is_err() {
            fail(now, &Action::GuardAddresses(addresses), node, scratch);
        }
    }

    /// Sends the collected adverts in order, those of one interface in one batch.
    fn flush(&mut self, adverts: &mut Adverts) {
        let mut rest = adverts.to.as_slice();
        while let Some((index, ..)) = rest.first() {
            let run = rest.iter().take_while(|(i, ..)| i == index).count();
            let (batch, after) = rest.split_at(run);
            if let Some(port) = self.ports.get(index) {
                let batch: Vec<_> = batch
                    .iter()
                    .map(|(_, dst, range)| (*dst, &adverts.bytes[range.clone()]))
                    .collect();
                // A failed send counts as a lost packet: the next advert follows soon.
                let _ = port.send_adverts(&batch);
            }
            rest = after;
        }
        adverts.to.clear();
        adverts.bytes.clear();
        for (group, until) in adverts.open.drain(..) {
            if let Some(deadlines) = &self.deadlines {
                deadlines.set(group, Some(until));
            }
        }
    }

    /// A quiet holder resets no clients. It announces the address again when that ends.
    fn report_served(&mut self, ip: IpAddr, node: &Node) {
        if !node.is_quiet(ip) {
            self.client_events.address_served(ip, node.resets_from(ip));
        }
    }

    fn announce(&mut self, ifindex: IfIndex, ip: IpAddr, node: &Node) {
        let Some(mac) = node.mac(ifindex) else { return };
        self.report_served(ip, node);
        // Announcements are repeated on a schedule.
        let _ = match ip {
            IpAddr::V4(ip) => self.announcer.send(ifindex, &announce::gratuitous_arp(mac, ip)),
            // Without the router flag, hosts would remove this one from their default routers.
            IpAddr::V6(ip) => {
                let router = self.announcer.is_router(ifindex);
                self.announcer.send(ifindex, &announce::unsolicited_na(mac, ip, router))
            }
        };
    }

    fn probe(
        &mut self,
        ifindex: IfIndex,
        source: IpAddr,
        target: IpAddr,
        mac: Option<Mac>,
        node: &Node,
    ) {
        let Some(own) = node.mac(ifindex) else { return };
        self.expect_neighbour(ifindex, target, node);
        // A failed send counts as an unanswered probe.
        let _ = match (source, target) {
            (IpAddr::V4(source), IpAddr::V4(target)) => {
                self.announcer.send(ifindex, &announce::arp_probe(own, source, target, mac))
            }
            (IpAddr::V6(source), IpAddr::V6(target)) => {
                let frame = announce::neighbour_solicitation(own, source, target, mac);
                self.announcer.send(ifindex, &frame)
            }
            (IpAddr::V4(_), IpAddr::V6(_)) | (IpAddr::V6(_), IpAddr::V4(_)) => Ok(()),
        };
    }
}

/// Tells the core that the worker has no room for an action.
fn fail(now: Instant, action: &Action, node: &mut Node, scratch: &mut Scratch) {
    if let Overload::Fail(failure) = action.on_overload() {
        node.step(now, failure, &mut scratch.actions);
    }
}
