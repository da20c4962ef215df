//! The part of the core thread that a node and a witness have in common: the channel to the other
//! voters, the file of the votes, reloads, and the queue to the service runtime.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;

use nix::errno::Errno;
use nix::sys::epoll::Epoll;
use tokio::sync::oneshot;
use vipd_core::Node;
use vipd_data::event::{Action, Event};
use vipd_data::message::File;
use vipd_data::status::{Condition, Status};
use vipd_formats::config::Config;
use vipd_formats::types::{Incarnation, Instant, VoterIx};
use vipd_formats::wire::peer::Keyring;
use vipd_linux::net::vrf::Vrfs;
use vipd_linux::state::vote_store::VoteStore;
use vipd_linux::system::clock;

use crate::cli;
use crate::daemon::mailbox::messages::NewConfig;
use crate::daemon::mailbox::outbox::Outbox;

use super::peer_channel::PeerChannel;
use super::token::{MOST_PATHS, Token};

pub(crate) struct Voter {
    /// `None` if the configuration needs no channel.
    pub(crate) channel: Option<PeerChannel>,
    /// The configuration that the channel follows.
    config: Option<Arc<Config>>,
    keys: Option<Keyring>,
    vrfs: Vrfs,
    /// Identifies this run of the daemon.
    run: Incarnation,
    /// `None` if the file cannot be written.
    votes: Option<VoteStore>,
    /// Unanswered requests for a reload, each with whether the keys changed.
    reloads: VecDeque<(oneshot::Sender<Vec<String>>, bool)>,
    reloaded_at: Option<Instant>,
    pub(crate) outbox: Outbox,
}

impl Voter {
    /// A voter without a channel; [`follow_config`](Self::follow_config) opens it.
    pub(crate) fn new(
        keys: Option<Keyring>,
        run: Incarnation,
        votes: Option<VoteStore>,
        outbox: Outbox,
    ) -> Self {
        let (vrfs, reloads) = (Vrfs::default(), VecDeque::new());
        Self {
            channel: None,
            config: None,
            keys,
            vrfs,
            run,
            votes,
            reloads,
            reloaded_at: None,
            outbox,
        }
    }

    /// Keeps the sockets of the channel in these VRFs from now on.
    pub(crate) fn set_vrfs(&mut self, vrfs: Vrfs) {
        if let Some(channel) = &mut self.channel {
            channel.set_vrfs(vrfs.clone());
        }
        self.vrfs = vrfs;
    }

    /// Opens the channel for the voters of the node's configuration, if they have changed.
    pub(crate) fn follow_config(&mut self, node: &Node, epoll: &Epoll) {
        let config = node.config();
        if self.config.as_ref().is_some_and(|old| Arc::ptr_eq(old, config)) {
            return;
        }
        let voters = |c: &Config| -> Vec<(String, Vec<IpAddr>)> {
            c.voters().map(|v| (v.name.to_owned(), v.addresses().collect())).collect()
        };
        let old = self.config.replace(Arc::clone(config));
        let is_same = old.is_some_and(|old| {
            (&old.cluster, old.port) == (&config.cluster, config.port)
                && voters(&old) == voters(config)
        });
        if is_same && self.channel.is_some() && config.has_channel() {
            return;
        }
        // Close the old sockets first: the new ones may need the same port.
        if let Some(old) = self.channel.take() {
            for (_, fd) in old.fds() {
                // A child process may have a copy of the socket, which would keep it in epoll.
                let _ = epoll.delete(fd);
            }
        }
        let keys = self.keys.clone().filter(|_| config.has_channel());
        let Some((keys, me)) = keys.zip(config.find(node.name()).ok()) else { return };
        let channel = self.channel.insert(PeerChannel::open(config, me, keys, self.run));
        channel.set_vrfs(self.vrfs.clone());
        watch(channel, epoll);
        if let Some(note) = channel.note() {
            self.outbox.note(note);
        }
    }

    /// When [`tick`](Self::tick) has something to do.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let channel = self.channel.as_ref().and_then(PeerChannel::deadline);
        channel.into_iter().chain(self.outbox.deadline()).min()
    }

    /// Handles the timers of the channel and the outbox.
    pub(crate) fn tick(&mut self, now: Instant, epoll: &Epoll) {
        self.outbox.flush(now);
        if let Some(channel) = &mut self.channel
            && channel.deadline().is_some_and(|at| now >= at)
        {
            channel.tick(now);
            watch(channel, epoll);
        }
    }

    /// Carries out an action about votes or a reload, and passes any other on to the service runtime.
    /// Returns the event for one that has failed at once. Votes are only queued here:
    /// [`flush`](Self::flush) sends them.
    pub(crate) fn execute(&mut self, action: Action, node: &Node) -> Option<Event<'static>> {
        match (action, &mut self.channel) {
            (Action::Send { to, entry }, Some(channel)) => channel.queue_entry(to, entry),
            (Action::Heartbeat { to }, Some(channel)) => channel.queue_heartbeat(to),
            (Action::SendRecord { to, message }, Some(channel)) => {
                channel.send_record(to, &message);
            }
            (Action::SaveVote { list, vote }, _) => {
                if let Some(votes) = &mut self.votes {
                    // If the file is full, the next run does not vote at first.
                    votes.write(&list, &vote);
                }
            }
            (Action::Send { .. } | Action::Heartbeat { .. } | Action::SendRecord { .. }, None) => {}
            (Action::Note(written), _) => self.outbox.note(written),
            (Action::Reloaded(mut changes), _) => {
                self.reloaded_at = Some(clock::now());
                let (to, has_other_keys) = self.reloads.pop_front()?;
                if has_other_keys {
                    changes.push("the keys in the secret file of the cluster changed".to_owned());
                }
                // The requester may be gone.
                let _ = to.send(changes);
            }
            (work, _) => return self.outbox.request(work, node.config()),
        }
        None
    }

    /// Makes the stored votes valid, and only then sends what is queued.
    pub(crate) fn flush(&mut self, now: Instant, node: &Node) {
        if let Some(votes) = &mut self.votes {
            votes.validate();
        }
        if let Some(channel) = &mut self.channel {
            channel.send_queued(|| node.head(now));
        }
        self.outbox.flush(now);
    }

    /// Copies the node's votes to a new file, which then replaces the file before.
    pub(crate) fn move_votes(&mut self, mut votes: VoteStore, node: &Node) {
        for (list, vote) in node.votes() {
            // If the file is full, the next run does not vote at first.
            votes.write(&list, &vote);
        }
        if votes.publish().is_ok() {
            self.votes = Some(votes);
        }
    }

    /// Uses the keys and the vote file of a new configuration, and returns the event for the node.
    /// `answer` gets the changes when the node has handled it.
    pub(crate) fn begin_reload(
        &mut self,
        new: NewConfig,
        answer: oneshot::Sender<Vec<String>>,
        node: &Node,
    ) -> Event<'static> {
        let has_other_keys =
            self.keys.iter().flat_map(Keyring::ids).ne(new.keys.iter().flat_map(Keyring::ids));
        self.reloads.push_back((answer, has_other_keys));
        if let (Some(keys), Some(channel)) = (&new.keys, &mut self.channel) {
            channel.set_keys(keys.clone());
        }
        self.keys = new.keys;
        if let Some(votes) = new.vote_store {
            self.move_votes(votes, node);
        }
        Event::Reload(new.config, new.secrets)
    }

    /// Adds the builds of all hosts, and the counters and the problems of the channel.
    pub(crate) fn complete(&self, status: &mut Status) {
        status.version = Some(cli::VERSION.to_owned());
        status.reloaded = self.reloaded_at;
        status.commit = Some(cli::COMMIT.to_owned());
        status.dropped.push(("work-queue-overflows".to_owned(), self.outbox.dropped()));
        let Some(config) = &self.config else { return };
        if let Some(witness) = config.witnesses.first().filter(|_| !config.needs_lease()) {
            let fact = File::UnusedWitness(&witness.name);
            status.conditions.push(Condition::new(status.started, fact));
        }

        let Some(channel) = &self.channel else { return };
        for (host, voter) in config.voters().zip(VoterIx::all()) {
            let keys = channel.keys_of(voter);
            status.keys_of_peers.extend(keys.map(|keys| (host.name.to_owned(), keys.to_vec())));
        }
        status.builds = channel.builds();
        status.dropped.extend(channel.dropped().map(|(why, n)| (format!("voters-{why}"), n)));
        status.conditions.extend(channel.condition());
    }
}

/// Adds the new sockets of the channel to epoll.
fn watch(channel: &mut PeerChannel, epoll: &Epoll) {
    let add = |(path, fd)| {
        let token = Token::Peers(u8::try_from(path).unwrap_or(MOST_PATHS));
        matches!(token.watch(epoll, fd), Ok(()) | Err(Errno::EEXIST))
    };
    // If the kernel has no memory for this now, the next tick tries again.
    channel.opened = channel.opened && !channel.fds().all(add);
}
