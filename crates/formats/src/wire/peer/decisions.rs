//! Operators' decisions, as one node sends them to another.
//!
//! ```text
//! decision   topic 1, flags 1 (bit 0: on, 1: has an end), voter 1, node 8, group 8, version 8,
//!            at 8, left 8, length of the author 1, length of the reason 1, the author, the reason
//! ```
//!
//! Nodes and groups are sent as hashes of their names, so nodes with different files do not confuse
//! them. Times are in milliseconds.

use std::time::Duration;

use super::codec::{Input, Malformed};
use crate::types::VoterIx;

/// The maximum length of an author, in bytes.
pub const LONGEST_NAME: usize = 32;
/// The maximum length of a reason, in bytes.
pub const LONGEST_REASON: usize = 64;
/// The maximum length of a fencing note, in bytes.
pub(crate) const LONGEST_FENCING_NOTE: usize = 136;
/// The length of the longest decision, in bytes.
pub(super) const LONGEST: usize = 45 + LONGEST_NAME + LONGEST_REASON;

const ON: u8 = 1;
const HAS_END: u8 = 2;

/// The kind of a decision.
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
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Topic {
    /// A node holds no group and takes none over.
    #[default]
    Standby,
    /// A node neither holds nor takes over one group.
    Ban,
    /// vipd neither moves nor repairs a group, or all groups.
    Maintenance,
    /// The proxy failures of one group or all are forgotten, on one node or all. This happens once;
    /// a cleanup never applies for a time.
    Cleanup,
}

impl Topic {
    const ALL: [Self; 4] = [Self::Standby, Self::Ban, Self::Maintenance, Self::Cleanup];

    /// Its name.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Standby => "standby",
            Self::Ban => "ban",
            Self::Maintenance => "maintenance",
            Self::Cleanup => "cleanup",
        }
    }

    const fn code(self) -> u8 {
        self as u8 + 1
    }
}

/// A text of at most `N` bytes that can be copied.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Text<const N: usize> {
    bytes: [u8; N],
    length: u8,
}

impl<const N: usize> Text<N> {
    /// Truncates `text` to the available space, if possible after a word.
    pub fn new(text: &str) -> Self {
        const CUT: &str = "...";
        let room = N.min(u8::MAX.into());
        let start = |length: usize| &text[..text.floor_char_boundary(length)];
        let whole_words = || {
            let start = start(room.saturating_sub(CUT.len()));
            start.rfind(' ').map(|space| (&start[..space], CUT))
        };
        let cut = if text.len() > room { whole_words() } else { None };
        let (kept, mark) = cut.unwrap_or((start(room), ""));
        let all = kept.bytes().chain(mark.bytes()).take(room);
        let mut text = Self { bytes: [0; N], length: 0 };
        for (to, byte) in text.bytes.iter_mut().zip(all) {
            *to = byte;
            text.length += 1;
        }
        text
    }

    /// The text.
    pub fn as_str(&self) -> &str {
        str::from_utf8(&self.bytes[..usize::from(self.length)]).unwrap_or_default()
    }
}

impl<const N: usize> std::fmt::Debug for Text<N> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.as_str().fmt(f)
    }
}

impl<const N: usize> serde::Serialize for Text<N> {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(self.as_str())
    }
}

impl<'de, const N: usize> serde::Deserialize<'de> for Text<N> {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        String::deserialize(from).map(|text| Self::new(&text))
    }
}

/// A decision.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub struct WireDecision {
    /// The kind of decision.
    pub topic: Topic,
    /// The hash of the node's name; zero if it concerns no particular one.
    pub node: u64,
    /// The hash of the group's name; zero if it concerns none or all of them.
    pub group: u64,
    /// Whether it starts or ends.
    pub on: bool,
    /// Of two decisions about the same subject the one with the higher version counts.
    pub version: u64,
    /// The node where it was made.
    pub origin: VoterIx,
    /// Milliseconds since 1970, UTC. For people.
    pub at: u64,
    /// The remaining time in whole milliseconds; `None` if it lasts until an operator ends it.
    pub left: Option<Duration>,
    /// Who made it.
    pub by: Text<LONGEST_NAME>,
    /// The reason.
    pub why: Text<LONGEST_REASON>,
}

pub(super) fn put(decision: &WireDecision, out: &mut Vec<u8>) {
    let WireDecision { topic, node, group, on, version, origin, at, left, by, why } = decision;
    let on = if *on { ON } else { 0 };
    let ends = if left.is_some() { HAS_END } else { 0 };
    out.extend([topic.code(), on | ends, origin.0]);
    // Rounded up, so that the decision does not look expired too early.
    let left = left.unwrap_or_default().as_nanos().div_ceil(1_000_000);
    for number in [*node, *group, *version, *at, u64::try_from(left).unwrap_or(u64::MAX)] {
        out.extend(number.to_be_bytes());
    }
    out.extend([by.length, why.length]);
    out.extend(by.as_str().as_bytes());
    out.extend(why.as_str().as_bytes());
}

pub(super) fn take(input: &mut Input<'_>) -> Result<WireDecision, Malformed> {
    let code = input.u8()?;
    let topic = Topic::ALL.into_iter().find(|t| t.code() == code).ok_or(Malformed::Topic(code))?;
    let flags = input.flags(ON | HAS_END)?;
    let origin = input.voter()?;
    let (node, group, version) = (input.u64()?, input.u64()?, input.u64()?);
    let (at, left) = (input.u64()?, input.u64()?);
    if flags & HAS_END == 0 && left != 0 {
        return Err(Malformed::Denied);
    }
    let (by, why) = (input.u8()?, input.u8()?);
    Ok(WireDecision {
        topic,
        node,
        group,
        on: flags & ON != 0,
        version,
        origin,
        at,
        left: (flags & HAS_END != 0).then_some(Duration::from_millis(left)),
        by: text(input, by)?,
        why: text(input, why)?,
    })
}

pub(super) fn put_text<const N: usize>(text: &Text<N>, out: &mut Vec<u8>) {
    out.push(text.length);
    out.extend(text.as_str().as_bytes());
}

pub(super) fn text<const N: usize>(
    input: &mut Input<'_>,
    length: u8,
) -> Result<Text<N>, Malformed> {
    let mut bytes = [0; N];
    let place = bytes.get_mut(..usize::from(length)).ok_or(Malformed::Text)?;
    for byte in place.iter_mut() {
        *byte = input.u8()?;
    }
    str::from_utf8(place).map_err(|_| Malformed::Text)?;
    Ok(Text { bytes, length })
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::*;

    pub(crate) fn decision() -> impl Strategy<Value = WireDecision> {
        let topic = prop::sample::select(Topic::ALL.to_vec());
        let left = prop::option::of(any::<u64>().prop_map(Duration::from_millis));
        let numbers = any::<(u64, u64, u64, u64)>();
        (topic, any::<bool>(), 0..32_u8, numbers, left, "\\PC{0,40}", "\\PC{0,80}").prop_map(
            |(topic, on, origin, (node, group, version, at), left, by, why)| WireDecision {
                topic,
                node,
                group,
                on,
                version,
                origin: VoterIx(origin),
                at,
                left,
                by: Text::new(&by),
                why: Text::new(&why),
            },
        )
    }

    #[test]
    fn a_text_is_truncated_between_characters() {
        assert_eq!(Text::<4>::new("añb€").as_str(), "añb");
        assert_eq!(Text::<4>::new("abcd").as_str(), "abcd");
        assert_eq!(Text::<12>::new("the gate is gone").as_str(), "the gate...");
        assert_eq!(Text::<4>::new(""), Text { bytes: [0; 4], length: 0 });
    }
}
