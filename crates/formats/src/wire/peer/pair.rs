//! What the nodes of a group without a lease tell each other.
//!
//! ```text
//! group 8, then
//! 0 state   role 1, claim 1, adverts 1, priority 1, effective priority 1, conflicts 1,
//!           flags 1 (bit 0: asks, 1: preempts, 2: is isolated, 3: gets messages), interval 2 or zero
//! 1 move    node 8
//! 2 drill
//! ```
//!
//! Groups and nodes are sent as hashes of their names, see `decisions`.

use serde::{Deserialize, Serialize};

use super::client_probe::one_of;
use super::codec::{Input, Malformed};
use crate::types::{Centis, Priority};

const ASKS: u8 = 1;
const PREEMPTS: u8 = 2;
const IS_ISOLATED: u8 = 4;
const GETS_MESSAGES: u8 = 8;

/// An entry about a group without a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PairEntry {
    /// The hash of the group's name.
    pub group: u64,
    /// The content.
    pub content: PairContent,
}

/// The content of a [`PairEntry`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PairContent {
    /// The state of the sender.
    State(PairState),
    /// An operator moves the group to the node whose name has this hash.
    Move(u64),
    /// An operator wants the holder to fall silent.
    Drill,
}

/// The state of a group on the sender.
#[allow(clippy::struct_excessive_bools, reason = "each is a flag on the wire")]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PairState {
    /// Its role.
    pub role: PairRole,
    /// How likely it is that clients use it, if it is a holder.
    pub claim: Claim,
    /// Whether it gets the adverts of the receiver.
    pub adverts: Adverts,
    /// Its priority in its own file.
    pub priority: Priority,
    /// The priority that it advertises.
    pub effective: Priority,
    /// How many groups it holds that should be kept apart from this one.
    pub conflicts: u8,
    /// Whether the receiver is to answer with its own state.
    pub asks: bool,
    /// Whether it takes the group from a lower priority without a delay.
    pub preempts: bool,
    /// Whether no machine answers it on a network of the clients.
    pub is_isolated: bool,
    /// Whether it gets the states of the receiver.
    pub gets_messages: bool,
    /// If this state counts as an advert, the time until the next one.
    pub interval: Option<Centis>,
}

/// The role of the sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PairRole {
    /// It cannot take the group.
    Unable,
    /// It can take the group.
    Backup,
    /// It serves.
    Holder,
    /// It is removing the addresses.
    Releasing,
    /// It has just removed them. This is sent once, like an advert with priority 0.
    Released,
    /// The same, and the receiver is to take the group at once.
    HandedOver,
}

impl PairRole {
    const ALL: [Self; 6] = [
        Self::Unable,
        Self::Backup,
        Self::Holder,
        Self::Releasing,
        Self::Released,
        Self::HandedOver,
    ];

    /// Whether the sender may have the addresses.
    pub fn has_addresses(self) -> bool {
        matches!(self, Self::Holder | Self::Releasing)
    }
}

/// How likely it is that clients use a holder. Of two holders, the one with the later variant stays.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize,
)]
pub enum Claim {
    /// It was paused until a moment ago, and its gate had closed.
    Lapsed,
    /// It has replaced a silent holder, but nothing shows that the clients have heard of that.
    #[default]
    Unproven,
    /// It has served the clients, but another host may have announced the addresses since.
    Established,
    /// It has announced the addresses on a working network since it last heard from its backups.
    Announced,
}

impl Claim {
    const ALL: [Self; 4] = [Self::Lapsed, Self::Unproven, Self::Established, Self::Announced];
}

/// Whether the adverts of another node arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Adverts {
    /// None has arrived lately, and none is known to be missing.
    Unknown,
    /// They arrive.
    Arrive,
    /// That node says that it sends them, but they do not arrive.
    Missing,
}

impl Adverts {
    const ALL: [Self; 3] = [Self::Unknown, Self::Arrive, Self::Missing];
}

pub(super) fn put(entry: &PairEntry, out: &mut Vec<u8>) {
    out.extend(entry.group.to_be_bytes());
    match entry.content {
        PairContent::State(state) => {
            let flags = (u8::from(state.asks) * ASKS)
                | (u8::from(state.preempts) * PREEMPTS)
                | (u8::from(state.is_isolated) * IS_ISOLATED)
                | (u8::from(state.gets_messages) * GETS_MESSAGES);
            out.extend([0, state.role as u8, state.claim as u8, state.adverts as u8]);
            out.extend([state.priority.0, state.effective.0, state.conflicts, flags]);
            out.extend(state.interval.map_or(0, Centis::get).to_be_bytes());
        }
        PairContent::Move(to) => {
            out.push(1);
            out.extend(to.to_be_bytes());
        }
        PairContent::Drill => out.push(2),
    }
}

pub(super) fn take(input: &mut Input<'_>) -> Result<PairEntry, Malformed> {
    let group = input.u64()?;
    let content = match input.u8()? {
        0 => PairContent::State(take_state(input)?),
        1 => PairContent::Move(input.u64()?),
        2 => PairContent::Drill,
        other => return Err(Malformed::Kind(other)),
    };
    Ok(PairEntry { group, content })
}

fn take_state(input: &mut Input<'_>) -> Result<PairState, Malformed> {
    let role = one_of(&PairRole::ALL, input.u8()?)?;
    let claim = one_of(&Claim::ALL, input.u8()?)?;
    let adverts = one_of(&Adverts::ALL, input.u8()?)?;
    let (priority, effective) = (Priority(input.u8()?), Priority(input.u8()?));
    let conflicts = input.u8()?;
    let flags = input.flags(ASKS | PREEMPTS | IS_ISOLATED | GETS_MESSAGES)?;
    let interval = match input.u16()? {
        0 => None,
        centis => Some(Centis::new(centis).ok_or(Malformed::Denied)?),
    };
    Ok(PairState {
        role,
        claim,
        adverts,
        priority,
        effective,
        conflicts,
        asks: flags & ASKS != 0,
        preempts: flags & PREEMPTS != 0,
        is_isolated: flags & IS_ISOLATED != 0,
        gets_messages: flags & GETS_MESSAGES != 0,
        interval,
    })
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    pub(in super::super) fn pair_entry() -> impl Strategy<Value = PairEntry> {
        let words = (select(&PairRole::ALL), select(&Claim::ALL), select(&Adverts::ALL));
        let state = (words, any::<([u8; 3], [bool; 4], u16)>()).prop_map(
            |((role, claim, adverts), (numbers, flags, interval))| PairState {
                role,
                claim,
                adverts,
                priority: Priority(numbers[0]),
                effective: Priority(numbers[1]),
                conflicts: numbers[2],
                asks: flags[0],
                preempts: flags[1],
                is_isolated: flags[2],
                gets_messages: flags[3],
                interval: Centis::new(interval),
            },
        );
        let content = prop_oneof![
            state.prop_map(PairContent::State),
            any::<u64>().prop_map(PairContent::Move),
            Just(PairContent::Drill),
        ];
        (any::<u64>(), content).prop_map(|(group, content)| PairEntry { group, content })
    }
}
