//! Who votes: the record that the voters agree on, and the messages with which they choose the next
//! one. `votes::record` decides what follows from them.
//!
//! ```text
//! message   disk 8, record in force 16, kind 1, then by kind
//! 1 state     flags 1 (bit 0: has a record, 1: has accepted a change), founding 16, record
//! 2 prepare   ballot
//! 3 promise   ballot, flag 1 (bit 0: has accepted a record), then its ballot, record
//! 4 refuse    ballot
//! 5 accept    ballot, record
//! 6 accepted  ballot
//! 7 off       name 8
//! 8 stopped   name 8
//! ballot    count 8, by 8
//! record    era 8, number 8, times 5 * 8, longest vote before 8, number of voters 1, each: name 8,
//!           disk 8; then two sets of them, 8 each
//! ```

use std::collections::BTreeSet;
use std::time::Duration;

use sha2::{Digest as _, Sha256};

use super::codec::{Input, Malformed};
use crate::types::{Digest, NameId};

/// A voter, with a random number that is stored on its disk. A host that has lost its disk may have
/// forgotten what it promised, so it is another voter.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub struct VoterId {
    /// Its name.
    pub name: NameId,
    /// The number of its disk.
    pub disk: u64,
}

/// The times of the lease, see `config::Lease`.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    Hash,
    PartialOrd,
    Ord,
    serde::Serialize,
    serde::Deserialize,
)]
pub struct LeaseTimes {
    /// How long a holder may serve after its request.
    pub term: Duration,
    /// The interval of renewals.
    pub renew: Duration,
    /// How long a vote lasts.
    pub vote: Duration,
    /// The term of the last request before a restart.
    pub restart: Duration,
    /// How long the longest vote lasts.
    pub quiet: Duration,
}

/// Who votes, and for how long a vote lasts.
#[derive(
    Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub struct Record {
    /// Rises when the voters begin anew, because too many have lost their disks or are off.
    pub era: u64,
    /// Rises with each record of an era.
    pub number: u64,
    /// The voters. A decision needs a majority of them.
    pub voters: BTreeSet<VoterId>,
    /// While the voters change: the next voters. A decision needs a majority of them, too.
    pub next: BTreeSet<VoterId>,
    /// The times of the lease.
    pub times: LeaseTimes,
    /// How long a vote could last under the record before.
    pub longest_before: Duration,
}

/// The number of a proposal. Two proposals never have the same one.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    Hash,
    PartialOrd,
    Ord,
    serde::Serialize,
    serde::Deserialize,
)]
pub struct Ballot {
    /// Rises with each proposal.
    pub count: u64,
    /// Identifies the run that proposes.
    pub by: u64,
}

/// A message about the record.
#[derive(
    Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub struct RecordMessage {
    /// The number of the sender's disk.
    pub disk: u64,
    /// The digest of the sender's record; zero if it has none.
    pub record: Digest,
    /// The content.
    pub step: Step,
}

/// The content of a message about the record.
#[derive(
    Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub enum Step {
    /// The record of the sender.
    State {
        /// `None` on a new host.
        record: Option<Record>,
        /// The digest of the first record of an era that the sender is ready to begin with; zero if
        /// there is none.
        founding: Digest,
        /// Whether the sender has accepted a next record, and does not know whether it was chosen.
        is_undecided: bool,
    },
    /// Paxos 1a: asks for the promise to accept nothing with a lower ballot.
    Prepare(Ballot),
    /// Paxos 1b: promises that, and reports the accepted record with the highest ballot.
    Promise(Ballot, Option<(Ballot, Record)>),
    /// The sender has promised this higher ballot to another proposer.
    Refuse(Ballot),
    /// Paxos 2a: proposes the next record.
    Accept(Ballot, Record),
    /// Paxos 2b: accepts it.
    Accepted(Ballot),
    /// An operator or a fence device confirms that this host is off.
    Off(NameId),
    /// vipd was stopped cleanly on this node, and nobody has heard it since.
    Stopped(NameId),
}

/// The most voters of a record, including those of the next set. More do not fit into a datagram.
pub const MOST_VOTERS: usize = 56;

const STATE: u8 = 1;
const PREPARE: u8 = 2;
const PROMISE: u8 = 3;
const REFUSE: u8 = 4;
const ACCEPT: u8 = 5;
const ACCEPTED: u8 = 6;
const OFF: u8 = 7;
const STOPPED: u8 = 8;

const HAS_RECORD: u8 = 1;
const UNDECIDED: u8 = 2;

impl Record {
    /// Identifies the record: the first 128 bits of a SHA-256 over its encoding.
    pub fn digest(&self) -> Digest {
        let mut bytes = b"vipd record 1".to_vec();
        put_record(self, &mut bytes);
        let hash = Sha256::digest(&bytes);
        Digest(hash.iter().take(16).fold(0, |all, byte| all << 8 | u128::from(*byte)))
    }
}

/// Appends the message to `out`.
pub fn encode(message: &RecordMessage, out: &mut Vec<u8>) {
    out.extend(message.disk.to_be_bytes());
    out.extend(message.record.0.to_be_bytes());
    match &message.step {
        Step::State { record, founding, is_undecided } => {
            let flags = if record.is_some() { HAS_RECORD } else { 0 };
            out.extend([STATE, flags | if *is_undecided { UNDECIDED } else { 0 }]);
            out.extend(founding.0.to_be_bytes());
            if let Some(record) = record {
                put_record(record, out);
            }
        }
        Step::Prepare(ballot) => put_ballot(PREPARE, *ballot, out),
        Step::Promise(ballot, accepted) => {
            put_ballot(PROMISE, *ballot, out);
            out.push(accepted.is_some().into());
            if let Some((ballot, record)) = accepted {
                out.extend(ballot.count.to_be_bytes());
                out.extend(ballot.by.to_be_bytes());
                put_record(record, out);
            }
        }
        Step::Refuse(ballot) => put_ballot(REFUSE, *ballot, out),
        Step::Accept(ballot, record) => {
            put_ballot(ACCEPT, *ballot, out);
            put_record(record, out);
        }
        Step::Accepted(ballot) => put_ballot(ACCEPTED, *ballot, out),
        Step::Off(name) => put_name(OFF, *name, out),
        Step::Stopped(name) => put_name(STOPPED, *name, out),
    }
}

fn put_name(kind: u8, name: NameId, out: &mut Vec<u8>) {
    out.push(kind);
    out.extend(name.0.to_be_bytes());
}

fn put_ballot(kind: u8, ballot: Ballot, out: &mut Vec<u8>) {
    out.push(kind);
    out.extend(ballot.count.to_be_bytes());
    out.extend(ballot.by.to_be_bytes());
}

fn put_record(record: &Record, out: &mut Vec<u8>) {
    let Record { era, number, voters, next, times, longest_before } = record;
    let LeaseTimes { term, renew, vote, restart, quiet } = *times;
    out.extend(era.to_be_bytes());
    out.extend(number.to_be_bytes());
    for time in [term, renew, vote, restart, quiet, *longest_before] {
        out.extend(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX).to_be_bytes());
    }
    let all: Vec<_> = voters.union(next).take(MOST_VOTERS).collect();
    out.push(u8::try_from(all.len()).unwrap_or(u8::MAX));
    for voter in &all {
        out.extend(voter.name.0.to_be_bytes());
        out.extend(voter.disk.to_be_bytes());
    }
    for set in [voters, next] {
        let bits = all.iter().rev().fold(0_u64, |bits, id| bits << 1 | u64::from(set.contains(id)));
        out.extend(bits.to_be_bytes());
    }
}

/// Decodes a message.
///
/// # Errors
/// The `bytes` are not exactly one message.
pub fn decode(bytes: &[u8]) -> Result<RecordMessage, Malformed> {
    let mut input = Input::new(bytes);
    let (disk, record) = (input.u64()?, Digest(input.u128()?));
    let step = match input.u8()? {
        STATE => {
            let flags = input.flags(HAS_RECORD | UNDECIDED)?;
            let founding = Digest(input.u128()?);
            let has = flags & HAS_RECORD != 0;
            let record = if has { Some(input.record()?) } else { None };
            Step::State { record, founding, is_undecided: flags & UNDECIDED != 0 }
        }
        PREPARE => Step::Prepare(input.ballot()?),
        PROMISE => {
            let (ballot, has) = (input.ballot()?, input.flags(1)? != 0);
            let accepted = if has { Some((input.ballot()?, input.record()?)) } else { None };
            Step::Promise(ballot, accepted)
        }
        REFUSE => Step::Refuse(input.ballot()?),
        ACCEPT => Step::Accept(input.ballot()?, input.record()?),
        ACCEPTED => Step::Accepted(input.ballot()?),
        OFF => Step::Off(NameId(input.u64()?)),
        STOPPED => Step::Stopped(NameId(input.u64()?)),
        kind => return Err(Malformed::Kind(kind)),
    };
    match input.left() {
        0 => Ok(RecordMessage { disk, record, step }),
        left => Err(Malformed::Trailing(left)),
    }
}

impl Input<'_> {
    fn ballot(&mut self) -> Result<Ballot, Malformed> {
        Ok(Ballot { count: self.u64()?, by: self.u64()? })
    }

    fn nanos(&mut self) -> Result<Duration, Malformed> {
        self.u64().map(Duration::from_nanos)
    }

    fn record(&mut self) -> Result<Record, Malformed> {
        let (era, number) = (self.u64()?, self.u64()?);
        let times = LeaseTimes {
            term: self.nanos()?,
            renew: self.nanos()?,
            vote: self.nanos()?,
            restart: self.nanos()?,
            quiet: self.nanos()?,
        };
        let longest_before = self.nanos()?;
        let count = usize::from(self.u8()?);
        if count > MOST_VOTERS {
            return Err(Malformed::Denied);
        }
        let mut all = Vec::with_capacity(count);
        for _ in 0..count {
            all.push(VoterId { name: NameId(self.u64()?), disk: self.u64()? });
        }
        let (voters, next) = (self.u64()?, self.u64()?);
        // Exactly one encoding: sorted, each voter once and in a set.
        let is_sorted = all.is_sorted_by(|a, b| a < b);
        if !is_sorted || voters | next != (1_u64 << count) - 1 {
            return Err(Malformed::Denied);
        }
        let set = |bits: u64| {
            let has = |at: &usize| bits >> at & 1 == 1;
            (0..count).filter(has).filter_map(|at| all.get(at).copied()).collect()
        };
        Ok(Record { era, number, voters: set(voters), next: set(next), times, longest_before })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn record() -> impl Strategy<Value = Record> {
        let voter = (any::<u64>(), any::<u64>())
            .prop_map(|(name, disk)| VoterId { name: NameId(name), disk });
        let set = || prop::collection::btree_set(voter.clone(), 0..=MOST_VOTERS / 2);
        let time = || any::<u64>().prop_map(Duration::from_nanos);
        let times = [time(), time(), time(), time(), time(), time()];
        (any::<(u64, u64)>(), set(), set(), times).prop_map(
            |((era, number), voters, next, times)| {
                let [term, renew, vote, restart, quiet, longest_before] = times;
                let times = LeaseTimes { term, renew, vote, restart, quiet };
                Record { era, number, voters, next, times, longest_before }
            },
        )
    }

    fn ballot() -> impl Strategy<Value = Ballot> {
        any::<(u64, u64)>().prop_map(|(count, by)| Ballot { count, by })
    }

    fn step() -> impl Strategy<Value = Step> {
        let state = (prop::option::of(record()), any::<u128>(), any::<bool>());
        prop_oneof![
            state.prop_map(|(record, founding, is_undecided)| {
                Step::State { record, founding: Digest(founding), is_undecided }
            }),
            ballot().prop_map(Step::Prepare),
            (ballot(), prop::option::of((ballot(), record())))
                .prop_map(|(ballot, accepted)| Step::Promise(ballot, accepted)),
            ballot().prop_map(Step::Refuse),
            (ballot(), record()).prop_map(|(ballot, record)| Step::Accept(ballot, record)),
            ballot().prop_map(Step::Accepted),
            any::<u64>().prop_map(|name| Step::Off(NameId(name))),
            any::<u64>().prop_map(|name| Step::Stopped(NameId(name))),
        ]
    }

    proptest! {
        #[test]
        fn a_message_is_decoded_as_it_was_encoded(
            (disk, record) in any::<(u64, u128)>(),
            step in step(),
        ) {
            let message = RecordMessage { disk, record: Digest(record), step };
            let mut bytes = Vec::new();
            encode(&message, &mut bytes);
            prop_assert!(bytes.len() <= super::super::datagram::ROOM, "{}", bytes.len());
            prop_assert_eq!(decode(&bytes), Ok(message));
            bytes.push(0);
            prop_assert!(decode(&bytes).is_err());
        }

        #[test]
        fn any_bytes_are_refused_or_encode_to_the_same_bytes(
            bytes in prop::collection::vec(any::<u8>(), 0..300),
        ) {
            if let Ok(message) = decode(&bytes) {
                let mut again = Vec::new();
                encode(&message, &mut again);
                prop_assert_eq!(again, bytes);
            }
        }
    }
}
