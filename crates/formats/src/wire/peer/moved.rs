//! Why a group moved, as the nodes tell each other. The old holder sends why it gives the group up,
//! the new holder sends the result. So every node has the same history.
//!
//! ```text
//! moved   group 8, flags 1 (bit 0: taken, 1: has a gap, 2: unserved), cause 1, length of the detail 1,
//!         the detail; from the old holder: down 8; from the new holder: number 8, ago 8, old holder 1,
//!         gap 8; if no node holds it: ago 8, old holder 1
//! ```
//!
//! Groups are sent as hashes of their names, see `decisions`. Times are in milliseconds.

use std::time::Duration;

use super::codec::{Input, Malformed};
use super::decisions::{Text, put_text, text};
use crate::types::VoterIx;

/// The maximum length of the detail, in bytes.
pub const LONGEST_DETAIL: usize = 96;

const TAKEN: u8 = 1;
const HAS_GAP: u8 = 2;
const UNSERVED: u8 = 4;

/// Why a group moved from one node to another.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    /// No node held it.
    Free,
    /// The holder's host does not answer: it has lost its power or its network.
    HostSilent,
    /// The holder's host answers, but vipd on it does not.
    DaemonSilent,
    /// The holder is verified off. The detail says how.
    Fenced,
    /// vipd was stopped on the holder.
    Stopped,
    /// The holder released it without sending a reason.
    GivenUp,
    /// An operator moved it.
    Ordered,
    /// The holder must not hold it because of a standby or a ban.
    Forbidden,
    /// The holder cannot serve.
    Unfit,
    /// The holder can serve, but the new holder is healthier.
    Health,
    /// The configuration prefers the new holder.
    Preferred,
    /// Affinity or anti-affinity with another group moved it.
    Placement,
    /// The holder lost its lease because it did not reach enough voters.
    LeaseLost,
    /// The holder's configuration changed.
    Reconfigured,
    /// vipd was restarted on the holder, and the group stayed there.
    Resumed,
    /// vipd was restarted on the holder, and did not start again in time.
    RestartFailed,
    /// Unknown: the nodes of this cluster have no channel to each other.
    Unknown,
}

impl Cause {
    const ALL: [Self; 17] = [
        Self::Free,
        Self::HostSilent,
        Self::DaemonSilent,
        Self::Fenced,
        Self::Stopped,
        Self::GivenUp,
        Self::Ordered,
        Self::Forbidden,
        Self::Unfit,
        Self::Health,
        Self::Preferred,
        Self::Placement,
        Self::LeaseLost,
        Self::Reconfigured,
        Self::Resumed,
        Self::RestartFailed,
        Self::Unknown,
    ];

    const fn code(self) -> u8 {
        self as u8 + 1
    }
}

/// Why a node releases a group, or how it took it over.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub struct Moved {
    /// The hash of the group's name.
    pub group: u64,
    /// The cause.
    pub cause: Cause,
    /// The details, such as the failed check or the operator's reason. May be empty.
    pub detail: Text<LONGEST_DETAIL>,
    /// What happened.
    pub step: Step,
}

/// What the sender of a [`Moved`] does.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub enum Step {
    /// It releases the group.
    Released {
        /// How long it has not served clients by then, in whole milliseconds.
        down: Duration,
    },
    /// It has taken the group.
    Taken(Taken),
    /// It knows that no node has held the group for a while. The cause is [`Cause::Free`].
    Unserved {
        /// For how long, in whole milliseconds.
        ago: Duration,
        /// The last holder, if known.
        last: Option<VoterIx>,
    },
}

/// A completed takeover.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub struct Taken {
    /// Identifies the move among all moves to this node.
    pub number: u64,
    /// Its age, in whole milliseconds.
    pub ago: Duration,
    /// The previous holder.
    pub from: Option<VoterIx>,
    /// How long no node served the group, in whole milliseconds; `None` if unknown.
    pub gap: Option<Duration>,
}

pub(super) fn put(moved: &Moved, out: &mut Vec<u8>) {
    let Moved { group, cause, detail, step } = moved;
    let flags = match step {
        Step::Released { .. } => 0,
        Step::Taken(Taken { gap: None, .. }) => TAKEN,
        Step::Taken(Taken { gap: Some(_), .. }) => TAKEN | HAS_GAP,
        Step::Unserved { .. } => UNSERVED,
    };
    out.extend(group.to_be_bytes());
    out.extend([flags, cause.code()]);
    put_text(detail, out);
    match step {
        Step::Released { down } => out.extend(millis(*down)),
        Step::Taken(Taken { number, ago, from, gap }) => {
            out.extend(number.to_be_bytes());
            out.extend(millis(*ago));
            out.push(super::codec::voter_or_nobody(*from));
            out.extend(millis(gap.unwrap_or_default()));
        }
        Step::Unserved { ago, last } => {
            out.extend(millis(*ago));
            out.push(super::codec::voter_or_nobody(*last));
        }
    }
}

pub(super) fn take(input: &mut Input<'_>) -> Result<Moved, Malformed> {
    let group = input.u64()?;
    let flags = input.flags(TAKEN | HAS_GAP | UNSERVED)?;
    let code = input.u8()?;
    let cause = Cause::ALL.into_iter().find(|cause| cause.code() == code);
    let cause = cause.ok_or(Malformed::Cause(code))?;
    let length = input.u8()?;
    let detail = text(input, length)?;
    if flags == UNSERVED {
        let ago = Duration::from_millis(input.u64()?);
        let step = Step::Unserved { ago, last: input.voter_or_nobody()? };
        return Ok(Moved { group, cause, detail, step });
    }
    if flags & UNSERVED != 0 {
        return Err(Malformed::Denied);
    }
    if flags & TAKEN == 0 {
        let step = Step::Released { down: Duration::from_millis(input.u64()?) };
        let moved = Moved { group, cause, detail, step };
        return if flags == 0 { Ok(moved) } else { Err(Malformed::Denied) };
    }
    let (number, ago) = (input.u64()?, Duration::from_millis(input.u64()?));
    let (from, gap) = (input.voter_or_nobody()?, input.u64()?);
    if flags & HAS_GAP == 0 && gap != 0 {
        return Err(Malformed::Denied);
    }
    let gap = (flags & HAS_GAP != 0).then_some(Duration::from_millis(gap));
    Ok(Moved { group, cause, detail, step: Step::Taken(Taken { number, ago, from, gap }) })
}

fn millis(time: Duration) -> [u8; 8] {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX).to_be_bytes()
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::*;

    pub(in super::super) fn moved() -> impl Strategy<Value = Moved> {
        let millis = || any::<u64>().prop_map(Duration::from_millis);
        let from = prop::option::of((0..32_u8).prop_map(VoterIx));
        let taken = (any::<u64>(), millis(), from, prop::option::of(millis()))
            .prop_map(|(number, ago, from, gap)| Step::Taken(Taken { number, ago, from, gap }));
        let last = prop::option::of((0..32_u8).prop_map(VoterIx));
        let unserved = (millis(), last).prop_map(|(ago, last)| Step::Unserved { ago, last });
        let step = prop_oneof![millis().prop_map(|down| Step::Released { down }), taken, unserved];
        let cause = prop::sample::select(Cause::ALL.to_vec());
        (any::<u64>(), cause, "\\PC{0,120}", step).prop_map(|(group, cause, detail, step)| {
            let detail = Text::new(&detail);
            Moved { group, cause, detail, step }
        })
    }
}
