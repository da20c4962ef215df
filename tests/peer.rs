//! The channel between voters on a bad network: lost, late, repeated, changed and forged datagrams,
//! restarts, duplicate names, and key changes.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails, also in its helpers")]

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use vipd_formats::types::{Digest, GateId, Incarnation, Instant, ListId, NameId, VoterIx, Voters};
use vipd_formats::wire::peer::{
    Channel, Datagram, Dropped, Entry, Head, Keyring, MAX_DATAGRAM, Opened, Payload, codec,
};

const OLD: &str = "a0a1a2a3a4a5a6a7a8a9aaabacadaeafb0b1b2b3b4b5b6b7b8b9babbbcbdbebf";
const NEW: &str = "c0c1c2c3c4c5c6c7c8c9cacbcccdcecfd0d1d2d3d4d5d6d7d8d9dadbdcdddedf";
const CLUSTER: &str = "lb";
const MILLISECOND: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

fn ring(keys: &[&str]) -> Keyring {
    Keyring::parse(keys.join("\n").as_bytes()).unwrap()
}

/// The id of the key that sealed a datagram.
fn key_of(datagram: &[u8]) -> &[u8] {
    &datagram[4..8]
}

fn kind_of(datagram: &[u8]) -> u8 {
    datagram[3]
}

fn head(clock: u64) -> Head {
    Head {
        active: Digest(1),
        next: Digest(2),
        file: 3,
        votes: true,
        heard: Voters(3),
        clock: Instant::from_nanos(clock),
        gate: Some(GateId(4)),
        watchdog: Some(Duration::from_secs(5)),
    }
}

fn voter(ix: usize) -> VoterIx {
    VoterIx(u8::try_from(ix).unwrap())
}

/// Pseudo-random numbers, the same in each run.
struct Random(u64);

impl Random {
    fn below(&mut self, n: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % n
    }
}

/// A datagram under way.
struct InFlight {
    at: Instant,
    to: usize,
    path: usize,
    bytes: Vec<u8>,
}

/// Voters and the network between them.
struct Net {
    now: Instant,
    nodes: Vec<Channel>,
    random: Random,
    /// Lost datagrams in a thousand.
    loss: u64,
    /// The delay of a datagram in microseconds.
    delay: Range<u64>,
    paths: usize,
    in_flight: Vec<InFlight>,
    /// The receiver and content of every datagram so far.
    log: Vec<(usize, Vec<u8>)>,
    /// Every received message: receiver, sender and number.
    received: Vec<(usize, VoterIx, u64)>,
    /// Every other event, with its time and node.
    events: Vec<(Instant, usize, Opened)>,
    dropped: BTreeMap<(usize, Dropped), usize>,
    sent_count: u64,
}

impl Net {
    fn new(seed: u64, count: usize, keys: &[&str]) -> Self {
        let mut net = Self {
            now: Instant::BOOT + 5 * SECOND,
            nodes: Vec::new(),
            random: Random(seed | 1 << 40),
            loss: 0,
            delay: 100..101,
            paths: 1,
            in_flight: Vec::new(),
            log: Vec::new(),
            received: Vec::new(),
            events: Vec::new(),
            dropped: BTreeMap::new(),
            sent_count: 0,
        };
        for ix in 0..count {
            let run = net.run();
            net.nodes.push(Channel::new(
                voter(ix),
                CLUSTER,
                ring(keys),
                run,
                NameId::numbered(count),
            ));
        }
        net
    }

    fn run(&mut self) -> Incarnation {
        Incarnation(self.random.below(u64::MAX).into())
    }

    fn restart(&mut self, ix: usize, keys: &[&str]) {
        let run = self.run();
        self.nodes[ix] =
            Channel::new(voter(ix), CLUSTER, ring(keys), run, NameId::numbered(self.nodes.len()));
    }

    fn transmit(&mut self, datagram: Datagram) {
        let Datagram { to, bytes } = datagram;
        assert!(bytes.len() <= MAX_DATAGRAM);
        self.log.push((to.index(), bytes.clone()));
        for path in 0..self.paths {
            if self.random.below(1000) >= self.loss {
                let width = self.delay.end - self.delay.start;
                let delay = self.delay.start + self.random.below(width);
                let at = self.now + Duration::from_micros(delay);
                self.in_flight.push(InFlight { at, to: to.index(), path, bytes: bytes.clone() });
            }
        }
    }

    /// Node `ix` receives `bytes` now.
    fn receive(&mut self, ix: usize, path: usize, bytes: &[u8]) -> Result<Opened, Dropped> {
        let mut out = Vec::new();
        let opened = self.nodes[ix].open(self.now, path, bytes, &mut out);
        match &opened {
            Ok(Opened::Data { from, message }) => {
                self.received.push((ix, *from, message.head.clock.nanos()));
            }
            Ok(Opened::Control) => {}
            Ok(event) => self.events.push((self.now, ix, event.clone())),
            Err(dropped) => *self.dropped.entry((ix, *dropped)).or_default() += 1,
        }
        for datagram in out {
            self.transmit(datagram);
        }
        opened
    }

    /// Advances the time and delivers what arrives meanwhile.
    fn advance(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            let due = self.nodes.iter().filter_map(Channel::deadline).min();
            let next = self.in_flight.iter().map(|flight| flight.at).chain(due).min();
            let Some(next) = next.filter(|next| *next <= end) else { break };
            self.now = self.now.max(next);
            let now = self.now;
            let mut out = Vec::new();
            for node in &mut self.nodes {
                node.tick(now, &mut out);
                assert!(
                    node.deadline().is_none_or(|due| due > now),
                    "a deadline that was handled has passed"
                );
            }
            for datagram in out {
                self.transmit(datagram);
            }
            while let Some(at) = self.in_flight.iter().position(|flight| flight.at <= now) {
                let InFlight { to, path, bytes, .. } = self.in_flight.remove(at);
                let _ = self.receive(to, path, &bytes);
            }
        }
        self.now = end;
    }

    /// A datagram from `from` with a new number. `None` without a session.
    fn seal_next(&mut self, from: usize, to: usize) -> Option<(u64, Vec<u8>)> {
        let mut bytes = Vec::new();
        self.sent_count += 1;
        let seal_next = self.nodes[from].seal(voter(to), &head(self.sent_count), &[], &mut bytes);
        seal_next.map(|_| (self.sent_count, bytes))
    }

    fn send(&mut self, from: usize, to: usize) -> Option<u64> {
        let (number, bytes) = self.seal_next(from, to)?;
        self.transmit(Datagram { to: voter(to), bytes });
        Some(number)
    }

    /// Every node sends to every other, again and again for `time`, with pauses between.
    fn exchange(&mut self, time: Duration, pause: Duration) {
        let end = self.now + time;
        while self.now < end {
            for (from, to) in self.pairs() {
                self.send(from, to);
            }
            self.advance(pause);
        }
    }

    fn pairs(&self) -> Vec<(usize, usize)> {
        let all = 0..self.nodes.len();
        all.clone().flat_map(|a| all.clone().map(move |b| (a, b))).filter(|(a, b)| a != b).collect()
    }

    /// Whether every node currently reaches every other.
    fn all_connected(&mut self) -> bool {
        let expected: Option<Vec<_>> =
            self.pairs().into_iter().map(|(a, b)| Some((b, voter(a), self.send(a, b)?))).collect();
        self.advance(20 * MILLISECOND);
        expected.is_some_and(|all| all.iter().all(|one| self.received.contains(one)))
    }

    fn dropped(&self, ix: usize, why: Dropped) -> usize {
        self.dropped.get(&(ix, why)).copied().unwrap_or(0)
    }

    fn session_count(&self) -> usize {
        self.events.iter().filter(|(_, _, event)| matches!(event, Opened::Up { .. })).count()
    }

    fn duplicate_name_count(&self) -> usize {
        self.events
            .iter()
            .filter(|(_, _, event)| matches!(event, Opened::DuplicateName { .. }))
            .count()
    }
}

/// Two voters with an established session.
fn connected_pair() -> Net {
    let mut net = Net::new(1, 2, &[OLD]);
    net.advance(50 * MILLISECOND);
    assert_eq!(net.session_count(), 2);
    assert!(net.all_connected());
    net
}

#[test]
fn a_session_is_ready_after_one_round_trip() {
    for both in [false, true] {
        let mut net = Net::new(1, 2, &[OLD]);
        net.delay = 1000..1001;
        let start = net.now;
        let mut out = Vec::new();
        net.nodes[0].tick(start, &mut out);
        for datagram in out.drain(..) {
            net.transmit(datagram);
        }
        if !both {
            // The second voter sent its first greeting long ago.
            net.nodes[1].tick(start, &mut out);
            out.clear();
        }
        net.advance(2 * MILLISECOND);
        assert!(net.nodes[0].run(VoterIx(1)).is_some(), "{both}");
        let number = net.send(0, 1).unwrap();
        net.advance(MILLISECOND);
        assert!(net.received.contains(&(1, VoterIx(0), number)), "{both}");
        let number = net.send(1, 0).unwrap();
        net.advance(MILLISECOND);
        assert!(net.received.contains(&(0, VoterIx(1), number)), "{both}");
        assert_eq!((net.session_count(), net.duplicate_name_count()), (2, 0));
    }
}

#[test]
fn on_a_bad_network_each_message_is_received_at_most_once() {
    for seed in 1..=20 {
        let mut net = Net::new(seed, 3, &[OLD]);
        (net.loss, net.delay, net.paths) = (300, 50..30_000, 2);
        net.exchange(3 * SECOND, 5 * MILLISECOND);
        net.exchange(SECOND, 5 * MILLISECOND);
        net.loss = 0;
        net.advance(SECOND);
        let once: BTreeSet<_> = net.received.iter().collect();
        assert_eq!(once.len(), net.received.len(), "seed {seed}: a message was received twice");
        // Two paths lose 9 %. Each of the 6 pairs sends 800 messages.
        assert!(net.received.len() > 6 * 800 * 8 / 10, "seed {seed}: {}", net.received.len());
        assert!(net.dropped(0, Dropped::Duplicate) > 100, "seed {seed}");
        assert_eq!(
            (net.session_count(), net.duplicate_name_count()),
            (6, 0),
            "seed {seed}: {:?}",
            net.events
        );
        for why in
            [Dropped::BadTag, Dropped::Malformed, Dropped::DuplicateName, Dropped::UnknownKey]
        {
            assert_eq!(net.dropped(0, why), 0, "seed {seed}: {why:?}");
        }
    }
}

#[test]
fn a_restarted_voter_is_connected_within_milliseconds() {
    for ix in [0, 1] {
        let mut net = connected_pair();
        net.exchange(SECOND, 10 * MILLISECOND);
        let before = net.nodes[1 - ix].run(voter(ix));
        net.restart(ix, &[OLD]);
        net.advance(MILLISECOND);
        assert!(net.all_connected(), "{ix}");
        let after = net.nodes[1 - ix].run(voter(ix));
        assert!(after.is_some() && after != before);
        assert_eq!((net.session_count(), net.duplicate_name_count()), (4, 0));
    }
}

/// The first greeting is lost, and the next one is seconds away. A message of the peer makes the
/// new run known.
#[test]
fn a_restarted_voter_reconnects_when_it_receives_a_message() {
    let mut net = connected_pair();
    net.restart(1, &[OLD]);
    let mut lost = Vec::new();
    for _ in 0..20 {
        net.now += SECOND;
        net.nodes[1].tick(net.now, &mut lost);
    }
    assert!(lost.len() >= 20);
    net.send(0, 1).unwrap();
    net.advance(MILLISECOND);
    assert_eq!(net.dropped(1, Dropped::NoSession), 1);
    assert!(net.nodes[1].run(VoterIx(0)).is_some() && net.all_connected());
}

/// Loses each datagram of the handshake in turn.
#[test]
fn a_handshake_survives_the_loss_of_any_datagram() {
    for lost in 0..8 {
        let mut net = connected_pair();
        net.restart(1, &[OLD]);
        let before = net.log.len();
        let mut gone = false;
        for _ in 0..400 {
            net.advance(Duration::from_micros(100));
            if !gone && net.log.len() > before + lost {
                gone = true;
                let bytes = net.log[before + lost].1.clone();
                net.in_flight.retain(|flight| flight.bytes != bytes);
            }
        }
        assert!(net.all_connected() || net.all_connected(), "without {lost}");
        net.exchange(SECOND, 20 * MILLISECOND);
        assert!(net.all_connected(), "without {lost}");
        assert_eq!((net.session_count(), net.duplicate_name_count()), (4, 0), "without {lost}");
    }
}

#[test]
fn greetings_to_a_silent_peer_become_less_frequent() {
    let mut net = Net::new(1, 2, &[OLD]);
    net.loss = 1000;
    net.advance(SECOND);
    let first = net.log.len();
    assert!((12..=18).contains(&first), "{first}");
    net.advance(10 * SECOND);
    assert!((20..=24).contains(&(net.log.len() - first)), "{}", net.log.len() - first);
}

#[test]
fn only_a_silent_peer_is_greeted_again() {
    let mut net = connected_pair();
    net.advance(50 * MILLISECOND);
    net.log.clear();
    net.exchange(5 * SECOND, 100 * MILLISECOND);
    assert!(net.log.iter().all(|(_, bytes)| kind_of(bytes) == 4));
    net.advance(1100 * MILLISECOND);
    assert!(net.log.iter().any(|(_, bytes)| kind_of(bytes) == 1));
    // A repeated handshake within a session is not reported.
    assert_eq!(net.session_count(), 2);
    assert!(net.all_connected());
}

#[test]
fn datagrams_from_before_a_restart_have_no_effect() {
    for ix in [0, 1] {
        let mut net = connected_pair();
        net.exchange(SECOND, 10 * MILLISECOND);
        net.restart(ix, &[OLD]);
        net.advance(20 * MILLISECOND);
        net.restart(ix, &[OLD]);
        net.advance(20 * MILLISECOND);
        assert!(net.all_connected());
        let runs = [net.nodes[0].run(VoterIx(1)), net.nodes[1].run(VoterIx(0))];
        let (heard, events) = (net.received.len(), net.events.len());
        let old = std::mem::take(&mut net.log);
        for (to, bytes) in old.iter().chain(old.iter().rev()) {
            let opened = net.receive(*to, 0, bytes);
            assert!(!matches!(opened, Ok(Opened::Data { .. } | Opened::Up { .. })), "{opened:?}");
        }
        assert_eq!((net.received.len(), net.events.len()), (heard, events));
        assert_eq!(runs, [net.nodes[0].run(VoterIx(1)), net.nodes[1].run(VoterIx(0))]);
        // The old datagrams caused few answers, and the session still works.
        assert!(net.log.len() < 60, "{}", net.log.len());
        assert!(net.all_connected());
        net.advance(5 * SECOND);
        assert!(net.all_connected());
        assert_eq!((net.events.len(), net.duplicate_name_count()), (events, 0));
    }
}

/// An answer is valid for only one challenge, and only for a few seconds.
#[test]
fn an_answer_to_an_old_greeting_is_refused() {
    let mut net = Net::new(1, 2, &[OLD]);
    let (mut greetings, mut answers) = (Vec::new(), Vec::new());
    net.nodes[0].tick(net.now, &mut greetings);
    let hello = greetings.remove(0).bytes;
    net.nodes[1].open(net.now, 0, &hello, &mut answers).unwrap();
    let answer = answers.remove(0).bytes;
    net.now += 5 * SECOND + MILLISECOND;
    assert_eq!(net.receive(0, 0, &answer), Err(Dropped::Replay));
    assert!(net.in_flight.is_empty());
}

/// Repeats greetings and data that an attacker could have recorded.
#[test]
fn a_flood_of_recorded_datagrams_gets_few_answers() {
    let mut net = connected_pair();
    net.exchange(100 * MILLISECOND, 10 * MILLISECOND);
    let old = std::mem::take(&mut net.log);
    net.restart(1, &[OLD]);
    net.advance(20 * MILLISECOND);
    net.log.clear();
    for _ in 0..100 {
        for (to, bytes) in &old {
            let _ = net.receive(*to, 0, bytes);
        }
        net.advance(10 * MILLISECOND);
    }
    // In one second: at most 3 + 10 greetings in each direction, and the answers to them.
    let answers = net.log.iter().filter(|(_, bytes)| kind_of(bytes) != 4).count();
    assert!(answers < 120, "{answers}");
    assert!(net.all_connected());
}

#[test]
fn a_flood_of_greetings_gets_few_answers() {
    let mut net = connected_pair();
    net.log.clear();
    for _ in 0..200 {
        let run = net.run();
        let mut other = Channel::new(VoterIx(1), CLUSTER, ring(&[OLD]), run, NameId::numbered(2));
        let mut out = Vec::new();
        other.tick(net.now, &mut out);
        let _ = net.receive(0, 0, &out[0].bytes);
    }
    assert_eq!(net.log.len(), 16);
    assert_eq!(net.dropped(0, Dropped::Limited), 200 - 16);
    assert_eq!(net.session_count(), 2);
    assert!(net.all_connected());
}

#[test]
fn two_hosts_with_the_same_name_are_reported_and_both_ignored() {
    let mut net = connected_pair();
    // The second host completes a handshake, which looks like a restart. But the first host still
    // runs.
    let first = net.nodes.remove(1);
    let run = net.run();
    net.nodes.push(Channel::new(VoterIx(1), CLUSTER, ring(&[OLD]), run, NameId::numbered(2)));
    net.advance(20 * MILLISECOND);
    assert!(net.all_connected());
    assert_eq!(net.duplicate_name_count(), 0);
    let mut first = Some(first);
    let mut take_turns = |net: &mut Net| {
        let other = first.replace(net.nodes.remove(1)).unwrap();
        net.nodes.push(other);
        net.in_flight.clear();
    };
    take_turns(&mut net);
    net.exchange(100 * MILLISECOND, 10 * MILLISECOND);
    assert_eq!(net.duplicate_name_count(), 1, "{:?}", net.events);
    let heard = net.received.iter().filter(|(ix, ..)| *ix == 0).count();
    for _ in 0..20 {
        take_turns(&mut net);
        net.exchange(900 * MILLISECOND, 50 * MILLISECOND);
        assert!(net.nodes[0].run(VoterIx(1)).is_none());
        assert!(net.seal_next(0, 1).is_none());
    }
    assert_eq!(net.received.iter().filter(|(ix, ..)| *ix == 0).count(), heard);
    assert!(net.dropped(0, Dropped::DuplicateName) > 100);
    assert!(net.duplicate_name_count() > 15, "{}", net.duplicate_name_count());
    // One of them stops for good.
    let (session_count, duplicate_name_count) = (net.session_count(), net.duplicate_name_count());
    net.exchange(9 * SECOND, 100 * MILLISECOND);
    assert_eq!(net.received.iter().filter(|(ix, ..)| *ix == 0).count(), heard);
    net.exchange(2 * SECOND, 100 * MILLISECOND);
    assert!(net.all_connected());
    assert!(
        net.session_count() > session_count && net.duplicate_name_count() == duplicate_name_count
    );
    // It comes back.
    take_turns(&mut net);
    net.exchange(100 * MILLISECOND, 10 * MILLISECOND);
    assert_eq!(net.duplicate_name_count(), duplicate_name_count + 1);
}

/// Three voters get a new key and lose the old one, in any order.
#[test]
fn no_message_is_lost_while_the_key_changes() {
    let orders = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
    for (seed, (adding, removing)) in
        (1..).zip(orders.iter().flat_map(|a| orders.iter().map(move |r| (a, r))))
    {
        // The new key should be the first in the file, but must also work as the second.
        for both in [[NEW, OLD], [OLD, NEW]] {
            let mut net = Net::new(seed, 3, &[OLD]);
            net.advance(50 * MILLISECOND);
            let steps = adding.iter().map(|ix| (*ix, &both[..]));
            for (ix, keys) in steps.chain(removing.iter().map(|ix| (*ix, &[NEW][..]))) {
                net.nodes[ix].set_keys(ring(keys));
                // Messages also arrive while a key change is under way.
                for _ in 0..4 {
                    net.exchange(MILLISECOND, Duration::from_micros(50));
                    net.advance(MILLISECOND);
                }
                assert!(net.all_connected(), "{adding:?} {removing:?} at {ix}");
            }
            let new = ring(&[NEW]).ids().next().unwrap().0.to_be_bytes();
            for (a, b) in net.pairs() {
                assert_eq!(key_of(&net.seal_next(a, b).unwrap().1), new);
            }
            assert_eq!((net.session_count(), net.duplicate_name_count()), (6, 0));
            // The 6 datagrams of the check above were never sent.
            if both == [NEW, OLD] {
                assert_eq!(net.received.len(), usize::try_from(net.sent_count).unwrap() - 6);
            }
        }
    }
}

#[test]
fn voters_without_a_common_key_do_not_reach_each_other() {
    let mut net = connected_pair();
    net.nodes[0].set_keys(ring(&[NEW]));
    assert!(net.seal_next(0, 1).is_none());
    let (_, old) = net.seal_next(1, 0).unwrap();
    let opened = net.receive(0, 0, &old);
    assert_eq!(opened, Err(Dropped::UnknownKey), "it says at once what is wrong");
    net.advance(SECOND);
    assert!(!net.all_connected());
    assert!(net.dropped(0, Dropped::UnknownKey) > 0);
    net.nodes[1].set_keys(ring(&[NEW, OLD]));
    net.advance(20 * MILLISECOND);
    assert!(net.all_connected());
}

/// A datagram of each kind with its receiver, and a network that has received none of them.
fn one_of_each_kind() -> (Net, Vec<(usize, Vec<u8>)>) {
    let mut net = Net::new(1, 2, &[OLD]);
    let mut out = Vec::new();
    net.nodes[0].tick(net.now, &mut out);
    let hello = out.remove(0).bytes;
    let mut all = vec![(1, hello.clone())];
    net.receive(1, 0, &hello).unwrap();
    let answer = net.in_flight.remove(0).bytes;
    all.push((0, answer.clone()));
    let mut fresh = Net::new(1, 2, &[OLD]);
    fresh.nodes[0].tick(net.now, &mut out);
    fresh.receive(1, 0, &hello).unwrap();
    fresh.in_flight.clear();
    net.receive(0, 0, &answer).unwrap();
    let last = net.in_flight.remove(0).bytes;
    all.push((1, last.clone()));
    net.receive(1, 0, &last).unwrap();
    fresh.receive(0, 0, &answer).unwrap();
    fresh.in_flight.clear();
    fresh.receive(1, 0, &last).unwrap();
    fresh.in_flight.clear();
    all.push((0, net.in_flight.remove(0).bytes));
    all.push((1, net.seal_next(0, 1).unwrap().1));
    let kinds: Vec<_> = all.iter().map(|(_, bytes)| kind_of(bytes)).collect();
    assert_eq!(kinds, [1, 2, 2, 3, 4]);
    (fresh, all)
}

#[test]
fn a_datagram_with_any_changed_or_missing_byte_is_refused() {
    let (mut net, all) = one_of_each_kind();
    for (to, bytes) in &all {
        for at in 0..bytes.len() {
            for change in [0x01, 0x80, 0xff] {
                let mut changed = bytes.clone();
                changed[at] ^= change;
                let opened = net.receive(*to, 0, &changed);
                let kind = kind_of(bytes);
                assert!(opened.is_err(), "kind {kind}, byte {at}: {opened:?}");
            }
            assert!(net.receive(*to, 0, &bytes[..at]).is_err());
        }
        let longer = [&bytes[..], &[0]].concat();
        assert!(net.receive(*to, 0, &longer).is_err());
    }
    let (data, ready) = (&all[4].1, &all[3].1);
    assert!(matches!(net.receive(1, 0, data), Ok(Opened::Data { .. })));
    assert_eq!(net.receive(0, 0, ready), Ok(Opened::Control));
    assert_eq!(net.receive(1, 1, data), Err(Dropped::Duplicate));
}

#[test]
fn each_kind_of_foreign_datagram_is_counted_separately() {
    let (mut net, all) = one_of_each_kind();
    for (to, bytes) in &all {
        // Back to its sender.
        assert_eq!(net.receive(1 - to, 0, bytes), Err(Dropped::NotForUs));
        let mut forged = bytes.clone();
        forged[16..32].rotate_left(8);
        let expected = if kind_of(bytes) < 3 { Dropped::BadTag } else { Dropped::NoSession };
        assert_eq!(net.receive(1 - to, 0, &forged), Err(expected));
        let rows = [
            (0, Dropped::NotOurs),
            (2, Dropped::OtherVersion),
            (8, Dropped::OtherCluster),
            (15, Dropped::OtherCluster),
            (16, Dropped::NotAVoter),
            (4, Dropped::UnknownKey),
        ];
        for (at, expected) in rows {
            let mut changed = bytes.clone();
            changed[at] ^= 0x40;
            let opened = net.receive(*to, 0, &changed);
            assert_eq!(opened, Err(expected), "kind {}, byte {at}", kind_of(bytes));
        }
        let mut ours = bytes.clone();
        ours.copy_within(24..32, 16);
        assert_eq!(net.receive(*to, 0, &ours), Err(Dropped::NotAVoter));
    }
}

#[test]
fn clusters_with_another_name_or_key_ignore_each_other() {
    let mut net = Net::new(1, 2, &[OLD]);
    let run = net.run();
    net.nodes[1] = Channel::new(VoterIx(1), "another", ring(&[OLD]), run, NameId::numbered(2));
    net.advance(SECOND);
    assert!(net.dropped(0, Dropped::OtherCluster) > 5 && net.dropped(1, Dropped::OtherCluster) > 5);
    net.restart(1, &[NEW]);
    net.advance(SECOND);
    assert!(net.dropped(0, Dropped::UnknownKey) > 5);
    assert_eq!(net.session_count(), 0);
}

#[test]
fn many_groups_are_split_over_several_datagrams() {
    let mut net = connected_pair();
    let entry = |list| {
        let payload = Payload::Request {
            gate: GateId(u128::from(list) << 100),
            round: 7,
            epoch: 8,
            restart: false,
        };
        Entry { list: ListId(list), payload }
    };
    let entries: Vec<_> = (0..500).map(entry).collect();
    let (mut rest, mut heard, mut bytes) = (&entries[..], Vec::new(), Vec::new());
    while !rest.is_empty() {
        bytes.clear();
        let sent = net.nodes[0].seal(VoterIx(1), &head(1), rest, &mut bytes).unwrap();
        assert!(sent > 0 && bytes.len() <= MAX_DATAGRAM);
        let full = MAX_DATAGRAM - codec::LONGEST_ENTRY;
        assert!(sent == rest.len() || bytes.len() > full, "{}", bytes.len());
        let Ok(Opened::Data { from: VoterIx(0), message }) = net.receive(1, 0, &bytes) else {
            panic!("data");
        };
        heard.extend(message.entries);
        rest = &rest[sent..];
    }
    assert_eq!(heard, entries);
}

#[test]
fn invalid_content_is_dropped_although_its_signature_is_right() {
    let mut net = connected_pair();
    let mut bytes = Vec::new();
    for body in [&b""[..], b"nonsense", &[0xff; 300]] {
        bytes.clear();
        net.nodes[0].seal_any(VoterIx(1), body, &mut bytes).unwrap();
        assert_eq!(net.receive(1, 0, &bytes), Err(Dropped::Malformed));
    }
    assert_eq!(net.nodes[0].seal_any(VoterIx(1), &[0; 1200], &mut bytes), None);
    assert!(net.all_connected());
}

/// Hosts are upgraded one after the other, so a version must tolerate what only the next one knows.
/// Unknown entries of a message are skipped, too: see `codec`.
#[test]
fn what_only_a_later_version_sends_is_skipped() {
    let mut net = connected_pair();
    for is_record in [false, true] {
        let mut bytes = Vec::new();
        net.nodes[0].seal_unknown(VoterIx(1), is_record, &mut bytes).unwrap();
        assert_eq!(net.receive(1, 0, &bytes), Ok(Opened::Control));
    }
    assert!(net.all_connected());
}

#[test]
fn a_path_counts_as_working_although_it_is_the_slower_one() {
    let mut net = connected_pair();
    net.advance(SECOND);
    let (_, bytes) = net.seal_next(0, 1).unwrap();
    let before = net.nodes[1].heard(VoterIx(0), 0).unwrap();
    assert!(before < net.now && net.nodes[1].heard(VoterIx(0), 1).is_none());
    assert!(net.receive(1, 0, &bytes).is_ok());
    assert_eq!(net.receive(1, 1, &bytes), Err(Dropped::Duplicate));
    let mut forged = bytes;
    *forged.last_mut().unwrap() ^= 1;
    assert_eq!(net.receive(1, 2, &forged), Err(Dropped::BadTag));
    let heard = [0, 1, 2].map(|path| net.nodes[1].heard(VoterIx(0), path));
    assert_eq!(heard, [Some(net.now), Some(net.now), None]);
}

/// A virtual machine that resumes from a snapshot repeats old counters.
#[test]
fn datagrams_with_an_old_counter_are_refused() {
    let mut net = connected_pair();
    net.exchange(20 * SECOND, 10 * MILLISECOND);
    let (_, old) = net.seal_next(0, 1).unwrap();
    net.exchange(15 * SECOND, 10 * MILLISECOND);
    assert_eq!(net.receive(1, 0, &old), Err(Dropped::Replay));
}

#[test]
fn a_new_channel_in_the_same_run_reconnects() {
    let mut net = connected_pair();
    let run = net.nodes[0].run(VoterIx(1)).unwrap();
    net.nodes[1] = Channel::new(VoterIx(1), CLUSTER, ring(&[OLD]), run, NameId::numbered(2));
    net.advance(5 * MILLISECOND);
    assert!(net.all_connected());
    assert_eq!(
        (net.session_count(), net.duplicate_name_count()),
        (3, 0),
        "only the new channel reports a session"
    );
}

#[test]
fn a_single_voter_sends_nothing() {
    let mut alone =
        Channel::new(VoterIx(0), CLUSTER, ring(&[OLD]), Incarnation(1), NameId::numbered(1));
    let mut out = Vec::new();
    alone.tick(Instant::BOOT, &mut out);
    assert_eq!((alone.deadline(), out), (None, Vec::new()));
}

#[test]
fn every_reason_to_drop_a_datagram_has_its_own_name() {
    let names: BTreeSet<_> = Dropped::ALL.iter().map(|dropped| dropped.name()).collect();
    assert_eq!(names.len(), Dropped::ALL.len());
    assert!(Dropped::ALL.iter().enumerate().all(|(ix, dropped)| dropped.index() == ix));
}
