//! The authenticated channel to all voters: seals outgoing messages, and opens incoming ones. PURE.
//!
//! Only a host with a key can send messages. Nobody else can change, forge, repeat or reflect them.
//! They are not encrypted. `link.rs` explains the handshake.

use super::build::{self, BuildMessage};
use super::datagram::{Header, Kind, ROOM, unreadable};
use super::keys::{Cluster, KeyId, Keyring, Nonce, Seal};
use super::link::{Link, PATHS};
use super::record::{self, RecordMessage};
use super::{Dropped, Entry, Head, Message, codec};
use crate::types::{Incarnation, Instant, NameId, VoterIx};

/// A datagram that must be sent over every path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Datagram {
    /// The receiver.
    pub to: VoterIx,
    /// The sealed datagram.
    pub bytes: Vec<u8>,
}

/// The content of a datagram that is authentic and was not received before.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Opened {
    /// A message.
    Data {
        /// The sender.
        from: VoterIx,
        /// The message.
        message: Message,
    },
    /// A list of connections to the sender's addresses, see [`connections`].
    ///
    /// [`connections`]: super::connections
    Connections {
        /// The sender.
        from: VoterIx,
        /// The sender's run.
        run: Incarnation,
        /// The list, not decoded yet: the core thread has no time for that.
        list: Vec<u8>,
    },
    /// A message about the record.
    Record {
        /// The sender.
        from: VoterIx,
        /// The message.
        message: RecordMessage,
    },
    /// Which version of vipd the sender runs.
    Build {
        /// The sender.
        from: VoterIx,
        /// The message.
        message: BuildMessage,
    },
    /// A part of the handshake.
    Control,
    /// A voter is up: it proved that it runs now.
    Up {
        /// The voter.
        from: VoterIx,
        /// Its run. Another one than before means that it has restarted.
        run: Incarnation,
    },
    /// Two machines use the same name: a run that was replaced by another one still runs. No
    /// messages are accepted from this name or sent to it until only one of them was heard for ten
    /// seconds.
    DuplicateName {
        /// The voter with this name.
        from: VoterIx,
    },
}

/// This voter.
#[derive(Debug)]
pub(super) struct Own {
    pub(super) name: NameId,
    /// The voters of the file.
    pub(super) names: Vec<NameId>,
    pub(super) run: Incarnation,
    pub(super) cluster: Cluster,
    pub(super) keys: Keyring,
    nonces: Seal,
    challenges: u64,
}

impl Own {
    /// A challenge: new each time, and unpredictable without a key.
    ///
    /// It needs no further randomness. The run is random, and the count makes the challenge new
    /// within a channel. The time makes it new if the same run opens another channel, or if a
    /// virtual machine continues from a copy of its memory.
    pub(super) fn nonce(&mut self, now: Instant, peer: NameId) -> Nonce {
        self.challenges += 1;
        let mut text = Vec::with_capacity(24);
        text.extend(now.nanos().to_be_bytes());
        text.extend(self.challenges.to_be_bytes());
        text.extend(peer.0.to_be_bytes());
        self.nonces.tag(&text)
    }
}

/// The channel of one voter to all others.
///
/// The owner sends the datagrams that [`open`](Self::open) and [`tick`](Self::tick) return in
/// `out`, and calls `tick` at [`deadline`](Self::deadline).
#[derive(Debug)]
pub struct Channel {
    me: Own,
    /// By voter. The link of this voter to itself is not used.
    links: Vec<Link>,
}

impl Channel {
    /// The channel of voter `me`, one of `names`, at most [`VoterIx::MOST`]; `run` is random.
    ///
    /// Handshakes are due at once.
    pub fn new(
        me: VoterIx,
        cluster: &str,
        keys: Keyring,
        run: Incarnation,
        mut names: Vec<NameId>,
    ) -> Self {
        let cluster = Cluster::new(cluster);
        // New keys do not change this: only a host with the keys could predict a challenge.
        let nonces = keys.nonces(run);
        names.truncate(VoterIx::MOST);
        let name = names.get(me.index()).copied().unwrap_or_default();
        let me = Own { name, names, run, cluster, keys, nonces, challenges: 0 };
        let voters = (0..).map(VoterIx).zip(&me.names);
        let links = voters.map(|(peer, name)| Link::new(&me, peer, *name)).collect();
        Self { me, links }
    }

    /// Uses these keys from now on. A session continues if the peer has one of them. The next
    /// [`tick`](Self::tick) tells the peers which keys this voter has.
    pub fn set_keys(&mut self, keys: Keyring) {
        if self.me.keys.ids().eq(keys.ids()) {
            return;
        }
        self.me.keys = keys;
        for link in &mut self.links {
            link.set_keys(&self.me);
        }
    }

    /// The run of `voter` that has a session with this voter.
    pub fn run(&self, voter: VoterIx) -> Option<Incarnation> {
        self.links.get(voter.index())?.run()
    }

    /// When an authentic datagram of `voter` last arrived over `path`. Copies count, too.
    pub fn heard(&self, voter: VoterIx, path: usize) -> Option<Instant> {
        debug_assert!(path < PATHS);
        self.links.get(voter.index())?.heard(path)
    }

    /// The keys that `voter` has named in its last handshake, unless it has been silent since that time.
    pub fn keys_if_heard(&self, voter: VoterIx, since: Instant) -> Option<&[KeyId]> {
        self.links.get(voter.index())?.keys_if_heard(since)
    }

    /// When to call [`tick`](Self::tick) next; `None` if there is no other voter.
    pub fn deadline(&self) -> Option<Instant> {
        self.peers().map(Link::deadline).min()
    }

    /// Sends the handshakes that are due.
    pub fn tick(&mut self, now: Instant, out: &mut Vec<Datagram>) {
        for link in &mut self.links {
            if link.name != self.me.name {
                link.tick(&mut self.me, now, out);
            }
        }
    }

    /// Appends to `out` a datagram for `to` with as many of `entries` as fit; returns how many.
    /// `None` if there is no session, so nothing can be sent.
    pub fn seal(
        &mut self,
        to: VoterIx,
        head: &Head,
        entries: &[Entry],
        out: &mut Vec<u8>,
    ) -> Option<usize> {
        self.seal_with(Some(Kind::Data), to, out, |out| codec::encode(head, entries, ROOM, out))
    }

    /// Appends to `out` a datagram for `to` with a list of connections. `None` if there is no
    /// session, or if the list is too long.
    pub fn seal_connections(&mut self, to: VoterIx, list: &[u8], out: &mut Vec<u8>) -> Option<()> {
        self.seal_with(Some(Kind::Connections), to, out, |out| {
            out.extend(list);
            (list.len() <= ROOM).then_some(())
        })
    }

    /// Appends to `out` a datagram for `to` with a message about the record. `None` if there is no
    /// session.
    pub fn seal_record(
        &mut self,
        to: VoterIx,
        message: &RecordMessage,
        out: &mut Vec<u8>,
    ) -> Option<()> {
        self.seal_with(Some(Kind::Record), to, out, |out| {
            record::encode(message, out);
            Some(())
        })
    }

    /// Appends to `out` a datagram for `to` that names this voter's build. `None` if there is no
    /// session.
    pub fn seal_build(
        &mut self,
        to: VoterIx,
        message: &BuildMessage,
        out: &mut Vec<u8>,
    ) -> Option<()> {
        self.seal_with(Some(Kind::Build), to, out, |out| {
            build::encode(message, out);
            Some(())
        })
    }

    /// Like [`seal`](Self::seal), with any content, to test that peers survive it. `None` also if
    /// it is too long.
    pub fn seal_any(&mut self, to: VoterIx, body: &[u8], out: &mut Vec<u8>) -> Option<()> {
        self.seal_with(Some(Kind::Data), to, out, |out| {
            out.extend(body);
            (body.len() <= ROOM).then_some(())
        })
    }

    /// Like [`seal_any`](Self::seal_any), but of a kind or with a message about the record that only
    /// a later version of vipd may know.
    pub fn seal_unknown(&mut self, to: VoterIx, is_record: bool, out: &mut Vec<u8>) -> Option<()> {
        let kind = is_record.then_some(Kind::Record);
        self.seal_with(kind, to, out, |out| {
            out.extend([0xff; 40]);
            Some(())
        })
    }

    fn seal_with<T>(
        &mut self,
        kind: Option<Kind>,
        to: VoterIx,
        out: &mut Vec<u8>,
        write: impl FnOnce(&mut Vec<u8>) -> Option<T>,
    ) -> Option<T> {
        let session = self.links.get_mut(to.index())?.outgoing()?;
        session.seal(kind, &self.me.cluster, out, write)
    }

    /// Opens a datagram that came over `path`; pushes to `out` what must be sent in answer.
    ///
    /// The cheap checks are first: a foreign datagram costs no computation of a tag.
    ///
    /// # Errors
    /// Why the datagram is dropped.
    pub fn open(
        &mut self,
        now: Instant,
        path: usize,
        datagram: &[u8],
        out: &mut Vec<Datagram>,
    ) -> Result<Opened, Dropped> {
        let header = Header::read(datagram).ok_or_else(|| unreadable(datagram))?;
        if header.cluster != self.me.cluster.id() {
            return Err(Dropped::OtherCluster);
        }
        if header.to != self.me.name {
            return Err(Dropped::NotForUs);
        }
        let link = self.links.iter_mut().find(|link| link.name == header.from);
        let link = link.filter(|_| header.from != self.me.name).ok_or(Dropped::NotAVoter)?;
        link.open(&mut self.me, (now, path), (&header, datagram), out)
    }

    fn peers(&self) -> impl Iterator<Item = &Link> {
        self.links.iter().filter(|link| link.name != self.me.name)
    }
}
