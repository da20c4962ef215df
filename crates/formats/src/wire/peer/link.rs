//! The link to one peer: handshakes, sessions, and whether two machines use its name.
//!
//! ```text
//!  a                                  b
//!  Hello  run a, challenge a       ->      proves nothing: it may be old
//!                                  <- Answer  run b, challenge b, echo of a's
//!  b exists; a has the session
//!  Answer echo of b's, the last    ->      a exists; b has the session
//!                                  <- Ready   in the session
//!  data                           <->      data
//! ```
//!
//! An end that gets its own fresh challenge back knows that the answering run exists now. Nothing
//! less changes any state, and a repeated `Hello` only costs an answer. Both ends derive the same
//! session from the runs and the challenges, even if both send `Hello` at the same time.

use std::time::Duration;

use super::channel::{Datagram, Opened, Own};
use super::codec::{self, Malformed};
use super::datagram::{self, Echo, Handshake, Header, Kind};
use super::keys::{End, KeyId, Nonce, Seal};
use super::session::Session;
use super::{Dropped, build, record};
use crate::backoff::Backoff;
use crate::types::{Incarnation, Instant, NameId, VoterIx};

/// The pause after the first handshake. It doubles each time.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
/// The pauses between handshakes with a peer that does not answer.
const PAUSES: Backoff = Backoff::new(FIRST_PAUSE, Duration::from_secs(1));
/// After this silence a peer with a session gets a handshake, because it may have lost the session.
const SILENCE: Duration = Duration::from_secs(1);
/// How long the other end may take to confirm a session before the next handshake.
const CONFIRM: Duration = Duration::from_millis(250);
/// How long a challenge is sent, so that any of several handshakes can be answered.
const CHALLENGE_USED: Duration = Duration::from_secs(2);
/// How long it is accepted. An answer that somebody delays for longer is void.
const CHALLENGE_LIFE: Duration = Duration::from_secs(5);
/// How long only one machine must be heard before its name counts as unique again.
const DUPLICATE_QUIET: Duration = Duration::from_secs(10);

/// Answers to handshakes: this many at once, then one per interval.
const ANSWERS: (u32, Duration) = (16, Duration::from_millis(20));
/// Handshakes that follow from datagrams that could not be opened.
const UNSOLICITED: (u32, Duration) = (3, Duration::from_millis(100));

/// How many runs of a peer are remembered.
const RUNS: usize = 8;
/// How many sessions with its current run are kept.
const SESSIONS: usize = 4;
/// How many paths to a peer are distinguished.
pub(super) const PATHS: usize = 8;

/// A token bucket.
#[derive(Clone, Copy, Debug)]
struct Bucket {
    left: u32,
    since: Instant,
}

impl Bucket {
    fn take(&mut self, now: Instant, (most, every): (u32, Duration)) -> bool {
        let earned = now.since(self.since).as_nanos() / every.as_nanos().max(1);
        let earned = u32::try_from(earned).unwrap_or(u32::MAX);
        self.left = self.left.saturating_add(earned).min(most);
        self.since = if self.left == most { now } else { self.since + every * earned };
        let is_some = self.left > 0;
        self.left = self.left.saturating_sub(1);
        is_some
    }
}

/// A run of the peer.
#[derive(Clone, Copy, Debug)]
struct KnownRun {
    run: Incarnation,
    /// The highest counter of its handshakes.
    last_handshake: u64,
    /// Whether a later run has proved that it exists.
    is_superseded: bool,
}

#[derive(Clone, Copy, Debug)]
struct Challenge {
    nonce: Nonce,
    made: Instant,
}

#[derive(Debug)]
struct HandshakeSeals {
    key: KeyId,
    from_them: Seal,
    to_them: Seal,
}

/// The channel's state of one peer.
#[derive(Debug)]
pub(super) struct Link {
    peer: VoterIx,
    pub(super) name: NameId,
    seals: Vec<HandshakeSeals>,
    challenge: Option<Challenge>,
    /// The counter of our latest handshake.
    last_handshake: u64,
    /// The latest run that proved that it exists.
    run: Option<Incarnation>,
    /// All runs that are remembered, the latest at the end.
    runs: Vec<KnownRun>,
    /// Sessions with the current run, the newest at the end. There are several because the other
    /// end may never confirm the newest, and datagrams of an older one may still arrive.
    sessions: Vec<Session>,
    /// The peer does not know our current keys.
    is_stale: bool,
    /// Until when two machines are assumed to use the name.
    duplicate_until: Option<Instant>,
    due: Instant,
    pause: Duration,
    heard: Instant,
    paths: [Option<Instant>; PATHS],
    answers: Bucket,
    unsolicited: Bucket,
}

impl Link {
    pub(super) fn new(me: &Own, peer: VoterIx, name: NameId) -> Self {
        let full = |(left, _)| Bucket { left, since: Instant::BOOT };
        let mut link = Self {
            peer,
            name,
            seals: Vec::new(),
            challenge: None,
            last_handshake: 0,
            run: None,
            runs: Vec::with_capacity(RUNS),
            sessions: Vec::with_capacity(SESSIONS + 1),
            is_stale: false,
            duplicate_until: None,
            due: Instant::BOOT,
            pause: FIRST_PAUSE,
            heard: Instant::BOOT,
            paths: [None; PATHS],
            answers: full(ANSWERS),
            unsolicited: full(UNSOLICITED),
        };
        link.set_keys(me);
        link
    }

    /// Uses the keys of `me` from now on. Sessions continue if the peer has one of the keys.
    pub(super) fn set_keys(&mut self, me: &Own) {
        let seals = |key: &super::keys::Key| HandshakeSeals {
            key: key.id,
            from_them: key.handshake(&me.cluster, self.name, me.name),
            to_them: key.handshake(&me.cluster, me.name, self.name),
        };
        self.seals = me.keys.keys().iter().map(seals).collect();
        self.sessions.retain_mut(|session| session.set_keys(&me.keys, &me.cluster));
        // The peer learns the keys in a new handshake: one that has begun still carries the old
        // ones.
        self.challenge = None;
        self.is_stale = true;
        self.due = Instant::BOOT;
        self.pause = FIRST_PAUSE;
    }

    /// The run that has a session, unless two machines use its name.
    pub(super) fn run(&self) -> Option<Incarnation> {
        if self.duplicate_until.is_some() {
            None
        } else {
            self.sessions.last().map(|s| s.theirs.run)
        }
    }

    /// When an authentic datagram last arrived over `path`.
    pub(super) fn heard(&self, path: usize) -> Option<Instant> {
        self.paths.get(path).copied().flatten()
    }

    /// The keys of the peer, unless it has been silent since that time.
    pub(super) fn keys_if_heard(&self, since: Instant) -> Option<&[KeyId]> {
        let session = self.sessions.last().filter(|_| self.heard >= since)?;
        Some(&session.their_keys)
    }

    /// When [`tick`](Self::tick) has something to do.
    pub(super) fn deadline(&self) -> Instant {
        self.duplicate_until.map_or(self.due, |until| until.min(self.due))
    }

    /// Sends a handshake if one is due.
    pub(super) fn tick(&mut self, me: &mut Own, now: Instant, out: &mut Vec<Datagram>) {
        if self.duplicate_until.is_some_and(|until| until <= now) {
            // The machine that is left must prove that it exists, and is then reported as up.
            self.duplicate_until = None;
            self.run = None;
            self.sessions.clear();
            (self.due, self.pause) = (now, FIRST_PAUSE);
        }
        if self.due > now {
            return;
        }
        let is_well = self.sessions.last().is_some_and(|session| session.is_confirmed);
        if is_well && !self.is_stale && now.since(self.heard) < SILENCE {
            self.due = self.heard + SILENCE;
        } else {
            self.send_hello(me, now, out);
            self.due = now + self.pause;
            self.pause = PAUSES.after(self.pause);
        }
    }

    /// The session for sending: the newest that the other end has confirmed, or else the newest.
    pub(super) fn outgoing(&mut self) -> Option<&mut Session> {
        if self.duplicate_until.is_some() {
            return None;
        }
        let confirmed = self.sessions.iter().rposition(|session| session.is_confirmed);
        let at = confirmed.or_else(|| self.sessions.len().checked_sub(1))?;
        self.sessions.get_mut(at)
    }

    /// The other end has the session at `at`. If that is the newest, no handshake is due for a
    /// while.
    fn confirm(&mut self, now: Instant, at: usize) {
        let is_newest = at + 1 == self.sessions.len();
        if let Some(session) = self.sessions.get_mut(at).filter(|session| !session.is_confirmed) {
            session.is_confirmed = true;
            if is_newest {
                (self.due, self.pause) = (now + SILENCE, FIRST_PAUSE);
            }
        }
    }

    /// Opens a datagram from this peer.
    pub(super) fn open(
        &mut self,
        me: &mut Own,
        (now, path): (Instant, usize),
        (header, datagram): (&Header, &[u8]),
        out: &mut Vec<Datagram>,
    ) -> Result<Opened, Dropped> {
        match header.kind {
            Some(kind @ (Kind::Hello | Kind::Answer)) => {
                let seals = self.seals.iter().find(|seals| seals.key == header.key);
                let seals = seals.ok_or(Dropped::UnknownKey)?;
                let body = datagram::body(&seals.from_them, datagram).ok_or(Dropped::BadTag)?;
                let handshake = Handshake::read(body, kind == Kind::Answer);
                // A peer must list the key that it seals with.
                let handshake = handshake.filter(|g| g.keys.contains(&header.key));
                let handshake = handshake.ok_or(Dropped::Malformed)?;
                match handshake.echo {
                    None => self.handle_hello(me, now, header, &handshake, out),
                    Some(echo) => {
                        self.handle_answer(me, (now, path), header.key, (handshake, echo), out)
                    }
                }
            }
            kind @ (None
            | Some(
                Kind::Ready | Kind::Data | Kind::Connections | Kind::Record | Kind::Build,
            )) => {
                let opened = self.open_in_session(now, path, kind, header, datagram);
                let is_foreign = matches!(opened, Err(Dropped::NoSession | Dropped::UnknownKey));
                if is_foreign && self.unsolicited.take(now, UNSOLICITED) {
                    // One end has restarted, or has other keys. Nothing proves this, so such
                    // handshakes must be rare; but a peer that restarted must be found at once.
                    self.send_hello(me, now, out);
                }
                opened
            }
        }
    }

    /// Opens a datagram of a session. One of a kind that only a later version knows is skipped.
    fn open_in_session(
        &mut self,
        now: Instant,
        path: usize,
        kind: Option<Kind>,
        header: &Header,
        datagram: &[u8],
    ) -> Result<Opened, Dropped> {
        // This also tells a peer with another key from one that has only restarted.
        if !self.seals.iter().any(|seals| seals.key == header.key) {
            return Err(Dropped::UnknownKey);
        }
        let at = self.sessions.iter().position(|session| session.is_of(header));
        let at = at.ok_or(Dropped::NoSession)?;
        let session = self.sessions.get_mut(at).ok_or(Dropped::NoSession)?;
        let body = session.body(header, datagram)?;
        if let Some(last) = self.paths.get_mut(path) {
            *last = Some(now);
        }
        session.note(header.counter)?;
        let (run, numbers) = (session.theirs.run, session.numbers.clone());
        self.heard = now;
        self.confirm(now, at);
        if self.duplicate_until.is_some() {
            return Err(Dropped::DuplicateName);
        }
        match kind {
            None => Ok(Opened::Control),
            Some(Kind::Connections) => {
                Ok(Opened::Connections { from: self.peer, run, list: body.to_vec() })
            }
            Some(Kind::Record) => match record::decode(body) {
                Ok(message) => Ok(Opened::Record { from: self.peer, message }),
                Err(Malformed::Kind(_)) => Ok(Opened::Control),
                Err(_) => Err(Dropped::Malformed),
            },
            Some(Kind::Build) => {
                let message = build::decode(body).map_err(|_| Dropped::Malformed)?;
                Ok(Opened::Build { from: self.peer, message })
            }
            Some(Kind::Data) => {
                let mut message = codec::decode(body).map_err(|_| Dropped::Malformed)?;
                message.renumber(&numbers);
                Ok(Opened::Data { from: self.peer, message })
            }
            Some(Kind::Ready | Kind::Hello | Kind::Answer) if body.is_empty() => {
                Ok(Opened::Control)
            }
            Some(Kind::Ready | Kind::Hello | Kind::Answer) => Err(Dropped::Malformed),
        }
    }

    /// Handles a `Hello`, which may be old.
    fn handle_hello(
        &mut self,
        me: &mut Own,
        now: Instant,
        header: &Header,
        handshake: &Handshake,
        out: &mut Vec<Datagram>,
    ) -> Result<Opened, Dropped> {
        // Copies over several paths or with several keys get one answer.
        if let Some(known_run) = self.runs.iter().find(|known_run| known_run.run == handshake.run) {
            match header.counter.cmp(&known_run.last_handshake) {
                std::cmp::Ordering::Less => return Err(Dropped::Replay),
                std::cmp::Ordering::Equal => return Err(Dropped::Duplicate),
                std::cmp::Ordering::Greater => {}
            }
        }
        if !self.answers.take(now, ANSWERS) {
            return Err(Dropped::Limited);
        }
        self.known_run(handshake.run).last_handshake = header.counter;
        // If there is a session already, our last answer was lost: repeat it.
        let same = self.sessions.iter().find(|session| {
            (session.theirs.run, session.theirs.nonce) == (handshake.run, handshake.nonce)
        });
        let nonce = match same {
            Some(session) => session.mine.nonce,
            None => self.challenge(me, now),
        };
        let echo = Echo { run: handshake.run, nonce: handshake.nonce, is_last: false };
        self.send_handshake(me, now, Some(header.key), nonce, Some(echo), out);
        Ok(Opened::Control)
    }

    /// Handles an `Answer`.
    fn handle_answer(
        &mut self,
        me: &mut Own,
        (now, path): (Instant, usize),
        key: KeyId,
        (handshake, echo): (Handshake, Echo),
        out: &mut Vec<Datagram>,
    ) -> Result<Opened, Dropped> {
        let Handshake { run, nonce, names, keys, .. } = handshake;
        let mine = End { voter: me.name, run: me.run, nonce: echo.nonce };
        let theirs = End { voter: self.name, run, nonce };
        let same = |session: &Session| (session.mine, session.theirs) == (mine, theirs);
        if let Some(at) = self.sessions.iter().position(same) {
            // The other end sends the last answer only if it has the session.
            if echo.is_last {
                self.confirm(now, at);
            }
            return Ok(Opened::Control);
        }
        let is_fresh = self.challenge.is_some_and(|challenge| {
            challenge.nonce == echo.nonce && now.since(challenge.made) <= CHALLENGE_LIFE
        });
        if echo.run != me.run || !is_fresh {
            return Err(Dropped::Replay);
        }
        let session = Session::new(&me.keys, &me.cluster, [mine, theirs], keys);
        let mut session = session.ok_or(Dropped::UnknownKey)?;
        session.numbers = numbers(&names, &me.names);
        // A challenge proves something only once.
        self.challenge = None;
        self.heard = now;
        if let Some(last) = self.paths.get_mut(path) {
            *last = Some(now);
        }
        let opened = self.establish(now, session, echo.is_last);
        if echo.is_last {
            self.send_ready(me, out);
        } else {
            let echo = Echo { run, nonce, is_last: true };
            self.send_handshake(me, now, Some(key), mine.nonce, Some(echo), out);
        }
        Ok(opened)
    }

    /// Uses a new session with a run that has proved that it exists.
    fn establish(&mut self, now: Instant, mut session: Session, is_confirmed: bool) -> Opened {
        let run = session.theirs.run;
        let is_other = self.run.is_some_and(|last| last != run);
        let was_up = !self.sessions.is_empty();
        if let Some(last) = self.run.filter(|_| is_other) {
            self.known_run(last).is_superseded = true;
        }
        let is_back = std::mem::take(&mut self.known_run(run).is_superseded);
        self.run = Some(run);
        session.is_confirmed = is_confirmed;
        if is_other {
            self.sessions.clear();
        }
        self.sessions.push(session);
        if self.sessions.len() > SESSIONS {
            // Remove the oldest session, but keep the one for sending.
            let used = self.sessions.iter().rposition(|session| session.is_confirmed);
            self.sessions.remove(usize::from(used == Some(0)));
        }
        self.is_stale = false;
        if is_confirmed {
            (self.due, self.pause) = (now + SILENCE, FIRST_PAUSE);
        } else {
            self.due = now + CONFIRM.max(self.pause);
        }
        if is_back || (is_other && self.duplicate_until.is_some()) {
            self.duplicate_until = Some(now + DUPLICATE_QUIET);
            Opened::DuplicateName { from: self.peer }
        } else if self.duplicate_until.is_none() && (is_other || !was_up) {
            Opened::Up { from: self.peer, run }
        } else {
            Opened::Control
        }
    }

    /// The record of `run`, which becomes the latest one.
    fn known_run(&mut self, run: Incarnation) -> &mut KnownRun {
        let known_run = match self.runs.iter().position(|known_run| known_run.run == run) {
            Some(at) => self.runs.remove(at),
            None => KnownRun { run, last_handshake: 0, is_superseded: false },
        };
        if self.runs.len() == RUNS {
            // Keep the run that has a session.
            let at = self.runs.iter().position(|known_run| Some(known_run.run) != self.run);
            self.runs.remove(at.unwrap_or(0));
        }
        self.runs.push(known_run);
        let last = self.runs.len() - 1;
        &mut self.runs[last]
    }

    /// The challenge to send now.
    fn challenge(&mut self, me: &mut Own, now: Instant) -> Nonce {
        match self.challenge {
            Some(challenge) if now.since(challenge.made) < CHALLENGE_USED => challenge.nonce,
            Some(_) | None => {
                let nonce = me.nonce(now, self.name);
                self.challenge = Some(Challenge { nonce, made: now });
                nonce
            }
        }
    }

    fn send_hello(&mut self, me: &mut Own, now: Instant, out: &mut Vec<Datagram>) {
        let nonce = self.challenge(me, now);
        self.send_handshake(me, now, None, nonce, None, out);
    }

    /// Sends a handshake with `key`, or with every key if the peer's keys are not known.
    fn send_handshake(
        &mut self,
        me: &Own,
        now: Instant,
        key: Option<KeyId>,
        nonce: Nonce,
        echo: Option<Echo>,
        out: &mut Vec<Datagram>,
    ) {
        // The time makes this rise even if the same run opens another channel.
        self.last_handshake = now.nanos().max(self.last_handshake + 1);
        let handshake = Handshake {
            run: me.run,
            nonce,
            names: me.names.clone(),
            keys: me.keys.ids().collect(),
            echo,
        };
        let kind = if echo.is_some() { Kind::Answer } else { Kind::Hello };
        for seals in self.seals.iter().filter(|seals| key.is_none_or(|key| key == seals.key)) {
            let header = Header {
                kind: Some(kind),
                key: seals.key,
                cluster: me.cluster.id(),
                from: me.name,
                to: self.name,
                session: 0,
                counter: self.last_handshake,
            };
            let mut bytes = Vec::with_capacity(256);
            header.write(&mut bytes);
            handshake.write(&mut bytes);
            datagram::close(&seals.to_them, 0, &mut bytes);
            out.push(Datagram { to: self.peer, bytes });
        }
    }

    /// Confirms the session to the other end.
    fn send_ready(&mut self, me: &Own, out: &mut Vec<Datagram>) {
        let mut bytes = Vec::with_capacity(64);
        let sealed = self.sessions.last_mut().and_then(|session| {
            session.seal(Some(Kind::Ready), &me.cluster, &mut bytes, |_| Some(()))
        });
        if sealed.is_some() {
            out.push(Datagram { to: self.peer, bytes });
        }
    }
}

/// The number that this host gives each voter of the peer's file; empty if both number all voters
/// in the same way.
fn numbers(theirs: &[NameId], ours: &[NameId]) -> Vec<VoterIx> {
    if theirs == ours {
        return Vec::new();
    }
    let number = |name: &NameId| (0..).map(VoterIx).zip(ours).find(|(_, other)| *other == name);
    theirs.iter().map(|name| number(name).map_or(VoterIx::UNKNOWN, |(voter, _)| voter)).collect()
}
