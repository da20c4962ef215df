//! What a node tells the others so that the holder can decide on a handover.
//!
//! ```text
//! group 8, wants 1, checks of its turn 4, moves 1, seconds of its pause 2
//! ```

use serde::{Deserialize, Serialize};

use super::codec::{Input, Malformed};

/// A node that sends this hands the group over by itself when it is the holder of a pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Intent {
    /// The hash of the group's name.
    pub group: u64,
    /// Whether this backup of a pair asks for the group: it has confirmed that it is healthier than
    /// the holder, or it is preferred and the holder is to drain.
    pub wants: bool,
    /// The failure that has followed the address away from the sender.
    pub turn: Turn,
    /// The length of the pause that this holder makes before the next move, or zero. It is shown to people.
    pub pause_seconds: u16,
}

/// A time as the holder that ended with failing checks.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
pub struct Turn {
    /// These checks, except those that went on failing without the address.
    pub checks: CheckSet,
    /// How often in a row they have moved the address.
    pub moves: u8,
}

/// Checks by their place among those that a node runs for a group, so that nodes with their own
/// variants of a check can compare them. Beyond 32 checks, the places repeat.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
pub struct CheckSet(u32);

impl CheckSet {
    /// The set with the check at this position.
    #[must_use]
    pub fn with(self, place: usize) -> Self {
        Self(self.0 | 1 << (place % 32))
    }

    /// The set without the checks in `other`.
    #[must_use]
    pub fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    /// Whether a check is in both sets.
    pub fn overlaps(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    /// Whether the set has no check.
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }
}

pub(super) fn put(intent: &Intent, out: &mut Vec<u8>) {
    out.extend(intent.group.to_be_bytes());
    out.push(intent.wants.into());
    out.extend(intent.turn.checks.0.to_be_bytes());
    out.push(intent.turn.moves);
    out.extend(intent.pause_seconds.to_be_bytes());
}

pub(super) fn take(input: &mut Input<'_>) -> Result<Intent, Malformed> {
    Ok(Intent {
        group: input.u64()?,
        wants: input.flags(1)? != 0,
        turn: Turn { checks: CheckSet(input.u32()?), moves: input.u8()? },
        pause_seconds: input.u16()?,
    })
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::*;

    pub(in crate::wire::peer) fn intent() -> impl Strategy<Value = Intent> {
        any::<(u64, bool, u32, u8, u16)>().prop_map(
            |(group, wants, checks, moves, pause_seconds)| Intent {
                group,
                wants,
                turn: Turn { checks: CheckSet(checks), moves },
                pause_seconds,
            },
        )
    }
}
