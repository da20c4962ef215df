//! Graceful moves. A drain decides nothing about who holds a group: it is prepared first, and an
//! ordinary move or standby follows.
//!
//! The old host sends the state of its drain to all nodes, again and again. A node that answers with
//! a grant passes packets on for a term from when it got the state. The old host may finish its
//! connections for a term from when it sent the state, so its right ends first. After that the
//! drain has lapsed: the old host is silent but keeps its sockets, and the next grant lets it go on.
//!
//! | file | job |
//! |---|---|
//! | `automatic` | the drains that no command orders |
//! | `preparation` | what must be known before the move |
//! | `old_host` | the phases of a drain, and when it ends |
//! | `successor` | what all other nodes do |
//! | `links` | whether and how frames can get from one host to the other |
//! | `offloads` | whether the network card of a successor would damage them |

mod automatic;
mod links;
mod offloads;
mod old_host;
mod preparation;
mod successor;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use vipd_data::event::Action;
use vipd_data::event::decisions::Text;
use vipd_data::event::drain::{DrainAddress, DrainEvent, DrainGate, DrainStatus, LISTEN_TIME};
use vipd_data::event::range::GroupRange;
use vipd_data::message::{self, Words};
use vipd_data::status::{Condition, GroupStatus};
use vipd_formats::config::{Product, Proxy};
use vipd_formats::types::{GroupId, Instant, VoterIx};
use vipd_formats::wire::peer::drain::{
    DrainContent, DrainDetails, DrainEntry, DrainOrder, DrainPhase, DrainState, Obstacle,
};
use vipd_formats::wire::peer::{Entry, Message, Payload, name_hash};

use crate::controllers::lease::gate_state::GateState;
use crate::controllers::stale_sessions::StaleSessions;
use crate::controllers::stop::Lifecycle;
use crate::group::Group;
use crate::host::Host;
use crate::parts::lease::Suspension;

use offloads::Offloads;
use old_host::Progress;
use preparation::{PREPARE_LIMIT, Preparation};
use successor::GivenUp;

/// Nobody waits for the end of a drain, so it outlasts a pause even where the lease does not.
const SHORTEST_TERM: Duration = Duration::from_secs(3);
const LONGEST_TERM: Duration = Duration::from_secs(30);
/// How often the state is sent. Everything else that is regular happens at the same moments.
const INTERVAL: Duration = Duration::from_millis(250);
/// How long the status shows a drain that has ended.
const SHOWN: Duration = Duration::from_mins(1);

#[derive(Debug, Default)]
pub(crate) struct Drains {
    /// The latest drain of each group.
    latest: BTreeMap<GroupId, Drain>,
    /// Until when this host listens for test frames.
    listens_until: Instant,
    /// When this host began to shut down.
    shutdown_at: Option<Instant>,
    offloads: Offloads,
}

#[derive(Debug)]
struct Drain {
    id: u64,
    group: GroupId,
    group_name: String,
    /// The name of the old host.
    node: String,
    state: DrainState,
    details: DrainDetails,
    /// When its phase began.
    since: Instant,
    term: Duration,
    /// When it lapses unless it is renewed.
    until: Instant,
    /// How long a silence may last before a drain that has begun is given up.
    patience: Suspension,
    /// When this node has something to do next.
    due: Option<Instant>,
    /// Set if this node has given up waiting for the old host.
    given_up: Option<GivenUp>,
    /// The addresses for which the gate has it.
    gated: Vec<IpAddr>,
    /// `None` on all nodes but the old host.
    progress: Option<Progress>,
}

/// What a drain may use during a step.
pub(crate) struct Step<'a> {
    pub(crate) now: Instant,
    pub(crate) host: &'a mut Host,
    pub(crate) gate: &'a GateState,
    pub(crate) out: &'a mut Vec<Action>,
}

impl Drains {
    pub(crate) fn on_event(&mut self, event: DrainEvent, step: &mut Step<'_>) {
        match event {
            DrainEvent::Order { group, id, order } => {
                let entry = DrainEntry {
                    group: name_hash(&group),
                    id,
                    content: DrainContent::Order(order),
                };
                step.out.extend(step.host.others().map(|to| send(to, entry)));
                self.on_order(&entry, order, true, step);
            }
            DrainEvent::Counted(request, count) => {
                if let Some(drain) = self.latest.get_mut(&request.group) {
                    drain.on_count(step.now, request.at, count);
                }
            }
            DrainEvent::LocalUse(group, found) => {
                if let Some(Drain { progress: Some(own), details, .. }) =
                    self.latest.get_mut(&group)
                {
                    details.has_local_clients = found.is_regular();
                    own.preparation.knows_local_use = true;
                    own.preparation.is_transparent = found.is_transparent;
                }
            }
            DrainEvent::FrameArrived(token) => {
                for own in self.latest.values_mut().filter_map(|drain| drain.progress.as_mut()) {
                    own.preparation.record_frame(token);
                }
            }
            DrainEvent::LargeReceive(interface, is_on) => {
                self.offloads.record(step.now, interface, is_on);
            }
            DrainEvent::Several(all) => all.into_iter().for_each(|one| self.on_event(one, step)),
        }
    }

    pub(crate) fn receive(&mut self, from: VoterIx, message: &Message, step: &mut Step<'_>) {
        let mut details = None;
        for entry in &message.entries {
            if entry.payload == Payload::Stopped {
                self.latest.values_mut().for_each(|drain| drain.on_stop_of(from, step));
            }

            let Payload::Drain(entry) = &entry.payload else { continue };
            let is_same_file = message.head.file == step.host.config().file_hash();
            let own = self
                .latest
                .values_mut()
                .find(|drain| drain.id == entry.id && drain.progress.is_some());
            match (entry.content, own) {
                (DrainContent::Order(order), _) => {
                    self.on_order(entry, order, is_same_file, step);
                }
                (DrainContent::State(state), None) => {
                    self.follow(from, entry, state, details.take(), is_same_file, step);
                }
                (DrainContent::Details(of_next_state), None) => details = Some(of_next_state),
                (DrainContent::Grant { sent_at, is_holder }, Some(drain)) => {
                    drain.on_grant(from, sent_at, is_holder, step);
                }
                (DrainContent::Refusal(why), Some(drain)) => drain.on_refusal(from, why),
                _ => {}
            }
        }
    }

    /// Sets the time of a known drain. Prepares a new one if this host holds the group, and no other
    /// host drains.
    fn on_order(
        &mut self,
        entry: &DrainEntry,
        order: DrainOrder,
        is_same_file: bool,
        step: &mut Step<'_>,
    ) {
        if let Some(known) = self.latest.values_mut().find(|drain| drain.id == entry.id) {
            if !order.is_automatic {
                known.set_limit(step.now, order.seconds);
            }
            return;
        }
        let Some(group) = group_of(step.host, entry).filter(|group| group.is_active()) else {
            return;
        };

        if self.latest.get(&group.id).is_some_and(|drain| drain.state.phase == DrainPhase::Draining)
        {
            return;
        }
        let drain = self.begin(group.id, entry.id, order, step);
        if !is_same_file {
            drain.refuse(step.host.me(), Obstacle::OtherFile, step);
        }
    }

    /// Begins to prepare a drain of a group that this host holds.
    fn begin(
        &mut self,
        group: GroupId,
        id: u64,
        order: DrainOrder,
        step: &mut Step<'_>,
    ) -> &mut Drain {
        if self.listens_until < step.now + PREPARE_LIMIT {
            self.listens_until = step.now + LISTEN_TIME;
            step.out.push(Action::ListenForTestFrames);
        }
        let group = &step.host.groups()[&group];
        let addresses = group.config.addresses.iter().map(|address| address.ip);
        step.out.push(Action::FindLocalClients(group.id, addresses.collect()));

        let mut drain = Drain::new(step.now, step.host, group, id, step.host.me());
        drain.details.is_automatic = order.is_automatic;
        let preparation = Preparation::new(&drain, order.successors, step);
        drain.progress = Some(Progress::new(step.now, order.seconds, preparation));
        self.replace(drain, step)
    }

    fn replace(&mut self, new: Drain, step: &mut Step<'_>) -> &mut Drain {
        if let Some(mut old) = self.latest.remove(&new.group) {
            old.close_gate(false, step);
        }
        self.latest.entry(new.group).or_insert(new)
    }

    /// Does what is due. Returns whether a group may have changed.
    pub(crate) fn update(
        &mut self,
        lifecycle: &Lifecycle,
        sessions: &mut StaleSessions,
        touched: &GroupRange,
        step: &mut Step<'_>,
    ) -> bool {
        let mut has_changed = false;
        if !lifecycle.is_ending() && !lifecycle.is_restarting() {
            match self.shutdown_at {
                Some(began) => has_changed = self.continue_shutdown(began, step),
                None => self.prepare_handovers(touched, step),
            }
        }

        for drain in self.latest.values_mut() {
            if drain.progress.is_some() {
                has_changed |= drain.advance(lifecycle, step);
            } else {
                drain.await_old_host(sessions, step);
            }
        }

        has_changed |= self.give_clearances(step);
        self.latest.retain(|_, drain| drain.is_shown(step.now));
        has_changed
    }

    /// Whether no drain runs, or has just ended.
    pub(crate) fn is_idle(&self) -> bool {
        self.latest.is_empty()
    }

    /// Whether the last holder of a group may still have clients.
    pub(crate) fn is_under_way(&self, group: GroupId) -> bool {
        self.latest
            .get(&group)
            .is_some_and(|drain| drain.progress.is_none() && !drain.gated.is_empty())
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.latest.values().filter_map(|drain| drain.due).min()
    }

    pub(crate) fn describe(&self, host: &Host, now: Instant, group: &mut GroupStatus) {
        let mut shown = self.latest.values().filter(|drain| drain.is_shown(now));
        let Some(drain) = shown.find(|drain| drain.group_name == group.name) else { return };
        let words = drain.words(host);
        group.drain = Some(DrainStatus {
            id: format!("{:x}", drain.id),
            group: group.name.clone(),
            node: drain.node.clone(),
            phase: drain.state.phase.into(),
            connections: drain.state.connections,
            seconds_left: drain.state.seconds_left,
            text: words.text(),
        });
        if drain.state.phase == DrainPhase::Draining {
            group.conditions.push(Condition::new(drain.since, words));
        }
    }
}

impl Drain {
    fn new(now: Instant, host: &Host, group: &Group, id: u64, old_host: VoterIx) -> Self {
        let term = host.config().patience(&group.config).clamp(SHORTEST_TERM, LONGEST_TERM);
        let state = DrainState {
            sent_at: Instant::BOOT,
            phase: DrainPhase::Preparing,
            obstacle: None,
            peer: None,
            connections: None,
            seconds_left: 0,
            macs: Default::default(),
        };
        Self {
            id,
            group: group.id,
            group_name: group.config.name.clone(),
            node: host.voter_name(old_host),
            state,
            details: DrainDetails {
                is_automatic: false,
                has_local_clients: false,
                remaining: Text::new(""),
            },
            since: now,
            term,
            until: now + term,
            patience: Suspension::new(now),
            due: Some(now),
            given_up: None,
            gated: Vec::new(),
            progress: None,
        }
    }

    /// Whether the other side has been silent for too long. Like a suspended holder, this host waits
    /// longer while it has no network itself.
    fn is_silence_too_long(&mut self, step: &Step<'_>) -> bool {
        if step.host.groups().get(&self.group).is_some_and(Group::lacks_network) {
            self.patience.prolong(step.now);
        }
        step.now >= self.until.max(self.patience.ends_at())
    }

    fn on_stop_of(&mut self, node: VoterIx, step: &Step<'_>) {
        let name = step.host.voter_name(node);
        if let Some(progress) = &mut self.progress {
            progress.has_holder_stopped |= self.state.peer == Some(name_hash(&name));
        } else if name == self.node && !self.state.phase.is_over() {
            (self.state.obstacle, self.due) = (Some(Obstacle::Stopped), Some(step.now));
        }
    }

    fn is_shown(&self, now: Instant) -> bool {
        !self.state.phase.is_over() || now < self.since + SHOWN
    }

    /// Begins a phase, and logs it if it concerns clients.
    fn enter(&mut self, phase: DrainPhase, step: &mut Step<'_>) {
        (self.state.phase, self.since) = (phase, step.now);
        self.due = Some(step.now);

        let is_skipped = phase == DrainPhase::Refused && self.details.is_automatic;
        if is_skipped || (DrainPhase::Draining..=DrainPhase::Returned).contains(&phase) {
            step.out.push(Action::group_note(
                step.now,
                Some(&self.group_name),
                self.words(step.host),
            ));
        }
    }

    fn open_gate(&mut self, until: Instant, addresses: Vec<DrainAddress>, step: &mut Step<'_>) {
        // A reload may have changed the addresses. All that were ever opened must be closed.
        self.gated.extend(addresses.iter().map(|address| address.ip));
        self.gated.sort_unstable();
        self.gated.dedup();
        step.out.push(Action::Drain(self.group, DrainGate::Open { id: self.id, until, addresses }));
    }

    fn close_gate(&mut self, resets: bool, step: &mut Step<'_>) {
        let addresses = std::mem::take(&mut self.gated);
        if !addresses.is_empty() {
            step.out.push(Action::Drain(self.group, DrainGate::Close { addresses, resets }));
        }
    }

    fn send(&self, to: VoterIx, content: DrainContent, step: &mut Step<'_>) {
        step.out.push(send(
            to,
            DrainEntry { group: name_hash(&self.group_name), id: self.id, content },
        ));
    }

    fn peer<'a>(&self, host: &'a Host) -> Option<&'a vipd_formats::config::Node> {
        host.config().nodes.iter().find(|node| Some(name_hash(&node.name)) == self.state.peer)
    }

    fn words(&self, host: &Host) -> Words {
        let peer = self.peer(host).map_or("the new holder", |node| &node.name);
        let proxy = host.groups().get(&self.group).and_then(|group| group.config.proxy.as_ref());
        message::Drain {
            group: &self.group_name,
            node: &self.node,
            peer,
            state: &self.state,
            details: &self.details,
            proxy: proxy.map_or(Product::Unknown, Proxy::product),
            is_end_unknown: self.given_up == Some(GivenUp::AsBystander),
        }
        .into()
    }
}

fn group_of<'a>(host: &'a Host, entry: &DrainEntry) -> Option<&'a Group> {
    host.groups().values().find(|g| g.name_hash == entry.group && !g.is_retired())
}

fn send(to: VoterIx, entry: DrainEntry) -> Action {
    Action::Send { to, entry: Entry::general(Payload::Drain(entry)) }
}
