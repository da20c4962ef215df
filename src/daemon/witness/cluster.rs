//! One cluster that a witness votes in: its lease, its channel to the other voters, its votes.

use std::net::IpAddr;
use std::os::fd::BorrowedFd;
use std::sync::Arc;

use crate::config::{Config, Group, Member};
use crate::core::event::{Action, Event};
use crate::core::lease::record::StoredRecord;
use crate::core::lease::{Lease, Setup, Transition};
use crate::core::lease_status::LeaseView;
use crate::core::refused::RefusedVoters;
use crate::core::status::{AddressState, AddressStatus, GroupStatus, Role, Severity, Status};
use crate::io::port::Buffers;
use crate::io::vote_store::{VoteStore, Votes};
use crate::types::{Incarnation, Instant, Priority};
use crate::wire::peer::Keyring;

use super::super::event_loop::note;
use super::super::peer_channel::PeerChannel;
use super::Output;

/// Datagrams read from one socket before the others have their turn.
const BUDGET: usize = 256;

/// A new configuration, with the keys and the file that belong to it.
pub(in super::super) struct NewConfig {
    pub(super) config: Arc<Config>,
    /// The index of this witness in it.
    pub(super) me: usize,
    pub(super) keys: Keyring,
    pub(super) vote_store: Option<VoteStore>,
}

/// What the previous run has stored.
#[derive(Default)]
pub(super) struct SavedState {
    pub(super) votes: Option<Votes>,
    pub(super) record: StoredRecord,
}

pub(super) struct Cluster {
    config: Arc<Config>,
    me: usize,
    lease: Lease,
    refused: RefusedVoters,
    keys: Keyring,
    run: Incarnation,
    /// `None` only while its sockets are replaced.
    peer_channel: Option<PeerChannel>,
    vote_store: Option<VoteStore>,
    started: Instant,
    actions: Vec<Action>,
    outputs: Vec<Output>,
}

fn setup(config: &Config, me: usize, run: Incarnation) -> Setup {
    Setup::new(config, config.voter_ix(Member::Witness(me)), run)
}

impl Cluster {
    /// Starts to vote. `run` is random.
    pub(super) fn open(
        now: Instant,
        new_config: NewConfig,
        saved: &SavedState,
        run: Incarnation,
    ) -> Self {
        let NewConfig { config, me, keys, vote_store } = new_config;
        let SavedState { votes, record } = saved;
        let mut setup = setup(&config, me, run);
        setup.record = record.clone();
        setup.remembers = votes.is_some();
        let mut lease = Lease::new(now, &setup);
        for (list, vote) in votes.iter().flatten() {
            lease.restore_vote(now, list, *vote);
        }
        lease.listen_first(now);
        lease.set_config_hashes(now, &config);
        let channel = PeerChannel::open(&config, Member::Witness(me), keys.clone(), run);
        let mut cluster = Self {
            config,
            me,
            lease,
            refused: RefusedVoters::default(),
            keys,
            run,
            peer_channel: Some(channel),
            vote_store,
            started: now,
            actions: Vec::new(),
            outputs: Vec::new(),
        };
        cluster.report_port(now);
        cluster.lease.start(now, &mut cluster.actions);
        cluster
    }

    /// The sockets to wait for, each with its path for [`receive`](Self::receive).
    pub(super) fn fds(&self) -> impl Iterator<Item = (usize, BorrowedFd<'_>)> {
        self.peer_channel.iter().flat_map(PeerChannel::fds)
    }

    /// When [`tick`](Self::tick) has something to do.
    pub(super) fn deadline(&self, now: Instant) -> Option<Instant> {
        let greet = self.peer_channel.as_ref().and_then(PeerChannel::deadline);
        self.lease.deadline(now).into_iter().chain(greet).min()
    }

    /// What to tell the service runtime.
    pub(super) fn outputs(&mut self) -> impl Iterator<Item = Output> + '_ {
        self.outputs.drain(..)
    }

    /// Handles the datagrams of a path; returns the time of the last one.
    pub(super) fn receive(&mut self, now: Instant, path: usize, buffers: &mut Buffers) -> Instant {
        let Some(mut channel) = self.peer_channel.take() else { return now };
        let mut last = now;
        let mut step = |now, event: Event<'_>| {
            last = now;
            self.step(now, &event);
        };
        // A witness gets no lists of client connections.
        channel.receive(path, (buffers, BUDGET), &mut step, &mut |_| {});
        self.peer_channel = Some(channel);
        self.execute(last);
        last
    }

    fn step(&mut self, now: Instant, event: &Event<'_>) {
        if let Event::Peer(from, message) = event {
            self.lease.receive(now, *from, message, &mut self.actions);
        } else if let Event::Record(from, message) = event {
            self.lease.receive_record(now, *from, (**message).clone(), &mut self.actions);
        } else if let Event::PeerUp(from) = event {
            self.lease.session_started(now, *from, &mut self.actions);
        } else if let Event::PeerRefused(from, why) = event {
            self.refused.add(now, *from, *why);
        } else if let Event::DuplicatePeer(from) = event {
            self.lease.duplicate_seen(now, *from);
            let name = self.config.voters().nth(from.index()).map(|v| v.name.to_owned());
            let name = name.unwrap_or_default();
            let text = format!(
                "two machines use the name {name}: this witness does not vote for them until one stops"
            );
            self.note(now, Severity::Error, "twin", &text);
        }
    }

    /// Handles timers that are due.
    pub(super) fn tick(&mut self, now: Instant) {
        self.lease.tick(now, &mut self.actions);
        self.execute(now);
        if let Some(channel) = &mut self.peer_channel
            && channel.deadline().is_some_and(|at| now >= at)
        {
            channel.tick(now);
        }
    }

    /// Carries out the actions in their order: a vote is stored before it is sent.
    fn execute(&mut self, now: Instant) {
        for action in self.actions.drain(..) {
            match action {
                Action::Send { to, entry } => {
                    if let Some(channel) = &mut self.peer_channel {
                        channel.queue_entry(to, entry);
                    }
                }
                Action::Heartbeat { to } => {
                    if let Some(channel) = &mut self.peer_channel {
                        channel.queue_heartbeat(to);
                    }
                }
                Action::SaveVote { list, vote } => {
                    if let Some(vote_store) = &mut self.vote_store {
                        // If the file is full, the next run does not vote at first.
                        vote_store.write(&list, &vote);
                    }
                }
                Action::SaveRecord { number, state } => {
                    let cluster = self.config.cluster.clone();
                    self.outputs.push(Output::SaveRecord { cluster, number, state });
                }
                Action::SendRecord { to, message } => {
                    if let Some(channel) = &mut self.peer_channel {
                        channel.send_record(to, &message);
                    }
                }
                // Only nodes do this.
                Action::Advertise { .. }
                | Action::Announce { .. }
                | Action::Probe { .. }
                | Action::Kernel(_)
                | Action::Proxy(..)
                | Action::GuardAddresses(_)
                | Action::SetRoutes(_)
                | Action::SaveDecisions(_)
                | Action::SaveProxyFailures(_)
                | Action::Fence { .. }
                | Action::Gate { .. }
                | Action::SaveLoan(_)
                | Action::SaveBorrowedVotes(_)
                | Action::Note(_)
                | Action::Reloaded(_)
                | Action::ResetHost { .. }
                | Action::RunChecksNow(_)
                | Action::EndSessions { .. }
                | Action::Exit { .. } => {}
            }
        }
        if let Some(vote_store) = &mut self.vote_store {
            vote_store.validate();
        }
        let lease = &self.lease;
        if let Some(channel) = &mut self.peer_channel {
            channel.send_queued(|| Some(lease.head(now)));
        }
    }

    fn note(&mut self, at: Instant, severity: Severity, kind: &str, text: &str) {
        let text = format!("cluster {}: {text}", self.config.cluster);
        self.outputs.push(Output::Note(note(at, severity, kind, text)));
    }

    // ---- reload ----

    pub(super) fn cluster(&self) -> &str {
        &self.config.cluster
    }

    /// Copies this witness's votes to `vote_store`, which then replaces the file before.
    pub(super) fn move_votes(&mut self, mut vote_store: VoteStore) {
        for (list, vote) in self.lease.votes() {
            // If the file is full, the next run does not vote at first.
            vote_store.write(&list, &vote);
        }
        if vote_store.publish().is_ok() {
            self.vote_store = Some(vote_store);
        }
    }

    /// Who votes was stored, or that failed.
    pub(super) fn record_saved(&mut self, now: Instant, number: u64, is_saved: bool) {
        self.lease.record_saved(now, (number, is_saved), &mut self.actions);
        self.execute(now);
    }

    /// Applies a new configuration; returns what changes.
    pub(super) fn reload(&mut self, now: Instant, new_config: NewConfig) -> Option<String> {
        let NewConfig { config, me, keys, vote_store } = new_config;
        self.execute(now);
        if let Some(channel) = &mut self.peer_channel {
            channel.set_keys(keys.clone());
        }
        self.keys = keys;
        if let Some(vote_store) = vote_store {
            self.move_votes(vote_store);
        }
        let text = if *config == *self.config {
            None
        } else {
            Some(format!("cluster {}: new configuration", config.cluster))
        };
        self.switch(now, config, me);
        text
    }

    fn switch(&mut self, now: Instant, config: Arc<Config>, me: usize) {
        let setup = setup(&config, me, self.run);
        let change = Transition::new(&self.config, &config);
        self.lease.switch(now, &setup, &change, &mut self.actions);
        self.lease.set_config_hashes(now, &config);
        let was = std::mem::replace(&mut self.config, config);
        self.refused = RefusedVoters::default();
        self.me = me;
        let same =
            was.port == self.config.port && voter_addresses(&was).eq(voter_addresses(&self.config));
        if !same || self.peer_channel.is_none() {
            self.reopen_channel(now);
        }
        self.execute(now);
    }

    fn reopen_channel(&mut self, now: Instant) {
        // Close the old sockets first: they have the port.
        self.peer_channel = None;
        let me = Member::Witness(self.me);
        self.peer_channel = Some(PeerChannel::open(&self.config, me, self.keys.clone(), self.run));
        self.report_port(now);
    }

    fn report_port(&mut self, now: Instant) {
        if let Some(text) = self.peer_channel.as_ref().and_then(PeerChannel::trouble) {
            self.note(now, Severity::Error, "voters-port-closed", &text);
        }
    }

    /// Whether there are sockets that are not watched yet. Returns this once.
    pub(super) fn has_new_sockets(&mut self) -> bool {
        self.peer_channel.as_mut().is_some_and(|channel| std::mem::take(&mut channel.opened))
    }

    // ---- status ----

    fn lease_view(&self) -> LeaseView<'_> {
        LeaseView { config: &self.config, lease: &self.lease, refused: &self.refused }
    }

    pub(super) fn status(&self, now: Instant) -> Status {
        let lease_view = self.lease_view();
        let me = self.config.witnesses.get(self.me).map(|w| w.name.clone());
        let dropped = self.peer_channel.iter().flat_map(PeerChannel::dropped);
        Status {
            cluster: self.config.cluster.clone(),
            node: me.unwrap_or_default(),
            now,
            started: self.started,
            peers: Vec::new(),
            groups: leased_groups(&self.config).map(|(place, _)| self.group(now, place)).collect(),
            conditions: lease_view
                .conditions(now, self.started)
                .into_iter()
                .chain(self.peer_channel.as_ref().and_then(PeerChannel::condition))
                .collect(),
            voting: Some(lease_view.voting(now)),
            fencing: Vec::new(),
            decisions: Vec::new(),
            gate: None,
            watchdog: None,
            dropped: dropped.map(|(why, n)| (format!("voters-{why}"), n)).collect(),
            hooks: Vec::new(),
            connections: Vec::new(),
            further: Vec::new(),
        }
    }

    fn group(&self, now: Instant, place: u16) -> GroupStatus {
        let lease_view = self.lease_view();
        let group = &self.config.groups[usize::from(place)];
        let lease = lease_view.group(now, place, None);
        let address = |a: &crate::config::Address| AddressStatus {
            address: format!("{}/{}", a.ip, a.prefix),
            interface: None,
            state: AddressState::Absent,
            restored: 0,
        };
        GroupStatus {
            name: group.name.clone(),
            role: Role::VotesOnly,
            since: self.started,
            why: "a witness only votes".to_owned(),
            vrid: group.vrid,
            version: group.version,
            interface: None,
            priority: Priority::LEAST,
            effective_priority: Priority::LEAST,
            active: lease.as_ref().and_then(|l| l.holder.clone()),
            served_since: None,
            moved: None,
            may_fail: None,
            routers: Vec::new(),
            addresses: group.addresses.iter().map(address).collect(),
            elections: Vec::new(),
            proxy: None,
            safety: group.safety.name().to_owned(),
            lease,
            checks: Vec::new(),
            recovering: None,
            candidates: Vec::new(),
            outlook: String::new(),
            routing: Vec::new(),
            conditions: Vec::new(),
        }
    }
}

/// The groups that are held by lease, each with its index.
fn leased_groups(config: &Config) -> impl Iterator<Item = (u16, &Group)> {
    (0..).zip(&config.groups).filter(|(_, g)| g.safety.is_leased())
}

fn voter_addresses(config: &Config) -> impl Iterator<Item = (&str, Vec<IpAddr>)> {
    config.voters().map(|v| (v.name, v.addresses().collect()))
}
