//! Converts a [`Message`] to bytes and back. The layouts are fixed, and numbers are big endian.
//!
//! Each message has exactly one encoding: unused fields are zero, and other bytes are refused. So a
//! decoded message encodes to the same bytes.
//!
//! ```text
//! head    active 16, next 16, file 8, flags 1 (bit 0: votes, 1: has a gate, 2: has a watchdog),
//!         heard 4, clock 8, gate 16, watchdog 4, number of entries 2
//! entry   length of what follows, list 8, kind 1, then by kind
//! 1 request         request id, epoch
//! 2 grant           request id
//! 3 deny            request id, why 1, then by reason
//!             1 held: voter 1, left 4     2 quiet: left 4     3 unsettled     4 config
//!             5 one way     6 reserved: voter 1     7 epoch     9 unresolved: voter 1
//! 4 release         request id, voter or nobody 1
//! 5 report          flags 1 (bit 0: wants, 1: has a priority, 2: has a gap, 3: unresolved,
//!             4: stuck, 5: frozen, 6: holds, 7: has voted), epoch, then what the flags announce:
//!             priority 1, holds, vote: voter 1, left; gap 4, unresolved: nodes 4, id 16
//! 6 move            voter 1
//! 7 fenced          voter 1, id 16
//! 8 config hash     name 4, value 8
//! 9 decision        see `decisions`
//! 10 fencing note   voter 1, text: see `decisions`
//! 11 decisions hash   hash 8
//! 12 failed, 13 looked   see `health`
//! 15 list query
//! 16 addresses      flags 1 (bit 0: strict), total 2, then each: 4 or 6, and its bytes
//! 17 unresolved     nodes 4, id 16
//! 18 moved          see `moved`
//! 20 last request   like 1
//! 23 fencing turn   length 4
//! 24 advert source  4 or 6, and its bytes
//! 25 confirmed off  voter 1
//! 27 client probe   see `client_probe`
//! 28 power goal     voter 1, wanted 1, number 8
//! 30 hiccup         group 8, silence 4, seconds ago 8
//! 31 pair           see `pair`
//! 32 drain          see `drain`
//! 33 intent         see `intent`
//! 34 notice         see `notice`
//! 35 offer          see `offer`
//! 14 stopped, 19 drill, 21 lend, 22 borrowed, 26 restarting, 29 long restarts   nothing
//! ```
//!
//! A request id is gate 16, round 8. If it is the same as in the entry before, it is left out and bit
//! 7 of the kind is set, because all groups are renewed in one round. Numbers without a length here
//! have 7 bits in each byte, the lowest first; bit 7 is set in all bytes but the last. So fifty groups
//! fit into a datagram.
//!
//! A decoder skips an entry that it does not understand, and uses the others. So a later version can
//! send new kinds.
//!
//! Times are microseconds in 4 bytes, at most 71 minutes. They are rounded up, because a promise must
//! not look shorter than it is.

use std::net::IpAddr;
use std::time::Duration;

use super::power::{PowerGoal, Wanted};
use super::{
    Addresses, Denial, Entry, Head, Message, Payload, Report, Unresolved, client_probe, decisions,
    drain, health, intent, moved, notice, offer, pair,
};
use crate::types::{Digest, GateId, Instant, ListId, Priority, VoterIx, Voters};

/// Bytes of a head, including the number of entries.
pub const HEAD: usize = 75;
/// Bytes of the longest entry: a length, a list, a kind, and a decision of an operator.
pub const LONGEST_ENTRY: usize = 2 + 8 + 1 + decisions::LONGEST;

/// Stands for no voter.
const NOBODY: u8 = 0xff;

const REQUEST: u8 = 1;
const GRANT: u8 = 2;
const DENY: u8 = 3;
const RELEASE: u8 = 4;
const REPORT: u8 = 5;
const MOVE: u8 = 6;
const FENCED: u8 = 7;
const CONFIG_HASH: u8 = 8;
const DECISION: u8 = 9;
const FENCING_NOTE: u8 = 10;
const DECISIONS_HASH: u8 = 11;
const FAILED: u8 = 12;
const LOOKED: u8 = 13;
const STOPPED: u8 = 14;
const LIST_QUERY: u8 = 15;
const ADDRESSES: u8 = 16;
const UNRESOLVED_LIST: u8 = 17;
const MOVED: u8 = 18;
const DRILL: u8 = 19;
const LAST_REQUEST: u8 = 20;
const LEND: u8 = 21;
const BORROWED: u8 = 22;
const FENCING_TURN: u8 = 23;
const ADVERT_SOURCE: u8 = 24;
const CONFIRMED_OFF: u8 = 25;
const RESTARTING: u8 = 26;
const CLIENT_PROBE: u8 = 27;
const POWER_GOAL: u8 = 28;
const LONG_RESTARTS: u8 = 29;
const HICCUP: u8 = 30;
const PAIR: u8 = 31;
const DRAIN: u8 = 32;
const INTENT: u8 = 33;
const NOTICE: u8 = 34;
const OFFER: u8 = 35;

/// This bit of the kind says that the request id is that of the entry before.
const SAME_REQUEST: u8 = 0x80;

const HELD: u8 = 1;
const QUIET: u8 = 2;
const UNSETTLED: u8 = 3;
const CONFIG: u8 = 4;
const ONE_WAY: u8 = 5;
const RESERVED: u8 = 6;
const EPOCH: u8 = 7;
const UNRESOLVED: u8 = 9;

const VOTES: u8 = 1;
const HAS_GATE: u8 = 2;
const HAS_WATCHDOG: u8 = 4;
const WANTS: u8 = 1;
const HAS_PRIORITY: u8 = 2;
const HAS_GAP: u8 = 4;
const HAS_UNRESOLVED: u8 = 8;
const STUCK: u8 = 16;
const FROZEN: u8 = 32;
const HOLDS: u8 = 64;
const HAS_VOTE: u8 = 128;

/// Identifies a request for a vote: its gate and its round.
type RequestId = (GateId, u64);

/// Why bytes cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum Malformed {
    /// They end within a field.
    #[error("it ends too early")]
    Short,
    /// There are bytes after the last entry.
    #[error("{0} bytes are left over")]
    Trailing(usize),
    /// Unknown kind of entry.
    #[error("there is no entry of kind {0}")]
    Kind(u8),
    /// Unknown reason for a refusal.
    #[error("there is no refusal for reason {0}")]
    Denial(u8),
    /// The number of the voter is too high.
    #[error("there is no voter {0}")]
    Voter(u8),
    /// Unknown flags.
    #[error("flags {0:#04x}")]
    Flags(u8),
    /// Unknown topic of a decision.
    #[error("there is no decision about topic {0}")]
    Topic(u8),
    /// Too long, or not UTF-8.
    #[error("a text is too long or not UTF-8")]
    Text,
    /// Unknown verdict of a check.
    #[error("there is no verdict {0}")]
    Verdict(u8),
    /// Unknown cause of a move.
    #[error("there is no cause {0}")]
    Cause(u8),
    /// Unknown state of a proxy.
    #[error("there is no state {0} of a proxy")]
    State(u8),
    /// A value that must not be there.
    #[error("a value that must not be there")]
    Denied,
}

/// Appends to `out` the head and as many of `entries` as fit into `room` bytes, in their order;
/// returns how many. `None` if the head does not fit; then nothing is appended.
pub fn encode(head: &Head, entries: &[Entry], room: usize, out: &mut Vec<u8>) -> Option<usize> {
    let end = out.len() + room;
    let start = out.len();
    if room < HEAD {
        return None;
    }
    put_head(head, out);
    let (mut count, mut last) = (0_u16, None);
    for entry in entries {
        let before = out.len();
        put_entry(entry, &mut last, out);
        if out.len() > end || count == u16::MAX {
            out.truncate(before);
            break;
        }
        count += 1;
    }
    if let Some(place) = out.get_mut(start + HEAD - 2..start + HEAD) {
        place.copy_from_slice(&count.to_be_bytes());
    }
    Some(count.into())
}

fn put_power_goal(node: VoterIx, goal: PowerGoal, out: &mut Vec<u8>) {
    out.extend([POWER_GOAL, node.0, goal.wanted as u8]);
    out.extend(goal.number.to_be_bytes());
}

fn put_head(head: &Head, out: &mut Vec<u8>) {
    let Head { active, next, file, votes, heard, clock, gate, watchdog } = *head;
    let votes = if votes { VOTES } else { 0 };
    let has_gate = if gate.is_some() { HAS_GATE } else { 0 };
    let has_watchdog = if watchdog.is_some() { HAS_WATCHDOG } else { 0 };
    out.extend(active.0.to_be_bytes());
    out.extend(next.0.to_be_bytes());
    out.extend(file.to_be_bytes());
    out.push(votes | has_gate | has_watchdog);
    out.extend(heard.0.to_be_bytes());
    out.extend(clock.nanos().to_be_bytes());
    out.extend(gate.unwrap_or_default().0.to_be_bytes());
    out.extend(micros(watchdog.unwrap_or_default()));
    out.extend([0, 0]);
}

fn put_entry(entry: &Entry, last: &mut Option<RequestId>, out: &mut Vec<u8>) {
    let start = out.len();
    out.push(0);
    out.extend(entry.list.0.to_be_bytes());
    put_payload(&entry.payload, last, out);
    let length = out.len() - start - 1;
    // No entry needs more than two bytes for its length.
    let [low, high] = [length & 0x7f, length >> 7].map(|bits| u8::try_from(bits).unwrap_or(0x7f));
    out[start] = if high == 0 { low } else { low | 0x80 };
    if high != 0 {
        out.insert(start + 1, high);
    }
}

fn put_payload(payload: &Payload, last: &mut Option<RequestId>, out: &mut Vec<u8>) {
    match *payload {
        Payload::Request { gate, round, epoch, restart } => {
            let kind = if restart { LAST_REQUEST } else { REQUEST };
            put_request_id(kind, (gate, round), last, out);
            put_number(epoch, out);
        }
        Payload::Grant { gate, round } => put_request_id(GRANT, (gate, round), last, out),
        Payload::Deny { gate, round, why } => {
            put_request_id(DENY, (gate, round), last, out);
            put_denial(why, out);
        }
        Payload::Release { gate, round, successor } => {
            put_request_id(RELEASE, (gate, round), last, out);
            out.push(voter_or_nobody(successor));
        }
        Payload::Report(report) => put_report(&report, out),
        Payload::Move { to } => out.extend([MOVE, to.0]),
        Payload::Fenced { node, id } => {
            out.extend([FENCED, node.0]);
            out.extend(id.0.to_be_bytes());
        }
        Payload::Stopped => out.push(STOPPED),
        Payload::Drill => out.push(DRILL),
        Payload::Lend => out.push(LEND),
        Payload::Borrowed => out.push(BORROWED),
        Payload::Restarting => out.push(RESTARTING),
        Payload::LongRestarts => out.push(LONG_RESTARTS),
        Payload::ConfigHash { name, value } => put_config_hash(name, value, out),
        Payload::Decision(word) => {
            out.push(DECISION);
            decisions::put(&word, out);
        }
        Payload::FencingNote { node, text } => {
            out.extend([FENCING_NOTE, node.0]);
            decisions::put_text(&text, out);
        }
        Payload::ConfirmedOff { node } => out.extend([CONFIRMED_OFF, node.0]),
        Payload::PowerGoal { node, goal } => put_power_goal(node, goal, out),
        Payload::FencingTurn { length } => out.extend([FENCING_TURN].iter().chain(&micros(length))),
        Payload::AdvertSource(ip) => put_advert_source(&ip, out),
        Payload::Hiccup { group, silence, seconds_ago } => {
            put_hiccup(group, silence, seconds_ago, out);
        }
        Payload::DecisionsHash { hash } => {
            out.push(DECISIONS_HASH);
            out.extend(hash.to_be_bytes());
        }
        Payload::ProxyHealth(failed) => {
            out.push(FAILED);
            health::put_proxy(&failed, out);
        }
        Payload::CheckHealth(looked) => {
            out.push(LOOKED);
            health::put_check(&looked, out);
        }
        Payload::Moved(moved) => put_moved(&moved, out),
        Payload::ClientProbe(report) => put_probe_report(&report, out),
        Payload::Pair(entry) => put_pair(&entry, out),
        Payload::Drain(entry) => put_drain(&entry, out),
        Payload::Intent(intent) => put_intent(&intent, out),
        Payload::Notice(entry) => put_notice(&entry, out),
        Payload::Offer(entry) => put_offer(&entry, out),
        Payload::ListQuery => out.push(LIST_QUERY),
        Payload::Addresses(some) => put_addresses(&some, out),
        Payload::Unresolved(unresolved) => {
            out.push(UNRESOLVED_LIST);
            put_unresolved(unresolved, out);
        }
    }
}

fn put_config_hash(name: u32, value: u64, out: &mut Vec<u8>) {
    out.push(CONFIG_HASH);
    out.extend(name.to_be_bytes());
    out.extend(value.to_be_bytes());
}

fn put_hiccup(group: u64, silence: Duration, seconds_ago: u64, out: &mut Vec<u8>) {
    out.push(HICCUP);
    out.extend(group.to_be_bytes());
    out.extend(micros(silence));
    out.extend(seconds_ago.to_be_bytes());
}

fn put_addresses(addresses: &Addresses, out: &mut Vec<u8>) {
    out.extend([ADDRESSES, u8::from(addresses.strict)]);
    out.extend(addresses.total.to_be_bytes());
    addresses.some().iter().for_each(|ip| put_ip(ip, out));
}

/// Appends an address after a byte that says what follows.
pub(super) fn put_ip(ip: &IpAddr, out: &mut Vec<u8>) {
    match ip {
        IpAddr::V4(ip) => {
            out.push(4);
            out.extend(ip.octets());
        }
        IpAddr::V6(ip) => {
            out.push(6);
            out.extend(ip.octets());
        }
    }
}

fn put_probe_report(report: &client_probe::ProbeReport, out: &mut Vec<u8>) {
    out.push(CLIENT_PROBE);
    client_probe::put(report, out);
}

fn put_moved(moved: &moved::Moved, out: &mut Vec<u8>) {
    out.push(MOVED);
    moved::put(moved, out);
}

fn put_drain(entry: &drain::DrainEntry, out: &mut Vec<u8>) {
    out.push(DRAIN);
    drain::put(entry, out);
}

fn put_intent(entry: &intent::Intent, out: &mut Vec<u8>) {
    out.push(INTENT);
    intent::put(entry, out);
}

fn put_notice(entry: &notice::NoticeEntry, out: &mut Vec<u8>) {
    out.push(NOTICE);
    notice::put(entry, out);
}

fn put_offer(entry: &offer::OfferEntry, out: &mut Vec<u8>) {
    out.push(OFFER);
    offer::put(entry, out);
}

fn put_pair(entry: &pair::PairEntry, out: &mut Vec<u8>) {
    out.push(PAIR);
    pair::put(entry, out);
}

fn put_advert_source(ip: &IpAddr, out: &mut Vec<u8>) {
    out.push(ADVERT_SOURCE);
    put_ip(ip, out);
}

fn put_request_id(
    kind: u8,
    request_id: RequestId,
    last: &mut Option<RequestId>,
    out: &mut Vec<u8>,
) {
    if last.replace(request_id) == Some(request_id) {
        return out.push(kind | SAME_REQUEST);
    }
    out.push(kind);
    out.extend(request_id.0.0.to_be_bytes());
    out.extend(request_id.1.to_be_bytes());
}

fn put_number(mut number: u64, out: &mut Vec<u8>) {
    while number > 0x7f {
        out.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    out.push(number.to_le_bytes()[0]);
}

fn put_denial(why: Denial, out: &mut Vec<u8>) {
    match why {
        Denial::Held { by, left } => {
            out.extend([HELD, by.0]);
            out.extend(micros(left));
        }
        Denial::Quiet { left } => {
            out.push(QUIET);
            out.extend(micros(left));
        }
        Denial::Unsettled => out.push(UNSETTLED),
        Denial::Config => out.push(CONFIG),
        Denial::OneWay => out.push(ONE_WAY),
        Denial::Reserved { to } => out.extend([RESERVED, to.0]),
        Denial::Epoch { highest } => {
            out.push(EPOCH);
            put_number(highest, out);
        }
        Denial::Unresolved { node } => out.extend([UNRESOLVED, node.0]),
    }
}

fn put_report(report: &Report, out: &mut Vec<u8>) {
    let Report { priority, wants, holds, epoch, vote, gap, unresolved, stuck, frozen } = *report;
    let flags = [
        (wants, WANTS),
        (priority.is_some(), HAS_PRIORITY),
        (gap.is_some(), HAS_GAP),
        (unresolved.is_some(), HAS_UNRESOLVED),
        (stuck, STUCK),
        (frozen, FROZEN),
        (!holds.is_zero(), HOLDS),
        (vote.is_some(), HAS_VOTE),
    ];
    out.push(REPORT);
    out.push(flags.iter().filter(|(is, _)| *is).fold(0, |all, (_, bit)| all | bit));
    put_number(epoch, out);
    out.extend(priority.map(|p| p.0));
    if !holds.is_zero() {
        put_number(u32::from_be_bytes(micros(holds)).into(), out);
    }
    if let Some((voter, left)) = vote {
        out.push(voter.0);
        put_number(u32::from_be_bytes(micros(left)).into(), out);
    }
    out.extend(gap.map(micros).into_iter().flatten());
    if let Some(unresolved) = unresolved {
        put_unresolved(unresolved, out);
    }
}

fn put_unresolved(Unresolved { nodes, id }: Unresolved, out: &mut Vec<u8>) {
    out.extend(nodes.0.to_be_bytes());
    out.extend(id.0.to_be_bytes());
}

pub(super) fn voter_or_nobody(voter: Option<VoterIx>) -> u8 {
    voter.map_or(NOBODY, |voter| voter.0)
}

fn micros(time: Duration) -> [u8; 4] {
    u32::try_from(time.as_nanos().div_ceil(1000)).unwrap_or(u32::MAX).to_be_bytes()
}

/// Decodes a message. Entries that this version does not understand are left out.
///
/// # Errors
/// The `bytes` are not exactly one message.
pub fn decode(bytes: &[u8]) -> Result<Message, Malformed> {
    let mut input = Input(bytes);
    let mut last = None;
    let about = input.head()?;
    let count = input.u16()?;
    // The shortest entry has 10 bytes, so a wrong count cannot allocate much memory.
    let mut entries = Vec::with_capacity(usize::from(count).min(input.0.len() / 10));
    for _ in 0..count {
        let mut one = input.sized()?;
        entries.extend(one.entry(&mut last).ok().filter(|_| one.0.is_empty()));
    }
    match input.0.len() {
        0 => Ok(Message { head: about, entries }),
        left => Err(Malformed::Trailing(left)),
    }
}

/// The bytes that are not decoded yet.
pub(super) struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// How many bytes are left.
    pub(super) fn left(&self) -> usize {
        self.0.len()
    }

    /// Takes all of them.
    pub(super) fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.0)
    }
}

impl Input<'_> {
    pub(super) fn take<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (taken, rest) = self.0.split_first_chunk().ok_or(Malformed::Short)?;
        self.0 = rest;
        Ok(*taken)
    }

    pub(super) fn u8(&mut self) -> Result<u8, Malformed> {
        self.take().map(|[byte]| byte)
    }

    pub(super) fn u16(&mut self) -> Result<u16, Malformed> {
        self.take().map(u16::from_be_bytes)
    }

    pub(super) fn u32(&mut self) -> Result<u32, Malformed> {
        self.take().map(u32::from_be_bytes)
    }

    pub(super) fn u64(&mut self) -> Result<u64, Malformed> {
        self.take().map(u64::from_be_bytes)
    }

    pub(super) fn u128(&mut self) -> Result<u128, Malformed> {
        self.take().map(u128::from_be_bytes)
    }

    fn time(&mut self) -> Result<Duration, Malformed> {
        self.u32().map(|micros| Duration::from_micros(micros.into()))
    }

    /// A time that is encoded as a number.
    fn short_time(&mut self) -> Result<Duration, Malformed> {
        let micros = u32::try_from(self.number()?).map_err(|_| Malformed::Denied)?;
        Ok(Duration::from_micros(micros.into()))
    }

    /// Bytes that follow their length.
    fn sized(&mut self) -> Result<Self, Malformed> {
        let length = usize::try_from(self.number()?).unwrap_or(usize::MAX);
        let (sized, rest) = self.0.split_at_checked(length).ok_or(Malformed::Short)?;
        self.0 = rest;
        Ok(Self(sized))
    }

    /// A byte of which only the bits in `known` may be set.
    pub(super) fn flags(&mut self, known: u8) -> Result<u8, Malformed> {
        let flags = self.u8()?;
        if flags & !known == 0 { Ok(flags) } else { Err(Malformed::Flags(flags)) }
    }

    pub(super) fn voter(&mut self) -> Result<VoterIx, Malformed> {
        let voter = VoterIx(self.u8()?);
        let is_valid = voter.index() < VoterIx::MOST || voter == VoterIx::UNKNOWN;
        if is_valid { Ok(voter) } else { Err(Malformed::Voter(voter.0)) }
    }

    pub(super) fn voter_or_nobody(&mut self) -> Result<Option<VoterIx>, Malformed> {
        if let [NOBODY, rest @ ..] = self.0 {
            self.0 = rest;
            return Ok(None);
        }
        self.voter().map(Some)
    }

    fn head(&mut self) -> Result<Head, Malformed> {
        let (active, next, file) = (Digest(self.u128()?), Digest(self.u128()?), self.u64()?);
        let flags = self.flags(VOTES | HAS_GATE | HAS_WATCHDOG)?;
        let (heard, nanos) = (Voters(self.u32()?), self.u64()?);
        let clock = Instant::from_nanos(nanos);
        let (gate, watchdog) = (GateId(self.u128()?), self.time()?);
        let (has_gate, has_watchdog) = (flags & HAS_GATE != 0, flags & HAS_WATCHDOG != 0);
        let has_unused = (!has_gate && gate != GateId(0)) || (!has_watchdog && !watchdog.is_zero());
        if has_unused || clock.nanos() != nanos {
            return Err(Malformed::Denied);
        }
        Ok(Head {
            active,
            next,
            file,
            votes: flags & VOTES != 0,
            heard,
            clock,
            gate: has_gate.then_some(gate),
            watchdog: has_watchdog.then_some(watchdog),
        })
    }

    fn entry(&mut self, before: &mut Option<RequestId>) -> Result<Entry, Malformed> {
        let (list, kind) = (ListId(self.u64()?), self.u8()?);
        let payload = match kind & !SAME_REQUEST {
            of @ (REQUEST | LAST_REQUEST | GRANT | DENY | RELEASE) => {
                let (gate, round) = self.request_id(kind & SAME_REQUEST != 0, before)?;
                match of {
                    REQUEST | LAST_REQUEST => {
                        let (epoch, restart) = (self.number()?, of == LAST_REQUEST);
                        Payload::Request { gate, round, epoch, restart }
                    }
                    GRANT => Payload::Grant { gate, round },
                    DENY => Payload::Deny { gate, round, why: self.denial()? },
                    _ => Payload::Release { gate, round, successor: self.voter_or_nobody()? },
                }
            }
            _ if kind & SAME_REQUEST != 0 => return Err(Malformed::Kind(kind)),
            REPORT => Payload::Report(self.report()?),
            MOVE => Payload::Move { to: self.voter()? },
            FENCED => Payload::Fenced { node: self.voter()?, id: GateId(self.u128()?) },
            STOPPED => Payload::Stopped,
            DRILL => Payload::Drill,
            LEND => Payload::Lend,
            BORROWED => Payload::Borrowed,
            RESTARTING => Payload::Restarting,
            LONG_RESTARTS => Payload::LongRestarts,
            CONFIG_HASH => Payload::ConfigHash { name: self.u32()?, value: self.u64()? },
            DECISION => Payload::Decision(decisions::take(self)?),
            FENCING_NOTE => {
                let (node, length) = (self.voter()?, self.u8()?);
                Payload::FencingNote { node, text: decisions::text(self, length)? }
            }
            CONFIRMED_OFF => Payload::ConfirmedOff { node: self.voter()? },
            POWER_GOAL => {
                let (node, code) = (self.voter()?, self.u8()?);
                let wanted = *Wanted::ALL.get(usize::from(code)).ok_or(Malformed::Flags(code))?;
                Payload::PowerGoal { node, goal: PowerGoal { wanted, number: self.u64()? } }
            }
            FENCING_TURN => Payload::FencingTurn { length: self.time()? },
            HICCUP => Payload::Hiccup {
                group: self.u64()?,
                silence: self.time()?,
                seconds_ago: self.u64()?,
            },
            ADVERT_SOURCE => Payload::AdvertSource(self.ip()?),
            DECISIONS_HASH => Payload::DecisionsHash { hash: self.u64()? },
            FAILED => Payload::ProxyHealth(health::take_proxy(self)?),
            LOOKED => Payload::CheckHealth(health::take_check(self)?),
            LIST_QUERY => Payload::ListQuery,
            ADDRESSES => Payload::Addresses(self.addresses()?),
            UNRESOLVED_LIST => Payload::Unresolved(self.unresolved()?),
            CLIENT_PROBE => Payload::ClientProbe(client_probe::take(self)?),
            MOVED => Payload::Moved(moved::take(self)?),
            PAIR => Payload::Pair(pair::take(self)?),
            DRAIN => Payload::Drain(drain::take(self)?),
            INTENT => Payload::Intent(intent::take(self)?),
            NOTICE => Payload::Notice(notice::take(self)?),
            OFFER => Payload::Offer(offer::take(self)?),
            _ => return Err(Malformed::Kind(kind)),
        };
        Ok(Entry { list, payload })
    }

    /// The addresses up to the end of the entry.
    fn addresses(&mut self) -> Result<Addresses, Malformed> {
        let (strict, total) = (self.flags(1)? != 0, self.u16()?);
        let mut some = Vec::with_capacity(Addresses::MOST);
        while !self.0.is_empty() {
            some.push(self.ip()?);
        }
        if some.len() > Addresses::MOST {
            return Err(Malformed::Denied);
        }
        Ok(Addresses::new(strict, total, &some))
    }

    pub(super) fn ip(&mut self) -> Result<IpAddr, Malformed> {
        match self.u8()? {
            4 => Ok(self.take::<4>()?.into()),
            6 => Ok(self.take::<16>()?.into()),
            other => Err(Malformed::Flags(other)),
        }
    }

    fn unresolved(&mut self) -> Result<Unresolved, Malformed> {
        Ok(Unresolved { nodes: Voters(self.u32()?), id: GateId(self.u128()?) })
    }

    fn request_id(
        &mut self,
        same: bool,
        last: &mut Option<RequestId>,
    ) -> Result<RequestId, Malformed> {
        if same {
            return last.ok_or(Malformed::Denied);
        }
        let request_id = (GateId(self.u128()?), self.u64()?);
        if last.replace(request_id) == Some(request_id) {
            return Err(Malformed::Denied);
        }
        Ok(request_id)
    }

    fn number(&mut self) -> Result<u64, Malformed> {
        let mut number = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let byte = self.u8()?;
            let bits = u64::from(byte & 0x7f);
            // The last byte of the longest number has room for one bit, and no number ends with an
            // empty byte.
            if (bits << shift) >> shift != bits || (byte == 0 && shift > 0) {
                return Err(Malformed::Denied);
            }
            number |= bits << shift;
            if byte & 0x80 == 0 {
                return Ok(number);
            }
        }
        Err(Malformed::Denied)
    }

    fn denial(&mut self) -> Result<Denial, Malformed> {
        Ok(match self.u8()? {
            HELD => Denial::Held { by: self.voter()?, left: self.time()? },
            QUIET => Denial::Quiet { left: self.time()? },
            UNSETTLED => Denial::Unsettled,
            CONFIG => Denial::Config,
            ONE_WAY => Denial::OneWay,
            RESERVED => Denial::Reserved { to: self.voter()? },
            EPOCH => Denial::Epoch { highest: self.number()? },
            UNRESOLVED => Denial::Unresolved { node: self.voter()? },
            other => return Err(Malformed::Denial(other)),
        })
    }

    fn report(&mut self) -> Result<Report, Malformed> {
        let flags = self.u8()?;
        let has = |flag| flags & flag != 0;
        let epoch = self.number()?;
        let priority = if has(HAS_PRIORITY) { Some(Priority(self.u8()?)) } else { None };
        let holds = if has(HOLDS) { self.short_time()? } else { Duration::ZERO };
        if has(HOLDS) && holds.is_zero() {
            return Err(Malformed::Denied);
        }
        let vote = if has(HAS_VOTE) { Some((self.voter()?, self.short_time()?)) } else { None };
        let gap = if has(HAS_GAP) { Some(self.time()?) } else { None };
        let unresolved = if has(HAS_UNRESOLVED) { Some(self.unresolved()?) } else { None };
        Ok(Report {
            priority,
            wants: has(WANTS),
            holds,
            epoch,
            vote,
            gap,
            unresolved,
            stuck: has(STUCK),
            frozen: has(FROZEN),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::wire::peer::decisions::tests::decision;
    use crate::wire::peer::decisions::{LONGEST_NAME, LONGEST_REASON, Text, Topic, WireDecision};
    use crate::wire::peer::health::tests::{failed, looked};
    use crate::wire::peer::moved::tests::moved;

    const MAX_TIME: Duration = Duration::from_micros(u32::MAX as u64);

    const ROOM: usize = 1_154;

    fn time() -> impl Strategy<Value = Duration> {
        any::<u32>().prop_map(|micros| Duration::from_micros(micros.into()))
    }

    fn voter() -> impl Strategy<Value = VoterIx> {
        (0..32_u8).prop_map(VoterIx)
    }

    fn denial() -> impl Strategy<Value = Denial> {
        prop_oneof![
            (voter(), time()).prop_map(|(by, left)| Denial::Held { by, left }),
            time().prop_map(|left| Denial::Quiet { left }),
            voter().prop_map(|to| Denial::Reserved { to }),
            voter().prop_map(|node| Denial::Unresolved { node }),
            any::<u64>().prop_map(|highest| Denial::Epoch { highest }),
            prop::sample::select(vec![Denial::Unsettled, Denial::Config, Denial::OneWay]),
        ]
    }

    fn report() -> impl Strategy<Value = Report> {
        let vote = prop::option::of((voter(), time()));
        let priority = prop::option::of(any::<u8>().prop_map(Priority));
        let unresolved = (any::<u32>(), any::<u128>())
            .prop_map(|(nodes, id)| Unresolved { nodes: Voters(nodes), id: GateId(id) });
        let flags = (any::<bool>(), any::<bool>(), any::<bool>());
        let rest = (prop::option::of(time()), prop::option::of(unresolved));
        (priority, flags, time(), any::<u64>(), vote, rest).prop_map(
            |(priority, (wants, stuck, frozen), holds, epoch, vote, (gap, unresolved))| Report {
                priority,
                wants,
                holds,
                epoch,
                vote,
                gap,
                unresolved,
                stuck,
                frozen,
            },
        )
    }

    fn addresses() -> impl Strategy<Value = Addresses> {
        let some = prop::collection::vec(any::<IpAddr>(), 0..10);
        (any::<(bool, u16)>(), some)
            .prop_map(|((strict, total), some)| Addresses::new(strict, total, &some))
    }

    fn entry() -> impl Strategy<Value = Entry> {
        // Often that of the entry before.
        let request_id = || {
            let any = (any::<u128>().prop_map(GateId), any::<u64>());
            prop_oneof![(0..2_u128, 0..2_u64).prop_map(|(gate, round)| (GateId(gate), round)), any]
        };
        let payload = prop_oneof![
            (request_id(), any::<u64>(), any::<bool>()).prop_map(
                |((gate, round), epoch, restart)| {
                    Payload::Request { gate, round, epoch, restart }
                }
            ),
            request_id().prop_map(|(gate, round)| Payload::Grant { gate, round }),
            (request_id(), denial()).prop_map(|((gate, round), why)| Payload::Deny {
                gate,
                round,
                why
            }),
            (request_id(), prop::option::of(voter())).prop_map(|((gate, round), successor)| {
                Payload::Release { gate, round, successor }
            }),
            report().prop_map(Payload::Report),
            voter().prop_map(|to| Payload::Move { to }),
            Just(Payload::Stopped),
            Just(Payload::Lend),
            Just(Payload::Borrowed),
            Just(Payload::Restarting),
            Just(Payload::LongRestarts),
            Just(Payload::Drill),
            (voter(), any::<u128>())
                .prop_map(|(node, id)| Payload::Fenced { node, id: GateId(id) }),
            any::<(u32, u64)>().prop_map(|(name, value)| Payload::ConfigHash { name, value }),
            decision().prop_map(Payload::Decision),
            any::<u64>().prop_map(|hash| Payload::DecisionsHash { hash }),
            time().prop_map(|length| Payload::FencingTurn { length }),
            (any::<u64>(), time(), any::<u64>()).prop_map(|(group, silence, seconds_ago)| {
                Payload::Hiccup { group, silence, seconds_ago }
            }),
            voter().prop_map(|node| Payload::ConfirmedOff { node }),
            (voter(), any::<u64>(), 0..Wanted::ALL.len()).prop_map(|(node, number, wanted)| {
                Payload::PowerGoal { node, goal: PowerGoal { number, wanted: Wanted::ALL[wanted] } }
            }),
            any::<IpAddr>().prop_map(Payload::AdvertSource),
            pair::tests::pair_entry().prop_map(Payload::Pair),
            drain::tests::drain_entry().prop_map(Payload::Drain),
            intent::tests::intent().prop_map(Payload::Intent),
            notice::tests::notice().prop_map(Payload::Notice),
            client_probe::tests::probe_report().prop_map(Payload::ClientProbe),
            failed().prop_map(Payload::ProxyHealth),
            looked().prop_map(Payload::CheckHealth),
            moved().prop_map(Payload::Moved),
            (voter(), "\\PC{0,200}")
                .prop_map(|(node, text)| Payload::FencingNote { node, text: Text::new(&text) }),
            Just(Payload::ListQuery),
            addresses().prop_map(Payload::Addresses),
            any::<(u32, u128)>().prop_map(|(nodes, id)| Payload::Unresolved(Unresolved {
                nodes: Voters(nodes),
                id: GateId(id)
            })),
        ];
        (any::<u64>(), payload).prop_map(|(list, payload)| Entry { list: ListId(list), payload })
    }

    fn head() -> impl Strategy<Value = Head> {
        let digests = (any::<u128>(), any::<u128>(), any::<u64>());
        let known = (any::<bool>(), any::<u32>(), any::<u64>());
        let has = (prop::option::of(any::<u128>().prop_map(GateId)), prop::option::of(time()));
        (digests, known, has).prop_map(
            |((active, next, file), (votes, heard, clock), (gate, watchdog))| Head {
                active: Digest(active),
                next: Digest(next),
                file,
                votes,
                heard: Voters(heard),
                clock: Instant::from_nanos(clock),
                gate,
                watchdog,
            },
        )
    }

    proptest! {
        #[test]
        fn a_message_is_decoded_as_it_was_encoded(
            head in head(),
            entries in prop::collection::vec(entry(), 0..90),
        ) {
            let (mut rest, mut heard) = (entries.as_slice(), Vec::new());
            loop {
                let mut bytes = b"before".to_vec();
                let sent = encode(&head, rest, ROOM, &mut bytes).unwrap();
                prop_assert!(bytes.len() <= 6 + ROOM);
                // Full but for less than one entry, or nothing is left.
                prop_assert!(sent == rest.len() || bytes.len() + LONGEST_ENTRY > 6 + ROOM);
                let message = decode(&bytes[6..]).unwrap();
                prop_assert_eq!(message.head, head);
                heard.extend(message.entries);
                rest = &rest[sent..];
                if rest.is_empty() {
                    break;
                }
            }
            prop_assert_eq!(heard, entries);
        }

        #[test]
        fn no_bytes_cause_a_panic_and_a_decoded_message_encodes_to_the_same_bytes(
            head in head(),
            mut rest in prop::collection::vec(any::<u8>(), 0..200),
            count in 0..6_u8,
        ) {
            let _ = decode(&rest);
            // Lengths, kinds and flags as they could be.
            for (at, most) in [(0, 0x3f), (9, 7), (10, 7), (34, 7), (35, 7)] {
                if let Some(byte) = rest.get_mut(at) {
                    *byte &= most;
                }
            }
            let mut bytes = Vec::new();
            encode(&head, &[], ROOM, &mut bytes).unwrap();
            bytes[HEAD - 1] = count;
            bytes.extend(&rest);
            if let Ok(message) = decode(&bytes)
                && message.entries.len() == usize::from(count)
            {
                let mut again = Vec::new();
                let all = encode(&message.head, &message.entries, ROOM, &mut again);
                prop_assert_eq!(all, Some(message.entries.len()));
                prop_assert_eq!(again, bytes);
            }
        }

        #[test]
        fn a_message_with_missing_or_further_bytes_is_refused(
            head in head(),
            entries in prop::collection::vec(entry(), 0..5),
        ) {
            let mut bytes = Vec::new();
            encode(&head, &entries, ROOM, &mut bytes).unwrap();
            for cut in 0..bytes.len() {
                prop_assert_eq!(decode(&bytes[..cut]), Err(Malformed::Short));
            }
            bytes.push(0);
            prop_assert_eq!(decode(&bytes), Err(Malformed::Trailing(1)));
        }
    }

    fn message(payload: Payload) -> Vec<u8> {
        let head = Head {
            active: Digest(1),
            next: Digest(2),
            file: 3,
            votes: true,
            heard: Voters(7),
            clock: Instant::from_nanos(9),
            gate: None,
            watchdog: None,
        };
        let mut bytes = Vec::new();
        encode(&head, &[Entry { list: ListId(3), payload }], ROOM, &mut bytes).unwrap();
        bytes
    }

    fn a_decision() -> WireDecision {
        WireDecision {
            topic: Topic::Standby,
            node: 1,
            group: 0,
            on: true,
            version: 7,
            origin: VoterIx(2),
            at: 1_700_000_000_000,
            left: None,
            by: Text::new(&"r".repeat(LONGEST_NAME)),
            why: Text::new(&"w".repeat(LONGEST_REASON)),
        }
    }

    const NONE: Report = Report {
        priority: None,
        wants: false,
        holds: Duration::ZERO,
        epoch: 0,
        vote: None,
        gap: None,
        unresolved: None,
        stuck: false,
        frozen: false,
    };

    #[test]
    fn an_impossible_head_is_refused() {
        for (at, byte, expected) in
            [(40, 8, Malformed::Flags(8)), (68, 1, Malformed::Denied), (72, 1, Malformed::Denied)]
        {
            let mut bytes = message(Payload::Report(NONE));
            assert!(decode(&bytes).is_ok());
            bytes[at] = byte;
            assert_eq!(decode(&bytes), Err(expected), "{byte} at {at}");
        }
    }

    #[test]
    fn an_unknown_entry_is_skipped_and_the_others_count() {
        const KIND: usize = HEAD + 9;
        let report = Payload::Report(NONE);
        let vote = Payload::Report(Report { vote: Some((VoterIx(1), Duration::ZERO)), ..NONE });
        let long = Payload::Request { gate: GateId(1), round: 2, epoch: u64::MAX, restart: false };
        let denial = Payload::Deny { gate: GateId(1), round: 2, why: Denial::OneWay };
        let word = Payload::Decision(a_decision());
        let rows = [
            (report, KIND, 0),
            (report, KIND, 19),
            (report, KIND, REPORT | SAME_REQUEST),
            (report, KIND + 1, HOLDS),
            (vote, KIND + 3, 32),
            (vote, KIND + 1, HOLDS),
            (long, KIND + 34, 0),
            (long, KIND + 34, 2),
            (long, KIND + 34, 0x81),
            (denial, KIND, DENY | SAME_REQUEST),
            (denial, KIND + 25, 0),
            (denial, KIND + 25, 10),
            (Payload::Move { to: VoterIx(1) }, KIND + 1, 32),
            (word, KIND + 2, 0),
            (word, KIND + 2, 5),
            (word, KIND + 3, 4),
            (word, KIND + 4, 32),
            (word, KIND + 39, 1),
            (word, KIND + 45, 65),
            (word, KIND + 47, 255),
        ];
        let after = Entry { list: ListId(4), payload: Payload::Move { to: VoterIx(2) } };
        for (payload, at, byte) in rows {
            let head = decode(&message(payload)).unwrap().head;
            let mut bytes = Vec::new();
            encode(&head, &[Entry { list: ListId(3), payload }, after], ROOM, &mut bytes).unwrap();
            assert_eq!(decode(&bytes).unwrap().entries.len(), 2, "{payload:?}");
            bytes[at] = byte;
            let entries = decode(&bytes).unwrap().entries;
            assert_eq!(entries, [after], "{payload:?} with {byte} at {at}");
        }
    }

    #[test]
    fn a_time_is_rounded_up_and_has_a_maximum() {
        assert_eq!(micros(Duration::from_nanos(1)), 1_u32.to_be_bytes());
        assert_eq!(micros(Duration::from_nanos(1_001)), 2_u32.to_be_bytes());
        assert_eq!(micros(MAX_TIME), u32::MAX.to_be_bytes());
        assert_eq!(micros(Duration::MAX), u32::MAX.to_be_bytes());
    }

    #[test]
    fn the_longest_entry_has_the_declared_length() {
        let (gate, round) = (GateId(1), 2);
        let denial = |why| Payload::Deny { gate, round, why };
        let longest = Payload::Decision(a_decision());
        let epoch = denial(Denial::Epoch { highest: 1 });
        let request = Payload::Request { gate, round, epoch: 3, restart: false };
        let held = denial(Denial::Held { by: VoterIx(1), left: MAX_TIME });
        assert_eq!(message(longest).len(), HEAD + LONGEST_ENTRY);
        let tale = Payload::FencingNote { node: VoterIx(1), text: Text::new(&"t".repeat(500)) };
        let text = "t".repeat(500);
        let words = Text::new(&text);
        let state = health::ProxyState::Running;
        let failed = health::ProxyHealth { group: 1, state, count: 2, ago: MAX_TIME, words };
        let words = Text::new(&text);
        let looked = health::CheckHealth { check: 1, verdict: Some(false), since: MAX_TIME, words };
        let six = [IpAddr::from([0xff; 16]); Addresses::MOST];
        let addresses = Payload::Addresses(Addresses::new(true, u16::MAX, &six));
        let taken = moved::Taken { number: 1, ago: MAX_TIME, from: None, gap: Some(MAX_TIME) };
        let moved = moved::Moved {
            group: 1,
            cause: moved::Cause::Unfit,
            detail: Text::new(&text),
            step: moved::Step::Taken(taken),
        };
        let all = [
            request,
            held,
            epoch,
            tale,
            Payload::ProxyHealth(failed),
            Payload::CheckHealth(looked),
            Payload::Moved(moved),
            addresses,
        ];
        assert!(all.iter().all(|n| message(*n).len() <= HEAD + LONGEST_ENTRY));
    }

    /// The state of all groups of a busy cluster fits into one datagram.
    #[test]
    fn fifty_groups_fit_into_one_datagram() {
        let head = decode(&message(Payload::Move { to: VoterIx(1) })).unwrap().head;
        let (gate, round, epoch) = (GateId(u128::MAX), u64::MAX, 10_000);
        let report = Report {
            priority: Some(Priority(100)),
            wants: true,
            holds: Duration::from_millis(400),
            epoch,
            vote: Some((VoterIx(1), Duration::from_millis(500))),
            gap: None,
            unresolved: None,
            stuck: false,
            frozen: false,
        };
        let request = Payload::Request { gate, round, epoch, restart: false };
        for payload in [request, Payload::Grant { gate, round }, Payload::Report(report)] {
            let entries: Vec<_> =
                (0..50).map(|list| Entry { list: ListId(list << 56), payload }).collect();
            assert_eq!(encode(&head, &entries, ROOM, &mut Vec::new()), Some(50), "{payload:?}");
        }
    }

    #[test]
    fn without_room_for_a_head_nothing_is_encoded() {
        let message = decode(&message(Payload::Move { to: VoterIx(1) })).unwrap();
        let mut bytes = Vec::new();
        assert_eq!(encode(&message.head, &message.entries, HEAD - 1, &mut bytes), None);
        assert_eq!(encode(&message.head, &message.entries, HEAD, &mut bytes), Some(0));
        assert_eq!(bytes.len(), HEAD);
    }
}
