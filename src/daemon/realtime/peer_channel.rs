//! The channel to the other voters. All entries of a step for one voter share a datagram, which is
//! sealed and sent over every path.

use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::time::Duration;

use vipd_data::event::Event;
use vipd_data::message::{self, Words};
use vipd_data::status::faults::Mismatch;
use vipd_data::status::{BuildStatus, Condition, Note, Status};
use vipd_formats::backoff::Backoff;
use vipd_formats::config::{Config, Member};
use vipd_formats::types::{Incarnation, Instant, VoterIx};
use vipd_formats::wire::peer::record::RecordMessage;
use vipd_formats::wire::peer::{
    Channel, Datagram, Dropped, Entry, Head, KeyId, Keyring, Opened, Payload,
};
use vipd_linux::net::peer::{PeerSocket, Received};
use vipd_linux::net::port::Buffers;
use vipd_linux::net::vrf::Vrfs;
use vipd_linux::system::clock;

use crate::daemon::mailbox::client_events::ClientEvent;
use crate::daemon::mailbox::loans::Lender;

use super::builds::Builds;
use super::event_loop::BUDGET;

/// The channel to the other voters, and what is queued for them.
pub(crate) struct PeerChannel {
    channel: Channel,
    socket: PeerSocket,
    queued: Vec<Queue>,
    dropped: [u64; Dropped::ALL.len()],
    sealed: Vec<u8>,
    answers: Vec<Datagram>,
    voters: Vec<VoterState>,
    builds: Builds,
    lists: Lender<Vec<u8>>,
    missing: Option<Missing>,
    /// There are new sockets that are not watched yet.
    pub(crate) opened: bool,
}

/// Sockets that could not be opened, and when to try again.
struct Missing {
    since: Instant,
    retry_at: Instant,
    last_pause: Duration,
}

/// The first and the longest pause between attempts to open a socket. They are short, as a lease
/// is.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(2));

/// A voter, and when the core was last told that its datagrams are refused.
#[derive(Debug)]
struct VoterState {
    witness: bool,
    addresses: Vec<IpAddr>,
    refused: Option<Instant>,
}

/// How often the core is told that the datagrams of a voter are refused.
const REFUSED_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Debug, Default)]
struct Queue {
    entries: Vec<Entry>,
    heartbeat: bool,
}

impl PeerChannel {
    /// Opens the channel of `me`; `run` is random. [`tick`](Self::tick) tries again to open sockets
    /// that fail.
    pub(crate) fn open(config: &Config, me: Member, keys: Keyring, run: Incarnation) -> Self {
        let me = config.voter_ix(me);
        let at = |ip| SocketAddr::new(ip, config.port);
        let paths: Vec<Vec<_>> = config.voters().map(|v| v.addresses().map(at).collect()).collect();
        let count = paths.len();
        let own = paths.get(me.index()).cloned().unwrap_or_default();
        let socket = PeerSocket::open(&own, paths);
        let now = clock::now();
        let missing = socket.missing().next().is_some();
        let missing =
            missing.then_some(Missing { since: now, retry_at: now, last_pause: Duration::ZERO });
        Self {
            channel: Channel::new(
                me,
                &config.cluster,
                keys,
                run,
                config.voters().map(|voter| voter.id()).collect(),
            ),
            socket,
            lists: Lender::default(),
            queued: vec![Queue::default(); count],
            dropped: [0; Dropped::ALL.len()],
            sealed: Vec::new(),
            answers: Vec::new(),
            voters: config
                .voters()
                .map(|v| VoterState {
                    witness: v.witness,
                    addresses: v.addresses().collect(),
                    refused: None,
                })
                .collect(),
            builds: Builds::new(config),
            missing,
            opened: true,
        }
    }

    /// Why sockets are missing.
    fn trouble(&self) -> Option<Words> {
        let why = &self.socket.missing().next()?.source;
        let addresses = &self.socket.missing().map(|e| e.address).collect::<Vec<_>>();
        let still_hears = self.socket.is_complete();
        Some(message::Port::Voters { addresses, why, still_hears }.into())
    }

    pub(crate) fn set_keys(&mut self, keys: Keyring) {
        self.channel.set_keys(keys);
    }

    pub(crate) fn set_vrfs(&mut self, vrfs: Vrfs) {
        self.socket.set_vrfs(vrfs);
    }

    /// The sockets to wait for, each with its path.
    pub(crate) fn fds(&self) -> impl Iterator<Item = (usize, BorrowedFd<'_>)> {
        self.socket.fds()
    }

    pub(crate) fn queue_entry(&mut self, to: VoterIx, entry: Entry) {
        if let Some(queue) = self.queued.get_mut(to.index()) {
            queue.entries.push(entry);
        }
    }

    pub(crate) fn queue_heartbeat(&mut self, to: VoterIx) {
        if let Some(queue) = self.queued.get_mut(to.index()) {
            queue.heartbeat = true;
        }
    }

    pub(crate) fn send_queued(&mut self, head: impl Fn() -> Option<Head>) {
        if !self.queued.iter().any(|q| q.heartbeat || !q.entries.is_empty()) {
            return;
        }
        let Some(head) = head() else { return };
        let Self { channel, socket, queued, sealed, .. } = self;
        sealed.clear();
        let mut datagrams = Vec::new();
        for (to, queue) in (0..).map(VoterIx).zip(queued) {
            let mut rest = queue.entries.as_slice();
            let mut due = queue.heartbeat || !rest.is_empty();
            while std::mem::take(&mut due) {
                let from = sealed.len();
                // There is no session with this voter.
                let Some(count) = channel.seal(to, &head, rest, sealed) else { break };
                datagrams.push((to, from..sealed.len()));
                rest = rest.get(count.max(1)..).unwrap_or_default();
                due = !rest.is_empty();
            }
            // Nothing repeats the last message of a run, so it is sent three times.
            let last = queue.entries.iter().rfind(|entry| entry.payload == Payload::Stopped);
            for word in last.into_iter().cycle().take(2) {
                let from = sealed.len();
                if channel.seal(to, &head, std::slice::from_ref(word), sealed).is_some() {
                    datagrams.push((to, from..sealed.len()));
                }
            }
            queue.entries.clear();
            queue.heartbeat = false;
        }
        let bytes = |(to, range): (VoterIx, Range<usize>)| Some((to, sealed.get(range)?));
        let datagrams: Vec<_> = datagrams.into_iter().filter_map(bytes).collect();
        // The next renewal repeats what is lost.
        let _ = socket.send(&datagrams);
    }

    /// Sends a message about the record.
    pub(crate) fn send_record(&mut self, to: VoterIx, message: &RecordMessage) {
        let Self { channel, socket, sealed, .. } = self;
        sealed.clear();
        if channel.seal_record(to, message, sealed).is_some() {
            // A lost message is sent again.
            let _ = socket.send(&[(to, sealed.as_slice())]);
        }
    }

    /// Sends a list of client connections to every other node.
    pub(crate) fn send_connections(&mut self, list: &[u8]) {
        let Self { channel, socket, sealed, voters, .. } = self;
        let nodes = (0..).map(VoterIx).zip(voters).filter(|(_, voters)| !voters.witness);
        for (to, _) in nodes {
            sealed.clear();
            // There is no session with this node itself, nor with a node that is down.
            if channel.seal_connections(to, list, sealed).is_some() {
                // A lost list is sent again.
                let _ = socket.send(&[(to, sealed.as_slice())]);
            }
        }
    }

    /// Reads at most [`BUDGET`] datagrams from a path; returns how many there were. `each` gets the
    /// events for the core, with the time after the datagram arrived. `aside` gets the events about
    /// client connections.
    pub(crate) fn receive(
        &mut self,
        path: usize,
        buffers: &mut Buffers,
        each: &mut dyn FnMut(Instant, Event<'static>),
        aside: &mut dyn FnMut(ClientEvent),
    ) -> usize {
        let Self { channel, socket, dropped, answers, voters, builds, lists, .. } = self;
        let taken = socket.receive(path, buffers, BUDGET, &mut |received| {
            let Received { path, bytes, from } = received;
            let now = clock::now();
            let opened = channel.open(now, path, bytes, answers);
            if let Ok(opened) = &opened {
                answers.extend(builds.answer(channel, now, opened));
            }
            match opened {
                Ok(Opened::Data { from, message }) => each(now, Event::Peer(from, message)),
                Ok(Opened::Record { from, message }) => {
                    each(now, Event::Record(from, Box::new(message)));
                }
                Ok(Opened::Connections { from, run, list }) => {
                    aside(ClientEvent::PeerConnections { from, run, bytes: lists.lend(list) });
                }
                Ok(Opened::Up { from, .. }) => {
                    aside(ClientEvent::PeerUp);
                    each(now, Event::PeerUp(from));
                }
                Ok(Opened::DuplicateName { from }) => each(now, Event::DuplicatePeer(from)),
                Ok(Opened::Control | Opened::Build { .. }) => {}
                Err(why) => {
                    let ix = Dropped::ALL.iter().position(|d| *d == why).unwrap_or(0);
                    dropped[ix] += 1;
                    if let Some((voter, why)) = refused_voter(voters, now, from, why) {
                        each(now, Event::PeerRefused(voter, why));
                    }
                }
            }
        });
        self.answer();
        taken.unwrap_or(0)
    }

    /// When [`tick`](Self::tick) has something to do.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.channel.deadline().into_iter().chain(self.missing.as_ref().map(|m| m.retry_at)).min()
    }

    /// Starts the handshakes that are due, and tries again to open missing sockets.
    pub(crate) fn tick(&mut self, now: Instant) {
        if let Some(missing) = self.missing.as_mut().filter(|m| now >= m.retry_at) {
            missing.last_pause = PAUSES.after(missing.last_pause);
            missing.retry_at = now + missing.last_pause;
            self.opened |= self.socket.retry();
            if self.socket.missing().next().is_none() {
                self.missing = None;
            }
        }
        self.channel.tick(now, &mut self.answers);
        self.answer();
    }

    fn answer(&mut self) {
        for Datagram { to, bytes } in self.answers.drain(..) {
            // A lost handshake is repeated, and so is a question for the build.
            let _ = self.socket.send(&[(to, bytes.as_slice())]);
        }
    }

    /// The note for missing sockets.
    pub(crate) fn note(&self) -> Option<Note> {
        Some(Note::new(clock::now(), self.trouble()?))
    }

    /// The condition for missing sockets.
    pub(crate) fn condition(&self) -> Option<Condition> {
        Some(Condition::new(self.missing.as_ref()?.since, self.trouble()?))
    }

    /// The builds of the other voters, as far as they are known.
    pub(crate) fn builds(&self) -> Vec<BuildStatus> {
        self.builds.status()
    }

    /// The keys of a voter that is heard now.
    pub(crate) fn keys_of(&self, voter: VoterIx) -> Option<&[KeyId]> {
        self.channel.keys_if_heard(voter, clock::now().before(Status::SILENCE))
    }

    pub(crate) fn dropped(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let counters = self.socket.counters();
        let socket = [("too-long", counters.malformed), ("stranger", counters.foreign)];
        let full = [("buffer-overflows", counters.overflow)];
        let sealed = Dropped::ALL.iter().zip(self.dropped).map(|(why, n)| (why.name(), n));
        sealed.chain(socket).chain(full)
    }
}

/// The voter whose address a dropped datagram came from, if the reason shows that its key, file or
/// version differs, and if the core does not know that yet.
fn refused_voter(
    voters: &mut [VoterState],
    now: Instant,
    from: IpAddr,
    why: Dropped,
) -> Option<(VoterIx, Mismatch)> {
    let mismatch = match why {
        Dropped::UnknownKey => Mismatch::Key,
        Dropped::OtherVersion => Mismatch::Version,
        Dropped::OtherCluster | Dropped::NotForUs | Dropped::NotAVoter => Mismatch::File,
        Dropped::NotOurs
        | Dropped::BadTag
        | Dropped::NoSession
        | Dropped::Duplicate
        | Dropped::Replay
        | Dropped::Limited
        | Dropped::DuplicateName
        | Dropped::Malformed => return None,
    };
    let mut all = (0..).map(VoterIx).zip(voters);
    let (ix, voter) = all.find(|(_, voter)| voter.addresses.contains(&from))?;
    let is_due = voter.refused.is_none_or(|at| now >= at + REFUSED_INTERVAL);
    is_due.then(|| {
        voter.refused = Some(now);
        (ix, mismatch)
    })
}
